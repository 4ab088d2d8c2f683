//! Translates keys and regions between the cluster and the Go original's clients.
//!
//! These clients know a single key space: the column family `default`. Regions are clipped to that family,
//! and a region that holds none of its keys is hidden.

use nokv_client::ClusterError;
use nokv_client::space::{cluster_key, default_key};
use nokv_db::CfId;
use nokv_net::{Caller, Level};
use nokv_proto::pb::{RegionEpoch, RegionMeta, RegionPeer};
use nokv_proto::tonic::Status;
use nokv_proto::v1::{Peer, Region};
use nokv_proto::{Bytes, attached};
use nokv_raftstore::internal::VisibleKeys;

/// The bounds of the column family `default` in the cluster's key space.
const FIRST: &[u8] = &[1];
const END: &[u8] = &[2];

/// Converts a client's key into a cluster key.
pub fn to_cluster_key(key: &[u8]) -> Result<Bytes, Status> {
    cluster_key(CfId::DEFAULT, key).map_err(|error: ClusterError| Status::invalid_argument(error.to_string()))
}

/// Refuses a caller that lacks `level` for one of the client's `keys`.
pub fn require(caller: &Caller, level: Level, keys: &[&Bytes]) -> Result<(), Status> {
    caller
        .require_keys(level, keys.iter().map(|key| [FIRST, key].concat()))
        .map_err(Status::permission_denied)
}

/// Converts a cluster key into a client's key. Returns an empty key if it is outside the column family
/// `default`.
pub fn to_client_key(key: &Bytes) -> Bytes {
    default_key(key).map(|own| key.slice_ref(own)).unwrap_or_default()
}

/// The intersection of a region with the column family `default`, as cluster keys. `None` if it is empty.
pub fn span(region: &Region) -> Option<(Bytes, Bytes)> {
    let start = region.start.clone().max(Bytes::from_static(FIRST));
    let end = match &region.end {
        end if end.is_empty() => Bytes::from_static(END),
        end => end.clone().min(Bytes::from_static(END)),
    };
    (start < end).then_some((start, end))
}

/// Does the region hold this key of the cluster?
pub fn covers(region: &Region, key: &[u8]) -> bool {
    region.start[..] <= *key && (region.end.is_empty() || *key < region.end[..])
}

pub fn peer(peer: &Peer) -> RegionPeer {
    RegionPeer { store_id: peer.store, peer_id: peer.id }
}

pub const fn epoch(region: &Region) -> RegionEpoch {
    RegionEpoch { conf_ver: region.members_version, version: region.version }
}

/// Converts a region descriptor for a client. The leader is listed first, as the client expects. Returns
/// `None` for a hidden region.
pub fn meta(region: &Region, leader: u64) -> Option<RegionMeta> {
    let (start, end) = span(region)?;
    // A region boundary inside a Redis collection is reported as lying just after that collection.
    let shown = |border: Bytes| {
        attached::split(&border).map(|(owner, _)| attached::behind(owner)).map_or(border, Bytes::from)
    };
    let (start, end) = Some((shown(start), shown(end))).filter(|(start, end)| start < end)?;
    let mut peers: Vec<RegionPeer> = region.peers.iter().map(peer).collect();
    peers.sort_by_key(|peer| peer.peer_id != leader);
    Some(RegionMeta {
        id: region.id,
        start_key: to_client_key(&start),
        // The end of the column family becomes an empty end key, which means unbounded.
        end_key: to_client_key(&end),
        epoch_version: region.version,
        epoch_conf_version: region.members_version,
        peers,
    })
}

/// As [`meta`], without the bounds that `caller` may not see.
pub fn meta_for(caller: &Caller, region: &Region, leader: u64) -> Option<RegionMeta> {
    let mut region = region.clone();
    let is_visible = VisibleKeys::of(caller).is_none_or(|visible| visible.clip(&mut region));
    if is_visible { meta(&region, leader) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(start: &'static [u8], end: &'static [u8]) -> Region {
        let peers = (1..=3).map(|store| Peer { id: 10 + store, store }).collect();
        let start = Bytes::from_static(start);
        let end = Bytes::from_static(end);
        Region { id: 7, start, end, version: 5, members_version: 4, peers }
    }

    #[test]
    fn region_bounds_are_clipped_to_the_column_family() {
        for (start, end, shown) in [
            (&b"\x01"[..], &b""[..], Some((&b""[..], &b""[..]))),
            (b"", b"", Some((b"", b""))),
            (b"", b"\x01m", Some((b"", b"m"))),
            (b"\x01a", b"\x01m", Some((b"a", b"m"))),
            (b"\x01m", b"\x02", Some((b"m", b""))),
            (b"\x01m", b"\x05x", Some((b"m", b""))),
            // The control region, and other families.
            (b"\x00", b"\x01", None),
            (b"\x02", b"", None),
            (b"\xc9", b"\xca", None),
        ] {
            let seen = meta(&region(start, end), 0);
            let seen = seen.as_ref().map(|meta| (&meta.start_key[..], &meta.end_key[..]));
            assert_eq!(seen, shown, "{start:?} to {end:?}");
        }
    }

    #[test]
    fn the_leader_comes_first_and_the_others_keep_their_order() {
        let stores = |leader| -> Vec<u64> {
            let meta = meta(&region(b"\x01", b""), leader).expect("it is shown");
            meta.peers.iter().map(|peer| peer.store_id).collect()
        };
        assert_eq!(stores(0), [1, 2, 3]);
        assert_eq!(stores(13), [3, 1, 2]);
    }

    #[test]
    fn the_two_numbers_of_an_epoch_keep_their_names() {
        let region = region(b"\x01", b"");
        assert_eq!(epoch(&region), RegionEpoch { conf_ver: 4, version: 5 });
        let meta = meta(&region, 0).expect("it is shown");
        assert_eq!((meta.epoch_version, meta.epoch_conf_version), (5, 4));
    }

    #[test]
    fn keys_round_trip_through_the_cluster_encoding() {
        for key in [&b""[..], b"a", b"\xff\x00"] {
            assert_eq!(&to_client_key(&to_cluster_key(key).expect("a key"))[..], key);
        }
        assert_eq!(
            to_cluster_key(&[0; 65_535]).expect_err("too long").code(),
            nokv_proto::tonic::Code::InvalidArgument
        );
        assert!(to_client_key(&Bytes::from_static(b"\xc9k")).is_empty());
    }
}
