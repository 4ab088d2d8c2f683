//! The laws of the seams, run by every implementation, ours and foreign ones.
#![allow(missing_docs)]

mod index_laws;
#[cfg(all(feature = "skiplist", not(miri)))]
mod index_verdicts;
mod model_foreign;
mod quirky_fs;
mod vfs_differential;
mod vfs_laws;
mod vfs_verdicts;
