//! Zero-copy access to subscription rows: validation against a schema, and unconverted cell
//! values.

use std::borrow::Cow;
use std::fmt;
use std::iter::{repeat_n, FusedIterator};
use std::sync::Arc;

use bytes::Bytes;
use flatbuffers::{ForwardsUOffset, Verifier};

use crate::cells::{
    read_cell, Batch, Kind, RawCell, RawCells, BATCH, CELL, KEY, ROWS, SOLE_FIELD, SUBSCRIPTION,
};
use crate::codec;
use crate::dialect::Dialect;
use crate::encoder::{Encoder, Offset, Value};
use crate::frame::Frame;
use crate::raw::{field, follow, tables};
use crate::rules::refused;
use crate::table::{Field, FieldCursor, Table};
use crate::types::{
    self, CellValue, FieldType, FieldTypeShape, RowField, RowSchema, ScalarType,
    SubscriptionHandle, SubscriptionRows,
};
use crate::violation::{EncodeError, Violation};
use crate::walk::{walk, ScannedRows};

/// A SubscriptionRows frame that has not been checked against a schema yet. It exposes its
/// generation; [`RowsFrame::check`] gives access to the cells.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RowsFrame {
    /// The generation whose schema the rows must be read against.
    pub subscription: SubscriptionHandle,
    frame: Frame,
    /// The position of the SubscriptionRows table.
    table: usize,
    /// The cells, if the fast path extracted them during verification.
    scanned: Option<ScannedRows>,
}

impl Table for RowsFrame {
    fn read<'x>(
        frame: &Frame,
        verifier: &mut Verifier<'x, 'x>,
        offset: usize,
    ) -> Result<Self, Violation> {
        let mut table = verifier.visit_table(offset)?;
        let name = "SubscriptionRows.subscription";
        let cursor = FieldCursor::new::<SubscriptionHandle>(frame, &mut table, SUBSCRIPTION, name);
        let subscription = Field::read(&mut cursor?)?;
        // The ServerMessage and the SubscriptionRows use up two levels.
        let depth = frame.dialect().limits.depth.saturating_sub(2);
        let scanned = table
            .deref(BATCH)?
            .and_then(|offset| walk(frame, offset, depth));
        if scanned.is_none() {
            table = table.visit_field::<ForwardsUOffset<Batch>>("batch", BATCH, true)?;
        }
        table.finish();
        let rows = Self {
            subscription,
            frame: frame.clone(),
            table: offset,
            scanned,
        };
        if rows.row_count() == 0 {
            return Err(refused("RowBatch.rows", "is empty"));
        }
        Ok(rows)
    }

    /// Re-encodes received rows.
    fn write(&self, encoder: &mut Encoder) -> Result<Offset, EncodeError> {
        let values = self.to_values().map_err(EncodeError::InvalidRows)?;
        Table::write(&values, encoder)
    }
}

impl RowsFrame {
    pub fn frame(&self) -> &Frame {
        &self.frame
    }

    /// Whether the fast path extracted the cells. The result is the same either way.
    pub fn took_fast_path(&self) -> bool {
        self.scanned.is_some()
    }

    /// The number of rows, known before they are checked.
    pub fn row_count(&self) -> usize {
        self.rows().len()
    }

