//! Sockets, clients, and the connection thread.
//!
//! ```text
//! listen        starts the server, runs its periodic tasks, and stops it
//! simulated     the same for a simulator, which brings streams, tasks and ticks
//! net/          admits connections; sockets, TLS, and optional I/O threads
//!   prepare     what those threads run ahead of the connection thread
//! connection    one client: bytes in, requests to `dispatch`, bytes out
//!   parsed      its queue of requests
//!   prefetch    loads the keys of queued requests into the CPU's cache
//!   pipeline    cheap commands in a row share one commit
//!   streamed    writes a large reply in steps
//! dispatch      admits a request, routes its unit to the executor, publishes its effects
//!   access      whether a request may run
//! request       a request's waits, its cancellation and its memory
//! clients/      each client's state: blocked commands, watched keys, subscriptions, tracking
//! background/   expiry, syncs, erasure and slow jobs
//! memory/       eviction, and the other memory limits
//! diagnostics/  counters, latency, health, role and audit records
//! remote        the interface to a store that other servers share
//! exec          the server as one value, and blocking entry points
//! ```

pub(crate) mod access;
pub(crate) mod background;
pub mod busy;
pub mod clients;
mod clock;
pub(crate) mod connection;
pub mod diagnostics;
mod directory;
pub(crate) mod dispatch;
pub mod exec;
pub mod listen;
pub mod memory;
pub(crate) mod net;
mod parsed;
pub mod pipeline;
pub(crate) mod prefetch;
pub(crate) mod prepare;
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod shutdown;
pub mod simulated;
pub mod state;
pub mod streamed;

#[cfg(test)]
mod tests;
