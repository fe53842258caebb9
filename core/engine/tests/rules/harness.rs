//! A harness that feeds events to one engine and inspects its output.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nervix_engine::{
    ArchiveStep, Call, CallId, CallResult, Cause, ClockEvent, Config, ConnId, Decision, Delivery,
    EndpointId, Engine, Error, ErrorKind, Event, ExecutionId, Input, Instant, Now, OpenRequest,
    Origin, Outcome, Output, PrepareOptions, QueueLimits, Role, Settlement, Stop,
    SubmissionOutcome, SubscriptionId,
};
use nervix_wire::types::*;
use nervix_wire::{encode_server, Frame};

use crate::common::frames::*;
use crate::common::invariants::Invariants;
use crate::common::{Rng, EPOCH, MS, SEC};

pub(crate) const REQUEST_TIMEOUT: u64 = 10 * SEC;
pub(crate) const RETRY_TIMEOUT: u64 = 40 * SEC;
pub(crate) const ARCHIVE_TIMEOUT: u64 = 600 * SEC;

pub(crate) struct Harness {
    pub engine: Engine,
    pub now: u64,
    pub watch: Invariants,
    sent: BTreeMap<ConnId, VecDeque<ClientMessage>>,
    /// Reads that were sent ahead of the next call. `delivery` moves them here from `sent`.
    reads_ahead: BTreeMap<ConnId, VecDeque<ClientMessage>>,
    opens: VecDeque<(ConnId, String)>,
    /// The addresses of each host name, or `None` if its lookup stalls. Other names have one.
    pub names: HashMap<&'static str, Option<Vec<SocketAddr>>>,
    /// The address that the latest archive step tries first.
    pub step_address: Option<SocketAddr>,
    /// Archive steps that were started.
    pub steps: VecDeque<(ConnId, ArchiveStep)>,
    pub given_up: Vec<ConnId>,
    pub forgotten: Vec<ExecutionId>,
    results: HashMap<CallId, Result<CallResult, Error>>,
    next_call: u64,
    rng: Rng,
}

impl Harness {
    pub(crate) fn new(seeds: &[&str]) -> Self {
        Self::with(seeds, Some("d"))
    }

    pub(crate) fn with(seeds: &[&str], domain: Option<&str>) -> Self {
        Self::build(seeds, domain, RETRY_TIMEOUT, 1)
    }

    pub(crate) fn with_retry_timeout(retry_timeout: u64) -> Self {
        Self::build(&["http://a:1"], Some("d"), retry_timeout, 1)
    }

    /// Creates a harness with its own jitter seed.
    pub(crate) fn with_seed(seed: u64) -> Self {
        Self::build(&["http://a:1"], Some("d"), RETRY_TIMEOUT, seed)
    }

    /// Creates a connected harness with a small event buffer.
    pub(crate) fn with_buffer_limit(bytes: usize) -> (Self, ConnId) {
        let config = Self::config(&["http://a:1"], Some("d"), RETRY_TIMEOUT, 1);
        let limits = QueueLimits {
            subscription: bytes,
            total: 8 * bytes,
        };
        let mut harness = Self {
            engine: Engine::with_limits(config, limits),
            ..Self::new(&["http://a:1"])
        };
        let conn = harness.connect();
        (harness, conn)
    }

    pub(crate) fn next_wakeup(&self) -> Option<u64> {
        self.engine.next_wakeup().map(Instant::as_nanos)
    }

    fn config(seeds: &[&str], domain: Option<&str>, retry_timeout: u64, seed: u64) -> Config {
        Config {
            seeds: seeds
                .iter()
                .map(|seed| Origin::parse(seed).unwrap())
                .collect(),
            domain: domain.map(Into::into),
            request_timeout: Duration::from_nanos(REQUEST_TIMEOUT),
            retry_timeout: Duration::from_nanos(retry_timeout),
            archive_timeout: Duration::from_nanos(ARCHIVE_TIMEOUT),
            seed,
        }
    }

