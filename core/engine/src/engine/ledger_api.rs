//! The host's access to ledgers and writers, where it can complete calls or send batches.

use std::sync::Arc;

use super::Engine;
use crate::api::{EndpointId, Error, Now};
use crate::ledger::{Counts, FlushId, GroupId, Ledger, LedgerId, Ticket};
use crate::writer::{RowEncoder, WriterId, WriterOptions};

impl Engine {
    /// Creates a ledger with the name of its producer.
    pub fn open_ledger(&mut self, name: &str) -> LedgerId {
        self.endpoints.ledgers.open(name.to_owned())
    }

    /// Returns a ledger, for the operations that concern nothing else.
    pub fn ledger(&mut self, id: LedgerId) -> Result<&mut Ledger, Error> {
        self.endpoints.ledgers.get(id)
    }

    /// Forgets a ledger. Its writers must have been freed.
    pub fn free_ledger(&mut self, now: Now, id: LedgerId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.ledgers.free(cx, id);
    }

    /// Counts the rows of a group that have an outcome, and those of a writer that have none.
    pub fn group_rows(&mut self, ledger: LedgerId, group: GroupId) -> Result<(Counts, u64), Error> {
        let counts = self.ledger(ledger)?.group_rows(group);
        let written = (self.endpoints.writers).rows_written(WriterId { ledger, group });
        Ok((counts, written.unwrap_or(0).saturating_sub(counts.total())))
    }

    /// Gives every batch of the group an outcome now, unknown if it was sent, and refuses more.
    pub fn close_group(&mut self, now: Now, ledger: LedgerId, group: GroupId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.close_group(cx, ledger, group);
        self.drive(now);
    }

    /// Forgets a group. A writer's is closed first.
    pub fn free_group(&mut self, now: Now, ledger: LedgerId, group: GroupId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.remove_writer(cx, WriterId { ledger, group });
        if let Ok(ledger) = endpoints.ledgers.get(ledger) {
            ledger.free_group(cx, group);
        }
        self.drive(now);
    }

    /// Starts a flush of one writer or of the whole ledger, which collects the unreported failures
    /// and all that follow. It ends the linger time, and `closes` the writers if asked to.
    pub fn begin_flush(
        &mut self,
        now: Now,
        id: LedgerId,
        writer: Option<GroupId>,
        closes: bool,
    ) -> Result<FlushId, Error> {
        let flush = self.endpoints.begin_flush(id, writer, closes);
        self.drive(now);
        flush
    }

    pub fn free_flush(&mut self, now: Now, id: LedgerId, flush: FlushId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        if let Ok(ledger) = endpoints.ledgers.get(id) {
            ledger.free_flush(cx, flush);
        }
    }

    /// Creates a writer, with a new group of the ledger. It refuses rows if the producer has ended.
    pub fn add_writer(
        &mut self,
        now: Now,
        producer: EndpointId,
        ledger: LedgerId,
        options: WriterOptions,
        encoder: Arc<dyn RowEncoder>,
    ) -> Result<WriterId, Error> {
        let id = (self.endpoints).add_writer(producer, ledger, options, encoder);
        self.drive(now);
        id
    }

    /// The fast path of [`Call::Write`](crate::Call::Write): adds a row to the batch with this
    /// tag, or returns false and does nothing. It has no outputs and changes no timer.
    pub fn append_row(&mut self, id: WriterId, batch: u64, row: &[u8], size: usize) -> bool {
        self.endpoints.append_row(id, batch, row, size)
    }

    /// Returns whether a writer's batch has failed since the last call. The host should then look
    /// for failures to take, even while its calls are pending.
    pub fn take_new_failure(&mut self) -> bool {
        std::mem::take(&mut self.endpoints.ledgers.has_new_failure)
    }

    /// Takes a writer's oldest failure. Flushes wait until the host settles it.
    pub fn take_failure(&mut self, now: Now, id: WriterId) -> Option<Arc<Ticket>> {
        let failure = self.endpoints.take_failure(id);
        self.drive(now);
        failure
    }

    /// Finishes a taken failure, which flushes report unless it was `handled`. Only the first call
    /// for a failure has an effect.
    pub fn settle_failure(&mut self, now: Now, failure: &Ticket, handled: bool) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.settle_failure(cx, failure, handled);
        self.drive(now);
    }
}
