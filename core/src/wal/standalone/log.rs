//! A general-purpose log whose files are interchangeable with those of the original walfs.
//!
//! Thread-safe. A lock file allows only one writing process. Invariants:
//! 1. A record's log index is its segment's first index plus its ordinal. A non-consecutive index starts a
//!    new segment. 0 means "no index".
//! 2. A read-only open writes nothing, and neither does an open that rejects the log.
//! 3. A database's own log is not opened for writing: see `owner.rs`.
//! 4. Opening for writing durably zeroes the space after the last record before accepting appends.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::walfs::{IndexEntry, Position};

use super::append::{UNSEALED_MAX, following_index};
use super::index::ShardedIndex;
use super::options::LogOptions;
use super::readers::Readers;
use crate::error::{Error, Result};
use crate::sync::{Arc, AtomicU32, AtomicU64, Mutex, Ordering};
use crate::vfs::{Anchor, Vfs};
use crate::wal::survey::{Damage, SegmentInfo};
use crate::wal::tail::{Reach, Tail};

/// Name of the lock file in a log's directory.
pub const LOCK_FILE_NAME: &str = "walfs.lock";

/// The result of log recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OpenReport {
    /// The truncation point, if any.
    pub cut_at: Option<Position>,
    /// What was expected there.
    pub cut_what: Option<&'static str>,
    /// Valid records discarded by the truncation.
    pub records_cut: u64,
    /// Segments whose header was damaged; it is rebuilt from the records.
    pub headers_rebuilt: Vec<u32>,
}

pub(crate) enum Mode<V: Vfs> {
    Writing { tail: Box<Tail<V>>, _lock: V::Lock },
    Reading { segments: Vec<SegmentInfo>, damage: Option<(u32, Damage, u64)> },
}

/// A segmented write-ahead log.
///
/// ```
/// use nokv_core::wal::{Log, LogOptions, Next};
/// use nokv_core::{Result, Vfs};
///
/// fn copy_behind(fs: impl Vfs, index: u64) -> Result<Vec<Vec<u8>>> {
///     let log = Log::open(fs, "wal", LogOptions::default())?;
///     log.append(b"a record", index + 1)?;
///     log.sync()?;
///     let mut reader = log.reader_from(log.position_for_index(index + 1)?);
///     let mut records = Vec::new();
///     while let Next::Record(record) = reader.next()? {
///         records.push(record.payload.to_vec());
///     }
///     Ok(records)
/// }
/// ```
///
/// A foreign file with the name of a segment is refused, or kept as `NAME.damaged`.
pub struct Log<V: Vfs> {
    pub(crate) fs: V,
    pub(crate) dir: String,
    pub(crate) ext: String,
    pub(crate) mode: Mode<V>,
    report: OpenReport,
    /// The file that [`Log::read`] used last.
    pub(super) last_read: Mutex<Option<LastRead<V>>>,
    pub(in crate::wal) readers: Readers,
    pub(in crate::wal) options: LogOptions,
    /// Positions by log index; empty unless [`LogOptions::log_index`].
    pub(super) positions: ShardedIndex,
    /// The highest segment that has been evicted from `positions`.
    pub(super) cleared_to: AtomicU32,
    /// The most recently used index file, for lookups that miss `positions`.
    pub(super) last_index: Mutex<Option<LastIndex>>,
    pub(super) committed: Mutex<Position>,
    /// The newest segment reported to the rotation hook.
    pub(super) announced: AtomicU32,
    pub(super) rotations: AtomicU64,
    /// Bytes appended since the last `bytes_per_sync` sync.
    pub(super) unsynced: AtomicU64,
    pub(super) counted_syncs: AtomicU64,
    pub(super) queue: Mutex<BTreeSet<u32>>,
    _anchor: Anchor,
}

pub(in crate::wal) struct LastIndex {
    pub segment: u32,
    pub epoch: u64,
    pub entries: Arc<[IndexEntry]>,
}

pub(in crate::wal) struct LastRead<V: Vfs> {
    pub segment: u32,
    pub epoch: u64,
    pub file: Arc<V::File>,
}

