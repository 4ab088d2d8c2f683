//! Scenarios for the requests that a replica holds when it stops running.

use super::regions::{RIGHT, two_regions};
use super::tap::same;
use super::*;

impl Lab {
    /// Sends a follower read to `store` every millisecond until `is_done`, and returns their ids.
    fn read_until(
        &mut self,
        (store, region): (u64, u64),
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<Vec<u64>, String> {
        let mut calls = Vec::new();
        while !is_done(self) {
            if calls.len() == 60_000 {
                return Err("the replica never stopped".to_owned());
            }
            let get = Command::Get(Get { keys: vec![KEY], ..Get::default() });
            let request = Request { any_replica: true, ..self.request(store, region, get) };
            calls.push(self.0.world.call(store, request));
            self.0.world.run(1);
        }
        Ok(calls)
    }

    fn all_are_answered(&mut self, calls: Vec<u64>) -> Outcome {
        self.0.world.run(20);
        same(
            "unanswered reads",
            calls.into_iter().filter(|call| self.0.world.answer(*call).is_none()).count(),
            0,
        )
    }
}

/// The replica is moved away while its store is cut off, so it does not know that it is no longer a member.
pub fn a_removed_replica_answers_its_waiting_reads() -> Outcome {
    let mut lab = Lab::with(WorldOptions { stores: 4, founders: 3, ..WorldOptions::default() });
    let away = lab.follower([DATA, CONTROL]);
    let others = || (1..=4).filter(move |store| *store != away);
    others().for_each(|store| lab.0.world.cut(store, away));
    lab.client(async move |cluster| cluster.move_replica(DATA, away, 4).await)?;
    lab.0.world.heal();
    let calls = lab.read_until((away, DATA), |lab| lab.group(away, DATA).is_none())?;
    lab.all_are_answered(calls)
}

pub fn a_merged_replica_answers_its_waiting_reads() -> Outcome {
    let mut lab = Lab::with(two_regions());
    let (control, store) = (lab.leader(CONTROL), lab.follower([RIGHT, RIGHT]));
    lab.call(control, CONTROL, Command::Merge(nokv_proto::v1::Merge { region: RIGHT }));
    let calls = lab.read_until((store, RIGHT), |lab| lab.group(store, RIGHT).is_none())?;
    lab.all_are_answered(calls)
}

/// A full disk keeps the snapshot from being installed, so the replica stays paused.
pub fn a_paused_replica_answers_its_waiting_reads() -> Outcome {
    let mut lab = Lab::new();
    let away = lab.follower([DATA, CONTROL]);
    lab.cut_off(away);
    lab.0.run(1_500);
    for _ in 0..8 {
        lab.client(async |cluster| cluster.write(vec![put(KEY, vec![b'x'; 8000])]).await)?;
    }
    lab.0.run(4_000);
    lab.0.world.heal();
    let leader = lab.leader(DATA);
    let last = lab.group(leader, DATA).ok_or("no leader")?.applied_position().index;
    let is_accepted = |lab: &Lab| lab.group(away, DATA).is_some_and(|group| group.raft().committed() >= last);
    let calls = lab.read_until((away, DATA), is_accepted)?;
    lab.0.world.set_disk(away, Disk::Free(0));
    let snapshots = lab.0.world.counts().snapshots;
    lab.all_are_answered(calls)?;
    same("installed snapshots", lab.0.world.counts().snapshots, snapshots)
}
