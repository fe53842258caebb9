//! Wire-level tests of producers and consumers: limits, credit, ordering, ends and faults.

use nervix_wire::types::{
    CancelRequest, ClientRequest, CloseIngestorDisposition, EmitterBatchDecision,
    EmitterCloseDisposition, EmitterOpenRefusal, EmitterSettlement, OpenEmitterDisposition,
    OpenIngestorDisposition, OutcomeUncertainty, ProcessingFailure, ProducerAdmission,
    ProducerEndReason, ProducerRefusal, ReplyBody, RequestRejection, ServerBody,
    SubmissionDisposition, SubmissionRefusal,
};
use nervix_wire::ProtocolVersion;
use serde_json::{json, Value};

use crate::support::batches::{
    close_emitter, close_ingestor, consumer_disposition, numbers, open_emitter, open_ingestor,
    producer_disposition, read, received, rows, values, MIB,
};
use crate::support::{Node, Session};

const KIB: u64 = 1024;

fn ingestor(batches: u32, bytes: u64) -> ClientRequest {
    open_ingestor("d", "i", numbers(), batches, bytes)
}

fn emitter(batches: u32, bytes: u64) -> ClientRequest {
    open_emitter("d", "e", numbers(), batches, bytes)
}

fn refusal(disposition: &SubmissionDisposition) -> Option<SubmissionRefusal> {
    match disposition {
        SubmissionDisposition::SubmissionNotAdmitted(rejection) => Some(rejection.refusal),
        _ => None,
    }
}

fn interrupted(disposition: &SubmissionDisposition) -> bool {
    matches!(
        disposition,
        SubmissionDisposition::SubmissionOutcomeUnknown(unknown)
            if unknown.cause == OutcomeUncertainty::Interrupted
    )
}

async fn refused_producer(session: &mut Session, request: ClientRequest) -> ProducerRefusal {
    match producer_disposition(session.ask(request).await) {
        OpenIngestorDisposition::ProducerRefused(rejection) => rejection.refusal,
        OpenIngestorDisposition::ProducerOpened(opened) => panic!("{opened:?}"),
    }
}

async fn refused_consumer(session: &mut Session, request: ClientRequest) -> EmitterOpenRefusal {
    match consumer_disposition(session.ask(request).await) {
        OpenEmitterDisposition::EmitterRefused(rejection) => rejection.refusal,
        OpenEmitterDisposition::EmitterOpened(opened) => panic!("{opened:?}"),
    }
}

async fn admission(session: &mut Session) -> (u64, ProducerAdmission) {
    session
        .event_where(|event| match event {
            ServerBody::ProducerAdmissionChanged(change) => {
                Some((change.producer, change.admission))
            }
            _ => None,
        })
        .await
}

async fn producer_end(session: &mut Session) -> (u64, ProducerEndReason) {
    session
        .event_where(|event| match event {
            ServerBody::ProducerEnded(ended) => Some((ended.producer, ended.reason)),
            _ => None,
        })
        .await
}

async fn close(session: &mut Session, producer: u64) -> CloseIngestorDisposition {
    match session.ask(close_ingestor(producer)).await {
        ReplyBody::CloseIngestorOutcome(outcome) => outcome.disposition,
        other => panic!("{other:?}"),
    }
}

/// Waits until the node has processed all earlier requests, including batches and closes.
async fn wait_until_processed(session: &mut Session) {
    assert_eq!(
        close(session, u64::MAX).await,
        CloseIngestorDisposition::ProducerNotOpen
    );
}

fn rejection(body: &ReplyBody) -> Option<RequestRejection> {
    match body {
        ReplyBody::RequestRejected(rejected) => Some(rejected.rejection),
        _ => None,
    }
}

async fn node(protocol: ProtocolVersion) -> Node {
    Node::start(protocol, &[])
        .await
        .with_endpoints("SEQUENTIAL")
        .await
}

async fn parallel_node(protocol: ProtocolVersion) -> Node {
    Node::start(protocol, &[])
        .await
        .with_endpoints("PARALLEL MAX 200")
        .await
}

