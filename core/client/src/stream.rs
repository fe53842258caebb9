//! The HTTP/2 connection of one exchange (T-1, T-4, T-6).
//!
//! The request stream is always reset and never half-closed, because a clean end would revert the
//! session's open transaction.

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::net::SocketAddr;
use std::pin::{pin, Pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use nervix_engine::{single_line, Cause, Origin};
use nervix_wire::{Dialect, Frame, Limits, Outgoing, ProtocolVersion};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::coalescing::Coalescing;
use crate::framing::{Assembler, Message};
use crate::keepalive::{ConnectionFuture, Keepalive};
use crate::tls::CaFile;
use crate::transport::{self, Warn};

const EXCHANGE: &str = "/nervix.session.Session/Exchange";

/// Trades latency for throughput. A reply can queue behind a full window, which takes a few
/// milliseconds to read, and a 50 ms round trip limits the stream to 40 MiB/s.
const EXCHANGE_WINDOW_BYTES: u32 = 2 << 20;
/// The most that batches are let ahead of the socket. A later request queues behind them.
const SEND_BUFFER_BYTES: usize = 256 << 10;
/// Bounds the time for which one read holds the engine.
const MAX_FRAMES_PER_READ: usize = 256;
const MAX_FRAME_BYTES: u32 = 256 << 10;
const MAX_HEADER_BYTES: u32 = 64 << 10;

/// How long to wait for RST_STREAM to be flushed before closing the socket.
const RESET_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Longer status messages are truncated.
const MAX_MESSAGE_CHARS: usize = 1024;

/// An instruction from the engine to an exchange's task.
#[derive(Debug)]
pub(crate) enum StreamCommand {
    Send(Outgoing),
    Reset,
}

/// Connection settings shared by a session's exchanges.
#[derive(Clone)]
pub(crate) struct ConnectConfig {
    pub(crate) authorization: Option<HeaderValue>,
    /// CA certificates that replace the system's.
    pub(crate) ca_file: Option<Arc<CaFile>>,
    pub(crate) keepalive: Keepalive,
    pub(crate) warn: Warn,
}

pub(crate) type Commands = UnboundedReceiver<StreamCommand>;

/// Runs an exchange. `on_progress` receives the frames of each read, and the limit for
/// `Input::Writable`. `end` receives the cause, or `None` if the engine reset the exchange or
/// dropped its channel.
pub(crate) async fn run(
    origin: Origin,
    address: SocketAddr,
    connect_config: ConnectConfig,
    mut commands: Commands,
    on_progress: impl FnMut(Vec<Frame>, u64) + Send,
    end: impl FnOnce(Option<Cause>) + Send,
) {
    let mut queued = VecDeque::new();
    let opened = {
        let mut opening = pin!(async {
            let link = connect(&origin, address, &connect_config, EXCHANGE_WINDOW_BYTES).await?;
            link.call(&origin, &connect_config, EXCHANGE, None).await
        });
        // While connecting, buffer outgoing frames and honour a reset immediately.
        poll_fn(|cx| loop {
            match commands.poll_recv(cx) {
                Poll::Ready(Some(StreamCommand::Send(frame))) => queued.push_back(frame),
                Poll::Ready(Some(StreamCommand::Reset) | None) => return Poll::Ready(None),
                Poll::Pending => return opening.as_mut().poll(cx).map(Some),
            }
        })
        .await
    };
    let mut exchange = match opened {
        Some(Ok(opened)) => ExchangeTask {
            connection: opened.connection,
            sending: opened.sending,
            reader: ResponseReader::new(opened.response, None),
            _requests: opened.requests,
            commands,
            on_progress,
            sent_bytes: 0,
            reported_limit: 0,
        },
        Some(Err(reason)) => return end(Some(Cause::Unreachable(reason))),
        None => return end(None),
    };
    for frame in queued {
        exchange.send(frame);
    }
    end(poll_fn(|cx| exchange.poll(cx)).await);
    exchange.close().await;
}

/// A started gRPC call and its dedicated connection.
pub(crate) struct OpenCall {
    pub(crate) connection: ConnectionFuture,
    pub(crate) sending: SendStream<Message>,
    pub(crate) response: ResponseFuture,
    /// Keeps the connection open.
    pub(crate) requests: SendRequest<Message>,
}

/// An HTTP/2 connection on which the server has spoken, and no call has started.
pub(crate) struct Link {
    connection: ConnectionFuture,
    requests: SendRequest<Message>,
}

fn handshake_error(error: h2::Error) -> String {
    format!("HTTP/2 failed: {}", describe_error(&error))
}

/// Connects to one address of an origin.
pub(crate) async fn connect(
    origin: &Origin,
    address: SocketAddr,
    config: &ConnectConfig,
    window_bytes: u32,
) -> Result<Link, String> {
    let ca_file = config.ca_file.as_deref();
    let (stream, reads) = transport::connect(origin, address, ca_file, &config.warn).await?;
    let stream = Coalescing::new(stream);
    let (requests, mut connection) = h2::client::Builder::new()
        .initial_window_size(window_bytes)
        // The connection has a single stream, whose window must be the effective limit.
        .initial_connection_window_size(window_bytes.saturating_mul(2))
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES)
        .enable_push(false)
        .handshake::<_, Message>(stream.clone())
        .await
        .map_err(handshake_error)?;
    // Wait for the server's first bytes, to avoid sending credentials to a different protocol.
    poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
        Poll::Ready(ended) => {
            let reason = ended
                .err()
                .map_or("the connection was closed".to_owned(), |error| {
                    describe_error(&error)
                });
            Poll::Ready(Err(format!(
                "{reason}: check that the port is a Nervix session port"
            )))
        }
        Poll::Pending if reads.get() > 0 => Poll::Ready(Ok(())),
        Poll::Pending => Poll::Pending,
    })
    .await?;
    Ok(Link {
        connection: config.keepalive.supervise(connection, stream, reads),
        requests,
    })
}

