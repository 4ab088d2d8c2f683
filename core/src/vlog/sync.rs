//! Making the value log durable; the order is in [`super`].
//!
//! Safe to call concurrently with appends.

use alloc::vec::Vec;

use nokv_formats::vlog::SEGMENT_HEADER_BYTES;

use super::bucket::{Bucket, Segment};
use super::files::{bucket_dir, root_dir, segment_path};
use super::log::ValueLog;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::rewrite::rewrite_range;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};

/// Poisons the value log when dropped by an error or a panic, which loses track of what is unsynced.
struct PoisonOnDrop<'a>(&'a AtomicBool);

impl Drop for PoisonOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl<V: Vfs> ValueLog<V> {
    /// Makes every record durable whose append returned before.
    ///
    /// # Errors
    /// After an error nothing is appended or synced until the database is reopened.
    pub fn sync(&self) -> Result<()> {
        self.check_alive()?;
        let _turn = self.sync_lock.lock();
        self.check_alive()?;
        self.rewrite_unsettled()?;
        let poison_guard = PoisonOnDrop(&self.dead);
        let logged = self.logged.load(Ordering::Acquire);
        self.sync_all()?;
        self.logged_durable.store(logged, Ordering::Release);
        core::mem::forget(poison_guard);
        Ok(())
    }

    /// Makes the records durable that the WAL points to. Flushes and collections sync their own, so a writer
    /// of small values does not wait for those.
    pub(crate) fn sync_logged(&self) -> Result<()> {
        let is_durable = self.logged.load(Ordering::Acquire) <= self.logged_durable.load(Ordering::Acquire);
        if is_durable { self.check_alive() } else { self.sync() }
    }

    #[inline]
    pub(crate) fn is_write_back_due(&self) -> bool {
        self.write_back_due.load(Ordering::Acquire)
    }

    /// Starts the write-backs that are due. It can wait for the disk, so writers leave it to a background
    /// step.
    ///
    /// # Errors
    /// As [`ValueLog::sync`].
    pub(crate) fn write_back(&self) -> Result<()> {
        if !self.is_write_back_due() {
            return Ok(());
        }
        // The system reports a failed write only once. A sync beside this call could succeed although its
        // data is lost.
        let _turn = self.sync_lock.lock();
        self.write_back_due.store(false, Ordering::Release);
        self.check_alive()?;
        let poison_guard = PoisonOnDrop(&self.dead);
        for bucket in &self.buckets {
            let open = bucket.lock().open_segments();
            for segment in open {
                segment
                    .write_back
                    .start_if_due(|| segment.file.write_back())
                    .at(IoOp::Write.name(), &segment.path)?;
            }
        }
        core::mem::forget(poison_guard);
        Ok(())
    }

    /// Syncs the one segment with the most unsynced appends.
    ///
    /// # Errors
    /// As [`ValueLog::sync`].
    pub(crate) fn sync_dirtiest(&self) -> Result<()> {
        let _turn = self.sync_lock.lock();
        self.check_alive()?;
        let poison_guard = PoisonOnDrop(&self.dead);
        let open = self.buckets.iter().flat_map(|bucket| bucket.lock().open_segments());
        let unsynced =
            |s: &Arc<Segment<V>>| s.written.load(Ordering::Acquire) - s.synced.load(Ordering::Acquire);
        if let Some(segment) = open.max_by_key(unsynced) {
            sync_segment(&segment)?;
        }
        core::mem::forget(poison_guard);
        Ok(())
    }

    /// Writes again what the previous process may have left unsynced: being readable does not prove it durable.
    /// That changes no byte, so it can be repeated after a full disk.
    fn rewrite_unsettled(&self) -> Result<()> {
        for ((bucket, segment), from) in self.not_settled.lock().iter_mut().filter(|(_, at)| **at != u64::MAX)
        {
            let path = segment_path(&self.dir, *bucket, *segment);
            let file = self.fs.open(&path, OpenMode::ReadWrite).at(IoOp::Open.name(), &path)?;
            // Values without a WAL record may lie between the header and the first logged value.
            rewrite_range(&file, &path, 0, SEGMENT_HEADER_BYTES)?;
            rewrite_range(&file, &path, *from, u64::MAX)?;
            // That frees the old blocks for the next file.
            let poison_guard = PoisonOnDrop(&self.dead);
            file.sync().at(IoOp::Sync.name(), &path)?;
            core::mem::forget(poison_guard);
            *from = u64::MAX;
        }
        Ok(())
    }

    fn sync_all(&self) -> Result<()> {
        let mut new_names = Vec::new();
        for (bucket, segment) in core::mem::take(&mut *self.not_settled.lock()).into_keys() {
            let path = segment_path(&self.dir, bucket, segment);
            match self.fs.open(&path, OpenMode::ReadWrite) {
                Ok(file) => file.sync().at(IoOp::Sync.name(), &path)?,
                // Collected since.
                Err(error) if error.kind == IoErrorKind::NotFound => {}
                Err(error) => return Err(Error::io(IoOp::Open.name(), path, error)),
            }
            if new_names.last() != Some(&bucket) {
                new_names.push(bucket);
            }
        }

        for (state, bucket) in self.buckets.iter().zip(0u16..) {
            let dirty: Vec<Arc<Segment<V>>> = {
                let mut state = state.lock();
                if core::mem::take(&mut state.new_names) {
                    new_names.push(bucket);
                }
                state.open_segments()
            };
            for segment in &dirty {
                sync_segment(segment)?;
            }
            for segment in &dirty {
                record_final_len(state, segment)?;
            }
        }

        // ORDER: sync data before directory entries. An entry without data is an empty segment.
        if self.fs.capabilities().directory_sync && !new_names.is_empty() {
            for bucket in new_names {
                let dir = bucket_dir(&self.dir, bucket);
                self.fs.sync_dir(&dir).at(IoOp::SyncDir.name(), &dir)?;
            }
            let root = root_dir(&self.dir);
            self.fs.sync_dir(&root).at(IoOp::SyncDir.name(), &root)?;
            self.fs.sync_dir(&self.dir).at(IoOp::SyncDir.name(), &self.dir)?;
        }
        Ok(())
    }
}

/// Syncs a segment if it has unsynced appends. The caller holds `sync_lock`.
fn sync_segment<V: Vfs>(segment: &Segment<V>) -> Result<()> {
    let written = segment.written.load(Ordering::Acquire);
    if written != segment.synced.load(Ordering::Acquire) {
        segment.write_back.reset();
        segment.file.sync().at(IoOp::Sync.name(), &segment.path)?;
        segment.synced.store(written, Ordering::Release);
    }
    Ok(())
}

/// Records the final length of a sealed segment whose appends are all synced. The caller holds one reference
/// to it.
fn record_final_len<V: Vfs>(state: &Mutex<Bucket<V>>, segment: &Arc<Segment<V>>) -> Result<()> {
    {
        let state = state.lock();
        let synced = segment.synced.load(Ordering::Acquire);
        // A sealed segment may still have an in-flight append. It stays unsynced until a sync covers that.
        if !state.unsynced.iter().any(|s| s.number == segment.number)
            || Arc::strong_count(segment) > 2
            || segment.written.load(Ordering::Acquire) != synced
        {
            return Ok(());
        }
    }
    // Shorter than the reserved length if the last write failed.
    let size = segment.file.size().at("get size of", &segment.path)?;
    let mut state = state.lock();
    // It may have been removed meanwhile.
    if state.take_unsynced(segment.number).is_some() {
        state.sealed.insert(segment.number, size);
    }
    Ok(())
}
