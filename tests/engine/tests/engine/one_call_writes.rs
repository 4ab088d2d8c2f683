//! `Engine::write`, for hosts without a commit queue.

use nokv_core::formats::{KeyRef, Version};
use nokv_db::{CfId, Error, MemTableEngine, WriteBatch};
use nokv_harness::crash::drive::{environment, tiny};
use nokv_testkit::{TestEngine, open_engine};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

fn open(fs: &MemFs) -> std::sync::Arc<TestEngine> {
    open_engine(fs.clone(), "db", tiny(MemTableEngine::default()), environment()).unwrap()
}

fn put(key: u32, value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, key.to_be_bytes(), value).unwrap();
    batch
}

fn get(engine: &TestEngine, key: u32) -> Option<Vec<u8>> {
    engine
        .get(KeyRef::new(CfId::DEFAULT, &key.to_be_bytes()), Version::MAX)
        .unwrap()
        .map(|hit| hit.value.to_vec())
}

#[test]
fn a_write_survives_a_power_failure_and_an_unsynced_one_a_kill() {
    let fs = MemFs::new();
    let engine = open(&fs);
    let seq = engine.write(&put(1, &[1; 9000])).unwrap();
    assert_eq!(engine.write(&WriteBatch::new()), Ok(seq));
    assert_eq!(engine.write_unsynced(&put(2, b"two")).unwrap().0, seq.0 + 1);

    let cut = open(&fs.crash_clone(1, CrashMode::Posix, CrashImage::None));
    assert_eq!((get(&cut, 1), get(&cut, 2)), (Some(vec![1; 9000]), None));
    assert_eq!(get(&open(&fs.kill_clone()), 2), Some(b"two".to_vec()));
}

#[test]
fn writes_alone_keep_level_0_and_the_garbage_bounded() {
    let fs = MemFs::new();
    let engine = open(&fs);
    for n in 0..6000 {
        engine.write_unsynced(&put(n % 50, &vec![7; if n % 2 == 0 { 100 } else { 5000 }])).unwrap();
        assert!(engine.view().tables.levels()[0].tables.len() <= engine.options().level0_stop_tables);
        assert!(fs.used() < 4 << 20, "write {n}: {}", fs.used());
    }
}

#[test]
fn a_write_that_needs_the_step_of_another_thread_is_busy_and_stores_nothing() {
    let engine = open(&MemFs::new());
    engine.write(&put(0, b"first")).unwrap();
    engine.rotate_memtable().unwrap();
    let flush = engine.next_work(true).unwrap();

    let (key, error) = (1..).find_map(|key| Some((key, engine.write(&put(key, &[7; 200])).err()?))).unwrap();
    assert!(matches!(error, Error::Busy(_)), "{error}");
    assert_eq!(get(&engine, key), None);
    engine.run_work(flush).unwrap();
    engine.write(&put(key, b"now")).unwrap();
}

#[test]
fn each_of_four_threads_reads_its_own_writes() {
    let engine = open(&MemFs::new());
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let engine = &engine;
            scope.spawn(move || {
                for n in 0..1000u32 {
                    let value = n.to_le_bytes().repeat(1 + n as usize % 400);
                    while let Err(error) = engine.write_unsynced(&put(thread, &value)) {
                        assert!(matches!(error, Error::Busy(_)), "{error}");
                        std::thread::yield_now();
                    }
                    assert_eq!(get(engine, thread), Some(value));
                }
            });
        }
    });
    assert_eq!(engine.published().0, 4000);
}
