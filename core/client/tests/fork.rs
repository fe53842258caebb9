//! Fork handling. This is a separate test binary because the generation is process-wide.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)]
mod server;

use nervix_client::{fork, Cancel, EndpointOptions, Options, Session};
use nervix_engine::{Disposition, EndpointState, ErrorKind};
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, ScalarFieldType, ScalarType};
use server::{Behaviour, Server, ServerEvent};

fn number() -> RowField {
    let shape = FieldTypeShape::ScalarFieldType(ScalarFieldType {
        scalar: ScalarType::I64,
    });
    RowField {
        name: "n".to_owned(),
        field_type: FieldType { shape },
        nullable: false,
        sensitive: false,
    }
}

#[test]
fn inherited_handles_are_closed_and_leaked() {
    let server = Server::start(vec![Behaviour::Lead]);
    let connect =
        || Session::connect(&server.origin, None, None, &Options::default(), None).unwrap();
    let session = connect();
    server.opened();
    let execution = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    let cancel = Cancel::new();
    let fields = [number()];
    let expected = EndpointOptions {
        domain: "d",
        endpoint: "e",
        fields: &fields,
        batches: 1,
        bytes: 4096,
    };
    let producer = session.open_ingestor(&expected, None).unwrap();
    let consumer = session.subscribe_emitter(&expected, None).unwrap();
    let submission = producer.submit_ipc(b"stream", None).unwrap();
    let delivery = consumer.next(None).unwrap();
    // A round trip ensures that all earlier requests have arrived.
    delivery.retry(None).unwrap();
    server.rest();

    fork::on_fork();
    assert_eq!(producer.state(), EndpointState::Closed);
    assert_eq!(producer.contract().generation, 3);
    for kind in [
        producer.submit_ipc(b"stream", None).unwrap_err().kind,
        producer.rejoin(submission, None).unwrap_err().kind,
        producer.release(submission).unwrap_err().kind,
        producer.pending().unwrap_err().kind,
        producer.close(None).unwrap_err().kind,
        consumer.next(None).unwrap_err().kind,
        consumer.close(None).unwrap_err().kind,
        delivery.ack(None).unwrap_err().kind,
        session.open_ingestor(&expected, None).unwrap_err().kind,
        session.next_clock_event(None).unwrap_err().kind,
        session.domain_clock("d").unwrap_err().kind,
    ] {
        assert_eq!(kind, ErrorKind::Closed);
    }
    drop((producer, consumer, delivery));
    let error = session.execute(&execution, None).unwrap_err();
    assert_eq!(
        (error.kind, error.reference.as_deref()),
        (ErrorKind::Closed, Some(execution.reference()))
    );
    assert_eq!(
        session
            .prepare("SHOW X;", Default::default(), None)
            .unwrap_err()
            .kind,
        ErrorKind::Closed
    );
    assert_eq!(
        session.next_event(None).unwrap_err().kind,
        ErrorKind::Closed
    );
    cancel.trigger();
    drop((execution, session));

    let session = connect();
    let execution = session
        .prepare("SHOW Y;", Default::default(), None)
        .unwrap();
    assert_eq!(
        session.next_event(Some(&cancel)).unwrap_err().kind,
        ErrorKind::Closed
    );
    assert_eq!(
        session.execute(&execution, None).unwrap().disposition,
        Disposition::Completed
    );
    // The server sees only the new session. The old exchange is neither used nor closed.
    server.opened();
    assert_eq!(server.command().query, "SHOW Y;");
    assert!(server.rest().is_empty());
    drop(session);
    assert!(matches!(server.next(), ServerEvent::Reset(_)));
}
