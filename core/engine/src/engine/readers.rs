//! Calls that wait for events or for a domain time (B-7, B-9, B-11). Events of a subscription or
//! clock with a dedicated reader bypass the session-wide readers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Engine;
use crate::api::{CallId, CallResult, ClockId, Error, ErrorKind, Event, Next, Now, SubscriptionId};
use crate::projection::DomainClock;
use crate::time::{Instant, Wakeup};

/// Sleeps recheck the time at this interval, because the system clock can jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A call waiting for an event or a domain time.
#[derive(Debug)]
struct Reader {
    call: CallId,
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

/// The waiting calls.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// Checked after every event, oldest first.
    polled: VecDeque<Reader>,
    /// Dedicated readers, which are checked only when their subscription changes.
    parked: BTreeMap<(SubscriptionId, CallId), Reader>,
    parked_calls: BTreeMap<CallId, SubscriptionId>,
}

impl Readers {
    pub(super) fn is_empty(&self) -> bool {
        self.polled.is_empty() && self.parked.is_empty()
    }

    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        for reader in &self.polled {
            if let WaitTarget::Time(Sleep { due: Some(due), .. }) = reader.target {
                wakeup.at(due);
            }
        }
    }

    pub(super) fn take_calls(&mut self) -> impl Iterator<Item = CallId> {
        let readers = std::mem::take(self);
        let polled = readers.polled.into_iter().map(|reader| reader.call);
        polled.chain(readers.parked_calls.into_keys())
    }

    /// Keeps a reader that is not ready yet.
    fn keep(&mut self, reader: Reader) {
        match reader.target {
            WaitTarget::Position(id, _) => {
                self.parked_calls.insert(reader.call, id);
                self.parked.insert((id, reader.call), reader);
            }
            _ => self.polled.push_back(reader),
        }
    }

    fn unpark(&mut self, id: SubscriptionId) {
        let calls = (id, CallId(0))..=(id, CallId(u64::MAX));
        while let Some((&(_, call), _)) = self.parked.range(calls.clone()).next() {
            self.parked_calls.remove(&call);
            self.polled.extend(self.parked.remove(&(id, call)));
        }
    }

    fn remove(&mut self, call: CallId) -> Option<Reader> {
        if let Some(id) = self.parked_calls.remove(&call) {
            return self.parked.remove(&(id, call));
        }
        let index = self.polled.iter().position(|reader| reader.call == call)?;
        self.polled.remove(index)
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
        self.with_commands(self.driven_at, |commands, cx| {
            commands.cancel_abandoned_detaches(cx, domain)
        });
        self.clocks.add_reader(domain)
    }

    /// Returns the state of a dedicated reader's clock, or `None` if its attachment has ended.
    pub fn read_clock(&self, clock: ClockId) -> Option<DomainClock> {
        self.clocks.read_attachment(clock)
    }

    /// Removes a dedicated reader. The clock stays attached.
    pub fn remove_clock_reader(&mut self, now: Now, clock: ClockId) {
        self.clocks.remove_reader(clock);
        self.drive(now);
    }

    pub(super) fn wait_for(&mut self, now: Now, call: CallId, target: WaitTarget) {
        self.readers.polled.push_back(Reader { call, target });
        self.expedite_reconnect(now);
    }

    /// Stops a waiting reader. Returns whether it was found.
    pub(super) fn stop_reader(&mut self, call: CallId, kind: ErrorKind, reason: &str) -> bool {
        let Some(reader) = self.readers.remove(call) else {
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
        while let Some(id) = self.subscriptions.pop_changed() {
            self.readers.unpark(id);
        }
        let mut has_delivered = false;
        for mut reader in std::mem::take(&mut self.readers.polled) {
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
            has_delivered |= result.is_some();
            match result {
                Some(result) => self.finish(reader.call, result),
                None => self.readers.keep(reader),
            }
        }
        has_delivered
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
