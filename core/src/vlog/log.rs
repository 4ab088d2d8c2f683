//! The segments of the value log.
//!
//! Thread-safe; see [`super`].
//!
//! Lock order: `sync_lock` or `creation_locks`, then a bucket's state, then the rest. Only the first two are
//! held across I/O. Reads take neither, and an append takes `creation_locks` only to create a segment.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;

use nokv_formats::key::key_hash;
use nokv_formats::value_ptr::COMPRESSED_POSITION_END;
use nokv_formats::vlog::{SEGMENT_HEADER_BYTES, SegmentHeader};
use nokv_formats::{CfId, KeyRef, ValuePtr, Version};

use super::bucket::{Bucket, Segment};
use super::files::{bucket_dir, list_segments, segment_path};
use super::sealed::{Reader, SealedFiles};
use super::value::StoredValue;
use crate::access::budget::{Loader, ReadTier};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::manifest::ManifestState;
use crate::planted::{self, Bug};
use crate::sync::{Arc, AtomicBool, AtomicU64, FairMutex, Mutex, Ordering};
use crate::vfs::{IoErrorKind, Vfs, VfsFile};
use crate::write_back::WriteBack;

/// The number of pooled encoding buffers.
const SPARE_BUFFERS: usize = 8;
/// Maximum number of unreported rotation events.
const ROTATIONS_KEPT: usize = 64;

/// Options of the value log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueLogOptions {
    /// A segment that is at least this long takes no more appends, in bytes.
    pub segment_bytes: u64,
    /// Number of values at which a segment is rotated; 0 = no limit. Each open starts new segments, so the
    /// count is always known.
    pub max_entries: u32,
    /// How many buckets values are spread over.
    pub buckets: u16,
    /// The first of them are for hot keys; less than `buckets`, or 0.
    pub hot_buckets: u16,
    /// At most how many sealed segments are kept open for reading.
    pub open_files: usize,
}

impl Default for ValueLogOptions {
    fn default() -> Self {
        Self { segment_bytes: 256 << 20, max_entries: 0, buckets: 8, hot_buckets: 2, open_files: 64 }
    }
}

/// A segment and its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentInfo {
    /// Bucket.
    pub bucket: u16,
    /// Segment in the bucket.
    pub segment: u32,
    /// Length of the file in bytes, appends under way included.
    pub size: u64,
    /// Whether this is the bucket's head segment.
    pub head: bool,
    /// Whether the segment takes no appends and was synced since the last one. `size` is then final, and may
    /// be recorded as such.
    pub settled: bool,
}

impl SegmentInfo {
    /// Bucket and number.
    pub const fn id(&self) -> (u16, u32) {
        (self.bucket, self.segment)
    }
}

/// A bucket got a new head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The bucket.
    pub bucket: u16,
    /// Its new head.
    pub segment: u32,
    /// Number and length of the previous head, if it was rotated for being full.
    pub left: Option<(u32, u64)>,
    /// Number of values in the previous head.
    pub entries: u32,
}

/// The value log of an open database.
pub struct ValueLog<V: Vfs> {
    pub(super) fs: V,
    pub(super) dir: String,
    db_id: u64,
    opts: ValueLogOptions,
    pub(super) read_only: bool,
    pub(super) buckets: Vec<Mutex<Bucket<V>>>,
    /// For each bucket, the number of the first segment that this process creates.
    first_new: Vec<u32>,
    /// For each bucket, held while a segment is created, so that readers of the bucket do not wait for that.
    creation_locks: Vec<Mutex<()>>,
    /// Segments of buckets that the options do not have any more: readable, never appended to.
    retired: Mutex<BTreeMap<(u16, u32), u64>>,
    /// The open files of sealed segments, shared with loaders. A panic leaves at most a file closed.
    pub(super) sealed: AssertUnwindSafe<Arc<SealedFiles<V>>>,
    pub(super) buffers: Mutex<arrayvec::ArrayVec<Vec<u8>, SPARE_BUFFERS>>,
    /// Segments that the previous process may not have synced, with the offset from which to rewrite them
    /// before a sync.
    pub(super) not_settled: Mutex<BTreeMap<(u16, u32), u64>>,
    /// Whether a failed write or sync has closed the log to appends.
    pub(super) dead: AtomicBool,
    /// The number of appends whose pointers may enter the WAL. The values of the previous process count as
    /// one.
    pub(super) logged: AtomicU64,
    /// How many of the `logged` appends are durable.
    pub(super) logged_durable: AtomicU64,
    /// Unreported rotation events, and a lock-free flag for their presence.
    rotations: Mutex<Vec<Rotation>>,
    has_rotations: AtomicBool,
    head_updates: AtomicU64,
    /// The size at which a head is full.
    size_limit: AtomicU64,
    /// Whether a segment has a step for [`ValueLog::write_back`].
    pub(super) write_back_due: AtomicBool,
    /// Serialises syncs and write-backs. Reads and the appends of writers never take it.
    pub(super) sync_lock: FairMutex<()>,
}

