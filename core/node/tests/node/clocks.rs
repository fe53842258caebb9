//! Wire-level tests of domain clocks. Time is frozen unless a test advances it.

use nervix_wire::types::{
    AttachDomainClockRequest, CancelRequest, CancellationStage, ClientRequest,
    DetachDomainClockRequest, DomainClockAttachDisposition, DomainClockAttachmentEndReason,
    DomainClockDetachDisposition, DomainClockObservation, DomainClockObservedState,
    DomainClockTicked, PacedDomainClock, ReplyBody, ServerBody,
};
use nervix_wire::ProtocolVersion;
use serde_json::json;

use crate::support::{Node, Session};

const PERIOD: i64 = 100_000_000;
/// 2030-01-01T00:00:00Z and 2031-01-01T00:00:00Z.
const FIRST_ORIGIN: i64 = 1_893_456_000_000_000_000;
const SECOND_ORIGIN: i64 = 1_924_992_000_000_000_000;

const SCENARIO: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../nervix_ffi/conformance/scenarios/clock.plexus"
);

fn attach(domain: &str) -> ClientRequest {
    ClientRequest::AttachDomainClockRequest(AttachDomainClockRequest {
        domain: domain.to_owned(),
    })
}

fn detach(domain: &str) -> ClientRequest {
    ClientRequest::DetachDomainClockRequest(DetachDomainClockRequest {
        domain: domain.to_owned(),
    })
}

fn attached(body: ReplyBody) -> DomainClockAttachDisposition {
    match body {
        ReplyBody::DomainClockAttachOutcome(outcome) => outcome.disposition,
        other => panic!("{other:?}"),
    }
}

fn detached(body: ReplyBody) -> DomainClockDetachDisposition {
    match body {
        ReplyBody::DomainClockDetachOutcome(outcome) => outcome.disposition,
        other => panic!("{other:?}"),
    }
}

async fn follow(session: &mut Session, domain: &str) -> DomainClockObservation {
    match attached(session.ask(attach(domain)).await) {
        DomainClockAttachDisposition::DomainClockAttached(attached) => {
            assert_eq!(attached.domain, domain);
            attached.clock
        }
        other => panic!("{other:?}"),
    }
}

fn paced(clock: &DomainClockObservation) -> &PacedDomainClock {
    match &clock.state {
        DomainClockObservedState::PacedDomainClock(paced) => paced,
        other => panic!("{other:?}"),
    }
}

#[derive(Debug, PartialEq)]
enum ClockEvent {
    State(DomainClockObservation),
    Tick(DomainClockTicked),
    Ended(DomainClockAttachmentEndReason),
}

async fn next_clock_event(session: &mut Session) -> ClockEvent {
    session
        .event_where(|event| match event {
            ServerBody::DomainClockObserved(observed) => Some(ClockEvent::State(observed.clock)),
            ServerBody::DomainClockTicked(tick) => Some(ClockEvent::Tick(tick)),
            ServerBody::DomainClockAttachmentEnded(ended) => Some(ClockEvent::Ended(ended.reason)),
            _ => None,
        })
        .await
}

async fn tick(session: &mut Session) -> DomainClockTicked {
    match next_clock_event(session).await {
        ClockEvent::Tick(tick) => tick,
        other => panic!("{other:?}"),
    }
}

async fn state(session: &mut Session) -> DomainClockObservation {
    match next_clock_event(session).await {
        ClockEvent::State(clock) => clock,
        other => panic!("{other:?}"),
    }
}

async fn step(node: &Node, duration: &str) {
    node.post("clock", json!({"advance": duration})).await;
}

async fn scenario(protocol: ProtocolVersion) -> Node {
    Node::start(protocol, &["--frozen-time", "--load", SCENARIO]).await
}

