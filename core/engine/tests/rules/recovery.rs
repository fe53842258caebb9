//! What sessions do to a node while it is gone, and when it is back: how often and how evenly they ask, what outlives an idle hour,
//! and what a connection that carries nothing any more costs. D-2 to D-6, S-7, K-5, P-8, EC-5, T-8.

use std::collections::BTreeMap;

use nervix_engine::{
    Call, CallId, CallResult, Cause, ClockEventKind, ConnId, EndpointId, EndpointState, ErrorKind,
    EventKind, Role,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const HOSTS: u64 = 100;
const MINUTE: u64 = 60 * SEC;
const CREATE: &str = "CREATE SCHEMA a (b I64);";

fn refused() -> Cause {
    Cause::Unreachable("connection refused".into())
}

/// What a host may have open, and wait for or not.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Open {
    Subscription,
    ReadSubscription,
    Clock,
    ReadClock,
    Producer,
    SentBatch,
    ClosingProducer,
    Consumer,
    ReadConsumer,
    ClosingConsumer,
}

const ALL: [Open; 10] = [
    Open::Subscription,
    Open::ReadSubscription,
    Open::Clock,
    Open::ReadClock,
    Open::Producer,
    Open::SentBatch,
    Open::ClosingProducer,
    Open::Consumer,
    Open::ReadConsumer,
    Open::ClosingConsumer,
];

/// What was opened, and the call that waits for it.
struct Opened {
    call: Option<CallId>,
    endpoint: Option<EndpointId>,
}

fn open(harness: &mut Harness, conn: ConnId, what: Open) -> Opened {
    let (mut call, mut endpoint) = (None, None);
    match what {
        Open::Subscription | Open::ReadSubscription => {
            harness.subscription(conn, "s", 1);
            if what == Open::ReadSubscription {
                call = Some(harness.call(Call::NextEvent));
            }
        }
        Open::Clock | Open::ReadClock => {
            harness.follow(conn, "d", clock(1, paced()));
            if what == Open::ReadClock {
                call = Some(harness.call(Call::NextClockEvent));
            }
        }
        Open::Producer | Open::SentBatch | Open::ClosingProducer => {
            let (id, _) = harness.producer(conn);
            endpoint = Some(id);
            if what != Open::Producer {
                let submission = harness.submit(id, 1);
                harness.batch(conn);
                call = Some(harness.call(Call::Rejoin(id, submission)));
            }
            if what == Open::ClosingProducer {
                call = Some(harness.call(Call::Close(id)));
                harness.sent(conn);
            }
        }
        Open::Consumer | Open::ReadConsumer | Open::ClosingConsumer => {
            let (id, _) = harness.consumer(conn);
            endpoint = Some(id);
            if what == Open::ReadConsumer {
                call = Some(harness.call(Call::NextDelivery(id)));
                harness.read(conn);
            } else if what == Open::ClosingConsumer {
                call = Some(harness.call(Call::Close(id)));
                harness.sent(conn);
            }
        }
    }
    harness.sends_nothing(conn);
    Opened { call, endpoint }
}

/// How many of the times fall into each part of a window.
fn parts(times: &[u64], from: u64, part: u64) -> BTreeMap<u64, usize> {
    let mut parts = BTreeMap::new();
    for at in times {
        *parts.entry((at - from) / part).or_default() += 1;
    }
    parts
}

// rule: D-5, D-2
#[test]
fn a_hundred_sessions_cut_at_once_come_back_spread_out() {
    const WINDOW: u64 = 250 * MS;
    let mut first = Vec::new();
    let mut later = Vec::new();
    let mut cut = 0;
    for lots in 0..HOSTS {
        let mut harness = Harness::one_of_many(lots);
        let conn = harness.connect();
        harness.subscription(conn, "s", 1);
        harness.quiet(conn, MINUTE);
        harness.call(Call::NextEvent);
        cut = harness.now;
        harness.lose(conn);
        let (conn, _) = harness.reopened();
        first.push(harness.now);
        harness.close(conn, refused());
        while harness.now < cut + 10 * SEC {
            let (conn, _) = harness.reopened();
            later.push(harness.now);
            harness.close(conn, refused());
        }
    }
    let tenths = parts(&first, cut, WINDOW / 10);
    println!("first attempts in each tenth: {tenths:?}");
    assert!(
        first.iter().all(|at| *at <= cut + WINDOW),
        "a quarter of a second at most"
    );
    assert!(tenths.len() == 10, "every tenth is used: {tenths:?}");
    assert!(tenths.values().all(|part| *part <= 25), "{tenths:?}");
    // And they stay apart while the node stays away.
    let most = parts(&later, cut, WINDOW / 10).into_values().max();
    println!("at most {most:?} further attempts in 25 ms");
    assert!(most <= Some(25));
}

