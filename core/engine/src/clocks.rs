//! Attached domain clocks and their unread events, coalesced per domain (K-1 to K-5, B-9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nervix_wire::types::{
    DomainClockAttachmentEndReason, DomainClockObservation, DomainClockObservedState,
    DomainClockTicked,
};

use crate::api::{truncate_message, Arrival, ClockEvent, ClockEventKind, ClockId, ConnId, Next};
use crate::invariant::expected;
use crate::projection::{DomainClock, Tick};
use crate::restoration::RestorationCause;
use crate::servers::{Backoff, Jitter, BACKGROUND_BACKOFF};
use crate::time::{nanos, Instant, Wakeup};

/// How many ended attachments are kept before those without unread events are removed.
const MAX_ENDED: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttachState {
    /// This exchange delivers the clock's frames.
    Attached(ConnId),
    /// Waiting to reattach at the given time, or as soon as an exchange is available.
    Waiting(Option<Instant>),
}

#[derive(Debug)]
struct Clock {
    id: ClockId,
    domain: Arc<str>,
    state: AttachState,
    /// The exchange on which a reattach is in flight.
    attaching: Option<ConnId>,
    /// The host's detach is in flight, which suppresses reattaching (K-1).
    detaching: bool,
    clock: DomainClockObservation,
    tick: Option<Tick>,
    /// The newest tick of a generation whose clock is not known yet.
    early_tick: Option<(u64, Tick)>,
    backoff: Backoff,
    /// The number of dedicated readers. With none, events go to the session-wide reader.
    readers: usize,
    unread: UnreadEvents,
    /// Orders clocks by their oldest unread event; 0 if there is none.
    sequence: u64,
}

/// Unread events, in delivery order.
#[derive(Debug, Default)]
struct UnreadEvents {
    interrupted: bool,
    restoration_failed: Option<ClockEventKind>,
    state: bool,
    tick: bool,
    ended: Option<DomainClockAttachmentEndReason>,
}

impl UnreadEvents {
    fn any(&self) -> bool {
        self.interrupted
            || self.restoration_failed.is_some()
            || self.state
            || self.tick
            || self.ended.is_some()
    }
}

/// The changes that waiting calls have not seen yet.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The attachments that may have an event to read, or have ended.
    pub(crate) events: BTreeSet<ClockId>,
    /// The domains whose clock may have been replaced, lost, restored or detached.
    pub(crate) states: BTreeSet<Arc<str>>,
}

#[derive(Debug, Default)]
pub(crate) struct Clocks {
    clocks: BTreeMap<Arc<str>, Clock>,
    /// Ended attachments. They outlast their last event, which may be returned unread.
    ended: BTreeMap<Arc<str>, Clock>,
    /// Includes every domain whose clock is not attached on the current exchange.
    unattached: BTreeSet<Arc<str>>,
    changes: Changes,
    /// The most recently allocated clock ID.
    last_id: u64,
    /// The most recently allocated sequence number.
    last_sequence: u64,
}

impl Clocks {
    /// Returns whether the clock is attached and has at most this many handles.
    pub(crate) fn has_at_most_readers(&self, domain: &str, readers: usize) -> bool {
        self.clocks
            .get(domain)
            .is_some_and(|clock| clock.readers <= readers)
    }

    pub(crate) fn any(&self) -> bool {
        !self.clocks.is_empty()
    }

    pub(crate) fn follows(&self, domain: &str) -> bool {
        self.clocks.contains_key(domain)
    }

    /// Returns a snapshot that is at least as recent as any delivered event (B-11).
    pub(crate) fn read(&self, domain: &str) -> Option<DomainClock> {
        let clock = self.clocks.get(domain)?;
        Some(DomainClock {
            domain: Arc::clone(&clock.domain),
            clock: clock.clock.clone(),
            tick: clock.tick,
        })
    }

    /// Returns a snapshot of one attachment, or `None` if it has ended.
    pub(crate) fn read_attachment(&self, id: ClockId) -> Option<DomainClock> {
        let clock = self.clocks.values().find(|clock| clock.id == id)?;
        self.read(&clock.domain)
    }

