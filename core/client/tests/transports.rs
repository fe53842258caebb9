//! Recovery from transport failures and from HTTP/2 and gRPC violations, without hangs, unsafe
//! resends or leaks.
//!
//! The tests run serially because they count the process's threads and descriptors.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)]
mod peer;
#[allow(dead_code)]
mod server;

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nervix_client::{Credentials, Options, Session};
use nervix_engine::{Disposition, Error, ErrorKind, Origin};
use nervix_wire::types::ClientRequest;
use peer::*;

/// A named server script.
type Named = (&'static str, fn(&mut Conn));

static SERIAL: Mutex<()> = Mutex::new(());

/// Serializes the tests and checks for leaks on drop.
struct LeakGuard {
    _lock: MutexGuard<'static, ()>,
    before: (usize, usize),
}

/// The shared worker threads.
const CLIENT_THREADS: usize = 2;

/// Counts open descriptors and client threads.
fn count_resources() -> (usize, usize) {
    let files = std::fs::read_dir("/proc/self/fd").unwrap().count();
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let threads = tasks.filter(|task| {
        let name = task.as_ref().unwrap().path().join("comm");
        std::fs::read_to_string(name).is_ok_and(|name| name.starts_with("nervix-client"))
    });
    (files, threads.count())
}

impl LeakGuard {
    fn begin() -> Self {
        let lock = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        nervix_client::start().unwrap();
        // A thread's name is set only once it runs.
        let started = Instant::now();
        while count_resources().1 < CLIENT_THREADS {
            assert!(started.elapsed() < TIMEOUT, "the client does not start");
            std::thread::sleep(Duration::from_millis(1));
        }
        Self {
            _lock: lock,
            before: count_resources(),
        }
    }
}

impl Drop for LeakGuard {
    fn drop(&mut self) {
        let started = Instant::now();
        while !std::thread::panicking() && count_resources() != self.before {
            let (now, before) = (count_resources(), self.before);
            let timed_out = started.elapsed() > TIMEOUT;
            assert!(
                !timed_out,
                "(descriptors, threads) are {now:?} instead of {before:?}"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// Returns the resident set size in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: usize = statm.split(' ').nth(1).unwrap().parse().unwrap();
    pages * 4096
}

fn credentials() -> Credentials {
    Credentials {
        username: "ada".to_owned(),
        password: "hunter2".to_owned(),
    }
}

fn open(origin: &Origin, options: &Options) -> Result<Session, Error> {
    let opened = Session::connect(origin, Some("d"), Some(&credentials()), options, None);
    opened.inspect_err(assert_clean_message)
}

fn connect(origin: &Origin) -> Result<Session, Error> {
    open(origin, &Options::default())
}

/// Asserts that an error is one line without credentials.
fn assert_clean_message(error: &Error) {
    let secret = error.message.contains("hunter2") || error.message.contains("YWRhOmh1bnRlcjI");
    assert!(!secret && !error.message.contains('\n'), "{error}");
}

/// Runs cases in parallel, since they mostly wait.
fn for_each_case<T: Sync>(cases: &[T], run: impl Fn(&T) + Sync) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                while let Some(case) = cases.get(next.fetch_add(1, Ordering::SeqCst)) {
                    run(case);
                }
            });
        }
    });
}

/// Asserts that the session can still run a command.
fn assert_usable(session: &Session, name: &str) {
    let execution = session
        .prepare("SHOW X;", Default::default(), None)
        .unwrap();
    let outcome = session.execute(&execution, None);
    let outcome = outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(outcome.disposition, Disposition::Completed, "{name}");
}

/// The expected effect of a fault on an open session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The session is unaffected.
    Continues,
    /// The session reconnects and resends the command (D-5, D-6).
    Lost,
    /// The connection is lost, and the command is not resent automatically (T-6).
    LostWithoutResend,
    /// The session is refused (T-5).
    Refused,
}

