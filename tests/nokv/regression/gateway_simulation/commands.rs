//! The operations of a Redis client. Each takes a new connection to any gateway.

use nokv_client::{Net, unix_ms};
use nokv_sim::history::{Op, OpKind};

use super::ensure;
use super::gateway::{Answer, Connection, Failed, Reply};
use super::workload::{GROUPS, WorkloadState};

/// All clients stay with one kind for so many operations, so that they meet on its keys.
const PHASE: usize = 12;
pub const COUNTERS: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Strings,
    Lists,
    Increments,
    Watches,
    Transfers,
    Expiries,
    Msets,
    Pipelines,
    ListScans,
    Counts,
    Queues,
    Swaps,
    Crowds,
    Flushes,
    Caches,
    AnyCommand,
    Leases,
}

pub const KINDS: [Kind; 17] = {
    use Kind::*;
    [
        Strings, Lists, Increments, Watches, Transfers, Expiries, Msets, Pipelines, ListScans, Counts,
        Queues, Swaps, Crowds, Flushes, Caches, AnyCommand, Leases,
    ]
};

impl WorkloadState {
    /// One client, until fault injection has ended.
    pub async fn use_redis(&self, kinds: &[Kind], pause_ms: u64) {
        while self.rest(pause_ms).await {
            let kind = kinds[self.history.lock().answered / PHASE % kinds.len()];
            let Ok(mut redis) = self.connect() else { continue };
            let answer = match kind {
                Kind::Strings => self.use_strings(&mut redis, self.some(|| self.string_step())).await,
                Kind::Lists if self.below(4) == 0 => self.append_watched(&mut redis).await,
                Kind::Lists => self.use_lists(&mut redis, 1).await,
                Kind::Pipelines => self.use_lists(&mut redis, 2 + self.below(6)).await,
                Kind::ListScans if self.below(2) == 0 => self.scan_lists(&mut redis).await,
                Kind::ListScans => self.use_lists(&mut redis, 1).await,
                Kind::Crowds if self.below(3) == 0 => self.append_unrelated().await,
                Kind::Crowds => self.crowd_lists().await,
                Kind::Msets => self.use_copies(&mut redis, self.below(2) == 0).await,
                Kind::Counts => self.count_and_create(&mut redis).await,
                Kind::Queues => self.produce(&mut redis).await,
                Kind::Swaps => self.use_swapped(&mut redis).await,
                Kind::Increments => self.increment(&mut redis).await,
                Kind::Watches => self.increment_watched(&mut redis).await,
                Kind::Transfers if self.below(2) == 0 => self.transfer(&mut redis).await,
                Kind::Transfers => self.add_up(&mut redis).await,
                Kind::Expiries => self.expire(&mut redis).await,
                Kind::Flushes => self.use_flushed(&mut redis).await,
                Kind::Caches => self.increment_cached(&mut redis).await,
                Kind::Leases => self.testify_beside_expiry(&mut redis).await,
                Kind::AnyCommand => self.use_any_command(&mut redis).await,
            };
            if let Err(failed) = answer {
                self.context.count(&format!("Redis operations that failed: {failed:?}"), 1);
                self.rest(300).await;
            } else {
                self.context.count(&format!("Redis operations: {kind:?}"), 1);
                self.context.count_operation();
                self.history.lock().answered += 1;
            }
        }
    }

    /// Reads everything once more, when nobody writes.
    pub async fn read_redis(&self) -> Answer<()> {
        let redis = &mut self.connect()?;
        self.use_strings(redis, (0..GROUPS).map(|key| (key, OpKind::Found(0))).collect()).await?;
        self.use_copies(redis, false).await?;
        self.read_lists(redis).await?;
        self.read_count().await?;
        for key in 0..COUNTERS {
            let last = redis.ask(format!("GET {}", self.name("counter", key))).await?.number();
            self.history.lock().counters.entry(key).or_default().last = last;
        }
        self.add_up(redis).await?;
        redis.ask(format!("SELECT {}", super::flushed::DATABASE)).await?;
        self.read_flushed(redis).await
    }

    /// One, or enough for a pipeline.
    pub fn some<T>(&self, make: impl Fn() -> T) -> Vec<T> {
        (0..=self.below(8).saturating_sub(3)).map(|_| make()).collect()
    }

    fn string_step(&self) -> (u64, OpKind) {
        let did = match self.below(10) {
            0 => OpKind::Set(0),
            1..5 => OpKind::Set(self.context.tick()),
            _ => OpKind::Found(0),
        };
        (self.below(GROUPS), did)
    }

    async fn use_strings(&self, redis: &mut Connection, steps: Vec<(u64, OpKind)>) -> Answer<()> {
        let command = |(key, did): &(u64, OpKind)| match (self.name("string", *key), did) {
            (name, OpKind::Set(0)) => format!("DEL {name}"),
            (name, OpKind::Set(value)) => format!("SET {name} {value}"),
            (name, OpKind::Found(_)) => format!("GET {name}"),
        };
        let (begun, commands) = (self.context.tick(), Vec::from_iter(steps.iter().map(command)));
        let answers = redis.pipeline(&commands).await;
        for ((key, did), answer) in steps.into_iter().zip(&answers) {
            let did = match (did, answer) {
                (OpKind::Found(_), Ok(reply)) => OpKind::Found(reply.number()),
                (OpKind::Set(_), Ok(_) | Err(Failed::Unknown)) => did,
                _ => continue,
            };
            let ended = answer.is_ok().then(|| self.context.tick());
            self.history.lock().strings.entry(key).or_default().push(Op { did, begun, ended });
        }
        all(answers)
    }

