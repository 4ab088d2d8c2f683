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
//! Start a server with a [`Config`] and [`Bound`]. The rest of this package is internal.
//!
//! # Limits
//!
//! `docs/reference/guarantees.md` and `docs/reference/limits.md` list them.
//!
//! # Memory
//!
//! Requests and replies beyond a client's allowance share a pool. An upload reserves its announced size.
//! Each client may take half of
//! what is free, which leaves room for smaller ones. One request and one reply at a time may take more, up to
//! `maxmemory-clients`; the others wait.
//!
//! The rest of `maxmemory-clients` is for subscribers, replicas, allowances and *stuck* clients, which have
//! moved less than 4 KiB in a second in the middle of a request, a `MULTI` or a reply. Apart from
//! `client-output-buffer-limit`, clients are disconnected in two cases:
//!
//! - Stuck clients hold more than a quarter of the limit, one has been stuck for three seconds, and another
//!   client waits for its memory. The reply to a write, script or transaction gets 20 seconds, since TCP can
//!   hide 100 KB or more of a reader's progress. Each stuck client in a queue has its own time.
//! - All clients exceed the limit. The largest one goes: a subscriber or a stuck client if those hold more
//!   than a quarter. The reply to a write does not count while it is being read.
//!
//! Tables that only some workloads fill can each add a share of the memory budget. `docs/reference/limits.md`
//! lists them.
//!
//! # Cancellation
//!
//! `docs/reference/server.md` has the rule. A wait counts from the second tick that finds it, which is after
//! 0.1 to 0.2 seconds. If over 8 MiB of an upload arrive after its wait, the client was still there, and the
//! wait is forgotten.
//!
//! After a pause of a second or more, a gateway cancels the requests that it finds on closed connections, and
//! a standalone server runs them before all others.
//!
//! # Costs
//!
//! - A `PFADD` right after `PFCOUNT` writes two chunks of 2 KiB, and `BF.ADD` about 280 bytes for each hash
//!   function.
//! - Rank queries in `MULTI` or a script take a step per earlier change in that request. After large changes
//!   or a rename, they scan the collection.
//!
//! # Other behavior
//!
//! Outside scripts and transactions, a standalone server streams `LRANGE`, `SMEMBERS`, `HGETALL`, `HKEYS` and
//! `HVALS` without a size limit, and holds a snapshot until the client has read the reply.
//!
//! After a failed sync with `appendfsync always`, the server sends one `MISCONF` error to each client that
//! was waiting, and closes its connection. It then answers commands without keys, and reads of keys whose
//! last write is durable. Writes, scans, scripts, `EXEC` and other reads get `MISCONF`.
//! `CONFIG SET appendfsync no` allows all reads.
//!
//! After another program has written to its database, an embedded server counts its keys again at startup.
//! `DBSIZE`, `INFO keyspace` and eviction wait for that. Every start counts while that program's expiring
//! keys remain.
#![forbid(unsafe_code)]
// Much of the server has callers only in `server/gateway`.
#![cfg_attr(not(feature = "gateway"), allow(dead_code, unused_imports))]

mod acl;
#[doc(hidden)]
pub mod aof;
mod commands;
#[doc(hidden)]
pub mod conf_file;
pub mod config;
mod executor;
#[doc(hidden)]
pub mod internal;
mod notify;
#[doc(hidden)]
pub mod rdb;
mod replication;
#[doc(hidden)]
pub mod resp;
mod scripts;
mod server;
#[doc(hidden)]
pub mod settings;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use nokv_redis_data::{budget, glob};
#[doc(inline)]
pub use nokv_redis_data::{eviction, store};
pub use nokv_redis_data::{fail, types};
pub use nokv_redis_executor::planted;

pub use config::{Config, SyncPolicy, TlsClients, TlsConfig};
pub use server::listen::{Bound, ServeError};
