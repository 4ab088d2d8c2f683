//! Scripted scenarios for known failure modes of Raft and Percolator systems, which random simulation runs
//! seldom reach.

use std::time::Duration;

use nokv_client::{Bytes, ClusterOptions, put};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{CheckTxn, Commit, Get, Mutation, Prewrite, Request, Rollback, Time, Write};
use nokv_raftstore::group::Group;
use nokv_raftstore::store::Store;
use nokv_sim::{Clients, Disk, World, WorldOptions};
use nokv_vfs_mem::MemFs;

#[path = "api.rs"]
mod api;
#[path = "catch_up.rs"]
mod catch_up;
#[path = "continued_snapshots.rs"]
mod continued_snapshots;
#[path = "copies.rs"]
mod copies;
#[path = "fence.rs"]
mod fence;
#[path = "fetched_timestamps.rs"]
mod fetched_timestamps;
#[path = "latest_reads.rs"]
mod latest_reads;
#[path = "leaders.rs"]
mod leaders;
#[path = "log_writer.rs"]
mod log_writer;
#[path = "lookups.rs"]
mod lookups;
#[path = "old_disks.rs"]
mod old_disks;
#[path = "ranges.rs"]
mod ranges;
#[path = "regions.rs"]
mod regions;
#[path = "released.rs"]
mod released;
#[path = "requests.rs"]
mod requests;
#[path = "senders.rs"]
mod senders;
#[path = "shared_state.rs"]
mod shared_state;
#[path = "snapshots.rs"]
mod snapshots;
#[path = "stamps.rs"]
mod stamps;
#[path = "tap.rs"]
mod tap;
#[path = "time.rs"]
mod time;
#[path = "untimed_reads.rs"]
mod untimed_reads;

pub use self::api::*;
pub use self::catch_up::*;
pub use self::continued_snapshots::*;
pub use self::copies::*;
pub use self::fence::*;
pub use self::fetched_timestamps::*;
pub use self::latest_reads::*;
pub use self::leaders::*;
pub use self::log_writer::*;
pub use self::lookups::*;
pub use self::old_disks::*;
pub use self::ranges::*;
pub use self::regions::*;
pub use self::released::*;
pub use self::requests::*;
pub use self::senders::*;
pub use self::shared_state::*;
pub use self::snapshots::*;
pub use self::stamps::*;
pub use self::time::*;
pub use self::untimed_reads::*;

pub type Outcome = Result<(), String>;

const CONTROL: u64 = 1;
const DATA: u64 = 2;
const KEY: Bytes = Bytes::from_static(b"\x01k");

/// Three stores that all answer, and direct ways to each.
struct Lab(Clients);

impl Lab {
    fn new() -> Self {
        Self::with(WorldOptions::default())
    }

    fn with(options: WorldOptions) -> Self {
        let options = WorldOptions { seed: 3, ..options };
        let mut lab = Self(Clients::new(World::new(options)));
        // The regions have found their leaders then.
        lab.0.run(9000);
        lab.write("0");
        lab
    }

    fn leader(&mut self, region: u64) -> u64 {
        for _ in 0..200 {
            let leads = |id: &u64| {
                let store = self.0.world.store(*id);
                store.is_some_and(|store| {
                    store.groups().any(|group| group.region().id == region && group.serves())
                })
            };
            if let Some(leader) = (1..=3).find(leads) {
                return leader;
            }
            self.0.run(50);
        }
        panic!("nobody leads region {region}")
    }

    /// A leader other than `old`.
    fn next_leader(&mut self, region: u64, old: u64) -> u64 {
        for _ in 0..200 {
            let leads = |id: &u64| {
                let store = self.0.world.store(*id);
                store.is_some_and(|store| {
                    store.groups().any(|group| group.region().id == region && group.serves())
                })
            };
            if let Some(leader) = (1..=3).find(|id| *id != old && leads(id)) {
                return leader;
            }
            self.0.run(50);
        }
        panic!("nobody else leads region {region}")
    }

    fn ask(&mut self, store: u64, region: u64, command: Command) -> Option<Answer> {
        let call = self.call(store, region, command);
        self.0.world.wait(call, 300)
    }

