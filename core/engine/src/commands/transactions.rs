//! Tracks and reattaches the session's transaction (X-1 to X-9, L-3, D-5).
//!
//! A command's effect is determined only by its own outcome, never by the transaction's state
//!

use std::collections::HashSet;
use std::sync::Arc;

use nervix_wire::types::{
    AttachDisposition, AttachOutcome, AttachTransactionRequest, ClientRequest, CommandDisposition,
    CommandOutcome, OutcomeOrigin, ReplyBody, TransactionPreviewIdentity, TransactionState,
    TransactionStatus,
};
use nervix_wire::Violation;

use super::execution::{Execution, Failure};
use super::outcomes::local;
use super::queue::Run;
use super::{CommandContext, Commands, ConnectionChange, TRANSACTION_CLEANUP_CALL};
use crate::api::{ConnId, Disposition, ErrorKind, ExecutionId, Outcome, TransactionBinding};
use crate::engine::{describe_rejection, is_busy};
use crate::exchange::PendingRequest;
use crate::invariant::expected;
use crate::reference::uuid_v7;
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::statement::{is_one_statement, route, Route, TransactionEffect};
use crate::time::Instant;

/// Attempts to revert an abandoned transaction. A REVERT can fail because its position is stale.
const MAX_REVERTS: u8 = 3;

const NEVER_BEGAN: &str = "the transaction was abandoned before it began";

/// A transaction that this session began.
#[derive(Debug)]
pub(super) struct ActiveTransaction {
    id: Arc<str>,
    /// The domain of all commands in the transaction (L-3).
    domain: String,
    /// Its BEGIN was recovered, so other recovered commands may belong to it.
    recovered: bool,
    /// Inferred from another command's outcome; the outcome of its BEGIN is unknown.
    inferred: bool,
    /// The number of accepted operations in the latest status.
    accepted_operations: u64,
    /// The preview from the latest append, or from an inspection at this position.
    preview: Option<TransactionPreviewIdentity>,
    /// The references of the commands sent in it.
    references: HashSet<Arc<str>>,
    binding: Binding,
    /// The final status, once reported.
    final_status: Option<TransactionStatus>,
    taken_over: bool,
    /// The exchange on which a COMMIT or REVERT failed. The host wanted the transaction to end, so
    /// finding it finished is not reported as a loss.
    failed_end_conn: Option<ConnId>,
    /// A COMMIT or REVERT with an unknown outcome (E-3).
    pending_end: Option<Box<Execution>>,
    /// Set when the host abandons the transaction: entropy for the REVERT's reference.
    abandoned: Option<[u8; 10]>,
    /// The number of automatic REVERT attempts.
    revert_attempts: u8,
    backoff: Backoff,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Binding {
    Bound(ConnId),
    /// To be reattached at `due`.
    Detached {
        due: Instant,
    },
    Attaching(ConnId),
    /// Cannot be reattached. The host must acknowledge the loss with REVERT or BEGIN.
    Lost(String),
}

impl ActiveTransaction {
    /// Applies a status, unless it comes from a recovered outcome and is stale.
    fn apply_status(&mut self, status: &TransactionStatus, origin: OutcomeOrigin) {
        if origin == OutcomeOrigin::Recovered
            && status.accepted_operations < self.accepted_operations
        {
            return;
        }
        if status.accepted_operations != self.accepted_operations {
            self.accepted_operations = status.accepted_operations;
            // A preview is valid only for the position at which it was taken.
            self.preview = None;
        }
        self.domain.clone_from(&status.domain);
    }
}

impl Commands {
    /// Abandons the transaction that `begin` started or may have started.
    pub(crate) fn abandon_transaction(
        &mut self,
        cx: &mut CommandContext<'_>,
        begin: ExecutionId,
        entropy: [u8; 10],
    ) {
        let transaction_id = self.transaction_begun_by(begin);
        let Some(execution) = self.executions.get_mut(&begin) else {
            return;
        };
        if route(&execution.query, false) != Route::Command(TransactionEffect::Begin) {
            return;
        }
        execution.abandoned = Some(entropy);
        if execution.outcome.is_some() {
            let active = self.transaction.as_mut();
            if let Some(active) =
                active.filter(|active| Some(&active.id) == transaction_id.as_ref())
            {
                active.abandoned = Some(entropy);
            }
        } else if !execution.attempts.may_have_run() {
            self.fail(cx, begin, Failure::local(NEVER_BEGAN));
        } else if !execution.malformed && !self.abandoned_begins.contains(&begin) {
            self.abandoned_begins.push_back(begin);
            if let Some(active) = self.transaction.as_mut().filter(|active| active.inferred) {
                active.abandoned = Some(entropy);
            }
        }
    }

