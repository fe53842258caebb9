//! Connecting, redirects and connection loss: D-1 to D-6, T-2, T-5, T-6, T-8.

use nervix_engine::{
    Call, CallResult, Cause, ClockEventKind, Connection, ErrorKind, EventKind, Role, Stop,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const CREATE: &str = "CREATE SCHEMA a (b I64);";

fn connection_refused() -> Cause {
    Cause::Unreachable("connection refused".into())
}

fn status(code: u32) -> Cause {
    Cause::Status {
        code,
        message: "told so".into(),
    }
}

// rule: D-3
#[test]
fn connecting_tries_each_seed_once_in_order() {
    let mut harness = Harness::new(&["http://a:1", "http://b:2", "http://c:3"]);
    let call = harness.call(Call::Connect);
    for origin in ["http://a:1", "http://b:2", "http://c:3"] {
        assert!(harness.is_waiting(call));
        let (conn, dialed_origin) = harness.opened();
        assert_eq!(dialed_origin, origin);
        harness.close(conn, connection_refused());
    }
    let error = harness.fails(call, ErrorKind::Connect);
    assert!(error.message.contains("connection refused"), "{error}");
    harness.opens_nothing();
}

// rule: SM-1
#[test]
fn connect_completes_on_leadership_message() {
    let mut harness = Harness::new(&["http://a:1"]);
    let call = harness.call(Call::Connect);
    let (conn, _) = harness.opened();
    harness.advance(SEC);
    assert!(harness.is_waiting(call));
    harness.frame(conn, leadership(Leadership::LeaderUnknown));
    assert!(matches!(harness.result(call), Ok(CallResult::Connected)));
    harness.frame(
        conn,
        nervix_wire::encode_server(&domains(&["d", "e"])).unwrap(),
    );
    assert!(!harness.is_reset(conn));
}

// rule: T-8, D-4
#[test]
fn silent_server_times_out() {
    let mut harness = Harness::new(&["http://a:1"]);
    let call = harness.call(Call::Connect);
    let (conn, _) = harness.opened();
    harness.advance(10 * SEC - MS);
    assert!(harness.is_waiting(call));
    harness.advance(2 * MS);
    assert!(harness.is_reset(conn));
    harness.fails(call, ErrorKind::Connect);
}

// rule: T-8, D-4
#[test]
fn connect_timeout_names_pending_server() {
    let seeds: Vec<String> = (1..100).map(|port| format!("http://a:{port}")).collect();
    let seeds: Vec<&str> = seeds.iter().map(String::as_str).collect();
    let mut harness = Harness::new(&seeds);
    let call = harness.call(Call::Connect);
    let (first, _) = harness.opened();
    harness.advance(3 * SEC);
    harness.close(first, connection_refused());
    let mut last = String::new();
    while harness.is_waiting(call) {
        while harness.will_open() {
            last = harness.opened().1;
        }
        harness.advance(SEC);
    }
    let error_message = harness.fails(call, ErrorKind::Connect).message;
    assert!(
        error_message.contains("http://a:1 (10.0.0.1): "),
        "{error_message}"
    );
    assert!(
        error_message.ends_with(&format!("{last} (10.0.0.1): no answer yet")),
        "{error_message}"
    );
}

// rule: F-8
#[test]
fn violation_during_handshake_fails_connect() {
    for first in [
        b"GET / HTTP/1.1".to_vec(),
        notice("hello"),
        reply(1, completed("x")),
    ] {
        let mut harness = Harness::new(&["http://a:1"]);
        let call = harness.call(Call::Connect);
        let (conn, _) = harness.opened();
        harness.frame(conn, &first);
        if harness.is_waiting(call) {
            // Notices are for display, wherever they come.
            harness.greet(conn);
            assert!(matches!(harness.result(call), Ok(CallResult::Connected)));
        } else {
            harness.fails(call, ErrorKind::Connect);
            assert!(harness.is_reset(conn));
        }
    }
}

// rule: T-5
#[test]
fn refused_credentials_are_not_retried() {
    let mut harness = Harness::new(&["http://a:1", "http://b:2"]);
    let call = harness.call(Call::Connect);
    let (conn, _) = harness.opened();
    harness.close(conn, status(16));
    harness.fails(call, ErrorKind::Connect);
    harness.opens_nothing();
    harness.advance(300 * SEC);
    harness.opens_nothing();
}

// rule: T-5
#[test]
fn unavailable_server_is_retried() {
    let mut harness = Harness::new(&["http://a:1"]);
    let call = harness.call(Call::Connect);
    let mut times = Vec::new();
    for _ in 0..5 {
        let (conn, _) = harness.reopened();
        times.push(harness.now);
        harness.close(conn, status(14));
        assert!(harness.is_waiting(call));
        harness.opens_nothing();
    }
    let waits: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(waits[0] >= 20 * MS && waits[3] > waits[0], "{waits:?}");
    let (conn, _) = harness.reopened();
    harness.greet(conn);
    assert!(matches!(harness.result(call), Ok(CallResult::Connected)));

    // Until the call's own deadline.
    let mut harness = Harness::new(&["http://a:1"]);
    let call = harness.call(Call::Connect);
    let start = harness.now;
    while harness.is_waiting(call) {
        if !harness.will_open() {
            harness.advance(100 * MS);
            continue;
        }
        let (conn, _) = harness.opened();
        harness.close(conn, status(14));
        assert!(harness.now - start < 2 * RETRY_TIMEOUT);
    }
    harness.fails(call, ErrorKind::Connect);
    assert!(harness.now - start >= RETRY_TIMEOUT - 2 * SEC);
}

// rule: T-5
#[test]
fn refused_credentials_on_reconnect_close_session() {
    let (mut harness, conn) = Harness::connected();
    let (sent_call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    let (unsent, ..) = harness.execute("CREATE SCHEMA b (b I64);");
    let reader = harness.call(Call::NextEvent);
    harness.lose(conn);
    let (conn, _) = harness.reopened();
    harness.close(conn, status(16));
    let error = harness.fails(sent_call, ErrorKind::Uncertain);
    assert_eq!(error.reference, Some(reference));
    harness.fails(unsent, ErrorKind::Connect);
    harness.fails(reader, ErrorKind::Closed);
    let suggest = harness.suggest("S");
    harness.fails(suggest, ErrorKind::Closed);
    let reader = harness.call(Call::NextEvent);
    harness.fails(reader, ErrorKind::Closed);
    harness.advance(300 * SEC);
    harness.opens_nothing();
    assert_eq!(harness.engine.next_wakeup(), None);
}

// rule: T-6
#[test]
fn malformed_requests_are_not_resent() {
    for code in [11, 13] {
        let (mut harness, conn) = Harness::connected();
        let (call, execution, reference) = harness.execute(CREATE);
        let (_, command) = harness.expect_command(conn);
        let (waiting, _, next) = harness.execute("CREATE SCHEMA b (b I64);");
        let suggest = harness.suggest("S");
        harness.expect_sent(conn);
        harness.close(conn, status(code));
        let error = harness.fails(call, ErrorKind::Uncertain);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
        assert!(error.malformed);
        assert!(!error.message.contains("execution again"), "{error}");
        harness.fails(suggest, ErrorKind::Transport);
        // Queued commands continue.
        let conn = harness.reconnected();
        let (id, command_sent) = harness.expect_command(conn);
        assert_eq!(command_sent.execution_reference, next);
        harness.reply(conn, id, completed(&next));
        harness.outcome(waiting);
        harness.advance(30 * SEC);
        for message in harness.all_sent(conn) {
            assert_eq!(message.request, ClientRequest::ListDomainsRequest);
            harness.reply(conn, message.request_id, domain_list(&[]));
        }
        // Its host may still ask for its outcome.
        let retry = harness.call(Call::Execute(execution));
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, command);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(retry);
    }
}

// rule: T-6
#[test]
fn malformed_request_is_reported_to_the_next_call() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.stop(call, nervix_engine::Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    harness.close(conn, status(13));
    let retry = harness.call(Call::Execute(execution));
    assert!(harness.fails(retry, ErrorKind::Uncertain).malformed);
}

// rule: T-6, S-7, K-5
#[test]
fn malformed_restoration_is_reported() {
    for code in [11, 13] {
        let (mut harness, conn) = Harness::connected();
        harness.subscription(conn, "s", 1);
        harness.follow(conn, "d", clock(1, paced()));
        harness.lose(conn);
        let gap = harness.event().kind;
        assert!(matches!(gap, EventKind::Interrupted { .. }), "{gap:?}");
        assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
        let conn = harness.reconnected();
        harness.close(conn, status(code));
        let event_kind = harness.event().kind;
        assert!(
            matches!(event_kind, EventKind::RestorationFailed { .. }),
            "{event_kind:?}"
        );
        let event_kind = harness.clock_event().kind;
        assert!(matches!(
            event_kind,
            ClockEventKind::RestorationFailed { .. }
        ));
    }
}

// rule: T-6, K-1
#[test]
fn malformed_attach_is_not_resent() {
    for code in [11, 13] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute("ATTACH DOMAIN CLOCK;");
        harness.expect_clock_attach(conn);
        harness.close(conn, status(code));
        let error = harness.fails(call, ErrorKind::Rejected);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
        // Nothing is open that a session would be needed for.
        harness.advance(SEC);
        harness.opens_nothing();
    }
}

