//! The distributed database. An application that only uses a cluster needs the feature `client`, and either the
//! blocking [`Client`] or [`AsyncClient`]:
//!
//! ```no_run
//! use nokv::CfId;
//! use nokv::cluster::{AsyncClient, ClusterOptions};
//!
//! async fn rename() -> nokv::Result<()> {
//!     let db = AsyncClient::new(&["127.0.0.1:20161"], ClusterOptions::default())?;
//!     db.set(CfId::DEFAULT, "draft", "Dear Ada").await?;
//!     // The closure runs again if another client has changed what it read.
//!     db.transaction(async |mut tx| {
//!         if let Some(draft) = tx.get(CfId::DEFAULT, "draft").await? {
//!             tx.set(CfId::DEFAULT, "letter", &draft.value)?;
//!             tx.del(CfId::DEFAULT, "draft")?;
//!         }
//!         Ok(())
//!     })
//!     .await?;
//!     Ok(())
//! }
//! ```
//! Both take plain keys. Below them is [`Cluster`], which administers a cluster and works on the stored
//! [cluster keys](space).
//!
//! The feature `cluster` adds the server: a `Node` is one server process, and `local` runs a whole cluster on
//! this machine.

pub use nokv_client::{
    AsyncClient, AsyncTransaction, Change, Client, ClockOffset, Cluster, ClusterError, ClusterOptions, Event,
    Feed, Mutation, NextStep, Page, Position, ReadFrom, Span, Txn, Watch, Wire, space,
};
pub use nokv_net::{CredentialFiles, Credentials};
#[cfg(feature = "cluster")]
#[doc(inline)]
pub use nokv_node::{Node, NodeError, NodeOptions, local, tokens};
pub use nokv_proto::v1::StoreInfo;
#[cfg(feature = "cluster")]
pub use nokv_raftstore::server::{NodeThreads, SnapshotCounters};
#[cfg(feature = "cluster")]
#[doc(inline)]
pub use nokv_transfer as backup;

/// The Redis server on a cluster. [`Gateway`](redis::Gateway) is its storage backend, and
/// [`Commands`](redis::Commands) executes its commands at the leader of a region.
#[cfg(all(feature = "cluster", feature = "redis"))]
pub mod redis {
    pub use nokv_redis_cluster::{Commands, Gateway};
}