    fn build(seeds: &[&str], domain: Option<&str>, retry_timeout: u64, seed: u64) -> Self {
        Self {
            engine: Engine::new(Self::config(seeds, domain, retry_timeout, seed)),
            now: 5 * SEC,
            watch: Invariants::default(),
            sent: BTreeMap::new(),
            reads_ahead: BTreeMap::new(),
            opens: VecDeque::new(),
            names: HashMap::new(),
            step_address: None,
            steps: VecDeque::new(),
            given_up: Vec::new(),
            forgotten: Vec::new(),
            results: HashMap::new(),
            next_call: 1,
            rng: Rng(1),
        }
    }

    /// An engine with a session on a server that leads.
    pub(crate) fn connected() -> (Self, ConnId) {
        let mut harness = Self::new(&["http://a:1"]);
        let conn = harness.connect();
        (harness, conn)
    }

    pub(crate) fn connect(&mut self) -> ConnId {
        let call = self.call(Call::Connect);
        let (conn, _) = self.opened();
        self.greet(conn);
        assert!(matches!(self.result(call), Ok(CallResult::Connected)));
        conn
    }

    pub(crate) fn time(&self) -> Now {
        Now {
            mono: Instant::from_nanos(self.now),
            unix_millis: EPOCH + self.now / MS,
        }
    }

    pub(crate) fn pump(&mut self) {
        while let Some(output) = self.engine.poll_output() {
            let message = self.watch.output(self.now, &output);
            self.trace(&output, message.as_ref());
            match output {
                Output::Resolve { conn, origin } => {
                    let default = Some(vec![SocketAddr::from(([10, 0, 0, 1], origin.port))]);
                    let found = self.names.get(origin.host.as_str()).cloned();
                    if let Some(addresses) = found.unwrap_or(default) {
                        let input = Input::Resolved { conn, addresses };
                        self.engine.input(self.time(), input);
                    }
                }
                Output::Open { conn, origin, .. } => {
                    self.opens.push_back((conn, origin.to_string()))
                }
                Output::Send { conn, .. } => {
                    self.sent
                        .entry(conn)
                        .or_default()
                        .push_back(message.unwrap());
                }
                Output::Reset { .. } => {}
                Output::Archive {
                    conn,
                    address,
                    step,
                    ..
                } => {
                    self.step_address = address;
                    self.steps.push_back((conn, step));
                }
                Output::AbortArchive { conn } => self.given_up.push(conn),
                Output::Forget { execution } => self.forgotten.push(execution),
                Output::Done { call, result } => {
                    assert!(call.0 < self.next_call, "{call:?} was never made");
                    assert!(
                        self.results.insert(call, result).is_none(),
                        "{call:?} answered twice"
                    );
                }
            }
        }
    }

    /// Prints an output, for debugging failed tests.
    fn trace(&self, output: &Output, message: Option<&ClientMessage>) {
        let now = self.now as f64 / SEC as f64;
        match (output, message) {
            (Output::Send { conn, .. }, Some(message)) => {
                println!("{now:.6} {conn:?} > {message:?}")
            }
            _ => println!("{now:.6} {output:?}"),
        }
    }

    // ---- the host

    pub(crate) fn call(&mut self, request: Call) -> CallId {
        let call = CallId(self.next_call);
        self.next_call += 1;
        self.engine.call(self.time(), call, request);
        self.pump();
        call
    }

    pub(crate) fn prepare(&mut self, query: &str) -> (ExecutionId, String) {
        let entropy = self.rng.entropy();
        let (id, reference) = self
            .engine
            .prepare(self.time(), query, entropy, Default::default())
            .unwrap();
        self.pump();
        (id, reference.to_string())
    }

