//! HTTP/2 keepalive, which detects a connection that died without being closed (T-8).

use std::future::{pending, poll_fn, Future};
use std::pin::{pin, Pin};
use std::task::Poll;
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::{sleep, timeout};

use crate::coalescing::Coalescing;
use crate::framing::Message;
use crate::stream::describe_error;
use crate::transport::ReadCounter;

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
pub(crate) type ConnectionFuture = Pin<Box<dyn Future<Output = String> + Send>>;

impl Keepalive {
    pub(crate) fn supervise(
        self,
        mut connection: h2::client::Connection<Coalescing, Message>,
        stream: Coalescing,
        reads: ReadCounter,
    ) -> ConnectionFuture {
        let pings = connection.ping_pong();
        let mut ping_timeout = Box::pin(async move {
            if self.wait_for_ping_timeout(pings, reads).await.is_none() {
                pending::<()>().await;
            }
            format!("no reply to a keepalive ping within {:?}", self.timeout)
        });
        let mut reason = Poll::Pending;
        // The closure keeps the connection after a timeout. Dropping it would fail its stream with
        // "broken pipe", which would be reported instead.
        Box::pin(poll_fn(move |cx| {
            if reason.is_pending() {
                // Read first, so that a process that was suspended sees the pong before the timer.
                reason = match stream.coalesce(cx, |cx| Pin::new(&mut connection).poll(cx)) {
                    Poll::Ready(Ok(Ok(()))) => Poll::Ready("the connection was closed".to_owned()),
                    Poll::Ready(Ok(Err(error))) => Poll::Ready(describe_error(&error)),
                    Poll::Ready(Err(error)) => Poll::Ready(error.to_string()),
                    Poll::Pending => ping_timeout.as_mut().poll(cx),
                };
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
