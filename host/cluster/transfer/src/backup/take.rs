//! Takes a backup with one scan of the cluster at a pinned snapshot.
//!
//! An incremental backup reads the previous backup alongside the scan and stores the difference. It therefore
//! needs no old MVCC versions in the cluster, and it verifies the files that it depends on.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. write a table; sync it and its directory | an unreferenced file, which the next run removes |
//! | b. if the table is full, list it in the `partial` file, and continue at a | the next run keeps the table |
//! | c. rename the manifest into place | the backup is complete |
//! | d. remove the `partial` file | as after c |
//!
//! A run that finds such tables takes a new snapshot too. It treats them like a previous backup, and stores
//! the difference as a further layer. So an interrupted backup can be resumed after any time.

use nokv_client::{BlockingNet, Client, Pair, SnapshotPin, Span};
use nokv_core::vfs::Vfs;

use crate::backup::manifest::LAYERS_MAX;
use crate::backup::restore::check_not_restoring;
use crate::backup::tables::{Content, Writer};
use crate::role::check_not_syncing;
use crate::{Backup, BackupError, Backups, Progress, Result, create_dir, lock, pin, scan, sync_dir};

/// The maximum number of layers in a chain of backups, all of which a restore reads at once. The next backup
/// is then a full one.
const CHAIN_MAX: usize = 64;

/// Returns whether a file is corrupt or missing.
pub fn is_damage(error: &BackupError) -> bool {
    matches!(error, BackupError::Files(error) if nokv_backup_embedded::files::is_damage(error))
}

impl<V: Vfs> Backups<V> {
    /// Backs up the current state of the cluster. The backup is incremental, unless it is the first or the
    /// last 63 were incremental.
    ///
    /// # Errors
    /// Returns [`BackupError::OtherCluster`] if the directory belongs to another cluster,
    /// [`BackupError::BeingRestored`] during a restore, [`BackupError::Syncing`] during a full sync, and otherwise the cluster's or the file system's
    /// error. Earlier backups are unaffected, and the call can be repeated.
    pub fn take(&self, client: &Client<impl BlockingNet>, progress: Progress<'_>) -> Result<Backup> {
        self.add(client, None, false, progress)
    }

    /// Takes a full backup, which depends on no earlier one.
    ///
    /// # Errors
    /// The same as for [`Backups::take`].
    pub fn take_full(&self, client: &Client<impl BlockingNet>, progress: Progress<'_>) -> Result<Backup> {
        self.add(client, None, true, progress)
    }

    /// Backs up the state at timestamp `at`: as [`Backups::take_full`] does if `is_full` is set, and
    /// otherwise as [`Backups::take`].
    ///
    /// # Errors
    /// The same as for [`Backups::take`]. Returns [`BackupError::Superseded`] unless all backups in the
    /// directory are older, and [`BackupError::Cluster`] if `at` is below the GC safe point.
    pub fn take_at(
        &self,
        client: &Client<impl BlockingNet>,
        at: u64,
        is_full: bool,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        self.add(client, Some(at), is_full, progress)
    }

    /// Pins the snapshot to back up, and checks that it can follow the newest backup. Returns its timestamp,
    /// its pin and, unless `is_full` is set, that backup.
    pub(crate) fn admit<N: BlockingNet>(
        &self,
        client: &Client<N>,
        given: Option<u64>,
        is_full: bool,
    ) -> Result<(u64, SnapshotPin<N>, Option<Backup>)> {
        // ORDER: read the newest backup before taking the timestamp, so that a backup which finishes
        // meanwhile does not seem to be from the future.
        let last = self.get(None);

        let (at, pin) = pin(client, given)?;
        check_not_restoring(client, at)?;
        let cluster = client.cluster().id();
        if last.is_err() {
            // Even a full backup must not add unencrypted files to encrypted ones.
            self.check_not_encrypted()?;
        }

        match last {
            Ok(last) if last.cluster == cluster && last.timestamp >= at && given.is_some() => {
                Err(BackupError::Superseded(last.number))
            }
            Ok(last) if last.cluster != cluster || last.timestamp >= at => Err(BackupError::OtherCluster),
            // A full backup ignores errors in the previous one, so backups can resume after corruption.
            _ if is_full => Ok((at, pin, None)),
            Err(BackupError::NoBackup(_)) => Ok((at, pin, None)),
            last => Ok((at, pin, Some(last?))),
        }
    }