// rule: K-1
async fn attaches_at_most_once(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let missing = attached(session.ask(attach("nowhere")).await);
    assert!(
        matches!(&missing, DomainClockAttachDisposition::DomainNotFound(missing)
            if missing.domain == "nowhere")
    );
    assert!(matches!(
        detached(session.ask(detach("conformance")).await),
        DomainClockDetachDisposition::DomainClockNotAttached(_)
    ));
    follow(&mut session, "conformance").await;
    let second_attach = attached(session.ask(attach("conformance")).await);
    assert!(matches!(
        second_attach,
        DomainClockAttachDisposition::DomainClockAlreadyAttached(_)
    ));
    let mut other = Session::open_ready(&node.address(0)).await;
    follow(&mut other, "conformance").await;
    assert_eq!(node.counts().await["clocks"], 2);
    assert!(matches!(
        detached(session.ask(detach("conformance")).await),
        DomainClockDetachDisposition::DomainClockDetached(_)
    ));
    follow(&mut session, "conformance").await;
    drop((session, other));
    node.wait(json!({"clocks": 0})).await;
}

// rule: K-2, K-3, K-4, K-5
async fn follows_generations_and_reconnects(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let first = follow(&mut session, "conformance").await;
    assert_eq!(first.generation, 1);
    assert_eq!(
        (
            paced(&first).period_nanos,
            paced(&first).skew_nanos,
            paced(&first).logical_origin_unix_nanos
        ),
        (100_000_000, 10_000_000, FIRST_ORIGIN)
    );
    assert_eq!(paced(&first).time_rate.to_bits(), 2.0_f64.to_bits());
    // A late attach receives the newest tick, here the one from the start.
    let observed = tick(&mut session).await;
    assert_eq!((observed.generation, observed.tick_id), (1, 1));
    assert_eq!(observed.logical_boundary_unix_nanos, FIRST_ORIGIN);
    step(&node, "50ms").await;
    let second = tick(&mut session).await;
    assert_eq!((second.generation, second.tick_id), (1, 2));
    assert_eq!(second.logical_boundary_unix_nanos, FIRST_ORIGIN + PERIOD);
    assert_eq!(
        second.authority_utc_unix_nanos,
        paced(&first).utc_anchor_unix_nanos + 50_000_000
    );
    assert_eq!(
        second.serving_logical_unix_nanos,
        second.logical_boundary_unix_nanos
    );

    node.execute(
        Some("conformance"),
        &["STOP;", "START AT '2031-01-01T00:00:00Z' TIME RATE 4.0;"],
    )
    .await;
    let mut clock = state(&mut session).await;
    if clock.state == DomainClockObservedState::StoppedDomainClock {
        assert_eq!(clock.generation, 1);
        clock = state(&mut session).await;
    }
    assert_eq!(clock.generation, 2);
    assert_eq!(paced(&clock).logical_origin_unix_nanos, SECOND_ORIGIN);
    let third = tick(&mut session).await;
    assert_eq!((third.generation, third.tick_id), (2, 1));
    assert_eq!(third.logical_boundary_unix_nanos, SECOND_ORIGIN);

    node.post("cut", json!({})).await;
    session.end().await;
    step(&node, "25ms").await;
    let mut session = Session::open_ready(&node.address(0)).await;
    assert_eq!(follow(&mut session, "conformance").await, clock);
    let fourth = tick(&mut session).await;
    assert_eq!((fourth.generation, fourth.tick_id), (2, 2));
    assert!(matches!(
        detached(session.ask(detach("conformance")).await),
        DomainClockDetachDisposition::DomainClockDetached(_)
    ));
    step(&node, "1s").await;
    // No clock event may precede the reply to a later request.
    session.events.clear();
    session.ask(ClientRequest::ListDomainsRequest).await;
    assert!(session.events.is_empty());
}

