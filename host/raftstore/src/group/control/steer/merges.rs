//! Which regions are merged, and the next step of each merge. `group/merge.rs` has the steps.
//!
//! All of it follows from what stores report, so any later leader finishes a merge or gives it up.

use std::collections::BTreeMap;

use nokv_proto::v1::order::What;
use nokv_proto::v1::{Borders, Order, Region};

use super::{HeardRegion, ORDER_MS, Steer};
use crate::group::control::plan::StoreView;
use crate::region::{epoch, share_stores};

/// Regions are merged when they were calm for so long.
const CALM_MS: u64 = 30_000;
/// A merge is given up when a replica is not frozen after so long.
const FROZEN_MS_MAX: u64 = 2_000;
/// Merges that begin in one round.
const MERGES_MAX: usize = 16;

impl HeardRegion {
    fn borders(&self) -> Borders {
        self.report.borders.unwrap_or_default()
    }

    /// Do all its replicas answer and keep up, and does none of them come or go? A learner stays if there are fewer than `replicas`.
    fn is_steady(&self, replicas: u64) -> bool {
        let all = self.region.peers.len();
        let is_settled = self.report.members.as_ref().is_some_and(|members| {
            members.voters_outgoing.is_empty() && (members.voters.len() == all || (all as u64) < replicas)
        });
        is_settled && self.report.ready.len() == all && self.borders().frozen_for.is_none()
    }
}

fn should_merge(left: &HeardRegion, right: &HeardRegion, now_ms: u64) -> bool {
    let is_small = left.report.bytes.saturating_add(right.report.bytes)
        < left.report.merge_bytes.min(right.report.merge_bytes);
    let is_calm = left.calm_ms.max(right.calm_ms) + CALM_MS <= now_ms;
    left.region.end == right.region.start
        && (now_ms < right.merge_until || right.borders().automatic && is_small && is_calm)
}

impl Steer {
    /// Freezes regions that can be merged now. For both halves of the pairs that cannot yet, gives the region on whose stores they
    /// are to meet.
    pub(super) fn begin_merges(
        &mut self,
        stores: &BTreeMap<u64, StoreView>,
        now_ms: u64,
    ) -> BTreeMap<u64, Region> {
        let (mut partners, mut begun) = (BTreeMap::new(), Vec::new());
        for pair in self.in_order().windows(2) {
            let (left, right) = (pair[0], pair[1]);
            if !should_merge(left, right, now_ms) || partners.contains_key(&left.region.id) {
                continue;
            }
            partners.extend([left, right].map(|half| (half.region.id, left.region.clone())));
            let are_well = left
                .region
                .peers
                .iter()
                .all(|peer| stores.get(&peer.store).is_some_and(|store| store.is_well));
            let is_free = |half: &&HeardRegion| half.is_steady(self.replicas) && half.asked_until <= now_ms;
            if are_well && pair.iter().all(is_free) && share_stores(&left.region, &right.region) {
                begun.push((
                    [left.region.id, right.region.id],
                    right.order(What::Freeze(epoch(&left.region))),
                ));
            }
        }
        for (halves, order) in begun.into_iter().take(MERGES_MAX) {
            self.orders.push(order);
            for half in halves {
                // After a merge that fails, the region serves for a while before the next try.
                self.regions.entry(half).and_modify(|heard| {
                    heard.rests_until = now_ms + ORDER_MS;
                    if half == halves[1] {
                        (heard.asked_until, heard.calm_ms) = (now_ms + 3 * FROZEN_MS_MAX, now_ms);
                    }
                });
            }
        }
        partners
    }

    /// Orders the next step for each frozen region.
    pub(super) fn end_merges(&mut self, now_ms: u64) {
        let orders: Vec<_> =
            self.regions.values().filter_map(|right| self.next_step(right, now_ms)).collect();
        self.orders.extend(orders);
    }

    fn next_step(&self, right: &HeardRegion, now_ms: u64) -> Option<(u64, Order)> {
        let wanted = right.borders().frozen_for?;
        // A region that took this one over and was split at the same key ends there too, but names another neighbour.
        let is_left = |left: &&HeardRegion| {
            left.region.end == right.region.start && [0, right.region.id].contains(&left.borders().right)
        };
        let left = self.regions.values().filter(is_left).max_by_key(|left| left.region.version)?;
        if epoch(&left.region) != wanted {
            let has_changed =
                (left.region.version, left.region.members_version) > (wanted.version, wanted.members_version);
            return has_changed.then(|| right.order(What::GiveUp(true)));
        }
        let frozen = epoch(&right.region);
        let is_ready =
            |store: u64| self.stores.get(&store).is_some_and(|heard| heard.frozen.contains(&frozen));
        if right.region.peers.iter().all(|peer| is_ready(peer.store)) {
            return Some(left.order(What::Merge(frozen)));
        }
        (right.version_ms + FROZEN_MS_MAX <= now_ms).then(|| left.order(What::GiveUp(true)))
    }
}
