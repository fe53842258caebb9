//! Producers and their batches: P-1 to P-8, B-14, and their state machines.

use nervix_engine::{
    Call, CallId, CallResult, ConnId, EndpointId, EndpointState, ErrorKind, OpenRefusal,
    PendingSubmission, ReopenReason, Role, Stop, SubmissionResult, Uncertainty,
};
use nervix_wire::types::*;
use nervix_wire::Limits;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT, RETRY_TIMEOUT};

fn connected_producer() -> (Harness, ConnId, EndpointId, u64) {
    let (mut harness, conn) = Harness::connected();
    let (producer, open_id) = harness.producer(conn);
    (harness, conn, producer, open_id)
}

fn resolved(id: u64) -> PendingSubmission {
    PendingSubmission {
        id,
        is_resolved: true,
    }
}

fn unresolved(id: u64) -> PendingSubmission {
    PendingSubmission {
        id,
        is_resolved: false,
    }
}

fn result(harness: &mut Harness, producer: EndpointId, submission: u64) -> SubmissionResult {
    harness.rejoin(producer, submission).result
}

/// Drops the connection and calls the producer. Returns the new connection and its restore request.
fn begin_restoration(
    harness: &mut Harness,
    conn: ConnId,
    producer: EndpointId,
) -> (ConnId, CallId, u64, OpenIngestorRequest) {
    harness.lose(conn);
    let call = harness.call(Call::Submit(producer, content(1000)));
    assert!(harness.is_waiting(call));
    let conn = harness.reconnected();
    let (open_id, open) = harness.expect_open_ingestor(conn);
    (conn, call, open_id, open)
}

fn assert_reopen_required(harness: &mut Harness, producer: EndpointId, reason: ReopenReason) {
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::ReopenRequired
    );
    assert_eq!(harness.engine.reopen_reason(producer).unwrap().0, reason);
    assert_eq!(
        harness.engine.admission(producer),
        ProducerAdmission::Suspended
    );
    let call = harness.call(Call::Submit(producer, content(1)));
    harness.fails(call, ErrorKind::ReopenRequired);
}

// rule: P-1, EC-1, F-8
#[test]
fn open_reply_must_match_request() {
    let changes: [fn(&mut ProducerOpened); 4] = [
        |o| o.granted_batches = 1025,
        |o| o.granted_bytes = u64::MAX,
        |o| o.fields.push(o.fields[0].clone()),
        |o| o.fields[1].nullable = true,
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let (mut harness, conn) = Harness::connected();
        let call = harness.open(Role::Producer, "orders");
        let (open_id, _) = harness.expect_open_ingestor(conn);
        let mut opened = ingestor("d", "orders");
        change(&mut opened);
        harness.reply(conn, open_id, producer_opened(opened));
        assert!(harness.is_reset(conn), "{index}");
        harness.fails(call, ErrorKind::Protocol);
    }
}

// rule: P-1, P-2, B-12
#[test]
fn open_request_fields() {
    let (mut harness, conn) = Harness::connected();
    let mut open_request = Harness::open_request("orders");
    open_request.fields[1].nullable = true;
    open_request.fields[1].sensitive = true;
    open_request.batches = 1024;
    open_request.bytes = 32 << 20;
    let call = harness.call(Call::Open(Role::Producer, open_request.clone()));
    let (open_id, open) = harness.expect_open_ingestor(conn);
    assert_eq!((&*open.domain, &*open.ingestor), ("d", "orders"));
    assert_eq!(open.expected_fields, open_request.fields);
    assert_eq!(open.max_outstanding_batches, 1024);
    assert_eq!(open.max_outstanding_bytes, 32 << 20);
    let mut opened = ingestor("d", "orders");
    opened.fields = open_request.fields.clone();
    harness.reply(conn, open_id, producer_opened(opened.clone()));
    let Ok(CallResult::Endpoint(id, contract)) = harness.result(call) else {
        panic!()
    };
    assert_eq!(contract.schema.fields, open_request.fields);
    assert_eq!(contract.schema.branch, None);
    assert_eq!((&*contract.domain, &*contract.endpoint), ("d", "orders"));
    assert_eq!(contract.generation, 7);
    assert_eq!(contract.digest, opened.contract.bytes);
    assert_eq!(contract.window, Some(8));
    assert_eq!(contract.ack_timeout_nanos, opened.ack_timeout_nanos);
    assert_eq!((contract.batches, contract.bytes), (2, 1000));
    assert_eq!(contract.max_batch_rows, 65_536);
    assert_eq!(harness.engine.endpoint_contract(id), Some(contract));
    assert_eq!(harness.engine.endpoint_state(id), EndpointState::Active);
    assert_eq!(harness.engine.admission(id), ProducerAdmission::Open);
    assert_eq!(harness.engine.pending(id), []);
}

// rule: F-6, B-12
#[test]
fn list_depth_follows_the_announced_limit() {
    for (depth, max_lists) in [(16, 4), (64, 28), (65, 29)] {
        let (mut harness, conn) = Harness::connected();
        harness.lose(conn);
        let calls = [max_lists + 1, max_lists].map(|lists| {
            let mut request = Harness::open_request("orders");
            for _ in 0..lists {
                let element = request.fields[0].field_type.clone();
                request.fields[0].field_type.shape =
                    FieldTypeShape::ListFieldType(Box::new(ListFieldType { element }));
            }
            harness.call(Call::Open(Role::Producer, request))
        });
        let limits = Limits {
            depth,
            ..Limits::default()
        };
        let conn = harness.reconnected_with(limits);
        let error = harness.fails(calls[0], ErrorKind::InvalidArgument);
        assert!(error.message.contains(&depth.to_string()), "{error:?}");
        assert!(harness.is_waiting(calls[1]));
        assert!(!harness.is_reset(conn));
    }
}

// rule: F-6, F-10, P-8, S-7
#[test]
fn restoration_above_new_limits_is_reported_and_blocks_no_other() {
    let (mut harness, conn, wide, _) = connected_producer();
    harness.subscription(conn, "s", 1);
    harness.lose(conn);
    let mut narrow = Harness::open_request("narrow");
    narrow.fields.truncate(1);
    harness.call(Call::Open(Role::Producer, narrow));
    // The producer has two fields, and the subscription's statement is longer than any name.
    let conn = harness.reconnected_with(Limits {
        entries: 1,
        string: 20,
        ..Limits::default()
    });
    assert_eq!(harness.expect_open_ingestor(conn).1.ingestor, "narrow");
    assert_reopen_required(&mut harness, wide, ReopenReason::ContractChanged);
    let events = harness.events();
    let last = &events.last().unwrap().kind;
    assert!(
        matches!(last, nervix_engine::EventKind::RestorationFailed { .. }),
        "{last:?}"
    );
}

// rule: P-1
#[test]
fn open_names_its_own_domain() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("USE other;");
    harness.outcome(call);
    harness.open(Role::Producer, "i");
    assert_eq!(harness.expect_open_ingestor(conn).1.domain, "d");
}

// rule: P-1, B-12
#[test]
fn refusals_are_reported() {
    let cases = [
        (ProducerRefusal::DomainNotFound, OpenRefusal::DomainNotFound),
        (ProducerRefusal::DomainStopped, OpenRefusal::DomainStopped),
        (
            ProducerRefusal::IngestorNotFound,
            OpenRefusal::EndpointNotFound,
        ),
        (
            ProducerRefusal::NotClientIngestor,
            OpenRefusal::NotClientEndpoint,
        ),
        (
            ProducerRefusal::EndpointUnavailable,
            OpenRefusal::EndpointUnavailable,
        ),
        (ProducerRefusal::SchemaMismatch, OpenRefusal::SchemaMismatch),
        (
            ProducerRefusal::TooManyProducers,
            OpenRefusal::TooManyEndpoints,
        ),
        (
            ProducerRefusal::SessionCapacityExhausted,
            OpenRefusal::SessionCapacityExhausted,
        ),
        (
            ProducerRefusal::NodeCapacityExhausted,
            OpenRefusal::NodeCapacityExhausted,
        ),
        (ProducerRefusal::InvalidLimits, OpenRefusal::InvalidLimits),
        (ProducerRefusal::InTransaction, OpenRefusal::InTransaction),
    ];
    for (open_id, expected) in cases {
        let (mut harness, conn) = Harness::connected();
        let call = harness.open(Role::Producer, "i");
        let (id, _) = harness.expect_open_ingestor(conn);
        harness.reply(conn, id, producer_refused(open_id));
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.refusal, Some(expected));
        harness.frame(conn, admission(id, ProducerAdmission::Suspended));
        harness.frame(conn, producer_ended(id, ProducerEndReason::Relocated));
        harness.advance(5 * SEC);
        harness.sends_nothing(conn);
        assert!(!harness.is_reset(conn));
    }
}