impl<V: Vfs> Log<V> {
    /// Opens the log in `dir`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] (see [`OnDamage`](crate::wal::OnDamage)); [`Error::Locked`] if another writer has
    /// it open; [`Error::InvalidArgument`] when opening a database's WAL for writing; I/O errors.
    pub fn open(fs: V, dir: &str, options: LogOptions) -> Result<Self> {
        if options.read_only {
            Self::open_read_only(fs, dir, options)
        } else {
            Self::open_writing(fs, dir, options)
        }
    }

    pub(super) fn assemble(
        fs: V,
        anchor: Anchor,
        dir: &str,
        options: LogOptions,
        mode: Mode<V>,
        report: OpenReport,
    ) -> Self {
        let active = match &mode {
            Mode::Writing { tail, .. } => tail.state().end().segment,
            Mode::Reading { .. } => 0,
        };
        Self {
            fs,
            dir: dir.to_string(),
            ext: options.ext.clone(),
            mode,
            report,
            last_read: Mutex::new(None),
            readers: Readers::default(),
            options,
            positions: ShardedIndex::new(),
            cleared_to: AtomicU32::new(0),
            last_index: Mutex::new(None),
            committed: Mutex::new(Position::NIL),
            announced: AtomicU32::new(active),
            rotations: AtomicU64::new(0),
            unsynced: AtomicU64::new(0),
            counted_syncs: AtomicU64::new(0),
            queue: Mutex::new(BTreeSet::new()),
            _anchor: anchor,
        }
    }

    /// The result of log recovery.
    pub fn report(&self) -> &OpenReport {
        &self.report
    }

    pub(crate) fn tail(&self) -> Result<&Tail<V>> {
        match &self.mode {
            Mode::Writing { tail, .. } => Ok(tail),
            Mode::Reading { .. } => Err(Error::read_only("the log was opened read-only")),
        }
    }

