//! Drives the engine with random calls, connection events and server replies.
//!
//! Each call must complete once, requests must be valid and have unique IDs, retries must be
//! identical, and only configured or advertised origins may be contacted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use arbitrary::{Arbitrary, Result, Unstructured};
use bytes::Bytes;
use nervix_engine::*;
use nervix_wire::types::*;
use nervix_wire::{decode_client, encode_server, encode_server_reply_parts, Frame};

use crate::common::frames::*;
use crate::generators;

pub(crate) const STATEMENTS: &[&str] = &[
    "SHOW CLUSTER STATUS;",
    "LIST DOMAINS;",
    "CREATE SCHEMA s (a U8);",
    "CREATE SUBSCRIPTION s TO r;",
    "CREATE SUBSCRIPTION t TO r WHERE a > 1 DELIVERY DROPPING;",
    "DELETE SUBSCRIPTION s;",
    "DROP SUBSCRIPTION s;",
    "ATTACH DOMAIN CLOCK;",
    "DETACH DOMAIN CLOCK;",
    "USE d;",
    "USE e;",
    "BEGIN;",
    "COMMIT;",
    "REVERT;",
    "START; STOP;",
    "DESCRIBE TRANSACTION;",
    "SHOW TRANSACTIONS;",
    "ATTACH TRANSACTION 't';",
    "BACKUP CLUSTER TO 'x';",
    "UPLOAD RESOURCE r VERSION 'x';",
    "RESTORE DOMAIN d FROM 'x' DRY RUN;",
    "",
];

#[derive(Default)]
struct Connection {
    is_ended: bool,
    reset: bool,
    used: BTreeSet<u64>,
    flights: BTreeMap<u64, ClientRequest>,
}

struct Harness {
    engine: Engine,
    now: u64,
    secure: bool,
    known_origins: BTreeSet<String>,
    calls: BTreeMap<CallId, bool>,
    executions: Vec<ExecutionId>,
    prepared: u64,
    endpoints: Vec<EndpointId>,
    deliveries: Vec<Delivery>,
    submissions: Vec<(EndpointId, u64)>,
    subscriptions: Vec<(String, u64, RowSchema)>,
    connections: BTreeMap<ConnId, Connection>,
    commands: HashMap<String, CommandRequest>,
    /// Lookups in flight.
    lookups: Vec<ConnId>,
    /// Archive steps in flight.
    steps: BTreeSet<ConnId>,
    is_shut_down: bool,
}

impl Harness {
    fn time(&self) -> Now {
        Now {
            mono: Instant::from_nanos(self.now),
            unix_millis: 1_700_000_000_000 + self.now / 1_000_000,
        }
    }

    /// Returns a unique value.
    fn entropy(&mut self) -> [u8; 10] {
        self.prepared += 1;
        let mut entropy = [7; 10];
        entropy[..8].copy_from_slice(&self.prepared.to_be_bytes());
        entropy
    }

