//! Tells a host which of its non-blocking calls can be resumed.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use crate::fork;
use crate::locks::{self, lock};
use crate::platform::{descriptor, socket_pair, Socket};

/// A queue of the keys of calls that can be resumed. A host blocks in [`Waker::take`], or polls a
/// descriptor. Clones share state. After a fork, an inherited waker does nothing.
#[derive(Debug, Clone)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    generation: u64,
    /// Leaked after a fork, because the child may have closed the sockets and reused their numbers.
    state: Option<Mutex<State>>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    keys: VecDeque<u64>,
    /// The threads that are blocked in `take`.
    sleepers: usize,
    /// Created on demand. It is readable while `keys` is non-empty.
    sockets: Option<Sockets>,
}

#[derive(Debug)]
struct Sockets {
    reader: Socket,
    writer: Socket,
}

impl Sockets {
    fn open() -> io::Result<Self> {
        let (reader, writer) = socket_pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Self { reader, writer })
    }

    fn make_readable(&self) {
        // A full socket is readable already.
        let _ = (&self.writer).write(&[0]);
    }

    fn drain(&self) {
        let _ = (&self.reader).read(&mut [0; 256]);
    }
}

impl Default for Waker {
    fn default() -> Self {
        Self::new()
    }
}

impl Waker {
    pub fn new() -> Self {
        let shared = Shared {
            generation: fork::generation(),
            state: Some(Mutex::default()),
            changed: Condvar::new(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns the descriptor to poll for readability. There is none after a fork, or while the
    /// process cannot open another.
    pub fn descriptor(&self) -> Option<i32> {
        let mut state = lock(self.state()?);
        let sockets = state.sockets.take().or_else(|| Sockets::open().ok())?;
        if !state.keys.is_empty() {
            sockets.make_readable();
        }
        Some(descriptor(&state.sockets.insert(sockets).reader))
    }

    /// Takes up to `capacity` keys, waiting up to `timeout` for the first.
    pub fn take(&self, capacity: usize, timeout: Duration) -> Vec<u64> {
        let Some(state) = self.state() else {
            return Vec::new();
        };
        let deadline = Instant::now().checked_add(timeout);
        let mut state = lock(state);
        while state.keys.is_empty() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            state.sleepers = state.sleepers.saturating_add(1);
            state = locks::wait(&self.shared.changed, state, deadline);
            state.sleepers = state.sleepers.saturating_sub(1);
        }
        let count = capacity.min(state.keys.len());
        let keys = state.keys.drain(..count).collect();
        if let Some(sockets) = state.sockets.as_ref().filter(|_| state.keys.is_empty()) {
            sockets.drain();
        }
        keys
    }

    /// Queues `key`.
    pub fn wake(&self, key: u64) {
        let Some(state) = self.state() else { return };
        let mut state = lock(state);
        if state.keys.back() == Some(&key) {
            return;
        }
        if let Some(sockets) = state.sockets.as_ref().filter(|_| state.keys.is_empty()) {
            sockets.make_readable();
        }
        state.keys.push_back(key);
        let has_sleepers = state.sleepers > 0;
        drop(state);
        if has_sleepers {
            self.shared.changed.notify_all();
        }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.shared.generation
    }

    /// Returns a number that only the clones of this waker share.
    pub(crate) fn identity(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    /// Returns `None` after a fork.
    fn state(&self) -> Option<&Mutex<State>> {
        let state = self.shared.state.as_ref();
        state.filter(|_| self.shared.generation == fork::generation())
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if self.generation != fork::generation() {
            std::mem::forget(self.state.take());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn is_readable(waker: &Waker) -> bool {
        let state = lock(waker.state().unwrap());
        let sockets = state.sockets.as_ref().unwrap();
        let is_readable = (&sockets.reader).read(&mut [0]).is_ok();
        if is_readable {
            sockets.make_readable();
        }
        is_readable
    }

    #[test]
    fn take_blocks_until_woken() {
        let waker = Waker::new();
        assert!(waker.take(1, Duration::from_millis(1)).is_empty());
        std::thread::scope(|scope| {
            let taken = scope.spawn(|| waker.take(8, Duration::MAX));
            while lock(waker.state().unwrap()).sleepers == 0 {
                std::thread::yield_now();
            }
            waker.wake(7);
            assert_eq!(taken.join().unwrap(), [7]);
        });
    }

    #[cfg(unix)]
    #[test]
    fn descriptor_is_readable_while_keys_remain() {
        let waker = Waker::new();
        for key in [1, 2, 2] {
            waker.wake(key);
        }
        waker.descriptor().unwrap();
        for key in [1, 2] {
            assert!(is_readable(&waker));
            assert_eq!(waker.take(1, Duration::ZERO), [key]);
        }
        assert!(!is_readable(&waker));
        waker.wake(3);
        assert!(is_readable(&waker));
    }
}
