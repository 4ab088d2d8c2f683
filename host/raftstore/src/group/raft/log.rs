//! The in-memory copy of a member's persisted Raft log, from the last compaction on.
//!
//! Who may call it: the Raft wrapper writes it; raft-rs reads it through its `Storage` trait.
//!
//! 1. Entry indexes are contiguous, and the term and index before the first entry are known.
//! 2. No `Storage` method returns an error on which raft-rs panics: `Start` and `check` reject invalid logs.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Entry, Snapshot};
use raft::util::entry_approximate_size;
use raft::{Error, GetEntriesContext, RaftState, StorageError};

use super::LogPosition;

/// Capacity, in entries, that compaction leaves allocated. A busy log is emptied often and would keep reallocating.
const CAPACITY_KEPT: usize = 16;

pub(super) struct Log {
    /// The initial Raft state. raft-rs reads it once, in its constructor.
    state: RaftState,
    before: LogPosition,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Snapshots offered to raft-rs, by receiving member. Each is removed once it is in a message.
    pub offers: BTreeMap<u64, Snapshot>,
}

impl Log {
    pub fn new(state: RaftState, before: LogPosition, entries: Vec<Entry>) -> Self {
        let bytes = entries.iter().map(entry_approximate_size).sum();
        Self { state, before, entries: entries.into(), bytes, offers: BTreeMap::new() }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn first(&self) -> u64 {
        self.before.index + 1
    }

    pub fn last(&self) -> u64 {
        self.before.index + self.entries.len() as u64
    }

    /// The offset of a log index in `entries`. The next index to be appended maps to `entries.len()`.
    fn position(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.first())?).ok()?;
        (position <= self.entries.len()).then_some(position)
    }

    /// Appends entries, first truncating the log at the index of the first one.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.peek() else { return };
        let from = self.position(first.index).expect("appended entries leave no gap");
        self.bytes -= self.entries.drain(from..).map(|e| entry_approximate_size(&e)).sum::<usize>();
        for entry in entries {
            self.bytes += entry_approximate_size(&entry);
            self.entries.push_back(entry);
        }
    }

    /// Discards the entries up to and including `up_to`, and remembers the position of the last one.
    pub fn compact(&mut self, up_to: u64) {
        while self.before.index < up_to
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry_approximate_size(&entry);
            self.before = LogPosition { term: entry.term, index: entry.index };
        }
        if self.entries.capacity() > CAPACITY_KEPT.max(4 * self.entries.len()) {
            self.entries.shrink_to(CAPACITY_KEPT.max(2 * self.entries.len()));
        }
    }

    /// Discards the oldest entries, but none above `applied`, until the log holds at most `bytes`.
    pub fn keep(&mut self, bytes: usize, applied: u64) {
        while self.bytes > bytes && self.before.index < applied {
            self.compact(self.before.index + 1);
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
        self.before = before;
    }

    /// The entries in `from..=to` that fit into `bytes_max`. The first is returned regardless of its size.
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
        if index == self.before.index {
            return Some(self.before.term);
        }
        self.position(index).and_then(|position| self.entries.get(position)).map(|entry| entry.term)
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

    /// Returns the snapshot prepared for member `to`. If there is none yet, raft-rs asks again after that member's next
    /// heartbeat response.
    fn snapshot(&self, _: u64, to: u64) -> raft::Result<Snapshot> {
        let offer = self.offers.get(&to).cloned();
        offer.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
