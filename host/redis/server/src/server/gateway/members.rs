//! Messaging between the gateways of a cluster: member info, Pub/Sub and wake-ups.
//!
//! 1. Bus events only reduce the latency of wake-ups, swaps and expiry. The store is authoritative and is
//!    also polled, because a gateway may crash between a commit and its event.
//! 2. A gateway expires the keys whose TTL it set, and any others that it finds meanwhile. When a gateway
//!    leaves, all others index the expiries of its last seconds, and rescan.
//! 3. A gateway without requests or blocked clients reads the store once per [`EXPIRY_POLL_MS`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use nokv_core::formats::redis::SPACES;

use super::departures::Departures;
use super::refresh::Refresh;
use super::router::{BusEvent, BusUpdate};
use super::{Frontend, Task};
use crate::fail::Answer;
use crate::server::state::{Server, State};
use crate::store::effects::Class;

/// Polling intervals for the keys of blocked clients, with and without a working message bus.
const BLOCKED_POLL_MS: u64 = 1000;
const BLOCKED_POLL_WITHOUT_BUS_MS: u64 = 90;
/// The number of blocked clients' keys that one poll reads.
const BLOCKED_POLL_KEYS: usize = 32;
/// The interval between scans for expiries set by any gateway.
const EXPIRY_POLL_MS: u64 = 60_000;
/// The interval instead, while a late region's queue has overflowed.
const RARE_EXPIRY_POLL_MS: u64 = 20 * EXPIRY_POLL_MS;
/// A gateway that starts alone looks this far back for the expiries of one that nobody has missed.
const RESTART_MS: u64 = 60_000;
/// The silence after which a gateway probes the cluster. A working bus answers every second.
const PROBE_AFTER_MS: u64 = 2000;

/// A gateway as a member of the message bus.
pub(super) struct Members {
    /// The first address that the server listens on; empty if that is a wildcard.
    host: String,
    /// When the cluster last answered.
    contact_ms: Cell<u64>,
    departures: RefCell<Departures>,
    probe: Rc<Refresh>,
    /// When blocked keys and expiries were last polled. `None` forces a poll.
    blocked_polled: Cell<Option<u64>>,
    expiries_polled: Cell<Option<u64>>,
}

impl Members {
    pub(super) fn new(bound: Option<IpAddr>, now_ms: u64) -> Self {
        Self {
            host: bound.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()).unwrap_or_default(),
            contact_ms: now_ms.into(),
            departures: RefCell::default(),
            probe: Rc::default(),
            blocked_polled: Some(now_ms).into(),
            expiries_polled: Some(now_ms).into(),
        }
    }
}

/// Returns whether the interval has elapsed, and restarts it if so.
fn is_due(last: &Cell<Option<u64>>, now_ms: u64, every_ms: u64) -> bool {
    let is_due = last.get().is_none_or(|last| now_ms - last >= every_ms);
    if is_due {
        last.set(Some(now_ms));
    }
    is_due
}

impl Task {
    /// Joins the message bus and spawns its receiver. Waits for the member list until `timeout` completes,
    /// then loads the shared state, which is required before serving clients.
    pub(super) async fn join(&self, timeout: impl Future<Output = ()>) -> Answer<()> {
        self.register(&mut self.server().state);
        tokio::select! {
            biased;
            update = self.router.bus().receive() => self.receive(&mut self.server(), update),
            () = timeout => {}
        }

        self.clone().load_shared_state().await?;
        // A gateway must start on a full cluster, and with a token that only reads.
        if let Err(fail) = self.claim_users().await {
            tracing::warn!(error = %fail.line(), "cannot record which users this gateway's files own: remove such a user with ACL DELUSER as well");
        }
        self.meet_peers().await;
        if self.server().state.remote_status.peers().is_empty() {
            self.router.expiries().index_recent_expiries(RESTART_MS);
        }

        self.spawn(|task| async move {
            loop {
                let update = task.router.bus().receive().await;
                task.receive(&mut task.server(), update);
                // Let subscriber connections flush their messages.
                tokio::task::yield_now().await;
            }
        });
        Ok(())
    }
}

impl Frontend {
    /// Publishes this gateway's member info if it has changed.
    pub(super) fn register(&self, state: &mut State) {
        let events = if self.shared.borrow().follows_events { Class::default() } else { state.config.notify };
        if state.update_own_peer(&self.members.host, events) {
            self.router.bus().register(&state.remote_status.own);
            // Poll now: other gateways report no writes until they receive this member info.
            self.members.blocked_polled.set(None);
        }
    }

    /// Returns the time since the cluster last answered.
    pub(super) fn silence_ms(&self) -> u64 {
        self.router.now_ms().saturating_sub(self.members.contact_ms.get())
    }

    /// Asks for a timestamp while the bus is silent, so that a slow bus alone does not cut the gateway off.
    pub(super) fn probe_if_silent(&self) {
        if self.silence_ms() >= PROBE_AFTER_MS
            && let Some(task) = self.task()
        {
            self.members.probe.start(&task, async |task: Task| {
                task.router.synchronize(task.deadline()).await?;
                task.note_contact();
                Ok(())
            });
        }
    }

