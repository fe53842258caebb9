//! Simulated time, a network and its faults around an engine, a host and a cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nervix_engine::{
    Cause, Config, ConnId, Engine, Input, Instant, Now, Origin, Output, QueueLimits,
};
use nervix_wire::types::*;
use nervix_wire::{decode_client, decode_server, encode_server_reply_parts, Dialect, Frame};

use crate::archives::Archives;
use crate::cluster::{uri, Cluster, FaultRates, Session};
use crate::common::frames::*;
use crate::common::invariants::{verb, Invariants};
use crate::common::{Rng, EPOCH, MS, SEC};
use crate::fairness::Waiter;
use crate::host::Host;
use crate::ledger::Ledger;
use crate::workers::Workers;
use crate::writers::Writer;

/// A frame limit that some commands exceed.
pub(crate) const SMALL_FRAME_BYTES: usize = 8 << 10;

/// The addresses of a name at which no node listens.
const MUTE: [u8; 4] = [10, 0, 0, 2];
const REFUSING: [u8; 4] = [10, 0, 0, 3];

/// Lines of a trace that are kept.
const KEPT_LINES: usize = 3000;

/// Counts of the events that a run exercised.
#[derive(Debug, Default, Clone)]
pub(crate) struct Stats {
    pub simulated_seconds: u64,
    pub connections: u64,
    pub frames_to_nodes: u64,
    pub frames_to_engine: u64,
    pub calls: u64,
    pub outcomes: u64,
    pub recovered: u64,
    pub uncertain: u64,
    pub stopped: u64,
    pub transfers: u64,
    pub definite_failures: u64,
    pub events: u64,
    pub interruptions: u64,
    pub overflows: u64,
    pub closed: u64,
    pub refused_restorations: u64,
    pub endings: u64,
    pub clock_events: u64,
    pub ticks: u64,
    pub clock_gaps: u64,
    pub clock_ends: u64,
    pub begun: u64,
    pub appended: u64,
    pub committed: u64,
    pub refused_commands: u64,
    pub opened: u64,
    pub submitted: u64,
    pub tickets: u64,
    /// How often a writer got credit while others waited.
    pub passed: u64,
    pub written: u64,
    pub retried: u64,
    pub resolved: u64,
    pub deliveries: u64,
    pub settled: u64,
    pub gaps: u64,
    pub ended_endpoints: u64,
}

impl Stats {
    pub(crate) fn add(&mut self, other: &Stats) {
        self.simulated_seconds += other.simulated_seconds;
        self.connections += other.connections;
        self.frames_to_nodes += other.frames_to_nodes;
        self.frames_to_engine += other.frames_to_engine;
        self.calls += other.calls;
        self.outcomes += other.outcomes;
        self.recovered += other.recovered;
        self.uncertain += other.uncertain;
        self.stopped += other.stopped;
        self.transfers += other.transfers;
        self.definite_failures += other.definite_failures;
        self.events += other.events;
        self.interruptions += other.interruptions;
        self.overflows += other.overflows;
        self.closed += other.closed;
        self.refused_restorations += other.refused_restorations;
        self.endings += other.endings;
        self.clock_events += other.clock_events;
        self.ticks += other.ticks;
        self.clock_gaps += other.clock_gaps;
        self.clock_ends += other.clock_ends;
        self.begun += other.begun;
        self.appended += other.appended;
        self.committed += other.committed;
        self.refused_commands += other.refused_commands;
        self.opened += other.opened;
        self.submitted += other.submitted;
        self.tickets += other.tickets;
        self.passed += other.passed;
        self.written += other.written;
        self.retried += other.retried;
        self.resolved += other.resolved;
        self.deliveries += other.deliveries;
        self.settled += other.settled;
        self.gaps += other.gaps;
        self.ended_endpoints += other.ended_endpoints;
    }
}

/// The features that a run uses besides commands and subscriptions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mix {
    pub archives: bool,
    pub clocks: bool,
    pub endpoints: bool,
    pub transactions: bool,
}

pub(crate) enum SimEvent {
    /// A lookup ends.
    Resolved(Input),
    Greet(ConnId),
    ToNode(ConnId, Vec<u8>),
    ToEngine(ConnId, Vec<u8>),
    /// A full window has room again.
    Writable(ConnId),
    /// The node puts frames on the wire.
    Put(ConnId, Vec<Vec<u8>>),
    Serve(ConnId, u64),
    Answered(ConnId, u64, Option<Box<ReplyBody>>),
    /// The node learns that a connection is over.
    Lost(ConnId),
    Closed(ConnId, Cause),
    /// A batch of a producer has its outcome.
    Outcome(ConnId, u64, u64, Box<ReplyBody>),
    /// An archive step finishes.
    Archived(ConnId),
    Clocks,
    Endpoints,
    Transactions,
    Publish,
    Fault,
    Act,
    Wake,
}

struct Link {
    node: usize,
    /// The dialect that the node announced when the connection opened.
    dialect: Dialect,
    /// Frames toward the engine arrive no earlier than this, so that they stay in order.
    to_engine: u64,
    to_node: u64,
    /// Frames until it is cut, either way.
    cut_to_engine: Option<u64>,
    cut_to_node: Option<u64>,
    /// Silently drops all frames.
    black_holed: bool,
    /// Closed; frames in flight are lost.
    dead: bool,
    /// The engine knows that it is closed.
    finished: bool,
}

