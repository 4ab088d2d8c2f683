//! The screen of `nokv top`: lines that fit 80 columns and 24 rows; more rows show more hot keys.

use nokv_db::StatsSnapshot;
use nokv_db::stats::{HotKeyStat, LsmLevelStats};

use super::model::Model;
use crate::commands::monitor::key_cell::{key_cell, padded, truncate};
use crate::commands::monitor::screen::WIDTH;
use crate::output::units::{Unit, WIDTH_MAX, amount, clip, count};

/// Width of each of the three columns, which hold a name and a right-aligned value.
const COLUMN: usize = 25;
const NAME: usize = COLUMN - WIDTH_MAX;
/// The operations whose latency can be shown, in order of priority.
const OPERATIONS: &[&str] = &["get", "set", "sync", "scan_step", "flush"];
/// The number of latencies that fit on one line.
const OPERATIONS_MAX: usize = 3;
/// Width of a hot key.
const KEY: usize = 27;
/// The keyboard hint.
const KEYS: &str = "   q quits";

/// The text style of a line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    Title,
    Alarm,
}

pub(crate) type Line = (String, Style);

/// Renders the screen as plain text for `--once`, without the keyboard hint.
pub(super) fn text(model: &Model, rows: usize, now: u64) -> Vec<String> {
    let mut lines = screen(model, rows, now, "");
    lines.truncate(rows);
    lines.into_iter().map(|(text, _)| text.trim_end().to_owned()).collect()
}

/// Renders the screen for a terminal of this size.
pub(super) fn lines(model: &Model, columns: usize, rows: usize, now: u64) -> Vec<Line> {
    let mut lines = screen(model, rows, now, KEYS);
    lines.truncate(rows);
    for (text, _) in &mut lines {
        truncate(text, columns);
    }
    lines
}

fn screen(model: &Model, rows: usize, now: u64, keys: &str) -> Vec<Line> {
    let mut lines = Vec::with_capacity(rows);
    let right = format!("{}{keys}", clip(model.process().as_bytes(), 40));
    let left = clip(model.source.as_bytes(), WIDTH - 2 - right.len());
    lines.push((format!("{left:width$}  {right}", width = WIDTH - 2 - right.len()), Style::Title));
    let (status, is_healthy) = model.status();
    lines.push((clip(status.as_bytes(), WIDTH), if is_healthy { Style::Plain } else { Style::Alarm }));
    let Some(stats) = model.stats() else { return lines };
    lines.push((
        three(["PER SECOND", "CACHE HITS", "PRESSURE"].map(|title| format!("{title:COLUMN$}"))),
        Style::Title,
    ));
    let columns = [rates(model), caches(stats), pressure(stats, now)];
    for row in 0..columns.iter().map(Vec::len).max().unwrap_or(0) {
        let cells = columns.each_ref().map(|column| column.get(row).cloned().unwrap_or_default());
        lines.push((three(cells), Style::Plain));
    }
    lines.extend(latency(stats).map(|line| (line, Style::Plain)));
    levels(&mut lines, stats);
    let left = rows.saturating_sub(lines.len() + 1);
    hot_keys(&mut lines, stats, left);
    lines
}

fn three([a, b, c]: [String; 3]) -> String {
    format!("{a:COLUMN$}  {b:COLUMN$}  {c}").trim_end().to_owned()
}

fn cell(name: &str, value: &str) -> String {
    format!("{:NAME$}{:>WIDTH_MAX$}", clip(name.as_bytes(), NAME), clip(value.as_bytes(), WIDTH_MAX))
}

fn rates(model: &Model) -> Vec<String> {
    let line = |name, rate: Option<f64>, unit| {
        cell(name, &rate.map_or_else(|| "-".to_owned(), |rate| amount(rate, unit, 0)))
    };
    let counter = |name: &'static str| model.rate(|s| s.counter(name));
    vec![
        line("writes", counter("writes"), Unit::Count),
        line("reads", counter("reads"), Unit::Count),
        line("log groups", model.rate(|s| unsigned(s.write.batches_total)), Unit::Count),
        line("flushes", model.rate(|s| unsigned(s.flush.completed)), Unit::Count),
        line("compactions", model.rate(|s| s.compaction.runs), Unit::Count),
        line("vlog GC runs", model.rate(|s| s.value_log.gc.gc_runs), Unit::Count),
    ]
}

