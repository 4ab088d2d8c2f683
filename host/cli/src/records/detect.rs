//! Detects the input format from the first lines.

use serde::de::IgnoredAny;

use super::text::Head;
use super::{csv, deb822, jsonl, tsv};
use crate::commands::data::args::InputFormat;

/// Returns the format of an input that starts with `head`, or `None` if it is unclear. `field` is the value
/// of `--key`.
pub fn format_of(head: &Head, field: Option<&str>) -> Option<InputFormat> {
    let text = head.lines();
    if text.trim_ascii().is_empty() {
        return None;
    }

    let line =
        text.split_inclusive(|b| *b == b'\n').find(|line| !jsonl::is_skipped(line)).unwrap_or_default();
    let parsed = serde_json::from_slice::<IgnoredAny>(line);
    let is_open = parsed.as_ref().is_err_and(serde_json::Error::is_eof);
    let json = match line.trim_ascii_start().first() {
        Some(b'[') => Some(InputFormat::Json),
        // An object that continues past its first line means JSON. Without a line ending, it may just be one
        // long JSON line.
        Some(b'{') if is_open && line.ends_with(b"\n") => Some(InputFormat::Json),
        Some(b'{') => Some(InputFormat::Jsonl),
        _ => None,
    };
    // A key of TSV may start with a bracket too, as in `{user}:1`, or with "#", or be empty.
    let mut lines = text.split(|b| *b == b'\n').filter(|line| !tsv::is_skipped(line));
    let is_tsv = lines.clone().next().is_some_and(|line| matches!(line, [b'#' | b'\t', ..]));
    if json.is_some() && !is_tsv && (is_open || parsed.is_ok()) {
        return json;
    }

    match field {
        Some(field) if are_stanzas(lines.clone(), field) => Some(InputFormat::Deb822),
        None if lines.all(|line| tsv::split(line).is_some()) => Some(InputFormat::Tsv),
        _ if csv::has_header(head, field) => Some(InputFormat::Csv),
        _ => json,
    }
}

/// Returns whether every line starts or continues a field, and one of them is `field`. A table's header is no
/// such line, although its rows may be, as with the key `user:1`.
fn are_stanzas<'a>(lines: impl Iterator<Item = &'a [u8]> + Clone, field: &str) -> bool {
    let mut names = lines.filter(|line| !matches!(line, [b' ' | b'\t' | b'#', ..])).map(field_name);
    names.clone().all(|name| name.is_some())
        && names.any(|name| name.is_some_and(|name| name.eq_ignore_ascii_case(field.as_bytes())))
}

/// Returns the text before the first colon, unless it has several cells.
fn field_name(line: &[u8]) -> Option<&[u8]> {
    let name = &line[..line.iter().position(|b| *b == b':')?];
    (!name.iter().any(|b| csv::SEPARATORS.contains(b))).then_some(name)
}

/// For an input that fits no format, returns the one whose reader can say what is wrong with it.
pub(crate) fn nearest_format(head: &Head, field: Option<&str>) -> Option<InputFormat> {
    let mut lines = head.lines().split(|b| *b == b'\n').filter(|line| !tsv::is_skipped(line));
    let first = lines.clone().next()?;
    if field.is_some() && field_name(first).is_some() && deb822::field_name(first).is_some() {
        return Some(InputFormat::Deb822);
    }
    if field.is_none() && tsv::split(first).is_some() {
        return Some(InputFormat::Tsv);
    }
    lines.any(|line| line.iter().any(|b| csv::SEPARATORS.contains(b))).then_some(InputFormat::Csv)
}
