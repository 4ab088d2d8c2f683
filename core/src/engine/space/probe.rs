//! Measures the disk with the reserve file, and keeps that file as the way out of a full disk.
//!
//! A *probe* grows the file, notes how far it got, and cuts it back.
//!
//! | when | it asks for | so that |
//! |---|---|---|
//! | the database outgrows what has fitted | the space of its next flushes and merges | a limit is found while they still fit |
//! | a write or a step has run out of space | all that there is | the plan uses the real free space |
//! | a limit would refuse a write, or the data has turned over | more than the limit | a larger disk is noticed |
//! | a report that never changed would refuse a write | a few blocks | a meaningless one is ignored |
//!
//! 1. The plan counts the reserve file as used. It shrinks before a step that needs its space, and after any failure for
//!    the lack of space. It then grows again only after a flush or merge has succeeded, so that retries end.
//! 2. A probe can take the last free bytes for a moment. Whatever fails beside it is tried again.
//! 3. `file` is taken after the engine's three locks, and is held across file system calls.

use super::capacity::{Capacity, Measurement};
use super::policy::{Plan, Room};
use super::reserve_file::{Fallback, RECORD_BYTES, Record, ReserveFile};
use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vfs::Vfs;

/// Enough to change any report that follows the files.
const REPORT_TEST_BYTES: u64 = 64 << 10;
/// A limit is tested with this fraction more, and at least [`BEYOND_LIMIT_BYTES_MIN`].
const BEYOND_LIMIT_SHARE: u64 = 8;
const BEYOND_LIMIT_BYTES_MIN: u64 = 1 << 20;
/// A limit is also tested whenever this many times its size was written.
const TURNOVERS: u64 = 2;
/// Refused writers cause at most about a MiB of filler a second.
const PAUSE_NS_PER_FILLER_BYTE: u64 = 1000;

/// Identifies the size of the reserve file at some moment: see [`Engine::learn_from_no_space`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) struct ReserveStamp(u64);

/// What else may need the space that the reserve file could take.
#[derive(Clone, Copy)]
pub(in crate::engine) enum When {
    Busy,
    AtRest,
    Closed,
}

/// The reserve file, and the cost of the last probe.
struct Probing {
    file: ReserveFile,
    /// Until then, refusals test a limit only at every power of two of their number. 0 if that probe wrote nothing.
    pauses_until_ns: u64,
    refusals: u64,
    /// The idle checks since a limit was found.
    idle_checks: u64,
}

pub(super) struct Prober {
    probing: Mutex<Probing>,
    /// A leaf lock.
    capacity: Mutex<Capacity>,
    /// Counts the changes of the file's size, twice each. It is odd while one is under way.
    resizes: AtomicU64,
    /// Something has run out of space, and no flush or merge has succeeded since.
    has_run_out: AtomicBool,
    /// [`Engine::written_bytes`] at the last probe.
    probed_at_bytes: AtomicU64,
    /// [`Engine::tend_reserve`] has work.
    is_due: AtomicBool,
    /// Writers wait for that, or they would use up the space that is known to exist.
    is_overdue: AtomicBool,
}

impl Prober {
    pub(super) fn new(dir: &str) -> Self {
        Self {
            probing: Mutex::new(Probing {
                file: ReserveFile::new(dir),
                pauses_until_ns: 0,
                refusals: 0,
                idle_checks: 0,
            }),
            capacity: Mutex::new(Capacity::new(Record::default(), 0, u64::MAX)),
            resizes: AtomicU64::new(0),
            has_run_out: AtomicBool::new(false),
            probed_at_bytes: AtomicU64::new(0),
            is_due: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
        }
    }

    pub(super) fn capacity(&self) -> Capacity {
        *self.capacity.lock()
    }

    pub(super) fn has_run_out(&self) -> bool {
        self.has_run_out.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Relaxed)
    }
}

/// The state of the disk at one moment.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub capacity: Capacity,
    /// What the file system has said.
    pub report: u64,
    /// The size of the database's files, without the reserve file.
    pub occupied_bytes: u64,
    pub free_bytes: u64,
}

