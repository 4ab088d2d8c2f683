//! A replica's role in its Raft group, apart from the state in raft-rs.
//!
//! Pending proposals and requests belong to the leadership that was last observed. They must be failed when
//! [`RoleState::observe`] reports a change.

use nokv_proto::v1::RaftVote;

use super::contact::Contact;
use super::placement::transfer::Transfer;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Leadership {
    leads: bool,
    term: u64,
}

#[derive(Default)]
pub(super) struct RoleState {
    /// The term and vote to persist.
    vote: RaftVote,
    /// Whether this replica was the leader, and in which term, at the last observation.
    leadership: Leadership,
    ticks_without_leader: u64,
    pub ticks_as_leader: u64,
    /// Whether a leader has sent a message since the replica started.
    pub has_followed: bool,
    /// The term that the clients in this process see; 0 if none.
    pub published_term: u64,
    pub contact: Contact,
    pub transfer: Option<Transfer>,
}

impl RoleState {
    pub fn new(vote: RaftVote) -> Self {
        Self { vote, ..Self::default() }
    }

    pub const fn vote(&self) -> RaftVote {
        self.vote
    }

    pub fn set_vote(&mut self, term: u64, vote: u64) {
        self.vote = RaftVote { term, vote, ..RaftVote::default() };
    }

    /// Records Raft's role and term, and returns whether either has changed.
    pub fn observe(&mut self, leads: bool, term: u64) -> bool {
        let observed = Leadership { leads, term };
        std::mem::replace(&mut self.leadership, observed) != observed
    }

    /// The term at the last observation.
    pub const fn term(&self) -> u64 {
        self.leadership.term
    }

    /// Whether the last observation found this replica the leader in `term`.
    pub fn led_in(&self, term: u64) -> bool {
        self.leadership.leads && self.leadership.term == term
    }

    pub const fn tick(&mut self, leads: bool) {
        self.ticks_without_leader = if leads { 0 } else { self.ticks_without_leader + 1 };
        self.ticks_as_leader = if leads { self.ticks_as_leader + 1 } else { 0 };
    }

    pub const fn on_leader_message(&mut self) {
        self.ticks_without_leader = 0;
        self.has_followed = true;
    }

    /// Ticks since the last message from a leader.
    pub const fn ticks_without_leader(&self) -> u64 {
        self.ticks_without_leader
    }
}
