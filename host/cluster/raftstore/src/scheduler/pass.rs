//! One scheduling pass: plans the regions in the order of their [`Rank`], and limits the moves of each store.
//!
//! Each decision is counted in the store views at once, like the moves in progress. So a pass does not
//! overshoot.

use nokv_db::core::splitmix::nth;
use nokv_proto::Bytes;
use nokv_proto::v1::{Order, StoreState};
use std::cmp::Reverse;

use super::load::Heat;
use super::plan::{Action, MOVES_MAX, RegionView, Stores, leader_share, odd, plan};
use super::{OPERATOR_COOLDOWN_MS, RegionStatus, Scheduler, new_operator};
use crate::limits::REGIONS_MAX;
use crate::planted::{self, Bug};
use crate::region::is_on;

/// A move no longer counts against the limits after this many milliseconds or, if that is longer, once its
/// region would have arrived at a tenth of the default snapshot rate.
const MOVE_MS: u64 = 300_000;
const MOVE_BYTES_PER_MS: u64 = crate::limits::SNAPSHOT_RATE / 10 / 1000;
/// For this many milliseconds after a split, a region is the first choice for balancing bytes.
const SPLIT_MS: u64 = 600_000;
/// A pass searches all stores for a balancing move for about this many regions of each rank. Each pass picks
/// different regions.
const SEARCHES: u64 = 256;

/// Why a region may need a move, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Repair,
    Drain,
    Load,
    Split,
    Bytes,
}

impl RegionStatus {
    fn rank(&self, views: &Stores, replicas: u64, now_ms: u64) -> Rank {
        let states = self
            .region
            .peers
            .iter()
            .map(|peer| views.get(&peer.store).map_or(StoreState::Gone, |store| store.state));
        match states.max() {
            _ if (self.region.peers.len() as u64) < replicas => Rank::Repair,
            Some(StoreState::Gone) => Rank::Repair,
            Some(StoreState::Leaving) => Rank::Drain,
            _ if self.load.heat == Heat::Hot => Rank::Load,
            _ if self.split_ms.is_some_and(|ms| now_ms < ms + SPLIT_MS) => Rank::Split,
            _ => Rank::Bytes,
        }
    }

    fn count_transfer(&self, views: &mut Stores) {
        let Some(to) = self.next_leader.or(self.transferee) else { return };
        views.entry(to).and_modify(|store| {
            store.led += 1;
            store.load.serving += self.load.rate.serving;
        });
        views.entry(self.leader).and_modify(|store| {
            store.led = store.led.saturating_sub(1);
            store.load.serving = store.load.serving.saturating_sub(self.load.rate.serving);
        });
    }

    /// Counts a snapshot against the move limits. A snapshot for an unhealthy store does not count against
    /// its sender.
    fn count_copy(&self, to: u64, views: &mut Stores) {
        let Some(target) = views.get_mut(&to) else { return };
        target.incoming += 1;
        let flows = target.is_healthy;
        views.entry(self.leader).and_modify(|store| store.outgoing += usize::from(flows));
    }

    fn count_move(&self, views: &mut Stores) {
        let applying = self.load.rate.applying;
        if let Some(to) = self.target
            && let Some(target) = views.get_mut(&to)
        {
            target.bytes += self.weight();
            target.load.applying += applying;
            target.expect(self.report.bytes);
            self.count_copy(to, views);
        }
        if let Some(store) = self.source.and_then(|from| views.get_mut(&from)) {
            store.bytes = store.bytes.saturating_sub(self.weight());
            store.load.applying = store.load.applying.saturating_sub(applying);
        }
    }

    /// Adds the transfers and moves that earlier passes have begun to the store views.
    fn count_pending(&mut self, views: &mut Stores, now_ms: u64) {
        let has_cooled_down = self.cooldown_until <= now_ms;
        let has_timed_out = now_ms >= self.version_ms + MOVE_MS.max(self.report.bytes / MOVE_BYTES_PER_MS);

        // Leader transfers.
        if has_cooled_down || planted::is(Bug::MovingLeadersAreMiscounted) {
            self.transferee = None;
        }
        let is_abandoned = |to| has_cooled_down && (!is_on(&self.region, to) || has_timed_out);
        if self.next_leader.is_some_and(|to| to == self.leader || is_abandoned(to)) {
            self.next_leader = None;
        }
        self.count_transfer(views);

        // Replica moves. A source stops counting once it has left, and a target once it has joined.
        let voters = self.report.members.as_ref().map_or(0, |members| members.voters.len());
        let has_spare = self.region.peers.len() > odd(voters);
        if self.source.is_some_and(|from| !is_on(&self.region, from) || (has_cooled_down && !has_spare)) {
            self.source = None;
        }
        if self.target.is_some_and(|to| has_cooled_down || is_on(&self.region, to)) {
            self.target = None;
        }
        self.count_move(views);

        // Snapshots for learners.
        if has_timed_out {
            return;
        }
        for peer in &self.region.peers {
            if self.copying().any(|learner| learner == peer.id) {
                self.count_copy(peer.store, views);
            }
        }
    }