// rule: T-6, D-6
#[test]
fn other_close_causes_reconnect() {
    for cause in [
        Cause::Lost("reset by peer".into()),
        status(14),
        status(1),
        status(2),
        status(0),
        status(8),
        Cause::Violation("a compressed message".into()),
    ] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute(CREATE);
        let (_, command) = harness.expect_command(conn);
        harness.close(conn, cause.clone());
        assert!(harness.is_waiting(call), "{cause:?}");
        let conn = harness.reconnected();
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, command);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
    }
}

// rule: D-1, E-2
#[test]
fn redirect_is_followed_and_command_repeated() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, command) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        redirect(&reference, Some(endpoints("b", Some("http://b:2")))),
    );
    let (leader, origin) = harness.opened();
    assert_eq!(origin, "http://b:2");
    harness.greet(leader);
    let (id, resent_request) = harness.expect_command(leader);
    assert_eq!(resent_request, command);
    harness.reply(leader, id, completed(&reference));
    harness.outcome(call);
    harness.advance(SEC);
    assert!(harness.is_reset(conn), "the session moved");
    harness.sends_nothing(conn);
}

// rule: D-1, S-7, D-5
#[test]
fn redirect_moves_subscriptions_before_command() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.subscription(conn, "t", 2);
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        redirect(&reference, Some(endpoints("b", Some("http://b:2")))),
    );
    let (leader, _) = harness.opened();
    harness.greet(leader);
    let mut names = Vec::new();
    for generation in [7, 8] {
        let (id, subscribe) = harness.expect_subscribe(leader);
        let name = crate::common::invariants::subscription_name(&subscribe.statement);
        harness.reply(leader, id, opened(&name, generation, numbers()));
        harness.frame(leader, rows(&name, generation, 9, 0..1));
        names.push(name);
    }
    let (id, _) = harness.expect_command(leader);
    harness.reply(leader, id, completed(&reference));
    harness.outcome(call);
    // Events of the exchange that was left are ignored.
    harness.frame(conn, rows("s", 1, 9, 5..6));
    let events = harness.events();
    for name in ["s", "t"] {
        let reported_events: Vec<_> = events.iter().filter(|event| &*event.name == name).collect();
        assert_eq!(reported_events.len(), 2, "{reported_events:?}");
        assert!(matches!(
            reported_events[0].kind,
            EventKind::Interrupted { .. }
        ));
        assert!(matches!(reported_events[1].kind, EventKind::Rows(_)));
        assert!(reported_events[1].generation >= 7);
    }
}

