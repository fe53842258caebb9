//! Domain clocks: K-1 to K-5, B-9, B-11, CL-1.

use nervix_engine::{
    Call, CallId, CallResult, ClockEvent, ClockEventKind, ClockId, ConnId, Disposition,
    DomainClock, ErrorKind, EventKind, ProjectionError, Stop, Tick,
};
use nervix_wire::types::*;
use proptest::prelude::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT};

const ATTACH: &str = "ATTACH DOMAIN CLOCK;";
const DETACH: &str = "DETACH DOMAIN CLOCK;";

fn harness_with_clock() -> (Harness, ConnId) {
    let (mut harness, conn) = Harness::connected();
    harness.follow(conn, "d", clock(7, paced()));
    (harness, conn)
}

fn expect_tick(event: &ClockEvent) -> (u64, u64) {
    match &event.kind {
        ClockEventKind::Tick { generation, tick } => (*generation, tick.id),
        other => panic!("{other:?}"),
    }
}

fn expect_state(event: &ClockEvent) -> &DomainClockObservation {
    match &event.kind {
        ClockEventKind::State(clock) => clock,
        other => panic!("{other:?}"),
    }
}

fn current_tick_id(harness: &Harness) -> Option<u64> {
    harness.engine.domain_clock("d").unwrap().tick.map(|t| t.id)
}

/// Drops the connection, consumes the gap and reconnects with a reader waiting.
fn reconnect(harness: &mut Harness, conn: ConnId) -> (ConnId, CallId) {
    harness.lose(conn);
    let event = harness.clock_event();
    assert_eq!(event.kind, ClockEventKind::Interrupted);
    let reader = harness.call(Call::NextClockEvent);
    assert!(harness.is_waiting(reader));
    let conn = harness.reconnected();
    (conn, reader)
}

fn read(harness: &mut Harness, reader: CallId) -> ClockEvent {
    match harness.result(reader) {
        Ok(CallResult::ClockEvent(event)) => event,
        other => panic!("{other:?}"),
    }
}

/// Asserts that the clock is not restored after a reconnect.
fn assert_forgotten(harness: &mut Harness, conn: ConnId) {
    harness.lose(conn);
    assert!(harness
        .clock_events()
        .iter()
        .all(|event| event.kind != ClockEventKind::Interrupted));
    harness.suggest("S");
    let conn = harness.reconnected();
    harness.advance(20 * MS);
    for message in harness.all_sent(conn) {
        assert!(
            matches!(message.request, ClientRequest::SuggestRequest(_)),
            "{message:?}"
        );
    }
}

// rule: K-1, B-11, L-2
#[test]
fn attach_provides_clock_before_events() {
    let (mut harness, conn) = Harness::connected();
    assert!(harness.engine.domain_clock("d").is_none());
    let (call, ..) = harness.execute("  attach  domain clock ");
    let (id, domain) = harness.expect_clock_attach(conn);
    assert_eq!(domain, "d");
    assert!(harness.engine.domain_clock("d").is_none());
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    let read = harness.engine.domain_clock("d").unwrap();
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert_eq!((&*read.domain, read.tick), ("d", None));
    assert_eq!(read.clock, clock(7, paced()));
    // The clock in the attach reply produces no event.
    harness.no_clock_event();
    assert!(harness.engine.domain_clock("e").is_none());
}

// rule: K-1, K-5
#[test]
fn wrong_domain_in_attach_reply_is_violation() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("ATTACH DOMAIN CLOCK;");
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attached("e", clock(7, paced())));
    assert!(harness.is_reset(conn));
    assert!(harness.engine.domain_clock("e").is_none());
    let conn = harness.reconnected();
    let (id, domain) = harness.expect_clock_attach(conn);
    assert_eq!(domain, "d");
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    // The same applies to an automatic reattach.
    let (conn, _) = reconnect(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attached("e", clock(8, paced())));
    assert!(harness.is_reset(conn));
    assert!(harness.engine.domain_clock("e").is_none());
    let conn = harness.reconnected();
    assert_eq!(harness.expect_clock_attach(conn).1, "d");
}

// rule: K-1
#[test]
fn attach_requires_domain() {
    let mut harness = Harness::with(&["http://a:1"], None);
    let conn = harness.connect();
    for query in [ATTACH, DETACH] {
        let (call, ..) = harness.execute(query);
        assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
        harness.sends_nothing(conn);
    }
}

// rule: K-1
#[test]
fn refused_attach_fails() {
    for refusal in [clock_domain_not_found("d"), clock_attach_failed("not now")] {
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.execute(ATTACH);
        let (id, _) = harness.expect_clock_attach(conn);
        harness.reply(conn, id, refusal);
        let outcome = harness.outcome(call);
        assert_eq!(outcome.disposition, Disposition::Failed);
        assert!(!outcome.message.is_empty());
        assert!(harness.engine.domain_clock("d").is_none());
        harness.frame(conn, clock_observed("d", clock(7, paced())));
        harness.frame(conn, clock_ticked("d", 7, 1));
        harness.no_clock_event();
        assert_forgotten(&mut harness, conn);
    }
}

// rule: K-1, B-11
#[test]
fn duplicate_attach_fails() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute(ATTACH);
    if harness.is_waiting(call) {
        let (id, _) = harness.expect_clock_attach(conn);
        harness.reply(conn, id, clock_already_attached("d"));
    }
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
    assert!(harness.engine.domain_clock("d").is_some(), "still followed");
    harness.frame(conn, clock_ticked("d", 7, 1));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 1));
}

// rule: K-1, K-3
#[test]
fn detach_discards_clock() {
    for answer in [clock_detached("d"), clock_not_attached("d")] {
        let (mut harness, conn) = harness_with_clock();
        harness.frame(conn, clock_ticked("d", 7, 1));
        let (call, ..) = harness.execute(DETACH);
        let (id, domain) = harness.expect_clock_detach(conn);
        assert_eq!(domain, "d");
        harness.frame(conn, clock_ticked("d", 7, 2));
        harness.reply(conn, id, answer);
        harness.outcome(call);
        assert!(harness.engine.domain_clock("d").is_none());
        harness.frame(conn, clock_ticked("d", 7, 3));
        harness.frame(conn, clock_observed("d", clock(8, paced())));
        harness.no_clock_event();
        assert_forgotten(&mut harness, conn);
    }
}

// rule: K-1
#[test]
fn failed_detach_keeps_clock() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute(DETACH);
    let (id, _) = harness.expect_clock_detach(conn);
    harness.reply(conn, id, clock_detach_failed("no"));
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
    harness.frame(conn, clock_ticked("d", 7, 1));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 1));
    let (conn, _) = reconnect(&mut harness, conn);
    assert_eq!(harness.expect_clock_attach(conn).1, "d");
}

// rule: K-1, C-9
#[test]
fn cancelled_attach_has_no_effect() {
    for stage in [
        CancellationStage::BeforeAdmission,
        CancellationStage::AfterAdmission,
    ] {
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.execute(ATTACH);
        let (id, _) = harness.expect_clock_attach(conn);
        harness.reply(conn, id, cancelled(stage));
        harness.fails(call, ErrorKind::Cancelled);
        assert!(harness.engine.domain_clock("d").is_none());
        harness.frame(conn, clock_ticked("d", 7, 1));
        harness.no_clock_event();
        assert_forgotten(&mut harness, conn);
    }
}

// rule: K-1, C-9
#[test]
fn detach_cancelled_after_admission_succeeds() {
    for (stage, follows) in [
        (CancellationStage::BeforeAdmission, true),
        (CancellationStage::AfterAdmission, false),
    ] {
        let (mut harness, conn) = harness_with_clock();
        let (call, ..) = harness.execute(DETACH);
        let (id, _) = harness.expect_clock_detach(conn);
        harness.reply(conn, id, cancelled(stage));
        let _ = harness.result(call);
        assert_eq!(harness.engine.domain_clock("d").is_some(), follows);
        if follows {
            harness.frame(conn, clock_ticked("d", 7, 1));
            assert_eq!(expect_tick(&harness.clock_event()), (7, 1));
        } else {
            assert_forgotten(&mut harness, conn);
        }
    }
}

