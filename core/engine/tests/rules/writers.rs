//! Writers: linger, batching, ordering, backpressure, failures and flushes.

use std::sync::Arc;

use nervix_engine::{
    Awaited, Call, CallId, CallResult, ConnId, EndpointId, Engine, ErrorKind, FlushId, Ledger, Now,
    Row, Stop, SubmissionResult, Ticket, WriterId, WriterOptions,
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
        let engine = &mut harness.engine;
        let ledger = engine.open_ledger("d.i");
        let writer = engine
            .add_writer(now, producer, ledger, options, encoder())
            .unwrap();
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

    /// Adds a writer of the same producer, and makes it the current one. Returns the previous.
    fn add_writer(&mut self, options: WriterOptions) -> WriterId {
        let producer = self.producer;
        let added = self.enter(|engine, now, id| {
            engine.add_writer(now, producer, id.ledger, options, encoder())
        });
        std::mem::replace(&mut self.writer, added.unwrap())
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.harness.engine.ledger(self.writer.ledger).unwrap()
    }

    fn submit(&mut self, batch: &str) -> CallId {
        let ticket = Ticket::new(self.writer.ledger, None);
        let batch = batch.to_owned().into();
        self.harness
            .call(Call::SubmitTicket(self.producer, batch, ticket))
    }

    fn set_admission(&mut self, state: ProducerAdmission) {
        self.harness
            .frame(self.conn, admission(self.open_id, state));
    }

    /// Returns the completed, not admitted, unknown and pending rows.
    fn rows(&mut self) -> [u64; 4] {
        let rows = self.enter(|engine, _, id| engine.group_rows(id.ledger, id.group));
        let (rows, pending) = rows.unwrap();
        [rows.completed, rows.not_admitted, rows.unknown, pending]
    }

    fn abort(&mut self) {
        self.enter(|engine, now, id| engine.close_group(now, id.ledger, id.group));
    }

    /// Writes a row as the handler of a failure does.
    fn start_rewrite(&mut self, cause: &Arc<Ticket>, row: &str) -> CallId {
        let row = Row {
            data: row.to_owned().into(),
            size: row.len(),
            cause: Some(Arc::clone(cause)),
        };
        self.harness.call(Call::Write(self.writer, row))
    }

    /// Fails a batch, and handles that by writing another row.
    fn fail_and_rewrite(&mut self, request: u64, row: &str) -> CallId {
        self.reply(request, batch_failed(ProcessingFailure::Rejected));
        let failure = self.enter(Engine::take_failure).unwrap();
        let call = self.start_rewrite(&failure, row);
        self.enter(|engine, now, _| engine.settle_failure(now, &failure, true));
        call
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

    fn receipt(&mut self, call: CallId) -> Arc<Ticket> {
        match self.harness.result(call) {
            Ok(CallResult::Written(receipt)) => receipt,
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, row: &str) -> Arc<Ticket> {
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
        self.enter(|engine, now, _| engine.settle_failure(now, &failure, handled));
    }

    fn flush(&mut self) -> (FlushId, CallId) {
        self.begin_flush(Some(self.writer), false)
    }

    fn begin_flush(&mut self, writer: Option<WriterId>, closes: bool) -> (FlushId, CallId) {
        let scope = writer.map(|writer| writer.group);
        let flush = self.enter(|engine, now, id| engine.begin_flush(now, id.ledger, scope, closes));
        let flush = flush.unwrap();
        let call = Call::Await(self.writer.ledger, Awaited::Flush(flush));
        (flush, self.harness.call(call))
    }

    /// Ends a flush, and returns the rows of the batches that it reports.
    fn reported(&mut self, (flush, call): (FlushId, CallId)) -> Vec<String> {
        self.harness.result(call).unwrap();
        let report = self.ledger().read_flush(flush);
        self.ledger().acknowledge_flush(flush);
        let contents = report.listed.iter().map(|ticket| ticket.failed_ipc());
        let contents = contents.map(|rows| rows.map_or(&b"submitted"[..], |rows| rows));
        contents
            .map(|rows| String::from_utf8_lossy(rows).into())
            .collect()
    }

    fn unreported(&mut self, writer: Option<WriterId>) -> Vec<String> {
        let flush = self.begin_flush(writer, false);
        self.reported(flush)
    }
}

fn is_not_admitted(receipt: &Ticket) -> bool {
    let outcome = receipt.outcome().unwrap();
    matches!(outcome.result, SubmissionResult::NotAdmitted(_))
}

#[test]
fn batch_is_sent_after_linger_or_when_full() {
    let mut setup = Setup::new(options());
    let first = setup.write("a");
    setup.harness.advance(LINGER - 1);
    assert!(setup.enter(|engine, _, id| engine.append_row(id, first.tag(), b"b", 1)));
    setup.harness.sends_nothing(setup.conn);
    setup.harness.advance(1);
    let request = setup.sends("ab");
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, first.tag(), b"x", 1)));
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
fn batch_is_full_at_exactly_its_size() {
    let mut setup = Setup::new(options());
    let rows = ["a".repeat(60), "b".repeat(40)];
    for row in &rows {
        setup.write(row);
    }
    setup.sends(&rows.concat());
    assert_eq!(setup.rows(), [0, 0, 0, 2]);
}

