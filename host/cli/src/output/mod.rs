//! Output formatting: one line of JSON for scripts, or aligned text.

use std::io::{self, Write};

use nokv_core::wal::{Position, own_record};
pub use nokv_db::internal::units::exact_bytes as bytes;
pub use nokv_db::internal::units::plural;
use serde_json::{Map, Value as Json};

use crate::commands::monitor::screen::WIDTH;
use crate::output::table::Column;
use crate::output::units::{Unit, amount, clip};
use crate::records::tsv;
use crate::store::{CheckReport, RepairReport, WalRecord};

pub(crate) mod meter;
pub(crate) mod progress;
pub(crate) mod table;
pub(crate) mod units;

/// Payload bytes of a log record shown in text output.
const PREVIEW_BYTES: usize = 48;

/// Prints `value` as one line of JSON.
///
/// # Errors
/// Returns the error of `out`.
pub fn json_line(out: &mut dyn Write, value: &Json) -> io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    out.write_all(b"\n")
}

/// Prints `value` as JSON or as text.
///
/// # Errors
/// Returns the error of `out`.
pub fn answer(out: &mut dyn Write, value: &Json, json: bool) -> io::Result<()> {
    match (json, value) {
        (true, _) => json_line(out, value),
        (false, Json::Object(fields)) => object(out, fields, 0),
        (false, other) => writeln!(out, "{}", scalar("", other)),
    }
}

/// Prints one field per line, with nested objects indented and lists of objects as tables.
fn object(out: &mut dyn Write, fields: &Map<String, Json>, indent: usize) -> io::Result<()> {
    let is_inline = |v: &Json| match v {
        Json::Object(fields) => fields.is_empty(),
        Json::Array(items) => items.is_empty() || !items.iter().all(Json::is_object),
        _ => true,
    };
    let width = fields.iter().filter(|(_, v)| is_inline(v)).map(|(k, _)| k.len()).max().unwrap_or(0);
    for (name, value) in fields {
        match value {
            Json::Object(inner) if !inner.is_empty() => {
                writeln!(out, "{:indent$}{name}:", "")?;
                object(out, inner, indent + 2)?;
            }
            Json::Array(items) if !is_inline(value) => {
                writeln!(out, "{:indent$}{name}:", "")?;
                table(out, items, indent + 2)?;
            }
            other => writeln!(out, "{:indent$}{name:width$}  {}", "", scalar(name, other))?,
        }
    }
    Ok(())
}

/// Prints objects as table rows, with one column per field name. Columns that do not fit the terminal
/// continue in another table below, which repeats the key column (`file`, or else the first). Sizes are
/// rounded; the JSON output has the exact values.
fn table(out: &mut dyn Write, items: &[Json], indent: usize) -> io::Result<()> {
    let mut names: Vec<&str> = Vec::new();
    for name in items.iter().filter_map(Json::as_object).flat_map(Map::keys) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }

    let cell = |item: &Json, name: &str, width: usize| match item.get(name) {
        None => String::new(),
        Some(Json::Number(n)) if is_bytes(name) && n.is_u64() => {
            amount(n.as_u64().unwrap_or(0) as f64, Unit::Bytes, 0)
        }
        Some(value) => short(&scalar(name, value), width),
    };

    let column = |name: &str, width_max: usize| Column {
        header: name.to_owned(),
        cells: items.iter().map(|item| cell(item, name, width_max)).collect(),
        is_number: false,
    };

    // Each other column must fit beside the key.
    let room = WIDTH - indent;
    let key = names.iter().position(|name| *name == "file").unwrap_or(0);
    let Some(key_name) = names.get(key) else { return Ok(()) };
    let beside_key = room.saturating_sub(column(key_name, room).width()).max(key_name.len());
    let width_max = |name| if name == key_name { room } else { beside_key };
    let columns: Vec<Column> = names.iter().map(|name| column(name, width_max(name))).collect();

    table::lines_within(&columns, key, room).iter().try_for_each(|line| writeln!(out, "{:indent$}{line}", ""))
}

