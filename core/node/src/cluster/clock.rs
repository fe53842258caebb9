//! The node's wall clock, which tests can freeze and advance.

use std::time::{SystemTime, UNIX_EPOCH};

/// System time plus an adjustable offset, or a frozen time.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    offset: i64,
    frozen_at: Option<i64>,
}

impl Clock {
    pub(crate) fn new(frozen: bool) -> Self {
        Self {
            offset: 0,
            frozen_at: frozen.then(system_time_nanos),
        }
    }

    /// Nanoseconds since the Unix epoch.
    pub(crate) fn now(&self) -> i64 {
        self.frozen_at
            .unwrap_or_else(|| system_time_nanos().saturating_add(self.offset))
    }

    pub(crate) fn freeze(&mut self) {
        self.frozen_at = Some(self.now());
    }

    /// Resumes from the frozen time.
    pub(crate) fn unfreeze(&mut self) {
        if let Some(frozen_at) = self.frozen_at.take() {
            self.offset = frozen_at.saturating_sub(system_time_nanos());
        }
    }

    pub(crate) fn advance(&mut self, nanos: i64) {
        match &mut self.frozen_at {
            Some(frozen_at) => *frozen_at = frozen_at.saturating_add(nanos),
            None => self.offset = self.offset.saturating_add(nanos),
        }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen_at.is_some()
    }
}

/// Returns the system time in nanoseconds since the Unix epoch.
pub(crate) fn system_time_nanos() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_clock_advances_manually() {
        let mut clock = Clock::new(true);
        let start = clock.now();
        assert_eq!(clock.now(), start);
        clock.advance(5);
        assert_eq!(clock.now(), start + 5);
        clock.unfreeze();
        assert!(clock.now() >= start + 5);
        clock.advance(3_600_000_000_000);
        assert!(clock.now() >= start + 3_600_000_000_005);
    }
}
