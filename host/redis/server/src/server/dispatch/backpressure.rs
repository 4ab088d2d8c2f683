//! Parks the writers of an embedded database while its background work is behind. The connection thread does
//! not wait, and no reader is parked.
//!
//! | behind | who is parked | until |
//! |---|---|---|
//! | flushes or compactions | all writers, in the order of arrival | the store's pace is free |
//! | expiry, by [`EXPIRY_LAG_MS`] | writers that add expiring keys, and those that have left the inline route | two keys have been deleted for each new one |
//! | eviction, which reads the disk | writers that add data, in the order of arrival | the data fits, or a batch was evicted for this writer |
//!
//! The waits return `None` if they cannot finish: a semaphore was closed, or the job that waits for the store
//! panicked. The caller must then not write.

use std::cell::Cell;

use nokv_db::internal::WritePace;
use tokio::sync::{Notify, Semaphore};

use super::Task;
use super::scheduler::Turn;
use crate::server::memory::eviction::Evicted;
use crate::server::state::Server;
use crate::store::backend::Table;
use crate::store::changes::Changes;
use crate::store::keyspace::Keyspace;

/// Expiry is behind when a key is this long overdue.
const EXPIRY_LAG_MS: u64 = 1000;
/// Keys that expiry then deletes for each new expiring key.
const DELETED_PER_ADDED: i64 = 2;
/// After this many cleanups that evict nothing, because they fail or conflict, a writer is let through.
const EMPTY_CLEANUPS_MAX: usize = 16;

pub(in crate::server) struct Backpressure {
    /// The writers that wait for the store. Only the first one watches it.
    stall_queue: Semaphore,
    /// Whether the first of those writers is waiting for the store's pace.
    is_stalled: Cell<bool>,
    /// The writers that wait for eviction. Only the first one evicts.
    eviction_queue: Semaphore,
    /// While expiry is behind: the deletions that writers have not used up. Otherwise `None`.
    expiry_credit: Cell<Option<i64>>,
    cleaned: Notify,
}

/// How many more expiry rows there are after `changes`.
fn added_expiries(changes: &Changes) -> i64 {
    let rows =
        changes.tables().filter(|(table, _)| *table == Table::Expiries).flat_map(|(_, rows)| rows.iter());
    rows.map(|(_, put)| if put.is_some() { 1 } else { -1 }).sum()
}

impl Backpressure {
    pub(super) fn new() -> Self {
        Self {
            stall_queue: Semaphore::new(1),
            eviction_queue: Semaphore::new(1),
            is_stalled: Cell::new(false),
            expiry_credit: Cell::new(None),
            cleaned: Notify::new(),
        }
    }

    /// Whether the open transaction of `keys`, which writes, must be parked.
    pub(super) fn parks(&self, keys: &Keyspace) -> bool {
        let txn = keys.txn_ref();
        self.is_stalled.get()
            || txn.backend().write_pace() != WritePace::Free
            || (self.lacks_expiry_credit() && added_expiries(txn.changes()) > 0)
    }

    pub(super) fn awaits_eviction(&self) -> bool {
        self.eviction_queue.available_permits() == 0
    }

    fn lacks_expiry_credit(&self) -> bool {
        self.expiry_credit.get().is_some_and(|credit| credit <= 0)
    }

    /// Records a client's commit.
    pub(in crate::server) fn note_commit(&self, changes: &Changes) {
        if let Some(credit) = self.expiry_credit.get() {
            self.expiry_credit.set(Some(credit - DELETED_PER_ADDED * added_expiries(changes).max(0)));
        }
    }

    /// Records a cleanup of `deleted` keys, after which the oldest one is `lag_ms` overdue. Unused credit
    /// lapses.
    pub(super) fn note_cleanup(&self, deleted: usize, lag_ms: u64) {
        let credit = self.expiry_credit.get().unwrap_or(0).min(0) + deleted as i64;
        self.expiry_credit.set((lag_ms >= EXPIRY_LAG_MS).then_some(credit));
        self.cleaned.notify_waiters();
    }
}

