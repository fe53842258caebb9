//! Writer handles. The engine keeps the rows; these check them and wait.
//!
//! None of them keeps the session or the producer open, and dropping one never blocks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_batch::{Batch, RowFormat};
use nervix_engine::{
    Call, CallResult, Contract, EndpointId, Engine, Error, ErrorKind, Failure, Flush, Now, Receipt,
    Row, RowEncoder, SubmissionOutcome, WriterEvent, WriterId, WriterOptions, WriterStats,
};

use crate::cancel::Cancel;
use crate::endpoints::batch_error;
use crate::session::{unexpected, Released, Session};

/// A batch is full at this size, unless the producer's limit is lower.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Timers fire up to this much late. They are set early, because `linger` is an upper bound.
const TIMER_SLACK: Duration = Duration::from_millis(1);

/// How a writer forms batches. The fields are those of [`WriterOptions`].
#[derive(Debug, Clone)]
pub struct Batching {
    pub linger: Duration,
    pub batch_rows: usize,
    pub buffer_batches: usize,
    pub ordered: bool,
    pub reopen: bool,
}

#[derive(Debug)]
struct Encoder(RowFormat);

impl RowEncoder for Encoder {
    fn overhead(&self) -> usize {
        self.0.overhead()
    }

    fn encode(&self, rows: &[u8], count: usize) -> Result<Bytes, String> {
        let batch = self.0.join(rows, count);
        let stream = batch.and_then(|batch| batch.stream().cloned());
        stream.map_err(|refusal| refusal.to_string())
    }
}

/// Collects packed rows into batches for a producer. Thread-safe; clones share the buffer.
#[derive(Debug, Clone)]
pub struct Writer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    session: Session,
    id: WriterId,
    encoder: Arc<Encoder>,
    max_batch_bytes: usize,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.session.release(Released::Writer(self.id));
    }
}

impl Writer {
    pub(crate) fn new(
        session: &Session,
        producer: EndpointId,
        contract: &Contract,
        batching: &Batching,
    ) -> Result<Self, Error> {
        if batching.batch_rows == 0 || batching.buffer_batches == 0 {
            let reason = "batch_rows and buffer_batches must be at least 1";
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        }
        let format = RowFormat::new(Arc::clone(&contract.schema)).map_err(batch_error)?;
        let encoder = Arc::new(Encoder(format));
        let max_batch_bytes = usize::try_from(contract.max_batch_bytes).unwrap_or(usize::MAX);
        let options = WriterOptions {
            linger: batching.linger - TIMER_SLACK.min(batching.linger / 2),
            batch_rows: batching.batch_rows.min(contract.max_batch_rows as usize),
            batch_bytes: max_batch_bytes.min(MAX_BATCH_BYTES),
            buffer_batches: batching.buffer_batches,
            ordered: batching.ordered,
            reopen: batching.reopen,
        };
        let session = session.weak_handle()?;
        let id = session
            .enter(|engine, now| engine.add_writer(now, producer, options, encoder.clone()))?;
        Ok(Self(Arc::new(Shared {
            session,
            id,
            encoder,
            max_batch_bytes,
        })))
    }

    /// The fast path of `write`: adds a row to `batch`, or returns false and does nothing.
    pub fn append(&self, batch: u64, row: &[u8]) -> bool {
        let writer = &*self.0;
        writer.encoder.0.check(row).is_some_and(|size| {
            let append = |engine: &mut Engine| engine.append_row(writer.id, batch, row, size);
            writer.session.enter_quietly(append).unwrap_or(false)
        })
    }

    /// Waits for room and buffers a row. After an error, it was not buffered.
    pub fn write(
        &self,
        row: &[u8],
        overfill: bool,
        cancel: Option<&Cancel>,
    ) -> Result<Arc<Receipt>, Error> {
        let row = Row {
            size: self.measure(row)?,
            data: Bytes::copy_from_slice(row),
            overfill,
        };
        // A stopped token ends only the wait for room.
        match self.0.session.begin(Call::Write(self.0.id, row), cancel)? {
            CallResult::Written(receipt) => Ok(receipt),
            other => Err(unexpected(&other)),
        }
    }

