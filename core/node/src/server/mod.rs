//! Listeners, HTTP/2 connections, and call admission by path, credentials and content type.

pub(crate) mod archive_calls;
pub(crate) mod exchange;

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::{Method, Request, Response, StatusCode};
use nervix_wire::Dialect;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsAcceptor;

use crate::cluster::Cluster;
use crate::faults::CallFailure;
use crate::transport::connection::{ConnectionCommand, ConnectionControl, Socket};
use crate::transport::grpc::{self, Responder, Status};
use crate::transport::limits;

/// Who makes a call, on which node, and in which dialect.
pub(crate) struct Caller {
    pub node: usize,
    pub user: String,
    pub dialect: nervix_wire::Dialect,
}

const SERVICE: &str = "/nervix.session.Session/";
pub(crate) const EXCHANGE: &str = "Exchange";
/// A server's HTTP/2 window, for each stream and for the connection.
const WINDOW_BYTES: u32 = 1024 * 1024;
/// A server's maximum HTTP/2 frame size.
const MAX_HTTP_FRAME_BYTES: u32 = 16 * 1024;
const MAX_STREAMS: u32 = 256;
/// The h2 send buffer per stream. It is small so that backpressure applies quickly.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
const MAX_HEADERS: u32 = 64 * 1024;
const BACKLOG: u32 = 1024;
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// How many times a connection is polled to flush it before it is cut.
const FLUSH_POLLS: usize = 32;

/// How a node's port handles connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenMode {
    /// Connections are served.
    Serve,
    /// Connections are accepted and closed at once.
    Refuse,
    /// Connections are accepted but never answered.
    Stall,
    /// The port is reserved but not listening.
    Stopped,
}

type ListenModeChange = (ListenMode, oneshot::Sender<io::Result<()>>);

/// Open connections and their nodes, by connection id.
#[derive(Default)]
struct Connections {
    last: u64,
    open: HashMap<u64, (usize, ConnectionControl)>,
}

/// The listeners of all nodes.
pub(crate) struct Server {
    cluster: Arc<Cluster>,
    connections: Mutex<Connections>,
    ports: Mutex<Vec<mpsc::UnboundedSender<ListenModeChange>>>,
    tls: Option<TlsAcceptor>,
}

/// A bound port that is not served yet.
pub(crate) struct BoundPort {
    listener: TcpListener,
    pub address: SocketAddr,
}

pub(crate) fn bind(address: SocketAddr) -> io::Result<BoundPort> {
    let listener = reserve(address)?.listen(BACKLOG)?;
    let address = listener.local_addr()?;
    Ok(BoundPort { listener, address })
}

fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// A node's port, either listening or only reserved.
struct Port {
    address: SocketAddr,
    listener: Option<TcpListener>,
    reserved: Option<TcpSocket>,
}

impl Port {
    fn change(&mut self, listening: ListenMode) -> io::Result<()> {
        if listening == ListenMode::Stopped {
            drop(self.listener.take());
            self.reserved = Some(reserve(self.address)?);
        } else if self.listener.is_none() {
            let socket = match self.reserved.take() {
                Some(socket) => socket,
                None => reserve(self.address)?,
            };
            self.listener = Some(socket.listen(BACKLOG)?);
        }
        Ok(())
    }
}

