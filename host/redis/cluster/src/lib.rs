//! The Redis server of NoKV on a cluster. Use it as `nokv::cluster::redis`.
//!
//! [`Gateway`] is the storage backend of a Redis server whose data is in a cluster. [`Commands`] is the
//! coprocessor that executes its commands at the leader of a region.
//!
//! ```text
//! gateway        the backend; each transaction is one more value of it
//!   snapshots    begins transactions: many share one timestamp and one read per region
//!   reader       the reads of one transaction: a cache, and speculation; `collections` saves some
//!   commit       its commit; `flush` deletes large databases
//!   counts       numbers of keys; `sample` draws a random one
//!   router       implements the `Router` and `Transaction` that the server's gateway calls
//!   batcher      queues units per region, and sends them to the leaders
//!   loader       moves data in: fenced commits
//!   view         one snapshot for a dump
//! evaluator      runs units at a leader; `region` is its backend
//! units          the wire format of units and their reports
//! layout, rows   map Redis rows to cluster keys; `expiry_index` orders their expiries
//! unindexed      finds the expiries that the index lacks, or cannot show
//! feed           the changes of keys and the size of the data, for `CLIENT TRACKING` and `maxmemory`
//! field_expiry   when hashes with field expiries may be stored
//! admission      the limits and version rules for promotion, restore and import
//! overwrite      plain writes to keys that may hold Redis data
//! events         the message bus between gateways; `messages` is its wire format
//! ```
//!
//! # Limits
//!
//! `docs/reference/guarantees.md` and `docs/reference/limits.md` list them.
#![forbid(unsafe_code)]

mod admission;
mod batcher;
mod callers;
mod collections;
mod commit;
mod counts;
mod cursor;
mod due_scan;
mod evaluator;
mod events;
mod expiry_index;
mod feed;
mod field_expiry;
mod flush;
mod gateway;
mod layout;
mod loader;
mod messages;
#[doc(hidden)]
pub mod overwrite;
mod reader;
mod region;
mod router;
#[doc(hidden)]
pub mod rows;
mod sample;
mod snapshots;
mod unindexed;
mod units;
mod version;
mod view;

pub use evaluator::Commands;
pub use gateway::Gateway;

/// For the other packages of NoKV. It is not offered to other programs, and changes freely.
#[doc(hidden)]
pub mod internal {
    pub use nokv_redis::internal::gateway::{
        ROLE_ROW, Router, SharedRow, Target, is_of_role, is_partial_role,
    };

    pub use crate::admission::check_row;
}
