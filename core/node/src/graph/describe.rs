//! Formats the output of SHOW and DESCRIBE, one `key: value` per line.

use std::fmt::{Display, Write};

use nervix_wire::types::DomainStatus;

use super::domain::Domain;
use super::emit::EmitterState;
use super::ledger::SourceCounts;
use super::{ClusterStatus, Now};
use crate::plexus::ast::{Emitter, Field, Ingestor, Kind, Model, Pace};
use crate::plexus::print::CommaSeparated;
use crate::plexus::units;
use crate::plexus::units::print_duration;

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, key: &str, value: impl Display) {
        if !self.0.is_empty() {
            self.0.push('\n');
        }
        // Writing to a String cannot fail.
        let _ = write!(self.0, "{key}: {value}");
    }

    fn fields(&mut self, fields: &[Field]) {
        for field in fields {
            self.add("field", field);
        }
    }
}

fn status(domain: &Domain) -> &'static str {
    match domain.status() {
        DomainStatus::Running | DomainStatus::Paused => "running",
        DomainStatus::Stopping => "stopping",
        DomainStatus::Stopped => "stopped",
    }
}

pub(crate) fn domain(domain: &Domain, now: Now) -> String {
    let mut lines = Lines::default();
    lines.add("domain", &domain.name);
    lines.add("status", status(domain));
    lines.add("start version", domain.start_version);
    match domain.pace {
        Pace::Unpaced => lines.add("pace", "unpaced"),
        Pace::Paced {
            period_nanos,
            skew_nanos,
        } => {
            lines.add("pace", "paced");
            lines.add("period", print_duration(period_nanos));
            lines.add("skew", print_duration(skew_nanos));
        }
    }
    if let Some(clock) = &domain.clock {
        lines.add("time rate", format_args!("{:?}", clock.rate));
        lines.add(
            "logical origin",
            units::print_timestamp(clock.logical_origin),
        );
        lines.add("utc anchor", units::print_timestamp(clock.utc_anchor));
    }
    if let Some(time) = domain.time(now) {
        lines.add("time", units::print_timestamp(time));
    }
    for (key, kind) in [
        ("schemas", Kind::Schema),
        ("branches", Kind::Branch),
        ("relays", Kind::Relay),
        ("ingestors", Kind::Ingestor),
        ("emitters", Kind::Emitter),
        ("resources", Kind::Resource),
    ] {
        lines.add(key, domain.catalog.names(kind).count());
    }
    lines.0
}

pub(crate) fn model(domain: &Domain, model: &Model, cluster: &ClusterStatus) -> String {
    let mut lines = Lines::default();
    lines.add(model.kind().word(), &model.name().text);
    if matches!(model.kind(), Kind::Relay | Kind::Ingestor | Kind::Emitter) {
        lines.add("kind", model.kind().keyword());
    }
    match model {
        // The grammar has no DESCRIBE SCHEMA.
        Model::Schema(_) => (),
        Model::Branch(branch) => {
            lines.add("schema", &branch.schema);
            lines.add("ttl", print_duration(branch.ttl_nanos));
            if let Some(schema) = domain.catalog.schema(&branch.schema.text) {
                lines.fields(&schema.fields);
            }
        }
        Model::Relay(relay) => {
            lines.add("owner", owner(cluster));
            lines.add("replicas", "none");
            lines.add("schema", &relay.schema);
            let view = domain.catalog.relay_view(&relay.name.text);
            if let Some((branch, fields)) = view.and_then(|view| view.branch) {
                let names: Vec<_> = fields.iter().map(|field| &field.name).collect();
                lines.add("branched by", &branch.name);
                lines.add("branch fields", CommaSeparated(&names));
            } else {
                lines.add("branched by", "UNBRANCHED");
                lines.add("branch fields", "none");
            }
            lines.add("capacity", relay.capacity());
            lines.add(
                "materialized state",
                if relay.materialized {
                    "LAST BY TIMESTAMP"
                } else {
                    "none"
                },
            );
            // A real server lacks this key. It lets a test wait for a subscriber in another
            // process.
            let readers = domain.readers.get(&relay.name.text).map_or(0, Vec::len);
            lines.add("subscriptions", readers);
        }
        Model::Ingestor(ingestor) => describe_ingestor(&mut lines, domain, ingestor, cluster),
        Model::Emitter(emitter) => describe_emitter(&mut lines, domain, emitter, cluster),
        Model::Resource(name) => {
            let versions = domain.versions(&name.text);
            let numbers: Vec<u64> = versions.iter().map(|version| version.number).collect();
            match versions.last() {
                Some(latest) => {
                    lines.add("latest", latest.number);
                    lines.add("versions", CommaSeparated(&numbers));
                    lines.add("files", latest.contents.files);
                    lines.add("bytes", latest.contents.bytes);
                }
                None => {
                    lines.add("latest", "none");
                    lines.add("versions", "none");
                }
            }
        }
    }
    lines.0
}

/// The leader runs the endpoints.
pub(crate) fn owner(cluster: &ClusterStatus) -> &str {
    cluster
        .nodes
        .iter()
        .find(|node| node.leader)
        .map_or("none", |node| node.name.as_str())
}

/// Prints a clause without its first keyword.
fn value(clause: impl Display) -> String {
    let clause = clause.to_string();
    clause.split_once(' ').unwrap_or_default().1.to_owned()
}

fn presence(present: bool) -> &'static str {
    if present {
        "present"
    } else {
        "none"
    }
}

