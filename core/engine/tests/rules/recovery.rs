//! Reconnect rates and jitter, idle sessions and dead connections: D-2 to D-6, S-7, K-5, P-8, EC-5,
//! T-8.

use std::collections::BTreeMap;

use nervix_engine::{
    Call, CallId, CallResult, Cause, ClockEventKind, ConnId, EndpointId, EndpointState, ErrorKind,
    EventKind, PendingSubmission, Role,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT, RETRY_TIMEOUT};

const HOSTS: u64 = 100;
const MINUTE: u64 = 60 * SEC;
const CREATE: &str = "CREATE SCHEMA a (b I64);";

fn connection_refused() -> Cause {
    Cause::Unreachable("connection refused".into())
}

/// The kinds of open resource, with or without a waiting call.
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

/// An open resource and its waiting call.
struct Opened {
    call: Option<CallId>,
    endpoint: Option<EndpointId>,
}

fn open(harness: &mut Harness, conn: ConnId, resource: Open) -> Opened {
    let (mut call, mut endpoint) = (None, None);
    match resource {
        Open::Subscription | Open::ReadSubscription => {
            harness.subscription(conn, "s", 1);
            if resource == Open::ReadSubscription {
                call = Some(harness.call(Call::NextEvent));
            }
        }
        Open::Clock | Open::ReadClock => {
            harness.follow(conn, "d", clock(1, paced()));
            if resource == Open::ReadClock {
                call = Some(harness.call(Call::NextClockEvent));
            }
        }
        Open::Producer | Open::SentBatch | Open::ClosingProducer => {
            let (id, _) = harness.producer(conn);
            endpoint = Some(id);
            if resource != Open::Producer {
                let submission = harness.submit(id, 1);
                harness.expect_batch(conn);
                call = Some(harness.call(Call::Rejoin(id, submission)));
            }
            if resource == Open::ClosingProducer {
                call = Some(harness.call(Call::Close(id)));
                harness.expect_sent(conn);
            }
        }
        Open::Consumer | Open::ReadConsumer | Open::ClosingConsumer => {
            let (id, _) = harness.consumer(conn);
            endpoint = Some(id);
            if resource == Open::ReadConsumer {
                call = Some(harness.call(Call::NextDelivery(id)));
                harness.expect_read(conn);
            } else if resource == Open::ClosingConsumer {
                call = Some(harness.call(Call::Close(id)));
                harness.expect_sent(conn);
            }
        }
    }
    harness.sends_nothing(conn);
    Opened { call, endpoint }
}

/// Counts the times in buckets of width `part`.
fn histogram(times: &[u64], from: u64, part: u64) -> BTreeMap<u64, usize> {
    let mut histogram = BTreeMap::new();
    for time in times {
        *histogram.entry((time - from) / part).or_default() += 1;
    }
    histogram
}

// rule: D-5, D-2
#[test]
fn reconnects_are_jittered() {
    const WINDOW: u64 = 250 * MS;
    let mut first = Vec::new();
    let mut retry_times = Vec::new();
    let mut cut = 0;
    for seed in 0..HOSTS {
        let mut harness = Harness::with_seed(seed);
        let conn = harness.connect();
        harness.subscription(conn, "s", 1);
        harness.advance_collecting(conn, MINUTE);
        harness.call(Call::NextEvent);
        cut = harness.now;
        harness.lose(conn);
        let (conn, _) = harness.reopened();
        first.push(harness.now);
        harness.close(conn, connection_refused());
        while harness.now < cut + 10 * SEC {
            let (conn, _) = harness.reopened();
            retry_times.push(harness.now);
            harness.close(conn, connection_refused());
        }
    }
    let tenths = histogram(&first, cut, WINDOW / 10);
    println!("first attempts in each tenth: {tenths:?}");
    assert!(
        first.iter().all(|time| *time <= cut + WINDOW),
        "a quarter of a second at most"
    );
    assert!(tenths.len() == 10, "every tenth is used: {tenths:?}");
    assert!(tenths.values().all(|part| *part <= 25), "{tenths:?}");
    // And they stay apart while the node stays away.
    let peak = histogram(&retry_times, cut, WINDOW / 10)
        .into_values()
        .max();
    println!("at most {peak:?} further attempts in 25 ms");
    assert!(peak <= Some(25));
}