    /// Returns whether the clock is waiting to be reattached.
    pub(crate) fn is_lost(&self, domain: &str) -> bool {
        let lost = |clock: &Clock| matches!(clock.state, AttachState::Waiting(_));
        self.clocks.get(domain).is_some_and(lost)
    }

    /// Registers a dedicated reader.
    pub(crate) fn add_reader(&mut self, domain: &str) -> Option<ClockId> {
        let clock = self
            .clocks
            .get_mut(domain)
            .filter(|clock| !clock.detaching)?;
        clock.readers = clock.readers.saturating_add(1);
        Some(clock.id)
    }

    /// Unregisters a dedicated reader.
    pub(crate) fn remove_reader(&mut self, id: ClockId) {
        if let Some(clock) = self.find_mut(id) {
            clock.readers = clock.readers.saturating_sub(1);
            self.changes.events.insert(id);
        }
    }

    /// Finds an attachment that is active or has ended recently.
    fn find_mut(&mut self, id: ClockId) -> Option<&mut Clock> {
        self.clocks
            .values_mut()
            .chain(self.ended.values_mut())
            .find(|clock| clock.id == id)
    }

    pub(crate) fn is_attached_on(&self, domain: &str, conn: ConnId) -> bool {
        self.clocks
            .get(domain)
            .is_some_and(|clock| clock.state == AttachState::Attached(conn))
    }

    /// Handles a successful reply to the host's attach (K-2).
    pub(crate) fn on_attached(
        &mut self,
        domain: &str,
        conn: ConnId,
        observed: DomainClockObservation,
        awaited: bool,
    ) {
        let domain: Arc<str> = Arc::from(domain);
        // Discard unread events of an earlier attachment. If the clock was interrupted or the
        // attach was abandoned, queue a state event so that one precedes the first tick (B-9).
        self.touch(&domain);
        let previous = self.clocks.remove(&domain);
        self.ended.remove(&domain);
        self.last_id = self.last_id.saturating_add(1);
        let clock = Clock {
            id: previous
                .as_ref()
                .map_or(ClockId(self.last_id), |clock| clock.id),
            domain: Arc::clone(&domain),
            state: AttachState::Attached(conn),
            attaching: None,
            detaching: false,
            clock: observed,
            tick: None,
            early_tick: None,
            backoff: Backoff::default(),
            readers: previous.as_ref().map_or(0, |clock| clock.readers),
            unread: UnreadEvents {
                state: previous.is_some() || !awaited,
                ..UnreadEvents::default()
            },
            sequence: 0,
        };
        self.clocks.insert(Arc::clone(&domain), clock);
        self.touch(&domain);
    }

    /// Handles a successful reattach. When moving from a live exchange, the latest tick is kept if
    /// the clock is still paced and in the same generation (K-5).
    pub(crate) fn on_reattached(
        &mut self,
        domain: &str,
        conn: ConnId,
        observed: DomainClockObservation,
    ) {
        let Some(clock) = self.attaching_on(domain, conn) else {
            return;
        };
        let is_handover = matches!(clock.state, AttachState::Attached(old) if old != conn);
        clock.state = AttachState::Attached(conn);
        clock.attaching = None;
        clock.backoff.reset();
        if is_handover && is_behind(&observed, &clock.clock) {
            // The new server lags behind the old one. Its later frames will catch up.
            return;
        }
        let changed = clock.clock != observed;
        if !is_handover || clock.clock.generation != observed.generation || !is_paced(&observed) {
            clock.forget_tick();
        }
        clock.clock = observed;
        if !is_handover || changed {
            clock.unread.state = true;
        }
        self.touch(domain);
    }

    /// Handles an "already attached" reply. Later frames report the clock's state (K-5).
    pub(crate) fn on_already_attached(&mut self, domain: &str, conn: ConnId) {
        if let Some(clock) = self.attaching_on(domain, conn) {
            clock.state = AttachState::Attached(conn);
            clock.attaching = None;
            clock.backoff.reset();
            self.touch(domain);
        }
    }

