//! Replies in parts.

use bytes::Bytes;
use nervix_wire::types::*;
use nervix_wire::{
    decode_server, encode_server, encode_server_reply_parts, split_reply, EncodeError, Frame,
    Reassembler, Violation, FRAME_LIMIT, TRANSFER_LIMIT,
};
use proptest::prelude::*;

fn reply(request_id: u64, body: ReplyBody) -> ServerMessage {
    ServerMessage {
        body: ServerBody::Reply(Reply { request_id, body }),
    }
}

/// A reply whose frame is a little larger than `len`.
fn large_reply(request_id: u64, len: usize) -> ServerMessage {
    reply(
        request_id,
        ReplyBody::RequestRejected(RequestRejected {
            rejection: RequestRejection::InvalidRequest,
            field: None,
            message: "x".repeat(len),
        }),
    )
}

fn decode_part(frame: &[u8]) -> (u64, TransferPart) {
    match decode_server(&Frame::copy_from(frame)).unwrap().body {
        ServerBody::Reply(Reply {
            request_id,
            body: ReplyBody::TransferPart(part),
        }) => (request_id, part),
        other => panic!("a part came back as {other:?}"),
    }
}

fn push_all(
    reassembler: &mut Reassembler,
    parts: &[Vec<u8>],
) -> Result<Option<ServerMessage>, Violation> {
    let mut reassembled_reply = None;
    for frame in parts {
        assert_eq!(reassembled_reply, None, "a reply before its last part");
        let (request_id, part) = decode_part(frame);
        reassembled_reply = reassembler.push(request_id, &part)?;
    }
    Ok(reassembled_reply)
}

fn part(total_bytes: u64, offset: u64, chunk: &'static [u8]) -> TransferPart {
    TransferPart {
        total_bytes,
        offset,
        chunk: Bytes::from_static(chunk),
    }
}

fn violation_message(result: Result<Option<ServerMessage>, Violation>) -> String {
    let violation = result.unwrap_err();
    assert_eq!(violation.rule(), "F-7");
    violation.message().to_owned()
}

// rule: F-7
#[test]
fn large_reply_is_split() {
    let message = large_reply(9, 3 * FRAME_LIMIT);
    let parts =
        encode_server_reply_parts(&message, &nervix_wire::Dialect::default(), usize::MAX).unwrap();
    assert_eq!(parts.len(), 4);
    assert!(parts.iter().all(|part| part.len() <= FRAME_LIMIT));
    let reassembled_reply = push_all(
        &mut Reassembler::new(9, nervix_wire::Dialect::default()),
        &parts,
    );
    assert_eq!(reassembled_reply, Ok(Some(message)));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    // rule: F-7
    #[test]
    fn any_split_reassembles(len in 0usize..2000, part_bytes in 1usize..700) {
        let message = large_reply(9, len);
        let parts = encode_server_reply_parts(
            &message, &nervix_wire::Dialect::default(), part_bytes
        ).unwrap();
        let joined_message =
            push_all(&mut Reassembler::new(9, nervix_wire::Dialect::default()), &parts).unwrap();
        prop_assert_eq!(joined_message, Some(message));
    }
}

// rule: F-7
#[test]
fn rejects_part_of_other_request() {
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    reassembler.push(9, &part(10, 0, b"five!")).unwrap();
    let message = violation_message(reassembler.push(8, &part(10, 5, b"five!")));
    assert_eq!(message, "a part names request 8, not 9");
}

// rule: F-7
#[test]
fn rejects_part_with_wrong_total() {
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    reassembler.push(9, &part(10, 0, b"five!")).unwrap();
    assert!(
        violation_message(reassembler.push(9, &part(11, 5, b"five!"))).contains("different totals")
    );
}

// rule: F-7
#[test]
fn transfer_size_limit() {
    let limit = TRANSFER_LIMIT as u64;
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    assert!(
        violation_message(reassembler.push(9, &part(limit + 1, 0, b"x"))).contains("transferred")
    );
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    assert_eq!(reassembler.push(9, &part(limit, 0, b"x")), Ok(None));
    assert_eq!(reassembler.received(), 1);
}

// rule: F-7
#[test]
fn parts_must_be_contiguous() {
    for offset in [0, 4, 6, u64::MAX] {
        let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
        reassembler.push(9, &part(10, 0, b"five!")).unwrap();
        assert!(
            violation_message(reassembler.push(9, &part(10, offset, b"five!")))
                .contains("begins at")
        );
    }
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    assert!(violation_message(reassembler.push(9, &part(10, 1, b"x"))).contains("begins at"));
}

// rule: F-7
#[test]
fn empty_or_overlong_part_is_rejected() {
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    assert_eq!(
        violation_message(reassembler.push(9, &part(10, 0, b""))),
        "a part is empty"
    );
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    reassembler.push(9, &part(10, 0, b"five!")).unwrap();
    assert!(violation_message(reassembler.push(9, &part(10, 5, b"six..."))).contains("exceed"));
}

fn reassemble(payload: Vec<u8>) -> Result<Option<ServerMessage>, Violation> {
    let parts = split_reply(
        9,
        &Bytes::from(payload),
        &nervix_wire::Dialect::default(),
        100,
    )
    .unwrap();
    push_all(
        &mut Reassembler::new(9, nervix_wire::Dialect::default()),
        &parts,
    )
}

// rule: F-7
#[test]
fn reassembled_frame_is_verified() {
    let mut bytes = encode_server(&large_reply(9, 300)).unwrap();
    bytes[4] = b'?';
    assert_eq!(reassemble(bytes.clone()).unwrap_err().rule(), "F-3");
    bytes[4] = b'N';
    bytes[0..4].fill(0xff);
    assert_eq!(reassemble(bytes).unwrap_err().rule(), "F-3");
}

// rule: F-7
#[test]
fn reassembled_frame_must_be_matching_reply() {
    let bytes = encode_server(&large_reply(8, 300)).unwrap();
    assert!(violation_message(reassemble(bytes)).contains("request 8, not 9"));

    let inner = reply(9, ReplyBody::TransferPart(part(1, 0, b"x")));
    let bytes = encode_server(&inner).unwrap();
    assert_eq!(
        violation_message(reassemble(bytes)),
        "the joined reply is itself a part"
    );

    let notice = ServerMessage {
        body: ServerBody::ServerNotice(ServerNotice {
            level: NoticeLevel::Info,
            message: "hello".into(),
            kind: None,
            error: None,
        }),
    };
    let bytes = encode_server(&notice).unwrap();
    assert_eq!(
        violation_message(reassemble(bytes)),
        "the joined frame is not a reply"
    );
}

// rule: F-7
#[test]
fn only_replies_within_limit_are_split() {
    let notice = ServerMessage {
        body: ServerBody::ServerNotice(ServerNotice {
            level: NoticeLevel::Info,
            message: String::new(),
            kind: None,
            error: None,
        }),
    };
    assert_eq!(
        encode_server_reply_parts(&notice, &nervix_wire::Dialect::default(), 100),
        Err(EncodeError::NotAReply)
    );
    assert_eq!(
        encode_server_reply_parts(
            &large_reply(9, TRANSFER_LIMIT),
            &nervix_wire::Dialect::default(),
            FRAME_LIMIT
        ),
        Err(EncodeError::TooLarge {
            limit: TRANSFER_LIMIT
        })
    );
}