impl<V: Vfs> ValueLog<V> {
    /// Opens the value log in `dir` and checks it against the manifest `state`. Writes nothing. Unless
    /// `clean`, the first [`ValueLog::sync`] also syncs every segment that the manifest does not list as
    /// sealed, since the previous process may not have.
    ///
    /// # Errors
    /// `InvalidArgument` for invalid options; `Corrupt` if a segment in the manifest is missing or has the
    /// wrong length; `Io`.
    pub fn open(
        fs: V,
        dir: &str,
        opts: ValueLogOptions,
        read_only: bool,
        state: &ManifestState,
        clean: bool,
    ) -> Result<Self> {
        if opts.buckets == 0 || (opts.hot_buckets != 0 && opts.hot_buckets >= opts.buckets) {
            return Err(Error::InvalidArgument(
                "the value log needs at least one bucket, and more buckets than hot buckets".to_string(),
            ));
        }

        let mut buckets: Vec<Bucket<V>> = (0..opts.buckets).map(|_| Bucket::new()).collect();
        let mut retired = BTreeMap::new();
        let found = list_segments(&fs, dir)?;
        check_manifest_segments(dir, state, &found)?;
        let mut not_settled = BTreeMap::new();
        for (bucket, segment, size) in found {
            if !clean && !state.vlog_segments.get(&(bucket, segment)).is_some_and(|s| s.sealed) {
                // Nothing needs a rewrite until `found_in_log` lowers this offset.
                not_settled.insert((bucket, segment), u64::MAX);
            }
            match buckets.get_mut(usize::from(bucket)) {
                Some(state) => {
                    state.sealed.insert(segment, size);
                    state.next_segment = state.next_segment.max(segment.saturating_add(1));
                }
                None => {
                    retired.insert((bucket, segment), size);
                }
            }
        }

        // Never reuse a segment number, even if its file was deleted.
        for (bucket, segment) in &state.vlog_heads {
            if let Some(state) = buckets.get_mut(usize::from(*bucket))
                && !planted::is(Bug::SegmentNumberReused)
            {
                state.next_segment = state.next_segment.max(segment.saturating_add(1));
            }
        }

        Ok(Self {
            sealed: AssertUnwindSafe(Arc::new(SealedFiles::new(
                fs.clone(),
                dir,
                state.db_id,
                opts.open_files,
            ))),
            fs,
            dir: dir.to_string(),
            db_id: state.db_id,
            opts,
            read_only,
            first_new: buckets.iter().map(|bucket| bucket.next_segment).collect(),
            buckets: buckets.into_iter().map(Mutex::new).collect(),
            creation_locks: (0..opts.buckets).map(|_| Mutex::new(())).collect(),
            retired: Mutex::new(retired),

            buffers: Mutex::new(arrayvec::ArrayVec::new()),
            not_settled: Mutex::new(not_settled),
            dead: AtomicBool::new(false),
            logged: AtomicU64::new(1),
            logged_durable: AtomicU64::new(0),
            rotations: Mutex::new(Vec::new()),
            has_rotations: AtomicBool::new(false),
            head_updates: AtomicU64::new(0),
            size_limit: AtomicU64::new(opts.segment_bytes),
            write_back_due: AtomicBool::new(false),
            sync_lock: FairMutex::new(()),
        })
    }

    /// Marks a value that an unflushed WAL record points to for rewriting: being readable does not prove it
    /// durable.
    pub fn found_in_log(&self, ptr: &ValuePtr) {
        if let Some(from) = self.not_settled.lock().get_mut(&(ptr.bucket, ptr.segment)) {
            *from = ptr.position().min(*from);
        }
    }

    /// The bucket that takes the values of `key`.
    pub fn bucket_of(&self, key: KeyRef<'_>, hot: bool) -> u16 {
        let (first, count) = if hot && self.opts.hot_buckets > 0 {
            (0, self.opts.hot_buckets)
        } else {
            (self.opts.hot_buckets, self.opts.buckets - self.opts.hot_buckets)
        };
        first + (key_hash(key) % u64::from(count.max(1))) as u16
    }

