//! Accounts for a producer's batches on the host's behalf (P-7, B-14).
//!
//! A batch returns its credit as soon as its outcome arrives. The outcome goes to the batch's
//! ticket, where any number of callers can read it. A failure is reported in one of three ways:
//!
//! * Outside a group, it stays in the ledger until a flush reports it or the host dismisses it.
//! * In a group, the host collects it with the group's other outcomes.
//! * From a [writer](crate::writer), it is offered to the host first, and stays in the ledger
//!   unless the host has handled it. Until the host settles it, the batch is *unfinished*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::api::{
    CallId, CallResult, Error, ErrorKind, SubmissionOutcome, SubmissionResult, Uncertainty,
};
use crate::context::Context;
use crate::invariant::expected;
use crate::time::{Instant, Wakeup};

/// The failed batches of one group that a report lists. Further ones are only counted.
const MAX_LISTED: usize = 100;
/// How long the host has to read a failure before it is logged.
const WARNING_DELAY: Duration = Duration::from_secs(1);
/// The shortest time between two warnings about one ledger.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The group of the batches that were submitted on their own.
const UNGROUPED: GroupId = GroupId(0);
/// The group that inherits the unreported failures of freed writers. It has no batches of its own.
const FREED: GroupId = GroupId(u64::MAX);

/// Identifies a ledger. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LedgerId(pub u64);

/// Identifies a group in its ledger. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupId(pub u64);

/// Identifies a flush in its ledger. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlushId {
    /// The one group that it answers for, or `None` for the whole ledger.
    scope: Option<GroupId>,
    pub number: u64,
}

impl FlushId {
    /// Returns the range of all flushes with this scope, oldest first.
    fn all(scope: Option<GroupId>) -> std::ops::RangeInclusive<Self> {
        let flush = |number| Self { scope, number };
        flush(0)..=flush(u64::MAX)
    }
}

/// A ledger condition that a call can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Awaited {
    /// The outcome of the batch with this identity.
    Outcome(u64),
    /// A batch to take from the group, or its close. Once a writer can have no more failures, the
    /// call fails as a write would.
    Group(GroupId),
    /// The end of every batch that the flush answers for.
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

    fn merge(&mut self, other: Self) {
        self.completed = self.completed.saturating_add(other.completed);
        self.not_admitted = self.not_admitted.saturating_add(other.not_admitted);
        self.failed = self.failed.saturating_add(other.failed);
        self.unknown = self.unknown.saturating_add(other.unknown);
    }

    fn of(&mut self, result: SubmissionResult) -> &mut u64 {
        match result {
            SubmissionResult::Completed => &mut self.completed,
            SubmissionResult::NotAdmitted(_) => &mut self.not_admitted,
            SubmissionResult::ProcessingFailed(_) => &mut self.failed,
            SubmissionResult::OutcomeUnknown(_) => &mut self.unknown,
        }
    }

    fn contains(mut self, result: SubmissionResult) -> bool {
        *self.of(result) > 0
    }
}

/// A batch's place in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    pub group: GroupId,
    /// The host's number for the batch, or the writer's.
    pub tag: u64,
    pub rows: u64,
}

/// One batch, shared with the host, which reads it without the engine's lock. It exists before the
/// submit, so an interrupted host can always tell whether the batch was submitted.
#[derive(Debug)]
pub struct Ticket {
    pub(crate) ledger: LedgerId,
    member: Option<Member>,
    /// Whether a writer formed the batch.
    pub(crate) from_writer: bool,
    identity: OnceLock<u64>,
    outcome: OnceLock<SubmissionOutcome>,
    failed_ipc: OnceLock<Bytes>,
    /// Its number among the ledger's failures, while the host can dismiss it. Otherwise zero.
    failure: AtomicU64,
}

impl Ticket {
    pub fn new(ledger: LedgerId, member: Option<Member>) -> Arc<Self> {
        Arc::new(Self::unsubmitted(ledger, member))
    }

    fn unsubmitted(ledger: LedgerId, member: Option<Member>) -> Self {
        Self {
            ledger,
            member,
            from_writer: false,
            identity: OnceLock::new(),
            outcome: OnceLock::new(),
            failed_ipc: OnceLock::new(),
            failure: AtomicU64::new(0),
        }
    }

