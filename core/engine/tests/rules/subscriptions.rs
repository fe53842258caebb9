//! Subscriptions and their rows: S-1 to S-9, R-1, R-2, B-7.

use nervix_engine::{
    Call, CallResult, ConnId, Disposition, ErrorKind, Event, EventKind, Stop, SubscriptionId,
};
use nervix_wire::types::*;
use nervix_wire::{encode_rows, encode_server_reply_parts, CellRef, Part};

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, REQUEST_TIMEOUT};

fn offsets(event: &Event) -> Vec<u64> {
    let EventKind::Rows(rows) = &event.kind else {
        panic!("{event:?}")
    };
    (0..rows.row_count())
        .map(|row| match rows.cell(Part::Rows, row, 1) {
            Some(CellRef::U64(value)) => value,
            other => panic!("{other:?}"),
        })
        .collect()
}

fn is_gap(event: &Event) -> bool {
    matches!(
        event.kind,
        EventKind::Interrupted { .. }
            | EventKind::Overflow { .. }
            | EventKind::RestorationFailed { .. }
    )
}

/// Loses the session and gets the next.
fn reconnect(harness: &mut Harness, conn: nervix_engine::ConnId) -> nervix_engine::ConnId {
    harness.lose(conn);
    let call = harness.call(Call::NextEvent);
    let event = match harness.result(call) {
        Ok(CallResult::Event(event)) => event,
        other => panic!("{other:?}"),
    };
    assert!(matches!(event.kind, EventKind::Interrupted { .. }));
    let reader = harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    if harness.is_waiting(reader) {
        harness.stop(reader, Stop::Cancelled);
    }
    let _ = harness.result(reader);
    conn
}

// rule: S-1
#[test]
fn subscribe_uses_dedicated_request() {
    let (mut harness, conn) = Harness::connected();
    let statement = "CREATE SUBSCRIPTION s TO r DROPPING WHERE a = 'x;y'";
    let (call, _, _) = harness.execute(&format!(" {statement} ; "));
    let (id, subscribe) = harness.expect_subscribe(conn);
    assert_eq!(subscribe.domain, "d");
    assert_eq!(subscribe.subscription_type, SubscriptionType::Row);
    let sent_statement = subscribe.statement.trim().trim_end_matches(';').trim();
    assert_eq!(sent_statement, statement, "exactly that statement");
    harness.reply(conn, id, opened("s", 4, numbers()));
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    let opened = outcome.subscription.as_ref().unwrap();
    assert_eq!((&*opened.name, opened.generation), ("s", 4));
    assert_eq!(*opened.schema, numbers());
}

// rule: S-1
#[test]
fn subscription_needs_domain() {
    let mut harness = Harness::with(&["http://a:1"], None);
    let conn = harness.connect();
    let (call, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
    harness.sends_nothing(conn);
}

// rule: S-1
#[test]
fn refused_opening_is_failed_outcome() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, not_opened("there is no relay r"));
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Failed);
    assert_eq!(outcome.message, "there is no relay r");
    assert_eq!(outcome.diagnostics.len(), 1);
    assert!(outcome.subscription.is_none());
    // A refused subscription is not restored.
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    for message in harness.all_sent(conn) {
        assert!(!matches!(
            message.request,
            ClientRequest::SubscribeRequest(_)
        ));
    }
}

// rule: S-2, R-1
#[test]
fn rows_right_after_open_are_delivered() {
    let (mut harness, conn) = Harness::connected();
    // Rows before the opening reply are ignored.
    harness.frame(conn, rows("s", 3, 1, 0..1));
    let (call, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    harness.frame(conn, rows("s", 3, 1, 1..2));
    harness.reply(conn, id, opened("s", 3, numbers()));
    harness.frame(conn, rows("s", 3, 1, 2..4));
    harness.outcome(call);
    assert!(!harness.is_reset(conn));
    let event = harness.event();
    assert_eq!((&*event.name, event.generation), ("s", 3));
    assert_eq!(offsets(&event), [2, 3]);
    harness.no_event();
}

// rule: S-3
#[test]
fn unknown_handles_are_ignored() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 5);
    for (name, generation) in [("s", 4), ("s", 6), ("t", 5), ("S", 5), ("", 5)] {
        harness.frame(conn, rows(name, generation, 1, 0..1));
        harness.frame(conn, delivery_lost(name, generation, 1));
        harness.frame(conn, rows_skipped(name, generation, 1));
        harness.frame(
            conn,
            ended(name, generation, SubscriptionEndReason::RelayChanged),
        );
    }
    assert!(!harness.is_reset(conn));
    harness.frame(conn, rows("s", 5, 1, 7..8));
    assert_eq!(offsets(&harness.event()), [7]);
    harness.no_event();
}

// rule: S-3
#[test]
fn late_end_of_old_generation() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let (call, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    let (id, name) = harness.expect_unsubscribe(conn);
    assert_eq!(name, "s");
    harness.reply(conn, id, deleted("s", 1));
    harness.outcome(call);
    harness.subscription(conn, "s", 2);
    harness.frame(conn, ended("s", 1, SubscriptionEndReason::RelayChanged));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    let event = harness.event();
    assert_eq!((offsets(&event), event.generation), (vec![0], 2));
    harness.no_event();
    // The later generation is kept.
    let conn = reconnect(&mut harness, conn);
    harness.expect_subscribe(conn);
}

// rule: S-4, B-7
#[test]
fn ended_subscription_is_not_reopened() {
    for reason in [
        SubscriptionEndReason::RelayChanged,
        SubscriptionEndReason::RelayRemoved,
    ] {
        let (mut harness, conn) = Harness::connected();
        harness.subscription(conn, "s", 1);
        harness.frame(conn, rows("s", 1, 1, 0..1));
        harness.frame(conn, ended("s", 1, reason));
        harness.frame(conn, rows("s", 1, 1, 1..2));
        harness.frame(conn, delivery_lost("s", 1, 4));
        assert_eq!(offsets(&harness.event()), [0]);
        match harness.event().kind {
            EventKind::Ended {
                reason: reported,
                message,
            } => {
                assert_eq!(reported, reason);
                assert_eq!(message, "the relay changed");
            }
            other => panic!("{other:?}"),
        }
        harness.no_event();
        harness.lose(conn);
        harness.suggest("S");
        let conn = harness.reconnected();
        for message in harness.all_sent(conn) {
            assert!(matches!(message.request, ClientRequest::SuggestRequest(_)));
        }
        harness.no_event();
        // Subscribing again opens a new generation with the current schema.
        let mut changed_schema = numbers();
        changed_schema.fields.pop();
        harness.subscription_with(conn, "s", 9, changed_schema);
        let row = [vec![number(1)]];
        harness.frame(
            conn,
            encode_rows(
                &handle("s", 9),
                &nervix_wire::Dialect::default(),
                None,
                &row,
            )
            .unwrap(),
        );
        assert!(matches!(harness.event().kind, EventKind::Rows(_)));
    }
}

// rule: S-4
#[test]
fn ended_subscription_can_be_deleted() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, ended("s", 1, SubscriptionEndReason::RelayRemoved));
    let (call, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    if harness.is_waiting(call) {
        let (id, _) = harness.expect_unsubscribe(conn);
        harness.reply(conn, id, deleted("s", 1));
    }
    assert_eq!(harness.outcome(call).disposition, Disposition::Completed);
    harness.subscription(conn, "s", 2);
}

