//! Immutable batches, read by column and nesting level.
//!
//! Level 0 has one cell per row, and each nested list adds a level.

use std::sync::{Arc, OnceLock};

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, StructArray};
use arrow_buffer::{Buffer, OffsetBuffer};
use arrow_data::ArrayData;
use arrow_schema::{DataType, Field, Fields};
use bytes::Bytes;
use nervix_wire::types::{FieldTypeShape, RowField, RowSchema, ScalarType};

use crate::fields::{arrow_fields, levels, width, REDACTED};
use crate::{read, write, BatchError};

/// Immutable columns of equal length.
#[derive(Debug)]
pub struct Batch {
    schema: Arc<RowSchema>,
    rows: usize,
    columns: Vec<ArrayRef>,
    /// Whether sensitive columns hold no values, as in an event.
    redacted: bool,
    /// The stream that backs the columns, or their lazily computed encoding.
    stream: OnceLock<Bytes>,
}

/// Variable-length values: offsets and concatenated data.
#[derive(Debug, Clone)]
pub struct Varlen {
    offsets: OffsetBuffer<i32>,
    data: Buffer,
}

impl Varlen {
    /// Returns `len + 1` offsets, starting at 0.
    pub fn offsets(&self) -> impl ExactSizeIterator<Item = u64> + '_ {
        from_zero(&self.offsets)
    }

    pub fn data(&self) -> &[u8] {
        let offsets: &[i32] = &self.offsets;
        let begin = offsets.first().copied().unwrap_or(0);
        let end = offsets.last().copied().unwrap_or(0);
        let range = usize::try_from(begin).unwrap_or(0)..usize::try_from(end).unwrap_or(0);
        self.data.get(range).unwrap_or_default()
    }
}

fn from_zero(offsets: &[i32]) -> impl ExactSizeIterator<Item = u64> + '_ {
    let first = offsets.first().copied().unwrap_or(0);
    offsets
        .iter()
        .map(move |offset| u64::try_from(offset.saturating_sub(first)).unwrap_or(0))
}

impl Batch {
    /// Decodes an IPC stream, sharing its memory.
    ///
    /// # Errors
    /// [`BatchError::Stream`] if it violates P-3 or does not match `schema`.
    pub fn read(schema: Arc<RowSchema>, stream: Bytes) -> Result<Self, BatchError> {
        let (columns, rows) = read::columns(&schema.fields, &stream)?;
        Ok(Self {
            schema,
            rows,
            columns,
            redacted: false,
            stream: OnceLock::from(stream),
        })
    }

    /// The columns must match the schema.
    pub(crate) fn new(schema: Arc<RowSchema>, rows: usize, columns: Vec<ArrayRef>) -> Self {
        Self {
            schema,
            rows,
            columns,
            redacted: false,
            stream: OnceLock::new(),
        }
    }

    /// Like `new`, but sensitive columns contain placeholder nulls.
    pub(crate) fn new_redacted(
        schema: Arc<RowSchema>,
        rows: usize,
        columns: Vec<ArrayRef>,
    ) -> Self {
        let redacted = schema.fields.iter().any(|field| field.sensitive);
        Self {
            redacted,
            ..Self::new(schema, rows, columns)
        }
    }

    /// Copies and validates foreign columns, ignoring list item names and declared nullability.
    ///
    /// # Errors
    /// [`BatchError::Argument`] for the first invalid column.
    pub fn copy_from(
        schema: Arc<RowSchema>,
        rows: usize,
        columns: &[ArrayData],
    ) -> Result<Self, BatchError> {
        let fields = arrow_fields(&schema.fields)?;
        let (actual, expected) = (columns.len(), fields.len());
        if actual != expected {
            return Err(BatchError::Argument(format!(
                "expected {expected} columns, got {actual}"
            )));
        }
        for (field, column) in fields.iter().zip(columns) {
            let (name, expected) = (field.name(), field.data_type());
            let reason = if column.len() != rows {
                format!("expected {rows} rows, got {}", column.len())
            } else if !same_type(expected, column.data_type()) {
                format!("expected {expected}, got {}", column.data_type())
            } else {
                continue;
            };
            return Err(BatchError::Argument(format!(
                "the column {name:?}: {reason}"
            )));
        }
        let stream = write::stream(&fields, rows, columns)?;
        Self::read(schema, stream).map_err(|refusal| match refusal {
            BatchError::Stream(reason) => BatchError::Argument(reason),
            other => other,
        })
    }

