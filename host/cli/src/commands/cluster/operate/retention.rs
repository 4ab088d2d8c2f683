//! The backups that `backup --follow` takes at an interval, and the prune after a backup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_archive::Policy;
use nokv_archive::plan::{Pruned, trusted_now_ms};
use nokv_backup::{Backup, Result};
use nokv_client::Client;

use super::backups::{BackupTarget, pause, text_of};
use super::data::counted;
use crate::args::moment::{millis_of, now_unix_ms};
use crate::commands::cluster::subcommands::data::BackupArgs;
use crate::commands::maintain::backup::add_pruned;
use crate::output::meter::note;

const DAY: Duration = Duration::from_secs(86_400);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl BackupArgs {
    pub(super) fn policy(&self) -> Policy {
        Policy {
            base_interval_ms: millis_of(self.base_interval.unwrap_or(DAY)),
            retention_ms: self.retention.map(millis_of),
        }
    }
}

/// Uses the earlier of the cluster's clock and this machine's, so that one wrong clock removes nothing.
fn cutoff_ms(client: &Client, policy: Policy) -> Result<Option<u64>> {
    let Some(retention_ms) = policy.retention_ms else { return Ok(None) };
    let now = nokv_client::unix_ms(client.wait(client.cluster().timestamps(1))?);
    Ok(Some(client.cluster().clock_offset().to_wall(now).min(now_unix_ms()).saturating_sub(retention_ms)))
}

/// Its clock was ahead, and it must not hold back the next backups.
fn is_misdated(backup: &Backup) -> bool {
    backup.unix_ms() > now_unix_ms() + millis_of(DAY)
}

impl BackupTarget {
    /// A prune can only cut before a full backup, so each retention period has one.
    pub(super) fn needs_full(&self, client: &Client, policy: Policy) -> Result<bool> {
        Ok(cutoff_ms(client, policy)?.is_some_and(|cutoff| {
            let is_recent =
                |backup: &Backup| backup.since.is_none() && backup.unix_ms() > cutoff && !is_misdated(backup);
            !self.backups.catalog().is_ok_and(|catalog| catalog.backups.iter().flatten().any(is_recent))
        }))
    }

    pub(super) fn prune(&self, client: &Client, policy: Policy) -> Result<Option<Pruned>> {
        let (Some(cutoff), Some(retention_ms)) = (cutoff_ms(client, policy)?, policy.retention_ms) else {
            return Ok(None);
        };
        let cutoff = self.trusted_cutoff_ms(cutoff.saturating_add(retention_ms), retention_ms)?;
        counted("pruning", |progress| self.backups.prune(cutoff, false, progress)).map(Some)
    }

    /// All machines may share one wrong clock.
    pub(super) fn trusted_cutoff_ms(&self, now_ms: u64, retention_ms: u64) -> Result<u64> {
        let catalog = self.backups.catalog()?;
        Ok(trusted_now_ms(
            catalog.backups.iter().flatten().map(Backup::unix_ms).map(|ms| ms.min(now_ms)),
            now_ms,
        )
        .saturating_sub(retention_ms))
    }

    /// Takes each backup that is due, until `stop` is set.
    pub(super) fn keep_taking(
        &self,
        client: &Client,
        policy: Policy,
        turn: &parking_lot::Mutex<()>,
        stop: &AtomicBool,
    ) {
        while !stop.load(Ordering::Relaxed) {
            let turn = turn.lock();
            // A full destination needs the prune most.
            let taken = self.take_if_due(client, policy);
            let pruned = self.prune(client, policy);
            if let Ok(Some(pruned @ Pruned { files: 1.., .. })) = pruned {
                let mut text = String::new();
                add_pruned(&mut text, &mut serde_json::Value::Null, pruned, false);
                note(text.trim());
            }

            let wait = taken.and_then(|wait| pruned.map(|_| wait)).unwrap_or_else(|error| {
                note(&format!("the periodic backup or its prune has failed: {}", self.fail(&error).what));
                RETRY_INTERVAL
            });

            drop(turn);
            pause(wait.min(DAY), stop);
        }
    }

    /// Returns the time until the next one is due.
    fn take_if_due(&self, client: &Client, policy: Policy) -> Result<Duration> {
        // The backup below reports an error that lasts.
        let due_ms = self
            .backups
            .get(None)
            .ok()
            .filter(|newest| !is_misdated(newest))
            .map_or(0, |newest| policy.base_due_ms(newest.unix_ms()));
        let is_full = self.needs_full(client, policy)?;
        if let Some(ms) = due_ms.checked_sub(now_unix_ms())
            && !is_full
        {
            return Ok(Duration::from_millis(ms + 1));
        }
        let backup =
            counted("rows", |progress| match (!is_full).then(|| self.backups.take(client, progress)) {
                Some(taken) if !taken.as_ref().is_err_and(nokv_backup::internal::is_damage) => taken,
                _ => self.backups.take_full(client, progress),
            })?;
        note(&text_of(&backup));
        Ok(Duration::from_millis(policy.base_due_ms(0)))
    }
}
