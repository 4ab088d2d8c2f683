//! Planted bugs, for mutation testing. With the `planted` feature, one [`Bug`] at a time can be enabled, and
//! the responsible test layer must detect it. Without the feature, [`is`] is a constant `false` and the bugs
//! are compiled out.
//!
//! The engine calls [`is`] at each bug's site, and `nokv-engine-tests` enables them. The setting is process-wide.
//!
//! Each bug is a realistic mistake that shows only under the matching fault. For example, a missing directory
//! sync needs a power failure, and a retried sync needs a sync error.

pub(crate) mod wrong;

/// A bug that can be planted: what is wrong, and what that does to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// The directory is not synced after tables were made in it. After a power cut the manifest names tables
    /// that are not there, and the database does not open.
    TableNameNotSynced = 1,
    /// The directory is not synced after a WAL segment is renamed. A power failure loses the segment and its
    /// synced writes.
    LogNameNotSynced,
    /// The directory is not synced between the rewritten manifest and the `CURRENT` that names it. A power
    /// cut leaves `CURRENT` alone: the database does not open.
    ManifestNameNotSynced,
    /// `CURRENT.tmp` is renamed to `CURRENT` before its bytes are synced. A power failure leaves an empty
    /// `CURRENT`.
    CurrentNotSynced,
    /// An edit of the manifest counts as durable without a sync. A power failure takes the edit, and the log
    /// that it replaced is gone: flushed writes are lost.
    EditNotSynced,
    /// A sync makes the log durable and not the value log before it. A power failure leaves pointers without
    /// values: acknowledged large values are lost.
    PointerBeforeValue,
    /// A flush or GC installs tables before syncing the values they point to. A power failure leaves dangling
    /// pointers.
    TableBeforeValues,
    /// Sync is a no-op. A power failure loses acknowledged writes.
    SyncDoesNothing,
    /// The write group leader logs only its own batch. Even a process crash loses acknowledged writes.
    FollowersNotLogged,
    /// A WAL segment header records the new end before the data is synced. After a power failure, a torn tail
    /// looks like corruption and the database does not open.
    EndBeforeBytes,
    /// A batch is logged operation by operation. A crash leaves half of it.
    BatchInPieces,
    /// A flush raises the log's floor to the newest segment, not to the first that is still needed. Writes
    /// between are not replayed: lost at the next crash.
    FloorTooHigh,
    /// Log segments are removed before the manifest edit that says they are not needed. A crash between
    /// leaves a database that does not open.
    LogRemovedBeforeEdit,
    /// Replay puts into memtables what tables already hold. Old values hide newer ones that have no log
    /// record.
    ReplaysFlushed,
    /// Recovery truncates the torn WAL tail only in memory. A later recovery finds its bytes after newer
    /// records.
    TornTailStays,
    /// A close does not flush, for the log has everything. Batches that were written without a log record are
    /// lost by a clean close.
    CloseTrustsLog,
    /// A checkpoint leaves out the value-log segments that still take values. The copy has pointers to
    /// nothing.
    CheckpointWithoutHeads,
    /// A read-only open deletes orphan files, including one that a running writer is about to add to the
    /// manifest.
    ReadOnlySweeps,
    /// The number of a value-log segment that is gone is given to a new one. Old pointers in the log resolve
    /// to bytes of other values, or fail.
    SegmentNumberReused,
    /// WAL checksums are not verified. A torn record is replayed as garbage.
    LogChecksumIgnored,
    /// A failed sync of the log is tried again, and the second one, which finds clean pages, is believed.
    /// Acknowledged writes were dropped by the kernel.
    SyncTriedAgain,
    /// A flush that failed is forgotten: its memtable goes, and the next flush raises the floor over it.
    /// Acknowledged writes vanish without a crash.
    FailedFlushForgotten,
    /// A full disk poisons the database. Writes still fail after space is freed.
    FullDiskIsFatal,
    /// A write whose log record found no space is acknowledged all the same. It is gone after a restart.
    FailedAppendAcknowledged,
    /// Block checksums are not verified. A bit flip returns a wrong value.
    BlockChecksumIgnored,
    /// Value-log checksums are not verified. A bit flip returns a wrong value.
    ValueChecksumIgnored,
    /// A merge drops a delete as soon as no snapshot is older, whatever tables below hold. Deleted keys come
    /// back.
    DeleteDroppedEarly,
    /// A merge drops a range delete as soon as no snapshot is older, whatever tables below hold. Deleted
    /// ranges come back.
    RangeDeleteDroppedEarly,
    /// Tables whose keys overlap are ordered by file number, not by seq. After merges an old value hides a
    /// newer one.
    OrderedByNumber,
    /// Flush and compaction ignore snapshots, which lose entries that are later overwritten or deleted.
    SnapshotsForgotten,
    /// A collected value-log segment is unlinked while an iterator still reads tables that name it. The
    /// iterator fails.
    SegmentRemovedUnderReader,
    /// An expired put is skipped instead of treated as a tombstone. The previous value reappears.
    ExpiredUncoversOlder,
    /// The filter of a table is built over keys without their family. Point reads in other families find
    /// nothing.
    FilterWithoutFamily,
    /// A collection of the value log puts tables with moved values on top of the tree. Old values hide newer
    /// ones.
    CollectionOnTop,
    /// Two blocks of a table share a cache key. Reads return data from the wrong one.
    CacheKeysCollide,
    /// Iterators look at the active memtable and at tables, not at memtables that wait for their flush. Keys
    /// vanish from iterators for the time of a flush.
    IteratorSkipsSealed,
    /// A batch is published before it is in the memtable. A reader sees none or half of a batch at a seq that
    /// claims all of it.
    PublishedBeforeApplied,
    /// A log truncation runs without first persisting its intent. A crash midway leaves some of the truncated
    /// records in the log.
    CutNotDecided,
    /// A truncation of a log leaves the bytes of what it cut. The records come back at the next open.
    CutBytesStay,
    /// A transaction's iterator that runs to its end protects the range only up to the last key that it
    /// found. A key that is inserted after that one is a phantom.
    PhantomAfterLastKey,
    /// A recycled WAL segment gets only a new header, and recovery trusts any record with a valid checksum.
    /// Records of the file's earlier use are replayed.
    OldRecordsReplayed,
    /// A table below a range delete is removed although a snapshot is older than that delete. The snapshot
    /// loses keys.
    DeadTableIgnoresSnapshots,
    /// A WAL segment is never planned below the smallest size of the options. A small database on a full disk
    /// stays unwritable, whatever is deleted.
    WalSegmentsStayLarge,
    /// A new database has no reserve file until its first background step. After an early crash, it cannot
    /// write on a full disk.
    ReserveComesLate,
    /// Deletes on a full disk ask for reviews as new data does. A series of them waits for many flushes.
    DeletesAskForReviews,
    /// Each review searches the tables, although they have not changed. Refused writes take milliseconds.
    TablesSearchedAgain,
    /// Tiny tables are not joined on a full disk. Their blocks use up the floor of the reserve file.
    TinyTablesStay,
}

