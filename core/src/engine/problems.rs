//! What is wrong with the storage. Hosts poll [`Engine::problems`] from any thread, and judge nothing
//! themselves.
//!
//! 1. A read or write that fails because of the storage records that before it returns. One that succeeds
//!    records nothing.
//! 2. Each poll checks the causes again, so a problem ends without another read or write.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::ValuePtr;

use crate::access::faults::{DataFile, QUIET_NS, is_damage};
use crate::engine::space::Waiter;
use crate::engine::state::{RefusedWrite, StallStart, is_transient};
use crate::engine::{Engine, Stall};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// The duration after which a stop of all writes is reported as a problem.
const LONG_STALL_MS: u64 = 5000;
/// Less free space than this is worth a warning.
const LOW_SPACE_BYTES: u64 = 1 << 30;
/// The largest write size that is probed for. A database that has space for a write of this size is writable,
/// even if it has refused a larger one.
const PROBE_BYTES_MAX: u64 = 1 << 20;

/// One thing that is wrong with the storage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// The database is closed, or a fatal error has made it read-only.
    Failed(Error),
    /// A read found a table or a value-log segment damaged or missing. Ends when no such file is in use.
    Corruption(Error),
    /// A read has recently failed for another reason.
    ReadError(Error),
    /// New data is refused. Ends when it would be accepted.
    WritesRefused(Error),
    /// Writes have waited for background work for this many milliseconds.
    WriteStall(u64),
    /// A background step has failed, and none has succeeded since.
    Background(Error),
    /// Why GC skips a value-log segment.
    GcRefused(String),
    /// Only this many bytes of the disk are free.
    LowSpace(u64),
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// What is wrong now; at most one problem of each kind. Asks the file system for its free space, but
    /// reads no file.
    pub fn problems(&self) -> Vec<Problem> {
        if let Err(closed) = self.health.check_open() {
            return Vec::from([Problem::Failed(self.failure().unwrap_or(closed))]);
        }

        self.recheck_full_disk();
        let reads = self.read_errors();
        // After a fatal error no probe runs, so a measured limit could never end.
        let free_bytes = match self.failure() {
            Some(_) => self.directory.free_bytes(),
            None => self.free_bytes().unwrap_or(u64::MAX),
        };
        let refusal = self.write_refusal();
        let stall_ms = self.watch_stall().filter(|ms| *ms >= LONG_STALL_MS && refusal.is_none());

        let all = [
            self.failure().map(Problem::Failed),
            reads.iter().find(|error| is_damage(error)).cloned().map(Problem::Corruption),
            reads.iter().find(|error| !is_damage(error)).cloned().map(Problem::ReadError),
            refusal.map(Problem::WritesRefused),
            stall_ms.map(Problem::WriteStall),
            // After a fatal error, no step runs that could end it.
            match self.transient_error() {
                Some(error) if self.failure().is_none() => Some(Problem::Background(error)),
                _ => None,
            },
            self.gc_refusals().first().map(|refusal| Problem::GcRefused(refusal.to_string())),
            (free_bytes < LOW_SPACE_BYTES).then_some(Problem::LowSpace(free_bytes)),
        ];
        all.into_iter().flatten().collect()
    }

    /// The errors behind [`Problem::Corruption`] and [`Problem::ReadError`], one for each file.
    pub fn read_errors(&self) -> Vec<Error> {
        self.directory.read_faults.current(|| {
            let view = self.view();
            let segments = self.vlog.segments();
            let tables = view.tables.tables().map(|table| DataFile::Table(table.meta().id));
            tables.chain(segments.iter().map(|one| DataFile::Values(one.bucket, one.segment))).collect()
        })
    }

    pub(super) fn note_value_error(&self, ptr: &ValuePtr, error: &Error) {
        self.directory.read_faults.note(DataFile::Values(ptr.bucket, ptr.segment), error);
    }

    /// Records the error of a write that needed `bytes` outside the WAL, if it is a refusal.
    #[cold]
    pub(super) fn note_write_error(&self, error: &Error, bytes: usize) {
        if !is_transient(error) || matches!(error, Error::Busy(_)) {
            return;
        }
        let free_bytes = self.free_bytes().unwrap_or(u64::MAX);
        let at_ns = self.clock.monotonic_ns();
        let mut refused = self.health.refused.lock();
        let bytes = refused.as_ref().map_or(0, |old| old.bytes).max(bytes as u64).min(PROBE_BYTES_MAX);
        let error = error.clone();
        let seq = self.published();
        *refused = Some(RefusedWrite { error, bytes, seq, free_bytes, at_ns, is_confirmed: false });
    }

    /// The error behind [`Problem::WritesRefused`].
    pub fn write_refusal(&self) -> Option<Error> {
        if self.health.is_deferred() {
            return self.transient_error();
        }
        self.health.check_writable().ok()?;
        if let Some(refusal) = self.recheck_refusal() {
            return Some(refusal);
        }
        // A writer gets the error of the background step that it would wait for.
        if let Some(error) = self.transient_error()
            && self.stall() == Stall::Stop
        {
            return Some(error);
        }
        // No writer may have come since the disk filled.
        if self.is_short_of_space() {
            return self.probe_wal().err().filter(Error::is_no_space);
        }
        None
    }

    /// The error of the last refused write, unless its cause has ended.
    fn recheck_refusal(&self) -> Option<Error> {
        let last = self.health.refused.lock().clone()?;
        let free_bytes = self.free_bytes().unwrap_or(u64::MAX);
        // `Busy` does not end a refusal: the work that writers wait for may free nothing.
        let lacks_space = free_bytes <= last.bytes
            || self.probe_wal().is_err()
            || (last.bytes > 0 && self.check_free_space(last.bytes).is_err());
        // A quota or a lack of file descriptors does not show in the free space, so its end needs another
        // sign.
        let may_have_ended = last.is_confirmed
            || self.published() > last.seq
            || free_bytes > last.free_bytes
            || self.clock.monotonic_ns().saturating_sub(last.at_ns) >= QUIET_NS;
        let mut refused = self.health.refused.lock();
        if refused.as_ref() == Some(&last) {
            *refused = (lacks_space || !may_have_ended)
                .then_some(RefusedWrite { is_confirmed: lacks_space, ..last });
        }
        refused.as_ref().map(|refused| refused.error.clone())
    }

    fn probe_wal(&self) -> Result<()> {
        let _commit = self.commit.lock();
        self.wal_reserve_error(|| Waiter::NewData).map_or(Ok(()), Err)
    }

    /// If writes are stopped, the milliseconds since the first call that found them so. A waiting writer
    /// calls it too.
    pub fn watch_stall(&self) -> Option<u64> {
        let is_stopped = self.health.check_writable().is_ok() && self.stall_after_flushes() == Stall::Stop;
        if !is_stopped {
            *self.health.stalled.lock() = None;
            return None;
        }
        let now = StallStart { published: self.published(), monotonic_ns: self.clock.monotonic_ns() };
        let mut stalled = self.health.stalled.lock();
        // After a write, it is another stall.
        let start = stalled.filter(|start| start.published == now.published).unwrap_or(now);
        *stalled = Some(start);
        Some(now.monotonic_ns.saturating_sub(start.monotonic_ns) / 1_000_000)
    }
}
