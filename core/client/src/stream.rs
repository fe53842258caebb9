//! One exchange: its HTTP/2 connection, from connecting to its end (T-1, T-4, T-6).
//!
//! Owns the request's headers, moving messages both ways, and naming how it ended. A request stream is never ended, only
//! reset: ending it would revert the transaction that its session holds. Knows nothing of what messages say.

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::pin::{pin, Pin};
use std::task::{Context, Poll};
use std::time::Duration;

use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use nervix_engine::{Cause, Origin};
use nervix_wire::{Dialect, Frame, Limits, Outgoing, ProtocolVersion};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::framing::{Assembler, Message};
use crate::keepalive::{Connection, Keepalive};
use crate::tls::Authorities;
use crate::transport;

const EXCHANGE: &str = "/nervix.session.Session/Exchange";

/// What a server may send ahead of what is read here. A reply waits behind that much of a flood, and every millisecond of a
/// connection's round trip costs a fast server this much a millisecond at most: 2 MiB are a few milliseconds of reading, and
/// 40 MiB/s over 50 ms.
const STREAM_WINDOW: u32 = 2 << 20;
/// There is one stream on a connection, whose window is the one that counts.
const CONNECTION_WINDOW: u32 = 4 << 20;
const HTTP_FRAME: u32 = 256 << 10;
const HEADERS: u32 = 64 << 10;

/// How long a reset may take to leave before the socket is closed all the same.
const FAREWELL: Duration = Duration::from_secs(1);

/// The longest part of a server's status message that is repeated to a host.
const MESSAGE_LIMIT: usize = 1024;

/// What an engine wants done with an exchange.
#[derive(Debug)]
pub(crate) enum Order {
    Send(Outgoing),
    Reset,
}

/// What every exchange of a session is opened with.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) authorization: Option<HeaderValue>,
    /// Who may vouch for a server, when it is not whom the system trusts.
    pub(crate) trusted: Option<Authorities>,
    /// What all addresses of a name may take together. The engine bounds a whole attempt a little above it, so that the last
    /// address still gets its turn and its own reason.
    pub(crate) patience: Duration,
    pub(crate) keepalive: Keepalive,
}

pub(crate) type Orders = UnboundedReceiver<Order>;

/// Runs an exchange to its end. Frames go to `take` as they complete, and why it ended to `end`: nothing when it was reset by
/// order, which the end of the orders is too.
pub(crate) async fn run(
    origin: Origin,
    access: Access,
    mut orders: Orders,
    take: impl FnMut(Frame) + Send,
    end: impl FnOnce(Option<Cause>) + Send,
) {
    let mut early = VecDeque::new();
    let opened = {
        let mut opening = pin!(open(&origin, access, EXCHANGE, None));
        // An order to reset ends an attempt at any point; messages for it are kept.
        poll_fn(|cx| loop {
            match orders.poll_recv(cx) {
                Poll::Ready(Some(Order::Send(frame))) => early.push_back(frame),
                Poll::Ready(Some(Order::Reset) | None) => return Poll::Ready(None),
                Poll::Pending => return opening.as_mut().poll(cx).map(Some),
            }
        })
        .await
    };
    let mut exchange = match opened {
        Some(Ok(opened)) => Exchange {
            connection: opened.connection,
            sending: opened.sending,
            answer: Answer::new(opened.response, None),
            _requests: opened.requests,
            orders,
            take,
        },
        Some(Err(why)) => return end(Some(Cause::Unreachable(why))),
        None => return end(None),
    };
    for frame in early {
        exchange.send(frame);
    }
    end(poll_fn(|cx| exchange.poll(cx)).await);
    exchange.close().await;
}

/// A call that was begun on a connection of its own.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) sending: SendStream<Message>,
    pub(crate) response: ResponseFuture,
    /// The connection closes once nobody can open another stream on it.
    pub(crate) requests: SendRequest<Message>,
}

