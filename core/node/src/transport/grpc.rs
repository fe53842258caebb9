//! Minimal gRPC over HTTP/2: message framing, flow control and statuses.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use nervix_wire::{Dialect, Frame};

/// The compressed flag and the length before every message.
const PREFIX_BYTES: usize = 5;
/// Messages up to this size share a write with their prefix.
const COALESCE_BYTES: usize = 16 * 1024;

pub(crate) const OK: u16 = 0;
pub(crate) const INVALID_ARGUMENT: u16 = 3;
pub(crate) const FAILED_PRECONDITION: u16 = 9;
pub(crate) const OUT_OF_RANGE: u16 = 11;
pub(crate) const UNIMPLEMENTED: u16 = 12;
pub(crate) const INTERNAL: u16 = 13;
pub(crate) const UNAVAILABLE: u16 = 14;
pub(crate) const UNAUTHENTICATED: u16 = 16;

/// A grpc-status with its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Status {
    pub code: u16,
    pub message: String,
}

impl Status {
    pub(crate) fn new(code: u16, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-status", HeaderValue::from(self.code));
        if !self.message.is_empty() {
            if let Ok(message) = HeaderValue::from_str(&percent_encode(&self.message)) {
                headers.insert("grpc-message", message);
            }
        }
        headers
    }

    /// Builds a trailers-only response.
    pub(crate) fn response(&self) -> Response<()> {
        let mut response = Response::new(());
        *response.headers_mut() = self.headers();
        response
            .headers_mut()
            .insert("content-type", HeaderValue::from_static("application/grpc"));
        response
    }

    /// Sends this status as trailers.
    fn finish(&self, stream: &mut SendStream<Bytes>) {
        // The stream may already be closed.
        let _ = stream.send_trailers(self.headers());
    }
}

/// Builds the response headers of an accepted call.
pub(crate) fn ok_response() -> Response<()> {
    let mut response = Response::new(());
    response
        .headers_mut()
        .insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}

/// Builds the response to a request that is not gRPC.
pub(crate) fn not_grpc_response(status: StatusCode) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if (0x20..=0x7e).contains(&byte) && byte != b'%' {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

/// How the client's side of a call ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallEnd {
    /// END_STREAM: the client half-closed.
    EndStream,
    /// RST_STREAM with this code.
    Reset(u32),
    /// The connection was lost.
    Lost(String),
}

impl CallEnd {
    pub(crate) fn from_error(error: &h2::Error) -> Self {
        match error.reason() {
            Some(reason) if error.is_reset() => Self::Reset(u32::from(reason)),
            _ => Self::Lost(error.to_string()),
        }
    }
}

/// The result of reading from a call.
#[derive(Debug)]
pub(crate) enum Incoming {
    Message(Frame),
    End(CallEnd),
    /// The client broke the framing; the call ends with this status.
    Refused(Status),
}

/// Splits a request body into messages, copying each only once.
pub(crate) struct MessageReader {
    body: RecvStream,
    assembly: Assembly,
    dialect: Dialect,
}

impl MessageReader {
    pub(crate) fn new(body: RecvStream, dialect: Dialect) -> Self {
        Self {
            body,
            assembly: Assembly::new(dialect.limits.frame),
            dialect,
        }
    }

    pub(crate) async fn next(&mut self) -> Incoming {
        loop {
            match self.assembly.take() {
                Ok(Some(frame)) => return Incoming::Message(frame.in_dialect(self.dialect)),
                Ok(None) => {}
                Err(status) => return Incoming::Refused(status),
            }
            match self.body.data().await {
                Some(Ok(chunk)) => {
                    // At most one message and one chunk are buffered, so release immediately.
                    let _ = self.body.flow_control().release_capacity(chunk.len());
                    self.assembly.push(chunk);
                }
                Some(Err(error)) => return Incoming::End(CallEnd::from_error(&error)),
                None if self.assembly.is_empty() => return Incoming::End(CallEnd::EndStream),
                None => {
                    return Incoming::Refused(Status::new(
                        INTERNAL,
                        "the request stream ended inside a message",
                    ))
                }
            }
        }
    }
}

