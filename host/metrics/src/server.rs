//! The HTTP server: one named thread with a runtime of its own.
//!
//! 1. A connection carries one request and is closed after [`CONNECTION_MAX`]. At [`CONNECTIONS_MAX`] open
//!    connections the oldest is closed, so idle clients cannot lock others out.
//! 2. A request's line and headers take at most [`REQUEST_BYTES_MAX`]; its body is not read.
//! 3. Responses are built one at a time. A request that waits for other processes delays no other.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue, REFERRER_POLICY, VARY,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use nokv_db::internal::conditions::{self, Condition, Severity};
use nokv_db::stats::{ProcessStatistics, Statistics, StatsSnapshot};
use nokv_net::internal::ShutdownOnDrop;
use nokv_net::internal::audit::{Actor, Port};
use serde_json::{Map, Value as Json};
use tokio::sync::oneshot;

use super::page::{self, PAGE, PARTS};
use super::source::{HEALTH_KEY, Need, PROCESS_KEY, STATS_KEY, Source};
use super::verdict::Verdict;
use super::{MetricsOptions, ServeError, address, prometheus, statistics};

/// Maximum open connections.
const CONNECTIONS_MAX: usize = 128;
/// Maximum size of the request line and headers, in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Maximum number of request headers.
const HEADERS_MAX: usize = 64;
/// Timeout for receiving the request headers.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection.
const CONNECTION_MAX: Duration = Duration::from_secs(30);
/// Pause after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const PATHS: &str = "\
/metrics      Prometheus text
/debug/vars   statistics as JSON
/health       health check
/ready        readiness probe
/live         liveness probe
";

/// A bound socket. Binding is separate from serving, so that a port conflict is found before a database is
/// opened.
pub struct Listener {
    name: String,
    at: SocketAddr,
    listener: TcpListener,
    options: MetricsOptions,
}

impl Listener {
    /// Binds `addr`. Fails like [`crate::serve`].
    pub fn bind(addr: &str, options: MetricsOptions) -> Result<Self, ServeError> {
        let listen = |error| ServeError::Listen { address: addr.to_owned(), source: error };
        let candidates = address::parse(addr, options.allow_remote)?;
        let listener = TcpListener::bind(&candidates[..]).map_err(listen)?;
        listener.set_nonblocking(true).map_err(listen)?;
        let at = listener.local_addr().map_err(listen)?;
        Ok(Self { name: addr.to_owned(), at, listener, options })
    }
}