    /// Appends a value. When it returned the record is in the kernel; it is durable after the next
    /// [`ValueLog::sync`].
    ///
    /// # Errors
    /// `KeyTooLarge`, `ValueTooLarge`; a recoverable disk-full error; `ReadOnly` after a failed sync.
    pub fn append(
        &self,
        cf: CfId,
        key: &[u8],
        version: Version,
        value: &[u8],
        hot: bool,
    ) -> Result<ValuePtr> {
        self.append_stored(
            KeyRef::new(cf, key),
            version,
            StoredValue { bytes: value, value_len: value.len() },
            hot,
        )
        .inspect(|_| self.note_logged())
    }

    /// Counts an append that the WAL will point to. Call it after the append, before its pointer enters the
    /// WAL.
    pub(crate) fn note_logged(&self) {
        self.logged.fetch_add(1, Ordering::AcqRel);
    }

    /// Reserves `len` bytes in the bucket's head, rotating it if needed.
    pub(super) fn reserve(&self, bucket: u16, len: u64) -> Result<(Arc<Segment<V>>, u64)> {
        let at = usize::from(bucket);
        let (Some(state), Some(turn)) = (self.buckets.get(at), self.creation_locks.get(at)) else {
            return Err(Error::Closed);
        };
        let reserve_in = |head: Arc<Segment<V>>, state: &mut Bucket<V>| {
            let offset = head.end.fetch_add(len, Ordering::Relaxed);
            state.appended(offset, self.opts.segment_bytes);
            Ok((head, offset))
        };

        let mut locked = state.lock();
        if let Some(head) = self.usable_head(&locked) {
            return reserve_in(head, &mut locked);
        }
        drop(locked);

        // Create the segment under the creation lock alone, so that readers of the bucket do not wait for the
        // I/O.
        let _turn = turn.lock();
        let mut locked = state.lock();
        // Another thread may have created a head while this one waited.
        if let Some(head) = self.usable_head(&locked) {
            return reserve_in(head, &mut locked);
        }

        let left = locked.head.as_ref().map(|head| (head.number, head.end.load(Ordering::Relaxed)));
        let entries = locked.entries;
        let number = locked.next_segment;
        locked.seal();
        drop(locked);
        let head = self.start_segment(bucket, number, state)?;
        self.note_rotation(Rotation { bucket, segment: number, left, entries });

        let mut locked = state.lock();
        locked.head = Some(head.clone());
        locked.new_names = true;
        reserve_in(head, &mut locked)
    }

    /// The head of the bucket, unless it has none or that is full.
    fn usable_head(&self, state: &Bucket<V>) -> Option<Arc<Segment<V>>> {
        let counted_out = self.opts.max_entries != 0 && state.entries >= self.opts.max_entries;
        let head = state.head.as_ref()?;
        let limit = self.size_limit.load(Ordering::Relaxed).min(COMPRESSED_POSITION_END);
        (!counted_out && head.end.load(Ordering::Relaxed) < limit).then(|| head.clone())
    }

    /// The size of all segments. Waits for no I/O.
    pub(crate) fn file_bytes(&self) -> u64 {
        let of_bucket = |state: &Mutex<Bucket<V>>| {
            let state = state.lock();
            state.sealed.values().sum::<u64>()
                + state.head.as_ref().map_or(0, |head| head.end.load(Ordering::Relaxed))
        };
        self.buckets.iter().map(of_bucket).sum::<u64>() + self.retired.lock().values().sum::<u64>()
    }

    pub(crate) fn largest_segment_bytes(&self) -> u64 {
        let of_bucket = |state: &Mutex<Bucket<V>>| {
            let state = state.lock();
            let head = state.head.as_ref().map_or(0, |head| head.end.load(Ordering::Relaxed));
            state.sealed.values().copied().fold(head, u64::max)
        };
        self.buckets.iter().map(of_bucket).max().unwrap_or(0)
    }

    pub(crate) fn predates_open(&self, (bucket, segment): (u16, u32)) -> bool {
        self.first_new.get(usize::from(bucket)).is_none_or(|first| segment < *first)
    }

    /// Makes segments smaller than the options ask for.
    pub(crate) fn set_size_limit(&self, bytes: u64) {
        self.size_limit.store(bytes, Ordering::Relaxed);
    }

