//! The operation journal: entries of (operation, entity, key, data, time) on a walfs log, appended by any
//! number of threads, replayed in order, truncated as a whole.
//!
//! Thread-safe. Only one process may have a journal open. Invariants:
//! 1. An entry is one log record (see [`nokv_formats::journal`]): it is there whole or not at all.
//! 2. An append that returned survives a process crash; with [`SyncMode::Always`] a power failure too.
//! 3. A truncation is a single marker record. Once it is durable, no earlier entry is replayed; until then,
//!    all are. Deleting the earlier segments only reclaims space.
//! 4. A torn tail is truncated by [`Journal::open`] and reported by [`Journal::replay`]. Any other corruption
//!    returns [`Error::Corrupt`] and changes nothing.
//!
//! | crash in truncate | journal afterwards |
//! |---|---|
//! | before the mark is durable | all entries, or none if the mark reached the disk by itself |
//! | before the segments are removed | none; opening removes them |
//! | later | none |
//!
//! With [`SyncMode::None`], corruption after the last sync is treated as an incomplete write. Recovery then
//! also discards the valid entries after it, and counts them in [`TornTail`].
//!
//! # Example
//! ```
//! use std::collections::BTreeMap;
//!
//! use nokv_core::wal::journal::{Entry, Op};
//! use nokv_core::wal::{Journal, SyncMode};
//! use nokv_core::{Error, Result, Vfs};
//!
//! fn example(fs: impl Vfs) -> Result<()> {
//!     let journal = Journal::open(fs, "journal", SyncMode::Always)?;
//!     let mut state = BTreeMap::new();
//!     journal.replay(|entry| {
//!         match entry.op {
//!             Op::Put => state.insert(entry.key.to_owned(), entry.data.map(<[u8]>::to_vec)),
//!             Op::Delete => state.remove(entry.key),
//!         };
//!         Ok::<_, Error>(())
//!     })?;
//!     journal.append(&Entry { op: Op::Put, entity: "job", key: "7", data: Some(b"running"), timestamp_ns: 0 })?;
//!     // After saving `state` elsewhere:
//!     journal.truncate()?;
//!     Ok(())
//! }
//! ```

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::journal::{MARK_BYTES, Record as Stored, decode, mark};
use nokv_formats::walfs::{FRAME_HEAD_BYTES, Position, frame_len, segment_file_name};

pub use nokv_formats::journal::{Entry, Op};

use super::log::Log;
use super::options::LogOptions;
use super::reader::{LogReader, Next, Record};
use crate::error::{Error, Result};
use crate::sync::Mutex;
use crate::vfs::{Vfs, join};

/// A spare buffer larger than this is not kept.
const SPARE_BYTES_MAX: usize = 64 << 10;

/// When an append returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum SyncMode {
    /// When the entry is durable. Appends at the same time share syncs.
    #[default]
    Always,
    /// When the entry reaches the OS. A power failure may lose the latest entries.
    None,
}

/// The result of [`Journal::replay`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplayReport {
    /// Entries that were given to the callback.
    pub entries: u64,
    /// The torn tail that was truncated at open, if any.
    pub torn: Option<TornTail>,
}

/// A journal tail torn by a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TornTail {
    /// The position of the first lost entry.
    pub at: Position,
    /// What was expected there.
    pub what: &'static str,
    /// Valid entries after it. A power failure can keep a later unsynced entry and lose an earlier one.
    pub whole_entries_behind: u64,
}

/// An append-only journal of operations.
pub struct Journal<V: Vfs> {
    log: Log<V>,
    sync: SyncMode,
    /// The end of the last durable truncation marker, where replay starts.
    start: Mutex<Position>,
    /// A buffer to encode in; taken out while it is used.
    spare: Mutex<Vec<u8>>,
}

impl<V: Vfs> Journal<V> {
    /// Opens or creates the journal in `dir`. Segments are 16 MiB, which limits the entry size.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if synced data is corrupt; [`Error::Locked`] if it is open elsewhere; I/O errors.
    pub fn open(fs: V, dir: &str, sync: SyncMode) -> Result<Self> {
        Self::open_with(fs, dir, sync, LogOptions::default())
    }

