//! Settlements of deliveries (EC-4, EC-6, B-15): those that a call waits for, and acknowledgements
//! that are confirmed in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{
    ClientRequest, EmitterBatchDecision, EmitterSettlement, ReplyBody, SettleEmitterBatchRequest,
};
use nervix_wire::Violation;

use super::state::{AttachState, AttachmentId};
use super::Endpoints;
use crate::api::{
    CallId, CallResult, Decision, Delivery, EndpointId, Error, ErrorKind, Settlement,
};
use crate::context::Context;
use crate::contract::Contract;
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::exchange::{PendingRequest, SendError};
use crate::invariant::expected;
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::time::{Instant, Wakeup};

/// Unresolved settlements, indexed so that no event has to visit them all.
#[derive(Debug, Default)]
pub(super) struct Settlements {
    last_id: u64,
    /// All have the same timeout, so the first one expires first.
    by_id: BTreeMap<u64, PendingSettlement>,
    by_call: BTreeMap<CallId, u64>,
    /// Those that are not in flight, by the time to send them.
    unsent: BTreeSet<(Instant, u64)>,
    /// Those that no call waits for, by consumer. No set is empty.
    background: BTreeMap<EndpointId, BTreeSet<u64>>,
    flushes: Vec<AckFlush>,
}

#[derive(Debug)]
struct PendingSettlement {
    call: Option<CallId>,
    consumer: EndpointId,
    /// `None` if the consumer had been freed.
    contract: Option<Arc<Contract>>,
    attachment: AttachmentId,
    identity: [u8; 16],
    reference: [u8; 16],
    decision: Decision,
    deadline: Instant,
    /// When to send it, or `None` while it is in flight.
    due: Option<Instant>,
    backoff: Backoff,
}

/// A call that waits for a consumer's background acknowledgements, up to `last_id`. Later ones do
/// not delay it, since other threads may share the consumer.
#[derive(Debug)]
struct AckFlush {
    call: CallId,
    consumer: EndpointId,
    last_id: u64,
}

