//! Operations on the Redis data types. Access to a named element is O(log n).
//!
//! After changing a collection, the caller must save its head with
//! [`super::store::keyspace::Keyspace::save`].

pub mod bloom;
pub mod combine;
pub mod elements;
pub mod geo;
pub mod hash;
pub mod hll;
mod join;
pub mod json;
pub mod list;
pub mod random;
pub mod set;
pub mod spread;
pub mod stream;
pub mod zset;