// rule: P-1, EC-1
async fn open_refusal_reasons(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let s = &mut session;
    let ingestor_request = |domain, ingestor| open_ingestor(domain, ingestor, numbers(), 1, MIB);
    assert_eq!(
        refused_producer(s, ingestor_request("nowhere", "i")).await,
        ProducerRefusal::DomainNotFound
    );
    assert_eq!(
        refused_producer(s, ingestor_request("d", "nothing")).await,
        ProducerRefusal::IngestorNotFound
    );
    let emitter_request = |domain, emitter| open_emitter(domain, emitter, numbers(), 1, MIB);
    assert_eq!(
        refused_consumer(s, emitter_request("nowhere", "e")).await,
        EmitterOpenRefusal::DomainNotFound
    );
    assert_eq!(
        refused_consumer(s, emitter_request("d", "nothing")).await,
        EmitterOpenRefusal::EmitterNotFound
    );
    for (batches, bytes) in [(1_025, MIB), (1, 32 * MIB + 1)] {
        assert_eq!(
            refused_producer(s, ingestor(batches, bytes)).await,
            ProducerRefusal::InvalidLimits
        );
        assert_eq!(
            refused_consumer(s, emitter(batches, bytes)).await,
            EmitterOpenRefusal::InvalidLimits
        );
    }
    // One batch of the emitter must fit.
    assert_eq!(
        refused_consumer(s, emitter(1, 64 * KIB - 1)).await,
        EmitterOpenRefusal::InvalidLimits
    );
    for request in [
        ingestor(0, MIB),
        ingestor(1, 0),
        emitter(0, MIB),
        open_ingestor("", "i", numbers(), 1, MIB),
        open_emitter("d", "", numbers(), 1, MIB),
        open_ingestor("d", "i", Vec::new(), 1, MIB),
    ] {
        let body = s.ask(request).await;
        assert_eq!(rejection(&body), Some(RequestRejection::InvalidRequest));
    }
    node.execute(Some("d"), &["STOP;"]).await;
    assert_eq!(
        refused_producer(s, ingestor(1, MIB)).await,
        ProducerRefusal::DomainStopped
    );
    assert_eq!(
        refused_consumer(s, emitter(1, MIB)).await,
        EmitterOpenRefusal::DomainStopped
    );
}

// rule: C-1, P-2
async fn rejects_duplicate_identity(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    session.send_as(producer, ingestor(1, MIB)).await;
    let body = session.reply_to(producer).await;
    assert_eq!(rejection(&body), Some(RequestRejection::DuplicateRequestId));
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    session.send_as(consumer, emitter(1, MIB)).await;
    let body = session.reply_to(consumer).await;
    assert_eq!(rejection(&body), Some(RequestRejection::DuplicateRequestId));
}

// rule: P-1, P-4, EC-1
async fn sessions_and_nodes_share_their_limits(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut busy_session = Session::open_ready(&node.address(0)).await;
    for _ in 0..32 {
        busy_session.producer(ingestor(1, 1)).await;
        busy_session.consumer(emitter(1, 64 * KIB)).await;
    }
    assert_eq!(
        refused_producer(&mut busy_session, ingestor(1, 1)).await,
        ProducerRefusal::TooManyProducers
    );
    assert_eq!(
        refused_consumer(&mut busy_session, emitter(1, 64 * KIB)).await,
        EmitterOpenRefusal::TooManyConsumers
    );
    drop(busy_session);
    node.wait(json!({"producers": 0, "consumers": 0})).await;
    let mut sessions = Vec::new();
    for _ in 0..4 {
        let mut session = Session::open_ready(&node.address(0)).await;
        let (producer, opened) = session.producer(ingestor(1_024, 16 * MIB)).await;
        assert_eq!(opened.max_batch_bytes, 4 * MIB - 256);
        session.producer(ingestor(1, 16 * MIB)).await;
        session.consumer(emitter(1, 32 * MIB)).await;
        assert_eq!(
            refused_producer(&mut session, ingestor(1, 1)).await,
            ProducerRefusal::SessionCapacityExhausted
        );
        assert_eq!(
            refused_consumer(&mut session, emitter(1, 64 * KIB)).await,
            EmitterOpenRefusal::SessionCapacityExhausted
        );
        sessions.push((session, producer));
    }
    let mut last = Session::open_ready(&node.address(0)).await;
    assert_eq!(
        refused_producer(&mut last, ingestor(1, 1)).await,
        ProducerRefusal::NodeCapacityExhausted
    );
    assert_eq!(
        refused_consumer(&mut last, emitter(1, 64 * KIB)).await,
        EmitterOpenRefusal::NodeCapacityExhausted
    );
    // Closing releases the credit.
    let (session, producer) = &mut sessions[0];
    assert_eq!(
        close(session, *producer).await,
        CloseIngestorDisposition::ProducerClosed
    );
    last.producer(ingestor(1, 16 * MIB)).await;
}

