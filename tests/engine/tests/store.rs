//! `nokv_core::Store` against a model: power cuts, failed calls, full storage, damage, and its files under
//! the engine.
#![allow(missing_docs)]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use nokv_core::clock::ManualClock;
use nokv_core::engine::{EngineOptions, Environment, Member};
use nokv_core::formats::{CfId, KeyRef, Version};
use nokv_core::heat::{NoHeat, NoSignals};
use nokv_core::splitmix::mix;
use nokv_core::store::Batch;
use nokv_core::table::CursorOptions;
use nokv_core::vfs::{Capabilities, IoErrorKind, OpenMode};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, Result, Store, Vfs, VfsFile};
use nokv_db::{Db, MemTableEngine, Options};
use nokv_flash::Image;
use nokv_testkit::{Rng, TestEngine, open_engine};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs};

const RAM: usize = 16 << 10;
const STORAGE: u64 = 1 << 20;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
/// Keys with their new values; `None` deletes.
type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

fn open<V: Vfs>(fs: &V) -> Result<Store<V>> {
    Store::open(fs.clone(), "db", RAM, STORAGE)
}

fn key(number: u64) -> Vec<u8> {
    format!("key{number}").into_bytes()
}

fn random_change(rng: &mut Rng, keys: u64, value_bytes_max: u64) -> Change {
    let op = |rng: &mut Rng| {
        let value = vec![rng.next() as u8; rng.below(value_bytes_max + 1) as usize];
        (key(rng.below(keys)), (!rng.one_in(5)).then_some(value))
    };
    (0..=rng.below(3)).map(|_| op(rng)).collect()
}

fn write<V: Vfs>(store: &mut Store<V>, change: &Change) -> Result<()> {
    let mut batch = Batch::new();
    for (key, value) in change {
        match value {
            Some(value) => batch.set(key, value),
            None => batch.delete(key),
        };
    }
    store.batch(&batch)
}

