//! Turns the answers of the nodes into a [`Survey`]. The answers may contradict each other: they were given
//! at slightly different times, and a node may have been cut off for long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nokv_client::{Bytes, ClusterError, Sickness as DiskHealth, StoreInfo, StoreState};
use nokv_proto::v1::{Peer, RaftMembers, Region, RegionOverview, ReplicaStatus};
use nokv_raftstore::group::control;

use super::facts::{Answered, Facts};
use super::{RegionView, ReplicaView, StoreView, Survey};

/// What one node says about its replica of a region.
#[derive(Clone, Copy)]
struct Claim<'a> {
    store: u64,
    node: &'a Answered,
    region: &'a Region,
    raft: &'a ReplicaStatus,
}

const fn epoch(region: &Region) -> (u64, u64) {
    (region.version, region.members_version)
}

impl Survey {
    pub(super) fn of(facts: &Facts) -> Self {
        let regions = if facts.cluster == 0 { Vec::new() } else { regions(facts) };
        let map = newest_map(facts);
        let mut stores = stores(facts, map, &regions);

        for view in &regions {
            for replica in &view.replicas {
                let Some(StoreView { totals, .. }) = stores.get_mut(&replica.store) else { continue };
                let is_behind = view.is_behind(replica);
                totals.replicas += 1;
                totals.leads += u64::from(view.leader == Some(replica.store));
                totals.bytes = totals.bytes.saturating_add(view.bytes);
                totals.voters_behind += u64::from(is_behind && replica.is_voter());
                totals.learners_behind += u64::from(is_behind && !replica.is_voter());
                totals.lag = totals.lag.max(replica.lag);
                totals.commands_per_second =
                    totals.commands_per_second.saturating_add(replica.commands_per_second);
            }
        }

        let stored = map.map_or(0, |node| node.status.replication_factor);
        // Prefer an error that says more than "unreachable", such as refused credentials.
        let error =
            facts.errors.values().max_by_key(|error| !matches!(error, ClusterError::Unreachable { .. }));
        Self {
            cluster: if facts.nodes.is_empty() { 0 } else { facts.cluster },
            cluster_version: facts
                .cluster_version
                .or_else(|| facts.overview.as_ref().and(common_version(&stores))),
            stores: stores.into_values().collect(),
            regions,
            replicas: facts.overview.as_ref().map_or(stored, |overview| overview.replicas),
            has_overview: facts.overview.is_some(),
            backup_age_ms: facts.overview.as_ref().and_then(|overview| overview.backup_age_ms),
            stopped_followers_ms: facts
                .overview
                .as_ref()
                .map(|overview| overview.stopped_followers_ms.clone())
                .unwrap_or_default(),
            error: if facts.nodes.is_empty() { error.cloned() } else { None },
        }
    }
}

/// The version that all stores support, which a running scheduler enables within a heartbeat. `None` if it
/// depends on whether a store that is gone has been removed.
fn common_version(stores: &BTreeMap<u64, StoreView>) -> Option<u32> {
    let (version, is_gone) =
        stores.values().map(|store| (store.info.level, store.state == StoreState::Gone)).min()?;
    (!is_gone).then_some(version.max(nokv_proto::features::OLDEST_VERSION))
}

/// The node whose replica of the cluster map has applied the most.
fn newest_map(facts: &Facts) -> Option<&Answered> {
    let applied = |node: &&Answered| {
        let mut replicas = node.status.regions.iter().zip(&node.status.replicas);
        replicas.find(|(region, _)| region.id == control::REGION).map(|(_, raft)| raft.applied)
    };
    facts.nodes.values().filter(|node| node.members().any(|(_, member)| member.mapped)).max_by_key(applied)
}

