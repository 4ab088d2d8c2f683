//! Aligns the columns of all tables that the commands print.

use comfy_table::{CellAlignment, Table, presets};
use unicode_width::UnicodeWidthStr;

/// The spaces between two columns.
const GAP: u16 = 2;

pub(crate) struct Column {
    pub(crate) header: String,
    pub(crate) cells: Vec<String>,
    /// Numbers are aligned to the right.
    pub(crate) is_number: bool,
}

impl Column {
    /// The width in terminal columns, with the gap that follows.
    pub(crate) fn width(&self) -> usize {
        let widest = self.cells.iter().map(|cell| cell.width()).fold(self.header.width(), usize::max);
        widest + usize::from(GAP)
    }
}

/// Returns the header and the rows as lines. All columns have the same number of cells.
pub(crate) fn lines(columns: &[&Column]) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(columns.iter().map(|column| &column.header));
    for row in 0..columns.first().map_or(0, |column| column.cells.len()) {
        table.add_row(columns.iter().map(|column| &column.cells[row]));
    }

    for (shown, column) in table.column_iter_mut().zip(columns) {
        shown.set_padding((0, GAP));
        if column.is_number {
            shown.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// As [`lines`], but columns beyond `width` continue in another table below, which repeats the column at the
/// index `key`.
pub(crate) fn lines_within(columns: &[Column], key: usize, width: usize) -> Vec<String> {
    let mut all = Vec::new();
    let mut part: Vec<&Column> = Vec::new();
    let mut has_key = false;
    for (at, column) in columns.iter().enumerate() {
        let needed = part.iter().map(|column| column.width()).sum::<usize>() + column.width();
        let has_values = part.len() > usize::from(has_key);
        let is_repeated = at == key && has_key;
        if !is_repeated && has_values && needed > width + usize::from(GAP) {
            all.extend(lines(&part));
            part = vec![&columns[key]];
            has_key = true;
        }

        if at != key || !has_key {
            part.push(column);
        }
        has_key |= at == key;
    }
    all.extend(lines(&part));
    all
}
