//! A server frame that decodes must round-trip.

use nervix_wire::types::ServerBody;
use nervix_wire::{decode_server, encode_server, Frame};

use crate::assert_same;

pub fn run(data: &[u8]) {
    let Ok(message) = decode_server(&Frame::copy_from(data)) else {
        return;
    };
    if let ServerBody::SubscriptionRows(rows) = &message.body {
        let _ = rows.to_values();
        let _ = rows.row_count();
        return;
    }
    // Re-encoding duplicates shared tables, which may exceed the size limit.
    if let Ok(bytes) = encode_server(&message) {
        assert_same(&decode_server(&Frame::copy_from(&bytes)).unwrap(), &message);
    }
}