impl Link {
    /// Starts the call at `path`. `offered` echoes the server's announced limits (F-10).
    pub(crate) async fn call(
        self,
        origin: &Origin,
        config: &ConnectConfig,
        path: &str,
        offered: Option<&Limits>,
    ) -> Result<OpenCall, String> {
        let mut requests = self.requests.ready().await.map_err(handshake_error)?;
        let request = request(origin, path, config.authorization.clone(), offered)?;
        let (response, sending) = requests
            .send_request(request, false)
            .map_err(handshake_error)?;
        Ok(OpenCall {
            connection: self.connection,
            sending,
            response,
            requests,
        })
    }
}

fn request(
    origin: &Origin,
    path: &str,
    authorization: Option<HeaderValue>,
    offered: Option<&Limits>,
) -> Result<Request<()>, String> {
    let scheme = if origin.secure { "https" } else { "http" };
    let uri = format!("{scheme}://{}{path}", origin.authority());
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(uri)
        .header(http::header::TE, "trailers")
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .header(
            http::header::USER_AGENT,
            concat!("nervix-ffi/", env!("CARGO_PKG_VERSION")),
        )
        .body(())
        .map_err(|error| format!("cannot build a request for {origin}: {error}"))?;
    if let Some(authorization) = authorization {
        request
            .headers_mut()
            .insert(http::header::AUTHORIZATION, authorization);
    }
    let offered = offered.map(|limits| Limits::KEYS.into_iter().zip(limits.values()));
    for (key, value) in offered.into_iter().flatten() {
        request
            .headers_mut()
            .insert(HeaderName::from_static(key), HeaderValue::from(value));
    }
    Ok(request)
}

struct ExchangeTask<F> {
    connection: ConnectionFuture,
    sending: SendStream<Message>,
    reader: ResponseReader,
    _requests: SendRequest<Message>,
    commands: Commands,
    on_progress: F,
    /// The total size of the frames that were passed to `sending`.
    sent_bytes: u64,
    reported_limit: u64,
}

