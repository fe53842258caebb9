//! Cancel tokens, deadlines and resumable calls.

use std::any::Any;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nervix_engine::Stop;

use crate::fork;
use crate::locks::lock;
use crate::waker::Waker;

const LIVE: u8 = 0;
const CANCELLED: u8 = 1;
const DEADLINE: u8 = 2;

/// A blocked call to wake when its token is triggered.
pub(crate) trait Waiter: Send + Sync {
    fn wake(&self);
}

/// Ends the calls that use it when it is triggered or its deadline passes. Clones share state.
#[derive(Clone)]
pub struct Cancel {
    shared: Arc<Shared>,
}

struct Shared {
    state: AtomicU8,
    deadline: Option<Instant>,
    generation: u64,
    waiters: Mutex<Vec<Arc<dyn Waiter>>>,
    /// With one, a call returns `Pending` instead of blocking.
    call_waker: Option<CallWaker>,
    suspended: Mutex<Suspended>,
}

/// Notifies the host that one of its calls can be resumed.
#[derive(Debug, Clone)]
pub(crate) struct CallWaker {
    waker: Waker,
    key: u64,
}

impl CallWaker {
    pub(crate) fn wake(&self) {
        self.waker.wake(self.key);
    }

    /// Identifies the thread or event loop that waits for the call.
    pub(crate) fn host(&self) -> usize {
        self.waker.identity()
    }
}

/// The state of a call until it is resumed.
#[derive(Default)]
struct Suspended {
    is_pending: bool,
    call: Option<Box<dyn Any + Send>>,
    /// The intermediate state of a multi-step call: a new session or a clock attachment.
    partial_state: Option<Box<dyn Any + Send>>,
}

impl Default for Cancel {
    fn default() -> Self {
        Self::new()
    }
}

impl Cancel {
    /// Creates a token without a deadline.
    pub fn new() -> Self {
        Self::with(None, None)
    }

    /// Creates a token that expires `after` from now. With zero, it has already expired.
    pub fn with_deadline(after: Duration) -> Self {
        // A deadline that overflows `Instant` is treated as none.
        Self::with(Instant::now().checked_add(after), None)
    }

    /// Creates a token whose calls return a `Pending` error instead of blocking. `waker` reports
    /// `key` when the host should resume the call, by repeating it with the same token.
    pub fn with_waker(waker: &Waker, key: u64) -> Self {
        let call_waker = CallWaker {
            waker: waker.clone(),
            key,
        };
        Self::with(None, Some(call_waker))
    }

    pub(crate) fn call_waker(&self) -> Option<&CallWaker> {
        self.shared.call_waker.as_ref()
    }

    /// Returns whether the last call is suspended and must be repeated.
    pub fn is_pending(&self) -> bool {
        lock(&self.shared.suspended).is_pending
    }

    /// Takes the state saved by `suspend`.
    pub(crate) fn resume<T: 'static>(&self) -> Option<T> {
        let mut suspended = lock(&self.shared.suspended);
        suspended.is_pending = false;
        let call = suspended.call.take()?.downcast::<T>();
        call.ok().map(|call| *call)
    }

    pub(crate) fn suspend<T: Send + 'static>(&self, call: T) {
        let mut suspended = lock(&self.shared.suspended);
        suspended.is_pending = true;
        suspended.call = Some(Box::new(call));
    }

    pub(crate) fn take_partial_state<T: 'static>(&self) -> Option<T> {
        let opening = lock(&self.shared.suspended).partial_state.take()?;
        opening.downcast::<T>().ok().map(|opening| *opening)
    }

    pub(crate) fn save_partial_state<T: Send + 'static>(&self, session: T) {
        lock(&self.shared.suspended).partial_state = Some(Box::new(session));
    }

    fn with(deadline: Option<Instant>, call_waker: Option<CallWaker>) -> Self {
        // A call on an inherited waker must fail, because nothing would wake it.
        let generation = call_waker
            .as_ref()
            .map_or_else(fork::generation, |call_waker| call_waker.waker.generation());
        let state = AtomicU8::new(LIVE);
        let shared = Shared {
            state,
            deadline,
            generation,
            waiters: Mutex::new(Vec::new()),
            call_waker,
            suspended: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Cancels all current and future calls. Has no effect after the deadline.
    pub fn trigger(&self) {
        self.stop(CANCELLED);
    }

    /// Ends all current and future calls as a deadline does. Has no effect after a trigger.
    pub fn expire(&self) {
        self.stop(DEADLINE);
    }

    fn stop(&self, reason: u8) {
        if self.stop_reason().is_none() {
            let state = &self.shared.state;
            let _ = state.compare_exchange(LIVE, reason, Ordering::SeqCst, Ordering::SeqCst);
        }
        if self.is_stale() {
            return;
        }
        // Wake outside the lock, because each waiter takes a lock of its own.
        let waiters = lock(&self.shared.waiters).clone();
        for waiter in waiters {
            waiter.wake();
        }
        if let Some(call_waker) = self.call_waker() {
            call_waker.wake();
        }
    }

    /// Returns the stop reason, if any. Once set, it never changes.
    pub fn stop_reason(&self) -> Option<Stop> {
        let mut state = self.shared.state.load(Ordering::SeqCst);
        if state == LIVE
            && self
                .shared
                .deadline
                .is_some_and(|deadline| Instant::now() >= deadline)
        {
            state = match self.shared.state.compare_exchange(
                LIVE,
                DEADLINE,
                Ordering::SeqCst,
                Ordering::SeqCst,
            ) {
                Ok(_) => DEADLINE,
                Err(earlier) => earlier,
            };
        }
        match state {
            LIVE => None,
            CANCELLED => Some(Stop::Cancelled),
            _ => Some(Stop::Deadline),
        }
    }

    /// Returns whether the token was inherited across a fork.
    pub fn is_stale(&self) -> bool {
        self.shared.generation != fork::generation()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.shared.deadline
    }

    /// Registers `waiter` to be woken by `trigger` until the guard is dropped.
    pub(crate) fn register(&self, waiter: Arc<dyn Waiter>) -> Registration<'_> {
        lock(&self.shared.waiters).push(Arc::clone(&waiter));
        Registration {
            cancel: self,
            waiter,
        }
    }
}

pub(crate) struct Registration<'a> {
    cancel: &'a Cancel,
    waiter: Arc<dyn Waiter>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut waiters = lock(&self.cancel.shared.waiters);
        if let Some(index) = waiters
            .iter()
            .position(|waiter| Arc::ptr_eq(waiter, &self.waiter))
        {
            waiters.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_stop_reason_wins() {
        let triggered = Cancel::with_deadline(Duration::from_secs(3600));
        assert_eq!(triggered.stop_reason(), None);
        triggered.trigger();
        assert_eq!(triggered.clone().stop_reason(), Some(Stop::Cancelled));
        let expired_by_host = Cancel::new();
        expired_by_host.expire();
        for expired in [Cancel::with_deadline(Duration::ZERO), expired_by_host] {
            expired.trigger();
            assert_eq!(expired.stop_reason(), Some(Stop::Deadline));
        }
        assert_eq!(
            Cancel::with_deadline(Duration::from_millis(u64::MAX)).stop_reason(),
            None
        );
    }
}
