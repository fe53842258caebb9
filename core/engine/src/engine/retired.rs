//! Exchanges that the session has left for the leader. Each stays open for its requests in flight
//! and its endpoints, and meanwhile releases the subscriptions and clocks that moved (S-7, K-5).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use nervix_wire::types::{
    ClientRequest, DetachDomainClockRequest, DomainClockDetachDisposition, ReplyBody,
    UnsubscribeRequest,
};
use nervix_wire::Violation;

use super::{is_busy, Engine};
use crate::api::{ConnId, ErrorKind, Now, Output};
use crate::commands::Loss;
use crate::exchange::{Leftover, PendingRequest, SendError};
use crate::invariant::expected;
use crate::servers::{Backoff, BACKGROUND_BACKOFF};
use crate::time::{Instant, Wakeup};

const MOVED: &str = "the session moved to another server, to reach the leader";

/// The state that the server of a retired exchange may still hold for it.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Ready to be released.
    ready: VecDeque<Leftover>,
    /// Clocks that are read from this exchange until they are attached on the current one.
    clocks: BTreeSet<Arc<str>>,
    /// The earliest time to send, after the server was busy.
    due: Instant,
    backoff: Backoff,
}

impl Engine {
    /// Moves the subscriptions and the transaction off a replaced exchange.
    pub(super) fn retire(&mut self, now: Now, conn: ConnId) {
        let Some(exchange) = expected(self.exchanges.get_mut(&conn)) else {
            return;
        };
        let requests: Vec<PendingRequest> = exchange.limited_requests().cloned().collect();
        exchange.retain_requests(|request| !moves_with_session(request));
        let mut names = self.subscriptions.names_on_server();
        let mut clocks = self.clocks.domains_on(conn);
        for request in &requests {
            match request {
                PendingRequest::Subscribe(id) => {
                    names.extend(self.commands.subscription_name(*id).map(Arc::from));
                }
                PendingRequest::AttachClock(id) => {
                    clocks.extend(self.commands.domain_of(*id).map(Arc::from));
                }
                PendingRequest::RestoreClock(domain) => clocks.extend([Arc::clone(domain)]),
                _ => {}
            }
        }
        let leftovers = Leftovers {
            ready: names.into_iter().map(Leftover::Subscription).collect(),
            clocks,
            ..Leftovers::default()
        };
        self.retired.insert(conn, leftovers);
        self.commands.on_transaction_detached(conn, None);
        self.subscriptions.on_exchange_lost(MOVED);
        let loss = Loss {
            kind: ErrorKind::Transport,
            reason: MOVED,
            malformed: false,
        };
        for request in requests
            .iter()
            .filter(|request| moves_with_session(request))
        {
            self.with_commands(now, |commands, cx| {
                commands.on_request_lost(cx, request, &loss)
            });
        }
    }

    /// Closes the retired exchanges that are no longer needed, and releases the leftovers of the
    /// others.
    pub(super) fn drive_retired(&mut self, now: Now) {
        for conn in self.retired.keys().copied().collect::<Vec<_>>() {
            let is_needed = self
                .exchanges
                .get(&conn)
                .is_some_and(|exchange| !exchange.is_idle())
                || self.clocks.any_attached_on(conn)
                || self.endpoints.any_attached_on(conn);
            if is_needed {
                self.release_leftovers(now, conn);
            } else {
                self.retired.remove(&conn);
                self.exchanges.remove(&conn);
                self.outputs.push_back(Output::Reset { conn });
            }
        }
    }

    fn release_leftovers(&mut self, now: Now, conn: ConnId) {
        // The server refuses these requests until the transaction has moved too (L-3).
        if self.commands.waits_for_attach(None) || self.commands.forbids_restoring(conn) {
            return;
        }
        let Some(mut leftovers) = expected(self.retired.remove(&conn)) else {
            return;
        };
        leftovers.clocks.retain(|domain| {
            let is_used = self.clocks.is_attached_on(domain, conn)
                || self.commands.is_attaching(domain, conn);
            if !is_used {
                leftovers
                    .ready
                    .push_back(Leftover::Clock(Arc::clone(domain)));
            }
            is_used
        });
        while let Some(leftover) = leftovers
            .ready
            .front()
            .filter(|_| leftovers.due <= now.mono)
        {
            let request = match leftover {
                Leftover::Subscription(name) => {
                    let subscription = name.to_string();
                    ClientRequest::UnsubscribeRequest(UnsubscribeRequest { subscription })
                }
                Leftover::Clock(domain) => {
                    let domain = domain.to_string();
                    ClientRequest::DetachDomainClockRequest(DetachDomainClockRequest { domain })
                }
            };
            let pending = PendingRequest::ReleaseLeftover(leftover.clone());
            if let Err(SendError::Full) = self.send(now, conn, pending, request) {
                break;
            }
            leftovers.ready.pop_front();
        }
        self.retired.insert(conn, leftovers);
    }

    pub(super) fn on_leftover_reply(
        &mut self,
        now: Now,
        conn: ConnId,
        leftover: Leftover,
        body: &ReplyBody,
    ) -> Result<(), Violation> {
        let is_transient = match (&leftover, body) {
            // A failure means that the server did not hold it.
            (Leftover::Subscription(_), ReplyBody::UnsubscribeOutcome(_)) => false,
            (Leftover::Clock(_), ReplyBody::DomainClockDetachOutcome(reply)) => {
                reply.disposition == DomainClockDetachDisposition::RequestFailed
            }
            (_, ReplyBody::RequestRejected(rejected)) => is_busy(rejected),
            (_, ReplyBody::RequestCancelled(_)) => true,
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer its request",
                ))
            }
        };
        if let Some(leftovers) = self.retired.get_mut(&conn).filter(|_| is_transient) {
            leftovers.ready.push_back(leftover);
            leftovers.due = now.mono + leftovers.backoff.next(BACKGROUND_BACKOFF, &mut self.jitter);
        }
        Ok(())
    }

    pub(super) fn retired_timers(&self, wakeup: &mut Wakeup) {
        for leftovers in self.retired.values() {
            wakeup.at(leftovers.due);
        }
    }
}

/// Returns whether the new exchange takes the request over, so that its reply is ignored.
fn moves_with_session(request: &PendingRequest) -> bool {
    matches!(
        request,
        PendingRequest::Subscribe(_)
            | PendingRequest::Unsubscribe(..)
            | PendingRequest::RestoreSubscription(_)
            | PendingRequest::Drop(_)
            | PendingRequest::AttachTransaction
    )
}
