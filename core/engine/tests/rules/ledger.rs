//! Ledgers, which keep submissions for the host: P-4, P-7 and B-14.

use std::sync::Arc;

use nervix_engine::{
    Awaited, Call, CallId, ConnId, Counts, EndpointId, ErrorKind, FlushId, GroupId, Ledger,
    LedgerId, Member, Stop, SubmissionResult, Ticket, Uncertainty,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::Harness;

/// A producer with a credit of two batches, and its ledger.
struct Sender {
    harness: Harness,
    conn: ConnId,
    producer: EndpointId,
    attachment: u64,
    ledger: LedgerId,
}

impl Sender {
    fn new() -> Self {
        let (mut harness, conn) = Harness::connected();
        let (producer, attachment) = harness.producer(conn);
        let ledger = harness.engine.open_ledger("d.i");
        harness.engine.take_records();
        Self {
            harness,
            conn,
            producer,
            attachment,
            ledger,
        }
    }

    fn start(&mut self, member: Option<Member>) -> (Arc<Ticket>, CallId) {
        let ticket = Ticket::new(self.ledger, member);
        let submit = Call::SubmitTicket(self.producer, content(1), Arc::clone(&ticket));
        (ticket, self.harness.call(submit))
    }

    /// Sends a batch, and returns its ticket and its request.
    fn send(&mut self, member: Option<Member>) -> (Arc<Ticket>, u64) {
        let (ticket, call) = self.start(member);
        assert_eq!(Some(self.harness.submitted(call)), ticket.identity());
        (ticket, self.harness.expect_batch(self.conn).0)
    }

    fn complete(&mut self, request: u64) {
        self.harness.reply(self.conn, request, batch_completed());
    }

    fn fail(&mut self, request: u64) {
        let failed = batch_failed(ProcessingFailure::Rejected);
        self.harness.reply(self.conn, request, failed);
    }

    fn send_failing(&mut self) -> Arc<Ticket> {
        let (ticket, request) = self.send(None);
        self.fail(request);
        ticket
    }

    fn wait(&mut self, awaited: Awaited) -> CallId {
        self.harness.call(Call::Await(self.ledger, awaited))
    }

    fn flush(&mut self) -> FlushId {
        let now = self.harness.time();
        let flush = self
            .harness
            .engine
            .begin_flush(now, self.ledger, None, false);
        flush.unwrap()
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.harness.engine.ledger(self.ledger).unwrap()
    }

    fn group_rows(&mut self, group: GroupId) -> Counts {
        self.harness
            .engine
            .group_rows(self.ledger, group)
            .unwrap()
            .0
    }

    /// Returns the identities of the failures that a flush has collected.
    fn expect_read(&mut self, flush: FlushId) -> Vec<u64> {
        let report = self.ledger().read_flush(flush);
        report
            .listed
            .iter()
            .filter_map(|ticket| ticket.identity())
            .collect()
    }

    fn unreported(&mut self) -> Vec<u64> {
        let flush = self.flush();
        self.expect_read(flush)
    }

    /// Lets time pass, and returns the failed batches that each new warning counts.
    fn warnings_after(&mut self, time: u64) -> Vec<u64> {
        self.harness.advance_collecting(self.conn, time);
        let records = self.harness.engine.take_records();
        records
            .iter()
            .filter_map(|record| Some(record.batches?.failed))
            .collect()
    }
}

fn member(group: GroupId, tag: u64) -> Option<Member> {
    Some(Member {
        group,
        tag,
        rows: 10,
    })
}

fn result(ticket: &Ticket) -> Option<SubmissionResult> {
    ticket.outcome().map(|outcome| outcome.result)
}

// rule: P-4, B-14
#[test]
fn any_outcome_passes_its_credit_to_the_first_in_line() {
    let mut sender = Sender::new();
    let (slow, _) = sender.send(None);
    let (quick, request) = sender.send(None);
    let (_, third) = sender.start(None);
    let (last, fourth) = sender.start(None);
    sender.complete(request);
    assert_eq!(result(&quick), Some(SubmissionResult::Completed));
    assert_eq!(sender.harness.submitted(third), 3);
    sender.harness.stop(fourth, Stop::Deadline);
    sender.harness.fails(fourth, ErrorKind::Deadline);
    assert_eq!((result(&slow), last.identity()), (None, None));
}

// rule: P-7, B-14
#[test]
fn outcome_wakes_every_waiter_and_stays() {
    let mut sender = Sender::new();
    let (ticket, request) = sender.send(None);
    let calls = [(); 3].map(|()| sender.wait(Awaited::Outcome(1)));
    sender.harness.stop(calls[0], Stop::Cancelled);
    sender.harness.fails(calls[0], ErrorKind::Cancelled);
    sender.complete(request);
    let late = sender.wait(Awaited::Outcome(1));
    for call in [calls[1], calls[2], late] {
        sender.harness.result(call).unwrap();
    }
    let again = sender
        .harness
        .call(Call::SubmitTicket(sender.producer, content(1), ticket));
    sender.harness.fails(again, ErrorKind::InvalidArgument);
}

// rule: P-7, P-8
#[test]
fn outcome_outlives_producer_and_session() {
    let mut sender = Sender::new();
    let (answered, request) = sender.send(None);
    let (lost, _) = sender.send(None);
    let ended = producer_ended(sender.attachment, ProducerEndReason::DomainStopped);
    sender.harness.frame(sender.conn, ended);
    let now = sender.harness.time();
    sender.harness.engine.free_endpoint(now, sender.producer);
    sender.complete(request);
    assert_eq!(result(&answered), Some(SubmissionResult::Completed));
    let call = sender.wait(Awaited::Outcome(2));
    sender.harness.shut_down();
    sender.harness.result(call).unwrap();
    let unknown = SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost);
    assert_eq!(result(&lost), Some(unknown));
    assert_eq!(sender.unreported(), [2]);
}