    fn call(&mut self, store: u64, region: u64, command: Command) -> u64 {
        let request = self.request(store, region, command);
        self.0.world.call(store, request)
    }

    fn request(&self, store: u64, region: u64, command: Command) -> Request {
        let region_version = self.group(store, region).map_or(1, |group| group.region().version);
        Request { cluster: 77, region, region_version, command: Some(command), ..Request::default() }
    }

    fn group(&self, store: u64, region: u64) -> Option<&Group> {
        self.0.world.store(store)?.groups().find(|group| group.region().id == region)
    }

    /// So many timestamps in a row.
    fn times(&mut self, count: u32) -> u64 {
        for _ in 0..20 {
            let leader = self.leader(CONTROL);
            if let Some(Answer::TimeRange(range)) =
                self.ask(leader, CONTROL, Command::Time(Time { count, above: 0 }))
            {
                return range.first;
            }
        }
        panic!("no timestamp")
    }

    /// As a client does it.
    fn write(&mut self, value: &'static str) {
        let cluster = self.0.client(ClusterOptions::default());
        let written = self.0.wait(20_000, async move { cluster.write(vec![put(KEY, value)]).await });
        written.expect("an answer").expect("a write");
    }

    /// When the key was written last.
    fn version(&mut self, store: u64) -> Result<u64, String> {
        match self.read(store, 0) {
            Some(Answer::Values(values)) => Ok(values.values[0].version),
            other => Err(format!("a read was answered {other:?}")),
        }
    }

    fn read(&mut self, store: u64, at: u64) -> Option<Answer> {
        self.ask(store, DATA, Command::Get(Get { keys: vec![KEY], at, ..Get::default() }))
    }

    /// Nothing gets to this store or from it.
    fn cut_off(&mut self, store: u64) {
        for other in (1..=3).filter(|id| *id != store) {
            self.0.world.cut(store, other);
            self.0.world.cut(other, store);
        }
    }
}

fn write_of(start: u64, value: &'static str, blind: bool) -> Command {
    let mutation = Mutation { key: KEY, value: value.into(), ..Mutation::default() };
    Command::Write(Write { start, mutations: vec![mutation], blind })
}

/// A member votes and loses its power at once. Asked again in the same term, it must not vote for another
/// one.
pub fn a_vote_outlives_a_loss_of_power() -> Outcome {
    // Whether the second candidate stands in that term depends on the election timeouts.
    [600, 200, 400, 800, 1_000].into_iter().try_for_each(a_voter_is_back_after)
}

fn a_voter_is_back_after(ms: u64) -> Outcome {
    let mut lab = Lab::new();
    lab.0.run(ms);
    let old = lab.leader(DATA);
    lab.0.world.kill(old);
    let leads = |store: &Store<MemFs>| {
        store.groups().any(|group| group.region().id == DATA && group.leader_term().is_some())
    };
    let elected = loop {
        if let Some(id) = (1..=3).find(|id| lab.0.world.store(*id).is_some_and(leads)) {
            break id;
        }
        lab.0.world.step(u64::MAX);
    };
    // The voter has heard nothing of its leader yet.
    let voter = 6 - old - elected;
    lab.0.world.power_cut(voter);
    lab.cut_off(elected);
    lab.0.world.start(old);
    lab.0.run(ms);
    lab.0.world.start(voter);
    lab.next_leader(DATA, elected);
    match lab.0.world.ended() {
        [] => Ok(()),
        [first, ..] => Err(first.clone()),
    }
}

/// A leader of the control region stood still while another one took over. It must not hand out timestamps
/// from before.
pub fn an_old_leader_hands_out_no_timestamps() -> Outcome {
    let mut lab = Lab::new();
    let old = lab.leader(CONTROL);
    // By its own clock, its window is still open when it wakes.
    lab.times(1);
    lab.cut_off(old);
    lab.0.world.freeze(old);
    lab.next_leader(CONTROL, old);
    lab.write("1");
    let now = lab.times_of_others(old);
    lab.0.world.resume(old);
    match lab.ask(old, CONTROL, Command::Time(Time { count: 1, above: 0 })) {
        Some(Answer::TimeRange(range)) if range.first <= now => {
            Err(format!("{} was handed out after {now}", range.first))
        }
        _ => Ok(()),
    }
}

