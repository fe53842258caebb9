//! Wire-level tests of subscriptions.

use std::sync::Arc;

use nervix_wire::types::{
    ClientRequest, ReplyBody, ServerBody, SubscribeDisposition, SubscriptionEndReason,
    SubscriptionHandle, UnsubscribeDisposition, UnsubscribeRequest,
};
use nervix_wire::{CellRef, Part, ProtocolVersion};
use serde_json::json;

use crate::support::batches::rows;
use crate::support::{subscribe, Node, Session};

/// Frames of rows that a lane holds.
const LANE_CAPACITY_FRAMES: usize = 16;

fn unsubscribe(name: &str) -> ClientRequest {
    ClientRequest::UnsubscribeRequest(UnsubscribeRequest {
        subscription: name.to_owned(),
    })
}

fn event_handle(event: &ServerBody) -> SubscriptionHandle {
    match event {
        ServerBody::SubscriptionRows(rows) => rows.subscription.clone(),
        ServerBody::SubscriptionDeliveryLost(lost) => lost.subscription.clone(),
        ServerBody::SubscriptionRowsSkipped(skipped) => skipped.subscription.clone(),
        ServerBody::SubscriptionEnded(ended) => ended.subscription.clone(),
        other => panic!("{other:?}"),
    }
}

fn is_failure(body: &ReplyBody) -> bool {
    match body {
        ReplyBody::SubscribeOutcome(outcome) => !matches!(
            outcome.disposition,
            SubscribeDisposition::SubscriptionOpened(_)
        ),
        ReplyBody::UnsubscribeOutcome(outcome) => {
            outcome.disposition == UnsubscribeDisposition::RequestFailed
        }
        _ => false,
    }
}

async fn numbers(
    session: &mut Session,
    opened: &nervix_wire::types::SubscriptionOpened,
    count: usize,
) -> Vec<u32> {
    let schema = Arc::new(opened.schema.clone());
    let mut numbers = Vec::new();
    while numbers.len() < count {
        let ServerBody::SubscriptionRows(rows) = session.event().await else {
            panic!("no rows")
        };
        assert_eq!(rows.subscription, opened.subscription);
        let rows = rows.check(schema.clone()).unwrap();
        assert!(rows.row_count() <= 256);
        for cell in rows.column(Part::Rows, 0).unwrap() {
            let CellRef::U32(number) = cell else {
                panic!("{cell:?}")
            };
            numbers.push(number);
        }
    }
    numbers
}

// rule: S-2, S-3, R-1
async fn rows_follow_reply_in_bounded_frames(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let opened = session.subscribe("CREATE SUBSCRIPTION x TO r;").await;
    assert_eq!(
        (
            opened.subscription.name.as_str(),
            opened.subscription.generation
        ),
        ("x", 1)
    );
    assert_eq!((opened.domain.as_str(), opened.relay.as_str()), ("d", "r"));
    let published = node.publish(&rows(0..600), 1).await;
    assert_eq!(published, 600);
    assert_eq!(
        numbers(&mut session, &opened, 600).await,
        (0..600).collect::<Vec<_>>()
    );
    assert_eq!(
        node.wait(json!({"frames": {"out": {"SubscriptionRows": 3}}}))
            .await["subscriptions"],
        1
    );
}

// rule: S-6
async fn name_is_exclusive_until_deleted(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let first = session.subscribe("CREATE SUBSCRIPTION x TO r;").await;
    assert!(is_failure(
        &session.ask(subscribe("CREATE SUBSCRIPTION x TO r;")).await
    ));
    let mut other = Session::open_ready(&node.address(0)).await;
    let second = other.subscribe("CREATE SUBSCRIPTION x TO r;").await;
    let ReplyBody::UnsubscribeOutcome(outcome) = session.ask(unsubscribe("x")).await else {
        panic!("no outcome")
    };
    assert!(matches!(
        outcome.disposition,
        UnsubscribeDisposition::SubscriptionDeleted(_)
    ));
    assert!(is_failure(&session.ask(unsubscribe("x")).await));
    let third = session.subscribe("CREATE SUBSCRIPTION x TO r;").await;
    // Each session counts from 1, and a refused opening takes no number.
    let generations = [first, second, third].map(|opened| opened.subscription.generation);
    assert_eq!(generations, [1, 1, 2]);
    drop(other);
    node.wait(json!({"subscriptions": {"exactly": 1}})).await;
}

// rule: S-1
async fn invalid_statement_has_diagnostic(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let mut session = Session::open_ready(&node.address(0)).await;
    for statement in [
        "CREATE SUBSCRIPTION x TO nothing;",
        "SHOW CLUSTER STATUS;",
        "CREATE SUBSCRIPTION",
    ] {
        assert!(
            is_failure(&session.ask(subscribe(statement)).await),
            "{statement}"
        );
    }
    node.post("refuse_subscribe", json!({"message": "not now"}))
        .await;
    assert!(is_failure(
        &session.ask(subscribe("CREATE SUBSCRIPTION x TO r;")).await
    ));
    session.subscribe("CREATE SUBSCRIPTION x TO r;").await;
}

