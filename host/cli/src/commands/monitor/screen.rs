//! Renders statistics as text: groups of numbers in two columns, and tables. No line is wider than [`WIDTH`].
//!
//! 1. Names are the JSON field names, and units are those of their [`Statistic`]s. In a group, a name that spells
//!    a unit of time (`_ms`) gets a plain number; in a table, the header drops the unit and each cell shows it.
//! 2. All-zero data is hidden. Such groups are listed by name at the end, and such columns are omitted unless
//!    the rows would be meaningless without them.
//! 3. Strings, especially keys, are user input, so they are escaped to one line of ASCII. Only keys keep the
//!    letters and digits of other scripts.

use nokv_core::engine::statistic::{Label, Statistic};
use serde_json::{Map, Value as Json};

use super::key_cell::key_cell;
use crate::output::table::{self, Column};
use crate::output::units::{Unit, WIDTH_MAX, clip, plain, show};

/// The terminal width that all output fits.
pub const WIDTH: usize = 80;
/// Width of a name in a group.
const NAME_WIDTH: usize = 27;
/// Spaces between the two columns of a group.
const GAP: usize = 3;
/// Maximum width of a text cell in a table.
const TEXT_WIDTH: usize = 44;

/// Renders the JSON object `value` of the group `statistic`, under the title `path`: first its scalar fields, then
/// its nested objects and lists. `now` is Unix time in seconds.
pub fn lines(path: &str, statistic: &Statistic, value: &Json, now: u64) -> Vec<String> {
    let mut screen = Screen { now, lines: Vec::new(), zero: Vec::new() };
    if let Json::Object(fields) = value {
        screen.object(path, statistic, fields);
    }
    if !screen.zero.is_empty() {
        let names = format!("all 0: {}", screen.zero.join(", "));
        screen.lines.push(String::new());
        wrap(&mut screen.lines, &names);
    }
    screen.lines
}

/// Returns whether any group or table within `value` is shown.
pub fn is_shown(statistic: &Statistic, value: &Json) -> bool {
    match value {
        Json::Object(rows) if key_of_rows(statistic).is_some() => !rows.is_empty(),
        Json::Object(fields) => fields.iter().any(|(name, value)| is_shown(statistic.part(name), value)),
        Json::Array(items) => items.iter().any(Json::is_object),
        plain => !is_zero(plain),
    }
}

/// The header of the key column, if the statistic is a map that is shown as a table.
fn key_of_rows(statistic: &Statistic) -> Option<&'static str> {
    match statistic.label {
        Label::Key(key) if !statistic.parts.is_empty() => Some(key),
        _ => None,
    }
}

