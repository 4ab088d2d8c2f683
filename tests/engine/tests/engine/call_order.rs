//! The methods of iterators and transactions, called in random order and compared with a `BTreeMap`.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{CfId, Error, IterOptions, Options, Result, TransactionIter, Value, WriteOptions};
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::MemFs;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
type Row = (Vec<u8>, Vec<u8>);

const CF: CfId = CfId::DEFAULT;
const SEEDS: u64 = 40;

fn open() -> TestDb {
    let (mem_table_bytes, wal_segment_bytes) = (1 << 20, 1 << 20);
    let options =
        Options { background_threads: false, mem_table_bytes, wal_segment_bytes, ..Options::new("db") };
    open_db(MemFs::new(), options).unwrap()
}

fn random_key(rng: &mut Rng) -> Vec<u8> {
    (0..=rng.below(3)).map(|_| rng.choose(&[0, b'a', b'b', 0xff])).collect()
}

fn random_options(rng: &mut Rng) -> IterOptions {
    let [prefix, lower, upper] = [(); 3].map(|()| rng.one_in(4).then(|| random_key(rng)));
    IterOptions {
        prefix,
        lower,
        upper,
        reverse: rng.one_in(2),
        key_only: rng.one_in(4),
        ..Default::default()
    }
}

/// Sets or deletes a key, and returns it.
fn random_write(rng: &mut Rng, db: &TestDb, model: &mut Model) -> Vec<u8> {
    let key = random_key(rng);
    if rng.one_in(4) {
        db.del(&key).unwrap();
        model.remove(&key);
    } else {
        let value = rng.bytes(4);
        db.set(&key, &value).unwrap();
        model.insert(key.clone(), value);
    }
    key
}

/// A database with rows in a table and in the memtable.
fn filled(rng: &mut Rng) -> (TestDb, Model) {
    let (db, mut model) = (open(), Model::new());
    for write in 0..60 {
        random_write(rng, &db, &mut model);
        if write == 40 {
            db.flush().unwrap();
        }
    }
    (db, model)
}

/// The rows that a loop with `options` yields, in its order.
fn rows_of(model: &Model, options: &IterOptions) -> Vec<Row> {
    let is_inside = |key: &Vec<u8>| {
        options.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
            && options.lower.as_ref().is_none_or(|lower| key >= lower)
            && options.upper.as_ref().is_none_or(|upper| key < upper)
    };
    let mut rows: Vec<Row> = model
        .iter()
        .filter(|(key, _)| is_inside(key))
        .map(|(key, value)| (key.clone(), if options.key_only { Vec::new() } else { value.clone() }))
        .collect();
    if options.reverse {
        rows.reverse();
    }
    rows
}

fn plain(row: Result<(Vec<u8>, Value)>) -> Row {
    let (key, value) = row.unwrap();
    (key, value.to_vec())
}

/// The model of an iterator that is also a cursor.
struct Cursor {
    rows: Vec<Row>,
    at: Option<usize>,
    is_fresh: bool,
    is_unread: bool,
}

impl Cursor {
    fn seek(&mut self, is_target: impl FnMut(&Row) -> bool) {
        (self.at, self.is_fresh, self.is_unread) = (self.rows.iter().position(is_target), false, true);
    }

    /// Moves in the direction of a loop, or against it.
    fn step(&mut self, is_onward: bool) {
        let at = self.at.and_then(|at| if is_onward { Some(at + 1) } else { at.checked_sub(1) });
        (self.at, self.is_unread) = (at.filter(|at| *at < self.rows.len()), true);
    }

    fn read(&mut self) -> Option<Row> {
        self.is_unread = false;
        self.at.map(|at| self.rows[at].clone())
    }

    fn next_row(&mut self) -> Option<Row> {
        if self.is_fresh {
            self.seek(|_| true);
        } else if !self.is_unread {
            self.step(true);
        }
        self.read()
    }
}

#[test]
fn a_loop_after_a_seek_starts_at_the_row_found_unless_it_was_read() {
    let db = open();
    for key in [b"a", b"c", b"e", b"g"] {
        db.set(key, b"1").unwrap();
    }
    let mut iter = db.iter(IterOptions::default()).unwrap();
    let keys = |rows: Vec<Row>| rows.into_iter().flat_map(|(key, _)| key).collect::<Vec<u8>>();
    iter.seek(b"b", CF).unwrap();
    assert!(iter.valid());
    assert_eq!(keys(iter.by_ref().map(plain).collect()), b"ceg");
    iter.rewind().unwrap();
    assert_eq!(keys(iter.by_ref().map(plain).collect()), b"aceg");
    iter.seek(b"b", CF).unwrap();
    assert_eq!(iter.key(), Some(&b"c"[..]));
    assert_eq!(keys(iter.map(plain).collect()), b"eg");
}

