//! A short, single-threaded run of the engine, compared with a map: writes, WAL replay, flushes, a
//! compaction, a checkpoint and reopens. It needs less than 2 MiB of storage.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_core::engine::{Engine, EngineOptions, Environment};
use nokv_core::formats::{CfId, KeyRef, Version};
use nokv_core::heat::{NoHeat, NoSignals};
use nokv_core::table::CursorOptions;
use nokv_core::vfs::join;
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

const KEYS: usize = 100;
const CF: CfId = CfId::DEFAULT;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Works below `dir`. Calls `before_step` before each step that may create memtables.
pub(crate) fn run<V: Vfs, I: MemIndex>(
    vfs: &V,
    dir: &str,
    index: &I::Config,
    before_step: &dyn Fn(),
) -> Result<()> {
    let open = |name: &str, read_only: bool| {
        before_step();
        let mut options = EngineOptions::new(index.clone(), 1);
        options.read_only = read_only;
        options.memtable_bytes = 256 << 10;
        options.wal_segment_bytes = 256 << 10;
        options.value_log_segment_bytes = 64 << 10;
        let environment = Environment {
            clock: Arc::new(ManualClock::new(1_000_000)),
            heat: Arc::new(NoHeat),
            signals: Arc::new(NoSignals),
        };
        Engine::<V, I>::open(vfs.clone(), &join(dir, name), options, environment)
    };
    let mut model = Model::new();
    for round in 0..3 {
        let engine = open("db", false)?;
        compare(&engine, &model)?;
        for step in 0..6 {
            before_step();
            engine.write(&next_batch(round * 6 + step, &mut model)?)?;
            if step == 2 {
                engine.flush_all()?;
            }
            engine.run_all_work()?;
            compare(&engine, &model)?;
        }
        // After the first round, the next open has to replay the WAL.
        if round > 0 {
            before_step();
            engine.close()?;
        }
    }
    let engine = open("db", false)?;
    engine.compact_all(&|| false, &|| Err(Error::Busy("no other thread runs background work")))?;
    engine.checkpoint(&join(dir, "copy"))?;
    engine.close()?;
    drop(engine);
    for (name, read_only) in [("db", true), ("copy", false)] {
        let engine = open(name, read_only)?;
        compare(&engine, &model)?;
        engine.close()?;
    }
    Ok(())
}

fn key(number: usize) -> Vec<u8> {
    format!("key{:03}", number % KEYS).into_bytes()
}

/// One value for the value log, small values, and a run of deletes.
fn next_batch(step: usize, model: &mut Model) -> Result<WriteBatch> {
    let mut batch = WriteBatch::new();
    for i in 0..50 {
        let key = key(step * 37 + i);
        if i < 30 {
            let value = vec![(step + i) as u8; if i == 0 { 5000 } else { (i - 1) * 7 }];
            batch.put(CF, &key, &value)?;
            model.insert(key, value);
        } else {
            batch.delete(CF, &key)?;
            model.remove(&key);
        }
    }
    Ok(batch)
}

fn compare<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, model: &Model) -> Result<()> {
    for key in (0..KEYS).map(key) {
        let value = engine.get(KeyRef::new(CF, &key), Version::MAX)?.map(|hit| hit.value.to_vec());
        assert!(value.as_ref() == model.get(&key), "wrong value of {}", key.escape_ascii());
    }
    let mut scan = engine.scan(CF, b"", None, None, CursorOptions::SCAN)?;
    scan.seek_first()?;
    for key in model.keys() {
        assert_eq!(scan.key(), Some(KeyRef::new(CF, key)), "forward scan");
        scan.next()?;
    }
    assert!(!scan.valid(), "a forward scan returns a deleted key");
    scan.seek_last()?;
    for key in model.keys().rev() {
        assert_eq!(scan.key(), Some(KeyRef::new(CF, key)), "backward scan");
        scan.prev()?;
    }
    assert!(!scan.valid(), "a backward scan returns a deleted key");
    Ok(())
}
