//! The session protocol's wire format: generated types, limits, validation and decoding (F-3, F-4,
//! F-5, R-2), encoding (F-2, F-5, F-6), and reassembly of multi-part replies (F-7).
//!
//! This crate has no session state. The engine correlates requests and reacts to violations.

#![forbid(unsafe_code)]

pub mod buffers;
mod cells;
mod codec;
mod dialect;
mod encoder;
mod frame;
mod outcome;
mod peek;
mod raw;
mod rows;
mod rules;
mod table;
mod transfer;
mod violation;
mod walk;

// Some union members are much larger than others, but they are rarely moved.
#[allow(clippy::large_enum_variant)]
pub mod types;

pub use codec::{
    client_request_id, decode_backup, decode_backup_request, decode_client, decode_restore,
    decode_restore_reply, decode_server, decode_state_rows, decode_upload, decode_upload_reply,
    encode_backup, encode_backup_in, encode_backup_request, encode_backup_request_in,
    encode_client, encode_client_in, encode_request, encode_restore, encode_restore_in,
    encode_restore_reply, encode_restore_reply_in, encode_server, encode_server_in,
    encode_server_reply_parts, encode_state_rows, encode_state_rows_in, encode_upload,
    encode_upload_in, encode_upload_reply, encode_upload_reply_in, split_reply, Outgoing,
};
pub use dialect::{Dialect, Limits, ProtocolVersion};
pub use frame::Frame;
pub use rows::{encode_rows, CellRef, Cells, CheckedRows, ListIter, ListRef, Part, RowsFrame};
pub use transfer::Reassembler;
pub use violation::{EncodeError, Violation, ViolationKind};

/// The default maximum frame size, in bytes (F-3, F-6).
pub const FRAME_LIMIT: usize = 4 * 1024 * 1024;
/// The default maximum size of a reassembled reply, in bytes (F-7).
pub const TRANSFER_LIMIT: usize = 64 * 1024 * 1024;
/// The default maximum size of an outgoing string, in bytes (F-6).
pub const STRING_LIMIT: usize = 64 * 1024 * 1024;
/// The default maximum length of an outgoing vector, other than bytes (F-6).
pub const ENTRIES_LIMIT: usize = 262_144;
/// The default maximum nesting depth of tables (F-3, F-6).
pub const DEPTH_LIMIT: usize = 64;
