//! Writers: linger, batching, ordering, backpressure, failures and flushes.

use std::sync::Arc;

use nervix_engine::{
    Call, CallId, CallResult, ConnId, EndpointId, Engine, ErrorKind, Flush, Now, Receipt, Row,
    Stop, SubmissionResult, WriterEvent, WriterId, WriterOptions,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::writers::{encoder, options, write, LINGER};
use crate::harness::{Harness, RETRY_TIMEOUT};

/// A writer of a producer with a credit of two batches.
struct Setup {
    harness: Harness,
    conn: ConnId,
    producer: EndpointId,
    open_id: u64,
    writer: WriterId,
}

impl Setup {
    fn new(options: WriterOptions) -> Self {
        let (mut harness, conn) = Harness::connected();
        let (producer, open_id) = harness.producer(conn);
        let now = harness.time();
        let writer = harness.engine.add_writer(now, producer, options, encoder());
        Self {
            harness,
            conn,
            producer,
            open_id,
            writer,
        }
    }

    fn single_rows() -> Self {
        Self::new(WriterOptions {
            batch_rows: 1,
            ..options()
        })
    }

    fn enter<R>(&mut self, f: impl FnOnce(&mut Engine, Now, WriterId) -> R) -> R {
        let now = self.harness.time();
        let result = f(&mut self.harness.engine, now, self.writer);
        self.harness.pump();
        result
    }

    fn start_write(&mut self, row: &str) -> CallId {
        self.harness.call(write(self.writer, row.as_bytes()))
    }

    fn receipt(&mut self, call: CallId) -> Arc<Receipt> {
        match self.harness.result(call) {
            Ok(CallResult::Written(receipt)) => receipt,
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, row: &str) -> Arc<Receipt> {
        let call = self.start_write(row);
        self.receipt(call)
    }

    /// Checks the next batch on the wire, and returns its request.
    fn sends(&mut self, rows: &str) -> u64 {
        let (request, _, batch) = self.harness.expect_batch(self.conn);
        assert_eq!(batch, rows.as_bytes());
        request
    }

    fn reply(&mut self, request: u64, body: ReplyBody) {
        self.harness.reply(self.conn, request, body);
    }

    /// Writes a row that the graph fails.
    fn fail(&mut self, row: &str) {
        self.write(row);
        let request = self.sends(row);
        self.reply(request, batch_failed(ProcessingFailure::Rejected));
    }

    fn settle(&mut self, handled: bool) {
        let failure = self.enter(Engine::take_failure).unwrap();
        self.enter(|engine, now, id| engine.settle_failure(now, id, &failure, handled));
    }

    fn flush(&mut self) -> (Flush, CallId) {
        let mut flush = Flush::default();
        self.enter(|engine, now, id| engine.flush_writer(now, id, &mut flush));
        let event = WriterEvent::AllFinished(flush.last_batch());
        (
            flush,
            self.harness.call(Call::AwaitWriter(self.writer, event)),
        )
    }
}

fn is_not_admitted(receipt: &Receipt) -> bool {
    let outcome = receipt.outcome().unwrap();
    matches!(outcome.result, SubmissionResult::NotAdmitted(_))
}

#[test]
fn batch_is_sent_after_linger_or_when_full() {
    let mut setup = Setup::new(options());
    let first = setup.write("a");
    setup.harness.advance(LINGER - 1);
    assert!(setup.enter(|engine, _, id| engine.append_row(id, first.batch(), b"b", 1)));
    setup.harness.sends_nothing(setup.conn);
    setup.harness.advance(1);
    let request = setup.sends("ab");
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, first.batch(), b"x", 1)));
    setup.reply(request, batch_completed());
    assert_eq!(first.outcome().unwrap().result, SubmissionResult::Completed);

    for row in ["c", "d", "e"] {
        setup.write(row);
    }
    setup.sends("cde");
    let large = "f".repeat(60);
    setup.write(&large);
    setup.write(&"g".repeat(41));
    setup.sends(&large);
}

