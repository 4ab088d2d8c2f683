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
//! `C:\temp`. The writer avoids this ambiguity by writing a TAB in such a position as `\x09`.
//!
//! Spreadsheets put some cells into quotes. Below the header `key`, TAB, `value`, which the writer never
//! prints, `Table` removes them. Without a header, quotes are data. The reader refuses those that look like
//! a spreadsheet's, and the writer encodes the first of such quotes as `\x22`.

use std::io::{self, BufRead, Write};

use clap::ValueEnum;
use nokv_core::formats::shown::Escaped;

use super::text::Head;
use super::{Lines, MARK, ReadError, Record, RecordReader, RecordWriter, check_limits, csv};
use crate::store::Row;

/// How the reader interprets backslashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Escapes {
    /// A backslash starts an escape, as written by export: \t \n \r \\ and \xNN
    Yes,
    /// A backslash is a literal character, as written by spreadsheets
    No,
}

/// Resolves the escapes of a record.
struct Decoder {
    escapes: Option<Escapes>,
    had_mark: bool,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Decoder {
    const fn new(escapes: Option<Escapes>, had_mark: bool) -> Self {
        Self { escapes, had_mark, key: Vec::new(), value: Vec::new() }
    }

    fn decode(&mut self, key: &[u8], value: &[u8], line: u64) -> Result<Record<'_>, ReadError> {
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
                return Err(ReadError::new(line, what, next));
            }
            unescape(text, to).map_err(|what| {
                let next = "add --escapes no if backslashes are plain text; \
                            escapes are \\t \\n \\r \\\\ and \\x with two hexadecimal digits";
                ReadError::new(line, what, next)
            })?;
        }

        check_limits(&self.key, &self.value, line)?;
        Ok(Record { key: &self.key, value: &self.value, expires_at: 0, line })
    }
}

/// Reads records below the header `key`, TAB, `value`: a table whose cells may have escapes.
pub(crate) struct Table<R> {
    rows: csv::Reader<R>,
    decoder: Decoder,
}

impl<R> Table<R> {
    /// `escapes` and `had_mark` are those of [`Reader::new`].
    pub(crate) const fn new(rows: csv::Reader<R>, escapes: Option<Escapes>, had_mark: bool) -> Self {
        Self { rows, decoder: Decoder::new(escapes, had_mark) }
    }
}

impl<R: BufRead> RecordReader for Table<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        self.rows.next()?.map(|row| self.decoder.decode(row.key, row.value, row.line)).transpose()
    }
}