fn stores(facts: &Facts, map: Option<&Answered>, regions: &[RegionView]) -> BTreeMap<u64, StoreView> {
    let rows = facts.overview.iter().flat_map(|overview| &overview.stores);
    let mapped = map.into_iter().flat_map(Answered::members).filter(|(_, member)| member.mapped);
    let mut members: Vec<&StoreInfo> = rows.flat_map(|row| &row.store).collect();
    members.extend(mapped.map(|(info, _)| info));
    // Address books also hold hints of nodes that never joined, so they only stand in for the map.
    let has_map = !members.is_empty();
    let has_replica = |id| regions.iter().flat_map(|view| &view.replicas).any(|replica| replica.store == id);
    members.extend(facts.nodes.values().flat_map(|node| &node.status.store));
    let mut stores = BTreeMap::new();
    for info in members {
        stores.entry(info.id).or_insert_with(|| store(facts, map, info));
    }
    for info in facts.mentioned() {
        if !stores.contains_key(&info.id) && (!has_map || has_replica(info.id)) {
            stores.insert(info.id, store(facts, map, info));
        }
    }
    stores
}

fn store(facts: &Facts, map: Option<&Answered>, info: &StoreInfo) -> StoreView {
    let id = info.id;
    let mut rows = facts.overview.iter().flat_map(|overview| &overview.stores);
    let row = rows.find(|row| row.store.as_ref().is_some_and(|store| store.id == id));
    let set = map.and_then(|node| node.member(id)).map_or(StoreState::Good, |member| member.state());
    let heard = facts.nodes.values().filter_map(|node| node.member(id)?.silent_ms).min();

    let known = StoreView {
        info: info.clone(),
        state: row.map_or(set, |row| row.state()),
        silent_ms: heard.or(row.map(|row| row.silent_ms)),
        ..StoreView::default()
    };

    let Some(node) = facts.nodes.get(&id) else {
        return StoreView { why_down: Some(why_down(facts, &info.address)), ..known };
    };

    let (sick, free) = node.member(id).map_or((DiskHealth::Well, 0), |own| (own.sick(), own.free_bytes));
    StoreView {
        info: node.status.store.clone().unwrap_or_default(),
        is_stopping: node.member(id).is_some_and(|own| own.stopping),
        is_unreadable: node.member(id).is_some_and(|own| own.unreadable),
        recent: node.status.diagnostics.as_deref().cloned(),
        unheard: facts.nodes.keys().copied().filter(|other| !node.hears(*other)).collect(),
        met: node
            .members()
            .filter(|(_, member)| member.silent_ms.is_some())
            .map(|(info, _)| info.id)
            .collect(),
        sick,
        free_bytes: (free != 0).then_some(free),
        reserve_bytes: node.member(id).map_or(0, |own| own.reserve_bytes),
        clock_skew_ms: row.map_or(0, |row| row.clock_skew_ms),
        shortened_history_ms: row.map_or(0, |row| row.shortened_history_ms),
        ..known
    }
}

fn why_down(facts: &Facts, address: &str) -> String {
    let other = facts.nodes.iter().find(|(_, node)| node.address == address);
    match (facts.errors.get(address), other) {
        (Some(ClusterError::Unreachable { why, .. }), _) => why.clone(),
        (Some(error), _) => error.to_string(),
        (None, Some((id, _))) => format!("node {id} has this address now"),
        (None, None) => "no node knew its address".to_owned(),
    }
}

fn regions(facts: &Facts) -> Vec<RegionView> {
    let mut claims: BTreeMap<u64, Vec<Claim<'_>>> = BTreeMap::new();
    for (store, node) in &facts.nodes {
        for (region, raft) in node.status.regions.iter().zip(&node.status.replicas) {
            claims.entry(region.id).or_default().push(Claim { store: *store, node, region, raft });
        }
    }
    let reports = facts.overview.iter().flat_map(|overview| &overview.regions);
    let reports: BTreeMap<u64, &RegionOverview> =
        reports.filter_map(|report| Some((report.region.as_ref()?.id, report))).collect();
    let claimed = claims.values().flatten().map(|claim| claim.region);
    let reported = reports.values().flat_map(|report| &report.region);
    let view = |region: &Region| {
        let claims = claims.get(&region.id).map_or(&[][..], Vec::as_slice);
        region_view(facts, region, claims, reports.get(&region.id).copied())
    };

    // A token sees the regions outside its rights with empty ranges, so no overlap shows which are outdated.
    let all = claimed.chain(reported).chain(&facts.located);
    let (mut hidden, shown): (Vec<&Region>, Vec<&Region>) = all.partition(|region| is_hidden(region));
    let mut current = newest(shown.into_iter());
    hidden.retain(|region| facts.overview.is_none() || reports.contains_key(&region.id));
    hidden.sort_by_key(|region| (region.id, Reverse(epoch(region))));
    hidden.dedup_by_key(|region| region.id);

    let shown_ids: BTreeSet<u64> = current.iter().map(|region| region.id).collect();
    current.extend(hidden.into_iter().filter(|region| !shown_ids.contains(&region.id)));
    current.sort_by_key(|region| (&region.start, !is_hidden(region)));
    current.into_iter().map(view).collect()
}

