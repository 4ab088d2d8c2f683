//! Upper bounds of the timestamps in a region's rows. They spare most writes the lookups of the key's newest
//! version and of the transaction's status record.
//!
//! 1. The *floor* covers everything written before it was set, under any leader. Hashed slots cover the
//!    writes since.
//! 2. A bound may be too high, which costs a lookup, but is never too low. So the bounds outlive a dropped
//!    proposal and a split.
//! 3. The floor holds for one leadership period (`Group::time_token`), because an election or a merge brings
//!    in rows that another leader wrote.

use nokv_db::CfId;
use nokv_db::core::formats::KeyRef;
use nokv_db::core::formats::key::key_hash;

use super::cache::Reservation;
use crate::group::control::COUNTER_BITS;
use crate::planted::{self, Bug};

/// The floor's lead over a fresh timestamp, in milliseconds. A store accepts timestamps up to the TSO's
/// published bound, which is about three seconds ahead. Each commit adds at most 1 to the highest timestamp,
/// so the remaining second has room for 260 million commits in a row during which the TSO does not advance.
/// Restores and imports are ordinary writes.
const FLOOR_LEAD_MS: u64 = 4000;
/// The number of hashed slots. Each write raises two slots, and the lower one is its bound. Other writes
/// cause a needless lookup only if they have raised both to the request's start timestamp, so the number of
/// slots has to exceed the writes in flight, not the keys.
const SLOTS: usize = 1024;

/// Upper bounds of the timestamps of one region's versions and status records.
#[derive(Debug, Default)]
pub(crate) struct RecentWrites {
    /// The leadership period in which `floor` was set.
    token: Option<u64>,
    floor: u64,
    /// The highest commit timestamp by hash of the key, and the highest start timestamp by hash of the
    /// transaction.
    slots: Option<(Box<[u64; SLOTS]>, Reservation)>,
    /// Whether anything was written since the last call of `evict`.
    is_in_use: bool,
}

fn version_hash(key: &[u8]) -> u64 {
    key_hash(KeyRef::new(CfId::DEFAULT, key))
}

fn outcome_hash(key: &[u8], start: u64) -> u64 {
    key_hash(KeyRef::new(CfId::WRITE, &(version_hash(key) ^ start).to_le_bytes()))
}

const fn slots_of(hash: u64) -> [usize; 2] {
    [(hash % SLOTS as u64) as usize, ((hash >> 32) % SLOTS as u64) as usize]
}

impl RecentWrites {
    /// Prepares for a command in the leadership period `token`. `fresh` is at least as high as a timestamp
    /// that was requested in this period, and as all timestamps accepted since; `None` if the leader has no
    /// such timestamp yet.
    pub(crate) fn prepare(&mut self, token: u64, fresh: Option<u64>) {
        if self.token != Some(token) {
            self.token = fresh.map(|_| token);
            if let Some(fresh) = fresh
                && !planted::is(Bug::EarlierWritesAreForgotten)
            {
                self.floor = self.floor.max(fresh.saturating_add(FLOOR_LEAD_MS << COUNTER_BITS));
            }
        }
    }

    fn bound(&self, hash: u64) -> u64 {
        let [first, second] = slots_of(hash);
        let recent = self.slots.as_ref().map_or(0, |(slots, _)| slots[first].min(slots[second]));
        if self.token.is_some() { self.floor.max(recent) } else { u64::MAX }
    }

    /// Whether `key` may have a version above `timestamp`.
    pub(crate) fn may_have_version_above(&self, key: &[u8], timestamp: u64) -> bool {
        self.bound(version_hash(key)) > timestamp
    }

    /// Whether `key` may have a status record of the transaction that started at `start`.
    pub(crate) fn may_have_outcome(&self, key: &[u8], start: u64) -> bool {
        self.bound(outcome_hash(key, start)) >= start
    }

    pub(super) fn add_version(&mut self, key: &[u8], commit: u64, reserve: impl FnOnce() -> Reservation) {
        self.raise(version_hash(key), commit, reserve);
    }

    pub(super) fn add_outcome(&mut self, key: &[u8], start: u64, reserve: impl FnOnce() -> Reservation) {
        self.raise(outcome_hash(key, start), start, reserve);
    }

    fn raise(&mut self, hash: u64, timestamp: u64, reserve: impl FnOnce() -> Reservation) {
        if self.slots.is_none() {
            let mut reservation = reserve();
            let fits = reservation.resize(size_of::<[u64; SLOTS]>());
            self.slots = fits.then(|| (Box::new([0; SLOTS]), reservation));
        }
        for slot in slots_of(hash) {
            let bound = self.slots.as_mut().map_or(&mut self.floor, |(slots, _)| &mut slots[slot]);
            *bound = timestamp.max(*bound);
        }
        self.is_in_use = true;
    }

    /// Folds the slots into the floor and frees them, if nothing was written since the last call.
    pub(super) fn evict(&mut self) {
        if !std::mem::take(&mut self.is_in_use)
            && let Some((slots, _)) = self.slots.take()
        {
            self.floor = slots.iter().copied().fold(self.floor, u64::max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::CacheMemory;
    use super::*;

    const LATER: u64 = 2 * (FLOOR_LEAD_MS << COUNTER_BITS);

    #[test]
    fn no_write_is_forgotten_with_or_without_memory_for_slots() {
        for memory in [CacheMemory::default(), CacheMemory::new(0)] {
            let mut recent = RecentWrites::default();
            recent.prepare(1, Some(0));
            recent.add_version(b"a", LATER + 9, || memory.reservation());
            recent.add_outcome(b"a", LATER + 8, || memory.reservation());
            for _ in 0..3 {
                assert!(recent.may_have_version_above(b"a", LATER + 8));
                assert!(recent.may_have_outcome(b"a", LATER + 8));
                assert!(!recent.may_have_version_above(b"a", LATER + 9));
                assert!(!recent.may_have_outcome(b"a", LATER + 10));
                recent.evict();
            }
            assert_eq!(memory.used(), 0);
        }
    }

    #[test]
    fn a_new_leadership_period_knows_nothing_until_it_has_a_fresh_timestamp() {
        let mut recent = RecentWrites::default();
        recent.prepare(1, Some(0));
        assert!(!recent.may_have_outcome(b"a", LATER));
        recent.prepare(2, None);
        assert!(recent.may_have_outcome(b"a", LATER) && recent.may_have_version_above(b"a", LATER));
        recent.prepare(2, Some(LATER));
        assert!(recent.may_have_outcome(b"a", LATER + 1) && !recent.may_have_outcome(b"a", 2 * LATER));
    }
}