impl Reading {
    /// The free space that a probe is to show ahead of the writers, and the least with which they may go on.
    fn look_ahead(&self, plan: &Plan) -> (u64, u64) {
        // A report that shows no room for a second copy limits the plan already, and a probe would set off alerts.
        let allowed = match self.capacity.reported_free(self.report) {
            Some(_) => plan.spare_bytes.saturating_sub(plan.stored_bytes) / 2,
            None => u64::MAX,
        };
        let needed = plan.look_ahead_bytes.min(allowed / 3 * 2);
        if self.capacity.record.limit_bytes.is_some() { (0, 0) } else { (needed + needed / 2, needed) }
    }

    /// Whether less is free than the file system reports.
    pub fn is_limited(&self) -> bool {
        self.free_bytes < self.capacity.reported_free(self.report).unwrap_or(u64::MAX)
    }

    fn proven_free_bytes(&self) -> u64 {
        self.capacity.record.proven_bytes.saturating_sub(self.occupied_bytes)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Reads what earlier runs have learned.
    pub(in crate::engine) fn open_reserve(&self) -> Result<()> {
        let prober = &self.space.prober;
        let (file, record) = ReserveFile::open(self.fs(), self.dir())?;
        *prober.capacity.lock() = Capacity::new(record, file.len(), self.directory.free_bytes());
        prober.probing.lock().file = file;
        self.read_disk_size();
        Ok(())
    }

    /// For an open that has run out of space. The caller has locked the directory.
    pub(in crate::engine) fn empty_reserve_of(fs: &V, dir: &str) -> Result<()> {
        ReserveFile::open(fs, dir)?.0.shrink(fs, 0)
    }

    fn read_disk_size(&self) {
        let bytes = self.directory.disk_bytes();
        self.space.prober.capacity.lock().disk_bytes = bytes;
    }

    pub(super) fn read_disk(&self) -> Reading {
        self.read_disk_with(self.occupied_bytes())
    }

    pub(super) fn read_disk_with(&self, occupied_bytes: u64) -> Reading {
        let prober = &self.space.prober;
        let stamp = self.reserve_stamp();
        let report = self.directory.free_bytes();

        let mut capacity = prober.capacity.lock();
        let free_bytes = if self.was_resized_since(stamp) {
            // The report counts a probe as used.
            self.space.last_free_bytes()
        } else {
            capacity.observe(report, occupied_bytes);
            capacity.free_bytes(report, occupied_bytes)
        };
        Reading { capacity: *capacity, report, occupied_bytes, free_bytes }
    }

    /// Called with each new plan. Asks for [`Engine::tend_reserve`] if it has work.
    pub(super) fn schedule_reserve(&self, reading: &Reading, plan: &Plan) {
        let prober = &self.space.prober;
        let (_, needed) = reading.look_ahead(plan);
        // A database that is too small for a probe gets its reserve file in a pause, or at close.
        let is_large = plan.look_ahead_bytes > 0;
        let is_due = reading.proven_free_bytes() < needed
            || self.has_turned_over(&reading.capacity)
            || (is_large && self.next_reserve_bytes(plan, When::Busy).is_some());

        let was_due = prober.is_due.swap(is_due, Ordering::AcqRel);
        prober.is_overdue.store(reading.proven_free_bytes() < needed / 2, Ordering::Relaxed);
        if is_due && !was_due {
            self.signals.work_ready();
        }
    }

    pub(in crate::engine) fn is_reserve_due(&self) -> bool {
        self.space.prober.is_due.load(Ordering::Acquire)
    }

    /// What writers may add before the next probe is due.
    pub(super) fn bytes_until_probe(&self, plan: &Plan) -> u64 {
        let has_limit = self.space.prober.capacity().record.limit_bytes.is_some();
        if has_limit { u64::MAX } else { (plan.look_ahead_bytes / 8).max(REPORT_TEST_BYTES) }
    }

    fn has_turned_over(&self, capacity: &Capacity) -> bool {
        let written_bytes =
            || self.written_bytes().saturating_sub(self.space.prober.probed_at_bytes.load(Ordering::Relaxed));
        capacity.record.limit_bytes.is_some_and(|limit| written_bytes() / TURNOVERS > limit)
    }

    /// The size that the reserve file is to get, if that is worth a change.
    fn next_reserve_bytes(&self, plan: &Plan, when: When) -> Option<u64> {
        let prober = &self.space.prober;
        let current = prober.capacity().reserve_bytes.max(RECORD_BYTES);
        let wanted = plan.reserve_file_bytes;
        if current / 2 > wanted {
            return Some(wanted);
        }

        let room = match when {
            // No writer can use the rest of the disk, but other programs could.
            When::AtRest if plan.spare_bytes == 0 => plan.free_bytes.saturating_add(current) / 2,
            When::Closed => plan.free_bytes.saturating_add(current) / 2,
            When::AtRest | When::Busy => plan.reserve_file_bytes_max.min(current + plan.spare_bytes / 2),
        };
        // The room changes with every sweep, and following it closely would cost a port its filler each time.
        let is_worthwhile = if wanted <= room { current < wanted / 4 * 3 } else { current < room / 2 };
        (is_worthwhile && !prober.has_run_out()).then_some(wanted.min(room))
    }

    /// The background step: probes if that is due, and fits the reserve file to the data.
    pub(in crate::engine) fn tend_reserve(&self) -> Result<()> {
        let mut probing = self.space.prober.probing.lock();
        let plan = self.measure_space();
        let reading = self.read_disk();
        let (wanted, needed) = reading.look_ahead(&plan);
        if reading.proven_free_bytes() < needed {
            // Writing filler only to doubt a report would cost every roomy disk.
            let is_reported = reading.capacity.reported_free(reading.report).is_some();
            self.probe(&mut probing, wanted, if is_reported { Fallback::Length } else { Fallback::Filler })?;
        } else if self.has_turned_over(&reading.capacity) {
            self.probe_beyond_limit(&mut probing, &reading)?;
        }

        let plan = self.space.plan();
        self.fit_reserve(&mut probing, &plan, When::Busy)?;
        // Writers may have waited for the probe.
        self.signals.work_ready();
        Ok(())
    }

    pub(in crate::engine) fn refill_reserve(&self, when: When) -> Result<()> {
        let Some(mut probing) = self.space.prober.probing.try_lock() else { return Ok(()) };
        let plan = self.measure_space();
        self.fit_reserve(&mut probing, &plan, when)
    }

    /// Called at each idle check. A limit that another program has caused is likely to end soon, and a quota is not. So it
    /// is tested at ever longer intervals, where that writes nothing.
    pub(in crate::engine) fn recheck_disk_when_idle(&self) -> Result<()> {
        self.read_disk_size();
        let Some(mut probing) = self.space.prober.probing.try_lock() else { return Ok(()) };
        let has_limit = self.space.prober.capacity().record.limit_bytes.is_some();
        probing.idle_checks = if has_limit { probing.idle_checks + 1 } else { 0 };
        let is_due = probing.idle_checks.is_power_of_two() && probing.pauses_until_ns == 0;
        drop(probing);
        if is_due { self.recheck_capacity() } else { self.recheck_full_disk() }
    }

    /// For the refusals of a host that has a reserve of its own, which never reach the engine.
    pub(in crate::engine) fn recheck_full_disk(&self) -> Result<()> {
        let probing = || self.space.prober.probing.try_lock();
        let is_due = self.space.plan().room == Room::Full
            && probing().is_some_and(|probing| probing.pauses_until_ns == 0)
            && self.health.check_writable().is_ok();
        if is_due { self.recheck_capacity() } else { Ok(()) }
    }

    /// Called before a flush or merge. On a tight disk, the space is worth more to garbage, which then costs fewer rewrites.
    pub(in crate::engine) fn yield_reserve_to_step(&self) -> Result<()> {
        let plan = self.space.plan();
        let current = self.space.prober.capacity().reserve_bytes;
        if plan.left_after(self.gc.unmoved_bytes()).is_none() {
            self.shrink_reserve(0)
        } else if current / 2 > plan.reserve_file_bytes_max {
            self.shrink_reserve(plan.reserve_file_bytes_max)
        } else {
            Ok(())
        }
    }

    /// Called when GC has found no victim that fits. Returns whether one does now.
    pub(in crate::engine) fn yield_reserve_to_gc(&self) -> Result<bool> {
        let needed = self.space.needed_for_gc_bytes.load(Ordering::Relaxed);
        let missing = needed.saturating_sub(self.space.last_free_bytes());
        let reserve_bytes = self.space.prober.capacity().reserve_bytes;
        if missing == 0 || missing > reserve_bytes.saturating_sub(RECORD_BYTES) {
            return Ok(false);
        }
        self.shrink_reserve(0).map(|()| true)
    }

    fn shrink_reserve(&self, bytes: u64) -> Result<()> {
        let prober = &self.space.prober;
        if prober.capacity().reserve_bytes > bytes.max(RECORD_BYTES) {
            self.resize(&mut prober.probing.lock(), |file| file.shrink(self.fs(), bytes))?;
            self.measure_space();
        }
        Ok(())
    }

    /// Called after a flush or merge has succeeded.
    pub(in crate::engine) fn note_step_fitted(&self) {
        self.space.prober.has_run_out.store(false, Ordering::Relaxed);
    }

    /// Called before a refusal. Tests whether the limit or the report behind it still holds.
    pub(super) fn recheck_capacity(&self) -> Result<()> {
        // A running step changes the free space anyway, and must not lose any to a probe.
        if self.schedule.flushing.is_set() || self.schedule.merges.load(Ordering::Acquire) > 0 {
            return Ok(());
        }
        let Some(mut probing) = self.space.prober.probing.try_lock() else { return Ok(()) };
        let reading = self.read_disk();
        let is_reported = reading.capacity.reported_free(reading.report) == Some(reading.free_bytes);
        if is_reported && reading.capacity.is_report_untested() {
            let bytes = probing.file.len() + REPORT_TEST_BYTES;
            return self.probe(&mut probing, bytes, Fallback::Filler);
        }
        if is_reported || reading.capacity.record.limit_bytes.is_none() {
            return Ok(());
        }

        probing.refusals += 1;
        if probing.refusals.is_power_of_two() || self.clock.monotonic_ns() >= probing.pauses_until_ns {
            self.probe_beyond_limit(&mut probing, &reading)?;
        }
        Ok(())
    }

    /// Take it before an operation that may run out of space.
    #[inline]
    pub(in crate::engine) fn reserve_stamp(&self) -> ReserveStamp {
        ReserveStamp(self.space.prober.resizes.load(Ordering::Acquire))
    }

    fn was_resized_since(&self, stamp: ReserveStamp) -> bool {
        stamp.0 % 2 == 1 || stamp != self.reserve_stamp()
    }

    /// Called when an operation that began at `stamp` has failed because the disk is full. Measures the disk and empties the
    /// reserve file. Returns whether another attempt, under the new plan, may end differently.
    #[cold]
    pub(in crate::engine) fn learn_from_no_space(&self, stamp: ReserveStamp) -> bool {
        if self.health.check_writable().is_err() {
            return false;
        }
        let mut probing = self.space.prober.probing.lock();
        let learned =
            if self.was_resized_since(stamp) { Ok(true) } else { self.measure_after_failure(&mut probing) };
        drop(probing);

        // The caller reports its own error.
        let may_retry = learned.inspect_err(|error| self.health.poison_if_fatal(error)).unwrap_or(false);
        if may_retry {
            self.space.budget_bytes.store(0, Ordering::Relaxed);
            self.measure_space();
            self.signals.work_ready();
        }
        may_retry
    }

    /// As [`Engine::learn_from_no_space`], for an operation that only its caller can repeat.
    pub(in crate::engine) fn learn_if_no_space<T>(&self, stamp: ReserveStamp, result: &Result<T>) {
        if result.as_ref().is_err_and(Error::is_no_space) {
            self.learn_from_no_space(stamp);
        }
    }

    /// Repeats an `attempt` that leaves no trace on a full disk, as long as [`Engine::learn_from_no_space`] gives hope.
    pub(in crate::engine) fn retry_with_reserve<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        loop {
            let stamp = self.reserve_stamp();
            match attempt() {
                Err(error) if error.is_no_space() && self.learn_from_no_space(stamp) => {}
                result => return result,
            }
        }
    }

