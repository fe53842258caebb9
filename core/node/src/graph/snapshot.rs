//! The domain snapshot that follows a SelectDomainRequest.

use nervix_wire::types::{
    DomainEntity, DomainEntityEntry, DomainSnapshotObserved, ModelEntity, NodeRef, ResourceEntity,
};
use serde_json::{json, Value};

use super::domain::Domain;
use super::ids::Now;
use super::staging::model_kind;
use super::World;
use crate::plexus::ast::{Field, FieldType, Kind, MessageError, Model, Name};

const SECOND_NANOS: i64 = 1_000_000_000;

/// Counts of the messages, bytes and batches that entered a relay, in that order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Traffic {
    total: [usize; 3],
    /// The second since the epoch that `current` covers. `previous` covers the one before it.
    second: i64,
    current: [usize; 3],
    previous: [usize; 3],
}

impl Traffic {
    pub(crate) fn record(&mut self, now: Now, rows: usize, bytes: usize) {
        self.advance(now);
        add(&mut self.total, [rows, bytes, 1]);
        add(&mut self.current, [rows, bytes, 1]);
    }

    fn advance(&mut self, now: Now) {
        let second = now.0 / SECOND_NANOS;
        if second != self.second {
            let counts = std::mem::take(&mut self.current);
            self.previous = if second == self.second + 1 {
                counts
            } else {
                [0; 3]
            };
            self.second = second;
        }
    }
}

fn add(sums: &mut [usize; 3], counts: [usize; 3]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum = sum.saturating_add(count);
    }
}

/// Sums the traffic of one relay, or of all. Rates cover the last complete second.
fn statistics(domain: &Domain, relay: Option<&str>, now: Now) -> Value {
    let (mut totals, mut rates) = ([0; 3], [0; 3]);
    for (name, state) in domain.flow.iter().flat_map(|flow| &flow.relays) {
        if relay.is_none_or(|relay| relay == name) {
            let mut traffic = state.traffic;
            traffic.advance(now);
            add(&mut totals, traffic.total);
            add(&mut rates, traffic.previous);
        }
    }
    let mut entries = serde_json::Map::new();
    for ((unit, total), rate) in ["messages", "bytes", "batches"]
        .iter()
        .zip(totals)
        .zip(rates)
    {
        let rate = f64::from(u32::try_from(rate).unwrap_or(u32::MAX));
        entries.insert(format!("{unit}_per_second"), rate.into());
        entries.insert(format!("{unit}_total"), total.into());
    }
    entries.into()
}

fn schema_field(field: &Field) -> Value {
    let entries = [
        ("name", json!(field.name.text)),
        ("ty", json!(type_name(&field.field_type))),
        ("optional", json!(field.optional)),
        ("sensitive", json!(field.sensitive)),
    ];
    entries
        .into_iter()
        .filter(|(_, value)| value.as_bool() != Some(false))
        .collect()
}

/// Unlike SHOW CREATE, a snapshot nests the dimensions of an array.
fn type_name(field_type: &FieldType) -> String {
    match field_type {
        FieldType::Scalar(_) => field_type.to_string(),
        FieldType::List(element) => format!("VEC<{}>", type_name(element)),
        FieldType::FixedList { element, length } => {
            format!("ARRAY<{}, {length}>", type_name(element))
        }
    }
}

impl World {
    pub(crate) fn snapshot(&self, domain: &str, now: Now) -> Option<DomainSnapshotObserved> {
        let domain = self.domains.get(domain)?;
        // As on a server, dataflow nodes appear only in the graph.
        let models = domain.catalog.models.keys();
        let others = models
            .filter(|(kind, _)| !matches!(kind, Kind::Relay | Kind::Ingestor | Kind::Emitter));
        let entities = others.map(|(kind, name)| {
            let name = name.clone();
            let entity = match model_kind(*kind) {
                Some(kind) => DomainEntity::ModelEntity(ModelEntity {
                    node: NodeRef { kind, name },
                }),
                None => DomainEntity::ResourceEntity(ResourceEntity {
                    latest_version: domain.versions(&name).last().map(|version| version.number),
                    name,
                }),
            };
            DomainEntityEntry { entity }
        });
        Some(DomainSnapshotObserved {
            domain: domain.name.clone(),
            graph_json: graph(domain, now).to_string(),
            entities: entities.collect(),
        })
    }
}

fn graph(domain: &Domain, now: Now) -> Value {
    let relay_id = |name: &Name| format!("relay:{}", name.text);
    let error_edge = |id: &str, policy: &MessageError| match policy {
        MessageError::SendTo { relay, .. } => {
            Some((id.to_owned(), relay_id(relay), "MESSAGE_ERROR"))
        }
        MessageError::Log | MessageError::Ignore => None,
    };
    let (mut nodes, mut edges) = (Vec::new(), std::collections::BTreeSet::new());
    for ((kind, name), model) in &domain.catalog.models {
        let id = format!("{}:{name}", kind.word());
        let role = match model {
            Model::Relay(_) => json!({ "kind": "RELAY" }),
            Model::Ingestor(ingestor) => {
                for route in &ingestor.routes {
                    edges.insert((id.clone(), relay_id(&route.relay), "DATA"));
                    edges.extend(error_edge(&id, &route.message_error));
                }
                json!({ "kind": "INGESTOR", "transport": "CLIENT PRODUCER" })
            }
            Model::Emitter(emitter) => {
                for relay in &emitter.relays {
                    edges.insert((relay_id(relay), id.clone(), "DATA"));
                }
                edges.extend(error_edge(&id, &emitter.message_error));
                json!({ "kind": "EMITTER", "transport": "CLIENT CONSUMER" })
            }
            _ => continue,
        };
        let mut node = json!({ "id": id, "label": name, "role": role, "status": "OK" });
        if let (Model::Relay(relay), Some(node)) = (model, node.as_object_mut()) {
            let schema = domain.catalog.schema(&relay.schema.text);
            let fields = schema.iter().flat_map(|schema| &schema.fields);
            node.insert("schema".into(), json!(relay.schema.text));
            node.insert("schema_fields".into(), fields.map(schema_field).collect());
            node.insert("statistics".into(), statistics(domain, Some(name), now));
        }
        nodes.push(node);
    }
    let edges: Vec<_> = edges
        .iter()
        .map(|(from, to, kind)| json!({ "source": from, "target": to, "kind": kind }))
        .collect();
    let statistics = statistics(domain, None, now);
    json!({ "domain": domain.name, "statistics": statistics, "nodes": nodes, "edges": edges })
}
