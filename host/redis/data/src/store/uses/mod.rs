//! Access recency and frequency of keys, for the `*-lru` and `*-lfu` eviction policies.
//!
//! The table is 8-way set-associative. It doubles when half full, up to 32 MiB for four million keys or less
//! under a small memory budget. Inserting into a full set replaces its coldest key, so an untracked key
//! counts as colder than any tracked one.
//!
//! ```text
//! slot     := tag (36 bits of a hash), use (28 bits); 0 is free
//! use, LRU := last access time, in 64 ms ticks since a base time
//! use, LFU := minute of the last update (20 bits), counter (8 bits)
//! ```
//! As in Redis, the counter is logarithmic and decays over time: 255 represents millions of accesses.

use std::hash::{BuildHasher, RandomState};

use nokv_db::internal::within_budget;

/// Slots per set.
const WAYS: usize = 8;
/// The minimum and maximum number of sets. Both are powers of two.
const SETS_MIN: usize = 1 << 10;
const SETS_MAX: usize = 1 << 19;
/// Maximum keys whose statistics are copied to or from a fork.
const EXCERPT_MAX: usize = 4096;
const USE_BITS: u32 = 28;
const USE_MAX: u64 = (1 << USE_BITS) - 1;
/// Access times are stored in ticks of 2^6 = 64 ms.
const TICK_BITS: u32 = 6;
const COUNTER_BITS: u32 = 8;
/// The initial counter, which gives a new key time to accumulate accesses.
const COUNTER_NEW: u8 = 5;
const MINUTE_MS: u64 = 60_000;
/// The coldness of an untracked key, higher than that of any tracked key.
pub const COLDEST: u64 = 1 << 32;

/// Which access statistic is tracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Noted {
    /// No statistic is tracked.
    #[default]
    Nothing,
    /// Last access time (LRU).
    Times,
    /// Access frequency (LFU), with `lfu-log-factor` and `lfu-decay-time`.
    Counts {
        /// The higher the factor, the more slowly the counter grows.
        log_factor: u32,
        /// Minutes per counter decrement; 0 disables decay.
        decay_minutes: u32,
    },
}

/// The table of access statistics.
#[derive(Default)]
pub struct Uses {
    noted: Noted,
    slots: Vec<u64>,
    used: usize,
    /// The base time from which the slots' ticks count, in Unix milliseconds.
    since_ms: u64,
    /// When tracking began.
    started_ms: u64,
    hasher: RandomState,
    /// RNG state for probabilistic counter increments.
    chance: u64,
    /// If set, only writes count as accesses.
    pub(super) ignores_reads: bool,
}

impl Uses {
    /// Sets the tracking mode. Switching to a different statistic clears the table.
    pub fn note(&mut self, noted: Noted, now_ms: u64) {
        let is_same = std::mem::discriminant(&noted) == std::mem::discriminant(&self.noted);
        self.noted = noted;
        if is_same {
            return;
        }
        self.slots = Vec::new();
        self.used = 0;
        if noted != Noted::Nothing {
            // The OS commits the reserved pages only when they are written.
            self.slots.reserve_exact(SETS_MAX * WAYS);
            self.slots.resize(SETS_MIN * WAYS, 0);
            // Put the base time in the past, so that access times before startup can be represented.
            self.since_ms = now_ms.saturating_sub((USE_MAX / 4) << TICK_BITS);
            self.started_ms = now_ms;
            self.chance = self.hasher.hash_one(now_ms) | 1;
        }
    }

    /// Sets whether only writes count as accesses, as the `*-lrm` (least recently modified) policies require.
    pub const fn ignore_reads(&mut self, ignores_reads: bool) {
        self.ignores_reads = ignores_reads;
    }

    /// Copies the statistics of `keys` into a small table for a fork.
    pub(super) fn excerpt(&self, keys: &[(u8, Vec<u8>)]) -> Self {
        if self.noted == Noted::Nothing {
            return Self::default();
        }
        let mut excerpt = Self { slots: vec![0; WAYS], used: 0, hasher: self.hasher.clone(), ..*self };
        for (space, key) in keys.iter().take(EXCERPT_MAX) {
            let tag = self.tag(*space, key);
            if let Some(at) = self.find(tag) {
                excerpt.set(tag, excerpt.find(tag), self.slots[at] & USE_MAX, self.started_ms);
            }
        }
        excerpt
    }

