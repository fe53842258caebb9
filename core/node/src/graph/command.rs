//! Executes command statements.

use nervix_wire::types::{
    DomainStatus, ProducerEndReason, ResourceDescription, StateInspection, SubscriptionEndReason,
};
use nervix_wire::ProtocolVersion;

use super::domain::{Domain, STOPPED};
use super::effects::Effect;
use super::failure::Failure;
use super::flow::Stop;
use super::{
    describe, resources, state, ClusterStatus, Disposition, Now, StatementResult, SubscriptionId,
    World,
};
use crate::plexus::ast::{Kind, Model, Name, Pace, RelayChange, SchemaChange, StartAt, Statement};
use crate::plexus::lex::{tokenize, TokenKind};
use crate::plexus::parse::parse_as;

/// The result of a completed statement.
struct Completion {
    message: String,
    resource: Option<ResourceDescription>,
    /// The request was refused, and the message gives the reason.
    refused: bool,
    state: Option<StateInspection>,
    already_existed: bool,
    domains_changed: bool,
    ended: Vec<(SubscriptionId, SubscriptionEndReason, String)>,
}

impl Completion {
    fn with_message(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            resource: None,
            refused: false,
            state: None,
            already_existed: false,
            domains_changed: false,
            ended: Vec::new(),
        }
    }

    fn already_existed(kind: Kind, name: &Name) -> Self {
        Self {
            already_existed: true,
            ..Self::with_message(format!(
                "the {} `{}` already exists",
                kind.word(),
                name.text
            ))
        }
    }

    fn domains_changed(message: String) -> Self {
        Self {
            domains_changed: true,
            ..Self::with_message(message)
        }
    }

    fn with_ended_subscriptions(
        mut self,
        subscriptions: Vec<SubscriptionId>,
        reason: SubscriptionEndReason,
        detail: &str,
    ) -> Self {
        self.ended.extend(
            subscriptions
                .into_iter()
                .map(|id| (id, reason, detail.to_string())),
        );
        self
    }
}

pub(crate) fn execute(
    world: &mut World,
    now: Now,
    cluster: &ClusterStatus,
    domain: Option<&str>,
    query: &str,
) -> StatementResult {
    finish(run(world, now, cluster, domain, query))
}

fn finish(result: Result<Completion, Failure>) -> StatementResult {
    match result {
        Ok(completion) => StatementResult {
            disposition: match completion.refused {
                true => Disposition::Failed,
                false => Disposition::Completed {
                    already_existed: completion.already_existed,
                },
            },
            message: completion.message,
            diagnostics: Vec::new(),
            unsupported: None,
            resource: completion.resource,
            state: completion.state,
            domains_changed: completion.domains_changed,
            ended: completion.ended,
        },
        Err(failure) => StatementResult {
            disposition: Disposition::Failed,
            message: failure.message,
            diagnostics: failure.diagnostics,
            unsupported: failure.unsupported,
            resource: None,
            state: None,
            domains_changed: false,
            ended: Vec::new(),
        },
    }
}

fn other_request(statement: &str, request: &str) -> Failure {
    Failure::new(format!("{statement} is not a command: send {request}"))
}

fn unsupported(statement: &str) -> Failure {
    Failure::new(format!("{statement} is not supported by this node yet"))
}

