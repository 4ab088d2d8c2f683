//! Notices that a disk has more space than the engine believes.
//!
//! A probe beyond a limit fills the quota for a moment, and a port without preallocation has to write it. So
//! such probes are frequent only at first, because a limit that another program has caused is likely to end
//! soon, and a quota is not.

use super::file::Fallback;
use super::{Probing, Reading};
use crate::engine::Engine;
use crate::engine::space::policy::Room;
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// The size of a probe that tests the reported free space. It is enough to change any report that follows the
/// files.
const REPORT_TEST_BYTES: u64 = 64 << 10;
/// A limit is tested with this fraction more, and at least [`BEYOND_LIMIT_BYTES_MIN`].
const BEYOND_LIMIT_SHARE: u64 = 8;
const BEYOND_LIMIT_BYTES_MIN: u64 = 1 << 20;
/// A limit is also tested whenever this many times its size was written.
const TURNOVERS: u64 = 2;

/// The first refusals each get a probe, if that writes nothing. Later, one in [`REFUSALS_PER_PROBE`] does.
const EAGER_REFUSALS: u64 = 64;
const REFUSALS_PER_PROBE: u64 = 256;
/// Any refusal gets a probe after this pause, or after a longer one that limits filler to about a MiB a
/// second.
const PAUSE_NS: u64 = 5_000_000_000;
const PAUSE_NS_PER_FILLER_BYTE: u64 = 1000;

/// What has happened since a probe last found more space.
#[derive(Default)]
pub(super) struct Rechecks {
    refusals: u64,
    idle_checks: u64,
    has_written: bool,
    pauses_until_ns: u64,
}

impl Rechecks {
    /// Counts a refusal, and returns whether it gets a probe.
    fn refuse(&mut self, now_ns: u64) -> bool {
        self.refusals += 1;
        (self.refusals <= EAGER_REFUSALS && (!self.has_written || self.refusals.is_power_of_two()))
            || self.refusals.is_multiple_of(REFUSALS_PER_PROBE)
            || now_ns >= self.pauses_until_ns
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Called before a refusal. Tests whether the limit or the report behind it still holds.
    pub(in crate::engine::space) fn recheck_for_refusal(&self) {
        self.recheck_if(|probing| probing.rechecks.refuse(self.clock.monotonic_ns()));
    }

    /// Tests the limit of a full disk, for refusals that bypass the plan: those of a host with a reserve of
    /// its own, or behind a failed flush.
    pub(in crate::engine) fn recheck_full_disk(&self) {
        if self.space.plan().room == Room::Full {
            self.recheck_if(|probing| {
                probing.file.can_preallocate(self.fs()) && probing.rechecks.refuse(self.clock.monotonic_ns())
            });
        }
    }

    /// Called at each idle check. Tests a limit at ever longer intervals, as a rule only where that writes nothing.
    pub(in crate::engine) fn recheck_disk_when_idle(&self) {
        let reserve = &self.space.reserve;
        reserve.is_suspended.store(false, Ordering::Relaxed);
        self.read_disk_size();

        let plan = self.measure_space();
        let hides_refusals =
            self.space.host_reserve_bytes.load(Ordering::Relaxed) > 0 || self.health.is_out_of_space();
        if plan.room == Room::Full && hides_refusals {
            self.recheck_full_disk();
        } else if plan.room == Room::Full || reserve.capacity().record.limit_bytes.is_some() {
            self.recheck_if(|probing| {
                // Without its smallest reserve, a small database would not get out of the next full disk.
                let is_worth_filler = probing.file.len() < plan.reserve_file_bytes_min;
                probing.rechecks.idle_checks += 1;
                probing.rechecks.idle_checks.is_power_of_two()
                    && (is_worth_filler || probing.file.can_preallocate(self.fs()))
            });
        }
    }

    pub(super) fn has_turned_over(&self, reading: &Reading) -> bool {
        let probed_at_bytes = self.space.reserve.probed_at_bytes.load(Ordering::Relaxed);
        let is_turned_over = |limit| self.written_bytes().saturating_sub(probed_at_bytes) / TURNOVERS > limit;
        reading.is_limited() && reading.capacity.record.limit_bytes.is_some_and(is_turned_over)
    }

    /// Probes for more space if `is_due` returns true. That is called only if there is a limit or an untested
    /// report to check.
    fn recheck_if(&self, is_due: impl FnOnce(&mut Probing) -> bool) {
        // A running step changes the free space anyway, and must not lose any to a probe.
        let is_step_running =
            self.schedule.flushing.is_set() || self.schedule.merges.load(Ordering::Acquire) > 0;
        if is_step_running || self.health.check_writable().is_err() {
            return;
        }
        let Some(mut probing) = self.space.reserve.probing.try_lock() else { return };
        let reading = self.read_disk();
        let is_doubtful = reading.is_limited() || reading.capacity.is_report_untested();
        if !is_doubtful || !is_due(&mut probing) {
            return;
        }

        if reading.is_limited() {
            self.probe_beyond_limit(&mut probing, &reading);
        } else {
            let bytes = probing.file.len() + REPORT_TEST_BYTES;
            self.probe_for_more(&mut probing, bytes);
        }
    }

    pub(super) fn probe_beyond_limit(&self, probing: &mut Probing, reading: &Reading) {
        let limit = reading.capacity.record.limit_bytes.unwrap_or(0);
        let beyond = (limit / BEYOND_LIMIT_SHARE).max(BEYOND_LIMIT_BYTES_MIN);
        let bytes = limit.saturating_sub(reading.occupied_bytes).saturating_add(beyond);
        self.probe_for_more(probing, bytes.min(reading.probe_bytes_max()));
    }

    fn probe_for_more(&self, probing: &mut Probing, bytes: u64) {
        let growth = self.probe(probing, bytes, Fallback::Filler);
        let is_doubtful = self.read_disk().is_limited() || self.space.reserve.capacity().is_report_untested();
        if !is_doubtful {
            probing.rechecks = Rechecks::default();
            return;
        }

        let filler_bytes = growth.map_or(0, |growth| growth.written_bytes);
        let pause_ns = PAUSE_NS.max(filler_bytes.saturating_mul(PAUSE_NS_PER_FILLER_BYTE));
        probing.rechecks.has_written = filler_bytes > 0;
        probing.rechecks.pauses_until_ns = self.clock.monotonic_ns().saturating_add(pause_ns);
    }
}
