//! Deletes expired keys, evicted keys and leftover elements on a worker: always on a cluster, and on an
//! embedded database when that needs the disk. One cleanup runs at a time.

use std::sync::Arc;

use nokv_redis_data::unit::SpaceKey;

use super::{Scheduler, Task};
use crate::fail::{Answer, Fail};
use crate::server::state::Server;
use crate::store::backend::{Backend, CommitError};
use crate::store::keyspace::Keyspace;

/// Expired keys per transaction.
const KEYS_MAX: usize = 256;
/// Maximum queued keys that reads found expired. Keys beyond this are left to active expiry.
const MET_MAX: usize = 1024;

impl Server {
    /// Starts a cleanup unless one is running. `met` are expired keys that reads have found.
    pub(crate) fn clean_up(&self, met: Vec<SpaceKey>) {
        let Some(scheduler) = &self.state.scheduler else { return };
        let room = MET_MAX - scheduler.met.borrow().len();
        scheduler.met.borrow_mut().extend(met.into_iter().take(room));
        if !scheduler.is_cleaning.replace(true) {
            let gateway = self.state.gateway.clone();
            scheduler.spawn(|task| async move {
                match gateway {
                    Some(gateway) => gateway.clean_up().await,
                    None => task.clean().await,
                }
                task.scheduler.is_cleaning.set(false);
                task.scheduler.is_evicting.set(false);
                task.scheduler.backpressure.note_cleanup(0, 0);
            });
        }
    }

    /// Deletes the rows of popped elements: on this thread if their heads are cached, and otherwise on a
    /// worker.
    pub(in crate::server) fn sweep_stale_rows(&mut self) {
        if self.is_busy()
            || self.state.excludes_writers()
            || self.state.is_gateway()
            || self.are_writes_stopped()
        {
            return;
        }
        let now = self.clock.unix_ms();
        if let Err(fail) = self.without_blocking(|server| server.keys.sweep_stale_rows(now)) {
            self.warn_of_sweep(&fail);
        }
        if let Some(scheduler) = &self.state.scheduler
            && let Some(sweep) = self.keys.take_cold_sweep()
        {
            scheduler.spawn(|task| async move {
                let Some(worker) = task.scheduler.worker(false).await else { return };
                let swept = worker.run(sweep).await;
                if let Some(Err(fail)) = swept {
                    task.server().warn_of_sweep(&fail);
                }
            });
        }
    }

    fn warn_of_sweep(&mut self, fail: &Fail) {
        if self.state.diagnostics.cleanup_log.admit_warning() {
            tracing::warn!(error = %fail.line(), "cannot delete popped elements; they stay hidden");
        }
    }

    /// The earliest expiry time, if keys may be due and active expiry is on.
    pub(crate) fn overdue_since(&self) -> Option<u64> {
        Some(self.keys.next_due())
            .filter(|due| self.state.config.active_expire && *due <= self.clock.unix_ms())
    }

    /// Returns whether a worker or a master deletes the keys that are due, so that no command would do it
    /// first.
    pub(in crate::server) fn leaves_expiry_to_others(&self) -> bool {
        self.state.is_replica() && self.keys.next_own().is_none()
            || self.state.scheduler.as_ref().is_some_and(|scheduler| scheduler.is_cleaning.get())
    }

    fn has_garbage(&mut self, scheduler: &Scheduler) -> bool {
        let is_due = self.overdue_since().is_some() || scheduler.is_evicting.get();
        self.may_expire() && (is_due || self.keys.has_leftovers() || !scheduler.met.borrow().is_empty())
    }

    /// Logs a failure to delete expired keys, but not again and again during an outage.
    pub(crate) fn warn_of_cleanup(&mut self, fail: &Fail) {
        if self.state.diagnostics.cleanup_log.admit_warning() {
            tracing::warn!(error = %fail.line(), "cannot delete expired keys; they stay hidden");
        }
    }
}

impl Task {
    /// Waits until no script is paused. Returns whether there is anything to delete.
    pub(crate) async fn has_garbage(&self) -> bool {
        self.until_resumed(false).await;
        self.server().has_garbage(&self.scheduler)
    }

