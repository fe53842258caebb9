//! `nxx_writer`, and its receipts, failures and flushes.

use std::sync::Arc;
use std::time::Duration;

use nervix_batch::Batch;
use nervix_client::{Batching, Cancel, Producer, Writer, WriterFailure, WriterFlush};
use nervix_engine::{Receipt, SubmissionOutcome, WriterEvent};

use crate::arguments::{export, export_free, MaybeOut, Out};

export! {
    fn nxx_producer_writer(
        producer: &Producer,
        linger_nanos: u64,
        batch_rows: usize,
        buffer_batches: usize,
        ordered: bool,
        reopen: bool,
        out: Out<*mut Writer>,
    ) -> FfiResult {
        let batching = Batching {
            linger: Duration::from_nanos(linger_nanos),
            batch_rows,
            buffer_batches,
            ordered,
            reopen,
        };
        out.put_boxed(producer.writer(&batching)?)
    }

    fn nxx_writer_write(
        writer: &Writer,
        (row, row_len): &[u8],
        overfill: bool,
        cancel: Option<Cancel>,
        out: Out<*mut Receipt>,
    ) -> FfiResult {
        out.put_shared(writer.write(row, overfill, cancel.as_ref())?)
    }

    fn nxx_writer_append(writer: &Writer, batch: u64, (row, row_len): &[u8]) -> bool {
        writer.append(batch, row)
    }

    fn nxx_writer_wait_batch(writer: &Writer, batch: u64, cancel: Option<Cancel>) -> FfiResult {
        writer.wait(WriterEvent::Resolved(batch), cancel.as_ref())
    }

    fn nxx_writer_wait_failure(writer: &Writer, cancel: Option<Cancel>) -> FfiResult {
        writer.wait(WriterEvent::Failure, cancel.as_ref())
    }

    fn nxx_writer_take_failure(writer: &Writer, out: Out<*mut WriterFailure>) -> bool {
        let failure = writer.take_failure();
        failure.is_some_and(|failure| out.put_boxed(failure).is_ok())
    }

    fn nxx_writer_rows(
        writer: &Writer,
        pending: MaybeOut<u64>,
        completed: MaybeOut<u64>,
        not_admitted: MaybeOut<u64>,
        failed: MaybeOut<u64>,
        unknown: MaybeOut<u64>,
    ) {
        let stats = writer.stats();
        pending.put(stats.pending);
        completed.put(stats.completed);
        not_admitted.put(stats.not_admitted);
        failed.put(stats.failed);
        unknown.put(stats.unknown);
    }

    fn nxx_writer_untaken(writer: &Writer) -> u64 {
        writer.stats().untaken
    }

    fn nxx_writer_unreported(writer: &Writer) -> u64 {
        writer.stats().unreported
    }

    fn nxx_writer_close(writer: &Writer) {
        writer.close()
    }

    fn nxx_writer_abort(writer: &Writer) {
        writer.abort()
    }

    fn nxx_receipt_batch(receipt: &Receipt) -> u64 {
        receipt.batch()
    }

    fn nxx_receipt_outcome(receipt: &Receipt, out: Out<*mut SubmissionOutcome>) -> bool {
        let outcome = receipt.outcome();
        outcome.is_some_and(|outcome| out.put_boxed(outcome.clone()).is_ok())
    }

    fn nxx_receipt_free(receipt: Arc<Receipt>) {
        drop(receipt)
    }

    fn nxx_writer_failure_rows(failure: &WriterFailure, out: Out<*mut Batch>) -> FfiResult {
        out.put_shared(Arc::new(failure.rows()?))
    }

    fn nxx_writer_failure_outcome(
        failure: &WriterFailure,
        out: Out<*mut SubmissionOutcome>,
    ) -> FfiResult {
        out.put_boxed(failure.outcome().clone())
    }

    fn nxx_writer_failure_settle(failure: &WriterFailure, handled: bool) {
        failure.settle(handled)
    }

    fn nxx_writer_flush_new(writer: &Writer, out: Out<*mut WriterFlush>) -> FfiResult {
        out.put_boxed(writer.flush())
    }

    fn nxx_writer_flush_extend(flush: &mut WriterFlush) {
        flush.extend()
    }

    fn nxx_writer_flush_wait(
        flush: &WriterFlush,
        settled: bool,
        cancel: Option<Cancel>,
    ) -> FfiResult {
        flush.wait(settled, cancel.as_ref())
    }

    fn nxx_writer_flush_failure_count(flush: &WriterFlush) -> u64 {
        flush.failure_count()
    }

    fn nxx_writer_flush_failure(
        flush: &WriterFlush,
        index: usize,
        out: Out<*mut WriterFailure>,
    ) -> bool {
        let failure = flush.failure(index);
        failure.is_some_and(|failure| out.put_boxed(failure).is_ok())
    }

    fn nxx_writer_flush_acknowledge(flush: &WriterFlush) {
        flush.acknowledge()
    }
}

export_free!(nxx_writer_free, Writer);
export_free!(nxx_writer_failure_free, WriterFailure);
export_free!(nxx_writer_flush_free, WriterFlush);