// rule: S-5
#[test]
fn losses_are_reported_in_order() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, rows("s", 1, 1, 0..2));
    harness.frame(conn, delivery_lost("s", 1, u64::MAX));
    harness.frame(conn, delivery_lost("s", 1, 2));
    harness.frame(conn, rows("s", 1, 1, 9..10));
    harness.frame(conn, rows_skipped("s", 1, 3));
    harness.frame(conn, rows("s", 1, 1, 20..21));
    assert_eq!(offsets(&harness.event()), [0, 1]);
    let mut lost_rows = 0u64;
    loop {
        let event = harness.event();
        match event.kind {
            EventKind::DeliveryLost { rows } => lost_rows = lost_rows.saturating_add(rows),
            _ => {
                assert_eq!(offsets(&event), [9]);
                break;
            }
        }
    }
    assert_eq!(lost_rows, u64::MAX);
    match harness.event().kind {
        EventKind::RowsSkipped {
            rows,
            cause,
            message,
        } => {
            assert_eq!((rows, cause), (3, RowsSkippedCause::FilterFailed));
            assert_eq!(message, "the filter failed");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(offsets(&harness.event()), [20]);
}

// rule: S-6
#[test]
fn nothing_follows_deletion() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    let (call, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    let (id, _) = harness.expect_unsubscribe(conn);
    harness.frame(conn, rows("s", 1, 1, 1..2));
    harness.reply(conn, id, deleted("s", 1));
    let outcome = harness.outcome(call);
    assert_eq!(outcome.disposition, Disposition::Completed);
    harness.no_event();
    harness.frame(conn, rows("s", 1, 1, 2..3));
    harness.no_event();
    // The name is free at once.
    harness.subscription(conn, "s", 2);
    harness.frame(conn, rows("s", 2, 2, 0..1));
    assert_eq!(harness.event().generation, 2);
    // And the first is not opened again.
    let conn = reconnect(&mut harness, conn);
    harness.expect_subscribe(conn);
    harness.sends_nothing(conn);
}

// rule: S-6
#[test]
fn deleting_unknown_subscription_fails() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("DELETE SUBSCRIPTION unknown;");
    if harness.is_waiting(call) {
        let (id, name) = harness.expect_unsubscribe(conn);
        assert_eq!(name, "unknown");
        harness.reply(conn, id, not_deleted("there is no such subscription"));
    }
    assert_eq!(harness.outcome(call).disposition, Disposition::Failed);
}

// rule: S-7, B-7, D-5
#[test]
fn reconnect_reports_gap_and_new_generation() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    let reader = harness.call(Call::NextEvent);
    harness.result(reader).unwrap();
    let reader = harness.call(Call::NextEvent);
    harness.frame(conn, rows("s", 1, 1, 1..2));
    harness.result(reader).unwrap();
    harness.frame(conn, rows("s", 1, 1, 2..3));
    harness.lose(conn);
    // Buffered events come before the gap.
    assert_eq!(offsets(&harness.event()), [2]);
    let gap = harness.event();
    assert!(matches!(gap.kind, EventKind::Interrupted { .. }));
    assert_eq!(gap.generation, 1);
    let reader = harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    let (id, subscribe) = harness.expect_subscribe(conn);
    assert_eq!(subscribe.domain, "d");
    // Generation numbers are per connection, so the same number is a new generation.
    harness.frame(conn, rows("s", 1, 1, 7..8));
    assert!(harness.is_waiting(reader));
    harness.reply(conn, id, opened("s", 1, numbers()));
    harness.frame(conn, rows("s", 1, 1, 0..1));
    match harness.result(reader) {
        Ok(CallResult::Event(event)) => assert_eq!(offsets(&event), [0]),
        other => panic!("{other:?}"),
    }
}

// rule: S-7, L-1
#[test]
fn reopen_uses_original_domain() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let (call, ..) = harness.execute("USE other;");
    harness.outcome(call);
    let conn = reconnect(&mut harness, conn);
    let (_, subscribe) = harness.expect_subscribe(conn);
    assert_eq!(subscribe.domain, "d");
}

// rule: S-7, R-1
#[test]
fn new_generation_has_its_own_schema() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    harness.lose(conn);
    let first = harness.event();
    let second = harness.event();
    let reader = harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    let (id, _) = harness.expect_subscribe(conn);
    let mut schema = numbers();
    schema.fields.push(scalar("more", ScalarType::String));
    harness.reply(conn, id, opened("s", 2, schema.clone()));
    let row = [vec![
        number(1),
        number(2),
        CellValue::StringCell(StringCell {
            value: "x\0y".into(),
        }),
    ]];
    harness.frame(
        conn,
        encode_rows(
            &handle("s", 2),
            &nervix_wire::Dialect::default(),
            None,
            &row,
        )
        .unwrap(),
    );
    let third = match harness.result(reader) {
        Ok(CallResult::Event(event)) => event,
        other => panic!("{other:?}"),
    };
    assert!(is_gap(&second));
    match (first.kind, third.kind) {
        (EventKind::Rows(old), EventKind::Rows(new)) => {
            assert_eq!(**old.schema(), numbers());
            assert_eq!(**new.schema(), schema);
        }
        other => panic!("{other:?}"),
    }
    assert!(!harness.is_reset(conn));
}

// rule: S-7, B-7
#[test]
fn refused_reopen_is_reported_and_retried() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let conn = reconnect(&mut harness, conn);
    let mut times = Vec::new();
    let reader = harness.call(Call::NextEvent);
    let mut reader = reader;
    for attempt in 0..5 {
        let mut sent_messages = Vec::new();
        while sent_messages.is_empty() {
            harness.advance(20 * MS);
            for message in harness.all_sent(conn) {
                if matches!(message.request, ClientRequest::ListDomainsRequest) {
                    harness.reply(conn, message.request_id, domain_list(&[]));
                } else {
                    sent_messages.push(message);
                }
            }
            assert!(harness.now < 1000 * SEC, "never repeated");
        }
        assert_eq!(sent_messages.len(), 1);
        let ClientRequest::SubscribeRequest(subscribe) = &sent_messages[0].request else {
            panic!("{sent_messages:?}")
        };
        assert_eq!(subscribe.statement, "CREATE SUBSCRIPTION s TO r;");
        times.push(harness.now);
        if attempt < 4 {
            harness.reply(conn, sent_messages[0].request_id, not_opened("not ready"));
            match harness.result(reader) {
                Ok(CallResult::Event(event)) => match event.kind {
                    EventKind::RestorationFailed { message, .. } => {
                        assert!(message.contains("not ready"), "{message}");
                    }
                    other => panic!("{other:?}"),
                },
                other => panic!("{other:?}"),
            }
            reader = harness.call(Call::NextEvent);
        } else {
            harness.reply(conn, sent_messages[0].request_id, opened("s", 3, numbers()));
            harness.frame(conn, rows("s", 3, 1, 0..1));
            match harness.result(reader) {
                Ok(CallResult::Event(event)) => assert_eq!(offsets(&event), [0]),
                other => panic!("{other:?}"),
            }
        }
    }
    let waits: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(waits.windows(2).all(|pair| pair[1] > pair[0]), "{waits:?}");
}

