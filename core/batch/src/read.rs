//! Validating, zero-copy decoding of an IPC stream with exactly one record batch (EC-3).
//!
//! Arrow's own reader trusts some lengths and offsets, so it is unsuitable for a peer's data. Only
//! misaligned buffers, and string columns with invalid UTF-8 under a null, are copied.

use std::sync::Arc;

use arrow_array::types::{
    ArrowPrimitiveType, DurationNanosecondType, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, Int8Type, TimestampNanosecondType, UInt16Type, UInt32Type, UInt64Type, UInt8Type,
};
use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, FixedSizeListArray, ListArray, PrimitiveArray,
    StringArray,
};
use arrow_buffer::{
    ArrowNativeType, BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer,
};
use arrow_ipc::{
    root_as_message, Buffer as IpcBuffer, Endianness, Field as IpcField, FieldNode, Message,
    MessageHeader, MetadataVersion, Precision, RecordBatch as IpcBatch, Schema as IpcSchema,
    TimeUnit, Type,
};
use bytes::Bytes;
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, ScalarType};

use crate::fields::{item, length, type_name, UTC};
use crate::BatchError;

fn refuse<T>(reason: impl Into<String>) -> Result<T, BatchError> {
    Err(BatchError::Stream(reason.into()))
}

/// The columns of a stream that has exactly these fields, and its number of rows.
pub(crate) fn columns(
    fields: &[RowField],
    stream: &Bytes,
) -> Result<(Vec<ArrayRef>, usize), BatchError> {
    let (schema, rest) = message(stream)?;
    let Some(schema) = schema else {
        return refuse("the stream ends before its schema");
    };
    let schema = root(&schema)?;
    let Some(actual) = schema.header_as_schema() else {
        return refuse("the stream does not begin with a schema");
    };
    if schema.bodyLength() != 0 {
        return refuse("the schema has a body");
    }
    check_schema(fields, &actual)?;
    let (metadata, rest) = message(rest)?;
    let Some(metadata) = metadata else {
        return refuse("the stream holds no record batch");
    };
    let batch = root(&metadata)?;
    let Some(header) = batch.header_as_record_batch() else {
        return refuse("a record batch does not follow the schema");
    };
    let body = usize::try_from(batch.bodyLength())
        .ok()
        .and_then(|length| rest.split_at_checked(length));
    let Some((body, rest)) = body else {
        return refuse("the record batch reaches past the end of the stream");
    };
    match message(rest)? {
        (None, []) => {}
        (None, _) => return refuse("bytes follow the end of the stream"),
        (Some(_), _) => return refuse("the stream holds more than one record batch"),
    }
    read(fields, &header, Buffer::from(stream.slice_ref(body)))
}

/// Splits off a message's metadata into an aligned buffer. Returns `None` at the end marker.
fn message(stream: &[u8]) -> Result<(Option<Buffer>, &[u8]), BatchError> {
    let truncated =
        || BatchError::Stream("the stream ends before its end-of-stream marker".to_owned());
    let (marker, rest) = stream.split_first_chunk::<4>().ok_or_else(truncated)?;
    if *marker != [0xff; 4] {
        return refuse("a message does not begin with the continuation marker");
    }
    let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
    let Ok(length) = usize::try_from(i32::from_le_bytes(*length)) else {
        return refuse("a message has a negative length");
    };
    if length == 0 {
        return Ok((None, rest));
    }
    let (metadata, rest) = rest.split_at_checked(length).ok_or_else(truncated)?;
    Ok((Some(Buffer::from(metadata)), rest))
}

fn root(metadata: &Buffer) -> Result<Message<'_>, BatchError> {
    let Ok(message) = root_as_message(metadata) else {
        return refuse("the metadata of a message is malformed");
    };
    if !matches!(message.version(), MetadataVersion::V4 | MetadataVersion::V5) {
        return refuse("a message has an unsupported metadata version");
    }
    if !matches!(
        message.header_type(),
        MessageHeader::Schema | MessageHeader::RecordBatch
    ) {
        return refuse("the stream holds a message that is neither a schema nor a record batch");
    }
    Ok(message)
}

