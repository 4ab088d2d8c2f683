//! Detects lost updates by clients that read a key before they fetch the start timestamp of their write.
//!
//! By its timestamps such a write is blind, so the store sees no conflict with a commit between the read and
//! the start. The node links read and write by their connection: a prewrite of a key that the same connection
//! has just read is an *update*.
//!
//! 1. An update is checked against its read only if another connection also updates the key. A client that
//!    reads a key and later sets it, concurrently with blind writers, gets no conflict.
//! 2. A prewrite consumes the recorded read, so a blind write fails at most once.
//! 3. The state is in memory only. A read is forgotten after one or two generations, and a new leader starts
//!    empty.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// The table of recent reads is rotated at this age, or when it has `GENERATION_ENTRIES_MAX` entries.
const GENERATION_MS: u64 = 10_000;
const GENERATION_ENTRIES_MAX: usize = 100_000;

/// The reads and updates of one period, by key hash. A hash collision can cause one spurious conflict.
#[derive(Default)]
struct Generation {
    /// The timestamp of the last read, by key and connection.
    reads: HashMap<(u64, u64), u64>,
    /// The connection that updated a key; `None` if several did.
    updaters: HashMap<u64, Option<u64>>,
}

/// The recent reads and updates of a node's clients.
#[derive(Default)]
pub struct RecentReads {
    hasher: RandomState,
    begun_ms: u64,
    new: Generation,
    old: Generation,
}

impl RecentReads {
    fn rotate(&mut self, now_ms: u64) {
        let age_ms = now_ms.saturating_sub(self.begun_ms);
        if age_ms >= GENERATION_MS || self.new.reads.len() + self.new.updaters.len() >= GENERATION_ENTRIES_MAX
        {
            let ended = std::mem::take(&mut self.new);
            self.old = if age_ms < 2 * GENERATION_MS { ended } else { Generation::default() };
            self.begun_ms = now_ms;
        }
    }

    /// Records that a connection has read a key at timestamp `at`.
    pub fn note_read(&mut self, key: &[u8], connection: u64, at: u64, now_ms: u64) {
        self.rotate(now_ms);
        self.new.reads.insert((self.hasher.hash_one(key), connection), at);
    }

    /// Records that a connection has locked a key. Returns the timestamp of its earlier read if any newer
    /// version must count as a conflict.
    pub fn note_lock(&mut self, key: &[u8], connection: u64, now_ms: u64) -> Option<u64> {
        self.rotate(now_ms);
        let key = self.hasher.hash_one(key);
        let earlier = self.old.reads.remove(&(key, connection));
        let at = self.new.reads.remove(&(key, connection)).or(earlier)?;
        let is_other = |updater: &Option<u64>| *updater != Some(connection);
        let updater = self.new.updaters.entry(key).or_insert(Some(connection));
        if is_other(updater) {
            *updater = None;
        }
        (updater.is_none() || self.old.updaters.get(&key).is_some_and(is_other)).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_counts_once_and_for_a_bounded_time() {
        for (later_ms, expected) in [(0, Some(7)), (GENERATION_MS, Some(7)), (2 * GENERATION_MS, None)] {
            let mut recent = RecentReads::default();
            recent.note_read(b"k", 1, 7, 0);
            recent.note_read(b"k", 2, 8, 0);
            assert_eq!(recent.note_lock(b"k", 2, 0), None);
            assert_eq!(recent.note_lock(b"k", 1, later_ms), expected);
            assert_eq!(recent.note_lock(b"k", 1, later_ms), None);
        }
    }
}
