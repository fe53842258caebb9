//! The simulated host's writers. Every accepted row must end in the state that the wire shows,
//! and must stay in its writer until it can be sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nervix_engine::{
    CallResult, EndpointId, EndpointState, Error, ErrorKind, ReopenReason, SubmissionResult,
    Ticket, WriterId, WriterOptions,
};

use crate::common::writers::{encoder, options};
use crate::host::Action;
use crate::world::World;

const WRITERS_PER_PRODUCER: usize = 3;

pub(crate) struct Writer {
    pub id: WriterId,
    pub producer: EndpointId,
    options: WriterOptions,
    /// The ticket, the rows and the number of rows of each batch.
    batches: BTreeMap<u64, (Arc<Ticket>, Vec<u8>, u64)>,
    failures: u64,
    aborted: bool,
    /// The latest time at which the producer was seen attached.
    attached_at: u64,
    /// The batches up to this one have an outcome, and were checked by `check_unsent_rows`.
    checked: u64,
}

impl World {
    /// Performs a random action on a writer of this producer.
    pub(crate) fn use_writer(&mut self, producer: EndpointId, row: Bytes) {
        let now = self.time();
        let is_open = |writer: &Writer| writer.producer == producer && !writer.aborted;
        let open = (0..self.writers.len()).filter(|index| is_open(&self.writers[*index]));
        let open: Vec<usize> = open.collect();
        let Some(&index) = open.get(self.rng.index(WRITERS_PER_PRODUCER)) else {
            let ledger = self.engine.open_ledger("d0.i");
            let options = WriterOptions {
                batch_bytes: self.rng.within(50, 400) as usize,
                ordered: self.rng.chance(30.0),
                reopen: self.rng.chance(40.0),
                ..options()
            };
            let id = self
                .engine
                .add_writer(now, producer, ledger, options.clone(), encoder());
            self.writers.push(Writer {
                id: id.unwrap(),
                producer,
                options,
                attached_at: 0,
                checked: 0,
                batches: BTreeMap::new(),
                failures: 0,
                aborted: false,
            });
            return self.pump();
        };
        let id = self.writers[index].id;
        match self.rng.within(0, 100) {
            0..=1 => {
                self.writers[index].aborted = true;
                self.engine.close_group(now, id.ledger, id.group);
            }
            2..=9 => {
                let flush = self
                    .engine
                    .begin_flush(now, id.ledger, Some(id.group), false);
                self.engine.free_flush(now, id.ledger, flush.unwrap());
            }
            10..=29 => self.take_failures(index),
            _ => {
                for suffix in 0..self.rng.within(1, 12) as u8 {
                    let padding = vec![b'a' + suffix; self.rng.within(1, 120) as usize];
                    self.write(index, [&row[..], &padding].concat().into());
                }
            }
        }
        self.pump();
    }

    fn write(&mut self, index: usize, row: Bytes) {
        let writer = &mut self.writers[index];
        if let Some((batch, (_, rows, count))) = writer.batches.iter_mut().next_back() {
            if self.engine.append_row(writer.id, *batch, &row, row.len()) {
                rows.extend_from_slice(&row);
                *count += 1;
                return;
            }
        }
        self.start(Action::Write(index, row));
    }

    pub(crate) fn write_done(
        &mut self,
        index: usize,
        row: &[u8],
        result: Result<CallResult, Error>,
        may_fail: bool,
    ) {
        match result {
            Ok(CallResult::Written(receipt)) => {
                let batch = self.writers[index].batches.entry(receipt.tag());
                let (_, rows, count) = batch.or_insert((receipt, Vec::new(), 0));
                rows.extend_from_slice(row);
                *count += 1;
            }
            Err(error) => {
                let has_ended = matches!(error.kind, ErrorKind::Closed | ErrorKind::ReopenRequired);
                assert!(may_fail || has_ended, "{error:?}");
            }
            other => panic!("a write ends with {other:?}"),
        }
    }

    fn take_failures(&mut self, index: usize) {
        let (now, id) = (self.time(), self.writers[index].id);
        while let Some(failure) = self.engine.take_failure(now, id) {
            self.pump();
            let writer = &mut self.writers[index];
            assert_eq!(
                writer.batches[&failure.tag()].1,
                failure.failed_ipc().unwrap()[..]
            );
            writer.failures += 1;
            let handled = self.rng.chance(50.0);
            self.engine.settle_failure(now, &failure, handled);
            self.pump();
        }
        self.pump();
    }

