//! The visibility rules for point reads and iterators. `compact::filter` applies the same rules for all
//! snapshots at once.
//!
//! An entry is *visible* at (seq S, time T) when it has a value, its seq is at most S, it has not expired at
//! T, and no entry or range delete with a higher seq, up to S, hides it:
//! - any entry of the same version hides it;
//! - a delete of the same or a higher version hides it, also a delete that was itself overwritten;
//! - an expired entry counts as a delete of its version, also one that was overwritten;
//! - a range delete over its key hides it.
//!
//! A read asks for the visible entry with the highest version up to a bound.
//!
//! Sources come newest first, and for one key every seq in a source is higher than every seq in the next (the
//! source invariant), so what an older source holds is hidden by every delete of a newer one with a version
//! at least as high, and by every range delete of a newer one.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, Kind, Seq, Version};

use crate::planted::{self, Bug};

/// The version and seq limits of a read.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// The highest version wanted.
    pub version: Version,
    /// The seq it reads at.
    pub seq: Seq,
}

/// What to do after an entry or a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Push this source's next entry.
    Entry,
    /// Skip the rest of this source.
    Source,
    /// No older source can change the answer.
    Done,
}

/// The state of resolving one key. It does not hold values: the caller keeps the value of the entry for which
/// [`Resolver::push`] said that it is the best so far.
#[derive(Debug)]
pub struct Resolver {
    bounds: Bounds,
    /// Version of the best entry so far.
    best: Option<Version>,
    /// Entries of older sources up to this version are hidden.
    hidden_to: Option<Version>,
    /// Newest delete seen in the current source; it hides what has a lower seq and comes later.
    delete_seq: Seq,
    /// Highest version of a delete in the current source.
    delete_version: Option<Version>,
    /// Newest range delete of this or a newer source.
    range_seq: Seq,
    /// Version of the previous entry of this source: it shadows this one.
    previous: Option<Version>,
    /// All entries of this source are of version MAX.
    is_plain: bool,
    /// Versions that newer sources purged, descending.
    purged: Vec<Version>,
}

