//! The asynchronous log writer and the disk watchdog.

use super::*;

/// A sync of this many milliseconds is too short for the watchdog.
const SLOW_MS: u64 = 300;

fn others(store: u64) -> impl Iterator<Item = u64> {
    (1..=3).filter(move |id| *id != store)
}

impl Lab {
    fn applied(&self, store: u64) -> u64 {
        self.group(store, DATA).map_or(0, |group| group.applied_position().index)
    }

    fn value(&mut self) -> Option<Bytes> {
        let cluster = self.0.client(ClusterOptions::default());
        self.0.wait(20_000, async move { cluster.get(KEY).await })?.ok()?.map(|found| found.value)
    }

    fn leads_any(&self, store: u64) -> bool {
        self.0
            .world
            .store(store)
            .is_some_and(|store| store.groups().any(|group| group.leader_term().is_some()))
    }
}

/// The followers lose power and the leader dies as soon as a write is acknowledged.
pub fn a_write_is_acknowledged_only_after_a_followers_sync() -> Outcome {
    let mut lab = Lab::new();
    let (leader, start) = (lab.leader(DATA), lab.times(2));
    others(leader).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(SLOW_MS)));
    let call = lab.call(leader, DATA, write_of(start, "1", true));
    let Some(Answer::Written(_)) = lab.0.world.wait(call, 3 * SLOW_MS) else {
        return Err("the write was not acknowledged".to_owned());
    };
    lab.0.world.kill(leader);
    for id in others(leader) {
        lab.0.world.power_cut(id);
        lab.0.world.start(id);
    }
    match lab.value() {
        Some(value) if value == "1" => Ok(()),
        other => Err(format!("an acknowledged write is lost: {other:?}")),
    }
}

/// The followers commit an entry while the leader is still syncing it.
pub fn an_entry_is_applied_only_after_the_local_sync() -> Outcome {
    let mut lab = Lab::new();
    let (leader, start) = (lab.leader(DATA), lab.times(2));
    lab.0.world.set_disk(leader, Disk::Slow(SLOW_MS));
    let before = lab.applied(leader);
    let call = lab.call(leader, DATA, write_of(start, "1", true));
    let early = lab.0.world.wait(call, SLOW_MS - 20);
    if early.is_some() || lab.applied(leader) > before {
        return Err(format!("the leader applied an entry that its log lacks: {early:?}"));
    }
    if others(leader).any(|id| lab.applied(id) == before) {
        return Err("the followers waited for the leader's sync".to_owned());
    }
    match lab.0.world.wait(call, SLOW_MS) {
        Some(Answer::Written(_)) => Ok(()),
        other => Err(format!("the write was answered {other:?}")),
    }
}

/// While all disks are syncing, reads and timestamps are served.
pub fn a_sync_delays_no_read() -> Outcome {
    let mut lab = Lab::new();
    let (leader, control, start) = (lab.leader(DATA), lab.leader(CONTROL), lab.times(2));
    (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(SLOW_MS)));
    let write = lab.call(leader, DATA, write_of(start, "1", true));
    lab.0.run(20);
    let read = lab.read(leader, 0);
    let time = lab.ask(control, CONTROL, Command::Time(Time { count: 1, above: 0 }));
    match (read, time, lab.0.world.answer(write)) {
        (Some(Answer::Values(values)), Some(Answer::TimeRange(_)), None) if values.values[0].value == "0" => {
            Ok(())
        }
        other => Err(format!("during a sync: {other:?}")),
    }
}

/// A reader must know that the oracle has passed the version that it read. That needs no new window of
/// timestamps.
pub fn a_long_sync_delays_no_reader_of_a_recent_write() -> Outcome {
    let mut lab = Lab::new();
    let (control, above) = (lab.leader(CONTROL), lab.times(1));
    (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(5_000)));
    lab.0.run(600);
    let call = lab.call(control, CONTROL, Command::Time(Time { count: 0, above }));
    match lab.0.world.wait(call, 100) {
        Some(Answer::TimeRange(range)) if range.count == 0 && range.first > above => Ok(()),
        other => Err(format!("during a sync: {other:?}")),
    }
}

