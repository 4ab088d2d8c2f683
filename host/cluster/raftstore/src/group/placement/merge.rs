//! Region merge. The replicas of the two adjacent regions are on the same stores, so no data moves.
//!
//! | step | recorded in | if no further step happens |
//! |---|---|---|
//! | a. the right region freezes for one epoch of the left | right log | the right serves nothing; the scheduler continues with c or d |
//! | b. each store reports: the freeze is durable and the left is at that epoch | store heartbeats | the same |
//! | c. merge: one batch extends the left and removes the right | left log | done; after a crash, a and c are applied again |
//! | d. or abort: the left takes a new version | left log | c is no longer possible; e follows |
//! | e. abort: the right unfreezes | right log | done |
//!
//! 1. Only the left region's log decides the outcome. Any change of the left epoch has the same effect as d.
//! 2. After b, each store can reach the frozen state from its own disk. So c carries no entries of the right
//!    region; it only waits for that state.
//! 3. Each step increments the region version, which invalidates late operators and reads that were already
//!    admitted.
//! 4. The left region does not know the right region's `max_read_ts`. So after c its leader needs a fresh
//!    timestamp before it writes.

use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::{Borders, Epoch, GcProgress, Order, PeerState, Region};

use crate::group::Group;
use crate::region::{epoch, share_stores};
use crate::{affinity, flush_locks};

impl Group {
    /// The region's merge state: its right neighbour, whether it came from an automatic split, and whether it
    /// is frozen.
    pub fn borders(&self) -> Borders {
        self.applied.state().borders.unwrap_or_default()
    }

    /// Whether the region is frozen, waiting to be merged into its left neighbour.
    pub fn is_frozen(&self) -> bool {
        self.borders().frozen_for.is_some()
    }

    /// Proposes a Raft command that merges the right neighbour into this region, unless the scheduling
    /// operator is stale. `right` is the state of the neighbour's replica on this store.
    pub fn merge(&mut self, operator: &Order, right: PeerState) {
        let own = self.region();
        let is_next =
            right.region.as_ref().is_some_and(|right| right.start == own.end && share_stores(own, right));
        let waits = right.borders.unwrap_or_default().frozen_for == Some(epoch(own));
        if is_next && waits && self.accepts_operator(operator) {
            // The merged region must know why it was merged, or it would split again.
            let reunited = std::iter::once(&operator.affinity[..]);
            let affinities = affinity::encode(reunited.chain(affinity::decode(&right.affinities)));
            self.propose_step(Step::Merge(PeerState { affinities, ..right }), 0);
        }
    }

    /// Freezes this region for a merge into its left neighbour at the given epoch (`Some`), or unfreezes it
    /// because the merge was aborted (`None`).
    pub(in crate::group) fn set_frozen(&mut self, frozen_for: Option<Epoch>) {
        let region = Some(Region { version: self.region().version + 1, ..self.region().clone() });
        let borders = Some(Borders { frozen_for, ..self.borders() });
        self.applied.stage(PeerState { region, borders, ..self.applied.state().clone() });
    }

    /// Applies a region merge by extending this region over its right neighbour. Returns the neighbour's
    /// epoch. The caller must remove the neighbour's replica in the same write batch.
    pub(in crate::group) fn take_over(&mut self, right: PeerState) -> Option<Epoch> {
        let own = self.region().clone();
        let range = right.region?;
        let version = own.version.max(range.version) + 1;

        // Both lists begin with their most important prefixes, and each gets half of the room.
        let theirs = affinity::decode(&right.affinities).take(affinity::STORED_MAX / 2);
        let ours = affinity::decode(&self.applied.state().affinities);
        let affinities = affinity::encode(theirs.chain(ours).chain(affinity::decode(&right.affinities)));

        self.applied.stage(PeerState {
            region: Some(Region { end: range.end.clone(), version, ..own }),
            affinities,
            tombstones: [&self.state().tombstones[..], &right.tombstones].concat(),
            flushes: self
                .state()
                .flushes
                .clone()
                .into_iter()
                .chain(right.flushes)
                .reduce(flush_locks::merged),
            borders: Some(Borders { right: right.borders.unwrap_or_default().right, ..self.borders() }),
            gc_progress: self.state().gc_progress.zip(right.gc_progress).map(|(left, right)| GcProgress {
                seen: left.seen.min(right.seen),
                expires_at: left.expires_at.into_iter().chain(right.expires_at).min(),
            }),
            readable_from: self.applied.state().readable_from.max(right.readable_from),
            outcomes_from: self.applied.state().outcomes_from.max(right.outcomes_from),
            ..self.applied.state().clone()
        });
        self.timestamps.on_merge();
        Some(epoch(&range))
    }

    /// Returns a value that changes with each Raft term, region merge and period of untimed reads. A change
    /// means that this region's keys may have had reads that `max_read_ts` does not cover.
    pub(in crate::group) fn time_token(&self) -> u64 {
        self.timestamps.token(self.raft.term())
    }
}