// rule: B-14
#[test]
fn every_flush_has_the_failures_that_it_waited_for() {
    let mut sender = Sender::new();
    let (ticket, request) = sender.send(None);
    let flushes = [sender.flush(), sender.flush()];
    let calls = flushes.map(|flush| sender.wait(Awaited::Flush(flush)));
    // A flush neither waits for a later batch, nor reports one whose sender has seen it fail.
    let later = sender.send_failing();
    sender.ledger().dismiss(&later);
    sender.send(None);
    assert!(sender.harness.is_waiting(calls[0]));
    sender.fail(request);
    sender.ledger().dismiss(&ticket);
    for (flush, call) in flushes.into_iter().zip(calls) {
        sender.harness.result(call).unwrap();
        assert_eq!(sender.expect_read(flush), [1]);
        sender.ledger().acknowledge_flush(flush);
    }
    assert_eq!(sender.unreported(), []);
}

// rule: B-14
#[test]
fn only_failures_that_were_read_are_acknowledged() {
    let mut sender = Sender::new();
    sender.send_failing();
    let flush = sender.flush();
    assert_eq!(sender.expect_read(flush), [1]);
    sender.send_failing();
    assert_eq!(
        sender.unreported(),
        [1, 2],
        "the host may still be interrupted"
    );
    sender.ledger().acknowledge_flush(flush);
    assert_eq!(sender.unreported(), [2]);
}

#[test]
fn failures_are_counted_beyond_the_list() {
    let mut sender = Sender::new();
    let tickets: Vec<_> = (0..150).map(|_| sender.send_failing()).collect();
    for index in [0, 149, 149] {
        sender.ledger().dismiss(&tickets[index]);
    }
    let flush = sender.flush();
    let report = sender.ledger().read_flush(flush);
    assert_eq!((report.count, report.listed.len()), (148, 99));
}

