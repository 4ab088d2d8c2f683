//! Counts keys with a TTL for `INFO keyspace`, by scanning the expiry index.
//!
//! A small index is counted synchronously. A large one is counted on a background thread, at intervals that
//! grow with the scan's duration, and `INFO` shows the last result.

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use nokv_core::formats::redis::{SPACES, split_expiry_key};

use super::{Answer, Call};
use crate::fail::Fail;
use crate::store::backend::{Cursor, Table};
use crate::store::field_expiry::INDEX_VALUE;

/// Maximum expiry index rows counted synchronously. A larger index is counted in the background.
const AT_ONCE: u64 = 1000;
/// The minimum interval between counts: `EVERY`, or `TIMES` the last count's duration if that is longer.
const EVERY: Duration = Duration::from_secs(10);
const TIMES: u32 = 20;

/// The number of keys with a TTL, and the sum of their TTLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Counted {
    keys: u64,
    left_ms: u128,
    /// Skipped index rows, which track the expiry of hash fields and not of keys.
    hashes: u64,
}

impl Counted {
    /// Scans the expiry index until `most` rows have been seen in total. Returns true if it reached the end.
    fn add(&mut self, rows: &mut dyn Cursor, now_ms: u64, most: u64) -> Answer<bool> {
        while self.keys + self.hashes < most {
            if !rows.advance()? {
                return Ok(true);
            }
            if rows.entry()?.value[..] == *INDEX_VALUE {
                self.hashes += 1;
                continue;
            }
            let (at, _) = split_expiry_key(rows.key())?;
            self.keys += 1;
            self.left_ms += u128::from(at.saturating_sub(now_ms));
        }
        Ok(false)
    }

    fn figures(self) -> (u64, u64) {
        (self.keys, u64::try_from(self.left_ms / u128::from(self.keys.max(1))).unwrap_or(u64::MAX))
    }
}

/// The state of a background count.
#[derive(Debug, Default)]
struct Count {
    last: Option<(Counted, Instant, Duration)>,
    running: Option<Receiver<(Counted, Duration)>>,
}

/// The counts, by space.
#[derive(Debug, Default)]
pub struct Expiring([Count; SPACES]);

/// The number of keys with a TTL in a database, and their mean TTL in milliseconds.
pub(super) fn of(call: &mut Call<'_>, db: u8) -> Answer<(u64, u64)> {
    let (space, now) = (call.keys.space(db), call.keys.now());
    let backend = call.keys.txn().backend().clone();
    let rows = || backend.scan(Table::Expiries, &[space], Some(&[space + 1]), false);
    let mut few = Counted::default();
    if few.add(&mut *rows()?, now, AT_ONCE)? {
        return Ok(few.figures());
    }
    let count = &mut call.state.expiring.0[usize::from(space) % SPACES];
    match count.running.as_ref().map(Receiver::try_recv) {
        Some(Ok((counted, spent))) => {
            count.last = Some((counted, Instant::now(), spent));
            count.running = None;
        }
        // The background count failed.
        Some(Err(TryRecvError::Disconnected)) => count.running = None,
        _ => {}
    }
    let is_due = |(_, at, spent): &(Counted, Instant, Duration)| at.elapsed() > EVERY.max(*spent * TIMES);
    if count.running.is_none() && count.last.as_ref().is_none_or(is_due) {
        let mut rows = rows()?;
        let (sender, running) = channel();
        let run = move || {
            let (mut counted, started) = (Counted::default(), Instant::now());
            if matches!(counted.add(&mut *rows, now, u64::MAX), Ok(true)) {
                // The server may have shut down.
                let _ = sender.send((counted, started.elapsed()));
            }
        };
        std::thread::Builder::new()
            .name("nokv-redis-expiring".to_owned())
            .spawn(run)
            .map_err(|error| Fail::text(format!("ERR the keys cannot be counted: {error}")))?;
        count.running = Some(running);
    }
    Ok(count.last.map_or(few, |(counted, ..)| counted).figures())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn info_counts_keys_that_expire() {
        let mut bench = Bench::new();
        for line in ["SET a 1", "SET b 1 EX 100", "SADD s 1", "PEXPIRE s 300000", "SELECT 1", "SET c 1"] {
            bench.run(line);
        }
        let info = bench.run("INFO keyspace");
        assert!(
            info.contains("db0:keys=3,expires=2,avg_ttl=") && info.contains("db1:keys=1,expires=0"),
            "{info}"
        );
        let ttl =
            info.split("avg_ttl=").nth(1).and_then(|rest| rest.split("\r\n").next()?.parse::<u64>().ok());
        assert!(ttl.is_some_and(|ttl| (100_000..=200_000).contains(&ttl)), "{info}");
    }
}