/// Reads the response side of a call.
pub(crate) struct ResponseReader {
    receiving: Receiving,
    assembler: Assembler,
    /// The limits in the request, which the server must echo.
    offered: Option<Limits>,
    /// The limits in the response.
    announced: Option<Limits>,
    dialect: Option<Dialect>,
}

/// How a call ended.
#[derive(Debug)]
pub(crate) enum CallEnd {
    Closed(Cause),
    /// The server refused the call without effect, because it offered other limits than these.
    LimitsChanged(Limits),
}

impl CallEnd {
    /// Returns the cause, for a call that offered no limits.
    pub(crate) fn into_cause(self) -> Cause {
        match self {
            Self::Closed(cause) => cause,
            Self::LimitsChanged(_) => Cause::Status {
                code: FAILED_PRECONDITION,
                message: "the server's limits changed".to_owned(),
            },
        }
    }
}

impl From<Cause> for CallEnd {
    fn from(cause: Cause) -> Self {
        Self::Closed(cause)
    }
}

enum Receiving {
    Headers(ResponseFuture),
    Messages(RecvStream),
}

impl<F: FnMut(Vec<Frame>, u64)> ExchangeTask<F> {
    fn send(&mut self, frame: Outgoing) {
        self.sent_bytes = self.sent_bytes.saturating_add(frame.size());
        if let Some(message) = Message::new(frame) {
            // This fails only on a closed stream, which the read side reports.
            let _ = self.sending.send_data(message, false);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Cause>> {
        loop {
            loop {
                match self.commands.poll_recv(cx) {
                    Poll::Ready(Some(StreamCommand::Send(frame))) => self.send(frame),
                    Poll::Ready(Some(StreamCommand::Reset) | None) => return Poll::Ready(None),
                    Poll::Pending => break,
                }
            }
            // Driving the connection in this task costs only one wakeup per message.
            let closed = match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(reason) => Some(reason),
                Poll::Pending => None,
            };
            let mut progress = false;
            let mut frames = Vec::new();
            let end = loop {
                let read = self.reader.poll(cx, |frame| {
                    frames.push(frame);
                    if frames.len() == MAX_FRAMES_PER_READ {
                        (self.on_progress)(std::mem::take(&mut frames), self.reported_limit);
                    }
                });
                match read {
                    Poll::Ready(Ok(())) => progress = true,
                    Poll::Ready(Err(end)) => break Some(end),
                    Poll::Pending => break None,
                }
            };
            progress |= self.report(frames);
            if let Some(end) = end {
                return Poll::Ready(Some(end.into_cause()));
            }
            match closed {
                Some(reason) => return Poll::Ready(Some(Cause::Lost(reason))),
                // Poll again to flush replies and window updates before yielding.
                None if progress => {}
                None => return Poll::Pending,
            }
        }
    }

    /// Reports frames, and room in the window if the engine may be waiting for it. Returns whether
    /// there was anything to report.
    fn report(&mut self, frames: Vec<Frame>) -> bool {
        // Capacity grows only while this task drives the connection, so it needs no waker.
        self.sending.reserve_capacity(SEND_BUFFER_BYTES);
        let room = self.sending.capacity() as u64;
        let unblocks = room > 0 && self.sent_bytes >= self.reported_limit;
        if frames.is_empty() && !unblocks {
            return false;
        }
        self.reported_limit = self.sent_bytes.saturating_add(room);
        (self.on_progress)(frames, self.reported_limit);
        true
    }

    /// Resets the stream, never half-closing it, and waits briefly for the flush.
    async fn close(self) {
        let Self {
            connection,
            mut sending,
            reader,
            _requests,
            ..
        } = self;
        sending.send_reset(Reason::CANCEL);
        drop((sending, reader, _requests));
        // Best effort: the socket is closed either way.
        let _ = timeout(RESET_FLUSH_TIMEOUT, connection).await;
    }
}

impl ResponseReader {
    pub(crate) fn new(response: ResponseFuture, offered: Option<Limits>) -> Self {
        Self {
            receiving: Receiving::Headers(response),
            assembler: Assembler::default(),
            offered,
            announced: None,
            dialect: None,
        }
    }

