//! The graph: domains, schemas, branches, relays, endpoints and subscriptions.
//!
//! It uses no sockets, threads or clocks. The caller supplies the time and delivers the effects.

mod arrays;
pub(crate) mod backup_format;
mod backups;
mod branch;
mod catalog;
mod changes;
mod clock;
mod columns;
mod command;
mod construct;
mod delivery;
mod describe;
mod domain;
mod effects;
mod emit;
mod endpoints;
mod eval;
mod expr;
mod failure;
mod fields;
mod flow;
mod ids;
mod ingest;
mod ipc;
mod ledger;
mod program;
mod relay;
mod resources;
mod snapshot;
mod staging;
mod state;
mod suggest;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use nervix_wire::types::{
    Diagnostic, DomainInfo, ResourceDescription, RowSchema, StateInspection, SubscriptionEndReason,
    SubscriptionRefusal, SuggestOutcome,
};
use nervix_wire::ProtocolVersion;

pub(crate) use delivery::{Delivery, Published, RowsPayload};
pub(crate) use effects::Effect;
pub(crate) use failure::Failure;
pub(crate) use ids::{ConsumerId, Now, Opener, ProducerId, SubscriptionId, Tag};
pub(crate) use resources::ResourceVersion;
pub(crate) use staging::TransactionEffect;

use crate::plexus::ast::{Kind, Statement, Subscription};
use crate::plexus::did_you_mean::hint;
use crate::plexus::parse::parse_script;
use crate::plexus::print::CommaSeparated;
use delivery::{Reader, RelayShape, Source};
use domain::Domain;
use endpoints::Endpoints;
use expr::{Context, Scope};

/// The cluster context in which a statement runs.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterStatus {
    /// Selects the available types and the syntax of SHOW CREATE.
    pub protocol: ProtocolVersion,
    /// The execution reference of a command that can wait for a domain to drain. Without one, STOP
    /// takes effect at once.
    pub waiter: Option<String>,
    pub nodes: Vec<NodeStatus>,
}

#[derive(Debug, Clone)]
pub(crate) struct NodeStatus {
    pub name: String,
    pub grpc_uri: String,
    pub running: bool,
    pub leader: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    Completed { already_existed: bool },
    Failed,
}

#[derive(Debug, Clone)]
pub(crate) struct StatementResult {
    pub disposition: Disposition,
    pub message: String,
    pub diagnostics: Vec<Diagnostic>,
    /// The feature that the node lacks, if that is why the statement failed.
    pub unsupported: Option<String>,
    /// Set by DESCRIBE RESOURCE.
    pub resource: Option<ResourceDescription>,
    /// Set by SHOW RELAY … MATERIALIZED STATE.
    pub state: Option<StateInspection>,
    /// The domain list or a DomainInfo changed.
    pub domains_changed: bool,
    /// Subscriptions ended by this command, each with a reason and a message.
    pub ended: Vec<(SubscriptionId, SubscriptionEndReason, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryMode {
    Blocking,
    Dropping,
}

/// A subscription that was just opened.
#[derive(Debug, Clone)]
pub(crate) struct OpenedSubscription {
    pub id: SubscriptionId,
    pub name: String,
    pub domain: String,
    pub relay: String,
    pub schema: RowSchema,
    pub delivery: DeliveryMode,
}

/// Why a subscription is not opened.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SubscribeError {
    pub refusal: SubscriptionRefusal,
    pub message: String,
    pub diagnostics: Vec<Diagnostic>,
    /// The feature that the node lacks, if that is the cause.
    pub unsupported: Option<String>,
}

impl SubscribeError {
    pub(crate) fn new(refusal: SubscriptionRefusal, failure: Failure) -> Self {
        let Failure {
            message,
            diagnostics,
            unsupported,
        } = failure;
        Self {
            refusal,
            message,
            diagnostics,
            unsupported,
        }
    }
}

/// Every domain with its models and the subscriptions on them.
#[derive(Debug, Clone, Default)]
pub(crate) struct World {
    domains: BTreeMap<String, Domain>,
    /// The newest subscription's number.
    subscriptions: u64,
    endpoints: Endpoints,
}

impl World {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Runs one statement that is a command; `domain` is the one the request names.
    pub(crate) fn execute(
        &mut self,
        now: Now,
        cluster: &ClusterStatus,
        domain: Option<&str>,
        query: &str,
    ) -> StatementResult {
        self.advance(now);
        let result = command::execute(self, now, cluster, domain, query);
        // Leave the STOP for the next call to complete, so that the stopping state is observable.
        self.pump_all(now);
        result
    }

    /// Returns whether a follower can serve this query. Unrecognized queries go to the leader.
    pub(crate) fn served_by_any_node(query: &str) -> bool {
        command::served_by_any_node(query)
    }

    /// In name order.
    pub(crate) fn domains(&self) -> Vec<DomainInfo> {
        self.domains.values().map(Domain::info).collect()
    }

    pub(crate) fn has_domain(&self, domain: &str) -> bool {
        self.domains.contains_key(domain)
    }

    /// Returns the error message for an unknown domain. USE is client-side, so a client can select
    /// one.
    pub(crate) fn unknown_domain_message(&self, name: &str) -> String {
        let names = self.domains.keys().map(String::as_str);
        format!(
            "there is no domain `{name}`{}",
            hint(name, "there are", names)
        )
    }

