//! Feeds a stream to [`char::decode_utf16`]. Windows spreadsheets and editors save UTF-16 as "Unicode".
//!
//! Memory is bounded by the input's buffer size.

use std::io::{self, BufRead, Read};

use super::Unreadable;

/// A reader that converts a UTF-16 stream to UTF-8.
pub(super) struct Decoder<R> {
    input: R,
    /// Reads a code unit in the stream's byte order.
    unit: fn([u8; 2]) -> u16,
    /// Input bytes that have been read but not yet decoded.
    raw: Vec<u8>,
    /// Decoded UTF-8, of which the caller has consumed the first `given` bytes.
    text: String,
    given: usize,
    /// The number of input bytes decoded so far.
    taken: u64,
}

impl<R: BufRead> Decoder<R> {
    pub(super) const fn new(input: R, unit: fn([u8; 2]) -> u16) -> Self {
        Self { input, unit, raw: Vec::new(), text: String::new(), given: 0, taken: 0 }
    }

    /// Replaces `text` with the characters of `raw` before the first incomplete one.
    fn decode(&mut self) {
        let units = self.raw.as_chunks().0.iter().copied().map(self.unit);
        self.text = char::decode_utf16(units).map_while(Result::ok).collect();
        self.given = 0;

        let taken = 2 * self.text.encode_utf16().count();
        self.raw.drain(..taken);
        self.taken += taken as u64;
    }
}

impl<R: BufRead> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.given == self.text.len() {
            // More input can complete a character only if it has fewer than the four bytes of a surrogate pair.
            let more = if self.raw.len() < 4 { self.input.fill_buf()? } else { &[] };
            if more.is_empty() && self.raw.is_empty() {
                break;
            }
            if more.is_empty() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    Unreadable::Incomplete { at: self.taken },
                ));
            }

            self.raw.extend_from_slice(more);
            let read = more.len();
            self.input.consume(read);
            self.decode();
        }
        Ok(&self.text.as_bytes()[self.given..])
    }

    fn consume(&mut self, bytes: usize) {
        self.given = (self.given + bytes).min(self.text.len());
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(to)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Encoding, decode};
    use super::*;

    fn encoded(text: &str, order: Encoding) -> Vec<u8> {
        let to_bytes = if order == Encoding::Utf16Le { u16::to_le_bytes } else { u16::to_be_bytes };
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn a_stream_in_pieces_of_any_size_gives_the_same_text() {
        let text = "a\t\u{e9}\u{4f60}\u{1f600}\r\n\0\u{10ffff}";
        for order in [Encoding::Utf16Le, Encoding::Utf16Be] {
            let bytes = encoded(text, order);
            assert_eq!(
                decode(&[&encoded("\u{feff}", order)[..], &bytes].concat()).as_deref(),
                Ok(text.as_bytes())
            );
            for size in 1..=bytes.len() {
                let mut read = String::new();
                let input = io::BufReader::with_capacity(size, &bytes[..]);
                order.reader(input).read_to_string(&mut read).expect("a text");
                assert_eq!(read, text, "pieces of {size}");
            }
        }
    }

    #[test]
    fn a_truncated_character_is_reported_after_the_text_before_it() {
        let order = Encoding::Utf16Be;
        for rest in [&b"\0"[..], b"\xd8\x3d", b"\xd8\x3d\xde", b"\xd8\x3d\0a", b"\xde\0\0a\0b"] {
            let bytes = [&encoded("ab", order)[..], rest].concat();
            assert_eq!(
                decode(&[&encoded("\u{feff}", order)[..], &bytes].concat()),
                Err(Unreadable::Incomplete { at: 4 }),
                "{rest:?}"
            );
            for size in 1..=bytes.len() {
                let mut read = Vec::new();
                let input = io::BufReader::with_capacity(size, &bytes[..]);
                let error = order.reader(input).read_to_end(&mut read).expect_err("half a character");
                assert_eq!((&read[..], error.kind()), (&b"ab"[..], io::ErrorKind::InvalidData), "{rest:?}");
                assert!(error.to_string().contains("after 4 bytes"), "{error}");
            }
        }
    }
}
