//! Formats keys and aligned tables for the listings of a cluster.

use std::io::{self, Write};

use nokv_client::space;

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
    if boundary.chars().count() <= KEY_WIDTH {
        return boundary.to_owned();
    }
    boundary.chars().take(KEY_WIDTH - 2).chain("..".chars()).collect()
}

/// Prints an aligned table with a header row. Numbers and sizes are right-aligned.
pub(crate) fn table(out: &mut dyn Write, head: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let cells = |at: usize| rows.iter().filter_map(move |row| row.get(at));
    let columns: Vec<(usize, bool)> = (0..head.len())
        .map(|at| {
            let width = cells(at).map(|cell| cell.chars().count()).max().unwrap_or(0);
            let is_number = cells(at).all(|cell| cell.starts_with(|c: char| c.is_ascii_digit()));
            (width.max(head[at].len()), is_number && !matches!(head[at], "address" | "stores" | "note"))
        })
        .collect();
    let head = head.iter().map(|name| (*name).to_owned()).collect();
    for row in std::iter::once(&head).chain(rows) {
        let mut line = String::new();
        for (cell, (width, is_number)) in row.iter().zip(&columns) {
            line += &if *is_number { format!("{cell:>width$}  ") } else { format!("{cell:<width$}  ") };
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_cut_only_in_cells() {
        let long = format!("\x01{}", "k".repeat(300));
        assert_eq!(boundary(long.as_bytes()).len(), 300);
        assert_eq!(cell(&boundary(long.as_bytes())).len(), KEY_WIDTH);
    }
}
