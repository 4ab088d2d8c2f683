//! The region cache: region descriptors, presumed leaders and store addresses.
//!
//! One mutex protects the cache, and is never held across an `await`.
//!
//! 1. Cached regions do not overlap.
//! 2. Stale entries are harmless. Every request carries a region id and version; a store rejects a mismatch
//!    and returns newer descriptors.
//! 3. The cache is bounded by [`REGIONS_MAX`] and [`STORES_MAX`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use nokv_proto::Bytes;
use nokv_proto::v1::{NotLeader, Region, StoreInfo};

use crate::options::{REGIONS_MAX, ReadFrom, STORES_MAX};

/// Where to send the commands for a region.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) region: Arc<Region>,
    /// The id of the target store, normally the leader's.
    pub(crate) store: u64,
    pub(crate) address: Arc<str>,
    /// Whether the leader admits untimed reads, according to its last reply.
    pub(crate) admits_untimed: bool,
    /// The same for gets, which it admits sooner.
    pub(crate) admits_untimed_gets: bool,
    /// Whether the last attempt in this region has failed. If so, a success must be recorded.
    pub(crate) has_failed: bool,
}

impl Route {
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        covers(&self.region, key)
    }
}

/// Returns whether the region's range contains `key`.
pub(crate) fn covers(region: &Region, key: &[u8]) -> bool {
    *region.start <= *key && (region.end.is_empty() || *key < *region.end)
}

#[derive(Debug)]
struct CachedRegion {
    region: Arc<Region>,
    /// The store of the presumed leader.
    store: u64,
    /// Number of consecutive stores that failed to serve the region.
    failures: usize,
    admits_untimed: bool,
    admits_untimed_gets: bool,
}

impl CachedRegion {
    /// Returns the store of the next peer that has one of the known addresses.
    fn next_store(&self, known: &BTreeMap<u64, Arc<str>>) -> Option<u64> {
        let peers = &self.region.peers;
        let at = peers.iter().position(|peer| peer.store == self.store).unwrap_or(0);
        let mut others = peers.iter().cycle().skip(at + 1).take(peers.len()).map(|peer| peer.store);
        others.find(|store| *store != self.store && known.contains_key(store))
    }
}

#[derive(Debug, Default)]
pub(crate) struct RegionCache {
    /// Regions by start key.
    regions: BTreeMap<Bytes, CachedRegion>,
    stores: BTreeMap<u64, Arc<str>>,
    /// The availability zone of each store, by store id.
    zones: BTreeMap<u64, String>,
    /// For each store id, the monotonic time in milliseconds until which the store is excluded from follower
    /// reads.
    excluded_until: BTreeMap<u64, u64>,
}

