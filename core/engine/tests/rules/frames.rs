//! Frames that break the protocol, and replies in parts: F-3, F-4, F-7, F-8.

use bytes::Bytes;
use nervix_engine::{Call, CallResult, ErrorKind, EventKind};
use nervix_wire::encode_server_reply_parts;
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::harness::Harness;

fn part(id: u64, total_bytes: u64, offset: u64, chunk: &[u8]) -> Vec<u8> {
    reply(
        id,
        ReplyBody::TransferPart(TransferPart {
            total_bytes,
            offset,
            chunk: Bytes::copy_from_slice(chunk),
        }),
    )
}

// rule: F-7
#[test]
fn parts_are_joined_among_other_frames() {
    let (mut harness, conn) = Harness::connected();
    harness.subscription(conn, "s", 1);
    let first = harness.suggest("a");
    let second = harness.suggest("b");
    let one = harness.expect_sent(conn).request_id;
    let two = harness.expect_sent(conn).request_id;
    let parts = |id, value: &str| {
        encode_server_reply_parts(
            &reply_message(id, suggestions(&[value])),
            &nervix_wire::Dialect::default(),
            40,
        )
        .unwrap()
    };
    let (a, b) = (parts(one, "one"), parts(two, "two"));
    assert!(a.len() > 3 && a.len() == b.len());
    for (offset, (left, right)) in a.iter().zip(&b).enumerate() {
        assert!(harness.is_waiting(first) && harness.is_waiting(second));
        harness.frame(conn, left);
        harness.frame(conn, rows("s", 1, 1, offset as u64..offset as u64 + 1));
        harness.frame(conn, notice("between"));
        harness.frame(conn, right);
    }
    for (call, expected) in [(first, "one"), (second, "two")] {
        match harness.result(call) {
            Ok(CallResult::Suggestions(page)) => assert_eq!(page.suggestions[0].value, expected),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(harness.events().len(), a.len());
}

// rule: F-7, S-2
#[test]
fn rows_follow_opening_reply_in_parts() {
    let (mut harness, conn) = Harness::connected();
    let (call, ..) = harness.execute("CREATE SUBSCRIPTION s TO r;");
    let (id, _) = harness.expect_subscribe(conn);
    for part in encode_server_reply_parts(
        &reply_message(id, opened("s", 3, numbers())),
        &nervix_wire::Dialect::default(),
        50,
    )
    .unwrap()
    {
        assert!(harness.is_waiting(call));
        harness.frame(conn, part);
    }
    harness.frame(conn, rows("s", 3, 1, 0..2));
    harness.outcome(call);
    assert!(matches!(harness.event().kind, EventKind::Rows(rows) if rows.row_count() == 2));
}

/// Returns malformed frame sequences for the in-flight request `id`.
fn hostile(id: u64) -> Vec<(&'static str, Vec<Vec<u8>>)> {
    let full_reply = reply(id, suggestions(&["x"]));
    let total = full_reply.len() as u64;
    let single_part = |frame: Vec<u8>| vec![part(id, frame.len() as u64, 0, &frame)];
    let mut foreign = full_reply.clone();
    foreign[4..8].copy_from_slice(b"NXCM");
    let mut torn = full_reply.clone();
    torn[0..4].copy_from_slice(&u32::MAX.to_le_bytes());
    vec![
        (
            "a total of more than the limit",
            vec![part(id, (64 << 20) + 1, 0, b"x")],
        ),
        ("a first offset of not zero", vec![part(id, total, 1, b"x")]),
        (
            "a gap between parts",
            vec![
                part(id, total, 0, &full_reply[..10]),
                part(id, total, 11, b"x"),
            ],
        ),
        (
            "a part that comes twice",
            vec![
                part(id, total, 0, &full_reply[..10]),
                part(id, total, 0, &full_reply[..10]),
            ],
        ),
        (
            "another total",
            vec![
                part(id, total, 0, &full_reply[..10]),
                part(id, total + 1, 10, b"x"),
            ],
        ),
        ("more than the total", vec![part(id, 4, 0, b"12345")]),
        (
            "joined bytes that are no frame",
            single_part(b"these are no bytes of a frame".to_vec()),
        ),
        (
            "a joined reply to another request",
            single_part(reply(id + 1, suggestions(&["x"]))),
        ),
        (
            "a joined frame that is no reply",
            single_part(notice("hello")),
        ),
        ("a joined part", single_part(part(id, 100, 0, b"x"))),
        (
            "a reply instead of the next part",
            vec![part(id, total, 0, &full_reply[..10]), full_reply.clone()],
        ),
        ("no bytes", vec![Vec::new()]),
        ("seven bytes", vec![b"\x04\0\0\0NXS".to_vec()]),
        ("another identifier", vec![foreign]),
        ("an offset outside", vec![torn]),
        (
            "half a frame",
            vec![full_reply[..full_reply.len() / 2].to_vec()],
        ),
        ("too large a frame", vec![vec![0; (4 << 20) + 1]]),
    ]
}

// rule: F-3, F-4, F-7, F-8, D-6
#[test]
fn violation_ends_connection_and_fails_calls() {
    for case in 0..hostile(1).len() {
        let (mut harness, conn) = Harness::connected();
        harness.subscription(conn, "s", 1);
        let suggest = harness.suggest("S");
        let id = harness.expect_sent(conn).request_id;
        let (name, frames) = hostile(id).swap_remove(case);
        let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
        let (_, command) = harness.expect_command(conn);
        let reader = harness.call(Call::NextEvent);
        for frame in frames {
            assert!(!harness.is_reset(conn), "{name}: too early");
            harness.frame(conn, frame);
        }
        assert!(harness.is_reset(conn), "{name}");
        harness.fails(suggest, ErrorKind::Protocol);
        match harness.result(reader) {
            Ok(CallResult::Event(event)) => {
                assert!(
                    matches!(event.kind, EventKind::Interrupted { .. }),
                    "{name}"
                );
            }
            other => panic!("{name}: {other:?}"),
        }
        assert!(
            harness.is_waiting(call),
            "{name}: a violation ends no execute"
        );
        // Nothing is read after it.
        harness.frame(conn, rows("s", 1, 1, 0..1));
        harness.no_event();
        let conn = harness.reconnected();
        harness.expect_subscribe(conn);
        let (id, resent_request) = harness.expect_command(conn);
        assert_eq!(resent_request, command);
        harness.reply(conn, id, completed(&reference));
        harness.outcome(call);
    }
}

// rule: F-7
#[test]
fn unmatched_parts_are_not_retained() {
    // Refused or discarded, but never joined to another request's reply.
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    harness.frame(conn, part(id + 7, 100, 0, b"x"));
    if harness.is_reset(conn) {
        harness.fails(call, ErrorKind::Protocol);
        return;
    }
    harness.reply(conn, id, suggestions(&["x"]));
    harness.result(call).unwrap();
}

// rule: F-7
#[test]
fn partial_reply_is_never_delivered() {
    let (mut harness, conn) = Harness::connected();
    let call = harness.suggest("S");
    let id = harness.expect_sent(conn).request_id;
    let parts = encode_server_reply_parts(
        &reply_message(id, suggestions(&["x"])),
        &nervix_wire::Dialect::default(),
        30,
    )
    .unwrap();
    for part in &parts[..parts.len() - 1] {
        harness.frame(conn, part);
    }
    assert!(harness.is_waiting(call));
    harness.lose(conn);
    if harness.is_waiting(call) {
        // On the next session its parts begin anew.
        let conn = harness.reconnected();
        let id = harness.expect_sent(conn).request_id;
        harness.reply(conn, id, suggestions(&["y"]));
        match harness.result(call) {
            Ok(CallResult::Suggestions(page)) => assert_eq!(page.suggestions[0].value, "y"),
            other => panic!("{other:?}"),
        }
    } else {
        harness.fails(call, ErrorKind::Transport);
    }
}

// rule: F-8, C-4
#[test]
fn frames_after_close_are_ignored() {
    let (mut harness, conn) = Harness::connected();
    let (call, _, reference) = harness.execute("CREATE SCHEMA a (b I64);");
    let (id, _) = harness.expect_command(conn);
    harness.frame(conn, b"garbage");
    harness.reply(conn, id, completed(&reference));
    harness.frame(conn, b"garbage");
    harness.lose(conn);
    harness.lose(conn);
    assert!(harness.is_waiting(call));
    let next = harness.reconnected();
    harness.frame(conn, ending(SessionEndReason::ServerShuttingDown));
    harness.lose(conn);
    let (id, _) = harness.expect_command(next);
    harness.reply(next, id, completed(&reference));
    harness.outcome(call);
    // An unknown connection.
    harness.frame(nervix_engine::ConnId(9_999), notice("x"));
    harness.lose(nervix_engine::ConnId(9_999));
}
