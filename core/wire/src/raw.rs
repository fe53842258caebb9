//! Positional reads from a FlatBuffer. Only bounds are checked, so callers must verify the frame
//! first.

/// Reads `N` bytes at `position`.
pub(crate) fn array<const N: usize>(bytes: &[u8], position: usize) -> Option<[u8; N]> {
    bytes.get(position..)?.first_chunk::<N>().copied()
}

/// Returns the position of a table's field, if it is present.
pub(crate) fn field(bytes: &[u8], table: usize, slot: u16) -> Option<usize> {
    let vtable_offset = i64::from(i32::from_le_bytes(array(bytes, table)?));
    let vtable = usize::try_from(i64::try_from(table).ok()?.checked_sub(vtable_offset)?).ok()?;
    let len = u16::from_le_bytes(array(bytes, vtable)?);
    if slot.checked_add(2)? > len {
        return None;
    }
    let offset = u16::from_le_bytes(array(bytes, vtable.checked_add(usize::from(slot))?)?);
    if offset == 0 {
        return None;
    }
    table.checked_add(usize::from(offset))
}

/// Follows the offset at `position`.
pub(crate) fn follow(bytes: &[u8], position: usize) -> Option<usize> {
    position.checked_add(u32::from_le_bytes(array(bytes, position)?) as usize)
}

/// The bytes of the vector at `position`.
fn vector(bytes: &[u8], position: usize) -> Option<&[u8]> {
    let len = u32::from_le_bytes(array(bytes, position)?) as usize;
    bytes.get(position.checked_add(4)?..)?.get(..len)
}

/// The string at `position`.
pub(crate) fn string(bytes: &[u8], position: usize) -> Option<&str> {
    std::str::from_utf8(vector(bytes, position)?).ok()
}

/// Returns the position of each table in a vector. An absent vector is empty.
pub(crate) fn tables(
    bytes: &[u8],
    position: Option<usize>,
) -> impl ExactSizeIterator<Item = usize> + '_ {
    let position = position.unwrap_or(bytes.len());
    let len = array(bytes, position).map_or(0, |len| u32::from_le_bytes(len) as usize);
    (0..len).map(move |index| follow(bytes, position + 4 + 4 * index).unwrap_or(bytes.len()))
}
