//! The steps of the wall clock that one process has seen.

use nokv_core::vfs::join;
use nokv_db::{Db, Result, Vfs};

use super::timeline::{STEP_AHEAD_MS_MAX, clock_offset_ms};
use crate::files::{remove, sync_dir};
use crate::format::Archive;

/// A step ahead shortens the retention only after this time.
const DOUBT_MS: u64 = 86_400_000;
/// A clock that returns within this time was wrong meanwhile.
const EXCURSION_MS_MAX: u64 = 600_000;

/// One step of the wall clock.
struct Step {
    offset_before_ms: i64,
    /// The monotonic time of the step.
    at_ms: u64,
    /// The histories that began since.
    histories: Vec<u64>,
}

pub(super) struct ClockSteps {
    offset_ms: i64,
    last: Option<Step>,
    /// The lowest offset since the first step that is still in doubt.
    lowest_ms: i64,
    misdated: Vec<u64>,
}

impl ClockSteps {
    /// A downtime may be a step too.
    pub(super) fn new<V: Vfs>(db: &Db<V>, downtime_ms: u64) -> Self {
        let offset_ms = clock_offset_ms(db).saturating_sub_unsigned(downtime_ms);
        Self { offset_ms, last: None, lowest_ms: offset_ms, misdated: Vec::new() }
    }

    /// Returns the wall time without a recent step ahead.
    pub(super) fn watch<V: Vfs>(&mut self, db: &Db<V>) -> u64 {
        let offset_ms = clock_offset_ms(db);
        let steady_ms = db.engine().monotonic_ns() / 1_000_000;
        let before = std::mem::replace(&mut self.offset_ms, offset_ms);
        self.last.take_if(|step| steady_ms - step.at_ms > DOUBT_MS);
        if before.abs_diff(offset_ms) > STEP_AHEAD_MS_MAX {
            match self.last.take() {
                Some(step)
                    if step.offset_before_ms.abs_diff(offset_ms) <= STEP_AHEAD_MS_MAX
                        && steady_ms - step.at_ms <= EXCURSION_MS_MAX =>
                {
                    self.misdated.extend(step.histories)
                }
                _ => {
                    self.last =
                        Some(Step { offset_before_ms: before, at_ms: steady_ms, histories: Vec::new() })
                }
            }
        }
        self.lowest_ms = if self.last.is_some() { self.lowest_ms.min(offset_ms) } else { offset_ms };
        steady_ms.saturating_add_signed(self.lowest_ms)
    }

    pub(super) fn note_history(&mut self, id: u64) {
        if let Some(step) = &mut self.last {
            step.histories.push(id);
        }
    }

    /// Removes the histories of an excursion, whose dates would hide or invent moments. Call it once the
    /// history `current` has a base. Returns whether there were any.
    pub(super) fn retract(&mut self, archive: &Archive<impl Vfs>, current: u64) -> Result<bool> {
        let Some(&id) = self.misdated.last().filter(|id| **id < current) else { return Ok(false) };
        // ORDER: from the end, so that an interruption leaves a shorter history.
        for (name, _) in
            archive.changes_in(archive.shards()?)?.iter().rev().filter(|(name, _)| name.history == id)
        {
            let dir = archive.shard_dir(name.shard());
            remove(&archive.fs, &join(&dir, &name.file()))?;
            sync_dir(&archive.fs, &dir)?;
        }
        for base in archive.base_names()?.iter().filter(|base| base.history == id) {
            remove(&archive.fs, &join(&archive.dir, &base.file()))?;
        }
        sync_dir(&archive.fs, &archive.dir)?;
        tracing::warn!(
            "the clock was wrong for a while; the backup no longer lists the moments of that time"
        );
        self.misdated.pop();
        Ok(true)
    }
}
