//! Former names of renamed public items, kept so that existing programs compile. Aliases of types are
//! re-exported from the modules that used to define them. Product code never imports this module.

use nokv_formats::walfs::Position;
use nokv_formats::{EntryRef, KeyRef, Seq};

use crate::arena::entries::EntryPosition;
use crate::compact::{Fate, Filter, LevelSet, Older};
use crate::engine::Engine;
use crate::read::merge::{MergeBuffers, MergeCursor};
use crate::read::scan::Scan;
use crate::wal::BatchLog;
use crate::write::publish::Publisher;
use crate::{Cursor, Error, MemIndex, Result, Vfs};

/// Former name of [`EntryPosition`].
#[deprecated(note = "renamed to `EntryPosition`")]
pub type EntryPlace = EntryPosition;

/// Former name of [`LevelSet`].
#[deprecated(note = "renamed to `LevelSet`")]
pub type Place = LevelSet;

/// Former name of [`MergeBuffers`].
#[deprecated(note = "renamed to `MergeBuffers`")]
pub type Room = MergeBuffers;

impl Filter<'_> {
    /// Former name of [`Filter::decide`].
    #[deprecated(note = "renamed to `decide`")]
    pub fn judge(
        &mut self,
        key: KeyRef<'_>,
        entry: &EntryRef<'_>,
        ranges: &[Seq],
        older: &mut impl Older,
    ) -> Fate {
        self.decide(key, entry, ranges, older)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Former name of [`Engine::transient_error`].
    #[deprecated(note = "renamed to `transient_error`")]
    pub fn hindrance(&self) -> Option<Error> {
        self.transient_error()
    }
}

impl<C: Cursor> MergeCursor<C> {
    /// Former name of [`MergeCursor::use_buffers`].
    #[deprecated(note = "renamed to `use_buffers`")]
    pub fn use_room(&mut self, room: MergeBuffers) {
        self.use_buffers(room);
    }

    /// Former name of [`MergeCursor::take_buffers`].
    #[deprecated(note = "renamed to `take_buffers`")]
    pub fn take_room(&mut self) -> MergeBuffers {
        self.take_buffers()
    }
}

impl<V: Vfs, I: MemIndex> Scan<V, I> {
    /// Former name of [`Scan::with_buffers`].
    #[deprecated(note = "renamed to `with_buffers`")]
    #[must_use]
    pub fn with_room(self, room: MergeBuffers) -> Self {
        self.with_buffers(room)
    }

    /// Former name of [`Scan::take_buffers`].
    #[deprecated(note = "renamed to `take_buffers`")]
    pub fn take_room(&mut self) -> MergeBuffers {
        self.take_buffers()
    }
}

impl<V: Vfs> BatchLog<V> {
    /// Former name of [`BatchLog::is_batch_boundary`].
    ///
    /// # Errors
    /// As [`BatchLog::is_batch_boundary`].
    #[deprecated(note = "renamed to `is_batch_boundary`")]
    pub fn is_place(&self, at: Position) -> Result<bool> {
        self.is_batch_boundary(at)
    }
}

impl Publisher {
    /// Former name of [`Publisher::has_capacity`].
    #[deprecated(note = "renamed to `has_capacity`")]
    pub fn has_room(&self, ticket: u64) -> bool {
        self.has_capacity(ticket)
    }
}
