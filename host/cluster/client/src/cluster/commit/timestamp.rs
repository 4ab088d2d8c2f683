//! Chooses the timestamp of a two-phase commit. Any timestamp that was issued after the last prewrite will do.

use nokv_percolator::{first_timestamp_of, unix_ms};

use super::write::PendingWrite;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::net::Net;

/// Readers of the written keys wait from this long before a commit at a set time. Until then they may push the
/// transaction, which stays below that time.
const DEFERRED_MS: u64 = 50;

impl<N: Net> Cluster<N> {
    /// Returns the commit timestamp of a transaction that has locked all its keys.
    pub(in crate::cluster) async fn commit_timestamp(
        &self,
        pending: &PendingWrite,
        backoff: &mut Backoff,
    ) -> Result<u64> {
        let locked_at = self.checked_timestamps(1, backoff).await?;
        let wait_ms = pending.conditions.earliest_ms.saturating_sub(unix_ms(locked_at));
        if wait_ms == 0 {
            return Ok(locked_at);
        }

        // A later timestamp may be beyond the deadline, so no reader must push the transaction past this one.
        let net = &self.inner.net;
        net.sleep(wait_ms.saturating_sub(DEFERRED_MS)).await;
        self.defer_pushes(pending, DEFERRED_MS + net.now_ms().saturating_sub(pending.begun_ms), backoff)
            .await?;

        let commit = first_timestamp_of(pending.conditions.earliest_ms);
        self.advance_tso(commit, backoff).await?;
        self.check_shared_version()?;
        Ok(commit)
    }
}
