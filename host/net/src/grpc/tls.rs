//! Handshakes. `no_tls.rs` stands for this file in a build without the feature `tls`.
//!
//! 1. A store is known by [`STORE_NAME`], not by its host: a client's certificate for the same host makes no store.
//! 2. Sessions are not resumed, so every connection has its certificates checked.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ParsedCertificate};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{AlertDescription as Alert, CertificateError as Flaw, ClientConfig, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::credentials::unreachable;
use super::{ConnectError, Io, STORE_NAME};
use crate::pem::{self, PemFile};

const HTTP_2: &[u8] = b"h2";

/// The files of a process, as they were at one moment.
pub(super) struct Tls {
    connector: TlsConnector,
    /// Only a store has it.
    acceptor: Option<TlsAcceptor>,
    clients: Arc<dyn ClientCertVerifier>,
}

/// A certificate that passed a handshake.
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

    pub const fn is_store(&self) -> bool {
        self.is_store
    }
}

fn store_name() -> ServerName<'static> {
    ServerName::try_from(STORE_NAME).expect("a valid DNS name")
}

impl Tls {
    /// Reads the authorities, and a certificate with its key. A store's own certificate must be one that it would accept.
    pub fn load(ca: &Path, own: Option<(&Path, &Path)>, is_store: bool) -> io::Result<Self> {
        let roots = pem::ca_certificates(PemFile("authority", ca))?;
        let clients = pem::verifier(roots.clone(), true)?;
        let stores = WebPkiServerVerifier::builder_with_provider(roots, pem::provider())
            .build()
            .map_err(io::Error::other)?;
        let builder = ClientConfig::builder_with_provider(pem::provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_webpki_verifier(stores.clone());
        let mut acceptor = None;
        let mut client = match own {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let cert = PemFile("certificate", cert);
                let identity = pem::identity(cert, PemFile("key", key))?;
                if is_store && let Some((first, rest)) = identity.cert.split_first() {
                    stores
                        .verify_server_cert(first, rest, &store_name(), &[], UnixTime::now())
                        .and_then(|_| clients.verify_client_cert(first, rest, UnixTime::now()))
                        .map_err(|error| cert.invalid_file(format_args!("it {}", flaw(&error))))?;
                    let mut server = pem::server(identity.clone(), Some(clients.clone()))?;
                    server.alpn_protocols = vec![HTTP_2.to_vec()];
                    server.session_storage = Arc::new(NoServerSessionStorage {});
                    server.send_tls13_tickets = 0;
                    acceptor = Some(Arc::new(server).into());
                }
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
        };
        client.alpn_protocols = vec![HTTP_2.to_vec()];
        Ok(Self { connector: Arc::new(client).into(), acceptor, clients })
    }

    pub async fn connect(&self, socket: TcpStream) -> Result<Box<dyn Io>, ConnectError> {
        let mut stream = self.connector.connect(store_name(), socket).await.map_err(explain)?;
        // In TLS 1.3 the verdict on our certificate comes after the handshake: an alert, or the store's HTTP/2 settings.
        stream.fill_buf().await.map_err(explain)?;
        Ok(Box::new(stream))
    }

    pub async fn accept(&self, socket: TcpStream) -> io::Result<(Box<dyn Io>, Option<Certificate>)> {
        let stream = self.acceptor.as_ref().ok_or(io::ErrorKind::Unsupported)?.accept(socket).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(Certificate::of);
        Ok((Box::new(stream), certificate))
    }

    /// Would this certificate pass a handshake now?
    pub fn trusts(&self, certificate: &Certificate) -> bool {
        self.clients.verify_client_cert(&certificate.own, &certificate.intermediates, UnixTime::now()).is_ok()
    }
}

/// What is wrong with a certificate, as the end of a sentence about it.
fn flaw(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(Flaw::Expired | Flaw::ExpiredContext { .. }) => "has expired".to_owned(),
        Error::InvalidCertificate(Flaw::NotValidYet | Flaw::NotValidYetContext { .. }) => {
            "is not valid yet".to_owned()
        }
        Error::AlertReceived(Alert::CertificateExpired) => "has expired, or is not valid yet".to_owned(),
        // A bad signature is that of an authority with the same name and another key.
        Error::InvalidCertificate(Flaw::UnknownIssuer | Flaw::BadSignature)
        | Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "is signed by another authority".to_owned()
        }
        Error::InvalidCertificate(Flaw::NotValidForName | Flaw::NotValidForNameContext { .. }) => {
            format!("lacks the DNS name {STORE_NAME}")
        }
        other => format!("is not accepted: {other}"),
    }
}

fn explain(error: io::Error) -> ConnectError {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
        return unreachable(error);
    };
    ConnectError::Denied(match cause {
        Error::InvalidCertificate(_) => format!("the node's certificate {}", flaw(cause)),
        Error::AlertReceived(_) => format!("the node refuses our certificate, which {}", flaw(cause)),
        Error::InvalidMessage(_) => "the node does not speak TLS".to_owned(),
        other => format!("the TLS handshake failed: {other}"),
    })
}
