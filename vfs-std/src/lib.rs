//! Real files for the engine: positional I/O, preallocation, maps, directory sync, locks.
//!
//! For POSIX systems and Windows. Maps need Linux and the feature `mmap`.
//!
//! Names are only ever joined by the engine. The last part of a path is never followed as a symbolic link.
#![deny(unsafe_code)]
#![cfg(any(unix, windows))]

#[cfg(target_os = "linux")]
mod exclusive;
mod file;
mod fs;
mod lock;
#[cfg(all(feature = "mmap", target_os = "linux"))]
mod map;
mod nowait;
mod root;
mod sys;
#[cfg(test)]
mod tests;
#[cfg(target_os = "linux")]
mod write_back;

pub use file::StdFile;
pub use fs::StdFs;
pub use lock::StdLock;
