//! Clients that cache under `CLIENT TRACKING`, and update a counter by `WATCH`, a read from their cache, and
//! `EXEC`.

use std::sync::Arc;

use nokv_client::Net;

use super::commands::COUNTERS;
use super::gateway::{Answer, Connection, Reply};
use super::lab::{Lab, Shared};
use super::workload::WorkloadState;

/// A client-side cache of one key.
struct Cache {
    key: String,
    value: Option<u64>,
    /// The connection that tracks, and the one that gets its invalidations.
    reader: Connection,
    listener: Connection,
}

impl Cache {
    /// Both connections must lead to one gateway.
    async fn open([mut reader, mut listener]: [Connection; 2], key: &str, options: &str) -> Answer<Self> {
        let id = listener.ask("CLIENT ID".to_owned()).await?.number();
        listener.ask("SUBSCRIBE __redis__:invalidate".to_owned()).await?;
        reader.ask(format!("CLIENT TRACKING ON REDIRECT {id} {options}")).await?;
        Ok(Self { key: key.to_owned(), value: None, reader, listener })
    }

    /// Applies all invalidations that the gateway has sent so far, and reads the key unless it is cached.
    async fn get(&mut self) -> Answer<u64> {
        let mut message = self.listener.ask("PING".to_owned()).await?;
        while message.parts()[0].word() != "pong" {
            self.value = None;
            message = self.listener.reply().await?;
        }
        if self.value.is_none() {
            self.value = Some(self.reader.ask(format!("GET {}", self.key)).await?.number());
        }
        Ok(self.value.unwrap_or_default())
    }

    /// Increments the key through `watcher`, or through the tracking connection. Returns whether `EXEC` has
    /// run, and the new value. The outer error means that `EXEC` was not sent.
    async fn increment(&mut self, mut watcher: Option<&mut Connection>) -> Answer<Answer<Option<u64>>> {
        watcher.as_deref_mut().unwrap_or(&mut self.reader).ask(format!("WATCH {}", self.key)).await?;
        let next = self.get().await? + 1;
        self.value = None;
        let answer = watcher.unwrap_or(&mut self.reader).multi(&[format!("SET {} {next}", self.key)]).await;
        Ok(answer.map(|reply| (reply != Reply::Nil).then_some(next)))
    }
}

impl WorkloadState {
    /// `other` leads to any gateway.
    pub async fn increment_cached(&self, other: &mut Connection) -> Answer<()> {
        let (counter, gateway) = (self.below(COUNTERS), self.context.net.random());
        let name = self.name("counter", counter);
        let mode = [String::new(), format!("BCAST PREFIX {name}")];
        let options = format!("{} {}", mode[self.below(2) as usize], ["", "NOLOOP"][self.below(2) as usize]);
        let connections = [self.connect_to(gateway)?, self.connect_to(gateway)?];
        let mut cache = Cache::open(connections, &name, &options).await?;
        // Gateways learn of each other's caches through the message bus.
        let is_apart = self.below(2) == 0;
        for _ in 0..=self.below(3) {
            cache.get().await?;
            if self.below(2) == 0 {
                let (_, note) = self.counter(counter);
                note(self.connect()?.ask(format!("INCR {name}")).await.map(|reply| reply.number()))?;
            }
            self.context.net.sleep(self.below(3) * self.below(30)).await;
            let (_, note) = self.counter(counter);
            if let Some(answer) = cache.increment(is_apart.then_some(other)).await?.transpose() {
                note(answer)?;
                self.context.count("Redis: increments from a cache", 1);
            }
        }
        Ok(())
    }
}

/// Lets a client with a cache take turns with another writer. Returns how many `EXEC` have failed.
fn take_turns(lab: &mut Lab, mut cache: Cache, writer: &Shared, watcher: Option<Shared>) -> u64 {
    let writer = writer.clone();
    lab.wait(async move {
        let (mut writer, mut failures) = (writer.lock().await, 0);
        for turn in 1..=5 {
            cache.get().await.expect("a value");
            assert_eq!(writer.ask("INCR n".to_owned()).await.expect("a count").number(), 2 * turn - 1);
            let mut watcher = if let Some(watcher) = &watcher { Some(watcher.lock().await) } else { None };
            while cache
                .increment(watcher.as_deref_mut())
                .await
                .and_then(|answer| answer)
                .expect("replies")
                .is_none()
            {
                failures += 1;
            }
        }
        failures
    })
}

