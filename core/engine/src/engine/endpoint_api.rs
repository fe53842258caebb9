//! Connects [`Endpoints`](crate::endpoint::Endpoints) to the host and to the rest of the session.

use std::sync::Arc;

use nervix_wire::types::ProducerAdmission;

use super::Engine;
use crate::api::{
    CallId, Decision, Delivery, EndpointId, EndpointState, Error, ErrorKind, Now,
    PendingSubmission, Role, SubmissionOutcome,
};
use crate::contract::{Contract, OpenRefusal, OpenRequest, ReopenReason};

impl Engine {
    /// Returns the current contract, or `None` for an unknown endpoint.
    pub fn endpoint_contract(&self, id: EndpointId) -> Option<Arc<Contract>> {
        self.endpoints.contract(id)
    }

    pub fn endpoint_state(&self, id: EndpointId) -> EndpointState {
        self.endpoints.state(id)
    }

    /// Returns why the endpoint must be reopened, and the server's refusal if there was one.
    pub fn reopen_reason(&self, id: EndpointId) -> Option<(ReopenReason, Option<OpenRefusal>)> {
        self.endpoints.reopen_reason(id)
    }

    /// Frees an endpoint, closing it in the background.
    pub fn free_endpoint(&mut self, now: Now, id: EndpointId) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.free(cx, id);
        self.drive(now);
    }

    /// Returns the admission state. A detached producer is suspended.
    pub fn admission(&self, id: EndpointId) -> ProducerAdmission {
        self.endpoints.admission(id)
    }

    /// Lists the submissions whose outcome has not been taken, in order.
    pub fn pending(&self, id: EndpointId) -> Vec<PendingSubmission> {
        self.endpoints.pending(id)
    }

    /// Releases a submission and returns its outcome, if any. A later outcome is discarded.
    pub fn release_submission(
        &mut self,
        now: Now,
        id: EndpointId,
        submission: u64,
    ) -> Result<Option<SubmissionOutcome>, Error> {
        let released = self.endpoints.release_submission(id, submission);
        self.drive(now);
        released
    }

    /// Acknowledges a delivery without waiting. Any result but a confirmation is logged.
    pub fn start_ack(&mut self, now: Now, delivery: &Delivery) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.settle(cx, None, delivery, Decision::Ack);
        self.drive(now);
    }

    /// Like [`Engine::unread`], for the error that reports a consumer's interruption.
    pub fn unread_interruption(&mut self, now: Now, consumer: EndpointId, error: Error) {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.unread_interruption(cx, consumer, error.message);
        self.drive(now);
    }

    pub(super) fn open_endpoint(
        &mut self,
        now: Now,
        call: CallId,
        role: Role,
        request: OpenRequest,
    ) {
        // An abandoned transaction is about to end, so the open can wait for it.
        if self.commands.holds_transaction() && self.commands.transaction_domain().is_some() {
            let refusal = OpenRefusal::InTransaction;
            let message = "cannot open an endpoint while the session holds a transaction: \
                           COMMIT or REVERT it first";
            let error = Error {
                refusal: Some(refusal),
                ..Error::new(ErrorKind::Rejected, message)
            };
            self.finish(call, Err(error));
            return;
        }
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.open(cx, call, role, request);
        self.expedite_reconnect(now);
    }

    /// Sends restorations and opens, unless a transaction forbids them. Returns false if a request
    /// could not be sent.
    pub(super) fn open_endpoints(&mut self, now: Now) -> bool {
        let Some(conn) = self.current else {
            return false;
        };
        if self.commands.forbids_restoring(conn) {
            return true;
        }
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.send_opens(cx, conn)
    }

    pub(super) fn stop_endpoint_call(
        &mut self,
        now: Now,
        call: CallId,
        kind: ErrorKind,
        reason: &str,
    ) -> bool {
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.stop(cx, call, kind, reason)
    }

    pub(super) fn expire_endpoint_calls(&mut self, now: Now) {
        let outage = self.describe_outage();
        let (endpoints, cx) = &mut self.endpoints(now);
        endpoints.expire(cx, &outage);
    }
}