impl Lab {
    fn times_of_others(&mut self, old: u64) -> u64 {
        let leader = self.next_leader(CONTROL, old);
        match self.ask(leader, CONTROL, Command::Time(Time { count: 1, above: 0 })) {
            Some(Answer::TimeRange(range)) => range.first,
            other => panic!("{other:?}"),
        }
    }
}

/// Commit timestamps run ahead of the control region's. Whoever is told of the write must find it.
pub fn an_acknowledged_write_is_found_at_the_next_timestamp() -> Outcome {
    let mut lab = Lab::new();
    let starts: Vec<u64> = (0..4).map(|_| lab.times(2)).collect();
    // A reader names a timestamp that lies ahead, and writes commit above it.
    let leader = lab.leader(DATA);
    lab.read(leader, starts[3] + (200 << 18));
    let mut last = 0;
    for start in starts.into_iter().rev() {
        let leader = lab.leader(DATA);
        match lab.ask(leader, DATA, write_of(start, "2", true)) {
            Some(Answer::Written(written)) => {
                last = written.commit;
                if written.pass != 0 {
                    // What a client does before it tells anyone.
                    let leader = lab.leader(CONTROL);
                    lab.ask(leader, CONTROL, Command::Time(Time { count: 1, above: written.pass }));
                }
            }
            other => return Err(format!("a write: {other:?}")),
        }
    }
    let next = lab.times(1);
    if next < last {
        Err(format!("a reader at {next} misses what was acknowledged at {last}"))
    } else {
        Ok(())
    }
}

/// A reader invents a timestamp. Writes must go on.
pub fn a_timestamp_that_nobody_handed_out_is_refused() -> Outcome {
    let mut lab = Lab::new();
    let leader = lab.leader(DATA);
    let answer = lab.read(leader, u64::MAX - 1);
    let start = lab.times(2);
    match lab.ask(leader, DATA, write_of(start, "1", true)) {
        Some(Answer::Written(_)) => {}
        other => {
            return Err(format!("after a read that was answered {answer:?} a write is answered {other:?}"));
        }
    }
    match answer {
        Some(Answer::Refusal(refusal)) if matches!(refusal.why, Some(Why::TimeAhead(_))) => Ok(()),
        other => Err(format!("it was answered {other:?}")),
    }
}

/// A leader without followers evaluates on top of a write that never commits. It must not tell anyone of it.
pub fn an_uncommitted_write_is_never_reported() -> Outcome {
    let mut lab = Lab::new();
    let (earlier, later) = (lab.times(2), lab.times(2));
    let leader = lab.leader(DATA);
    lab.cut_off(leader);
    lab.call(leader, DATA, write_of(later, "1", true));
    lab.0.run(20);
    match lab.ask(leader, DATA, write_of(earlier, "2", false)) {
        Some(Answer::Refusal(refusal)) if matches!(refusal.why, Some(Why::Conflict(_))) => {
            Err("a conflict with a write that has not happened".to_owned())
        }
        _ => Ok(()),
    }
}

/// A write commits, but its leader never hears of it and is replaced. It is sent again: it has happened once,
/// and stays as it was.
pub fn a_write_of_a_deposed_leader_is_sent_again() -> Outcome {
    let mut lab = Lab::new();
    let start = lab.times(2);
    let old = lab.leader(DATA);
    for other in (1..=3).filter(|id| *id != old) {
        lab.0.world.cut(other, old);
    }
    lab.call(old, DATA, write_of(start, "1", true));
    lab.0.run(100);
    lab.cut_off(old);
    // The leaders are balanced anew by then.
    lab.0.run(9000);
    // Somebody writes after it.
    lab.write("2");
    let new = lab.next_leader(DATA, old);
    let later = lab.version(new)?;
    for _ in 0..20 {
        match lab.ask(new, DATA, write_of(start, "1", true)) {
            Some(Answer::Refusal(refusal)) => match refusal.why {
                Some(Why::Committed(_)) => break,
                _ => lab.0.run(100),
            },
            Some(Answer::Written(written)) if written.commit < later => break,
            Some(other) => return Err(format!("it was answered {other:?}, after a write at {later}")),
            None => lab.0.run(100),
        }
    }
    lab.0.run(500);
    let now = lab.version(new)?;
    if now == later {
        Ok(())
    } else {
        Err(format!("the write at {later} was followed by the old one at {now}"))
    }
}

