//! The registry of open snapshots and running merges, which agree on what a merge may drop.
//!
//! 1. Both register under one lock, so a merge either knows a snapshot or works below its seq.
//! 2. Read time never falls below the expiry cutoff of a running merge, even if the clock goes back.
//! 3. Read time stays below the deadline of an accepted commit until that commit is published. So a read sees
//!    the commit's writes, or nothing as expired that the commit relies on.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::Seq;

use crate::clock::Clock;
use crate::planted::{self, Bug};
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::write::publish::Publisher;

/// Pins a state and takes a time at which it was the published one. Otherwise a stall between the two steps
/// would show an entry as expired although it was renewed, or as live beside its successor.
#[inline]
pub(crate) fn pin_with_time<T>(
    publisher: &Publisher,
    pin: impl Fn() -> (T, Seq),
    time_ms: impl Fn() -> u64,
) -> (T, Seq, u64) {
    let mut before_ms = None;
    loop {
        let (pinned, seq) = pin();
        let after_ms = time_ms();
        if publisher.published() == seq || before_ms == Some(after_ms) {
            return (pinned, seq, after_ms);
        }
        before_ms = Some(after_ms);
    }
}

/// Open snapshots, and the expiry cutoffs of running merges.
pub(crate) struct Snapshots {
    clock: Arc<dyn Clock>,
    list: Arc<Mutex<SnapshotList>>,
    /// The highest expiry cutoff among running merges; 0 if none runs.
    expiry_cut: AtomicU64,
    /// Merges keep entries that expire at or after this time.
    expired_kept_from: AtomicU64,
    /// At most the earliest deadline of the unpublished commits. Reads before this time need no lock.
    deadline_min: AtomicU64,
}

#[derive(Default)]
struct SnapshotList {
    next: u64,
    open: BTreeMap<u64, ReadPoint>,
    /// Expiry cutoffs of running merges.
    cuts: BTreeMap<u64, u64>,
    /// For each commit with a deadline: one of its seqs, and the time that it must precede.
    deadlines: BTreeMap<u64, (Seq, u64)>,
}

impl SnapshotList {
    /// The earliest deadline of the commits above `published`; `u64::MAX` if there is none.
    #[inline]
    fn deadline_above(&self, published: Seq) -> u64 {
        let unpublished = self.deadlines.values().filter(|(seq, _)| *seq > published);
        unpublished.map(|(_, before_ms)| *before_ms).min().unwrap_or(u64::MAX)
    }
}

#[derive(Clone, Copy)]
struct ReadPoint {
    seq: Seq,
    time_ms: u64,
}

