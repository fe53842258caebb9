//! The worker threads shared by all sessions.
//!
//! Threads do not survive a fork, so each generation lazily starts its own. Runtimes are never
//! dropped, because that would wait for their threads.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::{io, thread};

use nervix_engine::{Error, ErrorKind};
use tokio::runtime::{Builder, Handle};

use crate::fork;
use crate::locks::lock;

/// Each worker has a current-thread runtime. Tokio's multi-thread runtime panics and then hangs if
/// it can spawn only some of its threads.
const WORKERS: usize = 2;

/// A linked list of workers by generation. A process writes only to its own slot, so a child never
/// depends on a half-written one.
struct Generation {
    workers: OnceLock<Vec<Handle>>,
    starting: Mutex<()>,
    next: OnceLock<Box<Generation>>,
}

impl Generation {
    const fn new() -> Self {
        Self {
            workers: OnceLock::new(),
            starting: Mutex::new(()),
            next: OnceLock::new(),
        }
    }
}

static FIRST: Generation = Generation::new();

/// Sessions are assigned to workers round-robin.
static NEXT_WORKER: AtomicUsize = AtomicUsize::new(0);

/// Returns the runtime for a new session. Only a session may take a turn.
pub(crate) fn next_worker() -> Result<&'static Handle, Error> {
    worker(NEXT_WORKER.fetch_add(1, Ordering::Relaxed))
}

/// Returns the worker whose turn it is, starting the workers if necessary.
pub(crate) fn worker(turn: usize) -> Result<&'static Handle, Error> {
    let mut slot = &FIRST;
    for _ in 0..fork::generation() {
        slot = slot.next.get_or_init(|| Box::new(Generation::new()));
    }
    let spawn_error = |error| {
        let reason = format!("the threads of the client could not be started: {error}");
        Error::new(ErrorKind::Connect, reason)
    };
    let _starting = lock(&slot.starting);
    let workers = match slot.workers.get() {
        Some(workers) => workers,
        None => {
            let first = start().map_err(spawn_error)?;
            // One worker is enough if the others fail to start.
            let others = (1..WORKERS).map_while(|_| start().ok());
            let started = std::iter::once(first).chain(others).collect();
            slot.workers.get_or_init(|| started)
        }
    };
    let worker = turn.checked_rem(workers.len());
    worker
        .and_then(|worker| workers.get(worker))
        .ok_or_else(|| Error::new(ErrorKind::Connect, "the client has no threads"))
}

fn start() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("nervix-client".to_owned())
        .spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}
