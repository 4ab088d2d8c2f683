//! The periodic check of all requests: it measures their waits, and cancels those whose clients have left.

use std::collections::BTreeMap;
use std::time::Instant;

use nokv_db::stats::RedisWaits;

use super::stall::Stall;
use super::{Cause, TICK_GAP_MS, Transfer};
use crate::planted::{self, Bug};
use crate::server::clients::client::Client;
use crate::server::remote::Event;
use crate::server::state::State;

/// For this long after a pause, a gateway may still find requests that have lain in sockets, or in the listen
/// queue.
const AFTER_PAUSE_MS: u64 = 500;
/// The runtime takes at least this many socket events in one turn.
const EVENTS_PER_TURN: usize = 512;

#[derive(Default)]
pub(crate) struct Watch {
    /// The time of the last check.
    checked_ms: Option<u64>,
    /// When this gateway resumed after a pause, until [`AFTER_PAUSE_MS`] later.
    resumed_ms: Option<u64>,
    pub(in crate::server) stall: Stall,
    /// The total time that requests have waited, by cause.
    waited_ms: [u64; Cause::NAMES.len()],
}

impl Watch {
    pub(in crate::server) const fn is_after_pause(&self) -> bool {
        self.resumed_ms.is_some()
    }

    /// `CONFIG RESETSTAT`.
    pub(crate) fn reset_statistics(&mut self) {
        self.waited_ms = Default::default();
    }

    pub(crate) fn waited_ms(&self) -> BTreeMap<&'static str, u64> {
        Cause::NAMES.into_iter().zip(self.waited_ms).collect()
    }
}

/// Returns the cause of the client's wait, if the statistics count it. Every unit in flight waits for the
/// cluster or the storage, so those count only from their first tick on.
fn counted_cause(client: &Client, is_gateway: bool) -> Option<Cause> {
    let cause = client.held_up_by(is_gateway)?;
    (client.request.has_waited() || !matches!(cause, Cause::Cluster | Cause::Storage)).then_some(cause)
}

impl State {
    /// Checks all requests. Call it on each tick.
    pub(in crate::server) fn watch_requests(&mut self) {
        if !self.is_gateway() && !self.is_draining(Instant::now()) {
            self.watch.stall.note_tick(Instant::now());
        }
        let now_ms = self.gateway.as_ref().map(|gateway| gateway.now_ms());
        self.watch_requests_at(
            now_ms.unwrap_or_else(|| self.diagnostics.started.elapsed().as_millis() as u64),
        );
    }

    pub(super) fn watch_requests_at(&mut self, now_ms: u64) {
        let is_gateway = self.is_gateway();
        let now = Instant::now();
        let watch = &mut self.watch;
        let passed_ms = watch.checked_ms.replace(now_ms).map_or(0, |last| now_ms.saturating_sub(last));
        let was_paused = is_gateway && passed_ms >= TICK_GAP_MS && !planted::is(Bug::PausesGoUnnoticed);
        watch.resumed_ms = if was_paused {
            Some(now_ms)
        } else {
            watch.resumed_ms.filter(|ms| now_ms < ms + AFTER_PAUSE_MS)
        };

        for client in self.clients.awake.values() {
            let client = &mut *client.borrow_mut();
            let has_moved = std::mem::take(&mut client.request.has_moved);
            if has_moved {
                client.link.active = now;
            }
            // The kernel reports a full socket as writable only when much of it is free, which hides a slow
            // reader.
            if client.request.transfer == Transfer::Sending {
                client.wake.notify_one();
            }
            let Some(cause) = client.held_up_by(is_gateway) else { continue };
            if counted_cause(client, is_gateway).is_some() {
                watch.waited_ms[cause as usize] += passed_ms;
            }
            if was_paused {
                client.request.apply(super::WaitEvent::ProcessPaused);
            }
            client.note_held_up(self.clients.by_id.len() >= self.config.clients_max);
        }

        self.watch_memory();
        if was_paused { self.recheck_after_pause(now_ms) } else { self.notify_remote(Event::Watched(now_ms)) }
    }

    /// Checks all clients for cancellation a few turns after a pause, because the runtime learns only then
    /// which sockets were closed during it. Writes wait until then.
    fn recheck_after_pause(&self, now_ms: u64) {
        let Some(scheduler) = &self.scheduler else { return };
        let turns = 2 + self.clients.by_id.len() / EVENTS_PER_TURN;
        scheduler.spawn(|task| async move {
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            let state = &mut task.server().state;
            for client in state.clients.by_id.values() {
                client.borrow().check_cancelled();
            }
            state.notify_remote(Event::Watched(now_ms));
        });
    }

    /// The statistics for `INFO` and the metrics.
    pub(crate) fn waits(&self) -> RedisWaits {
        let mut clients = [0; Cause::NAMES.len()];
        for client in self.clients.awake.values() {
            if let Some(cause) = counted_cause(&client.borrow(), self.is_gateway()) {
                clients[cause as usize] += 1;
            }
        }
        RedisWaits {
            clients: Cause::NAMES.into_iter().zip(clients).collect(),
            pool_bytes: self.pool.bytes() as u64,
        }
    }
}
