//! Administrators' commands: split, merge, move a replica, transfer a leader. The client repeats a command
//! until it is done, so each call takes only the next step.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::{MoveLeader, MoveReplica, Peer, StoreInfo};

use super::plan::{Action, keeps_two_voters};
use super::{OPERATOR_COOLDOWN_MS, Scheduler};
use crate::group::control::CONTROL_BYTE;
use crate::limits::{BOUNDARY_BYTES_MAX, REGIONS_MAX};

/// After an administrator's command, automatic scheduling skips the region for this many milliseconds.
const ADMIN_COOLDOWN_MS: u64 = 10_000;

/// The progress of an administrator's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminStatus {
    /// The administrator's command is complete: the region is in the requested state.
    Done,
    /// The administrator's command is in progress or cannot start yet. The client should send it again.
    Pending,
    /// The command is invalid, for the given reason.
    Invalid(&'static str),
}

impl Scheduler {
    /// Takes the next step towards a region boundary at `key`.
    pub fn split_at(&mut self, key: &Bytes, now_ms: u64) -> AdminStatus {
        if key[..] <= [CONTROL_BYTE + 1][..] {
            return AdminStatus::Invalid("the control region cannot be split");
        }
        if key.len() > BOUNDARY_BYTES_MAX {
            return AdminStatus::Invalid("the key is too long for a region boundary");
        }
        let Some(status) = self.region_of(key) else {
            return AdminStatus::Pending;
        };
        if status.region.start == *key {
            return AdminStatus::Done;
        }
        if self.regions.len() >= REGIONS_MAX {
            return AdminStatus::Invalid("the cluster has reached the maximum number of regions");
        }
        self.submit(status.region.id, Action::Split(key.clone()), now_ms)
    }

    /// Asks for `region` to be merged into its left neighbour.
    pub fn merge(&mut self, region: u64, now_ms: u64) -> AdminStatus {
        let Some(status) = self.regions.get_mut(&region) else {
            return if self.knows_all_regions() { AdminStatus::Done } else { AdminStatus::Pending };
        };
        if status.region.start[..] <= [CONTROL_BYTE + 1][..] {
            return AdminStatus::Invalid(
                "this region has no left neighbour to merge into: name the right region of the pair",
            );
        }
        status.merge_until = now_ms + OPERATOR_COOLDOWN_MS;
        AdminStatus::Pending
    }

    /// Takes the next step in moving a replica from one store to another. `stores` are those of the cluster map.
    pub fn move_replica(&mut self, wanted: MoveReplica, stores: &[StoreInfo], now_ms: u64) -> AdminStatus {
        let Some(status) = self.regions.get(&wanted.region) else { return AdminStatus::Pending };
        let on = |store: u64| status.region.peers.iter().find(|peer| peer.store == store).map(|peer| peer.id);
        let members = status.report.members.clone().unwrap_or_default();
        let is_voter = |id: &u64| members.voters.contains(id);
        let others = |id: u64| {
            let can =
                |peer: &&Peer| peer.id != id && is_voter(&peer.id) && status.report.ready.contains(&peer.id);
            status.region.peers.iter().find(can).map(|peer| peer.id)
        };
        let views = self.views(stores, &BTreeMap::new(), now_ms);
        let needs_both =
            members.voters.len() == 2 && keeps_two_voters(&status.region, &views, self.replicas as usize);

        let action = match (on(wanted.from_store), on(wanted.to_store)) {
            _ if wanted.from_store == wanted.to_store => {
                return AdminStatus::Invalid("the source and target nodes are the same");
            }
            _ if !members.voters_outgoing.is_empty() => return AdminStatus::Pending,
            (None, Some(to)) if is_voter(&to) => return AdminStatus::Done,
            (None, _) => return AdminStatus::Invalid("the region has no replica on that node"),
            (Some(_), Some(to)) if needs_both && is_voter(&to) => {
                return AdminStatus::Invalid("both nodes already have a replica");
            }
            (Some(_), None) if !members.learners.is_empty() => return AdminStatus::Pending,
            (Some(_), None) if !self.stores.contains_key(&wanted.to_store) => {
                return AdminStatus::Invalid("the target node is unknown or has sent no heartbeat");
            }
            (Some(_), None) => Action::Add(wanted.to_store),
            (Some(_), Some(to)) if !status.report.ready.contains(&to) => return AdminStatus::Pending,
            (Some(from), Some(to)) if status.leader == wanted.from_store => match others(from) {
                Some(next) => Action::Leader(next),
                // The only voter cannot transfer leadership until the new peer is a voter too.
                None if members.voters.len() == 1 => Action::Members(vec![to], Vec::new()),
                None => return AdminStatus::Pending,
            },
            // Automatic scheduling has already promoted the target peer to voter, so only remove the source
            // peer.
            (Some(from), Some(to)) if is_voter(&to) && members.voters.len().is_multiple_of(2) => {
                Action::Members(Vec::new(), vec![from])
            }
            (Some(_), Some(to)) if is_voter(&to) => {
                return AdminStatus::Invalid("both nodes already have a replica");
            }
            (Some(from), Some(to)) => Action::Members(vec![to], vec![from]),
        };
        self.submit(wanted.region, action, now_ms)
    }

    /// Takes the next step in transferring a region's leadership to another store.
    pub fn move_leader(&mut self, wanted: MoveLeader, now_ms: u64) -> AdminStatus {
        let Some(status) = self.regions.get_mut(&wanted.region) else { return AdminStatus::Pending };
        if status.leader == wanted.to_store {
            status.manual_leader = Some(wanted.to_store);
            return AdminStatus::Done;
        }
        let members = status.report.members.clone().unwrap_or_default();
        let peer = status.region.peers.iter().find(|peer| peer.store == wanted.to_store);
        match peer.filter(|peer| members.voters.contains(&peer.id)).map(|peer| peer.id) {
            Some(peer) => {
                status.manual_leader = Some(wanted.to_store);
                self.submit(wanted.region, Action::Leader(peer), now_ms)
            }
            None => AdminStatus::Invalid("the region has no voter on that node"),
        }
    }

    /// Queues the operator for an administrator's command, and pauses automatic scheduling of the region,
    /// which would undo it.
    fn submit(&mut self, region: u64, action: Action, now_ms: u64) -> AdminStatus {
        if let Some(status) = self
            .regions
            .get(&region)
            .filter(|status| self.have_all_reported() && status.admin_cooldown_until <= now_ms)
        {
            let leader = status.leader;
            let known = status.region.clone();
            if let Some(what) = self.operator_action(action, &known) {
                self.operators.push((leader, super::new_operator(&known, what)));
                if let Some(status) = self.regions.get_mut(&region) {
                    status.admin_cooldown_until = now_ms + OPERATOR_COOLDOWN_MS / 2;
                    status.cooldown_until = now_ms + ADMIN_COOLDOWN_MS;
                }
            }
        }
        AdminStatus::Pending
    }
}