fn check_schema(fields: &[RowField], schema: &IpcSchema<'_>) -> Result<(), BatchError> {
    if schema.endianness() != Endianness::Little {
        return refuse("the stream is not little-endian");
    }
    if schema.custom_metadata().is_some_and(|all| !all.is_empty()) {
        return refuse("the schema carries metadata");
    }
    let actual = schema.fields().unwrap_or_default();
    if actual.len() != fields.len() {
        let (actual, expected) = (actual.len(), fields.len());
        return refuse(format!(
            "the stream has {actual} fields, expected {expected}"
        ));
    }
    for (expected, actual) in fields.iter().zip(actual) {
        let name = &expected.name;
        check_field(name, expected.nullable, &expected.field_type, &actual)
            .map_err(|reason| BatchError::Stream(format!("the field {name:?}: {reason}")))?;
    }
    Ok(())
}

fn check_field(
    name: &str,
    nullable: bool,
    expected: &FieldType,
    actual: &IpcField<'_>,
) -> Result<(), String> {
    if actual.name().unwrap_or_default() != name {
        let actual = actual.name().unwrap_or_default();
        return Err(format!("it is named {actual:?}"));
    }
    if actual.nullable() != nullable {
        let not = if nullable { "not " } else { "" };
        return Err(format!("it is {not}nullable"));
    }
    if actual.dictionary().is_some() {
        return Err("it is encoded with a dictionary".to_owned());
    }
    if actual.custom_metadata().is_some_and(|all| !all.is_empty()) {
        return Err("it carries metadata".to_owned());
    }
    let other = || format!("it is not {}", type_name(expected));
    let require = |condition: bool| if condition { Ok(()) } else { Err(other()) };
    let mut children = actual.children().unwrap_or_default().iter();
    let child = children.next();
    if children.next().is_some() {
        return Err(other());
    }
    let scalar = match (&expected.shape, child) {
        (FieldTypeShape::ScalarFieldType(scalar), None) => scalar.scalar,
        (FieldTypeShape::FixedListFieldType(list), Some(child)) => {
            let size = actual.type_as_fixed_size_list().map(|list| list.listSize());
            require(size.is_some_and(|size| u32::try_from(size) == Ok(list.length)))?;
            return check_field("item", false, &list.element, &child);
        }
        (FieldTypeShape::ListFieldType(list), Some(child)) => {
            require(actual.type_type() == Type::List)?;
            return check_field("item", false, &list.element, &child);
        }
        _ => return Err(other()),
    };
    let int = |width, signed| {
        let actual = actual.type_as_int();
        actual.is_some_and(|int| int.bitWidth() == width && int.is_signed() == signed)
    };
    let float = |expected| {
        let actual = actual.type_as_floating_point();
        actual.is_some_and(|float| float.precision() == expected)
    };
    require(match scalar {
        ScalarType::U8 => int(8, false),
        ScalarType::I8 => int(8, true),
        ScalarType::U16 => int(16, false),
        ScalarType::I16 => int(16, true),
        ScalarType::U32 => int(32, false),
        ScalarType::I32 => int(32, true),
        ScalarType::U64 => int(64, false),
        ScalarType::I64 => int(64, true),
        ScalarType::F32 => float(Precision::SINGLE),
        ScalarType::F64 => float(Precision::DOUBLE),
        ScalarType::Bool => actual.type_type() == Type::Bool,
        ScalarType::String => actual.type_type() == Type::Utf8,
        ScalarType::Bytes => actual.type_type() == Type::Binary,
        ScalarType::Duration => actual
            .type_as_duration()
            .is_some_and(|duration| duration.unit() == TimeUnit::NANOSECOND),
        ScalarType::Datetime => actual.type_as_timestamp().is_some_and(|timestamp| {
            timestamp.unit() == TimeUnit::NANOSECOND && timestamp.timezone() == Some(UTC)
        }),
    })
}

fn read(
    fields: &[RowField],
    batch: &IpcBatch<'_>,
    body: Buffer,
) -> Result<(Vec<ArrayRef>, usize), BatchError> {
    if batch.compression().is_some() {
        return refuse("the record batch is compressed");
    }
    if batch
        .variadicBufferCounts()
        .is_some_and(|counts| !counts.is_empty())
    {
        return refuse("the record batch holds views");
    }
    let rows = count(batch.length())?;
    let mut reader = Reader {
        nodes: batch.nodes().into_iter().flatten(),
        buffers: batch.buffers().into_iter().flatten(),
        body,
    };
    let mut columns = Vec::with_capacity(fields.len());
    for field in fields {
        let column = reader.array(&field.field_type, field.nullable, None);
        let column = column
            .and_then(|column| match column.len() == rows {
                true => Ok(column),
                false => refuse("it has a different number of rows than the batch"),
            })
            .map_err(|reason| {
                BatchError::Stream(format!("the column {:?}: {}", field.name, reason.message()))
            })?;
        columns.push(column);
    }
    if reader.nodes.next().is_some() || reader.buffers.next().is_some() {
        return refuse("the record batch holds more than its columns");
    }
    Ok((columns, rows))
}

