//! Decides when a Raft group may hibernate (stop ticking). [`crate::store`] tracks the idle groups and wakes
//! them.

use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::{Idle, Request};

use super::{Group, StoreContext, control};
use crate::planted::{self, Bug};

/// A learner without a leader sends its group a wake-up message once per this many ticks. That is long enough
/// for the group to hibernate again in between.
const WAKE_TICKS: u64 = 96;

impl Group {
    /// Returns the replica's term and applied index if it is idle: it has applied its whole log and has no
    /// pending requests or background work.
    pub fn idle_state(&self) -> Option<Idle> {
        (self.waiting() == 0 && !self.has_replicated_work())
            .then(|| Idle { term: self.raft.term(), index: self.applied.index() })
    }

    /// The last log index, if this replica serves as the leader and has applied every write that it has
    /// accepted.
    pub(crate) fn quiet_index(&self) -> Option<u64> {
        let index = self.applied.index();
        (self.serves() && !self.is_frozen() && index == self.last_proposed()).then_some(index)
    }

    /// Treats a poll as a read at timestamp `at`, so that later writes commit above it.
    pub(crate) fn on_poll(&mut self, at: u64, request: &Request, ctx: &StoreContext<'_>) {
        self.timestamps.on_request(at);
        self.timestamps.on_read(at);
        if let Some(version) = request.shared_version
            && !request.compare_only
        {
            self.raise_shared_version(version, ctx);
        }
    }

    /// Whether the replica has work other than reads.
    pub(crate) fn has_replicated_work(&self) -> bool {
        self.applied.index() != self.last_proposed()
            || self.role.transfer.is_some()
            || self.region().id == control::REGION
            || self.is_frozen()
            || self.needs_gc()
            || self.needs_count()
            || self.needs_purge()
    }

    /// Whether this replica leads a Raft group that may hibernate. Peers on responsive stores must be caught
    /// up and form a majority; peers on unresponsive stores (`is_silent`) may lag.
    pub fn may_idle(&self, is_silent: impl Fn(u64) -> bool) -> bool {
        self.waiting() == 0 && self.may_stay_idle(is_silent)
    }

    /// Like [`Group::may_idle`], but reads may be waiting.
    pub(crate) fn may_stay_idle(&self, is_silent: impl Fn(u64) -> bool) -> bool {
        let peers = &self.region().peers;
        let heard = || peers.iter().filter(|peer| !is_silent(peer.store));
        self.serves()
            && !self.has_replicated_work()
            && self.raft.next_position().is_some()
            && !self.raft.has_pending_conf_change()
            && heard().count() * 2 > peers.len()
            && heard().all(|peer| self.raft.is_caught_up(peer.id))
    }

    /// Whether this replica is a learner that must wake its group. A voter without a leader does so by
    /// requesting votes; a learner cannot.
    pub fn misses_leader(&self) -> bool {
        self.role.ticks_without_leader() > 0
            && self.role.ticks_without_leader().is_multiple_of(WAKE_TICKS)
            && self.raft.members().learners.contains(&self.peer())
            && !planted::is(Bug::LearnersDoNotCall)
    }

    /// Queues the non-Raft message `note` for all other peers of the region.
    pub fn broadcast(&mut self, note: Note) {
        let own = self.peer();
        let peers = self.applied.state().region.iter().flat_map(|region| &region.peers);
        for peer in peers.filter(|peer| peer.id != own) {
            self.mailbox.send(peer.id, note);
        }
    }
}
