//! The parts of the engine that its components share while they handle one event.

use std::collections::{BTreeMap, VecDeque};

use nervix_wire::types::{CancelRequest, ClientRequest};

use crate::api::{CallId, CallResult, Config, ConnId, Error, Output};
use crate::exchange::{Exchange, PendingRequest, SendError};
use crate::log::SessionLog;
use crate::servers::{Backoff, BackoffPolicy, Jitter};
use crate::time::Instant;

/// Lets a component send requests and complete calls, without access to any other component.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) config: &'a Config,
    pub(crate) jitter: &'a mut Jitter,
    pub(crate) log: &'a mut SessionLog,
    pub(crate) exchanges: &'a mut BTreeMap<ConnId, Exchange>,
    pub(crate) outputs: &'a mut VecDeque<Output>,
}

impl Context<'_> {
    pub(crate) fn send(
        &mut self,
        conn: ConnId,
        pending: PendingRequest,
        request: ClientRequest,
    ) -> Result<(), SendError> {
        let Some(exchange) = self.exchanges.get_mut(&conn) else {
            return Err(SendError::Full);
        };
        let (_, frame) = exchange.register(pending, request, self.now)?;
        self.outputs.push_back(Output::Send { conn, frame });
        Ok(())
    }

    pub(crate) fn is_window_full(&self, conn: ConnId) -> bool {
        self.exchanges
            .get(&conn)
            .is_some_and(Exchange::is_window_full)
    }

    pub(crate) fn cancel_request(&mut self, conn: ConnId, pending: PendingRequest) {
        let target = self
            .exchanges
            .get(&conn)
            .and_then(|exchange| exchange.find_request(&pending));
        if let Some(target_request_id) = target {
            // Cancellation is best effort, so skip it if the exchange is full (C-9, C-10).
            let request = ClientRequest::CancelRequest(CancelRequest { target_request_id });
            let _ = self.send(conn, PendingRequest::Cancel, request);
        }
    }

    /// Completes a host call.
    pub(crate) fn finish(&mut self, call: CallId, result: Result<CallResult, Error>) {
        if let Ok(value) = &result {
            self.log.count(value);
        }
        self.outputs.push_back(Output::Done { call, result });
    }

    /// Advances `backoff` and returns the time of the next attempt.
    pub(crate) fn retry_at(&mut self, backoff: &mut Backoff, policy: BackoffPolicy) -> Instant {
        self.now + backoff.next(policy, self.jitter)
    }

    /// Returns the deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        self.now + self.config.retry_timeout
    }
}
