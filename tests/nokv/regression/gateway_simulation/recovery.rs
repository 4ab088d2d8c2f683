//! Bank transfers under faults, until the disks are taken at a random moment. Each minority of them must give
//! a backup whose report names exactly the partial transfers, and each majority one with every acknowledged
//! transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv::cluster::backup::{Backups, Losses, Survivors};
use nokv_client::{Bytes, Cluster, Net};
use nokv_sim::{Clients, Faults, Rng, SimNet, World, WorldOptions};
use nokv_vfs_mem::MemFs;
use parking_lot::Mutex;

use super::HealthyCluster;
use super::process::options;
use crate::bank::{ACCOUNTS, Books, CommittedLocks, account, books, transfer};

/// The accounts at which the first regions begin.
const CUTS: [u64; 3] = [25, 50, 75];

/// Splits and merges regions, and moves their leaders and replicas.
pub async fn operate(cluster: Cluster<SimNet>, mut rng: Rng, stores: u64) {
    loop {
        cluster.net().sleep(rng.below(400)).await;
        let Ok(overview) = cluster.overview().await else { continue };
        let Some(region) = rng.pick(&overview.regions).and_then(|region| region.region.as_ref()) else {
            continue;
        };
        let (from, to) = (1 + rng.below(stores), 1 + rng.below(stores));
        // Faults may fail any of these.
        let _ = match rng.below(5) {
            0 | 1 => cluster.split_at(account(rng.below(ACCOUNTS))).await,
            2 => cluster.merge(region.id).await,
            3 => cluster.move_leader(region.id, to).await,
            _ => cluster.move_replica(region.id, from, to).await,
        };
    }
}

/// Returns the disks at the moment of the disaster, and the transfers that were acknowledged before it.
fn run_until_disaster(seed: u64) -> (Vec<MemFs>, BTreeSet<u64>) {
    let mut rng = Rng::new(seed);
    let stores = if seed.is_multiple_of(4) { 4 } else { 3 };
    let mut clients = Clients::new(World::new(WorldOptions {
        seed,
        stores,
        replicas: 3,
        cuts: CUTS.map(|number| account(number).into()).into(),
        history_ms: if seed.is_multiple_of(5) { 3_000 } else { 900_000 },
        mem_table_bytes: 256 << 10,
        turn_ms: 3,
        ..WorldOptions::default()
    }));
    clients.run(9_000);
    let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
    for _ in 0..6 {
        let (cluster, mut rng, acknowledged) =
            (clients.client(options()), Rng::new(rng.next()), acknowledged.clone());
        clients.spawn(async move {
            loop {
                let done = transfer(&cluster, &mut rng).await;
                acknowledged.lock().extend(done);
                cluster.net().sleep(rng.below(20)).await;
            }
        });
    }
    clients.spawn(operate(clients.client(options()), Rng::new(rng.next()), stores));
    clients.run(300);
    clients.world.set_faults(if rng.chance(500) { Faults::SOME } else { Faults::NONE });
    for _ in 0..1 + rng.below(4) {
        clients.world.heal();
        (1..=stores).for_each(|id| clients.world.start(id));
        let (victim, other) = (1 + rng.below(stores), 1 + rng.below(stores));
        match rng.below(5) {
            0 => clients.world.kill(victim),
            1 => clients.world.power_cut_soon(victim),
            2 => clients.world.cut(other, victim),
            3 => (1..=stores).for_each(|id| clients.world.cut(victim, id)),
            _ => {}
        }
        clients.run(rng.below(1_500));
    }
    if rng.chance(500) {
        // The disaster meets a store that is catching up, perhaps in the middle of a snapshot.
        clients.world.heal();
        (1..=stores).for_each(|id| clients.world.start(id));
        clients.world.power_cut_soon(1 + rng.below(stores));
        clients.run(rng.below(300));
    }
    assert_eq!(clients.world.ended(), [""; 0], "seed {seed}");
    let mut disk = |id| {
        if rng.chance(500) {
            clients.world.kill(id)
        } else {
            clients.world.power_cut(id)
        }
        clients.world.copy_disk(id)
    };
    let disks = (1..=stores).map(&mut disk).collect();
    let acknowledged = acknowledged.lock().clone();
    (disks, acknowledged)
}

