//! Consumers, their deliveries and settlements: EC-1 to EC-6, B-15, B-16.

use std::collections::{BTreeMap, VecDeque};

use nervix_engine::{
    Call, CallId, CallResult, ConnId, Decision, EndpointId, EndpointState, ErrorKind, OpenRefusal,
    ReopenReason, Role, Settlement, Stop,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT};

fn consuming() -> (Harness, ConnId, EndpointId, u64) {
    let (mut harness, conn) = Harness::connected();
    let (consumer, open_id) = harness.consumer(conn);
    (harness, conn, consumer, open_id)
}

/// Consumes the interruption and reads again. Returns the new connection and its restore request.
fn start_restore(
    harness: &mut Harness,
    conn: ConnId,
    consumer: EndpointId,
) -> (ConnId, CallId, u64, OpenEmitterRequest) {
    harness.lose(conn);
    let call = harness.call(Call::NextDelivery(consumer));
    harness.fails(call, ErrorKind::Interrupted);
    let call = harness.call(Call::NextDelivery(consumer));
    assert!(harness.is_waiting(call));
    let conn = harness.reconnected();
    let (open_id, open) = harness.expect_open_emitter(conn);
    (conn, call, open_id, open)
}

fn assert_reopen_required(harness: &mut Harness, consumer: EndpointId, reason: ReopenReason) {
    assert_eq!(
        harness.engine.endpoint_state(consumer),
        EndpointState::ReopenRequired
    );
    assert_eq!(harness.engine.reopen_reason(consumer).unwrap().0, reason);
    let call = harness.call(Call::NextDelivery(consumer));
    harness.fails(call, ErrorKind::ReopenRequired);
}

fn closes(messages: &[ClientMessage], open_id: u64) -> usize {
    messages
        .iter()
        .filter(|message| {
            matches!(&message.request, ClientRequest::CloseEmitterRequest(close)
                if close.consumer == open_id)
        })
        .count()
}

// rule: EC-1, B-12
#[test]
fn open_request_fields() {
    let (mut harness, conn) = Harness::connected();
    let mut open_request = Harness::open_request("orders");
    open_request.fields[0].sensitive = true;
    let call = harness.call(Call::Open(Role::Consumer, open_request.clone()));
    let (open_id, open) = harness.expect_open_emitter(conn);
    assert_eq!((&*open.domain, &*open.emitter), ("d", "orders"));
    assert_eq!(open.expected_fields, open_request.fields);
    assert_eq!(open.max_outstanding_batches, open_request.batches);
    assert_eq!(open.max_outstanding_bytes, open_request.bytes);
    let mut opened = emitter("d", "orders");
    opened.fields = open_request.fields.clone();
    opened.window = ConsumerWindow::SequentialConsumerWindow;
    harness.reply(conn, open_id, consumer_opened(opened.clone()));
    let Ok(CallResult::Endpoint(id, contract)) = harness.result(call) else {
        panic!()
    };
    assert_eq!(contract.schema.fields, open_request.fields);
    assert_eq!(contract.digest, opened.contract.bytes);
    assert_eq!(contract.window, None);
    assert_eq!(
        (contract.max_batch_bytes, contract.max_batch_rows),
        (1000, 100)
    );
    assert_eq!(harness.engine.endpoint_state(id), EndpointState::Active);
    // Nothing is read for a host that asks for nothing.
    harness.sends_nothing(conn);
}

// rule: EC-1, B-12
#[test]
fn refusals_are_reported() {
    let cases = [
        (
            EmitterOpenRefusal::DomainNotFound,
            OpenRefusal::DomainNotFound,
        ),
        (
            EmitterOpenRefusal::DomainStopped,
            OpenRefusal::DomainStopped,
        ),
        (
            EmitterOpenRefusal::EmitterNotFound,
            OpenRefusal::EndpointNotFound,
        ),
        (
            EmitterOpenRefusal::NotClientEmitter,
            OpenRefusal::NotClientEndpoint,
        ),
        (
            EmitterOpenRefusal::EndpointUnavailable,
            OpenRefusal::EndpointUnavailable,
        ),
        (
            EmitterOpenRefusal::SchemaMismatch,
            OpenRefusal::SchemaMismatch,
        ),
        (
            EmitterOpenRefusal::TooManyConsumers,
            OpenRefusal::TooManyEndpoints,
        ),
        (
            EmitterOpenRefusal::SessionCapacityExhausted,
            OpenRefusal::SessionCapacityExhausted,
        ),
        (
            EmitterOpenRefusal::NodeCapacityExhausted,
            OpenRefusal::NodeCapacityExhausted,
        ),
        (
            EmitterOpenRefusal::InvalidLimits,
            OpenRefusal::InvalidLimits,
        ),
        (
            EmitterOpenRefusal::InTransaction,
            OpenRefusal::InTransaction,
        ),
    ];
    for (open_id, expected) in cases {
        let (mut harness, conn) = Harness::connected();
        let call = harness.open(Role::Consumer, "e");
        let (id, _) = harness.expect_open_emitter(conn);
        harness.reply(conn, id, consumer_refused(open_id));
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.refusal, Some(expected));
        harness.advance(5 * SEC);
        harness.sends_nothing(conn);
    }
}

// rule: EC-1
#[test]
fn abandoned_open_is_released() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Consumer, "e");
    let (open_id, _) = harness.expect_open_emitter(conn);
    harness.stop(call, Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    let mut sent_messages = harness.all_sent(conn);
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    sent_messages.extend(harness.all_sent(conn));
    assert_eq!(closes(&sent_messages, open_id), 1, "{sent_messages:?}");
}

// rule: EC-2
#[test]
fn parked_read_does_not_block_requests() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let (producer, _) = harness.producer(conn);
    harness.follow(conn, "d", clock(7, paced()));
    let earlier_delivery = harness.deliver(conn, consumer, 1, 1);
    let call = harness.call(Call::NextDelivery(consumer));
    let (read, read_from) = harness.expect_read(conn);
    assert_eq!(read_from, open_id);
    let submission = harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    harness.reply(conn, request, batch_completed());
    harness.rejoin(producer, submission);
    harness.frame(conn, clock_ticked("d", 7, 1));
    harness.clock_event();
    let settle = harness.settle(&earlier_delivery, Decision::Ack);
    let (id, _) = harness.expect_settlement(conn);
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    assert_eq!(harness.settled(settle), Settlement::Confirmed);
    let (command, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(command);
    assert!(harness.is_waiting(call));
    harness.reply(conn, read, delivery(2, 2));
    assert_eq!(harness.delivery(call).identity, id_bytes(2));
}