fn describe_ingestor(
    lines: &mut Lines,
    domain: &Domain,
    ingestor: &Ingestor,
    cluster: &ClusterStatus,
) {
    let relays: Vec<_> = ingestor.routes.iter().map(|route| &route.relay).collect();
    lines.add(
        "from",
        format!("CLIENT PRODUCER SCHEMA {}", ingestor.schema),
    );
    lines.add("options", "none");
    lines.add("mode", value(ingestor.mode));
    lines.add("quiesce", "SUSPEND");
    lines.add("streams", CommaSeparated(&relays));
    for (key, fact) in ingestor_facts(domain, ingestor, cluster) {
        lines.add(key, fact);
        // SHOW INGESTORS lacks the keys in between.
        match key {
            "owner" => lines.add(
                "timestamp",
                ingestor.timestamp.as_ref().map_or("none".to_owned(), value),
            ),
            "status" => lines.add("ready", domain.is_running()),
            "producers" => lines.add("forwarded producers", 0),
            _ => (),
        }
    }
    lines.add("outputs", relays.len());
    for (index, route) in ingestor.routes.iter().enumerate() {
        let output = format!(
            "into={} construction={} branch={} flush={}",
            route.relay,
            presence(route.inherit.is_some() || !route.set.is_empty()),
            route
                .branching
                .as_ref()
                .map_or("UNBRANCHED", |branching| &branching.branch.text),
            value(route.flush)
        );
        lines.add(&format!("output {index}"), output);
    }
}

fn describe_emitter(
    lines: &mut Lines,
    domain: &Domain,
    emitter: &Emitter,
    cluster: &ClusterStatus,
) {
    let (rows, size) = (emitter.max_messages, units::print_size(emitter.max_bytes));
    lines.add("to", format!("CLIENT CONSUMER SCHEMA {}", emitter.schema));
    lines.add("options", "none");
    lines.add("mode", value(emitter.mode));
    lines.add("quiesce", "none");
    lines.add("envelope", "none");
    lines.add("batch", format!("MAX MESSAGES {rows} MAX SIZE {size}"));
    lines.add("flush", value(emitter.flush));
    lines.add(
        "errors",
        format!("{} {}", emitter.message_error, emitter.general_error),
    );
    lines.add("from", CommaSeparated(&emitter.relays));
    lines.add("codec", "none");
    lines.add("body", "none");
    lines.add(
        "filter-map",
        presence(emitter.filter.is_some() || !emitter.set.is_empty()),
    );
    lines.add("headers", "none");
    for (key, fact) in emitter_facts(domain, emitter, cluster) {
        lines.add(key, fact);
        match key {
            "owner" => lines.add("replicas", "none"),
            "consumers" => lines.add("forwarded consumers", 0),
            _ => (),
        }
    }
}

fn emitter_facts(
    domain: &Domain,
    emitter: &Emitter,
    cluster: &ClusterStatus,
) -> [(&'static str, String); 4] {
    let name = &emitter.name.text;
    let flow = domain.flow.as_ref();
    let consumers = flow.map_or(0, |flow| flow.consumer_count(name));
    let retained = flow
        .and_then(|flow| flow.emitter(name))
        .map_or(0, EmitterState::retained_count);
    let status = if domain.is_running() { "OK" } else { "WAITING" };
    [
        ("owner", owner(cluster).to_owned()),
        ("status", status.to_owned()),
        ("consumers", consumers.to_string()),
        ("retained batches", retained.to_string()),
    ]
}

fn ingestor_facts(
    domain: &Domain,
    ingestor: &Ingestor,
    cluster: &ClusterStatus,
) -> [(&'static str, String); 8] {
    let name = &ingestor.name.text;
    let flow = domain.flow.as_ref();
    let open = flow
        .and_then(|flow| flow.ingestor(name))
        .is_some_and(|ingestor| !ingestor.suspended);
    let producers = flow.map_or(0, |flow| flow.ledger.ingestor_producers(name).len());
    let counts = flow.map_or_else(SourceCounts::default, |flow| flow.ledger.counts(name));
    [
        ("schema", ingestor.schema.to_string()),
        ("owner", owner(cluster).to_owned()),
        ("status", status(domain).to_owned()),
        (
            "admission",
            if open { "open" } else { "suspended" }.to_owned(),
        ),
        ("producers", producers.to_string()),
        (
            "outstanding batches",
            counts.outstanding_batches.to_string(),
        ),
        ("outstanding bytes", counts.outstanding_bytes.to_string()),
        ("admitted batches", counts.admitted_batches.to_string()),
    ]
}

/// Returns the text of SHOW INGESTORS or SHOW EMITTERS: a line for each.
pub(crate) fn list(domain: &Domain, kind: Kind, cluster: &ClusterStatus) -> String {
    let pair = |(key, value): (&str, String)| format!("{}={value}", key.replace(' ', "_"));
    let lines: Vec<String> = domain
        .catalog
        .iter()
        .filter(|model| model.kind() == kind)
        .filter_map(|model| match model {
            Model::Ingestor(ingestor) => {
                let facts = ingestor_facts(domain, ingestor, cluster)
                    .map(pair)
                    .join(" ");
                Some(format!("{} from=CLIENT PRODUCER {facts}", ingestor.name))
            }
            Model::Emitter(emitter) => {
                let facts = emitter_facts(domain, emitter, cluster).map(pair).join(" ");
                Some(format!(
                    "{} to=CLIENT CONSUMER schema={} {facts}",
                    emitter.name, emitter.schema
                ))
            }
            _ => None,
        })
        .collect();
    if lines.is_empty() {
        format!("no {}s", kind.word())
    } else {
        lines.join("\n")
    }
}

/// Formats one line per node.
pub(crate) fn cluster(cluster: &ClusterStatus) -> String {
    let lines: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| {
            format!(
                "node {} {} {}{}",
                node.name,
                node.grpc_uri,
                if node.running { "running" } else { "stopped" },
                if node.leader { " leader" } else { "" }
            )
        })
        .collect();
    lines.join("\n")
}
