//! Iterators of transactions, and which writes conflict with them. Concurrent histories are in
//! `serializable.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_core::engine::Member;
use nokv_core::vfs::IoErrorKind;
use nokv_db::{
    BuiltinIndex, CfId, Compression, Error, Expiry, IterOptions, ManualClock, Options, ReplacedRange, Result,
    TableWriter, Transaction, Value, Version, Vfs, WriteBatch, WriteOptions,
};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

type Tx<'a, V = MemFs> = Transaction<'a, V, BuiltinIndex>;

const CF: CfId = CfId::DEFAULT;

fn options() -> Options {
    let (mem_table_bytes, wal_segment_bytes) = (1 << 20, 1 << 20);
    Options { background_threads: false, mem_table_bytes, wal_segment_bytes, ..Options::new("db") }
}

/// A database with the keys b, d, f and h in a table.
fn open_on<V: Vfs>(fs: V, options: Options) -> TestDb {
    let db = open_db(fs, options).unwrap();
    [b"b", b"d", b"f", b"h"].iter().for_each(|key| db.set(*key, b"old").unwrap());
    db.flush().unwrap();
    db
}

fn open() -> TestDb {
    open_on(MemFs::new(), options())
}

fn range(lower: &str, upper: &str) -> IterOptions {
    IterOptions { lower: Some(lower.into()), upper: Some(upper.into()), ..IterOptions::default() }
}

fn reversed(options: IterOptions) -> IterOptions {
    IterOptions { reverse: true, ..options }
}

fn keys(iter: impl Iterator<Item = Result<(Vec<u8>, Value)>>) -> String {
    iter.map(|pair| String::from_utf8(pair.unwrap().0).unwrap()).collect()
}

/// Commits with a write, and returns whether that conflicted.
fn conflicts<V: Vfs>(mut tx: Tx<'_, V>) -> bool {
    tx.set(CfId::LOCK, b"result", b"").unwrap();
    match tx.commit(&WriteOptions::default()) {
        Ok(_) => false,
        Err(Error::Conflict) => true,
        Err(error) => panic!("{error}"),
    }
}

/// Moves what was just written: nowhere, to a sealed memtable, to level 0, to the last level.
const PLACES: [fn(&TestDb); 4] = [
    |_| {},
    |db| db.engine().rotate_memtable().unwrap(),
    |db| db.flush().unwrap(),
    |db| db.flush().and_then(|()| db.compact_range(CF, None, None)).unwrap(),
];

/// Does `write` conflict with a transaction that took `count` items of `options`? It must not matter where it
/// is stored.
fn is_conflict(options: &IterOptions, count: usize, write: impl Fn(&TestDb) -> Result<()>) -> bool {
    let outcomes = PLACES.map(|place| {
        let db = open();
        let tx = db.begin().unwrap();
        keys(tx.iter(options.clone()).unwrap().take(count));
        write(&db).unwrap();
        place(&db);
        conflicts(tx)
    });
    assert_eq!(outcomes, [outcomes[0]; 4]);
    outcomes[0]
}

#[test]
fn only_the_consumed_part_of_a_range_conflicts() {
    let all = usize::MAX;
    for (options, count, expected) in [
        (range("c", "g"), all, "c d d\0 e e\u{7f} f f\0"),
        (range("c", "g"), 0, ""),
        (range("c", "g"), 1, "c d"),
        (range("c", "g"), 2, "c d d\0 e e\u{7f} f"),
        (reversed(range("c", "g")), 1, "f f\0"),
        (reversed(range("c", "g")), all, "c d d\0 e e\u{7f} f f\0"),
        (IterOptions { prefix: Some(b"e".into()), ..IterOptions::default() }, all, "e e\u{7f}"),
        (IterOptions { lower: Some(b"g".into()), ..IterOptions::default() }, all, "g z"),
        (IterOptions { cf: CfId::WRITE, ..IterOptions::default() }, all, ""),
        (range("g", "c"), all, ""),
    ] {
        let written = ["b", "c", "d", "d\0", "e", "e\u{7f}", "f", "f\0", "g", "z"].into_iter();
        let found = written.filter(|key| is_conflict(&options, count, |db| db.set(key.as_bytes(), b"new")));
        assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{count} of {options:?}");
    }
}

#[test]
fn every_kind_of_write_conflicts_inside_the_range_and_not_outside() {
    type Write = fn(&TestDb, &[u8]) -> Result<()>;
    let writes: [Write; 8] = [
        |db, key| db.del(key),
        |db, key| db.set(key, b"brief").and_then(|()| db.del(key)),
        |db, key| db.set(key, [7; 5000]),
        |db, key| db.set_with_ttl(key, b"expired", Expiry::At(1)),
        |db, key| db.set_versioned_entry(CF, key, Version(3), b"below the plain value", 0),
        |db, key| db.purge(CF, key, Version::MAX),
        |db, key| db.del_range(key..&[key, b"x"].concat()[..]),
        |db, key| db.transaction(|tx| tx.set(CF, key, b"new")),
    ];
    for (number, write) in writes.into_iter().enumerate() {
        for (key, expected) in [(b"b", false), (b"d", true), (b"e", true), (b"g", false)] {
            let found = is_conflict(&range("c", "g"), usize::MAX, |db| write(db, key));
            assert_eq!(found, expected, "write {number} of {key:?}");
        }
    }
    for (start, end, expected) in [(b"a", b"c", false), (b"a", b"z", true), (b"g", b"z", false)] {
        assert_eq!(is_conflict(&range("c", "g"), usize::MAX, |db| db.del_range(start..end)), expected);
    }
}