pub(crate) struct World {
    verbose: bool,
    pub trace: VecDeque<String>,
    pub rng: Rng,
    pub now: u64,
    sequence: u64,
    agenda: BTreeMap<(u64, u64), SimEvent>,
    pub engine: Engine,
    pub watch: Invariants,
    pub cluster: Cluster,
    links: BTreeMap<ConnId, Link>,
    pub host: Host,
    pub workers: Workers,
    pub archives: Archives,
    pub ledger: Option<Ledger>,
    pub writers: Vec<Writer>,
    /// The batches that failed in their writer, by its index and their tag.
    pub failed_unsent: BTreeSet<(usize, u64)>,
    /// Those who wait for credit.
    pub waiters: Vec<Waiter>,
    pub mix: Mix,
    /// When each request was sent, counted over all of them.
    pub order: HashMap<(ConnId, u64), u64>,
    pub sent: u64,
    /// The latest open of each name whose end was delivered to the engine.
    pub ended: HashMap<String, u64>,
    pub odds: FaultRates,
    pub calm: bool,
    latency: u64,
    /// The frames of a read that the engine has yet to receive.
    read: Vec<Input>,
    /// Whether that read has a malformed frame (F-8) or the session's end. The rest is ignored.
    read_has_ended: bool,
    wake_at: Option<u64>,
    pub request_timeout: u64,
    pub retry_timeout: u64,
    pub archive_timeout: u64,
    /// How often a connection is cut at all, in percent.
    cuts: f64,
    pub counts: Stats,
}

impl World {
    pub(crate) fn new(seed: u64, verbose: bool) -> Self {
        let mut rng = Rng(seed.wrapping_mul(0x5851_F42D_4C95_7F2D) ^ 0x1405_7B7E_F767_814F);
        let nodes = rng.within(1, 4) as usize;
        let mut seeds: Vec<usize> = (0..nodes).filter(|_| rng.chance(50.0)).collect();
        if seeds.is_empty() {
            seeds.push(rng.index(nodes));
        }
        let request_timeout = rng.within(SEC, 12 * SEC);
        let retry_timeout = rng.within(3 * SEC, 60 * SEC);
        let archive_timeout = rng.within(4 * SEC, 30 * SEC);
        let config = Config {
            seeds: seeds
                .iter()
                .map(|node| Origin::parse(&uri(*node)).unwrap())
                .collect(),
            domain: Some("d0".into()),
            request_timeout: Duration::from_nanos(request_timeout),
            retry_timeout: Duration::from_nanos(retry_timeout),
            archive_timeout: Duration::from_nanos(archive_timeout),
            seed: rng.word(),
        };
        // Room for some 50 events of a subscription.
        let limits = QueueLimits {
            subscription: 32 << 10,
            total: 64 << 10,
        };
        let engine = Engine::with_limits(config, limits);
        let is_fault_heavy = rng.chance(80.0);
        let scale = if is_fault_heavy { 1.0 } else { 0.1 };
        let mix = Mix {
            archives: rng.chance(50.0),
            clocks: rng.chance(60.0),
            endpoints: rng.chance(60.0),
            transactions: rng.chance(60.0),
        };
        Self {
            verbose,
            trace: VecDeque::new(),
            read: Vec::new(),
            read_has_ended: false,
            latency: *[MS, 5 * MS, 50 * MS, 300 * MS].get(rng.index(4)).unwrap(),
            cuts: 70.0 * scale,
            odds: FaultRates {
                silent: 2.0 * scale,
                unknown: 10.0 * scale,
                refused: 4.0 * scale,
                too_large: 2.0 * scale,
                not_opened: 25.0 * scale,
                parts: 20.0,
            },
            rng,
            now: SEC,
            sequence: 0,
            agenda: BTreeMap::new(),
            engine,
            watch: Invariants::default(),
            cluster: Cluster::new(nodes),
            links: BTreeMap::new(),
            host: Host::default(),
            workers: Workers::default(),
            archives: Archives::default(),
            ledger: None,
            writers: Vec::new(),
            failed_unsent: BTreeSet::new(),
            waiters: Vec::new(),
            mix,
            order: HashMap::new(),
            sent: 0,
            ended: HashMap::new(),
            calm: false,
            wake_at: None,
            request_timeout,
            retry_timeout,
            archive_timeout,
            counts: Stats::default(),
        }
    }

    pub(crate) fn time(&self) -> Now {
        Now {
            mono: Instant::from_nanos(self.now),
            unix_millis: EPOCH + self.now / MS,
        }
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if !self.verbose {
            return;
        }
        if self.trace.len() >= KEPT_LINES {
            self.trace.pop_front();
        }
        let line = format!("{:>12.6} {}", self.now as f64 / SEC as f64, line());
        self.trace.push_back(line);
    }

