//! Runs a Redis unit (a command, a `MULTI` or a script) in a transaction: on the server's connection thread,
//! on a worker, or at the leader of a region. Only NoKV's own packages may use it; it changes freely.
//!
//! ```text
//! leader       runs a `batch` at the leader of a region
//! runtime      the interpreters of a worker or leader
//! executor     one command: the only place that calls handlers
//!   multi        EXEC: WATCH conditions, then the queued commands
//!   scripts      Lua scripts and functions; their commands go back through the executor
//!   replication  the form in which commands reach replicas
//!   changes      how many changes a write counts as
//!   journal      statistics, MONITOR lines and log lines of a unit, for after its commit
//!   site         where a unit runs, and the traits through which the server is plugged in
//!   catalog      commands by name
//! ```
//!
//! Nothing here knows sockets, clients or an async runtime.
#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod batch;
pub mod catalog;
mod changes;
pub mod executor;
pub mod journal;
pub mod leader;
mod multi;
pub mod planted;
pub mod prefetch;
pub mod replication;
pub mod runtime;
pub mod scripts;
pub mod site;

use nokv_redis_data::{budget, commands, fail, glob, resp, store, types};

/// The Redis version whose commands and messages the server follows.
pub const REDIS_VERSION: &str = "8.8.0";