fn recover_and_restore(disks: &[&MemFs]) -> (Losses, Books) {
    let scratch = MemFs::new();
    let dirs: Vec<(MemFs, &str)> = disks.iter().map(|disk| ((*disk).clone(), "db")).collect();
    disks.iter().for_each(|disk| disk.set_call_hook(Box::new(|_, _, _| panic!("a survivor is changed"))));
    let backups = Backups::on(MemFs::new(), "recovered").accepting_loss(true);
    let survivors = Survivors::open_on(&dirs, (scratch, "")).expect("the survivors open");
    let losses = backups.recover(&survivors, &mut |_| {}).expect("a backup").losses;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let committed: CommittedLocks = (losses.locks.iter().filter(|lock| lock.is_committed))
        .map(|lock| (text(&lock.key), (lock.start, text(lock.value.as_deref().unwrap_or_default()))))
        .collect();
    let books =
        HealthyCluster::run(WorldOptions { stores: 1, ..WorldOptions::default() }, |calm| async move {
            calm.process(move |client| backups.restore(&client, None, &mut |_| {})).await.expect("a restore");
            books(&calm.cluster, &committed).await
        });
    (losses, books)
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    for seed in seeds {
        println!("seed {seed}");
        let (disks, acknowledged) = run_until_disaster(seed);
        let mut count = |what, count: usize| *seen.entry(what).or_default() += count;
        count("acknowledged transfers", acknowledged.len());
        for index in 0..disks.len() {
            let (losses, books) = recover_and_restore(&[&disks[index]]);
            let named: BTreeSet<u64> = losses.partial.iter().map(|txn| txn.start).collect();
            let what = format!("seed {seed}, store {}: {losses:?}", index + 1);
            if losses.unchecked.is_empty() {
                // A transaction within one region has no links. It is cut if the region splits and one half
                // is lost.
                let is_initial = |key: &[u8]| {
                    key.len() < account(0).len() || CUTS.iter().any(|cut| account(*cut)[..] == *key)
                };
                let split_off = || {
                    losses.missing.iter().filter(|range| !is_initial(&range.start) || !is_initial(&range.end))
                };
                let is_split_off = |key: &Bytes| split_off().any(|range| range.contains(key));
                assert!(named.is_subset(&books.partial), "{:?}, {what}", books.partial);
                for start in books.partial.difference(&named) {
                    assert!(books.lacking[start].iter().all(is_split_off), "transfer {start}, {what}");
                }
            } else {
                assert!(seed.is_multiple_of(5), "only a short GC lifetime loses links: {what}");
                assert!(named.is_subset(&books.partial), "{:?}, {what}", books.partial);
                for start in books.partial.difference(&named) {
                    let ranges = || losses.unchecked.iter().chain(&losses.missing);
                    let is_reported = |key: &Bytes| ranges().any(|range| range.contains(key));
                    assert!(books.lacking[start].iter().any(is_reported), "transfer {start}, {what}");
                }
            }
            for lock in &losses.locks {
                assert_eq!(lock.is_committed, named.contains(&lock.start), "{what}");
            }
            assert!(
                losses.locks.iter().all(|lock| lock.value.is_some() && !books.receipts.contains(&lock.key)),
                "{what}"
            );
            count("single survivors", 1);
            count("single survivors with the right sum", (books.sum == 0).into());
            count("single survivors with partial transfers", (!books.partial.is_empty()).into());
            count("single survivors with an exact list", (named == books.partial).into());
            count("single survivors with missing ranges", (!losses.missing.is_empty()).into());
            count("single survivors with unchecked ranges", (!losses.unchecked.is_empty()).into());
            count("partial transfers", books.partial.len());
            count("partial transfers that were named", named.len());
            count("undecided locks", losses.locks.len());
            count(
                "locks known to be committed",
                losses.locks.iter().filter(|lock| lock.is_committed).count(),
            );

            let others: Vec<&MemFs> = (1..disks.len()).map(|n| &disks[(index + n) % disks.len()]).collect();
            let (losses, books) = recover_and_restore(&others);
            let what = format!("seed {seed}, without store {}: {losses:?}", index + 1);
            assert!(
                losses.missing.is_empty() && losses.partial.is_empty() && books.partial.is_empty(),
                "{what}"
            );
            assert_eq!(acknowledged.difference(&books.whole).next(), None, "{what}");
            count("majorities", 1);
        }
    }
    println!("{seen:#?}");
    for what in ["acknowledged transfers", "partial transfers that were named", "undecided locks"] {
        assert!(seen[what] > 0, "the runs had no {what}");
    }
}

#[test]
fn the_report_names_exactly_the_partial_transfers() {
    check_seeds(1..=5);
}

#[test]
#[ignore = "long: .ci/campaigns recovery"]
fn many_disasters() {
    let seeds = std::env::var("NOKV_SEEDS").unwrap_or_else(|_| "1-50".to_owned());
    let (first, last) = seeds.split_once('-').unwrap_or((&seeds, &seeds));
    let number = |text: &str| text.parse::<u64>().expect("NOKV_SEEDS=FIRST[-LAST]");
    check_seeds(number(first)..=number(last));
}