#[test]
fn closing_an_idle_writer_wakes_no_host() {
    let mut setup = Setup::new(options());
    setup.abort();
    assert!(!setup.harness.engine.take_new_failure());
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

// rule: P-4
#[test]
fn credit_is_first_come_first_served() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c", "d"] {
        setup.write(row);
    }
    setup.submit("1");
    setup.add_writer(WriterOptions {
        batch_rows: 1,
        ..options()
    });
    setup.write("x");
    setup.write("y");
    let cancelled = setup.submit("cancelled");
    setup.submit("2");
    setup.harness.stop(cancelled, Stop::Cancelled);
    let mut requests = vec![setup.sends("a"), setup.sends("b")];
    // A writer has one place, and its next batch goes to the end.
    for batch in ["c", "1", "x", "2", "d", "y"] {
        setup.reply(requests.remove(0), batch_completed());
        requests.push(setup.sends(batch));
        setup.harness.sends_nothing(setup.conn);
    }
}

// rule: P-4
#[test]
fn small_batches_do_not_pass_a_large_one() {
    // The credit is 1000 bytes.
    let [first, large] = ["a", "1"].map(|content| content.repeat(600));
    for is_cancelled in [false, true] {
        let mut setup = Setup::single_rows();
        setup.submit(&first);
        let request = setup.sends(&first);
        let call = setup.submit(&large);
        setup.write("b");
        setup.harness.sends_nothing(setup.conn);
        if is_cancelled {
            setup.harness.stop(call, Stop::Deadline);
        } else {
            setup.reply(request, batch_completed());
            setup.sends(&large);
        }
        setup.sends("b");
    }
}

#[test]
fn writer_that_cannot_send_holds_nobody_up() {
    let mut setup = Setup::new(WriterOptions {
        batch_rows: 1,
        ordered: true,
        ..options()
    });
    setup.write("a");
    let first = setup.sends("a");
    setup.write("b");
    setup.submit("1");
    let second = setup.sends("1");
    setup.set_admission(ProducerAdmission::Suspended);
    setup.reply(first, batch_completed());
    setup.reply(second, batch_completed());
    let call = setup.submit("2");
    setup.harness.submitted(call);
    setup.set_admission(ProducerAdmission::Open);
    setup.sends("2");
    setup.sends("b");
}

// rule: P-8, B-16
#[test]
fn rows_outlast_whatever_ends_a_suspended_attachment() {
    let endings = [
        None,
        Some(ProducerEndReason::Relocated),
        Some(ProducerEndReason::DomainStopped),
    ];
    for ending in endings {
        let mut setup = Setup::new(WriterOptions {
            reopen: true,
            ..options()
        });
        setup.set_admission(ProducerAdmission::Suspended);
        for row in ["a", "b"] {
            setup.write(row);
            setup.harness.advance(2 * LINGER);
        }
        match ending {
            Some(reason) => {
                setup
                    .harness
                    .frame(setup.conn, producer_ended(setup.open_id, reason));
                let due = setup.harness.next_wakeup().unwrap();
                setup.harness.advance(due - setup.harness.now);
            }
            None => {
                setup.harness.lose(setup.conn);
                setup.conn = setup.harness.reconnected();
            }
        }
        let (request, _) = setup.harness.expect_open_ingestor(setup.conn);
        setup.reply(request, producer_opened(ingestor("d", "i")));
        setup.sends("ab");
    }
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
    for flush in flushes {
        assert_eq!(setup.reported(flush), ["a", "later"]);
    }
    assert!(setup.unreported(None).is_empty());
}

