//! Advisory leases, which keep a transaction that validates key ranges from starving. Leaders hold them in
//! memory and may lose them, so they never replace validation. Stores that do not know them are skipped.

use std::collections::BTreeMap;

use nokv_proto::v1::request::Command;
use nokv_proto::v1::{DeferPushes, KeyRange, LeaseRanges};

use super::write::PendingWrite;
use crate::backoff::Backoff;
use crate::cluster::routing::group::check_key;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{AttemptError, run_all};
use crate::cluster::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;

/// Pushes are deferred for this many milliseconds, plus twice the duration of the last validation.
const DEFERRAL_MS: u64 = 50;

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Takes or renews the lease `id` on `spans` for `ms` milliseconds, at most one second. While it lasts,
    /// younger writes and coprocessor writes into these ranges back off, each for at most about a second.
    ///
    /// `id` is a timestamp that the caller owns, and gives the lease its age: keep it across the attempts of
    /// one task. The call waits for overlapping leases with a lower id. Then take a fresh snapshot, pass `id`
    /// to [`Txn::use_lease`](crate::cluster::Txn::use_lease), and call [`Cluster::release_ranges`] after the
    /// last attempt. A region grants no lease of more than 64 ranges, or whose keys exceed 16 KiB.
    ///
    /// # Errors
    /// Fails if the token may not write the ranges, or a region is unavailable or leased until the deadline.
    /// Some ranges may have been leased.
    pub async fn lease_ranges(&self, spans: &[Span], id: u64, ms: u64) -> Result<()> {
        let mut backoff = self.backoff();
        loop {
            let regions = self.ranges_by_region(spans, &mut backoff).await?;
            let now = &backoff;
            let tries = regions.into_values().map(|(route, ranges)| async move {
                self.try_command(&route, Command::LeaseRanges(LeaseRanges { id, ranges, ms }), 0, now).await
            });
            let mut retry = None;
            for answer in run_all(tries.collect()).await {
                match answer {
                    Ok(_) | Err(AttemptError::Fatal(ClusterError::Invalid(_))) => {}
                    Err(AttemptError::Retry(other)) => retry = Some(other.max_delay(retry)),
                    Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                    Err(AttemptError::Fatal(error)) => return Err(error),
                }
            }
            let Some(retry) = retry else { return Ok(()) };
            self.prepare_retry(retry, &mut backoff).await?;
        }
    }

    /// Releases the lease `id` on `spans` in the background. If that fails, the lease expires by itself.
    pub fn release_ranges(&self, spans: &[Span], id: u64) {
        let cluster = self.detached();
        let spans = spans.to_vec();
        let _ = self.try_spawn(async move {
            let _ = cluster.lease_ranges(&spans, id, 0).await;
        });
    }

    async fn ranges_by_region(
        &self,
        spans: &[Span],
        backoff: &mut Backoff,
    ) -> Result<BTreeMap<u64, (Route, Vec<KeyRange>)>> {
        let mut regions = BTreeMap::new();
        for span in spans {
            let mut rest = span.clone();
            while !rest.is_empty() {
                check_key(&rest.start)?;
                let route = self.locate(&rest.start, backoff).await?;
                let Span { start, end, .. } = rest.within(&route);
                rest.start = route.region.end.clone();
                let (_, ranges) = regions.entry(route.region.id).or_insert((route, Vec::new()));
                ranges.push(KeyRange { start, end });
                if rest.start.is_empty() {
                    break;
                }
            }
        }
        Ok(regions)
    }

    /// Makes readers wait instead of pushing the transaction, for long enough to repeat a validation that
    /// took `took_ms`. Otherwise frequent reads of its keys would invalidate every commit timestamp.
    pub(super) async fn defer_pushes(
        &self,
        pending: &PendingWrite,
        took_ms: u64,
        backoff: &mut Backoff,
    ) -> Result<()> {
        let primary = pending.primary().clone();
        let ms = DEFERRAL_MS + 2 * took_ms;
        let command = Command::DeferPushes(DeferPushes { primary, start: pending.start, ms });
        match self.send(pending.primary(), &command, backoff).await {
            Ok(Ok(_)) | Err(ClusterError::Invalid(_)) => Ok(()),
            Ok(Err(refused)) => Err(refused.into_error()),
            Err(error) => Err(error),
        }
    }
}
