//! Locates a reply's Arrow batch before its pieces are concatenated, so that one copy can align it.
//!
//! The input is unverified. A wrong answer only costs alignment, since the frame is verified later.

/// The slot and tag of each union between the root and the batch: ServerMessage.body, Reply.body
/// and ReadEmitterBatchOutcome.disposition.
const UNION_PATH: [(u16, u8); 3] = [(4, 1), (6, 20), (4, 1)];
/// EmitterBatchReceived.batch.
const BATCH: u16 = 12;

/// Returns the offset of the batch, if the frame has one.
pub(crate) fn batch_at(pieces: &[&[u8]]) -> Option<usize> {
    let frame = Pieces(pieces);
    let mut table = frame.reference(0)?;
    for (slot, member) in UNION_PATH {
        if frame.byte(frame.field(table, slot)?)? != member {
            return None;
        }
        table = frame.reference(frame.field(table, slot + 2)?)?;
    }
    // Skip the vector's length prefix.
    frame.reference(frame.field(table, BATCH)?)?.checked_add(4)
}

struct Pieces<'a>(&'a [&'a [u8]]);

impl Pieces<'_> {
    fn byte(&self, mut position: usize) -> Option<u8> {
        for piece in self.0 {
            match position.checked_sub(piece.len()) {
                None => return piece.get(position).copied(),
                Some(remainder) => position = remainder,
            }
        }
        None
    }

    fn bytes<const N: usize>(&self, position: usize) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = self.byte(position.checked_add(index)?)?;
        }
        Some(bytes)
    }

    /// Follows the offset at `position`.
    fn reference(&self, position: usize) -> Option<usize> {
        position.checked_add(usize::try_from(u32::from_le_bytes(self.bytes(position)?)).ok()?)
    }

    /// Returns the position of a table's field, if it is present.
    fn field(&self, table: usize, field: u16) -> Option<usize> {
        let vtable_offset = isize::try_from(i32::from_le_bytes(self.bytes(table)?)).ok()?;
        let vtable = table.checked_add_signed(vtable_offset.checked_neg()?)?;
        let size = u16::from_le_bytes(self.bytes(vtable)?);
        if field >= size {
            return None;
        }
        match u16::from_le_bytes(self.bytes(vtable.checked_add(usize::from(field))?)?) {
            0 => None,
            offset => table.checked_add(usize::from(offset)),
        }
    }
}
