//! Detects the input format from the first lines.

use serde::de::IgnoredAny;

use super::text::Head;
use super::{csv, deb822, jsonl, tsv};
use crate::commands::data::args::InputFormat;

/// Returns the format of an input that starts with `head`, or `None` if it is unclear. `field` is the value
/// of `--key`.
pub fn format_of(head: &Head, field: Option<&str>) -> Option<InputFormat> {
    let text = head.lines();
    let mut after_comments = text.split_inclusive(|b| *b == b'\n').filter(|line| !jsonl::is_skipped(line));
    if text.trim_ascii().is_empty() {
        return None;
    }

    let line = after_comments.next().unwrap_or_default();
    // A first record of TSV may start with "#" too.
    let first_of_tsv = text.split(|b| *b == b'\n').find(|line| !tsv::is_skipped(line));
    let is_tsv = first_of_tsv.is_some_and(|line| jsonl::is_skipped(line) && line.contains(&b'\t'));
    match line.trim_ascii_start().first() {
        Some(b'[') if !is_tsv => return Some(InputFormat::Json),
        Some(b'{') if !is_tsv => {
            // An object that continues past its first line means JSON. Without a line ending, it may just be
            // one long JSON line.
            let is_open = serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof());
            let goes_on = is_open && line.ends_with(b"\n");
            return Some(if goes_on { InputFormat::Json } else { InputFormat::Jsonl });
        }
        _ => {}
    }

    let mut lines = text.split(|b| *b == b'\n').filter(|line| !tsv::is_skipped(line));
    if let Some(field) = field {
        let is_field = |line: &[u8]| {
            let name = line.iter().position(|b| *b == b':').map(|at| &line[..at]);
            name.is_some_and(|name| name.eq_ignore_ascii_case(field.as_bytes()))
        };
        if lines.any(is_field) {
            return Some(InputFormat::Deb822);
        }
        return csv::has_header(head, Some(field)).then_some(InputFormat::Csv);
    }

    if lines.all(|line| line.iter().filter(|b| **b == b'\t').count() == 1) {
        return Some(InputFormat::Tsv);
    }
    csv::has_header(head, None).then_some(InputFormat::Csv)
}

/// For an input without the key, returns the format whose reader can list the columns or fields that it has.
pub(crate) fn nearest_format(head: &Head, field: Option<&str>) -> Option<InputFormat> {
    let mut lines = head.lines().split(|b| *b == b'\n').filter(|line| !tsv::is_skipped(line));
    let name = deb822::field_name(lines.clone().next()?);
    if field.is_some() && name.is_some_and(|name| !name.iter().any(|b| csv::SEPARATORS.contains(b))) {
        return Some(InputFormat::Deb822);
    }
    lines.any(|line| line.iter().any(|b| csv::SEPARATORS.contains(b))).then_some(InputFormat::Csv)
}
