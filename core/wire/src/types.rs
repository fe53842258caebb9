//! The values of the session protocol as owned Rust types, one for each declaration of the schema.

use bytes::Bytes;
use flatbuffers::Verifier;

use crate::encoder::{Encoder, Offset, Value};
use crate::frame::Frame;
use crate::rows::RowsFrame;
use crate::rules;
pub use crate::table::Unread;
use crate::table::{
    choice, is_present, member, pair, per_version, table, types, union, Field, FieldCursor, Table,
};
use crate::violation::{EncodeError, Violation};

include!("schema.rs");
