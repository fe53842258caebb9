//! Handles the replies to commands, and the loss of their requests (E-6, C-8, D-1, D-2, D-6).

use std::sync::Arc;

use nervix_wire::types::{
    CancellationStage, CommandDisposition, CommandOutcome, DomainClockAttachDisposition,
    DomainClockAttachOutcome, DomainClockDetachDisposition, DomainClockDetachOutcome,
    LeaderRedirect, ReplyBody, RequestRejected, StatementDisposition, SubscribeDisposition,
    SubscribeOutcome, UnsubscribeDisposition, UnsubscribeOutcome,
};
use nervix_wire::Violation;

use super::execution::{Execution, Failure};
use super::outcomes::{outcome, render_domains, to_outcome};
use super::{CommandContext, Commands};
use crate::api::{
    truncate_message, ConnId, Disposition, ErrorKind, ExecutionId, Outcome, SubscriptionId,
};
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::exchange::PendingRequest;
use crate::invariant::expected;
use crate::statement::{Route, TransactionEffect};

/// After this many redirects, a server's leadership claim no longer skips a command's backoff.
const MAX_FAST_REDIRECTS: u32 = 4;

impl Commands {
    /// Handles the reply to a request of execution `id`.
    pub(crate) fn on_reply(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        id: ExecutionId,
        request: &PendingRequest,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        use PendingRequest::{
            AttachClock, Backup, Command, DetachClock, Domains, Subscribe, Unsubscribe,
        };
        match (request, body) {
            (Command(_) | Backup(_), ReplyBody::CommandOutcome(reply)) => {
                self.check_outcome(id, &reply)?;
                self.on_disposition(cx, conn, id, reply);
            }
            (Domains(_), ReplyBody::DomainList(list)) => {
                let message = render_domains(&list.domains);
                let outcome = Outcome {
                    domains: Some(list.domains),
                    ..outcome(Disposition::Completed, message)
                };
                self.settle(cx, id, outcome);
            }
            (Subscribe(_), ReplyBody::SubscribeOutcome(reply)) => {
                self.on_subscribe_outcome(cx, id, reply)?;
            }
            (Unsubscribe(_, subscription), ReplyBody::UnsubscribeOutcome(reply)) => {
                self.on_unsubscribe_outcome(cx, id, *subscription, reply);
            }
            (AttachClock(_), ReplyBody::DomainClockAttachOutcome(reply)) => {
                self.on_clock_attach_outcome(cx, conn, id, reply)?;
            }
            (DetachClock(_), ReplyBody::DomainClockDetachOutcome(reply)) => {
                self.on_clock_detach_outcome(cx, id, reply);
            }
            // A detach that was cancelled after admission still took effect (K-1).
            (DetachClock(_), ReplyBody::RequestCancelled(cancelled))
                if cancelled.stage == CancellationStage::AfterAdmission =>
            {
                self.on_clock_detached(cx, id, "the clock is detached");
            }
            (_, ReplyBody::RequestRejected(rejected)) => self.on_rejected(cx, id, &rejected),
            (_, ReplyBody::RequestCancelled(cancelled)) => {
                self.on_cancelled(cx, id, cancelled.stage);
            }
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer its request",
                ))
            }
        }
        self.end_request(cx, id);
        Ok(())
    }

    /// Extends the deadline of a command that the server is still working on (C-12, D-4). A backup
    /// has a fixed one.
    pub(crate) fn on_progress(&mut self, cx: &CommandContext<'_>, id: ExecutionId) {
        self.clear_cause(id);
        self.end_search();
        if self.archive(id).is_none() {
            let extended = cx.session.deadline();
            self.queue
                .update_deadlines(id, |deadline| deadline.max(extended));
        }
    }

    /// Handles a request that will get no reply, because its exchange was lost or replaced.
    pub(crate) fn on_request_lost(
        &mut self,
        cx: &mut CommandContext<'_>,
        request: &PendingRequest,
        loss: &Loss<'_>,
    ) {
        let Some(id) = request.execution() else {
            return;
        };
        match request {
            PendingRequest::Unsubscribe(_, subscription) => {
                cx.subscriptions.delete(*subscription);
                let message = "the subscription ended with its session";
                self.settle(cx, id, outcome(Disposition::Completed, message));
            }
            // Losing the exchange detached the clock (K-1).
            PendingRequest::DetachClock(_) => {
                self.on_clock_detached(cx, id, "the attachment ended with its session");
            }
            _ => {
                self.search.cause = None;
                if let Some(execution) = self.executions.get_mut(&id) {
                    execution.cause = Some((loss.kind, loss.reason.to_owned()));
                    execution.malformed = loss.malformed;
                    // Only a command's effect outlives its exchange.
                    if execution.effect().is_none() {
                        execution.attempts.refuse();
                    }
                }
                if loss.malformed {
                    self.on_end_malformed(id);
                    self.fail(cx, id, Failure::Malformed(loss.reason.to_owned()));
                }
            }
        }
        self.end_request(cx, id);
    }

    /// Records that the execution's request is no longer in flight.
    fn end_request(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        self.in_flight.remove(&id);
        if let Some(execution) = self.executions.get(&id) {
            if let (Some(Route::DetachClock), Some(domain)) = (&execution.route, &execution.domain)
            {
                cx.clocks.set_detaching(domain, false);
            }
        }
        self.forget_if_released(cx, id);
    }

    fn check_outcome(&self, id: ExecutionId, reply: &CommandOutcome) -> Result<(), Violation> {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return Ok(());
        };
        if *execution.reference != *reply.execution_reference {
            let problem = "the outcome of another execution reference";
            return Err(Violation::new("E-5", problem));
        }
        self.check_transaction(id, reply)?;
        let completed = matches!(reply.disposition, CommandDisposition::CommandCompleted(_));
        let is_backup = execution.effect() == Some(TransactionEffect::Backup);
        if completed && is_backup && reply.backup.is_none() {
            return Err(Violation::new(
                "A-1",
                "a completed backup without a summary",
            ));
        }
        Ok(())
    }

    /// Handles a disposition (E-6).
    pub(super) fn on_disposition(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        id: ExecutionId,
        reply: CommandOutcome,
    ) {
        let effect = self.executions.get(&id).and_then(Execution::effect);
        let effect = effect.unwrap_or(TransactionEffect::Change);
        self.on_transaction_outcome(cx.current, conn, id, effect, &reply);
        match &reply.disposition {
            CommandDisposition::LeaderRedirect(redirect) => {
                self.on_request_refused(id, &reply);
                return self.on_redirected(cx, conn, id, redirect);
            }
            CommandDisposition::OutcomeUnknown(_) => {
                let reason = format!("the server has no outcome yet: {}", reply.message);
                return self.retry(cx, id, reason);
            }
            _ => {}
        }
        if effect == TransactionEffect::Begin && self.uncertain_begin_conn == Some(conn) {
            self.uncertain_begin_conn = None;
        }
        if let CommandDisposition::TransactionDetached(detached) = &reply.disposition {
            self.on_request_refused(id, &reply);
            return self.on_detached(cx, id, &detached.transaction_id);
        }
        self.on_end_resolved(id);
        match &reply.disposition {
            // Never take a transaction back automatically. This refusal is not the command's
            // recorded outcome, so an earlier attempt may still have been accepted.
            CommandDisposition::TransactionTakenOver(takeover) => {
                self.on_taken_over(&takeover.transaction_id);
                self.on_request_refused(id, &reply);
                self.fail(cx, id, Failure::outcome(to_outcome(reply)));
            }
            CommandDisposition::ExecutionReferenceExpired => {
                let message = expired_message(&reply);
                self.settle(
                    cx,
                    id,
                    Outcome {
                        message,
                        ..to_outcome(reply)
                    },
                );
            }
            // The outcome is reported after the archive is downloaded.
            CommandDisposition::CommandCompleted(_) if effect == TransactionEffect::Backup => {
                self.on_backup_completed(cx, id, to_outcome(reply));
            }
            _ => {
                let mut outcome = to_outcome(reply);
                let execution = self.executions.get(&id);
                let transaction = execution.and_then(|execution| execution.transaction.as_deref());
                if let (Some(transaction), None) = (transaction, &outcome.transaction) {
                    outcome.transaction = self.lost_transaction_status(transaction);
                }
                self.settle(cx, id, outcome);
            }
        }
    }

    /// Records a refusal, unless statements before the refused one have run (E-7).
    fn on_request_refused(&mut self, id: ExecutionId, reply: &CommandOutcome) {
        let mut dispositions = reply.statements.iter().map(|one| &one.disposition);
        if !dispositions.any(|one| matches!(one, StatementDisposition::CommandCompleted(_))) {
            self.on_refused(id);
        }
    }

    /// Reattaches the transaction, and then retries with the same reference and position.
    fn on_detached(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, transaction: &str) {
        if self.on_detached_by_server(cx, transaction) {
            let reason = "the transaction is not attached to this session".to_owned();
            return self.set_cause(id, ErrorKind::Transport, reason);
        }
        // The server can report the outcome once the transaction ends.
        let reason = format!(
            "the command belongs to transaction {transaction}, which the session no longer holds"
        );
        self.fail(cx, id, Failure::Unresolved(ErrorKind::Transport, reason));
    }

    /// Follows a redirect, or backs off if it has no usable leader address (D-1, D-2).
    pub(super) fn on_redirected(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        id: ExecutionId,
        redirect: &LeaderRedirect,
    ) {
        let (leader, mut reason) = cx.read_redirect(redirect);
        let run = self.queue.front_mut().filter(|run| run.execution == id);
        if let Some(run) = run.filter(|_| cx.current == Some(conn)) {
            if let Some(error) = &run.redirect_error {
                reason = format!("{reason} ({error})");
            }
            run.redirects = run.redirects.saturating_add(1);
            run.leaderless = !leader.is_some_and(|origin| cx.follow_leader(conn, origin));
            // Avoid a tight loop between servers that disagree about the leader.
            if run.redirects > 1 || run.leaderless {
                self.back_off(cx, id);
            }
        }
        self.clear_cause(id);
        if cx.current == Some(conn) {
            self.on_no_leader(cx.session.now, ErrorKind::Transport, &reason);
        }
    }

    /// Retries on the current server, because the others cannot be reached.
    pub(crate) fn on_move_failed(
        &mut self,
        cx: &mut CommandContext<'_>,
        kind: ErrorKind,
        reason: &str,
    ) {
        // Without a leader to follow, that remains the cause.
        if let Some(run) = self.queue.front_mut().filter(|run| !run.leaderless) {
            let reason = truncate_message(reason.to_owned());
            let problem = format!("the leader cannot be reached ({reason})");
            run.redirect_error = Some(reason);
            let id = run.execution;
            self.on_no_leader(cx.session.now, kind, &problem);
            self.back_off(cx, id);
        }
    }

    /// Skips the backoff now that there is a leader. `is_local` means the current server leads.
    pub(crate) fn on_leader_known(&mut self, cx: &CommandContext<'_>, is_local: bool) {
        if !self.has_waiting_call() {
            self.end_search();
        } else if is_local {
            self.restart_search();
            self.search.cause = None;
        }
        if let Some(run) = self.queue.front_mut() {
            // The limit guards against servers that claim leadership but keep redirecting.
            let is_credible = is_local && run.redirects <= MAX_FAST_REDIRECTS;
            if std::mem::take(&mut run.leaderless) || is_credible {
                run.due = run.due.min(cx.session.now);
            }
        }
    }

    fn on_rejected(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        rejected: &RequestRejected,
    ) {
        let Some(execution) = expected(self.executions.get_mut(&id)) else {
            return;
        };
        // A command whose reply is too large has run (C-8).
        if !is_too_large(rejected) || execution.effect().is_none() {
            execution.attempts.refuse();
        }
        let reason = describe_rejection(rejected);
        if is_busy(rejected) {
            return self.retry(cx, id, reason);
        }
        if !execution.attempts.may_have_run() {
            self.on_end_resolved(id);
        }
        let failure = match is_too_large(rejected) {
            true => Failure::Error(ErrorKind::Rejected, reason),
            false => Failure::Malformed(reason),
        };
        self.fail(cx, id, failure);
    }

    fn on_cancelled(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        stage: CancellationStage,
    ) {
        if stage == CancellationStage::BeforeAdmission {
            self.on_refused(id);
        }
        // The cancellation was for an earlier call. A call that joined its request retries with the
        // same reference.
        let run = self.queue.first_run_mut(id);
        if !run.is_some_and(|run| std::mem::take(&mut run.joined)) {
            let reason = "the server cancelled the request".to_owned();
            self.fail(cx, id, Failure::Stopped(ErrorKind::Cancelled, reason));
        }
    }

    fn on_subscribe_outcome(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        reply: SubscribeOutcome,
    ) -> Result<(), Violation> {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return Ok(());
        };
        let (disposition, subscription) = match reply.disposition {
            SubscribeDisposition::RequestFailed | SubscribeDisposition::SubscriptionRefused(_) => {
                (Disposition::Failed, None)
            }
            SubscribeDisposition::SubscriptionOpened(opened) => {
                let handle = &opened.subscription;
                cx.subscriptions.check_new_handle(handle)?;
                // Reopen from the original request, not from the server's description.
                let domain = execution.domain.as_deref().unwrap_or_default();
                let statement = Arc::clone(&execution.query);
                let opened = cx
                    .subscriptions
                    .open(handle, domain, &statement, opened.schema);
                (Disposition::Completed, Some(opened))
            }
        };
        let outcome = Outcome {
            subscription,
            diagnostics: reply.diagnostics,
            ..outcome(disposition, reply.message)
        };
        self.settle(cx, id, outcome);
        Ok(())
    }

    fn on_unsubscribe_outcome(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        subscription: SubscriptionId,
        reply: UnsubscribeOutcome,
    ) {
        let outcome = match reply.disposition {
            UnsubscribeDisposition::SubscriptionDeleted(_) => {
                cx.subscriptions.delete(subscription);
                outcome(Disposition::Completed, reply.message)
            }
            UnsubscribeDisposition::RequestFailed => Outcome {
                diagnostics: reply.diagnostics,
                ..outcome(Disposition::Failed, reply.message)
            },
        };
        self.settle(cx, id, outcome);
    }

    fn on_clock_attach_outcome(
        &mut self,
        cx: &mut CommandContext<'_>,
        conn: ConnId,
        id: ExecutionId,
        reply: DomainClockAttachOutcome,
    ) -> Result<(), Violation> {
        let disposition = match reply.disposition {
            DomainClockAttachDisposition::DomainClockAttached(attached) => {
                if self
                    .domain_of(id)
                    .is_some_and(|domain| domain != attached.domain)
                {
                    return Err(Violation::new(
                        "K-1",
                        "the clock of another domain was attached",
                    ));
                }
                let is_awaited = self.queue.contains_execution(id);
                cx.clocks
                    .on_attached(&attached.domain, conn, attached.clock, is_awaited);
                Disposition::Completed
            }
            DomainClockAttachDisposition::DomainClockAlreadyAttached(_)
            | DomainClockAttachDisposition::DomainNotFound(_)
            | DomainClockAttachDisposition::DomainClockAttachRefused(_)
            | DomainClockAttachDisposition::RequestFailed => Disposition::Failed,
        };
        self.settle(cx, id, outcome(disposition, reply.message));
        Ok(())
    }

    fn on_clock_detach_outcome(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        reply: DomainClockDetachOutcome,
    ) {
        let is_detached = match reply.disposition {
            DomainClockDetachDisposition::DomainClockDetached(_) => true,
            DomainClockDetachDisposition::DomainClockNotAttached(detached) => {
                cx.clocks.follows(&detached.domain)
            }
            DomainClockDetachDisposition::RequestFailed => false,
        };
        match is_detached {
            true => self.on_clock_detached(cx, id, &reply.message),
            false => self.settle(cx, id, outcome(Disposition::Failed, reply.message)),
        }
    }

    /// Removes the clock and completes the DETACH command.
    fn on_clock_detached(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, message: &str) {
        if let Some(domain) = self.domain_of(id) {
            cx.clocks.on_detached(domain);
        }
        self.settle(cx, id, outcome(Disposition::Completed, message));
    }

    /// Returns the domain that a command was prepared for.
    pub(crate) fn domain_of(&self, id: ExecutionId) -> Option<&str> {
        self.executions.get(&id)?.domain.as_deref()
    }

    /// Returns the name that a subscribe or an unsubscribe was sent for.
    pub(crate) fn subscription_name(&self, id: ExecutionId) -> Option<&str> {
        match self.executions.get(&id)?.route.as_ref()? {
            Route::Subscribe { name } | Route::Unsubscribe { name } => Some(name),
            _ => None,
        }
    }
}

/// Why a request will get no reply.
#[derive(Debug)]
pub(crate) struct Loss<'a> {
    pub(crate) kind: ErrorKind,
    pub(crate) reason: &'a str,
    /// The server found a frame malformed or oversized, so the request is not resent (T-6).
    pub(crate) malformed: bool,
}

/// Builds the message for an expired reference, which says nothing about the command (E-4).
fn expired_message(reply: &CommandOutcome) -> String {
    format!(
        "the reference is too old for the cluster to know the command's outcome, and it may have \
         happened: check for its effects before running it as a new command. If it was prepared \
         recently, the clock of this machine is slow ({})",
        truncate_message(reply.message.clone())
    )
}
