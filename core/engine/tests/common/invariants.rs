//! Checks protocol invariants on all engine input and output, in every test.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;

use nervix_engine::{ConnId, Input, Output};
use nervix_wire::types::*;
use nervix_wire::{decode_client, Frame, Reassembler};

use super::SEC;

/// The connection rate limit for an engine with a few known servers.
const MAX_OPENS_PER_SECOND: usize = 60;

#[derive(Debug, Default)]
pub(crate) struct ConnState {
    pub origin: String,
    pub address: Option<SocketAddr>,
    /// The engine received a frame on this connection.
    pub has_received: bool,
    /// The connection was reset or lost.
    pub is_ended: bool,
    pub reset: bool,
    used: BTreeSet<u64>,
    /// Requests in flight.
    pub flights: BTreeMap<u64, ClientRequest>,
    /// The credit in batches that each open of a consumer asked for.
    consumer_credit: BTreeMap<u64, u32>,
    /// Subscriptions requested on this connection.
    pub requested_names: BTreeSet<String>,
    /// Subscriptions that must be restored before any command.
    names_to_restore: BTreeSet<String>,
    /// Clocks requested on this connection.
    asked_clocks: BTreeSet<String>,
    owed_clocks: BTreeSet<String>,
    /// The bound transaction, as reported to the client.
    pub bound: Option<String>,
    /// In-flight requests that may bind a transaction.
    binding: BTreeSet<u64>,
    /// Requests that release what has moved to another connection.
    releases: BTreeSet<u64>,
    parts: BTreeMap<u64, Reassembler>,
    pub commands: usize,
}

/// Which parts of a command its host chose.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ExplicitParts {
    pub position: bool,
    pub preview: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Invariants {
    pub conns: BTreeMap<ConnId, ConnState>,
    /// The first request sent for each reference (E-2).
    commands: HashMap<String, CommandRequest>,
    /// Subscriptions that a new connection must restore.
    pub live_names: BTreeSet<String>,
    /// Clocks that a new connection must restore.
    pub kept_clocks: BTreeSet<String>,
    /// Clocks reported as already attached, for which no state event is required.
    pub already_attached: BTreeSet<String>,
    /// The latest reported position of each transaction.
    positions: HashMap<String, u64>,
    /// The domain of each transaction (L-3).
    domains: HashMap<String, String>,
    /// The latest preview of each transaction.
    previews: HashMap<String, TransactionPreviewIdentity>,
    /// Transactions reported as taken over.
    taken_over_ids: BTreeSet<String>,
    /// Host-supplied parameters, which are exempt from the checks.
    pub explicit_parts: HashMap<String, ExplicitParts>,
    /// The transaction that each command was first sent in.
    pub original_transaction: HashMap<String, Option<String>>,
    opens: VecDeque<u64>,
    /// The connections that were silent at the latest open.
    attempts: Vec<ConnId>,
    pub opened: usize,
    /// Additional servers, which raise the connection rate limit.
    pub many_servers: usize,
    /// Whether a probe may exceed the in-flight limit.
    pub probes_when_full: bool,
}

/// The name in `CREATE SUBSCRIPTION name …`.
pub(crate) fn subscription_name(statement: &str) -> String {
    let mut words = statement.split_whitespace();
    assert_eq!(words.next(), Some("CREATE"), "{statement}");
    assert_eq!(words.next(), Some("SUBSCRIPTION"), "{statement}");
    words.next().unwrap().trim_end_matches(';').to_owned()
}

/// The first word of a statement.
pub(crate) fn verb(query: &str) -> String {
    let word: String = query
        .trim_start()
        .chars()
        .take_while(char::is_ascii_alphabetic)
        .collect();
    word.to_uppercase()
}

impl ConnState {
    /// Asserts that no transaction forbids this request (L-3, P-1, EC-1).
    fn allows(&self, message: &ClientMessage) {
        assert!(
            self.bound.is_none() && self.binding.is_empty(),
            "{message:?} while the session holds {:?} or is about to (L-3, P-1, EC-1, D-5)",
            self.bound
        );
    }

