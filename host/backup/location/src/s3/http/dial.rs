//! Opens the stream to a server: TCP, then the tunnel of a proxy, then TLS.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::proxy::matcher::Matcher;
use rustls_platform_verifier::Verifier;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tower_service::Service;

use super::socket::{Activity, Socket};

/// While a response is awaited, probes at this interval find a server that has vanished.
const KEEPALIVE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;
const TUNNEL_RESPONSE_BYTES_MAX: usize = 16 << 10;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Which certificates of servers are accepted.
pub(in crate::s3) enum Trust {
    /// Those from the system's CAs, or from these.
    SystemAnd(Vec<CertificateDer<'static>>),
    Only(Vec<CertificateDer<'static>>),
    /// The operator has turned verification off.
    Any,
}

/// Who reads the requests on a stream.
pub(super) enum Route {
    /// The server, perhaps through a tunnel.
    Direct,
    /// A proxy.
    Forwarded { credentials: Option<HeaderValue> },
}

pub(in crate::s3) struct Dialer {
    proxies: Matcher,
    trust: Trust,
    /// Built at its first use, so that plain HTTP works on a machine without CA certificates.
    tls: OnceLock<std::result::Result<Arc<ClientConfig>, rustls::Error>>,
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

impl Dialer {
    pub(in crate::s3) const fn new(proxies: Matcher, trust: Trust) -> Self {
        Self { proxies, trust, tls: OnceLock::new() }
    }

    /// `timeout` is for the TCP connection.
    pub(super) async fn dial(
        &self,
        uri: &Uri,
        timeout: Duration,
        activity: Arc<Activity>,
    ) -> Result<(Box<dyn Stream>, Route)> {
        let Some(proxy) = self.proxies.intercept(uri) else {
            return Ok((self.connect(uri, timeout, activity).await?, Route::Direct));
        };
        if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) {
            return Err("only HTTP and HTTPS proxies are supported".into());
        }

        let mut stream = self.connect(proxy.uri(), timeout, activity).await?;
        if !is_https(uri) {
            return Ok((stream, Route::Forwarded { credentials: proxy.basic_auth().cloned() }));
        }
        open_tunnel(&mut stream, uri, proxy.basic_auth()).await?;
        Ok((self.encrypt(stream, uri).await?, Route::Direct))
    }

    async fn connect(
        &self,
        uri: &Uri,
        timeout: Duration,
        activity: Arc<Activity>,
    ) -> Result<Box<dyn Stream>> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(timeout));
        connector.set_keepalive(Some(KEEPALIVE));
        connector.set_keepalive_interval(Some(KEEPALIVE));
        connector.set_keepalive_retries(Some(KEEPALIVE_PROBES));

        let stream = connector.call(uri.clone()).await?.into_inner();
        let socket: Box<dyn Stream> = Box::new(Socket::new(stream, activity));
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

async fn open_tunnel(
    proxy: &mut Box<dyn Stream>,
    uri: &Uri,
    credentials: Option<&HeaderValue>,
) -> Result<()> {
    let server = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
    let mut request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n");
    if let Some(credentials) = credentials {
        request += &format!("Proxy-Authorization: {}\r\n", credentials.to_str()?);
    }
    request += "\r\n";
    proxy.write_all(request.as_bytes()).await?;
    proxy.flush().await?;

    // One byte at a time, because all that follows the head belongs to TLS.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == TUNNEL_RESPONSE_BYTES_MAX {
            return Err("the proxy's response is too long".into());
        }
        head.push(proxy.read_u8().await?);
    }

    let head = String::from_utf8_lossy(&head);
    let status_line = head.lines().next().unwrap_or_default();
    match status_line.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("the proxy refuses the tunnel ({status_line})").into()),
    }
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
