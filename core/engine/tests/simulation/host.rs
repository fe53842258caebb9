//! A simulated host that makes random API calls and checks the results.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use nervix_engine::{
    Awaited, Call, CallId, CallResult, Connection, Decision, Delivery, Disposition, Error,
    ErrorKind, Event, EventKind, ExecutionId, Outcome, PrepareOptions, Role, Stop, SubscriptionId,
};
use nervix_wire::types::{TransactionState, TransactionStatus};
use nervix_wire::CellRef;
use nervix_wire::Part;

use crate::archives::MAX_STEP;
use crate::clocks::Known;
use crate::common::SEC;
use crate::world::{World, SMALL_FRAME_BYTES};

const NAMES: [&str; 3] = ["s0", "s1", "s2"];

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    Command,
    Read,
    Create(String),
    Delete(String),
    Use(String),
    List,
    AttachClock(String),
    DetachClock(String),
    Begin,
    Commit,
    Revert,
    Upload,
    Backup,
    Restore,
    /// Prepared with the reference of this earlier command, as after a restart.
    Recovery(usize),
}

struct Prepared {
    id: ExecutionId,
    reference: Arc<str>,
    query: String,
    kind: Kind,
    /// The domain it has to name, when that is certain (L-1).
    domain: Option<String>,
    outcome: Option<Arc<Outcome>>,
    running: usize,
    uncertain: bool,
    /// The transaction of this BEGIN was abandoned.
    abandoned: bool,
    /// Its last call reported a definite failure.
    had_no_effect: bool,
}

#[derive(Debug)]
struct Waiting {
    action: Action,
    since: u64,
    stopped: Option<Stop>,
}

#[derive(Debug, Clone)]
pub(crate) enum Action {
    Connect,
    Execute(usize),
    Reader,
    /// A dedicated subscription reader.
    ReaderOf(String, SubscriptionId),
    ClockReader,
    Suggest(String),
    Open(Role, String),
    Submit(usize, Bytes),
    /// Submits the ledger's batch at the second index.
    SubmitTicket(usize, usize),
    Await(Awaited),
    /// Writes a row with the writer at this index.
    Write(usize, Bytes),
    Rejoin(usize, u64),
    Next(usize),
    /// Settles a delivery with the given identity.
    Settle(usize, u64, Box<(Delivery, Decision)>),
    Close(usize),
}

impl Action {
    /// Returns whether the call has no time limit.
    fn is_endless(&self) -> bool {
        matches!(
            self,
            Action::Reader
                | Action::ReaderOf(..)
                | Action::ClockReader
                | Action::Submit(..)
                | Action::SubmitTicket(..)
                | Action::Await(_)
                | Action::Write(..)
                | Action::Rejoin(..)
                | Action::Next(_)
                | Action::Close(_)
        )
    }
}

/// The host's state for one subscription name.
#[derive(Debug, Default)]
struct Name {
    is_live: bool,
    deleted: bool,
    overflowed: bool,
    /// The current stream and the offset of its next row.
    current: Option<(usize, u64)>,
    /// A gap was reported, so another stream may begin.
    gap: bool,
    /// Streams requested up to this point must deliver no more events.
    dead_before: u64,
    dead: Vec<usize>,
    /// This stream may deliver only its end event.
    cut_off: Option<usize>,
    /// The generation of its last event; the model's generations grow.
    last: u64,
    /// The generation it was first opened with.
    first: u64,
    subscription_id: Option<SubscriptionId>,
}

#[derive(Default)]
pub(crate) struct Host {
    prepared: Vec<Prepared>,
    calls: BTreeMap<CallId, Waiting>,
    next_call: u64,
    names: BTreeMap<String, Name>,
    domain: String,
    /// A transaction may have changed the effective domain.
    domain_unknown: bool,
    connected: bool,
    pub shut_down: bool,
    rows: u64,
    pub clocks: BTreeMap<String, Known>,
}

impl World {
    pub(crate) fn waits(&self, call: CallId) -> bool {
        self.host.calls.contains_key(&call)
    }

    pub(crate) fn any_waiting(&self, predicate: impl Fn(&Action) -> bool) -> bool {
        self.host.calls.values().any(|call| predicate(&call.action))
    }

    pub(crate) fn waiting_actions(&self) -> Vec<Action> {
        self.host
            .calls
            .values()
            .map(|call| call.action.clone())
            .collect()
    }

    /// Whether a call for the same is waiting.
    pub(crate) fn is_waiting(&self, action: &Action) -> bool {
        self.any_waiting(|other| match (other, action) {
            (Action::Open(_, one), Action::Open(_, two)) => one == two,
            (Action::Rejoin(one, first), Action::Rejoin(two, second)) => {
                one == two && first == second
            }
            (Action::Next(one), Action::Next(two)) => one == two,
            _ => false,
        })
    }

    /// Returns whether an attach of this clock may be in flight.
    pub(crate) fn runs_attach(&self, domain: &str) -> bool {
        self.host.prepared.iter().any(|prepared| {
            prepared.outcome.is_none()
                && (prepared.running > 0 || prepared.uncertain)
                && matches!(&prepared.kind, Kind::AttachClock(other) if other == domain)
        })
    }

    /// Returns whether a detach of this clock may be in flight.
    pub(crate) fn wants_detach(&self, domain: &str) -> bool {
        self.host.prepared.iter().any(|prepared| {
            prepared.outcome.is_none()
                && matches!(&prepared.kind, Kind::DetachClock(other) if other == domain)
        })
    }

