//! Sockets, clients, and the connection thread.
//!
//! ```text
//! listen        starts the server, runs its periodic tasks, and stops it
//! accept        admits connections
//! driven        the same for a simulator, which brings streams, tasks and ticks
//!   connection  one client: bytes in, requests to `dispatch`, bytes out
//!     parsed    its queue of requests
//!     dispatch  admits a request, routes its unit to the executor, publishes its effects
//!       access  whether a request may run
//!       blocked runs blocked commands again
//!     pipeline  cheap commands in a row share one commit
//! io            optional threads for sockets and TLS
//!   prepare     what they run ahead of the connection thread
//! request       a request's waits, its cancellation and its memory
//! audit         the audit records of denials and administrative commands
//! remote        the interface to a store that other servers share
//! exec          the server as one value, and blocking entry points
//! ```

mod accept;
pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod bind_error;
pub(crate) mod blocked;
pub mod busy;
pub mod client;
mod clock;
#[doc(hidden)]
pub(crate) mod connection;
mod counters;
pub mod descriptors;
pub mod diagnosis;
mod directory;
#[doc(hidden)]
pub(crate) mod dispatch;
#[doc(hidden)]
pub mod driven;
pub(crate) mod erasure;
mod excess;
pub mod exec;
mod expiring;
mod health;
pub mod held;
mod io;
pub mod jobs;
pub mod listen;
pub mod listeners;
mod loan;
mod metrics;
pub mod monitor;
pub mod oom;
mod parsed;
mod pauses;
pub mod pipeline;
pub(crate) mod prefetch;
pub(crate) mod prepare;
pub mod pubsub;
#[doc(hidden)]
pub(crate) mod remote;
#[doc(hidden)]
pub(crate) mod request;
pub mod room;
mod saturation;
pub(crate) mod shutdown;
pub mod socket;
#[doc(hidden)]
pub mod standing;
pub mod state;
pub mod steps;
pub mod syncer;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;
#[cfg_attr(not(feature = "tls"), path = "no_tls_client.rs")]
pub(crate) mod tls_client;
pub mod tracking;
#[cfg_attr(not(unix), path = "no_unix_socket.rs")]
mod unix_socket;
pub mod waiting;
pub mod watching;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use nokv_redis_data::cursors;
