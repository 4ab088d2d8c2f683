//! Inspects the store's replicas about once a second, to update the region statistics and the conditions, and
//! to log epoch and leader changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nokv_db::stats::{RegionMetrics, RegionStatsSnapshot};
use nokv_db::{MemIndex, Vfs};

use crate::store::Store;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Counts(Mutex<RegionStatsSnapshot>);

impl RegionMetrics for Counts {
    /// Returns how many groups of the shared Raft log belong to no replica. There is one, in which the store
    /// records how often it has synced the log.
    fn own_log_groups(&self) -> u64 {
        1
    }

    fn counts(&self) -> RegionStatsSnapshot {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Updates the region statistics and logs region changes.
pub(super) struct RegionStats {
    counts: Arc<Counts>,
    next: Instant,
    reporter: nokv_db::internal::conditions::Reporter,
    /// The last logged epoch and leader store of each region.
    logged: BTreeMap<u64, ((u64, u64), Option<u64>)>,
}

impl RegionStats {
    pub fn new<V: Vfs, I: MemIndex>(store: &Store<V, I>) -> Self {
        let counts = Arc::new(Counts::default());
        store.db().info().set_region_metrics(counts.clone());
        Self { counts, next: Instant::now(), reporter: Default::default(), logged: BTreeMap::new() }
    }

    /// Updates the statistics, unless the last update was less than [`UPDATE_INTERVAL`] ago.
    pub fn update<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>) {
        if Instant::now() < self.next {
            return;
        }
        self.next = Instant::now() + UPDATE_INTERVAL;
        *self.counts.0.lock().unwrap_or_else(PoisonError::into_inner) = store.region_counts();
        self.reporter.report(store.conditions());

        if !tracing::enabled!(tracing::Level::INFO) {
            return;
        }

        let before = std::mem::take(&mut self.logged);
        for group in store.groups().filter(|group| group.region().is_initialized()) {
            let range = group.region();
            let raft = group.raft();
            let region = range.id;
            let version = range.version;
            let members_version = range.members_version;
            let leader =
                range.peers.iter().find(|peer| Some(peer.id) == raft.leader()).map(|peer| peer.store);
            let (versions, led_by) = before.get(&region).copied().unwrap_or_default();

            if versions != (version, members_version) {
                let stores: Vec<u64> = range.peers.iter().map(|peer| peer.store).collect();
                tracing::info!(
                    region,
                    version,
                    members_version,
                    ?stores,
                    "a region's range or membership changed"
                );
            }

            match leader {
                _ if leader == led_by => {}
                Some(store) => tracing::info!(region, store, term = raft.term(), "a store leads a region"),
                None => tracing::info!(region, "a region has lost its leader"),
            }
            self.logged.insert(region, ((version, members_version), leader));
        }
    }
}
