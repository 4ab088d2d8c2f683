//! An HTTP server for the metrics of a running process, used by Prometheus, `nokv stats --expvar` and
//! `nokv top`.
//!
//! | path | answer |
//! |---|---|
//! | `/metrics` | Prometheus text |
//! | `/debug/vars` | a JSON object: `NoKV.Stats` (the statistics), `NoKV.Health`, `NoKV.Process`; of a Redis server `NoKV.Redis`, of a cluster `NoKV.Cluster` |
//! | `/` | a web page with all of it, for browsers; the list of paths for all others |
//! | `/health` | the health as JSON; status 503 when the storage fails reads or refuses writes, else 200 |
//! | `/ready` | 200 if the process can serve requests, else 503 with the cause |
//! | `/live` | 200 unless the process needs a restart; never depends on other processes |
//!
//! 1. The server listens only on loopback unless [`MetricsOptions::allow_remote`] is set, because the
//!    endpoint has no authentication. It names keys only if `hot_ring_enabled` is set. Without `allow_remote`,
//!    a `Host` header other than `localhost` or an IP address gets 403.
//! 2. One dedicated thread serves one request per connection, so a slow or hostile client cannot block the
//!    database. Limits: 128 open connections (the oldest is closed for a new one), 16 concurrent responses,
//!    64 headers in 16 KiB within 5 s, and 30 s per connection. Only `GET` and `HEAD` are allowed.
//! 3. The server holds a database handle, so the database closes on [`Db::close`], or when the server and all
//!    other handles are dropped. After that, the endpoints return 503.
//!
//! ```
//! # mod nokv { pub use {nokv_db::*, nokv_metrics as metrics}; }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
//! let server = nokv::metrics::serve(&db, "127.0.0.1:0")?;
//! println!("http://{}/metrics", server.local_addr());
//! # Ok(())
//! # }
//! ```
#![forbid(unsafe_code)]

mod address;
mod histogram;
mod page;
mod prometheus;
mod redis;
mod server;
mod source;
mod statistics;
mod storage;
mod verdict;

use std::net::SocketAddr;
use std::{fmt, io};

use nokv_core::{MemIndex, Vfs};

pub use server::MetricsServer;
pub use source::{CLUSTER_KEY, HEALTH_KEY, PROCESS_KEY, REDIS_KEY, STATS_KEY};

use nokv_db::Db;

/// For the other packages of NoKV. Not part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::histogram::render as render_histogram;
    pub use crate::prometheus::{gauge, total, totals};
    pub use crate::redis::{redis_json, render_redis};
    pub use crate::server::Listener;
    pub use crate::source::BACKUP_KEY;
    pub use crate::source::{Handle, Need, Source, process};
    pub use crate::statistics::render as render_statistics;
    pub use crate::storage::StorageLog;
    pub use crate::verdict::conditions_json;
}

/// Options of the metrics server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MetricsOptions {
    /// Allows non-loopback listen addresses, and requests with any `Host` header.
    pub allow_remote: bool,
}

/// Why the metrics server could not start.
#[derive(Debug)]
#[non_exhaustive]
pub enum ServeError {
    /// The address is malformed or cannot be resolved.
    Address {
        /// The address as given.
        address: String,
        /// What is wrong with it.
        what: String,
    },
    /// The address is not loopback, and [`MetricsOptions::allow_remote`] is not set.
    NotLoopback(SocketAddr),
    /// Binding the address or starting the server thread failed.
    Listen {
        /// The address as given.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { address, what } => write!(f, "metrics address {address}: {what}"),
            Self::NotLoopback(at) => {
                write!(f, "metrics address {at} can be reached from other machines, which is not allowed")
            }
            Self::Listen { address, source } => write!(f, "metrics address {address}: {source}"),
        }
    }
}

impl std::error::Error for ServeError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Listen { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// Serves the metrics of `db` at `addr` until the returned guard is dropped. `addr` is `HOST:PORT`, or `PORT`
/// or `:PORT` for 127.0.0.1. Port 0 picks a free port.
///
/// # Errors
/// Fails if the address is invalid or cannot be bound. A non-loopback address gives
/// [`ServeError::NotLoopback`]; use [`serve_with`] to allow it.
pub fn serve<V: Vfs, I: MemIndex>(db: &Db<V, I>, addr: &str) -> Result<MetricsServer, ServeError> {
    serve_with(db, addr, MetricsOptions::default())
}

/// [`serve`] with options.
///
/// # Errors
/// As [`serve`].
pub fn serve_with<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    addr: &str,
    options: MetricsOptions,
) -> Result<MetricsServer, ServeError> {
    let listener = server::Listener::bind(addr, options)?;
    // A program may have other databases and servers, whose conditions do not concern this one.
    MetricsServer::start_with(listener, Box::new(source::Handle::new(db.clone())), Vec::new)
}
