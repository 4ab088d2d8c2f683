//! The steps of the wall clock that one process has seen.

use nokv_db::{Db, Vfs};

use super::timeline::{STEP_AHEAD_MS_MAX, clock_offset_ms};

/// A step ahead shortens the retention only after this time.
const DOUBT_MS: u64 = 86_400_000;
/// A clock that returns within this time was wrong meanwhile.
const EXCURSION_MS_MAX: u64 = 600_000;

/// One step of the wall clock.
struct Step {
    offset_before_ms: i64,
    /// The monotonic time of the step.
    at_ms: u64,
}

pub(super) struct ClockSteps {
    offset_ms: i64,
    last: Option<Step>,
    /// The lowest offset since the first step that is still in doubt.
    lowest_ms: i64,
}

impl ClockSteps {
    /// A downtime may be a step too.
    pub(super) fn new<V: Vfs>(db: &Db<V>, downtime_ms: u64) -> Self {
        let offset_ms = clock_offset_ms(db).saturating_sub_unsigned(downtime_ms);
        Self { offset_ms, last: None, lowest_ms: offset_ms }
    }

    /// Returns the wall time without a recent step ahead.
    pub(super) fn watch<V: Vfs>(&mut self, db: &Db<V>) -> u64 {
        let offset_ms = clock_offset_ms(db);
        let steady_ms = db.engine().monotonic_ns() / 1_000_000;
        let before = std::mem::replace(&mut self.offset_ms, offset_ms);
        self.last.take_if(|step| steady_ms - step.at_ms > DOUBT_MS);
        if before.abs_diff(offset_ms) > STEP_AHEAD_MS_MAX {
            let has_returned = self.last.as_ref().is_some_and(|step| {
                step.offset_before_ms.abs_diff(offset_ms) <= STEP_AHEAD_MS_MAX
                    && steady_ms - step.at_ms <= EXCURSION_MS_MAX
            });
            self.last = (!has_returned).then_some(Step { offset_before_ms: before, at_ms: steady_ms });
        }
        self.lowest_ms = if self.last.is_some() { self.lowest_ms.min(offset_ms) } else { offset_ms };
        steady_ms.saturating_add_signed(self.lowest_ms)
    }
}
