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
    RegionOverview { region: Some(region), report, leader: stores.last().copied().unwrap_or(0) }
}

/// Three stores with everything, and a fourth one without.
fn four() -> Overview {
    let stores = (1..=4).map(|id| store(id, StoreState::Good, 300)).collect();
    let regions = vec![
        region(1, (b"\0", b"\x01"), &[1, 2, 3]),
        region(2, (b"\x01", b"\x01m\n"), &[1, 2, 3]),
        region(1000, (b"\x01m\n", b""), &[3, 2, 1]),
    ];
    Overview(OverviewAnswer { stores, regions, replicas: 3 })
}

fn text(print: impl Fn(&mut dyn Write) -> io::Result<()>) -> String {
    let mut out = Vec::new();
    print(&mut out).expect("memory takes it");
    String::from_utf8(out).expect("text")
}

#[test]
fn tables_are_aligned_and_keys_escaped() {
    let overview = four();
    assert_eq!(
        text(|out| overview.regions(out)),
        "region  start    end      size  leader  stores
     1  control  -    1.50 KiB       3  3,1,2
     2  -        m\\n  1.50 KiB       3  3,1,2
  1000  m\\n      -    1.50 KiB       1  1,2,3
"
    );
    let stores = text(|out| overview.stores(out));
    assert_eq!(
        stores.lines().take(2).collect::<Vec<_>>(),
        [
            "store  address         zone  state  replicas  leads      size    heard  free  note",
            "    1  10.0.0.1:20160  -     good          2      1  3.00 MiB  0 s ago  -",
        ]
    );
    assert_eq!(
        text(|out| overview.status(out)),
        "4 stores, 3 regions with 3 replicas each, 4.50 KiB\nall is well\n"
    );
}

#[test]
fn scripts_get_whole_keys() {
    let regions = four().regions_json();
    assert_eq!(
        regions["regions"][1],
        json!({"id": 2, "start": "", "end": "m\\n", "bytes": 1536, "leader": 3, "stores": [3, 1, 2]})
    );
    assert_eq!(regions["regions"][2]["end"], Json::Null);
    let long = format!("\x01{}", "k".repeat(300));
    assert_eq!(boundary(long.as_bytes()).len(), 300);
    assert_eq!(cell(&boundary(long.as_bytes())).len(), KEY_WIDTH);
}

#[test]
fn troubles_name_what_is_missing() {
    let mut overview = four();
    assert_eq!(overview.problems(), Vec::<String>::new());
    // A store that is down is told before it is given up, and the regions that wait for new replicas after that.
    overview.0.stores[1] = store(2, StoreState::Good, 30_000);
    assert_eq!(overview.problems(), ["store 2 at 10.0.0.2:20160 was last heard of 30 s ago"]);
    overview.0.stores[1] = store(2, StoreState::Gone, 90_000);
    assert_eq!(overview.problems().last().map(String::as_str), Some("3 regions with too few replicas"));
    overview.0.regions.iter_mut().for_each(|region| {
        region
            .region
            .iter_mut()
            .flat_map(|r| &mut r.peers)
            .filter(|p| p.store == 2)
            .for_each(|p| p.store = 4);
    });
    assert_eq!(overview.problems(), Vec::<String>::new(), "nobody misses it");
    overview.0.regions[1].leader = 0;
    assert_eq!(overview.problems(), ["1 region without a leader"]);
    overview.0.regions.remove(1);
    assert_eq!(overview.problems(), ["some regions were not heard of yet"]);
}

#[test]
fn a_store_leaves_only_where_another_one_has_room() {
    let mut overview = four();
    assert_eq!((overview.regions_on(1), overview.regions_on(4)), (Some(3), Some(0)));
    assert_eq!((overview.stuck(1), overview.stuck(4)), (None, None));
    overview.0.stores[3] = store(4, StoreState::Good, 30_000);
    assert_eq!(overview.stuck(1), Some(1), "the only other one does not answer");
    assert_eq!(overview.stuck(4), None, "it has nothing to give away");
    overview.0.regions.pop();
    assert_eq!(overview.regions_on(4), None, "the last region may have a replica there");
}

#[test]
fn status_counts_voters_and_names_the_store_that_must_not_fail() {
    let mut overview = four();
    overview.0.stores.truncate(2);
    overview.0.regions = vec![region(1, (b"\0", b"\x01"), &[2, 1]), region(2, (b"\x01", b""), &[2, 1])];
    assert_eq!(
        text(|out| overview.status(out)).lines().nth(1),
        Some("2 regions with two voters: both must run")
    );
    for members in overview.0.regions.iter_mut().filter_map(|region| region.report.as_mut()?.members.as_mut())
    {
        members.learners = vec![members.voters.remove(0)];
    }
    assert_eq!(
        text(|out| overview.status(out)),
        "2 stores, 2 regions with 1 replica each, 3.00 KiB
the cluster depends on store 1: the learners on store 2 get a vote when three stores can hold a region
all is well
"
    );
    assert_eq!(overview.status_json()["voters"], 1);
    assert_eq!(overview.regions_json()["regions"][1]["learners"], json!([2]));
}
