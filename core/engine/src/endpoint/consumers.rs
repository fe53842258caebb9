//! Consumer reads (EC-2, EC-3, EC-5, B-16).
//!
//! A server assigns batches by credit and starts their ACK timeouts whether or not they are read,
//! so reading ahead up to the credit reserves nothing more.

use std::collections::VecDeque;
use std::sync::Arc;

use nervix_wire::types::{
    ClientRequest, ReadEmitterBatchRequest, ReadEmitterDisposition, ReplyBody,
};
use nervix_wire::Violation;

use super::state::{reopen_error, AttachState, AttachmentId, Endpoint, Side};
use super::Endpoints;
use crate::api::{CallId, CallResult, Delivery, EndpointId, Error, ErrorKind};
use crate::context::Context;
use crate::contract::Contract;
use crate::engine::{describe_rejection, is_busy};
use crate::exchange::PendingRequest;
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::time::{Instant, Wakeup};

/// The request slots that reads ahead may fill, of a session's 64 (C-6). A read can stay in flight
/// for ever, so the rest are kept for settlements and commands.
const MAX_READS: usize = 56;

/// The slots for reads beyond each consumer's first. A read cannot be taken back, so the rest of
/// [`MAX_READS`] is kept for the 32 consumers that a session may come to have.
const MAX_EXTRA_READS: usize = 24;

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// The host has asked this attachment for a delivery, so reads are sent ahead of its calls.
    started: bool,
    /// The reads in flight on the attachment.
    reads: usize,
    /// The earliest time to send a read, after the server was busy.
    due: Instant,
    backoff: Backoff,
    ready: VecDeque<Delivery>,
    ready_bytes: usize,
    /// The buffer has overflowed since the host last took a delivery, so no read is sent.
    overflowed: bool,
    pub(super) waiting: VecDeque<CallId>,
    /// An interruption that has yet to be reported to a caller.
    interrupted: Option<String>,
}

impl Consumer {
    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        wakeup.at(self.due);
    }

    /// Removes a waiting call and returns its error message. The reads stay in flight (EC-2).
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        let index = self.waiting.iter().position(|other| *other == call)?;
        self.waiting.remove(index);
        Some(format!("{reason}: no delivery was taken"))
    }

    /// Drops the buffered deliveries and removes all waiting calls.
    pub(super) fn refuse(&mut self) -> Vec<CallId> {
        self.forget_attachment();
        std::mem::take(&mut self.waiting).into()
    }

    /// Reports the end of the attachment once, to the oldest waiting call or else the next one.
    /// Other calls wait for the restoration.
    pub(super) fn interrupt(&mut self, cx: &mut Context, reason: &str) {
        self.forget_attachment();
        let message = format!(
            "the consumer's attachment ended ({reason}): earlier deliveries cannot be settled and \
             will be redelivered; continue reading"
        );
        match self.waiting.pop_front() {
            None => self.interrupted = Some(message),
            Some(call) => cx.finish(call, Err(Error::new(ErrorKind::Interrupted, message))),
        }
    }

    fn forget_attachment(&mut self) {
        self.started = false;
        self.reads = 0;
        self.discard_ready();
    }

    fn discard_ready(&mut self) {
        self.ready.clear();
        self.ready_bytes = 0;
        self.overflowed = false;
    }

    /// Gives buffered deliveries to waiting calls, both in order.
    fn serve_calls(&mut self, cx: &mut Context) {
        let count = self.waiting.len().min(self.ready.len());
        for (call, delivery) in self.waiting.drain(..count).zip(self.ready.drain(..count)) {
            self.ready_bytes = self.ready_bytes.saturating_sub(delivery.batch.len());
            self.overflowed = false;
            cx.finish(call, Ok(CallResult::Delivery(delivery)));
        }
    }

    /// Keeps the buffer within the byte credit. A server assigns no more than that at a time, so
    /// the oldest attempts of a larger buffer have expired, and their batches are redelivered.
    fn discard_expired(&mut self, cx: &mut Context, contract: &Contract) {
        let bytes = usize::try_from(contract.bytes).unwrap_or(usize::MAX);
        while self.ready_bytes > bytes && self.ready.len() > 1 {
            let expired = self
                .ready
                .pop_front()
                .map_or(0, |oldest| oldest.batch.len());
            self.ready_bytes = self.ready_bytes.saturating_sub(expired);
            if !std::mem::replace(&mut self.overflowed, true) {
                cx.log.warn(format!(
                    "consumer {}.{}: unread batches exceeded the emitter's ACK TIMEOUT and are \
                     redelivered. Lower the consumer's credit, or close it if nothing reads it",
                    contract.domain, contract.endpoint
                ));
            }
        }
    }

    /// Returns whether the credit has room for the reply to another read. The server's own count
    /// does not bound the buffer, because an expired attempt frees its credit.
    fn has_room(&self, contract: &Contract, unconfirmed_acks: usize) -> bool {
        let batches = usize::try_from(contract.batches)
            .unwrap_or(usize::MAX)
            .max(1);
        self.reads + self.ready.len() < batches && !self.overflowed && unconfirmed_acks <= batches
    }
}

