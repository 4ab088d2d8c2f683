//! Finds misplaced quotes in a row. The CSV parser accepts any bytes, so an unclosed quote would swallow rows.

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
                    self.spans_lines |= byte == b'\n';
                    State::Quoted
                }
                (State::CellStart | State::Quote, b'"') => State::Quoted,
                _ if byte == separator || matches!(byte, b'\n' | b'\r') => State::CellStart,
                (State::Quote | State::Closed, b' ' | b'\t') => State::Closed,
                (State::CellStart | State::Spaces, b' ') => State::Spaces,
                (state, _) => {
                    self.has_stray |= matches!(state, State::Quote | State::Closed);
                    self.has_indented |= state == State::Spaces && byte == b'"';
                    State::Plain
                }
            };
        }
    }

    /// Returns whether the bytes so far end inside a quoted cell.
    pub(super) fn is_open(&self) -> bool {
        self.state == State::Quoted
    }
}
