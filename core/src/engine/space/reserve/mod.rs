//! The reserve file: it measures the disk, and it is the way out of a full one.
//!
//! A *probe* grows the file, notes how far it got, and cuts it back.
//!
//! | file | job |
//! |---|---|
//! | `capacity` | what the probes and reports have shown |
//! | `file` | the file's bytes and calls |
//! | `ahead` | probes for the next flushes and merges, so that a limit is found while they still fit |
//! | `failure` | probes for the real free space after something has run out of it |
//! | `recheck` | probes beyond a limit or a constant report, so that a larger disk is noticed |
//! | `sizing` | what the file holds between probes |
//!
//! 1. The plan counts the file as used space, and its floor towards the reserve.
//! 2. A probe can take the last free bytes for a moment. Whatever fails beside it is tried again.
//! 3. The file holds no data, so its errors fail nothing else. They are reported, and it then only shrinks.
//! 4. `probing` is taken after the engine's three locks, and is held across file system calls.

use super::policy::{PROBED_BYTES_MIN, Plan};
use crate::engine::Engine;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vfs::Vfs;

mod ahead;
mod capacity;
mod failure;
mod file;
mod recheck;
mod sizing;

use capacity::{Capacity, Measurement};
pub(crate) use file::RESERVE_FILE;
use file::{Fallback, Growth, Record, ReserveFile};
use recheck::Rechecks;
pub(in crate::engine) use sizing::When;

/// Identifies the size of the reserve file at some moment: see [`Engine::learn_from_no_space`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) struct ReserveStamp(u64);

/// What only the thread that resizes the file may use.
struct Probing {
    file: ReserveFile,
    rechecks: Rechecks,
}

pub(super) struct Reserve {
    probing: Mutex<Probing>,
    /// A leaf lock.
    capacity: Mutex<Capacity>,
    /// Counts the changes of the file's size, twice each. It is odd while one is under way.
    resizes: AtomicU64,
    /// Something has run out of space, and no flush or merge has succeeded since. The file does not grow
    /// again before that, so that retries end.
    has_run_out: AtomicBool,
    /// Whether a call on the reserve file has failed permanently.
    is_broken: AtomicBool,
    /// Whether a call on it has failed with a transient error since the last idle check.
    is_suspended: AtomicBool,

    /// [`Engine::written_bytes`] at the last probe.
    probed_at_bytes: AtomicU64,
    /// What may be appended to the WAL before the disk is looked at again.
    log_budget_bytes: AtomicU64,
    /// [`Engine::tend_reserve`] has work.
    is_due: AtomicBool,
    /// Whether writers must wait for that work, because they would otherwise use up the space that is known
    /// to exist, or get ahead of the space that the file holds for their writes.
    is_overdue: AtomicBool,
}