fn count(length: i64) -> Result<usize, BatchError> {
    match u32::try_from(length).map(usize::try_from) {
        Ok(Ok(length)) => Ok(length),
        _ => refuse("a number of rows or elements is out of range"),
    }
}

/// The validity and layout of the enclosing list level.
struct Parent<'a> {
    parent: Option<&'a Parent<'a>>,
    nulls: Option<&'a NullBuffer>,
    layout: Layout<'a>,
}

enum Layout<'a> {
    Fixed { size: usize, lists: usize },
    Offsets(&'a OffsetBuffer<i32>),
}

impl Parent<'_> {
    /// Marks the elements that belong to a non-null list. The others are padding.
    fn reachable(&self, cells: usize) -> Vec<bool> {
        let lists = match self.layout {
            Layout::Fixed { lists, .. } => lists,
            Layout::Offsets(offsets) => offsets.len().saturating_sub(1),
        };
        let parent = self.parent.map(|parent| parent.reachable(lists));
        let mut reachable = vec![false; cells];
        for list in 0..lists {
            let present = parent
                .as_ref()
                .is_none_or(|parent| parent.get(list).copied().unwrap_or(false))
                && self.nulls.is_none_or(|nulls| nulls.is_valid(list));
            if !present {
                continue;
            }
            let range = match self.layout {
                Layout::Fixed { size, .. } => {
                    let first = list.saturating_mul(size);
                    first..first.saturating_add(size)
                }
                Layout::Offsets(offsets) => bounds(offsets, list),
            };
            if let Some(elements) = reachable.get_mut(range) {
                elements.fill(true);
            }
        }
        reachable
    }

    /// The row that an element belongs to.
    fn row(&self, element: usize) -> usize {
        let list = match self.layout {
            Layout::Fixed { size, .. } => element.checked_div(size).unwrap_or(0),
            Layout::Offsets(offsets) => offsets
                .partition_point(|end| usize::try_from(*end).is_ok_and(|end| end <= element))
                .saturating_sub(1),
        };
        self.parent.map_or(list, |parent| parent.row(list))
    }
}

/// The range of cell `index`. The offsets must already be validated.
fn bounds(offsets: &[i32], index: usize) -> std::ops::Range<usize> {
    let read_offset = |index: usize| {
        let offset = offsets.get(index).copied().unwrap_or(0);
        usize::try_from(offset).unwrap_or(0)
    };
    read_offset(index)..read_offset(index.saturating_add(1))
}

/// Reads columns off a record batch, in the order of its fields.
struct Reader<N, B> {
    nodes: N,
    buffers: B,
    body: Buffer,
}

