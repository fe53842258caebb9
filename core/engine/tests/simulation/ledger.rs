//! The simulated host's ledger. Every submitted batch must get the outcome that the wire shows, and
//! a failure must reach its group, or every flush that answers for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use nervix_engine::{
    Awaited, Counts, FlushId, GroupId, LedgerId, Member, SubmissionResult, Ticket, Uncertainty,
};

use crate::host::Action;
use crate::world::World;

pub(crate) struct Ledger {
    pub id: LedgerId,
    /// A batch's index is also its tag.
    batches: Vec<Batch>,
    group: GroupId,
    flushes: BTreeMap<FlushId, ExpectedFlush>,
}

struct Batch {
    ticket: Arc<Ticket>,
    content: Bytes,
    group: Option<GroupId>,
    /// Its submit failed.
    refused: bool,
    dismissed: bool,
    /// It was dismissed before its outcome arrived.
    ignored: bool,
    /// A flush or its group has returned it.
    reported: bool,
    /// It was in flight when its group was closed.
    abandoned: bool,
}

impl Batch {
    fn is_in_flight(&self) -> bool {
        self.ticket.identity().is_some() && self.ticket.outcome().is_none()
    }

    fn is_failure(&self) -> bool {
        let result = self.ticket.outcome().map(|outcome| outcome.result);
        let has_failed = result.is_some_and(|result| result != SubmissionResult::Completed);
        has_failed && self.group.is_none() && !self.ignored
    }
}

/// The batches, as a flush found them.
struct ExpectedFlush {
    submitted: BTreeSet<usize>,
    known: BTreeSet<usize>,
}

impl Ledger {
    fn select(&self, predicate: impl Fn(usize, &Batch) -> bool) -> BTreeSet<usize> {
        let indices = 0..self.batches.len();
        let selected = indices.filter(|index| predicate(*index, &self.batches[*index]));
        selected.collect()
    }
}

impl World {
    /// Returns the ledger, which all producers share.
    pub(crate) fn ledger(&mut self) -> &mut Ledger {
        self.ledger.get_or_insert_with(|| {
            let id = self.engine.open_ledger("d0.i");
            Ledger {
                id,
                batches: Vec::new(),
                group: self.engine.ledger(id).unwrap().open_group(),
                flushes: BTreeMap::new(),
            }
        })
    }

    /// Performs a random action on the ledger.
    pub(crate) fn use_ledger(&mut self, handle: usize, content: Bytes) {
        let &mut Ledger { id, group, .. } = self.ledger();
        for action in self.waiting_actions() {
            if let Action::Await(awaited) = action {
                let result = self.engine.ledger(id).unwrap().poll(awaited);
                assert!(result.is_none(), "a lost wake-up");
            }
        }
        match self.rng.within(0, 100) {
            0..=2 => self.close_group(),
            3..=9 => self.collect_group(),
            10..=12 => drop(self.start(Action::Await(Awaited::Group(group)))),
            13..=24 => self.begin_flush(),
            25..=39 => self.use_ticket(),
            40..=59 => self.submit_ticket(handle, content, Some(group)),
            _ => self.submit_ticket(handle, content, None),
        }
        self.pump();
    }

    fn submit_ticket(&mut self, handle: usize, content: Bytes, group: Option<GroupId>) {
        let ledger = self.ledger();
        let index = ledger.batches.len();
        let member = group.map(|group| Member {
            group,
            tag: index as u64,
            rows: 1,
        });
        ledger.batches.push(Batch {
            ticket: Ticket::new(ledger.id, member),
            content,
            group,
            refused: false,
            dismissed: false,
            ignored: false,
            reported: false,
            abandoned: false,
        });
        self.start(Action::SubmitTicket(handle, index));
    }

    pub(crate) fn ticket(&self, index: usize) -> (Bytes, Arc<Ticket>) {
        let batch = &self.ledger.as_ref().unwrap().batches[index];
        (batch.content.clone(), Arc::clone(&batch.ticket))
    }

    /// Records the end of a submit.
    pub(crate) fn ticket_done(&mut self, index: usize, identity: Option<u64>) {
        let batch = &mut self.ledger().batches[index];
        assert_eq!(batch.ticket.identity(), identity);
        batch.refused = identity.is_none();
    }

    /// Waits for a recent batch, or dismisses it.
    fn use_ticket(&mut self) {
        let age = self.rng.index(4);
        let waits = self.rng.chance(50.0);
        let Some(batch) = self.ledger().batches.iter_mut().nth_back(age) else {
            return;
        };
        let Some(identity) = batch.ticket.identity() else {
            return;
        };
        if waits {
            self.start(Action::Await(Awaited::Outcome(identity)));
        } else {
            batch.dismissed = true;
            batch.ignored |= batch.is_in_flight();
            let ticket = Arc::clone(&batch.ticket);
            let id = self.ledger().id;
            self.engine.ledger(id).unwrap().dismiss(&ticket);
        }
    }