// rule: K-3
async fn coalesces_ticks_for_slow_reader(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    follow(&mut session, "conformance").await;
    step(&node, "10s").await;
    // 10 s at double speed is 200 periods. Ticks may be skipped but never repeated.
    let mut newest = 0;
    while newest < 201 {
        let observed = tick(&mut session).await;
        assert!(observed.tick_id > newest);
        assert_eq!(
            observed.logical_boundary_unix_nanos,
            FIRST_ORIGIN + (i64::try_from(observed.tick_id).unwrap() - 1) * PERIOD
        );
        newest = observed.tick_id;
    }
    assert_eq!(newest, 201);
}

// rule: K-2
async fn events_follow_attach_reply(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post("delay", json!({"kind": "AttachDomainClockRequest"}))
        .await;
    let request = session.send(attach("conformance")).await;
    node.wait(json!({"held": 1})).await;
    node.execute(Some("conformance"), &["STOP;"]).await;
    node.post("release", json!({})).await;
    let DomainClockAttachDisposition::DomainClockAttached(observed) =
        attached(session.reply_to(request).await)
    else {
        panic!("not attached")
    };
    assert_eq!(observed.clock.generation, 1);
    paced(&observed.clock);
    // The stopped clock's ticks are discarded.
    assert_eq!(
        next_clock_event(&mut session).await,
        ClockEvent::State(DomainClockObservation {
            generation: 1,
            state: DomainClockObservedState::StoppedDomainClock
        })
    );
}

// rule: K-1, C-9
async fn cancelled_attach_has_no_effect(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    for (when, stage) in [
        ("before", CancellationStage::BeforeAdmission),
        ("after", CancellationStage::AfterAdmission),
    ] {
        node.post(
            "delay",
            json!({"kind": "AttachDomainClockRequest", "when": when}),
        )
        .await;
        let request = session.send(attach("conformance")).await;
        node.wait(json!({"held": 1})).await;
        let cancel = session
            .send(ClientRequest::CancelRequest(CancelRequest {
                target_request_id: request,
            }))
            .await;
        session.reply_to(cancel).await;
        let ReplyBody::RequestCancelled(cancelled) = session.reply_to(request).await else {
            panic!("not cancelled")
        };
        assert_eq!(cancelled.stage, stage);
        // The next attach is queued behind this one.
        follow(&mut session, "conformance").await;
        session.ask(detach("conformance")).await;
    }
    assert_eq!(node.counts().await["clocks"], 0);
}

// rule: K-2, K-4
async fn attachment_ends_with_its_domain(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    follow(&mut session, "conformance").await;
    node.execute(Some("conformance"), &["STOP;"]).await;
    node.post("remove_domain", json!({"domain": "conformance"}))
        .await;
    loop {
        match next_clock_event(&mut session).await {
            ClockEvent::Ended(reason) => {
                assert_eq!(reason, DomainClockAttachmentEndReason::DomainRemoved);
                break;
            }
            ClockEvent::State(clock) => {
                assert_eq!(clock.state, DomainClockObservedState::StoppedDomainClock);
            }
            ClockEvent::Tick(_) => {}
        }
    }
    assert!(matches!(
        detached(session.ask(detach("conformance")).await),
        DomainClockDetachDisposition::DomainClockNotAttached(_)
    ));
    assert!(matches!(
        attached(session.ask(attach("conformance")).await),
        DomainClockAttachDisposition::DomainNotFound(_)
    ));
}

