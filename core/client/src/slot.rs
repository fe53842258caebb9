//! A one-shot result that a host thread can block on.

use std::sync::{Arc, Condvar, Mutex};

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
    /// Set while a non-blocking call waits for the result.
    call_waker: Option<CallWaker>,
}

/// How a wait ended.
pub(crate) enum WaitResult<T> {
    Result(T),
    Stopped(Stop),
    /// The token has a waker, and the host must resume the call.
    Pending,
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
        match call_waker {
            Some(call_waker) => call_waker.wake(),
            None => self.changed.notify_one(),
        }
    }

    /// Returns the waker of the non-blocking call that waits for the result.
    pub(crate) fn call_waker(&self) -> Option<CallWaker> {
        lock(&self.state).call_waker.clone()
    }

    pub(crate) fn take(&self) -> Option<T> {
        lock(&self.state).result.take()
    }

    pub(crate) fn wait(self: &Arc<Self>, cancel: Option<&Cancel>) -> WaitResult<T> {
        let call_waker = cancel.and_then(Cancel::call_waker);
        let _registration = cancel
            .filter(|_| call_waker.is_none())
            .map(|cancel| cancel.register(Arc::clone(self) as Arc<dyn Waiter>));
        let mut state = lock(&self.state);
        loop {
            if let Some(result) = state.result.take() {
                return WaitResult::Result(result);
            }
            if let Some(stop) = cancel.and_then(Cancel::stop_reason) {
                state.call_waker = None;
                return WaitResult::Stopped(stop);
            }
            if let Some(call_waker) = call_waker {
                state.call_waker = Some(call_waker.clone());
                return WaitResult::Pending;
            }
            state = locks::wait(&self.changed, state, cancel.and_then(Cancel::deadline));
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