fn below(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

struct Screen {
    now: u64,
    lines: Vec<String>,
    /// The names of the all-zero groups.
    zero: Vec<String>,
}

impl Screen {
    fn object(&mut self, path: &str, statistic: &Statistic, fields: &Map<String, Json>) {
        let (nested, plain): (Vec<_>, Vec<_>) =
            fields.iter().partition(|(_, v)| matches!(v, Json::Object(_) | Json::Array(_)));
        if !plain.is_empty() {
            // A group with visible children is not listed as all zero.
            let is_shown = nested.iter().any(|(name, value)| is_shown(statistic.part(name), value));
            self.group(path, statistic, &plain, is_shown);
        }
        for (name, value) in nested {
            let path = below(path, name);
            let part = statistic.part(name);
            match (value, key_of_rows(part)) {
                (Json::Object(map), Some(key)) => self.map(&path, part, key, map),
                (Json::Object(fields), None) => self.object(&path, part, fields),
                (Json::Array(items), _) => self.table(&path, part, items),
                _ => {}
            }
        }
    }

    fn title(&mut self, path: &str) {
        if !self.lines.is_empty() {
            self.lines.push(String::new());
        }
        if !path.is_empty() {
            self.lines.push(clip(path.as_bytes(), WIDTH));
        }
    }

    fn group(&mut self, path: &str, statistic: &Statistic, fields: &[(&String, &Json)], is_shown: bool) {
        if !path.is_empty() && !is_shown && fields.iter().all(|(_, value)| is_zero(value)) {
            self.zero.push(clip(path.as_bytes(), WIDTH / 2));
            return;
        }

        self.title(path);
        let mut cells = Vec::new();
        let mut texts = Vec::new();
        for (name, value) in fields {
            let label = clip(name.as_bytes(), NAME_WIDTH);
            let number = match statistic.part(name).unit {
                unit @ (Unit::Nanos | Unit::Millis | Unit::Seconds) if spells(name, unit) => plain(value),
                Unit::BytesPerSecond => show(value, Unit::Bytes, self.now),
                unit => show(value, unit, self.now),
            };
            match number {
                Some(number) => cells
                    .push(format!("{label:NAME_WIDTH$}{:>WIDTH_MAX$}", clip(number.as_bytes(), WIDTH_MAX))),
                None => {
                    let text = clip(&text_of(value), WIDTH - NAME_WIDTH - 3);
                    texts.push(format!("  {label:NAME_WIDTH$} {text}"));
                }
            }
        }

        // Down the left column, then down the right one.
        let half = cells.len().div_ceil(2);
        for (row, left) in cells.iter().take(half).enumerate() {
            let right = cells.get(half + row).map_or("", String::as_str);
            self.lines.push(format!("  {left}{:GAP$}{right}", "").trim_end().to_owned());
        }
        self.lines.extend(texts.iter().map(|line| line.trim_end().to_owned()));
    }

    fn map(&mut self, path: &str, statistic: &Statistic, key: &str, map: &Map<String, Json>) {
        let row = |(name, value): (&String, &Json)| {
            let mut row = Map::new();
            row.insert(key.to_owned(), Json::from(name.as_str()));
            if let Json::Object(fields) = value {
                row.extend(fields.iter().map(|(name, value)| (name.clone(), value.clone())));
            }
            Json::Object(row)
        };
        self.table(path, statistic, &map.iter().map(row).collect::<Vec<_>>());
    }

    /// Renders objects as rows. Columns that do not fit continue in another table below, which repeats the
    /// first column.
    fn table(&mut self, path: &str, statistic: &Statistic, items: &[Json]) {
        let rows: Vec<&Map<String, Json>> = items.iter().filter_map(Json::as_object).collect();
        if rows.is_empty() {
            self.zero.push(clip(path.as_bytes(), WIDTH / 2));
            return;
        }
        let columns = columns(statistic, &rows, self.now);
        if columns.is_empty() {
            return;
        }
        self.title(path);
        self.lines.extend(table::lines_within(&columns, 0, WIDTH - 2).iter().map(|line| format!("  {line}")));
    }
}

/// Builds the columns of `rows`, in order of first appearance. All-zero columns other than the first are
/// omitted. `key_hex` is merged into the `key` column.
fn columns(statistic: &Statistic, rows: &[&Map<String, Json>], now: u64) -> Vec<Column> {
    let mut names: Vec<&str> = Vec::new();
    for name in rows.iter().flat_map(|row| row.keys()) {
        let name = if name == "key_hex" { "key" } else { name };
        if !names.contains(&name) {
            names.push(name);
        }
    }

    let is_hex_key = |name: &str, row: &Map<String, Json>| name == "key" && row.contains_key("key_hex");
    let is_shown = |name: &str| {
        statistic.part(name).is_essential
            || !values_of(rows, name).all(is_zero)
            || rows.iter().any(|row| is_hex_key(name, row))
    };
    let first = names.first().copied();
    let mut shown: Vec<&str> =
        names.iter().copied().filter(|name| first == Some(*name) || is_shown(name)).collect();
    if shown.len() == 1 {
        // A column of names alone is useless, so keep the second column too.
        shown.extend(names.get(1));
    }

    let mut columns = Vec::new();
    for name in shown {
        let values = || values_of(rows, name);
        let is_key = |row: &&Map<String, Json>| is_hex_key(name, row);
        let is_text = name == "key" || values().any(|v| v.is_string() || v.is_array() || v.is_object());
        let cell = |(row, value): (&&Map<String, Json>, &Json)| {
            if is_key(row)
                && let Some(key) = row.get("key_hex").and_then(bytes_of_hex)
            {
                return key_cell(&key, TEXT_WIDTH);
            }
            match show(value, statistic.part(name).unit, now) {
                Some(number) => number,
                None if value.is_null() => String::new(),
                None if name == "key" => key_cell(&text_of(value), TEXT_WIDTH),
                None => clip(&text_of(value), TEXT_WIDTH),
            }
        };
        let cells: Vec<String> = rows.iter().zip(values()).map(cell).collect();
        let header = clip(header(name, statistic.part(name)).as_bytes(), 20);
        columns.push(Column { header, cells, is_number: !is_text });
    }
    columns
}

/// Returns each row's value for the field `name`.
fn values_of<'r>(rows: &'r [&'r Map<String, Json>], name: &'r str) -> impl Iterator<Item = &'r Json> {
    rows.iter().map(move |row| row.get(name).unwrap_or(&Json::Null))
}