impl<'a, N, B> Reader<N, B>
where
    N: Iterator<Item = &'a FieldNode>,
    B: Iterator<Item = &'a IpcBuffer>,
{
    fn buffer(&mut self) -> Result<Buffer, BatchError> {
        let Some(buffer) = self.buffers.next() else {
            return refuse("a buffer is missing");
        };
        let span = usize::try_from(buffer.offset())
            .ok()
            .zip(usize::try_from(buffer.length()).ok());
        match span {
            Some((offset, length))
                if offset
                    .checked_add(length)
                    .is_some_and(|end| end <= self.body.len()) =>
            {
                Ok(self.body.slice_with_length(offset, length))
            }
            _ => refuse("a buffer lies outside of the record batch"),
        }
    }

    /// The next buffer as `count` values.
    fn values<T: ArrowNativeType>(&mut self, count: usize) -> Result<ScalarBuffer<T>, BatchError> {
        let buffer = self.buffer()?;
        let length = count.checked_mul(std::mem::size_of::<T>());
        let Some(length) = length.filter(|length| *length <= buffer.len()) else {
            return refuse("a buffer is too short for its values");
        };
        let buffer = buffer.slice_with_length(0, length);
        let buffer = match buffer.as_ptr().align_offset(std::mem::align_of::<T>()) {
            0 => buffer,
            _ => Buffer::from(buffer.as_slice()),
        };
        Ok(ScalarBuffer::new(buffer, 0, count))
    }

    fn bits(buffer: Buffer, count: usize) -> Result<BooleanBuffer, BatchError> {
        if buffer.len() < count.div_ceil(8) {
            return refuse("a buffer is too short for its values");
        }
        Ok(BooleanBuffer::new(buffer, 0, count))
    }

    /// Reads and validates the offsets of `count` cells. Also returns the last offset.
    fn offsets(&mut self, count: usize) -> Result<(OffsetBuffer<i32>, usize), BatchError> {
        if count == 0 {
            // Writers may omit the single offset of an empty array.
            self.buffer()?;
            return Ok((OffsetBuffer::new_empty(), 0));
        }
        let Some(len) = count.checked_add(1) else {
            return refuse("it is too long");
        };
        let offsets: ScalarBuffer<i32> = self.values(len)?;
        let first_is_valid = offsets.first().is_some_and(|first| *first >= 0);
        let is_ascending = offsets
            .iter()
            .zip(offsets.iter().skip(1))
            .fold(first_is_valid, |so_far, (previous, next)| {
                so_far & (previous <= next)
            });
        let last = offsets.last().and_then(|last| usize::try_from(*last).ok());
        match last {
            Some(last) if is_ascending => Ok((OffsetBuffer::new(offsets), last)),
            _ => refuse("its offsets do not ascend"),
        }
    }

    /// Reads a validity bitmap. Nulls are allowed only in nullable fields and in list padding.
    fn nulls(
        &mut self,
        node: &FieldNode,
        cells: usize,
        nullable: bool,
        parent: Option<&Parent<'_>>,
    ) -> Result<Option<NullBuffer>, BatchError> {
        let buffer = self.buffer()?;
        let declared = count(node.null_count())?;
        let nulls = match buffer.is_empty() {
            true => None,
            false => Some(NullBuffer::new(Self::bits(buffer, cells)?)),
        };
        let actual = nulls.as_ref().map_or(0, NullBuffer::null_count);
        if actual != declared {
            return refuse(format!(
                "{actual} cells are null, but {declared} are declared"
            ));
        }
        let Some(nulls) = nulls.filter(|_| actual > 0) else {
            return Ok(None);
        };
        if nullable {
            return Ok(Some(nulls));
        }
        let reachable = parent.map(|parent| parent.reachable(cells));
        let first_invalid = nulls.iter().enumerate().position(|(cell, valid)| {
            !valid
                && reachable
                    .as_ref()
                    .is_none_or(|reachable| reachable.get(cell).copied().unwrap_or(true))
        });
        match (first_invalid, parent) {
            (None, _) => Ok(None),
            (Some(row), None) => refuse(format!("it is required, but null in row {row}")),
            (Some(cell), Some(parent)) => {
                let row = parent.row(cell);
                refuse(format!("an element of the list in row {row} is null"))
            }
        }
    }

    fn primitive<T: ArrowPrimitiveType>(
        &mut self,
        cells: usize,
        nulls: Option<NullBuffer>,
    ) -> Result<PrimitiveArray<T>, BatchError> {
        PrimitiveArray::try_new(self.values(cells)?, nulls).map_err(|error| arrow_error(&error))
    }

    fn array(
        &mut self,
        field_type: &FieldType,
        nullable: bool,
        parent: Option<&Parent<'_>>,
    ) -> Result<ArrayRef, BatchError> {
        let Some(node) = self.nodes.next() else {
            return refuse("a column or a level of it is missing");
        };
        let cells = count(node.length())?;
        let nulls = self.nulls(node, cells, nullable, parent)?;
        let scalar = match &field_type.shape {
            FieldTypeShape::ScalarFieldType(scalar) => scalar.scalar,
            FieldTypeShape::ListFieldType(list) => {
                let (offsets, last) = self.offsets(cells)?;
                let level = Parent {
                    parent,
                    nulls: nulls.as_ref(),
                    layout: Layout::Offsets(&offsets),
                };
                let elements = self.array(&list.element, false, Some(&level))?;
                if last > elements.len() {
                    return refuse("a list reaches past its elements");
                }
                let array = ListArray::try_new(item(&list.element)?, offsets, elements, nulls);
                return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
            }
            FieldTypeShape::FixedListFieldType(list) => {
                let size = usize::try_from(list.length).unwrap_or(usize::MAX);
                let level = Parent {
                    parent,
                    nulls: nulls.as_ref(),
                    layout: Layout::Fixed { size, lists: cells },
                };
                let elements = self.array(&list.element, false, Some(&level))?;
                if cells.checked_mul(size) != Some(elements.len()) {
                    return refuse("it has a different number of elements than its fixed lists");
                }
                let array = FixedSizeListArray::try_new(
                    item(&list.element)?,
                    length(list.length)?,
                    elements,
                    nulls,
                );
                return Ok(Arc::new(array.map_err(|error| arrow_error(&error))?));
            }
        };
        Ok(match scalar {
            ScalarType::U8 => Arc::new(self.primitive::<UInt8Type>(cells, nulls)?),
            ScalarType::I8 => Arc::new(self.primitive::<Int8Type>(cells, nulls)?),
            ScalarType::U16 => Arc::new(self.primitive::<UInt16Type>(cells, nulls)?),
            ScalarType::I16 => Arc::new(self.primitive::<Int16Type>(cells, nulls)?),
            ScalarType::U32 => Arc::new(self.primitive::<UInt32Type>(cells, nulls)?),
            ScalarType::I32 => Arc::new(self.primitive::<Int32Type>(cells, nulls)?),
            ScalarType::U64 => Arc::new(self.primitive::<UInt64Type>(cells, nulls)?),
            ScalarType::I64 => Arc::new(self.primitive::<Int64Type>(cells, nulls)?),
            ScalarType::F32 => Arc::new(self.primitive::<Float32Type>(cells, nulls)?),
            ScalarType::F64 => Arc::new(self.primitive::<Float64Type>(cells, nulls)?),
            ScalarType::Duration => {
                Arc::new(self.primitive::<DurationNanosecondType>(cells, nulls)?)
            }
            ScalarType::Datetime => {
                let timestamps = self.primitive::<TimestampNanosecondType>(cells, nulls)?;
                Arc::new(timestamps.with_timezone(UTC))
            }
            ScalarType::Bool => {
                let buffer = self.buffer()?;
                Arc::new(BooleanArray::new(Self::bits(buffer, cells)?, nulls))
            }
            ScalarType::String => {
                let (offsets, data) = self.varlen_buffers(cells)?;
                Arc::new(text(offsets, data, nulls, parent)?)
            }
            ScalarType::Bytes => {
                let (offsets, data) = self.varlen_buffers(cells)?;
                let array = BinaryArray::try_new(offsets, data, nulls);
                Arc::new(array.map_err(|error| arrow_error(&error))?)
            }
        })
    }

    fn varlen_buffers(&mut self, cells: usize) -> Result<(OffsetBuffer<i32>, Buffer), BatchError> {
        let (offsets, last) = self.offsets(cells)?;
        let data = self.buffer()?;
        if last > data.len() {
            return refuse("a value reaches past its buffer");
        }
        Ok((offsets, data.slice_with_length(0, last)))
    }
}

