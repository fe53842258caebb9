//! Session requests, connection failures and cancellation.

use std::net::TcpListener;
use std::time::Duration;

use crate::server::{Behaviour, Server, ServerEvent};
use h2::Reason;
use nervix_client::{Cancel, Credentials, Options, Session};
use nervix_engine::{Disposition, ErrorKind, Origin};

fn connect(server: &Server) -> Session {
    Session::connect(&server.origin, Some("d"), None, &Options::default(), None).unwrap()
}

fn refusal(server: &Server) -> nervix_engine::Error {
    let credentials = Credentials {
        username: "u".to_owned(),
        password: "hunter2".to_owned(),
    };
    let error = Session::connect(
        &server.origin,
        None,
        Some(&credentials),
        &Options::default(),
        None,
    )
    .unwrap_err();
    assert!(
        !error.message.contains("hunter2") && !error.message.contains('\n'),
        "{error}"
    );
    error
}

fn short_timeouts() -> Options {
    Options {
        retry_timeout: Duration::from_millis(400),
        ..Options::default()
    }
}

// rule: T-1, T-4
#[test]
fn exchange_is_authenticated_grpc_call() {
    let server = Server::start(vec![Behaviour::Lead]);
    let credentials = Credentials {
        username: "ada".to_owned(),
        password: "pass:wörd".to_owned(),
    };
    let session = Session::connect(
        &server.origin,
        None,
        Some(&credentials),
        &Options::default(),
        None,
    )
    .unwrap();
    let request = server.opened();
    assert_eq!(request.method(), "POST");
    assert_eq!(request.uri().path(), "/nervix.session.Session/Exchange");
    assert_eq!(
        request.uri().authority().unwrap().as_str(),
        server.origin.authority()
    );
    assert_eq!(request.headers()["te"], "trailers");
    assert_eq!(request.headers()["content-type"], "application/grpc");
    assert_eq!(
        request.headers()["authorization"],
        "Basic YWRhOnBhc3M6d8O2cmQ="
    );
    drop(session);
}

// rule: F-2, E-1, L-1
#[test]
fn commands_round_trip() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    server.opened();
    for size in [1, 10_000, 1_000_000] {
        let query = format!("SHOW {};", "x".repeat(size));
        let execution = session.prepare(&query, Default::default(), None).unwrap();
        let outcome = session.execute(&execution, None).unwrap();
        assert_eq!(outcome.disposition, Disposition::Completed);
        assert_eq!(outcome.message.len(), query.len());
        assert_eq!(outcome.reference.as_deref(), Some(execution.reference()));
        let sent_command = server.command();
        assert_eq!(
            (sent_command.query, sent_command.domain.as_deref()),
            (query, Some("d"))
        );
        assert_eq!(sent_command.execution_reference, execution.reference());
    }
}

// rule: X-7
#[test]
fn drop_resets_exchange() {
    let server = Server::start(vec![Behaviour::Lead]);
    drop(connect(&server));
    server.opened();
    assert!(matches!(server.next(), ServerEvent::Reset(Reason::CANCEL)));
    assert!(server.rest().is_empty());
}

// rule: X-7
#[test]
fn execution_can_outlive_session() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    let execution = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    drop(session);
    server.opened();
    assert!(matches!(server.next(), ServerEvent::Reset(Reason::CANCEL)));
    drop(execution);
}

#[test]
fn error_names_closed_port() {
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let origin = Origin {
        secure: false,
        host: "127.0.0.1".to_owned(),
        port,
    };
    let error = Session::connect(&origin, None, None, &Options::default(), None).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Connect);
    assert!(
        error.message.contains(&format!("127.0.0.1:{port}")),
        "{error}"
    );
}

#[test]
fn error_names_unresolved_host() {
    let origin = Origin {
        secure: false,
        host: "no-such-host.invalid".to_owned(),
        port: 1,
    };
    let error = Session::connect(&origin, None, None, &Options::default(), None).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Connect);
    assert!(error.message.contains("no-such-host.invalid"), "{error}");
}

