//! Converts UTF-16, which Windows spreadsheets and editors save as "Unicode", to UTF-8.
//!
//! 1. Valid input converts losslessly. An unpaired surrogate or a truncated code unit is an error that
//!    carries its offset; the streaming decoder first returns all the text before it.
//! 2. The streaming decoder's memory is bounded by the input's buffer size.

use std::fmt;
use std::io::{self, BufRead, Read};

/// The byte order of a UTF-16 code unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// UTF-16LE.
    LowFirst,
    /// UTF-16BE.
    HighFirst,
}

/// The error for an incomplete UTF-16 character: an unpaired surrogate or a truncated code unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Broken {
    /// The byte offset of the incomplete character in the UTF-16 input.
    pub at: u64,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the text is in UTF-16 and has an incomplete character after {} bytes: save it as UTF-8",
            self.at
        )
    }
}

impl std::error::Error for Broken {}

/// Appends `bytes` to `text` as UTF-8, stopping at the first incomplete character. Returns the number of
/// bytes consumed, and whether more input could complete the next character.
fn decode(bytes: &[u8], order: Order, text: &mut Vec<u8>) -> (usize, bool) {
    let (pairs, _) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| match order {
        Order::LowFirst => u16::from_le_bytes(*pair),
        Order::HighFirst => u16::from_be_bytes(*pair),
    });
    let mut taken = 0;
    for character in char::decode_utf16(units) {
        let Ok(character) = character else {
            // A high surrogate at the end of the input may still be completed by the next read.
            let is_first = character.is_err_and(|half| half.unpaired_surrogate() < 0xdc00);
            return (taken, is_first && bytes.len() < taken + 4);
        };
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        taken += 2 * character.len_utf16();
    }
    (taken, true)
}

/// Converts a whole UTF-16 text to UTF-8.
///
/// # Errors
/// [`Broken`] if the text has an incomplete character.
pub fn decoded(bytes: &[u8], order: Order) -> Result<Vec<u8>, Broken> {
    let mut text = Vec::with_capacity(bytes.len());
    let (taken, _) = decode(bytes, order, &mut text);
    if taken == bytes.len() { Ok(text) } else { Err(Broken { at: taken as u64 }) }
}

/// A reader that converts a UTF-16 stream to UTF-8.
pub struct Decoder<R> {
    input: R,
    order: Order,
    /// Input bytes that have been read but not yet decoded.
    raw: Vec<u8>,
    /// Decoded UTF-8, of which the caller has consumed the first `given` bytes.
    text: Vec<u8>,
    given: usize,
    /// The number of input bytes decoded so far.
    taken: u64,
}

impl<R: BufRead> Decoder<R> {
    /// Wraps `input`, whose byte order mark must already have been consumed.
    pub const fn new(input: R, order: Order) -> Self {
        Self { input, order, raw: Vec::new(), text: Vec::new(), given: 0, taken: 0 }
    }
}

impl<R: BufRead> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.given == self.text.len() {
            self.text.clear();
            self.given = 0;
            let (taken, may_go_on) = decode(&self.raw, self.order, &mut self.text);
            self.raw.drain(..taken);
            self.taken += taken as u64;
            if taken > 0 {
                continue;
            }
            let there = if may_go_on { self.input.fill_buf()? } else { &[] };
            if there.is_empty() {
                if self.raw.is_empty() {
                    break;
                }
                return Err(io::Error::new(io::ErrorKind::InvalidData, Broken { at: self.taken }));
            }
            self.raw.extend_from_slice(there);
            let read = there.len();
            self.input.consume(read);
        }
        Ok(&self.text[self.given..])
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
    use super::*;

    fn encoded(text: &str, order: Order) -> Vec<u8> {
        let to_bytes = if order == Order::LowFirst { u16::to_le_bytes } else { u16::to_be_bytes };
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn a_stream_in_pieces_of_any_size_gives_the_same_text() {
        let text = "a\t\u{e9}\u{4f60}\u{1f600}\r\n\0\u{10ffff}";
        for order in [Order::LowFirst, Order::HighFirst] {
            let bytes = encoded(text, order);
            assert_eq!(decoded(&bytes, order).as_deref(), Ok(text.as_bytes()));
            for size in 1..=bytes.len() {
                let mut read = String::new();
                let input = io::BufReader::with_capacity(size, &bytes[..]);
                Decoder::new(input, order).read_to_string(&mut read).expect("a text");
                assert_eq!(read, text, "pieces of {size}");
            }
        }
    }

    #[test]
    fn a_truncated_character_is_reported_after_the_text_before_it() {
        let order = Order::HighFirst;
        for rest in [&b"\0"[..], b"\xd8\x3d", b"\xd8\x3d\xde", b"\xd8\x3d\0a", b"\xde\0\0a\0b"] {
            let bytes = [&encoded("ab", order)[..], rest].concat();
            assert_eq!(decoded(&bytes, order), Err(Broken { at: 4 }), "{rest:?}");
            for size in 1..=bytes.len() {
                let mut read = Vec::new();
                let input = io::BufReader::with_capacity(size, &bytes[..]);
                let error = Decoder::new(input, order).read_to_end(&mut read).expect_err("half a character");
                assert_eq!((&read[..], error.kind()), (&b"ab"[..], io::ErrorKind::InvalidData), "{rest:?}");
                assert!(error.to_string().contains("after 4 bytes"), "{error}");
            }
        }
    }
}