    pub(crate) fn prepare_with(
        &mut self,
        query: &str,
        options: PrepareOptions,
    ) -> (ExecutionId, String) {
        let entropy = self.rng.entropy();
        let now = self.time();
        let (id, reference) = self.engine.prepare(now, query, entropy, options).unwrap();
        (id, reference.to_string())
    }

    pub(crate) fn execute(&mut self, query: &str) -> (CallId, ExecutionId, String) {
        let (execution, reference) = self.prepare(query);
        (self.call(Call::Execute(execution)), execution, reference)
    }

    pub(crate) fn suggest(&mut self, input: &str) -> CallId {
        self.call(Call::Suggest {
            input: input.into(),
            cursor: input.len() as u32,
            page_size: 10,
            continuation: None,
        })
    }

    pub(crate) fn stop(&mut self, call: CallId, reason: Stop) {
        self.engine.stop(self.time(), call, reason);
        self.pump();
    }

    pub(crate) fn take_events(&mut self, id: SubscriptionId, count: u64) -> Vec<Event> {
        let events = self.engine.take_events(self.time(), id, count);
        self.pump();
        events
    }

    pub(crate) fn close_subscription(&mut self, id: SubscriptionId) {
        self.engine.close_subscription(self.time(), id);
        self.pump();
    }

    pub(crate) fn abandon(&mut self, begin: ExecutionId) {
        let entropy = self.rng.entropy();
        self.engine.abandon_transaction(self.time(), begin, entropy);
        self.pump();
    }

    pub(crate) fn abandon_open(&mut self, execution: ExecutionId) {
        self.engine.abandon_open(self.time(), execution);
        self.pump();
    }

    pub(crate) fn shut_down(&mut self) {
        self.engine.shut_down();
        self.pump();
    }

    /// Takes the warnings that have been logged.
    pub(crate) fn warnings(&mut self) -> Vec<String> {
        let records = self.engine.take_records().into_iter();
        let warnings = records.filter(|record| record.level == NoticeLevel::Warning);
        warnings.map(|record| record.message).collect()
    }

    /// Ends a call at the host's deadline, and returns the message.
    pub(crate) fn time_out(&mut self, call: CallId) -> String {
        self.stop(call, Stop::Deadline);
        self.fails(call, ErrorKind::Deadline).message
    }

    pub(crate) fn is_waiting(&self, call: CallId) -> bool {
        !self.results.contains_key(&call)
    }

    pub(crate) fn result(&mut self, call: CallId) -> Result<CallResult, Error> {
        self.results
            .remove(&call)
            .unwrap_or_else(|| panic!("{call:?} is still waiting"))
    }

