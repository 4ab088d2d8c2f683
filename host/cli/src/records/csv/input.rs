//! Stands between the input and the CSV parser, which has no limits and accepts any quotes.
//!
//! A read returns at most one line. So the parser never holds bytes of the next row, and all that is counted
//! here belongs to the row that it returns.
//!
//! The parser ends a row at any CR or LF outside quotes. A stray one would cut a cell in two, so all rows but
//! the last must end like the first: with CR alone, or else with LF or CR LF.

use std::io::{self, BufRead, Read};

use super::quotes::Quotes;
use crate::records::limits::{self, BlankRun, RECORD_BYTES_DEFAULT};
use crate::records::{MARK, ReadError, fill};

/// Maximum cells per row, the column limit of common spreadsheets.
const CELLS_MAX: usize = 16 << 10;

/// What has been read of a row.
#[derive(Default)]
pub(super) struct RawRow {
    /// Its first line. `None` while there were only empty lines.
    pub(super) line: Option<u64>,
    pub(super) bytes: u64,
    pub(super) quotes: Quotes,
    /// The input ended before a line end.
    pub(super) is_unterminated: bool,
    /// A byte order mark was skipped before it, so it starts a joined file.
    pub(super) has_mark: bool,
}

pub(super) struct Input<R> {
    input: R,
    pub(super) separator: u8,
    /// The last byte of the first row's line end.
    line_end: Option<u8>,
    /// The line of the next byte.
    pub(super) line: u64,
    /// Maximum size of a row. Also bounds an unclosed quote, which would swallow the rest of the input.
    pub(super) bytes_max: u64,
    pub(super) blank: BlankRun,
    pub(super) row: RawRow,
}

impl<R: BufRead> Input<R> {
    pub(super) fn new(input: R, separator: u8) -> Self {
        Self {
            input,
            separator,
            line_end: None,
            line: 1,
            bytes_max: RECORD_BYTES_DEFAULT,
            blank: BlankRun::default(),
            row: RawRow::default(),
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, ReadError> {
        Ok(fill(&mut self.input, self.line)?.first().copied())
    }

    /// Skips byte order marks. Returns the bytes that were consumed but only start like one.
    fn skip_marks(&mut self) -> Result<&'static [u8], ReadError> {
        loop {
            for (at, byte) in MARK.iter().enumerate() {
                if self.peek()? != Some(*byte) {
                    return Ok(&MARK[..at]);
                }
                self.input.consume(1);
            }
            self.row.has_mark = true;
            self.blank.add(MARK.len() as u64, self.line)?;
        }
    }

    /// Consumes the rest of a line end outside quotes that starts with `first`.
    fn end_line(&mut self, first: u8) -> Result<(), ReadError> {
        // A file that was converted twice has two CRs before each LF.
        let mut last = first;
        let mut bytes = 1;
        while last == b'\r'
            && let Some(next @ (b'\r' | b'\n')) = self.peek()?
        {
            self.input.consume(1);
            self.blank.add(1, self.line)?;
            last = next;
            bytes += 1;
        }

        if self.row.line.is_some() && *self.line_end.get_or_insert(last) != last && self.peek()?.is_some() {
            let what = match last {
                b'\r' => "there is a CR outside quotes, but the lines before end with LF",
                _ => "there is an LF outside quotes, but the lines before end with CR alone",
            };
            let next = "remove it or put its cell into quotes, or give all lines the same line end";
            return Err(ReadError::new(self.line, what, next));
        }
        self.line += if last == b'\n' { 1 } else { bytes };
        Ok(())
    }

    fn read_line(&mut self, to: &mut [u8]) -> Result<usize, ReadError> {
        let held = if self.row.line.is_none() { self.skip_marks()? } else { &[] };
        to[..held.len()].copy_from_slice(held);
        let there = fill(&mut self.input, self.line)?;
        let there = &there[..there.len().min(to.len() - held.len())];
        let rest = there.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
        let read = held.len() + rest.len();
        to[held.len()..read].copy_from_slice(rest);
        self.input.consume(read - held.len());

        let piece = &to[..read];
        let row = &mut self.row;
        match piece {
            [] => row.is_unterminated = true,
            [b'\n' | b'\r'] if row.line.is_none() => self.blank.add(1, self.line)?,
            _ => {
                let line = *row.line.get_or_insert(self.line);
                row.bytes += piece.len() as u64;
                row.quotes.take(piece, self.separator);
                if row.bytes > self.bytes_max {
                    return Err(limits::too_long(line, self.bytes_max));
                }
                if row.quotes.cell >= CELLS_MAX {
                    let what = format!("the row has more than {CELLS_MAX} cells");
                    return Err(ReadError::new(line, what, "check --format"));
                }
            }
        }

        match piece.last() {
            Some(&end @ (b'\n' | b'\r')) if !row.quotes.is_open() => self.end_line(end)?,
            Some(&byte) => self.line += u64::from(byte == self.line_end.unwrap_or(b'\n')),
            None => {}
        }
        Ok(read)
    }
}

impl<R: BufRead> Read for Input<R> {
    /// Each error wraps a [`ReadError`].
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.read_line(to).map_err(io::Error::other)
    }
}