    async fn clean(&self) {
        while self.has_garbage().await {
            let snapshot = self.server().keys.txn().backend().snapshot();
            let result = match snapshot {
                Ok(Some(snapshot)) => self.clean_once(snapshot).await,
                Ok(None) => Some(Err(Fail::of("ERR the backend has no snapshots"))),
                Err(error) => Some(Err(error.into())),
            };
            match result {
                Some(Ok(true)) => {
                    let server = self.server();
                    let lag_ms =
                        server.overdue_since().map_or(0, |due| server.clock.unix_ms().saturating_sub(due));
                    self.scheduler.backpressure.note_cleanup(KEYS_MAX, lag_ms);
                }
                Some(Err(fail)) => return self.server().warn_of_cleanup(&fail),
                // Nothing else is urgent. The next tick continues, when more keys have accumulated for one
                // batch.
                _ => return,
            }
        }
    }

    /// Runs one cleanup transaction. Returns whether more work is waiting.
    pub(crate) async fn clean_once(&self, snapshot: Arc<dyn Backend>) -> Option<Answer<bool>> {
        let is_gateway = self.server().state.is_gateway();
        if is_gateway && !self.server().may_expire() {
            return Some(Ok(false));
        }

        let met = self.scheduler.met.take();
        let evicts = self.scheduler.is_evicting.get();
        let (mut keys, is_active, eviction, excess) = {
            let server = &mut *self.server();
            let mut keys = server.keys.fork_for_cleanup(snapshot, server.clock.unix_ms());
            server.state.diagnostics.health.swept_collections = keys.leftovers();
            server.state.prepare_fork(&mut keys);
            let eviction = server.state.config.eviction;
            let excess = if evicts { server.excess_bytes() } else { 0 };
            if excess > 0 {
                server.keys.lend_victims(&mut keys, eviction.policy, eviction.samples);
            }
            (keys, server.state.config.active_expire, eviction, excess)
        };

        let work = move || {
            let deleted = collect(&mut keys, &met, is_active).and_then(|is_full| {
                if excess > 0 {
                    keys.evict_lent(eviction.samples, excess)?;
                }
                Ok(is_full)
            });
            // An embedded database commits on the connection thread, in the order of its replication stream.
            let committed = (is_gateway && deleted.is_ok()).then(|| keys.commit());
            (keys, deleted, committed)
        };
        let (mut keys, deleted, committed) = self.scheduler.worker(false).await?.run(work).await?;

        if !is_gateway {
            keys.txn().leave_snapshot(self.server().keys.txn_ref());
        }
        let turn = if is_gateway { None } else { self.turn_to_write().await };
        self.until_resumed(false).await;
        let server = &mut *self.server();

        // The role, the settings or the databases may have changed while the worker ran.
        let is_valid = server.may_expire()
            && eviction == server.state.config.eviction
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
        server.state.diagnostics.health.swept_collections = 0;
        drop(turn);

        if evicts {
            self.scheduler.is_evicting.set(false);
            // Without a waiting writer, nobody else would go on before the next tick.
            if result.is_ok() && !self.scheduler.backpressure.awaits_eviction() {
                server.evict_in_background();
            }
        }

        server.serve_waiting();
        Some(result.map(|is_full| {
            is_full || self.scheduler.is_evicting.get() || !self.scheduler.met.borrow().is_empty()
        }))
    }
}

/// Sweeps leftovers, and deletes expired keys in the open transaction. Returns whether more of either may be
/// waiting.
fn collect(keys: &mut Keyspace, met: &[SpaceKey], is_active: bool) -> Answer<bool> {
    // Leftovers in an unavailable region must not hold up expiry.
    let is_swept = keys.sweep().is_ok();
    for (space, key) in met {
        keys.expire_in(*space, key)?;
    }
    let is_full = is_active && keys.expire_due(KEYS_MAX)? == KEYS_MAX;
    Ok(is_full || (is_swept && keys.has_leftovers()))
}
