//! What a process shows to stores and whom it trusts, and the one way to connect to a store.
//!
//! 1. The files are looked at again for every connection.
//! 2. A token is sent only over TLS, to a server that has shown the certificate of a store.

use std::future::{Ready, ready};
use std::path::{Path, PathBuf};
use std::sync::Arc;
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

use super::reloaded::Reloaded;
use super::tls::Tls;
use super::{CONNECTION_WINDOW_BYTES, Io, STREAM_WINDOW_BYTES, invalid};

/// How long a TCP connection may take to come about, and then its handshake.
const CONNECT: Duration = Duration::from_secs(1);
const HANDSHAKE: Duration = Duration::from_secs(5);
const TOKEN_BYTES_MAX: usize = 1024;

static OF_PROCESS: Mutex<Option<Credentials>> = Mutex::new(None);

/// Where credentials are kept. With none of the files, connections are not encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CredentialFiles {
    /// Certificates of the cluster's authorities (PEM). It turns TLS on.
    pub ca: Option<PathBuf>,
    /// The certificate chain of this process (PEM).
    pub cert: Option<PathBuf>,
    /// Its private key (PEM).
    pub key: Option<PathBuf>,
    /// A file that holds a token.
    pub token: Option<PathBuf>,
}

/// What a process shows to stores, and whom it trusts. The default is nothing: connections without TLS.
#[derive(Clone, Default)]
pub struct Credentials {
    files: CredentialFiles,
    pub(super) tls: Option<Arc<Reloaded<Tls>>>,
    token: Option<Arc<Reloaded<AsciiMetadataValue>>>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

/// One connection to a store, for a generated client. When it breaks, connect again.
pub type Connection = InterceptedService<Channel, Bearer>;

/// Why there is no connection, or no stream on it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ConnectError {
    /// It may work the next time.
    #[error("{0}")]
    Unreachable(String),
    /// One side does not accept the other. That lasts until credentials change.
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
        return Err(invalid_file(&"it must hold one token and nothing else"));
    }
    let mut header: AsciiMetadataValue =
        format!("Bearer {token}").parse().map_err(|error| invalid_file(&error))?;
    header.set_sensitive(true);
    Ok(header)
}

impl Credentials {
    /// Reads the files of a client.
    ///
    /// # Errors
    /// A file is missing or wrong, or this build has no TLS.
    pub fn load(files: CredentialFiles) -> io::Result<Self> {
        Self::load_as(files, false)
    }

    pub(super) fn load_as(files: CredentialFiles, is_store: bool) -> io::Result<Self> {
        if files == CredentialFiles::default() {
            return Ok(Self::default());
        }
        let CredentialFiles { ca, cert, key, token } = files.clone();
        let paths = [&ca, &cert, &key].into_iter().flatten().cloned().collect();
        let ca = ca.ok_or_else(|| invalid("certificates and tokens need TLS, and no authority is named"))?;
        if cert.is_some() != key.is_some() {
            return Err(invalid("a certificate and its key must be named together"));
        }
        if is_store && cert.is_none() {
            return Err(invalid("a node with TLS needs a certificate and its key"));
        }
        let tls =
            Reloaded::new(paths, move || Tls::load(&ca, cert.as_deref().zip(key.as_deref()), is_store))?;
        let token = token.map(|path| Reloaded::new(vec![path.clone()], move || read_token(&path)));
        Ok(Self { files, tls: Some(tls), token: token.transpose()? })
    }

    /// Those that clients and nodes of this process use unless they are given others.
    pub fn of_process() -> Self {
        OF_PROCESS.lock().clone().unwrap_or_default()
    }

    /// Makes these [`Credentials::of_process`]. For `main` of a program: clients that exist already keep theirs.
    pub fn set_for_process(self) {
        *OF_PROCESS.lock() = Some(self);
    }

    /// Where they are kept.
    pub const fn files(&self) -> &CredentialFiles {
        &self.files
    }

    /// Connects to the store at `address` (`HOST:PORT`). After a silence of `keep_alive` the store is pinged, and has as long to answer.
    ///
    /// # Errors
    /// [`ConnectError`]. No request was sent.
    pub async fn connect(&self, address: &str, keep_alive: Duration) -> Result<Connection, ConnectError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| unreachable("this is no address: HOST:PORT is one"))?
            .http2_keep_alive_interval(keep_alive)
            .keep_alive_timeout(keep_alive)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let socket = dial(address).await.map_err(unreachable)?;
        let (endpoint, io): (_, Box<dyn Io>) = match &self.tls {
            None => (endpoint, Box::new(socket)),
            Some(tls) => {
                let shaken = timeout(HANDSHAKE, async { tls.fresh().await.connect(socket).await }).await;
                let origin = format!("https://{address}").parse().map_err(unreachable)?;
                (endpoint.origin(origin), shaken.map_err(|_| unreachable("the TLS handshake timed out"))??)
            }
        };
        let token = match &self.token {
            Some(token) => Some(token.fresh().await),
            None => None,
        };
        let channel = endpoint.connect_with_connector(Once(Some(io))).await;
        let channel = channel.map_err(|_| unreachable("the connection was closed"))?;
        Ok(InterceptedService::new(channel, Bearer(token)))
    }
}

/// Tries each address of a name.
async fn dial(address: &str) -> io::Result<TcpStream> {
    let mut error = invalid("the name has no address");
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
pub struct Bearer(Option<Arc<AsciiMetadataValue>>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert("authorization", (**header).clone());
        }
        Ok(request)
    }
}

/// Hands tonic a connection that is open already.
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
