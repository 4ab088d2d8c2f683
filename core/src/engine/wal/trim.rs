//! Returns the WAL's space when writes have nearly stopped, in a full compaction, and at close.
//! A burst leaves large segments, whatever the size
//! of the data.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. preallocated and spare segments unlinked | the same records |
//! | b. a small segment created and made active | an empty last segment |
//! | c. a flush, or a manifest edit {log floor}, releases the others | as after a flush |

use alloc::vec::Vec;

use crate::compact::garbage::stored_bytes;
use crate::engine::Engine;
use crate::engine::state::is_transient;
use crate::error::Result;
use crate::index::MemIndex;
use crate::sizes::sum;
use crate::sync::{AtomicU64, Ordering};
use crate::vfs::Vfs;

/// The database is *quiet* if it wrote less than [`QUIET_BYTES`] in this many idle checks.
pub(in crate::engine) const QUIET_CHECKS: u64 = 5;
const QUIET_BYTES: u64 = 256 << 10;
/// The WAL of a quiet database may keep this much, plus a quarter of the flushed data, unless less is free.
const KEPT_BYTES: u64 = 8 << 20;
/// A smaller WAL is never trimmed.
const KEPT_BYTES_MIN: u64 = 2 << 20;
/// The size of the last segment when a small database is closed. That segment holds no record.
const CLOSED_SEGMENT_BYTES: u64 = 4096;

#[derive(Default)]
pub(crate) struct LogTrim {
    checks: AtomicU64,
    /// [`Engine::written_bytes`] at the start of the period.
    written_bytes: AtomicU64,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Trims a large WAL if the database is quiet. Called at each idle check.
    pub(in crate::engine) fn trim_log_if_quiet(&self) -> Result<()> {
        let trim = &self.log_trim;
        let Some(log) = self.wal.log() else { return Ok(()) };
        if !(trim.checks.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(QUIET_CHECKS) {
            return Ok(());
        }
        let written = self.written_bytes();
        let is_quiet = written < trim.written_bytes.swap(written, Ordering::Relaxed) + QUIET_BYTES;
        let kept = KEPT_BYTES + sum(self.view.load().tables.tables().map(stored_bytes)) / 4;
        let kept = kept.min(self.space.last_free_bytes()).max(KEPT_BYTES_MIN);
        if is_quiet && log.file_bytes() > kept { self.trim_log() } else { Ok(()) }
    }

    /// Steps a to c, unless the WAL is small.
    pub(in crate::engine) fn trim_log(&self) -> Result<()> {
        self.trim_log_above(KEPT_BYTES_MIN)
    }

    /// Steps a to c, if the WAL has more than `bytes`.
    pub(in crate::engine) fn trim_log_above(&self, bytes: u64) -> Result<()> {
        let Some(log) = self.wal.log() else { return Ok(()) };
        if log.file_bytes() <= bytes || !self.restart_log(log.size_limit())? {
            return Ok(());
        }
        self.rotate_memtable()?;
        let mut install = self.install.lock();
        let state = install.manifest.state();
        if self.wal.log_floor(state, self.flush_floor(None)) > state.wal_floor {
            self.record_group(&mut install, Vec::new())?;
        }
        drop(install);
        log.drop_spares().map(drop)
    }

    /// Steps a and b at close, when everything is flushed. The next open makes a segment of its own.
    pub(in crate::engine) fn trim_log_at_close(&self) -> Result<()> {
        // Another segment costs syncs, which pay only if the usual one would be much of the database.
        let is_small = self.view.load().tables.file_bytes() + self.vlog.file_bytes() < KEPT_BYTES;
        self.restart_log(if is_small { CLOSED_SEGMENT_BYTES } else { u64::MAX }).map(drop)
    }

    /// Steps a and b. Returns false if a follower or Raft needs the segments, or the disk has no space for a
    /// new one.
    fn restart_log(&self, bytes_max: u64) -> Result<bool> {
        let has_follower = self.wal.retention.bytes() > 0;
        let Some(log) = self.wal.log().filter(|log| !has_follower && !log.has_groups()) else {
            return Ok(false);
        };
        let _appending = self.appending.lock();
        match log.restart(bytes_max) {
            Err(error) if is_transient(&error) => Ok(false),
            restarted => restarted.map(|()| true).inspect_err(|error| self.health.poison(error)),
        }
    }
}
