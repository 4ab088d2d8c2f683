//! Whether `SWAPDB` has replaced Redis database 0, whose keys are those of the column family `default`.
//!
//! Plain keys cannot follow a swap, so clients refuse that family until the databases are swapped back. The answer
//! changes only with the shared-state version, which comes with every timestamp, so it is cached by version.

use nokv_formats::CfId;
use nokv_formats::redis::decode_spaces;
use nokv_proto::Bytes;
use nokv_proto::spaces::NUMBERING_KEY;

use super::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::Net;

pub(super) const SWAPPED: &str =
    "SWAPDB has replaced Redis database 0, which holds the keys of the family default: swap it back";

/// A get of a quiet region needs no timestamp, and so would never learn of a swap. It takes one at this interval.
#[cfg(feature = "wire")]
const RECHECK_MS: u64 = 1000;

/// The numbering of the Redis databases at one shared-state version. Under version 0, none has been swapped yet.
#[derive(Clone, Copy, Default)]
pub(super) struct Numbering {
    pub(super) version: u64,
    is_swapped: bool,
}

impl Numbering {
    /// Whether the keys of `cf` are now those of another Redis database than 0.
    pub(super) fn hides(self, cf: CfId) -> bool {
        self.is_swapped && cf == CfId::DEFAULT
    }
}

impl<N: Net> Cluster<N> {
    /// Returns the numbering for the highest shared-state version that this client has seen.
    pub(super) async fn numbering(&self) -> Result<Numbering> {
        let version = self.shared_version();
        let cached = *self.inner.numbering.lock();
        if cached.version >= version {
            return Ok(cached);
        }

        let row = Box::pin(self.get(Bytes::from_static(NUMBERING_KEY))).await?;
        let spaces = row.map(|row| decode_spaces(&row.value)).transpose();
        let spaces = spaces
            .map_err(|_| ClusterError::Invalid("the numbering of Redis databases is damaged".to_owned()))?;

        let mut cached = self.inner.numbering.lock();
        if cached.version < version {
            *cached = Numbering { version, is_swapped: spaces.is_some_and(|spaces| spaces[0] != 0) };
        }
        Ok(*cached)
    }

    /// Fails if `SWAPDB` has replaced `cf`. Call it after an operation has got its timestamp.
    pub(crate) async fn check_family(&self, cf: CfId) -> Result<()> {
        if cf != CfId::DEFAULT || !self.numbering().await?.hides(cf) {
            return Ok(());
        }
        // The databases may have been swapped back, which a read without a timestamp would never learn.
        Box::pin(self.timestamps(1)).await?;
        if self.numbering().await?.hides(cf) {
            Err(ClusterError::Invalid(SWAPPED.to_owned()))
        } else {
            Ok(())
        }
    }

    /// Like [`Cluster::get`]. Fails if `SWAPDB` has replaced `cf`, the family of `key`.
    #[cfg(feature = "wire")]
    pub(crate) async fn get_plain(&self, cf: CfId, key: Bytes) -> Result<Option<nokv_proto::v1::Value>> {
        use std::sync::atomic::Ordering::{Acquire, Release};

        // Without this mark of its region, the get asks for a timestamp. While the oracle is silent, it waits a
        // little, and then reads without one.
        let began_ms = self.inner.net.now_ms();
        let rechecks = cf == CfId::DEFAULT && began_ms >= self.inner.recheck_ms.load(Acquire);
        if rechecks {
            let mut regions = self.inner.region_cache.lock();
            if let Some(route) = regions.find(&key) {
                regions.record_untimed_gets(&route, false);
            }
        }

        let found = self.get(key).await?;
        // ORDER: only now, so that a concurrent get does not rely on a recheck that may fail or be cancelled.
        if rechecks {
            self.inner.recheck_ms.fetch_max(began_ms + RECHECK_MS, Release);
        }

        // ORDER: the read may have brought a newer shared-state version.
        self.check_family(cf).await?;
        Ok(found)
    }
}