    /// Counts a new action. Returns false if it has to wait for other moves.
    fn begin(&mut self, action: &Action, views: &mut Stores) -> bool {
        let (from, to) = match *action {
            Action::Add(to) => (None, to),
            Action::Move { from, to } => (Some(from), to),
            Action::Leader(peer) => {
                self.transferee =
                    self.region.peers.iter().find(|other| other.id == peer).map(|peer| peer.store);
                if self.next_leader.is_none() {
                    self.count_transfer(views);
                }
                return true;
            }
            Action::Split(_) | Action::Members(..) | Action::Demote(_) => return true,
        };

        let has_slots =
            self.can_send(views) && views.get(&to).is_some_and(|target| target.incoming < MOVES_MAX);
        if has_slots {
            self.source = from;
            self.target = Some(to);
            self.count_move(views);
            if self.load.heat == Heat::Hot && from == Some(self.leader) && self.next_leader.is_none() {
                self.next_leader = Some(to);
                self.count_transfer(views);
            }
        }
        has_slots
    }

    fn can_send(&self, views: &Stores) -> bool {
        views.get(&self.leader).is_none_or(|store| store.outgoing < MOVES_MAX)
    }
}

impl Scheduler {
    /// Returns the regions that may get an operator, most urgent first. Within a rank the order is scrambled,
    /// so that neighbours end up on different stores. It is the same in each pass, so that a slow operator is
    /// repeated instead of joined by others.
    fn ranked(&self, views: &Stores, now_ms: u64) -> Vec<(Rank, u64)> {
        let due = self.regions.iter().filter(|(_, status)| status.cooldown_until <= now_ms);
        let mut ranked: Vec<_> =
            due.map(|(id, status)| (status.rank(views, self.replicas, now_ms), *id)).collect();
        // Everything depends on the control region, so it is repaired first.
        ranked.sort_by_cached_key(|(rank, id)| {
            (*rank, Reverse(*id == crate::group::control::REGION), nth(0, *id))
        });
        ranked
    }

    pub(super) fn plan_regions(&mut self, mut views: Stores, now_ms: u64) {
        let healing = self.healing(&views, now_ms);
        let partners = self.begin_merges(&views, &healing.merges, now_ms);

        for status in self.regions.values_mut() {
            status.count_pending(&mut views, now_ms);
        }

        let colocated = self.colocated_leaders(&views);
        let primary = self.primary(&views);
        let share = leader_share(&views, self.replicas);

        // Balancing waits for repairs and drains, because they upset any balance.
        let mut may_balance = !views.values().any(|store| store.state == StoreState::Gone && store.bytes > 0);
        let ranked = self.ranked(&views, now_ms);
        let mut counts = [0; Rank::Bytes as usize + 1];
        for (rank, _) in ranked.iter() {
            counts[*rank as usize] += 1;
        }

        for (rank, id) in ranked {
            let may_split = self.regions.len() < REGIONS_MAX && !healing.unsplit.contains(&id);
            let Some(status) = self.regions.get_mut(&id) else { continue };
            let Some(members) = &status.report.members else { continue };

            let can_lead = |to: &&u64| views.get(to).is_some_and(|to| to.is_healthy && !to.lacks_links);
            let joined = healing.leaders.get(&id).or(status.next_leader.as_ref()).filter(can_lead);
            // Shedding a gathered or a chosen leader would only be undone in the next pass.
            let is_pinned = joined.is_some() || status.has_manual_leader();
            let view = RegionView {
                region: &status.region,
                members,
                ready: &status.report.ready,
                bytes: status.report.bytes,
                load: status.load.rate,
                heat: status.load.heat,
                was_split: rank == Rank::Split,
                source: status.source,
                split_key: if may_split { &status.report.cut } else { &Bytes::new() },
                leader: status.leader,
                partner: partners.get(&id),
                wanted_leader: joined.or(colocated.get(&id)).copied(),
                leader_share: if is_pinned { None } else { share },
                primary,
            };

            let replicas =
                if self.replicas == 0 { odd(members.voters.len()) } else { self.replicas as usize };
            let may_move = may_balance
                && (nth(now_ms, id) % counts[rank as usize] < SEARCHES || view.partner.is_some())
                && status.next_leader.is_none()
                && status.can_send(&views)
                && !self.split_size.may_split_soon(view.bytes, now_ms);
            let Some(action) = plan(&view, &views, replicas, may_move) else { continue };

            if !status.begin(&action, &mut views) {
                // A repair or a drain that has to wait keeps balancing from taking the free move slots.
                may_balance &= rank > Rank::Drain;
                continue;
            }

            let leader = status.leader;
            let region = status.region.clone();
            let Some(what) = self.operator_action(action, &region) else { continue };
            self.mark_changed(now_ms);
            self.operators.push((leader, Order { automatic: true, ..new_operator(&region, what) }));
            self.regions.entry(id).and_modify(|status| status.cooldown_until = now_ms + OPERATOR_COOLDOWN_MS);
        }
    }
}
