//! Scenarios for what a leader answers from memory, and for commands that miss the cache.

use nokv_db::CfId;
use nokv_proto::v1::Run;
use nokv_raftstore::rows;
use nokv_sim::Faults;

use super::regions::{RIGHT, expect, value};
use super::tap::{key, left_and_right, same};
use super::*;

impl Lab {
    /// Waits until the leader of `KEY` relies on its summary of recent writes, and returns its store.
    fn settled_leader(&mut self, region: u64) -> u64 {
        for _ in 0..2 {
            self.write("0");
        }
        self.0.run(5000);
        self.leader(region)
    }

    /// The engine lookups of a store so far: of versions, locks, status records and replica states.
    fn lookups(&self, store: u64) -> [u64; 4] {
        let families = self.0.world.store(store).expect("it runs").db().engine().stats().families;
        [CfId::DEFAULT, CfId::LOCK, CfId::WRITE, rows::FAMILY]
            .map(|cf| families.iter().find(|(id, _)| *id == cf).map_or(0, |(_, counts)| counts.reads))
    }

    /// Sends `commands` to the leader of `RIGHT` one by one, and returns the lookups that this causes.
    fn lookups_of(&mut self, commands: Vec<Command>) -> Result<[u64; 4], String> {
        let leader = self.leader(RIGHT);
        let before = self.lookups(leader);
        for command in commands {
            if let answer @ (None | Some(Answer::Refusal(_))) = self.ask(leader, RIGHT, command) {
                return Err(format!("a command was answered {answer:?}"));
            }
        }
        let after = self.lookups(leader);
        Ok(std::array::from_fn(|family| after[family] - before[family]))
    }
}

fn commit_of(answer: Option<Answer>) -> Result<u64, String> {
    match answer {
        Some(Answer::Written(written)) => Ok(written.commit),
        other => Err(format!("a write was answered {other:?}")),
    }
}

fn conflict_of(answer: Option<Answer>) -> Result<u64, String> {
    match answer {
        Some(Answer::Refusal(nokv_proto::v1::Refusal { why: Some(Why::Conflict(met)) })) => Ok(met.version),
        other => Err(format!("a conflicting write was answered {other:?}")),
    }
}

fn append(start: u64) -> Command {
    Command::Run(Run { start, key: KEY, program: KEY, writes: true, ..Run::default() })
}

pub fn a_blind_write_needs_no_lookup_and_a_read_one() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    lab.settled_leader(RIGHT);
    let keys = |round: u64| (0..16).map(move |row| key(&format!("r{round}-{row}")));
    let first = lab.times(80);
    let write = |round| {
        let mutations = keys(round).map(|key| put(key, vec![7; 200])).collect();
        Command::Write(Write { start: first + 2 * round, mutations, blind: true })
    };
    let get = |round| Command::Get(Get { keys: keys(round).collect(), ..Get::default() });
    let run = |round: u64| append(first + 40 + 2 * round);
    let steps = [
        ("writes", (0..20).map(write).collect(), 0),
        ("reads", (0..20).map(get).collect(), 320),
        ("coprocessor requests", (0..20).map(run).collect(), 20),
    ];
    for (what, commands, wanted) in steps {
        let [versions, others @ ..] = lab.lookups_of(commands)?;
        same(what, others, [0; 3])?;
        // The control region keeps its rows in the same column family as versions, and reads a few meanwhile.
        if !(wanted..wanted + 20).contains(&versions) {
            return Err(format!("{what}: {versions} lookups of versions, not about {wanted}"));
        }
    }
    Ok(())
}

pub fn a_settled_leader_finds_its_own_conflicts_and_outcomes() -> Outcome {
    let mut lab = Lab::new();
    let leader = lab.settled_leader(DATA);
    let first = lab.times(8);
    let commit = commit_of(lab.ask(leader, DATA, write_of(first + 6, "1", true)))?;
    // The second round finds the summary folded into its floor.
    for start in [first, first + 2] {
        same("a retry", commit_of(lab.ask(leader, DATA, write_of(first + 6, "1", true)))?, commit)?;
        same("a conflict", conflict_of(lab.ask(leader, DATA, write_of(start, "2", false)))?, commit)?;
        lab.0.run(5000);
    }
    same("a late blind write", commit_of(lab.ask(leader, DATA, write_of(first + 4, "3", true)))?, commit + 1)
}

