//! The files of one database in which reads have failed. Any thread may call it; a read that succeeds never
//! does.
//!
//! 1. Corruption is kept while its file is part of the database.
//! 2. Any other error also ends after [`QUIET_NS`] without another one: only a read could show that the disk
//!    works again.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use nokv_formats::TableId;

use crate::clock::Clock;
use crate::error::Error;
use crate::sync::{Arc, Mutex};
use crate::vfs::IoErrorKind;

/// How long an error is reported if its cause cannot be checked.
pub(crate) const QUIET_NS: u64 = 30_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DataFile {
    Table(TableId),
    /// A bucket and a segment of the value log.
    Values(u16, u32),
}

pub(crate) struct ReadFaults {
    clock: Arc<dyn Clock>,
    /// Each file's error, and the monotonic time in nanoseconds at which it ends.
    by_file: Mutex<BTreeMap<DataFile, (Error, u64)>>,
}

/// Whether a read's error means that data is lost.
pub(crate) fn is_damage(error: &Error) -> bool {
    error.is_corrupt() || matches!(error, Error::Io { source, .. } if source.kind == IoErrorKind::NotFound)
}

impl ReadFaults {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, by_file: Mutex::default() }
    }

    /// Records a failed read of `file`. Errors other than corruption, I/O errors and `Unsupported` are
    /// ignored.
    #[cold]
    pub(crate) fn note(&self, file: DataFile, error: &Error) {
        let until_ns = match error {
            _ if is_damage(error) => u64::MAX,
            Error::Io { .. } | Error::Unsupported { .. } => {
                self.clock.monotonic_ns().saturating_add(QUIET_NS)
            }
            _ => return,
        };
        let mut by_file = self.by_file.lock();
        if by_file.get(&file).is_none_or(|(_, old_ns)| *old_ns < until_ns) {
            by_file.insert(file, (error.clone(), until_ns));
        }
    }

    /// Whether no failure is recorded. Only [`ReadFaults::current`] forgets those that have ended.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_file.lock().is_empty()
    }

    /// One error for each file that still has one. `live` lists the files of the database, and runs without
    /// the lock.
    pub(crate) fn current(&self, live: impl FnOnce() -> Vec<DataFile>) -> Vec<Error> {
        // ORDER: before the listing, which would lack a file that is created and fails meanwhile.
        let mut gone = self.by_file.lock().clone();
        if gone.is_empty() {
            return Vec::new();
        }
        for file in live().iter() {
            drop(gone.remove(file));
        }
        let now_ns = self.clock.monotonic_ns();
        let mut by_file = self.by_file.lock();
        by_file.retain(|file, (_, until_ns)| now_ns < *until_ns && !gone.contains_key(file));
        by_file.values().map(|(error, _)| error.clone()).collect()
    }
}