// rule: P-1, C-7
#[test]
fn long_refusal_is_truncated() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Producer, "i");
    let (id, _) = harness.expect_open_ingestor(conn);
    let mut refusal = producer_refused(ProducerRefusal::DomainStopped);
    if let ReplyBody::OpenIngestorOutcome(outcome) = &mut refusal {
        outcome.message = "m".repeat(300_000);
    }
    harness.reply(conn, id, refusal);
    let error = harness.fails(call, ErrorKind::Rejected);
    assert!(error.message.contains(": mmm"), "{error}");
    assert!(error.message.len() < 2000, "{}", error.message.len());
}

// rule: P-2
#[test]
fn frames_right_after_open_are_handled() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Producer, "i");
    let (open_id, _) = harness.expect_open_ingestor(conn);
    // The producer is not registered yet.
    harness.frame(
        conn,
        producer_ended(open_id + 5, ProducerEndReason::DomainStopped),
    );
    harness.frame(conn, admission(open_id + 5, ProducerAdmission::Suspended));
    harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    let producer = harness.endpoint(call);
    assert_eq!(
        harness.engine.admission(producer),
        ProducerAdmission::Suspended
    );
    harness.frame(conn, admission(open_id + 1, ProducerAdmission::Open));
    assert_eq!(
        harness.engine.admission(producer),
        ProducerAdmission::Suspended,
        "the frame was for another producer"
    );
    harness.frame(
        conn,
        producer_ended(open_id + 1, ProducerEndReason::DomainStopped),
    );
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Active
    );
    harness.frame(
        conn,
        producer_ended(open_id, ProducerEndReason::DomainStopped),
    );
    assert_reopen_required(&mut harness, producer, ReopenReason::DomainStopped);
    assert!(!harness.is_reset(conn));
}

// rule: P-2, P-6
#[test]
fn initially_suspended_producer_waits() {
    let (mut harness, conn) = Harness::connected();
    let mut opened = ingestor("d", "i");
    opened.admission = ProducerAdmission::Suspended;
    let (producer, open_id) = harness.producer_with(conn, opened);
    harness.submit(producer, 1);
    harness.advance(SEC);
    harness.sends_nothing(conn);
    harness.frame(conn, admission(open_id, ProducerAdmission::Open));
    assert_eq!(harness.expect_batch(conn).2, content(1));
}

// rule: P-2, P-8
#[test]
fn abandoned_open_is_released() {
    for answer_first in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let call = harness.open(Role::Producer, "i");
        let (open_id, _) = harness.expect_open_ingestor(conn);
        harness.stop(call, Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
        let cancel = harness.advance_collecting(conn, 0);
        if answer_first {
            harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
        }
        for message in cancel {
            let ClientRequest::CancelRequest(cancel) = message.request else {
                panic!("{message:?}")
            };
            assert_eq!(cancel.target_request_id, open_id);
            let body = cancel_outcome(open_id, CancelState::NotInFlight);
            harness.reply(conn, message.request_id, body);
        }
        if !answer_first {
            harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
        }
        let released = harness.advance_collecting(conn, 0);
        assert!(
            matches!(&released[..],
                [ClientMessage { request: ClientRequest::CloseIngestorRequest(close), .. }]
                if close.producer == open_id),
            "{released:?}"
        );
        harness.reply(conn, released[0].request_id, producer_closed());
        assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
    }
}

// rule: P-3, P-4
#[test]
fn oversized_batch_is_not_sent() {
    let (mut harness, conn) = Harness::connected();
    let mut opened = ingestor("d", "i");
    opened.max_batch_bytes = 500;
    let (producer, _) = harness.producer_with(conn, opened);
    for length in [0, 501, 5000] {
        let call = harness.call(Call::Submit(producer, vec![1; length].into()));
        harness.fails(call, ErrorKind::InvalidArgument);
        harness.sends_nothing(conn);
    }
    assert_eq!(harness.engine.pending(producer), []);
    let call = harness.call(Call::Submit(producer, vec![1; 500].into()));
    harness.submitted(call);
    assert_eq!(harness.expect_batch(conn).2.len(), 500);
}

// rule: P-4, B-14
#[test]
fn credit_is_held_until_outcome_is_taken() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let first = harness.submit(producer, 1);
    let second = harness.submit(producer, 2);
    assert_ne!(first, second);
    let (request, target, bytes) = harness.expect_batch(conn);
    assert_eq!((target, bytes), (open_id, content(1)));
    assert_eq!(harness.expect_batch(conn).2, content(2));
    let third = harness.call(Call::Submit(producer, content(3)));
    let fourth = harness.call(Call::Submit(producer, content(4)));
    assert!(harness.is_waiting(third) && harness.is_waiting(fourth));
    assert_eq!(
        harness.engine.pending(producer),
        [unresolved(first), unresolved(second)]
    );
    harness.reply(conn, request, batch_completed());
    // The outcome has arrived but has not been taken.
    assert!(harness.is_waiting(third));
    harness.sends_nothing(conn);
    assert_eq!(
        harness.engine.pending(producer),
        [resolved(first), unresolved(second)]
    );
    let outcome = harness.rejoin(producer, first);
    assert_eq!(outcome.result, SubmissionResult::Completed);
    assert_eq!(outcome.message, "");
    let third = harness.submitted(third);
    assert!(harness.is_waiting(fourth));
    assert_eq!(harness.expect_batch(conn).2, content(3));
    assert_eq!(
        harness.engine.pending(producer),
        [unresolved(second), unresolved(third)]
    );
    let call = harness.call(Call::Rejoin(producer, first));
    harness.fails(call, ErrorKind::InvalidArgument);
    harness.stop(fourth, Stop::Cancelled);
    harness.fails(fourth, ErrorKind::Cancelled);
}

// rule: P-4, B-14
#[test]
fn submit_waits_for_credit_past_retry_timeout() {
    let (mut harness, conn, producer, _) = connected_producer();
    harness.submit(producer, 1);
    harness.submit(producer, 2);
    harness.all_sent(conn);
    let third = harness.call(Call::Submit(producer, content(3)));
    harness.advance_collecting(conn, RETRY_TIMEOUT + SEC);
    assert!(harness.is_waiting(third));
    // The retry timeout starts when the connection is lost.
    harness.lose(conn);
    harness.advance(RETRY_TIMEOUT - SEC);
    assert!(harness.is_waiting(third));
    harness.advance(2 * SEC);
    harness.fails(third, ErrorKind::Transport);
}

// rule: P-4
#[test]
fn byte_credit_is_enforced() {
    let (mut harness, conn) = Harness::connected();
    let mut opened = ingestor("d", "i");
    opened.granted_batches = 100;
    let (producer, _) = harness.producer_with(conn, opened);
    let mut submissions = Vec::new();
    for _ in 0..2 {
        let call = harness.call(Call::Submit(producer, vec![7; 400].into()));
        submissions.push(harness.submitted(call));
    }
    let oversized_call = harness.call(Call::Submit(producer, vec![8; 201].into()));
    assert!(harness.is_waiting(oversized_call));
    // A smaller batch does not overtake a waiting one.
    let (request, ..) = harness.expect_batch(conn);
    harness.expect_batch(conn);
    harness.sends_nothing(conn);
    harness.reply(conn, request, batch_completed());
    harness.rejoin(producer, submissions[0]);
    harness.submitted(oversized_call);
    assert_eq!(harness.expect_batch(conn).2.len(), 201);
}

