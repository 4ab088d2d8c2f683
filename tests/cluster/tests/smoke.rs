//! A minimal end-to-end test: three stores replicate a write and keep it across restarts.
#![allow(missing_docs)]

use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Mutation, Request, Time, Write};
use nokv_sim::{World, WorldOptions};

/// Asks every store until one carries the command out.
fn ask(world: &mut World, region: u64, command: &Command) -> Answer {
    let (mut token, mut stale) = (0, 0);
    for turn in 0..2000 {
        let request = Request {
            cluster: 77,
            region,
            region_version: 1,
            time_token: token,
            command: Some(command.clone()),
            ..Request::default()
        };
        let call = world.call(turn % 3 + 1, request);
        match world.wait(call, 200) {
            Some(Answer::Refusal(refusal)) => {
                if let Some(Why::StaleTime(new)) = refusal.why {
                    token = new;
                    stale += 1;
                    assert!(stale < 10, "{refusal:?}");
                }
                world.run(5);
            }
            Some(answer) => return answer,
            None => {}
        }
    }
    let history: Vec<&str> = world.history().collect();
    panic!("no store answers {command:?}: {history:#?}");
}

fn time(world: &mut World) -> u64 {
    match ask(world, 1, &Command::Time(Time { count: 2, above: 0 })) {
        Answer::TimeRange(range) => range.first,
        other => panic!("{other:?}"),
    }
}

fn set(world: &mut World, key: &'static str, value: &'static str) -> u64 {
    let start = time(world);
    let mutations = vec![Mutation { key: key.into(), value: value.into(), ..Mutation::default() }];
    match ask(world, 2, &Command::Write(Write { start, mutations, blind: true })) {
        Answer::Written(written) => written.commit,
        other => panic!("{other:?}"),
    }
}

fn get(world: &mut World, key: &'static str) -> Vec<u8> {
    match ask(world, 2, &Command::Get(Get { keys: vec![key.into()], ..Get::default() })) {
        Answer::Values(values) => values.values[0].value.to_vec(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_reaches_three_stores_and_survives_the_loss_of_each() {
    let mut world = World::new(WorldOptions::default());
    set(&mut world, "\x01a", "1");
    assert!(world.time() < 2000, "the first write took {} ms", world.time());
    assert_eq!(get(&mut world, "\x01a"), b"1");
    for id in 1..=3 {
        world.kill(id);
        assert_eq!(get(&mut world, "\x01a"), b"1");
        set(&mut world, "\x01b", "2");
        world.start(id);
        world.run(3000);
    }
    (1..=3).for_each(|id| world.power_cut(id));
    (1..=3).for_each(|id| world.start(id));
    assert_eq!(get(&mut world, "\x01a"), b"1");
    assert_eq!(get(&mut world, "\x01b"), b"2");
}