// rule: P-4
async fn batch_beyond_the_credit_ends_its_producer(protocol: ProtocolVersion) {
    let node = parallel_node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let within_credit = session.submit(producer, &rows([1])).await;
    let over_credit = session.submit(producer, &rows([2])).await;
    let after = session.submit(producer, &rows([3])).await;
    let outcome = session.outcome(over_credit).await;
    assert_eq!(refusal(&outcome), Some(SubmissionRefusal::CreditExceeded));
    assert!(interrupted(&session.outcome(within_credit).await));
    assert!(session.events.is_empty());
    assert_eq!(
        producer_end(&mut session).await,
        (producer, ProducerEndReason::ProtocolViolated)
    );
    let outcome = session.outcome(after).await;
    assert_eq!(refusal(&outcome), Some(SubmissionRefusal::ProducerEnded));
    assert_eq!(
        close(&mut session, producer).await,
        CloseIngestorDisposition::ProducerNotOpen
    );
}

// rule: P-3, P-5
async fn invalid_batch_is_refused_and_frees_credit(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, opened) = session.producer(ingestor(1, MIB)).await;
    let valid_stream = rows([1]);
    let end = valid_stream.len() - 8;
    let mut trailing = valid_stream.to_vec();
    trailing.push(0);
    let mut empty = valid_stream
        .slice(..4 + 4 + length_at(&valid_stream, 4))
        .to_vec();
    empty.extend_from_slice(&valid_stream[end..]);
    let mut two_batches = valid_stream.slice(..end).to_vec();
    two_batches.extend_from_slice(&valid_stream[4 + 4 + length_at(&valid_stream, 4)..]);
    for (batch, expected) in [
        (vec![1, 2, 3], SubmissionRefusal::MalformedBatch),
        (trailing, SubmissionRefusal::MalformedBatch),
        (
            valid_stream.slice(..valid_stream.len() - 1).to_vec(),
            SubmissionRefusal::MalformedBatch,
        ),
        (empty, SubmissionRefusal::NotOneBatch),
        (two_batches, SubmissionRefusal::NotOneBatch),
        (rows(0..65_537).to_vec(), SubmissionRefusal::TooManyRows),
        (
            vec![0; usize::try_from(opened.max_batch_bytes).unwrap() + 1],
            // With the maximum grant, an oversized batch also exceeds the credit.
            SubmissionRefusal::CreditExceeded,
        ),
    ] {
        let submission = session.submit(producer, &batch.into()).await;
        let outcome = session.outcome(submission).await;
        assert_eq!(refusal(&outcome), Some(expected));
    }
    assert_eq!(
        producer_end(&mut session).await,
        (producer, ProducerEndReason::ProtocolViolated)
    );
}

/// The length of the message that begins at the start of a stream.
fn length_at(stream: &[u8], offset: usize) -> usize {
    u32::from_le_bytes(stream[offset..offset + 4].try_into().unwrap()) as usize
}

// rule: P-6, P-8, EC-5
async fn endpoints_end_with_their_models(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let parked = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    node.execute(Some("d"), &["DROP EMITTER e;", "DROP INGESTOR i;"])
        .await;
    assert_eq!(
        producer_end(&mut session).await,
        (producer, ProducerEndReason::EndpointRemoved)
    );
    assert_eq!(received(session.reply_to(parked).await), None);
    assert_eq!(
        refused_producer(&mut session, ingestor(1, MIB)).await,
        ProducerRefusal::IngestorNotFound
    );
    assert_eq!(
        refused_consumer(&mut session, emitter(1, MIB)).await,
        EmitterOpenRefusal::EmitterNotFound
    );
}

// rule: C-6, P-4
async fn batches_do_not_count_as_requests_in_flight(protocol: ProtocolVersion) {
    let node = parallel_node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(100, MIB)).await;
    let mut submissions = Vec::new();
    for n in 0..100 {
        submissions.push(session.submit(producer, &rows([n])).await);
    }
    let body = session.ask(ClientRequest::ListDomainsRequest).await;
    assert!(matches!(body, ReplyBody::DomainList(_)));
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let mut delivered = Vec::new();
    while delivered.len() < 100 {
        let delivery = session.next(consumer).await;
        delivered.extend(values(&delivery));
        session.ack(consumer, &delivery).await;
    }
    assert_eq!(delivered, (0..100).collect::<Vec<_>>());
    for submission in submissions {
        assert_eq!(
            session.outcome(submission).await,
            SubmissionDisposition::SubmissionCompleted
        );
    }
}

// rule: P-7
async fn submitted_batch_cannot_be_cancelled(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let submission = session.submit(producer, &rows([1])).await;
    let body = session
        .ask(ClientRequest::CancelRequest(CancelRequest {
            target_request_id: submission,
        }))
        .await;
    assert_eq!(rejection(&body), Some(RequestRejection::InvalidRequest));
    let delivery = session.next(consumer).await;
    session.ack(consumer, &delivery).await;
    assert_eq!(
        session.outcome(submission).await,
        SubmissionDisposition::SubmissionCompleted
    );
}

