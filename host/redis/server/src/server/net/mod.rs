//! Listeners, sockets, TLS and the I/O threads.

pub(super) mod accept;
pub(crate) mod bind_error;
pub mod descriptors;
pub(super) mod io;
pub mod listeners;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
pub(super) mod tls;
#[cfg_attr(not(feature = "tls"), path = "no_tls_client.rs")]
pub(crate) mod tls_client;
#[cfg_attr(not(unix), path = "no_unix_socket.rs")]
pub(super) mod unix_socket;
