//! How much the data takes, who is cold, and who goes to make room.
//!
//! Eviction walks over the keys in their order, round and round (over those with an expiry in the order of time, for the policies
//! `volatile-*`). It looks at some hundred at a time and lets the coldest of them go: of `maxmemory-samples` keys, one. So it
//! opens few cursors, needs no list of all keys, and each key gets its turn.

use std::collections::VecDeque;

use nokv_core::formats::redis::{self, Kind, SPACES};
use nokv_core::read::point::Value;

use super::super::backend::Table;
use super::super::effects::Class;
use super::super::field_expiry::INDEX_VALUE;
use super::super::sizes;
use super::super::uses::Uses;
use super::{Found, Keyspace};
use crate::eviction::Policy;
use crate::fail::Answer;

/// Keys that may go after one look around, at most.
const FOUND_MAX: usize = 32;
/// Looks around that find no key which may go.
const VAIN_LOOKS_MAX: usize = 8;

/// A key that may go.
#[derive(Debug)]
struct Candidate {
    space: u8,
    key: Vec<u8>,
    coldness: u64,
}

/// Where eviction is.
#[derive(Debug, Default)]
pub(super) struct Hand {
    /// Whom it looked for.
    policy: Policy,
    space: u8,
    /// The first key, or row, that it did not see yet.
    next: Vec<u8>,
    /// The best ones of its last look, the best first.
    found: VecDeque<Candidate>,
    /// How cold those were that it found lately, on average.
    usual: u64,
}

impl Keyspace {
    /// The data is to be measured, if it is not.
    ///
    /// # Errors
    /// What the store met.
    pub fn need_size(&mut self) -> Answer<()> {
        self.sizes.need(self.txn.backend())
    }

    /// Bytes of the data, with what the transaction under way changed; `None` until it is measured. See
    /// [`super::super::sizes`].
    pub fn size(&mut self) -> Option<u64> {
        let pending: i64 = self.effects.counts.bytes.iter().sum();
        self.sizes.total().map(|total| total.saturating_add_signed(pending))
    }

    /// What a clean stop notes of it.
    pub fn size_to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        self.sizes.to_store(seq)
    }

    /// When keys were used, or how often.
    pub const fn uses(&mut self) -> &mut Uses {
        &mut self.uses
    }

    /// The command under way does not use the keys that it finds.
    pub const fn spare_uses(&mut self) {
        self.spares_uses = true;
    }

    /// A key was found, or made.
    pub(super) fn used(&mut self, space: u8, key: &[u8]) {
        if !self.spares_uses && (self.takes_expired || !self.uses.ignores_reads) {
            self.uses.touch(space, key, self.now);
        }
    }

    /// The entry of a key is about to be deleted without having been looked at.
    pub(super) fn unweigh(&mut self, space: u8, key: &[u8]) -> Answer<()> {
        if self.sizes.are_needed()
            && let Some(found) = self.found_unread(space, key)?
        {
            self.effects.counts.weigh(space, 0, sizes::of_key(key) + found.weight);
        }
        Ok(())
    }

    /// What a key holds, also if its time has come; a string without its value.
    fn found_unread(&mut self, space: u8, key: &[u8]) -> Answer<Option<Found>> {
        let table = Table::Keys(space);
        let Some(measure) = self.txn.measure(table, key)? else { return Ok(None) };
        let kind = Kind::from_byte(measure.kind).unwrap_or(Kind::String);
        let (value, weight) = if kind.is_single() {
            (Value::owned(Vec::new()), measure.len)
        } else {
            let Some(stored) = self.txn.get(table, key)? else { return Ok(None) };
            let weight = redis::Head::decode(&stored.value).map_or(0, |head| super::weight_of_head(&head));
            (stored.value, weight)
        };
        Ok(Some(Found { kind, expires_at: measure.expires_at, value, weight }))
    }

    /// Takes keys out, within the transaction, until the data has at most `bytes` or `limit` keys went; gives their number. 0
    /// says that there is none that may go.
    ///
    /// # Errors
    /// What the store met.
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
            if vain > VAIN_LOOKS_MAX || !self.look_around(policy, samples)? {
                break;
            }
            // Neighbours are often used alike: where all are warm, it goes on. But one has to go.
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
        // It was used since, or lost its expiry.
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

    /// Looks at the next keys; false if there is none in all databases.
    fn look_around(&mut self, policy: Policy, samples: usize) -> Answer<bool> {
        if policy == Policy::VolatileTtl {
            return self.look_at_soonest();
        }
        let mut seen = Vec::new();
        let wanted = samples.saturating_mul(FOUND_MAX);
        let began = (self.hand.space, self.hand.next.clone());
        // Back in the first space it sees what stands before the place where it began.
        for turn in 0..=SPACES {
            let until = (turn == SPACES).then_some(&began.1[..]);
            let is_through = self.look_at_space(policy, until, wanted, &mut seen)?;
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

    /// Looks at keys of one space until there are `wanted`; true if it came to the end, and to the next space.
    fn look_at_space(
        &mut self,
        policy: Policy,
        until: Option<&[u8]>,
        wanted: usize,
        seen: &mut Vec<Candidate>,
    ) -> Answer<bool> {
        let (space, from) = (self.hand.space, std::mem::take(&mut self.hand.next));
        let is_volatile = policy.is_volatile();
        let mut cursor = if is_volatile {
            // What stood before the first row is deleted, and would be walked over.
            let first = if from.is_empty() { self.due.place(space) } else { from.clone() };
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
    fn look_at_soonest(&mut self) -> Answer<bool> {
        let mut seen = Vec::new();
        for space in 0..SPACES as u8 {
            // Not from the first row that there ever was: what went before is deleted, and would be walked over.
            let from = self.due.place(space);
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
