//! Accounts for submitted batches on the host's behalf (P-7, B-14).
//!
//! A batch in a ledger returns its credit as soon as its outcome arrives. The outcome goes to the
//! batch's ticket, where any number of callers can read it. A failure also stays in the ledger
//! until the host has seen it, unless the batch belongs to a group, whose owner collects it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::api::{
    CallId, CallResult, Error, ErrorKind, SubmissionOutcome, SubmissionResult, Uncertainty,
};
use crate::context::Context;
use crate::log::SessionLog;
use crate::time::{Instant, Wakeup};

/// The failed batches that a report lists. Further ones are only counted.
const MAX_LISTED: usize = 100;
/// How long the host has to read a failure before it is logged.
const WARNING_DELAY: Duration = Duration::from_secs(1);
/// The shortest time between two warnings about one ledger.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Identifies a ledger. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LedgerId(pub u64);

/// Identifies a group. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupId(pub u64);

/// Identifies a flush. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlushId(pub u64);

/// A ledger condition that a call can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Awaited {
    /// The outcome of the batch with this identity.
    Outcome(u64),
    /// A finished batch in the group, or its close.
    Group(GroupId),
    /// The outcomes of all batches that were submitted before the flush began.
    Flush(FlushId),
}

/// Rows or batches, by result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub completed: u64,
    pub not_admitted: u64,
    pub failed: u64,
    pub unknown: u64,
}

impl Counts {
    pub fn total(&self) -> u64 {
        let counts = [self.completed, self.not_admitted, self.failed, self.unknown];
        counts.into_iter().fold(0, u64::saturating_add)
    }

    pub(crate) fn add(&mut self, result: SubmissionResult, amount: u64) {
        let count = self.of(result);
        *count = count.saturating_add(amount);
    }

    fn of(&mut self, result: SubmissionResult) -> &mut u64 {
        match result {
            SubmissionResult::Completed => &mut self.completed,
            SubmissionResult::NotAdmitted(_) => &mut self.not_admitted,
            SubmissionResult::ProcessingFailed(_) => &mut self.failed,
            SubmissionResult::OutcomeUnknown(_) => &mut self.unknown,
        }
    }
}

/// A batch's place in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    pub group: GroupId,
    /// The host's number for the batch.
    pub tag: u64,
    pub rows: u64,
}

/// One batch, shared with the host, which reads it without the engine's lock. It exists before the
/// submit, so an interrupted host can always tell whether the batch was submitted.
#[derive(Debug)]
pub struct Ticket {
    ledger: LedgerId,
    member: Option<Member>,
    identity: OnceLock<u64>,
    outcome: OnceLock<SubmissionOutcome>,
    /// Its number among the ledger's failures. Zero if it is not one, or was dismissed.
    failure: AtomicU64,
}

impl Ticket {
    pub fn new(ledger: LedgerId, member: Option<Member>) -> Arc<Self> {
        Arc::new(Self {
            ledger,
            member,
            identity: OnceLock::new(),
            outcome: OnceLock::new(),
            failure: AtomicU64::new(0),
        })
    }

    /// Returns the batch's number in its ledger, counted from 1, once it is submitted.
    pub fn identity(&self) -> Option<u64> {
        self.identity.get().copied()
    }

    pub fn outcome(&self) -> Option<&SubmissionOutcome> {
        self.outcome.get()
    }

    pub(crate) fn is_in(&self, group: GroupId) -> bool {
        self.member.is_some_and(|member| member.group == group)
    }
}

/// Failed batches.
#[derive(Debug, Clone, Default)]
pub struct Failures {
    counts: Counts,
    listed: BTreeMap<u64, Arc<Ticket>>,
    latest: Option<Arc<Ticket>>,
}

impl Failures {
    pub fn count(&self) -> u64 {
        self.counts.total()
    }

    /// Returns the first failures, ordered by identity. There is one if `count` is not zero.
    pub fn listed(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        let only_counted = self.listed.is_empty() && self.count() > 0;
        let example = self.latest.iter().filter(move |_| only_counted);
        self.listed.values().chain(example)
    }

    fn add(&mut self, identity: u64, ticket: &Arc<Ticket>, result: SubmissionResult) {
        self.counts.add(result, 1);
        if self.listed.len() < MAX_LISTED {
            self.listed.insert(identity, Arc::clone(ticket));
        }
        self.latest = Some(Arc::clone(ticket));
    }

    fn remove(&mut self, identity: u64, result: SubmissionResult) {
        let count = self.counts.of(result);
        *count = count.saturating_sub(1);
        self.listed.remove(&identity);
    }
}

#[derive(Debug)]
struct InFlight {
    ticket: Arc<Ticket>,
    /// The host accounts for a failure itself.
    dismissed: bool,
}

