//! Fork detection and signal masking.

use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::arguments::FfiResult;

static WATCHED: AtomicBool = AtomicBool::new(false);

/// Registers the fork handler. Call it before creating anything that a child must not use.
pub(crate) fn watch_forks() {
    if WATCHED.swap(true, Ordering::SeqCst) {
        return;
    }
    // SAFETY: the handler only increments a counter, which is async-signal-safe. If registration
    // fails for lack of memory, forks go undetected.
    unsafe {
        libc::pthread_atfork(None, None, Some(on_fork_child));
    }
}

extern "C" fn on_fork_child() {
    nervix_client::fork::on_fork();
}

/// Starts the runtime threads with signals blocked, so that host handlers run on host threads.
pub(crate) fn start() -> FfiResult {
    // Synchronous faults must be handled by the thread that caused them.
    const FAULT_SIGNALS: [libc::c_int; 5] = [
        libc::SIGSEGV,
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGILL,
        libc::SIGTRAP,
    ];
    let (mut blocked, mut before) = (MaybeUninit::uninit(), MaybeUninit::uninit());
    // SAFETY: both sets are local and initialised before use. Only this thread's mask changes, and
    // new threads inherit it.
    let changed = unsafe {
        libc::sigfillset(blocked.as_mut_ptr());
        for fault in FAULT_SIGNALS {
            libc::sigdelset(blocked.as_mut_ptr(), fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, blocked.as_ptr(), before.as_mut_ptr()) == 0
    };
    let started = nervix_client::start();
    if changed {
        // SAFETY: restores the mask that was saved above.
        unsafe {
            libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), null_mut());
        }
    }
    started
}

/// A Unix path is any sequence of bytes.
pub(crate) fn decode_path(bytes: &[u8]) -> Option<PathBuf> {
    Some(OsStr::from_bytes(bytes).into())
}