/// Injects a fault while a command and a completion request are in flight, then serves normally.
fn in_session(name: &str, end: End, fault: impl Fn(&mut Conn) + Send + Sync + 'static) {
    let peer = Peer::once(move |conn| {
        if !conn.open() {
            return;
        }
        let waiting: Vec<_> = (0..2).map_while(|_| conn.next()).collect();
        fault(conn);
        for received in &waiting {
            conn.answer(received);
        }
        conn.serve();
    });
    let options = Options {
        request_timeout: TIMEOUT,
        ..Options::default()
    };
    let session = open(&peer.origin, &options).unwrap();
    let execution = session
        .prepare("CREATE X;", Default::default(), None)
        .unwrap();
    let (outcome, page) = std::thread::scope(|scope| {
        let page = scope.spawn(|| session.suggest("", 0, 1, None, None));
        let outcome = session.execute(&execution, None);
        (outcome, page.join().unwrap())
    });
    let reference = execution.reference().to_owned();
    let expected_commands = |times: usize| -> Vec<(usize, String)> {
        (0..times)
            .map(|number| (number, reference.clone()))
            .collect()
    };
    if end == End::Continues {
        page.unwrap_or_else(|error| panic!("{name}: {error}"));
    } else {
        let error = page.expect_err(name);
        assert_clean_message(&error);
        assert_eq!(error.kind, ErrorKind::Transport, "{name}: {error}");
    }
    match end {
        End::Continues | End::Lost => {
            let outcome = outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(outcome.disposition, Disposition::Completed, "{name}");
        }
        End::LostWithoutResend | End::Refused => {
            let error = outcome.expect_err(name);
            assert_clean_message(&error);
            assert_eq!(error.kind, ErrorKind::Uncertain, "{name}: {error}");
            assert_eq!(error.reference.as_ref(), Some(&reference), "{name}");
            assert_eq!(peer.commands(), expected_commands(1), "{name}");
        }
    }
    if end == End::Refused {
        let next = session
            .prepare("SHOW X;", Default::default(), None)
            .unwrap();
        let error = session.execute(&next, None).expect_err(name);
        assert_eq!(error.kind, ErrorKind::Connect, "{name}: {error}");
        let error = session.suggest("", 0, 1, None, None).expect_err(name);
        assert_eq!(error.kind, ErrorKind::Closed, "{name}: {error}");
        assert_eq!(peer.connections(), 1, "{name}");
        return;
    }
    // Running the execution again always recovers its outcome.
    let retry_result = session.execute(&execution, None);
    assert!(retry_result.is_ok(), "{name}: {retry_result:?}");
    let times = if end == End::Continues { 1 } else { 2 };
    assert_eq!(peer.commands(), expected_commands(times), "{name}");
    assert_usable(&session, name);
    assert_eq!(peer.connections(), times, "{name}");
}

/// The expected effect of a fault while connecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    Opens,
    /// The next server is tried, if there is one.
    Fails,
    /// The server is tried again.
    Retries,
    /// Connecting fails without trying other servers.
    Refused,
}

/// Injects a fault in place of the first connection's response.
fn at_start(name: &str, start: Start, fault: impl Fn(&mut Conn) + Send + Sync + Clone + 'static) {
    let script = move |conn: &mut Conn| {
        if conn.greet() && conn.request() {
            fault(conn);
            conn.lead();
            conn.serve();
        }
    };
    let peer = Peer::once(script.clone());
    let other = Peer::once(|conn| {
        if conn.open() {
            conn.serve();
        }
    });
    let attempts = match (connect(&peer.origin), start) {
        (Ok(session), Start::Opens | Start::Retries) => {
            assert_usable(&session, name);
            if start == Start::Retries {
                2
            } else {
                1
            }
        }
        (Err(error), Start::Fails | Start::Refused) => {
            assert_eq!(error.kind, ErrorKind::Connect, "{name}: {error}");
            let names_origin = error.message.contains(&peer.origin.to_string());
            assert!(names_origin, "{name}: {error}");
            1
        }
        (other, _) => panic!("{name}: {other:?}"),
    };
    assert_eq!(peer.connections(), attempts, "{name}");
    // A new session to the same server still works.
    assert_usable(&connect(&peer.origin).unwrap(), name);
    drop(peer);

    let peer = Peer::once(script);
    let options = Options {
        seeds: vec![other.origin.clone()],
        ..Options::default()
    };
    let session = open(&peer.origin, &options);
    match start {
        Start::Refused => {
            assert!(session.is_err(), "{name}");
            assert_eq!(other.connections(), 0, "{name}");
        }
        Start::Opens => assert_eq!(other.connections(), 0, "{name}"),
        // An unavailable server is retried only after the others.
        Start::Fails | Start::Retries => {
            assert_usable(&session.unwrap(), name);
            assert_eq!((peer.connections(), other.connections()), (1, 1), "{name}");
        }
    }
}

