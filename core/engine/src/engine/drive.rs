//! Runs pending work after each event in the order the manual requires (D-5), and enforces timeouts
//! (D-4, T-8).

use std::sync::Arc;

use nervix_wire::types::{
    AttachDomainClockRequest, ClientRequest, SubscribeRequest, SubscriptionType, UnsubscribeRequest,
};

use super::Engine;
use crate::api::{Cause, ConnId, Error, ErrorKind, Now, SubscriptionId};
use crate::commands::{Commands, Progress};
use crate::endpoint::NOT_RESTORED;
use crate::exchange::{Exchange, PendingRequest, SendError};
use crate::restoration::RestorationCause;
use crate::subscriptions::SubscriptionState;

impl Engine {
    /// Runs all work that is ready.
    pub(super) fn drive(&mut self, now: Now) {
        self.driven_at = now;
        self.log.unix_millis = now.unix_millis;
        if self.closed.is_some() {
            self.fail_pending_calls();
            return;
        }
        self.review_outage(now);
        self.expire(now);
        // Taking an event can unblock a request, and sending a request can produce an event.
        self.deliver();
        self.send_requests(now);
        while self.deliver() {
            self.send_requests(now);
        }
        self.drive_retired(now);
        self.search_for_leader(now);
        self.start_attempts(now);
        debug_assert_eq!(
            self.exchanges.len(),
            self.retired.len() + usize::from(self.current.is_some()),
            "each exchange is either current or retired"
        );
    }

    fn send_requests(&mut self, now: Now) {
        self.with_commands(now, Commands::undo_abandoned_opens);
        if self.restore(now) && self.open_endpoints(now) {
            self.with_commands(now, Commands::attach_transaction);
        }
        while self.with_commands(now, Commands::advance) == Progress::Advanced {}
        self.send_lookups(now);
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.drive(cx);
        self.probe(now);
        self.close_exhausted(now);
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.expire_attempts(now);
        if self.closed.is_some() {
            return;
        }
        let timeout = self.config.request_timeout;
        let silent: Vec<ConnId> = self
            .exchanges
            .values()
            .filter(|exchange| {
                exchange
                    .oldest_sent_at()
                    .is_some_and(|sent| sent + timeout <= now.mono)
            })
            .map(|exchange| exchange.conn)
            .collect();
        for conn in silent {
            self.expire_restorations(now, conn);
            let cause =
                Cause::Lost("the server did not answer within the request timeout".to_owned());
            self.on_exchange_lost(now, conn, cause, true);
        }
        self.with_commands(now, Commands::expire);
        while let Some(oldest) = self.lookups.first_entry() {
            if oldest.get().deadline > now.mono {
                break;
            }
            let (call, lookup) = oldest.remove_entry();
            let outage = self.outage.as_ref().map(|outage| outage.error.clone());
            let cause = outage
                .map(|error| (error.kind, error.message))
                .or(lookup.cause);
            let (kind, text) = cause.unwrap_or((
                ErrorKind::Connect,
                "no reply arrived within the retry timeout".to_owned(),
            ));
            self.finish(
                call,
                Err(Error::new(kind, format!("no reply arrived: {text}"))),
            );
            if let Some(conn) = lookup.in_flight {
                self.cancel_request(now, conn, PendingRequest::Lookup(call));
            }
        }
        self.expire_endpoint_calls(now);
    }

    /// Treats unanswered restorations as refused, so they are retried with backoff (S-7, K-5).
    pub(super) fn expire_restorations(&mut self, now: Now, conn: ConnId) {
        let Some(exchange) = self.exchanges.get(&conn) else {
            return;
        };
        for pending in exchange.in_flight().collect::<Vec<_>>() {
            let message = "the server left the request unanswered".to_owned();
            self.fail_restoration(now, conn, pending, message);
        }
    }

    /// Reports a restoration that gets no reply, and schedules another. Ignores other requests.
    fn fail_restoration(
        &mut self,
        now: Now,
        conn: ConnId,
        pending: PendingRequest,
        message: String,
    ) {
        let cause = RestorationCause::Failed;
        match pending {
            PendingRequest::RestoreSubscription(sub) => {
                self.subscriptions.on_reopen_refused(
                    sub,
                    now.mono,
                    &mut self.jitter,
                    cause,
                    message,
                );
            }
            PendingRequest::RestoreClock(domain) => {
                self.clocks.on_reattach_refused(
                    &domain,
                    conn,
                    now.mono,
                    &mut self.jitter,
                    cause,
                    message,
                );
            }
            PendingRequest::RestoreEndpoint(endpoint, _) => {
                let (endpoints, cx) = &mut self.endpoints(now);
                endpoints.on_restoration_refused(cx, endpoint, NOT_RESTORED, &message);
            }
            _ => {}
        }
    }

    /// Restores clocks and subscriptions, and drops overflowed subscriptions, ahead of any command
    /// (D-5). Returns false if a request could not be sent.
    pub(super) fn restore(&mut self, now: Now) -> bool {
        let Some(conn) = self.current else {
            return false;
        };
        if self.commands.forbids_restoring(conn) {
            return true;
        }
        for domain in self.clocks.due(now.mono, conn) {
            let request = AttachDomainClockRequest {
                domain: domain.to_string(),
            };
            let request = ClientRequest::AttachDomainClockRequest(request);
            let pending = PendingRequest::RestoreClock(Arc::clone(&domain));
            let sent = self.send(now, conn, pending.clone(), request);
            if matches!(sent, Err(SendError::Full)) {
                return false;
            }
            self.clocks.set_attaching(&domain, conn);
            if let Err(SendError::Refused(refusal)) = sent {
                self.fail_restoration(now, conn, pending, format!("it cannot be sent: {refusal}"));
            }
        }
        while let Some((id, request)) = self.next_restoration(now) {
            let pending = PendingRequest::RestoreSubscription(id);
            let sent = self.send(now, conn, pending.clone(), request);
            if matches!(sent, Err(SendError::Full)) {
                return false;
            }
            self.subscriptions.move_to(id, SubscriptionState::Reopening);
            // This exchange has lower limits than the one that opened it (F-10).
            if let Err(SendError::Refused(refusal)) = sent {
                self.fail_restoration(now, conn, pending, format!("it cannot be sent: {refusal}"));
            }
        }
        while let Some((id, request)) = self.next_deletion(now) {
            if self
                .send(now, conn, PendingRequest::Drop(id), request)
                .is_err()
            {
                return false;
            }
            self.subscriptions.move_to(id, SubscriptionState::Dropping);
        }
        true
    }

