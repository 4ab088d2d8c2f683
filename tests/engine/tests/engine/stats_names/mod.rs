//! The names of the statistics: those of the reference, all of them, and nothing else beside `engine`.
#![allow(missing_docs)]

use std::collections::{BTreeMap, BTreeSet};

use nokv_core::engine::statistic::Statistic;
use nokv_db::Options;
use nokv_db::stats::{HotKeyStat, LsmLevelStats, RingSnapshot, Statistics, StatsSnapshot};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;
use serde_json::Value;

const REFERENCE: &str = include_str!("reference.txt");

/// Objects whose keys are data.
const MAPS: &[&str] =
    &["value_log.heads", "lsm.column_families", "engine.memory.consumers", "engine.latency"];
/// Objects whose keys are data and whose values are numbers.
const TALLIES: &[&str] = &["redis.commands_per_operation", "engine.counters"];

/// Every path of `json`, as the reference list writes them.
fn paths(json: &Value) -> BTreeSet<String> {
    fn walk(json: &Value, at: &str, found: &mut BTreeSet<String>) {
        let below = |name: &str| if at.is_empty() { name.to_string() } else { format!("{at}.{name}") };
        match json {
            Value::Object(fields) if !TALLIES.contains(&at) => {
                for (name, value) in fields {
                    let name = if MAPS.contains(&at) { "*" } else { name };
                    walk(value, &below(name), found);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| walk(item, &format!("{at}[]"), found)),
            _ => {
                found.insert(at.to_string());
            }
        }
    }
    let mut found = BTreeSet::new();
    walk(json, "", &mut found);
    found
}

fn of_reference(json: &Value) -> BTreeSet<String> {
    paths(json).into_iter().filter(|path| !path.starts_with("engine")).collect()
}

fn lines() -> impl Iterator<Item = &'static str> {
    REFERENCE.lines().filter(|line| !line.starts_with('#') && !line.is_empty())
}

/// A snapshot in which nothing is empty.
fn full() -> StatsSnapshot {
    let mut full = StatsSnapshot::default();
    full.compaction.value_weight_suggested = 1.0;
    full.value_log.heads.insert(3, Default::default());
    full.wal.typed_record_reason = "reason".to_string();
    for keys in [&mut full.hot.read_keys, &mut full.hot.write_keys] {
        keys.push(HotKeyStat { key: b"key".to_vec(), count: 7 });
    }
    full.hot.read_ring = Some(RingSnapshot::default());
    full.hot.write_ring = Some(RingSnapshot::default());
    full.lsm.levels.push(LsmLevelStats::default());
    full.lsm.column_families.insert("default".to_string(), Default::default());
    full.redis.commands_per_operation.insert("GET".to_string(), 1);
    full
}

#[test]
fn every_name_of_the_reference_is_there_and_no_other() {
    let expected: BTreeSet<String> = lines().map(|line| line.trim_end_matches('?').to_string()).collect();
    assert_eq!(of_reference(&serde_json::to_value(full()).unwrap()), expected);
}

#[test]
fn only_fields_that_may_be_empty_are_left_out() {
    let expected: BTreeSet<String> =
        lines().filter(|line| !line.ends_with('?')).map(ToString::to_string).collect();
    assert_eq!(of_reference(&serde_json::to_value(StatsSnapshot::default()).unwrap()), expected);
}

fn numbers(json: &Value, visit: &mut impl FnMut(&Value)) {
    match json {
        Value::Object(fields) => fields.values().for_each(|value| numbers(value, visit)),
        Value::Array(items) => items.iter().for_each(|value| numbers(value, visit)),
        leaf => visit(leaf),
    }
}

#[test]
fn a_fresh_database_reports_zero_and_never_null() {
    let db = open_db(MemFs::new(), Options::new("db")).unwrap();
    let json = serde_json::to_value(db.stats()).unwrap();
    numbers(&json, &mut |leaf| assert!(!leaf.is_null(), "{json:#}"));
    for name in ["entries", "flush", "region", "write", "cache", "transport", "redis", "raft"] {
        let mut json = json[name].clone();
        if name == "raft" {
            // Its threshold is an option.
            json["lag_warn_threshold"] = 0.into();
        }
        numbers(&json, &mut |leaf| {
            assert!(
                leaf.as_f64() == Some(0.0) || *leaf == Value::Bool(false) || *leaf == "",
                "{name}: {json:#}"
            );
        });
    }
}

#[test]
fn a_statistics_snapshot_round_trips() {
    let mut full = full();
    full.flush.max_wait_ms = 0.125;
    full.entries = -1;
    let text = serde_json::to_string(&full).unwrap();
    assert_eq!(serde_json::from_str::<StatsSnapshot>(&text).unwrap(), full);
}