/// A store comes back with an empty disk, and those that know nothing of the last write with it. They are no
/// majority.
pub fn a_wiped_disk_does_not_count_for_a_quorum() -> Outcome {
    let mut lab = Lab::new();
    let leader = lab.leader(DATA);
    let [away, emptied] = [1, 2].map(|step| (leader - 1 + step) % 3 + 1);
    lab.0.world.kill(away);
    lab.write("kept");
    lab.0.world.replace_disk(emptied, MemFs::new());
    lab.0.world.kill(leader);
    lab.0.world.start(emptied);
    lab.0.world.start(away);
    let read = |lab: &mut Lab| {
        let cluster = lab.0.client(ClusterOptions { deadline_ms: 4_000, ..ClusterOptions::default() });
        lab.0.wait(20_000, async move { cluster.get(KEY).await })
    };
    if let Some(Ok(found)) = read(&mut lab) {
        return Err(format!("without the last store that has it, {found:?} was read"));
    }
    lab.0.world.start(leader);
    match read(&mut lab) {
        Some(Ok(Some(value))) if value.value == "kept" => Ok(()),
        other => Err(format!("what was acknowledged is not there: {other:?}")),
    }
}

/// A store whose clock is a year ahead takes over the control region. Timestamps do not follow it.
pub fn timestamps_do_not_jump_with_a_new_leader() -> Outcome {
    let mut lab = Lab::new();
    let before = lab.times(1);
    let old = lab.leader(CONTROL);
    let next = old % 3 + 1;
    lab.0.world.skew(next, 365 * 24 * 3600 * 1000);
    lab.0.run(2_000);
    // The third one cannot be elected, but votes.
    lab.0.world.cut(next % 3 + 1, old);
    lab.0.world.kill(old);
    while lab.next_leader(CONTROL, old) != next {
        let other = lab.leader(CONTROL);
        lab.0.world.kill(other);
        lab.0.run(500);
        lab.0.world.start(other);
    }
    let passed = Duration::from_millis((lab.times(1) >> 18) - (before >> 18));
    if passed > Duration::from_secs(60) { Err(format!("{passed:?} passed in some seconds")) } else { Ok(()) }
}

/// The clock of the control region's leader jumps a year ahead. Timestamps do not.
pub fn timestamps_do_not_jump_with_a_clock() -> Outcome {
    let mut lab = Lab::new();
    let before = lab.times(1);
    let leader = lab.leader(CONTROL);
    lab.0.world.skew(leader, 365 * 24 * 3600 * 1000);
    lab.0.run(5_000);
    let passed = Duration::from_millis((lab.times(1) >> 18) - (before >> 18));
    if passed > Duration::from_secs(20) { Err(format!("{passed:?} passed in 5 s")) } else { Ok(()) }
}

/// More is written than one segment of the log and one table hold, and then all stores lose their power.
pub fn applied_entries_survive_log_truncation() -> Outcome {
    let mut lab = Lab::new();
    let keys: Vec<Bytes> = (0..400).map(|at| format!("\x01v{at:03}").into()).collect();
    for (round, some) in (1..).zip(keys.chunks(20)) {
        let writes = some.iter().map(|key| put(key.clone(), vec![b'v'; 4000])).collect();
        let cluster = lab.0.client(ClusterOptions::default());
        let written = lab.0.wait(20_000, async move { cluster.write(writes).await });
        written.ok_or("no answer")?.map_err(|error| error.to_string())?;
        lab.0.run(200);
        // With several segments of the log that no table holds yet, and after flushes.
        if [8, 20].contains(&round) {
            lab.0.run(5_000);
            (1..=3).for_each(|id| lab.0.world.power_cut(id));
            (1..=3).for_each(|id| lab.0.world.start(id));
        }
    }
    let cluster = lab.0.client(ClusterOptions::default());
    let found = lab.0.wait(20_000, async move { cluster.get_many(&keys).await });
    let found = found.ok_or("no answer after the power came back")?.map_err(|error| error.to_string())?;
    let lost = found.iter().filter(|value| value.is_none()).count();
    if lost > 0 { Err(format!("{lost} values are lost")) } else { Ok(()) }
}

