//! Scenarios for the shared-state version, and for the deadline of a client's clone.

use nokv_client::{Cluster, ClusterError, Net, ReadFrom, Span};
use nokv_proto::v1;

use super::regions::RIGHT;
use super::tap::{Tap, key, left_and_right, same};
use super::*;

/// The ways to write `KEY`. With two phases it is a secondary key.
#[derive(Debug, Clone, Copy)]
enum Way {
    OnePhase,
    TwoPhase,
    Coprocessor,
}

/// Changes `KEY` from "0" to "0+".
async fn change(cluster: Cluster<Tap>, way: Way) -> nokv_client::Result<()> {
    match way {
        Way::OnePhase => cluster.write(vec![put(KEY, "0+")]).await.map(drop),
        Way::TwoPhase => cluster.write(vec![put(key("a"), ""), put(KEY, "0+")]).await.map(drop),
        Way::Coprocessor => cluster.run_coprocessor(KEY, KEY, true, 0).await.map(drop),
    }
}

/// Whether the command is the first that brings the new value to a store.
const fn is_change(command: &Command) -> bool {
    matches!(command, Command::Write(_) | Command::Prewrite(_) | Command::Run(_))
}

impl Lab {
    /// Returns a client whose next write in the right region needs no fresh timestamp.
    fn settled_client(&mut self) -> Result<Cluster<Tap>, String> {
        let cluster = self.tapped();
        self.must(&cluster, async |c| c.write(vec![put(key("b"), "")]).await)?;
        self.must(&cluster, async |c| c.write(vec![put(key("z"), "")]).await)?;
        Ok(cluster)
    }

    /// Announces version 1, and reads `KEY` under it.
    fn read_under_new_version(&mut self, read_from: ReadFrom) -> Outcome {
        let cluster = self.tapped_with(ClusterOptions { read_from, ..ClusterOptions::default() });
        self.must(&cluster, async |c| c.announce(1).await)?;
        self.must(&cluster, async |c| c.under(1).get(KEY).await).map(drop)
    }

    /// Holds a write under version 0 at the command `held`, runs `meanwhile`, and requires that the write is
    /// refused.
    fn refuses_delayed(way: Way, held: fn(&Command) -> bool, meanwhile: fn(&mut Self) -> Outcome) -> Outcome {
        let mut lab = Self::with(left_and_right());
        let cluster = lab.settled_client()?;
        cluster.net().hold(held);
        let write = lab.start(change(cluster.under(0), way));
        lab.until_held(&cluster)?;
        meanwhile(&mut lab)?;
        cluster.net().release();
        same(&format!("{way:?}"), lab.join(&write)?, Err(ClusterError::StaleState(1)))?;
        lab.ends_with("0")
    }

    fn move_right_leader(&mut self) -> Outcome {
        let to = self.leader(RIGHT) % 3 + 1;
        self.client(async move |c| c.move_leader(RIGHT, to).await)
    }
}

pub fn the_shared_version_comes_with_timestamps_and_survives_restarts() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (one, other) = (lab.tapped(), lab.tapped());
    for version in [7, 3] {
        lab.must(&one, async move |c| c.announce(version).await)?;
    }
    (1..=3).for_each(|id| lab.0.world.power_cut(id));
    (1..=3).for_each(|id| lab.0.world.start(id));
    lab.must(&other, async |c| c.timestamps(1).await)?;
    same("the version", other.shared_version(), 7)?;
    let errors = lab.must(&other.under(6), async |c| {
        let span = Span { start: KEY, ..Span::default() };
        Ok([
            c.begin().await.err(),
            c.get(KEY).await.err(),
            c.scan(0, &span, 0).await.err(),
            change(c.clone(), Way::OnePhase).await.err(),
            change(c, Way::Coprocessor).await.err(),
        ])
    })?;
    same("errors", errors, [const { Some(ClusterError::StaleState(7)) }; 5])?;
    lab.must(&other.under(7), |c| change(c, Way::TwoPhase))?;
    lab.ends_with("0+")
}

pub fn a_read_under_a_new_version_stops_delayed_writes() -> Outcome {
    let at_leader = |lab: &mut Lab| lab.read_under_new_version(ReadFrom::Leader);
    for way in [Way::OnePhase, Way::TwoPhase, Way::Coprocessor] {
        Lab::refuses_delayed(way, is_change, at_leader)?;
    }
    // The reader meets a secondary lock, and its status check brings the version to the primary key's region.
    Lab::refuses_delayed(Way::TwoPhase, |command| matches!(command, Command::Commit(_)), at_leader)?;
    Lab::refuses_delayed(Way::OnePhase, is_change, |lab| lab.read_under_new_version(ReadFrom::Followers))
}