    /// Returns the batch's number in its ledger, counted from 1, once it is submitted.
    pub fn identity(&self) -> Option<u64> {
        self.identity.get().copied()
    }

    /// Returns the batch's number in its group, or 0.
    pub fn tag(&self) -> u64 {
        self.member.map_or(0, |member| member.tag)
    }

    pub fn outcome(&self) -> Option<&SubmissionOutcome> {
        self.outcome.get()
    }

    /// Returns the content of a writer's batch that was not completed.
    pub fn failed_ipc(&self) -> Option<&Bytes> {
        self.failed_ipc.get()
    }

    pub(crate) fn group(&self) -> GroupId {
        self.member.map_or(UNGROUPED, |member| member.group)
    }

    /// Returns the result, unless it is still missing or the batch was completed.
    fn failed_as(&self) -> Option<SubmissionResult> {
        let result = self.outcome()?.result;
        (result != SubmissionResult::Completed).then_some(result)
    }
}

/// Returns the first of the failures that leave the most doubt about their effects.
fn least_certain<'a>(failures: impl Iterator<Item = &'a Arc<Ticket>>) -> Option<Arc<Ticket>> {
    failures.min_by_key(|ticket| certainty(ticket)).cloned()
}

fn certainty(failure: &Ticket) -> u8 {
    match failure.failed_as() {
        Some(SubmissionResult::OutcomeUnknown(_)) => 0,
        Some(SubmissionResult::ProcessingFailed(_)) => 1,
        _ => 2,
    }
}

/// The failed batches that a flush has collected.
#[derive(Debug, Default)]
pub struct Report {
    pub count: u64,
    /// The first ones of each group, ordered by identity.
    pub listed: Vec<Arc<Ticket>>,
    /// One with the least certain result of all, listed or not. It stands for the whole report.
    pub least_certain: Option<Arc<Ticket>>,
}

/// A warning about batches that are not known to be completed.
#[derive(Debug)]
pub struct Warning {
    pub message: String,
    pub counts: Counts,
}

/// The failed batches of one group, in bounded memory.
#[derive(Debug, Clone, Default)]
struct Failures {
    counts: Counts,
    listed: BTreeMap<u64, Arc<Ticket>>,
    /// The latest of each kind, by `certainty`, to stand for those that are only counted.
    latest: BTreeMap<u8, Arc<Ticket>>,
    /// The least certain of the handled failures whose rows these may repeat.
    cause: Option<Arc<Ticket>>,
}

impl Failures {
    fn add(&mut self, identity: u64, batch: &Batch, result: SubmissionResult) {
        let ticket = &batch.ticket;
        self.cause = least_certain(self.cause.iter().chain(&batch.cause));
        self.counts.add(result, 1);
        if self.listed.len() < MAX_LISTED {
            self.listed.insert(identity, Arc::clone(ticket));
        }
        self.latest.insert(certainty(ticket), Arc::clone(ticket));
    }

    fn merge(&mut self, other: Self) {
        self.cause = least_certain(self.cause.iter().chain(&other.cause));
        self.counts.merge(other.counts);
        let room = MAX_LISTED.saturating_sub(self.listed.len());
        self.listed.extend(other.listed.into_iter().take(room));
        self.latest.extend(other.latest);
    }

    fn remove(&mut self, identity: u64, result: SubmissionResult) {
        let count = self.counts.of(result);
        debug_assert!(*count > 0, "a failure was removed twice");
        *count = count.saturating_sub(1);
        self.listed.remove(&identity);
    }

    /// Returns one failure of each kind that is counted, and their cause.
    fn examples(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        let is_counted = |result| self.counts.contains(result);
        let latest = self.latest.values();
        let counted = latest.filter(move |ticket| ticket.failed_as().is_some_and(is_counted));
        counted.chain(&self.cause)
    }
}

/// An unfinished batch.
#[derive(Debug)]
struct Batch {
    ticket: Arc<Ticket>,
    /// A writer's batch has its rows and its content once it has left the buffer.
    rows: u64,
    ipc: Bytes,
    /// The host accounts for a failure itself.
    dismissed: bool,
    /// The least certain of the failures whose handlers wrote rows into it, and of their causes.
    cause: Option<Arc<Ticket>>,
    /// The identity of the latest of those failures.
    last_cause: u64,
}

