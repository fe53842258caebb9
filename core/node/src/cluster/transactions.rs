//! Command execution in and around transactions: begin, append, commit, revert and inspect.

use std::sync::Arc;

use nervix_wire::types::{
    AttachDisposition, AttachOutcome, AttachTransactionRequest, CommandCompleted,
    CommandDisposition, CommandOutcome, CommandRequest, Diagnostic, InspectTransactionRequest,
    InspectionDisposition, InspectionOutcome, InspectionRejected, InspectionRejection,
    InspectionTarget, LeaderRedirect, PreviewStale, ResourceDescription, SourceSpan,
    StateInspection, StatementDisposition, StatementOutcome, TransactionAlreadyFinished,
    TransactionAttached, TransactionDetached, TransactionFailed, TransactionInspected,
    TransactionOperation, TransactionOperationAdmission, TransactionTakenOver,
};
use nervix_wire::ProtocolVersion;
use serde_json::Value;

use super::{endpoints, refuse_statement, status, Cluster, State};
use crate::cluster::session::Session;
use crate::cluster::transaction_store::{
    steps, Attach, Binding, Operation, Plan, Transaction, HIDDEN_SESSION,
};
use crate::graph::{
    ClusterStatus, Disposition, Failure, Now, StatementResult, TransactionEffect, World,
};
use crate::plexus::parse::parse_as;
use crate::plexus::split::{leading_words, Statement};
use crate::transport::compat;

/// A server's default limits for one transaction.
const MAX_OPERATIONS: usize = 256;
const MAX_TEXT_BYTES: usize = 1 << 20;

/// A command's outcome, and whether to record it under its reference.
pub(super) struct Decision {
    pub outcome: CommandOutcome,
    pub recorded: bool,
}

/// The result of one statement.
struct Step {
    disposition: CommandDisposition,
    message: String,
    diagnostics: Vec<Diagnostic>,
    admission: Option<TransactionOperationAdmission>,
    inspection: Option<TransactionInspected>,
    resource: Option<ResourceDescription>,
    state: Option<StateInspection>,
}

impl Step {
    fn new(disposition: CommandDisposition, message: impl Into<String>) -> Self {
        Self {
            disposition,
            message: message.into(),
            diagnostics: Vec::new(),
            admission: None,
            inspection: None,
            resource: None,
            state: None,
        }
    }

    fn completed(message: impl Into<String>) -> Self {
        let completed = CommandCompleted {
            already_existed: false,
        };
        Self::new(CommandDisposition::CommandCompleted(completed), message)
    }

    fn failed(message: impl Into<String>) -> Self {
        Self::new(CommandDisposition::RequestFailed, message)
    }

    fn is_completed(&self) -> bool {
        matches!(self.disposition, CommandDisposition::CommandCompleted(_))
    }

    fn report(&self) -> StatementOutcome {
        StatementOutcome {
            disposition: match &self.disposition {
                CommandDisposition::CommandCompleted(completed) => {
                    StatementDisposition::CommandCompleted(completed.clone())
                }
                _ => StatementDisposition::RequestFailed,
            },
            message: self.message.clone(),
            diagnostics: self.diagnostics.clone(),
        }
    }
}

impl From<StatementResult> for Step {
    fn from(result: StatementResult) -> Self {
        let disposition = match result.disposition {
            Disposition::Completed { already_existed } => {
                CommandDisposition::CommandCompleted(CommandCompleted { already_existed })
            }
            Disposition::Failed => CommandDisposition::RequestFailed,
        };
        Self {
            diagnostics: result.diagnostics,
            resource: result.resource,
            state: result.state,
            ..Self::new(disposition, result.message)
        }
    }
}

/// The context of an executing command.
struct CommandContext<'a> {
    session: &'a Session,
    request: &'a CommandRequest,
    now: i64,
    /// The transaction whose status the outcome carries.
    transaction_id: Option<String>,
    /// Whether the expected position was checked or needs no check.
    position_checked: bool,
}

