//! Runs pending work after each event in the order the manual requires (D-5), and enforces timeouts
//! (D-4, T-8).

use std::sync::Arc;

use nervix_wire::types::{
    AttachDomainClockRequest, ClientRequest, SubscribeRequest, SubscriptionType, UnsubscribeRequest,
};

use super::commands::Progress;
use super::Engine;
use crate::api::{CallId, CallResult, Cause, ConnId, Error, ErrorKind, ExecutionId, Now};
use crate::exchange::{PendingRequest, SendError};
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
        self.expire(now);
        // Taking an event can unblock a request, and sending a request can produce an event.
        self.deliver();
        self.send_requests(now);
        while self.deliver() {
            self.send_requests(now);
        }
        self.close_retired();
        self.connect_if_needed(now);
    }

    fn send_requests(&mut self, now: Now) {
        self.undo_abandoned_opens(now);
        if self.restore(now) && self.open_endpoints(now) {
            self.attach_transaction(now);
        }
        self.end_abandoned(now);
        while self.step(now) == Progress::Advanced {
            self.end_abandoned(now);
            self.undo_abandoned_opens(now);
        }
        self.send_lookups(now);
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.drive(cx);
        self.probe(now);
        self.close_exhausted(now);
    }

    pub(super) fn expire(&mut self, now: Now) {
        if self
            .attempt
            .as_ref()
            .is_some_and(|attempt| attempt.deadline <= now.mono)
        {
            let seconds = self.connection_timeout().as_secs();
            let cause = Cause::Unreachable(format!(
                "the server did not report a leader within {seconds} s"
            ));
            self.on_attempt_failed(now, cause, true);
        }
        if let Some(connect) = self.connect.take_if(|connect| connect.deadline <= now.mono) {
            let pending = self.attempt.as_ref();
            let pending = pending.map(|attempt| format!("{}: no answer yet", attempt.origin));
            let causes: Vec<String> = connect.causes.into_iter().chain(pending).collect();
            let message = format!("no session could be opened in time: {}", causes.join("; "));
            self.finish(connect.call, Err(Error::new(ErrorKind::Connect, message)));
            self.end("the session was never opened", ErrorKind::Closed);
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
        let expired: Vec<(ExecutionId, CallId)> = self
            .runs
            .iter()
            .filter(|run| run.deadline <= now.mono && !self.has_archive_step(run.execution))
            .map(|run| (run.execution, run.call))
            .collect();
        for (execution, call) in expired {
            let entry = self.executions.get(&execution);
            // An available outcome takes precedence over the deadline.
            if let Some(outcome) = entry.and_then(|entry| entry.outcome.clone()) {
                self.runs.retain(|run| run.call != call);
                self.finish(call, Ok(CallResult::Outcome(outcome)));
                self.forget_if_released(execution);
                continue;
            }
            let cause = entry.and_then(|entry| entry.cause.clone());
            let (kind, text) = if entry.is_some_and(|entry| entry.in_flight.is_some()) {
                (
                    ErrorKind::Connect,
                    "no reply arrived within the retry timeout",
                )
            } else if self.current.is_some() {
                (
                    ErrorKind::Transport,
                    "it was still queued behind earlier requests when the retry timeout expired",
                )
            } else {
                (
                    ErrorKind::Connect,
                    "no session was open within the retry timeout",
                )
            };
            let (kind, text) = cause.unwrap_or((kind, text.to_owned()));
            // Map the last cause to an error kind that a timed-out execute may return.
            let kind = match kind {
                ErrorKind::Connect | ErrorKind::Protocol => kind,
                _ => ErrorKind::Transport,
            };
            let error = self.unknown_outcome_error(execution, kind, &text);
            self.runs.retain(|run| run.call != call);
            self.finish(call, Err(error));
            self.forget_if_released(execution);
        }
        let expired: Vec<CallId> = self
            .lookups
            .iter()
            .filter(|(_, lookup)| lookup.deadline <= now.mono)
            .map(|(call, _)| *call)
            .collect();
        for call in expired {
            if let Some(lookup) = self.lookups.remove(&call) {
                let cause = lookup.cause;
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
        }
        self.expire_endpoint_calls(now);
    }

    /// Treats unanswered restorations as refused, so they are retried with backoff (S-7, K-5).
    pub(super) fn expire_restorations(&mut self, now: Now, conn: ConnId) {
        let Some(exchange) = self.exchanges.get(&conn) else {
            return;
        };
        for pending in exchange.in_flight().collect::<Vec<_>>() {
            let (cause, message) = (
                RestorationCause::Failed,
                "the server left the request unanswered".to_owned(),
            );
            match pending {
                PendingRequest::Reopen(sub) => {
                    self.subscriptions.on_reopen_refused(
                        sub,
                        now.mono,
                        &mut self.jitter,
                        cause,
                        message,
                    );
                }
                PendingRequest::Reattach(domain) => self.clocks.on_reattach_refused(
                    &domain,
                    conn,
                    now.mono,
                    &mut self.jitter,
                    cause,
                    message,
                ),
                PendingRequest::Restore(endpoint, _) => {
                    let (endpoints, cx) = &mut self.endpoints(now);
                    endpoints.on_restoration_refused(cx, endpoint);
                }
                _ => {}
            }
        }
    }

    /// Restores clocks and subscriptions, and drops overflowed subscriptions, ahead of any command
    /// (D-5). Returns false if a request could not be sent.
    pub(super) fn restore(&mut self, now: Now) -> bool {
        let Some(conn) = self.current else {
            return false;
        };
        if self.forbids_restoring(conn) {
            return true;
        }
        for domain in self.clocks.due(now.mono, conn) {
            let request = AttachDomainClockRequest {
                domain: domain.to_string(),
            };
            let request = ClientRequest::AttachDomainClockRequest(request);
            if self
                .send(
                    now,
                    conn,
                    PendingRequest::Reattach(Arc::clone(&domain)),
                    request,
                )
                .is_err()
            {
                return false;
            }
            self.clocks.set_attaching(&domain, conn);
        }
        for sub in self.subscriptions.due(now.mono) {
            let Some(entry) = self
                .subscriptions
                .get(sub)
                .filter(|entry| !self.is_opening(&entry.name))
            else {
                continue;
            };
            let request = ClientRequest::SubscribeRequest(SubscribeRequest {
                domain: entry.domain.clone(),
                statement: entry.statement.to_string(),
                subscription_type: SubscriptionType::Row,
                expected_schema: Some((*entry.schema).clone()),
            });
            if self
                .send(now, conn, PendingRequest::Reopen(sub), request)
                .is_err()
            {
                return false;
            }
            self.subscriptions
                .move_to(sub, SubscriptionState::Reopening);
        }
        for sub in self.subscriptions.due_for_deletion(now.mono) {
            // If sent after a subscribe for the same name, this would delete the new subscription.
            let Some(entry) = self
                .subscriptions
                .get(sub)
                .filter(|entry| !self.is_opening(&entry.name) && !self.is_deleting(sub))
            else {
                continue;
            };
            let request = ClientRequest::UnsubscribeRequest(UnsubscribeRequest {
                subscription: entry.name.to_string(),
            });
            if self
                .send(now, conn, PendingRequest::Drop(sub), request)
                .is_err()
            {
                return false;
            }
            self.subscriptions.move_to(sub, SubscriptionState::Dropping);
        }
        true
    }

    pub(super) fn send_lookups(&mut self, now: Now) {
        let Some(conn) = self.current else { return };
        let ready: Vec<CallId> = self
            .lookups
            .iter()
            .filter(|(_, lookup)| lookup.in_flight.is_none() && lookup.due <= now.mono)
            .map(|(call, _)| *call)
            .collect();
        for call in ready {
            let Some(lookup) = self.lookups.get(&call) else {
                continue;
            };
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
                exchange.in_flight().any(|pending| {
                    matches!(
                        pending,
                        PendingRequest::Submit(..) | PendingRequest::Backup(_)
                    )
                })
            })
    }

    /// Probes exchanges that were silent for a request timeout. Keepalive pings only show that the
    /// transport is alive, not that the session is (T-8).
    pub(super) fn probe(&mut self, now: Now) {
        let silent: Vec<ConnId> = self
            .exchanges
            .values()
            .filter(|exchange| exchange.last_received + self.config.request_timeout <= now.mono)
            .filter(|exchange| {
                self.needs_probing(exchange.conn)
                    && exchange.find_request(&PendingRequest::Probe).is_none()
            })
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
        !self.runs.is_empty()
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

    pub(super) fn connect_if_needed(&mut self, now: Now) {
        if self.current.is_some() || self.attempt.is_some() || self.closed.is_some() {
            return;
        }
        if !self.wants_session() || self.reconnect_at > now.mono {
            return;
        }
        if self.candidates.is_empty() {
            self.candidates = self.servers.candidates();
        }
        if let Some(origin) = self.candidates.pop_front() {
            self.begin_attempt(now, origin);
        }
    }
}
