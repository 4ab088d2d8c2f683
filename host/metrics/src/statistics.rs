//! Exports declared statistics as Prometheus metrics.
//!
//! The values come from the JSON of `/debug/vars`, so both agree. An absent value produces no sample.

use std::collections::BTreeMap;

use nokv_core::engine::statistic::{Export, Label, Statistic, Unit};
use serde_json::Value as Json;

use super::prometheus::{head, sample};

type Labels = Vec<(&'static str, String)>;

/// Appends the metrics of `values`, an object whose fields are declared by `statistics`.
pub fn render(text: &mut String, statistics: &'static [Statistic], values: &Json) {
    let mut metrics = Metrics::default();
    metrics.add_parts(&Statistic::GROUP.of(statistics), values, Vec::new());
    text.extend(metrics.0.into_values());
}

/// The text of each metric by its name, because the format wants the samples of a metric together.
#[derive(Default)]
struct Metrics(BTreeMap<&'static str, String>);

impl Metrics {
    fn add_parts(&mut self, whole: &Statistic, values: &Json, mut labels: Labels) {
        for statistic in whole.parts.iter().filter(|statistic| statistic.export == Export::Label) {
            let value = &values[statistic.name];
            labels.push((statistic.name, value.as_str().map_or_else(|| value.to_string(), str::to_owned)));
        }

        for statistic in whole.parts {
            let value = if statistic.is_flat { values } else { &values[statistic.name] };
            for (label, value) in elements(statistic, value) {
                let labels = Labels::from_iter(labels.iter().cloned().chain(label));
                match number(value, statistic.unit) {
                    Some(number) => self.add_sample(whole, statistic, labels, &number),
                    None if value.is_object() => self.add_parts(statistic, value, labels),
                    None => {}
                }
            }
        }
    }

    fn add_sample(&mut self, whole: &Statistic, statistic: &Statistic, mut labels: Labels, number: &str) {
        let (name, kind, described, suffix) = match (statistic.export, whole.export) {
            (Export::Gauge(name), _) => (name, "gauge", statistic, ""),
            (Export::Counter(name), _) => (name, "counter", statistic, ""),
            (Export::Sum, Export::Summary(name)) => (name, "summary", whole, "_sum"),
            (Export::Count, Export::Summary(name)) => (name, "summary", whole, "_count"),
            (Export::Quantile(quantile), Export::Summary(name)) => {
                labels.push(("quantile", quantile.to_owned()));
                (name, "summary", whole, "")
            }
            _ => return,
        };

        let text = self.0.entry(name).or_default();
        if text.is_empty() {
            head(text, name, kind, &help_line(described.help));
        }
        sample(text, name, suffix, &labels, number);
    }
}

/// The elements of a list or map, or else the value itself, each with the label that the statistic gives it.
fn elements<'j>(statistic: &Statistic, value: &'j Json) -> Vec<(Option<(&'static str, String)>, &'j Json)> {
    match (statistic.label, value) {
        (_, Json::Array(items)) => items.iter().map(|item| (None, item)).collect(),
        (Label::Key(label), Json::Object(map)) => {
            map.iter().map(|(key, value)| (Some((label, key.clone())), value)).collect()
        }
        (Label::Fixed(label, fixed), _) => vec![(Some((label, fixed.to_owned())), value)],
        _ => vec![(None, value)],
    }
}

/// The value of a sample: times are in seconds, and flags are 0 or 1.
fn number(value: &Json, unit: Unit) -> Option<String> {
    match (value, unit) {
        (Json::Bool(flag), _) => Some(u8::from(*flag).to_string()),
        (Json::Number(ms), Unit::Millis) => Some((ms.as_f64()? / 1e3).to_string()),
        (Json::Number(micros), Unit::Micros) => Some((micros.as_f64()? / 1e6).to_string()),
        (Json::Number(ns), Unit::Nanos) => Some((ns.as_f64()? / 1e9).to_string()),
        (Json::Number(number), _) => Some(number.to_string()),
        _ => None,
    }
}

/// The first paragraph of a doc comment, on one line and without markup.
pub(super) fn help_line(doc: &str) -> String {
    let paragraph = doc.lines().take_while(|line| !line.is_empty());
    paragraph.collect::<String>().trim().replace('`', "")
}

#[cfg(test)]
mod tests {
    use nokv_db::stats::{BackupStatistics, ProcessStatistics, RedisStatistics, Statistics, StatsSnapshot};
    use serde_json::json;

    use super::*;

    fn rendered(stats: &Json) -> String {
        let mut text = String::new();
        render(&mut text, StatsSnapshot::STATISTICS, stats);
        text
    }

    #[test]
    fn numbers_have_help_type_and_unit() {
        let text = rendered(&json!({"entries": 7, "flush": {"wait_ms": 1.5, "completed": u64::MAX}}));
        let expected = "\
# HELP nokv_entries Entries in SSTables and memtables, including old versions, tombstones and expired entries; not a key count.
# TYPE nokv_entries gauge
nokv_entries 7
# HELP nokv_flush_wait_mean_seconds Mean time from sealing a memtable to the start of its flush, which waits for earlier flushes and for batches that are still being inserted.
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
        let text = rendered(&json!({"engine": {"counters": {"reads": 3, "odd name": 1}}}));
        let expected = "\
# HELP nokv_reads_total Point reads; a read of several keys counts each.
# TYPE nokv_reads_total counter
nokv_reads_total 3
";
        assert_eq!(text, expected);
    }

    #[test]
    fn the_samples_of_a_metric_stand_together() {
        let ring = json!({"buckets": 8, "nodes": 1});
        let text = rendered(&json!({"hot": {"read_ring": ring, "write_ring": ring}}));
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"nokv_hot_ring_buckets{ring="read"} 8"#,
            r#"nokv_hot_ring_buckets{ring="write"} 8"#,
            r#"nokv_hot_ring_keys{ring="read"} 1"#,
            r#"nokv_hot_ring_keys{ring="write"} 1"#,
        ];
        assert_eq!(samples, expected);
    }

    #[test]
    fn metric_names_are_unique_and_follow_prometheus_conventions() {
        let roots = [
            StatsSnapshot::STATISTICS,
            RedisStatistics::STATISTICS,
            ProcessStatistics::STATISTICS,
            BackupStatistics::STATISTICS,
        ];
        let mut statistics: Vec<&Statistic> = roots.into_iter().flatten().collect();
        let mut seen = BTreeMap::new();
        while let Some(statistic) = statistics.pop() {
            statistics.extend(statistic.parts);
            let (Export::Gauge(name) | Export::Counter(name) | Export::Summary(name)) = statistic.export
            else {
                continue;
            };
            assert_eq!(*seen.entry(name).or_insert(statistic), statistic, "{name} stands twice");
            assert!(name.starts_with("nokv_"), "{name}");
            assert!(name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_')), "{name}");
            assert_eq!(matches!(statistic.export, Export::Counter(_)), name.ends_with("_total"), "{name}");
            assert!(help_line(statistic.help).ends_with('.'), "{name}");
            let is_time = matches!(
                statistic.unit,
                Unit::Nanos | Unit::Micros | Unit::Millis | Unit::Seconds | Unit::Moment
            );
            assert_eq!(is_time, name.contains("_seconds"), "{name}");
        }
        assert!(seen.len() > 200, "{}", seen.len());
    }
}
