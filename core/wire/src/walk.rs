//! The fast path for rows: verifies a batch and extracts its cells in a single pass.
//!
//! A batch consists of thousands of small tables with few distinct vtables, so layouts are cached
//! per column. `None` means "fall back to the verifier", never "invalid". All offsets are
//! bounds-checked, and the work is capped by the verifier's limits (F-3), with an estimate for the
//! enclosing tables.

use crate::cells::{number, Kind, RawCell, RawCells};

/// The cells of a batch whose rows all have the same length.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ScannedRows {
    pub(crate) rows: usize,
    /// In column-major order.
    pub(crate) cells: RawCells,
    pub(crate) key: Option<RawCells>,
}

/// An estimate of the tables and bytes that the verifier counts before it reaches the rows.
const ENVELOPE_COST: (usize, usize) = (8, 1024);

/// The tables read here have at most two fields.
const FIRST: usize = 4;
const SECOND: usize = 6;

/// Wider rows use the verifier, because a column's layout cache is much larger than a cell.
const MAX_COLUMNS: usize = 4096;

/// The positions at which all known builders put a cell's tag and value offset.
const TAG: usize = 7;
const VALUE: usize = 8;

/// Scans the RowBatch referenced at `position`. `depth` is the remaining nesting limit, including
/// the batch.
pub(crate) fn walk(bytes: &[u8], position: usize, depth: usize) -> Option<ScannedRows> {
    let mut walk = Walk {
        bytes,
        tables: (bytes.len() / 4).checked_sub(ENVELOPE_COST.0)?,
        apparent: bytes.len().checked_mul(8)?.checked_sub(ENVELOPE_COST.1)?,
    };
    // The batch, a row, a cell and its value.
    let depth = depth.checked_sub(4)?;
    let batch = walk.follow(position)?;
    let mut layout = Layout::UNKNOWN;
    walk.enter(&mut layout, batch)?;
    let [key, rows] = layout.fields;
    let key = match key {
        0 => None,
        key => {
            let vector = walk.cell_vector(&mut layout, batch + key)?;
            let width = walk.count(vector)?;
            (width <= MAX_COLUMNS).then_some(())?;
            let mut cells = RawCells::nulls(width);
            walk.row(
                vector,
                &mut vec![RecentLayouts::default(); width],
                &mut cells,
                (0, 1),
                depth,
            )?;
            Some(cells)
        }
    };
    if rows == 0 {
        return None;
    }
    let rows = walk.follow(batch + rows)?;
    let count = walk.count(rows)?;
    let mut cells = RawCells::default();
    let mut columns = Vec::new();
    for row in 0..count {
        let vector = walk.cell_vector(&mut layout, rows + 4 + 4 * row)?;
        let width = walk.count(vector)?;
        if row == 0 {
            // Each cell costs two tables, so the frame size bounds this allocation.
            let total = count.checked_mul(width)?;
            (width <= MAX_COLUMNS && total <= walk.tables / 2).then_some(())?;
            cells = RawCells::nulls(total);
            columns.resize(width, RecentLayouts::default());
        }
        if width != columns.len() {
            return None;
        }
        walk.row(vector, &mut columns, &mut cells, (row, count), depth)?;
    }
    Some(ScannedRows {
        rows: count,
        cells,
        key,
    })
}

/// A cached vtable, with the offsets of its first two fields. An absent field has offset 0.
#[derive(Debug, Clone, Copy)]
struct Layout {
    vtable: usize,
    length: usize,
    fields: [usize; 2],
}

impl Layout {
    /// An empty cache entry. It has no fields, so an accidental match falls back to the verifier.
    const UNKNOWN: Self = Self {
        vtable: usize::MAX,
        length: 0,
        fields: [0; 2],
    };
}

/// A cell's kind, and the layouts of its two tables.
#[derive(Debug, Clone, Copy)]
struct CellLayout {
    kind: Kind,
    vtables: [usize; 2],
    /// The offset and size of the value field, or 0 if it is absent.
    field: usize,
    width: usize,
    /// The apparent size of both tables, as the verifier counts it.
    apparent: usize,
}

