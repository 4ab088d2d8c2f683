//! A writable segment file. Uses mmap if available, and positional writes otherwise.
//!
//! Used by [`super::tail`] and recovery. Invariants:
//! 1. The file is fully allocated before it is renamed into place, so an mmap store cannot run out of space.
//! 2. The header is written whole, under its lock, in one 64-byte store.
//! 3. Ranges stored at once by different threads never overlap: frames are stored under the append lock,
//!    headers under the header's.
//! 4. In a recycled file, zeros follow the last frame up to a page boundary. They are stored before the frame
//!    and synced with it, so a reader meets the old bytes only after a power failure.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use core::ops::Range;

use nokv_formats::bytes::used_len;
use nokv_formats::walfs::{FLAG_SEALED, HEADER_BYTES, SegmentHeader, segment_file_name};

use super::populate;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::planted::{self, Bug};
use crate::sync::{AtomicU64, Mutex, Ordering};
use crate::vfs::{IoError, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, VfsMap, join};

/// Zeros are written in pieces of this size.
const ZERO_PIECE_BYTES: usize = 64 << 10;
/// Syncs up to this size benefit from pre-zeroing.
const SMALL_SYNC_BYTES: u64 = 16 << 10;
/// Bytes to pre-zero.
const AHEAD_BYTES: u64 = 64 << 10;
/// A recycled file is zeroed in whole pages, which the kernel need not read first.
const PAGE_BYTES: u64 = 4096;
static ZERO_PAGE: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];
/// Recycling pays if a segment is synced at least this often, and once per [`BYTES_PER_SYNC_MAX`] on average.
const SYNCS_MIN: u64 = 8;
const BYTES_PER_SYNC_MAX: u64 = 256 << 10;

/// Parameters of a new segment.
pub(crate) struct Shape<'a> {
    pub dir: &'a str,
    pub ext: &'a str,
    pub bytes: u64,
    pub header: SegmentHeader,
}

pub(crate) struct Segment<V: Vfs> {
    pub number: u32,
    /// The file size, which records never exceed.
    pub capacity: u64,
    pub path: String,
    /// Whether the file still holds bytes of an earlier segment.
    pub is_recycled: bool,
    file: V::File,
    /// Whether its blocks are taken only as it is written.
    pub is_sparse: bool,
    map: Option<Box<dyn VfsMap>>,
    header: Mutex<SegmentHeader>,
    /// A lock-free copy of the header field, read on every append.
    first_log_index: AtomicU64,
    /// The offset before which everything is durable. Written by the holder of the flush lock only.
    flushed: AtomicU64,
    /// The offset up to which zeros were stored. Written under the append lock only.
    zeroed: AtomicU64,
    syncs: AtomicU64,
    /// The offset up to which pages were populated; the capacity if that is unsupported.
    populated: AtomicU64,
}

impl<V: Vfs> Segment<V> {
    /// Creates segment `number` atomically, through a temporary file.
    ///
    /// ORDER: allocate, write the header, sync the file, rename, sync the directory. No write to the segment
    /// may be acknowledged before this returns.
    pub fn create(fs: &V, shape: &Shape<'_>, number: u32) -> Result<Self> {
        let path = join(shape.dir, &segment_file_name(number, shape.ext));
        let temporary = format!("{path}.tmp");
        let file = match fs.create(&temporary) {
            Err(e) if e.kind == IoErrorKind::AlreadyExists => {
                // Left by a crash during this function.
                fs.unlink(&temporary).at(IoOp::Unlink.name(), &temporary)?;
                fs.create(&temporary)
            }
            other => other,
        }
        .at(IoOp::Create.name(), &temporary)?;
        let made = Self::fill_new(fs, &file, shape, &temporary, &path);
        if let Err(e) = made {
            // Best effort: the name is removed by the next attempt otherwise.
            let _ = fs.unlink(&temporary);
            return Err(e);
        }
        Self::of_renamed(fs, shape, number, path, file)
    }

    /// Like [`Segment::create`], but reuses the file `spare`. Returns `None` if it has another size or
    /// another user.
    pub fn recycle(fs: &V, shape: &Shape<'_>, number: u32, spare: &str) -> Result<Option<Self>> {
        let file = fs.open(spare, OpenMode::ReadWrite).at(IoOp::Open.name(), spare)?;
        if !file.is_exclusive() || file.size().at("size", spare)? != shape.bytes {
            return Ok(None);
        }
        let zeroed = PAGE_BYTES.min(shape.bytes);
        let mut start = shape.header.to_bytes().to_vec();
        if !planted::is(Bug::OldRecordsReplayed) {
            start.resize(zeroed as usize, 0);
        }
        let path = join(shape.dir, &segment_file_name(number, shape.ext));
        Self::write_and_rename(fs, &file, &start, spare, &path)?;
        let segment = Self::of_renamed(fs, shape, number, path, file)?;
        Ok(Some(Self { is_recycled: true, zeroed: AtomicU64::new(zeroed), ..segment }))
    }