    pub(crate) fn schedule(&mut self, time: u64, scheduled: SimEvent) {
        self.sequence += 1;
        self.agenda.insert((time, self.sequence), scheduled);
    }

    pub(crate) fn run(&mut self) -> Stats {
        let span = self.rng.within(10, 60) * SEC;
        self.connect();
        self.schedule(self.now, SimEvent::Publish);
        self.schedule(self.now + 10 * MS, SimEvent::Act);
        self.schedule(self.now + 20 * MS, SimEvent::Clocks);
        self.schedule(self.now + 30 * MS, SimEvent::Endpoints);
        self.schedule(self.now + 40 * MS, SimEvent::Transactions);
        self.schedule(self.now + 200 * MS, SimEvent::Fault);
        self.until(self.now + span);
        self.note(|| "---- the faults cease".into());
        self.calm = true;
        self.odds = FaultRates {
            parts: self.odds.parts,
            ..FaultRates::default()
        };
        for node in &mut self.cluster.nodes {
            (node.up, node.mute, node.hung) = (true, false, false);
        }
        for node in &mut self.cluster.nodes {
            node.limits.frame = node.limits.frame.max(2 * SMALL_FRAME_BYTES);
        }
        let leader = self.rng.index(self.cluster.nodes.len());
        self.elect(Some(leader), true);
        for link in self.links.values_mut() {
            (link.cut_to_engine, link.cut_to_node) = (None, None);
        }
        // A connection keeps its limits, so the large commands need a new one.
        let is_limited = |link: &Link| link.dialect.limits.frame == SMALL_FRAME_BYTES;
        let limited = self.links.iter().filter(|(_, link)| is_limited(link));
        for conn in limited.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.cut(conn);
        }
        self.settle();
        self.counts.simulated_seconds = self.now / SEC;
        self.counts.connections = self.watch.opened as u64;
        self.counts.clone()
    }

    /// Runs all events due up to `end`.
    pub(crate) fn until(&mut self, end: u64) {
        while let Some((&(time, sequence), _)) = self.agenda.first_key_value() {
            if time > end {
                break;
            }
            let scheduled = self.agenda.remove(&(time, sequence)).unwrap();
            self.now = self.now.max(time);
            // A transaction blocks restorations, whose overdue timers could hide others.
            let mut sessions = self.cluster.sessions.values();
            if sequence % 4 == 0 || sessions.any(|session| session.transaction.is_some()) {
                self.wake_early();
            }
            self.handle_event(scheduled);
        }
        self.now = self.now.max(end);
    }

    fn next_wakeup(&self) -> Option<u64> {
        self.engine.next_wakeup().map(Instant::as_nanos)
    }

    /// Checks that the engine has announced all its work: before that time, a wake-up does nothing.
    fn wake_early(&mut self) {
        let announced = self.next_wakeup();
        if announced.is_none_or(|due| self.now < due) {
            self.engine.wake(self.time());
            if let Some(output) = self.engine.poll_output() {
                let message = self.watch.output(self.now, &output);
                let output = message.map_or(format!("{output:?}"), |sent| format!("{sent:?}"));
                panic!(
                    "a lost wake-up: {output} at {}, announced {announced:?}",
                    self.now
                );
            }
        }
    }

    fn handle_event(&mut self, scheduled: SimEvent) {
        match scheduled {
            SimEvent::Resolved(input) => {
                self.note(|| format!("{input:?}"));
                self.engine.input(self.time(), input);
                self.pump();
            }
            SimEvent::Greet(conn) => self.greet(conn),
            SimEvent::ToNode(conn, frame) => self.arrive_at_node(conn, &frame),
            SimEvent::ToEngine(conn, frame) => self.arrive_at_engine(conn, &frame),
            SimEvent::Writable(conn) => {
                let limit = u64::MAX;
                self.engine
                    .input(self.time(), Input::Writable { conn, limit });
                self.pump();
            }
            SimEvent::Put(conn, frames) => {
                for frame in frames {
                    self.put(conn, frame);
                }
            }
            SimEvent::Serve(conn, id) => self.serve(conn, id),
            SimEvent::Answered(conn, id, body) => {
                self.finish_request(conn, id, body.map(|body| *body))
            }
            SimEvent::Lost(conn) => self.lost_by_node(conn),
            SimEvent::Closed(conn, cause) => self.closed(conn, cause),
            SimEvent::Outcome(conn, open_id, id, body) => {
                self.outcome_of_batch(conn, open_id, id, *body);
            }
            SimEvent::Archived(conn) => self.end_step(conn),
            SimEvent::Clocks => self.move_clocks(),
            SimEvent::Endpoints => self.move_endpoints(),
            SimEvent::Transactions => {
                if !self.calm {
                    self.cluster.disturb_transaction(&mut self.rng);
                    let wait = self.rng.within(100 * MS, 3 * SEC);
                    self.schedule(self.now + wait, SimEvent::Transactions);
                }
            }
            SimEvent::Publish => self.publish(),
            SimEvent::Fault => self.fault(),
            SimEvent::Act => {
                if !self.calm {
                    self.act();
                    let wait = self.rng.within(MS, 400 * MS);
                    self.schedule(self.now + wait, SimEvent::Act);
                }
            }
            SimEvent::Wake => {
                self.wake_at = None;
                self.engine.wake(self.time());
                self.pump();
                let due = self.next_wakeup().is_some_and(|time| time <= self.now);
                assert!(!due, "woken in vain: a wake-up that stays due");
            }
        }
    }

    /// Handles the engine's outputs. Call this after every engine call.
    pub(crate) fn pump(&mut self) {
        while let Some(output) = self.engine.poll_output() {
            let message = self.watch.output(self.now, &output);
            match output {
                Output::Resolve { conn, origin } => self.resolve(conn, &origin),
                Output::Open {
                    conn,
                    origin,
                    address,
                } => self.open(conn, &origin.to_string(), address),
                Output::Send { conn, frame } => {
                    let message = message.unwrap();
                    self.note(|| format!("{conn:?} > {message:?}"));
                    self.sent += 1;
                    self.endpoint_sent(conn, message.request_id, &message.request);
                    if let ClientRequest::AttachDomainClockRequest(attach) = &message.request {
                        let domain = &attach.domain;
                        assert!(
                            self.runs_attach(domain) || !self.watch.is_detaching(domain),
                            "an attach of its own while a detach is unanswered (K-1)"
                        );
                    }
                    if let ClientRequest::CommandRequest(command) = &message.request {
                        let reference = &command.execution_reference;
                        let original_transaction =
                            self.watch.original_transaction[reference].clone();
                        let first = !self.cluster.original_transaction.contains_key(reference);
                        if let (true, Some(transaction_id)) = (first, &original_transaction) {
                            let ends = command.query == "REVERT;";
                            assert!(
                                ends || !self.is_abandoned(transaction_id),
                                "{} became part of {transaction_id}, which was abandoned",
                                command.query
                            );
                        }
                        self.cluster
                            .original_transaction
                            .insert(reference.clone(), original_transaction);
                    }
                    self.order.insert((conn, message.request_id), self.sent);
                    self.counts.frames_to_nodes += 1;
                    let delay = self.delay();
                    let link = self.links.get_mut(&conn).unwrap();
                    link.to_node = link.to_node.max(self.now + delay);
                    let due = link.to_node;
                    if !link.dead {
                        self.schedule(due, SimEvent::ToNode(conn, frame.to_vec()));
                    }
                }
                Output::Reset { conn } => {
                    self.note(|| format!("{conn:?} reset"));
                    let delay = self.delay();
                    if let Some(link) = self.links.get_mut(&conn) {
                        // A runner may hand over what it read before it saw the reset.
                        link.dead = self.rng.chance(70.0);
                        link.finished = true;
                        self.schedule(self.now + delay, SimEvent::Lost(conn));
                    }
                }
                Output::Done { call, result } => self.done(call, result),
                Output::Archive {
                    conn,
                    execution,
                    dialect,
                    step,
                    ..
                } => {
                    self.begin_step(conn, execution, step, dialect.limits);
                }
                Output::AbortArchive { conn } => self.abort_step(conn),
                Output::Forget { .. } => {}
            }
        }
        self.check_unsent_rows();
        let Some(wake) = self.next_wakeup() else {
            return;
        };
        // Timers are late more often than not.
        let timer_lag = if self.rng.chance(50.0) {
            0
        } else {
            self.rng.within(0, 2 * MS)
        };
        let wake = wake.max(self.now + 1) + timer_lag;
        if self.wake_at.is_none_or(|due| wake < due) {
            self.wake_at = Some(wake);
            self.schedule(wake, SimEvent::Wake);
        }
    }

    fn delay(&mut self) -> u64 {
        self.rng.within(self.latency / 20 + 1, self.latency + 2)
    }

    /// Answers a lookup. Among the faults, it fails, is slow, or also finds dead addresses.
    fn resolve(&mut self, conn: ConnId, origin: &Origin) {
        let mut addresses = vec![SocketAddr::from(([10, 0, 0, 1], origin.port))];
        let mut delay = self.rng.within(0, MS);
        for ip in [MUTE, REFUSING, [10, 0, 0, 4]] {
            if !self.calm && self.rng.chance(15.0) {
                let place = self.rng.index(addresses.len() + 1);
                addresses.insert(place, SocketAddr::from((ip, origin.port)));
            }
        }
        if !self.calm && self.rng.chance(3.0) {
            delay = self.rng.within(0, 12 * SEC);
        }
        let input = if !self.calm && self.rng.chance(2.0) {
            let cause = Cause::Unreachable("no such name".into());
            Input::Closed { conn, cause }
        } else {
            Input::Resolved { conn, addresses }
        };
        self.schedule(self.now + delay, SimEvent::Resolved(input));
    }

    fn open(&mut self, conn: ConnId, origin: &str, address: SocketAddr) {
        let node = (0..self.cluster.nodes.len()).find(|node| uri(*node) == origin);
        let node = node.expect("an address that no seed and no server named (D-2)");
        self.note(|| format!("{conn:?} open {origin} at {address}"));
        if !self.calm && self.rng.chance(50.0) {
            self.change_limits(node);
        }
        let mut link = Link {
            node,
            dialect: Dialect {
                limits: self.cluster.nodes[node].limits,
                ..Dialect::default()
            },
            to_engine: self.now,
            to_node: self.now,
            cut_to_engine: None,
            cut_to_node: None,
            black_holed: false,
            dead: false,
            finished: false,
        };
        let mut delay = self.delay();
        let mut refusal = None;
        if address.ip() == IpAddr::from(MUTE) {
            link.black_holed = true;
        } else if !self.cluster.nodes[node].up || address.ip() == IpAddr::from(REFUSING) {
            refusal = Some(Cause::Unreachable("connection refused".into()));
        } else if !self.calm {
            if self.rng.chance(self.cuts) {
                if self.rng.chance(50.0) {
                    link.cut_to_engine = Some(self.rng.within(0, 60));
                } else {
                    link.cut_to_node = Some(self.rng.within(0, 40));
                }
            }
            match self.rng.within(0, 100) {
                0..=3 => refusal = Some(Cause::Unreachable("no route".into())),
                4..=6 => {
                    refusal = Some(Cause::Status {
                        code: 14,
                        message: "cannot verify now".into(),
                    });
                }
                // A server that accepts and says nothing.
                7 => link.black_holed = true,
                // A slow server, which races the next candidate.
                8..=12 => delay += self.rng.within(SEC / 2, 2 * SEC),
                _ => {}
            }
        }
        let black_holed = link.black_holed;
        self.links.insert(conn, link);
        match refusal {
            Some(cause) => self.schedule(self.now + delay, SimEvent::Closed(conn, cause)),
            None if !black_holed => self.schedule(self.now + delay, SimEvent::Greet(conn)),
            None => {}
        }
    }

    fn change_limits(&mut self, node: usize) {
        let frame = [SMALL_FRAME_BYTES, 1 << 20, 4 << 20][self.rng.index(3)];
        self.cluster.nodes[node].limits.frame = frame;
    }

    fn greet(&mut self, conn: ConnId) {
        let node = self.links[&conn].node;
        // The reset of a slow attempt can overtake its greeting.
        if self.links[&conn].dead || self.links[&conn].finished {
            return;
        }
        let session = Session::new(node, self.now);
        self.cluster.sessions.insert(conn, session);
        let first = leadership(self.cluster.leadership(node));
        let second = nervix_wire::encode_server(&domains(&["d0", "d1"])).unwrap();
        self.put(conn, first);
        self.put(conn, second);
    }

    /// A node sends a frame.
    pub(crate) fn put(&mut self, conn: ConnId, frame: Vec<u8>) {
        let delay = self.delay();
        let Some(link) = self.links.get_mut(&conn) else {
            return;
        };
        // No frame may follow a dropped one.
        link.black_holed |= self.cluster.nodes[link.node].mute;
        if link.dead || link.black_holed {
            return;
        }
        link.to_engine = link.to_engine.max(self.now + delay);
        let due = link.to_engine;
        self.schedule(due, SimEvent::ToEngine(conn, frame));
    }

    fn arrive_at_engine(&mut self, conn: ConnId, frame: &[u8]) {
        let link = self.links.get_mut(&conn).unwrap();
        if link.dead || link.black_holed {
            return;
        }
        if let Some(left) = &mut link.cut_to_engine {
            if *left == 0 {
                // Here too: this one is lost, so those behind it are.
                link.black_holed = true;
                self.cut(conn);
                return;
            }
            *left -= 1;
        }
        self.counts.frames_to_engine += 1;
        let message = decode_server(&Frame::copy_from(frame));
        let input = Input::decode(
            conn,
            &Frame::copy_from(frame).in_dialect(self.links[&conn].dialect),
        );
        let finished = self.links[&conn].finished || self.read_has_ended;
        self.read_has_ended |= (message.as_ref()).map_or(true, |message| {
            matches!(message.body, ServerBody::SessionEnding(_))
        });
        self.note(|| match &message {
            Ok(ServerMessage {
                body: ServerBody::SubscriptionRows(rows),
            }) => format!(
                "{conn:?} < {} rows of {} {}: {:?}",
                rows.row_count(),
                rows.subscription.name,
                rows.subscription.generation,
                rows.clone().to_values().unwrap().batch.rows[0].cells[1].value
            ),
            Ok(message) => format!("{conn:?} < {message:?}"),
            Err(problem) => format!("{conn:?} < garbage: {problem}"),
        });
        if let Ok(ServerMessage {
            body: ServerBody::SubscriptionEnded(ended),
        }) = &message
        {
            if !finished {
                let name = ended.subscription.name.clone();
                self.watch.forget_subscription(&name);
                let key = (name.clone(), ended.subscription.generation);
                if let Some(stream) = self.cluster.by_generation.get(&key) {
                    let stream = &self.cluster.streams[*stream];
                    let order = self.order[&(stream.conn, stream.request_id)];
                    let last = self.ended.entry(name).or_default();
                    *last = order.max(*last);
                }
            }
        }
        if let (Ok(message), false) = (&message, finished) {
            self.endpoint_received(conn, message);
            self.on_clock_message(message);
        }
        self.watch.input(&input);
        self.read.push(input);
        if self.continues_read(conn) {
            return;
        }
        if !self.calm && self.rng.chance(5.0) {
            self.read.push(Input::Writable { conn, limit: 0 });
            let wait = self.rng.within(MS, 300 * MS);
            self.schedule(self.now + wait, SimEvent::Writable(conn));
        }
        let inputs = std::mem::take(&mut self.read);
        self.read_has_ended = false;
        self.engine.inputs(self.time(), inputs);
        self.pump();
    }

    /// Returns whether the next event is a frame that arrives in the same read.
    fn continues_read(&self, conn: ConnId) -> bool {
        let next = self.agenda.first_key_value();
        self.links[&conn].cut_to_engine != Some(0)
            && matches!(next, Some(((at, _), SimEvent::ToEngine(other, _)))
                if *at <= self.now && *other == conn)
    }

    fn arrive_at_node(&mut self, conn: ConnId, frame: &[u8]) {
        let link = self.links.get_mut(&conn).unwrap();
        let node = &self.cluster.nodes[link.node];
        link.black_holed |= node.mute || node.hung;
        if link.dead || link.black_holed {
            return;
        }
        if let Some(left) = &mut link.cut_to_node {
            if *left == 0 {
                self.cut(conn);
                return;
            }
            *left -= 1;
        }
        let message = decode_client(&Frame::copy_from(frame)).unwrap();
        let service = self.rng.within(MS / 10, 10 * MS);
        let Some(session) = self.cluster.sessions.get_mut(&conn) else {
            return;
        };
        let id = message.request_id;
        if let ClientRequest::CancelRequest(cancel) = &message.request {
            let target = cancel.target_request_id;
            let mut frames = Vec::new();
            let state = if session.waiting.remove(&target).is_some() {
                frames.push(reply(target, cancelled(CancellationStage::BeforeAdmission)));
                CancelState::Requested
            } else if let Some(is_answered) = session.serving.get_mut(&target) {
                if !*is_answered && self.rng.chance(50.0) {
                    *is_answered = true;
                    frames.push(reply(target, cancelled(CancellationStage::AfterAdmission)));
                    // An attach answered so attaches nothing (K-1).
                    if let Some(domain) = session.attaching.remove(&target) {
                        session.clocks.remove(&domain);
                    }
                }
                CancelState::Requested
            } else {
                CancelState::NotInFlight
            };
            frames.push(reply(id, cancel_outcome(target, state)));
            if self.rng.chance(50.0) {
                frames.reverse();
            }
            for frame in frames {
                self.put(conn, frame);
            }
            return;
        }
        let ordered = is_ordered(&message.request);
        let due = if ordered {
            session.lane_free = session.lane_free.max(self.now) + service;
            session.lane_free
        } else if is_of_endpoint(&message.request) {
            // A batch that came before a close is one that the close waits for.
            session.endpoint_free = session.endpoint_free.max(self.now + service);
            session.endpoint_free
        } else {
            self.now + service
        };
        session.waiting.insert(id, message.request);
        self.schedule(due, SimEvent::Serve(conn, id));
    }

    /// Records that the server ended a clock attachment.
    fn on_clock_message(&mut self, message: &ServerMessage) {
        if let ServerBody::DomainClockAttachmentEnded(ended) = &message.body {
            self.watch.disowned_clock(&ended.domain);
        }
    }

    fn serve(&mut self, conn: ConnId, id: u64) {
        let Some(session) = self.cluster.sessions.get_mut(&conn) else {
            return;
        };
        let Some(request) = session.waiting.remove(&id) else {
            return;
        };
        if self.serve_endpoint(conn, id, &request) {
            return;
        }
        session_mut(&mut self.cluster, conn)
            .serving
            .insert(id, false);
        let attaches = match &request {
            ClientRequest::AttachDomainClockRequest(attach) => Some(attach.domain.clone()),
            _ => None,
        };
        let answer = self
            .cluster
            .serve(&mut self.rng, &self.odds, self.now, conn, id, request);
        if let (Some(domain), Some(ReplyBody::DomainClockAttachOutcome(outcome))) =
            (attaches, &answer.body)
        {
            if matches!(
                outcome.disposition,
                DomainClockAttachDisposition::DomainClockAttached(_)
            ) {
                session_mut(&mut self.cluster, conn)
                    .attaching
                    .insert(id, domain);
            }
        }
        if answer.delay > 0 {
            let session = self.cluster.sessions.get_mut(&conn).unwrap();
            session.lane_free = session.lane_free.max(self.now + answer.delay);
            self.schedule(
                self.now + answer.delay,
                SimEvent::Answered(conn, id, answer.body.map(Box::new)),
            );
        } else {
            self.finish_request(conn, id, answer.body);
        }
    }

    fn finish_request(&mut self, conn: ConnId, id: u64, body: Option<ReplyBody>) {
        let Some(session) = self.cluster.sessions.get_mut(&conn) else {
            return;
        };
        // A cancellation may have been its reply.
        if session.serving.remove(&id) != Some(false) {
            return;
        }
        // No request timeout covers a backup, so a server that answers probes must answer it too.
        let is_backup = matches!(self.watch.conns[&conn].flights.get(&id),
            Some(ClientRequest::CommandRequest(command)) if verb(&command.query) == "BACKUP");
        let Some(body) = body.filter(|_| is_backup || !self.rng.chance(self.odds.silent)) else {
            self.note(|| format!("{conn:?} drops the reply to {id}"));
            return;
        };
        let is_opening = matches!(&body, ReplyBody::SubscribeOutcome(outcome)
            if matches!(outcome.disposition, SubscribeDisposition::SubscriptionOpened(_)));
        let attached = session_mut(&mut self.cluster, conn).attaching.remove(&id);
        let name = match &body {
            ReplyBody::SubscribeOutcome(SubscribeOutcome {
                disposition: SubscribeDisposition::SubscriptionOpened(opened),
                ..
            }) => opened.subscription.name.clone(),
            _ => String::new(),
        };
        if self.rng.chance(self.odds.parts) {
            let size = self.rng.within(20, 200) as usize;
            let parts = encode_server_reply_parts(
                &reply_message(id, body),
                &nervix_wire::Dialect::default(),
                size,
            )
            .unwrap();
            // Send these parts immediately, so that rows cannot overtake the opening reply.
            let spread = if is_opening || attached.is_some() {
                0
            } else {
                20 * MS
            };
            let mut due = self.now;
            for part in parts {
                due += self.rng.within(0, spread + 1);
                self.schedule(due, SimEvent::Put(conn, vec![part]));
            }
        } else {
            self.schedule(self.now, SimEvent::Put(conn, vec![reply(id, body)]));
        }
        if let Some(domain) = attached {
            self.first_tick(conn, &domain);
        }
        if is_opening {
            // Rows follow the reply immediately (S-2).
            let stream = self.cluster.sessions[&conn].subs.get(&name).copied();
            if let Some(stream) = stream.filter(|_| self.rng.chance(50.0)) {
                if let Some(frame) = self.cluster.publish(&mut self.rng, stream) {
                    self.schedule(self.now, SimEvent::Put(conn, vec![frame]));
                }
            }
        }
    }

    /// The network loses a connection.
    pub(crate) fn cut(&mut self, conn: ConnId) {
        let delay = self.delay();
        let Some(link) = self.links.get_mut(&conn) else {
            return;
        };
        if link.dead || link.finished {
            return;
        }
        let cause = match self.rng.within(0, 20) {
            0 => Cause::Status {
                code: 13,
                message: "internal".into(),
            },
            1 => Cause::Status {
                code: 14,
                message: "unavailable".into(),
            },
            2 => Cause::Violation("not a frame".into()),
            _ => Cause::Lost("reset by peer".into()),
        };
        let due = if self.rng.chance(50.0) {
            link.dead = true;
            self.now + delay
        } else {
            link.to_engine = link.to_engine.max(self.now) + 1;
            link.to_engine
        };
        self.note(|| format!("{conn:?} cut"));
        self.lost_by_node(conn);
        self.schedule(due, SimEvent::Closed(conn, cause));
    }

    fn closed(&mut self, conn: ConnId, cause: Cause) {
        let link = self.links.get_mut(&conn).unwrap();
        link.dead = true;
        if link.finished && self.rng.chance(50.0) {
            return;
        }
        link.finished = true;
        self.note(|| format!("{conn:?} closed: {cause:?}"));
        let input = Input::Closed { conn, cause };
        self.watch.input(&input);
        self.engine.input(self.time(), input);
        self.pump();
    }

    fn lost_by_node(&mut self, conn: ConnId) {
        let Some(session) = self.cluster.sessions.get_mut(&conn) else {
            return;
        };
        // The node may still execute received requests, without replying.
        let waiting = std::mem::take(&mut session.waiting);
        for (id, request) in waiting {
            if !self.rng.chance(50.0) {
                continue;
            }
            match &request {
                ClientRequest::SubmitBatchRequest(submit) => self.late_batch(conn, submit),
                ClientRequest::SettleEmitterBatchRequest(settle) => {
                    self.settle_batch(conn, settle);
                }
                request if is_of_endpoint(request) => {}
                _ => {
                    let _ =
                        self.cluster
                            .serve(&mut self.rng, &self.odds, self.now, conn, id, request);
                }
            }
        }
        self.cluster.release_endpoints(conn);
        self.cluster.unbind(conn);
        self.cluster.sessions.remove(&conn);
        for name in ["e0", "e1"] {
            self.serve_reads(name);
        }
        for stream in &mut self.cluster.streams {
            stream.ended |= stream.conn == conn;
        }
    }

    fn publish(&mut self) {
        let wait = self.rng.within(MS, 300 * MS);
        self.schedule(self.now + wait, SimEvent::Publish);
        if self.calm {
            return;
        }
        let live: Vec<usize> = (0..self.cluster.streams.len())
            .filter(|stream| !self.cluster.streams[*stream].ended)
            .collect();
        if live.is_empty() {
            return;
        }
        let stream = live[self.rng.index(live.len())];
        let count = if self.rng.chance(1.5) {
            self.rng.within(100, 300)
        } else {
            self.rng.within(1, 4)
        };
        let conn = self.cluster.streams[stream].conn;
        for _ in 0..count {
            if let Some(frame) = self.cluster.publish(&mut self.rng, stream) {
                // Never ahead of the reply that opened it.
                self.schedule(self.now, SimEvent::Put(conn, vec![frame]));
            }
        }
    }

    /// Another node leads, or none; every node hears of it now or later.
    fn elect(&mut self, leader: Option<usize>, notify_all: bool) {
        self.note(|| format!("leader {leader:?}"));
        self.cluster.leader = leader;
        for node in 0..self.cluster.nodes.len() {
            if notify_all || self.rng.chance(70.0) {
                self.cluster.nodes[node].view = leader;
                let leadership_frame = leadership(self.cluster.leadership(node));
                let conns: Vec<_> = self
                    .cluster
                    .sessions
                    .iter()
                    .filter(|(_, session)| session.node == node)
                    .map(|(conn, _)| *conn)
                    .collect();
                for conn in conns {
                    self.put(conn, leadership_frame.clone());
                }
            }
        }
    }

    fn fault(&mut self) {
        if self.calm {
            return;
        }
        let wait = self.rng.within(50 * MS, 4 * SEC);
        self.schedule(self.now + wait, SimEvent::Fault);
        let nodes = self.cluster.nodes.len();
        let node = self.rng.index(nodes);
        let conns: Vec<_> = self.cluster.sessions.keys().copied().collect();
        let of_node: Vec<_> = self
            .cluster
            .sessions
            .iter()
            .filter(|(_, session)| session.node == node)
            .map(|(conn, _)| *conn)
            .collect();
        match self.rng.within(0, 15) {
            0 | 1 => {
                let leader = self.rng.index(nodes);
                self.elect(Some(leader), false);
            }
            2 => self.elect(None, false),
            3 => {
                self.note(|| format!("node {node} down"));
                self.cluster.nodes[node].up = false;
                for conn in of_node {
                    self.cut(conn);
                }
            }
            4..=6 => {
                for node in &mut self.cluster.nodes {
                    (node.up, node.mute, node.hung) = (true, false, false);
                }
                let leader = self.rng.index(nodes);
                self.elect(Some(leader), true);
            }
            7 if self.rng.chance(40.0) => {
                self.note(|| format!("node {node} hangs"));
                self.cluster.nodes[node].hung = true;
            }
            7 => {
                self.note(|| format!("node {node} mute"));
                self.cluster.nodes[node].mute = true;
            }
            8 if !conns.is_empty() => {
                let conn = conns[self.rng.index(conns.len())];
                self.note(|| format!("{conn:?} black"));
                self.links.get_mut(&conn).unwrap().black_holed = true;
            }
            9 if !conns.is_empty() => {
                let conn = conns[self.rng.index(conns.len())];
                self.put(conn, b"no frame of the protocol".to_vec());
            }
            10 if !conns.is_empty() => {
                let conn = conns[self.rng.index(conns.len())];
                let reason = match self.rng.within(0, 3) {
                    0 => SessionEndReason::ServerShuttingDown,
                    1 => SessionEndReason::LeaderRedirect(LeaderRedirect {
                        leader: Some(endpoints("leader", Some(&uri(node)))),
                    }),
                    _ => SessionEndReason::ProtocolViolated(ProtocolViolated {
                        message: "the model says so".into(),
                    }),
                };
                self.put(conn, ending(reason));
                let delay = self.rng.within(0, 100 * MS);
                self.schedule(self.now + delay, SimEvent::Lost(conn));
                let end = self.now + delay + 2 * self.latency;
                self.schedule(end, SimEvent::Closed(conn, Cause::Lost("ended".into())));
            }
            11 if !conns.is_empty() => {
                let conn = conns[self.rng.index(conns.len())];
                self.put(conn, notice("look out"));
                let stray = self.rng.within(1, 1_000_000) + (1 << 40);
                self.put(conn, reply(stray, suggestions(&["unsolicited"])));
            }
            12 | 13 => self.change_limits(node),
            _ => {
                if let Some(conn) = conns.first() {
                    self.cut(*conn);
                }
            }
        }
    }
}

fn session_mut(cluster: &mut Cluster, conn: ConnId) -> &mut Session {
    cluster.sessions.get_mut(&conn).unwrap()
}

fn is_of_endpoint(request: &ClientRequest) -> bool {
    matches!(
        request,
        ClientRequest::OpenIngestorRequest(_)
            | ClientRequest::SubmitBatchRequest(_)
            | ClientRequest::CloseIngestorRequest(_)
            | ClientRequest::OpenEmitterRequest(_)
            | ClientRequest::ReadEmitterBatchRequest(_)
            | ClientRequest::SettleEmitterBatchRequest(_)
            | ClientRequest::CloseEmitterRequest(_)
    )
}

/// Whether the ordered lane serves it.
fn is_ordered(request: &ClientRequest) -> bool {
    !is_of_endpoint(request)
        && !matches!(
            request,
            ClientRequest::SuggestRequest(_) | ClientRequest::ListDomainsRequest
        )
}