// rule: S-7
#[test]
fn unanswered_reopen_is_reported_and_retried() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let conn = reconnect(&mut harness, conn);
    harness.expect_subscribe(conn);
    let reader = harness.call(Call::NextEvent);
    harness.advance(REQUEST_TIMEOUT + SEC);
    // A request that outlives its timeout ends its session.
    assert!(harness.is_reset(conn));
    match harness.result(reader) {
        Ok(CallResult::Event(event)) => assert!(is_gap(&event), "{event:?}"),
        other => panic!("{other:?}"),
    }
    harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    harness.expect_subscribe(conn);
}

// rule: S-7
#[test]
fn delete_during_reopen() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let conn = reconnect(&mut harness, conn);
    let (opening, _) = harness.expect_subscribe(conn);
    let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
    let early_messages = harness.all_sent(conn);
    assert!(
        !early_messages
            .iter()
            .any(|message| matches!(message.request, ClientRequest::SubscribeRequest(_))),
        "the name is used before the late opening is known"
    );
    harness.reply(conn, opening, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    let mut sent_messages: Vec<_> = early_messages
        .into_iter()
        .chain(harness.all_sent(conn))
        .collect();
    let unsubscribe = sent_messages.remove(0);
    assert!(matches!(
        unsubscribe.request,
        ClientRequest::UnsubscribeRequest(_)
    ));
    harness.reply(conn, unsubscribe.request_id, deleted("s", 2));
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    sent_messages.extend(harness.all_sent(conn));
    assert_eq!(sent_messages.len(), 1, "{sent_messages:?}");
    let ClientRequest::SubscribeRequest(subscribe) = &sent_messages[0].request else {
        panic!("{sent_messages:?}")
    };
    assert!(subscribe.statement.contains("r2"));
    harness.reply(conn, sent_messages[0].request_id, opened("s", 3, numbers()));
    harness.outcome(create);
    harness.frame(conn, rows("s", 2, 1, 1..2));
    harness.frame(conn, rows("s", 3, 1, 5..6));
    let events = harness.events();
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0].generation, 3);
}

// rule: S-7
#[test]
fn delete_while_detached_is_immediate() {
    // Refused to be opened again on this session.
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let conn = reconnect(&mut harness, conn);
    let (opening, _) = harness.expect_subscribe(conn);
    harness.reply(conn, opening, not_opened("not ready"));
    let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    harness.sends_nothing(conn);
    let later_events = harness.events();
    assert!(later_events.is_empty(), "{later_events:?}");
    harness.advance(60 * SEC);
    for message in harness.all_sent(conn) {
        assert_eq!(message.request, ClientRequest::ListDomainsRequest);
    }
    harness.suggest("S");

    // The session that held it is gone.
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.lose(conn);
    let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    if harness.is_waiting(delete) {
        let conn = harness.reconnected();
        for message in harness.all_sent(conn) {
            assert!(!matches!(
                message.request,
                ClientRequest::UnsubscribeRequest(_)
            ));
        }
    }
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
}

// rule: S-7
#[test]
fn delete_completes_on_loss() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    harness.expect_unsubscribe(conn);
    harness.lose(conn);
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
    let conn = harness.reconnected();
    let (id, subscribe) = harness.expect_subscribe(conn);
    assert!(subscribe.statement.contains("r2"));
    harness.sends_nothing(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.outcome(create);
}

// rule: S-7, C-10, B-1
#[test]
fn stopped_create_joins_pending_request() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    harness.stop(call, Stop::Cancelled);
    harness.fails(call, ErrorKind::Cancelled);
    harness.sends_nothing(conn);
    let reconnect = harness.call(Call::Execute(execution));
    harness.sends_nothing(conn);
    harness.reply(conn, id, opened("s", 3, numbers()));
    let outcome = harness.outcome(reconnect);
    assert_eq!(outcome.subscription.as_ref().unwrap().generation, 3);
    harness.frame(conn, rows("s", 3, 1, 0..1));
    assert_eq!(offsets(&harness.event()), [0]);
}

// rule: S-7, B-1
#[test]
fn stopped_create_recovers_outcome() {
    let (mut harness, conn) = Harness::connected();
    let (call, execution, _) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    harness.stop(call, Stop::Deadline);
    harness.fails(call, ErrorKind::Deadline);
    for part in encode_server_reply_parts(
        &reply_message(id, opened("s", 3, numbers())),
        &nervix_wire::Dialect::default(),
        64,
    )
    .unwrap()
    {
        harness.frame(conn, part);
    }
    let reconnect = harness.call(Call::Execute(execution));
    let outcome = harness.outcome(reconnect);
    assert_eq!(outcome.disposition, Disposition::Completed);
    assert_eq!(outcome.subscription.as_ref().unwrap().generation, 3);
    harness.sends_nothing(conn);
}

// rule: S-7, D-6
#[test]
fn create_is_retried_after_loss() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (_, first) = harness.expect_subscribe(conn);
    harness.lose(conn);
    assert!(harness.is_waiting(call));
    let conn = harness.reconnected();
    let (id, resent_request) = harness.expect_subscribe(conn);
    assert_eq!(resent_request, first);
    harness.sends_nothing(conn);
    harness.reply(conn, id, opened("s", 3, numbers()));
    harness.outcome(call);
    assert!(harness.events().iter().all(|event| !is_gap(event)));
}

/// Returns a session that can buffer about 100 single-row events.
fn small_buffer_harness() -> (Harness, ConnId) {
    Harness::with_buffer_limit(64 << 10)
}

/// Overflows an unread subscription. Returns the number of rows sent.
fn overrun(harness: &mut Harness, conn: ConnId) -> u64 {
    for offset in 0..200 {
        harness.frame(conn, rows("s", 1, 1, offset..offset + 1));
    }
    200
}

fn dropped(event: &Event) -> u64 {
    match event.kind {
        EventKind::Overflow { dropped } => dropped,
        _ => panic!("{event:?}"),
    }
}

// rule: S-8, C-7, B-7
#[test]
fn slow_reader_overflows() {
    let (mut harness, conn) = small_buffer_harness();
    harness.subscription(conn, "s", 1);
    harness.subscription(conn, "t", 2);
    harness.frame(conn, rows("t", 2, 2, 0..1));
    let total = overrun(&mut harness, conn);
    let (id, name) = harness.expect_unsubscribe(conn);
    assert_eq!(name, "s");
    // Rows that arrive before the unsubscribe completes are dropped and counted too.
    harness.frame(conn, rows("s", 1, 1, 200..203));
    harness.reply(conn, id, deleted("s", 1));
    harness.frame(conn, rows("t", 2, 2, 1..2));
    let events = harness.events();
    let reported_events: Vec<_> = events.iter().filter(|event| &*event.name == "s").collect();
    assert_eq!(reported_events.len(), 1, "{reported_events:?}");
    assert_eq!(dropped(reported_events[0]), total + 3);
    let others: Vec<_> = events
        .iter()
        .filter(|event| &*event.name == "t")
        .flat_map(offsets)
        .collect();
    assert_eq!(others, [0, 1], "no other subscription suffers");
    // It is reopened only after a reconnect.
    assert_eq!(harness.advance_collecting(conn, 60 * SEC), []);
    harness.lose(conn);
    harness.events();
    harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    let sent_messages = harness.all_sent(conn);
    assert_eq!(sent_messages.len(), 2, "{sent_messages:?}");
}