    /// Rotates to a new segment, unless the active one is empty.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn rotate(&self) -> Result<()> {
        let tail = self.tail()?;
        let mut state = tail.state();
        while state.rotated.len() >= UNSEALED_MAX {
            drop(state);
            self.seal()?;
            state = tail.state();
        }
        state.check_usable()?;
        let follows = following_index(&state);
        tail.rotate(&mut state, follows)?;
        drop(state);
        self.announce(tail);
        Ok(())
    }

    /// Syncs everything appended before the call and returns the durable position.
    ///
    /// # Errors
    /// A failed sync poisons the log. The exception is a full disk on a file system where overwriting a
    /// header needs space ([`Error::is_no_space`]): durability is not guaranteed, but the log stays usable
    /// and a later sync may succeed.
    pub fn sync(&self) -> Result<Position> {
        let tail = self.tail()?;
        let was_alive = !tail.state().is_closed();
        let end = tail.sync().inspect_err(|_| {
            if was_alive {
                // Wake waiting readers so that they see the failure.
                self.changed();
            }
        })?;
        self.forget_sealed();
        Ok(end)
    }

    /// Seals the segments that were rotated away: syncs the data, writes and syncs the header, then writes
    /// the index file. The next sync does it otherwise.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn seal(&self) -> Result<()> {
        self.tail()?.seal_rotated().inspect_err(|_| self.changed())?;
        self.forget_sealed();
        Ok(())
    }

    /// Preallocates the next segment, off the append path. Returns false if it already exists.
    ///
    /// # Errors
    /// I/O errors. The log stays usable after a full disk.
    pub fn prepare_next(&self) -> Result<bool> {
        self.tail()?.prepare_next()
    }

    /// Syncs and takes no more records; readers then reach the end.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn close(&self) -> Result<Position> {
        let tail = self.tail()?;
        let closed = tail.close(false);
        self.changed();
        let end = closed?;

        let header = tail.state().active.segment.header();
        match super::close_mark::write(&self.fs, &self.dir, end.segment, &header) {
            // The records are durable. Without the mark, the log is as after a crash.
            Err(error) if error.is_no_space() => Ok(end),
            marked => marked.map(|()| end),
        }
    }

    /// The position up to which the log is durable.
    pub fn durable(&self) -> Option<Position> {
        self.tail().ok().map(|tail| tail.durable())
    }

    /// Deletes the segments before `segment`, except the active one, and returns the bytes freed. Readers can
    /// finish a file they have open. Use [`Log::clean_step`] to defer deletion for them.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn release_below(&self, segment: u32) -> Result<u64> {
        let tail = self.tail()?;
        {
            let state = tail.state();
            self.readers.raise_floor(segment.min(state.end().segment));
        }
        let released = tail.release_below(segment).inspect_err(|_| {
            let state = tail.state();
            self.readers.lower_floor(state.first_number());
        });
        match self.index_bounds() {
            Some((0, _)) => {}
            Some((first, _)) => _ = self.positions.delete_range(0, first - 1),
            None => self.positions.clear(),
        }
        released
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        match &self.mode {
            Mode::Writing { tail, .. } => tail.state().infos().collect(),
            Mode::Reading { segments, .. } => segments.clone(),
        }
    }

    /// The active segment, or the newest one of a read-only log; `None` if there are no segments.
    pub fn current(&self) -> Option<SegmentInfo> {
        match &self.mode {
            Mode::Writing { tail, .. } => Some(tail.state().active.info()),
            Mode::Reading { segments, .. } => segments.last().cloned(),
        }
    }

    /// Was it opened for reading only?
    pub const fn is_read_only(&self) -> bool {
        matches!(self.mode, Mode::Reading { .. })
    }

    /// The number of rotations since open.
    pub fn segment_rotated_count(&self) -> u64 {
        self.rotations.load(Ordering::Relaxed)
    }

    /// The number of syncs triggered by [`LogOptions::bytes_per_sync`] since the last rotation.
    pub fn bytes_per_sync_count(&self) -> u64 {
        self.counted_syncs.load(Ordering::Relaxed)
    }

    /// Makes records up to the one at `position` visible to readers under [`LogOptions::commit_check`]. The
    /// commit position only advances, except that a truncation resets it to the last remaining record.
    pub fn commit(&self, position: Position) {
        {
            let mut committed = self.committed.lock();
            *committed = position.max(*committed);
        }
        self.changed();
    }

    /// The highest position given to [`Log::commit`] since the log was opened, [`Position::NIL`] if none was.
    pub fn committed(&self) -> Position {
        *self.committed.lock()
    }

    /// Numbers of the oldest and the newest segment.
    pub(crate) fn bounds(&self) -> Option<(u32, u32)> {
        self.bounds_and_reach(0).0
    }

    /// Reads [`Log::bounds`] and [`Log::reach`] atomically.
    pub(crate) fn bounds_and_reach(&self, segment: u32) -> (Option<(u32, u32)>, Option<Reach>) {
        match &self.mode {
            Mode::Writing { tail, .. } => {
                let state = tail.state();
                (Some((state.first_number(), state.end().segment)), state.reach_of(segment))
            }
            Mode::Reading { segments, .. } => {
                let bounds = segments.first().zip(segments.last()).map(|(a, b)| (a.number, b.number));
                (bounds, segments.iter().find(|i| i.number == segment).map(Reach::of))
            }
        }
    }

    /// Whether the log still accepts appends.
    pub(super) fn accepts_appends(&self) -> bool {
        matches!(&self.mode, Mode::Writing { tail, .. } if !tail.state().is_closed())
    }

    /// The readable extent of a segment.
    pub(crate) fn reach(&self, segment: u32) -> Option<Reach> {
        self.bounds_and_reach(segment).1
    }

    pub(crate) fn extent(&self, segment: u32) -> Option<SegmentInfo> {
        match &self.mode {
            Mode::Writing { tail, .. } => tail.state().info_of(segment),
            Mode::Reading { segments, .. } => segments.iter().find(|i| i.number == segment).cloned(),
        }
    }
}