// ---- statuses

/// All gRPC status codes, plus unknown and malformed ones.
const STATUSES: [&str; 22] = [
    "0",
    "1",
    "2",
    "3",
    "4",
    "5",
    "6",
    "7",
    "8",
    "9",
    "10",
    "11",
    "12",
    "13",
    "14",
    "15",
    "16",
    "17",
    "4294967295",
    "99999999999",
    "-1",
    "what",
];

// rule: T-5, T-6, D-6, E-3, C-4
#[test]
fn grpc_status_during_session() {
    let _guard = LeakGuard::begin();
    for_each_case(&STATUSES, |&status| {
        let end = match status {
            "11" | "13" => End::LostWithoutResend,
            "16" => End::Refused,
            _ => End::Lost,
        };
        in_session(&format!("grpc-status {status}"), end, move |conn| {
            let fields = [("grpc-status", status), ("grpc-message", "a%0Ab%zz")];
            conn.send(&trailers(&fields));
        });
    });
}

// rule: T-5, D-4
#[test]
fn grpc_status_during_connect() {
    let _guard = LeakGuard::begin();
    for_each_case(&STATUSES, |&status| {
        let start = match status {
            "14" => Start::Retries,
            "16" => Start::Refused,
            _ => Start::Fails,
        };
        // A trailers-only response.
        at_start(&format!("{status} in headers"), start, move |conn| {
            let fields = [
                (":status", "200"),
                ("content-type", "application/grpc"),
                ("grpc-status", status),
            ];
            conn.send(&trailers(&fields));
        });
        // Headers, then trailers, with no messages.
        at_start(&format!("{status} in trailers"), start, move |conn| {
            conn.send(&answer_headers());
            conn.send(&trailers(&[("grpc-status", status)]));
        });
    });
}

// rule: C-4, D-6, F-8
#[test]
fn missing_status_loses_session() {
    let _guard = LeakGuard::begin();
    let ends: [Named; 4] = [
        ("END_STREAM on data", |conn| {
            conn.send(&frame(DATA, END_STREAM, STREAM, &[]))
        }),
        ("trailers without it", |conn| {
            conn.send(&trailers(&[("x-other", "1")]))
        }),
        ("no trailers", |conn| conn.send(&trailers(&[]))),
        ("END_STREAM inside a message", |conn| {
            conn.send(&frame(DATA, END_STREAM, STREAM, &[0, 0, 0, 0, 9, 1]))
        }),
    ];
    for (name, fault) in ends {
        in_session(name, End::Lost, fault);
        at_start(name, Start::Fails, move |conn| {
            conn.send(&answer_headers());
            fault(conn);
        });
    }
}

// rule: F-8, T-6
#[test]
fn status_inside_message_is_violation() {
    let _guard = LeakGuard::begin();
    // Between messages, status 13 would mean that the server rejected a frame.
    at_start("a message that never ends", Start::Fails, |conn| {
        conn.send(&answer_headers());
        conn.send(&frame(DATA, 0, STREAM, &[0, 0, 0, 0, 9, 1]));
        conn.send(&trailers(&[("grpc-status", "13")]));
    });
}

// rule: T-1, T-5
#[test]
fn http_status_during_connect() {
    let _guard = LeakGuard::begin();
    let statuses = [
        "200", "204", "301", "302", "307", "400", "401", "403", "404", "405", "408", "413", "415",
        "418", "429", "431", "500", "501", "502", "503", "504", "505", "599",
    ];
    for_each_case(&statuses, |&status| {
        let start = match status {
            "401" => Start::Refused,
            "429" | "502" | "503" | "504" => Start::Retries,
            _ => Start::Fails,
        };
        at_start(&format!("HTTP {status}"), start, move |conn| {
            let fields = fields(&[(":status", status), ("content-type", "text/html")]);
            conn.send(&frame(HEADERS, END_HEADERS, STREAM, &fields));
            conn.send(&frame(DATA, END_STREAM, STREAM, b"<html>no</html>"));
        });
    });
    // The gRPC status takes precedence.
    for (http, grpc, start) in [
        ("503", "16", Start::Refused),
        ("400", "14", Start::Retries),
        ("401", "5", Start::Fails),
    ] {
        at_start(&format!("HTTP {http} and {grpc}"), start, move |conn| {
            conn.send(&trailers(&[(":status", http), ("grpc-status", grpc)]));
        });
    }
}

