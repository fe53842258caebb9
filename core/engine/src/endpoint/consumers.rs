//! Consumer reads (EC-2, EC-3, EC-5, B-16).
//!
//! A server assigns batches by credit and starts their ACK timeouts whether or not they are read,
//! so reading ahead up to the credit reserves nothing more.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    ClientRequest, ReadEmitterBatchRequest, ReadEmitterDisposition, ReplyBody,
};
use nervix_wire::Violation;

use super::state::{reopen_error, AttachState, AttachmentId, Endpoint, Side};
use super::Endpoints;
use crate::api::{Arrival, CallId, CallResult, Delivery, EndpointId, Error, ErrorKind};
use crate::context::Context;
use crate::contract::Contract;
use crate::engine::{describe_rejection, is_busy};
use crate::exchange::PendingRequest;
use crate::invariant::{deduct, expected};
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::time::{Instant, Wakeup};

/// The request slots that reads ahead may fill, of a session's 64 (C-6). A read can stay in flight
/// for ever, so the rest are kept for settlements and commands.
const MAX_READS: usize = 56;

/// The slots for reads beyond each consumer's first. A read cannot be taken back, so the rest of
/// [`MAX_READS`] is kept for the 32 consumers that a session may come to have.
const MAX_EXTRA_READS: usize = 24;

/// A read that takes longer than this found no backlog, so reading ahead would only hold slots.
const IDLE_READ: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// The host has asked this attachment for a delivery, so reads are sent ahead of its calls.
    started: bool,
    /// When each read in flight on the attachment was sent. The server answers them in order.
    reads: VecDeque<Instant>,
    /// How many reads may be in flight beside the first. Each prompt delivery adds one.
    read_ahead: usize,
    /// Orders the session's consumers by when they last sent a read.
    turn: u64,
    /// The number of deliveries that have arrived.
    arrivals: u64,
    /// How many of the first arrivals are revoked, because their attachment has ended (EC-6).
    revoked: u64,
    /// The earliest time to send a read, after the server was busy.
    due: Instant,
    backoff: Backoff,
    ready: VecDeque<Delivery>,
    ready_bytes: usize,
    /// The buffer has overflowed since the host last took a delivery, so no read is sent.
    overflowed: bool,
    pub(super) waiting: BTreeSet<CallId>,
    /// An interruption that has yet to be reported to a caller.
    interrupted: Option<String>,
}

impl Consumer {
    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        wakeup.at(self.due);
    }

    /// Removes a waiting call and returns its error message. The reads stay in flight (EC-2).
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        self.waiting.take(&call)?;
        Some(format!("{reason}: no delivery was taken"))
    }

    /// Drops the buffered deliveries and removes all waiting calls.
    pub(super) fn refuse(&mut self) -> Vec<CallId> {
        self.forget_attachment();
        std::mem::take(&mut self.waiting).into_iter().collect()
    }

    /// Reports the end of the attachment once, to the oldest waiting call or else the next one.
    /// Other calls wait for the restoration.
    pub(super) fn interrupt(&mut self, cx: &mut Context, reason: &str) {
        self.forget_attachment();
        let message = format!(
            "the consumer's attachment ended ({reason}): earlier deliveries cannot be settled and \
             will be redelivered; continue reading"
        );
        self.report_interruption(cx, message);
    }

    fn report_interruption(&mut self, cx: &mut Context, message: String) {
        match self.waiting.pop_first() {
            None => self.interrupted = Some(message),
            Some(call) => cx.finish(call, Err(Error::new(ErrorKind::Interrupted, message))),
        }
    }

    fn forget_attachment(&mut self) {
        self.started = false;
        self.reads.clear();
        self.read_ahead = 0;
        self.discard_ready();
    }

    fn discard_ready(&mut self) {
        self.revoked = self.arrivals;
        self.ready.clear();
        self.ready_bytes = 0;
        self.overflowed = false;
    }

    /// Gives buffered deliveries to waiting calls, both in order.
    fn serve_calls(&mut self, cx: &mut Context) {
        let count = self.waiting.len().min(self.ready.len());
        let calls = std::iter::from_fn(|| self.waiting.pop_first());
        for (delivery, call) in self.ready.drain(..count).zip(calls) {
            deduct(&mut self.ready_bytes, delivery.batch.len());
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
            deduct(&mut self.ready_bytes, expired);
            if !std::mem::replace(&mut self.overflowed, true) {
                cx.log.warn(format!(
                    "consumer {}.{}: unread batches exceeded the emitter's ACK TIMEOUT and are \
                     redelivered. Lower the consumer's credit, or close it if nothing reads it",
                    contract.domain, contract.endpoint
                ));
            }
        }
    }

    /// Returns whether another read is useful, and the credit has room for its reply. The server's
    /// own count does not bound the buffer, because an expired attempt frees its credit.
    fn wants_read(&self, contract: &Contract) -> bool {
        self.started
            && self.reads.len() <= self.read_ahead
            && self.reads.len() + self.ready.len() < credit(contract)
            && !self.overflowed
    }
}

fn credit(contract: &Contract) -> usize {
    usize::try_from(contract.batches).map_or(usize::MAX, |batches| batches.max(1))
}

/// Divides a session's request slots between the reads of its consumers.
struct ReadSlots {
    free: usize,
    free_extra: usize,
}

