//! Formats keys and aligned tables for the listings of a cluster.

use std::io::{self, Write};

use nokv_client::space;

use crate::commands::monitor::key_cell::with_invisible_escaped;
use crate::output::table::{Column, lines};
use crate::records::tsv;

/// Maximum width of a key in a table, in characters.
const KEY_WIDTH: usize = 24;

/// Formats a region boundary, such as `user:1` or `family 3: a`. The user key is escaped as in `nokv scan`.
pub(crate) fn boundary(key: &[u8]) -> String {
    let Some((_, rest)) = key.split_first() else { return String::new() };
    let mut text = space::describe(&key[..1]);
    if !text.is_empty() && !rest.is_empty() {
        text.push_str(": ");
    }
    let mut escaped = Vec::new();
    // Writing to a `Vec` cannot fail.
    let _ = tsv::write_escaped(&mut escaped, rest);
    text + &String::from_utf8_lossy(&escaped)
}

/// Truncates a boundary for a table cell. An unbounded start or end is shown as `-`.
pub(crate) fn cell(boundary: &str) -> String {
    if boundary.is_empty() {
        return "-".to_owned();
    }
    let boundary = with_invisible_escaped(boundary);
    if boundary.chars().count() <= KEY_WIDTH {
        return boundary;
    }
    boundary.chars().take(KEY_WIDTH - 2).chain("..".chars()).collect()
}

/// Prints an aligned table with a header row. Numbers and sizes are right-aligned.
pub(crate) fn table(out: &mut dyn Write, head: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let column = |(at, name): (usize, &&str)| {
        let cells: Vec<String> = rows.iter().map(|row| row.get(at).cloned().unwrap_or_default()).collect();
        let is_number = !matches!(*name, "address" | "stores" | "note")
            && cells.iter().all(|cell| cell.starts_with(|c: char| c.is_ascii_digit()));
        Column { header: (*name).to_owned(), cells, is_number }
    };
    let columns: Vec<Column> = head.iter().enumerate().map(column).collect();
    lines(&Vec::from_iter(&columns)).iter().try_for_each(|line| writeln!(out, "{line}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_escapes_what_would_turn_its_line_around() {
        assert_eq!(cell(&boundary("\x01ö\u{202e}".as_bytes())), r"ö\xe2\x80\xae");
    }

    #[test]
    fn long_keys_are_cut_only_in_cells() {
        let long = format!("\x01{}", "k".repeat(300));
        assert_eq!(boundary(long.as_bytes()).len(), 300);
        assert_eq!(cell(&boundary(long.as_bytes())).len(), KEY_WIDTH);
    }
}
