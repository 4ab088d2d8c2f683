//! The steps of a job: verify, merge one table, take segments out of the manifest.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use nokv_formats::manifest::Edit;
use nokv_formats::{KeyRef, ValuePtr, Version};

use super::verify::Verifier;
use super::{Job, SegmentId, ValueLogStep, Victim};
use crate::compact::run::Relocate;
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
pub struct CollectStep(Box<(Job, Action)>);

impl CollectStep {
    pub(super) fn new(job: Job, action: Action) -> Self {
        Self(Box::new((job, action)))
    }
}

/// Moves values out of victims.
struct Relocator<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    is_cancelled: &'e dyn Fn() -> bool,
    victims: Arc<BTreeSet<SegmentId>>,
    moved_bytes: u64,
    /// Reusable read buffer.
    record: Vec<u8>,
    /// The segment of a value that cannot be read, and why.
    damaged: Option<(SegmentId, Error)>,
}

impl<V: Vfs, I: MemIndex> Relocate for Relocator<'_, V, I> {
    fn relocate(&mut self, key: KeyRef<'_>, version: Version, ptr: &ValuePtr) -> Result<Option<ValuePtr>> {
        let from = (ptr.bucket, ptr.segment);
        if !self.victims.contains(&from) {
            return Ok(None);
        }
        let engine = self.engine;
        // Values can be large, so check for cancellation on each.
        if engine.health.is_stopping() || (self.is_cancelled)() {
            return Err(Error::Busy("the database is closing"));
        }
        let value = engine.vlog.read_stored(ptr, key, version, &mut self.record).inspect_err(|error| {
            if matches!(error, Error::Corrupt { .. }) {
                self.damaged = Some((from, error.clone()));
            }
        })?;
        self.moved_bytes += value.bytes.len() as u64;
        engine.signals.collection_io(value.bytes.len() as u64);
        let hot = ptr.bucket < engine.options.value_log_hot_buckets;
        let moved = engine
            .vlog
            .append_stored(key, version, value, hot)
            .inspect_err(|error| engine.note_value_log_error(error))?;
        engine.notify_rotations();
        Ok(Some(moved))
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The next action of `job`; `None` while it is blocked by writers, flushes or compactions.
    #[inline(never)]
    pub(super) fn gc_next_action(&self, job: &mut Job) -> Result<Option<Action>> {
        if !self.in_flight.passed(job.barrier) {
            return Ok(None);
        }
        self.gc.drop_refused(job);
        if job.victims.is_empty() {
            return Ok(Some(Action::Remove(Vec::new())));
        }
        if !job.verified {
            return Ok(Some(Action::Verify));
        }
        let view = self.view();
        let referenced = |m: &Arc<Memtable<I>>| job.victims.iter().any(|v| m.names_segment(v.id.0, v.id.1));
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
        let is_victim = |id: &SegmentId| job.victims.iter().any(|v| v.id == *id);
        let mut referenced: BTreeSet<SegmentId> = BTreeSet::new();
        let mut claimed = None;
        for input in referencing_tables(&view.tables, is_victim, &mut referenced) {
            claimed = self.claim_rewrite(input).map(|token| (input, token));
            if claimed.is_some() {
                break;
            }
        }
        // Remove unreferenced segments first: that frees space without needing any.
        let free: Vec<Victim> = job.victims.iter().filter(|v| !referenced.contains(&v.id)).copied().collect();
        if !free.is_empty() {
            if let Some((_, token)) = claimed {
                self.install.lock().busy.release(token);
            }
            return Ok(Some(Action::Remove(free)));
        }
        Ok(claimed.map(|(input, token)| Action::Merge(input, token)))
    }

    /// Runs what [`Engine::gc_next_action`] gave.
    #[inline(never)]
    pub(super) fn gc_run_action(
        &self,
        job: &mut Job,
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
        job: &mut Job,
        input: Input,
        token: Ticket,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        // Relocated values are unreferenced until the outputs are installed, so other jobs must wait for this one.
        let in_flight = self.register_in_flight();
        let victims = self.gc.moving();
        let mut relocator = Relocator {
            engine: self,
            is_cancelled,
            victims,
            moved_bytes: 0,
            record: Vec::new(),
            damaged: None,
        };
        let (level, ingest) =
            if planted::is(Bug::CollectionOnTop) { (0, false) } else { (input.level, input.ingest) };
        let level_set = LevelSet { level, ingest };
        let result = self.merge_tables(&[input], level_set, &mut relocator, is_cancelled);
        drop(in_flight);
        self.install.lock().busy.release(token);
        let (moved_bytes, damaged) = (relocator.moved_bytes, relocator.damaged);
        if let (Err(_), Some((id, error))) = (&result, damaged) {
            // Leave the corrupt segment in place and continue with the others.
            self.counters.background_error();
            Verifier::new(self).refuse_corrupt(id, &error);
            return Ok(());
        }
        result?;
        job.report.moved_bytes += moved_bytes;
        self.gc.counters.moved(moved_bytes);
        self.signals.value_log(&ValueLogStep::Merged { moved_bytes });
        Ok(())
    }

    fn gc_remove(&self, job: &mut Job, victims: &[Victim]) -> Result<()> {
        let mut install = self.install.lock();
        let state = install.manifest.state();
        let edits: Vec<Edit> = victims
            .iter()
            .filter(|v| state.vlog_segments.contains_key(&v.id))
            .map(|v| Edit::VlogRemove { bucket: v.id.0, segment: v.id.1 })
            .collect();
        if !edits.is_empty() {
            self.record(&mut install, &edits, true)?;
        }
        self.retired.add_segments(victims.iter().map(|v| (v.id, v.bytes)), self.flushed_seq());
        drop(install);
        job.victims.retain(|v| !victims.iter().any(|gone| gone.id == v.id));
        job.report.segments += victims.len() as u64;
        job.report.bytes += victims.iter().map(|v| v.bytes).sum::<u64>();
        for v in victims {
            let (bucket, segment) = v.id;
            self.signals.value_log(&ValueLogStep::Collected { bucket, segment, bytes: v.bytes });
        }
        self.remove_retired()
    }

    /// Reports a job whose victims were all removed or excluded.
    pub(super) fn gc_ended(&self, job: &Job) {
        self.counters.collected(job.report.segments);
        self.signals.value_log(&ValueLogStep::Ended { buckets: job.buckets.clone(), report: job.report });
    }

    /// Runs a step of an automatic job, and requeues the job unless it has ended.
    pub(crate) fn run_collect(&self, step: CollectStep) -> Result<()> {
        let (mut job, action) = *step.0;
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

/// Returns the tables that reference a victim, and adds those victims to `referenced`.
fn referencing_tables<V: Vfs>(
    tables: &Tables<V>,
    is_victim: impl Fn(&SegmentId) -> bool,
    referenced: &mut BTreeSet<SegmentId>,
) -> Vec<Input> {
    let mut found = Vec::new();
    for source in tables.sources() {
        let live = &source.table.meta().props.live;
        let mut references_any = false;
        for id in live.iter().map(|l| (l.bucket, l.segment)).filter(&is_victim) {
            references_any = true;
            referenced.insert(id);
        }
        if references_any {
            let id = source.table.meta().id;
            found.push(Input { level: source.level, ingest: source.ingest, id });
        }
    }
    found
}