// rule: EC-2
#[test]
fn abandoned_read_is_reused() {
    let (mut harness, conn, consumer, _) = consuming();
    let first = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    harness.stop(first, Stop::Cancelled);
    harness.fails(first, ErrorKind::Cancelled);
    harness.sends_nothing(conn);
    let second = harness.call(Call::NextDelivery(consumer));
    harness.sends_nothing(conn);
    harness.reply(conn, read, delivery(1, 1));
    assert_eq!(harness.delivery(second).reference, id_bytes(1));
    // The reply may also arrive while no call is waiting.
    let third = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    harness.stop(third, Stop::Deadline);
    harness.fails(third, ErrorKind::Deadline);
    harness.reply(conn, read, delivery(2, 2));
    harness.sends_nothing(conn);
    let fourth = harness.call(Call::NextDelivery(consumer));
    assert_eq!(harness.delivery(fourth).reference, id_bytes(2));
}

// rule: EC-2
#[test]
fn several_waiters_are_served_in_turn() {
    let (mut harness, conn, consumer, _) = consuming();
    let calls: Vec<_> = (0..3)
        .map(|_| harness.call(Call::NextDelivery(consumer)))
        .collect();
    for (number, call) in calls.into_iter().enumerate() {
        let (read, _) = harness.expect_read(conn);
        harness.sends_nothing(conn);
        harness.reply(conn, read, delivery(number as u64, number as u64));
        assert_eq!(harness.delivery(call).identity, id_bytes(number as u64));
    }
    harness.sends_nothing(conn);
}

// rule: EC-2, T-8
#[test]
fn parked_read_outlives_request_timeout() {
    let (mut harness, conn, consumer, _) = consuming();
    let call = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    assert_eq!(harness.advance_collecting(conn, 10 * REQUEST_TIMEOUT), []);
    assert!(harness.is_waiting(call) && !harness.is_reset(conn));
    harness.reply(conn, read, delivery(1, 1));
    harness.delivery(call);
    // A black-holed connection is still detected.
    let call = harness.call(Call::NextDelivery(consumer));
    harness.advance(2 * REQUEST_TIMEOUT + SEC);
    assert!(harness.is_reset(conn));
    harness.fails(call, ErrorKind::Interrupted);
}

// rule: B-16, EC-3
#[test]
fn interruption_fails_only_one_reader() {
    let (mut harness, conn, consumer, _) = consuming();
    let [first, second, third] = [(); 3].map(|()| harness.call(Call::NextDelivery(consumer)));
    let (_, _) = harness.expect_read(conn);
    harness.lose(conn);
    harness.fails(first, ErrorKind::Interrupted);
    assert!(harness.is_waiting(second) && harness.is_waiting(third));
    let conn = harness.reconnected();
    let (open_id, _) = harness.expect_open_emitter(conn);
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    for (call, identity) in [(second, 1), (third, 2)] {
        let (read, _) = harness.expect_read(conn);
        harness.reply(conn, read, delivery(identity, identity));
        harness.delivery(call);
    }
}

// rule: EC-2, C-6, C-8
#[test]
fn busy_read_is_retried_with_backoff() {
    for rejection in [
        RequestRejection::TooManyRequestsInFlight,
        RequestRejection::ServerBusy,
    ] {
        let (mut harness, conn, consumer, open_id) = consuming();
        let call = harness.call(Call::NextDelivery(consumer));
        let (mut read, _) = harness.expect_read(conn);
        let mut waits = Vec::new();
        for _ in 0..4 {
            harness.reply(conn, read, rejected(rejection));
            assert!(harness.is_waiting(call));
            let since = harness.now;
            read = loop {
                if let Some(message) = harness.advance_collecting(conn, 5 * MS).pop() {
                    assert_eq!(
                        message.request,
                        ClientRequest::ReadEmitterBatchRequest(ReadEmitterBatchRequest {
                            consumer: open_id
                        })
                    );
                    break message.request_id;
                }
                assert!(harness.now - since < 10 * SEC);
            };
            waits.push(harness.now - since);
        }
        assert!(waits[0] >= 20 * MS && waits[3] > waits[0], "{waits:?}");
        harness.reply(conn, read, delivery(1, 1));
        harness.delivery(call);
        harness.sends_nothing(conn);
    }
}

// rule: EC-3
#[test]
fn delivery_fields() {
    let (mut harness, conn, consumer, _) = consuming();
    for fingerprint in [None, Some([9; 32])] {
        let call = harness.call(Call::NextDelivery(consumer));
        let (read, _) = harness.expect_read(conn);
        let mut body = delivery(5, 6);
        if let ReplyBody::ReadEmitterBatchOutcome(ReadEmitterBatchOutcome {
            disposition: ReadEmitterDisposition::EmitterBatchReceived(received),
            ..
        }) = &mut body
        {
            received.branch_fingerprint = fingerprint;
        }
        harness.reply(conn, read, body);
        let delivery = harness.delivery(call);
        assert_eq!(delivery.consumer, consumer);
        assert_eq!(
            (delivery.identity, delivery.reference),
            (id_bytes(5), id_bytes(6))
        );
        assert_eq!(&*delivery.source_relay, "r");
        assert_eq!(delivery.branch_fingerprint, fingerprint);
        assert_eq!(delivery.batch, content(5));
        assert_eq!((delivery.members, delivery.execution_now), (3, -5));
    }
}

