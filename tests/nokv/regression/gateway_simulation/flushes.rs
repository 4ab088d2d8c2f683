//! A flush by range tombstones looks like a delete of each key: to readers, snapshots, the change feed,
//! transactions and recovery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::select;
use nokv::cluster::backup::Survivors;
use nokv_client::{Bytes, Cluster, ClusterError, ClusterOptions, Net, Position, Span, put};
use nokv_sim::{Faults, Rng, SimNet, WorldOptions};
use nokv_testkit::sampled;
use nokv_vfs_mem::MemFs;

use super::lab::{Lab, Shared};
use super::recovery::operate;
use super::workload::key;
use crate::bank::{ACCOUNTS, account};

const KEYS: u64 = 4200;

fn space_0() -> Span {
    Span { start: vec![1].into(), end: vec![2].into(), with_attached: true, ..Span::default() }
}

/// The version of each row.
async fn rows_at(cluster: Cluster<SimNet>, at: u64) -> Result<BTreeMap<Bytes, u64>, ClusterError> {
    let (mut rows, mut rest) = (BTreeMap::new(), Some(space_0()));
    while let Some(span) = rest {
        let page = cluster.scan(at, &span, 0).await?;
        rows.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value.unwrap_or_default().version)));
        rest = page.rest;
    }
    Ok(rows)
}

fn filled(history_ms: u64) -> (Lab, Shared) {
    let mut lab =
        Lab::with(WorldOptions { cuts: vec![key("k002000").into()], history_ms, ..WorldOptions::default() });
    let (_, redis) = lab.gateway();
    lab.clients.run(5_000);
    lab.for_each(&redis, "SET k# 1", 0..KEYS);
    lab.for_each(&redis, "EXPIRE k# 100000", 0..50);
    lab.for_each(&redis, "ZADD sorted 1# m#", 0..300);
    lab.for_each(&redis, "MOVE k# 1", 0..3);
    (lab, redis)
}

#[test]
fn commands_see_an_empty_database_and_later_writes_outlive_the_purge() {
    let (mut lab, redis) = filled(30_000);
    let watcher = lab.connect();
    lab.ask(&watcher, "WATCH k000009").expect("a reply");
    assert_eq!(lab.number(&redis, "ZRANK sorted m000200"), 200);
    lab.ask(&redis, "FLUSHDB").expect("a flush");
    assert_eq!(lab.pipeline(&watcher, &["MULTI", "SET late 1", "EXEC"]).0[2], Ok(super::gateway::Reply::Nil));
    for (command, reply) in
        [("DBSIZE", 0), ("EXISTS k000005 k003000", 0), ("INCR k000010", 1), ("ZADD sorted 1 m000200", 1)]
    {
        assert_eq!(lab.number(&redis, command), reply, "{command}");
    }
    lab.restart_all();
    for is_purged in [false, true] {
        assert_eq!(lab.has_tombstones(), !is_purged);
        assert_eq!(lab.ask(&redis, "KEYS *").expect("keys").parts().len(), 2);
        assert_eq!(
            ["DBSIZE", "GET k000010", "ZCARD sorted"].map(|command| lab.number(&redis, command)),
            [2, 1, 1]
        );
        assert_eq!(lab.wait(rows_at(lab.cluster.clone(), 0)).expect("a scan").len(), 2);
        lab.ask(&watcher, "SELECT 1").expect("a reply");
        assert_eq!(lab.number(&watcher, "EXISTS k000000 k000001 k000002"), 3);
        lab.clients.run(45_000);
    }
    lab.clients.world.unfinished().expect("equal replicas");
}