#[test]
fn writer_flush_answers_only_for_its_writer() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    setup.settle(false);
    let first = setup.add_writer(WriterOptions {
        batch_rows: 1,
        ..options()
    });
    setup.fail("b");
    let second = setup.writer.group;
    assert_eq!(setup.ledger().next_failing(first.group), Some(second));
    setup.submit("1");
    let request = setup.sends("1");
    assert_eq!(setup.unreported(Some(first)), ["a"]);
    setup.settle(false);
    assert_eq!(setup.ledger().next_failing(first.group), None);
    setup.reply(request, batch_failed(ProcessingFailure::Rejected));
    assert_eq!(setup.unreported(None), ["b", "submitted"]);
    assert!(setup.unreported(Some(setup.writer)).is_empty());
}

#[test]
fn rows_that_a_writer_gave_up_are_reported_once() {
    for (is_freed, reporter) in [(false, None), (true, None), (false, Some(()))] {
        let mut setup = Setup::new(options());
        setup.set_admission(ProducerAdmission::Suspended);
        setup.write("a");
        setup.abort();
        setup.settle(false);
        if is_freed {
            setup.enter(|engine, now, id| engine.free_group(now, id.ledger, id.group));
        }
        assert_eq!(setup.unreported(reporter.map(|()| setup.writer)), ["a"]);
        assert!(setup.unreported(None).is_empty());
        assert_eq!(setup.harness.engine.counts().batches_failed, 1);
    }
}

#[test]
fn writer_that_is_freed_during_a_flush_is_reported_once() {
    for was_read in [false, true] {
        let mut setup = Setup::new(options());
        setup.set_admission(ProducerAdmission::Suspended);
        let (flush, _) = setup.begin_flush(None, false);
        setup.write("a");
        if was_read {
            assert_eq!(setup.ledger().read_flush(flush).count, 0);
        }
        setup.enter(|engine, now, id| engine.free_group(now, id.ledger, id.group));
        if !was_read {
            assert_eq!(setup.ledger().read_flush(flush).count, 1);
        }
        setup.ledger().acknowledge_flush(flush);
        assert_eq!(setup.unreported(None).len(), usize::from(was_read));
    }
}

#[test]
fn failures_of_freed_writers_need_bounded_memory() {
    let mut setup = Setup::single_rows();
    for number in 0..150 {
        setup.write("a");
        let request = setup.sends("a");
        if number != 120 {
            setup.reply(request, batch_failed(ProcessingFailure::Rejected));
        }
        let old = setup.add_writer(WriterOptions {
            batch_rows: 1,
            ..options()
        });
        setup.enter(|engine, now, _| engine.free_group(now, old.ledger, old.group));
    }
    let (flush, _) = setup.begin_flush(None, false);
    let report = setup.ledger().read_flush(flush);
    assert_eq!((report.listed.len(), report.count), (100, 150));
    let result = report.least_certain.unwrap().outcome().unwrap().result;
    assert!(matches!(result, SubmissionResult::OutcomeUnknown(_)));
}

#[test]
fn flush_waits_for_one_round_of_retries() {
    for (whole_ledger, retry_fails) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut setup = Setup::new(options());
        setup.write("a");
        let flush = setup.begin_flush((!whole_ledger).then_some(setup.writer), false);
        let request = setup.sends("a");
        setup.fail_and_rewrite(request, "b");
        // The retry does not linger.
        let request = setup.sends("b");
        // Neither do another thread's rows prolong the flush, nor does a third round.
        setup.write("other");
        assert!(setup.harness.is_waiting(flush.1));
        if retry_fails {
            setup.fail_and_rewrite(request, "c");
            assert_eq!(setup.reported(flush), ["b"]);
        } else {
            setup.reply(request, batch_completed());
            assert!(setup.reported(flush).is_empty());
        }
    }
}

#[test]
fn only_the_ledgers_flush_follows_a_retry_to_another_writer() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    let flushes = [setup.flush(), setup.begin_flush(None, false)];
    let failure = setup.enter(Engine::take_failure).unwrap();
    setup.add_writer(options());
    setup.start_rewrite(&failure, "b");
    setup.enter(|engine, now, _| engine.settle_failure(now, &failure, true));
    assert!(setup.reported(flushes[0]).is_empty());
    assert!(setup.harness.is_waiting(flushes[1].1));
    let request = setup.sends("b");
    setup.reply(request, batch_completed());
    assert!(setup.reported(flushes[1]).is_empty());
}

