//! CSV input as spreadsheets and databases write it, with a header row.
//!
//! ```text
//! row   = cell *(separator cell) end       separator: comma, semicolon, TAB or "|"; end: LF, CR LF or CR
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
//!
//! Joined files repeat their header, in any order and spelling of the names. A row that names the key column
//! and other columns than the first header is an error. Quotes around the key alone mark any such row as a record.

mod columns;
mod comments;
mod input;
mod quotes;

use std::io::BufRead;
use std::ops::Range;

use csv::{ByteRecord, ErrorKind, ReaderBuilder};

use self::columns::Columns;
pub(super) use self::columns::fold;
use self::comments::Marked;
use self::input::{Input, RawRow};
use super::text::Head;
use super::{ReadError, Record, RecordReader, check_limits, limits, list_names};

/// The candidate delimiters, the most common first.
pub(super) const SEPARATORS: [u8; 4] = *b",;\t|";

/// Maximum bytes of a cell that are escaped at once.
const PIECE_BYTES: usize = 4096;
/// The header must be within this many rows of the start.
const ROWS_ABOVE_MAX: usize = 100;

const CONVERT: &str = "save it as UTF-8 (in spreadsheets: \"CSV UTF-8\"), or convert it: \
                       iconv -f WINDOWS-1252 -t UTF-8 FILE | nokv import ... -";

/// Reads rows.
pub struct Reader<R> {
    parser: csv::Reader<Input<R>>,
    /// The cells of the last row, and how it was written.
    cells: ByteRecord,
    raw: RawRow,
    has_short_rows: bool,
    /// The header has blanks after a separator.
    is_padded: bool,
    /// The header has the name of the key column in quotes.
    is_key_name_quoted: bool,
    /// The most non-empty cells of a title above the first header, and whether the last record had no more.
    title_cells: usize,
    may_follow_title: bool,
    /// The most cells of a row at or above the header.
    cells_max: usize,
    /// Name of the column of the key. None: columns `key` and `value`.
    field: Option<String>,
    columns: Option<Columns>,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    /// Reads from `input`. `field` names the column of the key.
    pub fn new(input: R, separator: u8, field: Option<&str>) -> Self {
        let input = Input::new(input, separator);
        let mut parser = ReaderBuilder::new().delimiter(separator).flexible(true).from_reader(input);
        // The header need not be the first row, so the parser must not take that for it.
        parser.set_byte_headers(ByteRecord::new());
        Self {
            parser,
            cells: ByteRecord::new(),
            raw: RawRow::default(),
            has_short_rows: false,
            is_padded: false,
            is_key_name_quoted: false,
            title_cells: 0,
            may_follow_title: false,
            cells_max: 0,
            field: field.map(str::to_owned),
            columns: None,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Rejects a row if it or its JSON object is longer than `bytes_max` bytes.
    pub(crate) fn limited(mut self, bytes_max: u64) -> Self {
        self.parser.get_mut().bytes_max = bytes_max;
        self
    }

    /// Reads the next row that is neither empty nor a comment, and returns its first line number, or `None` at
    /// the end. `columns` is `None` above the header.
    fn row(&mut self, columns: Option<usize>) -> Result<Option<u64>, ReadError> {
        while let Some(line) = self.any_row()? {
            let is_comment = comments::classify(&self.cells, &self.raw.quotes, columns) == Marked::Comment;
            // `export` writes a key of blanks in quotes, and its value may be blank too.
            let is_export = columns.is_some() && self.field.is_none();
            let has_key = is_export && !self.raw.quotes.trim(0, self.cell(0)).is_empty();
            let is_skipped = is_comment || (!has_key && self.filled() == 0);

            let input = self.parser.get_mut();
            if !is_skipped {
                input.blank.end();
                return Ok(Some(line));
            }
            input.blank.add(self.raw.bytes, input.line)?;
        }
        Ok(None)
    }

    fn any_row(&mut self) -> Result<Option<u64>, ReadError> {
        // One huge row must not hold its memory for the rest of the stream.
        if self.raw.bytes > 1 << 20 {
            self.cells = ByteRecord::new();
        }
        let is_row =
            self.parser.read_byte_record(&mut self.cells).map_err(|error| match error.into_kind() {
                ErrorKind::Io(error) => error.downcast::<ReadError>().expect("the error of `Input`"),
                other => unreachable!("a flexible reader of bytes fails only to read: {other:?}"),
            })?;
        self.raw = std::mem::take(&mut self.parser.get_mut().row);
        if !is_row {
            return Ok(None);
        }
        let Some(line) = self.raw.line else { return Ok(None) };

        let quotes = &self.raw.quotes;
        if quotes.is_open() || (quotes.has_stray && quotes.spans_lines) {
            let next = "close it, or write a quote inside a cell twice";
            return Err(ReadError::new(line, "a quote of the row is not closed", next));
        }
        Ok(Some(line))
    }

    /// Returns a cell. One that the row omits is empty.
    fn cell(&self, at: usize) -> &[u8] {
        self.cells.get(at).unwrap_or_default()
    }

    /// Returns a cell without its padding.
    fn content(&self, at: usize) -> &[u8] {
        if self.is_padded { self.raw.quotes.trim(at, self.cell(at)) } else { self.cell(at) }
    }

    /// Returns whether a non-empty cell other than the first starts with a blank outside quotes.
    fn has_padding(&self) -> bool {
        (1..self.cells.len()).any(|at| !self.cell(at).starts_with(self.raw.quotes.trim(at, self.cell(at))))
    }

    /// Counts the non-empty cells.
    fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim_ascii().is_empty()).count()
    }