    /// Handles a refused reattach, which interrupts even an attachment that was still live (K-5).
    pub(crate) fn on_reattach_refused(
        &mut self,
        domain: &str,
        conn: ConnId,
        now: Instant,
        jitter: &mut Jitter,
        cause: RestorationCause,
        message: String,
    ) {
        let Some(clock) = self.attaching_on(domain, conn) else {
            return;
        };
        if matches!(clock.state, AttachState::Attached(_)) {
            clock.interrupt();
        }
        let wait = clock.backoff.next(BACKGROUND_BACKOFF, jitter);
        clock.state = AttachState::Waiting(Some(now + wait));
        clock.attaching = None;
        clock.unread.restoration_failed = Some(ClockEventKind::RestorationFailed {
            cause,
            retry_after_ns: nanos(wait),
            message: truncate_message(message),
        });
        self.touch(domain);
    }

    /// Handles a reattach that failed because the domain was removed (K-5).
    pub(crate) fn on_domain_not_found(&mut self, domain: &str, conn: ConnId) {
        if self.attaching_on(domain, conn).is_some() {
            self.on_ended(domain, DomainClockAttachmentEndReason::DomainRemoved);
        }
    }

    /// Returns the clock if its latest reattach is in flight on `conn`.
    fn attaching_on(&mut self, domain: &str, conn: ConnId) -> Option<&mut Clock> {
        self.clocks
            .get_mut(domain)
            .filter(|clock| clock.attaching == Some(conn))
    }

    /// Makes every clock due, so that clocks are restored first on the new exchange (D-5).
    pub(crate) fn on_exchange_opened(&mut self) {
        self.unattached = self.clocks.keys().cloned().collect();
        for clock in self.clocks.values_mut() {
            clock.attaching = None;
            if let AttachState::Waiting(due) = &mut clock.state {
                *due = None;
            }
        }
    }

    pub(crate) fn set_attaching(&mut self, domain: &str, conn: ConnId) {
        if let Some(clock) = self.clocks.get_mut(domain) {
            clock.attaching = Some(conn);
        }
    }

    pub(crate) fn set_detaching(&mut self, domain: &str, detaching: bool) {
        if let Some(clock) = self.clocks.get_mut(domain) {
            clock.detaching = detaching;
        }
    }

    /// Removes the clock and its unread events (K-3).
    pub(crate) fn on_detached(&mut self, domain: &str) {
        self.touch(domain);
        self.clocks.remove(domain);
        self.ended.remove(domain);
    }

    /// The server ended the attachment.
    pub(crate) fn on_ended(&mut self, domain: &str, reason: DomainClockAttachmentEndReason) {
        if let Some(mut clock) = self.clocks.remove(domain) {
            clock.forget_tick();
            clock.unread.ended = Some(reason);
            if self.ended.len() >= MAX_ENDED {
                self.ended.retain(|_, ended| ended.unread.any());
            }
            self.ended.insert(Arc::clone(&clock.domain), clock);
            self.touch(domain);
        }
    }

    fn attached_on(&mut self, domain: &str, conn: ConnId) -> Option<&mut Clock> {
        self.clocks
            .get_mut(domain)
            .filter(|clock| clock.state == AttachState::Attached(conn))
    }

    /// The server installed a clock (K-3).
    pub(crate) fn on_observed(
        &mut self,
        domain: &str,
        conn: ConnId,
        observed: DomainClockObservation,
    ) {
        let Some(clock) = self.attached_on(domain, conn) else {
            return;
        };
        let early_tick = clock.early_tick.take();
        if clock.clock.generation != observed.generation || !is_paced(&observed) {
            clock.forget_tick();
        }
        clock.clock = observed;
        clock.unread.state = true;
        if let Some((generation, tick)) = early_tick {
            if generation == clock.clock.generation {
                clock.accept(tick);
            }
        }
        self.touch(domain);
    }

