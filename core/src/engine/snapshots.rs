//! Snapshots fix a seq and a time for reads. They pin entries, not files: compaction keeps what a snapshot sees.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::Seq;

use crate::engine::Engine;
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::sync::{Arc, Ordering};
use crate::vfs::Vfs;

/// The open snapshots.
#[derive(Default)]
pub(crate) struct SnapshotList {
    next: u64,
    open: BTreeMap<u64, Held>,
    /// Expiry cutoffs of running merges.
    cuts: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy)]
struct Held {
    seq: Seq,
    time_ms: u64,
}

impl SnapshotList {
    /// Seq and time of the oldest; the maximum of both if there is none.
    pub(crate) fn oldest(&self) -> (Seq, u64) {
        let seq = self.open.values().map(|h| h.seq).min().unwrap_or(Seq::MAX);
        (seq, self.open.values().map(|h| h.time_ms).min().unwrap_or(u64::MAX))
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }
}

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

    /// Was it taken from `engine`?
    #[doc(hidden)]
    pub fn is_of(&self, engine: &Arc<Engine<V, I>>) -> bool {
        Arc::ptr_eq(&self.engine, engine)
    }
}

impl<V: Vfs, I: MemIndex> Drop for Snapshot<V, I> {
    fn drop(&mut self) {
        self.engine.snapshots.lock().open.remove(&self.id);
    }
}

/// The snapshots and expiry cutoff that a merge must respect. Held until its outputs are installed.
pub(crate) struct Horizon<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    id: u64,
    /// Snapshot seqs in ascending order, ending with the published seq.
    pub(crate) seqs: Vec<Seq>,
    /// Entries that expired by this time are invisible to every read that starts while the horizon is held.
    /// Afterwards the clock may go back; a snapshot taken then sees what the merge left, and later merges preserve
    /// that.
    pub(crate) cut_ms: u64,
}

impl<V: Vfs, I: MemIndex> Drop for Horizon<'_, V, I> {
    fn drop(&mut self) {
        let mut list = self.engine.snapshots.lock();
        list.cuts.remove(&self.id);
        let highest = list.cuts.values().copied().max().unwrap_or(0);
        self.engine.expiry_cut.store(highest, Ordering::Release);
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// A snapshot of what is published now.
    pub fn snapshot(self: &Arc<Self>) -> Snapshot<V, I> {
        let mut list = self.snapshots.lock();
        // Under the lock: a horizon taken later sees this snapshot, one taken earlier is below its seq.
        let seq = self.publisher.published();
        let time_ms = self.now_ms();
        let id = list.next;
        list.next += 1;
        list.open.insert(id, Held { seq, time_ms });
        Snapshot { engine: self.clone(), id, seq, time_ms }
    }

    /// Seqs and times of the open snapshots, oldest first.
    pub fn open_snapshots(&self) -> Vec<(Seq, u64)> {
        self.snapshots.lock().open.values().map(|h| (h.seq, h.time_ms)).collect()
    }

    /// Makes merges keep entries that expire at or after `unix_ms`, even once expired. The default, `u64::MAX`,
    /// keeps none. For hosts that read expired entries with [`Engine::get_with_expired`] and delete them
    /// themselves. Running merges are unaffected.
    pub fn keep_expired_from(&self, unix_ms: u64) {
        self.expired_kept_from.store(unix_ms, Ordering::Release);
    }

    /// The expiry cutoff for a merge, given the time of the oldest snapshot.
    pub(crate) fn cut_ms(&self, oldest_ms: u64) -> u64 {
        let kept_from = self.expired_kept_from.load(Ordering::Acquire);
        // `u64::MAX - 1` is as good as no bound.
        self.now_ms().min(oldest_ms).min(kept_from.saturating_sub(1))
    }

    pub(crate) fn horizon(&self) -> Horizon<'_, V, I> {
        let mut list = self.snapshots.lock();
        let mut seqs: Vec<Seq> = list.open.values().map(|h| h.seq).collect();
        if planted::is(Bug::SnapshotsForgotten) {
            seqs.clear();
        }
        seqs.push(self.publisher.published());
        seqs.sort_unstable();
        seqs.dedup();
        let oldest = list.open.values().map(|h| h.time_ms).min().unwrap_or(u64::MAX);
        let cut_ms = self.cut_ms(oldest);
        // Under the lock: no snapshot that is made from now on has an earlier time.
        self.expiry_cut.fetch_max(cut_ms, Ordering::AcqRel);
        let id = list.next;
        list.next += 1;
        list.cuts.insert(id, cut_ms);
        drop(list);
        Horizon { engine: self, id, seqs, cut_ms }
    }
}