// rule: K-1, K-5
#[test]
fn no_reattach_during_detach() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute(DETACH);
    harness.expect_clock_detach(conn);
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    let mut reply_count = 0;
    for _ in 0..30 {
        for message in harness.all_sent(conn) {
            match message.request {
                ClientRequest::SuggestRequest(_) => {}
                // The old connection is gone, so this detach is redundant but harmless.
                ClientRequest::DetachDomainClockRequest(_) => {
                    reply_count += 1;
                    harness.reply(conn, message.request_id, clock_not_attached("d"));
                }
                other => panic!("{other:?}"),
            }
        }
        harness.advance(100 * MS);
    }
    assert!(reply_count <= 1);
    assert!(!harness.is_waiting(call));
    harness.outcome(call);
    assert!(harness.engine.domain_clock("d").is_none());
    assert_forgotten(&mut harness, conn);
}

// rule: K-1, K-5
#[test]
fn detach_stops_reattach_retries() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, reader) = reconnect(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attach_failed("not now"));
    let event = read(&mut harness, reader);
    assert!(matches!(
        event.kind,
        ClockEventKind::RestorationFailed { .. }
    ));
    let (call, ..) = harness.execute(DETACH);
    harness.advance(5 * SEC);
    if harness.is_waiting(call) {
        let (id, _) = harness.expect_clock_detach(conn);
        harness.sends_nothing(conn);
        harness.reply(conn, id, clock_not_attached("d"));
    }
    harness.outcome(call);
    harness.advance(60 * SEC);
    for message in harness.all_sent(conn) {
        assert_eq!(message.request, ClientRequest::ListDomainsRequest);
        harness.reply(conn, message.request_id, domain_list(&["d"]));
    }
    assert!(harness.engine.domain_clock("d").is_none());
    harness.no_clock_event();
}

// rule: K-1, K-5
#[test]
fn detach_follows_pending_attach() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, _) = reconnect(&mut harness, conn);
    let (attach, _) = harness.expect_clock_attach(conn);
    let (call, ..) = harness.execute(DETACH);
    let (detach, _) = harness.expect_clock_detach(conn);
    harness.reply(conn, attach, clock_attached("d", clock(7, paced())));
    harness.reply(conn, detach, clock_detached("d"));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(harness.engine.domain_clock("d").is_none());
    harness.frame(conn, clock_ticked("d", 7, 3));
    assert!(harness
        .clock_events()
        .iter()
        .all(|event| !matches!(event.kind, ClockEventKind::Tick { .. })));
    assert_forgotten(&mut harness, conn);
}

// rule: K-2
#[test]
fn unattached_domain_frames_are_ignored() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute(ATTACH);
    let (id, _) = harness.expect_clock_attach(conn);
    // Before the reply nothing is followed.
    harness.frame(conn, clock_observed("d", clock(9, paced())));
    harness.frame(conn, clock_ticked("d", 9, 5));
    harness.frame(conn, clock_ended("d"));
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    harness.outcome(call);
    for domain in ["e", "D", "d "] {
        harness.frame(conn, clock_observed(domain, clock(9, paced())));
        harness.frame(conn, clock_ticked(domain, 9, 5));
        harness.frame(conn, clock_ended(domain));
    }
    harness.no_clock_event();
    assert!(!harness.is_reset(conn));
    assert_eq!(
        harness.engine.domain_clock("d").unwrap().clock,
        clock(7, paced())
    );
}

// rule: K-2, B-11
#[test]
fn tick_waits_for_its_generation() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 8, 4));
    harness.no_clock_event();
    assert_eq!(current_tick_id(&harness), None);
    harness.frame(conn, clock_observed("d", clock(8, paced())));
    assert_eq!(
        current_tick_id(&harness),
        Some(4),
        "it waited for its clock"
    );
    harness.frame(conn, clock_ticked("d", 8, 5));
    assert_eq!(*expect_state(&harness.clock_event()), clock(8, paced()));
    assert_eq!(expect_tick(&harness.clock_event()), (8, 5));
    // And none of the generation before it.
    harness.frame(conn, clock_ticked("d", 7, 100));
    harness.no_clock_event();
    assert_eq!(current_tick_id(&harness), Some(5));
}

// rule: K-2, B-9
#[test]
fn no_events_after_end() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 1));
    harness.frame(conn, clock_ended("d"));
    harness.frame(conn, clock_ticked("d", 7, 2));
    harness.frame(conn, clock_observed("d", clock(8, paced())));
    let events = harness.clock_events();
    assert_eq!(
        events.last().unwrap().kind,
        ClockEventKind::Ended(DomainClockAttachmentEndReason::DomainRemoved)
    );
    assert!(events.len() <= 2, "{events:?}");
    assert!(harness.engine.domain_clock("d").is_none());
    // Until a new attach, which follows the domain afresh.
    harness.follow(conn, "d", clock(1, paced()));
    harness.frame(conn, clock_ticked("d", 1, 1));
    assert_eq!(expect_tick(&harness.clock_event()), (1, 1));
}

// rule: K-2, K-5
#[test]
fn ended_attachment_is_not_restored() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ended("d"));
    harness.clock_events();
    assert_forgotten(&mut harness, conn);
}

// rule: K-3, B-9
#[test]
fn states_and_ticks_are_coalesced_to_newest() {
    let (mut harness, conn) = harness_with_clock();
    for id in 1..50 {
        harness.frame(conn, clock_ticked("d", 7, id));
    }
    assert_eq!(expect_tick(&harness.clock_event()), (7, 49));
    harness.no_clock_event();
    for generation in 8..20 {
        harness.frame(conn, clock_observed("d", clock(generation, paced())));
        harness.frame(conn, clock_ticked("d", generation, generation));
    }
    assert_eq!(*expect_state(&harness.clock_event()), clock(19, paced()));
    assert_eq!(expect_tick(&harness.clock_event()), (19, 19));
    harness.no_clock_event();
}

// rule: K-3
#[test]
fn stale_tick_is_ignored() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 10));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 10));
    for id in [10, 9, 1] {
        harness.frame(conn, clock_ticked("d", 7, id));
    }
    harness.no_clock_event();
    assert_eq!(current_tick_id(&harness), Some(10));
    harness.frame(conn, clock_ticked("d", 7, 13));
    harness.frame(conn, clock_ticked("d", 7, 12));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 13));
    harness.no_clock_event();
}

// rule: K-3
#[test]
fn new_state_discards_older_events() {
    for state in [
        clock(8, paced()),
        clock(7, DomainClockObservedState::StoppedDomainClock),
        clock(7, DomainClockObservedState::UninstalledDomainClock),
        clock(8, DomainClockObservedState::UnpacedDomainClock),
    ] {
        let (mut harness, conn) = harness_with_clock();
        harness.frame(conn, clock_ticked("d", 7, 10));
        harness.frame(conn, clock_observed("d", state.clone()));
        let read = harness.engine.domain_clock("d").unwrap();
        // A read is at least as recent as the last event.
        if read.clock == state {
            assert_eq!(read.tick, None);
        }
        let events = harness.clock_events();
        assert_eq!(*expect_state(events.last().unwrap()), state);
        let read = harness.engine.domain_clock("d").unwrap();
        assert_eq!((read.clock, read.tick), (state, None));
    }
}

// rule: K-3
#[test]
fn same_generation_state_keeps_tick() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.clock_event();
    harness.frame(conn, clock_observed("d", clock(7, paced())));
    for event in harness.clock_events() {
        expect_state(&event);
    }
    assert_eq!(current_tick_id(&harness), Some(10));
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.no_clock_event();
}

