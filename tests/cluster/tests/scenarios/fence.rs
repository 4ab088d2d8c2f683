//! Scenarios for clients of a cluster that is being restored, or follows a Redis master.

use nokv_client::space::RESTORE_MARK;
use nokv_client::{Cluster, ClusterError, Position, Span, delete};
use nokv_proto::ROLE_KEY;
use nokv_proto::v1::{Announce, FenceMode};

use super::tap::{Tap, count, key, left_and_right, same};
use super::*;

const ROLE: Bytes = Bytes::from_static(ROLE_KEY);

/// The error of a get, a scan, a transaction's read, a write and a commit; `None` for a success.
async fn errors(cluster: Cluster<Tap>) -> nokv_client::Result<Vec<Option<ClusterError>>> {
    let span = Span { start: key("a"), end: key("z"), ..Span::default() };
    let mut errors = vec![cluster.get(KEY).await.err(), cluster.scan(0, &span, 0).await.err()];
    let mut txn = cluster.begin().await?;
    errors.push(txn.get(KEY).await.err());
    errors.push(cluster.write(vec![put(key("a"), "")]).await.err());
    txn.put(key("b"), "".into());
    errors.push(txn.commit().await.err());
    Ok(errors)
}

impl Lab {
    /// Changes a row as a restore or a gateway does.
    fn announce(&mut self, row: Mutation) -> Outcome {
        let loader = self.tapped().unfenced();
        self.must(&loader, async move |c| c.announce(c.write(vec![row]).await?).await)
    }
}

pub fn a_restore_or_a_master_stops_other_clients() -> Outcome {
    let all = |error: ClusterError| vec![Some(error); 5];
    let writes = vec![None, None, None, Some(ClusterError::Following), Some(ClusterError::Following)];
    let states = [
        (put(RESTORE_MARK, "backup 1"), all(ClusterError::Restoring)),
        (delete(RESTORE_MARK), vec![None; 5]),
        (put(ROLE, &b"\x01\0\x01h"[..]), all(ClusterError::Syncing)),
        (put(ROLE, &b"\0\0\x01h"[..]), writes),
        (delete(ROLE), vec![None; 5]),
    ];

    let mut lab = Lab::with(left_and_right());
    let running = lab.tapped();
    for (row, wanted) in states {
        lab.announce(row)?;
        for client in [running.clone(), lab.tapped()] {
            same("errors", &lab.must(&client, errors)?, &wanted)?;
        }
        same("errors of a loader", lab.must(&running.unfenced(), errors)?, vec![None; 5])?;
    }

    running.net().take_sent();
    lab.must(&running, errors)?;
    let reads_role = |command: &Command| matches!(command, Command::Get(get) if get.keys.contains(&ROLE));
    same("further reads of the state", count(&running.net().take_sent(), reads_role), 0)
}

pub fn a_snapshot_is_judged_by_its_own_state() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let client = lab.tapped();
    let read_at = |lab: &mut Lab, at: u64| {
        let client = client.clone();
        lab.done(async move { client.get_many_at(at, &[KEY]).await.err() })
    };

    let before = lab.times(1);
    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    let during = lab.must(&client, async |c| c.timestamps(1).await)?;
    same("before the sync", read_at(&mut lab, before), None)?;
    same("during the sync", read_at(&mut lab, during), Some(ClusterError::Syncing))?;

    lab.announce(delete(ROLE))?;
    same("after the sync", read_at(&mut lab, 0), None)?;
    same("before the finished sync", read_at(&mut lab, before), None)?;
    same("during the finished sync", read_at(&mut lab, during), Some(ClusterError::RolledBack))
}

/// Neither client would take a timestamp by itself.
pub fn an_idle_client_learns_of_a_sync() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (writer, reader) = (lab.tapped(), lab.tapped());
    let mut txn = lab.must(&writer, async |c| c.begin().await)?;
    txn.put(key("a"), "".into());
    lab.0.run(1100);
    for _ in 0..8 {
        lab.must(&reader, async |c| c.get(KEY).await)?;
    }

    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    let loader = lab.tapped().unfenced();
    lab.must(&loader, async |c| c.write(vec![delete(KEY)]).await)?;
    lab.0.run(600);
    for _ in 0..8 {
        lab.must(&loader, async |c| c.get(KEY).await)?;
    }

    same("the commit", lab.done(txn.commit()), Err(ClusterError::Syncing))?;
    same("the get", lab.done(async move { reader.get(KEY).await }), Err(ClusterError::Syncing))
}