// rule: S-8, S-7
#[test]
fn overflow_comes_after_gaps_before_it() {
    for before in [0, 1, 40, 60, 63, 100, 126] {
        for is_refused in [false, true] {
            let (mut harness, conn) = small_buffer_harness();
            harness.subscription(conn, "s", 1);
            let mut conn = conn;
            for generation in [2, 3] {
                for offset in 0..before / (generation - 1) {
                    harness.frame(conn, rows("s", generation - 1, 1, offset..offset + 1));
                }
                harness.lose(conn);
                harness.suggest("S");
                conn = harness.reconnected();
                let (mut id, _) = harness.expect_subscribe(conn);
                if is_refused {
                    harness.reply(conn, id, not_opened("not ready"));
                    let suggest = harness.expect_sent(conn).request_id;
                    harness.reply(conn, suggest, suggestions(&["x"]));
                    harness.advance(SEC);
                    id = harness.expect_subscribe(conn).0;
                }
                harness.reply(conn, id, opened("s", generation, numbers()));
            }
            for offset in 0..200 {
                harness.frame(conn, rows("s", 3, 1, offset..offset + 1));
            }
            let events = harness.events();
            let generations: Vec<_> = events.iter().map(|event| event.generation).collect();
            assert!(
                generations.is_sorted(),
                "{before} rows, refused {is_refused}: {generations:?}"
            );
            assert!(matches!(
                events.last().unwrap().kind,
                EventKind::Overflow { .. }
            ));
        }
    }
}

fn wide_schema() -> RowSchema {
    RowSchema {
        fields: vec![scalar("text", ScalarType::String)],
        branch: None,
    }
}

fn large_rows_frame(name: &str, generation: u64, bytes: usize) -> Vec<u8> {
    let row = vec![CellValue::StringCell(StringCell {
        value: "x".repeat(bytes),
    })];
    encode_rows(
        &handle(name, generation),
        &nervix_wire::Dialect::default(),
        None,
        &[row],
    )
    .unwrap()
}

// rule: S-8
#[test]
fn subscription_buffers_32_mib() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription_with(conn, "s", 1, wide_schema());
    let near_limit = (4 << 20) - 4096;
    for _ in 0..8 {
        harness.frame(conn, large_rows_frame("s", 1, near_limit));
        harness.sends_nothing(conn);
    }
    harness.frame(conn, large_rows_frame("s", 1, 64 << 10));
    harness.expect_unsubscribe(conn);
    let events = harness.events();
    assert_eq!(events.len(), 1, "{events:?}");
    assert!(matches!(events[0].kind, EventKind::Overflow { .. }));
}

// rule: S-8
#[test]
fn reading_makes_room() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription_with(conn, "s", 1, wide_schema());
    let near_limit = (4 << 20) - 4096;
    for _ in 0..20 {
        harness.frame(conn, large_rows_frame("s", 1, near_limit));
        assert!(matches!(harness.event().kind, EventKind::Rows(_)));
    }
    for round in 0..1000 {
        harness.frame(conn, large_rows_frame("s", 1, 10));
        if round >= 100 {
            assert!(matches!(harness.event().kind, EventKind::Rows(_)));
        }
    }
    harness.sends_nothing(conn);
}

// rule: S-8
#[test]
fn session_limit_evicts_largest_buffer() {
    let (mut harness, conn) = Harness::connected();
    let names: Vec<String> = (0..10).map(|index| format!("s{index}")).collect();
    for (index, name) in names.iter().enumerate() {
        harness.subscription_with(conn, name, index as u64 + 1, wide_schema());
    }
    // s0 holds most, 7.5 MiB; the others 6 MiB each.
    let half = 1 << 19;
    for (index, name) in names.iter().enumerate() {
        for _ in 0..if index == 0 { 15 } else { 12 } {
            harness.frame(conn, large_rows_frame(name, index as u64 + 1, half));
        }
    }
    for index in [6, 7, 8, 9] {
        harness.frame(
            conn,
            large_rows_frame(&names[index], index as u64 + 1, half),
        );
    }
    harness.sends_nothing(conn);
    // With frame overhead, the 128th half MiB exceeds the limit.
    harness.frame(conn, large_rows_frame("s5", 6, half));
    let (_, name) = harness.expect_unsubscribe(conn);
    assert_eq!(name, "s0");
    harness.sends_nothing(conn);
    let events = harness.events();
    let overflows: Vec<_> = events
        .iter()
        .filter(|event| matches!(event.kind, EventKind::Overflow { .. }))
        .map(|event| &*event.name)
        .collect();
    assert_eq!(overflows, ["s0"]);
    assert!(events.iter().filter(|event| &*event.name == "s1").count() == 12);
}

// rule: S-8
#[test]
fn session_limit_is_never_exceeded() {
    let (mut harness, conn) = Harness::connected();
    let near_limit = (4 << 20) - 4096;
    for index in 0..40u64 {
        let name = format!("s{index}");
        harness.subscription_with(conn, &name, index + 1, wide_schema());
        harness.frame(conn, large_rows_frame(&name, index + 1, near_limit));
        for message in harness.all_sent(conn) {
            harness.reply(conn, message.request_id, deleted("whichever", 1));
        }
    }
    let buffered: usize = harness
        .events()
        .iter()
        .map(|event| match &event.kind {
            EventKind::Rows(rows) => rows.frame().len(),
            _ => 0,
        })
        .sum();
    assert!(buffered <= 64 << 20, "{buffered} bytes held");
    assert!(buffered >= 48 << 20, "{buffered} bytes held");
}

// rule: S-8, S-6
#[test]
fn overflowed_subscription_can_be_replaced() {
    for is_answered in [true, false] {
        let (mut harness, conn) = small_buffer_harness();
        harness.subscription(conn, "s", 1);
        overrun(&mut harness, conn);
        let (id, _) = harness.expect_unsubscribe(conn);
        if is_answered {
            harness.reply(conn, id, deleted("s", 1));
        }
        let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
        if !is_answered {
            harness.reply(conn, id, deleted("s", 1));
        }
        for message in harness.all_sent(conn) {
            harness.reply(conn, message.request_id, not_deleted("it is gone already"));
        }
        assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
        harness.no_event();
        harness.subscription(conn, "s", 2);
        harness.frame(conn, rows("s", 2, 1, 0..1));
        assert_eq!(harness.event().generation, 2);
    }
}

// rule: C-6, S-8, S-6
#[test]
fn busy_unsubscribe_is_retried() {
    for overflowed in [false, true] {
        let (mut harness, conn) = small_buffer_harness();
        harness.subscription(conn, "s", 1);
        let mut delete = None;
        if overflowed {
            overrun(&mut harness, conn);
        } else {
            delete = Some(harness.execute("DELETE SUBSCRIPTION s;").0);
        }
        for _ in 0..3 {
            let (id, name) = harness.expect_unsubscribe(conn);
            assert_eq!(name, "s");
            harness.reply(
                conn,
                id,
                rejected(RequestRejection::TooManyRequestsInFlight),
            );
            harness.advance(2 * SEC);
        }
        let delete = delete.unwrap_or_else(|| harness.execute("DELETE SUBSCRIPTION s;").0);
        harness.advance(2 * SEC);
        let (id, _) = harness.expect_unsubscribe(conn);
        harness.reply(conn, id, deleted("s", 1));
        assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    }
}

