//! [`StdMap`]: a shared, writable map of a file, behind bounds-checked copies.
//!
//! Invariants:
//! 1. No reference into the map is ever made: bytes go in and out by copies through raw pointers, so that
//!    concurrent stores to disjoint ranges and changes made through the file itself are no aliasing errors.
//! 2. A map exists only on file systems that are known to keep `fallocate`'s promise, over blocks that the
//!    file has. Elsewhere a store on a full disk would end the process with SIGBUS, so mapping answers
//!    [`IoErrorKind::Unsupported`] and callers write positionally.
//! 3. A page fault on a failing disk also raises SIGBUS. So a store touches only pages that the kernel has
//!    just made writable through a call that can fail. All other stores, and all during a flush, are
//!    positional writes. The risk that remains: the kernel writes such a page back within [`WRITABLE_MS`],
//!    and the disk fails in that time too.
//! 4. After an error, every store and flush fails.
//!
//! Which file systems: ext2, ext3, ext4, f2fs and tmpfs overwrite blocks they have without asking for new
//! ones (f2fs moves them, out of space that it sets aside). Left out are
//! - btrfs and xfs: after a copy by reference, which anybody can make at any time, both names share the
//!   blocks, and the next store to one needs a new block. btrfs copies on write at all times;
//! - overlayfs, found in containers, as the layer that files are in may be one of these;
//! - network and FUSE file systems, of which nothing can be known.
#![allow(unsafe_code)]

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult, VfsMap};

use crate::root::Root;
use crate::sys::{from_errno, from_io};

/// `f_type` of ext2, ext3, ext4 (one number), f2fs, tmpfs.
const SUPPORTED_FILE_SYSTEMS: [u64; 3] = [0xef53, 0xf2f5_2010, 0x0102_1994];

/// The largest flush that counts as small, compared with the pieces in which the kernel caches pages.
const SMALL_FLUSH_BYTES: u64 = 64 << 10;
/// The number of stores after a flush that are positional writes. A flush write-protects each page of the
/// map, and interrupts the other CPUs for it; where flushes follow closely, these calls cost less than that.
const POSITIONAL_STORES: u8 = 64;
/// How long pages count as writable after they were populated.
const WRITABLE_MS: u64 = 10;
/// The most that is populated beyond a store. Populated pages are dirty, so it is less soon after a flush.
const AHEAD_BYTES_MAX: u64 = 128 << 10;
/// The smallest page size.
const PAGE_BYTES: u64 = 4096;

/// Whether the operator has ruled out all maps.
pub(crate) fn is_turned_off() -> bool {
    std::env::var_os("NOKV_MMAP").is_some_and(|value| value == "0")
}

/// Returns the coarse monotonic clock in milliseconds, which costs a few nanoseconds. It is read through
/// libc, because rustix's way crashes under Valgrind.
fn now_ms() -> u64 {
    let mut now = std::mem::MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the call writes only to `now`, and zeros are a valid `timespec`. Linux always has this clock.
    let now = unsafe {
        libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, now.as_mut_ptr());
        now.assume_init()
    };
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// A mapped file. Its counters change what stores and flushes cost, not what they do.
pub(crate) struct StdMap {
    map: MmapRaw,
    file: Arc<File>,
    root: Option<Arc<Root>>,
    /// The number of small flushes since the last large one, capped at 2.
    small_flushes: AtomicU8,
    /// What is left of [`POSITIONAL_STORES`].
    positional: AtomicU8,
    /// The highest end offset of a partial flush.
    flushed_to: AtomicU64,
    /// Flushes in progress.
    flushing: AtomicU32,
    /// The page range that was populated last: its first page in the high half, and its end page in the low
    /// half.
    writable: AtomicU64,
    writable_until_ms: AtomicU64,
    failure: OnceLock<IoError>,
}

