//! All steps of a write in one call, for hosts that need no group commit.
//!
//! The engine cannot sleep. So a writer that would have to wait for background work runs that work itself.

use nokv_formats::Seq;

use super::{Member, Prepared, Ticket};
use crate::engine::space::frees_space;
use crate::engine::{Engine, Lane, Stall};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::spin_loop;
use crate::vfs::Vfs;
use crate::write::WriteBatch;

/// A writer gives up after this many attempts in a row without any work to run. It exceeds the polls with
/// which a review of the disk space waits for readers, so a single thread always gets a final answer.
const IDLE_ATTEMPTS_MAX: u32 = 64;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Commits `batch` atomically, and returns its last seq. On return it is visible and survives a power
    /// failure.
    ///
    /// If background work is behind, or must free space first, the call runs as much of it as the write
    /// needs. Any number of threads may write.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`], the batch may or may not be there at the next open. After any other
    /// error, nothing was written:
    /// - [`Error::is_no_space`]: the storage is full of live data. Deletes are accepted as long as the WAL
    ///   has room.
    /// - [`Error::Busy`]: the write needs a step that another thread is running. Try again later.
    /// - [`Error::BatchTooLarge`], [`Error::Conflict`] and [`Error::ReadOnly`].
    pub fn write(&self, batch: &WriteBatch) -> Result<Seq> {
        let Some(ticket) = self.commit_alone(batch)? else { return Ok(self.published()) };
        self.sync_to(&ticket)?;
        Ok(ticket.last)
    }

    /// As [`Engine::write`], but the batch survives only a process crash until the next [`Engine::sync`].
    ///
    /// # Errors
    /// As [`Engine::write`].
    pub fn write_unsynced(&self, batch: &WriteBatch) -> Result<Seq> {
        Ok(self.commit_alone(batch)?.map_or_else(|| self.published(), |ticket| ticket.last))
    }

    /// Prepares, logs and applies `batch`, and waits until it is visible. Returns `None` for an empty batch.
    fn commit_alone(&self, batch: &WriteBatch) -> Result<Option<Ticket<I>>> {
        self.become_writable()?;
        if batch.is_empty() {
            return Ok(None);
        }
        if let Some(committed) = self.commit_shortened(batch, |short| self.commit_alone(short))? {
            return Ok(committed);
        }

        self.enable_space_reviews();
        self.work_off_stall()?;
        let (batch, _in_flight) = self.retry_after_work(|| self.prepare_within_space(batch))?;
        let log = || {
            let mut group = [Member { batch: &batch, disable_wal: false, outcome: None }];
            self.log(&mut group);
            group[0].outcome.take().unwrap_or(Err(Error::Busy("the write was not accepted")))
        };
        let ticket = match self.retry_after_work(log) {
            // A delete never waits for space, but the flushes of earlier ones may release the WAL that it
            // needs.
            Err(error) if error.is_no_space() && frees_space(&batch) => {
                while self.run_backlog_step()? {}
                self.retry_after_work(log)
            }
            logged => logged,
        }?;

        // Batches become visible in commit order, so another thread may first have to finish its insert.
        self.apply(&batch, &ticket);
        while !self.is_published(&ticket) {
            self.health.panics.check().map_err(|panic| Error::OutcomeUnknown(alloc::format!("{panic}")))?;
            spin_loop();
        }
        Ok(Some(ticket))
    }

    /// Handles a write stall by running background work, where another host would delay the writer.
    fn work_off_stall(&self) -> Result<()> {
        if self.is_reserve_due() || matches!(self.stall(), Stall::Slow { .. }) {
            // The write does not depend on this step, and may be the delete that ends its failure. The error
            // stays recorded.
            let _ = self.run_backlog_step();
        }
        self.retry_after_work(|| match self.stall() {
            Stall::Stop => Err(Error::Busy("writes are stalled on background work")),
            Stall::None | Stall::Slow { .. } => Ok(()),
        })
    }

    /// As [`Engine::prepare`], but fails with [`Error::Busy`] instead of a full disk while space can be
    /// reclaimed.
    fn prepare_within_space<'b>(&self, batch: &'b WriteBatch) -> Result<Prepared<'b, '_, V, I>> {
        self.poll_space(batch)?;
        if batch.value_bytes_max() < self.value_threshold_min() {
            return self.prepare(batch);
        }
        self.poll_space_for(batch.bytes())?;
        let prepared = self.prepare(batch);
        if prepared.as_ref().is_err_and(Error::is_no_space) {
            // The free space was less than it seemed.
            self.poll_space_for(batch.bytes())?;
        }
        prepared
    }

    /// Repeats `attempt` after a step of background work, as long as it fails with [`Error::Busy`].
    fn retry_after_work<T>(&self, attempt: impl Fn() -> Result<T>) -> Result<T> {
        let mut idle_attempts = 0;
        loop {
            match attempt() {
                Err(Error::Busy(_)) if idle_attempts < IDLE_ATTEMPTS_MAX => {}
                result => return result,
            }
            self.health.check_writable()?;
            idle_attempts = if self.run_backlog_step()? { 0 } else { idle_attempts + 1 };
        }
    }

    /// Runs one step of the work that writers may wait for. Returns whether there was a step.
    fn run_backlog_step(&self) -> Result<bool> {
        let Some(work) = self.next_work_in(Lane::Backlog) else { return Ok(false) };
        let _full_speed = self.full_speed();
        self.run_work(work).map(|()| true)
    }
}
