//! Correlates requests and replies on one exchange (C-1 to C-6, F-7).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::{ClientMessage, ClientRequest, Reply, ReplyBody, ServerBody};
use nervix_wire::{Dialect, EncodeError, Outgoing, ProtocolVersion, Reassembler, Violation};

use crate::api::{CallId, ConnId, EndpointId, ExecutionId, Role, SubscriptionId};
use crate::invariant::deduct;
use crate::origin::Origin;
use crate::time::{nanos, Instant};

/// The number of concurrent requests that a server must admit (C-6).
const MAX_IN_FLIGHT: usize = 64;

/// The total size of partial replies, as a multiple of the transfer limit. High enough that a
/// well-behaved server never reaches it.
const REASSEMBLY_LIMIT_FACTOR: usize = 4;

/// The purpose of a request, used to dispatch its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PendingRequest {
    Command(ExecutionId),
    /// A command whose reply arrives only after all domains are captured.
    Backup(ExecutionId),
    Domains(ExecutionId),
    Subscribe(ExecutionId),
    Unsubscribe(ExecutionId, SubscriptionId),
    RestoreSubscription(SubscriptionId),
    /// Deletes a subscription whose reader was too slow.
    Drop(SubscriptionId),
    Lookup(CallId),
    Cancel,
    /// Checks that the server is still responsive.
    Probe,
    AttachClock(ExecutionId),
    DetachClock(ExecutionId),
    RestoreClock(Arc<str>),
    AttachTransaction,
    Open(CallId, Role),
    RestoreEndpoint(EndpointId, Role),
    Submit(EndpointId, u64),
    /// A read on the attachment that the request with this ID opened.
    Read(EndpointId, u64),
    Settle(u64),
    Close(EndpointId, Role),
    /// Releases the endpoint of an abandoned open, identified by its request ID.
    Release(u64, Role),
    ReleaseLeftover(Leftover),
}

/// A subscription or a clock that has moved to another exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leftover {
    Subscription(Arc<str>),
    Clock(Arc<str>),
}

impl PendingRequest {
    /// Returns the command that this request belongs to.
    pub(crate) fn execution(&self) -> Option<ExecutionId> {
        match self {
            Self::Command(execution)
            | Self::Backup(execution)
            | Self::Domains(execution)
            | Self::Subscribe(execution)
            | Self::Unsubscribe(execution, _)
            | Self::AttachClock(execution)
            | Self::DetachClock(execution) => Some(*execution),
            _ => None,
        }
    }

    /// Returns whether a host call, rather than the engine, initiated the request.
    fn is_host_initiated(&self) -> bool {
        !matches!(
            self,
            Self::RestoreSubscription(_)
                | Self::Drop(_)
                | Self::Cancel
                | Self::Probe
                | Self::RestoreClock(_)
                | Self::AttachTransaction
                | Self::RestoreEndpoint(..)
                | Self::Release(..)
                | Self::ReleaseLeftover(_)
        )
    }

    /// Returns whether the reply depends on other work and may take arbitrarily long.
    fn is_exempt_from_timeout(&self) -> bool {
        matches!(
            self,
            Self::Submit(..) | Self::Read(..) | Self::Close(_, Role::Producer) | Self::Backup(_)
        )
    }

    /// Submissions are limited by credit instead of the in-flight limit.
    fn counts_toward_limit(&self) -> bool {
        !matches!(self, Self::Submit(..))
    }
}

#[derive(Debug)]
struct Pending {
    purpose: PendingRequest,
    sent: Instant,
    parts: Option<Reassembler>,
}

#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) conn: ConnId,
    pub(crate) origin: Origin,
    pub(crate) dialect: Dialect,
    /// The interval between the server's progress reports (C-12).
    progress_interval_ms: u64,
    /// When the session was established.
    pub(crate) opened_at: Instant,
    /// Whether a host request has been answered on this exchange.
    pub(crate) served_host: bool,
    /// Whether any request has been answered, or reported as in progress.
    pub(crate) has_replied: bool,
    /// When a frame last arrived.
    pub(crate) last_received: Instant,
    /// The total size of the frames that were sent.
    sent_bytes: u64,
    /// The value of `sent_bytes` at which the transport's window is full.
    pub(crate) send_limit: u64,
    last_id: u64,
    /// Request IDs have run out.
    ids_exhausted: bool,
    /// Another exchange took over, so requests may have been abandoned.
    superseded: bool,
    pending: BTreeMap<u64, Pending>,
    /// The requests that count toward the limit. Searches use this, because there may be any number
    /// of batches.
    limited: BTreeSet<u64>,
    /// The requests that can time out, by the time at which they were sent.
    timed: BTreeSet<(Instant, u64)>,
    /// The ID of the latest probe.
    probe: Option<u64>,
    /// The total size of partial replies.
    reassembly_bytes: usize,
    /// Abandoned requests that the server still counts as in flight (C-6).
    abandoned: BTreeSet<u64>,
}

/// Why a request was not written.
#[derive(Debug)]
pub(crate) enum SendError {
    /// The in-flight limit is reached; retry after a reply.
    Full,
    /// The request cannot be encoded as a valid frame.
    Refused(EncodeError),
}

