//! gRPC connections to and between the stores of a cluster.
//!
//! ```text
//! credentials     a process's certificate, CAs and token; outgoing connections
//! authenticator   identifies the caller of each request
//! listen          accept loop, authentication timeout and revocation
//! quota           limits on the number and memory of connections
//! connection      HTTP/2 on one connection
//! headers         the method, content type and deadline of a request
//! call, inbound   one gRPC call and its request messages
//! rights          permissions on key ranges
//! tls             TLS handshakes
//! outgoing        ends a connection to a store whose certificate is revoked
//! ```

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

mod authenticator;
mod call;
mod connection;
mod credentials;
mod headers;
mod inbound;
pub(crate) mod listen;
#[cfg(feature = "tls")]
mod outgoing;
pub(crate) mod quota;
mod rights;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;

pub use authenticator::{Authenticator, TokenFile, TokenHash, Tokens, hash_token};
pub use call::{Call, ResponseBuffer, Service, Serving};
pub use credentials::{ConnectError, Connection, CredentialFiles, Credentials};
pub use quota::{Account, ConnectionLimits, MemoryCharge};
pub use rights::{Caller, Grant, Level, Right};

/// The DNS name that identifies a certificate as a store's. It has a single label, so no wildcard matches it.
pub const STORE_NAME: &str = "nokv-store";

/// Sizes in bytes of the HTTP/2 flow-control windows per stream and per connection, for both clients and
/// servers.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The size limit in bytes of an HTTP/2 frame where memory allows it. Each frame costs its sender one write
/// to the socket, so a batch of messages should fit into one.
const LARGE_FRAME_BYTES: u32 = 256 << 10;

/// A socket, encrypted or not.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The identity that the peer presented in the handshake.
enum PeerIdentity {
    /// A plaintext connection.
    Plain,
    /// A TLS connection, with a verified client certificate or without one.
    Tls(Option<tls::Certificate>),
}

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what.into())
}