fn open_cache(lab: &mut Lab, options: &'static str) -> Cache {
    let connections = [(); 2].map(|()| Arc::into_inner(lab.connect()).expect("one owner").into_inner());
    lab.wait(async move { Cache::open(connections, "n", options).await }).expect("tracking")
}

#[test]
fn watch_delivers_pending_invalidations_wherever_the_writer_and_the_cache_are() {
    for options in
        ["", "NOLOOP", "BCAST", "BCAST PREFIX n NOLOOP"].into_iter().take(nokv_testkit::sampled(1, 4))
    {
        for (is_writer_apart, is_watcher_apart) in
            [(false, false), (true, false), (false, true), (true, true)]
        {
            let mut lab = Lab::new();
            let (far_writer, far_watcher) = (lab.gateway().1, lab.connect());
            let near_writer = lab.gateway().1;
            let cache = open_cache(&mut lab, options);
            let writer = if is_writer_apart { far_writer } else { near_writer };
            let failures = take_turns(&mut lab, cache, &writer, is_watcher_apart.then_some(far_watcher));
            assert_eq!((lab.number(&writer, "GET n"), failures), (10, 0), "{options}");
        }
    }
}

#[test]
fn exec_fails_while_a_gateway_with_caches_does_not_answer() {
    let mut lab = Lab::new();
    let (_, watcher) = lab.gateway();
    let (stalled, _) = lab.gateway();
    let _cache = open_cache(&mut lab, "BCAST");
    lab.ask(&watcher, "SET n 1").expect("a write");
    stalled.set_bus_lag(60_000);
    lab.clients.run(1_100);
    let exec = |lab: &mut Lab| lab.pipeline(&watcher, &["WATCH n", "MULTI", "SET n 2", "EXEC"]).0.remove(3);
    assert_eq!(exec(&mut lab), Ok(Reply::Nil));
    lab.clients.run(8_000);
    assert_ne!(exec(&mut lab).expect("a reply"), Reply::Nil);
}

#[test]
fn watch_delivers_invalidations_while_the_change_feed_is_down() {
    let mut lab = Lab::new();
    let (_, writer) = lab.gateway();
    let (blind, plain) = lab.gateway();
    let mut cache = open_cache(&mut lab, "BCAST");
    // The cache is filled through a connection that does not track.
    let _tracker =
        std::mem::replace(&mut cache.reader, Arc::into_inner(plain).expect("one owner").into_inner());
    blind.set_feed_lag(60_000);
    lab.clients.run(5_000);
    assert_eq!((take_turns(&mut lab, cache, &writer, None), lab.number(&writer, "GET n")), (0, 10));
}

#[test]
fn watch_delivers_a_swap_to_the_caches_of_another_gateway() {
    let mut lab = Lab::new();
    let (_, watcher) = lab.gateway();
    lab.pipeline(&watcher, &["SET n 1", "SELECT 1", "SET n 20", "SELECT 0"]);
    let (slow, _) = lab.gateway();
    lab.clients.run(9_000);
    let mut cache = open_cache(&mut lab, "");
    let written = lab.wait(async move {
        let mut watcher = watcher.lock().await;
        assert_eq!(cache.get().await, Ok(1));
        slow.set_time_lag(300);
        watcher.ask("SWAPDB 0 1".to_owned()).await.expect("a swap");
        cache.increment(Some(&mut watcher)).await
    });
    assert_eq!(written, Ok(Ok(Some(21))));
}

#[test]
fn exec_fails_for_seven_seconds_after_a_change_that_a_frozen_gateway_misses() {
    let mut lab = Lab::new();
    let ((_, watcher), (frozen, _)) = (lab.gateway(), lab.gateway());
    let _cache = open_cache(&mut lab, "BCAST");
    frozen.pause(60_000);
    lab.clients.run(1_500);
    lab.ask(&watcher, "SET n 1").expect("a write");
    let changed_ms = lab.clients.world.time();
    while lab.pipeline(&watcher, &["WATCH n", "MULTI", "SET n 2", "EXEC"]).0[3] == Ok(Reply::Nil) {
        lab.clients.run(200);
    }
    assert!((7_000..8_000).contains(&(lab.clients.world.time() - changed_ms)));
}
