//! `nxx_text`, and the functions that return strings or JSON in one.

use nervix_client::{Cancel, Session};
use nervix_engine::{Connection, Counts};
use nervix_wire::types::{DomainEntity, NoticeLevel};
use serde_json::{json, Value};

use crate::arguments::{export, export_free, Name, Out, Text};

/// A string owned by the host.
#[derive(Debug)]
pub(crate) struct TextObject(pub(crate) String);

impl TextObject {
    pub(crate) fn json(value: &Value) -> Self {
        Self(value.to_string())
    }
}

/// Formats the batches that a ledger's warning is about.
pub(crate) fn batches_json(batches: Counts) -> Value {
    json!({
        "not_admitted": batches.not_admitted,
        "failed": batches.failed,
        "unknown": batches.unknown,
    })
}

/// Formats a variant name as lower-case words, such as "cluster parameters".
pub(crate) fn to_lowercase_words(value: impl std::fmt::Debug) -> String {
    let mut words = String::new();
    for letter in format!("{value:?}").chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    words
}

export! {
    fn nxx_text_read(text: &TextObject, (bytes, bytes_len): Text) {
        bytes.put(&text.0)
    }

    fn nxx_script_tokenize((script, script_len): &str, out: Out<*mut TextObject>) -> FfiResult {
        let tokens = nervix_engine::tokenize(script)
            .map(|token| json!([to_lowercase_words(token.kind), token.start, token.end()]));
        out.put_boxed(TextObject::json(&Value::Array(tokens.collect())))
    }

    fn nxx_script_redact(
        (script, script_len): &str,
        (query, query_len): &str,
        out: Out<*mut TextObject>,
    ) -> FfiResult {
        out.put_boxed(TextObject(nervix_engine::redact(script, query)))
    }

    fn nxx_script_split((script, script_len): &str, out: Out<*mut TextObject>) -> FfiResult {
        let statements = nervix_engine::split(script)
            .into_iter()
            .map(|statement| json!({
                "start": statement.start, "end": statement.end, "kind": statement.kind
            }));
        out.put_boxed(TextObject::json(&Value::Array(statements.collect())))
    }

    fn nxx_session_snapshot(
        session: &Session,
        (domain, domain_len): Name,
        cancel: Option<Cancel>,
        out: Out<*mut TextObject>,
    ) -> FfiResult {
        let snapshot = session.snapshot(domain.canonical(), cancel.as_ref())?;
        let entities = snapshot.entities.iter().map(|entry| match &entry.entity {
            DomainEntity::ModelEntity(model) => {
                json!([model.node.name, to_lowercase_words(model.node.kind)])
            }
            DomainEntity::ResourceEntity(resource) => json!([resource.name, "resource"]),
        });
        out.put_boxed(TextObject::json(&json!({
            "domain": snapshot.domain,
            "entities": entities.collect::<Vec<_>>(),
            "graph_json": snapshot.graph_json,
        })))
    }

    fn nxx_session_has_records(session: &Session) -> bool {
        session.has_records()
    }

    fn nxx_session_wait_for_records(session: &Session, cancel: Option<Cancel>) -> FfiResult {
        session.wait_for_records(cancel.as_ref())
    }

    fn nxx_session_records(session: &Session, out: Out<*mut TextObject>) -> bool {
        let records = session.take_records();
        if records.is_empty() {
            return false;
        }
        let records = records.into_iter().map(|record| {
            let level = match record.level {
                NoticeLevel::Info => "info",
                NoticeLevel::Warning => "warning",
                NoticeLevel::Error => "error",
            };
            let error = record.error.map(|error| {
                json!({
                    "class": to_lowercase_words(error.class),
                    "kind": to_lowercase_words(error.node.kind),
                    "node": error.node.name
                })
            });
            json!({
                "batches": record.batches.map(batches_json),
                "unix_millis": record.unix_millis,
                "level": level, "notice": record.notice, "message": record.message,
                "kind": record.kind.map(to_lowercase_words), "error": error,
            })
        });
        out.put_boxed(TextObject::json(&Value::Array(records.collect()))).is_ok()
    }

    fn nxx_session_status(session: &Session, out: Out<*mut TextObject>) -> FfiResult {
        let (connection, server, counts) = session.status()?;
        let connection = match connection {
            Connection::Online => "online",
            Connection::Connecting => "connecting",
            Connection::Unreachable => "unreachable",
            Connection::Refused => "refused",
            Connection::Closed => "closed",
        };
        out.put_boxed(TextObject::json(&json!({
            "connection": connection,
            "server": server.map(|server| server.to_string()),
            "counts": {
                "connections": counts.connections,
                "connections_lost": counts.connections_lost,
                "commands": counts.commands,
                "events": counts.events,
                "rows": counts.rows,
                "rows_dropped": counts.rows_dropped,
                "batches_sent": counts.batches_sent,
                "batches_completed": counts.batches_completed,
                "batches_failed": counts.batches_failed,
                "batches_unknown": counts.batches_unknown,
                "deliveries": counts.deliveries,
                "settlements": counts.settlements,
                "settlements_stale": counts.settlements_stale,
                "records_dropped": counts.records_dropped,
            },
        })))
    }
}

export_free!(nxx_text_free, TextObject);