fn apply(model: &mut Model, change: &Change) {
    for (key, value) in change {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
}

fn contents<V: Vfs>(store: &Store<V>) -> Result<Model> {
    store.scan(b"", None)?.collect()
}

/// A store with tables in the base and in runs, and records in the log.
fn filled(fs: &MemFs, rng: &mut Rng) -> Model {
    let (mut store, mut model) = (open(fs).unwrap(), Model::new());
    for _ in 0..500 {
        let change = random_change(rng, 600, 600);
        write(&mut store, &change).unwrap();
        apply(&mut model, &change);
    }
    model
}

fn engine_on(fs: &MemFs) -> Arc<TestEngine> {
    let clock = Arc::new(ManualClock::new(1));
    let environment = Environment { clock, heat: Arc::new(NoHeat), signals: Arc::new(NoSignals) };
    let options =
        EngineOptions { wal_segment_bytes: 256 << 10, ..EngineOptions::new(MemTableEngine::Skiplist, 1) };
    open_engine(fs.clone(), "db", options, environment).unwrap()
}

fn engine_write(engine: &TestEngine, batch: &WriteBatch) {
    let mut group = [Member { batch, disable_wal: false, outcome: None }];
    engine.log(&mut group);
    engine.apply(batch, &group[0].outcome.take().unwrap().unwrap());
}

/// The engine finds no damage and reads `model`, also after it has merged everything.
fn assert_engine_reads(fs: &MemFs, model: &Model) {
    let engine = engine_on(&fs.kill_clone());
    for _ in 0..2 {
        assert_eq!(engine.check(&mut |_| ()).unwrap().problems, []);
        let mut scan = engine.scan(CfId::DEFAULT, b"", None, None, CursorOptions::COMPACTION).unwrap();
        scan.seek_first().unwrap();
        for (key, value) in model {
            assert_eq!(scan.key().unwrap().user_key, key);
            let hit = engine.get(KeyRef::new(CfId::DEFAULT, key), Version::MAX).unwrap().unwrap();
            assert_eq!(&hit.value[..], value);
            scan.next().unwrap();
        }
        assert!(scan.key().is_none());
        engine.flush_all().unwrap();
        while !engine.compact_range_step(CfId::DEFAULT, None, None).unwrap() {}
    }
}

#[test]
fn random_operations_match_a_model() {
    for (seed, keys, value_bytes_max) in [(1, 20, 10), (2, 3000, 40), (3, 500, 1024)] {
        let (fs, mut rng, mut model) = (MemFs::new(), Rng::new(seed), Model::new());
        let mut store = open(&fs).unwrap();
        for _ in 0..2500 {
            let change = random_change(&mut rng, keys, value_bytes_max);
            write(&mut store, &change).unwrap();
            apply(&mut model, &change);
            let (a, b) = (key(rng.below(keys)), key(rng.below(keys)));
            assert_eq!(store.get(&a).unwrap().as_ref(), model.get(&a));
            match rng.below(100) {
                0 => {
                    drop(store);
                    store = open(&fs).unwrap();
                }
                1 => _ = store.maintain().unwrap(),
                2 => {
                    let found: Vec<_> = store.scan(&a, Some(&b)).unwrap().map(Result::unwrap).collect();
                    let expected = model.range(a..).take_while(|(key, _)| **key < b);
                    assert!(found.iter().map(|(key, value)| (key, value)).eq(expected));
                }
                _ => {}
            }
        }
        assert_eq!(contents(&store).unwrap(), model);
        assert_engine_reads(&fs, &model);
    }
}

#[test]
fn a_crash_at_any_call_loses_no_acknowledged_write() {
    let plain = Capabilities { maps: false, atomic_rename: false, directory_sync: false, hard_links: false };
    for (fs, seed) in [(MemFs::new(), 1), (MemFs::with_capabilities(plain), 2)] {
        let images = Arc::new(Mutex::new(Vec::new()));
        let (disk, taken) = (fs.clone(), images.clone());
        fs.set_call_hook(Box::new(move |call, _, _| {
            let image = match mix(call) % 4 {
                0 => disk.kill_clone(),
                1 => disk.crash_clone(call, CrashMode::Posix, CrashImage::None),
                _ => disk.crash_clone(call, CrashMode::Posix, CrashImage::Random),
            };
            taken.lock().unwrap().push(image);
        }));
        // The smallest storage has the smallest tables, so that few writes reach every kind of merge.
        let open = |fs: &MemFs| Store::open(fs.clone(), "db", RAM, 256 << 10).unwrap();
        let (mut store, mut rng, mut model) = (open(&fs), Rng::new(seed), Model::new());
        for _ in 0..130 {
            let (change, before) = (random_change(&mut rng, 150, 1000), model.clone());
            write(&mut store, &change).unwrap();
            apply(&mut model, &change);
            for (n, image) in images.lock().unwrap().drain(..).enumerate() {
                let mut found = contents(&open(&image)).unwrap();
                assert!(found == before || found == model);
                if n % 8 == 7 {
                    assert_engine_reads(&image, &found);
                }
                // The recovered store takes a write, which survives the next power cut.
                open(&image).set(b"after", b"crash").unwrap();
                found.insert(b"after".to_vec(), b"crash".to_vec());
                assert!(
                    contents(&open(&image.crash_clone(0, CrashMode::Posix, CrashImage::None))).unwrap()
                        == found
                );
            }
            assert!(
                contents(&open(&fs.crash_clone(0, CrashMode::Posix, CrashImage::None))).unwrap() == model
            );
        }
        fs.clear_call_hook();
        let state = engine_on(&fs.kill_clone()).manifest_state();
        assert!(state.levels[6].tables.len() > 1, "the base was never split");
    }
}

#[test]
fn a_failed_call_is_reported_and_loses_nothing() {
    let (start, mut rng) = (MemFs::new(), Rng::new(4));
    let model = filled(&start, &mut rng);
    let changes: Vec<_> = (0..60).map(|_| random_change(&mut rng, 600, 1000)).collect();
    for call in (0..).step_by(7) {
        let kind = if call % 2 == 0 { IoErrorKind::NoSpace } else { IoErrorKind::Other };
        let fs = FaultFs::new(start.kill_clone());
        let (mut store, mut model) = (open(&fs).unwrap(), model.clone());
        fs.fail_call(fs.calls() + call, false, kind);
        let mut unknown = None;
        for change in &changes {
            match write(&mut store, change) {
                Ok(()) => apply(&mut model, change),
                Err(error) if error.is_no_space() => {}
                Err(_) => {
                    assert!(matches!(store.set(b"a", b"b"), Err(Error::ReadOnly(_))));
                    apply(unknown.insert(model.clone()), change);
                    break;
                }
            }
        }
        if fs.failures() == 0 {
            assert!(call > 300);
            break;
        }
        assert!(contents(&store).unwrap() == model, "call {call}");
        let after = fs.inner().crash_clone(call, CrashMode::Posix, CrashImage::Random);
        let found = contents(&open(&after).unwrap()).unwrap();
        assert!(found == model || Some(found) == unknown, "call {call}");
    }
}

#[test]
fn running_out_of_space_at_any_call_leaves_nothing_half_done() {
    for call in 0.. {
        let disk = MemFs::new();
        drop(open(&disk).unwrap());
        // A manifest with a second name is replaced by the first write, and so is CURRENT.
        let entries = disk.list("db").unwrap();
        let manifest = entries.iter().find(|entry| entry.name.starts_with("MANIFEST")).unwrap();
        disk.link(&format!("db/{}", manifest.name), "db/shared").unwrap();
        let fs = FaultFs::new(disk.clone());
        let mut store = open(&fs).unwrap();
        fs.fail_call(fs.calls() + call, false, IoErrorKind::NoSpace);
        let first = store.set(b"first", b"1");
        if fs.failures() == 0 {
            assert!(call > 20);
            break;
        }
        if first.is_err_and(|error| error.is_no_space()) {
            for seed in 0..32 {
                let image = disk.crash_clone(seed, CrashMode::Posix, CrashImage::Random);
                assert_eq!(open(&image).unwrap().get(b"first").unwrap(), None, "call {call}");
            }
        }
        // The next write cleans up. The store must open after a kill at any of its calls.
        let killed = disk.clone();
        disk.set_call_hook(Box::new(move |_, _, _| drop(open(&killed.kill_clone()).unwrap())));
        assert!(matches!(store.set(b"second", b"2"), Ok(()) | Err(Error::ReadOnly(_))), "call {call}");
        disk.clear_call_hook();
    }
}

#[test]
fn deletes_cure_a_full_storage() {
    // The limit is that of the file system, or that of the store.
    for (capacity, storage, value_bytes) in
        [(256 << 10, 256 << 10, 40), (300 << 10, 1 << 20, 900), (u64::MAX, 128 << 10, 100)]
    {
        let fs = MemFs::new();
        fs.set_capacity(capacity);
        let open = || Store::open(fs.clone(), "db", RAM, storage).unwrap();
        let (mut store, mut model, mut rng) = (open(), Model::new(), Rng::new(5));
        for round in 0..4 {
            let before = model.len();
            let error = loop {
                let (key, value) = (key(rng.next()), vec![round; value_bytes]);
                match store.set(&key, &value) {
                    Ok(()) => model.insert(key, value),
                    Err(error) => break error,
                };
                assert!(fs.used() <= storage);
            };
            assert!(error.is_no_space(), "{error}");
            let added = (model.len() - before) * (value_bytes + 22);
            assert!(added as u64 > capacity.min(storage) / 10, "round {round}: {added} bytes");
            drop(store);
            store = open();
            assert!(contents(&store).unwrap() == model);
            let doomed: Vec<_> = model.keys().step_by(if round == 2 { 1 } else { 2 }).cloned().collect();
            for key in doomed {
                store.delete(&key).unwrap();
                model.remove(&key);
            }
        }
        assert_eq!(fs.refusals(), 0, "the reserve was too small");
    }
}

#[test]
fn damage_gives_an_error_or_the_right_answer() {
    let (start, mut rng) = (MemFs::new(), Rng::new(6));
    let model = filled(&start, &mut rng);
    // Damage in the last record of the log cannot be told from a torn write, so that record changes nothing.
    open(&start).unwrap().delete(b"absent").unwrap();
    let mut errors = 0;
    for dir in ["db", "db/wal", "db/tables"] {
        for entry in start.list(dir).unwrap().into_iter().filter(|entry| entry.size > 0) {
            for _ in 0..12 {
                let (fs, path) = (start.kill_clone(), format!("{dir}/{}", entry.name));
                // Half of the flips hit the end, where a table has its index.
                let span = if rng.one_in(2) { entry.size } else { entry.size.min(400) };
                let at = entry.size - 1 - rng.below(span);
                let byte = fs.contents(&path).unwrap()[at as usize] ^ 4;
                fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(&[byte], at).unwrap();
                let read = open(&fs).and_then(|store| {
                    for (key, value) in model.iter().step_by(5) {
                        assert_eq!(store.get(key)?.as_ref(), Some(value), "{path} at {at}");
                    }
                    contents(&store)
                });
                match read {
                    Ok(found) => assert!(found == model, "{path} at {at}"),
                    Err(error) if error.is_corrupt() => errors += 1,
                    Err(error) => panic!("{path} at {at}: {error}"),
                }
            }
        }
    }
    assert!(errors > 40, "{errors}");
}

#[test]
fn a_store_continues_after_plain_writes_of_the_engine_and_refuses_others() {
    for closes in [false, true] {
        let fs = MemFs::new();
        let mut model = filled(&fs, &mut Rng::new(7));
        let (engine, mut batch) = (engine_on(&fs), WriteBatch::new());
        batch.put(CfId::DEFAULT, b"from", b"engine").unwrap();
        engine_write(&engine, &batch);
        if closes {
            engine.close().unwrap();
        }
        drop(engine);
        let mut store = open(&fs).unwrap();
        store.set(b"then", b"store").unwrap();
        model.extend([(b"from".to_vec(), b"engine".to_vec()), (b"then".to_vec(), b"store".to_vec())]);
        assert!(contents(&store).unwrap() == model);
        drop(store);
        assert_engine_reads(&fs, &model);

        let engine = engine_on(&fs);
        batch.put_expiring(CfId::DEFAULT, b"short", b"lived", 1000).unwrap();
        engine_write(&engine, &batch);
        if closes {
            engine.flush_all().unwrap();
        }
        drop(engine);
        assert!(matches!(open(&fs), Err(Error::Unsupported { .. })));
    }
}

#[test]
fn after_maintain_a_write_only_appends_to_the_log() {
    let fs = MemFs::new();
    let mut store = open(&fs).unwrap();
    let mut worked = 0;
    for number in 0..2000 {
        worked += u32::from(store.maintain().unwrap());
        assert!(!store.maintain().unwrap());
        let before = fs.calls();
        store.set(&key(number), &[1; 50]).unwrap();
        assert_eq!(fs.calls() - before, 2, "one write and one sync");
    }
    assert!(worked > 10);
}

#[test]
fn limits_are_errors_that_change_nothing() {
    let fs = MemFs::new();
    for (ram, storage) in [(RAM - 1, STORAGE), (RAM, 100 << 10), (RAM, 4 << 20), (usize::MAX, 0)] {
        assert!(matches!(Store::open(fs.clone(), "db", ram, storage), Err(Error::InvalidArgument(_))));
    }
    let mut store = open(&fs).unwrap();
    assert!(matches!(open(&fs), Err(Error::Locked { .. })));
    assert_eq!(store.set(&[0; 129], b"").unwrap_err().kind(), nokv_db::ErrorKind::TooLarge);
    assert_eq!(
        store.batch(Batch::new().set(b"a", &[0; 1025])).unwrap_err().kind(),
        nokv_db::ErrorKind::TooLarge
    );
    let large: Change = (0..4).map(|n| (key(n), Some(vec![0; 1024]))).collect();
    assert!(matches!(write(&mut store, &large), Err(Error::BatchTooLarge { .. })));
    store.batch(&Batch::new()).unwrap();
    let edges = Model::from([(Vec::new(), Vec::new()), (vec![255; 128], vec![1; 1024])]);
    // Often enough to reach the tables.
    for (key, value) in edges.iter().cycle().take(100) {
        store.set(key, value).unwrap();
    }
    assert_eq!(contents(&store).unwrap(), edges);
    assert_engine_reads(&fs, &edges);
}

fn db_contents<V: Vfs>(db: &Db<V>, model: &Model) -> Model {
    model.keys().map(|key| (key.clone(), db.get(key).unwrap().unwrap().to_vec())).collect()
}

#[test]
fn db_reads_the_export_of_a_full_store_on_flash() {
    let (image, mut rng) = (Image::blank(STORAGE as usize, 4096, 4).unwrap(), Rng::new(1));
    let mut store = Store::open(image.vfs(), "db", 128 << 10, STORAGE).unwrap();
    while write(&mut store, &random_change(&mut rng, 10_000, 8000)).is_ok() {}
    let (model, bytes) = (contents(&store).unwrap(), image.to_bytes());
    let disk = MemFs::new();
    store.export(&disk, "new/db").unwrap();
    assert!(matches!(store.export(&disk, "new/db"), Err(Error::InvalidArgument(_))));

    let disk = disk.crash_clone(1, CrashMode::Posix, CrashImage::None);
    let db = Db::open_on(disk, Options::new("new/db")).unwrap();
    assert!(model.len() > 50 && db_contents(&db, &model) == model && image.to_bytes() == bytes);
}

#[test]
fn db_refuses_a_store_on_flash_without_changing_it() {
    for has_directory in [false, true] {
        let image = Image::blank(STORAGE as usize, 4096, 4).unwrap();
        open(&image.vfs()).unwrap().set(b"key", b"value").unwrap();
        if has_directory {
            image.vfs().create("db/mine").unwrap().sync().unwrap();
        }

        let bytes = image.to_bytes();
        for read_only in [false, true] {
            let options = Options { read_only, ..Options::new("db") };
            let error = Db::open_on(FaultFs::new(image.vfs()), options).err().unwrap();
            assert!(error.to_string().contains("Db needs Store::export"), "{error}");
        }
        image.vfs().sync_dir("").unwrap();
        assert!(image.to_bytes() == bytes);
    }
}

#[test]
fn a_checkpoint_refuses_the_empty_directory_of_a_store_on_flash() {
    let image = Image::blank(8 << 20, 4096, 4).unwrap();
    let mut store = Store::open(image.vfs(), "store", RAM, STORAGE).unwrap();
    store.set(b"key", b"value").unwrap();
    store.export(&image.vfs(), "db").unwrap();
    image.vfs().create_dir_all("store").unwrap();

    let error = Db::open_on(image.vfs(), Options::new("db")).unwrap().checkpoint("store").unwrap_err();
    assert!(error.to_string().contains("Db needs Store::export"), "{error}");
    assert!(image.vfs().list("store").unwrap().is_empty());
}

#[test]
fn db_and_store_take_turns_writing_on_flash() {
    let (image, mut rng, mut model) = (Image::blank(8 << 20, 4096, 4).unwrap(), Rng::new(1), Model::new());
    for (turn, changes) in [0, 300, 1].into_iter().enumerate() {
        let (dir, next_dir) = (format!("db{turn}"), format!("db{}", turn + 1));
        let mut store = Store::open(image.vfs(), &dir, RAM, STORAGE).unwrap();
        for _ in 0..changes {
            let change = random_change(&mut rng, 600, 600);
            write(&mut store, &change).unwrap();
            apply(&mut model, &change);
        }
        assert!(contents(&store).unwrap() == model && image.has_store(&dir));

        store.export(&image.vfs(), &next_dir).unwrap();
        let db = Db::open_on(image.vfs(), Options::new(&next_dir)).unwrap();
        assert!(db_contents(&db, &model) == model);
        db.set(key(changes), b"from Db").unwrap();
        model.insert(key(changes), b"from Db".to_vec());
        db.close().unwrap();
    }
}