// rule: P-4, B-14
#[test]
fn release_returns_credit() {
    let (mut harness, conn, producer, _) = connected_producer();
    let first = harness.submit(producer, 1);
    let second = harness.submit(producer, 2);
    let (one, ..) = harness.expect_batch(conn);
    harness.expect_batch(conn);
    harness.reply(conn, one, batch_completed());
    let now = harness.time();
    let release_result = harness.engine.release_submission(now, producer, first);
    assert_eq!(
        release_result.unwrap().unwrap().result,
        SubmissionResult::Completed
    );
    let again = harness.engine.release_submission(now, producer, first);
    assert_eq!(again.unwrap_err().kind, ErrorKind::InvalidArgument);
    let released = harness.engine.release_submission(now, producer, second);
    assert_eq!(released.unwrap(), None);
    assert_eq!(harness.engine.pending(producer), []);
    let call = harness.call(Call::Rejoin(producer, second));
    harness.fails(call, ErrorKind::InvalidArgument);
    // The first credit is returned now, and the second when its outcome arrives.
    let third = harness.submit(producer, 3);
    let fourth = harness.call(Call::Submit(producer, content(4)));
    assert!(harness.is_waiting(fourth));
    let (three, ..) = harness.expect_batch(conn);
    harness.reply(conn, three, batch_completed());
    harness.rejoin(producer, third);
    harness.submitted(fourth);
    harness.expect_batch(conn);
}

// rule: P-4, B-14
#[test]
fn released_credit_returns_with_outcome() {
    let (mut harness, conn, producer, _) = connected_producer();
    let first = harness.submit(producer, 1);
    harness.submit(producer, 2);
    let (one, ..) = harness.expect_batch(conn);
    harness.expect_batch(conn);
    let now = harness.time();
    harness
        .engine
        .release_submission(now, producer, first)
        .unwrap();
    let third = harness.call(Call::Submit(producer, content(3)));
    assert!(harness.is_waiting(third));
    harness.reply(conn, one, batch_unknown(OutcomeUncertainty::Interrupted));
    harness.submitted(third);
    assert_eq!(harness.expect_batch(conn).2, content(3));
}

// rule: P-5, P-7, C-8, N-8, SM-5
#[test]
fn terminal_outcomes_are_not_retried() {
    let not_admitted = SubmissionResult::NotAdmitted;
    let cases = [
        (batch_completed(), SubmissionResult::Completed),
        (
            batch_failed(ProcessingFailure::AckTimedOut),
            SubmissionResult::ProcessingFailed(ProcessingFailure::AckTimedOut),
        ),
        (
            batch_failed(ProcessingFailure::Rejected),
            SubmissionResult::ProcessingFailed(ProcessingFailure::Rejected),
        ),
        (
            batch_unknown(OutcomeUncertainty::Interrupted),
            SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
        ),
        (
            batch_unknown(OutcomeUncertainty::OwnerLost),
            SubmissionResult::OutcomeUnknown(Uncertainty::OwnerLost),
        ),
        // The reply was too large to send.
        (
            rejected(RequestRejection::ReplyTooLarge),
            SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
        ),
    ];
    let refusals = [
        SubmissionRefusal::MalformedBatch,
        SubmissionRefusal::UnexpectedMessage,
        SubmissionRefusal::CompressedBatch,
        SubmissionRefusal::SchemaMismatch,
        SubmissionRefusal::NotOneBatch,
        SubmissionRefusal::TooManyRows,
        SubmissionRefusal::BatchTooLarge,
        SubmissionRefusal::InvalidData,
        SubmissionRefusal::Draining,
        SubmissionRefusal::ProducerEnded,
        SubmissionRefusal::CreditExceeded,
    ];
    let cases = cases.into_iter().chain(
        refusals
            .into_iter()
            .map(|refusal| (batch_refused(refusal), not_admitted(refusal))),
    );
    for (body, expected) in cases {
        let (mut harness, conn, producer, _) = connected_producer();
        let submission = harness.submit(producer, 1);
        let waiting = harness.call(Call::Rejoin(producer, submission));
        let (request, ..) = harness.expect_batch(conn);
        assert!(harness.is_waiting(waiting), "no outcome has arrived yet");
        harness.reply(conn, request, body);
        let outcome = harness.submission(waiting);
        assert_eq!(outcome.result, expected);
        if expected == SubmissionResult::Completed {
            assert_eq!(outcome.message, "");
        }
        assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
        assert_eq!(harness.engine.pending(producer), []);
    }
}

// rule: P-5, SM-5
#[test]
fn busy_and_suspended_retry_with_backoff() {
    for refusal in [SubmissionRefusal::Busy, SubmissionRefusal::Suspended] {
        let (mut harness, conn, producer, _) = connected_producer();
        let submission = harness.submit(producer, 1);
        let call = harness.call(Call::Rejoin(producer, submission));
        let (mut request, ..) = harness.expect_batch(conn);
        let mut waits = Vec::new();
        for _ in 0..5 {
            harness.reply(conn, request, batch_refused(refusal));
            assert!(harness.is_waiting(call));
            let since = harness.now;
            request = loop {
                if let Some(message) = harness.advance_collecting(conn, 0).pop() {
                    let ClientRequest::SubmitBatchRequest(batch) = message.request else {
                        panic!()
                    };
                    assert_eq!(batch.batch, content(1));
                    assert_ne!(message.request_id, request);
                    break message.request_id;
                }
                harness.advance(MS);
                assert!(harness.now - since < 10 * SEC);
            };
            waits.push((harness.now - since) / MS);
        }
        for (wait, minimum) in waits.iter().zip([100, 200, 400, 400, 400]) {
            assert!(
                (minimum..=minimum + minimum / 2 + 2).contains(wait),
                "{waits:?}"
            );
        }
        harness.reply(conn, request, batch_completed());
        assert_eq!(harness.submission(call).result, SubmissionResult::Completed);
    }
}

// rule: P-5, P-6
#[test]
fn retry_waits_for_admission() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    harness.reply(conn, request, batch_refused(SubmissionRefusal::Suspended));
    assert_eq!(harness.advance_collecting(conn, 20 * SEC), []);
    harness.frame(conn, admission(open_id, ProducerAdmission::Open));
    harness.advance(500 * MS);
    assert_eq!(harness.expect_batch(conn).2, content(1));
    harness.sends_nothing(conn);
}

// rule: P-5
#[test]
fn retried_batch_keeps_credit() {
    let (mut harness, conn, producer, _) = connected_producer();
    harness.submit(producer, 1);
    harness.submit(producer, 2);
    let (request, ..) = harness.expect_batch(conn);
    harness.expect_batch(conn);
    harness.reply(conn, request, batch_refused(SubmissionRefusal::Busy));
    let third = harness.call(Call::Submit(producer, content(3)));
    assert!(harness.is_waiting(third));
    harness.advance(SEC);
    assert_eq!(harness.expect_batch(conn).2, content(1));
    assert!(harness.is_waiting(third));
}

// rule: P-6, SM-5
#[test]
fn suspension_pauses_sending() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let first = harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    assert_eq!(
        harness.engine.admission(producer),
        ProducerAdmission::Suspended
    );
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Active
    );
    let second = harness.submit(producer, 2);
    assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
    // Outcomes still arrive.
    harness.reply(conn, request, batch_completed());
    assert_eq!(
        result(&mut harness, producer, first),
        SubmissionResult::Completed
    );
    harness.submit(producer, 3);
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    harness.sends_nothing(conn);
    harness.frame(conn, admission(open_id, ProducerAdmission::Open));
    harness.frame(conn, admission(open_id, ProducerAdmission::Open));
    assert_eq!(harness.expect_batch(conn).2, content(2));
    assert_eq!(harness.expect_batch(conn).2, content(3));
    harness.sends_nothing(conn);
    assert_eq!(harness.engine.pending(producer)[0].id, second);
}