/// Begins a call of the service, by its path. The limits that it offers are those that the server announced (F-10).
pub(crate) async fn open(
    origin: &Origin,
    access: Access,
    path: &str,
    offered: Option<&Limits>,
) -> Result<Opened, String> {
    let (stream, reads) =
        transport::connect(origin, access.trusted.as_ref(), access.patience).await?;
    let refused = |error: h2::Error| format!("HTTP/2 with {origin} failed: {error}");
    let (requests, mut connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(HTTP_FRAME)
        .max_header_list_size(HEADERS)
        .enable_push(false)
        .handshake::<_, Message>(stream)
        .await
        .map_err(refused)?;
    // Who speaks something else on the port is not sent the credentials, and has said so once he is heard.
    poll_fn(|cx| match Pin::new(&mut connection).poll(cx) {
        Poll::Ready(ended) => {
            let why = ended
                .err()
                .map_or("the connection was closed".to_owned(), |error| lost(&error));
            Poll::Ready(Err(format!(
                "{why}: check that a session port of Nervix is there, and no other server"
            )))
        }
        Poll::Pending if reads.get() > 0 => Poll::Ready(Ok(())),
        Poll::Pending => Poll::Pending,
    })
    .await?;
    let mut requests = requests.ready().await.map_err(refused)?;
    let request = request(origin, path, access.authorization, offered)?;
    let (response, sending) = requests.send_request(request, false).map_err(refused)?;
    Ok(Opened {
        connection: access.keepalive.supervise(connection, reads),
        sending,
        response,
        requests,
    })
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
        .map_err(|error| format!("no request can be made for {origin}: {error}"))?;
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

struct Exchange<F> {
    connection: Connection,
    sending: SendStream<Message>,
    answer: Answer,
    _requests: SendRequest<Message>,
    orders: Orders,
    take: F,
}

/// The server's half of a call.
pub(crate) struct Answer {
    receiving: Receiving,
    assembler: Assembler,
    /// What the call offered, which the server has to repeat.
    offered: Option<Limits>,
    /// What the server announced.
    announced: Option<Limits>,
    dialect: Option<Dialect>,
}

/// How far the server's half is.
enum Receiving {
    Nothing(ResponseFuture),
    Messages(RecvStream),
}

impl<F: FnMut(Frame)> Exchange<F> {
    fn send(&mut self, frame: Outgoing) {
        if let Some(message) = Message::new(frame) {
            // It fails only on a stream that is over, and its end is read where everything from the server is.
            let _ = self.sending.send_data(message, false);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Cause>> {
        loop {
            loop {
                match self.orders.poll_recv(cx) {
                    Poll::Ready(Some(Order::Send(frame))) => self.send(frame),
                    Poll::Ready(Some(Order::Reset) | None) => return Poll::Ready(None),
                    Poll::Pending => break,
                }
            }
            // One task does everything, so that a message costs one wake; what is read below was read from the socket here.
            let over = match Pin::new(&mut self.connection).poll(cx) {
                Poll::Ready(reason) => Some(reason),
                Poll::Pending => None,
            };
            let mut progress = false;
            loop {
                match self.answer.poll(cx, &mut self.take) {
                    Poll::Ready(Ok(())) => progress = true,
                    Poll::Ready(Err(cause)) => return Poll::Ready(Some(cause)),
                    Poll::Pending => break,
                }
            }
            match over {
                Some(why) => return Poll::Ready(Some(Cause::Lost(why))),
                // Answers and window updates leave before the task rests.
                None if progress => {}
                None => return Poll::Pending,
            }
        }
    }

    /// Resets what is left of the stream and gives the reset a moment to leave. The stream is never ended.
    async fn close(self) {
        let Self {
            connection,
            mut sending,
            answer,
            _requests,
            ..
        } = self;
        sending.send_reset(Reason::CANCEL);
        drop((sending, answer, _requests));
        // Nobody hears of it when this fails: the socket is closed next.
        let _ = timeout(FAREWELL, connection).await;
    }
}

impl Answer {
    pub(crate) fn new(response: ResponseFuture, offered: Option<Limits>) -> Self {
        Self {
            receiving: Receiving::Nothing(response),
            assembler: Assembler::default(),
            offered,
            announced: None,
            dialect: None,
        }
    }

    /// The limits that a server has now, when it refused a call because it has others than were offered. It took nothing then.
    pub(crate) fn changed_limits(&self) -> Option<Limits> {
        self.announced
            .filter(|_| matches!(self.receiving, Receiving::Nothing(_)))
    }

    /// Reads the limits of the response (F-10).
    fn hear(&mut self, headers: &HeaderMap) -> Result<(), Cause> {
        let values = |key: &str| {
            headers
                .get_all(key)
                .iter()
                .map(HeaderValue::as_bytes)
                .collect()
        };
        let damaged = |why| Cause::Violation(format!("{why} (F-10)"));
        self.announced = Limits::announced(values).map_err(damaged)?;
        if self.offered.is_some() && self.announced != self.offered {
            let why = "the server repeats other limits than were offered".to_owned();
            return Err(damaged(why));
        }
        if let Some(limits) = self.announced {
            self.assembler.limit(limits.frame);
        }
        Ok(())
    }

    /// One step; frames go to `take` as they complete. The end is always a cause, which is the status 0 for a call that went well.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut take: impl FnMut(Frame),
    ) -> Poll<Result<(), Cause>> {
        match &mut self.receiving {
            Receiving::Nothing(response) => {
                let response = match std::task::ready!(Pin::new(response).poll(cx)) {
                    Ok(response) => response,
                    Err(error) => return Poll::Ready(Err(Cause::Lost(lost(&error)))),
                };
                if let Some(cause) = refusal(&response) {
                    if response.headers().get_all(CHANGED).iter().eq(["1"]) {
                        self.offered = None;
                        let _ = self.hear(response.headers());
                    }
                    return Poll::Ready(Err(cause));
                }
                if let Err(damaged) = self.hear(response.headers()) {
                    return Poll::Ready(Err(damaged));
                }
                self.receiving = Receiving::Messages(response.into_body());
            }
            Receiving::Messages(stream) => match std::task::ready!(stream.poll_data(cx)) {
                Some(Ok(piece)) => {
                    // What is read is gone: the reader never waits for anybody (C-7).
                    let _ = stream.flow_control().release_capacity(piece.len());
                    let (known, announced) = (&mut self.dialect, self.announced);
                    let mut unknown = None;
                    let read = self.assembler.push(piece, |frame| {
                        let dialect = match *known {
                            Some(dialect) => Ok(dialect),
                            None => dialect_of(&frame, announced),
                        };
                        match dialect {
                            Ok(dialect) => take(frame.in_dialect(*known.insert(dialect))),
                            Err(why) => unknown = Some(why),
                        }
                    });
                    if let Err(why) = unknown.map_or(read, Err) {
                        return Poll::Ready(Err(Cause::Violation(why)));
                    }
                }
                Some(Err(error)) => return Poll::Ready(Err(Cause::Lost(lost(&error)))),
                None => {
                    let cause = match std::task::ready!(stream.poll_trailers(cx)) {
                        Ok(Some(trailers)) if !self.assembler.is_partial() => status(&trailers),
                        Ok(Some(_)) => Some(Cause::Violation(
                            "the call ended inside a message".to_owned(),
                        )),
                        Ok(None) => None,
                        Err(error) => Some(Cause::Lost(lost(&error))),
                    };
                    let none =
                        || Cause::Lost("the server ended the stream without a status".to_owned());
                    return Poll::Ready(Err(cause.unwrap_or_else(none)));
                }
            },
        }
        Poll::Ready(Ok(()))
    }
}

/// Says that a server refused a call for its limits alone.
const CHANGED: &str = "nervix-session-bounds-changed";

/// What a server speaks, by its first frame and what it announced. The error says why no session can be had with it.
fn dialect_of(first: &Frame, announced: Option<Limits>) -> Result<Dialect, String> {
    let identifier = first.get(4..8).unwrap_or_default();
    let is = |protocol: ProtocolVersion| identifier == protocol.identifier().as_bytes();
    match announced {
        None if is(ProtocolVersion::Nxel) => Err("the server announces no limits (F-10)".to_owned()),
        Some(_) if is(ProtocolVersion::Nxsm) => Err(
            "the server speaks a form of the protocol between two that this client knows: upgrade the server"
                .to_owned(),
        ),
        None => Ok(Dialect::of(ProtocolVersion::Nxsm)),
        Some(limits) => Ok(Dialect {
            protocol: ProtocolVersion::Nxel,
            limits,
        }),
    }
}

/// Why a response opens no exchange.
fn refusal(response: &Response<RecvStream>) -> Option<Cause> {
    // A call that ends at once has its status here instead of in trailers; it says more than one of HTTP.
    if let Some(cause) = status(response.headers()) {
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
    let message = format!("the server answered with HTTP status {}", code.as_u16());
    Some(match code {
        StatusCode::UNAUTHORIZED => Cause::Status { code: 16, message },
        StatusCode::FORBIDDEN => Cause::Status { code: 7, message },
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Cause::Status { code: 14, message },
        _ => Cause::Unreachable(format!("{message}: check that the port is a session port")),
    })
}

/// The status in headers or trailers, when they carry one.
fn status(headers: &HeaderMap) -> Option<Cause> {
    const STATUS: HeaderName = HeaderName::from_static("grpc-status");
    const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
    let code = headers.get(STATUS)?;
    // A code that cannot be read is 2, UNKNOWN, as gRPC has it.
    let code = code
        .to_str()
        .ok()
        .and_then(|code| code.parse().ok())
        .unwrap_or(2);
    let message = headers
        .get(MESSAGE)
        .map(|message| text(message.as_bytes()))
        .unwrap_or_default();
    Some(Cause::Status { code, message })
}

/// A percent-encoded message as one bounded line. What cannot be decoded stays as it is.
fn text(encoded: &[u8]) -> String {
    let digit = |byte: Option<&u8>| byte.and_then(|byte| char::from(*byte).to_digit(16));
    let mut bytes = Vec::with_capacity(encoded.len().min(MESSAGE_LIMIT));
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
    let line: String = String::from_utf8_lossy(&bytes)
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    match line.char_indices().nth(MESSAGE_LIMIT) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

/// A broken stream or connection, whatever code the HTTP/2 library gives it.
pub(crate) fn lost(error: &h2::Error) -> String {
    if error.is_io() {
        return match error.get_io() {
            Some(error) => format!("the connection broke: {error}"),
            None => "the connection broke".to_owned(),
        };
    }
    let who = if error.is_remote() {
        "the server"
    } else {
        "the client"
    };
    match (error.is_reset(), error.is_go_away(), error.reason()) {
        (true, _, Some(reason)) => format!("{who} reset the stream: {reason}"),
        (_, true, Some(reason)) => format!("{who} closed the connection: {reason}"),
        _ => format!("the connection failed: {error}"),
    }
}