// rule: S-4
async fn name_is_reusable_after_end(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let opened = session.subscribe("CREATE SUBSCRIPTION x TO r;").await;
    for statement in [
        "STOP;",
        "DROP RELAY r;",
        "CREATE RELAY r SCHEMA s UNBRANCHED;",
        "START;",
    ] {
        node.post("execute", json!({"domain": "d", "statement": statement}))
            .await;
    }
    let ended = loop {
        match session.event().await {
            ServerBody::SubscriptionEnded(ended) => break ended,
            ServerBody::DomainsObserved(_) => {}
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ended.subscription, opened.subscription);
    assert_eq!(ended.reason, SubscriptionEndReason::RelayRemoved);
    assert_eq!(
        session
            .subscribe("CREATE SUBSCRIPTION x TO r;")
            .await
            .subscription
            .generation,
        2
    );
    assert_eq!(node.counts().await["subscriptions"], 1);
}

// rule: S-5
async fn dropping_counts_lost_rows(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    let mut session = Session::open_ready(&node.address(0)).await;
    let opened = session
        .subscribe("CREATE SUBSCRIPTION x TO r DROPPING;")
        .await;
    let (times, batch) = (400, 256);
    node.publish(&rows(0..batch), times).await;
    // The flood finished without a reader. Drain the queued rows, then one final row.
    let (mut received, mut lost_rows) = (0, 0);
    while received + lost_rows < u64::from(times * batch) {
        let event = session.event().await;
        assert_eq!(event_handle(&event), opened.subscription);
        match event {
            ServerBody::SubscriptionRows(rows) => received += rows.row_count() as u64,
            ServerBody::SubscriptionDeliveryLost(loss) => lost_rows += loss.dropped_rows,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(received + lost_rows, u64::from(times * batch));
    assert!(lost_rows > 0);
    assert!(received >= (LANE_CAPACITY_FRAMES as u64) * u64::from(batch));
}

// rule: S-9
async fn blocking_applies_backpressure(protocol: ProtocolVersion) {
    let node = Arc::new(Node::start(protocol, &[]).await.with_relay().await);
    let mut session = Session::open_ready(&node.address(0)).await;
    let opened = session
        .subscribe("CREATE SUBSCRIPTION x TO r BLOCKING;")
        .await;
    let (times, batch) = (400, 256);
    let flood = tokio::spawn({
        let node = node.clone();
        async move { node.publish(&rows(0..batch), times).await }
    });
    node.wait(json!({"blocked_publications": 1})).await;
    // Other requests continue while the rows wait.
    let received = numbers(&mut session, &opened, (times * batch) as usize).await;
    assert_eq!(received.len(), (times * batch) as usize);
    assert_eq!(flood.await.unwrap(), u64::from(times * batch));
}

// rule: S-9
async fn session_end_unblocks_relay(protocol: ProtocolVersion) {
    let node = Arc::new(Node::start(protocol, &[]).await.with_relay().await);
    let mut session = Session::open_ready(&node.address(0)).await;
    session
        .subscribe("CREATE SUBSCRIPTION x TO r BLOCKING;")
        .await;
    let flood = tokio::spawn({
        let node = node.clone();
        async move { node.publish(&rows(0..256), 400).await }
    });
    node.wait(json!({"blocked_publications": 1})).await;
    node.post("cut", json!({})).await;
    assert_eq!(flood.await.unwrap(), 256 * 400);
    node.wait(json!({"sessions": 0, "subscriptions": 0, "blocked_publications": 0}))
        .await;
}

// rule: D-6
async fn ended_session_leaks_no_subscriptions(protocol: ProtocolVersion) {
    let node = Node::start(protocol, &[]).await.with_relay().await;
    for round in 1..=100 {
        let cut = json!({
            "direction": "in",
            "when": "before",
            "kind": "ListDomainsRequest",
            "how": "abort",
        });
        node.post("cut", cut).await;
        let mut session = Session::open(&node.address(0)).await;
        // The cut arrives while earlier requests are executing.
        for number in 0..20 {
            let statement = format!("CREATE SUBSCRIPTION s{number} TO r;");
            session.send(subscribe(&statement)).await;
        }
        session.send(ClientRequest::ListDomainsRequest).await;
        node.wait(json!({"session_over": round, "subscriptions": 0, "timeout_ms": 2000}))
            .await;
    }
}

test_each_protocol! {
    rows_follow_reply_in_bounded_frames,
    name_is_exclusive_until_deleted,
    invalid_statement_has_diagnostic,
    name_is_reusable_after_end,
    dropping_counts_lost_rows,
    blocking_applies_backpressure,
    session_end_unblocks_relay,
    ended_session_leaks_no_subscriptions,
}
