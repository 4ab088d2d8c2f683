//! Detects the input format from the first lines.

use serde::de::IgnoredAny;

use super::csv;
use super::text::Head;
use super::tsv::is_blank;
use crate::cli::args::InputFormat;

/// Returns the format of an input that starts with `head`, or `None` if it is unclear. `field` is the value of `--key`.
pub fn format_of(head: &Head, field: Option<&str>) -> Option<InputFormat> {
    let text = head.lines();
    match text.trim_ascii_start().first()? {
        b'[' => return Some(InputFormat::Json),
        b'{' => {
            // An object that continues past its first line means JSON. Without a line ending, it may just be one long
            // JSON line.
            let line = text.trim_ascii_start().split_inclusive(|b| *b == b'\n').next()?;
            let is_open = serde_json::from_slice::<IgnoredAny>(line).is_err_and(|error| error.is_eof());
            let goes_on = is_open && line.ends_with(b"\n");
            return Some(if goes_on { InputFormat::Json } else { InputFormat::Jsonl });
        }
        _ => {}
    }
    let mut lines = text.split(|b| *b == b'\n').filter(|line| !is_blank(line));
    if let Some(field) = field {
        let is_field = |line: &[u8]| {
            let name = line.iter().position(|b| *b == b':').map(|at| &line[..at]);
            name.is_some_and(|name| name.eq_ignore_ascii_case(field.as_bytes()))
        };
        if lines.any(is_field) {
            return Some(InputFormat::Deb822);
        }
        return csv::find_separator(head, Some(field)).map(|_| InputFormat::Csv);
    }
    if lines.all(|line| line.iter().filter(|b| **b == b'\t').count() == 1) {
        return Some(InputFormat::Tsv);
    }
    csv::find_separator(head, None).map(|_| InputFormat::Csv)
}
