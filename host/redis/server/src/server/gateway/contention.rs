//! Tracks which keys of a gateway's recent transactions are contended. This affects only the choice of routes
//! and leases.

use std::collections::BTreeMap;

use nokv_redis_data::unit::SpaceKey;

use super::Frontend;
use crate::server::pending::Pending;
use crate::store::keyspace::Keyspace;

/// How long each kind of record lasts.
const USED_MS: u64 = 2000;
const LEASED_MS: u64 = 1000;
const GROUPED_MS: u64 = 100;
/// The maximum number of keys recorded for one transaction. `KEYS_MAX` limits the total. Keys longer than
/// `KEY_BYTES_MAX` are not recorded.
const TRANSACTION_KEYS_MAX: usize = 64;
const KEYS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 1024;

/// The times until which each record about a key is valid.
#[derive(Default, Clone, Copy)]
struct Until {
    /// Until then, the key counts as used across regions.
    used_ms: u64,
    /// Until then, other writers want the key, so a transaction leases it from its first attempt.
    leased_ms: u64,
    /// Until then, one group after another writes the key, so a write at its leader would only make them
    /// conflict.
    grouped_ms: u64,
}

#[derive(Default)]
pub(super) struct Contention {
    keys: BTreeMap<SpaceKey, Until>,
    /// The latest times of any key. They save the lookups once all records have expired.
    latest: Until,
}

impl Contention {
    fn update(&mut self, keys: &[SpaceKey], now_ms: u64, mut update: impl FnMut(&mut Until)) {
        if self.keys.len() >= KEYS_MAX {
            self.keys.retain(|_, until| until.leased_ms.max(until.grouped_ms) > now_ms);
            if self.keys.len() >= KEYS_MAX / 2 {
                self.keys.clear();
            }
        }
        update(&mut self.latest);
        for key in keys.iter().take(TRANSACTION_KEYS_MAX).filter(|(_, key)| key.len() <= KEY_BYTES_MAX) {
            update(self.keys.entry(key.clone()).or_default());
        }
    }

    fn any(&self, keys: &[SpaceKey], holds: impl Fn(&Until) -> bool) -> bool {
        holds(&self.latest) && keys.iter().any(|key| self.keys.get(key).is_some_and(&holds))
    }

    pub(super) fn note_conflict(&mut self, keys: &[SpaceKey], now_ms: u64) {
        self.update(keys, now_ms, |until| until.leased_ms = now_ms + LEASED_MS);
    }

    pub(super) fn note_group(&mut self, keys: &[SpaceKey], now_ms: u64) {
        self.update(keys, now_ms, |until| until.grouped_ms = now_ms + GROUPED_MS);
    }

    /// Records a transaction across regions. Returns whether a recent one has used one of its keys too.
    pub(super) fn note_crossing(&mut self, keys: &[SpaceKey], now_ms: u64) -> bool {
        let repeats = self.any(keys, |until| until.used_ms > now_ms);
        self.update(keys, now_ms, |until| until.used_ms = now_ms + USED_MS);
        repeats
    }

    pub(super) fn is_contended(&self, keys: &[SpaceKey], now_ms: u64) -> bool {
        self.any(keys, |until| until.leased_ms > now_ms)
    }

    /// Returns whether a transaction should lease its keys. Leases prevent the conflicts that would show that
    /// they are still needed, so they go on while the keys are busy.
    pub(super) fn needs_lease(&mut self, keys: &[SpaceKey], now_ms: u64) -> bool {
        let is_contended = self.is_contended(keys, now_ms);
        if is_contended {
            self.note_conflict(keys, now_ms);
        }
        is_contended
    }

    /// Returns whether a write should join the groups on its keys.
    pub(super) fn has_groups(
        &mut self,
        keys: impl FnOnce() -> Vec<SpaceKey>,
        now_ms: impl FnOnce() -> u64,
    ) -> bool {
        if self.latest.grouped_ms == 0 {
            return false;
        }
        let now_ms = now_ms();
        if self.latest.grouped_ms <= now_ms {
            self.latest.grouped_ms = 0;
        }
        self.any(&keys(), |until| until.grouped_ms > now_ms)
    }
}

impl Frontend {
    /// Records a conflict. Returns the keys to lease: the declared ones, then others that the transaction has
    /// read.
    pub(super) fn note_conflict(&self, declared: &[SpaceKey], fork: &Keyspace) -> Vec<SpaceKey> {
        self.contention.borrow_mut().note_conflict(declared, self.router.now_ms());
        let read = fork.read_keys().take(KEYS_MAX).map(|(space, key)| (space, key.to_vec()));
        declared.iter().take(KEYS_MAX).cloned().chain(read).collect()
    }

    /// Records a commit of `units`. If such units keep crossing regions, the scheduler is told.
    pub(super) fn note_commit<'k>(
        &self,
        mut used: impl Iterator<Item = (u8, &'k [u8])>,
        declared: &[SpaceKey],
        units: &[&Pending],
        is_group: bool,
    ) {
        let Some(first) = used.next() else { return };
        let (low, high) = used.fold((first, first), |(low, high), key| (low.min(key), high.max(key)));
        let region = |(space, key)| self.router.locate(space, key).map(|location| location.region);
        // Single-key commands that have joined the groups must not keep them going.
        let crossing = units.iter().filter(|unit| unit.is_compound() || unit.keys.len() > 1).count();
        if region(low) == region(high) || 4 * crossing < units.len() {
            return;
        }
        let contention = &mut *self.contention.borrow_mut();
        let now_ms = self.router.now_ms();
        if contention.note_crossing(declared, now_ms) {
            self.router.report_crossing(low, high, crossing);
        }
        if is_group {
            contention.note_group(declared, now_ms);
        }
    }
}