    /// Makes the name of a new segment durable, and maps it.
    fn of_renamed(fs: &V, shape: &Shape<'_>, number: u32, path: String, file: V::File) -> Result<Self> {
        if !planted::is(Bug::LogNameNotSynced) {
            fs.sync_dir(shape.dir).at(IoOp::SyncLogDir.name(), shape.dir)?;
        }
        let map = map_of(fs, &file, shape.bytes);
        Ok(Self::new(number, shape.bytes, path, file, map, shape.header))
    }

    fn fill_new(fs: &V, file: &V::File, shape: &Shape<'_>, temporary: &str, path: &str) -> Result<()> {
        match file.allocate(0, shape.bytes) {
            Err(e) if e.kind == IoErrorKind::Unsupported => file.set_len(shape.bytes),
            other => other,
        }
        .at(IoOp::Allocate.name(), temporary)?;
        Self::write_and_rename(fs, file, &shape.header.to_bytes(), temporary, path)
    }

    fn write_and_rename(fs: &V, file: &V::File, start: &[u8], temporary: &str, path: &str) -> Result<()> {
        file.write_at(start, 0).at(IoOp::Write.name(), temporary)?;
        file.sync().at(IoOp::Sync.name(), temporary)?;
        match fs.rename_noreplace(temporary, path) {
            Err(e) if e.kind == IoErrorKind::Unsupported => rename_if_absent(fs, temporary, path),
            other => other,
        }
        .at(IoOp::Rename.name(), path)
    }

    /// Opens a segment for more records. A file that is shorter than its allocated size should be grown
    /// first.
    pub fn open(fs: &V, path: String, number: u32, capacity: u64, header: SegmentHeader) -> Result<Self> {
        let file = fs.open(&path, OpenMode::ReadWrite).at(IoOp::Open.name(), &path)?;
        // mmap stores need allocated blocks. Without preallocation support, the file stays unmapped.
        let map = if fs.capabilities().maps {
            match file.allocate(0, capacity) {
                Ok(()) => map_of(fs, &file, capacity),
                // XFS asks for free space even if all blocks are there.
                Err(e) if matches!(e.kind, IoErrorKind::Unsupported | IoErrorKind::NoSpace) => None,
                Err(e) => return Err(Error::io(IoOp::Allocate.name(), &path, e)),
            }
        } else {
            None
        };
        Ok(Self::new(number, capacity, path, file, map, header))
    }

    fn new(
        number: u32,
        capacity: u64,
        path: String,
        file: V::File,
        map: Option<Box<dyn VfsMap>>,
        header: SegmentHeader,
    ) -> Self {
        let can_populate = map.as_ref().is_some_and(|map| map.populate(0, 0));
        Self {
            number,
            capacity,
            path,
            is_recycled: false,
            is_sparse: file.allocated_bytes().is_some_and(|held| held < capacity / 2),
            file,
            map,
            header: Mutex::new(header),
            first_log_index: AtomicU64::new(header.first_log_index),
            flushed: AtomicU64::new(HEADER_BYTES as u64),
            zeroed: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            populated: AtomicU64::new(if can_populate { 0 } else { capacity }),
        }
    }

    /// Whether an overwrite is known to need no new blocks. Only such files can be mapped.
    pub const fn overwrites_in_place(&self) -> bool {
        self.map.is_some()
    }

    /// Whether a log that is used like this segment gains from recycling.
    pub fn favors_recycling(&self) -> bool {
        let syncs_min = SYNCS_MIN.max(self.capacity / BYTES_PER_SYNC_MAX);
        self.overwrites_in_place() && self.syncs.load(Ordering::Relaxed) >= syncs_min
    }

    /// Stores `frame` after the last one, which ends at `offset`. The caller holds the append lock.
    #[inline]
    pub fn append(&self, offset: u64, frame: &[u8]) -> Result<()> {
        let end = offset + frame.len() as u64;
        if self.is_recycled && end < self.capacity && end >= self.zeroed.load(Ordering::Relaxed) {
            // ORDER: the zeros first, so that neither a concurrent reader nor a kill finds old bytes after
            // the frame. The page starts after `offset`, which is below `zeroed`.
            let from = end / PAGE_BYTES * PAGE_BYTES;
            let to = self.capacity.min(from + PAGE_BYTES);
            self.store(from, &ZERO_PAGE[..(to - from) as usize])?;
            self.store(offset, frame)?;
            self.zeroed.store(to, Ordering::Relaxed);
            return Ok(());
        }
        self.store(offset, frame)
    }

