//! Moves values of medium size to the value log during their flush, so that compactions do not rewrite them.
//!
//! Until then such a value is in the WAL and the memtable like a small one. Its writer thus makes no system
//! call for it, compresses nothing and syncs one file, and a value that is overwritten before the flush never
//! becomes garbage.

use alloc::collections::BTreeMap;

use nokv_formats::vlog::record_len;
use nokv_formats::{CfId, EntryRef, KeyRef, Kind, ValuePtr, Version};

use crate::compact::run::Relocate;
use crate::engine::Engine;
use crate::engine::background::backlog::PacedJob;
use crate::engine::gc::Uninstalled;
use crate::engine::writes::separate::Separator;
use crate::error::Result;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// A sweep should rewrite at most this many bytes of tables for each byte that it frees.
const SWEEP_PRICE_MAX: u64 = 4;

/// Whether the disk has enough space for a flush to move values to the value log. A failed flush cannot take
/// its values back. And if most data is in tables, values are cheaper there too, unless the disk can hold the
/// garbage that pays for a sweep.
fn has_space_to_separate<V: Vfs, I: MemIndex>(engine: &Engine<V, I>) -> bool {
    let table_bytes = engine.view().tables.file_bytes();
    !engine.health.is_out_of_space()
        && engine.measure_space().free_bytes / 2 >= engine.memtables_bytes()
        && (table_bytes <= engine.vlog.file_bytes()
            || table_bytes / SWEEP_PRICE_MAX <= engine.space.plan().garbage_bytes_max)
}

/// The values that one flush separates. Keep it until the flush's tables are in the view, or given up.
pub(in crate::engine) struct FlushValues<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    pub(in crate::engine) paced: &'e PacedJob<'e, V, I>,
    thresholds: BTreeMap<CfId, usize>,
    /// The appender and the guard against GC. Both are created for the first separated value.
    started: Option<(Separator<'e, V, I>, Uninstalled<'e, V, I>)>,
    /// The bytes that the rate limit has yet to count.
    unreported_bytes: u64,
}

impl<'e, V: Vfs, I: MemIndex> FlushValues<'e, V, I> {
    pub(in crate::engine) fn new(engine: &'e Engine<V, I>, paced: &'e PacedJob<'e, V, I>) -> Self {
        let mut thresholds = engine.family_options.flush_thresholds();
        if !thresholds.is_empty() && !has_space_to_separate(engine) {
            thresholds.clear();
        }
        Self { engine, paced, thresholds, started: None, unreported_bytes: 0 }
    }

    pub(in crate::engine) const fn has_appended(&self) -> bool {
        self.started.is_some()
    }
}

impl<V: Vfs, I: MemIndex> Relocate for FlushValues<'_, V, I> {
    fn relocate(&mut self, _: KeyRef<'_>, _: Version, _: &ValuePtr) -> Result<Option<ValuePtr>> {
        Ok(None)
    }

    fn separates_from(&self) -> usize {
        self.thresholds.values().copied().min().unwrap_or(usize::MAX)
    }

    fn separate(&mut self, key: KeyRef<'_>, entry: &EntryRef<'_>) -> Result<Option<ValuePtr>> {
        let is_large = self.thresholds.get(&key.cf).is_some_and(|bytes| entry.value.len() >= *bytes);
        if !is_large || entry.kind != Kind::Put || entry.meta != 0 {
            return Ok(None);
        }
        let engine = self.engine;
        let (separator, _) = self.started.get_or_insert_with(|| {
            (Separator::buffered(engine, engine.options.io_buffer_bytes), Uninstalled::new(engine))
        });
        let ptr = separator.append(key, entry.version, entry.value)?;
        let bytes = record_len(key.user_key.len(), ptr.stored_len());
        self.paced.wrote_values(bytes)?;
        self.unreported_bytes += bytes;
        if self.unreported_bytes >= engine.options.io_buffer_bytes as u64 {
            engine.signals.background_io(core::mem::take(&mut self.unreported_bytes));
        }
        Ok(Some(ptr))
    }

    fn write_out(&mut self) -> Result<()> {
        self.started.as_mut().map_or(Ok(()), |(separator, _)| separator.write_out())
    }
}

impl<V: Vfs, I: MemIndex> Drop for FlushValues<'_, V, I> {
    fn drop(&mut self) {
        let started = self.started.take();
        if !crate::sync::is_unwinding()
            && let Some((separator, _uninstalled)) = started
        {
            separator.finish();
        }
    }
}
