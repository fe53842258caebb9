//! Batch encoding and decoding, cross-checked against arrow-rs.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod building;
mod convert;
mod foreign;
mod hostile;
mod packed;
mod random;
mod round_trip;

use std::sync::Arc;

use nervix_batch::{levels, Batch, BatchError};
use nervix_wire::types::{
    FieldType, FieldTypeShape, FixedListFieldType, ListFieldType, RowField, RowSchema,
    ScalarFieldType, ScalarType,
};

pub fn scalar(scalar: ScalarType) -> FieldType {
    FieldType {
        shape: FieldTypeShape::ScalarFieldType(ScalarFieldType { scalar }),
    }
}

pub fn list(element: FieldType) -> FieldType {
    FieldType {
        shape: FieldTypeShape::ListFieldType(Box::new(ListFieldType { element })),
    }
}

pub fn fixed(element: FieldType, length: u32) -> FieldType {
    FieldType {
        shape: FieldTypeShape::FixedListFieldType(Box::new(FixedListFieldType { element, length })),
    }
}

pub fn field(name: &str, field_type: FieldType) -> RowField {
    RowField {
        name: name.to_owned(),
        field_type,
        nullable: false,
        sensitive: false,
    }
}

pub fn nullable(field: RowField) -> RowField {
    RowField {
        nullable: true,
        ..field
    }
}

pub fn schema(fields: Vec<RowField>) -> Arc<RowSchema> {
    Arc::new(RowSchema {
        fields,
        branch: None,
    })
}

pub fn expect_argument_error<T>(result: Result<T, BatchError>) -> String {
    match result {
        Err(BatchError::Argument(message)) => message,
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("it was accepted"),
    }
}

pub fn expect_type_error<T>(result: Result<T, BatchError>) {
    assert!(matches!(result, Err(BatchError::Type(_))));
}

pub fn expect_stream_error<T>(result: Result<T, BatchError>) -> String {
    match result {
        Err(BatchError::Stream(message)) => message,
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("it was accepted"),
    }
}

/// A column's observable content, excluding data under nulls.
#[derive(Debug, PartialEq)]
pub struct Column {
    states: Vec<bool>,
    /// One string per row.
    rows: Vec<Option<String>>,
}

fn format_list(list: &[String]) -> String {
    format!("[{}]", list.join(";"))
}

/// Formats each cell of a level losslessly.
fn cells(batch: &Batch, column: usize, level: usize) -> Vec<String> {
    let field_type = &batch.schema().fields[column].field_type;
    let level_type = levels(field_type).nth(level).unwrap();
    let count = batch.cells(column, level).unwrap();
    match &level_type.shape {
        FieldTypeShape::ListFieldType(_) => {
            let offsets = batch.offsets(column, level).unwrap();
            assert_eq!((offsets.len(), offsets[0]), (count + 1, 0));
            let elements = cells(batch, column, level + 1);
            assert_eq!(*offsets.last().unwrap(), elements.len() as u64);
            let range = |pair: &[u64]| format_list(&elements[pair[0] as usize..pair[1] as usize]);
            offsets.windows(2).map(range).collect()
        }
        FieldTypeShape::FixedListFieldType(list) => {
            expect_type_error(batch.offsets(column, level));
            let elements = cells(batch, column, level + 1);
            assert_eq!(elements.len(), count * list.length as usize);
            elements
                .chunks(list.length as usize)
                .map(format_list)
                .collect()
        }
        FieldTypeShape::ScalarFieldType(scalar) => match scalar.scalar {
            ScalarType::String | ScalarType::Bytes => {
                let values = batch.varlen(column, level).unwrap();
                let offsets: Vec<u64> = values.offsets().collect();
                assert_eq!((offsets.len(), offsets[0]), (count + 1, 0));
                let value = |pair: &[u64]| {
                    let bytes = &values.data()[pair[0] as usize..pair[1] as usize];
                    format!("{bytes:?}")
                };
                offsets.windows(2).map(value).collect()
            }
            _ => {
                let mut bytes = vec![0; batch.fixed_len(column, level).unwrap()];
                batch.write_fixed(column, level, &mut bytes).unwrap();
                let width = bytes.len().checked_div(count).unwrap_or(1);
                bytes
                    .chunks(width)
                    .map(|value| format!("{value:?}"))
                    .collect()
            }
        },
    }
}

pub fn snapshot(batch: &Batch) -> Vec<Column> {
    let column = |index| {
        let states: Vec<bool> = batch.states(index).unwrap().collect();
        let cells = cells(batch, index, 0);
        assert_eq!((states.len(), cells.len()), (batch.rows(), batch.rows()));
        let rows = states
            .iter()
            .zip(cells)
            .map(|(valid, cell)| valid.then_some(cell))
            .collect();
        Column { states, rows }
    };
    (0..batch.schema().fields.len()).map(column).collect()
}
