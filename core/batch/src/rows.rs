//! Converts subscription rows to columns. Null slots are zero or empty.

use std::sync::Arc;

use arrow_array::types::{
    BinaryType, ByteArrayType, DurationNanosecondType, Float32Type, Float64Type, Int16Type,
    Int32Type, Int64Type, Int8Type, TimestampNanosecondType, UInt16Type, UInt32Type, UInt64Type,
    UInt8Type, Utf8Type,
};
use arrow_array::{
    new_empty_array, new_null_array, ArrayRef, BooleanArray, FixedSizeListArray, GenericByteArray,
    ListArray, PrimitiveArray,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{ArrowError, DataType};
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, RowSchema, ScalarType};
use nervix_wire::{Cells, CheckedRows, Part};

use crate::fields::{data_type, item, length, UTC};
use crate::{Batch, BatchError};

/// Limits the placeholders in all columns together: a null fixed-size list is tiny in a frame, but
/// fully allocated in Arrow.
const MAX_PADDING_ELEMENTS: usize = 1 << 23;

impl Batch {
    /// A batch without rows.
    ///
    /// # Errors
    /// [`BatchError::Type`] for a field that Arrow cannot represent.
    pub fn empty(schema: Arc<RowSchema>) -> Result<Self, BatchError> {
        let column = |field: &RowField| Ok(new_empty_array(&data_type(&field.field_type)?));
        let columns: Result<_, BatchError> = schema.fields.iter().map(column).collect();
        let columns = columns?;
        Ok(Self::new_redacted(schema, 0, columns))
    }

    /// Converts an event's rows, or its branch key as one row. Sensitive columns are redacted.
    ///
    /// # Errors
    /// [`BatchError::Argument`] if there is no key; [`BatchError::Type`] if the rows are too large.
    pub fn from_rows(rows: &CheckedRows, part: Part) -> Result<Self, BatchError> {
        match (part, &rows.schema().branch) {
            (Part::Rows, _) => Self::from_events(&[rows]),
            (Part::BranchKey, Some(branch)) if rows.has_key() => {
                let fields = branch.fields.clone();
                let schema = RowSchema {
                    fields,
                    branch: None,
                };
                Self::gather(Arc::new(schema), 1, &[rows], part)
            }
            _ => Err(BatchError::Argument(
                "the event has no branch key: its relay is not branched".to_owned(),
            )),
        }
    }

    /// Concatenates events, which must share a schema.
    ///
    /// # Errors
    /// As [`Batch::from_rows`]. Also fails if `events` is empty.
    pub fn from_events(events: &[&CheckedRows]) -> Result<Self, BatchError> {
        let first = events
            .first()
            .ok_or_else(|| BatchError::Argument("there is no event".to_owned()))?;
        let count = events.iter().map(|rows| rows.row_count()).sum();
        Self::gather(Arc::clone(first.schema()), count, events, Part::Rows)
    }

    fn gather(
        schema: Arc<RowSchema>,
        count: usize,
        events: &[&CheckedRows],
        part: Part,
    ) -> Result<Self, BatchError> {
        let mut padding = 0;
        let column = |(index, field): (usize, &RowField)| {
            let cells = events.iter().filter_map(|rows| rows.cells(part, index));
            let result = column_array(field, &cells.collect::<Vec<_>>(), count, &mut padding);
            result.map_err(|reason| {
                BatchError::Type(format!("the column {:?}: {}", field.name, reason.message()))
            })
        };
        let columns: Result<Vec<_>, _> = schema.fields.iter().enumerate().map(column).collect();
        let columns = columns?;
        Ok(Self::new_redacted(schema, count, columns))
    }
}

fn arrow_error(error: &ArrowError) -> BatchError {
    BatchError::Type(format!("it does not fit Arrow: {error}"))
}