impl Settlements {
    /// Returns the number of a consumer's unresolved background acknowledgements.
    pub(super) fn unconfirmed(&self, consumer: EndpointId) -> usize {
        self.background.get(&consumer).map_or(0, BTreeSet::len)
    }

    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        if let Some(oldest) = self.by_id.values().next() {
            wakeup.at(oldest.deadline);
        }
        let later = (Bound::Excluded((wakeup.now(), u64::MAX)), Bound::Unbounded);
        if let Some((due, _)) = self.unsent.range(later).next() {
            wakeup.at(*due);
        }
    }

    fn on_reply(&mut self, cx: &mut Context, id: u64, body: ReplyBody) -> Result<(), Violation> {
        let result = match body {
            ReplyBody::SettleEmitterBatchOutcome(outcome) => {
                let settlement = Settlement::from(outcome.disposition);
                cx.log.counts.count_settlement(settlement);
                Ok(settlement)
            }
            ReplyBody::RequestRejected(rejected) if is_busy(&rejected) => {
                if let Some(settlement) = self.by_id.get_mut(&id) {
                    let due = cx.retry_at(&mut settlement.backoff, RETRY_BACKOFF);
                    settlement.due = Some(due);
                    self.unsent.insert((due, id));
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
        self.resolve(cx, id, result);
        Ok(())
    }

    pub(super) fn on_reply_lost(&mut self, cx: &mut Context, id: u64, reason: &str) {
        let message = format!(
            "the reply was lost, and the delivery may have been settled: {reason}; \
             otherwise it is redelivered with the same identity"
        );
        self.resolve(cx, id, Err(Error::new(ErrorKind::Uncertain, message)));
    }

    /// Stops a call that waits for a settlement or a flush. Returns whether `call` was one.
    pub(super) fn stop(
        &mut self,
        cx: &mut Context,
        call: CallId,
        kind: ErrorKind,
        reason: &str,
    ) -> bool {
        if let Some(&id) = self.by_call.get(&call) {
            let effect = match self.by_id.get(&id).and_then(|settlement| settlement.due) {
                None => "the delivery may have been settled; settle it again to find out",
                Some(_) => "this settlement was not sent",
            };
            self.resolve(cx, id, Err(Error::new(kind, format!("{reason}: {effect}"))));
            return true;
        }
        let Some(index) = self.flushes.iter().position(|flush| flush.call == call) else {
            return false;
        };
        let flush = self.flushes.swap_remove(index);
        let ids = self.background.get(&flush.consumer);
        let count = ids.map_or(0, |ids| ids.range(..=flush.last_id).count());
        let message = match count {
            1 => "1 acknowledgement is unconfirmed, and its batch".to_owned(),
            _ => format!("{count} acknowledgements are unconfirmed, and their batches"),
        };
        let message = format!("{reason}: {message} may be redelivered");
        cx.finish(call, Err(Error::new(kind, message)));
        true
    }

    pub(super) fn expire(&mut self, cx: &mut Context) {
        while let Some((&id, oldest)) = self.by_id.first_key_value() {
            if oldest.deadline > cx.now {
                return;
            }
            let error = match oldest.due {
                None => Error::new(
                    ErrorKind::Uncertain,
                    "the settlement was not answered in time; it may have been applied",
                ),
                Some(_) => Error::new(
                    ErrorKind::Transport,
                    "the settlement could not be sent in time",
                ),
            };
            self.resolve(cx, id, Err(error));
        }
    }

    /// Fails every settlement when the session closes.
    pub(super) fn fail_all(&mut self, cx: &mut Context, error: &Error) {
        while let Some((&id, oldest)) = self.by_id.first_key_value() {
            let (kind, effect) = match oldest.due {
                None => (ErrorKind::Uncertain, "the delivery may be settled"),
                Some(_) => (ErrorKind::Rejected, "nothing was sent"),
            };
            let message = format!("{effect}: {}", error.message);
            self.resolve(cx, id, Err(Error::new(kind, message)));
        }
    }

    /// Removes a settlement, and reports its result to its call or else in the log.
    fn resolve(&mut self, cx: &mut Context, id: u64, result: Result<Settlement, Error>) {
        let Some(settlement) = self.by_id.remove(&id) else {
            return;
        };
        if let Some(due) = settlement.due {
            self.unsent.remove(&(due, id));
        }
        if let Some(call) = settlement.call {
            self.by_call.remove(&call);
            cx.finish(call, result.map(CallResult::Settled));
            return;
        }
        if let Some(warning) = settlement.warning(result) {
            cx.log.warn(warning);
        }
        if let Some(ids) = expected(self.background.get_mut(&settlement.consumer)) {
            ids.remove(&id);
            if ids.is_empty() {
                self.background.remove(&settlement.consumer);
            }
        }
        self.finish_flushes(cx);
    }

    fn finish_flushes(&mut self, cx: &mut Context) {
        self.flushes.retain(|flush| {
            let oldest = self
                .background
                .get(&flush.consumer)
                .and_then(BTreeSet::first);
            let is_waiting = oldest.is_some_and(|id| *id <= flush.last_id);
            if !is_waiting {
                cx.finish(flush.call, Ok(CallResult::Acknowledged));
            }
            is_waiting
        });
    }
}

impl PendingSettlement {
    fn request(&self) -> ClientRequest {
        let (decision, reason) = match &self.decision {
            Decision::Ack => (EmitterBatchDecision::Ack, String::new()),
            Decision::Retry => (EmitterBatchDecision::Retry, String::new()),
            Decision::Reject(reason) => (EmitterBatchDecision::Reject, reason.clone()),
        };
        ClientRequest::SettleEmitterBatchRequest(SettleEmitterBatchRequest {
            consumer: self.attachment.id,
            reference: self.reference,
            decision,
            reason,
        })
    }

    /// Describes the result of a background acknowledgement, unless it was confirmed.
    fn warning(&self, result: Result<Settlement, Error>) -> Option<String> {
        let problem = match (result, &self.contract) {
            (Ok(Settlement::Confirmed), _) => return None,
            (Ok(Settlement::StaleReference), Some(contract)) => format!(
                "the attempt is stale, probably because the emitter's ACK TIMEOUT of {:?} expired. \
                 It also runs while a batch waits for its handler, so lower the consumer's credit \
                 of {} batches, or raise the timeout",
                Duration::from_nanos(contract.ack_timeout_nanos),
                contract.batches,
            ),
            (Ok(Settlement::ConsumerEnded), _) => "the consumer's attachment has ended".to_owned(),
            (Ok(refusal), _) => format!("the server replied {refusal:?}"),
            (Err(error), _) => error.message,
        };
        let identity: String = self.identity.map(|byte| format!("{byte:02x}")).concat();
        let emitter = self.contract.as_ref();
        let emitter = emitter.map_or("a closed consumer", |contract| &contract.endpoint);
        Some(format!(
            "delivery {identity} of {emitter} was not acknowledged, and may be redelivered: {problem}"
        ))
    }
}

impl Endpoints {
    pub(super) fn on_settle_reply(
        &mut self,
        cx: &mut Context,
        id: u64,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let has_ended = matches!(&body, ReplyBody::SettleEmitterBatchOutcome(outcome)
            if outcome.disposition == EmitterSettlement::ConsumerEnded);
        if let Some(settlement) = self.settlements.by_id.get(&id).filter(|_| has_ended) {
            self.discard_revoked(settlement.consumer, settlement.attachment);
        }
        self.settlements.on_reply(cx, id, body)
    }

    /// Queues a settlement. Without a call, any result but a confirmation is logged.
    pub(crate) fn settle(
        &mut self,
        cx: &mut Context,
        call: Option<CallId>,
        delivery: &Delivery,
        decision: Decision,
    ) {
        let settlement = PendingSettlement {
            call,
            consumer: delivery.consumer,
            contract: self.contract(delivery.consumer),
            attachment: AttachmentId {
                conn: delivery.conn,
                id: delivery.consumer_id,
            },
            identity: delivery.identity,
            reference: delivery.reference,
            decision,
            deadline: cx.deadline(),
            due: Some(Instant::ORIGIN),
            backoff: Backoff::default(),
        };
        let settlements = &mut self.settlements;
        settlements.last_id += 1;
        let id = settlements.last_id;
        settlements.by_id.insert(id, settlement);
        settlements.unsent.insert((Instant::ORIGIN, id));
        if let Some(call) = call {
            settlements.by_call.insert(call, id);
        } else {
            let ids = settlements.background.entry(delivery.consumer);
            ids.or_default().insert(id);
        }
    }

    /// Completes `call` once the consumer's background acknowledgements so far are resolved.
    pub(crate) fn flush_acks(&mut self, cx: &mut Context, call: CallId, consumer: EndpointId) {
        self.settlements.flushes.push(AckFlush {
            call,
            consumer,
            last_id: self.settlements.last_id,
        });
        self.settlements.finish_flushes(cx);
    }

    /// Sends due settlements, each only on the attachment that delivered its batch (EC-6).
    pub(super) fn send_settlements(&mut self, cx: &mut Context) {
        let settlements = &mut self.settlements;
        let mut visited = Bound::Unbounded;
        let due = Bound::Included((cx.now, u64::MAX));
        while let Some(&key) = settlements.unsent.range((visited, due)).next() {
            visited = Bound::Excluded(key);
            let (_, id) = key;
            let Some(settlement) = expected(settlements.by_id.get_mut(&id)) else {
                continue;
            };
            let attachment = settlement.attachment;
            let state = self
                .by_id
                .get(&settlement.consumer)
                .map(|endpoint| endpoint.attach_state);
            if state != Some(AttachState::Attached(attachment)) {
                let message = "the attachment that delivered it has ended, so nothing was sent: \
                               the batch is redelivered unless it was settled before";
                settlements.resolve(cx, id, Err(Error::new(ErrorKind::Rejected, message)));
                continue;
            }
            match cx.send(
                attachment.conn,
                PendingRequest::Settle(id),
                settlement.request(),
            ) {
                Ok(()) => {
                    settlement.due = None;
                    settlements.unsent.remove(&key);
                }
                Err(SendError::Full) => return,
                Err(SendError::Refused(refusal)) => {
                    let error = Error::new(ErrorKind::InvalidArgument, refusal.to_string());
                    settlements.resolve(cx, id, Err(error));
                }
            }
        }
    }
}
