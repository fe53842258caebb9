//! A wait that times out names the reason why it could not end (D-4).

use nervix_engine::{
    Awaited, Call, CallId, ConnId, EndpointId, Role, Ticket, WriterId, WriterOptions,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::writers::{encoder, options, write};
use crate::common::{MS, SEC};
use crate::harness::{Harness, RETRY_TIMEOUT};

const CREATE: &str = "CREATE SCHEMA a (b I64);";
const VIOLATION: &str = "may be different builds";
const FULL: &str = "the node has no credit left";
const SUSPENDED: &str = "the ingestor is suspended";

fn add_writer(harness: &mut Harness, producer: EndpointId) -> WriterId {
    let options = WriterOptions {
        batch_rows: 1,
        ..options()
    };
    let now = harness.time();
    let ledger = harness.engine.open_ledger("d.i");
    let engine = &mut harness.engine;
    (engine.add_writer(now, producer, ledger, options, encoder())).unwrap()
}

/// Starts a submit, a write and a flush, none of which can end while the producer is blocked.
fn producer_calls(harness: &mut Harness, producer: EndpointId) -> Vec<CallId> {
    let writer = add_writer(harness, producer);
    let mut calls = Vec::new();
    for _ in 0..5 {
        let ticket = Ticket::new(writer.ledger, None);
        calls.push(harness.call(Call::SubmitTicket(producer, content(1), ticket)));
        calls.push(harness.call(write(writer, b"row")));
    }
    calls.drain(..8);
    let now = harness.time();
    let flush = harness.engine.begin_flush(now, writer.ledger, None, false);
    calls.push(harness.call(Call::Await(writer.ledger, Awaited::Flush(flush.unwrap()))));
    calls
}

fn assert_all_name(harness: &mut Harness, calls: Vec<CallId>, reason: &str) {
    for call in calls {
        let message = match harness.is_waiting(call) {
            true => harness.time_out(call),
            false => harness.error(call).message,
        };
        assert!(message.contains(reason), "{message}");
    }
}

fn count_warnings(harness: &mut Harness, reason: &str) -> usize {
    let warnings = harness.warnings();
    warnings.iter().filter(|text| text.contains(reason)).count()
}

// rule: D-4, F-8
#[test]
fn violation_that_ends_each_connection_is_named_and_logged_once() {
    for (time, lifetime) in [(10 * SEC, MS), (10 * SEC, 2 * SEC), (RETRY_TIMEOUT, MS)] {
        let (mut harness, mut conn) = Harness::connected();
        let (producer, _) = harness.producer(conn);
        harness.frame(conn, b"no frame of the protocol");
        let mut calls = producer_calls(&mut harness, producer);
        calls.push(harness.execute(CREATE).0);
        calls.push(harness.execute("CREATE SUBSCRIPTION s TO r;").0);
        calls.push(harness.suggest("S"));
        calls.push(harness.call(Call::NextEvent));
        // The last rows fail with their own outcomes at the retry timeout.
        if time == RETRY_TIMEOUT {
            calls.drain(1..3);
        }
        let end = harness.now + time;
        while harness.now < end {
            conn = harness.reconnected();
            harness.advance(lifetime);
            harness.frame(conn, b"no frame of the protocol");
        }
        calls.push(harness.open(Role::Consumer, "e"));
        conn = harness.reconnected();
        assert_all_name(&mut harness, calls, VIOLATION);
        let mut warnings = harness.warnings();
        warnings.retain(|text| !text.contains("has failed batches"));
        assert!(
            matches!(&warnings[..], [only] if only.contains(VIOLATION)),
            "{warnings:?}"
        );

        answer_restorations(&mut harness, conn, SEC, true);
        assert_eq!(count_warnings(&mut harness, "reconnected"), 1);
        let reader = harness.call(Call::NextEvent);
        assert!(!harness.time_out(reader).contains(VIOLATION));
        harness.frame(conn, b"no frame of the protocol");
        assert_eq!(count_warnings(&mut harness, VIOLATION), 1);
    }
}

// rule: D-4
#[test]
fn lost_connection_is_named_until_a_reply_arrives() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.lose(conn);
    let conn = harness.reconnected();
    let (id, _) = harness.expect_subscribe(conn);
    harness.advance(2 * SEC);
    let reader = harness.call(Call::NextClockEvent);
    assert!(harness.time_out(reader).contains("reset by peer"));
    harness.reply(conn, id, opened("s", 2, numbers()));
    let reader = harness.call(Call::NextClockEvent);
    assert!(!harness.time_out(reader).contains("reset by peer"));
}

