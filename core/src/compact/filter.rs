//! Decides which entries a flush or compaction may drop. Applies the rules of `read::resolve` for all
//! snapshots at once.
//!
//! The snapshot seqs (the horizon) divide commit order into *stripes*. Two seqs share a stripe if no snapshot
//! lies between them, so a read that sees the older also sees the newer. A key's entries arrive by descending
//! version, then descending seq.
//!
//! 1. An entry is *dead* if a higher seq in its stripe shadows it: an entry of the same version, a tombstone
//!    (or an entry expired at the cutoff) of the same or a higher version, or a range tombstone.
//! 2. A dead entry is dropped, unless it shadows more than the entry that shadows it. Tombstones also shadow
//!    lower versions, as do entries once they expire, so both are kept while a lower version may exist.
//! 3. An entry that has expired at the cutoff becomes a tombstone.
//! 4. A tombstone or purge in the oldest stripe is dropped if no older source can hold anything it shadows;
//!    rule 1 handles the inputs. A purge is kept if rule 2 keeps an entry of its version, which would
//!    otherwise reappear.
//! 5. A tombstone or purge in a newer stripe is kept, because older transactions need it to detect conflicts.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyRef, Kind, Seq, Version};

use crate::planted::{self, Bug};

/// What to do with an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Write it as it is.
    Keep,
    /// Write it as a delete of its version.
    KeepAsDelete,
    /// Drop the purge, unless an older value of its version is kept; then write it before that value.
    KeepWithNext,
    /// Leave it out.
    Drop,
}

/// Queries the sources that are older than the inputs.
pub trait Older {
    /// May an entry of `key` with a version up to `version` and a seq below `seq` be there?
    fn may_hold(&mut self, key: KeyRef<'_>, version: Version, seq: Seq) -> bool;
}

/// Decides, key by key, which entries to keep.
pub struct Filter<'a> {
    /// Snapshot seqs, ascending.
    horizon: &'a [Seq],
    /// The expiry cutoff: entries that expired by this time are treated as tombstones.
    cut_ms: u64,
    /// The lowest version in any input.
    inputs_version_min: Version,
    /// The version and seq of the current key's previous entry.
    previous: Option<(Version, Seq)>,
    /// The seqs of the current key's tombstones and expired entries so far, in descending order.
    deletes: Vec<Seq>,
    /// The highest seq of a tombstone, purge or expired entry that was dropped as obsolete.
    dropped: Seq,
}

impl<'a> Filter<'a> {
    /// Creates a filter for one flush or compaction.
    pub const fn new(horizon: &'a [Seq], cut_ms: u64, inputs_version_min: Version) -> Self {
        Self { horizon, cut_ms, inputs_version_min, previous: None, deletes: Vec::new(), dropped: Seq::ZERO }
    }

    /// The highest seq of a tombstone, purge or expired entry that was dropped as obsolete.
    pub const fn dropped(&self) -> Seq {
        self.dropped
    }

    /// Resets the state for a new key.
    #[inline]
    pub fn begin_key(&mut self) {
        self.previous = None;
        self.deletes.clear();
    }

    #[inline]
    fn stripe(&self, seq: Seq) -> usize {
        match self.horizon {
            [only] => usize::from(seq > *only),
            _ => self.horizon.partition_point(|s| *s < seq),
        }
    }

    /// Whether `by` is newer than `seq` and in the same stripe.
    #[inline]
    fn shadows(&self, by: Seq, seq: Seq) -> bool {
        by > seq && self.stripe(by) == self.stripe(seq)
    }

    /// Decides on the key's next entry. `ranges` holds the seqs of the range tombstones that cover the key.
    #[inline]
    pub fn decide(
        &mut self,
        key: KeyRef<'_>,
        entry: &EntryRef<'_>,
        ranges: &[Seq],
        older: &mut impl Older,
    ) -> Fate {
        let shadowed =
            matches!(self.previous, Some((v, s)) if v == entry.version && self.shadows(s, entry.seq));
        self.previous = Some((entry.version, entry.seq));

        let newer = self.deletes.partition_point(|d| *d > entry.seq);
        let hidden_whole = self.deletes[..newer].last().is_some_and(|d| self.shadows(*d, entry.seq))
            || ranges.iter().any(|r| self.shadows(*r, entry.seq));
        let expired = entry.kind.has_value() && entry.is_expired(self.cut_ms);
        let is_delete = entry.kind == Kind::Delete || expired;

        // Remember the tombstone even if it is dropped below, because it hides the key's later entries.
        if is_delete && !hidden_whole {
            self.deletes.insert(newer, entry.seq);
        }
        if hidden_whole {
            // The newer tombstone covers everything that this entry shadows.
            return Fate::Drop;
        }

        if !is_delete && entry.kind != Kind::Purge {
            if !shadowed {
                return Fate::Keep;
            }
            // A shadowed entry that will expire will hide lower versions then.
            let lower_may_exist = entry.expires_at != 0
                && entry.version > Version(0)
                && (self.inputs_version_min < entry.version
                    || older.may_hold(key, Version(entry.version.0 - 1), entry.seq));
            return if lower_may_exist { Fate::Keep } else { Fate::Drop };
        }

        if entry.kind == Kind::Purge && shadowed {
            return Fate::Drop;
        }

        // A delete, an expired entry, or a purge.
        let in_oldest_stripe = self.stripe(entry.seq) == 0;
        let is_early = planted::is(Bug::DeleteDroppedEarly);
        if in_oldest_stripe && (is_early || !older.may_hold(key, entry.version, entry.seq)) {
            self.dropped = self.dropped.max(entry.seq);
            return if entry.kind == Kind::Purge { Fate::KeepWithNext } else { Fate::Drop };
        }
        if expired { Fate::KeepAsDelete } else { Fate::Keep }
    }
}
