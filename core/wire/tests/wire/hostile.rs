//! Decoding arbitrary bytes returns a message or a violation, and never panics.

use std::sync::Arc;

use nervix_wire::types::*;
use nervix_wire::{decode_server, encode_rows, CheckedRows, Dialect, Frame, Part, ProtocolVersion};
use proptest::prelude::*;

use super::layout::SCHEMA;
use super::samples::Sample;
use super::{repairs, Message};

/// Decodes as any root and reads all of it.
fn read(bytes: &[u8]) {
    for protocol in ProtocolVersion::ALL {
        read_in(protocol, bytes);
    }
}

fn read_in(protocol: ProtocolVersion, bytes: &[u8]) {
    let frame = Frame::copy_from(bytes).in_dialect(Dialect::new(protocol));
    for (root, _) in &SCHEMA.roots {
        if let Ok(message) = Message::decode(root, &frame) {
            // Re-encoding duplicates shared tables, which may exceed the limits.
            let _ = message.encode();
        }
    }
    if let Ok(ServerMessage {
        body: ServerBody::SubscriptionRows(rows),
    }) = decode_server(&frame)
    {
        if let Ok(rows) = rows.check(Arc::new(schema())) {
            read_rows(&rows);
        }
    }
}

fn read_rows(rows: &CheckedRows) {
    for part in [Part::Rows, Part::BranchKey] {
        for column in 0..rows.fields(part).len() {
            for cell in rows.column(part, column).into_iter().flatten() {
                cell.to_value();
            }
        }
    }
}

/// A schema of every type, lists of each last.
fn schema() -> RowSchema {
    let scalars = ScalarType::ALL.iter().map(|scalar| FieldType {
        shape: FieldTypeShape::ScalarFieldType(ScalarFieldType { scalar: *scalar }),
    });
    let lists = (0..3).map(|n| FieldType {
        shape: FieldTypeShape::ListFieldType(Box::new(ListFieldType {
            element: repairs::list_field_type_element(n),
        })),
    });
    RowSchema {
        fields: scalars
            .chain(lists)
            .map(|field_type| RowField {
                name: "f".into(),
                field_type,
                nullable: true,
                sensitive: false,
            })
            .collect(),
        branch: None,
    }
}

/// The protocol version that supports every type.
fn newest() -> Dialect {
    Dialect::new(ProtocolVersion::Nxel)
}

fn list(elements: Vec<CellValue>) -> CellValue {
    CellValue::ListCell(ListCell {
        elements: elements.into_iter().map(|value| Cell { value }).collect(),
    })
}

/// Rows of that schema.
fn rows() -> Vec<u8> {
    let text = || {
        CellValue::StringCell(StringCell {
            value: "text".into(),
        })
    };
    let byte = CellValue::U8Cell(U8Cell { value: 7 });
    let double = CellValue::F64Cell(F64Cell { value: 0.5 });
    let row = vec![
        byte.clone(),
        CellValue::I8Cell(I8Cell { value: -7 }),
        CellValue::U16Cell(U16Cell { value: 7 }),
        CellValue::I16Cell(I16Cell { value: -7 }),
        CellValue::U32Cell(U32Cell { value: 7 }),
        CellValue::I32Cell(I32Cell { value: -7 }),
        CellValue::U64Cell(U64Cell { value: 7 }),
        CellValue::I64Cell(I64Cell { value: -7 }),
        CellValue::F32Cell(F32Cell { value: 0.5 }),
        double.clone(),
        CellValue::BoolCell(BoolCell { value: true }),
        text(),
        CellValue::DatetimeCell(DatetimeCell { unix_nanos: 7 }),
        CellValue::BytesCell(BytesCell {
            value: bytes::Bytes::from_static(b"bytes"),
        }),
        CellValue::DurationCell(DurationCell { nanoseconds: 7 }),
        list(vec![byte]),
        list(vec![list(vec![text()])]),
        list(vec![list(vec![double])]),
    ];
    let handle = SubscriptionHandle {
        name: "s".into(),
        generation: 1,
    };
    encode_rows(&handle, &newest(), None, &[row]).unwrap()
}

// rule: F-3
#[test]
fn row_bit_flips_never_panic() {
    let bytes = rows();
    let frame = decode_server(&Frame::copy_from(&bytes).in_dialect(newest())).unwrap();
    let ServerBody::SubscriptionRows(frame) = frame.body else {
        panic!("expected rows");
    };
    assert!(frame.check(Arc::new(schema())).is_ok());
    for offset in 0..bytes.len() {
        for bit in 0..8 {
            let mut mutated_frame = bytes.clone();
            mutated_frame[offset] ^= 1 << bit;
            read(&mutated_frame);
        }
    }
}

