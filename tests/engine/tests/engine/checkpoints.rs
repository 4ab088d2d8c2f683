//! A checkpoint that must copy its files, as to another mount, harms no writer.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::vfs::IoErrorKind;
use nokv_db::Options;
use nokv_harness::small_db::files;
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

fn value(round: u64, key: u8) -> Vec<u8> {
    Rng::new(round << 8 | u64::from(key)).bytes(if key < 100 { 3000 } else { 30_000 })
}

fn rewrite(db: &TestDb, round: u64) {
    (0..200).for_each(|key| db.set([key], value(round, key)).unwrap());
    db.compact().and_then(|()| db.run_background_work()).unwrap();
}

fn without_links() -> (FaultFs<MemFs>, TestDb) {
    let fs = FaultFs::new(MemFs::new());
    fs.add_rule(Rule::new(Op::Link, IoErrorKind::Unsupported).sticky());
    let db = open_db(fs.clone(), Options { background_threads: false, ..Options::new("db") }).unwrap();
    rewrite(&db, 0);
    (fs, db)
}

#[test]
fn a_checkpoint_is_whole_although_all_files_are_replaced_while_it_copies() {
    let (fs, db) = without_links();
    let (writer, has_written) = (db.clone(), AtomicBool::new(false));
    fs.observe(move |op, _| {
        if op == Op::Link && !has_written.swap(true, Ordering::SeqCst) {
            std::thread::scope(|scope| _ = scope.spawn(|| rewrite(&writer, 1)));
        }
    });
    db.checkpoint("copy").unwrap();
    fs.observe(|_, _| {});
    for (db, round) in [(open_db(fs, Options::new("copy")).unwrap(), 0), (db, 1)] {
        assert!((0..200).all(|key| db.get([key]).unwrap().unwrap() == value(round, key)));
    }
}

#[test]
fn a_checkpoint_that_fails_at_any_write_leaves_no_file_and_can_be_repeated() {
    let (fs, db) = without_links();
    for skipped in 0.. {
        fs.add_rule(Rule::new(Op::Write, IoErrorKind::NoSpace).path("copy").skip(skipped));
        let Err(error) = db.checkpoint("copy") else { return assert!(skipped > 10) };
        assert!(error.is_no_space() && files(&fs, "copy").is_empty(), "{error}");
    }
}

#[test]
fn a_checkpoint_that_would_take_the_reserve_is_refused() {
    let (fs, db) = without_links();
    fs.inner().set_capacity(fs.inner().used() + (4 << 20));
    assert!(db.checkpoint("copy").unwrap_err().is_no_space());
    assert_eq!((fs.inner().refusals(), files(&fs, "copy")), (0, vec![]));
}

#[test]
fn a_pin_is_revoked_when_its_obsolete_files_exceed_the_free_space() {
    let (fs, db) = without_links();
    let pinned = db.engine().pin_files().unwrap();
    rewrite(&db, 1);
    for (free_mib, is_kept) in [(8, true), (2, false)] {
        fs.inner().set_capacity(fs.inner().used() + (free_mib << 20));
        db.engine().look_when_idle();
        db.run_background_work().unwrap();
        assert!(
            pinned
                .files
                .iter()
                .all(|file| files(&fs, "db").contains(&format!("db/{}", file.path)) == is_kept)
        );
    }
}