    pub(crate) fn start(&mut self, action: Action) -> CallId {
        let call = CallId(self.host.next_call);
        self.host.next_call += 1;
        self.counts.calls += 1;
        self.host.calls.insert(
            call,
            Waiting {
                action: action.clone(),
                since: self.now,
                stopped: None,
            },
        );
        self.note(|| format!("{call:?} {action:?}"));
        let action = match action {
            Action::Connect => Call::Connect,
            Action::Execute(index) => {
                if std::mem::take(&mut self.host.prepared[index].had_no_effect) {
                    self.assert_no_effect(index);
                }
                let prepared = &mut self.host.prepared[index];
                prepared.running += 1;
                match &prepared.kind {
                    Kind::Create(name) if prepared.outcome.is_none() => {
                        self.host.names.get_mut(name).unwrap().deleted = false;
                    }
                    Kind::Delete(name) => self.watch.forget_subscription(name),
                    Kind::DetachClock(domain) => self.watch.disowned_clock(domain),
                    _ => {}
                }
                Call::Execute(prepared.id)
            }
            Action::Reader => Call::NextEvent,
            Action::ReaderOf(_, id) => Call::AwaitEvent(id, u64::MAX),
            Action::ClockReader => Call::NextClockEvent,
            Action::Suggest(input) => Call::Suggest {
                cursor: input.len() as u32,
                input,
                page_size: 10,
                continuation: None,
            },
            other => self.endpoint_call(&other),
        };
        if let Call::Submit(producer, _) | Call::SubmitTicket(producer, ..) = action {
            self.queue_submit(producer, call);
        }
        self.engine.call(self.time(), call, action);
        self.pump();
        call
    }

    pub(crate) fn connect(&mut self) {
        for name in NAMES {
            self.host.names.insert(name.into(), Name::default());
        }
        self.host.domain = "d0".into();
        self.start(Action::Connect);
    }

    fn prepare(&mut self, kind: Kind) -> usize {
        let serial = self.host.prepared.len();
        let query = match &kind {
            Kind::Command if self.rng.chance(50.0) => {
                format!(
                    "CREATE SCHEMA t{serial} (a I64);{}",
                    " ".repeat(SMALL_FRAME_BYTES)
                )
            }
            Kind::Command => format!("CREATE SCHEMA t{serial} (a I64);"),
            Kind::Read => "SHOW CLUSTER STATUS;".into(),
            Kind::Create(name) => format!("CREATE SUBSCRIPTION {name} TO r;"),
            Kind::Delete(name) => format!("DELETE SUBSCRIPTION {name};"),
            Kind::Use(domain) => format!("USE {domain};"),
            Kind::List => "LIST DOMAINS;".into(),
            Kind::AttachClock(_) => "ATTACH DOMAIN CLOCK;".into(),
            Kind::DetachClock(_) => "DETACH DOMAIN CLOCK;".into(),
            Kind::Begin => "BEGIN;".into(),
            Kind::Commit => "COMMIT;".into(),
            Kind::Revert => "REVERT;".into(),
            Kind::Upload => "UPLOAD RESOURCE r VERSION '/data';".into(),
            Kind::Backup => "BACKUP CLUSTER TO '/backup';".into(),
            Kind::Restore => "RESTORE CLUSTER FROM '/backup';".into(),
            Kind::Recovery(original) => self.host.prepared[*original].query.clone(),
        };
        let mut options = PrepareOptions::default();
        if let Kind::Recovery(original) = kind {
            let sent = self
                .watch
                .sent_command(&self.host.prepared[original].reference)
                .unwrap();
            options.reference = Some(sent.execution_reference.clone());
            options.domain.clone_from(&sent.domain);
        }
        let is_recovery = options.reference.is_some();
        let entropy = self.rng.entropy();
        let (id, reference) = self
            .engine
            .prepare(self.time(), &query, entropy, options)
            .unwrap();
        self.pump();
        assert!(
            is_recovery
                || self
                    .host
                    .prepared
                    .iter()
                    .all(|prepared| prepared.reference != reference),
            "a reference twice"
        );
        let is_moving = self.is_moving();
        self.note(|| format!("prepared {serial}: {} as {reference}", query.trim()));
        self.host.prepared.push(Prepared {
            id,
            reference,
            query,
            kind,
            domain: (!is_moving).then(|| self.host.domain.clone()),
            outcome: None,
            running: 0,
            uncertain: false,
            abandoned: false,
            had_no_effect: false,
        });
        serial
    }

    /// Returns whether the selected domain may have changed.
    fn is_moving(&self) -> bool {
        self.host.domain_unknown
            || self.host.prepared.iter().any(|prepared| {
                matches!(prepared.kind, Kind::Use(_) | Kind::Begin) && prepared.outcome.is_none()
            })
    }

    fn open_of(&self, name: &str, deletes: bool) -> bool {
        self.host.prepared.iter().any(|prepared| {
            prepared.outcome.is_none()
                && match &prepared.kind {
                    Kind::Create(other) => !deletes && other == name,
                    Kind::Delete(other) => deletes && other == name,
                    _ => false,
                }
        })
    }

    fn readers(&self) -> usize {
        let readers = self.host.calls.values();
        readers
            .filter(|call| matches!(call.action, Action::Reader))
            .count()
    }

    fn clock_readers(&self) -> usize {
        let readers = self.host.calls.values();
        readers
            .filter(|call| matches!(call.action, Action::ClockReader))
            .count()
    }