// rule: D-2
#[test]
fn leaderless_redirect_backs_off() {
    for leader in [None, Some(endpoints("b", None))] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute(CREATE);
        let (mut id, command) = harness.expect_command(conn);
        for _ in 0..4 {
            harness.reply(conn, id, redirect(&reference, leader.clone()));
            harness.opens_nothing();
            harness.sends_nothing(conn);
            let since = harness.now;
            let mut next = Vec::new();
            while next.is_empty() {
                harness.advance(10 * MS);
                harness.opens_nothing();
                next = harness.all_sent(conn);
            }
            assert!(harness.now - since >= 20 * MS && harness.now - since <= 3 * SEC);
            assert_eq!(next.len(), 1);
            assert_eq!(
                next[0].request,
                ClientRequest::CommandRequest(command.clone())
            );
            id = next[0].request_id;
        }
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
    }
}

// rule: D-2, D-3
#[test]
fn new_leader_skips_backoff() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    // Long enough for waits of a second.
    for _ in 0..12 {
        for message in harness.all_sent(conn) {
            harness.reply(conn, message.request_id, redirect(&reference, None));
        }
        harness.advance(SEC / 2);
    }
    for message in harness.all_sent(conn) {
        harness.reply(conn, message.request_id, redirect(&reference, None));
    }
    harness.sends_nothing(conn);
    harness.frame(conn, leadership(leads_itself()));
    harness.advance(MS);
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, redirect(&reference, None));
    harness.frame(conn, leadership(led_by("http://b:2")));
    harness.advance(MS);
    // Straight there, or by another redirect.
    for message in harness.all_sent(conn) {
        let leader = endpoints("b", Some("http://b:2"));
        harness.reply(conn, message.request_id, redirect(&reference, Some(leader)));
    }
    let (leader, origin) = harness.opened();
    assert_eq!(origin, "http://b:2");
    harness.greet(leader);
    // After so many redirects it may take its time.
    harness.advance(2 * SEC);
    let (id, _) = harness.expect_command(leader);
    harness.reply(leader, id, completed(&reference));
    harness.outcome(call);
}