/// A leader takes no writes until its new safe point is applied, but it serves reads.
pub fn a_new_safe_point_delays_no_read() -> Outcome {
    let mut lab = Lab::with(WorldOptions { history_ms: 4_000, ..WorldOptions::default() });
    let leader = lab.leader(DATA);
    lab.write("1");
    (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(SLOW_MS)));
    let is_waiting = (0..4_000).any(|_| {
        lab.0.run(50);
        lab.group(leader, DATA).is_some_and(|group| group.raft().serves() && !group.serves())
    });
    match lab.read(leader, 0) {
        _ if !is_waiting => Err("no safe point was proposed".to_owned()),
        Some(Answer::Values(values)) if values.values[0].value == "1" => Ok(()),
        other => Err(format!("before the safe point was applied: {other:?}")),
    }
}

/// The store hands its leaders over before it falls silent, and catches up when its disk responds again.
pub fn a_hanging_disk_loses_its_leaders_and_then_falls_silent() -> Outcome {
    let mut lab = Lab::new();
    let (hung, start) = (lab.leader(DATA), lab.times(2));
    lab.0.world.set_disk(hung, Disk::Slow(20_000));
    lab.call(hung, DATA, write_of(start, "1", true));
    // Heartbeats stop after 800 ms, and an election would take at least 400 more.
    lab.0.run(790);
    if lab.leads_any(hung) || others(hung).all(|id| !lab.group(id, DATA).is_some_and(Group::serves)) {
        return Err("the leaders were not handed over".to_owned());
    }
    lab.write("2");
    lab.0.run(3_000);
    let Some(Answer::Refusal(_)) = lab.read(hung, 0) else {
        return Err("the hanging store does not redirect its clients".to_owned());
    };
    lab.0.world.set_disk(hung, Disk::Well);
    lab.0.run(25_000);
    lab.0.world.unfinished()?.map_or(Ok(()), Err)
}

/// While the other disks hang too, no store is fit to take over. They elect a leader when they recover.
pub fn a_hanging_store_that_cannot_hand_over_stops_its_heartbeats() -> Outcome {
    let mut lab = Lab::new();
    let (hung, start) = (lab.leader(DATA), lab.times(2));
    lab.0.world.set_disk(hung, Disk::Slow(60_000));
    others(hung).for_each(|id| lab.0.world.set_disk(id, Disk::Slow(1_500)));
    lab.call(hung, DATA, write_of(start, "1", true));
    lab.0.run(1_000);
    if !lab.group(hung, DATA).is_some_and(Group::serves) {
        return Err("leadership moved although all disks hang".to_owned());
    }
    others(hung).for_each(|id| lab.0.world.set_disk(id, Disk::Well));
    lab.next_leader(DATA, hung);
    lab.write("2");
    Ok(())
}

/// A write waits for the leader's log writer when a transfer starts. Its client must get the result.
pub fn a_transfer_completes_the_writes_that_wait_for_the_log() -> Outcome {
    let mut lab = Lab::new();
    let (leader, start) = (lab.leader(DATA), lab.times(4));
    lab.0.world.set_disk(leader, Disk::Slow(30));
    let first = lab.call(leader, DATA, write_of(start, "1", true));
    lab.0.run(5);
    let second = lab.call(leader, DATA, write_of(start + 2, "2", true));
    lab.0.run(5);
    lab.0.world.terminate(leader);
    match [first, second].map(|call| lab.0.world.wait(call, 1_000)) {
        [Some(Answer::Written(_)), Some(Answer::Written(_))] => Ok(()),
        other => Err(format!("the writes were answered {other:?}")),
    }
}
