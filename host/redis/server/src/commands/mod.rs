//! The commands: a table of what each is and does.
//!
//! A group of commands is a file with a table `COMMANDS` and their functions. The files here hold the
//! commands that need the server's state or its clients. The data commands are in
//! [`nokv_redis_data::commands`]; they enter the [`Table`] through an adapter, and their modules are
//! re-exported.

pub mod acl;
pub mod checkpoint;
pub mod clients;
pub mod config;
pub mod connection;
pub mod databases;
pub mod debug;
pub mod functions;
pub mod info;
pub mod introspection;
pub mod key_access;
pub mod latency;
pub mod memory;
pub mod messaging;
pub mod migrate;
pub mod replication;
pub mod scripts;
pub mod server;
pub mod tips;
pub mod tracking;
pub mod transactions;
pub mod usage;

pub(crate) mod adapter;
mod call;
mod command;
pub(crate) mod sentinel;
mod table;
pub(crate) mod topology;

pub use call::Call;
pub(crate) use command::{Command, HELP, help, unknown_subcommand};
pub use nokv_redis_data::commands::{Flags, Keys, args, dump, keys, transfer};
pub use table::{Entry, Table};

use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;

#[cfg(test)]
mod tests;
