//! The non-blocking backend and the snapshot backend.

use nokv_db::Options;
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::{FaultFs, MemFs};

use super::*;
use crate::store::changes::Put;

/// A table whose keys are stored with a prefix.
const TABLE: Table = Table::Keys(3);

/// A backend on a file system that counts its calls and serves no read from memory.
fn open() -> (Embedded<AnyFs, nokv_db::BuiltinIndex>, FaultFs<MemFs>) {
    let fs = FaultFs::new(MemFs::new());
    let options = Options {
        background_threads: false,
        keep_expired: true,
        mem_table_bytes: 4 << 20,
        wal_segment_bytes: 4 << 20,
        ..Options::new("db")
    };
    (Embedded::new(open_db(fs.clone(), options).unwrap()).unwrap().without_mark(), fs)
}

fn puts(keys: impl IntoIterator<Item = impl AsRef<[u8]>>, value: &[u8], expires_at: u64) -> Changes {
    let mut changes = Changes::default();
    for key in keys {
        changes.put(TABLE, key.as_ref(), Put { value: value.to_vec(), kind: 0, expires_at });
    }
    changes
}

fn set(backend: &dyn Backend, key: &str, value: &str) -> u64 {
    backend.commit(&puts([key], value.as_bytes(), 0), &Conditions::NONE).unwrap()
}

fn get(backend: &dyn Backend, key: &str) -> Result<Option<String>> {
    Ok(backend.get(TABLE, key.as_bytes())?.map(|stored| stored.value.escape_ascii().to_string()))
}

fn keys(mut cursor: Box<dyn Cursor>) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    while cursor.advance()? {
        keys.push(cursor.key().escape_ascii().to_string());
    }
    Ok(keys)
}

#[test]
fn a_cold_read_would_block_until_a_snapshot_has_cached_it() {
    let (embedded, fs) = open();
    let inline = embedded.nonblocking().unwrap();
    set(&*inline, "cold", "1");
    set(&*inline, "zone", "1");
    embedded.db.flush().unwrap();
    set(&embedded, "warm", "2");

    let calls = fs.calls();
    assert_eq!(get(&*inline, "warm"), Ok(Some("2".into())));
    assert_eq!(get(&*inline, "cold"), Err(Error::WouldBlock));
    assert_eq!(inline.expiry_of(TABLE, b"cold"), Err(Error::WouldBlock));
    assert_eq!(inline.measure(TABLE, b"cold"), Err(Error::WouldBlock));
    let unchanged = Unchanged { table: TABLE, key: b"cold".to_vec(), since: 0 };
    assert_eq!(inline.is_unchanged(&unchanged), Err(Error::WouldBlock));
    assert!(!inline.lacks(TABLE, b"missing"), "the table is not loaded");
    assert!(inline.lacks(TABLE, b"zzz"), "no table covers the key");
    let mut cursor = inline.scan(TABLE, b"", None, false).unwrap();
    assert_eq!([cursor.advance(), cursor.advance()], [Err(Error::WouldBlock), Err(Error::WouldBlock)]);
    let snapshot = inline.snapshot().unwrap().unwrap();
    assert_eq!((fs.calls(), inline.failure()), (calls, None));

    assert_eq!(get(&*snapshot, "cold"), Ok(Some("1".into())));
    assert_eq!(get(&*inline, "cold"), Ok(Some("1".into())));
    assert!(inline.lacks(TABLE, b"missing"));
}

#[test]
fn reads_are_limited_between_two_begins_and_commits_are_not() {
    let (embedded, _) = open();
    let inline = embedded.nonblocking().unwrap();
    let many = (0..3000).map(|n| format!("{n:04}"));
    inline.commit(&puts(many, b"", 0), &Conditions::NONE).unwrap();
    let served = (0..).take_while(|_| get(&*inline, "0000").is_ok()).count();
    assert_eq!(served as u64, NONBLOCKING_ROWS_MAX);
    inline.catch_up();
    assert_eq!(get(&*inline, "0000"), Err(Error::WouldBlock));
    let seq = set(&*inline, "more", "");

    assert_eq!(inline.begin(), seq);
    assert_eq!(inline.scan(TABLE, b"", Some(b"1500"), true).and_then(keys).unwrap().len(), 1500);
    assert_eq!(inline.scan(TABLE, b"1500", None, false).and_then(keys), Err(Error::WouldBlock));

    inline.commit(&puts(["wide"], &[b'x'; 2048], 0), &Conditions::NONE).unwrap();
    inline.begin();
    let served = (0..).take_while(|_| inline.get(TABLE, b"wide").is_ok()).count();
    assert_eq!(served as u64, NONBLOCKING_VALUE_BYTES_MAX / 2048);
}