// rule: C-8, S-8
#[test]
fn invalid_unsubscribe_is_not_retried() {
    for defect in DEFECTS {
        let (mut harness, conn) = small_buffer_harness();
        harness.subscription(conn, "s", 1);
        overrun(&mut harness, conn);
        let (id, _) = harness.expect_unsubscribe(conn);
        harness.reply(conn, id, rejected(defect));
        assert_eq!(harness.advance_collecting(conn, 60 * SEC), []);
        harness.frame(conn, rows("s", 1, 1, 200..201));
        assert!(matches!(harness.event().kind, EventKind::Overflow { .. }));
        harness.no_event();
        // Its host may still ask for it.
        let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
        let (id, _) = harness.expect_unsubscribe(conn);
        harness.reply(conn, id, deleted("s", 1));
        assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    }
}

// rule: S-7, C-6
#[test]
fn busy_reopen_is_retried() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let conn = reconnect(&mut harness, conn);
    for _ in 0..3 {
        let (id, _) = harness.expect_subscribe(conn);
        harness.reply(
            conn,
            id,
            rejected(RequestRejection::TooManyRequestsInFlight),
        );
        harness.advance(8 * SEC);
    }
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    let events = harness.events();
    assert_eq!(offsets(events.last().unwrap()), [0]);
}

// rule: S-8, C-7
#[test]
fn gaps_do_not_pile_up_without_reader() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let mut conn = conn;
    for generation in 2..400 {
        harness.lose(conn);
        harness.suggest("S");
        conn = harness.reconnected();
        for message in harness.all_sent(conn) {
            match message.request {
                ClientRequest::SubscribeRequest(_) => {
                    harness.reply(conn, message.request_id, opened("s", generation, numbers()));
                }
                _ => harness.reply(conn, message.request_id, suggestions(&["x"])),
            }
        }
    }
    let events = harness.events();
    assert!(events.len() <= 3, "{} events held", events.len());
    let generations: Vec<_> = events.iter().map(|event| event.generation).collect();
    assert!(generations.is_sorted(), "{generations:?}");
}

// rule: S-3, S-5
#[test]
fn several_readers_share_events_in_order() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let readers: Vec<_> = (0..3).map(|_| harness.call(Call::NextEvent)).collect();
    for offset in 0..3 {
        harness.frame(conn, rows("s", 1, 1, offset..offset + 1));
    }
    for (offset, reader) in readers.into_iter().enumerate() {
        match harness.result(reader) {
            Ok(CallResult::Event(event)) => assert_eq!(offsets(&event), [offset as u64]),
            other => panic!("{other:?}"),
        }
    }
    // A reader that stopped takes nothing with it.
    let reader = harness.call(Call::NextEvent);
    harness.stop(reader, Stop::Deadline);
    harness.fails(reader, ErrorKind::Deadline);
    harness.frame(conn, rows("s", 1, 1, 3..4));
    assert_eq!(offsets(&harness.event()), [3]);
}

// rule: D-5, S-7
#[test]
fn reader_triggers_reconnect() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.lose(conn);
    assert!(is_gap(&harness.event()));
    let reader = harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    harness.result(reader).unwrap();
}

// ---- dedicated readers

/// Opens a subscription with a dedicated reader. The call waits until an event is queued.
fn dedicated_reader(harness: &mut Harness, conn: ConnId, name: &str, generation: u64) -> Call {
    harness.subscription(conn, name, generation);
    let id = harness
        .engine
        .add_subscription_reader(harness.time(), name, generation);
    Call::AwaitEvent(id.unwrap(), u64::MAX)
}

/// Polls a reader without waiting.
fn poll(harness: &mut Harness, request: &Call) -> Option<CallResult> {
    let call = harness.call(request.clone());
    if harness.is_waiting(call) {
        harness.stop(call, Stop::Deadline);
        harness.fails(call, ErrorKind::Deadline);
        return None;
    }
    Some(harness.result(call).unwrap())
}

fn poll_event(harness: &mut Harness, request: &Call) -> Event {
    match poll(harness, request) {
        Some(CallResult::Readable) => harness.take_events(subscription_id(request), 1).remove(0),
        other => panic!("{other:?}"),
    }
}

fn subscription_id(request: &Call) -> SubscriptionId {
    match request {
        Call::AwaitEvent(id, _) => *id,
        other => panic!("{other:?}"),
    }
}

// rule: S-3, B-7
#[test]
fn dedicated_reader_is_exclusive() {
    let (mut harness, conn) = Harness::connected();
    let s = dedicated_reader(&mut harness, conn, "s", 1);
    harness.subscription(conn, "t", 2);
    harness.subscription(conn, "u", 3);
    let waiting = harness.call(s.clone());
    for (offset, name, generation) in [
        (0, "s", 1),
        (0, "u", 3),
        (1, "s", 1),
        (0, "t", 2),
        (1, "u", 3),
    ] {
        harness.frame(conn, rows(name, generation, 1, offset..offset + 1));
    }
    assert!(matches!(harness.result(waiting), Ok(CallResult::Readable)));
    assert_eq!(offsets(&poll_event(&mut harness, &s)), [0]);
    // The others come in the order in which they arrived.
    let others: Vec<_> = harness
        .events()
        .iter()
        .map(|event| event.name.to_string())
        .collect();
    assert_eq!(others, ["u", "t", "u"]);
    assert_eq!(offsets(&poll_event(&mut harness, &s)), [1]);
    assert!(poll(&mut harness, &s).is_none());
    let second = harness
        .engine
        .add_subscription_reader(harness.time(), "s", 1);
    assert_eq!(second.unwrap_err().kind, ErrorKind::InvalidArgument);
    harness.sends_nothing(conn);
}

// rule: B-7
#[test]
fn wait_ends_for_an_event_that_another_thread_took() {
    let (mut harness, conn) = Harness::connected();
    let id = subscription_id(&dedicated_reader(&mut harness, conn, "s", 1));
    for offset in [0, 2, 4] {
        harness.frame(conn, rows("s", 1, 1, offset..offset + 2));
    }
    assert_eq!(harness.take_events(id, 3).len(), 2);
    assert_eq!(harness.take_events(id, 9).len(), 1);
    let last = poll(&mut harness, &Call::AwaitEvent(id, 5));
    assert!(matches!(last, Some(CallResult::Readable)));
    assert!(poll(&mut harness, &Call::AwaitEvent(id, 6)).is_none());
}

// rule: S-4, S-6
#[test]
fn reader_drains_before_end() {
    for deleted_by_host in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let s = dedicated_reader(&mut harness, conn, "s", 1);
        harness.frame(conn, rows("s", 1, 1, 0..1));
        if deleted_by_host {
            let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
            let (id, _) = harness.expect_unsubscribe(conn);
            harness.reply(conn, id, deleted("s", 1));
            harness.outcome(delete);
        } else {
            harness.frame(conn, ended("s", 1, SubscriptionEndReason::RelayRemoved));
            assert_eq!(offsets(&poll_event(&mut harness, &s)), [0]);
            let event = poll_event(&mut harness, &s);
            assert!(matches!(event.kind, EventKind::Ended { .. }));
        }
        assert!(matches!(
            poll(&mut harness, &s),
            Some(CallResult::EndOfStream)
        ));
        // Reusing the name creates a different subscription.
        harness.subscription(conn, "s", 2);
        harness.frame(conn, rows("s", 2, 1, 0..1));
        assert!(matches!(
            poll(&mut harness, &s),
            Some(CallResult::EndOfStream)
        ));
        assert_eq!(harness.event().generation, 2);
    }
}

