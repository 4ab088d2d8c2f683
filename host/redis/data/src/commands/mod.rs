//! The data commands: those that need only the keyspace, a [`Session`] and a [`Host`].
//!
//! Each command group is a file with a `COMMANDS` table and its handlers. A handler reads its arguments from
//! a [`Call`], works on the keyspace in the current transaction, and returns a reply. It must validate
//! everything before changing anything, because a failed command does not roll back the transaction.

pub mod args;
pub mod bitfield;
pub mod bits;
pub mod blocking_lists;
pub mod bloom;
pub mod collections;
pub mod connection;
pub mod databases;
pub mod dump;
pub mod expiry;
pub mod geo;
pub mod geo_search;
pub mod hashes;
pub mod hyperloglog;
pub mod json;
pub mod json_arrays;
pub mod json_values;
pub mod keys;
pub mod lcs;
pub mod lists;
pub mod messaging;
pub mod numbers;
pub mod object;
mod resume;
pub mod scan;
pub mod scans;
pub mod sets;
pub mod sort;
pub mod stream_claims;
pub mod stream_groups;
pub mod stream_ids;
pub mod stream_info;
pub mod stream_reads;
pub mod streams;
pub mod strings;
pub mod transfer;
pub mod zsets;
pub mod zsets_combine;
pub mod zsets_pops;
pub mod zsets_ranges;

mod call;
mod command;
mod conditions;
mod flags;
mod hash_expiry;
mod help;
mod increx;
mod key_positions;
#[doc(hidden)]
pub mod reads;
mod session;
mod stream_deletes;
mod stream_effects;
mod stream_producers;
mod table;

pub use call::{Call, candidates};
pub use command::{Command, Handler};
pub use flags::Flags;
pub use help::{help_text, no_such_subcommand, unknown_subcommand};
pub use key_positions::Keys;
pub use session::{Host, Session, Settings, Wait};
pub use table::all;

use help::{HELP, help_of};

use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;

#[cfg(test)]
mod tests;