    /// Asserts that all restorations were sent first (D-5).
    fn assert_restored(&self, message: &ClientMessage) {
        let missing_names: Vec<_> = self
            .names_to_restore
            .difference(&self.requested_names)
            .chain(self.owed_clocks.difference(&self.asked_clocks))
            .collect();
        assert!(
            missing_names.is_empty(),
            "{message:?} before {missing_names:?} were opened again (D-5)"
        );
    }
}

impl Invariants {
    /// Records an output and returns its decoded message, if any.
    pub(crate) fn output(&mut self, now: u64, output: &Output) -> Option<ClientMessage> {
        match output {
            Output::Open {
                conn,
                origin,
                address,
            } => {
                self.attempts
                    .retain(|conn| !self.conns[conn].has_received && !self.conns[conn].is_ended);
                self.attempts.push(*conn);
                let conn_state = ConnState {
                    origin: origin.to_string(),
                    address: Some(*address),
                    ..ConnState::default()
                };
                assert!(
                    self.conns.insert(*conn, conn_state).is_none(),
                    "{conn:?} opened twice"
                );
                self.opened += 1;
                self.opens.push_back(now);
                while self.opens.front().is_some_and(|time| time + SEC <= now) {
                    self.opens.pop_front();
                }
                assert!(
                    self.opens.len() <= MAX_OPENS_PER_SECOND + 5 * self.many_servers,
                    "a storm: {} connections within a second (D-2)",
                    self.opens.len()
                );
                None
            }
            Output::Reset { conn } => {
                let conn_state = self.conns.get_mut(conn).expect("a reset of an opened one");
                assert!(!conn_state.reset, "{conn:?} reset twice");
                conn_state.reset = true;
                conn_state.is_ended = true;
                None
            }
            Output::Send { conn, frame } => {
                let message = decode_client(&Frame::copy_from(&frame.to_vec()))
                    .expect("a frame of the protocol");
                self.record_request(*conn, &message);
                Some(message)
            }
            Output::Done { .. }
            | Output::Resolve { .. }
            | Output::Archive { .. }
            | Output::AbortArchive { .. }
            | Output::Forget { .. } => None,
        }
    }

    /// Returns whether the session has since moved to another connection.
    pub(crate) fn is_replaced(&self, conn: ConnId) -> bool {
        let mut later = self.conns.range(conn..).skip(1);
        later.any(|(_, state)| state.has_received)
    }