    /// Performs a random action.
    pub(crate) fn act(&mut self) {
        if !self.host.connected {
            return;
        }
        if self.mix.endpoints && self.rng.chance(50.0) {
            return self.work();
        }
        if self.mix.clocks && self.rng.chance(30.0) {
            return self.follow();
        }
        if self.mix.archives && self.rng.chance(25.0) {
            let kind = [Kind::Upload, Kind::Backup, Kind::Restore][self.rng.index(3)].clone();
            let index = self.prepare(kind);
            self.start(Action::Execute(index));
            return;
        }
        if self.rng.chance(5.0) {
            return self.recover();
        }
        if self.mix.transactions && self.rng.chance(4.0) {
            return self.abandon();
        }
        if self.mix.transactions && self.rng.chance(15.0) {
            let kind = match self.rng.within(0, 10) {
                0..=4 => Kind::Begin,
                5..=7 => Kind::Commit,
                _ => Kind::Revert,
            };
            let index = self.prepare(kind);
            self.start(Action::Execute(index));
            return;
        }
        match self.rng.within(0, 100) {
            0..=24 => {
                let index = self.prepare(Kind::Command);
                self.start(Action::Execute(index));
            }
            25..=29 => {
                let index = self.prepare(Kind::Read);
                self.start(Action::Execute(index));
            }
            30..=44 => {
                let name = NAMES[self.rng.index(3)];
                let tracked = self.host.names[name].is_live;
                if !tracked && !self.open_of(name, true) && !self.open_of(name, false) {
                    let index = self.prepare(Kind::Create(name.into()));
                    self.start(Action::Execute(index));
                } else if self.rng.chance(25.0) && !self.open_of(name, true) {
                    let index = self.prepare(Kind::Delete(name.into()));
                    self.start(Action::Execute(index));
                }
            }
            45..=59 => {
                let unfinished: Vec<usize> = (0..self.host.prepared.len())
                    .filter(|index| {
                        let prepared = &self.host.prepared[*index];
                        // A client-side statement would take effect again, like a new one.
                        let keeps_outcome = matches!(
                            prepared.kind,
                            Kind::Command | Kind::Read | Kind::Begin | Kind::Commit | Kind::Revert
                        );
                        prepared.outcome.is_none() || (self.rng.chance(5.0) && keeps_outcome)
                    })
                    .collect();
                if !unfinished.is_empty() {
                    let index = unfinished[self.rng.index(unfinished.len())];
                    self.start(Action::Execute(index));
                }
            }
            60..=72 => {
                let calls: Vec<CallId> = self.host.calls.keys().copied().collect();
                if !calls.is_empty() {
                    let call = calls[self.rng.index(calls.len())];
                    self.stop(call);
                }
            }
            73..=80 => {
                if self.readers() < 3 {
                    self.start(Action::Reader);
                }
            }
            81..=87 => self.read_alone(),
            88..=93 => {
                let input = format!("SH{}", self.rng.within(0, 1000));
                self.start(Action::Suggest(input));
            }
            94..=96 => {
                let domain = format!("d{}", self.rng.within(0, 2));
                let index = self.prepare(Kind::Use(domain));
                self.start(Action::Execute(index));
            }
            97..=98 => {
                let index = self.prepare(Kind::List);
                self.start(Action::Execute(index));
            }
            _ => {
                for _ in 0..self.rng.within(1, 90) {
                    self.start(Action::Suggest("many".into()));
                }
            }
        }
    }

    /// Recovers the outcome of a command that completed outside a transaction, by its reference.
    fn recover(&mut self) {
        let original = self.host.prepared.iter().rposition(|prepared| {
            let completed = |outcome: &Arc<Outcome>| {
                outcome.disposition == Disposition::Completed && outcome.admission.is_none()
            };
            prepared.kind == Kind::Command && prepared.outcome.as_ref().is_some_and(completed)
        });
        if let Some(original) = original {
            let index = self.prepare(Kind::Recovery(original));
            self.start(Action::Execute(index));
        }
    }

    pub(crate) fn is_running(&self, id: ExecutionId) -> bool {
        let mut prepared = self.host.prepared.iter();
        prepared.any(|prepared| prepared.id == id && prepared.running > 0)
    }

    /// Stops using the session, which is about to close by itself.
    pub(crate) fn expect_shutdown(&mut self) {
        self.host.shut_down = true;
        self.host.connected = false;
    }

    /// Returns the time by which a call must have ended (D-4, A-7).
    fn deadline(&self, call: &Waiting) -> u64 {
        let Action::Execute(index) = call.action else {
            return call.since + self.retry_timeout + SEC;
        };
        let prepared = &self.host.prepared[index];
        let Some(prepared_at) = self.archives.prepared_at.get(&prepared.id) else {
            return call.since + self.retry_timeout + SEC;
        };
        let download = match self.cluster.records.contains_key(&*prepared.reference) {
            true => self.archive_timeout.min(self.retry_timeout),
            false => 0,
        };
        call.since.max(*prepared_at) + self.archive_timeout + download + 2 * MAX_STEP
    }

    /// Checks that a definite failure means that the command had no effect, unless it is the
    /// command's recorded outcome, and that no other failure claims so (E-3, W-5).
    fn check_certainty(&mut self, index: usize, result: &Result<CallResult, Error>) {
        let prepared = &self.host.prepared[index];
        let (is_definite, message) = match result {
            Ok(CallResult::Outcome(outcome)) => {
                let is_recorded = outcome.message == format!("outcome of {}", prepared.reference);
                if outcome.disposition == Disposition::Completed || is_recorded {
                    return;
                }
                (true, &outcome.message)
            }
            Err(error) if error.message.contains("the backup completed") => {
                assert!(!self.cluster.records[&*prepared.reference].failed());
                assert_ne!(error.kind, ErrorKind::InvalidArgument, "{error:?}");
                return;
            }
            Err(error) => match error.kind {
                ErrorKind::Uncertain => (false, &error.message),
                ErrorKind::Cancelled | ErrorKind::Deadline => {
                    (!error.message.contains("may have happened"), &error.message)
                }
                _ => (true, &error.message),
            },
            Ok(other) => panic!("an execute ends with {other:?}"),
        };
        if is_definite {
            self.assert_no_effect(index);
            self.counts.definite_failures += 1;
            self.host.prepared[index].had_no_effect = self.host.prepared[index].running == 0;
        } else {
            let claims = [
                "nothing changed",
                "nothing happened",
                "nothing was sent",
                "no effect",
            ];
            assert!(
                !claims.iter().any(|claim| message.contains(claim)),
                "{message}"
            );
        }
    }

