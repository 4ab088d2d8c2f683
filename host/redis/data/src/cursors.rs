//! Numeric cursors for the `SCAN` family.
//!
//! A position is the name at which a scan resumes, and its cursor is a hash of that name and the scope. This
//! module caches the positions of cursors. On a miss, as after a restart, the position is recovered by
//! searching for the name with that hash (`commands/keys/cursors.rs`), so a scan stores nothing on disk.
//!
//! 1. A cursor means the same position in every process and release. It has one of two forms, of 14 or 16
//!    digits.
//! 2. A position is a point in key order, so it stays valid after any write, even if its key is deleted.
//! 3. The cache is bounded by count and by bytes. Consumed cursors are evicted first, then the oldest.
//! 4. Two names collide with probability 1.1e-14. This matters only if the correct one is not cached, or if
//!    both are in use.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use nokv_core::formats::key::key_hash;
use nokv_core::formats::{CfId, KeyRef};
use nokv_core::splitmix::mix;
use nokv_db::internal::within_budget;
use parking_lot::Mutex;

use crate::fail::{Answer, Fail};

/// Cursors have 14 digits, which is as many as Lua 5.1 and its `cjson` print.
pub(crate) const CURSORS: Range<u64> = 10_u64.pow(13)..10_u64.pow(14);
/// Maximum number of cached positions.
const POSITIONS_MAX: usize = 1 << 16;
/// Memory limit of the cache.
const BYTES_MAX: usize = 64 << 20;
/// Memory overhead of a cached position.
const POSITION_BYTES: usize = 128;

/// The keyspace or collection that a cursor iterates over. A cursor is valid only in its own scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// The keys of a space.
    Keys {
        /// The space. `SWAPDB` can map it to another database.
        space: u8,
    },
    /// The elements of the collection at a key.
    Elements {
        /// The database.
        db: u8,
        /// The key.
        key: Vec<u8>,
    },
}

impl Scope {
    /// The function from a position to its hash.
    fn hash_of(&self) -> impl Fn(&[u8]) -> u64 + use<> {
        let hash = |seed: u32, bytes: &[u8]| key_hash(KeyRef::new(CfId(seed), bytes));
        let scope = match self {
            Self::Keys { space } => hash(1, &[*space]),
            Self::Elements { db, key } => hash(2 + u32::from(*db), key),
        };
        move |position| mix(scope ^ hash(0, position))
    }

    /// The function from a position to its cursor.
    pub(crate) fn cursor_of(&self) -> impl Fn(&[u8]) -> u64 + use<> {
        let hash_of = self.hash_of();
        move |position| CURSORS.start + hash_of(position) % (CURSORS.end - CURSORS.start)
    }

    /// A hash that identifies the scope.
    fn id(&self) -> u64 {
        self.hash_of()(&[])
    }
}

/// Whether the cursor is unconsumed, and when it was last issued or used. The lowest rank is evicted first.
type EvictionRank = (bool, u64);

#[derive(Debug)]
struct Entry {
    name: Vec<u8>,
    /// Set if `name` is the resume point of a paused search. Identifies the scope of that search.
    searched_in: Option<u64>,
    rank: EvictionRank,
}

/// The cache of cursor positions, shared by all clones.
#[derive(Debug, Clone, Default)]
pub struct Cursors(Arc<Mutex<Positions>>);

// A panic does not poison the lock. As with `&mut` access, it can at worst lose some cached positions.
impl std::panic::UnwindSafe for Cursors {}
impl std::panic::RefUnwindSafe for Cursors {}

impl Cursors {
    /// Caches the position reached by a call with cursor `from` (0 for the first call). Returns the new
    /// cursor.
    pub fn hold(&self, scope: Scope, from: u64, position: Vec<u8>) -> u64 {
        let cursor = scope.cursor_of()(&position);
        let mut positions = self.0.lock();
        positions.mark_used(from);
        positions.insert(cursor, position, None);
        cursor
    }

    /// Marks cursor `from` as consumed after its scan has finished.
    pub fn end(&self, from: u64) {
        self.0.lock().mark_used(from);
    }

