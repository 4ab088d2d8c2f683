//! NoKV is a key-value database: a log-structured merge tree with a value log for large values. [`Db`] is a
//! database in a directory, used by one process and any number of its threads.
//!
//! ```
//! # let dir = std::env::temp_dir().join(format!("nokv-doc-{}", std::process::id()));
//! use nokv::{Db, Options};
//!
//! let db = Db::open(Options::new(&dir))?;
//! db.set(b"apple", b"red")?;
//! assert_eq!(db.get(b"apple")?.as_deref(), Some(&b"red"[..]));
//! db.close()?;
//! # std::fs::remove_dir_all(dir).ok();
//! # Ok::<(), nokv::Error>(())
//! ```
//!
//! # API overview
//!
//! | to | see |
//! |---|---|
//! | open a database, and tune it | [`Db::open`], [`Options`] |
//! | read and write one key | [`Db::get`], [`Db::set`], [`Db::del`] |
//! | write several keys atomically | [`WriteBatch`], [`Db::write`] |
//! | make a write survive power loss | [`WriteOptions::sync`], [`Db::sync`] |
//! | read a range | [`Db::iter`], [`IterOptions`] |
//! | read several times from a consistent snapshot | [`Db::snapshot`], [`Db::get_at`], [`Db::iter_at`] |
//! | read, modify and write atomically | [`Db::transaction`] |
//! | store typed keys and serde values | `Db::open_table` and the module `typed`, with the feature `typed` |
//! | let data expire | [`Db::set_with_ttl`], [`Expiry`] |
//! | use column families | [`Db::create_cf`], [`CfId`] |
//! | keep old versions of a key | [`Db::set_versioned_entry`], [`Version`] |
//! | give dead space back | [`Db::compact`] |
//! | back up | [`Db::checkpoint`] |
//! | bulk-load sorted data | [`TableWriter`], [`Db::ingest`] |
//! | monitor the database | [`Db::health`], [`Db::stats`], [`metrics`] |
//! | handle errors | [`Error::kind`], [`ErrorKind`] |
//! | simulate power failures in tests | [`Db::open_on`] with the package `nokv-vfs-mem` |
//! | write code for both an embedded database and a cluster | [`CoreApi`] |
//! | serve a database to Redis clients | `Bound` and `Config` in the module `redis` |
//! | use a cluster, or run one of its nodes | `Client` and `Node` in the module `cluster` |
//!
//! # Cargo features
//!
//! | feature | default | adds |
//! |---|---|---|
//! | `art`, `skiplist` | yes | the memtable indexes; a database needs one |
//! | `lz4`, `zstd` | `lz4` | compression |
//! | `mmap` | yes | memory-mapped writes of the log |
//! | `metrics` | yes | an HTTP server for statistics and health checks |
//! | `redis` | yes | the Redis-compatible server |
//! | `cli` | yes | the program `nokv` |
//! | `typed` | no | tables with typed keys and serde values |
//! | `client` | no | the client of a cluster |
//! | `cluster` | no | that client, and nodes |
//! | `tls` | no | encrypted connections |
//! | `s3`, `encryption` | no | backups in S3 and encrypted backups, in the program |
//!
//! `zstd`, `tls` and `s3` need a C compiler.
//!
//! # Durability
//!
//! A write that has returned survives a process crash. With `sync` it also survives a power failure; without
//! `sync`, a power failure leaves a prefix of the writes in commit order. Batches are atomic.
#![forbid(unsafe_code)]

/// The program `nokv`.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli {
    pub use nokv_cli::{internal, main, run};
}
#[cfg(feature = "client")]
pub mod cluster;
#[cfg(feature = "metrics")]
#[doc(inline)]
pub use nokv_metrics as metrics;

#[doc(inline)]
pub use nokv_db::*;
#[cfg(feature = "redis")]
#[doc(inline)]
pub use nokv_redis as redis;