fn caches(stats: &StatsSnapshot) -> Vec<String> {
    let share = |name, share| cell(name, &amount(share, Unit::Share, 0));
    let bytes = |name, bytes: u64| cell(name, &amount(bytes as f64, Unit::Bytes, 0));
    vec![
        share("blocks, L0", stats.cache.block_l0_hit_rate),
        share("blocks, deeper", stats.cache.block_l1_hit_rate),
        share("filters", stats.cache.bloom_hit_rate),
        share("indexes", stats.cache.index_hit_rate),
        bytes("memory", stats.engine.memory.used_bytes),
        bytes("memory limit", stats.engine.memory.budget_bytes),
    ]
}

fn pressure(stats: &StatsSnapshot, now: u64) -> Vec<String> {
    let stall = &stats.engine.stall;
    let ahead =
        |seconds: f64| if seconds == 0.0 { "-".to_owned() } else { amount(seconds, Unit::Seconds, now) };
    vec![
        cell("writers", if stall.state.is_empty() { "-" } else { &stall.state }),
        cell("slowdown in", &ahead(stall.seconds_to_slowdown)),
        cell("debt", &amount(stall.debt_bytes as f64, Unit::Bytes, now)),
        cell("max score", &amount(stats.compaction.max_score, Unit::Count, now)),
        cell("flushes due", &amount(stats.flush.pending as f64, Unit::Count, now)),
        cell("write queue", &amount(stats.write.queue_depth as f64, Unit::Count, now)),
    ]
}

/// Formats the latencies of the operations that have samples. Returns `None` if there are none, as with
/// offline statistics.
fn latency(stats: &StatsSnapshot) -> Option<String> {
    let known = OPERATIONS.iter().filter_map(|name| Some((*name, stats.engine.latency.get(*name)?)));
    let title = "p50/p99";
    let mut line = title.to_owned();
    for (name, latency) in known.filter(|(_, latency)| latency.count > 0).take(OPERATIONS_MAX) {
        let time = |ns: u64| amount(ns as f64, Unit::Nanos, 0).replace(' ', "");
        line.push_str(&format!("  {name} {}/{}", time(latency.p50_ns), time(latency.p99_ns)));
    }
    (line != title).then(|| clip(line.as_bytes(), WIDTH))
}

/// Appends a row for level 0 and for each non-empty level.
fn levels(lines: &mut Vec<Line>, stats: &StatsSnapshot) {
    let row = |cells: [String; 8]| {
        let [level, numbers @ ..] = cells;
        numbers.iter().fold(format!("{level:5}"), |line, number| line + &format!("{number:>WIDTH_MAX$}"))
    };
    let titles = ["LEVEL", "tables", "size", "values", "stale", "ingest", "ing.size", "density"];
    lines.push((row(titles.map(str::to_owned)), Style::Title));
    let is_shown = |l: &&LsmLevelStats| l.level == 0 || l.table_count != 0 || l.ingest_tables != 0;
    for l in stats.lsm.levels.iter().filter(is_shown) {
        let bytes = |n: i64| amount(n as f64, Unit::Bytes, 0);
        let cells = [
            clip(l.level.to_string().as_bytes(), 5),
            count(unsigned(l.table_count)),
            bytes(l.size_bytes),
            bytes(l.value_bytes),
            bytes(l.stale_bytes),
            count(unsigned(l.ingest_tables)),
            bytes(l.ingest_size_bytes),
            amount(l.value_density, Unit::Share, 0),
        ];
        lines.push((row(cells), Style::Plain));
    }
}

fn hot_keys(lines: &mut Vec<Line>, stats: &StatsSnapshot, rows: usize) {
    let pair = |left: String, right: String| {
        format!("{}  {right}", padded(&left, KEY + WIDTH_MAX + 1)).trim_end().to_owned()
    };
    let title = |name: &str| format!("{name:KEY$} {:>WIDTH_MAX$}", "touches");
    lines.push((pair(title("HOT READS"), title("HOT WRITES")), Style::Title));
    let key = |keys: &[HotKeyStat], at: usize| {
        keys.get(at).map_or_else(String::new, |hot| {
            let touches = amount(f64::from(hot.count), Unit::Count, 0);
            format!("{} {touches:>WIDTH_MAX$}", padded(&key_cell(&hot.key, KEY), KEY))
        })
    };
    let reads = &stats.hot.read_keys;
    let writes = &stats.hot.write_keys;
    if reads.is_empty() && writes.is_empty() {
        lines.push(("none: no key was used recently, or hot_ring_enabled is off".to_owned(), Style::Plain));
    }
    for at in 0..reads.len().max(writes.len()).min(rows) {
        lines.push((pair(key(reads, at), key(writes, at)), Style::Plain));
    }
}

