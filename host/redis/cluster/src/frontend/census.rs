//! Key counts for `INFO keyspace` on a cluster. There are many writers, so no gateway can maintain the
//! counts; a worker scans a snapshot instead. `INFO` waits briefly for it, and otherwise shows the last
//! result.

use std::rc::Rc;
use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::redis::SPACES;
use nokv_redis::fail::{Answer, Fail};
use nokv_redis::internal::KeyCount;
use nokv_redis::store::backend::Table;

use super::Task;
use super::refresh::Refresh;
use crate::services::Transaction;

/// With more keys than this, the next count is at least [`EVERY_MS`] later, and [`TIMES`] its duration.
const SMALL: u64 = 2000;
const EVERY_MS: u64 = 10_000;
const TIMES: u64 = 20;

/// The last counts.
#[derive(Default)]
pub(crate) struct Census {
    pub(crate) counts: [KeyCount; SPACES],
    /// The counts are good enough until this time.
    until_ms: u64,
    refresh: Rc<Refresh>,
}

impl Census {
    /// Keys were flushed, so the next count may be cheap.
    pub(crate) const fn invalidate(&mut self) {
        self.until_ms = 0;
    }
}

fn count(transaction: &Arc<dyn Transaction>) -> Result<[KeyCount; SPACES]> {
    let (mut counts, now) = ([KeyCount::default(); SPACES], transaction.snapshot_ms().unwrap_or_default());
    for space in transaction.nonempty_spaces()? {
        let (count, mut left_ms) = (&mut counts[usize::from(space) % SPACES], 0);
        let mut cursor = transaction.scan_keys(Table::Keys(space), &[], None)?;
        while cursor.advance()? {
            let expires_at = cursor.expires_at()?;
            count.keys += u64::from(expires_at == 0 || expires_at > now);
            count.expiring += u64::from(expires_at > now);
            left_ms += u128::from(expires_at.saturating_sub(now));
        }
        count.mean_ttl_ms = u64::try_from(left_ms / u128::from(count.expiring.max(1))).unwrap_or(u64::MAX);
    }
    Ok(counts)
}

impl Task {
    /// Counts the keys if that is due, and waits at most `wait_ms` for the result.
    pub(super) async fn update_census(&self, wait_ms: u64) {
        let refresh = Some(self.census.borrow())
            .filter(|census| census.until_ms <= self.router.now_ms())
            .map(|census| census.refresh.clone());
        if let Some(refresh) = refresh {
            refresh.run_briefly(self, wait_ms, Self::take_census).await;
        }
    }

    async fn take_census(self) -> Answer<()> {
        let started_ms = self.router.now_ms();
        if self.census.borrow().until_ms > started_ms {
            return Ok(());
        }
        let deadline_ms = self.deadline();
        let transaction = self.begin_transaction(Vec::new(), deadline_ms).await?;
        self.catch_up(deadline_ms).await?;
        transaction.allow_blocking();
        let counted = async { self.scheduler.worker(false).await?.run(move || count(&transaction)).await };
        let counts = counted.await.ok_or(Fail::of("ERR the count of keys ended early"))??;
        let (now_ms, is_small) =
            (self.router.now_ms(), counts.iter().map(|count| count.keys).sum::<u64>() <= SMALL);
        let census = &mut *self.census.borrow_mut();
        census.counts = counts;
        census.until_ms = if is_small { 0 } else { now_ms + EVERY_MS.max((now_ms - started_ms) * TIMES) };
        Ok(())
    }
}
