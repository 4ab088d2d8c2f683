//! The Redis storage layer: tables, transactions, and typed keys with expiry.
//!
//! ```text
//! keyspace   keys with types, expiry, counts; what a command or a transaction changes
//!   prefetch read-ahead hints for upcoming keys
//!   txn      reads see own writes; commits if nothing changed meanwhile
//!     rows     ordered tables with one atomic write
//!     backend  the whole store, embedded or a cluster: rows, clocks, placement, administration
//! ```
//!
//! Terms used throughout:
//!
//! - A *space* is the physical key space that holds one database. `SWAPDB` changes the mapping.
//! - A *head* is the metadata record stored under a collection's key. The elements are separate rows, unless
//!   the collection is small and *packed* behind its head.
//! - A *collection number* is the id in the key prefix of those rows, and a *part* is the key suffix after
//!   it.
//! - A *fork* is a separate keyspace that runs one attempt of a request, on any thread.

pub mod backend;
pub mod build;
pub mod changes;
pub mod check;
pub mod counts;
pub mod effects;
pub mod embedded;
pub mod field_expiry;
mod in_place;
pub mod keyspace;
mod numbers;
pub mod position;
mod prefetch;
pub mod ranks;
mod rebuild;
pub mod sightings;
pub mod sizes;
pub mod txn;
pub mod uses;
pub mod writes;
