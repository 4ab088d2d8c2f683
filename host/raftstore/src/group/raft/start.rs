//! What a member starts from, and whether the crate can live with it.
//!
//! The crate panics on a log with a hole, a commit index behind its end and the like, at the start or days later. So all of
//! it is checked here, before the first call. A log that fails is damaged: its member is lost, and comes back under a new id.

use nokv_proto::v1::{RaftEntry, RaftMembers};
use raft::{Config, NO_LIMIT};

use super::{HardState, LogPosition, NUMBER_MAX, change, check};

/// How a group behaves. All members of a group should have the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftOptions {
    /// Ticks without a leader after which a follower stands for election: chance picks between this and twice this. A
    /// leader that hears from no quorum for so long steps down.
    pub election_ticks: usize,
    /// Ticks from one heartbeat to the next. Less than `election_ticks`.
    pub heartbeat_ticks: usize,
    /// Bytes of entries in one message. A longer entry has a message of its own.
    pub message_bytes_max: u64,
    /// Messages with entries that a follower has not acknowledged yet. Soft: a heartbeat's answer lets one more pass.
    pub inflight_messages_max: usize,
    /// Bytes of data that a leader has proposed and that are not committed yet. One proposal always passes.
    pub uncommitted_bytes_max: u64,
    /// Bytes of entries that a member keeps in memory while others lack them. Who lags further needs a snapshot.
    pub log_bytes_kept: usize,
}

impl RaftOptions {
    /// Those of a node, whose ticks take 50 ms.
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

/// What a member starts from.
#[derive(Debug, Clone, Default)]
pub struct Start {
    /// Its id. It is never used again for another member, or for this one after it lost its log.
    pub id: u64,
    /// The members as they were when `applied` was applied. Without any, it waits for a snapshot.
    pub members: RaftMembers,
    /// Its vote and term.
    pub hard: HardState,
    /// The last entry whose effects are stored.
    pub applied: LogPosition,
    /// Place right before the first entry of `entries`.
    pub before: LogPosition,
    /// Its log.
    pub entries: Vec<RaftEntry>,
    /// Options of the group.
    pub options: RaftOptions,
    /// Picks its election timeouts. Members may have the same.
    pub seed: u64,
}

impl Start {
    /// The first start of a member of a new group. All of them have to be given the same members.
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

    /// The first start of a member that joins a group: it knows nothing, and waits for a snapshot.
    #[must_use]
    pub fn of_new_member(id: u64, seed: u64) -> Self {
        Self { id, seed, ..Self::default() }
    }

    /// Checks all of it, and gives the commit index to start with.
    pub(super) fn check(&self) -> Result<u64, BadLog> {
        let bad = |what| Err(BadLog { id: self.id, what });
        if self.id == 0 {
            return bad("0 is no id");
        }
        let (members, before) = (&self.members, self.before);
        if *members == RaftMembers::default() {
            if before != LogPosition::default() || !self.entries.is_empty() || self.applied != before {
                return bad("there is a log, but no members");
            }
        } else if let Err(what) = change::check_members(members) {
            return bad(what);
        } else if before.index == 0 || before.term == 0 {
            return bad("the log of a group begins behind a place of term and index 1 or higher");
        }
        let last = match check::check_entries(before, &self.entries, self.hard.term) {
            Ok(last) => last,
            Err(what) => return bad(what),
        };
        if self.hard.term < last.term || self.hard.term > NUMBER_MAX || last.index > NUMBER_MAX {
            return bad("the term is not one that this log can have");
        }
        if self.hard.term == 0 && self.hard.vote != 0 {
            return bad("there is a vote, but no term");
        }
        if self.hard.commit > last.index {
            return bad("committed entries are missing at the end of the log");
        }
        let applied = self.applied;
        if applied.index < before.index {
            return bad("entries are missing between what is applied and the log");
        }
        let term_there = match applied.index - before.index {
            0 => Some(before.term),
            n => usize::try_from(n - 1).ok().and_then(|n| self.entries.get(n)).map(|entry| entry.term),
        };
        if term_there != Some(applied.term) {
            return bad("what is applied does not stand in the log");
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
            // The seam reads them from the log, in pieces. The crate only counts them.
            max_committed_size_per_ready: NO_LIMIT,
            ..Config::default()
        }
    }
}

/// A start that no member can have: its log is damaged or incomplete, or the options contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("member {id} cannot start: {what}")]
pub struct BadLog {
    /// The member.
    pub id: u64,
    /// What is wrong.
    pub what: &'static str,
}
