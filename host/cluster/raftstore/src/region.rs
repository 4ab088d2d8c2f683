//! Helper functions on region ranges and epochs.

use nokv_proto::v1::{Epoch, RaftMembers, Region, RegionMark};

/// Returns whether the region's range contains `key`.
pub fn covers(region: &Region, key: &[u8]) -> bool {
    *region.start <= *key && (region.end.is_empty() || *key < *region.end)
}

/// Returns whether the ranges of two regions overlap.
pub fn overlap(a: &Region, b: &Region) -> bool {
    covers(a, &b.start) || covers(b, &a.start)
}

/// Returns the region's end key as an iterator upper bound; `None` if it is unbounded.
pub fn upper(region: &Region) -> Option<&[u8]> {
    (!region.end.is_empty()).then_some(&region.end[..])
}

/// Returns the region's id and epoch.
pub const fn epoch(region: &Region) -> Epoch {
    Epoch { region: region.id, version: region.version, members_version: region.members_version }
}

/// Returns whether region `new` proves that region `old` was merged away: `new` is another region with a
/// higher epoch version, and it covers the start key of `old`. This suffices because a region never changes
/// its start key, and the version of the region that covers a key only increases.
pub fn replaces(new: &Region, old: &Region) -> bool {
    new.id != old.id && old.version > 0 && new.version > old.version && covers(new, &old.start)
}

/// Returns whether the region has a replica on `store`.
pub fn is_on(region: &Region, store: u64) -> bool {
    region.peers.iter().any(|peer| peer.store == store)
}

/// Returns whether two regions have their replicas on the same stores.
pub fn share_stores(a: &Region, b: &Region) -> bool {
    a.peers.len() == b.peers.len() && a.peers.iter().all(|peer| is_on(b, peer.store))
}

/// Returns the mark of a region that the peer `leader` has read at a log position: that position and the
/// voters, leader first. `None` during joint consensus.
pub fn mark(
    region: &Region,
    members: &RaftMembers,
    leader: u64,
    term: u64,
    index: u64,
) -> Option<RegionMark> {
    let mut voters: Vec<_> =
        region.peers.iter().filter(|peer| members.voters.contains(&peer.id)).copied().collect();
    let first = voters.iter().position(|peer| peer.id == leader)?;
    voters.swap(0, first);
    (members.voters_outgoing.is_empty() && voters.len() == members.voters.len()).then_some(RegionMark {
        region: region.id,
        term,
        index,
        voters,
    })
}
