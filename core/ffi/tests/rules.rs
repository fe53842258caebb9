//! The binding rule that only a Rust host can exercise.

#![allow(clippy::unwrap_used)]

extern crate nervix_client_ffi as _;

use std::ffi::c_void;
use std::ptr::{null, null_mut};

extern "C" {
    fn nx_session_connect(
        server: *const u8,
        server_len: usize,
        domain: *const u8,
        domain_len: usize,
        username: *const u8,
        username_len: usize,
        password: *const u8,
        password_len: usize,
        cancel: *const c_void,
        out: *mut *mut c_void,
    ) -> *mut c_void;
    fn nx_error_kind_of(error: *const c_void) -> i32;
    fn nx_error_free(error: *mut c_void);
}

/// Connects to a closed port, and returns the kind of the error.
fn connect() -> i32 {
    let server = b"http://127.0.0.1:9";
    let (text, len, none) = (server.as_ptr(), server.len(), null());
    let mut session = null_mut();
    // SAFETY: the buffer length is correct, the output is writable, and the error is freed once.
    unsafe {
        let error = nx_session_connect(text, len, none, 0, none, 0, none, 0, null(), &mut session);
        let kind = nx_error_kind_of(error);
        nx_error_free(error);
        kind
    }
}

// rule: B-5
#[test]
fn call_does_not_depend_on_the_callers_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let kind = runtime.block_on(async { connect() });
    assert_eq!(kind, nervix_engine::ErrorKind::Connect as i32);
}