    /// The cached position of a cursor in this scope.
    pub fn position(&self, scope: &Scope, cursor: u64) -> Option<Vec<u8>> {
        let name = self.0.lock().by_cursor.get(&cursor)?.name.clone();
        (scope.cursor_of()(&name) == cursor).then_some(name)
    }

    /// Returns whether a cursor is cached, or the search for it has begun.
    pub fn knows(&self, cursor: u64) -> bool {
        self.0.lock().by_cursor.contains_key(&cursor)
    }

    /// The cached position of a cursor in any scope, for another server's [`Cursors::adopt`].
    pub fn share(&self, cursor: u64) -> Option<Vec<u8>> {
        let positions = self.0.lock();
        positions
            .by_cursor
            .get(&cursor)
            .filter(|entry| entry.searched_in.is_none())
            .map(|entry| entry.name.clone())
    }

    /// Caches the answer of the other servers for a cursor. [`Cursors::position`] checks it. Without an
    /// answer, a search follows.
    pub fn adopt(&self, cursor: u64, position: Option<Vec<u8>>) {
        let mut positions = self.0.lock();
        match position {
            Some(position) => positions.insert(cursor, position, None),
            // A search that has not begun in any scope.
            None if !positions.by_cursor.contains_key(&cursor) => {
                positions.insert(cursor, Vec::new(), Some(0))
            }
            None => {}
        }
    }

    /// The position at which a client's cursor resumes; `None` for cursor 0.
    ///
    /// # Errors
    /// `ERR invalid cursor` if the cursor is unknown in this scope.
    pub fn resume(&self, scope: &Scope, cursor: u64) -> Answer<Option<Vec<u8>>> {
        if cursor == 0 {
            return Ok(None);
        }
        self.position(scope, cursor).map(Some).ok_or(INVALID)
    }

    /// Records that the search for the position of `cursor` resumes at `name`.
    pub(crate) fn pause_search(&self, scope: &Scope, cursor: u64, name: Vec<u8>) {
        self.0.lock().insert(cursor, name, Some(scope.id()));
    }

    /// The name at which the search for the position of `cursor` resumes, if one was paused.
    pub(crate) fn paused_search(&self, scope: &Scope, cursor: u64) -> Option<Vec<u8>> {
        let searched_in = Some(scope.id());
        let positions = self.0.lock();
        let entry = positions.by_cursor.get(&cursor).filter(|entry| entry.searched_in == searched_in)?;
        Some(entry.name.clone())
    }
}

/// What a transaction does with a cursor that its server does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnknownCursor {
    /// It searches for the position.
    Search,
    /// It fails as after a conflict, so that its gateway can ask the peers before the next attempt.
    Ask,
    /// It has failed for this cursor.
    Asked(u64),
}

#[derive(Debug, Default)]
struct Positions {
    by_cursor: BTreeMap<u64, Entry>,
    /// Cursors in eviction order.
    order: BTreeMap<EvictionRank, u64>,
    bytes: usize,
    uses: u64,
}

impl Positions {
    fn insert(&mut self, cursor: u64, name: Vec<u8>, searched_in: Option<u64>) {
        self.remove(cursor);
        self.uses += 1;
        let rank = (true, self.uses);
        self.bytes += POSITION_BYTES + name.len();
        self.order.insert(rank, cursor);
        self.by_cursor.insert(cursor, Entry { name, searched_in, rank });
        while self.by_cursor.len() > POSITIONS_MAX || self.bytes > within_budget(BYTES_MAX) {
            let Some((_, first)) = self.order.pop_first() else { break };
            self.remove(first);
        }
    }

    /// Marks a cursor as consumed. It stays cached until evicted, because a client may retry the call.
    fn mark_used(&mut self, cursor: u64) {
        if let Some(entry) = self.by_cursor.get_mut(&cursor) {
            self.uses += 1;
            self.order.remove(&entry.rank);
            entry.rank = (false, self.uses);
            self.order.insert(entry.rank, cursor);
        }
    }

    fn remove(&mut self, cursor: u64) {
        if let Some(entry) = self.by_cursor.remove(&cursor) {
            self.order.remove(&entry.rank);
            self.bytes -= POSITION_BYTES + entry.name.len();
        }
    }
}

