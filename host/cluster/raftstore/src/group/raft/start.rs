//! A member's options and initial state, and their validation.
//!
//! raft-rs panics, at startup or days later, on a log with a gap, a commit index past the log's end and the
//! like. So the state is validated before the first call. A member whose log fails is lost and must be
//! replaced under a new id.

use nokv_proto::v1::{RaftEntry, RaftMembers};
use raft::{Config, NO_LIMIT};

use super::{HardState, LogPosition, NUMBER_MAX, change, check};

/// Raft timing and size limits. All members of a group should use the same options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftOptions {
    /// The election timeout in ticks. A follower waits a random time between this and twice this. A leader
    /// that hears from no quorum for this long steps down.
    pub election_ticks: usize,
    /// Ticks between heartbeats. Must be less than `election_ticks`.
    pub heartbeat_ticks: usize,
    /// Maximum bytes of entries per message. A larger entry is sent alone.
    pub message_bytes_max: u64,
    /// Maximum unacknowledged append messages per follower.
    pub inflight_messages_max: usize,
    /// Maximum bytes of uncommitted proposals at a leader. A single proposal is always admitted.
    pub uncommitted_bytes_max: u64,
    /// Bytes of log kept in memory for lagging members. A store reads older entries from its disk.
    pub log_bytes_kept: usize,
}

impl RaftOptions {
    /// Returns the Raft options of a cluster node, which ticks every 50 ms.
    #[must_use]
    pub fn of_node() -> Self {
        Self { election_ticks: 8, heartbeat_ticks: 2, ..Self::default() }
    }
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            election_ticks: 10,
            heartbeat_ticks: 1,
            message_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            uncommitted_bytes_max: 32 << 20,
            log_bytes_kept: 32 << 20,
        }
    }
}

/// The state from which a member starts.
#[derive(Debug, Clone, Default)]
pub struct Start {
    /// The member's id. It must never be reused, not even by this member after it has lost its log.
    pub id: u64,
    /// The group's membership as of the last applied entry. If it is empty, the member waits for a snapshot.
    pub members: RaftMembers,
    /// The persisted term, vote and commit index.
    pub hard: HardState,
    /// The last entry whose effects are persisted.
    pub applied: LogPosition,
    /// The log position just before the first of `entries`.
    pub before: LogPosition,
    /// The persisted log entries.
    pub entries: Vec<RaftEntry>,
    /// The Raft group's timeouts and size limits.
    pub options: RaftOptions,
    /// Seed of the randomized election timeouts. Members may share a seed.
    pub seed: u64,
}

impl Start {
    /// The initial state of a member of a new group. All members must be given the same `voters`.
    #[must_use]
    pub fn of_new_group(id: u64, voters: &[u64], seed: u64) -> Self {
        let before = LogPosition { term: 1, index: 1 };
        Self {
            id,
            members: RaftMembers { voters: voters.to_vec(), ..RaftMembers::default() },
            hard: HardState { term: 1, vote: 0, commit: 1 },
            applied: before,
            before,
            seed,
            ..Self::default()
        }
    }

    /// The initial state of a member that joins an existing group. It is empty and waits for a snapshot.
    #[must_use]
    pub fn of_new_member(id: u64, seed: u64) -> Self {
        Self { id, seed, ..Self::default() }
    }

    /// Validates the state and returns the commit index to start with.
    pub(super) fn check(&self) -> Result<u64, BadLog> {
        let bad = |what| Err(BadLog { id: self.id, what });
        if self.id == 0 {
            return bad("the member id is 0");
        }

        let members = &self.members;
        let before = self.before;
        if *members == RaftMembers::default() {
            if before != LogPosition::default() || !self.entries.is_empty() || self.applied != before {
                return bad("there is a log, but no members");
            }
        } else if let Err(what) = change::check_members(members) {
            return bad(what);
        } else if before.index == 0 || before.term == 0 {
            return bad("the log must start after a term and index of at least 1");
        }

        let last = match check::check_entries(before, &self.entries, self.hard.term) {
            Ok(last) => last,
            Err(what) => return bad(what),
        };
        if self.hard.term < last.term || self.hard.term > NUMBER_MAX || last.index > NUMBER_MAX {
            return bad("the term is inconsistent with the log");
        }
        if self.hard.term == 0 && self.hard.vote != 0 {
            return bad("there is a vote, but no term");
        }
        if self.hard.commit > last.index {
            return bad("committed entries are missing at the end of the log");
        }

        let applied = self.applied;
        if applied.index < before.index {
            return bad("entries are missing between the applied index and the log");
        }
        let term_there = match applied.index - before.index {
            0 => Some(before.term),
            n => usize::try_from(n - 1).ok().and_then(|n| self.entries.get(n)).map(|entry| entry.term),
        };
        if term_there != Some(applied.term) {
            return bad("the applied entry is not in the log");
        }
        Ok(self.hard.commit.max(applied.index))
    }

    pub(super) fn config(&self) -> Config {
        Config {
            id: self.id,
            election_tick: self.options.election_ticks,
            heartbeat_tick: self.options.heartbeat_ticks,
            applied: self.applied.index,
            max_size_per_msg: self.options.message_bytes_max,
            max_inflight_msgs: self.options.inflight_messages_max,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: self.options.uncommitted_bytes_max,
            // No limit is needed: NoKV reads committed entries from the log itself, in batches, and raft-rs
            // only tracks their index.
            max_committed_size_per_ready: NO_LIMIT,
            ..Config::default()
        }
    }
}

/// A member cannot start: its log is corrupt or incomplete, or its options are inconsistent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("member {id} cannot start: {what}")]
pub struct BadLog {
    /// The member's id.
    pub id: u64,
    /// A description of what is wrong with the member's log or options.
    pub what: &'static str,
}
