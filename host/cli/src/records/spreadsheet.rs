//! CSV output for spreadsheets (RFC 4180), with the columns `key` and `value`.
//!
//! Two kinds of cell differ from the stored bytes:
//! - Text that a spreadsheet would evaluate as a formula gets a leading apostrophe. Quotes alone do not
//!   prevent that. A spreadsheet that expects another separator ignores the quotes, so this holds after
//!   [`CELL_STARTS`] too.
//! - Bytes that are not UTF-8 text are written with the escapes of [`tsv`].
//!
//! A key is in quotes if its row would otherwise read as the start of a joined file.

use std::borrow::Cow;
use std::io::{self, Write};

use super::{MARK, RecordWriter, csv, tsv};
use crate::store::Row;

/// The header row.
pub const HEADER: &str = "key,value\r\n";

/// Characters that start a formula. Spreadsheets for East Asian languages also accept the full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// A cell starts after these characters if the spreadsheet does not split at commas.
const CELL_STARTS: [char; 5] = [';', '\t', '|', '\n', '\r'];

/// Writes records as rows.
#[derive(Debug, Default)]
pub struct Writer {
    /// The number of cells that differ from the stored bytes.
    pub changed: u64,
}

/// The number of cells of `row` that would differ from the stored bytes.
pub fn changed_cells(row: &Row<'_>) -> u64 {
    let mut writer = Writer::default();
    writer.write(&mut io::sink(), *row).map_or(0, |()| writer.changed)
}

/// Returns whether a cell needs neither quotes nor any change. Most cells are such, and one pass tells.
fn is_plain_ascii(cell: &[u8]) -> bool {
    // Without a branch for each byte, the compiler uses vector instructions.
    let is_special = |byte: u8| {
        !(b' '..=b'~').contains(&byte) | (byte == b',') | (byte == b';') | (byte == b'|') | (byte == b'"')
    };
    cell.first().is_some_and(|first| !b" =+-@".contains(first))
        && !cell.ends_with(b" ")
        && !cell.iter().fold(false, |any, byte| any | is_special(*byte))
}

fn is_negative_number(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.strip_prefix('-').is_some_and(|number| number.splitn(2, '.').all(is_digits))
}

fn starts_with_sign(text: &str) -> bool {
    // A spreadsheet may trim a cell before it evaluates it.
    text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}').starts_with(FORMULA_SIGNS)
}

/// `is_continued` says that an operator may follow `text` in its cell, so that a negative number starts a
/// formula too.
fn looks_like_formula(text: &str, is_continued: bool) -> bool {
    text.starts_with(['\t', '\r']) || (starts_with_sign(text) && (is_continued || !is_negative_number(text)))
}

/// Returns whether `value` turns a number before it into a formula. With another separator, a row is one
/// cell, and `-1,5+A1` is a formula where the comma is decimal.
fn continues_number(value: &[u8]) -> bool {
    let after_number = value.iter().find(|byte| !byte.is_ascii_digit() && !b"eE% ".contains(byte));
    after_number.is_some_and(|byte| b"+-*/^&=<>".contains(byte))
}

/// Returns the offsets inside `text` at which a formula would start with another separator.
fn inner_formulas(text: &str) -> impl Iterator<Item = usize> {
    text.char_indices().filter(|(_, c)| CELL_STARTS.contains(c)).filter_map(move |(at, separator)| {
        let cell = text[at + 1..].split([separator, '\n', '\r']).next()?;
        // Leading quotes are doubled in the file, and then read as an empty quoted text.
        let unquoted = cell.trim_start_matches(|c: char| c == '"' || c.is_whitespace());
        (starts_with_sign(unquoted) && !is_negative_number(cell)).then_some(at + 1)
    })
}

/// Writes `text` with each quote doubled.
fn write_doubling_quotes(out: &mut dyn Write, text: &str) -> io::Result<()> {
    for part in text.split_inclusive('"') {
        out.write_all(part.as_bytes())?;
        if part.ends_with('"') {
            out.write_all(b"\"")?;
        }
    }
    Ok(())
}

impl Writer {
    fn cell(
        &mut self,
        out: &mut dyn Write,
        bytes: &[u8],
        is_continued: bool,
        needs_quotes: bool,
    ) -> io::Result<()> {
        if !needs_quotes && is_plain_ascii(bytes) {
            return out.write_all(bytes);
        }

        let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
        let text = match std::str::from_utf8(bytes) {
            Ok(text) if !text.contains(is_binary) => Cow::Borrowed(text),
            _ => {
                let mut escaped = Vec::new();
                tsv::write_escaped(&mut escaped, bytes)?;
                Cow::Owned(String::from_utf8(escaped).map_err(io::Error::other)?)
            }
        };

        let mut formulas = looks_like_formula(&text, is_continued)
            .then_some(0)
            .into_iter()
            .chain(inner_formulas(&text))
            .peekable();
        let is_formula = formulas.peek().is_some();
        self.changed += u64::from(is_formula || matches!(text, Cow::Owned(_)));

        // Also quote the delimiters of other locales. An empty cell is quoted so that its row does not look
        // blank.
        let is_plain = !needs_quotes && !text.is_empty() && text.trim() == text;
        if is_plain && !is_formula && !text.contains([',', ';', '|', '"', '\t', '\n', '\r']) {
            return out.write_all(text.as_bytes());
        }

        out.write_all(b"\"")?;
        let mut written = 0;
        for start in formulas {
            write_doubling_quotes(out, &text[written..start])?;
            out.write_all(b"'")?;
            written = start;
        }
        write_doubling_quotes(out, &text[written..])?;
        out.write_all(b"\"")
    }
}

impl RecordWriter for Writer {
    fn write(&mut self, out: &mut dyn Write, Row { key, value, .. }: Row<'_>) -> io::Result<()> {
        let is_name = |cell| csv::fold(cell).eq(*b"key") || csv::fold(cell).eq(*b"value");
        let is_like_start = key.starts_with(MARK) || (is_name(key) && is_name(value));
        self.cell(out, key, continues_number(value), is_like_start)?;
        out.write_all(b",")?;
        self.cell(out, value, false, false)?;
        out.write_all(b"\r\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_separator_starts_a_formula() {
        for (key, value, row, changed) in [
            ("k", "a;=1+1;b", "k,\"a;'=1+1;b\"", 1),
            ("a|@b", "c\t +1\r\n-d", "\"a|'@b\",\"c\t' +1\r\n'-d\"", 2),
            ("k", "=1;\"=2", "k,\"'=1;'\"\"=2\"", 1),
            ("k", "a;-1|b", "k,\"a;'-1|b\"", 1),
            ("-1", "5+A1", "\"'-1\",5+A1", 1),
            ("-1", "5", "-1,5", 0),
            ("-1", "a-b", "-1,a-b", 0),
            ("k", "1;-2;a=b,=c", "k,\"1;-2;a=b,=c\"", 0),
        ] {
            let mut writer = Writer::default();
            let mut out = Vec::new();
            writer.write(&mut out, Row::new(key.as_bytes(), value.as_bytes())).unwrap();
            assert_eq!((String::from_utf8(out).unwrap(), writer.changed), (format!("{row}\r\n"), changed));
        }
    }
}
