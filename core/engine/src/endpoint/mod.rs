//! A session's producers and consumers.

use std::collections::BTreeMap;

use crate::api::{CallId, ConnId, EndpointId, Role};
use crate::ledger::Ledgers;
use crate::servers::Backoff;
use crate::time::{Instant, Wakeup};

mod consumers;
mod lifecycle;
mod obstacle;
mod producers;
mod reopening;
mod settlements;
mod state;
mod writers;

pub(crate) use obstacle::NOT_RESTORED;
use settlements::Settlements;
pub(crate) use state::AttachmentId;
use state::{AttachState, Endpoint, PendingOpen, Side};
use writers::Writers;

/// A session's endpoints and their pending calls.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    next: u64,
    /// The producer that sent a batch most recently. It is the last to send again.
    last_sender: Option<EndpointId>,
    /// Each event visits them all. A server allows a session 32 producers and 32 consumers.
    by_id: BTreeMap<EndpointId, Endpoint>,
    /// All have the same timeout, so the first one expires first.
    opens: BTreeMap<CallId, PendingOpen>,
    settlements: Settlements,
    /// Orphaned attachments to close, each with its earliest send time.
    releases: Vec<(AttachmentId, Role, Instant)>,
    /// Backoff for releases that the server rejected as busy.
    release_backoff: Backoff,
    pub(crate) ledgers: Ledgers,
    pub(crate) writers: Writers,
}

impl Endpoints {
    /// Returns whether any endpoint is attached to this exchange.
    pub(crate) fn any_attached_on(&self, conn: ConnId) -> bool {
        self.by_id.values().any(|endpoint| {
            endpoint
                .attachment_id()
                .is_some_and(|attachment| attachment.conn == conn)
        })
    }

    /// Returns whether a call is waiting for an endpoint to be opened or restored.
    pub(crate) fn has_waiting_call(&self) -> bool {
        !self.opens.is_empty() || self.by_id.values().any(Endpoint::has_waiter)
    }

    pub(crate) fn any_interrupted(&self) -> bool {
        self.by_id.values().any(|endpoint| {
            endpoint.reopening.is_some()
                || matches!(endpoint.attach_state, AttachState::Interrupted { .. })
        })
    }

    fn find(&self, attachment: AttachmentId) -> Option<EndpointId> {
        self.by_id
            .iter()
            .find(|(_, endpoint)| endpoint.attachment_id() == Some(attachment))
            .map(|(id, _)| *id)
    }

    /// Reports every timer. Restorations count only if the session is `online`.
    pub(crate) fn timers(&self, online: bool, wakeup: &mut Wakeup) {
        self.ledgers.timers(wakeup);
        self.writers.timers(wakeup);
        for open in self.opens.values() {
            wakeup.at(open.deadline);
            if open.is_due(wakeup.now()) {
                break; // It waits for room on an exchange, and the rest wait behind it.
            }
            if open.in_flight.is_none() {
                wakeup.at(open.due);
            }
        }
        self.settlements.timers(wakeup);
        for (_, _, due) in &self.releases {
            wakeup.at(*due);
        }
        for endpoint in self.by_id.values() {
            match endpoint.attach_state {
                AttachState::Interrupted { due } if online => wakeup.at(due),
                AttachState::Closing {
                    sent: false, due, ..
                } => wakeup.at(due),
                _ => {}
            }
            if let Some(due) = endpoint
                .reopening
                .as_ref()
                .and_then(|reopening| reopening.due)
            {
                wakeup.at(due);
            }
            if let Some(obstacle) = &endpoint.obstacle {
                obstacle.timers(wakeup);
            }
            let attached = matches!(endpoint.attach_state, AttachState::Attached(_));
            match &endpoint.side {
                Side::Producer(producer) => producer.timers(attached, wakeup),
                Side::Consumer(consumer) if attached => consumer.timers(wakeup),
                Side::Consumer(_) => {}
            }
        }
    }
}
