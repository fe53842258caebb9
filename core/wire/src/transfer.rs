//! Reassembly of multi-part replies (F-7).

use crate::codec::decode_joined;
use crate::dialect::Dialect;
use crate::frame::Frame;
use crate::types::{ReplyBody, ServerBody, ServerMessage, TransferPart};
use crate::violation::Violation;

/// Collects the parts of one reply. Memory grows with the bytes received, not with the declared
/// total.
#[derive(Debug)]
pub struct Reassembler {
    request_id: u64,
    total: Option<u64>,
    received: Vec<u8>,
    dialect: Dialect,
}

impl Reassembler {
    pub fn new(request_id: u64, dialect: Dialect) -> Self {
        Self {
            request_id,
            total: None,
            received: Vec::new(),
            dialect,
        }
    }

    /// Returns the number of bytes received so far.
    pub fn received(&self) -> usize {
        self.received.len()
    }

    /// Adds the next part, and returns the reply once it is complete.
    ///
    /// # Errors
    /// The part violates F-7. Discard the reassembler after an error or a complete reply.
    pub fn push(
        &mut self,
        request_id: u64,
        part: &TransferPart,
    ) -> Result<Option<ServerMessage>, Violation> {
        if request_id != self.request_id {
            return refuse(format!(
                "a part names request {request_id}, not {}",
                self.request_id
            ));
        }
        let total = *self.total.get_or_insert(part.total_bytes);
        if part.total_bytes != total {
            return refuse("the parts declare different totals".into());
        }
        if total == 0 || total > self.dialect.limits.transfer as u64 {
            return refuse(format!("a reply of {total} bytes cannot be transferred"));
        }
        let offset = self.received.len() as u64;
        if part.offset != offset {
            return refuse(format!("a part begins at {}, not at {offset}", part.offset));
        }
        if part.chunk.is_empty() {
            return refuse("a part is empty".into());
        }
        let end = offset.saturating_add(part.chunk.len() as u64);
        if end > total {
            return refuse("the parts exceed their declared total".into());
        }
        self.received.extend_from_slice(&part.chunk);
        if end < total {
            return Ok(None);
        }
        let received = std::mem::take(&mut self.received);
        let frame = Frame::received(received.len(), &[&received]).in_dialect(self.dialect);
        self.decode_reply(&frame).map(Some)
    }

    fn decode_reply(&self, frame: &Frame) -> Result<ServerMessage, Violation> {
        let message = decode_joined(frame)?;
        match &message.body {
            ServerBody::Reply(reply) if reply.request_id != self.request_id => refuse(format!(
                "the joined reply is to request {}, not {}",
                reply.request_id, self.request_id
            )),
            ServerBody::Reply(reply) if matches!(reply.body, ReplyBody::TransferPart(_)) => {
                refuse("the joined reply is itself a part".into())
            }
            ServerBody::Reply(_) => Ok(message),
            _ => refuse("the joined frame is not a reply".into()),
        }
    }
}

fn refuse<T>(message: String) -> Result<T, Violation> {
    Err(Violation::new("F-7", message))
}