fn run(
    world: &mut World,
    now: Now,
    cluster: &ClusterStatus,
    selected: Option<&str>,
    query: &str,
) -> Result<Completion, Failure> {
    match parse_as(query, cluster.protocol)? {
        Statement::Use { .. } => Err(Failure::new(
            "USE is not a command: put the domain into the requests that need it",
        )),
        Statement::ListDomains => Err(other_request("LIST DOMAINS", "ListDomainsRequest")),
        Statement::CreateSubscription(_) => {
            Err(other_request("CREATE SUBSCRIPTION", "SubscribeRequest"))
        }
        Statement::DeleteSubscription { .. } => {
            Err(other_request("DELETE SUBSCRIPTION", "UnsubscribeRequest"))
        }
        Statement::AttachDomainClock => Err(other_request(
            "ATTACH DOMAIN CLOCK",
            "AttachDomainClockRequest",
        )),
        Statement::DetachDomainClock => Err(other_request(
            "DETACH DOMAIN CLOCK",
            "DetachDomainClockRequest",
        )),
        Statement::UploadResource { .. } => {
            Err(other_request("UPLOAD RESOURCE", "an UploadResource call"))
        }
        Statement::Restore { .. } => Err(other_request("RESTORE", "a RestoreBackup call")),
        Statement::Backup { .. } => Err(Failure::new(
            "BACKUP is sent on its own, outside of a transaction",
        )),
        Statement::Begin
        | Statement::Commit
        | Statement::Revert
        | Statement::ShowTransactions
        | Statement::DescribeTransaction { .. } => {
            Err(Failure::new("a transaction statement requires a session"))
        }
        Statement::ShowClusterStatus => Ok(Completion::with_message(describe::cluster(cluster))),
        Statement::CreateDomain {
            if_not_exists,
            name,
            pace,
        } => create_domain(world, if_not_exists, &name, pace),
        statement => {
            let domain = selected_domain(world, selected)?;
            let clock = domain.observation();
            let mut effects = Vec::new();
            let completion = execute_in_domain(domain, now, cluster, statement, &mut effects)?;
            if domain.observation() != clock {
                effects.push(Effect::Clock {
                    domain: domain.name.clone(),
                    clock: Some(domain.observation()),
                });
            }
            for effect in effects {
                world.endpoints.push(effect);
            }
            Ok(completion)
        }
    }
}

fn selected_domain<'a>(
    world: &'a mut World,
    selected: Option<&str>,
) -> Result<&'a mut Domain, Failure> {
    let Some(name) = selected else {
        return Err(Failure::new("no active domain selected"));
    };
    let missing = world.unknown_domain_message(name);
    let domain = world.domains.get_mut(name);
    domain.ok_or_else(|| Failure::new(missing))
}

fn create_domain(
    world: &mut World,
    if_not_exists: bool,
    name: &Name,
    pace: Pace,
) -> Result<Completion, Failure> {
    if world.domains.contains_key(&name.text) {
        return if if_not_exists {
            Ok(Completion::already_existed(Kind::Domain, name))
        } else {
            Err(Failure::name(
                format!("the domain `{}` already exists", name.text),
                name,
            ))
        };
    }
    world
        .domains
        .insert(name.text.clone(), Domain::new(name.text.clone(), pace));
    Ok(Completion::domains_changed(format!(
        "created domain '{}'",
        name.text
    )))
}

impl World {
    /// Removes a domain, for tests. Nervix has no statement for this.
    pub(crate) fn remove_domain(&mut self, name: &str) -> StatementResult {
        let Some(mut domain) = self.domains.remove(name) else {
            return finish(Err(Failure::new(self.unknown_domain_message(name))));
        };
        let detail = "the domain was removed";
        for effect in domain.stop(ProducerEndReason::EndpointRemoved, detail) {
            self.endpoints.push(effect);
        }
        self.endpoints.push(Effect::Clock {
            domain: domain.name,
            clock: None,
        });
        let readers = domain.readers.into_values().flatten();
        let ended = readers.map(|reader| reader.id).collect();
        let completion = Completion::domains_changed(format!("removed domain '{name}'"));
        finish(Ok(completion.with_ended_subscriptions(
            ended,
            SubscriptionEndReason::RelayRemoved,
            detail,
        )))
    }
}

