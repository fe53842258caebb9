//! The order and timing of attempts to connect: T-2, T-5, D-1, D-3.

use std::net::SocketAddr;

use nervix_engine::{Call, CallId, Cause, ConnId, Connection, ErrorKind, Stop};
use nervix_wire::types::{ClientMessage, ClientRequest, CommandRequest};

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const CREATE: &str = "CREATE SCHEMA a (b I64);";

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 1))
}

fn addresses(count: u8) -> Option<Vec<SocketAddr>> {
    Some((1..=count).map(address).collect())
}

fn refused() -> Cause {
    Cause::Unreachable("refused".into())
}

fn status(code: u32, message: &str) -> Cause {
    let message = message.into();
    Cause::Status { code, message }
}

/// Runs a test with candidates that are servers, and with candidates that are addresses of a name.
/// The session is connecting, or reconnecting for a command.
fn with_candidates(count: u8, test: impl Fn(&mut Harness, CallId)) {
    let servers: Vec<_> = (1..=count)
        .map(|number| format!("http://{}", address(number)))
        .collect();
    for seeds in [
        servers.iter().map(String::as_str).collect(),
        vec!["http://a:1"],
    ] {
        for reconnects in [false, true] {
            let mut harness = Harness::new(&seeds);
            harness.names.insert("a", addresses(count));
            let call = if reconnects {
                // The lost candidate is tried last, so lose each in turn.
                harness.call(Call::Connect);
                harness.call(Call::NextClockEvent);
                for number in 1..=count {
                    let conn = next_at(&mut harness, number);
                    harness.greet(conn);
                    harness.advance(2 * SEC);
                    harness.lose(conn);
                }
                harness.execute(CREATE).0
            } else {
                harness.call(Call::Connect)
            };
            while !harness.will_open() {
                harness.advance(harness.next_wakeup().unwrap() - harness.now);
            }
            test(&mut harness, call);
        }
    }
}

/// Returns the next connection, which must be to this address.
fn opened_at(harness: &mut Harness, number: u8) -> ConnId {
    let (conn, _) = harness.opened();
    assert_eq!(harness.watch.conns[&conn].address, Some(address(number)));
    conn
}

/// Like [`opened_at`], but lets time pass until there is a connection.
fn next_at(harness: &mut Harness, number: u8) -> ConnId {
    while !harness.will_open() {
        harness.advance(10 * MS);
    }
    opened_at(harness, number)
}

fn assert_online(harness: &Harness) {
    assert_eq!(harness.engine.connection().0, Connection::Online);
}

// rule: D-3
#[test]
fn failed_candidate_is_followed_at_once() {
    for cause in [refused(), Cause::Lost("closed".into()), status(14, "")] {
        with_candidates(2, |harness, _| {
            let first = opened_at(harness, 1);
            harness.opens_nothing();
            harness.close(first, cause.clone());
            let second = opened_at(harness, 2);
            harness.greet(second);
            assert_online(harness);
        });
    }
}

// rule: D-3, T-8
#[test]
fn silent_candidates_are_staggered_and_any_can_win() {
    for winner in 0..5 {
        with_candidates(5, |harness, _| {
            let conns = [1, 2, 3, 4, 5].map(|number| {
                let conn = opened_at(harness, number);
                harness.advance(SEC - MS);
                harness.opens_nothing();
                harness.advance(MS);
                conn
            });
            harness.greet(conns[winner]);
            assert_online(harness);
            for conn in conns {
                assert_eq!(harness.is_reset(conn), conn != conns[winner]);
            }
            harness.advance(2 * SEC);
            harness.opens_nothing();
        });
    }
}

// rule: T-8
#[test]
fn silent_attempt_times_out() {
    with_candidates(4, |harness, _| {
        harness.advance(10 * SEC);
        let conns = [1, 2, 3, 4].map(|number| opened_at(harness, number));
        let resets = conns.map(|conn| harness.is_reset(conn));
        assert_eq!(resets, [true, false, false, false]);
    });
}

// rule: T-5
#[test]
fn refused_credentials_end_all_attempts() {
    with_candidates(3, |harness, call| {
        harness.advance(SEC);
        let [first, second] = [1, 2].map(|number| opened_at(harness, number));
        harness.close(second, status(16, "wrong"));
        harness.fails(call, ErrorKind::Connect);
        assert!(harness.is_reset(first));
        harness.advance(300 * SEC);
        harness.opens_nothing();
    });
}

// rule: T-5
#[test]
fn silent_candidate_does_not_delay_the_retry_of_another() {
    with_candidates(2, |harness, _| {
        harness.advance(SEC);
        let [silent, second] = [1, 2].map(|number| opened_at(harness, number));
        harness.close(second, status(14, "starting"));
        harness.advance(SEC / 2);
        let second = opened_at(harness, 2);
        harness.greet(second);
        assert_online(harness);
        assert!(harness.is_reset(silent));
    });
}

