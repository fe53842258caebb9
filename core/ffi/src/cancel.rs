//! Cancel tokens (`nx_cancel`) and event loop wakers (`nxx_waker`).

use std::ptr::null_mut;
use std::time::Duration;

use nervix_client::{Cancel, Waker};

use crate::arguments::{export, export_free, fill, Out, OutBuffer};
use crate::platform;

fn deadline(millis: u64) -> Option<Duration> {
    (millis != u64::MAX).then(|| Duration::from_millis(millis))
}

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

    fn nxx_cancel_in_slices(
        slice_millis: u64,
        deadline_millis: u64,
        out: Out<*mut Cancel>,
    ) -> FfiResult {
        platform::watch_forks();
        let slice = Duration::from_millis(slice_millis);
        out.put_boxed(Cancel::with_time_slice(slice, deadline(deadline_millis)))
    }

    fn nxx_waker_new(descriptor: Out<i32>, out: Out<*mut Waker>) -> FfiResult {
        platform::watch_forks();
        let waker = Waker::new()?;
        descriptor.put(waker.descriptor())?;
        out.put_boxed(waker)
    }

    fn nxx_waker_take(waker: &Waker, (keys, keys_capacity): OutBuffer<u64>) -> usize {
        let Ok(buffer) = keys.bytes() else {
            return 0;
        };
        let ready_keys = waker.take(buffer.len() / size_of::<u64>());
        fill(buffer, ready_keys.iter().copied());
        ready_keys.len()
    }

    fn nxx_cancel_woken_by(
        waker: &Waker,
        key: u64,
        deadline_millis: u64,
        out: Out<*mut Cancel>,
    ) -> FfiResult {
        out.put_boxed(Cancel::with_waker(waker, key, deadline(deadline_millis)))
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
