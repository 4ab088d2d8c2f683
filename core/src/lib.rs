//! The NoKV storage engine: a whole database without `std`.
//!
//! It starts no thread, reads no clock, draws no random number and opens no file by itself. The host passes a
//! [`Vfs`], a [`Clock`] and a [`MemIndex`], and runs the background work that the engine hands out.
//!
//! ```
//! use nokv_core::engine::{Engine, EngineOptions, Environment};
//! use nokv_core::formats::{CfId, KeyRef, Version};
//! use nokv_core::sync::Arc;
//! use nokv_core::write::WriteBatch;
//! use nokv_core::{Clock, MemIndex, Result, Vfs};
//!
//! /// `I` is, for example, `nokv_index_skiplist::Skiplist`.
//! fn hello<I: MemIndex<Config = ()>>(fs: impl Vfs, clock: Arc<dyn Clock>, random_id: u64) -> Result<()> {
//!     let options = EngineOptions::new((), random_id);
//!     let engine = Engine::<_, I>::open(fs, "db", options, Environment::new(clock))?;
//!
//!     let mut batch = WriteBatch::new();
//!     batch.put(CfId::DEFAULT, "hello", "world")?;
//!     engine.write(&batch)?;
//!     let hit = engine.get(KeyRef::new(CfId::DEFAULT, b"hello"), Version::MAX)?;
//!     assert!(hit.is_some_and(|hit| hit.value == "world"));
//!     assert_eq!(engine.range(CfId::DEFAULT, "a"..)?.rev().count(), 1);
//!
//!     // After writes, and again after `engine.time_until_work()`.
//!     while let Some(work) = engine.next_work(false) {
//!         engine.run_work(work)?;
//!     }
//!     engine.close()
//! }
//! ```
//!
//! That takes about a MiB of heap. With less, use [`Store`], which needs only a [`Vfs`]. Targets without
//! atomic compare-and-swap have nothing else. `docs/porting.md` has a complete port.
//!
//! # Modules
//!
//! | part | modules |
//! |---|---|
//! | the two databases | [`engine`], [`store`] |
//! | what a host supplies | [`vfs`], [`clock`], [`index`] with [`cursor`] and [`arena`]; optionally [`heat`], for which [`hotring`] counts keys |
//! | how callers name keys | [`keys`], and the batches of [`mod@write`] |
//! | logs without a database | [`wal`] |
//! | for all | [`error`], [`limits`], [`sync`], [`prefetch`], and the key types at the root of [`formats`] |
//!
//! Everything that this documentation does not show is internal, and may change in any release.
//!
//! Two pairs of names are easy to confuse:
//! - [`mod@write`] has the data structures of a write: the batch, and the ring that makes batches visible in
//!   commit order. The steps that commit a batch (prepare, log, apply, sync) are methods of the engine, in
//!   the private module `engine::writes`.
//! - [`store`] is a separate, single-threaded database for microcontrollers. It is not a layer of [`engine`],
//!   and is unrelated to the stores of a cluster.
#![cfg_attr(not(feature = "std"), no_std)]
#![deny(unsafe_code)]

extern crate alloc;

pub mod error;
#[doc(hidden)]
pub mod raw_store;
#[doc(hidden)]
pub mod splitmix;
pub mod store;
pub mod vfs;

pub use error::{Error, ErrorKind, Result};
pub use nokv_formats as formats;
pub use store::Store;
pub use vfs::{Vfs, VfsFile};

// The engine needs compare-and-swap.
//
// Modules that the table above omits, because they are private or hidden:
//   memtable    takes the writes; large values go to the `vlog`
//   table       what a flush makes, and the `manifest` records in a `level`
//   compact     chooses and runs compactions
//   read        merges all of these, without what a `range_set` of deletes covers
//   access      open files, budgets, overlapped fetches and faults of the reads of data files
//   buffer      byte buffers that reads fill
//   frames      streaming reader of the records of logs and manifests
//   histogram   histograms for statistics
//   pace        rate limiting of background work
//   planted     bugs that mutation tests enable
//   raw_store   the traits of a store that has no files
//   rewrite     rewrites data that a failed sync may have left only in the page cache
//   sizes       arithmetic on the sizes of entries and tables
//   splitmix    the SplitMix64 generator
//   write_back  sends a large file to the disk while it is written
cfg_select! {
    target_has_atomic = "ptr" => {
        mod access;
        pub mod arena;
        mod buffer;
        pub mod clock;
        #[doc(hidden)]
        pub mod compact;
        pub mod cursor;
        pub mod engine;
        mod frames;
        pub mod heat;
        #[doc(hidden)]
        pub mod histogram;
        pub mod hotring;
        pub mod index;
        pub mod keys;
        #[doc(hidden)]
        pub mod level;
        pub mod limits;
        #[doc(hidden)]
        pub mod manifest;
        #[doc(hidden)]
        pub mod memtable;
        #[doc(hidden)]
        pub mod pace;
        #[cfg_attr(not(feature = "planted"), doc(hidden))]
        pub mod planted;
        pub mod prefetch;
        #[doc(hidden)]
        pub mod range_set;
        #[doc(hidden)]
        pub mod read;
        mod rewrite;
        mod sizes;
        pub mod sync;
        #[doc(hidden)]
        pub mod table;
        #[doc(hidden)]
        pub mod vlog;
        pub mod wal;
        pub mod write;
        #[doc(hidden)]
        pub mod write_back;

        pub use clock::Clock;
        pub use cursor::Cursor;
        pub use index::MemIndex;
        pub use keys::{KeyRange, Prefix};
    }
    _ => {}
}