    /// Returns the state of the transaction that `begin` started.
    pub(crate) fn transaction_binding(&self, begin: ExecutionId) -> TransactionBinding {
        let transaction_id = self.transaction_begun_by(begin);
        match &self.transaction {
            Some(active) if Some(&active.id) == transaction_id.as_ref() => match active.binding {
                Binding::Lost(_) => TransactionBinding::Lost,
                _ => TransactionBinding::Bound,
            },
            _ => TransactionBinding::Unbound,
        }
    }

    fn transaction_begun_by(&self, begin: ExecutionId) -> Option<Arc<str>> {
        let execution = self.executions.get(&begin)?;
        let outcome = execution.outcome.as_ref()?;
        let has_begun = execution.route == Some(Route::Command(TransactionEffect::Begin))
            && outcome.disposition == Disposition::Completed;
        let status = outcome.transaction.as_ref().filter(|_| has_begun)?;
        Some(Arc::from(status.transaction_id.as_str()))
    }

    /// Returns the active transaction's domain, unless it was abandoned.
    pub(crate) fn transaction_domain(&self) -> Option<&str> {
        let active = self.transaction.as_ref()?;
        active.abandoned.is_none().then_some(active.domain.as_str())
    }

    /// Queues the cleanup of an abandoned transaction ahead of unsent commands.
    pub(super) fn end_abandoned(&mut self, cx: &mut CommandContext<'_>) {
        // A BEGIN that was refused since needs no cleanup, and may be reported as having no effect.
        let is_refused =
            |begin: &Execution| begin.outcome.is_none() && !begin.attempts.may_have_run();
        for begin in self.abandoned_begins.clone() {
            if self.executions.get(&begin).is_some_and(is_refused) {
                self.fail(cx, begin, Failure::local(NEVER_BEGAN));
            }
        }
        if self.queue.contains_call(TRANSACTION_CLEANUP_CALL) {
            return;
        }
        let id = match std::mem::take(&mut self.cleanup_failed) {
            true => {
                self.leave_to_expire(cx);
                None
            }
            false => self.next_cleanup_command(cx),
        };
        // An exchange that is being dropped still has its requests in flight.
        if cx.change.is_some() {
            return;
        }
        if let Some(id) = id.or_else(|| self.next_abandoned_begin(cx)) {
            // Do not overtake commands that are in flight or settled.
            let is_unsent = |run: &Run| {
                !self.in_flight.contains_key(&run.execution)
                    && self.outcome(run.execution).is_none()
            };
            let run = self.new_run(cx, TRANSACTION_CLEANUP_CALL, id);
            self.queue.insert_before(self.queue.find(is_unsent), run);
        }
    }

    /// Returns the command that ends an abandoned transaction or recovers its outcome.
    fn next_cleanup_command(&mut self, cx: &mut CommandContext<'_>) -> Option<ExecutionId> {
        let active = self.transaction.as_mut()?;
        let mut entropy = active.abandoned?;
        if matches!(active.binding, Binding::Lost(_)) {
            self.transaction = None;
            return None;
        }
        let end = match &active.pending_end {
            Some(end) => end.to_recovery(),
            None if active.revert_attempts < MAX_REVERTS => {
                active.revert_attempts = active.revert_attempts.saturating_add(1);
                // Each REVERT needs a distinct reference.
                entropy[0] = entropy[0].wrapping_add(active.revert_attempts);
                let reference = Arc::from(uuid_v7(cx.unix_millis, entropy));
                Execution {
                    required_transaction: Some(Arc::clone(&active.id)),
                    ..Execution::new("REVERT;", Some(active.domain.clone()), reference)
                }
            }
            None => {
                self.leave_to_expire(cx);
                return None;
            }
        };
        Some(self.add(Execution {
            released: true,
            ..end
        }))
    }

