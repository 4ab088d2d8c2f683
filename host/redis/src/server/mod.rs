//! Sockets, clients, and the one thread that runs their commands.
//!
//! ```text
//! listen      accepts connections, the clock's ticks, the end
//! driven      the same for a simulator, which brings streams, tasks and ticks
//!   connection  one client: bytes in, requests to `exec`, bytes out
//!     exec        one request: run it, commit, answer
//!       access      may it run
//!       blocked     it waits for keys, and runs again
//!       told        what its commit means for others
//!     pipeline    plain requests in a row: the same, with one commit
//! ```

pub(crate) mod access;
mod blocked;
pub mod busy;
pub mod client;
mod clock;
pub(crate) mod connection;
pub mod descriptors;
pub mod diagnosis;
#[doc(hidden)]
pub mod driven;
pub mod exec;
mod expiring;
pub mod held;
pub mod jobs;
mod limits;
pub mod listen;
pub mod listeners;
pub mod monitor;
pub mod oom;
pub mod pipeline;
pub mod pubsub;
pub mod room;
pub mod socket;
pub mod state;
pub mod steps;
pub mod syncer;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
mod told;
pub mod tracking;
#[cfg_attr(not(unix), path = "no_unix_socket.rs")]
mod unix_socket;
pub mod waiting;
pub mod watching;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use nokv_redis_data::cursors;