// rule: D-5, D-6, T-5, T-6
#[test]
fn refused_reconnect_is_retried() {
    let _guard = LeakGuard::begin();
    for_each_case(&["1", "8", "11", "13", "14"], |&status| {
        let peer = Peer::start(move |conn| {
            if !conn.greet() || !conn.request() {
                return;
            }
            match conn.number {
                0 => {
                    conn.lead();
                    conn.next();
                }
                1 => {
                    let head = [(":status", "200"), ("grpc-status", status)];
                    conn.send(&trailers(&head));
                    conn.serve();
                }
                _ => {
                    conn.lead();
                    conn.serve();
                }
            }
        });
        let session = connect(&peer.origin).unwrap();
        let execution = session
            .prepare("CREATE X;", Default::default(), None)
            .unwrap();
        let outcome = session.execute(&execution, None);
        assert!(outcome.is_ok(), "{status}: {outcome:?}");
        let reference = execution.reference();
        // The refused call carried no frames, so the command is resent.
        let commands = peer.commands();
        let expected_commands = [(0, reference.to_owned()), (2, reference.to_owned())];
        assert_eq!(commands, expected_commands, "{status}");
    });
}

// ---- resets and GOAWAY

const NO_STREAM: u32 = 0;
const ANY_STREAM: u32 = 0x7fff_ffff;

/// All HTTP/2 error codes, plus two unknown ones.
const CODES: [u32; 16] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, u32::MAX];

// rule: D-6, E-3, T-6
#[test]
fn reset_loses_session() {
    let _guard = LeakGuard::begin();
    for_each_case(&CODES, |&code| {
        in_session(&format!("reset {code}"), End::Lost, move |conn| {
            conn.send(&reset(code))
        });
        at_start(&format!("reset {code}"), Start::Fails, move |conn| {
            conn.send(&reset(code))
        });
    });
}

// rule: D-6, E-3, T-6
#[test]
fn goaway_excluding_stream_loses_session() {
    let _guard = LeakGuard::begin();
    for_each_case(&CODES, |&code| {
        in_session(&format!("goaway {code}"), End::Lost, move |conn| {
            conn.send(&go_away(NO_STREAM, code))
        });
        at_start(&format!("goaway {code}"), Start::Fails, move |conn| {
            conn.send(&go_away(NO_STREAM, code))
        });
    });
}

// rule: C-4, D-6, E-3
#[test]
fn goaway_including_stream_keeps_session() {
    let _guard = LeakGuard::begin();
    for_each_case(&CODES, |&code| {
        let last = if code % 2 == 0 { STREAM } else { ANY_STREAM };
        in_session(&format!("goaway {code}"), End::Continues, move |conn| {
            conn.send(&go_away(last, code))
        });
        in_session(
            &format!("goaway {code} and close"),
            End::Lost,
            move |conn| {
                conn.send(&go_away(last, code));
                conn.half_close();
            },
        );
    });
    in_session("two of them", End::Lost, |conn| {
        conn.send(&go_away(ANY_STREAM, 0));
        conn.send(&go_away(NO_STREAM, 0));
    });
    at_start("before the answer", Start::Opens, |conn| {
        conn.send(&go_away(STREAM, 0))
    });
}

// rule: D-6, E-3
#[test]
fn closed_connection_loses_session() {
    let _guard = LeakGuard::begin();
    in_session("close", End::Lost, Conn::half_close);
    in_session("close inside a frame", End::Lost, |conn| {
        conn.send(&frame(DATA, 0, STREAM, &[0; 64])[..20]);
        conn.half_close();
    });
    at_start("close", Start::Fails, Conn::half_close);
}

// ---- protocol violations

fn repeat_bytes(bytes: &[u8], times: usize) -> Vec<u8> {
    bytes.repeat(times)
}

