//! Counters of outgoing Raft traffic, reported as the `transport` statistics.
//!
//! The outgoing streams update them, and any thread may read them. One message here is one Raft batch for one
//! store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_db::stats::TransportSnapshot;

/// A store is reported as unreachable after this many consecutive failures.
const FAILURES: u64 = 3;

/// The state of the outgoing stream to one store.
#[derive(Debug, Default)]
struct PeerTraffic {
    /// Number of queued messages.
    waiting: u64,
    /// Number of failures since the last successful send.
    failures: u64,
}

#[derive(Debug, Default)]
struct Counts {
    total: TransportSnapshot,
    peers: BTreeMap<u64, PeerTraffic>,
}

/// An event on the outgoing stream to a store.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// A message entered the queue.
    Queued,
    /// A message was dropped because the queue was full.
    Overflow,
    /// A connection attempt; true if it succeeded.
    Dialed(bool),
    /// A message was handed to the connection.
    Sent,
    /// The connection failed, and the queued messages were dropped.
    Broken,
}

/// A store's counters of outgoing Raft traffic. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub struct Traffic(Arc<Mutex<Counts>>);

impl Traffic {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count(&self, store: u64, step: Step) {
        let Counts { total, peers } = &mut *self.counts();
        let peer = peers.entry(store).or_default();
        match step {
            Step::Queued => {
                total.send_attempts += 1;
                peer.waiting += 1;
            }
            Step::Overflow => {
                total.send_attempts += 1;
                total.send_failures += 1;
            }
            Step::Dialed(is_made) => {
                total.dials_total += 1;
                total.dial_failures += u64::from(!is_made);
                total.retries += u64::from(peer.failures > 0);
            }
            Step::Sent => {
                total.send_successes += 1;
                *peer = PeerTraffic { waiting: peer.waiting.saturating_sub(1), failures: 0 };
            }
            Step::Broken => {
                total.send_failures += peer.waiting;
                total.retry_exhausted += std::mem::take(&mut peer.waiting);
            }
        }

        if matches!(step, Step::Overflow | Step::Broken) {
            peer.failures += 1;
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            total.last_failure_unix = now.as_secs().cast_signed();
        }
    }

    /// Returns the current values of the Raft transport counters.
    pub fn snapshot(&self) -> TransportSnapshot {
        let counts = self.counts();
        let blocked = counts.peers.iter().filter(|(_, peer)| peer.failures >= FAILURES);
        let blocked: Vec<String> =
            blocked.map(|(store, _)| format!("store {store} is out of reach")).collect();
        TransportSnapshot {
            blocked_peers: blocked.len() as u64,
            watchdog_active: !blocked.is_empty(),
            watchdog_consecutive_fails: counts.peers.values().map(|peer| peer.failures).max().unwrap_or(0),
            watchdog_threshold: FAILURES,
            watchdog_reason: blocked.join("; "),
            ..counts.total.clone()
        }
    }
}
