//! When keys were used last, or how often: what the policies `*-lru` and `*-lfu` go by.
//!
//! A table of sets of eight keys. It doubles whenever half of it is used, up to 32 MiB for four million keys. A key that finds
//! its set full takes the place of the coldest one. So a key that is not there is colder than those that are.
//!
//! ```text
//! slot     := tag (36 bits of a hash), use (28 bits); 0 is free
//! use, LRU := time of the last use, in 64 ms since a base
//! use, LFU := minute of the last look (20 bits), counter (8 bits)
//! ```
//! The counter rises the more rarely the higher it is, and falls with time, as in Redis: 255 stands for millions of uses.

use std::hash::{BuildHasher, RandomState};

/// Keys of a set.
const WAYS: usize = 8;
/// Both are powers of two.
const SETS_MIN: usize = 1 << 10;
const SETS_MAX: usize = 1 << 19;
/// Keys whose uses pass between the server and one fork.
const EXCERPT_MAX: usize = 4096;
const USE_BITS: u32 = 28;
const USE_MAX: u64 = (1 << USE_BITS) - 1;
/// A unit of time is 64 ms.
const TICK_BITS: u32 = 6;
const COUNTER_BITS: u32 = 8;
/// The counter of a new key, which needs time to gather uses.
const COUNTER_NEW: u8 = 5;
const MINUTE_MS: u64 = 60_000;
/// The coldness of a key that is not there: more than any other.
pub const COLDEST: u64 = 1 << 32;

/// What is noted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Noted {
    /// Nothing.
    #[default]
    Nothing,
    /// The time of the last use.
    Times,
    /// How often: `lfu-log-factor` and `lfu-decay-time`.
    Counts {
        /// How rarely the counter rises.
        log_factor: u32,
        /// Minutes after which it falls by one; 0 for never.
        decay_minutes: u32,
    },
}

/// The table.
#[derive(Default)]
pub struct Uses {
    noted: Noted,
    slots: Vec<u64>,
    used: usize,
    /// Time 0 of the slots, in Unix milliseconds.
    since_ms: u64,
    /// When it began.
    started_ms: u64,
    hasher: RandomState,
    /// Chance, for the counters.
    chance: u64,
    /// Only writes count as uses.
    pub(super) ignores_reads: bool,
}

impl Uses {
    /// Notes this from now on. What was noted of another kind is forgotten.
    pub fn note(&mut self, noted: Noted, now_ms: u64) {
        let is_same = std::mem::discriminant(&noted) == std::mem::discriminant(&self.noted);
        self.noted = noted;
        if is_same {
            return;
        }
        (self.slots, self.used) = (Vec::new(), 0);
        if noted != Noted::Nothing {
            // The system gives memory as it is written to.
            self.slots.reserve_exact(SETS_MAX * WAYS);
            self.slots.resize(SETS_MIN * WAYS, 0);
            // Times before the start can be noted, too.
            self.since_ms = now_ms.saturating_sub((USE_MAX / 4) << TICK_BITS);
            self.started_ms = now_ms;
            self.chance = self.hasher.hash_one(now_ms) | 1;
        }
    }

    /// Chooses whether only writes count as uses, as the policies `*-lrm` want.
    #[doc(hidden)]
    pub const fn ignore_reads(&mut self, ignores_reads: bool) {
        self.ignores_reads = ignores_reads;
    }

    /// A small table for a fork, with what is known of `keys`.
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

    /// Takes over what a fork has noted.
    pub(super) fn merge(&mut self, excerpt: &Self, now_ms: u64) {
        if (self.noted, self.since_ms) != (excerpt.noted, excerpt.since_ms) {
            return;
        }
        for slot in excerpt.slots.iter().filter(|slot| **slot != 0).take(EXCERPT_MAX) {
            let tag = slot >> USE_BITS;
            self.set(tag, self.find(tag), slot & USE_MAX, now_ms);
        }
    }

    /// What is noted?
    pub const fn noted(&self) -> Noted {
        self.noted
    }

    fn tag(&self, space: u8, key: &[u8]) -> u64 {
        self.hasher.hash_one((space, key)) >> USE_BITS
    }

    /// Where the set of a tag begins.
    const fn set_of(&self, tag: u64) -> usize {
        WAYS * (tag as usize & (self.slots.len() / WAYS - 1))
    }

