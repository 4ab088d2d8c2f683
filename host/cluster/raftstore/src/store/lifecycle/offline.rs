//! Applies a store's Raft logs to their ends without a quorum, for offline recovery.
//!
//! Who may call it: the owner of a store that was opened on a disposable copy of its directory. The store
//! must never run afterwards, because it has applied entries that its groups may have discarded.

use nokv_db::core::formats::versions::CLUSTER_STEP;
use nokv_db::{Error, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::v1::{RaftEntry, RaftEntryKind, TimeWindow};

use crate::group::{Group, Neighbour, Now, control};
use crate::limits::apply_bytes;
use crate::store::{Outbox, Store};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Applies the entries that the store knows to be committed. That creates every replica which has a log.
    ///
    /// # Errors
    /// Returns the engine's error, or [`Error::Corrupt`] if an entry cannot be decoded.
    pub fn apply_committed(&mut self) -> Result<()> {
        loop {
            // ORDER: from right to left. A merge discards the right region's log, so that log is applied
            // first. If it continues after its freeze, the merge was aborted, and the left region stops
            // before its merge entry.
            let mut behind: Vec<&Group> = self.groups().filter(|group| group.has_unapplied()).collect();
            behind.sort_by(|a, b| b.region().start.cmp(&a.region().start));
            let mut has_advanced = false;
            for region in behind.into_iter().map(|group| group.region().id).collect::<Vec<_>>() {
                has_advanced |= self.apply_until_blocked(region)?;
            }
            if !has_advanced {
                return Ok(());
            }
        }
    }

    /// Applies all remaining entries. Call it after [`Store::apply_committed`].
    ///
    /// `last_term` returns the highest term in any surviving log of a region. A log that ends in a lower term
    /// may have diverged. It is applied only up to its first split or merge, whose region version would
    /// outrank the better log.
    ///
    /// # Errors
    /// See [`Store::apply_committed`].
    pub fn apply_uncommitted(&mut self, last_term: impl Fn(u64) -> u64) -> Result<()> {
        for (region, group) in self.groups.iter_mut() {
            let raft = group.raft();
            let is_step = |entry: &RaftEntry| {
                entry.index > raft.committed()
                    && entry.kind == RaftEntryKind::Normal as i32
                    && entry.data.first() == Some(&CLUSTER_STEP)
            };
            let may_diverge = raft.last_term() < last_term(*region);
            let step = if may_diverge { raft.unapplied().into_iter().find(is_step) } else { None };
            let last = step.map_or(raft.last_index(), |step| step.index - 1);
            group.assume_committed(last);
        }
        self.apply_committed()
    }

    /// Returns the last timestamp window that this store's replica of the control region has applied.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
    pub fn time_window(&self) -> Result<TimeWindow> {
        control::tso::last_window(&self.db)
    }

    /// Applies a replica's committed entries, up to a merge that must wait. Returns whether it applied any.
    fn apply_until_blocked(&mut self, region: u64) -> Result<bool> {
        let position = |store: &Self| store.groups.get(&region).map(Group::applied_position);
        let first = position(self);
        let mut flushed_at = None;
        loop {
            self.apply(region, Now::default(), &mut Outbox::default())?;
            let mut batch = WriteBatch::new();
            let bytes_max = apply_bytes(self.db.options().mem_table_bytes);
            let next = self.groups.get_mut(&region).map(|group| group.batch(&mut batch, bytes_max));
            let is_stalled = next.transpose()?.flatten().is_some_and(|next| match next.neighbour {
                Some(Neighbour::Merged(right)) => self.merged(right).is_some(),
                _ => true,
            });
            if !is_stalled {
                return Ok(position(self) != first);
            }
            if flushed_at == position(self) {
                return Err(Error::Busy("the engine accepts no more entries of the Raft log"));
            }
            flushed_at = position(self);
            self.db.flush()?;
        }
    }
}
