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
pub extern "C" fn nx_cancel_new() -> *mut Cancel {
    std::panic::catch_unwind(|| {
        platform::watch_forks();
        Box::into_raw(Box::new(Cancel::new()))
    })
    .unwrap_or(null_mut())
}

export! {
    fn nx_cancel_with_deadline(deadline_millis: u64, out: Out<*mut Cancel>) -> FfiResult {
        platform::watch_forks();
        out.give(Cancel::with_deadline(Duration::from_millis(deadline_millis)))
    }

    fn nxx_cancel_in_slices(
        slice_millis: u64,
        deadline_millis: u64,
        out: Out<*mut Cancel>,
    ) -> FfiResult {
        platform::watch_forks();
        out.give(Cancel::in_slices(Duration::from_millis(slice_millis), deadline(deadline_millis)))
    }

    fn nxx_waker_new(descriptor: Out<i32>, out: Out<*mut Waker>) -> FfiResult {
        platform::watch_forks();
        let waker = Waker::new()?;
        descriptor.put(waker.descriptor())?;
        out.give(waker)
    }

    fn nxx_waker_take(waker: &Waker, (keys, keys_capacity): OutBuffer<u64>) -> usize {
        let Ok(places) = keys.bytes() else {
            return 0;
        };
        let taken = waker.take(places.len() / size_of::<u64>());
        fill(places, taken.iter().copied());
        taken.len()
    }

    fn nxx_cancel_woken_by(
        waker: &Waker,
        key: u64,
        deadline_millis: u64,
        out: Out<*mut Cancel>,
    ) -> FfiResult {
        out.give(Cancel::woken_by(waker, key, deadline(deadline_millis)))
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