/// Ten minutes of a node that does this with every connection; how many there were.
fn ten_minutes(harness: &mut Harness, mut node: impl FnMut(&mut Harness, ConnId)) -> usize {
    let end = harness.now + 10 * MINUTE;
    let mut attempts = 0;
    loop {
        while harness.will_open() {
            let (conn, _) = harness.opened();
            attempts += 1;
            node(harness, conn);
        }
        match harness.engine.wakeup() {
            Some(at) if at < end => harness.pass(at.saturating_sub(harness.now)),
            _ => return attempts,
        }
    }
}

// rule: D-2, D-4, S-7, K-5, EC-5
#[test]
fn a_node_that_stays_away_is_asked_at_a_bounded_rate() {
    // With a call that waits there are 0.5 to 1 s between two attempts, without one 7.5 to 15 s, once the waits have grown.
    let (busy, idle) = (600..=1215, 40..=95);
    for (what, expected) in [
        (Open::ReadSubscription, &busy),
        (Open::ReadClock, &busy),
        (Open::ReadConsumer, &busy),
        (Open::Subscription, &idle),
        (Open::Clock, &idle),
        (Open::Producer, &idle),
        (Open::Consumer, &idle),
    ] {
        let (mut harness, conn) = Harness::connected();
        let opened = open(&mut harness, conn, what);
        harness.quiet(conn, MINUTE);
        harness.lose(conn);
        // A gap is told, and the host reads on.
        match opened.call.map(|call| harness.result(call)) {
            Some(Ok(CallResult::Event(event))) => {
                assert!(matches!(event.kind, EventKind::Interrupted { .. }));
                harness.call(Call::NextEvent);
            }
            Some(Ok(CallResult::ClockEvent(event))) => {
                assert_eq!(event.kind, ClockEventKind::Interrupted);
                harness.call(Call::NextClockEvent);
            }
            Some(Err(error)) => {
                assert_eq!(error.kind, ErrorKind::Interrupted);
                harness.call(Call::NextDelivery(opened.endpoint.unwrap()));
            }
            other => assert!(other.is_none(), "{what:?}: {other:?}"),
        }
        let attempts = ten_minutes(&mut harness, |harness, conn| harness.close(conn, refused()));
        println!("{what:?}: {attempts} attempts in ten minutes");
        assert!(expected.contains(&attempts), "{what:?}: {attempts}");
    }
}

// rule: D-2, D-6, T-5
#[test]
fn a_node_that_ends_every_session_is_asked_no_more_than_one_that_is_away() {
    type Node = fn(&mut Harness, ConnId);
    let nodes: [(&str, Node); 5] = [
        ("greets and resets", |harness, conn| {
            harness.greet(conn);
            harness.lose(conn);
        }),
        ("greets and shuts down", |harness, conn| {
            harness.greet(conn);
            harness.frame(conn, ending(SessionEndReason::ServerShuttingDown));
        }),
        ("greets and breaks the protocol", |harness, conn| {
            harness.greet(conn);
            harness.frame(conn, b"nonsense, long enough");
        }),
        ("finds the restoration malformed", |harness, conn| {
            harness.greet(conn);
            harness.subscribe(conn);
            let (code, message) = (13, "malformed".into());
            harness.close(conn, Cause::Status { code, message });
        }),
        ("restores and resets", |harness, conn| {
            harness.greet(conn);
            let (id, _) = harness.subscribe(conn);
            let generation = 1000 + conn.0;
            harness.reply(conn, id, opened("s", generation, numbers()));
            harness.lose(conn);
        }),
    ];
    for (name, node) in nodes {
        for (what, expected) in [
            (Open::ReadSubscription, 600..=1215),
            (Open::Subscription, 40..=95),
        ] {
            let (mut harness, conn) = Harness::connected();
            let mut reader = open(&mut harness, conn, what).call;
            harness.quiet(conn, MINUTE);
            harness.lose(conn);
            let (mut gaps, mut ends) = (0, 1);
            let attempts = ten_minutes(&mut harness, |harness, conn| {
                node(harness, conn);
                ends += 1;
                while let Some(call) = reader.filter(|call| !harness.is_waiting(*call)) {
                    match harness.result(call) {
                        Ok(CallResult::Event(event)) => {
                            gaps +=
                                usize::from(matches!(event.kind, EventKind::Interrupted { .. }));
                        }
                        other => panic!("{other:?}"),
                    }
                    reader = Some(harness.call(Call::NextEvent));
                }
            });
            println!("{name}, {what:?}: {attempts} attempts in ten minutes, {gaps} gaps told");
            assert!(expected.contains(&attempts), "{name}, {what:?}: {attempts}");
            if name == "restores and resets" && reader.is_some() {
                assert_eq!(
                    gaps, ends,
                    "each generation that was opened ended with a gap"
                );
            } else if reader.is_some() {
                assert_eq!(gaps, 1, "nothing was open in between");
            }
        }
    }
}