    fn find(&self, tag: u64) -> Option<usize> {
        let set = self.set_of(tag);
        (set..set + WAYS).find(|at| self.slots[*at] >> USE_BITS == tag && self.slots[*at] != 0)
    }

    /// A key was used.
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

    /// Notes that a key was used last so many seconds ago.
    pub fn set_idle(&mut self, space: u8, key: &[u8], seconds: u64, now_ms: u64) {
        if self.noted == Noted::Times {
            let value = self.ticks(now_ms.saturating_sub(seconds.saturating_mul(1000)));
            let tag = self.tag(space, key);
            self.set(tag, self.find(tag), value, now_ms);
        }
    }

    /// Notes the counter of a key.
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
        if self.used * 2 > self.slots.len() && self.slots.len() < SETS_MAX * WAYS {
            self.grow();
        }
        let set = self.set_of(tag);
        let coldest = (set..set + WAYS).max_by_key(|at| match self.slots[*at] {
            0 => u64::MAX,
            slot => self.coldness_of(slot & USE_MAX, now_ms),
        });
        if let Some(at) = coldest {
            self.used += usize::from(self.slots[at] == 0);
            self.slots[at] = slot;
        }
    }

    /// Twice as many sets: each shares its keys with a new one. That takes some milliseconds for millions of keys.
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

    /// A time as a slot has it; 0 is that of a free one.
    fn ticks(&mut self, ms: u64) -> u64 {
        let ticks = ms.saturating_sub(self.since_ms) >> TICK_BITS;
        if ticks > USE_MAX {
            // Half a year has passed: all times move back, and the oldest ones become one.
            let back = USE_MAX / 2;
            self.since_ms += back << TICK_BITS;
            for slot in self.slots.iter_mut().filter(|slot| **slot != 0) {
                *slot = *slot & !USE_MAX | (*slot & USE_MAX).saturating_sub(back).max(1);
            }
            return (ms.saturating_sub(self.since_ms) >> TICK_BITS).min(USE_MAX);
        }
        ticks.max(1)
    }

    /// The counter of a use as it has fallen until now.
    fn counter(&self, value: u64, now_ms: u64) -> u8 {
        let Noted::Counts { decay_minutes, .. } = self.noted else { return 0 };
        let minutes = (now_ms / MINUTE_MS).wrapping_sub(value >> COUNTER_BITS) & (USE_MAX >> COUNTER_BITS);
        let fallen = minutes.checked_div(u64::from(decay_minutes)).unwrap_or(0);
        (value as u8).saturating_sub(u8::try_from(fallen).unwrap_or(u8::MAX))
    }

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
            // About the time between two uses.
            Noted::Counts { .. } => 1_000_000_000 / (u64::from(self.counter(value, now_ms)) + 1).pow(2),
            _ => (now_ms.saturating_sub(self.since_ms) >> TICK_BITS).saturating_sub(value),
        }
    }

    /// The higher, the better may a key go. One that is twice as high was not used for twice as long, or half as often.
    pub fn coldness(&self, space: u8, key: &[u8], now_ms: u64) -> u64 {
        if self.noted == Noted::Nothing {
            return 0;
        }
        let at = self.find(self.tag(space, key));
        at.map_or(COLDEST, |at| self.coldness_of(self.slots[at] & USE_MAX, now_ms))
    }

    /// Seconds since a key was used, or since times are noted; 0 if they are not.
    pub fn idle_seconds(&self, space: u8, key: &[u8], now_ms: u64) -> u64 {
        if self.noted != Noted::Times {
            return 0;
        }
        let at = self.find(self.tag(space, key));
        let used = at.map_or(self.started_ms, |at| self.since_ms + ((self.slots[at] & USE_MAX) << TICK_BITS));
        now_ms.saturating_sub(used) / 1000
    }

    /// The counter of a key, if they are noted.
    pub fn counter_of(&self, space: u8, key: &[u8], now_ms: u64) -> Option<u8> {
        let is_counted = matches!(self.noted, Noted::Counts { .. });
        let at = is_counted.then(|| self.find(self.tag(space, key)))?;
        Some(at.map_or(0, |at| self.counter(self.slots[at] & USE_MAX, now_ms)))
    }
}

/// A counter with the minute as of which it holds.
const fn counted(counter: u8, now_ms: u64) -> u64 {
    ((now_ms / MINUTE_MS) << COUNTER_BITS | counter as u64) & USE_MAX
}

#[cfg(test)]
mod tests;
