//! The NoKV storage engine as a library of explicit steps.
//!
//! It starts no thread, reads no clock, draws no random number and opens no file by itself: the host passes a
//! [`Vfs`], a [`Clock`] and a [`MemIndex`], calls the steps, and runs the background work that the engine
//! hands out as values.
//!
//! On a microcontroller, start with [`Store`]: it needs only a [`Vfs`]. Targets without atomic compare-and-swap have
//! nothing else.
#![cfg_attr(not(feature = "std"), no_std)]
#![deny(unsafe_code)]

extern crate alloc;

#[cfg(target_has_atomic = "ptr")]
pub mod arena;
#[cfg(target_has_atomic = "ptr")]
mod buffer;
#[cfg(target_has_atomic = "ptr")]
pub mod clock;
#[cfg(target_has_atomic = "ptr")]
pub mod compact;
#[cfg(target_has_atomic = "ptr")]
mod compat;
#[cfg(target_has_atomic = "ptr")]
pub mod cursor;
#[cfg(target_has_atomic = "ptr")]
pub mod engine;
pub mod error;
#[cfg(target_has_atomic = "ptr")]
mod frames;
#[cfg(target_has_atomic = "ptr")]
pub mod heat;
#[doc(hidden)]
#[cfg(target_has_atomic = "ptr")]
pub mod histogram;
#[cfg(target_has_atomic = "ptr")]
pub mod hotring;
#[cfg(target_has_atomic = "ptr")]
pub mod index;
#[cfg(target_has_atomic = "ptr")]
pub mod level;
#[cfg(target_has_atomic = "ptr")]
pub mod limits;
#[cfg(target_has_atomic = "ptr")]
pub mod manifest;
#[cfg(target_has_atomic = "ptr")]
pub mod memtable;
#[doc(hidden)]
#[cfg(target_has_atomic = "ptr")]
pub mod pace;
#[cfg_attr(not(feature = "planted"), doc(hidden))]
#[cfg(target_has_atomic = "ptr")]
pub mod planted;
#[cfg(target_has_atomic = "ptr")]
pub mod prefetch;
#[cfg(target_has_atomic = "ptr")]
pub mod read;
#[cfg(target_has_atomic = "ptr")]
mod rewrite;
#[doc(hidden)]
pub mod splitmix;
pub mod store;
#[cfg(target_has_atomic = "ptr")]
pub mod sync;
#[cfg(target_has_atomic = "ptr")]
pub mod table;
pub mod vfs;
#[cfg(target_has_atomic = "ptr")]
pub mod vlog;
#[cfg(target_has_atomic = "ptr")]
pub mod wal;
#[cfg(target_has_atomic = "ptr")]
pub mod write;
#[doc(hidden)]
#[cfg(target_has_atomic = "ptr")]
pub mod write_back;

#[cfg(target_has_atomic = "ptr")]
pub use clock::Clock;
#[cfg(target_has_atomic = "ptr")]
pub use cursor::Cursor;
pub use error::{Error, ErrorKind, Result};
#[cfg(target_has_atomic = "ptr")]
pub use index::MemIndex;
pub use nokv_formats as formats;
pub use store::Store;
pub use vfs::{Vfs, VfsFile};
