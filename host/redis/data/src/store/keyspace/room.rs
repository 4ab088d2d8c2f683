//! Data size accounting, access tracking and eviction.
//!
//! Eviction scans the keys cyclically in key order, or the expiry index for the `volatile-*` policies. It samples
//! a batch of keys at a time and evicts the coldest, one for every `maxmemory-samples`. This opens few cursors,
//! needs no in-memory key list, and eventually visits every key.

use std::collections::VecDeque;

use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{self, Kind, SPACES};
use nokv_core::read::point::Value;

use super::super::backend::Table;
use super::super::effects::Class;
use super::super::field_expiry::{INDEX_VALUE, first_of};
use super::super::sizes;
use super::super::uses::Uses;
use super::{Found, Keyspace};
use crate::eviction::Policy;
use crate::fail::Answer;

/// Maximum candidates from one sampling pass.
const FOUND_MAX: usize = 32;
/// Sampling passes without an eviction after which warm candidates are accepted too.
const VAIN_LOOKS_MAX: usize = 8;

/// An eviction candidate.
#[derive(Debug)]
struct Candidate {
    space: u8,
    key: Vec<u8>,
    coldness: u64,
}

/// State of the eviction scan (the clock hand).
#[derive(Debug, Default)]
pub(super) struct Hand {
    /// The policy under which the candidates were chosen.
    policy: Policy,
    space: u8,
    /// The key or expiry index row at which the scan resumes.
    next: Vec<u8>,
    /// Candidates from the last sampling pass, best first.
    found: VecDeque<Candidate>,
    /// Moving average of the coldness (eviction priority) of recent candidates.
    usual: u64,
}

