//! Packed rows: the form in which a host passes rows, to a writer or for a batch.
//!
//! A row is its fields in order, without padding. An optional field starts with one byte, 0 for
//! null and 1 if a value follows. Numbers have their type's width. Strings, bytes and VEC start
//! with a `u32` count; an ARRAY is just its elements.

use std::sync::Arc;

use nervix_wire::types::{FieldType, FieldTypeShape, RowSchema, ScalarType};

use crate::fields::{levels, width};
use crate::{Batch, BatchError, Builder};

/// A nesting level has up to three buffers, each padded to 64 bytes, and one extra offset.
const LEVEL_OVERHEAD_BYTES: usize = 3 * 64 + OFFSET_BYTES;
const OFFSET_BYTES: usize = 4;

/// Bounds the placeholders in a batch: one byte of null can stand for a huge ARRAY.
const MAX_PADDING_BYTES: usize = 256 << 20;

const STATE_VALUE: u8 = 1;
const STATE_NULL: u8 = 2;

#[derive(Debug, Clone, Copy)]
enum Level {
    Bool,
    Fixed(usize),
    Text,
    Bytes,
    List,
    FixedList(usize),
}

impl Level {
    fn of(field_type: &FieldType) -> Self {
        match &field_type.shape {
            FieldTypeShape::ListFieldType(_) => Self::List,
            FieldTypeShape::FixedListFieldType(list) => Self::FixedList(list.length as usize),
            FieldTypeShape::ScalarFieldType(scalar) => match scalar.scalar {
                ScalarType::Bool => Self::Bool,
                ScalarType::String => Self::Text,
                other => width(other).map_or(Self::Bytes, Self::Fixed),
            },
        }
    }
}

#[derive(Debug)]
struct Field {
    nullable: bool,
    levels: Vec<Level>,
}

/// The buffers of one nesting level of a column.
#[derive(Clone)]
struct Cells {
    offsets: Vec<u64>,
    data: Vec<u8>,
}

impl Cells {
    #[inline]
    fn push_offset(&mut self, count: usize) {
        let last = self.offsets.last().copied().unwrap_or(0);
        self.offsets.push(last.saturating_add(count as u64));
    }
}

/// Checks packed rows of one schema, and joins them into batches.
#[derive(Debug)]
pub struct RowFormat {
    schema: Arc<RowSchema>,
    fields: Vec<Field>,
    overhead: usize,
}

impl RowFormat {
    /// # Errors
    /// [`BatchError::Argument`] for a type that Arrow cannot represent.
    pub fn new(schema: Arc<RowSchema>) -> Result<Self, BatchError> {
        let fields = schema.fields.iter().map(|field| Field {
            nullable: field.nullable,
            levels: levels(&field.field_type).map(Level::of).collect(),
        });
        let mut format = Self {
            fields: fields.collect(),
            schema,
            overhead: 0,
        };
        let level_count: usize = format.fields.iter().map(|field| field.levels.len()).sum();
        let empty = format.join(&[], 0)?.stream()?.len();
        format.overhead = empty.saturating_add(level_count.saturating_mul(LEVEL_OVERHEAD_BYTES));
        Ok(format)
    }

    /// Returns an upper bound on the bytes that an IPC stream needs besides its rows.
    pub fn overhead(&self) -> usize {
        self.overhead
    }

    /// Returns an upper bound on the bytes that a row adds to an IPC stream, or `None` if it is
    /// not exactly one valid row.
    pub fn check(&self, mut row: &[u8]) -> Option<usize> {
        let mut size = 0_usize;
        for field in &self.fields {
            let cell = match !field.nullable || take_flag(&mut row)? {
                true => check_cell(&field.levels, &mut row)?,
                false => null_size(&field.levels),
            };
            size = size.saturating_add(cell).saturating_add(1);
        }
        row.is_empty().then_some(size)
    }