// rule: P-6, SM-5
#[test]
fn end_reason_decides_restoration() {
    let final_reasons = [
        (
            ProducerEndReason::EndpointChanged,
            ReopenReason::ContractChanged,
        ),
        (
            ProducerEndReason::DomainStopped,
            ReopenReason::DomainStopped,
        ),
        (
            ProducerEndReason::EndpointRemoved,
            ReopenReason::EndpointRemoved,
        ),
        (
            ProducerEndReason::ProtocolViolated,
            ReopenReason::ProtocolViolated,
        ),
    ];
    for (reason, expected) in final_reasons {
        let (mut harness, conn, producer, open_id) = connected_producer();
        harness.frame(conn, producer_ended(open_id, reason));
        assert_reopen_required(&mut harness, producer, expected);
        harness.advance(5 * SEC);
        harness.sends_nothing(conn);
        assert!(!harness.is_reset(conn), "the connection stays open");
        // Frames after the end are ignored.
        harness.frame(conn, admission(open_id, ProducerAdmission::Open));
        assert_reopen_required(&mut harness, producer, expected);
    }
    for reason in [
        ProducerEndReason::Relocated,
        ProducerEndReason::ShuttingDown,
        ProducerEndReason::OwnerLost,
    ] {
        let (mut harness, conn, producer, open_id) = connected_producer();
        harness.frame(conn, producer_ended(open_id, reason));
        assert!(matches!(
            harness.engine.endpoint_state(producer),
            EndpointState::Interrupted | EndpointState::Restoring
        ));
        // Restoration needs no call.
        harness.advance(5 * SEC);
        let (new_wire, open) = harness.expect_open_ingestor(conn);
        assert_ne!(new_wire, open_id, "under a fresh identity");
        assert_eq!(open.ingestor, "i");
        assert_eq!(
            harness.engine.endpoint_state(producer),
            EndpointState::Restoring
        );
        harness.reply(conn, new_wire, producer_opened(ingestor("d", "i")));
        assert_eq!(
            harness.engine.endpoint_state(producer),
            EndpointState::Active
        );
        harness.submit(producer, 1);
        let (_, target, _) = harness.expect_batch(conn);
        assert_eq!(target, new_wire);
    }
}

// rule: P-6, P-5
#[test]
fn unsent_batch_is_not_admitted_on_end() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    let unsent = harness.submit(producer, 1);
    harness.frame(
        conn,
        producer_ended(open_id, ProducerEndReason::DomainStopped),
    );
    assert_eq!(
        result(&mut harness, producer, unsent),
        SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
    );
    assert_reopen_required(&mut harness, producer, ReopenReason::DomainStopped);
}

// rule: P-7, B-14
#[test]
fn outcome_survives_stopped_wait() {
    for (reason, kind) in [
        (Stop::Cancelled, ErrorKind::Cancelled),
        (Stop::Deadline, ErrorKind::Deadline),
    ] {
        let (mut harness, conn, producer, _) = connected_producer();
        let submission = harness.submit(producer, 1);
        let call = harness.call(Call::Rejoin(producer, submission));
        let (request, ..) = harness.expect_batch(conn);
        harness.stop(call, reason);
        harness.fails(call, kind);
        harness.sends_nothing(conn);
        harness.reply(conn, request, batch_completed());
        harness.stop(call, reason);
        assert_eq!(harness.engine.pending(producer), [resolved(submission)]);
        assert_eq!(
            result(&mut harness, producer, submission),
            SubmissionResult::Completed
        );
    }
}

// rule: B-14
#[test]
fn stopped_submit_submitted_nothing() {
    let (mut harness, conn, producer, _) = connected_producer();
    let first = harness.submit(producer, 1);
    harness.submit(producer, 2);
    let (request, ..) = harness.expect_batch(conn);
    harness.expect_batch(conn);
    let stopped = harness.call(Call::Submit(producer, content(3)));
    harness.stop(stopped, Stop::Deadline);
    harness.fails(stopped, ErrorKind::Deadline);
    harness.reply(conn, request, batch_completed());
    harness.rejoin(producer, first);
    harness.advance(SEC);
    harness.sends_nothing(conn);
    assert_eq!(harness.engine.pending(producer).len(), 1);
    harness.submit(producer, 3);
    assert_eq!(harness.expect_batch(conn).2, content(3));
}

// rule: P-8, SM-5
#[test]
fn close_waits_for_every_outcome_and_its_reply() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let first = harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    let close = harness.call(Call::Close(producer));
    let message = harness.expect_sent(conn);
    let ClientRequest::CloseIngestorRequest(outgoing) = message.request else {
        panic!("{message:?}")
    };
    assert_eq!(outgoing.producer, open_id);
    assert!(harness.is_waiting(close));
    let late_call = harness.call(Call::Submit(producer, content(2)));
    harness.fails(late_call, ErrorKind::Closed);
    harness.reply(conn, request, batch_completed());
    assert!(harness.is_waiting(close));
    harness.reply(conn, message.request_id, producer_closed());
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Closed
    );
    assert_eq!(
        result(&mut harness, producer, first),
        SubmissionResult::Completed,
        "outcomes are kept until the producer is freed"
    );
    let second_close = harness.call(Call::Close(producer));
    assert!(matches!(
        harness.result(second_close),
        Ok(CallResult::Closed)
    ));
    harness.sends_nothing(conn);
}

/// Returns the next request, and checks that it was sent after a backoff.
fn next_retry(harness: &mut Harness, conn: ConnId) -> ClientMessage {
    let since = harness.now;
    loop {
        if let Some(message) = harness.advance_collecting(conn, 10 * MS).pop() {
            assert!(harness.now - since >= 20 * MS, "sent again at once");
            return message;
        }
        assert!(harness.now - since < 10 * SEC, "never sent again");
    }
}

// rule: P-8, C-6, C-8
#[test]
fn busy_close_is_retried() {
    for rejection in [
        RequestRejection::TooManyRequestsInFlight,
        RequestRejection::ServerBusy,
    ] {
        let (mut harness, conn, producer, _) = connected_producer();
        let submission = harness.submit(producer, 1);
        let (request, ..) = harness.expect_batch(conn);
        let close = harness.call(Call::Close(producer));
        let mut outgoing = harness.expect_sent(conn);
        for _ in 0..3 {
            harness.reply(conn, outgoing.request_id, rejected(rejection));
            assert!(harness.is_waiting(close), "the server has not released it");
            let retry = next_retry(&mut harness, conn);
            assert_eq!(retry.request, outgoing.request);
            assert_ne!(retry.request_id, outgoing.request_id);
            outgoing = retry;
        }
        harness.reply(conn, request, batch_completed());
        harness.reply(conn, outgoing.request_id, producer_closed());
        assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
        assert_eq!(
            result(&mut harness, producer, submission),
            SubmissionResult::Completed
        );
        assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
    }
}

// rule: P-8, C-6, C-8
#[test]
fn busy_release_is_retried() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Producer, "i");
    let (open_id, _) = harness.expect_open_ingestor(conn);
    // The open may have succeeded; only its reply was too large.
    harness.reply(conn, open_id, rejected(RequestRejection::ReplyTooLarge));
    harness.fails(call, ErrorKind::Rejected);
    let mut outgoing = harness.expect_sent(conn);
    for _ in 0..3 {
        assert_eq!(
            outgoing.request,
            ClientRequest::CloseIngestorRequest(CloseIngestorRequest { producer: open_id })
        );
        harness.reply(
            conn,
            outgoing.request_id,
            rejected(RequestRejection::TooManyRequestsInFlight),
        );
        outgoing = next_retry(&mut harness, conn);
    }
    harness.reply(conn, outgoing.request_id, producer_closed());
    assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
}

// rule: P-8
#[test]
fn close_of_unknown_producer_succeeds() {
    let (mut harness, conn, producer, _) = connected_producer();
    let close = harness.call(Call::Close(producer));
    let id = harness.expect_sent(conn).request_id;
    harness.reply(conn, id, producer_not_open());
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
}

