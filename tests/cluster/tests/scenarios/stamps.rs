//! Scenarios for a store that takes the timestamps of a request itself.

use nokv_proto::v1::Run;

use super::tap::{left_and_right, same};
use super::*;

const OLD: u64 = 1;

impl Lab {
    fn leads(&self, store: u64, region: u64) -> bool {
        self.group(store, region).is_some_and(Group::serves)
    }

    /// Takes one step towards `region` on `stores`, led by the first. Returns whether it is there.
    fn place(&mut self, region: u64, stores: [u64; 3]) -> bool {
        let leader = (1..=5).find(|store| self.leads(*store, region));
        let Some(group) = leader.and_then(|store| self.group(store, region)) else { return false };
        let now: Vec<u64> = group.region().peers.iter().map(|peer| peer.store).collect();
        let extra = now.iter().copied().find(|store| !stores.contains(store));
        let missing = stores.into_iter().find(|store| !now.contains(store));
        if (extra, missing, leader) == (None, None, Some(stores[0])) {
            return true;
        }
        let cluster = self.0.client(ClusterOptions::default());
        // The scheduler refuses a move while another is in progress. The next step sees the result.
        let _ = self.0.wait(20_000, async move {
            match extra.zip(missing) {
                Some((from, to)) => cluster.move_replica(region, from, to).await,
                None => cluster.move_leader(region, stores[0]).await,
            }
        });
        false
    }

    fn stamped(&mut self, command: Command) -> Option<Answer> {
        let request = Request { take_timestamps: 2, ..self.request(OLD, DATA, command) };
        let call = self.0.world.call(OLD, request);
        self.0.world.wait(call, 300)
    }
}

/// Sends a command to a store that leads `DATA`, and wrongly believes that it leads the control region.
/// `command` gets an unused timestamp. Returns the answer, and whether `KEY` was written.
fn ask_deposed_leader(command: impl Fn(u64) -> Command) -> Result<(Option<Answer>, bool), String> {
    let mut lab = Lab::with(WorldOptions { stores: 5, replicas: 3, cuts: Vec::new(), ..left_and_right() });
    let is_placed = (0..200).any(|_| {
        lab.0.run(300);
        lab.place(CONTROL, [OLD, 2, 3]) && lab.place(DATA, [OLD, 4, 5])
    });
    same("the regions are placed", is_placed, true)?;
    lab.write("1");
    let ids = lab.times(2);
    same("a true leader answers", matches!(lab.stamped(command(ids)), Some(Answer::Stamped(_))), true)?;
    let before = lab.version(OLD)?;
    for store in [OLD, 4, 5] {
        for other in [2, 3] {
            lab.0.world.cut(store, other);
            lab.0.world.cut(other, store);
        }
        lab.0.world.freeze(store);
    }
    lab.next_leader(CONTROL, OLD);
    lab.times_of_others(OLD);
    [OLD, 4, 5].into_iter().for_each(|store| lab.0.world.resume(store));
    same("it believes that it leads both", lab.leads(OLD, CONTROL) && lab.leads(OLD, DATA), true)?;
    Ok((lab.stamped(command(ids + 1)), lab.version(OLD)? != before))
}

pub fn a_deposed_tso_leader_answers_no_read_at_its_own_timestamp() -> Outcome {
    let (answer, _) = ask_deposed_leader(|start| Command::Run(Run { start, key: KEY, ..Run::default() }))?;
    same(
        "it shows a stale timestamp",
        matches!(answer, Some(Answer::Stamped(_) | Answer::TimeRange(_))),
        false,
    )
}

pub fn a_deposed_tso_leader_commits_no_write_at_its_own_timestamp() -> Outcome {
    let append = |start| Command::Run(Run { start, key: KEY, program: KEY, writes: true, ..Run::default() });
    same("it commits at a stale timestamp", ask_deposed_leader(append)?.1, false)
}
