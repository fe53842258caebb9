//! Calls that wait for events or for a domain time (B-7, B-9, B-11). Events of a subscription or
//! clock with a dedicated reader bypass the session-wide readers.

use std::time::Duration;

use super::Engine;
use crate::api::{CallId, CallResult, ClockId, Error, ErrorKind, Event, Next, Now, SubscriptionId};
use crate::projection::DomainClock;
use crate::time::Instant;

/// Sleeps recheck the time at this interval, because the system clock can jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A call waiting for an event or a domain time.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) call: CallId,
    target: WaitTarget,
}

#[derive(Debug)]
pub(super) enum WaitTarget {
    /// The next event of any subscription without a dedicated reader.
    Event,
    /// The arrival of an event for a dedicated reader.
    Position(SubscriptionId, u64),
    /// The next event of one clock, or of any without a dedicated reader.
    ClockEvent(Option<ClockId>),
    Time(Sleep),
}

/// A sleep until a domain time.
#[derive(Debug)]
pub(super) struct Sleep {
    clock: DomainClock,
    center: i64,
    /// The clock has been available during this sleep. Until then, wait for a lost clock to be
    /// restored.
    clock_was_available: bool,
    /// When to recheck the time.
    due: Option<Instant>,
}

impl Sleep {
    pub(super) fn new(clock: DomainClock, center: i64) -> Self {
        Self {
            clock,
            center,
            clock_was_available: false,
            due: None,
        }
    }
}

impl Reader {
    pub(super) fn due(&self) -> Option<Instant> {
        match &self.target {
            WaitTarget::Time(sleep) => sleep.due,
            _ => None,
        }
    }
}

impl Engine {
    /// Gives a subscription its dedicated reader, whose first position is 0.
    pub fn add_subscription_reader(
        &mut self,
        now: Now,
        name: &str,
        generation: u64,
    ) -> Result<SubscriptionId, Error> {
        let id = self.subscriptions.add_reader(name, generation);
        // A subscription that overflowed is restored for its reader.
        self.drive(now);
        id
    }

    /// Takes the events of a subscription that have arrived, until they fill `count` positions.
    pub fn take_events(&mut self, now: Now, id: SubscriptionId, count: u64) -> Vec<Event> {
        let mut events = Vec::new();
        let mut missing = count;
        while missing > 0 {
            let Some(event) = self.subscriptions.take(id) else {
                break;
            };
            self.log.count_event(&event);
            missing = missing.saturating_sub(event.positions());
            events.push(event);
        }
        if !events.is_empty() {
            self.drive(now);
        }
        events
    }

    /// Closes a subscription locally now, and on the server once no transaction prevents it.
    pub fn close_subscription(&mut self, now: Now, subscription: SubscriptionId) {
        self.subscriptions.close(subscription);
        self.drive(now);
    }

    /// Adds a dedicated reader to a domain's clock. Returns `None` if it is not attached.
    pub fn add_clock_reader(&mut self, domain: &str) -> Option<ClockId> {
        self.cancel_abandoned_detaches(domain);
        self.clocks.add_reader(domain)
    }

    /// Removes a dedicated reader. The clock stays attached.
    pub fn remove_clock_reader(&mut self, now: Now, clock: ClockId) {
        self.clocks.remove_reader(clock);
        self.drive(now);
    }

    pub(super) fn wait_for(&mut self, now: Now, call: CallId, target: WaitTarget) {
        self.readers.push_back(Reader { call, target });
        self.expedite_reconnect(now);
    }

    /// Stops a waiting reader. Returns whether it was found.
    pub(super) fn stop_reader(&mut self, call: CallId, kind: ErrorKind, reason: &str) -> bool {
        let is_call = |reader: &Reader| reader.call == call;
        let Some(reader) = self
            .readers
            .iter()
            .position(is_call)
            .and_then(|index| self.readers.remove(index))
        else {
            return false;
        };
        let problem = match reader.target {
            WaitTarget::Event | WaitTarget::Position(..) => "no event arrived",
            WaitTarget::ClockEvent(_) => "no clock event arrived",
            WaitTarget::Time(_) => "the domain time was not reached",
        };
        self.finish(call, Err(Error::new(kind, format!("{problem}: {reason}"))));
        true
    }

    /// Completes the readers that are ready, in call order. Returns whether there were any.
    pub(super) fn deliver(&mut self) -> bool {
        let waiting = self.readers.len();
        for mut reader in std::mem::take(&mut self.readers) {
            let result = match &mut reader.target {
                WaitTarget::Event => self
                    .subscriptions
                    .take_oldest()
                    .map(CallResult::Event)
                    .map(Ok),
                WaitTarget::Position(id, position) => {
                    let arrival = self.subscriptions.arrival(*id, *position);
                    to_call_result(arrival, |()| CallResult::Readable)
                }
                WaitTarget::ClockEvent(id) => {
                    to_call_result(self.clocks.take(*id), CallResult::ClockEvent)
                }
                WaitTarget::Time(sleep) => self.poll_sleep(sleep),
            };
            match result {
                Some(result) => self.finish(reader.call, result),
                None => self.readers.push_back(reader),
            }
        }
        self.readers.len() < waiting
    }

    fn poll_sleep(&self, sleep: &mut Sleep) -> Option<Result<CallResult, Error>> {
        sleep.due = None;
        let Some(current) = self.clocks.read(&sleep.clock.domain) else {
            return Some(Ok(CallResult::Slept(false)));
        };
        if self.clocks.is_lost(&sleep.clock.domain) {
            return sleep
                .clock_was_available
                .then_some(Ok(CallResult::Slept(false)));
        }
        sleep.clock_was_available = true;
        if current.clock != sleep.clock.clock {
            return Some(Ok(CallResult::Slept(false)));
        }
        let utc = i64::try_from(self.driven_at.unix_millis).unwrap_or(i64::MAX);
        let utc = utc.saturating_mul(1_000_000);
        match sleep.clock.wall_duration_until(utc, sleep.center) {
            Ok(0) => Some(Ok(CallResult::Slept(true))),
            Ok(wait) => {
                sleep.due =
                    Some(self.driven_at.mono + Duration::from_nanos(wait).min(CLOCK_POLL_INTERVAL));
                None
            }
            Err(error) => Some(Err(error.into())),
        }
    }
}

fn to_call_result<E>(
    next: Next<E>,
    wrap: fn(E) -> CallResult,
) -> Option<Result<CallResult, Error>> {
    match next {
        Next::Event(event) => Some(Ok(wrap(event))),
        Next::Nothing => None,
        Next::EndOfStream => Some(Ok(CallResult::EndOfStream)),
    }
}
