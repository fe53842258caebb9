//! The memory that one conversion may use. A few bytes of input can stand for gigabytes of values.

use std::cell::Cell;

use super::{Converted, Options};

pub(super) const TOO_LARGE: &str = "the data is too large for one batch; send it in parts";

/// Far above what a server accepts in one batch.
const DEFAULT_BYTES: usize = 256 << 20;

/// The bytes that are left, shared by all columns.
pub(super) struct Budget(Cell<usize>);

impl Budget {
    pub(super) fn new(options: &Options) -> Self {
        Self(Cell::new(options.max_bytes.unwrap_or(DEFAULT_BYTES)))
    }

    pub(super) fn remaining(&self) -> usize {
        self.0.get()
    }

    #[inline]
    pub(super) fn spend(&self, bytes: usize) -> Converted {
        self.0
            .set(self.0.get().checked_sub(bytes).ok_or(TOO_LARGE)?);
        Ok(())
    }
}