/// A column's last three layouts. Most have two: one for values, and one for nulls or omitted
/// zeros.
type RecentLayouts = [Option<CellLayout>; 3];

struct Walk<'f> {
    bytes: &'f [u8],
    /// The remaining verifier budgets.
    tables: usize,
    apparent: usize,
}

impl Walk<'_> {
    /// Reads `N` bytes. Offset arithmetic elsewhere may wrap, because every access is checked here.
    #[inline(always)]
    fn array<const N: usize>(&self, position: usize) -> Option<[u8; N]> {
        let bytes = self.bytes.get(position..position.wrapping_add(N))?;
        bytes.first_chunk().copied()
    }

    #[inline(always)]
    fn spend(&mut self, tables: usize, apparent: usize) -> Option<()> {
        self.tables = self.tables.checked_sub(tables)?;
        self.apparent = self.apparent.checked_sub(apparent)?;
        Some(())
    }

    /// Follows the offset at `position`.
    #[inline(always)]
    fn follow(&self, position: usize) -> Option<usize> {
        let offset = u32::from_le_bytes(self.array(position)?);
        position
            .is_multiple_of(4)
            .then_some(position.wrapping_add(offset as usize))
    }

    /// Returns the position of a table's vtable.
    #[inline(always)]
    fn vtable(&self, table: usize) -> Option<usize> {
        let vtable_offset = i32::from_le_bytes(self.array(table)?);
        table
            .is_multiple_of(4)
            .then_some(table.wrapping_add_signed(-(vtable_offset as isize)))
    }

    #[cold]
    fn layout(&self, vtable: usize) -> Option<Layout> {
        let number = |position: usize| Some(usize::from(u16::from_le_bytes(self.array(position)?)));
        let length = number(vtable)?;
        if !vtable.is_multiple_of(2)
            || !length.is_multiple_of(2)
            || vtable.checked_add(length)? > self.bytes.len()
        {
            return None;
        }
        let field = |slot| match slot < length {
            true => number(vtable + slot),
            false => Some(0),
        };
        Some(Layout {
            vtable,
            length,
            fields: [field(FIRST)?, field(SECOND)?],
        })
    }

    /// Updates the cached layout for a table, and charges the table to the budgets.
    #[inline(always)]
    fn enter(&mut self, layout: &mut Layout, table: usize) -> Option<()> {
        let vtable = self.vtable(table)?;
        if vtable != layout.vtable {
            *layout = self.layout(vtable)?;
        }
        self.spend(1, apparent_size(layout))
    }

    /// Returns the length of a vector of offsets, after checking its bounds.
    #[inline(always)]
    fn count(&mut self, position: usize) -> Option<usize> {
        let count = u32::from_le_bytes(self.array(position)?) as usize;
        let bytes = count.checked_mul(4)?.checked_add(4)?;
        (position.is_multiple_of(4) && position.checked_add(bytes)? <= self.bytes.len())
            .then_some(())?;
        self.spend(0, bytes)?;
        Some(count)
    }

    /// Returns the cell vector of the Row or BranchKey referenced at `position`.
    #[inline(always)]
    fn cell_vector(&mut self, layout: &mut Layout, position: usize) -> Option<usize> {
        let row = self.follow(position)?;
        self.enter(layout, row)?;
        self.spend(0, 4)?;
        match layout.fields {
            [0, _] => None,
            [cells, _] => self.follow(row + cells),
        }
    }

    /// Reads one row's cell vector into the column-major `cells`.
    #[inline(never)]
    fn row(
        &mut self,
        vector: usize,
        columns: &mut [RecentLayouts],
        cells: &mut RawCells,
        (row, rows): (usize, usize),
        depth: usize,
    ) -> Option<()> {
        // Narrowing to u32 lets the compiler drop overflow checks.
        let mut position = u32::try_from(vector).ok()?;
        let mut index = row;
        for recent in columns {
            position = position.wrapping_add(4);
            let cell = self.cell(position as usize, recent, depth)?;
            cells.set(index, cell)?;
            index = index.wrapping_add(rows);
        }
        Some(())
    }

    /// Reads the cell referenced at `position`, using its column's layout cache.
    #[inline(always)]
    fn cell(
        &mut self,
        position: usize,
        recent: &mut RecentLayouts,
        depth: usize,
    ) -> Option<RawCell> {
        let cell = self.follow(position)?;
        let [tag] = self.array(cell.wrapping_add(TAG))?;
        let value = self.follow(cell.wrapping_add(VALUE))?;
        let vtables = [self.vtable(cell)?, self.vtable(value)?];
        let is_match =
            |cached: &&CellLayout| cached.vtables == vtables && cached.kind as u8 + 1 == tag;
        let layout = match recent.iter().flatten().find(is_match) {
            Some(layout) => layout,
            None => {
                recent.rotate_right(1);
                let [newest, ..] = recent;
                newest.insert(self.cell_layout(tag, vtables)?)
            }
        };
        self.spend(2, layout.apparent)?;
        let kind = layout.kind;
        if layout.width == 0 {
            return Some(RawCell { kind, value: 0 });
        }
        let position = value.wrapping_add(layout.field);
        (position & (layout.width - 1) == 0).then_some(())?;
        let value = match kind {
            Kind::StringCell | Kind::BytesCell => {
                self.varlen(position, kind == Kind::StringCell)?
            }
            Kind::ListCell => self.list(position, depth)?,
            _ => number(self.bytes, position, layout.width)?,
        };
        Some(RawCell { kind, value })
    }

    #[cold]
    fn cell_layout(&self, tag: u8, vtables: [usize; 2]) -> Option<CellLayout> {
        let kind = Kind::from_tag(tag)?;
        let [cell, value] = [self.layout(vtables[0])?, self.layout(vtables[1])?];
        if cell.fields != [TAG, VALUE] {
            return None;
        }
        let [field, _] = value.fields;
        let width = match (kind, field) {
            // These kinds have no default value.
            (
                Kind::F32Cell | Kind::F64Cell | Kind::StringCell | Kind::BytesCell | Kind::ListCell,
                0,
            ) => return None,
            (_, 0) => 0,
            _ => kind.width(),
        };
        Some(CellLayout {
            kind,
            vtables,
            field,
            width,
            apparent: apparent_size(&cell) + apparent_size(&value) + 9,
        })
    }

    /// Verifies the list referenced at `position`, and returns its packed position and length.
    #[inline(never)]
    fn list(&mut self, position: usize, depth: usize) -> Option<u64> {
        let depth = depth.checked_sub(2)?;
        let vector = self.follow(position)?;
        let count = self.count(vector)?;
        let mut recent = RecentLayouts::default();
        for index in 0..count {
            self.cell(vector + 4 + 4 * index, &mut recent, depth)?;
        }
        RawCell::entries_at(vector + 4, u32::try_from(count).ok()?)
    }

    /// Verifies the string or bytes referenced at `position`. Returns as `list` does.
    #[inline(never)]
    fn varlen(&mut self, position: usize, is_text: bool) -> Option<u64> {
        let vector = self.follow(position)?;
        let count = u32::from_le_bytes(self.array(vector)?);
        let first = vector.checked_add(4)?;
        let end = first.checked_add(count as usize)?;
        let value = self.bytes.get(first..end)?;
        vector.is_multiple_of(4).then_some(())?;
        // Most text is ASCII, which is much faster to check.
        let is_utf8 = || value.is_ascii() || std::str::from_utf8(value).is_ok();
        if is_text && !(self.bytes.get(end) == Some(&0) && is_utf8()) {
            return None;
        }
        self.spend(0, value.len() + 8)?;
        RawCell::entries_at(first, count)
    }
}

/// Returns a table's apparent size as the verifier counts it: its offset, its vtable offset, the
/// vtable, the vtable's length and two field offsets.
fn apparent_size(layout: &Layout) -> usize {
    14 + layout.length
}