impl Resolver {
    /// Creates a resolver for a read within `bounds`.
    #[inline]
    pub const fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            best: None,
            hidden_to: None,
            delete_seq: Seq::ZERO,
            delete_version: None,
            range_seq: Seq::ZERO,
            previous: None,
            is_plain: false,
            purged: Vec::new(),
        }
    }

    /// Forgets the key, keeps the bounds.
    #[inline]
    pub fn reset(&mut self) {
        self.best = None;
        self.hidden_to = None;
        self.delete_seq = Seq::ZERO;
        self.delete_version = None;
        self.range_seq = Seq::ZERO;
        self.previous = None;
        self.purged.clear();
    }

    /// Version of the best entry so far.
    #[inline]
    pub const fn best(&self) -> Option<Version> {
        self.best
    }

    /// Can a source whose highest version is `version_max` change the answer?
    #[inline]
    pub fn wants(&self, version_max: Version) -> bool {
        self.best.is_none_or(|best| version_max > best)
    }

    /// Starts the next older source. `range_delete` is its newest visible range tombstone over the key.
    /// `is_plain` means that all its entries up to the read's seq have version MAX. False is always correct,
    /// but a deleted key then costs a walk over all its entries.
    #[inline]
    pub fn begin_source(&mut self, range_delete: Option<Seq>, is_plain: bool) {
        self.is_plain = is_plain;
        self.delete_seq = Seq::ZERO;
        self.delete_version = None;
        self.previous = None;
        if let Some(seq) = range_delete {
            self.range_seq = self.range_seq.max(seq);
        }
    }

    /// Takes the next entry of the current source. `is_best` is set when it is the best so far.
    #[inline]
    pub fn push(&mut self, entry: &EntryRef<'_>, now_ms: impl FnOnce() -> u64, is_best: &mut bool) -> Next {
        *is_best = false;
        if entry.seq > self.bounds.seq {
            return Next::Entry;
        }

        let shadowed = self.previous == Some(entry.version);
        self.previous = Some(entry.version);
        let hidden = shadowed
            || entry.seq < self.delete_seq
            || entry.seq < self.range_seq
            || self.hidden_to.is_some_and(|v| entry.version <= v)
            || self.purged.binary_search_by(|purged| entry.version.cmp(purged)).is_ok();

        let expired = entry.kind.has_value() && entry.expires_at != 0 && entry.is_expired(now_ms());
        if expired && planted::is(Bug::ExpiredUncoversOlder) {
            return Next::Entry;
        }
        // A tombstone hides older entries even if it is hidden itself, so this comes before the test of
        // `hidden`.
        if entry.kind == Kind::Delete || expired {
            self.delete_seq = self.delete_seq.max(entry.seq);
            self.delete_version = self.delete_version.max(Some(entry.version));
            // In a plain source, all remaining entries are older, so the tombstone covers them. Otherwise a
            // lower version with a higher seq may follow.
            return if self.is_plain { Next::Done } else { Next::Entry };
        }

        if entry.kind == Kind::Purge {
            self.purged.insert(self.purged.partition_point(|purged| *purged >= entry.version), entry.version);
            return Next::Entry;
        }

        if hidden || entry.version > self.bounds.version {
            return Next::Entry;
        }
        if self.best.is_none_or(|best| entry.version > best) {
            self.best = Some(entry.version);
            *is_best = true;
        }
        // What follows in this source has lower versions.
        if entry.version == self.bounds.version { Next::Done } else { Next::Source }
    }

    /// Returns the version and seq to skip to, after [`Next::Entry`] for `entry`. The entries that sort
    /// before them cannot change the answer.
    #[inline]
    pub(crate) fn next_wanted(&self, entry: &EntryRef<'_>) -> (Version, Seq) {
        // The older entries of a deleted version hide no more than the delete does.
        let is_deleted = entry.seq <= self.delete_seq || entry.seq < self.range_seq;
        (entry.version, if is_deleted { Seq::ZERO } else { self.bounds.seq })
    }

    /// Ends the current source and returns whether the next older one is needed.
    #[inline]
    pub fn end_source(&mut self) -> Next {
        let done = self.end_hidden() || self.range_seq > Seq::ZERO;
        if done { Next::Done } else { Next::Source }
    }

    /// Ends the current source, for callers that passed all range tombstones with the first source. Returns
    /// true if no older source can change the result.
    #[inline]
    pub fn end_hidden(&mut self) -> bool {
        self.hidden_to = self.hidden_to.max(self.delete_version);
        self.hidden_to >= Some(self.bounds.version) || self.best == Some(self.bounds.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(version: u64, seq: u64, kind: Kind) -> EntryRef<'static> {
        EntryRef { version: Version(version), seq: Seq(seq), kind, meta: 0, expires_at: 0, value: b"" }
    }

    /// How many entries of one source were looked at, and the seq of the visible one.
    fn look(is_plain: bool, version: u64, entries: &[EntryRef<'_>]) -> (usize, Option<u64>) {
        let mut resolver = Resolver::new(Bounds { version: Version(version), seq: Seq(100) });
        resolver.begin_source(None, is_plain);
        let mut looked = 0;
        let mut seen = None;
        for entry in entries {
            let mut is_best = false;
            looked += 1;
            let next = resolver.push(entry, || 0, &mut is_best);
            if is_best {
                seen = Some(entry.seq.0);
            }
            if next != Next::Entry {
                break;
            }
        }
        (looked, seen)
    }

    #[test]
    fn reading_a_deleted_key_skips_its_older_entries() {
        let mut history = alloc::vec![entry(u64::MAX, 101, Kind::Put), entry(u64::MAX, 99, Kind::Delete)];
        history.extend((0..99).rev().map(|seq| entry(u64::MAX, seq, Kind::Put)));
        assert_eq!(look(true, u64::MAX, &history), (2, None));
        assert_eq!(look(true, 7, &history), (2, None));
    }

    #[test]
    fn a_lower_version_that_is_newer_than_the_delete_is_seen() {
        let history = [entry(u64::MAX, 5, Kind::Delete), entry(7, 6, Kind::Put), entry(6, 4, Kind::Put)];
        assert_eq!(look(false, u64::MAX, &history), (2, Some(6)));
        assert_eq!(look(false, 6, &history), (3, None));
    }
}
