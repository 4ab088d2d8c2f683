//! `CLIENT TRACKING` on a cluster. While any of its clients tracks, a gateway follows the cluster's change
//! feed. So it sees every write, whoever made it and whatever became of that writer.
//!
//! 1. Tracked reads, and writes of tracked keys, run as transactions, whose timestamps the
//!    gateway knows. Their invalidations leave at once, and the feed's copy of them is skipped.
//! 2. The feed may deliver a change while an older read of that key is in flight. The gateway remembers
//!    recent changes, and invalidates such a key right after the reply.
//! 3. If the feed fails or lags by [`LAG_MS_MAX`], all caches are flushed. Until it works again, that is
//!    repeated after each attempt, and every read of a tracking client is invalidated right after its reply.
//! 4. A key that was read with an expiry is invalidated at that time, even if it is deleted later.
//! 5. `WATCH` does not wait for the feed: it delivers the versions that it reads, [at all
//!    gateways](super::peers). So does the write of a `NOLOOP` client, because its own version would hide an
//!    earlier one from a later `WATCH`.

use std::cell::RefMut;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use nokv_redis_data::unit::SpaceKey;

use super::route::OWNER_WAIT_MS;
use super::router::{KeyChanges, KeyFeed};
use super::signals::Signal;
use super::{Frontend, Task};
use crate::commands::Flags;
use crate::fail::Answer;
use crate::planted::{self, Bug};
use crate::server::clients::client::ClientRef;
use crate::server::clients::tracking::Changed;
use crate::server::pending::Pending;
use crate::server::state::State;
use crate::store::effects::Effects;

/// The longest time between two polls of the feed. A change ends the pause, but only after twice the duration of the
/// last poll.
const PAUSE_MS_MAX: u64 = 250;
/// The longest time that one poll may take.
const LAG_MS_MAX: u64 = 3000;
/// The longest time from a commit to its invalidations, or to the flush of all caches: a poll that has just
/// missed it, a pause, and another poll.
pub(super) const PENDING_MS_MAX: u64 = 2 * LAG_MS_MAX + PAUSE_MS_MAX + 1000;
/// The pause after a failure.
const RETRY_MS: u64 = 500;
/// The keys in one generation of recent changes.
const RECENT_MAX: usize = 1 << 16;

/// What a gateway knows of recent changes, by the hashes of their keys.
#[derive(Default)]
pub(super) struct ChangeLog {
    hasher: RandomState,
    /// The last commit of each key, in a newer and an older generation.
    recent: [HashMap<u64, u64>; 2],
    /// Changes up to this timestamp may be missing from `recent`.
    forgotten: u64,
    /// All caches were flushed after this commit.
    flushed: u64,
    /// The feed has delivered all commits up to this timestamp.
    delivered: u64,
    /// The commits and keys that this gateway has invalidated, and that the feed has not delivered yet.
    own: BTreeSet<(u64, u64)>,
    /// The tracked reads of this gateway's last transaction. A script need not declare them.
    read: Vec<Vec<u8>>,
    /// Whether the feed is failing or too slow, so that changes may be missed.
    is_blind: bool,
}

impl ChangeLog {
    fn note(&mut self, commit: u64, key: &[u8]) -> u64 {
        if self.recent[0].len() >= RECENT_MAX {
            self.recent.swap(0, 1);
            self.forgotten = self.recent[0].drain().map(|(_, commit)| commit).fold(self.forgotten, u64::max);
        }
        let hash = self.hasher.hash_one(key);
        let last = self.recent[0].entry(hash).or_default();
        *last = commit.max(*last);
        hash
    }

    /// Returns whether a key may have changed after `snapshot`, without an invalidation that is still to
    /// come.
    fn is_outdated(&self, key: &[u8], snapshot: u64) -> bool {
        let hash = self.hasher.hash_one(key);
        self.is_blind
            || snapshot < self.forgotten.max(self.flushed)
            || self.recent.iter().any(|recent| recent.get(&hash).is_some_and(|commit| *commit > snapshot))
    }
}

