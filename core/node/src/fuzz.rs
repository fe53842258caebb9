//! Entry points for the targets in `core/fuzz`. They panic when an invariant is violated.

#![allow(clippy::panic)]

use std::sync::Arc;
use std::thread::JoinHandle;

use nervix_wire::types::SessionEndReason;
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::config::{self, Parsed};
use crate::faults::Scope;
use crate::graph::{ClusterStatus, Disposition, Now, World};
pub use crate::plexus::canonical::CANONICAL as STATEMENTS;
use crate::plexus::parse::{expected_at_end, parse_script};
use crate::plexus::split;
use crate::start;
use crate::transport::outbox::Finish;

/// The name of the thread that serves a [`Node`].
pub const THREAD_NAME: &str = "loopback-node";

/// Checks that valid scripts survive printing and reparsing, and that error spans are in range.
pub fn check_parser(text: &str) {
    for (end, _) in text.char_indices() {
        if end > 200 {
            break;
        }
        expected_at_end(
            text.get(..end).unwrap_or_default(),
            nervix_wire::ProtocolVersion::Nxel,
        );
    }
    split::split(text);
    World::served_by_any_node(text);
    match parse_script(text) {
        Ok(script) => {
            for located in script {
                let printed = located.statement.to_string();
                let reparsed = parse_script(&printed)
                    .unwrap_or_else(|error| panic!("{printed:?} does not reparse: {error}"));
                let printed_again: Vec<String> = reparsed
                    .iter()
                    .map(|located| located.statement.to_string())
                    .collect();
                assert_eq!(printed_again, [printed]);
            }
        }
        Err(error) => assert!(
            text.get(error.span.start..error.span.end).is_some(),
            "{text:?}: {error}"
        ),
    }
}

/// A standalone relay to publish to.
pub struct Relay {
    world: World,
}

const DOMAIN: &str = "d";
const RELAY: &str = "r";
const NOW: Now = Now(1_700_000_000_000_000_000);

impl Relay {
    /// Creates a relay from fields in CREATE SCHEMA syntax. Returns `None` if they are invalid.
    pub fn new(fields: &str) -> Option<Self> {
        let mut world = World::new();
        for statement in [
            &format!("CREATE UNPACED DOMAIN {DOMAIN}"),
            &format!("CREATE SCHEMA s ({fields})"),
            &format!("CREATE RELAY {RELAY} SCHEMA s UNBRANCHED"),
        ] {
            let result = world.execute(NOW, &ClusterStatus::default(), Some(DOMAIN), statement);
            if !matches!(result.disposition, Disposition::Completed { .. }) {
                return None;
            }
        }
        world
            .subscribe(DOMAIN, &format!("CREATE SUBSCRIPTION all TO {RELAY}"))
            .ok()?;
        Some(Self { world })
    }

    /// Publishes an Arrow IPC stream and returns its row count.
    pub fn publish(&mut self, stream: &[u8]) -> Result<u64, String> {
        let published = self.world.publish_ipc(NOW, DOMAIN, RELAY, stream)?;
        Ok(published.rows)
    }
}

/// An in-process cluster of three nodes, which serves until dropped.
pub struct Node {
    uri: String,
    cluster: Arc<Cluster>,
    /// Dropping this shuts the cluster down.
    serving: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts the cluster with the given `(domain, statement)` pairs applied.
    pub fn start(statements: &[(&str, &str)]) -> Result<Self, String> {
        let arguments = ["--listen", "127.0.0.1:0", "--nodes", "3"];
        let Parsed::Run(options) = config::parse(arguments.map(str::to_owned), None)? else {
            return Err("the arguments did not produce run options".into());
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(THREAD_NAME)
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let (cluster, _) = runtime.block_on(start(options))?;
        let (serving, end) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let _ = runtime.block_on(end);
        });
        let node = Self {
            uri: cluster.nodes().swap_remove(0).1,
            cluster,
            serving: Some(serving),
            thread: Some(thread),
        };
        for (domain, statement) in statements {
            node.execute(domain, statement)?;
        }
        Ok(node)
    }

    /// Runs a statement without a session. An empty `domain` means none.
    pub fn execute(&self, domain: &str, statement: &str) -> Result<(), String> {
        let domain = Some(domain).filter(|domain| !domain.is_empty());
        let result = self.cluster.run_statement(domain, statement);
        match result.disposition {
            Disposition::Completed { .. } => Ok(()),
            Disposition::Failed => Err(format!("{statement}: {}", result.message)),
        }
    }

    /// Removes a domain, if it exists.
    pub fn remove_domain(&self, domain: &str) {
        self.cluster.remove_domain(domain);
    }

    /// Returns the address to connect to.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    /// Injects the fault that `how` selects.
    pub fn inject_fault(&self, fault_kind: u8) {
        let finish = |last, finish| self.cluster.finish(&Scope::default(), last, &finish);
        match fault_kind % 10 {
            0 | 1 => {
                finish(
                    None,
                    Finish::Close {
                        abort: fault_kind >= 128,
                    },
                );
            }
            2 => {
                finish(None, Finish::Reset(u32::from(fault_kind / 10)));
            }
            3 => {
                finish(None, Finish::GoAway(0));
            }
            4 => {
                let unavailable = Finish::Status {
                    code: 14,
                    message: "no".to_owned(),
                };
                finish(Some(SessionEndReason::ServerShuttingDown), unavailable);
            }
            5 => {
                self.cluster.expire_all();
            }
            6 => self.cluster.set_leader(None),
            _ => self.cluster.set_leader(Some(usize::from(fault_kind) % 3)),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.serving = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