    /// Reads the limits of the response (F-10).
    fn read_limits(&mut self, headers: &HeaderMap) -> Result<(), Cause> {
        self.announced = announced_limits(headers)?;
        if self.offered.is_some() && self.announced != self.offered {
            let reason = "the server did not echo the offered limits (F-10)";
            return Err(Cause::Violation(reason.to_owned()));
        }
        if let Some(limits) = self.announced {
            self.assembler.set_limit(limits.frame);
        }
        Ok(())
    }

    /// Reads the headers or one chunk, passing completed frames to `on_frame`. The end of the call
    /// is always an `Err`, with status 0 on success.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut on_frame: impl FnMut(Frame),
    ) -> Poll<Result<(), CallEnd>> {
        match &mut self.receiving {
            Receiving::Headers(response) => {
                let response = match std::task::ready!(Pin::new(response).poll(cx)) {
                    Ok(response) => response,
                    Err(error) => {
                        return Poll::Ready(Err(Cause::Lost(describe_error(&error)).into()))
                    }
                };
                if let Some(cause) = refusal(&response) {
                    return Poll::Ready(Err(classify_refusal(cause, response.headers())));
                }
                self.read_limits(response.headers())?;
                self.receiving = Receiving::Messages(response.into_body());
            }
            Receiving::Messages(stream) => match std::task::ready!(stream.poll_data(cx)) {
                Some(Ok(piece)) => {
                    // Release the window at once: reading must never wait for the host (C-7).
                    let _ = stream.flow_control().release_capacity(piece.len());
                    let (known, announced) = (&mut self.dialect, self.announced);
                    let mut unknown = None;
                    let read = self.assembler.push(piece, |frame| {
                        let dialect = match *known {
                            Some(dialect) => Ok(dialect),
                            None => detect_dialect(&frame, announced),
                        };
                        match dialect {
                            Ok(dialect) => on_frame(frame.in_dialect(*known.insert(dialect))),
                            Err(reason) => unknown = Some(reason),
                        }
                    });
                    if let Err(reason) = unknown.map_or(read, Err) {
                        return Poll::Ready(Err(Cause::Violation(reason).into()));
                    }
                }
                Some(Err(error)) => {
                    return Poll::Ready(Err(Cause::Lost(describe_error(&error)).into()))
                }
                None => {
                    let cause = match std::task::ready!(stream.poll_trailers(cx)) {
                        Ok(Some(trailers)) if !self.assembler.is_partial() => {
                            parse_status(&trailers)
                        }
                        Ok(Some(_)) => Some(Cause::Violation(
                            "the call ended inside a message".to_owned(),
                        )),
                        Ok(None) => None,
                        Err(error) => Some(Cause::Lost(describe_error(&error))),
                    };
                    let missing_status =
                        || Cause::Lost("the server ended the stream without a status".to_owned());
                    return Poll::Ready(Err(cause.unwrap_or_else(missing_status).into()));
                }
            },
        }
        Poll::Ready(Ok(()))
    }
}

/// Marks a call that was refused only because its limits were outdated.
const LIMITS_CHANGED_HEADER: &str = "nervix-session-bounds-changed";

const FAILED_PRECONDITION: u32 = 9;

fn announced_limits(headers: &HeaderMap) -> Result<Option<Limits>, Cause> {
    let values = |key: &str| {
        headers
            .get_all(key)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect()
    };
    Limits::announced(values).map_err(|reason| Cause::Violation(format!("{reason} (F-10)")))
}

/// Recognises the refusal of outdated limits. One that is malformed proves nothing (F-10).
fn classify_refusal(cause: Cause, headers: &HeaderMap) -> CallEnd {
    let is_precondition = matches!(
        cause,
        Cause::Status {
            code: FAILED_PRECONDITION,
            ..
        }
    );
    let is_marked = headers.get_all(LIMITS_CHANGED_HEADER).iter().eq(["1"]);
    match announced_limits(headers) {
        Ok(Some(limits)) if is_precondition && is_marked => CallEnd::LimitsChanged(limits),
        _ => CallEnd::Closed(cause),
    }
}

