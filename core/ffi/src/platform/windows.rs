//! Windows has no `fork`, and never runs signal handlers on the library's threads.

use std::path::PathBuf;

pub(crate) use nervix_client::start;

pub(crate) fn watch_forks() {}

/// Hosts pass paths as UTF-8.
pub(crate) fn decode_path(bytes: &[u8]) -> Option<PathBuf> {
    std::str::from_utf8(bytes).ok().map(PathBuf::from)
}