impl StdMap {
    /// Maps the first `len` bytes, which the file has.
    pub(crate) fn new(file: &Arc<File>, len: u64, root: Option<Arc<Root>>) -> IoResult<Self> {
        let stat = rustix::fs::fstatfs(&**file).map_err(from_errno)?;
        if is_turned_off() || !SUPPORTED_FILE_SYSTEMS.contains(&(stat.f_type as u64 & 0xffff_ffff)) {
            return Err(IoError::new(IoErrorKind::Unsupported));
        }
        // Fewer blocks than bytes: there are holes, or a compressing file system.
        let blocks = file.metadata().map_err(from_io)?.blocks();
        if blocks.saturating_mul(512) < len {
            return Err(IoError::new(IoErrorKind::Unsupported));
        }
        let len = usize::try_from(len).map_err(|_| IoError::new(IoErrorKind::InvalidInput))?;
        let map = MmapOptions::new().len(len).map_raw(&**file).map_err(from_io)?;
        // A page fault reads ahead in large pieces, which would be wrong if small flushes follow.
        let map = Self { positional: POSITIONAL_STORES.into(), ..Self::of(map, Arc::clone(file), root) };
        if map.populate(0, 0) { Ok(map) } else { Err(IoError::new(IoErrorKind::Unsupported)) }
    }

    fn of(map: MmapRaw, file: Arc<File>, root: Option<Arc<Root>>) -> Self {
        Self {
            map,
            file,
            root,
            small_flushes: 0.into(),
            positional: 0.into(),
            flushed_to: 0.into(),
            flushing: 0.into(),
            writable: 0.into(),
            writable_until_ms: 0.into(),
            failure: OnceLock::new(),
        }
    }

    fn check(&self) -> IoResult<()> {
        self.failure.get().map_or(Ok(()), |error| Err(*error))
    }

    fn fail(&self, error: IoError) -> IoError {
        *self.failure.get_or_init(|| error)
    }

    /// Whether a store to `offset..end` may go through the map. Populates its pages if necessary.
    #[inline]
    fn may_touch(&self, offset: u64, end: u64) -> bool {
        let left = self.positional.load(Ordering::Relaxed);
        if left > 0 || self.flushing.load(Ordering::Relaxed) > 0 {
            self.positional.store(left.saturating_sub(1), Ordering::Relaxed);
            return false;
        }
        let now = now_ms();
        let pages = self.writable.load(Ordering::Relaxed);
        let is_recent = now < self.writable_until_ms.load(Ordering::Relaxed);
        if is_recent && (pages >> 32) * PAGE_BYTES <= offset && end <= u64::from(pages as u32) * PAGE_BYTES {
            return true;
        }
        let unflushed = end.saturating_sub(self.flushed_to.load(Ordering::Relaxed));
        let to = if is_recent { self.len().min(end + AHEAD_BYTES_MAX.min(unflushed / 4)) } else { end };
        let Ok(end_page) = u32::try_from(to.div_ceil(PAGE_BYTES)) else { return false };
        let is_populated = self.populate(offset, to - offset);
        if is_populated {
            self.writable.store((offset / PAGE_BYTES) << 32 | u64::from(end_page), Ordering::Relaxed);
            self.writable_until_ms.store(now + WRITABLE_MS, Ordering::Relaxed);
        }
        is_populated
    }

    /// Advises the kernel after a flush of `len` new bytes. Linux caches sequentially touched pages in pieces
    /// of up to megabytes, which are quick to store to but are written whole. So where one small flush
    /// follows another, it asks for pages to be cached singly.
    fn advise(&self, len: u64) {
        let before = self.small_flushes.load(Ordering::Relaxed);
        let now = if len <= SMALL_FLUSH_BYTES { (before + 1).min(2) } else { 0 };
        if now != before {
            self.small_flushes.store(now, Ordering::Relaxed);
            let _ = self.map.advise(if now == 2 { Advice::Random } else { Advice::Normal });
        }
    }

    /// A positional store. The kernel caches what one call writes as one piece, so zeros, which reserve space
    /// for small stores, are written page by page.
    fn write(&self, offset: u64, bytes: &[u8]) -> IoResult<()> {
        let piece =
            if nokv_core::formats::bytes::used_len(bytes) == 0 { PAGE_BYTES as usize } else { bytes.len() };
        let mut pieces = bytes.chunks(piece).zip((offset..).step_by(piece));
        pieces.try_for_each(|(bytes, at)| crate::file::write_all(&self.file, bytes, at))
    }