    fn add(
        &self,
        client: &Client<impl BlockingNet>,
        given: Option<u64>,
        is_full: bool,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        create_dir(&self.fs, &self.dir)?;
        // On an object store, taking the lock stops a running backup. A mistaken command must not get that
        // far.
        let (at, _admitted, _) = self.admit(client, given, is_full)?;
        check_not_syncing(client, at)?;

        let (this, _anchor) = &self.anchored()?;
        let _lock = lock(&this.fs, &this.dir)?;
        // Check again, because another backup may have finished before the lock was taken.
        let (at, _pin, last) = this.admit(client, given, is_full)?;
        check_not_syncing(client, at)?;

        let chain = last.as_ref().map_or(Ok(Vec::new()), |last| this.chain(last))?;
        let layers: usize = chain.iter().map(|backup| backup.layers.len() + 1).sum();
        let cluster = client.cluster().id();
        let base = if layers < CHAIN_MAX { last } else { None };
        let number = this.numbers()?.last().map_or(1, |last| last + 1);
        let backup = Backup::empty(number, cluster, at, base.as_ref().map(|base| base.timestamp));
        let backup = Backup { clock_offset_ms: client.cluster().clock_offset().0, ..backup };

        let backup = match this.resume(client, &backup, progress) {
            Ok(Some(resumed)) => resumed,
            Err(error) if !is_damage(&error) => return Err(error),
            // Damage in the files of an interrupted run must not block backups. If it lies in an earlier
            // backup instead, this attempt reports it.
            _ => {
                this.remove_unfinished(number, 0)?;
                let before = base.map_or(Ok(Content::empty()), |base| this.content(&base))?;
                this.write_difference(client, backup, before, progress)?
            }
        };

        debug_assert!(
            backup.number == number && backup.timestamp == at,
            "a resumed backup must describe the new snapshot"
        );

        // ORDER: the tables' directory entries are durable before the manifest refers to them.
        sync_dir(&this.fs, &this.dir)?;
        this.write_manifest(&backup)?;
        this.remove_partial(number)?;
        Ok(backup)
    }

    /// Writes `backup` as a layer on the tables of an interrupted run. Returns `None` if there are none that
    /// fit.
    fn resume(
        &self,
        client: &Client<impl BlockingNet>,
        backup: &Backup,
        progress: Progress<'_>,
    ) -> Result<Option<Backup>> {
        debug_assert!(backup.tables.is_empty(), "the tables of the interrupted run would replace these");
        let fits = |partial: &Backup| {
            (partial.cluster, partial.since) == (backup.cluster, backup.since)
                && partial.timestamp <= backup.timestamp
                && partial.layers.len() + 1 < LAYERS_MAX
        };
        let Some(partial) = self.partial(backup.number)?.filter(fits) else { return Ok(None) };
        self.remove_unfinished(backup.number, partial.tables.len())?;
        let before = self.partial_content(&partial)?;
        let Backup { format, changes, bytes, tables, mut layers, .. } = partial;
        layers.push(tables.len());
        let backup = Backup { format, changes, bytes, tables, layers, ..backup.clone() };
        self.write_difference(client, backup, before, progress).map(Some)
    }

    /// Scans the snapshot of `backup`, and writes its differences from `before` to tables. Does not write the
    /// manifest.
    fn write_difference(
        &self,
        client: &Client<impl BlockingNet>,
        backup: Backup,
        mut before: Content<'_, V>,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        debug_assert!(
            backup.since.is_none_or(|since| since < backup.timestamp),
            "a backup must be newer than its base"
        );
        let at = backup.timestamp;
        let since = backup.since.unwrap_or_default();
        let mut tables = Writer::new(self, backup).resumable();
        let mut keys = 0;
        let mut old = before.next()?;

        scan(client, at, Span { values_above: since, ..Span::default() }, |Pair { key, value }| {
            let value = value.unwrap_or_default();
            let mut old_version = None;
            // The scan has passed the smaller keys of the previous backup, so those have been deleted.
            while let Some((old_key, old_value)) = old.take_if(|(old_key, _)| *old_key <= key) {
                if old_key == key {
                    old_version = Some(old_value.version);
                } else {
                    tables.add(&old_key, None)?;
                }
                old = before.next()?;
            }

            if value.version > since {
                // An interrupted run may have stored this version.
                if old_version != Some(value.version) {
                    tables.add(&key, Some(&value))?;
                }
            } else if old_version < Some(value.version) {
                // Below cluster version 4, a client of the Go original could commit below the previous backup's
                // timestamp. The scan omitted that value, so fetch it.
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

        // The remaining keys of the previous backup have been deleted since.
        while let Some((old_key, _)) = old {
            tables.add(&old_key, None)?;
            old = before.next()?;
        }

        let mut backup = tables.finish()?;
        backup.keys = keys;
        Ok(backup)
    }
}
