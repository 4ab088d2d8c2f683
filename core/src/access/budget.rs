//! Limits of non-blocking reads: where they may get bytes, and how much work they may do.
//!
//! A non-blocking read fails with [`Error::WouldBlock`] instead of waiting or exceeding its budget.
//! 1. The only file-system call that it makes is [`VfsFile::try_read_exact_at`], on a file that is already
//!    open. It may also ask whether that file supports [`VfsFile::start_read`].
//! 2. It takes no lock that any thread holds across I/O.
//! 3. Its failure changes nothing but statistics, and the blocking read then loads what was missing.

use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicBool, AtomicU64, Ordering};
use crate::vfs::{VfsFile, can_overlap_reads};

/// Where a read may get bytes that the engine does not cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadTier {
    /// Anywhere: the read may wait.
    Disk,
    /// Only from open files that have them in memory.
    Memory,
}

impl ReadTier {
    /// The largest block or filter that a non-blocking read loads. Copying and verifying a larger one takes
    /// as long as a disk read.
    const MEMORY_READ_BYTES_MAX: usize = 1 << 20;

    /// Returns the tier of a read. A read is non-blocking exactly if it has a budget.
    #[inline]
    pub(crate) const fn of(budget: Option<&ReadBudget>) -> Self {
        if budget.is_some() { Self::Memory } else { Self::Disk }
    }

    /// Fails unless the read may wait.
    pub(crate) fn check_may_wait(self) -> Result<()> {
        match self {
            Self::Disk => Ok(()),
            Self::Memory => Err(unnamed_miss()),
        }
    }

    /// Fails unless the read may load `len` bytes of a table at once. Call it before allocating the buffer.
    pub(crate) fn check_len(self, len: usize) -> Result<()> {
        if len <= Self::MEMORY_READ_BYTES_MAX { Ok(()) } else { self.check_may_wait() }
    }
}

/// Identifies a file, open or not: the address of its cache of handles, and its key there.
pub(crate) type FileId = (usize, u64);

/// Gives a fetch access to a file.
pub(crate) trait Loader: Send + Sync + 'static {
    /// Opens the file if necessary, and returns the result of `work`. False if it cannot be opened.
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool;
}

impl Loader for Arc<dyn VfsFile> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        work(&**self)
    }
}

/// Fills `buf` from an open file, if that needs no wait.
pub(crate) fn read_from_memory<L: Loader + Clone>(
    id: FileId,
    open: &L,
    buf: &mut [u8],
    offset: u64,
) -> Result<()> {
    if read_loaded(id, buf, offset) || open.with_file(&mut |file| file.try_read_exact_at(buf, offset)) {
        return Ok(());
    }
    // Reads that cannot overlap are faster on threads of their own.
    Err(miss((id, offset, buf.len()), || {
        open.with_file(&mut |file| can_overlap_reads(file)).then(|| open.clone())
    }))
}

/// Fills `buf` from a closed file, if a fetch has loaded those bytes. `loader` returns `None` if it cannot
/// load them.
#[cold]
pub(crate) fn read_closed<L: Loader>(
    id: FileId,
    buf: &mut [u8],
    offset: u64,
    loader: impl FnOnce() -> Option<L>,
) -> Result<()> {
    if read_loaded(id, buf, offset) { Ok(()) } else { Err(miss((id, offset, buf.len()), loader)) }
}

#[cfg(feature = "std")]
use super::fetch::{miss, read_loaded};

#[cfg(not(feature = "std"))]
const fn read_loaded(_: FileId, _: &mut [u8], _: u64) -> bool {
    false
}

#[cfg(not(feature = "std"))]
fn miss<L>(_: (FileId, u64, usize), _: impl FnOnce() -> Option<L>) -> Error {
    Error::WouldBlock
}

/// The error of a non-blocking read that needs the disk for more than the bytes of a file.
#[cold]
pub(crate) fn unnamed_miss() -> Error {
    #[cfg(feature = "std")]
    super::fetch::note_unnamed();
    Error::WouldBlock
}

/// The work that non-blocking reads may still do. After one has exceeded it, all fail until
/// [`ReadBudget::refill`].
///
/// It is meant for one thread at a time and uses only plain loads and stores. Concurrent use is safe but
/// undercounts.
#[doc(hidden)]
#[derive(Debug)]
pub struct ReadBudget {
    rows_max: u64,
    value_bytes_max: u64,
    rows: AtomicU64,
    value_bytes: AtomicU64,
    /// See [`ReadBudget::for_part`].
    is_for_part: AtomicBool,
}

impl ReadBudget {
    /// A full budget. A row is a point read, the creation of a scan, a source with range deletes in its
    /// range, or a key that it visits, whether or not it returns it.
    pub fn new(rows: u64, value_bytes: u64) -> Self {
        Self {
            rows_max: rows,
            value_bytes_max: value_bytes,
            rows: AtomicU64::new(rows),
            value_bytes: AtomicU64::new(value_bytes),
            is_for_part: AtomicBool::new(false),
        }
    }

    /// Makes the budget full again.
    #[inline]
    pub fn refill(&self) {
        self.rows.store(self.rows_max, Ordering::Relaxed);
        self.value_bytes.store(self.value_bytes_max, Ordering::Relaxed);
    }

    /// Runs a point read whose caller needs only a part of the value, and accounts for that part itself. A
    /// value in the cache is shared without a copy, so it is not charged.
    pub fn for_part<T>(&self, read: impl FnOnce() -> T) -> T {
        self.is_for_part.store(true, Ordering::Relaxed);
        let result = read();
        self.is_for_part.store(false, Ordering::Relaxed);
        result
    }

    pub(crate) fn is_for_part(&self) -> bool {
        self.is_for_part.load(Ordering::Relaxed)
    }

    /// Whether it allows no further read.
    pub fn is_spent(&self) -> bool {
        self.rows.load(Ordering::Relaxed) == 0
    }

    #[inline]
    fn spend(&self, left: &AtomicU64, amount: u64) -> Result<()> {
        let Some(rest) = left.load(Ordering::Relaxed).checked_sub(amount) else {
            self.rows.store(0, Ordering::Relaxed);
            self.value_bytes.store(0, Ordering::Relaxed);
            return Err(Error::WouldBlock);
        };
        left.store(rest, Ordering::Relaxed);
        Ok(())
    }
}

/// Charges `rows` to the budget, if there is one.
#[inline]
pub(crate) fn spend_rows(budget: Option<&ReadBudget>, rows: usize) -> Result<()> {
    budget.map_or(Ok(()), |budget| budget.spend(&budget.rows, rows as u64))
}

/// Charges a value to the budget, if there is one. Call it before copying the value.
#[inline]
pub(crate) fn spend_value(budget: Option<&ReadBudget>, bytes: usize) -> Result<()> {
    budget.map_or(Ok(()), |budget| budget.spend(&budget.value_bytes, bytes as u64))
}
