//! Text formats for records: the input of `import`, and the output of `export` and `scan`.
//!
//! - Readers stream one record at a time. Memory grows with the bytes actually read, never with a declared
//!   size.
//! - `limits` bounds the cost of one record and of compressed input.
//! - Line endings (LF, CR LF, or CR throughout) are not part of a value. Empty lines between records are
//!   skipped.
//! - Every error has a 1-based line number: that of the error, or of the start of its record.

pub mod csv;
pub mod deb822;
mod decompress;
pub mod detect;
pub mod json;
pub mod jsonl;
pub(super) mod limits;
pub mod source;
pub(super) mod spreadsheet;
pub mod text;
pub mod tsv;

use std::fmt;
use std::io::{self, BufRead, Write};

use nokv_core::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use self::limits::BlankRun;
pub use crate::store::Row;

/// The longest line or stanza, in bytes: the largest key and value with every byte as a six-byte JSON escape.
pub const RECORD_BYTES_MAX: u64 = 6 * (KEY_BYTES_MAX as u64 + VALUE_BYTES_MAX as u64) + 1024;

/// The byte order mark in UTF-8. Each part of a joined file may start with one.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// One record, borrowed from the reader until the next call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// Unix milliseconds; 0 if it never expires.
    pub expires_at: u64,
    /// The line where the record starts, counted from 1.
    pub line: u64,
}

/// A parse or read error.
#[derive(Debug)]
pub struct ReadError {
    /// The line, counted from 1.
    pub line: u64,
    /// The error description.
    pub what: String,
    /// A hint on how to fix the error.
    pub next: &'static str,
}

impl ReadError {
    /// Creates an error at `line`.
    pub fn new(line: u64, what: impl Into<String>, next: &'static str) -> Self {
        Self { line, what: what.into(), next }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}: {}", self.line, self.what, self.next)
    }
}

impl std::error::Error for ReadError {}

/// A stream of records.
pub trait RecordReader {
    /// The next record, or `None` at the end. After an error the reader is not used again.
    ///
    /// # Errors
    /// Fails on malformed input, an oversized key or value, or an I/O error.
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError>;
}

/// Prints records.
pub trait RecordWriter {
    /// Prints one record as one line.
    ///
    /// # Errors
    /// Returns the error of `out`.
    fn write(&mut self, out: &mut dyn Write, row: Row<'_>) -> io::Result<()>;
}

/// Refuses a key or value that the database cannot hold.
fn check_limits(key: &[u8], value: &[u8], line: u64) -> Result<(), ReadError> {
    const NEXT: &str = "shorten or remove this record";
    if key.len() > KEY_BYTES_MAX {
        let what = format!("the key of {} bytes is above the limit of {KEY_BYTES_MAX}", key.len());
        return Err(ReadError::new(line, what, NEXT));
    }
    if value.len() > VALUE_BYTES_MAX {
        let what = format!("the value of {} bytes is above the limit of {VALUE_BYTES_MAX}", value.len());
        return Err(ReadError::new(line, what, NEXT));
    }
    Ok(())
}

/// Lists the first names of columns or fields for a message.
fn list_names<'a>(names: impl Iterator<Item = &'a [u8]>) -> String {
    let names = names.take(20).map(|name| String::from_utf8_lossy(&name[..name.len().min(200)]));
    names.collect::<Vec<_>>().join(", ").chars().take(200).collect()
}

/// Returns the buffered input, refilling it if necessary; empty at the end. `line` is used in errors.
fn fill(input: &mut impl BufRead, line: u64) -> Result<&[u8], ReadError> {
    loop {
        match input.fill_buf() {
            Ok(_) => break,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => {
                let next = "check that the input is complete and readable, then import it again";
                return Err(ReadError::new(line, format!("the input cannot be read ({e})"), next));
            }
        }
    }
    // The borrow checker rejects returning the buffer from the loop. A second call on a filled buffer does
    // not read.
    input
        .fill_buf()
        .map_err(|e| ReadError::new(line, format!("the input cannot be read ({e})"), "import it again"))
}

/// A line reader with line numbers and a length limit.
struct Lines<R> {
    input: R,
    /// The 1-based number of the last line returned.
    number: u64,
    bytes_max: u64,
    blank: BlankRun,
}

impl<R: BufRead> Lines<R> {
    fn new(input: R) -> Self {
        Self { input, number: 0, bytes_max: RECORD_BYTES_MAX, blank: BlankRun::default() }
    }

    /// Appends the next line to `to`, with its line feed but without trailing carriage returns (a file that
    /// was converted twice has two). Returns false at the end. `to` never grows beyond `bytes_max`.
    fn append(&mut self, to: &mut Vec<u8>) -> Result<bool, ReadError> {
        self.number += 1;
        let start = to.len();
        let line = self.number;

        loop {
            let available = fill(&mut self.input, line)?;
            let end = available.iter().position(|b| *b == b'\n').map(|at| at + 1);
            let take = end.unwrap_or(available.len());
            limits::reserve(to, take, self.bytes_max, line)?;
            to.extend_from_slice(&available[..take]);
            self.input.consume(take);
            if take == 0 || end.is_some() {
                break;
            }
        }

        let any = to.len() > start;
        if to[start..].iter().all(u8::is_ascii_whitespace) {
            self.blank.add((to.len() - start) as u64, line)?;
        } else {
            self.blank.end();
        }

        let feed = to.pop_if(|b| *b == b'\n');
        while to.len() > start && to.pop_if(|b| *b == b'\r').is_some() {}
        to.extend(feed);
        Ok(any)
    }

    /// Replaces `to` with the next line, without its line feed. Returns false at the end.
    fn next(&mut self, to: &mut Vec<u8>) -> Result<bool, ReadError> {
        to.clear();
        // One huge record must not hold its memory for the rest of the stream.
        to.shrink_to(1 << 20);
        if !self.append(to)? {
            return Ok(false);
        }
        if to.last() == Some(&b'\n') {
            to.pop();
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