/// Lets time pass while the server answers every restoration.
fn answer_restorations(harness: &mut Harness, conn: ConnId, time: u64, has_room: bool) {
    for _ in 0..time / (100 * MS) {
        for message in harness.advance_collecting(conn, 100 * MS) {
            let body = match (message.request, has_room) {
                (ClientRequest::OpenIngestorRequest(_), true) => {
                    producer_opened(ingestor("d", "i"))
                }
                (ClientRequest::OpenEmitterRequest(_), true) => consumer_opened(emitter("d", "e")),
                (ClientRequest::OpenIngestorRequest(_), false) => {
                    producer_refused(ProducerRefusal::NodeCapacityExhausted)
                }
                (ClientRequest::OpenEmitterRequest(_), false) => {
                    consumer_refused(EmitterOpenRefusal::NodeCapacityExhausted)
                }
                _ => continue,
            };
            harness.reply(conn, message.request_id, body);
        }
    }
}

// rule: D-4, P-8, EC-5
#[test]
fn refused_restoration_is_named_and_logged_once() {
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let (consumer, _) = harness.consumer(conn);
    let interrupted = harness.call(Call::NextDelivery(consumer));
    harness.lose(conn);
    harness.error(interrupted);
    let conn = harness.reconnected();
    answer_restorations(&mut harness, conn, 2 * SEC, false);
    assert_eq!(count_warnings(&mut harness, FULL), 0);
    let mut calls = producer_calls(&mut harness, producer);
    calls.push(harness.call(Call::NextDelivery(consumer)));
    assert_all_name(&mut harness, calls, FULL);
    let unrelated = harness.call(Call::NextEvent);
    assert!(!harness.time_out(unrelated).contains(FULL));

    let expired = harness.call(Call::Submit(producer, content(1)));
    answer_restorations(&mut harness, conn, RETRY_TIMEOUT + SEC, false);
    assert!(harness.error(expired).message.contains(FULL));
    assert_eq!(count_warnings(&mut harness, ".i is waiting"), 1);

    answer_restorations(&mut harness, conn, 20 * SEC, true);
    let read = harness.call(Call::NextDelivery(consumer));
    assert!(!harness.time_out(read).contains(FULL));
}

// rule: D-4, P-5
#[test]
fn suspension_is_named_and_logged_once() {
    let (mut harness, conn) = Harness::connected();
    let (producer, open_id) = harness.producer(conn);
    let (other, _) = harness.producer(conn);
    for (time, logged) in [(2 * SEC, 0), (2 * SEC, 0), (20 * SEC, 1)] {
        harness.frame(conn, admission(open_id, ProducerAdmission::Open));
        harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
        harness.advance_collecting(conn, time);
        assert_eq!(count_warnings(&mut harness, SUSPENDED), logged);
    }
    let submission = harness.submit(producer, 1);
    let mut calls = producer_calls(&mut harness, producer);
    calls.push(harness.call(Call::Rejoin(producer, submission)));
    assert_all_name(&mut harness, calls, SUSPENDED);
    for call in producer_calls(&mut harness, other) {
        assert!(!harness.time_out(call).contains(SUSPENDED));
    }
    harness.frame(conn, admission(open_id, ProducerAdmission::Open));
    let call = harness.call(Call::Rejoin(producer, submission));
    assert!(!harness.time_out(call).contains(SUSPENDED));
}

// rule: D-4, P-5
#[test]
fn refused_batch_is_named_until_one_has_an_outcome() {
    for (refusal, reason) in [
        (SubmissionRefusal::Busy, "busy"),
        (SubmissionRefusal::Suspended, SUSPENDED),
    ] {
        let (mut harness, conn) = Harness::connected();
        let (producer, _) = harness.producer(conn);
        let submission = harness.submit(producer, 1);
        for _ in 0..8 {
            for message in harness.advance_collecting(conn, SEC) {
                harness.reply(conn, message.request_id, batch_refused(refusal));
            }
        }
        assert_eq!(count_warnings(&mut harness, reason), 1);
        let call = harness.call(Call::Rejoin(producer, submission));
        assert!(harness.time_out(call).contains(reason));
        let resent = harness.advance_collecting(conn, 5 * SEC);
        harness.reply(conn, resent[0].request_id, batch_completed());
        let submission = harness.submit(producer, 2);
        let call = harness.call(Call::Rejoin(producer, submission));
        assert!(!harness.time_out(call).contains(reason));
    }
}

// rule: D-4, C-6
#[test]
fn busy_server_is_named() {
    let (mut harness, conn) = Harness::connected();
    let calls = vec![
        harness.open(Role::Producer, "i"),
        harness.suggest("S"),
        harness.execute(CREATE).0,
    ];
    for message in harness.all_sent(conn) {
        harness.reply(
            conn,
            message.request_id,
            rejected(RequestRejection::ServerBusy),
        );
    }
    assert_all_name(&mut harness, calls, "the server is busy");
}
