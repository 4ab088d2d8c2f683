//! Executes the scheduler's operators (`Order` on the wire) at a region's leader: splits, membership changes
//! and leader transfers.
//!
//! Who may call it: the store. An operator whose region epoch is stale is ignored. A *step* is an admin entry
//! in the Raft log: a split, freeze, merge, merge abort or new safe point.
//!
//! 1. After a step is proposed, no command is evaluated until it is applied: keys that move to a new region
//!    belong to that region's leader.
//! 2. Steps and membership changes exclude each other, so all replicas agree on the members of a new region.
//! 3. Both halves of a split get a version higher than that of any earlier region with these keys.

use nokv_db::core::formats::cluster::{begin_step, set_change_position};
use nokv_db::{Error, Result};
use nokv_proto::v1::order::What;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::{
    Borders, Flushes, NewMembers, Order, PeerState, RaftEntry, RaftMembers, Region, RegionReport,
    RegionSplit, RegionStep,
};
use nokv_proto::{Bytes, Message};

use crate::affinity;
use crate::flush_locks::FlushLocks;
use crate::group::raft::Change;
use crate::group::writes::proposals::Barrier;
use crate::group::{Group, StoreContext};
use crate::tombstones::Tombstones;

impl Group {
    /// Executes an operator of the scheduler. Does nothing if this replica is not the leader or the
    /// operator's epoch is stale.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt. The store must then stop.
    pub fn handle_operator(&mut self, operator: &Order, ctx: &StoreContext<'_>) -> Result<()> {
        if !self.accepts_operator(operator) {
            return Ok(());
        }
        match &operator.what {
            Some(What::Leader(peer)) => self.transfer_leader(*peer),
            Some(What::GiveUp(_)) => self.propose_step(Step::GiveUp(true), 0),
            _ if self.is_frozen() => {}
            Some(What::Split(right)) => self.split(right, operator.automatic),
            Some(What::Members(members)) => self.new_members(members),
            Some(What::Freeze(left)) => self.propose_step(Step::Freeze(*left), 0),
            Some(What::ReadableFrom(from)) => self.propose_safe_point(*from, operator.outcomes_from),
            Some(What::Judge(lock)) => self.check_old_lock(lock, ctx)?,
            Some(What::Resolve(verdict)) => self.resolve(verdict, ctx)?,
            // Scheduler operators that destroy a replica or merge regions are executed by the store, not by
            // this replica.
            Some(What::Forget(_) | What::Merge(_)) | None => {}
        }
        Ok(())
    }

    /// Whether this replica is the serving leader and the operator's epoch matches the region's.
    pub(super) fn accepts_operator(&mut self, operator: &Order) -> bool {
        self.check_leadership();
        let region = self.region();
        self.serves()
            && (operator.version, operator.members_version) == (region.version, region.members_version)
    }

    /// The region's report for the scheduler. The store fills in the size.
    pub fn report(&self) -> RegionReport {
        let gc = self.gc.report();
        self.stats.load.work_per_second.report(RegionReport {
            clean: gc.clean && self.state().tombstones.is_empty(),
            members: self.applied.state().members.clone(),
            ready: self.raft.ready(),
            borders: self.applied.state().borders,
            cut: self.stats.load.split_key(),
            commands_per_second: u32::try_from(self.commands_per_second()).unwrap_or(u32::MAX),
            ..gc
        })
    }

    /// Proposes an admin entry. If the proposal is dropped, the scheduler sends the operator again.
    pub(in crate::group) fn propose_step(&mut self, step: Step, outcomes_from: u64) {
        self.propose_region_step(&RegionStep { step: Some(step), outcomes_from, ..RegionStep::default() });
    }

    /// The region's affinities: the replicated ones, then those that this replica has found. They may repeat.
    pub(crate) fn affinities(&self) -> impl Iterator<Item = &[u8]> {
        let all = affinity::decode(&self.state().affinities).chain(self.stats.affinities.learned());
        all.filter(move |prefix| affinity::reaches(self.region(), prefix))
    }

    /// Forgets the learned affinities that `keeps` rejects. If it rejects a stored one, returns the list to
    /// propose.
    pub(crate) fn retain_affinities(&mut self, keeps: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        self.stats.affinities.retain(&keeps);
        affinity::retained(&self.state().affinities, keeps)
    }

    /// Proposes new affinities. They travel with a safe point of 0, which changes nothing in an older
    /// release.
    pub(crate) fn propose_affinities(&mut self, affinities: Bytes) {
        self.check_leadership();
        if self.serves() && !self.is_frozen() {
            self.propose_region_step(&RegionStep {
                step: Some(Step::Forget(0)),
                affinities,
                ..RegionStep::default()
            });
        }
    }

    /// Returns whether the entry was appended to the log.
    pub(in crate::group) fn propose_region_step(&mut self, step: &RegionStep) -> bool {
        // Commands that are already evaluated must precede the admin entry in the log.
        self.propose_change();
        let is_free = self.serves() && !self.raft.has_pending_conf_change();
        let Some(position) = self.raft.next_position() else { return false };
        if !is_free {
            return false;
        }
        let mut change = Vec::new();
        begin_step(&mut change);
        change.extend_from_slice(&step.encode_to_vec());
        set_change_position(&mut change, position.term, position.index);
        let is_appended = self.raft.propose(change.into()).is_ok();
        if is_appended {
            // A read is checked against the safe point when it runs, like one that arrived before this entry.
            let admits_reads = matches!(step.step, Some(Step::Forget(_)));
            self.proposals.set_barrier(Barrier { index: self.raft.last_index(), admits_reads });
        }
        is_appended
    }

