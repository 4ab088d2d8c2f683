//! Applies committed Raft entries: turns them into write batches for the engine.
//!
//! 1. An entry that changes the region's metadata is the last entry of its batch.
//! 2. A batch has no effect on the replica until [`Group::applied`] is called, so it can be rebuilt if the
//!    disk was full.

use nokv_db::core::formats::batch::Ops;
use nokv_db::core::formats::cluster::{Change, decode_change};
use nokv_db::{Error, Result, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::{AppliedState, Epoch, PeerState, RaftEntry, RaftEntryKind, RegionStep};

use crate::group::raft::LogPosition;
use crate::group::{Group, StoreContext};
use crate::rows;

/// Summary of the committed entries that [`Group::batch`] put into a write batch.
#[derive(Debug, Clone, PartialEq)]
pub struct Applying {
    /// Position of the last entry in the batch.
    pub last: LogPosition,
    /// Whether the batch changes the region's metadata or membership.
    pub changes_region: bool,
    /// The region that a split creates or a merge removes. The store must add the changes to that region's
    /// metadata to the same write batch.
    pub neighbour: Option<Neighbour>,
}

/// The effect of a split or merge on the right-hand region, which a split creates and a merge removes.
#[derive(Debug, Clone, PartialEq)]
pub enum Neighbour {
    /// A split creates the right-hand region. Holds the initial state of its local replica.
    Born(Box<PeerState>),
    /// A merge removes the right-hand region. The write batch that applies the merge must wait until the
    /// local replica of that region has reached the given region epoch.
    Merged(Epoch),
}

impl Group {
    /// Adds the next committed entries to `batch`, together with the new applied index. Returns `None` if all
    /// are applied.
    ///
    /// # Errors
    /// Returns [`Error::Corrupt`] if this release cannot decode an entry. The store must then stop.
    pub fn batch(&mut self, batch: &mut WriteBatch, bytes_max: usize) -> Result<Option<Applying>> {
        self.applied.discard_staged();
        let committed = self.raft.committed();
        if committed <= self.applied.index() {
            return Ok(None);
        }

        let entries = self.raft.entries(self.applied.index() + 1, committed, bytes_max);
        let mut last = self.applied.position();
        let mut neighbour = None;
        for entry in &entries {
            debug_assert_eq!(entry.index, last.index + 1, "the applied entries have a gap");
            debug_assert!(
                self.applied.staged().is_none(),
                "an entry follows a change of metadata (invariant 1)"
            );
            last = LogPosition { term: entry.term, index: entry.index };
            if entry.kind != RaftEntryKind::Normal as i32 {
                self.change_members(entry)?;
            } else if !entry.data.is_empty() {
                neighbour = self.entry(entry, batch)?;
            }
            if self.applied.staged().is_some() {
                break;
            }
        }

        if last == self.applied.position() {
            return Ok(None);
        }

        debug_assert!(
            neighbour.is_none() || self.applied.staged().is_some(),
            "a split or merge must change both regions"
        );
        if let Some(state) = self.applied.staged() {
            rows::put_state(batch, state)?;
        }
        let row = AppliedState { index: last.index, term: last.term, vote: Some(self.role.vote()) };
        rows::put_applied(batch, self.peer(), &row)?;
        Ok(Some(Applying { last, changes_region: self.applied.staged().is_some(), neighbour }))
    }

    /// See [`Raft::assume_committed`](crate::group::raft::Raft::assume_committed).
    pub(crate) fn assume_committed(&mut self, index: u64) {
        self.raft.assume_committed(index);
    }

    fn entry(&mut self, entry: &RaftEntry, batch: &mut WriteBatch) -> Result<Option<Neighbour>> {
        let damaged = |m| Error::malformed("Raft entry", 0, m);
        let (term, index, change) = decode_change(&entry.data).map_err(damaged)?;
        // An entry is valid only at the log position for which the leader evaluated it.
        if (term, index) != (entry.term, entry.index) {
            return Ok(None);
        }

        match change {
            Change::Data(ops) => {
                for op in Ops::new(ops) {
                    batch.push(&op.map_err(damaged)?)?;
                }
                Ok(None)
            }
            Change::Region(step) => {
                let unknown =
                    || Error::corrupt("Raft entry", 0, "a region admin command that this release supports");
                let step = RegionStep::decode(step).map_err(|_| unknown())?;
                match step.step.ok_or_else(unknown)? {
                    Step::Split(split) => {
                        return Ok(self.split_off(split).map(Box::new).map(Neighbour::Born));
                    }
                    Step::Merge(right) => return Ok(self.take_over(right).map(Neighbour::Merged)),
                    Step::Forget(0) if !step.affinities.is_empty() => {
                        let affinities = step.affinities;
                        self.applied.stage(PeerState { affinities, ..self.applied.state().clone() });
                    }
                    Step::Forget(from) => self.apply_safe_point(
                        from,
                        step.outcomes_from,
                        step.collected_bytes,
                        step.garbage_samples,
                        step.gc_progress,
                    ),
                    Step::SetTombstones(set) => {
                        if let Some(counters) = set.counters {
                            batch.put(
                                rows::FAMILY,
                                rows::counters_key(self.region().id),
                                counters.encode_to_vec(),
                            )?;
                        }
                        let old = self.applied.state().clone();
                        let flushes = set.flushes.or_else(|| old.flushes.clone());
                        self.applied.stage(PeerState { tombstones: set.tombstones, flushes, ..old });
                    }
                    Step::Freeze(left) => self.set_frozen(Some(left)),
                    Step::GiveUp(_) => self.set_frozen(None),
                }
                Ok(None)
            }
        }
    }

    /// Records that the entries up to `last` are applied, and queues the replies that waited for them.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt. The store must then stop.
    pub fn applied(&mut self, last: LogPosition, ctx: &StoreContext<'_>) -> Result<()> {
        self.follow_flushes();
        let next = self.applied.staged().and_then(|state| state.region.as_ref());
        if next.is_some_and(|next| next.end != self.region().end) {
            // The key range changed, so GC progress, load statistics and the cache no longer apply.
            (self.gc, self.stats.load, self.stats.affinities) = Default::default();
            self.leader.overlay.cache.clear();
        }
        if self.applied.staged().is_some_and(|next| next.tombstones != self.state().tombstones) {
            self.leader.overlay.cache.clear();
            self.leader.unload_spaces();
        } else if next.is_some_and(|next| next.version != self.region().version) {
            self.leader.unload_spaces();
        }

        self.applied.advance(last);
        self.raft.applied(last.index);
        self.leader.overlay.applied(last.index);
        while let Some((ticket, answer)) = self.proposals.pop_applied(last.index) {
            self.mailbox.answer(ticket, answer);
        }
        self.lift_barrier();

        if let Some(control) = &mut self.duties.control {
            for (ticket, count, above) in control.applied(ctx.data)? {
                self.issue_timestamps(ticket, (count, above), ctx.now);
            }
        }
        Ok(())
    }
}
