//! Builds a batch from copies of a host's buffers (B-13).
//!
//! Values are never converted, and a failed call leaves the builder unchanged.

use std::sync::Arc;

use arrow_array::types::{
    ArrowPrimitiveType, DurationNanosecondType, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, Int8Type, TimestampNanosecondType, UInt16Type, UInt32Type, UInt64Type, UInt8Type,
};
use arrow_array::{
    ArrayRef, BinaryArray, BooleanArray, FixedSizeListArray, ListArray, PrimitiveArray, StringArray,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, RowSchema, ScalarType};

use crate::fields::{arrow_fields, item, length, levels, type_name, width, UTC};
use crate::{Batch, BatchError};

/// The limit that the IPC reader enforces.
const MAX_ROWS: usize = u32::MAX as usize;

const VALUE: u8 = 1;
const NULL: u8 = 2;

/// The buffers of one nesting level.
#[derive(Debug, Clone)]
enum Level {
    Unset,
    Lists(ScalarBuffer<i32>),
    Bits(BooleanBuffer),
    Fixed(Buffer),
    Varlen(ScalarBuffer<i32>, Buffer),
}

#[derive(Debug)]
struct Column {
    nulls: Option<NullBuffer>,
    levels: Vec<Level>,
}

/// A builder for a batch with a fixed number of rows.
#[derive(Debug)]
pub struct Builder {
    schema: Arc<RowSchema>,
    rows: usize,
    columns: Vec<Column>,
}

fn argument_error<T>(reason: String) -> Result<T, BatchError> {
    Err(BatchError::Argument(reason))
}

impl Builder {
    /// # Errors
    /// [`BatchError::Argument`] for too many rows, or a type that Arrow cannot represent.
    pub fn new(schema: Arc<RowSchema>, rows: usize) -> Result<Self, BatchError> {
        if rows > MAX_ROWS {
            return argument_error(format!("{rows} rows are more than a batch can have"));
        }
        arrow_fields(&schema.fields)?;
        let columns = Self::blank(&schema);
        Ok(Self {
            schema,
            rows,
            columns,
        })
    }

    fn blank(schema: &RowSchema) -> Vec<Column> {
        let blank = |field: &RowField| Column {
            nulls: None,
            levels: vec![Level::Unset; levels(&field.field_type).count()],
        };
        schema.fields.iter().map(blank).collect()
    }

    /// Returns the size in bytes of one value in a host's buffer.
    ///
    /// # Errors
    /// The column or level does not exist, or its type has no fixed width.
    pub fn width(&self, column: usize, level: usize) -> Result<usize, BatchError> {
        let (field, scalar) = self.scalar(column, level)?;
        width(scalar).ok_or_else(|| {
            BatchError::Type(format!(
                "the column {:?} holds values of varying length; use the matching setter",
                field.name
            ))
        })
    }

    fn field(&self, column: usize) -> Result<&RowField, BatchError> {
        self.schema.fields.get(column).ok_or_else(|| {
            let count = self.schema.fields.len();
            BatchError::Argument(format!(
                "there is no column {column}: the schema has {count}"
            ))
        })
    }

    fn level(&self, column: usize, level: usize) -> Result<(&RowField, &FieldType), BatchError> {
        let field = self.field(column)?;
        let actual = levels(&field.field_type).nth(level);
        actual.map(|actual| (field, actual)).ok_or_else(|| {
            let (name, count) = (&field.name, levels(&field.field_type).count());
            BatchError::Argument(format!(
                "there is no level {level}: the column {name:?} has {count}"
            ))
        })
    }

    fn scalar(&self, column: usize, level: usize) -> Result<(&RowField, ScalarType), BatchError> {
        let (field, actual) = self.level(column, level)?;
        match &actual.shape {
            FieldTypeShape::ScalarFieldType(scalar) => Ok((field, scalar.scalar)),
            _ => Err(BatchError::Type(format!(
                "level {level} of the column {:?} is {}: set the values at its innermost level",
                field.name,
                type_name(actual)
            ))),
        }
    }

    /// Returns a level's cell count, or `None` if it is inside a variable-length list.
    fn fixed_count(&self, field: &RowField, level: usize) -> Option<usize> {
        let outer_levels = levels(&field.field_type).take(level);
        let mut cells = self.rows;
        for level in outer_levels {
            match &level.shape {
                FieldTypeShape::FixedListFieldType(list) => {
                    cells = cells.checked_mul(usize::try_from(list.length).ok()?)?;
                }
                _ => return None,
            }
        }
        Some(cells)
    }

