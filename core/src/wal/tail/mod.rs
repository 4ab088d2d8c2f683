//! The log writer shared by [`super::Log`] and [`super::BatchLog`]. Appending and rotation are here, syncing
//! and sealing in `durable`, preallocation in `ahead`, and recycling in `recycle`.
//!
//! Invariants
//! 1. Frames are stored in order under the `state` lock; a frame is one store.
//! 2. `durable` moves only after a flush returned, and covers every earlier segment. Earlier segments are
//!    sealed, durably, before it moves past them: so an unsealed segment before a durable position is damage.
//! 3. The active header's write offset is stored only after the flush that covers it.
//! 4. A panic or a failed write or sync poisons the writer: every later call returns that error. A full disk
//!    during segment creation is recoverable and has no effect.

mod ahead;
mod durable;
mod recycle;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::walfs::{
    Found, HEADER_BYTES, IndexEntry, Position, Scanner, SegmentHeader, encode_index, index_file_name,
    segment_file_name,
};

pub(crate) use recycle::remove_spares;

use super::batch_log::{SeqIndex, Tally};
use super::segment::{Segment, Shape};
use super::survey::{SegmentInfo, read_segment};
use crate::clock::Clock;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::{
    Arc, AtomicU32, AtomicU64, Mutex, Ordering, PanicFlag, WatchedFairMutex, WatchedGuard, WatchedMutex,
};
use crate::vfs::{IoErrorKind, Vfs, VfsFile, join};

pub(crate) struct Config {
    pub dir: String,
    pub ext: String,
    /// Size of new segments once the log has grown: see [`Tail::bytes_after`].
    pub segment_bytes: u64,
    /// Size of the first segment that is made after a start.
    pub first_segment_bytes: u64,
    /// A segment that does not fit the disk is halved down to this size.
    pub segment_bytes_min: u64,
    pub marker: u32,
    /// Whether to write an `.idx` file beside each sealed segment.
    pub write_index: bool,
    /// Whether to make a changed first log index durable before a record depends on it.
    pub strict_first_index: bool,
    /// Whether only headers record the durable position. If so, a sync fails unless a header records it.
    pub only_headers_prove: bool,
    /// Whether released segments may be reused. The records must carry their own position.
    pub recycle: bool,
    pub clock: Option<Arc<dyn Clock>>,
}

impl Config {
    pub fn now_ns(&self) -> u64 {
        self.clock.as_ref().map_or(0, |c| c.unix_ms().saturating_mul(1_000_000))
    }

    pub fn header(&self, first_log_index: u64) -> SegmentHeader {
        SegmentHeader::new(self.now_ns(), first_log_index, self.marker)
    }

    /// Creates the first segment after a start.
    pub fn create_segment<V: Vfs>(&self, fs: &V, number: u32, first_log_index: u64) -> Result<Segment<V>> {
        Segment::create(fs, &self.shape(self.first_segment_bytes, first_log_index), number)
    }

    fn shape(&self, bytes: u64, first_log_index: u64) -> Shape<'_> {
        let header = self.header(first_log_index);
        Shape { dir: &self.dir, ext: &self.ext, bytes, header }
    }
}

/// A segment that takes no more records and is not sealed yet.
pub(crate) struct Rotated<V: Vfs> {
    pub segment: Arc<Segment<V>>,
    pub end: u64,
    pub entries: u64,
}

impl<V: Vfs> Clone for Rotated<V> {
    fn clone(&self) -> Self {
        Self { segment: Arc::clone(&self.segment), ..*self }
    }
}

impl<V: Vfs> Rotated<V> {
    pub fn info(&self) -> SegmentInfo {
        let header = self.segment.header();
        SegmentInfo {
            number: self.segment.number,
            file_bytes: self.segment.capacity,
            end: self.end,
            entries: self.entries,
            first_log_index: header.first_log_index,
            created_ns: header.created_ns,
            modified_ns: header.modified_ns,
            sealed: header.is_sealed(),
            marker: header.marker,
        }
    }
}

/// The readable extent of a segment.
#[derive(Clone, Copy)]
pub(crate) struct Reach {
    pub number: u32,
    /// Where its records end, as far as known.
    pub end: u64,
    pub first_log_index: u64,
}

impl Reach {
    pub const fn of(info: &SegmentInfo) -> Self {
        Self { number: info.number, end: info.end, first_log_index: info.first_log_index }
    }
}

