//! CSV input as spreadsheets and databases write it, with a header row.
//!
//! ```text
//! row   = cell *(separator cell) end       separator: comma, semicolon, TAB or "|"; end: LF or CR LF
//! cell  = *byte | DQUOTE *(byte | DQUOTE DQUOTE) DQUOTE     in quotes with separators and line ends
//! ```
//! The value is the row as a JSON object of strings, such as `{"id":"7","name":"Ada"}`. Cells are not
//! converted, so `007` stays a string. Without a key column name, the table must have the columns `key` and
//! `value`, and the value is that cell.
//!
//! Empty rows and comment lines are skipped. So are rows above the header, such as a title, if they have
//! fewer non-empty cells than the header. A row may omit empty last cells.
//!
//! If the header has blanks after a separator, as in `name, id`, the blanks around all cells are padding.
//! Otherwise they are data, but a key that starts or ends with one must be in quotes.

mod comments;
mod quotes;

use std::collections::{HashSet, VecDeque};
use std::io::BufRead;

use csv_core::{ReadRecordResult, ReaderBuilder};

use self::comments::Marked;
use self::quotes::Quotes;
use super::limits::{self, BlankRun, RECORD_BYTES_DEFAULT};
use super::text::Head;
use super::{ReadError, Record, RecordReader, check_limits, fill, list_names};

/// The candidate delimiters, the most common first.
pub(super) const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// Maximum total size of the column names, which every record repeats.
const NAMES_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of a cell that are escaped at once.
const PIECE_BYTES: usize = 4096;
/// Maximum cells per row, the column limit of common spreadsheets.
const CELLS_MAX: usize = 16 << 10;
/// The header must be within this many rows of the start.
const ROWS_ABOVE_MAX: usize = 100;
/// Rows sampled to detect the delimiter.
const ROWS_SAMPLED: usize = 20;

const CONVERT: &str = "save it as UTF-8 (in spreadsheets: \"CSV UTF-8\"), or convert it: \
                       iconv -f WINDOWS-1252 -t UTF-8 FILE | nokv import ... -";

/// Reads rows.
pub struct Reader<R> {
    input: R,
    parser: csv_core::Reader,
    separator: u8,
    line: u64,
    /// A line that starts with `#` and is a row. The parser takes it before more input.
    marked: VecDeque<u8>,
    /// Of the last row.
    quotes: Quotes,
    /// The last row ended without a line end.
    is_unterminated: bool,
    has_short_rows: bool,
    /// The header has blanks after a separator.
    is_padded: bool,
    /// Maximum size of a row and of its JSON object. Also bounds an unclosed quote, which would swallow the
    /// rest of the input.
    bytes_max: u64,
    blank: BlankRun,
    /// The cells of the last row, concatenated. `ends` holds the end offset of each.
    text: Vec<u8>,
    ends: Vec<usize>,
    cells: usize,
    /// Name of the column of the key. None: columns `key` and `value`.
    field: Option<String>,
    columns: Option<Columns>,
    key: Vec<u8>,
    value: Vec<u8>,
}

