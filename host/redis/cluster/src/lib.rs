//! The Redis server of NoKV on a cluster. Use it as `nokv::cluster::redis`.
//!
//! [`Gateway`] is the storage backend of a Redis server whose data is in a cluster. [`Commands`] is the coprocessor that
//! executes its commands at the leader of a region.

mod batcher;
mod cursor;
mod evaluator;
mod events;
mod expiry_index;
mod gateway;
mod layout;
mod messages;
mod outage;
mod region;
#[doc(hidden)]
pub mod rows;

pub use evaluator::Commands;
pub use gateway::Gateway;