    /// Drains the engine's output and checks the invariants.
    fn take(&mut self) {
        while let Some(output) = self.engine.poll_output() {
            match output {
                Output::Resolve { conn, .. } => self.lookups.push(conn),
                Output::Open { conn, origin, .. } => {
                    let origin = origin.to_string();
                    assert!(
                        self.known_origins.contains(&origin),
                        "unknown origin {origin} (D-2)"
                    );
                    assert!(
                        !self.secure || origin.starts_with("https:"),
                        "{origin} after https (T-2)"
                    );
                    assert!(!self.is_shut_down, "{origin} is opened after the end");
                    let previous = self.connections.insert(conn, Connection::default());
                    assert!(previous.is_none(), "{conn:?} opened twice");
                }
                Output::Send { conn, frame } => {
                    let message = decode_client(&Frame::copy_from(&frame.to_vec()))
                        .expect("a frame of the protocol");
                    let connection = self
                        .connections
                        .get_mut(&conn)
                        .expect("sent on an opened one");
                    assert!(
                        !connection.is_ended,
                        "sent on {conn:?} after its end: {message:?}"
                    );
                    assert!(
                        connection.used.insert(message.request_id),
                        "{message:?} uses an identity again (C-1)"
                    );
                    match &message.request {
                        ClientRequest::CommandRequest(command) => {
                            let reference = command.execution_reference.clone();
                            let first = self
                                .commands
                                .entry(reference)
                                .or_insert_with(|| command.clone());
                            assert_eq!(first, command, "a repetition that differs (E-2)");
                        }
                        ClientRequest::CancelRequest(cancel) => {
                            let target = cancel.target_request_id;
                            assert!(
                                connection.used.contains(&target),
                                "{target} was never sent (C-9)"
                            );
                            assert!(
                                !matches!(
                                    connection.flights.get(&target),
                                    Some(ClientRequest::SubmitBatchRequest(_))
                                ),
                                "a batch is cancelled (P-7)"
                            );
                        }
                        _ => {}
                    }
                    connection
                        .flights
                        .insert(message.request_id, message.request);
                    let in_flight = connection
                        .flights
                        .values()
                        .filter(|flight| !matches!(flight, ClientRequest::SubmitBatchRequest(_)))
                        .count();
                    assert!(in_flight <= 64, "{in_flight} requests in flight (C-6)");
                }
                Output::Reset { conn } => {
                    let connection = self
                        .connections
                        .get_mut(&conn)
                        .expect("a reset of an opened one");
                    assert!(!connection.reset, "{conn:?} reset twice");
                    (connection.reset, connection.is_ended) = (true, true);
                }
                Output::Archive { conn, .. } => {
                    assert!(self.steps.insert(conn), "{conn:?} begun twice");
                }
                Output::AbortArchive { conn } => {
                    assert!(self.steps.remove(&conn), "{conn:?} was not in flight");
                }
                Output::Forget { .. } => {}
                Output::Done { call, result } => {
                    let waiting = self.calls.get_mut(&call).expect("a call that was made");
                    assert!(std::mem::take(waiting), "{call:?} answered twice");
                    self.record_result(result);
                }
            }
        }
    }

    fn record_result(&mut self, result: std::result::Result<CallResult, Error>) {
        match result {
            Ok(CallResult::Outcome(outcome)) => {
                if let Some(opened) = &outcome.subscription {
                    let schema = (*opened.schema).clone();
                    self.subscriptions
                        .push((opened.name.to_string(), opened.generation, schema));
                }
            }
            Ok(CallResult::Endpoint(id, _)) => self.endpoints.push(id),
            Ok(CallResult::Delivery(delivery)) => self.deliveries.push(delivery),
            Ok(CallResult::Submitted(submission)) => {
                if let Some(endpoint) = self.endpoints.last() {
                    self.submissions.push((*endpoint, submission));
                }
            }
            Err(error) => assert!(!error.message.is_empty() && !error.message.contains('\n')),
            Ok(_) => {}
        }
    }

    fn call(&mut self, request: Call) {
        let call = CallId(self.calls.len() as u64 + 1);
        self.calls.insert(call, true);
        self.engine.call(self.time(), call, request);
        self.take();
    }

    fn endpoint(&self, u: &mut Unstructured<'_>) -> Result<EndpointId> {
        if self.endpoints.is_empty() || u.ratio(1, 30)? {
            return Ok(EndpointId(u.int_in_range(0..=5)?));
        }
        Ok(*u.choose(&self.endpoints)?)
    }

