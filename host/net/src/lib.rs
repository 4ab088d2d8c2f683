//! Networking shared by NoKV's servers and clients: TLS, authentication, authorisation and the gRPC server.
//!
//! No error, log line or `Debug` output of this crate contains a private key or a token.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod audit;
mod descriptors;
#[cfg(any(feature = "grpc", feature = "tls"))]
#[doc(hidden)]
pub mod expiry;
#[cfg(feature = "grpc")]
mod grpc;
#[doc(hidden)]
pub mod internal;
mod listener;
#[cfg(feature = "tls")]
pub mod pem;
#[cfg(any(feature = "grpc", feature = "tls"))]
#[doc(hidden)]
pub mod reloaded;
#[cfg(any(feature = "grpc", feature = "tls"))]
mod shared_ca;

pub use descriptors::raise_descriptor_limit;
#[cfg(feature = "grpc")]
pub use grpc::*;
