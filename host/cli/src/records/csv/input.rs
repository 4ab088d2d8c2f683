//! Stands between the input and the CSV parser, which has no limits and accepts any quotes.
//!
//! A read returns at most one line. So the parser never holds bytes of the next row, and all that is counted
//! here belongs to the row that it returns.

use std::io::{self, BufRead, Read};

use super::quotes::Quotes;
use crate::records::limits::{self, BlankRun, RECORD_BYTES_DEFAULT};
use crate::records::{ReadError, fill};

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
}

pub(super) struct Input<R> {
    input: R,
    separator: u8,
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
            line: 1,
            bytes_max: RECORD_BYTES_DEFAULT,
            blank: BlankRun::default(),
            row: RawRow::default(),
        }
    }

    fn read_line(&mut self, to: &mut [u8]) -> Result<usize, ReadError> {
        let there = fill(&mut self.input, self.line)?;
        let there = &there[..there.len().min(to.len())];
        let piece = there.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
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

        let read = piece.len();
        to[..read].copy_from_slice(piece);
        self.line += u64::from(piece.ends_with(b"\n"));
        self.input.consume(read);
        Ok(read)
    }
}

impl<R: BufRead> Read for Input<R> {
    /// Each error wraps a [`ReadError`].
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.read_line(to).map_err(io::Error::other)
    }
}
