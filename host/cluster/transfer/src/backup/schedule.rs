//! When a policy asks for the next backup, and up to which time it allows a prune.
//!
//! `now_ms` is this machine's clock, in Unix milliseconds. No single clock is trusted.

use nokv_backup_embedded::Policy;
use nokv_backup_embedded::plan::trusted_now_ms;
use nokv_client::Client;
use nokv_core::vfs::Vfs;

use crate::{Backup, Backups, Progress, Result, is_damage};

const DAY_MS: u64 = 86_400_000;

/// The earlier of the cluster's clock and this machine's, so that one wrong clock removes nothing.
fn earlier_clock_ms(client: &Client, now_ms: u64) -> Result<u64> {
    let cluster_ms = nokv_client::unix_ms(client.wait(client.cluster().timestamps(1))?);
    Ok(client.cluster().clock_offset().to_wall(cluster_ms).min(now_ms))
}

/// Its clock was ahead, and it must not hold back the next backups.
fn is_misdated(backup: &Backup, now_ms: u64) -> bool {
    backup.unix_ms() > now_ms + DAY_MS
}

/// For the other packages of NoKV. Not part of the API.
#[doc(hidden)]
impl<V: Vfs> Backups<V> {
    /// Whether the next backup must be a full one. A prune can only cut before a full backup, so each
    /// retention period has one.
    pub fn needs_full(&self, client: &Client, policy: Policy, now_ms: u64) -> Result<bool> {
        let Some(retention_ms) = policy.retention_ms else { return Ok(false) };
        let cutoff_ms = earlier_clock_ms(client, now_ms)?.saturating_sub(retention_ms);
        let is_recent_full = |backup: &Backup| {
            backup.since.is_none() && backup.unix_ms() > cutoff_ms && !is_misdated(backup, now_ms)
        };
        Ok(!self.catalog().is_ok_and(|catalog| catalog.backups.iter().flatten().any(is_recent_full)))
    }

    /// The time at which the next backup is due. It is 0 if the newest one cannot be read: taking a backup
    /// reports an error that lasts.
    pub fn due_ms(&self, policy: Policy, now_ms: u64) -> u64 {
        let newest = self.get(None).ok().filter(|newest| !is_misdated(newest, now_ms));
        newest.map_or(0, |newest| policy.base_due_ms(newest.unix_ms()))
    }

    /// Takes an incremental backup, or a full one if the earlier backups are damaged.
    pub fn take_despite_damage(&self, client: &Client, progress: Progress<'_>) -> Result<Backup> {
        match self.take(client, progress) {
            Err(error) if is_damage(&error) => self.take_full(client, progress),
            taken => taken,
        }
    }

    /// The time before which a prune may remove backups of a running cluster.
    pub fn cutoff_ms(&self, client: &Client, retention_ms: u64, now_ms: u64) -> Result<u64> {
        self.trusted_cutoff_ms(earlier_clock_ms(client, now_ms)?, retention_ms)
    }

    /// The same without a cluster. All machines may share one wrong clock, so the backups' dates limit it.
    pub fn trusted_cutoff_ms(&self, now_ms: u64, retention_ms: u64) -> Result<u64> {
        let catalog = self.catalog()?;
        let dates = catalog.backups.iter().flatten().map(|backup| backup.unix_ms().min(now_ms));
        Ok(trusted_now_ms(dates, now_ms).saturating_sub(retention_ms))
    }
}
