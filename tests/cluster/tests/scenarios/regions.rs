//! Scenarios for region merges, garbage-collected transaction status records and follower reads.

use nokv_client::ClusterError;
use nokv_db::CfId;

use super::*;

/// The region of `KEY` where there are two, and a key of the other one.
pub(super) const RIGHT: u64 = 3;
const LEFT_KEY: Bytes = Bytes::from_static(b"\x01a");
const CUT: Bytes = Bytes::from_static(b"\x01h");

pub(super) fn two_regions() -> WorldOptions {
    WorldOptions { cuts: vec![CUT.to_vec()], ..WorldOptions::default() }
}

fn get(at: u64) -> Command {
    Command::Get(Get { keys: vec![KEY], at, ..Get::default() })
}

pub(super) fn value(answer: Option<Answer>) -> Result<Bytes, String> {
    match answer {
        Some(Answer::Values(values)) => Ok(values.values[0].value.clone()),
        other => Err(format!("a read was answered {other:?}")),
    }
}

pub(super) fn expect(found: &[u8], wanted: &str) -> Outcome {
    if found == wanted.as_bytes() {
        Ok(())
    } else {
        Err(format!("found {:?}, not {wanted:?}", String::from_utf8_lossy(found)))
    }
}

impl Lab {
    pub(super) fn client<T: Send + 'static, F>(
        &mut self,
        work: impl FnOnce(nokv_client::Cluster<nokv_sim::SimNet>) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, ClusterError>> + Send + 'static,
    {
        let work = work(self.0.client(ClusterOptions { deadline_ms: 20_000, ..ClusterOptions::default() }));
        self.0.wait(120_000, work).ok_or("no answer")?.map_err(|error| error.to_string())
    }

    pub(super) fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Outcome {
        let end = self.0.world.time() + 20_000;
        while !is_so(self) {
            if self.0.world.time() >= end {
                return Err(format!("it never came to be that {what}"));
            }
            self.0.step(end);
        }
        Ok(())
    }

    /// Asks for the merge once, and waits until the leader of the right region is frozen.
    fn freeze(&mut self) -> Outcome {
        let (control, right) = (self.leader(CONTROL), self.leader(RIGHT));
        self.call(control, CONTROL, Command::Merge(nokv_proto::v1::Merge { region: RIGHT }));
        self.until("it is frozen", |lab| lab.group(right, RIGHT).is_some_and(Group::is_frozen))
    }

    /// All replicas come to be equal, and the key has this value.
    pub(super) fn ends_with(&mut self, wanted: &str) -> Outcome {
        let found = self.client(async |cluster| cluster.get(KEY).await)?;
        expect(&found.unwrap_or_default().value, wanted)?;
        let mut left = None;
        for _ in 0..40 {
            self.0.run(777);
            left = self.0.world.unfinished()?;
            if left.is_none() {
                break;
            }
        }
        left.or_else(|| self.0.world.ended().first().cloned()).map_or(Ok(()), Err)
    }

    fn read_at_follower(&mut self, store: u64, at: u64) -> Result<Bytes, String> {
        let request = Request { any_replica: true, ..self.request(store, DATA, get(at)) };
        let call = self.0.world.call(store, request);
        value(self.0.world.wait(call, 300))
    }

    /// A store that leads neither of these.
    pub(super) fn follower(&mut self, regions: [u64; 2]) -> u64 {
        let leaders = regions.map(|region| self.leader(region));
        (1..=3).find(|store| !leaders.contains(store)).expect("three stores")
    }
}

/// The left region may have taken over already, and may have newer values.
pub fn a_region_frozen_for_a_merge_serves_no_requests() -> Outcome {
    let mut lab = Lab::with(two_regions());
    lab.freeze()?;
    let leader = lab.leader(RIGHT);
    if value(lab.ask(leader, RIGHT, get(0))).is_ok() {
        return Err("a frozen region served a read".to_owned());
    }
    lab.ends_with("0")
}

/// A reader is served on the right. After the merge comes a write that started before it.
pub fn a_merged_region_commits_above_the_reads_of_its_right_half() -> Outcome {
    let mut lab = Lab::with(two_regions());
    lab.client(async |cluster| cluster.write(vec![put(LEFT_KEY, "")]).await)?;
    let (start, at, right) = (lab.times(2), lab.times(1), lab.leader(RIGHT));
    expect(&value(lab.ask(right, RIGHT, get(at)))?, "0")?;
    lab.client(async |cluster| cluster.merge(RIGHT).await)?;
    let left = lab.leader(DATA);
    lab.ask(left, DATA, write_of(start, "1", true));
    expect(&value(lab.read(left, at))?, "0")
}

/// All stores lose power at one moment after the other of a merge. Only the log of the right region has the
/// last write.
pub fn a_merge_outlives_a_loss_of_power_at_any_moment() -> Outcome {
    for after_ms in [400, 150, 100, 60, 30, 0] {
        let mut lab = Lab::with(two_regions());
        lab.write("1");
        lab.freeze()?;
        lab.0.run(after_ms);
        (1..=3).for_each(|store| lab.0.world.power_cut(store));
        (1..=3).for_each(|store| lab.0.world.start(store));
        lab.ends_with("1")?;
    }
    Ok(())
}