// rule: T-5
#[test]
fn refused_credentials_are_tried_once() {
    let server = Server::start(vec![Behaviour::Refuse("16", "who%20are%20you")]);
    let error = refusal(&server);
    assert_eq!(error.kind, ErrorKind::Connect);
    assert!(error.message.contains("who are you"), "{error}");
    server.opened();
    assert!(!server
        .rest()
        .iter()
        .any(|event| matches!(event, ServerEvent::Opened(_) | ServerEvent::HalfClosed)));
}

// rule: T-5
#[test]
fn http_401_is_authentication_failure() {
    let server = Server::start(vec![Behaviour::Http(401)]);
    assert_eq!(refusal(&server).kind, ErrorKind::Connect);
    server.opened();
    assert!(!server
        .rest()
        .iter()
        .any(|event| matches!(event, ServerEvent::Opened(_))));
}

// rule: T-5
#[test]
fn unavailable_authentication_is_retried() {
    let server = Server::start(vec![
        Behaviour::Refuse("14", ""),
        Behaviour::Http(503),
        Behaviour::Lead,
    ]);
    drop(connect(&server));
}

// rule: F-3, F-8, T-1
#[test]
fn invalid_frame_fails_connect() {
    let length = (4 * 1024 * 1024_u32 + 1).to_be_bytes();
    let oversize = [&[0_u8][..], &length].concat();
    for (bytes, expected) in [
        (oversize, "frame limit"),
        (vec![1, 0, 0, 0, 0], "compress"),
        (vec![0, 0, 0, 0, 0], ""),
    ] {
        let server = Server::start(vec![Behaviour::Raw(bytes)]);
        let error = refusal(&server);
        assert!(error.message.contains(expected), "{error}");
        server.opened();
        assert!(matches!(server.next(), ServerEvent::Reset(Reason::CANCEL)));
    }
    let server = Server::start(vec![Behaviour::Http(404)]);
    assert!(refusal(&server).message.contains("404"));
}

// rule: D-6, F-8, E-3
#[test]
fn retry_reuses_reference() {
    for query in ["RESET;", "END;", "COMPRESSED;"] {
        let server = Server::start(vec![Behaviour::Lead]);
        let session =
            Session::connect(&server.origin, None, None, &short_timeouts(), None).unwrap();
        server.opened();
        let execution = session.prepare(query, Default::default(), None).unwrap();
        let error = session.execute(&execution, None).unwrap_err();
        assert_eq!(
            (error.kind, error.reference.as_deref()),
            (ErrorKind::Uncertain, Some(execution.reference()))
        );
        let (mut sent_count, mut opened) = (0, 0);
        drop(session);
        loop {
            match server.next() {
                ServerEvent::Message(_) => sent_count += 1,
                ServerEvent::Opened(_) => opened += 1,
                ServerEvent::HalfClosed => panic!("{query}"),
                // The last event ends either the session or a failed attempt.
                ServerEvent::Reset(_) | ServerEvent::Lost if sent_count >= 2 => break,
                ServerEvent::Reset(_) | ServerEvent::Lost => {}
            }
        }
        assert!(sent_count >= 2 && opened >= 1, "{query}");
    }
}

// rule: T-6
#[test]
fn malformed_frame_is_not_resent() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    server.opened();
    let execution = session
        .prepare("STATUS;", Default::default(), None)
        .unwrap();
    let error = session.execute(&execution, None).unwrap_err();
    assert_eq!(
        (error.kind, error.reference.as_deref()),
        (ErrorKind::Uncertain, Some(execution.reference()))
    );
    assert!(error.message.contains("the frame is malformed%"), "{error}");
    server.command();
    assert!(!server
        .rest()
        .iter()
        .any(|event| matches!(event, ServerEvent::Message(_))));
}

