//! Reads and writes canonical Arrow IPC streams: a schema, one record batch and the end-of-stream
//! marker.

use std::collections::HashMap;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::convert::try_fb_to_schema;
use arrow_ipc::reader::read_record_batch;
use arrow_ipc::writer::StreamWriter;
use arrow_ipc::{
    root_as_message, Message, MessageHeader, MetadataVersion, RecordBatch as IpcBatch,
    Schema as IpcSchema,
};
use arrow_schema::{ArrowError, Schema, SchemaRef};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefectKind {
    MalformedBatch,
    UnexpectedMessage,
    CompressedBatch,
    SchemaMismatch,
    NotOneBatch,
    TooManyRows,
    InvalidData,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Defect {
    pub kind: DefectKind,
    pub message: String,
}

impl Defect {
    fn new(kind: DefectKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }
}

fn malformed(message: &str) -> Defect {
    Defect::new(DefectKind::MalformedBatch, message)
}

/// The marker that precedes every message.
const CONTINUATION: [u8; 4] = [0xff; 4];

/// Splits off the next message's metadata; None for the end of the stream.
fn next_metadata(rest: &[u8]) -> Result<(Option<&[u8]>, &[u8]), Defect> {
    let too_short = || malformed("the stream ends before its end-of-stream marker");
    let (marker, rest) = rest.split_first_chunk::<4>().ok_or_else(too_short)?;
    if *marker != CONTINUATION {
        return Err(malformed(
            "a message does not begin with the continuation marker",
        ));
    }
    let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(too_short)?;
    let length = usize::try_from(i32::from_le_bytes(*length))
        .map_err(|_| malformed("a message's length is negative"))?;
    if length == 0 {
        return Ok((None, rest));
    }
    let (metadata, rest) = rest.split_at_checked(length).ok_or_else(too_short)?;
    Ok((Some(metadata), rest))
}

/// Splits off the body of a message.
fn split_body<'a>(message: &Message<'_>, rest: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), Defect> {
    usize::try_from(message.bodyLength())
        .ok()
        .and_then(|length| rest.split_at_checked(length))
        .ok_or_else(|| malformed("a message's body reaches past the end of the stream"))
}

/// The schema, record batch and body of a stream.
struct Parts<'a> {
    schema: IpcSchema<'a>,
    batch: IpcBatch<'a>,
    body: &'a [u8],
}

fn split_stream(stream: &[u8]) -> Result<Parts<'_>, Defect> {
    let mut rest = stream;
    let mut schema = None;
    let mut batch = None;
    loop {
        let (metadata, after) = next_metadata(rest)?;
        let Some(metadata) = metadata else {
            if !after.is_empty() {
                return Err(malformed("bytes follow the end-of-stream marker"));
            }
            let Some(((batch, body), schema)) = batch.zip(schema) else {
                return Err(Defect::new(
                    DefectKind::NotOneBatch,
                    "the stream holds no record batch",
                ));
            };
            return Ok(Parts {
                schema,
                batch,
                body,
            });
        };
        let message = root_as_message(metadata)
            .map_err(|_| malformed("a message's metadata is malformed"))?;
        let (body, after) = split_body(&message, after)?;
        match message.header_type() {
            MessageHeader::Schema if schema.is_none() => schema = message.header_as_schema(),
            MessageHeader::RecordBatch if schema.is_some() && batch.is_none() => {
                batch = message.header_as_record_batch().map(|batch| (batch, body));
            }
            MessageHeader::RecordBatch if batch.is_some() => {
                return Err(Defect::new(
                    DefectKind::NotOneBatch,
                    "the stream holds more than one record batch",
                ))
            }
            other => {
                return Err(Defect::new(
                    DefectKind::UnexpectedMessage,
                    format!("the stream holds an unexpected message of type {other:?}"),
                ))
            }
        }
        rest = after;
    }
}

/// Writes a batch as one canonical stream.
pub(crate) fn write_stream(batch: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema())?;
    writer.write(batch)?;
    writer.into_inner()
}

/// Describes the first difference between two schemas.
fn schema_difference(actual: &Schema, expected: &Schema) -> Option<String> {
    if !actual.metadata().is_empty() {
        return Some("the schema carries metadata".to_string());
    }
    for (index, expected) in expected.fields().iter().enumerate() {
        let Some(actual) = actual.fields().get(index) else {
            return Some(format!("the field `{}` is missing", expected.name()));
        };
        if actual.name() != expected.name() {
            return Some(format!(
                "field {index} is `{}` and should be `{}`",
                actual.name(),
                expected.name()
            ));
        }
        if actual.data_type() != expected.data_type() {
            return Some(format!(
                "the field `{}` is {} and should be {}",
                actual.name(),
                actual.data_type(),
                expected.data_type()
            ));
        }
        if actual.is_nullable() != expected.is_nullable() {
            return Some(format!(
                "the field `{}` must {}be nullable",
                actual.name(),
                if expected.is_nullable() { "" } else { "not " }
            ));
        }
        if !actual.metadata().is_empty() {
            return Some(format!("the field `{}` carries metadata", actual.name()));
        }
    }
    actual
        .fields()
        .get(expected.fields().len())
        .map(|extra| format!("there is no field `{}`", extra.name()))
}

/// Reads a stream with exactly this schema and at most `max_rows` rows.
pub(crate) fn read_batch(
    schema: &SchemaRef,
    max_rows: usize,
    stream: &[u8],
) -> Result<RecordBatch, Defect> {
    let parts = split_stream(stream)?;
    let actual = try_fb_to_schema(parts.schema)
        .map_err(|error| Defect::new(DefectKind::SchemaMismatch, error.to_string()))?;
    if let Some(difference) = schema_difference(&actual, schema) {
        return Err(Defect::new(DefectKind::SchemaMismatch, difference));
    }
    if parts.batch.compression().is_some() {
        return Err(Defect::new(
            DefectKind::CompressedBatch,
            "the record batch is compressed",
        ));
    }
    let rows = usize::try_from(parts.batch.length())
        .map_err(|_| malformed("the row count is negative"))?;
    if rows > max_rows {
        return Err(Defect::new(
            DefectKind::TooManyRows,
            format!("the record batch has {rows} rows, and at most {max_rows} are allowed"),
        ));
    }
    // The one copy: from here on the arrays share the body, aligned.
    let body = Buffer::from(parts.body);
    let decode = || {
        let schema = Arc::clone(schema);
        read_record_batch(
            &body,
            parts.batch,
            schema,
            &HashMap::new(),
            None,
            &MetadataVersion::V5,
        )
    };
    // Arrow validates the data, but panics on a buffer that lies outside the body.
    catch_unwind(AssertUnwindSafe(decode))
        .map_err(|_| malformed("the record batch's buffers do not match its body"))?
        .map_err(|error| Defect::new(DefectKind::InvalidData, error.to_string()))
}
