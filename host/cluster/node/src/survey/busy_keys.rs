//! The most requested keys of the whole cluster, from the recent statistics of its nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nokv_client::Bytes;

use super::Survey;

const KEYS_MAX: usize = 10;
/// Keys below this rate are left out: they cause no load, and each would become a time series.
const PER_SECOND_MIN: u64 = 5;

/// A key, and an estimate of its accesses.
#[derive(Debug, Clone)]
pub struct BusyKey {
    /// The cluster key; a long key is truncated.
    pub key: Bytes,
    pub region: u64,
    pub per_second: u64,
}

impl Survey {
    /// The most requested keys, in descending order. Empty unless the caller may read all keys.
    pub fn busy_keys(&self) -> Vec<BusyKey> {
        let mut keys: BTreeMap<&Bytes, BusyKey> = BTreeMap::new();
        for recent in self.stores.iter().filter_map(|store| store.recent.as_ref()) {
            for busy in &recent.busy_keys {
                let new = || BusyKey { key: busy.key.clone(), region: busy.region, per_second: 0 };
                let sum = &mut keys.entry(&busy.key).or_insert_with(new).per_second;
                *sum = sum.saturating_add(busy.count.saturating_mul(1000) / recent.window_ms.max(1));
            }
        }
        let mut keys: Vec<BusyKey> =
            keys.into_values().filter(|key| key.per_second >= PER_SECOND_MIN).collect();
        keys.sort_by_key(|key| Reverse(key.per_second));
        keys.truncate(KEYS_MAX);
        keys
    }
}