#[test]
fn an_ingest_and_a_dropped_family_conflict() {
    let replace = ReplacedRange { cf: CF, start: b"a".into(), end: b"z".into() };
    for (key, replace, expected) in [(b"e", None, true), (b"x", None, false), (b"x", Some(&replace), true)] {
        let fs = MemFs::new();
        let db = open_on(fs.clone(), options());
        let tx = db.begin().unwrap();
        assert_eq!(keys(tx.iter(range("c", "g")).unwrap()), "df");
        let mut table = TableWriter::create_on(&fs, "foreign.sst", Compression::None).unwrap();
        table.put(CF, key, b"new").unwrap();
        table.finish().unwrap();
        db.ingest(&["foreign.sst"], replace).unwrap();
        assert_eq!(conflicts(tx), expected);
    }
    let db = open();
    let cf = db.create_cf("brief").unwrap();
    let tx = db.begin().unwrap();
    assert_eq!(keys(tx.iter(IterOptions { cf, ..IterOptions::default() }).unwrap()), "");
    db.drop_cf("brief").unwrap();
    assert!(conflicts(tx));
}

#[test]
fn a_ttl_counts_from_the_call_and_not_from_the_commit() {
    let clock = Arc::new(ManualClock::new(1000));
    let db = open_on(MemFs::new(), Options { clock: Some(clock.clone()), ..options() });
    let mut tx = db.begin().unwrap();
    tx.set_with_ttl(CF, b"c", b"brief", Expiry::In(std::time::Duration::from_millis(100))).unwrap();
    clock.advance_ms(99);
    assert!(tx.get(CF, b"c").unwrap().is_some() && !conflicts(tx));
    assert!(db.get(b"c").unwrap().is_some());
    clock.advance_ms(1);
    assert!(db.get(b"c").unwrap().is_none());
}

#[test]
fn the_expiry_of_a_returned_key_conflicts() {
    for (count, elapsed_ms, expected) in [(2, 99, false), (2, 100, true), (1, 100, false)] {
        let clock = Arc::new(ManualClock::new(1000));
        let db = open_on(MemFs::new(), Options { clock: Some(clock.clone()), ..options() });
        db.set_with_ttl(b"c", b"brief", Expiry::At(1100)).unwrap();
        let tx = db.begin().unwrap();
        clock.advance_ms(elapsed_ms);
        assert_eq!(keys(tx.iter(IterOptions::default()).unwrap().take(count)), "bc"[..count]);
        assert_eq!(conflicts(tx), expected);
    }
}

#[test]
fn a_batch_conflicts_with_an_earlier_member_of_its_commit_group() {
    type Fill = fn(&mut WriteBatch) -> Result<()>;
    let cases: [(Fill, bool); 5] = [
        (|batch| batch.put(CF, b"e", b""), true),
        (|batch| batch.put(CF, b"g", b""), false),
        (|batch| batch.put(CfId::LOCK, b"e", b""), false),
        (|batch| batch.delete_range(CF, b"a", b"d"), true),
        (|batch| batch.delete_range(CF, b"a", b"c"), false),
    ];
    for (fill, expected) in cases {
        let db = open();
        let (mut first, mut second) = (WriteBatch::new(), WriteBatch::new());
        fill(&mut first).unwrap();
        second.put(CF, b"x", b"").unwrap();
        second.require_range_unchanged(CF, b"c", Some(b"g"), db.published_seq());
        let mut group = [&first, &second].map(|batch| Member { batch, disable_wal: false, outcome: None });
        db.engine().log(&mut group);
        assert_eq!(matches!(group[1].outcome, Some(Err(Error::Conflict))), expected);
        for member in &group {
            if let Some(Ok(ticket)) = &member.outcome {
                db.engine().apply(member.batch, ticket);
            }
        }
    }
}

#[test]
fn without_a_snapshot_a_compacted_delete_still_conflicts() {
    let db = open();
    let mut batch = WriteBatch::new();
    batch.put(CF, b"x", b"").unwrap();
    batch.require_range_unchanged(CF, b"c", None, db.published_seq());
    db.del(b"d").unwrap();
    PLACES[3](&db);
    assert_eq!(db.write(batch, &WriteOptions::default()), Err(Error::Conflict));
}

