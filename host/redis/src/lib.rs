//! A server of the Redis protocol, over any [`store::backend::Backend`]. Programs use it as `nokv::redis`.
//!
//! ```text
//! server     sockets, clients, limits: bytes in, bytes out
//!   commands   the command table, and the commands that need the server's state
//!     nokv-redis-data   the data commands, their types, and the store: re-exported here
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
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod commands;
#[doc(hidden)]
pub mod conf_file;
pub mod config;
mod deprecated;
mod executor;
#[doc(hidden)]
pub mod notify;
#[doc(hidden)]
pub mod planted;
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
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use nokv_redis_data::budget;
#[doc(inline)]
pub use nokv_redis_data::{eviction, store};
#[doc(hidden)]
pub use nokv_redis_data::{fail, glob, long_double, types};

pub use config::{Config, SyncPolicy, TlsClients, TlsConfig};
pub use server::listen::{Bound, ServeError};