/// Converts a statistic that is signed, as in the Go original, but never negative.
fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use serde_json::{Value as Json, json};

    use super::*;
    use nokv_metrics::{HEALTH_KEY, PROCESS_KEY, STATS_KEY};

    /// The usual screen as text.
    fn shown(model: &Model) -> Vec<String> {
        lines(model, 80, 24, 0).into_iter().map(|(text, _)| text.trim_end().to_owned()).collect()
    }

    fn vars(stats: Json) -> Json {
        json!({
            STATS_KEY: stats,
            HEALTH_KEY: {"writable": true, "cause": null, "hindrance": null},
            PROCESS_KEY: {"pid": 4711, "version": "0.1.0"},
        })
    }

    fn model(samples: &[Json]) -> Model {
        let mut model = Model::new("http://127.0.0.1:9090/debug/vars".to_owned());
        let start = Instant::now();
        for (at, stats) in (0u64..).zip(samples) {
            model.take(vars(stats.clone()), start + Duration::from_secs(2 * at));
        }
        model
    }

    #[test]
    fn typical_stats_render_the_expected_screen() {
        let hot = json!([{"key": "user/1", "count": 900}, {"key_hex": "00ff", "count": 20}]);
        let stats = |writes: u64| {
            json!({
                "flush": {"completed": writes / 1000},
                "write": {"batches_total": writes / 4, "queue_depth": 3},
                "compaction": {"max_score": 1.25},
                "cache": {"block_l0_hit_rate": 1.0, "block_l1_hit_rate": 0.831},
                "lsm": {"levels": [
                    {"level": 0, "tables": 3, "size_bytes": 3 << 20},
                    {"level": 1},
                    {"level": 6, "tables": 1200, "size_bytes": 5u64 << 30, "value_density": 0.5},
                ]},
                "hot": {"read_keys": hot, "write_keys": [{"key": "w", "count": 5}]},
                "engine": {
                    "counters": {"writes": writes, "reads": 0},
                    "stall": {"state": "none", "debt_bytes": 1 << 20},
                    "memory": {"used_bytes": 100 << 20, "budget_bytes": 512 << 20},
                    "latency": {"get": {"count": 5, "p50_ns": 1200, "p99_ns": 90_000}},
                },
            })
        };
        let lines = shown(&model(&[stats(0), stats(8_000)]));
        let expected = "\
http://127.0.0.1:9090/debug/vars              nokv 0.1.0, process 4711   q quits
well
PER SECOND                 CACHE HITS                 PRESSURE
writes              4,000  blocks, L0          100 %  writers              none
reads                   0  blocks, deeper     83.1 %  slowdown in             -
log groups          1,000  filters               0 %  debt             1.00 MiB
flushes                 4  indexes               0 %  max score            1.25
compactions             0  memory            100 MiB  flushes due             0
vlog GC runs            0  memory limit      512 MiB  write queue             3
p50/p99  get 1.20us/90.0us
LEVEL    tables      size    values     stale    ingest  ing.size   density
0             3  3.00 MiB       0 B       0 B         0       0 B       0 %
6         1,200  5.00 GiB       0 B       0 B         0       0 B    50.0 %
HOT READS                      touches  HOT WRITES                     touches
user/1                             900  w                                    5
\\x00\\xff                            20
";
        assert_eq!(format!("{}\n", lines.join("\n")), expected);
    }

    #[test]
    fn plain_output_omits_key_help_trailing_blanks_and_empty_sections() {
        let text = text(&model(&[json!({})]), 24, 0);
        assert!(text.len() < 24 && text.last().is_some_and(|line| !line.is_empty()), "{text:#?}");
        assert!(text.iter().all(|line| !line.contains("quits") && !line.starts_with("p50")), "{text:#?}");
        let one = json!({"engine": {"latency": {"get": {"count": 1, "p50_ns": 5, "p99_ns": 5}}}});
        let text = super::text(&model(&[one]), 24, 0);
        assert!(text.contains(&"p50/p99  get 5ns/5ns".to_owned()), "{text:#?}");
    }

    #[test]
    fn the_first_screen_has_no_rates_and_a_restart_gives_none() {
        let stats = |writes: u64| json!({"engine": {"counters": {"writes": writes}}});
        let rates = |model: &Model| shown(model)[3][..COLUMN].to_owned();
        assert_eq!(rates(&model(&[stats(7)])), cell("writes", "-"));
        assert_eq!(rates(&model(&[stats(7), stats(3)])), cell("writes", "-"));
        assert_eq!(rates(&model(&[stats(7), stats(3), stats(5)])), cell("writes", "1"));
    }

    #[test]
    fn problems_appear_in_the_status_line() {
        let mut model = model(&[json!({"engine": {"stall": {"state": "stop"}}})]);
        assert_eq!(shown(&model)[1], "write stall: waiting for compactions");
        model.miss("the process is gone".to_owned());
        assert_eq!(shown(&model)[1], "no answer: the process is gone");
        assert!(shown(&model)[4].starts_with("reads"), "the last numbers stay");
        for (severity, prefix) in [("failed", ""), ("warning", "warning: ")] {
            let mut sick = vars(json!({}));
            sick[HEALTH_KEY]["conditions"] = json!([{"severity": severity, "cause": "disk \u{1b}[2J died"}]);
            model.take(sick, Instant::now());
            assert_eq!(shown(&model)[1], format!("{prefix}disk \\x1b[2J died"));
        }
    }

    #[test]
    fn no_line_wraps_or_is_cut_whatever_the_numbers() {
        let huge = i64::MAX;
        let level = |level: i64| {
            json!({"level": level, "tables": huge, "size_bytes": huge, "value_bytes": huge, "stale_bytes": huge,
                "ingest_tables": huge, "ingest_size_bytes": huge, "value_density": 1.7e308})
        };
        let key = |hex: String| json!({"key_hex": hex, "count": i32::MAX});
        let keys = [
            key("ff".repeat(70_000)),
            key("0a1b".repeat(9)),
            json!({"key": "\u{4e2d}\u{202e}".repeat(50), "count": -5}),
            json!({"key": ""}),
        ];
        let latency = json!({"count": 1, "p50_ns": u64::MAX, "p99_ns": u64::MAX});
        let stats = json!({
            "flush": {"pending": huge, "completed": huge}, "write": {"queue_depth": huge, "batches_total": huge},
            "compaction": {"max_score": 1.7e308, "runs": u64::MAX},
            "cache": {"block_l0_hit_rate": 1.0e300, "bloom_hit_rate": -1.0},
            "lsm": {"levels": (0..7).map(level).collect::<Vec<_>>()},
            "hot": {"read_keys": keys, "write_keys": keys},
            "engine": {
                "counters": {"writes": u64::MAX},
                "stall": {"state": "an unknown state that is long", "debt_bytes": u64::MAX, "seconds_to_slowdown": 1.7e308},
                "memory": {"used_bytes": u64::MAX, "budget_bytes": u64::MAX},
                "latency": {"get": latency, "set": latency, "sync": latency, "scan_step": latency},
            },
        });
        for samples in [vec![stats.clone()], vec![json!({}), stats.clone()], vec![json!({})]] {
            let mut model = model(&samples);
            model.source = "x".repeat(500);
            let all = screen(&model, 60, u64::MAX, KEYS);
            for (line, _) in &all {
                // This letter takes two columns.
                let line = line.replace('\u{4e2d}', "xx");
                assert!(line.len() <= WIDTH, "{}: {line}", line.len());
                assert!(line.bytes().all(|b| (b' '..=b'~').contains(&b)), "{line:?}");
            }
            // At 24 rows everything but hot keys fits.
            let shown = shown(&model);
            assert!(shown.iter().any(|line| line.starts_with("HOT READS")), "{shown:#?}");
        }
    }

    #[test]
    fn hot_keys_keep_their_letters_on_any_terminal() {
        let model = model(&[json!({"hot": {"read_keys": [{"key": "café中", "count": 5}]}})]);
        for (columns, expected) in [(3, "caf"), (4, "café"), (5, "café"), (6, "café中")] {
            assert!(lines(&model, columns, 24, 0).iter().any(|(text, _)| text == expected), "{columns}");
        }
    }

    #[test]
    fn rendering_on_a_tiny_terminal_does_not_panic() {
        for (width, height) in [(0, 0), (1, 1), (5, 3), (200, 2), (3, 60)] {
            let shown = lines(&model(&[json!({})]), width, height, 0);
            assert!(shown.len() <= height && shown.iter().all(|(text, _)| text.len() <= width));
        }
    }
}