// rule: D-4
#[test]
fn failure_names_the_last_answer_of_each_candidate() {
    for stops in [false, true] {
        with_candidates(2, |harness, call| {
            let end = harness.now + if stops { 3 * SEC } else { RETRY_TIMEOUT };
            let mut message = "starting";
            while harness.now < end && harness.is_waiting(call) {
                if harness.will_open() {
                    let first = opened_at(harness, 1);
                    harness.close(first, status(14, message));
                    let second = opened_at(harness, 2);
                    harness.close(second, refused());
                    message = "";
                }
                harness.advance(10 * MS);
            }
            harness.stop(call, Stop::Deadline);
            let text = harness.error(call).message;
            for part in ["10.0.0.1", ": is unavailable; ", "10.0.0.2", ": refused"] {
                assert_eq!(text.matches(part).count(), 1, "{text}");
            }
        });
    }
}

// rule: T-2
#[test]
fn stalled_or_empty_lookup_does_not_hide_the_next_server() {
    for (found, delay, text) in [
        (None, SEC, "http://a:1: its name is still being resolved"),
        (addresses(0), 0, "http://a:1: the name has no address"),
    ] {
        let mut harness = Harness::new(&["http://a:1", "http://b:2"]);
        harness.names.insert("a", found);
        let call = harness.call(Call::Connect);
        harness.advance(delay);
        assert_eq!(harness.opened().1, "http://b:2");
        harness.stop(call, Stop::Deadline);
        let error = harness.error(call);
        assert!(error.message.contains(text), "{error}");
    }
}

// rule: D-3
#[test]
fn candidate_that_greets_and_closes_is_tried_last() {
    with_candidates(3, |harness, _| {
        harness.call(Call::NextClockEvent);
        for number in [1, 2, 3, 1] {
            let conn = opened_at(harness, number);
            harness.greet(conn);
            harness.lose(conn);
            while !harness.will_open() {
                harness.advance(10 * MS);
            }
        }
    });
}

// rule: D-3, T-8
#[test]
fn lost_candidate_is_tried_after_all_but_the_failed_ones() {
    for (is_silent, times_out) in [(false, false), (false, true), (true, false)] {
        with_candidates(3, |harness, _| {
            let first = opened_at(harness, 1);
            if !is_silent {
                harness.close(first, refused());
            }
            let second = next_at(harness, 2);
            harness.greet(second);
            for (id, request) in harness.all_sent(second).into_iter().map(command_of) {
                harness.reply(second, id, completed(&request.execution_reference));
            }
            let (call, _, reference) = harness.execute(CREATE);
            harness.complete(second, call, &reference);
            harness.execute(CREATE);
            // An earlier loss and a timeout together count as a failure.
            let was_lost = harness.engine.counts().connections_lost > 0;
            match times_out {
                true => harness.advance(REQUEST_TIMEOUT),
                false => harness.lose(second),
            }
            for number in if times_out && was_lost {
                [3, 1, 2]
            } else {
                [3, 2, 1]
            } {
                let conn = next_at(harness, number);
                harness.close(conn, refused());
            }
        });
    }
}

fn command_of(message: ClientMessage) -> (u64, CommandRequest) {
    match message.request {
        ClientRequest::CommandRequest(command) => (message.request_id, command),
        other => panic!("{other:?}"),
    }
}

// rule: D-3, T-8
#[test]
fn candidate_that_never_answers_does_not_hide_one_that_failed() {
    let mut harness = Harness::new(&["http://10.0.0.1:1", "http://10.0.0.2:1"]);
    harness.call(Call::Connect);
    let first = opened_at(&mut harness, 1);
    harness.close(first, refused());
    harness.execute(CREATE);
    for number in [2, 2, 1] {
        let conn = next_at(&mut harness, number);
        harness.greet(conn);
    }
}

// rule: D-1, T-2
#[test]
fn redirect_tries_only_the_addresses_of_the_leader() {
    let mut harness = Harness::new(&["http://a:1", "http://c:1"]);
    harness.names.insert("b", addresses(3));
    let conn = harness.connect();
    let (_, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    let leader = endpoints("b", Some("http://b:1"));
    harness.reply(conn, id, redirect(&reference, Some(leader)));
    let first = opened_at(&mut harness, 1);
    harness.close(first, refused());
    harness.advance(2 * SEC);
    let [silent, third] = [2, 3].map(|number| opened_at(&mut harness, number));
    harness.opens_nothing();
    harness.sends_nothing(conn);
    harness.greet(third);
    assert!(harness.is_reset(silent));
    assert_eq!(harness.watch.conns[&third].origin, "http://b:1");
    harness.expect_command(third);
}