    fn assert_no_effect(&self, index: usize) {
        let reference = &*self.host.prepared[index].reference;
        let record = self.cluster.records.get(reference);
        assert!(
            record.is_none_or(|record| record.failed())
                && !self.archives.records.contains_key(reference),
            "{reference} had an effect, but was reported as failed"
        );
    }

    /// Performs a random action on a dedicated reader.
    fn read_alone(&mut self) {
        let name = NAMES[self.rng.index(3)];
        if !self.host.names[name].is_live {
            return;
        }
        let Some(id) = self.host.names[name].subscription_id else {
            // Drain earlier events first.
            loop {
                let call = self.start(Action::Reader);
                if self.waits(call) {
                    self.stop(call);
                    break;
                }
            }
            let now = self.time();
            let tracked = self.host.names.get_mut(name).unwrap();
            if tracked.is_live {
                tracked.subscription_id = self
                    .engine
                    .add_subscription_reader(now, name, tracked.first)
                    .ok();
                // One that overflowed is opened again for it.
                tracked.overflowed = false;
                self.pump();
            }
            return;
        };
        if self.rng.chance(15.0) && !self.open_of(name, true) && !self.open_of(name, false) {
            self.note(|| format!("{name} is closed"));
            self.forget(name);
            self.watch.forget_subscription(name);
            self.engine.close_subscription(self.time(), id);
            self.pump();
            self.counts.closed += 1;
        } else {
            self.start(Action::ReaderOf(name.into(), id));
        }
    }

    /// Expects no more events from this name's existing streams.
    fn forget(&mut self, name: &str) {
        let sent = self.sent;
        let tracked = self.host.names.get_mut(name).unwrap();
        tracked.is_live = false;
        tracked.deleted = true;
        tracked.overflowed = false;
        tracked.current = None;
        tracked.gap = true;
        tracked.dead_before = sent;
        tracked.subscription_id = None;
    }

    fn abandon(&mut self) {
        let begins: Vec<usize> = (0..self.host.prepared.len())
            .filter(|index| self.host.prepared[*index].kind == Kind::Begin)
            .collect();
        if !begins.is_empty() {
            let index = begins[self.rng.index(begins.len())];
            let begin = &mut self.host.prepared[index];
            begin.abandoned = true;
            let (id, entropy) = (begin.id, self.rng.entropy());
            self.note(|| format!("abandoned {index}"));
            self.engine.abandon_transaction(self.time(), id, entropy);
            self.pump();
        }
    }

    /// Whether the host abandoned this transaction.
    pub(crate) fn is_abandoned(&self, transaction: &str) -> bool {
        self.host.prepared.iter().any(|begin| {
            let record = self.cluster.records.get(&*begin.reference);
            begin.abandoned
                && record
                    .is_some_and(|other| other.begun_transaction.as_deref() == Some(transaction))
        })
    }

    /// A second COMMIT or REVERT aliases one whose outcome is unknown (E-3).
    fn adopt(&mut self, index: usize, reference: Option<&str>) {
        let prepared = &self.host.prepared[index];
        let Some(reference) = reference.filter(|other| **other != *prepared.reference) else {
            return;
        };
        let sent_query = &self.watch.sent_command(reference).unwrap().query;
        assert_eq!(*sent_query, prepared.query);
        let prepared = &mut self.host.prepared[index];
        prepared.reference = Arc::from(reference);
        prepared.domain = None;
    }

    /// Performs a random clock action.
    fn follow(&mut self) {
        if self.rng.chance(60.0) {
            if self.clock_readers() < 2 {
                self.start(Action::ClockReader);
            }
            return;
        }
        if self.is_moving() {
            return;
        }
        let domain = self.host.domain.clone();
        let kind = if self.rng.chance(65.0) {
            Kind::AttachClock(domain)
        } else {
            Kind::DetachClock(domain)
        };
        let index = self.prepare(kind);
        self.start(Action::Execute(index));
    }

    fn stop(&mut self, call: CallId) {
        if matches!(self.host.calls[&call].action, Action::Connect) {
            return;
        }
        let reason = if self.rng.chance(50.0) {
            Stop::Cancelled
        } else {
            Stop::Deadline
        };
        self.note(|| format!("{call:?} stops: {reason:?}"));
        self.host.calls.get_mut(&call).unwrap().stopped = Some(reason);
        self.counts.stopped += 1;
        self.engine.stop(self.time(), call, reason);
        self.pump();
        assert!(
            !self.host.calls.contains_key(&call),
            "{call:?} is still pending after being stopped"
        );
    }