// rule: K-4
#[test]
fn ids_and_timestamps_keep_full_range() {
    let (mut harness, conn) = Harness::connected();
    harness.follow(
        conn,
        "d",
        clock(0, DomainClockObservedState::UninstalledDomainClock),
    );
    assert_eq!(
        harness.engine.domain_clock("d").unwrap().clock.generation,
        0
    );
    let extreme = DomainClockObservedState::PacedDomainClock(PacedDomainClock {
        period_nanos: u64::MAX,
        skew_nanos: u64::MAX,
        logical_origin_unix_nanos: i64::MIN,
        utc_anchor_unix_nanos: i64::MAX,
        time_rate: f64::MIN_POSITIVE,
    });
    harness.frame(conn, clock_observed("d", clock(u64::MAX, extreme.clone())));
    let frame = server(ServerBody::DomainClockTicked(DomainClockTicked {
        domain: "d".into(),
        generation: u64::MAX,
        tick_id: u64::MAX,
        logical_boundary_unix_nanos: i64::MIN,
        authority_utc_unix_nanos: i64::MAX,
        serving_logical_unix_nanos: -1,
    }));
    harness.frame(conn, frame);
    assert_eq!(
        *expect_state(&harness.clock_event()),
        clock(u64::MAX, extreme.clone())
    );
    let tick = Tick {
        id: u64::MAX,
        logical_boundary: i64::MIN,
        authority_utc: i64::MAX,
        serving_logical: -1,
    };
    assert_eq!(
        harness.clock_event().kind,
        ClockEventKind::Tick {
            generation: u64::MAX,
            tick
        }
    );
    let read = harness.engine.domain_clock("d").unwrap();
    assert_eq!(
        (read.clock, read.tick),
        (clock(u64::MAX, extreme), Some(tick))
    );
    assert!(!harness.is_reset(conn));
}

// rule: K-4, F-4, F-8
#[test]
fn invalid_pace_is_violation() {
    for (period_nanos, time_rate) in [
        (1, 0.0),
        (1, -1.0),
        (1, f64::NAN),
        (1, f64::INFINITY),
        (0, 1.0),
    ] {
        let state = DomainClockObservedState::PacedDomainClock(PacedDomainClock {
            period_nanos,
            skew_nanos: 0,
            logical_origin_unix_nanos: 0,
            utc_anchor_unix_nanos: 0,
            time_rate,
        });
        let (mut harness, conn) = harness_with_clock();
        let message = ServerMessage {
            body: ServerBody::DomainClockObserved(DomainClockObserved {
                domain: "d".into(),
                clock: clock(8, state),
            }),
        };
        let frame = nervix_wire::encode_server(&message).unwrap();
        harness.frame(conn, frame);
        assert!(harness.is_reset(conn), "{message:?}");
        assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
        let read = harness.engine.domain_clock("d").unwrap();
        assert_eq!(read.clock.generation, 7, "the last valid clock");
    }
}

// rule: K-5, B-9, B-11, D-5
#[test]
fn reconnect_reports_gap_then_state() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.clock_event();
    harness.frame(conn, clock_ticked("d", 7, 11));
    harness.lose(conn);
    let read_between = harness.engine.domain_clock("d").unwrap();
    assert_eq!(
        (read_between.clock, read_between.tick),
        (clock(7, paced()), None)
    );
    // The unread tick is dropped and the gap is reported once.
    assert_eq!(harness.clock_event().kind, ClockEventKind::Interrupted);
    let reader = harness.call(Call::NextClockEvent);
    let conn = harness.reconnected();
    let (id, domain) = harness.expect_clock_attach(conn);
    assert_eq!(domain, "d");
    harness.frame(conn, clock_ticked("d", 7, 20));
    assert!(harness.is_waiting(reader), "nothing before its reply");
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    let event = read(&mut harness, reader);
    assert_eq!(
        *expect_state(&event),
        clock(7, paced()),
        "reported even if unchanged"
    );
    assert_eq!(current_tick_id(&harness), None);
    // The frontier starts anew.
    harness.frame(conn, clock_ticked("d", 7, 3));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 3));
    harness.no_clock_event();
}

// rule: K-5, D-5
#[test]
fn restores_clocks_first() {
    let (mut harness, conn) = harness_with_clock();
    harness.subscription(conn, "s", 1);
    let (call, ..) = harness.execute("USE e;");
    harness.outcome(call);
    harness.follow(conn, "e", clock(1, paced()));
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    harness.expect_command(conn);
    harness.lose(conn);
    let conn = harness.reconnected();
    let mut request_order = Vec::new();
    for message in harness.all_sent(conn) {
        match message.request {
            ClientRequest::AttachDomainClockRequest(attach) => {
                request_order.push(attach.domain.clone());
                let reply = clock_attached(&attach.domain, clock(7, paced()));
                harness.reply(conn, message.request_id, reply);
            }
            ClientRequest::SubscribeRequest(_) => {
                request_order.push("subscription".into());
                harness.reply(conn, message.request_id, opened("s", 2, numbers()));
            }
            ClientRequest::CommandRequest(_) => {
                request_order.push("command".into());
                harness.reply(conn, message.request_id, completed(&reference));
            }
            other => panic!("{other:?}"),
        }
    }
    if request_order.len() == 3 {
        let (id, _) = harness.expect_command(conn);
        request_order.push("command".into());
        harness.reply(conn, id, completed(&reference));
    }
    request_order[..2].sort();
    assert_eq!(request_order, ["d", "e", "subscription", "command"]);
    harness.outcome(call);
}

// rule: K-5, B-9
#[test]
fn already_attached_keeps_attachment() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.clock_event();
    let (conn, reader) = reconnect(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_already_attached("d"));
    let read_now = harness.engine.domain_clock("d").unwrap();
    assert_eq!((read_now.clock, read_now.tick), (clock(7, paced()), None));
    assert!(
        harness.is_waiting(reader),
        "with that session's later events"
    );
    harness.frame(conn, clock_observed("d", clock(8, paced())));
    assert_eq!(
        *expect_state(&read(&mut harness, reader)),
        clock(8, paced())
    );
    harness.frame(conn, clock_ticked("d", 8, 1));
    assert_eq!(expect_tick(&harness.clock_event()), (8, 1));
}

// rule: K-5
#[test]
fn missing_domain_ends_attachment() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, reader) = reconnect(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_domain_not_found("d"));
    assert_eq!(
        read(&mut harness, reader).kind,
        ClockEventKind::Ended(DomainClockAttachmentEndReason::DomainRemoved)
    );
    assert!(harness.engine.domain_clock("d").is_none());
    harness.no_clock_event();
    assert_forgotten(&mut harness, conn);
}

// rule: K-5, B-9
#[test]
fn refused_reattach_is_reported_and_retried() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, mut reader) = reconnect(&mut harness, conn);
    let mut waits = Vec::new();
    for _ in 0..6 {
        let since = harness.now;
        let id = loop {
            if let Some(message) = harness.all_sent(conn).pop() {
                assert!(matches!(
                    message.request,
                    ClientRequest::AttachDomainClockRequest(_)
                ));
                break message.request_id;
            }
            harness.advance(10 * MS);
            assert!(harness.now - since < 120 * SEC);
        };
        waits.push(harness.now - since);
        harness.reply(conn, id, clock_attach_failed("not now"));
        assert!(matches!(
            read(&mut harness, reader).kind,
            ClockEventKind::RestorationFailed { .. }
        ));
        assert!(
            harness.engine.domain_clock("d").is_some(),
            "kept interrupted"
        );
        reader = harness.call(Call::NextClockEvent);
        assert!(harness.is_waiting(reader));
    }
    assert!(waits[1] > 0 && waits[5] > waits[1], "{waits:?}");
    harness.reopens_within(conn);
}

impl Harness {
    /// Waits for the reattach and accepts it.
    fn reopens_within(&mut self, conn: ConnId) {
        for _ in 0..6000 {
            if let Some(message) = self.all_sent(conn).pop() {
                self.reply(
                    conn,
                    message.request_id,
                    clock_attached("d", clock(9, paced())),
                );
                self.frame(conn, clock_ticked("d", 9, 1));
                assert_eq!(current_tick_id(self), Some(1));
                return;
            }
            self.advance(20 * MS);
        }
        panic!("never again");
    }
}

