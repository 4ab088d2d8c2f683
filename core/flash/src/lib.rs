//! A key-value store and a file system on raw NOR flash, for any [`embedded_storage::nor_flash::NorFlash`]
//! driver.
//!
//! - [`FlashVfs`] is a chip for [`nokv_core::Store`], and for files.
//! - [`FlashStore`] is the same store without files. It is much smaller, and its driver need not be `Send` or
//!   `'static`.
//! - [`Image`] is a chip in memory, for tools on a PC.
//!
//! They survive a power cut during any program or erase, and level wear. `docs/microcontroller.md` is the
//! manual.
//!
//! # What the driver must do
//! - It covers only the partition: at least 32 KiB and 8 erase blocks of one size, and at most 1 GiB.
//! - `READ_SIZE` and `WRITE_SIZE` are powers of two up to 256 that divide `ERASE_SIZE`. Erased bytes read as
//!   `FF`.
//! - `write` and `erase` return when the chip has finished. A read of a word with an ECC error returns an
//!   error.
//!
//! It gets buffers in RAM that are aligned to 32 bytes, with at most 256 bytes. A write can cross a page
//! boundary of an SPI chip, where the driver must split it. A write unit is programmed once between erases,
//! also after a power cut, unless you choose [`FlashVfs::mount_multiwrite`]. Nothing is read back after a
//! program, and bad blocks are not replaced.
//!
//! # Blocks
//! A block is the smallest multiple of the erase size that has at least 4 KiB and leaves at most 1,024
//! blocks. It is free, or belongs to a store (`store/`), to a file, or to the journal of the files
//! (`format.rs`, `journal.rs`).
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod chip;
mod claim;
mod data;
mod entry;
mod erasure;
mod error;
mod files;
mod format;
mod image;
mod journal;
mod mount;
mod names;
mod pool;
mod reserve;
mod shared;
mod store;
mod survey;
mod vfs;
mod volume;

pub use embedded_storage;
pub use error::MountError;
pub use files::{FlashFile, FlashLock};
pub use image::Image;
pub use store::{FlashScan, FlashStore, Refused};
pub use vfs::FlashVfs;
