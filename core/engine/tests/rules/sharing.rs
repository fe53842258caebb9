//! Idle things are free, and an interrupted read hides nothing from other readers.

use std::time::{Duration, Instant};

use nervix_engine::{Call, CallResult, ClockEventKind, ConnId, ErrorKind, Role};
use nervix_wire::types::SubscriptionEndReason;

use crate::common::frames::*;
use crate::common::SEC;
use crate::harness::Harness;

/// The least time in which the engine handles an event that changes nothing.
fn cost_of_event(harness: &mut Harness) -> Duration {
    let sample = |_| {
        let start = Instant::now();
        harness.engine.wake(harness.time());
        harness.engine.next_wakeup();
        start.elapsed()
    };
    (0..200).map(sample).min().unwrap()
}

fn follow(harness: &mut Harness, conn: ConnId, domain: &str) {
    let options = nervix_engine::PrepareOptions {
        domain: Some(domain.to_owned()),
        ..Default::default()
    };
    let (attach, _) = harness.prepare_with("ATTACH DOMAIN CLOCK;", options);
    harness.call(Call::Execute(attach));
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attached(domain, clock(7, paced())));
}

/// Producers and consumers are left out, because a server allows a session only 32 of each.
#[test]
fn events_do_not_visit_idle_things() {
    type Add = fn(&mut Harness, ConnId, u64);
    let things: [(&str, Add); 6] = [
        ("sleeps", |harness, _, number| {
            let clock = harness.engine.domain_clock("d").unwrap();
            harness.call(Call::SleepUntil(clock, i64::MAX - number as i64));
        }),
        ("event readers", |harness, _, _| {
            harness.call(Call::NextEvent);
        }),
        ("clock readers", |harness, _, _| {
            harness.call(Call::NextClockEvent);
        }),
        ("clocks", |harness, conn, number| {
            follow(harness, conn, &format!("d{number}"));
        }),
        ("lookups", |harness, _, _| {
            harness.suggest("S");
        }),
        ("opens", |harness, _, _| {
            harness.open(Role::Producer, "i");
        }),
    ];
    for (name, add) in things {
        let (mut harness, conn) = Harness::connected();
        harness.follow(conn, "d", clock(7, paced()));
        // The first ones fill the exchange, if they send a request.
        let [few, many] = [0..100, 100..3000].map(|numbers| {
            numbers.for_each(|number| add(&mut harness, conn, number));
            cost_of_event(&mut harness)
        });
        assert!(many < 5 * few, "{name}: {few:?}, then {many:?}");
    }
}

fn read(harness: &mut Harness, request: &Call) -> CallResult {
    let call = harness.call(request.clone());
    harness.result(call).unwrap()
}

fn unread(harness: &mut Harness, result: &CallResult) {
    harness.engine.unread(harness.time(), result.clone());
    harness.pump();
}

/// Describes a result without its place in the queue.
fn describe(result: &CallResult) -> String {
    match result {
        CallResult::Delivery(delivery) => format!("{:?}", delivery.reference),
        CallResult::Event(event) => format!("{:?}", event.kind),
        other => format!("{other:?}"),
    }
}

/// Checks that two results, once returned, reach other readers in order and count once.
fn assert_unread(harness: &mut Harness, request: &Call, results: &[CallResult; 2]) {
    let counts = harness.engine.counts();
    for order in [[0, 1, 1], [1, 0, 0]] {
        for index in order {
            unread(harness, &results[index]);
        }
        for result in results {
            assert_eq!(describe(&read(harness, request)), describe(result));
        }
    }
    let waiting = harness.call(request.clone());
    if harness.is_waiting(waiting) {
        unread(harness, &results[1]);
        let result = harness.result(waiting).unwrap();
        assert_eq!(describe(&result), describe(&results[1]));
    } else {
        assert!(matches!(
            harness.result(waiting),
            Ok(CallResult::EndOfStream)
        ));
    }
    assert_eq!(harness.engine.counts(), counts);
}

