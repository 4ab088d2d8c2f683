//! Probes ahead of the writers. Once a write fails, a memtable or a table may be as large as all the data, and no reserve
//! file of a reasonable size could rewrite it.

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
        let record = self.capacity.record;
        let proven_bytes = record.proven_bytes.saturating_sub(self.occupied_bytes);
        // The reserve file must keep up with the memtables.
        let budget_bytes_max = (plan.reserve_file_bytes / 4).max(PROBED_BYTES_MIN);
        if record.limit_bytes.is_some() {
            return LookAhead { needed_bytes: 0, proven_bytes, budget_bytes: budget_bytes_max };
        }

        // A report that shows no room for a second copy limits the plan already, and a probe would set off alerts.
        let needed_bytes = plan.look_ahead_bytes.min(plan.spare_bytes.saturating_sub(plan.stored_bytes) / 3);
        let budget_bytes = (proven_bytes.saturating_sub(needed_bytes) / NEEDED_PER_WRITTEN_BYTE)
            .min(budget_bytes_max)
            .max(plan.look_ahead_bytes / BUDGET_SHARE_MIN)
            .max(PROBED_BYTES_MIN);
        LookAhead { needed_bytes, proven_bytes, budget_bytes }
    }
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

    /// Asks for half as much again as is needed, so that the number of probes grows slowly with the data.
    pub(super) fn probe_ahead(&self, probing: &mut Probing, reading: &Reading, plan: &Plan) {
        let needed_bytes = reading.look_ahead(plan).needed_bytes;
        // Writing filler only to doubt a report would cost every roomy disk.
        let fallback = if reading.reported_bytes() == u64::MAX { Fallback::Filler } else { Fallback::Length };
        self.probe(probing, needed_bytes + needed_bytes / 2, fallback);
    }
}
