//! `nx_event`: subscription events and their columns.

use std::ffi::c_void;
use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::batch_error;
use nervix_engine::{Error, ErrorKind, Event, EventKind};
use nervix_wire::types::{
    FieldTypeShape, RowField, RowSchema, RowsSkippedCause, ScalarType, SubscriptionEndReason,
};
use nervix_wire::{CellRef, CheckedRows, Part};

use crate::arguments::{
    export, export_refcount, fill, invalid, FfiResult, MaybeOut, MaybeOutBytes, Out, OutBuffer,
    OutBytes, Text,
};
use crate::batch::varlen_buffers;
use crate::schema;

/// The memory limit for events that are concatenated into one batch.
const MAX_CONCAT_BYTES: usize = 64 << 20;

pub(crate) fn type_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Type, message)
}

/// Returns the event's rows, or a TYPE error if it has none.
pub(crate) fn require_rows(event: &Event) -> FfiResult<&CheckedRows> {
    match &event.kind {
        EventKind::Rows(rows) => Ok(rows),
        _ => Err(type_error(
            "the event carries no rows: read them from a ROWS event",
        )),
    }
}

/// Concatenates the leading events that share a schema and fit one batch, if there are any.
pub(crate) fn join_rows(events: &[CheckedRows]) -> FfiResult<Option<Batch>> {
    let Some((first, rest)) = events.split_first() else {
        return Ok(None);
    };
    let mut bytes = first.held_bytes();
    let can_append = |rows: &&CheckedRows| {
        bytes = bytes.saturating_add(rows.held_bytes());
        let (schema, other) = (first.schema(), rows.schema());
        bytes <= MAX_CONCAT_BYTES && (Arc::ptr_eq(schema, other) || schema == other)
    };
    let mut joined = vec![first];
    joined.extend(rest.iter().take_while(can_append));
    let mut batch = Batch::from_events(&joined);
    if batch.is_err() && joined.len() > 1 {
        // The concatenated events may exceed Arrow's size limits.
        batch = Batch::from_events(&[first]);
    }
    batch.map(Some).map_err(batch_error)
}

/// One column of an event's rows or key.
struct Column<'a> {
    rows: &'a CheckedRows,
    field: &'a RowField,
    part: Part,
    index: usize,
    count: usize,
}

impl<'a> Column<'a> {
    fn find(event: &'a Event, part: i32, index: usize) -> FfiResult<Self> {
        let rows = require_rows(event)?;
        let part = schema::part(part)?;
        let fields = rows.fields(part);
        let Some(field) = fields.get(index) else {
            return Err(invalid(format!(
                "there is no column {index}: the part has {}",
                fields.len()
            )));
        };
        let count = match part {
            Part::Rows => rows.row_count(),
            Part::BranchKey => 1,
        };
        Ok(Self {
            rows,
            field,
            part,
            index,
            count,
        })
    }

    fn cells(&self) -> FfiResult<impl ExactSizeIterator<Item = CellRef<'a>> + Clone> {
        self.rows
            .column(self.part, self.index)
            .ok_or_else(|| invalid(format!("the event has no column {}", self.index)))
    }

    /// Describes the column for error messages.
    fn name(&self) -> String {
        format!("the column {:?} of {} cells", self.field.name, self.count)
    }

    /// Returns the column's scalar type. Fails for a list column.
    fn scalar(&self) -> FfiResult<ScalarType> {
        match &self.field.field_type.shape {
            FieldTypeShape::ScalarFieldType(scalar) => Ok(scalar.scalar),
            _ => Err(type_error(format!(
                "the column {:?} holds lists: read it through Arrow or from the frame",
                self.field.name
            ))),
        }
    }

    /// Fails unless the column has variable-length values.
    fn varlen(&self) -> FfiResult {
        match self.scalar()? {
            ScalarType::String | ScalarType::Bytes => Ok(()),
            _ => Err(type_error(format!(
                "the column {:?} holds values of a fixed width: read it with nx_event_column_fixed",
                self.field.name
            ))),
        }
    }
}

/// Writes `N` bytes per cell, with zeros for null and redacted cells.
fn copy<'a, const N: usize>(
    values: &mut [u8],
    cells: impl Iterator<Item = CellRef<'a>>,
    value: impl Fn(CellRef<'a>) -> Option<[u8; N]>,
) {
    for (slot, cell) in values.chunks_exact_mut(N).zip(cells) {
        slot.copy_from_slice(&value(cell).unwrap_or([0; N]));
    }
}

