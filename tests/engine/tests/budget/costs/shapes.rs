//! Ten times the entries of a write, versions of a key, range deletes, snapshots or column families cost
//! about ten times as much. The costs are the allocations, their bytes and the file traffic of the operation,
//! a recovery and a compaction.

use nokv_db::core::splitmix::mix;
use nokv_db::{CfId, IterOptions, Options, Result, Version, WriteBatch, WriteOptions};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

use crate::counting::{asked_by, peak_of};
use crate::{alone, key};

const CF: CfId = CfId::DEFAULT;

fn options() -> Options {
    Options {
        background_threads: false,
        mem_table_bytes: 1 << 20,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    }
}

fn check(setup: fn(&TestDb, u64), operation: fn(&TestDb, u64) -> Result<()>) {
    let _alone = alone();
    let [few, many] = [300, 3000].map(|n| {
        let fs = MemFs::new();
        let db = open_db(fs.clone(), options()).unwrap();
        setup(&db, n);
        let (calls, bytes, traffic) = asked_by(|| {
            operation(&db, n).unwrap();
            let image = fs.kill_clone();
            open_db(image.clone(), options()).and_then(|db| db.compact()).unwrap();
            [fs.traffic(), image.traffic()].concat().iter().sum::<u64>()
        });
        [calls as u64, bytes as u64, traffic]
    });
    assert!(few.iter().zip(many).all(|(few, many)| many <= 15 * few), "{few:?} grew to {many:?}");
}

fn write(db: &TestDb, n: u64, add: impl Fn(&mut WriteBatch, u64) -> Result<()>) -> Result<()> {
    let mut batch = WriteBatch::new();
    (0..n).try_for_each(|i| add(&mut batch, i))?;
    db.write(batch, &WriteOptions::default()).map(drop)
}

/// Deletes the row after the first `kept` again and again. With `requeues`, it also adds rows among the
/// deleted ones.
fn drain(db: &TestDb, n: u64, reverse: bool, kept: usize, requeues: bool) -> Result<()> {
    write(db, n + 1, |batch, i| batch.put(CF, key(i), b"job"))?;
    db.transaction(|tx| {
        (0..n).try_for_each(|i| {
            let (first, _) =
                tx.iter(IterOptions { reverse, ..IterOptions::default() })?.nth(kept).unwrap()?;
            tx.del(CF, &first)?;
            if requeues && i % 2 == 1 { tx.set(CF, key(mix(i) % i / 2), b"again") } else { Ok(()) }
        })
    })
}

macro_rules! shapes {
    ($($name:ident: $operation:expr;)+) => {$(
        #[test]
        fn $name() {
            check(|_, _| {}, $operation);
        }
    )+};
}

shapes! {
    a_batch_costs_linearly_in_its_entries: |db, n| write(db, n, |batch, i| batch.put(CF, key(mix(i)), [0; 100]));
    a_transaction_costs_linearly_in_its_reads_and_writes: |db, n| db.transaction(|tx| {
        (0..n).try_for_each(|i| tx.get(CF, key(mix(i))).and_then(|_| tx.set(CF, key(mix(i)), [0; 1000])))
    });
    popping_the_first_key_costs_linearly: |db, n| drain(db, n, false, 0, false);
    popping_the_last_key_costs_linearly: |db, n| drain(db, n, true, 0, false);
    popping_behind_a_kept_key_costs_linearly: |db, n| drain(db, n, false, 1, false);
    popping_from_a_priority_queue_costs_linearly: |db, n| drain(db, n, false, 0, true);
    scattered_range_deletes_cost_linearly:
        |db, n| write(db, n, |batch, i| batch.delete_range(CF, key(mix(i) / 2), key(mix(i) / 2 + 1)));
    nested_range_deletes_in_a_batch_cost_linearly:
        |db, n| write(db, n, |batch, i| batch.delete_range(CF, key(i), key(2 * n - i)));
    trimming_a_log_by_range_deletes_costs_linearly: |db, n| (1..n).try_for_each(|i| {
        db.del_range(&b""[..]..&key(i)[..]).and_then(|()| db.run_background_work().map(drop))
    });
    the_versions_of_a_key_cost_linearly:
        |db, n| (0..n).try_for_each(|i| db.set_versioned_entry(CF, b"key", Version(mix(i) / 2), key(i), 0));
    open_snapshots_cost_linearly: |db, n| {
        let snapshots = (0..n).map(|i| db.set(b"key", key(i)).and_then(|()| db.snapshot())).collect::<Result<Vec<_>>>()?;
        for (i, snapshot) in (0..).zip(&snapshots) {
            assert_eq!(*db.get_at(snapshot, CF, b"key", Version::MAX)?.unwrap().value, *key(i));
            assert_eq!(*db.iter_at(snapshot, IterOptions::default())?.next().unwrap()?.1, *key(i));
        }
        db.compact()
    };
}

/// Their creation is not counted: each manifest edit copies the list of column families.
#[test]
fn writes_to_many_column_families_cost_linearly() {
    check(
        |db, n| (0..n / 3).for_each(|i| _ = db.create_cf(&i.to_string()).unwrap()),
        |db, _| db.cfs().into_iter().try_for_each(|(_, cf)| db.set_cf(cf, b"key", b"value")),
    );
}

#[test]
fn a_bulk_load_in_one_transaction_takes_less_than_twice_its_bytes() {
    let (_alone, dir) = (alone(), tempfile::tempdir().unwrap());
    let db = nokv_db::Db::open(Options { work_dir: dir.path().into(), ..options() }).unwrap();
    let (peak, result) =
        peak_of(|| db.transaction(|tx| (0..100_000).try_for_each(|i| tx.set(CF, key(i), [7; 88]))));
    assert!(result.is_ok() && peak < 2 * 100_000 * 100, "{result:?}, {peak} bytes");
}
