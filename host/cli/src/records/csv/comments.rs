//! Tells comment lines from rows whose first cell starts with `#`, such as `#fff,white`.

/// What a line that starts with `#` is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Marked {
    Comment,
    Row,
    /// It starts like a comment, but has the cells of a row.
    Unclear,
}

/// Classifies `line`. `columns` is `None` above the header.
pub(super) fn classify(line: &[u8], separator: u8, columns: Option<usize>) -> Marked {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let is_spaced = matches!(line.get(1), None | Some(b' ' | b'\r' | b'#'));
    let mut later_cells = line.split(|byte| *byte == separator).skip(1);
    let cells = later_cells.clone().count() + 1;
    // In a sentence a space follows each comma. `export` would put such a cell in quotes.
    let is_sentence = later_cells.all(|cell| matches!(cell.first(), Some(b' ')));
    match columns {
        _ if is_spaced && is_sentence => Marked::Comment,
        // A number, such as `#123`, is the key of a short row.
        Some(2..) if cells == 1 && !line.get(1).is_some_and(u8::is_ascii_digit) => Marked::Comment,
        Some(_) if is_spaced => Marked::Unclear,
        _ => Marked::Row,
    }
}
