//! Scenarios in which a leader must wait before it serves a request.

use nokv_proto::v1::MoveReplica;

use super::*;

/// The entry of a write is lost on its way, so the round of a later read is confirmed before the write
/// commits.
pub fn a_read_waits_for_a_write_below_its_timestamp() -> Outcome {
    let mut lab = Lab::new();
    let (start, at, leader) = (lab.times(2), lab.times(1), lab.leader(DATA));
    lab.cut_off(leader);
    lab.call(leader, DATA, write_of(start, "1", true));
    lab.0.run(5);
    lab.0.world.heal();
    expect(&value(lab.read(leader, at))?, "1")
}

/// A leader dies before its followers know that a write is committed. The next one must not check for
/// conflicts without it.
pub fn a_new_leader_applies_before_it_evaluates() -> Outcome {
    let mut lab = Lab::new();
    let (first, second, old) = (lab.times(2), lab.times(2), lab.leader(DATA));
    let last = |lab: &Lab, store| lab.group(store, DATA).map(|group| group.raft().last_index());
    let before = last(&lab, old);
    lab.call(old, DATA, write_of(second, "1", false));
    lab.until("all have the entry", |lab| (1..=3).all(|store| last(lab, store) > before))?;
    lab.0.world.kill(old);
    let reign = |lab: &Lab| (1..=3).find_map(|store| Some((store, lab.group(store, DATA)?.leader_term()?)));
    lab.until("another one leads", |lab| reign(lab).is_some())?;
    let (new, time_token) = reign(&lab).expect("it was just there");
    lab.cut_off(new);
    let request = Request { time_token, ..lab.request(new, DATA, write_of(first, "2", false)) };
    let call = lab.0.world.call(new, request);
    let early = lab.0.world.wait(call, 10);
    lab.0.world.heal();
    match early.or_else(|| lab.0.world.wait(call, 1_000)) {
        Some(Answer::Refusal(_)) => Ok(()),
        other => Err(format!("a write in conflict was answered {other:?}")),
    }
}

/// Timestamps were handed out above the time that the next leader starts from. It goes on above them.
pub fn a_new_leader_hands_out_higher_timestamps() -> Outcome {
    let mut lab = Lab::new();
    // A new window begins, and most of it is used. After a full stop with clocks that went back, time goes on
    // from its start.
    lab.0.run(500);
    lab.times(1);
    lab.0.run(80);
    let last = lab.times(1);
    (1..=3).for_each(|id| lab.0.world.power_cut(id));
    lab.0.world.step_clocks(-3_600_000);
    (1..=3).for_each(|id| lab.0.world.start(id));
    while !(1..=3).any(|id| lab.group(id, CONTROL).is_some_and(Group::serves)) {
        lab.0.run(1);
    }
    let next = lab.times(1);
    if next > last { Ok(()) } else { Err(format!("{next} came after {last}")) }
}

/// The safe point moves with each beat, and a step takes so long that other stores beat meanwhile.
pub fn leader_balancing_converges() -> Outcome {
    let cuts = (1..8).map(|at| vec![1, at]).collect();
    let mut world = World::new(WorldOptions {
        stores: 5,
        cuts,
        history_ms: 3_000,
        turn_ms: 8,
        ..WorldOptions::default()
    });
    world.run(20_000);
    // The first store led all nine regions in term 2, and may keep two.
    let moves: u64 =
        world.running().flat_map(Store::groups).filter_map(Group::leader_term).map(|term| term - 2).sum();
    if moves == 7 { Ok(()) } else { Err(format!("leaders moved {moves} times, not 7")) }
}

/// A new replica has all entries, and dies before it gets its vote. When it is back, its group has gone idle.
pub fn a_learner_wakes_an_idle_group() -> Outcome {
    let mut lab = Lab::with(WorldOptions { stores: 4, founders: 3, replicas: 3, ..WorldOptions::default() });
    let control = lab.leader(CONTROL);
    lab.call(
        control,
        CONTROL,
        Command::MoveReplica(MoveReplica { region: DATA, from_store: 3, to_store: 4 }),
    );
    let learner = |lab: &Lab, store| lab.group(store, DATA)?.raft().members().learners.first().copied();
    lab.until("the learner has the data", |lab| learner(lab, 4).is_some())?;
    let peer = learner(&lab, 4).unwrap_or_default();
    let has_all = |group: &Group| group.serves() && group.raft().is_caught_up(peer);
    // The first time, the group still takes steps while the learner is away. A member that lags would wake
    // it.
    for _ in 0..2 {
        lab.until("it has all", |lab| (1..=3).any(|store| lab.group(store, DATA).is_some_and(has_all)))?;
        lab.0.world.kill(4);
        lab.0.run(15_000);
        lab.0.world.start(4);
    }
    if learner(&lab, 1).is_none() {
        return Err("it got its vote too early".to_owned());
    }
    lab.until("it has its vote", |lab| learner(lab, 1).is_none())
}

/// A leader stood still while another one took over. Its peers are reachable again before it learns of the
/// new term.
pub fn a_deposed_leader_is_not_confirmed() -> Outcome {
    // A heartbeat may bring the new term first, depending on when the read arrives.
    [60, 90].into_iter().try_for_each(|ms| {
        let mut lab = Lab::new();
        let old = lab.leader(DATA);
        expect(&value(lab.read(old, 0))?, "0")?;
        lab.cut_off(old);
        lab.0.world.pause(old);
        lab.next_leader(DATA, old);
        lab.write("1");
        lab.0.world.resume(old);
        lab.0.run(ms);
        lab.0.world.heal();
        match lab.read(old, 0) {
            Some(Answer::Refusal(_)) => Ok(()),
            other => Err(format!("a deposed leader answered {other:?}")),
        }
    })
}

/// A leader reaches its learner and no voter. That is no quorum.
pub fn a_learner_confirms_no_leader() -> Outcome {
    let mut lab = Lab::with(WorldOptions { stores: 4, founders: 3, replicas: 3, ..WorldOptions::default() });
    let control = lab.leader(CONTROL);
    let from_store = 1 + lab.leader(DATA) % 3;
    lab.call(control, CONTROL, Command::MoveReplica(MoveReplica { region: DATA, from_store, to_store: 4 }));
    lab.until("the learner has the data", |lab| {
        lab.group(4, DATA).is_some_and(|group| group.raft().members().learners.contains(&group.peer()))
    })?;
    let leader = lab.leader(DATA);
    lab.cut_off(leader);
    match lab.read(leader, 0) {
        Some(Answer::Values(values)) => Err(format!("a leader without a quorum answered {values:?}")),
        _ => Ok(()),
    }
}