const INVALID: Fail = Fail::of("ERR invalid cursor");

/// The cursor at which a command resumes a scan, if it does.
pub fn resumed_by(command: &str, args: &[&[u8]]) -> Option<u64> {
    let at = match command {
        "scan" => 1,
        "hscan" | "sscan" | "zscan" => 2,
        _ => return None,
    };
    parse(args.get(at)?).ok().filter(|cursor| CURSORS.contains(cursor))
}

/// Parses a cursor argument.
///
/// # Errors
/// `ERR invalid cursor`.
pub fn parse(arg: &[u8]) -> Answer<u64> {
    let is_number = !arg.is_empty() && arg.iter().all(u8::is_ascii_digit);
    if !is_number {
        return Err(INVALID);
    }
    let text = std::str::from_utf8(arg).ok();
    text.and_then(|text| text.parse().ok()).ok_or(INVALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: Scope = Scope::Keys { space: 0 };

    fn elements(db: u8, key: &[u8]) -> Scope {
        Scope::Elements { db, key: key.to_vec() }
    }

    /// What it says of its memory is what it holds.
    fn check(cursors: &Cursors) {
        let positions = cursors.0.lock();
        let bytes: usize = positions.by_cursor.values().map(|entry| POSITION_BYTES + entry.name.len()).sum();
        assert_eq!((positions.bytes, positions.order.len()), (bytes, positions.by_cursor.len()));
        assert!(bytes <= BYTES_MAX && positions.by_cursor.len() <= POSITIONS_MAX);
    }

    #[test]
    fn a_cursor_may_be_used_again_and_only_in_its_scope() {
        let cursors = Cursors::default();
        let cursor = cursors.hold(KEYS, 0, b"k".to_vec());
        assert_eq!(cursor.to_string().len(), 14);
        for _ in 0..2 {
            assert_eq!(cursors.position(&KEYS, cursor), Some(b"k".to_vec()));
            cursors.hold(KEYS, cursor, b"l".to_vec());
        }
        assert_eq!(cursors.position(&Scope::Keys { space: 1 }, cursor), None);
        assert_eq!(cursors.position(&elements(0, b"k"), cursor), None);
        assert!(matches!(cursors.resume(&KEYS, 0), Ok(None)));
        assert!(cursors.resume(&KEYS, cursor + 1).is_err());
        let cursor = cursors.hold(elements(0, b"k"), 0, b"a".to_vec());
        assert_eq!(cursors.position(&elements(0, b"k"), cursor), Some(b"a".to_vec()));
        assert_eq!(cursors.position(&elements(1, b"k"), cursor), None);
        assert_eq!(cursors.position(&elements(0, b"l"), cursor), None);
        check(&cursors);
    }

    #[test]
    fn long_scan_does_not_evict_other_cursors() {
        let cursors = Cursors::default();
        let other = cursors.hold(KEYS, 0, b"other".to_vec());
        let mut cursor = 0;
        for i in 0..70_000u32 {
            cursor = cursors.hold(KEYS, cursor, i.to_be_bytes().to_vec());
        }
        check(&cursors);
        for i in 0..1_200u32 {
            cursor = cursors.hold(KEYS, cursor, [&[7; 60_000][..], &i.to_be_bytes()].concat());
        }
        assert_eq!(cursors.position(&KEYS, other), Some(b"other".to_vec()));
        check(&cursors);
    }

    #[test]
    fn cursor_eviction_takes_used_cursors_first_then_the_oldest() {
        let cursors = Cursors::default();
        let hold = |n: usize| cursors.hold(KEYS, 0, n.to_string().into_bytes());
        let all: Vec<u64> = (0..POSITIONS_MAX).map(hold).collect();
        let known = || [0, 1, 2].map(|n| cursors.position(&KEYS, all[n]).is_some());
        cursors.end(all[2]);
        assert_eq!(known(), [true, true, true]);
        hold(POSITIONS_MAX);
        assert_eq!(known(), [true, true, false]);
        hold(POSITIONS_MAX + 1);
        assert_eq!(known(), [false, true, false]);
        check(&cursors);
    }
}
