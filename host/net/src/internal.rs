//! For the other packages of NoKV. Not part of the API: any release may change it.

pub use crate::audit;
#[cfg(feature = "grpc")]
pub use crate::grpc::listen::{Connections, LocalConnection};
#[cfg(feature = "grpc")]
pub use crate::grpc::quota::{REQUEST_COPIES, StoreLimits, UNAUTHENTICATED_MIN};
pub use crate::listener::ShutdownOnDrop;
#[cfg(feature = "tls")]
pub use crate::pem::crl::RevocationList;
#[cfg(feature = "tls")]
pub use crate::pem::revoked::{is_revoked, until_revoked};
#[cfg(feature = "tls")]
pub use crate::pem::{explain_handshake, server_identity, x509};
#[cfg(any(feature = "grpc", feature = "tls"))]
pub use crate::reloaded;
#[cfg(any(feature = "grpc", feature = "tls"))]
pub use crate::shared_ca::{SHARED_CA_WARNING, is_ca_shared, require_own_ca, shared_ca_condition};