    /// Returns the index of the writer that formed this batch.
    pub(crate) fn writer_of(&self, content: &[u8]) -> Option<usize> {
        let is_same = |(_, rows, _): &(_, Vec<u8>, _)| rows == content;
        self.writers
            .iter()
            .position(|writer| writer.batches.values().any(is_same))
    }

    /// Returns a writer's next batch if it is certainly ready: a later one has begun.
    pub(crate) fn ready_batch(&self, index: usize) -> Option<Arc<Ticket>> {
        let writer = &self.writers[index];
        let unresolved = writer
            .batches
            .range(writer.checked + 1..)
            .map(|(_, batch)| batch);
        let mut unresolved = unresolved.filter(|(ticket, ..)| ticket.outcome().is_none());
        let is_unsent = |rows: &Vec<u8>| !self.was_sent(&rows.clone().into());
        let (ticket, rows, _) =
            unresolved.find(|(_, rows, _)| writer.options.ordered || is_unsent(rows))?;
        (is_unsent(rows) && unresolved.next().is_some()).then(|| Arc::clone(ticket))
    }

    /// Checks that a batch fails unsent only if its producer has ended or stayed away too long.
    pub(crate) fn check_unsent_rows(&mut self) {
        for index in 0..self.writers.len() {
            let writer = &self.writers[index];
            let state = self.engine.endpoint_state(writer.producer);
            let may_fail = match self.engine.reopen_reason(writer.producer) {
                Some((ReopenReason::DomainStopped | ReopenReason::GenerationChanged, _)) => {
                    !writer.options.reopen
                }
                Some(_) => true,
                None if state == EndpointState::Active => false,
                None => {
                    state == EndpointState::Closed
                        || self.now >= writer.attached_at + self.retry_timeout
                }
            };
            let mut checked = writer.checked;
            for (tag, (ticket, rows, _)) in writer.batches.range(checked + 1..) {
                if ticket.outcome().is_none() {
                    continue;
                }
                if !self.was_sent(&rows.clone().into()) && self.failed_unsent.insert((index, *tag))
                {
                    assert!(
                        may_fail || writer.aborted,
                        "{ticket:?} failed while {state:?}"
                    );
                }
                checked += u64::from(*tag == checked + 1);
            }
            let writer = &mut self.writers[index];
            writer.checked = checked;
            if state == EndpointState::Active {
                writer.attached_at = self.now;
            }
        }
    }

    /// Takes failures, and returns whether rows are still waiting or pending.
    pub(crate) fn writers_are_busy(&mut self) -> bool {
        let mut is_busy = false;
        for index in 0..self.writers.len() {
            self.take_failures(index);
            let id = self.writers[index].id;
            is_busy |= self.engine.group_rows(id.ledger, id.group).unwrap().1 > 0;
        }
        is_busy || self.any_waiting(|action| matches!(action, Action::Write(..)))
    }

    /// Checks the outcome of every batch, and that each row was counted once.
    pub(crate) fn check_writers(&mut self) {
        for writer in std::mem::take(&mut self.writers) {
            let (mut completed, mut others, mut failures) = (0, 0, 0);
            for (receipt, rows, count) in writer.batches.into_values() {
                let outcome = receipt.outcome().expect("a row has no outcome");
                let is_unknown = matches!(outcome.result, SubmissionResult::OutcomeUnknown(_));
                if !(writer.aborted && is_unknown) {
                    self.check_outcome(&rows.into(), outcome);
                }
                if outcome.result == SubmissionResult::Completed {
                    completed += count;
                } else {
                    others += count;
                    failures += 1;
                }
            }
            let (stats, _) = self
                .engine
                .group_rows(writer.id.ledger, writer.id.group)
                .unwrap();
            assert_eq!(stats.completed, completed);
            assert_eq!(stats.not_admitted + stats.failed + stats.unknown, others);
            assert_eq!(writer.failures, failures, "each failure is delivered once");
            self.counts.written += completed;
        }
    }
}