// rule: S-8, S-7, B-7
#[test]
fn dedicated_reader_resumes_after_overflow() {
    let (mut harness, conn) = small_buffer_harness();
    let s = dedicated_reader(&mut harness, conn, "s", 1);
    let total = overrun(&mut harness, conn);
    let (id, name) = harness.expect_unsubscribe(conn);
    assert_eq!(name, "s");
    harness.reply(conn, id, deleted("s", 1));
    // A reader that does not come back costs the server nothing.
    assert_eq!(harness.advance_collecting(conn, 60 * SEC), []);
    assert_eq!(dropped(&poll_event(&mut harness, &s)), total);
    let reader = harness.call(s.clone());
    let (id, subscribe) = harness.expect_subscribe(conn);
    assert_eq!(subscribe.statement, "CREATE SUBSCRIPTION s TO r;");
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    assert!(matches!(harness.result(reader), Ok(CallResult::Readable)));
    let event = poll_event(&mut harness, &s);
    assert_eq!((offsets(&event), event.generation), (vec![0], 2));
}

// rule: S-8, L-3
#[test]
fn overflow_recovery_waits_for_transaction() {
    let (mut harness, conn) = small_buffer_harness();
    let s = dedicated_reader(&mut harness, conn, "s", 1);
    harness.begin(conn, "t1");
    let total = overrun(&mut harness, conn);
    assert_eq!(dropped(&poll_event(&mut harness, &s)), total);
    let reader = harness.call(s.clone());
    assert_eq!(harness.advance_collecting(conn, 5 * SEC), []);
    let (revert, _, reference) = harness.execute("REVERT;");
    let (id, _) = harness.expect_command(conn);
    harness.reply(
        conn,
        id,
        bound(
            completed(&reference),
            transaction_in("t1", TransactionState::TransactionReverted, 0),
        ),
    );
    harness.outcome(revert);
    let (id, _) = harness.expect_unsubscribe(conn);
    harness.reply(conn, id, deleted("s", 1));
    let (id, _) = harness.expect_subscribe(conn);
    harness.reply(conn, id, opened("s", 2, numbers()));
    harness.frame(conn, rows("s", 2, 1, 0..1));
    assert!(matches!(harness.result(reader), Ok(CallResult::Readable)));
    assert_eq!(offsets(&poll_event(&mut harness, &s)), [0]);
}

// rule: S-6, S-7
#[test]
fn close_is_immediate_locally() {
    for is_lost in [false, true] {
        let (mut harness, conn) = Harness::connected();
        let s = dedicated_reader(&mut harness, conn, "s", 1);
        harness.frame(conn, rows("s", 1, 1, 0..1));
        poll_event(&mut harness, &s);
        let reader = harness.call(s.clone());
        harness.close_subscription(subscription_id(&s));
        assert!(matches!(
            harness.result(reader),
            Ok(CallResult::EndOfStream)
        ));
        let (id, name) = harness.expect_unsubscribe(conn);
        assert_eq!(name, "s");
        harness.frame(conn, rows("s", 1, 1, 1..2));
        if is_lost {
            harness.lose(conn);
            harness.suggest("S");
            let conn = harness.reconnected();
            let sent_messages = harness.all_sent(conn);
            assert!(
                matches!(
                    sent_messages[..],
                    [ClientMessage {
                        request: ClientRequest::SuggestRequest(_),
                        ..
                    }]
                ),
                "{sent_messages:?}"
            );
        } else {
            harness.reply(conn, id, deleted("s", 1));
            harness.subscription(conn, "s", 2);
            harness.close_subscription(subscription_id(&s));
            harness.sends_nothing(conn);
        }
        harness.no_event();
    }
}

// rule: S-7
#[test]
fn close_during_reopen() {
    for opens in [true, false] {
        let (mut harness, conn) = Harness::connected();
        let s = dedicated_reader(&mut harness, conn, "s", 1);
        harness.lose(conn);
        let conn = harness.reconnected();
        let (reopen_id, _) = harness.expect_subscribe(conn);
        harness.close_subscription(subscription_id(&s));
        harness.sends_nothing(conn);
        if opens {
            harness.reply(conn, reopen_id, opened("s", 2, numbers()));
            let (id, _) = harness.expect_unsubscribe(conn);
            harness.reply(conn, id, deleted("s", 2));
        } else {
            harness.reply(conn, reopen_id, not_opened("not ready"));
        }
        assert_eq!(harness.advance_collecting(conn, 60 * SEC), []);
        harness.no_event();
    }
}

// ---- rows

fn field(name: &str, scalar_type: ScalarType, nullable: bool, sensitive: bool) -> RowField {
    RowField {
        nullable,
        sensitive,
        ..scalar(name, scalar_type)
    }
}

fn mixed_schema(branched: bool) -> RowSchema {
    let fixed = RowField {
        field_type: FieldType {
            shape: FieldTypeShape::FixedListFieldType(Box::new(FixedListFieldType {
                element: scalar("", ScalarType::I16).field_type,
                length: 2,
            })),
        },
        ..scalar("pair", ScalarType::U8)
    };
    RowSchema {
        fields: vec![
            field("maybe", ScalarType::I64, true, false),
            field("secret", ScalarType::String, false, true),
            field("sure", ScalarType::Bool, false, false),
            fixed,
        ],
        branch: branched.then(|| RowBranch {
            branch: "b".into(),
            fields: vec![scalar("key", ScalarType::U8)],
        }),
    }
}

fn pair(values: &[i16]) -> CellValue {
    CellValue::ListCell(ListCell {
        elements: values
            .iter()
            .map(|value| Cell {
                value: CellValue::I16Cell(I16Cell { value: *value }),
            })
            .collect(),
    })
}

fn good_row() -> Vec<CellValue> {
    vec![
        CellValue::NullCell,
        CellValue::RedactedCell,
        CellValue::BoolCell(BoolCell { value: true }),
        pair(&[1, 2]),
    ]
}