/// Applies `node` to every connection for ten minutes. Returns the number of connections.
fn ten_minutes(harness: &mut Harness, mut node: impl FnMut(&mut Harness, ConnId)) -> usize {
    let end = harness.now + 10 * MINUTE;
    let mut attempts = 0;
    loop {
        while harness.will_open() {
            let (conn, _) = harness.opened();
            attempts += 1;
            node(harness, conn);
        }
        match harness.next_wakeup() {
            Some(time) if time < end => harness.advance(time.saturating_sub(harness.now)),
            _ => return attempts,
        }
    }
}

// rule: D-2, D-4, S-7, K-5, EC-5
#[test]
fn reconnect_rate_is_bounded() {
    // At full backoff, attempts are 0.5 to 1 s apart with a waiting call, and 7.5 to 15 s without.
    let (busy, idle) = (600..=1215, 40..=95);
    for (resource, expected) in [
        (Open::ReadSubscription, &busy),
        (Open::ReadClock, &busy),
        (Open::ReadConsumer, &busy),
        (Open::Subscription, &idle),
        (Open::Clock, &idle),
        (Open::Producer, &idle),
        (Open::Consumer, &idle),
    ] {
        let (mut harness, conn) = Harness::connected();
        let opened = open(&mut harness, conn, resource);
        harness.advance_collecting(conn, MINUTE);
        harness.lose(conn);
        // The host keeps reading after the gap.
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
            other => assert!(other.is_none(), "{resource:?}: {other:?}"),
        }
        let attempts = ten_minutes(&mut harness, |harness, conn| {
            harness.close(conn, connection_refused())
        });
        println!("{resource:?}: {attempts} attempts in ten minutes");
        assert!(expected.contains(&attempts), "{resource:?}: {attempts}");
    }
}

