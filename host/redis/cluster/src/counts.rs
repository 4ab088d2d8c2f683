//! Counts keys: from the regions' counters, or by a scan where those are not available.
//!
//! On the connection thread, a count is fetched like a missing row. A scan keeps no page, and only each page
//! has a deadline.

use nokv_client::internal::RegionTotals;
use nokv_client::{BlockingNet, Cluster, Net, Span};
use nokv_core::formats::redis::counters::Totals;
use nokv_db::{Error, Result};
use nokv_proto::spaces::Selection;
use nokv_proto::v1::Region;
use nokv_redis::internal::gateway::ClusterTotals;
use nokv_redis::store::backend::{KeyCount, Table};

use crate::gateway::Gateway;

/// Counters include expired keys until they are deleted. A database with up to this many keys is scanned if
/// any of them may have expired.
const SCANNED_KEYS_MAX: i64 = 256;

pub(crate) fn sum(regions: &[RegionTotals], space: u8) -> Totals {
    let mut sum = Totals::ZERO;
    for region in regions {
        sum += region.totals[usize::from(space)];
    }
    sum
}

/// The part of a bounded `span` that lies in `region`.
pub(crate) fn clip(span: &Span, region: &Region) -> Span {
    let end = if region.end.is_empty() { &span.end } else { (&span.end).min(&region.end) };
    Span { start: (&span.start).max(&region.start).clone(), end: end.clone(), ..*span }
}

/// Adds up the counters of all regions, if the cluster has them.
pub(crate) async fn totals<N: Net>(cluster: Cluster<N>) -> Result<Option<ClusterTotals>> {
    let at = cluster.timestamps(1).await?;
    let regions = cluster.count_keys(at, Selection::ALL_KEYS.spaces).await?;
    Ok(regions.map(|regions| (at, std::array::from_fn(|space| sum(&regions, space as u8)))))
}

/// The read timestamp, the table, and the time that decides expiry.
type CountId = (u64, Table, u64);

/// The counts of one transaction.
#[derive(Default)]
pub(crate) struct Counts {
    known: Vec<(CountId, Result<KeyCount>)>,
    pub(crate) missing: Vec<CountId>,
    /// The time that counting took. It extends the deadline of the other reads.
    pub(crate) spent_ms: u64,
}

impl<N: BlockingNet> Gateway<N> {
    /// See [`nokv_redis::store::backend::Backend::count_keys`].
    pub(crate) fn fetched_count(&self, table: Table, now: u64) -> Result<Option<KeyCount>> {
        let id = (self.at()?, table, now);
        let mut counts = self.counts.lock();
        if let Some((_, count)) = counts.known.iter().find(|(known, _)| *known == id) {
            return count.clone().map(Some);
        }
        if self.reader.is_blocking() {
            drop(counts);
            if !self.reader.may_wait() {
                return Err(Error::WouldBlock);
            }
            let count = self.reader.wait(async { Ok(self.count(id).await) })?;
            self.counts.lock().known = vec![(id, count.clone())];
            return count.map(Some);
        }
        if !counts.missing.contains(&id) {
            counts.missing.push(id);
        }
        Err(Error::WouldBlock)
    }

    /// Fetches the counts that reads have missed. An error is kept for the read that needs the count.
    pub(crate) async fn fetch_counts(&self) {
        let missing = std::mem::take(&mut self.counts.lock().missing);
        for id in missing {
            self.pin();
            let started_ms = self.shared.now_ms();
            let count = self.count(id).await;
            let mut counts = self.counts.lock();
            counts.known.push((id, count));
            counts.spent_ms += self.shared.now_ms().saturating_sub(started_ms);
        }
    }

    async fn count(&self, (at, table, now): CountId) -> Result<KeyCount> {
        let (span, _) = self.layout.span(table, &[], None)?;
        self.reader.note_scanned(at, &span, None);
        let Table::Keys(space) = table else { return self.count_pages(at, span, now).await };

        // Only a scan finds the first expiry, which a transaction that runs ahead needs for its commit.
        let is_ahead = self.snapshot.lock().is_ahead;
        let needs_scan = |regions: &[RegionTotals]| {
            let Totals { keys, expiring, .. } = sum(regions, space);
            let is_cheap = keys <= SCANNED_KEYS_MAX && regions.iter().all(|region| region.tombstones == 0);
            expiring > 0 && (is_cheap || is_ahead)
        };
        let regions = self.reader.cluster.count_keys(at, 1 << space).await?;
        let Some(regions) = regions.filter(|regions| !needs_scan(regions)) else {
            return self.count_pages(at, span, now).await;
        };

        let first_expiry = if sum(&regions, space).expiring > 0 { now + 1 } else { 0 };
        let mut count = KeyCount { keys: 0, as_of: 0, first_expiry };
        for RegionTotals { region, totals, is_snapshot, .. } in regions {
            count.keys += match u64::try_from(totals[usize::from(space)].keys) {
                Ok(keys) if is_snapshot => keys,
                _ => self.count_pages(at, clip(&span, &region), 0).await?.keys,
            };
        }
        Ok(count)
    }

    async fn count_pages(&self, at: u64, span: Span, now: u64) -> Result<KeyCount> {
        let mut rest = Some(Span { keys_only: true, ..span });
        let mut count = KeyCount { keys: 0, as_of: now, first_expiry: 0 };
        while let Some(span) = rest {
            let page = self.reader.cluster.scan_stored(at, &span, 0).await?;
            for pair in &page.pairs {
                let expires_at = pair.value.as_ref().map_or(0, |value| value.expires_at);
                count.keys += u64::from(expires_at == 0 || expires_at > now);
                if expires_at > now && !(1..expires_at).contains(&count.first_expiry) {
                    count.first_expiry = expires_at;
                }
            }
            rest = page.rest;
        }
        Ok(count)
    }
}