#[derive(Debug, Default)]
struct Group {
    unfinished: BTreeSet<u64>,
    /// The number of those that have no outcome yet.
    unresolved: usize,
    /// The tags of the finished batches that the host has not taken, in the order they finished.
    finished: VecDeque<u64>,
    /// The failed batches of a writer that the host has not taken.
    untaken: VecDeque<Arc<Ticket>>,
    rows: Counts,
    /// The failures after `last_reported` that were neither handled nor dismissed.
    unreported: Failures,
    last_reported: u64,
    is_closed: bool,
    /// Why the writer accepts no more rows.
    refusal: Option<Error>,
}

/// Each flush has its own copy of the failures, so that one cannot hide them from another.
#[derive(Debug)]
struct FlushState {
    /// Its first round consists of the batches up to this identity.
    last: u64,
    /// Its second round: the batches with rows that the host wrote while it handled a failure of
    /// the first. They are reported if they fail, even if the host handles that too.
    rewrites: BTreeSet<u64>,
    failures: BTreeMap<GroupId, Failures>,
    /// The ledger's last failure when the host read the flush. `failures` then has the later ones.
    read_at: Option<u64>,
}

impl FlushState {
    fn has_in_first_round(&self, identity: u64) -> bool {
        identity <= self.last && !self.rewrites.contains(&identity)
    }
}

/// The batches of one producer.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The producer's name, for the log.
    name: String,
    /// Groups and flushes are numbered together, from 1.
    last_id: u64,
    last_identity: u64,
    /// Failures are numbered from 1.
    last_failure: u64,
    unfinished: BTreeMap<u64, Batch>,
    groups: BTreeMap<GroupId, Group>,
    /// The groups that have untaken failures.
    failing: BTreeSet<GroupId>,
    /// The failed batches that the host has taken and not yet settled.
    taken: BTreeSet<u64>,
    /// The writers that have added to a flush's second round since the last failure was settled.
    pub(crate) rewriting: BTreeSet<GroupId>,
    /// The writers that another writer's handler has filled beyond their limit. That writer would
    /// never be full itself, so meanwhile only handlers can write to any.
    pub(crate) overflowing: BTreeSet<GroupId>,
    flushes: BTreeMap<FlushId, FlushState>,
    waiting: BTreeSet<(Awaited, CallId)>,
    awaited_by: BTreeMap<CallId, Awaited>,
    warn_at: Option<Instant>,
    quiet_until: Instant,
}