/// Frames that violate HTTP/2 at any point.
fn invalid_frames() -> Vec<(&'static str, Vec<u8>)> {
    let status = fields(&[(":status", "200")]);
    let promise = [&2_u32.to_be_bytes()[..], &status].concat();
    vec![
        ("no frames", b"\r\n\r\nHTTP/1.1 200 OK\r\n\r\n".repeat(10)),
        ("ones", vec![0xff; 64]),
        (
            "a giant frame",
            [&[0xff; 3][..], &[0; 6], &[0; 4096]].concat(),
        ),
        (
            "a frame above our limit",
            frame(DATA, 0, STREAM, &vec![0; (256 << 10) + 1]),
        ),
        ("data on stream 0", frame(DATA, 0, 0, &[0; 5])),
        ("data on an idle stream", frame(DATA, 0, 99, &[0; 5])),
        ("data on a stream of the server", frame(DATA, 0, 2, &[0; 5])),
        (
            "padding above the frame",
            frame(DATA, PADDED, STREAM, &[200, 1, 2]),
        ),
        ("no room for the padding", frame(DATA, PADDED, STREAM, &[])),
        (
            "headers on stream 0",
            frame(HEADERS, END_HEADERS, 0, &status),
        ),
        (
            "headers on a stream of the server",
            frame(HEADERS, END_HEADERS, 2, &status),
        ),
        (
            "headers of an unknown index",
            frame(HEADERS, END_HEADERS, STREAM, &[0xff, 0xff, 0xff, 0x7f]),
        ),
        (
            "headers with index 0",
            frame(HEADERS, END_HEADERS, STREAM, &[0x80]),
        ),
        (
            "headers cut short",
            frame(HEADERS, END_HEADERS, STREAM, &[0, 10, b'a']),
        ),
        (
            "headers with an unterminated integer",
            frame(HEADERS, END_HEADERS, STREAM, &[0xff; 40]),
        ),
        (
            "headers that another frame interrupts",
            [
                frame(HEADERS, 0, STREAM, &status),
                frame(PING, 0, 0, &[0; 8]),
            ]
            .concat(),
        ),
        (
            "continuation without headers",
            frame(CONTINUATION, END_HEADERS, STREAM, &status),
        ),
        (
            "priority of a wrong length",
            frame(PRIORITY, 0, STREAM, &[0; 4]),
        ),
        ("reset on stream 0", frame(RST_STREAM, 0, 0, &[0; 4])),
        ("reset of an idle stream", frame(RST_STREAM, 0, 99, &[0; 4])),
        (
            "reset of a wrong length",
            frame(RST_STREAM, 0, STREAM, &[0; 3]),
        ),
        ("settings on a stream", frame(SETTINGS, 0, STREAM, &[])),
        ("settings of a wrong length", frame(SETTINGS, 0, 0, &[0; 5])),
        (
            "an acknowledgement with settings",
            frame(SETTINGS, ACK, 0, &[0; 6]),
        ),
        (
            "a window above its limit in settings",
            settings(&[(4, 0x8000_0000)]),
        ),
        ("a maximum frame size of 0", settings(&[(5, 0)])),
        (
            "a largest frame above its limit",
            settings(&[(5, 0x0100_0000)]),
        ),
        ("an invalid ENABLE_PUSH", settings(&[(2, 2)])),
        (
            "a promise",
            frame(PUSH_PROMISE, END_HEADERS, STREAM, &promise),
        ),
        ("ping of a wrong length", frame(PING, 0, 0, &[0; 7])),
        ("ping on a stream", frame(PING, 0, STREAM, &[0; 8])),
        ("goaway of a wrong length", frame(GOAWAY, 0, 0, &[0; 7])),
        ("goaway on a stream", frame(GOAWAY, 0, STREAM, &[0; 8])),
        ("a window that grows by 0", window_update(0, 0)),
        (
            "a window of the stream that grows by 0",
            window_update(STREAM, 0),
        ),
        (
            "a window above its limit",
            repeat_bytes(&window_update(0, 0x7fff_ffff), 2),
        ),
        (
            "a window of the stream above its limit",
            repeat_bytes(&window_update(STREAM, 0x7fff_ffff), 2),
        ),
        (
            "a window of a wrong length",
            frame(WINDOW_UPDATE, 0, 0, &[0; 3]),
        ),
        ("a window of an idle stream", window_update(99, 1)),
    ]
}

