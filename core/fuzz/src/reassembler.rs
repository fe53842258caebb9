//! Compares reply reassembly with a reference model of F-7.

use arbitrary::{Result, Unstructured};
use bytes::Bytes;
use nervix_wire::types::*;
use nervix_wire::{decode_server, encode_server, Frame, Reassembler, TRANSFER_LIMIT};

use crate::{assert_same, generators};

fn generate_reply(u: &mut Unstructured<'_>, id: u64) -> Result<Bytes> {
    let mut message: ServerMessage = generators::sample(u)?;
    if let ServerBody::Reply(reply) = &mut message.body {
        if u.ratio(9, 10)? {
            reply.request_id = id;
        }
    }
    let mut bytes = encode_server(&message).unwrap();
    if u.ratio(1, 4)? {
        generators::damage(u, &mut bytes)?;
    }
    Ok(bytes.into())
}

/// Decodes the joined bytes without the reassembler.
fn expected_reply(id: u64, bytes: &[u8]) -> Option<ServerMessage> {
    let message = decode_server(&Frame::copy_from(bytes)).ok()?;
    match &message.body {
        ServerBody::Reply(reply)
            if reply.request_id == id && !matches!(reply.body, ReplyBody::TransferPart(_)) =>
        {
            Some(message)
        }
        _ => None,
    }
}

fn transfer(u: &mut Unstructured<'_>) -> Result<()> {
    let id = u.int_in_range(1..=3)?;
    let full_frame = generate_reply(u, id)?;
    let mut reassembler = Reassembler::new(id, nervix_wire::Dialect::default());
    let mut joined_bytes = Vec::new();
    let mut first = None;
    for _ in 0..64 {
        let joined_length = joined_bytes.len();
        let Some(rest) = full_frame.len().checked_sub(joined_length) else {
            return Ok(());
        };
        let length = u.int_in_range(0..=rest)?;
        let mut part = TransferPart {
            total_bytes: full_frame.len() as u64,
            offset: joined_length as u64,
            chunk: full_frame.slice(joined_length..joined_length + length),
        };
        let mut to = id;
        match u.int_in_range(0..=30)? {
            0 => to = u.arbitrary()?,
            1 => part.total_bytes = u.arbitrary()?,
            2 => part.offset = u.arbitrary()?,
            3 => part.chunk = Bytes::copy_from_slice(u.bytes(length.min(u.len()))?),
            _ => {}
        }
        let total = *first.get_or_insert(part.total_bytes);
        let end = (joined_length as u64).saturating_add(part.chunk.len() as u64);
        let valid = to == id
            && part.total_bytes == total
            && (1..=TRANSFER_LIMIT as u64).contains(&total)
            && part.offset == joined_length as u64
            && !part.chunk.is_empty()
            && end <= total;
        assert_eq!(reassembler.received(), joined_length);
        let push_result = reassembler.push(to, &part);
        if !valid {
            assert!(
                push_result.is_err(),
                "{part:?} of {total} at {joined_length} was taken"
            );
            return Ok(());
        }
        joined_bytes.extend_from_slice(&part.chunk);
        if end < total {
            assert!(matches!(push_result, Ok(None)));
            continue;
        }
        match (push_result, expected_reply(id, &joined_bytes)) {
            (Ok(Some(message)), Some(expected)) => assert_same(&message, &expected),
            (Err(_), None) => {}
            (push_result, expected) => panic!("{expected:?} was joined as {push_result:?}"),
        }
        return Ok(());
    }
    Ok(())
}

pub fn run(data: &[u8]) {
    let _ = transfer(&mut Unstructured::new(data));
}