    fn check_buffer_len(
        &self,
        field: &RowField,
        level: usize,
        label: &str,
        actual: usize,
        expected_len: impl Fn(usize) -> Option<usize>,
    ) -> Result<(), BatchError> {
        match self.fixed_count(field, level).map(expected_len) {
            Some(Some(expected)) if expected != actual => argument_error(format!(
                "{label} is {actual}, but level {level} of the column {:?} needs {expected}",
                field.name
            )),
            Some(None) => argument_error(format!(
                "the column {:?} has more cells than fit into memory",
                field.name
            )),
            _ => Ok(()),
        }
    }

    fn set(&mut self, column: usize, level: usize, buffers: Level) {
        let slot = self
            .columns
            .get_mut(column)
            .and_then(|column| column.levels.get_mut(level));
        if let Some(slot) = slot {
            *slot = buffers;
        }
    }

    /// Sets row validity, with one byte per row: 1 for a value, 2 for null.
    ///
    /// # Errors
    /// [`BatchError::Argument`] if the buffer's length or content is invalid.
    pub fn states(&mut self, column: usize, states: &[u8]) -> Result<(), BatchError> {
        let field = self.field(column)?;
        let name = &field.name;
        if states.len() != self.rows {
            return argument_error(format!(
                "states_len is {}, and the column {name:?} needs {}",
                states.len(),
                self.rows
            ));
        }
        for (row, state) in states.iter().enumerate() {
            match *state {
                VALUE => {}
                NULL if field.nullable => {}
                NULL => {
                    return argument_error(format!(
                        "the column {name:?} is required, but null in row {row}"
                    ))
                }
                other => {
                    return argument_error(format!(
                        "the column {name:?} has the state {other} in row {row}: expected 1 or 2"
                    ))
                }
            }
        }
        let nulls = NullBuffer::new(states.iter().map(|state| *state == VALUE).collect());
        let nulls = Some(nulls).filter(|nulls| nulls.null_count() > 0);
        if let Some(column) = self.columns.get_mut(column) {
            column.nulls = nulls;
        }
        Ok(())
    }

    /// Sets a list level's `len + 1` offsets, starting at 0.
    ///
    /// # Errors
    /// As [`Builder::states`]; [`BatchError::Type`] unless the level is a variable-length list.
    pub fn offsets(
        &mut self,
        column: usize,
        level: usize,
        offsets: impl ExactSizeIterator<Item = u64>,
    ) -> Result<(), BatchError> {
        let (field, actual) = self.level(column, level)?;
        if !matches!(actual.shape, FieldTypeShape::ListFieldType(_)) {
            return Err(BatchError::Type(format!(
                "level {level} of the column {:?} is {}, which takes no offsets",
                field.name,
                type_name(actual)
            )));
        }
        self.check_buffer_len(field, level, "offsets_len", offsets.len(), |cells| {
            cells.checked_add(1)
        })?;
        let offsets = narrow_offsets(&field.name, offsets)?;
        self.set(column, level, Level::Lists(offsets));
        Ok(())
    }

    /// Sets the values of the innermost level, each in its type's width and in native order.
    ///
    /// # Errors
    /// As [`Builder::states`]; [`BatchError::Type`] for lists, text and bytes.
    pub fn fixed(&mut self, column: usize, level: usize, values: &[u8]) -> Result<(), BatchError> {
        let width = self.width(column, level)?;
        let (field, scalar) = self.scalar(column, level)?;
        self.check_buffer_len(field, level, "values_len", values.len(), |cells| {
            cells.checked_mul(width)
        })?;
        if !values.len().is_multiple_of(width) {
            return argument_error(format!(
                "values_len is {}, but the column {:?} needs a multiple of {width}",
                values.len(),
                field.name
            ));
        }
        let buffers = if scalar == ScalarType::Bool {
            if let Some(cell) = values.iter().position(|value| *value > 1) {
                let value = values.get(cell).copied().unwrap_or_default();
                return argument_error(format!(
                    "the column {:?} has the value {value} in cell {cell}: a BOOL is 0 or 1",
                    field.name
                ));
            }
            Level::Bits(values.iter().map(|value| *value == 1).collect())
        } else {
            Level::Fixed(Buffer::from(values))
        };
        self.set(column, level, buffers);
        Ok(())
    }

