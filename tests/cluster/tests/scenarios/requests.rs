//! Scenarios that count the requests of two-phase commit and of lock resolution.

use nokv_client::{Cluster, ClusterError, Span};

use super::tap::{Tap, count, key, left_and_right, same};
use super::*;

const fn is_secondary_commit(command: &Command) -> bool {
    matches!(command, Command::Commit(Commit { at_least: false, .. }))
}

const fn is_resolution(command: &Command) -> bool {
    matches!(command, Command::Commit(_) | Command::Rollback(_))
}

const fn is_check(command: &Command) -> bool {
    matches!(command, Command::CheckTxn(_))
}

const fn is_time(command: &Command) -> bool {
    matches!(command, Command::Time(_))
}

fn rows(count: usize) -> Vec<Bytes> {
    (0..count).map(|row| key(&format!("r{row:04}"))).collect()
}

impl Lab {
    /// Commits `primary` and leaves `keys` locked. Returns the client, which never commits them.
    fn leave_locked(&mut self, primary: &str, keys: &[Bytes]) -> Result<Cluster<Tap>, String> {
        let cluster = self.tapped();
        cluster.net().hold(is_secondary_commit);
        let writes = keys.iter().chain([&key(primary)]).map(|key| put(key.clone(), "new")).collect();
        self.must(&cluster, async |c| c.write(writes).await)?;
        Ok(cluster)
    }
}

async fn count_by_scan(cluster: Cluster<Tap>) -> nokv_client::Result<usize> {
    let (mut rest, mut found) = (Some(Span { start: key("r"), end: key("s"), ..Span::default() }), 0);
    let at = cluster.timestamps(1).await?;
    while let Some(span) = rest {
        let page = cluster.scan(at, &span, 0).await?;
        (rest, found) = (page.rest, found + page.pairs.len());
    }
    Ok(found)
}

pub fn locks_of_a_dead_client_are_resolved_by_region() -> Outcome {
    for operation in ["scan", "get", "write"] {
        let mut lab = Lab::with(WorldOptions { mem_table_bytes: 16 << 20, ..left_and_right() });
        let keys = rows(5_000);
        lab.leave_locked("a", &keys)?;
        let cluster = lab.tapped();
        let found = lab.must(&cluster, async move |c| match operation {
            "scan" => count_by_scan(c).await,
            "get" => Ok(c.get_many(&keys).await?.into_iter().flatten().count()),
            _ => c.write(keys.iter().cloned().map(nokv_client::delete).collect()).await.map(|_| keys.len()),
        })?;
        let sent = cluster.net().take_sent();
        // Operations that meet one lock at a time resolve three by key first.
        let resolutions = if operation == "get" { 1 } else { 4 };
        same(
            operation,
            (found, count(&sent, is_check), count(&sent, is_resolution)),
            (5_000, 1, resolutions),
        )?;
    }
    Ok(())
}

pub fn locks_of_an_expired_transaction_are_rolled_back_by_region() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (start, leader, keys) = (lab.times(2), lab.leader(regions::RIGHT), rows(200));
    let mutations: Vec<Mutation> = keys.into_iter().map(|key| put(key, "new")).collect();
    let prewrite = Prewrite { start, primary: key("a"), mutations: mutations.clone(), ttl_ms: 1 };
    lab.ask(leader, regions::RIGHT, Command::Prewrite(prewrite));
    let cluster = lab.tapped();
    same("visible rows", lab.must(&cluster, count_by_scan)?, 0)?;
    lab.0.run(100);
    lab.must(&cluster, async |c| c.write(mutations).await)?;
    let sent = cluster.net().take_sent();
    same("checks and rollbacks", (count(&sent, is_check), count(&sent, is_resolution)), (1, 4))
}

/// The older transaction has locked its second key, and finds its primary key locked by the younger one.
pub fn a_writer_yields_to_an_older_transaction_whose_primary_key_it_holds() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (start, leader) = (lab.times(2), lab.leader(regions::RIGHT));
    let second = rows(1).remove(0);
    let mutations = vec![put(second.clone(), "older")];
    let prewrite = Prewrite { start, primary: key("a"), mutations, ttl_ms: 60_000 };
    lab.ask(leader, regions::RIGHT, Command::Prewrite(prewrite));

    let cluster = lab.tapped();
    let begun_ms = lab.0.world.time();
    let outcome = lab.must(&cluster, async |c| {
        let mut txn = c.begin().await?;
        txn.put(key("a"), "younger".into());
        txn.put(second, "younger".into());
        Ok(txn.commit().await)
    })?;
    let has_yielded = matches!(outcome, Err(ClusterError::Locked { start: holder, .. }) if holder == start);
    same("yielded, and within a second", (has_yielded, lab.0.world.time() - begun_ms < 1000), (true, true))
}