// rule: D-3, D-2
#[test]
fn a_server_that_ends_every_session_keeps_nobody_from_the_others() {
    let mut harness = Harness::new(&["http://a:1", "http://b:2"]);
    let conn = harness.connect();
    harness.subscription(conn, "s", 1);
    harness.quiet(conn, MINUTE);
    harness.lose(conn);
    let mut tried = Vec::new();
    let conn = loop {
        let (conn, origin) = harness.reopened();
        tried.push(origin.clone());
        harness.greet(conn);
        if origin == "http://b:2" {
            break conn;
        }
        assert!(tried.len() < 4, "{tried:?}");
        harness.lose(conn);
    };
    assert_eq!(tried, ["http://a:1", "http://b:2"]);
    let (id, _) = harness.subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
}

// rule: D-2
#[test]
fn a_host_that_asks_again_and_again_makes_no_storm() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.quiet(conn, MINUTE);
    harness.lose(conn);
    harness.event();
    let end = harness.now + 10 * MINUTE;
    let mut attempts = 0;
    while harness.now < end {
        // Each call asks for a session at once, and waits for it no longer than a moment.
        let call = harness.call(Call::NextEvent);
        harness.pass(20 * MS);
        harness.stop(call, nervix_engine::Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        while harness.will_open() {
            attempts += 1;
            let (conn, _) = harness.opened();
            harness.close(conn, refused());
        }
    }
    println!("{attempts} attempts in ten minutes");
    assert!((300..=620).contains(&attempts), "{attempts}");
}

// rule: D-2
#[test]
fn a_session_that_answered_a_call_is_followed_by_the_next_at_once() {
    let (mut harness, mut conn) = Harness::connected();
    for _ in 0..20 {
        let (call, _, reference) = harness.execute(CREATE);
        let (id, _) = harness.command(conn);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
        let cut = harness.now;
        harness.lose(conn);
        harness.call(Call::NextEvent);
        let (next, _) = harness.reopened();
        assert!(harness.now - cut <= 250 * MS, "{}", harness.now - cut);
        harness.greet(next);
        conn = next;
    }
}

// rule: D-2
#[test]
fn a_session_that_lasted_is_followed_by_the_next_at_once() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.call(Call::NextEvent);
    let mut conn = conn;
    for _ in 0..20 {
        harness.quiet(conn, 2 * SEC);
        let cut = harness.now;
        harness.lose(conn);
        let (next, _) = harness.reopened();
        assert!(harness.now - cut <= 250 * MS, "{}", harness.now - cut);
        harness.greet(next);
        conn = next;
    }
}

