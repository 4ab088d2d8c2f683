//! A process's TLS identity, trusted CAs and access token. All connections to stores are opened here.
//!
//! 1. The credential files are checked for changes before every connection.
//! 2. A token is sent only to a server that has presented a store certificate or, without TLS, to this
//!    machine. There it is the secret that the nodes share.

use std::future::{Ready, ready};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::{InterceptedService, Service};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};

use super::tls::Tls;
use super::{CONNECTION_WINDOW_BYTES, Io, LARGE_FRAME_BYTES, STREAM_WINDOW_BYTES, invalid};
use crate::reloaded::Reloaded;

/// Timeouts for the TCP connection and for the TLS handshake.
const CONNECT: Duration = Duration::from_secs(1);
const HANDSHAKE: Duration = Duration::from_secs(5);
const TOKEN_BYTES_MAX: usize = 1024;

static OF_PROCESS: Mutex<Option<Credentials>> = Mutex::new(None);

/// Paths of the credential files. If none is set, connections are not encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The cluster's CA certificates (PEM). Setting this enables TLS.
    pub ca: Option<PathBuf>,
    /// The certificate chain of this process (PEM).
    pub cert: Option<PathBuf>,
    /// The private key of `cert` (PEM).
    pub key: Option<PathBuf>,
    /// A file that contains an access token or, without `ca`, the secret of a cluster on this machine.
    pub token: Option<PathBuf>,
}

/// The certificate, trusted CAs and token with which a process connects to stores. The default connects
/// without TLS.
#[derive(Clone, Default)]
pub struct Credentials {
    files: CredentialFiles,
    pub(super) tls: Option<Arc<Reloaded<Tls>>>,
    pub(super) token: Option<Arc<Token>>,
}

/// The `authorization` header. `None` while the file of [`Credentials::or_secret`] does not exist.
pub(super) type Token = Reloaded<Option<AsciiMetadataValue>>;

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

/// A connection to a store, for use with a generated gRPC client. It does not reconnect after a failure.
pub type Connection = InterceptedService<Channel, Bearer>;

/// The reason a connection or stream could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// A network failure. A retry may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// Authentication or authorisation failed. Retries fail until the credentials change.
    #[error("{0}")]
    Denied(String),
}

impl From<Status> for ConnectError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated | Code::PermissionDenied => Self::Denied(status.message().to_owned()),
            _ => Self::Unreachable(status.message().to_owned()),
        }
    }
}

pub(super) fn unreachable(why: impl ToString) -> ConnectError {
    ConnectError::Unreachable(why.to_string())
}

fn read_token(path: &Path) -> io::Result<AsciiMetadataValue> {
    let invalid_file = |what: &dyn fmt::Display| invalid(format!("token file {}: {what}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| invalid_file(&error))?;
    let token = text.trim();
    if !(1..=TOKEN_BYTES_MAX).contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid_file(&"it must contain exactly one token"));
    }
    let mut header: AsciiMetadataValue =
        format!("Bearer {token}").parse().map_err(|error| invalid_file(&error))?;
    header.set_sensitive(true);
    Ok(header)
}

impl Credentials {
    /// Loads a client's credentials.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, or if this build has no TLS support.
    pub fn load(files: CredentialFiles) -> io::Result<Self> {
        Self::load_as(files, false)
    }

    pub(super) fn load_as(files: CredentialFiles, is_store: bool) -> io::Result<Self> {
        let CredentialFiles { ca, cert, key, token } = files.clone();
        let token = token.map(|path| Reloaded::new(vec![path.clone()], move || read_token(&path).map(Some)));
        if ca.is_none() && cert.is_none() && key.is_none() {
            return Ok(Self { files, tls: None, token: token.transpose()? });
        }

        let paths = [&ca, &cert, &key].into_iter().flatten().cloned().collect();
        let ca = ca.ok_or_else(|| invalid("certificates need TLS, but no CA certificate is configured"))?;
        if cert.is_some() != key.is_some() {
            return Err(invalid("a certificate and its key must be configured together"));
        }
        if is_store && cert.is_none() {
            return Err(invalid("a node with TLS needs a certificate and its key"));
        }
        let tls =
            Reloaded::new(paths, move || Tls::load(&ca, cert.as_deref().zip(key.as_deref()), is_store))?;
        Ok(Self { files, tls: Some(tls), token: token.transpose()? })
    }

