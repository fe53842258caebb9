//! Encoding and decoding of whole frames: size and identifier checks (F-2, F-3), and splitting
//! replies into parts (F-7).

use bytes::Bytes;
use flatbuffers::{Verifier, VerifierOptions};

use crate::dialect::Dialect;
use crate::encoder::Encoder;
use crate::frame::Frame;
use crate::raw::{array, field, follow};
use crate::table::Table;
use crate::types::{
    BackupDownloadMessage, BackupDownloadRequest, ClientMessage, ClientRequest, Reply, ReplyBody,
    RestoreMessage, RestoreReply, RowBatch, ServerBody, ServerMessage, TransferPart, UploadMessage,
    UploadReply,
};
use crate::violation::{EncodeError, Violation};

macro_rules! roots {
    ($(
        $description:literal, $table:ident, $identifiers:expr,
        $decode:ident, $encode:ident, $encode_in:ident;
    )*) => {$(
        #[doc = concat!(
            "Decodes ", $description, ".\n\n# Errors\nA protocol violation: F-3 or F-4."
        )]
        pub fn $decode(frame: &Frame) -> Result<$table, Violation> {
            let dialect = frame.dialect();
            decode(frame, dialect.protocol.pick($identifiers), dialect.limits.frame)
        }

        #[doc = concat!("[`", stringify!($encode_in), "`] with the default dialect.")]
        pub fn $encode(message: &$table) -> Result<Vec<u8>, EncodeError> {
            $encode_in(message, &Dialect::default())
        }

        #[doc = concat!("Encodes ", $description, " (F-2).\n\n# Errors\nIt exceeds a limit (F-6).")]
        pub fn $encode_in(message: &$table, dialect: &Dialect) -> Result<Vec<u8>, EncodeError> {
            encode(message, dialect.protocol.pick($identifiers), dialect, dialect.limits.frame)
        }
    )*};
}

roots! {
    "a client message", ClientMessage, ["NXCM"; 2],
        decode_client, encode_client, encode_client_in;
    "a server message", ServerMessage, ["NXSM", "NXEL"],
        decode_server, encode_server, encode_server_in;
    "an upload message", UploadMessage, ["NXUM"; 2],
        decode_upload, encode_upload, encode_upload_in;
    "the reply to an upload", UploadReply, ["NXUR"; 2],
        decode_upload_reply, encode_upload_reply, encode_upload_reply_in;
    "the request of a backup download", BackupDownloadRequest, ["NXBQ"; 2],
        decode_backup_request, encode_backup_request, encode_backup_request_in;
    "a message of a backup download", BackupDownloadMessage, ["NXBD"; 2],
        decode_backup, encode_backup, encode_backup_in;
    "a message of a restore", RestoreMessage, ["NXRM"; 2],
        decode_restore, encode_restore, encode_restore_in;
    "the reply to a restore", RestoreReply, ["NXRR"; 2],
        decode_restore_reply, encode_restore_reply, encode_restore_reply_in;
    "the rows nested in a state inspection", RowBatch, ["NXRB"; 2],
        decode_state_rows, encode_state_rows, encode_state_rows_in;
}

fn decode<T: Table>(frame: &Frame, identifier: &str, limit: usize) -> Result<T, Violation> {
    let len = frame.len();
    if len > limit {
        let message = format!("a frame has {len} bytes, above the limit of {limit}");
        return Err(Violation::new("F-3", message));
    }
    match frame.get(4..8) {
        None => Err(Violation::new("F-3", "a frame has fewer than 8 bytes")),
        Some(actual) if actual != identifier.as_bytes() => {
            Err(Violation::new("F-3", "a frame has the wrong identifier"))
        }
        Some(_) => read(frame, follow(frame, 0).unwrap_or(len)),
    }
}

/// Reads the table at `position`, within the verifier limits of F-3.
pub(crate) fn read<T: Table>(frame: &Frame, position: usize) -> Result<T, Violation> {
    let options = VerifierOptions {
        max_depth: frame.dialect().limits.depth,
        max_tables: frame.len() / 4,
        max_apparent_size: frame.len().saturating_mul(8),
        ignore_missing_null_terminator: false,
    };
    T::read(frame, &mut Verifier::new(&options, frame), position)
}

fn encode<T: Table>(
    message: &T,
    identifier: &str,
    dialect: &Dialect,
    limit: usize,
) -> Result<Vec<u8>, EncodeError> {
    let mut encoder = Encoder::new(*dialect, limit);
    let root = message.write(&mut encoder)?;
    encoder.finish(root, identifier)
}

/// Like [`decode_server`], with the larger size limit of a reassembled reply.
pub(crate) fn decode_joined(frame: &Frame) -> Result<ServerMessage, Violation> {
    let dialect = frame.dialect();
    decode(
        frame,
        dialect.protocol.identifier(),
        dialect.limits.transfer,
    )
}