    /// Checks a row, and that it fits into a batch of its own. Returns a bound on its size.
    fn measure(&self, row: &[u8]) -> Result<usize, Error> {
        let encoder = &self.0.encoder;
        let limit = self.0.max_batch_bytes;
        let size = encoder.0.check(row).ok_or_else(|| {
            let reason = "the row is not a packed row of the producer's fields";
            Error::new(ErrorKind::Type, reason)
        })?;
        // The bound counts a byte for each bit of a BOOL, so it is at most eight times too high.
        let fits = size.saturating_add(encoder.overhead()) <= limit
            || (size / 8 <= limit && encoder.encode(row, 1).is_ok_and(|ipc| ipc.len() <= limit));
        if !fits {
            let reason = format!("the row exceeds the producer's limit of {limit} bytes per batch");
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        }
        Ok(size)
    }

    /// Waits for an event. One that has happened is reported even if the token has stopped.
    pub fn wait(&self, event: WriterEvent, cancel: Option<&Cancel>) -> Result<(), Error> {
        let call = Call::AwaitWriter(self.0.id, event);
        match self.0.session.begin(call, cancel)? {
            CallResult::WriterEvent => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Takes the oldest failure that no caller has taken.
    pub fn take_failure(&self) -> Option<WriterFailure> {
        let failure = self.enter(|engine, now, id| engine.take_failure(now, id))?;
        Some(WriterFailure {
            writer: self.clone(),
            failure,
        })
    }

    /// Ends the linger time, and returns a flush of the rows so far.
    pub fn flush(&self) -> WriterFlush {
        let mut flush = WriterFlush {
            writer: self.clone(),
            flush: Flush::default(),
        };
        flush.extend();
        flush
    }

    /// Accepts no more rows. The buffered ones are still sent.
    pub fn close(&self) {
        self.enter(|engine, now, id| engine.close_writer(now, id));
    }

    /// Closes the writer, and fails every batch that has no outcome yet.
    pub fn abort(&self) {
        self.enter(|engine, now, id| engine.abort_writer(now, id));
    }

    pub fn stats(&self) -> WriterStats {
        self.enter(|engine, _, id| engine.writer_stats(id))
    }

    /// After a fork the rows are the parent's, so the writer appears empty.
    fn enter<R: Default>(&self, f: impl FnOnce(&mut Engine, Now, WriterId) -> R) -> R {
        let result = self
            .0
            .session
            .enter(|engine, now| f(engine, now, self.0.id));
        result.unwrap_or_default()
    }
}

/// A batch that was not completed. Dropping it settles it as unhandled, unless it is settled.
#[derive(Debug)]
pub struct WriterFailure {
    writer: Writer,
    failure: Arc<Failure>,
}

impl WriterFailure {
    pub fn outcome(&self) -> &SubmissionOutcome {
        &self.failure.outcome
    }

    pub fn rows(&self) -> Result<Batch, Error> {
        let format = &self.writer.0.encoder.0;
        let rows = format.join(&self.failure.rows, self.failure.count);
        rows.map_err(batch_error)
    }

    /// Lets flushes finish. They report the failure unless it was handled.
    pub fn settle(&self, handled: bool) {
        let writer = &self.writer.0;
        let failure = Arc::clone(&self.failure);
        writer
            .session
            .release(Released::Failure(writer.id, failure, handled));
    }
}

impl Drop for WriterFailure {
    fn drop(&mut self) {
        self.settle(false);
    }
}

/// The rows that one flush answers for.
#[derive(Debug)]
pub struct WriterFlush {
    writer: Writer,
    flush: Flush,
}

impl WriterFlush {
    /// Adds the rows that were written since the flush began.
    pub fn extend(&mut self) {
        let flush = &mut self.flush;
        self.writer
            .enter(|engine, now, id| engine.flush_writer(now, id, flush));
    }

    /// Waits for every outcome and, if `settled`, until every failure is settled too.
    pub fn wait(&self, settled: bool, cancel: Option<&Cancel>) -> Result<(), Error> {
        if self.writer.0.session.is_inherited() {
            return Ok(());
        }
        let event = match settled {
            true => WriterEvent::AllFinished(self.flush.last_batch()),
            false => WriterEvent::AllResolved(self.flush.last_batch()),
        };
        self.writer.wait(event, cancel)
    }

    /// Returns the number of unhandled failures.
    pub fn failure_count(&self) -> u64 {
        self.flush.failures().count()
    }

    /// Returns one of the first 100 unhandled failures.
    pub fn failure(&self, index: usize) -> Option<WriterFailure> {
        Some(WriterFailure {
            failure: Arc::clone(self.flush.failures().listed().nth(index)?),
            writer: self.writer.clone(),
        })
    }

    /// Keeps flushes that begin later from reporting the same failures.
    pub fn acknowledge(&self) {
        self.writer
            .enter(|engine, _, id| engine.acknowledge_writer_flush(id, &self.flush));
    }
}
