//! A writer's buffer, which collects single rows into batches.
//!
//! From its first row on, each batch is accounted for by a group of the [`Ledger`]. It stays in the
//! buffer, and keeps growing, until `endpoint::writers` can send it.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::api::{CallId, CallResult, Error, ErrorKind};
use crate::context::Context;
use crate::contract::Contract;
use crate::ledger::{FlushId, GroupId, Ledger, LedgerId, Member, Ticket};
use crate::time::Instant;

/// Identifies a writer by the group that it fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriterId {
    pub ledger: LedgerId,
    pub group: GroupId,
}

/// Turns rows into a batch. The engine treats both as opaque bytes.
pub trait RowEncoder: Debug + Send + Sync {
    /// Returns an upper bound on the bytes that a batch needs besides its rows.
    fn overhead(&self) -> usize;

    /// Encodes `count` concatenated rows as an Arrow IPC stream.
    fn encode(&self, rows: &[u8], count: usize) -> Result<Bytes, String>;
}

#[derive(Debug, Clone)]
pub struct WriterOptions {
    /// How long a batch waits for more rows, from its first one.
    pub linger: Duration,
    /// The rows in a full batch.
    pub batch_rows: usize,
    /// The bytes of a full batch, once encoded. A larger row is sent alone.
    pub batch_bytes: usize,
    /// How many batches can be unsent or untaken failures before a write waits. A handler's writes
    /// never wait.
    pub buffer_batches: usize,
    /// Keep at most one batch in flight.
    pub ordered: bool,
    /// After STOP, keep the rows and reopen the producer.
    pub reopen: bool,
}

/// A row to write.
#[derive(Debug, Clone)]
pub struct Row {
    pub data: Bytes,
    /// An upper bound on the bytes that it adds to an encoded batch.
    pub size: usize,
    /// The failure that the caller is handling, which must be of the same ledger.
    pub cause: Option<Arc<Ticket>>,
}

#[derive(Debug)]
struct Batch {
    ticket: Arc<Ticket>,
    rows: Vec<u8>,
    count: usize,
    /// An upper bound on its encoded size.
    size: usize,
}

#[derive(Debug)]
pub(crate) struct Writer {
    id: WriterId,
    pub(crate) options: WriterOptions,
    encoder: Arc<dyn RowEncoder>,
    /// Batches are numbered from 1.
    last_batch: u64,
    pub(crate) rows_written: u64,
    unsent: VecDeque<Batch>,
    /// The end of the newest batch's linger time, while it accepts rows: until it is full or sent.
    open_until: Option<Instant>,
    /// The latest batch that left the buffer.
    last_sent: Option<Arc<Ticket>>,
    /// The flush that closes the writer. Only the rows of its second round are still accepted.
    closing: Option<FlushId>,
    /// Calls that wait for room, oldest first.
    writes: VecDeque<(CallId, Row)>,
}

pub(crate) fn writer_closed() -> Error {
    Error::new(ErrorKind::Closed, "the writer was closed")
}

impl Writer {
    pub(crate) fn new(id: WriterId, options: WriterOptions, encoder: Arc<dyn RowEncoder>) -> Self {
        Self {
            id,
            options,
            encoder,
            last_batch: 0,
            rows_written: 0,
            unsent: VecDeque::new(),
            open_until: None,
            last_sent: None,
            closing: None,
            writes: VecDeque::new(),
        }
    }

    /// Keeps later batches within the producer's limits, which reopening can change.
    pub(crate) fn clamp_to(&mut self, contract: &Contract) {
        let options = &mut self.options;
        options.batch_rows = options.batch_rows.min(contract.max_batch_rows as usize);
        options.batch_bytes = options.batch_bytes.min(contract.batch_limit());
    }

    // ---- rows

    /// Adds a row to `batch` if nothing else follows from it: the batch is open and stays so.
    pub(crate) fn append(&mut self, batch: u64, row: &[u8], size: usize) -> bool {
        let max_rows = self.options.batch_rows.saturating_sub(1);
        batch == self.last_batch
            && self.closing.is_none()
            && self.unsent.len() <= self.options.buffer_batches
            && self.push(row, size, max_rows)
    }

    /// Adds a row to the open batch, if it fits.
    fn push(&mut self, row: &[u8], size: usize, max_rows: usize) -> bool {
        let Some((open, _)) = self.unsent.back_mut().zip(self.open_until) else {
            return false;
        };
        let size = open.size.saturating_add(size);
        if open.count >= max_rows || size > self.options.batch_bytes {
            return false;
        }
        open.rows.extend_from_slice(row);
        open.count += 1;
        open.size = size;
        self.rows_written += 1;
        true
    }

    /// Queues a write for `finish_writes`. A handler's row comes first: it must not wait for room
    /// that only the return of a handler would make.
    pub(crate) fn write(&mut self, call: CallId, row: Row) {
        match row.cause.is_some() {
            true => self.writes.push_front((call, row)),
            false => self.writes.push_back((call, row)),
        }
    }

