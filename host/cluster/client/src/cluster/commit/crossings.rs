//! Reports to the scheduler which region boundaries contended units cross. Reports are hints, and may be
//! lost.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::Crossing;
use nokv_proto::v1::request::Command;

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::locate::CONTROL;
use crate::net::Net;

/// Crossings are collected for this many milliseconds. Sending them may take as long again.
const REPORT_MS: u64 = 1_000;
/// The most pairs of regions that are reported in that time.
const PAIRS_MAX: usize = 16;

/// Unsent reports, by the regions of their lowest and highest key. While there are any, a task waits to send
/// them.
pub(in crate::cluster) type Crossings = BTreeMap<(u64, u64), Crossing>;

impl<N: Net> Cluster<N> {
    /// Notes that `units` contended units have used keys from `low` to `high`, inclusive. Returns at once. If
    /// units keep crossing a boundary, the scheduler merges the regions or moves their leaders to one store.
    #[doc(hidden)]
    pub fn report_crossing(&self, low: Bytes, high: Bytes, units: u32) {
        let region_of = |key: &[u8]| self.inner.region_cache.lock().find(key).map(|route| route.region.id);
        let Some(pair) = region_of(&low).zip(region_of(&high)) else { return };
        if pair.0 == pair.1 || low > high || units == 0 {
            return;
        }
        let mut pending = self.inner.crossings.lock();
        let is_first = pending.is_empty();
        if pending.len() < PAIRS_MAX || pending.contains_key(&pair) {
            let crossing = pending.entry(pair).or_insert(Crossing { low, high, units: 0 });
            crossing.units = crossing.units.saturating_add(units);
        }
        drop(pending);
        if is_first {
            self.inner.net.spawn(Box::pin(self.detached().send_crossings()));
        }
    }

    async fn send_crossings(self) {
        self.inner.net.sleep(REPORT_MS).await;
        let pending = std::mem::take(&mut *self.inner.crossings.lock());
        let mut backoff = Backoff::new(&self.inner.net, REPORT_MS);
        for crossing in pending.into_values() {
            // An older node refuses the command as unknown.
            if self.send(&CONTROL, &Command::Crossing(crossing), &mut backoff).await.is_err() {
                break;
            }
        }
    }
}
