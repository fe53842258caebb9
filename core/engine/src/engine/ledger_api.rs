//! The host's access to [`Ledgers`](crate::ledger::Ledgers).

use std::sync::Arc;

use super::Engine;
use crate::api::Now;
use crate::ledger::{Awaited, Counts, Failures, FlushId, GroupId, LedgerId, Ticket};

impl Engine {
    /// Creates a ledger with the name of its producer.
    pub fn open_ledger(&mut self, name: &str) -> LedgerId {
        self.endpoints.ledgers.open(name.to_owned())
    }

    pub fn free_ledger(&mut self, now: Now, id: LedgerId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.ledgers.free(cx, id);
    }

    /// Returns whether a wait for `awaited` would end at once.
    pub fn is_ready(&self, id: LedgerId, awaited: Awaited) -> bool {
        self.endpoints.ledgers.is_ready(id, awaited)
    }

    /// Leaves a batch out of warnings and later flushes, because the host knows its outcome.
    pub fn dismiss(&mut self, ticket: &Ticket) {
        self.endpoints.ledgers.dismiss(ticket);
    }

    /// Returns the first batch after this identity that is in flight or is a listed failure.
    pub fn next_pending(&self, id: LedgerId, after: u64) -> Option<Arc<Ticket>> {
        self.endpoints.ledgers.pending(id, after)
    }

    /// Logs the unreported failures and the batches in flight, if there are any.
    pub fn report_unfinished(&mut self, now: Now, id: LedgerId, event: &str) {
        self.log.unix_millis = now.unix_millis;
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.ledgers.report(cx, id, event);
    }

    pub fn open_group(&mut self, id: LedgerId) -> GroupId {
        self.endpoints.ledgers.open_group(id)
    }

    /// Returns the tag of the group's first finished batch, after removing it if it is `taken`.
    pub fn next_finished(&mut self, id: LedgerId, group: GroupId, taken: u64) -> Option<u64> {
        self.endpoints.ledgers.next_finished(id, group, taken)
    }

    /// Counts the rows of the group's finished batches.
    pub fn group_rows(&self, id: LedgerId, group: GroupId) -> Counts {
        let rows = self.endpoints.ledgers.group_rows(id, group);
        rows.unwrap_or_default()
    }

    /// Finishes the group's batches, as unknown if they were sent, and refuses those that wait for credit.
    pub fn close_group(&mut self, now: Now, id: LedgerId, group: GroupId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.close_group(cx, id, group);
        self.drive(now);
    }

    pub fn free_group(&mut self, now: Now, id: LedgerId, group: GroupId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.ledgers.free_group(cx, id, group);
    }

    /// Starts a flush, which collects the unreported failures and all that follow.
    pub fn begin_flush(&mut self, id: LedgerId) -> FlushId {
        self.endpoints.ledgers.begin_flush(id)
    }

    /// Takes the failures that a flush has collected. The ledger keeps them until
    /// [`Engine::acknowledge_flush`], so that an interrupted host loses none.
    pub fn read_flush(&mut self, id: LedgerId, flush: FlushId) -> Failures {
        let failures = self.endpoints.ledgers.read_flush(id, flush);
        failures.unwrap_or_default()
    }

    /// Marks the failures that were read from the flush as reported.
    pub fn acknowledge_flush(&mut self, id: LedgerId, flush: FlushId) {
        self.endpoints.ledgers.acknowledge_flush(id, flush);
    }

    pub fn free_flush(&mut self, now: Now, id: LedgerId, flush: FlushId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.ledgers.free_flush(cx, id, flush);
    }
}
