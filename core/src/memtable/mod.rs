//! The memtable: an index of point entries, range tombstones, and metadata for the flush.

use crate::sync::{Arc, AtomicBool, AtomicU64, AtomicUsize, Mutex, Ordering, RwLock};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::key::key_hash;
use nokv_formats::vlog::record_len;
use nokv_formats::{EntryRef, KeyRef, Kind, Seq, ValuePtr, Version};

use crate::index::MemIndex;
use crate::range_set::{BatchedDelete, RangeSet};
use crate::read::dead_spans::DeadSpans;

mod fences;
mod filter;
mod preallocated;
mod sample;

pub(crate) use fences::FENCE_STRIDE;
use fences::Fences;
use filter::KeyFilter;
use preallocated::Preallocated;
pub(crate) use sample::SampledWrite;
use sample::WriteSample;

/// Entries not yet in a table. Shared: writers insert, readers read, both at once.
pub struct Memtable<I> {
    index: Arc<I>,
    preallocated: Option<Preallocated>,
    /// [`Memtable::memory_bytes`] before the first insert.
    empty_bytes: usize,
    keys: KeyFilter,
    ranges: RwLock<RangeSet>,
    has_ranges: AtomicBool,
    range_bytes: AtomicUsize,
    /// See [`RangeSet::pieces`].
    range_fragments: AtomicUsize,
    /// Dead key spans that scans found in older sources while this memtable was active.
    dead_spans: Mutex<DeadSpans>,
    /// Highest version of an entry; range deletes do not count.
    version_max: AtomicU64,
    /// Holds an entry of a version below MAX.
    has_versions: AtomicBool,
    /// Number of bookkeeping rows; see
    /// [`WriteBatch::put_bookkeeping`](crate::write::WriteBatch::put_bookkeeping).
    bookkeeping: AtomicU64,
    fences: Mutex<Fences>,
    /// Number of point deletes.
    deletes: AtomicU64,
    /// Deletes of keys probably written to this memtable too. A flush may drop both entries.
    gone: AtomicU64,
    /// Number of invisible keys that scans skipped.
    skipped: AtomicU64,
    /// How often scans stepped from an older source to it.
    switches: AtomicU64,
    /// Bytes of value-log records that overwrote a key in this memtable: an estimate of the garbage created.
    replaced_values: AtomicU64,
    /// First log segment that may hold its records.
    wal_segment: u32,
    /// The first seq it may hold.
    first_seq: Seq,
    /// The last seq it holds; set when it is sealed.
    last_seq: AtomicU64,
    /// When it was sealed, on the monotonic clock.
    sealed_at_ns: AtomicU64,
    /// Referenced value-log bytes per segment.
    live: Mutex<BTreeMap<(u16, u32), u64>>,
    /// The sum of the bytes in `live`.
    value_bytes: AtomicU64,
    sample: WriteSample,
}

impl<I: MemIndex> Memtable<I> {
    /// An empty memtable of about `bytes`, whose records start in `wal_segment` and whose seqs start at
    /// `first_seq`.
    pub fn new(config: &I::Config, bytes: usize, wal_segment: u32, first_seq: Seq) -> Self {
        let index = Arc::new(I::new(config, bytes));
        let preallocated = Preallocated::detect(index.memory_bytes(), bytes);
        let keys = KeyFilter::new(bytes);
        let index_bytes = if preallocated.is_some() { 0 } else { index.memory_bytes() };
        Self {
            preallocated,
            empty_bytes: index_bytes + keys.memory_bytes(),
            index,
            keys,
            ranges: RwLock::new(RangeSet::new()),
            has_ranges: AtomicBool::new(false),
            range_bytes: AtomicUsize::new(0),
            range_fragments: AtomicUsize::new(0),
            dead_spans: Mutex::new(DeadSpans::default()),
            version_max: AtomicU64::new(0),
            has_versions: AtomicBool::new(false),
            bookkeeping: AtomicU64::new(0),
            fences: Mutex::new(Fences::default()),
            deletes: AtomicU64::new(0),
            gone: AtomicU64::new(0),
            skipped: AtomicU64::new(0),
            switches: AtomicU64::new(0),
            replaced_values: AtomicU64::new(0),
            wal_segment,
            first_seq,
            last_seq: AtomicU64::new(0),
            sealed_at_ns: AtomicU64::new(0),
            live: Mutex::new(BTreeMap::new()),
            value_bytes: AtomicU64::new(0),
            sample: WriteSample::default(),
        }
    }