    /// One register with a copy under each prefix: `MSET` writes all of them, and `MGET` reads some.
    async fn use_copies(&self, redis: &mut Connection, writes: bool) -> Answer<()> {
        let (begun, name) = (self.context.tick(), |key| self.name("copy", key));
        let (did, answer) = if writes {
            let pairs = Vec::from_iter((0..GROUPS).map(|key| format!("{} {begun}", name(key))));
            (OpKind::Set(begun), redis.ask(format!("MSET {}", pairs.join(" "))).await)
        } else {
            let found =
                redis.ask(format!("MGET {}", self.some(|| name(self.below(GROUPS))).join(" "))).await?;
            let first = &found.parts()[0];
            self.report(ensure(
                found.parts().iter().all(|copy| copy == first),
                "MGET sees half of an MSET",
                &found,
            ));
            (OpKind::Found(first.number()), Ok(found))
        };
        if answer != Err(Failed::Refused) {
            let ended = answer.is_ok().then(|| self.context.tick());
            self.history.lock().strings.entry(GROUPS).or_default().push(Op { did, begun, ended });
        }
        answer.map(drop)
    }

    /// The name of a counter, and what notes an increment of it that begins now.
    pub fn counter(&self, key: u64) -> (String, impl Fn(Answer<u64>) -> Answer<()>) {
        let highest = self.history.lock().counters.entry(key).or_default().highest();
        (self.name("counter", key), move |answer| {
            self.report(self.history.lock().counters.entry(key).or_default().note(highest, answer));
            answer.map(drop)
        })
    }

    async fn increment(&self, redis: &mut Connection) -> Answer<()> {
        let (name, note) = self.counter(self.below(COUNTERS));
        let answers = redis.pipeline(&self.some(|| format!("INCR {name}"))).await;
        all(answers.into_iter().map(|answer| note(answer.map(|reply| reply.number()))).collect())
    }

    async fn increment_watched(&self, redis: &mut Connection) -> Answer<()> {
        let (name, note) = self.counter(self.below(COUNTERS));
        redis.ask(format!("WATCH {name}")).await?;
        let next = redis.ask(format!("GET {name}")).await?.number() + 1;
        let answer = redis.multi(&[format!("SET {name} {next}")]).await;
        if answer == Ok(Reply::Nil) {
            self.context.count("Redis: transactions that WATCH stopped", 1);
            return Ok(());
        }
        note(answer.map(|_| next))
    }

    async fn transfer(&self, redis: &mut Connection) -> Answer<()> {
        let sum = 1 + self.below(100);
        let commands = ["DECRBY", "INCRBY"]
            .map(|verb| format!("{verb} {} {sum}", self.name("account", self.below(GROUPS))));
        self.atomically(redis, commands.into()).await.map(drop)
    }

    async fn add_up(&self, redis: &mut Connection) -> Answer<()> {
        let names = Vec::from_iter((0..GROUPS).map(|key| self.name("account", key)));
        let found = redis.ask(format!("MGET {}", names.join(" "))).await?;
        let sum = found.parts().iter().map(Reply::number).fold(0, u64::wrapping_add);
        self.report(ensure(sum == 0, "Redis accounts do not add up", found));
        Ok(())
    }

    async fn cluster_ms(&self) -> Answer<u64> {
        self.cluster.timestamps(1).await.map(unix_ms).map_err(|_| Failed::Refused)
    }

    /// A new key is there until its time by the cluster's clock, and no longer.
    async fn expire(&self, redis: &mut Connection) -> Answer<()> {
        let (name, life_ms) = (self.name("mortal", self.context.tick()), 1 + self.below(300));
        let earliest = self.cluster_ms().await? + life_ms;
        let set = format!("SET {name} 1 PX {life_ms}");
        match self.below(3) {
            0 => drop(redis.ask(set).await?),
            1 => drop(redis.multi(&[set]).await?),
            _ => {
                all(redis.pipeline(&[format!("RPUSH {name} 1"), format!("PEXPIRE {name} {life_ms}")]).await)?
            }
        }
        let latest = self.cluster_ms().await? + life_ms;
        self.context.net.sleep(self.below(life_ms * 3 / 2)).await;
        let (before, exists) = (self.cluster_ms().await?, format!("EXISTS {name}"));
        let found = match self.below(2) {
            0 => self.connect()?.ask(exists).await?.number(),
            _ => self.connect()?.multi(&[exists]).await?.parts()[0].number(),
        };
        let after = self.cluster_ms().await?;
        self.report(match found {
            0 => ensure(earliest <= after, "a key expires early", (name, earliest, after)),
            _ => ensure(before < latest, "an expired key is read", (name, latest, before)),
        });
        Ok(())
    }
}

pub fn all<T>(answers: Vec<Answer<T>>) -> Answer<()> {
    answers.into_iter().try_for_each(|answer| answer.map(drop))
}
