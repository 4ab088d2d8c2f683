//! Clean shutdown: flush, sync, then mark the database as cleanly closed.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. memtables flushed | a flushed database |
//! | b. value log synced, a large last log segment replaced by a small one, log sealed | an unclean shutdown with nothing to replay |
//! | c. manifest edit {log floor, value-log segments} | the same |
//! | d. log segments below the floor unlinked | the same |
//! | e. CURRENT with the clean mark | a clean database |
//! | f. the reserve file refilled | the same |

use alloc::vec::Vec;

use nokv_formats::manifest::Edit;

use crate::engine::Engine;
use crate::engine::space::When;
use crate::engine::state::is_transient;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::manifest::{CleanClose, HeadEnd};
use crate::planted::{self, Bug};
use crate::vfs::Vfs;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Flushes what memtables hold, makes everything durable and marks the database clean. Background work
    /// must have stopped. Idempotent; afterwards every call gives [`Error::Closed`].
    ///
    /// # Errors
    /// Returns the flush or sync error. The database is closed regardless, and the next open recovers it.
    pub fn close(&self) -> Result<()> {
        if self.health.is_closed() {
            return Ok(());
        }
        // An open that still waits for space has accepted no write, and must not go on beside the close.
        let deferred = self.deferred.lock();
        let result = if deferred.is_some() { Ok(()) } else { self.close_inner() };
        self.free_deleted_files();
        if self.health.check_writable().is_ok() {
            // Nothing is retried any more, so the next open can have all the reserve that fits.
            self.note_retries_ended();
            self.refill_reserve(When::Closed);
        }
        self.health.mark_closed();
        self.directory.unlock();
        result
    }

    fn close_inner(&self) -> Result<()> {
        if self.options.read_only {
            return Ok(());
        }
        if let Some(cause) = self.health.failure() {
            return Err(cause.into_read_only());
        }

        // A transient flush error does not end the close: the log is kept, and the next open replays it.
        let flushed = if planted::is(Bug::CloseTrustsLog) { Ok(()) } else { self.flush_all() };
        if let Err(error) = &flushed
            && !is_transient(error)
        {
            return flushed;
        }

        self.review_unclaimed_backup(true)?;
        // A backup that has read every write needs no log to be kept.
        if self.retired.followed() >= self.last_seq() {
            self.wal.retention.keep_for_backup(0);
        }
        self.remove_retired()?;

        // Seal the head segments so that the next open can verify their lengths.
        self.vlog.seal_heads();
        let segments = self.sync_values()?;
        let Some(batch_log) = self.wal.log() else { return Ok(()) };
        if flushed.is_ok() {
            self.trim_log_at_close()?;
        }
        let end = batch_log.seal_for_close()?;

        let mut install = self.install.lock();
        let mut edits = Vec::new();
        let state = install.manifest.state();
        let floor = self.wal.log_floor(state, end.segment);
        let is_empty = flushed.is_ok() && state.flushed_seq >= self.last_seq();
        if is_empty && floor > state.wal_floor {
            edits.push(Edit::WalFloor { segment: floor });
        }
        self.value_segments().push_edits(&install, &segments, &mut edits);
        edits.push(Edit::NextFileId { id: self.directory.next_table_id().0 });
        self.record(&mut install, &edits, true)?;
        if is_empty {
            // ORDER: delete WAL segments only after the manifest edit that makes them obsolete.
            batch_log.release_below(floor)?;
        }

        let heads = self.vlog.segments().into_iter().filter(|s| s.head);
        let clean = CleanClose {
            wal_segment: end.segment,
            wal_offset: end.offset,
            last_seq: self.last_seq(),
            vlog_heads: heads
                .map(|s| HeadEnd { bucket: s.bucket, segment: s.segment, bytes: s.size })
                .collect(),
            ..CleanClose::default()
        };
        self.retry_with_reserve(|| install.manifest.close_clean(clean.clone()))?;
        flushed
    }

    /// Seals the active memtable and flushes all on the calling thread.
    ///
    /// # Errors
    /// Returns the flush error, or [`Error::Busy`] if another thread is flushing.
    pub fn flush_all(&self) -> Result<()> {
        let _full_speed = self.full_speed();
        loop {
            match self.rotate_memtable() {
                Ok(()) => break,
                Err(Error::Busy(_)) => {
                    let Some(work) = self.claim_flush() else {
                        return Err(Error::Busy("another thread is flushing"));
                    };
                    self.run_work(work)?;
                }
                Err(error) => return Err(error),
            }
        }
        while let Some(work) = self.claim_flush() {
            self.run_work(work)?;
        }
        if self.has_flush_work() { Err(Error::Busy("another thread is flushing")) } else { Ok(()) }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Cancels running compactions and prevents new ones, in preparation for closing.
    pub fn stop_merges(&self) {
        self.health.set_stopping(true);
    }
}