// rule: R-2, R-1, F-8
#[test]
fn invalid_rows_are_violation() {
    let key = [CellValue::U8Cell(U8Cell { value: 3 })];
    let row_with = |offset: usize, value: CellValue| {
        let mut row = good_row();
        row[offset] = value;
        row
    };
    let null_in_list = CellValue::ListCell(ListCell {
        elements: vec![
            Cell {
                value: CellValue::NullCell,
            },
            Cell {
                value: CellValue::NullCell,
            },
        ],
    });
    type Case<'a> = (&'a str, bool, Option<&'a [CellValue]>, Vec<CellValue>);
    let invalid_cases: Vec<Case<'_>> = vec![
        ("a key without a branch", false, Some(&key), good_row()),
        ("a branch without a key", true, None, good_row()),
        (
            "a key of two cells",
            true,
            Some(&[CellValue::NullCell, CellValue::NullCell]),
            good_row(),
        ),
        (
            "a key of another type",
            true,
            Some(&[CellValue::NullCell]),
            good_row(),
        ),
        ("a cell too few", false, None, good_row()[..3].to_vec()),
        (
            "a cell too many",
            false,
            None,
            [good_row(), vec![number(1)]].concat(),
        ),
        (
            "a bare secret",
            false,
            None,
            row_with(1, CellValue::StringCell(StringCell { value: "pw".into() })),
        ),
        (
            "a null secret",
            false,
            None,
            row_with(1, CellValue::NullCell),
        ),
        (
            "a redacted open field",
            false,
            None,
            row_with(2, CellValue::RedactedCell),
        ),
        (
            "a null required field",
            false,
            None,
            row_with(2, CellValue::NullCell),
        ),
        ("another type", false, None, row_with(0, number(1))),
        ("a list too short", false, None, row_with(3, pair(&[1]))),
        (
            "a list too long",
            false,
            None,
            row_with(3, pair(&[1, 2, 3])),
        ),
        ("a null element", false, None, row_with(3, null_in_list)),
    ];
    for (name, branched, key, row) in invalid_cases {
        let (mut harness, conn) = Harness::connected();
        harness.subscription_with(conn, "s", 1, mixed_schema(branched));
        let frame = encode_rows(
            &handle("s", 1),
            &nervix_wire::Dialect::default(),
            key,
            &[good_row(), row],
        )
        .unwrap();
        let suggest = harness.suggest("S");
        harness.frame(conn, frame);
        assert!(harness.is_reset(conn), "{name}");
        harness.fails(suggest, ErrorKind::Protocol);
        // Not one value of the batch is exposed, not even its good row.
        let events = harness.events();
        assert_eq!(events.len(), 1, "{name}: {events:?}");
        assert!(matches!(events[0].kind, EventKind::Interrupted { .. }));
    }
    for branched in [false, true] {
        let (mut harness, conn) = Harness::connected();
        harness.subscription_with(conn, "s", 1, mixed_schema(branched));
        let key = branched.then_some(&key[..]);
        harness.frame(
            conn,
            encode_rows(
                &handle("s", 1),
                &nervix_wire::Dialect::default(),
                key,
                &[good_row(), good_row()],
            )
            .unwrap(),
        );
        match harness.event().kind {
            EventKind::Rows(rows) => {
                assert_eq!((rows.row_count(), rows.has_key()), (2, branched));
            }
            other => panic!("{other:?}"),
        }
    }
}

// rule: R-2, S-3
#[test]
fn stale_rows_are_not_validated() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription_with(conn, "s", 2, mixed_schema(false));
    // Of an earlier generation, which had another schema.
    harness.frame(conn, rows("s", 1, 1, 0..1));
    assert!(!harness.is_reset(conn));
    harness.no_event();
}

// rule: B-3
#[test]
fn event_outlives_its_session() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.frame(conn, rows("s", 1, 1, 0..3));
    let event = harness.event();
    harness.lose(conn);
    harness.shut_down();
    drop(harness);
    assert_eq!(offsets(&event), [0, 1, 2]);
}

// rule: S-6, S-8
#[test]
fn overflow_unsubscribe_waits_for_same_name_open() {
    for opens in [true, false] {
        let (mut harness, conn) = small_buffer_harness();
        harness.subscription(conn, "s", 1);
        let delete_id = opens.then(|| {
            let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
            let (delete_id, _) = harness.expect_unsubscribe(conn);
            harness.stop(delete, Stop::Deadline);
            harness.error(delete);
            delete_id
        });
        let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
        let (create_id, _) = harness.expect_subscribe(conn);
        overrun(&mut harness, conn);
        harness.sends_nothing(conn);
        if let Some(delete_id) = delete_id {
            harness.reply(conn, delete_id, deleted("s", 1));
            harness.reply(conn, create_id, opened("s", 2, numbers()));
            assert_eq!(harness.outcome(create).disposition, Disposition::Completed);
            assert!(harness.advance_collecting(conn, 5 * SEC).is_empty());
            harness.frame(conn, rows("s", 2, 1, 0..1));
            assert!(harness
                .events()
                .iter()
                .any(|event| event.generation == 2 && matches!(event.kind, EventKind::Rows(_))));
        } else {
            harness.reply(conn, create_id, not_opened("s is there"));
            assert_eq!(harness.outcome(create).disposition, Disposition::Failed);
            let (_, name) = harness.expect_unsubscribe(conn);
            assert_eq!(name, "s", "the one that overflowed is deleted then");
        }
    }
}

// rule: S-7, S-8
#[test]
fn replaced_subscription_is_not_reopened() {
    for is_late in [false, true] {
        let (mut harness, conn) = Harness::connected();
        harness.subscription(conn, "s", 1);
        harness.lose(conn);
        let conn = harness.reconnected();
        let (mut reopen_id, _) = harness.expect_subscribe(conn);
        let (create, ..) = if is_late {
            harness.reply(conn, reopen_id, not_opened("no relay r"));
            let create = harness.execute("CREATE SUBSCRIPTION s TO r2;");
            let (create_id, _) = harness.expect_subscribe(conn);
            assert!(
                harness.advance_collecting(conn, SEC).is_empty(),
                "it would take the name before its answer is there"
            );
            reopen_id = create_id;
            create
        } else {
            harness.execute("CREATE SUBSCRIPTION s TO r2;")
        };
        if is_late {
            harness.reply(conn, reopen_id, opened("s", 2, numbers()));
        } else {
            let (create_id, _) = harness.expect_subscribe(conn);
            harness.reply(conn, create_id, opened("s", 2, numbers()));
            harness.reply(conn, reopen_id, not_opened("s exists"));
        }
        assert_eq!(harness.outcome(create).disposition, Disposition::Completed);
        let requests = harness.advance_collecting(conn, 8 * SEC);
        assert!(requests.is_empty(), "{requests:?}");
        harness.events();
        harness.lose(conn);
        let conn = harness.reconnected();
        let (_, reconnect) = harness.expect_subscribe(conn);
        assert_eq!(reconnect.statement, "CREATE SUBSCRIPTION s TO r2;");
        harness.sends_nothing(conn);
    }
}

// rule: S-7, S-6
#[test]
fn delete_during_open() {
    for opens in [true, false] {
        let (mut harness, conn) = Harness::connected();
        let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
        let (opening, _) = harness.expect_subscribe(conn);
        harness.stop(create, Stop::Cancelled);
        harness.fails(create, ErrorKind::Cancelled);
        let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
        let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
        harness.advance(SEC);
        harness.sends_nothing(conn);
        assert!(harness.is_waiting(delete), "the open is still in flight");
        if opens {
            harness.reply(conn, opening, opened("s", 1, numbers()));
            harness.frame(conn, rows("s", 1, 1, 0..1));
            let (delete_id, name) = harness.expect_unsubscribe(conn);
            assert_eq!(name, "s");
            harness.sends_nothing(conn);
            harness.reply(conn, delete_id, deleted("s", 1));
            assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
        } else {
            harness.reply(conn, opening, not_opened("no relay r"));
            assert_eq!(harness.outcome(delete).disposition, Disposition::Failed);
        }
        // Only now its name is used again.
        let (opening, subscribe) = harness.expect_subscribe(conn);
        assert_eq!(subscribe.statement, "CREATE SUBSCRIPTION s TO r2;");
        harness.reply(conn, opening, opened("s", 2, numbers()));
        assert_eq!(harness.outcome(create).disposition, Disposition::Completed);
        harness.frame(conn, rows("s", 1, 1, 1..2));
        harness.frame(conn, rows("s", 2, 1, 5..6));
        let events = harness.events();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!((offsets(&events[0]), events[0].generation), (vec![5], 2));
        harness.sends_nothing(conn);
    }
}

