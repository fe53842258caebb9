//! The calls that wait to run a command, indexed so that no operation visits them all.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::api::{CallId, ExecutionId};
use crate::invariant::expected;
use crate::log::Retries;
use crate::servers::Backoff;
use crate::time::{Instant, Wakeup};

/// A call that runs a command.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) call: CallId,
    pub(super) execution: ExecutionId,
    deadline: Instant,
    /// The earliest time to send.
    pub(super) due: Instant,
    pub(super) backoff: Backoff,
    pub(super) retries: Retries,
    /// Waiting on a request sent by an earlier call for the same execution.
    pub(super) joined: bool,
    pub(super) redirects: u32,
    /// Waiting for a leader to be elected.
    pub(super) leaderless: bool,
    /// Why the last redirect could not be followed.
    pub(super) redirect_error: Option<String>,
}

impl Run {
    pub(super) fn new(call: CallId, execution: ExecutionId, deadline: Instant) -> Self {
        Self {
            call,
            execution,
            deadline,
            due: Instant::ORIGIN,
            backoff: Backoff::default(),
            retries: Retries::default(),
            joined: false,
            redirects: 0,
            leaderless: false,
            redirect_error: None,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }
}

/// The order of a run in the queue. Appended runs get even numbers, which leaves a free place in
/// front of each.
type Sequence = u64;

/// The command queue. Only the front run is active.
#[derive(Debug, Default)]
pub(super) struct Queue {
    runs: BTreeMap<Sequence, Run>,
    last_sequence: Sequence,
    by_call: HashMap<CallId, Sequence>,
    by_execution: BTreeSet<(ExecutionId, Sequence)>,
    by_deadline: BTreeSet<(Instant, Sequence)>,
}

impl Queue {
    pub(super) fn front(&self) -> Option<&Run> {
        self.runs.values().next()
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut Run> {
        self.runs.values_mut().next()
    }

    pub(super) fn contains_call(&self, call: CallId) -> bool {
        self.by_call.contains_key(&call)
    }

    pub(super) fn execution_of(&self, call: CallId) -> Option<ExecutionId> {
        Some(self.runs.get(self.by_call.get(&call)?)?.execution)
    }

    pub(super) fn contains_execution(&self, id: ExecutionId) -> bool {
        self.sequences(id).next().is_some()
    }

    pub(super) fn first_run_mut(&mut self, id: ExecutionId) -> Option<&mut Run> {
        let sequence = self.sequences(id).next()?;
        self.runs.get_mut(&sequence)
    }

    /// Returns the first call whose run matches.
    pub(super) fn find(&self, predicate: impl Fn(&Run) -> bool) -> Option<CallId> {
        let run = self.runs.values().find(|run| predicate(run))?;
        Some(run.call)
    }

    pub(super) fn push_back(&mut self, run: Run) {
        self.last_sequence = self.last_sequence.saturating_add(2);
        self.insert(self.last_sequence, run);
    }

    /// Inserts a run before the call `next`, or at the back. At most one run that was inserted in
    /// this way may be queued at a time.
    pub(super) fn insert_before(&mut self, next: Option<CallId>, run: Run) {
        match next.and_then(|call| self.by_call.get(&call)) {
            Some(sequence) => self.insert(sequence.saturating_sub(1), run),
            None => self.push_back(run),
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Run> {
        self.remove(self.front()?.call)
    }

    pub(super) fn remove(&mut self, call: CallId) -> Option<Run> {
        self.take(*self.by_call.get(&call)?)
    }

    /// Dequeues all runs of a command.
    pub(super) fn remove_execution(&mut self, id: ExecutionId) -> Vec<Run> {
        let sequences: Vec<Sequence> = self.sequences(id).collect();
        let runs = sequences
            .into_iter()
            .filter_map(|sequence| self.take(sequence));
        runs.collect()
    }

    /// Changes the deadline of every run of a command.
    pub(super) fn update_deadlines(
        &mut self,
        id: ExecutionId,
        update: impl Fn(Instant) -> Instant,
    ) {
        for sequence in self.sequences(id).collect::<Vec<_>>() {
            if let Some(mut run) = self.take(sequence) {
                run.deadline = update(run.deadline);
                self.insert(sequence, run);
            }
        }
    }

    pub(super) fn expired(&self, now: Instant) -> impl Iterator<Item = &Run> {
        let expired = self.by_deadline.range(..=(now, Sequence::MAX));
        expired.filter_map(|(_, sequence)| expected(self.runs.get(sequence)))
    }

    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        wakeup.at_each(&self.by_deadline);
        if let Some(run) = self.front() {
            wakeup.at(run.due);
        }
    }

    fn sequences(&self, id: ExecutionId) -> impl Iterator<Item = Sequence> + '_ {
        let runs = self.by_execution.range((id, 0)..=(id, Sequence::MAX));
        runs.map(|(_, sequence)| *sequence)
    }

    fn insert(&mut self, sequence: Sequence, run: Run) {
        self.by_call.insert(run.call, sequence);
        self.by_execution.insert((run.execution, sequence));
        self.by_deadline.insert((run.deadline, sequence));
        self.runs.insert(sequence, run);
        debug_assert_eq!(self.runs.len(), self.by_call.len(), "a place is taken");
    }

    fn take(&mut self, sequence: Sequence) -> Option<Run> {
        let run = expected(self.runs.remove(&sequence))?;
        self.by_call.remove(&run.call);
        self.by_execution.remove(&(run.execution, sequence));
        self.by_deadline.remove(&(run.deadline, sequence));
        Some(run)
    }
}