#[test]
fn parsing_ignores_unknown_fields_and_defaults_missing_ones_to_zero() {
    let text = r#"{"entries": 5, "later": {"a": [1]}, "flush": {"completed": 2, "later": null}}"#;
    let read: StatsSnapshot = serde_json::from_str(text).unwrap();
    let mut expected = StatsSnapshot { entries: 5, ..StatsSnapshot::default() };
    expected.flush.completed = 2;
    assert_eq!(read, expected);
}

#[test]
fn a_hot_key_that_is_not_text_is_given_as_hexadecimal() {
    let key = HotKeyStat { key: vec![0xff, 0x00, b'a'], count: 3 };
    let json = serde_json::to_value(&key).unwrap();
    assert_eq!(json, serde_json::json!({"key_hex": "ff0061", "count": 3}));
    assert_eq!(serde_json::from_value::<HotKeyStat>(json).unwrap(), key);
    let text = HotKeyStat { key: "schl\u{fc}ssel".into(), count: 1 };
    let json = serde_json::to_value(&text).unwrap();
    assert_eq!(json, serde_json::json!({"key": "schl\u{fc}ssel", "count": 1}));
    assert_eq!(serde_json::from_value::<HotKeyStat>(json).unwrap(), text);
    assert!(serde_json::from_str::<HotKeyStat>(r#"{"key_hex": "f"}"#).is_err());
}

/// A snapshot in which nothing is empty below `engine` either.
fn full_with_engine() -> StatsSnapshot {
    let mut full = full();
    let binary = HotKeyStat { key: vec![0xff], count: 1 };
    for keys in [&mut full.hot.read_keys, &mut full.hot.write_keys, &mut full.engine.value_log_hot.keys] {
        keys.push(HotKeyStat { key: b"key".to_vec(), count: 1 });
        keys.push(binary.clone());
    }
    full.engine.value_log_hot.ring = Some(RingSnapshot::default());
    full.engine.levels.push(Default::default());
    full.engine.value_log_segments.push(Default::default());
    full.engine.pins.list.push(Default::default());
    full.engine.latency.insert("get".to_string(), Default::default());
    full.engine.memory.consumers.insert("memtables".to_string(), Default::default());
    full
}

/// Maps whose keys are fixed. A part of the map, or a list item in its help, defines each key.
const KEYED: [&str; 3] = ["engine.counters", "engine.latency", "engine.memory.consumers"];

/// The help of each statistic, by JSON path, and of each key of the `KEYED` maps.
fn definitions() -> BTreeMap<String, String> {
    fn walk(statistics: &[Statistic], values: &Value, prefix: &str, found: &mut BTreeMap<String, String>) {
        for statistic in statistics {
            let path = format!("{prefix}{}", statistic.name);
            if KEYED.contains(&path.as_str()) {
                let items = statistic.help.split(" - `").skip(1).filter_map(|item| item.split_once("`: "));
                found.extend(items.map(|(key, help)| (format!("{path}.{key}"), help.to_string())));
            }
            if statistic.parts.is_empty() || TALLIES.contains(&path.as_str()) {
                found.insert(path.clone(), statistic.help.to_string());
            }
            if statistic.help.contains("`key_hex`") {
                found.insert(format!("{prefix}key_hex"), statistic.help.to_string());
            }

            let (each, value) = match &values[statistic.name] {
                Value::Array(items) => ("[]", &items[0]),
                Value::Object(map) if MAPS.contains(&path.as_str()) => (".*", map.values().next().unwrap()),
                value => ("", value),
            };
            walk(statistic.parts, value, &format!("{path}{each}."), found);
        }
    }
    let mut found = BTreeMap::new();
    walk(StatsSnapshot::STATISTICS, &serde_json::to_value(full_with_engine()).unwrap(), "", &mut found);
    found
}

/// The JSON path of each statistic, and of each key that a live database has in the `KEYED` maps.
fn reported_names() -> BTreeSet<String> {
    let mut names = paths(&serde_json::to_value(full_with_engine()).unwrap());
    let db = open_db(MemFs::new(), Options::new("db")).unwrap();
    let live = serde_json::to_value(db.stats()).unwrap();
    for path in KEYED {
        let map = path.split('.').fold(&live, |json, name| &json[name]);
        names.extend(map.as_object().unwrap().keys().map(|key| format!("{path}.{key}")));
    }
    assert!(names.len() > 280, "{}", names.len());
    names
}

#[test]
fn every_number_is_defined_in_the_docs() {
    let definitions = definitions();
    let is_defined =
        |name: &String| definitions.get(name).is_some_and(|doc| doc.split_whitespace().count() > 1);
    let missing: Vec<_> = reported_names().into_iter().filter(|name| !is_defined(name)).collect();
    assert!(missing.is_empty(), "not defined by a doc comment in host/db/src/stats: {missing:#?}");
}

#[test]
fn every_documented_statistic_is_reported() {
    let names = reported_names();
    let unknown: Vec<_> = definitions().into_keys().filter(|name| !names.contains(name)).collect();
    assert!(unknown.is_empty(), "not in the statistics: {unknown:#?}");
}
