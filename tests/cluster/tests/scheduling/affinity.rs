//! Keys that are used together stay in one region, or return to one.

use std::sync::Arc;

use nokv_proto::v1::RegionOverview;
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};

use super::*;

const HOT: &[u8] = b"\x01rows waiting";

/// Uses the key that the request names together with [`HOT`].
#[derive(Debug)]
struct Queue;

impl Evaluator for Queue {
    fn run(&self, job: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let is_done = rows.get(job).is_ok() && rows.write(vec![put(Bytes::from_static(HOT), "job")]).is_ok();
        Some((rows, is_done.to_string().into()))
    }
}

fn small_regions(split_bytes: u64) -> Clients {
    regions(1, WorldOptions { split_bytes, evaluator: Some(Arc::new(Queue)), ..WorldOptions::default() })
}

fn data_regions(clients: &mut Clients) -> Vec<RegionOverview> {
    with(clients, async |cluster| cluster.overview().await).expect("an overview").regions.split_off(1)
}

/// Runs some jobs, restarts all stores, and only then writes the backlog.
fn idle_backlog(split_bytes: u64) -> Vec<RegionOverview> {
    let mut clients = small_regions(split_bytes);
    with(&mut clients, async |cluster| {
        for job in 0..20 {
            cluster.run_coprocessor(key(job), key(job), true, 0).await?;
        }
        Ok(())
    })
    .expect("the jobs run");
    clients.run(10_000);
    (1..=3).for_each(|store| clients.world.kill(store));
    (1..=3).for_each(|store| clients.world.start(store));
    write(&mut clients);
    clients.run(30_000);
    data_regions(&mut clients)
}

fn cross(clients: &mut Clients, seconds: u64) {
    with(clients, async move |cluster| {
        for _ in 0..seconds * 2 {
            cluster.write(vec![put(key(0), "job"), put(Bytes::from_static(HOT), "job")]).await?;
            cluster.report_crossing(key(0), Bytes::from_static(HOT), 10);
            cluster.net().sleep(500).await;
        }
        Ok(())
    })
    .expect("the units commit");
}

#[test]
fn an_idle_backlog_stays_whole_through_restarts_up_to_the_limit() {
    let found = idle_backlog(512 << 10);
    assert_eq!(found.len(), 1);
    assert!(found[0].report.as_ref().is_some_and(|report| report.kept_whole));
    assert!(idle_backlog(64 << 10).len() > 1);
}

#[test]
fn crossed_regions_are_merged_and_not_split_again() {
    let mut clients = small_regions(512 << 10);
    write(&mut clients);
    until(&mut clients, 60, |world| that(places(world).len() > 4, places(world)));
    cross(&mut clients, 90);
    let splits = clients.world.counts().splits;
    clients.run(90_000);
    assert_eq!((data_regions(&mut clients).len(), clients.world.counts().splits), (1, splits));
    check(&mut clients);
}

#[test]
fn crossed_manual_boundaries_stay_and_get_one_leader() {
    let mut clients = regions(3, WorldOptions::default());
    cross(&mut clients, 30);
    let found = data_regions(&mut clients);
    let crossed: Vec<bool> = found.iter().map(|region| region.crossings_per_minute > 0).collect();
    assert_eq!(crossed, [false, true, true]);
    assert!(found.iter().all(|region| region.leader == found[0].leader), "{found:?}");
}