impl Frontend {
    fn log(&self) -> Option<RefMut<'_, ChangeLog>> {
        RefMut::filter_map(self.change_log.borrow_mut(), Option::as_mut).ok()
    }

    /// Starts to follow the change feed, unless that is under way. Every later snapshot is newer than its
    /// position.
    pub(super) fn start_feed(&self) {
        if self.log().is_none() {
            let after = self.router.newest_timestamp();
            self.change_log.replace(Some(ChangeLog { delivered: after, ..ChangeLog::default() }));
            self.announce_tracking(true);
            self.spawn(|task| async move { task.follow_changes(after).await });
        }
    }

    /// Flushes the caches of all clients, because of a commit that has changed any number of keys.
    pub(super) fn flush_caches(&self, state: &mut State, commit: u64) {
        let Some(mut log) = self.log() else { return };
        log.flushed = log.flushed.max(commit);
        state.tell_trackers(Changed {
            by: None,
            written: &[],
            overdue: &[],
            read: Vec::new(),
            are_all: true,
        });
    }

    /// Flushes the caches for a `SWAPDB` up to the timestamp `swapped`, unless that is done.
    pub(super) fn deliver_swap(&self, state: &mut State, swapped: u64) {
        if self.log().is_some_and(|log| log.flushed < swapped) {
            self.flush_caches(state, swapped);
        }
    }

    /// Sends the invalidations for these versions of keys ahead of the feed, unless they have been sent.
    pub(super) fn deliver_changes(&self, state: &mut State, versions: Vec<(u64, SpaceKey)>) {
        if planted::is(Bug::WatchesOvertakeInvalidations) {
            return;
        }
        let Some(mut log) = self.log() else {
            return;
        };
        let sent = log.delivered.max(log.flushed);
        let mut written = Vec::new();
        for (version, (space, key)) in versions.into_iter().filter(|(version, _)| *version > sent) {
            let hash = log.note(version, &key);
            // Without the feed, nothing would ever remove the entry.
            if log.is_blind || log.own.insert((version, hash)) {
                written.push((state.clients.tracking.was_read_before(&key, version), (space, key)));
            }
        }
        state.invalidate_remote_writes(written);
    }

    /// Prepares the invalidations for a transaction of this gateway, which has committed at `commit`.
    pub(crate) fn note_own_commit(&self, effects: &Effects, commit: u64) {
        if effects.is_flushed {
            self.signal(&Signal::Flushed(commit));
        }
        let Some(mut log) = self.log() else { return };
        log.read = effects.read.iter().map(|(_, key)| key.clone()).collect();
        if log.is_blind {
            return;
        }
        if effects.is_flushed {
            log.flushed = log.flushed.max(commit);
        }
        for (_, key) in &effects.touched {
            let hash = log.note(commit, key);
            log.own.insert((commit, hash));
        }
    }

    /// Invalidates the keys that units have read at `snapshot` if they are outdated already, and schedules
    /// the invalidation of keys that expire. Call it after the units' replies.
    pub(super) fn check_cached(
        &self,
        state: &mut State,
        client: &ClientRef,
        units: &[Pending],
        snapshot: u64,
        expiries: &HashMap<Vec<u8>, u64>,
    ) {
        let id = client.borrow().id;
        let reads = units.iter().filter(|unit| unit.flags.has(Flags::READ) || unit.flags.has(Flags::SCRIPT));
        let read = self.log().map(|log| log.read.clone()).unwrap_or_default();
        let keys: BTreeSet<&Vec<u8>> =
            reads.flat_map(|unit| &unit.keys).map(|(_, key)| key).chain(&read).collect();
        let is_announced = self.is_tracking_announced();
        for key in keys {
            if !is_announced || self.log().is_none_or(|log| log.is_outdated(key, snapshot)) {
                state.invalidate_for(id, key);
            } else if let Some(expires_at) = expiries.get(key) {
                state.clients.invalidate_at(id, key, snapshot, *expires_at);
            }
        }
    }

    fn apply_changes(&self, state: &mut State, changes: KeyChanges) {
        let Some(mut log) = self.log() else { return };
        let mut written = Vec::new();
        for (commit, (space, key)) in changes.keys {
            let hash = log.note(commit, &key);
            if commit > log.flushed && !log.own.contains(&(commit, hash)) {
                written.push((state.clients.tracking.was_read_before(&key, commit), (space, key)));
            }
        }
        log.delivered = log.delivered.max(changes.until);
        log.own = log.own.split_off(&(changes.until + 1, 0));
        state.invalidate_remote_writes(written);
    }

    /// Records that the feed has failed (`None`), or works again from the timestamp `resumed` on, and flushes
    /// the caches of clients.
    fn set_feed_state(&self, state: &mut State, resumed: Option<u64>) {
        let Some(mut log) = self.log().filter(|log| log.is_blind || resumed.is_none()) else { return };
        let was_blind = std::mem::replace(&mut log.is_blind, resumed.is_none());
        log.own.clear();
        match resumed {
            // A cache may have been filled again through a connection that does not track.
            None if was_blind => {}
            Some(_) => {
                tracing::info!("the change feed works again: clients may cache keys")
            }
            None => {
                tracing::warn!("the change feed is unavailable or slow: flushing the caches of clients")
            }
        }
        drop(log);
        self.flush_caches(state, resumed.unwrap_or_default());
    }
}