    /// Returns the next abandoned BEGIN with an unknown outcome, if no transaction is active.
    fn next_abandoned_begin(&mut self, cx: &mut CommandContext<'_>) -> Option<ExecutionId> {
        while let (None, Some(begin)) = (&self.transaction, self.abandoned_begins.front().copied())
        {
            let execution = self.executions.get(&begin);
            if execution
                .is_some_and(|execution| execution.outcome.is_none() && !execution.malformed)
            {
                return Some(begin);
            }
            self.abandoned_begins.pop_front();
            self.forget_if_released(cx, begin);
        }
        None
    }

    /// Gives up on ending an abandoned transaction, and drops its exchange so that later commands
    /// cannot join it.
    fn leave_to_expire(&mut self, cx: &mut CommandContext<'_>) {
        match &self.transaction {
            // Retry the BEGIN after the active transaction ends.
            Some(active) if active.abandoned.is_none() => return,
            Some(_) => self.transaction = None,
            None => {
                if let Some(begin) = self.abandoned_begins.pop_front() {
                    self.forget_if_released(cx, begin);
                }
            }
        }
        let reason = "an abandoned transaction could not be ended";
        cx.change = cx.current.map(|conn| ConnectionChange::Drop(conn, reason));
    }

    /// Handles a COMMIT or REVERT while an earlier one has an unknown outcome: the same statement
    /// becomes a retry (E-3) and the opposite one fails. Returns whether either happened.
    pub(super) fn reconcile_pending_end(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        query: &str,
    ) -> bool {
        let active = self.transaction.as_ref();
        let Some((active, end)) =
            active.and_then(|active| Some((active, active.pending_end.as_ref()?)))
        else {
            return false;
        };
        let route = route(query, true);
        let is_end = matches!(
            route,
            Route::Command(TransactionEffect::Commit | TransactionEffect::Revert)
        );
        let is_retry = end.route.as_ref() == Some(&route) && is_one_statement(query);
        if !is_end || (!is_retry && matches!(active.binding, Binding::Lost(_))) {
            return false;
        }
        if !is_retry {
            let first = match end.route {
                Some(Route::Command(TransactionEffect::Commit)) => "COMMIT",
                _ => "REVERT",
            };
            let reason = format!(
                "it was not sent, because a {first} of the transaction may have happened: execute \
                 that again to learn its outcome (reference {})",
                end.reference
            );
            self.fail(cx, id, Failure::Error(ErrorKind::InvalidArgument, reason));
            return true;
        }
        let (first, malformed) = (end.to_recovery(), end.malformed);
        if let Some(second) = self.executions.get_mut(&id) {
            let (sent, released) = (Arc::clone(&second.sent), second.released);
            *second = Execution {
                sent,
                released,
                ..first
            };
            second.record_sent();
        }
        if malformed {
            let reason = "the server found it malformed or oversized";
            self.fail(cx, id, Failure::Malformed(reason.to_owned()));
        }
        true
    }

    /// Records a command of the active transaction. A COMMIT or REVERT must be resolved before
    /// another is sent.
    pub(super) fn on_sent_in_transaction(&mut self, id: ExecutionId) {
        let (Some(execution), Some(active)) = (self.executions.get(&id), &mut self.transaction)
        else {
            return;
        };
        if execution.transaction.as_ref() != Some(&active.id) {
            return;
        }
        active.references.insert(Arc::clone(&execution.reference));
        if let Some(TransactionEffect::Commit | TransactionEffect::Revert) = execution.effect() {
            active.pending_end = Some(Box::new(execution.to_recovery()));
        }
    }