// rule: D-2, D-6, T-5
#[test]
fn flapping_server_does_not_reset_backoff() {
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
            harness.expect_subscribe(conn);
            let (code, message) = (13, "malformed".into());
            harness.close(conn, Cause::Status { code, message });
        }),
        ("restores and resets", |harness, conn| {
            harness.greet(conn);
            let (id, _) = harness.expect_subscribe(conn);
            let generation = 1000 + conn.0;
            harness.reply(conn, id, opened("s", generation, numbers()));
            harness.lose(conn);
        }),
    ];
    for (name, node) in nodes {
        for (resource, expected) in [
            (Open::ReadSubscription, 600..=1215),
            (Open::Subscription, 40..=95),
        ] {
            let (mut harness, conn) = Harness::connected();
            let mut reader = open(&mut harness, conn, resource).call;
            harness.advance_collecting(conn, MINUTE);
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
            println!(
                "{name}, {resource:?}: {attempts} attempts in ten minutes, {gaps} gaps \
                      reported"
            );
            assert!(
                expected.contains(&attempts),
                "{name}, {resource:?}: {attempts}"
            );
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
fn flapping_server_does_not_starve_others() {
    let mut harness = Harness::new(&["http://a:1", "http://b:2"]);
    let conn = harness.connect();
    harness.subscription(conn, "s", 1);
    harness.advance_collecting(conn, MINUTE);
    harness.lose(conn);
    let mut dialed_origins = Vec::new();
    let conn = loop {
        let (conn, origin) = harness.reopened();
        dialed_origins.push(origin.clone());
        harness.greet(conn);
        if origin == "http://a:1" {
            break conn;
        }
        assert!(dialed_origins.len() < 4, "{dialed_origins:?}");
        harness.lose(conn);
    };
    assert_eq!(dialed_origins, ["http://b:2", "http://a:1"]);
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
}

// rule: D-2
#[test]
fn repeated_calls_do_not_defeat_backoff() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.advance_collecting(conn, MINUTE);
    harness.lose(conn);
    harness.event();
    let end = harness.now + 10 * MINUTE;
    let mut attempts = 0;
    while harness.now < end {
        // Each call asks for a session at once, and waits for it no longer than a moment.
        let call = harness.call(Call::NextEvent);
        harness.advance(20 * MS);
        harness.stop(call, nervix_engine::Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        while harness.will_open() {
            attempts += 1;
            let (conn, _) = harness.opened();
            harness.close(conn, connection_refused());
        }
    }
    println!("{attempts} attempts in ten minutes");
    assert!((300..=620).contains(&attempts), "{attempts}");
}

// rule: D-2
#[test]
fn served_call_resets_backoff() {
    let (mut harness, mut conn) = Harness::connected();
    for _ in 0..20 {
        let (call, _, reference) = harness.execute(CREATE);
        let (id, _) = harness.expect_command(conn);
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
fn stable_connection_resets_backoff() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.call(Call::NextEvent);
    let mut conn = conn;
    for _ in 0..20 {
        harness.advance_collecting(conn, 2 * SEC);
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
fn refused_restorations_are_rate_limited() {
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
    let mut attempt_times: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let (mut report_count, mut reported_clock) = (0, 0);
    while harness.now < end {
        if !harness.is_waiting(submit) {
            // Nothing was submitted within the call's own time, and the host tries again.
            harness.fails(submit, ErrorKind::Transport);
            submit = harness.call(Call::Submit(producer, content(1)));
        }
        for message in harness.advance_collecting(conn, 0) {
            let (resource, body) = match message.request {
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
            attempt_times.entry(resource).or_default().push(harness.now);
            harness.reply(conn, message.request_id, body);
        }
        if !harness.is_waiting(reader) {
            match harness.result(reader) {
                Ok(CallResult::Event(event)) => {
                    assert!(matches!(event.kind, EventKind::RestorationFailed { .. }));
                }
                other => panic!("{other:?}"),
            }
            report_count += 1;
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
            reported_clock += 1;
            clocks = harness.call(Call::NextClockEvent);
        }
        harness.advance(10 * MS);
    }
    assert!(harness.is_waiting(next) && !harness.is_reset(conn));
    assert_eq!(attempt_times.len(), 4, "{attempt_times:?}");
    for (resource, times) in &attempt_times {
        println!("{resource}: asked for {} times in ten minutes", times.len());
        assert!(
            (40..=95).contains(&times.len()),
            "{resource}: {}",
            times.len()
        );
        let waits: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(
            waits[6] > waits[3] && waits[3] > waits[0],
            "{resource}: {waits:?}"
        );
        assert!(
            waits.iter().all(|wait| *wait <= 16 * SEC),
            "{resource}: {waits:?}"
        );
    }
    assert_eq!(report_count, attempt_times["subscription"].len());
    assert_eq!(reported_clock, attempt_times["clock"].len());
}

// rule: T-8, EC-2, P-6
#[test]
fn idle_resources_stay_open() {
    for resource in ALL {
        // Closing a consumer is subject to the ordinary request timeout.
        if resource == Open::ClosingConsumer {
            continue;
        }
        let (mut harness, conn) = Harness::connected();
        let opened = open(&mut harness, conn, resource);
        assert_eq!(
            harness.advance_collecting(conn, 10 * REQUEST_TIMEOUT),
            [],
            "{resource:?}"
        );
        assert!(!harness.is_reset(conn), "{resource:?}");
        harness.opens_nothing();
        assert!(
            opened.call.is_none_or(|call| harness.is_waiting(call)),
            "{resource:?}"
        );
    }
}

// rule: T-8, D-6, SM-1
#[test]
fn dead_connection_is_detected_within_two_timeouts() {
    for resource in ALL {
        for idle in [0, 1, 25] {
            let (mut harness, conn) = Harness::connected();
            let opened = open(&mut harness, conn, resource);
            if resource != Open::ClosingConsumer {
                harness.advance_collecting(conn, idle * REQUEST_TIMEOUT / 10);
            }
            harness.advance(2 * REQUEST_TIMEOUT);
            assert!(harness.is_reset(conn), "{resource:?} after {idle}");
            match resource {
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
                _ => match (resource, harness.result(opened.call.unwrap())) {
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
                    (_, other) => panic!("{resource:?}: {other:?}"),
                },
            }
            let conn = harness.reconnected();
            assert_eq!(harness.all_sent(conn).len(), 1, "{resource:?} is restored");
        }
    }
}

// rule: T-8, C-6
#[test]
fn silence_is_detected_on_full_exchange() {
    let (mut harness, conn) = Harness::connected();
    let mut calls = Vec::new();
    for _ in 0..32 {
        let (consumer, _) = harness.consumer(conn);
        calls.push(harness.call(Call::NextDelivery(consumer)));
        harness.expect_read(conn);
        let (producer, _) = harness.producer(conn);
        harness.call(Call::Close(producer));
        harness.expect_sent(conn);
    }
    harness.watch.probes_when_full = true;
    harness.advance(2 * REQUEST_TIMEOUT);
    assert!(harness.is_reset(conn));
    for call in calls {
        harness.fails(call, ErrorKind::Interrupted);
    }
}

// rule: EC-6, T-8
#[test]
fn consumer_close_obeys_request_timeout() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let closing_consumer = open(&mut harness, conn, Open::ClosingConsumer)
        .call
        .unwrap();
    let end = harness.now + REQUEST_TIMEOUT;
    while harness.now < end {
        // The session is alive, and this request alone is forgotten.
        assert!(harness.is_waiting(closing_consumer) && !harness.is_reset(conn));
        harness.frame(conn, rows("s", 1, 1, 0..1));
        harness.advance(SEC);
    }
    assert!(harness.is_reset(conn));
    assert!(matches!(
        harness.result(closing_consumer),
        Ok(CallResult::Closed)
    ));
}

// rule: P-5, P-7, T-8, B-14
#[test]
fn unanswered_batch_waits_indefinitely() {
    // Outcomes have no time limit, so the connection stays open. The host must bound the wait.
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let submission = harness.submit(producer, 1);
    let (batch, ..) = harness.expect_batch(conn);
    for _ in 0..10 {
        let call = harness.call(Call::Rejoin(producer, submission));
        assert_eq!(harness.advance_collecting(conn, REQUEST_TIMEOUT), []);
        harness.stop(call, nervix_engine::Stop::Deadline);
        let error = harness.fails(call, ErrorKind::Deadline);
        assert!(error.message.contains("stays with the producer"), "{error}");
        let unresolved = PendingSubmission {
            id: submission,
            is_resolved: false,
        };
        assert_eq!(harness.engine.pending(producer), [unresolved]);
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
fn calls_time_out_without_server() {
    let (mut harness, conn) = Harness::connected();
    let (producer, _) = harness.producer(conn);
    let (sent_call, _, reference) = harness.execute(CREATE);
    harness.expect_command(conn);
    harness.lose(conn);
    let start = harness.now;
    let (unwritten, ..) = harness.execute("CREATE SCHEMA b (b I64);");
    let calls = [
        (sent_call, ErrorKind::Uncertain),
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
            Some((conn, _)) => harness.close(conn, connection_refused()),
            None => break,
        }
    }
    for (call, kind) in calls {
        let error = harness.fails(call, kind);
        if call == sent_call {
            assert_eq!(error.reference.as_deref(), Some(&*reference));
        }
    }
    // Only the producer wants the session back.
    harness.engine.free_endpoint(harness.time(), producer);
    harness.opens_nothing();
    assert_eq!(harness.engine.next_wakeup(), None, "nothing is left to do");
}

// rule: D-6, D-5, F-8, E-3
#[test]
fn all_loss_causes_are_reported_alike() {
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
        harness.expect_batch(conn);
        let delivery = harness.deliver(conn, consumer, 1, 1);
        let settle = harness.settle(&delivery, nervix_engine::Decision::Ack);
        harness.expect_settlement(conn);
        let next = harness.call(Call::NextDelivery(consumer));
        harness.expect_read(conn);
        let (command, _, reference) = harness.execute(CREATE);
        let (_, first) = harness.expect_command(conn);
        let suggest = harness.suggest("S");
        harness.expect_sent(conn);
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
        // Stopping the call reports an unknown outcome and the reference to recover it with.
        let conn = harness.reconnected();
        harness.expect_clock_attach(conn);
        harness.expect_subscribe(conn);
        harness.expect_open_ingestor(conn);
        harness.expect_open_emitter(conn);
        let (_, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, first);
        harness.shut_down();
        let error = harness.fails(command, ErrorKind::Uncertain);
        assert_eq!(error.reference.as_deref(), Some(&*reference));
    }
}

// rule: X-9
#[test]
fn reads_are_not_cached() {
    let (mut harness, conn) = Harness::connected();
    let show = "SHOW CREATE RELAY r;";
    let read = |harness: &mut Harness, answer: &str| {
        let (call, _, reference) = harness.execute(show);
        let (id, sent_command) = harness.expect_command(conn);
        assert_eq!(
            (
                &*sent_command.query,
                sent_command.expected_transaction_position
            ),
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
    let (id, _) = harness.expect_command(conn);
    harness.reply(conn, id, completed(&reference));
    harness.outcome(call);
    // A lagging node may return older data. Replies are passed on unchanged.
    for answer in ["as it is", "as it was", "as it is"] {
        assert_eq!(read(&mut harness, answer).message, answer);
    }
    // A follower's reply is final: the read is neither redirected nor retried.
    harness.frame(conn, leadership(led_by("http://b:2")));
    assert_eq!(read(&mut harness, "as it was").message, "as it was");
    harness.opens_nothing();
    assert_eq!(harness.advance_collecting(conn, MINUTE), []);
}

/// Answers the request that restores an endpoint, which has to be the next one.
fn restored(harness: &mut Harness, conn: ConnId, resource: Open) {
    if resource == Open::Producer {
        let (open_id, _) = harness.expect_open_ingestor(conn);
        harness.reply(conn, open_id, producer_opened(ingestor("d", "i")));
    } else {
        let (open_id, _) = harness.expect_open_emitter(conn);
        harness.reply(conn, open_id, consumer_opened(emitter("d", "e")));
    }
}

// rule: P-8, EC-5, D-5, B-16, SM-5
#[test]
fn idle_endpoint_is_restored() {
    type Opener = fn(&mut Harness);
    let openers: [(&str, Opener); 4] = [
        ("no call", |_| {}),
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
    for resource in [Open::Producer, Open::Consumer] {
        for (label, opener) in openers {
            let (mut harness, conn) = Harness::connected();
            let endpoint = open(&mut harness, conn, resource).endpoint.unwrap();
            harness.lose(conn);
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Interrupted);
            opener(&mut harness);
            let conn = harness.reconnected();
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Restoring, "{resource:?}, {label}");
            restored(&mut harness, conn, resource);
            let state = harness.engine.endpoint_state(endpoint);
            assert_eq!(state, EndpointState::Active, "{resource:?}, {label}");
            if resource == Open::Producer {
                let admission = harness.engine.admission(endpoint);
                assert_eq!(admission, ProducerAdmission::Open);
            } else {
                // The reader is still notified of the gap.
                let next = harness.call(Call::NextDelivery(endpoint));
                harness.fails(next, ErrorKind::Interrupted);
            }
        }
    }
}

// rule: P-8, EC-5, D-1
#[test]
fn idle_endpoint_is_restored_on_new_leader() {
    for resource in [Open::Producer, Open::Consumer] {
        let (mut harness, conn) = Harness::connected();
        let endpoint = open(&mut harness, conn, resource).endpoint.unwrap();
        let (next, call, reference) = harness.redirected(conn, "http://b:2");
        harness.complete(next, call, &reference);
        harness.lose(conn);
        restored(&mut harness, next, resource);
        let state = harness.engine.endpoint_state(endpoint);
        assert_eq!(state, EndpointState::Active, "{resource:?}");
    }
}

// rule: T-6, P-8, EC-5
#[test]
fn malformed_restoration_backs_off() {
    for resource in [Open::Producer, Open::ReadConsumer] {
        for (code, grows) in [(11, true), (13, true), (14, false)] {
            let (mut harness, mut conn) = Harness::connected();
            let opened = open(&mut harness, conn, resource);
            harness.advance_collecting(conn, MINUTE);
            harness.lose(conn);
            if let Some(call) = opened.call {
                harness.fails(call, ErrorKind::Interrupted);
            }
            let mut waits = Vec::new();
            for _ in 0..6 {
                conn = harness.reconnected();
                let reconnected_at = harness.now;
                while harness.all_sent(conn).is_empty() {
                    harness.advance(10 * MS);
                }
                waits.push(harness.now - reconnected_at);
                // Long enough for the connection to count as stable.
                harness.advance(3 * SEC);
                let message = "no good".into();
                harness.close(conn, Cause::Status { code, message });
            }
            println!("{resource:?} after {code}: waits {waits:?}");
            assert_eq!(waits[0], 0);
            if grows {
                assert!(waits[5] >= SEC, "{resource:?} after {code}: {waits:?}");
            } else {
                assert!(waits.iter().all(|wait| *wait == 0), "{waits:?}");
            }
        }
    }
}
