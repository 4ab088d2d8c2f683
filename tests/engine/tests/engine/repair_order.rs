//! Repair restores the order of tables, and `check` verifies it.

use std::sync::{Arc, Mutex};

use nokv_core::formats::manifest::Edit;
use nokv_core::manifest::Manifest;
use nokv_core::vfs::{Vfs, VfsFile};
use nokv_db::{CfId, Compression, IterOptions, Options, ReplacedRange, TableWriter, repair};
use nokv_harness::small_db::files;
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

fn open(fs: &MemFs) -> TestDb {
    let sizes = Options { mem_table_bytes: 64 << 10, wal_segment_bytes: 256 << 10, ..Options::new("db") };
    open_db(fs.clone(), Options { background_threads: false, ..sizes }).unwrap()
}

fn write(db: &TestDb, value: &[u8]) {
    (0..100).for_each(|n| db.set([n], value).unwrap());
    db.flush().unwrap();
}

fn killed_without_manifest(fs: &MemFs) -> MemFs {
    let fs = fs.kill_clone();
    files(&fs, "db")
        .iter()
        .filter(|path| path.contains("MANIFEST"))
        .for_each(|path| fs.unlink(path).unwrap());
    fs.sync_all();
    fs
}

fn run_repair(fs: &MemFs) -> nokv_db::Result<()> {
    repair::apply(fs, "db", &repair::plan(fs, "db")?)
}

fn assert_repairs_to(fs: &MemFs, value: Option<&[u8]>) {
    run_repair(fs).unwrap();
    assert_eq!(repair::plan(fs, "db").unwrap().steps, []);
    let db = open(fs);
    for _ in 0..2 {
        (0..100).for_each(|n| assert_eq!(db.get([n]).unwrap().as_deref(), value));
        assert_eq!(db.check_all().unwrap().problems, []);
        db.compact().unwrap();
    }
}

/// The inputs and the output of a compaction, without a manifest.
fn with_duplicates() -> MemFs {
    let fs = MemFs::new();
    let db = open(&fs);
    write(&db, b"old");
    write(&db, b"new");
    let _scan = db.iter(IterOptions::default()).unwrap();
    db.compact().unwrap();
    killed_without_manifest(&fs)
}

#[test]
fn a_merge_of_duplicate_tables_can_be_repeated_after_a_power_cut_at_any_call() {
    let (fs, images) = (with_duplicates(), Arc::new(Mutex::new(Vec::new())));
    let (disk, taken) = (fs.clone(), images.clone());
    fs.set_call_hook(Box::new(move |call, _, _| {
        taken
            .lock()
            .unwrap()
            .extend([disk.kill_clone(), disk.crash_clone(call, CrashMode::Posix, CrashImage::Random)]);
    }));
    run_repair(&fs).unwrap();
    fs.clear_call_hook();
    let images = images.lock().unwrap();
    assert!(images.len() > 20);
    images.iter().chain([&fs]).for_each(|image| assert_repairs_to(image, Some(b"new")));
}

#[test]
fn a_merge_without_space_fails_and_adds_no_file() {
    let fs = with_duplicates();
    let before = files(&fs, "db");
    fs.set_capacity(fs.used() + 100);
    assert!(run_repair(&fs).unwrap_err().is_no_space());
    assert_eq!(files(&fs, "db"), before);
}

#[test]
fn check_finds_a_newer_table_below_an_older_one_and_repair_cures_it() {
    let (put, delete): (Option<&[u8]>, _) = (Some(b"new"), None);
    for steps in [[Some(&b"old"[..]), put], [put, delete], [delete, put]] {
        let fs = MemFs::new();
        let db = open(&fs);
        let _keeps_deletes = db.snapshot().unwrap();
        for value in steps {
            match value {
                Some(value) => write(&db, value),
                None => db.del_range([0]..[100]).and_then(|()| db.flush()).unwrap(),
            }
        }
        let fs = fs.kill_clone();
        let mut manifest = Manifest::open(fs.clone(), "db", false).unwrap().manifest;
        let mut tables = Vec::from_iter(manifest.state().tables());
        tables.sort_by_key(|(_, _, meta)| meta.props.seq_max);
        let moves = tables.into_iter().zip(1..).flat_map(|((level, ingest, meta), to)| {
            [
                Edit::RemoveTable { id: meta.id, level, ingest },
                Edit::AddTable { level: to, ingest: false, meta: meta.clone() },
            ]
        });
        let moves = Vec::from_iter(moves);
        manifest.begin_writes().and_then(|()| manifest.append(&moves)).unwrap();
        assert_eq!(open(&fs.kill_clone()).check_all().unwrap().problems.len(), 1, "{steps:?}");
        assert_repairs_to(&fs, steps[1]);
    }
}

