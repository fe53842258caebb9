//! Telling an event loop which of its calls can go on.
//!
//! Owns one descriptor, which is readable while there is something to tell. Knows nothing of what the calls wait for.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex};

use nervix_engine::{Error, ErrorKind};

use crate::fork;
use crate::locks::lock;
use crate::platform::{descriptor, socket_pair, Socket};

/// One event loop of the host. Calls under its tokens never wait: the loop is told when to make them again.
#[derive(Debug, Clone)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    generation: u64,
    /// The keys of the calls to make again.
    keys: Mutex<Vec<u64>>,
    /// The two ends of a socket, with one byte in it while there are keys. Given up, not closed, in a later generation.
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
            let why = format!("there is no socket to wake the event loop with: {error}");
            Error::new(ErrorKind::Connect, why)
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

    /// What the event loop watches.
    pub fn descriptor(&self) -> i32 {
        let socket = self.shared.socket.as_ref();
        socket.map_or(-1, |(reader, _)| descriptor(reader))
    }

    /// Takes the keys of calls that can go on, as many as there is room for. The descriptor stays readable while there are more.
    pub fn take(&self, room: usize) -> Vec<u64> {
        let Some((reader, _)) = self.socket() else {
            return Vec::new();
        };
        let mut keys = lock(&self.shared.keys);
        let taken = room.min(keys.len());
        let rest = keys.split_off(taken);
        let taken = std::mem::replace(&mut *keys, rest);
        if keys.is_empty() {
            let _ = { reader }.read(&mut [0]);
        }
        taken
    }

    pub(crate) fn tell(&self, key: u64) {
        if let Some((_, writer)) = self.socket() {
            let mut keys = lock(&self.shared.keys);
            if keys.is_empty() {
                let _ = { writer }.write(&[0]);
            }
            keys.push(key);
        }
    }

    /// None in a child of the process that made it.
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
