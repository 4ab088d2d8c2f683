//! The statistics in the Prometheus text format, version 0.0.4.
//!
//! Values are looked up by JSON path, so they match `/debug/vars`. An absent value produces no sample.
//! Booleans are 0 or 1.

use std::fmt::Write;

use nokv_net::internal::audit::Port;
use serde_json::Value as Json;

use super::table::{COUNTER_HELP, COUNTER_MAPS, From, Kind, LABELS, METRICS, Metric};

/// The content type of the response.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Labels and value of one sample.
type Sample<'a> = (Vec<(&'a str, String)>, &'a Json);

/// Appends the statistics to `text`.
pub fn render(text: &mut String, stats: &Json) {
    for metric in METRICS.iter().copied().flatten() {
        one(text, stats, metric);
    }
    for path in COUNTER_MAPS {
        let Some(Json::Object(map)) = at(stats, path) else { continue };
        for (key, value) in map {
            counter(text, path, key, value);
        }
    }
}

/// Appends the budget and the heap of the process, if the program has registered them.
pub(crate) fn render_process_memory(out: &mut String) {
    let Some(memory) = nokv_db::internal::PROCESS_MEMORY.get() else { return };
    let help = "Memory budget of the process, for the engine and all buffers.";
    gauge(out, "nokv_process_memory_budget_bytes", help, "", &[(0, memory.budget_bytes as f64)]);
    if let Some(heap) = (memory.heap_bytes)() {
        let help = "Resident memory of the process that no file backs.";
        gauge(out, "nokv_process_heap_bytes", help, "", &[(0, heap as f64)]);
    }
}

/// Appends the number of denials on each port of the process.
pub(crate) fn render_denials(text: &mut String) {
    let name = "nokv_access_denied_total";
    let help =
        "Connections, logins and requests that access control has refused. The audit log has the details.";
    totals(text, name, help, "port", &Port::ALL.map(|port| (port.name(), port.denials())));
}

/// Appends `nokv_build_info` and `nokv_healthy` to `text`.
pub fn render_process(text: &mut String, process: &Json, is_healthy: bool) {
    head(text, "nokv_build_info", "gauge", "Always 1; the label is the NoKV version.");
    let version = process.get("version").and_then(Json::as_str).unwrap_or("");
    sample(text, "nokv_build_info", "", &[("version", version.to_owned())], "1");
    head(
        text,
        "nokv_healthy",
        "gauge",
        "0 if a failure prevents writes, otherwise 1; a database that is read-only or has a full disk still counts as healthy. See /health.",
    );
    sample(text, "nokv_healthy", "", &[], if is_healthy { "1" } else { "0" });
}

/// Appends a gauge whose samples have one label, or no label if `label` is empty.
#[doc(hidden)]
pub fn gauge(text: &mut String, name: &str, help: &str, label: &str, samples: &[(impl ToString, f64)]) {
    head(text, name, "gauge", help);
    for (of, value) in samples {
        let labels = [(label, of.to_string())];
        sample(text, name, "", if label.is_empty() { &[] } else { &labels }, &value.to_string());
    }
}

/// Appends a counter without labels.
#[doc(hidden)]
pub fn total(text: &mut String, name: &str, help: &str, value: u64) {
    head(text, name, "counter", help);
    sample(text, name, "", &[], &value.to_string());
}

/// Appends a counter whose samples have one label.
pub fn totals(text: &mut String, name: &str, help: &str, label: &str, samples: &[(&str, u64)]) {
    head(text, name, "counter", help);
    for (of, value) in samples {
        sample(text, name, "", &[(label, (*of).to_owned())], &value.to_string());
    }
}

fn one(text: &mut String, stats: &Json, metric: &Metric) {
    let kind = match metric.kind {
        Kind::Counter => "counter",
        Kind::Gauge => "gauge",
        Kind::Summary => "summary",
    };
    let mut is_first = true;
    for from in metric.from {
        let mut samples = Vec::new();
        find(stats, from.path, "", &mut Vec::new(), &mut samples);
        for (mut labels, value) in samples {
            let Some(value) = number(value, scale(from.path, metric.name)) else { continue };
            if std::mem::take(&mut is_first) {
                head(text, metric.name, kind, metric.help);
            }
            labels.extend(from.label.map(|(name, value)| (name, value.to_owned())));
            sample(text, metric.name, from.suffix, &labels, &value);
        }
    }
}