    pub fn schema(&self) -> &Arc<RowSchema> {
        &self.schema
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the original IPC stream, or encodes the columns on first use.
    ///
    /// # Errors
    /// Fails if a column is redacted or too large.
    pub fn stream(&self) -> Result<&Bytes, BatchError> {
        if self.redacted {
            return Err(BatchError::Type(
                "a batch with redacted columns cannot be encoded as an IPC stream".to_owned(),
            ));
        }
        if let Some(stream) = self.stream.get() {
            return Ok(stream);
        }
        let columns: Vec<ArrayData> = self.columns.iter().map(|column| column.to_data()).collect();
        // Encode outside `get_or_init`, so that a fork cannot inherit a long-held lock.
        let stream = write::stream(&arrow_fields(&self.schema.fields)?, self.rows, &columns)?;
        Ok(self.stream.get_or_init(|| stream))
    }

    /// Returns whether the column's cells are redacted, as opposed to null.
    pub fn is_redacted(&self, column: usize) -> bool {
        let field = self.schema.fields.get(column);
        self.redacted && field.is_some_and(|field| field.sensitive)
    }

    /// Returns a zero-copy struct array. Redacted columns are all null and marked in metadata.
    ///
    /// # Errors
    /// Fails only if the columns do not match the schema, which the constructors prevent.
    pub fn to_arrow(&self) -> Result<StructArray, BatchError> {
        let fields = arrow_fields(&self.schema.fields)?;
        let mark_redacted = |(column, field): (usize, &Arc<Field>)| match self.is_redacted(column) {
            true => Arc::new(
                Field::new(field.name(), field.data_type().clone(), true)
                    .with_metadata([(REDACTED, "true")]),
            ),
            false => Arc::clone(field),
        };
        let fields: Fields = fields.iter().enumerate().map(mark_redacted).collect();
        StructArray::try_new_with_length(fields, self.columns.clone(), None, self.rows)
            .map_err(|error| BatchError::Type(error.to_string()))
    }

    fn find(&self, column: usize) -> Result<(&RowField, &ArrayRef), BatchError> {
        let actual = self.schema.fields.get(column).zip(self.columns.get(column));
        actual.ok_or_else(|| {
            let count = self.columns.len();
            BatchError::Argument(format!(
                "there is no column {column}: the batch has {count}"
            ))
        })
    }

    /// Returns a level's cells, trimmed to the range that the parent lists cover.
    fn level(&self, column: usize, level: usize) -> Result<(&RowField, ArrayRef), BatchError> {
        let (field, array) = self.find(column)?;
        let count = levels(&field.field_type).count();
        if level >= count {
            let name = &field.name;
            return Err(BatchError::Argument(format!(
                "there is no level {level}: the column {name:?} has {count}"
            )));
        }
        let mut array = Arc::clone(array);
        for _ in 0..level {
            array = match array.data_type() {
                DataType::List(_) => {
                    let list = array.as_list::<i32>();
                    let offsets = list.value_offsets();
                    let begin = offsets.first().copied().unwrap_or(0);
                    let end = offsets.last().copied().unwrap_or(0);
                    let begin = usize::try_from(begin).unwrap_or(0);
                    let end = usize::try_from(end).unwrap_or(0);
                    list.values().slice(begin, end.saturating_sub(begin))
                }
                DataType::FixedSizeList(..) => Arc::clone(array.as_fixed_size_list().values()),
                _ => break,
            };
        }
        Ok((field, array))
    }

    /// Returns the number of cells at a level.
    ///
    /// # Errors
    /// [`BatchError::Argument`] if the column or level is out of range.
    pub fn cells(&self, column: usize, level: usize) -> Result<usize, BatchError> {
        Ok(self.level(column, level)?.1.len())
    }

    /// Whether each row holds a value.
    ///
    /// # Errors
    /// As [`Batch::cells`].
    pub fn states(&self, column: usize) -> Result<impl Iterator<Item = bool> + '_, BatchError> {
        let (_, array) = self.find(column)?;
        Ok((0..self.rows).map(|row| array.is_valid(row)))
    }