// rule: P-8
async fn close_waits_for_every_outcome(protocol: ProtocolVersion) {
    let node = parallel_node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(4, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let first = session.submit(producer, &rows([1])).await;
    let close_id = session.send(close_ingestor(producer)).await;
    let late_submission = session.submit(producer, &rows([2])).await;
    let outcome = session.outcome(late_submission).await;
    assert_eq!(refusal(&outcome), Some(SubmissionRefusal::Draining));
    assert_eq!(
        close(&mut session, producer).await,
        CloseIngestorDisposition::ProducerNotOpen
    );
    let delivery = session.next(consumer).await;
    assert!(!session.answered_meanwhile(close_id));
    session.ack(consumer, &delivery).await;
    let replies = [session.reply().await, session.reply().await];
    assert_eq!(replies.map(|reply| reply.request_id), [first, close_id]);
    node.wait(json!({"producers": 0})).await;
}

// rule: EC-2
async fn pending_reads_are_answered_in_order(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let first = session.send(read(consumer)).await;
    let second = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 2})).await;
    // The reads do not block other requests.
    let (producer, _) = session.producer(ingestor(2, MIB)).await;
    session.submit(producer, &rows([7])).await;
    session.submit(producer, &rows([8])).await;
    for (read, value) in [(first, 7), (second, 8)] {
        let delivery = received(session.reply_to(read).await).unwrap();
        assert_eq!(values(&delivery), [value]);
        session.ack(consumer, &delivery).await;
    }
}

// rule: EC-3, EC-4, EC-6
async fn settlement_checks_consumer_and_reference(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    let (other, _) = session.consumer(emitter(1, MIB)).await;
    let reference = delivery.reference;
    let long_text = "x".repeat(1_025);
    for reason in ["", long_text.as_str()] {
        assert_eq!(
            session
                .settle(consumer, reference, EmitterBatchDecision::Reject, reason)
                .await,
            EmitterSettlement::InvalidReason
        );
    }
    assert_eq!(
        session
            .settle(consumer, reference, EmitterBatchDecision::Ack, "why")
            .await,
        EmitterSettlement::InvalidReason
    );
    assert_eq!(
        session.ack(other, &delivery).await,
        EmitterSettlement::WrongConsumer
    );
    assert_eq!(
        session.ack(u64::MAX, &delivery).await,
        EmitterSettlement::ConsumerEnded
    );
    for _ in 0..2 {
        // Repeating a confirmed acknowledgement changes nothing.
        assert_eq!(
            session.ack(consumer, &delivery).await,
            EmitterSettlement::Confirmed
        );
    }
    // Closing revokes unsettled deliveries, so the batch is redelivered.
    session.ask(close_emitter(other)).await;
    let submission = session.submit(producer, &rows([2])).await;
    let delivery = session.next(consumer).await;
    let parked = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    for expected in [
        EmitterCloseDisposition::Closed,
        EmitterCloseDisposition::NotOpen,
    ] {
        match session.ask(close_emitter(consumer)).await {
            ReplyBody::CloseEmitterOutcome(outcome) => assert_eq!(outcome.disposition, expected),
            body => panic!("{body:?}"),
        }
    }
    assert_eq!(received(session.reply_to(parked).await), None);
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::ConsumerEnded
    );
    assert_eq!(received(session.ask(read(consumer)).await), None);
    let (other, _) = session.consumer(emitter(1, MIB)).await;
    let redelivery = session.next(other).await;
    assert_eq!(redelivery.identity, delivery.identity);
    session.ack(other, &redelivery).await;
    assert_eq!(
        session.outcome(submission).await,
        SubmissionDisposition::SubmissionCompleted
    );
}

// rule: P-5, EC-5
async fn unsettled_delivery_times_out(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--frozen-time"])
        .await
        .with_endpoints("SEQUENTIAL")
        .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let submission = session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    let parked = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    node.post("clock", json!({"advance": "59s"})).await;
    assert_eq!(node.counts().await["parked_reads"], 1);
    node.post("clock", json!({"advance": "3s"})).await;
    let redelivery = received(session.reply_to(parked).await).unwrap();
    assert_eq!(redelivery.identity, delivery.identity);
    assert_ne!(redelivery.reference, delivery.reference);
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::StaleReference
    );
    // The emitter keeps the batch alive, so only the control endpoint times it out.
    let response = node
        .post("ack_timeout", json!({"domain": "d", "ingestor": "i"}))
        .await;
    assert_eq!(response["batches"], 1);
    assert!(matches!(
        session.outcome(submission).await,
        SubmissionDisposition::SubmissionFailed(failed)
            if failed.failure == ProcessingFailure::AckTimedOut
    ));
}

