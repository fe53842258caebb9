//! Calls that wait for events or for a domain time (B-7, B-9, B-11). Events of a subscription or
//! clock with a dedicated reader bypass the session-wide readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Engine;
use crate::api::{CallId, CallResult, ClockId, Error, ErrorKind, Event, Next, Now, SubscriptionId};
use crate::invariant::expected;
use crate::projection::DomainClock;
use crate::time::Wakeup;

/// The earliest sleep rechecks the time at this interval, because the system clock can jump.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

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

/// The state that must change before a waiting call can complete.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Events,
    Subscription(SubscriptionId),
    ClockEvents(Option<ClockId>),
    ClockState(Arc<str>),
}

impl WaitTarget {
    fn topic(&self) -> Topic {
        match self {
            Self::Event => Topic::Events,
            Self::Position(id, _) => Topic::Subscription(*id),
            Self::ClockEvent(id) => Topic::ClockEvents(*id),
            Self::Time(sleep) => Topic::ClockState(Arc::clone(&sleep.clock.domain)),
        }
    }
}

/// A sleep until a domain time.
#[derive(Debug)]
pub(super) struct Sleep {
    clock: DomainClock,
    center: i64,
    /// The clock has been available during this sleep. Until then, wait for a lost clock to be
    /// restored.
    clock_was_available: bool,
    /// When it ends, in nanoseconds since the Unix epoch. Unknown while the clock is lost.
    due: Option<i128>,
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

/// The waiting calls, indexed so that an event visits only those that it may complete.
#[derive(Debug, Default)]
pub(super) struct Readers {
    by_call: BTreeMap<CallId, WaitTarget>,
    by_topic: BTreeSet<(Topic, CallId)>,
    by_due: BTreeSet<(i128, CallId)>,
    /// Those that have not been checked yet.
    new: BTreeSet<CallId>,
}

impl Readers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_call.is_empty()
    }

    pub(super) fn timers(&self, now: Now, wakeup: &mut Wakeup) {
        if let Some((due, _)) = self.by_due.first() {
            let wait = u64::try_from(due - unix_nanos(now)).unwrap_or(u64::MAX);
            wakeup.at(now.mono + Duration::from_nanos(wait).min(CLOCK_POLL_INTERVAL));
        }
    }

    pub(super) fn take_calls(&mut self) -> impl Iterator<Item = CallId> {
        std::mem::take(self).by_call.into_keys()
    }

    /// Returns the calls that wait for a topic, oldest first.
    fn calls(&self, topic: &Topic) -> impl Iterator<Item = CallId> + '_ {
        let calls = (topic.clone(), CallId(0))..=(topic.clone(), CallId(u64::MAX));
        self.by_topic.range(calls).map(|(_, call)| *call)
    }

    fn insert(&mut self, call: CallId, target: WaitTarget) {
        if let WaitTarget::Time(Sleep { due: Some(due), .. }) = target {
            self.by_due.insert((due, call));
        }
        self.by_topic.insert((target.topic(), call));
        self.by_call.insert(call, target);
    }

    fn remove(&mut self, call: CallId) -> Option<WaitTarget> {
        let target = self.by_call.remove(&call)?;
        if let WaitTarget::Time(Sleep { due: Some(due), .. }) = target {
            self.by_due.remove(&(due, call));
        }
        self.by_topic.remove(&(target.topic(), call));
        self.new.remove(&call);
        debug_assert_eq!(self.by_topic.len(), self.by_call.len());
        Some(target)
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

    /// Takes back the delivery or event of a call whose caller never received it. The next call, or
    /// one that is waiting, gets it instead. Other results are ignored.
    pub fn unread(&mut self, now: Now, result: CallResult) {
        match result {
            CallResult::Event(event) => self.subscriptions.unread(event),
            CallResult::ClockEvent(event) => self.clocks.unread(event),
            CallResult::Delivery(delivery) => {
                let (endpoints, cx) = &mut self.endpoints(now);
                endpoints.unread(cx, delivery);
            }
            _ => return,
        }
        self.drive(now);
    }

    pub(super) fn wait_for(&mut self, now: Now, call: CallId, target: WaitTarget) {
        self.readers.insert(call, target);
        self.readers.new.insert(call);
        self.expedite_reconnect(now);
    }

    /// Stops a waiting reader. Returns whether it was found.
    pub(super) fn stop_reader(&mut self, call: CallId, kind: ErrorKind, reason: &str) -> bool {
        let Some(target) = self.readers.remove(call) else {
            return false;
        };
        let problem = match target {
            WaitTarget::Event | WaitTarget::Position(..) => "no event arrived",
            WaitTarget::ClockEvent(_) => "no clock event arrived",
            WaitTarget::Time(_) => "the domain time was not reached",
        };
        self.finish(call, Err(Error::new(kind, format!("{problem}: {reason}"))));
        true
    }

    /// Completes the readers that are ready, in call order. Returns whether there were any.
    pub(super) fn deliver(&mut self) -> bool {
        let mut has_delivered = self.serve_in_turn(&Topic::Events);
        let changes = self.clocks.take_changes();
        if !changes.events.is_empty() {
            for id in changes.events.into_iter().map(Some).chain([None]) {
                has_delivered |= self.serve_in_turn(&Topic::ClockEvents(id));
            }
        }
        let mut calls = std::mem::take(&mut self.readers.new);
        while let Some(id) = self.subscriptions.pop_changed() {
            calls.extend(self.readers.calls(&Topic::Subscription(id)));
        }
        for domain in changes.states {
            calls.extend(self.readers.calls(&Topic::ClockState(domain)));
        }
        let due = ..=(unix_nanos(self.driven_at), CallId(u64::MAX));
        calls.extend(self.readers.by_due.range(due).map(|(_, call)| *call));
        for call in calls {
            has_delivered |= self.poll_reader(call);
        }
        has_delivered
    }

    /// Serves the calls that take events from one queue, until it is empty.
    fn serve_in_turn(&mut self, topic: &Topic) -> bool {
        let mut has_delivered = false;
        loop {
            let oldest = self.readers.calls(topic).next();
            if !oldest.is_some_and(|call| self.poll_reader(call)) {
                return has_delivered;
            }
            has_delivered = true;
        }
    }

    /// Completes a reader if it is ready. Returns whether it was.
    fn poll_reader(&mut self, call: CallId) -> bool {
        let Some(mut target) = expected(self.readers.remove(call)) else {
            return false;
        };
        let result = match &mut target {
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
        let is_ready = result.is_some();
        match result {
            Some(result) => self.finish(call, result),
            None => self.readers.insert(call, target),
        }
        is_ready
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
        let now = unix_nanos(self.driven_at);
        let utc = i64::try_from(now).unwrap_or(i64::MAX);
        match sleep.clock.wall_duration_until(utc, sleep.center) {
            Ok(0) => Some(Ok(CallResult::Slept(true))),
            Ok(wait) => {
                sleep.due = Some(now + i128::from(wait));
                None
            }
            Err(error) => Some(Err(error.into())),
        }
    }
}

fn unix_nanos(now: Now) -> i128 {
    i128::from(now.unix_millis) * 1_000_000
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
