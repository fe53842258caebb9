//! Consumer reads and settlements (EC-2 to EC-6, B-15, B-16). Each consumer has at most one read in
//! flight.

use std::sync::Arc;

use nervix_wire::types::{
    ClientRequest, EmitterBatchDecision, ReadEmitterBatchRequest, ReadEmitterDisposition,
    ReplyBody, SettleEmitterBatchRequest,
};
use nervix_wire::Violation;

use super::state::{
    reopen_error, AttachState, AttachmentId, Consumer, Endpoint, PendingSettlement, Side,
};
use super::Endpoints;
use crate::api::{
    CallId, CallResult, ConnId, Decision, Delivery, EndpointId, Error, ErrorKind, Settlement,
};
use crate::context::Context;
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::exchange::{PendingRequest, SendError};
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::time::Instant;

impl Endpoints {
    pub(crate) fn next_delivery(&mut self, cx: &mut Context, call: CallId, id: EndpointId) {
        let error = match self.by_id.get_mut(&id) {
            None => Error::new(ErrorKind::Closed, "the consumer was closed"),
            Some(endpoint) => match (&mut endpoint.side, endpoint.attach_state) {
                (_, AttachState::Closed | AttachState::Closing { .. }) => {
                    Error::new(ErrorKind::Closed, "the consumer was closed")
                }
                (Side::Producer(_), _) => {
                    Error::new(ErrorKind::InvalidArgument, "the endpoint is not a consumer")
                }
                (Side::Consumer(consumer), attach_state) => {
                    match (consumer.interrupted.take(), attach_state) {
                        (Some(why), _) => Error::new(ErrorKind::Interrupted, why),
                        (None, AttachState::ReopenRequired(reason, refusal)) => {
                            reopen_error(reason, refusal)
                        }
                        (None, _) => {
                            consumer.waiting.push_back(call);
                            return;
                        }
                    }
                }
            },
        };
        cx.finish(call, Err(error));
    }

    fn consumer(&mut self, id: EndpointId) -> Option<&mut Consumer> {
        match &mut self.by_id.get_mut(&id)?.side {
            Side::Consumer(consumer) => Some(consumer),
            Side::Producer(_) => None,
        }
    }

    /// Sets whether one delivery is fetched before a call asks for it. Its ACK timeout runs
    /// while it waits.
    pub(crate) fn set_prefetch(&mut self, id: EndpointId, prefetch: bool) {
        if let Some(consumer) = self.consumer(id) {
            consumer.prefetch = prefetch;
        }
    }

