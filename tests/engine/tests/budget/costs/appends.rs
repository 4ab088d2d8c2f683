//! Appended keys are written to tables once, wherever they arrive and whatever is written beside them.

use nokv_db::{CfId, IterOptions, Options, WriteBatch, WriteOptions};
use nokv_testkit::{Rng, open_db, sampled};
use nokv_vfs_mem::MemFs;

use crate::alone;

/// Appends to `prefixes` places in each of `families` column families for `memtables` flushes, and overwrites
/// `markers`. Returns the bytes written to tables as a percentage of those stored, and the number of tables.
fn append(families: u32, prefixes: u8, markers: &[(u32, &[u8])], memtables: u64) -> (u64, usize) {
    let _alone = alone();
    let options = Options {
        background_threads: false,
        mem_table_bytes: 1 << 20,
        table_bytes: 1 << 20,
        level_base_bytes: 2 << 20,
        ..Options::new("db")
    };
    let (db, mut rng) = (open_db(MemFs::new(), options).unwrap(), Rng::new(1));
    let all: Vec<CfId> = (0..families + 2).map(|n| db.create_cf(&n.to_string()).unwrap()).collect();
    let (appended, rounds) =
        (&all[1..=families as usize], memtables * 800 / u64::from(families * u32::from(prefixes)));
    for round in 0..rounds {
        let mut batch = WriteBatch::new();
        for (cf, prefix) in appended.iter().flat_map(|cf| (0..prefixes).map(move |prefix| (*cf, prefix))) {
            batch.put(cf, [&[b'm', prefix], &round.to_be_bytes()[..]].concat(), rng.bytes(1000)).unwrap();
        }
        markers
            .iter()
            .for_each(|(family, key)| batch.put(all[*family as usize], key, round.to_be_bytes()).unwrap());
        db.write(batch, &WriteOptions { disable_wal: true, ..WriteOptions::default() }).unwrap();
        db.run_background_work().unwrap();
    }
    for cf in appended {
        let rows =
            db.iter(IterOptions { cf: *cf, prefix: Some(b"m".to_vec()), ..IterOptions::default() }).unwrap();
        assert_eq!(rows.map(Result::unwrap).count() as u64, rounds * u64::from(prefixes));
    }
    assert!(db.check_all().unwrap().is_clean());
    db.close().unwrap();
    let (counters, view) = (db.engine().stats().counters, db.engine().view());
    (
        (counters.flushed_bytes + counters.compaction_written_bytes) * 100 / view.tables.file_bytes(),
        view.tables.tables().count(),
    )
}

#[test]
fn appends_beside_progress_keys_are_written_once() {
    let all = [
        &[(0, &b"tip"[..])][..],
        &[(2, b"tip")],
        &[(0, b"a"), (2, b"z")],
        &[(1, b"tip")],
        &[(1, b"a"), (1, b"z")],
    ];
    for markers in all.into_iter().skip(sampled(4, 0)) {
        let (percent, _) = append(1, 1, markers, 16);
        assert!(percent <= 105, "{markers:?}: {percent} %");
    }
}

#[test]
fn appends_to_many_column_families_are_written_once() {
    for families in sampled(vec![5], vec![5, 50]) {
        let (percent, _) = append(families, 1, &[], 16);
        assert!(percent <= 105, "{families}: {percent} %");
    }
}

#[test]
fn the_small_tables_of_many_appends_are_joined() {
    let (percent, tables) = append(60, 1, &[], 50);
    assert!(percent <= 150 && tables <= 2200, "{percent} % written, {tables} tables");
}