/// A store dies before it is frozen. The others thaw the region without it.
pub fn a_merge_that_a_store_misses_is_given_up() -> Outcome {
    let mut lab = Lab::with(two_regions());
    let late = lab.follower([CONTROL, RIGHT]);
    lab.freeze()?;
    lab.0.world.kill(late);
    lab.write("1");
    lab.0.world.start(late);
    lab.ends_with("1")?;
    lab.group(late, RIGHT).map(drop).ok_or_else(|| "it was merged without a store".to_owned())
}

/// A store is frozen, and away while the merge is done. It gets a snapshot: of the whole, or of parts that
/// were split off again.
pub fn a_store_that_skips_a_merge_catches_up() -> Outcome {
    for cut in [None, Some(CUT), Some(KEY)] {
        let mut lab = Lab::with(two_regions());
        let (late, left) = (lab.follower([CONTROL, DATA]), lab.leader(DATA));
        lab.freeze()?;
        lab.until("the merge is proposed", |lab| lab.group(left, DATA).is_some_and(|group| !group.serves()))?;
        lab.0.world.power_cut(late);
        lab.0.run(3000);
        lab.client(async |cluster| {
            if let Some(cut) = cut {
                cluster.split_at(cut).await?;
            }
            for _ in 0..8 {
                cluster.write(vec![put(LEFT_KEY, vec![7; 32 << 10])]).await?;
            }
            Ok(())
        })?;
        lab.write("1");
        let before = lab.0.world.counts();
        lab.0.world.start(late);
        lab.ends_with("1")?;
        if before.merges != 1 || lab.0.world.counts().snapshots == before.snapshots {
            return Err(format!("it went another way: {before:?}"));
        }
        lab.0.world.power_cut(late);
        lab.0.world.start(late);
        lab.ends_with("1")?;
    }
    Ok(())
}

/// A client dies before or after it commits its first key. Nobody reads the other one until all outcomes are
/// removed.
pub fn stores_resolve_the_locks_of_a_dead_client() -> Outcome {
    for (commits, wanted) in [(true, "1"), (false, "0")] {
        let mut lab = Lab::with(WorldOptions { history_ms: 4000, ..two_regions() });
        let start = lab.times(2);
        let send = |lab: &mut Lab, region: u64, command: Command| {
            let leader = lab.leader(region);
            match lab.ask(leader, region, command) {
                Some(Answer::Prewritten(_) | Answer::Done(_)) => Ok(()),
                other => Err(format!("the client was answered {other:?}")),
            }
        };
        for (region, key) in [(DATA, LEFT_KEY), (RIGHT, KEY)] {
            let prewrite =
                Prewrite { start, primary: LEFT_KEY, mutations: vec![put(key, "1")], ttl_ms: 1000 };
            send(&mut lab, region, Command::Prewrite(prewrite))?;
        }
        if commits {
            let commit = Commit {
                start,
                primary: LEFT_KEY,
                keys: vec![LEFT_KEY],
                commit: lab.times(1),
                ..Commit::default()
            };
            send(&mut lab, DATA, Command::Commit(commit))?;
        }
        lab.0.run(25_000);
        let db = lab.0.world.store(1).expect("it runs").db();
        let rows = [CfId::LOCK, CfId::WRITE].map(|family| {
            db.versions(&db.snapshot().expect("a snapshot"), family, b"", None).expect("rows").count()
        });
        lab.ends_with(wanted)?;
        if rows != [0, 0] {
            return Err(format!("locks and outcomes are left: {rows:?}"));
        }
    }
    Ok(())
}

/// A write is sent again after its outcome was removed. "Rolled back" would make its client write it a second
/// time.
pub fn a_collected_transaction_status_is_not_reported_as_a_rollback() -> Outcome {
    let mut lab = Lab::with(WorldOptions { history_ms: 4000, ..WorldOptions::default() });
    let (start, leader) = (lab.times(2), lab.leader(DATA));
    lab.ask(leader, DATA, write_of(start, "1", true));
    lab.0.run(15_000);
    match lab.ask(leader, DATA, write_of(start, "1", true)) {
        Some(Answer::Refusal(refusal)) if refusal.why == Some(Why::Forgotten(start)) => lab.ends_with("1"),
        other => Err(format!("the write was answered {other:?}")),
    }
}

/// A follower missed an acknowledged write, and is asked before it has caught up.
pub fn a_lagging_follower_serves_no_stale_read() -> Outcome {
    let mut lab = Lab::new();
    let follower = lab.follower([CONTROL, DATA]);
    lab.cut_off(follower);
    lab.write("1");
    lab.0.world.heal();
    expect(&lab.read_at_follower(follower, 0)?, "1")
}

/// A reader is served by a follower. Then comes a write that started before it.
pub fn a_leader_commits_above_the_reads_of_its_followers() -> Outcome {
    let mut lab = Lab::new();
    let (start, at) = (lab.times(2), lab.times(1));
    let (leader, follower) = (lab.leader(DATA), lab.follower([CONTROL, DATA]));
    expect(&lab.read_at_follower(follower, at)?, "0")?;
    lab.ask(leader, DATA, write_of(start, "1", true));
    expect(&lab.read_at_follower(follower, at)?, "0")?;
    expect(&lab.read_at_follower(follower, 0)?, "1")
}