// rule: EC-2, EC-6
#[test]
fn unread_deliveries_return_to_their_attachment() {
    let (mut harness, conn) = Harness::connected();
    let (consumer, _) = harness.consumer(conn);
    let results = [1, 2].map(|n| CallResult::Delivery(harness.deliver(conn, consumer, n, n)));
    let request = Call::NextDelivery(consumer);
    assert_unread(&mut harness, &request, &results);

    harness.advance(2 * SEC);
    harness.lose(conn);
    let [cancelled, waiting] = [(); 2].map(|()| harness.call(request.clone()));
    let error = harness.fails(cancelled, ErrorKind::Interrupted);
    unread(&mut harness, &results[0]);
    assert!(harness.is_waiting(waiting), "it can no longer be settled");
    let now = harness.time();
    harness.engine.unread_interruption(now, consumer, error);
    harness.pump();
    harness.fails(waiting, ErrorKind::Interrupted);
}

// rule: B-7
#[test]
fn unread_events_return_even_after_the_last() {
    for last in [
        delivery_lost("s", 1, 2),
        ended("s", 1, SubscriptionEndReason::RelayRemoved),
    ] {
        let (mut harness, conn) = Harness::connected();
        harness.subscription(conn, "s", 1);
        harness.frame(conn, delivery_lost("s", 1, 1));
        harness.frame(conn, last);
        let results = [(); 2].map(|()| read(&mut harness, &Call::NextEvent));
        assert_unread(&mut harness, &Call::NextEvent, &results);
    }
}

// rule: B-9
#[test]
fn unread_clock_events_return_even_after_the_last() {
    for last in [clock_ticked("d", 8, 1), clock_ended("d")] {
        for is_dedicated in [false, true] {
            let (mut harness, conn) = Harness::connected();
            harness.follow(conn, "d", clock(7, paced()));
            let request = match is_dedicated {
                true => Call::NextDomainClockEvent(harness.engine.add_clock_reader("d").unwrap()),
                false => Call::NextClockEvent,
            };
            harness.frame(conn, clock_observed("d", clock(8, paced())));
            harness.frame(conn, last.clone());
            let results = [(); 2].map(|()| read(&mut harness, &request));
            assert_unread(&mut harness, &request, &results);
        }
    }
}

// rule: B-9
#[test]
fn unread_clock_events_do_not_outlive_a_gap() {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(7, paced()));
    harness.frame(conn, clock_observed("d", clock(8, paced())));
    harness.frame(conn, clock_ticked("d", 8, 1));
    let results = [(); 2].map(|()| read(&mut harness, &Call::NextClockEvent));
    harness.lose(conn);
    let gap = read(&mut harness, &Call::NextClockEvent);
    for result in results.iter().chain([&gap]) {
        unread(&mut harness, result);
    }
    assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
    harness.no_clock_event();
}

// rule: B-9
#[test]
fn unread_clock_event_keeps_its_place() {
    let (mut harness, conn) = Harness::connected();
    for domain in ["d", "e"] {
        follow(&mut harness, conn, domain);
        harness.frame(conn, clock_ticked(domain, 7, 1));
    }
    let first = read(&mut harness, &Call::NextClockEvent);
    unread(&mut harness, &first);
    assert_eq!(&*harness.clock_event().domain, "d");
}

// rule: K-3
#[test]
fn unread_clock_event_skips_later_attachment() {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(7, paced()));
    harness.frame(conn, clock_observed("d", clock(8, paced())));
    let old = read(&mut harness, &Call::NextClockEvent);
    harness.execute("DETACH DOMAIN CLOCK;");
    let (id, _) = harness.expect_clock_detach(conn);
    harness.reply(conn, id, clock_detached("d"));
    harness.follow(conn, "d", clock(8, paced()));
    unread(&mut harness, &old);
    harness.no_clock_event();
}
