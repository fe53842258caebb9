//! Corrupt streams never cause a panic, and accepted ones decode as in arrow-rs.

use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use nervix_batch::{Batch, Builder};
use nervix_wire::types::{FieldTypeShape, RowSchema, ScalarType};
use proptest::prelude::*;

use super::random::{any_batch, Random};
use super::round_trip::arrow;
use super::{expect_stream_error, field, list, nullable, scalar, schema, snapshot};

/// Decodes a stream and, if it is accepted, reads every value.
fn decode_and_read(schema: &Arc<RowSchema>, stream: Vec<u8>) -> Option<Batch> {
    let batch = Batch::read(Arc::clone(schema), Bytes::from(stream)).ok()?;
    snapshot(&batch);
    for (column, field) in schema.fields.iter().enumerate() {
        let innermost = nervix_batch::levels(&field.field_type).count() - 1;
        let last = nervix_batch::levels(&field.field_type).last().unwrap();
        if !matches!(
            &last.shape,
            FieldTypeShape::ScalarFieldType(kind) if kind.scalar == ScalarType::String
        ) {
            continue;
        }
        // String data must be UTF-8 even under nulls.
        let text = batch.varlen(column, innermost).unwrap();
        let offsets: Vec<u64> = text.offsets().collect();
        for pair in offsets.windows(2) {
            std::str::from_utf8(&text.data()[pair[0] as usize..pair[1] as usize]).unwrap();
        }
    }
    Some(batch)
}

/// Compares the batch with the result of arrow-rs, unless that panics.
fn agrees(batch: &Batch, stream: &[u8]) -> bool {
    let arrow_batch = catch_unwind(|| arrow(stream));
    match arrow_batch {
        Ok(Some(arrow_batch)) => arrow_batch == batch.to_arrow().unwrap(),
        _ => true,
    }
}

fn without_panic_output<T>(run: impl FnOnce() -> T) -> T {
    // Silence the panics of arrow-rs on invalid input.
    static QUIET: std::sync::Once = std::sync::Once::new();
    QUIET.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_our_panic = panic
                .location()
                .is_none_or(|location| !location.file().contains("arrow"));
            if is_our_panic {
                previous_hook(panic);
            }
        }));
    });
    run()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    // rule: EC-3
    #[test]
    fn bit_flips(seed: u64, flips in prop::collection::vec(any::<u64>(), 1..4)) {
        let original = any_batch(seed);
        let mut stream = original.stream().unwrap().to_vec();
        for flip in flips {
            let offset = (flip >> 8) as usize % stream.len();
            stream[offset] ^= 1 << (flip % 8);
        }
        if let Some(batch) = decode_and_read(original.schema(), stream.clone()) {
            prop_assert!(without_panic_output(|| agrees(&batch, &stream)));
        }
    }

    // rule: EC-3
    #[test]
    fn overwritten_words(
        seed: u64,
        writes in prop::collection::vec((any::<u64>(), any::<u64>()), 1..4)
    ) {
        let original = any_batch(seed);
        let mut stream = original.stream().unwrap().to_vec();
        for (location, value) in writes {
            let value = match value % 5 {
                0 => u32::MAX,
                1 => 1 << 31,
                2 => 0,
                3 => i32::MAX as u32,
                _ => (value >> 8) as u32 % 64,
            };
            let offset = (location as usize % (stream.len() - 3)) & !3;
            stream[offset..offset + 4].copy_from_slice(&value.to_le_bytes());
        }
        decode_and_read(original.schema(), stream);
    }

    #[test]
    fn random_bytes_are_rejected(seed: u64, bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let original = any_batch(seed);
        prop_assert!(decode_and_read(original.schema(), bytes.clone()).is_none());
        // Also after a valid schema.
        let stream = original.stream().unwrap();
        let metadata = u32::from_le_bytes(stream[4..8].try_into().unwrap()) as usize;
        let mut stream = stream[..8 + metadata].to_vec();
        stream.extend(bytes);
        prop_assert!(decode_and_read(original.schema(), stream).is_none());
    }

    // rule: EC-3
    #[test]
    fn truncated_stream_is_rejected(seed: u64) {
        let original = any_batch(seed);
        let stream = original.stream().unwrap();
        for end in 0..stream.len() {
            prop_assert!(decode_and_read(original.schema(), stream[..end].to_vec()).is_none());
        }
    }

    #[test]
    fn different_schema_is_rejected(seed: u64) {
        let original = any_batch(seed);
        let other = super::random::any_schema(&mut Random::new(seed.wrapping_add(1)));
        let read = Batch::read(Arc::clone(&other), original.stream().unwrap().clone());
        let same_fields = other.fields.iter().zip(&original.schema().fields).all(|(one, two)| {
            (&one.name, &one.field_type, one.nullable) == (&two.name, &two.field_type, two.nullable)
        }) && other.fields.len() == original.schema().fields.len();
        prop_assert_eq!(read.is_ok(), same_fields);
    }
}