/// After the read, the key gets a leader that has seen no request with the new version.
pub fn a_new_leader_learns_the_shared_version_before_it_writes() -> Outcome {
    let changes: [fn(&mut Lab) -> Outcome; 3] = [
        |lab| {
            lab.read_under_new_version(ReadFrom::Leader)?;
            lab.move_right_leader()?;
            // A client of an older release answers the leader's challenge, without a version.
            let leader = lab.leader(RIGHT);
            let time_token = lab.group(leader, RIGHT).and_then(Group::leader_term).unwrap_or_default();
            let write = write_of(lab.times(2), "0", true);
            let call = lab.0.world.call(leader, Request { time_token, ..lab.request(leader, RIGHT, write) });
            same("written", matches!(lab.0.world.wait(call, 300), Some(Answer::Written(_))), true)
        },
        |lab| {
            lab.read_under_new_version(ReadFrom::Leader)?;
            lab.client(async |c| c.split_at(key("j")).await)
        },
        |lab| {
            lab.read_under_new_version(ReadFrom::Leader)?;
            lab.client(async |c| c.merge(RIGHT).await)
        },
    ];
    changes.into_iter().try_for_each(|meanwhile| Lab::refuses_delayed(Way::OnePhase, is_change, meanwhile))
}

/// A coprocessor request sees the newest rows, which may have been written under a higher version.
pub fn a_reading_coprocessor_request_is_refused_by_a_new_leader() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.settled_client()?;
    let read = async |c: Cluster<Tap>| c.run_coprocessor(KEY, Bytes::new(), false, 0).await;
    cluster.net().hold(is_change);
    let task = lab.start(read(cluster.under(0)));
    lab.until_held(&cluster)?;
    lab.read_under_new_version(ReadFrom::Leader)?;
    lab.move_right_leader()?;
    cluster.net().release();
    same("the request", lab.join(&task)?, Err(ClusterError::StaleState(1)))?;
    cluster.net().take_sent();
    same("the reply", lab.must(&cluster.under(1), read)?, Some(Bytes::new()))?;
    // A token that may only read could not send one.
    same(
        "a write",
        cluster.net().take_sent().iter().any(|command| matches!(command, Command::Write(_))),
        false,
    )
}

pub fn a_retry_under_an_old_version_finds_its_outcome() -> Outcome {
    for way in [Way::OnePhase, Way::TwoPhase, Way::Coprocessor] {
        let mut lab = Lab::with(left_and_right());
        let cluster = lab.settled_client()?;
        cluster
            .net()
            .lose_responses(|c| matches!(c, Command::Write(_) | Command::Commit(_) | Command::Run(_)));
        let write = lab.start(change(cluster.under(0), way));
        lab.until_held(&cluster)?;
        lab.read_under_new_version(ReadFrom::Leader)?;
        cluster.net().release();
        same(&format!("{way:?}"), lab.join(&write)?, Ok(()))?;
        lab.ends_with("0+")?;
    }
    Ok(())
}

pub fn an_invented_version_spares_plain_clients_and_lapses() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.settled_client()?;
    lab.must(&cluster, async |c| c.under(99).get(KEY).await)?;
    same("a write", lab.done(change(cluster.under(0), Way::OnePhase)), Err(ClusterError::StaleState(99)))?;
    lab.must(&cluster, |c| change(c, Way::OnePhase))?;
    lab.0.run(15_000);
    lab.must(&cluster.under(0), |c| change(c, Way::OnePhase))
}

pub fn a_deadline_binds_an_operation_but_not_its_background_work() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.settled_client()?;
    let deadline_ms = cluster.net().now_ms() + 200;
    let limited = cluster.until(deadline_ms);
    let mut late = lab.must(&limited, async |c| c.begin().await)?;
    late.put(key("b"), "late".into());
    cluster
        .net()
        .hold(|c| matches!(c, Command::Commit(commit) if !commit.at_least) || matches!(c, Command::Get(_)));
    lab.must(&limited, |c| change(c, Way::TwoPhase))?;
    let read = lab.done(async move { limited.get(key("b")).await.map_err(|_| limited.net().now_ms()) });
    same("the read gives up at", read, Err(deadline_ms))?;
    same("a late commit", lab.done(late.commit()), Err(ClusterError::DeadlinePassed))?;
    cluster.net().release();
    lab.0.run(100);
    let leader = lab.leader(RIGHT);
    let get = Command::Get(Get { keys: vec![KEY], ..Get::default() });
    regions::expect(&regions::value(lab.ask(leader, RIGHT, get))?, "0+")
}

/// A store marks the requests of a token that may not write all keys as `compare_only`.
pub fn a_compare_only_request_leaves_the_shared_version_alone() -> Outcome {
    let write = |lab: &mut Lab, version| {
        let (start, leader) = (lab.times(2), lab.leader(RIGHT));
        let write = Command::Write(Write { start, mutations: vec![put(key("r1"), "")], blind: true });
        let (shared_version, under_version) = (Some(version), Some(version));
        let request = lab.request(leader, RIGHT, write);
        let call = lab
            .0
            .world
            .call(leader, Request { shared_version, under_version, compare_only: true, ..request });
        lab.0.world.wait(call, 300)
    };
    let mut lab = Lab::with(left_and_right());
    let cluster = lab.settled_client()?;
    same("written under version 9", matches!(write(&mut lab, 9), Some(Answer::Written(_))), true)?;
    lab.must(&cluster.under(0), |c| change(c, Way::OnePhase))?;
    lab.read_under_new_version(ReadFrom::Leader)?;
    let stale = Answer::Refusal(v1::Refusal { why: Some(Why::StaleState(1)) });
    same("a write under version 0", write(&mut lab, 0), Some(stale))
}
