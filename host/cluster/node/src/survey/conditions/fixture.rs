//! A sample survey for tests. The command line's report tests include this file too, so it takes the survey's
//! types from its parent module.

use nokv_client::StoreInfo;
use nokv_proto::v1::Region;

use super::{RegionView, ReplicaView, StoreView, Survey, Totals};

fn store(id: u64) -> StoreView {
    StoreView {
        info: StoreInfo { id, address: format!("10.0.0.{id}:20160"), ..StoreInfo::default() },
        silent_ms: Some(300),
        totals: Totals { replicas: 2, leads: 1, bytes: 3 << 20, ..Totals::default() },
        ..StoreView::default()
    }
}

/// A healthy region that the first of `stores` leads.
pub(super) fn region(id: u64, (start, end): (&[u8], &[u8]), stores: &[u64]) -> RegionView {
    let replica = |store: &u64| ReplicaView {
        store: *store,
        votes: [true, false],
        is_up: true,
        has_log: true,
        is_caught_up: true,
        ..ReplicaView::default()
    };
    RegionView {
        region: Region { id, start: start.to_vec().into(), end: end.to_vec().into(), ..Region::default() },
        leader: stores.first().copied(),
        replicas: stores.iter().map(replica).collect(),
        bytes: 1536,
        ..RegionView::default()
    }
}

/// Three stores with everything, and a fourth one without.
pub(super) fn four() -> Survey {
    let regions = vec![
        region(1, (b"\0", b"\x01"), &[3, 1, 2]),
        region(2, (b"\x01", b"\x01m\n"), &[3, 1, 2]),
        region(1000, (b"\x01m\n", b""), &[1, 2, 3]),
    ];
    let mut stores: Vec<StoreView> = (1..=4).map(store).collect();
    stores[3].totals = Totals::default();
    Survey { cluster: 7, stores, regions, replicas: 3, ..Survey::default() }
}

pub(super) fn stop(survey: &mut Survey, id: u64) {
    survey.stores[id as usize - 1].why_down = Some("refused".to_owned());
    for replica in survey.regions.iter_mut().flat_map(|view| &mut view.replicas).filter(|r| r.store == id) {
        *replica = ReplicaView { store: id, votes: replica.votes, ..ReplicaView::default() };
    }
}
