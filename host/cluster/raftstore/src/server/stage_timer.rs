//! Times the stages of the event loop's writes, and passes the store's counts to its [`Diagnostics`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nokv_db::{MemIndex, Vfs};

use super::diagnostics::{Diagnostics, Event, Timed};
use crate::group::raft::LogPosition;
use crate::store::Store;
use crate::store::reporting::activity::Activity;

/// At most this many commits are timed at once, because each is checked in every iteration.
const COMMITS_MAX: usize = 32;
/// Interval between samples of the most requested keys. A sample counts one second.
const KEYS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StageTimer {
    diagnostics: Diagnostics,
    /// For each region, the one entry whose commit is being timed, and when it was proposed.
    commits: BTreeMap<u64, (LogPosition, Instant)>,
    /// The start of the current stage.
    since: Instant,
    next_keys: Instant,
}

impl StageTimer {
    pub fn new(diagnostics: Diagnostics) -> Self {
        Self { diagnostics, commits: BTreeMap::new(), since: Instant::now(), next_keys: Instant::now() }
    }

    /// Starts timing the commits of new proposals, and records those that have committed. Call it after
    /// [`Store::work_on`].
    pub fn proposed<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>) {
        self.since = Instant::now();
        self.end_commits(store);
        for (region, entry) in store.proposals().take(COMMITS_MAX - self.commits.len()) {
            self.commits.entry(region).or_insert((entry, self.since));
        }
    }

    /// Records the apply time, the elections and, once a second, the most requested keys. Call it after
    /// [`Store::apply_on`].
    pub fn finished<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>, activity: &Activity) {
        if activity.applied_bytes > 0 {
            self.diagnostics.record(Timed::Apply, self.since.elapsed());
        }
        if activity.elections > 0 {
            self.diagnostics.count(Event::Election, activity.elections);
        }
        if self.since >= self.next_keys {
            self.next_keys = self.since + KEYS_INTERVAL;
            self.diagnostics.update(self.since, store.busy_keys());
        }
    }

    fn end_commits<V: Vfs, I: MemIndex>(&mut self, store: &Store<V, I>) {
        self.commits.retain(|region, (entry, start)| {
            let is_committed = store.is_committed(*region, *entry);
            if is_committed == Some(true) {
                self.diagnostics.record(Timed::Commit, self.since - *start);
            }
            is_committed == Some(false)
        });
    }
}
