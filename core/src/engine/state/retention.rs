//! How much of the log is kept for followers after it is flushed.

use crate::sync::Mutex;
use crate::vfs::Vfs;
use crate::wal::BatchLog;

/// A backup may retain this many bytes of WAL for each free byte. Garbage takes most of the free space of a
/// tight disk, and yields it to a backup that is behind.
const BACKUP_PER_FREE_BYTE: u64 = 4;

#[derive(Default)]
pub(crate) struct Retention(Mutex<RetentionLimits>);

#[derive(Default, Clone, Copy)]
struct RetentionLimits {
    /// The retention size that the host has set, if any.
    stated_bytes: Option<u64>,
    backup_bytes: u64,
    /// Whether space reviews are enabled. They release the log before a write is refused.
    is_reviewed: bool,
    /// The retention size if the host has set none. It is set once a follower reads the log.
    default_bytes: Option<u64>,
    /// The free disk space. No more is retained for followers than is free, so that they cannot fill the
    /// disk.
    free_bytes: u64,
    /// The segments before this one are not retained, because an erasure must delete them or a backup has
    /// read them.
    released_before: u32,
}

impl Retention {
    pub(crate) fn state(&self, bytes: u64) {
        self.0.lock().stated_bytes = Some(bytes);
    }

    /// Records that a follower reads the log. Returns whether the host has set a retention size.
    pub(crate) fn note_follower(&self, default_bytes: u64) -> bool {
        let mut limits = self.0.lock();
        limits.default_bytes = Some(default_bytes);
        limits.stated_bytes.is_some()
    }

    pub(crate) fn keep_for_backup(&self, bytes: u64) {
        self.0.lock().backup_bytes = bytes;
    }

    pub(crate) fn backup_bytes(&self) -> u64 {
        self.0.lock().backup_bytes
    }

    pub(crate) fn note_free_bytes(&self, bytes: u64, is_reviewed: bool) {
        let mut limits = self.0.lock();
        limits.free_bytes = bytes;
        limits.is_reviewed = is_reviewed;
    }

    pub(crate) fn release_before(&self, first_segment: u32) {
        let mut limits = self.0.lock();
        limits.released_before = limits.released_before.max(first_segment);
    }

    pub(crate) fn bytes(&self) -> u64 {
        let limits = self.0.lock();
        let backup_bytes_max =
            limits.free_bytes.saturating_mul(if limits.is_reviewed { BACKUP_PER_FREE_BYTE } else { 1 });
        limits
            .stated_bytes
            .or(limits.default_bytes)
            .unwrap_or(0)
            .min(limits.free_bytes)
            .max(limits.backup_bytes.min(backup_bytes_max))
    }

    /// The first segment that is retained, if any.
    pub(super) fn floor<V: Vfs>(&self, log: &BatchLog<V>) -> Option<u32> {
        let bytes = Some(self.bytes()).filter(|bytes| *bytes > 0)?;
        let mut newer = 0;
        let retained = log.segments().into_iter().rev().take_while(|segment| {
            newer += segment.end;
            newer - segment.end < bytes
        });
        Some(retained.last()?.number.max(self.0.lock().released_before))
    }
}
