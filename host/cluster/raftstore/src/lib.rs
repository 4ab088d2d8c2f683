//! The multi-Raft store: each region is a Raft group, and all groups of a store share one storage engine and
//! one log.
//!
//! [`store::Store`] is a state machine without threads, clocks or sockets: it takes events and returns
//! messages and replies. The `server` module drives one with real I/O; the simulator drives many in one
//! thread.
//!
//! | Stage | Threads | Work | File |
//! |---|---|---|---|
//! | Network | `nokv-net` | sockets, TLS, decoding and encoding | `server/calls/mod.rs` |
//! | Coordinator | `nokv-store` | routes inputs to groups; ticks, heartbeats, splits, merges and snapshots | `store/stages/routing.rs`, `store/housekeeping.rs` |
//! | Raft and apply | `nokv-raft` | evaluates commands, steps Raft, encodes log records, writes committed entries | `store/stages/ready.rs`, `store/stages/apply.rs` |
//! | Log | `nokv-wal` | appends and syncs one batch for all groups | `store/raft_log/log.rs` |
//! | Cold reads | `nokv-read` | scans, and reads and commands that miss the cache | `server/calls/mod.rs`, `group/reads/cold_reads.rs` |
//!
//! Stores flush at 75 to 100 % of the memtable size, by store id, so that replicas do not load their disks at
//! the same time. The event loop still makes some file system calls itself: it appends large values to the
//! value log, asks for the free space, opens SSTables to measure regions, and flushes when it first meets a
//! store. Clients inside a node put their requests straight into the event loop's queue, under the quotas of
//! a connection.
//!
//! These files explain the protocols:
//!
//! | Topic | Approach | File |
//! |---|---|---|
//! | Scheduling | A pure function maps a region's current state to its next operator. | `scheduler/plan/mod.rs` |
//! | Split thresholds | Regions are large while every store holds all of them. Load splits only a saturated leader. | `scheduler/split_size.rs`, `store/replicas/split_policy.rs` |
//! | Leader placement | Regions on the same stores share a leader store until one of those is busy. | `scheduler/leaders.rs`, `store/reporting/utilization.rs` |
//! | Merge | The right region freezes; one log entry of the left region commits the merge. | `group/placement/merge.rs` |
//! | Writes without lookups | A leader keeps its region's locked keys, and upper bounds of the timestamps written, in memory. | `group/coprocessor/cache.rs`, `group/coprocessor/recent.rs` |
//! | Cache misses | A command that needs the disk is parked while a pool thread reads its rows, and keeps them. A leader answers small cached reads itself. | `group/reads/cold_reads.rs` |
//! | Shared ReadIndex | A question lists regions and terms. Each region counts its own voters, and asks only the fastest quorum. | `group/reads/confirm.rs`, `store/reads/confirm.rs` |
//! | The sender's terms | A request from inside a follower confirms the leader, so it needs no round. | `store/reads/terms.rs` |
//! | Change feeds | A store indexes its recent writes while feeds use it, and tells a waiting feed when to read. | `recent_writes.rs`, `store/reads/waiting_feeds.rs` |
//! | Repeated commits | A receipt is a primary key with which only one transaction commits. | `group/txn/receipts.rs` |
//! | Failover | Two connection failures in a row, or a restart, start pre-votes at once. Voters that still hear the leader ignore them. | `store/network/failover.rs`, `group/contact.rs` |
//! | Idle regions | One heartbeat per pair of stores replaces the regions' Raft heartbeats. | `store/replicas/idle.rs` |
//! | MVCC GC | A region rejects reads below the safe point before it deletes old versions. It deletes faster when it falls behind. | `group/gc/mod.rs` |
//! | Finding garbage | Background scans read only the SSTables with recent versions; the span of the expiring keys up to five times per GC lifetime. | `garbage/mod.rs` |
//! | Freeing space | Disk pressure shortens the GC lifetime. A store compacts a region or a subrange once much of it is deleted. | `scheduler/gc.rs`, `store/disk/reclaim.rs` |
//! | Counting Redis keys | The entry that changes a key also stores the region's totals. | `group/redis/counting.rs` |
//! | Flushing Redis keys | A range tombstone in the region's state hides them; range deletes follow at the safe point. | `tombstones.rs`, `group/redis/flush.rs`, `group/redis/purge.rs` |
//! | Deleted keys | A leader remembers the tombstones at the start of repeated scans, and skips them. | `group/reads/dead_ranges.rs` |
//! | Timestamps | No timestamp is issued ahead of cluster time. | `group/control/tso.rs` |
//! | Timestamps at the leader | A store that leads the control region too takes the timestamps of Redis requests itself. Another leader fetches those of a get. | `store/time/stamps/` |
//! | Untimed reads | A rarely written region serves Redis reads while their timestamp is still being fetched. Its next write needs a fresh one. | `group/reads/untimed_reads.rs` |
//! | Cluster time | Raft messages carry a clock estimate, from which a new leader continues. | `store/time/clock.rs` |
//! | Restores and masters | Stores pass on a fence, and regions refuse everybody but the loader. | `fence/mod.rs` |
//! | Upgrades | A feature activates once every store supports its cluster version. | `store/lifecycle/cluster_version.rs` |
//! | Leader transfer | The leader holds new requests and redirects them afterwards. A stopping store transfers all its regions. | `group/placement/transfer.rs`, `store/lifecycle/shutdown.rs` |
//! | Partial transactions | Each part of a two-phase commit records a key of the others, for `nokv cluster recover`. | `links.rs` |
//! | Hanging disks | A watchdog transfers the store's leaders, and then stops its heartbeats. | `store/disk/watchdog.rs` |
//! | Stale disks | Stores track each other's sync counts to detect a rolled-back disk. | `store/raft_log/sync_counters.rs` |
//! | Copies of nodes | Recorded addresses decide between two processes with one id: see decision 12. | `store/network/copies.rs` |
#![forbid(unsafe_code)]

mod affinity;
mod counters;
pub mod data;
mod fence;
mod flush_locks;
mod garbage;
pub mod group;
#[doc(hidden)]
pub mod internal;
pub mod limits;
mod links;
mod log_retention;
#[doc(hidden)]
pub mod memory;
pub mod planted;
pub mod read;
pub mod recent_writes;
mod refusal;
mod region;
pub mod rows;
mod scheduler;
#[cfg(feature = "server")]
pub mod server;
mod settings;
pub mod snapshot;
pub mod store;
mod tombstones;
mod work;
