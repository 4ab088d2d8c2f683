//! The data of a Redis server: keys, types, and the commands that read and write them. Programs use it
//! through `nokv::redis`.
//!
//! ```text
//! commands   what each command means: arguments in, a reply out
//!   types      lists, sets, sorted sets, hashes, streams, JSON, Bloom filters
//!     store      keys with types and expiry, transactions, the database
//! rdb        the encoding of values for DUMP and RESTORE
//! unit       a command, transaction or script as a value, with what it needs to know of its caller
//! ```
//!
//! Nothing here knows sockets, an async runtime or the state of a server, so a command can run on any thread
//! and inside a storage node. What it needs from its executor comes through [`commands::Session`] and
//! [`commands::Host`].
#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod budget;
pub mod commands;
pub mod cursors;
pub mod encodings;
pub mod envelope;
pub mod eviction;
pub mod fail;
pub mod glob;
pub mod long_double;
pub mod rdb;
pub mod resp;
pub mod steps;
pub mod store;
#[cfg(test)]
mod testing;
pub mod types;
pub mod unit;

pub use nokv_db::internal::within_budget;

/// For the other packages of NoKV. Not part of the API: any release may change it.
pub mod internal {
    pub use crate::store::check::finding::is_redis_place;
}
