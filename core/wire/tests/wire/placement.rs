//! Received frames are positioned so that the batch inside is aligned.

use bytes::Bytes;
use nervix_wire::types::*;
use nervix_wire::{decode_server, encode_server, encode_server_reply_parts, Frame, Reassembler};

fn delivery(batch: &[u8], relay: &str, fingerprint: bool) -> ServerMessage {
    let received = EmitterBatchReceived {
        identity: [1; 16],
        reference: [2; 16],
        source_relay: relay.to_owned(),
        branch_fingerprint: fingerprint.then_some([3; 32]),
        batch: Bytes::copy_from_slice(batch),
        members: 1,
        execution_now_unix_nanos: 7,
    };
    let outcome = ReadEmitterBatchOutcome {
        disposition: ReadEmitterDisposition::EmitterBatchReceived(received),
        message: "m".to_owned(),
    };
    ServerMessage {
        body: ServerBody::Reply(Reply {
            request_id: 9,
            body: ReplyBody::ReadEmitterBatchOutcome(outcome),
        }),
    }
}

fn extract_batch(message: ServerMessage) -> Bytes {
    match message.body {
        ServerBody::Reply(Reply {
            body:
                ReplyBody::ReadEmitterBatchOutcome(ReadEmitterBatchOutcome {
                    disposition: ReadEmitterDisposition::EmitterBatchReceived(received),
                    ..
                }),
            ..
        }) => received.batch,
        other => panic!("{other:?}"),
    }
}

fn aligned(bytes: &[u8]) -> bool {
    (bytes.as_ptr() as usize).is_multiple_of(64)
}

// rule: EC-3, F-9
#[test]
fn delivery_batch_is_aligned() {
    for length in [1, 7, 64, 1000, 100_001] {
        for (relay, fingerprint) in [("r", false), ("a_longer_name", true), ("four", true)] {
            let batch: Vec<u8> = (0..length).map(|offset| offset as u8).collect();
            let message = delivery(&batch, relay, fingerprint);
            let bytes = encode_server(&message).unwrap();
            for piece in [1, 3, 64, 4096, bytes.len()] {
                let pieces: Vec<&[u8]> = bytes.chunks(piece).collect();
                let frame = Frame::received(bytes.len(), &pieces);
                assert_eq!(frame.as_slice(), bytes);
                let read = extract_batch(decode_server(&frame).unwrap());
                assert_eq!(read, batch);
                assert!(aligned(&read), "{length} {relay} {piece}");
            }
        }
    }
}

// rule: EC-3, F-7
#[test]
fn reassembled_batch_is_aligned() {
    let batch = vec![5; 10_000];
    let parts = encode_server_reply_parts(
        &delivery(&batch, "r", true),
        &nervix_wire::Dialect::default(),
        1000,
    );
    let mut reassembler = Reassembler::new(9, nervix_wire::Dialect::default());
    for part in parts.unwrap() {
        let ServerBody::Reply(reply) = decode_server(&Frame::copy_from(&part)).unwrap().body else {
            panic!("expected a reply");
        };
        let ReplyBody::TransferPart(part) = reply.body else {
            panic!("expected a part");
        };
        if let Some(message) = reassembler.push(9, &part).unwrap() {
            let read = extract_batch(message);
            assert_eq!(read, batch);
            assert!(aligned(&read));
            return;
        }
    }
    panic!("the parts make no reply");
}

#[test]
fn other_input_is_aligned_at_start() {
    for bytes in [
        &b""[..],
        b"abc",
        &[0xff; 40],
        &[0; 40],
        &[4, 0, 0, 0, 0xff, 0xff, 0xff, 0x7f],
    ] {
        let frame = Frame::received(bytes.len(), &[bytes]);
        assert_eq!(frame.as_slice(), bytes);
        assert!(aligned(&frame));
    }
    // A corrupt frame must not cause an out-of-bounds read.
    let bytes = encode_server(&delivery(b"batch", "r", true)).unwrap();
    for offset in 0..bytes.len() {
        for value in [0, 1, 0x7f, 0xff] {
            let mut damaged = bytes.clone();
            damaged[offset] = value;
            assert_eq!(
                Frame::received(damaged.len(), &[&damaged]).as_slice(),
                damaged
            );
        }
    }
}