// rule: K-5, T-8
#[test]
fn unanswered_restoration_ends_its_session() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, reader) = reconnect(&mut harness, conn);
    harness.expect_clock_attach(conn);
    harness.advance(REQUEST_TIMEOUT + SEC);
    assert!(harness.is_reset(conn));
    // A reader opens the next session rather than wait for the transport to fail.
    let mut reader = reader;
    let conn = harness.reconnected();
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attached("d", clock(8, paced())));
    for _ in 0..3 {
        let event = read(&mut harness, reader);
        if matches!(event.kind, ClockEventKind::State(_)) {
            assert_eq!(*expect_state(&event), clock(8, paced()));
            return;
        }
        assert!(matches!(
            event.kind,
            ClockEventKind::RestorationFailed { .. } | ClockEventKind::Interrupted
        ));
        reader = harness.call(Call::NextClockEvent);
    }
    panic!("no state");
}

/// Redirects to `http://b:2`. Returns the new connection and the redirected command.
fn redirect_to_b(harness: &mut Harness, conn: ConnId) -> (ConnId, CallId, String) {
    harness.redirected(conn, "http://b:2")
}

// rule: K-2, K-5, D-1
#[test]
fn redirect_moves_clock_without_gap() {
    let (mut harness, conn) = harness_with_clock();
    // A producer keeps the retired connection open.
    harness.producer(conn);
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.clock_event();
    let (next, ..) = redirect_to_b(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(next);
    // The retired connection still delivers events.
    harness.frame(conn, clock_ticked("d", 7, 11));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 11));
    harness.reply(next, id, clock_attached("d", clock(7, paced())));
    assert_eq!(
        current_tick_id(&harness),
        Some(11),
        "the newest tick is kept"
    );
    harness.frame(next, clock_ticked("d", 7, 11));
    harness.frame(next, clock_ticked("d", 7, 5));
    for event in harness.clock_events() {
        assert_eq!(
            *expect_state(&event),
            clock(7, paced()),
            "no gap, no old tick"
        );
    }
    harness.frame(next, clock_ticked("d", 7, 12));
    assert_eq!(expect_tick(&harness.clock_event()), (7, 12));
    // The retired connection is now ignored.
    harness.frame(conn, clock_observed("d", clock(30, paced())));
    harness.frame(conn, clock_ticked("d", 30, 40));
    harness.frame(conn, clock_ticked("d", 7, 41));
    harness.frame(conn, clock_ended("d"));
    assert!(!harness.is_reset(conn));
    harness.no_clock_event();
    assert_eq!(current_tick_id(&harness), Some(12));
    harness.frame(next, clock_ended("d"));
    assert_eq!(
        harness.clock_event().kind,
        ClockEventKind::Ended(DomainClockAttachmentEndReason::DomainRemoved)
    );
}

// rule: K-5
#[test]
fn change_during_redirect_is_reported() {
    for state in [
        clock(8, paced()),
        clock(7, DomainClockObservedState::StoppedDomainClock),
    ] {
        let (mut harness, conn) = harness_with_clock();
        harness.frame(conn, clock_ticked("d", 7, 10));
        harness.clock_event();
        let (next, ..) = redirect_to_b(&mut harness, conn);
        let (id, _) = harness.expect_clock_attach(next);
        harness.reply(next, id, clock_attached("d", state.clone()));
        let events = harness.clock_events();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(*expect_state(&events[0]), state);
        assert_eq!(current_tick_id(&harness), None);
    }
}

// rule: K-3, K-5, B-11
#[test]
fn stale_reattach_reply_is_ignored() {
    for state in [
        clock(8, paced()),
        clock(7, DomainClockObservedState::StoppedDomainClock),
    ] {
        let (mut harness, conn) = harness_with_clock();
        harness.frame(conn, clock_ticked("d", 7, 10));
        harness.clock_event();
        let (next, ..) = redirect_to_b(&mut harness, conn);
        let (id, _) = harness.expect_clock_attach(next);
        // This state overtakes the older reply on the other connection.
        harness.frame(conn, clock_observed("d", state.clone()));
        assert_eq!(*expect_state(&harness.clock_event()), state);
        harness.reply(next, id, clock_attached("d", clock(7, paced())));
        harness.frame(next, clock_ticked("d", 7, 10));
        harness.no_clock_event();
        assert_eq!(harness.engine.domain_clock("d").unwrap().clock, state);
        assert_eq!(current_tick_id(&harness), None);
        harness.frame(next, clock_observed("d", state.clone()));
        for event in harness.clock_events() {
            assert_eq!(*expect_state(&event), state);
        }
        // Later events come from the new connection.
        harness.frame(next, clock_observed("d", clock(9, paced())));
        harness.frame(next, clock_ticked("d", 9, 1));
        assert_eq!(*expect_state(&harness.clock_event()), clock(9, paced()));
        assert_eq!(expect_tick(&harness.clock_event()), (9, 1));
    }
}

// rule: K-5, K-1
#[test]
fn redirect_during_detach_attaches_nothing() {
    let (mut harness, conn) = harness_with_clock();
    let (detach, ..) = harness.execute(DETACH);
    let (id, _) = harness.expect_clock_detach(conn);
    let (next, _) = {
        harness.frame(
            conn,
            ending(SessionEndReason::LeaderRedirect(LeaderRedirect {
                leader: Some(endpoints("b", Some("http://b:2"))),
            })),
        );
        harness.suggest("S");
        harness.reopened()
    };
    harness.greet(next);
    harness.advance(20 * MS);
    for message in harness.all_sent(next) {
        match message.request {
            ClientRequest::SuggestRequest(_) => {}
            ClientRequest::DetachDomainClockRequest(_) => {
                harness.reply(next, message.request_id, clock_not_attached("d"));
            }
            other => panic!("{other:?} for {id}"),
        }
    }
    harness.outcome(detach);
    assert!(harness.engine.domain_clock("d").is_none());
}

// rule: K-5, B-11
#[test]
fn attach_is_retried_after_loss() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute(ATTACH);
    harness.expect_clock_attach(conn);
    harness.lose(conn);
    assert!(harness.is_waiting(call));
    let conn = harness.reconnected();
    let (id, _) = harness.expect_clock_attach(conn);
    harness.sends_nothing(conn);
    harness.reply(conn, id, clock_attached("d", clock(7, paced())));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(harness.engine.domain_clock("d").is_some());
    // There was no gap in a clock that was never followed.
    harness.no_clock_event();
}

// rule: B-11, B-1
#[test]
fn stopped_attach_is_recovered() {
    for (reason, kind) in [
        (Stop::Cancelled, ErrorKind::Cancelled),
        (Stop::Deadline, ErrorKind::Deadline),
    ] {
        for cancels in [false, true] {
            let (mut harness, conn) = Harness::connected();
            let (call, execution, _) = harness.execute(ATTACH);
            let (id, _) = harness.expect_clock_attach(conn);
            harness.stop(call, reason);
            harness.fails(call, kind);
            let reconnect = harness.call(Call::Execute(execution));
            let mut attached = false;
            for _ in 0..10 {
                for message in harness.all_sent(conn) {
                    match message.request {
                        ClientRequest::CancelRequest(cancel) => {
                            assert_eq!(cancel.target_request_id, id);
                            let (state, answer) = if cancels {
                                (
                                    CancelState::Requested,
                                    cancelled(CancellationStage::AfterAdmission),
                                )
                            } else {
                                attached = true;
                                (
                                    CancelState::NotInFlight,
                                    clock_attached("d", clock(7, paced())),
                                )
                            };
                            harness.reply(conn, id, answer);
                            harness.reply(conn, message.request_id, cancel_outcome(id, state));
                        }
                        ClientRequest::AttachDomainClockRequest(_) => {
                            let answer = if attached {
                                clock_already_attached("d")
                            } else {
                                attached = true;
                                clock_attached("d", clock(7, paced()))
                            };
                            harness.reply(conn, message.request_id, answer);
                        }
                        other => panic!("{other:?}"),
                    }
                }
                harness.advance(100 * MS);
            }
            if !attached {
                // It never asked for a cancellation: the first attach is answered late.
                harness.reply(conn, id, clock_attached("d", clock(7, paced())));
            }
            let outcome = harness.outcome(reconnect);
            assert!(matches!(
                outcome.disposition,
                Disposition::Completed | Disposition::Failed
            ));
            let read = harness.engine.domain_clock("d").unwrap();
            assert_eq!(read.clock, clock(7, paced()), "the session follows it");
            harness.frame(conn, clock_ticked("d", 7, 1));
            assert_eq!(expect_tick(&harness.clock_event()), (7, 1));
        }
    }
}

