//! Snapshots fix a seq and a time for reads. They pin entries, not files: compaction keeps what a snapshot
//! sees.

use alloc::vec::Vec;

use nokv_formats::{CfId, Seq};

use crate::engine::{Engine, ReadMode, Versions};
use crate::error::Result;
use crate::index::MemIndex;
use crate::sync::Arc;
use crate::vfs::Vfs;

/// A consistent read point: a seq and a time. Released on drop.
pub struct Snapshot<V: Vfs, I: MemIndex> {
    engine: Arc<Engine<V, I>>,
    id: u64,
    seq: Seq,
    time_ms: u64,
}

impl<V: Vfs, I: MemIndex> Snapshot<V, I> {
    /// The highest visible seq.
    pub const fn seq(&self) -> Seq {
        self.seq
    }

    /// When it was made, in Unix milliseconds; expiry is judged at this time.
    pub const fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Whether it was taken from `engine`.
    pub(super) fn is_of(&self, engine: &Engine<V, I>) -> bool {
        core::ptr::eq(&*self.engine, engine)
    }
}

impl<V: Vfs, I: MemIndex> core::fmt::Debug for Snapshot<V, I> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Snapshot").field("seq", &self.seq).field("time_ms", &self.time_ms).finish()
    }
}

impl<V: Vfs, I: MemIndex> Drop for Snapshot<V, I> {
    fn drop(&mut self) {
        self.engine.snapshots.release(self.id);
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// A snapshot of what is published now.
    pub fn snapshot(self: &Arc<Self>) -> Snapshot<V, I> {
        let (id, seq, time_ms) = self.snapshots.acquire(&self.publisher);
        Snapshot { engine: self.clone(), id, seq, time_ms }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Seqs and times of the open snapshots, oldest first.
    pub fn open_snapshots(&self) -> Vec<(Seq, u64)> {
        self.snapshots.all()
    }

    /// Makes merges keep entries that expire at or after `unix_ms`, even once expired. The default,
    /// `u64::MAX`, keeps none. For hosts that read expired entries with [`Engine::get_with_expired`] and
    /// delete them themselves. Running merges are unaffected.
    pub fn keep_expired_from(&self, unix_ms: u64) {
        self.snapshots.keep_expired_from(unix_ms);
    }

    /// Entries that expire up to this time may have been dropped.
    pub fn expiry_cut_ms(&self) -> u64 {
        self.install.lock().manifest.state().expiry_cut
    }

    /// The stored versions of the keys of `cf` in `lower..upper` at a snapshot. Leaves the block cache alone.
    ///
    /// # Errors
    /// [`crate::Error::Closed`], corruption or an I/O error.
    pub fn versions(
        &self,
        snapshot: &Snapshot<V, I>,
        cf: CfId,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Versions<V, I>> {
        self.check_readable(ReadMode::At(snapshot))?;
        Versions::new(self.view(), snapshot, cf, lower, upper)
    }
}
