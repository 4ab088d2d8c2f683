//! Sizes files and compactions so that each step of reclaiming space fits the disk, even when it is full.
//!
//! A file takes a small share of the volume, and a compaction a share of the free space. New data is refused while the
//! room for one such step is left. On a large disk with space to spare, the options apply unchanged.

use alloc::vec::Vec;

use crate::compact::{BusySet, Choice, Input, PickOptions, Reason};
use crate::engine::Engine;
use crate::index::MemIndex;
use crate::read::view::Tables;
use crate::vfs::Vfs;

/// A table or value-log segment takes at most this fraction of the stored and the free bytes.
const FILE_SHARE: u64 = 64;
const FILE_BYTES_MIN: u64 = 128 << 10;
/// Segments grow with the data from this size on, so that a sweep can take just the oldest part of the value log.
const SEGMENT_BYTES_MIN: u64 = 8 << 20;
const SEGMENT_SHARE: u64 = 32;
/// The room for a step is this fraction of the stored bytes, up to [`STEP_TABLES`] full tables or [`STEP_SEGMENTS`].
const STEP_SHARE: u64 = 8;
const STEP_TABLES: u64 = 8;
const STEP_SEGMENTS: u64 = 2;
/// A compaction reads up to this many times `base_bytes`.
const STEP_BASES: u64 = 4;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The size of all tables and value-log segments.
    pub(super) fn measure_stored_bytes(&self) -> u64 {
        self.view.load().tables.file_bytes() + self.vlog.file_bytes()
    }

    /// The free space that one compaction or collection needs.
    pub(super) fn step_bytes(&self) -> u64 {
        let for_tables = self.options.table_bytes.saturating_mul(STEP_TABLES);
        let for_values =
            self.segment_bytes_max().saturating_mul(STEP_SEGMENTS).min(self.last_value_log_bytes());
        (self.space.last_stored_bytes() / STEP_SHARE).min(for_tables.max(for_values))
    }

    /// About the size of the value log at the last measurement.
    pub(super) fn last_value_log_bytes(&self) -> u64 {
        self.space.last_stored_bytes().saturating_sub(self.view.load().tables.file_bytes())
    }

    fn file_bytes_max(&self) -> u64 {
        let volume = self.space.last_free_bytes().saturating_add(self.space.last_stored_bytes());
        (volume / FILE_SHARE).max(FILE_BYTES_MIN)
    }

    /// The size at which a compaction ends an output.
    pub(super) fn table_bytes(&self) -> u64 {
        self.options.table_bytes.min(self.file_bytes_max())
    }

    pub(super) fn pick_options(&self) -> PickOptions {
        let room = self.space.last_free_bytes().max(self.step_bytes());
        let (limit, pick) = ((room / STEP_BASES).max(2 * FILE_BYTES_MIN), self.options.pick);
        PickOptions {
            base_bytes: pick.base_bytes.min(limit),
            input_bytes: pick.input_bytes.min(limit),
            // An ingest set puts off a merge, which then is larger.
            use_ingest: pick.use_ingest && limit >= pick.base_bytes,
            ..pick
        }
    }

    /// The size of a value-log segment that steps must allow for.
    pub(super) fn segment_bytes_max(&self) -> u64 {
        self.options.value_log_segment_bytes.min(self.file_bytes_max())
    }

    /// The size at which a new segment is full.
    pub(super) fn segment_bytes(&self) -> u64 {
        let by_data = (self.space.last_stored_bytes() / SEGMENT_SHARE).max(SEGMENT_BYTES_MIN);
        // The stored bytes are measured only with the free space.
        let is_measured = self.space.last_free_bytes() != u64::MAX;
        if is_measured { self.segment_bytes_max().min(by_data) } else { self.segment_bytes_max() }
    }

    /// Whether a copy of the inputs would fit.
    pub(super) fn surely_fits(&self, tables: &Tables<V>, choice: &Choice) -> bool {
        let Choice::Merge { inputs, .. } = choice else { return true };
        let bytes = inputs
            .iter()
            .filter_map(|input| tables.find(input.id))
            .map(|source| source.table.meta().file_bytes);
        bytes.sum::<u64>() <= self.output_bytes_max()
    }

    /// Leaves space for the flushes that run beside a compaction.
    pub(super) fn output_bytes_max(&self) -> u64 {
        self.space.last_free_bytes() / 4 * 3
    }

    /// Whether a compaction must wait for the space that another step is about to release.
    pub(super) fn waits_for_room(&self, busy: &BusySet) -> bool {
        self.space.last_free_bytes() / 4 < self.step_bytes()
            && (busy.running() > 0 || self.retired.has_removable() || self.schedule.removing.is_set())
    }

    /// Whether a table of this size could not be rewritten on a full volume.
    pub(super) fn is_oversized(&self, bytes: u64) -> bool {
        bytes / 2 > self.file_bytes_max()
    }

    /// Turns the move of an oversized table into a merge, which splits it, if that fits the disk.
    pub(super) fn split_oversized(&self, tables: &Tables<V>, choice: Choice) -> Choice {
        if let Choice::Move { tables: moved, from, to } = &choice
            && let ([id], false) = (&moved[..], to.ingest)
            && let Some(bytes) = tables.find(*id).map(|source| source.table.meta().file_bytes)
            && self.is_oversized(bytes)
            && bytes < self.space.last_free_bytes() / 2
        {
            let inputs = Vec::from([Input { level: from.level, ingest: from.ingest, id: *id }]);
            return Choice::Merge { inputs, to: *to, reason: Reason::LevelZero };
        }
        choice
    }
}
