//! Exact conversion of Arrow data, CSV, JSON Lines and host values (B-13).
//!
//! Every reader produces [`value::Value`]s, and [`column`] holds the one table that converts them
//! to field types. Errors never contain a value, because it may be sensitive.

mod arrow;
mod budget;
mod column;
mod csv;
mod foreign;
mod host;
mod infer;
mod json;
mod names;
mod number;
mod options;
mod text;
mod time;
mod value;

pub use arrow::{write_text, Conversion};
pub use host::Converter;
pub use infer::InferredColumn;
pub use options::Options;
pub use text::{infer_text, read_text, Consumed};

use crate::BatchError;

/// Why data was refused, and where.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataError {
    pub reason: String,
    pub column: Option<String>,
    /// Counted from 0 within the data of this call.
    pub row: Option<usize>,
    /// The line on which the row starts, counted from 0 within the text of this call.
    pub line: Option<usize>,
    /// The memory budget ran out, so fewer rows at a time may succeed.
    pub too_large: bool,
}

impl DataError {
    fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            ..Self::default()
        }
    }

    fn in_column(column: &str, reason: impl Into<String>) -> Self {
        Self {
            column: Some(column.to_owned()),
            ..Self::new(reason)
        }
    }

    fn too_large(column: &str) -> Self {
        Self {
            too_large: true,
            ..Self::in_column(column, budget::TOO_LARGE)
        }
    }

    fn at_row(self, row: usize) -> Self {
        Self {
            row: Some(row),
            ..self
        }
    }
}

impl From<BatchError> for DataError {
    fn from(refusal: BatchError) -> Self {
        Self::new(refusal.message())
    }
}

/// The result of converting one value. The reason is static, so it cannot leak the value.
type Converted<T = ()> = Result<T, &'static str>;

/// Bounds the memory for splitting one row of text.
const MAX_CELLS: usize = 1 << 20;
const TOO_MANY_CELLS: &str = "the row has more than a million cells";

const OUT_OF_RANGE: &str = "the value is out of range";