    /// The domain's authority accepted a tick (K-3).
    pub(crate) fn on_tick(&mut self, conn: ConnId, ticked: &DomainClockTicked) {
        let Some(clock) = self.attached_on(&ticked.domain, conn) else {
            return;
        };
        let tick = Tick {
            id: ticked.tick_id,
            logical_boundary: ticked.logical_boundary_unix_nanos,
            authority_utc: ticked.authority_utc_unix_nanos,
            serving_logical: ticked.serving_logical_unix_nanos,
        };
        if ticked.generation == clock.clock.generation {
            clock.accept(tick);
        } else if ticked.generation > clock.clock.generation {
            clock.early_tick = Some((ticked.generation, tick));
        }
        self.announce(&ticked.domain);
    }

    /// Interrupts the clocks attached on a lost exchange (K-5).
    pub(crate) fn on_exchange_lost(&mut self, conn: ConnId) {
        let domains: Vec<Arc<str>> = self.clocks.keys().cloned().collect();
        for domain in domains {
            let Some(clock) = expected(self.clocks.get_mut(&domain)) else {
                continue;
            };
            if clock.attaching == Some(conn) {
                clock.attaching = None;
            }
            if clock.state == AttachState::Attached(conn) {
                clock.state = AttachState::Waiting(None);
                clock.interrupt();
                self.touch(&domain);
            } else if let AttachState::Waiting(due) = &mut clock.state {
                *due = None;
            }
        }
    }

    /// The domains to attach now on the current exchange.
    pub(crate) fn due(&mut self, now: Instant, current: ConnId) -> Vec<Arc<str>> {
        self.unattached.retain(|domain| {
            let clock = self.clocks.get(domain);
            clock.is_some_and(|clock| clock.state != AttachState::Attached(current))
        });
        let due = |clock: &&Clock| {
            clock.attaching.is_none()
                && !clock.detaching
                && match clock.state {
                    AttachState::Attached(conn) => conn != current,
                    AttachState::Waiting(due) => due.is_none_or(|due| due <= now),
                }
        };
        self.unattached()
            .filter(due)
            .map(|clock| Arc::clone(&clock.domain))
            .collect()
    }

    fn unattached(&self) -> impl Iterator<Item = &Clock> {
        let domains = self.unattached.iter();
        domains.filter_map(|domain| self.clocks.get(domain))
    }

    pub(crate) fn timers(&self, wakeup: &mut Wakeup) {
        for clock in self.unattached() {
            if let AttachState::Waiting(Some(due)) = clock.state {
                wakeup.at(due);
            }
        }
    }

    /// Returns the domains whose clocks are attached on `conn`.
    pub(crate) fn domains_on(&self, conn: ConnId) -> BTreeSet<Arc<str>> {
        let clocks = self.clocks.values();
        let attached = clocks.filter(|clock| clock.state == AttachState::Attached(conn));
        attached.map(|clock| Arc::clone(&clock.domain)).collect()
    }

    /// Returns whether any clock is still attached on a retired exchange.
    pub(crate) fn any_attached_on(&self, conn: ConnId) -> bool {
        self.unattached()
            .any(|clock| clock.state == AttachState::Attached(conn))
    }

    /// Takes the next event of the given clock, or the oldest among those with no dedicated reader.
    pub(crate) fn take(&mut self, target: Option<ClockId>) -> Next<ClockEvent> {
        let Some(id) = target.or_else(|| self.oldest()) else {
            return Next::Nothing;
        };
        let Some(clock) = self.find_mut(id) else {
            return Next::EndOfStream;
        };
        let arrival = Arrival {
            source: id.0,
            sequence: clock.sequence,
            is_counted: false,
        };
        let kind = clock.take();
        let domain = Arc::clone(&clock.domain);
        if !clock.unread.any() {
            clock.sequence = 0;
        }
        match kind {
            Some(kind) => Next::Event(ClockEvent {
                domain,
                kind,
                arrival,
            }),
            None if self.ended.contains_key(&domain) => Next::EndOfStream,
            None => Next::Nothing,
        }
    }

