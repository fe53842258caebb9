//! nervix-loopback: a simulated Nervix cluster for development and tests.
//!
//! It is a library so that the fuzzer of the C interface can run it in process.

#![forbid(unsafe_code)]

mod archive;
mod cluster;
mod config;
mod control;
mod faults;
pub mod fuzz;
mod graph;
mod platform;
mod plexus;
mod server;
mod transport;

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nervix_wire::types::SessionEndReason;
use serde_json::{json, Value};
use tokio::sync::oneshot;

use crate::cluster::{Cluster, Lifetimes};
use crate::config::{Options, Parsed};
use crate::control::Control;
use crate::faults::Scope;
use crate::server::Server;
use crate::transport::outbox::Finish;

/// How long clients get to read their last frame at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Serves until a signal arrives or the parent process ends it.
#[must_use]
pub fn main() -> ExitCode {
    let accounts = std::env::var_os(config::ACCOUNTS_VARIABLE);
    let options = match config::parse(std::env::args().skip(1), accounts.as_deref()) {
        Ok(Parsed::Run(options)) => options,
        Ok(Parsed::Help(help)) => {
            print!("{help}");
            return ExitCode::SUCCESS;
        }
        Err(message) => {
            eprintln!("nervix-loopback: {message}");
            return ExitCode::from(2);
        }
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // Handing a request from one thread to another takes longer than answering it.
        .worker_threads(1)
        .enable_all()
        .build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(serve(options));
            // The thread that blocks on standard input must not keep the process alive.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(format!("cannot start the runtime: {error}")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("nervix-loopback: {message}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(options: Options) -> Result<(), String> {
    let wait_for_signal = platform::signal_waiter()
        .map_err(|error| format!("cannot install signal handlers: {error}"))?;
    let exit_with_parent = options.exit_with_parent;
    let mut end = pin!(async {
        tokio::select! {
            () = run_blocking(wait_for_signal) => {}
            () = run_blocking(end_of_input), if exit_with_parent => {}
            () = platform::parent_exit(), if exit_with_parent => {}
        }
    });
    // `--load` may block forever on a pipe.
    let (cluster, control_url) = tokio::select! {
        // Poll `end` first, so that it records the parent before the node announces itself.
        biased;
        () = &mut end => return Ok(()),
        started = start(options) => started?,
    };
    announce(&cluster, &control_url)?;
    end.await;
    shut_down(&cluster).await;
    Ok(())
}

/// Starts all nodes and the control endpoint. Returns the cluster and the control URL.
async fn start(options: Options) -> Result<(Arc<Cluster>, String), String> {
    let tls = match &options.tls {
        Some((certificate, key)) => Some(transport::tls::acceptor(certificate, key)?),
        None => None,
    };
    let scheme = if tls.is_some() { "https" } else { "http" };
    let mut bound = Vec::new();
    for offset in 0..options.nodes.len() {
        let address = node_address(options.listen, offset)?;
        bound.push(
            server::bind(address)
                .map_err(|error| format!("cannot listen on {address}: {error}"))?,
        );
    }
    let nodes = bound
        .iter()
        .zip(&options.nodes)
        .enumerate()
        .map(|(index, (bound, protocol))| {
            (
                format!("node-{}", index + 1),
                format!("{scheme}://{}", bound.address),
                *protocol,
            )
        })
        .collect();
    let cluster = Arc::new(Cluster::new(
        nodes,
        options.accounts,
        Lifetimes {
            retry_validity_nanos: options.retry_validity_nanos,
            transaction_idle_nanos: options.transaction_idle_nanos,
        },
        options.frozen_time,
    ));
    if let Some(path) = &options.load {
        cluster::load::load(&cluster, path).await?;
    }
    let server = Server::new(cluster.clone(), tls);
    let listener = tokio::net::TcpListener::bind(SocketAddr::new(options.listen.ip(), 0))
        .await
        .map_err(|error| format!("the control endpoint cannot listen: {error}"))?;
    let control_address = listener
        .local_addr()
        .map_err(|error| format!("the control endpoint has no address: {error}"))?;
    let token = control::new_token()?;
    let control = Arc::new(Control {
        token: blake3::hash(token.as_bytes()),
        cluster: cluster.clone(),
        server,
        idle_listeners: bound.into(),
    });
    if !options.hold {
        control.serve_idle_listeners();
    }
    tokio::spawn(control::serve(control, listener));
    tokio::spawn(cluster.clone().drive());
    Ok((cluster, format!("http://{control_address}/{token}")))
}

fn node_address(first: SocketAddr, offset: usize) -> Result<SocketAddr, String> {
    if first.port() == 0 {
        return Ok(first);
    }
    u16::try_from(offset)
        .ok()
        .and_then(|offset| first.port().checked_add(offset))
        .map(|port| SocketAddr::new(first.ip(), port))
        .ok_or_else(|| {
            format!(
                "there is no port for node {} after {}",
                offset + 1,
                first.port()
            )
        })
}

/// Prints the readiness line that the parent process waits for.
fn announce(cluster: &Cluster, control: &str) -> Result<(), String> {
    let nodes: Vec<Value> = cluster
        .nodes()
        .into_iter()
        .map(|(name, uri, _)| json!({ "name": name, "uri": uri }))
        .collect();
    let line = json!({ "nodes": nodes, "leader": cluster.leader(), "control": control });
    let mut output = std::io::stdout().lock();
    writeln!(output, "{line}")
        .and_then(|()| output.flush())
        .map_err(|error| format!("standard output cannot be written: {error}"))
}

/// Awaits a blocking function.
async fn run_blocking(wait: impl FnOnce() + Send + 'static) {
    let (ended, end) = oneshot::channel();
    std::thread::spawn(move || {
        wait();
        let _ = ended.send(());
    });
    let _ = end.await;
}

fn end_of_input() {
    let mut buffer = [0; 256];
    let mut input = std::io::stdin().lock();
    while matches!(input.read(&mut buffer), Ok(read) if read > 0) {}
}

async fn shut_down(cluster: &Cluster) {
    let finish = Finish::Status {
        code: transport::grpc::OK,
        message: String::new(),
    };
    cluster.finish(
        &Scope::default(),
        Some(SessionEndReason::ServerShuttingDown),
        &finish,
    );
    let no_sessions = [faults::metrics::Condition {
        subject: faults::metrics::Subject::Sessions,
        count: 0,
        exactly: true,
    }];
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, cluster.counts.wait(&no_sessions)).await;
}