    /// Checks a completed call.
    pub(crate) fn done(&mut self, call: CallId, result: Result<CallResult, Error>) {
        self.note(|| match &result {
            Ok(CallResult::Event(event)) => {
                let action = format!("{:?}", event.kind);
                let excerpt: String = action.chars().take(60).collect();
                format!(
                    "{call:?} event {} {} {excerpt}",
                    event.name, event.generation
                )
            }
            other => format!("{call:?} is over: {other:?}"),
        });
        let pending_call = self
            .host
            .calls
            .remove(&call)
            .unwrap_or_else(|| panic!("{call:?} answered twice, or never made"));
        if matches!(
            pending_call.action,
            Action::Submit(..) | Action::SubmitTicket(..)
        ) {
            self.dequeue_submit(call, result.is_ok());
        }
        if let Err(error) = &result {
            assert!(!error.message.is_empty() && !error.message.contains('\n'));
            let is_online = self.engine.connection().0 == Connection::Online;
            let claims_outage = error.message.contains("no server is reachable");
            assert!(!(is_online && claims_outage), "online, yet {error:?}");
        }
        if !pending_call.action.is_endless() {
            let deadline = self.deadline(&pending_call);
            assert!(
                self.now <= deadline,
                "{pending_call:?} outlasted {deadline} (D-4)"
            );
        }
        if let Some(reason) = pending_call.stopped {
            let error = result.as_ref().expect_err("a stopped call fails");
            let kind = match reason {
                Stop::Cancelled => ErrorKind::Cancelled,
                Stop::Deadline => ErrorKind::Deadline,
            };
            assert_eq!(error.kind, kind, "{pending_call:?}");
        }
        match (pending_call.action, result) {
            (Action::Connect, Ok(CallResult::Connected)) => self.host.connected = true,
            (Action::Connect, Err(error)) => {
                assert_eq!(error.kind, ErrorKind::Connect, "{error:?}");
            }
            (Action::Execute(index), result) => {
                self.host.prepared[index].running -= 1;
                if matches!(self.host.prepared[index].kind, Kind::Commit | Kind::Revert) {
                    match &result {
                        Ok(CallResult::Outcome(outcome)) => {
                            self.adopt(index, outcome.reference.as_deref())
                        }
                        Err(error) => self.adopt(index, error.reference.as_deref()),
                        Ok(_) => {}
                    }
                }
                self.check_certainty(index, &result);
                match result {
                    Ok(CallResult::Outcome(outcome)) => self.outcome(index, outcome),
                    Err(error) => self.failure(index, error, pending_call.stopped.is_some()),
                    other => panic!("an execute ends with {other:?}"),
                }
            }
            (Action::Suggest(input), Ok(CallResult::Suggestions(page))) => {
                assert_eq!(page.suggestions.len(), 1);
                assert_eq!(
                    page.suggestions[0].value,
                    format!("{input}!"),
                    "another request's answer (C-3)"
                );
            }
            (Action::Suggest(_), Err(error)) => assert!(
                pending_call.stopped.is_some()
                    || self.host.shut_down
                    || matches!(
                        error.kind,
                        ErrorKind::Connect | ErrorKind::Transport | ErrorKind::Protocol
                    ),
                "{error:?}"
            ),
            (Action::Reader, Ok(CallResult::Event(event))) => {
                let subscription_id = self.host.names[&*event.name].subscription_id;
                assert!(subscription_id.is_none(), "{event:?} is for its own reader");
                self.event(event);
            }
            (Action::ReaderOf(name, id), Ok(CallResult::Readable)) => {
                for event in self.engine.take_events(self.time(), id, 1) {
                    assert_eq!(*event.name, *name);
                    self.event(event);
                }
            }
            (Action::ReaderOf(name, id), Ok(CallResult::EndOfStream)) => {
                let is_known = self.host.names[&name].subscription_id == Some(id);
                assert!(!is_known || self.open_of(&name, true), "{name} is over");
            }
            (Action::Reader | Action::ReaderOf(..), Err(error)) => {
                assert!(
                    pending_call.stopped.is_some() || self.host.shut_down,
                    "next_event fails with {error:?}"
                );
            }
            (Action::ClockReader, Ok(CallResult::ClockEvent(event))) => self.clock_event(event),
            (Action::ClockReader, Err(error)) => {
                assert!(
                    pending_call.stopped.is_some() || self.host.shut_down,
                    "next_clock_event fails with {error:?}"
                );
            }
            (action, result) => self.endpoint_done(action, result, pending_call.stopped.is_some()),
        }
    }

    /// Compares a command's outcome with the cluster's record.
    fn command_outcome(&mut self, index: usize, outcome: &Outcome, first: bool) {
        let prepared = &self.host.prepared[index];
        let reference = prepared.reference.to_string();
        let Some(sent_command) = self.watch.sent_command(&reference) else {
            // The transaction is lost and the host has not acknowledged it.
            assert!(outcome.decided_locally && self.mix.transactions);
            assert_ne!(outcome.disposition, Disposition::Completed);
            return;
        };
        if outcome.decided_locally && prepared.abandoned {
            // Every attempt at this BEGIN was refused.
            assert_eq!(outcome.disposition, Disposition::Failed);
            return self.assert_no_effect(index);
        }
        assert!(!outcome.decided_locally);
        assert_eq!(outcome.reference.as_deref(), Some(&*reference));
        assert_eq!(sent_command.query, prepared.query);
        if let Some(domain) = &prepared.domain {
            assert_eq!(sent_command.domain.as_ref(), Some(domain), "(L-1)");
        }
        if let Disposition::ExecutionReferenceConflict
        | Disposition::TransactionTakenOver
        | Disposition::PreviewStale = outcome.disposition
        {
            assert!(sent_command.expected_transaction_position.is_some() || self.mix.transactions);
            self.counts.refused_commands += 1;
            // Asked about again, a command that never happened may have failed for good since.
            let record = self.cluster.records.get(&reference);
            assert!(record.is_none_or(|record| record.failed()));
            return;
        }
        let record = &self.cluster.records[&reference];
        assert!(record.effects <= 1);
        assert_eq!(outcome.message, record.outcome().message);
        assert_eq!(
            outcome.disposition == Disposition::Failed,
            record.failed(),
            "{outcome:?}"
        );
        assert_eq!(outcome.admission, record.outcome().transaction_admission);
        if outcome.origin == Some(nervix_wire::types::OutcomeOrigin::Recovered) {
            self.counts.recovered += 1;
        }
        match (
            &outcome.admission,
            &self.watch.original_transaction[&reference],
        ) {
            (Some(admission), Some(transaction)) => {
                let operations = &self.cluster.transactions[transaction].operations;
                assert_eq!(operations[admission.operation as usize - 1], reference);
                self.counts.appended += 1;
            }
            (Some(_), None) => panic!("an append outside a transaction"),
            _ if sent_command.expected_transaction_position.is_none() && !record.failed() => {
                assert_eq!(record.effects, 1, "completed without an effect");
            }
            _ => {}
        }
        if first && prepared.kind == Kind::Begin {
            self.host.domain_unknown |= prepared.uncertain;
            if let Some(TransactionStatus {
                state: TransactionState::TransactionOpen,
                domain,
                ..
            }) = &outcome.transaction
            {
                // The transaction's domain applies until its end is reported.
                self.host.domain_unknown |= self.host.domain != *domain;
                self.counts.begun += 1;
            }
        }
        if self.host.prepared[index].kind == Kind::Commit
            && outcome.disposition == Disposition::Completed
        {
            self.counts.committed += 1;
        }
    }

