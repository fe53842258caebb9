//! Columnar batches and their canonical Arrow IPC encoding (P-3, EC-3).
//!
//! Streams from a peer are untrusted: invalid input returns an error and never panics. This crate
//! is independent of sessions and handles.

#![forbid(unsafe_code)]

#[cfg(target_endian = "big")]
compile_error!(
    "Arrow IPC streams hold values in little-endian order, and columns are read in place"
);

mod batch;
mod builder;
mod convert;
mod fields;
mod packed;
mod read;
mod rows;
mod write;

use std::fmt;

pub use batch::{Batch, Varlen};
pub use builder::Builder;
pub use convert::{
    infer_text, read_text, write_text, Consumed, Conversion, Converter, DataError, InferredColumn,
    Options,
};
pub use fields::{difference, levels, width};
pub use packed::RowFormat;

/// An error from building, reading or encoding a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchError {
    /// An argument is invalid.
    Argument(String),
    /// The operation does not apply to the column's type.
    Type(String),
    /// An IPC stream is malformed or does not match the schema.
    Stream(String),
}

impl BatchError {
    pub fn message(&self) -> &str {
        match self {
            Self::Argument(message) | Self::Type(message) | Self::Stream(message) => message,
        }
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.message())
    }
}

impl std::error::Error for BatchError {}