    fn host(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let now = self.time();
        match u.int_in_range(0..=17)? {
            0 | 1 => {
                let text = if u.ratio(1, 20)? {
                    <&str>::arbitrary(u)?
                } else {
                    u.choose(STATEMENTS)?
                };
                let entropy = self.entropy();
                let (execution, _) = self
                    .engine
                    .prepare(now, text, entropy, Default::default())
                    .unwrap();
                self.executions.push(execution);
                self.call(Call::Execute(execution));
            }
            2 => {
                let text = *u.choose(STATEMENTS)?;
                let options = PrepareOptions {
                    domain: u.ratio(1, 4)?.then(|| "d".to_owned()),
                    reference: None,
                    position: u.arbitrary()?,
                    transaction: u.ratio(1, 6)?.then(|| "t".to_owned()),
                    preview: u.ratio(1, 3)?.then(|| preview("t", 1, 2)),
                };
                // A retry repeats all of the original options, so that no new defaults apply.
                let known_commands = self.commands.values().filter(|sent_command| {
                    let commits = sent_command.query.starts_with("COMMIT");
                    let position = sent_command.expected_transaction_position;
                    sent_command.domain.is_some()
                        && position.is_some()
                        && sent_command.expected_preview.is_some() == commits
                });
                let repeated_command = known_commands
                    .min_by_key(|sent_command| &sent_command.execution_reference)
                    .cloned();
                let (text, options) = match repeated_command {
                    Some(sent_command) if u.ratio(1, 2)? => (
                        sent_command.query,
                        PrepareOptions {
                            domain: sent_command.domain,
                            reference: Some(sent_command.execution_reference),
                            position: sent_command.expected_transaction_position,
                            preview: sent_command.expected_preview,
                            transaction: None,
                        },
                    ),
                    _ => (text.to_owned(), options),
                };
                let entropy = self.entropy();
                if let Ok((execution, _)) = self.engine.prepare(now, &text, entropy, options) {
                    self.executions.push(execution);
                }
            }
            3 if !self.executions.is_empty() => {
                let execution = *u.choose(&self.executions)?;
                self.call(Call::Execute(execution));
            }
            4 if !self.executions.is_empty() => {
                let index = u.choose_index(self.executions.len())?;
                let execution = self.executions.swap_remove(index);
                self.engine.release(execution);
            }
            5 if !self.calls.is_empty() => {
                let call = CallId(u.int_in_range(0..=self.calls.len() as u64 + 1)?);
                let reason = if u.ratio(1, 2)? {
                    Stop::Cancelled
                } else {
                    Stop::Deadline
                };
                self.engine.stop(now, call, reason);
            }
            6 => self.call(Call::NextEvent),
            7 => self.call(Call::NextClockEvent),
            8 => {
                let input = <&str>::arbitrary(u)?.to_owned();
                let continuation = u.ratio(1, 3)?.then(|| "next".to_owned());
                self.call(Call::Suggest {
                    cursor: 0,
                    page_size: u.int_in_range(1..=100)?,
                    continuation,
                    input,
                });
            }
            9 | 10 => {
                let role = if u.ratio(1, 2)? {
                    Role::Producer
                } else {
                    Role::Consumer
                };
                let fields = if u.ratio(9, 10)? {
                    numbers().fields
                } else {
                    generators::fields(u, true)?
                };
                self.call(Call::Open(
                    role,
                    OpenRequest {
                        domain: "d".into(),
                        endpoint: "e".into(),
                        fields,
                        batches: u.int_in_range(1..=4)?,
                        bytes: *u.choose(&[1, 1000, 1 << 20, 1 << 25])?,
                    },
                ));
            }
            11 => {
                let to = self.endpoint(u)?;
                let length = u.int_in_range(0..=200)?;
                self.call(Call::Submit(to, Bytes::from(vec![1; length])));
            }
            12 if !self.submissions.is_empty() => {
                let (endpoint, submission) = *u.choose(&self.submissions)?;
                if u.ratio(1, 2)? {
                    self.call(Call::Rejoin(endpoint, submission));
                } else {
                    let _ = self.engine.release_submission(now, endpoint, submission);
                }
            }
            13 => {
                let endpoint_id = self.endpoint(u)?;
                self.call(Call::NextDelivery(endpoint_id));
            }
            14 if !self.deliveries.is_empty() => {
                let delivery = u.choose(&self.deliveries)?.clone();
                let decision = match u.int_in_range(0..=3)? {
                    0 => Decision::Ack,
                    1 => Decision::Retry,
                    2 => {
                        self.engine.unread(now, CallResult::Delivery(delivery));
                        return Ok(());
                    }
                    _ => Decision::Reject(<&str>::arbitrary(u)?.to_owned()),
                };
                self.call(Call::Settle(delivery, decision));
            }
            15 => {
                let endpoint_id = self.endpoint(u)?;
                self.call(Call::Close(endpoint_id));
            }
            16 => {
                let endpoint_id = self.endpoint(u)?;
                self.engine.free_endpoint(now, endpoint_id);
            }
            _ => {
                let endpoint_id = self.endpoint(u)?;
                let _ = self.engine.domain_clock("d");
                let _ = self.engine.endpoint_contract(endpoint_id);
                let _ = self.engine.endpoint_state(endpoint_id);
                let _ = self.engine.reopen_reason(endpoint_id);
                let _ = self.engine.admission(endpoint_id);
                let pending = self.engine.pending(endpoint_id);
                assert!(pending.windows(2).all(|pair| pair[0].id < pair[1].id));
            }
        }
        Ok(())
    }

