//! Deliberately invalid frames: single defects, resource bombs and inconsistent transfer parts.
//!
//! FlatBuffers are patched in place. A table starts with the offset back to its vtable, which holds
//! each field's offset from the table, or 0 if the field is absent.

use bytes::Bytes;
use flatbuffers::{FlatBufferBuilder, TableFinishedWIPOffset, WIPOffset};
use nervix_wire::types::{
    NoticeKind, NoticeLevel, Reply, ReplyBody, RowBranch, RowSchema, ServerBody, ServerMessage,
    ServerNotice, SubscribeDisposition, SubscribeOutcome, SubscriptionDeliveryLost,
    SubscriptionHandle, SubscriptionOpened, SubscriptionType, TransferPart,
};
use nervix_wire::{Dialect, ProtocolVersion};

macro_rules! named {
    ($(#[$attribute:meta])* $type:ident { $($variant:ident = $name:literal),+ $(,)? }) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum $type { $($variant),+ }

        impl $type {
            pub(crate) const ALL: &'static [(&'static str, Self)] = &[$(($name, Self::$variant)),+];
        }
    };
}

named! {
    /// A defect in a frame.
    Corruption {
        Identifier = "identifier",
        RootOffset = "root_offset",
        InnerOffset = "inner_offset",
        Vtable = "vtable",
        UnionTag = "union_tag",
        UnionNone = "union_none",
        ReplyTag = "reply_tag",
        DispositionTag = "disposition_tag",
        EnumValue = "enum",
        RequiredField = "required",
        RequiredScalar = "required_scalar",
        Zero = "zero",
        EmptyVector = "empty_vector",
        Utf8 = "utf8",
        Oversize = "oversize",
        Truncated = "truncated",
        Short = "short",
        Empty = "empty",
        Nesting = "nesting",
        Tables = "tables",
        ApparentSize = "apparent_size",
    }
}

named! {
    /// A defect in a sequence of transfer parts.
    BadParts {
        OtherRequest = "other_request",
        OtherTotal = "other_total",
        TotalAboveLimit = "total_above_limit",
        FirstOffset = "first_offset",
        OffsetGap = "offset_gap",
        OffsetOverlap = "offset_overlap",
        EmptyChunk = "empty_chunk",
        Overrun = "overrun",
        NestedPart = "nested_part",
        NotAReply = "not_a_reply",
        OtherReply = "other_reply",
        Malformed = "malformed",
        Unfinished = "unfinished",
    }
}

/// Field slots of ServerMessage, Reply and CommandOutcome, and an undeclared union tag.
const BODY_TYPE: usize = 0;
const BODY: usize = 1;
const REPLY_BODY_TYPE: usize = 1;
const REPLY_BODY: usize = 2;
const OUTCOME_ORIGIN: usize = 1;
const OUTCOME_DISPOSITION_TYPE: usize = 2;
const OUTCOME_MESSAGE: usize = 4;
const UNDECLARED: u8 = 200;
/// How deep the nesting bomb nests lists; each level is two tables.
const BOMB_DEPTH: usize = 70;
const BOMB_ENTRIES: usize = 100_000;

