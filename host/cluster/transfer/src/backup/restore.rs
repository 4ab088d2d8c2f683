//! Restores a backup with ordinary writes into an empty cluster, which splits and balances the regions as
//! usual.
//!
//! | step | state after an interruption following this step |
//! |---|---|
//! | a. verify all files of the backup, that its state is whole, and that the cluster version allows its data | the cluster is unchanged |
//! | b. if the cluster is empty, write a marker that names the backup | the cluster refuses backups and any other restore |
//! | c. announce the marker | regions refuse other clients too, and gateways answer `LOADING` |
//! | d. if the cluster is still empty, write and announce the [users](crate::users); otherwise delete the marker | as after c; the next run skips this step |
//! | e. write the keys in batches | as after d; the next run writes all keys again |
//! | f. for a point in time, write the stored changes in commit order | as after d; the next run repeats e and f |
//! | g. delete the marker, and announce that | the restore is complete |
//!
//! The marker fences earlier runs. Each run rewrites it, and its version is the id of the run. Each write of
//! steps d to g is a transaction that checks this version. A write that arrives after a later run has
//! finished conflicts with that run's writes to the same keys.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use nokv_client::space::front::SYSTEM;
use nokv_client::space::{RESTORE_MARK, describe};
use nokv_client::{
    BlockingNet, Bytes, Change, Client, ClockOffset, ClusterError, Mutation, NextStep, Span, Txn, Value,
    delete, put,
};
use nokv_core::vfs::Vfs;
use nokv_redis_cluster::internal::SharedRow;

use crate::backup::archive::Point;
use crate::backup::catalog::is_missing;
use crate::backup::tables::Content;
use crate::backup::users::{Users, guard, is_restored_first};
use crate::families::is_server_metadata;
use crate::role::{is_role, is_syncing};
use crate::shift_expiry::shift_expiry;
use crate::{BATCH_BYTES, Backup, BackupError, Backups, Progress, Result, is_damage, scan};

/// The per-row overhead that is added to key and value when a batch is sized.
const ROW_BYTES: usize = 64;
/// The number of batches that are written concurrently.
const BATCHES: usize = 4;
/// The maximum number of retries of a batch. A batch can conflict with the last writes of an earlier run.
const RETRIES: usize = 16;
/// In the restore marker, separates the name of the backup from the offset that is applied to its expiries.
const SHIFT: &str = ", expiry shift in ms ";
/// The value of the row [`SharedRow::RESTORING`] before step d. Afterwards it is empty.
const UNCHECKED: &[u8] = b"unchecked";

/// Returns whether the cluster holds an unfinished restore.
///
/// # Errors
/// Returns the client's error if the restore marker cannot be read.
pub fn is_being_restored(client: &Client<impl BlockingNet>) -> nokv_client::Result<bool> {
    // Check both markers, because release 0.4.0 writes and deletes only the first.
    let has = |key| client.wait(client.cluster().get(key)).map(|row| row.is_some());
    Ok(has(RESTORE_MARK)? || has(SYSTEM.key(SharedRow::RESTORING)?)?)
}

/// Ends an unfinished restore, and keeps what it has written. Returns whether there was one.
pub fn abandon_restore(client: &Client<impl BlockingNet>) -> Result<bool> {
    let mut txn = client.wait(client.cluster().begin())?;
    let mut was_restoring = false;
    for key in [RESTORE_MARK, SYSTEM.key(SharedRow::RESTORING)?] {
        if client.wait(txn.get(key.clone()))?.is_some() {
            txn.delete(key);
            was_restoring = true;
        }
    }
    if was_restoring {
        txn.write(guard()?);
        announce(client, client.wait(txn.commit())?)?;
    }
    Ok(was_restoring)
}

/// The state to restore.
#[derive(Debug, Clone, Copy)]
pub enum Wanted {
    /// The newest backup, with all changes that were stored after it.
    Latest,
    /// The state of the backup with this number.
    Backup(u64),
    /// The state at this timestamp.
    At(u64),
}