    /// An answer that suits a request.
    fn suitable(&self, u: &mut Unstructured<'_>, request: &ClientRequest) -> Result<ReplyBody> {
        let choice = u.int_in_range(0..=9_u8)?;
        let status = || transaction("t", u64::from(choice));
        Ok(match request {
            ClientRequest::CommandRequest(command) => {
                let reference = &command.execution_reference;
                match choice {
                    0 => redirect(reference, None),
                    1 => redirect(reference, Some(endpoints("node-2", Some("http://b:2")))),
                    2 => unknown(reference),
                    3 => command_failed(reference, "no"),
                    4 => detached(reference, "t"),
                    5 => appended(reference, "t", u.int_in_range(0..=9)?, 1),
                    6 => bound(completed(reference), status()),
                    _ if command.query.starts_with("BEGIN") => {
                        bound(completed(reference), transaction("t", 0))
                    }
                    _ => completed(reference),
                }
            }
            ClientRequest::SubscribeRequest(subscribe) => {
                let name = subscribe.statement.split_whitespace().nth(2).unwrap_or("s");
                match choice {
                    0 => not_opened("no"),
                    _ => opened(name, u.int_in_range(1..=3)?, numbers()),
                }
            }
            ClientRequest::UnsubscribeRequest(request) => match choice {
                0 => not_deleted("no"),
                _ => deleted(&request.subscription, u.int_in_range(1..=3)?),
            },
            ClientRequest::AttachDomainClockRequest(attach) => match choice {
                0 => clock_already_attached(&attach.domain),
                1 => clock_domain_not_found(&attach.domain),
                2 => clock_attach_failed("no"),
                _ => clock_attached(&attach.domain, clock(u.int_in_range(1..=3)?, paced())),
            },
            ClientRequest::DetachDomainClockRequest(detach) => match choice {
                0 => clock_not_attached(&detach.domain),
                1 => clock_detach_failed("no"),
                _ => clock_detached(&detach.domain),
            },
            ClientRequest::OpenIngestorRequest(open) => match choice {
                0 | 1 => producer_refused(*u.choose(ProducerRefusal::ALL)?),
                _ => producer_opened(ingestor(&open.domain, &open.ingestor)),
            },
            ClientRequest::OpenEmitterRequest(open) => match choice {
                0 | 1 => consumer_refused(*u.choose(EmitterOpenRefusal::ALL)?),
                _ => consumer_opened(emitter(&open.domain, &open.emitter)),
            },
            ClientRequest::SubmitBatchRequest(_) => match choice {
                0..=2 => batch_completed(),
                3 | 4 => batch_refused(SubmissionRefusal::Suspended),
                5 => batch_refused(*u.choose(SubmissionRefusal::ALL)?),
                6 => batch_failed(*u.choose(ProcessingFailure::ALL)?),
                _ => batch_unknown(*u.choose(OutcomeUncertainty::ALL)?),
            },
            ClientRequest::ReadEmitterBatchRequest(_) => match choice {
                0 => consumer_ended(),
                _ => delivery(u.int_in_range(1..=3)?, u.int_in_range(1..=9)?),
            },
            ClientRequest::SettleEmitterBatchRequest(_) => {
                settled(*u.choose(EmitterSettlement::ALL)?)
            }
            ClientRequest::CloseIngestorRequest(_) => match choice {
                0 => producer_not_open(),
                _ => producer_closed(),
            },
            ClientRequest::CloseEmitterRequest(_) => {
                consumer_closed(*u.choose(EmitterCloseDisposition::ALL)?)
            }
            ClientRequest::AttachTransactionRequest(_) => match choice {
                0 => transaction_attach_failed(),
                1 => transaction_attach_redirect(Some("http://b:2")),
                2 => transaction_finished(transaction_in(
                    "t",
                    TransactionState::TransactionCommitted,
                    1,
                )),
                _ => transaction_attached(status()),
            },
            ClientRequest::CancelRequest(cancel) => {
                cancel_outcome(cancel.target_request_id, *u.choose(CancelState::ALL)?)
            }
            ClientRequest::SuggestRequest(_) => suggestions(&["SHOW", "LIST"]),
            _ => domain_list(&["d"]),
        })
    }

