//! Fork detection.
//!
//! The generation counts the forks since the library was loaded. Only the forking thread survives
//! in a child, so locks may stay held forever, and sockets are shared with the parent. Objects that
//! own a lock, a thread or a socket record their generation, and are leaked in any later one.

use std::sync::atomic::{AtomicU64, Ordering};

static GENERATION: AtomicU64 = AtomicU64::new(0);

/// Returns this process's generation. Lock-free.
pub fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

/// Must be called in a forked child before any other use of the library. Async-signal-safe.
pub fn on_fork() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
}
