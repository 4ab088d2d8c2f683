//! Questions about the ranges and versions of regions.

use nokv_proto::v1::{Epoch, Region};

/// Does the region hold this key?
pub fn covers(region: &Region, key: &[u8]) -> bool {
    *region.start <= *key && (region.end.is_empty() || *key < *region.end)
}

/// Do two regions share a key?
pub fn overlap(a: &Region, b: &Region) -> bool {
    covers(a, &b.start) || covers(b, &a.start)
}

/// The end of a region as the engine takes it.
pub fn upper(region: &Region) -> Option<&[u8]> {
    (!region.end.is_empty()).then_some(&region.end[..])
}

/// Its id and versions.
pub const fn epoch(region: &Region) -> Epoch {
    Epoch { region: region.id, version: region.version, members_version: region.members_version }
}

/// Does `new` prove that `old` was merged away? A region keeps its first key for life, and the versions of a key's regions rise.
pub fn replaces(new: &Region, old: &Region) -> bool {
    new.id != old.id && old.version > 0 && new.version > old.version && covers(new, &old.start)
}

/// Does the region have a replica on this store?
pub fn is_on(region: &Region, store: u64) -> bool {
    region.peers.iter().any(|peer| peer.store == store)
}

/// Are the replicas of two regions on the same stores?
pub fn share_stores(a: &Region, b: &Region) -> bool {
    a.peers.len() == b.peers.len() && a.peers.iter().all(|peer| is_on(b, peer.store))
}