impl Snapshots {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            list: Arc::default(),
            expiry_cut: AtomicU64::new(0),
            expired_kept_from: AtomicU64::new(u64::MAX),
            deadline_min: AtomicU64::new(u64::MAX),
        }
    }

    /// The current time in Unix milliseconds, by invariant 2.
    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.unix_ms().max(self.expiry_cut.load(Ordering::Acquire))
    }

    /// The time at which a read of the published state evaluates expiry.
    #[inline]
    pub(crate) fn read_time_ms(&self, publisher: &Publisher) -> u64 {
        // ORDER: the clock first. A commit that registers later finds its deadline passed, if this read does.
        let now_ms = self.now_ms();
        if now_ms < self.deadline_min.load(Ordering::SeqCst) { now_ms } else { self.held_time_ms(publisher) }
    }

    #[cold]
    fn held_time_ms(&self, publisher: &Publisher) -> u64 {
        let list = self.list.lock();
        let point = self.read_point(&list, publisher);
        self.deadline_min.store(list.deadline_above(point.seq), Ordering::SeqCst);
        point.time_ms
    }

    /// The published seq, and the time that goes with it.
    #[inline]
    fn read_point(&self, list: &SnapshotList, publisher: &Publisher) -> ReadPoint {
        let ((), seq, now_ms) = pin_with_time(publisher, || ((), publisher.published()), || self.now_ms());
        // A registered deadline is above 0, since it was in the future.
        ReadPoint { seq, time_ms: now_ms.min(list.deadline_above(seq) - 1) }
    }

    /// Keeps read time below `before_ms`, until `seq` is published or the result is dropped. Returns `None`
    /// if that time has come.
    pub(crate) fn hold_time(&self, seq: Seq, before_ms: u64) -> Option<TimeHold> {
        let mut list = self.list.lock();
        // ORDER: before the clock is read. A read that misses this store has read the clock earlier.
        self.deadline_min.fetch_min(before_ms, Ordering::SeqCst);
        if self.now_ms() >= before_ms {
            return None;
        }

        let id = list.next;
        list.next += 1;
        list.deadlines.insert(id, (seq, before_ms));
        Some(TimeHold { list: self.list.clone(), id })
    }

    /// Registers a snapshot at the published seq. Returns its id, seq and time.
    #[inline]
    pub(crate) fn acquire(&self, publisher: &Publisher) -> (u64, Seq, u64) {
        let mut list = self.list.lock();
        // Under the lock: a horizon taken later sees this snapshot, one taken earlier is below its seq.
        let ReadPoint { seq, time_ms } = self.read_point(&list, publisher);
        debug_assert!(
            list.cuts.values().all(|cut_ms| *cut_ms <= time_ms),
            "a merge may drop what this snapshot sees"
        );
        let id = list.next;
        list.next += 1;
        list.open.insert(id, ReadPoint { seq, time_ms });
        (id, seq, time_ms)
    }

    #[inline]
    pub(crate) fn release(&self, id: u64) {
        self.list.lock().open.remove(&id);
    }

    /// Like [`Snapshots::acquire`], for an owner that reads nothing.
    pub(crate) fn hold(&self, publisher: &Publisher) -> Hold {
        let (id, seq, _) = self.acquire(publisher);
        Hold { list: self.list.clone(), id, seq }
    }

    /// Seqs and times of the open snapshots, oldest first.
    pub(crate) fn all(&self) -> Vec<(Seq, u64)> {
        self.list.lock().open.values().map(|h| (h.seq, h.time_ms)).collect()
    }

    /// Seq and time of the oldest; the maximum of both if there is none.
    pub(crate) fn oldest(&self) -> (Seq, u64) {
        let list = self.list.lock();
        let seq = list.open.values().map(|h| h.seq).min().unwrap_or(Seq::MAX);
        (seq, list.open.values().map(|h| h.time_ms).min().unwrap_or(u64::MAX))
    }

    /// A value above the ids of all merges so far.
    pub(crate) fn mark(&self) -> u64 {
        self.list.lock().next
    }

    pub(crate) fn has_merge_before(&self, mark: u64) -> bool {
        self.list.lock().cuts.range(..mark).next().is_some()
    }

    pub(crate) fn count(&self) -> usize {
        self.list.lock().open.len()
    }

    pub(crate) fn keep_expired_from(&self, unix_ms: u64) {
        self.expired_kept_from.store(unix_ms, Ordering::Release);
    }

    /// The expiry cutoff for a merge, given the earliest time of a read.
    pub(crate) fn cut_ms(&self, earliest_ms: u64) -> u64 {
        let kept_from = self.expired_kept_from.load(Ordering::Acquire);
        // `u64::MAX - 1` is as good as no bound.
        earliest_ms.min(kept_from.saturating_sub(1))
    }

    /// Registers a merge, and returns the snapshots and the expiry cutoff that it must respect.
    pub(crate) fn horizon(&self, publisher: &Publisher) -> Horizon<'_> {
        let mut list = self.list.lock();
        let mut seqs: Vec<Seq> = list.open.values().map(|h| h.seq).collect();
        if planted::is(Bug::SnapshotsForgotten) {
            seqs.clear();
        }
        debug_assert!(seqs.is_sorted(), "snapshots must register in the order of their seqs");
        let newest = self.read_point(&list, publisher);
        seqs.push(newest.seq);
        seqs.sort_unstable();
        seqs.dedup();
        let oldest = list.open.values().map(|h| h.time_ms).min().unwrap_or(u64::MAX);
        let cut_ms = self.cut_ms(oldest.min(newest.time_ms));
        // Under the lock: no snapshot that is made from now on has an earlier time.
        self.expiry_cut.fetch_max(cut_ms, Ordering::AcqRel);
        let id = list.next;
        list.next += 1;
        list.cuts.insert(id, cut_ms);
        drop(list);
        Horizon { snapshots: self, id, seqs, cut_ms }
    }
}

/// A snapshot pin, which makes merges keep what is visible at `seq`.
pub(crate) struct Hold {
    list: Arc<Mutex<SnapshotList>>,
    id: u64,
    pub(crate) seq: Seq,
}

impl core::fmt::Debug for Hold {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Hold").field(&self.seq).finish()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.list.lock().open.remove(&self.id);
    }
}

/// The registration of a commit's deadline: see [`Snapshots::hold_time`].
pub(crate) struct TimeHold {
    list: Arc<Mutex<SnapshotList>>,
    id: u64,
}

impl Drop for TimeHold {
    fn drop(&mut self) {
        self.list.lock().deadlines.remove(&self.id);
    }
}

/// The snapshots and expiry cutoff that a merge must respect. Held until its outputs are installed.
pub(crate) struct Horizon<'e> {
    snapshots: &'e Snapshots,
    id: u64,
    /// Snapshot seqs in ascending order, ending with the published seq.
    pub(crate) seqs: Vec<Seq>,
    /// Entries that expired by this time are invisible to every read that starts while the horizon is held.
    /// Afterwards the clock may go back; a snapshot taken then sees what the merge left, and later merges
    /// preserve that.
    pub(crate) cut_ms: u64,
}

impl Drop for Horizon<'_> {
    fn drop(&mut self) {
        let mut list = self.snapshots.list.lock();
        list.cuts.remove(&self.id);
        let highest = list.cuts.values().copied().max().unwrap_or(0);
        self.snapshots.expiry_cut.store(highest, Ordering::Release);
    }
}
