//! State shared by all nodes: the graph, execution records, leadership, sessions and subscriptions.

pub(crate) mod archives;
mod backups;
pub(crate) mod clock;
mod clocks;
mod effects;
mod endpoints;
pub(crate) mod executions;
pub(crate) mod impact;
pub(crate) mod load;
pub(crate) mod replies;
mod restores;
pub(crate) mod session;
pub(crate) mod transaction_store;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use bytes::Bytes;
use nervix_wire::types::{
    ClusterObserved, CommandDisposition, CommandOutcome, CommandRequest, Diagnostic, DomainInfo,
    DomainStatus, DomainsObserved, ExecutionReferenceConflict, LeaderEndpoints, LeaderIsRemote,
    LeaderIsServingNode, Leadership, LeadershipObserved, OutcomeOrigin, RequestRejected,
    RequestRejection, RowsSkippedCause, ServerBody, SessionEndReason, SessionEnding, SourceSpan,
    SubscribeDisposition, SubscribeOutcome, SubscribeRequest, SubscriptionDeleted,
    SubscriptionHandle, SubscriptionOpened, SubscriptionRefusal, SubscriptionRefused,
    SubscriptionType, SuggestOutcome, SuggestRequest, TransactionState, UnsubscribeDisposition,
    UnsubscribeOutcome,
};
use nervix_wire::{Dialect, EncodeError, ProtocolVersion};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::backups::RetainedBackup;
use self::endpoints::Endpoints;
use crate::cluster::clock::{system_time_nanos, Clock};
use crate::cluster::executions::{is_reference, Admission, Content, Records};
use crate::cluster::session::Session;
use crate::cluster::transaction_store::Transactions;
use crate::config::Account;
use crate::faults::metrics::{Counts, SessionEnd};
use crate::faults::trace::Trace;
use crate::faults::{Faults, Scope};
use crate::graph::{
    ClusterStatus, DeliveryMode, Effect, NodeStatus, Now, Published, RowsPayload, StatementResult,
    SubscribeError, SubscriptionId, World,
};
use crate::plexus::parse::parse_as;
use crate::plexus::split;
use crate::plexus::split::Statement;
use crate::transport::outbox::{Finish, Flood, LaneId, OutFrame, Outbox};

pub(crate) use self::endpoints::{Answered, EndpointReply};

/// Retention periods for execution records and idle transactions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Lifetimes {
    pub retry_validity_nanos: i64,
    pub transaction_idle_nanos: i64,
}

/// Where a subscription's rows go.
#[derive(Clone)]
struct Route {
    outbox: Arc<Outbox>,
    handle: SubscriptionHandle,
    mode: DeliveryMode,
    backlog: Arc<Mutex<Backlog>>,
}

/// Rows that did not fit the lane of a BLOCKING subscription.
#[derive(Default)]
struct Backlog {
    /// Whether a task is draining the backlog into the lane.
    draining: bool,
    parts: VecDeque<Parts>,
}

#[derive(Debug, Clone)]
struct Node {
    name: String,
    uri: String,
    running: bool,
    /// The dialect for new calls.
    dialect: Dialect,
}

struct State {
    world: World,
    records: Records,
    transactions: Transactions,
    /// Backups awaiting download, by execution reference.
    backups: HashMap<String, RetainedBackup>,
    clock: Clock,
    nodes: Vec<Node>,
    leader: Option<usize>,
    /// A stopped leader. It regains leadership if there is no leader when it restarts.
    stopped_leader: Option<usize>,
    sessions: BTreeMap<u64, Arc<Session>>,
    routes: HashMap<SubscriptionId, Route>,
    /// The sessions that follow the clock of each domain.
    followers: BTreeMap<String, BTreeSet<u64>>,
    /// The deadline that the driver is sleeping until.
    deadline: Option<Now>,
}

/// Orders the publications of one relay, since a BLOCKING subscription can make one of them wait.
type PublishLock = Arc<tokio::sync::Mutex<()>>;

pub(crate) struct Cluster {
    state: Mutex<State>,
    pub faults: Faults,
    pub counts: Counts,
    pub trace: Trace,
    /// Whether any credentials are accepted.
    accepts_any_user: bool,
    accounts: Mutex<Vec<Account>>,
    /// Serializes backups and restores, so that a retry waits for the original's outcome.
    archive_lock: Mutex<()>,
    next_session: AtomicU64,
    publish_locks: Mutex<HashMap<(String, String), PublishLock>>,
    endpoints: Mutex<Endpoints>,
    /// Effects awaiting dispatch.
    effects: Mutex<VecDeque<Effect>>,
    /// Serializes dispatch to keep effects in order.
    dispatch_lock: Mutex<()>,
    /// Wakes the driver for an earlier deadline.
    wake: Notify,
    /// Notified on every domain change, for requests that wait for a STOP.
    stops: Notify,
}

