//! What a statement is to a transaction, and what it would do. Must not know which transactions there are or what they hold.

use nervix_wire::types::{
    AlterConfigurationOperation, CreateConfigurationOperation, CreateResourceOperation,
    DropConfigurationOperation, ModelKind, NodeRef, StartDomainOperation, StopDomainOperation,
    TransactionOperation,
};

use super::{ClusterStatus, Disposition, Effect, Now, StatementResult, World};
use crate::lang::ast::{Kind, Model, Statement};
use crate::lang::parse::parse;
use crate::lang::print::Listed;

/// What a statement does to the transaction that a session may hold.
#[derive(Debug, Clone, PartialEq)]
pub enum Act {
    Begin,
    Commit,
    Revert,
    /// Takes no position, and is carried out at once, transaction or not.
    Read,
    ShowTransactions,
    DescribeTransaction {
        id: Option<String>,
        operation: Option<u64>,
    },
    /// Appended where a transaction is held.
    Operation(TransactionOperation),
    /// Never part of a transaction, or no statement at all.
    Apart,
}

fn model_kind(kind: Kind) -> Option<ModelKind> {
    Some(match kind {
        Kind::Schema => ModelKind::Schema,
        Kind::Branch => ModelKind::Branch,
        Kind::Relay => ModelKind::Relay,
        Kind::Ingestor => ModelKind::Ingestor,
        Kind::Emitter => ModelKind::Emitter,
        Kind::Domain | Kind::Resource => return None,
    })
}

impl Act {
    /// What a text is; `domain` is the one that the request names.
    pub fn of(domain: Option<&str>, text: &str) -> Self {
        let Ok(statement) = parse(text) else {
            return Self::Apart;
        };
        let domain = domain.unwrap_or_default().to_owned();
        let node = |kind: Kind, name: &str| {
            model_kind(kind).map(|kind| NodeRef {
                kind,
                name: name.to_owned(),
            })
        };
        let operation = match &statement {
            Statement::Begin => return Self::Begin,
            Statement::Commit => return Self::Commit,
            Statement::Revert => return Self::Revert,
            Statement::ShowTransactions => return Self::ShowTransactions,
            Statement::DescribeTransaction { id, operation } => {
                return Self::DescribeTransaction {
                    id: id.clone(),
                    operation: *operation,
                }
            }
            Statement::ShowCreate { .. }
            | Statement::ShowClusterStatus
            | Statement::ShowIngestors
            | Statement::ShowState(_)
            | Statement::DescribeDomain { .. }
            | Statement::Describe { .. } => return Self::Read,
            Statement::CreateModel { model, .. } => {
                let name = &model.name().text;
                match (model.kind(), node(model.kind(), name)) {
                    (Kind::Resource, _) => Some(TransactionOperation::CreateResourceOperation(
                        CreateResourceOperation {
                            domain,
                            resource: name.clone(),
                        },
                    )),
                    (_, node) => node.map(|node| {
                        TransactionOperation::CreateConfigurationOperation(
                            CreateConfigurationOperation { domain, node },
                        )
                    }),
                }
            }
            Statement::Drop { kind, name } => node(*kind, &name.text).map(|node| {
                TransactionOperation::DropConfigurationOperation(DropConfigurationOperation {
                    domain,
                    node,
                })
            }),
            Statement::AlterRelay { name, .. } => node(Kind::Relay, &name.text).map(|node| {
                TransactionOperation::AlterConfigurationOperation(AlterConfigurationOperation {
                    domain,
                    node,
                })
            }),
            Statement::AlterSchema { name, .. } => node(Kind::Schema, &name.text).map(|node| {
                TransactionOperation::AlterConfigurationOperation(AlterConfigurationOperation {
                    domain,
                    node,
                })
            }),
            Statement::Start { .. } => Some(TransactionOperation::StartDomainOperation(
                StartDomainOperation { domain },
            )),
            Statement::Stop => Some(TransactionOperation::StopDomainOperation(
                StopDomainOperation { domain },
            )),
            _ => None,
        };
        operation.map_or(Self::Apart, Self::Operation)
    }
}