    /// Checks the whole batch against its generation's schema, and makes the cells readable.
    ///
    /// # Errors
    /// The batch violates R-2, or a value violates F-4.
    pub fn check(mut self, schema: Arc<RowSchema>) -> Result<CheckedRows, Violation> {
        let scanned = self.scanned.take();
        if let Some(scanned) = scanned.filter(|scanned| conforms(&self.frame, &schema, scanned)) {
            return Ok(self.checked(schema, scanned.rows, scanned.cells, scanned.key));
        }
        // The slow path, which also produces the error messages.
        let bytes = self.frame.as_slice();
        let key = match (&schema.branch, self.batch(KEY)) {
            (None, None) => None,
            (Some(branch), Some(key)) => {
                let columns = columns(&branch.fields);
                check_length(bytes, &columns, key, "the branch key")?;
                let mut cells = RawCells::nulls(columns.len());
                check_row(bytes, &columns, key, |column, cell| {
                    cells.set(column, cell);
                })?;
                Some(cells)
            }
            (Some(_), None) => {
                return Err(nonconforming(
                    "rows of a branched relay carry no branch key",
                ));
            }
            (None, Some(_)) => {
                return Err(nonconforming(
                    "rows of an unbranched relay carry a branch key",
                ));
            }
        };
        let columns = columns(&schema.fields);
        let count = self.row_count();
        // Check every row's length before allocating. The frame size bounds the number of actual
        // cells, but not the product of two declared counts.
        for row in self.rows() {
            check_length(bytes, &columns, row, "a row")?;
        }
        let mut cells = RawCells::nulls(count.saturating_mul(columns.len()));
        for (number, row) in self.rows().enumerate() {
            // Stored in column-major order.
            check_row(bytes, &columns, row, |column, cell| {
                cells.set(column * count + number, cell);
            })?;
        }
        Ok(self.checked(schema, count, cells, key))
    }

    fn checked(
        self,
        schema: Arc<RowSchema>,
        rows: usize,
        cells: RawCells,
        key: Option<RawCells>,
    ) -> CheckedRows {
        CheckedRows {
            inner: Arc::new(Inner {
                subscription: self.subscription,
                frame: self.frame,
                schema,
                rows,
                cells,
                key,
            }),
        }
    }

    /// Decodes the rows into owned values without a schema, for tools that display or resend
    /// frames.
    ///
    /// # Errors
    /// A value violates F-4.
    pub fn to_values(&self) -> Result<SubscriptionRows, Violation> {
        codec::read(&self.frame, self.table)
    }

    /// Follows an offset field of the RowBatch.
    fn batch(&self, slot: u16) -> Option<usize> {
        let batch = follow(&self.frame, field(&self.frame, self.table, BATCH)?)?;
        follow(&self.frame, field(&self.frame, batch, slot)?)
    }

    /// Returns the position of each row.
    fn rows(&self) -> impl ExactSizeIterator<Item = usize> + '_ {
        tables(&self.frame, self.batch(ROWS))
    }
}

/// Returns whether scanned cells match a schema.
fn conforms(bytes: &[u8], schema: &RowSchema, scanned: &ScannedRows) -> bool {
    let cells_conform = |fields: &[RowField], cells: &RawCells, rows: usize| {
        cells.kinds.len() == fields.len().saturating_mul(rows)
            && columns(fields).iter().enumerate().all(|(index, column)| {
                let part = index * rows..(index + 1) * rows;
                let kinds = cells.kinds.get(part.clone()).unwrap_or_default();
                let values = cells.values.get(part).unwrap_or_default();
                // Most columns have a single scalar kind and need no per-cell check.
                let is_plain = column.kind != Kind::ListCell && !column.field.sensitive;
                is_plain
                    && kinds
                        .iter()
                        .fold(true, |all, kind| all & (*kind == column.kind))
                    || kinds.iter().zip(values).all(|(&kind, &value)| {
                        check_cell(bytes, column, RawCell { kind, value }).is_ok()
                    })
            })
    };
    let key = match (&schema.branch, &scanned.key) {
        (None, None) => true,
        (Some(branch), Some(key)) => cells_conform(&branch.fields, key, 1),
        _ => false,
    };
    key && cells_conform(&schema.fields, &scanned.cells, scanned.rows)
}

fn nonconforming(message: impl Into<String>) -> Violation {
    Violation::new("R-2", message.into())
}

/// A field and the cell kind that it requires.
struct Column<'s> {
    field: &'s RowField,
    kind: Kind,
}

fn columns(fields: &[RowField]) -> Vec<Column<'_>> {
    fields
        .iter()
        .map(|field| Column {
            field,
            kind: field_kind(&field.field_type),
        })
        .collect()
}