/// Its region admits untimed gets, and hears nothing of the end.
pub fn a_polling_client_learns_that_a_restore_has_ended() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let client = lab.tapped();
    let get = |lab: &mut Lab| {
        let client = client.clone();
        lab.done(async move { client.get(key("a")).await.err() })
    };
    let control = lab.leader(CONTROL);
    lab.client(async move |c| c.move_leader(DATA, control).await)?;

    lab.announce(put(RESTORE_MARK, "backup 1"))?;
    for _ in 0..10 {
        lab.0.run(100);
        same("during the restore", get(&mut lab), Some(ClusterError::Restoring))?;
    }
    lab.announce(delete(RESTORE_MARK))?;
    same("after it", get(&mut lab), None)
}

pub fn a_write_that_waits_for_a_lock_does_not_commit_in_a_sync() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (holder, writer) = (lab.tapped(), lab.tapped());
    holder.net().hold(|command| matches!(command, Command::Commit(_)));
    let locking = holder.clone();
    lab.start(async move { locking.write(vec![put(key("a"), ""), put(KEY, "")]).await });
    lab.until_held(&holder)?;
    let write = lab.start(async move { writer.write(vec![put(KEY, "late")]).await });
    lab.0.run(200);

    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    lab.0.run(1100);
    holder.net().release();
    same("the write", lab.join(&write)?, Err(ClusterError::Syncing))
}

/// The requests were made while the cluster was open, and arrive during a sync or after it.
pub fn a_delayed_write_or_commit_is_refused_for_good() -> Outcome {
    let is_last_step = |command: &Command| match command {
        Command::Write(write) => write.mutations.iter().any(|mutation| mutation.value == "late"),
        command => matches!(command, Command::Commit(_)),
    };
    for (keys, ends_first) in [(1, false), (2, false), (1, true), (2, true)] {
        let mut lab = Lab::with(left_and_right());
        let writer = lab.tapped();
        let mut txn = lab.must(&writer, async |c| c.begin().await)?;
        [key("a"), key("z")].into_iter().take(keys).for_each(|key| txn.put(key, "late".into()));
        writer.net().hold(is_last_step);
        let commit = lab.start(txn.commit());
        lab.until_held(&writer)?;

        lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
        if ends_first {
            lab.announce(delete(ROLE))?;
        }
        writer.net().release();
        let wanted = if ends_first { ClusterError::RolledBack } else { ClusterError::Syncing };
        same("the commit", lab.join(&commit)?, Err(wanted))?;

        let found = lab.must(&writer.unfenced(), async |c| c.get_many(&[key("a"), key("z")]).await)?;
        same("its keys", found, vec![None, None])?;
    }
    Ok(())
}

pub fn a_write_whose_response_was_lost_keeps_its_outcome_behind_the_fence() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let writer = lab.tapped();
    writer.net().lose_responses(|command| matches!(command, Command::Write(_)));
    let client = writer.clone();
    let write = lab.start(async move { client.write(vec![put(KEY, "early")]).await });
    lab.until_held(&writer)?;

    lab.announce(put(RESTORE_MARK, "backup 1"))?;
    writer.net().release();
    let stored = lab.must(&writer.unfenced(), async |c| c.get(KEY).await)?;
    same("the write", lab.join(&write)?.ok(), stored.map(|value| value.version))
}

fn refusal(answer: Option<Answer>) -> Option<Why> {
    if let Some(Answer::Refusal(refusal)) = answer { refusal.why } else { None }
}

impl Lab {
    /// Sends `command` to the leader of `DATA`, with the other fields of `fields`.
    fn refusal_of(&mut self, command: Command, fields: Request) -> Option<Why> {
        let leader = self.leader(DATA);
        let Request { cluster, region, region_version, command, .. } = self.request(leader, DATA, command);
        let call = self.0.world.call(leader, Request { cluster, region, region_version, command, ..fields });
        refusal(self.0.world.wait(call, 300))
    }
}

fn get_latest() -> Command {
    Command::Get(Get { keys: vec![KEY], ..Get::default() })
}