// rule: D-2
#[test]
fn invalid_redirects_are_rate_limited() {
    // To itself, to nonsense, to another scheme, and to one another.
    for target in [
        "http://a:1",
        "http://a:1/",
        "gopher://b",
        "not an address",
        "",
        "http://user:pw@b:2",
        "http://b:2/path",
    ] {
        let (mut harness, conn) = Harness::connected();
        let (call, _, reference) = harness.execute(CREATE);
        let start = harness.now;
        let mut conn = conn;
        let mut request_count = 0;
        while harness.now < start + 10 * SEC {
            for message in harness.all_sent(conn) {
                if matches!(message.request, ClientRequest::CommandRequest(_)) {
                    request_count += 1;
                    harness.reply(
                        conn,
                        message.request_id,
                        redirect(&reference, Some(endpoints("x", Some(target)))),
                    );
                }
            }
            while harness.will_open() {
                let (next, origin) = harness.opened();
                assert_eq!(origin, "http://a:1", "followed an invalid address");
                harness.greet(next);
                conn = next;
            }
            harness.advance(MS);
        }
        assert!(harness.is_waiting(call), "{target}");
        assert!(
            (2..=60).contains(&request_count),
            "{request_count} times for {target:?}"
        );
    }
}

// rule: D-2
#[test]
fn redirect_loop_is_rate_limited() {
    let (mut harness, first) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    let start = harness.now;
    let mut conns = vec![(first, "http://a:1".to_owned())];
    let mut request_count = 0;
    while harness.now < start + 10 * SEC {
        for (conn, origin) in conns.clone() {
            let other = if origin == "http://a:1" {
                "http://b:2"
            } else {
                "http://a:1"
            };
            for message in harness.all_sent(conn) {
                if matches!(message.request, ClientRequest::CommandRequest(_)) {
                    request_count += 1;
                    harness.reply(
                        conn,
                        message.request_id,
                        redirect(&reference, Some(endpoints("x", Some(other)))),
                    );
                }
            }
        }
        while harness.will_open() {
            let (conn, origin) = harness.opened();
            harness.greet_as(conn, Leadership::LeaderUnknown);
            conns.push((conn, origin));
        }
        harness.advance(MS);
    }
    assert!(harness.is_waiting(call));
    assert!(
        (2..=80).contains(&request_count),
        "{request_count} times in ten seconds"
    );
}

