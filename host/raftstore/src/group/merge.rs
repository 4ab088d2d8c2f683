//! Two neighbours become one region. Their replicas are on the same stores, so no data moves.
//!
//! | step | where | if nothing follows |
//! |---|---|---|
//! | a. freeze, for one epoch of the left | log of the right | it answers nobody; the control region goes on with c or d |
//! | b. every store says: frozen on my disk, and the left is at that epoch | beats | the same |
//! | c. merge: the left grows and the right goes, in one batch | log of the left | done; a crash applies a and c again |
//! | d. or give up: the left takes a new version | log of the left | c cannot happen any more; e follows |
//! | e. give up: the right thaws | log of the right | done |
//!
//! 1. Only the log of the left decides. Any change of its epoch means the same as d.
//! 2. After b every store can reach the frozen state alone. So c carries no entries of the right, and only waits for that.
//! 3. Each step takes a new version: a late order, or a read that was let go before, does not fit any more.
//! 4. The right served readers that the left knows nothing of. So after c its leader takes a new timestamp before it writes.

use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::{Borders, Epoch, Order, PeerState, Region};

use super::Group;
use crate::planted::{self, Bug};
use crate::region::{epoch, share_stores};

impl Group {
    /// What merges need to know of its ends.
    pub fn borders(&self) -> Borders {
        self.state.borders.unwrap_or_default()
    }

    /// Does it wait for its left neighbour to take over?
    pub fn is_frozen(&self) -> bool {
        self.borders().frozen_for.is_some()
    }

    /// Proposes to take over `right`, the state of that region's replica in this store, if the order still fits.
    pub fn merge(&mut self, operator: &Order, right: PeerState) {
        let own = self.region();
        let is_next =
            right.region.as_ref().is_some_and(|right| right.start == own.end && share_stores(own, right));
        let waits = right.borders.unwrap_or_default().frozen_for == Some(epoch(own));
        if is_next && waits && self.accepts_operator(operator) {
            self.propose_step(Step::Merge(right), 0);
        }
    }

    /// A freeze is applied, or a merge is given up.
    pub(super) fn set_frozen(&mut self, frozen_for: Option<Epoch>) {
        let region = Some(Region { version: self.region().version + 1, ..self.region().clone() });
        let borders = Some(Borders { frozen_for, ..self.borders() });
        self.next_state = Some(PeerState { region, borders, ..self.state.clone() });
    }

    /// A merge is applied: gives the replica that has to go in the same batch.
    pub(super) fn take_over(&mut self, right: PeerState) -> Option<Epoch> {
        let (own, range) = (self.region().clone(), right.region?);
        let version = own.version.max(range.version) + 1;
        self.next_state = Some(PeerState {
            region: Some(Region { end: range.end.clone(), version, ..own }),
            borders: Some(Borders { right: right.borders.unwrap_or_default().right, ..self.borders() }),
            readable_from: self.state.readable_from.max(right.readable_from),
            outcomes_from: self.state.outcomes_from.max(right.outcomes_from),
            ..self.state.clone()
        });
        self.merges += u64::from(!planted::is(Bug::MergesForgetReaders));
        Some(epoch(&range))
    }

    /// Changes whenever others may have served readers of its keys: with the term, and with each merge.
    pub(super) fn time_token(&self) -> u64 {
        self.raft.term() ^ self.merges.reverse_bits()
    }
}