fn field_kind(field_type: &FieldType) -> Kind {
    match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => match scalar.scalar {
            ScalarType::U8 => Kind::U8Cell,
            ScalarType::I8 => Kind::I8Cell,
            ScalarType::U16 => Kind::U16Cell,
            ScalarType::I16 => Kind::I16Cell,
            ScalarType::U32 => Kind::U32Cell,
            ScalarType::I32 => Kind::I32Cell,
            ScalarType::U64 => Kind::U64Cell,
            ScalarType::I64 => Kind::I64Cell,
            ScalarType::F32 => Kind::F32Cell,
            ScalarType::F64 => Kind::F64Cell,
            ScalarType::Bool => Kind::BoolCell,
            ScalarType::String => Kind::StringCell,
            ScalarType::Datetime => Kind::DatetimeCell,
            ScalarType::Bytes => Kind::BytesCell,
            ScalarType::Duration => Kind::DurationCell,
        },
        FieldTypeShape::FixedListFieldType(_) | FieldTypeShape::ListFieldType(_) => Kind::ListCell,
    }
}

/// Returns the position of each cell of a Row or BranchKey.
fn cells(bytes: &[u8], row: usize) -> impl ExactSizeIterator<Item = usize> + '_ {
    tables(
        bytes,
        field(bytes, row, SOLE_FIELD).and_then(|offset| follow(bytes, offset)),
    )
}

