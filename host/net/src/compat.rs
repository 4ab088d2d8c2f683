//! Deprecated aliases of renamed public items.

#[cfg(feature = "grpc")]
pub mod grpc {
    use crate::{Account, Authenticator, ConnectionLimits, MemoryCharge, ResponseBuffer};

    /// Former name of [`ConnectionLimits`].
    #[deprecated(note = "renamed to `ConnectionLimits`")]
    pub type Bounds = ConnectionLimits;

    /// Former name of [`Authenticator`].
    #[deprecated(note = "renamed to `Authenticator`")]
    pub type Gate = Authenticator;

    /// Former name of [`MemoryCharge`].
    #[deprecated(note = "renamed to `MemoryCharge`")]
    pub type Held = MemoryCharge;

    /// Former name of [`ResponseBuffer`].
    #[deprecated(note = "renamed to `ResponseBuffer`")]
    pub type Parcel = ResponseBuffer;

    impl Account {
        /// Former name of [`Account::charge`].
        #[deprecated(note = "renamed to `charge`")]
        pub fn hold(&self, bytes: usize) -> MemoryCharge {
            self.charge(bytes)
        }

        /// Former name of [`Account::is_under_memory_pressure`].
        #[deprecated(note = "renamed to `is_under_memory_pressure`")]
        pub fn is_crowded(&self) -> bool {
            self.is_under_memory_pressure()
        }
    }
}

#[cfg(feature = "tls")]
pub mod pem {
    use std::io;
    use std::sync::Arc;

    use tokio_rustls::rustls::RootCertStore;

    use crate::pem::{PemFile, ca_certificates};

    /// Former name of [`ca_certificates`].
    ///
    /// # Errors
    /// See [`ca_certificates`].
    #[deprecated(note = "renamed to `ca_certificates`")]
    pub fn authorities(file: PemFile<'_>) -> io::Result<Arc<RootCertStore>> {
        ca_certificates(file)
    }
}
