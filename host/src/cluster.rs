//! The distributed database. An application that only uses a cluster needs [`Client`], from the feature
//! `client`.
//!
//! The feature `cluster` adds the server: a `Node` is one server process, and `local` runs a whole cluster on
//! this machine.

#[cfg(feature = "cluster")]
#[doc(inline)]
pub use nokv_backup_cluster as backup;
pub use nokv_client::{Change, Client, ClusterError, ClusterOptions, Feed, Position, ReadFrom, Span, space};
pub use nokv_net::{CredentialFiles, Credentials};
#[cfg(feature = "cluster")]
#[doc(inline)]
pub use nokv_node::{Node, NodeError, NodeOptions, local, tokens};
pub use nokv_proto::v1::StoreInfo;
#[cfg(feature = "cluster")]
pub use nokv_raftstore::server::{NodeThreads, SnapshotCounters};

/// The Redis server on a cluster. [`Gateway`](redis::Gateway) is its storage backend, and
/// [`Commands`](redis::Commands) executes its commands at the leader of a region.
#[cfg(all(feature = "cluster", feature = "redis"))]
pub mod redis {
    pub use nokv_redis_cluster::{Commands, Gateway};
}
