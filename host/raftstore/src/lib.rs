//! The multi-Raft store: each region is a Raft group, and all groups of a store share one storage engine and one log.
//!
//! [`store::Store`] is a state machine without threads, clocks or sockets: it takes events and returns messages and
//! replies. The `server` module drives one with real I/O; the simulator drives many in one thread.
#![forbid(unsafe_code)]

mod affinity;
mod compat;
pub mod data;
mod garbage;
pub mod group;
#[doc(hidden)]
pub mod internal;
pub mod limits;
mod links;
mod log_retention;
#[doc(hidden)]
pub mod memory;
pub mod planted;
pub mod read;
mod refusal;
mod region;
pub mod rows;
mod scheduler;
#[cfg(feature = "server")]
pub mod server;
mod settings;
pub mod snapshot;
pub mod store;
