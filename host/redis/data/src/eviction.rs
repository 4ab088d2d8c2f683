//! The settings that make a cache of a database: how much data there may be, and which keys go when there is more.

use std::time::Duration;

use crate::store::uses::Noted;

/// Which keys go: `maxmemory-policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Policy {
    /// None: commands that add data are refused.
    #[default]
    NoEviction,
    /// Those that were used least recently.
    AllKeysLru,
    /// Those that are used least often.
    AllKeysLfu,
    /// Any.
    AllKeysRandom,
    /// As [`Policy::AllKeysLru`], of the keys with an expiry.
    VolatileLru,
    /// As [`Policy::AllKeysLfu`], of the keys with an expiry.
    VolatileLfu,
    /// Any of the keys with an expiry.
    VolatileRandom,
    /// Those that expire next.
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

    /// Do only keys with an expiry go?
    pub const fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    /// Does it ask how often keys are used?
    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }

    /// Does it ask when keys were used?
    pub const fn is_lru(self) -> bool {
        matches!(self, Self::AllKeysLru | Self::VolatileLru)
    }
}

/// The settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// Bytes of data: `maxmemory`; 0 for no limit.
    pub bytes_max: u64,
    /// Who goes.
    pub policy: Policy,
    /// Of so many keys the best one goes: `maxmemory-samples`.
    pub samples: usize,
    /// How long a command waits for room: `maxmemory-eviction-tenacity`, 0 to 100.
    pub tenacity: u32,
    /// How rarely the counter of a key rises: `lfu-log-factor`.
    pub log_factor: u32,
    /// Minutes after which it falls by one: `lfu-decay-time`.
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
    /// What has to be noted of the uses of keys.
    pub const fn noted(&self) -> Noted {
        if self.policy.is_lfu() {
            Noted::Counts { log_factor: self.log_factor, decay_minutes: self.decay_minutes }
        } else if self.policy.is_lru() {
            Noted::Times
        } else {
            Noted::Nothing
        }
    }

    /// How long keys go before a command; `None` for as long as it takes. As in Redis: half a millisecond by default, from
    /// there on 15 % more with each step.
    pub fn patience(&self) -> Option<Duration> {
        let micros = match self.tenacity {
            0..=10 => 50.0 * f64::from(self.tenacity),
            11..=99 => 500.0 * 1.15f64.powi(self.tenacity as i32 - 10),
            _ => return None,
        };
        Some(Duration::from_micros(micros as u64))
    }
}
