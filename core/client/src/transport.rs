//! Name resolution, TCP and TLS. Proxy environment variables are ignored.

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

use crate::tls::{self, CaCertificates, HTTP2, NO_HTTP2};

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A socket without vectored writes. Unlike `send`, `writev` raises SIGPIPE on a closed connection,
/// which kills a host that does not handle the signal.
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

/// Recognizes another protocol by its first byte. In HTTP/2 this is the high byte of the SETTINGS
/// length, which is never this large.
fn detect_other_protocol(first: u8) -> Option<&'static str> {
    match first {
        // A TLS alert or handshake record.
        21 | 22 => Some("the server speaks TLS: check the port, or use https://"),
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
                if let Some(reason) = detect_other_protocol(*first) {
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, reason)));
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
    ca_certificates: Option<&CaCertificates>,
    connect_timeout: Duration,
) -> Result<(Box<dyn Stream>, ReadCounter), String> {
    let stream = dial(origin, connect_timeout).await?;
    let reads = stream.reads.clone();
    if !origin.secure {
        return Ok((Box::new(stream), reads));
    }
    let client_config = tls::client_config(ca_certificates).await?;
    // Verify the certificate against the host name, not the resolved address (T-2).
    let name = ServerName::try_from(origin.host.clone())
        .map_err(|_| format!("invalid TLS server name {:?}", origin.host))?;
    let stream = TlsConnector::from(client_config)
        .connect(name, stream)
        .await
        .map_err(|error| tls::describe(&error, ca_certificates))?;
    match stream.get_ref().1.alpn_protocol() {
        Some(HTTP2) => Ok((Box::new(stream), reads)),
        _ => Err(NO_HTTP2.to_owned()),
    }
}

/// Resolves a name on a dedicated thread, so that a stalled lookup delays no other.
async fn lookup(origin: &Origin) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = (origin.host.clone(), origin.port);
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("nervix-lookup".to_owned())
        .spawn(move || {
            let addresses = (host.as_str(), port).to_socket_addrs();
            // The caller may have timed out.
            let _ = sender.send(addresses.map(Iterator::collect));
        })?;
    receiver.await.map_err(io::Error::other)?
}

/// Tries each resolved address in order, dividing the timeout equally among them.
async fn dial(origin: &Origin, connect_timeout: Duration) -> Result<Socket, String> {
    let addresses = lookup(origin)
        .await
        .map_err(|error| format!("the name {:?} could not be resolved: {error}", origin.host))?;
    let Some(share) = u32::try_from(addresses.len())
        .ok()
        .and_then(|count| connect_timeout.checked_div(count))
    else {
        return Err(format!("the name {:?} has no address", origin.host));
    };
    let mut failures = Vec::new();
    for address in addresses {
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                // Best effort: Nagle's algorithm only adds latency.
                let _ = stream.set_nodelay(true);
                return Ok(Socket {
                    stream,
                    plaintext: !origin.secure,
                    reads: ReadCounter::default(),
                });
            }
            Ok(Err(error)) => failures.push(error.to_string()),
            Err(_) => failures.push("no answer".to_owned()),
        }
    }
    failures.dedup();
    Err(format!(
        "{}; check that a node listens there",
        failures.join("; ")
    ))
}
