//! Leaving a server that has no usable leader: D-1, D-2, D-3.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use nervix_engine::{Call, Cause, ConnId};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::{MS, SEC};
use crate::harness::{Harness, RETRY_TIMEOUT};

const CREATE: &str = "CREATE SCHEMA a (b I64);";
const SEEDS: [&str; 3] = ["http://a:1", "http://b:1", "http://c:1"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Node {
    Leader,
    /// Redirects to this leader, or to none.
    Follower(Option<&'static str>),
    Busy,
    Refusing,
    Silent,
}

const LEADERLESS: Node = Node::Follower(None);

/// Servers that behave as told. An unknown one refuses connections.
struct Cluster {
    harness: Harness,
    nodes: BTreeMap<&'static str, Node>,
    /// The time and the server of each greeting.
    greetings: Vec<(u64, String)>,
}

impl Cluster {
    fn new(nodes: &[Node]) -> Self {
        let mut cluster = Self {
            harness: Harness::new(&SEEDS[..nodes.len()]),
            nodes: SEEDS.into_iter().zip(nodes.iter().copied()).collect(),
            greetings: Vec::new(),
        };
        cluster.nodes.insert("http://silent:1", Node::Silent);
        cluster.harness.call(Call::Connect);
        cluster.run(10 * MS);
        cluster
    }

    fn node(&self, conn: ConnId) -> Node {
        let origin = self.harness.watch.conns[&conn].origin.as_str();
        self.nodes.get(origin).copied().unwrap_or(Node::Refusing)
    }

    fn run(&mut self, time: u64) {
        for _ in 0..time / (10 * MS) {
            while self.harness.will_open() {
                self.accept();
            }
            for conn in self.harness.watch.conns.keys().copied().collect::<Vec<_>>() {
                for message in self.harness.all_sent(conn) {
                    let body = answer(self.node(conn), message.request);
                    self.harness.reply(conn, message.request_id, body);
                }
            }
            self.harness.advance(10 * MS);
        }
    }

    fn accept(&mut self) {
        let (conn, origin) = self.harness.opened();
        let leadership = match self.node(conn) {
            Node::Leader | Node::Busy => leads_itself(),
            Node::Follower(leader) => leader.map_or(Leadership::LeaderUnknown, led_by),
            Node::Refusing => return self.harness.close(conn, Cause::Unreachable("no".into())),
            Node::Silent => return,
        };
        self.harness.greet_as(conn, leadership);
        self.greetings.push((self.harness.now, origin));
    }
}

fn answer(node: Node, request: ClientRequest) -> ReplyBody {
    match (request, node) {
        (_, Node::Busy) => rejected(RequestRejection::ServerBusy),
        (ClientRequest::CommandRequest(command), Node::Follower(leader)) => {
            let leader = leader.map(|uri| endpoints("n", Some(uri)));
            redirect(&command.execution_reference, leader)
        }
        (ClientRequest::CommandRequest(command), _) => completed(&command.execution_reference),
        (ClientRequest::AttachTransactionRequest(_), Node::Follower(leader)) => {
            transaction_attach_redirect(leader)
        }
        (ClientRequest::AttachTransactionRequest(attach), _) => {
            transaction_attached(transaction(&attach.transaction_id, 0))
        }
        _ => domain_list(&["d"]),
    }
}

// rule: D-2, D-3
#[test]
fn command_finds_the_leader_behind_servers_that_cannot_serve() {
    let dead = Node::Follower(Some("http://dead:1"));
    let silent = Node::Follower(Some("http://silent:1"));
    let misled = Node::Follower(Some(SEEDS[0]));
    for first in [
        LEADERLESS,
        dead,
        silent,
        misled,
        Node::Follower(Some(SEEDS[1])),
    ] {
        for second in [
            LEADERLESS,
            dead,
            silent,
            misled,
            Node::Refusing,
            Node::Silent,
        ] {
            let mut cluster = Cluster::new(&[first, second, Node::Leader]);
            let (call, ..) = cluster.harness.execute(CREATE);
            cluster.run(2900 * MS);
            assert!(cluster.harness.is_waiting(call), "{first:?} {second:?}");
            cluster.run(15 * SEC);
            assert!(!cluster.harness.is_waiting(call), "{first:?} {second:?}");
            cluster.harness.outcome(call);
        }
    }
}

// rule: D-1
#[test]
fn search_does_not_abandon_a_leader_that_is_slow_to_greet() {
    let follower = Node::Follower(Some(SEEDS[2]));
    let mut cluster = Cluster::new(&[follower, follower, Node::Silent]);
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(6 * SEC);
    let mut conns = cluster.harness.watch.conns.iter();
    let (&conn, _) = conns.find(|(_, conn)| conn.origin == SEEDS[2]).unwrap();
    assert!(!cluster.harness.is_reset(conn));
    cluster.nodes.insert(SEEDS[2], Node::Leader);
    cluster.harness.greet_as(conn, leads_itself());
    cluster.run(2 * SEC);
    cluster.harness.outcome(call);
}

#[test]
fn statements_that_need_no_leader_do_not_restart_the_search() {
    let mut cluster = Cluster::new(&[LEADERLESS, Node::Leader]);
    for _ in 0..5 {
        let (call, ..) = cluster.harness.execute(CREATE);
        cluster.run(SEC);
        if cluster.harness.is_waiting(call) {
            cluster.harness.time_out(call);
        }
        cluster.harness.execute("LIST DOMAINS;");
        cluster.run(100 * MS);
    }
    assert_eq!(cluster.greetings.last().unwrap().1, SEEDS[1]);
}

// rule: D-2
#[test]
fn session_stays_on_each_server_and_logs_once() {
    let mut cluster = Cluster::new(&[LEADERLESS; 3]);
    cluster.harness.execute(CREATE);
    cluster.run(20 * SEC);
    assert!(cluster.greetings.len() >= 5);
    for (index, pair) in cluster.greetings.windows(2).enumerate() {
        assert!(pair[1].0 - pair[0].0 >= 3 * SEC);
        assert_eq!(pair[1].1, SEEDS[(index + 1) % 3]);
    }
    let warnings = cluster.harness.warnings();
    assert!(
        matches!(&warnings[..], [only] if only.contains("knows no leader")),
        "{warnings:?}"
    );
}

// rule: D-2
#[test]
fn short_election_causes_no_move_and_no_warning() {
    let mut cluster = Cluster::new(&[LEADERLESS; 3]);
    for _ in 0..3 {
        cluster.nodes.insert(SEEDS[0], LEADERLESS);
        let (call, ..) = cluster.harness.execute(CREATE);
        cluster.run(1900 * MS);
        cluster.nodes.insert(SEEDS[0], Node::Leader);
        cluster.run(5 * SEC);
        cluster.harness.outcome(call);
    }
    assert_eq!(cluster.greetings.len(), 1);
    assert!(cluster.harness.warnings().is_empty());
}

// rule: D-2
#[test]
fn commands_with_short_timeouts_move_on_together() {
    let mut cluster = Cluster::new(&[LEADERLESS, Node::Leader]);
    for _ in 0..3 {
        let (call, ..) = cluster.harness.execute(CREATE);
        cluster.run(900 * MS);
        assert!(cluster.harness.time_out(call).contains("no leader"));
    }
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(900 * MS);
    cluster.harness.outcome(call);
}

// rule: D-2
#[test]
fn elected_server_ends_the_search() {
    let mut cluster = Cluster::new(&[LEADERLESS, Node::Silent]);
    let conn = *cluster.harness.watch.conns.keys().next().unwrap();
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(4 * SEC);
    cluster.nodes.insert(SEEDS[0], Node::Leader);
    cluster.harness.frame(conn, leadership(leads_itself()));
    cluster.run(SEC);
    cluster.harness.outcome(call);
}

// rule: D-1, X-6, X-7
#[test]
fn transaction_and_producer_survive_the_search() {
    let mut cluster = Cluster::new(&[Node::Leader, LEADERLESS, Node::Leader]);
    let conn = *cluster.harness.watch.conns.keys().next().unwrap();
    let (producer, _) = cluster.harness.producer(conn);
    cluster.harness.begin(conn, "t");
    cluster.nodes.insert(SEEDS[0], LEADERLESS);
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(8 * SEC);
    cluster.harness.outcome(call);
    cluster.harness.submit(producer, 1);
    cluster.harness.expect_batch(conn);
}

// rule: D-3
#[test]
fn search_includes_other_nodes_of_the_same_name() {
    for (other, moves) in [("10.0.0.2:1", true), ("[::1]:1", false)] {
        let addresses: [SocketAddr; 2] = ["10.0.0.1:1", other].map(|text| text.parse().unwrap());
        let mut harness = Harness::new(&SEEDS[..1]);
        harness.names.insert("a", Some(addresses.to_vec()));
        let conn = harness.connect();
        let (_, _, reference) = harness.execute(CREATE);
        let (id, _) = harness.expect_command(conn);
        harness.reply(conn, id, redirect(&reference, None));
        harness.advance(3 * SEC);
        let (id, _) = harness.expect_command(conn);
        harness.reply(conn, id, redirect(&reference, None));
        assert_eq!(harness.will_open(), moves);
    }
}

// rule: D-4
#[test]
fn every_queued_command_names_the_missing_leader_until_one_is_found() {
    for (node, text) in [
        (LEADERLESS, "knows no leader"),
        (Node::Follower(Some("http://dead:1")), "http://dead:1"),
        (Node::Follower(Some("http://silent:1")), "http://silent:1"),
    ] {
        for stops in [false, true] {
            let mut cluster = Cluster::new(&[node]);
            let queries = [CREATE, "CREATE SUBSCRIPTION s TO r;"];
            let calls = queries.map(|query| cluster.harness.execute(query).0);
            cluster.run(if stops { 20 * SEC } else { RETRY_TIMEOUT });
            for call in calls.into_iter().rev() {
                let message = match stops {
                    true => cluster.harness.time_out(call),
                    false => cluster.harness.error(call).message,
                };
                assert!(message.contains(text), "{message}");
            }
            assert!(cluster.harness.warnings().len() <= 2);
            cluster.nodes.insert(SEEDS[0], Node::Leader);
            let (call, ..) = cluster.harness.execute(CREATE);
            cluster.run(12 * SEC);
            cluster.harness.outcome(call);
            let (call, ..) = cluster.harness.execute(CREATE);
            assert!(!cluster.harness.time_out(call).contains("leader"));
        }
    }
}

#[test]
fn busy_server_is_logged_once() {
    let mut cluster = Cluster::new(&[Node::Busy]);
    cluster.harness.execute(CREATE);
    cluster.run(2 * SEC);
    assert!(cluster.harness.warnings().is_empty());
    cluster.run(10 * SEC);
    let warnings = cluster.harness.warnings();
    assert!(
        matches!(&warnings[..], [only] if only.contains("busy")),
        "{warnings:?}"
    );
}

#[test]
fn command_is_not_blamed_for_a_search_that_ended_long_ago() {
    let mut cluster = Cluster::new(&[LEADERLESS, Node::Leader]);
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(SEC);
    cluster.harness.time_out(call);
    cluster.run(10 * SEC);
    cluster
        .nodes
        .insert(SEEDS[0], Node::Follower(Some(SEEDS[1])));
    let (call, ..) = cluster.harness.execute(CREATE);
    cluster.run(SEC);
    cluster.harness.outcome(call);
    assert!(cluster.harness.warnings().is_empty());
}
