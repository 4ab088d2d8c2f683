//! Deletes expired keys and leftover elements on a worker: always on a cluster, and on an embedded database when that
//! needs the disk. One cleanup runs at a time.

use std::sync::Arc;
use std::time::Duration;

use nokv_redis_data::router::SpaceKey;

use super::{Scheduler, Task};
use crate::fail::{Answer, Fail};
use crate::server::exec::Server;
use crate::store::backend::{Backend, CommitError};
use crate::store::keyspace::Keyspace;

/// Expired keys per transaction.
const KEYS_MAX: usize = 256;
/// Expired keys that reads have found wait in a list of at most this length. Others are deleted in their turn.
const MET_MAX: usize = 1024;
/// The pause after a failure on a cluster, and the least time between two warnings.
const RETRY_MS: u64 = 1000;
const WARN_EVERY: Duration = Duration::from_secs(60);

impl Server {
    /// Starts a cleanup unless one is running. `met` are expired keys that reads have found.
    pub(crate) fn clean_up(&self, met: Vec<SpaceKey>) {
        let Some(scheduler) = &self.state.scheduler else { return };
        let room = MET_MAX - scheduler.met.borrow().len();
        scheduler.met.borrow_mut().extend(met.into_iter().take(room));
        if !scheduler.is_cleaning.replace(true) {
            scheduler.spawn(|task| async move {
                task.clean().await;
                task.scheduler.is_cleaning.set(false);
            });
        }
    }

    /// The earliest expiry time, if keys may be due and active expiry is on.
    fn overdue_since(&self) -> Option<u64> {
        Some(self.keys.next_due())
            .filter(|due| self.state.config.active_expire && *due <= self.clock.unix_ms())
    }

    fn has_garbage(&mut self, scheduler: &Scheduler) -> bool {
        let is_due = self.overdue_since().is_some();
        self.may_expire() && (is_due || self.keys.has_leftovers() || !scheduler.met.borrow().is_empty())
    }

    /// Logs a failure to delete expired keys, but not again and again during an outage.
    pub(crate) fn warn_of_cleanup(&mut self, fail: &Fail) {
        if self.state.cleanup_warned.is_none_or(|last| last.elapsed() >= WARN_EVERY) {
            self.state.cleanup_warned = Some(std::time::Instant::now());
            tracing::warn!(error = %fail.line(), "cannot delete expired keys; they stay hidden");
        }
    }
}

impl Task {
    async fn clean(&self) {
        loop {
            self.until_resumed(false).await;
            if !self.server().has_garbage(&self.scheduler) {
                return;
            }
            let router = self.scheduler.router.as_deref();
            let began_ms = router.map_or(0, |router| router.now_ms());
            let mut result = self.clean_once().await;
            let due_ms = self.server().overdue_since();
            // More keys are due than one transaction deletes.
            if let (Some(Ok(true)), Some(router), Some(due_ms)) = (&result, router, due_ms) {
                self.pace_expiry(router, began_ms, due_ms).await;
                result = self.expire_at_leaders(router).await.map(|done| done.map(|()| true));
            }
            match (result, router) {
                (Some(Ok(true)), _) => {}
                (Some(Err(fail)), router) => {
                    self.server().warn_of_cleanup(&fail);
                    if let Some(router) = router {
                        router.sleep(RETRY_MS).await;
                    }
                    return;
                }
                // Nothing else is urgent: the next tick goes on, with a larger batch.
                _ => return,
            }
        }
    }

    /// One transaction. Returns whether more work is waiting.
    async fn clean_once(&self) -> Option<Answer<bool>> {
        let is_remote = self.scheduler.router.is_some();
        let snapshot = match self.cleanup_snapshot().await {
            Ok(snapshot) => snapshot,
            Err(fail) => return Some(Err(fail)),
        };
        if is_remote && !self.server().may_expire() {
            return Some(Ok(false));
        }
        let met = self.scheduler.met.take();
        let (mut keys, is_active) = {
            let server = &mut *self.server();
            let mut keys = server.keys.fork_for_cleanup(snapshot, server.clock.unix_ms());
            server.state.prepare(&mut keys);
            keys.effects().is_watched = true;
            (keys, server.state.config.active_expire)
        };
        let work = move || {
            let deleted = collect(&mut keys, &met, is_active);
            // An embedded database commits on the connection thread, in the order of its replication stream.
            let committed = (is_remote && deleted.is_ok()).then(|| keys.commit());
            (keys, deleted, committed)
        };
        let (mut keys, deleted, committed) = self.scheduler.worker(false).await?.run(work).await?;
        let turn = if is_remote { None } else { self.scheduler.turn().await };
        self.until_resumed(false).await;
        let server = &mut *self.server();
        let is_valid = server.may_expire()
            && keys.spaces() == server.keys.spaces()
            && keys.effects().stream.is_on == server.state.feeds_replicas();
        let result = deleted.and_then(|is_full| {
            match committed
                .unwrap_or_else(|| if is_valid { keys.commit() } else { Err(CommitError::Conflict) })
            {
                Ok(seq) => {
                    server.state.publish_effects(keys.effects(), seq, None);
                    Ok(is_full)
                }
                Err(CommitError::Conflict) => Ok(false),
                Err(CommitError::Store(error)) => Err(error.into()),
            }
        });
        server.keys.absorb(&mut keys);
        drop(turn);
        server.serve_waiting();
        Some(result.map(|is_full| is_full || !self.scheduler.met.borrow().is_empty()))
    }

    pub(super) async fn cleanup_snapshot(&self) -> Answer<Arc<dyn Backend>> {
        let Some(router) = &self.scheduler.router else {
            let snapshot = self.server().keys.txn().backend().snapshot()?;
            return snapshot.ok_or(Fail::of("ERR the backend has no snapshots"));
        };
        let keys = self.scheduler.met.borrow().clone();
        let transaction = self.begin_transaction(&**router, keys, self.deadline(&**router)).await?;
        // The cluster may have become a replica; its master then controls expiry.
        self.load_newer_state(&**router).await?;
        transaction.allow_blocking();
        Ok(transaction)
    }
}

/// Sweeps leftovers, and deletes expired keys in the open transaction. Returns whether more of either may be waiting.
fn collect(keys: &mut Keyspace, met: &[SpaceKey], is_active: bool) -> Answer<bool> {
    // Leftovers in an unavailable region must not hold up expiry.
    let is_swept = keys.sweep().is_ok();
    met.iter().try_for_each(|(space, key)| keys.expire_in(*space, key))?;
    let is_full = is_active && keys.expire_due(KEYS_MAX)? == KEYS_MAX;
    Ok(is_full || (is_swept && keys.has_leftovers()))
}