/// For a longer run: `NERVIX_FRAMES=3000000 cargo test --release -p nervix-wire fast_path`.
// rule: F-3, F-4, R-2
#[test]
fn fast_path_matches_generic_decoder() {
    let frames = std::env::var("NERVIX_FRAMES").map_or(30_000, |number| number.parse().unwrap());
    let (valid_frame, schema) = (rows(), Arc::new(schema()));
    let mut random = 88_172_645_463_325_252_u64;
    let mut next = |bound: usize| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        (random >> 16) as usize % bound
    };
    let mut accepted = 0;
    for _ in 0..frames {
        let mut mutated_frame = valid_frame.clone();
        for _ in 0..=next(3) {
            let offset = next(mutated_frame.len());
            // Small values are plausible offsets, tags and lengths.
            mutated_frame[offset] = [
                next(24),
                next(256),
                mutated_frame[next(valid_frame.len())] as usize,
            ][next(3)] as u8;
        }
        let frame = Frame::copy_from(&mutated_frame).in_dialect(newest());
        let Ok(ServerMessage {
            body: ServerBody::SubscriptionRows(rows),
        }) = decode_server(&frame)
        else {
            continue;
        };
        let generic_rows = rows.to_values();
        if let Ok(checked_rows) = rows.check(Arc::clone(&schema)) {
            accepted += 1;
            let generic_rows = generic_rows.expect("generic decoding failed").batch.rows;
            let checked_rows: Vec<_> = (0..checked_rows.row_count())
                .map(|row| Row {
                    cells: (0..schema.fields.len())
                        .map(|column| Cell {
                            value: checked_rows
                                .cell(Part::Rows, row, column)
                                .unwrap()
                                .to_value(),
                        })
                        .collect(),
                })
                .collect();
            // As text, since a NaN is not equal to itself.
            assert!(
                checked_rows == generic_rows
                    || format!("{checked_rows:?}") == format!("{generic_rows:?}")
            );
        }
    }
    assert!(accepted > frames / 20, "only {accepted} frames were read");
}

/// Nested lists whose two elements alias each other: few bytes, exponentially many cells.
fn doubled(lists: usize) -> Vec<u8> {
    let byte = || CellValue::U8Cell(U8Cell { value: 7 });
    let cell = (0..lists).fold(byte(), |inner, _| list(vec![inner, byte()]));
    let handle = SubscriptionHandle {
        name: "s".into(),
        generation: 1,
    };
    let mut bytes = encode_rows(&handle, &newest(), None, &[vec![cell]]).unwrap();
    let number = |bytes: &[u8], offset: usize| {
        u32::from_le_bytes(bytes[offset..offset + 4].try_into().unwrap()) as usize
    };
    let mut patch_count = 0;
    for offset in (0..bytes.len() - 12).step_by(4) {
        let [first, second] = [4, 8].map(|entry| offset + entry + number(&bytes, offset + entry));
        // Both elements lie behind their vector.
        if number(&bytes, offset) == 2
            && first.max(second) < bytes.len()
            && first.min(second) > offset + 8
        {
            let shared_offset = u32::try_from(first - offset - 8).unwrap();
            bytes[offset + 8..offset + 12].copy_from_slice(&shared_offset.to_le_bytes());
            patch_count += 1;
        }
    }
    assert_eq!(patch_count, lists);
    bytes
}

// rule: F-3
#[test]
fn aliased_lists_are_rejected_early() {
    let violation_for = |lists| {
        let frame = Frame::copy_from(&doubled(lists)).in_dialect(newest());
        decode_server(&frame).unwrap_err().rule()
    };
    assert_eq!(violation_for(28), "F-3");
}

/// Any sample of any root.
fn sample() -> impl Strategy<Value = Vec<u8>> {
    (0..SCHEMA.roots.len(), any::<usize>()).prop_map(|(root, number)| {
        let (root, _) = SCHEMA.roots[root];
        let message = match root {
            "ServerMessage" => Message::Server(ServerMessage::sample(number)),
            "RestoreReply" => Message::RestoreReply(RestoreReply::sample(number)),
            "ClientMessage" => Message::Client(ClientMessage::sample(number)),
            _ => Message::samples(root).next().unwrap(),
        };
        message.encode().unwrap()
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    // rule: F-3
    #[test]
    fn frame_bit_flips_never_panic(
        mut bytes in sample(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), 0u32..8), 1..4),
    ) {
        for (offset, bit) in flips {
            let offset = offset.index(bytes.len());
            bytes[offset] ^= 1 << bit;
        }
        read(&bytes);
    }

    // rule: F-3
    #[test]
    fn random_bytes_never_panic(
        mut bytes in prop::collection::vec(any::<u8>(), 0..200),
        root in 0..SCHEMA.roots.len(),
        plausible in any::<bool>(),
    ) {
        if plausible && bytes.len() >= 12 {
            bytes[0..4].copy_from_slice(&8u32.to_le_bytes());
            bytes[4..8].copy_from_slice(&SCHEMA.roots[root].1);
        }
        read(&bytes);
    }
}