/// A follower's flushes hang. So it applies entries to a memtable that is younger than their segments of the
/// log.
pub fn entries_applied_during_a_flush_stall_survive_log_truncation() -> Outcome {
    // The power must fail between a cleanup of the log and the next flush, whenever those are.
    for cut_after_ms in (1_000..=7_000).step_by(1_000) {
        let mut lab = Lab::with(WorldOptions { mem_table_bytes: 512 << 10, ..WorldOptions::default() });
        let late = lab.leader(DATA) % 3 + 1;
        lab.0.world.set_disk(late, Disk::Stalled);
        for _ in 0..40 {
            let writes = (0..10).map(|at| put(format!("\x01v{at}"), vec![b'v'; 8000])).collect();
            let cluster = lab.0.client(ClusterOptions::default());
            let written = lab.0.wait(20_000, async move { cluster.write(writes).await });
            written.ok_or("no answer")?.map_err(|error| error.to_string())?;
        }
        lab.0.world.set_disk(late, Disk::Well);
        lab.0.run(cut_after_ms);

        lab.0.world.power_cut(late);
        lab.0.world.try_start(late).map_err(|error| error.to_string())?;
        lab.write("1");
        lab.0.run(1_000);
        if let Some(what) = lab.0.world.ended().first().cloned().or(lab.0.world.unfinished()?) {
            return Err(what);
        }
    }
    Ok(())
}

/// A reader was served at a timestamp, then another leader came. It must not commit below that.
pub fn a_new_leader_commits_above_the_reads_of_the_old_one() -> Outcome {
    let mut lab = Lab::new();
    let (start, at) = (lab.times(2), lab.times(1));
    let old = lab.leader(DATA);
    let Some(Answer::Values(first)) = lab.read(old, at) else { return Err("no read".to_owned()) };
    lab.0.world.kill(old);
    let new = lab.next_leader(DATA, old);
    lab.ask(new, DATA, write_of(start, "1", true));
    match lab.read(new, at) {
        Some(Answer::Values(again)) if again.values != first.values => {
            Err(format!("at {at} there was {:?}, then {:?}", first.values, again.values))
        }
        _ => Ok(()),
    }
}

/// A store that was cut off with entries that nobody else has gets a snapshot, and then loses its power.
pub fn a_snapshot_leaves_no_old_log_behind_it() -> Outcome {
    let mut lab = Lab::new();
    let old = lab.leader(DATA);
    let starts: Vec<u64> = (0..30).map(|_| lab.times(2)).collect();
    lab.cut_off(old);
    for start in starts {
        lab.call(old, DATA, write_of(start, "never", true));
        lab.0.run(10);
    }
    lab.next_leader(DATA, old);
    for _ in 0..8 {
        let cluster = lab.0.client(ClusterOptions::default());
        let value = vec![b'x'; 8000];
        let written = lab.0.wait(20_000, async move { cluster.write(vec![put(KEY, value)]).await });
        written.ok_or("no answer")?.map_err(|error| error.to_string())?;
    }
    lab.0.world.heal();
    lab.0.run(4_000);
    lab.0.world.power_cut(old);
    lab.0.world.start(old);
    lab.0.run(3_000);
    lab.write("1");
    lab.0.run(1_000);
    let mut places = Vec::new();
    for id in 1..=3 {
        let store = lab.0.world.store(id).ok_or_else(|| format!("store {id} has ended"))?;
        let group = store.groups().find(|group| group.region().id == DATA).ok_or("no replica")?;
        places.push((group.raft().last_index(), group.applied_position()));
    }
    if places.windows(2).all(|two| two[0] == two[1]) {
        Ok(())
    } else {
        Err(format!("the logs end at {places:?}"))
    }
}

