//! The settings of TLS.

use std::path::PathBuf;

use crate::settings::declare::declare_settings;
use crate::settings::syntax::{File, OneOf, PORT, YesNo};

/// Whether TLS clients must present a certificate: `tls-auth-clients`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsClients {
    /// A valid certificate is required.
    #[default]
    Yes,
    /// A certificate is optional, but verified if presented.
    Optional,
    /// No certificate is requested.
    No,
}

const CLIENTS: OneOf<TlsClients> =
    OneOf(&[("no", TlsClients::No), ("yes", TlsClients::Yes), ("optional", TlsClients::Optional)]);

declare_settings! {
    /// Certificates: `tls-*`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TlsConfig at [tls] {
        /// Port; 0 for none.
        pub port: u16 = 0 => at_start("tls-port", PORT);
        /// Certificate chain of the server, PEM.
        pub cert: Option<PathBuf> = None => at_start("tls-cert-file", File);
        /// Private key of the server, PEM.
        pub key: Option<PathBuf> = None => at_start("tls-key-file", File);
        /// CA certificates for verifying clients and masters, PEM.
        pub ca_cert: Option<PathBuf> = None => at_start("tls-ca-cert-file", File);
        /// Whether clients need a certificate.
        pub clients: TlsClients = TlsClients::Yes => at_start("tls-auth-clients", CLIENTS);
        /// The certificate chain for outgoing connections, if not `cert`.
        pub client_cert: Option<PathBuf> = None => at_start("tls-client-cert-file", File);
        /// Private key of `client_cert`.
        pub client_key: Option<PathBuf> = None => at_start("tls-client-key-file", File);
        /// `MIGRATE` uses TLS.
        pub for_cluster: bool = false => live("tls-cluster", YesNo);
        /// The link to a master and `MIGRATE` use TLS.
        pub for_replication: bool = false => live("tls-replication", YesNo);
    }
}