/// Statements about one domain.
fn execute_in_domain(
    domain: &mut Domain,
    now: Now,
    cluster: &ClusterStatus,
    statement: Statement,
    effects: &mut Vec<Effect>,
) -> Result<Completion, Failure> {
    match statement {
        Statement::CreateModel {
            if_not_exists,
            model,
        } => create_model(domain, if_not_exists, model),
        Statement::Drop { kind, name } => drop_model(domain, kind, &name),
        Statement::AlterRelay { name, changes } => alter_relay(domain, &name, &changes),
        Statement::AlterSchema { name, changes } => alter_schema(domain, &name, &changes),
        Statement::Start { origin, rate } => start(domain, now, origin, rate),
        Statement::Stop { limit } => {
            let Some(flow) = &mut domain.flow else {
                return Err(Failure::new(format!(
                    "the domain `{}` is not running",
                    domain.name
                )));
            };
            match &cluster.waiter {
                Some(waiter) => flow.begin_stop(Stop::new(waiter.clone(), now, limit)),
                None => effects.extend(domain.stop(ProducerEndReason::DomainStopped, STOPPED)),
            }
            Ok(Completion::domains_changed(format!(
                "stopped domain '{}'",
                domain.name
            )))
        }
        Statement::ShowCreate { kind, name } => {
            let model = domain.catalog.find(kind, &name)?;
            Ok(Completion::with_message(match cluster.protocol {
                ProtocolVersion::Nxsm => format!("CREATE {model:2};"),
                ProtocolVersion::Nxel => format!("CREATE {model:#2};"),
            }))
        }
        Statement::ShowState(show) => {
            let report = state::show(domain, cluster, &show);
            Ok(Completion {
                refused: report.refused,
                state: Some(report.state),
                ..Completion::with_message(report.message)
            })
        }
        Statement::DescribeDomain => Ok(Completion::with_message(describe::domain(domain, now))),
        Statement::ShowIngestors => Ok(Completion::with_message(describe::list(
            domain,
            Kind::Ingestor,
            cluster,
        ))),
        Statement::ShowEmitters => Ok(Completion::with_message(describe::list(
            domain,
            Kind::Emitter,
            cluster,
        ))),
        Statement::Describe { kind, name } => {
            let model = domain.catalog.find(kind, &name)?;
            Ok(Completion {
                resource: (kind == Kind::Resource).then(|| resources::describe(domain, &name.text)),
                ..Completion::with_message(describe::model(domain, model, cluster))
            })
        }
        other => Err(unsupported(&other.to_string())),
    }
}

fn create_model(
    domain: &mut Domain,
    if_not_exists: bool,
    model: Model,
) -> Result<Completion, Failure> {
    let kind = model.kind();
    let name = model.name().clone();
    if if_not_exists && domain.catalog.get(kind, &name.text).is_some() {
        return Ok(Completion::already_existed(kind, &name));
    }
    domain.catalog.create(model)?;
    domain.sync()?;
    Ok(Completion::with_message(format!(
        "stored model '{name}' in domain '{}'",
        domain.name
    )))
}

fn drop_model(domain: &mut Domain, kind: Kind, name: &Name) -> Result<Completion, Failure> {
    domain.catalog.drop_model(kind, name)?;
    let name = name.text.as_str();
    let detail = format!("the {} was dropped", kind.word());
    match (&mut domain.flow, kind) {
        (Some(flow), Kind::Ingestor) => {
            flow.end_ingestor(name, ProducerEndReason::EndpointRemoved, &detail)
        }
        (Some(flow), Kind::Emitter) => flow.end_emitter(name, &detail),
        _ => (),
    }
    // A transaction may drop a model that is in use and create it again: its users are rebuilt.
    let relays = match kind {
        Kind::Relay => vec![name.to_owned()],
        Kind::Schema => domain.catalog.relays_of_schema(name),
        _ => domain
            .catalog
            .dependents(kind, name)
            .filter(|user| user.kind() == Kind::Relay)
            .map(|relay| relay.name().text.clone())
            .collect(),
    };
    domain.end_changed(&relays, (kind == Kind::Schema).then_some(name), &detail);
    let ended = relays
        .iter()
        .flat_map(|relay| domain.end_readers(relay))
        .collect();
    let reason = match kind {
        Kind::Relay => SubscriptionEndReason::RelayRemoved,
        _ => SubscriptionEndReason::RelayChanged,
    };
    let message = format!("dropped model '{name}' from domain '{}'", domain.name);
    Ok(Completion::with_message(message).with_ended_subscriptions(ended, reason, &detail))
}

