//! The cluster that the `abi` target in `core/fuzz` connects to.

use std::sync::Arc;
use std::thread::JoinHandle;

use nervix_wire::types::SessionEndReason;
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::config::{self, Parsed};
use crate::faults::Scope;
use crate::graph::Disposition;
use crate::start;
use crate::transport::outbox::Finish;

/// The name of the thread that serves a [`Node`].
pub const THREAD_NAME: &str = "loopback-node";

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

    /// Injects the fault that `fault_kind` selects.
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