/// A replica was split off, and its store lost its power before that was in a table. Meanwhile the old
/// region's log was cut, so that its replica gets a snapshot: what the new one rests on must be made first.
pub fn an_unflushed_split_survives_a_power_failure_and_a_parent_snapshot() -> Outcome {
    let mut lab = Lab::new();
    let cluster = lab.0.client(ClusterOptions::default());
    let split = lab.0.wait(20_000, async move {
        cluster.split_at(Bytes::from_static(b"\x01m")).await?;
        cluster.write(vec![put(Bytes::from_static(b"\x01z"), "new")]).await
    });
    split.expect("an answer").expect("a split");
    lab.0.run(1000);
    let leader = lab.leader(DATA);
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (store, next) = (others[0], others[1]);
    lab.0.world.power_cut(store);
    let cluster = lab.0.client(ClusterOptions::default());
    let written = lab.0.wait(60_000, async move {
        for _ in 0..100 {
            cluster.write(vec![put(KEY, "x".repeat(4000))]).await?;
        }
        // One that does not know how far the replica once was.
        cluster.move_leader(DATA, next).await
    });
    written.expect("an answer").expect("writes");
    lab.0.world.start(store);
    lab.0.run(10_000);
    match lab.0.world.ended().first() {
        Some(ended) => Err(ended.clone()),
        None => lab.0.world.unfinished()?.map_or(Ok(()), Err),
    }
}

/// A transaction is given up while its lock is still on the way.
pub fn a_lock_that_comes_after_its_rollback_is_refused() -> Outcome {
    let mut lab = Lab::new();
    let start = lab.times(1);
    let leader = lab.leader(DATA);
    let rollback = Rollback { start, primary: KEY, keys: vec![KEY] };
    lab.ask(leader, DATA, Command::Rollback(rollback)).ok_or("the rollback is not answered")?;
    let mutations = vec![Mutation { key: KEY, value: "late".into(), ..Mutation::default() }];
    let prewrite = Prewrite { start, primary: KEY, mutations, ttl_ms: 60_000 };
    match lab.ask(leader, DATA, Command::Prewrite(prewrite)) {
        Some(Answer::Prewritten(_)) => Err("the key is locked by nobody".to_owned()),
        _ => Ok(()),
    }
}

/// A reader passes the lock of a transaction that has its commit timestamp already: it may not commit there
/// any more.
pub fn a_reader_that_passed_a_lock_keeps_its_snapshot() -> Outcome {
    let mut lab = Lab::new();
    let (start, commit, at) = (lab.times(1), lab.times(1), lab.times(1));
    let leader = lab.leader(DATA);
    let mutations = vec![Mutation { key: KEY, value: "late".into(), ..Mutation::default() }];
    let prewrite = Prewrite { start, primary: KEY, mutations, ttl_ms: 60_000 };
    if !matches!(lab.ask(leader, DATA, Command::Prewrite(prewrite)), Some(Answer::Prewritten(_))) {
        return Err("the lock was not set".to_owned());
    }
    let check = CheckTxn { primary: KEY, start, now: at, push: at, ttl_ms: 60_000 };
    lab.ask(leader, DATA, Command::CheckTxn(check)).ok_or("nobody knows the transaction")?;
    let read = |lab: &mut Lab| {
        lab.ask(
            leader,
            DATA,
            Command::Get(Get { keys: vec![KEY], at, pushed: vec![start], ..Get::default() }),
        )
    };
    let first = read(&mut lab);
    let keys = vec![KEY];
    lab.ask(leader, DATA, Command::Commit(Commit { start, primary: KEY, keys, commit, ..Commit::default() }));
    let again = read(&mut lab);
    if first == again && first.is_some() {
        Ok(())
    } else {
        Err(format!("at {at} there was {first:?}, then {again:?}"))
    }
}