    pub(crate) fn outcome(&mut self, call: CallId) -> Arc<Outcome> {
        match self.result(call) {
            Ok(CallResult::Outcome(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn error(&mut self, call: CallId) -> Error {
        self.result(call).expect_err("a failure")
    }

    pub(crate) fn fails(&mut self, call: CallId, kind: ErrorKind) -> Error {
        let error = self.error(call);
        assert_eq!(error.kind, kind, "{error:?}");
        error
    }

    /// Returns the next event, which must be ready.
    pub(crate) fn event(&mut self) -> Event {
        let call = self.call(Call::NextEvent);
        match self.result(call) {
            Ok(CallResult::Event(event)) => event,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn no_event(&mut self) {
        let call = self.call(Call::NextEvent);
        assert!(self.is_waiting(call), "{:?}", self.results.get(&call));
        self.stop(call, Stop::Cancelled);
        self.fails(call, ErrorKind::Cancelled);
    }

    /// Drains the ready events.
    pub(crate) fn events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let call = self.call(Call::NextEvent);
            if self.is_waiting(call) {
                self.stop(call, Stop::Cancelled);
                self.fails(call, ErrorKind::Cancelled);
                return events;
            }
            match self.result(call) {
                Ok(CallResult::Event(event)) => events.push(event),
                other => panic!("{other:?}"),
            }
        }
    }

    // ---- the network

    /// The next connection the engine asked for.
    pub(crate) fn opened(&mut self) -> (ConnId, String) {
        self.opens.pop_front().expect("no connection is asked for")
    }

    pub(crate) fn opens_nothing(&mut self) {
        assert!(self.opens.is_empty(), "{:?}", self.opens);
    }

    pub(crate) fn will_open(&self) -> bool {
        !self.opens.is_empty()
    }

    /// Lets time pass until the engine asks for a connection.
    pub(crate) fn reopened(&mut self) -> (ConnId, String) {
        self.reopens().expect("no connection, and no wake-up")
    }

    /// Like [`Harness::reopened`], but returns `None` if the engine is idle.
    pub(crate) fn reopens(&mut self) -> Option<(ConnId, String)> {
        for _ in 0..1000 {
            if self.will_open() {
                return Some(self.opened());
            }
            let due = self.next_wakeup()?;
            self.advance_to(due.max(self.now));
        }
        panic!("no connection within 1000 wake-ups");
    }

    /// Like [`Harness::reopened`], followed by a greeting from the leader.
    pub(crate) fn reconnected(&mut self) -> ConnId {
        let (conn, _) = self.reopened();
        self.greet(conn);
        conn
    }

    /// Like [`Harness::reconnected`], to a server that announces these limits.
    pub(crate) fn reconnected_with(&mut self, limits: nervix_wire::Limits) -> ConnId {
        let (conn, _) = self.reopened();
        let greeting = Frame::copy_from(leadership(leads_itself()).as_ref());
        let dialect = nervix_wire::Dialect {
            limits,
            ..*greeting.dialect()
        };
        self.input_frame(conn, &greeting.in_dialect(dialect));
        conn
    }

    pub(crate) fn frame(&mut self, conn: ConnId, frame: impl AsRef<[u8]>) {
        self.input_frame(conn, &Frame::copy_from(frame.as_ref()));
    }

    fn input_frame(&mut self, conn: ConnId, frame: &Frame) {
        let input = Input::decode(conn, frame);
        self.watch.input(&input);
        self.engine.input(self.time(), input);
        self.pump();
    }

    pub(crate) fn writable(&mut self, conn: ConnId, limit: u64) {
        self.engine
            .input(self.time(), Input::Writable { conn, limit });
        self.pump();
    }

    pub(crate) fn reply(&mut self, conn: ConnId, id: u64, body: ReplyBody) {
        self.frame(conn, reply(id, body));
    }

    pub(crate) fn greet(&mut self, conn: ConnId) {
        self.greet_as(conn, leads_itself());
    }

    pub(crate) fn greet_as(&mut self, conn: ConnId, leader_state: Leadership) {
        self.frame(conn, leadership(leader_state));
        self.frame(conn, encode_server(&domains(&["d"])).unwrap());
    }

    pub(crate) fn close(&mut self, conn: ConnId, cause: Cause) {
        let input = Input::Closed { conn, cause };
        self.watch.input(&input);
        self.engine.input(self.time(), input);
        self.pump();
    }

    pub(crate) fn lose(&mut self, conn: ConnId) {
        self.close(conn, Cause::Lost("reset by peer".into()));
    }

    /// The next message the engine sent on a connection.
    pub(crate) fn expect_sent(&mut self, conn: ConnId) -> ClientMessage {
        self.sent
            .get_mut(&conn)
            .and_then(VecDeque::pop_front)
            .expect("nothing was sent")
    }

    pub(crate) fn all_sent(&mut self, conn: ConnId) -> Vec<ClientMessage> {
        self.sent.remove(&conn).unwrap_or_default().into()
    }

    pub(crate) fn sends_nothing(&mut self, conn: ConnId) {
        let sent_messages = self.all_sent(conn);
        assert!(sent_messages.is_empty(), "{sent_messages:?}");
    }

    pub(crate) fn expect_command(&mut self, conn: ConnId) -> (u64, CommandRequest) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::CommandRequest(command) => (message.request_id, command),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_subscribe(&mut self, conn: ConnId) -> (u64, SubscribeRequest) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::SubscribeRequest(subscribe) => (message.request_id, subscribe),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_unsubscribe(&mut self, conn: ConnId) -> (u64, String) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::UnsubscribeRequest(request) => {
                (message.request_id, request.subscription)
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn is_reset(&self, conn: ConnId) -> bool {
        self.watch.conns[&conn].reset
    }

    /// Opens a subscription of [`numbers`] rows.
    pub(crate) fn subscription(
        &mut self,
        conn: ConnId,
        name: &str,
        generation: u64,
    ) -> ExecutionId {
        self.subscription_with(conn, name, generation, numbers())
    }

    pub(crate) fn subscription_with(
        &mut self,
        conn: ConnId,
        name: &str,
        generation: u64,
        schema: RowSchema,
    ) -> ExecutionId {
        let (call, execution, _) = self.execute(&format!("CREATE SUBSCRIPTION {name} TO r;"));
        let (id, _) = self.expect_subscribe(conn);
        self.reply(conn, id, opened(name, generation, schema));
        let outcome = self.outcome(call);
        assert_eq!(
            outcome.subscription.as_ref().unwrap().generation,
            generation
        );
        execution
    }

    // ---- clocks

    pub(crate) fn expect_clock_attach(&mut self, conn: ConnId) -> (u64, String) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::AttachDomainClockRequest(attach) => (message.request_id, attach.domain),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_clock_detach(&mut self, conn: ConnId) -> (u64, String) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::DetachDomainClockRequest(detach) => (message.request_id, detach.domain),
            other => panic!("{other:?}"),
        }
    }

    /// Follows the clock of the selected domain.
    pub(crate) fn follow(&mut self, conn: ConnId, domain: &str, clock: DomainClockObservation) {
        let (call, ..) = self.execute("ATTACH DOMAIN CLOCK;");
        let (id, requested) = self.expect_clock_attach(conn);
        assert_eq!(requested, domain);
        self.reply(conn, id, clock_attached(domain, clock));
        self.outcome(call);
    }

    pub(crate) fn clock_event(&mut self) -> ClockEvent {
        let call = self.call(Call::NextClockEvent);
        match self.result(call) {
            Ok(CallResult::ClockEvent(event)) => event,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn no_clock_event(&mut self) {
        let events = self.clock_events();
        assert!(events.is_empty(), "{events:?}");
    }

    /// Drains the ready clock events.
    pub(crate) fn clock_events(&mut self) -> Vec<ClockEvent> {
        let mut events = Vec::new();
        loop {
            let call = self.call(Call::NextClockEvent);
            if self.is_waiting(call) {
                self.stop(call, Stop::Cancelled);
                self.fails(call, ErrorKind::Cancelled);
                return events;
            }
            match self.result(call) {
                Ok(CallResult::ClockEvent(event)) => events.push(event),
                other => panic!("{other:?}"),
            }
        }
    }

    // ---- producers and consumers

    pub(crate) fn open_request(endpoint: &str) -> OpenRequest {
        OpenRequest {
            domain: "d".into(),
            endpoint: endpoint.into(),
            fields: numbers().fields,
            batches: 1024,
            bytes: 32 << 20,
        }
    }

    pub(crate) fn open(&mut self, role: Role, endpoint: &str) -> CallId {
        self.call(Call::Open(role, Self::open_request(endpoint)))
    }

    pub(crate) fn endpoint(&mut self, call: CallId) -> EndpointId {
        match self.result(call) {
            Ok(CallResult::Endpoint(id, _)) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_open_ingestor(&mut self, conn: ConnId) -> (u64, OpenIngestorRequest) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::OpenIngestorRequest(open) => (message.request_id, open),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_open_emitter(&mut self, conn: ConnId) -> (u64, OpenEmitterRequest) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::OpenEmitterRequest(open) => (message.request_id, open),
            other => panic!("{other:?}"),
        }
    }

    /// A producer and its identity on the connection.
    pub(crate) fn producer(&mut self, conn: ConnId) -> (EndpointId, u64) {
        self.producer_with(conn, ingestor("d", "i"))
    }

    pub(crate) fn producer_with(
        &mut self,
        conn: ConnId,
        opened: ProducerOpened,
    ) -> (EndpointId, u64) {
        let call = self.open(Role::Producer, "i");
        let (open_id, _) = self.expect_open_ingestor(conn);
        self.reply(conn, open_id, producer_opened(opened));
        (self.endpoint(call), open_id)
    }

    pub(crate) fn consumer(&mut self, conn: ConnId) -> (EndpointId, u64) {
        let call = self.open(Role::Consumer, "e");
        let (open_id, _) = self.expect_open_emitter(conn);
        self.reply(conn, open_id, consumer_opened(emitter("d", "e")));
        (self.endpoint(call), open_id)
    }

    /// Submits a batch, which must get credit immediately.
    pub(crate) fn submit(&mut self, producer: EndpointId, number: u64) -> u64 {
        let call = self.call(Call::Submit(producer, content(number)));
        self.submitted(call)
    }

    pub(crate) fn submitted(&mut self, call: CallId) -> u64 {
        match self.result(call) {
            Ok(CallResult::Submitted(submission)) => submission,
            other => panic!("{other:?}"),
        }
    }

    /// The next batch that was sent: its request, its producer and its bytes.
    pub(crate) fn expect_batch(&mut self, conn: ConnId) -> (u64, u64, bytes::Bytes) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::SubmitBatchRequest(batch) => {
                (message.request_id, batch.producer, batch.batch)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns a submission's outcome, which must be ready.
    pub(crate) fn rejoin(&mut self, producer: EndpointId, submission: u64) -> SubmissionOutcome {
        let call = self.call(Call::Rejoin(producer, submission));
        self.submission(call)
    }

    pub(crate) fn submission(&mut self, call: CallId) -> SubmissionOutcome {
        match self.result(call) {
            Ok(CallResult::Submission(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn expect_read(&mut self, conn: ConnId) -> (u64, u64) {
        let ahead = self.reads_ahead.entry(conn).or_default().pop_front();
        let message = ahead.unwrap_or_else(|| self.expect_sent(conn));
        match message.request {
            ClientRequest::ReadEmitterBatchRequest(read) => (message.request_id, read.consumer),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn delivery(&mut self, call: CallId) -> Delivery {
        for (conn, sent) in &mut self.sent {
            let (reads, rest): (VecDeque<_>, _) = sent.drain(..).partition(|message| {
                matches!(message.request, ClientRequest::ReadEmitterBatchRequest(_))
            });
            *sent = rest;
            self.reads_ahead.entry(*conn).or_default().extend(reads);
        }
        match self.result(call) {
            Ok(CallResult::Delivery(delivery)) => delivery,
            other => panic!("{other:?}"),
        }
    }

    /// Reads an attempt that the server has ready.
    pub(crate) fn deliver(
        &mut self,
        conn: ConnId,
        consumer: EndpointId,
        identity: u64,
        reference: u64,
    ) -> Delivery {
        let call = self.call(Call::NextDelivery(consumer));
        let (id, _) = self.expect_read(conn);
        self.reply(conn, id, delivery(identity, reference));
        self.delivery(call)
    }

    pub(crate) fn settle(&mut self, delivery: &Delivery, decision: Decision) -> CallId {
        self.call(Call::Settle(delivery.clone(), decision))
    }

    pub(crate) fn start_ack(&mut self, delivery: &Delivery) {
        self.engine.start_ack(self.time(), delivery);
        self.pump();
    }

    pub(crate) fn expect_settlement(&mut self, conn: ConnId) -> (u64, SettleEmitterBatchRequest) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::SettleEmitterBatchRequest(settle) => (message.request_id, settle),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn settled(&mut self, call: CallId) -> Settlement {
        match self.result(call) {
            Ok(CallResult::Settled(settlement)) => settlement,
            other => panic!("{other:?}"),
        }
    }

    // ---- transactions

    /// Begins a transaction.
    pub(crate) fn begin(&mut self, conn: ConnId, id: &str) {
        let (call, _, reference) = self.execute("BEGIN;");
        let (request, _) = self.expect_command(conn);
        self.reply(
            conn,
            request,
            bound(completed(&reference), transaction(id, 0)),
        );
        self.outcome(call);
    }

    /// Appends a statement; the request that carried it.
    pub(crate) fn append(&mut self, conn: ConnId, id: &str, accepted: u64) -> CommandRequest {
        let (call, _, reference) = self.execute("CREATE SCHEMA a (b I64);");
        let (request, command) = self.expect_command(conn);
        self.reply(conn, request, appended(&reference, id, accepted, 1));
        self.outcome(call);
        command
    }

    pub(crate) fn expect_transaction_attach(&mut self, conn: ConnId) -> (u64, String) {
        let message = self.expect_sent(conn);
        match message.request {
            ClientRequest::AttachTransactionRequest(attach) => {
                (message.request_id, attach.transaction_id)
            }
            other => panic!("{other:?}"),
        }
    }

    // ---- redirects

    /// Runs a command and redirects it to `uri`. Returns the new connection, the call and its
    /// reference.
    pub(crate) fn redirected(&mut self, conn: ConnId, uri: &str) -> (ConnId, CallId, String) {
        let (call, _, reference) = self.execute("CREATE SCHEMA a (b I64);");
        let (id, _) = self.expect_command(conn);
        let leader = Some(endpoints("n", Some(uri)));
        self.reply(conn, id, redirect(&reference, leader));
        let (next, origin) = self.opened();
        assert_eq!(origin, uri);
        self.greet(next);
        (next, call, reference)
    }

    /// Completes the command that is the next message on a connection.
    pub(crate) fn complete(&mut self, conn: ConnId, call: CallId, reference: &str) {
        let (id, command) = self.expect_command(conn);
        assert_eq!(command.execution_reference, reference);
        self.reply(conn, id, completed(reference));
        self.outcome(call);
    }

    // ---- time

    fn advance_to(&mut self, to: u64) {
        let mut idle = 0;
        while let Some(due) = self.next_wakeup().filter(|due| *due <= to) {
            self.now = self.now.max(due);
            self.engine.wake(self.time());
            self.pump();
            if self.next_wakeup().is_some_and(|due| due <= self.now) {
                idle += 1;
                assert!(idle < 10, "a wake-up that stays due");
            } else {
                idle = 0;
            }
        }
        self.now = self.now.max(to);
        self.engine.wake(self.time());
        self.pump();
    }

    /// Advances time while answering probes. Returns all other requests sent.
    pub(crate) fn advance_collecting(&mut self, conn: ConnId, time: u64) -> Vec<ClientMessage> {
        let end = self.now + time;
        let mut rest = Vec::new();
        loop {
            self.advance_to((self.now + REQUEST_TIMEOUT / 4).min(end));
            for message in self.all_sent(conn) {
                if message.request == ClientRequest::ListDomainsRequest {
                    self.reply(conn, message.request_id, domain_list(&["d"]));
                } else {
                    rest.push(message);
                }
            }
            if self.now >= end {
                return rest;
            }
        }
    }

    /// Advances time, firing each timer on schedule.
    pub(crate) fn advance(&mut self, time: u64) {
        self.advance_to(self.now + time);
    }
}