    /// Clears the pending COMMIT or REVERT once its outcome is known.
    pub(super) fn on_end_resolved(&mut self, id: ExecutionId) {
        if self.is_end(id) {
            if let Some(active) = &mut self.transaction {
                active.pending_end = None;
            }
        }
    }

    /// Marks the transaction lost if its COMMIT or REVERT was malformed or oversized (T-6).
    pub(super) fn on_end_malformed(&mut self, id: ExecutionId) {
        if self.is_end(id) {
            if let Some(active) = &mut self.transaction {
                let end = active.pending_end.as_deref_mut();
                if let Some(end) = end {
                    end.malformed = true;
                }
                active.binding = Binding::Lost(
                    "the server found the command that ends it malformed or oversized".to_owned(),
                );
            }
        }
    }

    fn is_end(&self, id: ExecutionId) -> bool {
        let end = self
            .transaction
            .as_ref()
            .and_then(|active| active.pending_end.as_ref());
        let execution = self.executions.get(&id);
        end.zip(execution)
            .is_some_and(|(end, execution)| end.reference == execution.reference)
    }

    /// Returns the outcome that new commands fail with while the transaction is lost.
    pub(super) fn lost_transaction_outcome(&self) -> Option<Outcome> {
        let active = self.transaction.as_ref()?;
        let Binding::Lost(reason) = &active.binding else {
            return None;
        };
        let message = format!(
            "transaction {} is no longer held: {reason}; run REVERT; to continue without it, \
             or BEGIN; for a new one",
            active.id
        );
        let disposition = match active.taken_over {
            true => Disposition::TransactionTakenOver,
            false => Disposition::Failed,
        };
        Some(Outcome {
            transaction: active.final_status.clone(),
            ..local(disposition, message)
        })
    }

    /// Returns an error message unless `bound` is the session's transaction.
    pub(super) fn binding_conflict(&self, bound: &str) -> Option<String> {
        let active = self.transaction.as_ref();
        active.is_none_or(|active| *active.id != *bound).then(|| {
            format!("the command belongs to transaction {bound}, which the session no longer holds")
        })
    }

    /// Returns an error message unless a recovered command may belong to the active transaction
    /// (E-2, X-6).
    pub(super) fn recovery_conflict(
        &self,
        reference: &str,
        position: Option<u64>,
        preview: Option<&TransactionPreviewIdentity>,
    ) -> Option<String> {
        let active = self.transaction.as_ref()?;
        let preview_matches = preview.is_some_and(|preview| *preview.transaction_id == *active.id);
        let may_belong = match preview {
            Some(_) => preview_matches,
            None => {
                position.is_some() && (active.recovered || active.references.contains(reference))
            }
        };
        (!may_belong).then(|| {
            format!(
                "it is not known to belong to transaction {}, which the session holds: \
                 COMMIT or REVERT that first",
                active.id
            )
        })
    }

    /// Returns the final status of a lost transaction, if the server reported one.
    pub(super) fn lost_transaction_status(&self, transaction: &str) -> Option<TransactionStatus> {
        let active = self.transaction.as_ref()?;
        active
            .final_status
            .clone()
            .filter(|_| *active.id == *transaction)
    }

    /// Returns whether a transaction blocks opens and restorations on this exchange (L-3, P-1,
    /// EC-1).
    pub(crate) fn forbids_restoring(&self, conn: ConnId) -> bool {
        let active = self
            .transaction
            .as_ref()
            .is_some_and(|active| match active.binding {
                Binding::Bound(owner) | Binding::Attaching(owner) => owner == conn,
                Binding::Detached { .. } => active.failed_end_conn == Some(conn),
                Binding::Lost(_) => false,
            });
        // An in-flight BEGIN counts too: later requests would arrive inside its transaction.
        active
            || self.executions_in_flight().any(|(execution, sent_on)| {
                sent_on == conn && execution.effect() == Some(TransactionEffect::Begin)
            })
    }

