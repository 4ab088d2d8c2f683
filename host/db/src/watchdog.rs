//! Runs the WAL watchdog, which removes obsolete WAL segments and warns if Raft records pile up.
//!
//! `background` starts one watchdog job per database. Without background threads, `periodic` runs the passes.

use std::time::Duration;

use nokv_core::engine::Engine;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::events::{Event, EventListener};
use super::options::Options;

impl Options {
    /// The interval between automatic watchdog passes; `None` if they are disabled.
    pub(crate) fn watchdog_interval(&self) -> Option<Duration> {
        let on = self.enable_wal_watchdog && !self.wal_auto_gc_interval.is_zero();
        on.then_some(self.wal_auto_gc_interval)
    }
}

/// Runs one watchdog pass. `warned` tracks whether the previous pass warned, so that a warning is logged only once.
/// Returns true if so many segments are removable that the next pass should run immediately.
///
/// # Errors
/// The error that prevented removing segments. It has already been logged.
pub(crate) fn watch<V: Vfs, I: MemIndex>(
    engine: &Engine<V, I>,
    listener: Option<&dyn EventListener>,
    warned: &mut bool,
) -> Result<bool> {
    let started = engine.monotonic_ns();
    let result = match engine.watchdog_step() {
        Ok(decision) => {
            if decision.warn && !*warned {
                tracing::warn!(reason = decision.reason, "the log holds many raft records");
            }
            *warned = decision.warn;
            if decision.remove_below.is_none() {
                return Ok(false);
            }
            Ok(decision.removable > engine.options().watchdog.max_batch.max(1).saturating_mul(2))
        }
        Err(Error::Closed | Error::ReadOnly(_)) => return Ok(false),
        Err(error) => {
            tracing::error!(%error, "the log watchdog failed");
            Err(error)
        }
    };
    if let Some(listener) = listener {
        let took = Duration::from_nanos(engine.monotonic_ns().saturating_sub(started));
        listener.on_event(&Event::step("log watchdog", took, &result.clone().map(drop)));
    }
    result
}