#[test]
fn a_snapshot_moves_only_when_it_catches_up_or_commits() {
    let (embedded, _) = open();
    set(&embedded, "a", "old");
    let seq = embedded.commit(&puts(["expired"], b"", 1), &Conditions::NONE).unwrap();
    let snapshot = embedded.snapshot().unwrap().unwrap();
    set(&embedded, "a", "newer");
    let later = set(&embedded, "b", "new");
    embedded.db.flush().unwrap();

    assert_eq!((snapshot.begin(), snapshot.seq()), (seq, seq));
    assert_eq!(get(&*snapshot, "a"), Ok(Some("old".into())));
    assert_eq!(snapshot.measure(TABLE, b"a").unwrap().unwrap().len, 3);
    assert_eq!(get(&*snapshot, "expired"), Ok(Some(String::new())));
    assert_eq!(snapshot.expiry_of(TABLE, b"expired"), Ok(Some(1)));
    assert_eq!(snapshot.expiry_of(TABLE, b"b"), Ok(None));
    assert!(!snapshot.lacks(TABLE, b"b"));
    let cursor = snapshot.scan(TABLE, b"", None, true).unwrap();

    assert_eq!(snapshot.is_unchanged(&Unchanged { table: TABLE, key: b"a".to_vec(), since: seq }), Ok(false));
    let mut conditions = Conditions::default();
    conditions.push(TABLE, b"a", seq);
    assert!(matches!(snapshot.commit(&puts(["c"], b"", 0), &conditions), Err(CommitError::Conflict)));
    assert_eq!(snapshot.seq(), seq);

    snapshot.catch_up();
    assert_eq!((snapshot.seq(), get(&*snapshot, "a")), (later, Ok(Some("newer".into()))));
    let written = set(&*snapshot, "c", "own");
    assert_eq!((snapshot.seq(), get(&*snapshot, "c")), (written, Ok(Some("own".into()))));
    assert_eq!(get(&embedded, "c"), Ok(Some("own".into())));

    drop(snapshot);
    assert!(embedded.db.engine().open_snapshots().is_empty());
    assert_eq!(keys(cursor).unwrap(), ["expired", "a"]);
}

#[test]
fn commit_checks_its_conditions_although_detect_conflicts_is_off() {
    let options = Options { background_threads: false, detect_conflicts: false, ..Options::new("db") };
    let embedded = Embedded::new(open_db(MemFs::new(), options).unwrap()).unwrap();
    let mut conditions = Conditions::default();
    conditions.push(TABLE, b"a", set(&embedded, "a", "1"));
    embedded.commit(&puts(["a"], b"2", 0), &conditions).unwrap();
    assert!(matches!(embedded.commit(&puts(["a"], b"3", 0), &conditions), Err(CommitError::Conflict)));
    assert_eq!(get(&embedded, "a"), Ok(Some("2".into())));
}

#[test]
fn a_cached_value_counts_toward_the_limit_unless_a_part_is_read() {
    let (embedded, _) = open();
    let inline = embedded.nonblocking().unwrap();
    let value = vec![b'x'; NONBLOCKING_VALUE_BYTES_MAX as usize + 1];
    embedded.commit(&puts(["wide"], &value, 0), &Conditions::NONE).unwrap();
    embedded.db.flush().unwrap();
    assert!(matches!(inline.get_for_part(TABLE, b"wide"), Err(Error::WouldBlock)), "it is not cached yet");

    (0..3).for_each(|_| drop(embedded.get(TABLE, b"wide").unwrap()));
    inline.begin();
    for _ in 0..100 {
        assert_eq!(inline.get_for_part(TABLE, b"wide").unwrap().unwrap().value.len(), value.len());
    }
    assert!(matches!(inline.get(TABLE, b"wide"), Err(Error::WouldBlock)));
}

#[test]
fn a_random_key_of_a_table_needs_no_disk_once_its_block_is_cached() {
    for count in [2_000, 20_000] {
        let (embedded, fs) = open();
        let inline = embedded.nonblocking().unwrap();
        embedded
            .commit(&puts((0..count).map(|n| format!("{n:06}")), b"value", 0), &Conditions::NONE)
            .unwrap();
        embedded.db.flush().unwrap();
        assert_eq!(inline.sample_key(TABLE, 0), Err(Error::WouldBlock));

        for seed in 0..20 {
            let drawn = embedded.sample_key(TABLE, seed).unwrap();
            let calls = fs.calls();
            inline.begin();
            assert_eq!(inline.sample_key(TABLE, seed), Ok(drawn), "{count} keys");
            assert_eq!(fs.calls(), calls);
        }
    }
}

#[test]
fn clearing_the_first_space_on_a_full_disk_logs_few_bytes_and_misses_no_key() {
    for key in [&b"short"[..], &[0xff; 100]] {
        let fs = MemFs::new();
        let options = Options { background_threads: false, keep_expired: true, ..Options::new("db") };
        let backend = Embedded::new(open_db(fs.clone(), options).unwrap()).unwrap().without_mark();
        let put = |key: &[u8], value| {
            let mut changes = Changes::default();
            changes.put(Table::Keys(0), key, Put { value, kind: 0, expires_at: 0 });
            backend.commit(&changes, &Conditions::NONE)
        };
        put(key, b"value".to_vec()).unwrap();

        fs.set_capacity(fs.used());
        let mut rng = nokv_testkit::Rng::new(1);
        assert!((0..10_000u32).any(|n| put(&n.to_be_bytes(), rng.bytes(10_000)).is_err()));
        assert!(backend.db.engine().is_short_of_space());
        // The long bound is needed for the key of 0xff bytes, so there must be room for it.
        if key[0] == 0xff {
            fs.set_capacity(u64::MAX);
        }

        let mut clear = Changes::default();
        clear.delete_range(Table::Keys(0), &[], None);
        let before = backend.db.engine().written_bytes();
        backend.commit(&clear, &Conditions::NONE).unwrap();
        assert!(backend.get(Table::Keys(0), key).unwrap().is_none());
        // More would not fit the reserve of a small database.
        assert!(key[0] == 0xff || backend.db.engine().written_bytes() - before < 256);
    }
}