// rule: S-7, K-5, P-8, EC-5, B-7, B-9, B-16
#[test]
fn refused_restorations_are_repeated_at_a_bounded_rate_and_each_is_told() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.follow(conn, "d", clock(1, paced()));
    let (producer, _) = harness.producer(conn);
    let (consumer, _) = harness.consumer(conn);
    harness.lose(conn);
    assert!(matches!(
        harness.event().kind,
        EventKind::Interrupted { .. }
    ));
    assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
    let next = harness.call(Call::NextDelivery(consumer));
    harness.fails(next, ErrorKind::Interrupted);
    let (mut reader, mut clocks) = (
        harness.call(Call::NextEvent),
        harness.call(Call::NextClockEvent),
    );
    let next = harness.call(Call::NextDelivery(consumer));
    let conn = harness.reconnected();
    let end = harness.now + 10 * MINUTE;
    let mut submit = harness.call(Call::Submit(producer, content(1)));
    let mut asked: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let (mut told, mut told_clock) = (0, 0);
    while harness.now < end {
        if !harness.is_waiting(submit) {
            // Nothing was submitted within the call's own time, and the host tries again.
            harness.fails(submit, ErrorKind::Transport);
            submit = harness.call(Call::Submit(producer, content(1)));
        }
        for message in harness.quiet(conn, 0) {
            let (what, body) = match message.request {
                ClientRequest::SubscribeRequest(_) => ("subscription", not_opened("not now")),
                ClientRequest::AttachDomainClockRequest(_) => {
                    ("clock", clock_attach_failed("not now"))
                }
                ClientRequest::OpenIngestorRequest(_) => (
                    "producer",
                    producer_refused(ProducerRefusal::EndpointUnavailable),
                ),
                ClientRequest::OpenEmitterRequest(_) => (
                    "consumer",
                    consumer_refused(EmitterOpenRefusal::EndpointUnavailable),
                ),
                other => panic!("{other:?}"),
            };
            asked.entry(what).or_default().push(harness.now);
            harness.reply(conn, message.request_id, body);
        }
        if !harness.is_waiting(reader) {
            match harness.result(reader) {
                Ok(CallResult::Event(event)) => {
                    assert!(matches!(event.kind, EventKind::RestorationFailed { .. }));
                }
                other => panic!("{other:?}"),
            }
            told += 1;
            reader = harness.call(Call::NextEvent);
        }
        if !harness.is_waiting(clocks) {
            match harness.result(clocks) {
                Ok(CallResult::ClockEvent(event)) => {
                    assert!(matches!(
                        event.kind,
                        ClockEventKind::RestorationFailed { .. }
                    ));
                }
                other => panic!("{other:?}"),
            }
            told_clock += 1;
            clocks = harness.call(Call::NextClockEvent);
        }
        harness.pass(10 * MS);
    }
    assert!(harness.is_waiting(next) && !harness.is_reset(conn));
    assert_eq!(asked.len(), 4, "{asked:?}");
    for (what, times) in &asked {
        println!("{what}: asked for {} times in ten minutes", times.len());
        assert!((40..=95).contains(&times.len()), "{what}: {}", times.len());
        let waits: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(
            waits[6] > waits[3] && waits[3] > waits[0],
            "{what}: {waits:?}"
        );
        assert!(
            waits.iter().all(|wait| *wait <= 16 * SEC),
            "{what}: {waits:?}"
        );
    }
    assert_eq!(told, asked["subscription"].len());
    assert_eq!(told_clock, asked["clock"].len());
}

// rule: T-8, EC-2, P-6
#[test]
fn what_is_idle_outlives_ten_request_timeouts_on_one_session() {
    for what in ALL {
        // The release of a consumer waits for nobody else, so its answer has the time of any other.
        if what == Open::ClosingConsumer {
            continue;
        }
        let (mut harness, conn) = Harness::connected();
        let opened = open(&mut harness, conn, what);
        assert_eq!(harness.quiet(conn, 10 * REQUEST_TIMEOUT), [], "{what:?}");
        assert!(!harness.is_reset(conn), "{what:?}");
        harness.opens_nothing();
        assert!(
            opened.call.is_none_or(|call| harness.is_waiting(call)),
            "{what:?}"
        );
    }
}