// rule: B-9
#[test]
fn clocks_of_two_domains_do_not_mix() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute("USE e;");
    harness.outcome(call);
    harness.follow(conn, "e", clock(3, paced()));
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.frame(conn, clock_ticked("e", 3, 10));
    harness.frame(conn, clock_ticked("d", 7, 11));
    let mut observations: Vec<_> = harness
        .clock_events()
        .iter()
        .map(|event| (event.domain.to_string(), expect_tick(event)))
        .collect();
    observations.sort();
    assert_eq!(
        observations,
        [("d".to_owned(), (7, 11)), ("e".to_owned(), (3, 10))]
    );
    // A detach of the selected one leaves the other.
    let (call, ..) = harness.execute(DETACH);
    let (id, domain) = harness.expect_clock_detach(conn);
    assert_eq!(domain, "e");
    harness.reply(conn, id, clock_detached("e"));
    harness.outcome(call);
    harness.frame(conn, clock_ticked("e", 3, 11));
    harness.frame(conn, clock_ticked("d", 7, 12));
    let event = harness.clock_event();
    assert_eq!((&*event.domain, expect_tick(&event)), ("d", (7, 12)));
    harness.no_clock_event();
}

// rule: B-9
#[test]
fn reader_waits_without_attachments() {
    let (mut harness, conn) = Harness::connected();
    let reader = harness.call(Call::NextClockEvent);
    assert!(harness.is_waiting(reader));
    harness.follow(conn, "d", clock(7, paced()));
    harness.frame(conn, clock_ticked("d", 7, 1));
    assert_eq!(expect_tick(&read(&mut harness, reader)), (7, 1));
    let reader = harness.call(Call::NextClockEvent);
    harness.shut_down();
    harness.fails(reader, ErrorKind::Closed);
}

// rule: B-9, K-5
#[test]
fn gaps_are_coalesced() {
    let (mut harness, conn) = harness_with_clock();
    let mut conn = conn;
    for round in 0..10 {
        harness.lose(conn);
        harness.suggest("S");
        conn = harness.reconnected();
        let (id, _) = harness.expect_clock_attach(conn);
        harness.all_sent(conn);
        harness.reply(conn, id, clock_attached("d", clock(8 + round, paced())));
        harness.frame(conn, clock_ticked("d", 8 + round, 1));
    }
    let events = harness.clock_events();
    assert_eq!(events[0].kind, ClockEventKind::Interrupted);
    assert_eq!(*expect_state(&events[1]), clock(17, paced()));
    assert_eq!(expect_tick(&events[2]), (17, 1));
    assert_eq!(events.len(), 3, "{events:?}");
}

// rule: CL-1, S-5
#[test]
fn missing_domain_time_is_reported_as_gap() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let frame = server(ServerBody::SubscriptionRowsSkipped(
        SubscriptionRowsSkipped {
            subscription: handle("s", 1),
            cause: RowsSkippedCause::DomainTimeUnavailable,
            skipped_rows: 4,
            message: "the domain has no time".into(),
        },
    ));
    harness.frame(conn, frame);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    match harness.event().kind {
        EventKind::RowsSkipped { rows, cause, .. } => {
            assert_eq!((rows, cause), (4, RowsSkippedCause::DomainTimeUnavailable));
        }
        other => panic!("{other:?}"),
    }
    assert!(matches!(harness.event().kind, EventKind::Rows(_)));
}

// ---- projections

fn clock_in_state(state: DomainClockObservedState) -> DomainClock {
    DomainClock {
        domain: "d".into(),
        clock: clock(1, state),
        tick: None,
    }
}

fn paced_as(period: u64, skew: u64, origin: i64, anchor: i64, rate: f64) -> DomainClock {
    clock_in_state(DomainClockObservedState::PacedDomainClock(
        PacedDomainClock {
            period_nanos: period,
            skew_nanos: skew,
            logical_origin_unix_nanos: origin,
            utc_anchor_unix_nanos: anchor,
            time_rate: rate,
        },
    ))
}

// rule: B-11
#[test]
fn stopped_clock_has_no_time() {
    for state in [
        DomainClockObservedState::StoppedDomainClock,
        DomainClockObservedState::UninstalledDomainClock,
    ] {
        let clock = clock_in_state(state);
        let none = ProjectionError::NoTime;
        assert_eq!(clock.logical_time_at(5), Err(none));
        assert_eq!(clock.wall_duration_until(5, 6), Err(none));
        assert_eq!(clock.admission_window(5), Err(none));
        assert_eq!(clock.admits(5, 6), Err(none));
    }
    let clock = clock_in_state(DomainClockObservedState::UnpacedDomainClock);
    assert_eq!(clock.logical_time_at(-5), Ok(-5));
    assert_eq!(clock.wall_duration_until(i64::MIN, i64::MAX), Ok(u64::MAX));
    assert_eq!(clock.wall_duration_until(6, 5), Ok(0));
    assert_eq!(clock.admission_window(5), Ok(None));
    assert_eq!(clock.admits(5, i64::MIN), Ok(true));
}

// rule: B-11, K-4
#[test]
fn projection_rounding() {
    let second = 1_000_000_000;
    let fast_clock = paced_as(second, 0, 0, 0, 4.0);
    assert_eq!(
        fast_clock.wall_duration_until(0, second as i64),
        Ok(second / 4),
        "one second of logical time"
    );
    assert_eq!(fast_clock.wall_duration_until(0, 1), Ok(1));
    assert_eq!(paced_as(1, 0, 0, 0, 0.3).logical_time_at(10), Ok(3));
    let even = paced_as(second, 0, 100, 50, 1.0);
    assert_eq!(even.logical_time_at(i64::MIN), Ok(100), "never before");
    let time = 50 + 3_500_000_000;
    assert_eq!(even.logical_time_at(time), Ok(100 + 3_500_000_000));
    assert_eq!(
        even.admission_window(time),
        Ok(Some((100, 100 + 3 * 1_000_000_000)))
    );
    assert_eq!(
        paced_as(1, 0, i64::MAX, 0, 1.0).logical_time_at(1),
        Err(ProjectionError::OutOfRange)
    );
    assert_eq!(
        paced_as(1, 0, 0, 0, 1e300).logical_time_at(1),
        Err(ProjectionError::OutOfRange)
    );
    assert_eq!(
        paced_as(1, 0, 0, 0, 1e-300).wall_duration_until(0, 1),
        Err(ProjectionError::OutOfRange)
    );
    // Gaps between the centers, and the 256 that are kept.
    let gaps = paced_as(10, 2, 0, 0, 1.0);
    for (event, admitted) in [
        (9998, true),
        (10000, true),
        (10002, true),
        (10003, false),
        (9997, false),
        (10000 - 255 * 10 - 2, true),
        (10000 - 255 * 10 - 3, false),
        (10000 - 256 * 10, false),
        (i64::MIN, false),
        (i64::MAX, false),
    ] {
        assert_eq!(gaps.admits(10_005, event), Ok(admitted), "{event}");
    }
}