/// Corrupts a frame, or substitutes another if the defect does not apply to it.
pub(crate) fn corrupt(
    kind: &str,
    frame: &Bytes,
    corruption: Corruption,
    dialect: &Dialect,
) -> Bytes {
    let mut bytes = frame.to_vec();
    let outcome = kind == "CommandOutcome";
    let patched = match corruption {
        Corruption::Identifier => put(&mut bytes, 4, b"NXXX"),
        Corruption::RootOffset => put(&mut bytes, 0, &0xffff_fff0_u32.to_le_bytes()),
        Corruption::InnerOffset => locate(&bytes, &[], BODY)
            .and_then(|offset| put(&mut bytes, offset, &0x7fff_fff0_u32.to_le_bytes())),
        Corruption::Vtable => {
            root(&bytes).and_then(|offset| put(&mut bytes, offset, &i32::MAX.to_le_bytes()))
        }
        Corruption::UnionTag => set_byte(&mut bytes, &[], BODY_TYPE, UNDECLARED),
        Corruption::UnionNone => set_byte(&mut bytes, &[], BODY_TYPE, 0),
        Corruption::ReplyTag if crate::transport::frame_names::matches(Some("Reply"), kind) => {
            set_byte(&mut bytes, &[BODY], REPLY_BODY_TYPE, UNDECLARED)
        }
        Corruption::DispositionTag if outcome => set_byte(
            &mut bytes,
            &[BODY, REPLY_BODY],
            OUTCOME_DISPOSITION_TYPE,
            UNDECLARED,
        ),
        Corruption::EnumValue if outcome => {
            set_byte(&mut bytes, &[BODY, REPLY_BODY], OUTCOME_ORIGIN, 2)
        }
        Corruption::RequiredField if outcome => {
            remove(&mut bytes, &[BODY, REPLY_BODY], OUTCOME_MESSAGE)
        }
        Corruption::RequiredField => remove(&mut bytes, &[], BODY),
        Corruption::RequiredScalar if outcome => {
            remove(&mut bytes, &[BODY, REPLY_BODY], OUTCOME_ORIGIN)
        }
        Corruption::Oversize => {
            bytes.resize(dialect.limits.frame + 1, 0);
            Some(())
        }
        Corruption::Truncated => {
            bytes.truncate(bytes.len() / 2);
            Some(())
        }
        Corruption::Short => {
            bytes.truncate(7);
            Some(())
        }
        Corruption::Empty => {
            bytes.clear();
            Some(())
        }
        _ => None,
    };
    match patched {
        Some(()) => Bytes::from(bytes),
        None => Bytes::from(substitute(corruption, dialect)),
    }
}

/// Builds a new frame with the defect.
fn substitute(corruption: Corruption, dialect: &Dialect) -> Vec<u8> {
    let encode = |body| encode(body, dialect);
    let mut notice = encode(notice("notice"));
    let message = match dialect.protocol {
        ProtocolVersion::Nxsm => 1,
        ProtocolVersion::Nxel => 2,
    };
    match corruption {
        Corruption::ReplyTag | Corruption::DispositionTag => {
            set_byte(&mut notice, &[], BODY_TYPE, UNDECLARED);
        }
        Corruption::EnumValue => {
            set_byte(&mut notice, &[BODY], 0, 3);
        }
        Corruption::RequiredScalar => {
            remove(&mut notice, &[BODY], 0);
        }
        Corruption::Utf8 => {
            if let Some(offset) =
                locate(&notice, &[BODY], message).and_then(|offset| follow(&notice, offset))
            {
                put(&mut notice, offset + 4, &[0xff]);
            }
        }
        Corruption::Zero => {
            return encode(ServerBody::SubscriptionDeliveryLost(
                SubscriptionDeliveryLost {
                    subscription: handle(),
                    dropped_rows: 0,
                },
            ))
        }
        Corruption::EmptyVector => {
            return encode(ServerBody::Reply(Reply {
                request_id: 1,
                body: ReplyBody::SubscribeOutcome(SubscribeOutcome {
                    disposition: SubscribeDisposition::SubscriptionOpened(SubscriptionOpened {
                        subscription: handle(),
                        domain: "d".to_owned(),
                        relay: "r".to_owned(),
                        subscription_type: SubscriptionType::Row,
                        schema: RowSchema {
                            fields: Vec::new(),
                            branch: Some(RowBranch {
                                branch: "b".to_owned(),
                                fields: Vec::new(),
                            }),
                        },
                    }),
                    message: String::new(),
                    diagnostics: Vec::new(),
                }),
            }))
        }
        Corruption::Nesting => return nesting_bomb(BOMB_DEPTH, dialect),
        Corruption::Tables => return shared_domains("d", BOMB_ENTRIES, dialect),
        Corruption::ApparentSize => {
            return shared_domains(&"d".repeat(BOMB_ENTRIES), 1_000, dialect)
        }
        _ => {
            put(&mut notice, 4, b"NXXX");
        }
    }
    notice
}

fn handle() -> SubscriptionHandle {
    SubscriptionHandle {
        name: "s".to_owned(),
        generation: 1,
    }
}

