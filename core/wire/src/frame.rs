//! A received frame: immutable, aligned bytes that decoded values share without copying (F-9).

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;

use crate::buffers;
use crate::dialect::Dialect;
use crate::peek::batch_at;

const ALIGNMENT: usize = 64;

/// Immutable bytes with 64-byte alignment at the start, or at a chosen offset. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Frame {
    bytes: Bytes,
    dialect: Dialect,
}

impl Frame {
    /// Copies `bytes`, so that the frame does not keep their buffer alive.
    pub fn copy_from(bytes: &[u8]) -> Self {
        Self::from_chunks(bytes.len(), std::iter::once(bytes))
    }

    /// Concatenates chunks with one copy. `len` is their expected total size.
    pub fn from_chunks<'a>(len: usize, chunks: impl Iterator<Item = &'a [u8]>) -> Self {
        Self::from_chunks_aligned_at(len, 0, chunks)
    }

    /// Like [`Frame::from_chunks`], but aligns the byte at offset `aligned`, because column buffers
    /// are aligned relative to their batch.
    pub fn from_chunks_aligned_at<'a>(
        len: usize,
        aligned: usize,
        chunks: impl Iterator<Item = &'a [u8]>,
    ) -> Self {
        let mut buffer = buffers::with_capacity(len.saturating_add(ALIGNMENT));
        let address = buffer.as_ptr() as usize;
        let remainder = address.wrapping_add(aligned) % ALIGNMENT;
        let padding = if remainder == 0 {
            0
        } else {
            ALIGNMENT - remainder
        };
        buffer.resize(padding, 0);
        for chunk in chunks {
            buffer.extend_from_slice(chunk);
        }
        // `Bytes` takes over the allocation, so the alignment is preserved.
        Self {
            bytes: buffers::share(buffer).slice(padding..),
            dialect: Dialect::default(),
        }
    }

    /// Sets the dialect used to decode the frame.
    pub fn in_dialect(self, dialect: Dialect) -> Self {
        Self { dialect, ..self }
    }

    pub fn dialect(&self) -> &Dialect {
        &self.dialect
    }

    /// Concatenates received pieces with one copy, aligning the Arrow batch if there is one and the
    /// start otherwise.
    pub fn received(len: usize, pieces: &[&[u8]]) -> Self {
        let aligned = batch_at(pieces).unwrap_or(0);
        Self::from_chunks_aligned_at(len, aligned, pieces.iter().copied())
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the bytes without copying them.
    pub fn to_bytes(&self) -> Bytes {
        self.bytes.clone()
    }

    /// Returns `part`, which must be a subslice of this frame, without copying it.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.bytes.slice_ref(part)
    }
}

impl Deref for Frame {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Frame({} bytes)", self.bytes.len())
    }
}
