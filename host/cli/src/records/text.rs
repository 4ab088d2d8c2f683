//! Decodes an input with [`nokv_db::text`], and keeps its first bytes for the detection of the format.

use std::io::{self, BufRead, BufReader, Read};

use nokv_db::text::{Encoding, MARK_BYTES_MAX, Unreadable, check_line_ends};

/// The magic bytes of a Redis RDB file.
const RDB_MAGICS: [&[u8]; 3] = [b"REDIS0", b"VALKEY0", b"VCS\x01"];
/// Maximum bytes inspected to detect the encoding and format.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The first bytes of an input: at least one line, unless that exceeds 16 KiB.
#[derive(Debug, Default)]
pub struct Head {
    /// The bytes, without a byte order mark.
    pub bytes: Vec<u8>,
    /// `bytes` is the entire input.
    pub is_whole: bool,
    /// The input had a byte order mark, so `nokv export` did not write it.
    pub had_mark: bool,
    /// Lines end with CR alone. In `bytes`, each is replaced with LF.
    pub has_cr_ends: bool,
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
        let end = self.bytes.iter().rposition(|b| matches!(b, b'\n' | b'\r')).map_or(0, |at| at + 1);
        if self.is_whole || end == 0 { &self.bytes } else { &self.bytes[..end] }
    }

    /// Returns `input` with LF line endings if it has CR alone. The CSV parser does not need this.
    pub(crate) fn with_line_feeds(&self, input: Box<dyn BufRead>) -> Box<dyn BufRead> {
        if self.has_cr_ends { Box::new(BufReader::new(LineFeeds(input))) } else { input }
    }
}

/// Replaces each CR with LF.
struct LineFeeds<R>(R);

impl<R: Read> Read for LineFeeds<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(to)?;
        replace_crs(&mut to[..read]);
        Ok(read)
    }
}

fn replace_crs(text: &mut [u8]) {
    for byte in text.iter_mut().filter(|byte| **byte == b'\r') {
        *byte = b'\n';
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

/// Inspects the head of `input`, and returns a reader that yields UTF-8.
///
/// # Errors
/// The outer error is an I/O error, the inner one an unsupported encoding.
pub fn open(mut input: Box<dyn BufRead>) -> io::Result<Result<Opened, Unreadable>> {
    let (mut bytes, mut is_whole) = take_head(&mut input)?;
    if RDB_MAGICS.iter().any(|magic| bytes.starts_with(magic)) || starts_commands(&bytes) {
        // The files of Redis are binary, so pass them through unchanged.
        let input = io::Cursor::new(bytes.clone()).chain(input);
        return Ok(Ok((Head { bytes, is_whole, ..Head::default() }, Box::new(input))));
    }

    let (encoding, mark_bytes) = match Encoding::of(&bytes) {
        Ok(found) => found,
        Err(cause) => return Ok(Err(cause)),
    };
    bytes.drain(..mark_bytes);
    if encoding != Encoding::Utf8 {
        input = encoding.reader(io::Cursor::new(bytes).chain(input));
        (bytes, is_whole) = take_head(&mut input)?;
    }

    let text = io::Cursor::new(bytes.clone()).chain(input);
    // A file with CR line ends may still end with CR LF.
    let has_cr_ends = check_line_ends(bytes.trim_suffix(b"\r\n")).is_err();
    if has_cr_ends {
        replace_crs(&mut bytes);
    }
    Ok(Ok((Head { bytes, is_whole, had_mark: mark_bytes > 0, has_cr_ends }, Box::new(text))))
}
