//! A log of records with consecutive ids, such as a Raft log. Appends are durable on return, and both ends
//! can be truncated.
//!
//! Thread-safe. Each record is one walfs record with its id as the log index, so an original walfs log with
//! consecutive indexes opens too. For an in-memory log, use an in-memory file system. Invariants:
//! 1. Ids are consecutive, and an empty log may start at any valid id. 0 ("no index" in walfs) and `u64::MAX`
//!    (no successor) are invalid.
//! 2. A successful append is durable. A failed or interrupted one leaves a possibly empty prefix of its
//!    records.
//! 3. A truncation is atomic: after a crash all of it happened or nothing. Trimming takes whole segments,
//!    oldest first, never the newest; a crash leaves some of them.
//! 4. Iterators block neither truncation nor trimming. One whose position was removed returns
//!    [`Error::RemovedUnderIterator`].
//!
//! Lock order: `cutting`, `appending`, then those of the log, then `shared`. Whoever cuts the log holds
//! `cutting`, and `appending` too where ids change; appenders hold `appending` while they store, not while
//! they sync. `shared` is never held across I/O.
//!
//! # Example
//! ```
//! use nokv_core::wal::record_log::Record;
//! use nokv_core::wal::{LogOptions, RecordLog};
//! use nokv_core::{Result, Vfs};
//!
//! fn example(fs: impl Vfs) -> Result<()> {
//!     let log = RecordLog::open(fs, "raft", LogOptions::default())?;
//!     log.append(&[Record { id: 1, data: b"a" }, Record { id: 2, data: b"b" }])?; // durable on return
//!     let mut iter = log.iter(1);
//!     while let Some(record) = iter.next()? {
//!         println!("{}: {} bytes", record.id, record.data.len());
//!     }
//!     log.truncate(1)?; // removes record 2
//!     log.trim(1)?; // allows record 1 to be removed
//!     Ok(())
//! }
//! ```

mod iter;

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::walfs::{HEADER_BYTES, frame_len, segment_file_name};

pub use iter::RecordIter;

use super::log::Log;
use super::options::LogOptions;
use crate::error::{Error, Result};
use crate::sync::Mutex;
use crate::vfs::{Vfs, join};

/// The longest data of a record, in bytes.
pub const MAX_RECORD_DATA_LEN: usize = 1_048_576;

/// The smallest segment: any record fits a new one.
const SEGMENT_BYTES_MIN: u64 = match frame_len(MAX_RECORD_DATA_LEN) {
    Some(len) => (HEADER_BYTES + len) as u64,
    None => u64::MAX,
};

/// Where a segment's header has its first log index.
const FIRST_INDEX_AT: u64 = 44;

/// A record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Its number.
    pub id: u64,
    /// Its bytes.
    pub data: &'a [u8],
}

/// A durable log of records with consecutive ids.
pub struct RecordLog<V: Vfs> {
    log: Log<V>,
    /// The append lock. It guards the id of the last record, 0 for none.
    appending: Mutex<u64>,
    /// Held during a truncation or trim.
    cutting: Mutex<()>,
    shared: Mutex<iter::Shared>,
}

impl<V: Vfs> RecordLog<V> {
    /// Opens the log in `dir`, made if it is missing. A directory holds at most one.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for corruption other than a torn tail, or non-consecutive ids; [`Error::Locked`] if
    /// it is open elsewhere; I/O errors. Also rejects `read_only`, and segments too small for the largest
    /// record.
    pub fn open(fs: V, dir: &str, options: LogOptions) -> Result<Self> {
        if options.read_only {
            let text = "a record log cannot be opened read-only: open it as a `Log` to inspect it";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        if options.segment_bytes < SEGMENT_BYTES_MIN {
            let text = format!("segments of a record log have at least {SEGMENT_BYTES_MIN} bytes");
            return Err(Error::InvalidArgument(text));
        }
        let log = Log::open(fs, dir, options)?;
        let last = check_ids(&log)?;
        Ok(Self { log, appending: Mutex::new(last), cutting: Mutex::new(()), shared: Mutex::default() })
    }

    /// Id of the first record; `None` without records.
    pub fn first_id(&self) -> Option<u64> {
        self.log.index_bounds().map(|(first, _)| first)
    }

    /// Id of the last record, durable or about to be; `None` without records.
    pub fn last_id(&self) -> Option<u64> {
        self.log.index_bounds().map(|(_, last)| last)
    }

    /// Iterates from the first record with an id of at least `start`. At the end it returns `None`, and
    /// resumes after further appends.
    pub fn iter(&self, start: u64) -> RecordIter<'_, V> {
        RecordIter::new(self, start)
    }

