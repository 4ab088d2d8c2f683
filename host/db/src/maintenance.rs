//! Reclaims space outside the background threads: on request, and a bounded share for each run of a program.

use nokv_core::engine::{Engine, Erasure, ErasureStep};
use nokv_core::formats::{CfId, Seq};
use nokv_core::{MemIndex, Result, Vfs};

use super::{Db, Inner, Options};

/// The time below which a run of the program counts as short. After this long, the background threads have
/// had time for the large jobs.
const SHORT_RUN_NS: u64 = 60_000_000_000;
/// The bytes that a short run may rewrite. It is enough to merge level 0 into a base level of the default
/// size.
const SHORT_RUN_BYTES: u64 = 256 << 20;
/// A short run may also rewrite twice the bytes that it wrote, up to this limit.
const EARNED_BYTES_MAX: u64 = 768 << 20;
/// The bytes that may be rewritten when a long run closes, or at an open after runs that never closed.
const LONG_RUN_BYTES: u64 = 32 << 20;

fn maintain<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, options: &Options, budget: u64) -> Result<()> {
    if options.read_only || engine.failure().is_some() {
        return Ok(());
    }
    engine.maintain(budget)
}

/// Does the maintenance that earlier runs skipped because they never closed the database. No background
/// thread may have started.
pub(super) fn at_open<V: Vfs, I: MemIndex>(engine: &Engine<V, I>, options: &Options) {
    // Under a rate limit the open could take minutes.
    if options.background_bytes_per_second == 0
        && engine.follows_unclosed_runs()
        && let Err(error) = maintain(engine, options, LONG_RUN_BYTES)
    {
        // As after a failed background step, the data stays readable and writes report the cause.
        tracing::error!(%error, "compaction failed; the database is read-only");
    }
}

impl<V: Vfs, I: MemIndex> Inner<V, I> {
    /// Reclaims space at close, within a budget that depends on the length of the run. All calls and
    /// background threads must have ended.
    pub(super) fn maintain_at_close(&self) -> Result<()> {
        let budget = match self.engine.monotonic_ns().saturating_sub(self.opened_ns) {
            ..SHORT_RUN_NS => {
                SHORT_RUN_BYTES + self.engine.written_bytes().saturating_mul(2).min(EARNED_BYTES_MAX)
            }
            _ => LONG_RUN_BYTES,
        };
        maintain(&self.engine, &self.options, budget)
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Rewrites the whole database, and frees the space of all overwritten, deleted and expired data that no
    /// open snapshot or iterator needs. Blocks until done, while other threads can read and write.
    ///
    /// # Errors
    /// As [`Db::flush`]. [`Closed`](crate::Error::Closed) if another thread closes the database meanwhile.
    pub fn compact(&self) -> Result<()> {
        self.compact_until(|| false).map(drop)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Like [`Db::compact`], but stops soon after `is_cancelled` returns true. Finished steps are kept.
    /// Returns whether the compaction is complete.
    ///
    /// # Errors
    /// As [`Db::compact`].
    pub fn compact_until(&self, is_cancelled: impl Fn() -> bool) -> Result<bool> {
        let _entered = self.enter_with_callback()?;
        let _full_speed = self.inner.engine.full_speed();
        self.flush()?;
        let wait = || self.target().wait_for_work(self.inner.signals.epoch(), None);
        self.inner.engine.compact_all(&is_cancelled, &wait)
    }

    /// Compacts a range like [`Db::compact_range`], but at the pace of background work, and only for the
    /// writes up to `up_to`. Calls with the same `up_to` thus share one flush, and none repeats the work of
    /// another.
    ///
    /// # Errors
    /// As [`Db::compact`].
    pub fn reclaim_range(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>, up_to: Seq) -> Result<()> {
        let _entered = self.enter()?;
        self.check(cf)?;
        let engine = &self.inner.engine;
        if engine.flushed_seq() < up_to {
            self.flush_up_to(up_to)?;
        }
        let step = || {
            // Otherwise the last step would wait for the compactions of other ranges.
            if engine.is_range_compacted(cf, lower, upper, up_to) {
                return Ok(true);
            }
            engine.compact_range_step_to(cf, Some(lower), upper, up_to)
        };
        while !self.retry_at_pace(step)? {}
        Ok(())
    }

    /// The bytes a second that background work may write now; `None` if the pace sets no limit.
    pub fn background_pace(&self) -> Option<u64> {
        self.inner.workers.as_ref()?;
        self.inner.signals.pace.sample(&self.inner.engine.backlog())
    }

    /// Runs one step of an erasure that `Engine::begin_erasure` has returned.
    ///
    /// # Errors
    /// As [`Db::compact`].
    pub fn erase_step(&self, erasure: &mut Erasure, is_cancelled: &dyn Fn() -> bool) -> Result<ErasureStep> {
        let _entered = self.enter_with_callback()?;
        let wait = || self.target().wait_for_work(self.inner.signals.epoch(), None);
        let _full_speed = self.inner.engine.full_speed();
        self.inner.engine.erase_step(erasure, is_cancelled, &wait)
    }
}
