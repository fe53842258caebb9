//! A minority of nodes that cannot serve, and never recovers, must not stop any command.

use std::time::Duration;

use nervix_engine::{Config, Engine, Origin};

use crate::cluster::{uri, Cluster, FaultRates};
use crate::common::SEC;
use crate::world::{Stats, World};

impl World {
    pub(crate) fn run_with_sick_minority(&mut self) -> Stats {
        let nodes = [3, 5][self.rng.index(2)];
        self.cluster = Cluster::new(nodes);
        self.calm = true;
        self.odds = FaultRates::default();
        self.request_timeout = self.rng.within(3 * SEC, 10 * SEC);
        self.retry_timeout = 120 * SEC;
        self.engine = Engine::new(Config {
            seeds: (0..nodes)
                .map(|node| Origin::parse(&uri(node)).unwrap())
                .collect(),
            domain: Some("d0".into()),
            request_timeout: Duration::from_nanos(self.request_timeout),
            retry_timeout: Duration::from_nanos(self.retry_timeout),
            archive_timeout: Duration::from_nanos(self.archive_timeout),
            seed: self.rng.word(),
        });
        self.connect();
        self.until(self.now + 2 * SEC);
        // Each round starts from what the session has learned about the nodes in the earlier ones.
        for _ in 0..8 {
            self.sicken_minority();
            for _ in 0..3 {
                self.complete_command();
            }
        }
        self.counts.clone()
    }

    /// Heals all nodes, and then breaks the leader, which has the session, and some others.
    fn sicken_minority(&mut self) {
        let nodes = self.cluster.nodes.len();
        let mut healthy: Vec<usize> = (0..nodes).collect();
        let mut sick = vec![healthy.remove(self.cluster.leader.unwrap())];
        while sick.len() < nodes / 2 {
            sick.push(healthy.remove(self.rng.index(healthy.len())));
        }
        for node in &mut self.cluster.nodes {
            (node.up, node.mute, node.hung) = (true, false, false);
        }
        self.cluster.leader = Some(healthy[self.rng.index(healthy.len())]);
        for index in healthy {
            self.cluster.nodes[index].view = self.cluster.leader;
        }
        for &index in &sick {
            let other = sick[self.rng.index(sick.len())];
            let node = &mut self.cluster.nodes[index];
            node.view = None;
            match self.rng.within(0, 5) {
                0 => node.hung = true,
                1 => node.mute = true,
                2 => (node.up, node.hung) = (false, true),
                3 => {}
                // A leader that is dead or cannot serve.
                _ => node.view = Some(other),
            }
            let node = (node.up, node.mute, node.hung, node.view);
            self.note(|| format!("node {index} is (up, mute, hung, view) = {node:?}"));
        }
    }
}
