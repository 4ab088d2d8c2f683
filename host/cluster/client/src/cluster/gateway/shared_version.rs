//! The shared-state version: one number that tells a gateway whether the state that it caches is current.
//!
//! The control region stores the version and returns it with every timestamp. Every request reports the
//! highest version that the client has received, so a timestamp never reaches a region ahead of its version.
//!
//! 1. The client itself fails a write as stale only while no attempt of it can have committed. Otherwise the
//!    leader decides, because it has the stored outcome.

use std::sync::atomic::Ordering;

use nokv_proto::v1::Announce;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::locate::CONTROL;
use crate::cluster::routing::send::{TxnRefusal, protocol};
use crate::error::{ClusterError, Result};
use crate::net::Net;

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns the highest shared-state version that this client has seen. After it has obtained a timestamp,
    /// this is at least the version at the time of issue.
    pub fn shared_version(&self) -> u64 {
        self.inner.shared_version.load(Ordering::Acquire)
    }

    /// Raises the shared-state version to at least `version`, and makes the fence agree with the rows of a
    /// restore and of a replica's role. Afterwards, a region that serves this client also obeys that fence.
    ///
    /// # Errors
    /// Fails if the token may not write all keys, or the control region or the region of those rows is
    /// unavailable until the deadline. In the second case the version may have been raised.
    pub async fn announce(&self, version: u64) -> Result<()> {
        let mut backoff = self.backoff();
        let now = self.get_timestamps(1, 0, &backoff).await?;
        // The reading also stands for every version that was announced before `now`.
        let version = version.max(self.shared_version());
        let fence = Some(self.read_fence(now, &mut backoff).await?);

        let answer = self.send(&CONTROL, &Command::Announce(Announce { version, fence }), &mut backoff).await;
        if !matches!(answer?.map_err(TxnRefusal::into_error)?, Answer::Done(_)) {
            return Err(protocol("the control region", "expected a confirmation"));
        }

        // Both versions come with a timestamp.
        self.get_timestamps(1, 0, &backoff).await.map(drop)
    }

    /// Returns a clone whose reads, coprocessor requests and writes depend on the shared state at `version`.
    /// They fail with [`ClusterError::StaleState`], and have no effect, once this client or a region's leader
    /// has seen a higher version.
    ///
    /// Once a read under an [announced](Cluster::announce) version has seen a region, no write under a lower
    /// version commits there. For a version that is not announced, this holds only until the region's leader
    /// changes. It requires that the tokens of both clients may write all keys: other tokens cannot raise a
    /// region's version.
    #[must_use]
    pub fn under(&self, version: u64) -> Self {
        Self { under: Some(version), ..self.clone() }
    }

    /// Fails if this client has seen a higher version than the one that its operations depend on.
    pub(in crate::cluster) fn check_shared_version(&self) -> Result<()> {
        match (self.under, self.shared_version()) {
            (Some(under), highest) if under < highest => Err(ClusterError::StaleState(highest)),
            _ => Ok(()),
        }
    }

    /// Allocates `count` timestamps to read or commit at, and checks the version that comes with them.
    pub(in crate::cluster) async fn checked_timestamps(&self, count: u32, backoff: &Backoff) -> Result<u64> {
        let first = self.get_timestamps(count, 0, backoff).await?;
        self.check_shared_version()?;
        Ok(first)
    }
}
