//! Producers, and consumers that block without a timeout.
//!
//! 1. An element is delivered at most once, and in the order of its queue.
//! 2. An acknowledged element is lost only to a `BLPOP` with an unknown outcome. `BLMOVE` loses none.
//! 3. No consumer stays blocked on a queue that has elements.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;

use futures_util::future::{join, join_all, select};
use nokv_client::Net;

use super::gateway::{Answer, Connection, Failed, Reply};
use super::workload::WorkloadState;
use super::{Verdict, ensure};

/// The numbers of the queues, and of the list that `BLMOVE` fills. They have different prefixes.
const QUEUES: [u64; 2] = [0, 4];
const MOVED: u64 = 1;
const CONSUMERS: usize = 4;
/// The element that ends a consumer.
const STOP: u64 = 0;
/// How long the queues may have elements after the last fault and the last push.
const DRAIN_MS: u64 = 15_000;

#[derive(Debug)]
struct Push {
    queue: u64,
    during: Range<u64>,
    answer: Answer<()>,
}

#[derive(Debug)]
struct Pop {
    element: u64,
    during: Range<u64>,
    is_move: bool,
}

#[derive(Default)]
pub struct Queues {
    pushes: BTreeMap<u64, Push>,
    pops: Vec<Pop>,
    unknown_pops: usize,
    /// The list that `BLMOVE` has filled, at the end.
    moved: Vec<u64>,
}

impl Queues {
    pub fn check(&self) -> Verdict {
        let mut delivered = BTreeSet::new();
        let popped = self.pops.iter().filter(|pop| !pop.is_move).map(|pop| &pop.element);
        for element in popped.chain(&self.moved) {
            let push = self.pushes.get(element);
            let was_pushed = push.is_some_and(|push| push.answer != Err(Failed::Refused));
            ensure(was_pushed, "a queue invents an element", (element, push))?;
            ensure(delivered.insert(element), "an element is delivered twice", element)?;
        }
        let mut moved = BTreeSet::from_iter(&self.moved);
        for pop in self.pops.iter().filter(|pop| pop.is_move) {
            ensure(moved.remove(&pop.element), "BLMOVE replies with an element that it did not move", pop)?;
        }
        let lost =
            self.pushes.iter().filter(|(element, push)| push.answer.is_ok() && !delivered.contains(element));
        let lost: Vec<_> = lost.collect();
        ensure(lost.len() <= self.unknown_pops, "a queue loses elements", (self.unknown_pops, &lost))?;
        for (early, late) in
            self.pops.iter().flat_map(|early| self.pops.iter().map(move |late| (early, late)))
        {
            let (second, first) = (&self.pushes[&early.element], &self.pushes[&late.element]);
            let overtakes = early.during.end < late.during.start
                && first.queue == second.queue
                && first.answer.is_ok()
                && first.during.end < second.during.start;
            ensure(!overtakes, "a queue delivers out of order", (first, second, early, late))?;
        }
        Ok(())
    }
}

impl WorkloadState {
    pub async fn produce(&self, redis: &mut Connection) -> Answer<()> {
        let elements = self.some(|| (QUEUES[self.below(2) as usize], self.context.tick()));
        let pushes =
            elements.iter().map(|(queue, element)| format!("RPUSH {} {element}", self.name("queue", *queue)));
        let unit = self.unit(redis, pushes.collect()).await?;
        let begun = self.context.tick();
        let answer = self.send(redis, &[unit]).await.remove(0).map(drop);
        for (queue, element) in elements {
            let push = Push { queue, during: begun..self.context.tick(), answer };
            self.history.lock().queues.pushes.insert(element, push);
        }
        answer
    }

    /// Runs `producers`, with consumers if the run has queues.
    pub async fn with_consumers(&self, has_queues: bool, producers: impl Future) {
        if !has_queues {
            return drop(producers.await);
        }
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let consumers = async {
            join_all((0..CONSUMERS).map(|number| self.consume(number))).await;
            drop(stop);
        };
        let producers = async {
            producers.await;
            self.report(self.drain().await);
            select(pin!(self.push_stops()), stopped).await;
        };
        join(consumers, producers).await;
        let read = async || self.connect()?.ask(format!("LRANGE {} 0 -1", self.name("queue", MOVED))).await;
        loop {
            if let Ok(moved) = read().await {
                let moved = moved.parts().iter().map(Reply::number).filter(|element| *element != STOP);
                self.history.lock().queues.moved = moved.collect();
                return;
            }
            self.rest(500).await;
        }
    }

    async fn consume(&self, number: usize) {
        let [own, other] = [number, number + 1].map(|at| self.name("queue", QUEUES[at % 2]));
        loop {
            self.rest(50).await;
            let (command, is_move) = match self.below(3) {
                0 => (format!("BLPOP {own} 0"), false),
                1 => (format!("BLPOP {own} {other} 0"), false),
                _ => (format!("BLMOVE {own} {} LEFT RIGHT 0", self.name("queue", MOVED)), true),
            };
            let Ok(mut redis) = self.connect() else { continue };
            let begun = self.context.tick();
            let answer = redis.ask(command).await;
            let queues = &mut self.history.lock().queues;
            match answer.map(|reply| if is_move { reply.number() } else { reply.parts()[1].number() }) {
                Ok(STOP) => return,
                Ok(element) => {
                    self.context.count("Redis: elements delivered to blocking commands", 1);
                    queues.pops.push(Pop { element, during: begun..self.context.tick(), is_move });
                }
                Err(failed) => queues.unknown_pops += usize::from(failed == Failed::Unknown && !is_move),
            }
        }
    }

    /// Waits until the queues are empty. It only reads, so it wakes nobody.
    async fn drain(&self) -> Verdict {
        let exists = format!("EXISTS {}", QUEUES.map(|queue| self.name("queue", queue)).join(" "));
        let (net, mut left) = (&self.context.net, Err(Failed::Refused));
        let end_ms = net.now_ms() + DRAIN_MS;
        while left != Ok(0) && net.now_ms() < end_ms {
            net.sleep(300).await;
            left = async { Ok(self.connect()?.ask(exists.clone()).await?.number()) }.await;
        }
        ensure(left == Ok(0), "consumers stay blocked on a queue with elements", left)
    }

    async fn push_stops(&self) {
        for queue in QUEUES.into_iter().cycle() {
            let push = format!("RPUSH {} {STOP}", self.name("queue", queue));
            let pushed = async { self.connect()?.ask(push).await }.await;
            self.rest(if pushed.is_ok() { 100 } else { 500 }).await;
        }
    }
}