    /// Sets the offsets and data of a string or bytes level.
    ///
    /// # Errors
    /// As [`Builder::states`]; [`BatchError::Type`] for any other type.
    pub fn varlen(
        &mut self,
        column: usize,
        level: usize,
        offsets: impl ExactSizeIterator<Item = u64>,
        data: &[u8],
    ) -> Result<(), BatchError> {
        let (field, scalar) = self.scalar(column, level)?;
        let name = &field.name;
        if width(scalar).is_some() {
            return Err(BatchError::Type(format!(
                "the column {name:?} holds values of a fixed width; use the matching setter"
            )));
        }
        self.check_buffer_len(field, level, "offsets_len", offsets.len(), |cells| {
            cells.checked_add(1)
        })?;
        let offsets = narrow_offsets(name, offsets)?;
        let end = offsets.last().and_then(|end| usize::try_from(*end).ok());
        if end != Some(data.len()) {
            return argument_error(format!(
                "the offsets of the column {name:?} end at {}, and its data at {}",
                end.unwrap_or(0),
                data.len()
            ));
        }
        if scalar == ScalarType::String {
            let decoded = std::str::from_utf8(data);
            for (cell, (begin, end)) in offsets.iter().zip(offsets.iter().skip(1)).enumerate() {
                let (begin, end) = (usize::try_from(*begin), usize::try_from(*end));
                let valid = match (&decoded, begin, end) {
                    (Ok(text), Ok(begin), Ok(end)) => {
                        text.is_char_boundary(begin) && text.is_char_boundary(end)
                    }
                    (Err(_), Ok(begin), Ok(end)) => data
                        .get(begin..end)
                        .is_some_and(|value| std::str::from_utf8(value).is_ok()),
                    _ => false,
                };
                if !valid {
                    return argument_error(format!(
                        "the column {name:?} is not UTF-8 in cell {cell}"
                    ));
                }
            }
        }
        let data = Buffer::from(data);
        self.set(column, level, Level::Varlen(offsets, data));
        Ok(())
    }

    /// Builds the batch and resets the builder.
    ///
    /// # Errors
    /// [`BatchError::Argument`] if a buffer is missing or has the wrong length.
    pub fn finish(&mut self) -> Result<Batch, BatchError> {
        let mut columns = Vec::with_capacity(self.columns.len());
        for (field, column) in self.schema.fields.iter().zip(&self.columns) {
            let mut levels = column.levels.iter();
            let array = build(
                &field.field_type,
                self.rows,
                column.nulls.clone(),
                &mut levels,
            );
            columns.push(array.map_err(|reason| {
                BatchError::Argument(format!("the column {:?}: {}", field.name, reason.message()))
            })?);
        }
        self.columns = Self::blank(&self.schema);
        Ok(Batch::new(Arc::clone(&self.schema), self.rows, columns))
    }
}

/// Validates offsets and narrows them to Arrow's `i32`.
fn narrow_offsets(
    name: &str,
    offsets: impl ExactSizeIterator<Item = u64>,
) -> Result<ScalarBuffer<i32>, BatchError> {
    let mut ends = Vec::with_capacity(offsets.len());
    let mut last = 0;
    for (index, offset) in offsets.enumerate() {
        if index == 0 && offset != 0 {
            return argument_error(format!(
                "the offsets of the column {name:?} begin at {offset} instead of 0"
            ));
        }
        if offset < last {
            return argument_error(format!(
                "the offsets of the column {name:?} decrease from {last} to {offset}"
            ));
        }
        last = offset;
        match i32::try_from(offset) {
            Ok(offset) => ends.push(offset),
            Err(_) => {
                return argument_error(format!(
                    "the column {name:?} is too long for Arrow: an offset is {offset}"
                ))
            }
        }
    }
    if ends.is_empty() {
        return argument_error(format!(
            "the column {name:?} has no offsets: there is one more than there are cells"
        ));
    }
    Ok(ScalarBuffer::from(ends))
}

