//! Chooses the regions to merge and drives each merge. `group/placement/merge.rs` describes the steps.
//!
//! Every decision follows from store heartbeats, so a later leader of the control region can finish or abort
//! a merge.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::v1::order::What;
use nokv_proto::v1::{Borders, Order, Region};

use super::plan::StoreView;
use super::{OPERATOR_COOLDOWN_MS, RegionStatus, Scheduler};
use crate::region::{epoch, share_stores};

/// Regions are merged only after their load has been low for this many milliseconds.
const LOW_LOAD_MS: u64 = 30_000;
/// A merge is aborted if a replica is still not frozen after this many milliseconds.
const FROZEN_MS_MAX: u64 = 2_000;
/// Maximum number of merges started per scheduling pass.
const MERGES_MAX: usize = 16;

impl RegionStatus {
    pub(super) fn borders(&self) -> Borders {
        self.report.borders.unwrap_or_default()
    }

    /// Whether all replicas are caught up and no membership change or merge is in progress. A learner implies
    /// an unfinished membership change, unless the region has fewer peers than the replication factor
    /// `replicas`.
    fn is_steady(&self, replicas: u64) -> bool {
        let all = self.region.peers.len();
        let is_settled = self.report.members.as_ref().is_some_and(|members| {
            members.voters_outgoing.is_empty() && (members.voters.len() == all || (all as u64) < replicas)
        });
        is_settled && self.report.ready.len() == all && self.borders().frozen_for.is_none()
    }
}

fn should_merge(left: &RegionStatus, right: &RegionStatus, now_ms: u64) -> bool {
    let is_small = left.report.bytes.saturating_add(right.report.bytes)
        < left.report.merge_bytes.min(right.report.merge_bytes);
    let is_low_load = left.low_load_ms.max(right.low_load_ms) + LOW_LOAD_MS <= now_ms;
    left.region.end == right.region.start
        && (now_ms < right.merge_until || right.borders().automatic && is_small && is_low_load)
}

impl Scheduler {
    /// Freezes the source regions of the merges that can start now. Both regions of a merge must be on the
    /// same stores, so the result maps the id of each merge candidate to the left region of its pair, whose
    /// stores both must use.
    pub(super) fn begin_merges(
        &mut self,
        stores: &BTreeMap<u64, StoreView>,
        crossed: &BTreeSet<u64>,
        now_ms: u64,
    ) -> BTreeMap<u64, Region> {
        let mut partners = BTreeMap::new();
        let mut begun = Vec::new();
        for pair in self.in_order().windows(2) {
            let (left, right) = (pair[0], pair[1]);
            let is_wanted = crossed.contains(&right.region.id) || should_merge(left, right, now_ms);
            // A region takes part in one merge at a time.
            if !is_wanted || partners.contains_key(&left.region.id) {
                continue;
            }
            partners.extend([left, right].map(|half| (half.region.id, left.region.clone())));

            let are_healthy = left
                .region
                .peers
                .iter()
                .all(|peer| stores.get(&peer.store).is_some_and(|store| store.is_healthy));
            let is_free =
                |half: &&RegionStatus| half.is_steady(self.replicas) && half.admin_cooldown_until <= now_ms;
            if are_healthy && pair.iter().all(is_free) && share_stores(&left.region, &right.region) {
                begun.push((
                    [left.region.id, right.region.id],
                    right.new_operator(What::Freeze(epoch(&left.region))),
                ));
            }
        }

        for (halves, operator) in begun.into_iter().take(MERGES_MAX) {
            self.operators.push(operator);
            for half in halves {
                // If the merge fails, let the region serve requests for a while before the next attempt.
                self.regions.entry(half).and_modify(|status| {
                    status.cooldown_until = now_ms + OPERATOR_COOLDOWN_MS;
                    if half == halves[1] {
                        status.admin_cooldown_until = now_ms + 3 * FROZEN_MS_MAX;
                        status.low_load_ms = now_ms;
                    }
                });
            }
        }
        partners
    }

    /// Queues the next merge step for each frozen region.
    pub(super) fn end_merges(&mut self, now_ms: u64) {
        let operators: Vec<_> =
            self.regions.values().filter_map(|right| self.next_step(right, now_ms)).collect();
        self.operators.extend(operators);
    }

    fn next_step(&self, right: &RegionStatus, now_ms: u64) -> Option<(u64, Order)> {
        let wanted = right.borders().frozen_for?;
        // Match the left neighbour by the right neighbour that it records, not only by its end key: a region
        // that absorbed `right` and then split at the same key has that end key too.
        let is_left = |left: &&RegionStatus| {
            left.region.end == right.region.start && [0, right.region.id].contains(&left.borders().right)
        };
        let left = self.regions.values().filter(is_left).max_by_key(|left| left.region.version)?;
        if epoch(&left.region) != wanted {
            let has_changed =
                (left.region.version, left.region.members_version) > (wanted.version, wanted.members_version);
            return has_changed.then(|| right.new_operator(What::GiveUp(true)));
        }
        let frozen = epoch(&right.region);
        let is_ready =
            |store: u64| self.stores.get(&store).is_some_and(|status| status.frozen.contains(&frozen));
        if right.region.peers.iter().all(|peer| is_ready(peer.store)) {
            let (store, operator) = left.new_operator(What::Merge(frozen));
            return Some((store, Order { affinity: right.crossings.affinity(now_ms), ..operator }));
        }
        (right.version_ms + FROZEN_MS_MAX <= now_ms).then(|| left.new_operator(What::GiveUp(true)))
    }
}
