//! Ordered dispatch of the graph's effects to sessions, and the timer that drives the graph.

use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    CommandDisposition, NoticeError, NoticeKind, NoticeLevel, ServerBody, ServerNotice,
};
use nervix_wire::ProtocolVersion;

use super::{encode_delivery, Cluster, Parts, Route, RowsPart, State};
use crate::cluster::clock::Clock;
use crate::graph::{Delivery, Effect, Now, SubscriptionId};

/// The most intermediate deadlines processed when the clock jumps.
const MAX_CLOCK_STEPS: usize = 100_000;
/// Prevents a busy loop on a deadline that never passes.
const MIN_SLEEP: Duration = Duration::from_millis(1);

/// The driver's deadline while it runs. No deadline is earlier, so it never wakes itself.
const AWAKE: Now = Now(i64::MIN);

fn next_deadline(state: &State) -> Option<Now> {
    if state.clock.is_frozen() {
        return None;
    }
    state.world.next_deadline(Now(state.clock.now()))
}

impl Cluster {
    /// Mutates the cluster state, then dispatches the resulting effects.
    pub(super) fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.collect(&mut state);
        drop(state);
        self.dispatch();
        result
    }

    /// Queues the graph's effects for dispatch after the state is unlocked. Clock effects are sent
    /// immediately, so that a later attachment cannot receive them.
    fn collect(&self, state: &mut State) {
        let mut effects = self.effects.lock();
        for effect in state.world.take_effects() {
            match effect {
                Effect::Clock { domain, clock } => self.clock_changed(state, domain, clock),
                Effect::Tick(tick) => self.clock_ticked(state, &tick),
                Effect::StatusChanged => self.broadcast_domains(state),
                Effect::StopEnded {
                    waiter,
                    stopped,
                    message,
                } => {
                    if let Some(outcome) = state.records.outcome_mut(&waiter) {
                        outcome.message = message;
                        if !stopped {
                            outcome.disposition = CommandDisposition::RequestFailed;
                        }
                    }
                    self.stops.notify_waiters();
                }
                other => effects.push_back(other),
            }
        }
        drop(effects);
        let is_earlier = |due| state.deadline.is_none_or(|deadline| due < deadline);
        if next_deadline(state).is_some_and(is_earlier) {
            state.deadline = Some(AWAKE);
            self.wake.notify_one();
        }
    }

    /// Dispatches queued effects. Concurrent callers block, which preserves the order.
    fn dispatch(self: &Arc<Self>) {
        let mut overflows = Vec::new();
        {
            let _guard = self.dispatch_lock.lock();
            loop {
                let Some(effect) = self.effects.lock().pop_front() else {
                    break;
                };
                match effect {
                    Effect::Rows(delivery) => overflows.extend(self.dispatch_rows(delivery)),
                    Effect::Logged { error, message } => self.dispatch_error(error, message),
                    other => self.dispatch_endpoint(other),
                }
            }
        }
        for (subscription, route, parts) in overflows {
            self.apply_backpressure(subscription, route, parts);
        }
    }

    /// Reports failed rows to the sessions whose protocol version supports it.
    fn dispatch_error(&self, error: NoticeError, message: String) {
        let notice = ServerBody::ServerNotice(ServerNotice {
            level: NoticeLevel::Error,
            message,
            kind: Some(NoticeKind::Runtime),
            error: Some(error),
        });
        for session in self.state.lock().sessions.values() {
            if session.outbox.dialect.protocol != ProtocolVersion::Nxsm {
                session.outbox.send_message(notice.clone());
            }
        }
    }

    /// Queues rows on a subscription's lane. Returns the overflow of a BLOCKING subscription.
    fn dispatch_rows(&self, delivery: Delivery) -> Option<(SubscriptionId, Route, Parts)> {
        let subscription = delivery.subscription;
        let route = self.state.lock().routes.get(&subscription).cloned()?;
        let generation = route.handle.generation;
        let mut parts = encode_delivery(&route, delivery);
        let mut backlog = route.backlog.lock();
        if backlog.draining {
            backlog.parts.push_back(parts);
            return None;
        }
        while let Some(part) = parts.next() {
            match part {
                RowsPart::Rows(frame, rows) => {
                    if !route.outbox.offer(generation, route.mode, &frame, rows) {
                        backlog.draining = true;
                        drop(backlog);
                        let first = std::iter::once(RowsPart::Rows(frame, rows));
                        return Some((subscription, route, Box::new(first.chain(parts))));
                    }
                }
                RowsPart::Skipped(cause, rows, message) => {
                    route
                        .outbox
                        .report_skipped(generation, cause, rows, message);
                }
            }
        }
        None
    }

    /// Applies backpressure to a relay until its BLOCKING subscription's backlog is queued.
    fn apply_backpressure(
        self: &Arc<Self>,
        subscription: SubscriptionId,
        route: Route,
        parts: Parts,
    ) {
        self.update(|state| {
            let now = Now(state.clock.now());
            state
                .world
                .set_reader_has_capacity(now, subscription, false);
        });
        let cluster = self.clone();
        tokio::spawn(async move {
            let mut next = Some(parts);
            while let Some(parts) = next {
                cluster.deliver_parts(&route, parts).await;
                let mut backlog = route.backlog.lock();
                next = backlog.parts.pop_front();
                backlog.draining = next.is_some();
            }
            cluster.update(|state| {
                let now = Now(state.clock.now());
                state.world.set_reader_has_capacity(now, subscription, true);
            });
        });
    }

    // ---- time

    /// Adjusts the clock and processes elapsed deadlines in order. Returns `(now, frozen)`.
    pub(crate) fn with_clock(self: &Arc<Self>, change: impl FnOnce(&mut Clock)) -> (i64, bool) {
        self.update(|state| {
            let mut reached = Now(state.clock.now());
            change(&mut state.clock);
            // The driver's sleep was measured on the old clock.
            state.deadline = None;
            let end = Now(state.clock.now());
            for _ in 0..MAX_CLOCK_STEPS {
                let Some(due) = state.world.next_deadline(reached).filter(|due| *due <= end) else {
                    break;
                };
                reached = reached.max(due);
                state.world.advance(reached);
                self.collect(state);
            }
            state.world.advance(end);
            (end.0, state.clock.is_frozen())
        })
    }

    /// Processes the graph's deadlines forever.
    pub(crate) async fn drive(self: Arc<Self>) {
        loop {
            let sleep = self.advance();
            let due = async {
                match sleep {
                    Some(sleep) => tokio::time::sleep(sleep).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// Processes elapsed deadlines and returns the time until the next one.
    fn advance(self: &Arc<Self>) -> Option<Duration> {
        self.update(|state| {
            state.deadline = Some(AWAKE);
            state.world.advance(Now(state.clock.now()));
        });
        let mut state = self.state.lock();
        state.deadline = next_deadline(&state);
        let deadline = state.deadline?;
        let nanos = deadline.0.saturating_sub(state.clock.now());
        let sleep = Duration::from_nanos(u64::try_from(nanos).unwrap_or(0));
        Some(sleep.max(MIN_SLEEP))
    }
}