// rule: D-6, F-8, E-3
#[test]
fn http2_violation_loses_session() {
    let _guard = LeakGuard::begin();
    for_each_case(&invalid_frames(), |(name, bytes)| {
        let (early_bytes, late_bytes) = (bytes.clone(), bytes.clone());
        in_session(name, End::Lost, move |conn| conn.send(&late_bytes));
        at_start(name, Start::Fails, move |conn| conn.send(&early_bytes));
    });
    // Invalid only after the response headers.
    let second = fields(&[(":status", "200")]);
    for (name, bytes) in [
        (
            "a second answer",
            frame(HEADERS, END_HEADERS, STREAM, &second),
        ),
        (
            "trailers with a status of HTTP",
            trailers(&[(":status", "200"), ("grpc-status", "0")]),
        ),
        (
            "trailers without an end",
            frame(HEADERS, END_HEADERS, STREAM, &fields(&[("a", "b")])),
        ),
        ("names in capitals", trailers(&[("Grpc-Status", "13")])),
        ("an empty header name", trailers(&[("", "x")])),
    ] {
        in_session(name, End::Lost, move |conn| conn.send(&bytes));
    }
    // Invalid only before them.
    for (name, bytes) in [
        ("data before the answer", frame(DATA, 0, STREAM, &[0; 5])),
        (
            "an answer without a status",
            frame(HEADERS, END_HEADERS, STREAM, &fields(&[("a", "b")])),
        ),
        (
            "an answer of a wrong status",
            frame(HEADERS, END_HEADERS, STREAM, &fields(&[(":status", "20x")])),
        ),
        (
            "an answer to a request",
            frame(
                HEADERS,
                END_HEADERS,
                STREAM,
                &fields(&[(":method", "GET"), (":path", "/")]),
            ),
        ),
        ("an answer that is too long", {
            let long_text = "x".repeat(120);
            let large_headers = vec![("x-much", long_text.as_str()); 700];
            let block = fields(
                &[
                    &[(":status", "200"), ("content-type", "application/grpc")],
                    &large_headers[..],
                ]
                .concat(),
            );
            let mut bytes = frame(HEADERS, 0, STREAM, &block[..16384]);
            for (index, piece) in block[16384..].chunks(16384).enumerate() {
                let last = 16384 * (index + 1) + piece.len() == block.len();
                bytes.extend(frame(
                    CONTINUATION,
                    if last { END_HEADERS } else { 0 },
                    STREAM,
                    piece,
                ));
            }
            bytes
        }),
    ] {
        at_start(name, Start::Fails, move |conn| conn.send(&bytes));
    }
}

// rule: C-4, F-2
#[test]
fn unusual_valid_frames_are_tolerated() {
    let _guard = LeakGuard::begin();
    for (name, bytes) in [
        ("a frame of an unknown kind", frame(0xfa, 0xff, 0, &[1; 99])),
        (
            "the same on the stream",
            frame(0xfa, 0xff, STREAM, &[1; 99]),
        ),
        ("an unknown setting", settings(&[(0xfafa, 7)])),
        ("an answer to no ping", frame(PING, ACK, 0, &[9; 8])),
        ("a priority", frame(PRIORITY, 0, STREAM, &[0, 0, 0, 3, 1])),
        (
            "empty DATA frames",
            repeat_bytes(&frame(DATA, 0, STREAM, &[]), 3),
        ),
        ("padding alone", frame(DATA, PADDED, STREAM, &[3, 0, 0, 0])),
        ("a large window", window_update(0, 1 << 30)),
        ("small frames", settings(&[(5, 16384)])),
    ] {
        in_session(name, End::Continues, move |conn| conn.send(&bytes));
    }
    at_start("an informational response", Start::Opens, |conn| {
        let early_hints = fields(&[(":status", "103"), ("link", "</style.css>")]);
        conn.send(&frame(HEADERS, END_HEADERS, STREAM, &early_hints));
    });
}

// ---- floods

/// The maximum memory growth during a flood, in bytes.
const FLOOD_BOUND: usize = 48 << 20;