impl RegionCache {
    /// Returns the cached route to the region that contains `key`.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Route> {
        let (_, cached) =
            self.regions.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        let address = self.stores.get(&cached.store)?;
        covers(&cached.region, key).then(|| Route {
            region: cached.region.clone(),
            store: cached.store,
            address: address.clone(),
            admits_untimed: cached.admits_untimed,
            admits_untimed_gets: cached.admits_untimed_gets,
            has_failed: cached.failures > 0,
        })
    }

    /// Returns all known store addresses: the leader of the region of `key`, then its other replicas, then
    /// the remaining stores.
    pub(crate) fn addresses(&self, key: &[u8]) -> Vec<Arc<str>> {
        let region = self.find(key);
        let peers = region.iter().flat_map(|route| route.region.peers.iter().map(|peer| peer.store));
        let first = region.iter().map(|route| route.store).chain(peers);
        let mut addresses: Vec<Arc<str>> = Vec::new();
        for address in first.filter_map(|store| self.stores.get(&store)).chain(self.stores.values()) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// Returns the ids and addresses of the region's stores that are eligible to serve a read.
    pub(crate) fn readers(&self, route: &Route, from: &ReadFrom, now_ms: u64) -> Vec<(u64, Arc<str>)> {
        let is_wanted = |store: &u64| match from {
            ReadFrom::Leader => *store == route.store,
            ReadFrom::Any => true,
            ReadFrom::Followers => *store != route.store,
            ReadFrom::Zone(zone) => self.zones.get(store) == Some(zone),
        };
        let stores = route.region.peers.iter().map(|peer| peer.store).filter(is_wanted);
        let stores =
            stores.filter(|store| self.excluded_until.get(store).is_none_or(|until| *until <= now_ms));
        stores.filter_map(|store| Some((store, self.stores.get(&store)?.clone()))).collect()
    }

    /// Excludes a store from [`RegionCache::readers`] until `until_ms`.
    pub(crate) fn exclude(&mut self, store: u64, until_ms: u64) {
        self.excluded_until.insert(store, until_ms);
    }

    /// The known addresses, by store id.
    pub(crate) fn stores(&self) -> BTreeMap<u64, Arc<str>> {
        self.stores.clone()
    }

    pub(crate) fn learn_stores(&mut self, stores: &[StoreInfo]) {
        for store in stores.iter().filter(|store| !store.address.is_empty()) {
            if self.stores.get(&store.id).is_none_or(|cached| **cached != *store.address) {
                if self.stores.len() >= STORES_MAX {
                    (self.stores, self.zones, self.excluded_until) = Default::default();
                }
                self.stores.insert(store.id, Arc::from(&*store.address));
            }
            if !store.zone.is_empty() {
                self.zones.insert(store.id, store.zone.clone());
            }
        }
    }

    /// Caches a region descriptor, replacing overlapping entries. `leader` is the leader's peer id, or 0 if
    /// unknown. Returns false if the descriptor is invalid or older than the cached one.
    pub(crate) fn learn(&mut self, region: Region, leader: u64) -> bool {
        if !region.end.is_empty() && region.end <= region.start {
            return false;
        }

        let overlapping = self.overlapping(&region);
        let same = overlapping.iter().map(|start| &self.regions[start]).find(|k| k.region.id == region.id);
        let epoch = |region: &Region| (region.version, region.members_version);
        if same.is_some_and(|same| epoch(&same.region) > epoch(&region)) {
            return false;
        }

        // Prefer the reported leader, then the store used so far, then any peer with a known address.
        let led = region.peers.iter().find(|peer| peer.id == leader && leader != 0).map(|peer| peer.store);
        let before =
            same.map(|same| same.store).filter(|store| region.peers.iter().any(|p| p.store == *store));
        let any = || region.peers.iter().map(|peer| peer.store).find(|store| self.stores.contains_key(store));
        let Some(store) = led.or(before).or_else(any) else { return false };

        for start in overlapping {
            self.regions.remove(&start);
        }
        if self.regions.len() >= REGIONS_MAX {
            self.regions.clear();
        }
        self.regions.insert(
            region.start.clone(),
            CachedRegion {
                region: Arc::new(region),
                store,
                failures: 0,
                admits_untimed: false,
                admits_untimed_gets: false,
            },
        );
        true
    }

    /// Returns the start keys of the cached regions that overlap `region`.
    fn overlapping(&self, region: &Region) -> Vec<Bytes> {
        let start = &region.start[..];
        let before = self.regions.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(start))).next_back();
        let before = before.filter(|(_, cached)| covers(&cached.region, start));
        let inside = self.regions.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        let inside = inside.take_while(|(start, _)| region.end.is_empty() || **start < region.end);
        before.into_iter().chain(inside).map(|(start, _)| start.clone()).collect()
    }

    fn cached(&mut self, route: &Route) -> Option<&mut CachedRegion> {
        self.regions.get_mut(&route.region.start).filter(|cached| cached.region.id == route.region.id)
    }

    /// Resets the region's failure count after a successful request.
    pub(crate) fn record_success(&mut self, route: &Route) {
        if let Some(cached) = self.cached(route) {
            cached.failures = 0;
        }
    }

    /// Records whether the region's leader admits untimed reads.
    pub(crate) fn record_untimed(&mut self, route: &Route, admits: bool) {
        if let Some(cached) = self.cached(route) {
            cached.admits_untimed = admits;
        }
    }

    /// Records whether the region's leader admits untimed gets.
    pub(crate) fn record_untimed_gets(&mut self, route: &Route, admits: bool) {
        if let Some(cached) = self.cached(route) {
            cached.admits_untimed_gets = admits;
        }
    }

    /// Removes the region from the cache.
    pub(crate) fn invalidate(&mut self, route: &Route) {
        if self.cached(route).is_some() {
            self.regions.remove(&route.region.start);
        }
    }

    /// Applies the leader hint of a `NotLeader` error. Returns false if it names no other store with a known
    /// address.
    pub(crate) fn update_leader(&mut self, route: &Route, hint: &NotLeader) -> bool {
        self.learn_stores(hint.store.as_slice());
        let Some(leader) = hint.leader.filter(|leader| leader.store != route.store) else { return false };
        if !self.stores.contains_key(&leader.store) {
            return false;
        }
        let Some(cached) = self.cached(route) else { return true };
        cached.store = leader.store;
        true
    }

    /// Like [`RegionCache::switch_peer`], for a store that has not answered. Its other regions switch too,
    /// because each would otherwise wait for a timeout of its own. If the store still leads them, their next
    /// peer redirects to it.
    pub(crate) fn leave_store(&mut self, route: &Route) {
        let is_first = self.cached(route).is_some_and(|cached| cached.store == route.store);
        self.switch_peer(route);
        for cached in self.regions.values_mut().take_while(|_| is_first) {
            if cached.store == route.store {
                cached.store = cached.next_store(&self.stores).unwrap_or(cached.store);
            }
        }
    }

    /// Switches to the region's next peer after a failure. Once all peers have failed, invalidates the
    /// region, because its membership may have changed.
    pub(crate) fn switch_peer(&mut self, route: &Route) {
        let Self { regions, stores, .. } = self;
        let cached =
            regions.get_mut(&route.region.start).filter(|cached| cached.region.id == route.region.id);
        // A concurrent request may already have switched to another peer.
        let Some(cached) = cached.filter(|cached| cached.store == route.store) else { return };
        let next = cached.next_store(stores);
        cached.failures += 1;
        match next {
            Some(next) if cached.failures < cached.region.peers.len() => cached.store = next,
            _ => self.invalidate(route),
        }
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Peer;

    use super::*;

    fn region(id: u64, version: u64, start: &'static str, end: &'static str) -> Region {
        let peers = (1..=3).map(|store| Peer { id: id * 10 + store, store }).collect();
        let (start, end) = (Bytes::from(start), Bytes::from(end));
        Region { id, start, end, version, members_version: 1, peers }
    }

    fn region_cache() -> RegionCache {
        let mut region_cache = RegionCache::default();
        let store = |id| StoreInfo { id, address: format!("store{id}:1"), ..StoreInfo::default() };
        region_cache.learn_stores(&[store(1), store(2), store(3)]);
        region_cache
    }

    fn found(region_cache: &RegionCache, key: &str) -> Option<(u64, u64)> {
        region_cache.find(key.as_bytes()).map(|route| (route.region.id, route.store))
    }

    #[test]
    fn a_split_replaces_what_it_covers_and_an_older_description_does_not_come_back() {
        let mut region_cache = region_cache();
        assert!(region_cache.learn(region(1, 1, "a", ""), 12));
        assert_eq!(found(&region_cache, "x"), Some((1, 2)));
        assert_eq!(found(&region_cache, "A"), None);
        assert!(
            region_cache.learn(region(1, 2, "a", "m"), 0) && region_cache.learn(region(2, 2, "m", ""), 23)
        );
        assert_eq!(found(&region_cache, "b"), Some((1, 2)), "its leader is the one from before");
        assert_eq!(found(&region_cache, "m"), Some((2, 3)));
        assert!(!region_cache.learn(region(1, 1, "a", ""), 11));
        assert_eq!(found(&region_cache, "x"), Some((2, 3)));
        // A merge: the left region takes over the range of the right one.
        assert!(region_cache.learn(region(1, 3, "a", ""), 0));
        assert_eq!((found(&region_cache, "x"), region_cache.regions.len()), (Some((1, 2)), 1));
    }

    #[test]
    fn failures_rotate_through_all_peers_and_then_invalidate_the_region() {
        let mut region_cache = region_cache();
        region_cache.learn(region(1, 1, "a", ""), 12);
        let mut asked = Vec::new();
        while let Some(route) = region_cache.find(b"k") {
            asked.push(route.store);
            region_cache.switch_peer(&route);
            // A second failure report for the same store must not switch peers again.
            region_cache.switch_peer(&route);
        }
        assert_eq!(asked, [2, 3, 1]);
    }

    #[test]
    fn a_hint_is_followed_unless_it_names_the_store_that_gave_it() {
        let mut region_cache = region_cache();
        region_cache.learn(region(1, 1, "a", ""), 11);
        let route = region_cache.find(b"k").expect("just learned");
        let hint = |store| NotLeader { region: 1, leader: Some(Peer { id: 10 + store, store }), store: None };
        assert!(!region_cache.update_leader(&route, &hint(1)));
        assert!(!region_cache.update_leader(&route, &hint(9)), "nobody knows where store 9 is");
        assert!(region_cache.update_leader(&route, &hint(3)));
        assert_eq!(found(&region_cache, "k"), Some((1, 3)));
        let info = StoreInfo { id: 9, address: "store9:1".to_string(), ..StoreInfo::default() };
        assert!(region_cache.update_leader(&route, &NotLeader { store: Some(info), ..hint(9) }));
        assert_eq!(found(&region_cache, "k"), Some((1, 9)));
    }

    #[test]
    fn an_impossible_region_is_not_learned() {
        let mut region_cache = region_cache();
        assert!(!region_cache.learn(region(1, 1, "m", "a"), 0));
        assert!(!region_cache.learn(Region { peers: Vec::new(), ..region(1, 1, "a", "m") }, 0));
        assert_eq!(region_cache.regions.len(), 0);
    }

    #[test]
    fn the_store_that_overflows_the_cache_keeps_its_zone() {
        let mut region_cache = RegionCache::default();
        let store =
            |id| StoreInfo { id, address: "host:1".into(), zone: "east".into(), ..StoreInfo::default() };
        region_cache.learn_stores(&(10..).take(STORES_MAX).map(store).collect::<Vec<_>>());
        region_cache.learn_stores(&[store(1)]);
        region_cache.learn(region(1, 1, "a", ""), 11);

        let route = region_cache.find(b"k").expect("just learned");
        assert_eq!(region_cache.stores().len(), 1);
        assert_eq!(region_cache.readers(&route, &ReadFrom::Zone("east".into()), 0), [(1, "host:1".into())]);
    }
}
