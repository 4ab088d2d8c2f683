//! Probes ahead of the writers. Once a write fails, a memtable or a table may be as large as all the data,
//! and no reserve file of a reasonable size could rewrite it.

use super::file::Fallback;
use super::{Probing, Reading};
use crate::engine::Engine;
use crate::engine::space::policy::{PROBED_BYTES_MIN, Plan};
use crate::index::MemIndex;
use crate::sync::Ordering;
use crate::vfs::Vfs;

/// A written byte adds up to this many to the needed space: in the memtable, its flush, and its merge.
const NEEDED_PER_WRITTEN_BYTE: u64 = 3;
/// The disk is not looked at before writers have added this fraction of the needed space.
const BUDGET_SHARE_MIN: u64 = 32;

/// The free space that the next steps need, and what is known to be there.
pub(super) struct LookAhead {
    needed_bytes: u64,
    proven_bytes: u64,
    /// What writers may add before it is worth another look.
    pub budget_bytes: u64,
}

impl LookAhead {
    pub(super) const fn is_due(&self) -> bool {
        self.proven_bytes < self.needed_bytes
    }

    pub(super) const fn is_overdue(&self) -> bool {
        self.proven_bytes < self.needed_bytes / 2
    }
}

impl Reading {
    pub(super) fn look_ahead(&self, plan: &Plan) -> LookAhead {
        self.look_ahead_with(plan, 0)
    }

    /// `extra_bytes` are needed besides those of the usual steps.
    fn look_ahead_with(&self, plan: &Plan, extra_bytes: u64) -> LookAhead {
        let record = self.capacity.record;
        let proven_bytes = record.proven_bytes.saturating_sub(self.occupied_bytes);

        // There is nothing to probe for if writers wait already, or if a probe has found the disk's limit.
        if plan.spare_bytes == 0 {
            return LookAhead { needed_bytes: 0, proven_bytes, budget_bytes: plan.wal_segment_bytes / 4 };
        }
        if record.limit_bytes.is_some() {
            return LookAhead { needed_bytes: 0, proven_bytes, budget_bytes: budget_bytes_max(plan) };
        }

        // A probe takes only a part of what the disk reports as free beyond a second copy of the data. If
        // there is no such room, the report limits the plan already, and a probe would set off alerts.
        let needed_bytes_max = plan.spare_bytes.saturating_sub(plan.stored_bytes) / 3;
        let needed_bytes = plan.look_ahead_bytes.saturating_add(extra_bytes).min(needed_bytes_max);
        let surplus_bytes = proven_bytes.saturating_sub(needed_bytes);
        LookAhead { needed_bytes, proven_bytes, budget_bytes: budget_bytes(plan, surplus_bytes) }
    }
}

/// What writers may add until the next look, if `surplus_bytes` more than needed are known to be free.
fn budget_bytes(plan: &Plan, surplus_bytes: u64) -> u64 {
    let until_surplus_is_used = surplus_bytes / NEEDED_PER_WRITTEN_BYTE;
    // More frequent looks would cost more than they can find.
    let bytes_min =
        (plan.look_ahead_bytes / BUDGET_SHARE_MIN).max(PROBED_BYTES_MIN.min(budget_bytes_max(plan)));
    until_surplus_is_used.min(budget_bytes_max(plan)).max(bytes_min)
}

/// The reserve file grows only at a look, and must keep up with the memtables.
const fn budget_bytes_max(plan: &Plan) -> u64 {
    plan.reserve_file_bytes / 4
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Called by a writer for about every `bytes` of the WAL.
    pub(in crate::engine) fn note_log_grew(&self, bytes: u64) {
        let budget = &self.space.reserve.log_budget_bytes;
        if budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).is_err()
        {
            self.measure_space();
        }
    }

    /// Called before a sweep that moves `bytes`. It frees its victims only at its end, so one that runs out
    /// of space half-way has filled the disk with copies. Returns whether a probe has found a limit, for
    /// which the victims must be picked again.
    pub(in crate::engine) fn probe_for_sweep(&self, bytes: u64) -> bool {
        let plan = self.space.plan();
        // A database that is too small for a probe has no look-ahead.
        if bytes == 0 || plan.look_ahead_bytes == 0 {
            return false;
        }
        let mut probing = self.space.reserve.probing.lock();
        let reading = self.read_disk();
        let ahead = reading.look_ahead_with(&plan, bytes);
        if !ahead.is_due() {
            return false;
        }
        self.probe_ahead(&mut probing, &reading, &ahead);
        self.space.reserve.capacity().record.limit_bytes.is_some()
    }

    /// Probes for 1.5 times the needed space, so that the number of probes grows slowly with the data.
    pub(super) fn probe_ahead(&self, probing: &mut Probing, reading: &Reading, ahead: &LookAhead) {
        // Writing filler only to doubt a report would cost every roomy disk.
        let fallback = if reading.reported_bytes() == u64::MAX { Fallback::Filler } else { Fallback::Length };
        self.probe(probing, ahead.needed_bytes + ahead.needed_bytes / 2, fallback);
    }
}