fn is_hidden(region: &Region) -> bool {
    !region.end.is_empty() && region.start == region.end
}

/// Picks the current descriptors, in key order. Of two that overlap, the one with the higher epoch wins: each
/// split or merge takes a version above any that its keys had. Version 0 marks a replica without data.
fn newest<'a>(all: impl Iterator<Item = &'a Region>) -> Vec<&'a Region> {
    let mut all: Vec<&Region> = all.filter(|region| region.is_initialized()).collect();
    all.sort_by_key(|region| Reverse(epoch(region)));
    let mut by_start: BTreeMap<&Bytes, &Region> = BTreeMap::new();
    for region in all {
        let ends_above = |region: &Region, key: &Bytes| region.end.is_empty() || region.end > *key;
        let before = by_start.range::<&Bytes, _>(..=&region.start).next_back();
        let after = by_start.range::<&Bytes, _>(&region.start..).next();
        if !before.is_some_and(|(_, before)| ends_above(before, &region.start))
            && !after.is_some_and(|(start, _)| ends_above(region, start))
        {
            by_start.insert(&region.start, region);
        }
    }
    by_start.into_values().collect()
}

/// The Raft roles in `region`, from any source that has this epoch.
fn members(region: &Region, claims: &[Claim<'_>], report: Option<&RegionOverview>) -> RaftMembers {
    let current = || claims.iter().filter(|claim| epoch(claim.region) == epoch(region));
    let own = current().find_map(|claim| claim.raft.members.clone());
    let report = report.filter(|report| report.region.as_ref().map(epoch) == Some(epoch(region)));
    own.or_else(|| report?.report.as_ref()?.members.clone()).unwrap_or_else(|| {
        let votes = |id: &u64| !current().any(|claim| claim.node.status.learners.contains(id));
        let voters = region.peers.iter().map(|peer| peer.id).filter(votes).collect();
        RaftMembers { voters, ..RaftMembers::default() }
    })
}

/// Returns the claim of `peer`. It compares peer ids, because the store may still have an earlier replica of
/// the region.
fn claim_of<'a>(peer: &Peer, claims: &[Claim<'a>]) -> Option<Claim<'a>> {
    claims.iter().copied().find(|claim| claim.store == peer.store && claim.raft.peer == peer.id)
}

/// A replica that claims to lead its region.
#[derive(Clone, Copy)]
struct Leader<'a> {
    peer_id: u64,
    claim: Claim<'a>,
}

impl Leader<'_> {
    /// Whether the replica of `claim` names this leader, is in its term, and has a link to it.
    fn is_followed_by(&self, facts: &Facts, claim: &Claim<'_>) -> bool {
        claim.raft.leader == self.peer_id
            && claim.raft.term == self.claim.raft.term
            && facts.are_linked(claim.store, self.claim.store)
    }
}

/// Finds the leader that a majority follows. A leader that has been cut off may not know it yet, so its own
/// claim is not enough. Among several, the one that the overview names wins.
fn find_leader<'a>(
    facts: &Facts,
    view: &RegionView,
    claims: &[Claim<'a>],
    report: Option<&RegionOverview>,
) -> Option<Leader<'a>> {
    let peers = &view.region.peers;
    let is_follower = |leader: &Leader<'_>, store: u64| {
        peers
            .iter()
            .filter(|peer| peer.store == store)
            .filter_map(|peer| claim_of(peer, claims))
            .any(|claim| leader.is_followed_by(facts, &claim))
    };
    peers
        .iter()
        .filter_map(|peer| claim_of(peer, claims).map(|claim| Leader { peer_id: peer.id, claim }))
        .filter(|leader| leader.claim.raft.serves)
        .filter(|leader| view.has_majority(|replica| is_follower(leader, replica.store)))
        .max_by_key(|leader| report.is_some_and(|report| report.leader == leader.claim.store))
}

