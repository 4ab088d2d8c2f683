//! Administrative methods of [`Db`]: sync, flush, compaction, checkpoints, integrity checks
//! and close.

use std::path::{Component, Path, PathBuf};

use nokv_core::engine::{CheckReport, GcReport, Lane, OpenReport, ReadMode, ReplacedRange};
use nokv_core::formats::{CfId, KeyRef, Seq};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::{Db, background};

/// Turns `a/b/../c` into `a/c`.
fn without_parent_steps(path: &str) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in Path::new(path).components() {
        if part == Component::ParentDir && plain.file_name().is_some() {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}

/// # Sync, copy and maintain
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Syncs the WAL, making every logged write that returned before this call durable. Returns the last
    /// durable sequence number. With `read_only` there is nothing to sync.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if the sync fails. The database is then read-only until it is reopened.
    pub fn sync(&self) -> Result<Seq> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        if self.inner.options.read_only { Ok(self.published_seq()) } else { self.inner.engine.sync() }
    }

    /// Flushes all memtables to SSTables and waits for completion.
    ///
    /// # Errors
    /// [`Error::ReadOnly`] with the cause if a flush failed.
    pub fn flush(&self) -> Result<()> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        let _full_speed = self.inner.engine.full_speed();
        self.flush_up_to(self.published_seq())
    }

    /// Rotates the memtable, and waits until the writes up to `target` are flushed.
    pub(crate) fn flush_up_to(&self, target: Seq) -> Result<()> {
        let engine = &self.inner.engine;
        self.retry_at_pace(|| engine.rotate_memtable())?;
        self.retry_at_pace(|| {
            if engine.is_flushed_up_to(target) { Ok(()) } else { Err(Error::Busy("a flush is pending")) }
        })
    }

    /// Runs all pending background work on the calling thread: flushes, compactions, value-log GC, and the
    /// periodic tasks that are due by the database's clock. Intended for a database without
    /// `background_threads`; otherwise the caller works alongside those threads.
    ///
    /// # Errors
    /// The error of the first step that fails. After a transient error, such as a full disk, the step stays
    /// pending. Also [`Error::ReadOnly`] and [`Error::Closed`].
    pub fn run_background_work(&self) -> Result<()> {
        let _entered = self.enter_with_callback()?;
        let _full_speed = self.inner.engine.full_speed();
        let target = self.target();
        while target.run_step(Lane::All)? {}
        Ok(())
    }

    /// Runs value-log GC on the segments in which at least `discard_ratio` (between 0 and 1) of the bytes are
    /// dead.
    ///
    /// Value-log garbage collection may move long-lived values repeatedly, because it stores them among new
    /// ones.
    ///
    /// # Errors
    /// [`Error::NothingToCollect`] if no segment qualifies; [`Error::GcRejected`] if other threads are
    /// collecting all that do.
    pub fn run_value_log_gc(&self, discard_ratio: f64) -> Result<GcReport> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        let _full_speed = self.inner.engine.full_speed();
        background::collect(&self.target(), discard_ratio)
    }

    /// Creates a checkpoint in `target`: an independent database with every write made before the call.
    /// Immutable files are shared by hard link where possible. Returns the checkpoint's last sequence number.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `target` is not an empty or missing directory, or if a load or a repair
    /// of Redis data is unfinished.
    pub fn checkpoint(&self, target: impl AsRef<Path>) -> Result<Seq> {
        self.checkpoint_into(utf8(target.as_ref())?)
    }

    fn checkpoint_into(&self, target: &str) -> Result<Seq> {
        let _entered = self.enter()?;
        if without_parent_steps(target).starts_with(without_parent_steps(self.inner.engine.dir())) {
            return Err(Error::InvalidArgument(format!("{target} is inside the database's own directory")));
        }
        self.require_finished()?;
        self.flush()?;
        self.retry_while_busy(None, || self.inner.engine.poll_space_for_checkpoint(target))?;
        self.inner.engine.checkpoint(target)
    }

    /// Atomically ingests SSTables written by [`crate::TableWriter`], optionally replacing a key range.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for a damaged table and [`Error::InvalidArgument`] for one that cannot be ingested.
    /// The database is unchanged in both cases.
    pub fn ingest(&self, tables: &[impl AsRef<Path>], replace: Option<&ReplacedRange>) -> Result<Seq> {
        let tables = tables.iter().map(|path| utf8(path.as_ref())).collect::<Result<Vec<_>>>()?;
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        self.inner.engine.ingest_waiting(&tables, replace, &|step| self.retry_while_busy(None, step))
    }

    /// Repeats `step` after background work, as long as it returns [`Error::Busy`].
    pub(crate) fn retry_while_busy<T>(
        &self,
        deadline: Option<std::time::Instant>,
        step: impl Fn() -> Result<T>,
    ) -> Result<T> {
        loop {
            let epoch = self.inner.signals.epoch();
            match step() {
                Err(Error::Busy(_)) => self.target().wait_for_work(epoch, deadline)?,
                other => return other,
            }
        }
    }

    /// Repeats `step` like [`Db::retry_while_busy`], but leaves the speed of background work to the caller.
    pub(crate) fn retry_at_pace<T>(&self, step: impl Fn() -> Result<T>) -> Result<T> {
        loop {
            let epoch = self.inner.signals.epoch();
            match step() {
                Err(Error::Busy(_)) => self.target().wait_at_pace(epoch, None)?,
                other => return other,
            }
        }
    }

    /// Keeps the newest `bytes` of the WAL for [`Db::changes_since`], in whole segments, even after they are
    /// flushed. From then on, that call fails instead of omitting writes that bypassed the WAL. Call this
    /// right after each open.
    ///
    /// An open reads the whole WAL, so a large size slows it. An erasure drops the retained records, and
    /// value-log garbage collection can remove their overwritten values; a follower that needs them gets an
    /// error. No more is retained than the disk has free. A power failure undoes unsynced writes, so apply
    /// changes only up to the result of [`Db::sync`].
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn retain_log(&self, bytes: u64) -> Result<()> {
        self.check(CfId::DEFAULT)?;
        self.inner.engine.retain_log(bytes);
        Ok(())
    }

    /// Reads from the WAL the batches committed after sequence number `since`, in commit order. Call it once
    /// right after each open: until then, a close or a pause in the writes may empty the WAL. Afterwards a
    /// quarter of `wal_segment_bytes` is retained, or what [`Db::retain_log`] says.
    ///
    /// Writes that bypassed the WAL are omitted, unless [`Db::retain_log`] was called. A transaction is too
    /// large for the WAL if it exceeds `mem_table_bytes` without its large values. The Redis server's
    /// collections and chunked strings appear as their stored rows.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the WAL no longer reaches back to `since`, or if an ingest or a
    /// transaction that was too large for it came later. Start again from a snapshot or a checkpoint.
    pub fn changes_since(&self, since: Seq) -> Result<Vec<(Seq, WriteBatch)>> {
        let _entered = self.enter()?;
        self.check(CfId::DEFAULT)?;
        self.inner.engine.changes_since(since)
    }

    /// The sequence number of the last write visible to reads.
    pub fn published_seq(&self) -> Seq {
        self.inner.engine.published()
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// The sequence number up to which every logged write survives a power failure.
    pub fn durable_seq(&self) -> Seq {
        self.inner.engine.durable_seq()
    }

    /// Compacts a key range of a column family down to the lowest level that overlaps it, dropping
    /// overwritten, deleted and expired entries. A `None` bound is unbounded. Blocks until done.
    ///
    /// # Errors
    /// As [`Db::flush`].
    pub fn compact_range(&self, cf: CfId, lower: Option<&[u8]>, upper: Option<&[u8]>) -> Result<()> {
        let _entered = self.enter()?;
        self.check(cf)?;
        let _full_speed = self.inner.engine.full_speed();
        // Compact only the writes made so far: under a steady write load the compaction would otherwise never
        // finish.
        let up_to = self.published_seq();
        self.flush()?;
        while !self.retry_at_pace(|| self.inner.engine.compact_range_step_to(cf, lower, upper, up_to))? {}
        Ok(())
    }

    /// Waits until no background work is left.
    ///
    /// # Errors
    /// [`Error::ReadOnly`] with the cause if background work failed.
    pub fn wait_idle(&self) -> Result<()> {
        self.check(CfId::DEFAULT)?;
        let _full_speed = self.inner.engine.full_speed();
        if self.target().is_inline {
            self.run_background_work()?;
        }
        if let Some(workers) = &self.inner.workers {
            workers.wait_idle(|| {
                self.is_closed()
                    || self.inner.engine.failure().or(self.inner.engine.transient_error()).is_some()
            });
        }
        match self.inner.engine.failure() {
            Some(cause) => Err(cause.into_read_only()),
            None => self.inner.engine.transient_error().map_or(Ok(()), Err),
        }
    }

    /// Waits until garbage collection has freed space for `bytes` of a file outside the database, or until
    /// `is_cancelled` returns true. `free_bytes` returns the free space of that file's disk.
    ///
    /// # Errors
    /// The error of a full disk, if the file would take the database's reserve.
    pub fn admit_copy(
        &self,
        bytes: u64,
        free_bytes: &dyn Fn() -> u64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        let _entered = self.enter()?;
        self.retry_while_busy(None, || {
            if is_cancelled() { Ok(()) } else { self.inner.engine.admit_copy(free_bytes(), bytes) }
        })
    }

    /// Verifies every checksum and invariant of the open database.
    ///
    /// # Errors
    /// [`Error::Io`] or [`Error::Closed`]. Corruption is not an error here: it is listed in the report.
    pub fn check_all(&self) -> Result<CheckReport> {
        self.check(CfId::DEFAULT)?;
        self.inner.engine.check(&mut |_| {})
    }

    /// Estimates the size on disk of a key range, in bytes.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`], [`Error::Closed`].
    pub fn approximate_size(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> Result<u64> {
        self.check(cf)?;
        Ok(self.inner.engine.approximate_size(cf, lower, upper))
    }

    /// Returns a split key that divides the [`Db::approximate_size`] of a range in half. The key is strictly
    /// between `lower` and `upper`, and need not exist. Returns `None` if the range is too small to split.
    /// Data in memtables is not counted.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`], [`Error::Closed`], or the error from reading an SSTable's index.
    pub fn middle_key(&self, cf: CfId, lower: &[u8], upper: Option<&[u8]>) -> Result<Option<Vec<u8>>> {
        let _entered = self.enter()?;
        self.check(cf)?;
        self.inner.engine.middle_key(cf, lower, upper)
    }

    /// The sequence number of the latest write to `key`, if that write is newer than `since`.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn touched_since(&self, cf: CfId, key: &[u8], since: Seq) -> Result<Option<Seq>> {
        self.check(cf)?;
        let (cf, key) = self.stored_key(ReadMode::Latest, cf, key)?;
        self.inner.engine.touched_since(KeyRef::new(cf, &key), since)
    }

    /// Whether `key` may have been written after sequence number `since`. This is the conservative test used
    /// for batch preconditions: it is also true if compaction has removed the entries needed to decide.
    ///
    /// # Errors
    /// As [`Db::get_cf`].
    pub fn changed_since(&self, cf: CfId, key: &[u8], since: Seq) -> Result<bool> {
        let (cf, key) = self.stored_key(ReadMode::Latest, cf, key)?;
        self.changed_since_in(ReadMode::Latest, cf, &key, since)
    }

    /// As [`Db::changed_since`]. The answer is about the latest state; `mode` only says whether the call may
    /// wait.
    pub fn changed_since_in(
        &self,
        mode: ReadMode<'_, V, I>,
        cf: CfId,
        key: &[u8],
        since: Seq,
    ) -> Result<bool> {
        self.check(cf)?;
        self.inner.engine.changed_since_in(mode, KeyRef::new(cf, key), since)
    }

    /// The report of the recovery that ran when the database was opened.
    pub fn open_report(&self) -> &OpenReport {
        self.inner.engine.open_report()
    }
}

/// The engine names files by text.
pub(crate) fn utf8(path: &Path) -> Result<&str> {
    path.to_str().ok_or_else(|| Error::InvalidArgument(format!("the path {} must be UTF-8", path.display())))
}
