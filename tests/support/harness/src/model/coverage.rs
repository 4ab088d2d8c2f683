//! Every method of `Db` and every option is in the model, or exempt for a stated reason.

use std::collections::BTreeSet;
use std::sync::Arc;

use nokv_db::core::clock::ManualClock;
use nokv_db::{OPTION_FIELDS, StdFs};

use crate::laws::index::Course;
use crate::small_db::files;

const EXEMPT_METHODS: &[(&str, &str)] = &[
    ("open open_on checkpoint_as_copy", "they add only a default or a marker file"),
    (
        "info write_snapshot background_limit_waits background_pace approximate_size wal_status hot_report client_keys stats_with usage",
        "statistics",
    ),
    (
        "admit_copy write_pace wait_for_write_pace write_scale hot_step attempts",
        "they decide only when a write runs",
    ),
    ("wal raft_status regions set_region set_regions remove_region", "Raft state: the cluster's simulation"),
    (
        "state require_finished require_loaded allow_partial begin_import end_import",
        "loads and restores, above the modelled calls: `half_loaded` in the engine suite",
    ),
    ("open_table drop_table table_names has_redis_keys stored_key", "encodings above the modelled calls"),
];

const EXEMPT_OPTIONS: &[(&str, &str)] = &[
    ("work_dir read_only create_if_missing", "the operation sets them"),
    ("detect_conflicts max_batch_count max_batch_bytes write_hot_key_limit", "they only refuse writes"),
];

fn names(exempt: &[(&'static str, &str)]) -> BTreeSet<&'static str> {
    exempt.iter().flat_map(|(names, _)| names.split(' ')).collect()
}

fn sources(dir: &str) -> String {
    let paths = files(&StdFs::new(), &format!("{}/{dir}", env!("CARGO_MANIFEST_DIR")));
    paths
        .iter()
        .filter(|path| path.ends_with(".rs"))
        .map(|path| std::fs::read_to_string(path).expect("text"))
        .collect()
}

#[test]
fn every_method_of_db_is_called_by_the_model_or_exempt() {
    let (library, model) =
        (sources("../../../host/db/src"), String::from_iter(sources("src/model").split_whitespace()));
    let (mut is_of_db, mut missing) = (false, BTreeSet::new());
    for line in library.lines() {
        if line.starts_with("impl") {
            is_of_db = line.contains("> Db<") || line.starts_with("impl Db");
        }
        let signature = line.strip_prefix("    pub ").and_then(|rest| rest.split_once("fn "));
        let name = signature.filter(|_| is_of_db).and_then(|(_, rest)| rest.split(['(', '<']).next());
        let is_called = |name| {
            ["db.", "db().", "reader.", "I>::"].iter().any(|on| model.contains(&format!("{on}{name}(")))
        };
        missing.extend(name.filter(|name| !is_called(*name)));
    }
    assert_eq!(missing, names(EXEMPT_METHODS));
}

#[test]
fn every_option_is_drawn_by_the_model_or_exempt() {
    let (mut course, clock) = (Course::new(1), Arc::new(ManualClock::new(0)));
    let drawn = Vec::from_iter((0..200).map(|_| super::choices::options(&mut course, "db", &clock)));
    let fixed = OPTION_FIELDS
        .iter()
        .filter(|field| drawn.iter().all(|set| field.value(set) == field.value(&drawn[0])));
    assert_eq!(BTreeSet::from_iter(fixed.map(|field| field.name)), names(EXEMPT_OPTIONS));
}
