//! Data size accounting, access tracking and eviction.
//!
//! Eviction takes a batch of keys at a time from the [`Sampler`], and evicts the coldest, one for every
//! `maxmemory-samples`.
//!
//! When that needs the disk, a fork deletes the victims and scans the next samples. Only the server's
//! keyspace has the access statistics, so it ranks the samples in between.

use std::collections::VecDeque;

use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{self, Kind, SPACES};
use nokv_core::read::point::Value;

use super::super::backend::{Stored, Table};
use super::super::effects::Class;
use super::super::field_expiry::first_of;
use super::super::sizes;
use super::super::uses::Uses;
use super::expiry::read_collection;
use super::{Found, Keyspace, SampleSpec, Sampler};
use crate::eviction::Policy;
use crate::fail::{Answer, Fail};

/// Maximum candidates from one sampling pass.
const FOUND_MAX: usize = 32;
/// Sampling passes without an eviction after which warm candidates are accepted too.
const VAIN_LOOKS_MAX: usize = 8;

/// The sampling passes that a fork scans ahead.
const PASSES_AHEAD: usize = 4;
/// How long a fork's empty sampling pass counts as proof that no key is evictable.
const EMPTY_PASS_MS: u64 = 500;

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
    sampler: Sampler,
    /// Candidates from the last sampling pass, best first.
    found: VecDeque<Candidate>,
    /// Sampling passes that a fork has scanned, and that are not ranked yet.
    scanned: VecDeque<Vec<Candidate>>,
    /// The time after which an empty pass in `scanned` no longer proves that no key is evictable.
    scanned_until: u64,
    /// Moving average of the coldness (eviction priority) of recent candidates.
    usual: u64,
}

impl Hand {
    fn follow(&mut self, policy: Policy) {
        if self.policy != policy {
            *self = Self { policy, ..Self::default() };
        }
    }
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

    /// The LRU/LFU statistics.
    pub const fn uses(&mut self) -> &mut Uses {
        &mut self.uses
    }

    /// Stops the current command's lookups from updating LRU/LFU statistics.
    pub const fn spare_uses(&mut self) {
        self.command.spares_uses = true;
    }