// rule: P-6, P-8, EC-5
async fn stop_ends_endpoints_after_outcomes(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, first) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    let submission = session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    let parked = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    node.execute(Some("d"), &["STOP;"]).await;
    assert_eq!(
        producer_end(&mut session).await,
        (producer, ProducerEndReason::DomainStopped)
    );
    assert!(session.answered_meanwhile(submission));
    assert_eq!(received(session.reply_to(parked).await), None);
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::ConsumerEnded
    );
    node.execute(Some("d"), &["START;"]).await;
    let (_, second) = session.producer(ingestor(1, MIB)).await;
    assert_eq!(second.generation, first.generation + 1);
    node.wait(json!({"producers": {"exactly": 1}, "consumers": 0}))
        .await;
}

// rule: P-6
async fn ingestor_is_suspended_and_resumed(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let body = json!({"domain": "d", "ingestor": "i"});
    node.post("suspend", body.clone()).await;
    assert_eq!(
        admission(&mut session).await,
        (producer, ProducerAdmission::Suspended)
    );
    let submission = session.submit(producer, &rows([1])).await;
    let outcome = session.outcome(submission).await;
    assert_eq!(refusal(&outcome), Some(SubmissionRefusal::Suspended));
    let (_, opened) = session.producer(ingestor(1, MIB)).await;
    assert_eq!(opened.admission, ProducerAdmission::Suspended);
    node.post("resume", body).await;
    assert_eq!(
        admission(&mut session).await,
        (producer, ProducerAdmission::Open)
    );
    let (status, _) = node
        .try_post("suspend", json!({"domain": "d", "ingestor": "nothing"}))
        .await;
    assert_eq!(status, 400);
}

// rule: P-6, P-8
async fn producers_are_ended_for_each_reason(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    for (name, reason) in [
        ("EndpointChanged", ProducerEndReason::EndpointChanged),
        ("EndpointRemoved", ProducerEndReason::EndpointRemoved),
        ("DomainStopped", ProducerEndReason::DomainStopped),
        ("Relocated", ProducerEndReason::Relocated),
        ("ShuttingDown", ProducerEndReason::ShuttingDown),
        ("OwnerLost", ProducerEndReason::OwnerLost),
        ("ProtocolViolated", ProducerEndReason::ProtocolViolated),
    ] {
        let (producer, _) = session.producer(ingestor(1, MIB)).await;
        let submission = session.submit(producer, &rows([1])).await;
        wait_until_processed(&mut session).await;
        let response = node
            .post(
                "end_producer",
                json!({"producer": producer, "reason": name}),
            )
            .await;
        assert_eq!(response["producers"], 1);
        assert_eq!(producer_end(&mut session).await, (producer, reason));
        assert!(session.answered_meanwhile(submission));
    }
}

// rule: EC-3, EC-6
async fn redelivers_after_consumer_ends(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    let parked = session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    let response = node
        .post("end_consumer", json!({"consumer": consumer}))
        .await;
    assert_eq!(response["consumers"], 1);
    assert_eq!(received(session.reply_to(parked).await), None);
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::ConsumerEnded
    );
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    assert_eq!(session.next(consumer).await.identity, delivery.identity);
}

// rule: P-6, P-8
async fn delayed_outcome_delays_producer_end(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    node.post("delay", json!({"kind": "SubmitBatchRequest"}))
        .await;
    let submission = session.submit(producer, &rows([1])).await;
    wait_until_processed(&mut session).await;
    node.post("end_producer", json!({"producer": producer}))
        .await;
    node.wait(json!({"held": 1, "producers": {"exactly": 1}}))
        .await;
    node.post("release", json!({})).await;
    assert_eq!(
        producer_end(&mut session).await,
        (producer, ProducerEndReason::OwnerLost)
    );
    assert!(session.answered_meanwhile(submission));
}