// rule: EC-3, EC-5, B-16
#[test]
fn ended_attachment_is_reopened() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let before = harness.deliver(conn, consumer, 1, 1);
    let call = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    harness.reply(conn, read, consumer_ended());
    harness.fails(call, ErrorKind::Interrupted);
    assert!(matches!(
        harness.engine.endpoint_state(consumer),
        EndpointState::Interrupted | EndpointState::Restoring
    ));
    let settle = harness.settle(&before, Decision::Ack);
    harness.fails(settle, ErrorKind::Rejected);
    let call = harness.call(Call::NextDelivery(consumer));
    harness.advance(5 * SEC);
    let (reopen_id, open) = harness.expect_open_emitter(conn);
    assert_ne!(reopen_id, open_id);
    assert_eq!(open.emitter, "e");
    harness.reply(conn, reopen_id, consumer_opened(emitter("d", "e")));
    let (read, read_from) = harness.expect_read(conn);
    assert_eq!(read_from, reopen_id);
    harness.reply(conn, read, delivery(1, 2));
    assert_eq!(harness.delivery(call).identity, id_bytes(1));
    assert!(!harness.is_reset(conn));
    let settle = harness.settle(&before, Decision::Ack);
    harness.fails(settle, ErrorKind::Rejected);
    harness.sends_nothing(conn);
}

// rule: EC-4, B-15, N-6
#[test]
fn settlement_carries_decision() {
    let decisions = [
        (Decision::Ack, EmitterBatchDecision::Ack, ""),
        (Decision::Retry, EmitterBatchDecision::Retry, ""),
        (
            Decision::Reject("unfit".into()),
            EmitterBatchDecision::Reject,
            "unfit",
        ),
    ];
    let answers = [
        (EmitterSettlement::Confirmed, Settlement::Confirmed),
        (
            EmitterSettlement::StaleReference,
            Settlement::StaleReference,
        ),
        (EmitterSettlement::WrongConsumer, Settlement::WrongConsumer),
        (EmitterSettlement::InvalidReason, Settlement::InvalidReason),
        (EmitterSettlement::ConsumerEnded, Settlement::ConsumerEnded),
    ];
    for (decision, wire_decision, reason) in decisions {
        for (answer, expected) in answers {
            let (mut harness, conn, consumer, open_id) = consuming();
            let delivery = harness.deliver(conn, consumer, 1, 77);
            let call = harness.settle(&delivery, decision.clone());
            let (id, settle) = harness.expect_settlement(conn);
            assert_eq!(settle.consumer, open_id);
            assert_eq!(settle.reference, id_bytes(77));
            assert_eq!((settle.decision, &*settle.reason), (wire_decision, reason));
            harness.advance(SEC);
            assert!(harness.is_waiting(call), "nothing is confirmed yet");
            harness.reply(conn, id, settled(answer));
            assert_eq!(harness.settled(call), expected);
            harness.sends_nothing(conn);
        }
    }
}

// rule: EC-4, N-6
#[test]
fn no_automatic_settlement() {
    let (mut harness, conn, consumer, _) = consuming();
    for number in 0..3 {
        drop(harness.deliver(conn, consumer, number, number));
    }
    assert_eq!(harness.advance_collecting(conn, 60 * SEC), []);
}