impl Ledger {
    fn next_id(&mut self) -> u64 {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    // ---- batches

    /// Checks that the ticket's batch can be submitted.
    pub(crate) fn check(&self, ticket: &Ticket) -> Result<(), Error> {
        if ticket.identity().is_some() {
            let message = "the submission was already submitted: create another one";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let group = self.groups.get(&ticket.group());
        if group.is_none_or(|group| group.is_closed) {
            return Err(group_closed());
        }
        Ok(())
    }

    /// Records a batch, and returns its identity.
    pub(crate) fn add(&mut self, ticket: &Arc<Ticket>) -> u64 {
        debug_assert!(self.check(ticket).is_ok());
        self.last_identity = self.last_identity.saturating_add(1);
        let identity = *ticket.identity.get_or_init(|| self.last_identity);
        let batch = Batch {
            ticket: Arc::clone(ticket),
            rows: ticket.member.map_or(0, |member| member.rows),
            ipc: Bytes::new(),
            dismissed: false,
            cause: None,
            last_cause: 0,
        };
        self.unfinished.insert(identity, batch);
        if let Some(group) = self.groups.get_mut(&ticket.group()) {
            group.unfinished.insert(identity);
            group.unresolved += 1;
        }
        identity
    }

    /// Records an outcome, unless the batch has one.
    fn resolve(&mut self, cx: &mut Context, ticket: &Arc<Ticket>, outcome: SubmissionOutcome) {
        let result = outcome.result;
        let identity = ticket.identity().unwrap_or(0);
        // The host may have given the batch up before its reply arrived.
        let batch = self.unfinished.get(&identity);
        let Some(batch) = batch.filter(|_| ticket.outcome().is_none()) else {
            return;
        };
        let is_offered = ticket.from_writer && result != SubmissionResult::Completed;
        if is_offered {
            ticket.failed_ipc.get_or_init(|| batch.ipc.clone());
        }
        ticket.outcome.get_or_init(|| outcome);
        // The host may have freed a group whose batches are in flight.
        if let Some(group) = self.groups.get_mut(&ticket.group()) {
            group.unresolved = group.unresolved.saturating_sub(1);
            group.rows.add(result, batch.rows);
            if is_offered {
                group.untaken.push_back(Arc::clone(ticket));
                self.failing.insert(ticket.group());
            } else if ticket.member.is_some() && !ticket.from_writer {
                group.finished.push_back(ticket.tag());
            }
        }
        if !is_offered {
            self.finish(cx, identity);
        }
        self.wake(cx, Awaited::Outcome(identity));
        self.wake(cx, Awaited::Group(ticket.group()));
    }

    /// Ends the account of a batch that has its outcome. Flushes no longer wait for it.
    fn finish(&mut self, cx: &mut Context, identity: u64) {
        let Some(batch) = self.unfinished.remove(&identity) else {
            return debug_assert!(false, "a batch was finished twice");
        };
        let ticket = &batch.ticket;
        let id = ticket.group();
        let is_collected = ticket.member.is_some() && !ticket.from_writer;
        let failure = ticket.failed_as().filter(|_| !is_collected);
        let unhandled = failure.filter(|_| !batch.dismissed);
        self.taken.remove(&identity);
        if let Some(group) = self.groups.get_mut(&id) {
            group.unfinished.remove(&identity);
            if let Some(result) = unhandled {
                self.last_failure = self.last_failure.saturating_add(1);
                group.unreported.add(identity, &batch, result);
            }
            let is_of_interest = unhandled.is_some() || batch.cause.is_some();
            for scope in [None, Some(id)].into_iter().filter(|_| is_of_interest) {
                for (_, flush) in self.flushes.range_mut(FlushId::all(scope)) {
                    let was_rewrite = flush.rewrites.remove(&identity);
                    let reported = if was_rewrite { failure } else { unhandled };
                    if let Some(result) = reported {
                        let failures = flush.failures.entry(id).or_default();
                        failures.add(identity, &batch, result);
                    }
                }
            }
        }
        if unhandled.is_some() && id == UNGROUPED {
            ticket.failure.store(self.last_failure, Ordering::Relaxed);
            let due = (cx.now + WARNING_DELAY).max(self.quiet_until);
            self.warn_at.get_or_insert(due);
        }
        self.wake_flushes(cx, None);
        self.wake_flushes(cx, Some(id));
    }

    /// Leaves a batch out of warnings and later flushes, because the host knows its outcome.
    pub fn dismiss(&mut self, ticket: &Ticket) {
        let Some(identity) = ticket.identity() else {
            return;
        };
        if let Some(batch) = self.unfinished.get_mut(&identity) {
            batch.dismissed = true;
        }
        let number = ticket.failure.swap(0, Ordering::Relaxed);
        let (1.., Some(result)) = (number, ticket.failed_as()) else {
            return;
        };
        let group = self.groups.get_mut(&UNGROUPED);
        if let Some(group) = group.filter(|group| number > group.last_reported) {
            group.unreported.remove(identity, result);
        }
        for (_, flush) in self.flushes.range_mut(FlushId::all(None)) {
            // A flush still reports the batches that it waited for.
            let is_later = match flush.read_at {
                None => identity > flush.last,
                Some(read_at) => number > read_at,
            };
            if let Some(failures) = flush.failures.get_mut(&UNGROUPED).filter(|_| is_later) {
                failures.remove(identity, result);
            }
        }
        self.cancel_needless_warning();
    }

    /// Returns the first submitted batch after this identity that is in flight or is a listed
    /// failure.
    pub fn next_pending(&self, after: u64) -> Option<Arc<Ticket>> {
        let later = (Excluded(after), Unbounded);
        let mut unfinished = self.unfinished.range(later).map(|(_, batch)| &batch.ticket);
        let in_flight = unfinished.find(|ticket| !ticket.from_writer);
        let listed = &self.groups.get(&UNGROUPED)?.unreported.listed;
        let failed = listed.range(later).next().map(|(_, ticket)| ticket);
        let candidates = in_flight.into_iter().chain(failed);
        candidates.min_by_key(|ticket| ticket.identity()).cloned()
    }

    // ---- waiting

    /// Returns the result of a wait, or `None` if it must continue.
    pub fn poll(&self, awaited: Awaited) -> Option<Result<(), Error>> {
        let is_ready = match awaited {
            Awaited::Outcome(identity) => {
                let batch = self.unfinished.get(&identity);
                batch.is_none_or(|batch| batch.ticket.outcome().is_some())
            }
            Awaited::Group(id) => match self.groups.get(&id) {
                Some(group) if group.finished.is_empty() && group.untaken.is_empty() => {
                    if let (Some(refusal), 0) = (&group.refusal, group.unresolved) {
                        return Some(Err(refusal.clone()));
                    }
                    group.is_closed
                }
                _ => true,
            },
            Awaited::Flush(id) => {
                let flush = self.flushes.get(&id);
                !self.is_in_first_round(id) && flush.is_none_or(|flush| flush.rewrites.is_empty())
            }
        };
        is_ready.then_some(Ok(()))
    }

    fn is_in_first_round(&self, id: FlushId) -> bool {
        let oldest = match id.scope {
            None => self.unfinished.keys().next(),
            Some(group) => (self.groups.get(&group)).and_then(|group| group.unfinished.first()),
        };
        let waits = self.flushes.get(&id).zip(oldest);
        waits.is_some_and(|(flush, oldest)| *oldest <= flush.last)
    }

    /// Completes the calls that wait for this, if it holds.
    fn wake(&mut self, cx: &mut Context, awaited: Awaited) {
        let calls = (awaited, CallId(0))..=(awaited, CallId(u64::MAX));
        while let Some(&(_, call)) = self.waiting.range(calls.clone()).next() {
            let Some(result) = self.poll(awaited) else {
                return;
            };
            self.remove_call(call);
            cx.finish(call, result.map(|()| CallResult::Ready));
        }
    }

    fn wake_flushes(&mut self, cx: &mut Context, scope: Option<GroupId>) {
        let (first, last) = FlushId::all(scope).into_inner();
        let calls = (Awaited::Flush(first), CallId(0))..=(Awaited::Flush(last), CallId(u64::MAX));
        // First rounds end in the order in which they began.
        let candidates: Vec<Awaited> = (self.waiting.range(calls))
            .map(|(awaited, _)| *awaited)
            .take_while(|other| !matches!(other, Awaited::Flush(id) if self.is_in_first_round(*id)))
            .collect();
        for awaited in candidates {
            self.wake(cx, awaited);
        }
    }

    pub(crate) fn wait(&mut self, cx: &mut Context, call: CallId, awaited: Awaited) {
        self.waiting.insert((awaited, call));
        self.awaited_by.insert(call, awaited);
        self.wake(cx, awaited);
    }

    fn remove_call(&mut self, call: CallId) -> Option<Awaited> {
        let awaited = self.awaited_by.remove(&call)?;
        self.waiting.remove(&(awaited, call));
        Some(awaited)
    }

    // ---- groups

    pub fn open_group(&mut self) -> GroupId {
        let id = GroupId(self.next_id());
        self.groups.insert(id, Group::default());
        id
    }

    /// Returns the tag of the group's first finished batch, after removing it if it is `taken`.
    pub fn next_finished(&mut self, group: GroupId, taken: u64) -> Option<u64> {
        let finished = &mut self.groups.get_mut(&group)?.finished;
        if finished.front() == Some(&taken) {
            finished.pop_front();
        }
        finished.front().copied()
    }

    /// Counts the rows of the group's batches that have an outcome.
    pub(crate) fn group_rows(&self, group: GroupId) -> Counts {
        let group = self.groups.get(&group);
        group.map(|group| group.rows).unwrap_or_default()
    }

    /// Refuses further batches, and makes those in flight unknown.
    pub(crate) fn close_group(&mut self, cx: &mut Context, id: GroupId) {
        let Some(group) = self.groups.get_mut(&id) else {
            return;
        };
        group.is_closed = true;
        for identity in group.unfinished.clone() {
            let outcome = SubmissionOutcome {
                result: SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
                message: "it was still in flight when the wait for it ended".to_owned(),
            };
            let is_buffered = |batch: &&Batch| batch.ticket.from_writer && batch.rows == 0;
            if let Some(batch) = self.unfinished.get(&identity).filter(|b| !is_buffered(b)) {
                self.resolve(cx, &Arc::clone(&batch.ticket), outcome);
            }
        }
        self.wake(cx, Awaited::Group(id));
    }

    /// Forgets a group, but not its unreported failures. Unsettled ones count as unhandled.
    pub(crate) fn free_group(&mut self, cx: &mut Context, id: GroupId) {
        let unfinished = self.groups.get(&id).map(|group| group.unfinished.clone());
        for identity in unfinished.unwrap_or_default() {
            if self.poll(Awaited::Outcome(identity)).is_some() {
                self.finish(cx, identity);
            }
        }
        self.failing.remove(&id);
        if let Some(group) = self.groups.remove(&id) {
            let heir = self.groups.entry(FREED).or_default();
            heir.unreported.merge(group.unreported);
        }
        for (_, flush) in self.flushes.range_mut(FlushId::all(None)) {
            if let Some(failures) = flush.failures.remove(&id) {
                flush.failures.entry(FREED).or_default().merge(failures);
            }
        }
        self.wake(cx, Awaited::Group(id));
    }

    // ---- writers

    /// Records a batch that a writer has begun.
    pub(crate) fn add_written(&mut self, id: LedgerId, member: Member) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket {
            from_writer: true,
            ..Ticket::unsubmitted(id, Some(member))
        });
        self.add(&ticket);
        ticket
    }

