//! A leader's part in the ReadIndex rounds that all regions of a store share. The store carries the questions
//! and answers; raft-rs is not involved.
//!
//! 1. A request belongs to a round that started after it arrived. Its read index is the commit index at that
//!    start.
//! 2. A peer confirms a round if it is still in the leader's term. It had then voted in no later term when
//!    the round started. If that holds for a quorum, no later leader existed at that time.
//! 3. An answer also confirms all earlier rounds, so questions and answers may be lost, repeated or
//!    reordered.
//! 4. Round numbers start anew after a restart. Older answers cannot count, because a peer never leads a term
//!    twice.
//! 5. Answers are counted against the membership at the time of counting, as in raft-rs.
//! 6. A request from inside a peer's node can bring that peer's answer along. See decision 56.

use nokv_proto::v1::{Peer, PeerTerm};

use crate::group::{AfterReadIndex, Group, Ticket};
use crate::planted::{self, Bug};

/// A hibernating leader wakes if it completes none of its open rounds for more than this many ticks.
const STALLED_TICKS_MAX: u32 = 3;

/// A leader's request that one peer confirm its term in a ReadIndex round, or that peer's confirmation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Question {
    pub region: u64,
    pub peer: u64,
    pub term: u64,
    pub round: u64,
}

/// Which voters are still to be asked to confirm the latest round.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ask {
    #[default]
    Nobody,
    Quorum,
    All,
}

/// The shared rounds of one replica.
#[derive(Debug, Default)]
pub(in crate::group) struct Rounds {
    latest: u64,
    ask: Ask,
    /// The latest round for which all voters were asked.
    asked_all: u64,
    /// Peer ids, each with the latest round that it has confirmed.
    confirmed: Vec<(u64, u64)>,
    /// Whether a round has completed since [`Group::take_completed_round`] was called.
    has_completed: bool,
    /// The ticks for which a hibernating leader has completed none of its open rounds.
    stalled_ticks: u32,
}

impl Group {
    /// Queues a request until this leader is confirmed, and the log is applied up to `need`. It needs no round
    /// if this replica and its `sender` are a quorum.
    pub(in crate::group) fn await_confirmation(
        &mut self,
        ticket: Ticket,
        need: u64,
        what: AfterReadIndex,
        sender: Option<PeerTerm>,
    ) {
        if sender.is_some_and(|sender| self.is_confirmed_by(sender))
            && let Some(index) = self.raft.commit_for_reads()
        {
            self.reads.queue.push_confirmed(ticket, need.max(index), what);
            self.role.contact.rounds.has_completed = true;
        } else {
            self.reads.queue.push(ticket, need, what);
        }
    }

    /// Whether this replica leads, and is a quorum together with a peer that has this term.
    pub(crate) fn is_confirmed_by(&self, PeerTerm { peer, term }: PeerTerm) -> bool {
        let own = self.peer();
        let is_quorum = self.raft.reached_by_quorum(|id| u64::from(id == own || id == peer)) == 1;
        (is_quorum || planted::is(Bug::AnySenderMakesAQuorum))
            && (self.leader_term() == Some(term) || planted::is(Bug::SendersConfirmAnyTerm))
    }

    /// This replica's id and its term in memory.
    pub(crate) fn peer_term(&self) -> PeerTerm {
        PeerTerm { peer: self.peer(), term: self.raft.term() }
    }

    /// Returns this replica's term if it has changed since the last call.
    pub(crate) fn take_new_term(&mut self) -> Option<PeerTerm> {
        let term = self.raft.term();
        let published = std::mem::replace(&mut self.role.published_term, term);
        let is_new = term != published && (published == 0 || !planted::is(Bug::LaterTermsAreNotPublished));
        is_new.then(|| self.peer_term())
    }

    /// Starts a ReadIndex round if requests wait for one.
    pub(in crate::group) fn start_round(&mut self) {
        let rounds = &mut self.role.contact.rounds;
        if self.reads.queue.has_waiting()
            && let Some(index) = self.raft.commit_for_reads()
        {
            rounds.latest += 1;
            rounds.ask = rounds.ask.max(Ask::Quorum);
            self.reads.queue.start_shared(rounds.latest, index);
        }
        if rounds.ask != Ask::Nobody {
            // A sole voter needs no answer, and a new membership may need fewer than have arrived.
            self.count_confirmations();
        }
    }

