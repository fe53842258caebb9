//! Who reads events, and who sleeps by a clock (B-7, B-9, B-11).
//!
//! Owns the calls that wait for what subscriptions and clocks report. A subscription or a clock with a reader of its own is read
//! by nobody else.

use super::Engine;
use crate::api::{CallId, CallResult, ClockId, Error, ErrorKind, Event, Next, Now, SubscriptionId};
use crate::projection::DomainClock;

/// Nanoseconds after which a sleeper looks at the time again, for UTC may be set meanwhile.
const LOOK_AGAIN: u64 = 1_000_000_000;

/// A call that waits.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) call: CallId,
    wants: Wants,
}

#[derive(Debug)]
pub(super) enum Wants {
    /// The next event of one subscription, or of all that have no reader of their own.
    Event(Option<SubscriptionId>),
    /// The next event of one clock, or of all that have no reader of their own.
    ClockEvent(Option<ClockId>),
    Time(Sleep),
}

/// A sleep until a domain time.
#[derive(Debug)]
pub(super) struct Sleep {
    clock: DomainClock,
    center: i64,
    /// The clock was known since the sleep began. Before that, a clock that was lost may come back.
    begun: bool,
    /// When to look at the time again.
    due: Option<u64>,
}

impl Sleep {
    pub(super) fn new(clock: DomainClock, center: i64) -> Self {
        Self {
            clock,
            center,
            begun: false,
            due: None,
        }
    }
}

impl Reader {
    pub(super) fn due(&self) -> Option<u64> {
        match &self.wants {
            Wants::Time(sleep) => sleep.due,
            _ => None,
        }
    }
}

impl Engine {
    /// The subscription that a command opened under this name and generation has one more reader of its own. None when it is over.
    pub fn hold_subscription(&mut self, name: &str, generation: u64) -> Option<SubscriptionId> {
        self.subs.hold(name, generation)
    }

    /// A subscription has one reader of its own less. It goes on.
    pub fn release_subscription(&mut self, now: Now, subscription: SubscriptionId) {
        self.subs.release(subscription);
        self.drive(now);
    }

    /// Takes the next event of a subscription if it has arrived.
    pub fn arrived_event(&mut self, now: Now, subscription: SubscriptionId) -> Option<Event> {
        let Next::Event(event) = self.subs.take(Some(subscription)) else {
            return None;
        };
        self.log.count_event(&event);
        self.drive(now);
        Some(event)
    }

    /// Ends a subscription here at once, and on the server as soon as no transaction forbids it.
    pub fn close_subscription(&mut self, now: Now, subscription: SubscriptionId) {
        self.subs.close(subscription);
        self.drive(now);
    }

    /// The clock that the session follows for a domain has one more reader of its own. None when it follows none.
    pub fn hold_clock(&mut self, domain: &str) -> Option<ClockId> {
        self.cancel_abandoned_detaches(domain);
        self.clocks.hold(domain)
    }

    /// A clock has one reader of its own less. The session follows it on.
    pub fn release_clock(&mut self, now: Now, clock: ClockId) {
        self.clocks.release(clock);
        self.drive(now);
    }

    pub(super) fn wait_for(&mut self, now: Now, call: CallId, wants: Wants) {
        self.readers.push_back(Reader { call, wants });
        self.hurry(now);
    }

    /// The call waits no longer; true if it did.
    pub(super) fn stop_reader(&mut self, call: CallId, kind: ErrorKind, reason: &str) -> bool {
        let waits = |reader: &Reader| reader.call == call;
        let Some(reader) = self
            .readers
            .iter()
            .position(waits)
            .and_then(|at| self.readers.remove(at))
        else {
            return false;
        };
        let without = match reader.wants {
            Wants::Event(_) => "no event arrived",
            Wants::ClockEvent(_) => "no clock event arrived",
            Wants::Time(_) => "the domain time did not come",
        };
        self.finish(call, Err(Error::new(kind, format!("{without}: {reason}"))));
        true
    }

    /// Hands out what has arrived, in the order of the calls.
    pub(super) fn deliver(&mut self) {
        for mut reader in std::mem::take(&mut self.readers) {
            let result = match &mut reader.wants {
                Wants::Event(of) => found(self.subs.take(*of), CallResult::Event),
                Wants::ClockEvent(of) => found(self.clocks.take(*of), CallResult::ClockEvent),
                Wants::Time(sleep) => self.slept(sleep),
            };
            match result {
                Some(result) => self.finish(reader.call, result),
                None => self.readers.push_back(reader),
            }
        }
    }

    /// How a sleep ended, once it did.
    fn slept(&self, sleep: &mut Sleep) -> Option<Result<CallResult, Error>> {
        sleep.due = None;
        let Some(known) = self.clocks.read(&sleep.clock.domain) else {
            return Some(Ok(CallResult::Slept(false)));
        };
        if self.clocks.is_lost(&sleep.clock.domain) {
            return sleep.begun.then_some(Ok(CallResult::Slept(false)));
        }
        sleep.begun = true;
        if known.clock != sleep.clock.clock {
            return Some(Ok(CallResult::Slept(false)));
        }
        let utc = i64::try_from(self.driven.unix_millis).unwrap_or(i64::MAX);
        let utc = utc.saturating_mul(1_000_000);
        match sleep.clock.wall_duration_until(utc, sleep.center) {
            Ok(0) => Some(Ok(CallResult::Slept(true))),
            Ok(wait) => {
                sleep.due = Some(self.driven.mono.saturating_add(wait.min(LOOK_AGAIN)));
                None
            }
            Err(error) => Some(Err(error.into())),
        }
    }
}

fn found<E>(next: Next<E>, done: fn(E) -> CallResult) -> Option<Result<CallResult, Error>> {
    match next {
        Next::Event(event) => Some(Ok(done(event))),
        Next::Nothing => None,
        Next::Over => Some(Ok(CallResult::Over)),
    }
}