#[test]
fn an_older_snapshot_keeps_its_rows_and_the_feed_deletes_each_once() {
    let (mut lab, redis) = filled(4_000);
    let cluster = lab.cluster.clone();
    let mut txn = lab.wait(async move { cluster.begin().await }).expect("a transaction");
    let (at, cluster) = (txn.start(), lab.cluster.clone());
    let (_pin, mut before) =
        (cluster.pin_snapshot(at), lab.wait(rows_at(cluster.clone(), at)).expect("a scan"));
    for _ in 0..2 {
        lab.ask(&redis, "FLUSHALL").expect("a flush");
    }
    txn.put(key("k000009"), "stale".into());
    assert!(matches!(lab.wait(txn.commit()), Err(ClusterError::Conflict { .. })));
    lab.clients.run(20_000);
    assert!(lab.has_tombstones());
    lab.wait(async move {
        assert_eq!(rows_at(cluster.clone(), at).await.as_ref(), Ok(&before));
        let mut feed = cluster.changes_since(&space_0(), Position::after(at)).await.expect("a feed");
        while let changes @ [_, ..] = &feed.next().await.expect("changes")[..] {
            assert!(changes.iter().all(|change| change.deleted && before.remove(&change.key).is_some()));
        }
        assert_eq!(before.len(), 0);
    });
}

#[test]
fn a_flush_that_a_swap_has_overtaken_empties_the_database_and_not_its_old_space() {
    let (mut lab, redis) = filled(900_000);
    let (slow, flusher) = lab.gateway();
    slow.set_scan_lag(500);
    let flushed = lab.start(&flusher, &["FLUSHDB"]);
    lab.clients.run(100);
    slow.set_scan_lag(0);
    lab.pipeline(&redis, &["SWAPDB 0 1", "SELECT 1", "SET kept 1"]);
    assert!(lab.wait(flushed).expect("an answer").0[0].is_ok());
    assert_eq!((lab.number(&redis, "GET kept"), lab.number(&flusher, "DBSIZE")), (1, 0));
}

#[test]
fn recovery_from_disks_omits_flushed_keys() {
    let (mut lab, redis) = filled(900_000);
    lab.pipeline(&redis, &["FLUSHALL", "SET k000010 2"]);
    let disks = [1, 2].map(|store| (lab.clients.world.copy_disk(store), "db"));
    let survivors = Survivors::open_on(&disks, (MemFs::new(), "")).expect("the survivors open");
    assert_eq!(
        ["k000009", "k000010"].map(|name| survivors.get(&key(name)).expect("a read").is_some()),
        [false, true]
    );
}

async fn flush(cluster: &Cluster<SimNet>) -> Result<u64, ClusterError> {
    let mut txn = cluster.begin().await?;
    txn.flush_spaces(1);
    txn.commit().await
}

/// Writes a run of neighboring keys, or single keys of several regions, or flushes. Faults may fail any of
/// these.
async fn write_at_random(cluster: Cluster<SimNet>, mut rng: Rng, flushes: bool) {
    let row = |account: Bytes, n: u64| put([&account[..], &[n as u8]].concat(), "v");
    loop {
        cluster.net().sleep(rng.below(if flushes { 6_000 } else { 100 })).await;
        let first = account(rng.below(ACCOUNTS));
        let _ = match rng.below(8) {
            _ if flushes => flush(&cluster).await,
            0 => cluster.write((0..80).map(|n| row(first.clone(), n)).collect()).await,
            1 => cluster.write(vec![nokv_client::delete(row(first, 0).key)]).await,
            _ => cluster.write(vec![row(first, rng.below(80)), row(account(rng.below(ACCOUNTS)), 80)]).await,
        };
    }
}