    /// Returns an error message if a retry could land in a different transaction than its first
    /// attempt.
    pub(super) fn retry_conflict(
        &self,
        current: Option<ConnId>,
        transaction: Option<&str>,
    ) -> Option<String> {
        let active = self
            .transaction
            .as_ref()
            .filter(|active| !matches!(active.binding, Binding::Lost(_)));
        match active {
            Some(active) if transaction == Some(&*active.id) => None,
            Some(active) => Some(format!(
                "it does not belong to transaction {}, which the session holds: \
                 COMMIT or REVERT that first",
                active.id
            )),
            None if transaction.is_some()
                && self.uncertain_begin_conn.is_some()
                && self.uncertain_begin_conn == current =>
            {
                Some(
                    "the session may hold another transaction: execute its BEGIN again first \
                     to learn the outcome"
                        .to_owned(),
                )
            }
            None => None,
        }
    }

    /// Returns whether another transaction command is still in flight. Its reply determines the
    /// current transaction and position.
    pub(super) fn awaits_transaction_command(&self, current: Option<ConnId>) -> bool {
        self.executions_in_flight().any(|(execution, conn)| {
            let is_begin = execution.effect() == Some(TransactionEffect::Begin);
            Some(conn) == current && (execution.transaction.is_some() || is_begin)
        })
    }

    /// Returns whether the session has a transaction that is not lost.
    pub(crate) fn holds_transaction(&self) -> bool {
        let active = self.transaction.as_ref();
        active.is_some_and(|active| !matches!(active.binding, Binding::Lost(_)))
    }

    /// Returns the transaction id, position and preview for the next command.
    pub(super) fn transaction_position(
        &self,
    ) -> Option<(Arc<str>, u64, Option<TransactionPreviewIdentity>)> {
        let active = self.transaction.as_ref()?;
        Some((
            Arc::clone(&active.id),
            active.accepted_operations,
            active.preview.clone(),
        ))
    }

    /// Returns an error message if `domain` differs from the active transaction's (L-3).
    pub(super) fn domain_conflict(&self, domain: Option<&str>) -> Option<String> {
        let active = self.transaction.as_ref()?;
        (domain != Some(active.domain.as_str())).then(|| {
            format!(
                "transaction {} is in domain {}, but this command was prepared {}: COMMIT or \
                 REVERT it first",
                active.id,
                active.domain,
                domain.map_or_else(
                    || "without a domain".to_owned(),
                    |domain| format!("for domain {domain}")
                ),
            )
        })
    }

    /// Returns whether commands must wait for this transaction to be reattached (D-1, D-5).
    pub(crate) fn waits_for_attach(&self, transaction: Option<&str>) -> bool {
        self.transaction.as_ref().is_some_and(|active| {
            let is_match = transaction.is_none_or(|id| *active.id == *id);
            is_match
                && matches!(
                    active.binding,
                    Binding::Detached { .. } | Binding::Attaching(_)
                )
        })
    }

    pub(super) fn next_attach(&self) -> Option<Instant> {
        match self.transaction.as_ref()?.binding {
            Binding::Detached { due } => Some(due),
            _ => None,
        }
    }

    /// Schedules a reattach after losing `conn`. An attach that was malformed or oversized is not
    /// retried (T-6).
    pub(crate) fn on_transaction_detached(&mut self, conn: ConnId, malformed: Option<&str>) {
        if let Some(active) = &mut self.transaction {
            if let (Binding::Attaching(owner), Some(reason)) = (&active.binding, malformed) {
                if *owner == conn {
                    active.binding = Binding::Lost(format!("it could not be attached: {reason}"));
                }
            }
            if matches!(active.binding, Binding::Bound(id) | Binding::Attaching(id) if id == conn) {
                active.binding = Binding::Detached {
                    due: Instant::ORIGIN,
                };
            }
        }
    }