    /// Merges a fork's statistics into this table.
    pub(super) fn merge(&mut self, excerpt: &Self, now_ms: u64) {
        if (self.noted, self.since_ms) != (excerpt.noted, excerpt.since_ms) {
            return;
        }
        for slot in excerpt.slots.iter().filter(|slot| **slot != 0).take(EXCERPT_MAX) {
            let tag = slot >> USE_BITS;
            self.set(tag, self.find(tag), slot & USE_MAX, now_ms);
        }
    }

    /// The tracking mode.
    pub const fn noted(&self) -> Noted {
        self.noted
    }

    fn tag(&self, space: u8, key: &[u8]) -> u64 {
        self.hasher.hash_one((space, key)) >> USE_BITS
    }

    /// The index of the first slot in the tag's set.
    const fn first_slot(&self, tag: u64) -> usize {
        WAYS * (tag as usize & (self.slots.len() / WAYS - 1))
    }

    fn find(&self, tag: u64) -> Option<usize> {
        let set = self.first_slot(tag);
        (set..set + WAYS).find(|at| self.slots[*at] >> USE_BITS == tag && self.slots[*at] != 0)
    }

    /// Records an access to a key.
    pub fn touch(&mut self, space: u8, key: &[u8], now_ms: u64) {
        if self.noted == Noted::Nothing {
            return;
        }
        let tag = self.tag(space, key);
        let at = self.find(tag);
        let value = match self.noted {
            Noted::Counts { log_factor, .. } => {
                let counter = at.map(|at| self.counter(self.slots[at] & USE_MAX, now_ms));
                let counter = counter.map_or(COUNTER_NEW, |counter| self.raised(counter, log_factor));
                counted(counter, now_ms)
            }
            _ => self.ticks(now_ms),
        };
        self.set(tag, at, value, now_ms);
    }

    /// Sets the LRU idle time of a key.
    pub fn set_idle(&mut self, space: u8, key: &[u8], seconds: u64, now_ms: u64) {
        if self.noted == Noted::Times {
            let value = self.ticks(now_ms.saturating_sub(seconds.saturating_mul(1000)));
            let tag = self.tag(space, key);
            self.set(tag, self.find(tag), value, now_ms);
        }
    }

    /// Sets the LFU counter of a key.
    pub fn set_counter(&mut self, space: u8, key: &[u8], counter: u8, now_ms: u64) {
        if matches!(self.noted, Noted::Counts { .. }) {
            let tag = self.tag(space, key);
            self.set(tag, self.find(tag), counted(counter, now_ms), now_ms);
        }
    }

    fn set(&mut self, tag: u64, at: Option<usize>, value: u64, now_ms: u64) {
        let slot = tag << USE_BITS | value;
        if let Some(at) = at {
            self.slots[at] = slot;
            return;
        }
        if self.used * 2 > self.slots.len()
            && 2 * size_of_val(&*self.slots) <= within_budget(SETS_MAX * WAYS * size_of::<u64>())
        {
            self.grow();
        }
        let set = self.first_slot(tag);
        let coldest = (set..set + WAYS).max_by_key(|at| match self.slots[*at] {
            0 => u64::MAX,
            slot => self.coldness_of(slot & USE_MAX, now_ms),
        });
        if let Some(at) = coldest {
            self.used += usize::from(self.slots[at] == 0);
            self.slots[at] = slot;
        }
    }

    /// Doubles the table by splitting each set. This takes a few milliseconds for millions of keys.
    fn grow(&mut self) {
        let half = self.slots.len();
        self.slots.resize(2 * half, 0);
        let bit = (half / WAYS) as u64;
        let (old, new) = self.slots.split_at_mut(half);
        for (from, to) in old.iter_mut().zip(new) {
            if (*from >> USE_BITS) & bit != 0 {
                *to = std::mem::take(from);
            }
        }
    }