// rule: EC-4, B-15
#[test]
fn stopped_settlement_may_be_repeated() {
    let (mut harness, conn, consumer, _) = consuming();
    let delivery = harness.deliver(conn, consumer, 1, 1);
    let call = harness.settle(&delivery, Decision::Ack);
    let (first, _) = harness.expect_settlement(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    let second_settle = harness.settle(&delivery, Decision::Ack);
    harness.reply(conn, first, settled(EmitterSettlement::Confirmed));
    for message in harness.all_sent(conn) {
        let answer = match message.request {
            ClientRequest::SettleEmitterBatchRequest(_) => settled(EmitterSettlement::Confirmed),
            ClientRequest::CancelRequest(_) => cancel_outcome(first, CancelState::NotInFlight),
            other => panic!("{other:?}"),
        };
        harness.reply(conn, message.request_id, answer);
    }
    assert_eq!(harness.settled(second_settle), Settlement::Confirmed);
}

// rule: EC-5
#[test]
fn redelivery_has_new_reference() {
    let (mut harness, conn, consumer, _) = consuming();
    let first = harness.deliver(conn, consumer, 1, 1);
    let second = harness.deliver(conn, consumer, 1, 2);
    assert_eq!(
        (first.identity, &first.batch),
        (second.identity, &second.batch)
    );
    let stale_settle = harness.settle(&first, Decision::Ack);
    let (id, settle) = harness.expect_settlement(conn);
    assert_eq!(settle.reference, id_bytes(1));
    harness.reply(conn, id, settled(EmitterSettlement::StaleReference));
    assert_eq!(harness.settled(stale_settle), Settlement::StaleReference);
    let fresh_settle = harness.settle(&second, Decision::Ack);
    let (id, settle) = harness.expect_settlement(conn);
    assert_eq!(settle.reference, id_bytes(2));
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    assert_eq!(harness.settled(fresh_settle), Settlement::Confirmed);
}

// rule: EC-5, EC-6, B-16
#[test]
fn loss_is_reported_before_new_deliveries() {
    for waiting in [false, true] {
        let (mut harness, conn, consumer, _) = consuming();
        let old = harness.deliver(conn, consumer, 1, 1);
        let call = waiting.then(|| harness.call(Call::NextDelivery(consumer)));
        harness.lose(conn);
        assert_eq!(
            harness.engine.endpoint_state(consumer),
            EndpointState::Interrupted
        );
        let call = call.unwrap_or_else(|| harness.call(Call::NextDelivery(consumer)));
        harness.fails(call, ErrorKind::Interrupted);
        let settle = harness.settle(&old, Decision::Ack);
        harness.fails(settle, ErrorKind::Rejected);
        let call = harness.call(Call::NextDelivery(consumer));
        let conn = harness.reconnected();
        let (open_id, _) = harness.expect_open_emitter(conn);
        assert_eq!(
            harness.engine.endpoint_state(consumer),
            EndpointState::Restoring
        );
        harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
        let (read, read_from) = harness.expect_read(conn);
        assert_eq!(read_from, open_id);
        harness.reply(conn, read, delivery(1, 9));
        let new = harness.delivery(call);
        assert_eq!((new.identity, new.reference), (id_bytes(1), id_bytes(9)));
        // The old delivery cannot be settled on the new attachment.
        let settle = harness.settle(&old, Decision::Ack);
        harness.fails(settle, ErrorKind::Rejected);
        harness.sends_nothing(conn);
        let settle = harness.settle(&new, Decision::Ack);
        let (id, request) = harness.expect_settlement(conn);
        assert_eq!(
            (request.consumer, request.reference),
            (open_id, id_bytes(9))
        );
        harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
        harness.settled(settle);
    }
}

// rule: EC-2, EC-6, B-16
#[test]
fn buffered_delivery_is_dropped_on_loss() {
    let (mut harness, conn, consumer, _) = consuming();
    let call = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.reply(conn, read, delivery(1, 1));
    let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    assert!(harness.is_waiting(call));
    let (read, _) = harness.expect_read(conn);
    harness.reply(conn, read, delivery(1, 2));
    assert_eq!(harness.delivery(call).reference, id_bytes(2));
}

// rule: EC-5, B-16
#[test]
fn each_attachment_reports_one_gap() {
    let (mut harness, mut conn, consumer, _) = consuming();
    for round in 0..4 {
        let (next, call, mut open_id, _) = start_restore(&mut harness, conn, consumer);
        conn = next;
        if round == 2 {
            // No attachment existed, so no delivery was revoked.
            harness.lose(conn);
            assert!(harness.is_waiting(call));
            conn = harness.reconnected();
            (open_id, _) = harness.expect_open_emitter(conn);
        }
        harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
        let (read, _) = harness.expect_read(conn);
        harness.reply(conn, read, delivery(round, round));
        harness.delivery(call);
    }
}

// rule: EC-5, B-16
#[test]
fn changed_endpoint_requires_reopen() {
    type Change = fn(&mut EmitterOpened);
    let changes: [(Change, ReopenReason); 10] = [
        (|o| o.generation += 1, ReopenReason::GenerationChanged),
        (
            |o| o.fields[0].sensitive = true,
            ReopenReason::SchemaChanged,
        ),
        (|o| o.contract.bytes[0] ^= 1, ReopenReason::ContractChanged),
        (
            |o| o.window = ConsumerWindow::SequentialConsumerWindow,
            ReopenReason::ContractChanged,
        ),
        (|o| o.ack_timeout_nanos += 1, ReopenReason::ContractChanged),
        (
            |o| o.retry_max_backoff_nanos += 1,
            ReopenReason::ContractChanged,
        ),
        (|o| o.granted_batches += 1, ReopenReason::ContractChanged),
        (|o| o.granted_bytes += 1, ReopenReason::ContractChanged),
        (|o| o.max_batch_bytes -= 1, ReopenReason::ContractChanged),
        (|o| o.max_batch_rows += 1, ReopenReason::ContractChanged),
    ];
    for (change, reason) in changes {
        let (mut harness, conn, consumer, _) = consuming();
        let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
        let mut opened = emitter("d", "e");
        change(&mut opened);
        harness.reply(conn, open_id, consumer_opened(opened));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_reopen_required(&mut harness, consumer, reason);
        let sent_messages = harness.advance_collecting(conn, 0);
        assert_eq!(
            (closes(&sent_messages, open_id), sent_messages.len()),
            (1, 1),
            "{sent_messages:?}"
        );
    }
}

// rule: EC-5, B-16
#[test]
fn refused_restoration_is_final_or_retried() {
    let last = [
        (
            EmitterOpenRefusal::DomainNotFound,
            ReopenReason::EndpointRemoved,
        ),
        (
            EmitterOpenRefusal::DomainStopped,
            ReopenReason::DomainStopped,
        ),
        (
            EmitterOpenRefusal::EmitterNotFound,
            ReopenReason::EndpointRemoved,
        ),
        (
            EmitterOpenRefusal::SchemaMismatch,
            ReopenReason::SchemaChanged,
        ),
        (EmitterOpenRefusal::InvalidLimits, ReopenReason::Refused),
    ];
    for (refusal, reason) in last {
        let (mut harness, conn, consumer, _) = consuming();
        let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
        harness.reply(conn, open_id, consumer_refused(refusal));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_reopen_required(&mut harness, consumer, reason);
        assert_eq!(harness.advance_collecting(conn, 10 * SEC), []);
    }
    let (mut harness, conn, consumer, _) = consuming();
    let (conn, call, mut open_id, _) = start_restore(&mut harness, conn, consumer);
    let mut waits = Vec::new();
    for _ in 0..5 {
        harness.reply(
            conn,
            open_id,
            consumer_refused(EmitterOpenRefusal::EndpointUnavailable),
        );
        let since = harness.now;
        open_id = loop {
            assert!(harness.is_waiting(call));
            if let Some(message) = harness.advance_collecting(conn, 10 * MS).pop() {
                break message.request_id;
            }
            assert!(harness.now - since < 30 * SEC);
        };
        waits.push(harness.now - since);
    }
    assert!(waits[4] > waits[0], "{waits:?}");
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    let (read, _) = harness.expect_read(conn);
    harness.reply(conn, read, delivery(1, 1));
    harness.delivery(call);
}

// rule: EC-6
#[test]
fn close_waits_for_reply_and_fails_readers() {
    for answer in [
        EmitterCloseDisposition::Closed,
        EmitterCloseDisposition::NotOpen,
    ] {
        let (mut harness, conn, consumer, open_id) = consuming();
        let unsettled = harness.deliver(conn, consumer, 1, 1);
        let waiting = harness.call(Call::NextDelivery(consumer));
        let (read, _) = harness.expect_read(conn);
        let close = harness.call(Call::Close(consumer));
        let sent_messages = harness.all_sent(conn);
        assert_eq!(
            (closes(&sent_messages, open_id), sent_messages.len()),
            (1, 1),
            "{sent_messages:?}"
        );
        assert!(harness.is_waiting(close));
        let late_call = harness.call(Call::NextDelivery(consumer));
        harness.fails(late_call, ErrorKind::Closed);
        harness.reply(conn, read, consumer_ended());
        harness.fails(waiting, ErrorKind::Closed);
        harness.reply(conn, sent_messages[0].request_id, consumer_closed(answer));
        assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
        assert_eq!(
            harness.engine.endpoint_state(consumer),
            EndpointState::Closed
        );
        let settle = harness.settle(&unsettled, Decision::Ack);
        harness.fails(settle, ErrorKind::Rejected);
        harness.sends_nothing(conn);
        let second_close = harness.call(Call::Close(consumer));
        assert!(matches!(
            harness.result(second_close),
            Ok(CallResult::Closed)
        ));
    }
}

// rule: EC-6, C-6, C-8
#[test]
fn busy_close_is_retried() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let unsettled = harness.deliver(conn, consumer, 1, 1);
    let close = harness.call(Call::Close(consumer));
    for _ in 0..3 {
        let sent_messages = harness.advance_collecting(conn, 2 * SEC);
        assert_eq!(
            (closes(&sent_messages, open_id), sent_messages.len()),
            (1, 1),
            "{sent_messages:?}"
        );
        harness.reply(
            conn,
            sent_messages[0].request_id,
            rejected(RequestRejection::TooManyRequestsInFlight),
        );
        assert!(harness.is_waiting(close), "the server still holds it");
        let settle = harness.settle(&unsettled, Decision::Ack);
        harness.fails(settle, ErrorKind::Rejected);
    }
    let sent_messages = harness.advance_collecting(conn, 2 * SEC);
    harness.reply(
        conn,
        sent_messages[0].request_id,
        consumer_closed(EmitterCloseDisposition::Closed),
    );
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
}

