//! Encodes columns, which may be slices, as a canonical IPC stream (P-3).
//!
//! The stream has one uncompressed record batch and no custom metadata. Buffers are padded to 64
//! bytes, and validity bitmaps are omitted when there are no nulls.

use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow_data::ArrayData;
use arrow_ipc::convert::IpcSchemaEncoder;
use arrow_ipc::{
    Buffer as IpcBuffer, FieldNode, MessageBuilder, MessageHeader, MetadataVersion,
    RecordBatchBuilder,
};
use arrow_schema::{DataType, Fields, Schema};
use bytes::Bytes;
use flatbuffers::FlatBufferBuilder;
use nervix_wire::buffers;

use crate::BatchError;

/// The marker that precedes every message.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// Buffers and messages begin at multiples of this.
const ALIGNMENT: usize = 64;

pub(crate) fn stream(
    fields: &Fields,
    rows: usize,
    columns: &[ArrayData],
) -> Result<Bytes, BatchError> {
    let mut encoder = BatchEncoder::default();
    for (field, column) in fields.iter().zip(columns) {
        let result = encoder.push_array(column);
        result.map_err(|reason| {
            BatchError::Argument(format!("the column {:?}: {reason}", field.name()))
        })?;
    }
    let schema = schema_message(fields);
    let batch = encoder.message(rows)?;
    let mut out = buffers::with_capacity(
        encoder
            .body_len
            .saturating_add(schema.len())
            .saturating_add(batch.len())
            .saturating_add(4 * ALIGNMENT),
    );
    put_metadata(&mut out, &schema)?;
    put_metadata(&mut out, &batch)?;
    for piece in &encoder.buffers {
        out.extend_from_slice(piece);
        out.resize(out.len().next_multiple_of(ALIGNMENT), 0);
    }
    out.extend_from_slice(&CONTINUATION);
    out.extend_from_slice(&[0; 4]);
    Ok(buffers::share(out))
}

/// Writes a message's prefix and metadata, padded to the alignment.
fn put_metadata(out: &mut Vec<u8>, metadata: &[u8]) -> Result<(), BatchError> {
    let begin = out.len().saturating_add(8);
    let end = begin
        .saturating_add(metadata.len())
        .next_multiple_of(ALIGNMENT);
    let length = i32::try_from(end.saturating_sub(begin)).map_err(|_| too_long())?;
    out.extend_from_slice(&CONTINUATION);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(metadata);
    out.resize(end, 0);
    Ok(())
}

fn too_long() -> BatchError {
    BatchError::Argument("the batch is too large for an Arrow IPC stream".to_owned())
}

fn schema_message(fields: &Fields) -> Vec<u8> {
    let mut builder = FlatBufferBuilder::new();
    let schema =
        IpcSchemaEncoder::new().schema_to_fb_offset(&mut builder, &Schema::new(fields.clone()));
    let mut message = MessageBuilder::new(&mut builder);
    message.add_version(MetadataVersion::V5);
    message.add_header_type(MessageHeader::Schema);
    message.add_bodyLength(0);
    message.add_header(schema.as_union_value());
    let root = message.finish();
    builder.finish(root, None);
    builder.finished_data().to_vec()
}

/// The nodes and buffers of a record batch.
#[derive(Default)]
struct BatchEncoder {
    nodes: Vec<FieldNode>,
    spans: Vec<IpcBuffer>,
    buffers: Vec<Buffer>,
    body_len: usize,
}

impl BatchEncoder {
    fn message(&self, rows: usize) -> Result<Vec<u8>, BatchError> {
        let mut builder = FlatBufferBuilder::new();
        let nodes = builder.create_vector(&self.nodes);
        let spans = builder.create_vector(&self.spans);
        let mut batch = RecordBatchBuilder::new(&mut builder);
        batch.add_length(i64::try_from(rows).map_err(|_| too_long())?);
        batch.add_nodes(nodes);
        batch.add_buffers(spans);
        let batch = batch.finish();
        let mut message = MessageBuilder::new(&mut builder);
        message.add_version(MetadataVersion::V5);
        message.add_header_type(MessageHeader::RecordBatch);
        message.add_bodyLength(i64::try_from(self.body_len).map_err(|_| too_long())?);
        message.add_header(batch.as_union_value());
        let root = message.finish();
        builder.finish(root, None);
        Ok(builder.finished_data().to_vec())
    }

    fn push(&mut self, buffer: Buffer) -> Result<(), String> {
        let span = i64::try_from(self.body_len)
            .ok()
            .zip(i64::try_from(buffer.len()).ok());
        let (offset, length) = span.ok_or("it is too long")?;
        self.spans.push(IpcBuffer::new(offset, length));
        self.body_len = self
            .body_len
            .checked_add(buffer.len())
            .and_then(|end| end.checked_next_multiple_of(ALIGNMENT))
            .ok_or("it is too long")?;
        self.buffers.push(buffer);
        Ok(())
    }