    /// Inserts operation `op` with seq `seq`.
    #[inline]
    pub fn apply(&self, op: &Op<'_>, seq: Seq) {
        if op.kind == Kind::RangeDelete {
            return self.delete_ranges(Vec::from([(op.key, op.value, seq)]));
        }

        let hash = key_hash(op.key);
        if op.version.0 > self.version_max.load(Ordering::Relaxed) {
            self.version_max.fetch_max(op.version.0, Ordering::Release);
        }
        // ORDER: set before the entry is inserted and published, so that any read at its seq sees the flag.
        if op.version != Version::MAX && !self.has_versions.load(Ordering::Relaxed) {
            self.has_versions.store(true, Ordering::Release);
        }

        let mut earlier = seq.0.saturating_sub(self.first_seq.0);
        if op.kind == Kind::Delete {
            earlier = self.deletes.fetch_add(1, Ordering::Relaxed);
            if self.keys.may_hold(hash) {
                self.gone.fetch_add(1, Ordering::Relaxed);
            }
        }

        if op.kind == Kind::Pointer
            && let Ok(ptr) = ValuePtr::decode(op.value)
            && !self.repeats_pointer(op, hash)
        {
            let bytes = record_len(op.key.user_key.len(), ptr.stored_len());
            *self.live.lock().entry((ptr.bucket, ptr.segment)).or_default() += bytes;
            self.value_bytes.fetch_add(bytes, Ordering::Relaxed);
            if op.version == Version::MAX && self.keys.may_hold(hash) {
                self.replaced_values.fetch_add(bytes, Ordering::Relaxed);
            }
        }

        let entry = EntryRef {
            version: op.version,
            seq,
            kind: op.kind,
            meta: op.meta,
            expires_at: op.expires_at,
            value: op.value,
        };
        if let Some(preallocated) = &self.preallocated {
            preallocated.add_entry(op.key.user_key.len() + op.value.len());
        }
        self.sample.offer(op.key, &entry, earlier);

        // ORDER: update the filter before the index, so that it has no false negatives.
        self.keys.add(hash);
        self.index.insert(op.key, &entry);
    }

    /// Inserts the range deletes of one batch.
    #[cold]
    pub(crate) fn delete_ranges(&self, deletes: Vec<BatchedDelete<'_>>) {
        let fragments = RangeSet::fragments_of_batch(deletes);
        let mut ranges = self.ranges.write();
        ranges.merge(fragments);
        self.range_bytes.store(ranges.memory_bytes(), Ordering::Relaxed);
        self.range_fragments.store(ranges.pieces(), Ordering::Relaxed);
        self.has_ranges.store(true, Ordering::Release);
    }

    /// Whether the key's newest entry has the same pointer, as after a change of its expiry.
    fn repeats_pointer(&self, op: &Op<'_>, hash: u64) -> bool {
        self.keys.may_hold(hash)
            && self
                .index
                .entries(op.key)
                .next()
                .is_some_and(|old| old.kind == op.kind && old.value == op.value)
    }

    pub(crate) fn note_bookkeeping(&self, rows: u64) {
        self.bookkeeping.fetch_add(rows, Ordering::Relaxed);
    }

    pub(crate) fn bookkeeping(&self) -> u64 {
        self.bookkeeping.load(Ordering::Relaxed)
    }

    /// False only if it holds no entry of the key whose `key_hash` is `hash`.
    #[inline]
    pub fn may_hold(&self, hash: u64) -> bool {
        self.keys.may_hold(hash)
    }

    /// Prefetches the memory that [`Memtable::may_hold`] reads.
    #[inline]
    pub(crate) fn prefetch_filter(&self, hash: u64) {
        self.keys.prefetch(hash);
    }