pub(crate) struct State<V: Vfs> {
    pub active: Rotated<V>,
    /// Segments that were rotated away and are not sealed yet, oldest first.
    pub rotated: VecDeque<Rotated<V>>,
    /// The sealed segments, oldest first.
    pub settled: VecDeque<SegmentInfo>,
    /// Reusable buffer for the frame being built.
    pub frame: Vec<u8>,
    /// Number of the next record, for a log that numbers its records.
    pub record_no: u64,
    /// Section counts, for a log that tracks them.
    pub tally: Tally,
    pub seqs: SeqIndex,
    /// [`Segment::favors_recycling`] of the segment that was sealed last.
    favors_recycling: bool,
    /// The first segment that may be recycled. Earlier ones hold data that is being erased, so they are
    /// deleted instead.
    pub(super) recycles_from: u32,
    /// The error that poisoned the writer, if any.
    dead: Option<Error>,
    closed: bool,
    /// The length of a refused write after the last record, until it is rolled back.
    remains_bytes: usize,
    panics: PanicFlag,
}

impl<V: Vfs> State<V> {
    pub fn end(&self) -> Position {
        Position { segment: self.active.segment.number, offset: self.active.end }
    }

    /// Bytes left in the active segment.
    pub fn free_bytes(&self) -> u64 {
        self.active.segment.capacity.saturating_sub(self.active.end)
    }

    pub fn check_usable(&self) -> Result<()> {
        match &self.dead {
            Some(e) => Err(e.clone()),
            None if self.closed => Err(Error::Closed),
            None => self.panics.check(),
        }
    }

    /// Poisons the writer after `e` left an operation incomplete.
    pub fn kill(&mut self, e: &Error) {
        self.dead.get_or_insert_with(|| e.clone());
    }

    pub fn is_closed(&self) -> bool {
        self.check_usable().is_err()
    }

    /// Returns the info of segment `number`, without building that of the others.
    pub fn info_of(&self, number: u32) -> Option<SegmentInfo> {
        if number == self.active.segment.number {
            return Some(self.active.info());
        }
        if let Some(rotated) = self.rotated.iter().find(|r| r.segment.number == number) {
            return Some(rotated.info());
        }
        self.settled
            .binary_search_by_key(&number, |i| i.number)
            .ok()
            .and_then(|i| self.settled.get(i).cloned())
    }

    /// Like [`State::info_of`], but without locking a header.
    pub fn reach_of(&self, number: u32) -> Option<Reach> {
        if let Some(r) =
            core::iter::once(&self.active).chain(&self.rotated).find(|r| r.segment.number == number)
        {
            return Some(Reach { number, end: r.end, first_log_index: r.segment.first_log_index() });
        }
        self.settled
            .binary_search_by_key(&number, |i| i.number)
            .ok()
            .and_then(|i| self.settled.get(i))
            .map(Reach::of)
    }

    /// Number of the oldest segment.
    pub fn first_number(&self) -> u32 {
        let rotated = self.rotated.front().unwrap_or(&self.active).segment.number;
        self.settled.front().map_or(rotated, |i| i.number)
    }

    pub fn infos(&self) -> impl DoubleEndedIterator<Item = SegmentInfo> {
        self.settled
            .iter()
            .cloned()
            .chain(self.rotated.iter().map(Rotated::info))
            .chain(core::iter::once(self.active.info()))
    }

    /// Removes what a refused write has left, or recovery would truncate later segments along with it. That
    /// can need space too. Until it has succeeded, nothing is appended, rotated or sealed.
    #[inline]
    fn remove_remains(&mut self) -> Result<()> {
        if self.remains_bytes > 0 {
            let removed = self.active.segment.erase(self.active.end, self.remains_bytes);
            removed.inspect_err(|e| {
                if !e.is_no_space() {
                    self.kill(e);
                }
            })?;
            self.remains_bytes = 0;
        }
        Ok(())
    }

    /// Stores `frame` at the end.
    #[inline]
    pub fn store_frame(&mut self) -> Result<Position> {
        let at = self.end();
        self.remove_remains()?;
        if let Err(e) = self.active.segment.append(at.offset, &self.frame) {
            if !e.can_be_undone() {
                self.kill(&e);
                return Err(e);
            }
            self.remains_bytes = self.frame.len();
            return Err(self.remove_remains().err().unwrap_or(e));
        }
        self.active.end += self.frame.len() as u64;
        self.active.entries += 1;
        Ok(at)
    }
}