// rule: C-7, T-8
#[test]
fn harmless_flood_uses_bounded_memory() {
    let _guard = LeakGuard::begin();
    let before = resident();
    let floods: [(&str, Vec<u8>, usize); 4] = [
        (
            "pings",
            repeat_bytes(&frame(PING, 0, 0, &[7; 8]), 1000),
            1000,
        ),
        ("settings", repeat_bytes(&settings(&[]), 100), 100),
        (
            "frames of an unknown kind",
            repeat_bytes(&frame(0xfa, 0, 0, &[1; 64]), 1000),
            0,
        ),
        (
            "priorities",
            repeat_bytes(&frame(PRIORITY, 0, STREAM, &[0, 0, 0, 3, 1]), 1000),
            0,
        ),
    ];
    for (name, bytes, answers) in floods {
        in_session(name, End::Continues, move |conn| {
            for _ in 0..100 {
                conn.send(&bytes);
                assert!(conn.wait_for_acks(answers));
            }
        });
        let growth = resident().saturating_sub(before);
        assert!(growth < FLOOD_BOUND, "{name}: {growth} bytes");
    }
}

// rule: C-7, D-6, T-8
#[test]
fn abusive_flood_disconnects_with_bounded_memory() {
    let _guard = LeakGuard::begin();
    let before = resident();
    for size in [0, 1, 16384] {
        for started in [false, true] {
            let name = format!("continuations of {size} bytes, {started}");
            let fault = move |conn: &mut Conn| {
                conn.send(&frame(HEADERS, 0, STREAM, &[]));
                let piece = repeat_bytes(&frame(CONTINUATION, 0, STREAM, &vec![0; size]), 10);
                // The client disconnects early.
                while conn.try_send(&piece) {}
            };
            if started {
                in_session(&name, End::Lost, fault);
            } else {
                at_start(&name, Start::Fails, fault);
            }
        }
    }
    // Empty DATA frames bypass flow control.
    in_session("empty DATA frames", End::Lost, |conn| {
        let empty = repeat_bytes(&frame(DATA, 0, STREAM, &[]), 1000);
        while conn.try_send(&empty) {}
    });
    at_start("endless informational responses", Start::Fails, |conn| {
        let early_hints = fields(&[(":status", "103"), ("link", "</style.css>")]);
        let early_hints = repeat_bytes(&frame(HEADERS, END_HEADERS, STREAM, &early_hints), 100);
        while conn.try_send(&early_hints) {}
    });
    let growth = resident().saturating_sub(before);
    assert!(growth < FLOOD_BOUND, "{growth} bytes");
}

// ---- silence

/// Returns a short request timeout, extended for large commands to tolerate a busy machine.
fn short_timeouts(query: &str) -> Options {
    let millis = if query.len() > 1000 { 3000 } else { 300 };
    Options {
        request_timeout: Duration::from_millis(millis),
        ..Options::default()
    }
}

/// Checks that a stalled connection is replaced after the request timeout.
fn check_stall(
    name: &str,
    query: &str,
    stop: impl Fn(&mut Conn, &AtomicBool) + Send + Sync + 'static,
) {
    let finished = Arc::new(AtomicBool::new(false));
    let until = finished.clone();
    let peer = Peer::once(move |conn| stop(conn, &until));
    let session = open(&peer.origin, &short_timeouts(query)).unwrap();
    let execution = session.prepare(query, Default::default(), None).unwrap();
    let outcome = session.execute(&execution, None);
    let outcome = outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(outcome.disposition, Disposition::Completed, "{name}");
    let last = peer.commands().pop();
    assert_eq!(last, Some((1, execution.reference().to_owned())), "{name}");
    finished.store(true, Ordering::SeqCst);
    assert_usable(&session, name);
    assert_eq!(peer.connections(), 2, "{name}");
}

// rule: T-8, D-4, D-6, E-3
#[test]
fn stalled_server_is_replaced() {
    let _guard = LeakGuard::begin();
    let long_query = format!("CREATE {};", "x".repeat(3 << 20));
    check_stall("answering", "CREATE X;", |conn, _| {
        if conn.open() {
            while conn.next().is_some() {}
        }
    });
    check_stall("reading", &long_query, |conn, until| {
        if conn.open() {
            conn.stall(until);
        }
    });
    check_stall("reading, with no room left", &long_query, |conn, until| {
        if conn.greet_with(&settings(&[(4, 0)])) && conn.request() {
            conn.lead();
            conn.stall(until);
        }
    });
    check_stall("opening its window", "CREATE X;", |conn, _| {
        if conn.greet_with(&settings(&[(4, 0)])) && conn.request() {
            conn.lead();
            // The command cannot be sent, so it must not count as sent.
            assert!(conn.next().is_none());
        }
    });
    check_stall("in the middle of a frame", "CREATE X;", |conn, _| {
        if conn.open() && conn.next().is_some() {
            conn.send(&frame(DATA, 0, STREAM, &[0; 64])[..20]);
            conn.drain();
        }
    });
    check_stall("reading, and pings without end", "CREATE X;", |conn, _| {
        if conn.open() && conn.next().is_some() {
            let pings = repeat_bytes(&frame(PING, 0, 0, &[7; 8]), 1000);
            while conn.try_send(&pings) {}
        }
    });
}