    /// Creates the file of segment `number`. The caller holds the bucket's creation lock.
    fn start_segment(&self, bucket: u16, number: u32, state: &Mutex<Bucket<V>>) -> Result<Arc<Segment<V>>> {
        let dir = bucket_dir(&self.dir, bucket);
        if number == 1 {
            self.fs.create_dir_all(&dir).at("create directory", &dir)?;
        }
        let path = segment_path(&self.dir, bucket, number);
        let file = match self.fs.create(&path) {
            // The manifest records a head, but the bucket directory was removed along with its files.
            Err(error) if error.kind == IoErrorKind::NotFound => {
                self.fs.create_dir_all(&dir).at("create directory", &dir)?;
                self.fs.create(&path).at(IoOp::Create.name(), &path)?
            }
            other => other.at(IoOp::Create.name(), &path)?,
        };

        // The number is consumed even if the header write fails.
        let next = number
            .checked_add(1)
            .ok_or_else(|| Error::corrupt(&path, 0, "expected a segment number below 2^32 - 1"))?;
        state.lock().next_segment = next;

        let header = SegmentHeader { db_id: self.db_id, bucket, segment: number };
        if let Err(error) = file.write_at(&header.to_bytes(), 0).at(IoOp::Write.name(), &path) {
            drop(file);
            // Nothing references the file. If the unlink fails, it remains as an empty segment.
            let _ = self.fs.unlink(&path);
            state.lock().new_names = true;
            return Err(error);
        }

        Ok(Arc::new(Segment {
            number,
            path,
            file,
            write_back: WriteBack::default(),
            end: AtomicU64::new(SEGMENT_HEADER_BYTES),
            written: AtomicU64::new(1),
            synced: AtomicU64::new(0),
        }))
    }

    /// The segment, if its file is open.
    pub(super) fn open_reader(&self, bucket: u16, segment: u32) -> Option<Source<V>> {
        self.sealed.get_open((bucket, segment)).map(Source::Sealed).or_else(|| {
            let state = self.buckets.get(usize::from(bucket))?.lock();
            state.head.iter().chain(&state.unsynced).find(|s| s.number == segment).cloned().map(Source::Live)
        })
    }

    pub(super) fn reader(&self, bucket: u16, segment: u32, tier: ReadTier) -> Result<Source<V>> {
        if let Some(source) = self.open_reader(bucket, segment) {
            return Ok(source);
        }
        tier.check_may_wait()?;
        self.sealed.open((bucket, segment)).map(Source::Sealed)
    }

    /// Seals all heads, so that the next append of every bucket starts a new segment. Used for a checkpoint
    /// and before collecting a head.
    pub fn seal_heads(&self) {
        for state in &self.buckets {
            state.lock().seal();
        }
    }

    /// Seals `segment`, so that the bucket's next append starts a new one. Returns false if `segment` is not
    /// its head.
    pub fn seal_head(&self, bucket: u16, segment: u32) -> bool {
        let Some(state) = self.buckets.get(usize::from(bucket)) else { return false };
        let mut state = state.lock();
        let is_head = state.head.as_ref().is_some_and(|head| head.number == segment);
        if is_head {
            state.seal();
        }
        is_head
    }

    fn note_rotation(&self, rotation: Rotation) {
        self.head_updates.fetch_add(1, Ordering::Relaxed);
        let mut rotations = self.rotations.lock();
        if rotations.len() < ROTATIONS_KEPT {
            rotations.push(rotation);
        }
        self.has_rotations.store(true, Ordering::Release);
    }

    /// Takes the rotation events since the last call. Events beyond a fixed limit are dropped.
    #[inline]
    pub fn take_rotations(&self) -> Vec<Rotation> {
        if !self.has_rotations.load(Ordering::Acquire) {
            return Vec::new();
        }
        self.has_rotations.store(false, Ordering::Release);
        core::mem::take(&mut *self.rotations.lock())
    }

    /// How often a bucket got a new head since the open.
    pub fn head_updates(&self) -> u64 {
        self.head_updates.load(Ordering::Relaxed)
    }

    /// A record offset in a sealed segment; `None` if this process did not write the segment.
    pub(super) fn mark(&self, bucket: u16, segment: u32, turn: u64) -> Option<u64> {
        self.buckets.get(usize::from(bucket))?.lock().mark(segment, turn)
    }