// rule: C-8, EC-6, N-6
#[test]
fn oversized_settlement_reply_is_uncertain() {
    let (mut harness, conn, consumer, _) = consuming();
    let delivery = harness.deliver(conn, consumer, 1, 1);
    let call = harness.settle(&delivery, Decision::Ack);
    let (id, _) = harness.expect_settlement(conn);
    harness.reply(conn, id, rejected(RequestRejection::ReplyTooLarge));
    harness.fails(call, ErrorKind::Uncertain);
}

// rule: EC-6, T-8
#[test]
fn unanswered_close_ends_with_connection() {
    let (mut harness, conn, consumer, _) = consuming();
    let close = harness.call(Call::Close(consumer));
    harness.advance(2 * REQUEST_TIMEOUT + SEC);
    assert!(harness.is_reset(conn));
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
}

// rule: EC-6
#[test]
fn freed_consumer_is_closed_without_waiting() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let unsettled = harness.deliver(conn, consumer, 1, 1);
    let now = harness.time();
    harness.engine.free_endpoint(now, consumer);
    harness.advance(0);
    let sent_messages = harness.all_sent(conn);
    assert_eq!(
        (closes(&sent_messages, open_id), sent_messages.len()),
        (1, 1),
        "{sent_messages:?}"
    );
    harness.reply(
        conn,
        sent_messages[0].request_id,
        consumer_closed(EmitterCloseDisposition::Closed),
    );
    let settle = harness.settle(&unsettled, Decision::Ack);
    harness.fails(settle, ErrorKind::Rejected);
    harness.sends_nothing(conn);
}

// rule: EC-5, C-8
#[test]
fn invalid_restoration_is_not_retried() {
    for defect in DEFECTS {
        let (mut harness, conn, consumer, _) = consuming();
        let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
        harness.reply(conn, open_id, rejected(defect));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_reopen_required(&mut harness, consumer, ReopenReason::ProtocolViolated);
        assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
    }
}

// rule: EC-6
#[test]
fn close_wins_over_restoration_in_flight() {
    let (mut harness, conn, consumer, _) = consuming();
    let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
    let close = harness.call(Call::Close(consumer));
    harness.fails(call, ErrorKind::Closed);
    let mut sent_messages = harness.all_sent(conn);
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    sent_messages.extend(harness.all_sent(conn));
    assert_eq!(
        (closes(&sent_messages, open_id), sent_messages.len()),
        (1, 1),
        "{sent_messages:?}"
    );
    harness.reply(
        conn,
        sent_messages[0].request_id,
        consumer_closed(EmitterCloseDisposition::Closed),
    );
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
    assert_eq!(
        harness.engine.endpoint_state(consumer),
        EndpointState::Closed
    );
    assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
}

// rule: EC-6, B-15, N-6
#[test]
fn lost_settlement_reply_is_uncertain() {
    for violation in [false, true] {
        let (mut harness, conn, consumer, _) = consuming();
        let delivery = harness.deliver(conn, consumer, 1, 1);
        let call = harness.settle(&delivery, Decision::Ack);
        harness.expect_settlement(conn);
        if violation {
            harness.frame(conn, b"no frame");
        } else {
            harness.lose(conn);
        }
        let error = harness.fails(call, ErrorKind::Uncertain);
        assert_eq!(error.reference, None, "no command");
        let second_settle = harness.settle(&delivery, Decision::Ack);
        harness.fails(second_settle, ErrorKind::Rejected);
    }
}

// rule: EC-6, D-1
#[test]
fn consumer_stays_on_retired_exchange() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let old = harness.deliver(conn, consumer, 1, 1);
    let next_call = harness.call(Call::NextDelivery(consumer));
    let (read, _) = harness.expect_read(conn);
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    let leader = Some(endpoints("b", Some("http://b:2")));
    harness.reply(conn, id, redirect(&reference, leader));
    let (next, _) = harness.opened();
    harness.greet(next);
    let (id, _) = harness.expect_command(next);
    harness.reply(next, id, completed(&reference));
    harness.outcome(call);
    harness.advance_collecting(conn, 5 * SEC);
    assert!(!harness.is_reset(conn));
    let settle = harness.settle(&old, Decision::Ack);
    let (id, request) = harness.expect_settlement(conn);
    assert_eq!(request.consumer, open_id);
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    harness.settled(settle);
    harness.reply(conn, read, delivery(2, 2));
    let unsettled = harness.delivery(next_call);
    harness.sends_nothing(next);
    // After a loss it is restored on the newest connection, and its deliveries are void.
    harness.lose(conn);
    let call = harness.call(Call::NextDelivery(consumer));
    harness.fails(call, ErrorKind::Interrupted);
    let call = harness.call(Call::NextDelivery(consumer));
    harness.advance(SEC);
    let (reopen_id, _) = harness.expect_open_emitter(next);
    harness.reply(next, reopen_id, consumer_opened(emitter("d", "e")));
    let (read, _) = harness.expect_read(next);
    harness.reply(next, read, delivery(2, 5));
    harness.delivery(call);
    let settle = harness.settle(&unsettled, Decision::Ack);
    harness.fails(settle, ErrorKind::Rejected);
    harness.sends_nothing(next);
}

