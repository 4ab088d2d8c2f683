//! Eviction settings: the data size limit and the policy that enforces it.

use std::time::Duration;

use crate::store::uses::Noted;

/// The eviction policy: `maxmemory-policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Policy {
    /// Evicts nothing. Commands that add data are rejected.
    #[default]
    NoEviction,
    /// Evicts the least recently used keys.
    AllKeysLru,
    /// Evicts the least frequently used keys.
    AllKeysLfu,
    /// Evicts random keys.
    AllKeysRandom,
    /// Evicts the least recently used keys that have an expiry.
    VolatileLru,
    /// Evicts the least frequently used keys that have an expiry.
    VolatileLfu,
    /// Evicts random keys that have an expiry.
    VolatileRandom,
    /// Evicts the keys that expire soonest.
    VolatileTtl,
}

impl Policy {
    /// The policies by name.
    pub const NAMES: &[(&str, Self)] = &[
        ("volatile-lru", Self::VolatileLru),
        ("volatile-lfu", Self::VolatileLfu),
        ("volatile-random", Self::VolatileRandom),
        ("volatile-ttl", Self::VolatileTtl),
        ("allkeys-lru", Self::AllKeysLru),
        ("allkeys-lfu", Self::AllKeysLfu),
        ("allkeys-random", Self::AllKeysRandom),
        ("noeviction", Self::NoEviction),
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, policy)| *policy == self).map_or("noeviction", |(name, _)| name)
    }

    /// Returns whether only keys with an expiry are evicted.
    pub const fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    /// Returns whether the policy uses access frequency.
    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }

    /// Returns whether the policy uses access recency.
    pub const fn is_lru(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::VolatileLru)
    }
}

/// Eviction settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// The limit on the data size in bytes: `maxmemory`; 0 for no limit.
    pub bytes_max: u64,
    /// The eviction policy: `maxmemory-policy`.
    pub policy: Policy,
    /// Keys sampled per evicted key: `maxmemory-samples`.
    pub samples: usize,
    /// How long a command waits for eviction: `maxmemory-eviction-tenacity`, 0 to 100.
    pub tenacity: u32,
    /// How slowly the LFU counter grows: `lfu-log-factor`.
    pub log_factor: u32,
    /// Minutes per LFU counter decrement: `lfu-decay-time`.
    pub decay_minutes: u32,
}

impl Default for Eviction {
    fn default() -> Self {
        Self {
            bytes_max: 0,
            policy: Policy::NoEviction,
            samples: 5,
            tenacity: 10,
            log_factor: 10,
            decay_minutes: 1,
        }
    }
}

impl Eviction {
    /// The access statistic that the policy needs.
    pub const fn noted(&self) -> Noted {
        if self.policy.is_lfu() {
            Noted::Counts { log_factor: self.log_factor, decay_minutes: self.decay_minutes }
        } else if self.policy.is_lru() {
            Noted::Times
        } else {
            Noted::Nothing
        }
    }

    /// The time limit for eviction before a command; `None` is unlimited. As in Redis, it is 0.5 ms at the
    /// default tenacity and grows by 15% per step above that.
    pub fn patience(&self) -> Option<Duration> {
        let micros = match self.tenacity {
            0..=10 => 50.0 * f64::from(self.tenacity),
            11..=99 => 500.0 * 1.15f64.powi(self.tenacity as i32 - 10),
            _ => return None,
        };
        Some(Duration::from_micros(micros as u64))
    }
}
