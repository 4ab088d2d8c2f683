//! A file system for the NoKV engine on raw NOR flash.
//!
//! [`FlashVfs`] implements [`nokv_core::Vfs`] over any [`embedded_storage::nor_flash::NorFlash`] driver. It keeps
//! everything on the chip, programs no write unit twice, survives a power cut during any program or erase, and levels
//! wear. [`Image`] is a chip in memory, for tools on a PC. `docs/flash.md` is the manual.
//!
//! Each block of the chip is free, holds the bytes of one file, or belongs to the journal. The journal holds names, lengths
//! and block lists, all of which are also in RAM. `format.rs` defines the stored bytes, and `journal.rs` the order of writes.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod chip;
mod data;
mod entry;
mod error;
mod format;
mod image;
mod journal;
mod mount;
mod names;
mod pool;
mod vfs;
mod volume;

pub use embedded_storage;
pub use error::MountError;
pub use image::Image;
pub use vfs::{FlashFile, FlashLock, FlashVfs};
