//! How far the deletion of expired keys is behind, whichever gateway does it.
//!
//! 1. While a cleanup runs, each write that adds an expiring key adds one deletion to the backlog. If the
//!    backlog stays and the oldest due key keeps waiting, those writers are slowed.
//! 2. A gateway that is behind reports that. The others leave the work to it, hand it their backlogs, and slow
//!    their writers with it. Of two that report, the one with the lower id goes on. Without reports, each
//!    works for itself.

use std::cell::Cell;

use tokio::sync::Notify;

use crate::store::backend::Table;

/// A cleanup counts as behind when its lag exceeds this.
pub(super) const BEHIND_MS: u64 = 1000;
/// The minimum interval between two reports. `VALID_MS` is how long a received report stays valid.
const REPORT_MS: u64 = 100;
const VALID_MS: u64 = 3000;
/// Above this lag, writers are slowed if the backlog exceeds `DELETIONS_MAX` or is older than `AGE_MS_MAX`.
const THROTTLE_LAG_MS: u64 = 5000;
const DELETIONS_MAX: usize = 8192;
const AGE_MS_MAX: u64 = 2000;

/// The state of a cleanup.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Report {
    /// The age of the oldest due key.
    pub lag_ms: u64,
    pub slows_writers: bool,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// `None` while no cleanup runs here.
    own: Cell<Option<Report>>,
    /// Another gateway's report, when it arrived, and that gateway's id.
    other: Cell<Option<(Report, u64, u64)>>,
    /// The deletions that writers of expiring keys have added (rule 1).
    deletions: Cell<usize>,
    oldest_ms: Cell<Option<u64>>,
    /// When this gateway last reported that it is behind; `None` if it has since reported that it is not.
    reported_ms: Cell<Option<u64>>,
    /// The cluster time since which cleanup transactions have hung or failed, as while the index is
    /// unavailable.
    pub(super) blocked_since: Cell<Option<u64>>,
    /// The expiry time of the oldest due key that the cleanup of any gateway has last found.
    pub(super) reached_ms: Cell<u64>,
    /// The number of transactions that have added expiries.
    pub(super) transactions: Cell<u64>,
    pub(super) progress: Notify,
}

impl Backlog {
    fn report(&self) -> Option<Report> {
        self.other.get().map(|(report, ..)| report).or(self.own.get())
    }

    /// Returns the lag of the cleanup, or `None` if no cleanup is behind.
    pub(super) fn lag_ms(&self) -> Option<u64> {
        self.report().map(|report| report.lag_ms).filter(|ms| *ms > BEHIND_MS)
    }

    /// Estimates the expiry time of the oldest due key. The scan's position is only a lower bound: it stays
    /// while leaders or another gateway delete the keys. A scan that starts over is at 0, which means
    /// unknown.
    pub(super) fn oldest_due_ms(&self, position_ms: u64) -> u64 {
        if position_ms == 0 { 0 } else { position_ms.max(self.reached_ms.get()) }
    }

    pub(super) fn slows_writers(&self) -> bool {
        self.report().is_some_and(|report| report.slows_writers)
    }

    pub(super) const fn is_cleaned_elsewhere(&self) -> bool {
        self.other.get().is_some()
    }

    pub(super) const fn deletions(&self) -> usize {
        self.deletions.get()
    }

    /// Records writes that have set an expiry.
    pub(super) fn add(&self, writes: usize) {
        if self.report().is_some() {
            self.deletions.set(self.deletions().saturating_add(writes).min(4 * DELETIONS_MAX));
        }
    }

    /// Records the expiries that a committed transaction has set, less those that it has removed.
    pub(super) fn add_rows(&self, changes: &nokv_redis_data::store::changes::Changes) {
        for (_, rows) in changes.tables().filter(|(table, _)| *table == Table::Expiries) {
            let added: isize = rows.iter().map(|(_, put)| if put.is_some() { 1 } else { -1 }).sum();
            self.add(usize::try_from(added).unwrap_or(0));
            self.transactions.set(self.transactions.get() + u64::from(added > 0));
        }
    }

    pub(super) fn begin(&self) {
        self.own.set(Some(Report::default()));
    }