pub fn a_new_leader_finds_what_the_old_one_wrote() -> Outcome {
    let mut lab = Lab::new();
    let old = lab.settled_leader(DATA);
    let first = lab.times(4);
    let commit = commit_of(lab.ask(old, DATA, write_of(first + 2, "1", true)))?;
    lab.0.world.kill(old);
    let new = lab.next_leader(DATA, old);
    lab.client(async |cluster| cluster.write(vec![put(key("other"), "")]).await)?;
    same("a conflict", conflict_of(lab.ask(new, DATA, write_of(first, "2", false)))?, commit)?;
    same("a retry", commit_of(lab.ask(new, DATA, write_of(first + 2, "1", true)))?, commit)
}

/// The transaction is committed, so a read must find either the lock of its secondary key or the new value.
pub fn a_read_does_not_overtake_the_commit_of_a_lock() -> Outcome {
    let mut lab = Lab::new();
    let (leader, primary) = (lab.leader(DATA), key("a"));
    for round in 0..20 {
        let (start, new) = (lab.times(2), format!("new {round}"));
        let mutations = vec![put(primary.clone(), ""), put(KEY, new.clone())];
        let prewrite = Prewrite { start, primary: primary.clone(), mutations, ttl_ms: 10_000 };
        lab.ask(leader, DATA, Command::Prewrite(prewrite));
        let commit = Commit { start, primary: primary.clone(), commit: lab.times(1), ..Commit::default() };
        lab.ask(leader, DATA, Command::Commit(Commit { keys: vec![primary.clone()], ..commit.clone() }));
        let read = lab.call(leader, DATA, Command::Get(Get { keys: vec![KEY], ..Get::default() }));
        lab.0.world.run(round % 5);
        lab.ask(leader, DATA, Command::Commit(Commit { keys: vec![KEY], ..commit }));
        match lab.0.world.wait(read, 300) {
            Some(Answer::Refusal(refusal)) if matches!(refusal.why, Some(Why::Locked(_))) => {}
            answer => expect(&value(answer)?, &new)?,
        }
    }
    Ok(())
}

pub fn commands_finish_once_although_the_cache_admits_nothing() -> Outcome {
    // With such small memtables, store 1 finds no row in memory.
    let mut lab = Lab::with(WorldOptions { mem_table_bytes: 256 << 10, ..left_and_right() });
    if lab.leader(RIGHT) != 1 {
        lab.client(async |cluster| cluster.move_leader(RIGHT, 1).await)?;
    }
    lab.until("store 1 leads", |lab| lab.group(1, RIGHT).is_some_and(Group::serves))?;
    lab.write("0");
    let first = lab.times(42);
    let [_, _, outcomes, _] = lab.lookups_of(vec![append(first + 40)])?;
    same("lookups of the status record by two misses, their jobs and the last attempt", outcomes, 5)?;
    // Each request is sent twice, so that copies are parked together.
    let calls: Vec<u64> = (0..40).map(|call| lab.call(1, RIGHT, append(first + call / 2 * 2))).collect();
    for call in calls {
        let answer = lab.0.world.wait(call, 300);
        if !matches!(answer, Some(Answer::Ran(_))) {
            return Err(format!("a request was answered {answer:?}"));
        }
    }
    lab.ends_with(&format!("0{}", "+".repeat(21)))
}

/// The leader is cut off while the read pool is slow. Its requests are redirected without waiting for their
/// jobs, and the jobs' late ends revive none of them.
pub fn parked_requests_are_redirected_when_the_leader_steps_down() -> Outcome {
    let mut lab = Lab::with(WorldOptions { mem_table_bytes: 256 << 10, ..left_and_right() });
    lab.client(async |cluster| cluster.move_leader(RIGHT, 1).await)?;
    lab.write("0");
    let first = lab.times(20);
    // The TSO becomes idle, so that the fault slows the read pool but no log batch.
    lab.0.run(2_000);
    lab.0.world.set_faults(Faults { slow_sync: 1000, slow_sync_ms: 30_000, ..Faults::NONE });
    let calls: Vec<u64> = (0..10).map(|call| lab.call(1, RIGHT, append(first + 2 * call))).collect();
    lab.0.world.run(4);
    lab.0.world.set_faults(Faults::NONE);
    lab.cut_off(1);
    lab.0.world.run(1_500);
    for &call in &calls {
        match lab.0.world.answer(call) {
            Some(Answer::Refusal(refusal)) if matches!(refusal.why, Some(Why::NotLeader(_))) => {}
            other => return Err(format!("a parked request was answered {other:?}")),
        }
    }
    lab.0.world.heal();
    lab.0.run(1_000);
    lab.client(async |cluster| cluster.move_leader(RIGHT, 1).await)?;
    lab.write("1");
    lab.0.world.run(30_000);
    same("second answers", calls.into_iter().filter_map(|call| lab.0.world.answer(call)).count(), 0)?;
    lab.0.run(1);
    lab.ends_with("1")
}