/// What the verification of a restore point has found in its files.
struct Verified {
    users: Users,
    /// The number of stored changes to apply on top of the backup.
    changes: u64,
    /// Why the state is known to lack data.
    loss: Option<&'static str>,
}

fn unfinished(mark: &[u8]) -> BackupError {
    BackupError::BeingRestored(String::from_utf8_lossy(mark).into_owned())
}

/// Fails if the snapshot at `at` contains an unfinished restore.
pub(crate) fn check_not_restoring(client: &Client<impl BlockingNet>, at: u64) -> Result<()> {
    let mark = client.wait(client.cluster().get_many_at(at, &[RESTORE_MARK]))?.pop().flatten();
    mark.map_or(Ok(()), |mark| Err(unfinished(&mark.value)))
}

/// Writes the restore marker (step b) in a transaction, so that only one of two competing restores starts.
/// Returns the run id and the offset to apply to expiries. The marker stores that offset, because a later run
/// must write the same keys even if the cluster's clock offset has changed.
fn claim(client: &Client<impl BlockingNet>, point: &Point, users: &mut Users) -> Result<(u64, ClockOffset)> {
    let name = name_of(&point.backup, point.at);
    let restoring = SYSTEM.key(SharedRow::RESTORING)?;
    let mut txn = client.wait(client.cluster().begin())?;
    let mut shift_ms = point.offset.0.saturating_sub(client.cluster().clock_offset().0);
    let stage = match client.wait(txn.get(RESTORE_MARK))? {
        Some(mark) => {
            shift_ms = shift_in(&mark.value, &name).ok_or_else(|| unfinished(&mark.value))?;
            client.wait(txn.get(restoring.clone()))?.unwrap_or_default().value
        }
        None => {
            // A cluster with data must not be fenced, not even for a moment.
            check_empty(client, &txn, users)?;
            Bytes::from_static(UNCHECKED)
        }
    };

    let mark = if shift_ms == 0 { name } else { format!("{name}{SHIFT}{shift_ms}") };
    txn.put(RESTORE_MARK, Bytes::from(mark));
    txn.put(restoring, stage);
    Ok((client.wait(txn.commit())?, ClockOffset(shift_ms)))
}

/// Fails if the snapshot of `txn` has data. Returns the rows that the restore must delete.
fn check_empty<N: BlockingNet>(client: &Client<N>, txn: &Txn<N>, users: &mut Users) -> Result<Vec<Bytes>> {
    let own_rows = [RESTORE_MARK, SYSTEM.key(SharedRow::RESTORING)?];
    let mut replaced = Vec::new();
    scan(client, txn.start(), Span { keys_only: true, ..Span::default() }, |pair| {
        // The name of a family without keys is no data.
        let is_name = nokv_client::space::FAMILY_NAMES.strip(&pair.key).is_some();
        if is_name || is_server_metadata(&pair.key) || users.replaces(&pair.key) {
            replaced.push(pair.key);
        } else if !own_rows.contains(&pair.key) && !users.keep(&pair.key) {
            return Err(BackupError::HasData(describe(&pair.key)));
        }
        Ok(())
    })?;
    Ok(replaced)
}

/// Runs step d, unless an earlier run has. Other clients could write until the fence closed in step c.
fn prepare(client: &Client<impl BlockingNet>, run: u64, mut users: Users) -> Result<()> {
    let restoring = SYSTEM.key(SharedRow::RESTORING)?;
    let mut txn = client.wait(client.cluster().begin())?;
    if client.wait(txn.get(RESTORE_MARK))?.is_none_or(|mark| mark.version != run) {
        return Err(BackupError::TakenOver);
    }
    if client.wait(txn.get(restoring.clone()))?.is_none_or(|stage| stage.value != UNCHECKED) {
        return Ok(());
    }

    users.forget_target();
    let outcome = match check_empty(client, &txn, &mut users) {
        Ok(replaced) => {
            replaced.into_iter().for_each(|key| txn.delete(key));
            users.write(client, &mut txn)?;
            txn.put(restoring, Bytes::new());
            Ok(())
        }
        Err(error @ BackupError::HasData(_)) => {
            txn.delete(RESTORE_MARK);
            txn.delete(restoring);
            Err(error)
        }
        Err(error) => return Err(error),
    };
    announce(client, client.wait(txn.commit())?)?;
    outcome
}

