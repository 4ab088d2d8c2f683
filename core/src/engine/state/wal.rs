//! The engine's WAL, and which of its segments must be kept.
//!
//! A read-only database has no open log. Its statistics come from the replay at open and from the files.
//! The retention rules, and the order in which a new floor becomes durable, are in `engine/wal/raft.rs`.

use alloc::vec::Vec;

use nokv_formats::walfs::parse_segment_file_name;

use crate::engine::state::Directory;
use crate::engine::state::retention::Retention;
use crate::engine::{LogStats, WAL_DIR, WalSegment};
use crate::error::{Error, Result};
use crate::manifest::{ManifestState, RaftPointer};
use crate::sync::{AtomicU32, Lazy, Ordering};
use crate::vfs::Vfs;
use crate::wal::batch_log::SEGMENT_EXT;
use crate::wal::survey::{SegmentFile, list_segments};
use crate::wal::{BatchLog, GroupSpan, Position, RecordCounts, Tally};

/// The log and its retention state.
pub(crate) struct Wal<V: Vfs> {
    batch_log: Lazy<BatchLog<V>>,
    wal_floor: AtomicU32,
    typed_from: AtomicU32,
    pub(crate) retention: Retention,
    /// Record counts from WAL replay. Used in read-only mode.
    replayed_tally: Tally,
    /// Where WAL replay ended. Used in read-only mode.
    replayed_end: Position,
}

impl<V: Vfs> Wal<V> {
    pub(crate) fn new(
        batch_log: Option<BatchLog<V>>,
        floor: u32,
        replayed_tally: Tally,
        replayed_end: Position,
    ) -> Self {
        let cell = Lazy::new();
        batch_log.into_iter().for_each(|log| _ = cell.fill(log));
        Self {
            batch_log: cell,
            wal_floor: AtomicU32::new(floor),
            typed_from: AtomicU32::new(0),
            retention: Retention::default(),
            replayed_tally,
            replayed_end,
        }
    }

    /// The open log; `None` when read-only, or while an open waits for space.
    #[inline]
    pub(crate) fn log(&self) -> Option<&BatchLog<V>> {
        self.batch_log.get()
    }

    /// Opens the log, unless it is open.
    pub(crate) fn open_with(&self, open: impl FnOnce() -> Result<BatchLog<V>>) -> Result<()> {
        self.batch_log.get_or_try(open).map(drop)
    }

    /// The floor that the manifest records.
    pub(crate) fn recorded_floor(&self) -> u32 {
        self.wal_floor.load(Ordering::Acquire)
    }

    /// Caches the WAL floor. The caller holds the install lock, and has written `floor` to the manifest.
    pub(crate) fn set_recorded_floor(&self, floor: u32) {
        self.wal_floor.store(floor, Ordering::Release);
    }

    /// Typed records before this segment were released; 0 if the host never released any.
    pub(crate) fn typed_from(&self) -> u32 {
        self.typed_from.load(Ordering::Acquire)
    }

    pub(crate) fn advance_typed_from(&self, segment: u32) {
        self.typed_from.fetch_max(segment, Ordering::AcqRel);
    }

    /// The first segment that the log must keep if its batches are needed from `flush_floor` on.
    pub(crate) fn log_floor(&self, state: &ManifestState, flush_floor: u32) -> u32 {
        self.log_floor_without(state, flush_floor, None)
    }

    /// Like [`Wal::log_floor`], but ignores the records of the group in `gone` before the given position.
    pub(crate) fn log_floor_without(
        &self,
        state: &ManifestState,
        flush_floor: u32,
        gone: Option<(u64, Position)>,
    ) -> u32 {
        let retained = self.log().and_then(|log| self.retention.floor(log));
        let mut floor = flush_floor.min(retained.unwrap_or(flush_floor));
        for pointer in state.raft.values().filter_map(RaftPointer::position) {
            floor = floor.min(pointer.segment);
        }
        // A group without a pointer position pins all its records.
        let first_of = |group: u64, span: &GroupSpan| {
            let has_pointer = state.raft.get(&group).and_then(RaftPointer::position).is_some();
            let is_gone = gone.is_some_and(|(id, before)| id == group && span.last < before);
            let first = gone.filter(|(id, _)| *id == group).map_or(span.first, |(_, at)| at.max(span.first));
            (!has_pointer && !is_gone).then_some(first)
        };
        let typed = self.log().and_then(|log| log.first_typed_segment(first_of));
        floor.min(typed.unwrap_or(floor)).max(state.wal_floor)
    }

