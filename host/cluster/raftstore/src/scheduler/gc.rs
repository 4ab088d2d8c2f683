//! The scheduler's part in garbage collection: distributes the safe point, and routes old locks between
//! regions.
//!
//! History is bounded by space as well as by time: while a store with data is short of disk space, or an
//! erasure runs, the GC lifetime of the whole cluster is [`SHORT_HISTORY_MS`]. Snapshot pins hold the safe
//! point back as always.

use nokv_percolator::unix_ms;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat as StoreHeartbeat, Order};

use super::{REPORT_MS, RegionStatus, Scheduler, StoreStatus};
use crate::garbage::SHORT_OF_SPACE_RESERVES;
use crate::group::StoreContext;
use crate::group::control::{PIN_GRACE_MS, REGION};

/// The GC lifetime under disk pressure. Single requests have no pin, and a client retries them for this long.
const SHORT_HISTORY_MS: u64 = 10_000;

/// How long one erasure request keeps the GC lifetime short, in milliseconds.
const ERASURE_MS: u64 = 10_000;

/// A period in which stores are short of disk space, or an erasure runs.
#[derive(Debug)]
pub(super) struct DiskPressure {
    since_ms: u64,
    stores: Vec<u64>,
}

impl Scheduler {
    pub const fn note_erasure(&mut self, now_ms: u64) {
        self.erases_until_ms = now_ms + ERASURE_MS;
    }

    /// Updates the set of stores that are short of disk space. Call it before [`Scheduler::history_ms`], and
    /// only if all clients report their open snapshots within the grace period.
    pub fn check_disk_pressure(&mut self, ctx: &StoreContext<'_>) {
        let now_ms = ctx.now.mono_ms;
        // Pressure ends at more free space than it begins, so that it does not come and go with each
        // compaction.
        let reserves = SHORT_OF_SPACE_RESERVES
            + u64::from(self.pressure.as_ref().is_some_and(|of| !of.stores.is_empty()));
        let has_data = |store: u64| {
            let mut regions = self.regions.values().filter(|status| status.region.id != REGION);
            regions.any(|status| status.region.peers.iter().any(|peer| peer.store == store))
        };
        let is_short = |(id, store): &(&u64, &StoreStatus)| {
            (1..store.reserve_bytes.saturating_mul(reserves)).contains(&store.free_bytes)
                && now_ms < store.at_ms + REPORT_MS
                && ctx.history_ms > SHORT_HISTORY_MS
                && has_data(**id)
        };
        let stores: Vec<u64> = self.stores.iter().filter(is_short).map(|(id, _)| *id).collect();

        let since_ms = self.pressure.take().map(|pressure| pressure.since_ms);
        let erases = now_ms < self.erases_until_ms && ctx.history_ms > SHORT_HISTORY_MS;
        let is_short = erases || !stores.is_empty();

        match (since_ms, is_short) {
            (None, true) if stores.is_empty() => {
                tracing::info!(history_ms = SHORT_HISTORY_MS, "the GC lifetime is shortened for an erasure")
            }
            (None, true) => tracing::warn!(
                ?stores,
                history_ms = SHORT_HISTORY_MS,
                "disk space is short, so the GC lifetime is shortened: only open snapshots keep older versions"
            ),
            (Some(_), false) => tracing::info!("the configured GC lifetime applies again"),
            _ => {}
        }

        self.pressure = is_short.then(|| DiskPressure { since_ms: since_ms.unwrap_or(now_ms), stores });
    }

    /// The GC lifetime that decides which snapshots need a pin.
    pub const fn pin_history_ms(&self, ctx: &StoreContext<'_>) -> u64 {
        if self.pressure.is_some() { SHORT_HISTORY_MS } else { ctx.history_ms }
    }

    /// The GC lifetime in force. It shrinks only after clients have had time to pin their open snapshots.
    pub fn history_ms(&self, ctx: &StoreContext<'_>) -> u64 {
        let is_short = self
            .pressure
            .as_ref()
            .is_some_and(|pressure| ctx.now.mono_ms >= pressure.since_ms + PIN_GRACE_MS);
        if is_short { SHORT_HISTORY_MS } else { ctx.history_ms }
    }

    /// The GC lifetime that this store's lack of space imposes; 0 if it has enough.
    pub(super) fn shortened_history_ms(&self, store: u64) -> u64 {
        let is_short = self.pressure.as_ref().is_some_and(|pressure| pressure.stores.contains(&store));
        if is_short { SHORT_HISTORY_MS } else { 0 }
    }

    /// Sends the safe point to all regions, at most four times per GC lifetime, as long as any region may
    /// hold garbage.
    pub fn advance_safe_point(&mut self, readable_from: u64, ctx: &StoreContext<'_>) {
        let now_ms = ctx.now.mono_ms;
        let regions = || self.regions.values().filter(|status| status.region.id != REGION);
        let is_clean = |status: &RegionStatus| {
            status.report.clean && !(1..=unix_ms(readable_from)).contains(&status.report.expires_at)
        };

        // A safe point of 0 changes nothing, and sending it would delay the next one.
        if !self.have_all_reported()
            || readable_from == 0
            || self
                .safe_point_sent_ms
                .is_some_and(|sent_ms| now_ms.saturating_sub(sent_ms) < self.history_ms(ctx) / 4)
            || regions().all(is_clean)
        {
            return;
        }
        self.safe_point_sent_ms = Some(now_ms);

        // Each region reports a timestamp (`settled`) below which its keys have no transaction locks. That
        // stays true across splits and merges. The minimum holds for the whole cluster only if the reports
        // cover every key.
        let settled = regions().map(|status| status.report.settled).min();
        let outcomes_from = if self.knows_all_regions() { settled.unwrap_or(0) } else { 0 };

        let operators = regions().map(|status| status.new_operator(What::ReadableFrom(readable_from)));
        self.operators
            .extend(operators.map(|(store, operator)| (store, Order { outcomes_from, ..operator })));
    }

    /// Routes each reported old lock to the region of its primary key, and each transaction status back to
    /// the lock's region.
    pub(super) fn route_old_locks(&mut self, heartbeat: &StoreHeartbeat) {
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
