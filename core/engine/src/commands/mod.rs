//! Prepared commands, the calls that run them, and the session's transaction (E-1 to E-8, D-4).

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};

use nervix_wire::types::LeaderRedirect;

use crate::api::{
    single_line, truncate_message, CallId, CallResult, ConnId, Error, ErrorKind, ExecutionId,
    Outcome, PrepareOptions, SentParams,
};
use crate::clocks::Clocks;
use crate::context::Context;
use crate::exchange::Exchange;
use crate::invariant::expected;
use crate::origin::Origin;
use crate::reference::is_uuid_v7;
use crate::servers::{ServerList, RETRY_BACKOFF};
use crate::statement::{is_clock_attach, route, Route, TransactionEffect};
use crate::subscriptions::Subscriptions;
use crate::time::Wakeup;

mod abandoned;
mod archives;
mod execution;
mod leader;
mod outcomes;
mod queue;
mod replies;
mod sending;
mod transactions;

pub use archives::ARCHIVE_REQUEST_ID;
pub(crate) use replies::Loss;
pub(crate) use sending::Progress;

use execution::{Attempts, Execution, Failure};
use leader::LeaderSearch;
use queue::{Queue, Run};
use transactions::ActiveTransaction;

/// The call ID of the commands that end an abandoned transaction.
const TRANSACTION_CLEANUP_CALL: CallId = CallId(u64::MAX);
/// The call ID of the command that detaches an abandoned clock.
const CLOCK_CLEANUP_CALL: CallId = CallId(u64::MAX - 1);

/// The commands of a session. A host may hold any number of executions, so nothing here iterates
/// over them.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    /// The selected domain (L-1).
    selected_domain: Option<String>,
    executions: HashMap<ExecutionId, Execution>,
    last_id: u64,
    queue: Queue,
    /// The exchange of each request in flight. The limit on requests keeps this small (C-6).
    in_flight: BTreeMap<ExecutionId, ConnId>,
    /// The execution of each running archive step.
    archive_steps: BTreeMap<ConnId, ExecutionId>,
    /// The executions of ATTACH DOMAIN CLOCK.
    clock_attaches: BTreeSet<ExecutionId>,
    /// Subscribe and attach commands whose effect must be undone.
    abandoned_opens: BTreeSet<ExecutionId>,
    search: LeaderSearch,

    transaction: Option<ActiveTransaction>,
    /// Each BEGIN whose transaction was abandoned before the outcome was known.
    abandoned_begins: VecDeque<ExecutionId>,
    /// The last attempt to end an abandoned transaction failed.
    cleanup_failed: bool,
    /// The exchange that carried a BEGIN with an unknown outcome, and so may hold a transaction.
    uncertain_begin_conn: Option<ConnId>,
}

/// The parts of the session that commands act on.
#[derive(Debug)]
pub(crate) struct CommandContext<'a> {
    pub(crate) session: Context<'a>,
    pub(crate) unix_millis: u64,
    /// The exchange for new requests.
    pub(crate) current: Option<ConnId>,
    /// A connection is being opened, which will replace the current one.
    pub(crate) is_connecting: bool,
    /// Why the session has no working connection, during an outage.
    pub(crate) outage: Option<&'a Error>,
    pub(crate) next_conn: &'a mut u64,
    pub(crate) servers: &'a mut ServerList,
    pub(crate) subscriptions: &'a mut Subscriptions,
    pub(crate) clocks: &'a mut Clocks,
    /// The engine applies this as soon as the commands return.
    pub(crate) change: Option<ConnectionChange>,
}

/// A change to the session's connections that a command requires.
#[derive(Debug)]
pub(crate) enum ConnectionChange {
    /// Move to the leader (D-1).
    MoveTo(Origin),
    /// Drop this exchange, for the given reason.
    Drop(ConnId, &'static str),
    /// Close the session, because a server refused the credentials (T-5).
    CredentialsRefused(String),
}

impl CommandContext<'_> {
    fn current_exchange(&self) -> Option<&Exchange> {
        self.session.exchanges.get(&self.current?)
    }

    /// Returns the exchange to send on. There is none while connecting or moving to the leader.
    fn usable_exchange(&self) -> Option<&Exchange> {
        self.current_exchange().filter(|_| !self.is_connecting)
    }

