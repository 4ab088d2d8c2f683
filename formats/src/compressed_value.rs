//! A compressed value in a value-log record.
//!
//! ```text
//! compressed := head [16], codec u8, value_len u32, frame*
//! frame      := stored_len u32, bytes
//! ```
//! `head` is the start of the value itself, so that a reader of its first bytes needs no codec. The frames
//! hold the rest, [`FRAME_BYTES`] each and the last one fewer. A frame whose `stored_len` equals its share is
//! not compressed.

use alloc::vec::Vec;

use crate::block::Codec;
use crate::bytes::{Malformed, Reader};
use crate::key::VALUE_BYTES_MAX;

/// The length of the uncompressed start.
pub const HEAD_BYTES: usize = 16;
/// The bytes of the value in one frame.
pub const FRAME_BYTES: usize = 256 << 10;

/// Appends all that precedes the frames of a value of `value_len` bytes.
pub fn begin(head: &[u8; HEAD_BYTES], codec: Codec, value_len: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(head);
    out.push(codec as u8);
    out.extend_from_slice(&value_len.to_le_bytes());
}

/// Appends a frame.
pub fn push_frame(stored: &[u8], out: &mut Vec<u8>) {
    assert!(stored.len() <= FRAME_BYTES);
    out.extend_from_slice(&(stored.len() as u32).to_le_bytes());
    out.extend_from_slice(stored);
}

/// Reads a compressed value frame by frame.
pub struct Decoder<'a> {
    /// The start of the value.
    pub head: [u8; HEAD_BYTES],
    /// The number of the [`Codec`].
    pub codec: u8,
    /// The length that the value claims.
    pub value_len: usize,
    left: usize,
    reader: Reader<'a>,
}

impl<'a> Decoder<'a> {
    /// Reads all that precedes the frames.
    pub fn new(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let head = reader.array("start of a compressed value")?;
        let codec = reader.u8("codec of a compressed value")?;
        let value_len = reader.u32("length of a compressed value")? as usize;
        if !(HEAD_BYTES..=VALUE_BYTES_MAX).contains(&value_len) {
            return Err(reader.malformed("length of a compressed value"));
        }
        Ok(Self { head, codec, value_len, left: value_len - HEAD_BYTES, reader })
    }

    /// Returns the stored bytes of the next frame, and how many bytes of the value they hold.
    pub fn next_frame(&mut self) -> Result<Option<(&'a [u8], usize)>, Malformed> {
        if self.left == 0 && self.reader.remaining() == 0 {
            return Ok(None);
        }
        let raw_len = self.left.min(FRAME_BYTES);
        let stored_len = self.reader.u32("frame of a compressed value")? as usize;
        if !(1..=raw_len).contains(&stored_len) {
            return Err(self.reader.malformed("frame length of a compressed value"));
        }
        self.left -= raw_len;
        Ok(Some((self.reader.take(stored_len, "frame of a compressed value")?, raw_len)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vlog::tests::assert_golden;

    #[test]
    fn encoding_gives_the_golden_bytes_and_decodes_again() {
        let mut out = Vec::new();
        begin(b"0123456789abcdef", Codec::Lz4, 100, &mut out);
        push_frame(b"xyz", &mut out);
        assert_golden(
            &out,
            "0-16   30313233343536373839616263646566  head
             16-17  01        LZ4
             17-21  64000000  value length
             21-25  03000000  stored length
             25-28  78797a    frame",
        );
        let mut decoder = Decoder::new(&out).unwrap();
        assert_eq!(decoder.next_frame(), Ok(Some((&b"xyz"[..], 84))));
        assert_eq!(decoder.next_frame(), Ok(None));
    }
}
