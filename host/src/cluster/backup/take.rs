//! Takes a backup with one scan of the cluster at a pinned snapshot.
//!
//! An incremental backup reads the previous backup alongside the scan and stores the difference. It therefore needs no
//! old MVCC versions in the cluster, and it verifies the files that it depends on.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. write the tables; sync them and their directory | unreferenced files, which the next backup removes |
//! | b. rename the manifest into place | the backup is complete |

use nokv_client::{BlockingNet, Client, Pair, Span};
use nokv_core::vfs::{Vfs, join};

use super::manifest::{FORMAT_COLOCATED, file_name};
use super::restore::check_not_restoring;
use super::separate::has_fence;
use super::tables::{Content, Writer};
use super::{Backup, BackupError, Backups, Progress, Result, create_dir, lock, scan, sync_dir};
use crate::Error;

/// The maximum length of a chain of backups, all of which a restore reads at once. The next backup is then a full one.
const CHAIN_MAX: usize = 64;

impl<V: Vfs> Backups<V> {
    /// Backs up the current state of the cluster. The backup is incremental, unless it is the first or the last 63 were
    /// incremental.
    ///
    /// # Errors
    /// Returns [`BackupError::OtherCluster`] if the directory belongs to another cluster,
    /// [`BackupError::BeingRestored`] during a restore, and otherwise the cluster's or the file system's error. Earlier
    /// backups are unaffected, and the call can be repeated.
    pub fn take(&self, client: &Client<impl BlockingNet>, progress: Progress<'_>) -> Result<Backup> {
        self.add(client, false, progress)
    }

    /// Takes a full backup, which depends on no earlier one.
    ///
    /// # Errors
    /// The same as for [`Backups::take`].
    pub fn take_full(&self, client: &Client<impl BlockingNet>, progress: Progress<'_>) -> Result<Backup> {
        self.add(client, true, progress)
    }

    fn add(
        &self,
        client: &Client<impl BlockingNet>,
        is_full: bool,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        create_dir(&self.fs, &self.dir)?;
        let _lock = lock(&self.fs, &self.dir)?;
        let at = client.wait(client.cluster().timestamps(1))?;
        let _hold = client.cluster().pin_snapshot(at);
        check_not_restoring(client, at)?;
        let cluster = client.cluster().id();
        let base = match self.get(None) {
            Ok(last) if last.cluster != cluster || last.timestamp >= at => {
                return Err(BackupError::OtherCluster);
            }
            // A full backup ignores errors in the previous one, so backups can resume after corruption.
            _ if is_full => None,
            Ok(last) => (self.chain(&last)?.len() < CHAIN_MAX).then_some(last),
            Err(BackupError::NoBackup(_)) => None,
            Err(error) => return Err(error),
        };
        let number = self.numbers()?.last().map_or(1, |last| last + 1);
        for name in self.names()?.iter().filter(|name| name.starts_with(&file_name(number, ""))) {
            let path = join(&self.dir, name);
            self.fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
        }
        let backup = Backup::empty(number, cluster, at, base.as_ref().map(|base| base.timestamp));
        let backup = Backup { clock_offset_ms: client.cluster().clock_offset().0, ..backup };
        let before = base.map_or(Ok(Content::empty()), |base| self.content(&base))?;
        let backup = self.write_difference(client, backup, before, progress)?;
        // ORDER: the tables' directory entries are durable before the manifest refers to them.
        sync_dir(&self.fs, &self.dir)?;
        self.write_manifest(&backup)?;
        Ok(backup)
    }

    fn write_difference(
        &self,
        client: &Client<impl BlockingNet>,
        backup: Backup,
        mut before: Content<'_, V>,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        let (at, since) = (backup.timestamp, backup.since.unwrap_or_default());
        let (mut tables, mut keys) = (Writer::new(self, backup), 0);
        let mut old = before.next()?;
        scan(client, at, Span { values_above: since, ..Span::default() }, |Pair { key, value }| {
            let value = value.unwrap_or_default();
            let mut old_version = None;
            while let Some((old_key, old_value)) = old.take_if(|(old_key, _)| *old_key <= key) {
                if old_key == key {
                    old_version = Some(old_value.version);
                } else {
                    tables.add(&old_key, None)?;
                }
                old = before.next()?;
            }
            if value.version > since {
                tables.add(&key, Some(&value))?;
            } else if old_version < Some(value.version) {
                // Below cluster version 4, a NoKV 0.7 client can commit below the previous backup's timestamp. The scan
                // omitted that value, so fetch it.
                let stored = client.wait(client.cluster().stored(at, std::slice::from_ref(&key)))?.pop();
                let Some(stored) = stored.filter(|stored| !stored.deleted) else {
                    return tables.add(&key, None);
                };
                tables.add(&key, Some(&stored))?;
            } else if old_version > Some(value.version) {
                // The key is older than in the previous backup, so the cluster's disks were rolled back.
                return Err(BackupError::OtherCluster);
            }
            keys += 1;
            progress(keys);
            Ok(())
        })?;
        while let Some((old_key, _)) = old {
            tables.add(&old_key, None)?;
            old = before.next()?;
        }
        let mut backup = tables.finish()?;
        backup.keys = keys;
        if has_fence(client, at)? {
            backup.format = FORMAT_COLOCATED;
        }
        Ok(backup)
    }
}
