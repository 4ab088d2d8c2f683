//! The Redis server on a cluster. [`Gateway`] is its storage backend, and [`Commands`] executes its commands at the
//! leader of a region.

pub use nokv_redis_cluster::{Commands, Gateway};
