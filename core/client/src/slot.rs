//! A one-shot result that a host thread can block on.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use nervix_engine::Stop;

use crate::cancel::{CallWaker, Cancel, Waiter};
use crate::locks::{self, lock};

#[derive(Debug)]
pub(crate) struct Slot<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    result: Option<T>,
    /// The event loop to notify when the result arrives.
    call_waker: Option<CallWaker>,
}

/// How a wait ended.
pub(crate) enum WaitResult<T> {
    Result(T),
    Stopped(Stop),
    /// The token's slice elapsed, and the host must resume the call.
    SliceElapsed,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                result: None,
                call_waker: None,
            }),
            changed: Condvar::new(),
        }
    }
}

impl<T: Send + 'static> Slot<T> {
    pub(crate) fn fill(&self, result: T) {
        let mut state = lock(&self.state);
        state.result = Some(result);
        let call_waker = state.call_waker.take();
        drop(state);
        self.changed.notify_one();
        if let Some(call_waker) = call_waker {
            call_waker.wake();
        }
    }

    pub(crate) fn take(&self) -> Option<T> {
        lock(&self.state).result.take()
    }

    pub(crate) fn wait(self: &Arc<Self>, cancel: Option<&Cancel>) -> WaitResult<T> {
        let _registration =
            cancel.map(|cancel| cancel.register(Arc::clone(self) as Arc<dyn Waiter>));
        let slice = cancel.and_then(Cancel::slice_deadline);
        let until = [slice, cancel.and_then(Cancel::deadline)];
        let until = until.into_iter().flatten().min();
        let mut state = lock(&self.state);
        loop {
            if let Some(result) = state.result.take() {
                return WaitResult::Result(result);
            }
            if let Some(stop) = cancel.and_then(Cancel::stop_reason) {
                return WaitResult::Stopped(stop);
            }
            if slice.is_some_and(|slice| slice <= Instant::now()) {
                state.call_waker = cancel.and_then(Cancel::call_waker).cloned();
                return WaitResult::SliceElapsed;
            }
            state = locks::wait(&self.changed, state, until);
        }
    }
}

impl<T: Send> Waiter for Slot<T> {
    fn wake(&self) {
        // Locking prevents a lost wakeup between the waiter's token check and its sleep.
        let _guard = lock(&self.state);
        self.changed.notify_one();
    }
}