    /// Schedules a reattach after TransactionDetached. Returns whether `id` is the session's
    /// transaction.
    pub(super) fn on_detached_by_server(&mut self, cx: &mut CommandContext<'_>, id: &str) -> bool {
        match &mut self.transaction {
            Some(active) if *active.id == *id => {
                let due = cx.session.retry_at(&mut active.backoff, RETRY_BACKOFF);
                active.binding = Binding::Detached { due };
                true
            }
            _ => false,
        }
    }

    pub(super) fn on_taken_over(&mut self, id: &str) {
        if let Some(active) = &mut self.transaction {
            if *active.id == *id {
                active.binding = Binding::Lost("another session took it over".to_owned());
                active.taken_over = true;
            }
        }
    }

    /// Sends the attach request if it is due. Restorations must be sent first.
    pub(crate) fn attach_transaction(&mut self, cx: &mut CommandContext<'_>) {
        let Some(conn) = cx.usable_exchange().map(|exchange| exchange.conn) else {
            return;
        };
        let Some(active) = &self.transaction else {
            return;
        };
        if !matches!(active.binding, Binding::Detached { due } if due <= cx.session.now) {
            return;
        }
        let request = AttachTransactionRequest {
            transaction_id: active.id.to_string(),
        };
        let request = ClientRequest::AttachTransactionRequest(request);
        if cx
            .session
            .send(conn, PendingRequest::AttachTransaction, request)
            .is_ok()
        {
            if let Some(active) = &mut self.transaction {
                active.binding = Binding::Attaching(conn);
            }
        }
    }

