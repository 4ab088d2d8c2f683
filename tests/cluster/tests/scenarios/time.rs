//! Scenarios that check key expiry against true time, and commits that depend on keys that they read.

use nokv_client::{Cluster, ClusterError, unix_ms};
use nokv_proto::v1::MutationKind;
use nokv_sim::SimNet;

use super::*;

const HOUR_MS: i64 = 3_600_000;
/// With a cut at `m`, a key of the second data region.
const FAR: Bytes = Bytes::from_static(b"\x01y");

fn expect(holds: bool, what: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(what()) }
}

impl Lab {
    fn of_two_regions() -> Self {
        Self::with(WorldOptions { cuts: vec![b"\x01m".to_vec()], ..WorldOptions::default() })
    }

    fn answer<F>(&mut self, work: impl FnOnce(Cluster<SimNet>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let work = work(self.0.client(ClusterOptions::default()));
        self.0.wait(30_000, work).expect("an answer")
    }

    /// Sets the key for so long. Gives the true time at which that was sent.
    fn lock(&mut self, ttl_ms: u64) -> u64 {
        let (sent, lock) =
            (self.0.world.time(), move |now| vec![Mutation { expires_at: now + ttl_ms, ..put(KEY, "me") }]);
        self.answer(|cluster| async move { cluster.write_with(lock).await }).expect("a write");
        sent
    }

    fn is_locked(&mut self) -> bool {
        self.answer(|cluster| async move { cluster.get(KEY).await }).expect("a read").is_some()
    }

    /// The lock that was sent then ends after `ttl_ms`, and within a second more.
    fn ends_on_time(&mut self, sent: u64, ttl_ms: u64) -> Outcome {
        while self.0.world.time() < sent + ttl_ms + 1_000 {
            if !self.is_locked() {
                let lived_ms = self.0.world.time() - sent;
                return expect(lived_ms >= ttl_ms, || {
                    format!("a lock of {ttl_ms} ms ended after {lived_ms}")
                });
            }
            self.0.run((sent + ttl_ms).saturating_sub(self.0.world.time()) / 2);
        }
        Err(format!("a lock of {ttl_ms} ms is still there a second later"))
    }

    fn knows_wall_time(&mut self) -> Outcome {
        let wall = self.answer(|cluster| async move {
            let now = cluster.timestamps(1).await.expect("a timestamp");
            cluster.clock_offset().to_wall(unix_ms(now))
        });
        let off_ms = wall.abs_diff(self.0.world.wall_ms());
        expect(off_ms < 1_000, || format!("absolute times are {off_ms} ms off"))
    }

    fn restart_control_leader(&mut self) {
        let old = self.leader(CONTROL);
        self.0.world.kill(old);
        self.0.world.start(old);
        self.0.run(2_000);
    }

    /// Returns as soon as the old leader has given up. Until then it hands out timestamps.
    fn move_control_leader(&mut self) {
        let old = self.leader(CONTROL);
        let moved = self.0.client(ClusterOptions::default());
        self.0.spawn(async move { moved.move_leader(CONTROL, old % 3 + 1).await.expect("a move") });
        while self.group(old, CONTROL).is_some_and(Group::serves) {
            self.times(1);
            self.0.run(1);
        }
    }
}

/// Locks are about to end while the control region changes its leader.
pub fn a_lock_outlasts_a_new_control_leader() -> Outcome {
    let mut lab = Lab::new();
    for ttl_ms in [100, 150, 200, 250, 300, 400] {
        let sent = lab.lock(ttl_ms);
        lab.move_control_leader();
        lab.ends_on_time(sent, ttl_ms)?;
        lab.0.run(2_000);
    }
    let sent = lab.lock(10_000);
    (0..4).for_each(|_| lab.restart_control_leader());
    lab.ends_on_time(sent, 10_000)
}

/// All wall clocks are corrected, forward and then back, and the leader restarts.
pub fn corrected_clocks_move_absolute_times_and_no_expiry() -> Outcome {
    let mut lab = Lab::new();
    for step_ms in [HOUR_MS, -2 * HOUR_MS] {
        let sent = lab.lock(20_000);
        lab.0.world.step_clocks(step_ms);
        lab.restart_control_leader();
        lab.0.run(8_000);
        lab.knows_wall_time()?;
        lab.restart_control_leader();
        lab.ends_on_time(sent, 20_000)?;
    }
    Ok(())
}

/// One clock is a year off, on the leader or on the only other store that runs.
pub fn one_wrong_clock_changes_nothing_and_is_reported() -> Outcome {
    let mut lab = Lab::new();
    for (wrong, skew_ms) in [(1, 8_760 * HOUR_MS), (2, -8_760 * HOUR_MS), (3, -8_760 * HOUR_MS)] {
        let sent = lab.lock(20_000);
        lab.0.world.skew(wrong, skew_ms);
        lab.0.run(4_000);
        let overview = lab.answer(|cluster| async move { cluster.overview().await }).expect("an overview");
        let skews: Vec<i64> =
            overview.stores.iter().map(|store| (store.clock_skew_ms + skew_ms / 2) / skew_ms).collect();
        expect(skews == [1, 2, 3].map(|id| i64::from(id == wrong)), || format!("{:?}", overview.stores))?;
        lab.0.world.kill(wrong % 3 + 1);
        lab.0.run(10_000);
        lab.knows_wall_time()?;
        lab.ends_on_time(sent, 20_000)?;
        lab.0.world.start(wrong % 3 + 1);
        lab.0.world.skew(wrong, 0);
        lab.0.run(2_000);
    }
    Ok(())
}

/// All stores are off for a minute. One comes back with a wrong clock, and another one a second late.
pub fn cluster_downtime_is_measured_by_a_majority_of_clocks() -> Outcome {
    let mut lab = Lab::new();
    lab.0.world.step_clocks(HOUR_MS);
    lab.0.run(2_000);
    for skew_ms in [HOUR_MS, -HOUR_MS] {
        let sent = lab.lock(70_000);
        (1..=3).for_each(|id| lab.0.world.power_cut(id));
        lab.0.run(60_000);
        lab.0.world.skew(1, skew_ms);
        (1..=2).for_each(|id| lab.0.world.start(id));
        lab.0.run(1_500);
        lab.0.world.start(3);
        // Readings of wall clocks are a message old.
        lab.ends_on_time(sent, 69_950)?;
    }
    Ok(())
}

/// A client asks for timestamps that lie ahead, and reads and writes at such ones.
pub fn no_request_moves_the_time() -> Outcome {
    let mut lab = Lab::new();
    let sent = lab.lock(4_000);
    for ahead_ms in [100, 400, 2_900, 60_000] {
        let (above, control, data) = (lab.times(1) + (ahead_ms << 18), lab.leader(CONTROL), lab.leader(DATA));
        lab.call(control, CONTROL, Command::Time(Time { count: 1, above }));
        lab.read(data, above);
        let other = Write { start: above, mutations: vec![put(FAR, "")], blind: true };
        lab.ask(data, DATA, Command::Write(other));
    }
    lab.ends_on_time(sent, 4_000)
}

/// A rollback and a read name a timestamp that lies ahead. A write after them is seen by the next snapshot
/// all the same.
pub fn an_invented_timestamp_does_not_count_as_handed_out() -> Outcome {
    let mut lab = Lab::new();
    let (ahead, data) = (lab.times(1) + (400 << 18), lab.leader(DATA));
    lab.read(data, ahead - 1);
    lab.ask(data, DATA, Command::Rollback(Rollback { start: ahead, primary: FAR, keys: vec![FAR] }));
    lab.write("1");
    let (written, next) = (lab.version(data)?, lab.times(1));
    expect(next > written, || format!("a reader at {next} misses what was acknowledged at {written}"))
}

/// The only voter restarts with a wrong clock, and elects itself before it hears the others.
pub fn a_lone_voter_does_not_go_by_its_own_clock() -> Outcome {
    let mut lab = Lab::with(WorldOptions { replicas: 1, ..WorldOptions::default() });
    let (voter, sent) = (lab.leader(CONTROL), lab.lock(10_000));
    lab.0.world.skew(voter, HOUR_MS);
    lab.0.run(500);
    lab.cut_off(voter);
    lab.restart_control_leader();
    lab.0.world.heal();
    lab.ends_on_time(sent, 10_000)
}

/// A lock is renewed just before its end, and the commit is slow. Meanwhile a reader finds it expired.
pub fn an_expired_key_is_not_renewed() -> Outcome {
    let mut lab = Lab::of_two_regions();
    for has_two_phases in [false, true] {
        lab.lock(500);
        let mut renewal = lab.answer(|cluster| async move {
            let mut txn = cluster.begin().await.expect("a transaction");
            txn.get(KEY).await.expect("a read").expect("the lock");
            txn
        });
        renewal.put(KEY, "for ever".into());
        if has_two_phases {
            renewal.put(FAR, "".into());
        }
        while lab.is_locked() {}
        let result = lab.answer(|_| renewal.commit());
        expect(result == Err(ClusterError::RolledBack) && !lab.is_locked(), || {
            format!("it was renewed: {result:?}")
        })?;
    }
    Ok(())
}

/// A write of x is delayed. A transaction reads the old x and writes another key. The write must commit above
/// that, or a reader in between would see the new x without the transaction that came before it.
pub fn a_commit_counts_as_a_read() -> Outcome {
    let mut lab = Lab::of_two_regions();
    for other in [Bytes::from_static(b"\x01l"), FAR] {
        let delayed = lab.times(2);
        let check = Mutation { kind: MutationKind::Check.into(), key: KEY, ..Mutation::default() };
        let commit = lab.answer(|cluster| async move {
            let mut txn = cluster.begin().await.expect("a transaction");
            txn.get(KEY).await.expect("a read");
            txn.write(check);
            txn.put(other, "".into());
            // Its commit timestamp rises above its own reads.
            cluster
                .get_many_at(cluster.timestamps(1).await.expect("a timestamp"), &[FAR])
                .await
                .expect("a read");
            txn.commit().await.expect("a commit")
        });
        lab.0.run(200);
        let leader = lab.leader(DATA);
        match lab.ask(leader, DATA, write_of(delayed, "late", true)) {
            Some(Answer::Written(written)) if written.commit > commit => {}
            other => return Err(format!("after a commit at {commit}: {other:?}")),
        }
    }
    Ok(())
}

/// A request asks for a timestamp above one that lies ahead of cluster time, but within the reserved window.
/// Issuing it at once would let keys expire early.
pub fn a_timestamp_waits_until_cluster_time_reaches_it() -> Outcome {
    const AHEAD_MS: u64 = 100;
    let mut lab = Lab::new();
    let leader = lab.leader(CONTROL);
    // Several rounds, because only some find enough of the window left.
    for _ in 0..10 {
        let asked = lab.0.world.time();
        let above = lab.times(1) + (AHEAD_MS << 18);
        let answer = lab.ask(leader, CONTROL, Command::Time(Time { count: 1, above }));
        let passed = lab.0.world.time() - asked;
        if !matches!(&answer, Some(Answer::TimeRange(range)) if range.first > above) || passed < AHEAD_MS - 1
        {
            return Err(format!(
                "after {passed} ms, a timestamp {AHEAD_MS} ms ahead was answered {answer:?}"
            ));
        }
    }
    Ok(())
}