    /// Records an access to a key that was found or created.
    pub(super) fn used(&mut self, space: u8, key: &[u8]) {
        if !self.command.spares_uses && (self.command.takes_expired || !self.uses.ignores_reads) {
            match &mut self.footprint {
                Some(footprint) => footprint.note(super::prepared::Access::Use, space, key),
                None => self.uses.touch(space, key, self.txn.now()),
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

    /// Evicts keys in the transaction until the data size is at most `bytes` or `limit` keys are evicted.
    /// Returns their number. If the data is still too large, 0 means that no key is evictable.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn evict(&mut self, policy: Policy, samples: usize, bytes: u64, limit: usize) -> Answer<usize> {
        self.hand.follow(policy);
        let mut tried = Vec::new();
        let mut vain = 0;
        let mut gone = 0;

        while gone < limit && self.size().is_some_and(|size| size > bytes) {
            if let Some(candidate) = self.next_victim() {
                let freed = self.evict_one(candidate.space, &candidate.key, policy);
                tried.push(candidate);
                // After an error the transaction is lost, so put all tried candidates back.
                if freed.inspect_err(|_| {
                    for lost in tried.drain(..).rev() {
                        self.hand.found.push_front(lost);
                    }
                })? > 0
                {
                    gone += 1;
                    vain = 0;
                }
                continue;
            }

            if vain > VAIN_LOOKS_MAX {
                break;
            }
            let is_fresh = self.hand.scanned.is_empty();
            let seen =
                match self.hand.scanned.pop_front().map_or_else(|| self.sample_keys(policy, samples), Ok) {
                    Ok(seen)
                        if seen.is_empty() && (is_fresh || self.txn.now() <= self.hand.scanned_until) =>
                    {
                        break;
                    }
                    Err(Fail::Store(nokv_core::Error::WouldBlock)) if gone > 0 => break,
                    seen => seen?,
                };
            self.rank(seen, samples, vain < VAIN_LOOKS_MAX);
            vain += usize::from(is_fresh);
        }
        Ok(gone)
    }

    /// Takes the next candidate, skipping those that were accessed after they were ranked.
    fn next_victim(&mut self) -> Option<Candidate> {
        let is_by_use = self.hand.policy.is_lru() || self.hand.policy.is_lfu();
        std::iter::from_fn(|| self.hand.found.pop_front())
            .find(|of| !is_by_use || self.uses.coldness(of.space, &of.key, self.txn.now()) >= of.coldness)
    }

    /// Adds the coldest keys of a sampling pass to the candidates.
    fn rank(&mut self, mut seen: Vec<Candidate>, samples: usize, skips_warm: bool) {
        let usual = self.hand.usual;
        let policy = self.hand.policy;
        let is_by_use = policy.is_lru() || policy.is_lfu();

        if policy != Policy::VolatileTtl {
            for of in &mut seen {
                of.coldness = if is_by_use {
                    self.uses.coldness(of.space, &of.key, self.txn.now())
                } else {
                    crate::types::random::below(u64::MAX)
                };
            }
            seen.sort_by_key(|candidate| std::cmp::Reverse(candidate.coldness));
            seen.truncate(seen.len().div_ceil(samples.max(1)));
        }

        if let Some(last) = seen.last()
            && is_by_use
        {
            let before = if usual == 0 { last.coldness } else { usual };
            self.hand.usual = before - before / 8 + last.coldness / 8;
        }

        // Adjacent keys often have similar access patterns, so whole ranges can be too warm.
        let least = if skips_warm { self.hand.usual / 4 * 3 } else { 0 };
        self.hand.found.extend(seen.into_iter().filter(|candidate| candidate.coldness >= least));
    }

    /// Moves the eviction scan to `fork`, until [`Keyspace::absorb`].
    pub fn lend_victims(&mut self, fork: &mut Self, policy: Policy, samples: usize) {
        self.hand.follow(policy);
        while let Some(seen) = self.hand.scanned.pop_front() {
            self.rank(seen, samples, true);
        }
        let found = std::iter::from_fn(|| self.next_victim()).collect();
        fork.hand = Hand { found, ..std::mem::take(&mut self.hand) };
    }

    pub(super) fn take_back_victims(&mut self, fork: &mut Self) {
        if fork.hand.policy != Policy::default() {
            self.hand =
                Hand { scanned_until: self.txn.now() + EMPTY_PASS_MS, ..std::mem::take(&mut fork.hand) };
        }
    }

    /// In a fork: evicts the lent victims until `bytes` are free, with their reads overlapped, and scans for
    /// the next ones.
    ///
    /// # Errors
    /// The store's error.
    pub fn evict_lent(&mut self, samples: usize, mut bytes: u64) -> Answer<()> {
        let Hand { policy, ref found, .. } = self.hand;
        self.txn.backend().read_ahead(found.len(), &|backend, at| {
            let Candidate { space, key, .. } = &found[at];
            let stored = backend.get_metadata(Table::Keys(*space), key)?.map(|(stored, _)| stored);
            let has_rows = |of: &Stored| {
                Kind::from_byte(of.kind).is_some_and(|kind| !kind.is_single())
                    && !redis::packed::is_packed(&of.value)
            };
            let head = stored.filter(has_rows).and_then(|stored| redis::Head::decode(&stored.value).ok());
            head.map_or(Ok(()), |head| read_collection(backend, *space, (key, head.collection)))
        })?;

        while bytes > 0
            && !self.is_step_full()
            && let Some(victim) = self.hand.found.pop_front()
        {
            bytes = bytes.saturating_sub(self.evict_one(victim.space, &victim.key, policy)?);
        }

        // The keys that expire next are the same in each pass.
        let passes = if policy == Policy::VolatileTtl { 1 } else { PASSES_AHEAD };
        while self.hand.found.is_empty() && self.hand.scanned.len() < passes {
            let seen = self.sample_keys(policy, samples)?;
            let is_all = seen.len() < samples.saturating_mul(FOUND_MAX);
            // An empty pass refuses the next write, so it is kept only for one that is waiting.
            if !seen.is_empty() || self.effects.evicted == 0 {
                self.hand.scanned.push_back(seen);
            }
            if is_all {
                break;
            }
        }
        Ok(())
    }

    /// Evicts those of `keys` that the policy allows, in their order, until `bytes` are free. Returns the
    /// freed bytes.
    ///
    /// # Errors
    /// The store's error.
    pub fn evict_keys(&mut self, keys: &[(u8, Vec<u8>)], policy: Policy, bytes: u64) -> Answer<u64> {
        let mut freed = 0;
        for (space, key) in keys {
            if freed >= bytes {
                break;
            }
            freed += self.evict_one(*space, key, policy)?;
        }
        Ok(freed)
    }

    /// Evicts one key, and returns the freed bytes: 0 if the key is gone, or has lost the expiry that the
    /// policy needs.
    fn evict_one(&mut self, space: u8, key: &[u8], policy: Policy) -> Answer<u64> {
        let found = self.found_unread(space, key)?;
        let Some(found) = &found.filter(|found| !policy.is_volatile() || found.expires_at != 0) else {
            return Ok(0);
        };
        let db = self.db_of(space);
        self.remove_found(db, key, found)?;
        self.effects.evicted += 1;
        if self.effects.stream.is_on {
            self.effects.stream.say(db, vec![b"DEL".to_vec(), key.to_vec()]);
        }
        self.effects.event(Class::EVICTED, "evicted", db, key);
        Ok(sizes::of_key(key) + found.weight)
    }

    /// Samples the next batch of keys. It is empty if no database has a candidate.
    fn sample_keys(&mut self, policy: Policy, samples: usize) -> Answer<Vec<Candidate>> {
        let keys = if policy == Policy::VolatileTtl { FOUND_MAX } else { samples.saturating_mul(FOUND_MAX) };
        let spec = SampleSpec { policy, keys, bytes: usize::MAX };
        let spaces = (0..SPACES as u8).collect();
        let seen = self.hand.sampler.sample_from(&self.txn, &mut self.due, spaces, spec)?;
        Ok(seen.into_iter().map(|(space, key)| Candidate { space, key, coldness: 0 }).collect())
    }
}