/// The name of a point in the restore marker.
fn name_of(&Backup { number, timestamp, .. }: &Backup, at: u64) -> String {
    if at == timestamp {
        format!("backup {number} (timestamp {timestamp})")
    } else {
        format!("timestamp {at} (backup {number} and later changes)")
    }
}

/// Parses the expiry offset from a restore marker. Returns `None` if the marker is not that of the backup
/// `name`.
fn shift_in(mark: &[u8], name: &str) -> Option<i64> {
    match std::str::from_utf8(mark).ok()?.strip_prefix(name)? {
        "" => Some(0),
        rest => rest.strip_prefix(SHIFT)?.parse().ok(),
    }
}

/// Writes a batch. Returns false without writing if another run has taken over the restore.
async fn write_batch(
    client: &Client<impl BlockingNet>,
    run: u64,
    batch: Vec<Mutation>,
) -> nokv_client::Result<bool> {
    let is_conflict = |error: &ClusterError| {
        error.next_step() == NextStep::BeginAgain || matches!(error, ClusterError::Locked { .. })
    };
    let mut retries = 0;
    loop {
        let mut txn = client.cluster().begin().await?;
        if txn.get(RESTORE_MARK).await?.is_none_or(|mark| mark.version != run) {
            return Ok(false);
        }
        for mutation in &batch {
            txn.write(mutation.clone());
        }
        match txn.commit().await {
            Err(error) if retries < RETRIES && is_conflict(&error) => retries += 1,
            result => return result.map(|_| true),
        }
    }
}

fn write(client: &Client<impl BlockingNet>, run: u64, batches: Vec<Vec<Mutation>>) -> Result<()> {
    let written =
        client.wait(try_join_all(batches.into_iter().map(|batch| write_batch(client, run, batch))))?;
    if written.contains(&false) { Err(BackupError::TakenOver) } else { Ok(()) }
}

/// Moves the fence, and makes running gateways load the shared state as of `version` before they run another
/// command.
fn announce(client: &Client<impl BlockingNet>, version: u64) -> Result<()> {
    Ok(client.wait(client.cluster().announce(version))?)
}

fn next_batch<V: Vfs>(content: &mut Content<'_, V>, shift: ClockOffset) -> Result<Vec<Mutation>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some((key, value)) = content.next()?
    {
        let mutation = mutation_of(key, value, shift);
        bytes += bytes_of(&mutation);
        batch.push(mutation);
    }
    Ok(batch)
}

fn mutation_of(key: Bytes, value: Value, shift: ClockOffset) -> Mutation {
    match shift_expiry(key, value, shift) {
        (key, Value { deleted: true, .. }) => delete(key),
        (key, Value { value, meta, expires_at, .. }) => Mutation { meta, expires_at, ..put(key, value) },
    }
}

fn bytes_of(mutation: &Mutation) -> usize {
    ROW_BYTES + mutation.key.len() + mutation.value.len()
}