pub fn a_client_knows_the_status_of_its_own_commits() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.leave_locked("a", &[KEY])?;
    lab.until_held(&cluster)?;
    // The held commit stays held, and the reader's own one passes.
    cluster.net().hold(|_| false);
    cluster.net().take_sent();
    let value = lab.must(&cluster, async |c| c.get(KEY).await)?;
    let sent = cluster.net().take_sent();
    same(
        "timestamps, checks and commits",
        [is_time, is_check, is_resolution].map(|f| count(&sent, f)),
        // The timestamp is that of the read.
        [1, 0, 1],
    )?;
    regions::expect(&value.unwrap_or_default().value, "new")
}

pub fn locks_of_different_transactions_are_checked_concurrently() -> Outcome {
    let mut lab =
        Lab::with(WorldOptions { cuts: ["h", "p"].map(|cut| key(cut).to_vec()).into(), ..left_and_right() });
    lab.leave_locked("a", &[KEY])?;
    lab.leave_locked("b", &[key("z")])?;
    let cluster = lab.tapped();
    cluster.net().hold(is_check);
    let reader = cluster.clone();
    let read = lab.start(async move { reader.get_many(&[KEY, key("z")]).await });
    lab.until("both checks are in flight", |_| cluster.net().held() == 2)?;
    cluster.net().release();
    same("values", lab.join(&read)?.map(|values| values.into_iter().flatten().count()), Ok(2))?;
    same("timestamps", count(&cluster.net().take_sent(), is_time), 1)
}

/// Fifty transactions of one client, each over four regions.
pub fn concurrent_commits_share_timestamps_and_send_two_requests_per_region() -> Outcome {
    let names = ["a", "i", "q", "y"];
    let cuts = names[1..].iter().map(|cut| key(cut).to_vec()).collect();
    let mut lab = Lab::with(WorldOptions { cuts, ..left_and_right() });
    lab.0.run(10_000);
    let cluster = lab.tapped().under(0);
    let write = |client: usize| {
        let (cluster, writes) = (cluster.clone(), names.map(|name| put(key(&format!("{name}{client}")), "")));
        async move { cluster.write(writes.into()).await }
    };
    lab.done(write(99)).map_err(|error| error.to_string())?;
    lab.0.run(100);
    cluster.net().take_sent();
    let tasks: Vec<_> = (0..50).map(|client| lab.start(write(client))).collect();
    tasks.iter().try_for_each(|task| lab.join(task)?.map(drop).map_err(|error| error.to_string()))?;
    lab.0.run(100);
    let sent = cluster.net().take_sent();
    let timestamps = count(&sent, is_time);
    same("other requests", sent.len() - timestamps, 50 * 4 * 2)?;
    same("at most five timestamp requests", timestamps.max(5), 5)
}

/// The rollback of the other keys does not wait for that of the primary key.
pub fn a_failed_commit_rolls_back_all_regions_at_once() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.tapped();
    let mut txn = lab.must(&cluster, async |c| c.begin().await)?;
    [key("a"), KEY].into_iter().for_each(|key| txn.put(key, "lost".into()));
    lab.write("1");
    cluster.net().hold(|command| matches!(command, Command::Rollback(_)));
    same("the commit fails", lab.done(txn.commit()).is_err(), true)?;
    lab.until("both rollbacks are in flight", |_| cluster.net().held() == 2)?;
    // The client's next write removes the primary lock that its own rollback has not reached.
    cluster.net().hold(|_| false);
    lab.must(&cluster, async |c| c.write(vec![put(key("a"), "")]).await)?;
    same("checks", count(&cluster.net().take_sent(), is_check), 0)
}

pub fn resolving_by_region_spares_locks_with_another_primary_key() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let sent = lab.leave_locked("a", &rows(200))?.net().take_sent();
    let start = sent.iter().find_map(|command| match command {
        Command::Prewrite(prewrite) => Some(prewrite.start),
        _ => None,
    });
    let (start, leader) = (start.ok_or("no prewrite was sent")?, lab.leader(regions::RIGHT));
    let prewrite = Prewrite { start, primary: key("t"), mutations: vec![put(key("t"), "")], ttl_ms: 60_000 };
    let answer = lab.ask(leader, regions::RIGHT, Command::Prewrite(prewrite));
    same("prewritten", matches!(answer, Some(Answer::Prewritten(_))), true)?;
    let cluster = lab.tapped();
    same("rows", lab.must(&cluster, count_by_scan)?, 200)?;
    same("commits", count(&cluster.net().take_sent(), is_resolution), 4)?;
    same("the uncommitted key exists", lab.must(&cluster, async |c| c.get(key("t")).await)?.is_some(), false)
}