fn alter_relay(
    domain: &mut Domain,
    name: &Name,
    changes: &[RelayChange],
) -> Result<Completion, Failure> {
    let rows_change = domain.catalog.alter_relay(name, changes)?;
    if changes.contains(&RelayChange::Materialized(false)) {
        domain.states.remove(&name.text);
    }
    if rows_change {
        let relays = [name.text.clone()];
        domain.end_changed(&relays, None, "the relay was altered");
    }
    domain.sync()?;
    let completion = Completion::with_message(format!("altered relay '{}'", name.text));
    // Only a change of row schema ends subscriptions; a capacity change does not.
    Ok(if rows_change {
        completion.with_ended_subscriptions(
            domain.end_readers(&name.text),
            SubscriptionEndReason::RelayChanged,
            "the relay was altered",
        )
    } else {
        completion
    })
}

fn alter_schema(
    domain: &mut Domain,
    name: &Name,
    changes: &[SchemaChange],
) -> Result<Completion, Failure> {
    domain.catalog.alter_schema(name, changes)?;
    let relays = domain.catalog.relays_of_schema(&name.text);
    domain.end_changed(&relays, Some(&name.text), "the schema was altered");
    domain.sync()?;
    let ended = relays
        .iter()
        .flat_map(|relay| domain.end_readers(relay))
        .collect();
    Ok(
        Completion::with_message(format!("altered schema '{}'", name.text))
            .with_ended_subscriptions(
                ended,
                SubscriptionEndReason::RelayChanged,
                "the schema of the relay was altered",
            ),
    )
}

fn start(
    domain: &mut Domain,
    now: Now,
    origin: Option<StartAt>,
    rate: Option<f64>,
) -> Result<Completion, Failure> {
    if domain.is_running() {
        let (name, status) = (&domain.name, domain.status());
        if status == DomainStatus::Stopping {
            return Err(Failure::new(format!(
                "the domain `{name}` is stopping: start it once it is stopped"
            )));
        }
        return Err(Failure::new(format!(
            "the domain `{}` is running already, in generation {}",
            domain.name, domain.start_version
        )));
    }
    if domain.pace == Pace::Unpaced && (origin.is_some() || rate.is_some()) {
        return Err(Failure::new(format!(
            "the domain `{}` is unpaced: its time is UTC, with no origin and no rate to choose",
            domain.name
        )));
    }
    domain.start(now, origin.unwrap_or(StartAt::Now), rate.unwrap_or(1.0))?;
    Ok(Completion::domains_changed(format!(
        "started domain '{}', generation {}",
        domain.name, domain.start_version
    )))
}

/// The DESCRIBE targets that followers can serve.
const DESCRIBED_BY_ANY: [&str; 14] = [
    "DOMAIN",
    "RESOURCE",
    "ENDPOINT",
    "RELAY",
    "INGESTOR",
    "EMITTER",
    "REINGESTOR",
    "JUNCTION",
    "DEDUPLICATOR",
    "CORRELATOR",
    "REORDERER",
    "WINDOW",
    "INFERENCER",
    "WASM",
];

/// Returns whether a follower can serve the query. Only the leading words count, so malformed reads
/// are served too.
pub(crate) fn served_by_any_node(query: &str) -> bool {
    let Ok(tokens) = tokenize(query) else {
        return false;
    };
    let words: Vec<String> = tokens
        .iter()
        .map_while(|token| {
            (token.kind == TokenKind::Word)
                .then(|| query.get(token.span.start..token.span.end))
                .flatten()
                .map(str::to_ascii_uppercase)
        })
        .collect();
    let word = |index: usize| words.get(index).map_or("", String::as_str);
    match (word(0), word(1)) {
        ("LOOKUP", _) => true,
        ("SHOW", "CLUSTER") => word(2) == "STATUS",
        ("SHOW", "TRANSACTIONS" | "CREATE" | "UDFS" | "PLACEMENTS") => true,
        ("SHOW", "RELAY") => word(3) == "MATERIALIZED" && word(4) == "STATE",
        ("DESCRIBE", kind) => DESCRIBED_BY_ANY.contains(&kind),
        _ => false,
    }
}