    /// Ends this gateway's cleanup. Returns whether the other gateways must be notified.
    pub(super) fn end(&self) -> bool {
        self.own.set(None);
        self.oldest_ms.set(None);
        if !self.is_cleaned_elsewhere() {
            self.deletions.set(0);
        }
        self.progress.notify_waiters();
        self.reported_ms.take().is_some()
    }

    /// Records a step of the cleanup. Returns a report for the others, if one is due.
    pub(super) fn pay(&self, deleted: usize, lag_ms: u64, now_ms: u64) -> Option<Report> {
        let deletions = self.deletions().saturating_sub(deleted);
        let since_ms = self.oldest_ms.get().unwrap_or(now_ms);
        self.deletions.set(deletions);
        self.oldest_ms.set((deletions > 0).then_some(since_ms));
        let is_overdue = deletions > DELETIONS_MAX || deletions > 0 && now_ms > since_ms + AGE_MS_MAX;
        let report = Report { lag_ms, slows_writers: is_overdue && lag_ms > THROTTLE_LAG_MS };
        self.own.set(Some(report));
        self.progress.notify_waiters();
        let is_due = self.reported_ms.get().map_or(lag_ms > BEHIND_MS, |ms| now_ms >= ms + REPORT_MS);
        (is_due && !self.is_cleaned_elsewhere()).then(|| {
            self.reported_ms.set((lag_ms > BEHIND_MS).then_some(now_ms));
            report
        })
    }

    /// Handles another gateway's report. Returns the backlog to pass on to it.
    pub(super) fn receive(&self, report: Report, sender: u64, own: u64, now_ms: u64) -> usize {
        let yields = report.lag_ms > BEHIND_MS && (sender < own || self.reported_ms.get().is_none());
        self.other.update(|other| {
            yields.then_some((report, now_ms, sender)).or(other.filter(|(.., id)| *id != sender))
        });
        self.progress.notify_waiters();
        if !yields {
            return 0;
        }
        self.reported_ms.set(None);
        self.deletions.take()
    }

    /// Forgets a report that was not renewed.
    pub(super) fn tick(&self, now_ms: u64) {
        self.other.update(|other| other.filter(|(_, ms, _)| now_ms < ms + VALID_MS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two gateways begin to clean, 9 s behind. The second one's clients add `writes` keys for each 256
    /// deletions.
    fn after_three_seconds(writes: usize) -> [Backlog; 2] {
        let [first, second] = [Backlog::default(), Backlog::default()];
        let reports = [&first, &second].map(|backlog| {
            backlog.begin();
            backlog.pay(256, 9000, 0).expect("a report")
        });
        first.receive(reports[1], 2, 1, 0);
        second.receive(reports[0], 1, 2, 0);
        assert!(!first.is_cleaned_elsewhere() && second.is_cleaned_elsewhere() && !second.end());
        for now_ms in (100..=3000).step_by(100) {
            second.add(writes);
            first.add(second.receive(first.pay(256, 9000, now_ms).expect("a report"), 1, 2, now_ms));
        }
        [first, second]
    }

    #[test]
    fn writers_of_all_gateways_are_slowed_only_while_they_outrun_the_cleaner() {
        for (writes, slows) in [(200, false), (300, true)] {
            let states =
                after_three_seconds(writes).map(|backlog| (backlog.slows_writers(), backlog.lag_ms()));
            assert_eq!(states, [(slows, Some(9000)); 2]);
        }
    }

    #[test]
    fn oldest_due_ms_skips_the_keys_that_were_deleted_behind_the_scan() {
        let backlog = Backlog::default();
        backlog.reached_ms.set(23_000);
        assert_eq!([0, 1000, 24_000].map(|position| backlog.oldest_due_ms(position)), [0, 23_000, 24_000]);
    }

    #[test]
    fn a_cleaner_that_falls_silent_holds_up_neither_writers_nor_other_cleaners() {
        let [_, second] = after_three_seconds(300);
        second.tick(3000 + VALID_MS);
        assert!(!second.slows_writers() && !second.is_cleaned_elsewhere());
    }
}
