//! Scans against the reference model, on trees whose rows mostly take the fast path.
//!
//! Each sorted run has some entries of every kind that needs the general path. A scan starts at every key and
//! goes both ways, so it crosses each boundary between the paths in each direction: first after a seek, after
//! a step, and after a turn.

use std::sync::Arc;

use nokv_db::{CfId, Expiry, Iter, IterOptions, ManualClock, Options, Version, WriteBatch};
use nokv_harness::model::{History, Read};
use nokv_testkit::{AnyFs, MappedFs, Rng, TestDb, open_db, sampled};
use nokv_vfs_mem::MemFs;

const KEYS: usize = 240;
const RUNS: u64 = 5;
const NOW_MS: u64 = 1_000;
/// Some values have expired by then.
const LATER_MS: u64 = 2_000;
const POINTER_BYTES: usize = 300;
const CF: CfId = CfId::DEFAULT;

type Row = (Vec<u8>, Vec<u8>);

/// The first third of the keys differ within 16 bytes, the second only behind them, and the last only in
/// their trailing zeros.
fn key(n: usize) -> Vec<u8> {
    match n * 3 / KEYS {
        0 => format!("a{n:03}").into_bytes(),
        1 => format!("b-with-a-common-prefix-{n:03}").into_bytes(),
        _ => [format!("c{:03}", n / 4).into_bytes(), vec![0; n % 4 * 7]].concat(),
    }
}

struct Tree {
    db: TestDb,
    model: History,
    rng: Rng,
    has_range_deletes: bool,
}

impl Tree {
    fn write(&mut self, n: usize) {
        let Self { db, model, rng, .. } = self;
        let version = Version(rng.below(4));
        let value = rng.bytes(8).repeat(3);
        let mut put = |version, meta, expires_at, value: &[u8]| {
            model.put(CF, &key(n), version, meta, expires_at, value.into());
        };
        match rng.below(40) {
            0 | 1 => {
                let expires_at = rng.choose(&[LATER_MS, 2 * LATER_MS]);
                db.set_with_ttl(key(n), &value, Expiry::At(expires_at)).unwrap();
                put(Version::MAX, 0, expires_at, &value);
            }
            2 => {
                let value = rng.bytes(POINTER_BYTES);
                db.set(key(n), &value).unwrap();
                put(Version::MAX, 0, 0, &value);
            }
            3..7 => {
                let meta = rng.choose(&[0, 1]);
                db.set_versioned_entry(CF, key(n), version, &value, meta).unwrap();
                put(version, meta, 0, &value);
            }
            7 | 8 => {
                db.del(key(n)).unwrap();
                model.delete(CF, &key(n), Version::MAX);
            }
            9 => {
                db.delete_versioned_entry(CF, key(n), version).unwrap();
                model.delete(CF, &key(n), version);
            }
            10 => {
                db.purge(CF, key(n), version).unwrap();
                model.purge(CF, &key(n), version);
            }
            11 if self.has_range_deletes => {
                let end = key((n + 1 + rng.index(4)).min(KEYS - 1));
                let mut batch = WriteBatch::new();
                batch.delete_range(CF, key(n), &end).unwrap();
                db.apply(batch).unwrap();
                model.delete_range(CF, &key(n), &end);
            }
            _ => {
                db.set(key(n), &value).unwrap();
                put(Version::MAX, 0, 0, &value);
            }
        }
        assert_eq!(db.published_seq(), model.seq());
    }

    /// The visible rows, in key order.
    fn rows(&self, read: Read, version: Version) -> Vec<Row> {
        let row = |key: Vec<u8>| self.model.get(CF, &key, read, version).map(|put| (key, put.value.to_vec()));
        (0..KEYS).map(key).filter_map(row).collect()
    }
}

fn current(iter: &Iter<AnyFs, nokv_db::BuiltinIndex>) -> Option<Row> {
    Some((iter.key()?.to_vec(), iter.value().unwrap()?.to_vec()))
}