    /// Appends records and returns when they are durable. Appends at the same time share syncs.
    ///
    /// # Errors
    /// [`Error::RecordTooBig`] and [`Error::NotSequential`] write nothing. A full disk is recoverable but may
    /// leave a prefix of `records`: see [`RecordLog::last_id`]. Other write or sync errors poison the log and
    /// leave the outcome unknown. Earlier records are never affected.
    pub fn append(&self, records: &[Record<'_>]) -> Result<()> {
        let Some(first) = records.first() else { return Ok(()) };
        if let Some(big) = records.iter().find(|r| r.data.len() > MAX_RECORD_DATA_LEN) {
            return Err(Error::RecordTooBig { bytes: big.data.len(), limit: MAX_RECORD_DATA_LEN });
        }
        let payloads: Vec<&[u8]> = records.iter().map(|r| r.data).collect();
        {
            let mut last = self.appending.lock();
            let new_last = check_sequence(*last, records)?;
            match self.log.append_batch(&payloads, first.id) {
                Ok(_) => *last = new_last,
                Err(e) => {
                    *last = self.last_id().unwrap_or(0);
                    return Err(e);
                }
            }
        }
        self.log.sync().map(|_| ())
    }

    /// Atomically and durably removes the records after `last_to_keep`. An emptied log accepts any next id.
    ///
    /// # Errors
    /// I/O errors, most of which poison the log. After reopening, either all or none of the records are
    /// removed.
    pub fn truncate(&self, last_to_keep: u64) -> Result<()> {
        let _one_at_a_time = self.cutting.lock();
        let mut last = self.appending.lock();
        let Some((first, old_last)) = self.log.index_bounds() else { return Ok(()) };
        if last_to_keep >= old_last {
            return Ok(());
        }
        let keep = if last_to_keep < first { 0 } else { last_to_keep };
        let done = self.log.truncate_after(keep);
        *last = self.last_id().unwrap_or(0);
        let mut shared = self.shared.lock();
        match &done {
            Ok(_) => shared.truncated(last_to_keep, old_last),
            // Invalidate the iterators' cached positions.
            Err(_) => shared.trimmed(),
        }
        drop(shared);
        done.map(|_| ())
    }

    /// Deletes the segments that hold only records up to `discard_up_to`, except the newest segment. Some or
    /// all of those records may therefore remain.
    ///
    /// # Errors
    /// I/O errors. Another call can delete the remaining segments.
    pub fn trim(&self, discard_up_to: u64) -> Result<()> {
        let is_needed = |s: &crate::wal::SegmentInfo| {
            s.entries == 0 || s.first_log_index.saturating_add(s.entries - 1) > discard_up_to
        };
        let _one_at_a_time = self.cutting.lock();
        let segments = self.log.segments();
        let Some(floor) = segments.iter().find(|s| is_needed(s)).or(segments.last()) else { return Ok(()) };
        let released = self.log.release_below(floor.number);
        self.shared.lock().trimmed();
        released.map(|_| ())
    }

    /// Takes no more records. What was appended is durable already; iterators may go on.
    ///
    /// # Errors
    /// A failed sync poisons the log.
    pub fn close(&self) -> Result<()> {
        self.log.close().map(|_| ())
    }

    /// The underlying log.
    pub const fn log(&self) -> &Log<V> {
        &self.log
    }
}

/// Checks that the ids of `records`, which must not be empty, follow `last` (0 for none). Returns the last of
/// them.
fn check_sequence(last: u64, records: &[Record<'_>]) -> Result<u64> {
    let first = match (last, records.first()) {
        (0, Some(first)) => first.id.max(1),
        _ => last.saturating_add(1),
    };
    let mut new_last = last;
    for (expected, record) in (first..=u64::MAX).zip(records) {
        if record.id != expected {
            return Err(Error::NotSequential { expected, found: record.id });
        }
        if record.id == u64::MAX {
            let text = "a record id must be below u64::MAX";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        new_last = expected;
    }
    Ok(new_last)
}

/// Checks that ids are consecutive across segments. Returns the last id, or 0 if the log is empty.
fn check_ids<V: Vfs>(log: &Log<V>) -> Result<u64> {
    let mut last = 0u64;
    for s in log.segments().iter().filter(|s| s.entries > 0) {
        let is_consecutive =
            s.first_log_index != 0 && (last == 0 || s.first_log_index == last.saturating_add(1));
        let new_last = s.first_log_index.checked_add(s.entries - 1);
        match new_last {
            Some(new_last) if is_consecutive => last = new_last,
            _ => {
                let path = join(&log.dir, &segment_file_name(s.number, &log.ext));
                let what = format!(
                    "expected records from id {} on, found first index {}",
                    last.saturating_add(1),
                    s.first_log_index
                );
                return Err(Error::corrupt(path, FIRST_INDEX_AT, what));
            }
        }
    }
    Ok(last)
}
