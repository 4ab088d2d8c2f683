//! The steps of a job: verify, merge one table, take segments out of the manifest.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_formats::manifest::Edit;

use super::segments::live_bytes;
use super::verify::Verifier;
use super::{Relocator, SegmentBatch, SegmentId, ValueLogStep, Victim};
use crate::compact::{Input, LevelSet, Ticket};
use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::vfs::Vfs;

/// What a job does next.
#[derive(Debug)]
pub(super) enum Action {
    /// Read a sample of each victim.
    Verify,
    /// Rewrite a table within its level.
    Merge(Input, Ticket),
    /// Remove these unreferenced segments.
    Remove(Vec<Victim>),
}

/// A step of an automatic collection.
#[derive(Debug)]
pub(crate) struct CollectStep(Box<(SegmentBatch, Action)>);

impl CollectStep {
    pub(super) fn new(job: SegmentBatch, action: Action) -> Self {
        Self(Box::new((job, action)))
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The next action of `job`; `None` while it is blocked by writers, flushes or compactions.
    #[inline(never)]
    pub(super) fn gc_next_action(&self, job: &mut SegmentBatch) -> Result<Option<Action>> {
        // A writer or merge that began before the victims were sealed may still add a pointer to them.
        if !self.in_flight.passed(job.barrier) {
            return Ok(None);
        }
        self.gc.drop_refused(job);
        if job.victims.is_empty() {
            return Ok(Some(Action::Remove(Vec::new())));
        }
        // Removal trusts the tables' counts of live bytes, so a sample checks them first.
        if !job.verified {
            return Ok(Some(Action::Verify));
        }

        let view = self.view();
        let referenced = |m: &Arc<Memtable<I>>| job.victims.iter().any(|v| m.names_segment(v.id.0, v.id.1));
        // GC rewrites only tables. Pointers in a memtable must be flushed before their values can move.
        if referenced(&view.active) {
            match self.rotate_memtable() {
                Ok(()) | Err(Error::Busy(_)) => {}
                Err(error) => return Err(error),
            }
            self.signals.work_ready();
            return Ok(None);
        }
        if view.sealed.iter().any(referenced) {
            return Ok(None);
        }

        let mut victims = Vec::from_iter(job.victims.iter().map(|v| v.id));
        victims.sort_unstable();
        let mut is_referenced = alloc::vec![false; victims.len()];
        let inputs = referencing_tables(&view.tables, &victims, &mut is_referenced);
        // Remove unreferenced segments first: that frees space without needing any.
        let is_free = |v: &&Victim| victims.binary_search(&v.id).is_ok_and(|at| !is_referenced[at]);
        let free: Vec<Victim> = job.victims.iter().filter(is_free).copied().collect();
        if !free.is_empty() {
            return Ok(Some(Action::Remove(free)));
        }

        if job.is_automatic && self.waits_for_room(&self.install.lock().busy) {
            return Ok(None);
        }

        // A sweep frees its victims only at its end. If another program has taken the space for that, it
        // would fill the rest with copies, and leave no room for a smaller one.
        if job.is_automatic && !self.measure_space().fits_sweep(self.gc.unmoved_bytes()) {
            let count = job.victims.len();
            self.gc.narrow_sweep(job, &live_bytes(&view));
            if job.victims.len() < count {
                return self.gc_next_action(job);
            }
        }

        Ok(inputs.into_iter().find_map(|input| Some(Action::Merge(input, self.claim_rewrite(input)?))))
    }

    /// Runs what [`Engine::gc_next_action`] gave.
    #[inline(never)]
    pub(super) fn gc_run_action(
        &self,
        job: &mut SegmentBatch,
        action: Action,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        match action {
            Action::Verify => Verifier::new(self).verify(job),
            Action::Merge(input, token) => self.gc_merge(job, input, token, is_cancelled),
            Action::Remove(victims) => self.gc_remove(job, &victims),
        }
    }

    fn gc_merge(
        &self,
        job: &mut SegmentBatch,
        input: Input,
        token: Ticket,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        debug_assert!(job.verified, "values move out of unverified victims");
        let candidates: Vec<_> = job.victims.iter().map(|v| v.id).chain(self.segments_to_drain()).collect();
        let mut relocator = Relocator::new(self, &[input], &candidates, true, is_cancelled);
        // The output stays in the input's level. Higher up, its entries would hide newer ones.
        let (level, ingest) =
            if planted::is(Bug::CollectionOnTop) { (0, false) } else { (input.level, input.ingest) };
        let level_set = LevelSet { level, ingest };
        let result = self.merge_tables(&[input], level_set, &mut relocator, is_cancelled);
        let moved_bytes = relocator.moved_bytes;
        drop(relocator);
        // ORDER: before the claim is released, so that the next step is chosen for the real free space.
        self.measure_space();
        self.release_claim(token);
        result?;
        job.report.moved_bytes += moved_bytes;
        self.signals.value_log(&ValueLogStep::Merged { moved_bytes });
        Ok(())
    }

    /// The segments that any merge moves values out of. There are none while only a part of the sweep fits
    /// the disk.
    pub(in crate::engine) fn segments_to_drain(&self) -> Vec<SegmentId> {
        if self.space.plan().fits_sweep(self.gc.unmoved_bytes()) { self.gc.moving() } else { Vec::new() }
    }

    fn gc_remove(&self, job: &mut SegmentBatch, victims: &[Victim]) -> Result<()> {
        debug_assert!(job.verified || victims.is_empty(), "unverified segments are removed");

        let mut install = self.install.lock();
        let state = install.manifest.state();
        let edits: Vec<Edit> = victims
            .iter()
            .filter(|v| state.vlog_segments.contains_key(&v.id))
            .map(|v| Edit::VlogRemove { bucket: v.id.0, segment: v.id.1 })
            .collect();
        // ORDER: sync the edit before retiring the files. An open fails if a listed segment is missing.
        if !edits.is_empty() {
            self.record(&mut install, &edits, true)?;
        }
        self.retired.add_segments(victims.iter().map(|v| (v.id, v.bytes)), self.flushed_seq());
        drop(install);
        self.limit_backup_values();
        job.victims.retain(|v| !victims.iter().any(|gone| gone.id == v.id));
        job.report.segments += victims.len() as u64;
        job.report.bytes += victims.iter().map(|v| v.bytes).sum::<u64>();
        for v in victims {
            let (bucket, segment) = v.id;
            self.signals.value_log(&ValueLogStep::Collected { bucket, segment, bytes: v.bytes });
        }
        self.remove_retired().inspect(|()| self.note_space_freed())
    }

    /// Reports the end of a job. A manual collection also ends queued jobs that still have victims.
    pub(super) fn gc_ended(&self, job: &SegmentBatch) {
        self.counters.collected(job.report.segments);
        self.signals.value_log(&ValueLogStep::Ended { buckets: job.buckets.clone(), report: job.report });
    }

    /// Runs a step of an automatic job, and requeues the job unless it has ended.
    pub(crate) fn run_collect(&self, step: CollectStep) -> Result<()> {
        let (mut job, action) = *step.0;
        debug_assert!(job.is_automatic && job.is_started, "the job must come from the queue");
        let result = self.gc_run_action(&mut job, action, &|| false);
        match &result {
            Ok(()) if job.victims.is_empty() => {
                self.gc_ended(&job);
                self.gc.end(&job);
            }
            // More steps remain, or this one was cancelled or must be retried.
            Ok(()) | Err(Error::Busy(_)) => self.gc.requeue_front(job),
            Err(_) => self.gc.end(&job),
        }
        self.signals.work_ready();
        result
    }

    /// Notifies the host of segment rotations.
    #[inline]
    pub(crate) fn notify_rotations(&self) {
        for rotation in self.vlog.take_rotations() {
            self.signals.value_log(&ValueLogStep::Rotated(rotation));
        }
    }
}

/// Returns the tables that reference a victim, and marks those victims. `victims` are in order.
fn referencing_tables<V: Vfs>(
    tables: &Tables<V>,
    victims: &[SegmentId],
    is_referenced: &mut [bool],
) -> Vec<Input> {
    debug_assert!(victims.is_sorted(), "the binary search needs sorted victims");
    debug_assert_eq!(victims.len(), is_referenced.len(), "each victim needs one mark");

    let mut found = Vec::new();
    for source in tables.sources() {
        let live = &source.table.meta().props.live;
        let mut references_any = false;
        for at in live.iter().filter_map(|l| victims.binary_search(&(l.bucket, l.segment)).ok()) {
            references_any = true;
            is_referenced[at] = true;
        }
        if references_any {
            let id = source.table.meta().id;
            found.push(Input { level: source.level, ingest: source.ingest, id });
        }
    }
    found
}
