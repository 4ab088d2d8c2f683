//! The state of one value-log bucket: its head segment and its sealed segments.
//!
//! Used by [`super::ValueLog`] under the bucket's lock.
//!
//! *Marks* are offsets at which records of a segment start, about [`MARKS`] of them spread over its length.
//! They are kept for segments that this process wrote, so that a sample can start in the middle of one;
//! records have no index.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::sync::{Arc, AtomicU64, Ordering};
use crate::vfs::Vfs;
use crate::write_back::WriteBack;

/// About how many marks a segment gets.
const MARKS: u64 = 64;

pub(super) struct Bucket<V: Vfs> {
    pub(super) head: Option<Arc<Segment<V>>>,
    /// Number of values in the head.
    pub(super) entries: u32,
    /// Marks of the head, ascending.
    marks: Vec<u64>,
    /// Segments that are no longer heads, but have not been synced since their last append.
    pub(super) unsynced: Vec<Arc<Segment<V>>>,
    /// All segments but the head, with their lengths.
    pub(super) sealed: BTreeMap<u32, u64>,
    /// Marks of sealed segments.
    sealed_marks: BTreeMap<u32, Box<[u64]>>,
    pub(super) next_segment: u32,
    /// Whether the bucket has unsynced directory entries.
    pub(super) new_names: bool,
}

pub(super) struct Segment<V: Vfs> {
    pub(super) number: u32,
    pub(super) path: String,
    pub(super) file: V::File,
    pub(super) write_back: WriteBack,
    /// Where the next record goes.
    pub(super) end: AtomicU64,
    /// Number of completed appends. The segment is dirty if it differs from `synced`.
    pub(super) written: AtomicU64,
    pub(super) synced: AtomicU64,
}

impl<V: Vfs> Bucket<V> {
    pub(super) const fn new() -> Self {
        Self {
            head: None,
            entries: 0,
            marks: Vec::new(),
            unsynced: Vec::new(),
            sealed: BTreeMap::new(),
            sealed_marks: BTreeMap::new(),
            next_segment: 1,
            new_names: false,
        }
    }

    /// Counts a record appended at `offset` of the head, and adds a mark if one is due.
    pub(super) fn appended(&mut self, offset: u64, segment_bytes: u64) {
        self.entries = self.entries.saturating_add(1);
        let apart = (segment_bytes / MARKS).max(1);
        if self.marks.last().is_none_or(|last| offset - last >= apart)
            && (self.marks.len() as u64) < 2 * MARKS
        {
            self.marks.push(offset);
        }
    }

    /// The segments that may have unsynced records.
    pub(super) fn open_segments(&self) -> Vec<Arc<Segment<V>>> {
        self.head.iter().chain(&self.unsynced).cloned().collect()
    }

    /// Seals the head. In-flight appends still complete.
    pub(super) fn seal(&mut self) {
        if let Some(head) = self.head.take() {
            self.sealed.insert(head.number, head.end.load(Ordering::Relaxed));
            self.sealed_marks.insert(head.number, core::mem::take(&mut self.marks).into_boxed_slice());
            self.unsynced.push(head);
        }
        self.marks.clear();
        self.entries = 0;
    }

    /// Forgets a segment that is not the head. Returns it if it was open, for the caller to close outside the
    /// lock.
    pub(super) fn forget(&mut self, segment: u32) -> Option<Arc<Segment<V>>> {
        self.sealed.remove(&segment);
        self.sealed_marks.remove(&segment);
        self.take_unsynced(segment)
    }

    /// Removes a segment from the unsynced ones.
    pub(super) fn take_unsynced(&mut self, segment: u32) -> Option<Arc<Segment<V>>> {
        let at = self.unsynced.iter().position(|s| s.number == segment)?;
        Some(self.unsynced.remove(at))
    }

    /// Picks a mark of a sealed segment, round-robin by `turn`.
    pub(super) fn mark(&self, segment: u32, turn: u64) -> Option<u64> {
        let marks = self.sealed_marks.get(&segment).filter(|marks| !marks.is_empty())?;
        marks.get((turn % marks.len() as u64) as usize).copied()
    }
}