// rule: T-8
#[test]
fn wait_for_silent_server_can_be_abandoned() {
    let server = Server::start(vec![Behaviour::Silent]);
    let cancel = Cancel::new();
    let other = cancel.clone();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            Session::connect(
                &server.origin,
                None,
                None,
                &Options::default(),
                Some(&cancel),
            )
        });
        server.opened();
        other.trigger();
        assert_eq!(
            waiting.join().unwrap().unwrap_err().kind,
            ErrorKind::Cancelled
        );
    });
    assert!(matches!(server.next(), ServerEvent::Reset(Reason::CANCEL)));
}

// rule: T-8, D-4
#[test]
fn deadlines_end_every_wait() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = Origin {
        secure: false,
        host: "127.0.0.1".to_owned(),
        port: listener.local_addr().unwrap().port(),
    };
    let short_deadline = || Cancel::with_deadline(Duration::from_millis(50));
    let error = Session::connect(
        &origin,
        None,
        None,
        &Options::default(),
        Some(&short_deadline()),
    )
    .unwrap_err();
    assert_eq!(error.kind, ErrorKind::Deadline);

    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    let execution = session.prepare("HANG;", Default::default(), None).unwrap();
    let error = session
        .execute(&execution, Some(&short_deadline()))
        .unwrap_err();
    assert_eq!(
        (error.kind, error.reference.as_deref()),
        (ErrorKind::Deadline, Some(execution.reference()))
    );
    assert_eq!(
        session
            .next_event(Some(&short_deadline()))
            .unwrap_err()
            .kind,
        ErrorKind::Deadline
    );
    let next = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    assert_eq!(
        session.execute(&next, None).unwrap().disposition,
        Disposition::Completed
    );
}

#[test]
fn triggered_token_sends_nothing() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    server.opened();
    let execution = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    let (triggered, expired) = (Cancel::new(), Cancel::with_deadline(Duration::ZERO));
    triggered.trigger();
    expired.trigger();
    for (cancel, kind) in [
        (triggered, ErrorKind::Cancelled),
        (expired, ErrorKind::Deadline),
    ] {
        let error = session.execute(&execution, Some(&cancel)).unwrap_err();
        assert_eq!(
            (error.kind, error.reference.as_deref()),
            (kind, Some(execution.reference()))
        );
        assert_eq!(
            session
                .prepare("SHOW X;", Default::default(), Some(&cancel))
                .unwrap_err()
                .kind,
            kind
        );
        assert_eq!(session.next_event(Some(&cancel)).unwrap_err().kind, kind);
        assert_eq!(
            session
                .suggest("", 0, 1, None, Some(&cancel))
                .unwrap_err()
                .kind,
            kind
        );
    }
    assert!(server.rest().is_empty());
    session.execute(&execution, None).unwrap();
}

#[test]
fn trigger_cancels_all_calls() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    let cancel = Cancel::new();
    std::thread::scope(|scope| {
        let calls: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| session.next_event(Some(&cancel)).unwrap_err().kind))
            .collect();
        cancel.trigger();
        for call in calls {
            assert_eq!(call.join().unwrap(), ErrorKind::Cancelled);
        }
    });
}

#[test]
fn foreign_execution_is_rejected() {
    let server = Server::start(vec![Behaviour::Lead]);
    let (owner, other) = (connect(&server), connect(&server));
    let execution = owner.prepare("SHOW X;", Default::default(), None).unwrap();
    let error = other.execute(&execution, None).unwrap_err();
    assert_eq!(
        (error.kind, error.reference.as_deref()),
        (ErrorKind::InvalidArgument, Some(execution.reference()))
    );
}

// rule: C-3
#[test]
fn threads_share_a_session() {
    let server = Server::start(vec![Behaviour::Lead]);
    let session = connect(&server);
    std::thread::scope(|scope| {
        for thread in 1..=4 {
            let session = &session;
            scope.spawn(move || {
                for round in 0..50 {
                    let query = format!("SHOW {};", "y".repeat(thread * 100 + round));
                    let execution = session.prepare(&query, Default::default(), None).unwrap();
                    let outcome = session.execute(&execution, None).unwrap();
                    assert_eq!(outcome.message.len(), query.len());
                    assert_eq!(outcome.reference.as_deref(), Some(execution.reference()));
                }
            });
        }
    });
}
