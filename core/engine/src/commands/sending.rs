//! Routes and sends the command at the front of the queue (E-2, L-1 to L-3).

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use nervix_wire::types::{
    AttachDomainClockRequest, ClientRequest, CommandRequest, DetachDomainClockRequest,
    SubscribeRequest, SubscriptionType, TransactionPreviewIdentity, UnsubscribeRequest,
};

use super::execution::{Attempts, Failure};
use super::outcomes::local;
use super::{unknown_execution, CommandContext, Commands};
use crate::api::{ArchiveStep, ConnId, Disposition, ErrorKind, ExecutionId, Outcome};
use crate::exchange::{PendingRequest, SendError};
use crate::invariant::expected;
use crate::statement::{is_one_statement, route, Route, TransactionEffect};
use crate::subscriptions::SubscriptionState;

/// The result of one step of the command queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The queue changed, so another step can run now.
    Advanced,
    /// Nothing more can happen until the next event.
    Waiting,
}

/// The values that one attempt at a command is sent with.
struct Command {
    id: ExecutionId,
    reference: Arc<str>,
    domain: Option<String>,
    query: Arc<str>,
    transaction: Option<Arc<str>>,
    position: Option<u64>,
    preview: Option<TransactionPreviewIdentity>,
}

impl Commands {
    /// Makes a client-side statement or an upload run again if its outcome may no longer be true.
    ///
    /// A command keeps its outcome (B-1). So does a statement whose caller stopped waiting, until
    /// one call has recovered it.
    pub(super) fn discard_stale_outcome(&mut self, cx: &CommandContext<'_>, id: ExecutionId) {
        let Some(execution) = expected(self.executions.get_mut(&id)) else {
            return;
        };
        let Some(outcome) = &execution.outcome else {
            return;
        };
        if !std::mem::replace(&mut execution.reported, true) {
            return;
        }
        let completed = outcome.disposition == Disposition::Completed;
        let domain = execution.domain.as_deref();
        let attached = domain.is_some_and(|domain| cx.clocks.follows(domain));
        let route = route(&execution.query, false);
        let still_true = match &route {
            Route::Use { .. } | Route::ListDomains => false,
            Route::Upload { .. } => !completed,
            Route::Subscribe { .. } => execution
                .subscription(cx.subscriptions)
                .is_some_and(|subscription| cx.subscriptions.is_open(subscription)),
            Route::Unsubscribe { name } => {
                completed && cx.subscriptions.find_by_name(name).is_none()
            }
            Route::AttachClock => completed && attached,
            Route::DetachClock => completed && !attached,
            Route::Command(_) | Route::Restore { .. } | Route::Refused { .. } => true,
        };
        if !still_true {
            execution.outcome = None;
            execution.reported = false;
            execution.attempts = match route {
                // The version stays installed, whatever happens to the repetition.
                Route::Upload { .. } => Attempts::InDoubt,
                _ => Attempts::Unsent,
            };
            execution.cause = None;
        }
    }

    /// Takes one step: queues any cleanup that is due, then advances the front of the queue.
    pub(crate) fn advance(&mut self, cx: &mut CommandContext<'_>) -> Progress {
        self.end_abandoned(cx);
        if cx.change.is_some() {
            return Progress::Advanced;
        }
        self.undo_abandoned_opens(cx);
        let Some(run) = self.queue.front() else {
            return Progress::Waiting;
        };
        let id = run.execution;
        let result = match self.executions.get(&id) {
            Some(execution) => execution.outcome.clone().map(Ok),
            None => Some(Err(unknown_execution())),
        };
        if let Some(result) = result {
            if let Some(run) = self.queue.pop_front() {
                self.finish(cx, &run, result);
            }
            return Progress::Advanced;
        }
        if self.in_flight.contains_key(&id)
            || run.due > cx.session.now
            || self.has_archive_step(id)
            || self.download(cx, id)
        {
            return Progress::Waiting;
        }
        self.attempt(cx, id)
    }

