//! Continuous backups of an embedded database, and what they share with the backups of a cluster. Not part of
//! the API.
//!
//! ```text
//! plan        decides what can be restored and what can be pruned, for both kinds
//! files       writes and reads whole files, for both kinds
//! format      the names and contents of an embedded database's backup
//! catalog     lists and verifies it
//! hosts       says who wrote which of its moments
//! restore     turns it into a database
//! prune       removes what is older than the retention period
//! writer      follows an open database
//! checkpoint  downloads a single copy in the format of releases up to 0.8.0
//! ```
//! A *base* is a copy of the database's files. A *history* is a chain of change files from one log, with its
//! bases. No restore uses changes and a base of different histories, so it does not matter what happened to
//! the database between two of them. Decision 43 says when a history continues.
#![forbid(unsafe_code)]

mod catalog;
#[doc(hidden)]
pub mod checkpoint;
#[doc(hidden)]
pub mod files;
mod format;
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
    restore::{RestoreError, Restored},
    writer::{
        Claim, Destination, Outcome, Policy, SingleBase, Standing, Timeline, UNMOUNTED, Wait, Writer,
        is_taken, of_another_database, take_checkpoint, take_single_base,
    },
};

/// Receives the bytes that are done, and their total.
type Progress<'a> = &'a mut dyn FnMut(u64, u64);