    /// Builds a batch from `count` concatenated rows.
    ///
    /// # Errors
    /// [`BatchError::Argument`] if they are malformed, or too large for one batch.
    pub fn join(&self, mut rows: &[u8], count: usize) -> Result<Batch, BatchError> {
        let malformed = || BatchError::Argument("the packed rows are malformed".to_owned());
        let too_large = || BatchError::Argument("the rows are too large for one batch".to_owned());
        // A row without fields has no bytes, so each row counts as one.
        let mut spare_bytes = MAX_PADDING_BYTES.checked_sub(count).ok_or_else(too_large)?;
        let blank = Cells {
            offsets: vec![0],
            data: Vec::new(),
        };
        let blank_column = |field: &Field| (Vec::new(), vec![blank.clone(); field.levels.len()]);
        let mut columns: Vec<_> = self.fields.iter().map(blank_column).collect();
        for _ in 0..count {
            for (field, (states, cells)) in self.fields.iter().zip(&mut columns) {
                if !field.nullable || take_flag(&mut rows).ok_or_else(malformed)? {
                    states.push(STATE_VALUE);
                    copy_cell(&field.levels, &mut rows, cells).ok_or_else(malformed)?;
                } else {
                    let padding = null_size(&field.levels);
                    spare_bytes = spare_bytes.checked_sub(padding).ok_or_else(too_large)?;
                    states.push(STATE_NULL);
                    pad_cell(&field.levels, cells);
                }
            }
        }
        if !rows.is_empty() {
            return Err(malformed());
        }
        let mut builder = Builder::new(Arc::clone(&self.schema), count)?;
        for (column, (field, (states, cells))) in self.fields.iter().zip(columns).enumerate() {
            if states.contains(&STATE_NULL) {
                builder.states(column, &states)?;
            }
            for (depth, (level, cells)) in field.levels.iter().zip(cells).enumerate() {
                let offsets = cells.offsets.into_iter();
                match level {
                    Level::Bool | Level::Fixed(_) => builder.fixed(column, depth, &cells.data)?,
                    Level::Text | Level::Bytes => {
                        builder.varlen(column, depth, offsets, &cells.data)?
                    }
                    Level::List => builder.offsets(column, depth, offsets)?,
                    Level::FixedList(_) => {}
                }
            }
        }
        builder.finish()
    }
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(taken)
}

fn take_flag(input: &mut &[u8]) -> Option<bool> {
    match take(input, 1)? {
        [0] => Some(false),
        [1] => Some(true),
        _ => None,
    }
}

/// Takes a count of bytes or elements. Each needs at least one byte, which bounds the loops.
fn take_count(input: &mut &[u8]) -> Option<usize> {
    let count = u32::from_le_bytes(*take(input, 4)?.first_chunk()?) as usize;
    (count <= input.len()).then_some(count)
}

/// Consumes one value and returns its size in Arrow's buffers.
fn check_cell(levels: &[Level], input: &mut &[u8]) -> Option<usize> {
    let (level, inner) = levels.split_first()?;
    let (mut size, elements) = match *level {
        Level::Bool => return take_flag(input).map(|_| 1),
        Level::Fixed(width) => return take(input, width).map(|_| width),
        Level::Text | Level::Bytes => {
            let length = take_count(input)?;
            let value = take(input, length)?;
            let valid = matches!(level, Level::Bytes)
                || value.is_ascii()
                || std::str::from_utf8(value).is_ok();
            return valid.then_some(length.saturating_add(OFFSET_BYTES));
        }
        Level::List => (OFFSET_BYTES, take_count(input)?),
        Level::FixedList(length) => (0, length),
    };
    for _ in 0..elements {
        size = size.saturating_add(check_cell(inner, input)?);
    }
    Some(size)
}

/// Returns the size of the placeholder for a null.
fn null_size(levels: &[Level]) -> usize {
    match levels {
        [Level::Fixed(width), ..] => *width,
        [Level::FixedList(length), inner @ ..] => length.saturating_mul(null_size(inner)),
        [Level::Bool, ..] => 1,
        _ => OFFSET_BYTES,
    }
}

#[inline(always)]
fn copy_cell(levels: &[Level], input: &mut &[u8], cells: &mut [Cells]) -> Option<()> {
    let (level, inner) = levels.split_first()?;
    let (cells, inner_cells) = cells.split_first_mut()?;
    match *level {
        Level::Bool => cells.data.extend_from_slice(take(input, 1)?),
        // The common width is a constant, so that copying it needs no call.
        Level::Fixed(8) => cells.data.extend_from_slice(take(input, 8)?),
        Level::Fixed(width) => cells.data.extend_from_slice(take(input, width)?),
        Level::Text | Level::Bytes => {
            let length = take_count(input)?;
            cells.push_offset(length);
            cells.data.extend_from_slice(take(input, length)?);
        }
        Level::List => {
            let length = take_count(input)?;
            cells.push_offset(length);
            copy_elements(length, inner, input, inner_cells)?;
        }
        Level::FixedList(length) => copy_elements(length, inner, input, inner_cells)?,
    }
    Some(())
}

fn copy_elements(
    count: usize,
    levels: &[Level],
    input: &mut &[u8],
    cells: &mut [Cells],
) -> Option<()> {
    (0..count).try_for_each(|_| copy_cell(levels, input, cells))
}

fn pad_cell(levels: &[Level], cells: &mut [Cells]) {
    let (Some((level, inner)), Some((cells, inner_cells))) =
        (levels.split_first(), cells.split_first_mut())
    else {
        return;
    };
    match *level {
        Level::Bool => cells.data.push(0),
        Level::Fixed(width) => cells.data.extend(std::iter::repeat_n(0, width)),
        Level::Text | Level::Bytes | Level::List => cells.push_offset(0),
        Level::FixedList(length) => (0..length).for_each(|_| pad_cell(inner, inner_cells)),
    }
}
