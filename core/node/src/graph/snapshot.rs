//! The domain snapshot that follows a SelectDomainRequest. It has no statistics.

use nervix_wire::types::{
    DomainEntity, DomainEntityEntry, DomainSnapshotObserved, ModelEntity, NodeRef, ResourceEntity,
};
use serde_json::{json, Value};

use super::domain::Domain;
use super::staging::model_kind;
use super::World;
use crate::plexus::ast::{MessageError, Model, Name};

impl World {
    pub fn snapshot(&self, domain: &str) -> Option<DomainSnapshotObserved> {
        let domain = self.domains.get(domain)?;
        let entities = domain.catalog.models.keys().map(|(kind, name)| {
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
            graph_json: graph(domain).to_string(),
            entities: entities.collect(),
        })
    }
}

fn graph(domain: &Domain) -> Value {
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
        nodes.push(json!({ "id": id, "label": name, "role": role, "status": "OK" }));
    }
    let edges: Vec<_> = edges
        .iter()
        .map(|(from, to, kind)| json!({ "source": from, "target": to, "kind": kind }))
        .collect();
    json!({ "domain": domain.name, "nodes": nodes, "edges": edges })
}
