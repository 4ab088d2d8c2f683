//! After damage to any file and a repair, each Redis key equals its source, or the report covers it.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_core::Vfs;
use nokv_core::vfs::{OpenMode, VfsFile};
use nokv_db::{Options, repair as engine};
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};
use parking_lot::Mutex;

use super::all_forms::{contents, fill};
use crate::store::check::Finding;
use crate::store::embedded::repair;
use crate::testing::{Bench, database_with, keyspace_with};

type Contents = BTreeMap<(u8, String), String>;

fn open(fs: &MemFs) -> TestDb {
    let options = Options {
        background_threads: false,
        mem_table_bytes: 1 << 20,
        wal_segment_bytes: 1 << 20,
        compression: nokv_db::Compression::None,
        ..Options::new("db")
    };
    database_with(fs, options)
}

/// A closed database, and the states that it had after each command of its WAL.
struct Source {
    fs: MemFs,
    states: Vec<Contents>,
}

impl Source {
    fn new() -> Self {
        Self::filled_by(fill)
    }

    /// Has two tables, of which the newer overwrites and deletes rows of the older, a value log, and a WAL.
    fn filled_by(fill: fn(&mut Bench, &str)) -> Self {
        let fs = MemFs::new();
        let db = open(&fs);
        db.set_cf(db.create_cf("own").expect("a family"), b"k", b"v").expect("a write");
        let mut keys = keyspace_with(db.clone());
        keys.set_packing(true);
        let mut bench = Bench::on(keys);
        fill(&mut bench, "A");
        bench.run("SELECT 1");
        fill(&mut bench, "B");
        bench.run("SETRANGE sparse 100000 x");
        db.flush().expect("a flush");
        let changes = "HSET hashB f1 new|HDEL hashB f2|ZADD zsetB 0.5 new|LPOP listB|SETRANGE chunkedB 5000 new|\
            RENAME setB renamed|DEL orderedB|SET stringB new|SELECT 2";
        changes.split('|').for_each(|command| drop(bench.run(command)));
        fill(&mut bench, "C");
        db.flush().expect("a flush");
        let mut states = vec![contents(&mut bench)];
        for command in ["HSET hashC f1 last", "APPEND chunkedC last", "DEL listC", "SADD setC last"] {
            bench.run(command);
            states.push(contents(&mut bench));
        }
        db.close().expect("a clean close");
        fs.sync_all();
        Self { fs, states }
    }

    fn latest(&self) -> &Contents {
        self.states.last().expect("a state")
    }

    /// Repairs a damaged copy, and compares it with the source. Returns the number of keys that differ.
    fn repair_and_compare(&self, fs: &MemFs, case: &str) -> usize {
        let plan = engine::plan(fs, "db").expect("a plan");
        engine::apply(fs, "db", &plan).expect("a repair");
        let (db, mut findings) = (open(fs), Vec::new());
        let mut collect = |finding| {
            findings.push(finding);
            Ok(())
        };
        repair(&db, &mut collect).expect("a repair of the Redis data");
        let mut bench = Bench::on(keyspace_with(db));
        let found = contents(&mut bench);
        // The loss of the WAL's end is reported without keys, and leaves an earlier state.
        let has_lost_log = plan.steps.iter().any(|step| step.lost.starts_with("all writes"));
        let source =
            self.states.iter().find(|state| has_lost_log && **state == found).unwrap_or(self.latest());
        let differing: Vec<_> =
            source.keys().chain(found.keys()).filter(|key| source.get(key) != found.get(key)).collect();
        for (db, key) in &differing {
            let is_covered = findings.iter().any(|finding| covers(finding, *db, key));
            assert!(is_covered, "{case}: key {key} of database {db}: {:#?} {findings:#?}", plan.steps);
            let value = found.get(&(*db, key.clone())).map_or("", String::as_str);
            assert!(key == "sparse" || !value.contains('\0'), "{case}: {key} has zeros");
        }
        // New keys must not take the rows of old ones.
        bench.run("SELECT 1");
        fill(&mut bench, "D");
        bench.check_counters();
        differing.len()
    }
}

fn covers(finding: &Finding, db: u8, key: &str) -> bool {
    let range = finding.what.strip_prefix("the keys from ").and_then(|rest| rest.split_once(" may be"));
    let is_within = range.and_then(|(range, _)| range.split_once(" to ")).is_some_and(|(from, to)| {
        (from == "the first" || from.trim_matches('"').trim_end_matches("\\x00") <= key)
            && (to == "the last" || key <= to.trim_matches('"'))
    });
    finding.db == Some(db) && (is_within || finding.key.as_deref() == Some(key.as_bytes()))
}

/// The paths below `dir` that contain `kind`.
fn files(fs: &MemFs, dir: &str, kind: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in fs.list(dir).expect("a directory") {
        let path = format!("{dir}/{}", entry.name);
        if fs.list(&path).is_ok() {
            paths.extend(files(fs, &path, kind));
        } else if path.contains(kind) && entry.size > 0 {
            paths.push(path);
        }
    }
    paths.sort();
    paths
}

fn change(fs: &MemFs, path: &str, change: impl FnOnce(&mut [u8])) {
    let mut bytes = fs.contents(path).expect("a file");
    let used = nokv_core::formats::bytes::used_len(&bytes);
    change(&mut bytes[..used]);
    let file = fs.open(path, OpenMode::ReadWrite).expect("a file");
    file.write_at(&bytes[..used], 0).and_then(|()| file.sync()).expect("a write");
}

