//! A server of the Redis protocol, over any [`store::backend::Backend`]. Programs use it as `nokv::redis`.
//!
//! ```text
//! server     sockets, clients, limits: bytes in, bytes out
//!   commands   what each command means: arguments in, a reply out
//!     types      lists, sets, sorted sets, hashes
//!       store      keys with types and expiry, transactions, the database
//! cluster    what is different on a cluster: commands at leaders, other servers
//! resp       the protocol's bytes
//! ```
//!
//! 1. One thread runs all commands, one after another: each is atomic, and so is a transaction. Sockets are served by
//!    the same thread, as far as the system lets it, between commands.
//! 2. What a command writes is one batch of the database. A reply leaves when it is as durable as `appendfsync` says.
//!
//! A program starts a server with a [`Config`] and [`Bound`]. The other modules are public for the suites of this project;
//! they are left out of the documentation.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod acl;
mod budget;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod commands;
#[doc(hidden)]
pub mod conf_file;
pub mod config;
mod deprecated;
pub mod eviction;
#[doc(hidden)]
pub mod fail;
#[doc(hidden)]
pub mod glob;
#[doc(hidden)]
pub mod long_double;
#[doc(hidden)]
pub mod notify;
#[doc(hidden)]
pub mod rdb;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod resp;
#[doc(hidden)]
pub mod scripts;
pub mod server;
#[doc(hidden)]
pub mod settings;
pub mod store;
#[cfg(test)]
mod testing;
#[doc(hidden)]
pub mod types;

pub use config::{Config, SyncPolicy, TlsClients, TlsConfig};
pub use server::listen::{Bound, ServeError};