// rule: P-5, EC-4, EC-6
async fn dropped_replies_still_take_effect(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    node.post("drop_reply", json!({"kind": "SettleEmitterBatchRequest"}))
        .await;
    let submission = session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    session
        .send(ClientRequest::SettleEmitterBatchRequest(
            nervix_wire::types::SettleEmitterBatchRequest {
                consumer,
                reference: delivery.reference,
                decision: EmitterBatchDecision::Ack,
                reason: String::new(),
            },
        ))
        .await;
    assert_eq!(
        session.outcome(submission).await,
        SubmissionDisposition::SubmissionCompleted
    );
    node.post("drop_reply", json!({"kind": "SubmitBatchRequest"}))
        .await;
    let lost_submission = session.submit(producer, &rows([2])).await;
    let delivery = session.next(consumer).await;
    session.ack(consumer, &delivery).await;
    // A dropped outcome does not block the node.
    assert_eq!(
        close(&mut session, producer).await,
        CloseIngestorDisposition::ProducerClosed
    );
    assert!(!session.answered_meanwhile(lost_submission));
}

const SUBMISSIONS: &[&str] = &[
    "Completed",
    "AckTimedOut",
    "Rejected",
    "Interrupted",
    "OwnerLost",
    "MalformedBatch",
    "UnexpectedMessage",
    "CompressedBatch",
    "SchemaMismatch",
    "NotOneBatch",
    "TooManyRows",
    "BatchTooLarge",
    "InvalidData",
    "Suspended",
    "Busy",
    "Draining",
    "ProducerEnded",
    "CreditExceeded",
];

// rule: P-1, P-5, EC-1, EC-4
async fn injected_endpoint_replies(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    for variant in SUBMISSIONS {
        node.post(
            "answer",
            json!({"kind": "SubmitBatchRequest", "with": variant}),
        )
        .await;
        let submission = session.submit(producer, &rows([1])).await;
        session.outcome(submission).await;
    }
    let batches = node.get("batches").await;
    let batch_record = &batches["batches"][0];
    assert_eq!(batch_record["outcomes"], json!(SUBMISSIONS));
    for variant in [
        "DomainNotFound",
        "DomainStopped",
        "NotClientIngestor",
        "EndpointUnavailable",
        "SchemaMismatch",
        "TooManyProducers",
        "SessionCapacityExhausted",
        "NodeCapacityExhausted",
        "InvalidLimits",
        "InTransaction",
    ] {
        let body = json!({"kind": "OpenIngestorRequest", "with": variant});
        node.post("answer", body).await;
        let open_refusal = refused_producer(&mut session, ingestor(1, MIB)).await;
        assert_eq!(format!("{open_refusal:?}"), variant);
    }
    for variant in [
        "NotClientEmitter",
        "EndpointUnavailable",
        "TooManyConsumers",
    ] {
        let body =
            json!({"kind": "OpenEmitterRequest", "with": variant, "domain": "d", "emitter": "e"});
        node.post("answer", body).await;
        let open_refusal = refused_consumer(&mut session, emitter(1, MIB)).await;
        assert_eq!(format!("{open_refusal:?}"), variant);
    }
    session.submit(producer, &rows([2])).await;
    let delivery = session.next(consumer).await;
    for (variant, settlement) in [
        ("Confirmed", EmitterSettlement::Confirmed),
        ("StaleReference", EmitterSettlement::StaleReference),
        ("WrongConsumer", EmitterSettlement::WrongConsumer),
        ("InvalidReason", EmitterSettlement::InvalidReason),
        ("ConsumerEnded", EmitterSettlement::ConsumerEnded),
    ] {
        let body = json!({"kind": "SettleEmitterBatchRequest", "with": variant});
        node.post("answer", body).await;
        assert_eq!(session.ack(consumer, &delivery).await, settlement);
    }
    // This time the settlement takes effect, despite the injected reply.
    let body =
        json!({"kind": "SettleEmitterBatchRequest", "with": "StaleReference", "execute": true});
    node.post("answer", body).await;
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::StaleReference
    );
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::Confirmed
    );
    for (kind, variant) in [
        ("SubmitBatchRequest", "Nonsense"),
        ("CommandRequest", "Confirmed"),
        ("AttachDomainClockRequest", "DomainNotFound"),
    ] {
        let (status, _) = node
            .try_post("answer", json!({"kind": kind, "with": variant}))
            .await;
        assert_eq!(status, 400, "{kind} {variant}");
    }
}

// rule: P-5
async fn counts_resends_after_busy(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    node.post(
        "answer",
        json!({
            "kind": "SubmitBatchRequest",
            "with": "Busy",
            "count": 2,
            "domain": "d",
            "ingestor": "i",
        }),
    )
    .await;
    let batch = rows([1]);
    for _ in 0..2 {
        let submission = session.submit(producer, &batch).await;
        let outcome = session.outcome(submission).await;
        assert_eq!(refusal(&outcome), Some(SubmissionRefusal::Busy));
    }
    let submission = session.submit(producer, &batch).await;
    let delivery = session.next(consumer).await;
    session.ack(consumer, &delivery).await;
    session.outcome(submission).await;
    let counts = node.counts().await;
    assert_eq!(
        counts["batches"],
        json!({"received": 3, "resent": 2, "forbidden_resends": 0, "contents": 1})
    );
    // Resending a completed batch is forbidden.
    session.submit(producer, &batch).await;
    let counts = node.wait(json!({"batches": 4})).await;
    assert_eq!(counts["batches"]["forbidden_resends"], 1);
}

