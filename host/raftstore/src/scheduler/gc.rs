//! The scheduler's part in garbage collection: distributes the safe point, and routes old locks between regions.

use nokv_percolator::unix_ms;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat, Order};

use super::{MIN_CLUSTER_VERSION, RegionStatus, Scheduler};
use crate::group::StoreContext;
use crate::group::control::REGION;

impl Scheduler {
    /// Sends the safe point to all regions, at most four times per GC lifetime, as long as any region may hold garbage.
    pub fn advance_safe_point(&mut self, readable_from: u64, ctx: &StoreContext<'_>) {
        let now_ms = ctx.now.mono_ms;
        let regions = || self.regions.values().filter(|status| status.region.id != REGION);
        let is_clean = |status: &RegionStatus| {
            status.report.clean && !(1..=unix_ms(readable_from)).contains(&status.report.expires_at)
        };
        // A safe point of 0 changes nothing, and sending it would delay the next one.
        if self.cluster_version < MIN_CLUSTER_VERSION
            || readable_from == 0
            || self
                .safe_point_sent_ms
                .is_some_and(|sent_ms| now_ms.saturating_sub(sent_ms) < ctx.history_ms / 4)
            || regions().all(is_clean)
        {
            return;
        }
        self.safe_point_sent_ms = Some(now_ms);
        // Each region reports a timestamp (`settled`) below which its keys have no transaction locks. That stays true
        // across splits and merges. The minimum holds for the whole cluster only if the reports cover every key.
        let settled = regions().map(|status| status.report.settled).min();
        let outcomes_from = settled.filter(|_| ctx.level >= 2 && self.knows_all_regions()).unwrap_or(0);
        let operators = regions().map(|status| status.new_operator(What::ReadableFrom(readable_from)));
        self.operators
            .extend(operators.map(|(store, operator)| (store, Order { outcomes_from, ..operator })));
    }

    /// Routes each reported old lock to the region of its primary key, and each transaction status back to the lock's
    /// region.
    pub(super) fn route_old_locks(&mut self, heartbeat: &Beat) {
        for lock in heartbeat.reports.iter().flat_map(|report| &report.locks) {
            let operator =
                self.region_of(&lock.primary).map(|status| status.new_operator(What::Judge(lock.clone())));
            self.operators.extend(operator);
        }
        for verdict in &heartbeat.verdicts {
            let region = verdict.lock.as_ref().and_then(|lock| self.region_of(&lock.key));
            let operator = region.map(|status| status.new_operator(What::Resolve(verdict.clone())));
            self.operators.extend(operator);
        }
    }
}
