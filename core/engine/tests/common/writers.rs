//! Writers whose batches are just their rows, concatenated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_engine::{Call, Row, RowEncoder, WriterId, WriterOptions};

use super::MS;

pub(crate) const LINGER: u64 = 5 * MS;

#[derive(Debug)]
struct Concatenate;

impl RowEncoder for Concatenate {
    fn overhead(&self) -> usize {
        0
    }

    fn encode(&self, rows: &[u8], _: usize) -> Result<Bytes, String> {
        Ok(Bytes::copy_from_slice(rows))
    }
}

pub(crate) fn encoder() -> Arc<dyn RowEncoder> {
    Arc::new(Concatenate)
}

pub(crate) fn options() -> WriterOptions {
    WriterOptions {
        linger: Duration::from_nanos(LINGER),
        batch_rows: 3,
        batch_bytes: 100,
        buffer_batches: 2,
        ordered: false,
        reopen: false,
    }
}

pub(crate) fn write(writer: WriterId, data: &[u8]) -> Call {
    let row = Row {
        data: Bytes::copy_from_slice(data),
        size: data.len(),
        cause: None,
    };
    Call::Write(writer, row)
}