fn counter(text: &mut String, path: &str, key: &str, value: &Json) {
    let is_name =
        !key.is_empty() && key.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
    if !is_name {
        return;
    }
    let (plain, is_time) = match key.strip_suffix("_ns") {
        Some(plain) => (plain, true),
        None => (key, false),
    };
    let name = format!("nokv_{plain}{}_total", if is_time { "_seconds" } else { "" });
    let Some(value) = number(value, if is_time { 1e-9 } else { 1.0 }) else { return };
    match COUNTER_HELP.iter().find(|(known, _)| *known == key) {
        Some((_, help)) => head(text, &name, "counter", help),
        None => head(text, &name, "counter", &format!("The counter {path}.{key} of the statistics.")),
    }
    sample(text, &name, "", &[], &value);
}

/// Appends the lines that precede the samples of a metric. `kind` is its type in the text format.
pub(super) fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    // Writing to a string does not fail.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

pub(super) fn sample(text: &mut String, name: &str, suffix: &str, labels: &[(&str, String)], value: &str) {
    text.push_str(name);
    text.push_str(suffix);
    for (at, (label, value)) in labels.iter().enumerate() {
        // Writing to a string does not fail.
        let _ = write!(text, "{}{label}=\"", if at == 0 { "{" } else { "," });
        for c in value.chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                '"' => text.push_str("\\\""),
                '\n' => text.push_str("\\n"),
                c => text.push(c),
            }
        }
        text.push('"');
    }
    if !labels.is_empty() {
        text.push('}');
    }
    let _ = writeln!(text, " {value}");
}

/// Returns the factor that converts the statistic at `path` to the unit of the metric `name`.
fn scale(path: &str, name: &str) -> f64 {
    let last = path.rsplit('.').next().unwrap_or(path);
    if !name.contains("_seconds") {
        return 1.0;
    }

    // These fields of the Go original are in nanoseconds, although their names have no unit.
    let is_implicit_ns = last == "window_slot_duration" || last == "decay_interval";
    if last.ends_with("_ms") {
        1e-3
    } else if last.ends_with("_ns") || last.contains("_ns_") || is_implicit_ns {
        1e-9
    } else {
        1.0
    }
}

fn number(value: &Json, scale: f64) -> Option<String> {
    match value {
        Json::Bool(flag) => Some(u8::from(*flag).to_string()),
        Json::Number(number) if scale == 1.0 => Some(number.to_string()),
        Json::Number(number) => number.as_f64().map(|n| (n * scale).to_string()),
        _ => None,
    }
}

/// The value at a path of plain names.
fn at<'a>(value: &'a Json, path: &str) -> Option<&'a Json> {
    path.split('.').try_fold(value, |value, name| value.get(name))
}

/// Collects every value that matches the path `rest`, which may contain `[]` and `*`. `done` is the path of
/// `value`.
fn find<'a>(
    value: &'a Json,
    rest: &str,
    done: &str,
    labels: &mut Vec<(&'a str, String)>,
    found: &mut Vec<Sample<'a>>,
) {
    let (name, behind) = rest.split_once('.').unwrap_or((rest, ""));
    let here = if done.is_empty() { name.to_owned() } else { format!("{done}.{name}") };

    let mut go_on = |value: &'a Json, labels: &mut Vec<(&'a str, String)>| {
        if behind.is_empty() {
            found.push((labels.clone(), value));
        } else {
            find(value, behind, &here, labels, found);
        }
    };

    let names = LABELS.iter().find(|(path, _)| *path == here).map_or(&["name"][..], |(_, names)| names);
    if name == "*" {
        let Json::Object(map) = value else { return };
        for (key, value) in map {
            labels.push((names[0], key.clone()));
            go_on(value, labels);
            labels.pop();
        }
    } else if let Some(name) = name.strip_suffix("[]") {
        let Some(Json::Array(items)) = value.get(name) else { return };
        for item in items {
            let before = labels.len();
            labels.extend(names.iter().map(|n| (*n, item.get(n).map_or_else(String::new, Json::to_string))));
            go_on(item, labels);
            labels.truncate(before);
        }
    } else if let Some(value) = value.get(name) {
        go_on(value, labels);
    }
}

