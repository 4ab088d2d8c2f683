//! Conformance of every file system and memtable index, built in or third-party.
#![allow(missing_docs)]

#[cfg(all(feature = "skiplist", not(miri)))]
mod index_checker;
mod index_laws;
mod model_foreign;
mod quirky_fs;
mod vfs_checker;
mod vfs_differential;
mod vfs_laws;
