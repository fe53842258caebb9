//! The encoding of row cells: vtable slots, verification and raw reads. `rows` checks cells against
//! a schema.

use std::marker::PhantomData;

use flatbuffers::{ForwardsUOffset, InvalidFlatbuffer, Vector, Verifiable, Verifier};

use crate::raw::{array, field, follow};

/// The slots of SubscriptionRows.
pub(crate) const SUBSCRIPTION: u16 = 4;
pub(crate) const BATCH: u16 = 6;
/// The slots of a RowBatch.
pub(crate) const KEY: u16 = 4;
pub(crate) const ROWS: u16 = 6;
/// The slot of a Cell's kind. The next slot has its value.
pub(crate) const CELL: u16 = 4;
/// The slot of the only field of a Row, a BranchKey or a cell value.
pub(crate) const SOLE_FIELD: u16 = 4;

/// Kinds of cells, in the order of the union CellValue.
#[allow(clippy::enum_variant_names)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    NullCell,
    RedactedCell,
    U8Cell,
    I8Cell,
    U16Cell,
    I16Cell,
    U32Cell,
    I32Cell,
    U64Cell,
    I64Cell,
    F32Cell,
    F64Cell,
    BoolCell,
    StringCell,
    DatetimeCell,
    ListCell,
    BytesCell,
    DurationCell,
}

impl Kind {
    /// Returns the kind for a union tag. Tag 0 means none.
    #[rustfmt::skip]
    pub(crate) fn from_tag(number: u8) -> Option<Self> {
        use Kind::*;
        const ALL: [Kind; 18] = [
            NullCell, RedactedCell, U8Cell, I8Cell, U16Cell, I16Cell, U32Cell, I32Cell, U64Cell,
            I64Cell, F32Cell, F64Cell, BoolCell, StringCell, DatetimeCell, ListCell, BytesCell,
            DurationCell,
        ];
        ALL.get(usize::from(number).checked_sub(1)?).copied()
    }

    /// Returns the inline size of the value field, in bytes.
    pub(crate) fn width(self) -> usize {
        match self {
            Self::NullCell | Self::RedactedCell => 0,
            Self::U8Cell | Self::I8Cell | Self::BoolCell => 1,
            Self::U16Cell | Self::I16Cell => 2,
            Self::U32Cell | Self::I32Cell | Self::F32Cell => 4,
            Self::StringCell | Self::BytesCell | Self::ListCell => 4,
            Self::U64Cell | Self::I64Cell | Self::F64Cell => 8,
            Self::DatetimeCell | Self::DurationCell => 8,
        }
    }
}

/// A cell's kind and the bits of its value. For strings, bytes and lists, `value` packs a position
/// and a length; see `entries`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RawCell {
    pub(crate) kind: Kind,
    pub(crate) value: u64,
}

impl RawCell {
    pub(crate) const NULL: Self = Self {
        kind: Kind::NullCell,
        value: 0,
    };

    /// Packs the position and length of a vector into a cell value.
    pub(crate) fn entries_at(first: usize, length: u32) -> Option<u64> {
        let first = u32::try_from(first).ok()?;
        Some(u64::from(length) << 32 | u64::from(first))
    }

    /// Returns the frame position and length of a string, bytes or list value. A null has length 0.
    pub(crate) fn entries(self) -> (usize, usize) {
        let [first, length] = [self.value, self.value >> 32].map(|half| half as u32 as usize);
        (first, length)
    }
}

/// Cells in struct-of-arrays form, since most readers need only the kinds or only the values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct RawCells {
    pub(crate) kinds: Vec<Kind>,
    pub(crate) values: Vec<u64>,
}

impl RawCells {
    pub(crate) fn nulls(count: usize) -> Self {
        Self {
            kinds: vec![Kind::NullCell; count],
            values: vec![0; count],
        }
    }

    /// Returns the heap memory in use, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        size_of_val(self.kinds.as_slice()).saturating_add(size_of_val(self.values.as_slice()))
    }

    #[inline(always)]
    pub(crate) fn set(&mut self, index: usize, cell: RawCell) -> Option<()> {
        *self.kinds.get_mut(index)? = cell.kind;
        *self.values.get_mut(index)? = cell.value;
        Some(())
    }
}

impl Extend<RawCell> for RawCells {
    fn extend<T: IntoIterator<Item = RawCell>>(&mut self, cells: T) {
        for cell in cells {
            self.kinds.push(cell.kind);
            self.values.push(cell.value);
        }
    }
}

