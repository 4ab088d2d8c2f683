//! Key counts for `INFO keyspace` on a cluster. There are many writers, so no gateway can maintain the
//! counts; a worker scans a snapshot instead. `INFO` waits briefly for it, and otherwise shows the last
//! result.

use std::rc::Rc;
use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::redis::SPACES;
use nokv_redis_data::router::{Router, Transaction};

use super::refresh::Refresh;
use crate::fail::{Answer, Fail};
use crate::server::dispatch::Task;
use crate::store::backend::Table;

/// With more keys than this, the next count is at least [`EVERY_MS`] later, and [`TIMES`] its duration.
const SMALL: u64 = 2000;
const EVERY_MS: u64 = 10_000;
const TIMES: u64 = 20;

/// The keys of one key space.
#[derive(Clone, Copy, Default)]
pub(crate) struct Count {
    pub(crate) keys: u64,
    pub(crate) expiring: u64,
    /// The mean TTL of the expiring keys.
    pub(crate) mean_ttl_ms: u64,
}

/// The last counts.
#[derive(Default)]
pub(crate) struct Census {
    pub(crate) counts: [Count; SPACES],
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

fn count(transaction: &Arc<dyn Transaction>) -> Result<[Count; SPACES]> {
    let (mut counts, now) = ([Count::default(); SPACES], transaction.snapshot_ms().unwrap_or_default());
    let spaces = transaction.clone().cluster().map(|cluster| cluster.used_spaces()).transpose()?;
    for space in spaces.unwrap_or_default() {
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
    pub(super) async fn update_census(&self, router: &dyn Router, wait_ms: u64) {
        let refresh = self.server().state.others.as_ref().and_then(|others| {
            (others.census.until_ms <= router.now_ms()).then(|| others.census.refresh.clone())
        });
        if let Some(refresh) = refresh {
            refresh.run_briefly(self, router, wait_ms, Self::take_census).await;
        }
    }

    async fn take_census(self) -> Answer<()> {
        let Some(router) = self.scheduler.router.clone() else { return Ok(()) };
        let started_ms = router.now_ms();
        if self.server().state.others.as_ref().is_some_and(|others| others.census.until_ms > started_ms) {
            return Ok(());
        }
        let deadline_ms = self.deadline(&*router);
        let transaction = self.begin_transaction(&*router, Vec::new(), deadline_ms).await?;
        self.catch_up(&*router, deadline_ms).await?;
        transaction.allow_blocking();
        let counted = async { self.scheduler.worker(false).await?.run(move || count(&transaction)).await };
        let counts = counted.await.ok_or(Fail::of("ERR the count of keys ended early"))??;
        let (now_ms, is_small) =
            (router.now_ms(), counts.iter().map(|count| count.keys).sum::<u64>() <= SMALL);
        if let Some(others) = &mut self.server().state.others {
            others.census.counts = counts;
            others.census.until_ms =
                if is_small { 0 } else { now_ms + EVERY_MS.max((now_ms - started_ms) * TIMES) };
        }
        Ok(())
    }
}
