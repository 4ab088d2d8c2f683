//! A merge of the keys of several sources, newest source first.
//!
//! For each key, it exposes the sources that hold it, newest first. It merges keys only; `resolve` decides
//! which entry is visible. `flat` has the algorithm. [`MergeCursor`] runs it on cursors, and a scan on the
//! runs of its view.

use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;

use nokv_formats::{KeyRef, Seq};

use crate::cursor::Cursor;
use crate::error::Result;
use crate::read::scan::ViewRun;

mod flat;
#[cfg(test)]
mod tests;

use flat::Slot;
pub(crate) use flat::{Direction, FlatMerge, Move, Sources};

/// The heap allocations of a merge, which a later one can reuse.
#[derive(Default)]
pub struct MergeBuffers {
    slots: Vec<Slot>,
    /// Runs kept for their allocations. All have been reset.
    runs: AssertUnwindSafe<Vec<ViewRun>>,
}

impl MergeBuffers {
    /// Bytes that it holds.
    pub const fn memory_bytes(&self) -> usize {
        let runs = self.runs.0.as_slice();
        let mut bytes =
            self.slots.capacity() * size_of::<Slot>() + self.runs.0.capacity() * size_of::<ViewRun>();
        let mut i = 0;
        while i < runs.len() {
            bytes += runs[i].memory_bytes();
            i += 1;
        }
        bytes
    }

    /// Gives `merge` its part of the memory, and returns the rest. The merge is invalid until the next seek.
    #[inline]
    pub(crate) fn lend_to<S>(self, merge: &mut FlatMerge<S>) -> Vec<ViewRun> {
        merge.replace_slots(self.slots);
        self.runs.0
    }

    /// The reverse of [`MergeBuffers::lend_to`].
    #[inline]
    pub(crate) fn take_from<S>(merge: &mut FlatMerge<S>, runs: Vec<ViewRun>) -> Self {
        Self { slots: merge.replace_slots(Vec::new()), runs: AssertUnwindSafe(runs) }
    }
}

impl core::fmt::Debug for MergeBuffers {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("MergeBuffers").field("memory_bytes", &self.memory_bytes()).finish()
    }
}

impl<C: Cursor> Sources for Vec<C> {
    #[inline]
    fn count(&self) -> usize {
        self.len()
    }

    #[inline(always)]
    fn key(&self, n: usize) -> Option<KeyRef<'_>> {
        let cursor = &self[n];
        cursor.valid().then(|| cursor.key())
    }

    #[inline(always)]
    fn go(&mut self, n: usize, direction: Direction, to: Move<'_>) -> Result<()> {
        to.apply(&mut self[n], direction)
    }

    fn seek_all(&mut self, direction: Direction, key: KeyRef<'_>) -> Result<()> {
        if crate::prefetch::WORKS && self.len() > 1 {
            self.iter_mut().for_each(|cursor| cursor.prepare_seek(key));
        }
        self.iter_mut().try_for_each(|cursor| Move::Key(key).apply(cursor, direction))
    }
}

/// Merges cursors of one kind.
pub struct MergeCursor<C>(FlatMerge<Vec<C>>);

impl<C: Cursor> MergeCursor<C> {
    /// Creates an unpositioned merge of `sources`, given newest first.
    pub fn new(sources: Vec<C>) -> Self {
        Self(FlatMerge::new(sources))
    }

    /// Reuses `buffers`. The cursor is invalid until the next seek.
    pub fn use_buffers(&mut self, buffers: MergeBuffers) {
        buffers.lend_to(&mut self.0);
    }

    /// Takes the buffers for reuse. The cursor is invalid until the next seek.
    pub fn take_buffers(&mut self) -> MergeBuffers {
        MergeBuffers::take_from(&mut self.0, Vec::new())
    }

    /// Whether the cursor is positioned.
    #[inline]
    pub fn valid(&self) -> bool {
        self.0.is_valid()
    }

    /// The current key. The cursor must be valid.
    #[inline(always)]
    pub fn key(&self) -> KeyRef<'_> {
        self.source(0).1.key()
    }

    /// How many sources hold the key.
    #[inline]
    pub fn width(&self) -> usize {
        self.0.width()
    }

    /// The i-th newest source that holds the key, and its number.
    #[inline]
    pub fn source(&self, i: usize) -> (usize, &C) {
        let n = self.0.holder(i);
        (n, &self.0.sources[n])
    }

    /// The i-th newest source that holds the key, to step over its entries.
    #[inline]
    pub fn source_mut(&mut self, i: usize) -> &mut C {
        let n = self.0.holder(i);
        &mut self.0.sources[n]
    }

    /// Seeks to the first key.
    pub fn seek_first(&mut self) -> Result<()> {
        self.0.seek_start(Direction::Forward)
    }

    /// Seeks to the last key.
    pub fn seek_last(&mut self) -> Result<()> {
        self.0.seek_start(Direction::Backward)
    }

    /// Seeks to the first key at or after `key`.
    pub fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.0.seek(Direction::Forward, key)
    }

    /// Seeks to the last key at or before `key`.
    pub fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.0.seek(Direction::Backward, key)
    }

    /// Moves to the next key. The cursor must be valid.
    #[inline]
    pub fn next_key(&mut self) -> Result<()> {
        self.0.step(Direction::Forward)
    }

    /// Moves to the previous key. The cursor must be valid.
    pub fn prev_key(&mut self) -> Result<()> {
        self.0.step(Direction::Backward)
    }

    /// Skips tombstones to the next key that may be visible at `seq`. The current key must be deleted and
    /// held by one source only. The search may stop at `limit`.
    pub fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.0.step_living(Direction::Forward, seq, limit)
    }

    /// As [`MergeCursor::next_living`], the other way.
    pub fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        self.0.step_living(Direction::Backward, seq, limit)
    }
}
