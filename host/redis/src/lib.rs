//! A Redis-compatible server over any [`store::backend::Backend`]. Programs use it as `nokv::redis`.
//!
//! ```text
//! server     sockets, clients, limits: bytes in, bytes out
//!   commands   the command table, and the commands that need the server's state
//!   executor   plugs both into the package below
//!     nokv-redis-executor   runs a unit in a transaction: here, on a worker, or at the leader of a region
//!       nokv-redis-data       the data commands, their types, and the store: re-exported here
//! resp       the protocol's bytes
//! ```
//!
//! 1. One connection thread serves all sockets and runs the commands that finish quickly. Data commands and
//!    scripts that would wait for I/O or run long go to a worker pool or, on a cluster, to a region's leader.
//! 2. Each command, transaction and script commits atomically. A reply is sent once its writes are as durable
//!    as `appendfsync` requires.
//!
//! Start a server with a [`Config`] and [`Bound`]. Modules hidden from the documentation are public only for
//! use within this project.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod acl;
#[doc(hidden)]
pub mod commands;
mod compat;
#[doc(hidden)]
pub mod conf_file;
pub mod config;
#[doc(hidden)]
mod executor;
#[doc(hidden)]
pub mod internal;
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
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use compat::cluster;
use nokv_redis_data::budget;
#[doc(inline)]
pub use nokv_redis_data::{eviction, store};
#[doc(hidden)]
pub use nokv_redis_data::{fail, glob, long_double, types};
#[doc(hidden)]
pub use nokv_redis_executor::planted;

pub use config::{Config, SyncPolicy, TlsClients, TlsConfig};
pub use server::listen::{Bound, ServeError};