    fn unsolicited(&self, u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        let (name, generation) = match self.subscriptions.last() {
            Some((name, generation, _)) if u.ratio(9, 10)? => (name.clone(), *generation),
            _ => ("s".to_owned(), u.int_in_range(1..=3)?),
        };
        let count = u.int_in_range(1..=4)?;
        Ok(match u.int_in_range(0..=15)? {
            0..=3 => rows(&name, generation, 1, 0..count),
            4 => delivery_lost(&name, generation, count),
            5 => rows_skipped(&name, generation, count),
            6 => ended(&name, generation, *u.choose(SubscriptionEndReason::ALL)?),
            7 => clock_observed("d", clock(count, paced())),
            8 => clock_ticked("d", count, u.int_in_range(1..=9)?),
            9 => clock_ended("d"),
            10 => admission(u.int_in_range(1..=9)?, *u.choose(ProducerAdmission::ALL)?),
            11 => producer_ended(u.int_in_range(1..=9)?, *u.choose(ProducerEndReason::ALL)?),
            12 => leadership(led_by("http://b:2")),
            13 => ending(SessionEndReason::ServerShuttingDown),
            14 => leadership(leads_itself()),
            _ => encode_server(&domains(&["d", "e"])).unwrap(),
        })
    }

    fn server(&mut self, u: &mut Unstructured<'_>, conn: ConnId) -> Result<()> {
        let flights: Vec<u64> = self.connections[&conn].flights.keys().copied().collect();
        let is_reply = !flights.is_empty() && u.ratio(3, 4)?;
        let mut frames = if is_reply {
            let id = *u.choose(&flights)?;
            let request = self.connections[&conn].flights[&id].clone();
            let body = match u.int_in_range(0..=20)? {
                0 => rejected(*u.choose(RequestRejection::ALL)?),
                1 => cancelled(*u.choose(CancellationStage::ALL)?),
                2 => generators::sample(u)?,
                _ => self.suitable(u, &request)?,
            };
            if let Some(connection) = self.connections.get_mut(&conn) {
                if !u.ratio(1, 30)? {
                    connection.flights.remove(&id);
                }
            }
            let message = reply_message(id, body);
            if u.ratio(1, 10)? {
                encode_server_reply_parts(
                    &message,
                    &nervix_wire::Dialect::default(),
                    u.int_in_range(1..=90)?,
                )
                .unwrap()
            } else {
                vec![encode_server(&message).unwrap()]
            }
        } else if u.ratio(4, 5)? {
            vec![self.unsolicited(u)?]
        } else {
            let sample = generators::sample::<ServerMessage>(u)?;
            vec![encode_server(&sample).unwrap()]
        };
        if u.ratio(1, 30)? {
            let index = u.choose_index(frames.len())?;
            generators::damage(u, &mut frames[index])?;
        }
        // The engine may contact any origin named in a frame or in a reassembled reply.
        let mut joined_bytes = Vec::new();
        for frame in frames {
            if let Ok(message) = nervix_wire::decode_server(&Frame::copy_from(&frame)) {
                self.record_origins(&format!("{message:?}"));
                if let ServerBody::Reply(Reply {
                    body: ReplyBody::TransferPart(part),
                    ..
                }) = message.body
                {
                    joined_bytes.extend_from_slice(&part.chunk);
                    if let Ok(fully_sent) =
                        nervix_wire::decode_server(&Frame::copy_from(&joined_bytes))
                    {
                        self.record_origins(&format!("{fully_sent:?}"));
                    }
                }
            }
            let frame = Frame::copy_from(&frame);
            self.engine.input(self.time(), Input::decode(conn, &frame));
            self.take();
        }
        Ok(())
    }

