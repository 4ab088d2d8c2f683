//! The size, count and time limits of a store.

use std::time::Duration;

/// Maximum encoded size of a command, in bytes. A larger one is rejected with `too_large`.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// Maximum size in bytes of the rows that one command writes, excluding their values.
pub const ROWS_BYTES_MAX: usize = 16 << 20;
/// Upper bound on the bytes that a stored row needs in addition to its key and value.
pub const ROW_BYTES: usize = 64;
/// Commands are batched into one Raft entry until it reaches this many bytes.
pub const ENTRY_BYTES: usize = 256 << 10;
/// Returns the size limit of one apply batch of committed entries. A batch always has at least one entry.
pub const fn apply_bytes(mem_table_bytes: usize) -> usize {
    // Use at most an eighth of a memtable, where small rows take several times their encoded size.
    if mem_table_bytes < 4 << 20 { mem_table_bytes / 8 } else { 512 << 10 }
}
/// Returns the size limit in bytes of one WAL record of Raft entries; a record always holds at least one
/// entry. The limit is a fraction of the memtable size, because the engine rejects a record larger than a
/// memtable.
pub const fn record_bytes(mem_table_bytes: usize) -> usize {
    if mem_table_bytes < 16 << 20 { mem_table_bytes / 4 } else { 4 << 20 }
}
/// Maximum size in bytes of a replica's unapplied log. Above it, the replica accepts no more entries from its
/// leader.
pub const UNAPPLIED_BYTES_MAX: usize = 256 << 20;
/// Returns a follower's limit for its unapplied log, which shrinks with the memory budget.
pub(crate) fn unapplied_bytes(log_bytes_kept: usize) -> usize {
    log_bytes_kept.saturating_mul(8).clamp(2 * COMMAND_BYTES_MAX, UNAPPLIED_BYTES_MAX)
}
/// Maximum lock TTL in milliseconds: the longest time that a crashed client's lock can block other writers.
pub const LOCK_MS_MAX: u64 = 600_000;
/// The response to a scan or multi-key read is truncated at this many bytes.
pub const ANSWER_BYTES: usize = 1 << 20;
/// Maximum size of a change feed page, in bytes. A page always has room for one change.
pub const CHANGES_BYTES_MAX: usize = 4 << 20;
/// Maximum number of pairs in a scan response.
pub const ANSWER_PAIRS_MAX: usize = 10_000;
/// Maximum number of keys that one scan request examines, tombstones included.
pub const SCAN_STEPS_MAX: usize = 100_000;
/// Maximum number of commands per region that await a reply.
pub const WAITING_MAX: usize = 65_536;
/// Size of a snapshot chunk on the wire, in bytes.
pub const PIECE_BYTES: usize = 256 << 10;
/// Default rate limit for snapshot transfers, in bytes per second, sent and received combined.
pub const SNAPSHOT_RATE: u64 = 100 << 20;
/// Minimum snapshot rate limit. Below it, concurrent transfers that share the rate would time out.
pub const SNAPSHOT_RATE_MIN: u64 = 1 << 20;
/// Maximum number of snapshots that a store sends concurrently. Further ones are queued.
pub const SNAPSHOTS_SENT_AT_ONCE: usize = 8;
/// Maximum number of partially received snapshots. Further ones are rejected, and Raft retries them.
pub const SNAPSHOTS_RECEIVED_AT_ONCE: usize = 32;