fn checked_i64(value: i128) -> Result<i64, ProjectionError> {
    i64::try_from(value).map_err(|_| ProjectionError::OutOfRange)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None,
        ..ProptestConfig::default() })]

    // rule: B-11, K-4
    #[test]
    fn projection_matches_contract(
        period in prop_oneof![1u64..50, 1u64..2_000_000_000, any::<u64>().prop_map(|p| p.max(1))],
        skew in prop_oneof![0u64..100, any::<u64>()],
        origin in prop_oneof![-1000i64..1000, any::<i64>()],
        anchor in prop_oneof![-1000i64..1000, any::<i64>()],
        rate in prop_oneof![Just(1.0f64), Just(4.0), 0.001f64..1000.0],
        utc in prop_oneof![-2000i64..5000, any::<i64>()],
        other in prop_oneof![-2000i64..5000, any::<i64>()],
    ) {
        let clock = paced_as(period, skew, origin, anchor, rate);
        let elapsed = (i128::from(utc) - i128::from(anchor)).max(0);
        let passed = if rate == 1.0 { elapsed } else { ((elapsed as f64) * rate).floor() as i128 };
        let logical = checked_i64(i128::from(origin) + passed);
        prop_assert_eq!(clock.logical_time_at(utc), logical);
        let Ok(logical) = logical else { return Ok(()) };
        let delta = i128::from(other) - i128::from(logical);
        let wait = if delta <= 0 {
            0
        } else if rate == 1.0 {
            delta
        } else {
            ((delta as f64 / rate).ceil() as i128).max(1)
        };
        prop_assert_eq!(
            clock.wall_duration_until(utc, other),
            u64::try_from(wait).map_err(|_| ProjectionError::OutOfRange)
        );
        let newest = (i128::from(logical) - i128::from(origin)) / i128::from(period);
        let earliest = (newest - 255).max(0);
        let center = |index: i128| i128::from(origin) + index * i128::from(period);
        prop_assert_eq!(
            clock.admission_window(utc),
            Ok(Some((checked_i64(center(earliest)).unwrap(), checked_i64(center(newest)).unwrap())))
        );
        // Every kept center, one after the other.
        let admitted = (earliest..=newest).any(|index| {
            (i128::from(other) - center(index)).unsigned_abs() <= u128::from(skew)
        });
        prop_assert_eq!(clock.admits(utc, other), Ok(admitted));
    }
}

// ---- model-based test of the event queue

#[derive(Debug, Clone)]
enum Step {
    Observed { newer: bool, paced: bool },
    Ticked { ahead: u64, generations: i8 },
    Lost,
    Restored { newer: bool, paced: bool },
    AlreadyAttached,
    Refused,
    Read,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        2 => (any::<bool>(), prop::bool::weighted(0.8))
            .prop_map(|(newer, paced)| Step::Observed { newer, paced }),
        5 => (0u64..4, prop_oneof![6 => Just(0i8), 1 => Just(-1), 1 => Just(1)])
            .prop_map(|(ahead, generations)| Step::Ticked { ahead, generations }),
        1 => Just(Step::Lost),
        3 => (any::<bool>(), prop::bool::weighted(0.8))
            .prop_map(|(newer, paced)| Step::Restored { newer, paced }),
        1 => Just(Step::AlreadyAttached),
        1 => Just(Step::Refused),
        4 => Just(Step::Read),
    ];
    prop::collection::vec(step, 1..60)
}

/// The expected clock state and unread events.
struct Model {
    clock: DomainClockObservation,
    tick: Option<u64>,
    /// A tick of a generation that was not observed yet.
    early_tick: Option<(u64, u64)>,
    attached: bool,
    gap: bool,
    refused: bool,
    state: bool,
    unread: bool,
}

impl Model {
    fn is_paced(&self) -> bool {
        matches!(
            self.clock.state,
            DomainClockObservedState::PacedDomainClock(_)
        )
    }

    fn next(&self, newer: bool, is_paced: bool) -> DomainClockObservation {
        let state = if is_paced {
            paced()
        } else {
            DomainClockObservedState::StoppedDomainClock
        };
        clock(self.clock.generation + u64::from(newer), state)
    }

    fn install(&mut self, observed: DomainClockObservation) {
        let same_generation = self.clock.generation == observed.generation;
        let early_tick = self.early_tick.take();
        self.clock = observed;
        if !same_generation || !self.is_paced() {
            (self.tick, self.unread) = (None, false);
        }
        self.state = true;
        match early_tick {
            Some((generation, id)) if generation == self.clock.generation && self.is_paced() => {
                (self.tick, self.unread) = (Some(id), true);
            }
            _ => {}
        }
    }

    /// Everything that is unread, in its order.
    fn take(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        if std::mem::take(&mut self.gap) {
            events.push("gap".to_owned());
        }
        if std::mem::take(&mut self.refused) {
            events.push("refused".to_owned());
        }
        if std::mem::take(&mut self.state) {
            events.push(format!("state {:?}", self.clock));
        }
        if std::mem::take(&mut self.unread) {
            events.push(format!(
                "tick {} of {}",
                self.tick.unwrap(),
                self.clock.generation
            ));
        }
        events
    }
}

fn summarize(events: &[ClockEvent]) -> Vec<String> {
    events
        .iter()
        .map(|event| match &event.kind {
            ClockEventKind::Interrupted => "gap".to_owned(),
            ClockEventKind::RestorationFailed { .. } => "refused".to_owned(),
            ClockEventKind::State(clock) => format!("state {clock:?}"),
            ClockEventKind::Tick { generation, tick } => {
                format!("tick {} of {generation}", tick.id)
            }
            other => panic!("{other:?}"),
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None,
        ..ProptestConfig::default() })]

    // rule: K-2, K-3, K-5, B-9, B-11
    #[test]
    fn event_queue_matches_model(steps in steps()) {
        let (mut harness, mut conn) = harness_with_clock();
        let mut model = Model {
            clock: clock(7, paced()),
            tick: None,
            early_tick: None,
            attached: true,
            gap: false,
            refused: false,
            state: false,
            unread: false,
        };
        for step in steps {
            match step {
                Step::Observed { newer, paced } if model.attached => {
                    let observed = model.next(newer, paced);
                    harness.frame(conn, clock_observed("d", observed.clone()));
                    model.install(observed);
                }
                Step::Ticked { ahead, generations } if model.attached => {
                    let generation =
                        model.clock.generation.saturating_add_signed(generations.into());
                    let id = (model.tick.unwrap_or(0) + ahead).max(1);
                    harness.frame(conn, clock_ticked("d", generation, id));
                    // Of a later generation it waits until that one is observed.
                    if generation == model.clock.generation
                        && model.is_paced()
                        && model.tick.is_none_or(|last| id > last)
                    {
                        (model.tick, model.unread) = (Some(id), true);
                    } else if generation > model.clock.generation {
                        model.early_tick = Some((generation, id));
                    }
                }
                Step::Lost => {
                    let was_attached = model.attached;
                    harness.lose(conn);
                    harness.suggest("S");
                    conn = harness.reconnected();
                    if was_attached {
                        (model.gap, model.refused, model.state) = (true, false, false);
                    }
                    (model.tick, model.unread, model.early_tick) = (None, false, None);
                    model.attached = false;
                }
                Step::Restored { .. } | Step::AlreadyAttached | Step::Refused
                    if !model.attached => {
                    let attach = loop {
                        let sent_messages = harness.advance_collecting(conn, 100 * MS);
                        let attach = sent_messages.iter().find(|message| {
                            matches!(message.request, ClientRequest::AttachDomainClockRequest(_))
                        });
                        for message in &sent_messages {
                            if let ClientRequest::SuggestRequest(_) = message.request {
                                harness.reply(conn, message.request_id, suggestions(&["x"]));
                            }
                        }
                        if let Some(attach) = attach {
                            break attach.request_id;
                        }
                    };
                    match step {
                        Step::Restored { newer, paced } => {
                            let observed = model.next(newer, paced);
                            harness.reply(conn, attach, clock_attached("d", observed.clone()));
                            model.install(observed);
                            model.attached = true;
                        }
                        Step::AlreadyAttached => {
                            harness.reply(conn, attach, clock_already_attached("d"));
                            model.attached = true;
                        }
                        _ => {
                            harness.reply(conn, attach, clock_attach_failed("not now"));
                            model.refused = true;
                        }
                    }
                }
                Step::Read => {
                    let events = harness.clock_events();
                    prop_assert_eq!(summarize(&events), model.take());
                }
                _ => {}
            }
            let read = harness.engine.domain_clock("d").unwrap();
            prop_assert_eq!(&read.clock, &model.clock);
            prop_assert_eq!(read.tick.map(|tick| tick.id), model.tick);
        }
        let events = harness.clock_events();
        prop_assert_eq!(summarize(&events), model.take());
    }
}

