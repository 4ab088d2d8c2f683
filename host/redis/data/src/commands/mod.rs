//! The data commands: those that need only the keyspace, a [`Session`] and a [`Host`].
//!
//! Each command group is a module with a `COMMANDS` table and its handlers. A handler reads its arguments
//! from a [`Call`], works on the keyspace in the current transaction, and returns a reply. It must validate
//! everything before changing anything, because a failed command does not roll back the transaction.

pub mod args;
pub mod bloom;
pub(crate) mod catalog;
pub mod collections;
pub mod connection;
pub mod geo;
pub mod hashes;
pub mod json;
pub mod keys;
pub mod lists;
pub mod messaging;
pub mod scans;
pub mod sets;
pub mod streams;
pub mod strings;
pub mod zsets;

mod call;
mod hash_expiry;
mod moves;
mod session;

// The paths under which these modules were released.
pub use self::{
    catalog::reads,
    geo::search as geo_search,
    json::{arrays as json_arrays, values as json_values},
    keys::{databases, dump, expiry, object, scan, sort, transfer},
    lists::blocking as blocking_lists,
    streams::{
        claims as stream_claims, consumer_groups as stream_groups, ids as stream_ids, info as stream_info,
        reads as stream_reads,
    },
    strings::{bitfield, bits, hyperloglog, lcs, numbers},
    zsets::{combine as zsets_combine, pops as zsets_pops, ranges as zsets_ranges},
};

pub use call::{Call, candidates};
pub use catalog::command::{Command, Handler};
pub use catalog::flags::Flags;
pub use catalog::help::{help_text, no_such_subcommand, unknown_subcommand};
pub use catalog::key_positions::Keys;
pub use catalog::table::all;
pub use session::{Host, MasterRules, Session, Settings, Wait};

use catalog::help::{HELP, help_of};

use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;

#[cfg(test)]
mod tests;