fn flip_bits(count: usize) {
    const KINDS: [&str; 8] = [".sst", "MANIFEST", ".sst", ".vlog", ".sst", ".wal", ".sst", "CURRENT"];
    let (source, mut rng, mut with_losses) = (Source::new(), Rng::new(1), 0);
    for kind in KINDS.into_iter().cycle().take(count) {
        let fs = source.fs.kill_clone();
        let paths = files(&fs, "db", kind);
        let (path, mut case) = (&paths[rng.below(paths.len() as u64) as usize], String::new());
        change(&fs, path, |bytes| {
            let bit = rng.below(8 * bytes.len() as u64) as usize;
            bytes[bit / 8] ^= 1 << (bit % 8);
            case = format!("bit {bit} of {path}");
        });
        let differing = source.repair_and_compare(&fs, &case);
        assert!(differing == 0 || !["MANIFEST", "CURRENT"].contains(&kind), "{case}");
        with_losses += usize::from(differing > 0);
    }
    assert!(with_losses >= count / 4, "only {with_losses} cases lost keys");
}

#[test]
fn after_each_flipped_bit_keys_equal_their_source_or_are_reported() {
    flip_bits(nokv_testkit::sampled(3, 16));
}

#[test]
#[ignore = "slow: .ci/full slow"]
fn after_each_of_200_flipped_bits_keys_equal_their_source_or_are_reported() {
    flip_bits(200);
}

#[test]
fn a_wrong_bit_in_any_byte_of_the_manifest_is_corrected() {
    // Each plan reads all rows, and the manifest lists only their files.
    let source = Source::filled_by(|bench, tag| {
        for n in 0..4 {
            assert_eq!(bench.run(&format!("SET large{tag}{n} {}", tag.repeat(3600))), "+OK");
        }
    });
    let listed = files(&source.fs, "db", "");
    assert!(files(&Source::new().fs, "db", "").iter().all(|file| listed.contains(file)));
    let path = files(&source.fs, "db", "MANIFEST").remove(0);
    for at in 0..nokv_core::formats::bytes::used_len(&source.fs.contents(&path).expect("a file")) {
        let fs = source.fs.kill_clone();
        change(&fs, &path, |bytes| bytes[at] ^= 1 << (at % 8));
        let steps = engine::plan(&fs, "db").expect("a plan").steps;
        assert!(matches!(&steps[..], [step] if step.lost.is_empty()), "byte {at}: {steps:?}");
    }
}

#[test]
fn family_names_survive_wide_damage_to_the_manifest_and_those_of_redis_its_loss() {
    let source = Source::new();
    let path = files(&source.fs, "db", "MANIFEST").remove(0);
    for is_lost in [false, true] {
        let fs = source.fs.kill_clone();
        if is_lost {
            fs.unlink(&path).expect("a file");
        } else {
            change(&fs, &path, |bytes| bytes[..40].fill(0xff));
        }
        assert_eq!(source.repair_and_compare(&fs, "manifest"), 0);
        assert_eq!(open(&fs.kill_clone()).cf("own").is_some(), !is_lost);
    }
}

/// Damages the block that holds the first occurrence of `text` in each table.
fn damage_text(fs: &MemFs, text: &[u8]) {
    for path in files(fs, "db", ".sst") {
        change(fs, &path, |bytes| {
            let at = bytes.windows(text.len()).position(|window| window == text);
            at.into_iter().for_each(|at| bytes[at] ^= 1);
        });
    }
}

#[test]
fn after_a_repair_of_the_engine_alone_a_library_read_of_a_lost_chunk_fails() {
    let fs = MemFs::new();
    let db = open(&fs);
    let mut keys = keyspace_with(db.clone());
    keys.set_packing(true);
    let mut bench = Bench::on(keys);
    fill(&mut bench, "A");
    db.flush().expect("a flush");
    let fs = fs.kill_clone();
    damage_text(&fs, b"A7-A7-A7-");
    engine::apply(&fs, "db", &engine::plan(&fs, "db").expect("a plan")).expect("a repair");
    assert!(matches!(open(&fs).get(b"chunkedA"), Err(nokv_db::Error::Corrupt { .. })));
}

#[test]
fn after_a_crash_at_any_point_of_a_repair_a_server_serves_no_lost_chunk() {
    let (source, images) = (Source::new(), Arc::new(Mutex::new(Vec::new())));
    let fs = source.fs.kill_clone();
    damage_text(&fs, b"B7-B7-B7-");
    let (seen, disk) = (images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |call, _, _| {
        seen.lock().push(disk.crash_clone(call, CrashMode::Posix, CrashImage::Random));
    }));
    let repair_engine = |fs: &MemFs| engine::apply(fs, "db", &engine::plan(fs, "db").expect("a plan"));
    repair_engine(&fs).expect("a repair");
    repair(&open(&fs), &mut |_| Ok(())).expect("a repair of the Redis data");
    fs.clear_call_hook();
    let saved = fs.contents("db/redis-rows.damaged").expect("the saved rows");
    assert!(String::from_utf8_lossy(&saved).contains("B11-B11-"));
    let images = std::mem::take(&mut *images.lock());
    assert!(images.len() > 20, "{}", images.len());
    for (nth, image) in images.iter().enumerate().step_by(nokv_testkit::sampled(17, 1)) {
        repair_engine(image).expect("a repair");
        let mut bench = Bench::on(keyspace_with(open(image)));
        bench.run("SELECT 1");
        assert_eq!(bench.run("EXISTS chunkedB"), ":0", "image {nth}");
        assert_eq!(bench.run("STRLEN sparse"), ":100001", "image {nth}");
        bench.check_data();
    }
}