#[test]
fn least_certain_failure_stands_for_all() {
    let refused = || batch_refused(SubmissionRefusal::Draining);
    let failed = || batch_failed(ProcessingFailure::Rejected);
    let unknown = || batch_unknown(OutcomeUncertainty::OwnerLost);
    // The replies after some refusals, the batches that are dismissed, and the least certain one.
    let cases = [
        (vec![refused()], vec![], None),
        (vec![failed(), refused()], vec![], Some(0)),
        (vec![failed(), unknown(), failed()], vec![], Some(1)),
        (vec![failed(), unknown()], vec![1], Some(0)),
        (vec![unknown(), failed()], vec![0, 1], None),
    ];
    for refusals in [1, 100] {
        for (replies, dismissed, expected) in cases.clone() {
            let mut sender = Sender::new();
            let mut tickets = Vec::new();
            for reply in std::iter::repeat_with(refused)
                .take(refusals)
                .chain(replies)
            {
                let (ticket, request) = sender.send(None);
                sender.harness.reply(sender.conn, request, reply);
                tickets.push(ticket);
            }
            for index in dismissed {
                sender.ledger().dismiss(&tickets[refusals + index]);
            }
            let flush = sender.flush();
            let example = sender.ledger().read_flush(flush).least_certain.unwrap();
            let expected = &tickets[expected.map_or(0, |index| refusals + index)];
            assert_eq!(example.identity(), expected.identity());
        }
    }
}

#[test]
fn pending_lists_batches_in_flight_and_unreported_failures() {
    let mut sender = Sender::new();
    let (_, completed) = sender.send(None);
    sender.send_failing();
    sender.send(None);
    sender.complete(completed);
    sender.send_failing();
    let mut after = |identity| sender.ledger().next_pending(identity)?.identity();
    assert_eq!(
        [0, 2, 3, 4].map(&mut after),
        [Some(2), Some(3), Some(4), None]
    );
}

#[test]
fn warnings_are_delayed_and_rate_limited() {
    let mut sender = Sender::new();
    let seen = sender.send_failing();
    assert_eq!(sender.warnings_after(900 * MS), []);
    sender.ledger().dismiss(&seen);
    assert_eq!(sender.warnings_after(20 * SEC), []);
    sender.send_failing();
    assert_eq!(sender.harness.next_wakeup(), Some(sender.harness.now + SEC));
    assert_eq!(sender.warnings_after(SEC), [1]);
    sender.send_failing();
    sender.send_failing();
    assert_eq!(sender.warnings_after(9 * SEC), []);
    assert_eq!(sender.warnings_after(SEC), [3]);
    assert_eq!(sender.warnings_after(60 * SEC), []);
}

#[test]
fn only_an_unreported_failure_starts_the_warning_interval() {
    for is_dismissed in [false, true] {
        let mut sender = Sender::new();
        let (ticket, request) = sender.send(None);
        if is_dismissed {
            sender.fail(request);
            sender.ledger().dismiss(&ticket);
        } else {
            sender.complete(request);
        }
        assert_eq!(sender.warnings_after(2 * SEC), []);
        sender.send_failing();
        assert_eq!(sender.warnings_after(SEC), [1]);
    }
}

#[test]
fn dismissing_a_failure_that_was_read_keeps_later_ones() {
    let mut sender = Sender::new();
    let first = sender.send_failing();
    let flush = sender.flush();
    sender.expect_read(flush);
    sender.send_failing();
    sender.ledger().dismiss(&first);
    sender.ledger().acknowledge_flush(flush);
    let flush = sender.flush();
    assert_eq!(sender.ledger().read_flush(flush).count, 1);
}

#[test]
fn report_counts_the_batches_that_the_host_has_not_claimed() {
    let mut sender = Sender::new();
    sender.send_failing();
    sender.send(None);
    let (dismissed, _) = sender.send(None);
    for unknown in [2, 1] {
        let warning = sender.ledger().report("was closed").unwrap();
        assert!(warning.message.starts_with("producer d.i was closed"));
        assert_eq!(sender.harness.engine.take_records(), []);
        let batches = warning.counts;
        assert_eq!((batches.failed, batches.unknown), (1, unknown));
        sender.ledger().dismiss(&dismissed);
    }
}

