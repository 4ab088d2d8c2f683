//! The cost of an operation follows what it changes, not the size of the database.
//!
//! Each operation runs on a database of N and of 10 N keys, and then the background work ends. All costs are
//! counts. A sample runs only the smaller database.

mod appends;
mod fixture;
mod shapes;

use std::sync::atomic::Ordering;

use fixture::{Fixture, MEMTABLE_BYTES, TABLE_BYTES, VALUE_BYTES};
use nokv_db::IterOptions;
use nokv_testkit::sampled;

use crate::counting::peak_of;
use crate::{alone, key};

const SIZES: [u64; 2] = [2000, 20_000];

/// A bound on bytes.
#[derive(Debug, Clone, Copy)]
enum Cost {
    /// So many tables, at both sizes.
    Tables(u64),
    /// This percentage of the data, and two tables.
    Percent(u64),
}

use Cost::{Percent, Tables};

/// Runs `operation` after `setup`, and checks the bytes read and written, and those that remain stored.
fn check(setup: fn(&mut Fixture), operation: fn(&mut Fixture), bounds: [Cost; 3]) {
    let _alone = alone();
    for keys in SIZES.into_iter().take(sampled(1, SIZES.len())) {
        let mut f = Fixture::new(keys);
        setup(&mut f);
        f.settle();
        let data = f.stored_bytes().max(keys * VALUE_BYTES);
        let (read, written) = (f.fs.bytes_read(), f.fs.bytes_written());
        operation(&mut f);
        f.settle();
        let costs = [f.fs.bytes_read() - read, f.fs.bytes_written() - written, f.stored_bytes()];
        let limits = bounds.map(|bound| match bound {
            Tables(tables) => tables * TABLE_BYTES,
            Percent(percent) => data * percent / 100 + 2 * TABLE_BYTES,
        });
        let is_within = costs.iter().zip(limits).all(|(cost, limit)| *cost <= limit);
        assert!(
            is_within,
            "{data} bytes of data: read, written and stored are {costs:?}, not within {limits:?}"
        );
        let before = (f.fs.bytes_read(), f.fs.bytes_written(), f.fs.inner().used());
        f.settle();
        assert_eq!(
            (f.fs.bytes_read(), f.fs.bytes_written(), f.fs.inner().used()),
            before,
            "not silent afterwards"
        );
    }
}

fn empty(_: &mut Fixture) {}

fn load(f: &mut Fixture, expires: fn(u64) -> bool) {
    f.put(0..f.keys, VALUE_BYTES, expires);
    f.db.compact_range(f.data, None, None).unwrap();
}

fn loaded(f: &mut Fixture) {
    load(f, |_| false);
}

/// A few of the values are large, and make up most of the data.
fn with_large_values(f: &mut Fixture) {
    f.put(0..f.keys, 8, |_| false);
    f.put(f.spread(50), f.keys * VALUE_BYTES / 50, |_| false);
    f.db.compact_range(f.data, None, None).unwrap();
}

macro_rules! operations {
    ($($name:ident: $setup:expr, $operation:expr, $bounds:expr;)+) => {$(
        #[test]
        fn $name() {
            check($setup, $operation, $bounds);
        }
    )+};
}

