//! Distinguishes a member from a process that runs on a copy of its directory. Both have the same cluster,
//! store and disk ids.
//!
//! A batch *accuses* its receiver if the sender knows another disk of that store, or syncs that the disk
//! lacks. `docs/decisions/0012-whom-to-believe.md` gives the reasons for these rules, and their limits.
//!
//! 1. A batch has no effect on the replicas if it accuses this store, or if its sender has lost synced
//!    writes. Such a sender is told so at its own address.
//! 2. A new process at a new address replaces a member only once that member is silent, and never if both
//!    have run at the same time.
//! 3. One accuser stops this store only if it has lost nothing itself, and either saw the lost writes at this
//!    store's address or finds this store away from the address in its directory. It must speak from its
//!    recorded address, unless its member has not been heard since startup. Otherwise it takes a majority of
//!    the members.
//! 4. A store without a cluster ignores accusers once it has been assigned its id or has voted in `init`.
//!    They call an earlier node that had the same address and id.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::{Error, MemIndex, Result, Vfs};
use nokv_proto::v1::{FounderVote, RaftBatch, StoreInfo, StoredMarks};

use crate::group::Now;
use crate::planted::{self, Bug};
use crate::rows;
use crate::store::Store;
use crate::store::raft_log::sync_counters;
use crate::store::reporting::heartbeat::{HEARTBEAT_TICKS, SILENT_TICKS};

/// If a member is still heard this many ticks after a newcomer with its id appeared, both run at the same
/// time. A delayed heartbeat of a process that has ended does not last that long.
const CONCURRENT_TICKS: u64 = 3 * SILENT_TICKS;
/// Maximum number of newcomers that are remembered, and of stale processes that wait to be told.
const PROCESSES_MAX: usize = 32;

/// A process that claims a member's id from a new address.
struct Newcomer {
    first_tick: u64,
    is_copy: bool,
}

/// The evidence about copies that a store has gathered since it started.
#[derive(Default)]
pub(in crate::store) struct Copies {
    /// The newcomers, by store id and incarnation id.
    newcomers: BTreeMap<(u64, u64), Newcomer>,
    /// The stores whose accusation counts, and that have sent no acceptable batch since.
    accusers: BTreeSet<u64>,
    /// The store ids and addresses of stale processes that have not been told yet.
    untold: BTreeSet<(u64, String)>,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns whether to handle a batch that is addressed to this store. Fails if the batch proves that this
    /// store's disk was replaced or is stale.
    pub(in crate::store) fn believes(&mut self, batch: &RaftBatch) -> Result<bool> {
        let is_same_disk = [0, self.disk()].contains(&batch.to_disk) || planted::is(Bug::EmptyDisksMayVote);
        let lost = self.log.sync_counters.lost(batch);
        if is_same_disk && lost == 0 {
            return Ok(batch.from.as_ref().is_none_or(|from| self.admits(from, batch)));
        }

        if self.identity.is_none() && rows::founder_vote(&self.db)? != FounderVote::default() {
            if batch.beat.is_some() {
                tracing::warn!(
                    cluster = batch.cluster,
                    "ignoring a cluster that knows another node with this address and node id"
                );
            }
            return Ok(false);
        }

        if self.identity.is_some() && !self.is_convicted(batch) {
            if let Some(from) = batch.from.as_ref()
                && batch.beat.is_some()
            {
                tracing::warn!(
                    store = from.id,
                    address = from.address.as_str(),
                    "ignoring a node that knows another copy of this node: stop the nodes that run on copies"
                );
            }
            return Ok(false);
        }

        if !is_same_disk {
            return Err(Error::InvalidArgument(format!(
                "node {} of cluster {} had another disk: its data and Raft votes are lost. Restore its old \
                 directory, or start a new node with a new id",
                self.options.id, batch.cluster
            )));
        }

        // ORDER: before stopping, durably record that this store's disk has lost synced writes. After a
        // restart, the store might reach only stores that cannot detect the loss.
        let marks = self.log.sync_counters.next(self.db.engine().flushed_seq());
        sync_counters::write(&self.db, &StoredMarks { lost, ..marks })?;
        self.log.sync_counters.is_own_disk_stale = true;
        Err(sync_counters::refusal(self.options.id, lost))
    }