    fn outcome(&mut self, index: usize, outcome: Arc<Outcome>) {
        let prepared = &mut self.host.prepared[index];
        let first = prepared.outcome.is_none();
        if let Some(before) = &prepared.outcome {
            assert_eq!(before, &outcome, "another outcome than before (B-1)");
        }
        prepared.outcome = Some(Arc::clone(&outcome));
        self.counts.outcomes += 1;
        let reference = prepared.reference.to_string();
        let kind = prepared.kind.clone();
        if kind == Kind::Upload && outcome.disposition == Disposition::OutcomeUnknown {
            assert!(self.archives.records.contains_key(&reference), "(U-4)");
            return;
        }
        let terminal = match outcome.disposition {
            Disposition::Completed | Disposition::Failed => true,
            Disposition::ExecutionReferenceConflict
            | Disposition::TransactionTakenOver
            | Disposition::PreviewStale => self.mix.transactions,
            _ => false,
        };
        assert!(terminal, "no terminal disposition: {outcome:?} (E-6)");
        match kind {
            Kind::Command | Kind::Begin | Kind::Commit | Kind::Revert => {
                self.command_outcome(index, &outcome, first);
            }
            Kind::Backup => {
                self.command_outcome(index, &outcome, first);
                let completed = outcome.disposition == Disposition::Completed;
                assert_eq!(completed, self.archives.saved.contains(&reference), "(A-1)");
            }
            Kind::Upload | Kind::Restore => {
                let completed = outcome.disposition == Disposition::Completed;
                assert_eq!(
                    completed,
                    self.archives.records.get(&reference) == Some(&true)
                );
            }
            Kind::Recovery(_) => assert_eq!(outcome.disposition, Disposition::Completed, "(E-3)"),
            Kind::AttachClock(domain) => {
                let is_uncertain = self.host.prepared[index].uncertain;
                let follows = self.engine.domain_clock(&domain).is_some();
                if first && outcome.disposition == Disposition::Completed {
                    assert!(
                        follows || is_uncertain,
                        "attached, and no clock to read (B-11)"
                    );
                }
                // An abandoned attach may have attached it already (B-11).
                let is_known = self.host.clocks.contains_key(&domain);
                let completed = outcome.disposition == Disposition::Completed;
                if first && follows && (completed || !is_known) {
                    self.attached(&domain);
                }
            }
            Kind::DetachClock(domain) => {
                // A late outcome does not apply to a clock attached since.
                let is_uncertain = self.host.prepared[index].uncertain;
                let follows = self.engine.domain_clock(&domain).is_some();
                if first
                    && outcome.disposition == Disposition::Completed
                    && !follows
                    && !is_uncertain
                {
                    self.host.clocks.remove(&domain);
                    self.watch.disowned_clock(&domain);
                }
            }
            Kind::Read => assert_eq!(outcome.message, format!("outcome of {reference}")),
            Kind::Create(name) => {
                let Some(opened) = &outcome.subscription else {
                    assert_ne!(outcome.disposition, Disposition::Completed);
                    return;
                };
                assert_eq!(outcome.disposition, Disposition::Completed);
                assert_eq!(*opened.name, *name);
                assert_eq!(*opened.schema, crate::common::frames::numbers());
                let stream = self.cluster.by_generation[&(name.clone(), opened.generation)];
                let order = self.stream_order(stream);
                let is_deleting = self.open_of(&name, true);
                let tracked = self.host.names.get_mut(&name).unwrap();
                if first && order > tracked.dead_before {
                    tracked.is_live = true;
                    tracked.first = opened.generation;
                    if !is_deleting && order > self.ended.get(&name).copied().unwrap_or(0) {
                        self.watch.live_names.insert(name);
                    }
                }
            }
            Kind::Delete(name) => {
                if first && outcome.disposition == Disposition::Completed {
                    let is_recreating =
                        self.host.prepared.iter().any(|other| {
                            other.running > 0 && other.kind == Kind::Create(name.clone())
                        });
                    self.forget(&name);
                    self.host.names.get_mut(&name).unwrap().deleted = !is_recreating;
                }
            }
            Kind::Use(domain) => {
                assert!(outcome.decided_locally);
                let completed = outcome.disposition == Disposition::Completed;
                assert!(completed || self.mix.transactions);
                if first && completed {
                    self.host.domain = domain;
                    self.host.domain_unknown = self.host.prepared[index].uncertain;
                }
            }
            Kind::List => {
                assert_eq!(outcome.disposition, Disposition::Completed);
                assert_eq!(outcome.message.lines().count(), 2, "{outcome:?}");
            }
        }
    }

