//! The backups that `backup --follow` takes at an interval, and the prune after a backup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_backup_embedded::Policy;
use nokv_backup_embedded::plan::Pruned;
use nokv_client::Client;
use nokv_transfer::Result;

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

impl BackupTarget {
    pub(super) fn prune(&self, client: &Client, policy: Policy) -> Result<Option<Pruned>> {
        let Some(retention_ms) = policy.retention_ms else { return Ok(None) };
        let cutoff = self.backups.cutoff_ms(client, retention_ms, now_unix_ms())?;
        counted("pruning", |progress| self.backups.prune(cutoff, false, progress)).map(Some)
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
        let due_ms = self.backups.due_ms(policy, now_unix_ms());
        let is_full = self.backups.needs_full(client, policy, now_unix_ms())?;
        if let Some(ms) = due_ms.checked_sub(now_unix_ms())
            && !is_full
        {
            return Ok(Duration::from_millis(ms + 1));
        }

        let backup = counted("rows", |progress| {
            if is_full {
                self.backups.take_full(client, progress)
            } else {
                self.backups.take_despite_damage(client, progress)
            }
        })?;
        note(&text_of(&backup));
        Ok(Duration::from_millis(policy.base_due_ms(0)))
    }
}
