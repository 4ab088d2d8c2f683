//! The client's side of the fence, with which regions refuse clients during a restore and under a Redis master.
//!
//! A restore and a replica's role each have a row. Their writer [announces](Cluster::announce) the change
//! before it touches any data, and the announcement tells the control region what the rows say.

use std::sync::atomic::Ordering;

use nokv_proto::v1::{FenceMode, FenceReading, Request};
use nokv_proto::{Bytes, ROLE_KEY};

use super::Cluster;
use super::commit::lock_resolver::Reader;
use super::reads::point::is_visible;
use crate::backoff::Backoff;
use crate::error::Result;
use crate::net::Net;
use crate::space::RESTORE_MARK;

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns a clone that also works during a restore, and while the cluster follows a master. Its writes do
    /// so only if its token may write all keys.
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { is_fenced: false, ..self.clone() }
    }
}

impl<N: Net> Cluster<N> {
    /// Adds what the client has learned from its timestamps, and whether it passes the fence.
    pub(super) fn with_versions(&self, request: Request) -> Request {
        Request {
            shared_version: Some(self.shared_version()),
            fence_version: Some(self.inner.fence_version.load(Ordering::Acquire)),
            unfenced: !self.is_fenced,
            ..request
        }
    }

    /// Reads the rows of the role and of a restore at the timestamp `read_at`.
    pub(super) async fn read_fence(&self, read_at: u64, backoff: &mut Backoff) -> Result<FenceReading> {
        let keys = [Bytes::from_static(ROLE_KEY), RESTORE_MARK];
        let rows = self.detached().find(&keys, &mut Reader::at(read_at), backoff).await?;
        let row = |index: usize| rows.get(index).filter(|row| is_visible(row, read_at));
        let mode = match (row(0), row(1)) {
            (_, Some(_)) => FenceMode::Restoring,
            (Some(role), None) if role.value.first() == Some(&0) => FenceMode::Following,
            (Some(_), None) => FenceMode::Syncing,
            (None, None) => FenceMode::Open,
        };
        let changed_at = rows.iter().map(|row| row.version).max().unwrap_or_default();
        Ok(FenceReading { mode: mode.into(), changed_at, read_at })
    }
}
