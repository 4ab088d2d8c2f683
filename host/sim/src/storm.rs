//! Clients at work while everything goes wrong, and what must hold all the same.
//!
//! | what must hold | how it is seen |
//! |---|---|
//! | each key is linearizable | histories of reads and writes of unique values |
//! | transactions are whole, and see one moment | transfers between accounts: every reader finds the same sum |
//! | nothing acknowledged is lost, nothing is done twice | each transfer counts up a counter of its client |
//! | replicas are equal, and regions cover each key once | their rows and ranges, once all is quiet |
//! | no lock stays behind | there is none once all was read |
//! | the cluster goes on | within a bound after the last fault |
//! | no store meets what cannot be | none ends by itself |

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use nokv_client::{
    Bytes, Cluster, ClusterError, ClusterOptions, Net, NextStep, ReadFrom, Span, StoreState, delete, put,
};

use crate::clients::{Clients, SimNet};
use crate::dice::Dice;
use crate::faults::{Disk, Faults};
use crate::history::{Did, Op, is_linearizable};
use crate::replicas::describe;
use crate::world::{Counts, World, WorldOptions};

/// Keys that are read and written by themselves.
const KEYS: u64 = 12;
/// Accounts, and what is in each at the beginning.
const ACCOUNTS: u64 = 6;
const BALANCE: u64 = 100;
/// The operator cuts no more than so many.
const REGIONS_MAX: usize = 8;
/// Clients that read and write, and those that transfer.
const WRITERS: u64 = 4;
const TELLERS: u64 = 2;
/// A cluster that is whole again answers within this time.
const PROGRESS_MS: u64 = 15_000;

/// Faults come and go: no cluster stands still for so long, whatever happens.
const STANDSTILL_MS: u64 = 60_000;

/// What came of a storm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Operations that were answered.
    pub operations: u64,
    /// Times that a store was killed, or lost its power.
    pub deaths: u64,
    /// Simulated milliseconds.
    pub ms: u64,
    /// What the cluster did meanwhile.
    pub counts: Counts,
    /// See [`World::print`].
    pub print: u64,
}

#[derive(Default)]
struct Seen {
    /// Counts all beginnings and ends.
    clock: u64,
    histories: BTreeMap<u64, Vec<Op>>,
    answered: u64,
    /// Transfers of each teller: acknowledged, and with unknown outcome.
    transfers: BTreeMap<u64, (u64, u64)>,
    wrong: Option<String>,
    /// The storm has passed.
    is_over: bool,
    /// Clients rest at times, all at once, so that groups go idle.
    has_lulls: bool,
}

#[derive(Clone, Default)]
struct Notes(Arc<Mutex<Seen>>);