#[test]
fn closing_writer_accepts_only_one_round_of_retries() {
    let mut setup = Setup::new(options());
    setup.set_admission(ProducerAdmission::Suspended);
    let batch = setup.write("a").tag();
    let flush = setup.begin_flush(Some(setup.writer), true);
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, batch, b"x", 1)));
    let call = setup.start_write("x");
    setup.harness.fails(call, ErrorKind::Closed);
    setup.set_admission(ProducerAdmission::Open);
    let request = setup.sends("a");
    setup.fail_and_rewrite(request, "b");
    let request = setup.sends("b");
    let call = setup.fail_and_rewrite(request, "c");
    setup.harness.fails(call, ErrorKind::Closed);
    assert_eq!(setup.reported(flush), ["b"]);
}

#[test]
fn batch_that_receives_a_retry_belongs_to_the_second_round() {
    let mut setup = Setup::new(options());
    setup.write("a");
    setup.harness.advance(LINGER);
    let request = setup.sends("a");
    setup.set_admission(ProducerAdmission::Suspended);
    setup.write("b");
    let flush = setup.begin_flush(None, true);
    setup.fail_and_rewrite(request, "a");
    setup.set_admission(ProducerAdmission::Open);
    let request = setup.sends("ba");
    let call = setup.fail_and_rewrite(request, "c");
    setup.harness.fails(call, ErrorKind::Closed);
    assert_eq!(setup.reported(flush), ["ba"]);
}

#[test]
fn refused_retry_is_as_uncertain_as_the_first_attempt() {
    let mut setup = Setup::single_rows();
    let first = setup.write("a");
    let request = setup.sends("a");
    setup.fail_and_rewrite(request, "b");
    let (flush, _) = setup.flush();
    for (row, next) in [("b", "c"), ("c", "d")] {
        let request = setup.sends(row);
        setup.reply(request, batch_refused(SubmissionRefusal::Draining));
        let failure = setup.enter(Engine::take_failure).unwrap();
        setup.start_rewrite(&failure, next);
        setup.enter(|engine, now, _| engine.settle_failure(now, &failure, true));
    }
    let report = setup.ledger().read_flush(flush);
    assert_eq!(report.count, 1);
    assert_eq!(report.least_certain.unwrap().outcome(), first.outcome());
}

#[test]
fn freed_writer_leaves_its_failures_to_a_waiting_flush() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c", "d"] {
        setup.write(row);
    }
    let full = setup.start_write("e");
    let flush = setup.begin_flush(None, false);
    let submit = setup.submit("1");
    setup.enter(|engine, now, id| engine.free_group(now, id.ledger, id.group));
    setup.harness.fails(full, ErrorKind::Closed);
    assert_eq!(setup.reported(flush), ["a", "b", "c", "d"]);
    let request = setup.sends("a");
    setup.reply(request, batch_completed());
    setup.harness.submitted(submit);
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
    let (flush, _) = setup.flush();
    let report = setup.ledger().read_flush(flush);
    assert_eq!((report.listed.len(), report.count), (100, 150));

    setup.fail("b");
    setup.fail("c");
    let call = setup.start_write("d");
    assert!(setup.harness.is_waiting(call));
    let group = setup.writer.group;
    assert_eq!(setup.ledger().unreported(group), 152);
    setup.settle(true);
    setup.receipt(call);
}

#[test]
fn unsettled_failure_closes_the_fast_path() {
    let mut setup = Setup::new(options());
    setup.write("a");
    setup.flush();
    let request = setup.sends("a");
    let batch = setup.write("b").tag();
    setup.reply(request, batch_failed(ProcessingFailure::Rejected));
    assert!(setup.harness.engine.take_new_failure());
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, batch, b"c", 1)));
    let failure = setup.enter(Engine::take_failure).unwrap();
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, batch, b"c", 1)));
    setup.enter(|engine, now, _| engine.settle_failure(now, &failure, true));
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
    let counts = setup.harness.engine.counts();
    assert_eq!((counts.batches_sent, counts.batches_failed), (2, 2));
}

