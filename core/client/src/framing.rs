//! gRPC message framing: a flag byte and a four-byte length before each message (T-1).

use bytes::{Buf, Bytes, BytesMut};
use nervix_wire::{Frame, Outgoing, FRAME_LIMIT};

const PREFIX_BYTES: usize = 5;

/// Smaller chunks are coalesced, so that they do not each pin a large receive buffer.
const COALESCE_BYTES: usize = 4096;

/// An outgoing message: prefix and head, batch, and padding.
#[derive(Debug)]
pub(crate) struct Message {
    pieces: [Bytes; 3],
}

impl Message {
    /// Returns `None` if the length does not fit the prefix.
    pub(crate) fn new(frame: impl Into<Outgoing>) -> Option<Self> {
        let Outgoing {
            head,
            batch,
            padding,
        } = frame.into();
        let length = head.len().checked_add(batch.len())?.checked_add(padding)?;
        let mut first = Vec::with_capacity(PREFIX_BYTES.saturating_add(head.len()));
        first.push(0);
        first.extend_from_slice(&u32::try_from(length).ok()?.to_be_bytes());
        first.extend_from_slice(&head);
        let end = Bytes::from_static(&[0; 4]).split_to(padding.min(4));
        Some(Self {
            pieces: [first.into(), batch, end],
        })
    }
}

impl Buf for Message {
    fn remaining(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        let next = self.pieces.iter().find(|piece| !piece.is_empty());
        next.map_or(&[], |piece| piece)
    }

    fn advance(&mut self, mut count: usize) {
        for piece in &mut self.pieces {
            let consumed = count.min(piece.len());
            piece.advance(consumed);
            count = count.saturating_sub(consumed);
        }
    }
}

/// Reassembles frames from received chunks.
#[derive(Debug)]
pub(crate) struct Assembler {
    /// The maximum message size in bytes.
    limit: usize,
    prefix: Vec<u8>,
    /// The length of the message being read, once its prefix is complete.
    expected_len: Option<usize>,
    buffered: usize,
    pieces: Vec<Bytes>,
    tail: BytesMut,
}

impl Default for Assembler {
    fn default() -> Self {
        Self {
            limit: FRAME_LIMIT,
            prefix: Vec::new(),
            expected_len: None,
            buffered: 0,
            pieces: Vec::new(),
            tail: BytesMut::new(),
        }
    }
}

impl Assembler {
    /// Sets the maximum message size in bytes (F-10).
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Consumes a chunk and passes each completed frame to `on_frame`. An error is a protocol
    /// violation, after which the assembler must not be used.
    pub(crate) fn push(
        &mut self,
        mut piece: Bytes,
        mut on_frame: impl FnMut(Frame),
    ) -> Result<(), String> {
        loop {
            let expected_len = match self.expected_len {
                Some(expected_len) => expected_len,
                None => {
                    let missing = PREFIX_BYTES
                        .saturating_sub(self.prefix.len())
                        .min(piece.len());
                    self.prefix.extend_from_slice(&piece.split_to(missing));
                    let [flag, length @ ..] = self.prefix.as_slice() else {
                        return Ok(());
                    };
                    let Ok(length) = <[u8; 4]>::try_from(length) else {
                        return Ok(());
                    };
                    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                    if *flag != 0 {
                        return Err(format!(
                            "a message has the compression flag {flag}, but compression is disabled"
                        ));
                    }
                    if length > self.limit {
                        let limit = self.limit;
                        return Err(format!(
                            "a message of {length} bytes is longer than the frame limit of {limit}"
                        ));
                    }
                    self.prefix.clear();
                    self.expected_len = Some(length);
                    length
                }
            };
            let missing = expected_len.saturating_sub(self.buffered);
            if piece.len() < missing {
                self.buffer(piece);
                return Ok(());
            }
            let last = piece.split_to(missing);
            let frame = if self.buffered == 0 {
                Frame::received(expected_len, &[&last])
            } else {
                let tail = std::mem::take(&mut self.tail);
                let parts = self.pieces.iter().map(Bytes::as_ref);
                let parts: Vec<&[u8]> = parts.chain([tail.as_ref(), last.as_ref()]).collect();
                Frame::received(expected_len, &parts)
            };
            self.pieces.clear();
            self.buffered = 0;
            self.expected_len = None;
            on_frame(frame);
        }
    }

    /// Returns whether a message is partially received.
    pub(crate) fn is_partial(&self) -> bool {
        self.expected_len.is_some() || !self.prefix.is_empty()
    }

    fn buffer(&mut self, piece: Bytes) {
        if piece.is_empty() {
            return;
        }
        self.buffered = self.buffered.saturating_add(piece.len());
        if piece.len() < COALESCE_BYTES {
            self.tail.extend_from_slice(&piece);
            return;
        }
        if !self.tail.is_empty() {
            self.pieces.push(self.tail.split().freeze());
        }
        self.pieces.push(piece);
    }
}

#[cfg(test)]
#[allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn wire(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            let mut message = Message::new(frame.clone()).unwrap();
            while message.has_remaining() {
                let chunk = message.chunk().len().min(3);
                bytes.extend_from_slice(&message.chunk()[..chunk]);
                message.advance(chunk);
            }
        }
        bytes
    }

    proptest! {
        // rule: F-2
        #[test]
        fn frames_round_trip(
            sizes in prop::collection::vec(prop_oneof![0..20_usize, 4000..20_000_usize], 0..6),
            pieces in prop::collection::vec(prop_oneof![0..8_usize, 4000..9000_usize], 1..12),
        ) {
            let frames: Vec<Vec<u8>> = (1..)
                .zip(&sizes)
                .map(|(seed, size)| (0..*size).map(|index| (index * seed) as u8).collect())
                .collect();
            let mut bytes = Bytes::from(wire(&frames));
            let mut assembler = Assembler::default();
            let mut received = Vec::new();
            for size in pieces.iter().cycle() {
                if bytes.is_empty() {
                    break;
                }
                let piece = bytes.split_to((*size).max(1).min(bytes.len()));
                assembler.push(piece, |frame| received.push(frame.as_slice().to_vec())).unwrap();
            }
            prop_assert_eq!(received, frames);
            prop_assert!(!assembler.is_partial());
        }
    }

    // rule: F-3, T-1
    #[test]
    fn rejects_oversized_and_compressed_messages() {
        let limit = u32::try_from(FRAME_LIMIT).unwrap();
        for (flag, length, legal) in [
            (0, limit, true),
            (0, limit + 1, false),
            (0, u32::MAX, false),
            (1, 8, false),
            (2, 8, false),
        ] {
            let mut prefix = vec![flag];
            prefix.extend(length.to_be_bytes());
            let mut assembler = Assembler::default();
            let result = assembler.push(Bytes::from(prefix), |_| panic!("no frame is complete"));
            assert_eq!(result.is_ok(), legal, "{flag} {length}");
        }
    }

    #[test]
    fn small_chunks_are_coalesced() {
        let frame = vec![7; 100_000];
        let mut assembler = Assembler::default();
        let mut received = Vec::new();
        for byte in wire(std::slice::from_ref(&frame)) {
            assembler
                .push(Bytes::from(vec![byte]), |frame| received.push(frame))
                .unwrap();
            assert!(assembler.pieces.is_empty());
        }
        assert_eq!(received.first().unwrap().as_slice(), frame);
    }
}