    fn attempt(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) -> Progress {
        let Some(execution) = expected(self.executions.get(&id)) else {
            return Progress::Waiting;
        };
        let mut command = Command {
            id,
            reference: Arc::clone(&execution.reference),
            domain: execution.domain.clone(),
            query: Arc::clone(&execution.query),
            transaction: execution.transaction.clone(),
            position: execution.position,
            preview: execution.preview.clone(),
        };
        // A command is retried exactly as it was first sent (E-2).
        let sent_as = execution.effect();
        let required = execution.required_transaction.clone();
        let recovered = execution.recovered;
        if sent_as.is_none() && !recovered && self.reconcile_pending_end(cx, id, &command.query) {
            return Progress::Advanced;
        }
        if self.awaits_transaction_command(cx.current) {
            return Progress::Waiting;
        }
        let route = match sent_as {
            Some(effect) => self.route_retry(cx, &command, effect),
            None => self.route_first_attempt(cx, &mut command, required, recovered),
        };
        match route {
            Continue(route) => self.step_route(cx, command, route),
            Break(progress) => progress,
        }
    }

    /// Fails the command at the front of the queue instead of sending it.
    fn refuse(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        failure: Failure,
    ) -> Progress {
        self.fail(cx, id, failure);
        Progress::Advanced
    }

    /// Checks that a retry still belongs to the transaction it was first sent in.
    fn route_retry(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: &Command,
        effect: TransactionEffect,
    ) -> ControlFlow<Progress, Route> {
        match self.retry_conflict(cx.current, command.transaction.as_deref()) {
            Some(reason) if effect != TransactionEffect::Read => {
                let failure = Failure::Unresolved(ErrorKind::Transport, reason);
                Break(self.refuse(cx, command.id, failure))
            }
            _ => Continue(Route::Command(effect)),
        }
    }

    /// Chooses a route from the session's current state.
    fn route_first_attempt(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: &mut Command,
        required: Option<Arc<str>>,
        recovered: bool,
    ) -> ControlFlow<Progress, Route> {
        // The command's transaction is unknown until the reattach completes.
        if self.waits_for_attach(None) {
            return Break(Progress::Waiting);
        }
        let id = command.id;
        // A position implies a transaction, even one that has since ended.
        let in_transaction = recovered && command.position.is_some();
        let route = route(&command.query, in_transaction || self.holds_transaction());
        if is_local(&route) {
            return Continue(route);
        }
        if let Some(reason) = required.and_then(|required| self.binding_conflict(&required)) {
            let outcome = Box::new(local(Disposition::Failed, reason));
            return Break(self.refuse(cx, id, Failure::Outcome(outcome, "; nothing was sent")));
        }
        let is_begin = route == Route::Command(TransactionEffect::Begin);
        if let Some(lost) = self.lost_transaction_outcome() {
            // BEGIN and REVERT acknowledge the loss.
            if is_begin || route == Route::Command(TransactionEffect::Revert) {
                self.transaction = None;
            }
            if !is_begin {
                return Break(self.refuse(cx, id, Failure::outcome(lost)));
            }
        }
        if is_begin && command.domain.is_none() {
            let message = "a transaction requires a domain, and none is selected: \
                           run USE <domain>; first, or connect with a domain";
            return Break(self.refuse(cx, id, Failure::local(message)));
        }
        match self.bind_to_transaction(command, &route, recovered) {
            Ok(()) => Continue(route),
            Err(reason) => Break(self.refuse(cx, id, Failure::local(reason))),
        }
    }

    /// Fills in the command's transaction, position and preview, if it is part of a transaction.
    fn bind_to_transaction(
        &self,
        command: &mut Command,
        route: &Route,
        recovered: bool,
    ) -> Result<(), String> {
        // A nested BEGIN belongs to the current transaction too: the server decides its effect, and
        // a retry must go to the same transaction.
        let active = match route {
            Route::Command(
                TransactionEffect::Begin
                | TransactionEffect::Commit
                | TransactionEffect::Revert
                | TransactionEffect::Change,
            ) => self.transaction_position(),
            _ => None,
        };
        let Some((transaction, position, preview)) = active else {
            return Ok(());
        };
        if let Some(reason) = self.domain_conflict(command.domain.as_deref()) {
            return Err(reason);
        }
        // A recovered command may have been sent outside this transaction (E-2).
        if recovered {
            let preview = command.preview.as_ref();
            if let Some(reason) =
                self.recovery_conflict(&command.reference, command.position, preview)
            {
                return Err(reason);
            }
        }
        // The preview does not cover statements sent together with the COMMIT.
        let preview_applies = !recovered
            && *route == Route::Command(TransactionEffect::Commit)
            && is_one_statement(&command.query);
        command.preview = command
            .preview
            .take()
            .or(preview.filter(|_| preview_applies));
        // A position from the prepare options is that of the first attempt, so it takes precedence.
        command.position = command.position.or(Some(position));
        command.transaction = Some(transaction);
        Ok(())
    }