    /// Marks an event that was taken as unread again. Later events coalesce with it as usual.
    pub(crate) fn unread(&mut self, event: ClockEvent) {
        let Some(clock) = self.find_mut(ClockId(event.arrival.source)) else {
            return;
        };
        let is_attached = matches!(clock.state, AttachState::Attached(_));
        let unread = &mut clock.unread;
        match event.kind {
            ClockEventKind::Interrupted => {
                unread.interrupted = true;
                // A state must end the gap, even if another reader has taken one.
                unread.state |= is_attached;
            }
            ClockEventKind::RestorationFailed { .. } if !is_attached => {
                unread.restoration_failed.get_or_insert(event.kind);
            }
            ClockEventKind::State(_) => unread.state |= is_attached,
            ClockEventKind::Tick { tick, .. } => unread.tick |= clock.tick == Some(tick),
            ClockEventKind::Ended(reason) => unread.ended = Some(reason),
            ClockEventKind::RestorationFailed { .. } => {}
        }
        if unread.any() && !(1..event.arrival.sequence).contains(&clock.sequence) {
            clock.sequence = event.arrival.sequence;
        }
        self.announce(&event.domain);
    }

    pub(crate) fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    fn oldest(&self) -> Option<ClockId> {
        self.clocks
            .values()
            .chain(self.ended.values())
            .filter(|clock| clock.readers == 0 && clock.unread.any())
            .min_by_key(|clock| clock.sequence)
            .map(|clock| clock.id)
    }

    /// Must accompany every change to a clock other than a tick.
    fn touch(&mut self, domain: &str) {
        self.unattached.insert(Arc::from(domain));
        self.changes.states.insert(Arc::from(domain));
        self.announce(domain);
    }

    /// Notifies a clock's readers, and assigns a sequence number to its first unread event.
    fn announce(&mut self, domain: &str) {
        let clock = self.clocks.get_mut(domain);
        let Some(clock) = clock.or_else(|| self.ended.get_mut(domain)) else {
            return;
        };
        self.changes.events.insert(clock.id);
        if clock.unread.any() && clock.sequence == 0 {
            self.last_sequence = self.last_sequence.saturating_add(1);
            clock.sequence = self.last_sequence;
        }
    }
}

impl Clock {
    fn take(&mut self) -> Option<ClockEventKind> {
        let unread = &mut self.unread;
        if std::mem::take(&mut unread.interrupted) {
            Some(ClockEventKind::Interrupted)
        } else if let Some(failure) = unread.restoration_failed.take() {
            Some(failure)
        } else if std::mem::take(&mut unread.state) {
            Some(ClockEventKind::State(self.clock.clone()))
        } else if let (true, Some(tick)) = (std::mem::take(&mut unread.tick), self.tick) {
            Some(ClockEventKind::Tick {
                generation: self.clock.generation,
                tick,
            })
        } else {
            unread.ended.take().map(ClockEventKind::Ended)
        }
    }

    /// Replaces the unread events with a single interruption.
    fn interrupt(&mut self) {
        self.forget_tick();
        self.unread.state = false;
        self.unread.restoration_failed = None;
        self.unread.interrupted = true;
    }

    fn forget_tick(&mut self) {
        self.tick = None;
        self.early_tick = None;
        self.unread.tick = false;
    }

    fn accept(&mut self, tick: Tick) {
        if is_paced(&self.clock) && self.tick.is_none_or(|last| tick.id > last.id) {
            self.tick = Some(tick);
            self.unread.tick = true;
        }
    }
}

/// Returns whether `observed` predates `known`. Generations only increase, and a stopped clock
/// restarts only in a new generation.
fn is_behind(observed: &DomainClockObservation, known: &DomainClockObservation) -> bool {
    let stopped = |clock: &DomainClockObservation| {
        matches!(clock.state, DomainClockObservedState::StoppedDomainClock)
    };
    observed.generation < known.generation
        || (observed.generation == known.generation && stopped(known) && !stopped(observed))
}

fn is_paced(observed: &DomainClockObservation) -> bool {
    matches!(
        observed.state,
        DomainClockObservedState::PacedDomainClock(_)
    )
}