    /// All segments, ascending.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let mut all = Vec::new();
        for (state, bucket) in self.buckets.iter().zip(0u16..) {
            let state = state.lock();
            let sealed = state.sealed.iter();
            all.extend(sealed.map(|(n, size)| SegmentInfo {
                bucket,
                segment: *n,
                size: *size,
                head: false,
                settled: !state.unsynced.iter().any(|s| s.number == *n),
            }));
            all.extend(state.head.iter().map(|head| SegmentInfo {
                bucket,
                segment: head.number,
                size: head.end.load(Ordering::Relaxed),
                head: true,
                settled: false,
            }));
        }

        let retired = self.retired.lock();
        let retired = retired.iter();
        all.extend(retired.map(|((b, n), size)| SegmentInfo {
            bucket: *b,
            segment: *n,
            size: *size,
            head: false,
            settled: true,
        }));

        let not_settled = self.not_settled.lock();
        for s in &mut all {
            s.settled &= !not_settled.contains_key(&(s.bucket, s.segment));
        }

        all.sort_unstable();
        all
    }

    /// Deletes an unreferenced segment. Its removal from the manifest must already be durable.
    ///
    /// # Errors
    /// `InvalidArgument` for a head, `Io`; a file that is gone already is fine.
    pub fn remove_segment(&self, bucket: u16, segment: u32) -> Result<()> {
        let path = self.forget_segment(bucket, segment)?;
        match self.fs.unlink(&path) {
            Err(error) if error.kind != IoErrorKind::NotFound => {
                Err(Error::io(IoOp::Unlink.name(), path, error))
            }
            _ => Ok(()),
        }
    }

    /// As [`ValueLog::remove_segment`], but returns the path for the caller to delete.
    pub(crate) fn forget_segment(&self, bucket: u16, segment: u32) -> Result<String> {
        if self.read_only {
            return Err(Error::read_only("it was opened read-only"));
        }
        match self.buckets.get(usize::from(bucket)) {
            Some(state) => {
                let mut state = state.lock();
                if state.head.as_ref().is_some_and(|head| head.number == segment) {
                    return Err(Error::InvalidArgument("a value-log head cannot be removed".to_string()));
                }
                let open = state.forget(segment);
                drop(state);
                drop(open);
            }
            None => {
                self.retired.lock().remove(&(bucket, segment));
            }
        }
        self.sealed.remove((bucket, segment));
        Ok(segment_path(&self.dir, bucket, segment))
    }

    /// Whether a failed write or sync has closed the log to appends.
    pub(crate) fn has_failed(&self) -> bool {
        self.dead.load(Ordering::Acquire)
    }

    pub(super) fn check_alive(&self) -> Result<()> {
        if self.read_only {
            return Err(Error::read_only("it was opened read-only"));
        }
        if self.has_failed() {
            return Err(Error::read_only("a sync of the value log failed"));
        }
        Ok(())
    }
}

/// Where a segment is read from.
pub(super) enum Source<V: Vfs> {
    Live(Arc<Segment<V>>),
    Sealed(Arc<Reader<V>>),
}

impl<V: Vfs> Clone for Source<V> {
    fn clone(&self) -> Self {
        match self {
            Self::Live(segment) => Self::Live(segment.clone()),
            Self::Sealed(reader) => Self::Sealed(reader.clone()),
        }
    }
}

impl<V: Vfs> Loader for Source<V> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        work(self.parts().0)
    }
}

impl<V: Vfs> Source<V> {
    /// The file, its path, and a length that every record lies within.
    pub(super) fn parts(&self) -> (&V::File, &str, u64) {
        match self {
            Self::Live(segment) => (&segment.file, &segment.path, segment.end.load(Ordering::Relaxed)),
            Self::Sealed(reader) => (&reader.file, &reader.path, reader.size),
        }
    }
}

/// Checks that every segment in the manifest exists with the recorded length.
fn check_manifest_segments(dir: &str, state: &ManifestState, found: &[(u16, u32, u64)]) -> Result<()> {
    for ((bucket, segment), named) in &state.vlog_segments {
        let corrupt = |at, what: &'static str| Error::corrupt(segment_path(dir, *bucket, *segment), at, what);
        let at = found.binary_search_by_key(&(*bucket, *segment), |(b, s, _)| (*b, *s)).map_err(|_| {
            Error::missing(
                segment_path(dir, *bucket, *segment),
                "a value-log segment that the manifest lists is missing",
            )
        })?;
        let size = found.get(at).map_or(0, |(_, _, size)| *size);
        if size < named.size || (named.sealed && size > named.size) {
            return Err(corrupt(size, "the length does not match the manifest"));
        }
    }
    Ok(())
}
