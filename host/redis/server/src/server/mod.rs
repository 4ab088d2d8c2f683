//! Sockets, clients, and the connection thread.
//!
//! The modules stand in layers, which blank lines separate here. A module uses only its own layer and those
//! below it. `state` is the exception: it holds the data of all layers.
//!
//! ```text
//! listen        starts the server, and runs its main loop
//! tick          its periodic tasks
//! stop          ends its clients and threads
//! simulated     a server for a simulator, which brings streams, tasks and ticks
//!
//! net/          admits connections; TLS, and optional I/O threads
//! connection/   one client: bytes in, requests to the routes, bytes out
//!
//! dispatch/     admits a request, and routes its unit
//! gateway/      the routes and the tasks of a cluster's gateway
//! no_gateway    stands in for it without the feature `gateway`
//! pipeline/     cheap commands in a row share one commit
//! streamed/     writes a large reply in steps
//! shutdown      waits for replicas, and ends the server
//!
//! prepare/      what I/O threads run ahead of the connection thread
//! prefetch/     loads the keys of queued requests into the CPU's cache
//! parsed        a connection's queue of requests
//!
//! attempt/      begins and ends each run of a unit; publishes its effects, and replies
//! busy          scripts that run for long
//!
//! pending       a unit that has left the connection thread, and what it needs
//! access/       whether a request may run
//! request/      a request's waits, its cancellation and its memory
//! clients/      each client's state: blocked commands, watched keys, subscriptions, tracking
//! background/   expiry, syncs, erasure and slow jobs
//! memory/       eviction, and the other memory limits
//! diagnostics/  counters, latency, health, role and audit records
//! remote/       what the server knows of a store that other servers share
//!
//! state/        the server as one value, and its parts
//! socket        a client's socket
//! directory     the directory of dumps
//! clock         the cached time
//! ```

pub(crate) mod access;
pub(crate) mod attempt;
pub(crate) mod background;
pub mod busy;
pub mod clients;
pub mod clock;
pub(crate) mod connection;
pub mod diagnostics;
mod directory;
pub(crate) mod dispatch;
#[cfg_attr(not(feature = "gateway"), path = "no_gateway.rs")]
pub(crate) mod gateway;
pub mod listen;
pub mod memory;
pub(crate) mod net;
mod parsed;
pub(crate) mod pending;
pub mod pipeline;
pub(crate) mod prefetch;
pub(crate) mod prepare;
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod shutdown;
pub mod simulated;
pub(crate) mod socket;
pub mod state;
mod stop;
pub mod streamed;
mod tick;

#[cfg(test)]
mod tests;
