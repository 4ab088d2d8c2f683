//! What a server does differently when its store is a cluster with other servers on it.
//!
//! ```text
//! route        chooses the route of each unit
//!   forward      sends units to the leader of their keys, and answers from its report
//!   transaction  runs units in the gateway, at a snapshot
//! leader       runs units at the leader
//! shared       the state that all gateways share
//! others       messages, events and wake-ups between gateways
//! inbound      REPLICAOF and import into a cluster
//! signals      messages between gateways for the next two
//! memory       `maxmemory`
//! tracking     `CLIENT TRACKING`
//! census       numbers of keys
//! topology     what clients in Redis Cluster mode are told
//! ```
//! The store brings a [`Cluster`], which carries all of this; the package `nokv-redis-cluster` implements it.

pub(crate) mod census;
mod forward;
pub(crate) mod inbound;
pub mod leader;
mod memory;
pub(crate) mod others;
mod refresh;
mod route;
mod shared;
mod signals;
pub(crate) mod topology;
mod tracking;
mod transaction;

pub use inbound::import::import;
#[allow(deprecated)]
pub use nokv_redis_data::cluster::Place;
pub use nokv_redis_data::cluster::{Batch, Card, Cluster, Heard, KeyRoute, Later, News, Report};