    fn split(&mut self, right: &Region, automatic: bool) {
        let Some(members) = self.members_of(right) else { return };
        let right = Region { version: self.region().version + 1, ..right.clone() };
        self.propose_step(
            Step::Split(RegionSplit { right: Some(right), members: Some(members), automatic }),
            0,
        );
    }

    /// Returns the Raft membership of the right region that a split creates. Each new peer inherits the role
    /// (voter or learner) of the parent region's peer on the same store. `None` if the split is invalid.
    fn members_of(&self, right: &Region) -> Option<RaftMembers> {
        let own = self.region();
        let is_inside = right.start > own.start
            && right.end == own.end
            && (own.end.is_empty() || right.start < own.end)
            && right.id != own.id;
        let members = self.applied.state().members.as_ref().filter(|members| {
            is_inside && members.voters_outgoing.is_empty() && right.peers.len() == own.peers.len()
        })?;
        let new = |old: &u64| {
            let store = own.peers.iter().find(|peer| peer.id == *old)?.store;
            right.peers.iter().find(|peer| peer.store == store && peer.id > *old).map(|peer| peer.id)
        };
        Some(RaftMembers {
            voters: members.voters.iter().map(new).collect::<Option<_>>()?,
            learners: members.learners.iter().map(new).collect::<Option<_>>()?,
            ..RaftMembers::default()
        })
    }

    /// Applies a split: this region keeps the left half. Returns the right region's state, with no local peer
    /// set.
    pub(in crate::group) fn split_off(&mut self, split: RegionSplit) -> Option<PeerState> {
        let right = split.right?;
        let left = Region { end: right.start.clone(), version: right.version, ..self.region().clone() };
        let borders = Some(Borders { right: right.id, ..self.borders() });

        // An affinity that is split anyway is dropped. Otherwise a short prefix would bind all later regions
        // under it.
        let stored = affinity::decode(&self.applied.state().affinities);
        let affinities = affinity::encode(stored.filter(|prefix| !affinity::separates(&right.start, prefix)));

        let flushes_in = |region: &Region| {
            let flushes = self.state().flushes.as_ref()?;
            Some(Flushes { locks: FlushLocks(&flushes.locks).within(region), ..flushes.clone() })
        };
        let left_flushes = flushes_in(&left);
        let right_flushes = flushes_in(&right);

        self.applied.stage(PeerState {
            flushes: left_flushes,
            tombstones: Tombstones(&self.state().tombstones).within(&left),
            region: Some(left),
            borders,
            affinities: affinities.clone(),
            ..self.applied.state().clone()
        });

        Some(PeerState {
            tombstones: Tombstones(&self.state().tombstones).within(&right),
            flushes: right_flushes,
            region: Some(right),
            members: split.members,
            affinities,
            gc_progress: self.applied.state().gc_progress,
            readable_from: self.applied.state().readable_from,
            outcomes_from: self.applied.state().outcomes_from,
            borders: Some(Borders { automatic: split.automatic, ..self.borders() }),
            ..PeerState::default()
        })
    }

    fn new_members(&mut self, members: &NewMembers) {
        // Commands that are evaluated but not yet proposed assume the next Raft log index, so propose them
        // before the membership change.
        self.propose_change();
        let learners = members.learners.iter().map(|peer| Change::Learner(peer.id));
        let voters = members.voters.iter().map(|id| Change::Voter(*id));
        let removed = members.removed.iter().map(|id| Change::Remove(*id));
        let steps: Vec<Change> = learners.chain(voters).chain(removed).collect();
        if let Err(dropped) = self.raft.propose_change(&steps, members.encode_to_vec().into()) {
            tracing::debug!(region = self.region().id, %dropped, "a membership change was postponed");
        }
    }

    /// Applies a membership change. The entry's context holds the store ids of the new peers.
    pub(in crate::group) fn change_members(&mut self, entry: &RaftEntry) -> Result<()> {
        let new = NewMembers::decode(&entry.context[..])
            .map_err(|_| Error::corrupt("Raft entry", 0, "the node ids of a membership change"))?;
        let members = self.raft.apply_change(entry);
        let is_member = |id: u64| {
            let RaftMembers { voters, learners, voters_outgoing, learners_next, .. } = &members;
            [voters, learners, voters_outgoing, learners_next].into_iter().any(|ids| ids.contains(&id))
        };
        let mut region = self.region().clone();
        region.peers.extend(new.learners.iter().filter(|new| !self.region().peers.contains(new)));
        region.peers.retain(|peer| is_member(peer.id));
        region.members_version += 1;
        self.applied.stage(PeerState {
            region: Some(region),
            members: Some(members),
            ..self.applied.state().clone()
        });
        Ok(())
    }

    /// Whether this replica has applied its own removal from the region.
    pub fn is_removed(&self) -> bool {
        let region = self.region();
        region.is_initialized() && region.peers.iter().all(|peer| peer.id != self.peer())
    }
}
