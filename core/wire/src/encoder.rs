//! A frame builder that enforces the limits of F-6 as it goes, so that an oversized value is
//! rejected before it is copied.

use flatbuffers::{FlatBufferBuilder, TableFinishedWIPOffset, WIPOffset};

use crate::dialect::{Dialect, ProtocolVersion};
use crate::violation::EncodeError;

/// The offset of a finished table, string or vector.
pub(crate) type Offset = WIPOffset<TableFinishedWIPOffset>;

/// The encoded value of a table field. Scalar variants are named after their size in bytes.
pub(crate) enum Value {
    Absent,
    One([u8; 1]),
    Two([u8; 2]),
    Four([u8; 4]),
    Eight([u8; 8]),
    Fours([u32; 2]),
    Eights([u64; 2]),
    Offset(Offset),
    /// A union tag and its member.
    Union(u8, Offset),
}

/// The initial buffer size, which fits any frame without a large value.
const INITIAL_CAPACITY_BYTES: usize = 1024;

pub(crate) struct Encoder {
    builder: FlatBufferBuilder<'static>,
    depth: usize,
    dialect: Dialect,
    limit: usize,
}

impl Encoder {
    /// Creates an encoder for one frame of at most `limit` bytes.
    pub(crate) fn new(dialect: Dialect, limit: usize) -> Self {
        Self {
            builder: FlatBufferBuilder::with_capacity(INITIAL_CAPACITY_BYTES),
            depth: 0,
            dialect,
            limit,
        }
    }

    pub(crate) fn protocol(&self) -> ProtocolVersion {
        self.dialect.protocol
    }

    /// Writes a table. `fields` writes its children, and returns each slot with its value.
    pub(crate) fn table<const N: usize>(
        &mut self,
        fields: impl FnOnce(&mut Self) -> Result<[(u16, Value); N], EncodeError>,
    ) -> Result<Offset, EncodeError> {
        let limit = self.dialect.limits.depth;
        if self.depth >= limit {
            return Err(EncodeError::TooDeep { limit });
        }
        self.depth += 1;
        let fields = fields(self)?;
        self.depth -= 1;
        self.check_size(0)?;
        Ok(self.write_table(&fields))
    }

    fn write_table(&mut self, fields: &[(u16, Value)]) -> Offset {
        let builder = &mut self.builder;
        let table = builder.start_table();
        // Writing the largest fields first avoids padding.
        for size in [8, 4, 2, 1] {
            for (slot, value) in fields {
                let slot = *slot;
                match (size, value) {
                    (8, Value::Eight(bytes)) => {
                        builder.push_slot_always(slot, u64::from_le_bytes(*bytes));
                    }
                    // A frame is written from its end to its beginning.
                    (8, Value::Eights([first, second])) => {
                        builder.push(*second);
                        builder.push_slot_always(slot, *first);
                    }
                    (4, Value::Fours([first, second])) => {
                        builder.push(*second);
                        builder.push_slot_always(slot, *first);
                    }
                    (4, Value::Four(bytes)) => {
                        builder.push_slot_always(slot, u32::from_le_bytes(*bytes));
                    }
                    (4, Value::Offset(offset)) => builder.push_slot_always(slot, *offset),
                    (4, Value::Union(_, member)) => builder.push_slot_always(slot + 2, *member),
                    (2, Value::Two(bytes)) => {
                        builder.push_slot_always(slot, u16::from_le_bytes(*bytes));
                    }
                    (1, Value::One([byte]) | Value::Union(byte, _)) => {
                        builder.push_slot_always(slot, *byte);
                    }
                    _ => {}
                }
            }
        }
        builder.end_table(table)
    }

    pub(crate) fn string(&mut self, text: &str) -> Result<Offset, EncodeError> {
        let limit = self.dialect.limits.string;
        if text.len() > limit {
            return Err(EncodeError::TooLarge { limit });
        }
        self.check_size(text.len())?;
        Ok(WIPOffset::new(self.builder.create_string(text).value()))
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<Offset, EncodeError> {
        self.check_size(bytes.len())?;
        if self.builder.unfinished_data().is_empty() && bytes.len() > INITIAL_CAPACITY_BYTES {
            // Allocate once, since the builder copies its contents each time it grows.
            self.builder = FlatBufferBuilder::with_capacity(
                bytes.len().saturating_add(INITIAL_CAPACITY_BYTES),
            );
        }
        Ok(WIPOffset::new(self.builder.create_vector(bytes).value()))
    }

    pub(crate) fn numbers(&mut self, numbers: &[u64]) -> Result<Offset, EncodeError> {
        self.entries(numbers.len())?;
        Ok(WIPOffset::new(self.builder.create_vector(numbers).value()))
    }

    /// Writes a vector, encoding each entry with `write_entry`.
    pub(crate) fn each<T>(
        &mut self,
        values: &[T],
        write_entry: impl Fn(&mut Self, &T) -> Result<Offset, EncodeError>,
    ) -> Result<Offset, EncodeError> {
        self.entries(values.len())?;
        let tables: Result<Vec<Offset>, _> = values
            .iter()
            .map(|value| write_entry(self, value))
            .collect();
        Ok(WIPOffset::new(self.builder.create_vector(&tables?).value()))
    }

    /// Finishes the frame with its root table and file identifier.
    pub(crate) fn finish(mut self, root: Offset, identifier: &str) -> Result<Vec<u8>, EncodeError> {
        self.builder.finish(root, Some(identifier));
        let (mut bytes, start) = self.builder.collapse();
        bytes.drain(..start);
        if bytes.len() > self.limit {
            return Err(EncodeError::TooLarge { limit: self.limit });
        }
        Ok(bytes)
    }

    fn entries(&mut self, entries: usize) -> Result<(), EncodeError> {
        let limit = self.dialect.limits.entries;
        if entries > limit {
            return Err(EncodeError::TooManyEntries { entries, limit });
        }
        // No entry of a vector is smaller than the 4 bytes of an offset.
        self.check_size(entries * 4)
    }

    fn check_size(&self, additional: usize) -> Result<(), EncodeError> {
        let used = self.builder.unfinished_data().len();
        if used.saturating_add(additional) > self.limit {
            return Err(EncodeError::TooLarge { limit: self.limit });
        }
        Ok(())
    }
}