    /// Checks that the pointer is at a durable batch boundary in the WAL.
    pub(crate) fn check_position(&self, state: &ManifestState, pointer: &RaftPointer) -> Result<()> {
        let Some(batch_log) = self.log() else { return Err(Error::Closed) };
        let Some(at) = pointer.position() else { return Ok(()) };
        let floor = Position::start_of(state.wal_floor);
        // An unchanged position was validated when it was set.
        let is_known = state.raft.get(&pointer.group).and_then(RaftPointer::position) == Some(at);
        if at < floor || at > batch_log.durable() || !(is_known || batch_log.is_batch_boundary(at)?) {
            let text = alloc::format!(
                "the pointer of group {}, {at}, is not a durable batch boundary in the log",
                pointer.group
            );
            return Err(Error::InvalidArgument(text));
        }
        Ok(())
    }

    /// The segments, oldest first.
    pub(crate) fn segments(&self, directory: &Directory<V>) -> Vec<WalSegment> {
        let Some(batch_log) = self.log() else { return self.replayed_segments(directory) };
        let tally = batch_log.tally_of_segments();
        let segment = |info: crate::wal::SegmentInfo| WalSegment {
            number: info.number,
            bytes: info.end,
            file_bytes: info.file_bytes,
            sealed: info.sealed,
            counts: tally.of_segment(info.number),
        };
        batch_log.segments().into_iter().map(segment).collect()
    }

    fn replayed_segments(&self, directory: &Directory<V>) -> Vec<WalSegment> {
        let tally = &self.replayed_tally;
        let end = &self.replayed_end;
        // Segments past the end are preallocated, or would be truncated.
        let files = list_segments(directory.fs(), &directory.path(WAL_DIR), SEGMENT_EXT).unwrap_or_default();
        let replayed =
            files.into_iter().filter(|f| (self.recorded_floor()..=end.segment).contains(&f.number));
        let segment = |file: SegmentFile| WalSegment {
            number: file.number,
            bytes: if file.number == end.segment { end.offset } else { file.file_bytes },
            file_bytes: file.file_bytes,
            sealed: file.number < end.segment,
            counts: tally.of_segment(file.number),
        };
        replayed.map(segment).collect()
    }

    pub(crate) fn record_counts(&self) -> RecordCounts {
        self.log().map_or_else(|| self.replayed_tally.total(), |log| log.tally_of_segments().total())
    }

    /// Record counts by segment and group, and the number of the active segment.
    pub(crate) fn tally(&self) -> (Tally, u32) {
        match self.log() {
            Some(batch_log) => (batch_log.tally(), batch_log.end().segment),
            None => (self.replayed_tally.clone(), self.replayed_end.segment),
        }
    }

    /// Returns the WAL's statistics. A read-only database reports `end_at_open` as the end.
    pub(crate) fn stats(&self, directory: &Directory<V>, end_at_open: Position) -> LogStats {
        if let Some(log) = self.log() {
            let segments = log.segments();
            let bytes = segments.iter().map(|s| s.end).sum();
            return LogStats { end: log.end(), segments: segments.len() as u64, bytes };
        }
        // Read-only: as the open found it, and what files are there now.
        let files = directory.fs().list(&directory.path(WAL_DIR)).unwrap_or_default();
        let segments = || files.iter().filter(|f| parse_segment_file_name(&f.name, SEGMENT_EXT).is_some());
        LogStats {
            end: end_at_open,
            segments: segments().count() as u64,
            bytes: segments().map(|f| f.size).sum(),
        }
    }
}
