//! Offline recovery: turns the directories of stopped nodes into an ordinary backup, and reports what is
//! lost.
//!
//! ```text
//! overlay     a copy-on-write view of a directory, so that the store's own restart code can run on it
//! survivors   replays the Raft logs, and chooses the best copy of each key range
//! read        the newest value of each key
//! audit       locks without an outcome, and partial transactions
//! ```
//! A log is applied to its end, because entries that a survivor did not know to be committed may have been
//! acknowledged.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. write the tables; sync them and their directory | unreferenced files, which the next run removes |
//! | b. rename the manifest into place | the backup is complete |

use nokv_client::Bytes;
use nokv_client::space::{FIRST_KEY, RESTORE_MARK};
use nokv_core::vfs::Vfs;
use nokv_proto::attached;

use super::{Backup, BackupError, Backups, Progress, Result, create_dir, lock, sync_dir};
use crate::backup::archive::last_timestamp_of;
use crate::backup::tables::Writer;

mod audit;
mod overlay;
mod read;
mod survivors;

pub use survivors::{CREATE_SCRATCH_FILE, Survivors};

/// A range of cluster keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The exclusive end; empty for the end of the key space.
    pub end: Bytes,
}

impl KeyRange {
    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.upper().is_none_or(|end| key < end)
    }

    fn upper(&self) -> Option<&[u8]> {
        (!self.end.is_empty()).then_some(&self.end[..])
    }

    /// The intersection with `other`, unless it is empty.
    fn within(&self, other: &Self) -> Option<Self> {
        let start = (&self.start).max(&other.start).clone();
        let end = [&self.end, &other.end].into_iter().filter(|end| !end.is_empty()).min().cloned();
        end.as_ref().is_none_or(|end| start < *end).then(|| Self { start, end: end.unwrap_or_default() })
    }
}

/// Appends a range to a sorted list, or extends the last one if they are adjacent.
fn push_range(ranges: &mut Vec<KeyRange>, range: &KeyRange) {
    match ranges.last_mut() {
        Some(last) if last.end == range.start => last.end = range.end.clone(),
        _ => ranges.push(range.clone()),
    }
}

/// A write that is not in the backup, because no survivor has the outcome at its transaction's primary key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndecidedLock {
    /// The locked key.
    pub key: Bytes,
    /// The value that the transaction wrote; `None` for a delete.
    pub value: Option<Bytes>,
    /// The transaction's primary key.
    pub primary: Bytes,
    /// The transaction's start timestamp.
    pub start: u64,
    /// Whether another key shows that the transaction committed. It is then among the partial transactions.
    pub is_committed: bool,
}

/// A committed transaction that may be partial: it wrote to more regions than its status record can list.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UncheckedTransaction {
    /// The transaction's start timestamp.
    pub start: u64,
    /// The transaction's primary key.
    pub primary: Bytes,
}

/// A committed transaction of which the backup has only a part. Each listed key stands for all keys that the
/// transaction wrote in one request to that key's region.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartialTransaction {
    /// The transaction's start timestamp.
    pub start: u64,
    /// The transaction's commit timestamp.
    pub commit: u64,
    /// Keys whose write survived.
    pub present: Vec<Bytes>,
    /// Keys whose write is lost. If the primary key is among them, the transaction may have had other keys
    /// too.
    pub missing: Vec<Bytes>,
}

/// What a recovered backup is known to lack. It also lacks the writes that never reached a survivor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Losses {
    /// The ranges of which no survivor has a copy. If one was split off another region, transactions from
    /// before the split can be partial without being listed.
    pub missing: Vec<KeyRange>,
    /// The ranges that survive only on nodes that did not vote for them, such as a replica that had moved
    /// away. No write has waited for such a copy.
    pub outdated: Vec<KeyRange>,
    /// The ranges whose newest copy is in a repaired directory. They come from a whole copy if there is one.
    pub repaired: Vec<KeyRange>,
    /// The locks without a surviving outcome, in key order.
    pub locks: Vec<UndecidedLock>,
    /// The number of such locks that did not fit in the list.
    pub locks_omitted: u64,
    /// The partial transactions, oldest first.
    pub partial: Vec<PartialTransaction>,
    /// An upper bound on the number of partial transactions that did not fit in the list.
    pub partial_omitted: u64,
    /// The ranges in which transactions may be partial without being listed: the copy is much older than the
    /// others, or the cluster ran a release that did not record the parts of a transaction.
    pub unchecked: Vec<KeyRange>,
    /// The transactions that are too large to be checked.
    pub unchecked_transactions: Vec<UncheckedTransaction>,
    /// Whether a restore into the cluster was unfinished, as far as the survivors know.
    pub was_restoring: bool,
}

impl Losses {
    /// Whether data is known to be missing. Otherwise only the writes that reached no survivor may be.
    pub const fn is_known(&self) -> bool {
        !self.missing.is_empty()
            || !self.outdated.is_empty()
            || !self.repaired.is_empty()
            || !self.partial.is_empty()
            || self.partial_omitted > 0
            || self.was_restoring
    }
}

/// The result of [`Backups::recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// The new backup. Its timestamp is the latest that a survivor has seen; it is not a snapshot at that
    /// timestamp.
    pub backup: Backup,
    /// The store ids of the survivors.
    pub stores: Vec<u64>,
    /// What the backup is known to lack.
    pub losses: Losses,
}

impl<V: Vfs> Backups<V> {
    /// Writes the survivors' data as the first backup of this directory. `progress` counts the rows that were
    /// read. After a [known loss](Losses::is_known), either this call or the restore needs
    /// [`Backups::accepting_loss`].
    ///
    /// # Errors
    /// Returns [`BackupError::Occupied`] if the directory has a backup, and [`BackupError::Files`] if a file
    /// cannot be read or written. The call can then be repeated.
    pub fn recover(&self, survivors: &Survivors, progress: Progress<'_>) -> Result<Recovery> {
        create_dir(&self.fs, &self.dir)?;
        let (this, _anchor) = &self.anchored()?;
        let _lock = lock(&this.fs, &this.dir)?;

        // A recovered backup is not a snapshot, and may be older than an existing one, so it joins no chain.
        if !this.numbers()?.is_empty() {
            return Err(BackupError::Occupied(this.dir.clone()));
        }
        this.remove_unfinished(1, 0)?;

        let mut rows = 0;
        let mut tick = || {
            rows += 1;
            progress(rows);
        };
        let mut losses = survivors.audit(&mut tick)?;

        let mut timestamp = last_timestamp_of(survivors.window.time_ms);
        let mut tables = Writer::new(this, Backup::empty(1, survivors.cluster, timestamp, None));
        let mut pairs = survivors.pairs(&KeyRange { start: FIRST_KEY, end: Bytes::new() }, false);
        while let Some((key, value)) = pairs.next()? {
            tick();
            // The fence key alone is not enough to detect co-located rows: its range may have no copy.
            losses.was_restoring |= key == RESTORE_MARK;
            if key != attached::FENCE && key != RESTORE_MARK {
                timestamp = timestamp.max(value.version);
                tables.add(&key, Some(&value))?;
            }
        }

        let mut backup = tables.finish()?;
        backup.keys = backup.changes;
        backup.timestamp = timestamp;
        backup.has_losses = losses.is_known() && !self.accepts_loss;
        backup.clock_offset_ms = survivors.clock_offset().0;

        // ORDER: the tables' directory entries are durable before the manifest refers to them.
        sync_dir(&this.fs, &this.dir)?;
        this.write_manifest(&backup)?;
        Ok(Recovery { backup, stores: survivors.stores.clone(), losses })
    }
}
