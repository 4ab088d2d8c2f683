//! What a server does differently when its store is a cluster with other servers on it.
//!
//! ```text
//! forward    sends commands to the leader of their keys, and answers from its report
//! leader     runs them there, by the same command code
//! others     messages, events and wake-ups between servers
//! census     numbers of keys
//! topology   what clients in Redis Cluster mode are told
//! ```
//! The store brings a [`Cluster`], which carries all of this. A command that is not forwarded runs as a transaction.

pub(crate) mod census;
pub(crate) mod forward;
pub mod leader;
pub(crate) mod others;
pub(crate) mod topology;

#[allow(deprecated)]
pub use nokv_redis_data::cluster::Place;
pub use nokv_redis_data::cluster::{Batch, Card, Cluster, Heard, KeyRoute, Later, News, Report};
