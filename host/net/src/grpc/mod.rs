//! Connections to and between the stores of a cluster.
//!
//! ```text
//! credentials   what a process shows and trusts, and how it connects
//! gate          whom a store lets in, and as what
//! listen        a store's connections, from the handshake until their credentials are withdrawn
//! seats         how many there may be, and how much memory they may hold
//! connection    HTTP/2 on one of them
//! call, inbound one gRPC call, and the messages that come with it
//! rights        what a caller may do with which keys
//! reloaded      files that may change while the process runs
//! tls           handshakes
//! ```

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

mod authenticator;
mod call;
mod connection;
mod credentials;
mod deprecated;
mod inbound;
mod listen;
mod quota;
mod reloaded;
mod rights;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;

pub use authenticator::{Authenticator, TokenFile, TokenHash, Tokens, hash_token};
pub use call::{Call, ResponseBuffer, Service, Serving};
pub use credentials::{ConnectError, Connection, CredentialFiles, Credentials};
#[expect(deprecated, reason = "re-exports the aliases")]
pub use deprecated::{Bounds, Gate, Held, Parcel};
pub use listen::serve;
pub use quota::{Account, ConnectionLimits, MemoryCharge};
pub use rights::{Caller, Grant, Level, Right};

/// The DNS name that makes a certificate that of a store. It has one label, so no wildcard matches it.
pub const STORE_NAME: &str = "nokv-store";

/// Flow control of HTTP/2, at both ends.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A socket, encrypted or not.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// What the other side showed in the handshake.
enum PeerIdentity {
    /// It does not speak TLS.
    Plain,
    /// TLS, with a valid certificate or none.
    Tls(Option<tls::Certificate>),
}

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what.into())
}