/// Returns the JSON paths of all statistics that are exported as metrics.
pub fn paths() -> impl Iterator<Item = &'static str> {
    METRICS.iter().copied().flatten().flat_map(|metric| metric.from).map(|from: &From| from.path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(stats: &Json) -> String {
        let mut text = String::new();
        render(&mut text, stats);
        text
    }

    #[test]
    fn numbers_have_help_type_and_unit() {
        let text = rendered(&json!({"entries": 7, "flush": {"wait_ms": 1.5, "completed": u64::MAX}}));
        let expected = "\
# HELP nokv_entries Entries in SSTables and memtables, including old versions, tombstones and expired entries; not a key count.
# TYPE nokv_entries gauge
nokv_entries 7
# HELP nokv_flush_wait_mean_seconds Mean time from sealing a memtable to the start of its flush.
# TYPE nokv_flush_wait_mean_seconds gauge
nokv_flush_wait_mean_seconds 0.0015
# HELP nokv_flushes_completed_total Completed memtable flushes.
# TYPE nokv_flushes_completed_total counter
nokv_flushes_completed_total 18446744073709551615
";
        assert_eq!(text, expected);
    }

    #[test]
    fn lists_and_maps_give_labels() {
        let text = rendered(&json!({
            "lsm": {
                "levels": [{"level": 0, "tables": 2}, {"level": 6, "tables": 0}],
                "column_families": {"a\"\\\n": {"reads": 1}},
            },
            "value_log": {"heads": {"3": {"Fid": 9}}},
            "engine": {"value_log_segments": [{"bucket": 1, "segment": 2, "head": true}]},
        }));
        for line in [
            "nokv_level_tables{level=\"0\"} 2",
            "nokv_level_tables{level=\"6\"} 0",
            "nokv_family_reads_total{family=\"a\\\"\\\\\\n\"} 1",
            "nokv_value_log_head_segment{bucket=\"3\"} 9",
            "nokv_value_log_segment_is_head{bucket=\"1\",segment=\"2\"} 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
    }

    #[test]
    fn latencies_are_one_summary() {
        let get = json!({"p50_ns": 1000, "p90_ns": 2000, "p99_ns": 3000, "p999_ns": 4000, "sum_ns": 5_000_000_000u64, "count": 9});
        let text = rendered(&json!({"engine": {"latency": {"get": get}}}));
        assert!(text.contains("# TYPE nokv_operation_latency_seconds summary\n"), "{text}");
        assert!(
            text.contains("nokv_operation_latency_seconds{operation=\"get\",quantile=\"0.99\"} 0.000003\n"),
            "{text}"
        );
        assert!(text.contains("nokv_operation_latency_seconds_sum{operation=\"get\"} 5\n"), "{text}");
        assert!(text.contains("nokv_operation_latency_seconds_count{operation=\"get\"} 9\n"), "{text}");
        assert_eq!(text.matches("# TYPE").count(), 1, "{text}");
    }

    #[test]
    fn counters_by_name_are_metrics_of_their_own() {
        let text = rendered(
            &json!({"engine": {"counters": {"reads": 3, "flush_ns": 2_000_000_000u64, "odd name": 1}}}),
        );
        assert!(text.contains("\nnokv_reads_total 3\n"), "{text}");
        assert!(text.contains("\nnokv_flush_seconds_total 2\n"), "{text}");
        assert!(!text.contains("odd"), "{text}");
    }

    #[test]
    fn metric_names_are_unique_and_follow_prometheus_conventions() {
        let mut seen = std::collections::BTreeSet::new();
        for metric in METRICS.iter().copied().flatten() {
            let name = metric.name;
            assert!(seen.insert(name), "{name} stands twice");
            assert!(name.starts_with("nokv_"), "{name}");
            assert!(
                name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'),
                "{name}"
            );
            assert_eq!(metric.kind == Kind::Counter, name.ends_with("_total"), "{name}");
            assert!(metric.help.ends_with('.') && !metric.help.contains('\n'), "{name}");
            let is_time = metric.from.iter().any(|f| f.path.ends_with("_ms") || f.path.ends_with("_ns"));
            assert_eq!(is_time, is_time && name.contains("_seconds"), "{name}");
        }
    }
}
