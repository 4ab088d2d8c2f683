//! NoKV is a key-value database: a log-structured merge tree with a value log for large values. [`Db`] is a
//! database in a directory, used by one process and any number of its threads.
//!
//! ```
//! # let dir = std::env::temp_dir().join(format!("nokv-doc-{}", std::process::id()));
//! use nokv::{Db, Options};
//!
//! let db = Db::open(Options::new(&dir))?;
//! db.set("apple", "red")?;
//! assert_eq!(db.get("apple")?.expect("a value"), "red");
//! for row in db.prefix("a")?.rev() {
//!     let (key, value) = row?;
//!     println!("{} = {}", key.escape_ascii(), value.escape_ascii());
//! }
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
//! | make a write survive power loss | [`WriteOptions::SYNC`], [`Db::sync`] |
//! | read a range, in either direction | [`Db::range`], [`Db::prefix`] |
//! | delete a range | [`Db::del_range`] |
//! | read several times from a consistent snapshot | [`Db::snapshot`], [`Snapshot`] |
//! | read, modify and write atomically | [`Db::transaction`], [`Db::transaction_with`] |
//! | store typed keys and serde values | `Db::open_table` and the module `typed`, with the feature `typed` |
//! | let data expire | [`Db::set_with_ttl`], [`Expiry`] |
//! | use column families | [`Db::family`], [`Family`] |
//! | keep old versions of a key | [`Db::set_versioned_entry`], [`Version`] |
//! | give dead space back | [`Db::compact`] |
//! | back up | [`Db::checkpoint`] |
//! | bulk-load sorted data | [`ingest`] |
//! | monitor the database | [`Db::health`], [`Db::stats`], and the module `metrics` |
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
//! | `toml` | yes | options from TOML |
//! | `serde` | yes | serde's traits on the statistics |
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
//!
//! # Stability
//!
//! What this documentation shows is supported. Anything else, and the packages that call themselves
//! internal, may change in any release.
#![forbid(unsafe_code)]

/// The program `nokv`.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli {
    pub use nokv_cli::{internal, main, run};
}
#[cfg(feature = "client")]
pub mod cluster;

#[doc(no_inline)]
pub use nokv_db::core;
#[cfg(feature = "typed")]
#[doc(inline)]
pub use nokv_db::typed;
// The other packages and the tests of NoKV need the rest.
#[doc(hidden)]
pub use nokv_db::*;
#[doc(inline)]
pub use nokv_db::{
    AsFamily, CfId, CoreApi, Db, Entry, Error, ErrorKind, Expiry, Family, Iter, IterOptions, KeyRange,
    MemIndex, MemTableEngine, Options, Prefix, Result, Seq, Snapshot, StdFs, Transaction, TransactionIter,
    Value, Version, Vfs, WriteBatch, WriteOptions, repair, stats,
};

/// What the methods of [`CoreApi`] return.
pub mod api {
    #[doc(inline)]
    pub use nokv_db::{BoxedIter, CoreSnapshot, CoreTransaction};
}

/// Bulk loads: write sorted rows with a [`TableWriter`], and add the file with
/// [`Db::ingest`].
pub mod ingest {
    #[doc(inline)]
    pub use nokv_db::{ReplacedRange, TableWriter};
}

/// What [`Db::wal`] and [`Db::internal_iter`] return, and the threads that serve the standalone logs of
/// [`core::wal`].
pub mod log {
    #[doc(inline)]
    pub use nokv_db::{
        CleanerGuard, InternalEntry, InternalIter, InternalKey, RaftPointer, RecordKind, Wal,
        split_internal_key, wal_tail as tail,
    };
}

/// An HTTP server for statistics and health checks.
#[cfg(feature = "metrics")]
pub mod metrics {
    #[doc(hidden)]
    pub use nokv_metrics::*;
    #[doc(inline)]
    pub use nokv_metrics::{MetricsOptions, MetricsServer, ServeError, serve, serve_with};
}

/// The types of the fields of [`Options`], and the settings beside it.
pub mod options {
    #[doc(inline)]
    pub use nokv_db::{CfOptions, Clock, Compression, Event, EventListener, ManualClock, SharedCache};
}

/// The Redis-compatible server on a [`Db`].
#[cfg(feature = "redis")]
pub mod redis {
    #[doc(hidden)]
    pub use nokv_redis::*;
    #[doc(inline)]
    pub use nokv_redis::{Bound, Config, ServeError, SyncPolicy, TlsClients, TlsConfig};
}