/// Scans a few rows from every key, with a loop and then with a cursor that changes its direction.
fn assert_scans(
    rows: &[Row],
    rng: &mut Rng,
    open: impl Fn(IterOptions) -> Iter<AnyFs, nokv_db::BuiltinIndex>,
) {
    for n in 0..KEYS {
        let bounds = key(n)..key((n + 1 + rng.index(12)).min(KEYS - 1));
        let within: Vec<Row> = rows.iter().filter(|(key, _)| bounds.contains(key)).cloned().collect();
        for reverse in [false, true] {
            let (lower, upper) = (Some(bounds.start.clone()), Some(bounds.end.clone()));
            let iter = open(IterOptions { lower, upper, reverse, ..IterOptions::default() });
            let mut found: Vec<Row> =
                iter.map(Result::unwrap).map(|(key, value)| (key, value.to_vec())).collect();
            if reverse {
                found.reverse();
            }
            assert_eq!(found, within, "from key {n}, reverse: {reverse}");
        }

        let mut cursor = open(IterOptions::default());
        cursor.seek(key(n), CF).unwrap();
        let mut at = rows.partition_point(|(found, _)| *found < key(n));
        for _ in 0..8 {
            assert_eq!(current(&cursor).as_ref(), rows.get(at), "around key {n}");
            if !cursor.valid() {
                break;
            }
            if rng.below(2) == 0 {
                cursor.next_entry().unwrap();
                at += 1;
            } else {
                cursor.prev_entry().unwrap();
                at = at.wrapping_sub(1);
            }
        }
    }
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let clock = Arc::new(ManualClock::new(NOW_MS));
    let options = Options {
        background_threads: false,
        clock: Some(clock.clone()),
        block_bytes: rng.choose(&[256, 1024]),
        block_cache_bytes: rng.choose(&[0, 1 << 20]),
        table_bytes: 4 << 10,
        value_threshold_bytes: POINTER_BYTES,
        level0_compaction_tables: 8,
        ..Options::new("db")
    };
    let fs = if seed % 4 < 2 { AnyFs::new(MemFs::new()) } else { AnyFs::new(MappedFs::new(MemFs::new())) };
    let mut model = History::default();
    model.create(CF);
    // One range delete in its range keeps a scan on the general path.
    let has_range_deletes = seed % 2 == 1;
    let mut tree = Tree { db: open_db(fs, options).unwrap(), model, rng, has_range_deletes };

    // The last run stays in the memtable. The snapshots keep overwritten entries in the tables.
    let mut snapshots = Vec::new();
    for run in 0..RUNS {
        for write in 0..KEYS / 2 {
            let n = tree.rng.index(KEYS);
            tree.write(n);
            if write == KEYS / 4 && run % 2 == 0 {
                snapshots.push(tree.db.snapshot().unwrap());
            }
        }
        match run {
            1 => tree.db.compact_range(CF, None, None).unwrap(),
            _ if run + 1 < RUNS => tree.db.flush().unwrap(),
            _ => {}
        }
    }
    clock.set_unix_ms(LATER_MS);

    let mut rng = Rng::new(!seed);
    for snapshot in snapshots.iter().map(Some).chain([None]) {
        let read = match snapshot {
            Some(snapshot) => Read { seq: snapshot.seq(), now_ms: NOW_MS },
            None => Read { seq: tree.model.seq(), now_ms: LATER_MS },
        };
        for version in [Version::MAX, Version(2)] {
            println!("seed {seed}, {read:?}, version {version}");
            let open = |options| tree.db.iter_at_version(snapshot, options, version).unwrap();
            assert_scans(&tree.rows(read, version), &mut rng, open);
        }
    }
}

#[test]
fn scans_from_every_key_match_the_model_in_both_directions() {
    (0..sampled(4, 40)).for_each(run);
}
