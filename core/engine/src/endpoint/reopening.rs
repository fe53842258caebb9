//! Reopening an endpoint that a domain's STOP has ended, at the host's request (B-16).
//!
//! Unlike a restoration, it accepts a new contract, provided that the fields are the same.

use std::sync::Arc;
use std::time::Duration;

use nervix_wire::Violation;

use super::lifecycle::OpenReply;
use super::state::{reopen_error, AttachState, AttachmentId};
use super::{Endpoints, NOT_RESTORED};
use crate::api::{CallId, CallResult, EndpointId, Error, ErrorKind};
use crate::context::Context;
use crate::contract::{OpenRefusal, ReopenReason};
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::invariant::expected;
use crate::servers::{Backoff, RETRY_BACKOFF};
use crate::time::Instant;

/// Gives the first attempt a timer, since the engine may have sent its opens for this event already.
const FIRST_ATTEMPT_DELAY: Duration = Duration::from_millis(1);

/// It continues until it succeeds, fails permanently or the endpoint is closed, even if no call
/// waits for it. Meanwhile the endpoint's state stays `ReopenRequired`.
#[derive(Debug)]
pub(super) struct Reopening {
    pub(super) calls: Vec<CallId>,
    /// The time of the next attempt, or `None` while one is in flight.
    pub(super) due: Option<Instant>,
    backoff: Backoff,
}

impl Reopening {
    pub(super) fn back_off(&mut self, cx: &mut Context) {
        if self.due.is_none() {
            self.due = Some(cx.retry_at(&mut self.backoff, RETRY_BACKOFF));
        }
    }
}

impl Endpoints {
    /// Starts or joins the reopening of an endpoint. One that has not ended needs none.
    pub(crate) fn reopen(&mut self, cx: &mut Context, call: Option<CallId>, id: EndpointId) {
        let endpoint = self.by_id.get_mut(&id);
        let result = match endpoint.map(|endpoint| (endpoint.attach_state, endpoint)) {
            Some((AttachState::ReopenRequired(reason, _), endpoint)) if reason.is_restart() => {
                let reopening = endpoint.reopening.get_or_insert_with(|| Reopening {
                    calls: Vec::new(),
                    due: Some(cx.now + FIRST_ATTEMPT_DELAY),
                    backoff: Backoff::default(),
                });
                reopening.calls.extend(call);
                return;
            }
            Some((AttachState::ReopenRequired(reason, refusal), _)) => {
                Err(reopen_error(reason, refusal))
            }
            None | Some((AttachState::Closed | AttachState::Closing { .. }, _)) => {
                Err(Error::new(ErrorKind::Closed, "the endpoint was closed"))
            }
            Some(_) => Ok(CallResult::Reopened),
        };
        if let Some(call) = call {
            cx.finish(call, result);
        }
    }

    pub(super) fn on_reopen_reply(
        &mut self,
        cx: &mut Context,
        attachment: AttachmentId,
        id: EndpointId,
        reply: OpenReply,
    ) -> Result<(), Violation> {
        let Some(endpoint) = expected(self.by_id.get_mut(&id)) else {
            return Ok(());
        };
        let name = format!("{}.{}", endpoint.request.domain, endpoint.request.endpoint);
        match reply {
            OpenReply::Accepted(contract, admission) => {
                contract.validate(&endpoint.request)?;
                endpoint.contract = Arc::new(contract);
                endpoint.attach_state = AttachState::Attached(attachment);
                endpoint.attached_at = cx.now;
                endpoint.set_admission(cx.now, admission);
                cx.log.info(format!("reopened {name}"));
                self.end_reopening(cx, id, &Ok(CallResult::Reopened));
            }
            OpenReply::Refused(refusal, message)
                if refusal.is_temporary() || refusal == OpenRefusal::DomainStopped =>
            {
                self.on_restoration_refused(cx, id, refusal.text(), &message);
            }
            OpenReply::Refused(refusal, _) => {
                let (reason, refusal) = refusal.reopen_reason();
                self.require_reopen(cx, id, reason, refusal);
            }
            // An invalid request must not be resent unchanged (C-8).
            OpenReply::Rejected(rejected) if !is_busy(&rejected) && !is_too_large(&rejected) => {
                self.require_reopen(cx, id, ReopenReason::ProtocolViolated, None);
            }
            OpenReply::Rejected(rejected) => {
                self.on_restoration_refused(cx, id, NOT_RESTORED, &describe_rejection(&rejected));
            }
            OpenReply::Cancelled(_) => self.on_restoration_refused(cx, id, NOT_RESTORED, ""),
        }
        Ok(())
    }

    /// Ends an endpoint's reopening, if any, and completes the calls that wait for it.
    pub(super) fn end_reopening(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        result: &Result<CallResult, Error>,
    ) {
        let reopening = self
            .by_id
            .get_mut(&id)
            .and_then(|endpoint| endpoint.reopening.take());
        for call in reopening.into_iter().flat_map(|reopening| reopening.calls) {
            cx.finish(call, result.clone());
        }
    }
}
