//! Overlapped disk reads: non-blocking reads name the blocks that they miss, and those are loaded together.
//!
//! ```text
//! enter   until the scope ends, the thread's non-blocking reads record their misses, and find the loaded blocks
//! load    starts the reads of all missed blocks, then waits for them; it may run on any thread
//! ```
//! The caller repeats both until its reads succeed. So it waits once for each level of index, data block and
//! value log, however many keys it reads.
//!
//! 1. Blocks are stored bytes of immutable file ranges. They cannot become stale, and the retry verifies
//!    them.
//! 2. A fetch reports no error. After a failure it names no more blocks, and the caller's blocking read
//!    reports the cause.
//! 3. The scope is thread-local, because the reads below one command pass through cursors that outlive any
//!    borrow.

use core::cell::RefCell;
use core::marker::PhantomData;
use std::collections::BTreeMap;

use super::budget::{FileId, Loader, ReadBudget};
use crate::error::{Error, Result};

/// Limits of the blocks that one load reads for one fetch.
const MISSED_MAX: usize = 1024;
const MISSED_BYTES_MAX: usize = 16 << 20;
/// The most bytes that [`overlapped`] keeps between rounds, and the largest value that it overlaps.
const OVERLAPPED_BYTES_MAX: usize = 4 << 20;
/// The most loads that a caller should wait for before it reads with blocking calls.
pub const ROUNDS_MAX: u32 = 8;

thread_local! {
    static CURRENT: RefCell<Option<Fetch>> = const { RefCell::new(None) };
}

/// A file, an offset and a length.
type BlockId = (FileId, u64, usize);

/// What the reads of a scope have missed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missed {
    /// No read has needed the disk. One may still have exceeded its budget.
    #[default]
    Nothing,
    /// Only a blocking read can continue, for example because a table has never been read.
    Unnamed,
    /// A retry after [`Fetch::load`] gets further.
    Blocks,
}

/// The missed and the loaded blocks of one caller. It must not outlive their databases.
#[derive(Default)]
pub struct Fetch {
    missed: BTreeMap<BlockId, Box<dyn Loader>>,
    missed_bytes: usize,
    loaded: BTreeMap<BlockId, Vec<u8>>,
    status: Missed,
    has_failed: bool,
}

// Nothing is written through the handles.
impl std::panic::UnwindSafe for Fetch {}
impl std::panic::RefUnwindSafe for Fetch {}

impl core::fmt::Debug for Fetch {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Fetch({} missed, {} loaded)", self.missed.len(), self.loaded.len())
    }
}

/// See [`Fetch::enter`]. Scopes nest.
pub struct Scope {
    outer: Option<Fetch>,
    thread: PhantomData<*const ()>,
}

impl Scope {
    /// Ends the scope, and returns its fetch.
    #[inline]
    pub fn leave(self) -> Fetch {
        CURRENT.take().unwrap_or_default()
    }
}

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
    }
}

impl Fetch {
    /// Makes the non-blocking reads of this thread use this fetch.
    #[inline]
    pub fn enter(self) -> Scope {
        Scope { outer: CURRENT.replace(Some(self)), thread: PhantomData }
    }

    /// Runs `reads` in the current scope, and returns what they have missed.
    #[inline]
    pub fn observe<T>(reads: impl FnOnce() -> T) -> (T, Missed) {
        // What earlier reads have missed says nothing about these.
        Self::take_missed();
        let result = reads();
        (result, Self::take_missed())
    }

    #[inline]
    fn take_missed() -> Missed {
        with_current(|fetch| core::mem::take(&mut fetch.status)).unwrap_or_default()
    }

    /// Whether [`Fetch::load`] would help a retry.
    pub fn has_blocks_to_load(&self) -> bool {
        !self.missed.is_empty() && !self.has_failed
    }

    /// Reads the missed blocks of all `fetches`, with one wait for the disk. Each keeps up to
    /// `kept_bytes_max` for its retries; the operating system probably caches the rest.
    pub fn load(fetches: &mut [Self], kept_bytes_max: usize) {
        Self::load_while(fetches, kept_bytes_max, &|_| true);
    }