fn check_length(
    bytes: &[u8],
    columns: &[Column<'_>],
    row: usize,
    subject: &str,
) -> Result<(), Violation> {
    let (actual, expected) = (cells(bytes, row).len(), columns.len());
    if actual == expected {
        return Ok(());
    }
    Err(nonconforming(format!(
        "{subject} has {actual} cells but its schema has {expected} fields"
    )))
}

/// Checks the cells of a row whose length is valid, and passes each to `put`.
fn check_row(
    bytes: &[u8],
    columns: &[Column<'_>],
    row: usize,
    mut put: impl FnMut(usize, RawCell),
) -> Result<(), Violation> {
    for (index, (column, cell)) in columns.iter().zip(cells(bytes, row)).enumerate() {
        let cell = read_cell(bytes, cell)
            .ok_or_else(|| refused("Cell.value", "is not a declared value"))?;
        check_cell(bytes, column, cell)?;
        put(index, cell);
    }
    Ok(())
}

fn check_cell(bytes: &[u8], column: &Column<'_>, cell: RawCell) -> Result<(), Violation> {
    let name = &column.field.name;
    if column.field.sensitive != (cell.kind == Kind::RedactedCell) {
        return Err(nonconforming(if column.field.sensitive {
            format!("the sensitive field {name:?} holds a value that is not redacted")
        } else {
            format!("the field {name:?} is redacted and not sensitive")
        }));
    }
    if cell.kind == Kind::RedactedCell {
        return Ok(());
    }
    if cell.kind == Kind::NullCell {
        if column.field.nullable {
            return Ok(());
        }
        return Err(nonconforming(format!(
            "the field {name:?} is null and not nullable"
        )));
    }
    if cell.kind != column.kind {
        return Err(type_mismatch(name, cell.kind, column.kind));
    }
    if cell.kind == Kind::ListCell {
        check_elements(bytes, name, &column.field.field_type, cell)?;
    }
    Ok(())
}

fn type_mismatch(name: &str, actual: Kind, expected: Kind) -> Violation {
    nonconforming(format!(
        "the field {name:?} holds a {actual:?} but its type is a {expected:?}"
    ))
}

/// Checks the elements of a list. Null and redacted elements fail as type mismatches.
fn check_elements(
    bytes: &[u8],
    name: &str,
    field_type: &FieldType,
    cell: RawCell,
) -> Result<(), Violation> {
    let list = ListRef::new(bytes, cell);
    let element = match &field_type.shape {
        FieldTypeShape::ListFieldType(list) => &list.element,
        FieldTypeShape::FixedListFieldType(fixed) => {
            if usize::try_from(fixed.length) != Ok(list.len()) {
                let (actual, expected) = (list.len(), fixed.length);
                return Err(nonconforming(format!(
                    "a list of the field {name:?} has {actual} elements, not {expected}"
                )));
            }
            &fixed.element
        }
        FieldTypeShape::ScalarFieldType(_) => return Ok(()),
    };
    let kind = field_kind(element);
    for index in 0..list.len() {
        let cell = list
            .raw(index)
            .ok_or_else(|| refused("ListCell.elements", "hold no declared value"))?;
        if cell.kind != kind {
            return Err(type_mismatch(name, cell.kind, kind));
        }
        if kind == Kind::ListCell {
            check_elements(bytes, name, element, cell)?;
        }
    }
    Ok(())
}

/// Returns the `N` least significant bytes.
fn low_bytes<const N: usize>(value: u64) -> [u8; N] {
    value.to_le_bytes().first_chunk().copied().unwrap_or([0; N])
}

/// Returns the contents of a string or bytes cell.
fn cell_bytes(bytes: &[u8], cell: RawCell) -> &[u8] {
    let (first, length) = cell.entries();
    let contents = bytes
        .get(first..)
        .and_then(|contents| contents.get(..length));
    contents.unwrap_or_default()
}

fn read(bytes: &[u8], cell: RawCell) -> CellRef<'_> {
    let value = cell.value;
    match cell.kind {
        Kind::NullCell => CellRef::Null,
        Kind::RedactedCell => CellRef::Redacted,
        Kind::U8Cell => CellRef::U8(u8::from_le_bytes(low_bytes(value))),
        Kind::I8Cell => CellRef::I8(i8::from_le_bytes(low_bytes(value))),
        Kind::U16Cell => CellRef::U16(u16::from_le_bytes(low_bytes(value))),
        Kind::I16Cell => CellRef::I16(i16::from_le_bytes(low_bytes(value))),
        Kind::U32Cell => CellRef::U32(u32::from_le_bytes(low_bytes(value))),
        Kind::I32Cell => CellRef::I32(i32::from_le_bytes(low_bytes(value))),
        Kind::U64Cell => CellRef::U64(u64::from_le_bytes(low_bytes(value))),
        Kind::I64Cell => CellRef::I64(i64::from_le_bytes(low_bytes(value))),
        Kind::F32Cell => CellRef::F32(f32::from_le_bytes(low_bytes(value))),
        Kind::F64Cell => CellRef::F64(f64::from_le_bytes(low_bytes(value))),
        Kind::BoolCell => CellRef::Bool(value != 0),
        Kind::DatetimeCell => CellRef::Datetime(i64::from_le_bytes(low_bytes(value))),
        Kind::DurationCell => CellRef::Duration(i64::from_le_bytes(low_bytes(value))),
        // The verifier has already checked the UTF-8.
        Kind::StringCell => {
            CellRef::String(std::str::from_utf8(cell_bytes(bytes, cell)).unwrap_or_default())
        }
        Kind::BytesCell => CellRef::Bytes(cell_bytes(bytes, cell)),
        Kind::ListCell => CellRef::List(ListRef::new(bytes, cell)),
    }
}

/// The rows of a frame, or its branch key, which reads as one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    Rows,
    BranchKey,
}

/// A batch that conforms to its schema. Cloning shares the frame, which lives as long as any clone
/// (F-9).
#[derive(Clone)]
pub struct CheckedRows {
    inner: Arc<Inner>,
}

struct Inner {
    subscription: SubscriptionHandle,
    frame: Frame,
    schema: Arc<RowSchema>,
    rows: usize,
    /// In column-major order.
    cells: RawCells,
    key: Option<RawCells>,
}

impl CheckedRows {
    pub fn frame(&self) -> &Frame {
        &self.inner.frame
    }

    pub fn schema(&self) -> &Arc<RowSchema> {
        &self.inner.schema
    }

