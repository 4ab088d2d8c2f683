//! Snapshot pins that keep a compaction from aborting a `WATCH`.
//!
//! Once a compaction has dropped any tombstone that is newer than a watch, the engine cannot rule out that an
//! absent key was created and deleted, and reports a change. A snapshot keeps those tombstones.
//!
//! 1. The oldest pin is at or before every watch that can still succeed.
//! 2. Watches of unchanged keys periodically restart at a new pin, so an idle client holds back no compaction
//!    or erasure.
//! 3. A missing pin can abort an `EXEC`, but never hides a change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::commands::Call;
use crate::fail::Answer;
use crate::server::state::Clients;
use crate::server::state::Server;
use crate::store::backend::Backend;

/// The time between renewals. It grows with the number of watches, because each costs a lookup.
const PERIOD: Duration = Duration::from_millis(500);
const PERIOD_PER_WATCH: Duration = Duration::from_micros(20);
/// How much longer old pins stay for a running `EXEC`. It has taken its watches along, so they are not
/// renewed.
const GRACE: Duration = Duration::from_secs(5);

/// The snapshots, oldest first, each with the time at which its renewal is due.
#[derive(Default)]
pub(crate) struct WatchPins(Vec<(Instant, Arc<dyn Backend>)>);

impl Call<'_> {
    /// Returns the sequence number at which new watches start, and pins it. A cluster has its GC lifetime
    /// instead.
    pub(crate) fn pin_watches(&mut self) -> Answer<u64> {
        let mut since = self.keys.txn().since();
        if self.state.clients.watch_pins.0.is_empty()
            && !self.keys.is_shared()
            && let Some(pin) = self.keys.txn().backend().snapshot()?
        {
            since = since.max(pin.seq());
            self.state.clients.watch_pins.0.push((Instant::now() + PERIOD, pin));
        }
        Ok(since)
    }
}

impl Server {
    /// Replaces the pins if that is due. Called periodically.
    pub(crate) fn renew_watches(&mut self, now: Instant) {
        let state = &mut self.state;
        // A flush that has committed looks like a change until `rewatch` has run.
        if state.clients.watch_pins.0.last().is_none_or(|(due, _)| now < *due) || state.is_committing() {
            return;
        }
        let Ok(Some(pin)) = self.keys.txn().backend().snapshot() else { return };
        // ORDER: check after taking the new pin, and before releasing the old ones.
        let watches = state.clients.restart_watches(&*pin);
        let is_running =
            state.busy.is_some() || state.clients.by_id.values().any(|client| client.borrow().is_in_flight());
        state.clients.watch_pins.0.retain(|(due, _)| is_running && now < *due + GRACE);
        if watches > 0 {
            state.clients.watch_pins.0.push((now + PERIOD + PERIOD_PER_WATCH * watches, pin));
        }
    }
}

impl Clients {
    /// Moves the watches of unchanged keys to `pin`, and marks the others dirty. Returns how many can still
    /// succeed.
    fn restart_watches(&self, pin: &dyn Backend) -> u32 {
        let seq = pin.seq();
        let mut watches = 0;
        for client in self.by_id.values() {
            for watched in client.borrow_mut().watched.iter_mut() {
                if !watched.is_dirty && watched.condition.since < seq {
                    match pin.is_unchanged(&watched.condition) {
                        Ok(true) => watched.condition.since = seq,
                        Ok(false) => watched.is_dirty = true,
                        // `EXEC` repeats the read, and reports the error.
                        Err(_) => {}
                    }
                }
                watches += u32::from(!watched.is_dirty);
            }
        }
        watches
    }
}