/// Divides mutations of distinct keys into batches.
fn batches_of(mutations: BTreeMap<Bytes, Mutation>) -> Vec<Vec<Mutation>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for mutation in mutations.into_values() {
        bytes += bytes_of(&mutation);
        batch.push(mutation);
        if bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

impl<V: Vfs> Backups<V> {
    /// Restores backup `number` into an empty cluster. With `None`, restores all that is stored: the newest
    /// backup and the later changes. The keys get new commit timestamps, and the cluster follows no master.
    ///
    /// # Errors
    /// Fails as [`Backups::verify`] does, with [`BackupError::HasData`] if the cluster is not empty, with
    /// [`BackupError::Incomplete`] if the state is known to lack data, and with
    /// [`BackupError::BeingRestored`] or [`BackupError::TakenOver`] if another restore interferes. If
    /// [`is_being_restored`] returns true after an error, repeat the call to finish the restore.
    pub fn restore(
        &self,
        client: &Client<impl BlockingNet>,
        number: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        Ok(self
            .restore_wanted(client, number.map_or(Wanted::Latest, Wanted::Backup), &mut |_| {}, progress)?
            .0
            .backup)
    }

    /// Restores the state at timestamp `at` into an empty cluster: the newest undamaged backup at or before
    /// `at`, which is returned, and the stored changes since then. `at` must be the timestamp of a backup, or
    /// lie in one of the [periods](Backups::periods).
    ///
    /// # Errors
    /// Returns [`BackupError::NotCovered`] for any other timestamp. Otherwise the same as for
    /// [`Backups::restore`].
    pub fn restore_at(
        &self,
        client: &Client<impl BlockingNet>,
        at: u64,
        progress: Progress<'_>,
    ) -> Result<Backup> {
        Ok(self.restore_wanted(client, Wanted::At(at), &mut |_| {}, progress)?.0.backup)
    }

    /// Finds and verifies the point to restore (step a). An older backup and the changes since then can stand
    /// in for a damaged one.
    fn find_point(&self, wanted: Wanted, mark: &[u8], progress: Progress<'_>) -> Result<(Point, Verified)> {
        let (at, damage) = match wanted {
            Wanted::At(at) => (at, None),
            Wanted::Latest => {
                // Without the newest manifest, the latest moment is unknown.
                let newest = self.get(None)?;
                let latest = if self.has_changes()? { self.catalog()?.plan.latest() } else { None };
                let later = latest.filter(|at| *at > newest.timestamp);
                return self.find_point(
                    later.map_or(Wanted::Backup(newest.number), Wanted::At),
                    mark,
                    progress,
                );
            }
            Wanted::Backup(number) => {
                let point = Point::of(self.get(Some(number))?);
                match self.verify_point(&point, progress) {
                    Err(error) if is_damage(&error) && self.has_changes()? => (point.at, Some(error)),
                    verified => return Ok((point, verified?)),
                }
            }
        };

        let mut catalog = self.catalog()?;
        // An interrupted run must be continued from its own backup, even if a newer one has appeared.
        let is_begun = |backup: &Option<Backup>| {
            backup.as_ref().is_some_and(|backup| shift_in(mark, &name_of(backup, at)).is_some())
        };
        if let Some(begun) = catalog.backups.iter().position(is_begun) {
            for later in &mut catalog.plan.bases[begun + 1..] {
                later.is_damaged = true;
            }
        }

        // If no point is usable, report the damage instead of a timestamp that is not covered.
        catalog.find(at, |point| self.verify_point(point, progress)).map_err(|error| match error {
            BackupError::NotCovered(_) => {
                damage.or(catalog.damage.into_iter().find(|error| !is_missing(error))).unwrap_or(error)
            }
            error => error,
        })
    }

    fn verify_point(&self, point: &Point, verified: Progress<'_>) -> Result<Verified> {
        let backup = &point.backup;
        let mut changes = 0;
        let mut users = Users::default();
        let mut was_syncing = false;
        let mut was_restoring = false;
        let mut note = |key: &Bytes, value: &Value| {
            users.note(key, value);
            if let Some(is_syncing) = is_syncing(key, &value.value) {
                was_syncing = is_syncing && !value.deleted;
            } else if *key == RESTORE_MARK {
                was_restoring = !value.deleted;
            }
        };

        self.verify_rows(backup, verified, &mut note)?;
        self.replay(point, |change| {
            let Change { value, deleted, .. } = change;
            note(&change.key, &Value { value, deleted, ..Value::default() });
            changes += 1;
            verified(backup.keys + changes);
            Ok(())
        })?;

        let loss = match () {
            () if backup.has_losses => Some("the recovery that wrote this backup has reported lost data"),
            () if was_syncing => Some("at that moment, the cluster held only a part of its master's data"),
            () if was_restoring => Some("at that moment, a restore into the cluster was unfinished"),
            () => None,
        };
        Ok(Verified { loss, users, changes })
    }

    /// Restores the `wanted` state. Reports the rows that were verified to `verified`, and then those that
    /// were written to `written`. Returns the restored point, and the number of changes that were applied to
    /// the backup.
    #[doc(hidden)]
    pub fn restore_wanted(
        &self,
        client: &Client<impl BlockingNet>,
        wanted: Wanted,
        verified: Progress<'_>,
        written: Progress<'_>,
    ) -> Result<(Point, u64)> {
        let client = &client.unfenced();
        let mark = client.wait(client.cluster().get(RESTORE_MARK))?.unwrap_or_default().value;
        let (point, Verified { mut users, changes, loss }) = self.find_point(wanted, &mark, verified)?;
        if let Some(loss) = loss.filter(|_| !self.accepts_loss) {
            return Err(BackupError::Incomplete(loss));
        }
        let backup = &point.backup;
        let restoring = SYSTEM.key(SharedRow::RESTORING)?;

        client.wait(client.cluster().allow_attached())?;

        let guard = users.is_shared.then(guard).transpose()?;
        let (run, shift) = claim(client, &point, &mut users)?;
        // ORDER: no data before regions and gateways refuse clients, and the gateways know the users.
        announce(client, run)?;
        prepare(client, run, users)?;

        let mut content = self.content(backup)?;
        let mut rows = 0;
        while rows < backup.keys {
            let mut batches =
                (0..BATCHES).map(|_| next_batch(&mut content, shift)).collect::<Result<Vec<_>>>()?;
            rows += batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
            for batch in &mut batches {
                // The users were written in step d.
                batch.retain(|row| !is_restored_first(&row.key) && !is_role(&row.key));
            }
            write(client, run, batches)?;
            written(rows);
        }

        // Concurrent batches must not share a key, so only the last change of each key is kept.
        let mut newest = BTreeMap::new();
        let mut bytes = 0;
        self.replay(&point, |Change { key, deleted, value, meta, expires_at, .. }| {
            rows += 1;
            // The feed has the marker if the source was restored while it was followed.
            if key != RESTORE_MARK && key != restoring && !is_restored_first(&key) && !is_role(&key) {
                let mutation =
                    mutation_of(key, Value { deleted, value, meta, expires_at, version: 0 }, shift);
                bytes += bytes_of(&mutation);
                newest.insert(mutation.key.clone(), mutation);
            }
            if bytes >= BATCHES * BATCH_BYTES {
                write(client, run, batches_of(std::mem::take(&mut newest)))?;
                bytes = 0;
                written(rows);
            }
            Ok(())
        })?;
        write(client, run, batches_of(newest))?;

        // ORDER: delete the marker only after every batch has been acknowledged.
        write(
            client,
            run,
            vec![[delete(RESTORE_MARK), delete(restoring)].into_iter().chain(guard).collect()],
        )?;

        // The restore is complete once the marker is gone, so a failure to announce that is only logged.
        let now = client.wait(client.cluster().timestamps(1)).map_err(BackupError::from);
        if let Err(error) = now.and_then(|now| announce(client, now)) {
            tracing::warn!(%error, "the restore is complete, but the cluster may notice that only in a few seconds");
        }
        Ok((point, changes))
    }
}
