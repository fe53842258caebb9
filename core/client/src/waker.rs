//! Wakes an event loop through a descriptor that is readable while calls are ready to resume.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex};

use nervix_engine::{Error, ErrorKind};

use crate::fork;
use crate::locks::lock;
use crate::platform::{descriptor, socket_pair, Socket};

/// Notifies one event loop when its non-blocking calls can be resumed.
#[derive(Debug, Clone)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    generation: u64,
    /// The keys of the ready calls.
    keys: Mutex<Vec<u64>>,
    /// A socket pair that holds one byte while `keys` is non-empty. Leaked after a fork.
    socket: Option<(Socket, Socket)>,
}

impl Waker {
    pub fn new() -> Result<Self, Error> {
        let open = || {
            let (reader, writer) = socket_pair()?;
            reader.set_nonblocking(true)?;
            writer.set_nonblocking(true)?;
            Ok((reader, writer))
        };
        let socket = open().map_err(|error: std::io::Error| {
            let reason = format!("cannot create a socket to wake the event loop: {error}");
            Error::new(ErrorKind::Connect, reason)
        })?;
        let shared = Shared {
            generation: fork::generation(),
            keys: Mutex::default(),
            socket: Some(socket),
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Returns the descriptor to poll for readability.
    pub fn descriptor(&self) -> i32 {
        let socket = self.shared.socket.as_ref();
        socket.map_or(-1, |(reader, _)| descriptor(reader))
    }

    /// Takes up to `capacity` ready keys. The descriptor stays readable while more remain.
    pub fn take(&self, capacity: usize) -> Vec<u64> {
        let Some((reader, _)) = self.socket() else {
            return Vec::new();
        };
        let mut keys = lock(&self.shared.keys);
        let count = capacity.min(keys.len());
        let rest = keys.split_off(count);
        let ready_keys = std::mem::replace(&mut *keys, rest);
        if keys.is_empty() {
            let _ = { reader }.read(&mut [0]);
        }
        ready_keys
    }

    pub(crate) fn wake(&self, key: u64) {
        if let Some((_, writer)) = self.socket() {
            let mut keys = lock(&self.shared.keys);
            if keys.is_empty() {
                let _ = { writer }.write(&[0]);
            }
            keys.push(key);
        }
    }

    /// Returns `None` after a fork.
    fn socket(&self) -> Option<(&Socket, &Socket)> {
        let socket = self.shared.socket.as_ref();
        let socket = socket.filter(|_| self.shared.generation == fork::generation());
        socket.map(|(reader, writer)| (reader, writer))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if self.generation != fork::generation() {
            std::mem::forget(self.socket.take());
        }
    }
}