    /// Prefetches the memory that inserts of these keys touch.
    #[inline]
    pub(crate) fn prefetch(&self, keys: &[KeyRef<'_>]) {
        for key in keys {
            self.keys.prefetch(key_hash(*key));
        }
        self.index.prefetch(keys);
    }

    /// The index.
    #[inline]
    pub const fn index(&self) -> &Arc<I> {
        &self.index
    }

    /// The newest range delete up to `seq` that covers `key`.
    #[inline]
    pub fn range_delete(&self, key: KeyRef<'_>, seq: Seq) -> Option<Seq> {
        if !self.has_ranges.load(Ordering::Acquire) {
            return None;
        }
        self.ranges.read().newest_covering(key, seq)
    }

    /// Number of point deletes.
    pub fn deletes(&self) -> u64 {
        self.deletes.load(Ordering::Relaxed)
    }

    /// Deletes of keys also written to this memtable. May slightly overcount.
    pub fn gone(&self) -> u64 {
        self.gone.load(Ordering::Relaxed)
    }

    /// Number of invisible keys that scans skipped.
    pub fn skipped(&self) -> u64 {
        self.skipped.load(Ordering::Relaxed)
    }

    pub(crate) fn add_skipped(&self, steps: u64) {
        self.skipped.fetch_add(steps, Ordering::Relaxed);
    }

    pub(crate) fn switches(&self) -> u64 {
        self.switches.load(Ordering::Relaxed)
    }

    pub(crate) fn add_switches(&self, switches: u64) {
        self.switches.fetch_add(switches, Ordering::Relaxed);
    }

    /// Bytes of value-log records that overwrote a key in this memtable: an estimate of the garbage created.
    pub fn replaced_values(&self) -> u64 {
        self.replaced_values.load(Ordering::Relaxed)
    }

    /// Bytes of the value-log records that it references.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.value_bytes.load(Ordering::Relaxed)
    }

    pub(crate) const fn sample(&self) -> &WriteSample {
        &self.sample
    }

    /// Does it hold range deletes?
    pub fn has_range_deletes(&self) -> bool {
        self.has_ranges.load(Ordering::Acquire)
    }

    /// A copy of its range deletes; `None` if there are none.
    pub fn ranges(&self) -> Option<RangeSet> {
        self.has_ranges.load(Ordering::Acquire).then(|| self.ranges.read().clone())
    }

    /// Calls `look` on the range tombstones without copying them.
    pub(crate) fn with_ranges<T>(&self, look: impl FnOnce(&RangeSet) -> T) -> T {
        look(&self.ranges.read())
    }

    /// Number of range tombstone fragments. Inserting another may take time linear in it.
    pub(crate) fn range_fragments(&self) -> usize {
        self.range_fragments.load(Ordering::Relaxed)
    }

    pub(crate) const fn dead_spans(&self) -> &Mutex<DeadSpans> {
        &self.dead_spans
    }

    /// Highest version of an entry.
    #[inline]
    pub fn version_max(&self) -> Version {
        Version(self.version_max.load(Ordering::Acquire))
    }

    /// Are all entries of version MAX, up to a seq that was published before the call?
    #[inline]
    pub fn is_plain(&self) -> bool {
        !self.has_versions.load(Ordering::Acquire)
    }

    /// Bytes of memory it holds, without the unused part of a preallocated index.
    pub fn memory_bytes(&self) -> usize {
        let held = self.index.memory_bytes();
        let used = self.preallocated.as_ref().map_or(held, |preallocated| preallocated.used_bytes(held));
        used + self.keys.memory_bytes() + self.range_bytes.load(Ordering::Relaxed)
    }

    /// The memory that its entries have added, which is about the most that a flush writes.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.memory_bytes().saturating_sub(self.empty_bytes)
    }

    /// Holds neither entries nor range deletes.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty() && !self.has_ranges.load(Ordering::Acquire)
    }

    /// First log segment that may hold its records.
    pub const fn wal_segment(&self) -> u32 {
        self.wal_segment
    }

    /// The first seq it may hold.
    pub const fn first_seq(&self) -> Seq {
        self.first_seq
    }

    /// The last seq it holds, once sealed.
    pub fn last_seq(&self) -> Seq {
        Seq(self.last_seq.load(Ordering::Acquire))
    }

    /// Seals the memtable with `last` as its final seq.
    pub fn seal(&self, last: Seq) {
        self.last_seq.store(last.0, Ordering::Release);
    }

    /// Records when the memtable was sealed, on the monotonic clock, for statistics.
    pub(crate) fn note_sealed_at(&self, ns: u64) {
        self.sealed_at_ns.store(ns, Ordering::Relaxed);
    }

    pub(crate) fn sealed_at_ns(&self) -> u64 {
        self.sealed_at_ns.load(Ordering::Relaxed)
    }

    /// Does an entry point into this value-log segment?
    pub fn names_segment(&self, bucket: u16, segment: u32) -> bool {
        self.live.lock().contains_key(&(bucket, segment))
    }

    /// Bytes of value-log records per (bucket, segment).
    pub fn live(&self) -> BTreeMap<(u16, u32), u64> {
        self.live.lock().clone()
    }
}
