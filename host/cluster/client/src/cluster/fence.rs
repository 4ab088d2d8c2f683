//! Keeps a program away from data that a restore or a Redis master is replacing.
//!
//! A restore and a replica's role each have a row. Their writer announces a new shared-state version before it
//! changes any data, and that version comes with every later timestamp.
//!
//! 1. An operation is judged by the rows in its own snapshot, so an older snapshot stays readable.
//! 2. A state that allowed an operation is cached until the version changes. Version 0 needs no read.
//! 3. Only the keys of column families are fenced. The Redis server's own tables are not.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_proto::v1::Value;
use nokv_proto::{Bytes, ROLE_KEY};
use parking_lot::Mutex;

use super::Cluster;
use super::commit::lock_resolver::Reader;
use super::reads::point::is_visible;
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{FAMILIES, RESTORE_MARK};

/// A transaction that is older than this asks for the current version before it commits.
const COMMIT_AGE_MS_MAX: u64 = 1000;

/// What an operation does with the data.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Read,
    Write,
}

/// The last findings that the data is whole.
#[derive(Default)]
pub(super) struct Fence {
    current: Mutex<Option<Finding>>,
    /// A snapshot that was found whole, for a long reader that is older than the version.
    whole_at: AtomicU64,
}

#[derive(Clone, Copy)]
struct Finding {
    version: u64,
    /// The timestamp at which the rows were read.
    at: u64,
    allows: Access,
}

/// Returns the most that the rows of the role and of a restore allow.
fn allowed(role: Option<&Value>, restore: Option<&Value>) -> Result<Access> {
    match (role, restore) {
        (_, Some(_)) => Err(ClusterError::Restoring),
        (Some(role), None) if role.value.first() == Some(&0) => Ok(Access::Read),
        (Some(_), None) => Err(ClusterError::Syncing),
        (None, None) => Ok(Access::Write),
    }
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Returns a clone that also works during a restore, and while the cluster follows a master.
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { is_fenced: false, ..self.clone() }
    }

    /// Fails as an operation with `access` would now, because of a restore or a master.
    ///
    /// # Errors
    /// [`ClusterError::Restoring`], [`ClusterError::Syncing`] or [`ClusterError::Following`]; otherwise as
    /// [`Cluster::get`].
    pub async fn check_access(&self, access: Access) -> Result<()> {
        let backoff = self.backoff();
        let at = self.get_timestamps(1, 0, &backoff).await?;
        self.read_fence(access, at, &backoff).await
    }
}

impl<N: Net> Cluster<N> {
    /// Fails if the state at timestamp `at` forbids `access` to `keys`.
    pub(super) async fn check_fence<'k>(
        &self,
        access: Access,
        at: u64,
        keys: impl IntoIterator<Item = &'k Bytes>,
        backoff: &Backoff,
    ) -> Result<()> {
        if self.is_known_to_allow(access, at, keys) {
            return Ok(());
        }
        Box::pin(self.read_fence(access, at, backoff)).await
    }

    /// Whether [`Cluster::check_fence`] would succeed without a read.
    pub(super) fn is_known_to_allow<'k>(
        &self,
        access: Access,
        at: u64,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> bool {
        let version = self.shared_version();
        let is_of_family = |key: &Bytes| key.first().is_none_or(|space| u32::from(*space) <= FAMILIES);
        if !self.is_fenced || version == 0 || !keys.into_iter().any(is_of_family) {
            return true;
        }

        let current = *self.inner.fence.current.lock();
        current.is_some_and(|found| found.version == version && found.at <= at && access <= found.allows)
            || access == Access::Read && at == self.inner.fence.whole_at.load(Ordering::Relaxed)
    }

    /// As [`Cluster::check_fence`], for a write that took its start timestamp at `begun_ms`.
    pub(super) async fn check_write_fence<'k>(
        &self,
        begun_ms: u64,
        keys: impl IntoIterator<Item = &'k Bytes>,
        backoff: &Backoff,
    ) -> Result<()> {
        if !self.is_fenced {
            return Ok(());
        }
        if self.inner.net.now_ms() > begun_ms + COMMIT_AGE_MS_MAX {
            self.get_timestamps(1, 0, backoff).await?;
        }
        self.check_fence(Access::Write, self.last_timestamp(), keys, backoff).await
    }

    async fn read_fence(&self, access: Access, at: u64, backoff: &Backoff) -> Result<()> {
        let version = self.shared_version();
        let keys = [Bytes::from_static(ROLE_KEY), RESTORE_MARK];
        let rows = self.find(&keys, &mut Reader::at(at), &mut backoff.clone()).await?;
        let row = |index: usize| rows.get(index).filter(|row| is_visible(row, at));
        let allows = allowed(row(0), row(1))?;

        // A version is the timestamp of its change or a later one, so an earlier snapshot says nothing about it.
        if at >= version {
            *self.inner.fence.current.lock() = Some(Finding { version, at, allows });
        }
        self.inner.fence.whole_at.store(at, Ordering::Relaxed);
        if access <= allows { Ok(()) } else { Err(ClusterError::Following) }
    }
}
