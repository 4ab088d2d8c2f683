//! Tab-separated records.
//!
//! ```text
//! line   = key TAB value LF
//! side   = *(byte | escape)       byte: any but TAB, LF and backslash
//! escape = "\t" | "\n" | "\r" | "\\" | "\x" hex hex
//! ```
//! The writer escapes control characters and every byte that is not part of valid UTF-8, so that its output
//! is text that a terminal shows safely; the reader takes raw bytes too.
//!
//! Other programs write backslashes unescaped. The reader detects likely cases and asks for an explicit
//! [`Escapes`]: an unknown escape, or an escape inside something that looks like a Windows path, such as
//! `C:\temp`. The writer avoids this ambiguity by writing a TAB in such a position as `\x09`. A key and value
//! that are both quoted are ambiguous too, so the writer encodes the first quote as `\x22`.

use std::io::{self, BufRead, Write};

use clap::ValueEnum;
use nokv_core::formats::shown::Escaped;

use super::text::Head;
use super::{Lines, ReadError, Record, RecordReader, RecordWriter, check_limits};
use crate::store::Row;

/// How the reader interprets backslashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Escapes {
    /// A backslash starts an escape, as written by export: \t \n \r \\ and \xNN
    Yes,
    /// A backslash is a literal character, as written by spreadsheets
    No,
}

/// Reads records.
pub struct Reader<R> {
    lines: Lines<R>,
    escapes: Option<Escapes>,
    had_mark: bool,
    /// The next line is the header.
    has_header: bool,
    line: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`. Without `escapes` a backslash starts an escape, and a doubtful one is an error:
    /// any, if there was a byte order mark, which export never writes.
    pub fn new(input: R, escapes: Option<Escapes>, had_mark: bool) -> Self {
        let line = Vec::new();
        let key = Vec::new();
        let value = Vec::new();
        Self { lines: Lines::new(input), escapes, had_mark, has_header: false, line, key, value }
    }

    /// Skips the first line if `has_header`.
    pub(crate) const fn with_header(mut self, has_header: bool) -> Self {
        self.has_header = has_header;
        self
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.lines.bytes_max = bytes_max;
        self
    }
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        loop {
            if !self.lines.next(&mut self.line)? {
                return Ok(None);
            }
            if !is_skipped(&self.line) && !std::mem::take(&mut self.has_header) {
                break;
            }
        }

        let number = self.lines.number;
        let line = &self.line[..];
        let Some(tab) = line.iter().position(|b| *b == b'\t') else {
            let next = "write each record as key, TAB, value, or check --format";
            return Err(ReadError::new(number, "there is no TAB", next));
        };
        let key = &line[..tab];
        let value = &line[tab + 1..];
        if value.contains(&b'\t') {
            let next = "pass the key column with --key if the first line is a header; \
                        or write a TAB inside a key or value as \\t";
            return Err(ReadError::new(number, "there is more than one TAB", next));
        }

        if self.escapes.is_none() && is_quoted(key) && is_quoted(value) {
            let next = "add --escapes yes or --escapes no if the quotes belong to key and value; \
                        a table with names in its first line is read with --key";
            return Err(ReadError::new(
                number,
                "key and value may be in quotes, as spreadsheets write them",
                next,
            ));
        }

        for (text, to) in [(key, &mut self.key), (value, &mut self.value)] {
            to.clear();
            to.shrink_to(1 << 20);
            if self.escapes == Some(Escapes::No) {
                to.extend_from_slice(text);
                continue;
            }
            if self.escapes.is_none()
                && let Some(word) = find_ambiguous(text, self.had_mark)
            {
                let word = String::from_utf8_lossy(word);
                let what = format!("{word} may be plain text or contain an escape");
                let next =
                    "add --escapes no if backslashes are plain text, --escapes yes if nokv export wrote them";
                return Err(ReadError::new(number, what, next));
            }
            unescape(text, to).map_err(|what| {
                let next = "add --escapes no if backslashes are plain text; \
                            escapes are \\t \\n \\r \\\\ and \\x with two hexadecimal digits";
                ReadError::new(number, what, next)
            })?;
        }

        check_limits(&self.key, &self.value, number)?;
        Ok(Some(Record { key: &self.key, value: &self.value, expires_at: 0, line: number }))
    }
}

/// Returns whether the line holds only spaces and carriage returns. Such lines are skipped.
pub fn is_blank(line: &[u8]) -> bool {
    line.iter().all(|byte| matches!(byte, b' ' | b'\r'))
}

/// Returns whether the line is blank or a comment. With a TAB, a line that starts with `#` is a record.
pub(super) fn is_skipped(line: &[u8]) -> bool {
    is_blank(line) || (line.starts_with(b"#") && !line.contains(&b'\t'))
}

/// How a first line resembles a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Header {
    /// `key`, TAB, `value`, also after a `#`.
    KeyValue,
    /// The same names in quotes or in the other order: the input is a table.
    Table,
    /// Other common column names, such as `id` and `name`.
    Possible,
}