    /// Unless there are other credentials, uses the secret in `file` from the moment that it exists.
    pub fn or_secret(self, file: PathBuf) -> io::Result<Self> {
        if self.files != CredentialFiles::default() {
            return Ok(self);
        }
        // Deleting the file must not open a running node.
        let has_existed = AtomicBool::new(false);
        let token = Reloaded::new(vec![file.clone()], move || {
            has_existed.fetch_or(file.exists(), Ordering::Relaxed);
            has_existed.load(Ordering::Relaxed).then(|| read_token(&file)).transpose()
        })?;
        Ok(Self { token: Some(token), ..self })
    }

    /// Fails if every store would refuse the certificate, for example because it has expired. Loading does
    /// not check this, because the files may be renewed before the first connection.
    pub fn checked(self) -> io::Result<Self> {
        if let (Some(tls), Some(cert)) = (&self.tls, &self.files.cert) {
            tls.get().check_own(cert)?;
        }
        Ok(self)
    }

    /// Reloads the certificates if their files have changed. Otherwise only a new connection does so.
    pub async fn reload(&self) {
        if let Some(tls) = &self.tls {
            tls.fresh().await;
        }
    }

    /// Returns the process-wide default credentials, which clients and nodes use unless they are given
    /// others.
    pub fn of_process() -> Self {
        OF_PROCESS.lock().clone().unwrap_or_default()
    }

    /// Sets the process-wide default credentials. Call it early in `main`: existing clients keep their
    /// credentials.
    pub fn set_for_process(self) {
        *OF_PROCESS.lock() = Some(self);
    }

    /// Returns the paths from which the credentials were loaded.
    pub const fn files(&self) -> &CredentialFiles {
        &self.files
    }

    /// Connects to the store at `address` (`HOST:PORT`). `keep_alive` is both the idle time before a ping and
    /// the timeout for its reply.
    ///
    /// # Errors
    /// [`ConnectError`] if the connection or the TLS handshake fails. No request has been sent.
    pub async fn connect(&self, address: &str, keep_alive: Duration) -> Result<Connection, ConnectError> {
        self.connect_boxed(address, keep_alive).await
    }

    /// Returns the future of `open_channel` in a box, so that it is compiled only once. An `async fn` is
    /// compiled again in each crate that awaits it, and this one contains an HTTP/2 client.
    #[inline(never)]
    fn connect_boxed<'a>(
        &'a self,
        address: &'a str,
        keep_alive: Duration,
    ) -> std::pin::Pin<Box<dyn Future<Output = Result<Connection, ConnectError>> + Send + 'a>> {
        Box::pin(self.open_channel(address, keep_alive))
    }

    async fn open_channel(&self, address: &str, keep_alive: Duration) -> Result<Connection, ConnectError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| unreachable("invalid address: expected HOST:PORT"))?
            .http2_keep_alive_interval(keep_alive)
            .keep_alive_timeout(keep_alive)
            .max_frame_size(LARGE_FRAME_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);

        let socket = dial(address).await.map_err(unreachable)?;
        let token = match &self.token {
            Some(token) => Option::clone(&*token.fresh().await),
            None => None,
        };
        let is_local = socket.peer_addr().is_ok_and(|at| at.ip().to_canonical().is_loopback());
        let (endpoint, io): (_, Box<dyn Io>) = match &self.tls {
            None if token.is_some() && !is_local => {
                let why = "a token for another machine needs TLS, but no CA certificate is configured";
                return Err(ConnectError::Denied(why.to_owned()));
            }
            None => (endpoint, Box::new(socket)),
            Some(tls) => {
                let shaken = timeout(HANDSHAKE, async { tls.fresh().await.connect(socket).await }).await;
                let origin = format!("https://{address}").parse().map_err(unreachable)?;
                (endpoint.origin(origin), shaken.map_err(|_| unreachable("the TLS handshake timed out"))??)
            }
        };

        let channel = endpoint.connect_with_connector(Once(Some(io))).await;
        let channel = channel.map_err(|_| unreachable("the connection was closed"))?;
        Ok(InterceptedService::new(channel, Bearer(token)))
    }
}

/// Resolves `address` and tries each resulting IP address in turn.
async fn dial(address: &str) -> io::Result<TcpStream> {
    let mut error = invalid("the host name resolves to no address");
    for at in tokio::net::lookup_host(address).await? {
        match timeout(CONNECT, TcpStream::connect(at)).await {
            Ok(Ok(socket)) => return socket.set_nodelay(true).map(|()| socket),
            Ok(Err(other)) => error = other,
            Err(late) => error = late.into(),
        }
    }
    Err(error)
}

/// Adds the token to each request.
#[derive(Clone)]
pub struct Bearer(Option<AsciiMetadataValue>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}

/// A connector that gives tonic one already established connection.
struct Once(Option<Box<dyn Io>>);

impl Service<Uri> for Once {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::ErrorKind::ConnectionReset.into()))
    }
}