/// Divides a session's request slots between the reads of its consumers.
struct ReadSlots {
    free: usize,
    free_extra: usize,
    /// The most extra reads of one consumer.
    share: usize,
}

impl ReadSlots {
    fn new<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Self {
        let mut reads = 0;
        let mut extra_reads = 0;
        let mut consumers = 0;
        let mut sharers = 0;
        for endpoint in endpoints {
            if let (Side::Consumer(consumer), AttachState::Attached(_)) =
                (&endpoint.side, endpoint.attach_state)
            {
                reads += consumer.reads;
                extra_reads += consumer.reads.saturating_sub(1);
                consumers += 1;
                sharers += usize::from(endpoint.contract.batches > 1);
            }
        }
        let extra = MAX_EXTRA_READS.min(MAX_READS.saturating_sub(consumers));
        Self {
            free: MAX_READS.saturating_sub(reads),
            free_extra: extra.saturating_sub(extra_reads),
            share: extra.div_ceil(sharers.max(1)),
        }
    }

    /// Takes a slot for the consumer's next read, if it may have one.
    fn take(&mut self, consumer: &Consumer) -> bool {
        if consumer.reads == 0 {
            if self.free == 0 && consumer.waiting.is_empty() {
                return false;
            }
        } else if self.free_extra == 0 || consumer.reads > self.share {
            return false;
        } else {
            self.free_extra -= 1;
        }
        self.free = self.free.saturating_sub(1);
        true
    }
}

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
                            consumer.started = true;
                            consumer.waiting.push_back(call);
                            consumer.serve_calls(cx);
                            return;
                        }
                    }
                }
            },
        };
        cx.finish(call, Err(error));
    }

    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        attachment: AttachmentId,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        // A delivery on any other attachment, or on one that is closing, is revoked (EC-6).
        let Some(Endpoint {
            side: Side::Consumer(consumer),
            contract,
            ..
        }) = self
            .by_id
            .get_mut(&id)
            .filter(|endpoint| endpoint.attach_state == AttachState::Attached(attachment))
        else {
            return Ok(());
        };
        consumer.reads = consumer.reads.saturating_sub(1);
        match body {
            ReplyBody::ReadEmitterBatchOutcome(outcome) => match outcome.disposition {
                ReadEmitterDisposition::EmitterBatchReceived(batch) => {
                    consumer.backoff.reset();
                    consumer.ready_bytes = consumer.ready_bytes.saturating_add(batch.batch.len());
                    consumer.ready.push_back(Delivery {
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
                    });
                    consumer.serve_calls(cx);
                    consumer.discard_expired(cx, contract);
                }
                ReadEmitterDisposition::EmitterConsumerEnded => {
                    self.on_detached(cx, id, "the server ended it", false);
                }
            },
            ReplyBody::RequestRejected(rejected) if is_busy(&rejected) => {
                // Reads that were refused together back off once.
                if consumer.due <= cx.now {
                    consumer.due = cx.retry_at(&mut consumer.backoff, RETRY_BACKOFF);
                }
            }
            ReplyBody::RequestRejected(rejected) => {
                // Only a new call repeats an invalid request (C-8).
                consumer.started = false;
                let error = Error::new(ErrorKind::Rejected, describe_rejection(&rejected));
                for call in std::mem::take(&mut consumer.waiting) {
                    cx.finish(call, Err(error.clone()));
                }
            }
            ReplyBody::RequestCancelled(_) => {}
            _ => return Err(Violation::new("C-4", "a reply that does not answer a read")),
        }
        Ok(())
    }

    /// Drops what an ended attachment has read ahead, since it cannot be settled (EC-6). The next
    /// read reports the end.
    pub(super) fn discard_revoked(&mut self, id: EndpointId, attachment: AttachmentId) {
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            return;
        };
        if let Side::Consumer(consumer) = &mut endpoint.side {
            if endpoint.attach_state == AttachState::Attached(attachment) {
                consumer.discard_ready();
            }
        }
    }

    /// Keeps each consumer's reads in flight, up to its credit (EC-2).
    pub(super) fn send_reads(&mut self, cx: &mut Context) {
        let mut slots = ReadSlots::new(self.by_id.values());
        for (id, endpoint) in &mut self.by_id {
            let (Side::Consumer(consumer), AttachState::Attached(attachment)) =
                (&mut endpoint.side, endpoint.attach_state)
            else {
                continue;
            };
            consumer.started |= !consumer.waiting.is_empty();
            while consumer.started
                && consumer.due <= cx.now
                && consumer.has_room(&endpoint.contract, self.settlements.unconfirmed(*id))
                && slots.take(consumer)
            {
                let pending = PendingRequest::Read(*id, attachment.id);
                let request = ClientRequest::ReadEmitterBatchRequest(ReadEmitterBatchRequest {
                    consumer: attachment.id,
                });
                if cx.send(attachment.conn, pending, request).is_err() {
                    break;
                }
                consumer.reads += 1;
            }
        }
    }
}