impl Task {
    /// Follows the feed until no client tracks.
    async fn follow_changes(&self, after: u64) {
        let mut after = Some(after);
        let mut feed = None;
        while self.server().state.clients.tracking.is_on() {
            let began_ms = self.router.now_ms();
            let polled = self.router.within(LAG_MS_MAX, self.poll_changes(&mut feed, after.take())).await;
            if let (Some(Ok(())), Some(feed)) = (&polled, &mut feed) {
                let rest_ms = (2 * (self.router.now_ms() - began_ms)).min(PAUSE_MS_MAX);
                self.router.sleep(rest_ms).await;
                feed.wait(PAUSE_MS_MAX - rest_ms).await;
                continue;
            }
            tracing::debug!(result = ?polled, "a poll of the change feed failed");
            feed = None;
            self.set_feed_state(&mut self.server().state, None);
            self.router.sleep(RETRY_MS).await;
        }
        self.change_log.take();
        self.announce_tracking(false);
    }

    /// Reads the feed up to the present. A new feed starts after `after`, or at the current timestamp.
    async fn poll_changes(&self, slot: &mut Option<Box<dyn KeyFeed>>, after: Option<u64>) -> Answer<()> {
        let (feed, opened) = match slot.take() {
            Some(feed) => (feed, None),
            None => {
                if after.is_none() {
                    self.router.synchronize(self.deadline()).await?;
                }
                let after = after.unwrap_or_else(|| self.router.newest_timestamp());
                (self.router.changes(after, false).await?, Some(after))
            }
        };
        let feed = slot.insert(feed);

        loop {
            let changes = feed.next().await?;
            // The feed can be faster than the reply to a commit of this gateway.
            let owners = &self.scheduler.owners;
            let keys = changes.keys.iter().map(|(_, (space, key))| (*space, &key[..]));
            let owned = owners.owned_by_others(keys, None);
            if !owned.is_empty() {
                self.router.within(OWNER_WAIT_MS, owners.enqueue(&owned).granted()).await;
            }

            let is_caught_up = changes.is_caught_up;
            self.apply_changes(&mut self.server().state, changes);
            if is_caught_up {
                break;
            }
        }

        // SWAPDB changes no key.
        self.catch_up(self.deadline()).await?;
        if opened.is_some() {
            self.set_feed_state(&mut self.server().state, opened);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_outdated_by_a_later_change_even_if_that_is_forgotten() {
        let mut log = ChangeLog::default();
        log.note(10, b"key");
        assert!(log.is_outdated(b"key", 9));
        assert!(!log.is_outdated(b"key", 10) && !log.is_outdated(b"other", 9));
        for number in 0..3 * RECENT_MAX {
            log.note(20, &number.to_be_bytes());
        }
        assert!(log.recent.iter().all(|recent| recent.len() <= RECENT_MAX));
        assert!(log.is_outdated(b"key", 9) && !log.is_outdated(b"key", 20));
    }
}