    fn measure_after_failure(&self, probing: &mut Probing) -> Result<bool> {
        let had_run_out = self.space.prober.has_run_out.swap(true, Ordering::Relaxed);
        let plan = self.measure_space();
        let before = self.read_disk();

        // No step needs more than a copy of everything. A report that is nearly right is left its last eighth.
        let enough = (2 * before.occupied_bytes).max(plan.look_ahead_bytes);
        let reported = before.capacity.reported_free(before.report).unwrap_or(u64::MAX);
        let has_limit = before.is_limited();
        let is_explained = plan.spare_bytes == 0 && !has_limit;
        if is_explained {
            // What has once fitted no longer does, whatever the report is worth.
            self.space.prober.capacity.lock().record.proven_bytes = 0;
        }
        // A failure that the last probe did not explain, such as a lack of inodes, repeats several times a second.
        if !is_explained && (!had_run_out || (has_limit && plan.spare_bytes > 0)) {
            let bytes = enough.min(before.free_bytes).min(reported / 8 * 7);
            self.probe(probing, probing.file.len() + bytes, Fallback::Filler)?;
        }

        let free_bytes = self.read_disk().free_bytes;
        let gives_reserve = free_bytes < enough && probing.file.len() > RECORD_BYTES;
        if gives_reserve {
            self.resize(probing, |file| file.shrink(self.fs(), 0))?;
        }
        Ok((gives_reserve && !had_run_out) || free_bytes < before.free_bytes / 2)
    }

