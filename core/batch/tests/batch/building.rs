//! Argument validation in the builder and the accessors.

use std::sync::Arc;

use nervix_batch::{Batch, Builder};
use nervix_wire::types::{RowField, ScalarType};

use super::{
    expect_argument_error, expect_type_error, field, fixed, list, nullable, scalar, schema,
};

fn builder(fields: Vec<RowField>, rows: usize) -> Builder {
    Builder::new(schema(fields), rows).unwrap()
}

fn single_column(field_type: nervix_wire::types::FieldType, rows: usize) -> Builder {
    builder(vec![nullable(field("a", field_type))], rows)
}

// rule: B-13
#[test]
fn column_length_must_match() {
    let mut numbers = single_column(scalar(ScalarType::U32), 3);
    for length in [0, 3, 11, 13, 16] {
        expect_argument_error(numbers.fixed(0, 0, &vec![0; length]));
    }
    expect_argument_error(numbers.finish());
    numbers.fixed(0, 0, &[0; 12]).unwrap();
    for length in [0, 2, 4] {
        expect_argument_error(numbers.states(0, &vec![1; length]));
    }
    let mut text = single_column(scalar(ScalarType::String), 2);
    expect_argument_error(text.varlen(0, 0, [].into_iter(), b""));
    expect_argument_error(text.varlen(0, 0, [0, 1].into_iter(), b"a"));
    expect_argument_error(text.varlen(0, 0, [0, 1, 2, 3].into_iter(), b"abc"));
    text.varlen(0, 0, [0, 0, 0].into_iter(), b"").unwrap();
    let mut lists = single_column(list(scalar(ScalarType::U8)), 2);
    expect_argument_error(lists.offsets(0, 0, [0, 1].into_iter()));
    lists.offsets(0, 0, [0, 1, 3].into_iter()).unwrap();
    expect_argument_error(lists.finish());
    // The element count can only be checked in `finish`.
    lists.fixed(0, 1, &[1, 2]).unwrap();
    expect_argument_error(lists.finish());
    lists.fixed(0, 1, &[1, 2, 3]).unwrap();
    assert_eq!(lists.finish().unwrap().cells(0, 1).unwrap(), 3);
    let mut arrays = single_column(fixed(fixed(scalar(ScalarType::U8), 2), 2), 2);
    expect_argument_error(arrays.fixed(0, 2, &[0; 7]));
    arrays.fixed(0, 2, &[0; 8]).unwrap();
}

// rule: B-13
#[test]
fn invalid_offsets_are_rejected() {
    let mut text = single_column(scalar(ScalarType::Bytes), 2);
    for offsets in [[1, 2, 3], [0, 2, 1], [0, 1, 2], [0, 3, 4], [0, 1, u64::MAX]] {
        expect_argument_error(text.varlen(0, 0, offsets.into_iter(), b"abc"));
    }
    text.varlen(0, 0, [0, 1, 3].into_iter(), b"abc").unwrap();
    let mut lists = single_column(list(scalar(ScalarType::U8)), 2);
    for offsets in [[1, 2, 3], [0, 2, 1], [0, 1, 1 << 31]] {
        expect_argument_error(lists.offsets(0, 0, offsets.into_iter()));
    }
}

// rule: B-13, R-3
#[test]
fn nothing_is_converted() {
    let mut bools = single_column(scalar(ScalarType::Bool), 2);
    assert!(expect_argument_error(bools.fixed(0, 0, &[1, 2])).contains("cell 1"));
    let mut text = single_column(scalar(ScalarType::String), 2);
    assert!(
        expect_argument_error(text.varlen(0, 0, [0, 1, 2].into_iter(), b"a\xff"))
            .contains("cell 1")
    );
    // An offset must not split a character.
    assert!(
        expect_argument_error(text.varlen(0, 0, [0, 1, 2].into_iter(), "é".as_bytes()))
            .contains("cell 0")
    );
    let mut bytes = single_column(scalar(ScalarType::Bytes), 2);
    bytes.varlen(0, 0, [0, 1, 2].into_iter(), b"a\xff").unwrap();
}

// rule: B-13, R-4
#[test]
fn only_nullable_fields_have_null_rows() {
    let mut mixed_builder = builder(
        vec![
            field("required", scalar(ScalarType::U8)),
            nullable(field("optional", scalar(ScalarType::U8))),
        ],
        3,
    );
    let message = expect_argument_error(mixed_builder.states(0, &[1, 1, 2]));
    assert!(
        message.contains("required") && message.contains("row 2"),
        "{message}"
    );
    mixed_builder.states(0, &[1, 1, 1]).unwrap();
    for state in [0, 3, 4, 255] {
        expect_argument_error(mixed_builder.states(1, &[1, state, 1]));
    }
    mixed_builder.states(1, &[2, 1, 2]).unwrap();
    mixed_builder.fixed(0, 0, &[1, 2, 3]).unwrap();
    // A failed `finish` keeps the buffers that were set.
    assert!(expect_argument_error(mixed_builder.finish()).contains("optional"));
    mixed_builder.fixed(1, 0, &[4, 5, 6]).unwrap();
    let batch = mixed_builder.finish().unwrap();
    assert_eq!(
        batch.states(1).unwrap().collect::<Vec<_>>(),
        [false, true, false]
    );
}

