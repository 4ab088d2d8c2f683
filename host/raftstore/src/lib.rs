//! The stores of a cluster: regions as Raft groups over one database and one log.
//!
//! Who may call it: drivers. [`store::Store`] is a value: events in, what is to be sent and answered out. `server` runs it with
//! threads, disks and sockets; a simulator runs many of them in one thread.
#![forbid(unsafe_code)]

pub mod data;
mod deprecated;
pub mod group;
pub mod limits;
mod log_retention;
pub mod planted;
pub mod read;
mod refusal;
mod region;
pub mod rows;
mod scheduler;
#[cfg(feature = "server")]
pub mod server;
pub mod snapshot;
pub mod store;
