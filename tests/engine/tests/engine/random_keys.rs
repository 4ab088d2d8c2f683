//! Draws of random keys: their charge, and their errors beside a damaged table.

use std::sync::Arc;

use nokv_core::engine::ReadMode;
use nokv_core::formats::KeyRef;
use nokv_core::read::ReadBudget;
use nokv_core::vfs::{OpenMode, VfsFile};
use nokv_db::{CfId, Options, Result, Vfs};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

/// No compaction merges the tables of a test.
fn options() -> Options {
    Options {
        background_threads: false,
        level0_compaction_tables: 1000,
        num_level_zero_tables: 1000,
        level0_stop_tables: 2000,
        ..Options::new("db")
    }
}

/// Draws one of the keys that begin with `m`.
fn draw(db: &TestDb, budget: Option<&Arc<ReadBudget>>, seed: u64) -> Result<Option<Vec<u8>>> {
    let mode = budget.map_or(ReadMode::Latest, ReadMode::NonBlocking);
    db.engine().sample_key(mode, KeyRef::new(CfId::DEFAULT, b"m"), Some(b"n"), seed)
}

#[test]
fn a_draw_is_charged_a_row_for_every_eight_tables() {
    let rows_beside = |tables: usize| {
        let db = open_db(MemFs::new(), options()).unwrap();
        for _ in 0..tables {
            db.set(b"a", b"value").unwrap();
            db.flush().unwrap();
        }
        db.set(b"m", b"value").unwrap();
        assert_eq!(draw(&db, None, 0), Ok(Some(b"m".to_vec())));
        (0..100).find(|rows| draw(&db, Some(&Arc::new(ReadBudget::new(*rows, u64::MAX))), 0).is_ok()).unwrap()
    };
    assert_eq!(rows_beside(40), rows_beside(0) + 5);
}

#[test]
fn a_damaged_table_fails_only_the_draws_that_choose_it() {
    // The table reaches beyond the range, so weighing it needs its index.
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options()).unwrap();
    for n in 0..50 {
        db.set(format!("m{n}").as_bytes(), b"flushed").unwrap();
    }
    db.set(b"z", b"flushed").unwrap();
    db.flush().unwrap();
    db.close().unwrap();

    let [table] = &fs.list("db/tables").unwrap()[..] else { panic!("one table") };
    let file = fs.open(&format!("db/tables/{}", table.name), OpenMode::ReadWrite).unwrap();
    file.write_at(&vec![0; table.size as usize], 0).unwrap();

    let db = open_db(fs, options()).unwrap();
    for n in 50..100 {
        db.set(format!("m{n}").as_bytes(), b"recent").unwrap();
    }
    let (drawn, failed): (Vec<_>, Vec<_>) =
        (0..100).map(|seed| draw(&db, None, seed)).partition(Result::is_ok);
    assert!(drawn.iter().filter(|key| matches!(key, Ok(Some(_)))).count() > 25, "{drawn:?}");
    assert!(failed.len() > 25, "{failed:?}");
    assert!(failed.iter().all(|draw| draw.as_ref().is_err_and(|error| error.is_corrupt())), "{failed:?}");
}