/// Builds a string array. Invalid UTF-8 under a null is zeroed in a copy instead of rejected.
fn text(
    offsets: OffsetBuffer<i32>,
    data: Buffer,
    nulls: Option<NullBuffer>,
    parent: Option<&Parent<'_>>,
) -> Result<StringArray, BatchError> {
    if let Ok(array) = StringArray::try_new(offsets.clone(), data.clone(), nulls.clone()) {
        return Ok(array);
    }
    let cells = offsets.len().saturating_sub(1);
    let reachable = parent.map(|parent| parent.reachable(cells));
    let mut blanked = vec![0; data.len()];
    for cell in 0..cells {
        let present = reachable
            .as_ref()
            .is_none_or(|reachable| reachable.get(cell).copied().unwrap_or(true))
            && nulls.as_ref().is_none_or(|nulls| nulls.is_valid(cell));
        if !present {
            continue;
        }
        let range = bounds(&offsets, cell);
        let value = data.get(range.clone()).unwrap_or_default();
        if std::str::from_utf8(value).is_err() {
            return refuse(format!("value {cell} is not UTF-8"));
        }
        if let Some(target) = blanked.get_mut(range) {
            target.copy_from_slice(value);
        }
    }
    StringArray::try_new(offsets, Buffer::from_vec(blanked), nulls)
        .map_err(|error| arrow_error(&error))
}

fn arrow_error(error: &arrow_schema::ArrowError) -> BatchError {
    BatchError::Stream(error.to_string())
}