#[derive(Debug, Default)]
struct Group {
    in_flight: BTreeSet<u64>,
    /// The tags of the finished batches that the host has not taken, in the order they finished.
    finished: VecDeque<u64>,
    rows: Counts,
    closed: bool,
}

/// Each flush has its own copy of the failures, so that one cannot hide them from another.
#[derive(Debug)]
struct Flush {
    /// The identity of the last batch that it waits for.
    last: u64,
    failures: Failures,
    /// The ledger's last failure when the host read the flush. `failures` then has the later ones.
    read_at: Option<u64>,
}

#[derive(Debug, Default)]
struct Ledger {
    /// The producer's name, for the log.
    name: String,
    last_identity: u64,
    in_flight: BTreeMap<u64, InFlight>,
    /// Failures are numbered from 1.
    last_failure: u64,
    last_reported: u64,
    /// The failures after `last_reported` that were not dismissed.
    unreported: Failures,
    warn_at: Option<Instant>,
    quiet_until: Instant,
    groups: BTreeMap<GroupId, Group>,
    flushes: BTreeMap<FlushId, Flush>,
    waiting: BTreeSet<(Awaited, CallId)>,
}

impl Ledger {
    fn is_ready(&self, awaited: Awaited) -> bool {
        match awaited {
            Awaited::Outcome(identity) => !self.in_flight.contains_key(&identity),
            Awaited::Group(id) => {
                let group = self.groups.get(&id);
                group.is_none_or(|group| group.closed || !group.finished.is_empty())
            }
            Awaited::Flush(id) => {
                let oldest = self.in_flight.keys().next();
                let waits = self.flushes.get(&id).zip(oldest);
                waits.is_none_or(|(flush, oldest)| *oldest > flush.last)
            }
        }
    }

    /// Completes the calls from `first` on, up to one that is not ready.
    fn wake(&mut self, cx: &mut Context, first: Awaited) {
        while let Some(&(awaited, call)) = self.waiting.range((first, CallId(0))..).next() {
            if !self.is_ready(awaited) {
                break;
            }
            self.waiting.remove(&(awaited, call));
            cx.finish(call, Ok(CallResult::Ready));
        }
    }

    fn resolve(&mut self, cx: &mut Context, identity: u64, outcome: SubmissionOutcome) {
        let Some(InFlight { ticket, dismissed }) = self.in_flight.remove(&identity) else {
            return;
        };
        let result = outcome.result;
        ticket.outcome.get_or_init(|| outcome);
        if let Some(member) = ticket.member {
            if let Some(group) = self.groups.get_mut(&member.group) {
                group.in_flight.remove(&identity);
                group.finished.push_back(member.tag);
                group.rows.add(result, member.rows);
            }
            self.wake(cx, Awaited::Group(member.group));
        } else if result != SubmissionResult::Completed && !dismissed {
            self.last_failure = self.last_failure.saturating_add(1);
            ticket.failure.store(self.last_failure, Ordering::Relaxed);
            self.unreported.add(identity, &ticket, result);
            for flush in self.flushes.values_mut() {
                flush.failures.add(identity, &ticket, result);
            }
            let due = (cx.now + WARNING_DELAY).max(self.quiet_until);
            self.warn_at.get_or_insert(due);
        }
        self.wake(cx, Awaited::Outcome(identity));
        // Flushes finish in the order in which they began.
        self.wake(cx, Awaited::Flush(FlushId(0)));
    }

    fn dismiss(&mut self, ticket: &Ticket) {
        let Some(identity) = ticket.identity() else {
            return;
        };
        if let Some(batch) = self.in_flight.get_mut(&identity) {
            batch.dismissed = true;
        }
        let number = ticket.failure.swap(0, Ordering::Relaxed);
        let (1.., Some(outcome)) = (number, ticket.outcome()) else {
            return;
        };
        if number > self.last_reported {
            self.unreported.remove(identity, outcome.result);
        }
        for flush in self.flushes.values_mut() {
            // A flush still reports the batches that it waited for.
            let is_later = match flush.read_at {
                None => identity > flush.last,
                Some(read_at) => number > read_at,
            };
            if is_later {
                flush.failures.remove(identity, outcome.result);
            }
        }
        if self.unreported.count() == 0 {
            self.warn_at = None;
        }
    }

    fn warn(&mut self, log: &mut SessionLog, event: &str, in_flight: u64) {
        self.warn_at = None;
        let mut counts = self.unreported.counts;
        counts.unknown = counts.unknown.saturating_add(in_flight);
        if counts.total() == 0 {
            return;
        }
        let example = self.unreported.listed().next();
        let example = example.and_then(|ticket| ticket.outcome());
        let example = example.map_or_else(String::new, |outcome| {
            format!(". The first: {:?}: {}", outcome.result, outcome.message)
        });
        let message = format!(
            "producer {} {event}: {} not admitted, {} failed in the graph, {} unknown{example}",
            self.name, counts.not_admitted, counts.failed, counts.unknown
        );
        log.warn_about_batches(message, counts);
    }
}

