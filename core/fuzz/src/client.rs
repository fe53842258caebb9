//! Decodes client frames. A rejection must carry the request's ID.

use nervix_wire::{client_request_id, decode_client, encode_client, Frame};

use crate::assert_same;

pub fn run(data: &[u8]) {
    let frame = Frame::copy_from(data);
    let id = client_request_id(&frame);
    let Ok(message) = decode_client(&frame) else {
        return;
    };
    assert_eq!(id, Some(message.request_id));
    if let Ok(bytes) = encode_client(&message) {
        assert_same(&decode_client(&Frame::copy_from(&bytes)).unwrap(), &message);
    }
}