// rule: T-2, D-2
#[test]
fn invalid_leader_address_is_reported() {
    let long_text = format!("http://{}", "x".repeat(100_000));
    for (leader_uri, expected_text) in [
        (
            Some("http://b:2"),
            "https cannot be redirected to http://b:2",
        ),
        (Some("nonsense"), "must begin with http:// or https://"),
        (Some("https://ada:secret@b:2"), "user information"),
        (Some(long_text.as_str()), "is not a valid host name"),
        (None, "has no address"),
    ] {
        let mut harness = Harness::new(&["https://a:1"]);
        let conn = harness.connect();
        let (call, _, reference) = harness.execute(CREATE);
        while harness.is_waiting(call) {
            if let Some(probe) = harness.advance_collecting(conn, SEC).first() {
                let id = probe.request_id;
                harness.reply(
                    conn,
                    id,
                    redirect(&reference, Some(endpoints("b", leader_uri))),
                );
            }
        }
        let error = harness.fails(call, ErrorKind::Uncertain);
        assert!(error.message.contains(expected_text), "{error}");
        assert!(!error.message.contains("secret") && error.message.len() < 1000);
    }
}

// rule: D-2
#[test]
fn unreachable_leader_is_reported() {
    let mut harness = Harness::with_retry_timeout(8 * SEC);
    let conn = harness.connect();
    let (call, _, reference) = harness.execute(CREATE);
    let leader = || Some(endpoints("b", Some("http://b:2")));
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, redirect(&reference, leader()));
    let (next, _) = harness.opened();
    harness.close(next, Cause::Lost("port closed".to_owned()));
    // The second attempt gets no reply before the deadline.
    let probes = harness.advance_collecting(conn, 2 * SEC);
    harness.reply(conn, probes[0].request_id, redirect(&reference, leader()));
    harness.advance(8 * SEC);
    let error = harness.fails(call, ErrorKind::Uncertain);
    assert!(
        error.message.contains("http://b:2 as the leader"),
        "{error}"
    );
    assert!(error.message.contains("port closed"), "{error}");
}

// rule: T-2, D-2
#[test]
fn https_is_never_downgraded() {
    let mut harness = Harness::new(&["https://a:1", "http://plain:1"]);
    let call = harness.call(Call::Connect);
    let (conn, origin) = harness.opened();
    assert_eq!(origin, "https://a:1");
    harness.greet_as(conn, led_by("http://b:2"));
    harness.result(call).unwrap();
    let (call, _, reference) = harness.execute(CREATE);
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        redirect(&reference, Some(endpoints("b", Some("http://b:2")))),
    );
    harness.opens_nothing();
    harness.advance(2 * SEC);
    harness.opens_nothing();
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        redirect(&reference, Some(endpoints("c", Some("https://c:3")))),
    );
    let (next, origin) = harness.opened();
    assert_eq!(origin, "https://c:3");
    harness.greet(next);
    harness.advance(2 * SEC);
    harness.expect_command(next);
    harness.lose(next);
    for _ in 0..12 {
        let (conn, origin) = harness.reopened();
        assert!(origin.starts_with("https://"), "{origin}");
        harness.close(conn, connection_refused());
        if !harness.is_waiting(call) {
            break;
        }
    }
}

// rule: D-3
#[test]
fn lost_session_tries_seeds_and_learned_endpoints() {
    let mut harness = Harness::new(&["http://a:1", "http://b:2"]);
    let call = harness.call(Call::Connect);
    let (conn, _) = harness.opened();
    harness.greet_as(conn, led_by("http://learned:3"));
    harness.result(call).unwrap();
    let (call, ..) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let mut dialed_origins = Vec::new();
    for _ in 0..9 {
        let (conn, origin) = harness.reopened();
        dialed_origins.push(origin);
        harness.close(conn, connection_refused());
    }
    for origin in ["http://a:1", "http://b:2", "http://learned:3"] {
        assert!(
            dialed_origins.contains(&origin.to_owned()),
            "{dialed_origins:?}"
        );
    }
    assert!(harness.is_waiting(call));
}