/// Returns a STRING or BYTES value, or an empty slice for a null or redacted cell.
///
/// With an `Option`, optimised code would test the uninitialised pointer of a null cell, which
/// valgrind reports.
fn cell_bytes(cell: CellRef<'_>) -> &[u8] {
    match cell {
        CellRef::String(text) => text.as_bytes(),
        CellRef::Bytes(bytes) => bytes,
        _ => &[],
    }
}

export! {
    fn nx_event_kind_of(event: &Event) -> i32 {
        match &event.kind {
            EventKind::Rows(_) => 1,
            EventKind::DeliveryLost { .. } => 2,
            EventKind::RowsSkipped { .. } => 3,
            EventKind::Ended { .. } => 4,
            EventKind::Interrupted { .. } => 5,
            EventKind::Overflow { .. } => 6,
            EventKind::RestorationFailed { .. } => 7,
        }
    }

    fn nx_event_subscription(
        event: Option<&Event>,
        (name, name_len): Text,
        generation: MaybeOut<u64>,
    ) {
        generation.put(event.map_or(0, |event| event.generation));
        name.put(event.map_or("", |event| &event.name))
    }

    fn nx_event_row_count(event: &Event) -> u64 {
        match &event.kind {
            EventKind::Rows(rows) => rows.row_count() as u64,
            EventKind::DeliveryLost { rows } | EventKind::RowsSkipped { rows, .. } => *rows,
            _ => 0,
        }
    }

    fn nx_event_schema(event: &Event, out: Out<*mut RowSchema>) -> FfiResult {
        out.put_shared(Arc::clone(require_rows(event)?.schema()))
    }

    fn nx_event_frame(event: &Event, (frame, frame_len): OutBytes) -> FfiResult {
        frame.put(require_rows(event)?.frame().as_slice())
    }

    fn nxx_event_batch(event: &Event, part: i32, out: Out<*mut Batch>) -> FfiResult {
        let batch =
            Batch::from_rows(require_rows(event)?, schema::part(part)?).map_err(batch_error)?;
        out.put_shared(Arc::new(batch))
    }

    fn nx_event_column_states(
        event: &Event,
        part: i32,
        column: usize,
        (states, states_len): OutBuffer<u8>,
    ) -> FfiResult {
        let column = Column::find(event, part, column)?;
        let states = states.require_len(column.count, &column.name())?;
        for (state, cell) in states.iter_mut().zip(column.cells()?) {
            *state = match cell {
                CellRef::Null => 2,
                CellRef::Redacted => 3,
                _ => 1,
            };
        }
        Ok(())
    }

    fn nx_event_column_fixed(
        event: &Event,
        part: i32,
        column: usize,
        (values, values_len): OutBuffer<c_void>,
    ) -> FfiResult {
        let column = Column::find(event, part, column)?;
        let scalar = column.scalar()?;
        let width = match scalar {
            ScalarType::U8 | ScalarType::I8 | ScalarType::Bool => 1,
            ScalarType::U16 | ScalarType::I16 => 2,
            ScalarType::U32 | ScalarType::I32 | ScalarType::F32 => 4,
            ScalarType::U64
            | ScalarType::I64
            | ScalarType::F64
            | ScalarType::Datetime
            | ScalarType::Duration => 8,
            ScalarType::String | ScalarType::Bytes => {
                let name = &column.field.name;
                return Err(type_error(format!(
                    "the column {name:?} holds text or bytes: read it with nx_event_column_varlen"
                )));
            }
        };
        let values = values.require_len(column.count.checked_mul(width), &column.name())?;
        let cells = column.cells()?;
        macro_rules! copy_as {
            ($kind:ident) => {
                copy(values, cells, |cell| match cell {
                    CellRef::$kind(value) => Some(value.to_ne_bytes()),
                    _ => None,
                })
            };
        }
        match scalar {
            ScalarType::U8 => copy_as!(U8),
            ScalarType::I8 => copy_as!(I8),
            ScalarType::U16 => copy_as!(U16),
            ScalarType::I16 => copy_as!(I16),
            ScalarType::U32 => copy_as!(U32),
            ScalarType::I32 => copy_as!(I32),
            ScalarType::U64 => copy_as!(U64),
            ScalarType::I64 => copy_as!(I64),
            ScalarType::F32 => copy_as!(F32),
            ScalarType::F64 => copy_as!(F64),
            ScalarType::Datetime => copy_as!(Datetime),
            ScalarType::Duration => copy_as!(Duration),
            ScalarType::Bool => copy(values, cells, |cell| match cell {
                CellRef::Bool(value) => Some([u8::from(value)]),
                _ => None,
            }),
            ScalarType::String | ScalarType::Bytes => {}
        }
        Ok(())
    }

    fn nx_event_column_varlen(
        event: &Event,
        part: i32,
        column: usize,
        (offsets, offsets_len): OutBuffer<u64>,
        (data, data_capacity): OutBuffer<u8>,
        data_len: Out<usize>,
    ) -> FfiResult {
        let column = Column::find(event, part, column)?;
        column.varlen()?;
        let values = column.cells()?.map(cell_bytes);
        let total = values.clone().map(<[u8]>::len).sum();
        let buffers =
            varlen_buffers(&column.name(), column.count, total, (offsets, data), data_len)?;
        let Some((offsets, data)) = buffers else {
            return Ok(());
        };
        let mut end = 0;
        let ends = values.clone().map(|value| {
            end += value.len() as u64;
            end
        });
        fill(offsets, std::iter::once(0).chain(ends));
        let mut rest = data;
        for value in values {
            let Some((slot, after)) = rest.split_at_mut_checked(value.len()) else {
                break;
            };
            slot.copy_from_slice(value);
            rest = after;
        }
        Ok(())
    }

    fn nx_event_cell_varlen(
        event: &Event,
        part: i32,
        row: usize,
        column: usize,
        (value, value_len): OutBytes,
    ) -> FfiResult {
        let column = Column::find(event, part, column)?;
        column.varlen()?;
        let Some(cell) = column.rows.cell(column.part, row, column.index) else {
            return Err(invalid(format!("there is no row {row}: the part has {}", column.count)));
        };
        let state = match cell {
            CellRef::Null => "null",
            CellRef::Redacted => "redacted",
            _ => return value.put(cell_bytes(cell)),
        };
        let name = &column.field.name;
        Err(type_error(format!(
            "row {row} of the column {name:?} is {state}: read the states first"
        )))
    }

    fn nxx_event_end_reason(event: &Event, reason: MaybeOut<i32>) -> bool {
        let EventKind::Ended { reason: value, .. } = &event.kind else {
            return false;
        };
        reason.put(match value {
            SubscriptionEndReason::RelayRemoved => 1,
            SubscriptionEndReason::RelayChanged => 2,
        });
        true
    }

    fn nxx_event_skip_cause(event: &Event, cause: MaybeOut<i32>) -> bool {
        let EventKind::RowsSkipped { cause: value, .. } = &event.kind else {
            return false;
        };
        cause.put(match value {
            RowsSkippedCause::FilterFailed => 1,
            RowsSkippedCause::DomainTimeUnavailable => 2,
            RowsSkippedCause::EncodingFailed => 3,
        });
        true
    }

    fn nxx_event_restoration(
        event: &Event,
        cause: MaybeOut<i32>,
        (message, message_len): MaybeOutBytes,
        wait_nanos: MaybeOut<u64>,
    ) -> bool {
        let EventKind::RestorationFailed { cause: code, message: text, retry_after_ns } =
            &event.kind
        else {
            return false;
        };
        cause.put(*code as i32);
        message.put(text);
        wait_nanos.put(*retry_after_ns);
        true
    }

    fn nxx_event_dropped(event: &Event, rows: MaybeOut<u64>) -> bool {
        let EventKind::Overflow { dropped } = &event.kind else {
            return false;
        };
        rows.put(*dropped);
        true
    }

    fn nxx_event_message(event: &Event, (message, message_len): Text) {
        message.put(match &event.kind {
            EventKind::RowsSkipped { message, .. }
            | EventKind::Ended { message, .. }
            | EventKind::Interrupted { message }
            | EventKind::RestorationFailed { message, .. } => message.as_str(),
            EventKind::Overflow { .. } => "the reader was too slow: queued rows were dropped",
            EventKind::Rows(_) | EventKind::DeliveryLost { .. } => "",
        })
    }
}

export_refcount!(nx_event_retain, nx_event_release, Event);