    /// The fields of a relay's rows, as CREATE SCHEMA has them.
    pub(crate) fn relay_fields(&self, domain: &str, relay: &str) -> Result<String, String> {
        let found = self
            .domains
            .get(domain)
            .ok_or_else(|| self.unknown_domain_message(domain))?;
        match found.catalog.relay_view(relay) {
            Some(view) => Ok(CommaSeparated(view.fields).to_string()),
            None => Err(found.catalog.not_found_message(Kind::Relay, relay)),
        }
    }

    /// Runs a single CREATE SUBSCRIPTION statement. The session must enforce unique names.
    pub(crate) fn subscribe(
        &mut self,
        domain: &str,
        statement: &str,
    ) -> Result<OpenedSubscription, SubscribeError> {
        let refuse = |refusal| move |failure| SubscribeError::new(refusal, failure);
        let declared =
            parse_subscription(statement).map_err(refuse(SubscriptionRefusal::InvalidStatement))?;
        let Some(domain) = self.domains.get_mut(domain) else {
            let missing = Failure::new(self.unknown_domain_message(domain));
            return Err(refuse(SubscriptionRefusal::DomainNotFound)(missing));
        };
        let view = domain
            .catalog
            .find_relay(&declared.relay)
            .map_err(refuse(SubscriptionRefusal::RelayNotFound))?;
        let scope = Scope::new(Context::Subscription, view.fields);
        let filter = declared
            .filter
            .as_ref()
            .map(|filter| expr::check_filter(filter, &scope))
            .transpose()
            .map_err(refuse(SubscriptionRefusal::InvalidFilter))?;
        let schema = delivery::row_schema(&view);
        self.subscriptions += 1;
        let id = SubscriptionId(self.subscriptions);
        let name = declared.name.text;
        let relay = declared.relay.text;
        let reader = Reader::new(id, name.clone(), filter, declared.sample_rate);
        domain
            .readers
            .entry(relay.clone())
            .or_default()
            .push(reader);
        Ok(OpenedSubscription {
            id,
            name,
            domain: domain.name.clone(),
            relay,
            schema,
            delivery: match declared.delivery {
                crate::plexus::ast::DeliveryMode::Blocking => DeliveryMode::Blocking,
                crate::plexus::ast::DeliveryMode::Dropping => DeliveryMode::Dropping,
            },
        })
    }

    /// Removes a subscription. Returns false if it was already deleted or ended.
    pub(crate) fn unsubscribe(&mut self, id: SubscriptionId) -> bool {
        self.domains
            .values_mut()
            .any(|domain| domain.remove_reader(id))
    }

    /// Publishes a canonical Arrow IPC stream as one batch. This bypasses the ingestors, so the
    /// domain need not be running.
    pub(crate) fn publish_ipc(
        &mut self,
        now: Now,
        domain: &str,
        relay: &str,
        stream: &[u8],
    ) -> Result<Published, String> {
        self.publish(now, domain, relay, |shape| {
            ipc::read_batch(&shape.schema, usize::MAX, stream).map_err(|defect| defect.message)
        })
    }

    fn publish(
        &mut self,
        now: Now,
        domain: &str,
        relay: &str,
        batch: impl FnOnce(&RelayShape) -> Result<arrow_array::RecordBatch, String>,
    ) -> Result<Published, String> {
        let Some(domain) = self.domains.get_mut(domain) else {
            return Err(self.unknown_domain_message(domain));
        };
        let Some(view) = domain.catalog.relay_view(relay) else {
            return Err(domain.catalog.not_found_message(Kind::Relay, relay));
        };
        let shape = RelayShape::new(&view)?;
        let batch = batch(&shape)?;
        let rows = batch.num_rows();
        let source = Arc::new(Source {
            batch,
            fields: Arc::clone(&shape.fields),
        });
        let columns = source
            .columns()
            .ok_or("the batch is not of the relay's types")?;
        let groups = delivery::groups(&shape, &columns, rows)?;
        let time = domain.time(now);
        let readers = domain.readers.get_mut(relay).into_iter().flatten();
        let deliveries = delivery::publish(&source, &columns, &groups, time, readers);
        domain.publish(now, relay, &source, &groups)?;
        self.run_until_idle(now);
        Ok(Published {
            rows: u64::try_from(rows).unwrap_or(u64::MAX),
            deliveries,
        })
    }

    /// Completions at a byte offset of `input`; `page_size` 1 to 100.
    pub(crate) fn suggest(
        &self,
        protocol: ProtocolVersion,
        domain: Option<&str>,
        input: &str,
        cursor: usize,
        page_size: usize,
        continuation: Option<&str>,
    ) -> SuggestOutcome {
        suggest::suggest(
            self,
            protocol,
            domain,
            input,
            cursor,
            page_size,
            continuation,
        )
    }
}

/// Parses exactly one CREATE SUBSCRIPTION statement.
fn parse_subscription(statement: &str) -> Result<Subscription, Failure> {
    let mut statements = parse_script(statement)?.into_iter();
    match (statements.next(), statements.next()) {
        (Some(only), None) => match only.statement {
            Statement::CreateSubscription(declared) => Ok(declared),
            _ => Err(Failure::at(
                "a subscription is opened with CREATE SUBSCRIPTION, and this is another statement",
                only.span,
            )),
        },
        (Some(_), Some(second)) => Err(Failure::at(
            "a subscription is opened with one statement, and a second one begins here",
            second.span,
        )),
        (None, _) => Err(Failure::new("there is no statement in this request")),
    }
}