/// Fills in how far the replica of `peer` is behind `leader`.
fn fill_progress(
    replica: &mut ReplicaView,
    facts: &Facts,
    region: &Region,
    peer: &Peer,
    claim: Option<Claim<'_>>,
    leader: Leader<'_>,
) {
    let mut missing = leader.claim.region.peers.iter().zip(&leader.claim.raft.missing_log_bytes);
    replica.missing_log_bytes = missing.find(|(of, _)| of.id == peer.id).map_or(0, |(_, bytes)| *bytes);
    replica.needs_snapshot = leader.claim.raft.snapshot_peers.contains(&peer.id);

    let Some(claim) = claim else { return };
    let takes_part =
        leader.is_followed_by(facts, &claim) && claim.region.is_initialized() && !claim.raft.installing;
    // Compare with the commit index that the survey saw first. Under load, a replica may never reach the
    // latest one.
    let committed = leader.claim.raft.committed;
    let target = facts.targets.get(&region.id).copied().unwrap_or(committed);
    replica.has_log = takes_part && claim.raft.last_index >= target;
    replica.is_caught_up = takes_part && claim.raft.applied >= target;
    replica.lag = if replica.is_caught_up { 0 } else { committed.saturating_sub(claim.raft.applied) };
}

fn region_view(
    facts: &Facts,
    region: &Region,
    claims: &[Claim<'_>],
    report: Option<&RegionOverview>,
) -> RegionView {
    let members = members(region, claims, report);
    let replica = |peer: &Peer| ReplicaView {
        store: peer.store,
        votes: [members.voters.contains(&peer.id), members.voters_outgoing.contains(&peer.id)],
        is_up: facts.nodes.contains_key(&peer.store),
        commands_per_second: claim_of(peer, claims).map_or(0, |claim| claim.raft.commands_per_second),
        ..ReplicaView::default()
    };
    let mut view = RegionView {
        region: region.clone(),
        replicas: region.peers.iter().map(replica).collect(),
        ..RegionView::default()
    };

    let leader = find_leader(facts, &view, claims, report);
    let leader_raft = leader.map(|leader| leader.claim.raft);
    view.leader = leader.map(|leader| leader.claim.store);
    view.committed = leader_raft.map(|raft| raft.committed);

    let reported = report.and_then(|report| report.report.as_ref());
    view.kept_whole_up_to = reported.filter(|report| report.kept_whole).map(|report| report.bytes_max);
    view.crossings_per_minute = report.map_or(0, |report| report.crossings_per_minute);
    view.has_automatic_start =
        reported.and_then(|report| report.borders).is_some_and(|borders| borders.automatic);
    let measured = claims.iter().map(|claim| claim.raft.bytes).max();
    view.bytes =
        leader_raft.map(|raft| raft.bytes).or(reported.map(|report| report.bytes)).or(measured).unwrap_or(0);

    if let Some(leader) = leader {
        for (replica, peer) in view.replicas.iter_mut().zip(&region.peers) {
            fill_progress(replica, facts, region, peer, claim_of(peer, claims), leader);
        }
    }

    view.replicas.sort_by_key(|replica| (Some(replica.store) != view.leader, replica.store));
    require_links(facts, &mut view.replicas);
    view
}

/// Clears `is_caught_up` of each voter that has no link to an earlier caught-up voter. Two voters that cannot
/// reach each other form no majority once the leader has stopped, so only one of them counts.
fn require_links(facts: &Facts, replicas: &mut [ReplicaView]) {
    let mut counted: Vec<u64> = Vec::new();
    for replica in replicas.iter_mut().filter(|replica| replica.is_voter()) {
        replica.is_caught_up &= counted.iter().all(|other| facts.are_linked(replica.store, *other));
        counted.extend(replica.is_caught_up.then_some(replica.store));
    }
}