    pub fn subscription(&self) -> &SubscriptionHandle {
        &self.inner.subscription
    }

    pub fn row_count(&self) -> usize {
        self.inner.rows
    }

    /// Returns the memory retained by the frame and the cell index, in bytes.
    pub fn held_bytes(&self) -> usize {
        let key = self.inner.key.as_ref().map_or(0, RawCells::held_bytes);
        self.inner
            .cells
            .held_bytes()
            .saturating_add(key)
            .saturating_add(self.frame().len())
    }

    /// Returns the rows after the first `count`, or `None` if there are none. Shares the frame.
    pub fn skip(&self, count: usize) -> Option<Self> {
        let rows = self
            .inner
            .rows
            .checked_sub(count)
            .filter(|rows| *rows > 0)?;
        let mut cells = RawCells::default();
        for column in 0..self.inner.schema.fields.len() {
            cells.extend(self.cells(Part::Rows, column)?.raw().skip(count));
        }
        let inner = Inner {
            subscription: self.inner.subscription.clone(),
            frame: self.inner.frame.clone(),
            schema: Arc::clone(&self.inner.schema),
            rows,
            cells,
            key: self.inner.key.clone(),
        };
        Some(Self {
            inner: Arc::new(inner),
        })
    }

    pub fn has_key(&self) -> bool {
        self.inner.key.is_some()
    }

    /// Returns the fields of a part. An unbranched relay has no key fields.
    pub fn fields(&self, part: Part) -> &[RowField] {
        match part {
            Part::Rows => &self.inner.schema.fields,
            Part::BranchKey => self
                .inner
                .schema
                .branch
                .as_ref()
                .map_or(&[], |branch| &branch.fields),
        }
    }

    /// Returns one cell, or `None` if it is out of range.
    pub fn cell(&self, part: Part, row: usize, column: usize) -> Option<CellRef<'_>> {
        self.column(part, column)?.nth(row)
    }

    /// Iterates over a column's cells, or returns `None` if it is out of range.
    pub fn column(
        &self,
        part: Part,
        column: usize,
    ) -> Option<impl ExactSizeIterator<Item = CellRef<'_>> + DoubleEndedIterator + Clone> {
        let bytes = self.frame().as_slice();
        let (kinds, values) = self.raw(part, column)?;
        let cells = kinds.iter().zip(values);
        Some(cells.map(move |(&kind, &value)| read(bytes, RawCell { kind, value })))
    }

    /// Returns a column for bulk reads, or `None` if it is out of range.
    pub fn cells(&self, part: Part, column: usize) -> Option<Cells<'_>> {
        let (kinds, values) = self.raw(part, column)?;
        Some(Cells {
            bytes: self.frame().as_slice(),
            kinds: Cow::Borrowed(kinds),
            values: Cow::Borrowed(values),
        })
    }

    fn raw(&self, part: Part, column: usize) -> Option<(&[Kind], &[u64])> {
        let (cells, rows) = match part {
            Part::Rows => (&self.inner.cells, self.inner.rows),
            Part::BranchKey => (self.inner.key.as_ref()?, 1),
        };
        let first = column.checked_mul(rows)?;
        Some((
            cells.kinds.get(first..)?.get(..rows)?,
            cells.values.get(first..)?.get(..rows)?,
        ))
    }
}

impl fmt::Debug for CheckedRows {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("CheckedRows")
            .field("subscription", &self.inner.subscription)
            .field("rows", &self.inner.rows)
            .field("has_key", &self.has_key())
            .finish_non_exhaustive()
    }
}

/// Cells of one type. The iterators yield an item for every cell, including null and redacted ones.
#[derive(Clone)]
pub struct Cells<'a> {
    bytes: &'a [u8],
    kinds: Cow<'a, [Kind]>,
    values: Cow<'a, [u64]>,
}