// rule: P-8
#[test]
fn stopped_close_continues() {
    let (mut harness, conn, producer, _) = connected_producer();
    let close = harness.call(Call::Close(producer));
    harness.stop(close, Stop::Cancelled);
    harness.fails(close, ErrorKind::Cancelled);
    let sent_messages = harness.all_sent(conn);
    assert_eq!(
        sent_messages.len(),
        1,
        "no cancellation of a close: {sent_messages:?}"
    );
    harness.reply(conn, sent_messages[0].request_id, producer_closed());
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Closed
    );
}

// rule: P-8, T-8
#[test]
fn close_outlives_request_timeout() {
    let (mut harness, conn, producer, _) = connected_producer();
    harness.submit(producer, 1);
    harness.expect_batch(conn);
    let close = harness.call(Call::Close(producer));
    let id = harness.expect_sent(conn).request_id;
    for _ in 0..40 {
        harness.advance(REQUEST_TIMEOUT / 4);
        for message in harness.all_sent(conn) {
            assert_eq!(message.request, ClientRequest::ListDomainsRequest);
            harness.reply(conn, message.request_id, domain_list(&["d"]));
        }
        assert!(!harness.is_reset(conn));
        assert!(harness.is_waiting(close));
    }
    harness.reply(conn, id, producer_closed());
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
}

// rule: P-8
#[test]
fn freed_producer_is_closed_without_waiting() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let now = harness.time();
    harness.engine.free_endpoint(now, producer);
    harness.advance(0);
    let message = harness.expect_sent(conn);
    assert_eq!(
        message.request,
        ClientRequest::CloseIngestorRequest(CloseIngestorRequest { producer: open_id })
    );
    harness.reply(conn, message.request_id, producer_closed());
}

// rule: P-8, N-8, SM-5
#[test]
fn loss_leaves_sent_batches_unknown() {
    let (mut harness, conn) = Harness::connected();
    let mut opened = ingestor("d", "i");
    opened.granted_batches = 10;
    let (producer, open_id) = harness.producer_with(conn, opened.clone());
    let sent_submission = harness.submit(producer, 1);
    let busy = harness.submit(producer, 2);
    harness.expect_batch(conn);
    let (request, ..) = harness.expect_batch(conn);
    harness.reply(conn, request, batch_refused(SubmissionRefusal::Busy));
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    let unsent = harness.submit(producer, 3);
    let waiting = harness.call(Call::Rejoin(producer, sent_submission));
    harness.lose(conn);
    assert_eq!(
        harness.submission(waiting).result,
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
    assert_eq!(
        result(&mut harness, producer, unsent),
        SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
    );
    // The busy batch was refused, so its outcome is known.
    assert!(matches!(
        result(&mut harness, producer, busy),
        SubmissionResult::NotAdmitted(_)
    ));
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Interrupted
    );
    assert_eq!(
        harness.engine.admission(producer),
        ProducerAdmission::Suspended
    );
    let next = harness.call(Call::Submit(producer, content(4)));
    let conn = harness.reconnected();
    let (open_id, open) = harness.expect_open_ingestor(conn);
    let requested_batches = Harness::open_request("orders").batches;
    assert_eq!(
        open.max_outstanding_batches, requested_batches,
        "the original limit"
    );
    harness.reply(conn, open_id, producer_opened(opened));
    harness.submitted(next);
    let (_, target, bytes) = harness.expect_batch(conn);
    assert_eq!((target, bytes), (open_id, content(4)));
    harness.advance(SEC);
    harness.sends_nothing(conn);
}

// rule: P-8, P-4
#[test]
fn restoration_resets_credit() {
    let (mut harness, conn, producer, _) = connected_producer();
    let mut conn = conn;
    for round in 0..3 {
        let one = harness.submit(producer, round);
        let two = harness.submit(producer, 100 + round);
        harness.all_sent(conn);
        harness.lose(conn);
        for submission in [one, two] {
            assert_eq!(
                result(&mut harness, producer, submission),
                SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
            );
        }
        let call = harness.call(Call::Submit(producer, content(200 + round)));
        conn = harness.reconnected();
        let (open_id, _) = harness.expect_open_ingestor(conn);
        harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
        let third = harness.submitted(call);
        let (request, ..) = harness.expect_batch(conn);
        harness.reply(conn, request, batch_completed());
        harness.rejoin(producer, third);
    }
}

// rule: P-8, SM-5
#[test]
fn changed_endpoint_requires_reopen() {
    type Change = fn(&mut ProducerOpened);
    let changes: [(Change, ReopenReason); 9] = [
        (|o| o.generation += 1, ReopenReason::GenerationChanged),
        (|o| o.fields[0].nullable = true, ReopenReason::SchemaChanged),
        (|o| o.contract.bytes[0] ^= 1, ReopenReason::ContractChanged),
        (|o| o.ack_timeout_nanos += 1, ReopenReason::ContractChanged),
        (
            |o| o.window = ProducerWindow::SequentialProducerWindow,
            ReopenReason::ContractChanged,
        ),
        (
            |o| o.retry_backoff_nanos += 1,
            ReopenReason::ContractChanged,
        ),
        (|o| o.granted_batches -= 1, ReopenReason::ContractChanged),
        (
            |o| (o.granted_bytes, o.max_batch_bytes) = (999, 999),
            ReopenReason::ContractChanged,
        ),
        (|o| o.max_batch_rows -= 1, ReopenReason::ContractChanged),
    ];
    for (change, reason) in changes {
        let (mut harness, conn, producer, _) = connected_producer();
        let (conn, call, open_id, _) = begin_restoration(&mut harness, conn, producer);
        let mut opened = ingestor("d", "i");
        change(&mut opened);
        harness.reply(conn, open_id, producer_opened(opened));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_reopen_required(&mut harness, producer, reason);
        assert_eq!(harness.engine.reopen_reason(producer), Some((reason, None)));
        // The unusable attachment is released.
        let released = harness.advance_collecting(conn, 0);
        assert!(
            matches!(&released[..],
                [ClientMessage { request: ClientRequest::CloseIngestorRequest(close), .. }]
                if close.producer == open_id),
            "{released:?}"
        );
        let contract = harness.engine.endpoint_contract(producer).unwrap();
        assert_eq!(contract.generation, 7, "never changes on a handle");
    }
}

// rule: P-8
#[test]
fn refused_restoration_is_final_or_retried() {
    let final_refusals = [
        (
            ProducerRefusal::DomainNotFound,
            (ReopenReason::EndpointRemoved, None),
        ),
        (
            ProducerRefusal::DomainStopped,
            (ReopenReason::DomainStopped, None),
        ),
        (
            ProducerRefusal::IngestorNotFound,
            (ReopenReason::EndpointRemoved, None),
        ),
        (
            ProducerRefusal::SchemaMismatch,
            (ReopenReason::SchemaChanged, None),
        ),
        (
            ProducerRefusal::InvalidLimits,
            (ReopenReason::Refused, Some(OpenRefusal::InvalidLimits)),
        ),
    ];
    for (refusal, expected) in final_refusals {
        let (mut harness, conn, producer, _) = connected_producer();
        let (conn, call, open_id, _) = begin_restoration(&mut harness, conn, producer);
        harness.reply(conn, open_id, producer_refused(refusal));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_eq!(harness.engine.reopen_reason(producer), Some(expected));
        assert_eq!(harness.advance_collecting(conn, 10 * SEC), []);
    }
    for refusal in [
        ProducerRefusal::EndpointUnavailable,
        ProducerRefusal::TooManyProducers,
        ProducerRefusal::SessionCapacityExhausted,
        ProducerRefusal::NodeCapacityExhausted,
    ] {
        let (mut harness, conn, producer, _) = connected_producer();
        let (conn, call, mut open_id, _) = begin_restoration(&mut harness, conn, producer);
        let mut waits = Vec::new();
        for _ in 0..4 {
            harness.reply(conn, open_id, producer_refused(refusal));
            let since = harness.now;
            open_id = loop {
                assert!(harness.is_waiting(call));
                if let Some(message) = harness.advance_collecting(conn, 0).pop() {
                    break message.request_id;
                }
                harness.advance(10 * MS);
                assert!(harness.now - since < 30 * SEC);
            };
            waits.push(harness.now - since);
        }
        assert!(waits[0] >= 10 * MS && waits[3] > waits[0], "{waits:?}");
        harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
        harness.submitted(call);
    }
}