/// Replaces the only occurrence of `from`.
fn patched(stream: &[u8], from: &[u8], to: &[u8]) -> Bytes {
    let positions: Vec<usize> = (0..stream.len() - from.len())
        .filter(|offset| stream[*offset..].starts_with(from))
        .collect();
    assert_eq!(positions.len(), 1);
    let mut patched = stream.to_vec();
    patched[positions[0]..positions[0] + to.len()].copy_from_slice(to);
    Bytes::from(patched)
}

// rule: EC-3, R-3
#[test]
fn utf8_is_required_only_for_values() {
    let schema = schema(vec![nullable(field("a", list(scalar(ScalarType::String))))]);
    let mut builder = Builder::new(Arc::clone(&schema), 2).unwrap();
    builder.states(0, &[1, 2]).unwrap();
    builder.offsets(0, 0, [0, 1, 2].into_iter()).unwrap();
    builder
        .varlen(0, 1, [0, 5, 10].into_iter(), b"valueghost")
        .unwrap();
    let batch = builder.finish().unwrap();
    let stream = batch.stream().unwrap();
    let corrupt_stream = patched(stream, b"value", &[0xff; 5]);
    assert!(
        expect_stream_error(Batch::read(Arc::clone(&schema), corrupt_stream)).contains("UTF-8")
    );
    let ghost = patched(stream, b"ghost", &[0xff; 5]);
    let read = Batch::read(schema, ghost).unwrap();
    assert_eq!(snapshot(&read), snapshot(&batch));
    assert_eq!(read.varlen(0, 1).unwrap().data(), b"value\0\0\0\0\0");
}

// rule: EC-3
#[test]
fn rejects_invalid_offsets() {
    let schema = schema(vec![field("a", scalar(ScalarType::Bytes))]);
    let mut builder = Builder::new(Arc::clone(&schema), 3).unwrap();
    builder
        .varlen(0, 0, [0, 17, 18, 19].into_iter(), &[1; 19])
        .unwrap();
    let batch = builder.finish().unwrap();
    let words = |offsets: [i32; 4]| {
        offsets
            .iter()
            .flat_map(|end| end.to_le_bytes())
            .collect::<Vec<_>>()
    };
    for offsets in [
        [0, 18, 17, 19],
        [0, 17, 18, 20],
        [0, 17, 18, i32::MAX],
        [-1, 17, 18, 19],
        [0, -17, 18, 19],
        [0, 17, 18, -1],
        [i32::MIN, 17, 18, 19],
    ] {
        let stream = patched(
            batch.stream().unwrap(),
            &words([0, 17, 18, 19]),
            &words(offsets),
        );
        expect_stream_error(Batch::read(Arc::clone(&schema), stream));
    }
    // The first offset may be nonzero.
    let stream = patched(
        batch.stream().unwrap(),
        &words([0, 17, 18, 19]),
        &words([5, 17, 18, 19]),
    );
    let read = Batch::read(schema, stream).unwrap();
    assert_eq!(
        read.varlen(0, 0).unwrap().offsets().collect::<Vec<_>>(),
        [0, 12, 13, 14]
    );
    assert_eq!(read.varlen(0, 0).unwrap().data().len(), 14);
}
