//! Monotonic time, and the computation of the next wake-up.

use std::collections::BTreeSet;
use std::ops::Add;
use std::time::Duration;

/// A point in monotonic time. The runner chooses the origin, so tests can simulate it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(u64);

impl Instant {
    /// The earliest instant. Work that is due at it can run at once.
    pub const ORIGIN: Self = Self(0);

    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time that has passed since `earlier`, or zero if that is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Saturates, because hosts and servers choose the durations.
impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(nanos(duration)))
    }
}

/// Converts a duration to nanoseconds, saturating.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Finds the earliest timer that has not expired.
///
/// Owners report every timer, never their own minimum. An expired timer belongs to work that waits
/// for an event: waking for it would spin, and as a minimum it would hide the others.
#[derive(Debug)]
pub(crate) struct Wakeup {
    now: Instant,
    earliest: Option<Instant>,
}

impl Wakeup {
    pub(crate) fn after(now: Instant) -> Self {
        Self {
            now,
            earliest: None,
        }
    }

    /// Returns the time up to which timers have expired.
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Reports a timer.
    pub(crate) fn at(&mut self, due: Instant) {
        if due > self.now && self.earliest.is_none_or(|earliest| due < earliest) {
            self.earliest = Some(due);
        }
    }

    /// Reports every timer of an index, without visiting them. A key's default must be its minimum.
    pub(crate) fn at_each<K: Ord + Default>(&mut self, timers: &BTreeSet<(Instant, K)>) {
        let first_unexpired = (self.now + Duration::from_nanos(1), K::default());
        if let Some((due, _)) = timers.range(first_unexpired..).next() {
            self.at(*due);
        }
    }

    pub(crate) fn earliest(self) -> Option<Instant> {
        self.earliest
    }
}
