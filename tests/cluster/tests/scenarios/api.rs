//! Receipts, waiting feeds and shared watches.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{join, select};
use nokv_client::internal::KvService;
use nokv_client::{Cluster, Net, Position, Span};
use nokv_proto::api::{CommitRequest, Put, Range, WatchRequest};
use nokv_proto::receipt::KEPT_MS;
use nokv_sim::internal::Anybody;

use super::tap::{Tap, count, has_ended, key, same};
use super::*;

fn put_once() -> CommitRequest {
    let put = Put { key: "k".into(), value: "once".into(), ..Put::default() };
    CommitRequest { id: "0123456789abcdef".to_owned(), puts: vec![put], ..CommitRequest::default() }
}

/// Commits through a node that has not seen the request before, and returns the version.
async fn commit(cluster: Cluster<Tap>) -> u64 {
    let response = KvService::new(cluster).commit(&put_once(), Arc::new(Anybody), 10_000).await;
    response.expect("a response").version
}

fn all_keys() -> Span {
    Span { start: key(""), end: vec![2].into(), ..Span::default() }
}

pub fn a_receipt_outlives_a_short_gc_lifetime_and_then_goes() -> Outcome {
    let mut lab = Lab::with(WorldOptions { history_ms: 4000, ..WorldOptions::default() });
    let first = lab.done(commit(lab.tapped()));
    lab.0.run(KEPT_MS - 1000);
    same("the version of a repeat", lab.done(commit(lab.tapped())), first)?;

    lab.0.run(60_000);
    same("a commit after the receipt has gone is new", lab.done(commit(lab.tapped())) > first, true)
}

/// The leader first asks for a fresh timestamp, which the client sends in a write of its own.
pub fn the_first_commit_at_a_new_leader_is_not_taken_for_a_repeat() -> Outcome {
    let mut lab = Lab::new();
    let old = lab.leader(DATA);
    lab.0.world.kill(old);
    lab.next_leader(DATA, old);
    let version = lab.done(commit(lab.tapped()));
    let stored = lab.must(&lab.tapped(), async |cluster| cluster.get(KEY).await)?;
    same("the key's version", stored.map(|value| value.version), Some(version))
}

pub fn two_attempts_in_one_raft_entry_commit_once() -> Outcome {
    let mut lab = Lab::new();
    let cluster = lab.tapped();
    lab.must(&cluster, async |cluster| cluster.write(vec![put(KEY, "1")]).await)?;
    cluster.net().hold(|command| matches!(command, Command::Write(_)));
    let both = lab.start(join(commit(cluster.clone()), commit(cluster.clone())));
    lab.until("both are held", |_| cluster.net().held() == 2)?;
    cluster.net().release();

    let (first, second) = lab.join(&both)?;
    same("the versions", first, second)
}

/// The store drops its index of recent writes during the pause, and starts a new one that lacks the write.
pub fn a_feed_that_pauses_misses_nothing() -> Outcome {
    let mut lab = Lab::new();
    let changes = lab.must(&lab.tapped(), async |cluster| {
        let mut feed =
            cluster.changes_since(&all_keys(), Position::after(cluster.timestamps(1).await?)).await?;
        feed.next().await?;
        cluster.net().sleep(15_000).await;
        cluster.write(vec![put(KEY, "1")]).await?;
        feed.next().await
    })?;
    same("the changes", changes.len(), 1)
}

