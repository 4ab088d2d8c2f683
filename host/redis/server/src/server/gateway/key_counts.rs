//! Key counts for `INFO keyspace` on a cluster. They come from the regions' counters. While those are not
//! ready, or the token may not read them, a worker scans a snapshot instead. `INFO` waits briefly, and
//! otherwise shows the last result or the count so far, marked as an estimate.

use std::rc::Rc;
use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::redis::SPACES;
use parking_lot::Mutex;

use super::Task;
use super::refresh::Refresh;
use super::router::Transaction;
use crate::fail::{Answer, Fail};
use crate::server::remote::KeyCount;
use crate::store::backend::Table;

/// A count that finds more keys than this is reused for [`EVERY_MS`], or for [`TIMES`] its duration if that
/// is longer.
const SMALL: u64 = 2000;
const EVERY_MS: u64 = 10_000;
const TIMES: u64 = 20;
/// A running count reports its progress after this many keys.
const REPORT_KEYS: u64 = 32;

type Counts = [KeyCount; SPACES];

/// A count of the keys that has reached its end.
#[derive(Clone, Copy)]
struct CompletedCount {
    number: u64,
    started_ms: u64,
}

/// The last counts.
#[derive(Default)]
pub(crate) struct KeyCounts {
    counts: Counts,
    /// What the running count has found so far.
    partial: Arc<Mutex<Counts>>,
    /// The number of counts that have begun.
    begun: u64,
    /// The number and the start time of the last complete count.
    last: Option<CompletedCount>,
    /// The counts are good enough until this time.
    until_ms: u64,
    /// Whether the counts were invalidated since the latest count began.
    is_outdated: bool,
    /// Set while an `INFO` runs that has got a count of its own.
    pub(super) is_exact: bool,
    refresh: Rc<Refresh>,
}

impl KeyCounts {
    /// Keys were flushed or replaced, so the next `INFO` counts again.
    pub(crate) const fn invalidate(&mut self) {
        self.until_ms = 0;
        self.is_outdated = true;
    }

    /// The best known counts.
    pub(super) fn counts(&self) -> Counts {
        let partial = *self.partial.lock();
        std::array::from_fn(|space| {
            let last = self.counts[space];
            let partial = partial[space];
            if !self.is_exact && partial.keys > last.keys { partial } else { last }
        })
    }

    /// The time since the last complete count began.
    pub(super) fn age_ms(&self, now_ms: u64) -> Option<u64> {
        self.last.map(|last| now_ms.saturating_sub(last.started_ms))
    }
}

fn count(transaction: &Arc<dyn Transaction>, partial: &Mutex<Counts>) -> Result<Counts> {
    let mut counts = Counts::default();
    let now = transaction.snapshot_ms().unwrap_or_default();
    let spaces = transaction.nonempty_spaces()?;

    // A database that waits for its turn must not look empty.
    for space in &spaces {
        partial.lock()[usize::from(*space) % SPACES].keys = 1;
    }

    for space in spaces {
        let index = usize::from(space) % SPACES;
        let mut count = KeyCount::default();
        let mut left_ms = 0_u128;
        let with_mean = |count: KeyCount, left_ms: u128| KeyCount {
            mean_ttl_ms: u64::try_from(left_ms / u128::from(count.expiring.max(1))).unwrap_or(u64::MAX),
            ..count
        };

        let mut cursor = transaction.scan_keys(Table::Keys(space), &[], None)?;
        while cursor.advance()? {
            let expires_at = cursor.expires_at()?;
            count.keys += u64::from(expires_at == 0 || expires_at > now);
            count.expiring += u64::from(expires_at > now);
            left_ms += u128::from(expires_at.saturating_sub(now));
            if count.keys > 0 && count.keys.is_multiple_of(REPORT_KEYS) {
                partial.lock()[index] = with_mean(count, left_ms);
            }
        }

        counts[index] = with_mean(count, left_ms);
        partial.lock()[index] = counts[index];
    }
    Ok(counts)
}

impl Task {
    /// Counts the keys if that is due, and waits at most `wait_ms` for the result. Returns whether a count
    /// has both begun and ended meanwhile.
    pub(super) async fn update_key_counts(&self, wait_ms: u64) -> bool {
        let begun = self.key_counts.borrow().begun;
        let refresh = Some(self.key_counts.borrow())
            .filter(|key_counts| key_counts.until_ms <= self.router.now_ms())
            .map(|key_counts| key_counts.refresh.clone());
        if let Some(refresh) = refresh {
            refresh.run_briefly(self, wait_ms, Self::count_keys).await;
        }
        self.key_counts.borrow().last.is_some_and(|last| last.number > begun)
    }

    async fn count_keys(self) -> Answer<()> {
        let started_ms = self.router.now_ms();
        let (number, partial) = {
            let key_counts = &mut *self.key_counts.borrow_mut();
            if key_counts.until_ms > started_ms {
                return Ok(());
            }
            key_counts.begun += 1;
            key_counts.is_outdated = false;
            key_counts.partial = Arc::default();
            (key_counts.begun, key_counts.partial.clone())
        };

        if let Some((at, totals)) = self.router.totals().await? {
            self.catch_up(self.deadline()).await?;
            let key_counts = &mut *self.key_counts.borrow_mut();
            key_counts.counts = totals.map(|totals| KeyCount::of(&totals, nokv_percolator::unix_ms(at)));
            key_counts.last = Some(CompletedCount { number, started_ms });
            return Ok(());
        }

        // This gateway cannot read the regions' counters, so scan a snapshot on a worker.
        let deadline_ms = self.deadline();
        let transaction = self.begin_transaction(Vec::new(), deadline_ms).await?;
        self.catch_up(deadline_ms).await?;
        transaction.allow_blocking();
        let counted =
            async { self.scheduler.worker(false).await?.run(move || count(&transaction, &partial)).await };
        let counts = counted.await.ok_or(Fail::of("ERR the count of keys ended early"))??;

        let now_ms = self.router.now_ms();
        let is_small = counts.iter().map(|count| count.keys).sum::<u64>() <= SMALL;
        let key_counts = &mut *self.key_counts.borrow_mut();
        key_counts.counts = counts;
        key_counts.last = Some(CompletedCount { number, started_ms });
        key_counts.until_ms = if is_small || key_counts.is_outdated {
            0
        } else {
            now_ms + EVERY_MS.max((now_ms - started_ms) * TIMES)
        };
        Ok(())
    }
}