/// The parsed header row.
struct Columns {
    /// Each column name as a JSON prefix (`"name":`), or empty for an unnamed column.
    names: Vec<String>,
    /// The cells as the file has them.
    header: Vec<Vec<u8>>,
    key: usize,
    /// The index of the `value` column, if no key column name was given.
    value: Option<usize>,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`. `field` names the column of the key.
    pub fn new(input: R, separator: u8, field: Option<&str>) -> Self {
        Self {
            input,
            parser: ReaderBuilder::new().delimiter(separator).build(),
            separator,
            line: 1,
            marked: VecDeque::new(),
            quotes: Quotes::default(),
            is_unterminated: false,
            has_short_rows: false,
            is_padded: false,
            bytes_max: RECORD_BYTES_DEFAULT,
            blank: BlankRun::default(),
            text: Vec::new(),
            ends: Vec::new(),
            cells: 0,
            field: field.map(str::to_owned),
            columns: None,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Rejects records longer than `bytes_max` bytes.
    pub(crate) const fn limited(mut self, bytes_max: u64) -> Self {
        self.bytes_max = bytes_max;
        self
    }

    /// Reads the next non-empty row and returns its first line number, or `None` at the end. `columns` is
    /// `None` above the header.
    fn row(&mut self, columns: Option<usize>) -> Result<Option<u64>, ReadError> {
        loop {
            self.skip_to_row(columns)?;
            let row = self.any_row()?;
            // `export` writes a key of blanks in quotes, and its value may be blank too.
            let is_export = columns.is_some() && self.field.is_none();
            let has_key = is_export && !self.quotes.trim(0, self.cell(0)).is_empty();
            if row.is_none() || has_key || self.filled() > 0 {
                self.blank.end();
                return Ok(row);
            }
            let text = self.cells.checked_sub(1).map_or(0, |last| self.ends[last]);
            self.blank.add((text + self.cells) as u64, self.line)?;
        }
    }

    /// Skips comments and empty lines. The parser skips empty lines too, but would not report where the row
    /// starts.
    fn skip_to_row(&mut self, columns: Option<usize>) -> Result<(), ReadError> {
        loop {
            match fill(&mut self.input, self.line)?.first().copied() {
                Some(end @ (b'\n' | b'\r')) => {
                    self.blank.add(1, self.line)?;
                    self.line += u64::from(end == b'\n');
                    self.input.consume(1);
                }
                Some(b'#') => {
                    let line = self.take_line()?;
                    match comments::classify(&line, self.separator, columns) {
                        Marked::Comment => self.blank.add(line.len() as u64, self.line)?,
                        // `export` writes such keys without quotes.
                        Marked::Unclear if self.field.is_some() => {
                            let next = "remove the line, or put its first cell into quotes";
                            return Err(ReadError::new(
                                self.line,
                                "the line may be a comment or a row",
                                next,
                            ));
                        }
                        Marked::Row | Marked::Unclear => {
                            self.marked = line.into();
                            return Ok(());
                        }
                    }
                    self.line += count(&line, b'\n');
                }
                _ => return Ok(()),
            }
        }
    }

    /// Takes the rest of a line from the input, with its line end.
    fn take_line(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut line = Vec::new();
        loop {
            let there = fill(&mut self.input, self.line)?;
            let end = there.iter().position(|b| matches!(b, b'\n' | b'\r'));
            let take = end.map_or(there.len(), |at| at + 1);
            limits::reserve(&mut line, take, self.bytes_max, self.line)?;
            line.extend_from_slice(&there[..take]);
            self.input.consume(take);
            if take == 0 || end.is_some() {
                return Ok(line);
            }
        }
    }

    fn any_row(&mut self) -> Result<Option<u64>, ReadError> {
        let first = self.line;
        let mut filled = 0;
        self.quotes = Quotes::default();
        self.cells = 0;
        self.text.shrink_to(1 << 20);

        loop {
            let is_marked = !self.marked.is_empty();
            let there = if is_marked { self.marked.as_slices().0 } else { fill(&mut self.input, self.line)? };
            self.is_unterminated = there.is_empty();
            let (result, taken, written, cells) =
                self.parser.read_record(there, &mut self.text[filled..], &mut self.ends[self.cells..]);

            self.line += count(&there[..taken], b'\n');
            self.quotes.take(&there[..taken], self.separator);
            if is_marked {
                self.marked.consume(taken);
            } else {
                self.input.consume(taken);
            }
            filled += written;
            self.cells += cells;

            match result {
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => {
                    limits::reserve(&mut self.text, 1, self.bytes_max, first)?;
                    self.text.resize(self.text.capacity(), 0);
                }
                ReadRecordResult::OutputEndsFull if self.ends.len() >= CELLS_MAX => {
                    let what = format!("the row has more than {CELLS_MAX} cells");
                    return Err(ReadError::new(first, what, "check --format"));
                }
                ReadRecordResult::OutputEndsFull => self.ends.resize((self.ends.len() * 2).max(64), 0),
                ReadRecordResult::Record
                    if self.quotes.is_open() || (self.quotes.has_stray && self.quotes.spans_lines) =>
                {
                    let next = "close it, or write a quote inside a cell twice";
                    return Err(ReadError::new(first, "a quote of the row is not closed", next));
                }
                ReadRecordResult::Record => return Ok(Some(first)),
                ReadRecordResult::End => return Ok(None),
            }
        }
    }

    fn cell(&self, at: usize) -> &[u8] {
        cell_of(&self.text, &self.ends[..self.cells], at)
    }

    /// Returns a cell without its padding.
    fn content(&self, at: usize) -> &[u8] {
        if self.is_padded { self.quotes.trim(at, self.cell(at)) } else { self.cell(at) }
    }

    /// Returns whether a non-empty cell other than the first starts with a blank outside quotes.
    fn has_padding(&self) -> bool {
        (1..self.cells).any(|at| !self.cell(at).starts_with(self.quotes.trim(at, self.cell(at))))
    }

    /// Counts the non-empty cells.
    fn filled(&self) -> usize {
        (0..self.cells).filter(|at| !self.cell(*at).trim_ascii().is_empty()).count()
    }

    /// Finds the column with this exact name or, failing that, the only case-insensitive match.
    fn find(&self, name: &str) -> Option<usize> {
        let cells = || (0..self.cells).map(|at| (at, self.cell(at).trim_ascii()));
        let mut alike = cells().filter(|(_, cell)| cell.eq_ignore_ascii_case(name.as_bytes()));
        let same = cells().find(|(_, cell)| *cell == name.as_bytes());
        let only_alike = || {
            let first = alike.next()?;
            alike.next().is_none().then_some(first)
        };
        let found = same.or_else(only_alike).map(|(at, _)| at);
        // Some programs write the header as a comment.
        let marked = self.cell(0).strip_prefix(b"#").map(<[u8]>::trim_ascii);
        found.or_else(|| (self.cells > 1 && marked == Some(name.as_bytes())).then_some(0))
    }

    /// Reads up to and including the header row.
    fn find_columns(&mut self) -> Result<Columns, ReadError> {
        // Track the row with the most cells, the likeliest header, for the error message.
        let mut most = (0, 1, String::new());
        // The most cells of a row above that is no comment.
        let mut widest = 0;

        for _ in 0..ROWS_ABOVE_MAX {
            let Some(line) = self.row(None)? else { break };
            let found = match &self.field {
                Some(field) => self.find(field).map(|key| (key, None)),
                None => self.find("key").zip(self.find("value")).map(|(key, value)| (key, Some(value))),
            };
            let filled = self.filled();
            if let Some((key, value)) = found
                && filled > widest
            {
                self.is_padded = self.has_padding();
                return self.name_columns(line, key, value);
            }

            if filled > most.0 {
                most = (filled, line, list_names((0..self.cells).map(|at| self.cell(at).trim_ascii())));
            }
            if !self.cell(0).starts_with(b"#") {
                widest = widest.max(filled);
            }
        }

        let (filled, line, names) = most;
        let what = match &self.field {
            _ if filled == 0 => "there is no header row".to_owned(),
            Some(field) => format!("there is no column {field}, but {names}"),
            None => format!("there are no columns key and value, but {names}"),
        };
        Err(ReadError::new(line, what, "pass the key column with --key, spelled as in the header row"))
    }

    fn name_columns(&self, line: u64, key: usize, value: Option<usize>) -> Result<Columns, ReadError> {
        if (0..self.cells).map(|at| self.cell(at).trim_ascii().len()).sum::<usize>() > NAMES_BYTES_MAX {
            let what = format!("the column names are longer than {} MiB", NAMES_BYTES_MAX >> 20);
            return Err(ReadError::new(line, what, "shorten them, or check --format"));
        }
        let mut names = Vec::with_capacity(self.cells);
        let mut seen = HashSet::new();
        for at in 0..self.cells {
            let Ok(name) = std::str::from_utf8(self.cell(at).trim_ascii()) else {
                return Err(ReadError::new(line, "the text is not UTF-8", CONVERT));
            };
            let text = if name.is_empty() { String::new() } else { format!("{}:", serde_json::json!(name)) };
            if !name.is_empty() && !seen.insert(name) {
                let what = format!("the column {name} appears twice");
                return Err(ReadError::new(line, what, "give each column a unique name"));
            }
            names.push(text);
        }
        let header = (0..self.cells).map(|at| self.cell(at).to_vec()).collect();
        Ok(Columns { names, header, key, value })
    }

    /// Puts the row into `value` as a JSON object.
    fn write_object(&mut self, columns: &Columns, line: u64) -> Result<(), ReadError> {
        let mut value = std::mem::take(&mut self.value);
        value.clear();
        value.shrink_to(1 << 20);
        value.push(b'{');

        for (at, name) in columns.names.iter().enumerate() {
            let Ok(cell) = std::str::from_utf8(self.content(at)) else {
                return Err(ReadError::new(line, "the text is not UTF-8", CONVERT));
            };
            // Skip empty unnamed columns, which spreadsheets append. Keep non-empty ones, which some programs
            // use for row numbers.
            if name.is_empty() && cell.is_empty() {
                continue;
            }

            if value.len() > 1 {
                value.push(b',');
            }
            match name.as_str() {
                "" => value.extend_from_slice(format!("\"column {}\":", at + 1).as_bytes()),
                name => value.extend_from_slice(name.as_bytes()),
            }
            push_string(&mut value, cell, self.bytes_max, line)?;
        }

        limits::reserve(&mut value, 1, self.bytes_max, line)?;
        value.push(b'}');
        self.value = value;
        Ok(())
    }

    /// Refuses a row whose cells may be other than its author meant.
    fn check_row(&mut self, names: usize, line: u64) -> Result<(), ReadError> {
        let cells = self.cells;
        if self.quotes.has_stray {
            let next = "put the whole cell into quotes, and write a quote inside it twice";
            return Err(ReadError::new(line, "text follows a closing quote", next));
        }
        if self.is_padded && self.quotes.has_indented {
            return Err(ReadError::new(
                line,
                "a quote follows a space",
                "remove the spaces before opening quotes",
            ));
        }
        // Surplus cells are accepted if they are empty.
        if (names..cells).any(|at| !self.content(at).is_empty()) {
            let what = format!("the row has {cells} cells, and there are {names} columns");
            let next = if self.quotes.has_indented {
                "remove the spaces before opening quotes"
            } else {
                "put cells with a separator, a quote or a line end into quotes"
            };
            return Err(ReadError::new(line, what, next));
        }

        if cells >= names {
            return Ok(());
        }

        // A short row may only omit empty cells, so refuse one that looks like a note or a truncated file.
        let first = self.cell(0).trim_ascii();
        let is_word = first.iter().any(|b| b.is_ascii_alphanumeric() || !b.is_ascii())
            && !first.iter().any(|b| *b == b' ' || SEPARATORS.contains(b));
        if cells == 1 && !is_word {
            let what = format!("the row has one cell, and there are {names} columns");
            let next = "remove the line if it is a note, or add the separators of the other cells";
            return Err(ReadError::new(line, what, next));
        }

        if self.is_unterminated && !self.has_short_rows {
            let next = "check that the file is complete, then end its last line";
            return Err(ReadError::new(line, "the last row is short and has no line end", next));
        }

        self.has_short_rows = true;
        Ok(())
    }

    /// Returns whether the row repeats the header, as in concatenated files. In an export, such a row is a
    /// record.
    fn is_header_again(&self, columns: &Columns) -> bool {
        let cells = (0..self.cells).map(|at| self.cell(at));
        self.field.is_some() && self.cells > 1 && cells.eq(columns.header.iter().map(Vec::as_slice))
    }

    fn take_row(&mut self, columns: &Columns, line: u64) -> Result<(), ReadError> {
        self.check_row(columns.names.len(), line)?;

        let cell = cell_of(&self.text, &self.ends[..self.cells], columns.key);
        let key = self.quotes.trim(columns.key, cell);
        if key.is_empty() {
            let next = "fill the cell or remove the row, or use another --key";
            return Err(ReadError::new(line, "the cell of the key is empty", next));
        }
        if key.len() < cell.len() && !self.is_padded {
            let next = "remove the blank, or put the key into quotes if the blank is part of it";
            return Err(ReadError::new(line, "the key starts or ends with a blank", next));
        }

        self.key.clear();
        self.key.extend_from_slice(key);
        match columns.value {
            None => self.write_object(columns, line),
            Some(at) => {
                let mut value = std::mem::take(&mut self.value);
                value.clear();
                value.extend_from_slice(self.content(at));
                self.value = value;
                Ok(())
            }
        }
    }
}

/// Appends `text` as a JSON string. Escaping can grow it sixfold, so the limit is checked chunk by chunk.
fn push_string(to: &mut Vec<u8>, mut text: &str, bytes_max: u64, line: u64) -> Result<(), ReadError> {
    let not_json =
        |e| ReadError::new(line, format!("the row cannot be encoded as JSON ({e})"), "check --format");
    if text.len() <= PIECE_BYTES {
        serde_json::to_writer(&mut *to, text).map_err(not_json)?;
        return limits::reserve(to, 0, bytes_max, line);
    }
    to.push(b'"');
    while !text.is_empty() {
        let end = (PIECE_BYTES..text.len()).find(|at| text.is_char_boundary(*at));
        let (piece, rest) = text.split_at(end.unwrap_or(text.len()));
        let quoted = serde_json::to_vec(piece).map_err(not_json)?;
        let escaped = &quoted[1..quoted.len() - 1];
        limits::reserve(to, escaped.len() + 1, bytes_max, line)?;
        to.extend_from_slice(escaped);
        text = rest;
    }
    to.push(b'"');
    Ok(())
}

/// Returns a cell. One that the row omits is empty.
fn cell_of<'a>(text: &'a [u8], ends: &[usize], at: usize) -> &'a [u8] {
    ends.get(at).map_or(&[], |end| &text[at.checked_sub(1).map_or(0, |before| ends[before])..*end])
}

fn count(bytes: &[u8], what: u8) -> u64 {
    bytes.iter().filter(|b| **b == what).count() as u64
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        let columns = match self.columns.take() {
            Some(columns) => columns,
            None => self.find_columns()?,
        };
        let line = loop {
            let Some(line) = self.row(Some(columns.names.len()))? else {
                self.columns = Some(columns);
                return Ok(None);
            };
            if !self.is_header_again(&columns) {
                break line;
            }
        };
        self.take_row(&columns, line)?;
        self.columns = Some(columns);
        check_limits(&self.key, &self.value, line)?;
        Ok(Some(Record { key: &self.key, value: &self.value, expires_at: 0, line }))
    }
}

/// Detects the delimiter: the one that yields the required columns and the most rows with the same cell
/// count. Returns `None` if no delimiter yields the columns.
pub fn find_separator(head: &Head, field: Option<&str>) -> Option<u8> {
    let score_of = |separator: u8| {
        let mut reader = Reader::new(head.lines(), separator, field);
        let columns = reader.find_columns().ok()?.names.len();
        let mut like_it = 0;
        for _ in 0..ROWS_SAMPLED {
            match reader.row(Some(columns)) {
                Ok(Some(_)) => like_it += usize::from(reader.cells == columns),
                _ => break,
            }
        }
        Some((columns > 1, like_it, columns))
    };
    // `max_by_key` picks the last of equal scores, so reverse to prefer the more common delimiter.
    SEPARATORS
        .into_iter()
        .rev()
        .filter_map(|s| Some((score_of(s)?, s)))
        .max_by_key(|(score, _)| *score)
        .map(|(_, s)| s)
}

/// Returns the most frequent delimiter in the first line that has one and is no comment, as a fallback when
/// the required columns are missing.
pub fn usual_separator(head: &Head) -> u8 {
    let mut lines = head.bytes.split(|b| *b == b'\n').filter(|line| !line.starts_with(b"# "));
    let line = lines.find(|line| line.iter().any(|b| SEPARATORS.contains(b))).unwrap_or_default();
    SEPARATORS.into_iter().rev().max_by_key(|separator| count(line, *separator)).unwrap_or(b',')
}
