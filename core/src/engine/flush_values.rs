//! Moves values of medium size to the value log during their flush, so that compactions do not rewrite them.
//!
//! Until then such a value is in the WAL and the memtable like a small one. Its writer thus makes no system call for it,
//! compresses nothing and syncs one file, and a value that is overwritten before the flush never becomes garbage.

use alloc::collections::BTreeMap;

use nokv_formats::vlog::record_len;
use nokv_formats::{CfId, EntryRef, KeyRef, Kind, ValuePtr, Version};

use super::separate::Separator;
use crate::compact::run::Relocate;
use crate::engine::{Engine, Separated};
use crate::error::Result;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// The values that one flush separates. Keep it until the flush's tables are in the view, or given up.
pub(super) struct FlushValues<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    thresholds: BTreeMap<CfId, usize>,
    /// Set from the first value on.
    started: Option<(Separator<'e, V, I>, Separated<'e, V, I>)>,
    /// The bytes that the rate limit has yet to count.
    unpaced_bytes: u64,
}

impl<'e, V: Vfs, I: MemIndex> FlushValues<'e, V, I> {
    /// Separates nothing on a disk that is nearly full, because a failed flush cannot take its values back.
    pub(super) fn new(engine: &'e Engine<V, I>) -> Self {
        let mut thresholds = engine.family_options.flush_thresholds();
        if engine.is_short_of_space()
            || engine.is_disk_small()
            || engine.space.last_free_bytes() / 2 < engine.reserve_bytes()
        {
            thresholds.clear();
        }
        Self { engine, thresholds, started: None, unpaced_bytes: 0 }
    }

    pub(super) const fn has_appended(&self) -> bool {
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
            let sealed = engine.vlog.segments().into_iter().filter(|segment| !segment.head);
            engine.gc.limit_automatic(Some(sealed.map(|segment| segment.id()).collect()));
            (Separator::new(engine), engine.register_in_flight())
        });
        let ptr = separator.append(key, entry.version, entry.value)?;
        self.unpaced_bytes += record_len(key.user_key.len(), ptr.stored_len());
        if self.unpaced_bytes >= engine.options.io_buffer_bytes as u64 {
            engine.signals.background_io(core::mem::take(&mut self.unpaced_bytes));
        }
        Ok(Some(ptr))
    }
}

impl<V: Vfs, I: MemIndex> Drop for FlushValues<'_, V, I> {
    fn drop(&mut self) {
        if let Some((separator, _in_flight)) = self.started.take().filter(|_| !crate::sync::is_unwinding()) {
            self.engine.gc.limit_automatic(None);
            separator.finish();
        }
    }
}