/// An encoded request. A large batch is referenced instead of copied.
#[derive(Debug, Clone, PartialEq)]
pub struct Outgoing {
    /// The bytes before the batch, or the whole frame if `batch` is empty.
    pub head: Vec<u8>,
    pub batch: Bytes,
    /// The number of zero bytes after the batch.
    pub padding: usize,
}

impl From<Vec<u8>> for Outgoing {
    fn from(head: Vec<u8>) -> Self {
        Self {
            head,
            batch: Bytes::new(),
            padding: 0,
        }
    }
}

impl Outgoing {
    /// Returns the size of the frame in bytes.
    pub fn size(&self) -> u64 {
        let parts = [self.head.len(), self.batch.len(), self.padding];
        parts.into_iter().map(|bytes| bytes as u64).sum()
    }

    /// Copies the frame into one buffer.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut frame = [self.head.as_slice(), &self.batch].concat();
        frame.resize(frame.len().saturating_add(self.padding), 0);
        frame
    }
}

/// Smaller batches are copied into the frame.
const MIN_SHARED_BATCH_BYTES: usize = 4096;

/// Like [`encode_client_in`], but does not copy a large batch.
///
/// # Errors
/// The message exceeds a limit (F-6), or the protocol version cannot represent it.
pub fn encode_request(
    mut message: ClientMessage,
    dialect: &Dialect,
) -> Result<Outgoing, EncodeError> {
    let batch = match &mut message.request {
        ClientRequest::SubmitBatchRequest(submit)
            if submit.batch.len() >= MIN_SHARED_BATCH_BYTES =>
        {
            &mut submit.batch
        }
        _ => return Ok(encode_client_in(&message, dialect)?.into()),
    };
    // The batch comes last in the frame, so a short placeholder whose length is equal modulo 8
    // produces the same head.
    let stub_batch = batch.slice(..8 + batch.len() % 8);
    let batch = std::mem::replace(batch, stub_batch.clone());
    let padding = batch.len().next_multiple_of(4) - batch.len();
    let mut head = encode_client_in(&message, dialect)?;
    head.truncate(head.len().saturating_sub(stub_batch.len() + padding));
    let limit = dialect.limits.frame;
    let too_large = || EncodeError::TooLarge { limit };
    let length = u32::try_from(batch.len()).map_err(|_| too_large())?;
    if let Some(length_field) = head.last_chunk_mut() {
        *length_field = length.to_le_bytes();
    }
    if head.len().saturating_add(batch.len() + padding) > limit {
        return Err(too_large());
    }
    Ok(Outgoing {
        head,
        batch,
        padding,
    })
}

/// Encodes a reply as transfer parts of at most `part_bytes` bytes each (F-7). `part_bytes` is
/// clamped so that each part is non-empty and fits a frame.
///
/// # Errors
/// The message is not a Reply, or exceeds the transfer limit.
pub fn encode_server_reply_parts(
    message: &ServerMessage,
    dialect: &Dialect,
    part_bytes: usize,
) -> Result<Vec<Vec<u8>>, EncodeError> {
    let ServerBody::Reply(reply) = &message.body else {
        return Err(EncodeError::NotAReply);
    };
    let identifier = dialect.protocol.identifier();
    let encoded = Bytes::from(encode(
        message,
        identifier,
        dialect,
        dialect.limits.transfer,
    )?);
    split_reply(reply.request_id, &encoded, dialect, part_bytes)
}

/// Splits an encoded reply into transfer parts, like [`encode_server_reply_parts`].
///
/// # Errors
/// A part exceeds a limit (F-6).
pub fn split_reply(
    request_id: u64,
    encoded: &Bytes,
    dialect: &Dialect,
    part_bytes: usize,
) -> Result<Vec<Vec<u8>>, EncodeError> {
    // A part's own tables take less than this.
    const OVERHEAD: usize = 256;
    let part_bytes = part_bytes.clamp(1, dialect.limits.frame.saturating_sub(OVERHEAD).max(1));
    let mut parts = Vec::new();
    let mut offset = 0;
    while offset < encoded.len() {
        let end = offset.saturating_add(part_bytes).min(encoded.len());
        let part = TransferPart {
            total_bytes: encoded.len() as u64,
            offset: offset as u64,
            chunk: encoded.slice(offset..end),
        };
        let body = ReplyBody::TransferPart(part);
        let body = ServerBody::Reply(Reply { request_id, body });
        parts.push(encode_server_in(&ServerMessage { body }, dialect)?);
        offset = end;
    }
    Ok(parts)
}

/// Returns the request id of a frame that is well-formed but may have an invalid value (F-4), so
/// that a server can reject the request and keep the session.
pub fn client_request_id(frame: &Frame) -> Option<u64> {
    match decode_client(frame) {
        Err(violation) if violation.rule() != "F-4" => None,
        _ => {
            let id = field(frame, follow(frame, 0)?, 4)?;
            Some(u64::from_le_bytes(array(frame, id)?)).filter(|id| *id != 0)
        }
    }
}