/// The word for a unit in the names of statistics.
fn word(unit: Unit) -> Option<&'static str> {
    match unit {
        Unit::Bytes => Some("bytes"),
        Unit::Nanos => Some("ns"),
        Unit::Millis => Some("ms"),
        Unit::Seconds => Some("seconds"),
        _ => None,
    }
}

fn spells(name: &str, unit: Unit) -> bool {
    name.split('_').any(|part| Some(part) == word(unit))
}

fn header<'n>(name: &'n str, statistic: &Statistic) -> &'n str {
    match (statistic.heading, name.rsplit_once('_')) {
        (Some(heading), _) => heading,
        (None, Some((stem, last))) if Some(last) == word(statistic.unit) => stem,
        (None, _) => name,
    }
}

/// Decodes a hex-encoded hot key.
fn bytes_of_hex(hex: &Json) -> Option<Vec<u8>> {
    base16ct::mixed::decode_vec(hex.as_str()?).ok()
}

fn text_of(value: &Json) -> Vec<u8> {
    match value {
        Json::String(text) => text.as_bytes().to_vec(),
        Json::Null => b"-".to_vec(),
        Json::Array(items) if items.is_empty() => b"none".to_vec(),
        other => other.to_string().into_bytes(),
    }
}

fn is_zero(value: &Json) -> bool {
    match value {
        Json::Null | Json::Bool(false) => true,
        Json::Number(number) => number.as_f64() == Some(0.0),
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(fields) => fields.is_empty(),
        Json::Bool(true) => false,
    }
}