fn call_iterator(rng: &mut Rng, db: &TestDb, model: &mut Model, seed: u64) {
    let options = random_options(rng);
    let mut cursor = Cursor { rows: rows_of(model, &options), at: None, is_fresh: true, is_unread: false };
    let (reverse, snapshot) = (options.reverse, db.snapshot().unwrap());
    let mut iter = if rng.one_in(2) { db.iter(options) } else { db.iter_at(&snapshot, options) }.unwrap();
    for _ in 0..60 {
        match rng.below(14) {
            0 => {
                iter.rewind().unwrap();
                cursor.seek(|_| true);
            }
            1 | 2 => {
                let target = random_key(rng);
                iter.seek(&target, CF).unwrap();
                cursor.seek(|(key, _)| if reverse { *key <= target } else { *key >= target });
            }
            3 => {
                iter.next_entry().unwrap();
                cursor.step(!reverse);
            }
            4 => {
                iter.prev_entry().unwrap();
                cursor.step(reverse);
            }
            5 => assert_eq!(iter.key().map(<[u8]>::to_vec), cursor.read().map(|row| row.0), "seed {seed}"),
            6 => {
                let value = if rng.one_in(2) {
                    iter.value().unwrap()
                } else {
                    iter.entry().unwrap().map(|e| e.value)
                };
                assert_eq!(value.map(|value| value.to_vec()), cursor.read().map(|row| row.1), "seed {seed}");
            }
            7 => {
                let mut seen = None;
                iter.with_value(&mut |value| seen = Some(value.to_vec())).unwrap();
                assert_eq!(seen, cursor.read().map(|row| row.1), "seed {seed}");
            }
            8 => {
                let is_there = if rng.one_in(2) { iter.version().is_some() } else { iter.meta().is_some() };
                assert_eq!(is_there, cursor.read().is_some(), "seed {seed}");
            }
            9 => {
                let expected = std::iter::from_fn(|| cursor.next_row()).nth(1);
                assert_eq!(iter.nth(1).map(plain), expected, "seed {seed}");
            }
            10 => drop(random_write(rng, db, model)),
            _ => assert_eq!(iter.next().map(plain), cursor.next_row(), "seed {seed}"),
        }
        assert_eq!(iter.valid(), cursor.at.is_some(), "seed {seed}");
    }
    let rest: Vec<Row> = std::iter::from_fn(|| cursor.next_row()).collect();
    assert_eq!(iter.map(plain).collect::<Vec<_>>(), rest, "seed {seed}");
}

#[test]
fn iterator_calls_in_random_order_match_the_model() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed);
        let (db, mut model) = filled(rng);
        for _ in 0..20 {
            call_iterator(rng, &db, &mut model, seed);
        }
    }
}

/// An open iterator of a transaction.
struct Scan {
    iter: TransactionIter,
    options: IterOptions,
    /// The transaction's writes when it was created.
    written: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// What each call of `next` returned.
    returned: Vec<Option<Row>>,
}

impl Scan {
    /// Whether it would have returned the same on the database `stored`.
    fn matches(&self, stored: &Model) -> bool {
        let rows = rows_of(&overlaid(stored, &self.written), &self.options);
        self.returned.iter().enumerate().all(|(at, row)| row.as_ref() == rows.get(at))
    }
}

fn overlaid(stored: &Model, written: &BTreeMap<Vec<u8>, Option<Vec<u8>>>) -> Model {
    let mut model = stored.clone();
    model.retain(|key, _| !written.contains_key(key));
    model.extend(written.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
    model
}

/// Returns whether the transaction committed.
fn call_transaction(rng: &mut Rng, db: &TestDb, model: &mut Model, seed: u64) -> bool {
    let (mut tx, snapshot) = (db.begin().unwrap(), model.clone());
    let (mut written, mut scans) = (BTreeMap::new(), Vec::<Scan>::new());
    let (mut read, mut changed) = (BTreeSet::new(), BTreeSet::new());
    for _ in 0..rng.below(40) {
        let key = random_key(rng);
        match rng.below(14) {
            0 | 1 => {
                let value = rng.bytes(4);
                tx.set(CF, &key, &value).unwrap();
                written.insert(key, Some(value));
            }
            2 => {
                tx.del(CF, &key).unwrap();
                written.insert(key, None);
            }
            3 | 4 => {
                let value = tx.get(CF, &key).unwrap().map(|value| value.to_vec());
                assert_eq!(value.as_ref(), overlaid(&snapshot, &written).get(&key), "seed {seed}");
                if !written.contains_key(&key) {
                    read.insert(key);
                }
            }
            5 => {
                tx.require_unchanged(CF, &key);
                read.insert(key);
            }
            6 => {
                changed.insert(random_write(rng, db, model));
            }
            7 | 8 => {
                let options = random_options(rng);
                let iter = tx.iter(options.clone()).unwrap();
                scans.push(Scan { iter, options, written: written.clone(), returned: Vec::new() });
            }
            _ => {
                let at = rng.index(scans.len());
                if let Some(scan) = scans.get_mut(at) {
                    scan.returned.push(scan.iter.next().map(plain));
                }
            }
        }
    }
    let may_commit = written.is_empty()
        || (read.iter().all(|key| snapshot.get(key) == model.get(key))
            && scans.iter().all(|scan| scan.matches(model)));
    let result = if rng.one_in(5) { None } else { Some(tx.commit(&WriteOptions::default())) };
    match &result {
        Some(Ok(_)) => {
            assert!(may_commit, "seed {seed}: a commit after a stale read");
            *model = overlaid(model, &written);
        }
        Some(Err(error)) => {
            assert!(matches!(error, Error::Conflict) && !changed.is_empty(), "seed {seed}: {error}")
        }
        None => {}
    }
    // An iterator keeps its view after the commit.
    for scan in &mut scans {
        scan.returned.extend(scan.iter.by_ref().map(|row| Some(plain(row))));
        scan.returned.push(None);
        assert!(scan.matches(&snapshot), "seed {seed}: {:?}", scan.options);
    }
    matches!(result, Some(Ok(_)))
}

#[test]
fn transaction_calls_in_random_order_match_the_model() {
    let mut commits = 0;
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed);
        let (db, mut model) = filled(rng);
        for _ in 0..20 {
            commits += u64::from(call_transaction(rng, &db, &mut model, seed));
            let stored: Model = db.iter(IterOptions::default()).unwrap().map(plain).collect();
            assert_eq!(stored, model, "seed {seed}");
        }
    }
    assert!(commits > SEEDS, "only {commits} commits");
}