/// Reads a little-endian number of `width` bytes.
#[inline(always)]
pub(crate) fn number(bytes: &[u8], offset: usize, width: usize) -> Option<u64> {
    Some(match width {
        1 => u8::from_le_bytes(array(bytes, offset)?).into(),
        2 => u16::from_le_bytes(array(bytes, offset)?).into(),
        4 => u32::from_le_bytes(array(bytes, offset)?).into(),
        _ => u64::from_le_bytes(array(bytes, offset)?),
    })
}

/// Reads a verified cell. Returns `None` if its kind is undeclared or a float is absent (F-4).
pub(crate) fn read_cell(bytes: &[u8], cell: usize) -> Option<RawCell> {
    let kind = Kind::from_tag(*bytes.get(field(bytes, cell, CELL)?)?)?;
    let offset = || {
        field(
            bytes,
            follow(bytes, field(bytes, cell, CELL + 2)?)?,
            SOLE_FIELD,
        )
    };
    let value = match kind {
        Kind::NullCell | Kind::RedactedCell => 0,
        Kind::StringCell | Kind::BytesCell | Kind::ListCell => {
            let vector = follow(bytes, offset()?)?;
            let length = u32::from_le_bytes(array(bytes, vector)?);
            RawCell::entries_at(vector.checked_add(4)?, length)?
        }
        Kind::F32Cell | Kind::F64Cell => number(bytes, offset()?, kind.width())?,
        _ => match offset() {
            Some(offset) => number(bytes, offset, kind.width())?,
            None => 0,
        },
    };
    Some(RawCell { kind, value })
}

type VerifyResult = Result<(), InvalidFlatbuffer>;

/// The verifier for a RowBatch.
pub(crate) struct Batch;

impl Verifiable for Batch {
    fn run_verifier(v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
        v.visit_table(offset)?
            .visit_field::<ForwardsUOffset<Cells>>("branch_key", KEY, false)?
            .visit_field::<Tables<Cells>>("rows", ROWS, true)?
            .finish();
        Ok(())
    }
}

/// An offset to a vector of tables.
type Tables<T> = ForwardsUOffset<Vector<'static, ForwardsUOffset<T>>>;
/// A Row, a BranchKey or a ListCell.
type Cells = SingleField<Tables<Cell>>;

/// A table with one field.
struct SingleField<T, const REQUIRED: bool = true>(PhantomData<T>);

impl<T: Verifiable, const REQUIRED: bool> Verifiable for SingleField<T, REQUIRED> {
    fn run_verifier(v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
        v.visit_table(offset)?
            .visit_field::<T>("value", SOLE_FIELD, REQUIRED)?
            .finish();
        Ok(())
    }
}

struct Cell;

impl Verifiable for Cell {
    fn run_verifier(v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
        v.visit_table(offset)?
            .visit_union::<u8, _>("value_type", CELL, "value", CELL + 2, true, verify_value)?
            .finish();
        Ok(())
    }
}

fn verify_value(kind: u8, v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
    match Kind::from_tag(kind) {
        Some(Kind::NullCell | Kind::RedactedCell) => {
            let table = v.get_uoffset(offset)? as usize;
            v.visit_table(offset.saturating_add(table))?.finish();
            Ok(())
        }
        Some(Kind::U8Cell | Kind::I8Cell | Kind::BoolCell) => scalar::<u8>(v, offset),
        Some(Kind::U16Cell | Kind::I16Cell) => scalar::<u16>(v, offset),
        Some(Kind::U32Cell | Kind::I32Cell | Kind::F32Cell) => scalar::<u32>(v, offset),
        Some(
            Kind::U64Cell | Kind::I64Cell | Kind::F64Cell | Kind::DatetimeCell | Kind::DurationCell,
        ) => scalar::<u64>(v, offset),
        Some(Kind::StringCell) => verify_single_field::<ForwardsUOffset<&str>>(v, offset),
        Some(Kind::BytesCell) => verify_single_field::<ForwardsUOffset<Vector<'_, u8>>>(v, offset),
        Some(Kind::ListCell) => verify_single_field::<Tables<Cell>>(v, offset),
        // `read_cell` rejects it later (F-4).
        None => Ok(()),
    }
}

fn scalar<T: Verifiable>(v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
    <ForwardsUOffset<SingleField<T, false>>>::run_verifier(v, offset)
}

fn verify_single_field<T: Verifiable>(v: &mut Verifier<'_, '_>, offset: usize) -> VerifyResult {
    <ForwardsUOffset<SingleField<T>>>::run_verifier(v, offset)
}