    /// Adds one level of a column and those below it.
    fn push_array(&mut self, data: &ArrayData) -> Result<(), String> {
        let length = i64::try_from(data.len()).map_err(|_| "it is too long")?;
        // Counted here, since a foreign count may be wrong.
        let nulls = data
            .nulls()
            .map(|nulls| NullBuffer::new(nulls.inner().clone()));
        let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
        let null_count = nulls.as_ref().map_or(0, NullBuffer::null_count);
        let null_count = i64::try_from(null_count).map_err(|_| "it is too long")?;
        self.nodes.push(FieldNode::new(length, null_count));
        self.push(match nulls {
            Some(nulls) => nulls.inner().sliced(),
            None => Buffer::from_vec(Vec::<u8>::new()),
        })?;
        match data.data_type() {
            DataType::Boolean => {
                let bits = buffer(data, 0)?;
                let end = data.offset().checked_add(data.len());
                if end.is_none_or(|end| bits.len() < end.div_ceil(8)) {
                    return Err("its buffer is too short".to_owned());
                }
                self.push(BooleanBuffer::new(bits.clone(), data.offset(), data.len()).sliced())
            }
            DataType::Utf8 | DataType::Binary => {
                let (offsets, start, end) = rebase_offsets(data)?;
                self.push(offsets)?;
                self.push(slice_buffer(buffer(data, 1)?, start, end)?)
            }
            DataType::List(_) => {
                let (offsets, start, end) = rebase_offsets(data)?;
                self.push(offsets)?;
                self.push_array(&slice_child(data, start, end)?)
            }
            DataType::FixedSizeList(_, size) => {
                let size = usize::try_from(*size).map_err(|_| "its lists have no length")?;
                let start = data.offset().checked_mul(size);
                let end = data
                    .offset()
                    .checked_add(data.len())
                    .and_then(|end| end.checked_mul(size));
                let (start, end) = start.zip(end).ok_or("it is too long")?;
                self.push_array(&slice_child(data, start, end)?)
            }
            other => {
                let width = other
                    .primitive_width()
                    .ok_or_else(|| format!("{other} is not a supported field type"))?;
                let start = data.offset().checked_mul(width);
                let end = data
                    .offset()
                    .checked_add(data.len())
                    .and_then(|end| end.checked_mul(width));
                let (start, end) = start.zip(end).ok_or("it is too long")?;
                self.push(slice_buffer(buffer(data, 0)?, start, end)?)
            }
        }
    }
}

fn buffer(data: &ArrayData, index: usize) -> Result<&Buffer, String> {
    data.buffers()
        .get(index)
        .ok_or_else(|| "a buffer is missing".to_owned())
}

fn slice_buffer(buffer: &Buffer, start: usize, end: usize) -> Result<Buffer, String> {
    match end.checked_sub(start) {
        Some(length) if end <= buffer.len() => Ok(buffer.slice_with_length(start, length)),
        _ => Err("its buffer is too short".to_owned()),
    }
}

fn slice_child(data: &ArrayData, start: usize, end: usize) -> Result<ArrayData, String> {
    let child = data
        .child_data()
        .first()
        .ok_or("its elements are missing")?;
    match end.checked_sub(start) {
        Some(length) if end <= child.len() => Ok(child.slice(start, length)),
        _ => Err("it has fewer elements than its offsets require".to_owned()),
    }
}

/// Returns the offsets rebased to 0, and the range that they covered originally.
fn rebase_offsets(data: &ArrayData) -> Result<(Buffer, usize, usize), String> {
    if data.is_empty() {
        return Ok((Buffer::from_vec(vec![0_i32]), 0, 0));
    }
    let start = data.offset().checked_mul(4);
    let end = data
        .offset()
        .checked_add(data.len())
        .and_then(|end| end.checked_add(1)?.checked_mul(4));
    let (start, end) = start.zip(end).ok_or("it is too long")?;
    let offsets = slice_buffer(buffer(data, 0)?, start, end)?;
    let read_offset = |bytes: Option<&[u8; 4]>| {
        bytes
            .and_then(|bytes| usize::try_from(i32::from_ne_bytes(*bytes)).ok())
            .ok_or("its offsets are negative")
    };
    let (begin, end) = (
        read_offset(offsets.first_chunk())?,
        read_offset(offsets.last_chunk())?,
    );
    if begin == 0 {
        return Ok((offsets, begin, end));
    }
    let rebased: Vec<i32> = offsets
        .chunks_exact(4)
        .map(|bytes| {
            let offset = bytes
                .first_chunk()
                .map_or(0, |bytes| i32::from_ne_bytes(*bytes));
            offset.wrapping_sub(i32::try_from(begin).unwrap_or(0))
        })
        .collect();
    Ok((Buffer::from_vec(rebased), begin, end))
}