    pub(crate) fn settle(
        &mut self,
        cx: &mut Context,
        call: CallId,
        delivery: &Delivery,
        decision: Decision,
    ) {
        let attachment = AttachmentId {
            conn: delivery.conn,
            id: delivery.consumer_id,
        };
        let settling = PendingSettlement {
            endpoint: delivery.consumer,
            attachment,
            reference: delivery.reference,
            decision,
            deadline: cx.deadline(),
            due: Instant::ORIGIN,
            backoff: Backoff::default(),
            in_flight: false,
        };
        self.settles.insert(call, settling);
    }

    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        id: EndpointId,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        let attachment = endpoint
            .attachment_id()
            .filter(|attachment| attachment.conn == conn);
        let attached = matches!(endpoint.attach_state, AttachState::Attached(_));
        let Side::Consumer(consumer) = &mut endpoint.side else {
            return Ok(());
        };
        let Some(attachment) = attachment else {
            return Ok(());
        };
        consumer.reading = false;
        match body {
            ReplyBody::ReadEmitterBatchOutcome(outcome) => match outcome.disposition {
                ReadEmitterDisposition::EmitterBatchReceived(batch) if attached => {
                    consumer.backoff.reset();
                    let delivery = Delivery {
                        consumer: id,
                        conn: attachment.conn,
                        consumer_id: attachment.id,
                        identity: batch.identity,
                        reference: batch.reference,
                        source_relay: Arc::from(batch.source_relay.as_str()),
                        branch_fingerprint: batch.branch_fingerprint,
                        batch: batch.batch,
                        members: batch.members,
                        execution_now: batch.execution_now_unix_nanos,
                    };
                    match consumer.waiting.pop_front() {
                        Some(call) => cx.finish(call, Ok(CallResult::Delivery(delivery))),
                        None => consumer.ready = Some(delivery),
                    }
                }
                // Closing the consumer revokes the delivery.
                ReadEmitterDisposition::EmitterBatchReceived(_) => {}
                ReadEmitterDisposition::EmitterConsumerEnded if attached => {
                    self.on_detached(cx, id, "the server ended the consumer's attachment", false);
                }
                ReadEmitterDisposition::EmitterConsumerEnded => {}
            },
            ReplyBody::RequestRejected(rejected) if is_busy(&rejected) => {
                let wait = consumer.backoff.next(RETRY_BACKOFF, cx.jitter);
                consumer.due = cx.now + wait;
            }
            ReplyBody::RequestRejected(rejected) => {
                let error = Error::new(ErrorKind::Rejected, describe_rejection(&rejected));
                if consumer.waiting.is_empty() {
                    // A prefetch has no caller to notify. Retry later; a waiting call then gets the
                    // error.
                    let wait = consumer.backoff.next(RETRY_BACKOFF, cx.jitter);
                    consumer.due = cx.now + wait;
                }
                for call in std::mem::take(&mut consumer.waiting) {
                    cx.finish(call, Err(error.clone()));
                }
            }
            ReplyBody::RequestCancelled(_) => {}
            _ => return Err(Violation::new("C-4", "a reply that does not answer a read")),
        }
        Ok(())
    }

    pub(super) fn on_settle_reply(
        &mut self,
        cx: &mut Context,
        call: CallId,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let result = match body {
            ReplyBody::SettleEmitterBatchOutcome(outcome) => {
                Ok(CallResult::Settled(Settlement::from(outcome.disposition)))
            }
            ReplyBody::RequestRejected(rejected) if is_busy(&rejected) => {
                if let Some(settling) = self.settles.get_mut(&call) {
                    settling.due = cx.retry_at(&mut settling.backoff, RETRY_BACKOFF);
                    settling.in_flight = false;
                }
                return Ok(());
            }
            ReplyBody::RequestRejected(rejected) if is_too_large(&rejected) => Err(Error::new(
                ErrorKind::Uncertain,
                format!(
                    "the settlement may have been applied: {}",
                    describe_rejection(&rejected)
                ),
            )),
            ReplyBody::RequestRejected(rejected) => Err(Error::new(
                ErrorKind::Rejected,
                describe_rejection(&rejected),
            )),
            ReplyBody::RequestCancelled(_) => Err(Error::new(
                ErrorKind::Uncertain,
                "the server cancelled the settlement, which may have been applied",
            )),
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer a settlement",
                ))
            }
        };
        if self.settles.remove(&call).is_some() {
            cx.finish(call, result);
        }
        Ok(())
    }

    /// Delivers a buffered batch, or sends a read if one is needed (EC-2).
    pub(super) fn read(&mut self, cx: &mut Context, id: EndpointId) {
        let Some(Endpoint {
            attach_state: AttachState::Attached(attachment),
            side: Side::Consumer(consumer),
            ..
        }) = self.by_id.get_mut(&id)
        else {
            return;
        };
        let attachment = *attachment;
        if !consumer.waiting.is_empty() {
            if let Some(delivery) = consumer.ready.take() {
                if let Some(call) = consumer.waiting.pop_front() {
                    cx.finish(call, Ok(CallResult::Delivery(delivery)));
                }
                return self.read(cx, id);
            }
        }
        if !consumer.needs_delivery() || consumer.reading || consumer.due > cx.now {
            return;
        }
        let request = ClientRequest::ReadEmitterBatchRequest(ReadEmitterBatchRequest {
            consumer: attachment.id,
        });
        if cx
            .send(attachment.conn, PendingRequest::Read(id), request)
            .is_ok()
        {
            if let Some(Side::Consumer(consumer)) =
                self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side)
            {
                consumer.reading = true;
            }
        }
    }

    /// Sends due settlements, each only on the attachment that delivered its batch (EC-6).
    pub(super) fn send_settlements(&mut self, cx: &mut Context) {
        let ready: Vec<CallId> = self
            .settles
            .iter()
            .filter(|(_, settling)| !settling.in_flight && settling.due <= cx.now)
            .map(|(call, _)| *call)
            .collect();
        for call in ready {
            let Some(settling) = self.settles.get(&call) else {
                continue;
            };
            let attachment = settling.attachment;
            let attached = self
                .by_id
                .get(&settling.endpoint)
                .is_some_and(|endpoint| endpoint.attach_state == AttachState::Attached(attachment));
            if !attached {
                self.settles.remove(&call);
                let message = "the attachment that delivered it has ended, so nothing was sent: \
                               the batch is redelivered unless it was settled before";
                cx.finish(call, Err(Error::new(ErrorKind::Rejected, message)));
                continue;
            }
            let (decision, reason) = match &settling.decision {
                Decision::Ack => (EmitterBatchDecision::Ack, String::new()),
                Decision::Retry => (EmitterBatchDecision::Retry, String::new()),
                Decision::Reject(reason) => (EmitterBatchDecision::Reject, reason.clone()),
            };
            let request = ClientRequest::SettleEmitterBatchRequest(SettleEmitterBatchRequest {
                consumer: attachment.id,
                reference: settling.reference,
                decision,
                reason,
            });
            match cx.send(attachment.conn, PendingRequest::Settle(call), request) {
                Ok(()) => {
                    if let Some(settling) = self.settles.get_mut(&call) {
                        settling.in_flight = true;
                    }
                }
                Err(SendError::Full) => return,
                Err(SendError::Refused(refusal)) => {
                    self.settles.remove(&call);
                    cx.finish(
                        call,
                        Err(Error::new(ErrorKind::InvalidArgument, refusal.to_string())),
                    );
                }
            }
        }
    }

    /// Stops waiting for a settlement. Returns whether `call` was one.
    pub(super) fn stop_settlement(
        &mut self,
        cx: &mut Context,
        call: CallId,
        kind: ErrorKind,
        reason: &str,
    ) -> bool {
        if let Some(settling) = self.settles.remove(&call) {
            let effect = if settling.in_flight {
                "the delivery may have been settled; settle it again to find out"
            } else {
                "this settlement was not sent"
            };
            cx.finish(call, Err(Error::new(kind, format!("{reason}: {effect}"))));
            return true;
        }
        false
    }

    pub(super) fn expire_settlements(&mut self, cx: &mut Context) {
        let expired: Vec<CallId> = self
            .settles
            .iter()
            .filter(|(_, settling)| settling.deadline <= cx.now)
            .map(|(call, _)| *call)
            .collect();
        for call in expired {
            if let Some(settling) = self.settles.remove(&call) {
                let error = if settling.in_flight {
                    Error::new(
                        ErrorKind::Uncertain,
                        "the settlement was not answered in time; it may have been applied",
                    )
                } else {
                    Error::new(
                        ErrorKind::Transport,
                        "the settlement could not be sent in time",
                    )
                };
                cx.finish(call, Err(error));
            }
        }
    }

    /// Fails all pending settlements when the session closes.
    pub(super) fn fail_settlements(&mut self, cx: &mut Context, error: &Error) {
        for (call, settling) in std::mem::take(&mut self.settles) {
            let (kind, effect) = if settling.in_flight {
                (ErrorKind::Uncertain, "the delivery may be settled")
            } else {
                (ErrorKind::Rejected, "nothing was sent")
            };
            let message = format!("{effect}: {}", error.message);
            cx.finish(call, Err(Error::new(kind, message)));
        }
    }
}