    fn record_request(&mut self, conn: ConnId, message: &ClientMessage) {
        let is_replaced = self.is_replaced(conn);
        if self.attempts.contains(&conn) {
            let mut losers = self.attempts.iter().filter(|other| **other != conn);
            assert!(
                losers.all(|loser| self.conns[loser].is_ended),
                "sent on {conn:?} before the other attempts were reset"
            );
        }
        let conn_state = self.conns.get_mut(&conn).expect("sent on an opened one");
        assert!(
            conn_state.has_received,
            "sent on {conn:?} before the server spoke: {message:?}"
        );
        assert!(
            !conn_state.is_ended,
            "sent on {conn:?} after its end (D-6): {message:?}"
        );
        let id = message.request_id;
        assert!(id != 0, "request identity zero (C-1)");
        assert!(conn_state.used.insert(id), "{id} used twice (C-1, C-5)");
        match &message.request {
            ClientRequest::CommandRequest(command) => {
                conn_state.assert_restored(message);
                conn_state.commands += 1;
                let reference = &command.execution_reference;
                assert_uuid_v7(reference);
                if verb(&command.query) == "BEGIN" {
                    conn_state.binding.insert(id);
                }
                if !self.commands.contains_key(reference) {
                    let active = conn_state.bound.clone();
                    let explicit_parts = self
                        .explicit_parts
                        .get(reference)
                        .copied()
                        .unwrap_or_default();
                    if let Some(position) = command
                        .expected_transaction_position
                        .filter(|_| !explicit_parts.position)
                    {
                        let active = active.as_ref().expect("a position outside a transaction");
                        assert_eq!(
                            Some(&position),
                            self.positions.get(active),
                            "not the newest position (X-2)"
                        );
                        assert_eq!(
                            command.domain.as_ref(),
                            self.domains.get(active),
                            "another domain than the transaction's (L-3)"
                        );
                    }
                    let preview = command.expected_preview.as_ref();
                    if let Some(preview) = preview.filter(|_| !explicit_parts.preview) {
                        assert_eq!(verb(&command.query), "COMMIT");
                        let active = active.as_ref().expect("a preview outside a transaction");
                        assert_eq!(Some(preview), self.previews.get(active), "(X-4)");
                        assert_eq!(Some(&preview.position), self.positions.get(active));
                    }
                    self.original_transaction.insert(reference.clone(), active);
                }
                let first = self
                    .commands
                    .entry(reference.clone())
                    .or_insert_with(|| command.clone());
                assert_eq!(first, command, "a repetition that differs (E-2)");
            }
            ClientRequest::SubscribeRequest(subscribe) => {
                conn_state.allows(message);
                conn_state
                    .requested_names
                    .insert(subscription_name(&subscribe.statement));
                assert!(!subscribe.domain.is_empty());
            }
            ClientRequest::CancelRequest(cancel) => {
                let target = cancel.target_request_id;
                assert!(
                    conn_state.used.contains(&target),
                    "a cancellation of nothing (C-9)"
                );
                assert!(
                    !matches!(
                        conn_state.flights.get(&target),
                        Some(ClientRequest::SubmitBatchRequest(_))
                    ),
                    "a cancellation of a batch (P-7)"
                );
            }
            ClientRequest::AttachDomainClockRequest(attach) => {
                conn_state.allows(message);
                conn_state.asked_clocks.insert(attach.domain.clone());
            }
            ClientRequest::UnsubscribeRequest(_) | ClientRequest::DetachDomainClockRequest(_) => {
                // The transaction of a replaced connection has moved or been given up.
                if is_replaced {
                    conn_state.releases.insert(id);
                } else {
                    conn_state.allows(message);
                }
            }
            ClientRequest::OpenIngestorRequest(_) | ClientRequest::OpenEmitterRequest(_) => {
                if let ClientRequest::OpenEmitterRequest(open) = &message.request {
                    conn_state
                        .consumer_credit
                        .insert(id, open.max_outstanding_batches);
                }
                conn_state.allows(message);
                conn_state.assert_restored(message);
            }
            ClientRequest::AttachTransactionRequest(attach) => {
                conn_state.assert_restored(message);
                assert!(
                    !self.taken_over_ids.contains(&attach.transaction_id),
                    "attached back although it was taken over (E-6)"
                );
                conn_state.binding.insert(id);
            }
            ClientRequest::ReadEmitterBatchRequest(read) => {
                let is_same = |flight: &&ClientRequest| **flight == message.request;
                let reads = conn_state.flights.values().filter(is_same).count();
                let credit = conn_state.consumer_credit[&read.consumer];
                assert!(reads < credit as usize, "more reads than credit (EC-2)");
            }
            ClientRequest::ChoiceLookupRequest(_)
            | ClientRequest::InspectTransactionRequest(_)
            | ClientRequest::SelectDomainRequest(_) => {
                panic!("{message:?} has no reply handler (CF-1, Q-1)")
            }
            ClientRequest::SuggestRequest(_)
            | ClientRequest::ListDomainsRequest
            | ClientRequest::SubmitBatchRequest(_)
            | ClientRequest::CloseIngestorRequest(_)
            | ClientRequest::SettleEmitterBatchRequest(_)
            | ClientRequest::CloseEmitterRequest(_) => {}
        }
        conn_state.flights.insert(id, message.request.clone());
        // Batches are bound by their credit.
        let in_flight = conn_state
            .flights
            .values()
            .filter(|flight| !matches!(flight, ClientRequest::SubmitBatchRequest(_)))
            .count()
            .saturating_sub(usize::from(self.probes_when_full));
        assert!(in_flight <= 64, "more than 64 requests in flight (C-6)");
    }