/// A session's ledgers. They stay readable after the session has ended.
#[derive(Debug, Default)]
pub(crate) struct Ledgers {
    last_id: u64,
    by_id: BTreeMap<LedgerId, Ledger>,
}

impl Ledgers {
    fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    pub(crate) fn open(&mut self, name: String) -> LedgerId {
        let id = LedgerId(self.next_id());
        let ledger = Ledger {
            name,
            ..Ledger::default()
        };
        self.by_id.insert(id, ledger);
        id
    }

    pub(crate) fn free(&mut self, cx: &mut Context, id: LedgerId) {
        let waiting = self.by_id.remove(&id).map(|ledger| ledger.waiting);
        for (_, call) in waiting.into_iter().flatten() {
            cx.finish(call, Err(freed()));
        }
    }

    // ---- batches

    /// Checks that the ticket's batch can be submitted.
    pub(crate) fn check(&self, ticket: &Ticket) -> Result<(), Error> {
        if ticket.identity().is_some() {
            let message = "the submission was already submitted: create another one";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let ledger = self.by_id.get(&ticket.ledger).ok_or_else(freed)?;
        let group = ticket.member.map(|member| ledger.groups.get(&member.group));
        if group.is_some_and(|group| group.is_none_or(|group| group.closed)) {
            let message = "nothing was submitted: its group of batches in flight was closed";
            return Err(Error::new(ErrorKind::Closed, message));
        }
        Ok(())
    }

    /// Records a batch that has received its credit, and returns its identity.
    pub(crate) fn add(&mut self, ticket: &Arc<Ticket>) -> Result<u64, Error> {
        self.check(ticket)?;
        let ledger = self.by_id.get_mut(&ticket.ledger).ok_or_else(freed)?;
        ledger.last_identity = ledger.last_identity.saturating_add(1);
        let identity = *ticket.identity.get_or_init(|| ledger.last_identity);
        let batch = InFlight {
            ticket: Arc::clone(ticket),
            dismissed: false,
        };
        ledger.in_flight.insert(identity, batch);
        let member = ticket.member;
        if let Some(group) = member.and_then(|member| ledger.groups.get_mut(&member.group)) {
            group.in_flight.insert(identity);
        }
        Ok(identity)
    }

    pub(crate) fn resolve(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        outcome: SubmissionOutcome,
    ) {
        if let Some((ledger, identity)) = self.by_id.get_mut(&ticket.ledger).zip(ticket.identity())
        {
            ledger.resolve(cx, identity, outcome);
        }
    }

    pub(crate) fn dismiss(&mut self, ticket: &Ticket) {
        if let Some(ledger) = self.by_id.get_mut(&ticket.ledger) {
            ledger.dismiss(ticket);
        }
    }

    pub(crate) fn pending(&self, id: LedgerId, after: u64) -> Option<Arc<Ticket>> {
        let ledger = self.by_id.get(&id)?;
        let later = (Excluded(after), Unbounded);
        let in_flight = ledger.in_flight.range(later).next();
        let in_flight = in_flight.map(|(identity, batch)| (identity, &batch.ticket));
        let failed = ledger.unreported.listed.range(later).next();
        let candidates = in_flight.into_iter().chain(failed);
        let (_, ticket) = candidates.min_by_key(|(identity, _)| **identity)?;
        Some(Arc::clone(ticket))
    }

    // ---- waiting

    pub(crate) fn is_ready(&self, id: LedgerId, awaited: Awaited) -> bool {
        let ledger = self.by_id.get(&id);
        ledger.is_some_and(|ledger| ledger.is_ready(awaited))
    }

    pub(crate) fn wait(&mut self, cx: &mut Context, call: CallId, id: LedgerId, awaited: Awaited) {
        match self.by_id.get_mut(&id) {
            None => cx.finish(call, Err(freed())),
            Some(ledger) if ledger.is_ready(awaited) => cx.finish(call, Ok(CallResult::Ready)),
            Some(ledger) => drop(ledger.waiting.insert((awaited, call))),
        }
    }

    /// Removes a waiting call and returns its error message.
    pub(crate) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        self.by_id.values_mut().find_map(|ledger| {
            let (awaited, _) = *ledger.waiting.iter().find(|(_, other)| *other == call)?;
            ledger.waiting.remove(&(awaited, call));
            Some(match awaited {
                Awaited::Outcome(_) => {
                    format!("{reason}: the batch is still in flight; do not send it again")
                }
                Awaited::Group(_) => format!("{reason}: no batch has finished"),
                Awaited::Flush(_) => {
                    format!("{reason}: batches are still in flight; do not send them again")
                }
            })
        })
    }