// rule: T-8, D-6, SM-1
#[test]
fn a_connection_that_carries_nothing_any_more_is_over_within_two_request_timeouts() {
    for what in ALL {
        for idle in [0, 1, 25] {
            let (mut harness, conn) = Harness::connected();
            let opened = open(&mut harness, conn, what);
            if what != Open::ClosingConsumer {
                harness.quiet(conn, idle * REQUEST_TIMEOUT / 10);
            }
            harness.pass(2 * REQUEST_TIMEOUT);
            assert!(harness.is_reset(conn), "{what:?} after {idle}");
            match what {
                Open::Subscription => {
                    assert!(matches!(
                        harness.event().kind,
                        EventKind::Interrupted { .. }
                    ));
                }
                Open::Clock => assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted),
                Open::Producer | Open::Consumer => {
                    let state = harness.engine.endpoint_state(opened.endpoint.unwrap());
                    assert_eq!(state, EndpointState::Interrupted);
                }
                _ => match (what, harness.result(opened.call.unwrap())) {
                    (Open::ReadSubscription, Ok(CallResult::Event(event))) => {
                        assert!(matches!(event.kind, EventKind::Interrupted { .. }));
                    }
                    (Open::ReadClock, Ok(CallResult::ClockEvent(event))) => {
                        assert_eq!(event.kind, ClockEventKind::Interrupted);
                    }
                    (Open::SentBatch, Ok(CallResult::Submission(_))) => {}
                    (Open::ClosingProducer | Open::ClosingConsumer, Ok(CallResult::Closed)) => {
                        continue
                    }
                    (Open::ReadConsumer, Err(error)) => {
                        assert_eq!(error.kind, ErrorKind::Interrupted);
                        harness.call(Call::NextDelivery(opened.endpoint.unwrap()));
                    }
                    (_, other) => panic!("{what:?}: {other:?}"),
                },
            }
            let conn = harness.reconnected();
            assert_eq!(harness.all_sent(conn).len(), 1, "{what:?} is restored");
        }
    }
}

// rule: T-8, C-6
#[test]
fn silence_is_found_out_even_when_only_what_may_take_any_time_fills_the_session() {
    let (mut harness, conn) = Harness::connected();
    let mut calls = Vec::new();
    for _ in 0..32 {
        let (consumer, _) = harness.consumer(conn);
        calls.push(harness.call(Call::NextDelivery(consumer)));
        harness.read(conn);
        let (producer, _) = harness.producer(conn);
        harness.call(Call::Close(producer));
        harness.sent(conn);
    }
    harness.watch.asks_without_room = true;
    harness.pass(2 * REQUEST_TIMEOUT);
    assert!(harness.is_reset(conn));
    for call in calls {
        harness.fails(call, ErrorKind::Interrupted);
    }
}

// rule: EC-6, T-8
#[test]
fn the_release_of_a_consumer_is_answered_within_the_request_timeout_or_its_session_is_over() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let closing = open(&mut harness, conn, Open::ClosingConsumer)
        .call
        .unwrap();
    let end = harness.now + REQUEST_TIMEOUT;
    while harness.now < end {
        // The session is alive, and this request alone is forgotten.
        assert!(harness.is_waiting(closing) && !harness.is_reset(conn));
        harness.frame(conn, rows("s", 1, 1, 0..1));
        harness.pass(SEC);
    }
    assert!(harness.is_reset(conn));
    assert!(matches!(harness.result(closing), Ok(CallResult::Closed)));
}

// rule: P-5, P-7, T-8, B-14
#[test]
fn a_batch_that_is_never_answered_is_never_given_up_nor_sent_again() {
    // No time is promised for its outcome, so its session is not taken for lost: the wait is the host's to bound.
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let submission = harness.submit(producer, 1);
    let (batch, ..) = harness.batch(conn);
    for _ in 0..10 {
        let call = harness.call(Call::Rejoin(producer, submission));
        assert_eq!(harness.quiet(conn, REQUEST_TIMEOUT), []);
        harness.stop(call, nervix_engine::Stop::Deadline);
        let error = harness.fails(call, ErrorKind::Deadline);
        assert!(error.message.contains("stays with the producer"), "{error}");
        assert_eq!(harness.engine.pending(producer), [(submission, false)]);
    }
    assert!(!harness.is_reset(conn));
    harness.reply(conn, batch, batch_completed());
    assert_eq!(
        harness.rejoin(producer, submission).result,
        nervix_engine::SubmissionResult::Completed
    );
}

// rule: D-4, T-8
#[test]
fn every_call_of_a_session_that_never_comes_back_ends_by_itself_in_its_own_time() {
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let (written, _, reference) = harness.execute(CREATE);
    harness.command(conn);
    harness.lose(conn);
    let start = harness.now;
    let (unwritten, ..) = harness.execute("CREATE SCHEMA b (b I64);");
    let calls = [
        (written, ErrorKind::Uncertain),
        (unwritten, ErrorKind::Connect),
        (harness.suggest("S"), ErrorKind::Connect),
        (harness.open(Role::Consumer, "e"), ErrorKind::Transport),
        (harness.open(Role::Producer, "i"), ErrorKind::Transport),
        (
            harness.call(Call::Submit(producer, content(1))),
            ErrorKind::Transport,
        ),
    ];
    while harness.now < start + RETRY_TIMEOUT {
        match harness.reopens() {
            Some((conn, _)) => harness.close(conn, refused()),
            None => break,
        }
    }
    for (call, kind) in calls {
        let error = harness.fails(call, kind);
        if call == written {
            assert_eq!(error.reference.as_deref(), Some(&*reference));
        }
    }
    // Only the producer wants the session back.
    harness.engine.free_endpoint(harness.time(), producer);
    harness.opens_nothing();
    assert_eq!(harness.engine.wakeup(), None, "nothing is left to do");
}