/// Truncates `text` to one line of at most `width` columns. Keys are already escaped, so printable ASCII is
/// not escaped again.
fn short(text: &str, width: usize) -> String {
    let is_printable = text.bytes().all(|b| b == b' ' || b.is_ascii_graphic());
    if !is_printable {
        clip(text.as_bytes(), width)
    } else if text.len() <= width {
        text.to_owned()
    } else {
        text.chars().take(width.saturating_sub(2)).chain("..".chars()).collect()
    }
}

/// Returns whether the field name denotes a byte count.
fn is_bytes(name: &str) -> bool {
    name == "bytes" || name.ends_with("_bytes")
}

/// Formats a value on one line. Byte counts, recognized by `name`, also get a binary unit.
fn scalar(name: &str, value: &Json) -> String {
    match value {
        Json::Null => "-".to_owned(),
        Json::Bool(true) => "yes".to_owned(),
        Json::Bool(false) => "no".to_owned(),
        Json::String(text) => text.clone(),
        Json::Number(number) => match number.as_u64() {
            Some(n) if is_bytes(name) => bytes(n),
            _ => number.to_string(),
        },
        Json::Array(items) if items.is_empty() => "none".to_owned(),
        Json::Object(fields) if fields.is_empty() => "none".to_owned(),
        Json::Array(items) => items.iter().map(|i| scalar(name, i)).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

/// Prints one record of a log.
///
/// # Errors
/// Returns the error of `out`.
pub fn wal_record(out: &mut dyn Write, record: &WalRecord<'_>, json: bool) -> io::Result<()> {
    let WalRecord { segment, offset, log_index, data } = record;
    let own = own_record(data, Position { segment: *segment, offset: *offset });
    if json {
        let hex = base16ct::lower::encode_string(data);
        write!(
            out,
            "{{\"segment\":{segment},\"offset\":{offset},\"log_index\":{log_index},\"data_hex\":\"{hex}\""
        )?;
        if let Some(own) = &own {
            write!(out, ",\"first_seq\":{},\"part\":{},\"sections\":[", own.first_seq.0, own.part)?;
            for (i, section) in own.sections.iter().enumerate() {
                let comma = if i == 0 { "" } else { "," };
                let kind = section.kind_name();
                let group = section.group;
                let bytes = section.bytes;
                write!(out, "{comma}{{\"kind\":\"{kind}\",\"group\":{group},\"bytes\":{bytes}}}")?;
            }
            write!(out, "]")?;
        }
        return writeln!(out, "}}");
    }

    write!(
        out,
        "segment {segment}  offset {offset}  log index {log_index}  {}  ",
        plural(data.len() as u64, "byte")
    )?;
    if let Some(own) = own {
        // For a record of the engine's WAL, the decoded sections are more useful than a payload preview.
        write!(out, "seq {}", own.first_seq.0)?;
        if !own.last_part || own.part > 0 {
            write!(out, "  part {}{}", own.part, if own.last_part { ", the last" } else { "" })?;
        }
        for section in &own.sections {
            write!(out, "  {}", section.kind_name())?;
            if section.group != 0 {
                write!(out, " of group {}", section.group)?;
            }
            write!(out, " {}", plural(section.bytes, "byte"))?;
        }
        return writeln!(out);
    }

    tsv::write_escaped(out, &data[..data.len().min(PREVIEW_BYTES)])?;
    writeln!(out, "{}", if data.len() > PREVIEW_BYTES { "..." } else { "" })
}

/// Prints the report of `nokv check`.
///
/// # Errors
/// Returns the error of `out`.
pub fn check(out: &mut dyn Write, report: &CheckReport, json: bool) -> io::Result<()> {
    if json {
        let damage: Vec<Json> = report
            .damage
            .iter()
            .map(|f| serde_json::json!({"file": f.file, "offset": f.offset, "what": f.what}))
            .collect();
        let ok = damage.is_empty();
        let value = serde_json::json!({
            "ok": ok, "damage": damage, "summary": report.summary, "notes": report.notes,
        });
        return json_line(out, &value);
    }
    for finding in &report.damage {
        if finding.is_in_redis_data() {
            writeln!(out, "{}: {}", finding.file, finding.what)?;
        } else {
            writeln!(out, "{}: byte {}: {}", finding.file, finding.offset, finding.what)?;
        }
    }
    answer(out, &report.summary, false)?;
    if report.damage.is_empty() { writeln!(out, "no damage") } else { Ok(()) }
}

/// Prints the plan of a repair.
///
/// # Errors
/// Returns the error of `out`.
pub fn repair(out: &mut dyn Write, report: &RepairReport, json: bool) -> io::Result<()> {
    if json {
        let steps: Vec<Json> = report
            .steps
            .iter()
            .map(|s| serde_json::json!({"file": s.file, "what": s.what, "lost": s.lost}))
            .collect();
        let value = serde_json::json!({"applied": report.applied, "steps": steps, "notes": report.notes});
        return json_line(out, &value);
    }

    for step in &report.steps {
        let lost = if step.lost.is_empty() { "nothing" } else { &step.lost };
        writeln!(out, "{}: {}; lost: {lost}", step.file, step.what)?;
    }

    match (report.steps.is_empty(), report.applied) {
        (true, _) if !report.notes.is_empty() => {
            writeln!(
                out,
                "nothing to repair except what the next open for writing does by itself: see the note"
            )
        }
        (true, _) => writeln!(out, "nothing to repair"),
        (false, true) => writeln!(out, "done"),
        (false, false) => {
            writeln!(out, "nothing was changed; copy the directory first, then --apply carries this out")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_output_has_fields_tables_and_units() {
        let value = serde_json::json!({
            "a": 1, "log_bytes": 1_572_864, "empty": [], "on": true,
            "levels": [{"level": 0, "tables": 12}, {"level": 10, "bytes": 5}],
            "inner": {"names": ["x", "y"], "none": null},
        });
        let mut out = Vec::new();
        answer(&mut out, &value, false).unwrap();
        let expected = "\
a          1
log_bytes  1.5 MiB (1572864)
empty      none
on         yes
levels:
  level  tables  bytes
  0      12
  10             5 B
inner:
  names  x, y
  none   -
";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn tables_fit_a_terminal_and_show_each_size_once() {
        let table = |n: u64| {
            serde_json::json!({
                "level": 6, "ingest": false, "file": format!("tables/{n:012}.sst"), "file_bytes": 36_858_802 + n,
                "entries": n, "seq_max": u64::MAX, "smallest_key": "k".repeat(70_000), "largest_key": "a\\x00",
            })
        };
        let value = serde_json::json!({"tables": [table(1), table(2)]});
        let mut out = Vec::new();
        answer(&mut out, &value, false).unwrap();
        let text = String::from_utf8(out).unwrap();
        for line in text.lines() {
            assert!(line.chars().count() <= WIDTH, "{line}");
        }
        assert!(text.contains("  35.2 MiB  ") && !text.contains("(36858"), "{text}");
        // Each part says which file its rows are about.
        let parts =
            text.lines().filter(|line| line.contains("  file") || line.trim_start().starts_with("file"));
        assert_eq!(parts.count(), 4, "{text}");
        assert_eq!(text.matches("tables/000000000002.sst").count(), 4, "{text}");
        for name in ["level", "ingest", "file_bytes", "entries", "seq_max", "smallest_key", "largest_key"] {
            assert_eq!(text.matches(name).count(), 1, "{name}: {text}");
        }
        assert!(text.contains("a\\x00\n"), "{text}");
        let mut out = Vec::new();
        answer(&mut out, &value, true).unwrap();
        assert!(String::from_utf8(out).unwrap().contains(":36858803,"));
    }

    #[test]
    fn plural_is_singular_for_a_count_of_one() {
        assert_eq!(["0 records", "1 record", "2 records"], [0, 1, 2].map(|n| plural(n, "record")));
    }

    #[test]
    fn byte_counts_are_formatted_with_units() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1024), "1.0 KiB (1024)");
        assert!(bytes(u64::MAX).starts_with("16.0 EiB"));
    }
}