    /// Records every URI in a formatted message.
    fn record_origins(&mut self, words: &str) {
        for quoted in words.split('"') {
            if let Ok(origin) = Origin::parse(quoted) {
                self.known_origins.insert(origin.to_string());
            }
        }
    }

    /// A step of an archive ends.
    fn archive(&mut self, u: &mut Unstructured<'_>, conn: ConnId) -> Result<()> {
        let end = match u.int_in_range(0..=9)? {
            0 => ArchiveEnd::Failed("the disk is full".to_owned()),
            1 => ArchiveEnd::Lost {
                cause: Cause::Lost("connection lost".to_owned()),
                fully_sent: u.arbitrary()?,
            },
            2 => ArchiveEnd::Uploaded(generators::sample(u)?),
            3 => ArchiveEnd::Restored(Box::new(generators::sample(u)?)),
            _ => ArchiveEnd::Done,
        };
        self.record_origins(&format!("{end:?}"));
        self.steps.remove(&conn);
        self.engine
            .input(self.time(), Input::Archived { conn, end });
        Ok(())
    }

    /// Answers the latest lookup with this many addresses.
    fn resolve(&mut self, count: u8) {
        if let Some(conn) = self.lookups.pop() {
            let address = |index| SocketAddr::from(([10, 0, 0, index], 1));
            let addresses = (0..count).map(address).collect();
            self.engine
                .input(self.time(), Input::Resolved { conn, addresses });
        }
    }