// rule: B-13
#[test]
fn setter_must_match_level_type() {
    let mut lists = single_column(list(fixed(scalar(ScalarType::U8), 2)), 1);
    expect_type_error(lists.fixed(0, 0, &[0]));
    expect_type_error(lists.fixed(0, 1, &[0]));
    expect_type_error(lists.varlen(0, 0, [0, 0].into_iter(), b""));
    expect_type_error(lists.varlen(0, 2, [0, 0].into_iter(), b""));
    expect_type_error(lists.offsets(0, 1, [0, 0].into_iter()));
    expect_type_error(lists.offsets(0, 2, [0, 0].into_iter()));
    expect_argument_error(lists.fixed(0, 3, &[0]));
    expect_argument_error(lists.offsets(0, 3, [0].into_iter()));
    expect_argument_error(lists.fixed(1, 0, &[0]));
    expect_argument_error(lists.varlen(1, 0, [0].into_iter(), b""));
    expect_argument_error(lists.offsets(1, 0, [0].into_iter()));
    expect_argument_error(lists.states(1, &[1]));
    let mut text = single_column(scalar(ScalarType::String), 1);
    expect_type_error(text.fixed(0, 0, b"a"));
}

fn sample() -> Batch {
    let fields = vec![
        nullable(field("lists", list(fixed(scalar(ScalarType::U16), 2)))),
        field("text", list(scalar(ScalarType::String))),
    ];
    let mut builder = builder(fields, 3);
    builder.states(0, &[1, 2, 1]).unwrap();
    builder.offsets(0, 0, [0, 2, 3, 3].into_iter()).unwrap();
    let values: Vec<u8> = (1..=6_u16).flatten_bytes();
    builder.fixed(0, 2, &values).unwrap();
    builder.offsets(1, 0, [0, 0, 1, 3].into_iter()).unwrap();
    builder
        .varlen(1, 1, [0, 1, 1, 3].into_iter(), "xé".as_bytes())
        .unwrap();
    builder.finish().unwrap()
}

trait FlattenBytes {
    fn flatten_bytes(self) -> Vec<u8>;
}

impl<I: Iterator<Item = u16>> FlattenBytes for I {
    fn flatten_bytes(self) -> Vec<u8> {
        self.flat_map(u16::to_ne_bytes).collect()
    }
}

// rule: B-13
#[test]
fn batch_reads_level_by_level() {
    let batch = sample();
    assert_eq!(batch.rows(), 3);
    assert_eq!(batch.cells(0, 0).unwrap(), 3);
    assert_eq!(batch.cells(0, 1).unwrap(), 3);
    assert_eq!(batch.cells(0, 2).unwrap(), 6);
    assert_eq!(batch.offsets(0, 0).unwrap(), [0, 2, 3, 3]);
    let mut values = [0; 12];
    batch.write_fixed(0, 2, &mut values).unwrap();
    assert_eq!(values.to_vec(), (1..=6_u16).flatten_bytes());
    let text = batch.varlen(1, 1).unwrap();
    assert_eq!(text.offsets().collect::<Vec<_>>(), [0, 1, 1, 3]);
    assert_eq!(text.data(), "xé".as_bytes());
}

// rule: B-13
#[test]
fn invalid_access_is_rejected() {
    let batch = sample();
    expect_argument_error(batch.cells(2, 0));
    expect_argument_error(batch.cells(0, 3));
    expect_argument_error(batch.cells(usize::MAX, usize::MAX));
    expect_argument_error(batch.states(2).map(|_| ()));
    expect_argument_error(batch.offsets(2, 0));
    expect_argument_error(batch.offsets(0, 3));
    expect_type_error(batch.offsets(0, 1));
    expect_type_error(batch.offsets(0, 2));
    expect_type_error(batch.fixed_len(0, 0));
    expect_type_error(batch.fixed_len(1, 1));
    expect_argument_error(batch.fixed_len(0, 3));
    expect_argument_error(batch.write_fixed(0, 2, &mut [0; 11]));
    expect_type_error(batch.varlen(0, 2));
    expect_type_error(batch.varlen(1, 0));
    expect_argument_error(batch.varlen(1, 2));
}

#[test]
fn row_count_is_limited() {
    let schema = schema(vec![field(
        "a",
        fixed(scalar(ScalarType::U64), u32::MAX >> 1),
    )]);
    expect_argument_error(Builder::new(Arc::clone(&schema), usize::MAX));
    let mut largest_builder = Builder::new(schema, u32::MAX as usize).unwrap();
    expect_argument_error(largest_builder.fixed(0, 1, &[0; 8]));
    expect_argument_error(largest_builder.finish());
}

#[test]
fn oversized_fixed_list_is_rejected() {
    let schema = schema(vec![field("a", fixed(scalar(ScalarType::U8), u32::MAX))]);
    expect_argument_error(Builder::new(schema, 0));
}