impl Task {
    fn write_pace(&self) -> WritePace {
        self.server().keys.txn_ref().backend().write_pace()
    }

    /// Parks a client's writer, before it owns any key.
    pub(super) async fn until_admitted(&self) -> Option<()> {
        let pressure = &self.scheduler.backpressure;
        while pressure.lacks_expiry_credit() {
            pressure.cleaned.notified().await;
        }
        self.until_writable().await
    }

    /// Parks a writer while cold keys are evicted. Returns `Some(false)` if there is no room, and no key
    /// can be evicted.
    pub(super) async fn until_evicted(&self) -> Option<bool> {
        let pressure = &self.scheduler.backpressure;
        let _first = pressure.eviction_queue.acquire().await.ok()?;
        let evicted_before = self.server().state.diagnostics.counters.keys.evicted;
        for _ in 0..EMPTY_CLEANUPS_MAX {
            self.until_resumed(true).await;
            let time_limit = self.server().state.config.eviction.patience();
            let result = self.server().evict_to_limit(time_limit);
            if result != Evicted::Loading
                || self.server().state.diagnostics.counters.keys.evicted != evicted_before
            {
                return Some(result != Evicted::NoCandidate);
            }
            pressure.cleaned.notified().await;
        }
        Some(true)
    }

    async fn until_writable(&self) -> Option<()> {
        let backpressure = &self.scheduler.backpressure;
        let _first = backpressure.stall_queue.acquire().await.ok()?;
        while self.write_pace() != WritePace::Free {
            let backend = self.server().keys.txn_ref().backend().clone();
            backpressure.is_stalled.set(true);
            let waited = self.scheduler.committer().run(move || backend.wait_for_write_pace()).await;
            backpressure.is_stalled.set(false);
            waited?;
        }
        Some(())
    }

    /// Acquires the commit lock at a moment when a commit will not block. The lock is not held during a
    /// stall, because some readers need it too.
    pub(super) async fn turn_to_write(&self) -> Option<Turn<'_>> {
        loop {
            let turn = self.scheduler.turn().await?;
            if self.write_pace() != WritePace::Stopped {
                return Some(turn);
            }
            drop(turn);
            self.until_writable().await?;
        }
    }
}

impl Server {
    /// Whether a commit would block the connection thread while it has clients to serve.
    pub(crate) fn are_writes_stopped(&self) -> bool {
        self.state.scheduler.is_some() && self.keys.txn_ref().backend().write_pace() == WritePace::Stopped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::changes::Put;

    fn expiries(added: u8, deleted: u8) -> Changes {
        let mut changes = Changes::default();
        (0..added).for_each(|n| {
            changes.put(Table::Expiries, &[0, n], Put { value: Vec::new(), kind: 0, expires_at: 0 })
        });
        (0..deleted).for_each(|n| changes.delete(Table::Expiries, &[1, n]));
        changes
    }

    #[test]
    fn lagging_expiry_admits_one_new_key_for_two_deleted_ones() {
        let pressure = Backpressure::new();
        pressure.note_commit(&expiries(200, 0));
        assert!(!pressure.lacks_expiry_credit());
        pressure.note_cleanup(100, EXPIRY_LAG_MS);
        pressure.note_commit(&expiries(200, 151));
        assert!(!pressure.lacks_expiry_credit());
        pressure.note_commit(&expiries(101, 0));
        for is_paid in [false, false, true] {
            pressure.note_cleanup(100, EXPIRY_LAG_MS);
            assert_eq!(pressure.lacks_expiry_credit(), !is_paid);
        }
        pressure.note_commit(&expiries(200, 0));
        pressure.note_cleanup(0, EXPIRY_LAG_MS - 1);
        assert!(!pressure.lacks_expiry_credit());
    }
}