// rule: D-6, D-5, F-8, E-3
#[test]
fn however_a_session_ends_everything_on_it_is_told_alike() {
    type End = fn(&mut Harness, ConnId);
    let ends: [End; 6] = [
        |harness, conn| harness.lose(conn),
        |harness, conn| {
            let (code, message) = (14, "away".into());
            harness.close(conn, Cause::Status { code, message });
        },
        |harness, conn| harness.frame(conn, ending(SessionEndReason::ServerShuttingDown)),
        |harness, conn| {
            let redirect = LeaderRedirect { leader: None };
            harness.frame(conn, ending(SessionEndReason::LeaderRedirect(redirect)));
        },
        |harness, conn| {
            let message = "says the server".to_owned();
            let violated = ProtocolViolated { message };
            harness.frame(conn, ending(SessionEndReason::ProtocolViolated(violated)));
        },
        |harness, conn| harness.frame(conn, b"nonsense, long enough"),
    ];
    for end in ends {
        let (mut harness, conn) = Harness::connected();
        harness.follow(conn, "d", clock(1, paced()));
        harness.subscription(conn, "s", 1);
        let (producer, _) = harness.producer(conn);
        let (consumer, _) = harness.consumer(conn);
        let submission = harness.submit(producer, 1);
        harness.batch(conn);
        let delivery = harness.deliver(conn, consumer, 1, 1);
        let settle = harness.settle(&delivery, nervix_engine::Decision::Ack);
        harness.settlement(conn);
        let next = harness.call(Call::NextDelivery(consumer));
        harness.read(conn);
        let (command, _, reference) = harness.execute(CREATE);
        let (_, first) = harness.command(conn);
        let suggest = harness.suggest("S");
        harness.sent(conn);
        end(&mut harness, conn);
        harness.sends_nothing(conn);
        assert!(harness.is_waiting(command), "repeated until it is known");
        let suggest = harness.error(suggest);
        assert!(matches!(
            suggest.kind,
            ErrorKind::Transport | ErrorKind::Protocol
        ));
        harness.fails(settle, ErrorKind::Uncertain);
        harness.fails(next, ErrorKind::Interrupted);
        assert_eq!(
            harness.rejoin(producer, submission).result,
            nervix_engine::SubmissionResult::OutcomeUnknown(
                nervix_engine::Uncertainty::SessionLost
            )
        );
        assert!(matches!(
            harness.event().kind,
            EventKind::Interrupted { .. }
        ));
        assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
        // The host gives up before the next session: not known, and by which reference to ask.
        let conn = harness.reconnected();
        harness.clock_attach(conn);
        harness.subscribe(conn);
        harness.open_ingestor(conn);
        harness.open_emitter(conn);
        let (_, same) = harness.command(conn);
        assert_eq!(same, first);
        harness.shut_down();
        let error = harness.fails(command, ErrorKind::Uncertain);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
    }
}

// rule: X-9
#[test]
fn a_read_is_asked_anew_each_time_and_nothing_follows_from_what_it_said() {
    let (mut harness, conn) = Harness::connected();
    let show = "SHOW CREATE RELAY r;";
    let read = |harness: &mut Harness, answer: &str| {
        let (call, _, reference) = harness.execute(show);
        let (id, sent) = harness.command(conn);
        assert_eq!(
            (&*sent.query, sent.expected_transaction_position),
            (show, None)
        );
        let mut body = completed(&reference);
        if let ReplyBody::CommandOutcome(outcome) = &mut body {
            outcome.message = answer.into();
        }
        harness.reply(conn, id, body);
        harness.outcome(call)
    };
    assert_eq!(read(&mut harness, "as it was").message, "as it was");
    let (call, _, reference) = harness.execute("ALTER RELAY r SET CAPACITY 5;");
    let (id, _) = harness.command(conn);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
    // A node that lags may say what was before, even after it said more, and neither is made one with the other.
    for answer in ["as it is", "as it was", "as it is"] {
        assert_eq!(read(&mut harness, answer).message, answer);
    }
    // A read that another node answers is that node's: it is followed to no leader and repeated for no other answer.
    harness.frame(conn, leadership(led_by("http://b:2")));
    assert_eq!(read(&mut harness, "as it was").message, "as it was");
    harness.opens_nothing();
    assert_eq!(harness.quiet(conn, MINUTE), []);
}