    /// As [`Fetch::load`], but stops waiting for a fetch once `is_wanted` is false for its index.
    pub fn load_while(fetches: &mut [Self], kept_bytes_max: usize, is_wanted: &dyn Fn(usize) -> bool) {
        let missed = || fetches.iter().flat_map(|fetch| &fetch.missed);
        for ((_, offset, len), file) in missed().skip(1) {
            file.with_file(&mut |file| file.start_read(*offset, *len as u64));
        }
        for (at, fetch) in fetches.iter_mut().enumerate() {
            fetch.wait(kept_bytes_max, || is_wanted(at));
        }
    }

    fn wait(&mut self, kept_bytes_max: usize, is_wanted: impl Fn() -> bool) {
        let mut kept: usize = self.loaded.keys().map(|(_, _, len)| len).sum();
        if kept + core::mem::take(&mut self.missed_bytes) > kept_bytes_max {
            self.loaded = BTreeMap::new();
            kept = 0;
        }
        for (id @ (_, offset, len), file) in
            core::mem::take(&mut self.missed).into_iter().take_while(|_| is_wanted())
        {
            let mut bytes = vec![0; len];
            if !file.with_file(&mut |file| file.read_exact_at(&mut bytes, offset).is_ok()) {
                self.has_failed = true;
                return;
            }
            if kept + len <= kept_bytes_max {
                kept += len;
                self.loaded.insert(id, bytes);
            }
        }
    }

    /// Adds a block to those that the next load reads. Returns `Unnamed` if only a blocking read can get it.
    fn name<L: Loader>(&mut self, id: BlockId, loader: impl FnOnce() -> Option<L>) -> Missed {
        if self.missed.contains_key(&id) {
            return Missed::Blocks;
        }
        let is_full = self.missed.len() >= MISSED_MAX || self.missed_bytes + id.2 > MISSED_BYTES_MAX;
        let Some(file) = loader() else { return Missed::Unnamed };
        if is_full || self.has_failed {
            return Missed::Unnamed;
        }
        self.missed_bytes += id.2;
        self.missed.insert(id, Box::new(file));
        Missed::Blocks
    }
}

fn with_current<T>(work: impl FnOnce(&mut Fetch) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.borrow_mut().as_mut().map(work)).ok()?
}

/// Fills `buf` from the loaded blocks, if they have it.
pub(super) fn read_loaded(file: FileId, buf: &mut [u8], offset: u64) -> bool {
    let id = (file, offset, buf.len());
    with_current(|fetch| fetch.loaded.get(&id).map(|bytes| buf.copy_from_slice(bytes))).flatten().is_some()
}

/// Records a miss, and returns its error.
pub(super) fn miss<L: Loader>(id: BlockId, loader: impl FnOnce() -> Option<L>) -> Error {
    with_current(|fetch| fetch.status = fetch.status.max(fetch.name(id, loader)));
    Error::WouldBlock
}

/// Records a miss that names no block.
pub(super) fn note_unnamed() {
    with_current(|fetch| fetch.status = fetch.status.max(Missed::Unnamed));
}

/// Calls `read` for each of `0..count` until it has succeeded once, so that the disk reads overlap. `read`
/// may wait only if it gets no budget.
pub fn overlapped(
    count: usize,
    read: &mut dyn FnMut(usize, Option<&ReadBudget>) -> Result<()>,
) -> Result<()> {
    let budget = ReadBudget::new(u64::MAX, OVERLAPPED_BYTES_MAX as u64);
    for first in (0..count).step_by(MISSED_MAX / 4) {
        let mut fetch = Fetch::default();
        let mut due = Vec::from_iter((first..count).take(MISSED_MAX / 4));
        for _ in 0..ROUNDS_MAX {
            // A single read has nothing to overlap with, so it is left to the blocking reads below.
            if due.len() < 2 {
                break;
            }

            let scope = fetch.enter();
            for at in core::mem::take(&mut due) {
                budget.refill();
                match (read(at, Some(&budget)), Fetch::take_missed()) {
                    (Err(Error::WouldBlock), Missed::Blocks) => due.push(at),
                    (Err(Error::WouldBlock), _) => read(at, None)?,
                    (result, _) => result?,
                }
            }
            fetch = scope.leave();

            if due.len() > 1 {
                Fetch::load(core::slice::from_mut(&mut fetch), OVERLAPPED_BYTES_MAX);
            }
        }

        for at in due {
            read(at, None)?;
        }
    }
    Ok(())
}