impl World {
    /// Runs a statement in this world, a copy, and says in a line for people what it does.
    pub fn rehearse(
        &mut self,
        now: Now,
        cluster: &ClusterStatus,
        domain: Option<&str>,
        query: &str,
    ) -> (StatementResult, String) {
        let Ok(statement) = parse(query) else {
            return (self.execute(now, cluster, domain, query), String::new());
        };
        let mut consequences = Vec::new();
        let altered = match &statement {
            Statement::AlterRelay { name, .. } => Some((Kind::Relay, name)),
            Statement::AlterSchema { name, .. } => Some((Kind::Schema, name)),
            _ => None,
        };
        let domain_of = domain.and_then(|name| self.domains.get(name));
        if let Some(((kind, name), domain)) = altered.zip(domain_of) {
            let users = domain.catalog.users(kind, &name.text);
            let users: Vec<String> = users
                .map(|user| format!("{} {}", user.kind().word(), user.name()))
                .collect();
            if !users.is_empty() {
                consequences.push(format!("used by {}", users.join(", ")));
            }
        }
        self.take_effects();
        let result = self.execute(now, cluster, domain, query);
        let (mut producers, mut consumers) = (0, 0);
        for effect in self.take_effects() {
            match effect {
                Effect::ProducerEnded { .. } => producers += 1,
                Effect::ConsumerEnded { .. } => consumers += 1,
                _ => (),
            }
        }
        let ended: Vec<String> = [
            ("subscription", result.ended.len()),
            ("producer", producers),
            ("consumer", consumers),
        ]
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(what, count)| format!("{count} {what}{}", if count > 1 { "s" } else { "" }))
        .collect();
        if !ended.is_empty() {
            consequences.push(format!("ends {}", ended.join(", ")));
        }
        if matches!(
            result.disposition,
            Disposition::Completed {
                already_existed: true
            }
        ) {
            consequences.push("exists already".to_owned());
        }
        let mut summary = brief(&statement);
        if !consequences.is_empty() {
            summary = format!("{summary}: {}", consequences.join("; "));
        }
        (result, summary)
    }
}

/// A statement without what only its author needs to see.
fn brief(statement: &Statement) -> String {
    match statement {
        Statement::CreateModel {
            model: Model::Ingestor(it),
            ..
        } => format!(
            "CREATE INGESTOR {} FROM CLIENT SCHEMA {} TO {}",
            it.name,
            it.schema,
            Listed(
                &it.routes
                    .iter()
                    .map(|route| &route.relay)
                    .collect::<Vec<_>>()
            )
        ),
        Statement::CreateModel {
            model: Model::Emitter(it),
            ..
        } => format!(
            "CREATE EMITTER {} FROM {} TO CLIENT SCHEMA {}",
            it.name,
            Listed(&it.relays),
            it.schema
        ),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: X-2
    #[test]
    fn statements_are_appended_or_not_by_what_they_are() {
        let of = |text| Act::of(Some("d"), text);
        assert_eq!(of("begin;"), Act::Begin);
        assert_eq!(of("COMMIT"), Act::Commit);
        assert_eq!(of("REVERT;"), Act::Revert);
        assert_eq!(of("SHOW INGESTORS;"), Act::Read);
        assert_eq!(of("DESCRIBE RELAY r;"), Act::Read);
        assert_eq!(of("CREATE UNPACED DOMAIN e;"), Act::Apart);
        assert_eq!(of("DROP DOMAIN d;"), Act::Apart);
        assert_eq!(of("nonsense"), Act::Apart);
        for operation in [
            "CREATE SCHEMA s (n U8);",
            "DROP RELAY r;",
            "ALTER SCHEMA s ADD FIELD m U8;",
            "START;",
            "STOP;",
        ] {
            assert!(matches!(of(operation), Act::Operation(_)), "{operation}");
        }
    }
}