fn build<'a>(
    field_type: &FieldType,
    cells: usize,
    nulls: Option<NullBuffer>,
    levels: &mut impl Iterator<Item = &'a Level>,
) -> Result<ArrayRef, BatchError> {
    let level = levels.next().unwrap_or(&Level::Unset);
    let scalar = match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => scalar.scalar,
        FieldTypeShape::ListFieldType(list) => {
            let offsets = match level {
                Level::Lists(offsets) => {
                    check_offsets("offsets", offsets.clone(), cells.checked_add(1))?
                }
                _ => return argument_error("a level of lists has no offsets".to_owned()),
            };
            let count = offsets.last().and_then(|end| usize::try_from(*end).ok());
            let elements = build(&list.element, count.unwrap_or(0), None, levels)?;
            let offsets = OffsetBuffer::new(offsets);
            let array = ListArray::try_new(item(&list.element)?, offsets, elements, nulls);
            return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
        }
        FieldTypeShape::FixedListFieldType(list) => {
            let count = usize::try_from(list.length)
                .ok()
                .and_then(|length| cells.checked_mul(length));
            let Some(count) = count else {
                return argument_error("its fixed lists have too many elements".to_owned());
            };
            let elements = build(&list.element, count, None, levels)?;
            let size = length(list.length)?;
            let array = FixedSizeListArray::try_new(item(&list.element)?, size, elements, nulls);
            return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
        }
    };
    macro_rules! primitive {
        ($arrow:ty) => {
            Arc::new(primitive::<$arrow>(level, cells, nulls)?)
        };
    }
    Ok(match scalar {
        ScalarType::U8 => primitive!(UInt8Type),
        ScalarType::I8 => primitive!(Int8Type),
        ScalarType::U16 => primitive!(UInt16Type),
        ScalarType::I16 => primitive!(Int16Type),
        ScalarType::U32 => primitive!(UInt32Type),
        ScalarType::I32 => primitive!(Int32Type),
        ScalarType::U64 => primitive!(UInt64Type),
        ScalarType::I64 => primitive!(Int64Type),
        ScalarType::F32 => primitive!(Float32Type),
        ScalarType::F64 => primitive!(Float64Type),
        ScalarType::Duration => primitive!(DurationNanosecondType),
        ScalarType::Datetime => {
            let timestamps = primitive::<TimestampNanosecondType>(level, cells, nulls)?;
            Arc::new(timestamps.with_timezone(UTC))
        }
        ScalarType::Bool => match level {
            Level::Bits(bits) => {
                check_len("values", bits.len(), Some(cells))?;
                Arc::new(BooleanArray::new(bits.clone(), nulls))
            }
            _ => return no_values(cells),
        },
        ScalarType::String => {
            let (offsets, data) = varlen_buffers(level, cells)?;
            Arc::new(
                StringArray::try_new(offsets, data, nulls).map_err(|error| arrow_error(&error))?,
            )
        }
        ScalarType::Bytes => {
            let (offsets, data) = varlen_buffers(level, cells)?;
            Arc::new(
                BinaryArray::try_new(offsets, data, nulls).map_err(|error| arrow_error(&error))?,
            )
        }
    })
}

fn no_values<T>(cells: usize) -> Result<T, BatchError> {
    argument_error(format!("no values are set, but it has {cells} cells"))
}

fn check_len(label: &str, actual: usize, expected: Option<usize>) -> Result<(), BatchError> {
    match expected {
        Some(expected) if expected == actual => Ok(()),
        Some(expected) => {
            argument_error(format!("{actual} {label} are set, but it needs {expected}"))
        }
        None => argument_error("it is too long".to_owned()),
    }
}

fn check_offsets(
    label: &str,
    offsets: ScalarBuffer<i32>,
    expected: Option<usize>,
) -> Result<ScalarBuffer<i32>, BatchError> {
    check_len(label, offsets.len(), expected)?;
    Ok(offsets)
}

fn primitive<T: ArrowPrimitiveType>(
    level: &Level,
    cells: usize,
    nulls: Option<NullBuffer>,
) -> Result<PrimitiveArray<T>, BatchError> {
    let Level::Fixed(values) = level else {
        return no_values(cells);
    };
    let count = values.len().checked_div(std::mem::size_of::<T::Native>());
    check_len("values", count.unwrap_or(0), Some(cells))?;
    let values = ScalarBuffer::new(values.clone(), 0, cells);
    PrimitiveArray::try_new(values, nulls).map_err(|error| arrow_error(&error))
}

fn varlen_buffers(level: &Level, cells: usize) -> Result<(OffsetBuffer<i32>, Buffer), BatchError> {
    let Level::Varlen(offsets, data) = level else {
        return no_values(cells);
    };
    let offsets = check_offsets("offsets", offsets.clone(), cells.checked_add(1))?;
    Ok((OffsetBuffer::new(offsets), data.clone()))
}

fn arrow_error(error: &arrow_schema::ArrowError) -> BatchError {
    BatchError::Argument(error.to_string())
}
