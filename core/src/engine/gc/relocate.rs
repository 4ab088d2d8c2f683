//! Moves values out of victim segments during a merge, which is a step of GC or an ordinary compaction.
//!
//! A merge moves a bounded amount, from as few segments as possible. Each installed merge makes its victims
//! deader, so a sweep that a restart has interrupted is the first to be chosen again, without any stored
//! state.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use nokv_formats::vlog::record_len;
use nokv_formats::{KeyRef, ValuePtr, Version};

use super::verify::Verifier;
use super::{SegmentId, Uninstalled};
use crate::compact::Input;
use crate::compact::run::Relocate;
use crate::engine::Engine;
use crate::engine::background::backlog::PacedJob;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::pace::Priority;
use crate::vfs::Vfs;
use crate::vlog::BulkAppender;

/// A merge moves up to this many times the size of its tables, or [`MOVED_SEGMENTS`] if that is more.
const MOVED_PER_TABLE_BYTE: u64 = 16;
const MOVED_SEGMENTS: u64 = 2;

/// Moves the values of victim segments during one merge. Keep it until the merge's tables are in the view, or
/// given up.
pub(in crate::engine) struct Relocator<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    is_cancelled: &'e dyn Fn() -> bool,
    victims: BTreeSet<SegmentId>,
    is_gc_step: bool,
    table_bytes: u64,
    pub(super) moved_bytes: u64,
    /// Reusable read buffer.
    record: Vec<u8>,
    paced: PacedJob<'e, V, I>,
    appender: BulkAppender<'e, V>,
    /// The guard that keeps GC away from the moved values. It is created for the first one.
    uninstalled: Option<Uninstalled<'e, V, I>>,
}

impl<'e, V: Vfs, I: MemIndex> Relocator<'e, V, I> {
    /// Selects victims from `candidates` in their order, up to the limit on moved bytes. A step of GC takes
    /// at least one.
    pub(in crate::engine) fn new(
        engine: &'e Engine<V, I>,
        inputs: &[Input],
        candidates: &[SegmentId],
        is_gc_step: bool,
        is_cancelled: &'e dyn Fn() -> bool,
    ) -> Self {
        let view = engine.view();
        let mut table_bytes = 0u64;
        let mut live = BTreeMap::<SegmentId, u64>::new();
        if !candidates.is_empty() {
            for source in inputs.iter().filter_map(|input| view.tables.find(input.id)) {
                table_bytes += source.table.meta().file_bytes;
                for part in &source.table.meta().props.live {
                    *live.entry((part.bucket, part.segment)).or_default() += part.bytes;
                }
            }
        }

        // At most half of the free space that the output tables leave is used for copies.
        let mut room = (table_bytes.saturating_mul(MOVED_PER_TABLE_BYTE))
            .max(engine.space.plan().segment_bytes.saturating_mul(MOVED_SEGMENTS))
            .min(engine.space.last_free_bytes().saturating_sub(table_bytes) / 2);
        let mut victims = BTreeSet::new();
        let mut planned_bytes = 0;
        for (id, bytes) in candidates.iter().filter_map(|id| live.remove_entry(id)) {
            if bytes <= room || (is_gc_step && victims.is_empty()) {
                room = room.saturating_sub(bytes);
                planned_bytes += bytes;
                victims.insert(id);
            }
        }

        let appender = BulkAppender::new(&engine.vlog, engine.options.io_buffer_bytes);
        Self {
            engine,
            is_cancelled,
            victims,
            is_gc_step,
            table_bytes,
            moved_bytes: 0,
            record: Vec::new(),
            // The values of a GC step are already the debt of its sweep.
            paced: PacedJob::new(engine, Priority::Merge, if is_gc_step { 0 } else { planned_bytes }),
            appender,
            uninstalled: None,
        }
    }
}

impl<V: Vfs, I: MemIndex> Relocate for Relocator<'_, V, I> {
    fn relocate(&mut self, key: KeyRef<'_>, version: Version, ptr: &ValuePtr) -> Result<Option<ValuePtr>> {
        let engine = self.engine;
        let from = (ptr.bucket, ptr.segment);
        if !self.victims.contains(&from) {
            return Ok(None);
        }

        // Values can be large, so check for cancellation on each.
        if engine.health.is_stopping() || (self.is_cancelled)() {
            self.victims.clear();
            return if self.is_worth_finishing() {
                Ok(None)
            } else {
                Err(Error::Busy("the database is closing"))
            };
        }

        // A compaction stops helping when writers need it to end.
        if !self.is_gc_step
            && engine.view.load().tables.levels()[0].tables.len() >= engine.options.level0_slowdown_tables
        {
            self.victims.clear();
            return Ok(None);
        }

        let fails_again = || engine.vlog.read_stored(ptr, key, version, &mut Vec::new()).is_err();
        let value = match engine.vlog.read_stored(ptr, key, version, &mut self.record) {
            // The segment stays, with all pointers into it, and the health report names it.
            Err(error) if engine.vlog.is_damage(from, &error, fails_again) => {
                engine.counters.background_error();
                engine.note_value_error(ptr, &error);
                Verifier::new(engine).refuse_corrupt(from, &error);
                self.victims.remove(&from);
                return Ok(None);
            }
            read => read?,
        };

        self.uninstalled.get_or_insert_with(|| Uninstalled::new(engine));
        let bytes = value.bytes.len() as u64;
        let hot = ptr.bucket < engine.options.value_log_hot_buckets;
        engine.signals.collection_io(bytes);
        let moved = self
            .appender
            .append(key, version, value, hot)
            .inspect_err(|error| engine.note_value_log_error(error))?;
        self.paced.wrote_values(bytes)?;

        self.moved_bytes += bytes;
        engine.gc.counters.moved(bytes);
        engine.gc.note_moved(record_len(key.user_key.len(), ptr.stored_len()));
        engine.notify_rotations();
        Ok(Some(moved))
    }

    fn is_worth_finishing(&self) -> bool {
        self.moved_bytes > self.table_bytes
    }

    fn write_out(&mut self) -> Result<()> {
        self.appender.write_out().inspect_err(|error| self.engine.note_value_log_error(error))
    }
}