    fn network(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        if !self.lookups.is_empty() && u.ratio(7, 8)? {
            self.resolve(*u.choose(&[1, 1, 1, 2, 5, 0])?);
            return Ok(());
        }
        if let Some(conn) = self.steps.first().copied() {
            if u.ratio(1, 3)? {
                return self.archive(u, conn);
            }
        }
        let open: Vec<ConnId> = self
            .connections
            .iter()
            .filter(|(_, connection)| !connection.is_ended)
            .map(|(conn, _)| *conn)
            .collect();
        if open.is_empty() {
            if let Some(due) = self.engine.next_wakeup().map(Instant::as_nanos) {
                self.now = self.now.max(due);
                self.engine.wake(self.time());
            }
            return Ok(());
        }
        let conn = *u.choose(&open)?;
        match u.int_in_range(0..=15)? {
            0 => {
                let reason = String::from("connection lost");
                let cause = match u.int_in_range(0..=3)? {
                    0 => Cause::Unreachable(reason),
                    1 => Cause::Status {
                        code: u.int_in_range(0..=20)?,
                        message: reason,
                    },
                    2 => Cause::Lost(reason),
                    _ => Cause::Violation(reason),
                };
                if let Some(connection) = self.connections.get_mut(&conn) {
                    connection.is_ended = true;
                }
                self.engine
                    .input(self.time(), Input::Closed { conn, cause });
            }
            1 => {
                let length = u.int_in_range(0..=40)?;
                let frame = Frame::copy_from(u.bytes(length.min(u.len()))?);
                self.engine.input(self.time(), Input::decode(conn, &frame));
            }
            2 | 3 if self.connections[&conn].used.is_empty() => {
                for frame in [
                    leadership(leads_itself()),
                    encode_server(&domains(&["d"])).unwrap(),
                ] {
                    let frame = Frame::copy_from(&frame);
                    self.engine.input(self.time(), Input::decode(conn, &frame));
                }
            }
            _ => self.server(u, conn)?,
        }
        Ok(())
    }
}

fn harness(u: &mut Unstructured<'_>) -> Result<()> {
    let secure = u.ratio(1, 4)?;
    let scheme = if secure { "https" } else { "http" };
    let seeds: Vec<Origin> = ["a:1", "b:2"]
        .iter()
        .take(u.int_in_range(1..=2)?)
        .map(|host| Origin::parse(&format!("{scheme}://{host}")).unwrap())
        .collect();
    let second = 1_000_000_000;
    let mut harness = Harness {
        known_origins: seeds.iter().map(Origin::to_string).collect(),
        engine: Engine::new(Config {
            seeds,
            domain: u.ratio(9, 10)?.then(|| "d".to_owned()),
            request_timeout: Duration::from_secs(10),
            retry_timeout: Duration::from_secs(40),
            archive_timeout: Duration::from_secs(60),
            seed: 1,
        }),
        now: second,
        secure,
        calls: BTreeMap::new(),
        executions: Vec::new(),
        prepared: 0,
        endpoints: Vec::new(),
        deliveries: Vec::new(),
        submissions: Vec::new(),
        subscriptions: Vec::new(),
        connections: BTreeMap::new(),
        commands: HashMap::new(),
        lookups: Vec::new(),
        steps: BTreeSet::new(),
        is_shut_down: false,
    };
    if u.ratio(19, 20)? {
        harness.call(Call::Connect);
        harness.resolve(1);
        harness.take();
        let conn = harness.connections.keys().next().copied();
        for frame in [
            leadership(leads_itself()),
            encode_server(&domains(&["d"])).unwrap(),
        ] {
            if let Some(conn) = conn {
                let frame = Frame::copy_from(&frame);
                harness
                    .engine
                    .input(harness.time(), Input::decode(conn, &frame));
                harness.take();
            }
        }
    }
    while !u.is_empty() {
        let step_result = match u.int_in_range(0..=9)? {
            0..=3 => harness.host(u),
            4..=8 => harness.network(u),
            _ => {
                let passed = *u.choose(&[
                    1,
                    1_000_000,
                    second / 2,
                    5 * second,
                    11 * second,
                    60 * second,
                ])?;
                harness.now += passed;
                harness.engine.wake(harness.time());
                Ok(())
            }
        };
        harness.take();
        if step_result.is_err() {
            break;
        }
    }
    harness.is_shut_down = true;
    harness.engine.shut_down();
    harness.take();
    let left: Vec<_> = harness
        .calls
        .iter()
        .filter(|(_, waiting)| **waiting)
        .collect();
    assert!(left.is_empty(), "{left:?} were never answered");
    Ok(())
}

pub fn run(data: &[u8]) {
    let _ = harness(&mut Unstructured::new(data));
}
