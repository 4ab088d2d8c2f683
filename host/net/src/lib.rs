//! Connections: how they are encrypted, and who is at the other end.
//!
//! Who may call it: the servers and clients of NoKV. No error, log line or `Debug` output of this package holds a key or a token.
#![forbid(unsafe_code)]

mod descriptors;
#[cfg(feature = "grpc")]
mod grpc;
#[cfg(feature = "tls")]
pub mod pem;

pub use descriptors::raise_descriptor_limit;
#[cfg(feature = "grpc")]
pub use grpc::*;