fn notice(message: &str) -> ServerBody {
    ServerBody::ServerNotice(ServerNotice {
        level: NoticeLevel::Info,
        message: message.to_owned(),
        kind: Some(NoticeKind::ControlPlane),
        error: None,
    })
}

fn encode(body: ServerBody, dialect: &Dialect) -> Vec<u8> {
    nervix_wire::encode_server_in(&ServerMessage { body }, dialect).unwrap_or_default()
}

fn word(bytes: &[u8], offset: usize) -> Option<u32> {
    let slice = bytes.get(offset..offset.checked_add(4)?)?;
    Some(u32::from_le_bytes(slice.try_into().ok()?))
}

fn read_u16(bytes: &[u8], offset: usize) -> Option<usize> {
    let slice = bytes.get(offset..offset.checked_add(2)?)?;
    Some(usize::from(u16::from_le_bytes(slice.try_into().ok()?)))
}

fn follow(bytes: &[u8], offset: usize) -> Option<usize> {
    offset.checked_add(usize::try_from(word(bytes, offset)?).ok()?)
}

fn root(bytes: &[u8]) -> Option<usize> {
    follow(bytes, 0)
}

/// Returns the position of a field's vtable entry.
fn entry(bytes: &[u8], table: usize, slot: usize) -> Option<usize> {
    let vtable_offset =
        i32::from_le_bytes(bytes.get(table..table.checked_add(4)?)?.try_into().ok()?);
    let vtable = table.checked_add_signed(isize::try_from(vtable_offset).ok()?.checked_neg()?)?;
    let distance = slot.checked_mul(2)?.checked_add(4)?;
    (distance < read_u16(bytes, vtable)?).then_some(vtable.checked_add(distance)?)
}

/// Returns the position of field `slot` in the table at `path`, or `None` if it is absent.
fn locate(bytes: &[u8], path: &[usize], slot: usize) -> Option<usize> {
    let mut table = root(bytes)?;
    for step in path {
        table = follow(bytes, field(bytes, table, *step)?)?;
    }
    field(bytes, table, slot)
}

fn field(bytes: &[u8], table: usize, slot: usize) -> Option<usize> {
    match read_u16(bytes, entry(bytes, table, slot)?)? {
        0 => None,
        distance => table.checked_add(distance),
    }
}

fn put(bytes: &mut [u8], offset: usize, value: &[u8]) -> Option<()> {
    bytes
        .get_mut(offset..offset.checked_add(value.len())?)?
        .copy_from_slice(value);
    Some(())
}

fn set_byte(bytes: &mut [u8], path: &[usize], slot: usize, value: u8) -> Option<()> {
    let offset = locate(bytes, path, slot)?;
    put(bytes, offset, &[value])
}

/// Makes a field absent.
fn remove(bytes: &mut [u8], path: &[usize], slot: usize) -> Option<()> {
    let table = match path.split_last() {
        None => root(bytes)?,
        Some((last, before)) => follow(bytes, locate(bytes, before, *last)?)?,
    };
    let offset = entry(bytes, table, slot)?;
    put(bytes, offset, &[0, 0])
}

type Table = WIPOffset<TableFinishedWIPOffset>;

enum Value {
    Byte(u8),
    Number(u64),
    Table(Table),
    Text(WIPOffset<flatbuffers::ForwardsUOffset<()>>),
}

fn text<'b>(builder: &mut FlatBufferBuilder<'b>, value: &str) -> Value {
    Value::Text(WIPOffset::new(builder.create_string(value).value()))
}

fn vector<'b>(builder: &mut FlatBufferBuilder<'b>, tables: &[Table]) -> Value {
    Value::Text(WIPOffset::new(builder.create_vector(tables).value()))
}

fn table(builder: &mut FlatBufferBuilder<'_>, fields: &[(u16, Value)]) -> Table {
    let unfinished = builder.start_table();
    for (slot, value) in fields {
        let offset = 4 + 2 * slot;
        match value {
            Value::Byte(value) => builder.push_slot_always(offset, *value),
            Value::Number(value) => builder.push_slot_always(offset, *value),
            Value::Table(value) => builder.push_slot_always(offset, *value),
            Value::Text(value) => builder.push_slot_always(offset, *value),
        }
    }
    builder.end_table(unfinished)
}

