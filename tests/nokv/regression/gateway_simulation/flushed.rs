//! `FLUSHDB` beside writes, renames and moves: it must act as one atomic write that empties the database.
//!
//! The database is a register. A write stores its number under each prefix, and a fixed number of elements in
//! lists. Other operations move these elements around. So a reader sees all of one write, or an empty
//! database.

use nokv_sim::history::{Op, OpKind};

use super::ensure;
use super::gateway::{Answer, Connection, Failed, Reply};
use super::workload::{GROUPS, WorkloadState};

pub const DATABASE: u64 = 13;
/// The id of the register among the strings of the history.
const REGISTER: u64 = GROUPS + 1;
/// Too many for a list that is stored in one row.
const ELEMENTS: usize = 150;

impl WorkloadState {
    fn under_each_prefix(&self, kind: &str) -> Vec<String> {
        (0..GROUPS).map(|group| self.name(kind, group)).collect()
    }

    pub async fn use_flushed(&self, redis: &mut Connection) -> Answer<()> {
        redis.ask(format!("SELECT {DATABASE}")).await?;
        match self.below(10) {
            0 => self.write_register(redis, 0, vec!["FLUSHDB".to_owned()]).await,
            1 => self.refill(redis, false).await,
            2 => self.refill(redis, true).await,
            3..6 => self.read_flushed(redis).await,
            _ => self.move_elements(redis).await,
        }
    }

    async fn refill(&self, redis: &mut Connection, flushes: bool) -> Answer<()> {
        let (value, lists) = (self.context.tick(), self.under_each_prefix("moved"));
        let pairs = self.under_each_prefix("stamp").into_iter().map(|key| format!("{key} {value}"));
        let elements = format!(" {value:080}").repeat(ELEMENTS);
        let commands = vec![
            if flushes { "FLUSHDB".to_owned() } else { format!("DEL {}", lists.join(" ")) },
            format!("MSET {}", pairs.collect::<Vec<_>>().join(" ")),
            format!("RPUSH {}{elements}", lists[self.below(GROUPS) as usize]),
        ];
        self.write_register(redis, value, commands).await
    }

    async fn write_register(&self, redis: &mut Connection, value: u64, commands: Vec<String>) -> Answer<()> {
        let flushes = commands[0] == "FLUSHDB";
        let unit = self.unit(redis, commands).await?;
        let begun = self.context.tick();
        let answer = self.send(redis, &[unit]).await.remove(0);
        if answer != Err(Failed::Refused) {
            let op =
                Op { did: OpKind::Set(value), begun, ended: answer.is_ok().then(|| self.context.tick()) };
            self.history.lock().strings.entry(REGISTER).or_default().push(op);
        }
        self.context.count("Redis: flushes", (answer.is_ok() && flushes).into());
        answer.map(drop)
    }

    async fn move_elements(&self, redis: &mut Connection) -> Answer<()> {
        let lists = self.under_each_prefix("moved");
        let (verb, ends) = [("RENAMENX", ""), ("LMOVE", "LEFT RIGHT")][self.below(2) as usize];
        let step = 1 + self.below(GROUPS - 1) as usize;
        redis.accept_errors();
        for (at, from) in lists.iter().enumerate() {
            redis.ask(format!("{verb} {from} {} {ends}", lists[(at + step) % lists.len()])).await?;
        }
        Ok(())
    }

    pub async fn read_flushed(&self, redis: &mut Connection) -> Answer<()> {
        let mut commands = vec![format!("MGET {}", self.under_each_prefix("stamp").join(" "))];
        for list in self.under_each_prefix("moved") {
            commands.extend([format!("LLEN {list}"), format!("LRANGE {list} 0 -1")]);
        }
        let begun = self.context.tick();
        let replies = self.atomically(redis, commands).await?;
        let (stamps, lists) = (replies[0].parts(), replies[1..].chunks(2));
        let value = stamps[0].number();
        let lengths: Vec<_> = lists.clone().map(|list| list[0].number() as usize).collect();
        let elements: Vec<_> = lists.flat_map(|list| list[1].parts()).map(Reply::number).collect();
        let is_whole = stamps.iter().all(|stamp| stamp.number() == value)
            && elements == vec![value; if value == 0 { 0 } else { ELEMENTS }]
            && lengths.iter().sum::<usize>() == elements.len();
        self.report(ensure(is_whole, "a flush is not atomic", (stamps, lengths, elements.len())));
        let op = Op { did: OpKind::Found(value), begun, ended: Some(self.context.tick()) };
        self.history.lock().strings.entry(REGISTER).or_default().push(op);
        Ok(())
    }
}