pub fn a_region_refuses_clients_that_know_nothing_of_the_fence() -> Outcome {
    let mut lab = Lab::new();
    lab.announce(put(RESTORE_MARK, "backup 1"))?;
    let fenced = Some(Why::Fenced(FenceMode::Restoring.into()));
    let unfenced = Request { unfenced: true, ..Request::default() };
    let without_rights = Request { compare_only: true, ..unfenced.clone() };
    let of_previous_release = Request { shared_version: Some(0), ..Request::default() };

    for (who, fields, read, write) in [
        ("a generated client", Request::default(), &fenced, &fenced),
        ("a token that may not write all keys", without_rights, &None, &fenced),
        ("a loader", unfenced, &None, &None),
        ("a program of the previous release", of_previous_release, &None, &None),
    ] {
        same(who, &lab.refusal_of(get_latest(), fields.clone()), read)?;
        let put = Write { start: lab.times(2), mutations: vec![put(KEY, "")], blind: true };
        same(who, &lab.refusal_of(Command::Write(put), fields), write)?;
    }
    Ok(())
}

pub fn a_store_serves_nobody_who_knows_a_newer_fence() -> Outcome {
    let mut lab = Lab::new();
    let loader = Request { unfenced: true, fence_version: Some(lab.times(1)), ..Request::default() };
    let why = lab.refusal_of(get_latest(), loader);
    same(&format!("a retry after {why:?}"), matches!(why, Some(Why::Busy(_))), true)
}

/// The data region has one replica, on a store without one of the control region.
pub fn a_store_remembers_the_fence_without_the_control_region() -> Outcome {
    let mut lab = Lab::with(WorldOptions { replicas: 1, ..WorldOptions::default() });
    let control = lab.leader(CONTROL);
    let data = control % 3 + 1;
    let from = lab.leader(DATA);
    if from != data {
        lab.client(async move |c| c.move_replica(DATA, from, data).await)?;
    }
    lab.announce(put(RESTORE_MARK, "backup 1"))?;
    lab.0.run(1_000);
    same("the leader", lab.leader(DATA), data)?;

    (1..=3).for_each(|store| lab.0.world.power_cut(store));
    lab.0.world.start(data);
    let why = lab.refusal_of(get_latest(), Request::default());
    same("the get", why, Some(Why::Fenced(FenceMode::Restoring.into())))
}

/// The loader has not touched the feed's region when it is polled.
pub fn a_feed_waits_for_the_end_of_a_restore() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let client = lab.tapped();
    let loader = client.unfenced();
    let span = Span { start: key("a"), end: key("b"), ..Span::default() };
    let (errors, keys) = lab.must(&client, async move |c| {
        let mut feed =
            c.changes_since(&span, Position::after(c.timestamps(1).await?).in_cluster(c.id())).await?;
        feed.next().await?;

        loader.announce(loader.write(vec![put(RESTORE_MARK, "backup 1")]).await?).await?;
        let mut errors = vec![feed.next().await.err()];
        loader.write(vec![put(key("a"), "")]).await?;
        errors.push(feed.next().await.err());

        loader.announce(loader.write(vec![delete(RESTORE_MARK)]).await?).await?;
        Ok((errors, Vec::from_iter(feed.next().await?.into_iter().map(|change| change.key))))
    })?;
    same("during the restore", errors, vec![Some(ClusterError::Restoring); 2])?;
    same("after it", keys, vec![key("a")])
}

/// The previous release announces so. A node then does what the last step here does.
pub fn an_announcement_without_a_reading_is_doubted() -> Outcome {
    let mut lab = Lab::new();
    let doubts = |lab: &Lab| lab.0.world.running().any(Store::doubts_fence);
    let client = lab.tapped();
    let version = lab.must(&client, async |c| c.write(vec![put(RESTORE_MARK, "backup 1")]).await)?;
    same("doubts at first", doubts(&lab), false)?;

    let control = lab.leader(CONTROL);
    lab.ask(control, CONTROL, Command::Announce(Announce { version, fence: None }));
    same("doubts after the announcement", doubts(&lab), true)?;

    lab.must(&client, async |c| c.announce(0).await)?;
    same("doubts after a reading", doubts(&lab), false)?;
    same("the get", lab.done(async move { client.get(KEY).await }), Err(ClusterError::Restoring))
}