/// A running server; dropping it stops the server and waits for its thread.
#[derive(Debug)]
pub struct MetricsServer {
    at: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl MetricsServer {
    #[doc(hidden)]
    pub fn start(listener: Listener, source: Box<dyn Source>) -> Result<Self, ServeError> {
        Self::start_with(listener, source, conditions::of_process)
    }

    pub(crate) fn start_with(
        listener: Listener,
        source: Box<dyn Source>,
        reported: fn() -> Vec<Condition>,
    ) -> Result<Self, ServeError> {
        let Listener { name, at, listener, options } = listener;
        let listen = |error| ServeError::Listen { address: name.clone(), source: error };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()
            .map_err(listen)?;

        let (stop, stopped) = oneshot::channel();
        let state = Arc::new(State {
            source,
            reported,
            logged: Default::default(),
            allow_remote: options.allow_remote,
        });
        let run = move || runtime.block_on(accept_until(stopped, listener, state));
        let thread =
            std::thread::Builder::new().name("nokv-metrics".to_owned()).spawn(run).map_err(listen)?;

        tracing::info!(%at, "metrics are served");
        Ok(Self { at, stop: Some(stop), thread: Some(thread) })
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub const fn local_addr(&self) -> SocketAddr {
        self.at
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            // The send fails if the server thread has already exited.
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct State {
    source: Box<dyn Source>,
    /// The conditions besides those of the source.
    reported: fn() -> Vec<Condition>,
    /// The source's conditions at the last request, kept so that only changes are logged.
    logged: std::sync::Mutex<Vec<Condition>>,
    allow_remote: bool,
}

async fn accept_until(stopped: oneshot::Receiver<()>, listener: TcpListener, state: Arc<State>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => ShutdownOnDrop(listener),
        Err(error) => {
            tracing::error!(%error, "the metrics server has stopped");
            return;
        }
    };
    let accepting = tokio::spawn(accept(listener, state));
    // Resolves when the [`MetricsServer`] is dropped.
    let _ = stopped.await;
    accepting.abort();
}

/// Accepts and serves connections until its task is aborted.
async fn accept(listener: ShutdownOnDrop<tokio::net::TcpListener>, state: Arc<State>) {
    let mut open = VecDeque::<tokio::task::JoinHandle<()>>::new();
    loop {
        let (stream, from) = match listener.0.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        open.retain(|connection| !connection.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
            let _ = oldest.await;
        }

        let state = state.clone();
        open.push_back(tokio::spawn(async move {
            let service = service_fn(move |request| {
                let state = state.clone();
                async move {
                    let route = state.route(&request, from);
                    Ok::<_, Infallible>(state.answer(route).await)
                }
            });

            let connection = http1::Builder::new()
                .keep_alive(false)
                .max_buf_size(REQUEST_BYTES_MAX)
                .max_headers(HEADERS_MAX)
                .timer(TokioTimer::new())
                .header_read_timeout(HEADERS_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);

            match tokio::time::timeout(CONNECTION_MAX, connection).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "a metrics connection failed"),
                Err(_) => tracing::debug!("a metrics connection took too long"),
            }
        }));
    }
}

type Answer = Response<Full<Bytes>>;

fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

fn json(status: StatusCode, value: &Json) -> Answer {
    let mut text = value.to_string();
    text.push('\n');
    answer(status, JSON, text)
}

/// Answers a probe: 200, or 503 with the cause.
fn probe(name: &str, cause: Option<String>) -> Answer {
    let status = if cause.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json(status, &serde_json::json!({ name: cause.is_none(), "cause": cause }))
}

/// Builds the response for a static file of the page.
fn file(file: &page::File) -> Answer {
    let mut response = answer(StatusCode::OK, file.kind, file.text);
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(page::POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

/// The endpoint that a request maps to.
enum Route {
    Metrics,
    /// `/debug/vars`. With `alone`, only this process's own data, without polling other nodes.
    Vars {
        alone: bool,
    },
    Health,
    Ready,
    Live,
    /// A response that needs no data from the source.
    Known(Answer),
}

impl State {
    /// Validates a request and maps it to an endpoint.
    fn route(&self, request: &Request<Incoming>, from: SocketAddr) -> Route {
        let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
        if !self.allow_remote && !host.is_none_or(address::is_local_host) {
            Actor::new(Port::Metrics, None, &from.to_string())
                .denied("request", "the Host header is not local");
            return Route::Known(answer(
                StatusCode::FORBIDDEN,
                TEXT,
                "the Host header must be localhost or an IP address\n",
            ));
        }

        let path = request.uri().path();
        let part = PARTS.iter().find(|part| part.path == path);
        let paths = ["/", "/statistics.json", "/metrics", "/debug/vars", "/health", "/ready", "/live"];
        if part.is_none() && !paths.contains(&path) {
            let text = format!("no such path; the paths are\n{PATHS}");
            return Route::Known(answer(StatusCode::NOT_FOUND, TEXT, text));
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut refused = answer(StatusCode::METHOD_NOT_ALLOWED, TEXT, "GET and HEAD only\n");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return Route::Known(refused);
        }

        match path {
            "/metrics" => Route::Metrics,
            "/debug/vars" => Route::Vars { alone: request.uri().query() == Some("alone") },
            "/health" => Route::Health,
            "/ready" => Route::Ready,
            "/live" => Route::Live,
            "/statistics.json" => Route::Known(json(StatusCode::OK, &page::declarations())),
            _ => Route::Known(part.map_or_else(|| start(request), file)),
        }
    }

    async fn answer(&self, route: Route) -> Answer {
        match route {
            Route::Metrics => {
                self.source.refresh(Need::Metrics).await;
                self.metrics()
            }
            Route::Vars { alone } => {
                if !alone {
                    self.source.refresh(Need::More).await;
                }
                self.vars(alone)
            }
            Route::Health => {
                self.source.refresh(Need::Health).await;
                self.health()
            }
            Route::Ready => {
                self.source.refresh(Need::Ready).await;
                probe("ready", self.verdict().cause(Severity::fails_readiness))
            }
            Route::Live => probe("live", self.verdict().cause(|severity| severity == Severity::Failed)),
            Route::Known(answer) => answer,
        }
    }

    fn verdict(&self) -> Verdict {
        let own = self.source.conditions();
        let mut logged = self.logged.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        conditions::log_changes(&std::mem::replace(&mut *logged, own.clone()), &own);
        Verdict::new([own, (self.reported)()].concat())
    }

    fn metrics(&self) -> Answer {
        let Some(stats) = self.source.stats() else { return closed() };
        let verdict = self.verdict();
        let mut text = String::with_capacity(32 << 10);
        statistics::render(&mut text, StatsSnapshot::STATISTICS, &stats);
        let process = self.source.process();
        prometheus::render_process(&mut text, &process, verdict.is_healthy());
        statistics::render(&mut text, ProcessStatistics::STATISTICS, &process);
        prometheus::render_denials(&mut text);
        verdict.render(&mut text);
        self.source.add_metrics(&mut text);
        answer(StatusCode::OK, prometheus::CONTENT_TYPE, text)
    }

    fn vars(&self, alone: bool) -> Answer {
        let Some(stats) = self.source.stats() else { return closed() };
        let own = [
            (STATS_KEY, stats),
            (HEALTH_KEY, self.verdict().describe(self.source.health())),
            (PROCESS_KEY, self.source.process()),
        ];
        let more = if alone { Vec::new() } else { self.source.more() };
        let vars: Map<String, Json> =
            own.into_iter().chain(more).map(|(key, value)| (key.to_owned(), value)).collect();
        json(StatusCode::OK, &Json::Object(vars))
    }

    fn health(&self) -> Answer {
        let verdict = self.verdict();
        let mut health = verdict.describe(self.source.health());
        if let Some(cluster) = self.source.cluster() {
            health["cluster"] = cluster;
        }
        let status = if verdict.is_healthy() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        json(status, &health)
    }
}

/// Responds to `/` with the web page for browsers, and the list of paths for other clients.
fn start(request: &Request<Incoming>) -> Answer {
    let is_browser = page::is_wanted(request.headers());
    let mut response = if is_browser { file(&PAGE) } else { answer(StatusCode::OK, TEXT, PATHS) };
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn closed() -> Answer {
    answer(StatusCode::SERVICE_UNAVAILABLE, TEXT, "the database is closed\n")
}
