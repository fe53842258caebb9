//! `nxx_writer`.

use std::sync::Arc;
use std::time::Duration;

use nervix_client::{Cancel, Group, Ledger, Producer, Submission, Writer};
use nervix_engine::WriterOptions;

use crate::arguments::{export, export_free, MaybeOut, Out};

/// A batch is full at this size, unless the producer's limit is lower.
const MAX_BATCH_BYTES: usize = 1 << 20;

export! {
    fn nxx_producer_writer(
        producer: &Producer,
        ledger: &Arc<Ledger>,
        linger_nanos: u64,
        batch_rows: usize,
        buffer_batches: usize,
        ordered: bool,
        reopen: bool,
        out: Out<*mut Writer>,
    ) -> FfiResult {
        let options = WriterOptions {
            linger: Duration::from_nanos(linger_nanos),
            batch_rows,
            batch_bytes: MAX_BATCH_BYTES,
            buffer_batches,
            ordered,
            reopen,
        };
        out.put_boxed(producer.writer(ledger, options)?)
    }

    fn nxx_writer_group(writer: &Writer, id: Out<u64>, out: Out<*mut Arc<Group>>) -> FfiResult {
        id.put(writer.id().group.0)?;
        out.put_boxed(Arc::clone(writer.group()))
    }

    fn nxx_writer_write(
        writer: &Writer,
        (row, row_len): &[u8],
        cause: Option<&Submission>,
        cancel: Option<Cancel>,
        batch: Out<u64>,
        out: Out<*mut Submission>,
    ) -> FfiResult {
        let submission = writer.write(row, cause, cancel.as_ref())?;
        batch.put(submission.tag())?;
        out.put_boxed(submission)
    }

    fn nxx_writer_append(writer: &Writer, batch: u64, (row, row_len): &[u8]) -> bool {
        writer.append(batch, row)
    }

    fn nxx_writer_failures(writer: &Writer, untaken: MaybeOut<u64>, unreported: MaybeOut<u64>) {
        let counts = writer.failures();
        untaken.put(counts.0);
        unreported.put(counts.1);
    }

    fn nxx_writer_take_failure(writer: &Writer, out: Out<*mut Submission>) -> bool {
        let failure = writer.take_failure();
        failure.is_some_and(|failure| out.put_boxed(failure).is_ok())
    }
}

export_free!(nxx_writer_free, Writer);
