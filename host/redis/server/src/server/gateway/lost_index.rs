//! Deletes expired keys while the region of the expiry index is unavailable.
//!
//! The gateway then scans all rows of the other regions, again and again, and has their leaders delete the due
//! keys. Large collections wait for the index, because only a transaction deletes them.

use super::expiry::may_expire_actively;
use super::late_regions::region_timeout_ms;
use super::{Frontend, Task};

/// Each page is followed by a pause of this many times its duration, up to `PAUSE_MS_MAX`.
const PAUSE_FACTOR: u64 = 3;
const PAUSE_MS_MAX: u64 = 1000;
/// The index counts as unavailable after this many failed probes in a row.
const PROBES: usize = 3;
/// The pause before the index is probed again.
const PROBE_PAUSE_MS: u64 = 1000;

impl Frontend {
    /// Starts the scans, unless they are running. Call it while the cleanup is blocked.
    pub(super) fn expire_without_index(&self) {
        if self.backlog.is_cleaned_elsewhere() || self.scans_for_expiries.replace(true) {
            return;
        }
        self.spawn(|task| async move {
            if task.is_index_lost().await {
                task.scan_for_expiries().await;
            }
            task.router.sleep(PROBE_PAUSE_MS).await;
            task.scans_for_expiries.set(false);
        });
    }
}

impl Task {
    /// A cleanup that is merely slow must not get a scan of all data on top.
    async fn is_index_lost(&self) -> bool {
        let now_ms = self.server().clock.unix_ms();
        let positions =
            Vec::from_iter(self.server().keys.due_positions(now_ms).into_iter().map(|(_, row)| row));
        for _ in 0..PROBES {
            if !self.router.expiries().is_index_unavailable(positions.clone()).await {
                return false;
            }
        }
        true
    }

    /// Makes one pass over the rows. It ends early if the cleanup is no longer blocked.
    async fn scan_for_expiries(&self) {
        let mut rest = Some(Vec::new());
        while let Some(from) = rest
            && self.backlog.blocked_since.get().is_some()
        {
            let began_ms = self.router.now_ms();
            let (due, next) = self.router.expiries().scan_for_due_keys(from).await;
            rest = next;

            // The cluster may have become a replica; its master then controls expiry.
            if !due.is_empty()
                && (self.load_newer_state().await.is_err() || !may_expire_actively(&self.server()))
            {
                return;
            }
            for keys in due.chunk_by(|one, other| one.space == other.space) {
                self.expire_step(keys, region_timeout_ms(0)).await;
            }

            let spent_ms = self.router.now_ms().saturating_sub(began_ms);
            self.router.sleep((PAUSE_FACTOR * spent_ms).min(PAUSE_MS_MAX)).await;
        }
    }
}