    fn begin_flush(&mut self) {
        let ledger = self.ledger();
        let flush = ExpectedFlush {
            submitted: ledger.select(|_, batch| batch.ticket.identity().is_some()),
            known: ledger.select(|_, batch| batch.reported || batch.dismissed),
        };
        let id = ledger.id;
        let id = self
            .engine
            .begin_flush(self.time(), id, None, false)
            .unwrap();
        self.ledger().flushes.insert(id, flush);
        self.start(Action::Await(Awaited::Flush(id)));
    }

    /// Checks that a wait did not end early.
    pub(crate) fn await_done(&mut self, awaited: Awaited) {
        match awaited {
            Awaited::Outcome(identity) => {
                let mut batches = self.ledger().batches.iter();
                let batch = batches.find(|batch| batch.ticket.identity() == Some(identity));
                assert!(!batch.unwrap().is_in_flight());
            }
            Awaited::Group(_) => {}
            Awaited::Flush(id) => self.end_flush(id),
        }
    }

    fn end_flush(&mut self, id: FlushId) {
        let ledger = self.ledger.as_mut().unwrap();
        let ExpectedFlush { submitted, known } = ledger.flushes.remove(&id).unwrap();
        let late = ledger.select(|index, batch| submitted.contains(&index) && batch.is_in_flight());
        assert!(late.is_empty(), "a flush ended before {late:?}");
        let expected = ledger.select(|index, batch| {
            let is_answerable = submitted.contains(&index) || !batch.dismissed;
            batch.is_failure() && is_answerable && !known.contains(&index)
        });
        let failures = self.engine.ledger(ledger.id).unwrap().read_flush(id);
        assert_eq!(failures.count, expected.len() as u64, "{expected:?}");
        for ticket in &failures.listed {
            let is_same = |index: &usize| Arc::ptr_eq(&ledger.batches[*index].ticket, ticket);
            assert!(expected.iter().any(is_same), "a flush lists {ticket:?}");
        }
        // Otherwise the host was interrupted, and a later flush must report them.
        if self.rng.chance(80.0) {
            self.engine.ledger(ledger.id).unwrap().acknowledge_flush(id);
            for index in expected {
                ledger.batches[index].reported = true;
            }
        }
    }

    /// Takes the group's finished batches, and checks that each is returned once.
    fn collect_group(&mut self) {
        let ledger = self.ledger.as_mut().unwrap();
        let mut taken = u64::MAX;
        let account = self.engine.ledger(ledger.id).unwrap();
        while let Some(tag) = account.next_finished(ledger.group, taken) {
            let batch = &mut ledger.batches[tag as usize];
            assert_eq!(batch.group, Some(ledger.group));
            assert!(batch.ticket.outcome().is_some() && !batch.reported);
            batch.reported = true;
            taken = tag;
        }
        let mut rows = Counts::default();
        let members = ledger.batches.iter();
        for batch in members.filter(|batch| batch.group == Some(ledger.group)) {
            assert_eq!(batch.reported, batch.ticket.outcome().is_some());
            match batch.ticket.outcome().map(|outcome| outcome.result) {
                Some(SubmissionResult::Completed) => rows.completed += 1,
                Some(SubmissionResult::NotAdmitted(_)) => rows.not_admitted += 1,
                Some(SubmissionResult::ProcessingFailed(_)) => rows.failed += 1,
                Some(SubmissionResult::OutcomeUnknown(_)) => rows.unknown += 1,
                None => {}
            }
        }
        assert_eq!(
            self.engine.group_rows(ledger.id, ledger.group).unwrap().0,
            rows
        );
    }

    /// Closes the group, and opens the next one.
    pub(crate) fn close_group(&mut self) {
        let now = self.time();
        let ledger = self.ledger();
        let (id, group) = (ledger.id, ledger.group);
        for batch in &mut ledger.batches {
            batch.abandoned |= batch.group == Some(group) && batch.is_in_flight();
        }
        self.engine.close_group(now, id, group);
        self.pump();
        self.collect_group();
        self.engine.free_group(now, id, group);
        self.ledger().group = self.engine.ledger(id).unwrap().open_group();
    }

    /// Returns whether a batch is waiting for credit or in flight.
    pub(crate) fn ledger_is_busy(&mut self) -> bool {
        self.ledger().batches.iter().any(Batch::is_in_flight)
            || self.any_waiting(|action| matches!(action, Action::SubmitTicket(..)))
    }

    /// Checks the outcome of every batch, and that no wait or failure is left behind.
    pub(crate) fn check_ledger(&mut self) {
        self.begin_flush();
        self.close_group();
        assert!(!self.any_waiting(|action| matches!(action, Action::Await(_))));
        for batch in self.ledger.take().unwrap().batches {
            assert_eq!(batch.refused, batch.ticket.identity().is_none());
            let Some(outcome) = batch.ticket.outcome() else {
                assert!(!self.was_sent(&batch.content), "a refused batch was sent");
                continue;
            };
            let interrupted = SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted);
            if !(batch.abandoned && outcome.result == interrupted) {
                self.check_outcome(&batch.content, outcome);
            }
            self.counts.tickets += 1;
        }
    }
}
