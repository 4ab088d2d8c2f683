//! Sends a lagging member the entries that have left the cache. The store reads them from the disk.
//!
//! ```text
//! member_to_fetch_for -> id   the member can take an append, and its next entry is only on disk
//! fetch(id) -> Fetch          the store passes it the entries that it finds, on any thread
//! send_fetched                they become one append; nothing stays in memory
//! ```
//! 1. Only applied entries are fetched. They never change, so a result cannot become outdated.
//! 2. The disk also holds overwritten entries and copies. An entry is taken only if the log has its term at
//!    its index, which identifies it (Raft's Log Matching property).

use nokv_proto::v1::RaftEntry;
use raft::{Progress, ProgressState};

use super::{LogPosition, Raft, Terms, convert};
use crate::planted::{self, Bug};

/// Nothing is fetched for a member with this many unacknowledged appends.
const APPENDS_MAX: usize = 4;

/// Collects the entries for one append.
#[derive(Debug)]
pub(crate) struct Fetch {
    to: u64,
    next: u64,
    last: u64,
    terms: Terms,
    bytes_left: u64,
    entries: Vec<RaftEntry>,
}

impl Fetch {
    /// The index of the entry to find next.
    pub const fn next(&self) -> u64 {
        self.next
    }

    pub const fn is_complete(&self) -> bool {
        self.next > self.last
    }

    /// Takes `entry` if it is the next one of the log, and fits. The first always fits.
    pub fn offer(&mut self, entry: RaftEntry) {
        let is_in_log = self.terms.contains(LogPosition { term: entry.term, index: entry.index })
            || planted::is(Bug::OverwrittenEntriesAreServed);
        if entry.index != self.next || !is_in_log || self.is_complete() {
            return;
        }
        let bytes = (size_of::<RaftEntry>() + entry.data.len()) as u64;
        if bytes > self.bytes_left && !self.entries.is_empty() {
            self.last = self.next - 1;
            return;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.next += 1;
        self.entries.push(entry);
    }
}

/// The last index that a member has, or will have from its pending snapshot.
fn reached(progress: &Progress) -> u64 {
    match progress.state {
        ProgressState::Snapshot => progress.pending_snapshot,
        ProgressState::Probe => progress.next_idx - 1,
        ProgressState::Replicate => progress.matched,
    }
}

impl Raft {
    /// Sets the size of the cache, and whether the caller fetches evicted entries.
    pub(crate) fn configure_log(&mut self, cache_bytes: usize, is_retained: bool) {
        self.log_bytes_kept = cache_bytes;
        self.node.mut_store().is_retained = is_retained;
        self.trim(cache_bytes, false);
    }

    pub(crate) const fn log_bytes_kept(&self) -> usize {
        self.log_bytes_kept
    }

    pub(crate) fn terms(&self) -> &Terms {
        self.node.store().terms()
    }

    /// Adds the applied entries that recovery has found on disk.
    pub(crate) fn recover_log(&mut self, terms: Terms) {
        self.node.mut_store().prepend(terms);
    }

    /// Discards the entries up to `up_to` that are only on disk.
    pub(crate) fn release_log(&mut self, up_to: u64) {
        self.node.mut_store().release(up_to);
    }

    /// The term of the entry before `entries`; 0 if it is unknown.
    pub(crate) fn term_before(&self, entries: &[RaftEntry]) -> u64 {
        entries.first().and_then(|first| self.node.store().term_of(first.index - 1)).unwrap_or(0)
    }

    /// Returns the other members that respond or are being sent a snapshot. Empty unless this member is the
    /// leader.
    fn active_followers(&self) -> impl Iterator<Item = (&u64, &Progress)> {
        self.node.raft.prs().iter().take_while(|_| self.leads()).filter(|(id, progress)| {
            **id != self.id()
                && (progress.recent_active
                    || progress.state == ProgressState::Snapshot
                    || self.active.contains(id))
        })
    }

    /// The index after which active followers need the log. Those that wait for a new snapshot need none of
    /// it.
    pub(crate) fn needed_after(&self) -> u64 {
        let all = self.active_followers().map(|(_, progress)| reached(progress));
        all.filter(|index| index + 1 >= self.first_index()).min().unwrap_or(u64::MAX)
    }

    /// A member that waits for entries from the disk.
    pub(crate) fn member_to_fetch_for(&self) -> Option<u64> {
        let on_disk = self.node.store().first()..=self.node.store().evicted();
        let waiting = self.active_followers().filter(|(_, progress)| {
            on_disk.contains(&progress.next_idx)
                && !progress.is_paused()
                && progress.ins.count() < APPENDS_MAX
        });
        waiting.map(|(id, progress)| (progress.ins.count(), *id)).min().map(|(_, id)| id)
    }

    /// How many other members have acknowledged the log up to `index`, which they do after syncing it.
    pub(crate) fn followers_with(&self, index: u64) -> u32 {
        let raft = &self.node.raft;
        raft.prs().iter().filter(|(id, progress)| **id != raft.id && progress.matched >= index).count() as u32
    }

    /// An upper bound of the fetched appends that active members have yet to acknowledge, besides probes.
    pub(crate) fn fetched_in_flight(&self) -> usize {
        let lagging =
            self.active_followers().filter(|(_, progress)| progress.matched < self.node.store().evicted());
        lagging.map(|(_, progress)| progress.ins.count().min(APPENDS_MAX)).sum()
    }

    /// Begins the next append to member `to`, of at most `bytes_max`.
    pub(crate) fn fetch(&self, to: u64, bytes_max: u64) -> Option<Fetch> {
        let progress = self.node.raft.prs().get(to)?;
        let next = progress.next_idx;
        // A probe is repeated at each heartbeat, so it is short. Other appends reach into the cached entries,
        // or a member would never overtake the eviction.
        let last = if progress.state == ProgressState::Probe { next } else { self.applied_index() };
        Some(Fetch {
            to,
            next,
            last,
            terms: self.node.store().terms().clone(),
            bytes_left: bytes_max,
            entries: Vec::new(),
        })
    }

    /// Sends the fetched entries, if their member still needs them. If there are none, the log has a gap, and
    /// the member gets a snapshot.
    pub(crate) fn send_fetched(&mut self, fetch: Fetch) {
        if fetch.entries.is_empty() {
            tracing::warn!(
                peer = fetch.to,
                index = fetch.next,
                "the Raft log lacks an entry: the replica gets a snapshot"
            );
            self.release_log(fetch.next);
        } else if self.leads() && self.node.raft.prs().get(fetch.to).is_some() {
            self.node.mut_store().fetched = Some(fetch.entries.into_iter().map(convert::entry_in).collect());
            self.node.raft.send_append(fetch.to);
            self.node.mut_store().fetched = None;
        }
    }

    /// Whether member `id` needs or is being sent a snapshot, and the index after which it needs the log.
    pub(crate) fn progress_of(&self, id: u64) -> (bool, u64) {
        match self.node.raft.prs().get(id) {
            Some(progress) if progress.state == ProgressState::Snapshot => (true, reached(progress)),
            Some(progress) if progress.next_idx >= self.first_index() => (false, reached(progress)),
            progress => (progress.is_some(), self.last_index()),
        }
    }
}