/// Detects the protocol version from the first frame and the announced limits.
fn detect_dialect(first: &Frame, announced: Option<Limits>) -> Result<Dialect, String> {
    let identifier = first.get(4..8).unwrap_or_default();
    let has_identifier = |protocol: ProtocolVersion| identifier == protocol.identifier().as_bytes();
    match announced {
        None if has_identifier(ProtocolVersion::Nxel) => {
            Err("the server announces no limits (F-10)".to_owned())
        }
        Some(_) if has_identifier(ProtocolVersion::Nxsm) => {
            Err("the server uses an unsupported protocol version: upgrade the server".to_owned())
        }
        None => Ok(Dialect::new(ProtocolVersion::Nxsm)),
        Some(limits) => Ok(Dialect {
            protocol: ProtocolVersion::Nxel,
            limits,
        }),
    }
}

/// Returns the cause if the response headers refuse the call.
fn refusal(response: &Response<RecvStream>) -> Option<Cause> {
    // A trailers-only response has its gRPC status here. It takes precedence over the HTTP status.
    if let Some(cause) = parse_status(response.headers()) {
        return Some(cause);
    }
    let code = response.status();
    if code == StatusCode::OK {
        let kind = response
            .headers()
            .get(http::header::CONTENT_TYPE)
            .map(HeaderValue::as_bytes);
        if kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
            return None;
        }
        return Some(Cause::Violation(
            "the server's answer is not gRPC: check that the port is a session port".to_owned(),
        ));
    }
    // gRPC defines this mapping, for answers from proxies (F-10).
    let hint = ": check that the port is a session port";
    let (status, hint) = match code.as_u16() {
        400 => (13, hint),
        401 => (16, ""),
        403 => (7, ""),
        404 => (12, hint),
        413 => (2, ": a proxy limits the size of requests"),
        429 | 502..=504 => (14, ""),
        _ => (2, hint),
    };
    Some(Cause::Status {
        code: status,
        message: format!(
            "the server answered with HTTP status {}{hint}",
            code.as_u16()
        ),
    })
}

/// Parses the gRPC status from headers or trailers.
fn parse_status(headers: &HeaderMap) -> Option<Cause> {
    const STATUS: HeaderName = HeaderName::from_static("grpc-status");
    const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
    let code = headers.get(STATUS)?;
    // gRPC maps an unparsable code to 2, UNKNOWN.
    let code = code
        .to_str()
        .ok()
        .and_then(|code| code.parse().ok())
        .unwrap_or(2);
    let message = headers
        .get(MESSAGE)
        .map(|message| decode_message(message.as_bytes()))
        .unwrap_or_default();
    Some(Cause::Status { code, message })
}

/// Percent-decodes a status message into one truncated line. Invalid escapes are kept.
fn decode_message(encoded: &[u8]) -> String {
    let digit = |byte: Option<&u8>| byte.and_then(|byte| char::from(*byte).to_digit(16));
    let mut bytes = Vec::with_capacity(encoded.len().min(MAX_MESSAGE_CHARS));
    let mut rest = encoded;
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        let mut byte = *first;
        if byte == b'%' {
            if let (Some(high), Some(low)) = (digit(after.first()), digit(after.get(1))) {
                byte = u8::try_from(high * 16 + low).unwrap_or(byte);
                rest = after.get(2..).unwrap_or_default();
            }
        }
        bytes.push(byte);
    }
    let line = single_line(&String::from_utf8_lossy(&bytes));
    match line.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

/// Describes a stream or connection error.
pub(crate) fn describe_error(error: &h2::Error) -> String {
    if let Some(error) = error.get_io() {
        return error.to_string();
    }
    let initiator = if error.is_remote() {
        "the server"
    } else {
        "the client"
    };
    match (error.is_reset(), error.is_go_away(), error.reason()) {
        (true, _, Some(reason)) => format!("{initiator} reset the stream: {reason}"),
        (_, true, Some(reason)) => format!("{initiator} closed the connection: {reason}"),
        _ => error.to_string(),
    }
}