// rule: EC-6
#[test]
fn producers_and_consumers_share_session() {
    let (mut harness, conn, consumer, open_id) = consuming();
    let (producer, other) = harness.producer(conn);
    assert_ne!(open_id, other);
    let submission = harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    let delivery = harness.deliver(conn, consumer, 1, 1);
    let settle = harness.settle(&delivery, Decision::Ack);
    let (id, _) = harness.expect_settlement(conn);
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    harness.settled(settle);
    harness.reply(conn, request, batch_completed());
    harness.rejoin(producer, submission);
}

// rule: EC-6
#[test]
fn shutdown_completes_all_calls() {
    let (mut harness, conn, consumer, _) = consuming();
    let delivery = harness.deliver(conn, consumer, 1, 1);
    let settle = harness.settle(&delivery, Decision::Ack);
    let next = harness.call(Call::NextDelivery(consumer));
    harness.shut_down();
    harness.fails(settle, ErrorKind::Uncertain);
    harness.fails(next, ErrorKind::Closed);
    let after = harness.call(Call::NextDelivery(consumer));
    harness.fails(after, ErrorKind::Closed);
    let after = harness.settle(&delivery, Decision::Ack);
    harness.fails(after, ErrorKind::Rejected);
    harness.sends_nothing_since(conn);
}

impl Harness {
    /// Only what was sent before the end.
    fn sends_nothing_since(&mut self, conn: ConnId) {
        for message in self.all_sent(conn) {
            assert!(
                matches!(
                    message.request,
                    ClientRequest::SettleEmitterBatchRequest(_)
                        | ClientRequest::ReadEmitterBatchRequest(_)
                ),
                "{message:?}"
            );
        }
    }
}

// rule: EC-5
#[test]
fn short_lived_attachments_back_off() {
    let (mut harness, conn) = Harness::connected();
    let (consumer, _) = harness.consumer(conn);
    let mut opened = 0;
    let start = harness.now;
    let mut read = harness.call(Call::NextDelivery(consumer));
    while harness.now - start < 60 * SEC {
        for message in harness.advance_collecting(conn, 10 * MS) {
            let answer = match message.request {
                ClientRequest::OpenEmitterRequest(_) => {
                    opened += 1;
                    consumer_opened(emitter("d", "e"))
                }
                ClientRequest::ReadEmitterBatchRequest(_) => consumer_ended(),
                other => panic!("{other:?}"),
            };
            harness.reply(conn, message.request_id, answer);
        }
        // The host keeps reading after each interruption.
        if !harness.is_waiting(read) {
            harness.fails(read, ErrorKind::Interrupted);
            read = harness.call(Call::NextDelivery(consumer));
        }
    }
    assert!((30..200).contains(&opened), "{opened} in a minute");
}

// ---- reading ahead

fn open_with_credit(harness: &mut Harness, conn: ConnId, batches: u32) -> EndpointId {
    let call = harness.open(Role::Consumer, "e");
    let (open_id, _) = harness.expect_open_emitter(conn);
    harness.reply(conn, open_id, opened_with_credit(batches));
    harness.endpoint(call)
}

fn opened_with_credit(granted_batches: u32) -> ReplyBody {
    consumer_opened(EmitterOpened {
        granted_batches,
        ..emitter("d", "e")
    })
}

/// Returns the IDs of all requests sent, which must be reads.
fn expect_reads(harness: &mut Harness, conn: ConnId) -> Vec<u64> {
    let sent = harness.all_sent(conn);
    assert!(sent
        .iter()
        .all(|message| matches!(message.request, ClientRequest::ReadEmitterBatchRequest(_))));
    sent.iter().map(|message| message.request_id).collect()
}

// rule: EC-2
#[test]
fn reads_and_buffer_stay_within_credit() {
    for credit in [1, 4] {
        let (mut harness, conn) = Harness::connected();
        let consumer = open_with_credit(&mut harness, conn, credit);
        let first = harness.call(Call::NextDelivery(consumer));
        // Attempts expire and are assigned again, so the server answers every read.
        let mut answered = 0;
        let mut reads = expect_reads(&mut harness, conn);
        while !reads.is_empty() {
            for read in reads {
                answered += 1;
                harness.reply(conn, read, delivery(answered, answered));
            }
            reads = expect_reads(&mut harness, conn);
            assert!(answered <= 1 + u64::from(credit));
        }
        assert_eq!(answered, 1 + u64::from(credit));
        harness.delivery(first);
        for identity in 2..=answered {
            let call = harness.call(Call::NextDelivery(consumer));
            assert_eq!(expect_reads(&mut harness, conn).len(), 1);
            assert_eq!(harness.delivery(call).identity, id_bytes(identity));
        }
    }
}

// rule: EC-2
#[test]
fn expired_attempts_do_not_exceed_byte_credit() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Consumer, "e");
    let (open_id, _) = harness.expect_open_emitter(conn);
    let size = content(1).len() as u64;
    let opened = EmitterOpened {
        granted_batches: 4,
        granted_bytes: 2 * size,
        max_batch_bytes: size,
        ..emitter("d", "e")
    };
    harness.reply(conn, open_id, consumer_opened(opened));
    let consumer = harness.endpoint(call);
    let first = harness.call(Call::NextDelivery(consumer));
    // Attempts expire and are assigned again, so the server answers every read.
    let mut answered = 0;
    let mut reads = expect_reads(&mut harness, conn);
    while !reads.is_empty() {
        for read in reads {
            answered += 1;
            harness.reply(conn, read, delivery(answered, answered));
        }
        reads = expect_reads(&mut harness, conn);
        assert!(answered <= 5);
    }
    assert_eq!(harness.delivery(first).identity, id_bytes(1));
    let records = harness.engine.take_records();
    let warnings = records.iter().filter(|r| r.message.contains("unread"));
    assert_eq!(warnings.count(), 1);
    for identity in [4, 5] {
        let call = harness.call(Call::NextDelivery(consumer));
        assert!(!expect_reads(&mut harness, conn).is_empty());
        assert_eq!(harness.delivery(call).identity, id_bytes(identity));
    }
}

/// Answers a consumer's reads at once for some round trips. Returns those that are then in flight,
/// and the call that waits.
fn read_backlog(
    harness: &mut Harness,
    conn: ConnId,
    consumer: EndpointId,
    rounds: u64,
) -> (Vec<u64>, CallId) {
    let mut call = harness.call(Call::NextDelivery(consumer));
    let mut reads = expect_reads(harness, conn);
    for _ in 0..rounds {
        for read in reads {
            harness.reply(conn, read, delivery(read, read));
            call = harness.call(Call::NextDelivery(consumer));
        }
        reads = expect_reads(harness, conn);
    }
    (reads, call)
}