// rule: S-7, S-6
#[test]
fn delete_targets_pending_replacement() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
    let (opening, _) = harness.expect_subscribe(conn);
    harness.stop(create, Stop::Deadline);
    harness.fails(create, ErrorKind::Deadline);
    let (delete, ..) = harness.execute("DELETE SUBSCRIPTION s;");
    harness.advance(SEC);
    harness.sends_nothing(conn);
    harness.frame(conn, ended("s", 1, SubscriptionEndReason::RelayRemoved));
    harness.reply(conn, opening, opened("s", 2, numbers()));
    let (delete_id, _) = harness.expect_unsubscribe(conn);
    harness.reply(conn, delete_id, deleted("s", 2));
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    harness.events();
    harness.frame(conn, rows("s", 2, 1, 0..1));
    harness.no_event();
    harness.lose(conn);
    harness.suggest("S");
    let conn = harness.reconnected();
    for message in harness.all_sent(conn) {
        assert!(matches!(message.request, ClientRequest::SuggestRequest(_)));
    }
}

// rule: S-3, R-1, D-1
#[test]
fn retired_exchange_rows_are_ignored() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    // A producer keeps the retired connection open.
    harness.producer(conn);
    let (next, call, reference) = harness.redirected(conn, "http://b:2");
    assert!(matches!(
        harness.event().kind,
        EventKind::Interrupted { .. }
    ));
    // Generations are per connection, and the schema may differ on the new one.
    let (opening, _) = harness.expect_subscribe(next);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    harness.reply(next, opening, opened("s", 1, mixed_schema(false)));
    harness.complete(next, call, &reference);
    harness.frame(conn, rows("s", 1, 1, 1..2));
    harness.frame(conn, delivery_lost("s", 1, 4));
    harness.frame(conn, rows_skipped("s", 1, 4));
    harness.frame(conn, ended("s", 1, SubscriptionEndReason::RelayRemoved));
    harness.no_event();
    assert!(!harness.is_reset(conn) && !harness.is_reset(next));
    let frame = encode_rows(
        &handle("s", 1),
        &nervix_wire::Dialect::default(),
        None,
        &[good_row()],
    )
    .unwrap();
    harness.frame(next, frame);
    assert!(matches!(harness.event().kind, EventKind::Rows(_)));
    harness.frame(next, ended("s", 1, SubscriptionEndReason::RelayRemoved));
    assert!(matches!(harness.event().kind, EventKind::Ended { .. }));
    harness.no_event();
}

// rule: D-2
#[test]
fn retired_exchange_leadership_is_ignored() {
    let (mut harness, conn) = Harness::connected();
    harness.producer(conn);
    let (next, call, reference) = harness.redirected(conn, "http://b:2");
    harness.complete(next, call, &reference);
    let (call, _, reference) = harness.execute("CREATE SCHEMA c (d I64);");
    let (id, _) = harness.expect_command(next);
    harness.reply(next, id, redirect(&reference, None));
    harness.frame(conn, leadership(leads_itself()));
    harness.frame(conn, leadership(led_by("http://b:2")));
    assert!(!harness.is_reset(conn));
    harness.sends_nothing(next);
    harness.opens_nothing();
    // Only the current connection's leadership messages count.
    harness.frame(next, leadership(leads_itself()));
    harness.complete(next, call, &reference);
}

// rule: S-7, D-1
#[test]
fn pending_delete_completes_on_redirect() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.subscription(conn, "kept", 1);
    harness.producer(conn);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    let (delete, execution, _) = harness.execute("DELETE SUBSCRIPTION s;");
    let (delete_id, _) = harness.expect_unsubscribe(conn);
    harness.stop(delete, Stop::Cancelled);
    harness.fails(delete, ErrorKind::Cancelled);
    let (next, call, reference) = harness.redirected(conn, "http://b:2");
    // Only the remaining subscription is reopened.
    let (opening, subscribe) = harness.expect_subscribe(next);
    assert!(subscribe.statement.contains("kept"));
    harness.reply(next, opening, opened("kept", 1, numbers()));
    harness.complete(next, call, &reference);
    let events = harness.events();
    assert!(
        events.iter().all(|event| &*event.name == "kept"),
        "{events:?}"
    );
    let delete = harness.call(Call::Execute(execution));
    assert_eq!(harness.outcome(delete).disposition, Disposition::Completed);
    // The name is free, regardless of the retired connection's reply.
    harness.subscription(next, "s", 1);
    harness.reply(conn, delete_id, deleted("s", 1));
    harness.frame(next, rows("s", 1, 1, 5..6));
    assert_eq!(offsets(&harness.event()), [5]);
    harness.sends_nothing(next);
}

// rule: S-7, D-1, C-10
#[test]
fn pending_open_is_retried_on_redirect() {
    let (mut harness, conn) = Harness::connected();
    harness.producer(conn);
    let (create, execution, _) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (left, _) = harness.expect_subscribe(conn);
    harness.stop(create, Stop::Cancelled);
    harness.fails(create, ErrorKind::Cancelled);
    let (next, call, reference) = harness.redirected(conn, "http://b:2");
    harness.complete(next, call, &reference);
    let create = harness.call(Call::Execute(execution));
    let (opening, _) = harness.expect_subscribe(next);
    harness.reply(conn, left, opened("s", 1, numbers()));
    assert!(
        harness.is_waiting(create),
        "what it opened ends with its session"
    );
    harness.reply(next, opening, opened("s", 4, numbers()));
    let outcome = harness.outcome(create);
    assert_eq!(outcome.subscription.as_ref().unwrap().generation, 4);
    harness.frame(conn, rows("s", 1, 1, 0..1));
    harness.frame(next, rows("s", 4, 1, 1..2));
    assert_eq!(offsets(&harness.event()), [1]);
    harness.no_event();
}

// rule: S-3, F-8
#[test]
fn duplicate_generation_is_violation() {
    // For a new subscription.
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let (create, ..) = harness.execute("CREATE SUBSCRIPTION s TO r2;");
    let (opening, _) = harness.expect_subscribe(conn);
    harness.reply(conn, opening, opened("s", 1, numbers()));
    assert!(harness.is_reset(conn));
    assert!(harness.is_waiting(create), "asked for again");
    let event = harness.event();
    assert!(matches!(event.kind, EventKind::Interrupted { .. }));
    harness.no_event();

    // For one that is opened again.
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    harness.subscription(conn, "u", 1);
    harness.lose(conn);
    let reported_events = harness.events();
    assert_eq!(reported_events.len(), 2, "{reported_events:?}");
    harness.call(Call::NextEvent);
    let conn = harness.reconnected();
    for answered_name in ["s", "u"] {
        let (opening, subscribe) = harness.expect_subscribe(conn);
        assert!(subscribe.statement.contains(answered_name));
        assert!(!harness.is_reset(conn));
        harness.reply(conn, opening, opened("s", 2, numbers()));
    }
    assert!(harness.is_reset(conn));
}