// rule: D-3
#[test]
fn learned_endpoints_are_bounded() {
    let (mut harness, conn) = Harness::connected();
    harness.watch.many_servers = 33;
    for node in 0..500 {
        harness.frame(conn, leadership(led_by(&format!("http://n{node}:1"))));
    }
    harness.frame(conn, leadership(leads_itself()));
    harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let mut dialed_origins = std::collections::BTreeSet::new();
    let start = harness.now;
    while harness.now < start + 30 * SEC && dialed_origins.len() < 100 {
        let (conn, origin) = harness.reopened();
        dialed_origins.insert(origin);
        harness.close(conn, connection_refused());
    }
    assert!(dialed_origins.len() <= 34, "{}", dialed_origins.len());
    assert!(dialed_origins.contains("http://a:1"));
}

// rule: D-2
#[test]
fn reconnect_backoff_grows_to_one_second() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.lose(conn);
    harness.events();
    let reader = harness.call(Call::NextEvent);
    let mut times = Vec::new();
    for _ in 0..20 {
        let (conn, _) = harness.reopened();
        times.push(harness.now);
        harness.close(conn, connection_refused());
    }
    let waits: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    let last = *waits.last().unwrap();
    assert!(last > waits[0], "{waits:?}");
    assert!((300 * MS..=2 * SEC).contains(&last), "{waits:?}");
    assert!(harness.is_waiting(reader));
}

// rule: D-5, S-7
#[test]
fn new_session_opens_subscriptions_before_commands() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.subscription(conn, "t", 2);
    let (call, _, reference) = harness.execute(CREATE);
    let (_, first) = harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let a = harness.expect_subscribe(conn);
    let b = harness.expect_subscribe(conn);
    let mut statements = vec![a.1.statement, b.1.statement];
    statements.sort();
    assert_eq!(
        statements,
        ["CREATE SUBSCRIPTION s TO r;", "CREATE SUBSCRIPTION t TO r;"]
    );
    assert_eq!(a.1.domain, "d");
    harness.reply(conn, a.0, opened("s", 5, numbers()));
    harness.reply(conn, b.0, not_opened("the relay is not ready"));
    let (id, resent_request) = harness.expect_command(conn);
    assert_eq!(resent_request, first);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: T-8
#[test]
fn silence_is_probed_and_ends_session() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let reader = harness.call(Call::NextEvent);
    harness.advance(REQUEST_TIMEOUT - MS);
    harness.sends_nothing(conn);
    harness.advance(2 * MS);
    let probe = harness.expect_sent(conn);
    assert_eq!(probe.request, ClientRequest::ListDomainsRequest);
    harness.reply(conn, probe.request_id, domain_list(&["d"]));
    harness.advance(REQUEST_TIMEOUT / 2);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    assert!(matches!(harness.result(reader), Ok(CallResult::Event(_))));
    let reader = harness.call(Call::NextEvent);
    harness.advance(REQUEST_TIMEOUT - MS);
    harness.sends_nothing(conn);
    harness.advance(2 * MS);
    assert_eq!(
        harness.expect_sent(conn).request,
        ClientRequest::ListDomainsRequest
    );
    harness.advance(REQUEST_TIMEOUT + MS);
    assert!(harness.is_reset(conn), "over after another timeout");
    let event = match harness.result(reader) {
        Ok(CallResult::Event(event)) => event,
        other => panic!("{other:?}"),
    };
    assert!(matches!(event.kind, EventKind::Interrupted { .. }));
    let reader = harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    assert!(matches!(harness.result(reader), Ok(CallResult::Event(_))));
}

// rule: T-8
#[test]
fn idle_session_is_not_probed() {
    let (mut harness, conn) = Harness::connected();
    harness.advance(20 * REQUEST_TIMEOUT);
    harness.sends_nothing(conn);
    assert!(!harness.is_reset(conn));
    assert_eq!(harness.engine.next_wakeup(), None);
}