    /// Records the content of a batch that leaves its writer.
    pub(crate) fn seal(&mut self, ticket: &Ticket, rows: u64, ipc: Bytes) {
        let batch = ticket
            .identity()
            .and_then(|id| self.unfinished.get_mut(&id));
        debug_assert!(batch.is_some(), "a buffered batch is unfinished");
        if let Some(batch) = batch {
            batch.rows = rows;
            batch.ipc = ipc;
        }
    }

    /// Makes a writer accept no more rows. The first refusal stands.
    pub(crate) fn refuse_rows(&mut self, cx: &mut Context, id: GroupId, refusal: &Error) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.refusal.get_or_insert_with(|| refusal.clone());
            self.wake(cx, Awaited::Group(id));
        }
    }

    pub(crate) fn refusal(&self, group: GroupId) -> Option<&Error> {
        self.groups.get(&group)?.refusal.as_ref()
    }

    /// Returns the first writer after this one that has untaken failures.
    pub fn next_failing(&self, after: GroupId) -> Option<GroupId> {
        let mut later = self.failing.range((Excluded(after), Unbounded));
        later.next().copied()
    }

    pub fn untaken(&self, group: GroupId) -> usize {
        let group = self.groups.get(&group);
        group.map_or(0, |group| group.untaken.len())
    }

    /// Counts a writer's failures that were neither handled so far nor reported by a flush.
    pub fn unreported(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |group| {
            let unsettled = group.unfinished.len().saturating_sub(group.unresolved);
            (group.unreported.counts.total()).saturating_add(unsettled as u64)
        })
    }

    /// Returns whether a writer's next row may have to wait for a failure, or result from one.
    pub(crate) fn has_unsettled_failure(&self, group: GroupId) -> bool {
        !self.taken.is_empty() || self.failing.contains(&group)
    }

    pub(crate) fn take_failure(&mut self, id: GroupId) -> Option<Arc<Ticket>> {
        let untaken = &mut self.groups.get_mut(&id)?.untaken;
        let ticket = untaken.pop_front()?;
        if untaken.is_empty() {
            self.failing.remove(&id);
        }
        self.taken.extend(ticket.identity());
        Some(ticket)
    }

    /// Returns whether a batch belongs to the first round of a flush.
    pub(crate) fn covers(&self, id: FlushId, ticket: &Ticket) -> bool {
        let found = self.flushes.get(&id).zip(ticket.identity());
        id.scope.is_none_or(|group| group == ticket.group())
            && found.is_some_and(|(flush, identity)| flush.has_in_first_round(identity))
    }

    /// Adds a batch to the second round of the flushes that wait for `cause`.
    pub(crate) fn add_rewrite(&mut self, cause: &Arc<Ticket>, rewrite: &Ticket) {
        let [cause_id, identity] = [cause, rewrite].map(|ticket| ticket.identity().unwrap_or(0));
        // A log handler can write after the failure was settled.
        let Some(earlier) = self
            .unfinished
            .get(&cause_id)
            .map(|batch| batch.cause.clone())
        else {
            return;
        };
        let batch = self.unfinished.get_mut(&identity);
        let Some(batch) = batch.filter(|batch| batch.last_cause != cause_id) else {
            return;
        };
        batch.last_cause = cause_id;
        batch.cause = least_certain(batch.cause.iter().chain([cause]).chain(&earlier));
        let own = (cause.group() == rewrite.group()).then_some(Some(rewrite.group()));
        for scope in [None].into_iter().chain(own) {
            for (_, flush) in self.flushes.range_mut(FlushId::all(scope)) {
                if flush.has_in_first_round(cause_id) {
                    flush.rewrites.insert(identity);
                    self.rewriting.insert(rewrite.group());
                }
            }
        }
    }

    /// Finishes a taken failure, once.
    pub(crate) fn settle(&mut self, cx: &mut Context, ticket: &Ticket, handled: bool) {
        if let Some(identity) = ticket.identity().filter(|id| self.taken.contains(id)) {
            if handled {
                self.dismiss(ticket);
            }
            self.finish(cx, identity);
        }
    }

    // ---- flushes

    /// Returns the groups in a flush's scope.
    pub(crate) fn groups_in(&self, scope: Option<GroupId>) -> Vec<GroupId> {
        scope.map_or_else(|| self.groups.keys().copied().collect(), |id| vec![id])
    }

    pub(crate) fn begin_flush(&mut self, scope: Option<GroupId>) -> FlushId {
        let number = self.next_id();
        let id = FlushId { scope, number };
        let failures = self.groups_in(scope).into_iter().filter_map(|group_id| {
            let group = self.groups.get(&group_id)?;
            let has_failures = group.unreported.counts.total() > 0;
            has_failures.then(|| (group_id, group.unreported.clone()))
        });
        let flush = FlushState {
            last: self.last_identity,
            rewrites: BTreeSet::new(),
            failures: failures.collect(),
            read_at: None,
        };
        self.flushes.insert(id, flush);
        id
    }

    /// Takes the failures that a flush has collected. The ledger keeps them until
    /// [`Ledger::acknowledge_flush`], so that an interrupted host loses none.
    pub fn read_flush(&mut self, id: FlushId) -> Report {
        let mut report = Report::default();
        let Some(flush) = self.flushes.get_mut(&id) else {
            return report;
        };
        flush.read_at = Some(self.last_failure);
        let groups = std::mem::take(&mut flush.failures);
        for failures in groups.values() {
            report.count = report.count.saturating_add(failures.counts.total());
            report.listed.extend(failures.listed.values().cloned());
        }
        report.listed.sort_by_key(|ticket| ticket.identity());
        let examples = groups.values().flat_map(Failures::examples);
        report.least_certain = least_certain(report.listed.iter().chain(examples));
        report
    }

    /// Marks the failures that were read from the flush as reported.
    pub fn acknowledge_flush(&mut self, id: FlushId) {
        let flush = self.flushes.get(&id);
        let Some((flush, read_at)) = flush.and_then(|flush| Some((flush, flush.read_at?))) else {
            return;
        };
        for group_id in self.groups_in(id.scope) {
            let group = self.groups.get_mut(&group_id);
            let group = group.filter(|group| read_at > group.last_reported);
            if let Some(group) = group {
                group.last_reported = read_at;
                group.unreported = flush.failures.get(&group_id).cloned().unwrap_or_default();
            }
        }
        self.cancel_needless_warning();
    }

    pub(crate) fn free_flush(&mut self, cx: &mut Context, id: FlushId) {
        self.flushes.remove(&id);
        self.wake(cx, Awaited::Flush(id));
    }

    // ---- warnings, which are only about batches that were submitted on their own

    fn cancel_needless_warning(&mut self) {
        if self.unreported(UNGROUPED) == 0 {
            self.warn_at = None;
        }
    }

    /// Returns a warning about the unreported failures and the batches in flight, if there are any.
    pub fn report(&mut self, event: &str) -> Option<Warning> {
        let batches = self.unfinished.values();
        let unclaimed = batches.filter(|batch| !batch.dismissed && batch.ticket.member.is_none());
        self.take_warning(event, unclaimed.count() as u64)
    }

    fn take_warning(&mut self, event: &str, in_flight: u64) -> Option<Warning> {
        self.warn_at = None;
        let unreported = &expected(self.groups.get(&UNGROUPED))?.unreported;
        let mut counts = unreported.counts;
        counts.unknown = counts.unknown.saturating_add(in_flight);
        if counts.total() == 0 {
            return None;
        }
        let mut examples = unreported.listed.values().chain(unreported.examples());
        let example = examples.next().and_then(|ticket| ticket.outcome());
        let example = example.map_or_else(String::new, |outcome| {
            format!(". The first: {:?}: {}", outcome.result, outcome.message)
        });
        let message = format!(
            "producer {} {event}: {} not admitted, {} failed in the graph, {} unknown{example}",
            self.name, counts.not_admitted, counts.failed, counts.unknown
        );
        Some(Warning { message, counts })
    }
}