    fn probe_beyond_limit(&self, probing: &mut Probing, reading: &Reading) -> Result<()> {
        let limit = reading.capacity.record.limit_bytes.unwrap_or(0);
        let beyond = (limit / BEYOND_LIMIT_SHARE).max(BEYOND_LIMIT_BYTES_MIN);
        self.probe(
            probing,
            limit.saturating_sub(reading.occupied_bytes).saturating_add(beyond),
            Fallback::Filler,
        )
    }

    /// Tries whether `bytes` are free, those of the reserve file included.
    fn probe(&self, probing: &mut Probing, bytes: u64, fallback: Fallback) -> Result<()> {
        let kept = probing.file.len();
        self.grow_reserve(probing, bytes, kept, fallback)?;
        self.space.prober.probed_at_bytes.store(self.written_bytes(), Ordering::Relaxed);
        self.measure_space();
        Ok(())
    }

    fn fit_reserve(&self, probing: &mut Probing, plan: &Plan, when: When) -> Result<()> {
        let Some(bytes) = self.next_reserve_bytes(plan, when) else { return Ok(()) };
        if bytes < probing.file.len() {
            self.resize(probing, |file| file.shrink(self.fs(), bytes))?;
        } else {
            self.grow_reserve(probing, bytes, bytes, Fallback::Filler)?;
            // Whatever kept it from growing would do so again.
            if probing.file.len() < bytes {
                self.space.prober.has_run_out.store(true, Ordering::Relaxed);
            }
        }
        self.measure_space();
        Ok(())
    }