impl<'a> Cells<'a> {
    pub fn len(&self) -> usize {
        self.kinds.len()
    }

    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Whether each cell holds a value.
    pub fn present(&self) -> impl ExactSizeIterator<Item = bool> + '_ {
        let missing = |kind: &Kind| matches!(kind, Kind::NullCell | Kind::RedactedCell);
        self.kinds.iter().map(move |kind| !missing(kind))
    }

    /// Yields scalars as little-endian bytes, with zero for absent values.
    pub fn fixed<const N: usize>(&self) -> impl ExactSizeIterator<Item = [u8; N]> + '_ {
        self.values.iter().map(|value| low_bytes(*value))
    }

    /// Yields string or bytes contents, with an empty slice for absent values.
    pub fn byte_slices(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + '_ {
        self.raw().map(|cell| cell_bytes(self.bytes, cell))
    }

    /// Yields the length of each string, bytes or list value, with 0 for absent values.
    pub fn lengths(&self) -> impl ExactSizeIterator<Item = usize> + '_ {
        self.raw().map(|cell| cell.entries().1)
    }

    /// Flattens lists by one level. Each absent list contributes `nulls` null elements.
    pub fn elements(&self, nulls: usize) -> Self {
        let mut all = RawCells::default();
        for cell in self.raw() {
            if cell.kind == Kind::ListCell {
                let list = ListRef::new(self.bytes, cell);
                all.extend((0..list.len).map(|offset| list.raw(offset).unwrap_or(RawCell::NULL)));
            } else {
                all.extend(repeat_n(RawCell::NULL, nulls));
            }
        }
        Self {
            bytes: self.bytes,
            kinds: Cow::Owned(all.kinds),
            values: Cow::Owned(all.values),
        }
    }

    fn raw(&self) -> impl ExactSizeIterator<Item = RawCell> + '_ {
        let cells = self.kinds.iter().zip(self.values.iter());
        cells.map(|(&kind, &value)| RawCell { kind, value })
    }
}

/// A borrowed cell. Null, redacted and present are distinct, and widths and bits are
/// preserved.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum CellRef<'a> {
    Null,
    Redacted,
    U8(u8),
    I8(i8),
    U16(u16),
    I16(i16),
    U32(u32),
    I32(i32),
    U64(u64),
    I64(i64),
    F32(f32),
    F64(f64),
    Bool(bool),
    String(&'a str),
    Bytes(&'a [u8]),
    /// Nanoseconds since the Unix epoch, UTC.
    Datetime(i64),
    /// Nanoseconds.
    Duration(i64),
    List(ListRef<'a>),
}

impl CellRef<'_> {
    /// A copy that outlives the frame.
    pub fn to_value(&self) -> CellValue {
        match *self {
            Self::Null => CellValue::NullCell,
            Self::Redacted => CellValue::RedactedCell,
            Self::U8(value) => CellValue::U8Cell(types::U8Cell { value }),
            Self::I8(value) => CellValue::I8Cell(types::I8Cell { value }),
            Self::U16(value) => CellValue::U16Cell(types::U16Cell { value }),
            Self::I16(value) => CellValue::I16Cell(types::I16Cell { value }),
            Self::U32(value) => CellValue::U32Cell(types::U32Cell { value }),
            Self::I32(value) => CellValue::I32Cell(types::I32Cell { value }),
            Self::U64(value) => CellValue::U64Cell(types::U64Cell { value }),
            Self::I64(value) => CellValue::I64Cell(types::I64Cell { value }),
            Self::F32(value) => CellValue::F32Cell(types::F32Cell { value }),
            Self::F64(value) => CellValue::F64Cell(types::F64Cell { value }),
            Self::Bool(value) => CellValue::BoolCell(types::BoolCell { value }),
            Self::String(value) => CellValue::StringCell(types::StringCell {
                value: value.to_owned(),
            }),
            Self::Bytes(value) => CellValue::BytesCell(types::BytesCell {
                value: Bytes::copy_from_slice(value),
            }),
            Self::Datetime(unix_nanos) => {
                CellValue::DatetimeCell(types::DatetimeCell { unix_nanos })
            }
            Self::Duration(nanoseconds) => {
                CellValue::DurationCell(types::DurationCell { nanoseconds })
            }
            Self::List(list) => CellValue::ListCell(types::ListCell {
                elements: list
                    .iter()
                    .map(|element| types::Cell {
                        value: element.to_value(),
                    })
                    .collect(),
            }),
        }
    }
}

/// The elements of a list cell, read in place.
#[derive(Clone, Copy)]
pub struct ListRef<'a> {
    bytes: &'a [u8],
    /// Where the offsets of the elements begin.
    first: usize,
    len: usize,
}