    /// Stores `bytes` at `offset`, which lies within the file.
    #[inline]
    pub fn store(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        assert!(offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= self.capacity));
        match &self.map {
            // Never a recoverable full disk: the blocks are allocated, and a mapped file cannot be truncated.
            Some(map) => map
                .try_store(offset, bytes)
                .map_err(|e| IoError { kind: IoErrorKind::Other, ..e })
                .at(IoOp::Write.name(), &self.path),
            None => self.file.write_at(bytes, offset).at(IoOp::Write.name(), &self.path),
        }
    }

    /// Pre-zeroes the space after `end` before a small sync. The first write to a preallocated block updates
    /// file system metadata, which its sync must wait for; this batches those updates. The caller holds the
    /// append lock.
    pub fn write_ahead(&self, end: u64) -> Result<()> {
        if planted::is(Bug::TornTailStays) {
            // Pre-zeroing would mask that bug.
            return Ok(());
        }
        // The blocks of a recycled file were written before.
        if self.map.is_none() || self.is_recycled {
            return Ok(());
        }
        let zeroed = self.zeroed.load(Ordering::Relaxed);
        let new_bytes = end.saturating_sub(self.flushed.load(Ordering::Relaxed));
        if !(1..=SMALL_SYNC_BYTES).contains(&new_bytes) || end + SMALL_SYNC_BYTES <= zeroed {
            return Ok(());
        }
        let from = end.max(zeroed);
        let to = self.capacity.min(end + AHEAD_BYTES);
        if from < to {
            self.store(from, &vec![0; (to - from) as usize])?;
            self.zeroed.store(to, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The range to populate now, if the records end at `end`.
    pub fn pages_due(&self, end: u64) -> Option<Range<u64>> {
        let flushed = self.flushed.load(Ordering::Relaxed);
        let populated = self.populated.load(Ordering::Relaxed);
        populate::due(flushed, end, populated, self.capacity)
    }

    /// Faults in [`Segment::pages_due`]. Appends may run meanwhile.
    pub fn populate(&self, end: u64) {
        let (Some(map), Some(range)) = (&self.map, self.pages_due(end)) else { return };
        self.populated.store(range.end, Ordering::Relaxed);
        // After a failure, the stores fault the pages in.
        map.populate(range.start, range.end - range.start);
    }

    /// Truncates a failed positional write at `end`. A failed mmap store is fatal, and left to recovery.
    pub fn cut_to(&self, end: u64) -> Result<()> {
        match &self.map {
            Some(_) => Ok(()),
            None => self.file.set_len(end).at("set length", &self.path),
        }
    }

    /// As [`Segment::cut_to`], unless none of the `len` bytes was written. The file then keeps its allocation.
    pub fn erase(&self, end: u64, len: usize) -> Result<()> {
        let mut bytes = vec![0; len];
        self.file.read_at(&mut bytes, end).at("read", &self.path)?;
        if bytes.iter().all(|byte| *byte == 0) { Ok(()) } else { self.cut_to(end) }
    }

    /// Syncs everything before `end`, including the header. The header records where the previous sync ended,
    /// so recovery can tell corruption from a torn tail. Records carry that position too, but corruption may
    /// destroy them all.
    pub fn flush(&self, end: u64) -> Result<()> {
        if end <= self.flushed.load(Ordering::Acquire) {
            return Ok(());
        }
        let to = end.max(self.zeroed.load(Ordering::Relaxed));
        let flush = || match &self.map {
            Some(map) => map.flush(0, to).at(IoOp::Flush.name(), &self.path),
            None => self.file.sync().at(IoOp::Sync.name(), &self.path),
        };
        flush().or_else(|e| if planted::is(Bug::SyncTriedAgain) { flush() } else { Err(e) })?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.flushed.store(end, Ordering::Release);
        Ok(())
    }

    /// Makes the header durable.
    pub fn flush_header(&self) -> Result<()> {
        match &self.map {
            Some(map) => map.flush(0, HEADER_BYTES as u64).at(IoOp::Flush.name(), &self.path),
            None => self.file.sync().at(IoOp::Sync.name(), &self.path),
        }
    }

    /// Makes all of the file durable.
    pub fn sync_all(&self, end: u64) -> Result<()> {
        if let Some(map) = &self.map {
            map.flush(0, self.capacity).at(IoOp::Flush.name(), &self.path)?;
        }
        self.file.sync().at(IoOp::Sync.name(), &self.path)?;
        self.flushed.store(end, Ordering::Release);
        Ok(())
    }

    /// Changes the header and stores it, without making it durable.
    pub fn update_header(&self, change: impl FnOnce(&mut SegmentHeader)) -> Result<()> {
        let mut header = self.header.lock();
        let mut changed = *header;
        change(&mut changed);
        self.store(0, &changed.to_bytes())?;
        *header = changed;
        self.first_log_index.store(changed.first_log_index, Ordering::Release);
        Ok(())
    }

    /// Seals the segment: syncs the data, marks the header as sealed, then syncs the header.
    pub fn seal(&self, end: u64, entries: u64, now_ns: u64) -> Result<()> {
        // ORDER: the header may say "sealed" only about bytes that are durable.
        self.flush(end)?;
        self.update_header(|h| {
            h.flags = FLAG_SEALED;
            h.write_offset = end;
            h.entry_count = entries;
            h.modified_ns = now_ns.max(h.modified_ns);
        })?;
        self.flush_header()
    }

    pub fn header(&self) -> SegmentHeader {
        *self.header.lock()
    }

    /// Log index of the first record, 0 for none. Changes only under the append lock.
    #[inline]
    pub fn first_log_index(&self) -> u64 {
        self.first_log_index.load(Ordering::Acquire)
    }

    /// Rewrites `from..to`, which may exist only in the page cache.
    pub fn rewrite_range(&self, from: u64, to: u64) -> Result<()> {
        crate::rewrite::rewrite_range(&self.file, &self.path, from, to)
    }

    /// Zeros everything from `from` to the end of the file that is not zero, and makes that durable.
    pub fn zero_from(&self, from: u64) -> Result<()> {
        zero_file(&self.file, &self.path, from, self.capacity)
    }
}

/// Emulates a no-replace rename with an existence check.
///
/// | crash | leaves |
/// |---|---|
/// | after the check | the temporary file, which the next open removes |
/// | after the rename | the segment |
///
/// Another process cannot make `path` in between: whoever makes segments holds the lock file of the log.
fn rename_if_absent<V: Vfs>(fs: &V, temporary: &str, path: &str) -> IoResult<()> {
    match fs.size(path) {
        Err(e) if e.kind == IoErrorKind::NotFound => fs.rename(temporary, path),
        Err(e) => Err(e),
        Ok(_) => Err(IoError::new(IoErrorKind::AlreadyExists)),
    }
}

fn map_of<V: Vfs>(fs: &V, file: &V::File, len: u64) -> Option<Box<dyn VfsMap>> {
    // If mapping fails, positional writes produce the same bytes in the same order.
    if fs.capabilities().maps { file.map(len).ok().filter(|map| map.len() >= len) } else { None }
}

/// Creates a directory and syncs its parent. The host is responsible for higher ancestors.
pub(crate) fn make_dir<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    fs.create_dir_all(dir).at("create_dir_all", dir)?;
    crate::vfs::sync_parent(fs, dir).map(drop)
}

/// Durably replaces `path` with a copy, so that other hard links do not see later writes.
pub(crate) fn copy_before_write<V: Vfs>(fs: &V, dir: &str, path: &str) -> Result<()> {
    let temporary = format!("{path}.tmp");
    match fs.unlink(&temporary) {
        Err(e) if e.kind != IoErrorKind::NotFound => {
            return Err(Error::io(IoOp::Unlink.name(), &temporary, e));
        }
        _ => {}
    }
    let from = fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?;
    let to = fs.create(&temporary).at(IoOp::Create.name(), &temporary)?;
    let mut piece = vec![0u8; ZERO_PIECE_BYTES];
    let mut at = 0;
    loop {
        let read = from.read_at(&mut piece, at).at("read", path)?;
        if read == 0 {
            break;
        }
        to.write_at(&piece[..read], at).at(IoOp::Write.name(), &temporary)?;
        at += read as u64;
    }
    to.sync().at(IoOp::Sync.name(), &temporary)?;
    fs.rename(&temporary, path).at(IoOp::Rename.name(), path)?;
    fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)
}

/// Zeros what is not zero in `from..to` of a file and makes that durable.
pub(crate) fn zero_file<F: VfsFile>(file: &F, path: &str, from: u64, to: u64) -> Result<()> {
    let zeros = vec![0u8; ZERO_PIECE_BYTES];
    let mut piece = vec![0u8; ZERO_PIECE_BYTES];
    let mut at = from;
    while at < to {
        let len = usize::try_from(to - at).unwrap_or(usize::MAX).min(ZERO_PIECE_BYTES);
        let read = file.read_at(&mut piece[..len], at).at("read", path)?;
        if read == 0 {
            break;
        }
        // Pieces of a preallocated tail are zero already: reading is cheaper than writing them.
        if used_len(&piece[..read]) > 0 {
            file.write_at(&zeros[..read], at).at(IoOp::Write.name(), path)?;
        }
        at += read as u64;
    }
    file.sync().at(IoOp::Sync.name(), path)
}
