//! Opening, closing and restoring producers and consumers (P-1 to P-3, P-8, EC-1, EC-5, EC-6).

use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    CancellationStage, ClientRequest, CloseEmitterOutcome, CloseEmitterRequest,
    CloseIngestorOutcome, CloseIngestorRequest, OpenEmitterDisposition, OpenEmitterRequest,
    OpenIngestorDisposition, OpenIngestorRequest, ProducerAdmission, ReplyBody, RequestRejected,
};
use nervix_wire::{EncodeError, Violation};

use super::producers::Pace;
use super::state::{
    reopen_error, unknown_outcome, AttachState, AttachmentId, Endpoint, PendingOpen, Side, Waiter,
};
use super::{Endpoints, NOT_RESTORED};
use crate::api::{
    truncate_message, CallId, CallResult, ConnId, EndpointId, EndpointState, Error, ErrorKind,
    Role, Uncertainty,
};
use crate::commands::Loss;
use crate::context::Context;
use crate::contract::{Contract, OpenRefusal, OpenRequest, ReopenReason};
use crate::engine::{describe_rejection, is_busy, is_too_large, MIN_STABLE};
use crate::exchange::{PendingRequest, SendError};
use crate::invariant::expected;
use crate::log::Retries;
use crate::servers::{Backoff, BACKGROUND_BACKOFF, RETRY_BACKOFF};
use crate::time::Instant;

impl Endpoints {
    // ---- calls

    pub(crate) fn open(
        &mut self,
        cx: &mut Context,
        call: CallId,
        role: Role,
        request: OpenRequest,
    ) {
        let deadline = cx.deadline();
        let backoff = Backoff::default();
        self.opens.insert(
            call,
            PendingOpen {
                role,
                request,
                deadline,
                due: Instant::ORIGIN,
                backoff,
                in_flight: None,
                cause: None,
                retries: Retries::default(),
            },
        );
    }