    fn step_route(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: Command,
        route: Route,
    ) -> Progress {
        let id = command.id;
        if command.transaction.is_some() && self.waits_for_attach(command.transaction.as_deref()) {
            return Progress::Waiting;
        }
        if self.prepare_archive(cx, id, &route) {
            return Progress::Waiting;
        }
        match (route.clone(), command.domain.clone()) {
            (Route::Command(effect), _) => self.step_statement(cx, command, effect),
            (
                Route::Refused {
                    message,
                    diagnostics,
                },
                _,
            ) => {
                let outcome = Outcome {
                    diagnostics,
                    ..local(Disposition::Failed, message)
                };
                self.refuse(cx, id, Failure::outcome(outcome))
            }
            (Route::Restore { statement, .. }, _) => {
                self.send_archive(cx, id, |origin| ArchiveStep::Restore {
                    origin,
                    reference: command.reference,
                    statement,
                });
                Progress::Waiting
            }
            (Route::Use { domain }, _) => {
                let message = format!("domain {domain} is selected");
                self.selected_domain = Some(domain);
                self.settle(cx, id, local(Disposition::Completed, message));
                Progress::Advanced
            }
            (Route::Unsubscribe { name }, _) => self.step_unsubscribe(cx, command, route, name),
            (Route::ListDomains, _) => {
                let request = ClientRequest::ListDomainsRequest;
                self.send_command(cx, command, route, PendingRequest::Domains(id), request)
            }
            (_, None) => {
                let message =
                    "no domain is selected: run USE <domain>; first, or connect with a domain";
                self.refuse(cx, id, Failure::local(message))
            }
            (Route::Upload { resource, .. }, Some(domain)) => {
                self.send_archive(cx, id, |origin| ArchiveStep::Upload {
                    origin,
                    domain,
                    resource,
                    identity: command.reference,
                });
                Progress::Waiting
            }
            (Route::Subscribe { name }, Some(domain)) => {
                // The server may still delete the subscription that had the name (S-6).
                if cx.subscriptions.is_dropping(&name) || self.is_abandoning(&route) {
                    return Progress::Waiting;
                }
                let request = ClientRequest::SubscribeRequest(SubscribeRequest {
                    domain,
                    statement: command.query.to_string(),
                    subscription_type: SubscriptionType::Row,
                    expected_schema: None,
                });
                self.send_command(cx, command, route, PendingRequest::Subscribe(id), request)
            }
            (Route::AttachClock | Route::DetachClock, Some(domain)) => {
                self.step_clock(cx, command, route, domain)
            }
        }
    }

    /// Deletes a subscription (S-4, S-6, S-7).
    fn step_unsubscribe(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: Command,
        route: Route,
        name: String,
    ) -> Progress {
        let id = command.id;
        // An abandoned subscribe for the same name must complete first.
        if self.is_opening(&name) {
            return Progress::Waiting;
        }
        let found = cx.subscriptions.find_by_name(&name);
        let found = found.and_then(|sub| Some((sub, cx.subscriptions.get(sub)?.state)));
        let detail = match found {
            Some((sub, SubscriptionState::Live | SubscriptionState::Ending { .. })) => {
                let request = UnsubscribeRequest { subscription: name };
                let request = ClientRequest::UnsubscribeRequest(request);
                let pending = PendingRequest::Unsubscribe(id, sub);
                return self.send_command(cx, command, route, pending, request);
            }
            Some((_, SubscriptionState::Reopening | SubscriptionState::Dropping)) => {
                return Progress::Waiting;
            }
            Some((sub, _)) => {
                cx.subscriptions.delete(sub);
                "it was not open on any server"
            }
            None if cx.subscriptions.delete_ended(&name) => "the server had ended it",
            None => {
                let message = format!("this session has no subscription {name}");
                return self.refuse(cx, id, Failure::local(message));
            }
        };
        let message = format!("subscription {name} is deleted; {detail}");
        self.settle(cx, id, local(Disposition::Completed, message));
        Progress::Advanced
    }

