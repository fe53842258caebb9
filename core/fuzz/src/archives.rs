//! Feeds each input to the decoders of all six upload, download and restore roots.

use nervix_wire::Frame;

use crate::assert_same;

macro_rules! round_trip {
    ($frame:expr, $decode:ident, $encode:ident) => {
        if let Ok(message) = nervix_wire::$decode($frame) {
            if let Ok(bytes) = nervix_wire::$encode(&message) {
                let decoded = nervix_wire::$decode(&Frame::copy_from(&bytes)).unwrap();
                assert_same(&decoded, &message);
            }
        }
    };
}

pub fn run(data: &[u8]) {
    let frame = &Frame::copy_from(data);
    round_trip!(frame, decode_upload, encode_upload);
    round_trip!(frame, decode_upload_reply, encode_upload_reply);
    round_trip!(frame, decode_backup_request, encode_backup_request);
    round_trip!(frame, decode_backup, encode_backup);
    round_trip!(frame, decode_restore, encode_restore);
    round_trip!(frame, decode_restore_reply, encode_restore_reply);
}
