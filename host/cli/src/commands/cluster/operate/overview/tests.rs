use nokv_proto::v1::{Peer, RaftMembers, Region, RegionReport};

use super::*;

fn store(id: u64, state: StoreState, silent_ms: u64) -> StoreOverview {
    let address = format!("10.0.0.{id}:20160");
    let info = nokv_client::StoreInfo { id, address, ..Default::default() };
    StoreOverview {
        store: Some(info),
        state: state.into(),
        replicas: 2,
        led: 1,
        bytes: 3 << 20,
        silent_ms,
        ..Default::default()
    }
}

fn region(id: u64, (start, end): (&[u8], &[u8]), stores: &[u64]) -> RegionOverview {
    let peers: Vec<Peer> = stores.iter().map(|store| Peer { id: id * 100 + store, store: *store }).collect();
    let voters = peers.iter().map(|peer| peer.id).collect();
    let region = Region {
        id,
        start: start.to_vec().into(),
        end: end.to_vec().into(),
        version: 1,
        peers,
        ..Default::default()
    };
    let members = Some(RaftMembers { voters, ..Default::default() });
    let report = Some(RegionReport { members, bytes: 1536, ..Default::default() });
    RegionOverview {
        region: Some(region),
        report,
        leader: stores.last().copied().unwrap_or(0),
        ..Default::default()
    }
}

/// Three stores with everything, and a fourth one without.
fn four() -> Overview {
    let stores = (1..=4).map(|id| store(id, StoreState::Good, 300)).collect();
    let regions = vec![
        region(1, (b"\0", b"\x01"), &[1, 2, 3]),
        region(2, (b"\x01", b"\x01m\n"), &[1, 2, 3]),
        region(1000, (b"\x01m\n", b""), &[3, 2, 1]),
    ];
    Overview(OverviewAnswer { stores, regions, replicas: 3, ..OverviewAnswer::default() })
}

#[test]
fn draining_is_stuck_unless_another_store_can_take_the_replicas() {
    let mut overview = four();
    assert_eq!((overview.regions_on(1), overview.regions_on(4)), (Some(3), Some(0)));
    assert_eq!((overview.stuck(1), overview.stuck(4)), (None, None));
    overview.0.stores[3] = store(4, StoreState::Good, 30_000);
    assert_eq!(overview.stuck(1), Some(1), "the only other one does not answer");
    assert_eq!(overview.stuck(4), None, "it has nothing to give away");
    overview.0.regions.pop();
    assert_eq!(overview.regions_on(4), None, "the last region may have a replica there");
}
