//! Tells comment lines from rows whose first cell starts with `#`, such as `#fff,white`.

use csv::ByteRecord;

use super::quotes::Quotes;

/// What a line is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Marked {
    Comment,
    Row,
    /// It starts like a comment, but has the cells of a row.
    Unclear,
}

/// Classifies a row. `columns` is `None` above the header.
pub(super) fn classify(row: &ByteRecord, quotes: &Quotes, columns: Option<usize>) -> Marked {
    if !row[0].starts_with(b"#") || quotes.is_quoted(0) {
        return Marked::Row;
    }

    let second_byte = row[0].get(1);
    let is_spaced = second_byte.map_or(row.len() == 1, |byte| matches!(byte, b' ' | b'#'));
    // In a sentence a space follows each comma. `export` would put such a cell in quotes.
    let is_sentence = (1..row.len()).all(|at| row[at].starts_with(b" ") && !quotes.is_quoted(at));
    match columns {
        _ if is_spaced && is_sentence => Marked::Comment,
        // A number, such as `#123`, is the key of a short row.
        Some(2..) if row.len() == 1 && !second_byte.is_some_and(u8::is_ascii_digit) => Marked::Comment,
        Some(_) if is_spaced => Marked::Unclear,
        _ => Marked::Row,
    }
}