fn finish(mut builder: FlatBufferBuilder<'_>, tag: u8, body: Table, dialect: &Dialect) -> Vec<u8> {
    let message = table(
        &mut builder,
        &[(0, Value::Byte(tag)), (1, Value::Table(body))],
    );
    builder.finish(message, Some(dialect.protocol.identifier()));
    builder.finished_data().to_vec()
}

/// Builds a `DomainsObserved` whose entries all point to one table.
fn shared_domains(name: &str, entries: usize, dialect: &Dialect) -> Vec<u8> {
    let mut builder = FlatBufferBuilder::new();
    let name = text(&mut builder, name);
    let pace = table(&mut builder, &[]);
    let domain = table(
        &mut builder,
        &[
            (0, name),
            (1, Value::Byte(1)),
            (2, Value::Number(1)),
            (3, Value::Byte(1)),
            (4, Value::Table(pace)),
        ],
    );
    let domains = vector(&mut builder, &vec![domain; entries]);
    let observed = table(&mut builder, &[(0, domains)]);
    finish(builder, 4, observed, dialect)
}

/// A SubscribeOutcome with a field that is a list of lists, `depth` times.
fn nesting_bomb(depth: usize, dialect: &Dialect) -> Vec<u8> {
    let mut builder = FlatBufferBuilder::new();
    let scalar = table(&mut builder, &[(0, Value::Byte(0))]);
    let mut kind = table(
        &mut builder,
        &[(0, Value::Byte(1)), (1, Value::Table(scalar))],
    );
    for _ in 0..depth {
        let list = table(&mut builder, &[(0, Value::Table(kind))]);
        kind = table(
            &mut builder,
            &[(0, Value::Byte(3)), (1, Value::Table(list))],
        );
    }
    let name = text(&mut builder, "f");
    let field = table(&mut builder, &[(0, name), (1, Value::Table(kind))]);
    let fields = vector(&mut builder, &[field]);
    let schema = table(&mut builder, &[(0, fields)]);
    let name = text(&mut builder, "s");
    let subscription = table(&mut builder, &[(0, name), (1, Value::Number(1))]);
    let domain = text(&mut builder, "d");
    let relay = text(&mut builder, "r");
    let opened = table(
        &mut builder,
        &[
            (0, Value::Table(subscription)),
            (1, domain),
            (2, relay),
            (3, Value::Byte(0)),
            (4, Value::Table(schema)),
        ],
    );
    let message = text(&mut builder, "");
    let diagnostics = vector(&mut builder, &[]);
    let outcome = table(
        &mut builder,
        &[
            (0, Value::Byte(1)),
            (1, Value::Table(opened)),
            (2, message),
            (3, diagnostics),
        ],
    );
    let reply = table(
        &mut builder,
        &[
            (0, Value::Number(1)),
            (1, Value::Byte(7)),
            (2, Value::Table(outcome)),
        ],
    );
    finish(builder, 1, reply, dialect)
}