    /// Converts a time to ticks. 0 is reserved for free slots.
    fn ticks(&mut self, ms: u64) -> u64 {
        let ticks = ms.saturating_sub(self.since_ms) >> TICK_BITS;
        if ticks > USE_MAX {
            // Ticks overflow after about half a year. Rebase all times, clamping the oldest.
            let back = USE_MAX / 2;
            self.since_ms += back << TICK_BITS;
            for slot in self.slots.iter_mut().filter(|slot| **slot != 0) {
                *slot = *slot & !USE_MAX | (*slot & USE_MAX).saturating_sub(back).max(1);
            }
            return (ms.saturating_sub(self.since_ms) >> TICK_BITS).min(USE_MAX);
        }
        ticks.max(1)
    }

    /// A slot's LFU counter, decayed to `now_ms`.
    fn counter(&self, value: u64, now_ms: u64) -> u8 {
        let Noted::Counts { decay_minutes, .. } = self.noted else { return 0 };
        let minutes = (now_ms / MINUTE_MS).wrapping_sub(value >> COUNTER_BITS) & (USE_MAX >> COUNTER_BITS);
        let fallen = minutes.checked_div(u64::from(decay_minutes)).unwrap_or(0);
        (value as u8).saturating_sub(u8::try_from(fallen).unwrap_or(u8::MAX))
    }

    /// Increments an LFU counter with a probability that falls as the counter grows.
    fn raised(&mut self, counter: u8, log_factor: u32) -> u8 {
        self.chance ^= self.chance << 13;
        self.chance ^= self.chance >> 7;
        self.chance ^= self.chance << 17;
        let above = f64::from(counter.saturating_sub(COUNTER_NEW));
        let likelihood = 1.0 / (above * f64::from(log_factor) + 1.0);
        let is_raised = (self.chance >> 11) as f64 / (1u64 << 53) as f64 <= likelihood;
        counter.saturating_add(u8::from(is_raised))
    }

    fn coldness_of(&self, value: u64, now_ms: u64) -> u64 {
        match self.noted {
            // Roughly proportional to the time between two accesses.
            Noted::Counts { .. } => 1_000_000_000 / (u64::from(self.counter(value, now_ms)) + 1).pow(2),
            _ => (now_ms.saturating_sub(self.since_ms) >> TICK_BITS).saturating_sub(value),
        }
    }

    /// A key's eviction priority. Twice the value means idle for twice as long, or accessed half as often.
    pub fn coldness(&self, space: u8, key: &[u8], now_ms: u64) -> u64 {
        if self.noted == Noted::Nothing {
            return 0;
        }
        let at = self.find(self.tag(space, key));
        at.map_or(COLDEST, |at| self.coldness_of(self.slots[at] & USE_MAX, now_ms))
    }

    /// Seconds since the last access, or since tracking began for an untracked key. 0 unless in LRU mode.
    pub fn idle_seconds(&self, space: u8, key: &[u8], now_ms: u64) -> u64 {
        if self.noted != Noted::Times {
            return 0;
        }
        let at = self.find(self.tag(space, key));
        let used = at.map_or(self.started_ms, |at| self.since_ms + ((self.slots[at] & USE_MAX) << TICK_BITS));
        now_ms.saturating_sub(used) / 1000
    }

    /// The LFU counter of a key, or `None` unless in LFU mode.
    pub fn counter_of(&self, space: u8, key: &[u8], now_ms: u64) -> Option<u8> {
        let is_counted = matches!(self.noted, Noted::Counts { .. });
        let at = is_counted.then(|| self.find(self.tag(space, key)))?;
        Some(at.map_or(0, |at| self.counter(self.slots[at] & USE_MAX, now_ms)))
    }
}

/// Packs a counter with the current minute.
const fn counted(counter: u8, now_ms: u64) -> u64 {
    ((now_ms / MINUTE_MS) << COUNTER_BITS | counter as u64) & USE_MAX
}

#[cfg(test)]
mod tests;
