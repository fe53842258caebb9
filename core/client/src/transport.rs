//! Name resolution, TCP and TLS. Proxy environment variables are ignored.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;

use nervix_engine::Origin;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::tls::{self, CaFile, HTTP2, NO_HTTP2};

/// Adds a warning to the session's log.
pub(crate) type Warn = Arc<dyn Fn(String) + Send + Sync>;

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

/// Connects to one address of an origin, over TLS when it is https. The error is one line.
pub(crate) async fn connect(
    origin: &Origin,
    address: SocketAddr,
    ca_file: Option<&CaFile>,
    warn: &Warn,
) -> Result<(Box<dyn Stream>, ReadCounter), String> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|error| match error.kind() {
            io::ErrorKind::ConnectionRefused => format!("{error}; check that a node listens there"),
            _ => error.to_string(),
        })?;
    // Best effort: Nagle's algorithm only adds latency.
    let _ = stream.set_nodelay(true);
    let stream = Socket {
        stream,
        plaintext: !origin.secure,
        reads: ReadCounter::default(),
    };
    let reads = stream.reads.clone();
    if !origin.secure {
        return Ok((Box::new(stream), reads));
    }
    let client_config = match ca_file {
        Some(ca_file) => ca_file.reload(warn).await,
        None => tls::system_config().await?,
    };
    // Verify the certificate against the host name, not the resolved address (T-2).
    let name = ServerName::try_from(origin.host.clone())
        .map_err(|_| format!("invalid TLS server name {:?}", origin.host))?;
    let stream = TlsConnector::from(client_config)
        .connect(name, stream)
        .await
        .map_err(|error| tls::describe(&error, ca_file))?;
    match stream.get_ref().1.alpn_protocol() {
        Some(HTTP2) => Ok((Box::new(stream), reads)),
        _ => Err(NO_HTTP2.to_owned()),
    }
}

/// Returns the addresses of an origin, in the system's order of preference.
pub(crate) async fn resolve(origin: &Origin) -> Result<Vec<SocketAddr>, String> {
    let name = (origin.host.clone(), origin.port);
    let found = look_up(move || name.to_socket_addrs().map(Iterator::collect)).await;
    found
        .and_then(|addresses| addresses)
        .map_err(|error| format!("the name {:?} could not be resolved: {error}", origin.host))
}

/// Runs a blocking lookup on a thread of its own, so that one that stalls delays no other.
pub(crate) async fn look_up<T: Send + 'static>(
    lookup: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("nervix-lookup".to_owned())
        .spawn(move || {
            // The caller may have timed out.
            let _ = sender.send(lookup());
        })?;
    receiver.await.map_err(io::Error::other)
}