/// The result of a subscribe request.
pub(crate) struct Subscribed {
    pub outcome: SubscribeOutcome,
    /// The generation whose rows may follow the reply.
    pub opens: Option<LaneId>,
}

pub(crate) fn rejected(
    rejection: RequestRejection,
    field: Option<&str>,
    message: impl Into<String>,
) -> RequestRejected {
    RequestRejected {
        rejection,
        field: field.map(str::to_owned),
        message: message.into(),
    }
}

fn invalid(field: &str, message: impl Into<String>) -> RequestRejected {
    rejected(RequestRejection::InvalidRequest, Some(field), message)
}

impl Cluster {
    /// Creates a cluster from each node's name, address and protocol. The first node leads.
    pub(crate) fn new(
        nodes: Vec<(String, String, ProtocolVersion)>,
        accounts: Vec<Account>,
        lifetimes: Lifetimes,
        frozen: bool,
    ) -> Self {
        Self {
            state: Mutex::new(State {
                world: World::new(),
                records: Records::new(lifetimes.retry_validity_nanos),
                transactions: Transactions::new(
                    lifetimes.transaction_idle_nanos,
                    lifetimes.retry_validity_nanos,
                ),
                backups: HashMap::new(),
                clock: Clock::new(frozen),
                leader: (!nodes.is_empty()).then_some(0),
                nodes: nodes
                    .into_iter()
                    .map(|(name, uri, protocol)| Node {
                        name,
                        uri,
                        running: true,
                        dialect: Dialect::new(protocol),
                    })
                    .collect(),
                stopped_leader: None,
                sessions: BTreeMap::new(),
                routes: HashMap::new(),
                followers: BTreeMap::new(),
                deadline: None,
            }),
            faults: Faults::default(),
            counts: Counts::default(),
            trace: Trace::default(),
            accepts_any_user: accounts.is_empty(),
            accounts: Mutex::new(accounts),
            archive_lock: Mutex::default(),
            next_session: AtomicU64::new(1),
            publish_locks: Mutex::new(HashMap::new()),
            endpoints: Mutex::default(),
            effects: Mutex::default(),
            dispatch_lock: Mutex::default(),
            wake: Notify::new(),
            stops: Notify::new(),
        }
    }

    /// Returns the user for Basic credentials, or `None` if they are refused. A cluster without
    /// accounts accepts any user.
    pub(crate) fn authenticate(&self, credentials: Option<(String, String)>) -> Option<String> {
        if self.accepts_any_user {
            return Some(
                credentials
                    .map_or_else(|| crate::config::DEFAULT_USER.to_owned(), |(user, _)| user),
            );
        }
        let (user, password) = credentials?;
        let password = blake3::hash(password.as_bytes());
        let accounts = self.accounts.lock();
        accounts
            .iter()
            .any(|account| account.user == user && account.password == password)
            .then_some(user)
    }

    // ---- sessions

    /// Admits a session, with LeadershipObserved and DomainsObserved as its first two frames.
    pub(crate) fn open_session(&self, node: usize, user: String, dialect: Dialect) -> Arc<Session> {
        let id = self.next_session.fetch_add(1, Ordering::Relaxed);
        let session = Arc::new(Session::new(id, node, user, dialect));
        let mut state = self.state.lock();
        let name = state.nodes.get(node).map_or("", |node| node.name.as_str());
        self.counts.session_opened(id, name, &session.user);
        session.outbox.send_message(leadership(&state, node));
        session.outbox.send_message(domains_observed(&state));
        state.sessions.insert(id, session.clone());
        session
    }

    pub(crate) fn close_session(self: &Arc<Self>, session: &Session, end: SessionEnd) {
        let closed = self.update(|state| {
            if state.sessions.remove(&session.id).is_none() {
                return false;
            }
            for id in session.forget_subscriptions() {
                state.world.unsubscribe(id);
                state.routes.remove(&id);
            }
            self.counts.subscriptions(state.routes.len());
            self.forget_clocks(state, session);
            self.forget_endpoints(state, session);
            let now = state.clock.now();
            state.transactions.sweep(now);
            state
                .transactions
                .close(now, session.id, end == SessionEnd::EndStream);
            state.world.advance(Now(state.clock.now()));
            true
        });
        if closed {
            session.outbox.close();
            self.counts.session_ended(session.id, end);
        }
    }