/// A session's ledgers. They stay readable after the session has ended.
#[derive(Debug, Default)]
pub(crate) struct Ledgers {
    last_id: u64,
    by_id: BTreeMap<LedgerId, Ledger>,
    /// Includes every ledger that is due to warn, so that idle ones cost nothing.
    warning: BTreeSet<LedgerId>,
    /// Whether a writer's batch has failed since the host last asked.
    pub(crate) has_new_failure: bool,
}

impl Ledgers {
    pub(crate) fn open(&mut self, name: String) -> LedgerId {
        self.last_id = self.last_id.saturating_add(1);
        let ledger = Ledger {
            name,
            groups: [UNGROUPED, FREED].map(|id| (id, Group::default())).into(),
            ..Ledger::default()
        };
        self.by_id.insert(LedgerId(self.last_id), ledger);
        LedgerId(self.last_id)
    }

    pub(crate) fn get(&mut self, id: LedgerId) -> Result<&mut Ledger, Error> {
        self.by_id.get_mut(&id).ok_or_else(freed)
    }

    pub(crate) fn free(&mut self, cx: &mut Context, id: LedgerId) {
        let waiting = self.by_id.remove(&id).map(|ledger| ledger.waiting);
        for (_, call) in waiting.into_iter().flatten() {
            cx.finish(call, Err(freed()));
        }
    }