impl Exchange {
    pub(crate) fn new(
        conn: ConnId,
        origin: Origin,
        dialect: Dialect,
        request_timeout: Duration,
        now: Instant,
    ) -> Self {
        Self {
            conn,
            origin,
            dialect,
            progress_interval_ms: (nanos(request_timeout) / 4_000_000).max(100),
            opened_at: now,
            served_host: false,
            has_replied: false,
            last_received: now,
            sent_bytes: 0,
            send_limit: u64::MAX,
            last_id: 0,
            ids_exhausted: false,
            superseded: false,
            pending: BTreeMap::new(),
            limited: BTreeSet::new(),
            timed: BTreeSet::new(),
            probe: None,
            reassembly_bytes: 0,
            abandoned: BTreeSet::new(),
        }
    }

    /// Registers a request and returns its ID and frame. Must precede sending (C-2).
    pub(crate) fn register(
        &mut self,
        purpose: PendingRequest,
        request: ClientRequest,
        now: Instant,
    ) -> Result<(u64, Outgoing), SendError> {
        // If no request in flight can time out, only a probe can detect a dead server. Let it
        // exceed the limit: even a rejection proves liveness.
        let bypass_limit = purpose == PendingRequest::Probe && self.oldest_sent_at().is_none();
        if purpose.counts_toward_limit() && !self.has_room() && !bypass_limit {
            return Err(SendError::Full);
        }
        // Unreachable in practice, but request IDs must never wrap (C-1).
        let Some(id) = self.last_id.checked_add(1) else {
            self.ids_exhausted = true;
            return Err(SendError::Full);
        };
        let message = ClientMessage {
            request_id: id,
            request,
            progress_interval_ms: (self.dialect.protocol != ProtocolVersion::Nxsm)
                .then_some(self.progress_interval_ms),
        };
        let frame = nervix_wire::encode_request(message, &self.dialect);
        let frame = frame.map_err(SendError::Refused)?;
        self.last_id = id;
        self.sent_bytes = self.sent_bytes.saturating_add(frame.size());
        if purpose.counts_toward_limit() {
            self.limited.insert(id);
        }
        if !purpose.is_exempt_from_timeout() {
            self.timed.insert((now, id));
        }
        if purpose == PendingRequest::Probe {
            self.probe = Some(id);
        }
        self.pending.insert(
            id,
            Pending {
                purpose,
                sent: now,
                parts: None,
            },
        );
        Ok((id, frame))
    }

    /// Returns whether request IDs have run out, which requires a new session (C-1).
    pub(crate) fn is_exhausted(&self) -> bool {
        self.ids_exhausted
    }

    /// Sets the ID of the next request.
    #[cfg(test)]
    pub(crate) fn set_next_id(&mut self, id: u64) {
        self.last_id = id.saturating_sub(1);
    }

    /// Returns whether a frame that is sent now would wait in the transport.
    pub(crate) fn is_window_full(&self) -> bool {
        self.sent_bytes >= self.send_limit
    }

    pub(crate) fn has_room(&self) -> bool {
        self.limited.len().saturating_add(self.abandoned.len()) < MAX_IN_FLIGHT
    }

    /// Matches a reply to its request, which stays in flight until [`Exchange::remove_request`].
    /// Returns `None` for a partial reply or an unknown request (C-3).
    pub(crate) fn match_reply(
        &mut self,
        reply: Reply,
        now: Instant,
    ) -> Result<Option<(PendingRequest, ReplyBody)>, Violation> {
        let id = reply.request_id;
        let Some(pending) = self.pending.get_mut(&id) else {
            // The request may have been abandoned. Otherwise, a part with an unknown ID is invalid.
            let last = match &reply.body {
                ReplyBody::RequestProgress => false,
                ReplyBody::TransferPart(part) => {
                    let end = u64::try_from(part.chunk.len()).unwrap_or(u64::MAX);
                    part.offset.saturating_add(end) >= part.total_bytes
                }
                _ => true,
            };
            if last {
                self.abandoned.remove(&id);
            }
            return match reply.body {
                ReplyBody::TransferPart(_) if !self.superseded => Err(Violation::new(
                    "F-7",
                    "received a reply part for an unknown request",
                )),
                _ => Ok(None),
            };
        };
        let body = match reply.body {
            // A progress report only restarts the timeout (C-12).
            body @ ReplyBody::RequestProgress => {
                if self.timed.remove(&(pending.sent, id)) {
                    self.timed.insert((now, id));
                }
                pending.sent = now;
                self.has_replied = true;
                return Ok(Some((pending.purpose.clone(), body)));
            }
            ReplyBody::TransferPart(part) => {
                let parts = pending
                    .parts
                    .get_or_insert_with(|| Reassembler::new(id, self.dialect));
                let before = parts.received();
                let assembled = parts.push(id, &part)?;
                self.reassembly_bytes = self
                    .reassembly_bytes
                    .saturating_sub(before)
                    .saturating_add(parts.received());
                let limit = self
                    .dialect
                    .limits
                    .transfer
                    .saturating_mul(REASSEMBLY_LIMIT_FACTOR);
                if self.reassembly_bytes > limit {
                    return Err(Violation::new(
                        "F-7",
                        format!("more than {limit} bytes of partial replies"),
                    ));
                }
                match assembled {
                    None => return Ok(None),
                    Some(message) => match message.body {
                        ServerBody::Reply(reply) => reply.body,
                        _ => {
                            return Err(Violation::new(
                                "F-7",
                                "the reassembled message is not a reply",
                            ))
                        }
                    },
                }
            }
            _ if pending.parts.is_some() => {
                return Err(Violation::new(
                    "F-7",
                    "a complete reply interrupted a multi-part reply",
                ))
            }
            body => body,
        };
        Ok(Some((pending.purpose.clone(), body)))
    }

