//! Waits for background work, or runs it inline if the database has no background threads.
//!
//! Used by calls that get [`Error::Busy`] from the engine. The caller reads the event epoch, calls the
//! engine, waits here with that epoch, and retries.
//!
//! 1. With background threads, a wait ends on an event, after [`POLL_INTERVAL`], or with an error if the work
//!    cannot progress.
//! 2. Without them, a wait runs one background step on the calling thread. No clock is read, so the same
//!    calls always produce the same steps.

use std::time::{Duration, Instant};

use nokv_core::engine::{Engine, Lane};
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::background::run_step;
use super::signals::HostSignals;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::now;

/// Waiters recheck at this interval, because a background step that fails and is retried may signal no event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Without background threads, how many times a caller polls for another thread's step to finish before it
/// gives up.
const POLLS_MAX: u64 = 200;

/// The parts of a database that a call needs in order to wait for background work.
pub(crate) struct WaitContext<'a, V: Vfs, I: MemIndex> {
    pub(crate) engine: &'a Engine<V, I>,
    pub(crate) signals: &'a HostSignals,
    /// Set when the database is closing, which ends all waits.
    pub(crate) closing: &'a AtomicBool,
    /// The database has no background threads, so callers run the work themselves.
    pub(crate) is_inline: bool,
}

impl<V: Vfs, I: MemIndex> WaitContext<'_, V, I> {
    /// Fails if waiting is pointless because the database is closing or has become read-only.
    fn check(&self) -> Result<()> {
        if self.closing.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        match self.engine.failure() {
            Some(cause) => Err(cause.into_read_only()),
            None => Ok(()),
        }
    }

    /// Waits for background work to make progress. `epoch` must have been read before the engine returned
    /// `Busy`.
    pub(crate) fn wait_for_work(&self, epoch: u64, deadline: Option<Instant>) -> Result<()> {
        let _full_speed = self.engine.full_speed();
        self.wait_at_pace(epoch, deadline)
    }

    /// Waits like [`WaitContext::wait_for_work`], but does not speed the work up.
    pub(crate) fn wait_at_pace(&self, epoch: u64, deadline: Option<Instant>) -> Result<()> {
        self.check()?;
        if self.is_inline {
            return self.work(epoch);
        }
        // A full disk blocks memtable flushes. Return that error to the writer, which has written nothing.
        if let Some(transient_error) = self.engine.transient_error() {
            return Err(transient_error);
        }
        self.engine.watch_stall();
        if deadline.is_some_and(|d| now() >= d) {
            return Err(Error::DeadlineExceeded);
        }
        self.signals.wait_change(epoch, Some(next_poll(deadline)));
        Ok(())
    }

    /// Runs one background step on the calling thread instead of waiting.
    fn work(&self, epoch: u64) -> Result<()> {
        if self.run_step(Lane::Backlog)? {
            self.signals.idle_waits.store(0, Ordering::Relaxed);
            return Ok(());
        }
        // No background step can run now: another thread is busy, for example with an ingest, or the engine
        // has only just found new work. This point is never reached if a single thread makes all database
        // calls.
        if !self.signals.wait_change(epoch, Some(now() + POLL_INTERVAL))
            && !self.engine.is_paused()
            && self.signals.idle_waits.fetch_add(1, Ordering::Relaxed) >= POLLS_MAX
        {
            return Err(Error::Busy("no background work can end the stall"));
        }
        Ok(())
    }

    /// Runs one step of `lane` on the calling thread. Returns false if none is pending.
    ///
    /// # Errors
    /// The step's error. After a transient error the step stays pending.
    pub(crate) fn run_step(&self, lane: Lane) -> Result<bool> {
        let Some(work) = self.engine.next_work_in(lane) else { return Ok(false) };
        let Err(error) = run_step(self.engine, self.signals, work) else { return Ok(true) };
        self.check()?;
        Err(error)
    }
}

/// The time of the next poll, but no later than `deadline`.
fn next_poll(deadline: Option<Instant>) -> Instant {
    let soon = now() + POLL_INTERVAL;
    deadline.map_or(soon, |d| d.min(soon))
}