    /// Returns the leader that a redirect names, if it can be followed, and a description.
    fn read_redirect(&mut self, redirect: &LeaderRedirect) -> (Option<Origin>, String) {
        let leader = redirect.leader.as_ref();
        match leader.map(|leader| self.servers.learn_leader(leader)) {
            Some(Ok(origin)) => {
                let description = format!("the server reports {origin} as the leader");
                (Some(origin), description)
            }
            Some(Err(problem)) => (None, problem),
            None => (None, "the server knows no leader".to_owned()),
        }
    }

    /// Moves the session to `leader`, unless that is the server of `conn`. Returns whether it is
    /// another server.
    fn follow_leader(&mut self, conn: ConnId, leader: Origin) -> bool {
        let exchange = self.session.exchanges.get(&conn);
        let is_elsewhere = exchange.is_none_or(|exchange| exchange.origin != leader);
        if is_elsewhere && !self.is_connecting {
            self.change = Some(ConnectionChange::MoveTo(leader));
        }
        is_elsewhere
    }
}

impl Commands {
    pub(crate) fn new(domain: Option<String>) -> Self {
        Self {
            selected_domain: domain,
            ..Self::default()
        }
    }

    /// Returns the domain for new commands: the transaction's, or else the selected one (L-1).
    pub(crate) fn domain(&self) -> Option<&str> {
        self.transaction_domain()
            .or(self.selected_domain.as_deref())
    }

    /// Prepares a command under `new_reference`, unless the options name an earlier one.
    pub(crate) fn prepare(
        &mut self,
        query: &str,
        new_reference: String,
        options: PrepareOptions,
    ) -> Result<(ExecutionId, Arc<str>), Error> {
        let invalid = |message| Err(Error::new(ErrorKind::InvalidArgument, message));
        if options
            .reference
            .as_deref()
            .is_some_and(|given| !is_uuid_v7(given))
        {
            return invalid("the reference must be the lowercase UUIDv7 of an earlier execution");
        }
        if options.preview.is_some()
            && route(query, true) != Route::Command(TransactionEffect::Commit)
        {
            return invalid("only COMMIT accepts a preview");
        }
        let recovered = options.reference.is_some();
        let reference: Arc<str> = Arc::from(options.reference.unwrap_or(new_reference));
        let domain = options.domain.or_else(|| self.domain().map(str::to_owned));
        let mut execution = Execution {
            position: options.position,
            required_transaction: options.transaction.map(Arc::from),
            preview: options.preview,
            recovered,
            ..Execution::new(query, domain, Arc::clone(&reference))
        };
        if recovered {
            execution.attempts = Attempts::InDoubt;
            execution.record_sent();
        }
        Ok((self.add(execution), reference))
    }

    fn add(&mut self, execution: Execution) -> ExecutionId {
        self.last_id = self.last_id.saturating_add(1);
        let id = ExecutionId(self.last_id);
        if is_clock_attach(&execution.query) {
            self.clock_attaches.insert(id);
        }
        self.executions.insert(id, execution);
        id
    }

    pub(crate) fn sent_params(&self, id: ExecutionId) -> Option<Arc<OnceLock<SentParams>>> {
        Some(Arc::clone(&self.executions.get(&id)?.sent))
    }