/// Appends `text` wrapped at [`WIDTH`].
fn wrap(lines: &mut Vec<String>, text: &str) {
    let mut line = String::new();
    for word in text.split(' ') {
        if !line.is_empty() && line.len() + 1 + word.len() > WIDTH {
            lines.push(std::mem::replace(&mut line, "  ".to_owned()));
        } else if !line.is_empty() && line != "  " {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
}

#[cfg(test)]
mod tests {
    use nokv_db::stats::{Statistics, StatsSnapshot};
    use serde_json::json;

    use super::*;

    const STATS: Statistic = Statistic::GROUP.of(StatsSnapshot::STATISTICS);

    fn lines(value: &Json, now: u64) -> Vec<String> {
        super::lines("", &STATS, value, now)
    }

    #[test]
    fn stats_render_as_groups_and_tables_with_zeros_summarized() {
        let value = json!({
            "entries": 1_234_567,
            "flush": {"pending": 0, "wait_ms": 0.0},
            "wal": {"active_segment": 3, "active_size": 1536, "typed_record_reason": "many\nof them", "record_counts": {"entries": 7, "other": 0}},
            "lsm": {"levels": [{"level": 0, "tables": 12, "size_bytes": 2048, "stale_bytes": 0}, {"level": 6, "tables": 1, "size_bytes": 0, "stale_bytes": 0}], "value_density_alert": false},
            "value_log": {"segments": 1, "heads": {"2": {"Len": 0, "Offset": 20, "Fid": 1_000_000}}},
            "hot": {"read_keys": [{"key": "plain", "count": 5}, {"key_hex": "61ff0a", "count": 4}]},
        });
        let expected = "
  entries                        1.23 M

wal
  active_segment                      3   active_size                  1.50 KiB
  typed_record_reason         many\\nof them

wal.record_counts
  entries                             7   other                               0

lsm
  value_density_alert                no

lsm.levels
  level  tables      size
      0      12  2.00 KiB
      6       1       0 B

value_log
  segments                            1

value_log.heads
  bucket  Offset      Fid
  2         20 B  1000000

hot.read_keys
  key      count
  plain        5
  a\\xff\\n      4

all 0: flush
";
        assert_eq!(format!("\n{}\n", lines(&value, 0).join("\n")), expected);
    }

    #[test]
    fn zero_summary_spares_nested_tables_and_identifying_columns() {
        let value = json!({
            "engine": {"pins": {
                "snapshots": 0, "iterators": 0,
                "list": [{"owner": "snapshot", "seq": 7, "age_ms": 0, "bytes": 0}],
            }, "levels": [{"level": 0, "live_bytes": 0, "dead_bytes": 0}]},
            "lsm": {"entries": 0, "levels": [{"level": 0, "tables": 0, "size_bytes": 0}]},
            "flush": {"pending": 0, "stages": {"build_ms": 0}},
        });
        let expected = "\
engine.pins
  snapshots                           0   iterators                           0

engine.pins.list
  owner     seq  age  bytes
  snapshot    7    0    0 B

engine.levels
  level  live
      0   0 B

lsm
  entries                             0

lsm.levels
  level  tables
      0       0

all 0: flush, flush.stages";
        assert_eq!(lines(&value, 0).join("\n"), expected);
        assert!(is_shown(&STATS, &value) && is_shown(STATS.part("lsm"), &value["lsm"]));
        assert!(!is_shown(STATS.part("flush"), &value["flush"]));
        assert!(!is_shown(&STATS, &json!({})) && !is_shown(&STATS, &Json::Null));
    }

    #[test]
    fn a_time_unit_appears_in_the_name_or_the_value_but_not_both() {
        let value = json!({
            "write": {"avg_apply_ms": 0.000637},
            "engine": {
                "stall": {"delay_ns_per_kib": 86, "debt_bytes_per_second": 2048},
                "latency": {"get": {"count": 2, "p99_ns": 1200}},
            },
        });
        let expected = "
write
  avg_apply_ms                 0.000637

engine.stall
  delay_ns_per_kib                   86   debt_bytes_per_second        2.00 KiB

engine.latency
  operation  count      p99
  get            2  1.20 us
";
        assert_eq!(format!("\n{}\n", lines(&value, 0).join("\n")), expected);
    }

    #[test]
    fn keys_keep_their_letters_but_no_control_characters() {
        let value = json!({"keys": [{"key": "größe", "count": 5}]});
        assert_eq!(lines(&value, 0), ["keys", "  key    count", "  größe      5"]);
        assert_eq!(key_cell("ö\u{1b}\u{202e}".as_bytes(), TEXT_WIDTH), r"ö\x1b\xe2\x80\xae");
        assert_eq!(key_cell("ö".repeat(99).as_bytes(), TEXT_WIDTH).chars().count(), TEXT_WIDTH);
    }

    #[test]
    fn no_line_is_wider_than_a_terminal() {
        let wide: Map<String, Json> =
            (0..30).map(|i| (format!("a_rather_long_name_of_column_{i}"), Json::from(u64::MAX))).collect();
        let mut level = wide.clone();
        level.insert("text".to_owned(), "\u{1b}[31m\u{4e2d}".repeat(500).into());
        let value = json!({
            "group": wide.clone(),
            "table": [level, {}],
            "lsm": {"column_families": {"f\u{4e2d}".repeat(200): {"reads": u64::MAX}}},
            "g".repeat(300): {"x": 1},
            "z".repeat(300): {"x": 0},
            "engine": {"stall": {"debt_bytes_per_second": -1.7e308, "nan": null}},
            "flush": {"wait_ms": 1e-300, "build_ms": 1.7e308},
        });
        for line in lines(&value, u64::MAX) {
            assert!(line.len() <= WIDTH, "{}: {line}", line.len());
            assert!(line.bytes().all(|b| (b' '..=b'~').contains(&b)), "{line:?}");
        }
    }
}