#[test]
fn validation_reads_no_table_that_is_older_than_the_snapshot() {
    let fs = FaultFs::new(MemFs::new());
    let db = open_on(fs.clone(), Options { block_cache_bytes: 0, ..options() });
    let tx = db.begin().unwrap();
    assert_eq!(keys(tx.iter(range("c", "g")).unwrap()), "df");
    db.set(b"z", b"elsewhere").unwrap();
    fs.add_rule(Rule::new(Op::Read, IoErrorKind::Other).sticky());
    assert!(!conflicts(tx));

    let tx = db.begin().unwrap();
    let mut iter = tx.iter(range("c", "g")).unwrap();
    assert!(matches!(iter.next(), Some(Err(Error::Io { .. }))), "the table is not cached");
    assert!(iter.next().is_none(), "an iterator ends after an error");
}

#[test]
fn an_iterator_sees_the_writes_before_its_creation_and_may_move_to_another_thread() {
    let db = open();
    let mut tx = db.begin().unwrap().into_owned();
    tx.set(CF, b"e", b"first").unwrap();
    tx.del(CF, b"f").unwrap();
    let earlier = tx.iter(IterOptions::default()).unwrap();
    for pair in tx.iter(IterOptions::default()).unwrap() {
        let (key, value) = pair.unwrap();
        tx.del(CF, &key).unwrap();
        tx.set(CF, [key[0] + 1], &value).unwrap();
    }
    assert_eq!(keys(tx.iter(IterOptions::default()).unwrap()), "cfi");
    std::thread::spawn(move || assert!(keys(earlier) == "bdeh" && !conflicts(tx))).join().unwrap();
    assert_eq!(keys(db.iter(IterOptions::default()).unwrap()), "cfi");
}

#[test]
fn iterators_match_a_model_of_snapshot_and_writes() {
    let mut rng = Rng::new(1);
    let mut random = |below: u64| rng.below(below);
    let key_of =
        |n: u64| [&b""[..], b"\0", b"a", b"a\0", b"a\xff", b"b", b"\xff", b"\xff\xff"][n as usize].to_vec();
    let db = open_db(MemFs::new(), options()).unwrap();
    let mut model = BTreeMap::new();
    for _ in 0..300 {
        let mut tx = db.begin().unwrap();
        let mut open = Vec::new();
        for step in 0..12 {
            let (cf, key) = (CfId(random(2) as u32), key_of(random(8)));
            match random(3) {
                0 => drop((tx.set(cf, &key, [step]).unwrap(), model.insert((cf, key), vec![step]))),
                1 => drop((tx.del(cf, &key).unwrap(), model.remove(&(cf, key)))),
                _ => {
                    let [prefix, lower, upper] =
                        [(); 3].map(|()| (random(3) == 0).then(|| key_of(random(8))));
                    let (reverse, key_only) = (random(2) == 0, random(4) == 0);
                    let is_inside = |key: &Vec<u8>| {
                        prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
                            && lower.as_ref().is_none_or(|lower| key >= lower)
                            && upper.as_ref().is_none_or(|upper| key < upper)
                    };
                    let mut expected: Vec<_> = (model.iter())
                        .filter(|((family, key), _)| *family == cf && is_inside(key))
                        .map(|((_, key), value)| (key.clone(), if key_only { vec![] } else { value.clone() }))
                        .collect();
                    if reverse {
                        expected.reverse();
                    }
                    let options =
                        IterOptions { cf, prefix, lower, upper, key_only, reverse, no_cache: false };
                    open.push((tx.iter(options).unwrap(), expected));
                }
            }
        }
        for (iter, expected) in open {
            let found: Vec<_> = iter.map(Result::unwrap).map(|(key, value)| (key, value.to_vec())).collect();
            assert_eq!(found, expected);
        }
        tx.commit(&WriteOptions::default()).unwrap();
    }
}

#[test]
fn taking_the_first_or_last_row_repeatedly_sees_all_writes_in_between() {
    let mut state = 1;
    let mut random = |below: u64| (nokv_core::splitmix::next(&mut state) % below) as u8;
    let db = nokv_testkit::open_db(nokv_vfs_mem::MemFs::new(), nokv_db::Options::new("db")).unwrap();
    (0..100).step_by(2).for_each(|key| db.set([key], b"").unwrap());
    for _ in 0..200 {
        let (mut tx, mut model) =
            (db.begin().unwrap(), std::collections::BTreeSet::from_iter((0..100).step_by(2)));
        for _ in 0..80 {
            let (reverse, lower) = (random(2) == 0, if random(10) == 0 { 30 } else { 5 });
            let mut rows =
                tx.iter(IterOptions { lower: Some(vec![lower]), reverse, ..Default::default() }).unwrap();
            let first = rows.next().map(|row| row.unwrap().0[0]);
            let mut expected = model.range(lower..).copied();
            assert_eq!(first, if reverse { expected.next_back() } else { expected.next() });
            let _open = (random(2) == 0).then_some(rows);
            for key in
                first.filter(|_| random(8) > 0).into_iter().chain((random(4) == 0).then(|| random(100)))
            {
                tx.del(CfId::DEFAULT, [key]).unwrap();
                model.remove(&key);
            }
            if let key @ ..100 = random(250) {
                tx.set(CfId::DEFAULT, [key], b"").unwrap();
                model.insert(key);
            }
        }
    }
}