    pub(crate) fn release(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.released = true;
        }
        self.forget_if_released(cx, id);
    }

    /// Queues a call that runs a command or recovers its outcome.
    pub(crate) fn execute(&mut self, cx: &mut CommandContext<'_>, call: CallId, id: ExecutionId) {
        let Some(execution) = self.executions.get_mut(&id) else {
            return cx.session.finish(call, Err(unknown_execution()));
        };
        let defect = execution.unreported_defect.take();
        self.abandoned_opens.remove(&id);
        self.search.review(cx.session.now);
        self.discard_stale_outcome(cx, id);
        self.queue.push_back(self.new_run(cx, call, id));
        if let Some(reason) = defect {
            self.fail(cx, id, Failure::Malformed(reason));
        }
    }

    fn new_run(&self, cx: &CommandContext<'_>, call: CallId, id: ExecutionId) -> Run {
        let timeout = match self.archive(id).is_some_and(|archive| archive.prepared) {
            true => cx.session.config.archive_timeout,
            false => cx.session.config.retry_timeout,
        };
        let mut run = Run::new(call, id, cx.session.now + timeout);
        run.joined = self.in_flight.contains_key(&id);
        run
    }

    pub(crate) fn has_waiting_call(&self) -> bool {
        self.queue.front().is_some()
    }

    /// Fails a waiting call. Returns whether it was found.
    pub(crate) fn stop(
        &mut self,
        cx: &mut CommandContext<'_>,
        call: CallId,
        kind: ErrorKind,
        reason: &str,
    ) -> bool {
        let Some(id) = self.queue.execution_of(call) else {
            return false;
        };
        // During an outage, `reason` has the cause already.
        let reason = match self.cause(id).filter(|_| cx.outage.is_none()) {
            Some((_, cause)) => format!("{reason} ({})", single_line(&truncate_message(cause))),
            None => reason.to_owned(),
        };
        if let Some(run) = self.queue.remove(call) {
            self.fail_run(cx, &run, Failure::Stopped(kind, reason));
        }
        true
    }

    /// Fails the calls whose deadline has passed. A running archive step has its own timeouts.
    pub(crate) fn expire(&mut self, cx: &mut CommandContext<'_>) {
        // Find every cause first, because a queued command takes it from the one in front.
        let expired: Vec<_> = self
            .queue
            .expired(cx.session.now)
            .filter(|run| !self.has_archive_step(run.execution))
            .map(|run| (run.call, self.timeout_cause(cx, run.execution)))
            .collect();
        for (call, (kind, reason)) in expired {
            if let Some(run) = self.queue.remove(call) {
                self.give_up(cx, &run, kind, reason);
            }
        }
    }

    /// Returns the last reason why a waiting command, or the one in front, made no progress.
    fn cause(&self, id: ExecutionId) -> Option<(ErrorKind, String)> {
        let front = self.queue.front()?;
        let own = || self.executions.get(&front.execution)?.cause.clone();
        let (kind, cause) = self.search.cause.clone().or_else(own)?;
        Some(match front.execution == id {
            true => (kind, cause),
            false => {
                let cause = format!("it was queued behind another command: {cause}");
                (ErrorKind::Transport, cause)
            }
        })
    }

    /// Explains why a command has no outcome at its deadline.
    fn timeout_cause(&self, cx: &CommandContext<'_>, id: ExecutionId) -> (ErrorKind, String) {
        if let Some(outage) = cx.outage {
            return (outage.kind, outage.message.clone());
        }
        if let Some(cause) = self.cause(id) {
            return cause;
        }
        let timeout = match self.archive(id) {
            Some(_) => "archive timeout",
            None => "retry timeout",
        };
        let (kind, problem) = if self.in_flight.contains_key(&id) {
            (ErrorKind::Connect, "no reply arrived within")
        } else if cx.current.is_some() {
            let problem = "it was still queued behind earlier requests at the end of";
            (ErrorKind::Transport, problem)
        } else {
            (ErrorKind::Connect, "no session was open within")
        };
        (kind, format!("{problem} the {timeout}"))
    }

    /// Fails every waiting call of a closed session.
    pub(crate) fn fail_calls(&mut self, cx: &mut CommandContext<'_>, reason: &str) {
        while let Some(run) = self.queue.pop_front() {
            self.give_up(cx, &run, ErrorKind::Closed, reason.to_owned());
        }
    }

    /// Ends a dequeued call without waiting any longer. An available outcome takes precedence.
    fn give_up(&mut self, cx: &mut CommandContext<'_>, run: &Run, kind: ErrorKind, reason: String) {
        match self.outcome(run.execution) {
            Some(outcome) => self.finish(cx, run, Ok(outcome)),
            None => self.fail_run(cx, run, Failure::Unresolved(kind, reason)),
        }
    }

    pub(crate) fn timers(&self, is_connected: bool, wakeup: &mut Wakeup) {
        self.queue.timers(wakeup);
        if let Some(due) = self.next_attach().filter(|_| is_connected) {
            wakeup.at(due);
        }
    }

    fn outcome(&self, id: ExecutionId) -> Option<Arc<Outcome>> {
        self.executions.get(&id)?.outcome.clone()
    }

    /// Returns the executions whose request is in flight, with its exchange.
    fn executions_in_flight(&self) -> impl Iterator<Item = (&Execution, ConnId)> {
        let in_flight = self.in_flight.iter();
        in_flight.filter_map(|(id, conn)| Some((expected(self.executions.get(id))?, *conn)))
    }

    /// Records the terminal outcome. The command's calls receive it in queue order.
    fn settle(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, outcome: Outcome) {
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.outcome.get_or_insert_with(|| Arc::new(outcome));
            execution.reported |= self.queue.contains_execution(id);
            // Statements such as USE and LIST DOMAINS need no leader, so they prove none.
            if execution.effect().is_some() || execution.archive.is_some() {
                self.end_search();
            }
        }
        self.forget_archive(cx, id);
    }

    /// Ends all calls of a command that did not get its own outcome.
    fn fail(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, failure: Failure) {
        let Some(execution) = self.executions.get_mut(&id) else {
            return;
        };
        if let (Failure::Malformed(reason), false) = (&failure, self.queue.contains_execution(id)) {
            execution.unreported_defect = Some(reason.clone());
        }
        match execution.report(failure) {
            Ok(outcome) => self.settle(cx, id, outcome),
            Err(error) => self.finish_all(cx, id, &Err(error)),
        }
    }

    /// Ends one dequeued call of a command that did not get its own outcome.
    fn fail_run(&mut self, cx: &mut CommandContext<'_>, run: &Run, failure: Failure) {
        if !self.queue.contains_execution(run.execution) {
            self.abort_archive_step(cx, run.execution);
        }
        let result = match self.executions.get(&run.execution) {
            Some(execution) => execution.report(failure).map(Arc::new),
            None => Err(unknown_execution()),
        };
        self.finish(cx, run, result);
    }

    /// Completes a command's calls without caching the result, so that it can be run again.
    fn finish_all(
        &mut self,
        cx: &mut CommandContext<'_>,
        id: ExecutionId,
        result: &Result<Arc<Outcome>, Error>,
    ) {
        for run in self.queue.remove_execution(id) {
            self.finish(cx, &run, result.clone());
        }
        self.forget_if_released(cx, id);
    }

    /// Completes a dequeued call.
    fn finish(
        &mut self,
        cx: &mut CommandContext<'_>,
        run: &Run,
        result: Result<Arc<Outcome>, Error>,
    ) {
        match run.call {
            CLOCK_CLEANUP_CALL => {}
            TRANSACTION_CLEANUP_CALL => self.cleanup_failed = result.is_err(),
            call => cx.session.finish(call, result.map(CallResult::Outcome)),
        }
        self.forget_if_released(cx, run.execution);
    }

    fn forget_if_released(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        let is_needed = self
            .executions
            .get(&id)
            .is_none_or(|execution| !execution.released)
            || self.in_flight.contains_key(&id)
            || self.queue.contains_execution(id)
            || self.abandoned_begins.contains(&id)
            || self.abandoned_opens.contains(&id);
        if !is_needed {
            self.forget_archive(cx, id);
            self.clock_attaches.remove(&id);
            self.executions.remove(&id);
        }
    }

    /// Records that the command's latest attempt certainly had no effect.
    fn on_refused(&mut self, id: ExecutionId) {
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.attempts.refuse();
        }
    }

    /// Records why the latest attempt failed, for the error at the deadline.
    fn set_cause(&mut self, id: ExecutionId, kind: ErrorKind, reason: String) {
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.cause = Some((kind, reason));
        }
        self.end_search();
    }

    fn clear_cause(&mut self, id: ExecutionId) {
        if let Some(execution) = self.executions.get_mut(&id) {
            execution.cause = None;
        }
    }

    /// Delays the command's next attempt.
    fn back_off(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) {
        if let Some(run) = self.queue.first_run_mut(id) {
            run.due = cx.session.retry_at(&mut run.backoff, RETRY_BACKOFF);
        }
    }

    /// Retries the command after a delay.
    fn retry(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId, reason: String) {
        let run = self.queue.first_run_mut(id);
        if run.is_some_and(|run| run.retries.is_notable(cx.session.now)) {
            let message = format!("a command is waiting ({reason}). Retrying");
            cx.session.log.warn(message);
        }
        self.set_cause(id, ErrorKind::Transport, reason);
        self.back_off(cx, id);
    }
}

fn unknown_execution() -> Error {
    let message = "this command was not prepared by this session";
    Error::new(ErrorKind::InvalidArgument, message)
}