    pub(crate) fn resolve(
        &mut self,
        cx: &mut Context,
        ticket: &Arc<Ticket>,
        outcome: SubmissionOutcome,
    ) {
        // The host may have freed a ledger whose batches are in flight.
        if let Some(ledger) = self.by_id.get_mut(&ticket.ledger) {
            ledger.resolve(cx, ticket, outcome);
            self.has_new_failure |= ticket.failed_ipc().is_some();
            self.warning.extend(ledger.warn_at.map(|_| ticket.ledger));
        }
    }

    /// Removes a waiting call, and returns what its end means for the batches.
    pub(crate) fn stop(&mut self, call: CallId) -> Option<&'static str> {
        let mut ledgers = self.by_id.values_mut();
        Some(match ledgers.find_map(|ledger| ledger.remove_call(call))? {
            Awaited::Outcome(_) => "the batch is still buffered or in flight; do not send it again",
            Awaited::Group(_) => "no batch has finished",
            Awaited::Flush(_) => "some batches had no outcome when the wait ended",
        })
    }

    /// Returns the ledger in which a call waits.
    pub(crate) fn awaited_in(&self, call: CallId) -> Option<LedgerId> {
        let mut ledgers = self.by_id.iter();
        ledgers.find_map(|(id, ledger)| ledger.awaited_by.contains_key(&call).then_some(*id))
    }

    pub(crate) fn warn(&mut self, cx: &mut Context) {
        self.warning.retain(|id| {
            let Some(ledger) = self.by_id.get_mut(id) else {
                return false;
            };
            if ledger.warn_at.is_some_and(|due| due <= cx.now) {
                ledger.quiet_until = cx.now + WARNING_INTERVAL;
                if let Some(warning) = ledger.take_warning("has failed batches", 0) {
                    cx.log.warn_about_batches(warning);
                }
            }
            ledger.warn_at.is_some()
        });
    }

    pub(crate) fn timers(&self, wakeup: &mut Wakeup) {
        let ledgers = self.warning.iter().filter_map(|id| self.by_id.get(id));
        for due in ledgers.filter_map(|ledger| ledger.warn_at) {
            wakeup.at(due);
        }
    }
}

pub(crate) fn group_closed() -> Error {
    let message = "nothing was submitted: its group of batches in flight was closed";
    Error::new(ErrorKind::Closed, message)
}

fn freed() -> Error {
    Error::new(ErrorKind::Closed, "the producer was freed")
}