    /// [`Journal::open`] with the log's own options.
    ///
    /// # Errors
    /// As [`Journal::open`]. Read-only mode is rejected.
    pub fn open_with(fs: V, dir: &str, sync: SyncMode, options: LogOptions) -> Result<Self> {
        if options.read_only {
            let text = "a journal cannot be opened read-only: open it as a `Log` to inspect it";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        let log = Log::open(fs, dir, options)?;
        let start = last_mark(&log)?.map_or(Position::start_of(0), after_mark);
        // Finish an interrupted truncation.
        log.release_below(start.segment)?;
        Ok(Self { log, sync, start: Mutex::new(start), spare: Mutex::new(Vec::new()) })
    }

    /// Appends an entry. It is durable when this returns, or in the operating system: see [`SyncMode`].
    ///
    /// # Errors
    /// Fails if the entry exceeds a segment or the disk is full (recoverable). Any other write or sync error
    /// poisons the journal and leaves the outcome unknown.
    pub fn append(&self, entry: &Entry<'_>) -> Result<Position> {
        let mut bytes = core::mem::take(&mut *self.spare.lock());
        bytes.clear();
        entry.encode(&mut bytes);
        let appended = self.log.append(&bytes, 0);
        if bytes.capacity() <= SPARE_BYTES_MAX {
            *self.spare.lock() = bytes;
        }
        if self.sync == SyncMode::Always && appended.is_ok() {
            match self.log.sync() {
                // The entry was appended, so a retry would duplicate it.
                Err(e) if e.is_no_space() => return Err(Error::OutcomeUnknown(e.to_string())),
                synced => synced.map(drop)?,
            }
        }
        appended
    }

    /// Makes every entry appended before the call durable.
    ///
    /// # Errors
    /// A failed sync poisons the log.
    pub fn sync(&self) -> Result<()> {
        self.log.sync().map(|_| ())
    }

    /// Passes every entry that was there when the call began to `visit`, in order. `visit` may append and
    /// truncate.
    ///
    /// # Errors
    /// Stops at the first error from `visit`. [`Error::Corrupt`] after visiting the entries before the
    /// corruption; [`Error::Busy`] on a concurrent truncation.
    pub fn replay<E: From<Error>>(
        &self,
        mut visit: impl FnMut(Entry<'_>) -> core::result::Result<(), E>,
    ) -> core::result::Result<ReplayReport, E> {
        let end = end_of(&self.log);
        let start = *self.start.lock();
        let mut reader = self.reader_at(start);
        let mut entries = 0;
        loop {
            if *self.start.lock() != start {
                return Err(Error::Busy("the journal was truncated while it was replayed").into());
            }

            let next = match reader.next() {
                Ok(next) => next,
                // A truncation deleted the segment after the check above.
                Err(_) if *self.start.lock() != start => continue,
                Err(e) => return Err(e.into()),
            };
            match next {
                Next::Record(record) if record.position < end => {
                    if let Stored::Entry(entry) = stored(&self.log, &record)? {
                        visit(entry)?;
                        entries += 1;
                    }
                }
                _ => return Ok(ReplayReport { entries, torn: self.torn() }),
            }
        }
    }

    /// The torn tail that was truncated at open, if any.
    pub fn torn(&self) -> Option<TornTail> {
        let report = self.log.report();
        Some(TornTail {
            at: report.cut_at?,
            what: report.cut_what.unwrap_or("an entry"),
            whole_entries_behind: report.records_cut,
        })
    }

    /// Removes all entries that were appended before the call, durably. A crash meanwhile leaves all of them
    /// or none.
    ///
    /// # Errors
    /// A full disk before the marker is stored has no effect. If deleting files fails, the entries are still
    /// removed, and the next truncation or open deletes the files. Any other error poisons the journal; the
    /// next open shows all entries or none.
    pub fn truncate(&self) -> Result<()> {
        if *self.start.lock() >= end_of(&self.log) {
            return Ok(());
        }
        // Put the marker in a new segment so that all earlier ones can be deleted. On a full disk, use the
        // current one.
        match self.log.rotate() {
            Err(e) if e.is_no_space() => {}
            other => other?,
        }
        let position = self.log.append(&mark(), 0)?;
        // ORDER: the marker is durable before the replay start advances and before any segment is deleted.
        self.log.sync()?;
        {
            let mut start = self.start.lock();
            *start = (*start).max(after_mark(position));
        }
        self.log.release_below(position.segment).map(|_| ())
    }

    /// Makes everything durable, whatever the mode, and takes no more entries.
    ///
    /// # Errors
    /// As [`Journal::sync`].
    pub fn close(&self) -> Result<()> {
        self.log.close().map(|_| ())
    }

    /// The underlying log.
    pub const fn log(&self) -> &Log<V> {
        &self.log
    }

    fn reader_at(&self, start: Position) -> LogReader<'_, V> {
        if start.segment == 0 { self.log.reader() } else { self.log.reader_from(start) }
    }
}

/// The end of the last record.
fn end_of<V: Vfs>(log: &Log<V>) -> Position {
    log.segments().last().map_or(Position::default(), |s| Position { segment: s.number, offset: s.end })
}

fn after_mark(position: Position) -> Position {
    const FRAME_BYTES: u64 = match frame_len(MARK_BYTES) {
        Some(len) => len as u64,
        None => 0,
    };
    Position { offset: position.offset.saturating_add(FRAME_BYTES), ..position }
}

fn stored<'r, V: Vfs>(log: &Log<V>, record: &Record<'r>) -> Result<Stored<'r>> {
    decode(record.payload).map_err(|m| {
        let Position { segment, offset } = record.position;
        Error::malformed(segment_path(log, segment), offset.saturating_add(FRAME_HEAD_BYTES as u64), m)
    })
}

fn segment_path<V: Vfs>(log: &Log<V>, segment: u32) -> String {
    join(&log.dir, &segment_file_name(segment, &log.ext))
}

/// Finds the last truncation marker. Searches the newest segment first, since data before a marker is
/// obsolete and need not be readable.
fn last_mark<V: Vfs>(log: &Log<V>) -> Result<Option<Position>> {
    for segment in log.segments().iter().rev().filter(|s| s.entries > 0) {
        let mut found = None;
        let mut reader = log.reader_from(Position::start_of(segment.number));
        while let Next::Record(record) = reader.next()? {
            if record.position.segment != segment.number {
                break;
            }
            if stored(log, &record)? == Stored::Mark {
                found = Some(record.position);
            }
        }
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