    fn failure(&mut self, index: usize, error: Error, stopped: bool) {
        let prepared = &mut self.host.prepared[index];
        assert_eq!(
            error.reference.as_deref(),
            Some(&*prepared.reference),
            "every failure of an execute names its reference"
        );
        prepared.uncertain = true;
        if stopped {
            return;
        }
        if self.host.shut_down {
            return;
        }
        let is_sent = self.watch.sent_command(&prepared.reference).is_some();
        match &prepared.kind {
            // Their errors are checked against the cluster's records.
            Kind::Upload | Kind::Backup | Kind::Restore => {}
            // The other of the two may have ended the transaction.
            Kind::Commit | Kind::Revert if error.kind == ErrorKind::InvalidArgument => {
                assert!(!is_sent, "{error:?}");
            }
            Kind::Command if error.kind == ErrorKind::InvalidArgument => {
                assert!(prepared.query.len() > SMALL_FRAME_BYTES, "{error:?}");
            }
            Kind::Command | Kind::Read | Kind::Begin | Kind::Commit | Kind::Revert if is_sent => {
                assert_eq!(error.kind, ErrorKind::Uncertain, "{error:?} (D-4)");
                assert!(error.message.contains(&*prepared.reference), "{error:?}");
                self.counts.uncertain += 1;
            }
            Kind::Command
            | Kind::Read
            | Kind::Use(_)
            | Kind::Begin
            | Kind::Commit
            | Kind::Revert => assert!(
                matches!(
                    error.kind,
                    ErrorKind::Connect | ErrorKind::Transport | ErrorKind::Protocol
                ),
                "never sent, yet {error:?}"
            ),
            // Its frame may have ended the call (T-6).
            _ if error.kind == ErrorKind::Rejected => {
                assert!(error.message.contains("INTERNAL"), "{error:?}");
            }
            _ => assert!(
                matches!(
                    error.kind,
                    ErrorKind::Uncertain
                        | ErrorKind::Connect
                        | ErrorKind::Transport
                        | ErrorKind::Protocol
                ),
                "{error:?}"
            ),
        }
    }

    fn stream_order(&self, stream: usize) -> u64 {
        let stream = &self.cluster.streams[stream];
        self.order[&(stream.conn, stream.request_id)]
    }

    fn event(&mut self, event: Event) {
        self.counts.events += 1;
        let name = event.name.to_string();
        let stream = self
            .cluster
            .by_generation
            .get(&(name.clone(), event.generation))
            .copied();
        let order = stream.map(|stream| self.stream_order(stream));
        let tracked = self.host.names.get_mut(&name).unwrap();
        assert!(!tracked.deleted, "{event:?} after the deletion (S-6)");
        assert!(
            event.generation >= tracked.last,
            "{event:?} after one of generation {}",
            tracked.last
        );
        tracked.last = event.generation;
        let carries = |tracked: &mut Name, count: u64| {
            let stream = stream.expect("a generation of the server");
            assert!(
                order.unwrap() > tracked.dead_before
                    && !tracked.dead.contains(&stream)
                    && tracked.cut_off != Some(stream),
                "something of a generation that is over (S-4, S-6)"
            );
            let offset = match tracked.current {
                Some((current, offset)) if current == stream => offset,
                None => 0,
                Some(_) => {
                    assert!(
                        tracked.gap,
                        "two generations without a gap between them (S-7)"
                    );
                    0
                }
            };
            tracked.gap = false;
            tracked.current = Some((stream, offset + count));
            (stream as u64, offset)
        };
        match event.kind {
            EventKind::Rows(rows) => {
                let count = rows.row_count() as u64;
                let (stream, first) = carries(tracked, count);
                for row in 0..rows.row_count() {
                    let cell = |column| match rows.cell(Part::Rows, row, column) {
                        Some(CellRef::U64(value)) => value,
                        other => panic!("{other:?}"),
                    };
                    assert_eq!(cell(0), stream, "rows of another generation (S-3)");
                    assert_eq!(cell(1), first + row as u64, "rows lost or moved (S-5)");
                }
                self.host.rows += count;
            }
            EventKind::DeliveryLost { rows } | EventKind::RowsSkipped { rows, .. } => {
                carries(tracked, rows);
            }
            EventKind::Ended { .. } if stream.is_some() && tracked.cut_off == stream => {
                tracked.dead.extend(stream);
                tracked.dead_before = tracked.dead_before.max(order.unwrap());
                tracked.is_live = false;
                tracked.overflowed = false;
                tracked.subscription_id = None;
                self.counts.endings += 1;
            }
            EventKind::Ended { .. } => {
                let (stream, offset) = carries(tracked, 0);
                let stream = stream as usize;
                assert_eq!(
                    offset, self.cluster.streams[stream].offset,
                    "ended before its rows were handed out (S-4)"
                );
                tracked.dead.push(stream);
                tracked.dead_before = tracked.dead_before.max(order.unwrap());
                tracked.is_live = false;
                tracked.gap = true;
                tracked.subscription_id = None;
                self.counts.endings += 1;
            }
            EventKind::Interrupted { .. } => {
                tracked.dead.extend(stream);
                tracked.gap = true;
                tracked.overflowed = false;
                self.counts.interruptions += 1;
            }
            EventKind::Overflow { dropped } => {
                assert!(dropped > 0);
                tracked.cut_off = Some(stream.expect("a generation of the server"));
                tracked.gap = true;
                // Read by itself, it is opened again.
                tracked.overflowed = tracked.subscription_id.is_none();
                self.counts.overflows += 1;
            }
            EventKind::RestorationFailed { .. } => {
                tracked.gap = true;
                self.counts.refused_restorations += 1;
            }
        }
    }

    /// Without faults, reads every event that comes within a time.
    pub(crate) fn read_for(&mut self, time: u64) {
        let end = self.now + time;
        while self.now < end {
            while self.readers() < 1 {
                self.start(Action::Reader);
            }
            for name in NAMES {
                if let Some(id) = self.host.names[name].subscription_id {
                    let reads =
                        |action: &Action| matches!(action, Action::ReaderOf(_, one) if *one == id);
                    if !self.any_waiting(reads) {
                        self.start(Action::ReaderOf(name.into(), id));
                    }
                }
            }
            while self.mix.clocks && self.clock_readers() < 1 {
                self.start(Action::ClockReader);
            }
            let step = (self.now + SEC / 2).min(end);
            self.until(step);
        }
    }

    /// Leaves whatever transaction is held.
    fn revert(&mut self) {
        let revert = self.prepare(Kind::Revert);
        for _ in 0..3 {
            if self.host.prepared[revert].outcome.is_none() {
                self.start(Action::Execute(revert));
                self.read_for(4 * SEC);
            }
        }
    }

