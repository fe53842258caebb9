//! Streams and columns produced by arrow-rs.

use std::sync::Arc;

use arrow_array::types::Int32Type;
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, DictionaryArray, FixedSizeListArray, Float32Array,
    Float64Array, Int16Array, Int32Array, Int64Array, Int8Array, LargeStringArray, ListArray,
    RecordBatch, StringArray, TimestampMicrosecondArray, TimestampNanosecondArray, UInt16Array,
    UInt32Array, UInt64Array, UInt8Array,
};
use arrow_buffer::{NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema};
use bytes::Bytes;
use nervix_batch::Batch;
use nervix_wire::types::{FieldType, RowField, ScalarType};

use super::{
    expect_argument_error, expect_stream_error, field, fixed, list, nullable, scalar, schema,
    snapshot,
};

fn write_stream(schema: Schema, batches: &[Vec<ArrayRef>]) -> Bytes {
    let schema = Arc::new(schema);
    let mut writer = StreamWriter::try_new(Vec::new(), &schema).unwrap();
    for columns in batches {
        let batch = RecordBatch::try_new(Arc::clone(&schema), columns.clone()).unwrap();
        writer.write(&batch).unwrap();
    }
    Bytes::from(writer.into_inner().unwrap())
}

fn single(name: &str, array: ArrayRef, nullable: bool) -> Bytes {
    let field = Field::new(name, array.data_type().clone(), nullable);
    write_stream(Schema::new(vec![field]), &[vec![array]])
}

fn read(fields: Vec<RowField>, stream: Bytes) -> Result<Batch, nervix_batch::BatchError> {
    Batch::read(schema(fields), stream)
}

fn samples() -> Vec<(FieldType, ArrayRef)> {
    let utc = "+00:00";
    vec![
        (scalar(ScalarType::U8), Arc::new(UInt8Array::from(vec![1]))),
        (scalar(ScalarType::I8), Arc::new(Int8Array::from(vec![1]))),
        (
            scalar(ScalarType::U16),
            Arc::new(UInt16Array::from(vec![1])),
        ),
        (scalar(ScalarType::I16), Arc::new(Int16Array::from(vec![1]))),
        (
            scalar(ScalarType::U32),
            Arc::new(UInt32Array::from(vec![1])),
        ),
        (scalar(ScalarType::I32), Arc::new(Int32Array::from(vec![1]))),
        (
            scalar(ScalarType::U64),
            Arc::new(UInt64Array::from(vec![1])),
        ),
        (scalar(ScalarType::I64), Arc::new(Int64Array::from(vec![1]))),
        (
            scalar(ScalarType::F32),
            Arc::new(Float32Array::from(vec![1.0])),
        ),
        (
            scalar(ScalarType::F64),
            Arc::new(Float64Array::from(vec![1.0])),
        ),
        (
            scalar(ScalarType::Bool),
            Arc::new(BooleanArray::from(vec![true])),
        ),
        (
            scalar(ScalarType::String),
            Arc::new(StringArray::from(vec!["a"])),
        ),
        (
            scalar(ScalarType::Bytes),
            Arc::new(BinaryArray::from(vec![b"a".as_slice()])),
        ),
        (
            scalar(ScalarType::Datetime),
            Arc::new(TimestampNanosecondArray::from(vec![1]).with_timezone(utc)),
        ),
        (list(scalar(ScalarType::I32)), lists("item", false, None)),
        (fixed(scalar(ScalarType::I32), 2), pairs(None, None)),
    ]
}

fn lists(name: &str, nullable: bool, nulls: Option<NullBuffer>) -> ArrayRef {
    let field = Arc::new(Field::new(name, DataType::Int32, nullable));
    let rows = nulls.as_ref().map_or(1, NullBuffer::len);
    let offsets = (0..=rows).map(|row| i32::try_from(2 * row).unwrap());
    let offsets = OffsetBuffer::new(offsets.collect::<Vec<_>>().into());
    let values: Vec<i32> = (0..).take(2 * rows).collect();
    let array = ListArray::try_new(field, offsets, Arc::new(Int32Array::from(values)), nulls);
    Arc::new(array.unwrap())
}

fn pairs(nulls: Option<NullBuffer>, inner: Option<NullBuffer>) -> ArrayRef {
    let field = Arc::new(Field::new("item", DataType::Int32, false));
    let rows = nulls.as_ref().map_or(1, NullBuffer::len);
    let values: Vec<i32> = (0..).take(2 * rows).collect();
    let values = Int32Array::new(ScalarBuffer::from(values), inner);
    Arc::new(FixedSizeListArray::try_new(field, 2, Arc::new(values), nulls).unwrap())
}