pub(crate) struct Tail<V: Vfs> {
    pub fs: V,
    pub config: Config,
    pub(super) state: WatchedMutex<State<V>>,
    pub(super) flush: WatchedFairMutex,
    /// Preallocated segments, in order.
    pub(super) next: WatchedMutex<VecDeque<Segment<V>>>,
    /// Number of the active segment; changes only under `next`.
    pub(super) active_number: AtomicU32,
    pub(super) durable: Mutex<Position>,
    /// The largest segment that the disk has space for.
    pub(super) size_limit: AtomicU64,
    /// Paths of released segments that wait for reuse. Never held across a file system call.
    spares: Mutex<Vec<String>>,
}

impl<V: Vfs> Tail<V> {
    /// Creates a writer that appends to `active`. All existing records must be durable.
    pub fn new(fs: V, config: Config, active: Rotated<V>, settled: VecDeque<SegmentInfo>) -> Self {
        let number = active.segment.number;
        let durable = Position { segment: number, offset: active.end };
        let panics = PanicFlag::default();
        Self {
            fs,
            config,
            state: panics.mutex(State {
                active,
                rotated: VecDeque::new(),
                settled,
                frame: Vec::new(),
                record_no: 1,
                tally: Tally::default(),
                seqs: SeqIndex::default(),
                favors_recycling: false,
                recycles_from: 0,
                dead: None,
                closed: false,
                remains_bytes: 0,
                panics: panics.clone(),
            }),
            flush: panics.fair_mutex(),
            next: panics.mutex(VecDeque::new()),
            active_number: AtomicU32::new(number),
            durable: Mutex::new(durable),
            size_limit: AtomicU64::new(u64::MAX),
            spares: Mutex::new(Vec::new()),
        }
    }

    pub fn state(&self) -> WatchedGuard<'_, State<V>> {
        self.state.lock()
    }

    pub fn durable(&self) -> Position {
        *self.durable.lock()
    }

    /// Rotates to a segment that starts at `first_log_index`. An empty, full-size active segment is reused.
    pub fn rotate(&self, state: &mut State<V>, first_log_index: u64) -> Result<()> {
        if state.active.entries == 0 {
            self.set_first_index(state, first_log_index)?;
            if state.active.segment.capacity >= self.config.segment_bytes {
                return Ok(());
            }
        }
        self.reserve(state, 1, first_log_index)?;
        self.switch_to_next(state, first_log_index)
    }

    fn switch_to_next(&self, state: &mut State<V>, first_log_index: u64) -> Result<()> {
        state.remove_remains()?;
        let segment = {
            let mut next = self.next.lock();
            let Some(segment) = next.pop_front() else {
                return Err(Error::Busy("the next segment was taken"));
            };
            self.active_number.store(segment.number, Ordering::Release);
            segment
        };
        let active = Rotated { segment: Arc::new(segment), end: HEADER_BYTES as u64, entries: 0 };
        let old = core::mem::replace(&mut state.active, active);
        state.rotated.push_back(old);
        self.set_first_index(state, first_log_index)
    }

    pub fn set_first_index(&self, state: &mut State<V>, first_log_index: u64) -> Result<()> {
        let segment = &state.active.segment;
        if segment.first_log_index() == first_log_index {
            return Ok(());
        }
        let mut set = segment.update_header(|h| h.first_log_index = first_log_index);
        if self.config.strict_first_index {
            // ORDER: the first log index is durable before any record whose index derives from it.
            set = set.and_then(|()| segment.flush_header());
        }
        set.inspect_err(|e| {
            // On a full disk the header is unchanged, and the next append retries.
            if !is_refused(e) {
                state.dead = Some(e.clone());
            }
        })
    }

    /// Removes the segments before `segment`, oldest first, never the active one.
    pub fn release_below(&self, segment: u32) -> Result<u64> {
        // Another thread may be sealing one of them.
        let _one_at_a_time = self.flush.lock();
        let sealed = self.release_sealed_below(segment)?;
        let oldest = |state: &State<V>| state.rotated.front().map(Rotated::info);
        Ok(sealed + self.release_oldest(segment, oldest, |state| state.rotated.pop_front())?)
    }

    /// Removes the sealed segments before `segment`, without blocking syncs. The caller excludes other
    /// removals and truncation.
    pub fn release_sealed_below(&self, segment: u32) -> Result<u64> {
        let oldest = |state: &State<V>| state.settled.front().cloned();
        self.release_oldest(segment, oldest, |state| state.settled.pop_front())
    }

    fn release_oldest<T>(
        &self,
        below: u32,
        oldest: fn(&State<V>) -> Option<SegmentInfo>,
        forget: fn(&mut State<V>) -> T,
    ) -> Result<u64> {
        let mut removed = 0;
        loop {
            let info = oldest(&self.state.lock());
            let Some(info) = info.filter(|info| info.number < below) else { return Ok(removed) };
            // ORDER: oldest first and each removal durable, so that no crash leaves a gap in the numbers.
            if !self.keep_as_spare(&info)? {
                remove_segment(&self.fs, &self.config.dir, &self.config.ext, info.number)?;
            }
            let segment = forget(&mut self.state.lock());
            // Closing a deleted file frees all its pages, and appends must not wait for that.
            drop(segment);
            removed += info.file_bytes;
        }
    }
}

