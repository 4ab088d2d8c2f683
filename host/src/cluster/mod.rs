//! The distributed database. A [`Node`] is one server process, and [`local`] runs a whole cluster on this machine.
//!
//! This module is for programs that embed a node, and for the command line. Applications that only use a cluster need
//! just [`Client`].

pub mod backup;
mod join;
pub mod local;
pub(crate) mod node;
#[cfg(feature = "cli")]
pub(crate) mod overwrite;
mod own_store;
#[cfg(feature = "redis")]
pub mod redis;
mod resolver;
#[doc(hidden)]
pub mod survey;
pub(crate) mod tinykv;
pub mod tokens;
#[cfg(feature = "cli")]
pub(crate) mod ttl_keys;

pub use node::{Node, NodeError, NodeOptions};
pub use nokv_client::{Change, Client, ClusterError, ClusterOptions, Feed, Position, ReadFrom, Span, space};
pub use nokv_net::{CredentialFiles, Credentials};
pub use nokv_proto::v1::StoreInfo;
pub use nokv_raftstore::server::{NodeThreads, SnapshotCounters};