// rule: P-3, EC-3, R-3
#[test]
fn column_type_must_match() {
    for (expected_index, (field_type, _)) in samples().into_iter().enumerate() {
        for (actual_index, (_, array)) in samples().into_iter().enumerate() {
            let fields = vec![field("a", field_type.clone())];
            let stream = single("a", Arc::clone(&array), false);
            assert_eq!(
                read(fields.clone(), stream).is_ok(),
                expected_index == actual_index,
                "{expected_index} {actual_index}"
            );
            let copy = Batch::copy_from(schema(fields), 1, &[array.to_data()]);
            assert_eq!(
                copy.is_ok(),
                expected_index == actual_index,
                "{expected_index} {actual_index}"
            );
        }
    }
}

// rule: P-3
#[test]
fn alternative_layouts_are_rejected() {
    let instant = || field("a", scalar(ScalarType::Datetime));
    let others: Vec<(RowField, ArrayRef)> = vec![
        (instant(), Arc::new(TimestampNanosecondArray::from(vec![1]))),
        (
            instant(),
            Arc::new(TimestampNanosecondArray::from(vec![1]).with_timezone("UTC")),
        ),
        (
            instant(),
            Arc::new(TimestampMicrosecondArray::from(vec![1]).with_timezone("+00:00")),
        ),
        (
            field("a", scalar(ScalarType::String)),
            Arc::new(LargeStringArray::from(vec!["a"])),
        ),
        (
            field("a", scalar(ScalarType::String)),
            Arc::new(
                vec!["a"]
                    .into_iter()
                    .collect::<DictionaryArray<Int32Type>>(),
            ),
        ),
        (
            field("a", fixed(scalar(ScalarType::I32), 3)),
            pairs(None, None),
        ),
    ];
    for (field, array) in others {
        expect_stream_error(read(
            vec![field.clone()],
            single("a", Arc::clone(&array), false),
        ));
        expect_argument_error(Batch::copy_from(schema(vec![field]), 1, &[array.to_data()]));
    }
}

// rule: P-3, EC-3
#[test]
fn schema_must_match() {
    let array = || -> ArrayRef { Arc::new(Int32Array::from(vec![1])) };
    let expected_fields = || vec![field("a", scalar(ScalarType::I32))];
    assert!(read(expected_fields(), single("a", array(), false)).is_ok());
    expect_stream_error(read(expected_fields(), single("b", array(), false)));
    expect_stream_error(read(expected_fields(), single("a", array(), true)));
    expect_stream_error(read(
        vec![nullable(expected_fields().remove(0))],
        single("a", array(), false),
    ));
    let two = Schema::new(vec![
        Field::new("a", DataType::Int32, false),
        Field::new("b", DataType::Int32, false),
    ]);
    expect_stream_error(read(
        expected_fields(),
        write_stream(two, &[vec![array(), array()]]),
    ));
    expect_stream_error(read(
        vec![
            expected_fields().remove(0),
            field("b", scalar(ScalarType::I32)),
        ],
        single("a", array(), false),
    ));
    let plain_field = Field::new("a", DataType::Int32, false);
    let annotated_field = plain_field.clone().with_metadata([("k", "v")]);
    expect_stream_error(read(
        expected_fields(),
        write_stream(Schema::new(vec![annotated_field]), &[vec![array()]]),
    ));
    let annotated_schema =
        Schema::new(vec![plain_field]).with_metadata([("k".to_owned(), "v".to_owned())]);
    expect_stream_error(read(
        expected_fields(),
        write_stream(annotated_schema, &[vec![array()]]),
    ));
    let expected_fields = || vec![field("a", list(scalar(ScalarType::I32)))];
    assert!(read(
        expected_fields(),
        single("a", lists("item", false, None), false)
    )
    .is_ok());
    expect_stream_error(read(
        expected_fields(),
        single("a", lists("element", false, None), false),
    ));
    expect_stream_error(read(
        expected_fields(),
        single("a", lists("item", true, None), false),
    ));
}

// rule: P-3
#[test]
fn stream_holds_one_batch() {
    let array = || -> ArrayRef { Arc::new(Int32Array::from(vec![1])) };
    let schema = || Schema::new(vec![Field::new("a", DataType::Int32, false)]);
    let expected_fields = || vec![field("a", scalar(ScalarType::I32))];
    expect_stream_error(read(expected_fields(), write_stream(schema(), &[])));
    expect_stream_error(read(
        expected_fields(),
        write_stream(schema(), &[vec![array()], vec![array()]]),
    ));
    let mut padded_stream = write_stream(schema(), &[vec![array()]]).to_vec();
    padded_stream.push(0);
    expect_stream_error(read(expected_fields(), Bytes::from(padded_stream)));
}

// rule: P-3, R-4
#[test]
fn required_column_has_no_null() {
    let array: ArrayRef = Arc::new(Int32Array::from(vec![Some(1), Some(2), None, None]));
    let expected_schema = schema(vec![field("a", scalar(ScalarType::I32))]);
    let message = expect_argument_error(Batch::copy_from(
        Arc::clone(&expected_schema),
        4,
        &[array.to_data()],
    ));
    assert!(
        message.contains("\"a\"") && message.contains("row 2"),
        "{message}"
    );
    // A slice that excludes the null is accepted.
    let slice = array.slice(0, 2).to_data();
    assert_eq!(
        Batch::copy_from(expected_schema, 2, &[slice])
            .unwrap()
            .rows(),
        2
    );
}