    /// Records an input before the engine receives it.
    pub(crate) fn input(&mut self, input: &Input) {
        match input {
            Input::Message { conn, message, .. } => {
                let Some(conn_state) = self.conns.get_mut(conn) else {
                    return;
                };
                let Ok(message) = (**message).clone() else {
                    return;
                };
                if !conn_state.has_received && !conn_state.is_ended {
                    conn_state.has_received = true;
                    conn_state.names_to_restore = self.live_names.clone();
                    conn_state.owed_clocks = self.kept_clocks.clone();
                }
                let ServerBody::Reply(reply) = message.body else {
                    return;
                };
                let body = match reply.body {
                    ReplyBody::TransferPart(part) => {
                        let id = reply.request_id;
                        let parts = conn_state.parts.entry(id).or_insert_with(|| {
                            Reassembler::new(id, nervix_wire::Dialect::default())
                        });
                        match parts.push(id, &part) {
                            Ok(None) => return,
                            Ok(Some(ServerMessage {
                                body: ServerBody::Reply(whole),
                            })) => Some(whole.body),
                            _ => None,
                        }
                    }
                    body => Some(body),
                };
                conn_state.binding.remove(&reply.request_id);
                let request = conn_state.flights.remove(&reply.request_id);
                if let (Some(body), false) = (body, conn_state.is_ended) {
                    self.record_reply(*conn, request, body);
                }
            }
            Input::Archived { .. } | Input::Resolved { .. } | Input::Writable { .. } => {}
            Input::Closed { conn, .. } => {
                if let Some(conn_state) = self.conns.get_mut(conn) {
                    conn_state.is_ended = true;
                }
            }
        }
    }

    /// Updates the transaction state from a reply.
    fn record_reply(&mut self, conn: ConnId, request: Option<ClientRequest>, body: ReplyBody) {
        let conn_state = self.conns.get_mut(&conn).unwrap();
        let open = |status: &TransactionStatus| {
            matches!(
                status.state,
                TransactionState::TransactionOpen | TransactionState::TransactionCommitting
            )
        };
        match (request, body) {
            (
                Some(ClientRequest::AttachTransactionRequest(_)),
                ReplyBody::AttachOutcome(AttachOutcome {
                    disposition: AttachDisposition::TransactionAttached(attached),
                    ..
                }),
            ) => {
                let status = attached.transaction;
                conn_state.bound = Some(status.transaction_id.clone());
                self.record_status(status, false);
            }
            (
                Some(ClientRequest::AttachTransactionRequest(_)),
                ReplyBody::AttachOutcome(AttachOutcome { .. }),
            ) => conn_state.bound = None,
            (
                Some(ClientRequest::AttachDomainClockRequest(attach)),
                ReplyBody::DomainClockAttachOutcome(outcome),
            ) => match outcome.disposition {
                DomainClockAttachDisposition::DomainNotFound(_) => {
                    self.disowned_clock(&attach.domain);
                }
                DomainClockAttachDisposition::DomainClockAlreadyAttached(_) => {
                    self.already_attached.insert(attach.domain);
                }
                _ => {}
            },
            (Some(ClientRequest::CommandRequest(command)), ReplyBody::CommandOutcome(outcome)) => {
                let is_completed =
                    matches!(outcome.disposition, CommandDisposition::CommandCompleted(_));
                match (&*verb(&command.query), &outcome.disposition) {
                    ("COMMIT" | "REVERT", _) if is_completed => conn_state.bound = None,
                    (
                        _,
                        CommandDisposition::TransactionTakenOver(_)
                        | CommandDisposition::TransactionDetached(_),
                    ) => conn_state.bound = None,
                    ("BEGIN", _) if is_completed => {
                        let status = outcome.transaction.as_ref().filter(|status| open(status));
                        if let Some(status) = status {
                            conn_state.bound = Some(status.transaction_id.clone());
                        }
                    }
                    _ => {}
                }
                let unbound = matches!(
                    outcome.disposition,
                    CommandDisposition::TransactionTakenOver(_)
                        | CommandDisposition::TransactionDetached(_)
                ) || outcome.origin == OutcomeOrigin::Recovered;
                // Every outcome that is not recovered reports the current binding.
                let active = outcome.transaction.as_ref().filter(|status| open(status));
                if let (Some(active), None, false) = (active, &conn_state.bound, unbound) {
                    conn_state.bound = Some(active.transaction_id.clone());
                }
                if let CommandDisposition::TransactionTakenOver(takeover) = outcome.disposition {
                    self.taken_over_ids.insert(takeover.transaction_id);
                }
                if let Some(status) = outcome.transaction {
                    if !open(&status) && conn_state.bound.as_ref() == Some(&status.transaction_id) {
                        conn_state.bound = None;
                    }
                    let recovered = outcome.origin == OutcomeOrigin::Recovered;
                    self.record_status(status, recovered);
                }
                let bound = self
                    .conns
                    .get(&conn)
                    .and_then(|conn_state| conn_state.bound.clone());
                if let Some(inspected) = outcome.inspection {
                    let id = inspected.transaction.transaction_id;
                    let position = inspected.report.position;
                    if bound.as_ref() == Some(&id) && self.positions.get(&id) == Some(&position) {
                        let basis = inspected.report.planning_basis;
                        let preview = TransactionPreviewIdentity {
                            transaction_id: id.clone(),
                            position,
                            planning_basis: basis,
                        };
                        self.previews.insert(id, preview);
                    }
                }
                if let Some(admission) = outcome.transaction_admission {
                    // An unbound session reports no status, but the admission has the position.
                    let id = admission.preview.transaction_id.clone();
                    let position = self.positions.entry(id.clone()).or_default();
                    *position = admission.preview.position.max(*position);
                    if admission.preview.position == *position {
                        self.previews.insert(id, admission.preview);
                    }
                }
            }
            _ => {}
        }
    }

