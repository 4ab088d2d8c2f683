//! The check that keeps `nokv cluster remove` from giving up a node whose replicas are needed.
//!
//! It asks the nodes themselves. Heartbeats cannot tell a working node from one that was lost a moment ago.

use nokv_client::StoreState;
use nokv_node::internal::survey::{RegionView, ReplicaView, StoreView, Survey};
use nokv_raftstore::group::control;

use crate::store::{Failure, Result};

fn is_working(store: &StoreView) -> bool {
    store.is_up() && !store.is_stopping && store.state != StoreState::Gone
}

fn may_hold(store: &StoreView, view: &RegionView) -> bool {
    !store.info.no_data || view.region.id == control::REGION
}

/// Whether the region would go from several voters to one, because all other nodes but one are given up.
fn leaves_one_voter(survey: &Survey, view: &RegionView, id: u64) -> bool {
    let votes = view.replica_on(id).is_some_and(ReplicaView::is_voter);
    // A drained node gets no new vote.
    let may_vote = |store: &StoreView| match store.state {
        StoreState::Leaving => view.replica_on(store.id()).is_some_and(ReplicaView::is_voter),
        state => state != StoreState::Gone,
    };
    let remains = |store: &&StoreView| store.id() != id && may_vote(store) && may_hold(store, view);
    votes && view.voters() > 1 && survey.replicas != 1 && survey.stores.iter().filter(remains).count() < 2
}

/// Whether the region would be left with fewer working replicas than it should have, now or for good.
fn needs(survey: &Survey, view: &RegionView, id: u64) -> bool {
    if view.replica_on(id).is_none() {
        return false;
    }
    if view.replicas.iter().any(|replica| replica.is_voter() && !replica.is_up) {
        return true;
    }

    let can_hold = |store: &&StoreView| {
        store.id() != id && is_working(store) && store.state == StoreState::Good && may_hold(store, view)
    };
    let others = survey.stores.iter().filter(can_hold).count() as u64;
    let is_enough = survey.replicas != 0 && others >= survey.replicas;
    !is_enough && others < view.replicas.len() as u64
}

/// Fails if the removal of node `id` needs `--force`.
pub(super) fn check(survey: &Survey, id: u64) -> Result<()> {
    check_working_node(survey, id)?;
    let Some(view) = survey.regions.iter().find(|view| leaves_one_voter(survey, view, id)) else {
        return Ok(());
    };
    let what = format!("without node {id}, a single voter would be left, and each write on one disk");
    let next = "first add a node with nokv serve --join, or undo a removal with nokv cluster add. --force \
                removes it anyway";
    Err(Failure::new(what, view.name(), next))
}

/// Fails if node `id` works, and its removal would lower the fault tolerance of a region.
fn check_working_node(survey: &Survey, id: u64) -> Result<()> {
    if !survey.store(id).is_some_and(is_working) {
        return Ok(());
    }
    let region = match survey.regions.iter().find(|view| needs(survey, view, id)) {
        Some(view) => view.name(),
        None if survey.gaps().is_empty() => return Ok(()),
        None => "regions that are not known yet".to_owned(),
    };

    let down = survey.down_text().map_or_else(String::new, |down| format!(", while {down}"));
    let what = format!("node {id} works, and its replicas are needed{down}");
    let next = format!(
        "remove is for lost nodes: check the id with nokv cluster stores. To retire node {id}, add a node and run \
         nokv cluster drain {id}. --force removes it anyway, and nokv cluster add {id} undoes that"
    );
    Err(Failure::new(what, region, next))
}

#[cfg(test)]
mod tests {
    use nokv_node::internal::survey::Totals;

    use super::*;

    /// Stores 1 to `stores`, of which the first three hold the only region.
    fn survey(stores: u64, lost: u64) -> Survey {
        let store = |id: u64| {
            let info = nokv_client::StoreInfo { id, ..Default::default() };
            let totals = Totals { replicas: u64::from(id <= 3), ..Totals::default() };
            let why_down = (id == lost).then(|| "refused".to_owned());
            StoreView { info, totals, why_down, state: StoreState::Good, ..StoreView::default() }
        };
        let replica = |store: u64| ReplicaView {
            store,
            votes: [true, false],
            is_up: store != lost,
            ..ReplicaView::default()
        };
        let region = RegionView { replicas: (1..=3).map(replica).collect(), ..RegionView::default() };
        let stores = (1..=stores).map(store).collect();
        Survey { stores, regions: vec![region], replicas: 3, ..Survey::default() }
    }

    #[test]
    fn remove_refuses_only_a_working_node_whose_replicas_are_needed() {
        for (stores, lost, id, is_allowed) in [
            (3, 0, 3, false),
            (3, 2, 3, false),
            (3, 2, 2, true),
            (4, 0, 3, true),
            (4, 4, 3, false),
            (5, 2, 3, false),
            (5, 2, 5, true),
        ] {
            let is_ok = check(&survey(stores, lost), id).is_ok();
            assert_eq!(is_ok, is_allowed, "node {id} of {stores}, with node {lost} lost");
        }
    }

    #[test]
    fn remove_refuses_a_lost_node_if_one_voter_would_be_left() {
        for (stores, replicas, is_allowed) in [(3, 3, false), (4, 3, true), (3, 1, true)] {
            let mut survey = Survey { replicas, ..survey(stores, 2) };
            survey.stores[2].state = StoreState::Gone;
            assert_eq!(check(&survey, 2).is_ok(), is_allowed, "{stores} nodes, {replicas} replicas");
        }
    }
}