    /// Grows the file to `bytes`, learns from that, and cuts it back to `kept`.
    fn grow_reserve(&self, probing: &mut Probing, bytes: u64, kept: u64, fallback: Fallback) -> Result<()> {
        let fs = self.fs();
        let len_before = probing.file.len();
        let filler_bytes = self.resize(probing, |file| {
            let grown = file.grow(fs, bytes, fallback);
            let report = self.directory.free_bytes();
            let occupied_bytes = self.occupied_bytes();
            let peak_bytes = file.len();
            let has_fitted = grown.as_ref().is_ok_and(|growth| growth.refused_bytes.is_none());
            file.shrink(fs, if has_fitted { kept } else { len_before })?;

            let growth = grown?;
            let mut capacity = self.space.prober.capacity.lock();
            capacity.learn(Measurement {
                // If only the size of a file is limited, the probe is not repeated.
                total_bytes: occupied_bytes.saturating_add(if has_fitted { bytes } else { peak_bytes }),
                added_bytes: growth.added_bytes,
                refused_bytes: growth.refused_bytes,
                report,
            });
            let record = capacity.record;
            drop(capacity);
            file.store(fs, record)?;
            Ok(growth.written_bytes)
        })?;

        probing.pauses_until_ns = match filler_bytes {
            0 => 0,
            bytes => self.clock.monotonic_ns().saturating_add(bytes.saturating_mul(PAUSE_NS_PER_FILLER_BYTE)),
        };
        Ok(())
    }

    /// Runs a change of the file's size, so that other threads can tell.
    fn resize<T>(
        &self,
        probing: &mut Probing,
        change: impl FnOnce(&mut ReserveFile) -> Result<T>,
    ) -> Result<T> {
        let prober = &self.space.prober;
        prober.resizes.fetch_add(1, Ordering::AcqRel);
        let result = change(&mut probing.file);
        prober.capacity.lock().reserve_bytes = probing.file.len();
        prober.resizes.fetch_add(1, Ordering::AcqRel);
        result
    }
}
