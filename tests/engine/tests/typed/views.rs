//! Batches, snapshots and transactions over several tables.

use std::sync::Arc;
use std::time::Duration;

use nokv_db::{ErrorKind, Expiry, ManualClock, Options, Result, WriteBatch, WriteOptions};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

use crate::{keys_of, kind, open, options};

#[test]
fn a_batch_spans_tables_and_a_snapshot_does_not_see_it() -> Result<()> {
    let db = open();
    let (names, ids) = (db.open_table::<u64, String>("names")?, db.open_table::<String, u64>("ids")?);
    (1..=4).try_for_each(|id| names.insert(id, "old"))?;
    let mut batch = WriteBatch::new();
    names.in_batch(&mut batch).remove_range(2..)?;
    names.in_batch(&mut batch).remove(1)?;
    names.in_batch(&mut batch).insert(3, "Ada")?;
    ids.in_batch(&mut batch).insert("Ada", &3)?;
    let before = db.snapshot()?;
    db.write(batch, &WriteOptions::default())?;

    assert_eq!((keys_of(names.iter()?), ids.get("Ada")?), (vec![3], Some(3)));
    assert_eq!(keys_of(names.at(&before).iter()?), [1, 2, 3, 4]);
    assert_eq!(names.at(&before).get(3)?.as_deref(), Some("old"));
    assert!(!ids.at(&before).contains_key("Ada")?);
    ids.remove("Ada")?;
    assert!(!ids.contains_key("Ada")?);
    Ok(())
}

#[test]
fn rows_expire_however_they_were_written() -> Result<()> {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let db = open_db(MemFs::new(), Options { clock: Some(clock.clone()), ..options() })?;
    let (table, ttl) = (db.open_table::<u8, ()>("t")?, Expiry::In(Duration::from_secs(1)));
    table.insert(0, &())?;
    table.insert_with_ttl(1, &(), ttl)?;
    let mut batch = WriteBatch::new();
    table.in_batch(&mut batch).insert_with_ttl(2, &(), ttl)?;
    db.write(batch, &WriteOptions::default())?;
    table.insert(4, &())?;
    db.transaction(|tx| {
        let mut table = table.in_tx(tx);
        table.insert_with_ttl(3, &(), ttl)?;
        table.insert_with_ttl(4, &(), Expiry::At(1_000_000))?;
        assert_eq!((table.contains_key(3)?, table.contains_key(4)?), (true, false));
        Ok(())
    })?;
    assert_eq!(keys_of(table.iter()?), [0, 1, 2, 3]);
    clock.advance_ms(1000);
    assert_eq!((keys_of(table.iter()?), table.get(3)?), (vec![0], None));
    Ok(())
}

#[test]
fn a_transaction_conflicts_with_exactly_what_it_read() -> Result<()> {
    // The transaction reads the last order of "ada". Each case is another writer's key, and whether that is a
    // conflict.
    for (other, is_conflict) in
        [(("ada", 6), true), (("ada", 5), true), (("ada", 4), false), (("adam", 6), false)]
    {
        let db = open();
        let (orders, log) = (db.open_table::<(String, u8), ()>("orders")?, db.open_table::<u8, ()>("log")?);
        [1, 5].into_iter().try_for_each(|number| orders.insert(("ada", number), &()))?;
        let mut tx = db.begin()?;
        let ((_, last), ()) = orders.in_tx(&mut tx).prefix(("ada",))?.next_back().unwrap()?;
        log.in_tx(&mut tx).insert(last, &())?;
        orders.insert(other, &())?;
        let failure = tx.commit(&WriteOptions::default()).err().map(|error| error.kind());
        assert_eq!(failure, is_conflict.then_some(ErrorKind::Conflict), "{other:?}");
        assert_eq!(log.contains_key(5)?, !is_conflict);
    }
    Ok(())
}

#[test]
fn threads_move_every_row_between_tables_exactly_once() -> Result<()> {
    let db = open_db(MemFs::new(), Options::new("db"))?;
    let (queue, done) = (db.open_table::<u32, ()>("queue")?, db.open_table::<u32, u32>("done")?);
    (0..60).try_for_each(|job| queue.insert(job, &()))?;
    let move_one = || {
        db.transaction(|tx| {
            let Some((job, ())) = queue.in_tx(tx).iter()?.next().transpose()? else { return Ok(false) };
            let next = done.in_tx(tx).iter()?.next_back().transpose()?.map_or(0, |(last, _)| last + 1);
            queue.in_tx(tx).remove(job)?;
            done.in_tx(tx).insert(next, &job)?;
            Ok(true)
        })
    };
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| while move_one().unwrap() {});
        }
    });
    let rows: Result<Vec<_>> = done.iter()?.collect();
    assert_eq!(rows?, (0..60).zip(0..60).collect::<Vec<_>>());
    Ok(())
}

#[test]
fn a_loop_over_a_range_can_write_in_its_transaction() -> Result<()> {
    let db = open();
    let table = db.open_table::<u8, u8>("t")?;
    (1..=2).try_for_each(|key| table.insert(key, &key))?;
    db.transaction(|tx| {
        for row in table.in_tx(tx).iter()? {
            let (key, value) = row?;
            table.in_tx(tx).insert(key + 10, &value)?;
        }
        assert_eq!(table.in_tx(tx).get(12)?, Some(2));
        Ok(())
    })?;
    assert_eq!(keys_of(table.iter()?), [1, 2, 11, 12]);
    Ok(())
}

#[test]
fn snapshots_and_transactions_of_another_database_are_rejected() -> Result<()> {
    let (table, other) = (open().open_table::<u8, u8>("t")?, open());
    other.open_table::<u8, u8>("with-the-same-number")?;
    let (snapshot, mut tx) = (other.snapshot()?, other.begin()?);
    let (at, mut in_tx) = (table.at(&snapshot), table.in_tx(&mut tx));
    let kinds = [
        kind(at.get(1)),
        kind(at.iter()),
        kind(in_tx.get(1)),
        kind(in_tx.iter()),
        kind(in_tx.insert(1, &1)),
        kind(in_tx.remove(1)),
    ];
    assert_eq!(kinds, [ErrorKind::InvalidArgument; 6]);
    Ok(())
}