impl Header {
    /// Examines the first line of an input.
    pub(crate) fn find(head: &Head) -> Option<Self> {
        let line = head.lines().split(|b| *b == b'\n').find(|line| !is_skipped(line))?;
        let tab = line.iter().position(|b| *b == b'\t')?;
        Self::of(&line[..tab], &line[tab + 1..])
    }

    fn of(first: &[u8], second: &[u8]) -> Option<Self> {
        const KEYS: [&str; 5] = ["key", "id", "name", "code", "word"];
        const VALUES: [&str; 7] = ["value", "val", "name", "data", "description", "count", "text"];
        let is = |cell: &[u8], name: &str| {
            let cell = cell.trim_ascii();
            let name = name.as_bytes();
            matches!(cell, [b'"', inner @ .., b'"'] if inner.eq_ignore_ascii_case(name))
                || cell.eq_ignore_ascii_case(name)
        };
        if first.strip_prefix(b"#").is_some_and(|first| is(first, "key")) && is(second, "value") {
            Some(Self::KeyValue)
        } else if is(first, "key") && is(second, "value") {
            Some(if is_quoted(first) { Self::Table } else { Self::KeyValue })
        } else if is(first, "value") && is(second, "key") {
            Some(Self::Table)
        } else {
            (KEYS.iter().any(|key| is(first, key)) && VALUES.iter().any(|value| is(second, value)))
                .then_some(Self::Possible)
        }
    }
}

/// Returns whether the first record has no digit although the keys, or the values, of all those after it are
/// numbers.
pub(crate) fn first_record_stands_out(head: &Head) -> bool {
    let mut lines = head.lines().split(|b| *b == b'\n').filter(|line| !is_skipped(line));
    let is_number =
        |cell: &[u8]| std::str::from_utf8(cell).is_ok_and(|cell| cell.trim().parse::<f64>().is_ok());
    let has_number = |line: &[u8], at| line.split(|b| *b == b'\t').nth(at).is_some_and(is_number);
    lines.next().is_some_and(|first| {
        first.iter().filter(|b| **b == b'\t').count() == 1 && !first.iter().any(u8::is_ascii_digit)
    }) && lines.clone().count() >= 2
        && (0..2).any(|at| lines.clone().all(|line| has_number(line, at)))
}

fn is_quoted(text: &[u8]) -> bool {
    matches!(text, [b'"', .., b'"'])
}

/// Finds a Windows path with a component that starts like an escape, such as `C:\temp` or `\\server\new`. If
/// `any` is set, finds the first word that contains a backslash.
fn find_ambiguous(text: &[u8], any: bool) -> Option<&[u8]> {
    let mut from = 0;
    while let Some(at) = text.get(from..)?.iter().position(|b| *b == b'\\').map(|at| from + at) {
        let start = match text[at + 1..] {
            _ if any => Some(text[..at].iter().rposition(|b| *b == b' ').map_or(0, |space| space + 1)),
            [b't' | b'n' | b'r', b'a'..=b'z', ..] => start_of_path(&text[..at]),
            _ => None,
        };
        if let Some(word) = start.and_then(|start| text.get(start..)) {
            let end = word.iter().position(|b| *b == b' ').unwrap_or(word.len());
            return Some(&word[..end.min(40)]);
        }
        from = at + 2;
    }
    None
}

/// If `before`, the text preceding a backslash, ends in a drive letter or is a UNC prefix, returns the offset
/// of that path. A letter that follows a backslash is an escape, not a drive.
fn start_of_path(before: &[u8]) -> Option<usize> {
    match before {
        [rest @ .., drive, b':'] if drive.is_ascii_alphabetic() => {
            let is_inside = |before: &u8| before.is_ascii_alphanumeric() || *before == b'\\';
            (!rest.last().is_some_and(is_inside)).then_some(rest.len())
        }
        [b'\\', b'\\', first, rest @ ..] if first.is_ascii_alphanumeric() => {
            (!rest.iter().any(u8::is_ascii_whitespace)).then_some(0)
        }
        _ => None,
    }
}