    /// Records that the cluster has answered.
    pub(super) fn note_contact(&self) {
        self.members.contact_ms.set(self.router.now_ms());
    }

    pub(super) fn receive(&self, server: &mut Server, update: BusUpdate) {
        let BusUpdate { peers, events, missed_nodes, is_behind } = update;
        let status = &mut server.state.remote_status;
        status.missed_nodes = missed_nodes;
        status.own.is_behind = is_behind;
        if peers.is_some() {
            self.note_contact();
            // The bus is back after an outage, during which a change may have been missed.
            if server.state.remote_status.peers.is_none() {
                self.shared.borrow_mut().invalidate();
            }
        }

        if let Some(peers) = &peers
            && let Some(ms) = self.members.departures.borrow_mut().on_list(peers, self.router.now_ms())
        {
            self.router.expiries().index_recent_expiries(ms);
        }

        // True if a gateway has left.
        if server.state.set_peers(peers) {
            // The gateway that left may have died between a change and its event.
            self.members.expiries_polled.set(None);
            self.shared.borrow_mut().invalidate();
        }
        self.update_peers(&mut server.state);

        let mut written = Vec::new();
        for event in events {
            match event {
                BusEvent::Signal(signal) => self.handle_signal(server, &signal),
                BusEvent::Message(to, channel, message) => drop(server.state.deliver(to, &channel, &message)),
                BusEvent::Written(db, key) => written.push((db, key)),
                BusEvent::StateChanged => {
                    self.members.blocked_polled.set(None);
                    self.shared.borrow_mut().invalidate();
                    self.key_counts.borrow_mut().invalidate();
                }
            }
        }

        // A signal may have made keys ready too.
        if !server.state.clients.common.waiting.is_empty() {
            // Blocked clients are served in the order of the first writes.
            let mut seen = BTreeSet::new();
            written.retain(|key| seen.insert(key.clone()));
            server.state.clients.common.waiting.note_ready(written);
            server.refresh_clock();
            server.serve_waiting();
        }

        self.poll_shared_state(&server.state);
    }

    /// Polls the store for changes whose events may have been lost.
    pub(super) fn poll_store(&self, Server { keys, state, clock, .. }: &mut Server) {
        let now_ms = self.router.now_ms();
        self.router.release_snapshot();
        self.backlog.tick(now_ms);
        self.serve_late_regions();

        // Report the expiry lag for `INFO`: the worst of the cleanup's backlog, the regions that are late,
        // and the time for which the cleanup has been blocked.
        let late_ms =
            self.router.expiries().late_regions().oldest().map(|time| clock.unix_ms().saturating_sub(time));
        if keys.next_due() > clock.unix_ms() || state.is_replica() || !state.config.active_expire {
            // No cleanup will run, so none would reset the time.
            self.backlog.blocked_since.set(None);
        }
        let blocked_ms = self.backlog.blocked_since.get().map(|time| clock.unix_ms().saturating_sub(time));
        let blocked_ms = blocked_ms.filter(|ms| *ms > super::backlog::BEHIND_MS);
        if blocked_ms.is_some() {
            self.expire_without_index();
        }
        // The fallback. With `None`, `INFO` shows the age of the scan's position, which may be too high.
        let due_ms = self.backlog.oldest_due_ms(keys.next_due());
        let passed_ms = (due_ms > keys.next_due()).then(|| clock.unix_ms().saturating_sub(due_ms));
        state.remote_status.expiry_lag_ms = self.backlog.lag_ms().max(late_ms).max(blocked_ms).or(passed_ms);

        let rewinds = self.router.expiries().late_regions().take_rewinds();
        for (space, time) in self.router.expiries().take_new_expiries().into_iter().chain(rewinds) {
            keys.expect_expiry(space, time);
        }

        // Restart the expiry scans periodically (rule 3). Do so rarely while a late region's queue has
        // overflowed: a scan from the start would pass all its keys again, while newer keys wait.
        let poll_ms = if self.router.expiries().late_regions().has_overflow() {
            RARE_EXPIRY_POLL_MS
        } else {
            EXPIRY_POLL_MS
        };
        if is_due(&self.members.expiries_polled, now_ms, poll_ms) {
            if state.config.active_expire {
                self.router.expiries().index_overdue_expiries();
            }
            for space in 0..SPACES as u8 {
                keys.expect_expiry(space, 0);
            }
        }

        let every_ms =
            if state.remote_status.peers.is_some() { BLOCKED_POLL_MS } else { BLOCKED_POLL_WITHOUT_BUS_MS };
        if !state.clients.common.waiting.is_empty() && is_due(&self.members.blocked_polled, now_ms, every_ms)
        {
            state.clients.common.waiting.note_some_ready(BLOCKED_POLL_KEYS);
        }
    }
}
