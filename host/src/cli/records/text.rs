//! How the text of an input is written: its encoding, and how its lines end.
//!
//! 1. UTF-8, with or without a byte order mark, or bytes that are meant as they are. UTF-16 becomes UTF-8, and UTF-32 is refused.
//! 2. Lines end with LF or CR LF. An input without any LF may end them with CR, as an old Macintosh does.

use std::io::{self, BufRead, BufReader, Read};

use nokv_db::text::utf16::{Decoder, Order};
use nokv_db::text::{MARK_BYTES_MAX, Unreadable, after_mark};

use super::source::BUFFER_BYTES;

/// What a dump of Redis begins with.
const RDB_MAGIC: &[u8] = b"REDIS0";
/// An input is judged by so many bytes at most.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The beginning of a text, up to some line end at least.
#[derive(Debug, Default)]
pub struct Head {
    /// Its bytes, without a mark.
    pub bytes: Vec<u8>,
    /// There is nothing behind them.
    pub is_whole: bool,
    /// There was a byte order mark, or it is UTF-16: another program wrote it.
    pub had_mark: bool,
}

impl Head {
    /// Is it a dump of Redis, and no text?
    pub fn is_rdb(&self) -> bool {
        self.bytes.starts_with(RDB_MAGIC)
    }

    /// The lines that are there whole, with their ends.
    pub fn lines(&self) -> &[u8] {
        let end = self.bytes.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        if self.is_whole || end == 0 { &self.bytes } else { &self.bytes[..end] }
    }
}

/// The beginning of an input, and all of it.
pub type Opened = (Head, Box<dyn BufRead>);

/// Takes the beginning of `input`; true if there is nothing behind it.
fn take_head(input: &mut dyn BufRead) -> io::Result<(Vec<u8>, bool)> {
    let mut bytes = Vec::new();
    // Of a pipe only what is needed: whoever writes to it may wait for us.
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

/// Looks at the beginning of `input`, and gives it back as UTF-8 that ends its lines with LF or CR LF.
///
/// # Errors
/// A failed read.
pub fn open(mut input: Box<dyn BufRead>) -> io::Result<Result<Opened, Unreadable>> {
    let (mut bytes, mut is_whole) = take_head(&mut input)?;
    if bytes.starts_with(RDB_MAGIC) {
        // Its bytes stay as they are.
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

/// Is it UTF-16 without a mark? Every character of ASCII has a zero on the same side then, line ends and separators too,
/// and no character is zero.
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

/// A text that ends its lines with CR, read as if it were LF.
struct CrToLf<R>(R);

impl<R: Read> Read for CrToLf<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buf)?;
        to_lf(&mut buf[..read]);
        Ok(read)
    }
}