/// Appends `text` to `to` with its escapes resolved.
///
/// # Errors
/// Returns a description of the first invalid escape.
pub fn unescape(mut text: &[u8], to: &mut Vec<u8>) -> Result<(), String> {
    while let Some(at) = text.iter().position(|b| *b == b'\\') {
        to.extend_from_slice(&text[..at]);
        text = match &text[at + 1..] {
            [b't', rest @ ..] => push(to, b'\t', rest),
            [b'n', rest @ ..] => push(to, b'\n', rest),
            [b'r', rest @ ..] => push(to, b'\r', rest),
            [b'\\', rest @ ..] => push(to, b'\\', rest),
            [b'x', high, low, rest @ ..] => match base16ct::mixed::decode([*high, *low], &mut [0]) {
                Ok(&[byte]) => push(to, byte, rest),
                _ => return Err("\\x without two hexadecimal digits".to_owned()),
            },
            [b'x', ..] => return Err("\\x without two hexadecimal digits".to_owned()),
            [other, ..] => return Err(format!("\\{} is not an escape", other.escape_ascii())),
            [] => return Err("a backslash at the end".to_owned()),
        };
    }
    to.extend_from_slice(text);
    Ok(())
}

fn push<'a>(to: &mut Vec<u8>, byte: u8, rest: &'a [u8]) -> &'a [u8] {
    to.push(byte);
    rest
}

/// Prints `bytes` with escapes.
///
/// # Errors
/// Returns the error of `out`.
pub fn write_escaped(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    // Escape a leading U+FEFF, which a reader would strip as a byte order mark at the start of a file.
    let bytes = match bytes.strip_prefix(MARK) {
        Some(rest) => {
            write_hex_escapes(out, MARK)?;
            rest
        }
        None => bytes,
    };

    // Escaping doubles a leading backslash, which makes the text look like a UNC path.
    let is_like_server = bytes.first() == Some(&b'\\');
    for chunk in bytes.utf8_chunks() {
        let mut plain = chunk.valid();
        while let Some(at) = plain.find(|c: char| c.is_control() || c == '\\') {
            out.write_all(&plain.as_bytes()[..at])?;
            let Some(escaped) = plain[at..].chars().next() else { break };
            let is_like_path = is_like_server || start_of_path(&plain.as_bytes()[..at]).is_some();
            match escaped {
                '\t' | '\n' | '\r'
                    if is_like_path && matches!(plain.as_bytes().get(at + 1), Some(b'a'..=b'z')) =>
                {
                    write_hex_escapes(out, &plain.as_bytes()[at..=at])?;
                }
                '\t' => out.write_all(b"\\t")?,
                '\n' => out.write_all(b"\\n")?,
                '\r' => out.write_all(b"\\r")?,
                '\\' => out.write_all(b"\\\\")?,
                other => write_hex_escapes(out, other.encode_utf8(&mut [0; 4]).as_bytes())?,
            }
            plain = &plain[at + escaped.len_utf8()..];
        }
        out.write_all(plain.as_bytes())?;
        write_hex_escapes(out, chunk.invalid())?;
    }
    Ok(())
}

fn write_hex_escapes(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    write!(out, "{}", Escaped(bytes))
}

/// Writes records as TSV.
#[derive(Debug, Default)]
pub struct Writer;

impl RecordWriter for Writer {
    fn write(&mut self, out: &mut dyn Write, Row { key, value, .. }: Row<'_>) -> io::Result<()> {
        match key {
            [quote, rest @ ..] if is_quoted(key) && is_quoted(value) => {
                write_hex_escapes(out, &[*quote])?;
                write_escaped(out, rest)?;
            }
            _ => write_escaped(out, key)?,
        }
        out.write_all(b"\t")?;
        write_escaped(out, value)?;
        out.write_all(b"\n")
    }
}

/// Writes a file for `import`: like [`Writer`], but a first record that resembles a header starts with an
/// escape.
#[derive(Debug, Default)]
pub(crate) struct Export {
    has_started: bool,
}

impl RecordWriter for Export {
    fn write(&mut self, out: &mut dyn Write, Row { key, value, .. }: Row<'_>) -> io::Result<()> {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        match key {
            [first, rest @ ..] if is_first && Header::of(key, value).is_some() => {
                write_hex_escapes(out, &[*first])?;
                Writer.write(out, Row::new(rest, value))
            }
            _ => Writer.write(out, Row::new(key, value)),
        }
    }
}