    // ---- groups

    pub(crate) fn open_group(&mut self, id: LedgerId) -> GroupId {
        let group = GroupId(self.next_id());
        if let Some(ledger) = self.by_id.get_mut(&id) {
            ledger.groups.insert(group, Group::default());
        }
        group
    }

    pub(crate) fn next_finished(
        &mut self,
        id: LedgerId,
        group: GroupId,
        taken: u64,
    ) -> Option<u64> {
        let finished = &mut self.by_id.get_mut(&id)?.groups.get_mut(&group)?.finished;
        if finished.front() == Some(&taken) {
            finished.pop_front();
        }
        finished.front().copied()
    }

    pub(crate) fn group_rows(&self, id: LedgerId, group: GroupId) -> Option<Counts> {
        Some(self.by_id.get(&id)?.groups.get(&group)?.rows)
    }

    pub(crate) fn close_group(&mut self, cx: &mut Context, id: LedgerId, group: GroupId) {
        let Some(ledger) = self.by_id.get_mut(&id) else {
            return;
        };
        let Some(closing) = ledger.groups.get_mut(&group) else {
            return;
        };
        closing.closed = true;
        for identity in std::mem::take(&mut closing.in_flight) {
            let outcome = SubmissionOutcome {
                result: SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
                message: "it was still in flight when the wait for it ended".to_owned(),
            };
            ledger.resolve(cx, identity, outcome);
        }
        ledger.wake(cx, Awaited::Group(group));
    }

    pub(crate) fn free_group(&mut self, cx: &mut Context, id: LedgerId, group: GroupId) {
        if let Some(ledger) = self.by_id.get_mut(&id) {
            ledger.groups.remove(&group);
            ledger.wake(cx, Awaited::Group(group));
        }
    }

    // ---- flushes

    pub(crate) fn begin_flush(&mut self, id: LedgerId) -> FlushId {
        let flush = FlushId(self.next_id());
        if let Some(ledger) = self.by_id.get_mut(&id) {
            let begun = Flush {
                last: ledger.last_identity,
                failures: ledger.unreported.clone(),
                read_at: None,
            };
            ledger.flushes.insert(flush, begun);
        }
        flush
    }

    pub(crate) fn read_flush(&mut self, id: LedgerId, flush: FlushId) -> Option<Failures> {
        let ledger = self.by_id.get_mut(&id)?;
        let flush = ledger.flushes.get_mut(&flush)?;
        flush.read_at = Some(ledger.last_failure);
        Some(std::mem::take(&mut flush.failures))
    }

    pub(crate) fn acknowledge_flush(&mut self, id: LedgerId, flush: FlushId) {
        let Some(ledger) = self.by_id.get_mut(&id) else {
            return;
        };
        let Some(flush) = ledger.flushes.get(&flush) else {
            return;
        };
        if let Some(read_at) = flush.read_at.filter(|time| *time > ledger.last_reported) {
            ledger.last_reported = read_at;
            ledger.unreported = flush.failures.clone();
            if ledger.unreported.count() == 0 {
                ledger.warn_at = None;
            }
        }
    }

    pub(crate) fn free_flush(&mut self, cx: &mut Context, id: LedgerId, flush: FlushId) {
        if let Some(ledger) = self.by_id.get_mut(&id) {
            ledger.flushes.remove(&flush);
            ledger.wake(cx, Awaited::Flush(flush));
        }
    }

    // ---- warnings

    pub(crate) fn report(&mut self, cx: &mut Context, id: LedgerId, event: &str) {
        if let Some(ledger) = self.by_id.get_mut(&id) {
            let batches = ledger.in_flight.values();
            let unclaimed =
                batches.filter(|batch| !batch.dismissed && batch.ticket.member.is_none());
            let in_flight = u64::try_from(unclaimed.count()).unwrap_or(u64::MAX);
            ledger.warn(cx.log, event, in_flight);
        }
    }

    pub(crate) fn warn(&mut self, cx: &mut Context) {
        for ledger in self.by_id.values_mut() {
            if ledger.warn_at.is_some_and(|due| due <= cx.now) {
                ledger.quiet_until = cx.now + WARNING_INTERVAL;
                ledger.warn(cx.log, "has failed batches", 0);
            }
        }
    }

    pub(crate) fn timers(&self, wakeup: &mut Wakeup) {
        for due in self.by_id.values().filter_map(|ledger| ledger.warn_at) {
            wakeup.at(due);
        }
    }
}

fn freed() -> Error {
    Error::new(ErrorKind::Closed, "the producer was freed")
}