    fn step_clock(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: Command,
        route: Route,
        domain: String,
    ) -> Progress {
        if self.awaits_clock_command(cx, &domain, &route) {
            return Progress::Waiting;
        }
        let (pending, request) = if route == Route::AttachClock {
            let request = AttachDomainClockRequest { domain };
            (
                PendingRequest::AttachClock(command.id),
                ClientRequest::AttachDomainClockRequest(request),
            )
        } else {
            let request = DetachDomainClockRequest { domain };
            (
                PendingRequest::DetachClock(command.id),
                ClientRequest::DetachDomainClockRequest(request),
            )
        };
        self.send_command(cx, command, route, pending, request)
    }

    fn step_statement(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: Command,
        effect: TransactionEffect,
    ) -> Progress {
        let pending = match effect {
            TransactionEffect::Backup => PendingRequest::Backup(command.id),
            _ => PendingRequest::Command(command.id),
        };
        let request = ClientRequest::CommandRequest(CommandRequest {
            query: command.query.to_string(),
            domain: command.domain.clone(),
            execution_reference: command.reference.to_string(),
            expected_transaction_position: command.position,
            expected_preview: command.preview.clone(),
        });
        self.send_command(cx, command, Route::Command(effect), pending, request)
    }

    /// Sends the request and records what a retry must repeat.
    fn send_command(
        &mut self,
        cx: &mut CommandContext<'_>,
        command: Command,
        route: Route,
        pending: PendingRequest,
        request: ClientRequest,
    ) -> Progress {
        let id = command.id;
        let Some(conn) = cx.usable_exchange().map(|exchange| exchange.conn) else {
            return Progress::Waiting;
        };
        match cx.session.send(conn, pending, request) {
            Ok(()) => {}
            Err(SendError::Full) => return Progress::Waiting,
            Err(SendError::Refused(error)) => {
                let reason = format!("the statement cannot be sent: {error}");
                return self.refuse(cx, id, Failure::Error(ErrorKind::InvalidArgument, reason));
            }
        }
        if let (Route::DetachClock, Some(domain)) = (&route, &command.domain) {
            cx.clocks.set_detaching(domain, true);
        }
        if route == Route::Command(TransactionEffect::Begin) && command.transaction.is_none() {
            self.uncertain_begin_conn = Some(conn);
        }
        self.in_flight.insert(id, conn);
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.route = Some(route);
            execution.transaction = command.transaction;
            execution.position = command.position;
            execution.preview = command.preview;
            execution.attempts.send();
            execution.malformed = false;
            execution.record_sent();
        }
        self.on_sent_in_transaction(id);
        Progress::Waiting
    }

    /// Returns whether an abandoned attach or detach for this domain must complete first (K-1).
    ///
    /// Replies are ordered only within an exchange, and an earlier detach would appear to end the
    /// new attachment.
    fn awaits_clock_command(&self, cx: &CommandContext<'_>, domain: &str, route: &Route) -> bool {
        self.executions_in_flight().any(|(other, conn)| {
            let detaches = other.route == Some(Route::DetachClock);
            (detaches || other.route == Some(Route::AttachClock))
                && other.domain.as_deref() == Some(domain)
                && (Some(conn) != cx.current || (detaches && *route == Route::AttachClock))
        })
    }

    /// Returns whether an attach of this clock is in flight on `conn`.
    pub(crate) fn is_attaching(&self, domain: &str, conn: ConnId) -> bool {
        self.executions_in_flight().any(|(execution, sent_on)| {
            sent_on == conn
                && execution.route == Some(Route::AttachClock)
                && execution.domain.as_deref() == Some(domain)
        })
    }

    /// Returns whether a subscribe for this name is in flight. Its reply decides who owns the name.
    pub(crate) fn is_opening(&self, name: &str) -> bool {
        self.executions_in_flight().any(|(execution, _)| {
            matches!(&execution.route, Some(Route::Subscribe { name: other }) if other == name)
        })
    }
}

/// Returns whether the statement is handled by the client or is independent of transactions.
fn is_local(route: &Route) -> bool {
    matches!(
        route,
        Route::Refused { .. } | Route::ListDomains | Route::Command(TransactionEffect::Read)
    )
}
