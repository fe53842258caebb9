//! Producers, consumers and deliveries against a server.

use std::sync::Arc;
use std::time::Duration;

use crate::server::endpoints::ROWS;
use crate::server::{Behaviour, Server, ServerEvent};
use nervix_batch::{Batch, Builder};
use nervix_client::{Cancel, Consumer, EndpointOptions, Options, Producer, Session};
use nervix_engine::{EndpointState, ErrorKind, OpenRefusal, Settlement, SubmissionResult};
use nervix_wire::types::{
    ClientRequest, FieldType, FieldTypeShape, ProducerAdmission, RowField, RowSchema,
    ScalarFieldType, ScalarType,
};

fn fields() -> Vec<RowField> {
    let shape = FieldTypeShape::ScalarFieldType(ScalarFieldType {
        scalar: ScalarType::I64,
    });
    vec![RowField {
        name: "n".to_owned(),
        field_type: FieldType { shape },
        nullable: false,
        sensitive: false,
    }]
}

fn batch(fields: Vec<RowField>, rows: usize) -> Batch {
    let schema = RowSchema {
        fields,
        branch: None,
    };
    let mut builder = Builder::new(Arc::new(schema), rows).unwrap();
    builder.fixed(0, 0, &vec![7; rows * 8]).unwrap();
    builder.finish().unwrap()
}

fn endpoint_options<'a>(
    endpoint: &'a str,
    fields: &'a [RowField],
    bytes: u64,
) -> EndpointOptions<'a> {
    EndpointOptions {
        domain: "d",
        endpoint,
        fields,
        batches: 4,
        bytes,
    }
}

fn connect() -> (Server, Session) {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = Session::connect(&server.origin, None, None, &Options::default(), None).unwrap();
    server.opened();
    (server, session)
}

fn producer(session: &Session) -> Producer {
    session
        .open_ingestor(&endpoint_options("in", &fields(), 1 << 20), None)
        .unwrap()
}

fn consumer(session: &Session) -> Consumer {
    session
        .subscribe_emitter(&endpoint_options("out", &fields(), 1 << 20), None)
        .unwrap()
}

/// The next request that the server sees.
fn request(server: &Server) -> ClientRequest {
    match server.next() {
        ServerEvent::Message(message) => message.request,
        other => panic!("{other:?}"),
    }
}

// rule: P-2, P-3, EC-3, B-14, B-15
#[test]
fn submit_deliver_and_settle() {
    let (_server, session) = connect();
    let (producer, consumer) = (producer(&session), consumer(&session));
    assert_eq!(producer.contract().generation, 3);
    assert_eq!(producer.admission(), ProducerAdmission::Open);
    assert_eq!(producer.state(), EndpointState::Active);
    assert_eq!(producer.reopen_reason(), None);
    let sent_batch = batch(fields(), 2);
    let submission = producer.submit(&sent_batch, None).unwrap();
    assert_eq!(producer.pending().unwrap().len(), 1);
    let outcome = producer.rejoin(submission, None).unwrap();
    assert_eq!(outcome.result, SubmissionResult::Completed);
    assert!(producer.pending().unwrap().is_empty());
    for unknown in [submission, submission + 1] {
        let rejoined = producer.rejoin(unknown, None).unwrap_err();
        assert_eq!(rejoined.kind, ErrorKind::InvalidArgument);
        assert_eq!(
            producer.release(unknown).unwrap_err().kind,
            ErrorKind::InvalidArgument
        );
    }
    let delivery = consumer.next(None).unwrap();
    assert_eq!(delivery.raw().identity, [1; 16]);
    assert_eq!(delivery.raw().batch, sent_batch.stream().unwrap());
    let read = delivery.batch().unwrap();
    assert_eq!(read.stream().unwrap(), sent_batch.stream().unwrap());
    // Decoding is cached and zero-copy.
    assert!(Arc::ptr_eq(&read, &delivery.batch().unwrap()));
    assert_eq!(read.stream().unwrap().as_ptr() as usize % 64, 0);
    assert_eq!(delivery.ack(None).unwrap(), Settlement::Confirmed);
    consumer.close(None).unwrap();
    assert_eq!(consumer.state(), EndpointState::Closed);
    assert_eq!(consumer.next(None).unwrap_err().kind, ErrorKind::Closed);
    // A delivery can be settled only through its original attachment.
    assert_eq!(delivery.retry(None).unwrap_err().kind, ErrorKind::Rejected);
    producer.close(None).unwrap();
    producer.close(None).unwrap();
    assert_eq!(producer.admission(), ProducerAdmission::Suspended);
}