impl Notes {
    fn with<T>(&self, look: impl FnOnce(&mut Seen) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn begin(&self, key: u64, did: Did) -> usize {
        self.with(|seen| {
            seen.clock += 1;
            let (begun, history) = (seen.clock, seen.histories.entry(key).or_default());
            history.push(Op { did, begun, ended: None });
            history.len() - 1
        })
    }

    fn end(&self, key: u64, at: usize, did: Did) {
        self.with(|seen| {
            seen.clock += 1;
            seen.answered += 1;
            let ended = Some(seen.clock);
            if let Some(op) = seen.histories.get_mut(&key).and_then(|history| history.get_mut(at)) {
                (op.did, op.ended) = (did, ended);
            }
        });
    }

    fn wrong(&self, what: String) {
        self.with(|seen| seen.wrong.get_or_insert(what).len());
    }
}

fn key(kind: char, number: u64) -> Bytes {
    format!("\x01{kind}{number:02}").into()
}

fn number(value: Option<nokv_client::Value>) -> u64 {
    let text = value.map(|value| value.value.to_vec()).unwrap_or_default();
    String::from_utf8_lossy(&text).parse().unwrap_or(0)
}

/// Did an error leave open whether the write happened?
const fn is_open(error: &ClusterError) -> bool {
    matches!(error.next_step(), NextStep::Look)
}

async fn rest(cluster: &Cluster<SimNet>, notes: &Notes) {
    let into_ms = cluster.net().now_ms() % 6_000;
    if into_ms > 1_500 && notes.with(|seen| seen.has_lulls && !seen.is_over) {
        cluster.net().sleep(6_000 - into_ms).await;
    }
}

/// Reads a key at one moment, and later at the same moment again.
async fn look_twice(
    cluster: &Cluster<SimNet>,
    notes: &Notes,
    dice: &mut Dice,
    key: Bytes,
) -> Result<u64, ClusterError> {
    let at = cluster.timestamps(1).await?;
    let first = cluster.get_many_at(at, std::slice::from_ref(&key)).await?;
    cluster.net().sleep(dice.below(50)).await;
    let again = cluster.get_many_at(at, std::slice::from_ref(&key)).await?;
    if first != again {
        notes.wrong(format!("{} at {at} was {first:?}, then {again:?}", key.escape_ascii()));
    }
    Ok(first.into_iter().map(number).sum())
}

async fn read_and_write(cluster: Cluster<SimNet>, notes: Notes, mut dice: Dice, (who, ops): (u64, u64)) {
    for op in 1..=ops {
        rest(&cluster, &notes).await;
        let at = dice.below(KEYS);
        if dice.chance(500) {
            let value = if dice.chance(100) { 0 } else { op * WRITERS + who };
            let write = if value == 0 { delete(key('k', at)) } else { put(key('k', at), value.to_string()) };
            let began = notes.begin(at, Did::Set(value));
            match cluster.write(vec![write]).await {
                Ok(_) => notes.end(at, began, Did::Set(value)),
                Err(error) if is_open(&error) => {}
                // It never happened: nobody may find it.
                Err(_) => notes.with(|seen| {
                    seen.histories.entry(at).or_default()[began].did = Did::Found(0);
                }),
            }
        } else {
            let began = notes.begin(at, Did::Found(0));
            let found = if dice.chance(500) {
                cluster.get(key('k', at)).await.map(number)
            } else {
                look_twice(&cluster, &notes, &mut dice, key('k', at)).await
            };
            if let Ok(value) = found {
                notes.end(at, began, Did::Found(value));
            }
        }
    }
}

async fn transfer(cluster: &Cluster<SimNet>, dice: &mut Dice, who: u64) -> Result<(), ClusterError> {
    let (from, to) = (dice.below(ACCOUNTS), dice.below(ACCOUNTS));
    let mut txn = cluster.begin().await?;
    txn.check_reads();
    let mut rows = txn.get_many(&[key('a', from), key('a', to), key('c', who)]).await?.into_iter();
    let mut next = || number(rows.next().flatten());
    let (a, b, count) = (next(), next(), next());
    let sum = dice.below(10).min(a);
    if from != to {
        txn.put(key('a', from), (a - sum).to_string().into());
        txn.put(key('a', to), (b + sum).to_string().into());
    }
    txn.put(key('c', who), (count + 1).to_string().into());
    txn.commit().await.map(drop)
}

/// Reads all accounts at one moment: by their names, or as a range, forwards or backwards.
async fn look_at_all(
    cluster: &Cluster<SimNet>,
    dice: &mut Dice,
    accounts: &[Bytes],
) -> Result<Vec<Option<nokv_client::Value>>, ClusterError> {
    let reverse = match dice.below(3) {
        0 => return cluster.get_many(accounts).await,
        way => way == 1,
    };
    let at = cluster.timestamps(1).await?;
    let span = Span { start: key('a', 0), end: key('b', 0), reverse, ..Span::default() };
    let (mut rest, mut found) = (Some(span), Vec::new());
    while let Some(span) = rest {
        let page = cluster.scan(at, &span, 1 + dice.below(ACCOUNTS) as u32).await?;
        found.extend(page.pairs.into_iter().map(|pair| pair.value));
        rest = page.rest;
    }
    Ok(found)
}

async fn transfer_and_look(cluster: Cluster<SimNet>, notes: Notes, mut dice: Dice, (who, ops): (u64, u64)) {
    let accounts: Vec<Bytes> = (0..ACCOUNTS).map(|account| key('a', account)).collect();
    for _ in 0..ops {
        rest(&cluster, &notes).await;
        if dice.chance(300) {
            let Ok(found) = look_at_all(&cluster, &mut dice, &accounts).await else { continue };
            let sum: u64 = found.into_iter().map(number).sum();
            if sum != ACCOUNTS * BALANCE {
                notes.wrong(format!("a reader found {sum} in all accounts"));
            }
            notes.with(|seen| seen.answered += 1);
            continue;
        }
        let result = transfer(&cluster, &mut dice, who).await;
        notes.with(|seen| {
            let (done, open) = seen.transfers.entry(who).or_default();
            match &result {
                Ok(()) => *done += 1,
                Err(error) if is_open(error) => *open += 1,
                Err(_) => {}
            }
            seen.answered += u64::from(result.is_ok());
        });
    }
}

/// An operator who cannot make up their mind: regions are cut, merged, moved and led elsewhere, and stores sent away and taken back.
async fn operate(cluster: Cluster<SimNet>, notes: Notes, mut dice: Dice, stores: u64) {
    let mut away = None;
    while !notes.with(|seen| seen.is_over) {
        cluster.net().sleep(100 + dice.below(1_500)).await;
        let Ok(overview) = cluster.overview().await else { continue };
        let regions: Vec<_> = overview.regions.iter().filter_map(|region| region.region.as_ref()).collect();
        let Some(region) = regions.get(dice.below(regions.len().max(1) as u64) as usize) else { continue };
        let peer = region.peers.get(dice.below(region.peers.len().max(1) as u64) as usize);
        let from = peer.map_or(0, |peer| peer.store);
        // What becomes of it shows at the end: regions and replicas must be whole whatever was begun.
        let _ = match dice.below(12) {
            8.. => cluster.merge(region.id).await,
            0..=2 if regions.len() < REGIONS_MAX => {
                let key = if dice.chance(500) {
                    key('k', dice.below(KEYS))
                } else {
                    key('a', dice.below(ACCOUNTS))
                };
                cluster.split_at(key).await
            }
            0..=4 => cluster.move_leader(region.id, 1 + dice.below(stores)).await,
            5 | 6 => cluster.move_replica(region.id, from, 1 + dice.below(stores)).await,
            _ => match away.take() {
                Some(store) => cluster.set_store(store, StoreState::Good).await,
                None => {
                    let store = 1 + dice.below(stores);
                    away = Some(store);
                    cluster.set_store(store, StoreState::Leaving).await
                }
            },
        };
    }
}

/// Something goes wrong, or is mended.
fn trouble(clients: &mut Clients, dice: &mut Dice, down: &mut Vec<u64>, deaths: &mut u64, stores: u64) {
    let world = &mut clients.world;
    let store = 1 + dice.below(stores);
    match dice.below(11) {
        10 if down.len() < (stores as usize - 1) / 2 && !down.contains(&store) => {
            let disks =
                [Disk::Slow(20 + dice.below(300)), Disk::Stalled, Disk::Free(dice.below(100)), Disk::Free(0)];
            world.set_disk(store, disks[dice.below(4) as usize]);
            down.push(store);
        }
        0..=3 if down.len() < (stores as usize - 1) / 2 && !down.contains(&store) => {
            match dice.below(3) {
                0 => world.kill(store),
                1 => world.power_cut(store),
                _ => world.power_cut_soon(store),
            }
            down.push(store);
            *deaths += 1;
        }
        0..=5 => {
            if let Some(store) = down.pop() {
                world.upgrade(store);
                world.set_disk(store, Disk::Well);
                world.start(store);
                world.go_on(store);
            }
        }
        6 => world.cut(store, 1 + dice.below(stores)),
        7 => world.skew(store, dice.below(4_000) as i64 - 2_000),
        8 if down.len() < (stores as usize - 1) / 2 && !down.contains(&store) && dice.chance(500) => {
            world.pause(store);
            down.push(store);
        }
        8 if dice.chance(400) => {
            // All lose their power at once.
            (1..=stores).for_each(|id| world.power_cut(id));
            (1..=stores).for_each(|id| world.start(id));
            down.clear();
            *deaths += stores;
        }
        _ => world.heal(),
    }
}

/// One storm, which follows from `seed`, with at least so many operations.
///
/// # Errors
/// What did not hold, with the last events before it.
pub fn storm(seed: u64, operations: u64) -> Result<Report, String> {
    let mut dice = Dice::new(seed);
    let (stores, replicas) = [(3, 0), (3, 0), (5, 0), (4, 3), (5, 3)][dice.below(5) as usize];
    let cuts = match dice.below(3) {
        0 => Vec::new(),
        1 => vec![key('b', 0).to_vec()],
        _ => vec![key('a', 3).to_vec(), key('k', 5).to_vec()],
    };
    let world = {
        let history_ms = if dice.chance(700) { 3_000 } else { 900_000 };
        World::new(WorldOptions {
            seed: dice.next(),
            stores,
            cuts,
            replicas,
            history_ms,
            old_builds: if dice.chance(250) {
                (1..=stores).filter(|_| dice.chance(400)).collect()
            } else {
                Vec::new()
            },
            ..WorldOptions::default()
        })
    };
    let mut clients = Clients::new(world);
    let result = run(&mut clients, &mut dice, stores, operations);
    result.map_err(|what| {
        let last: Vec<&str> = clients.world.history().collect();
        let last = last.get(last.len().saturating_sub(40)..).unwrap_or_default().join("\n  ");
        format!("seed {seed}: {what}\n  {last}{}", describe(&clients.world))
    })
}

fn run(clients: &mut Clients, dice: &mut Dice, stores: u64, operations: u64) -> Result<Report, String> {
    let notes = Notes::default();
    notes.with(|seen| seen.has_lulls = dice.chance(400));
    let options = ClusterOptions { deadline_ms: 5_000, try_ms: 1_000, ..ClusterOptions::default() };
    let first = clients.client(options.clone());
    let accounts = (0..ACCOUNTS).map(|account| put(key('a', account), BALANCE.to_string())).collect();
    let began = clients.wait(PROGRESS_MS, async move { first.write(accounts).await });
    began.ok_or("the first write is not answered")?.map_err(|error| format!("the first write: {error}"))?;
    clients.world.set_faults(if dice.chance(700) { Faults::SOME } else { Faults::NONE });

    let each = operations.div_ceil(WRITERS + TELLERS) + operations / 10;
    for who in 0..WRITERS + TELLERS {
        let read_from = if dice.chance(400) { ReadFrom::Any } else { ReadFrom::Leader };
        let options = ClusterOptions { read_from, ..options.clone() };
        let (cluster, notes, dice) = (clients.client(options), notes.clone(), Dice::new(dice.next()));
        if who < WRITERS {
            clients.spawn(read_and_write(cluster, notes, dice, (who, each)));
        } else {
            clients.spawn(transfer_and_look(cluster, notes, dice, (who, each)));
        }
    }
    for _ in 0..dice.below(4) {
        clients.spawn(operate(
            clients.client(options.clone()),
            notes.clone(),
            Dice::new(dice.next()),
            stores,
        ));
    }
    let (mut down, mut deaths) = (Vec::new(), 0);
    let mut progress = (0, 0);
    while notes.with(|seen| seen.answered) < operations && clients.is_busy() {
        clients.run(50 + dice.below(1_500));
        let (answered, now) = (notes.with(|seen| seen.answered), clients.world.time());
        if answered > progress.0 {
            progress = (answered, now);
        } else if now > progress.1 + STANDSTILL_MS {
            return Err(format!("nothing was answered for {STANDSTILL_MS} ms"));
        }
        trouble(clients, dice, &mut down, &mut deaths, stores);
        if let Some(wrong) = notes.with(|seen| seen.wrong.clone()) {
            return Err(wrong);
        }
    }
    notes.with(|seen| seen.is_over = true);
    clients.world.set_faults(Faults::NONE);
    clients.world.heal();
    for id in 1..=stores {
        clients.world.go_on(id);
        clients.world.set_disk(id, Disk::Well);
        clients.world.start(id);
    }
    let ms = clients.world.time();
    quiet(clients, &notes, &options)?;
    if let Some(why) = clients.world.ended().first() {
        return Err(format!("a store ended by itself: {why}"));
    }
    let (answered, wrong) = notes.with(|seen| (seen.answered, seen.wrong.clone()));
    if let Some(wrong) = wrong {
        return Err(wrong);
    }
    if answered < operations {
        return Err(format!("only {answered} operations were answered"));
    }
    Ok(Report {
        operations: answered,
        deaths,
        ms,
        counts: clients.world.counts(),
        print: clients.world.print(),
    })
}

/// After the storm: all goes on, and nothing is missing or too much.
fn quiet(clients: &mut Clients, notes: &Notes, options: &ClusterOptions) -> Result<(), String> {
    let cluster = clients.client(ClusterOptions { deadline_ms: PROGRESS_MS, ..options.clone() });
    let writer = cluster.clone();
    let value = u64::MAX;
    let at = notes.begin(0, Did::Set(value));
    let written = clients
        .wait(PROGRESS_MS, async move { writer.write(vec![put(key('k', 0), value.to_string())]).await });
    match written {
        Some(Ok(_)) => notes.end(0, at, Did::Set(value)),
        other => return Err(format!("no progress after the storm: {other:?}")),
    }
    // Those who still work end: what they did after the reads below would look lost.
    clients.run(2 * options.deadline_ms);
    let end = clients.world.time() + STANDSTILL_MS;
    while clients.is_busy() {
        if clients.world.time() > end {
            return Err("clients do not finish after the storm".to_owned());
        }
        clients.run(500);
    }
    let names: Vec<(u64, Bytes)> = (0..KEYS).map(|at| (at, key('k', at))).collect();
    for (at, name) in names {
        let (reader, began) = (cluster.clone(), notes.begin(at, Did::Found(0)));
        match clients.wait(PROGRESS_MS, async move { reader.get(name).await }) {
            Some(Ok(value)) => notes.end(at, began, Did::Found(number(value))),
            other => return Err(format!("a read after the storm: {other:?}")),
        }
    }
    let tellers: Vec<u64> = (WRITERS..WRITERS + TELLERS).collect();
    let keys: Vec<Bytes> =
        (0..ACCOUNTS).map(|at| key('a', at)).chain(tellers.iter().map(|who| key('c', *who))).collect();
    let reader = cluster;
    let rows = clients.wait(PROGRESS_MS, async move { reader.get_many(&keys).await });
    let rows =
        rows.ok_or("no read of the accounts")?.map_err(|error| format!("a read of the accounts: {error}"))?;
    let rows: Vec<u64> = rows.into_iter().map(number).collect();
    let (accounts, counters) = rows.split_at(ACCOUNTS as usize);
    if accounts.iter().sum::<u64>() != ACCOUNTS * BALANCE {
        return Err(format!("the accounts hold {accounts:?}"));
    }
    for (who, counter) in tellers.iter().zip(counters) {
        let (done, open) = notes.with(|seen| seen.transfers.get(who).copied().unwrap_or_default());
        if !(done..=done + open).contains(counter) {
            return Err(format!(
                "{counter} transfers are there, {done} were acknowledged and {open} are open"
            ));
        }
    }
    for (at, history) in notes.with(|seen| std::mem::take(&mut seen.histories)) {
        if !is_linearizable(&history) {
            return Err(format!("key {at} is not linearizable: {history:?}"));
        }
    }
    // The control region goes on by itself, and its replicas follow each other.
    let mut lags = None;
    // An operator may have left a store that gives everything away.
    for _ in 0..150 {
        clients.run(1_700);
        lags = clients.world.unfinished()?;
        if lags.is_none() {
            return Ok(());
        }
    }
    Err(lags.unwrap_or_default())
}
