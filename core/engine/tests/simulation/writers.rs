//! The simulated host's writers. Every accepted row must end in the state that the wire shows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nervix_engine::{
    CallResult, EndpointId, Error, ErrorKind, Flush, Receipt, SubmissionResult, WriterId,
    WriterOptions,
};

use crate::common::writers::{encoder, options};
use crate::host::Action;
use crate::world::World;

pub(crate) struct Writer {
    pub id: WriterId,
    producer: EndpointId,
    /// The receipt, the rows and the number of rows of each batch.
    batches: BTreeMap<u64, (Arc<Receipt>, Vec<u8>, u64)>,
    failures: u64,
    aborted: bool,
}

impl World {
    /// Performs a random action on a writer of this producer.
    pub(crate) fn use_writer(&mut self, producer: EndpointId, row: Bytes) {
        let now = self.time();
        let mut writers = self.writers.iter();
        let Some(index) = writers.position(|writer| writer.producer == producer && !writer.aborted)
        else {
            let options = WriterOptions {
                ordered: self.rng.chance(30.0),
                reopen: self.rng.chance(40.0),
                ..options()
            };
            self.writers.push(Writer {
                id: self.engine.add_writer(now, producer, options, encoder()),
                producer,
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
                self.engine.abort_writer(now, id);
            }
            2..=9 => self.engine.flush_writer(now, id, &mut Flush::default()),
            10..=29 => self.take_failures(index),
            _ => {
                for suffix in 0..self.rng.within(1, 12) as u8 {
                    self.write(index, [&row[..], &[b'a' + suffix]].concat().into());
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
                let batch = self.writers[index].batches.entry(receipt.batch());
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
            assert_eq!(writer.batches[&failure.batch].1, failure.rows);
            writer.failures += 1;
            let handled = self.rng.chance(50.0);
            self.engine.settle_failure(now, id, &failure, handled);
            self.pump();
        }
        self.pump();
    }

    /// Takes failures, and returns whether rows are still waiting or pending.
    pub(crate) fn writers_are_busy(&mut self) -> bool {
        let mut is_busy = false;
        for index in 0..self.writers.len() {
            self.take_failures(index);
            is_busy |= self.engine.writer_stats(self.writers[index].id).pending > 0;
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
            let stats = self.engine.writer_stats(writer.id);
            assert_eq!(stats.completed, completed);
            assert_eq!(stats.not_admitted + stats.failed + stats.unknown, others);
            assert_eq!(writer.failures, failures, "each failure is delivered once");
            self.counts.written += completed;
        }
    }
}