// rule: P-8, C-8
#[test]
fn invalid_restoration_is_not_retried() {
    for defect in DEFECTS {
        let (mut harness, conn, producer, _) = connected_producer();
        let (conn, call, open_id, _) = begin_restoration(&mut harness, conn, producer);
        harness.reply(conn, open_id, rejected(defect));
        harness.fails(call, ErrorKind::ReopenRequired);
        assert_reopen_required(&mut harness, producer, ReopenReason::ProtocolViolated);
        assert_eq!(harness.advance_collecting(conn, 30 * SEC), []);
    }
}

// rule: P-8
#[test]
fn close_wins_over_restoration_in_flight() {
    for free in [false, true] {
        let (mut harness, conn, producer, _) = connected_producer();
        let (conn, call, open_id, _) = begin_restoration(&mut harness, conn, producer);
        if free {
            let now = harness.time();
            harness.engine.free_endpoint(now, producer);
            harness.advance(0);
        } else {
            let close = harness.call(Call::Close(producer));
            if harness.is_waiting(close) {
                harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
                let message = harness.expect_sent(conn);
                harness.reply(conn, message.request_id, producer_closed());
            }
            assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
        }
        harness.fails(call, ErrorKind::Closed);
        assert_eq!(
            harness.engine.endpoint_state(producer),
            EndpointState::Closed
        );
        let before = harness.advance_collecting(conn, 0);
        harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
        let after = harness.advance_collecting(conn, 0);
        let closes = before.iter().chain(&after).filter(|message| {
            matches!(&message.request, ClientRequest::CloseIngestorRequest(close)
                if close.producer == open_id)
        });
        assert_eq!(closes.count(), 1, "{before:?} {after:?}");
        assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
    }
}

// rule: P-8
#[test]
fn detached_close_is_immediate() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent_submission = harness.submit(producer, 1);
    harness.all_sent(conn);
    harness.lose(conn);
    let close = harness.call(Call::Close(producer));
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
    assert_eq!(
        result(&mut harness, producer, sent_submission),
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
    harness.suggest("S");
    let conn = harness.reconnected();
    for message in harness.all_sent(conn) {
        assert!(matches!(message.request, ClientRequest::SuggestRequest(_)));
    }
}

// rule: P-8
#[test]
fn close_completes_on_loss() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent_submission = harness.submit(producer, 1);
    let close = harness.call(Call::Close(producer));
    harness.lose(conn);
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
    assert_eq!(
        result(&mut harness, producer, sent_submission),
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
}

// rule: P-8, D-1, D-5
#[test]
fn producer_stays_on_retired_exchange() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let first = harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(conn);
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    let leader = Some(endpoints("b", Some("http://b:2")));
    harness.reply(conn, id, redirect(&reference, leader));
    let (next, _) = harness.opened();
    harness.greet(next);
    let (id, _) = harness.expect_command(next);
    harness.sends_nothing(next);
    harness.reply(next, id, completed(&reference));
    harness.outcome(call);
    harness.advance(5 * SEC);
    assert!(!harness.is_reset(conn), "kept while a producer is attached");
    harness.reply(conn, request, batch_completed());
    assert_eq!(
        result(&mut harness, producer, first),
        SubmissionResult::Completed
    );
    harness.submit(producer, 2);
    let (_, target, _) = harness.expect_batch(conn);
    assert_eq!(target, open_id);
    harness.sends_nothing(next);
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Active
    );
    // If the retired exchange is lost, the producer is restored on the current one.
    harness.lose(conn);
    let call = harness.call(Call::Submit(producer, content(3)));
    harness.advance(SEC);
    let (open_id, _) = harness.expect_open_ingestor(next);
    harness.reply(next, open_id, producer_opened(ingestor("d", "i")));
    harness.submitted(call);
    assert_eq!(harness.expect_batch(next).2, content(3));
    harness.opens_nothing();
}

// rule: D-1
#[test]
fn retired_exchange_closes_with_last_producer() {
    let (mut harness, conn, producer, _) = connected_producer();
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    let leader = Some(endpoints("b", Some("http://b:2")));
    harness.reply(conn, id, redirect(&reference, leader));
    let (next, _) = harness.opened();
    harness.greet(next);
    let (id, _) = harness.expect_command(next);
    harness.reply(next, id, completed(&reference));
    harness.outcome(call);
    let close = harness.call(Call::Close(producer));
    let id = harness.expect_sent(conn).request_id;
    harness.reply(conn, id, producer_closed());
    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
    harness.advance(SEC);
    assert!(harness.is_reset(conn));
    assert!(!harness.is_reset(next));
}

// rule: D-5, P-8
#[test]
fn restoration_order() {
    let (mut harness, conn, producer, _) = connected_producer();
    let (consumer, _) = harness.consumer(conn);
    harness.subscription(conn, "s", 1);
    harness.follow(conn, "d", clock(1, paced()));
    let (command, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    harness.expect_command(conn);
    harness.lose(conn);
    let submit = harness.call(Call::Submit(producer, content(1)));
    let next = harness.call(Call::NextDelivery(consumer));
    harness.fails(next, ErrorKind::Interrupted);
    let next = harness.call(Call::NextDelivery(consumer));
    let conn = harness.reconnected();
    let mut request_order = Vec::new();
    for _ in 0..20 {
        for message in harness.advance_collecting(conn, 0) {
            let id = message.request_id;
            let (label, body) = match message.request {
                ClientRequest::AttachDomainClockRequest(_) => {
                    ("clock", clock_attached("d", clock(1, paced())))
                }
                ClientRequest::SubscribeRequest(_) => ("subscription", opened("s", 2, numbers())),
                ClientRequest::OpenIngestorRequest(_) => {
                    ("endpoint", producer_opened(ingestor("d", "i")))
                }
                ClientRequest::OpenEmitterRequest(_) => {
                    ("endpoint", consumer_opened(emitter("d", "e")))
                }
                ClientRequest::CommandRequest(_) => ("command", completed(&reference)),
                ClientRequest::ReadEmitterBatchRequest(_) => ("", delivery(1, 1)),
                ClientRequest::SubmitBatchRequest(_) => ("", batch_completed()),
                other => panic!("{other:?}"),
            };
            if !label.is_empty() {
                request_order.push(label);
            }
            harness.reply(conn, id, body);
        }
        harness.advance(100 * MS);
    }
    assert_eq!(
        request_order,
        ["clock", "subscription", "endpoint", "endpoint", "command"]
    );
    harness.submitted(submit);
    harness.delivery(next);
    harness.outcome(command);
}

// rule: D-6, F-8
#[test]
fn open_fails_on_violation_and_retries_after_loss() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.open(Role::Producer, "i");
    harness.expect_open_ingestor(conn);
    harness.frame(conn, b"no frame");
    assert!(harness.is_reset(conn));
    harness.fails(call, ErrorKind::Protocol);
    let (mut harness, conn) = Harness::connected();
    harness.open(Role::Producer, "i");
    harness.expect_open_ingestor(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    harness.expect_open_ingestor(conn);
}

// rule: F-8, P-8
#[test]
fn violation_leaves_batches_unknown() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent_submission = harness.submit(producer, 1);
    harness.all_sent(conn);
    harness.frame(conn, b"no frame");
    assert_eq!(
        result(&mut harness, producer, sent_submission),
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
    assert_eq!(
        harness.engine.endpoint_state(producer),
        EndpointState::Interrupted
    );
}

// rule: P-7, B-14
#[test]
fn all_waiters_receive_outcome() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent_submission = harness.submit(producer, 1);
    let request = harness.expect_batch(conn).0;
    let waiting = [(); 3].map(|()| harness.call(Call::Rejoin(producer, sent_submission)));
    // Releasing the submission does not strand its waiters.
    let now = harness.time();
    assert_eq!(
        harness
            .engine
            .release_submission(now, producer, sent_submission)
            .unwrap(),
        None
    );
    harness.reply(conn, request, batch_completed());
    for call in waiting {
        assert_eq!(harness.submission(call).result, SubmissionResult::Completed);
    }
    assert_eq!(harness.engine.pending(producer), []);
}