impl Reserve {
    pub(super) fn new(dir: &str) -> Self {
        Self {
            probing: Mutex::new(Probing { file: ReserveFile::new(dir), rechecks: Rechecks::default() }),
            capacity: Mutex::new(Capacity::new(Record::default(), 0, u64::MAX)),
            resizes: AtomicU64::new(0),
            has_run_out: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            probed_at_bytes: AtomicU64::new(0),
            log_budget_bytes: AtomicU64::new(0),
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

    /// What writers may add before a probe may be due.
    pub(super) fn budget_bytes(&self) -> u64 {
        self.log_budget_bytes.load(Ordering::Relaxed)
    }

    fn may_grow(&self) -> bool {
        !self.is_broken.load(Ordering::Relaxed) && !self.is_suspended.load(Ordering::Relaxed)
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
    /// The free space by the file system's report; [`u64::MAX`] if the report is missing or meaningless.
    pub fn reported_bytes(&self) -> u64 {
        self.capacity.reported_free(self.report).unwrap_or(u64::MAX)
    }

    /// Whether less is free than the file system reports.
    pub fn is_limited(&self) -> bool {
        self.free_bytes < self.reported_bytes()
    }

    /// The size to which a probe may grow the file. A report that is nearly right is left its last eighth.
    fn probe_bytes_max(&self) -> u64 {
        self.capacity.reserve_bytes.saturating_add(self.reported_bytes() / 8 * 7)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Reads what earlier runs have learned.
    pub(in crate::engine) fn open_reserve(&self) {
        let reserve = &self.space.reserve;
        let found =
            ReserveFile::find(self.fs(), self.dir()).inspect_err(|error| self.note_reserve_error(error));
        let mut file = found.unwrap_or_else(|_| ReserveFile::new(self.dir()));
        let read = file.read_record(self.fs()).inspect_err(|error| self.note_reserve_error(error));
        let record = read.unwrap_or_default();

        *reserve.capacity.lock() = Capacity::new(record, file.len(), self.directory.free_bytes());
        reserve.probing.lock().file = file;
        self.read_disk_size();
    }

    fn read_disk_size(&self) {
        let bytes = self.directory.disk_bytes();
        self.space.reserve.capacity.lock().disk_bytes = bytes;
    }

    pub(super) fn read_disk(&self) -> Reading {
        self.read_disk_with(self.occupied_bytes())
    }

    pub(super) fn read_disk_with(&self, occupied_bytes: u64) -> Reading {
        let stamp = self.reserve_stamp();
        let report = self.directory.free_bytes();

        let mut capacity = self.space.reserve.capacity.lock();
        let free_bytes = if self.was_resized_since(stamp) {
            // The report counts a probe as used. Writers go on beside it, and must still stop at the reserve.
            capacity.free_bytes_since_observed(occupied_bytes)
        } else {
            capacity.observe(report, occupied_bytes)
        };
        Reading { capacity: *capacity, report, occupied_bytes, free_bytes }
    }

    /// Called with each new plan. Asks for [`Engine::tend_reserve`] if it has work.
    pub(super) fn schedule_reserve(&self, reading: &Reading, plan: &Plan) {
        let reserve = &self.space.reserve;
        let ahead = reading.look_ahead(plan);
        let is_due = reserve.may_grow()
            && (ahead.is_due()
                || self.has_turned_over(reading)
                || self.next_reserve_bytes(plan, When::Busy).is_some());

        reserve.log_budget_bytes.store(ahead.budget_bytes, Ordering::Relaxed);
        // Writers need not wait for the last part of a large floor, which has room for more than one step.
        let tolerance = plan.floor_bytes.saturating_sub(PROBED_BYTES_MIN) / 4;
        let is_behind = ahead.is_overdue() || reading.capacity.reserve_bytes < plan.floor_bytes - tolerance;
        reserve.is_overdue.store(is_due && is_behind, Ordering::Relaxed);
        let was_due = reserve.is_due.swap(is_due, Ordering::AcqRel);
        if is_due && !was_due {
            self.signals.work_ready();
        }
    }

    pub(in crate::engine) fn is_reserve_due(&self) -> bool {
        self.space.reserve.is_due.load(Ordering::Acquire)
    }

    /// The background step: probes if that is due, and fits the reserve file to the data.
    pub(in crate::engine) fn tend_reserve(&self) {
        let mut probing = self.space.reserve.probing.lock();
        let plan = self.measure_space();
        let reading = self.read_disk();
        let ahead = reading.look_ahead(&plan);
        if ahead.is_due() {
            self.probe_ahead(&mut probing, &reading, &ahead);
        } else if self.has_turned_over(&reading) {
            self.probe_beyond_limit(&mut probing, &reading);
        }
        self.fit_reserve(&mut probing, &self.space.plan(), When::Busy);
        drop(probing);

        // Writers may have waited for the probe.
        self.signals.work_ready();
    }

    /// Returns a stamp that shows later whether the reserve file was resized. Take it before an operation
    /// that may run out of space.
    #[inline]
    pub(in crate::engine) fn reserve_stamp(&self) -> ReserveStamp {
        ReserveStamp(self.space.reserve.resizes.load(Ordering::Acquire))
    }

    fn was_resized_since(&self, stamp: ReserveStamp) -> bool {
        stamp.0 % 2 == 1 || stamp != self.reserve_stamp()
    }

    /// Tries whether the file can grow to `bytes`, and puts the resulting plan into effect.
    fn probe(&self, probing: &mut Probing, bytes: u64, fallback: Fallback) -> Option<Growth> {
        let growth = self.grow_reserve(probing, bytes, fallback, |growth| growth.from_bytes);
        self.space.reserve.probed_at_bytes.store(self.written_bytes(), Ordering::Relaxed);
        self.measure_space();
        growth
    }

    /// Grows the file to `bytes`, learns from that, and cuts it to the length that `kept_bytes` gives.
    fn grow_reserve(
        &self,
        probing: &mut Probing,
        bytes: u64,
        fallback: Fallback,
        kept_bytes: impl FnOnce(&Growth) -> u64,
    ) -> Option<Growth> {
        let reserve = &self.space.reserve;
        if !reserve.may_grow() {
            return None;
        }

        self.resize_reserve(probing, |file| {
            let growth = file.grow(self.fs(), bytes, fallback)?;
            // If only the size of a file is limited, the probe counts as passed, so that it is not repeated.
            let peak_bytes = if growth.refused_bytes.is_none() { bytes } else { growth.to_bytes };
            let measurement = Measurement {
                total_bytes: self.occupied_bytes().saturating_add(peak_bytes),
                added_bytes: growth.added_bytes,
                refused_bytes: growth.refused_bytes,
                report: self.directory.free_bytes(),
            };
            file.shrink(self.fs(), kept_bytes(&growth))?;

            reserve.capacity.lock().learn(measurement);
            file.store(self.fs(), reserve.capacity().record)?;
            Ok(growth)
        })
    }

    /// Runs a change of the file's size, so that other threads can tell. Returns `None` if it has failed.
    fn resize_reserve<T>(
        &self,
        probing: &mut Probing,
        change: impl FnOnce(&mut ReserveFile) -> Result<T>,
    ) -> Option<T> {
        let reserve = &self.space.reserve;
        reserve.resizes.fetch_add(1, Ordering::AcqRel);
        let result = change(&mut probing.file);
        reserve.capacity.lock().reserve_bytes = probing.file.len();
        reserve.resizes.fetch_add(1, Ordering::AcqRel);
        result.inspect_err(|error| self.note_reserve_error(error)).ok()
    }

    fn note_reserve_error(&self, error: &Error) {
        let reserve = &self.space.reserve;
        let flag = if is_transient(error) { &reserve.is_suspended } else { &reserve.is_broken };
        flag.store(true, Ordering::Relaxed);
        self.counters.background_error();
        self.signals.reserve_failed(error);
    }
}
