//! Real files for the engine: positional I/O, preallocation, maps, directory sync, locks.
//!
//! For POSIX systems and Windows. Maps need Linux and the feature `mmap`.
//!
//! Names are only ever joined by the engine. A symbolic link to a file is never followed for writing, and on
//! Windows not for reading either.
#![deny(unsafe_code)]
#![cfg(any(unix, windows))]

#[cfg(target_os = "linux")]
mod btrfs;
#[doc(hidden)]
pub mod bulk;
#[doc(hidden)]
pub mod create;
#[cfg(target_os = "linux")]
mod exclusive;
mod file;
mod fs;
mod lock;
#[cfg(all(feature = "mmap", target_os = "linux"))]
mod map;
mod nowait;
#[cfg(all(feature = "mmap", target_os = "linux"))]
mod read_map;
mod root;
mod sys;
#[cfg(test)]
mod tests;
#[cfg(target_os = "linux")]
mod write_back;

pub use file::StdFile;
pub use fs::StdFs;
pub use lock::StdLock;
