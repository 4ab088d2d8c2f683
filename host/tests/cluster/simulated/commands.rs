//! The operations of a Redis client. Each takes a new connection to any gateway.

use nokv_client::{Net, unix_ms};
use nokv_sim::history::lists::{End, Step, Txn};
use nokv_sim::history::{Op, OpKind};

use super::ensure;
use super::gateway::{Answer, Connection, Failed, Reply};
use super::workload::{GROUPS, WorkloadState};

/// All clients stay with one kind for so many operations, so that they meet on its keys.
const PHASE: usize = 20;
const COUNTERS: u64 = 2;
/// After so many transactions one list gives way to a new one.
const TURN: u64 = 15;

#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Strings,
    Lists,
    Increments,
    Watches,
    Transfers,
    Expiries,
}

pub const KINDS: [Kind; 6] =
    [Kind::Strings, Kind::Lists, Kind::Increments, Kind::Watches, Kind::Transfers, Kind::Expiries];

impl WorkloadState {
    /// One client, until fault injection has ended.
    pub async fn use_redis(&self, kinds: &[Kind], pause_ms: u64) {
        while self.rest(pause_ms).await {
            let kind = kinds[self.history.lock().answered / PHASE % kinds.len()];
            let Ok(mut redis) = self.connect() else { continue };
            let answer = match kind {
                Kind::Strings => self.use_strings(&mut redis, self.some(|| self.string_step())).await,
                Kind::Lists => {
                    self.use_lists(&mut redis, self.some(|| self.list_step()), self.below(2) == 0).await
                }
                Kind::Increments => self.increment(&mut redis).await,
                Kind::Watches => self.increment_watched(&mut redis).await,
                Kind::Transfers if self.below(2) == 0 => self.transfer(&mut redis).await,
                Kind::Transfers => self.add_up(&mut redis).await,
                Kind::Expiries => self.expire(&mut redis).await,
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
        let reads = (0..self.first_list() + GROUPS).map(|key| Step::Read { key, list: Vec::new() });
        self.use_lists(redis, reads.collect(), true).await?;
        for key in 0..COUNTERS {
            let last = redis.ask(format!("GET {}", self.name("counter", key))).await?.number();
            self.history.lock().counters.entry(key).or_default().last = last;
        }
        self.add_up(redis).await
    }

    /// One, or enough for a pipeline.
    fn some<T>(&self, make: impl Fn() -> T) -> Vec<T> {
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

    fn first_list(&self) -> u64 {
        self.history.lock().lists.len() as u64 / TURN
    }

    fn list_step(&self) -> Step {
        let key = self.first_list() + self.below(GROUPS);
        match self.below(2) {
            0 => Step::Append { key, value: self.context.tick() },
            _ => Step::Read { key, list: Vec::new() },
        }
    }

    /// As one transaction, or as a pipeline.
    async fn use_lists(&self, redis: &mut Connection, steps: Vec<Step>, is_multi: bool) -> Answer<()> {
        let command = |step: &Step| match step {
            Step::Append { key, value } => format!("RPUSH {} {value}", self.name("list", *key)),
            Step::Read { key, .. } => format!("LRANGE {} 0 -1", self.name("list", *key)),
        };
        let (begun, commands) = (self.context.tick(), Vec::from_iter(steps.iter().map(command)));
        if is_multi {
            let answer = redis.multi(&commands).await;
            return self.note_txn(steps, begun, answer.map(|reply| reply.parts().to_vec()));
        }
        let answers = steps.into_iter().zip(redis.pipeline(&commands).await);
        all(answers
            .map(|(step, answer)| self.note_txn(vec![step], begun, answer.map(|reply| vec![reply])))
            .collect())
    }

    fn note_txn(&self, mut steps: Vec<Step>, begun: u64, answer: Answer<Vec<Reply>>) -> Answer<()> {
        steps.retain(|step| answer.is_ok() || matches!(step, Step::Append { .. }));
        for (step, reply) in steps.iter_mut().zip(answer.iter().flatten()) {
            if let Step::Read { list, .. } = step {
                list.extend(reply.parts().iter().map(Reply::number));
            }
        }
        let end = match answer {
            Ok(_) => End::Committed(self.context.tick()),
            Err(Failed::Unknown) => End::Unknown,
            Err(Failed::Refused) => End::Aborted,
        };
        self.history.lock().lists.push(Txn { steps, begun, end });
        answer.map(drop)
    }

    /// The name of any counter, and what notes an increment of it that begins now.
    fn counter(&self) -> (String, impl Fn(Answer<u64>) -> Answer<()>) {
        let key = self.below(COUNTERS);
        let highest = self.history.lock().counters.entry(key).or_default().highest();
        (self.name("counter", key), move |answer| {
            self.report(self.history.lock().counters.entry(key).or_default().note(highest, answer));
            answer.map(drop)
        })
    }

    async fn increment(&self, redis: &mut Connection) -> Answer<()> {
        let (name, note) = self.counter();
        let answers = redis.pipeline(&self.some(|| format!("INCR {name}"))).await;
        all(answers.into_iter().map(|answer| note(answer.map(|reply| reply.number()))).collect())
    }

    async fn increment_watched(&self, redis: &mut Connection) -> Answer<()> {
        let (name, note) = self.counter();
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
        redis.multi(&commands).await.map(drop)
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

fn all<T>(answers: Vec<Answer<T>>) -> Answer<()> {
    answers.into_iter().try_for_each(|answer| answer.map(drop))
}
