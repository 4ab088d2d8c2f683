//! The HTTP client below `object_store`. It owns its sockets, because only they show whether an upload makes
//! progress, and only a reset stops one.
//!
//! 1. A request fails for silence, never for its duration: each byte that moves restarts its timeout.
//! 2. A request that fails or is dropped resets its connection, so it sends nothing beside its retry.
//! 3. A silent read may be slow or lost. It stays open while a second copy is sent, and the first response
//!    wins.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Method, Response, Uri};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::signer::Url;
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;

use self::connection::Connection;
pub(super) use self::dial::{Dialer, Trust};
use super::LOG_TARGET;

mod connection;
mod dial;
mod redirect;
mod socket;

/// The first timeout of any request. Tests wait for it, and pass however often it expires.
const SILENCE: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 15_000 });
/// Each timeout doubles the next, up to two minutes.
const DOUBLINGS_MAX: u32 = 3;
/// How long a store counts as slow after a write has timed out.
const SLOW_PERIOD: Duration = Duration::from_secs(600);
/// A proxy can buffer a whole upload, and forward it unseen. The timeout allows for that at 0.8 Mbit/s.
const UNSEEN_BYTES_PER_MS: u64 = if cfg!(test) { 100_000 } else { 100 };
/// How long the first copy of a read stays open.
const READ_SILENCE_MAX: Duration = Duration::from_secs(600);
/// A server may take long to join the parts of an upload.
const POST_SILENCE_MIN: Duration = Duration::from_secs(120);
/// Firewalls forget older connections without a notice.
const IDLE_MAX: Duration = Duration::from_secs(15);
const REDIRECTS_MAX: usize = 10;
/// The default of `AWS_USER_AGENT`.
const AGENT: &str = concat!("nokv/", env!("CARGO_PKG_VERSION"));

pub(super) const TOO_MANY_REDIRECTS: &str = "too many redirects";
pub(super) const PLAIN_HTTP_REFUSED: &str = "this request needs an https:// endpoint";
pub(super) const LISTING_CUT: &str = "the listing is truncated, and has no continuation token";

type Answer = Result<Response<Bytes>, HttpError>;

/// The connections of one bucket. Its clones share them.
#[derive(Clone)]
pub(super) struct Transport(Arc<Shared>);

/// The connections, with the options of one client.
#[derive(Debug)]
struct Client {
    transport: Transport,
    allows_http: bool,
    agent: HeaderValue,
    connect_timeout: Duration,
}

struct Shared {
    dialer: Dialer,
    /// With the time of their last use, the latest last.
    idle: Mutex<Vec<(Connection, Instant)>>,
    /// The doublings of the timeout for writes, and when the last write timed out.
    slowness: Mutex<Option<(u32, Instant)>>,
}

fn failure(kind: HttpErrorKind, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(kind, error.into())
}

impl Transport {
    pub(super) fn new(dialer: Dialer) -> Self {
        let shared = Shared { dialer, idle: Mutex::default(), slowness: Mutex::default() };
        Self(Arc::new(shared))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let invalid = |what: &str| object_store::Error::Generic { store: "S3", source: what.into() };
        let agent = options.get_config_value(&ClientConfigKey::UserAgent);
        let agent = HeaderValue::from_str(agent.as_deref().unwrap_or(AGENT));
        let timeout = options.get_config_value(&ClientConfigKey::ConnectTimeout).unwrap_or_default();
        let timeout = humantime::parse_duration(&timeout);

        Ok(HttpClient::new(Client {
            transport: self.clone(),
            allows_http: super::config::is_on(options, ClientConfigKey::AllowHttp),
            agent: agent.map_err(|_| invalid("AWS_USER_AGENT cannot be part of a header"))?,
            connect_timeout: timeout
                .map_err(|_| invalid("AWS_CONNECT_TIMEOUT is no duration such as 30s"))?,
        }))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The signature covers the normal form, which has no default port.
        let url = Url::parse(&request.uri().to_string()).map_err(|e| failure(HttpErrorKind::Unknown, e))?;
        request.headers_mut().insert(USER_AGENT, self.agent.clone());
        let response = self.follow_redirects(request, url.clone()).await?;

        // `object_store` would take this page for the last, and a prune would trust it.
        if url.query_pairs().any(|(name, _)| name == "list-type") && is_cut_listing(response.body()) {
            return Err(failure(HttpErrorKind::Decode, LISTING_CUT));
        }
        Ok(response.map(|body| HttpResponseBody::new(Full::new(body).map_err(|never| match never {}))))
    }
}

