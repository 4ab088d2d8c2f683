//! Chooses the optional balancing moves: for zones, then for load, then for bytes.
//!
//! 1. A store is compared only with those that could take its replica without the loss of a zone.
//! 2. A replica moves from above their mean to below it, and leaves the source with no less than the target.
//!    So moves converge, and few replicas move twice.
//! 3. The control region moves only for zones, or to a store that holds no data.
//! 4. A copy is expensive. Load causes one only if the source is loaded, and a leader transfer would not do.

use nokv_proto::v1::{Peer, StoreState};

use super::{Action, MOVES_MAX, REGION_BYTES, RegionView, StoreView, Stores};
use crate::group::control;
use crate::region::is_on;
use crate::scheduler::load::Heat;
use crate::work::COMMAND;

/// The load from which a store is worth relieving by a move. A busy store always is.
const FELT_LOAD: u64 = 2000 * COMMAND;
/// A follower is worth moving if it does at least this fraction of the work of serving.
const WRITES_DIVISOR: u64 = 4;
/// The minimum difference of load that causes a move.
const LOAD_MIN: u64 = 20 * COMMAND;
/// A difference causes no move if it is below the source's load, or bytes, divided by these numbers.
const LOAD_TOLERANCE_DIVISOR: u64 = 4;
const BYTES_TOLERANCE_DIVISOR: u64 = 20;
/// A store sheds leaders above the first percentage of its share, and takes more for other reasons up to the
/// second.
const SHED_PERCENT: u64 = 160;
const TAKE_PERCENT: u64 = 120;
/// Replaces `SHED_PERCENT` for a busy store, which sheds leaders earlier.
const BUSY_SHED_PERCENT: u64 = 130;

/// The benefit of a move. A later variant outranks an earlier one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Gain {
    Bytes(u64),
    Load(u64),
    /// The move spreads the voters over more zones. Holds the source's bytes, to break ties.
    Zone(u64),
}

pub(super) fn best_move(view: &RegionView<'_>, voters: &[Peer], stores: &Stores) -> Option<Action> {
    let moves =
        voters.iter().filter_map(|from| Some((best_target(view, voters, from.store, stores)?, from.store)));
    moves.max().map(|((_, to), from)| Action::Move { from, to })
}

fn best_target(view: &RegionView<'_>, voters: &[Peer], from: u64, stores: &Stores) -> Option<(Gain, u64)> {
    let source = stores.get(&from)?;
    let staying: Vec<_> =
        voters.iter().filter(|peer| peer.store != from).filter_map(|peer| stores.get(&peer.store)).collect();
    let crowd = |store: &StoreView| {
        staying.iter().filter(|other| !store.zone.is_empty() && other.zone == store.zone).count()
    };
    let here = crowd(source);
    let comparable: Vec<_> = stores
        .iter()
        .filter(|(id, store)| **id == from || store.invites(view) && crowd(store) <= here)
        .collect();
    let free = || {
        comparable
            .iter()
            .copied()
            .filter(|(id, store)| store.incoming < MOVES_MAX && !is_on(view.region, **id))
    };

    let spreading = free().filter(|(_, store)| !store.zone.is_empty() && crowd(store) < here);
    if let Some((to, _)) = spreading.min_by_key(|(_, store)| (crowd(store), store.bytes)) {
        return Some((Gain::Zone(source.bytes), *to));
    }

    // The target with the least of an amount, and the difference if that exceeds `least`.
    let relief = |amount: fn(&StoreView) -> u64, least: u64, admits: &dyn Fn(&StoreView) -> bool| {
        let mean = comparable.iter().map(|(_, store)| amount(store)).sum::<u64>() / comparable.len() as u64;
        let (to, target) =
            free().filter(|(_, store)| admits(store)).min_by_key(|(_, store)| amount(store))?;
        let is_worthwhile =
            amount(target) + least < amount(source) && (amount(target)..=amount(source)).contains(&mean);
        is_worthwhile.then(|| (amount(source) - amount(target), *to))
    };

    let source_load = source.load.total();
    let leads = from == view.leader;
    let moved = if leads { view.load.total() } else { view.load.applying };
    let is_felt = source.is_busy || source_load >= FELT_LOAD;
    let can_hand_over = staying.iter().any(|other| {
        !other.lacks_links && other.load.serving + view.load.serving * 3 / 2 < source.load.serving
    });
    let needs_copy = view.load.applying * WRITES_DIVISOR >= view.load.serving || leads && !can_hand_over;

    // Half a region above the break-even point keeps small changes from moving it back.
    let least = (moved * 3 / 2).max(LOAD_MIN).max(source_load / LOAD_TOLERANCE_DIVISOR);
    if view.heat == Heat::Hot
        && is_felt
        && needs_copy
        && let Some((gap, to)) = relief(|store| store.load.total(), least, &|_| true)
    {
        return Some((Gain::Load(gap), to));
    }

    let admits = |store: &StoreView| match view.heat {
        _ if view.region.id == control::REGION => store.no_data,
        Heat::Cool => true,
        Heat::Warm | Heat::Hot => store.load.total() + moved <= source_load.max(LOAD_MIN),
    };
    let tolerance = if view.was_split { 0 } else { source.bytes / BYTES_TOLERANCE_DIVISOR };
    relief(|store| store.bytes, tolerance.max(2 * (view.bytes + REGION_BYTES)), &admits)
        .map(|(gap, to)| (Gain::Bytes(gap), to))
}

/// The mean load that a data store leads. `None` while every store holds every region: their leaders stay
/// together.
pub fn leader_share(stores: &Stores, replicas: u64) -> Option<u64> {
    let count =
        stores.values().filter(|store| store.state == StoreState::Good && !store.no_data).count() as u64;
    (count > replicas.max(3))
        .then(|| LOAD_MIN.max(stores.values().map(|store| store.load.serving).sum::<u64>() / count))
}

/// Whether `store` can lead the region without having to shed it again.
pub(super) fn may_lead(view: &RegionView<'_>, store: &StoreView) -> bool {
    view.load.serving == 0
        || view
            .leader_share
            .is_none_or(|share| store.load.serving + view.load.serving <= share / 100 * TAKE_PERCENT)
}

/// The peer that should take over from a leader whose store leads far more than its share.
pub(super) fn relieving_leader(view: &RegionView<'_>, voters: &[Peer], stores: &Stores) -> Option<u64> {
    let share = view.leader_share?;
    let leader = stores.get(&view.leader)?;
    let shed_percent = if leader.is_busy { BUSY_SHED_PERCENT } else { SHED_PERCENT };
    if leader.load.serving <= share / 100 * shed_percent
        || 4 * view.load.serving * leader.led < leader.load.serving
    {
        return None;
    }
    let ready = voters.iter().filter(|peer| view.ready.contains(&peer.id));
    let able = ready.filter_map(|peer| {
        let store = stores.get(&peer.store)?;
        (store.is_healthy && !store.lacks_links).then_some((store.load.serving, peer.id))
    });
    able.min()
        .filter(|(load, _)| load + view.load.serving * 3 / 2 < leader.load.serving)
        .map(|(_, peer)| peer)
}
