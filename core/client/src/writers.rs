//! Writer handles. The engine keeps the rows, and a group of the ledger accounts for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_batch::RowFormat;
use nervix_engine::{
    Call, CallResult, Contract, EndpointId, Engine, Error, ErrorKind, Row, RowEncoder, WriterId,
    WriterOptions,
};

use crate::cancel::Cancel;
use crate::endpoints::batch_error;
use crate::ledger::{Group, Ledger, Submission};
use crate::session::unexpected;

/// Timers fire up to this much late. They are set early, because `linger` is an upper bound.
const TIMER_SLACK: Duration = Duration::from_millis(1);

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

/// Collects packed rows into batches for a producer. Thread-safe. It keeps neither the session nor
/// the producer open, and lives as long as its group.
#[derive(Debug)]
pub struct Writer {
    group: Arc<Group>,
    encoder: Arc<Encoder>,
    max_batch_bytes: usize,
}

impl Writer {
    pub(crate) fn new(
        ledger: &Arc<Ledger>,
        producer: EndpointId,
        contract: &Contract,
        mut options: WriterOptions,
    ) -> Result<Self, Error> {
        if options.batch_rows == 0 || options.buffer_batches == 0 {
            let reason = "batch_rows and buffer_batches must be at least 1";
            return Err(Error::new(ErrorKind::InvalidArgument, reason));
        }
        let format = RowFormat::new(Arc::clone(&contract.schema)).map_err(batch_error)?;
        let encoder = Arc::new(Encoder(format));
        let max_batch_bytes = usize::try_from(contract.max_batch_bytes).unwrap_or(usize::MAX);
        options.linger -= TIMER_SLACK.min(options.linger / 2);
        let add = |engine: &mut Engine, now| {
            engine.add_writer(now, producer, ledger.id, options, encoder.clone())
        };
        let group = Group {
            id: ledger.session.enter(add)??.group,
            ledger: Arc::clone(ledger),
        };
        Ok(Self {
            group: Arc::new(group),
            encoder,
            max_batch_bytes,
        })
    }

    /// Returns the group that accounts for the writer's batches.
    pub fn group(&self) -> &Arc<Group> {
        &self.group
    }

    pub fn id(&self) -> WriterId {
        WriterId {
            ledger: self.group.ledger.id,
            group: self.group.id,
        }
    }

    /// The fast path of `write`: adds a row to `batch`, or returns false and does nothing.
    pub fn append(&self, batch: u64, row: &[u8]) -> bool {
        self.encoder.0.check(row).is_some_and(|size| {
            let append = |engine: &mut Engine| engine.append_row(self.id(), batch, row, size);
            (self.group.ledger.session.enter_quietly(append)).unwrap_or(false)
        })
    }

    /// Waits for room, buffers a row and returns its batch. After an error, it was not buffered.
    /// `cause` is the failure that the caller is handling, if any.
    pub fn write(
        &self,
        row: &[u8],
        cause: Option<&Submission>,
        cancel: Option<&Cancel>,
    ) -> Result<Submission, Error> {
        let ledger = &self.group.ledger;
        if let Some(cause) = cause {
            ledger.check_owns(&cause.ledger)?;
            if !cause.is_taken {
                let reason = "the cause is not a failure that was taken from a writer";
                return Err(Error::new(ErrorKind::InvalidArgument, reason));
            }
        }
        let row = Row {
            size: self.measure(row)?,
            data: Bytes::copy_from_slice(row),
            cause: cause.map(|cause| Arc::clone(&cause.ticket)),
        };
        // A stopped token ends only the wait for room.
        match ledger.session.begin(Call::Write(self.id(), row), cancel)? {
            CallResult::Written(ticket) => Ok(ledger.wrap(ticket)),
            other => Err(unexpected(&other)),
        }
    }

    /// Checks a row, and that it fits into a batch of its own. Returns a bound on its size.
    fn measure(&self, row: &[u8]) -> Result<usize, Error> {
        let encoder = &self.encoder;
        let limit = self.max_batch_bytes;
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

    /// Takes the oldest failure that no caller has taken.
    pub fn take_failure(&self) -> Option<Submission> {
        let ledger = &self.group.ledger;
        let ticket = (ledger.session).enter(|engine, now| engine.take_failure(now, self.id()));
        let mut failure = ledger.wrap(ticket.ok()??);
        failure.is_taken = true;
        Some(failure)
    }

    /// Counts the failures that can be taken, and those that were neither handled nor reported.
    /// After a fork they are the parent's, so there are none.
    pub fn failures(&self) -> (u64, u64) {
        let Group { ledger, id } = &*self.group;
        let counts = ledger.enter(|ledger| (ledger.untaken(*id) as u64, ledger.unreported(*id)));
        counts.unwrap_or_default()
    }
}