// rule: D-5, K-5
#[test]
fn new_connection_skips_reattach_backoff() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, _) = reconnect(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, id, clock_attach_failed("not now"));
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    let leader = Some(endpoints("b", Some("http://b:2")));
    harness.reply(conn, id, redirect(&reference, leader));
    let (next, _) = harness.opened();
    harness.greet(next);
    assert_eq!(
        harness.expect_clock_attach(next).1,
        "d",
        "ahead of the command"
    );
    let (id, _) = harness.expect_command(next);
    harness.reply(next, id, completed(&reference));
    harness.outcome(call);
}

// rule: K-5, B-9
#[test]
fn refused_attach_after_redirect_is_gap() {
    let (mut harness, conn) = harness_with_clock();
    harness.frame(conn, clock_ticked("d", 7, 10));
    harness.clock_event();
    let (next, ..) = redirect_to_b(&mut harness, conn);
    let (id, _) = harness.expect_clock_attach(next);
    harness.reply(next, id, clock_attach_failed("not now"));
    let kinds: Vec<_> = harness.clock_events().into_iter().map(|e| e.kind).collect();
    assert!(matches!(
        kinds[..],
        [
            ClockEventKind::Interrupted,
            ClockEventKind::RestorationFailed { .. }
        ]
    ));
    assert_eq!(current_tick_id(&harness), None);
    harness.frame(conn, clock_ticked("d", 7, 11));
    harness.no_clock_event();
}

// rule: K-1
#[test]
fn attach_waits_for_abandoned_detach() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute(DETACH);
    let (detach, _) = harness.expect_clock_detach(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.all_sent(conn);
    let (call, ..) = harness.execute(ATTACH);
    harness.advance(SEC);
    harness.sends_nothing(conn);
    harness.reply(conn, detach, clock_detached("d"));
    let (attach, _) = harness.expect_clock_attach(conn);
    harness.reply(conn, attach, clock_attached("d", clock(7, paced())));
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    assert!(harness.engine.domain_clock("d").is_some());
}

// rule: B-9, B-11
#[test]
fn abandoned_attach_reports_state() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute(ATTACH);
    let (attach_id, _) = harness.expect_clock_attach(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.reply(conn, attach_id, clock_attached("d", clock(8, paced())));
    harness.frame(conn, clock_ticked("d", 8, 3));
    assert_eq!(*expect_state(&harness.clock_event()), clock(8, paced()));
    assert_eq!(expect_tick(&harness.clock_event()), (8, 3));
}