impl<'a> ListRef<'a> {
    fn new(bytes: &'a [u8], cell: RawCell) -> Self {
        let (first, len) = cell.entries();
        Self { bytes, first, len }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// One element, or None past the last.
    pub fn get(&self, index: usize) -> Option<CellRef<'a>> {
        Some(read(self.bytes, self.raw(index)?))
    }

    pub fn iter(&self) -> ListIter<'a> {
        ListIter {
            list: *self,
            next: 0,
        }
    }

    fn raw(&self, index: usize) -> Option<RawCell> {
        if index >= self.len {
            return None;
        }
        let entry = self.first.checked_add(index.checked_mul(4)?)?;
        read_cell(self.bytes, follow(self.bytes, entry)?)
    }
}

impl PartialEq for ListRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl fmt::Debug for ListRef<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for ListRef<'a> {
    type Item = CellRef<'a>;
    type IntoIter = ListIter<'a>;

    fn into_iter(self) -> ListIter<'a> {
        self.iter()
    }
}

/// Iterates over the elements of a [`ListRef`].
#[derive(Debug, Clone)]
pub struct ListIter<'a> {
    list: ListRef<'a>,
    next: usize,
}

impl<'a> Iterator for ListIter<'a> {
    type Item = CellRef<'a>;

    fn next(&mut self) -> Option<CellRef<'a>> {
        let cell = self.list.get(self.next)?;
        self.next += 1;
        Some(cell)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.list.len.saturating_sub(self.next);
        (left, Some(left))
    }
}

impl ExactSizeIterator for ListIter<'_> {}
impl FusedIterator for ListIter<'_> {}

/// Encodes one batch, with cells in schema order. `key` is the branch key of a branched relay.
///
/// # Errors
/// The batch is empty or exceeds a limit (F-6).
pub fn encode_rows(
    subscription: &SubscriptionHandle,
    dialect: &Dialect,
    key: Option<&[CellValue]>,
    rows: &[Vec<CellValue>],
) -> Result<Vec<u8>, EncodeError> {
    if rows.is_empty() {
        return Err(EncodeError::NoRows);
    }
    let mut encoder = Encoder::new(*dialect, dialect.limits.frame);
    let root = encoder.table(|e| {
        let rows = e.table(|e| {
            let subscription = Field::write(subscription, e)?;
            let batch = e.table(|e| {
                let key = match key {
                    Some(cells) => Value::Offset(write_row(e, cells)?),
                    None => Value::Absent,
                };
                let rows = e.each(rows, |e, cells| write_row(e, cells))?;
                Ok([(KEY, key), (ROWS, Value::Offset(rows))])
            })?;
            Ok([(SUBSCRIPTION, subscription), (BATCH, Value::Offset(batch))])
        })?;
        // ServerMessage.body holds SubscriptionRows.
        Ok([(4, Value::Union(7, rows))])
    })?;
    encoder.finish(root, dialect.protocol.identifier())
}

fn write_row(encoder: &mut Encoder, cells: &[CellValue]) -> Result<Offset, EncodeError> {
    encoder.table(|e| {
        let cells = e.each(cells, |e, cell| e.table(|e| Ok([(CELL, cell.write(e)?)])))?;
        Ok([(SOLE_FIELD, Value::Offset(cells))])
    })
}