// The bounds are for bytes read, bytes written (without the mapped WAL) and bytes stored. Value-log GC reads
// a sample of each segment before it deletes it.
operations! {
    a_load_in_key_order_writes_its_tables_once:
        empty, |f| f.put(0..f.keys, VALUE_BYTES, |_| false), [Percent(5), Percent(135), Percent(120)];
    a_load_in_key_order_beside_a_counter_writes_its_tables_once:
        empty, |f| (0..f.keys).for_each(|n| {
            f.put(n..=n, VALUE_BYTES, |_| false);
            f.db.set_cf(f.other, b"count", n.to_le_bytes()).unwrap();
        }), [Percent(10), Percent(140), Percent(120)];
    a_load_in_key_order_below_an_old_key_writes_its_tables_once:
        |f| f.put(f.keys..=f.keys, 8, |_| false), |f| f.put(0..f.keys, VALUE_BYTES, |_| false),
        [Percent(50), Percent(180), Percent(120)];
    overwriting_everything_keeps_little_garbage:
        loaded, |f| f.put(f.scattered(), VALUE_BYTES, |_| false), [Percent(2000), Percent(2000), Percent(135)];
    flushing_a_few_overwrites_again_and_again_leaves_the_data_alone:
        loaded, |f| (0..20).for_each(|_| {
            f.put(f.spread(4), VALUE_BYTES, |_| false);
            f.db.flush().unwrap();
            f.settle();
        }), [Tables(2), Tables(2), Percent(100)];
    a_few_scattered_deletes_leave_the_data_alone:
        loaded, |f| {
            f.delete(f.spread(40));
            f.db.flush().unwrap();
        }, [Tables(3), Tables(1), Percent(100)];
    a_few_short_range_deletes_leave_the_data_alone:
        loaded, |f| {
            f.spread(10).for_each(|n| f.delete_range(n, n + 2));
            f.db.flush().unwrap();
        }, [Tables(2), Tables(1), Percent(100)];
    a_few_new_expired_keys_leave_the_data_alone:
        loaded, |f| {
            f.put(f.spread(20), VALUE_BYTES, |_| true);
            f.db.flush().unwrap();
            f.expire();
        }, [Tables(2), Tables(1), Percent(100)];
    a_few_expired_keys_in_every_table_are_only_sampled:
        |f| load(f, |n| n % 100 == 0), |f| f.expire(), [Percent(25), Tables(0), Percent(100)];
    deleting_half_of_the_keys_frees_their_space:
        loaded, |f| f.delete(f.spread(f.keys / 2)), [Percent(250), Percent(150), Percent(62)];
    deleting_a_tenth_in_one_place_frees_its_space:
        loaded, |f| f.delete((0..f.keys / 10).chain([f.keys - 1])), [Percent(25), Percent(10), Percent(92)];
    deleting_a_few_large_values_frees_their_space:
        with_large_values, |f| f.delete(f.spread(50)), [Percent(20), Percent(15), Percent(10)];
    replacing_large_values_by_small_ones_frees_their_space:
        with_large_values, |f| f.put(f.spread(50), 8, |_| false), [Percent(20), Percent(15), Percent(10)];
    a_range_delete_frees_its_tables_unread:
        loaded, |f| f.delete_range(f.keys / 10, f.keys / 10 * 9), [Tables(4), Tables(3), Percent(20)];
    a_range_delete_frees_large_values:
        with_large_values, |f| f.delete_range(0, f.keys), [Percent(10), Tables(1), Tables(1)];
    dropping_a_family_frees_its_tables_unread:
        loaded, |f| f.db.drop_cf("data").unwrap(), [Tables(0), Tables(1), Tables(0)];
    expiry_of_everything_frees_the_tables_unread:
        |f| load(f, |_| true), |f| f.expire(), [Tables(0), Tables(1), Tables(0)];
    expiry_of_everything_after_a_restart_writes_no_table:
        |f| {
            load(f, |_| true);
            f.crash();
        }, |f| f.expire(), [Percent(135), Tables(1), Tables(0)];
    expiry_of_half_of_the_keys_frees_their_space:
        |f| load(f, |n| n % 2 == 0), |f| f.expire(), [Percent(135), Percent(55), Percent(55)];
    a_short_disk_makes_less_garbage_worth_reclaiming:
        loaded, |f| {
            f.delete(f.spread(f.keys / 8));
            // Less than a quarter of the stored bytes is free, also once all garbage has gone.
            f.fs.inner().set_capacity(f.used_without_reserve() + f.stored_bytes() / 14 + 4 * TABLE_BYTES);
        }, [Percent(200), Percent(150), Percent(91)];
    reclaiming_costly_garbage_stops_once_the_disk_is_no_longer_short:
        loaded, |f| {
            f.delete(f.spread(f.keys / 8));
            let capacity = f.used_without_reserve() + f.stored_bytes() / 5 + 4 * TABLE_BYTES;
            f.fs.inner().set_capacity(capacity);
            f.settle();
            assert!(capacity - f.fs.inner().used() >= f.stored_bytes() / 4);
        }, [Percent(60), Percent(40), Percent(99)];
    monitoring_reads_nothing:
        loaded, |f| {
            assert!(f.db.stats().engine.space.table_bytes > 0);
            assert!(f.db.engine().approximate_size(f.data, b"", None) > 0);
        }, [Tables(0), Tables(0), Percent(100)];
}

#[test]
fn a_restart_after_a_crash_reads_only_the_log() {
    let _alone = alone();
    // A recovery verifies the large values of its log, of which a memtable may have 16 MiB.
    for (keys, value_bytes, limit) in
        [(SIZES[1], VALUE_BYTES, 24 * MEMTABLE_BYTES), (150, 256 << 10, 18 << 20)]
    {
        let mut f = Fixture::new(keys);
        f.put(0..keys, value_bytes, |_| false);
        f.crash();
        f.settle();
        assert!(f.fs.bytes_read() <= limit, "{} bytes read", f.fs.bytes_read());
    }
}

#[test]
fn compacting_a_few_scattered_keys_needs_spare_disk_for_a_few_tables() {
    let _alone = alone();
    let mut f = Fixture::new(SIZES[1]);
    loaded(&mut f);
    f.put(f.spread(100), VALUE_BYTES, |_| false);
    let spare = f.track_spare_disk();
    f.db.compact().unwrap();
    assert!((1..8 * TABLE_BYTES).contains(&spare.load(Ordering::Relaxed)), "{spare:?}");
}

#[test]
fn reading_ten_times_the_data_takes_about_the_same_heap() {
    let _alone = alone();
    let [small, large] = SIZES.map(|keys| {
        let mut f = Fixture::new(keys);
        loaded(&mut f);
        f.crash();
        let (peak, ()) = peak_of(|| {
            f.scattered().for_each(|n| assert!(f.db.get_cf(f.data, key(n)).unwrap().is_some()));
            let rows = f.db.iter(IterOptions { cf: f.data, ..IterOptions::default() }).unwrap();
            assert_eq!(rows.map(Result::unwrap).count() as u64, keys);
        });
        peak
    });
    assert!(large < small + small / 3, "{small} bytes of heap, then {large}");
}

#[test]
fn a_range_delete_frees_its_tables_only_after_an_older_snapshot_ends() {
    let _alone = alone();
    let mut f = Fixture::new(SIZES[0]);
    loaded(&mut f);
    let snapshot = f.db.snapshot().unwrap();
    f.delete_range(0, f.keys);
    f.settle();
    let rows = f.db.iter_at(&snapshot, IterOptions { cf: f.data, ..IterOptions::default() }).unwrap();
    assert_eq!(rows.map(Result::unwrap).count() as u64, f.keys);
    drop(snapshot);
    f.settle();
    assert_eq!(f.stored_bytes(), 0);
}