    /// Returns a list level's `len + 1` offsets, starting at 0.
    ///
    /// # Errors
    /// As [`Batch::cells`]; [`BatchError::Type`] for a level without offsets.
    pub fn offsets(&self, column: usize, level: usize) -> Result<Vec<u64>, BatchError> {
        let (field, array) = self.level(column, level)?;
        match array.as_list_opt::<i32>() {
            Some(list) => Ok(from_zero(list.value_offsets()).collect()),
            None => Err(BatchError::Type(format!(
                "level {level} of the column {:?} has no offsets: it is not a VEC",
                field.name
            ))),
        }
    }

    /// The scalar type of a level, which is the innermost one.
    fn scalar(
        &self,
        column: usize,
        level: usize,
    ) -> Result<(&RowField, ArrayRef, ScalarType), BatchError> {
        let (field, array) = self.level(column, level)?;
        match levels(&field.field_type).nth(level).map(|ty| &ty.shape) {
            Some(FieldTypeShape::ScalarFieldType(scalar)) => Ok((field, array, scalar.scalar)),
            _ => Err(BatchError::Type(format!(
                "level {level} of the column {:?} holds lists: read its innermost level",
                field.name
            ))),
        }
    }

    /// How many bytes the values of the innermost level take.
    ///
    /// # Errors
    /// As [`Batch::cells`]; [`BatchError::Type`] for lists, text and bytes.
    pub fn fixed_len(&self, column: usize, level: usize) -> Result<usize, BatchError> {
        let (field, array, scalar) = self.scalar(column, level)?;
        let width = width(scalar).ok_or_else(|| {
            BatchError::Type(format!(
                "the column {:?} holds values of varying length; use the varlen accessor",
                field.name
            ))
        })?;
        Ok(array.len().saturating_mul(width))
    }

    /// Copies the innermost level's fixed-width values to `out`.
    ///
    /// # Errors
    /// As [`Batch::fixed_len`]; [`BatchError::Argument`] if `out` is not exactly that long.
    pub fn write_fixed(
        &self,
        column: usize,
        level: usize,
        out: &mut [u8],
    ) -> Result<(), BatchError> {
        let expected = self.fixed_len(column, level)?;
        let (field, array, scalar) = self.scalar(column, level)?;
        if out.len() != expected {
            return Err(BatchError::Argument(format!(
                "values_len is {}, but level {level} of the column {:?} needs {expected}",
                out.len(),
                field.name
            )));
        }
        if scalar == ScalarType::Bool {
            for (byte, value) in out.iter_mut().zip(array.as_boolean().values()) {
                *byte = u8::from(value);
            }
            return Ok(());
        }
        let data = array.to_data();
        let from = data.offset().saturating_mul(width(scalar).unwrap_or(0));
        let values = data
            .buffers()
            .first()
            .and_then(|buffer| buffer.get(from..from.saturating_add(expected)));
        match values {
            Some(values) => out.copy_from_slice(values),
            None => return Err(BatchError::Type("the column has too few values".to_owned())),
        }
        Ok(())
    }

    /// The text or bytes of the innermost level.
    ///
    /// # Errors
    /// As [`Batch::cells`]; [`BatchError::Type`] for any other type.
    pub fn varlen(&self, column: usize, level: usize) -> Result<Varlen, BatchError> {
        let (field, array, scalar) = self.scalar(column, level)?;
        match scalar {
            ScalarType::String => {
                let array = array.as_string::<i32>();
                Ok(Varlen {
                    offsets: array.offsets().clone(),
                    data: array.values().clone(),
                })
            }
            ScalarType::Bytes => {
                let array = array.as_binary::<i32>();
                Ok(Varlen {
                    offsets: array.offsets().clone(),
                    data: array.values().clone(),
                })
            }
            _ => Err(BatchError::Type(format!(
                "the column {:?} holds values of a fixed width; use the fixed accessor",
                field.name
            ))),
        }
    }
}

/// Compares types, ignoring list item names, nullability and metadata.
pub(crate) fn same_type(left: &DataType, right: &DataType) -> bool {
    match (left, right) {
        (DataType::List(left), DataType::List(right)) => {
            same_type(left.data_type(), right.data_type())
        }
        (DataType::FixedSizeList(left, size), DataType::FixedSizeList(right, length)) => {
            size == length && same_type(left.data_type(), right.data_type())
        }
        (left, right) => left == right,
    }
}
