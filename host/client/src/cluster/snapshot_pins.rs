//! Open snapshots, which hold back the removal of old versions.
//!
//! The client tells the control region of its oldest one at intervals, so taking a hold sends nothing. A client that dies stops
//! telling, and its holds lapse. A hold that fails causes an error at a later read, never a wrong answer.

use std::collections::BTreeMap;
use std::mem;

use nokv_proto::v1;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use parking_lot::Mutex;

use super::Cluster;
use super::locate::CONTROL;
use crate::net::Net;

/// Between two looks at the open snapshots.
const POLL_MS: u64 = 500;

#[derive(Default)]
pub(super) struct SnapshotPins(Mutex<State>);

#[derive(Default)]
struct State {
    /// How many holds each timestamp has.
    open: BTreeMap<u64, usize>,
    /// A job tells the control region of them.
    is_reporting: bool,
}

/// Keeps a snapshot readable until it is dropped. See [`Cluster::pin_snapshot`].
#[must_use = "the snapshot is held only while this lives"]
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
    /// Keeps what is readable at the timestamp `at` or later, until that is a day old. Transactions and iterators do this by
    /// themselves. What is gone already does not come back.
    pub fn pin_snapshot(&self, at: u64) -> SnapshotPin<N> {
        let is_reporting = {
            let mut state = self.inner.pins.0.lock();
            *state.open.entry(at).or_default() += 1;
            mem::replace(&mut state.is_reporting, true)
        };
        if !is_reporting {
            let cluster = self.clone();
            self.inner.net.spawn(Box::pin(async move { cluster.report_pins().await }));
        }
        SnapshotPin { cluster: self.clone(), at }
    }

    async fn report_pins(&self) {
        let net = &self.inner.net;
        let (mut reported, mut due_ms, mut lowest) = (u64::MAX, 0, 0);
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
            let answer = self.send(&CONTROL, &Command::Hold(v1::Hold { at }), &mut self.backoff()).await;
            if let Ok(Ok(Answer::Held(held))) = answer {
                // One that is too old must not stand for the others.
                let wait_ms = if at < held.lowest { 0 } else { held.again_ms };
                (reported, due_ms, lowest) = (at, net.now_ms().saturating_add(wait_ms), held.lowest);
            }
        }
    }
}