#[test]
fn repair_keeps_an_ingest_and_warns_if_its_table_has_no_seq() {
    let range = ReplacedRange { cf: CfId::DEFAULT, start: vec![0], end: vec![200] };
    for (replace, has_seq) in [(None, true), (Some(&range), true), (None, false), (Some(&range), false)] {
        let fs = MemFs::new();
        let (db, mut table) = (open(&fs), TableWriter::create_on(&fs, "load", Compression::None).unwrap());
        (0..100).for_each(|n| table.put(CfId::DEFAULT, [n], b"new").unwrap());
        table.finish().unwrap();
        write(&db, b"old");
        db.ingest(&["load"], replace).unwrap();
        let (fs, source) = (killed_without_manifest(&fs), fs.contents("load").unwrap());
        if !has_seq {
            // Version 0.4.0 copied the file unchanged.
            let is_copy = |path: &String| fs.contents(path).unwrap().starts_with(&source[..500]);
            let path = files(&fs, "db").into_iter().find(is_copy).unwrap();
            fs.unlink(&path)
                .and_then(|()| fs.create(&path))
                .and_then(|file| file.write_at(&source, 0))
                .unwrap();
        }
        let steps = repair::plan(&fs, "db").unwrap().steps;
        assert_eq!(steps.iter().any(|step| step.lost.contains("ingest it again")), !has_seq);
        assert_repairs_to(&fs, Some(b"new"));
    }
}

#[test]
fn repair_leaves_out_an_ingest_whose_seqs_went_to_logged_writes() {
    let fs = MemFs::new();
    write(&open(&fs), b"old");
    let (other, range) =
        (fs.kill_clone(), ReplacedRange { cf: CfId::DEFAULT, start: vec![0], end: vec![200] });
    let mut table = TableWriter::create_on(&other, "load", Compression::None).unwrap();
    (0..100).for_each(|n| table.put(CfId::DEFAULT, [n], b"never committed").unwrap());
    table.finish().unwrap();
    let (db, ingesting) = (open(&fs), open(&other));
    ingesting.ingest(&["load"], Some(&range)).unwrap();
    (0..2).for_each(|n| db.set([n], b"old").unwrap());
    let fs = killed_without_manifest(&fs);
    let orphans =
        Vec::from_iter(files(&other, "db/tables").into_iter().filter(|path| fs.size(path).is_err()));
    assert_eq!(orphans.len(), 2);
    for path in orphans {
        fs.create(&path).and_then(|file| file.write_at(&other.contents(&path).unwrap(), 0)).unwrap();
    }
    assert_repairs_to(&fs, Some(b"old"));
}

#[test]
fn repair_ignores_an_interrupted_flush_whose_writes_the_next_open_has_undone() {
    let (fs, images) = (MemFs::new(), Arc::new(Mutex::new(Vec::new())));
    let (db, disk, taken) = (open(&fs), fs.clone(), images.clone());
    (0..200).for_each(|n| db.set([n % 100], [1; 50]).unwrap());
    fs.set_call_hook(Box::new(move |_, _, _| {
        taken
            .lock()
            .unwrap()
            .extend((0..4).map(|seed| disk.crash_clone(seed, CrashMode::Posix, CrashImage::Random)));
    }));
    db.flush().unwrap();
    fs.clear_call_hook();
    let mut void_tables = 0;
    for image in images.lock().unwrap().iter() {
        let db = open(image);
        write(&db, b"new");
        void_tables += files(image, "db").iter().filter(|path| path.ends_with(".void")).count();
        assert_repairs_to(&killed_without_manifest(image), Some(b"new"));
    }
    assert!(void_tables > 0);
}

#[test]
fn repair_keeps_the_log_if_a_torn_edit_had_released_its_first_segment() {
    let fs = MemFs::new();
    let db = open_db(
        fs.clone(),
        Options { background_threads: false, wal_segment_bytes: 256 << 10, ..Options::new("db") },
    )
    .unwrap();
    write(&db, &[1; 3000]);
    (0..100).for_each(|n| db.set([n], b"new").unwrap());
    let fs = fs.kill_clone();
    assert!(fs.size("db/wal/000000001.wal").is_err());
    for path in files(&fs, "db").iter().filter(|path| path.contains("MANIFEST")) {
        let file = fs.open(path, nokv_core::vfs::OpenMode::ReadWrite).unwrap();
        file.set_len(file.size().unwrap() - 10).unwrap();
    }
    assert_repairs_to(&fs, Some(b"new"));
}