const _: () = assert!(
    ENTRY_BYTES + COMMAND_BYTES_MAX + ROWS_BYTES_MAX < MESSAGE_BYTES_MAX,
    "an entry fits a message between stores, and the smallest memtable"
);
/// Maximum size of a gRPC message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Target size of a batch of Raft messages, in bytes. A batch always has room for one message.
pub const BATCH_BYTES: usize = 4 << 20;
/// Maximum memory in bytes for a request's decoded protobuf repeated fields. It fits the 262,144 mutations
/// that [`ROWS_BYTES_MAX`] allows in one command, at 160 bytes each.
pub const REQUEST_LISTS_BYTES_MAX: usize = 40 << 20;
/// Maximum memory in bytes for a Raft batch's decoded protobuf repeated fields. It fits [`BATCH_BYTES`] of
/// Raft heartbeats plus a store heartbeat that reports [`REGIONS_MAX`] regions.
pub const BATCH_LISTS_BYTES_MAX: usize = 224 << 20;
/// Default limit on client connections.
pub const CLIENTS: usize = 4096;
/// Default memory limit for client requests and responses, in bytes. Commands being executed may use at most
/// a quarter of it.
pub const CLIENT_BYTES: usize = 1 << 30;
/// Minimum client memory limit in bytes, which fits the largest request and the largest response.
pub const CLIENT_BYTES_MIN: usize = 128 << 20;
/// The client memory limit divided by this many bytes is the maximum number of concurrent coprocessor
/// requests. The value is twice the size of the largest reply.
pub const CLIENT_BYTES_PER_COPROCESSOR: usize = 8 << 20;
/// The client memory limit divided by this many bytes is the maximum number of concurrent large reads.
pub const CLIENT_BYTES_PER_READ: usize = 32 << 20;
/// File descriptors reserved in addition to those for SSTables: logs, compactions, snapshots, metrics and
/// outgoing connections.
pub const OWN_FILES: usize = 512;
/// Maximum total size in bytes of one client stream's commands whose responses have not been sent.
pub const STREAM_BYTES_WAITING: usize = 64 << 20;
/// Maximum number of one client stream's commands whose responses have not been sent.
pub const STREAM_CALLS_WAITING: usize = 8192;
/// The store stops reading a client stream while more than this many bytes of large responses are queued for
/// it.
pub const STREAM_BACKLOG_BYTES: usize = 4 << 20;
/// Maximum total size in bytes of incoming Raft batches that wait for the event loop.
pub const RAFT_BYTES_WAITING: usize = 256 << 20;
/// Maximum number of concurrent large reads per client stream.
pub const READS_AT_ONCE: usize = 16;
/// Upper limit on a request's timeout, in milliseconds.
pub const TIMEOUT_MS_MAX: u64 = 600_000;
/// The bound on issued timestamps is less than this far ahead of cluster time.
pub(crate) const TIME_LIMIT_LEAD_MS: u64 = 10_000;

/// Default GC lifetime: how long an unpinned snapshot stays readable. It exceeds [`LOCK_MS_MAX`].
pub const GC_LIFETIME: Duration = Duration::from_secs(900);
/// Maximum age in milliseconds up to which a pinned snapshot holds back garbage collection.
pub const SNAPSHOT_PIN_MS_MAX: u64 = 24 * 3_600_000;
/// Default size on disk, in bytes, above which a region is split.
pub const SPLIT_BYTES: u64 = 256 << 20;
/// The default split size of a node while every store holds every region, if the disks have room.
pub(crate) const LARGE_SPLIT_BYTES: u64 = 32 << 30;
/// Default load, in commands per second, above which a region is split if the load persists.
pub const SPLIT_LOAD: u64 = 3000;
/// Default free space, in bytes, below which a disk counts as full. The reserve is kept for deletes, flushes
/// and compactions.
pub const RESERVE_BYTES: u64 = 512 << 20;
/// Maximum length of a region's start key, in bytes. It is below the engine's key size limit, because the
/// control region adds a prefix to the start key to form the key of the region's metadata row.
pub const BOUNDARY_BYTES_MAX: usize = nokv_db::core::formats::key::KEY_BYTES_MAX - 16;
/// Maximum number of regions in a cluster. At the limit, regions grow instead of splitting.
pub const REGIONS_MAX: usize = 20_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unapplied_bytes_follows_the_log_cache_within_bounds() {
        assert_eq!(
            [0, 4 << 20, 32 << 20, usize::MAX].map(|kept| unapplied_bytes(kept) >> 20),
            [16, 32, 256, 256]
        );
    }
}
