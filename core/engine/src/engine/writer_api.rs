//! Connects the session's [writers](crate::writer) to the host.

use std::sync::Arc;

use super::Engine;
use crate::api::{CallId, EndpointId, Now};
use crate::endpoint::writer_closed;
use crate::writer::{
    Failure, Flush, Row, RowEncoder, Writer, WriterEvent, WriterId, WriterOptions, WriterStats,
};

impl Engine {
    /// Creates a writer. It refuses rows if the producer has ended.
    pub fn add_writer(
        &mut self,
        now: Now,
        producer: EndpointId,
        options: WriterOptions,
        encoder: Arc<dyn RowEncoder>,
    ) -> WriterId {
        let id = self.endpoints.add_writer(producer, options, encoder);
        self.drive(now);
        id
    }

    /// The fast path of [`Call::Write`](crate::Call::Write): adds a row to `batch`, or returns
    /// false and does nothing. It has no outputs and changes no timer.
    pub fn append_row(&mut self, id: WriterId, batch: u64, row: &[u8], size: usize) -> bool {
        let writer = self.endpoints.writers.get(id);
        writer.is_some_and(|writer| writer.append(batch, row, size))
    }

    /// Returns whether a writer's batch has failed since the last call. The host should then look
    /// for failures to take, even while its calls are pending.
    pub fn take_new_failure(&mut self) -> bool {
        self.endpoints.writers.take_new_failure()
    }

    /// Takes the oldest failure. Flushes wait until the host settles it.
    pub fn take_failure(&mut self, now: Now, id: WriterId) -> Option<Arc<Failure>> {
        self.with_writer(now, id, Writer::take_failure)
    }

    /// Finishes a failed batch, which flushes report unless it was `handled`. Only the first call
    /// for a failure has an effect.
    pub fn settle_failure(
        &mut self,
        now: Now,
        id: WriterId,
        failure: &Arc<Failure>,
        handled: bool,
    ) {
        self.with_writer(now, id, |writer| writer.settle(failure, handled));
    }

    /// Ends the linger time, and adds the rows so far to `flush`.
    pub fn flush_writer(&mut self, now: Now, id: WriterId, flush: &mut Flush) {
        self.with_writer(now, id, |writer| writer.flush(flush));
    }

    /// Keeps flushes that begin later from reporting the failures of a finished one.
    pub fn acknowledge_writer_flush(&mut self, id: WriterId, flush: &Flush) {
        if let Some(writer) = self.endpoints.writers.get(id) {
            writer.acknowledge(flush);
        }
    }

    pub fn writer_stats(&mut self, id: WriterId) -> WriterStats {
        let writer = self.endpoints.writers.get(id);
        writer.map(|writer| writer.stats()).unwrap_or_default()
    }

    /// Accepts no more rows. The buffered ones are still sent.
    pub fn close_writer(&mut self, now: Now, id: WriterId) {
        self.with_writer(now, id, |writer| writer.refuse_writes(writer_closed()));
    }

    /// Closes a writer. Its unsent batches are not admitted, and those in flight are unknown.
    pub fn abort_writer(&mut self, now: Now, id: WriterId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.abort_writer(cx, id);
        self.drive(now);
    }

    /// Aborts a writer and forgets it.
    pub fn free_writer(&mut self, now: Now, id: WriterId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.free_writer(cx, id);
        self.drive(now);
    }

    pub(super) fn write_row(&mut self, now: Now, call: CallId, id: WriterId, row: Row) {
        let (endpoints, cx) = &mut self.endpoints(now);
        match endpoints.writers.get(id) {
            Some(writer) => writer.write(cx, call, row),
            None => cx.finish(call, Err(writer_closed())),
        }
        self.expedite_reconnect(now);
    }

    pub(super) fn await_writer(
        &mut self,
        now: Now,
        call: CallId,
        id: WriterId,
        event: WriterEvent,
    ) {
        let (endpoints, cx) = &mut self.endpoints(now);
        match endpoints.writers.get(id) {
            Some(writer) => writer.wait(cx, call, event),
            None => cx.finish(call, Err(writer_closed())),
        }
    }

    fn with_writer<R: Default>(
        &mut self,
        now: Now,
        id: WriterId,
        f: impl FnOnce(&mut Writer) -> R,
    ) -> R {
        let result = self.endpoints.writers.get(id).map(f);
        self.drive(now);
        result.unwrap_or_default()
    }
}
