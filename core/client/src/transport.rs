//! Byte streams to servers.
//!
//! Owns name resolution, the choice among a name's addresses, sockets and the TLS on them. Honours no proxy variable. Knows nothing of HTTP.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use nervix_engine::Origin;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::tls::{self, Authorities, HTTP2, NO_HTTP2};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A socket that writes one buffer at a time. Writing several at once would raise SIGPIPE when the peer is gone, which ends a host
/// that has not thought of it; a single buffer is written without.
struct Socket {
    stream: TcpStream,
    /// Whether the first byte must be the start of HTTP/2 instead of TLS.
    plaintext: bool,
    reads: ReadCounter,
}

/// Counts the successful reads of a socket, as evidence that the server is alive.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadCounter(Arc<AtomicU64>);

impl ReadCounter {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What a server speaks whose first byte cannot begin HTTP/2: that is the length of its settings, and no settings are so long.
fn other_protocol(first: u8) -> Option<&'static str> {
    match first {
        // An alert, or a handshake.
        21 | 22 => Some(
            "the server speaks TLS: check the port, and whether its address begins with https://",
        ),
        b'H' => Some("the server speaks HTTP/1: check that the port is a session port"),
        _ => None,
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if let Some(first) = buffer.filled().get(before) {
            if self.plaintext && self.reads.get() == 0 {
                if let Some(why) = other_protocol(*first) {
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why)));
                }
            }
            self.reads.0.fetch_add(1, Ordering::Relaxed);
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Connects to an origin, over TLS when it is https. The error is one line.
pub(crate) async fn connect(
    origin: &Origin,
    trusted: Option<&Authorities>,
    patience: Duration,
) -> Result<(Box<dyn Stream>, ReadCounter), String> {
    let stream = dial(origin, patience).await?;
    let reads = stream.reads.clone();
    if !origin.secure {
        return Ok((Box::new(stream), reads));
    }
    let checks = tls::checks(trusted).await?;
    // The certificate is held to the name in the address, whichever address the name led to (T-2).
    let name = ServerName::try_from(origin.host.clone())
        .map_err(|_| format!("no certificate can be for the name {:?}", origin.host))?;
    let stream = TlsConnector::from(checks)
        .connect(name, stream)
        .await
        .map_err(|error| tls::describe(&error, trusted))?;
    match stream.get_ref().1.alpn_protocol() {
        Some(HTTP2) => Ok((Box::new(stream), reads)),
        _ => Err(NO_HTTP2.to_owned()),
    }
}

/// The addresses of a name. Each lookup has a thread of its own, so that one without an answer delays no other.
async fn lookup(origin: &Origin) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = (origin.host.clone(), origin.port);
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let (tell, told) = oneshot::channel();
    thread::Builder::new()
        .name("nervix-lookup".to_owned())
        .spawn(move || {
            let found = (host.as_str(), port).to_socket_addrs();
            // Whoever asked may have given up.
            let _ = tell.send(found.map(Iterator::collect));
        })?;
    told.await.map_err(io::Error::other)?
}

/// Opens a socket to the first address of the origin's name that takes it, trying each once, in order.
async fn dial(origin: &Origin, patience: Duration) -> Result<Socket, String> {
    let addresses = lookup(origin)
        .await
        .map_err(|error| format!("the name {:?} could not be resolved: {error}", origin.host))?;
    let Some(share) = u32::try_from(addresses.len())
        .ok()
        .and_then(|count| patience.checked_div(count))
    else {
        return Err(format!("the name {:?} has no address", origin.host));
    };
    let mut failures = Vec::new();
    for address in addresses {
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                // Small frames must not wait for each other. Without it they are slower and still right.
                let _ = stream.set_nodelay(true);
                return Ok(Socket {
                    stream,
                    plaintext: !origin.secure,
                    reads: ReadCounter::default(),
                });
            }
            Ok(Err(error)) => failures.push(format!("{address}: {error}")),
            Err(_) => failures.push(format!("{address}: no answer")),
        }
    }
    Err(format!(
        "connecting failed ({}): check that a node listens there",
        failures.join("; ")
    ))
}
