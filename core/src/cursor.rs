//! The cursor trait: iterates over a source's keys and each key's entries.

use nokv_formats::{EntryRef, KeyRef, Seq, Version};

use crate::error::Result;

/// A position in a sorted source: a memtable index, a table, a level, a merge of those.
///
/// It moves over *keys*, both ways; at a key it shows that key's entries newest first (version descending,
/// then seq descending), forward only. Each move to a key leaves it on that key's first entry. Moving past
/// either end makes it invalid; only a seek makes it valid again. After an error it is invalid.
///
/// It owns what it reads (an `Arc` of its source), so it has no lifetime.
pub trait Cursor {
    /// Whether the cursor is positioned.
    fn valid(&self) -> bool;

    /// Seeks to the first key.
    fn seek_first(&mut self) -> Result<()>;

    /// Seeks to the last key.
    fn seek_last(&mut self) -> Result<()>;

    /// Seeks to the first key at or after `key`.
    fn seek(&mut self, key: KeyRef<'_>) -> Result<()>;

    /// Hints at an upcoming seek to `key`, so that the cursor can [prefetch](crate::prefetch) while others
    /// seek. May invalidate the cursor, but must not change the result of any seek.
    fn prepare_seek(&mut self, key: KeyRef<'_>) {
        let _ = key;
    }

    /// Seeks to the last key at or before `key`.
    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()>;

    /// Moves to the next key, skipping this key's remaining entries. The cursor must be valid.
    fn next_key(&mut self) -> Result<()>;

    /// Moves to the previous key. The cursor must be valid.
    fn prev_key(&mut self) -> Result<()>;

    /// Advances from a key whose newest entry is a tombstone of version MAX. May skip keys before `limit`
    /// that have only version MAX entries and no value visible at `seq`. Value pointers and expired values
    /// count as values. The cursor must be valid. The engine calls this only on a memtable without other
    /// versions up to `seq`.
    fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        let _ = (seq, limit);
        self.next_key()
    }

    /// The reverse of [`Cursor::next_living`]. Skips only keys after `limit`.
    fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        let _ = (seq, limit);
        self.prev_key()
    }

    /// The current key. The cursor must be valid.
    fn key(&self) -> KeyRef<'_>;

    /// The current entry; `None` after the key's last entry. The cursor must be valid.
    fn entry(&self) -> Option<EntryRef<'_>>;

    /// Moves to this key's next older entry. The cursor must be on an entry.
    fn next_entry(&mut self) -> Result<()>;

    /// As [`MemIndex::skip_entries`](crate::MemIndex::skip_entries), from the current entry on. The cursor
    /// must be valid.
    fn skip_entries(&mut self, version: Version, seq: Seq) {
        let _ = (version, seq);
    }
}