// rule: P-8
#[test]
fn shutdown_completes_all_calls() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent_submission = harness.submit(producer, 1);
    harness.submit(producer, 2);
    harness.all_sent(conn);
    let rejoin = harness.call(Call::Rejoin(producer, sent_submission));
    let submit = harness.call(Call::Submit(producer, content(3)));
    let open = harness.open(Role::Producer, "j");
    harness.shut_down();
    assert_eq!(
        harness.submission(rejoin).result,
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
    harness.fails(submit, ErrorKind::Closed);
    harness.fails(open, ErrorKind::Closed);
}

// rule: P-5, C-6
#[test]
fn batches_ignore_in_flight_limit() {
    let (mut harness, conn) = Harness::connected();
    let mut opened = ingestor("d", "i");
    opened.granted_batches = 60;
    opened.granted_bytes = 10_000;
    let (producer, _) = harness.producer_with(conn, opened);
    for number in 0..60 {
        harness.submit(producer, number);
    }
    for number in 0..60 {
        assert_eq!(harness.expect_batch(conn).2, content(number));
    }
}

// rule: P-1
#[test]
fn mismatched_contract_is_violation() {
    type Change = fn(&mut ProducerOpened);
    let changes: [Change; 4] = [
        |o| o.max_batch_bytes = o.granted_bytes + 1,
        |o| o.retry_max_backoff_nanos = o.retry_backoff_nanos - 1,
        |o| o.granted_batches = 0,
        |o| o.fields.clear(),
    ];
    for change in changes {
        let (mut harness, conn) = Harness::connected();
        let call = harness.open(Role::Producer, "i");
        let (open_id, _) = harness.expect_open_ingestor(conn);
        let mut opened = ingestor("d", "i");
        change(&mut opened);
        harness.reply(conn, open_id, producer_opened(opened));
        assert!(harness.is_reset(conn));
        harness.fails(call, ErrorKind::Protocol);
    }
}

// rule: P-5, P-6, C-4
#[test]
fn in_flight_batch_gets_outcome_after_end() {
    for (answer, expected) in [
        (
            batch_refused(SubmissionRefusal::ProducerEnded),
            SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded),
        ),
        // It is not resent on another attachment.
        (
            batch_refused(SubmissionRefusal::Busy),
            SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded),
        ),
        (batch_completed(), SubmissionResult::Completed),
    ] {
        for reason in [
            ProducerEndReason::Relocated,
            ProducerEndReason::DomainStopped,
        ] {
            let (mut harness, conn, producer, open_id) = connected_producer();
            let submission = harness.submit(producer, 1);
            let call = harness.call(Call::Rejoin(producer, submission));
            let (request, ..) = harness.expect_batch(conn);
            harness.frame(conn, producer_ended(open_id, reason));
            assert!(harness.is_waiting(call));
            if reason == ProducerEndReason::Relocated {
                let second_submit = harness.call(Call::Submit(producer, content(2)));
                harness.advance(SEC);
                let (open_id, _) = harness.expect_open_ingestor(conn);
                harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
                harness.submitted(second_submit);
                harness.expect_batch(conn);
            }
            harness.reply(conn, request, answer.clone());
            assert_eq!(harness.submission(call).result, expected);
            assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
        }
    }
}

// rule: P-8
#[test]
fn in_flight_batch_is_lost_with_its_exchange() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    let submission = harness.submit(producer, 1);
    harness.expect_batch(conn);
    harness.frame(
        conn,
        producer_ended(open_id, ProducerEndReason::DomainStopped),
    );
    harness.lose(conn);
    assert_eq!(
        result(&mut harness, producer, submission),
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
}

// rule: T-8
#[test]
fn silence_is_detected_with_pending_batches() {
    let (mut harness, conn, producer, open_id) = connected_producer();
    harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
    let unsent = harness.submit(producer, 1);
    harness.advance(2 * REQUEST_TIMEOUT + SEC);
    assert!(harness.is_reset(conn));
    assert_eq!(
        result(&mut harness, producer, unsent),
        SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
    );
}

// rule: P-8, C-6
#[test]
fn orphan_release_waits_for_capacity() {
    let (mut harness, conn, producer, _) = connected_producer();
    let (conn, _, open_id, _) = begin_restoration(&mut harness, conn, producer);
    for _ in 0..70 {
        harness.suggest("S");
    }
    let suggests = harness.advance_collecting(conn, 0);
    let mut opened = ingestor("d", "i");
    opened.generation += 1;
    harness.reply(conn, open_id, producer_opened(opened));
    let mut released = 0;
    let mut waiting: std::collections::VecDeque<_> = suggests.into();
    while let Some(message) = waiting.pop_front() {
        match message.request {
            ClientRequest::SuggestRequest(_) => {
                harness.reply(conn, message.request_id, suggestions(&["x"]));
            }
            ClientRequest::CloseIngestorRequest(close) => {
                assert_eq!(close.producer, open_id);
                released += 1;
            }
            other => panic!("{other:?}"),
        }
        waiting.extend(harness.advance_collecting(conn, 0));
    }
    assert_eq!(released, 1);
}

// rule: P-2, D-1
#[test]
fn attachment_ids_are_per_exchange() {
    for (other, end_new) in [
        (Role::Producer, true),
        (Role::Producer, false),
        (Role::Consumer, true),
    ] {
        let (mut harness, conn) = Harness::connected();
        // Align the request ids of both connections.
        let suggest = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id, suggestions(&["x"]));
        harness.result(suggest).unwrap();
        let (old_endpoint, old_wire) = match other {
            Role::Producer => harness.producer(conn),
            Role::Consumer => harness.consumer(conn),
        };
        let (next, call, reference) = harness.redirected(conn, "http://b:2");
        harness.complete(next, call, &reference);
        let (new_producer, open_id) = harness.producer(next);
        assert_eq!(open_id, old_wire);
        let admissions = |harness: &Harness| {
            (
                harness.engine.admission(old_endpoint),
                harness.engine.admission(new_producer),
            )
        };
        let (before, _) = admissions(&harness);
        harness.frame(next, admission(open_id, ProducerAdmission::Suspended));
        assert_eq!(
            admissions(&harness),
            (before, ProducerAdmission::Suspended),
            "{other:?}"
        );
        harness.frame(next, admission(open_id, ProducerAdmission::Open));
        harness.frame(conn, admission(open_id, ProducerAdmission::Suspended));
        assert_eq!(
            harness.engine.admission(new_producer),
            ProducerAdmission::Open
        );
        harness.frame(conn, admission(open_id, ProducerAdmission::Open));
        assert_eq!(admissions(&harness), (before, ProducerAdmission::Open));
        let (ending_conn, ended_producer, survivor) = if end_new {
            (next, new_producer, old_endpoint)
        } else {
            (conn, old_endpoint, new_producer)
        };
        harness.frame(
            ending_conn,
            producer_ended(open_id, ProducerEndReason::DomainStopped),
        );
        assert_reopen_required(&mut harness, ended_producer, ReopenReason::DomainStopped);
        assert_eq!(
            harness.engine.endpoint_state(survivor),
            EndpointState::Active
        );
        if other == Role::Producer {
            harness.submit(survivor, 1);
            let (_, target, _) = harness.expect_batch(if end_new { conn } else { next });
            assert_eq!(target, open_id);
        }
    }
}

/// The identity that a request releases.
fn released_attachment(message: &ClientMessage) -> Option<(Role, u64)> {
    match &message.request {
        ClientRequest::CloseIngestorRequest(close) => Some((Role::Producer, close.producer)),
        ClientRequest::CloseEmitterRequest(close) => Some((Role::Consumer, close.consumer)),
        _ => None,
    }
}