/// All planted bugs.
pub const ALL: &[Bug] = &[
    Bug::TableNameNotSynced,
    Bug::LogNameNotSynced,
    Bug::ManifestNameNotSynced,
    Bug::CurrentNotSynced,
    Bug::EditNotSynced,
    Bug::PointerBeforeValue,
    Bug::TableBeforeValues,
    Bug::SyncDoesNothing,
    Bug::FollowersNotLogged,
    Bug::EndBeforeBytes,
    Bug::BatchInPieces,
    Bug::FloorTooHigh,
    Bug::LogRemovedBeforeEdit,
    Bug::ReplaysFlushed,
    Bug::TornTailStays,
    Bug::CloseTrustsLog,
    Bug::CheckpointWithoutHeads,
    Bug::ReadOnlySweeps,
    Bug::SegmentNumberReused,
    Bug::LogChecksumIgnored,
    Bug::SyncTriedAgain,
    Bug::FailedFlushForgotten,
    Bug::FullDiskIsFatal,
    Bug::FailedAppendAcknowledged,
    Bug::BlockChecksumIgnored,
    Bug::ValueChecksumIgnored,
    Bug::DeleteDroppedEarly,
    Bug::RangeDeleteDroppedEarly,
    Bug::OrderedByNumber,
    Bug::SnapshotsForgotten,
    Bug::SegmentRemovedUnderReader,
    Bug::ExpiredUncoversOlder,
    Bug::FilterWithoutFamily,
    Bug::CollectionOnTop,
    Bug::CacheKeysCollide,
    Bug::IteratorSkipsSealed,
    Bug::PublishedBeforeApplied,
    Bug::CutNotDecided,
    Bug::CutBytesStay,
    Bug::PhantomAfterLastKey,
    Bug::OldRecordsReplayed,
    Bug::DeadTableIgnoresSnapshots,
    Bug::WalSegmentsStayLarge,
    Bug::ReserveComesLate,
    Bug::DeletesAskForReviews,
    Bug::TablesSearchedAgain,
    Bug::TinyTablesStay,
];

// The numbers ascend without a hole, so none is missing in the list.
const _: () = {
    let mut i = 0;
    while i < ALL.len() {
        assert!(ALL[i] as usize == i + 1);
        i += 1;
    }
    assert!(ALL.len() == Bug::TinyTablesStay as usize);
};

#[cfg(feature = "planted")]
mod on {
    use core::sync::atomic::{AtomicU8, Ordering};

    use nokv_formats::planted::{Checksum, ignore};

    use super::Bug;

    static PLANTED: AtomicU8 = AtomicU8::new(0);

    /// Enables `bug` for this process, replacing the previous one. `None` disables it.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u8), Ordering::SeqCst);
        ignore(match bug {
            Some(Bug::LogChecksumIgnored) => Some(Checksum::LogRecord),
            Some(Bug::BlockChecksumIgnored) => Some(Checksum::Block),
            Some(Bug::ValueChecksumIgnored) => Some(Checksum::Value),
            _ => None,
        });
    }

    /// Whether `bug` is enabled.
    #[inline]
    pub fn is(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8
    }
}

#[cfg(feature = "planted")]
pub use on::{is, plant};

/// Always false without the `planted` feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}