    /// Takes the pages of a range out of the map in one step. A flush would do it page by page, in up to ten
    /// times the time.
    fn drop_pages(&self, offset: u64, len: u64) {
        // SAFETY: the map is shared and of a file, so the bytes stay in the page cache, marked as changed,
        // and the next access finds them there. The range lies within the map, whose length is a `usize`.
        let _ = unsafe {
            self.map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset as usize, len as usize)
        };
    }

    fn memory(&self) -> Memory {
        Memory { start: self.map.as_mut_ptr(), len: self.map.len() }
    }
}

/// Memory that bytes are copied into and out of. It is separate from the mapping so that Miri, which cannot
/// map files, can check the copies.
#[derive(Clone, Copy)]
struct Memory {
    start: *mut u8,
    len: usize,
}

impl Memory {
    /// Where `len` bytes at `offset` are, which must lie within.
    fn address(self, offset: u64, len: usize) -> *mut u8 {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.checked_add(len);
        assert!(
            end.is_some_and(|end| end <= self.len),
            "{len} bytes at {offset} are outside of a map of {} bytes",
            self.len
        );
        self.start.wrapping_add(start)
    }

    /// Copies `bytes` to `offset`.
    ///
    /// # Safety
    /// The memory is alive and writable, no slice of it exists, and nobody else copies to or from these bytes
    /// meanwhile.
    unsafe fn store(self, offset: u64, bytes: &[u8]) {
        let address = self.address(offset, bytes.len());
        // SAFETY: `address` checked that the range lies within; `bytes` cannot overlap memory that no slice
        // of exists.
        unsafe { core::ptr::copy_nonoverlapping(bytes.as_ptr(), address, bytes.len()) }
    }

    /// Copies what is at `offset` to `buf`.
    ///
    /// # Safety
    /// As [`Memory::store`]; others may load the same bytes.
    unsafe fn load(self, offset: u64, buf: &mut [u8]) {
        let address = self.address(offset, buf.len());
        // SAFETY: as in `store`, with source and target exchanged; `buf` is exclusively ours.
        unsafe { core::ptr::copy_nonoverlapping(address.cast_const(), buf.as_mut_ptr(), buf.len()) }
    }
}

impl VfsMap for StdMap {
    fn store(&self, offset: u64, bytes: &[u8]) {
        // Reached through a wrapper that does not forward `try_store`. Returning would acknowledge a lost
        // write.
        self.try_store(offset, bytes)
            .unwrap_or_else(|error| panic!("a store to a mapped file failed: {error}"));
    }

    fn try_store(&self, offset: u64, bytes: &[u8]) -> IoResult<()> {
        self.check()?;
        // Checks the bounds.
        self.memory().address(offset, bytes.len());
        if !self.may_touch(offset, offset + bytes.len() as u64) {
            // Both ways lead to the same page cache.
            return self.write(offset, bytes).map_err(|error| self.fail(error));
        }
        // SAFETY: `self` keeps the mapping, which is writable, and hands out no slice of it. Callers store no
        // overlapping ranges at once (contract of `VfsMap`), so no other copy touches these bytes.
        unsafe { self.memory().store(offset, bytes) };
        Ok(())
    }

    fn load(&self, offset: u64, buf: &mut [u8]) {
        // SAFETY: as in `store`. Callers load bytes that nobody stores at the same time: they read behind a
        // published position.
        unsafe { self.memory().load(offset, buf) }
    }

    /// `msync`. On Linux it ends in the same call of the file system as `fdatasync`, for a range: it covers
    /// positional writes too, and the metadata that reading needs, and it reports write-back errors of the
    /// whole file.
    fn flush(&self, offset: u64, len: u64) -> IoResult<()> {
        let end = offset.checked_add(len).filter(|end| *end <= self.len());
        let end = end.ok_or(IoError::new(IoErrorKind::InvalidInput))?;
        self.check()?;
        self.flushing.fetch_add(1, Ordering::Relaxed);
        // A flush of the whole map, as after an open, does not say where stores go on.
        let reached = if len == self.len() { 0 } else { end };
        let new_from = self.flushed_to.fetch_max(reached, Ordering::Relaxed).clamp(offset, end);
        self.advise(end - new_from);
        if self.positional.swap(POSITIONAL_STORES, Ordering::Relaxed) == 0 {
            self.drop_pages(new_from, end - new_from);
        }
        // Within the map, whose length is a `usize`.
        self.map.flush_range(offset as usize, len as usize).map_err(|error| self.fail(from_io(error)))?;
        self.writable.store(0, Ordering::Relaxed);
        self.flushing.fetch_sub(1, Ordering::Relaxed);
        self.root.as_deref().map_or(Ok(()), Root::check)
    }