// rule: X-7, T-8
#[test]
fn drop_does_not_wait_for_stalled_server() {
    let _guard = LeakGuard::begin();
    let finished = Arc::new(AtomicBool::new(false));
    let until = finished.clone();
    let peer = Peer::start(move |conn| {
        if conn.open() {
            conn.stall(&until);
        }
    });
    let session = connect(&peer.origin).unwrap();
    let query = format!("CREATE {};", "x".repeat(3 << 20));
    let execution = session.prepare(&query, Default::default(), None).unwrap();
    let deadline = nervix_client::Cancel::with_deadline(Duration::from_millis(50));
    let error = session.execute(&execution, Some(&deadline)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Deadline);
    assert!(error.message.contains("may have happened"), "{error}");
    let started = Instant::now();
    drop((execution, session));
    // A generous bound: dropping does not block.
    assert!(started.elapsed() < Duration::from_secs(2));
    // The socket closes even though the server is still not reading.
    let descriptors = _guard.before.0;
    while count_resources().0 > descriptors + 2 {
        assert!(started.elapsed() < TIMEOUT, "{:?}", count_resources());
        std::thread::sleep(Duration::from_millis(5));
    }
    finished.store(true, Ordering::SeqCst);
}

// rule: T-8, D-4
#[test]
fn missing_leader_announcement_times_out() {
    let _guard = LeakGuard::begin();
    let silences: [Named; 6] = [
        ("nothing", Conn::drain),
        ("settings", |conn| {
            conn.greet();
            conn.drain();
        }),
        ("no room for a stream", |conn| {
            conn.greet_with(&settings(&[(3, 0)]));
            assert!(conn.next().is_none());
        }),
        ("headers", |conn| {
            if conn.greet() && conn.request() {
                conn.send(&answer_headers());
                conn.drain();
            }
        }),
        ("half a frame", |conn| {
            if conn.greet() && conn.request() {
                conn.send(&answer_headers());
                conn.send(&frame(DATA, 0, STREAM, &[0, 0, 0, 0, 99, 1, 2, 3]));
                conn.drain();
            }
        }),
        ("pings", |conn| {
            if conn.greet() && conn.request() {
                while conn.try_send(&frame(PING, 0, 0, &[7; 8])) && conn.wait_for_acks(1) {}
            }
        }),
    ];
    std::thread::scope(|scope| {
        for (name, silence) in silences {
            scope.spawn(move || {
                let peer = Peer::once(silence);
                let error = connect(&peer.origin).expect_err(name);
                assert_eq!(error.kind, ErrorKind::Connect, "{name}: {error}");
                assert!(error.message.contains("10 s"), "{name}: {error}");
                assert_eq!(peer.connections(), 1, "{name}");
                assert_usable(&connect(&peer.origin).unwrap(), name);
            });
        }
    });
}

// rule: D-3, D-5, T-8
#[test]
fn closed_port_fails_over() {
    let _guard = LeakGuard::begin();
    let port = {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.local_addr().unwrap().port()
    };
    let closed = Origin {
        secure: false,
        host: "127.0.0.1".to_owned(),
        port,
    };
    let error = connect(&closed).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Connect);
    assert!(error.message.contains(&port.to_string()), "{error}");
    let peer = Peer::once(|conn| {
        if conn.open() {
            while let Some(received) = conn.next() {
                if matches!(received.request, ClientRequest::CommandRequest(_)) {
                    return;
                }
            }
        }
    });
    let options = Options {
        seeds: vec![peer.origin.clone()],
        ..Options::default()
    };
    let session = open(&closed, &options).unwrap();
    assert_usable(&session, "the seed");
    assert_eq!(peer.connections(), 2);
}
