//! The safe point on its way to the regions, and old locks on theirs between them.

use nokv_percolator::unix_ms;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat, Order};

use super::{HeardRegion, LEVEL, Steer};
use crate::group::Around;
use crate::group::control::REGION;

impl Steer {
    /// Tells all regions from when on there are readers, a few times in the life of a snapshot, while any has something to remove.
    pub fn forget_history(&mut self, readable_from: u64, around: &Around<'_>) {
        let now_ms = around.now.mono_ms;
        let regions = || self.regions.values().filter(|heard| heard.region.id != REGION);
        let is_clean = |heard: &HeardRegion| {
            heard.report.clean && !(1..=unix_ms(readable_from)).contains(&heard.report.expires_at)
        };
        if self.level < LEVEL || now_ms < self.forgets_at || regions().all(is_clean) {
            return;
        }
        self.forgets_at = now_ms.saturating_add(around.history_ms / 4);
        // What a report says of its keys stays true, whichever region has them later. But every key needs one.
        let settled = regions().map(|heard| heard.report.settled).min();
        let outcomes_from = settled.filter(|_| around.level >= 2 && self.knows_all()).unwrap_or(0);
        let orders = regions().map(|heard| heard.order(What::ReadableFrom(readable_from)));
        self.orders.extend(orders.map(|(store, order)| (store, Order { outcomes_from, ..order })));
    }

    /// Sends old locks to the regions that decide them, and verdicts back.
    pub(super) fn pass_on_locks(&mut self, beat: &Beat) {
        for lock in beat.reports.iter().flat_map(|report| &report.locks) {
            let order = self.region_of(&lock.primary).map(|heard| heard.order(What::Judge(lock.clone())));
            self.orders.extend(order);
        }
        for verdict in &beat.verdicts {
            let region = verdict.lock.as_ref().and_then(|lock| self.region_of(&lock.key));
            let order = region.map(|heard| heard.order(What::Resolve(verdict.clone())));
            self.orders.extend(order);
        }
    }
}