    /// Removes a request after its reply has been handled.
    pub(crate) fn remove_request(&mut self, id: u64) {
        self.limited.remove(&id);
        if let Some(pending) = self.pending.remove(&id) {
            self.timed.remove(&(pending.sent, id));
            self.has_replied = true;
            self.served_host |= pending.purpose.is_host_initiated();
        }
    }

    fn limited(&self) -> impl Iterator<Item = (u64, &Pending)> {
        let ids = self.limited.iter();
        ids.filter_map(|id| Some((*id, self.pending.get(id)?)))
    }

    /// Returns the requests in flight, other than batches.
    pub(crate) fn limited_requests(&self) -> impl Iterator<Item = &PendingRequest> {
        self.limited().map(|(_, pending)| &pending.purpose)
    }

    pub(crate) fn has_batches(&self) -> bool {
        self.pending.len() > self.limited.len()
    }

    /// Returns the ID of a request other than a batch.
    pub(crate) fn find_request(&self, target: &PendingRequest) -> Option<u64> {
        let (id, _) = self
            .limited()
            .find(|(_, pending)| pending.purpose == *target)?;
        Some(id)
    }

    /// Returns whether closing the exchange would lose no reply that matters.
    pub(crate) fn is_idle(&self) -> bool {
        let is_release = |request| matches!(request, &PendingRequest::ReleaseLeftover(_));
        !self.has_batches() && self.limited_requests().all(is_release)
    }

    /// When the oldest request in flight was sent.
    pub(crate) fn oldest_sent_at(&self) -> Option<Instant> {
        self.timed.first().map(|(sent, _)| *sent)
    }

    pub(crate) fn is_probing(&self) -> bool {
        self.probe.is_some_and(|id| self.pending.contains_key(&id))
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = PendingRequest> + '_ {
        self.pending.values().map(|pending| pending.purpose.clone())
    }

    /// Abandons the requests that another exchange takes over.
    pub(crate) fn retain_requests(&mut self, keep: impl Fn(&PendingRequest) -> bool) {
        self.superseded = true;
        let abandoned = &mut self.abandoned;
        let limited = &mut self.limited;
        let reassembly_bytes = &mut self.reassembly_bytes;
        self.pending.retain(|id, pending| {
            let is_retained = keep(&pending.purpose);
            if let (false, Some(parts)) = (is_retained, &pending.parts) {
                deduct(reassembly_bytes, parts.received());
            }
            if !is_retained && limited.remove(id) {
                abandoned.insert(*id);
            }
            is_retained
        });
        self.timed.retain(|(_, id)| self.pending.contains_key(id));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use nervix_wire::types::TransferPart;
    use nervix_wire::TRANSFER_LIMIT;

    use super::*;

    fn part(request_id: u64, offset: u64, chunk: &Bytes) -> Reply {
        Reply {
            request_id,
            body: ReplyBody::TransferPart(TransferPart {
                total_bytes: TRANSFER_LIMIT as u64,
                offset,
                chunk: chunk.clone(),
            }),
        }
    }

    // rule: F-7
    #[test]
    fn partial_replies_share_a_size_limit() {
        let origin = Origin::parse("http://a:1").unwrap();
        let mut exchange = Exchange::new(
            ConnId(1),
            origin,
            Dialect::default(),
            Duration::ZERO,
            Instant::ORIGIN,
        );
        let chunk = Bytes::from(vec![0; 4 << 20]);
        let part_count = TRANSFER_LIMIT / chunk.len() - 1;
        let mut buffered = 0;
        let mut refused = false;
        for read in 1..=5 {
            let purpose = PendingRequest::Read(EndpointId(read), 0);
            let request = ClientRequest::ListDomainsRequest;
            let (id, _) = exchange
                .register(purpose, request, Instant::ORIGIN)
                .unwrap();
            for index in 0..part_count {
                let offset = (index * chunk.len()) as u64;
                let result = exchange.match_reply(part(id, offset, &chunk), Instant::ORIGIN);
                buffered += chunk.len();
                assert_eq!(
                    result.is_err(),
                    buffered > REASSEMBLY_LIMIT_FACTOR * TRANSFER_LIMIT,
                    "{buffered}"
                );
                refused |= result.is_err();
            }
        }
        assert!(refused);
    }
}
