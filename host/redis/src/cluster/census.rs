//! Numbers of keys in a cluster. Many programs write there, so no server can keep them: it counts at a snapshot when it is asked.
//!
//! A few keys are counted at once, more by a thread. `INFO` shows the last result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_core::Result;
use nokv_core::formats::redis::SPACES;
use parking_lot::Mutex;

use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};

/// Keys that are counted while all clients wait.
const AT_ONCE: u64 = 2000;
/// `INFO` counts again after so long at the earliest, and after so many times what the last count took.
const EVERY: Duration = Duration::from_secs(10);
const TIMES: u32 = 20;

/// The last count of a space, and until when it is good enough. A thread that counts holds a clone.
type Last = Arc<Mutex<Option<(u64, Instant)>>>;

/// The last counts.
#[derive(Default)]
pub(crate) struct Census([Last; SPACES]);

fn last_of(call: &Call<'_>, db: u8) -> Last {
    let space = usize::from(call.keys.space(db)) % SPACES;
    call.state.others.as_ref().map(|others| others.census.0[space].clone()).unwrap_or_default()
}

/// The databases that may have keys. The counts of the others are forgotten.
pub(crate) fn used(call: &Call<'_>) -> Answer<Vec<u8>> {
    let all = 0..SPACES as u8;
    let Some(others) = &call.state.others else { return Ok(all.collect()) };
    let spaces = others.cluster.used_spaces()?;
    let (used, empty): (Vec<u8>, Vec<u8>) = all.partition(|db| {
        let space = call.keys.space(*db);
        spaces.contains(&space) || call.keys.txn_ref().changes().concern(Table::Keys(space))
    });
    for db in empty {
        *last_of(call, db).lock() = None;
    }
    Ok(used)
}

/// A count under way.
struct Count {
    cursor: Box<dyn Cursor>,
    now: u64,
    keys: u64,
    last: Last,
}

impl Count {
    fn begin(call: &mut Call<'_>, db: u8) -> Result<Self> {
        let (space, now, txn) = (call.keys.space(db), call.keys.now(), call.keys.txn_ref());
        let table = Table::Keys(space);
        let cursor = if txn.changes().concern(table) {
            txn.scan(table, &[], None, false)?
        } else {
            txn.backend().scan_keys(table, &[], None)?
        };
        Ok(Self { cursor, now, keys: 0, last: last_of(call, db) })
    }

    /// Looks at up to `most` keys; true if there are no more.
    fn advance(&mut self, most: u64) -> Result<bool> {
        for _ in 0..most {
            if !self.cursor.advance()? {
                return Ok(true);
            }
            self.keys += u64::from(!(1..=self.now).contains(&self.cursor.expires_at()?));
        }
        Ok(false)
    }

    fn finish(mut self) -> Result<u64> {
        let started = Instant::now();
        self.advance(u64::MAX)?;
        *self.last.lock() = Some((self.keys, Instant::now() + EVERY.max(started.elapsed() * TIMES)));
        Ok(self.keys)
    }
}

/// The keys of a database: exact if they are few, else as last counted; `None` before the first count has ended.
pub(crate) fn recent(call: &mut Call<'_>, db: u8) -> Answer<Option<u64>> {
    let last = *last_of(call, db).lock();
    if let Some((keys @ AT_ONCE.., until)) = last
        && Instant::now() < until
    {
        return Ok(Some(keys));
    }
    let mut count = Count::begin(call, db)?;
    if count.advance(AT_ONCE)? {
        return Ok(Some(count.keys));
    }
    let least = count.keys;
    // The census has one clone, and this count another.
    let is_running = Arc::strong_count(&count.last) > 2;
    if !is_running && last.is_none_or(|(_, until)| until <= Instant::now()) {
        std::thread::Builder::new()
            .name("nokv-redis-count".to_owned())
            .spawn(move || count.finish())
            .map_err(|error| Fail::text(format!("ERR the keys cannot be counted: {error}")))?;
    }
    Ok(last.map(|(keys, _)| keys.max(least)))
}