async fn clear_removes_injected_replies(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = session.consumer(emitter(1, MIB)).await;
    for (kind, variant, endpoint) in [
        ("SubmitBatchRequest", "Busy", "ingestor"),
        ("OpenIngestorRequest", "EndpointUnavailable", "ingestor"),
        ("OpenEmitterRequest", "EndpointUnavailable", "emitter"),
        ("SettleEmitterBatchRequest", "StaleReference", "emitter"),
    ] {
        let name = &endpoint[..1];
        let mut body = json!({"kind": kind, "with": variant, "domain": "d"});
        body[endpoint] = json!(name);
        node.post("answer", body).await;
    }
    node.post("clear", json!({})).await;
    session.producer(ingestor(1, MIB)).await;
    session.consumer(emitter(1, MIB)).await;
    session.submit(producer, &rows([1])).await;
    let delivery = session.next(consumer).await;
    assert_eq!(
        session.ack(consumer, &delivery).await,
        EmitterSettlement::Confirmed
    );
}

// rule: P-8, EC-5
async fn injected_description_changes(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let (_, producer) = session.producer(ingestor(2, MIB)).await;
    let (_, consumer) = session.consumer(emitter(2, MIB)).await;
    for change in [
        "Generation",
        "Contract",
        "Fields",
        "Window",
        "AckTimeout",
        "Retry",
        "GrantedBatches",
        "GrantedBytes",
        "MaxBatchBytes",
        "MaxBatchRows",
    ] {
        for kind in ["OpenIngestorRequest", "OpenEmitterRequest"] {
            node.post(
                "describe_otherwise",
                json!({"kind": kind, "change": change}),
            )
            .await;
        }
        let (_, changed_contract) = session.producer(ingestor(2, MIB)).await;
        let new_contract = nervix_wire::types::ProducerOpened {
            attachment: producer.attachment,
            ..changed_contract
        };
        assert_ne!(new_contract, producer, "{change}");
        let (_, changed_contract) = session.consumer(emitter(2, MIB)).await;
        assert_ne!(changed_contract, consumer, "{change}");
    }
    let (_, changed_contract) = session.consumer(emitter(2, MIB)).await;
    assert_eq!(changed_contract, consumer);
}

// rule: P-2, P-6
async fn injected_producer_frames(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post(
        "producer_frame",
        json!({"producer": 9, "what": "suspended"}),
    )
    .await;
    assert_eq!(
        admission(&mut session).await,
        (9, ProducerAdmission::Suspended)
    );
    node.post(
        "producer_frame",
        json!({"producer": 9, "what": "ended", "reason": "Relocated"}),
    )
    .await;
    assert_eq!(
        producer_end(&mut session).await,
        (9, ProducerEndReason::Relocated)
    );
}

// rule: P-1, EC-1
async fn endpoints_survive_leader_change(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--nodes", "3"])
        .await
        .with_endpoints("SEQUENTIAL")
        .await;
    let mut producer_session = Session::open_ready(&node.address(2)).await;
    let mut consumer_session = Session::open_ready(&node.address(1)).await;
    let (producer, _) = producer_session.producer(ingestor(1, MIB)).await;
    let (consumer, _) = consumer_session.consumer(emitter(1, MIB)).await;
    let parked = consumer_session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1})).await;
    for leader in [json!("node-2"), Value::Null] {
        node.post("leader", json!({"leader": leader})).await;
    }
    let submission = producer_session.submit(producer, &rows([5])).await;
    let delivery = received(consumer_session.reply_to(parked).await).unwrap();
    assert_eq!(values(&delivery), [5]);
    consumer_session.ack(consumer, &delivery).await;
    assert_eq!(
        producer_session.outcome(submission).await,
        SubmissionDisposition::SubmissionCompleted
    );
}

