//! The manifest: which files the database consists of, and how that changes atomically.
//!
//! The engine is the only writer, under its `install` lock. Tools open it read-only.
//!
//! Files in the database directory: `MANIFEST-NNNNNN` (see `formats::manifest`), and `CURRENT`, or the slots
//! `CURRENT-A` and `CURRENT-B` where the file system cannot rename atomically (see `formats::current`).
//!
//! 1. [`Manifest::open`] and [`probe`] write nothing. [`Manifest::begin_writes`] is the first write of an
//!    open, and the caller makes it after it has checked that every named file is there.
//! 2. [`ManifestState`] is the fold of the edits. [`ManifestState::apply`] checks each against the rules; an
//!    edit that breaks one is refused before it is written, and is damage when it is read.
//! 3. A failed write or sync poisons the manifest until the database is reopened. On a full disk, the partial
//!    write is durably rolled back instead, and the next append may succeed.
//!
//! # Append
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. the group's frame is appended | a torn or complete group; it was not acknowledged, so either is valid |
//! | b. the file is synced | the group, always |
//!
//! # Rewrite, when the file grew past the threshold, and at the first write after an unclean shutdown
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. a new file with the whole state as group 0, synced | an orphan file, removed by [`Manifest::sweep`] |
//! | b. the directory is synced | the same |
//! | c. `CURRENT` names the new file, durably | the new state; the old file is an orphan |
//! | d. the old file is unlinked | nothing to do |
//!
//! After an unclean shutdown the bytes that were read may live in the page cache only, even if a sync of them
//! failed. They are therefore not trusted to be on the disk: they are written anew, into a new file.
//!
//! # `CURRENT`, with atomic rename
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. `CURRENT.tmp` written and synced | the old `CURRENT` |
//! | b. renamed over `CURRENT` | the old or the new |
//! | c. the directory is synced | the new |
//!
//! # `CURRENT`, without atomic rename
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. the older slot is written and synced | the other slot, with the old state, or this one with the new |
//! | b. the other slot is written and synced | the new state, at least once |
//!
//! # Clean close
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. the engine has synced log, value log and manifest | an unclean shutdown |
//! | b. `CURRENT` with the clean block replaces the one without | a clean database |
//! | c. the next open replaces it by one without, before it writes anything else | an unclean shutdown |
//!
//! # Known limit
//!
//! After an unclean stop, recovery cannot always detect a manifest that lost its end exactly at a group
//! boundary. This requires a disk that loses synced bytes. If the lost groups only dropped a column family,
//! the family reappears. If they only added tables of writes that bypassed the WAL, those writes vanish
//! without an error. Recording the manifest's length in the WAL would close this gap.

mod correct;
pub(crate) mod current_file;
pub(crate) mod replay;
mod salvage;
mod state;
mod store;
#[cfg(test)]
pub(crate) mod testfs;
#[cfg(test)]
mod tests;

pub(crate) use current_file::refuse_other_files;
pub use current_file::{probe, require_empty};
pub use nokv_formats::current::{CleanClose, HeadEnd};
pub use nokv_formats::manifest::{Edit, RaftPointer, RegionEpoch, RegionMeta, RegionPeer, RegionState};
pub(crate) use salvage::find_state;
pub(crate) use state::BUILT_IN_FAMILIES;
pub use state::{Family, LevelTables, ManifestState, VlogSegmentState};
pub use store::{MANIFEST_REWRITE_BYTES, Manifest, Opened, manifest_name};
