//! A member's persisted Raft log: the terms of all its entries, and a cache of the newest entries.
//!
//! Who may call it: the Raft wrapper writes it; raft-rs reads it through its `Storage` trait.
//!
//! 1. Entry indexes are contiguous, and the term and index before the first entry are known.
//! 2. No `Storage` method returns an error on which raft-rs panics: `Start` and `check` reject invalid logs.
//! 3. Only applied entries leave the cache. raft-rs asks for those only to send them: see `catch_up.rs`.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Entry, Snapshot};
use raft::util::entry_approximate_size;
use raft::{Error, GetEntriesContext, RaftState, StorageError};

use super::{LogPosition, Terms};

/// Capacity, in entries, that compaction leaves allocated. A busy log is emptied often and would keep
/// reallocating.
const CAPACITY_KEPT: usize = 16;

pub(super) struct Log {
    /// The initial Raft state. raft-rs reads it once, in its constructor.
    state: RaftState,
    terms: Terms,
    /// Whether evicted entries can be read from the disk. Otherwise they are discarded.
    pub is_retained: bool,
    /// The entries to send in place of evicted ones. It is set only during one call into raft-rs.
    pub fetched: Option<Vec<Entry>>,
    /// The index before the first cached entry.
    evicted: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Snapshots offered to raft-rs, by receiving member. Each is removed once it is in a message.
    pub offers: BTreeMap<u64, Snapshot>,
}

impl Log {
    pub fn new(state: RaftState, before: LogPosition, entries: Vec<Entry>) -> Self {
        let mut log = Self {
            state,
            terms: Terms::new(before),
            is_retained: false,
            fetched: None,
            evicted: before.index,
            entries: VecDeque::new(),
            bytes: 0,
            offers: BTreeMap::new(),
        };
        log.append(entries);
        log
    }

    /// Extends the log backwards by entries that are only on disk, if their terms lead up to its start.
    pub fn prepend(&mut self, mut older: Terms) {
        let index = self.terms.before();
        if let Some(term) = older.get(index).filter(|term| self.term_of(index) == Some(*term)) {
            older.push(LogPosition { term, index });
            older.extend(&self.terms);
            self.terms = older;
        }
    }

    pub const fn terms(&self) -> &Terms {
        &self.terms
    }

    pub const fn evicted(&self) -> u64 {
        self.evicted
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn first(&self) -> u64 {
        self.terms.before() + 1
    }

    pub fn last(&self) -> u64 {
        self.evicted + self.entries.len() as u64
    }

    /// The offset of a log index in `entries`. The next index to be appended maps to `entries.len()`.
    fn position(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.evicted + 1)?).ok()?;
        (position <= self.entries.len()).then_some(position)
    }

    /// Appends entries, first truncating the log at the index of the first one.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.peek() else { return };
        let from = self.position(first.index).expect("appended entries leave no gap");
        self.bytes -= self.entries.drain(from..).map(|e| entry_approximate_size(&e)).sum::<usize>();
        for entry in entries {
            debug_assert_eq!(entry.index, self.last() + 1, "the log has a gap (invariant 1)");
            self.bytes += entry_approximate_size(&entry);
            self.terms.push(LogPosition { term: entry.term, index: entry.index });
            self.entries.push_back(entry);
        }
    }

    /// Discards the entries up to and including `up_to`, and remembers the position of the last one.
    pub fn compact(&mut self, up_to: u64) {
        self.keep(0, up_to);
        self.release(up_to);
    }

    /// Discards the entries up to and including `up_to` that are only on disk.
    pub fn release(&mut self, up_to: u64) {
        self.terms.start_at(up_to.min(self.evicted));
    }

    /// Evicts the oldest entries, but none above `applied`, until the cache holds at most `bytes`.
    pub fn keep(&mut self, bytes: usize, applied: u64) {
        while self.bytes > bytes
            && self.evicted < applied
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry_approximate_size(&entry);
            self.evicted = entry.index;
        }
        if !self.is_retained {
            self.release(self.evicted);
        }
        if self.entries.capacity() > CAPACITY_KEPT.max(4 * self.entries.len()) {
            self.entries.shrink_to(CAPACITY_KEPT.max(2 * self.entries.len()));
        }
    }

    /// Whether the entries after `index` hold more than `bytes`.
    pub fn holds_more(&self, bytes: usize, index: u64) -> bool {
        let behind = self.entries.iter().rev().take_while(|entry| entry.index > index);
        self.bytes > bytes && behind.map(entry_approximate_size).sum::<usize>() > bytes
    }

    /// Discards the whole log after a snapshot at position `before` was installed.
    pub fn restart(&mut self, before: LogPosition) {
        self.entries.clear();
        self.bytes = 0;
        self.terms = Terms::new(before);
        self.evicted = before.index;
    }

    /// The cached entries in `from..=to` that fit into `bytes_max`. The first is returned regardless of its
    /// size.
    pub fn read(&self, from: u64, to: u64, bytes_max: u64) -> impl Iterator<Item = &Entry> {
        let start = self.position(from).unwrap_or(self.entries.len());
        let mut bytes = 0;
        self.entries.range(start..).take_while(move |entry| {
            bytes += entry_approximate_size(entry) as u64;
            entry.index <= to && (entry.index == from || bytes <= bytes_max)
        })
    }

    /// The term at `index`, which may also be the index just before the first entry.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.terms.get(index)
    }
}

impl raft::Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if low <= self.evicted {
            let fits = |entries: &&Vec<Entry>| entries.first().is_none_or(|first| first.index == low);
            let fetched = self.fetched.as_ref().filter(fits).cloned();
            return fetched.ok_or(Error::Store(StorageError::LogTemporarilyUnavailable));
        }
        Ok(self.read(low, high - 1, bytes_max.into().unwrap_or(u64::MAX)).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing =
            || if index < self.first() { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or_else(|| Error::Store(missing()))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the snapshot prepared for member `to`. If there is none yet, raft-rs asks again after that
    /// member's next heartbeat response.
    fn snapshot(&self, _: u64, to: u64) -> raft::Result<Snapshot> {
        let offer = self.offers.get(&to).cloned();
        offer.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