impl Keyspace {
    /// Starts measuring the data size, unless it is known or already being measured.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn need_size(&mut self) -> Answer<()> {
        self.counts.need_bytes(self.txn.backend())
    }

    /// The data size in bytes, including uncommitted changes, or `None` until it is measured. See
    /// [`super::super::sizes`].
    pub fn size(&mut self) -> Option<u64> {
        let pending: i64 = self.effects.counts.bytes.iter().sum();
        self.counts.bytes().map(|total| total.saturating_add_signed(pending))
    }

    /// Encodes the data sizes for a clean shutdown, if they are known.
    pub fn size_to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        self.counts.bytes_to_store(seq)
    }

    /// The LRU/LFU statistics.
    pub const fn uses(&mut self) -> &mut Uses {
        &mut self.uses
    }

    /// Stops the current command's lookups from updating LRU/LFU statistics.
    pub const fn spare_uses(&mut self) {
        self.spares_uses = true;
    }

    /// Records an access to a key that was found or created.
    pub(super) fn used(&mut self, space: u8, key: &[u8]) {
        if !self.spares_uses && (self.takes_expired || !self.uses.ignores_reads) {
            match &mut self.footprint {
                Some(footprint) => footprint.note(super::prepared::Access::Use, space, key),
                None => self.uses.touch(space, key, self.now),
            }
        }
    }

    /// Subtracts the size of a key that is about to be deleted without having been read.
    pub(super) fn unweigh(&mut self, space: u8, key: &[u8]) -> Answer<()> {
        if !self.is_shared
            && let Some(found) = self.found_unread(space, key)?
        {
            self.effects.counts.weigh(space, 0, sizes::of_key(key) + found.weight);
            self.count_volatile_hash(space, first_of(found.kind as u8, &found.value), None);
        }
        Ok(())
    }

    /// Looks up a key even if it has expired. Reads the value only if it is a collection head.
    fn found_unread(&mut self, space: u8, key: &[u8]) -> Answer<Option<Found>> {
        let table = Table::Keys(space);
        let Some(measure) = self.txn.measure(table, key)? else { return Ok(None) };
        let kind = Kind::from_byte(measure.kind).unwrap_or(Kind::String);
        let (value, weight) = if kind.is_single() {
            (Value::owned(Vec::new()), measure.len)
        } else {
            let Some(stored) = self.txn.get(table, key)? else { return Ok(None) };
            let weight =
                StoredValue::collection(stored.kind, &stored.value).map_or(0, |value| value.weight());
            (stored.value, weight)
        };
        Ok(Some(Found { kind, expires_at: measure.expires_at, value, weight }))
    }

    /// Evicts keys in the transaction until the data size is at most `bytes` or `limit` keys are evicted. Returns
    /// their number. If the data is still too large, 0 means that no key is evictable.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn evict(&mut self, policy: Policy, samples: usize, bytes: u64, limit: usize) -> Answer<usize> {
        if self.hand.policy != policy {
            self.hand = Hand { policy, ..Hand::default() };
        }
        let (mut gone, mut vain) = (0, 0);
        while gone < limit && self.size().is_some_and(|size| size > bytes) {
            if let Some(candidate) = self.hand.found.pop_front() {
                if self.evict_one(&candidate, policy)? {
                    (gone, vain) = (gone + 1, 0);
                }
                continue;
            }
            if vain > VAIN_LOOKS_MAX || !self.sample_keys(policy, samples)? {
                break;
            }
            // Adjacent keys often have similar access patterns, so skip warm ranges, except on the last pass.
            if vain < VAIN_LOOKS_MAX {
                let least = self.hand.usual / 4 * 3;
                self.hand.found.retain(|candidate| candidate.coldness >= least);
            }
            vain += 1;
        }
        Ok(gone)
    }

    fn evict_one(&mut self, candidate: &Candidate, policy: Policy) -> Answer<bool> {
        let Candidate { space, key, coldness } = candidate;
        let Some(found) = self.found_unread(*space, key)? else { return Ok(false) };
        // Skip a key that was accessed or lost its expiry after it was sampled.
        let is_warmer =
            (policy.is_lru() || policy.is_lfu()) && self.uses.coldness(*space, key, self.now) < *coldness;
        if is_warmer || policy.is_volatile() && found.expires_at == 0 {
            return Ok(false);
        }
        self.evict_found(*space, key, &found).map(|()| true)
    }

    /// Evicts those of `keys` that the policy allows, in their order, until `bytes` are free. Returns the freed bytes.
    ///
    /// # Errors
    /// The store's error.
    #[doc(hidden)]
    pub fn evict_keys(&mut self, keys: &[(u8, Vec<u8>)], policy: Policy, bytes: u64) -> Answer<u64> {
        let mut freed = 0;
        for (space, key) in keys {
            if freed >= bytes {
                break;
            }
            let found = self.found_unread(*space, key)?;
            if let Some(found) = found.filter(|found| !policy.is_volatile() || found.expires_at != 0) {
                self.evict_found(*space, key, &found)?;
                freed += sizes::of_key(key) + found.weight;
            }
        }
        Ok(freed)
    }

    fn evict_found(&mut self, space: u8, key: &[u8], found: &Found) -> Answer<()> {
        let db = self.db_of(space);
        self.remove_found(db, key, found)?;
        self.effects.evicted += 1;
        if self.effects.stream.is_on {
            self.effects.stream.say(db, vec![b"DEL".to_vec(), key.to_vec()]);
        }
        self.effects.event(Class::EVICTED, "evicted", db, key);
        Ok(())
    }

    /// Samples the next batch of keys. Returns false if no database has a candidate.
    fn sample_keys(&mut self, policy: Policy, samples: usize) -> Answer<bool> {
        if policy == Policy::VolatileTtl {
            return self.sample_next_expiring();
        }
        let mut seen = Vec::new();
        let wanted = samples.saturating_mul(FOUND_MAX);
        let began = (self.hand.space, self.hand.next.clone());
        // The last turn wraps around to the first space and covers the keys before the starting position.
        for turn in 0..=SPACES {
            let until = (turn == SPACES).then_some(&began.1[..]);
            let is_through = self.sample_space(policy, until, wanted, &mut seen)?;
            if !is_through || (turn + 1 == SPACES && began.1.is_empty()) {
                break;
            }
        }
        seen.sort_by_key(|candidate| std::cmp::Reverse(candidate.coldness));
        seen.truncate(seen.len().div_ceil(samples.max(1)));
        if policy.is_lru() || policy.is_lfu() {
            let coldness = seen.last().map_or(0, |candidate| candidate.coldness);
            let before = if self.hand.usual == 0 { coldness } else { self.hand.usual };
            self.hand.usual = before - before / 8 + coldness / 8;
        }
        self.hand.found = seen.into();
        Ok(!self.hand.found.is_empty())
    }

    /// Samples one space until `seen` has `wanted` keys. Returns true if it reached the end and moved to the next
    /// space.
    fn sample_space(
        &mut self,
        policy: Policy,
        until: Option<&[u8]>,
        wanted: usize,
        seen: &mut Vec<Candidate>,
    ) -> Answer<bool> {
        let (space, from) = (self.hand.space, std::mem::take(&mut self.hand.next));
        let is_volatile = policy.is_volatile();
        let mut cursor = if is_volatile {
            // Resume at the saved position, to avoid scanning the tombstones of earlier rows.
            let first = if from.is_empty() { self.due.resume_key(space) } else { from.clone() };
            self.txn.scan(Table::Expiries, &first, Some(until.unwrap_or(&[space + 1])), false)?
        } else {
            self.txn.scan(Table::Keys(space), &from, until, false)?
        };
        let (mut first, mut is_through) = (None, true);
        while cursor.advance()? {
            let row = cursor.key();
            if seen.len() == wanted {
                self.hand.next = row.to_vec();
                is_through = false;
                break;
            }
            let key = if is_volatile {
                let (time, key) = redis::split_expiry_key(row)?;
                first.get_or_insert_with(|| (time, key.to_vec()));
                if cursor.entry()?.value[..] == *INDEX_VALUE {
                    continue;
                }
                key
            } else {
                row
            };
            let coldness = if policy.is_lru() || policy.is_lfu() {
                self.uses.coldness(space, key, self.now)
            } else {
                crate::types::random::below(u64::MAX)
            };
            seen.push(Candidate { space, key: key.to_vec(), coldness });
        }
        drop(cursor);
        if is_volatile && from.is_empty() && until.is_none() && (is_through || first.is_some()) {
            self.due.move_to(space, first.unwrap_or((u64::MAX, Vec::new())));
        }
        if is_through {
            self.hand.space = (space + 1) % SPACES as u8;
        }
        Ok(is_through)
    }

    /// Looks for the keys that expire next.
    fn sample_next_expiring(&mut self) -> Answer<bool> {
        let mut seen = Vec::new();
        for space in 0..SPACES as u8 {
            // Resume at the saved position, to avoid scanning the tombstones of earlier rows.
            let from = self.due.resume_key(space);
            let mut cursor = self.txn.scan(Table::Expiries, &from, Some(&[space + 1]), false)?;
            let (mut first, wanted) = (None, seen.len() + FOUND_MAX);
            while seen.len() < wanted && cursor.advance()? {
                let (time, key) = redis::split_expiry_key(cursor.key())?;
                first.get_or_insert_with(|| (time, key.to_vec()));
                if cursor.entry()?.value[..] != *INDEX_VALUE {
                    seen.push((time, Candidate { space, key: key.to_vec(), coldness: 0 }));
                }
            }
            drop(cursor);
            self.due.move_to(space, first.unwrap_or((u64::MAX, Vec::new())));
        }
        seen.sort_by_key(|(time, _)| *time);
        self.hand.found = seen.into_iter().take(FOUND_MAX).map(|(_, candidate)| candidate).collect();
        Ok(!self.hand.found.is_empty())
    }
}
