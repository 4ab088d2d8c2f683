//! The Redis storage layer: tables, transactions, and typed keys with expiry.
//!
//! ```text
//! keyspace   keys with types, expiry, counts; what a command or a transaction changes
//!   prefetch read-ahead hints for upcoming keys
//!   txn      reads see own writes; commits if nothing changed meanwhile
//!     backend  ordered tables with one atomic write: the embedded database
//! ```

pub mod backend;
pub mod build;
pub mod changes;
pub mod counts;
pub mod effects;
pub mod embedded;
#[doc(hidden)]
pub mod field_expiry;
mod in_place;
pub mod keyspace;
mod numbers;
mod prefetch;
pub mod ranks;
mod rebuild;
pub mod sizes;
pub mod txn;
pub mod uses;
pub mod writes;
