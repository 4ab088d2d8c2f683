//! How a log is opened.
//!
//! Options for a [`Log`](crate::wal::Log). There is none for directory syncs, which always use
//! [`Vfs::sync_dir`](crate::Vfs::sync_dir).

use alloc::string::String;
use core::fmt;

use super::retention::Retention;
use crate::clock::Clock;
use crate::error::{Error, Result};
use crate::sync::Arc;

/// How opening for writing handles corruption other than a torn tail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnDamage {
    /// Return [`Error::Corrupt`] and change nothing.
    #[default]
    Refuse,
    /// Truncate the log at the corruption, discarding all later records. A file of another format is still
    /// refused.
    Cut,
}

/// Validates a segment header's marker at open. The error string gives the reason for rejecting it.
pub type MarkerValidator = Arc<dyn Fn(u32) -> core::result::Result<(), String> + Send + Sync>;

/// Called when a segment becomes active. No lock is held, so it may call back into the log.
pub type RotationHook = Arc<dyn Fn(u32) + Send + Sync>;

/// Called after an append, commit or close. No lock is held, so it may call back into the log, but appending
/// invokes it again.
pub type ChangeHook = Arc<dyn Fn() + Send + Sync>;

/// How to open a [`Log`](crate::wal::Log). Name what you want and take the rest from [`LogOptions::default`].
///
/// ```
/// use nokv_core::wal::{LogOptions, OnDamage};
/// let options = LogOptions { segment_bytes: 1 << 20, on_damage: OnDamage::Cut, ..LogOptions::default() };
/// assert_eq!(options.ext, ".wal");
/// ```
#[derive(Clone)]
pub struct LogOptions {
    /// Segment file extension, including the dot.
    pub ext: String,
    /// Size of new segments, in bytes; those that exist keep theirs.
    pub segment_bytes: u64,
    /// An application-defined value stored in the segment header.
    pub marker: u32,
    /// Validates the markers of existing segments. A rejection returns [`Error::MarkerRefused`].
    pub marker_validator: Option<MarkerValidator>,
    /// How opening for writing handles corruption other than a torn tail.
    pub on_damage: OnDamage,
    /// Make the directory and the first segment if there is none?
    pub create: bool,
    /// Open for reading only?
    pub read_only: bool,
    /// The source of header timestamps, which are 0 without it.
    pub clock: Option<Arc<dyn Clock>>,
    /// Sync before an append returns? A batch is synced once.
    pub sync_every_write: bool,
    /// Sync when this many bytes were appended since the last time; 0 never does. Counts frames as stored.
    pub bytes_per_sync: u64,
    /// Keep an in-memory map from log index to record position, which costs 12 bytes per record. If false, a
    /// lookup reads the segment's index file, or scans the segment if that file is not written yet.
    pub log_index: bool,
    /// Evict a segment from the in-memory index once it is sealed and its index file is written.
    pub clear_index_on_flush: bool,
    /// Hide records after the [`Log::commit`](crate::wal::Log::commit) position from this handle's readers.
    pub commit_check: bool,
    /// Called for each new active segment.
    pub on_rotate: Option<RotationHook>,
    /// Called after every append, commit and close, e.g. to wake readers.
    pub on_change: Option<ChangeHook>,
    /// Which old segments [`Log::clean_step`](crate::wal::Log::clean_step) may remove.
    pub retention: Retention,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            ext: ".wal".into(),
            segment_bytes: 16 << 20,
            marker: 0,
            marker_validator: None,
            on_damage: OnDamage::Refuse,
            create: true,
            read_only: false,
            clock: None,
            sync_every_write: false,
            bytes_per_sync: 0,
            log_index: true,
            clear_index_on_flush: false,
            commit_check: false,
            on_rotate: None,
            on_change: None,
            retention: Retention::default(),
        }
    }
}

impl fmt::Debug for LogOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogOptions")
            .field("ext", &self.ext)
            .field("segment_bytes", &self.segment_bytes)
            .field("marker", &self.marker)
            .field("read_only", &self.read_only)
            .field("retention", &self.retention)
            .finish_non_exhaustive()
    }
}

/// Asks `validator` about the marker of `file`.
pub(crate) fn check_marker(validator: Option<&MarkerValidator>, file: &str, marker: u32) -> Result<()> {
    let Some(validator) = validator else { return Ok(()) };
    validator(marker).map_err(|reason| Error::MarkerRefused { file: file.into(), marker, reason })
}