    /// Runs a new command, which must complete within one call and take effect once.
    pub(crate) fn complete_command(&mut self) {
        let index = self.prepare(Kind::Command);
        let call = self.start(Action::Execute(index));
        while self.waits(call) {
            self.until(self.now + SEC / 10);
        }
        let prepared = &self.host.prepared[index];
        assert!(prepared.outcome.is_some(), "{call:?} did not finish");
        let record = &self.cluster.records[&*prepared.reference];
        assert_eq!(record.effects, 1);
    }

    /// Retries every command until it has an outcome.
    fn finish_commands(&mut self) {
        for index in 0..self.host.prepared.len() {
            if self.host.prepared[index].outcome.is_none() {
                if self.mix.transactions {
                    // Any open transaction belongs to another command.
                    self.revert();
                }
                // A slow command may need several calls.
                for _ in 0..3 {
                    if self.host.prepared[index].outcome.is_none() {
                        self.start(Action::Execute(index));
                        self.read_for(4 * SEC);
                    }
                }
            }
        }
    }

    /// Checks, after faults stop, that all work completes and all resources are restored.
    pub(crate) fn settle(&mut self) {
        let time_limit =
            2 * self.request_timeout + self.retry_timeout.max(2 * self.archive_timeout) + 15 * SEC;
        if !self.host.connected {
            // A failed connect leaves no session to check.
            self.until(self.now + time_limit);
            // A wait on an empty group outlives the session, and ends when the group is closed.
            if self.ledger.is_some() {
                self.close_group();
            }
            self.finish();
            return;
        }
        self.read_for(time_limit);
        for domain in crate::clocks::DOMAINS {
            self.cluster.clocks.get_mut(domain).unwrap().exists = true;
        }
        self.set_running("d0", true);
        // A command blocked by an abandoned BEGIN needs a second pass.
        for _ in 0..2 {
            self.finish_commands();
        }
        // Commands of an orphaned transaction resolve once it expires.
        self.cluster.expire_transactions();
        self.finish_commands();
        if self.mix.transactions {
            self.revert();
        }
        self.read_for(time_limit + 120 * SEC);
        // Endpoints keep the connections open that the session has left.
        for (conn, session) in &self.cluster.sessions {
            let is_live = |stream: &usize| !self.cluster.streams[*stream].ended;
            let holds_any = session.subs.values().any(is_live) || !session.clocks.is_empty();
            assert!(
                !(holds_any && self.watch.is_replaced(*conn)),
                "{conn:?} holds what the client has forgotten: {:?} {:?}",
                session.subs,
                session.clocks
            );
        }
        if self.mix.endpoints {
            self.settle_endpoints();
        }
        if self.mix.clocks {
            self.settle_clocks();
        }
        for (index, prepared) in self.host.prepared.iter().enumerate() {
            assert!(
                prepared.outcome.is_some(),
                "{index} never ended: {}",
                prepared.query
            );
            if let (Kind::Command, Some(record)) = (
                &prepared.kind,
                self.cluster.records.get(&*prepared.reference),
            ) {
                let original_transaction = &self.watch.original_transaction[&*prepared.reference];
                let outcome = prepared.outcome.as_ref().unwrap();
                let effects = match original_transaction {
                    None if self.mix.transactions => record.effects.min(1),
                    None => 1,
                    Some(transaction) => {
                        let transaction = &self.cluster.transactions[transaction];
                        let committed = transaction.state == TransactionState::TransactionCommitted;
                        u32::from(committed && outcome.admission.is_some())
                    }
                };
                assert_eq!(record.effects, effects, "{}", prepared.query);
            }
        }
        let tracked: Vec<(String, usize)> = self
            .cluster
            .sessions
            .values()
            .flat_map(|session| session.subs.iter())
            .filter(|(_, stream)| !self.cluster.streams[**stream].ended)
            .map(|(name, stream)| (name.clone(), *stream))
            .collect();
        for (id, transaction) in &self.cluster.transactions {
            assert!(
                !transaction.is_held() || !self.is_abandoned(id),
                "{id} was abandoned, and the session still holds it"
            );
        }
        assert!(
            self.cluster.sessions.len() <= 1,
            "more sessions than one: {:?}",
            self.cluster.sessions.keys()
        );
        for (name, name_state) in &self.host.names {
            let is_tracked = tracked.iter().any(|(other, _)| other == name);
            assert_eq!(
                is_tracked,
                name_state.is_live && !name_state.overflowed,
                "{name} on the server, against {name_state:?} (S-7)"
            );
        }
        let before = self.host.rows;
        for (name, stream) in &tracked {
            let stream_of = &mut self.cluster.streams[*stream];
            let offset = stream_of.offset;
            stream_of.offset += 1;
            let frame = crate::common::frames::rows(
                name,
                stream_of.generation,
                *stream as u64,
                offset..offset + 1,
            );
            let conn = stream_of.conn;
            self.put(conn, frame);
        }
        self.read_for(3 * SEC);
        assert_eq!(
            self.host.rows,
            before + tracked.len() as u64,
            "rows that never came"
        );
        self.finish();
    }

    fn finish(&mut self) {
        let waiting: Vec<_> = self
            .host
            .calls
            .values()
            .filter(|call| {
                !matches!(
                    call.action,
                    Action::Reader | Action::ReaderOf(..) | Action::ClockReader
                )
            })
            .collect();
        assert!(waiting.is_empty(), "never answered: {waiting:?}");
        self.host.shut_down = true;
        self.engine.shut_down();
        self.pump();
        assert!(
            self.host.calls.is_empty(),
            "the end leaves calls waiting: {:?}",
            self.host.calls
        );
        let open = self
            .watch
            .conns
            .values()
            .filter(|conn| !conn.is_ended)
            .count();
        assert_eq!(open, 0, "the end leaves connections open");
        assert_eq!(self.engine.next_wakeup(), None, "the end leaves a wake-up");
    }
}