    fn sessions_in(&self, scope: &Scope) -> Vec<Arc<Session>> {
        let state = self.state.lock();
        state
            .sessions
            .values()
            .filter(|session| scope.covers(session.fault_site()))
            .cloned()
            .collect()
    }

    /// Sends a frame to the sessions in scope and returns their count.
    pub(crate) fn broadcast(&self, scope: &Scope, frame: &OutFrame) -> usize {
        let sessions = self.sessions_in(scope);
        for session in &sessions {
            session.outbox.send(frame.clone());
        }
        sessions.len()
    }

    /// Like `broadcast`, but encodes the message in each session's dialect.
    pub(crate) fn broadcast_message(&self, scope: &Scope, body: &ServerBody) -> usize {
        let sessions = self.sessions_in(scope);
        for session in &sessions {
            session.outbox.send_message(body.clone());
        }
        sessions.len()
    }

    /// Starts or stops flooding a session. Returns the previous flood's `Flood::sent`.
    pub(crate) fn flood(
        &self,
        session: u64,
        flood: Option<Flood>,
    ) -> Result<Option<Vec<u64>>, String> {
        let scope = Scope {
            session: Some(session),
            node: None,
            kind: None,
        };
        match self.sessions_in(&scope).first() {
            Some(found) => Ok(found.outbox.flood(flood)),
            None => Err(format!("there is no open session {session}")),
        }
    }

    /// Ends the sessions in scope, announcing `last` first, and returns their count.
    pub(crate) fn finish(
        &self,
        scope: &Scope,
        last: Option<SessionEndReason>,
        finish: &Finish,
    ) -> usize {
        let sessions = self.sessions_in(scope);
        for session in &sessions {
            if let Some(reason) = &last {
                session
                    .outbox
                    .send_message(ServerBody::SessionEnding(SessionEnding {
                        reason: reason.clone(),
                    }));
            }
            let drain = last.is_some() || matches!(finish, Finish::Status { .. });
            session.outbox.finish(finish.clone(), drain);
        }
        sessions.len()
    }

    // ---- nodes and leadership

    pub(crate) fn node_count(&self) -> usize {
        self.state.lock().nodes.len()
    }

    pub(crate) fn find_node(&self, name: &str) -> Option<usize> {
        self.state
            .lock()
            .nodes
            .iter()
            .position(|node| node.name == name)
    }

    /// Returns a node's dialect for new calls.
    pub(crate) fn dialect(&self, node: usize) -> Dialect {
        let state = self.state.lock();
        let node = state.nodes.get(node);
        node.map_or_else(Dialect::default, |node| node.dialect)
    }

    /// Open sessions keep their dialect.
    pub(crate) fn set_dialect(&self, node: usize, dialect: Dialect) {
        if let Some(node) = self.state.lock().nodes.get_mut(node) {
            node.dialect = dialect;
        }
    }

    /// Each node's name, address and whether it runs.
    pub(crate) fn nodes(&self) -> Vec<(String, String, bool)> {
        let state = self.state.lock();
        let describe = |node: &Node| (node.name.clone(), node.uri.clone(), node.running);
        state.nodes.iter().map(describe).collect()
    }

    pub(crate) fn leader(&self) -> Option<String> {
        let state = self.state.lock();
        state
            .leader
            .and_then(|leader| state.nodes.get(leader))
            .map(|node| node.name.clone())
    }

    pub(crate) fn set_leader(&self, leader: Option<usize>) {
        let mut state = self.state.lock();
        state.stopped_leader = None;
        self.assign_leader(&mut state, leader);
    }

    fn assign_leader(&self, state: &mut State, leader: Option<usize>) {
        if state.leader == leader {
            return;
        }
        state.leader = leader;
        state.transactions.detach_all();
        for session in state.sessions.values() {
            session.outbox.send_message(leadership(state, session.node));
        }
    }