/// How to check a request's expected position.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PositionCheck {
    /// It must be present and match.
    Required,
    /// It must match if present.
    IfPresent,
    Skip,
}

pub(super) fn leader_redirect(state: &State) -> LeaderRedirect {
    let leader = state
        .leader
        .and_then(|leader| state.nodes.get(leader))
        .map(endpoints);
    LeaderRedirect { leader }
}

/// Returns the text and the offset of each statement. A single one keeps its surrounding text, so
/// that spans match the query.
pub(super) fn pieces<'a>(
    request: &'a CommandRequest,
    statements: &[Statement<'a>],
) -> Vec<(&'a str, usize)> {
    match statements {
        [] | [_] => vec![(request.query.as_str(), 0)],
        several => several
            .iter()
            .map(|statement| (statement.text, statement.start))
            .collect(),
    }
}

/// Makes a statement's diagnostic spans relative to the whole query.
pub(super) fn offset_spans(diagnostics: Vec<Diagnostic>, start: usize) -> Vec<Diagnostic> {
    let start = u32::try_from(start).unwrap_or(u32::MAX);
    diagnostics
        .into_iter()
        .map(|diagnostic| Diagnostic {
            span: diagnostic.span.map(|span| SourceSpan {
                start: span.start.saturating_add(start),
                end: span.end.saturating_add(start),
            }),
            ..diagnostic
        })
        .collect()
}

