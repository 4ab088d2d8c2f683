//! Finds misplaced quotes in a row. The CSV parser accepts any bytes, so an unclosed quote would swallow
//! rows. Also tells the blanks inside a cell's quotes from those around the cell.

/// Follows the quotes of one row.
#[derive(Debug, Default)]
pub(super) struct Quotes {
    state: State,
    /// Text follows a closing quote.
    pub(super) has_stray: bool,
    /// A quoted cell contains a line end.
    pub(super) spans_lines: bool,
    /// A cell starts with spaces and a quote, which does not open a quoted cell.
    pub(super) has_indented: bool,
    /// The index of the current cell.
    pub(super) cell: usize,
    /// The index of each quoted cell, and the number of blanks after its closing quote.
    quoted: Vec<(usize, usize)>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    CellStart,
    Spaces,
    Plain,
    Quoted,
    /// After a quote in a quoted cell: its end, or the first of two.
    Quote,
    Closed,
}

impl Quotes {
    /// Takes the next bytes of the row.
    pub(super) fn take(&mut self, bytes: &[u8], separator: u8) {
        for &byte in bytes {
            self.state = match (self.state, byte) {
                (State::Quoted, b'"') => State::Quote,
                (State::Quoted, _) => {
                    self.spans_lines |= matches!(byte, b'\n' | b'\r');
                    State::Quoted
                }
                (State::CellStart, b'"') => {
                    self.quoted.push((self.cell, 0));
                    State::Quoted
                }
                (State::Quote, b'"') => State::Quoted,
                _ if byte == separator || matches!(byte, b'\n' | b'\r') => {
                    self.cell += usize::from(byte == separator);
                    State::CellStart
                }
                (State::Quote | State::Closed, b' ' | b'\t') => {
                    if let Some((_, blanks)) = self.quoted.last_mut() {
                        *blanks += 1;
                    }
                    State::Closed
                }
                (State::CellStart | State::Spaces, b' ') => State::Spaces,
                (state, _) => {
                    self.has_stray |= matches!(state, State::Quote | State::Closed);
                    self.has_indented |= state == State::Spaces && byte == b'"';
                    State::Plain
                }
            };
        }
    }

    /// Returns `cell`, the parsed cell at index `at`, without the blanks at its ends that are outside quotes.
    pub(super) fn trim<'a>(&self, at: usize, cell: &'a [u8]) -> &'a [u8] {
        match self.quoted.binary_search_by_key(&at, |(index, _)| *index) {
            Ok(found) => &cell[..cell.len().saturating_sub(self.quoted[found].1)],
            Err(_) => std::str::from_utf8(cell).map_or(cell.trim_ascii(), |text| text.trim().as_bytes()),
        }
    }

    /// Returns whether the cell at index `at` is in quotes.
    pub(super) fn is_quoted(&self, at: usize) -> bool {
        self.quoted.binary_search_by_key(&at, |(index, _)| *index).is_ok()
    }

    /// Returns whether the bytes so far end inside a quoted cell.
    pub(super) fn is_open(&self) -> bool {
        self.state == State::Quoted
    }
}