    /// Completes the writes that no longer need to wait, and returns whether others remain.
    pub(crate) fn finish_writes(&mut self, cx: &mut Context, ledger: &mut Ledger) -> bool {
        let has_room = self.backlog(ledger) <= self.options.buffer_batches;
        if has_room || ledger.refusal(self.id.group).is_some() {
            ledger.overflowing.remove(&self.id.group);
        }
        while let Some((call, row)) = self.writes.pop_front() {
            let Some(result) = self.accept(cx.now, ledger, &row).transpose() else {
                self.writes.push_front((call, row));
                return true;
            };
            cx.finish(call, result.map(CallResult::Written));
        }
        false
    }

    fn backlog(&self, ledger: &Ledger) -> usize {
        self.unsent.len() + ledger.untaken(self.id.group)
    }

    /// Buffers a row and returns its batch, or `None` if the row must wait for room.
    fn accept(
        &mut self,
        now: Instant,
        ledger: &mut Ledger,
        row: &Row,
    ) -> Result<Option<Arc<Ticket>>, Error> {
        if let Some(refusal) = ledger.refusal(self.id.group) {
            return Err(refusal.clone());
        }
        let cause = row.cause.as_ref();
        if let Some(flush) = self.closing {
            if !cause.is_some_and(|cause| ledger.covers(flush, cause)) {
                return Err(writer_closed());
            }
        }
        let backlog = self.backlog(ledger);
        // Other rows must not fill the batch that a handler has started beyond the limit.
        let is_over = backlog > self.options.buffer_batches || !ledger.overflowing.is_empty();
        if is_over && cause.is_none() {
            return Ok(None);
        }
        if !self.push(&row.data, row.size, self.options.batch_rows) {
            self.open_until = None;
            if backlog >= self.options.buffer_batches && cause.is_none() {
                return Ok(None);
            }
            let is_foreign = cause.is_some_and(|cause| cause.group() != self.id.group);
            if is_foreign && backlog >= self.options.buffer_batches {
                ledger.overflowing.insert(self.id.group);
            }
            self.start_batch(now, ledger, row);
        }
        Ok(self.unsent.back().map(|batch| {
            if batch.count >= self.options.batch_rows || batch.size >= self.options.batch_bytes {
                self.open_until = None;
            }
            if let Some(cause) = cause {
                ledger.add_rewrite(cause, &batch.ticket);
            }
            Arc::clone(&batch.ticket)
        }))
    }

    fn start_batch(&mut self, now: Instant, ledger: &mut Ledger, row: &Row) {
        self.last_batch = self.last_batch.saturating_add(1);
        self.rows_written += 1;
        self.open_until = Some(now + self.options.linger);
        let member = Member {
            group: self.id.group,
            tag: self.last_batch,
            rows: 0,
        };
        self.unsent.push_back(Batch {
            ticket: ledger.add_written(self.id.ledger, member),
            rows: row.data.to_vec(),
            count: 1,
            size: self.encoder.overhead().saturating_add(row.size),
        });
    }

    pub(crate) fn has_call(&self, call: CallId) -> bool {
        self.writes.iter().any(|(other, _)| *other == call)
    }

    /// Removes a waiting write, and returns whether there was one.
    pub(crate) fn stop(&mut self, call: CallId) -> bool {
        let index = self.writes.iter().position(|(other, _)| *other == call);
        index.and_then(|index| self.writes.remove(index)).is_some()
    }

    // ---- batches

    /// Ends the linger time. The open batch still accepts rows until it is sent, so callers that
    /// each write and flush share batches.
    pub(crate) fn end_linger(&mut self) {
        self.open_until = self.open_until.and(Some(Instant::ORIGIN));
    }

    /// Accepts only the rows that `flush` will wait for.
    pub(crate) fn close(&mut self, flush: FlushId) {
        self.closing = Some(flush);
    }

    /// Returns the end of the linger time, if that is still to come.
    pub(crate) fn lingers_until(&self, now: Instant) -> Option<Instant> {
        self.open_until.filter(|due| *due > now)
    }

    /// Returns a bound on the size of the oldest batch, if it should be sent now.
    pub(crate) fn ready(&self, now: Instant) -> Option<usize> {
        let lingers = self.unsent.len() == 1 && self.lingers_until(now).is_some();
        let is_in_flight = (self.last_sent.as_ref()).is_some_and(|last| last.outcome().is_none());
        let must_wait = lingers || (self.options.ordered && is_in_flight);
        self.unsent
            .front()
            .filter(|_| !must_wait)
            .map(|batch| batch.size)
    }

    /// Takes and encodes the oldest batch. The caller must send it or resolve it.
    pub(crate) fn pop(
        &mut self,
        ledger: &mut Ledger,
    ) -> Option<(Arc<Ticket>, Result<Bytes, String>)> {
        let batch = self.unsent.pop_front()?;
        if self.unsent.is_empty() {
            self.open_until = None;
        }
        let ipc = self.encoder.encode(&batch.rows, batch.count);
        ledger.seal(
            &batch.ticket,
            batch.count as u64,
            ipc.clone().unwrap_or_default(),
        );
        self.last_sent = Some(Arc::clone(&batch.ticket));
        Some((batch.ticket, ipc))
    }
}
