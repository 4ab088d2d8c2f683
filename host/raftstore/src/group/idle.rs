//! When a group may stop its clock. [`crate::store`] keeps the idle ones, and wakes them.

use nokv_proto::v1::Idle;
use nokv_proto::v1::group_message::Note;

use super::{Group, control};
use crate::planted::{self, Bug};

/// A learner calls after so many ticks without a leader, and then again. A group that it calls in vain can sleep in between.
const WAKE_TICKS: u64 = 96;

impl Group {
    /// Its term and last entry, if it has applied everything and nobody waits for it.
    pub fn idle_state(&self) -> Option<Idle> {
        let is_done = self.applied.index == self.last_proposed() && self.waiting() == 0;
        let has_duties = self.region().id == control::REGION || self.is_frozen() || self.needs_gc();
        (is_done && !has_duties).then(|| Idle { term: self.raft.term(), index: self.applied.index })
    }

    /// Does it lead a group in which nothing is to be done? Members on silent stores may lag, as long as they are a minority.
    pub fn may_idle(&self, is_silent: impl Fn(u64) -> bool) -> bool {
        let peers = &self.region().peers;
        let heard = || peers.iter().filter(|peer| !is_silent(peer.store));
        self.serves()
            && self.idle_state().is_some()
            && self.raft.next_position().is_some()
            && !self.raft.has_pending_conf_change()
            && heard().count() * 2 > peers.len()
            && heard().all(|peer| self.raft.is_caught_up(peer.id))
    }

    /// A voter that hears of no leader asks for votes, and so wakes the others. A learner has to call them.
    pub fn misses_leader(&self) -> bool {
        self.ticks_without_leader > 0
            && self.ticks_without_leader.is_multiple_of(WAKE_TICKS)
            && self.raft.members().learners.contains(&self.peer())
            && !planted::is(Bug::LearnersDoNotCall)
    }

    /// Sends a note to all other members.
    pub fn broadcast(&mut self, note: Note) {
        let own = self.peer();
        let peers = self.state.region.iter().flat_map(|region| &region.peers);
        self.notes.extend(peers.filter(|peer| peer.id != own).map(|peer| (peer.id, note)));
    }
}
