//! The NoKV storage engine as a library of explicit steps.
//!
//! It starts no thread, reads no clock, draws no random number and opens no file by itself: the host passes a
//! [`Vfs`], a [`Clock`] and a [`MemIndex`], calls the steps, and runs the background work that the engine
//! hands out as values.
//!
//! On a microcontroller, start with [`Store`]: it needs only a [`Vfs`].
#![cfg_attr(not(feature = "std"), no_std)]
#![deny(unsafe_code)]

extern crate alloc;

pub mod arena;
mod buffer;
pub mod clock;
pub mod compact;
mod compat;
pub mod cursor;
pub mod engine;
pub mod error;
mod frames;
pub mod heat;
#[doc(hidden)]
pub mod histogram;
pub mod hotring;
pub mod index;
mod lazy;
pub mod level;
pub mod limits;
pub mod manifest;
pub mod memtable;
#[cfg_attr(not(feature = "planted"), doc(hidden))]
pub mod planted;
pub mod prefetch;
pub mod read;
mod rewrite;
#[doc(hidden)]
pub mod splitmix;
pub mod store;
pub mod sync;
pub mod table;
pub mod vfs;
pub mod vlog;
pub mod wal;
pub mod write;

pub use clock::Clock;
pub use cursor::Cursor;
pub use error::{Error, ErrorKind, Result};
pub use index::MemIndex;
pub use nokv_formats as formats;
pub use store::Store;
pub use vfs::{Vfs, VfsFile};
