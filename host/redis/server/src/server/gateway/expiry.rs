//! Deletes expired keys. If one transaction is not enough, the gateway reads the due keys from the expiry
//! index, and their regions' leaders delete them, without a transaction.
//!
//! 1. Any write command deletes an expired key before it looks at it. The leaders get one that changes no
//!    live key, so a stale index entry or a second gateway does no harm.
//! 2. The position of the expiry scan stays. The cleanup transactions that follow delete what the leaders
//!    could not, such as large collections.
//! 3. The work is paced, so that clients keep most of their speed. Deletions of the [backlog](super::backlog)
//!    are made without a pause, and with as many requests in flight as the backlog needs. So the time of a sync
//!    does not limit their rate.
//! 4. Neither a transaction nor a step waits long for one region: see [`super::late_regions`].

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use futures_util::future::join_all;
use nokv_core::formats::redis::{expiry_key, split_expiry_key};

use super::backlog::{BEHIND_MS, Report};
use super::late_regions::{DueKey, region_timeout_ms};
use super::region_expiry::Failure;
use super::signals::Signal;
use super::{Frontend, Task};
use crate::fail::Answer;
use crate::server::state::Server;
use crate::store::backend::{Backend, Table};

/// The index entries of one scan, and the keys that are deleted between two pauses, while there is no backlog.
const SCAN_KEYS: usize = 2048;
const STEP_KEYS: usize = 256;
/// Both grow to this many times the backlog, so that deletion gains on the writers, up to `STEP_KEYS_MAX`.
const CATCH_UP_FACTOR: usize = 4;
const STEP_KEYS_MAX: usize = 16_384;
/// A scan ends early after this many bytes of keys.
const SCAN_BYTES_MAX: usize = 4 << 20;
/// After this many scans of one database, the others get their turn.
const SCANS_MAX: usize = 16;
/// Each step is followed by a pause of this many times its duration, up to `PAUSE_MS_MAX`.
const PAUSE_FACTOR: u64 = 3;
const PAUSE_MS_MAX: u64 = 1000;
/// There are no pauses while deletion lags behind by more than this, so that the backlog cannot grow for
/// ever.
const LAG_MS_MAX: u64 = 300_000;
/// The pause after a failure.
const RETRY_MS: u64 = 1000;

/// The longest delay of one batch of a writer.
pub(super) const THROTTLE_MS_MAX: u64 = 500;

/// Reads up to `limit` entries of the expiry index from `from` on that are due at `now_ms`.
fn due_keys(
    snapshot: &dyn Backend,
    space: u8,
    from: &[u8],
    now_ms: u64,
    limit: usize,
) -> Answer<Vec<DueKey>> {
    let end = expiry_key(space, now_ms + 1, &[]);
    let mut cursor = snapshot.scan_keys(Table::Expiries, from, Some(&end))?;
    let mut due = Vec::new();
    let mut bytes = 0;
    while due.len() < limit && bytes < SCAN_BYTES_MAX && cursor.advance()? {
        let (time, key) = split_expiry_key(cursor.key())?;
        bytes += key.len();
        due.push(DueKey { time, space, name: key.to_vec() });
    }
    Ok(due)
}

impl Task {
    /// Delays a writer of expiring keys until deletion has caught up, but only briefly.
    pub(super) async fn yield_to_expiry(&self) {
        let caught_up = async {
            while self.backlog.slows_writers() {
                self.backlog.progress.notified().await;
            }
        };
        self.router.within(THROTTLE_MS_MAX, caught_up).await;
    }

    pub(super) async fn clean(&self) {
        self.backlog.begin();
        self.clean_while_urgent().await;
        if self.backlog.end() {
            let cleaner = cleaner_id(&self.server());
            self.signal(&Signal::Cleaning(cleaner, Report::default()));
        }
    }

    async fn clean_while_urgent(&self) {
        while self.host.has_garbage().await {
            if self.backlog.is_cleaned_elsewhere()
                && self.scheduler.met.borrow().is_empty()
                && !self.server().keys.has_leftovers()
            {
                break;
            }

            let began_ms = self.router.now_ms();
            self.backlog.blocked_since.update(|since| since.or(Some(self.server().clock.unix_ms())));
            let expired = self.server().state.diagnostics.counters.keys.expired;
            let mut result = match self.cleanup_snapshot().await {
                Ok(snapshot) => self.host.clean_once(snapshot).await,
                Err(fail) => Some(Err(fail)),
            };
            if matches!(result, Some(Ok(_))) {
                self.backlog.blocked_since.set(None);
            }

            let due_ms = self.server().overdue_since();
            // More keys are due than one transaction deletes, or it has lost a conflict while many are.
            if let (Some(Ok(is_full)), Some(due_ms)) = (&result, due_ms)
                && (*is_full || self.expiry_lag_ms(due_ms) > BEHIND_MS)
                && !self.backlog.is_cleaned_elsewhere()
            {
                let deleted = self.server().state.diagnostics.counters.keys.expired.saturating_sub(expired);
                let due_ms = self.backlog.oldest_due_ms(due_ms);
                self.pace_expiry(began_ms, due_ms, (deleted as usize).max(1)).await;
                result = self.expire_at_leaders().await.map(|done| done.map(|()| true));
            }

            match result {
                Some(Ok(true)) => {}
                Some(Err(fail)) => {
                    self.server().warn_of_cleanup(&fail);
                    self.router.sleep(RETRY_MS).await;
                    // A cleanup that is behind keeps its backlog.
                    if self.backlog.lag_ms().is_none() || self.backlog.is_cleaned_elsewhere() {
                        return;
                    }
                }
                // Nothing else is urgent: the next tick goes on, with a larger batch.
                _ => return,
            }
        }

        self.backlog.blocked_since.set(None);
    }