// rule: EC-2, C-6
#[test]
fn idle_consumers_leave_read_ahead_to_others() {
    for (idle, earlier_rounds, expected) in [(0, 0, 16), (10, 0, 16), (1, 8, 7)] {
        let (mut harness, conn) = Harness::connected();
        for _ in 0..idle {
            let consumer = open_with_credit(&mut harness, conn, 1024);
            read_backlog(&mut harness, conn, consumer, earlier_rounds);
        }
        let busy = open_with_credit(&mut harness, conn, 16);
        assert_eq!(read_backlog(&mut harness, conn, busy, 4).0.len(), expected);
    }
}

/// Answers the requests of busy consumers in order, and returns how many batches each received.
fn share_reads(count: usize, acknowledges: bool) -> Vec<u64> {
    let (mut harness, conn) = Harness::connected();
    let mut consumers = BTreeMap::new();
    for _ in 0..count {
        let call = harness.open(Role::Consumer, "e");
        let (open_id, _) = harness.expect_open_emitter(conn);
        harness.reply(conn, open_id, opened_with_credit(16));
        consumers.insert(open_id, (harness.endpoint(call), 0));
    }
    let mut calls: BTreeMap<_, _> = (consumers.iter())
        .map(|(open_id, (consumer, _))| (*open_id, harness.call(Call::NextDelivery(*consumer))))
        .collect();
    let reader = |message: &ClientMessage| match &message.request {
        ClientRequest::ReadEmitterBatchRequest(read) => Some(read.consumer),
        _ => None,
    };
    let mut in_flight = VecDeque::new();
    for _ in 0..4000 {
        for message in harness.all_sent(conn) {
            let reads = |id: u64| in_flight.iter().any(|other| reader(other) == Some(id));
            if reader(&message).is_some_and(reads) {
                assert!(consumers.keys().copied().all(reads), "a first read waits");
            }
            in_flight.push_back(message);
        }
        let message = in_flight.pop_front().unwrap();
        let id = message.request_id;
        let Some(open_id) = reader(&message) else {
            harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
            continue;
        };
        harness.reply(conn, id, delivery(id, id));
        let (consumer, received) = consumers.get_mut(&open_id).unwrap();
        *received += 1;
        let call = calls.insert(open_id, harness.call(Call::NextDelivery(*consumer)));
        match harness.result(call.unwrap()) {
            Ok(CallResult::Delivery(delivery)) if acknowledges => harness.start_ack(&delivery),
            other => assert!(other.is_ok()),
        }
    }
    consumers.values().map(|(_, received)| *received).collect()
}

// rule: EC-2, C-6
#[test]
fn busy_consumers_share_the_reads_evenly() {
    for count in [2, 3, 4, 5, 8, 13, 16, 20, 27, 32] {
        for acknowledges in [false, true] {
            let received = share_reads(count, acknowledges);
            let least = received.iter().min().unwrap();
            let most = received.iter().max().unwrap();
            assert!(4 * most <= 5 * least, "{acknowledges}: {received:?}");
        }
    }
}

// rule: EC-2
#[test]
fn read_ahead_ends_with_the_backlog() {
    let (mut harness, conn) = Harness::connected();
    let consumer = open_with_credit(&mut harness, conn, 16);
    let (reads, _) = read_backlog(&mut harness, conn, consumer, 4);
    harness.advance(2 * SEC);
    for read in reads {
        harness.reply(conn, read, delivery(read, read));
        harness.call(Call::NextDelivery(consumer));
    }
    assert_eq!(expect_reads(&mut harness, conn).len(), 1);
}

// rule: EC-2, C-6
#[test]
fn reads_leave_slots_for_other_requests() {
    let (mut harness, conn) = Harness::connected();
    for _ in 0..31 {
        let consumer = open_with_credit(&mut harness, conn, 1024);
        read_backlog(&mut harness, conn, consumer, 5);
    }
    let consumer = open_with_credit(&mut harness, conn, 1024);
    let delivery = harness.deliver(conn, consumer, 1, 1);
    harness.settle(&delivery, Decision::Ack);
    harness.expect_settlement(conn);
    harness.execute("CREATE SCHEMA a (b I64);");
    harness.expect_command(conn);
}

// rule: EC-3, EC-6
#[test]
fn late_reads_do_not_reach_the_next_attachment() {
    let (mut harness, conn) = Harness::connected();
    let consumer = open_with_credit(&mut harness, conn, 3);
    harness.advance(2 * SEC);
    let (old_reads, call) = read_backlog(&mut harness, conn, consumer, 2);
    harness.reply(conn, old_reads[0], consumer_ended());
    harness.fails(call, ErrorKind::Interrupted);
    let (open_id, _) = harness.expect_open_emitter(conn);
    harness.reply(conn, open_id, opened_with_credit(3));
    let call = harness.call(Call::NextDelivery(consumer));
    harness.reply(conn, old_reads[1], delivery(1, 1));
    harness.reply(conn, old_reads[2], consumer_ended());
    assert!(harness.is_waiting(call));
    assert_eq!(expect_reads(&mut harness, conn).len(), 1);
}

// rule: EC-6
#[test]
fn ended_settlement_discards_deliveries_read_ahead() {
    let (mut harness, conn) = Harness::connected();
    let consumer = open_with_credit(&mut harness, conn, 2);
    let (reads, call) = read_backlog(&mut harness, conn, consumer, 1);
    harness.reply(conn, reads[0], delivery(1, 1));
    harness.reply(conn, reads[1], delivery(2, 2));
    let reads = expect_reads(&mut harness, conn);
    let first = harness.delivery(call);
    harness.settle(&first, Decision::Ack);
    let (id, _) = harness.expect_settlement(conn);
    harness.reply(conn, id, settled(EmitterSettlement::ConsumerEnded));
    harness
        .engine
        .unread(harness.time(), CallResult::Delivery(first));
    let call = harness.call(Call::NextDelivery(consumer));
    assert!(harness.is_waiting(call));
    harness.reply(conn, reads[0], consumer_ended());
    harness.fails(call, ErrorKind::Interrupted);
}

