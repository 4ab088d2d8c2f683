//! The library takes no part of a Redis dump for the whole.

use std::sync::{Arc, Mutex};

use nokv_core::formats::redis::{FAMILY_SYSTEM, SYSTEM_LOAD};
use nokv_db::internal::State;
use nokv_db::{CfId, ErrorKind, IterOptions, Options, Result};
use nokv_testkit::open_db;
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

#[test]
fn every_call_on_the_data_fails_until_the_load_is_finished() -> Result<()> {
    let fs = MemFs::new();
    let db = open_db(fs.clone(), Options::new("db"))?;
    let system = db.create_cf(FAMILY_SYSTEM)?;
    db.set_cf(system, SYSTEM_LOAD, b"dump.rdb")?;
    db.set(b"first", b"1")?;
    db.close()?;

    for read_only in [true, false] {
        let db = open_db(fs.clone(), Options { read_only, ..Options::new("db") })?;
        assert_eq!(db.state()?, State::Loading("dump.rdb".to_owned()));
        let results = [
            db.get(b"first").map(drop),
            db.get(b"missing").map(drop),
            db.multi_get(CfId::DEFAULT, &[b"first"]).map(drop),
            db.iter(IterOptions::default()).map(drop),
            db.snapshot().map(drop),
            db.set(b"k", b"v"),
            db.transaction(|tx| tx.get(CfId::DEFAULT, b"first")).map(drop),
            db.checkpoint("copy").map(drop),
        ];
        for (index, result) in results.into_iter().enumerate() {
            let error = result.expect_err("a refusal");
            assert_eq!(error.kind(), ErrorKind::InvalidArgument, "call {index}: {error}");
            assert!(error.to_string().contains("only a part of dump.rdb"), "call {index}: {error}");
        }
        db.close()?;
    }

    // As a server ends the load.
    let db = open_db(fs.clone(), Options::new("db"))?;
    db.allow_partial();
    db.del_cf(system, SYSTEM_LOAD)?;
    db.close()?;
    let db = open_db(fs, Options::new("db"))?;
    assert_eq!((db.state()?, db.get(b"first")?.as_deref()), (State::Whole, Some(&b"1"[..])));
    Ok(())
}

#[test]
fn no_checkpoint_is_made_while_the_repair_of_redis_data_is_unfinished() -> Result<()> {
    let db = open_db(MemFs::new(), Options::new("db"))?;
    db.engine().require_redis_repair()?;
    assert_eq!(db.state()?, State::Repairing);
    assert!(db.checkpoint("copy").is_err_and(|error| error.to_string().contains("nokv repair --apply")));
    db.engine().forget_repair_losses()?;
    db.checkpoint("copy").map(drop)
}

#[test]
fn after_a_crash_at_any_call_of_an_import_only_the_same_dump_completes_its_part() -> Result<()> {
    let options = || Options { background_threads: false, ..Options::new("db") };
    let fs = MemFs::new();
    let db = open_db(fs.clone(), options())?;
    let images = Arc::new(Mutex::new(Vec::new()));
    let (disk, taken) = (fs.clone(), images.clone());
    fs.set_call_hook(Box::new(move |call, _, _| {
        let cuts = [CrashImage::None, CrashImage::AllButOne, CrashImage::Random]
            .map(|image| disk.crash_clone(call, CrashMode::Posix, image));
        taken.lock().unwrap().extend(cuts.into_iter().chain([disk.kill_clone()]));
    }));

    // The second attempt begins while the first one's part is stored.
    db.begin_import(b"dump")?;
    db.set(b"first", b"1")?;
    db.sync()?;
    db.begin_import(b"dump")?;
    db.set(b"second", b"2")?;
    db.end_import()?;
    fs.clear_call_hook();

    let mut parts = 0;
    for image in images.lock().unwrap().drain(..) {
        let db = open_db(image, options())?;
        db.allow_partial();
        if db.get(b"first")?.is_some() && db.get(b"second")?.is_none() {
            parts += 1;
            assert_eq!(db.state()?, State::Importing);
            assert!(db.begin_import(b"other").is_err_and(|error| error.to_string().contains("another dump")));
            db.begin_import(b"dump")?;
        }
    }
    assert!(parts > 0);
    Ok(())
}