impl Cluster {
    /// Refuses statements that cannot be combined in one command.
    pub(super) fn check_combination(
        &self,
        state: &State,
        session: &Session,
        request: &CommandRequest,
        statements: &[Statement<'_>],
    ) -> Option<CommandOutcome> {
        let [first, second, ..] = statements else {
            return None;
        };
        let reference = request.execution_reference.as_str();
        let domain = request.domain.as_deref();
        let standalone = statements.iter().find(|statement| {
            matches!(
                TransactionEffect::classify(domain, statement.text),
                TransactionEffect::ShowTransactions | TransactionEffect::DescribeTransaction { .. }
            )
        });
        if let Some(standalone) = standalone {
            let message = format!(
                "`{}` is sent on its own: send the statements one by one",
                standalone.abbreviate()
            );
            return Some(refuse_statement(reference, standalone, message));
        }
        let no_transaction = state.transactions.binding(session.id).is_none()
            && request.expected_transaction_position.is_none()
            && TransactionEffect::classify(domain, first.text) != TransactionEffect::Begin;
        no_transaction.then(|| {
            let message = format!(
                "`{}` is the second statement of {}, which run together only in a \
             transaction: send them one by one, or BEGIN first",
                second.abbreviate(),
                statements.len()
            );
            refuse_statement(reference, second, message)
        })
    }

    /// Executes a command that has no recorded outcome.
    pub(super) fn execute_command(
        &self,
        state: &mut State,
        session: &Session,
        request: &CommandRequest,
        statements: &[Statement<'_>],
    ) -> Decision {
        let reference = request.execution_reference.as_str();
        let domain = request.domain.as_deref();
        let pieces = pieces(request, statements);
        let effects: Vec<TransactionEffect> = pieces
            .iter()
            .map(|(text, _)| TransactionEffect::classify(domain, text))
            .collect();
        let reads = effects.iter().all(|effect| {
            matches!(
                effect,
                TransactionEffect::Read
                    | TransactionEffect::ShowTransactions
                    | TransactionEffect::DescribeTransaction { .. }
            )
        });
        if !reads {
            let lost_binding = match state.transactions.binding(session.id).cloned() {
                Some(Binding::TakenOver(transaction_id)) => {
                    state.transactions.unbind(session.id);
                    Some(CommandDisposition::TransactionTakenOver(
                        TransactionTakenOver { transaction_id },
                    ))
                }
                Some(Binding::Detached(transaction_id)) => Some(
                    CommandDisposition::TransactionDetached(TransactionDetached { transaction_id }),
                ),
                Some(Binding::Bound(_)) | None => None,
            };
            if let Some(disposition) = lost_binding {
                let message = match &disposition {
                    CommandDisposition::TransactionTakenOver(_) => {
                        "another session took the transaction over"
                    }
                    _ => "the transaction is not attached to this session",
                };
                return Decision {
                    outcome: CommandOutcome::plain(reference, disposition, message),
                    recorded: false,
                };
            }
        }
        let mut context = CommandContext {
            session,
            request,
            now: state.clock.now(),
            transaction_id: match state.transactions.binding(session.id) {
                Some(Binding::Bound(id)) => Some(id.clone()),
                _ => None,
            },
            position_checked: false,
        };
        let mut reports = Vec::new();
        let mut admission = None;
        let mut last = Step::failed("the query holds no statement");
        for ((text, start), effect) in pieces.iter().zip(effects) {
            let mut step = self.step(state, &mut context, text, effect);
            step.diagnostics = offset_spans(step.diagnostics, *start);
            admission = step.admission.take().or(admission);
            reports.push(step.report());
            last = step;
            if !last.is_completed() {
                break;
            }
        }
        self.counts.count_execution(reference);
        let transaction = context
            .transaction_id
            .as_deref()
            .and_then(|id| state.transactions.get(id));
        let is_finished = transaction.is_some_and(|transaction| !transaction.is_open());
        let transaction = transaction.map(|transaction| transaction.status());
        if is_finished && !reads {
            state.transactions.unbind(session.id);
        }
        let outcome = CommandOutcome {
            diagnostics: last.diagnostics,
            statements: if pieces.len() > 1 {
                reports
            } else {
                Vec::new()
            },
            transaction,
            transaction_admission: admission,
            inspection: last.inspection,
            resource: last.resource,
            state: last.state,
            ..CommandOutcome::plain(reference, last.disposition, last.message)
        };
        Decision {
            outcome,
            recorded: true,
        }
    }

    fn step(
        &self,
        state: &mut State,
        context: &mut CommandContext<'_>,
        text: &str,
        effect: TransactionEffect,
    ) -> Step {
        match effect {
            TransactionEffect::Begin => begin(state, context),
            TransactionEffect::Commit => self.commit(state, context),
            // REVERT is valid at any position.
            TransactionEffect::Revert => {
                match self.check_position(state, context, PositionCheck::Skip) {
                    Ok(id) => {
                        if let Some(transaction) = state.transactions.get_mut(&id) {
                            transaction.revert(context.now);
                        }
                        Step::completed(format!("transaction {id} is reverted"))
                    }
                    Err(refusal) => Step::failed(refusal),
                }
            }
            TransactionEffect::ShowTransactions => Step::completed(state.transactions.show()),
            TransactionEffect::DescribeTransaction { id, operation } => {
                let target = id.as_deref();
                match inspect(state, context.session, target, operation) {
                    Ok(transaction) => Step {
                        inspection: Some(transaction.inspect(operation)),
                        ..Step::completed(transaction.describe(operation))
                    },
                    Err(rejected) => Step::failed(rejected.message),
                }
            }
            TransactionEffect::Read if state.transactions.current(context.session.id).is_some() => {
                refuse_in_transaction(context, text)
            }
            TransactionEffect::Read => self.run_for(state, context, text),
            TransactionEffect::Operation(operation)
                if state.transactions.current(context.session.id).is_some()
                    && compat::has_operation(
                        context.session.outbox.dialect.protocol,
                        &operation,
                    ) =>
            {
                self.append(state, context, text, operation)
            }
            TransactionEffect::Operation(_) | TransactionEffect::NonTransactional
                if state.transactions.current(context.session.id).is_some() =>
            {
                // A statement that the node cannot read may be one that needs no position.
                let check = match refuse_syntax(context, text) {
                    Some(_) => PositionCheck::IfPresent,
                    None => PositionCheck::Required,
                };
                match self.check_position(state, context, check) {
                    Ok(_) => refuse_in_transaction(context, text),
                    Err(refusal) => Step::failed(refusal),
                }
            }
            TransactionEffect::Operation(_) | TransactionEffect::NonTransactional => {
                self.run_outside_transaction(state, context, text)
            }
        }
    }

    fn run_for(&self, state: &mut State, context: &CommandContext<'_>, text: &str) -> Step {
        let protocol = context.session.outbox.dialect.protocol;
        let reference = &context.request.execution_reference;
        let status = ClusterStatus {
            protocol,
            waiter: (protocol != ProtocolVersion::Nxsm).then(|| reference.clone()),
            ..status(state)
        };
        let domain = context.request.domain.as_deref();
        self.run(state, &status, domain, text).into()
    }

    /// Runs a statement outside a transaction.
    fn run_outside_transaction(
        &self,
        state: &mut State,
        context: &CommandContext<'_>,
        text: &str,
    ) -> Step {
        if let Some(id) = context.transaction_id.as_deref() {
            if let Some(finished) = state.transactions.get(id) {
                return Step::failed(format!("transaction {id} is {}", finished.state_name()));
            }
        }
        if context.request.expected_transaction_position.is_some() {
            return Step::failed("the session holds no transaction");
        }
        self.run_for(state, context, text)
    }

    /// Checks the request's domain and position, and returns the session's transaction id.
    fn check_position(
        &self,
        state: &State,
        context: &mut CommandContext<'_>,
        check: PositionCheck,
    ) -> Result<String, String> {
        let Some(current) = state.transactions.current(context.session.id) else {
            let finished = context
                .transaction_id
                .as_deref()
                .and_then(|id| state.transactions.get(id));
            return Err(match finished {
                Some(finished) => {
                    format!("transaction {} is {}", finished.id, finished.state_name())
                }
                None => "the session holds no transaction".to_owned(),
            });
        };
        if context.request.domain.as_deref() != Some(current.domain.as_str()) {
            self.counts.count_forbidden("domain");
            return Err(format!(
                "transaction {} belongs to domain `{}`, which its requests must name",
                current.id, current.domain
            ));
        }
        if std::mem::replace(&mut context.position_checked, true) {
            return Ok(current.id.clone());
        }
        match context.request.expected_transaction_position {
            _ if check == PositionCheck::Skip => Ok(current.id.clone()),
            Some(expected) if expected != current.position() => {
                if check == PositionCheck::Required {
                    self.counts.count_forbidden("position");
                }
                Err(format!(
                    "transaction {} is at position {}, and the command expects {expected}",
                    current.id,
                    current.position()
                ))
            }
            None if check == PositionCheck::Required => {
                self.counts.count_forbidden("position");
                Err(format!(
                    "a command that appends to transaction {} must state its position",
                    current.id
                ))
            }
            _ => Ok(current.id.clone()),
        }
    }

    fn append(
        &self,
        state: &mut State,
        context: &mut CommandContext<'_>,
        text: &str,
        operation: TransactionOperation,
    ) -> Step {
        let id = match self.check_position(state, context, PositionCheck::Required) {
            Ok(id) => id,
            Err(refusal) => return Step::failed(refusal),
        };
        let Some(transaction) = state.transactions.get(&id) else {
            return Step::failed("the session holds no transaction");
        };
        let queued = &transaction.operations;
        let bytes: usize = queued
            .iter()
            .map(|operation| operation.statement.len())
            .sum();
        if queued.len() >= MAX_OPERATIONS || bytes.saturating_add(text.len()) > MAX_TEXT_BYTES {
            return Step::failed(format!(
                "a transaction holds at most {MAX_OPERATIONS} statements and 1 MiB of text"
            ));
        }
        let operation = Operation {
            reference: context.request.execution_reference.clone(),
            statement: text.to_owned(),
            operation,
            protocol: context.session.outbox.dialect.protocol,
        };
        let mut world = match apply_to_copy(state, transaction, !operation.changes_model()) {
            Ok(world) => world,
            Err(failure) => return Step::failed(failure.error),
        };
        let mut step: Step = stage(state, &mut world, &transaction.domain, &operation).into();
        if !step.is_completed() {
            return step;
        }
        if let Some(transaction) = state.transactions.get_mut(&id) {
            transaction.append(context.now, operation);
        }
        if let Some(transaction) = replan(state, &id) {
            step.message = format!("queued as operation {} of {id}", transaction.position());
            step.admission = Some(transaction.admission());
        }
        step
    }

    fn commit(&self, state: &mut State, context: &mut CommandContext<'_>) -> Step {
        let id = match self.check_position(state, context, PositionCheck::IfPresent) {
            Ok(id) => id,
            Err(refusal) => return Step::failed(refusal),
        };
        let Some(transaction) = replan(state, &id) else {
            return Step::failed("the session holds no transaction");
        };
        if let Some(expected) = &context.request.expected_preview {
            let current = transaction.preview();
            if *expected != current {
                let stale = PreviewStale {
                    expected: expected.clone(),
                    current,
                };
                return Step::new(
                    CommandDisposition::PreviewStale(stale),
                    format!("transaction {id} is not what the preview showed"),
                );
            }
        }
        transaction.touch(context.now);
        let operations = transaction.operations.clone();
        if let Some(failure) = transaction.plan.failure.clone() {
            let (number, error) = (failure.failing_operation, &failure.error);
            let message = format!("operation {number} of transaction {id} failed: {error}");
            transaction.fail(context.now, failure);
            return Step::failed(message);
        }
        let domain = transaction.domain.clone();
        // Nothing here can fail: planning just did the same to a copy, under the same lock.
        for (_, step) in steps(&operations) {
            state.world.begin_run(&domain);
            for operation in step {
                let status = ClusterStatus {
                    protocol: operation.protocol,
                    ..status(state)
                };
                self.run(state, &status, Some(&domain), &operation.statement);
                self.counts.count_applied(&operation.reference);
            }
            let _ = state.world.end_run(Now(state.clock.now()), &domain);
        }
        if let Some(transaction) = state.transactions.get_mut(&id) {
            transaction.commit(context.now);
        }
        Step::completed(format!(
            "transaction {id} is committed: {} operations",
            operations.len()
        ))
    }

    /// Returns whether an open transaction forbids this request, and records the violation.
    pub(super) fn is_forbidden(
        &self,
        state: &mut State,
        session: &Session,
        kind: &'static str,
    ) -> bool {
        let now = state.clock.now();
        state.transactions.sweep(now);
        let in_transaction = state.transactions.current(session.id).is_some();
        if in_transaction {
            self.counts.count_forbidden(kind);
        }
        in_transaction
    }

    /// Returns the refusal message if an open transaction forbids this request.
    pub(crate) fn transaction_refusal(
        &self,
        session: &Session,
        kind: &'static str,
    ) -> Option<String> {
        let mut state = self.state.lock();
        self.is_forbidden(&mut state, session, kind)
            .then(|| "the session holds a transaction, so this request is not allowed".into())
    }

    pub(crate) fn attach_transaction(
        self: &Arc<Self>,
        session: &Session,
        request: &AttachTransactionRequest,
    ) -> AttachOutcome {
        let mut state = self.state.lock();
        let now = state.clock.now();
        state.transactions.sweep(now);
        let id = request.transaction_id.as_str();
        let (disposition, message) = if state.leader == Some(session.node) {
            let attach = state
                .transactions
                .attach(now, session.id, &session.user, id);
            match attach {
                Attach::Attached(transaction) => (
                    AttachDisposition::TransactionAttached(TransactionAttached { transaction }),
                    format!("transaction {id} is attached"),
                ),
                Attach::Finished(transaction) => (
                    AttachDisposition::TransactionAlreadyFinished(TransactionAlreadyFinished {
                        transaction,
                    }),
                    format!("transaction {id} is finished"),
                ),
                Attach::Refused(message) => (AttachDisposition::RequestFailed, message),
            }
        } else {
            (
                AttachDisposition::LeaderRedirect(leader_redirect(&state)),
                "this node does not lead".to_owned(),
            )
        };
        AttachOutcome {
            disposition,
            message,
            diagnostics: Vec::new(),
        }
    }

    pub(crate) fn inspect_transaction(
        &self,
        session: &Session,
        request: &InspectTransactionRequest,
    ) -> InspectionOutcome {
        let mut state = self.state.lock();
        let now = state.clock.now();
        state.transactions.sweep(now);
        if state.leader != Some(session.node) {
            return InspectionOutcome {
                disposition: InspectionDisposition::LeaderRedirect(leader_redirect(&state)),
            };
        }
        let target = match &request.target {
            InspectionTarget::AttachedTransaction => None,
            InspectionTarget::TransactionById(target) => Some(target.transaction_id.as_str()),
        };
        let disposition = match inspect(&mut state, session, target, request.operation) {
            Ok(transaction) => {
                let inspected = transaction.inspect(request.operation);
                InspectionDisposition::TransactionInspected(inspected)
            }
            Err(rejected) => InspectionDisposition::InspectionRejected(rejected),
        };
        InspectionOutcome { disposition }
    }

    // ---- fault injection

    pub(crate) fn transactions(&self) -> Vec<Value> {
        let mut state = self.state.lock();
        let now = state.clock.now();
        state.transactions.sweep(now);
        state.transactions.list()
    }

    /// Applies a control action to a transaction, by default the only open one.
    pub(crate) fn apply_transaction_action(
        &self,
        id: Option<String>,
        action: &str,
    ) -> Result<String, String> {
        let mut state = self.state.lock();
        let now = state.clock.now();
        state.transactions.sweep(now);
        let id = match id {
            Some(id) => id,
            None => state
                .transactions
                .only_open()
                .ok_or("there is not exactly one open transaction; give its `id`")?,
        };
        let open = state
            .transactions
            .get(&id)
            .is_some_and(|transaction| transaction.is_open());
        let succeeded = match action {
            "expire" => state.transactions.expire(now, &id),
            "detach" => state.transactions.detach(&id),
            "take_over" => {
                if open {
                    state.transactions.take_over(HIDDEN_SESSION, &id);
                }
                open
            }
            other => {
                return Err(format!(
                    "`action` is expire, detach or take_over, not `{other}`"
                ))
            }
        };
        if succeeded {
            Ok(id)
        } else {
            Err(format!(
                "transaction `{id}` is not open, or not attached to a session"
            ))
        }
    }
}

/// Refuses a statement that does not parse, or that the node does not support.
fn refuse_syntax(context: &CommandContext<'_>, text: &str) -> Option<Step> {
    let error = parse_as(text, context.session.outbox.dialect.protocol).err()?;
    let failure = Failure::from(error);
    Some(Step {
        diagnostics: failure.diagnostics,
        ..Step::failed(failure.message)
    })
}

/// Refuses a statement that is not allowed in a transaction.
fn refuse_in_transaction(context: &CommandContext<'_>, text: &str) -> Step {
    if let Some(step) = refuse_syntax(context, text) {
        return step;
    }
    let head = match leading_words(text, 1).concat().as_str() {
        "CREATE" => "CREATE DOMAIN".to_owned(),
        verb => verb.to_owned(),
    };
    Step::failed(format!("{head} cannot be queued in a transaction"))
}

/// Runs one operation in a copy of the world, without checking the graph as a whole.
fn stage(state: &State, world: &mut World, domain: &str, operation: &Operation) -> StatementResult {
    let status = ClusterStatus {
        protocol: operation.protocol,
        ..status(state)
    };
    world.begin_run(domain);
    world.execute(
        Now(state.clock.now()),
        &status,
        Some(domain),
        &operation.statement,
    )
}

/// Returns a copy of the world with the transaction applied.
///
/// The graph must build after each step; after the last only if `complete` is set.
pub(super) fn apply_to_copy(
    state: &State,
    transaction: &Transaction,
    complete: bool,
) -> Result<World, TransactionFailed> {
    let failed = |failing_operation, error| TransactionFailed {
        failing_operation,
        error,
    };
    let mut world = state.world.clone();
    let mut steps = steps(&transaction.operations).peekable();
    while let Some((first, step)) = steps.next() {
        for (number, operation) in (first..).zip(step) {
            let result = stage(state, &mut world, &transaction.domain, operation);
            if result.disposition == Disposition::Failed {
                return Err(failed(number, result.message));
            }
        }
        if complete || steps.peek().is_some() {
            world
                .end_run(Now(state.clock.now()), &transaction.domain)
                .map_err(|failure| failed(first, failure.message))?;
        }
    }
    Ok(world)
}

/// Plans an open transaction against the current state of its domain, and returns it.
fn replan<'a>(state: &'a mut State, id: &str) -> Option<&'a mut Transaction> {
    let transaction = state
        .transactions
        .get(id)
        .filter(|candidate| candidate.is_open())?;
    let plan = Plan {
        basis: state
            .world
            .planning_basis(&status(state), &transaction.domain),
        failure: apply_to_copy(state, transaction, true).err(),
    };
    let transaction = state.transactions.get_mut(id)?;
    transaction.plan = plan;
    Some(transaction)
}

