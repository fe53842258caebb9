//! Archives stored in anonymous temporary files, which are deleted on drop.

use std::fs::File;
use std::io::{self, Read, Write};

/// A fully written archive.
#[derive(Debug)]
pub(crate) struct Spool {
    file: File,
    pub bytes: u64,
    pub digest: [u8; 32],
}

/// An archive that is being written.
pub(crate) struct SpoolWriter {
    file: File,
    pub bytes: u64,
    hasher: blake3::Hasher,
}

impl SpoolWriter {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile()?,
            bytes: 0,
            hasher: blake3::Hasher::new(),
        })
    }

    pub(crate) fn finish(self) -> Spool {
        Spool {
            file: self.file,
            bytes: self.bytes,
            digest: *self.hasher.finalize().as_bytes(),
        }
    }
}

impl Write for SpoolWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Spool {
    /// Returns an independent reader for a byte range.
    pub(crate) fn part(&self, offset: u64, bytes: u64) -> SpoolReader<'_> {
        SpoolReader {
            file: &self.file,
            offset,
            end: offset.saturating_add(bytes).min(self.bytes),
        }
    }

    pub(crate) fn reader(&self) -> SpoolReader<'_> {
        self.part(0, self.bytes)
    }
}

pub(crate) struct SpoolReader<'a> {
    file: &'a File,
    offset: u64,
    end: u64,
}

impl Read for SpoolReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = usize::try_from(self.end.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        let room = remaining.min(buffer.len());
        let Some(buffer) = buffer.get_mut(..room) else {
            return Ok(0);
        };
        let read = crate::platform::read_at(self.file, buffer, self.offset)?;
        self.offset = self.offset.saturating_add(read as u64);
        Ok(read)
    }
}