// rule: K-4
async fn reports_every_clock_state(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--frozen-time"]).await;
    node.execute(
        None,
        &[
            "CREATE UNPACED DOMAIN free;",
            "CREATE PACED DOMAIN d WITH PERIOD 1s SKEW 1s;",
        ],
    )
    .await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let stopped = DomainClockObservation {
        generation: 0,
        state: DomainClockObservedState::StoppedDomainClock,
    };
    assert_eq!(follow(&mut session, "free").await, stopped);
    assert_eq!(follow(&mut session, "d").await, stopped);
    node.execute(Some("free"), &["START;"]).await;
    let unpaced = state(&mut session).await;
    assert_eq!(
        (unpaced.generation, unpaced.state),
        (1, DomainClockObservedState::UnpacedDomainClock)
    );
    node.execute(Some("d"), &["START AT NOW;"]).await;
    paced(&state(&mut session).await);
    tick(&mut session).await;
    node.post(
        "clock_installed",
        json!({"domain": "d", "installed": false}),
    )
    .await;
    let missing = state(&mut session).await;
    assert_eq!(
        missing.state,
        DomainClockObservedState::UninstalledDomainClock
    );
    node.post("clock_installed", json!({"domain": "d", "installed": true}))
        .await;
    paced(&state(&mut session).await);
}

// rule: K-1, K-5
async fn injected_attach_replies(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post(
        "answer",
        json!({"kind": "AttachDomainClockRequest", "with": "RequestFailed", "count": 2}),
    )
    .await;
    for _ in 0..2 {
        assert!(matches!(
            attached(session.ask(attach("conformance")).await),
            DomainClockAttachDisposition::RequestFailed
                | DomainClockAttachDisposition::DomainClockAttachRefused(_)
        ));
    }
    follow(&mut session, "conformance").await;
    node.post(
        "answer",
        json!({"kind": "DetachDomainClockRequest", "with": "RequestFailed"}),
    )
    .await;
    assert_eq!(
        detached(session.ask(detach("conformance")).await),
        DomainClockDetachDisposition::RequestFailed
    );
    assert_eq!(node.counts().await["clocks"], 1);
}

// rule: K-2, K-3
async fn injected_clock_frames(protocol: ProtocolVersion) {
    let node = scenario(protocol).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    node.post(
        "clock_frame",
        json!({"what": "tick", "domain": "conformance", "generation": 7, "tick_id": 3}),
    )
    .await;
    let observed = tick(&mut session).await;
    assert_eq!((observed.generation, observed.tick_id), (7, 3));
    node.post(
        "clock_frame",
        json!({
            "what": "state",
            "domain": "conformance",
            "generation": 7,
            "state": "paced",
            "rate": 0.5,
            "origin": -4,
        }),
    )
    .await;
    let observed = state(&mut session).await;
    assert_eq!(paced(&observed).logical_origin_unix_nanos, -4);
    node.post(
        "clock_frame",
        json!({"what": "ended", "domain": "conformance"}),
    )
    .await;
    assert!(matches!(
        next_clock_event(&mut session).await,
        ClockEvent::Ended(_)
    ));
}

// rule: K-3
async fn ticks_in_real_time(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &["--load", SCENARIO]).await;
    let mut session = Session::open_ready(&node.address(0)).await;
    follow(&mut session, "conformance").await;
    // An attachment gets the newest due tick, which a late timer then sends again.
    tick(&mut session).await;
    let first = tick(&mut session).await;
    let second = tick(&mut session).await;
    assert!(second.tick_id > first.tick_id);
}

// rule: K-1
async fn followers_serve_clocks(protocol: ProtocolVersion) {
    let node = Node::start(
        protocol,
        &["--frozen-time", "--nodes", "3", "--load", SCENARIO],
    )
    .await;
    let mut session = Session::open_ready(&node.address(2)).await;
    follow(&mut session, "conformance").await;
    tick(&mut session).await;
    node.post("leader", json!({"leader": "node-2"})).await;
    step(&node, "50ms").await;
    assert_eq!(tick(&mut session).await.tick_id, 2);
}

test_each_protocol! {
    attaches_at_most_once,
    follows_generations_and_reconnects,
    coalesces_ticks_for_slow_reader,
    events_follow_attach_reply,
    cancelled_attach_has_no_effect,
    attachment_ends_with_its_domain,
    reports_every_clock_state,
    injected_attach_replies,
    injected_clock_frames,
    ticks_in_real_time,
    followers_serve_clocks,
}