impl ReadSlots {
    fn new<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Self {
        let mut reads = 0;
        let mut extra_reads = 0;
        let mut consumers = 0;
        for endpoint in endpoints {
            if let (Side::Consumer(consumer), AttachState::Attached(_)) =
                (&endpoint.side, endpoint.attach_state)
            {
                reads += consumer.reads.len();
                extra_reads += consumer.reads.len().saturating_sub(1);
                consumers += 1;
            }
        }
        let extra = MAX_EXTRA_READS.min(MAX_READS.saturating_sub(consumers));
        Self {
            free: MAX_READS.saturating_sub(reads),
            free_extra: extra.saturating_sub(extra_reads),
        }
    }

    /// Takes a slot for the consumer's next read, if it may have one. It gets at most two thirds of
    /// the extra slots that the others leave, so that some remain if its batches stop coming.
    fn take(&mut self, consumer: &Consumer) -> bool {
        if consumer.reads.is_empty() {
            if self.free == 0 && consumer.waiting.is_empty() {
                return false;
            }
        } else if consumer.reads.len() > 2 * self.free_extra {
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
                            consumer.waiting.insert(call);
                            consumer.serve_calls(cx);
                            return;
                        }
                    }
                }
            },
        };
        cx.finish(call, Err(error));
    }

    /// Returns a delivery to its place in the buffer, unless its attachment has ended (EC-6).
    pub(crate) fn unread(&mut self, cx: &mut Context, mut delivery: Delivery) {
        let attachment = AttachmentId {
            conn: delivery.conn,
            id: delivery.consumer_id,
        };
        let Some((consumer, _)) = self.attached_consumer(delivery.consumer, attachment) else {
            return;
        };
        delivery.arrival.is_counted = true;
        let sequence = delivery.arrival.sequence;
        let ready = &consumer.ready;
        let place = ready.binary_search_by_key(&sequence, |other| other.arrival.sequence);
        if let (Err(index), true) = (place, sequence > consumer.revoked) {
            consumer.ready_bytes = consumer.ready_bytes.saturating_add(delivery.batch.len());
            consumer.ready.insert(index, delivery);
            consumer.serve_calls(cx);
        }
    }

    /// Reports an interruption again, because the call that received it was cancelled.
    pub(crate) fn unread_interruption(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        message: String,
    ) {
        let side = self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side);
        if let Some(Side::Consumer(consumer)) = side {
            consumer.report_interruption(cx, message);
        }
    }

    fn attached_consumer(
        &mut self,
        id: EndpointId,
        attachment: AttachmentId,
    ) -> Option<(&mut Consumer, &Contract)> {
        let endpoint = self.by_id.get_mut(&id)?;
        match &mut endpoint.side {
            Side::Consumer(consumer)
                if endpoint.attach_state == AttachState::Attached(attachment) =>
            {
                Some((consumer, &endpoint.contract))
            }
            _ => None,
        }
    }

    pub(super) fn on_read_reply(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        attachment: AttachmentId,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        // A delivery on any other attachment, or on one that is closing, is revoked (EC-6).
        let Some((consumer, contract)) = self.attached_consumer(id, attachment) else {
            return Ok(());
        };
        let sent_at = expected(consumer.reads.pop_front()).unwrap_or(cx.now);
        match body {
            ReplyBody::ReadEmitterBatchOutcome(outcome) => match outcome.disposition {
                ReadEmitterDisposition::EmitterBatchReceived(batch) => {
                    consumer.backoff.reset();
                    consumer.read_ahead = match cx.now.since(sent_at) <= IDLE_READ {
                        true => MAX_EXTRA_READS.min(consumer.read_ahead + 1),
                        false => 0,
                    };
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
                        arrival: Arrival::next(id.0, &mut consumer.arrivals),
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
        if let Some((consumer, _)) = self.attached_consumer(id, attachment) {
            consumer.discard_ready();
        }
    }

    /// Keeps each consumer's reads in flight, up to its credit (EC-2). Each slot goes to the
    /// consumer with the fewest reads in flight, and equals take turns.
    pub(super) fn send_reads(&mut self, cx: &mut Context) {
        let mut slots = ReadSlots::new(self.by_id.values());
        let mut queue = BTreeSet::new();
        let mut last_turn = 0;
        for (&id, endpoint) in &mut self.by_id {
            if let (Side::Consumer(consumer), AttachState::Attached(_)) =
                (&mut endpoint.side, endpoint.attach_state)
            {
                consumer.started |= !consumer.waiting.is_empty();
                last_turn = last_turn.max(consumer.turn);
                if consumer.wants_read(&endpoint.contract) {
                    queue.insert((consumer.reads.len(), consumer.turn, id));
                }
            }
        }
        while let Some((_, _, id)) = queue.pop_first() {
            let Some(Endpoint {
                side: Side::Consumer(consumer),
                attach_state: AttachState::Attached(attachment),
                contract,
                ..
            }) = self.by_id.get_mut(&id)
            else {
                continue;
            };
            let may_read = consumer.wants_read(contract)
                && consumer.due <= cx.now
                && self.settlements.unconfirmed(id) <= credit(contract)
                && slots.take(consumer);
            let pending = PendingRequest::Read(id, attachment.id);
            let request = ClientRequest::ReadEmitterBatchRequest(ReadEmitterBatchRequest {
                consumer: attachment.id,
            });
            if may_read && cx.send(attachment.conn, pending, request).is_ok() {
                consumer.reads.push_back(cx.now);
                last_turn = last_turn.saturating_add(1);
                consumer.turn = last_turn;
                queue.insert((consumer.reads.len(), consumer.turn, id));
            }
        }
    }
}
