//! How a replica keeps contact with its peers, and the early election that it starts when its leader's store
//! is down.
//!
//! 1. An early election is an ordinary one with pre-votes. Voters that still hear the leader ignore it, so it
//!    succeeds only if a majority has lost the leader.
//! 2. The remaining voters take turns, one tick apart, in an order that depends on the region. That spreads
//!    the leaders.
//! 3. A voter ignores the pre-vote request of a later one whose log is no better. So two voters that stand at
//!    the same time do not split the vote.

use nokv_proto::v1::RaftMessage;

use super::Group;
use super::raft::HeartbeatFilter;
use super::reads::confirm::Rounds;

/// An early election is tried for this many ticks. After that, only Raft's election timeout applies.
const EARLY_TICKS: usize = 8;

/// The state of a replica's exchanges with its peers that raft-rs does not keep.
#[derive(Debug, Default)]
pub(super) struct Contact {
    pub rounds: Rounds,
    heartbeats: HeartbeatFilter,
    election: Option<EarlyElection>,
    candidacy: Candidacy,
}

/// The last term in which this replica was a candidate, and when that was first seen.
#[derive(Debug, Default)]
struct Candidacy {
    term: u64,
    since_ms: u64,
}

#[derive(Debug)]
struct EarlyElection {
    /// The term of the lost leader.
    term: u64,
    /// The remaining voters, in the order in which they campaign.
    order: Vec<u64>,
    ticks: usize,
}

impl Group {
    /// Ticks Raft, and repeats the ReadIndex and pre-vote requests that are still unanswered.
    pub(super) fn tick_contact(&mut self) {
        self.raft.tick_filtered(&mut self.role.contact.heartbeats);
        self.tick_rounds();
        if let Some(election) = &mut self.role.contact.election {
            election.ticks += 1;
            self.stand_early();
        }
    }

    /// Whether this replica became a candidate less than `delay_ms` ago. It must not be ticked then: with
    /// slow disks it would time out before the votes are durable, in every term.
    pub(crate) fn awaits_slow_votes(&mut self, now_ms: u64, delay_ms: u64) -> bool {
        if !self.raft.awaits_votes() {
            return false;
        }
        let term = self.raft.term();
        let candidacy = &mut self.role.contact.candidacy;
        if candidacy.term != term {
            *candidacy = Candidacy { term, since_ms: now_ms };
        }
        now_ms < candidacy.since_ms + delay_ms
    }

    /// Whether this replica has heard from a leader since it started.
    pub(crate) const fn has_followed(&self) -> bool {
        self.role.has_followed
    }

    /// Whether this replica follows a leader on `store`, which must be another store.
    pub(crate) fn follows_store(&self, store: u64) -> bool {
        let leader = self.raft.leader();
        self.region().peers.iter().any(|peer| Some(peer.id) == leader && peer.store == store)
    }

    /// Starts an early election, because the leader's store is down.
    pub(crate) fn on_leader_down(&mut self) {
        let mut order = self.raft.members().voters.clone();
        order.retain(|id| Some(*id) != self.raft.leader());
        // Region ids are allocated at regular distances, so they are hashed.
        let first = nokv_db::core::splitmix::nth(self.region().id, 0) % order.len().max(1) as u64;
        order.rotate_left(first as usize);
        self.role.contact.election = Some(EarlyElection { term: self.raft.term(), order, ticks: 0 });
        self.raft.forget_leader();
        self.stand_early();
    }

    /// Returns the early election in progress. It ends when it times out, a leader is known, or a candidate
    /// has won the pre-vote.
    fn early_election(&self) -> Option<&EarlyElection> {
        self.role.contact.election.as_ref().filter(|election| {
            election.ticks < EARLY_TICKS && election.term == self.raft.term() && self.raft.leader().is_none()
        })
    }

    /// Campaigns if this replica's turn in the early election has come. Clears an election that has ended.
    fn stand_early(&mut self) {
        let Some(election) = self.early_election() else { return self.role.contact.election = None };
        if election.order.iter().take(election.ticks + 1).any(|id| *id == self.peer()) {
            self.raft.campaign();
        }
    }

    /// Whether to ignore `message`, because it requests a pre-vote for a voter whose turn comes after this
    /// replica's.
    pub(crate) fn stands_before(&self, message: &RaftMessage) -> bool {
        self.early_election().is_some_and(|election| {
            let mut later = election.order.iter().skip_while(|id| **id != self.peer());
            later.any(|id| *id == message.from) && self.raft.is_pre_vote_of_no_better(message)
        })
    }
}