// ---- background acknowledgements

fn warnings(harness: &mut Harness) -> Vec<String> {
    let records = harness.engine.take_records().into_iter();
    records
        .filter(|record| record.message.contains("not acknowledged"))
        .map(|record| record.message)
        .collect()
}

// rule: EC-4
#[test]
fn refused_background_ack_is_logged_and_counted() {
    let (mut harness, conn, consumer, _) = consuming();
    for (answer, logged) in [
        (EmitterSettlement::Confirmed, 0),
        (EmitterSettlement::StaleReference, 1),
    ] {
        let delivery = harness.deliver(conn, consumer, 1, 1);
        harness.start_ack(&delivery);
        let (id, _) = harness.expect_settlement(conn);
        harness.reply(conn, id, settled(answer));
        let warnings = warnings(&mut harness);
        assert_eq!(warnings.len(), logged);
        assert!(warnings
            .iter()
            .all(|text| text.contains("ACK TIMEOUT of 1s")));
    }
    let counts = harness.engine.counts();
    assert_eq!((counts.settlements, counts.settlements_stale), (2, 1));
}

// rule: EC-4, C-8
#[test]
fn flush_waits_for_earlier_acks_only() {
    let (mut harness, conn, consumer, _) = consuming();
    let [first, second] = [1, 2].map(|number| harness.deliver(conn, consumer, number, number));
    harness.start_ack(&first);
    let (id, _) = harness.expect_settlement(conn);
    let [flush, stopped] = [(); 2].map(|()| harness.call(Call::FlushAcks(consumer)));
    harness.start_ack(&second);
    harness.expect_settlement(conn);
    harness.stop(stopped, Stop::Deadline);
    let error = harness.fails(stopped, ErrorKind::Deadline);
    assert!(error.message.contains("1 acknowledgement is unconfirmed"));
    harness.reply(conn, id, rejected(RequestRejection::ServerBusy));
    harness.advance(SEC);
    assert!(harness.is_waiting(flush));
    let (id, request) = harness.expect_settlement(conn);
    assert_eq!(request.reference, id_bytes(1));
    harness.reply(conn, id, settled(EmitterSettlement::Confirmed));
    assert!(matches!(
        harness.result(flush),
        Ok(CallResult::Acknowledged)
    ));
}

// rule: EC-6
#[test]
fn every_end_of_a_background_ack_is_logged() {
    let ends: [fn(&mut Harness, ConnId); 3] = [
        |harness, conn| harness.lose(conn),
        |harness, _| harness.shut_down(),
        |harness, _| harness.advance(2 * REQUEST_TIMEOUT),
    ];
    for end in ends {
        let (mut harness, conn, consumer, _) = consuming();
        let delivery = harness.deliver(conn, consumer, 1, 1);
        harness.start_ack(&delivery);
        let flush = harness.call(Call::FlushAcks(consumer));
        end(&mut harness, conn);
        assert!(matches!(
            harness.result(flush),
            Ok(CallResult::Acknowledged)
        ));
        assert_eq!(warnings(&mut harness).len(), 1);
    }
}

// ---- reopening

/// Returns a consumer whose domain was stopped, with two calls that wait for its first attempt.
fn reopening() -> (Harness, ConnId, EndpointId, [CallId; 2], u64) {
    let (mut harness, conn, consumer, _) = consuming();
    let (conn, call, open_id, _) = start_restore(&mut harness, conn, consumer);
    harness.reply(
        conn,
        open_id,
        consumer_refused(EmitterOpenRefusal::DomainStopped),
    );
    harness.fails(call, ErrorKind::ReopenRequired);
    let calls = [(); 2].map(|()| harness.call(Call::Reopen(consumer)));
    harness.advance(MS);
    let (open_id, _) = harness.expect_open_emitter(conn);
    harness.sends_nothing(conn);
    (harness, conn, consumer, calls, open_id)
}

// rule: B-16
#[test]
fn reopen_outlasts_refusals_and_outages() {
    let (mut harness, conn, consumer, [call, stopped], mut open_id) = reopening();
    harness.stop(stopped, Stop::Deadline);
    harness.fails(stopped, ErrorKind::Deadline);
    for refusal in [
        EmitterOpenRefusal::DomainStopped,
        EmitterOpenRefusal::EndpointUnavailable,
    ] {
        harness.reply(conn, open_id, consumer_refused(refusal));
        harness.sends_nothing(conn);
        harness.advance(SEC);
        (open_id, _) = harness.expect_open_emitter(conn);
    }
    harness.lose(conn);
    let conn = harness.reconnected();
    harness.advance(SEC);
    let (open_id, _) = harness.expect_open_emitter(conn);
    assert!(harness.is_waiting(call));
    harness.reply(
        conn,
        open_id,
        consumer_opened(EmitterOpened {
            generation: 8,
            ..emitter("d", "e")
        }),
    );
    assert!(matches!(harness.result(call), Ok(CallResult::Reopened)));
    assert_eq!(
        harness
            .engine
            .endpoint_contract(consumer)
            .unwrap()
            .generation,
        8
    );
    harness.deliver(conn, consumer, 1, 1);
}

// rule: B-16
#[test]
fn reopen_ends_if_the_fields_changed() {
    let (mut harness, conn, consumer, calls, open_id) = reopening();
    harness.reply(
        conn,
        open_id,
        consumer_refused(EmitterOpenRefusal::SchemaMismatch),
    );
    let late_call = harness.call(Call::Reopen(consumer));
    for call in calls.into_iter().chain([late_call]) {
        harness.fails(call, ErrorKind::ReopenRequired);
    }
    assert_reopen_required(&mut harness, consumer, ReopenReason::SchemaChanged);
    assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
}

// rule: EC-6, B-16
#[test]
fn close_wins_over_reopen() {
    let (mut harness, conn, consumer, calls, open_id) = reopening();
    harness.call(Call::Close(consumer));
    for call in calls {
        harness.fails(call, ErrorKind::Closed);
    }
    harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    assert_eq!(closes(&harness.all_sent(conn), open_id), 1);
    assert_eq!(
        harness.engine.endpoint_state(consumer),
        EndpointState::Closed
    );
}
