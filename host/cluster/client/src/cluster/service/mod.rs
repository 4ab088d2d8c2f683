//! The gRPC service `nokv_api.v1.KvService`, without its transport. A node runs it on its own client, and so
//! does the simulator. `kv.proto` is the contract.
//!
//! ```text
//! catalog   turns the names of families into key spaces
//! reads     Get and Scan
//! commit    Commit: conditions, and receipts for repeats
//! watch     Watch, on a feed that the watchers share
//! failure   status codes
//! ```
//! 1. The service keeps nothing that a later call needs, so any node takes any call.
//! 2. Its client has all rights. So each call checks its caller's rights before it uses a key.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nokv_proto::tonic::Status;
use nokv_proto::{Bytes, api, v1};

use super::feed::shared::SharedFeeds;
use super::{Cluster, Span};
use crate::net::Net;
use crate::space::{Space, USER_KEY_BYTES_MAX, user_key};

mod catalog;
mod commit;
mod commit_checks;
mod failure;
mod reads;
mod watch;

use catalog::Catalogs;
use failure::{Failure, Result, invalid};
pub use watch::Watching;

/// The most keys in one request.
const KEYS_MAX: usize = 100_000;
/// The most bytes of rows that one call reads.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The size of a row without its key and value.
const ROW_BYTES: usize = 32;

/// What a caller wants to do with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read it, or make a commit depend on it.
    Read,
    /// Put or delete it.
    Write,
}

/// The sender of a call.
pub trait Caller: Send + Sync {
    /// Checks its right to a cluster key.
    ///
    /// # Errors
    /// A message that names the missing right.
    fn require_key(&self, access: Access, key: &[u8]) -> std::result::Result<(), String>;

    /// Checks its right to a range of cluster keys. An empty `end` is the end of the key space.
    ///
    /// # Errors
    /// A message that names the missing right.
    fn require_range(&self, access: Access, start: &[u8], end: &[u8]) -> std::result::Result<(), String>;

    /// Charges memory to it until the call ends.
    fn charge(&self, bytes: usize);
}

/// The service. Its methods take the caller, and the time that the call may take in milliseconds.
pub struct KvService<N: Net> {
    cluster: Cluster<N>,
    catalogs: Arc<Catalogs>,
    feeds: Arc<SharedFeeds<N>>,
}

impl<N: Net> KvService<N> {
    /// Creates the service on a client that has all rights.
    pub fn new(cluster: Cluster<N>) -> Self {
        Self { catalogs: Arc::default(), feeds: SharedFeeds::new(cluster.clone()), cluster }
    }

    fn call(&self, caller: Arc<dyn Caller>, ms: u64) -> Call<N> {
        let memory = Arc::new(Memory { caller: caller.clone(), bytes: AtomicUsize::new(0) });
        Call { cluster: self.cluster.for_call(ms), catalogs: self.catalogs.clone(), caller, memory }
    }
}

/// The memory of the rows that a call has read.
struct Memory {
    caller: Arc<dyn Caller>,
    bytes: AtomicUsize,
}

impl Memory {
    /// Adds `bytes`, and returns whether the call is still within its limit.
    fn take(&self, bytes: usize) -> bool {
        self.bytes.fetch_add(bytes.min(RESPONSE_BYTES_MAX + 1), Ordering::Relaxed);
        if !self.is_exceeded() {
            self.caller.charge(bytes);
        }
        !self.is_exceeded()
    }

    fn is_exceeded(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > RESPONSE_BYTES_MAX
    }
}

/// One call. Its client has the call's deadline.
struct Call<N: Net> {
    cluster: Cluster<N>,
    catalogs: Arc<Catalogs>,
    caller: Arc<dyn Caller>,
    memory: Arc<Memory>,
}

/// Adds the number of a named family to a denial, because tokens know only numbers.
fn denied(space: Space, family: &str, lack: String) -> Failure {
    let id = space.family();
    let is_named = crate::space::builtin_family(family).is_none() && family != format!("family-{id}");
    Status::permission_denied(if is_named {
        format!("{lack}; family {family} has the number {id}")
    } else {
        lack
    })
    .into()
}

impl<N: Net> Call<N> {
    /// Returns the cluster key, if the caller has `access` to it.
    fn key(&self, access: Access, space: Space, family: &str, key: &[u8]) -> Result<Bytes> {
        let key = space.key(key)?;
        self.caller.require_key(access, &key).map_err(|lack| denied(space, family, lack))?;
        Ok(key)
    }

    /// Returns the range of cluster keys, if the caller may read it.
    fn span(&self, space: Space, range: &api::Range) -> Result<Span> {
        let api::Range { family, prefix, start, end } = range;
        if [prefix, start, end].iter().any(|bound| bound.len() > USER_KEY_BYTES_MAX) {
            return Err(invalid(format!(
                "a bound of a range is above the limit of {USER_KEY_BYTES_MAX} bytes"
            )));
        }
        let span = space.span(prefix, start, (!end.is_empty()).then_some(end));
        if !span.is_empty() {
            let allowed = self.caller.require_range(Access::Read, &span.start, &span.end);
            allowed.map_err(|lack| denied(space, family, lack))?;
        }
        Ok(span)
    }

    /// Refuses a snapshot that the cluster has not reached. Commits could still change it.
    async fn check_snapshot(&self, snapshot: u64) -> Result<()> {
        if snapshot > self.cluster.last_timestamp() && snapshot >= self.cluster.timestamps(1).await? {
            return Err(invalid(format!("snapshot {snapshot} is ahead of this cluster's time")));
        }
        Ok(())
    }

    /// Converts a live value. `key` is a cluster key.
    fn row(&self, family: &str, key: &Bytes, value: v1::Value) -> api::Row {
        let expires_at_ms = self.cluster.clock_offset().to_wall(value.expires_at);
        api::Row {
            key: user_key(key),
            value: value.value,
            version: value.version,
            expires_at_ms,
            family: family.to_owned(),
        }
    }
}

fn check_count(count: usize, most: usize, what: &str) -> Result<()> {
    if count > most {
        let why = format!("the request has {count} {what}, and the limit is {most}");
        return Err(Status::resource_exhausted(why).into());
    }
    Ok(())
}