/// Answers the request that restores an endpoint, which has to be the next one.
fn restored(harness: &mut Harness, conn: ConnId, what: Open) {
    if what == Open::Producer {
        let (wire, _) = harness.open_ingestor(conn);
        harness.reply(conn, wire, producer_opened(ingestor("d", "i")));
    } else {
        let (wire, _) = harness.open_emitter(conn);
        harness.reply(conn, wire, consumer_opened(emitter("d", "e")));
    }
}

// rule: P-8, EC-5, D-5, B-16, SM-5
#[test]
fn an_endpoint_that_nobody_calls_is_restored_whoever_opens_the_next_session() {
    type Opener = fn(&mut Harness);
    let openers: [(&str, Opener); 4] = [
        ("nobody", |_| {}),
        ("a command", |harness| {
            harness.execute(CREATE);
        }),
        ("a reader of events", |harness| {
            harness.call(Call::NextEvent);
        }),
        ("an open", |harness| {
            harness.open(Role::Producer, "other");
        }),
    ];
    for what in [Open::Producer, Open::Consumer] {
        for (who, opener) in openers {
            let (mut harness, conn) = Harness::connected();
            let endpoint = open(&mut harness, conn, what).endpoint.unwrap();
            harness.lose(conn);
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Interrupted);
            opener(&mut harness);
            let conn = harness.reconnected();
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Restoring, "{what:?}, {who}");
            restored(&mut harness, conn, what);
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Active, "{what:?}, {who}");
            if what == Open::Producer {
                let admission = harness.engine.admission(endpoint);
                assert_eq!(admission, ProducerAdmission::Open);
            } else {
                // Its reader learns of the gap all the same.
                let next = harness.call(Call::NextDelivery(endpoint));
                harness.fails(next, ErrorKind::Interrupted);
            }
        }
    }
}

// rule: P-8, EC-5, D-1
#[test]
fn an_endpoint_that_nobody_calls_is_restored_on_the_session_that_commands_moved_to() {
    for what in [Open::Producer, Open::Consumer] {
        let (mut harness, conn) = Harness::connected();
        let endpoint = open(&mut harness, conn, what).endpoint.unwrap();
        let (next, call, reference) = harness.redirected(conn, "http://b:2");
        harness.complete(next, call, &reference);
        harness.lose(conn);
        restored(&mut harness, next, what);
        let state = harness.engine.endpoint_state(endpoint);
        assert_eq!(state, EndpointState::Active, "{what:?}");
    }
}

// rule: T-6, P-8, EC-5
#[test]
fn an_endpoint_whose_restoration_ends_each_call_is_restored_after_growing_waits() {
    for what in [Open::Producer, Open::ReadConsumer] {
        for (code, grows) in [(11, true), (13, true), (14, false)] {
            let (mut harness, mut conn) = Harness::connected();
            let opened = open(&mut harness, conn, what);
            harness.quiet(conn, MINUTE);
            harness.lose(conn);
            if let Some(call) = opened.call {
                harness.fails(call, ErrorKind::Interrupted);
            }
            let mut waits = Vec::new();
            for _ in 0..6 {
                conn = harness.reconnected();
                let back = harness.now;
                while harness.all_sent(conn).is_empty() {
                    harness.pass(10 * MS);
                }
                waits.push(harness.now - back);
                // Long enough that the session itself counts as one that lasted.
                harness.pass(3 * SEC);
                let message = "no good".into();
                harness.close(conn, Cause::Status { code, message });
            }
            println!("{what:?} after {code}: waits {waits:?}");
            assert_eq!(waits[0], 0);
            if grows {
                assert!(waits[5] >= SEC, "{what:?} after {code}: {waits:?}");
            } else {
                assert!(waits.iter().all(|wait| *wait == 0), "{waits:?}");
            }
        }
    }
}