#[test]
fn writes_wait_for_room_in_order() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c", "d"] {
        setup.write(row);
    }
    let [stopped, first, second] = ["x", "e", "f"].map(|row| setup.start_write(row));
    setup.harness.stop(stopped, Stop::Deadline);
    setup.harness.fails(stopped, ErrorKind::Deadline);
    let mut requests = vec![setup.sends("a"), setup.sends("b")];
    setup.reply(requests.remove(0), batch_completed());
    setup.receipt(first);
    assert!(setup.harness.is_waiting(second));
    for row in ["c", "d", "e", "f"] {
        requests.push(setup.sends(row));
        setup.reply(requests.remove(0), batch_completed());
    }
    setup.harness.sends_nothing(setup.conn);
}

#[test]
fn ordered_writer_waits_for_a_retried_batch() {
    let mut setup = Setup::new(WriterOptions {
        batch_rows: 1,
        ordered: true,
        ..options()
    });
    setup.write("a");
    setup.write("b");
    let request = setup.sends("a");
    setup.reply(request, batch_refused(SubmissionRefusal::Busy));
    setup
        .harness
        .advance(ingestor("d", "i").retry_backoff_nanos);
    let request = setup.sends("a");
    setup.harness.sends_nothing(setup.conn);
    setup.reply(request, batch_failed(ProcessingFailure::Rejected));
    setup.sends("b");
}

#[test]
fn writer_and_submits_take_turns() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c", "d"] {
        setup.write(row);
    }
    let submits = ["1", "2"].map(|batch| Call::Submit(setup.producer, batch.into()));
    let [first, second] = submits.map(|call| setup.harness.call(call));
    let requests = [setup.sends("a"), setup.sends("b")];
    setup.reply(requests[0], batch_completed());
    setup.sends("1");
    setup.harness.submitted(first);
    setup.reply(requests[1], batch_completed());
    setup.sends("c");
    assert!(setup.harness.is_waiting(second));
}

#[test]
fn flushed_batch_grows_until_it_has_credit() {
    let mut setup = Setup::new(options());
    for row in ["a", "b", "c", "d"] {
        setup.write(row);
        setup.flush();
    }
    let request = setup.sends("a");
    setup.sends("b");
    setup.reply(request, batch_completed());
    setup.sends("cd");
}

#[test]
fn every_flush_that_waited_reports_the_failure() {
    let mut setup = Setup::single_rows();
    setup.write("a");
    let request = setup.sends("a");
    let flushes = [setup.flush(), setup.flush()];
    setup.fail("later");
    setup.settle(false);
    setup.reply(request, batch_failed(ProcessingFailure::Rejected));
    assert!(setup.harness.is_waiting(flushes[0].1));
    setup.settle(false);
    for (flush, call) in &flushes {
        setup.harness.result(*call).unwrap();
        setup.enter(|engine, _, id| engine.acknowledge_writer_flush(id, flush));
        let failures = flush.failures();
        let rows: Vec<_> = failures.listed().map(|failure| &failure.rows).collect();
        assert_eq!(rows, [b"a"]);
    }
    let failures = setup.flush().0.failures();
    let rows: Vec<_> = failures.listed().map(|failure| &failure.rows).collect();
    assert_eq!(rows, [b"later"]);
}

#[test]
fn failures_need_bounded_memory() {
    let mut setup = Setup::single_rows();
    setup.fail("handled");
    setup.settle(true);
    for _ in 0..150 {
        setup.fail("a");
        setup.settle(false);
    }
    let failures = setup.flush().0.failures();
    assert_eq!((failures.listed().count(), failures.count()), (100, 150));

    setup.fail("b");
    setup.fail("c");
    let call = setup.start_write("d");
    assert!(setup.harness.is_waiting(call));
    setup.settle(true);
    setup.receipt(call);
}

#[test]
fn untaken_failure_closes_the_fast_path() {
    let mut setup = Setup::new(options());
    setup.write("a");
    setup.flush();
    let request = setup.sends("a");
    let batch = setup.write("b").batch();
    setup.reply(request, batch_failed(ProcessingFailure::Rejected));
    assert!(setup.harness.engine.take_new_failure());
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, batch, b"c", 1)));
    setup.settle(true);
    assert!(setup.enter(|engine, _, id| engine.append_row(id, batch, b"c", 1)));
}