#[test]
fn freed_ledger_ends_its_waits() {
    let mut sender = Sender::new();
    let (_, request) = sender.send(None);
    let call = sender.wait(Awaited::Outcome(1));
    let now = sender.harness.time();
    sender.harness.engine.free_ledger(now, sender.ledger);
    sender.complete(request);
    sender.harness.fails(call, ErrorKind::Closed);
}

#[test]
fn overdue_batch_is_logged_once() {
    let mut sender = Sender::new();
    let (_, request) = sender.send(None);
    sender.harness.advance(900 * MS);
    sender.complete(request);
    sender.send(None);
    assert_eq!(sender.harness.next_wakeup(), Some(sender.harness.now + SEC));
    sender.harness.advance(SEC - 1);
    assert_eq!(sender.harness.engine.take_records(), []);
    sender.harness.advance(1);
    let records = sender.harness.engine.take_records();
    assert!(matches!(&records[..], [record] if record.message.contains("consumer")));
    sender.send(None);
    sender.harness.advance_collecting(sender.conn, 60 * SEC);
    assert_eq!(sender.harness.engine.take_records(), []);
}

// rule: P-7, B-14
#[test]
fn group_returns_batches_as_they_finish() {
    let mut sender = Sender::new();
    let group = sender.ledger().open_group();
    let call = sender.wait(Awaited::Group(group));
    let (_, first) = sender.send(member(group, 7));
    let (_, second) = sender.send(member(group, 8));
    assert!(sender.harness.is_waiting(call));
    sender.fail(second);
    sender.harness.result(call).unwrap();
    sender.complete(first);
    let tags = [0, 0, 8, 8, 7].map(|taken| sender.ledger().next_finished(group, taken));
    assert_eq!(tags, [Some(8), Some(8), Some(7), Some(7), None]);
    let rows = Counts {
        completed: 10,
        failed: 10,
        ..Counts::default()
    };
    assert_eq!(sender.group_rows(group), rows);
    assert_eq!(sender.unreported(), []);
}

// rule: P-5, P-6
#[test]
fn closed_group_sends_nothing_more() {
    let mut sender = Sender::new();
    let (conn, ledger) = (sender.conn, sender.ledger);
    let group = sender.ledger().open_group();
    let (sent, request) = sender.send(member(group, 1));
    sender.harness.frame(
        conn,
        admission(sender.attachment, ProducerAdmission::Suspended),
    );
    sender.start(member(group, 2));
    let (_, waiting) = sender.start(member(group, 3));
    let now = sender.harness.time();
    sender.harness.engine.close_group(now, ledger, group);
    sender.harness.pump();
    sender.harness.fails(waiting, ErrorKind::Closed);
    sender
        .harness
        .frame(conn, admission(sender.attachment, ProducerAdmission::Open));
    sender.harness.sends_nothing(conn);
    sender.complete(request);
    let unknown = SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted);
    assert_eq!(result(&sent), Some(unknown));
    let rows = Counts {
        not_admitted: 10,
        unknown: 10,
        ..Counts::default()
    };
    assert_eq!(sender.group_rows(group), rows);
}

#[test]
fn closed_group_leaves_the_queue_at_once() {
    let mut sender = Sender::new();
    let group = sender.ledger().open_group();
    sender.send(None);
    sender.send(None);
    let (_, other) = sender.start(None);
    let (_, own) = sender.start(member(group, 1));
    let now = sender.harness.time();
    sender.harness.engine.close_group(now, sender.ledger, group);
    sender.harness.pump();
    sender.harness.fails(own, ErrorKind::Closed);
    assert!(sender.harness.is_waiting(other));
}

#[test]
fn flush_ends_while_other_calls_still_wait() {
    let mut sender = Sender::new();
    let (_, request) = sender.send(None);
    let flush = sender.flush();
    let call = sender.wait(Awaited::Flush(flush));
    sender.send(None);
    sender.wait(Awaited::Outcome(2));
    sender.complete(request);
    assert!(sender.harness.result(call).is_ok());
}