    /// Repeats the open question to all voters, in case a message was lost.
    pub(in crate::group) fn tick_rounds(&mut self) {
        if self.reads.queue.has_asked() {
            self.role.contact.rounds.ask = Ask::All;
        }
    }

    /// [`Group::tick_rounds`] for a hibernating leader. Returns false if it has to wake, because no quorum
    /// answers.
    pub(crate) fn tick_idle_rounds(&mut self) -> bool {
        self.tick_rounds();
        let ticks = &mut self.role.contact.rounds.stalled_ticks;
        *ticks = if self.reads.queue.has_asked() { *ticks + 1 } else { 0 };
        *ticks <= STALLED_TICKS_MAX
    }

    /// Sends the open question to all voters instead of a quorum, unless that has been done.
    pub(crate) fn widen_round(&mut self) {
        if self.role.contact.rounds.asked_all < self.role.contact.rounds.latest {
            self.tick_rounds();
        }
    }

    /// Takes the questions to send, each with its store. `delay` estimates how long a store takes to answer;
    /// it is `None` for a store that may not answer at all. Usually only the fastest quorum is asked.
    pub(crate) fn take_questions(
        &mut self,
        delay: impl Fn(u64) -> Option<u64>,
        questions: &mut Vec<(u64, Question)>,
    ) {
        let ask = std::mem::take(&mut self.role.contact.rounds.ask);
        let Some(term) = self.leader_term() else {
            return;
        };
        if ask == Ask::Nobody || !self.reads.queue.has_asked() {
            return;
        }

        let members = self.raft.members();
        let round = self.role.contact.rounds.latest;
        let first = questions.len();
        let votes =
            |peer: &&Peer| members.voters.contains(&peer.id) || members.voters_outgoing.contains(&peer.id);
        let others = self.region().peers.iter().filter(|peer| peer.id != self.peer()).filter(votes);
        questions.extend(
            others
                .map(|peer| (peer.store, Question { region: self.region().id, peer: peer.id, term, round })),
        );

        let own = &mut questions[first..];
        let needed = members.voters.len() / 2;
        own.sort_unstable_by_key(|(store, _)| (delay(*store).unwrap_or(u64::MAX), *store));
        if ask == Ask::Quorum
            && members.voters_outgoing.is_empty()
            && own.iter().take(needed).all(|(store, _)| delay(*store).is_some())
        {
            questions.truncate(first + needed);
        } else {
            self.role.contact.rounds.asked_all = round;
        }
    }

    /// Whether this replica is `peer` and confirms the leader of `term`. The term in memory is never below
    /// the durable one, so the answer need not wait for a sync.
    pub(crate) fn confirms(&self, peer: u64, term: u64) -> bool {
        self.peer() == peer && (self.raft.term() == term || planted::is(Bug::ConfirmationsIgnoreTheTerm))
    }

    /// Handles a peer's answer. Returns whether it completed a round.
    pub(crate) fn on_confirmation(&mut self, Question { peer, term, round, .. }: Question) -> bool {
        if self.leader_term() != Some(term) || round > self.role.contact.rounds.latest {
            self.widen_round();
            return false;
        }
        let confirmed = &mut self.role.contact.rounds.confirmed;
        let members = self.raft.members();
        if let Some((_, latest)) = confirmed.iter_mut().find(|(id, _)| *id == peer) {
            *latest = round.max(*latest);
        } else {
            confirmed.push((peer, round));
            confirmed.retain(|(id, _)| members.voters.contains(id) || members.voters_outgoing.contains(id));
        }
        self.count_confirmations()
    }

    fn count_confirmations(&mut self) -> bool {
        let own = self.peer();
        let rounds = &mut self.role.contact.rounds;
        let of_other =
            |peer| rounds.confirmed.iter().find(|(id, _)| *id == peer).map_or(0, |(_, round)| *round);
        let round =
            self.raft.reached_by_quorum(|peer| if peer == own { rounds.latest } else { of_other(peer) });
        let has_completed = self.reads.queue.done_shared(round);
        if has_completed {
            rounds.has_completed = true;
            rounds.stalled_ticks = 0;
        }
        has_completed
    }

    /// Whether a round has completed since the last call. Replying to its requests may leave work for another
    /// iteration: a commit index to send to a reading follower, or a timestamp window to propose.
    pub(crate) fn take_completed_round(&mut self) -> bool {
        std::mem::take(&mut self.role.contact.rounds.has_completed)
    }
}
