//! Cancel tokens (`nx_cancel`) and wakers (`nxx_waker`).

use std::ptr::null_mut;
use std::time::Duration;

use nervix_client::{Cancel, Waker};

use crate::arguments::{export, export_free, fill, Out, OutBuffer};
use crate::platform;

#[no_mangle]
pub(crate) extern "C" fn nx_cancel_new() -> *mut Cancel {
    std::panic::catch_unwind(|| {
        platform::watch_forks();
        Box::into_raw(Box::new(Cancel::new()))
    })
    .unwrap_or(null_mut())
}

export! {
    fn nx_cancel_with_deadline(deadline_millis: u64, out: Out<*mut Cancel>) -> FfiResult {
        platform::watch_forks();
        out.put_boxed(Cancel::with_deadline(Duration::from_millis(deadline_millis)))
    }

    fn nxx_waker_new(out: Out<*mut Waker>) -> FfiResult {
        platform::watch_forks();
        out.put_boxed(Waker::new())
    }

    fn nxx_waker_descriptor(waker: &Waker, out: Out<i32>) -> bool {
        waker.descriptor().is_some_and(|descriptor| out.put(descriptor).is_ok())
    }

    fn nxx_waker_take(
        waker: &Waker,
        wait_millis: u64,
        (keys, keys_capacity): OutBuffer<u64>,
    ) -> usize {
        let Ok(buffer) = keys.bytes() else {
            return 0;
        };
        let capacity = buffer.len() / size_of::<u64>();
        let ready_keys = waker.take(capacity, Duration::from_millis(wait_millis));
        fill(buffer, ready_keys.iter().copied());
        ready_keys.len()
    }

    fn nxx_waker_wake(waker: &Waker, key: u64) {
        waker.wake(key)
    }

    fn nxx_cancel_with_waker(waker: &Waker, key: u64, out: Out<*mut Cancel>) -> FfiResult {
        out.put_boxed(Cancel::with_waker(waker, key))
    }

    fn nxx_cancel_expire(cancel: &Cancel) {
        cancel.expire()
    }

    fn nxx_cancel_is_pending(cancel: &Cancel) -> bool {
        cancel.is_pending()
    }

    fn nx_cancel_trigger(cancel: &Cancel) {
        cancel.trigger()
    }
}

export_free!(nx_cancel_free, Cancel);
export_free!(nxx_waker_free, Waker);
