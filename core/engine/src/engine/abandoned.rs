//! Cleanup of subscriptions and clocks whose caller stopped waiting for an open or a close.

use super::Engine;
use crate::api::{CallId, ExecutionId, Now};
use crate::execution::Execution;
use crate::statement::{route, Route};

/// The call id of a cleanup command, whose result has no recipient.
pub(super) const CLEANUP_CALL: CallId = CallId(u64::MAX - 1);

impl Engine {
    pub(super) fn undo_abandoned_opens(&mut self, now: Now) {
        for id in self.abandoned_opens.clone() {
            if self.try_undo_open(now, id) {
                self.abandoned_opens.remove(&id);
                self.forget_if_released(id);
            }
        }
    }

    /// Returns whether an abandoned open of the same name has yet to be undone.
    pub(super) fn is_abandoning(&self, route: &Route) -> bool {
        self.abandoned_opens
            .iter()
            .filter_map(|id| self.executions.get(id))
            .any(|open| open.route.as_ref() == Some(route))
    }

    /// Drops the postponed detaches of a clock that is getting a new reader.
    pub(super) fn cancel_abandoned_detaches(&mut self, domain: &str) {
        for id in self.abandoned_opens.clone() {
            if self.executions.get(&id).is_some_and(|execution| {
                execution.domain.as_deref() == Some(domain)
                    && route(&execution.query, false) == Route::DetachClock
            }) {
                self.abandoned_opens.remove(&id);
                self.forget_if_released(id);
            }
        }
    }

    /// Undoes an abandoned subscribe or attach. Returns false if that is not possible yet.
    fn try_undo_open(&mut self, now: Now, id: ExecutionId) -> bool {
        let Some(open) = self.executions.get_mut(&id) else {
            return true;
        };
        if open.in_flight.is_some() {
            return false;
        }
        // Running it again must open anew instead of replaying this outcome.
        open.reported = true;
        let is_detach = route(&open.query, false) == Route::DetachClock;
        if !is_detach && route(&open.query, false) != Route::AttachClock {
            if let Some(subscription) = self.subscriptions.opened_by(&open.query) {
                self.subscriptions.close(subscription);
            }
            return true;
        }
        let (domain, reference) = (open.domain.clone(), open.reference.clone());
        let has_successor = self.executions.iter().any(|(other_id, other)| {
            !self.abandoned_opens.contains(other_id)
                && other.domain == domain
                && route(&other.query, false) == Route::AttachClock
        });
        let own_readers = usize::from(is_detach);
        if has_successor
            || !domain
                .as_ref()
                .is_some_and(|name| self.clocks.has_at_most_readers(name, own_readers))
        {
            return true;
        }
        // The detach must go out at once, or the clock could get a new owner while it is queued.
        let exchange = self.current.and_then(|conn| self.exchanges.get(&conn));
        let is_idle = self.runs.is_empty() && self.transaction.is_none();
        if !is_idle || !exchange.is_some_and(|exchange| exchange.has_room()) {
            return false;
        }
        let detach = self.add(Execution::new("DETACH DOMAIN CLOCK;", domain, reference));
        self.runs.push_back(self.run(now, CLEANUP_CALL, detach));
        self.clock_detaching(detach, true);
        self.release(detach);
        true
    }
}