    async fn cleanup_snapshot(&self) -> Answer<Arc<dyn Backend>> {
        self.scheduler.met.borrow_mut().retain(|(space, key)| !self.is_in_late_region(*space, key));
        let keys = self.scheduler.met.borrow().clone();
        let transaction = self.begin_transaction(keys, self.deadline()).await?;
        // The cluster may have become a replica; its master then controls expiry.
        self.load_newer_state().await?;
        transaction.allow_blocking();
        transaction.skip_late_regions();
        Ok(transaction)
    }

    fn expiry_lag_ms(&self, due_ms: u64) -> u64 {
        // A scan that starts over is at time 0 until it has found its first key.
        if due_ms == 0 {
            self.backlog.lag_ms().unwrap_or(0)
        } else {
            self.server().clock.unix_ms().saturating_sub(due_ms)
        }
    }

    /// Records a step that began at `began_ms` and deleted `deleted` keys that expired at `due_ms`. Then
    /// pauses, unless the lag or the backlog is too large.
    pub(super) async fn pace_expiry(&self, began_ms: u64, due_ms: u64, deleted: usize) {
        let lag_ms = self.expiry_lag_ms(due_ms);
        let deletions = self.backlog.deletions();
        if let Some(report) = self.backlog.pay(deleted, lag_ms, self.router.now_ms()) {
            let cleaner = cleaner_id(&self.server());
            self.signal(&Signal::Cleaning(cleaner, report));
        }
        if lag_ms <= LAG_MS_MAX && deletions < STEP_KEYS / 2 {
            let spent_ms = self.router.now_ms().saturating_sub(began_ms).max(1);
            self.router.sleep((PAUSE_FACTOR * spent_ms).min(PAUSE_MS_MAX)).await;
        }
    }

    /// Has the leaders delete due keys, for as long as there are many and most of them can be deleted there.
    pub(super) async fn expire_at_leaders(&self) -> Option<Answer<()>> {
        let now_ms = self.server().clock.unix_ms();
        let positions = self.server().keys.due_positions(now_ms);
        for (space, from) in positions {
            if let Err(fail) = self.expire_space(space, from).await? {
                return Some(Err(fail));
            }
        }
        Some(Ok(()))
    }

    fn step_keys(&self) -> usize {
        (CATCH_UP_FACTOR * self.backlog.deletions()).clamp(STEP_KEYS, STEP_KEYS_MAX)
    }

    async fn expire_space(&self, space: u8, mut from: Vec<u8>) -> Option<Answer<()>> {
        for _ in 0..SCANS_MAX {
            let mut began_ms = self.router.now_ms();
            let snapshot = match self.cleanup_snapshot().await {
                Ok(snapshot) => snapshot,
                Err(fail) => return Some(Err(fail)),
            };

            let now_ms = snapshot.snapshot_ms()?;
            if from >= expiry_key(space, now_ms + 1, &[]) {
                return Some(Ok(()));
            }

            let limit = self.step_keys().max(SCAN_KEYS);
            let scan = move || due_keys(&*snapshot, space, &from, now_ms, limit);
            let due = match self.scheduler.worker(false).await?.run(scan).await? {
                Ok(due) => due,
                Err(fail) => return Some(Err(fail)),
            };

            let wait_ms = region_timeout_ms(self.router.now_ms() - began_ms);
            let mut done = 0;
            for step in due.chunks(self.step_keys()) {
                if !may_expire_actively(&self.server()) || self.backlog.is_cleaned_elsewhere() {
                    return Some(Ok(()));
                }
                let deleted = self.expire_step(step, wait_ms).await;
                done += deleted;
                self.backlog.reached_ms.set(step[0].time);
                self.pace_expiry(began_ms, step[0].time, deleted).await;
                began_ms = self.router.now_ms();
            }

            // A failure is reported by the transaction that follows.
            if due.len() < SCAN_KEYS || done < due.len() / 2 {
                return Some(Ok(()));
            }

            let last = due.last()?;
            from = [&expiry_key(space, last.time, &last.name)[..], &[0]].concat();
        }
        Some(Ok(()))
    }

    /// Sends keys to their leaders, all regions at once. Returns the number of keys that are handled or
    /// deferred.
    pub(super) async fn expire_step(&self, due: &[DueKey], wait_ms: u64) -> usize {
        let steps = self.by_region(due).into_iter().map(async |(region, keys)| {
            let is_late = self.router.expiries().late_regions().contains(region);
            if !is_late {
                match self.expire_in_region(region, &keys, wait_ms).await {
                    Ok(done) => return done,
                    Err(Failure::Refused) => return 0,
                    Err(Failure::Silent) => {}
                }
            }
            let count = keys.len();
            self.router.expiries().late_regions().defer(region, keys, self.router.now_ms());
            count
        });
        join_all(steps).await.into_iter().sum()
    }
}

impl Frontend {
    fn by_region(&self, due: &[DueKey]) -> BTreeMap<u64, Vec<DueKey>> {
        let mut by_region = BTreeMap::<u64, Vec<DueKey>>::new();
        for key in due {
            if let Some(route) = self.router.locate(key.space, &key.name) {
                by_region.entry(route.region).or_default().push(key.clone());
            }
        }
        by_region
    }

    fn is_in_late_region(&self, space: u8, key: &[u8]) -> bool {
        self.router
            .locate(space, key)
            .is_some_and(|route| self.router.expiries().late_regions().contains(route.region))
    }
}

pub(super) fn cleaner_id(server: &Server) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(&server.state.run_id)
}

pub(super) fn may_expire_actively(server: &Server) -> bool {
    server.state.config.active_expire && server.may_expire()
}
