//! Checks versioned iterators and range copies against point reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use nokv_db::core::formats::batch::Op;
use nokv_db::{
    CfId, Compression, Entry, IterOptions, Kind, ManualClock, Options, Snapshot, StoredVersion, TableWriter,
    Version, WriteBatch,
};
use nokv_testkit::{AnyFs, Rng, TestDb};
use nokv_vfs_mem::MemFs;

use super::{open, options};

const CF: CfId = CfId::WRITE;
const KEYS: u64 = 12;
const VERSIONS: u64 = 6;

type Held = (Snapshot<AnyFs, nokv_db::BuiltinIndex>, Vec<StoredVersion>);

fn key(n: u64) -> Vec<u8> {
    format!("key {n:02}").into_bytes()
}

/// Maps `n` to one of a few MVCC versions, or to the unversioned entry.
fn version(n: u64) -> Version {
    if n == VERSIONS { Version::MAX } else { Version(n * 10) }
}

fn write(fs: &MemFs, db: &TestDb, rng: &mut Rng, clock: &ManualClock, step: u64) {
    let (at, v) = (key(rng.below(KEYS)), version(rng.below(VERSIONS + 1)));
    let mut batch = WriteBatch::new();
    match rng.below(40) {
        0..22 => {
            let len = if rng.below(8) == 0 { 3000 } else { 300 };
            let expires_at = if rng.below(5) == 0 { db.engine().now_ms() + rng.below(100) } else { 0 };
            let value = vec![step as u8; len];
            let op = Op {
                key: nokv_db::core::formats::KeyRef::new(CF, &at),
                kind: Kind::Put,
                version: v,
                meta: step as u8,
                expires_at,
                value: &value,
            };
            batch.push(&op).unwrap();
        }
        22..26 if v == Version::MAX => batch.delete(CF, &at).unwrap(),
        22..28 if v != Version::MAX => batch.delete_versioned(CF, &at, v).unwrap(),
        26..31 => batch.purge(CF, &at, v).unwrap(),
        31..33 => batch.delete_range(CF, &at, key(rng.below(KEYS))).unwrap(),
        33..35 => clock.advance_ms(rng.below(60)),
        35..37 => db.flush().unwrap(),
        37 => db.run_background_work().unwrap(),
        38 => db.compact_range(CF, None, None).unwrap(),
        _ => {
            let path = format!("table {step}");
            let mut table = TableWriter::create_on(fs, &path, Compression::None).unwrap();
            table.delete(CF, &at).unwrap();
            table.put_versioned(CF, &at, Version(15), b"ingested", 9).unwrap();
            table.finish().unwrap();
            db.ingest(&[&path], None).unwrap();
        }
    }
    db.apply(batch).unwrap();
}

/// The expected result: every key and version that [`Db::get_at`] finds.
fn by_points(db: &TestDb, snapshot: &Held) -> Vec<StoredVersion> {
    let versions: BTreeSet<_> = (0..=VERSIONS).map(version).chain([Version(15)]).collect();
    let mut found = Vec::new();
    for key in (0..KEYS).map(key) {
        for version in versions.iter().rev() {
            let hit = db.get_at(&snapshot.0, CF, &key, *version).unwrap();
            if let Some(Entry { value, meta, expires_at, .. }) = hit.filter(|hit| hit.version == *version) {
                found.push(StoredVersion { key: key.clone(), version: *version, meta, expires_at, value });
            }
        }
    }
    found
}

fn all(db: &TestDb, held: &Held, lower: &[u8], upper: Option<&[u8]>) -> Vec<StoredVersion> {
    db.versions(&held.0, CF, lower, upper).unwrap().collect::<nokv_db::Result<_>>().unwrap()
}

fn check(db: &TestDb, held: &Held, rng: &mut Rng) {
    let (found, want) = (all(db, held, b"", None), by_points(db, held));
    assert_eq!(found, want);
    let (lower, upper) = (key(rng.below(KEYS)), key(rng.below(KEYS)));
    let inside: Vec<_> = want.iter().filter(|v| lower <= v.key && v.key < upper).cloned().collect();
    assert_eq!(all(db, held, &lower, Some(&upper)), inside);
    // Check the newest version of each key at or below a bound, in both directions.
    for bound in [Version(0), Version(15), Version(33), Version::MAX] {
        let mut points = Vec::new();
        for key in (0..KEYS).map(key) {
            let hit = db.get_at(&held.0, CF, &key, bound).unwrap();
            points.extend(hit.map(|hit| (key, hit)));
        }
        for reverse in [false, true] {
            let options = IterOptions { cf: CF, reverse, ..IterOptions::default() };
            let mut iter = db.iter_at_version(Some(&held.0), options, bound).unwrap();
            let mut scanned = Vec::new();
            iter.rewind().unwrap();
            while let Some(entry) = iter.entry().unwrap() {
                assert_eq!((iter.version(), iter.meta()), (Some(entry.version), Some(entry.meta)));
                scanned.push((iter.key().unwrap().to_vec(), entry));
                if reverse { iter.prev_entry() } else { iter.next_entry() }.unwrap();
            }
            if reverse {
                scanned.reverse();
            }
            assert_eq!(scanned, points, "up to {bound:?}, reverse: {reverse}");
        }
    }
}

#[test]
fn a_copy_and_a_scan_at_a_version_have_what_point_reads_find() {
    for seed in 0..12 {
        let fs = MemFs::new();
        let clock = Arc::new(ManualClock::new(1_000_000));
        let db = open(&fs, Options { clock: Some(clock.clone()), ..options() });
        let mut rng = Rng::new(seed);
        let mut held: Vec<Held> = Vec::new();
        for step in 0..500 {
            write(&fs, &db, &mut rng, &clock, step);
            if step % 25 == 0 {
                let now = (db.snapshot().unwrap(), Vec::new());
                check(&db, &now, &mut rng);
                let copy = all(&db, &now, b"", None);
                held.push((now.0, copy));
            }
            if step % 100 == 99 {
                // An old snapshot must still show the state at the time it was taken.
                let old = held.remove(rng.below(held.len() as u64) as usize);
                check(&db, &old, &mut rng);
                assert_eq!(all(&db, &old, b"", None), old.1);
            }
        }
        assert!(held.iter().any(|(_, copy)| copy.len() > 10), "seed {seed}: hardly anything was there");
    }
}

/// Writing a copied range into another database and copying it again gives the same versions.
#[test]
fn another_database_gets_the_same_versions() {
    let (fs, clock) = (MemFs::new(), ManualClock::new(1_000_000));
    let (from, to) = (open(&fs, options()), open(&MemFs::new(), options()));
    let mut rng = Rng::new(3);
    (0..300).for_each(|step| write(&fs, &from, &mut rng, &clock, step));
    let copy_of = |db: &TestDb| all(db, &(db.snapshot().unwrap(), Vec::new()), b"", None);
    let copy = copy_of(&from);
    assert!(copy.len() > 10);
    let mut batch = WriteBatch::new();
    for v in &copy {
        let op = Op {
            key: nokv_db::core::formats::KeyRef::new(CF, &v.key),
            kind: Kind::Put,
            version: v.version,
            meta: v.meta,
            expires_at: v.expires_at.unwrap_or(0),
            value: &v.value,
        };
        batch.push(&op).unwrap();
    }
    to.apply(batch).unwrap();
    assert_eq!(copy_of(&to), copy);
}