    /// Marks a node as running or stopped. Stopping the leader leaves the cluster leaderless.
    pub(crate) fn set_running(&self, node: usize, running: bool) {
        let mut state = self.state.lock();
        if let Some(member) = state.nodes.get_mut(node) {
            member.running = running;
        }
        if !running {
            state.backups.retain(|_, backup| backup.node != node);
        }
        if !running && state.leader == Some(node) {
            state.stopped_leader = Some(node);
            self.assign_leader(&mut state, None);
        } else if running && state.leader.is_none() && state.stopped_leader == Some(node) {
            state.stopped_leader = None;
            self.assign_leader(&mut state, Some(node));
        }
    }

    // ---- records

    pub(crate) fn expire(&self, reference: &str) -> bool {
        self.state.lock().records.expire(reference)
    }

    pub(crate) fn expire_all(&self) -> usize {
        self.state.lock().records.expire_all()
    }

    // ---- requests

    /// Validates and executes a `CommandRequest`.
    pub(crate) fn command(
        self: &Arc<Self>,
        session: &Session,
        request: &CommandRequest,
    ) -> Result<CommandOutcome, RequestRejected> {
        let reference = request.execution_reference.as_str();
        if !is_reference(reference) {
            return Err(invalid(
                "execution_reference",
                "an execution reference is 1 to 128 ASCII letters, digits, -, _ and .",
            ));
        }
        if request.query.is_empty() {
            return Err(invalid("query", "the query is empty"));
        }
        check_domain(request.domain.as_deref())?;
        let answer = self.faults.injected_outcome(session.fault_site());
        let mut outcome = match &answer {
            Some(answer) if !answer.execute => CommandOutcome::plain(
                reference,
                answer.disposition.clone(),
                answer.message.clone(),
            ),
            _ => self.admit(session, request),
        };
        if let Some(answer) = answer.filter(|answer| answer.execute) {
            outcome.disposition = answer.disposition;
            outcome.message = answer.message;
            outcome.transaction_admission = None;
            if !matches!(outcome.disposition, CommandDisposition::CommandCompleted(_)) {
                outcome.backup = None;
            }
            if let (CommandDisposition::OutcomeUnknown(_), Some(status)) =
                (&outcome.disposition, &mut outcome.transaction)
            {
                status.state = TransactionState::TransactionCommitting;
                status.applied_operations = 0;
            }
        }
        Ok(outcome)
    }

    fn admit(self: &Arc<Self>, session: &Session, request: &CommandRequest) -> CommandOutcome {
        let reference = request.execution_reference.as_str();
        let statements = split::split(&request.query);
        let own_request = statements
            .iter()
            .find_map(|statement| Some((statement, split::dedicated_request(statement.text)?)));
        if let Some((statement, request)) = own_request {
            let message = format!(
                "`{}` is not a command; a client sends {request} for it",
                statement.abbreviate()
            );
            return refuse_statement(reference, statement, message);
        }
        if let Some(backup) = self.backup(session, request, &statements) {
            return backup;
        }
        self.update(|state| self.admit_statements(state, session, request, &statements))
    }