#[test]
fn copy_ignores_item_name_and_nullability() {
    let expected_schema = schema(vec![nullable(field("a", list(scalar(ScalarType::I32))))]);
    let nulls = || Some(NullBuffer::from(vec![true, false, true]));
    let plain_lists = lists("item", false, nulls()).to_data();
    let other = lists("l", true, nulls()).to_data();
    let one = Batch::copy_from(Arc::clone(&expected_schema), 3, &[plain_lists]).unwrap();
    let two = Batch::copy_from(expected_schema, 3, &[other]).unwrap();
    assert_eq!(snapshot(&one), snapshot(&two));
}

#[test]
fn sliced_columns_round_trip() {
    let fields = vec![
        nullable(field("text", scalar(ScalarType::String))),
        nullable(field("bools", scalar(ScalarType::Bool))),
        nullable(field("lists", list(scalar(ScalarType::I32)))),
        nullable(field("pairs", fixed(scalar(ScalarType::I32), 2))),
    ];
    let rows = 40;
    let nulls = || NullBuffer::from((0..rows).map(|row| row % 3 != 0).collect::<Vec<_>>());
    let columns: Vec<ArrayRef> = vec![
        Arc::new(
            (0..rows)
                .map(|row| (row % 3 != 0).then(|| "é".repeat(row % 5)))
                .collect::<StringArray>(),
        ),
        Arc::new(
            (0..rows)
                .map(|row| (row % 3 != 0).then_some(row % 2 == 0))
                .collect::<BooleanArray>(),
        ),
        lists("item", false, Some(nulls())),
        pairs(Some(nulls()), None),
    ];
    let full_columns: Vec<_> = columns.iter().map(|column| column.to_data()).collect();
    let full_columns =
        snapshot(&Batch::copy_from(schema(fields.clone()), rows, &full_columns).unwrap());
    for (begin, count) in [(0, 40), (0, 0), (40, 0), (1, 38), (7, 9), (8, 16), (13, 1)] {
        let slices: Vec<_> = columns
            .iter()
            .map(|column| column.slice(begin, count).to_data())
            .collect();
        let copy = Batch::copy_from(schema(fields.clone()), count, &slices).unwrap();
        // Slices written by arrow-rs decode too.
        let arrow = Schema::new(
            fields
                .iter()
                .zip(&columns)
                .map(|(field, column)| Field::new(&field.name, column.data_type().clone(), true))
                .collect::<Vec<_>>(),
        );
        let stream = write_stream(
            arrow,
            &[columns
                .iter()
                .map(|column| column.slice(begin, count))
                .collect()],
        );
        let read = read(fields.clone(), stream).unwrap();
        let (copy, read) = (snapshot(&copy), snapshot(&read));
        assert_eq!(copy, read);
        for (part, all) in copy.iter().zip(&full_columns) {
            assert_eq!(part.rows, all.rows[begin..begin + count]);
        }
    }
}

// rule: R-4
#[test]
fn null_elements_require_null_parent() {
    let expected_fields = || vec![nullable(field("a", fixed(scalar(ScalarType::I32), 2)))];
    let masked_nulls = pairs(
        Some(NullBuffer::from(vec![true, false])),
        Some(NullBuffer::from(vec![true, true, false, false])),
    );
    let stream = single("a", Arc::clone(&masked_nulls), true);
    let batch = read(expected_fields(), stream).unwrap();
    assert_eq!(batch.states(0).unwrap().collect::<Vec<_>>(), [true, false]);
    Batch::copy_from(schema(expected_fields()), 2, &[masked_nulls.to_data()]).unwrap();
    let element = Arc::new(Field::new("item", DataType::Int32, true));
    let values = Arc::new(Int32Array::from(vec![Some(1), None, Some(3), Some(4)]));
    let open = FixedSizeListArray::try_new(element, 2, values, None).unwrap();
    assert!(expect_argument_error(Batch::copy_from(
        schema(expected_fields()),
        2,
        &[open.to_data()]
    ))
    .contains("element"));
}

#[test]
fn mismatched_columns_are_rejected() {
    let array = Int32Array::from(vec![1, 2]).to_data();
    let expected_schema = schema(vec![field("a", scalar(ScalarType::I32))]);
    expect_argument_error(Batch::copy_from(
        Arc::clone(&expected_schema),
        3,
        std::slice::from_ref(&array),
    ));
    expect_argument_error(Batch::copy_from(Arc::clone(&expected_schema), 2, &[]));
    expect_argument_error(Batch::copy_from(
        expected_schema,
        2,
        &[array.clone(), array],
    ));
}
