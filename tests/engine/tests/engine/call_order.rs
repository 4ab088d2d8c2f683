//! The methods of iterators and transactions, called in random order and compared with a `BTreeMap`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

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
    // A range without an end must reach such a key too.
    if rng.one_in(100) {
        return vec![0xff; rng.choose(&[32, 33, 65_535])];
    }
    (0..=rng.below(3)).map(|_| rng.choose(&[0, b'a', b'b', 0xff])).collect()
}

type Range = (Bound<Vec<u8>>, Bound<Vec<u8>>);

fn random_range(rng: &mut Rng) -> Range {
    let mut bound = || match rng.below(5) {
        0 => Unbounded,
        1 | 2 => Included(random_key(rng)),
        _ => Excluded(random_key(rng)),
    };
    (bound(), bound())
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

/// Sets or deletes a key, and returns it, or deletes a range.
fn random_write(rng: &mut Rng, db: &TestDb, model: &mut Model) -> Vec<u8> {
    let key = random_key(rng);
    if rng.one_in(30) {
        let range = random_range(rng);
        model.retain(|key, _| !range.contains(key));
        db.del_range(range).unwrap();
    } else if rng.one_in(4) {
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
    /// The rows that were taken from the back.
    taken: usize,
    has_ended: bool,
}

impl Cursor {
    fn move_to(&mut self, at: Option<usize>) {
        self.at = at.filter(|at| *at < self.rows.len());
        (self.is_fresh, self.is_unread, self.taken, self.has_ended) = (false, true, 0, false);
    }

    fn seek(&mut self, is_target: impl FnMut(&Row) -> bool) {
        self.move_to(self.rows.iter().position(is_target));
    }

    /// Moves in the direction of a loop, or against it.
    fn step(&mut self, is_onward: bool) {
        self.move_to(self.at.and_then(|at| if is_onward { Some(at + 1) } else { at.checked_sub(1) }));
    }

    fn read(&self) -> Option<Row> {
        self.at.map(|at| self.rows[at].clone())
    }

    /// The number of the next row from the front.
    fn front(&self) -> usize {
        match self.at {
            _ if self.is_fresh => 0,
            Some(at) => at + usize::from(!self.is_unread),
            None => self.rows.len(),
        }
    }

    fn next_row(&mut self) -> Option<Row> {
        if self.has_ended {
            return None;
        }
        let front = self.front();
        self.at = (front < self.rows.len()).then_some(front);
        (self.is_fresh, self.is_unread) = (false, false);
        self.has_ended = front + self.taken >= self.rows.len();
        if self.has_ended { None } else { self.read() }
    }

    fn last_row(&mut self) -> Option<Row> {
        self.has_ended |= self.front() + self.taken >= self.rows.len();
        if self.has_ended {
            return None;
        }
        self.taken += 1;
        Some(self.rows[self.rows.len() - self.taken].clone())
    }
}

#[test]
fn a_loop_after_a_seek_starts_at_the_row_found_even_if_it_was_read() {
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
    assert_eq!(keys(iter.map(plain).collect()), b"ceg");
}

fn call_iterator(rng: &mut Rng, db: &TestDb, model: &mut Model, seed: u64) {
    let options = random_options(rng);
    let mut cursor = Cursor {
        rows: rows_of(model, &options),
        at: None,
        is_fresh: true,
        is_unread: false,
        taken: 0,
        has_ended: false,
    };
    let (reverse, snapshot) = (options.reverse, db.snapshot().unwrap());
    let mut iter = if rng.one_in(2) { db.iter(options) } else { snapshot.iter(options) }.unwrap();
    for _ in 0..60 {
        match rng.below(18) {
            14.. => assert_eq!(iter.next_back().map(plain), cursor.last_row(), "seed {seed}"),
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

#[test]
fn ranges_select_the_same_keys_in_a_database_a_family_a_snapshot_a_transaction_and_the_engine() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::new(seed);
        let (db, model) = filled(rng);
        let (family, snapshot, tx) =
            (db.family("default").unwrap(), db.snapshot().unwrap(), db.begin().unwrap());
        for _ in 0..20 {
            let range = random_range(rng);
            let rows = model.iter().rev().filter(|(key, _)| range.contains(*key));
            let expected = Vec::from_iter(rows.map(|(key, value)| (key.clone(), value.clone())));
            let iters: [Box<dyn DoubleEndedIterator<Item = _>>; 5] = [
                Box::new(db.range(range.clone()).unwrap()),
                Box::new(family.range(range.clone()).unwrap()),
                Box::new(snapshot.range(&family, range.clone()).unwrap()),
                Box::new(tx.range(&family, range.clone()).unwrap()),
                Box::new(db.engine().range(CF, range).unwrap()),
            ];
            for iter in iters {
                assert_eq!(Vec::from_iter(iter.rev().map(plain)), expected, "seed {seed}");
            }
        }
    }
}

/// The writes of a transaction.
#[derive(Clone, Default)]
struct Written {
    /// They precede `keys`.
    ranges: Vec<Range>,
    keys: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Written {
    fn covers(&self, key: &Vec<u8>) -> bool {
        self.keys.contains_key(key) || self.ranges.iter().any(|range| range.contains(key))
    }
}

/// An open iterator of a transaction.
struct Scan {
    iter: TransactionIter,
    options: IterOptions,
    /// The transaction's writes when it was created.
    written: Written,
    /// What each call returned, and whether that was `next_back`.
    returned: Vec<(Option<Row>, bool)>,
}

impl Scan {
    fn advance(&mut self, from_back: bool) -> Option<Row> {
        let row = if from_back { self.iter.next_back() } else { self.iter.next() }.map(plain);
        self.returned.push((row.clone(), from_back));
        row
    }

    /// Whether it would have returned the same on the database `stored`.
    fn matches(&self, stored: &Model) -> bool {
        is_result(&self.returned, &overlaid(stored, &self.written), &self.options)
    }
}

fn is_result(returned: &[(Option<Row>, bool)], seen: &Model, options: &IterOptions) -> bool {
    let mut rows = rows_of(seen, options).into_iter();
    returned.iter().all(|(row, from_back)| *row == if *from_back { rows.next_back() } else { rows.next() })
}

fn overlaid(stored: &Model, written: &Written) -> Model {
    let mut model = stored.clone();
    model.retain(|key, _| !written.covers(key));
    model.extend(written.keys.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
    model
}

/// Returns whether the transaction committed.
fn call_transaction(rng: &mut Rng, db: &TestDb, model: &mut Model, seed: u64) -> bool {
    let (mut tx, snapshot) = (db.begin().unwrap(), model.clone());
    let (mut written, mut scans) = (Written::default(), Vec::<Scan>::new());
    let (mut read, mut changed) = (BTreeSet::new(), BTreeSet::new());
    let (queue, mut taken) = (random_options(rng), Vec::new());
    for _ in 0..rng.below(60) {
        let key = random_key(rng);
        match rng.below(20) {
            0..=2 => {
                let value = rng.bytes(4);
                tx.set(CF, &key, &value).unwrap();
                written.keys.insert(key, Some(value));
            }
            3 => {
                tx.del(CF, &key).unwrap();
                written.keys.insert(key, None);
            }
            4 | 5 => {
                let value = tx.get(CF, &key).unwrap().map(|value| value.to_vec());
                assert_eq!(value.as_ref(), overlaid(&snapshot, &written).get(&key), "seed {seed}");
                if !written.covers(&key) {
                    read.insert(key);
                }
            }
            6 => {
                tx.require_unchanged(CF, &key);
                read.insert(key);
            }
            7 => {
                changed.insert(random_write(rng, db, model));
            }
            8 if rng.one_in(3) => {
                let range = random_range(rng);
                tx.del_range(CF, range.clone()).unwrap();
                written.keys.retain(|key, _| !range.contains(key));
                written.ranges.push(range);
            }
            9 | 10 => {
                let options = if rng.one_in(2) { queue.clone() } else { random_options(rng) };
                let iter = tx.iter(options.clone()).unwrap();
                scans.push(Scan { iter, options, written: written.clone(), returned: Vec::new() });
            }
            // Take a row from a queue. The iterator is dropped, so that the next one may resume it.
            11..=14 => {
                let iter = tx.iter(queue.clone()).unwrap();
                let mut scan =
                    Scan { iter, options: queue.clone(), written: written.clone(), returned: Vec::new() };
                if let Some((key, _)) = scan.advance(rng.one_in(4)) {
                    tx.del(CF, &key).unwrap();
                    written.keys.insert(key, None);
                }
                assert!(scan.matches(&snapshot), "seed {seed}");
                taken.push((scan.written, scan.returned));
            }
            _ => {
                let at = rng.index(scans.len());
                if let Some(scan) = scans.get_mut(at) {
                    scan.advance(rng.one_in(3));
                }
            }
        }
    }

    // Now and then the transaction is too large for a memtable.
    let is_large = rng.one_in(20);
    if is_large {
        (0..600u32).for_each(|n| tx.set(CfId::LOCK, n.to_be_bytes(), [0; 2000]).unwrap());
    }
    let is_empty =
        |range: &Range| matches!(nokv_db::KeyRange::bounds(range), (start, Some(end)) if start >= end);
    let is_read_only = !is_large && written.keys.is_empty() && written.ranges.iter().all(is_empty);
    let may_commit = is_read_only
        || (read.iter().all(|key| snapshot.get(key) == model.get(key))
            && scans.iter().all(|scan| scan.matches(model))
            && taken
                .iter()
                .all(|(written, returned)| is_result(returned, &overlaid(model, written), &queue)));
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
        while scan.advance(false).is_some() {}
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
            while model.len() < 20 {
                random_write(rng, &db, &mut model);
            }
        }
    }
    assert!(commits > SEEDS, "only {commits} commits");
}