/// Reads records that have no header.
pub struct Reader<R> {
    lines: Lines<R>,
    line: Vec<u8>,
    decoder: Decoder,
    /// The input has a byte order mark or a CR, which export never writes.
    is_foreign: bool,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`. Without `escapes` a backslash starts an escape, and a doubtful one is an error:
    /// any, if there was a byte order mark, which export never writes.
    pub fn new(input: R, escapes: Option<Escapes>, had_mark: bool) -> Self {
        let decoder = Decoder::new(escapes, had_mark);
        Self { lines: Lines::new(input), line: Vec::new(), decoder, is_foreign: had_mark }
    }

    /// Notes whether the line ends of the input show that another program saved it.
    pub(crate) fn with_line_ends_of(mut self, head: &Head) -> Self {
        self.is_foreign |= head.has_cr_ends || head.bytes.contains(&b'\r');
        self
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.lines.bytes_max = bytes_max;
        self
    }

    /// Returns whether the line is an empty row of a spreadsheet. In an export, a lone TAB is the empty key with
    /// an empty value, which sorts first.
    fn is_empty_row(&self) -> bool {
        let is_record = self.line == b"\t" && self.lines.number == 1 && !self.is_foreign;
        !is_record && self.line.iter().all(|byte| *byte == b'\t')
    }
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        loop {
            if !self.lines.next(&mut self.line)? {
                return Ok(None);
            }
            if self.line.starts_with(MARK) {
                self.line.drain(..MARK.len());
                self.decoder.had_mark = true;
                self.is_foreign = true;
            }
            if !is_skipped(&self.line) && !self.is_empty_row() {
                break;
            }
        }

        let number = self.lines.number;
        let (key, value) = split(&self.line).ok_or_else(|| not_a_pair(&self.line, number))?;
        let is_doubtful = |cell| has_doubled_quotes(cell) || (self.is_foreign && has_needed_quotes(cell));
        if self.decoder.escapes.is_none()
            && ((is_quoted(key) && is_quoted(value)) || is_doubtful(key) || is_doubtful(value))
        {
            let next = "add a first line of key, TAB, value to have the quotes removed, \
                        or --escapes yes or --escapes no if they are data";
            return Err(ReadError::new(
                number,
                "key or value may be in quotes, as spreadsheets write them",
                next,
            ));
        }
        self.decoder.decode(key, value, number).map(Some)
    }
}

/// Splits a line into key and value. Further cells must be empty, and not those of a record behind a CR.
pub(super) fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut cells = line.trim_suffix(b"\r").split(|b| *b == b'\t');
    let pair = (cells.next()?, cells.next()?);
    cells.all(|cell| cell.is_empty() && !pair.1.contains(&b'\r')).then_some(pair)
}

/// The error for a line that [`split`] refuses.
fn not_a_pair(line: &[u8], number: u64) -> ReadError {
    if line.contains(&b'\r') {
        return ReadError::new(number, "there is a CR inside the line", "give all lines the same line end");
    }
    if line.contains(&b'"') {
        let next = "add a first line of key, TAB, value if a cell in quotes contains a TAB or a line end; \
                    or pass the key column with --key";
        return ReadError::new(number, "the line has quotes, and not exactly one TAB", next);
    }
    if line.contains(&b'\t') {
        let next = "pass the key column with --key if the first line is a header; \
                    or write a TAB inside a key or value as \\t; or end the last line of each joined file";
        return ReadError::new(number, "there is more than one TAB", next);
    }
    let next = "write each record as key, TAB, value, or check --format";
    ReadError::new(number, "there is no TAB", next)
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
    /// Examines the first line of an input that is no title or empty row.
    pub(crate) fn find(head: &Head) -> Option<Self> {
        let lines = head.lines().split(|b| matches!(b, b'\n' | b'\r')).filter(|line| !is_skipped(line));
        let mut rows = lines.map(|line| line.split(|b| *b == b'\t').filter(|cell| is_filled(cell)));
        let (first, second) = rows.find_map(|mut cells| cells.next().zip(cells.next()))?;
        Self::of(first, second)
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

fn is_filled(cell: &[u8]) -> bool {
    !cell.trim_ascii().is_empty()
}

/// Returns whether `cell` is how a spreadsheet writes text that contains quotes, such as `"5"" disk"`.
fn has_doubled_quotes(cell: &[u8]) -> bool {
    let [b'"', inner @ .., b'"'] = cell else { return false };
    let mut runs = inner.split(|b| *b != b'"');
    inner.contains(&b'"') && runs.all(|run| run.len().is_multiple_of(2))
}

/// Returns whether `cell` is how a spreadsheet writes text with a separator, or starts text with a line end.
fn has_needed_quotes(cell: &[u8]) -> bool {
    let is_open = cell.starts_with(b"\"") && !cell[1..].contains(&b'"');
    is_open || (is_quoted(cell) && cell.iter().any(|b| csv::SEPARATORS.contains(b)))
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

/// Prints a key or value, with its first quote escaped if the reader would refuse it.
fn write_cell(out: &mut dyn Write, cell: &[u8], are_both_quoted: bool) -> io::Result<()> {
    let (quote, rest) = cell.split_at(usize::from(are_both_quoted || has_doubled_quotes(cell)));
    if !quote.is_empty() {
        write_hex_escapes(out, quote)?;
    }
    write_escaped(out, rest)
}

/// Writes records as TSV.
#[derive(Debug, Default)]
pub struct Writer;

impl RecordWriter for Writer {
    fn write(&mut self, out: &mut dyn Write, Row { key, value, .. }: Row<'_>) -> io::Result<()> {
        write_cell(out, key, is_quoted(key) && is_quoted(value))?;
        out.write_all(b"\t")?;
        write_cell(out, value, false)?;
        out.write_all(b"\n")
    }
}

/// Writes a file for `import`: like [`Writer`], but a first record that resembles a header starts with an
/// escape.
#[derive(Debug, Default)]
pub(crate) struct Export {
    /// A record was written that cannot be a title above a header.
    has_started: bool,
}

impl RecordWriter for Export {
    fn write(&mut self, out: &mut dyn Write, Row { key, value, .. }: Row<'_>) -> io::Result<()> {
        let is_first = !self.has_started;
        self.has_started |= is_filled(key) && is_filled(value);
        match key {
            [first, rest @ ..] if is_first && Header::of(key, value).is_some() => {
                write_hex_escapes(out, &[*first])?;
                Writer.write(out, Row::new(rest, value))
            }
            _ => Writer.write(out, Row::new(key, value)),
        }
    }
}
