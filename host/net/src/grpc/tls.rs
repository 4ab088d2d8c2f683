//! TLS handshakes. Builds without the `tls` feature use `no_tls.rs` instead.
//!
//! 1. A store is identified by [`STORE_NAME`], not by its host name, so a client certificate for the same
//!    host cannot impersonate it.
//! 2. Session resumption is disabled, so certificates are verified on every connection.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ParsedCertificate};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::credentials::unreachable;
use super::outgoing::Outgoing;
use super::{ConnectError, Io, STORE_NAME};
use crate::pem::flaws::{ADVICE, Usage, describe};
pub(super) use crate::pem::revoked::version as revocation_version;
use crate::pem::verify::Verifier;
use crate::pem::{self, PemFile};

const HTTP_2: &[u8] = b"h2";

/// The TLS configuration built from one version of the credential files.
pub(super) struct Tls {
    connector: TlsConnector,
    /// The TLS acceptor for incoming connections; `None` in a client.
    acceptor: Option<TlsAcceptor>,
    verifier: Arc<Verifier>,
    identity: Option<Arc<CertifiedKey>>,
}

/// A peer certificate that was verified in a handshake.
pub(super) struct Certificate {
    own: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    is_store: bool,
}

impl Certificate {
    fn of(chain: &[CertificateDer<'static>]) -> Option<Self> {
        let (own, intermediates) = chain.split_first()?;
        let named =
            ParsedCertificate::try_from(own).and_then(|parsed| verify_server_name(&parsed, &store_name()));
        Some(Self { own: own.clone(), intermediates: intermediates.to_vec(), is_store: named.is_ok() })
    }

    /// Returns the subject's common name, or else the serial number in hexadecimal.
    pub fn name(&self) -> String {
        const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
        let Some(parsed) = pem::x509::Certificate::from_der(&self.own) else { return String::new() };
        let name = parsed.subject().find(|attribute| attribute.oid == COMMON_NAME);
        let serial =
            || parsed.serial().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":");
        name.map_or_else(serial, |name| name.text)
    }

    pub const fn is_store(&self) -> bool {
        self.is_store
    }
}

fn store_name() -> ServerName<'static> {
    ServerName::try_from(STORE_NAME).expect("a valid DNS name")
}

impl Tls {
    /// Loads the CA certificates, and optionally a certificate and its key. A store's certificate must pass
    /// the store's own verification.
    pub fn load(ca: &Path, own: Option<(&Path, &Path)>, is_store: bool) -> io::Result<Self> {
        let (roots, trusted) = pem::trusted(PemFile("CA certificate", ca))?;
        let verifier = Verifier::new(roots, true)?;
        let builder = ClientConfig::builder_with_provider(pem::provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());

        let mut acceptor = None;
        let mut loaded = None;
        let mut client = match own {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let cert = PemFile("certificate", cert);
                let identity = pem::identity(cert, PemFile("key", key))?;

                // A store both accepts and opens connections, so its certificate must be valid for both
                // usages.
                if is_store && let Some((first, rest)) = identity.cert.split_first() {
                    verifier
                        .verify_server_cert(first, rest, &store_name(), &[], UnixTime::now())
                        .and_then(|_| verifier.verify_client_cert(first, rest, UnixTime::now()))
                        .map_err(|error| cert.refuse(format_args!("it {}", describe(&error))))?;
                    let mut server = pem::server(identity.clone(), Some(verifier.clone()))?;
                    server.alpn_protocols = vec![HTTP_2.to_vec()];
                    server.session_storage = Arc::new(NoServerSessionStorage {});
                    server.send_tls13_tickets = 0;
                    acceptor = Some(Arc::new(server).into());
                }
                loaded = Some(identity.clone());
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };

        client.alpn_protocols = vec![HTTP_2.to_vec()];
        pem::record_expiry((if is_store { "node" } else { "client" }, "CA"), loaded.as_deref(), &trusted)?;
        Ok(Self { connector: Arc::new(client).into(), acceptor, verifier, identity: loaded })
    }

    /// Fails if every store would refuse the certificate, which was loaded from `path`.
    pub fn check_own(&self, path: &Path) -> io::Result<()> {
        self.identity.as_ref().map_or(Ok(()), |own| PemFile("certificate", path).check(own, Usage::Client))
    }

    pub async fn connect(&self, socket: TcpStream) -> Result<Box<dyn Io>, ConnectError> {
        let mut stream = self.connector.connect(store_name(), socket).await.map_err(explain)?;
        // In TLS 1.3 the server verifies our certificate after our handshake completes. Wait for its alert or
        // its HTTP/2 settings.
        stream.fill_buf().await.map_err(explain)?;
        Ok(Box::new(Outgoing::new(stream)))
    }

    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Box<dyn Io>, Option<Certificate>)> {
        let acceptor = self.acceptor.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let stream = acceptor.accept(socket).await.map_err(pem::explain_handshake)?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(Certificate::of);
        Ok((Box::new(stream), certificate))
    }

    /// Returns whether the certificate is still valid under the current CAs, revocations and time.
    pub fn trusts(&self, certificate: &Certificate) -> bool {
        self.verifier
            .verify_client_cert(&certificate.own, &certificate.intermediates, UnixTime::now())
            .is_ok()
    }
}

fn explain(error: io::Error) -> ConnectError {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
        return unreachable(error);
    };
    ConnectError::Denied(match cause {
        Error::InvalidCertificate(_) => format!("the node's certificate {}; {ADVICE}", describe(cause)),
        Error::AlertReceived(_) => {
            format!("the node refuses our certificate, which {}; {ADVICE}", describe(cause))
        }
        Error::InvalidMessage(_) => "the node does not speak TLS".to_owned(),
        other => format!("the TLS handshake failed: {other}"),
    })
}
