//! Domain clock arithmetic: logical time, waits, admission windows and ticks.

use super::ids::Now;

/// How many recent centers (tick times) an admission window keeps.
const KEPT_CENTERS: i128 = 256;

/// The clock of one generation of a paced domain.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PacedClock {
    /// Never zero.
    pub period_nanos: u64,
    pub skew_nanos: u64,
    pub logical_origin: i64,
    pub utc_anchor: i64,
    /// Positive and finite.
    pub rate: f64,
}

/// Admits events whose timestamp is near one of its centers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AdmissionWindow {
    origin: i128,
    period: i128,
    skew: i128,
    earliest: i128,
    newest: i128,
}

impl AdmissionWindow {
    /// Returns whether the timestamp is within the skew of a retained center.
    pub(crate) fn admits(&self, timestamp: i64) -> bool {
        let distance = i128::from(timestamp) - self.origin;
        let floor_index = distance.div_euclid(self.period);
        [floor_index, floor_index + 1]
            .into_iter()
            .map(|index| index.clamp(self.earliest, self.newest))
            .any(|index| (distance - index * self.period).abs() <= self.skew)
    }
}

/// Which events a domain admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The domain is unpaced.
    All,
    Near(AdmissionWindow),
    /// The domain's time is out of range.
    Nothing,
}

impl Admission {
    pub(crate) fn admits(&self, timestamp: i64) -> bool {
        match self {
            Admission::All => true,
            Admission::Near(window) => window.admits(timestamp),
            Admission::Nothing => false,
        }
    }
}

impl PacedClock {
    #[allow(clippy::float_cmp)]
    fn is_exact(&self) -> bool {
        self.rate == 1.0
    }

    /// Returns the logical time at `now`, or `None` on overflow.
    pub(crate) fn logical_time_at(&self, now: Now) -> Option<i64> {
        let elapsed = (i128::from(now.0) - i128::from(self.utc_anchor)).max(0);
        let logical = if self.is_exact() {
            elapsed
        } else {
            // The contract specifies f64 arithmetic. A saturated cast overflows the sum below.
            #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
            let logical = (elapsed as f64 * self.rate).floor() as i128;
            logical
        };
        i64::try_from(i128::from(self.logical_origin).saturating_add(logical)).ok()
    }

    /// Returns the wall time until logical time reaches `target`, or `None` on overflow.
    pub(crate) fn wall_duration_until(&self, now: Now, target: i64) -> Option<u64> {
        let delta = i128::from(target) - i128::from(self.logical_time_at(now)?);
        if delta <= 0 {
            return Some(0);
        }
        if self.is_exact() {
            return u64::try_from(delta).ok();
        }
        #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
        let wall = (delta as f64 / self.rate).ceil() as i128;
        u64::try_from(wall.max(1)).ok()
    }

    /// Returns the window at `now`, or `None` if logical time overflows.
    pub(crate) fn admission_window(&self, now: Now) -> Option<AdmissionWindow> {
        let newest = self.newest_index(now)?;
        Some(AdmissionWindow {
            origin: i128::from(self.logical_origin),
            period: i128::from(self.period_nanos),
            skew: i128::from(self.skew_nanos),
            earliest: (newest - (KEPT_CENTERS - 1)).max(0),
            newest,
        })
    }

    fn newest_index(&self, now: Now) -> Option<i128> {
        let since = i128::from(self.logical_time_at(now)?) - i128::from(self.logical_origin);
        Some(since.div_euclid(i128::from(self.period_nanos.max(1))))
    }

    /// Returns the one-based number of the latest due tick.
    pub(crate) fn newest_tick(&self, now: Now) -> Option<u64> {
        u64::try_from(self.newest_index(now)? + 1).ok()
    }

    /// Returns a tick's logical time, or `None` on overflow.
    pub(crate) fn boundary(&self, tick: u64) -> Option<i64> {
        let since = (i128::from(tick) - 1).checked_mul(i128::from(self.period_nanos))?;
        i64::try_from(i128::from(self.logical_origin).checked_add(since)?).ok()
    }
}