    /// Finds the column with this exact name or, failing that, the only case-insensitive match.
    fn find(&self, name: &str) -> Option<usize> {
        let cells = || self.cells.iter().map(<[u8]>::trim_ascii).enumerate();
        let mut alike = cells().filter(|(_, cell)| cell.eq_ignore_ascii_case(name.as_bytes()));
        let same = cells().find(|(_, cell)| *cell == name.as_bytes());
        let only_alike = || {
            let first = alike.next()?;
            alike.next().is_none().then_some(first)
        };
        let found = same.or_else(only_alike).map(|(at, _)| at);
        // Some programs write the header as a comment.
        let marked = self.cell(0).strip_prefix(b"#").map(<[u8]>::trim_ascii);
        let is_marked = marked.is_some_and(|marked| marked.eq_ignore_ascii_case(name.as_bytes()));
        found.or_else(|| (self.cells.len() > 1 && is_marked).then_some(0))
    }

    /// Reads up to and including the header row.
    fn find_columns(&mut self) -> Result<Columns, ReadError> {
        // Track the row with the most cells, the likeliest header, for the error message.
        let mut most = (0, 1, String::new());

        for _ in 0..ROWS_ABOVE_MAX {
            let Some(line) = self.row(None)? else { break };
            let found = match &self.field {
                Some(field) => self.find(field).map(|key| (key, None)),
                None => self.find("key").zip(self.find("value")).map(|(key, value)| (key, Some(value))),
            };
            let filled = self.filled();
            self.cells_max = self.cells_max.max(self.cells.len());
            if let Some((key, value)) = found
                && filled > self.title_cells
            {
                self.is_padded = self.has_padding();
                self.is_key_name_quoted = self.raw.quotes.is_quoted(key);
                return Columns::new(&self.cells, key, value, line);
            }

            if filled > most.0 {
                most = (filled, line, list_names(self.cells.iter().map(<[u8]>::trim_ascii)));
            }
            if !self.cell(0).starts_with(b"#") {
                self.title_cells = self.title_cells.max(filled);
            }
        }

        let (filled, line, names) = most;
        let what = match &self.field {
            _ if filled == 0 => "there is no header row".to_owned(),
            Some(field) => format!("there is no column {field}, but {names}"),
            None => format!("there are no columns key and value, but {names}"),
        };
        let next =
            "pass the key column with --key, spelled as in the header row; add that row if there is none";
        Err(ReadError::new(line, what, next))
    }

    /// Returns whether the row is the header of a joined file, and if so applies it to `columns`.
    fn take_header(&mut self, columns: &mut Columns, line: u64) -> Result<bool, ReadError> {
        let Some(names) = columns.names_in(&self.cells) else { return Ok(false) };
        let is_complete = names.len() == columns.fields.len() && names.len() == self.filled();
        // One name is ordinary data, such as "word" in a list of words, unless all cells could be names.
        // `export` writes the key "key" without quotes.
        let has_only_names = self.field.is_some() && self.filled() > 1 && self.cells.iter().all(may_be_name);
        let is_data = names.len() == 1 && !is_complete && !has_only_names;
        if !self.raw.has_mark && (is_data || self.is_quoted_as_record(columns)) {
            return Ok(false);
        }

        if !is_complete || (names.len() == 1 && !self.raw.has_mark && !self.is_key_name_quoted) {
            let what =
                format!("the row may be the header of another table: {}", list_names(self.cells.iter()));
            let next = "import each table separately, or put only the key into quotes if the row is a record";
            return Err(ReadError::new(line, what, next));
        }
        if self.may_follow_title {
            let next = "remove the titles between the tables, or import each table separately; \
                        then delete the key that the title may have become";
            return Err(ReadError::new(line, "the row above this repeated header may be a title", next));
        }

        columns.reorder(&names, self.cells.len());
        self.is_padded = self.has_padding();
        self.is_key_name_quoted = self.raw.quotes.is_quoted(columns.key_at());
        Ok(true)
    }