/// A server without `ListObjectsV2` answers in the older form, which has markers instead of tokens.
fn is_cut_listing(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body);
    text.contains("<IsTruncated>true<") && !text.contains("<NextContinuationToken>")
}

impl Client {
    async fn follow_redirects(&self, mut request: HttpRequest, mut url: Url) -> Answer {
        for _ in 0..=REDIRECTS_MAX {
            *request.uri_mut() = url.as_str().parse().map_err(|e| failure(HttpErrorKind::Unknown, e))?;
            if url.scheme() != "https" && !self.allows_http {
                return Err(failure(HttpErrorKind::Unknown, PLAIN_HTTP_REFUSED));
            }

            let response = match *request.method() {
                Method::GET | Method::HEAD => self.read(&request).await?,
                _ => self.write(&request).await?,
            };
            match redirect::follow(&mut request, &url, &response) {
                Some(next) => url = next,
                None => return Ok(response),
            }
        }
        Err(failure(HttpErrorKind::Unknown, TOO_MANY_REDIRECTS))
    }

    async fn read(&self, request: &HttpRequest) -> Answer {
        let connection = self.connection_to(request.uri()).await?;
        let activity = connection.activity();

        let second_copies = async {
            activity.silence(SILENCE).await;
            let mut doublings = 1;
            loop {
                tracing::warn!(target: LOG_TARGET, "an S3 request gets no response; sending a second one");
                let timeout = SILENCE * (1 << doublings);
                match self.send(request, timeout).await {
                    Err(error) if error.kind() == HttpErrorKind::Timeout => {}
                    // The store may be busy with the first copy.
                    Ok(response) if matches!(response.status().as_u16(), 429 | 503) => {
                        tokio::time::sleep(timeout).await
                    }
                    answer => return answer,
                }
                doublings = DOUBLINGS_MAX.min(doublings + 1);
            }
        };

        tokio::select! {
            biased;
            answer = self.exchange(connection, request, READ_SILENCE_MAX) => answer,
            answer = second_copies => answer,
        }
    }

    async fn write(&self, request: &HttpRequest) -> Answer {
        let slowness = self.transport.0.slowness.lock().filter(|(_, at)| at.elapsed() < SLOW_PERIOD);
        let doublings = slowness.map_or(0, |(doublings, _)| doublings);
        let unseen = Duration::from_millis(request.body().content_length() as u64 / UNSEEN_BYTES_PER_MS);
        let mut timeout = SILENCE * (1 << doublings) + unseen;
        if request.method() == Method::POST {
            timeout = timeout.max(POST_SILENCE_MIN);
        }

        let answer = self.send(request, timeout).await;
        if answer.as_ref().is_err_and(|error| error.kind() == HttpErrorKind::Timeout) {
            *self.transport.0.slowness.lock() = Some((DOUBLINGS_MAX.min(doublings + 1), Instant::now()));
        }
        answer
    }

    async fn send(&self, request: &HttpRequest, timeout: Duration) -> Answer {
        self.exchange(self.connection_to(request.uri()).await?, request, timeout).await
    }

    async fn exchange(&self, mut connection: Connection, request: &HttpRequest, timeout: Duration) -> Answer {
        let response = connection.exchange(request.clone(), timeout).await?;
        if connection.is_reusable() {
            self.transport.0.idle.lock().push((connection, Instant::now()));
        }
        Ok(response)
    }

    async fn connection_to(&self, uri: &Uri) -> Result<Connection, HttpError> {
        while let Some(mut connection) = self.take_idle(uri) {
            if connection.is_open().await {
                return Ok(connection);
            }
        }
        Connection::open(&self.transport.0.dialer, uri, self.connect_timeout).await
    }

    fn take_idle(&self, uri: &Uri) -> Option<Connection> {
        let mut idle = self.transport.0.idle.lock();
        idle.retain(|(_, used_at)| used_at.elapsed() < IDLE_MAX);
        let index = idle.iter().rposition(|(connection, _)| connection.serves(uri))?;
        Some(idle.remove(index).0)
    }
}
