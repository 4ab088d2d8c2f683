//! Continuous backups of an embedded database, and what they share with the backups of a cluster. Not part of
//! the API.
//!
//! ```text
//! plan        decides what can be restored and what can be pruned, for both kinds
//! files       writes and reads whole files, for both kinds
//! format      the names and contents of an embedded database's backup
//! histories   keeps the backups of an original and its copies apart, and says which one a restore takes
//! catalog     lists and verifies one history
//! hosts       says who wrote which of its moments
//! restore     turns it into a database
//! prune       removes what is older than the retention period
//! writer      follows an open database
//! checkpoint  downloads a single copy in the format of releases up to 0.8.0
//! ```
//! An address has one or more *histories*, each with its own writer. A *base* is a copy of the database's files. A
//! *chain* is a run of change files from one log, with its bases, and a history is a sequence of chains. No restore
//! uses changes and a base of different chains, so it does not matter what happened to the database between two of
//! them. Decision 43 says when a history and a chain continue.
#![forbid(unsafe_code)]

mod catalog;
#[doc(hidden)]
pub mod checkpoint;
#[doc(hidden)]
pub mod files;
mod format;
mod histories;
mod hosts;
#[doc(hidden)]
pub mod plan;
mod prune;
mod restore;
pub mod staging;
#[cfg(test)]
mod tests;
mod writer;

pub use self::{
    catalog::Catalog,
    format::{Archive, BASE_SUFFIX, ENCRYPTED},
    histories::{Cause, FIRST_HISTORY, Fork, HISTORIES_DIR, History, Rivalry, Survey},
    restore::{RestoreError, Restored},
    writer::{
        Claim, Destination, Outcome, Policy, SingleBase, Standing, Timeline, UNMOUNTED, Wait, Writer,
        is_taken, take_checkpoint, take_single_base,
    },
};

/// Receives the bytes that are done, and their total.
type Progress<'a> = &'a mut dyn FnMut(u64, u64);