/// A buffer for reassembling messages.
#[derive(Debug)]
struct Assembly {
    chunks: VecDeque<Bytes>,
    buffered: usize,
    limit: usize,
}

impl Assembly {
    fn new(limit: usize) -> Self {
        Self {
            chunks: VecDeque::new(),
            buffered: 0,
            limit,
        }
    }

    fn is_empty(&self) -> bool {
        self.buffered == 0
    }

    fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.buffered = self.buffered.saturating_add(chunk.len());
            self.chunks.push_back(chunk);
        }
    }

    fn prefix(&self) -> Option<[u8; PREFIX_BYTES]> {
        let mut prefix = [0; PREFIX_BYTES];
        let mut bytes = self.chunks.iter().flat_map(|chunk| chunk.iter());
        for slot in &mut prefix {
            *slot = *bytes.next()?;
        }
        Some(prefix)
    }

    fn take(&mut self) -> Result<Option<Frame>, Status> {
        let Some([flag, a, b, c, d]) = self.prefix() else {
            return Ok(None);
        };
        match flag {
            0 => {}
            1 => {
                return Err(Status::new(
                    UNIMPLEMENTED,
                    "compressed messages are not supported",
                ))
            }
            _ => {
                return Err(Status::new(
                    INTERNAL,
                    format!("a message has the undefined flag {flag}"),
                ))
            }
        }
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if length > self.limit {
            return Err(Status::new(
                OUT_OF_RANGE,
                format!(
                    "a message of {length} bytes is above the limit of {} bytes",
                    self.limit
                ),
            ));
        }
        if self.buffered.saturating_sub(PREFIX_BYTES) < length {
            return Ok(None);
        }
        let _ = self.split(PREFIX_BYTES);
        let parts = self.split(length);
        Ok(Some(Frame::from_chunks(
            length,
            parts.iter().map(|part| part.as_ref()),
        )))
    }

    /// Takes exactly `length` bytes, which must be buffered.
    fn split(&mut self, mut length: usize) -> Vec<Bytes> {
        let mut parts = Vec::new();
        while length > 0 {
            let Some(mut chunk) = self.chunks.pop_front() else {
                break;
            };
            let part = chunk.split_to(length.min(chunk.len()));
            length -= part.len();
            self.buffered = self.buffered.saturating_sub(part.len());
            parts.push(part);
            if !chunk.is_empty() {
                self.chunks.push_front(chunk);
            }
        }
        parts
    }
}

/// A message with its compression flag, which a fault may corrupt.
#[derive(Debug, Clone)]
pub(crate) struct Envelope {
    pub flag: u8,
    pub frame: Bytes,
}

impl Envelope {
    pub(crate) fn plain(frame: Bytes) -> Self {
        Self { flag: 0, frame }
    }
}

/// The response side of a call.
pub(crate) enum Responder {
    /// Headers are deferred until the first message, so an early failure is trailers-only.
    Waiting(SendResponse<Bytes>, Response<()>),
    Begun(SendStream<Bytes>),
}

impl Responder {
    fn begin(&mut self) -> Result<&mut SendStream<Bytes>, CallEnd> {
        if let Self::Waiting(respond, response) = self {
            let result = respond.send_response(std::mem::take(response), false);
            *self = Self::Begun(result.map_err(|error| CallEnd::from_error(&error))?);
        }
        match self {
            Self::Begun(stream) => Ok(stream),
            Self::Waiting(..) => Err(CallEnd::Lost("the response did not begin".to_owned())),
        }
    }

    /// Writes one message under flow control. Fails if the client ends the call first.
    pub(crate) async fn send(&mut self, message: Envelope) -> Result<(), CallEnd> {
        send_message(self.begin()?, message).await
    }