// rule: EC-6, P-8
async fn session_end_releases_endpoints(protocol: ProtocolVersion) {
    let node = node(protocol).await;
    let mut producer_session = Session::open_ready(&node.address(0)).await;
    let (producer, _) = producer_session.producer(ingestor(1, MIB)).await;
    producer_session.submit(producer, &rows([3])).await;
    let mut consumer_session = Session::open_ready(&node.address(0)).await;
    let (consumer, _) = consumer_session.consumer(emitter(1, MIB)).await;
    let delivery = consumer_session.next(consumer).await;
    consumer_session.send(read(consumer)).await;
    node.wait(json!({"parked_reads": 1, "outstanding_batches": 1}))
        .await;
    producer_session.half_close();
    producer_session.end().await;
    consumer_session.reset();
    node.wait(json!({
        "sessions": 0, "producers": 0, "consumers": 0, "parked_reads": 0, "outstanding_batches": 0
    }))
    .await;
    // Submitted batches are still processed, and unsettled ones are redelivered.
    let mut other = Session::open_ready(&node.address(0)).await;
    let (consumer, _) = other.consumer(emitter(1, MIB)).await;
    let redelivery = other.next(consumer).await;
    assert_eq!(redelivery.identity, delivery.identity);
    assert_eq!(
        other.ack(consumer, &redelivery).await,
        EmitterSettlement::Confirmed
    );
}

// rule: S-9, P-5
async fn blocking_subscription_stalls_producers(protocol: ProtocolVersion) {
    let node = parallel_node(protocol).await;
    node.execute(Some("d"), &["STOP;", "DROP EMITTER e;", "START;"])
        .await;
    let mut consumer_session = Session::open_ready(&node.address(0)).await;
    consumer_session
        .subscribe("CREATE SUBSCRIPTION x TO r BLOCKING;")
        .await;
    let mut producer_session = Session::open_ready(&node.address(0)).await;
    let (producer, opened) = producer_session.producer(ingestor(8, 8 * MIB)).await;
    let row_values: Vec<u32> = (0..opened.max_batch_rows.min(20_000)).collect();
    let batch = rows(row_values.iter().copied());
    let mut submit_count = 0;
    let blocked = loop {
        let submission = producer_session.submit(producer, &batch).await;
        submit_count += row_values.len();
        wait_until_processed(&mut producer_session).await;
        if node.counts().await["blocked_publications"] == 1 {
            break submission;
        }
    };
    let mut read = 0;
    while read < submit_count {
        if let ServerBody::SubscriptionRows(rows) = consumer_session.event().await {
            read += rows.row_count();
        }
    }
    assert_eq!(read, submit_count);
    producer_session.outcome(blocked).await;
}

// rule: P-1, EC-1, D-5
async fn open_before_begin_stays_outside_transaction(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[])
        .await
        .with_endpoints("PARALLEL MAX 8")
        .await;
    for _ in 0..50 {
        let mut session = Session::open_ready(&node.address(0)).await;
        let opens = [
            session.send(ingestor(1, MIB)).await,
            session.send(emitter(1, MIB)).await,
        ];
        let begin = crate::support::command(Some("d"), "BEGIN;");
        session.command(begin).await;
        for open in opens {
            let opened = match session.reply_to(open).await {
                ReplyBody::OpenIngestorOutcome(outcome) => matches!(
                    outcome.disposition,
                    OpenIngestorDisposition::ProducerOpened(_)
                ),
                ReplyBody::OpenEmitterOutcome(outcome) => {
                    matches!(
                        outcome.disposition,
                        OpenEmitterDisposition::EmitterOpened(_)
                    )
                }
                other => panic!("{other:?}"),
            };
            assert!(opened);
        }
        session
            .command(crate::support::command(Some("d"), "REVERT;"))
            .await;
    }
    assert_eq!(node.counts().await["forbidden_in_transaction"], json!({}));
}

test_each_protocol! {
    open_refusal_reasons,
    rejects_duplicate_identity,
    sessions_and_nodes_share_their_limits,
    batch_beyond_the_credit_ends_its_producer,
    invalid_batch_is_refused_and_frees_credit,
    endpoints_end_with_their_models,
    batches_do_not_count_as_requests_in_flight,
    submitted_batch_cannot_be_cancelled,
    close_waits_for_every_outcome,
    pending_reads_are_answered_in_order,
    settlement_checks_consumer_and_reference,
    unsettled_delivery_times_out,
    stop_ends_endpoints_after_outcomes,
    ingestor_is_suspended_and_resumed,
    producers_are_ended_for_each_reason,
    redelivers_after_consumer_ends,
    delayed_outcome_delays_producer_end,
    dropped_replies_still_take_effect,
    injected_endpoint_replies,
    counts_resends_after_busy,
    clear_removes_injected_replies,
    injected_description_changes,
    injected_producer_frames,
    endpoints_survive_leader_change,
    session_end_releases_endpoints,
    blocking_subscription_stalls_producers,
    open_before_begin_stays_outside_transaction,
}
