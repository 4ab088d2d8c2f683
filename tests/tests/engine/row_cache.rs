//! The row cache answers repeated reads, and never with anything but what the tree holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, Compression, Expiry, ManualClock, Options, ReplacedRange, TableWriter, Version};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

const CF: CfId = CfId::DEFAULT;
const KEY: &[u8] = b"key";
/// One of this many consecutive reads fills the cache.
const READS_TO_FILL: usize = 16;

/// A database whose row cache has started. Its clock shows 1000.
fn started(fs: &MemFs, block_cache_bytes: usize) -> (TestDb, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::new(1000));
    let options = Options {
        background_threads: false,
        hot_ring_enabled: false,
        block_cache_bytes,
        clock: Some(clock.clone()),
        ..Options::new("db")
    };
    let db = open_db(fs.clone(), options).unwrap();
    (0..128).for_each(|_| assert_eq!(get(&db), None));
    db.run_background_work().unwrap();
    (db, clock)
}

fn get(db: &TestDb) -> Option<Vec<u8>> {
    db.get(KEY).unwrap().map(|value| value.into_vec())
}

fn block_lookups(db: &TestDb) -> u64 {
    let cache = db.engine().stats().cache;
    cache.level_0.hits + cache.level_0.misses + cache.deeper.hits + cache.deeper.misses
}

/// Checks the value of [`KEY`] before and after a fill.
#[track_caller]
fn expect(db: &TestDb, want: Option<&str>) {
    for read in 0..=READS_TO_FILL {
        assert_eq!(get(db).as_deref(), want.map(str::as_bytes), "read {read}");
    }
}

/// Flushes, and checks that the row cache then answers with `want`.
#[track_caller]
fn expect_cached(db: &TestDb, want: &str) {
    db.flush().unwrap();
    expect(db, Some(want));
    let before = block_lookups(db);
    expect(db, Some(want));
    assert_eq!(block_lookups(db), before);
}

fn ingest(db: &TestDb, fs: &MemFs, path: &str, key: &[u8], replace: Option<&ReplacedRange>) {
    let mut table = TableWriter::create_on(fs, path, Compression::None).unwrap();
    table.put(CF, key, b"ingested").unwrap();
    table.finish().unwrap();
    db.ingest(&[path], replace).unwrap();
}

#[test]
fn a_hit_needs_no_block_and_returns_the_whole_entry() {
    let (db, _) = started(&MemFs::new(), 1 << 20);
    db.set_with_ttl(KEY, b"value", Expiry::At(2000)).unwrap();
    db.flush().unwrap();
    let stored = db.get_entry(CF, KEY).unwrap();
    assert!(block_lookups(&db) > 0);
    expect_cached(&db, "value");
    assert_eq!(db.get_entry(CF, KEY).unwrap(), stored);
    assert!(db.get_cf(CfId::LOCK, KEY).unwrap().is_none());
}

#[test]
fn every_kind_of_write_replaces_a_cached_row() {
    let fs = MemFs::new();
    let (db, _) = started(&fs, 1 << 20);
    let range = ReplacedRange { cf: CF, start: b"a".to_vec(), end: b"z".to_vec() };
    let writes: [(&dyn Fn(), Option<&str>); 6] = [
        (&|| db.set(KEY, b"new").unwrap(), Some("new")),
        (&|| db.del(KEY).unwrap(), None),
        (&|| db.purge(CF, KEY, Version::MAX).unwrap(), None),
        (&|| db.delete_range(CF, b"a", b"z").unwrap(), None),
        (&|| ingest(&db, &fs, "same", KEY, None), Some("ingested")),
        (&|| ingest(&db, &fs, "other", b"other", Some(&range)), None),
    ];
    for (write, want) in writes {
        db.set(KEY, b"old").unwrap();
        expect_cached(&db, "old");
        write();
        expect(&db, want);
    }
}

#[test]
fn a_snapshot_and_the_present_do_not_see_each_others_rows() {
    let (db, _) = started(&MemFs::new(), 1 << 20);
    let empty = db.snapshot().unwrap();
    db.set(KEY, b"old").unwrap();
    let old = db.snapshot().unwrap();
    db.set(KEY, b"new").unwrap();
    for (snapshot, want) in [(&empty, None), (&old, Some(b"old".to_vec()))] {
        expect_cached(&db, "new");
        for _ in 0..READS_TO_FILL {
            let entry = db.get_at(snapshot, CF, KEY, Version::MAX).unwrap();
            assert_eq!(entry.map(|entry| entry.value.into_vec()), want);
        }
        expect(&db, Some("new"));
    }
}

#[test]
fn a_cached_row_expires_and_stays_gone_once_a_merge_has_dropped_it() {
    let (db, clock) = started(&MemFs::new(), 1 << 20);
    db.set_with_ttl(KEY, b"value", Expiry::At(2000)).unwrap();
    expect_cached(&db, "value");
    clock.set_unix_ms(3000);
    expect(&db, None);
    assert!(db.get_stored(CF, KEY).unwrap().is_some());
    // A table that overlaps the first, so that both are rewritten.
    db.set(b"a", b"").unwrap();
    db.set(b"z", b"").unwrap();
    db.compact_range(CF, None, None).unwrap();
    assert!(db.get_stored(CF, KEY).unwrap().is_none());
    clock.set_unix_ms(1000);
    expect(&db, None);
}

#[test]
fn concurrent_reads_are_whole_and_never_older_than_an_earlier_write_or_read() {
    const THREADS: usize = 3;
    const KEYS: usize = 5 * THREADS;
    // The smallest ring, which wraps often.
    let (db, _) = started(&MemFs::new(), 64 << 10);
    let value = |round: u64| round.to_le_bytes().repeat(1 + round as usize % 40);
    (0..KEYS).for_each(|key| db.set(&[key as u8], &value(0)).unwrap());
    // For each key, the latest round that a finished call has written or read.
    let known: [AtomicU64; KEYS] = Default::default();
    let run = |thread: usize| {
        for round in 1..=100 {
            let own = thread + THREADS * (round as usize % (KEYS / THREADS));
            db.set(&[own as u8], &value(round)).unwrap();
            known[own].fetch_max(round, Ordering::SeqCst);
            for key in (0..KEYS).cycle().take(300) {
                let least = known[key].load(Ordering::SeqCst);
                let found = db.get(&[key as u8]).unwrap().unwrap().into_vec();
                let seen = u64::from_le_bytes(found[..8].try_into().unwrap());
                assert!(seen >= least, "key {key}: round {seen} after round {least}");
                assert_eq!(found, value(seen));
                known[key].fetch_max(seen, Ordering::SeqCst);
            }
        }
    };
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || run(thread));
        }
    });
}
