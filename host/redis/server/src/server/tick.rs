//! The server's periodic tasks, which run ten times a second.

use std::time::{Duration, Instant};

use super::clock::Clock;
use super::state::{Server, Shared};

/// The interval of periodic tasks.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Active expiry: time budget per tick, and keys per transaction.
const EXPIRE_TIME: Duration = Duration::from_millis(25);
const EXPIRE_AT_ONCE: usize = 128;

/// Runs one active expiry cycle, yielding between batches.
pub(super) async fn expire(shared: &Shared) {
    let started = Instant::now();
    let mut spent = Duration::ZERO;
    while spent < EXPIRE_TIME && started.elapsed() < TICK {
        let turn = Instant::now();
        let is_done = shared.server.borrow_mut().expire_some();
        if is_done {
            return;
        }
        spent += turn.elapsed();
        tokio::task::yield_now().await;
    }
}

impl Server {
    /// Runs the periodic tasks.
    pub(super) fn tick(&mut self) {
        self.refresh_clock();
        self.state.watch_requests();
        self.state.resume_tasks();
        self.tick_remote();
        self.state.check_ports();
        let size = self.limited_size();
        self.state.report_with_size(size);
        self.serve_waiting();
        self.serve_counted();
        self.poll_threads();
        self.state.shrink_tracking();
        self.state.look_at_clients();
        self.state.migrations.close_idle(Instant::now());
        self.sample_memory();
        self.state.publish_standing(|_| {});
        self.publish_statistics(size);
        self.state.rest_idle_clients();
    }

    /// Samples memory usage only every 16 ticks, because the store has to sum many counters.
    fn sample_memory(&mut self) {
        self.state.diagnostics.memory_ticks = self.state.diagnostics.memory_ticks.wrapping_add(1);
        if self.state.diagnostics.memory_ticks % 16 == 1 {
            let store = self.keys.txn().backend().space().memory.unwrap_or(0);
            self.state.diagnostics.memory.look(store, self.state.clients.bytes as u64);
        }
    }

    /// Refreshes the clock. The store's clock takes precedence, so that all its servers agree on expiry.
    pub(crate) fn refresh_clock(&mut self) {
        self.clock = Clock::of(self.keys.txn().backend().as_ref());
    }

    /// Runs one batch of expiry and eviction. Returns true if nothing more can be done now.
    pub(super) fn expire_some(&mut self) -> bool {
        self.state.clients.look_for_watches();
        self.renew_watches(Instant::now());
        self.refresh_clock();
        let is_done = self.expire_due(EXPIRE_AT_ONCE).unwrap_or_else(|fail| {
            self.warn_of_cleanup(&fail);
            true
        });
        if self.keys.has_leftovers() && self.state.is_gateway() {
            self.clean_up(Vec::new());
        } else if self.keys.has_leftovers() && !self.is_busy() {
            self.begin();
        }
        self.sweep_stale_rows();
        self.recount_if_inexact();
        let is_done = self.evict_in_background() && is_done;
        self.serve_waiting();
        is_done
    }

    /// Polls replicas, the background save and background jobs.
    pub(super) fn poll_threads(&mut self) {
        // A snapshot for a replica has to match the replication offset. The next tick comes soon.
        if self.state.is_committing() {
            return;
        }
        self.look_at_replicas();
        self.advance_failover();
        // Completing a save or a job needs its own transaction, so wait until no script is paused.
        if !self.is_busy() {
            self.look_at_saver();
            self.look_at_dump(false);
            self.poll_erasure();
            self.look_at_jobs();
        }
    }
}
