//! CSV output for spreadsheets (RFC 4180), with the columns `key` and `value`.
//!
//! Two kinds of cell differ from the stored bytes:
//! - Text that a spreadsheet would evaluate as a formula gets a leading apostrophe. Quotes alone do not prevent that.
//! - Bytes that are not UTF-8 text are written with the escapes of [`tsv`].

use std::borrow::Cow;
use std::io::{self, Write};

use super::{RecordWriter, tsv};

/// The header row.
pub const HEADER: &str = "key,value\r\n";

/// Characters that start a formula. Spreadsheets for East Asian languages also accept the full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Writes records as rows.
#[derive(Debug, Default)]
pub struct Writer {
    /// The number of cells that differ from the stored bytes.
    pub changed: u64,
}

fn is_negative_number(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.strip_prefix('-').is_some_and(|number| number.splitn(2, '.').all(is_digits))
}

fn looks_like_formula(text: &str) -> bool {
    // A spreadsheet may trim a cell before it evaluates it.
    let trimmed = text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    text.starts_with(['\t', '\r']) || (trimmed.starts_with(FORMULA_SIGNS) && !is_negative_number(text))
}

impl Writer {
    fn cell(&mut self, out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
        let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
        let text = match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains(is_binary) => Cow::Borrowed(text),
            _ => {
                let mut escaped = Vec::new();
                tsv::write_escaped(&mut escaped, bytes)?;
                Cow::Owned(String::from_utf8(escaped).map_err(io::Error::other)?)
            }
        };
        let is_formula = looks_like_formula(&text);
        self.changed += u64::from(is_formula || matches!(text, Cow::Owned(_)));
        // Also quote the delimiters of other locales. An empty cell is quoted so that its row does not look blank.
        let is_plain = !text.is_empty() && text.trim() == text;
        if is_plain && !is_formula && !text.contains([',', ';', '|', '"', '\t', '\n', '\r']) {
            return out.write_all(text.as_bytes());
        }
        out.write_all(if is_formula { b"\"'" } else { b"\"" })?;
        for part in text.split_inclusive('"') {
            out.write_all(part.as_bytes())?;
            if part.ends_with('"') {
                out.write_all(b"\"")?;
            }
        }
        out.write_all(b"\"")
    }
}

impl RecordWriter for Writer {
    fn write(&mut self, out: &mut dyn Write, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.cell(out, key)?;
        out.write_all(b",")?;
        self.cell(out, value)?;
        out.write_all(b"\r\n")
    }
}
