//! Detects and normalizes the encoding and line endings of an input.
//!
//! 1. UTF-8, with or without a byte order mark, and raw bytes pass through. UTF-16 is converted to UTF-8.
//!    UTF-32 is rejected.
//! 2. Lines end with LF or CR LF. An input without any LF may use CR, as classic Mac OS did.

use std::io::{self, BufRead, BufReader, Read};

use nokv_db::text::utf16::{Decoder, Order};
use nokv_db::text::{MARK_BYTES_MAX, Unreadable, after_mark};

use super::source::BUFFER_BYTES;

/// The magic bytes of a Redis RDB file.
const RDB_MAGICS: [&[u8]; 2] = [b"REDIS0", b"VALKEY0"];
/// Maximum bytes inspected to detect the encoding and format.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The first bytes of an input: at least one line, unless that exceeds 16 KiB.
#[derive(Debug, Default)]
pub struct Head {
    /// The bytes, without a byte order mark.
    pub bytes: Vec<u8>,
    /// `bytes` is the entire input.
    pub is_whole: bool,
    /// The input had a byte order mark or was UTF-16, so `nokv export` did not write it.
    pub had_mark: bool,
}

impl Head {
    /// Returns whether the input is a Redis RDB file.
    pub fn is_rdb(&self) -> bool {
        RDB_MAGICS.iter().any(|magic| self.bytes.starts_with(magic))
    }

    /// Returns whether the input is an append-only file of Redis that has no dump at its start.
    pub(crate) fn is_commands(&self) -> bool {
        starts_commands(&self.bytes)
    }

    /// Returns the complete lines, with their line endings.
    pub fn lines(&self) -> &[u8] {
        let end = self.bytes.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        if self.is_whole || end == 0 { &self.bytes } else { &self.bytes[..end] }
    }
}

/// An append-only file starts with the count of a command's arguments, or with a time.
fn starts_commands(head: &[u8]) -> bool {
    let Some(rest) = head.strip_prefix(b"*").or_else(|| head.strip_prefix(b"#TS:")) else { return false };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && matches!(rest[digits..], [b'\r', b'\n'] | [b'\r', b'\n', b'$' | b'*', ..])
}

/// The head of an input, and a reader for the whole input including the head.
pub type Opened = (Head, Box<dyn BufRead>);

/// Reads the head of `input`. The flag is true if the input ended.
fn take_head(input: &mut dyn BufRead) -> io::Result<(Vec<u8>, bool)> {
    let mut bytes = Vec::new();
    // Read no more than necessary: the writer of a pipe may be waiting for our output.
    while bytes.len() < HEAD_BYTES_MAX && (bytes.len() < MARK_BYTES_MAX || !bytes.contains(&b'\n')) {
        let there = match input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other?,
        };
        if there.is_empty() {
            return Ok((bytes, true));
        }
        let take = there.len().min(HEAD_BYTES_MAX - bytes.len());
        bytes.extend_from_slice(&there[..take]);
        input.consume(take);
    }
    Ok((bytes, false))
}

/// Inspects the head of `input`, and returns a reader that yields UTF-8 with LF or CR LF line endings.
///
/// # Errors
/// The outer error is an I/O error, the inner one an unsupported encoding.
pub fn open(mut input: Box<dyn BufRead>) -> io::Result<Result<Opened, Unreadable>> {
    let (mut bytes, mut is_whole) = take_head(&mut input)?;
    if RDB_MAGICS.iter().any(|magic| bytes.starts_with(magic)) || starts_commands(&bytes) {
        // The files of Redis are binary, so pass them through unchanged.
        let input = io::Cursor::new(bytes.clone()).chain(input);
        return Ok(Ok((Head { bytes, is_whole, had_mark: false }, Box::new(input))));
    }

    let (text, order) = match after_mark(&bytes) {
        Ok((text, order)) => (text, order.or_else(|| find_utf16(&bytes))),
        Err(cause) => return Ok(Err(cause)),
    };
    let had_mark = text.len() < bytes.len() || order.is_some();
    bytes = text.to_vec();
    if let Some(order) = order {
        input = Box::new(Decoder::new(io::Cursor::new(bytes).chain(input), order));
        (bytes, is_whole) = take_head(&mut input)?;
    }

    let ends_with_cr = !bytes.contains(&b'\n') && bytes.iter().rev().skip(1).any(|b| *b == b'\r');
    let text = io::Cursor::new(bytes.clone()).chain(input);
    let text: Box<dyn BufRead> = if ends_with_cr {
        to_lf(&mut bytes);
        Box::new(BufReader::with_capacity(BUFFER_BYTES, CrToLf(text)))
    } else {
        Box::new(text)
    };
    Ok(Ok((Head { bytes, is_whole, had_mark }, text)))
}

/// Detects UTF-16 without a byte order mark: all ASCII characters, including line endings and tabs, have
/// their zero byte on the same side, and no code unit is zero.
fn find_utf16(head: &[u8]) -> Option<Order> {
    let (pairs, _) = head.as_chunks::<2>();
    let zeros = [0, 1].map(|side| pairs.iter().filter(|pair| pair[side] == 0).count());
    let separates = |byte: u8| matches!(byte, b'\t' | b'\n' | b'\r');
    let of_text = |side: usize| {
        zeros[side] * 4 >= pairs.len()
            && zeros[1 - side] == 0
            && pairs
                .iter()
                .all(|pair| !separates(pair[side]) && (!separates(pair[1 - side]) || pair[side] == 0))
    };
    let sides = [(0, Order::HighFirst), (1, Order::LowFirst)];
    sides.into_iter().find(|(side, _)| pairs.len() >= 2 && of_text(*side)).map(|(_, order)| order)
}

fn to_lf(text: &mut [u8]) {
    text.iter_mut().filter(|b| **b == b'\r').for_each(|b| *b = b'\n');
}

/// A reader that converts CR line endings to LF.
struct CrToLf<R>(R);

impl<R: Read> Read for CrToLf<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buf)?;
        to_lf(&mut buf[..read]);
        Ok(read)
    }
}
