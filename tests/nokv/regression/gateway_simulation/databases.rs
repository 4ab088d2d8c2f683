//! Operations on whole databases: counting their keys, and `SWAPDB`.

use super::commands::COUNTERS;
use super::ensure;
use super::gateway::{Answer, Connection, Failed, Reply};
use super::lists::scanned;
use super::workload::{GROUPS, WorkloadState, name};

/// The number of keys in database 1 is a counter, with this id in the history.
const COUNT: u64 = COUNTERS;
/// Databases 2 to 11 are swapped in pairs.
const PAIRS: u64 = 5;

/// One client at a time changes the current pair of databases. The first change puts a marker into one of
/// them, and each later one swaps them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Swaps {
    /// A change with an unknown outcome may take effect at any time, so the next pair is used after it.
    pair: u64,
    changes: u64,
    attempts: u64,
    is_changing: bool,
}

impl WorkloadState {
    /// Counts the keys and creates one more. Two such units get the same count only if one misses a phantom.
    pub async fn count_and_create(&self, redis: &mut Connection) -> Answer<()> {
        redis.ask("SELECT 1".to_owned()).await?;
        let count = ["DBSIZE", "KEYS *", "SCAN 0 COUNT 100000"][self.below(3) as usize];
        let create = format!("SET {} 1", name("counted", self.context.tick()));
        let unit = self.unit(redis, vec![count.to_owned(), create]).await?;
        let (_, note) = self.counter(COUNT);
        note(self.send(redis, &[unit]).await.remove(0).map(|replies| match &replies[0] {
            keys @ Reply::Many(_) => scanned(keys).len() as u64 + 1,
            count => count.number() + 1,
        }))
    }

    pub async fn read_count(&self) -> Answer<()> {
        let redis = &mut self.connect()?;
        redis.ask("SELECT 1".to_owned()).await?;
        let last = redis.ask("DBSIZE".to_owned()).await?.number();
        self.history.lock().counters.entry(COUNT).or_default().last = last;
        Ok(())
    }

    /// Looks for the marker, often right after a swap at another gateway.
    pub async fn use_swapped(&self, redis: &mut Connection) -> Answer<()> {
        for _ in 0..self.below(5).saturating_sub(2) {
            let swaps = self.history.lock().swaps;
            if !swaps.is_changing && swaps.pair < PAIRS {
                self.change_pair(&mut self.connect()?, swaps).await?;
            }
        }
        let (before, side) = (self.history.lock().swaps, self.below(2));
        let (marker, other) = (name("marker", 0), name("marker", GROUPS - 1));
        let look = match self.below(4) {
            0 => format!("STRLEN {marker}"),
            1 => format!("SETRANGE {marker} 0 \"\""),
            2 => "EVAL \"return #redis.call('KEYS', '*')\" 0".to_owned(),
            _ => format!("EXISTS {marker} {other}"),
        };
        redis.ask(format!("SELECT {}", 2 + before.pair % PAIRS * 2 + side)).await?;
        let found = redis.ask(look.clone()).await?.number();
        if !before.is_changing && before.changes > 0 && self.history.lock().swaps == before {
            let holds = found == (before.changes + side) % 2;
            self.report(ensure(
                holds,
                "a gateway misses an acknowledged SWAPDB",
                (look, side, found, before),
            ));
        }
        Ok(())
    }

    async fn change_pair(&self, redis: &mut Connection, mut swaps: Swaps) -> Answer<()> {
        swaps.attempts += 1;
        self.history.lock().swaps = Swaps { is_changing: true, ..swaps };
        let db = 2 + swaps.pair * 2;
        let answer = match swaps.changes {
            0 => redis.multi(&[format!("SELECT {db}"), format!("SET {} 1", name("marker", 0))]).await,
            _ => redis.ask(format!("SWAPDB {db} {}", db + 1)).await,
        };
        self.context.count("Redis: databases swapped", (answer.is_ok() && swaps.changes > 0).into());
        self.history.lock().swaps = match answer {
            Ok(_) => Swaps { changes: swaps.changes + 1, ..swaps },
            Err(Failed::Refused) => swaps,
            Err(Failed::Unknown) => Swaps { pair: swaps.pair + 1, changes: 0, ..swaps },
        };
        answer.map(drop)
    }
}
