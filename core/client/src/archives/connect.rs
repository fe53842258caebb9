//! Connects a transfer to its server, trying the addresses as a session does.

use std::net::SocketAddr;
use std::time::Duration;

use nervix_engine::{Candidate, Candidates, Cause, Origin, CONNECT_TIMEOUT};
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout, Instant};

use super::Job;
use crate::stream::{self, ConnectConfig, Link};
use crate::transport;

/// An archive has its own connection, so no reply queues behind a large window.
const WINDOW_BYTES: u32 = 16 << 20;

enum Answer {
    Resolved(Vec<SocketAddr>),
    Connected(Link),
}

/// Returns the first connection on which the server speaks. The others are closed unused.
pub(super) async fn connect(origin: &Origin, job: &Job) -> Result<Link, String> {
    let mut candidates = Candidates::default();
    if let address @ Some(_) = job.address {
        let origin = origin.clone();
        candidates.add(Candidate { origin, address });
    }
    candidates.add(origin.clone().into());
    let limit = CONNECT_TIMEOUT.min(job.reply_timeout);
    let epoch = Instant::now();
    let mut next_conn = 0;
    let mut attempts = JoinSet::new();
    while !candidates.is_exhausted() {
        let now = nervix_engine::Instant::ORIGIN + epoch.elapsed();
        if let Some((conn, candidate)) = candidates.start(now, &mut next_conn) {
            let answer = timeout(limit, attempt(candidate, job.config.clone()));
            attempts.spawn(async move { (conn, answer.await) });
        }
        let next_start = candidates.next_start();
        let due = epoch + Duration::from_nanos(next_start.as_nanos());
        let (conn, answer) = tokio::select! {
            Some(ended) = attempts.join_next() => ended.map_err(|error| error.to_string())?,
            () = sleep_until(due), if next_start > now => continue,
            else => break,
        };
        match answer {
            Ok(Ok(Answer::Connected(link))) => return Ok(link),
            Ok(Ok(Answer::Resolved(addresses))) => candidates.on_resolved(conn, addresses),
            Ok(Err(reason)) => drop(candidates.on_failed(conn, Cause::Unreachable(reason))),
            Err(_) => drop(candidates.on_failed(conn, Cause::no_answer(limit))),
        }
    }
    Err(candidates.describe(None))
}

async fn attempt(candidate: Candidate, config: ConnectConfig) -> Result<Answer, String> {
    let Candidate { origin, address } = candidate;
    match address {
        Some(address) => stream::connect(&origin, address, &config, WINDOW_BYTES)
            .await
            .map(Answer::Connected),
        None => transport::resolve(&origin).await.map(Answer::Resolved),
    }
}