    /// `MADV_POPULATE_WRITE`, which Linux has since 5.14.
    fn populate(&self, offset: u64, len: u64) -> bool {
        // Within the map, whose length is a `usize`.
        offset.checked_add(len).is_some_and(|end| end <= self.len())
            && self.map.advise_range(Advice::PopulateWrite, offset as usize, len as usize).is_ok()
    }

    fn len(&self) -> u64 {
        self.map.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Shared(Memory);

    // SAFETY: the threads of the test copy disjoint ranges.
    unsafe impl Sync for Shared {}

    #[test]
    fn concurrent_copies_to_disjoint_ranges_do_not_interfere() {
        let mut bytes = vec![0u8; 64];
        let memory = Shared(Memory { start: bytes.as_mut_ptr(), len: 64 });
        std::thread::scope(|scope| {
            for t in 0..4u8 {
                let memory = &memory;
                scope.spawn(move || {
                    let at = u64::from(t) * 16;
                    let mut back = [0; 15];
                    // SAFETY: each thread has 16 bytes of its own, and the vector is not touched meanwhile.
                    unsafe {
                        memory.0.store(at + 1, &[t + 1; 15]);
                        memory.0.load(at + 1, &mut back);
                    }
                    assert_eq!(back, [t + 1; 15]);
                });
            }
        });
        let want: Vec<u8> = (0..64).map(|i| if i % 16 == 0 { 0 } else { i / 16 + 1 }).collect();
        assert_eq!(bytes, want);
    }

    /// A mapped file whose positional writes fail.
    fn failing_map() -> (tempfile::NamedTempFile, StdMap) {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, [1; 8]).expect("its bytes");
        let map = MmapOptions::new().map_raw(file.as_file()).expect("a map");
        let read_only = Arc::new(File::open(&file).expect("a handle to read"));
        (file, StdMap::of(map, read_only, None))
    }

    #[test]
    #[cfg_attr(miri, ignore = "Miri has no maps of files")]
    fn failed_positional_store_fails_later_calls_and_never_touches_the_map() {
        let (file, map) = failing_map();
        map.flush(0, 8).expect("a flush");
        assert!((0..=POSITIONAL_STORES).all(|_| map.try_store(2, &[9; 4]).is_err()));
        assert!(std::panic::catch_unwind(|| map.store(2, &[9; 4])).is_err() && map.flush(2, 4).is_err());
        assert_eq!(map.populate(2, 6), map.populate(0, 0), "an empty range tells whether the kernel can");
        assert!(!map.populate(2, 7));
        assert_eq!(std::fs::read(&file).expect("its bytes"), [1; 8]);
    }

    #[test]
    #[cfg_attr(miri, ignore = "Miri has no maps of files")]
    fn store_to_a_page_that_cannot_be_faulted_in_fails_without_a_signal() {
        let (file, map) = failing_map();
        assert_eq!(map.try_store(0, &[9]).is_ok(), map.populate(0, 0));
        map.writable_until_ms.store(now_ms(), Ordering::Relaxed);
        file.as_file().set_len(0).expect("a truncation");
        assert!(map.try_store(2, &[9; 4]).is_err());
    }

    #[test]
    fn accesses_stay_within_the_bounds_of_the_map() {
        let mut bytes = [7u8; 8];
        let memory = Memory { start: bytes.as_mut_ptr(), len: 8 };
        for (offset, len) in [(8, 1), (0, 9), (7, 2), (u64::MAX, 1), (u64::MAX, 0), (usize::MAX as u64, 2)] {
            let address = std::panic::catch_unwind(|| memory.address(offset, len));
            assert!(address.is_err(), "{len} bytes at {offset}");
        }
        // SAFETY: no byte is copied.
        unsafe { memory.store(8, &[]) };
        assert_eq!(bytes, [7; 8]);
    }
}
