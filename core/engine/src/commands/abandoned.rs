//! Cleanup of subscriptions and clocks whose caller stopped waiting for an open or a close.

use super::execution::Execution;
use super::{CommandContext, Commands, CLOCK_CLEANUP_CALL};
use crate::api::ExecutionId;
use crate::invariant::expected;
use crate::statement::{route, Route};

impl Commands {
    /// Schedules the undoing of a subscribe or an attach, or the completion of a detach.
    pub(crate) fn abandon_open(&mut self, id: ExecutionId) {
        let route = self
            .executions
            .get(&id)
            .map(|open| route(&open.query, false));
        if let Some(Route::Subscribe { .. } | Route::AttachClock | Route::DetachClock) = route {
            self.abandoned_opens.insert(id);
        }
    }

    pub(crate) fn undo_abandoned_opens(&mut self, cx: &mut CommandContext<'_>) {
        for id in self.abandoned_opens.clone() {
            if self.try_undo_open(cx, id) {
                self.abandoned_opens.remove(&id);
                self.forget_if_released(cx, id);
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
    pub(crate) fn cancel_abandoned_detaches(&mut self, cx: &mut CommandContext<'_>, domain: &str) {
        for id in self.abandoned_opens.clone() {
            if self.executions.get(&id).is_some_and(|execution| {
                execution.domain.as_deref() == Some(domain)
                    && route(&execution.query, false) == Route::DetachClock
            }) {
                self.abandoned_opens.remove(&id);
                self.forget_if_released(cx, id);
            }
        }
    }

    /// Undoes an abandoned subscribe or attach. Returns false if that is not possible yet.
    fn try_undo_open(&mut self, cx: &mut CommandContext<'_>, id: ExecutionId) -> bool {
        if self.in_flight.contains_key(&id) {
            return false;
        }
        let Some(open) = expected(self.executions.get_mut(&id)) else {
            return true;
        };
        // Running it again must open anew instead of replaying this outcome.
        open.reported = true;
        let own_readers = match route(&open.query, false) {
            Route::AttachClock => 0,
            Route::DetachClock => 1,
            _ => {
                if let Some(subscription) = open.subscription(cx.subscriptions) {
                    cx.subscriptions.close(subscription);
                }
                return true;
            }
        };
        let reference = open.reference.clone();
        let Some(domain) = open.domain.clone() else {
            return true;
        };
        if !cx.clocks.has_at_most_readers(&domain, own_readers) || self.wants_clock(&domain) {
            return true;
        }
        // The detach must go out at once, or the clock could get a new owner while it is queued.
        let is_idle = !self.has_waiting_call() && self.transaction.is_none();
        if !is_idle
            || !cx
                .current_exchange()
                .is_some_and(|exchange| exchange.has_room())
        {
            return false;
        }
        cx.clocks.set_detaching(&domain, true);
        let detach = self.add(Execution {
            released: true,
            ..Execution::new("DETACH DOMAIN CLOCK;", Some(domain), reference)
        });
        self.queue
            .push_back(self.new_run(cx, CLOCK_CLEANUP_CALL, detach));
        true
    }

    /// Returns whether the host holds an attach of this clock that it has not abandoned.
    fn wants_clock(&self, domain: &str) -> bool {
        self.clock_attaches
            .difference(&self.abandoned_opens)
            .filter_map(|id| self.executions.get(id))
            .any(|attach| attach.domain.as_deref() == Some(domain))
    }
}
