//! How statements relate to transactions, and the graph operations that transactions need.

use nervix_wire::types::{
    AlterConfigurationOperation, CreateConfigurationOperation, CreateResourceOperation,
    DropConfigurationOperation, ModelKind, NodeRef, StartDomainOperation, StopDomainOperation,
    TransactionOperation,
};

use super::{ClusterStatus, Failure, Now, World};
use crate::plexus::ast::{Kind, Statement};
use crate::plexus::parse::parse;

/// A statement's effect on the session's transaction.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum TransactionEffect {
    Begin,
    Commit,
    Revert,
    /// Changes nothing. Refused inside a transaction.
    Read,
    ShowTransactions,
    DescribeTransaction {
        id: Option<String>,
        operation: Option<u64>,
    },
    /// Appended to the open transaction, if any.
    Operation(TransactionOperation),
    /// Not transactional, or not a valid statement.
    NonTransactional,
}

pub(super) fn model_kind(kind: Kind) -> Option<ModelKind> {
    Some(match kind {
        Kind::Schema => ModelKind::Schema,
        Kind::Branch => ModelKind::Branch,
        Kind::Relay => ModelKind::Relay,
        Kind::Ingestor => ModelKind::Ingestor,
        Kind::Emitter => ModelKind::Emitter,
        Kind::Domain | Kind::Resource => return None,
    })
}

impl TransactionEffect {
    /// Classifies a statement. `domain` is the request's domain.
    pub(crate) fn classify(domain: Option<&str>, text: &str) -> Self {
        let Ok(statement) = parse(text) else {
            return Self::NonTransactional;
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
            | Statement::DescribeDomain
            | Statement::ShowEmitters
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
            Statement::Stop { .. } => Some(TransactionOperation::StopDomainOperation(
                StopDomainOperation { domain },
            )),
            _ => None,
        };
        operation.map_or(Self::NonTransactional, Self::Operation)
    }
}

impl World {
    /// Starts or continues a run of model statements, during which the graph need not build.
    pub(crate) fn begin_run(&mut self, domain: &str) {
        if let Some(domain) = self.domains.get_mut(domain) {
            domain.catalog.deferred = true;
        }
    }

    /// Ends a run of model statements and starts its models. Fails if the graph does not build.
    pub(crate) fn end_run(&mut self, now: Now, domain: &str) -> Result<(), Failure> {
        if let Some(domain) = self.domains.get_mut(domain) {
            domain.catalog.deferred = false;
            domain.catalog.check_all()?;
            domain.sync()?;
        }
        self.pump_all(now);
        Ok(())
    }

    /// Hashes everything outside a transaction that its plan depends on.
    pub(crate) fn planning_basis(&self, cluster: &ClusterStatus, domain: &str) -> [u8; 32] {
        let mut facts: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
        if let Some(domain) = self.domains.get(domain) {
            facts.push(format!("{:?}", domain.info()));
            facts.extend(domain.catalog.iter().map(ToString::to_string));
            for (name, versions) in &domain.resources {
                facts.push(format!("{name} {}", versions.len()));
            }
        }
        blake3::hash(format!("{facts:?}").as_bytes()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: X-2
    #[test]
    fn classifies_statements() {
        let classify = |text| TransactionEffect::classify(Some("d"), text);
        assert_eq!(classify("begin;"), TransactionEffect::Begin);
        assert_eq!(classify("COMMIT"), TransactionEffect::Commit);
        assert_eq!(classify("REVERT;"), TransactionEffect::Revert);
        assert_eq!(classify("SHOW INGESTORS;"), TransactionEffect::Read);
        assert_eq!(classify("DESCRIBE RELAY r;"), TransactionEffect::Read);
        assert_eq!(
            classify("CREATE UNPACED DOMAIN e;"),
            TransactionEffect::NonTransactional
        );

        assert_eq!(classify("nonsense"), TransactionEffect::NonTransactional);
        for operation in [
            "CREATE SCHEMA s (n U8);",
            "DROP RELAY r;",
            "ALTER SCHEMA s ADD FIELD m U8;",
            "START;",
            "STOP;",
        ] {
            assert!(
                matches!(classify(operation), TransactionEffect::Operation(_)),
                "{operation}"
            );
        }
    }
}