    pub(crate) fn on_attach_reply(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let active = self.transaction.as_mut();
        let Some(active) = active.filter(|active| active.binding == Binding::Attaching(conn))
        else {
            return Ok(());
        };
        let due = cx.session.retry_at(&mut active.backoff, RETRY_BACKOFF);
        let retry = Binding::Detached { due };
        match body {
            ReplyBody::AttachOutcome(AttachOutcome {
                disposition,
                message,
                ..
            }) => match disposition {
                AttachDisposition::TransactionAttached(attached) => {
                    if let Some(active) = &mut self.transaction {
                        if *active.id != *attached.transaction.transaction_id {
                            return Err(Violation::new("X-6", "another transaction was attached"));
                        }
                        active.apply_status(&attached.transaction, OutcomeOrigin::Executed);
                        active.binding = Binding::Bound(conn);
                        active.failed_end_conn = None;
                    }
                    self.end_search();
                }
                AttachDisposition::TransactionAlreadyFinished(_)
                    if self
                        .transaction
                        .as_ref()
                        .is_some_and(|active| active.failed_end_conn.is_some()) =>
                {
                    self.transaction = None;
                }
                AttachDisposition::TransactionAlreadyFinished(finished) => {
                    self.set_binding(Binding::Lost(finished_text(&finished.transaction)));
                    if let Some(active) = &mut self.transaction {
                        active.final_status = Some(finished.transaction);
                    }
                }
                AttachDisposition::RequestFailed => {
                    self.set_binding(Binding::Lost(format!(
                        "it could not be attached: {message}"
                    )));
                }
                AttachDisposition::LeaderRedirect(redirect) => {
                    self.set_binding(retry);
                    let (leader, reason) = cx.read_redirect(&redirect);
                    self.on_no_leader(cx.session.now, ErrorKind::Transport, &reason);
                    if let Some(origin) = leader {
                        cx.follow_leader(conn, origin);
                    }
                }
            },
            ReplyBody::RequestRejected(rejected) if is_busy(&rejected) => self.set_binding(retry),
            ReplyBody::RequestRejected(rejected) => {
                let reason = format!(
                    "it could not be attached: {}",
                    describe_rejection(&rejected)
                );
                self.set_binding(Binding::Lost(reason));
            }
            ReplyBody::RequestCancelled(_) => self.set_binding(retry),
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer an attach",
                ))
            }
        }
        Ok(())
    }

    fn set_binding(&mut self, binding: Binding) {
        if let Some(active) = &mut self.transaction {
            active.binding = binding;
        }
    }

    /// Checks that an outcome names the expected transaction. Otherwise later statements could
    /// silently run outside it. Recovered outcomes describe the past and are exempt.
    pub(super) fn check_transaction(
        &self,
        id: ExecutionId,
        outcome: &CommandOutcome,
    ) -> Result<(), Violation> {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return Ok(());
        };
        if outcome.origin != OutcomeOrigin::Executed
            || !matches!(outcome.disposition, CommandDisposition::CommandCompleted(_))
        {
            return Ok(());
        }
        let status = outcome.transaction.as_ref();
        let has_begun = status.is_some_and(|status| is_open(&status.state));
        if execution.route == Some(Route::Command(TransactionEffect::Begin))
            && execution.transaction.is_none()
            && !has_begun
        {
            return Err(Violation::new(
                "X-1",
                "a BEGIN completed without reporting an open transaction",
            ));
        }
        // A BEGIN sent in a finished transaction may have started a new one.
        let is_begin = execution.route == Some(Route::Command(TransactionEffect::Begin));
        if let (Some(expected), Some(status), false) = (&execution.transaction, status, is_begin) {
            if **expected != *status.transaction_id {
                return Err(Violation::new(
                    "X-3",
                    "a completed command reported a different transaction",
                ));
            }
        }
        match (&execution.transaction, &outcome.transaction_admission) {
            (Some(expected), Some(admission))
                if **expected != *admission.preview.transaction_id =>
            {
                Err(Violation::new(
                    "X-3",
                    "a statement was accepted into a different transaction",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Updates the transaction state from an outcome.
    pub(super) fn on_transaction_outcome(
        &mut self,
        current: Option<ConnId>,
        conn: ConnId,
        id: ExecutionId,
        effect: TransactionEffect,
        outcome: &CommandOutcome,
    ) {
        let completed = matches!(outcome.disposition, CommandDisposition::CommandCompleted(_));
        let command_transaction = self
            .executions
            .get(&id)
            .and_then(|execution| execution.transaction.clone());
        let begin = self
            .executions
            .get(&id)
            .filter(|_| effect == TransactionEffect::Begin);
        let recovered = begin.is_some_and(|begin| begin.recovered);
        let completed_begin = begin.filter(|_| completed);
        let inferred = completed_begin.is_none();
        // An inferred transaction was started by a BEGIN with an unknown outcome.
        let unknown = self.abandoned_begins.front().filter(|_| inferred);
        let abandoned = completed_begin
            .or_else(|| self.executions.get(unknown?))
            .and_then(|begin| begin.abandoned);
        if let Some(status) = &outcome.transaction {
            match &mut self.transaction {
                Some(active) if *active.id == *status.transaction_id => {
                    let lost = matches!(active.binding, Binding::Lost(_));
                    let is_end = matches!(
                        effect,
                        TransactionEffect::Commit | TransactionEffect::Revert
                    ) && command_transaction.as_ref() == Some(&active.id);
                    if is_open(&status.state) {
                        active.apply_status(status, outcome.origin);
                        if reports_current_binding(outcome) {
                            active.backoff.reset();
                        }
                        if lost && effect == TransactionEffect::Begin && completed {
                            // The host repeated the BEGIN.
                            active.binding = Binding::Bound(conn);
                            (active.final_status, active.failed_end_conn) = (None, None);
                            active.taken_over = false;
                        }
                        if !inferred {
                            active.inferred = false;
                            active.abandoned = active.abandoned.or(abandoned);
                        }
                    } else if is_end {
                        self.transaction = None;
                    } else if !lost {
                        // Queued commands must not run outside the transaction, so send nothing
                        // until the host acknowledges the loss.
                        active.binding = Binding::Lost(finished_text(status));
                        active.final_status = Some(status.clone());
                    }
                    // Otherwise it stays lost until the host acknowledges that.
                }
                active
                    if is_open(&status.state)
                        && ((effect == TransactionEffect::Begin && completed)
                        // Any outcome can reveal the transaction of an abandoned BEGIN.
                        || (active.is_none()
                            && current == Some(conn)
                            && reports_current_binding(outcome)
                            && !is_uncertain_begin(effect, outcome))) =>
                {
                    self.transaction = Some(ActiveTransaction {
                        id: Arc::from(status.transaction_id.as_str()),
                        domain: status.domain.clone(),
                        recovered,
                        inferred,
                        accepted_operations: status.accepted_operations,
                        preview: None,
                        references: HashSet::new(),
                        binding: Binding::Bound(conn),
                        final_status: None,
                        taken_over: false,
                        failed_end_conn: None,
                        pending_end: None,
                        abandoned,
                        revert_attempts: 0,
                        backoff: Backoff::default(),
                    });
                }
                _ => {}
            }
        } else if matches!(
            effect,
            TransactionEffect::Commit | TransactionEffect::Revert
        ) {
            match &mut self.transaction {
                Some(active) if command_transaction.as_ref() != Some(&active.id) => {}
                Some(_) if completed => self.transaction = None,
                // The command failed and the session is unbound. Reattach to learn whether the
                // transaction has finished.
                Some(active)
                    if outcome.disposition == CommandDisposition::RequestFailed
                        && active.binding == Binding::Bound(conn) =>
                {
                    active.binding = Binding::Detached {
                        due: Instant::ORIGIN,
                    };
                    active.failed_end_conn = Some(conn);
                }
                _ => {}
            }
        }
        if let Some(active) = &mut self.transaction {
            // A recovered append on an unbound session has no status, but does have a position.
            if let Some(admission) = &outcome.transaction_admission {
                let same_transaction = *admission.preview.transaction_id == *active.id;
                if same_transaction && admission.preview.position > active.accepted_operations {
                    active.accepted_operations = admission.preview.position;
                    active.preview = None;
                }
            }
            let preview = match (&outcome.transaction_admission, &outcome.inspection) {
                (Some(admission), _) => Some(admission.preview.clone()),
                (None, Some(inspected)) => Some(TransactionPreviewIdentity {
                    transaction_id: inspected.transaction.transaction_id.clone(),
                    position: inspected.report.position,
                    planning_basis: inspected.report.planning_basis.clone(),
                }),
                (None, None) => None,
            };
            if let Some(preview) = preview {
                if *preview.transaction_id == *active.id
                    && preview.position == active.accepted_operations
                {
                    active.preview = Some(preview);
                }
            }
        }
    }
}

/// Returns whether the outcome reflects the current binding. A recovered one may be stale.
fn reports_current_binding(outcome: &CommandOutcome) -> bool {
    outcome.origin == OutcomeOrigin::Executed
        && !matches!(
            outcome.disposition,
            CommandDisposition::TransactionDetached(_)
                | CommandDisposition::TransactionTakenOver(_)
        )
}

/// Such a BEGIN may have started the reported transaction. Adopting it now would block the BEGIN's
/// own retry.
fn is_uncertain_begin(effect: TransactionEffect, outcome: &CommandOutcome) -> bool {
    effect == TransactionEffect::Begin
        && matches!(outcome.disposition, CommandDisposition::OutcomeUnknown(_))
}

fn is_open(state: &TransactionState) -> bool {
    matches!(
        state,
        TransactionState::TransactionOpen | TransactionState::TransactionCommitting
    )
}

fn finished_text(status: &TransactionStatus) -> String {
    match &status.state {
        TransactionState::TransactionCommitted => "it is finished: COMMITTED".to_owned(),
        TransactionState::TransactionFailed(failed) => {
            format!(
                "it is finished: FAILED at operation {}: {}",
                failed.failing_operation, failed.error
            )
        }
        TransactionState::TransactionReverted => "it is finished: REVERTED".to_owned(),
        TransactionState::TransactionExpired => "it is finished: EXPIRED".to_owned(),
        TransactionState::TransactionOpen | TransactionState::TransactionCommitting => {
            "the server reports that it is finished".to_owned()
        }
    }
}
