//! Opens the stream to a server: TCP, then the tunnel of a proxy, then TLS.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls_platform_verifier::Verifier;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tower::{BoxError, ServiceExt, service_fn};

use super::socket::Socket;
use super::{Proxies, SILENCE};

/// While a response is awaited, probes at this interval find a server that has vanished.
const KEEPALIVE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;

type Result<T> = std::result::Result<T, BoxError>;
type Opening = Pin<Box<dyn Future<Output = Result<TokioIo<Box<dyn Stream>>>> + Send>>;

/// A socket, below any layers of TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn socket(&self) -> &Socket;
}

impl Stream for Socket {
    fn socket(&self) -> &Socket {
        self
    }
}

impl Stream for TlsStream<Box<dyn Stream>> {
    fn socket(&self) -> &Socket {
        self.get_ref().0.socket()
    }
}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        let socket = self.socket().clone();
        Connected::new().proxy(socket.is_forwarded).extra(socket)
    }
}

/// Which certificates of servers are accepted.
pub(in crate::s3) enum Trust {
    /// Those from the system's CAs, or from these.
    SystemAnd(Vec<CertificateDer<'static>>),
    Only(Vec<CertificateDer<'static>>),
    /// The operator has turned verification off.
    Any,
}

pub(in crate::s3) struct Dialer {
    proxies: Proxies,
    trust: Trust,
    /// For the TCP connection.
    timeout: Duration,
    /// Built at its first use, so that plain HTTP works on a machine without CA certificates.
    tls: OnceLock<std::result::Result<Arc<ClientConfig>, rustls::Error>>,
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

impl Dialer {
    pub(in crate::s3) const fn new(proxies: Proxies, trust: Trust, timeout: Duration) -> Self {
        Self { proxies, trust, timeout, tls: OnceLock::new() }
    }

    /// The credentials of the proxy that reads a request for `uri`. A tunnel has sent them already.
    pub(super) fn proxy_credentials(&self, uri: &Uri) -> Option<HeaderValue> {
        if is_https(uri) {
            return None;
        }
        self.proxies.intercept(uri).ok()??.basic_auth().cloned()
    }

    pub(super) async fn dial(self: Arc<Self>, uri: Uri) -> Result<TokioIo<Box<dyn Stream>>> {
        // The connector's own timeout is shorter, so this one is for the name lookup and the handshakes.
        let timeout = self.timeout.max(SILENCE).saturating_add(3 * SILENCE);
        let opened = tokio::time::timeout(timeout, self.open(uri)).await;
        opened.map_err(|_| "the connection could not be set up in time")?.map(TokioIo::new)
    }

    async fn open(&self, uri: Uri) -> Result<Box<dyn Stream>> {
        let Some(proxy) = self.proxies.intercept(&uri)? else { return self.connect(&uri, false).await };
        if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
            return Err("only HTTP and HTTPS proxies are supported".into());
        }

        let stream = self.connect(proxy.uri(), !is_https(&uri)).await?;
        if !is_https(&uri) {
            return Ok(stream);
        }
        let tunnel = open_tunnel(stream, &proxy, uri.clone());
        let stream = tunnel.await.map_err(|error| format!("the proxy opens no tunnel ({error})"))?;
        self.encrypt(stream.into_inner(), &uri).await
    }

    async fn connect(&self, uri: &Uri, is_forwarded: bool) -> Result<Box<dyn Stream>> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(self.timeout));
        connector.set_keepalive(Some(KEEPALIVE));
        connector.set_keepalive_interval(Some(KEEPALIVE));
        connector.set_keepalive_retries(Some(KEEPALIVE_PROBES));

        let stream = connector.oneshot(uri.clone()).await?.into_inner();
        let socket: Box<dyn Stream> = Box::new(Socket::new(stream, is_forwarded));
        if is_https(uri) { self.encrypt(socket, uri).await } else { Ok(socket) }
    }

    async fn encrypt(&self, stream: Box<dyn Stream>, uri: &Uri) -> Result<Box<dyn Stream>> {
        let config = self.tls.get_or_init(|| self.trust.config().map(Arc::new)).clone();
        let config = config.map_err(|error| format!("cannot load the CA certificates ({error})"))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())?;
        Ok(Box::new(TlsConnector::from(config).connect(name, stream).await?))
    }
}

/// Asks `proxy`, at the other end of `stream`, for a tunnel to `uri`.
fn open_tunnel(stream: Box<dyn Stream>, proxy: &Intercept, uri: Uri) -> Opening {
    // The tunnel asks for its stream once.
    let mut stream = Some(TokioIo::new(stream));
    let opened = service_fn(move |_| std::future::ready(stream.take().ok_or("the stream is in use")));
    let mut tunnel = Tunnel::new(proxy.uri().clone(), opened);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    Box::pin(tunnel.map_err(BoxError::from).oneshot(uri))
}

impl Trust {
    fn config(&self) -> std::result::Result<ClientConfig, rustls::Error> {
        #[allow(deprecated, reason = "the provider that all TLS connections use")]
        let provider = Arc::new(crypto::ring::default_provider());
        let builder =
            ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let builder = match self {
            Self::Only(certificates) => {
                let mut roots = RootCertStore::empty();
                certificates.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
                builder.with_root_certificates(roots)
            }
            Self::SystemAnd(certificates) => {
                let verifier = Verifier::new_with_extra_roots(certificates.clone(), provider)?;
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
            Self::Any => {
                let verifier = AnyCertificate(provider.signature_verification_algorithms);
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            }
        };
        Ok(builder.with_no_client_auth())
    }
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    // A certificate that nobody checks may also be one that cannot be parsed, so its signatures prove
    // nothing.
    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