/// Splits a reply into parts that violate F-7.
pub(crate) fn bad_parts(
    request_id: u64,
    reply: &[u8],
    defect: BadParts,
    dialect: &Dialect,
) -> Vec<Vec<u8>> {
    let encode = |body| encode(body, dialect);
    let part = |request_id: u64, total: usize, offset: usize, chunk: &[u8]| {
        encode(ServerBody::Reply(Reply {
            request_id,
            body: ReplyBody::TransferPart(TransferPart {
                total_bytes: u64::try_from(total).unwrap_or(u64::MAX),
                offset: u64::try_from(offset).unwrap_or(u64::MAX),
                chunk: Bytes::copy_from_slice(chunk),
            }),
        }))
    };
    let split_in_two = |frame: Vec<u8>| {
        let (first, second) = frame.split_at(frame.len() / 2);
        vec![
            part(request_id, frame.len(), 0, first),
            part(request_id, frame.len(), first.len(), second),
        ]
    };
    let total = reply.len();
    let (first, second) = reply.split_at(total / 2);
    let middle = first.len();
    let opening = part(request_id, total, 0, first);
    match defect {
        BadParts::OtherRequest => vec![
            opening,
            part(request_id.wrapping_add(1_000), total, middle, second),
        ],
        BadParts::OtherTotal => vec![opening, part(request_id, total + 1, middle, second)],
        BadParts::TotalAboveLimit => vec![part(request_id, dialect.limits.transfer + 1, 0, first)],
        BadParts::FirstOffset => vec![part(request_id, total, 1, first)],
        BadParts::OffsetGap => vec![opening, part(request_id, total, middle + 1, second)],
        BadParts::OffsetOverlap => vec![
            opening,
            part(request_id, total, middle.saturating_sub(1), second),
        ],
        BadParts::EmptyChunk => vec![opening, part(request_id, total, middle, &[])],
        BadParts::Overrun => vec![opening, part(request_id, total, middle, reply)],
        BadParts::NestedPart => split_in_two(part(request_id, total, 0, reply)),
        BadParts::NotAReply => split_in_two(encode(notice("not a reply"))),
        BadParts::OtherReply => {
            let mut other = reply.to_vec();
            if let Some(offset) = locate(&other, &[BODY], 0) {
                put(
                    &mut other,
                    offset,
                    &request_id.wrapping_add(1_000).to_le_bytes(),
                );
            }
            split_in_two(other)
        }
        BadParts::Malformed => {
            let reply = Bytes::copy_from_slice(reply);
            split_in_two(corrupt("", &reply, Corruption::RootOffset, dialect).to_vec())
        }
        BadParts::Unfinished => vec![opening],
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use nervix_wire::types::{CommandCompleted, CommandDisposition, CommandOutcome};
    use nervix_wire::{decode_server, Frame, Reassembler};

    fn outcome(dialect: &Dialect) -> Bytes {
        let completed = CommandCompleted {
            already_existed: false,
        };
        let outcome = CommandOutcome::plain(
            "r",
            CommandDisposition::CommandCompleted(completed),
            "a message of some length",
        );
        let reply = Reply {
            request_id: 3,
            body: ReplyBody::CommandOutcome(outcome),
        };
        Bytes::from(encode(ServerBody::Reply(reply), dialect))
    }

    // rule: F-3, F-4
    #[test]
    fn every_corruption_is_detected() {
        for dialect in ProtocolVersion::ALL.map(Dialect::new) {
            let received = |frame: &[u8]| Frame::copy_from(frame).in_dialect(dialect);
            let notice = Bytes::from(encode(notice("something"), &dialect));
            for (kind, frame) in [
                ("CommandOutcome", outcome(&dialect)),
                ("ServerNotice", notice),
            ] {
                assert!(decode_server(&received(&frame)).is_ok());
                for (name, corruption) in Corruption::ALL {
                    let corrupted = corrupt(kind, &frame, *corruption, &dialect);
                    assert!(
                        decode_server(&received(&corrupted)).is_err(),
                        "{kind} {name}"
                    );
                }
            }
        }
    }

    // rule: F-7
    #[test]
    fn rejects_bad_part_sequences() {
        for dialect in ProtocolVersion::ALL.map(Dialect::new) {
            let frame = outcome(&dialect);
            for (name, defect) in BadParts::ALL {
                let mut reassembler = Reassembler::new(3, dialect);
                let mut refused = false;
                let mut delivered = false;
                for bytes in bad_parts(3, &frame, *defect, &dialect) {
                    let part = match decode_server(&Frame::copy_from(&bytes).in_dialect(dialect)) {
                        Ok(ServerMessage {
                            body:
                                ServerBody::Reply(Reply {
                                    request_id,
                                    body: ReplyBody::TransferPart(part),
                                }),
                        }) => (request_id, part),
                        Ok(other) => panic!("{other:?}"),
                        Err(_) => {
                            refused = true;
                            break;
                        }
                    };
                    match reassembler.push(part.0, &part.1) {
                        Ok(None) => {}
                        Ok(Some(_)) => delivered = true,
                        Err(_) => {
                            refused = true;
                            break;
                        }
                    }
                }
                assert!(!delivered, "{name}");
                assert_eq!(refused, *defect != BadParts::Unfinished, "{name}");
            }
        }
    }
}