pub fn a_waiting_feed_gets_a_change_at_once_and_costs_little_while_idle() -> Outcome {
    let mut lab = Lab::new();
    let cluster = lab.tapped();
    let reader = cluster.clone();
    let arrival = lab.start(async move {
        let span = Span { start: KEY, ..all_keys() };
        let mut feed = reader.changes_since(&span, Position::after(reader.timestamps(1).await?)).await?;
        while feed.next().await?.is_empty() {
            feed.wait(60_000).await;
        }
        nokv_client::Result::Ok(reader.net().now_ms())
    });

    // Writes outside its range do not make it read.
    lab.0.run(1000);
    cluster.net().take_sent();
    for _ in 0..10 {
        lab.must(&lab.tapped(), async |cluster| cluster.write(vec![put(key("a"), "1")]).await)?;
        lab.0.run(1000);
    }
    let sent = cluster.net().take_sent();
    same("the reads", count(&sent, |command| matches!(command, Command::Changes(_) | Command::Time(_))), 0)?;
    same("few waits", count(&sent, |command| matches!(command, Command::AwaitChange(_))) <= 10, true)?;
    same("it has ended", has_ended(&arrival), false)?;

    lab.write("1");
    let written_ms = lab.0.world.time();
    let arrived_ms = lab.join(&arrival)?.map_err(|error| error.to_string())?;
    same("it came within a few round trips", arrived_ms <= written_ms + 20, true)
}

pub fn idle_watchers_cost_no_more_requests_than_one() -> Outcome {
    let requests_of = |watchers: usize| {
        let mut lab = Lab::new();
        let cluster = lab.tapped();
        let service = Arc::new(KvService::new(cluster.clone()));
        for number in 0..watchers {
            let service = service.clone();
            let range = Some(Range { prefix: format!("w{number}/").into(), ..Range::default() });
            lab.0.spawn(async move {
                let request = WatchRequest { range, after: None };
                let mut watching = service.watch(&request, Arc::new(Anybody)).await.expect("a watch");
                while watching.next().await.is_ok() {}
            });
        }
        lab.0.run(5000);
        cluster.net().take_sent();
        lab.0.run(30_000);
        cluster.net().take_sent().len()
    };
    let (one, many) = (requests_of(1), requests_of(200));
    same(&format!("{many} requests are about {one}"), many <= one + one / 10, true)
}

/// A program that selects on a wait and a short timer drops the wait again and again.
pub fn a_wait_that_is_dropped_still_ends_in_time() -> Outcome {
    let mut lab = Lab::new();
    let ticks = lab.must(&lab.tapped(), async |cluster| {
        let mut feed =
            cluster.changes_since(&all_keys(), Position::after(cluster.timestamps(1).await?)).await?;
        feed.next().await?;
        for tick in 0..50 {
            if let futures_util::future::Either::Left(_) =
                select(pin!(feed.wait(950)), pin!(cluster.net().sleep(100))).await
            {
                return Ok(Some(tick));
            }
        }
        Ok(None)
    })?;
    same("the ticks before its end", ticks, Some(9))
}

pub fn a_watcher_gets_its_changes_while_the_range_of_another_does_not_answer() -> Outcome {
    let mut lab = Lab::with(super::tap::left_and_right());
    let cluster = lab.tapped();
    let service = Arc::new(KvService::new(cluster.clone()));
    let first_event = |prefix: &'static str| {
        let service = service.clone();
        lab.start(async move {
            let range = Some(Range { prefix: prefix.into(), ..Range::default() });
            let mut watching = service.watch(&WatchRequest { range, after: None }, Arc::new(Anybody)).await?;
            while watching.next().await?.events.is_empty() {}
            Ok::<_, nokv_proto::tonic::Status>(())
        })
    };
    let (left, right) = (first_event("a"), first_event("k"));
    lab.0.run(2000);

    cluster.net().hold(|command| matches!(command, Command::Changes(changes) if changes.end > key("k")));
    lab.write("1");
    lab.0.run(100);
    lab.must(&lab.tapped(), async |cluster| cluster.write(vec![put(key("a"), "1")]).await)?;
    lab.0.run(5000);
    same("the watchers that have ended", [has_ended(&left), has_ended(&right)], [true, false])?;

    cluster.net().release();
    lab.join(&left)?.and(lab.join(&right)?).map_err(|status| status.to_string())
}