#[test]
fn abort_withdraws_batches_that_wait_for_admission() {
    let mut setup = Setup::single_rows();
    let sent = setup.write("a");
    let request = setup.sends("a");
    let suspended = admission(setup.open_id, ProducerAdmission::Suspended);
    setup.harness.frame(setup.conn, suspended);
    let unsent = [setup.write("b"), setup.write("c")];
    setup.abort();
    assert!(unsent.iter().all(|receipt| is_not_admitted(receipt)));
    let open = admission(setup.open_id, ProducerAdmission::Open);
    setup.harness.frame(setup.conn, open);
    setup.reply(request, batch_completed());
    setup.harness.sends_nothing(setup.conn);
    let result = sent.outcome().unwrap().result;
    assert!(matches!(result, SubmissionResult::OutcomeUnknown(_)));
    assert_eq!(setup.rows(), [0, 2, 1, 0]);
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
    // A wait for failures ends with the same error, once they are all taken.
    let wait = Call::Await(setup.writer.ledger, Awaited::Group(setup.writer.group));
    let call = setup.harness.call(wait.clone());
    setup.harness.result(call).unwrap();
    setup.settle(true);
    let call = setup.harness.call(wait);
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
    setup.harness.advance(2 * LINGER);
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
    restarted.max_batch_rows = 1;
    setup.reply(request, producer_opened(restarted));
    setup.sends("a");
    setup.write("b");
    setup.sends("b");
}

#[test]
fn closed_session_resolves_every_row() {
    let mut setup = Setup::single_rows();
    for row in ["a", "b", "c"] {
        setup.write(row);
    }
    assert_eq!(setup.rows(), [0, 0, 0, 3]);
    setup.harness.shut_down();
    assert_eq!(setup.rows(), [0, 1, 2, 0]);
}

#[test]
fn handlers_write_overtakes_those_that_wait() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    let failure = setup.enter(Engine::take_failure).unwrap();
    setup.add_writer(WriterOptions {
        batch_rows: 1,
        ..options()
    });
    setup.fail("b");
    setup.fail("c");
    let waiting = setup.start_write("x");
    let call = setup.start_rewrite(&failure, "d");
    assert_eq!(setup.receipt(call).tag(), 3);
    setup.sends("d");
    assert!(setup.harness.is_waiting(waiting));
}

#[test]
fn only_a_handlers_rows_exceed_the_buffer() {
    let mut setup = Setup::new(options());
    let requests = [(); 2].map(|()| {
        for row in ["a", "b", "c"] {
            setup.write(row);
        }
        setup.sends("abc")
    });
    setup.set_admission(ProducerAdmission::Suspended);
    for row in ["d", "e", "f", "g", "h", "i"] {
        setup.write(row);
    }
    let waiting = setup.start_write("x");
    let batches = requests.map(|request| {
        let call = setup.fail_and_rewrite(request, "r");
        setup.receipt(call).tag()
    });
    assert_eq!(batches, [5, 5]);
    assert!(setup.harness.is_waiting(waiting));
    assert!(!setup.enter(|engine, _, id| engine.append_row(id, 5, b"y", 1)));
    setup.set_admission(ProducerAdmission::Open);
    assert_eq!(setup.receipt(waiting).tag(), 5);
}

#[test]
fn untaken_failures_and_unsent_batches_share_the_buffer() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    setup.set_admission(ProducerAdmission::Suspended);
    setup.write("b");
    let waiting = setup.start_write("c");
    assert!(setup.harness.is_waiting(waiting));
    setup.settle(true);
    setup.receipt(waiting);
}

#[test]
fn writer_waits_for_the_one_that_its_handler_overfills() {
    let mut setup = Setup::single_rows();
    setup.fail("a");
    setup.set_admission(ProducerAdmission::Suspended);
    let failure = setup.enter(Engine::take_failure).unwrap();
    let first = setup.add_writer(WriterOptions {
        batch_rows: 1,
        buffer_batches: 1,
        ..options()
    });
    for row in ["b", "c"] {
        let call = setup.start_rewrite(&failure, row);
        setup.receipt(call);
    }
    setup.enter(|engine, now, _| engine.settle_failure(now, &failure, true));
    setup.writer = first;
    let call = setup.start_write("d");
    assert!(setup.harness.is_waiting(call));
    setup.set_admission(ProducerAdmission::Open);
    setup.receipt(call);
}
