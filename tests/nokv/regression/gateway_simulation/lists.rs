//! Units that read lists, append to them and scan for their keys. Their history must be strictly
//! serializable.

use nokv_sim::history::lists::{End, Step, Txn};

use super::commands::all;
use super::gateway::{Answer, Connection, Failed, Reply};
use super::workload::{self, GROUPS, WorkloadState};

/// After so many transactions one list gives way to a new one.
const TURN: u64 = 8;

const fn read(key: u64) -> Step {
    Step::Read { key, list: Vec::new() }
}

/// The keys in a reply to `KEYS`, or to a `SCAN` that has reached the end.
pub fn scanned(reply: &Reply) -> &[Reply] {
    match reply.parts() {
        [cursor, Reply::Many(keys)] if cursor.number() == 0 => keys,
        keys => keys,
    }
}

impl WorkloadState {
    fn first_list(&self) -> u64 {
        self.history.lock().lists.len() as u64 / TURN
    }

    fn any_list(&self) -> u64 {
        self.first_list() + self.below(GROUPS)
    }

    fn append(&self, key: u64) -> Step {
        Step::Append { key, value: self.context.tick() }
    }

    fn list_step(&self) -> Step {
        if self.below(2) == 0 { self.append(self.any_list()) } else { read(self.any_list()) }
    }

    fn commands(&self, steps: &[Step]) -> Vec<String> {
        let command = |step: &Step| match step {
            Step::Append { key, value } => format!("RPUSH {} {value}", self.name("list", *key)),
            Step::Read { key, .. } => format!("LRANGE {} 0 -1", self.name("list", *key)),
        };
        steps.iter().map(command).collect()
    }

    /// A pipeline of `count` units. In a longer one, most are single commands.
    pub async fn use_lists(&self, redis: &mut Connection, count: u64) -> Answer<()> {
        let (mut txns, mut units) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let steps =
                if self.below(count) == 0 { self.some(|| self.list_step()) } else { vec![self.list_step()] };
            units.push(self.unit(redis, self.commands(&steps)).await?);
            txns.push(steps);
        }
        let begun = self.context.tick();
        let answers = self.send(redis, &units).await;
        let session =
            txns.into_iter().zip(&answers).map(|(steps, answer)| self.note_txn(steps, begun, answer));
        let session = session.collect();
        self.history.lock().constraints.sessions.push(session);
        all(answers)
    }

    /// Several connections at once send units that append to one list and use a second one, mostly in another
    /// region.
    pub async fn crowd_lists(&self) -> Answer<()> {
        let hot = self.first_list() + GROUPS - 1;
        let one = async |_| {
            let redis = &mut self.connect()?;
            let steps = vec![self.append(hot), self.list_step(), read(hot)];
            let (unit, begun) = (self.unit(redis, self.commands(&steps)).await?, self.context.tick());
            let answer = self.send(redis, &[unit]).await.remove(0);
            self.note_txn(steps, begun, &answer);
            answer.map(drop)
        };
        all(futures_util::future::join_all((0..3).map(one)).await)
    }

    /// Several connections at once append to two lists each, by `MULTI` or a pipeline. No two use the same
    /// list.
    pub async fn append_unrelated(&self) -> Answer<()> {
        let first = self.first_list();
        let one = async |list: u64| -> Answer<()> {
            let redis = &mut self.connect_to(first)?;
            let other = first + GROUPS + (list - first + GROUPS / 2) % GROUPS;
            let steps = vec![self.append(list), self.append(other), self.append(list)];
            let (commands, begun) = (self.commands(&steps), self.context.tick());
            if self.below(2) == 0 {
                let answer = redis.multi(&commands).await.map(|reply| reply.parts().to_vec());
                self.note_txn(steps, begun, &answer);
                return answer.map(drop);
            }
            let answers = redis.pipeline(&commands).await;
            let answers = Vec::from_iter(answers.into_iter().map(|answer| answer.map(|reply| vec![reply])));
            let session = steps
                .into_iter()
                .zip(&answers)
                .map(|(step, answer)| self.note_txn(vec![step], begun, answer));
            let session = session.collect();
            self.history.lock().constraints.sessions.push(session);
            all(answers)
        };
        all(futures_util::future::join_all((first..first + GROUPS).map(one)).await)?;
        // The lists of the last two connections have one version if they shared a commit. A fault may hide
        // that.
        let [left, right] = [1, 2].map(|back: u64| workload::key(&self.name("list", first + GROUPS - back)));
        if let (Ok(Some(left)), Ok(Some(right))) =
            (self.cluster.get(left).await, self.cluster.get(right).await)
        {
            self.context.count("Redis: commits of unrelated clients", (left.version == right.version).into());
        }
        Ok(())
    }

    /// `WATCH` makes an earlier read a part of the transaction.
    pub async fn append_watched(&self, redis: &mut Connection) -> Answer<()> {
        let (key, begun) = (self.any_list(), self.context.tick());
        let steps = [vec![read(key), self.append(self.any_list())], self.some(|| self.list_step())].concat();
        let commands = self.commands(&steps);
        redis.ask(format!("WATCH {}", self.name("list", key))).await?;
        let found = redis.ask(commands[0].clone()).await?;
        let answer = match redis.multi(&commands[1..]).await {
            Ok(Reply::Nil) => {
                self.context.count("Redis: transactions that WATCH stopped", 1);
                self.note_txn(steps, begun, &Err(Failed::Refused));
                return Ok(());
            }
            answer => answer.map(|reply| [&[found], reply.parts()].concat()),
        };
        self.note_txn(steps, begun, &answer);
        answer.map(drop)
    }

    /// Scans for the keys of all lists, then appends to one that may be new.
    pub async fn scan_lists(&self, redis: &mut Connection) -> Answer<()> {
        let scan = ["KEYS *:list:*", "SCAN 0 MATCH *:list:* COUNT 100000"][self.below(2) as usize];
        let (append, begun) = (vec![self.append(self.any_list() + GROUPS)], self.context.tick());
        let unit = self.unit(redis, [vec![scan.to_owned()], self.commands(&append)].concat()).await?;
        let answer = self.send(redis, &[unit]).await.remove(0);
        let Ok(replies) = &answer else {
            self.note_txn(append, begun, &answer);
            return answer.map(drop);
        };
        let number = |name: &Reply| name.word().rsplit(':').next()?.parse().ok();
        let listed: Vec<u64> =
            scanned(&replies[0]).iter().map(|name| number(name).expect("a list")).collect();
        let absent = (0..self.first_list() + 2 * GROUPS).filter(|key| !listed.contains(key));
        let txn = self.note_txn(absent.map(read).chain(append).collect(), begun, &Ok(Vec::new()));
        self.history.lock().constraints.listed.extend(listed.into_iter().map(|key| (txn, key)));
        Ok(())
    }

    /// Reads all lists in one transaction.
    pub async fn read_lists(&self, redis: &mut Connection) -> Answer<()> {
        let (steps, begun) =
            (Vec::from_iter((0..self.first_list() + 2 * GROUPS).map(read)), self.context.tick());
        let replies = redis.multi(&self.commands(&steps)).await?.parts().to_vec();
        self.note_txn(steps, begun, &Ok(replies));
        Ok(())
    }

    /// Adds a transaction to the history, and returns its index.
    fn note_txn(&self, mut steps: Vec<Step>, begun: u64, answer: &Answer<Vec<Reply>>) -> usize {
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
        let lists = &mut self.history.lock().lists;
        lists.push(Txn { steps, begun, end });
        lists.len() - 1
    }
}
