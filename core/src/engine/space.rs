//! A disk that fills up: data stops coming in while there is room for what frees space.
//!
//! Who may call it: writers and background steps. A delete frees nothing by itself: it takes a flush, merges and a collection,
//! which write before they unlink. So some of the disk is kept for them, as long as the file system says how much is free:
//! 1. Large values, and a log segment that would be made ahead, are refused while less would be left than [`Engine::spare`].
//! 2. If no segment can be made ahead, the last quarter of the active one is for batches that delete something.
//! 3. If a background step finds no space all the same, as others fill the disk too, the segment that was made ahead goes.
//!    No other one is made ahead while a flush is hindered by that.

use alloc::string::ToString;

use nokv_formats::Kind;

use crate::engine::Engine;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Ordering};
use crate::vfs::{IoError, IoErrorKind, Vfs};
use crate::write::WriteBatch;

/// The most that is kept for the manifest and the first log segment of the next open.
const SPARE_BYTES: u64 = 1 << 20;
/// Of what is free beside the spare, one part in so many is given out without another look.
const GIVEN_OUT: u64 = 8;

/// What is known of the disk.
#[derive(Default)]
pub(crate) struct Space {
    /// Bytes that may be written before the next look.
    budget_bytes: AtomicU64,
    /// At the last look there was too little.
    is_short: AtomicBool,
    /// No log segment can be made ahead.
    log_is_short: AtomicBool,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// What background work may have to write before it can unlink anything: the tables of all memtables, and a little.
    fn spare(&self) -> u64 {
        let memtables: u64 =
            self.view.load().memtables().map(|memtable| memtable.memory_bytes() as u64).sum();
        memtables.saturating_add(SPARE_BYTES.min(self.options.wal_segment_bytes))
    }

    /// May so many bytes of data be written?
    ///
    /// # Errors
    /// [`IoErrorKind::NoSpace`], also while there is some left.
    #[inline]
    pub(crate) fn check_free_space(&self, bytes: u64) -> Result<()> {
        let take = |budget_bytes: u64| budget_bytes.checked_sub(bytes);
        match self.space.budget_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take) {
            Ok(_) => Ok(()),
            Err(_) => self.refresh_free_space(bytes),
        }
    }

    #[cold]
    fn refresh_free_space(&self, bytes: u64) -> Result<()> {
        // A file system that cannot tell says so when it is full.
        let free = self.fs.free_space(&self.dir).unwrap_or(u64::MAX);
        let left = free.checked_sub(self.spare()).and_then(|free| free.checked_sub(bytes));
        self.space.is_short.store(left.is_none(), Ordering::Relaxed);
        self.space.budget_bytes.store(left.unwrap_or(0) / GIVEN_OUT, Ordering::Relaxed);
        match left {
            Some(_) => Ok(()),
            None => Err(Error::io("write", self.dir.to_string(), IoError::new(IoErrorKind::NoSpace))),
        }
    }

    /// Did data find too little room, or a background step none, when one last tried?
    pub fn is_short_of_space(&self) -> bool {
        self.space.is_short.load(Ordering::Relaxed)
            || self.transient_error().is_some_and(|error| error.is_no_space())
    }

    /// Is the next log segment to be made now?
    pub(super) fn wants_log_segment(&self) -> bool {
        let Some(log) = self.batch_log.as_ref().filter(|log| log.wants_next()) else { return false };
        let flush_waits =
            self.has_flush_work() && self.transient_error().is_some_and(|error| error.is_no_space());
        let is_short = flush_waits || self.check_free_space(log.next_bytes()).is_err();
        self.space.log_is_short.store(is_short, Ordering::Relaxed);
        !is_short
    }

    /// Why no more data goes to the log, if none does. Holder of `commit`.
    #[inline]
    pub(super) fn log_is_for_deletes(&self) -> Option<Error> {
        if !self.space.log_is_short.load(Ordering::Relaxed) {
            return None;
        }
        let log = self.batch_log.as_ref().filter(|log| log.is_running_out())?;
        self.refresh_free_space(log.next_bytes()).err()
    }

    /// Lets go of what the log holds ahead of its needs: a background step found no space.
    pub(super) fn give_back_space(&self) {
        // What the last look found is no longer true.
        self.space.budget_bytes.store(0, Ordering::Relaxed);
        if let Some(log) = &self.batch_log {
            self.space.log_is_short.store(true, Ordering::Relaxed);
            log.drop_next();
        }
    }
}

/// Does a batch delete something, and add little? A queue writes its head with each element that it takes out.
pub(super) fn frees_space(batch: &WriteBatch) -> bool {
    batch.value_bytes_max() <= 256
        && batch.iter().any(|op| matches!(op.kind, Kind::Delete | Kind::RangeDelete | Kind::Purge))
}