/// Compares scans and counters with a copy that the change feed maintains. Returns the number of comparisons.
async fn mirror(cluster: Cluster<SimNet>, is_done: Arc<AtomicBool>) -> u64 {
    let mut compared = 0;
    let mut follow = async || -> Result<(), ClusterError> {
        let at = cluster.timestamps(1).await?;
        let mut copy = rows_at(cluster.clone(), at).await?;
        let mut feed = cluster.changes_since(&space_0(), Position::after(at)).await?;
        while !is_done.load(Ordering::Relaxed) {
            for change in feed.next().await? {
                if change.deleted {
                    copy.remove(&change.key)
                } else {
                    copy.insert(change.key, change.commit)
                };
            }
            if feed.is_caught_up() {
                let at = feed.position().timestamp();
                let regions = cluster
                    .count_keys(at, 1)
                    .await?
                    .filter(|all| all.iter().all(|region| region.is_snapshot));
                let counted =
                    regions.map(|all| all.iter().map(|region| region.totals[0].keys as usize).sum::<usize>());
                assert_eq!(counted.unwrap_or(copy.len()), copy.len());
                cluster.net().sleep(200).await;
                assert!(rows_at(cluster.clone(), at).await? == copy, "the scan differs from the feed");
                compared += u64::from(counted.is_some());
            }
        }
        Ok(())
    };
    // An outage may outlast the deadline or the history.
    while follow().await.is_err() {}
    compared
}

#[test]
fn scans_counters_and_the_feed_agree_under_flushes_and_faults() {
    let seeds = if std::env::var_os("NOKV_WHOLE_SLICES").is_some() { 60 } else { sampled(1, 3) };
    let power_cuts = sampled(2, 9);
    for seed in 1..=seeds {
        let (mut rng, cuts) = (Rng::new(seed), vec![account(50).into()]);
        let mut lab = Lab::with(WorldOptions {
            seed,
            cuts,
            stores: 4,
            replicas: 3,
            history_ms: 3_000,
            ..WorldOptions::default()
        });
        let client = || lab.clients.client(ClusterOptions::default());
        let work: [nokv_client::BoxedTask; 4] = [
            Box::pin(operate(client(), Rng::new(rng.next()), 4)),
            Box::pin(write_at_random(client(), Rng::new(rng.next()), true)),
            Box::pin(write_at_random(client(), Rng::new(rng.next()), false)),
            Box::pin(write_at_random(client(), Rng::new(rng.next()), false)),
        ];
        for work in work {
            let net = lab.cluster.net().clone();
            lab.clients
                .spawn(async move { drop(select(work, Box::pin(net.sleep(power_cuts * 4_000))).await) });
        }
        let (is_done, (give, compared)) = (Arc::<AtomicBool>::default(), tokio::sync::oneshot::channel());
        let mirror = mirror(client(), is_done.clone());
        lab.clients.spawn(async move { give.send(mirror.await).expect("the test waits") });
        lab.clients.world.set_faults(if seed % 2 == 0 { Faults::SOME } else { Faults::NONE });
        for _ in 0..power_cuts {
            let store = 1 + rng.below(4);
            lab.clients.run(3_000);
            lab.clients.world.power_cut(store);
            lab.clients.run(1_000);
            lab.clients.world.start(store);
            lab.clients.world.unfinished().unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
        }
        lab.clients.world.set_faults(Faults::NONE);
        is_done.store(true, Ordering::Relaxed);
        let compared = lab.wait(compared).expect("a result");
        lab.clients.run(30_000);
        println!("seed {seed}: {compared} comparisons, {:?}", lab.clients.world.counts());
        assert!(compared > 0 && !lab.has_tombstones(), "seed {seed}");
        lab.clients.world.unfinished().unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
    }
}

#[test]
fn a_flush_of_a_few_large_strings_does_not_read_them() {
    let mut lab = Lab::with(WorldOptions::default());
    let (_, redis) = lab.gateway();
    lab.clients.run(5_000);
    lab.for_each(&redis, &format!("SET k# {}", "v".repeat(32 << 10)), 0..32);
    lab.clients.run(5_000);
    let read = |lab: &Lab| -> u64 {
        lab.clients.world.running().map(|store| store.db().engine().fs().traffic()[0]).sum()
    };
    let before = read(&lab);
    lab.ask(&redis, "FLUSHDB").expect("a flush");
    let bytes = read(&lab) - before;
    assert!(bytes < 256 << 10, "{bytes} bytes were read");
    assert_eq!(lab.number(&redis, "DBSIZE"), 0);
    lab.clients.run(5_000);
    lab.clients.world.unfinished().expect("equal replicas");
}