    fn next_restoration(&self, now: Now) -> Option<(SubscriptionId, ClientRequest)> {
        let mut due = self.subscriptions.due(now.mono);
        let (id, sub) = due.find(|(_, sub)| !self.commands.is_opening(&sub.name))?;
        let request = SubscribeRequest {
            domain: sub.domain.clone(),
            statement: sub.statement.to_string(),
            subscription_type: SubscriptionType::Row,
            expected_schema: Some((*sub.schema).clone()),
        };
        Some((id, ClientRequest::SubscribeRequest(request)))
    }

    fn next_deletion(&self, now: Now) -> Option<(SubscriptionId, ClientRequest)> {
        let mut due = self.subscriptions.due_for_deletion(now.mono);
        // If sent after a subscribe for the same name, this would delete the new subscription.
        let (id, sub) =
            due.find(|(id, sub)| !self.commands.is_opening(&sub.name) && !self.is_deleting(*id))?;
        let subscription = sub.name.to_string();
        Some((
            id,
            ClientRequest::UnsubscribeRequest(UnsubscribeRequest { subscription }),
        ))
    }

    /// Returns whether a command that deletes this subscription is in flight.
    fn is_deleting(&self, sub: SubscriptionId) -> bool {
        let mut requests = self.exchanges.values().flat_map(Exchange::limited_requests);
        requests.any(|request| matches!(request, PendingRequest::Unsubscribe(_, id) if *id == sub))
    }

    pub(super) fn send_lookups(&mut self, now: Now) {
        let Some(conn) = self.current else { return };
        while let Some((&call, lookup)) = self.lookups.iter().find(|(_, l)| l.is_due(now.mono)) {
            let request = lookup.request.clone();
            match self.send(now, conn, PendingRequest::Lookup(call), request) {
                Ok(()) => {
                    if let Some(lookup) = self.lookups.get_mut(&call) {
                        lookup.in_flight = Some(conn);
                    }
                }
                Err(SendError::Full) => return,
                Err(SendError::Refused(refusal)) => {
                    self.lookups.remove(&call);
                    let message = format!("the text cannot be sent: {refusal}");
                    self.finish(call, Err(Error::new(ErrorKind::InvalidArgument, message)));
                }
            }
        }
    }

    /// Returns whether the session expects unsolicited frames.
    pub(super) fn awaits_unsolicited(&self) -> bool {
        !self.readers.is_empty() || self.subscriptions.any_restorable() || self.clocks.any()
    }

    /// Returns whether the exchange has work that no request timeout covers, and so needs probing.
    ///
    /// Idle endpoints count too: a request on a dead connection has an unknown outcome, whereas an
    /// endpoint known to be interrupted is restored first.
    pub(super) fn needs_probing(&self, conn: ConnId) -> bool {
        (self.current == Some(conn) && self.awaits_unsolicited())
            || self.endpoints.any_attached_on(conn)
            || self.exchanges.get(&conn).is_some_and(|exchange| {
                // A batch outlives the attachment that it was sent on.
                exchange.has_batches()
                    || exchange
                        .limited_requests()
                        .any(|request| matches!(request, PendingRequest::Backup(_)))
            })
    }

    /// Probes exchanges that were silent for a request timeout. Keepalive pings only show that the
    /// transport is alive, not that the session is (T-8).
    pub(super) fn probe(&mut self, now: Now) {
        let silent: Vec<ConnId> = self
            .exchanges
            .values()
            .filter(|exchange| exchange.last_received + self.config.request_timeout <= now.mono)
            .filter(|exchange| self.needs_probing(exchange.conn) && !exchange.is_probing())
            .map(|exchange| exchange.conn)
            .collect();
        for conn in silent {
            // If the exchange is full, the timeouts of its requests serve as the probe.
            let _ = self.send(
                now,
                conn,
                PendingRequest::Probe,
                ClientRequest::ListDomainsRequest,
            );
        }
    }

    /// Closes exchanges that ran out of request ids, forcing a reconnect (C-1).
    fn close_exhausted(&mut self, now: Now) {
        let exhausted: Vec<ConnId> = self
            .exchanges
            .values()
            .filter(|exchange| exchange.is_exhausted())
            .map(|exchange| exchange.conn)
            .collect();
        for conn in exhausted {
            let cause = Cause::Lost("the session ran out of request identities".to_owned());
            self.on_exchange_lost(now, conn, cause, true);
        }
    }

    /// Returns whether any pending call needs a connection.
    pub(super) fn has_waiting_call(&self) -> bool {
        self.commands.has_waiting_call()
            || !self.lookups.is_empty()
            || !self.readers.is_empty()
            || self.endpoints.has_waiting_call()
    }

    pub(super) fn wants_session(&self) -> bool {
        self.connect.is_some()
            || self.has_waiting_call()
            || self.awaits_unsolicited()
            || self.endpoints.any_interrupted()
    }
}
