//! A compaction of the whole database, which frees all dead space that no reader needs.
//!
//! It is a sequence of ordinary compactions and collections, so a crash or a cancellation keeps what is
//! finished.

use alloc::vec::Vec;

use nokv_formats::{CfId, KeyRef, Seq, TableId, TableMeta};

use crate::compact::{Choice, Input, LevelSet, Reason};
use crate::engine::compaction::Claim;
use crate::engine::space::When;
use crate::engine::{Engine, GcStep};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::vlog::SegmentUse;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Compacts all flushed data, and collects every value-log segment with dead bytes. Returns false once
    /// `is_cancelled` returns true. Calls `wait` while other background work is in the way.
    ///
    /// # Errors
    /// The error of `wait`, or of a compaction.
    pub fn compact_all(
        &self,
        is_cancelled: &dyn Fn() -> bool,
        wait: &dyn Fn() -> Result<()>,
    ) -> Result<bool> {
        // Repeats `step` until it returns true. Returns false if it was cancelled first.
        let complete = |step: &mut dyn FnMut() -> Result<bool>| {
            while !is_cancelled() {
                match step() {
                    Ok(true) => return Ok(true),
                    Ok(false) => {}
                    Err(Error::Busy(_) | Error::GcRejected) => wait()?,
                    Err(error) => return Err(error),
                }
            }
            Ok(false)
        };

        // A log that is busy is trimmed once it is quiet, and a full disk needs the compaction first.
        self.trim_log()
            .or_else(|error| if crate::engine::state::is_transient(&error) { Ok(()) } else { Err(error) })?;

        // Later writes are left alone, or a steady writer would keep this call from ending.
        let up_to = self.flushed_seq();
        let first_new = self.directory.next_table_id();
        let is_compacted = complete(&mut || match self.claim_full_step(up_to, first_new)? {
            Some(claim) => self.compact_now(claim, is_cancelled).map(|()| false),
            None => Ok(true),
        })?;
        if !is_compacted {
            return Ok(false);
        }

        // The victims are fixed now, so that garbage from later writes cannot prolong the call.
        let wanted: Vec<_> = (self.collectable_segments().iter())
            .filter(|segment| segment.dead() > 0 || segment.bytes == 0)
            .map(|segment| (segment.bucket, segment.segment))
            .collect();
        let is_collected = complete(&mut || {
            let mut victims = self.collectable_segments();
            victims.retain(|segment| wanted.binary_search(&(segment.bucket, segment.segment)).is_ok());
            if victims.is_empty() {
                return Ok(true);
            }
            self.collect_now(self.limit_to_free_space(victims)?, is_cancelled, wait)?;
            Ok(false)
        })?;

        self.finish_work(self.remove_retired())?;
        // The reserve file may still have the size that a burst of writes needed.
        self.refill_reserve(When::AtRest);
        Ok(is_collected)
    }

    fn claim_full_step(&self, up_to: Seq, first_new: TableId) -> Result<Option<Claim>> {
        let everything = KeyRef::new(CfId(0), &[])..=KeyRef::new(CfId(u32::MAX), &[]);
        if let Some(claim) = self.claim_range(&everything, up_to)? {
            return Ok(Some(claim));
        }
        self.claim_old_table(up_to, first_new)
    }

    /// Claims an in-place rewrite of a table that is older than `first_new`. A table that only moved, or lay
    /// at the bottom already, still has its tombstones and expired entries.
    pub(in crate::engine) fn claim_old_table(&self, up_to: Seq, first_new: TableId) -> Result<Option<Claim>> {
        let view = self.view();
        let is_old = |meta: &TableMeta| meta.id < first_new && meta.props.seq_min <= up_to;
        let Some(old) = view.tables.sources().find(|source| is_old(source.table.meta())) else {
            return Ok(None);
        };
        let input = Input { level: old.level, ingest: old.ingest, id: old.table.meta().id };
        let token = self.claim_rewrite(input).ok_or(Error::Busy("compactions run"))?;
        let to = LevelSet { level: old.level, ingest: old.ingest };
        Ok(Some(Claim::new(Choice::Merge { inputs: Vec::from([input]), to, reason: Reason::Manual }, token)))
    }

    /// Selects the victims of one sweep that fit the free disk space. Fails if even the cheapest does not
    /// fit.
    pub(in crate::engine) fn limit_to_free_space(
        &self,
        mut victims: Vec<SegmentUse>,
    ) -> Result<Vec<SegmentUse>> {
        let victims = self.take_fitting_victims(&mut victims);
        let plan = self.space.plan();
        match victims.first() {
            Some(cheapest) if cheapest.live > plan.free_bytes => {
                Err(self.no_space_for_gc(plan.free_bytes_for_victim(cheapest.live)))
            }
            _ => Ok(victims),
        }
    }

    /// Runs a compaction on the calling thread, and deletes its inputs unless they are being read.
    pub(in crate::engine) fn compact_now(&self, claim: Claim, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        self.finish_work(self.run_compaction(claim, is_cancelled).and_then(|()| self.remove_retired()))
    }

    /// Collects `victims` on the calling thread. Cancellation gives [`Error::Busy`].
    pub(in crate::engine) fn collect_now(
        &self,
        victims: Vec<SegmentUse>,
        is_cancelled: &dyn Fn() -> bool,
        wait: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        self.gc.abandon_queued();
        let mut gc = match self.gc_start_with(victims) {
            Err(Error::NothingToCollect) => return Ok(()),
            started => started?,
        };

        loop {
            let waited = match self.gc_step_unless(&mut gc, is_cancelled)? {
                GcStep::Done(_) => return Ok(()),
                // A step that moves values notices the cancellation itself. The others are cheap, and free
                // the space.
                GcStep::Wait if is_cancelled() => Err(Error::Busy("the collection was cancelled")),
                GcStep::Again => self.remove_retired(),
                GcStep::Wait => wait(),
            };
            if let Err(error) = waited {
                self.gc_abandon(gc);
                return Err(error);
            }
        }
    }
}