    /// Whether this store has failed because its disk has lost synced writes.
    pub fn has_stale_disk(&self) -> bool {
        self.log.sync_counters.is_own_disk_stale || self.groups().any(|group| group.has_lost_log)
    }

    /// Weighs a batch that accuses this store. Returns whether the evidence so far requires the store to
    /// stop.
    fn is_convicted(&mut self, batch: &RaftBatch) -> bool {
        let Some(from) = &batch.from else { return false };
        let addresses = &self.directory.addresses;
        let counters = &self.log.sync_counters;
        // A bare batch may be an address probe. Any other goes to where its sender last heard this store.
        let was_seen_here = !super::lanes::is_bare(batch);
        let is_in_place = addresses.is_at(from.id, &from.address);
        // A stale disk may predate the accuser's move. Then no other process has answered for that member.
        let may_have_moved = self.ticks >= SILENT_TICKS && !self.directory.heard().contains_key(&from.id);

        if (is_in_place || may_have_moved)
            && (was_seen_here || addresses.has_moved())
            && !counters.is_stale(from.id, batch.from_mark)
        {
            return true;
        }

        if !is_in_place && (!was_seen_here || counters.is_confirmed()) {
            // An unknown address counts only for a store that no member has accepted: its records may all be
            // outdated.
            return false;
        }

        let members = 1 + self.directory.members().filter(|id| **id != self.options.id).count();
        let accusers = &mut self.contacts.copies.accusers;
        accusers.insert(from.id);
        accusers.len() * 2 > members
    }

    /// Returns whether the sender of `batch` is the process that runs the store `from`, and not a copy.
    fn admits(&mut self, from: &StoreInfo, batch: &RaftBatch) -> bool {
        let is_in_place = self.directory.addresses.is_at(from.id, &from.address);
        let store = from.id;
        let address = from.address.as_str();
        if self.log.sync_counters.is_stale(store, batch.from_mark) {
            if batch.beat.is_some() {
                tracing::warn!(store, address, "ignoring a node whose disk has lost synced writes");
            }
            // At the recorded address, the next heartbeat tells it.
            if !is_in_place && self.contacts.copies.untold.len() < PROCESSES_MAX {
                self.contacts.copies.untold.insert((store, address.to_owned()));
            }
            return false;
        }

        let life = batch.from_mark.map_or(0, |mark| mark.life);
        let is_newcomer = !is_in_place && self.life_of(store).is_some_and(|known| known != life);
        if is_newcomer && !self.may_replace(store, life) {
            if batch.beat.is_some() {
                tracing::warn!(
                    store,
                    address,
                    "ignoring a node at a new address: it may still run at its old one"
                );
            }
            return false;
        }

        self.contacts.copies.accusers.remove(&store);
        true
    }

    /// Returns whether the incarnation `life`, which runs at a new address, may take the place of `store`.
    fn may_replace(&mut self, store: u64, life: u64) -> bool {
        let is_silent = self.is_silent(store);
        let ticks = self.ticks;
        let newcomers = &mut self.contacts.copies.newcomers;
        if newcomers.len() >= PROCESSES_MAX && !newcomers.contains_key(&(store, life)) {
            newcomers.pop_first();
        }
        let newcomer =
            newcomers.entry((store, life)).or_insert(Newcomer { first_tick: ticks, is_copy: false });
        newcomer.is_copy |= !is_silent && ticks >= newcomer.first_tick + CONCURRENT_TICKS;
        // Right after this store has started, every member is silent.
        is_silent && ticks >= SILENT_TICKS && !newcomer.is_copy
    }

    /// Returns the probes that tell stale processes what they have lost, each with its destination.
    pub(in crate::store) fn probes_for_copies(&mut self, now: Now) -> Vec<(String, RaftBatch)> {
        if !self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            return Vec::new();
        }
        let untold = std::mem::take(&mut self.contacts.copies.untold);
        untold.into_iter().map(|(store, address)| (address, self.batch_to(store, Vec::new(), now))).collect()
    }
}