    fn admit_statements(
        &self,
        state: &mut State,
        session: &Session,
        request: &CommandRequest,
        statements: &[Statement<'_>],
    ) -> CommandOutcome {
        let reference = request.execution_reference.as_str();
        let now = state.clock.now();
        state.transactions.sweep(now);
        if let Some(refusal) = self.check_combination(state, session, request, statements) {
            return refusal;
        }
        if statements.len() <= 1 && World::served_by_any_node(&request.query) {
            return self
                .execute_command(state, session, request, statements)
                .outcome;
        }
        if state.leader != Some(session.node) {
            return redirect(state, reference);
        }
        let content = Content {
            query: request.query.clone(),
            domain: request.domain.clone(),
            owner: session.user.clone(),
            position: request.expected_transaction_position,
            preview: request.expected_preview.clone(),
        };
        if let Some(outcome) = recorded_outcome(state, reference, &content) {
            if outcome.origin != OutcomeOrigin::Recovered {
                // Nervix parses a command before it looks at the reference.
                return refuse_unparsable(session, request, statements).unwrap_or(outcome);
            }
            if let Some(status) = &outcome.transaction {
                state
                    .transactions
                    .bind_detached(session.id, &status.transaction_id);
            }
            return outcome;
        }
        let decision = self.execute_command(state, session, request, statements);
        if decision.recorded {
            let outcome = decision.outcome.clone();
            state.records.record(now, reference, content, outcome);
        }
        decision.outcome
    }

    /// Runs a statement without a session, for `--load` and the control endpoint.
    pub(crate) fn run_statement(
        self: &Arc<Self>,
        domain: Option<&str>,
        statement: &str,
    ) -> StatementResult {
        self.update(|state| self.run(state, &status(state), domain, statement))
    }

    /// Checks a CREATE SUBSCRIPTION statement without opening the subscription.
    pub(crate) fn check_subscription(
        &self,
        domain: &str,
        statement: &str,
    ) -> Result<(), SubscribeError> {
        let world = &mut self.state.lock().world;
        let opened = world.subscribe(domain, statement)?;
        world.unsubscribe(opened.id);
        Ok(())
    }

    /// Runs a statement and notifies sessions of its effects.
    fn run(
        &self,
        state: &mut State,
        status: &ClusterStatus,
        domain: Option<&str>,
        query: &str,
    ) -> StatementResult {
        let now = Now(state.clock.now());
        let result = state.world.execute(now, status, domain, query);
        self.announce(state, now, result)
    }

    /// Removes a domain, for tests.
    pub(crate) fn remove_domain(self: &Arc<Self>, domain: &str) -> StatementResult {
        self.update(|state| {
            let result = state.world.remove_domain(domain);
            self.announce(state, Now(state.clock.now()), result)
        })
    }

    /// Notifies sessions of a change.
    fn announce(&self, state: &mut State, now: Now, result: StatementResult) -> StatementResult {
        for (id, reason, message) in &result.ended {
            if let Some(route) = state.routes.remove(id) {
                route
                    .outbox
                    .end_lane(route.handle.generation, *reason, message.clone());
            }
        }
        self.counts.subscriptions(state.routes.len());
        if result.domains_changed {
            self.broadcast_domains(state);
        }
        // Sessions have now seen the stopping state, so the stop can complete.
        state.world.advance(now);
        result
    }

    fn broadcast_domains(&self, state: &State) {
        let observed = domains_observed(state);
        for session in state.sessions.values() {
            session.outbox.send_message(observed.clone());
        }
    }

    pub(crate) fn domains(&self) -> Vec<DomainInfo> {
        self.state.lock().world.domains()
    }

    /// Waits until a STOP has ended, and updates its provisional outcome.
    pub(crate) async fn finish_stop(&self, reference: &str, outcome: &mut CommandOutcome) {
        loop {
            let mut ended = std::pin::pin!(self.stops.notified());
            ended.as_mut().enable();
            {
                let mut state = self.state.lock();
                if !state.world.is_stop_waiting(reference) {
                    if let Some(recorded) = state.records.outcome_mut(reference) {
                        outcome.disposition = recorded.disposition.clone();
                        outcome.message.clone_from(&recorded.message);
                    }
                    return;
                }
            }
            ended.await;
        }
    }

    pub(crate) fn has_domain(&self, domain: &str) -> bool {
        self.state.lock().world.has_domain(domain)
    }

    pub(crate) fn snapshot(
        &self,
        domain: &str,
    ) -> Option<nervix_wire::types::DomainSnapshotObserved> {
        let state = self.state.lock();
        state.world.snapshot(domain, Now(state.clock.now()))
    }

    pub(crate) fn no_domain(&self, domain: &str) -> String {
        self.state.lock().world.unknown_domain_message(domain)
    }

    /// Returns a relay's fields in CREATE SCHEMA syntax.
    pub(crate) fn relay_fields(&self, domain: &str, relay: &str) -> Result<String, String> {
        self.state.lock().world.relay_fields(domain, relay)
    }

    /// Returns the cluster-wide counts for a console.
    pub(crate) fn observe(&self) -> ClusterObserved {
        let domains = self.domains();
        let running = domains
            .iter()
            .filter(|domain| domain.status == DomainStatus::Running)
            .count();
        ClusterObserved {
            running_domains: u64::try_from(running).unwrap_or(u64::MAX),
            graph_nodes: 0,
            relays: 0,
        }
    }

    pub(crate) fn suggest(
        &self,
        session: &Session,
        request: &SuggestRequest,
    ) -> Result<SuggestOutcome, RequestRejected> {
        check_domain(request.domain.as_deref())?;
        let page_size = usize::from(request.page_size);
        if !(1..=100).contains(&page_size) {
            return Err(invalid("page_size", "a page holds 1 to 100 suggestions"));
        }
        let cursor = usize::try_from(request.cursor).unwrap_or(usize::MAX);
        if !request.input.is_char_boundary(cursor) {
            return Err(invalid(
                "cursor",
                "the cursor is not at a character boundary of the input",
            ));
        }
        let state = self.state.lock();
        let transaction = state.transactions.current(session.id);
        let staged = transaction
            .and_then(|transaction| transactions::apply_to_copy(&state, transaction, false).ok());
        Ok(staged.as_ref().unwrap_or(&state.world).suggest(
            session.outbox.dialect.protocol,
            request.domain.as_deref(),
            &request.input,
            cursor,
            page_size,
            request.continuation.as_deref(),
        ))
    }

    pub(crate) fn subscribe(
        self: &Arc<Self>,
        session: &Session,
        request: &SubscribeRequest,
    ) -> Result<Subscribed, RequestRejected> {
        check_domain(Some(&request.domain))?;
        if let Some((refusal, message)) = self.faults.refused_subscription(session.fault_site()) {
            return Ok(refuse_subscription(refusal, message, Vec::new()));
        }
        Ok(self.update(|state| self.open_subscription(state, session, request)))
    }

    fn open_subscription(
        &self,
        state: &mut State,
        session: &Session,
        request: &SubscribeRequest,
    ) -> Subscribed {
        if let Err(error) = parse_as(&request.statement, session.outbox.dialect.protocol) {
            let failure = crate::graph::Failure::from(error);
            return refuse_subscription(
                SubscriptionRefusal::InvalidStatement,
                failure.message,
                failure.diagnostics,
            );
        }
        let opened = match state.world.subscribe(&request.domain, &request.statement) {
            Ok(opened) => opened,
            Err(info) => return refuse_subscription(info.refusal, info.message, info.diagnostics),
        };
        let expected = request.expected_schema.as_ref();
        if expected.is_some_and(|expected| *expected != opened.schema) {
            state.world.unsubscribe(opened.id);
            return refuse_subscription(
                SubscriptionRefusal::RelayChanged,
                format!("the schema of relay `{}` has changed", opened.relay),
                Vec::new(),
            );
        }
        let live = |id: SubscriptionId| state.routes.contains_key(&id);
        let Some(generation) = session.reserve_name(&opened.name, opened.id, live) else {
            state.world.unsubscribe(opened.id);
            return refuse_subscription(
                SubscriptionRefusal::NameInUse,
                format!(
                    "the session already holds a subscription named `{}`",
                    opened.name
                ),
                Vec::new(),
            );
        };
        let handle = SubscriptionHandle {
            name: opened.name,
            generation,
        };
        session.outbox.open_lane(handle.clone());
        state.routes.insert(
            opened.id,
            Route {
                outbox: session.outbox.clone(),
                handle: handle.clone(),
                mode: opened.delivery,
                backlog: Arc::default(),
            },
        );
        self.counts.subscriptions(state.routes.len());
        Subscribed {
            outcome: SubscribeOutcome {
                message: format!("subscription `{}` is open", handle.name),
                disposition: SubscribeDisposition::SubscriptionOpened(SubscriptionOpened {
                    subscription: handle,
                    domain: opened.domain,
                    relay: opened.relay,
                    subscription_type: SubscriptionType::Row,
                    schema: opened.schema,
                }),
                diagnostics: Vec::new(),
            },
            opens: Some(LaneId::Subscription(generation)),
        }
    }

    pub(crate) fn unsubscribe(
        self: &Arc<Self>,
        session: &Session,
        name: &str,
    ) -> Result<UnsubscribeOutcome, RequestRejected> {
        if name.is_empty() {
            return Err(invalid("subscription", "the name is empty"));
        }
        let released = self.update(|state| {
            let (id, generation) = session.release_name(name)?;
            state.world.unsubscribe(id);
            // Resume a relay that the subscription was blocking.
            state.world.advance(Now(state.clock.now()));
            state.routes.remove(&id);
            session.outbox.close_lane(generation);
            self.counts.subscriptions(state.routes.len());
            Some(generation)
        });
        let Some(generation) = released else {
            return Ok(UnsubscribeOutcome {
                disposition: UnsubscribeDisposition::RequestFailed,
                message: format!("the session holds no subscription named `{name}`"),
                diagnostics: Vec::new(),
            });
        };
        Ok(UnsubscribeOutcome {
            disposition: UnsubscribeDisposition::SubscriptionDeleted(SubscriptionDeleted {
                subscription: SubscriptionHandle {
                    name: name.to_owned(),
                    generation,
                },
            }),
            message: format!("subscription `{name}` is deleted"),
            diagnostics: Vec::new(),
        })
    }

    // ---- rows

    /// Publishes one batch and returns once every BLOCKING subscription has room for its share.
    pub(crate) async fn publish(
        self: &Arc<Self>,
        domain: &str,
        relay: &str,
        stream: &[u8],
    ) -> Result<u64, String> {
        let publish_lock = self
            .publish_locks
            .lock()
            .entry((domain.to_owned(), relay.to_owned()))
            .or_default()
            .clone();
        let _guard = publish_lock.lock().await;
        let (published, mut routes) = self.update(|state| {
            let now = Now(state.clock.now());
            let published: Published = state.world.publish_ipc(now, domain, relay, stream)?;
            let routes: Vec<Option<Route>> = published
                .deliveries
                .iter()
                .map(|delivery| state.routes.get(&delivery.subscription).cloned())
                .collect();
            Ok::<_, String>((published, routes))
        })?;
        // Deliver to BLOCKING subscriptions last, so that they do not delay the others.
        let mut blocking = Vec::new();
        for (delivery, route) in published.deliveries.into_iter().zip(routes.drain(..)) {
            let Some(route) = route else { continue };
            match route.mode {
                DeliveryMode::Dropping => self.deliver(route, delivery).await,
                DeliveryMode::Blocking => blocking.push((route, delivery)),
            }
        }
        for (route, delivery) in blocking {
            self.deliver(route, delivery).await;
        }
        self.counts.count_published(published.rows);
        Ok(published.rows)
    }

    async fn deliver(&self, route: Route, delivery: crate::graph::Delivery) {
        self.deliver_parts(&route, encode_delivery(&route, delivery))
            .await;
    }

    async fn deliver_parts(&self, route: &Route, parts: Parts) {
        let generation = route.handle.generation;
        for part in parts {
            match part {
                RowsPart::Rows(frame, rows) => {
                    let waiting = || self.counts.track_blocked();
                    route
                        .outbox
                        .deliver(generation, route.mode, frame, rows, waiting)
                        .await;
                }
                RowsPart::Skipped(cause, rows, message) => {
                    route
                        .outbox
                        .report_skipped(generation, cause, rows, message);
                }
            }
        }
    }
}

/// One frame of a batch for a subscription.
enum RowsPart {
    Rows(Bytes, u64),
    Skipped(RowsSkippedCause, u64, String),
}

/// Encodes lazily, to avoid a second copy of a large batch.
type Parts = Box<dyn Iterator<Item = RowsPart> + Send>;

fn encode_delivery(route: &Route, delivery: crate::graph::Delivery) -> Parts {
    let handle = route.handle.clone();
    let dialect = route.outbox.dialect;
    let frames = delivery.frames.into_iter().flat_map(move |payload| {
        let mut parts = Vec::new();
        encode_rows(&payload, &handle, &dialect, &mut parts);
        parts
    });
    let skipped = delivery
        .skipped
        .into_iter()
        .map(|(cause, rows, message)| RowsPart::Skipped(cause, rows, message));
    Box::new(frames.chain(skipped))
}

/// Encodes rows, splitting them to fit the session's frame limit.
fn encode_rows(
    payload: &RowsPayload,
    handle: &SubscriptionHandle,
    dialect: &Dialect,
    parts: &mut Vec<RowsPart>,
) {
    let rows = u64::try_from(payload.row_count()).unwrap_or(u64::MAX);
    let error = match payload.encode(handle, dialect) {
        Ok(frame) => return parts.push(RowsPart::Rows(Bytes::from(frame), rows)),
        Err(error) => error,
    };
    match payload.split_in_half() {
        Some(halves) if matches!(error, EncodeError::TooLarge { .. }) => {
            for half in halves {
                encode_rows(&half, handle, dialect, parts);
            }
        }
        _ => parts.push(RowsPart::Skipped(
            RowsSkippedCause::EncodingFailed,
            rows,
            error.to_string(),
        )),
    }
}

fn check_domain(domain: Option<&str>) -> Result<(), RequestRejected> {
    match domain {
        Some("") => Err(invalid("domain", "the domain's name is empty")),
        _ => Ok(()),
    }
}

fn refuse_subscription(
    refusal: SubscriptionRefusal,
    message: String,
    diagnostics: Vec<Diagnostic>,
) -> Subscribed {
    Subscribed {
        outcome: SubscribeOutcome {
            disposition: SubscribeDisposition::SubscriptionRefused(SubscriptionRefused { refusal }),
            message,
            diagnostics,
        },
        opens: None,
    }
}

/// Builds the outcome for a statement that is not allowed in this request.
fn refuse_statement(reference: &str, statement: &Statement<'_>, message: String) -> CommandOutcome {
    let offset = |index: usize| u32::try_from(index).unwrap_or(u32::MAX);
    let span = SourceSpan {
        start: offset(statement.start),
        end: offset(statement.start.saturating_add(statement.text.len())),
    };
    CommandOutcome {
        diagnostics: vec![Diagnostic {
            message: message.clone(),
            span: Some(span),
        }],
        ..CommandOutcome::plain(reference, CommandDisposition::RequestFailed, message)
    }
}

/// Builds the outcome for the first syntax error of a request, if it has one.
fn refuse_unparsable(
    session: &Session,
    request: &CommandRequest,
    statements: &[Statement<'_>],
) -> Option<CommandOutcome> {
    let reference = request.execution_reference.as_str();
    let pieces = transactions::pieces(request, statements);
    pieces.into_iter().find_map(|(text, start)| {
        let error = parse_as(text, session.outbox.dialect.protocol).err()?;
        let failure = crate::graph::Failure::from(error);
        failure.unsupported.is_none().then(|| CommandOutcome {
            diagnostics: transactions::offset_spans(failure.diagnostics, start),
            ..CommandOutcome::plain(
                reference,
                CommandDisposition::RequestFailed,
                failure.message,
            )
        })
    })
}

fn endpoints(node: &Node) -> LeaderEndpoints {
    LeaderEndpoints {
        node: node.name.clone(),
        grpc_uri: Some(node.uri.clone()),
        web_console_uri: None,
    }
}

/// Returns the outcome for a recorded, conflicting, expired or invalid reference.
fn recorded_outcome(
    state: &mut State,
    reference: &str,
    content: &Content,
) -> Option<CommandOutcome> {
    let now = state.clock.now();
    let admission = state
        .records
        .admit(now, system_time_nanos(), reference, content);
    Some(match admission {
        Admission::New => return None,
        Admission::Invalid(reason) => {
            CommandOutcome::plain(reference, CommandDisposition::RequestFailed, reason)
        }
        Admission::Recovered(mut outcome) => {
            outcome.origin = OutcomeOrigin::Recovered;
            *outcome
        }
        Admission::Conflict(conflict) => CommandOutcome::plain(
            reference,
            CommandDisposition::ExecutionReferenceConflict(ExecutionReferenceConflict { conflict }),
            "the execution reference already stands for another command",
        ),
        Admission::Expired => CommandOutcome::plain(
            reference,
            CommandDisposition::ExecutionReferenceExpired,
            "the execution reference is older than its retry validity",
        ),
    })
}

fn redirect(state: &State, reference: &str) -> CommandOutcome {
    let redirect = transactions::leader_redirect(state);
    let message = match &redirect.leader {
        Some(leader) => format!("{} leads", leader.node),
        None => "no leader is known".to_owned(),
    };
    CommandOutcome::plain(
        reference,
        CommandDisposition::LeaderRedirect(redirect),
        message,
    )
}

fn leadership(state: &State, serving: usize) -> ServerBody {
    let leadership = match state
        .leader
        .and_then(|leader| Some((leader, state.nodes.get(leader)?)))
    {
        None => Leadership::LeaderUnknown,
        Some((leader, node)) if leader == serving => {
            Leadership::LeaderIsServingNode(LeaderIsServingNode {
                node: node.name.clone(),
            })
        }
        Some((_, node)) => Leadership::LeaderIsRemote(LeaderIsRemote {
            leader: endpoints(node),
        }),
    };
    ServerBody::LeadershipObserved(LeadershipObserved { leadership })
}

fn domains_observed(state: &State) -> ServerBody {
    ServerBody::DomainsObserved(DomainsObserved {
        domains: state.world.domains(),
    })
}

fn status(state: &State) -> ClusterStatus {
    let newer = |node: &Node| node.dialect.protocol == ProtocolVersion::Nxel;
    let newest = match state.nodes.iter().any(newer) {
        true => ProtocolVersion::Nxel,
        false => ProtocolVersion::Nxsm,
    };
    ClusterStatus {
        protocol: newest,
        waiter: None,
        nodes: state
            .nodes
            .iter()
            .enumerate()
            .map(|(index, node)| NodeStatus {
                name: node.name.clone(),
                grpc_uri: node.uri.clone(),
                running: node.running,
                leader: state.leader == Some(index),
            })
            .collect(),
    }
}