    /// Records a transaction status. A recovered one may be stale.
    fn record_status(&mut self, status: TransactionStatus, recovered: bool) {
        let id = status.transaction_id;
        self.domains.insert(id.clone(), status.domain);
        let known_position = self.positions.entry(id).or_default();
        if !recovered || status.accepted_operations > *known_position {
            *known_position = status.accepted_operations;
        }
    }

    /// The host no longer wants this clock, or the server ended it.
    pub(crate) fn disowned_clock(&mut self, domain: &str) {
        self.kept_clocks.remove(domain);
        for conn_state in self.conns.values_mut() {
            conn_state.owed_clocks.remove(domain);
        }
    }

    /// The host no longer wants this subscription, or the server ended it.
    pub(crate) fn forget_subscription(&mut self, name: &str) {
        self.live_names.remove(name);
        for conn_state in self.conns.values_mut() {
            conn_state.names_to_restore.remove(name);
        }
    }

    /// Returns whether a detach of this clock is in flight on a live connection.
    pub(crate) fn is_detaching(&self, domain: &str) -> bool {
        self.conns.values().any(|conn_state| {
            !conn_state.is_ended
                && conn_state.flights.iter().any(|(id, flight)| {
                    matches!(flight, ClientRequest::DetachDomainClockRequest(detach)
                        if detach.domain == domain && !conn_state.releases.contains(id))
                })
        })
    }

    /// Returns the request sent for a reference, if any.
    pub(crate) fn sent_command(&self, reference: &str) -> Option<&CommandRequest> {
        self.commands.get(reference)
    }
}

/// E-1: a UUIDv7 in its usual spelling.
pub(crate) fn assert_uuid_v7(reference: &str) {
    let bytes = reference.as_bytes();
    assert_eq!(bytes.len(), 36, "{reference}");
    for (index, byte) in bytes.iter().enumerate() {
        match index {
            8 | 13 | 18 | 23 => assert_eq!(*byte, b'-', "{reference}"),
            14 => assert_eq!(*byte, b'7', "{reference}"),
            19 => assert!(matches!(byte, b'8' | b'9' | b'a' | b'b'), "{reference}"),
            _ => assert!(byte.is_ascii_hexdigit(), "{reference}"),
        }
    }
}