// rule: D-2
#[test]
fn timers_never_spin() {
    // The harness panics if a timer stays due.
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.execute("CREATE SCHEMA b (b I64);");
    harness.suggest("S");
    harness.frame(conn, b"no frame of the protocol");
    harness.advance(20 * MS);
    let conn = harness.reconnected();
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, unknown(&reference));
    harness.advance(SEC);
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
}

// rule: D-4
#[test]
fn shutdown_ends_everything() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    let (queued, ..) = harness.execute("CREATE SCHEMA b (b I64);");
    let suggest = harness.suggest("S");
    let reader = harness.call(Call::NextEvent);
    harness.shut_down();
    let error = harness.error(call);
    assert_eq!(error.reference, Some(reference));
    for call in [queued, suggest, reader] {
        harness.fails(call, ErrorKind::Closed);
    }
    assert!(harness.is_reset(conn));
    let late_call = harness.suggest("T");
    harness.fails(late_call, ErrorKind::Closed);
    harness.frame(conn, notice("late"));
    harness.advance(300 * SEC);
    harness.opens_nothing();
}

#[test]
fn connection_log_is_bounded() {
    let (mut harness, conn) = Harness::connected();
    harness.frame(conn, notice("disk is full"));
    harness.lose(conn);
    harness.open(Role::Producer, "orders");
    let conn = harness.reconnected();
    let records = harness.engine.take_records();
    let logged: Vec<(&str, bool)> = records
        .iter()
        .map(|record| (&*record.message, record.notice))
        .collect();
    assert!(logged[0].0.starts_with("connected to http://"));
    assert_eq!(logged[1], ("disk is full", true));
    assert!(logged[2].0.starts_with("lost the connection to http://"));
    assert!(logged[3].0.starts_with("reconnected to http://"));
    assert_eq!((logged.len(), harness.engine.has_records()), (4, false));
    for number in 0..1068 {
        harness.frame(conn, notice(&number.to_string()));
    }
    let records = harness.engine.take_records();
    assert_eq!((records.len(), &*records[0].message), (1025, "44"));
    assert!(!records[1024].notice, "the last record reports the loss");
    assert_eq!(harness.engine.counts().records_dropped, 44);
    let counts = harness.engine.counts();
    assert_eq!((counts.connections, counts.connections_lost), (2, 1));
}

// rule: D-1, S-7, K-5
#[test]
fn old_connection_releases_what_moved_to_the_leader() {
    let (mut harness, old) = Harness::connected();
    let stopped = clock(1, DomainClockObservedState::StoppedDomainClock);
    harness.producer(old);
    harness.subscription(old, "s", 1);
    harness.follow(old, "d", stopped.clone());
    let (new, ..) = harness.redirected(old, "http://b:2");
    let (id, name) = harness.expect_unsubscribe(old);
    assert_eq!(name, "s");
    harness.reply(old, id, rejected(RequestRejection::ServerBusy));
    harness.advance(SEC);
    assert_eq!(harness.expect_unsubscribe(old).1, "s");
    // The clock is read from the old connection until the new one has it.
    harness.sends_nothing(old);
    let (id, _) = harness.expect_clock_attach(new);
    harness.reply(new, id, clock_attached("d", stopped));
    assert_eq!(harness.expect_clock_detach(old).1, "d");
    assert!(!harness.is_reset(old));
}

// rule: D-1
#[test]
fn unreachable_leader_is_no_outage() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    let leader = endpoints("n", Some("http://b:2"));
    harness.reply(conn, id, redirect(&reference, Some(leader)));
    let (attempt, _) = harness.opened();
    harness.close(attempt, Cause::Unreachable("refused".into()));
    harness.stop(call, Stop::Deadline);
    let error = harness.fails(call, ErrorKind::Deadline);
    assert!(!error.message.contains("reachable"), "{error}");
    harness.lose(conn);
    assert_eq!(harness.engine.connection().0, Connection::Connecting);
}
