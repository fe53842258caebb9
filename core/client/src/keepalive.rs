//! HTTP/2 keepalive, which detects a connection that died without being closed (T-8).

use std::future::{poll_fn, Future};
use std::pin::{pin, Pin};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{sleep, timeout};

use crate::framing::Message;
use crate::transport::{ReadCounter, Stream};

/// When to ping the server, and how long to wait for a sign of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    pub interval: Duration,
    pub timeout: Duration,
}

impl Default for Keepalive {
    /// The values that Nervix's servers and its own client use.
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(30),
            timeout: Duration::from_secs(20),
        }
    }
}

/// Drives an HTTP/2 connection and yields the reason why it ended, on every poll from then on.
pub(crate) type Connection = Pin<Box<dyn Future<Output = String> + Send>>;

impl Keepalive {
    pub(crate) fn supervise(
        self,
        mut connection: h2::client::Connection<Box<dyn Stream>, Message>,
        reads: ReadCounter,
    ) -> Connection {
        let pings = connection.ping_pong();
        let mut running = Box::pin(async move {
            tokio::select! {
                // Read first, so that a process that was suspended sees the pong before the timer.
                biased;
                result = connection => match result {
                    Ok(()) => "the connection was closed".to_owned(),
                    Err(error) => crate::stream::describe_error(&error),
                },
                Some(()) = self.wait_for_ping_timeout(pings, reads) => {
                    format!("no reply to a keepalive ping within {:?}", self.timeout)
                }
            }
        });
        let mut reason = std::task::Poll::Pending;
        Box::pin(poll_fn(move |cx| {
            if reason.is_pending() {
                reason = running.as_mut().poll(cx);
            }
            reason.clone()
        }))
    }

    /// Returns `Some` once a ping times out, or `None` if the connection fails by itself.
    async fn wait_for_ping_timeout(
        self,
        pings: Option<PingPong>,
        reads: ReadCounter,
    ) -> Option<()> {
        let mut pings = pings?;
        loop {
            sleep(self.interval).await;
            let mut pong = pin!(pings.ping(Ping::opaque()));
            loop {
                let before = reads.get();
                match timeout(self.timeout, &mut pong).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(_)) => return None,
                    // On a slow link the pong queues behind data, which proves liveness too.
                    Err(_) if reads.get() != before => {}
                    Err(_) => return Some(()),
                }
            }
        }
    }
}
