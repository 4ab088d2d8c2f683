//! Checks the change feed against the writes that were acknowledged.

use std::time::Duration;

use nokv_client::{Change, ClusterError, Feed, Mutation, MutationKind, Position, Span, Wire, delete, put};

use super::{SHORT_LIFETIME_MS, World, key, mutations};
use crate::fixture::until;

impl World {
    pub(super) fn feed(&self, span: &Span, from: Position) -> Feed<Wire> {
        self.client.wait(self.client.cluster().changes_since(span, from)).unwrap()
    }

    /// The rest of the feed's round, or one more round.
    pub(super) fn drain(&self, feed: &mut Feed<Wire>) -> Vec<Change> {
        let mut changes = self.client.wait(feed.next()).unwrap();
        while !feed.is_caught_up() {
            changes.extend(self.client.wait(feed.next()).unwrap());
        }
        changes
    }

    /// Writes, and gives what a feed has to say of it.
    fn change(&self, mutations: Vec<Mutation>) -> Vec<Change> {
        let commit = self.write(mutations.clone());
        let change = |m: Mutation| {
            let deleted = m.kind() == MutationKind::Delete;
            Change {
                collection: false,
                key: m.key,
                commit,
                deleted,
                value: m.value,
                meta: m.meta,
                expires_at: m.expires_at,
            }
        };
        mutations.into_iter().map(change).collect()
    }

    fn reshape(&self) {
        let (client, cluster) = (&self.client, self.client.cluster());
        client.wait(cluster.split_at(key(110))).unwrap();
        self.nodes.iter().for_each(|node| node.db().flush().unwrap());
        client.wait(cluster.move_leader(2, 3)).unwrap();
        client.wait(cluster.merge(3)).unwrap();
    }
}

#[track_caller]
fn assert_same(found: &[Change], model: &[Change]) {
    let place = |change: &Change| (change.commit, change.key.clone());
    let differing = found.iter().zip(model).find(|(a, b)| a != b).map(|(a, b)| (place(a), place(b)));
    assert_eq!((differing, found.len()), (None, model.len()));
}

#[test]
fn every_commit_comes_once_and_in_order_while_regions_change() {
    let world = &World::for_copies(3);
    world.write(mutations(4));
    let (all, begin) = (Span::default(), Position::after(world.now()));
    let (mut feed, mut found) = (world.feed(&all, begin.clone()), Vec::new());
    // Larger than a first page: a transaction, and a single value.
    let mut model = world.change((0..400).map(|n| put(key(n), vec![n as u8; 900])).collect());
    model.extend(world.change(vec![put(key(7), vec![7; 200_000])]));
    std::thread::scope(|threads| {
        let operator = std::sync::Arc::new(threads.spawn(|| world.reshape()));
        let writers = [0, 1, 2].map(|first| {
            let operator = operator.clone();
            let seeds = (first..).step_by(3).take_while(move |seed| *seed < 60 || !operator.is_finished());
            // Paced, because the operator takes some seconds.
            let seeds = seeds.inspect(|seed| std::thread::sleep(Duration::from_millis(seed % 100)));
            threads.spawn(|| seeds.flat_map(|seed| world.change(mutations(seed))).collect::<Vec<_>>())
        });
        for turn in (1..).take_while(|_| writers.iter().any(|writer| !writer.is_finished())) {
            found.extend(world.client.wait(feed.next()).unwrap());
            std::thread::sleep(Duration::from_millis(turn % 50));
            if turn % 16 == 2 {
                feed = world.feed(&all, feed.position().to_string().parse().unwrap());
            }
        }
        model.extend(writers.into_iter().flat_map(|writer| writer.join().unwrap()));
    });
    found.extend([world.drain(&mut feed), world.drain(&mut feed)].concat());
    model.sort_by_key(Position::behind);
    assert_same(&found, &model);
    for done in [150, model.len() / 2, model.len() - 1] {
        assert_same(&world.drain(&mut world.feed(&all, Position::behind(&model[done]))), &model[done + 1..]);
    }
    let span = Span { start: key(5), end: key(205), ..all };
    model.retain(|change| (key(5)..key(205)).contains(&change.key));
    assert_same(&world.drain(&mut world.feed(&span, begin)), &model);
}

