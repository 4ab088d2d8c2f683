//! The log of one member in memory: what is stored of it, since the last cut.
//!
//! Who may call it: the seam writes, the crate reads it as its `Storage`.
//!
//! 1. Entries are numbered without a hole, and the place before the first one is known.
//! 2. No method that the crate calls gives an error on which it panics: `Start` and `check` keep bad logs out.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Entry, Snapshot};
use raft::util::entry_approximate_size;
use raft::{Error, GetEntriesContext, RaftState, StorageError};

use super::LogPosition;

/// Room for so many entries stays when they are cut: a busy log runs empty all the time.
const CAPACITY_KEPT: usize = 16;

pub(super) struct Log {
    /// Where the member started from: read once, by the crate's constructor.
    state: RaftState,
    before: LogPosition,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Snapshots for members that need one, by member, until they are in a message.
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

    /// Position of an index in `entries`; its length for the next one.
    fn position(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.first())?).ok()?;
        (position <= self.entries.len()).then_some(position)
    }

    /// Appends entries. They replace those that stand at their index or behind it.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.peek() else { return };
        let from = self.position(first.index).expect("entries follow on the log");
        self.bytes -= self.entries.drain(from..).map(|e| entry_approximate_size(&e)).sum::<usize>();
        for entry in entries {
            self.bytes += entry_approximate_size(&entry);
            self.entries.push_back(entry);
        }
    }

    /// Forgets entries up to this one, which stays known as the place before the first.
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

    /// Forgets the oldest entries up to `applied` until the others take at most so many bytes.
    pub fn keep(&mut self, bytes: usize, applied: u64) {
        while self.bytes > bytes && self.before.index < applied {
            self.compact(self.before.index + 1);
        }
    }

    /// Do the entries behind `index` take more than so many bytes?
    pub fn holds_more(&self, bytes: usize, index: u64) -> bool {
        let behind = self.entries.iter().rev().take_while(|entry| entry.index > index);
        self.bytes > bytes && behind.map(entry_approximate_size).sum::<usize>() > bytes
    }

    /// A snapshot was installed: nothing of the old log counts any more.
    pub fn restart(&mut self, before: LogPosition) {
        self.entries.clear();
        self.bytes = 0;
        self.before = before;
    }

    /// Entries from one index up to and with another: the first, and as many more as fit into `bytes_max`.
    pub fn read(&self, from: u64, to: u64, bytes_max: u64) -> impl Iterator<Item = &Entry> {
        let start = self.position(from).unwrap_or(self.entries.len());
        let mut bytes = 0;
        self.entries.range(start..).take_while(move |entry| {
            bytes += entry_approximate_size(entry) as u64;
            entry.index <= to && (entry.index == from || bytes <= bytes_max)
        })
    }

    /// Term of an entry, or of the place before the first.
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

    /// None offered: the crate tries again when that member answers the next heartbeat.
    fn snapshot(&self, _: u64, to: u64) -> raft::Result<Snapshot> {
        let offer = self.offers.get(&to).cloned();
        offer.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
