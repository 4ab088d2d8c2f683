//! Snapshot pins, which keep the GC safe point from passing a snapshot that is in use.
//!
//! The client periodically reports its oldest pin to the control region, so creating a pin sends no request.
//! The pins of a crashed client expire. If a report is lost, a later read may fail, but never returns wrong
//! data.

use std::collections::BTreeMap;
use std::mem;

use nokv_proto::v1;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::cluster::routing::locate::CONTROL;
use crate::net::Net;

/// Interval in milliseconds at which the background task checks whether the oldest snapshot pin must be
/// reported.
const POLL_MS: u64 = 500;

#[derive(Default)]
pub(in crate::cluster) struct SnapshotPins(Mutex<State>);

#[derive(Default)]
struct State {
    /// Number of pins on each timestamp.
    open: BTreeMap<u64, usize>,
    /// True while the task that reports pins to the control region is running.
    is_reporting: bool,
}

/// Protects a snapshot from garbage collection until dropped. See [`Cluster::pin_snapshot`].
#[must_use = "the snapshot is unpinned when this is dropped"]
pub struct SnapshotPin<N: Net> {
    cluster: Cluster<N>,
    at: u64,
}

impl<N: Net> Drop for SnapshotPin<N> {
    fn drop(&mut self) {
        let open = &mut self.cluster.inner.pins.0.lock().open;
        match open.get_mut(&self.at) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(open.remove(&self.at)),
        }
    }
}

impl<N: Net> Cluster<N> {
    /// Keeps snapshots at timestamp `at` and later readable, until `at` is one day old. Transactions and
    /// iterators pin their snapshots automatically. A pin cannot bring back versions that were already
    /// garbage-collected.
    pub fn pin_snapshot(&self, at: u64) -> SnapshotPin<N> {
        let is_reporting = {
            let mut state = self.inner.pins.0.lock();
            *state.open.entry(at).or_default() += 1;
            mem::replace(&mut state.is_reporting, true)
        };
        if !is_reporting {
            let cluster = self.detached();
            self.inner.net.spawn(Box::pin(async move { cluster.report_pins().await }));
        }
        SnapshotPin { cluster: self.clone(), at }
    }

    async fn report_pins(&self) {
        let net = &self.inner.net;
        let mut reported = u64::MAX;
        let mut due_ms = 0;
        let mut lowest = 0;

        loop {
            net.sleep(POLL_MS).await;
            let oldest = {
                let mut state = self.inner.pins.0.lock();
                let oldest = state.open.range(lowest..).next().map(|(at, _)| *at);
                state.is_reporting = oldest.is_some();
                oldest
            };

            let Some(at) = oldest else { return };
            if at >= reported && net.now_ms() < due_ms {
                continue;
            }

            let pin = Command::Hold(v1::Hold { at, ..v1::Hold::default() });
            let answer = self.send(&CONTROL, &pin, &mut self.backoff()).await;
            if let Ok(Ok(Answer::Held(held))) = answer {
                // If the control region rejected the reported snapshot pin as too old, report the next oldest
                // pin at once.
                let wait_ms = if at < held.lowest { 0 } else { held.again_ms };
                reported = at;
                due_ms = net.now_ms().saturating_add(wait_ms);
                lowest = held.lowest;
            }
        }
    }
}