    /// Returns the first cell of a header that `export` of release 0.9.0 could have written as the next record.
    fn key_if_exported(&self) -> Option<&'static [u8]> {
        let is_bare = !self.raw.has_mark && !self.raw.quotes.is_quoted(0) && !self.raw.quotes.is_quoted(1);
        let is_pair =
            self.field.is_none() && self.cells.len() == 2 && self.parser.get_ref().separator == b',';
        let key = [&b"key"[..], b"value"].into_iter().find(|name| *name == self.cell(0))?;
        (is_bare && is_pair && self.key.as_slice() < key).then_some(key)
    }

    /// Returns whether the key is in quotes, unlike its name in the header, and not just because every cell is.
    fn is_quoted_as_record(&self, columns: &Columns) -> bool {
        let quotes = &self.raw.quotes;
        let is_quoted_name = |at: usize| quotes.is_quoted(at) && self.cell(at).trim_ascii() == self.cell(at);
        let quotes_all = self.cells.len() > 1 && columns.named.iter().copied().all(is_quoted_name);
        quotes.is_quoted(columns.key_at()) && !self.is_key_name_quoted && !quotes_all
    }

    /// Puts the row into `value` as a JSON object.
    fn write_object(&mut self, columns: &Columns, line: u64) -> Result<(), ReadError> {
        let mut value = std::mem::take(&mut self.value);
        value.clear();
        value.shrink_to(1 << 20);
        value.push(b'{');

        let mut from = 0;
        for (field, at) in columns.fields.iter().zip(&columns.named) {
            self.push_unnamed(&mut value, from..*at, line)?;
            self.push_member(&mut value, &field.prefix, field.at, line)?;
            from = at + 1;
        }
        self.push_unnamed(&mut value, from..columns.width, line)?;

        limits::reserve(&mut value, 1, self.parser.get_ref().bytes_max, line)?;
        value.push(b'}');
        self.value = value;
        Ok(())
    }

    /// Appends the non-empty cells of unnamed columns, such as row numbers. Spreadsheets add thousands of empty
    /// columns, so those that the row omits are not visited.
    fn push_unnamed(&self, object: &mut Vec<u8>, cells: Range<usize>, line: u64) -> Result<(), ReadError> {
        for at in cells.start..cells.end.min(self.cells.len()) {
            if !self.content(at).is_empty() {
                self.push_member(object, &format!("\"column {}\":", at + 1), at, line)?;
            }
        }
        Ok(())
    }

    fn push_member(&self, object: &mut Vec<u8>, prefix: &str, at: usize, line: u64) -> Result<(), ReadError> {
        let Ok(cell) = std::str::from_utf8(self.content(at)) else {
            return Err(ReadError::new(line, "the text is not UTF-8", CONVERT));
        };
        if object.len() > 1 {
            object.push(b',');
        }
        object.extend_from_slice(prefix.as_bytes());
        push_string(object, cell, self.parser.get_ref().bytes_max, line)
    }

    /// Refuses a row whose cells may be other than its author meant.
    fn check_row(&mut self, columns: &Columns, line: u64) -> Result<(), ReadError> {
        let cells = self.cells.len();
        let names = columns.width;
        // `export` writes such keys without quotes, so they are records without `--key`.
        if self.field.is_some()
            && comments::classify(&self.cells, &self.raw.quotes, Some(names)) == Marked::Unclear
        {
            let next = "remove the line, or put its first cell into quotes";
            return Err(ReadError::new(line, "the line may be a comment or a row", next));
        }
        let named_end = columns.named.last().map_or(0, |at| at + 1);
        if (named_end..cells).any(|at| columns.find(self.cell(at)).is_some()) {
            let next = "end the last line of each file before joining them, or put cells with a separator into quotes";
            return Err(ReadError::new(line, "a header follows the row without a line end", next));
        }
        if self.raw.quotes.has_stray {
            let next = "put the whole cell into quotes, and write a quote inside it twice";
            return Err(ReadError::new(line, "text follows a closing quote", next));
        }
        if self.is_padded && self.raw.quotes.has_indented {
            return Err(ReadError::new(
                line,
                "a quote follows a space",
                "remove the spaces before opening quotes",
            ));
        }
        // Surplus cells are accepted if they are empty.
        if (names..cells).any(|at| !self.content(at).is_empty()) {
            let what = format!("the row has {cells} cells, and there are {names} columns");
            let next = if self.raw.quotes.has_indented {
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
            let next = "remove the line if it is a note, or give it the header's separator between all cells";
            return Err(ReadError::new(line, what, next));
        }

        if self.raw.is_unterminated && !self.has_short_rows {
            let next = "check that the file is complete, then end its last line";
            return Err(ReadError::new(line, "the last row is short and has no line end", next));
        }

        self.has_short_rows = true;
        Ok(())
    }

    fn take_row(&mut self, columns: &Columns, line: u64) -> Result<(), ReadError> {
        self.check_row(columns, line)?;
        self.may_follow_title = self.title_cells > 0 && self.filled() <= self.title_cells;

        let cell = self.cells.get(columns.key_at()).unwrap_or_default();
        let key = self.raw.quotes.trim(columns.key_at(), cell);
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
        match columns.value_at() {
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

/// Returns whether `cell` is empty, or looks like the name of a column: a few words, and no number.
fn may_be_name(cell: &[u8]) -> bool {
    let name = cell.trim_ascii();
    let is_of_word = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b" _-".contains(byte);
    !name.first().is_some_and(u8::is_ascii_digit)
        && name.iter().all(is_of_word)
        && name.split(|byte| *byte == b' ').count() <= 3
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
        let (piece, rest) = text.split_at(text.ceil_char_boundary(PIECE_BYTES));
        let quoted = serde_json::to_vec(piece).map_err(not_json)?;
        let escaped = &quoted[1..quoted.len() - 1];
        limits::reserve(to, escaped.len() + 1, bytes_max, line)?;
        to.extend_from_slice(escaped);
        text = rest;
    }
    to.push(b'"');
    Ok(())
}

impl<R: BufRead> RecordReader for Reader<R> {
    fn next(&mut self) -> Result<Option<Record<'_>>, ReadError> {
        let mut columns = match self.columns.take() {
            Some(columns) => columns,
            None => self.find_columns()?,
        };
        // The line and the key of a header that may be a record of an export, whose keys ascend.
        let mut doubtful: Option<(u64, &[u8])> = None;
        let line = loop {
            let line = self.row(Some(columns.width))?;
            if let Some((header, key)) = doubtful
                && (line.is_none() || self.cell(0) > key)
            {
                let next =
                    "import each table separately, or put only the key into quotes if the row is a record";
                return Err(ReadError::new(
                    header,
                    "the row may be a record, or the header of another table",
                    next,
                ));
            }

            let Some(line) = line else {
                self.columns = Some(columns);
                return Ok(None);
            };
            if !self.take_header(&mut columns, line)? {
                break line;
            }
            doubtful = self.key_if_exported().map(|key| (line, key));
        };
        self.take_row(&columns, line)?;
        self.columns = Some(columns);
        check_limits(&self.key, &self.value, line)?;
        Ok(Some(Record { key: &self.key, value: &self.value, expires_at: 0, line }))
    }
}

/// Returns the separator with which the header has the required columns, and among those the most cells. If
/// there is none, the result only serves to list the columns in the error.
pub fn separator(head: &Head, field: Option<&str>) -> u8 {
    let header_with = |separator: &u8| {
        let mut reader = Reader::new(head.lines(), *separator, field);
        let columns = reader.find_columns().ok().map(|columns| columns.width);
        // The head may end inside a quoted name, and then that row is an error.
        (columns, reader.cells_max.max(reader.cells.len()))
    };
    // `max_by_key` picks the last of equals, so reverse to prefer the more common separator.
    SEPARATORS.into_iter().rev().max_by_key(header_with).unwrap_or(b',')
}

/// Returns whether the input starts with a table that has the required columns.
pub fn has_header(head: &Head, field: Option<&str>) -> bool {
    Reader::new(head.lines(), separator(head, field), field).find_columns().is_ok()
}
