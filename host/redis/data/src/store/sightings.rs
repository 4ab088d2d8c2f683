//! Which expiries a transaction has relied on. Decision 53 has the rule that they serve: a transaction that has
//! seen a key alive and writes commits before anybody is told that the key has expired, or runs again.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The expiry times nearest to the transaction's own time, of the keys and hash fields that it has seen. Its
/// cursors share it, on the transaction's thread.
#[derive(Debug)]
pub struct Sightings {
    /// `u64::MAX` if nothing that was alive expires.
    first_alive: AtomicU64,
    /// 0 if nothing had expired.
    last_expired: AtomicU64,
}

impl Default for Sightings {
    fn default() -> Self {
        Self { first_alive: AtomicU64::new(u64::MAX), last_expired: AtomicU64::new(0) }
    }
}

impl Sightings {
    pub(super) fn clear(&self) {
        self.first_alive.store(u64::MAX, Relaxed);
        self.last_expired.store(0, Relaxed);
    }

    /// Records that something with the expiry time `expires_at` (0 = never) was seen at the time `now`, and
    /// returns whether it had expired.
    #[inline]
    pub(crate) fn note(&self, expires_at: u64, now: u64) -> bool {
        // The commands of a master run at time 0, and depend on no expiry.
        if expires_at == 0 || now == 0 {
            return false;
        }
        let is_over = expires_at <= now;
        if is_over {
            self.last_expired.store(expires_at.max(self.last_expired.load(Relaxed)), Relaxed);
        } else {
            self.first_alive.store(expires_at.min(self.first_alive.load(Relaxed)), Relaxed);
        }
        is_over
    }

    /// The time at which the first thing that was seen alive expires.
    pub fn deadline(&self) -> Option<u64> {
        Some(self.first_alive.load(Relaxed)).filter(|time| *time != u64::MAX)
    }

    /// Returns whether something was seen expired that was still alive just before `time`.
    pub fn has_expired_from(&self, time: u64) -> bool {
        self.last_expired.load(Relaxed) >= time
    }
}
