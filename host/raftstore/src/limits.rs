//! The bounds of a store, in one place.

use std::time::Duration;

pub use crate::deprecated::limits::*;

/// The largest command, encoded. Above it: `too_large`.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// What the rows of one command take beside its values.
pub const ROWS_BYTES_MAX: usize = 16 << 20;
/// What rows of a key take beside the key, at most.
pub const ROW_BYTES: usize = 64;
/// A Raft entry takes no further command from this size on.
pub const ENTRY_BYTES: usize = 256 << 10;
/// Committed entries that are applied in one batch, in bytes; one entry always goes.
pub const fn apply_bytes(mem_table_bytes: usize) -> usize {
    // Small rows take several times their bytes in a memtable.
    if mem_table_bytes < 4 << 20 { mem_table_bytes / 8 } else { 512 << 10 }
}
/// Entries of one record of the log, in bytes; one entry always goes. The engine takes no record above a memtable.
pub const fn record_bytes(mem_table_bytes: usize) -> usize {
    if mem_table_bytes < 16 << 20 { mem_table_bytes / 4 } else { 4 << 20 }
}
/// What of a group's log may wait to be applied before it takes no more from the leader.
pub const UNAPPLIED_BYTES_MAX: usize = 256 << 20;
/// The longest time that a lock holds others up when its client has died.
pub const LOCK_MS_MAX: u64 = 600_000;
/// An answer to a scan or a list of keys is cut at this size.
pub const ANSWER_BYTES: usize = 1 << 20;
/// A page of a change feed; one change always goes.
pub const CHANGES_BYTES_MAX: usize = 4 << 20;
/// Pairs of one answer.
pub const ANSWER_PAIRS_MAX: usize = 10_000;
/// Keys that one answer to a scan looks at, deleted ones included.
pub const SCAN_STEPS_MAX: usize = 100_000;
/// Commands of one region that wait for an answer.
pub const WAITING_MAX: usize = 65_536;
/// A piece of a snapshot on the wire.
pub const PIECE_BYTES: usize = 256 << 10;
/// Bytes of snapshots that a store sends and receives in a second, by default.
pub const SNAPSHOT_RATE: u64 = 100 << 20;
/// The lowest such rate. Below it, transfers that take turns would time out.
pub const SNAPSHOT_RATE_MIN: u64 = 1 << 20;
/// Snapshots that a store sends at the same time. More of them wait.
pub const SNAPSHOTS_SENT_AT_ONCE: usize = 8;
/// Snapshots of which a store has a part. More of them are refused, and Raft offers them again.
pub const SNAPSHOTS_RECEIVED_AT_ONCE: usize = 32;

const _: () = assert!(
    ENTRY_BYTES + COMMAND_BYTES_MAX + ROWS_BYTES_MAX < MESSAGE_BYTES_MAX,
    "an entry fits a message between stores, and the smallest memtable"
);
/// A message between two processes.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Messages of groups that travel together; one always goes.
pub const BATCH_BYTES: usize = 4 << 20;
/// Memory of the lists in a decoded request. [`ROWS_BYTES_MAX`] allows 262,144 mutations, which count 160 bytes each.
pub const REQUEST_LISTS_BYTES_MAX: usize = 40 << 20;
/// The same for a batch of another store: [`BATCH_BYTES`] of heartbeats, and a beat with [`REGIONS_MAX`] regions.
pub const BATCH_LISTS_BYTES_MAX: usize = 224 << 20;
/// Connections of clients, by default.
pub const CLIENTS: usize = 4096;
/// Memory for their requests and answers, by default. Commands in the store take a quarter at most.
pub const CLIENT_BYTES: usize = 1 << 30;
/// The least such memory: the largest request and the largest answer fit.
pub const CLIENT_BYTES_MIN: usize = 128 << 20;
/// One program may be in the store for so much of that memory: twice its largest reply.
pub const CLIENT_BYTES_PER_COPROCESSOR: usize = 8 << 20;
/// One large read may run for so much of it.
pub const CLIENT_BYTES_PER_READ: usize = 32 << 20;
/// File descriptors that a store keeps beside those of its tables: logs, compactions, snapshots, metrics, its own connections.
pub const OWN_FILES: usize = 512;
/// Commands of one stream whose answers have not left.
pub const STREAM_BYTES_WAITING: usize = 64 << 20;
/// The same as a number.
pub const STREAM_CALLS_WAITING: usize = 8192;
/// A stream is not read from while more bytes of programs' answers wait for its caller.
pub const STREAM_BACKLOG_BYTES: usize = 4 << 20;
/// Messages of other stores that wait for a turn.
pub const RAFT_BYTES_WAITING: usize = 256 << 20;
/// Large reads of one caller that run at the same time.
pub const READS_AT_ONCE: usize = 16;
/// The longest time that a caller can be kept waiting.
pub const TIMEOUT_MS_MAX: u64 = 600_000;
/// How long a snapshot can be read that nobody holds. More than [`LOCK_MS_MAX`].
pub const GC_LIFETIME: Duration = Duration::from_secs(900);
/// The age up to which an open snapshot is held.
pub const SNAPSHOT_PIN_MS_MAX: u64 = 24 * 3_600_000;
/// A region is split when its data takes more on a disk.
pub const SPLIT_BYTES: u64 = 256 << 20;
/// A region is split when it gets more commands in a second, for some time.
pub const SPLIT_LOAD: u64 = 3000;
/// A disk counts as full when less is free. Deletes, flushes and compactions live on the rest.
pub const RESERVE_BYTES: u64 = 512 << 20;
/// The longest key at which a region starts. Its row in the control region has a key that is a little longer.
pub const BOUNDARY_BYTES_MAX: usize = nokv_db::core::formats::key::KEY_BYTES_MAX - 16;
/// Regions of a cluster. Beyond that they grow instead of splitting.
pub const REGIONS_MAX: usize = 20_000;