    pub(crate) fn finish(&mut self, status: &Status) {
        match self {
            Self::Waiting(respond, _) => drop(respond.send_response(status.response(), true)),
            Self::Begun(stream) => status.finish(stream),
        }
    }

    pub(crate) fn reset(&mut self, reason: Reason) {
        match self {
            Self::Waiting(respond, _) => respond.send_reset(reason),
            Self::Begun(stream) => stream.send_reset(reason),
        }
    }

    /// Polls for a reset by the client.
    pub(crate) fn poll_reset(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Reason, h2::Error>> {
        match self {
            Self::Waiting(respond, _) => respond.poll_reset(context),
            Self::Begun(stream) => stream.poll_reset(context),
        }
    }
}

async fn send_message(stream: &mut SendStream<Bytes>, message: Envelope) -> Result<(), CallEnd> {
    let length = u32::try_from(message.frame.len()).unwrap_or(u32::MAX);
    let joined = message.frame.len() <= COALESCE_BYTES;
    let mut head =
        BytesMut::with_capacity(PREFIX_BYTES + if joined { message.frame.len() } else { 0 });
    head.put_u8(message.flag);
    head.put_u32(length);
    if joined {
        head.extend_from_slice(&message.frame);
        return send_all(stream, head.freeze()).await;
    }
    send_all(stream, head.freeze()).await?;
    send_all(stream, message.frame).await
}

async fn send_all(stream: &mut SendStream<Bytes>, mut data: Bytes) -> Result<(), CallEnd> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        let available = match poll_fn(|context| stream.poll_capacity(context)).await {
            Some(Ok(available)) => available,
            Some(Err(error)) => return Err(CallEnd::from_error(&error)),
            None => return Err(CallEnd::Lost("the stream is closed".to_owned())),
        };
        let piece = data.split_to(available.min(data.len()));
        if !piece.is_empty() {
            stream
                .send_data(piece, false)
                .map_err(|error| CallEnd::from_error(&error))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn message(flag: u8, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![flag];
        bytes.extend_from_slice(&u32::try_from(body.len()).unwrap().to_be_bytes());
        bytes.extend_from_slice(body);
        bytes
    }

    // rule: F-2, T-1
    #[test]
    fn reassembles_across_chunk_boundaries() {
        let mut stream = message(0, b"first");
        stream.extend(message(0, b""));
        stream.extend(message(0, b"second message"));
        for size in 1..stream.len() {
            let mut assembly = Assembly::new(64);
            let mut messages = Vec::new();
            for chunk in stream.chunks(size) {
                assembly.push(Bytes::copy_from_slice(chunk));
                while let Some(frame) = assembly.take().unwrap() {
                    messages.push(frame.as_slice().to_vec());
                }
            }
            assert_eq!(messages, [&b"first"[..], b"", b"second message"]);
            assert!(assembly.is_empty());
        }
    }

    // rule: F-3, F-6, T-6
    #[test]
    fn rejects_oversized_prefix() {
        let mut assembly = Assembly::new(8);
        assembly.push(Bytes::from(vec![0, 0, 0, 0, 9]));
        assert_eq!(assembly.take().unwrap_err().code, OUT_OF_RANGE);
    }

    // rule: T-1
    #[test]
    fn compressed_messages_are_refused() {
        let mut assembly = Assembly::new(8);
        assembly.push(Bytes::from(message(1, b"x")));
        assert_eq!(assembly.take().unwrap_err().code, UNIMPLEMENTED);
        let mut assembly = Assembly::new(8);
        assembly.push(Bytes::from(message(7, b"x")));
        assert_eq!(assembly.take().unwrap_err().code, INTERNAL);
    }

    #[test]
    fn status_messages_are_percent_encoded() {
        assert_eq!(percent_encode("50% é\n"), "50%25 %C3%A9%0A");
    }
}