fn release_answer(role: Role) -> ReplyBody {
    match role {
        Role::Producer => producer_closed(),
        Role::Consumer => consumer_closed(EmitterCloseDisposition::Closed),
    }
}

const STAGES: [(CancellationStage, bool); 2] = [
    (CancellationStage::BeforeAdmission, false),
    (CancellationStage::AfterAdmission, true),
];

// rule: C-9, P-2, EC-6
#[test]
fn cancelled_open_is_released_if_admitted() {
    for role in [Role::Producer, Role::Consumer] {
        for (stage, admitted) in STAGES {
            for stopped in [false, true] {
                let (mut harness, conn) = Harness::connected();
                let call = harness.open(role, "x");
                let open_id = harness.expect_sent(conn).request_id;
                if stopped {
                    harness.stop(call, Stop::Cancelled);
                    let cancel = harness.expect_sent(conn).request_id;
                    let body = cancel_outcome(open_id, CancelState::Requested);
                    harness.reply(conn, cancel, body);
                }
                harness.reply(conn, open_id, cancelled(stage));
                harness.fails(call, ErrorKind::Cancelled);
                let sent_messages = harness.advance_collecting(conn, 0);
                let released: Vec<_> = sent_messages.iter().map(released_attachment).collect();
                let expected: &[_] = if admitted {
                    &[Some((role, open_id))]
                } else {
                    &[]
                };
                assert_eq!(released, expected, "{role:?}, {stage:?}");
                for message in sent_messages {
                    harness.reply(conn, message.request_id, release_answer(role));
                }
                assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
                assert!(!harness.is_reset(conn));
            }
        }
    }
}

// rule: C-9, P-8, EC-5
#[test]
fn cancelled_restoration_is_released_and_retried() {
    for role in [Role::Producer, Role::Consumer] {
        for (stage, admitted) in STAGES {
            for closed in [false, true] {
                let (mut harness, conn) = Harness::connected();
                let (endpoint, _) = match role {
                    Role::Producer => harness.producer(conn),
                    Role::Consumer => harness.consumer(conn),
                };
                harness.lose(conn);
                let call = match role {
                    Role::Producer => harness.call(Call::Submit(endpoint, content(1))),
                    Role::Consumer => {
                        let read_call = harness.call(Call::NextDelivery(endpoint));
                        harness.fails(read_call, ErrorKind::Interrupted);
                        harness.call(Call::NextDelivery(endpoint))
                    }
                };
                let conn = harness.reconnected();
                let open_id = harness.expect_sent(conn).request_id;
                if closed {
                    let close = harness.call(Call::Close(endpoint));
                    assert!(matches!(harness.result(close), Ok(CallResult::Closed)));
                    harness.fails(call, ErrorKind::Closed);
                }
                harness.reply(conn, open_id, cancelled(stage));
                let sent_messages = harness.advance_collecting(conn, 0);
                let released: Vec<_> = sent_messages.iter().map(released_attachment).collect();
                let expected: &[_] = if admitted {
                    &[Some((role, open_id))]
                } else {
                    &[]
                };
                assert_eq!(released, expected, "{role:?}, {stage:?}, {closed}");
                for message in sent_messages {
                    harness.reply(conn, message.request_id, release_answer(role));
                }
                let outgoing = harness.advance_collecting(conn, 5 * SEC);
                if closed {
                    assert_eq!(outgoing, []);
                    continue;
                }
                assert!(harness.is_waiting(call));
                assert_eq!(outgoing.len(), 1, "{outgoing:?}");
                let new_wire = outgoing[0].request_id;
                assert_ne!(new_wire, open_id);
                let body = match role {
                    Role::Producer => producer_opened(ingestor("d", "i")),
                    Role::Consumer => consumer_opened(emitter("d", "e")),
                };
                harness.reply(conn, new_wire, body);
                assert_eq!(
                    harness.engine.endpoint_state(endpoint),
                    EndpointState::Active
                );
            }
        }
    }
}

// rule: C-9, P-8, EC-6
#[test]
fn freed_endpoint_is_released_with_its_role() {
    for role in [Role::Producer, Role::Consumer] {
        let (mut harness, conn) = Harness::connected();
        let (endpoint, _) = match role {
            Role::Producer => harness.producer(conn),
            Role::Consumer => harness.consumer(conn),
        };
        harness.lose(conn);
        match role {
            Role::Producer => {
                harness.call(Call::Submit(endpoint, content(1)));
            }
            Role::Consumer => {
                let read_call = harness.call(Call::NextDelivery(endpoint));
                harness.fails(read_call, ErrorKind::Interrupted);
                harness.call(Call::NextDelivery(endpoint));
            }
        }
        let conn = harness.reconnected();
        let open_id = harness.expect_sent(conn).request_id;
        harness.engine.free_endpoint(harness.time(), endpoint);
        harness.reply(conn, open_id, cancelled(CancellationStage::AfterAdmission));
        let sent_messages = harness.advance_collecting(conn, 0);
        let released: Vec<_> = sent_messages.iter().map(released_attachment).collect();
        assert_eq!(released, [Some((role, open_id))]);
    }
}

// rule: P-5
#[test]
fn blocked_restoration_hides_no_timer() {
    let (mut harness, follower, ..) = connected_producer();
    let (leader, call, reference) = harness.redirected(follower, "http://b:1");
    harness.complete(leader, call, &reference);
    let (producer, _) = harness.producer(leader);
    harness.begin(leader, "t");
    // The first producer is overdue for restoration until the transaction ends.
    harness.lose(follower);
    harness.submit(producer, 1);
    let (request, ..) = harness.expect_batch(leader);
    harness.reply(leader, request, batch_refused(SubmissionRefusal::Busy));
    let backoff = ingestor("d", "orders").retry_backoff_nanos;
    assert_eq!(harness.next_wakeup(), Some(harness.now + backoff));
}

// rule: P-8
#[test]
fn command_passes_batches_that_wait_for_the_window() {
    let (mut harness, conn, producer, _) = connected_producer();
    harness.writable(conn, 0);
    harness.submit(producer, 1);
    harness.submit(producer, 2);
    harness.execute("SHOW X;");
    harness.expect_command(conn);
    harness.sends_nothing(conn);
    harness.writable(conn, u64::MAX);
    assert_eq!(harness.expect_batch(conn).2, content(1));
    assert_eq!(harness.expect_batch(conn).2, content(2));
}

// rule: P-8
#[test]
fn batch_that_waited_for_the_window_is_not_unknown() {
    let (mut harness, conn, producer, _) = connected_producer();
    let sent = harness.submit(producer, 1);
    harness.writable(conn, 0);
    let unsent = harness.submit(producer, 2);
    harness.lose(conn);
    assert_eq!(
        result(&mut harness, producer, sent),
        SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost)
    );
    assert_eq!(
        result(&mut harness, producer, unsent),
        SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
    );
}

// rule: P-8
#[test]
fn close_follows_batches_that_wait_for_the_window() {
    let (mut harness, conn, producer, _) = connected_producer();
    harness.writable(conn, 0);
    harness.submit(producer, 1);
    harness.call(Call::Close(producer));
    assert_eq!(harness.expect_batch(conn).2, content(1));
    let close = harness.expect_sent(conn).request;
    assert!(matches!(close, ClientRequest::CloseIngestorRequest(_)));
}

#[test]
fn producers_take_turns_at_a_full_window() {
    let (mut harness, conn, first, first_open_id) = connected_producer();
    let (second, second_open_id) = harness.producer(conn);
    harness.writable(conn, 0);
    for producer in [first, first, second, second] {
        harness.submit(producer, 1);
    }
    let mut senders = Vec::new();
    for limit in 1..10_000 {
        harness.writable(conn, limit);
        let sent = harness.all_sent(conn);
        assert!(sent.len() <= 1, "one byte of room admits one batch");
        for message in sent {
            if let ClientRequest::SubmitBatchRequest(batch) = message.request {
                senders.push(batch.producer);
            }
        }
    }
    assert_eq!(
        senders,
        [first_open_id, second_open_id, first_open_id, second_open_id]
    );
}
