//! The HTTP client below `object_store`: the pool and the proxies of `hyper_util`, and the redirects of
//! `tower_http`. It brings its own sockets, because only they show whether an upload makes progress, and only
//! a reset stops one.
//!
//! 1. A request fails for silence, never for its duration: each byte that moves restarts its timeout.
//! 2. A request that fails or is dropped resets its connection, so it sends nothing beside its retry.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Body as _;
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::http::Extensions;
use hyper::{Method, Response, Uri};
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use hyper_util::client::legacy::{self, Client as Pool};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::signer::Url;
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};
use tower_http::follow_redirect::FollowRedirect;

use self::dial::Stream;
pub(super) use self::dial::{Dialer, Trust};
pub(super) use self::proxies::{MALFORMED_PROXY, Proxies};
use self::redirect::Redirects;
use self::socket::Socket;

mod dial;
mod proxies;
mod redirect;
mod socket;

/// The first timeout of any request. Tests wait for it, and pass however often it expires.
pub(super) const SILENCE: Duration = Duration::from_millis(if cfg!(test) { 500 } else { 15_000 });
/// Each timeout doubles the next, up to two minutes.
const DOUBLINGS_MAX: u32 = 3;
/// How long a store counts as slow after a request has timed out.
const SLOW_PERIOD: Duration = Duration::from_secs(600);
/// A proxy can buffer a whole upload, and forward it unseen. The timeout allows for that at 0.8 Mbit/s.
const UNSEEN_BYTES_PER_MS: u64 = if cfg!(test) { 100_000 } else { 100 };
/// A server may take long to join the parts of an upload.
const POST_SILENCE_MIN: Duration = Duration::from_secs(120);
/// Firewalls forget older connections without a notice.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The default of `AWS_USER_AGENT`.
const AGENT: &str = concat!("nokv/", env!("CARGO_PKG_VERSION"));

pub(super) const TOO_MANY_REDIRECTS: &str = "too many redirects";
pub(super) const PLAIN_HTTP_REFUSED: &str = "this request needs an https:// endpoint";
pub(super) const LISTING_CUT: &str = "the listing is truncated, and has no continuation token";

type Body = Full<Bytes>;
type Request = hyper::Request<Body>;
type Connector = BoxCloneSyncService<Uri, TokioIo<Box<dyn Stream>>, BoxError>;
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
}

struct Shared {
    dialer: Arc<Dialer>,
    pool: Pool<Connector, Body>,
    /// The doublings of the timeout, and when the last request timed out.
    slowness: Mutex<Option<(u32, Instant)>>,
}

fn failure(kind: HttpErrorKind, error: impl Into<BoxError>) -> HttpError {
    HttpError::new_boxed(kind, error.into())
}

impl Transport {
    pub(super) fn new(dialer: Dialer) -> Self {
        let dialer = Arc::new(dialer);
        let connector = Connector::new(service_fn({
            let dialer = dialer.clone();
            move |uri| dialer.clone().dial(uri)
        }));
        // A retry of the pool would move the request to a socket that its timeout does not watch.
        let pool = Pool::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .retry_canceled_requests(false)
            .build(connector);
        Self(Arc::new(Shared { dialer, pool, slowness: Mutex::default() }))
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

        Ok(HttpClient::new(Client {
            transport: self.clone(),
            allows_http: super::config::is_on(options, ClientConfigKey::AllowHttp),
            agent: agent.map_err(|_| invalid("AWS_USER_AGENT cannot be part of a header"))?,
        }))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The signature covers the normal form, which has no default port.
        let url = Url::parse(&request.uri().to_string()).map_err(|e| failure(HttpErrorKind::Unknown, e))?;
        *request.uri_mut() = url.as_str().parse().map_err(|e| failure(HttpErrorKind::Unknown, e))?;
        request.headers_mut().insert(USER_AGENT, self.agent.clone());
        // The pool derives it from the address, which a redirect changes.
        request.headers_mut().remove(HOST);

        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        let send = service_fn(|request| self.send(request));
        let response = FollowRedirect::with_policy(send, Redirects::default()).oneshot(request).await?;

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
    /// Sends one request, with a timeout that suits it and the store.
    async fn send(&self, mut request: Request) -> Answer {
        let shared = &self.transport.0;
        if request.uri().scheme_str() != Some("https") && !self.allows_http {
            return Err(failure(HttpErrorKind::Unknown, PLAIN_HTTP_REFUSED));
        }
        if let Some(credentials) = shared.dialer.proxy_credentials(request.uri()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials);
        }

        let slowness = shared.slowness.lock().filter(|(_, at)| at.elapsed() < SLOW_PERIOD);
        let doublings = slowness.map_or(0, |(doublings, _)| doublings);
        let unseen = Duration::from_millis(request.body().size_hint().lower() / UNSEEN_BYTES_PER_MS);
        let mut timeout = SILENCE * (1 << doublings) + unseen;
        if request.method() == Method::POST {
            timeout = timeout.max(POST_SILENCE_MIN);
        }

        let answer = shared.exchange(request, timeout).await;
        if answer.as_ref().is_err_and(|error| error.kind() == HttpErrorKind::Timeout) {
            *shared.slowness.lock() = Some((DOUBLINGS_MAX.min(doublings + 1), Instant::now()));
        }
        answer
    }
}

impl Shared {
    /// Sends `request`, and reads the whole response. Fails if no byte moves for `timeout`.
    async fn exchange(&self, mut request: Request, timeout: Duration) -> Answer {
        let mut exchange = Exchange { connection: capture_connection(&mut request), is_finished: false };
        let received = async {
            let kind_of = |error: &legacy::Error| {
                if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request }
            };
            let response = self.pool.request(request).await.map_err(|e| failure(kind_of(&e), e))?;
            let (head, body) = response.into_parts();
            let body = body.collect().await.map_err(|e| failure(HttpErrorKind::Request, e))?;
            Ok::<_, HttpError>(Response::from_parts(head, body.to_bytes()))
        };
        let response = tokio::select! {
            biased;
            response = received => response?,
            () = exchange.silence(timeout) => {
                let what = format!("the request timed out after {} s without progress", timeout.as_secs());
                return Err(failure(HttpErrorKind::Timeout, what));
            }
        };

        // A refusal can arrive before the body has left. The reset then discards the rest.
        exchange.is_finished = response.status().is_success()
            || !exchange.socket().is_some_and(|socket| socket.is_write_blocked());
        Ok(response)
    }
}

/// Watches the connection of one request, and resets it if the request ends unfinished.
struct Exchange {
    connection: CaptureConnection,
    is_finished: bool,
}

impl Exchange {
    /// `None` until the pool has given the request a connection.
    fn socket(&self) -> Option<Socket> {
        let mut extras = Extensions::new();
        self.connection.connection_metadata().as_ref()?.get_extras(&mut extras);
        extras.remove()
    }

    /// Returns once the connection has moved no byte for `time`. The dialer limits the time before that.
    async fn silence(&mut self, time: Duration) {
        drop(self.connection.wait_for_connection_metadata().await);
        match self.socket() {
            Some(socket) => socket.silence(time).await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if !self.is_finished
            && let Some(socket) = self.socket()
        {
            socket.reset();
        }
    }
}