#[test]
fn a_feed_goes_on_after_a_flush_and_after_a_restart() {
    let mut world = World::for_copies(1);
    let begin = Position::after(world.now());
    let mut feed = world.feed(&Span::default(), begin.clone());
    let model = world.change((100..2000).map(|n| put(key(n), vec![n as u8; 200])).collect());
    world.nodes[0].db().flush().unwrap();
    let span = Span { start: key(100), ..Span::default() };
    let mut narrow = world.feed(&span, begin);
    assert_same(&world.drain(&mut narrow), &model);

    let last = world.change(vec![put(key(1999), "new")]);
    assert_same(&world.drain(&mut narrow), &last);
    assert_same(&[world.drain(&mut feed), world.drain(&mut feed)].concat(), &[model, last].concat());

    world.restart_first();
    let model = world.change(mutations(4));
    assert_same(&world.drain(&mut feed), &model);
}

#[test]
fn a_feed_page_slower_than_the_attempt_timeout_is_still_delivered() {
    let world = World::for_copies(1);
    let begin = Position::after(world.now());
    // Above 100,000 keys the store also cuts the range into parts.
    let keys: u64 = std::env::var("NOKV_FEED_KEYS").map_or(8000, |keys| keys.parse().unwrap());
    let batches = keys / 2000;
    let batch =
        |first: u64| world.change((0..2000).map(|n| put(key(1000 + first + n * batches), "v")).collect());
    let mut model: Vec<Change> = (0..batches).flat_map(batch).collect();
    model.sort_by_cached_key(Position::behind);
    let options = nokv_client::ClusterOptions { try_ms: 20, deadline_ms: 120_000, ..Default::default() };
    let hasty = nokv_client::Client::new(&[world.address()], options).unwrap();
    let mut feed = hasty.wait(hasty.cluster().changes_since(&Span::default(), begin)).unwrap();
    assert_same(&world.drain(&mut feed), &model);
}

#[test]
fn an_open_feed_holds_its_position_and_a_lost_one_is_an_error() {
    let world = World::for_copies(1);
    let early = world.write(vec![put(key(1), "early")]);
    let outlive = |commit: u64| {
        until("the GC lifetime passes", || {
            (nokv_client::unix_ms(world.now() - commit) > SHORT_LIFETIME_MS).then_some(())
        });
    };
    // A pin is rounded down by a part of the lifetime. The feed's pin must not cover this delete.
    outlive(world.write(vec![delete(key(1))]));
    let mut feed = world.feed(&Span::default(), Position::after(world.now()));
    assert_eq!(world.drain(&mut feed), []);
    let model = [world.change(vec![put(key(2), "held")]), world.change(vec![delete(key(2))])].concat();
    outlive(model[1].commit);
    world.collect_garbage(&key(1));
    assert_same(&world.drain(&mut feed), &model);
    let mut late = world.feed(&Span::default(), Position::after(early));
    assert_eq!(world.client.wait(late.next()), Err(ClusterError::HistoryGone(early)));
    world.refuses(&["changes", "--since", &early.to_string()], "start again from a new copy");
}

#[test]
fn changes_resumes_from_the_position_of_any_output_line() {
    let world = World::for_copies(1);
    let since =
        |line: &serde_json::Value| world.json(&["changes", "--since", line["position"].as_str().unwrap()]);
    let begin = world.json(&["changes"]).remove(0);
    let commit = world.write(vec![put(key(1), &b"\xff"[..]), delete(key(200)), put("\x05other", "family")]);
    let lines = since(&begin);
    assert_eq!(lines.iter().map(|line| &line["op"]).collect::<Vec<_>>(), ["put", "delete", "resolved"]);
    assert!(lines[0]["key"] == "key-0001" && lines[0]["value_hex"] == "ff", "{lines:?}");
    assert_eq!(lines[1]["commit"], commit.to_string());
    assert_eq!(since(&lines[0])[0], lines[1]);
    assert_eq!(since(&lines[2]).len(), 1);
    world.refuses(&["changes", "--since", "12.f"], "neither a timestamp nor a position");
    world.refuses(&["changes", "--since", &u64::MAX.to_string()], "ahead of this cluster's time");
}