// rule: B-9, B-11, K-5
#[test]
fn abandoned_attach_reports_restored_state() {
    let (mut harness, conn) = harness_with_clock();
    let (conn, reader) = reconnect(&mut harness, conn);
    let (restore_id, _) = harness.expect_clock_attach(conn);
    let (call, ..) = harness.execute(ATTACH);
    let (attach_id, _) = harness.expect_clock_attach(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.reply(conn, restore_id, clock_attach_failed("not now"));
    assert!(matches!(
        read(&mut harness, reader).kind,
        ClockEventKind::RestorationFailed { .. }
    ));
    harness.reply(conn, attach_id, clock_attached("d", clock(8, paced())));
    harness.frame(conn, clock_ticked("d", 8, 3));
    assert_eq!(*expect_state(&harness.clock_event()), clock(8, paced()));
    assert_eq!(expect_tick(&harness.clock_event()), (8, 3));
}

// rule: K-1, K-5, D-1
#[test]
fn late_attach_reply_on_retired_exchange_is_ignored() {
    for late_reply in [
        clock_attached("d", clock(9, paced())),
        clock_already_attached("d"),
        clock_domain_not_found("d"),
        clock_attach_failed("not now"),
        rejected(RequestRejection::ServerBusy),
        cancelled(CancellationStage::AfterAdmission),
    ] {
        let (mut harness, first) = harness_with_clock();
        harness.frame(first, clock_ticked("d", 7, 10));
        harness.clock_event();
        let (second, call, reference) = redirect_to_b(&mut harness, first);
        let (left, _) = harness.expect_clock_attach(second);
        // The command is redirected once more, ahead of that answer.
        let (id, _) = harness.expect_command(second);
        let leader = Some(endpoints("c", Some("http://c:3")));
        harness.reply(second, id, redirect(&reference, leader));
        let (third, _) = harness.opened();
        harness.greet(third);
        let (attach, _) = harness.expect_clock_attach(third);
        harness.reply(second, left, late_reply.clone());
        harness.frame(second, clock_observed("d", clock(9, paced())));
        harness.frame(second, clock_ticked("d", 9, 50));
        harness.frame(second, clock_ended("d"));
        harness.no_clock_event();
        // The first session holds it until the third one does.
        harness.frame(first, clock_ticked("d", 7, 11));
        assert_eq!(
            expect_tick(&harness.clock_event()),
            (7, 11),
            "{late_reply:?}"
        );
        harness.reply(third, attach, clock_attached("d", clock(7, paced())));
        assert_eq!(current_tick_id(&harness), Some(11), "{late_reply:?}");
        harness.no_clock_event();
        harness.frame(third, clock_ticked("d", 7, 12));
        assert_eq!(
            expect_tick(&harness.clock_event()),
            (7, 12),
            "{late_reply:?}"
        );
        assert!(harness.is_reset(first) && harness.is_reset(second));
        harness.advance(5 * SEC);
        harness.complete(third, call, &reference);
        harness.sends_nothing(third);
    }
}

// rule: K-1, D-1
#[test]
fn detach_waits_for_attach_on_retired_exchange() {
    for attached in [true, false] {
        let (mut harness, conn) = Harness::connected();
        let (call, ..) = harness.execute(ATTACH);
        let (attach_id, _) = harness.expect_clock_attach(conn);
        harness.stop(call, Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
        let (next, call, reference) = redirect_to_b(&mut harness, conn);
        harness.complete(next, call, &reference);
        let (detach, ..) = harness.execute(DETACH);
        harness.advance(SEC);
        harness.sends_nothing(next);
        assert!(harness.is_waiting(detach), "the attach is still in flight");
        if attached {
            harness.reply(conn, attach_id, clock_attached("d", clock(7, paced())));
            // The reattach precedes the detach.
            let (reattach_id, _) = harness.expect_clock_attach(next);
            let (id, _) = harness.expect_clock_detach(next);
            harness.reply(next, reattach_id, clock_attached("d", clock(7, paced())));
            harness.reply(next, id, clock_detached("d"));
            assert_eq!(harness.outcome(detach).disposition, Disposition::Completed);
        } else {
            harness.reply(conn, attach_id, clock_attach_failed("not now"));
            let (id, _) = harness.expect_clock_detach(next);
            harness.reply(next, id, clock_not_attached("d"));
            assert_eq!(harness.outcome(detach).disposition, Disposition::Failed);
        }
        assert!(harness.engine.domain_clock("d").is_none());
        assert!(harness.is_reset(conn));
        harness.frame(next, clock_ticked("d", 7, 1));
        assert!(harness
            .clock_events()
            .iter()
            .all(|event| !matches!(event.kind, ClockEventKind::Tick { .. })));
        assert_forgotten(&mut harness, next);
    }
}

// rule: K-1, D-1
#[test]
fn attach_waits_for_detach_on_retired_exchange() {
    for reconnect in [ATTACH, DETACH] {
        let (mut harness, conn) = harness_with_clock();
        let (call, ..) = harness.execute(DETACH);
        let (detach, _) = harness.expect_clock_detach(conn);
        harness.stop(call, Stop::Cancelled);
        harness.fails(call, ErrorKind::Cancelled);
        let (next, call, reference) = redirect_to_b(&mut harness, conn);
        harness.complete(next, call, &reference);
        let (call, ..) = harness.execute(reconnect);
        harness.advance(SEC);
        harness.sends_nothing(next);
        assert!(harness.is_waiting(call), "{reconnect}");
        harness.reply(conn, detach, clock_detached("d"));
        let follows = reconnect == ATTACH;
        if follows {
            let (id, _) = harness.expect_clock_attach(next);
            harness.reply(next, id, clock_attached("d", clock(8, paced())));
        } else {
            let (id, _) = harness.expect_clock_detach(next);
            harness.reply(next, id, clock_not_attached("d"));
        }
        let disposition = harness.outcome(call).disposition;
        assert_eq!(disposition == Disposition::Completed, follows);
        assert_eq!(harness.engine.domain_clock("d").is_some(), follows);
        harness.sends_nothing(next);
        harness.frame(next, clock_ticked("d", 8, 1));
        assert_eq!(
            harness.clock_events().len(),
            usize::from(follows),
            "{reconnect}"
        );
    }
}

// rule: K-1, D-1
#[test]
fn other_domain_does_not_wait_for_retired_exchange() {
    let (mut harness, conn) = harness_with_clock();
    let (call, ..) = harness.execute(DETACH);
    harness.expect_clock_detach(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    let (next, call, reference) = redirect_to_b(&mut harness, conn);
    harness.complete(next, call, &reference);
    let (call, ..) = harness.execute("USE e;");
    harness.outcome(call);
    harness.follow(next, "e", clock(1, paced()));
    harness.frame(next, clock_ticked("e", 1, 1));
    assert_eq!(expect_tick(&harness.clock_event()), (1, 1));
}

// ---- dedicated readers

fn next(harness: &mut Harness, clock_in_state: ClockId) -> Option<CallResult> {
    let call = harness.call(Call::NextDomainClockEvent(clock_in_state));
    if harness.is_waiting(call) {
        harness.stop(call, Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        return None;
    }
    Some(harness.result(call).unwrap())
}

// rule: K-3, B-9
#[test]
fn dedicated_reader_is_exclusive() {
    let (mut harness, conn) = harness_with_clock();
    harness.execute("USE e;");
    harness.follow(conn, "e", clock(3, paced()));
    assert!(harness.engine.add_clock_reader("nowhere").is_none());
    let own_reader = harness.engine.add_clock_reader("d").unwrap();
    for tick in 1..=3 {
        harness.frame(conn, clock_ticked("d", 7, tick));
        harness.frame(conn, clock_ticked("e", 3, tick));
    }
    let others = harness.clock_events();
    assert_eq!(others.len(), 1, "{others:?}");
    assert_eq!((&*others[0].domain, expect_tick(&others[0])), ("e", (3, 3)));
    let newest = next(&mut harness, own_reader);
    assert!(matches!(newest, Some(CallResult::ClockEvent(event)) if expect_tick(&event) == (7, 3)));
    assert!(next(&mut harness, own_reader).is_none());
    // After the release, events go to session-wide readers.
    harness.frame(conn, clock_ticked("d", 7, 4));
    harness
        .engine
        .remove_clock_reader(harness.time(), own_reader);
    assert_eq!(expect_tick(&harness.clock_event()), (7, 4));
}

// rule: K-2, K-3
#[test]
fn reader_ends_with_attachment() {
    for detached in [false, true] {
        let (mut harness, conn) = harness_with_clock();
        let own_reader = harness.engine.add_clock_reader("d").unwrap();
        harness.frame(conn, clock_ticked("d", 7, 1));
        if detached {
            let (detach, ..) = harness.execute(DETACH);
            let (id, _) = harness.expect_clock_detach(conn);
            harness.reply(conn, id, clock_detached("d"));
            harness.outcome(detach);
        } else {
            harness.frame(conn, clock_ended("d"));
            let end = next(&mut harness, own_reader);
            assert!(
                matches!(&end, Some(CallResult::ClockEvent(event))
                    if matches!(event.kind, ClockEventKind::Ended(_))),
                "{end:?}"
            );
        }
        assert!(matches!(
            next(&mut harness, own_reader),
            Some(CallResult::EndOfStream)
        ));
        // A new attachment has a new id.
        harness.follow(conn, "d", clock(8, paced()));
        harness.frame(conn, clock_ticked("d", 8, 1));
        assert!(matches!(
            next(&mut harness, own_reader),
            Some(CallResult::EndOfStream)
        ));
        assert_eq!(expect_tick(&harness.clock_event()), (8, 1));
    }
}

// ---- sleeping

/// Starts a sleep of `time` nanoseconds on the current clock.
fn sleep(harness: &mut Harness, time: u64) -> CallId {
    let planned = harness.engine.domain_clock("d").unwrap();
    let now = i64::try_from(harness.time().unix_millis).unwrap() * 1_000_000;
    harness.call(Call::SleepUntil(planned, now + time as i64))
}

fn time_reached(harness: &mut Harness, sleeper: CallId) -> bool {
    match harness.result(sleeper) {
        Ok(CallResult::Slept(time_reached)) => time_reached,
        other => panic!("{other:?}"),
    }
}

// rule: B-11
#[test]
fn sleep_ends_at_target() {
    let (mut harness, conn) = harness_with_clock();
    let sleeper = sleep(&mut harness, 5 * SEC);
    harness.advance(5 * SEC - MS);
    // Ticks and the same clock again change nothing.
    harness.frame(conn, clock_ticked("d", 7, 1));
    harness.frame(conn, clock_observed("d", clock(7, paced())));
    assert!(harness.is_waiting(sleeper));
    harness.advance(MS);
    assert!(time_reached(&mut harness, sleeper));
    let past = sleep(&mut harness, 0);
    assert!(time_reached(&mut harness, past));
    assert_eq!(
        harness.clock_events().len(),
        2,
        "the sleeper reads no event"
    );
}

// rule: B-11
#[test]
fn sleep_ends_when_clock_changes() {
    let frames = [
        clock_observed("d", clock(7, DomainClockObservedState::StoppedDomainClock)),
        clock_observed("d", clock(8, paced())),
        clock_ended("d"),
    ];
    for frame in frames {
        let (mut harness, conn) = harness_with_clock();
        let sleeper = sleep(&mut harness, 60 * SEC);
        harness.frame(conn, frame);
        assert!(!time_reached(&mut harness, sleeper));
    }
    let (mut harness, conn) = harness_with_clock();
    let sleeper = sleep(&mut harness, 60 * SEC);
    harness.lose(conn);
    assert!(!time_reached(&mut harness, sleeper));
}

// rule: B-11, K-5
#[test]
fn sleep_waits_for_lost_clock() {
    for generation in [7, 8] {
        let (mut harness, conn) = harness_with_clock();
        harness.lose(conn);
        let sleeper = sleep(&mut harness, 0);
        assert!(harness.is_waiting(sleeper));
        let conn = harness.reconnected();
        let (id, _) = harness.expect_clock_attach(conn);
        harness.reply(conn, id, clock_attached("d", clock(generation, paced())));
        assert_eq!(time_reached(&mut harness, sleeper), generation == 7);
    }
}

// rule: B-11
#[test]
fn sleep_fails_without_domain_time() {
    let (mut harness, conn) = Harness::connected();
    let stopped = DomainClockObservedState::StoppedDomainClock;
    harness.follow(conn, "d", clock(7, stopped));
    let sleeper = sleep(&mut harness, 0);
    harness.fails(sleeper, ErrorKind::Type);
}