impl Server {
    pub(crate) fn new(cluster: Arc<Cluster>, tls: Option<TlsAcceptor>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            connections: Mutex::new(Connections::default()),
            ports: Mutex::new(Vec::new()),
            tls,
        })
    }

    /// Serves the next node on this port.
    pub(crate) fn serve(self: &Arc<Self>, bound: BoundPort) {
        let (commands, received) = mpsc::unbounded_channel();
        let node = {
            let mut ports = self.ports.lock();
            ports.push(commands);
            ports.len() - 1
        };
        tokio::spawn(self.clone().listen(node, bound, received));
    }

    /// Changes a port's mode and waits for it to take effect.
    pub(crate) async fn set_listening(&self, node: usize, listening: ListenMode) -> io::Result<()> {
        let Some(port) = self.ports.lock().get(node).cloned() else {
            return Err(io::Error::other("there is no such node"));
        };
        let (done, applied) = oneshot::channel();
        let listener_error = |_| io::Error::other("the node's listener is gone");
        port.send((listening, done))
            .map_err(|_| listener_error(()))?;
        applied.await.map_err(|_| listener_error(()))?
    }

    /// Closes all connections of a node and waits for them to end.
    pub(crate) async fn close_connections(&self, node: usize) {
        let connections: Vec<ConnectionControl> = self
            .connections
            .lock()
            .open
            .values()
            .filter(|(owner, _)| *owner == node)
            .map(|(_, connection)| connection.clone())
            .collect();
        for connection in connections {
            connection.close(false).await;
        }
    }

    /// Stalls or resumes the existing connections of one node, or of all. New ones are unaffected.
    pub(crate) fn silence(&self, node: Option<usize>, silent: bool) -> usize {
        let connections = self.connections.lock();
        let mut count = 0;
        for (owner, connection) in connections.open.values() {
            if node.is_none_or(|target| target == *owner) {
                connection.set_silent(silent);
                count += 1;
            }
        }
        count
    }

    async fn listen(
        self: Arc<Self>,
        node: usize,
        bound: BoundPort,
        mut changes: mpsc::UnboundedReceiver<ListenModeChange>,
    ) {
        let mut port = Port {
            address: bound.address,
            listener: Some(bound.listener),
            reserved: None,
        };
        let mut listening = ListenMode::Serve;
        let mut stalled = Vec::new();
        loop {
            let accepted = tokio::select! {
                biased;
                change = changes.recv() => match change {
                    None => return,
                    Some((next, done)) => {
                        listening = next;
                        stalled.clear();
                        let _ = done.send(port.change(listening));
                        continue;
                    }
                },
                accepted = accept(port.listener.as_ref()) => accepted,
            };
            let Ok((stream, _)) = accepted else {
                // Probably out of file descriptors; wait for one to close.
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match listening {
                ListenMode::Serve => {
                    tokio::spawn(self.clone().connection(node, stream));
                }
                ListenMode::Stall => stalled.push(stream),
                ListenMode::Refuse | ListenMode::Stopped => {
                    self.cluster.counts.connection_refused()
                }
            }
        }
    }

    async fn connection(self: Arc<Self>, node: usize, stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        let (commands, received) = mpsc::unbounded_channel();
        let control = ConnectionControl {
            commands,
            silence: Arc::default(),
        };
        let id = {
            let mut connections = self.connections.lock();
            connections.last += 1;
            let id = connections.last;
            connections.open.insert(id, (node, control.clone()));
            id
        };
        self.cluster.counts.connection_opened();
        self.drive(node, stream, control, received).await;
        self.connections.lock().open.remove(&id);
        self.cluster.counts.connection_closed();
    }

    async fn drive(
        &self,
        node: usize,
        stream: TcpStream,
        control: ConnectionControl,
        mut commands: mpsc::UnboundedReceiver<ConnectionCommand>,
    ) {
        let abort_on_close = Arc::new(AtomicBool::new(false));
        let stream = Socket {
            stream,
            abort_on_close: abort_on_close.clone(),
            silence: control.silence.clone(),
        };
        let Some(tls) = &self.tls else {
            return self
                .serve_http2(node, stream, abort_on_close, control, commands)
                .await;
        };
        let secured = tokio::select! {
            secured = tls.accept(stream) => secured,
            Some(_) = commands.recv() => return,
        };
        if let Ok(stream) = secured {
            self.serve_http2(node, stream, abort_on_close, control, commands)
                .await;
        }
    }

    /// Serves HTTP/2 until the connection ends.
    async fn serve_http2<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        node: usize,
        stream: T,
        abort_on_close: Arc<AtomicBool>,
        control: ConnectionControl,
        mut commands: mpsc::UnboundedReceiver<ConnectionCommand>,
    ) {
        let mut builder = h2::server::Builder::new();
        builder
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(MAX_HTTP_FRAME_BYTES)
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEADERS)
            .max_send_buffer_size(SEND_BUFFER_BYTES);
        let handshake = tokio::select! {
            handshake = builder.handshake::<_, Bytes>(stream) => handshake,
            // There is nothing to flush yet.
            Some(_) = commands.recv() => return,
        };
        let Ok(mut connection) = handshake else {
            return;
        };
        loop {
            let command = tokio::select! {
                biased;
                Some(command) = commands.recv() => command,
                accepted = connection.accept() => match accepted {
                    Some(Ok((request, respond))) => {
                        self.call(node, request, respond, &control);
                        continue;
                    }
                    Some(Err(_)) | None => return,
                },
            };
            for (request, respond) in flush(&mut connection).await {
                self.call(node, request, respond, &control);
            }
            match command {
                ConnectionCommand::Flush(done) => {
                    let _ = done.send(());
                }
                ConnectionCommand::GoAway(code) => connection.abrupt_shutdown(Reason::from(code)),
                ConnectionCommand::Close { abort } => {
                    abort_on_close.store(abort, Ordering::Relaxed);
                    return;
                }
            }
        }
    }

    fn call(
        &self,
        node: usize,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
        control: &ConnectionControl,
    ) {
        let response = match self.admit(node, &request) {
            Ok((method, user)) => match self.begin(node, method, &request) {
                Ok((dialect, response)) => {
                    let (cluster, control) = (self.cluster.clone(), control.clone());
                    let caller = Caller {
                        node,
                        user,
                        dialect,
                    };
                    let body = request.into_body();
                    if method != EXCHANGE {
                        let call = Responder::Waiting(respond, response);
                        tokio::spawn(archive_calls::serve(
                            cluster, method, caller, body, call, control,
                        ));
                    } else if let Ok(stream) = respond.send_response(response, false) {
                        let call = Responder::Begun(stream);
                        tokio::spawn(exchange::serve(cluster, caller, body, call, control));
                    }
                    return;
                }
                Err(refusal) => refusal,
            },
            Err(Refusal::NotGrpc(status)) => grpc::not_grpc_response(status),
            Err(Refusal::Status(status)) => status.response(),
        };
        // The client may already have reset the call.
        let _ = respond.send_response(response, true);
    }

    /// Returns the call's dialect and response headers, or a refusal of the offered limits.
    fn begin(
        &self,
        node: usize,
        method: &'static str,
        request: &Request<RecvStream>,
    ) -> Result<(Dialect, Response<()>), Response<()>> {
        let dialect = self.cluster.dialect(node);
        let damage = self.cluster.faults.limits_defect(node, method);
        if matches!(method, archive_calls::UPLOAD | archive_calls::RESTORE) {
            if let Some(refusal) = limits::refuse_offer(request.headers(), &dialect, damage) {
                self.cluster.counts.count_call("LimitsRefused");
                return Err(refusal);
            }
        }
        let mut response = grpc::ok_response();
        limits::announce(response.headers_mut(), &dialect, damage);
        Ok((dialect, response))
    }

    /// Validates a call and returns its method and user.
    fn admit(
        &self,
        node: usize,
        request: &Request<RecvStream>,
    ) -> Result<(&'static str, String), Refusal> {
        let header = |name: &str| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        if request.method() != Method::POST {
            return Err(Refusal::NotGrpc(StatusCode::METHOD_NOT_ALLOWED));
        }
        if !header("content-type").is_some_and(|kind| kind.starts_with("application/grpc")) {
            return Err(Refusal::NotGrpc(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let method_name = request.uri().path().strip_prefix(SERVICE);
        let mut methods = std::iter::once(EXCHANGE).chain(archive_calls::KINDS);
        let Some(method) = methods.find(|method| method_name == Some(*method)) else {
            return Err(Refusal::Status(Status::new(
                grpc::UNIMPLEMENTED,
                format!("this node does not serve {}", request.uri().path()),
            )));
        };
        let failure = self.cluster.faults.call_failure(node);
        if failure == Some(CallFailure::Unavailable) {
            self.cluster.counts.call_unavailable();
            return Err(Refusal::Status(Status::new(
                grpc::UNAVAILABLE,
                "credentials cannot be verified now",
            )));
        }
        match self
            .cluster
            .authenticate(header("authorization").and_then(parse_basic_auth))
        {
            Some(user) if failure.is_none() => Ok((method, user)),
            _ => {
                self.cluster.counts.call_unauthenticated();
                Err(Refusal::Status(Status::new(
                    grpc::UNAUTHENTICATED,
                    "the credentials are missing or wrong",
                )))
            }
        }
    }
}

enum Refusal {
    NotGrpc(StatusCode),
    Status(Status),
}

async fn accept(listener: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

/// Flushes a connection and returns the calls that arrived meanwhile.
async fn flush<T: AsyncRead + AsyncWrite + Unpin>(
    connection: &mut Connection<T, Bytes>,
) -> Vec<(Request<RecvStream>, SendResponse<Bytes>)> {
    let mut calls = Vec::new();
    for _ in 0..FLUSH_POLLS {
        let is_closed = poll_fn(|context| {
            Poll::Ready(match connection.poll_accept(context) {
                Poll::Ready(Some(Ok(call))) => {
                    calls.push(call);
                    false
                }
                Poll::Ready(_) => true,
                Poll::Pending => false,
            })
        })
        .await;
        if is_closed {
            break;
        }
        tokio::task::yield_now().await;
    }
    calls
}

/// Parses a Basic authorization header into user and password.
fn parse_basic_auth(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = base64::engine::general_purpose::STANDARD
        .decode(encoded.trim())
        .ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: T-4
    #[test]
    fn parses_basic_credentials() {
        let read = |header: &str| parse_basic_auth(header);
        assert_eq!(
            read("Basic ZGVmYXVsdDpzOmVjcmV0"),
            Some(("default".to_owned(), "s:ecret".to_owned()))
        );
        assert_eq!(read("basic Og=="), Some((String::new(), String::new())));
        for invalid_header in [
            "Bearer ZGVmYXVsdDpz",
            "Basic",
            "Basic !!!",
            "Basic ZGVmYXVsdA==",
        ] {
            assert_eq!(read(invalid_header), None, "{invalid_header}");
        }
    }
}