// rule: P-5, P-8
#[test]
fn buffered_rows_survive_a_reconnect_and_sent_ones_are_not_resent() {
    let mut setup = Setup::single_rows();
    let sent = setup.write("a");
    setup.sends("a");
    setup.harness.lose(setup.conn);
    let result = sent.outcome().unwrap().result;
    assert!(matches!(result, SubmissionResult::OutcomeUnknown(_)));
    setup.write("b");
    setup.conn = setup.harness.reconnected();
    let (request, _) = setup.harness.expect_open_ingestor(setup.conn);
    setup.reply(request, producer_opened(ingestor("d", "i")));
    setup.sends("b");
    setup.harness.sends_nothing(setup.conn);
}

#[test]
fn buffered_rows_fail_after_the_retry_timeout() {
    let mut setup = Setup::single_rows();
    setup.harness.lose(setup.conn);
    let receipts = [setup.write("a"), setup.write("b")];
    setup.harness.advance(RETRY_TIMEOUT - 1);
    assert!(receipts[0].outcome().is_none());
    setup.harness.advance(1);
    assert!(receipts.iter().all(|receipt| is_not_admitted(receipt)));
}

#[test]
fn abort_withdraws_batches_that_wait_for_admission() {
    let mut setup = Setup::single_rows();
    let sent = setup.write("a");
    let request = setup.sends("a");
    let suspended = admission(setup.open_id, ProducerAdmission::Suspended);
    setup.harness.frame(setup.conn, suspended);
    let unsent = [setup.write("b"), setup.write("c")];
    setup.enter(Engine::abort_writer);
    assert!(unsent.iter().all(|receipt| is_not_admitted(receipt)));
    let open = admission(setup.open_id, ProducerAdmission::Open);
    setup.harness.frame(setup.conn, open);
    setup.reply(request, batch_completed());
    setup.harness.sends_nothing(setup.conn);
    let result = sent.outcome().unwrap().result;
    assert!(matches!(result, SubmissionResult::OutcomeUnknown(_)));
    let stats = setup.enter(|engine, _, id| engine.writer_stats(id));
    assert_eq!(
        (stats.completed, stats.unknown, stats.not_admitted),
        (0, 1, 2)
    );
}

#[test]
fn stopped_domain_ends_the_writer() {
    let mut setup = Setup::new(options());
    let receipt = setup.write("a");
    let ended = producer_ended(setup.open_id, ProducerEndReason::DomainStopped);
    setup.harness.frame(setup.conn, ended);
    assert!(is_not_admitted(&receipt));
    let call = setup.start_write("b");
    setup.harness.fails(call, ErrorKind::ReopenRequired);
}

// rule: B-16
#[test]
fn rows_wait_for_start_with_reopen() {
    let mut setup = Setup::new(WriterOptions {
        reopen: true,
        ..options()
    });
    let ended = producer_ended(setup.open_id, ProducerEndReason::DomainStopped);
    setup.harness.frame(setup.conn, ended);
    setup.harness.sends_nothing(setup.conn);
    let receipt = setup.write("a");
    setup.harness.advance(2 * LINGER);
    let (request, _) = setup.harness.expect_open_ingestor(setup.conn);
    setup.reply(request, producer_refused(ProducerRefusal::DomainStopped));
    assert!(receipt.outcome().is_none());
    let retry_at = setup.harness.next_wakeup().unwrap();
    setup
        .harness
        .advance(retry_at - setup.harness.time().mono.as_nanos());
    let (request, _) = setup.harness.expect_open_ingestor(setup.conn);
    let mut restarted = ingestor("d", "i");
    restarted.generation += 1;
    setup.reply(request, producer_opened(restarted));
    setup.sends("a");
}

#[test]
fn closed_session_resolves_every_row() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c"] {
        setup.write(row);
    }
    let call = Call::AwaitWriter(setup.writer, WriterEvent::AllResolved(3));
    let call = setup.harness.call(call);
    setup.harness.shut_down();
    setup.harness.result(call).unwrap();
    let stats = setup.enter(|engine, _, id| engine.writer_stats(id));
    assert_eq!(
        (stats.pending, stats.unknown, stats.not_admitted),
        (0, 2, 1)
    );
}

#[test]
fn overfilling_write_overtakes_those_that_wait() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    setup.fail("b");
    setup.start_write("c");
    let row = Row {
        data: "d".into(),
        size: 1,
        overfill: true,
    };
    let call = setup.harness.call(Call::Write(setup.writer, row));
    assert_eq!(setup.receipt(call).batch(), 3);
    setup.sends("d");
}
