//! Waiting for background work, or doing it where no threads do.
//!
//! Who may call it: whoever was told [`Error::Busy`] by the engine. It reads the epoch of the signals, asks the engine, and
//! waits here with that epoch; then it asks again.
//!
//! 1. With threads a wait ends with an event, after [`LOOK`], or with the reason why waiting makes no sense.
//! 2. Without threads a wait is one step of background work on the calling thread. No clock is asked, so the same calls
//!    give the same steps.

use std::time::{Duration, Instant};

use nokv_core::engine::Engine;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::background::run_step;
use super::rounds::Rounds;
use super::signals::HostSignals;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::now;

/// A background step that fails and is tried again makes no event: who waits looks again after this long.
const LOOK: Duration = Duration::from_millis(50);
/// Without threads: how often a caller looks whether another one has ended its step, before it gives up.
const LOOKS_MAX: u64 = 200;

/// The database as a caller needs it that may have to wait.
pub(crate) struct Target<'a, V: Vfs, I: MemIndex> {
    pub(crate) engine: &'a Engine<V, I>,
    pub(crate) signals: &'a HostSignals,
    /// The database closes: waiting ends.
    pub(crate) closing: &'a AtomicBool,
    /// Set if the callers do the background work themselves.
    pub(crate) rounds: Option<&'a Rounds>,
}

impl<V: Vfs, I: MemIndex> Target<'_, V, I> {
    /// Why waiting makes no sense, if it does not.
    fn check(&self) -> Result<()> {
        if self.closing.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        match self.engine.failure() {
            Some(cause) => Err(Error::ReadOnly(cause.to_string())),
            None => Ok(()),
        }
    }

    /// Lets background work get on. `epoch` was read before the engine was asked.
    pub(crate) fn wait_for_work(&self, epoch: u64, deadline: Option<Instant>) -> Result<()> {
        self.check()?;
        if let Some(rounds) = self.rounds {
            return self.work(rounds, epoch);
        }
        // A full disk keeps memtables from being flushed: nothing was written, and the writer is told why.
        if let Some(transient_error) = self.engine.transient_error() {
            return Err(transient_error);
        }
        if deadline.is_some_and(|d| now() >= d) {
            return Err(Error::DeadlineExceeded);
        }
        self.signals.wait_change(epoch, Some(next_look(deadline)));
        Ok(())
    }

    /// One step of background work in place of a wait.
    fn work(&self, rounds: &Rounds, epoch: u64) -> Result<()> {
        if self.run_step()? {
            rounds.fruitless.store(0, Ordering::Relaxed);
            return Ok(());
        }
        // Another thread is at it, with an ingest for one, or the engine has just found something to do. Never so where one
        // thread makes all calls.
        if !self.signals.wait_change(epoch, Some(now() + LOOK))
            && rounds.fruitless.fetch_add(1, Ordering::Relaxed) >= LOOKS_MAX
        {
            return Err(Error::Busy("no background work can end the stall"));
        }
        Ok(())
    }

    /// Runs a step of background work on the calling thread; false if none is due.
    ///
    /// # Errors
    /// Why it failed. It is due again if the cause may pass.
    pub(crate) fn run_step(&self) -> Result<bool> {
        let Some(work) = self.engine.next_work(false).or_else(|| self.engine.next_collection()) else {
            return Ok(false);
        };
        let listener = self.rounds.and_then(|rounds| rounds.listener.as_deref());
        if run_step(self.engine, self.signals, work, listener) {
            return Ok(true);
        }
        self.check()?;
        self.engine.transient_error().map_or(Ok(true), Err)
    }
}

/// When to look again, at the latest.
fn next_look(deadline: Option<Instant>) -> Instant {
    let soon = now() + LOOK;
    deadline.map_or(soon, |d| d.min(soon))
}
