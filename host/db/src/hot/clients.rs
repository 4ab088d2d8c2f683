//! A node's hot-key tracker. A node stores a client's key in several rows, so its leaders do the counting.
//!
//! The cluster always reports its busiest keys. Without `hot_ring_enabled` they come from small dedicated
//! rings, because the database's own rings would make the statistics name rarely used keys too.

use std::sync::Arc;

use nokv_core::formats::{CfId, KeyRef};
use nokv_core::hotring::{HotKey, REPORTED_KEY_BYTES_MAX, RingOptions};
use nokv_core::{MemIndex, Vfs};

use super::{HotOptions, HotRings, RotatingOptions};
use crate::Db;
use crate::sync::atomic::Ordering;

const SECOND_NS: u64 = 1_000_000_000;

/// Keys with their accesses per second. A key that is both read and written is listed twice.
pub(super) type Rates = Vec<(Vec<u8>, u64)>;

/// Truncates `key` to the length that a ring can report.
fn prefix(key: &[u8]) -> &[u8] {
    key.get(..REPORTED_KEY_BYTES_MAX).unwrap_or(key)
}

impl RotatingOptions {
    /// The longest time that the counts can cover at `now`, in a ring that was created at `start`.
    fn span_ns(&self, start: u64, now: u64) -> u64 {
        let RingOptions { window_slots, window_slot_ns, decay_interval_ns, .. } = self.ring;
        let forgotten_after = match now.checked_rem(window_slot_ns) {
            Some(open) if window_slots > 0 => {
                window_slot_ns.saturating_mul(u64::from(window_slots - 1)).saturating_add(open + 1)
            }
            // Each decay at least halves a count.
            _ => decay_interval_ns.saturating_mul(2),
        };
        let limits = [forgotten_after, self.rotation_ns.saturating_mul(2)];
        limits.into_iter().filter(|ns| *ns > 0).fold(now.saturating_sub(start).max(SECOND_NS), u64::min)
    }
}

impl HotRings {
    /// Creates the small rings that are used when tracking is off. They find each key that gets a hundredth
    /// of the accesses.
    fn small(&self) -> Self {
        let seed = self.options.shape.ring.seed;
        let window_slot_ns = SECOND_NS / 4;
        let ring = RingOptions { node_cap: 256, window_slots: 8, window_slot_ns, seed, ..Default::default() };
        let shape = RotatingOptions { ring, rotation_ns: 0 };
        let options = HotOptions {
            enabled: true,
            shape,
            top_k: 0,
            value_log_threshold: 0,
            write_limit: 0,
            ..self.options
        };
        Self::new(options, self.clock.clone())
    }

    /// Returns the access rates of the hottest keys. It scans every tracked key.
    pub(super) fn rank(&self) -> Rates {
        let now = self.clock.monotonic_ns();
        let span_ns = self.options.shape.span_ns(self.start_ns, now);
        let top =
            [&self.read, &self.write].into_iter().flatten().flat_map(|ring| ring.top_n(self.top_k(), now));
        let rate = |hot: HotKey| (hot.key.user_key.to_vec(), hot.count.saturating_mul(SECOND_NS) / span_ns);
        top.filter(|hot| hot.count > 1).map(rate).filter(|(_, rate)| *rate > 0).collect()
    }
}

/// Counts the keys of client requests. They are keys of the default column family.
#[derive(Clone)]
pub struct ClientKeys(Arc<HotRings>);

// A panic can only leave a count wrong.
impl std::panic::UnwindSafe for ClientKeys {}
impl std::panic::RefUnwindSafe for ClientKeys {}

impl ClientKeys {
    /// Counts the reads of one request.
    pub fn count_reads<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(ring) = &self.0.read {
            let now = self.0.now(ring);
            for key in keys {
                ring.record(KeyRef::new(CfId::DEFAULT, prefix(key)), now);
            }
        }
    }

    /// Counts the writes of one request. Returns false and counts none if a key has reached
    /// `write_hot_key_limit`.
    pub fn admit_writes<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone) -> bool {
        let Some(ring) = &self.0.write else { return true };
        let now = self.0.now(ring);
        let limit = u64::from(self.0.options.write_limit);
        // With a write limit, count whole keys: keys with the same prefix must not share a limit.
        let keys = keys.map(|key| KeyRef::new(CfId::DEFAULT, if limit > 0 { key } else { prefix(key) }));
        // Only a key at its limit is touched here, so that the ring counts the refusal.
        let is_refused = |key| ring.frequency(key, now) >= limit && ring.touch_and_clamp(key, limit, now).1;
        if limit > 0 && keys.clone().any(is_refused) {
            self.0.limited.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        for key in keys {
            ring.record(key, now);
        }
        true
    }

    /// The most read and the most written keys, with their accesses per second.
    pub fn rates(&self) -> Rates {
        // The database's own rings can be large, so its maintenance step ranks them.
        if self.0.is_for_clients.load(Ordering::Relaxed) {
            self.0.rates.lock().clone()
        } else {
            self.0.rank()
        }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns the tracker for client requests. From then on the caller counts reads and writes, and the
    /// database no longer does.
    pub fn client_keys(&self) -> ClientKeys {
        let hot = &self.inner.hot;
        if !hot.options.enabled {
            return ClientKeys(hot.small.get_or_init(|| Arc::new(hot.small())).clone());
        }
        hot.is_for_clients.store(true, Ordering::Relaxed);
        ClientKeys(hot.clone())
    }
}