// rule: P-1, B-12
#[test]
fn refused_open_reports_reason() {
    let (_server, session) = connect();
    let open_result = session.open_ingestor(&endpoint_options("refused", &fields(), 1), None);
    let error = open_result.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Rejected);
    assert_eq!(error.refusal, Some(OpenRefusal::EndpointNotFound));
    let open_result = session.open_ingestor(&endpoint_options("in", &fields(), 0), None);
    assert_eq!(open_result.unwrap_err().kind, ErrorKind::InvalidArgument);
}

// rule: P-3, P-4
#[test]
fn batch_outside_grant_is_not_sent() {
    let (server, session) = connect();
    let producer = producer(&session);
    let _open = request(&server);
    let invalid = |submitted: Result<u64, nervix_engine::Error>| {
        assert_eq!(submitted.unwrap_err().kind, ErrorKind::InvalidArgument);
    };
    let mut other = fields();
    other[0].name = "m".to_owned();
    invalid(producer.submit(&batch(other, 1), None));
    let mut other = fields();
    other[0].sensitive = true;
    invalid(producer.submit(&batch(other, 1), None));
    invalid(producer.submit(&batch(fields(), ROWS as usize + 1), None));
    invalid(producer.submit_ipc(&[], None));
    invalid(producer.submit_ipc(&[0; 4097], None));
    // Only the server validates the content of raw IPC.
    let submission = producer.submit_ipc(b"anything", None).unwrap();
    producer.rejoin(submission, None).unwrap();
    match request(&server) {
        ClientRequest::SubmitBatchRequest(submitted) => assert_eq!(submitted.batch, "anything"),
        other => panic!("{other:?}"),
    }
}

// rule: EC-3
#[test]
fn invalid_delivery_is_reported() {
    let (_server, session) = connect();
    let (producer, consumer) = (producer(&session), consumer(&session));
    let one_row = batch(fields(), 1).stream().unwrap().to_vec();
    // This server ignores a read that finds no batch, and the consumer reads ahead.
    for stream in [one_row, b"no stream".to_vec()] {
        let submission = producer.submit_ipc(&stream, None).unwrap();
        producer.rejoin(submission, None).unwrap();
    }
    for word in ["members", "continuation"] {
        let delivery = consumer.next(None).unwrap();
        for _ in 0..2 {
            let error = delivery.batch().unwrap_err();
            assert_eq!(error.kind, ErrorKind::Protocol);
            assert!(error.message.contains(word), "{error}");
        }
        // It can still be rejected.
        assert_eq!(
            delivery.reject("unreadable", None).unwrap(),
            Settlement::Confirmed
        );
    }
}

// rule: EC-4
#[test]
fn reject_reason_length_is_checked() {
    let (_server, session) = connect();
    let (producer, consumer) = (producer(&session), consumer(&session));
    producer.submit(&batch(fields(), 2), None).unwrap();
    let delivery = consumer.next(None).unwrap();
    for length in [0, 1025] {
        let error = delivery.reject(&"x".repeat(length), None).unwrap_err();
        assert_eq!(error.kind, ErrorKind::InvalidArgument);
    }
    let longest = "x".repeat(1024);
    assert_eq!(
        delivery.reject(&longest, None).unwrap(),
        Settlement::Confirmed
    );
}

// rule: EC-2, B-16
#[test]
fn cancelled_wait_loses_no_delivery() {
    let (_server, session) = connect();
    let (producer, consumer) = (producer(&session), consumer(&session));
    let expired_token = Cancel::with_deadline(Duration::ZERO);
    assert_eq!(
        consumer.next(Some(&expired_token)).unwrap_err().kind,
        ErrorKind::Deadline
    );
    assert_eq!(
        producer
            .submit(&batch(fields(), 2), Some(&expired_token))
            .unwrap_err()
            .kind,
        ErrorKind::Deadline
    );
    assert!(producer.pending().unwrap().is_empty());
    producer.submit(&batch(fields(), 2), None).unwrap();
    assert_eq!(consumer.next(None).unwrap().raw().members, 2);
}

// rule: B-2, X-7
#[test]
fn session_closes_with_last_handle() {
    let (server, session) = connect();
    let (producer, consumer) = (producer(&session), consumer(&session));
    drop(session);
    producer.submit(&batch(fields(), 2), None).unwrap();
    drop(producer);
    let delivery = consumer.next(None).unwrap();
    drop(consumer);
    // Without its consumer a delivery cannot be settled, so it does not keep the session open.
    while !matches!(server.next(), ServerEvent::Reset(_)) {}
    assert_eq!(delivery.ack(None).unwrap_err().kind, ErrorKind::Rejected);
    let batch = delivery.batch().unwrap();
    drop(delivery);
    // The batch outlives the session.
    assert_eq!(batch.rows(), 2);
}