    /// Stops an endpoint's traffic and, when it is attached, asks the server to release it.
    pub(crate) fn close(&mut self, cx: &mut Context, call: Option<CallId>, id: EndpointId) {
        // A batch that only waits for the window must not be overtaken by its producer's close.
        self.send_batches(cx, id, Pace::AtOnce);
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            if let Some(call) = call {
                cx.finish(call, Ok(CallResult::Closed));
            }
            return;
        };
        let message = match endpoint.role() {
            Role::Producer => "the producer was closed",
            Role::Consumer => "the consumer was closed",
        };
        endpoint.obstacle = None;
        match endpoint.attach_state {
            AttachState::Attached(attachment) => {
                endpoint.attach_state = AttachState::Closing {
                    attachment,
                    sent: false,
                    due: Instant::ORIGIN,
                };
                endpoint.backoff.reset();
                endpoint.close_calls.extend(call);
            }
            AttachState::Closing { .. } => endpoint.close_calls.extend(call),
            // If a restoration is in flight, its attachment is released when the reply arrives.
            _ => {
                endpoint.attach_state = AttachState::Closed;
                if let Some(call) = call {
                    cx.finish(call, Ok(CallResult::Closed));
                }
            }
        }
        self.fail_waiting_calls(cx, id, &Error::new(ErrorKind::Closed, message), message);
        self.forget_if_freed(cx, id);
    }

    /// Closes an endpoint in the background, and forgets it once it owes no outcome.
    pub(crate) fn free(&mut self, cx: &mut Context, id: EndpointId) {
        if let Some(endpoint) = self.by_id.get_mut(&id) {
            endpoint.freed = true;
        }
        self.close(cx, None, id);
    }

    /// Stops a pending endpoint call. Returns whether it was found.
    pub(crate) fn stop(
        &mut self,
        cx: &mut Context,
        call: CallId,
        kind: ErrorKind,
        reason: &str,
    ) -> bool {
        if let Some(effect) = self.ledgers.stop(call).or_else(|| self.writers.stop(call)) {
            cx.finish(call, Err(Error::new(kind, format!("{reason}: {effect}"))));
            return true;
        }
        if let Some(open) = self.opens.remove(&call) {
            if let Some(conn) = open.in_flight {
                cx.cancel_request(conn, PendingRequest::Open(call, open.role));
            }
            cx.finish(
                call,
                Err(Error::new(kind, format!("nothing was opened: {reason}"))),
            );
            return true;
        }
        if self.settlements.stop(cx, call, kind, reason) {
            return true;
        }
        for endpoint in self.by_id.values_mut() {
            if let Some(index) = endpoint.close_calls.iter().position(|other| *other == call) {
                endpoint.close_calls.swap_remove(index);
                let message =
                    format!("{reason}: the endpoint will finish closing in the background");
                cx.finish(call, Err(Error::new(kind, message)));
                return true;
            }
            if let Some(reopening) = &mut endpoint.reopening {
                if let Some(index) = reopening.calls.iter().position(|other| *other == call) {
                    reopening.calls.remove(index);
                    let domain = &endpoint.request.domain;
                    let message = format!("{reason}: waiting for the domain {domain} to start");
                    cx.finish(call, Err(Error::new(kind, message)));
                    return true;
                }
            }
            let is_admitting = endpoint.is_admitting();
            let message = match &mut endpoint.side {
                Side::Producer(producer) => producer.stop(call, is_admitting, reason),
                Side::Consumer(consumer) => consumer.stop(call, reason),
            };
            if let Some(message) = message {
                cx.finish(call, Err(Error::new(kind, message)));
                return true;
            }
        }
        false
    }

    // ---- accessors

    pub(crate) fn contract(&self, id: EndpointId) -> Option<Arc<Contract>> {
        self.by_id
            .get(&id)
            .map(|endpoint| Arc::clone(&endpoint.contract))
    }

    pub(crate) fn state(&self, id: EndpointId) -> EndpointState {
        self.by_id
            .get(&id)
            .map_or(EndpointState::Closed, Endpoint::state)
    }

    pub(crate) fn reopen_reason(
        &self,
        id: EndpointId,
    ) -> Option<(ReopenReason, Option<OpenRefusal>)> {
        match self.by_id.get(&id)?.attach_state {
            AttachState::ReopenRequired(reason, refusal) => Some((reason, refusal)),
            _ => None,
        }
    }

    // ---- replies

    pub(crate) fn on_reply(
        &mut self,
        cx: &mut Context,
        attachment: AttachmentId,
        pending: PendingRequest,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        match (pending, body) {
            (PendingRequest::Open(call, role), body) => {
                self.on_open_reply(cx, attachment, call, role, body)?
            }
            (PendingRequest::RestoreEndpoint(id, role), body) => {
                self.on_restore_reply(cx, attachment, id, role, body)?
            }
            (PendingRequest::Submit(id, submission), body) => {
                self.on_submit_reply(cx, id, submission, body)?
            }
            (PendingRequest::Read(id, opened_by), body) => {
                let attachment = AttachmentId {
                    conn: attachment.conn,
                    id: opened_by,
                };
                self.on_read_reply(cx, id, attachment, body)?
            }
            (PendingRequest::Settle(id), body) => self.on_settle_reply(cx, id, body)?,
            // A busy server has not released the attachment, so retry (C-6).
            (PendingRequest::Close(id, _), ReplyBody::RequestRejected(rejected))
                if is_busy(&rejected) =>
            {
                if let Some(endpoint) = self.by_id.get_mut(&id) {
                    if let AttachState::Closing { attachment, .. } = endpoint.attach_state {
                        let wait = endpoint.backoff.next(RETRY_BACKOFF, cx.jitter);
                        endpoint.attach_state = AttachState::Closing {
                            attachment,
                            sent: false,
                            due: cx.now + wait,
                        };
                    }
                }
            }
            (PendingRequest::Release(id, role), ReplyBody::RequestRejected(rejected))
                if is_busy(&rejected) =>
            {
                let wait = self.release_backoff.next(RETRY_BACKOFF, cx.jitter);
                let attachment = AttachmentId {
                    conn: attachment.conn,
                    id,
                };
                self.releases.push((attachment, role, cx.now + wait));
            }
            (
                PendingRequest::Close(id, _),
                ReplyBody::CloseIngestorOutcome(CloseIngestorOutcome { .. })
                | ReplyBody::CloseEmitterOutcome(CloseEmitterOutcome { .. })
                | ReplyBody::RequestRejected(_)
                | ReplyBody::RequestCancelled(_),
            ) => self.on_closed(cx, id),
            (
                PendingRequest::Release(..),
                ReplyBody::CloseIngestorOutcome(_)
                | ReplyBody::CloseEmitterOutcome(_)
                | ReplyBody::RequestRejected(_)
                | ReplyBody::RequestCancelled(_),
            ) => self.release_backoff.reset(),
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply of a kind that does not answer its request",
                ))
            }
        }
        Ok(())
    }

    fn parse_open_reply(role: Role, body: ReplyBody) -> Result<OpenReply, Violation> {
        Ok(match (role, body) {
            (Role::Producer, ReplyBody::OpenIngestorOutcome(outcome)) => {
                match outcome.disposition {
                    OpenIngestorDisposition::ProducerOpened(opened) => {
                        OpenReply::Accepted(Contract::from_producer(&opened), opened.admission)
                    }
                    OpenIngestorDisposition::ProducerRefused(refused) => {
                        OpenReply::Refused(refused.refusal.into(), outcome.message)
                    }
                }
            }
            (Role::Consumer, ReplyBody::OpenEmitterOutcome(outcome)) => match outcome.disposition {
                OpenEmitterDisposition::EmitterOpened(opened) => {
                    OpenReply::Accepted(Contract::from_consumer(&opened), ProducerAdmission::Open)
                }
                OpenEmitterDisposition::EmitterRefused(refused) => {
                    OpenReply::Refused(refused.refusal.into(), outcome.message)
                }
            },
            (_, ReplyBody::RequestRejected(rejected)) => OpenReply::Rejected(rejected),
            (_, ReplyBody::RequestCancelled(cancelled)) => OpenReply::Cancelled(cancelled.stage),
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer an open",
                ))
            }
        })
    }

    fn on_open_reply(
        &mut self,
        cx: &mut Context,
        attachment: AttachmentId,
        call: CallId,
        role: Role,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let reply = Self::parse_open_reply(role, body)?;
        if let (OpenReply::Accepted(contract, _), Some(open)) = (&reply, self.opens.get(&call)) {
            contract.validate(&open.request)?;
        }
        // Release an attachment that no caller will receive (C-9).
        let waiting = self.opens.remove(&call);
        let orphaned = waiting.is_none() && matches!(reply, OpenReply::Accepted(..));
        if orphaned || reply.may_have_opened() {
            self.release_orphan(cx, attachment, role);
        }
        let Some(mut open) = waiting else {
            return Ok(());
        };
        match reply {
            OpenReply::Accepted(contract, admission) => {
                let id = EndpointId(self.next);
                self.next = self.next.saturating_add(1);
                let endpoint =
                    Endpoint::new(role, open.request, contract, attachment, admission, cx.now);
                let contract = Arc::clone(&endpoint.contract);
                // Register it first, so that the server's next frame finds it (P-2).
                self.by_id.insert(id, endpoint);
                cx.finish(call, Ok(CallResult::Endpoint(id, contract)));
            }
            OpenReply::Refused(refusal, message) => {
                let reason = if message.is_empty() {
                    refusal.text().to_owned()
                } else {
                    truncate_message(message)
                };
                let message = format!("cannot open {}: {reason}", open.request.endpoint);
                let error = Error {
                    refusal: Some(refusal),
                    ..Error::new(ErrorKind::Rejected, message)
                };
                cx.finish(call, Err(error));
            }
            OpenReply::Rejected(rejected) if is_busy(&rejected) => {
                open.due = cx.retry_at(&mut open.backoff, RETRY_BACKOFF);
                open.in_flight = None;
                let cause = describe_rejection(&rejected);
                if open.retries.is_notable(cx.now) {
                    let name = &open.request.endpoint;
                    cx.log
                        .warn(format!("opening {name} is waiting ({cause}). Retrying"));
                }
                open.cause = Some(cause);
                self.opens.insert(call, open);
            }
            OpenReply::Rejected(rejected) => {
                cx.finish(
                    call,
                    Err(Error::new(
                        ErrorKind::Rejected,
                        describe_rejection(&rejected),
                    )),
                );
            }
            OpenReply::Cancelled(_) => {
                cx.finish(
                    call,
                    Err(Error::new(
                        ErrorKind::Cancelled,
                        "the server cancelled the open",
                    )),
                );
            }
        }
        Ok(())
    }

    fn on_restore_reply(
        &mut self,
        cx: &mut Context,
        attachment: AttachmentId,
        id: EndpointId,
        role: Role,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let reply = Self::parse_open_reply(role, body)?;
        if self
            .by_id
            .get(&id)
            .is_some_and(|endpoint| endpoint.reopening.is_some())
        {
            if reply.may_have_opened() {
                self.release_orphan(cx, attachment, role);
            }
            return self.on_reopen_reply(cx, attachment, id, reply);
        }
        let restoring = self
            .by_id
            .get_mut(&id)
            .filter(|endpoint| endpoint.attach_state == AttachState::Restoring(attachment.conn));
        let Some(endpoint) = restoring else {
            // The endpoint was closed during the restoration (P-8, EC-6).
            if reply.may_have_opened() || matches!(reply, OpenReply::Accepted(..)) {
                self.release_orphan(cx, attachment, role);
            }
            return Ok(());
        };
        let may_have_opened = reply.may_have_opened();
        match reply {
            OpenReply::Accepted(contract, admission) => {
                match endpoint.contract.detect_change(&contract) {
                    None => {
                        endpoint.attach_state = AttachState::Attached(attachment);
                        endpoint.attached_at = cx.now;
                        endpoint.set_admission(cx.now, admission);
                        let request = &endpoint.request;
                        let name = format!("{}.{}", request.domain, request.endpoint);
                        cx.log.info(format!("reopened {name}"));
                    }
                    Some(reason) => {
                        self.require_reopen(cx, id, reason, None);
                        self.release_orphan(cx, attachment, role);
                    }
                }
            }
            OpenReply::Refused(refusal, _) if !refusal.is_temporary() => {
                let (reason, refusal) = refusal.reopen_reason();
                self.require_reopen(cx, id, reason, refusal);
            }
            // An invalid request must not be resent unchanged (C-8).
            OpenReply::Rejected(rejected) if !is_busy(&rejected) && !is_too_large(&rejected) => {
                self.require_reopen(cx, id, ReopenReason::ProtocolViolated, None);
            }
            OpenReply::Refused(refusal, message) => {
                self.on_restoration_refused(cx, id, refusal.text(), &message);
            }
            OpenReply::Rejected(rejected) => {
                self.on_restoration_refused(cx, id, NOT_RESTORED, &describe_rejection(&rejected));
            }
            OpenReply::Cancelled(_) => self.on_restoration_refused(cx, id, NOT_RESTORED, ""),
        }
        if may_have_opened {
            self.release_orphan(cx, attachment, role);
        }
        Ok(())
    }

    /// Records why a restoration failed, and schedules another with backoff.
    pub(crate) fn on_restoration_refused(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        problem: &'static str,
        detail: &str,
    ) {
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            return;
        };
        if let Some(reopening) = &mut endpoint.reopening {
            reopening.back_off(cx);
        } else if matches!(endpoint.attach_state, AttachState::Restoring(_)) {
            let wait = endpoint.backoff.next(BACKGROUND_BACKOFF, cx.jitter);
            endpoint.attach_state = AttachState::Interrupted { due: cx.now + wait };
        } else {
            return;
        }
        endpoint.set_obstacle(cx.now, problem, detail);
    }

    /// Sends an open again, after its exchange was lost.
    pub(crate) fn resend_open(&mut self, call: CallId) {
        if let Some(open) = self.opens.get_mut(&call) {
            open.in_flight = None;
        }
    }

    /// Handles an endpoint request whose exchange was lost before the reply.
    pub(crate) fn on_request_lost(
        &mut self,
        cx: &mut Context,
        pending: PendingRequest,
        loss: &Loss<'_>,
    ) {
        let (kind, text) = (loss.kind, loss.reason);
        let failed = match pending {
            PendingRequest::Open(call, _) => {
                let error = Error::new(kind, format!("nothing was opened: {text}"));
                self.opens.remove(&call).map(|_| (call, error))
            }
            PendingRequest::Settle(id) => {
                self.settlements.on_reply_lost(cx, id, text);
                None
            }
            PendingRequest::RestoreEndpoint(id, _) => {
                if let Some(endpoint) = self.by_id.get_mut(&id) {
                    if let Some(reopening) = &mut endpoint.reopening {
                        reopening.back_off(cx);
                    } else if matches!(endpoint.attach_state, AttachState::Restoring(_)) {
                        endpoint.attach_state = AttachState::Interrupted { due: cx.now };
                    }
                }
                None
            }
            PendingRequest::Submit(id, submission) => {
                let cause = match loss.malformed {
                    true => Uncertainty::Malformed,
                    false => Uncertainty::SessionLost,
                };
                self.resolve_in_flight(cx, id, submission, unknown_outcome(cause, text));
                None
            }
            _ => None,
        };
        if let Some((call, error)) = failed {
            cx.finish(call, Err(error));
        }
    }

    /// Ends every attachment on a lost exchange (P-8, EC-5).
    pub(crate) fn on_exchange_lost(&mut self, cx: &mut Context, conn: ConnId, text: &str) {
        let lost: Vec<EndpointId> = self
            .by_id
            .iter()
            .filter(|(_, endpoint)| {
                endpoint
                    .attachment_id()
                    .is_some_and(|attachment| attachment.conn == conn)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in lost {
            self.resolve_unsent(cx, id, text);
            let closing = self
                .by_id
                .get(&id)
                .is_some_and(|other| matches!(other.attach_state, AttachState::Closing { .. }));
            if closing {
                self.on_released(cx, id);
            } else {
                self.on_detached(cx, id, text, true);
            }
        }
    }

    /// Schedules the restoration of an endpoint whose attachment ended. Short-lived attachments
    /// back off, to avoid a tight loop with a server that ends each one immediately.
    pub(super) fn on_detached(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        reason: &str,
        session_lost: bool,
    ) {
        let Some(endpoint) = expected(self.by_id.get_mut(&id)) else {
            return;
        };
        let short_lived = cx.now.since(endpoint.attached_at) < MIN_STABLE;
        if !short_lived {
            endpoint.backoff.reset();
        }
        let wait = if short_lived && !session_lost {
            endpoint.backoff.next(RETRY_BACKOFF, cx.jitter)
        } else {
            Duration::ZERO
        };
        endpoint.attach_state = AttachState::Interrupted { due: cx.now + wait };
        endpoint.obstacle = None;
        if !session_lost {
            endpoint.set_obstacle(cx.now, "its attachment ended", reason);
        }
        if let Side::Producer(producer) = &mut endpoint.side {
            // Time spent waiting for credit does not count against the restoration.
            for (_, deadline) in producer.waiters.values_mut() {
                *deadline = cx.deadline();
            }
        }
        if let Side::Consumer(consumer) = &mut endpoint.side {
            consumer.interrupt(cx, reason);
        }
    }

    /// Marks the endpoint as impossible to restore.
    pub(super) fn require_reopen(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        reason: ReopenReason,
        refusal: Option<OpenRefusal>,
    ) {
        if let Some(endpoint) = self.by_id.get_mut(&id) {
            endpoint.attach_state = AttachState::ReopenRequired(reason, refusal);
            endpoint.obstacle = None;
        }
        let error = reopen_error(reason, refusal);
        self.fail_waiting_calls(cx, id, &error, &error.message);
        self.forget_if_freed(cx, id);
    }

    /// Completes a close. No further outcomes will arrive.
    pub(super) fn on_closed(&mut self, cx: &mut Context, id: EndpointId) {
        self.resolve_all(cx, id, Uncertainty::Interrupted, "the producer was closed");
        self.on_released(cx, id);
    }

    /// Marks the endpoint closed and completes its close calls.
    pub(super) fn on_released(&mut self, cx: &mut Context, id: EndpointId) {
        self.writers.on_producer_ended(id);
        if let Some(endpoint) = self.by_id.get_mut(&id) {
            endpoint.attach_state = AttachState::Closed;
            endpoint.obstacle = None;
            for call in std::mem::take(&mut endpoint.close_calls) {
                cx.finish(call, Ok(CallResult::Closed));
            }
        }
        self.forget_if_freed(cx, id);
    }

    /// Fails an endpoint's waiting calls and unsent batches.
    pub(super) fn fail_waiting_calls(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        error: &Error,
        message: &str,
    ) {
        self.end_reopening(cx, id, &Err(error.clone()));
        self.writers.on_producer_ended(id);
        let mut calls = Vec::new();
        let mut resolved = Vec::new();
        match self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side) {
            Some(Side::Producer(producer)) => {
                calls = producer.drain_submits(|_| true);
                resolved = producer.refuse_unsent(message);
            }
            Some(Side::Consumer(consumer)) => {
                calls = consumer.refuse();
            }
            None => {}
        }
        for call in calls {
            cx.finish(call, Err(error.clone()));
        }
        self.report_outcomes(cx, resolved);
    }

    pub(super) fn forget_if_freed(&mut self, cx: &mut Context, id: EndpointId) {
        let is_finished = |endpoint: &Endpoint| {
            endpoint.freed
                && !matches!(&endpoint.side, Side::Producer(producer) if producer.owes_outcome())
                && matches!(
                    endpoint.attach_state,
                    AttachState::Closed | AttachState::ReopenRequired(..)
                )
        };
        if self.by_id.get(&id).is_some_and(is_finished) {
            if let Some(Endpoint {
                side: Side::Producer(producer),
                ..
            }) = self.by_id.remove(&id)
            {
                for (_, call) in producer.rejoins {
                    cx.finish(
                        call,
                        Err(Error::new(ErrorKind::Closed, "the producer was freed")),
                    );
                }
            }
        }
    }

    /// Queues a close request for an orphaned attachment.
    fn release_orphan(&mut self, cx: &mut Context, attachment: AttachmentId, role: Role) {
        self.releases.push((attachment, role, Instant::ORIGIN));
        self.send_releases(cx);
    }

    fn send_releases(&mut self, cx: &mut Context) {
        for (attachment, role, due) in std::mem::take(&mut self.releases) {
            // Attachments on a lost exchange need no release.
            if !cx.exchanges.contains_key(&attachment.conn) {
                continue;
            }
            if due <= cx.now {
                let request = close_request(role, attachment.id);
                let pending = PendingRequest::Release(attachment.id, role);
                match cx.send(attachment.conn, pending, request) {
                    Ok(()) | Err(SendError::Refused(_)) => continue,
                    Err(SendError::Full) => {}
                }
            }
            self.releases.push((attachment, role, due));
        }
    }

    // ---- progress

    /// Fails the calls whose time is up. `outage` is appended to their reason.
    pub(crate) fn expire(&mut self, cx: &mut Context, outage: &str) {
        while let Some(oldest) = self.opens.first_entry() {
            if oldest.get().deadline > cx.now {
                break;
            }
            let (call, open) = oldest.remove_entry();
            if let Some(conn) = open.in_flight {
                cx.cancel_request(conn, PendingRequest::Open(call, open.role));
            }
            let cause = open.cause.as_deref();
            let cause = cause.unwrap_or("no reply arrived within the retry timeout");
            let message = format!("nothing was opened: {cause}{outage}");
            cx.finish(call, Err(Error::new(ErrorKind::Transport, message)));
        }
        self.settlements.expire(cx);
        let mut expired = Vec::new();
        for endpoint in self.by_id.values_mut() {
            let waiters = match (&mut endpoint.side, endpoint.attach_state) {
                (
                    Side::Producer(producer),
                    AttachState::Interrupted { .. } | AttachState::Restoring(_),
                ) => producer.expire(cx.now),
                _ => continue,
            };
            expired.extend((waiters.into_iter()).map(|each| (each, endpoint.describe_obstacle())));
        }
        for (waiter, obstacle) in expired {
            let reason = &format!(
                "the producer could not be restored within the retry timeout{outage}{obstacle}"
            );
            match waiter {
                Waiter::Submit(submit) => {
                    let message = format!("nothing was submitted: {reason}");
                    cx.finish(submit.call, Err(Error::new(ErrorKind::Transport, message)));
                }
                Waiter::Writer(id) => self.expire_writer(cx, id, reason),
            }
        }
    }

    /// Restores interrupted endpoints, then opens new ones. Returns false if the exchange is full.
    pub(crate) fn send_opens(&mut self, cx: &mut Context, conn: ConnId) -> bool {
        let restorable: Vec<EndpointId> = self
            .by_id
            .iter()
            .filter(|(_, endpoint)| endpoint.restoration_due().is_some_and(|due| due <= cx.now))
            .map(|(id, _)| *id)
            .collect();
        for id in restorable {
            if !self.send_restoration(cx, conn, id) {
                return false;
            }
        }
        while let Some((&call, open)) = self.opens.iter_mut().find(|(_, o)| o.is_due(cx.now)) {
            let role = open.role;
            let pending = PendingRequest::Open(call, role);
            match send_open(cx, conn, pending, role, &open.request) {
                Ok(()) => open.in_flight = Some(conn),
                Err(SendError::Full) => return false,
                Err(SendError::Refused(refusal)) => {
                    self.opens.remove(&call);
                    let message = format!("the expected fields cannot be sent: {refusal}");
                    cx.finish(call, Err(Error::new(ErrorKind::InvalidArgument, message)));
                }
            }
        }
        true
    }

    /// Sends the open that restores or reopens an endpoint. Returns false if the exchange is full.
    fn send_restoration(&mut self, cx: &mut Context, conn: ConnId, id: EndpointId) -> bool {
        let Some(endpoint) = expected(self.by_id.get_mut(&id)) else {
            return true;
        };
        let role = endpoint.role();
        let pending = PendingRequest::RestoreEndpoint(id, role);
        match send_open(cx, conn, pending, role, &endpoint.request) {
            Ok(()) => match &mut endpoint.reopening {
                Some(reopening) => reopening.due = None,
                None => endpoint.attach_state = AttachState::Restoring(conn),
            },
            Err(SendError::Full) => return false,
            // This exchange has lower limits than the one that opened it (F-10).
            Err(SendError::Refused(refusal)) => {
                let request = &endpoint.request;
                let name = format!("{}.{}", request.domain, request.endpoint);
                cx.log.warn(format!("{name} cannot be reopened: {refusal}"));
                self.require_reopen(cx, id, ReopenReason::ContractChanged, None);
            }
        }
        true
    }

    pub(crate) fn drive(&mut self, cx: &mut Context) {
        self.send_releases(cx);
        self.update_writers(cx);
        // Producers take turns at a full window.
        let mut ids: Vec<EndpointId> = self.by_id.keys().copied().collect();
        let served = ids.partition_point(|id| Some(*id) <= self.last_sender);
        ids.rotate_left(served);
        for id in ids {
            self.serve(cx, id);
            self.warn_overdue(cx, id);
            self.warn_about_obstacle(cx, id);
            self.send_close(cx, id);
            self.forget_if_freed(cx, id);
        }
        self.ledgers.warn(cx);
        self.send_settlements(cx);
        self.send_reads(cx);
    }

    fn send_close(&mut self, cx: &mut Context, id: EndpointId) {
        let Some(endpoint) = self.by_id.get(&id) else {
            return;
        };
        let AttachState::Closing {
            attachment,
            sent: false,
            due,
        } = endpoint.attach_state
        else {
            return;
        };
        if due > cx.now {
            return;
        }
        let role = endpoint.role();
        let request = close_request(role, attachment.id);
        let pending = PendingRequest::Close(id, role);
        if cx.send(attachment.conn, pending, request).is_ok() {
            if let Some(endpoint) = self.by_id.get_mut(&id) {
                endpoint.attach_state = AttachState::Closing {
                    attachment,
                    sent: true,
                    due,
                };
            }
        }
    }

    pub(crate) fn close_all(&mut self, cx: &mut Context, reason: &str) {
        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            self.end_reopening(cx, id, &Err(Error::new(ErrorKind::Closed, reason)));
            self.resolve_all(cx, id, Uncertainty::SessionLost, reason);
            self.on_closed(cx, id);
        }
    }

    /// Fails all pending endpoint calls when the session closes.
    pub(crate) fn fail_calls(&mut self, cx: &mut Context, error: &Error) {
        let mut calls: Vec<CallId> = Vec::new();
        calls.extend(std::mem::take(&mut self.opens).into_keys());
        for endpoint in self.by_id.values_mut() {
            calls.extend(match &mut endpoint.side {
                Side::Producer(producer) => producer.drain(),
                Side::Consumer(consumer) => consumer.refuse(),
            });
        }
        for call in calls {
            cx.finish(call, Err(error.clone()));
        }
        self.settlements.fail_all(cx, error);
        self.update_writers(cx);
    }
}