/// Whether a write was refused, as on a full disk. A header is then unchanged, since only writes past the end of a
/// file can be partial.
fn is_refused(e: &Error) -> bool {
    IoOp::of(e) == Some(IoOp::Write) && e.can_be_undone()
}

/// Removes a segment and its index, durably.
pub(crate) fn remove_segment<V: Vfs>(fs: &V, dir: &str, ext: &str, number: u32) -> Result<()> {
    for name in [index_file_name(number, ext), segment_file_name(number, ext)] {
        let path = join(dir, &name);
        match fs.unlink(&path) {
            Ok(()) => {}
            Err(e) if e.kind == IoErrorKind::NotFound => {}
            Err(e) => return Err(Error::io(IoOp::Unlink.name(), path, e)),
        }
    }
    fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)
}

/// Index entries of a segment, from its records.
pub(crate) fn index_of(bytes: &[u8]) -> Vec<IndexEntry> {
    let mut scanner = Scanner::new(bytes);
    let mut entries = Vec::new();
    while let Found::Record(frame) = scanner.step() {
        entries.push(IndexEntry { offset: frame.offset, len: frame.payload.len() as u32 });
    }
    entries
}

/// Writes the index of a sealed segment beside it: temporary file, sync, rename. It can be rebuilt at any
/// time, so its name need not be durable.
pub(crate) fn write_index<V: Vfs>(fs: &V, config: &Config, number: u32) -> Result<()> {
    let mut bytes = Vec::new();
    read_segment(fs, &join(&config.dir, &segment_file_name(number, &config.ext)), &mut bytes)?;
    let mut index = Vec::new();
    encode_index(index_of(&bytes), &mut index);
    write_whole(fs, &join(&config.dir, &index_file_name(number, &config.ext)), &index)
}

/// Replaces `path` with `bytes`: temporary file, sync, rename. Does not sync the directory.
pub(crate) fn write_whole<V: Vfs>(fs: &V, path: &str, bytes: &[u8]) -> Result<()> {
    let temporary = write_temporary(fs, path, bytes)?;
    fs.rename(&temporary, path).at(IoOp::Rename.name(), path)
}

/// Writes and syncs a temporary file to be renamed to `path`, and returns its path. A file left by an error
/// is ignored.
pub(crate) fn write_temporary<V: Vfs>(fs: &V, path: &str, bytes: &[u8]) -> Result<String> {
    let temporary = alloc::format!("{path}.tmp");
    let file = match fs.create(&temporary) {
        Err(e) if e.kind == IoErrorKind::AlreadyExists => {
            fs.unlink(&temporary).at(IoOp::Unlink.name(), &temporary)?;
            fs.create(&temporary)
        }
        other => other,
    }
    .at(IoOp::Create.name(), &temporary)?;
    let written = file
        .write_at(bytes, 0)
        .at(IoOp::Write.name(), &temporary)
        .and_then(|()| file.sync().at(IoOp::Sync.name(), &temporary));
    if let Err(e) = written {
        // Best effort: the next attempt removes it otherwise.
        let _ = fs.unlink(&temporary);
        return Err(e);
    }
    Ok(temporary)
}
