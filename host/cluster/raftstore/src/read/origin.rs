//! Detects read timestamps and change feed positions that come from another cluster or precede a restore.
//!
//! A restore writes the backup's data at new timestamps. A timestamp from before the restore may come from
//! the cluster that was backed up, and a read at it would find no data here.
//!
//! 1. A restore writes the marker key [`RESTORE_MARK`] when it starts and deletes it when it finishes, so the
//!    key's newest version gives the timestamp of that start or finish.
//! 2. Garbage collection removes that version only below the safe point, where reads are refused anyway.
//! 3. Only stores with a replica of the last region have the marker key. The Rust client also reads the key
//!    when it opens a change feed.

use nokv_db::core::formats::KeyRef;
use nokv_db::{CfId, Entry, MemIndex, Result, Version, Vfs};
use nokv_proto::RESTORE_MARK;
use nokv_proto::v1::{Changes, FeedPosition, Get, Scan, Value};

use super::{SnapshotReader, value_of};
use crate::group::Read;
use crate::rows;

/// Returns whether the read timestamp `at` precedes a finished restore. `mark` reads the marker key's newest
/// version.
pub(super) fn precedes_restore(at: u64, mark: impl FnOnce() -> Result<Option<Value>>) -> Result<bool> {
    // Allow the read while the restore marker key still exists, because a running restore reads that key.
    Ok(at != 0 && mark()?.is_some_and(|mark| mark.deleted && at < mark.version))
}

impl<V: Vfs, I: MemIndex> SnapshotReader<'_, V, I> {
    /// Returns whether the read's timestamp or change feed position belongs to another cluster, or precedes a
    /// restore.
    pub(super) fn is_foreign(&self, read: &Read) -> Result<bool> {
        Ok(match read {
            Read::Get(Get { at, .. }) | Read::Scan(Scan { at, .. }) => {
                precedes_restore(*at, || self.restore_mark())?
            }
            Read::Changes(Changes { from: None, .. }, _) => false,
            // A change feed consumer at position 0 has no state yet, so its position is valid in any cluster.
            Read::Changes(Changes { from: Some(FeedPosition { cluster: 0, after, .. }), .. }, _) => {
                *after != 0 && self.restore_mark()?.is_some_and(|mark| *after < mark.version)
            }
            Read::Changes(Changes { from: Some(from), .. }, _) => from.cluster != self.cluster()?,
        })
    }

    /// The id of this store's cluster.
    pub(super) fn cluster(&self) -> Result<u64> {
        Ok(rows::identity(self.db)?.map_or(0, |identity| identity.cluster))
    }

    fn restore_mark(&self) -> Result<Option<Value>> {
        let entry =
            self.db.engine().get(KeyRef::new(CfId::DEFAULT, RESTORE_MARK), Version::MAX)?.map(Entry::from);
        entry.map(|entry| value_of(&entry.value, entry.version.0, entry.meta)).transpose()
    }
}