/// Converts the cells of a column, and adds the elements of its null lists to `padding`.
fn column_array(
    field: &RowField,
    parts: &[Cells<'_>],
    count: usize,
    padding: &mut usize,
) -> Result<ArrayRef, BatchError> {
    let kind = data_type(&field.field_type)?;
    if matches!(kind, DataType::FixedSizeList(..)) {
        let present = parts.iter().flat_map(Cells::present).filter(|valid| *valid);
        let nulls = if field.sensitive {
            count
        } else {
            count.saturating_sub(present.count())
        };
        *padding = padding.saturating_add(nulls.saturating_mul(fixed_elements(&kind)));
    }
    if *padding > MAX_PADDING_ELEMENTS {
        return Err(BatchError::Type(format!(
            "null lists would take more than {MAX_PADDING_ELEMENTS} elements"
        )));
    }
    match field.sensitive {
        true => Ok(new_null_array(&kind, count)),
        false => array(&field.field_type, parts, field.nullable),
    }
}

/// The number of innermost elements in one value.
fn fixed_elements(kind: &DataType) -> usize {
    match kind {
        DataType::FixedSizeList(item, length) => {
            let length = usize::try_from(*length).unwrap_or(usize::MAX);
            length.saturating_mul(fixed_elements(item.data_type()).max(1))
        }
        _ => 1,
    }
}

/// Concatenates cells of one type. List elements are never null.
fn array(
    field_type: &FieldType,
    parts: &[Cells<'_>],
    nullable: bool,
) -> Result<ArrayRef, BatchError> {
    let count = parts.iter().map(Cells::len).sum();
    let present = || parts.iter().flat_map(Cells::present);
    let nulls =
        (nullable && !present().all(|valid| valid)).then(|| NullBuffer::from_iter(present()));
    macro_rules! primitive {
        ($native:ty, $arrow:ty) => {{
            let mut values = Vec::with_capacity(count);
            for part in parts {
                values.extend(part.fixed().map(<$native>::from_le_bytes));
            }
            PrimitiveArray::<$arrow>::new(values.into(), nulls)
        }};
    }
    let scalar = match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => scalar.scalar,
        FieldTypeShape::FixedListFieldType(list) => {
            let size = usize::try_from(list.length).unwrap_or(usize::MAX);
            let elements: Vec<_> = parts.iter().map(|part| part.elements(size)).collect();
            let elements = array(&list.element, &elements, false)?;
            let (item, length) = (item(&list.element)?, length(list.length)?);
            let array = FixedSizeListArray::try_new(item, length, elements, nulls);
            return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
        }
        FieldTypeShape::ListFieldType(list) => {
            let ends = end_offsets(count, parts.iter().flat_map(Cells::lengths))?;
            let elements: Vec<_> = parts.iter().map(|part| part.elements(0)).collect();
            let elements = array(&list.element, &elements, false)?;
            let array = ListArray::try_new(item(&list.element)?, ends, elements, nulls);
            return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
        }
    };
    Ok(match scalar {
        ScalarType::U8 => Arc::new(primitive!(u8, UInt8Type)),
        ScalarType::I8 => Arc::new(primitive!(i8, Int8Type)),
        ScalarType::U16 => Arc::new(primitive!(u16, UInt16Type)),
        ScalarType::I16 => Arc::new(primitive!(i16, Int16Type)),
        ScalarType::U32 => Arc::new(primitive!(u32, UInt32Type)),
        ScalarType::I32 => Arc::new(primitive!(i32, Int32Type)),
        ScalarType::U64 => Arc::new(primitive!(u64, UInt64Type)),
        ScalarType::I64 => Arc::new(primitive!(i64, Int64Type)),
        ScalarType::F32 => Arc::new(primitive!(f32, Float32Type)),
        ScalarType::F64 => Arc::new(primitive!(f64, Float64Type)),
        ScalarType::Duration => Arc::new(primitive!(i64, DurationNanosecondType)),
        ScalarType::Datetime => {
            Arc::new(primitive!(i64, TimestampNanosecondType).with_timezone(UTC))
        }
        ScalarType::Bool => {
            let values = parts
                .iter()
                .flat_map(|part| part.fixed().map(|byte| byte != [0]));
            Arc::new(BooleanArray::new(BooleanBuffer::from_iter(values), nulls))
        }
        ScalarType::String => Arc::new(varlen_array::<Utf8Type>(parts, nulls)?),
        ScalarType::Bytes => Arc::new(varlen_array::<BinaryType>(parts, nulls)?),
    })
}

fn varlen_array<T: ByteArrayType<Offset = i32>>(
    parts: &[Cells<'_>],
    nulls: Option<NullBuffer>,
) -> Result<GenericByteArray<T>, BatchError> {
    let count = parts.iter().map(Cells::len).sum();
    let ends = end_offsets(count, parts.iter().flat_map(Cells::lengths))?;
    let mut data = Vec::with_capacity(usize::try_from(ends.last()).unwrap_or(0));
    for value in parts.iter().flat_map(Cells::byte_slices) {
        data.extend_from_slice(value);
    }
    GenericByteArray::try_new(ends, Buffer::from_vec(data), nulls)
        .map_err(|error| arrow_error(&error))
}

/// Converts lengths to offsets.
fn end_offsets(
    count: usize,
    lengths: impl Iterator<Item = usize>,
) -> Result<OffsetBuffer<i32>, BatchError> {
    let mut ends = Vec::with_capacity(count.saturating_add(1));
    ends.push(0);
    let mut end = 0_usize;
    for length in lengths {
        end = end.saturating_add(length);
        let end = i32::try_from(end);
        ends.push(end.map_err(|_| BatchError::Type("it is too long for Arrow".to_owned()))?);
    }
    Ok(OffsetBuffer::new(ScalarBuffer::from(ends)))
}
