//! A pool of frame and batch buffers. Reusing them avoids the page faults of fresh memory.

use std::sync::Mutex;

use bytes::Bytes;

/// Smaller buffers are cheap to allocate, so they are not pooled.
const MIN_POOLED_BYTES: usize = 32 << 10;

/// The pool's total capacity. The oldest buffers are evicted first.
const POOL_CAPACITY_BYTES: usize = 16 << 20;

/// Only ever taken with `try_lock`: after a fork, the lock's owner may no longer exist.
static POOL: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

/// Returns an empty buffer with a capacity of at least `size` bytes.
pub fn with_capacity(size: usize) -> Vec<u8> {
    if size < MIN_POOLED_BYTES {
        return Vec::with_capacity(size);
    }
    // Rounded up, because the next batch may be a little larger.
    let size = size.checked_next_power_of_two().unwrap_or(size);
    let reused_buffer = POOL.try_lock().ok().and_then(|mut pool| {
        // The newest is most likely in the processor's cache.
        let newest = pool.iter().rposition(|buffer| buffer.capacity() == size)?;
        Some(pool.remove(newest))
    });
    reused_buffer.unwrap_or_else(|| Vec::with_capacity(size))
}

/// Converts a buffer into `Bytes` that return it to the pool when the last clone is dropped.
pub fn share(buffer: Vec<u8>) -> Bytes {
    if buffer.capacity() < MIN_POOLED_BYTES {
        return buffer.into();
    }
    Bytes::from_owner(PooledBuffer(buffer))
}

struct PooledBuffer(Vec<u8>);

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut buffer = std::mem::take(&mut self.0);
        buffer.clear();
        let Ok(mut pool) = POOL.try_lock() else {
            return;
        };
        pool.push(buffer);
        while pool.iter().map(Vec::capacity).sum::<usize>() > POOL_CAPACITY_BYTES {
            pool.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fills, shares and drops a buffer, and returns its address.
    fn use_buffer(size: usize, byte: u8) -> *const u8 {
        let mut filled = with_capacity(size);
        assert!(filled.is_empty() && filled.capacity() >= size);
        filled.resize(size, byte);
        let shared = share(filled);
        assert!(shared.len() == size && shared.iter().all(|value| *value == byte));
        shared.as_ptr()
    }

    #[test]
    fn large_buffers_are_reused() {
        // Another test may use it first.
        assert!((0..100).any(|byte| use_buffer(300_000, byte) == use_buffer(290_000, byte + 1)));
        let all = [(); 40].map(|()| with_capacity(1 << 20));
        drop(all.map(share));
        let count = POOL.lock().map_or(0, |pool| pool.len());
        assert!((1..=16).contains(&count), "{count} buffers of a megabyte");
    }

    #[test]
    fn small_buffers_bypass_pool() {
        use_buffer(100, 1);
    }
}