fn begin(state: &mut State, context: &mut CommandContext<'_>) -> Step {
    if let Some(current) = state.transactions.current(context.session.id) {
        return Step::failed(format!(
            "the session holds transaction {} already: COMMIT or REVERT it first",
            current.id
        ));
    }
    if !matches!(
        context.request.expected_transaction_position,
        None | Some(0)
    ) {
        return Step::failed("a transaction that begins is at position 0");
    }
    let Some(domain) = context.request.domain.as_deref() else {
        return Step::failed("a transaction needs a domain, and none is selected");
    };
    if !state.world.has_domain(domain) {
        return Step::failed(state.world.unknown_domain_message(domain));
    }
    let id = state.transactions.begin(
        context.now,
        context.session.id,
        &context.session.user,
        domain,
    );
    context.position_checked = true;
    context.transaction_id = Some(id.clone());
    Step::completed(format!("transaction {id} is open"))
}

/// Resolves the target of an inspection.
fn inspect<'a>(
    state: &'a mut State,
    session: &Session,
    target: Option<&str>,
    operation: Option<u64>,
) -> Result<&'a Transaction, InspectionRejected> {
    let current = state
        .transactions
        .current(session.id)
        .map(|current| current.id.clone());
    if let Some(id) = target.or(current.as_deref()) {
        replan(state, id);
    }
    let reject = |rejection, message: String| InspectionRejected { rejection, message };
    let transaction = match target {
        None => state.transactions.current(session.id).ok_or_else(|| {
            reject(
                InspectionRejection::NoAttachedTransaction,
                "the session holds no transaction".to_owned(),
            )
        })?,
        Some(id) => state.transactions.get(id).ok_or_else(|| {
            reject(
                InspectionRejection::TransactionNotFound,
                format!("there is no transaction `{id}`"),
            )
        })?,
    };
    if transaction.owner != session.user {
        return Err(reject(
            InspectionRejection::NotOwner,
            format!("transaction `{}` is another user's", transaction.id),
        ));
    }
    if operation.is_some_and(|operation| operation > transaction.position()) {
        return Err(reject(
            InspectionRejection::OperationNotFound,
            format!(
                "transaction `{}` has {} operations",
                transaction.id,
                transaction.position()
            ),
        ));
    }
    Ok(transaction)
}
