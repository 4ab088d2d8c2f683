//! Limits on the memory and work that an input can cause. Each is checked while the input is read.
//!
//! Plain input costs time in proportion to its size. Compressed input can be a million times smaller than its
//! content, so its content is bounded by the compressed bytes that were consumed. Decompressing it with
//! another program lifts those bounds.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

use super::ReadError;

/// Default of `--max-record-bytes`.
pub const RECORD_BYTES_DEFAULT: u64 = 256 << 20;
/// Limits on consecutive blank lines or empty rows. A spreadsheet may save a million empty rows of a hundred
/// columns.
const BLANK_BYTES_MAX: u64 = 128 << 20;
const BLANK_LINES_MAX: u64 = 4 << 20;
/// Maximum compression ratio. Logs reach about 100, and gzip at most 1,032.
const RATIO_MAX: u64 = 500;
/// Decompressed text bytes allowed on top of [`RATIO_MAX`].
pub const TEXT_BYTES_FREE: u64 = 1 << 30;
/// The same allowance for an RDB file. It is smaller because Redis already compresses long strings.
pub const RDB_BYTES_FREE: u64 = 64 << 20;
/// Maximum records per input byte, on top of `RECORDS_FREE`. Only repeated records compress that well.
const RECORDS_PER_BYTE_MAX: u64 = 100;
const RECORDS_FREE: u64 = 1 << 20;

const DECOMPRESS: &str = "if you trust the file, decompress it first and import the result";

/// The error for a record at `line` that exceeds `bytes_max`.
pub fn too_long(line: u64, bytes_max: u64) -> ReadError {
    let next = "check --format and look for a quote that is not closed, or raise --max-record-bytes";
    ReadError::new(line, format!("the record is longer than {bytes_max} bytes"), next)
}

/// Makes space for `more` bytes in `record`, whose capacity never grows above `bytes_max`.
pub fn reserve(record: &mut Vec<u8>, more: usize, bytes_max: u64, line: u64) -> Result<(), ReadError> {
    let needed = record.len().saturating_add(more);
    let most = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    if needed > most {
        return Err(too_long(line, bytes_max));
    }
    if needed > record.capacity() {
        record.reserve_exact(record.capacity().saturating_mul(2).clamp(needed, most) - record.len());
    }
    Ok(())
}

/// Measures a run of consecutive blank input.
#[derive(Debug, Default)]
pub struct BlankRun {
    bytes: u64,
    first_line: Option<u64>,
}

impl BlankRun {
    /// Adds blank bytes at `line`, and fails if the run exceeds the limits.
    pub fn add(&mut self, bytes: u64, line: u64) -> Result<(), ReadError> {
        self.bytes += bytes;
        let what = if self.bytes > BLANK_BYTES_MAX {
            format!("there are more than {} MiB of blank lines in a row", BLANK_BYTES_MAX >> 20)
        } else if line - *self.first_line.get_or_insert(line) > BLANK_LINES_MAX {
            format!("there are more than {BLANK_LINES_MAX} blank lines in a row")
        } else {
            return Ok(());
        };
        Err(ReadError::new(line, what, "remove them, or check the input"))
    }

    /// Ends the run, because non-blank input was found.
    pub fn end(&mut self) {
        *self = Self::default();
    }
}

/// Fails if `records` exceeds the number allowed for `input_bytes` of input.
pub fn check_records(records: u64, input_bytes: u64, line: u64) -> Result<(), ReadError> {
    if records <= input_bytes.saturating_mul(RECORDS_PER_BYTE_MAX).saturating_add(RECORDS_FREE) {
        return Ok(());
    }
    let what = format!(
        "the input has more than {RECORDS_FREE} records plus {RECORDS_PER_BYTE_MAX} for each compressed byte"
    );
    Err(ReadError::new(line, what, DECOMPRESS))
}

/// Wraps a decompressor and fails when the output exceeds the allowed compression ratio.
pub struct Expansion<R> {
    content: R,
    content_bytes: u64,
    compressed_bytes: Rc<Cell<u64>>,
    bytes_free: u64,
}

impl<R> Expansion<R> {
    /// `compressed_bytes` counts what the decompressor has consumed.
    pub const fn new(content: R, compressed_bytes: Rc<Cell<u64>>, bytes_free: u64) -> Self {
        Self { content, content_bytes: 0, compressed_bytes, bytes_free }
    }
}

impl<R: Read> Read for Expansion<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buf)?;
        self.content_bytes += read as u64;
        let most = self.compressed_bytes.get().saturating_mul(RATIO_MAX).saturating_add(self.bytes_free);
        if self.content_bytes <= most {
            return Ok(read);
        }
        let free = self.bytes_free >> 20;
        let what = format!(
            "it expands to more than {free} MiB plus {RATIO_MAX} times its compressed size; {DECOMPRESS}"
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, what))
    }
}