pub(super) enum OpenReply {
    Accepted(Contract, ProducerAdmission),
    Refused(OpenRefusal, String),
    Rejected(RequestRejected),
    Cancelled(CancellationStage),
}

impl OpenReply {
    /// Returns whether the open may have succeeded although the reply has no contract (C-8, C-9).
    fn may_have_opened(&self) -> bool {
        match self {
            Self::Rejected(rejected) => is_too_large(rejected),
            Self::Cancelled(stage) => *stage == CancellationStage::AfterAdmission,
            Self::Accepted(..) | Self::Refused(..) => false,
        }
    }
}

/// Sends an open, unless it or its reply would exceed the limits of the exchange (F-6).
fn send_open(
    cx: &mut Context,
    conn: ConnId,
    pending: PendingRequest,
    role: Role,
    request: &OpenRequest,
) -> Result<(), SendError> {
    let exchange = cx.exchanges.get(&conn).ok_or(SendError::Full)?;
    let limit = exchange.dialect.limits.depth;
    if request.reply_depth() > limit {
        return Err(SendError::Refused(EncodeError::TooDeep { limit }));
    }
    cx.send(conn, pending, open_request(role, request))
}

fn open_request(role: Role, request: &OpenRequest) -> ClientRequest {
    match role {
        Role::Producer => ClientRequest::OpenIngestorRequest(OpenIngestorRequest {
            domain: request.domain.clone(),
            ingestor: request.endpoint.clone(),
            expected_fields: request.fields.clone(),
            max_outstanding_batches: request.batches,
            max_outstanding_bytes: request.bytes,
        }),
        Role::Consumer => ClientRequest::OpenEmitterRequest(OpenEmitterRequest {
            domain: request.domain.clone(),
            emitter: request.endpoint.clone(),
            expected_fields: request.fields.clone(),
            max_outstanding_batches: request.batches,
            max_outstanding_bytes: request.bytes,
        }),
    }
}

fn close_request(role: Role, id: u64) -> ClientRequest {
    match role {
        Role::Producer => {
            ClientRequest::CloseIngestorRequest(CloseIngestorRequest { producer: id })
        }
        Role::Consumer => ClientRequest::CloseEmitterRequest(CloseEmitterRequest { consumer: id }),
    }
}
