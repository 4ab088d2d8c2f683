//! One HTTP/1.1 connection. Dropping it closes its socket, with a reset if a request is unfinished.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Response, Uri};
use hyper_util::rt::TokioIo;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpRequestBody};
use tokio::task::JoinHandle;

use super::dial::{Dialer, Route};
use super::socket::Activity;
use super::{Answer, SILENCE, failure};

pub(super) struct Connection {
    /// The address that it was opened for.
    uri: Uri,
    route: Route,
    sender: SendRequest<HttpRequestBody>,
    activity: Arc<Activity>,
    /// It owns the socket.
    task: JoinHandle<hyper::Result<()>>,
}

impl Connection {
    pub(super) async fn open(dialer: &Dialer, uri: &Uri, timeout: Duration) -> Result<Self, HttpError> {
        let activity = Arc::new(Activity::new());
        let dialed = tokio::select! {
            biased;
            dialed = dialer.dial(uri, timeout, activity.clone()) => dialed,
            // The connector's own timeout is shorter, so this one is for the name lookup and the handshakes.
            () = activity.silence(timeout.max(SILENCE).saturating_add(SILENCE)) => Err("the connection could not be set up in time".into()),
        };
        let (stream, route) = dialed.map_err(|e| failure(HttpErrorKind::Connect, e))?;

        let (sender, driver) =
            handshake(TokioIo::new(stream)).await.map_err(|e| failure(HttpErrorKind::Connect, e))?;
        Ok(Self { uri: uri.clone(), route, sender, activity, task: tokio::spawn(driver) })
    }

    pub(super) fn serves(&self, uri: &Uri) -> bool {
        self.uri.scheme() == uri.scheme() && self.uri.authority() == uri.authority()
    }

    /// Whether an idle connection can take a request. If so, its silence counts from now on.
    pub(super) async fn is_open(&mut self) -> bool {
        let ready = tokio::time::timeout(SILENCE, self.sender.ready()).await;
        self.activity.note_progress();
        matches!(ready, Ok(Ok(())))
    }

    pub(super) fn is_reusable(&self) -> bool {
        !self.activity.is_busy()
    }

    pub(super) fn activity(&self) -> Arc<Activity> {
        self.activity.clone()
    }

    /// Sends `request`, and reads the whole response. Fails if no byte moves for `timeout`.
    pub(super) async fn exchange(&mut self, mut request: HttpRequest, timeout: Duration) -> Answer {
        self.address(&mut request).map_err(|e| failure(HttpErrorKind::Unknown, e))?;
        let has_body = request.body().content_length() > 0;

        self.activity.set_busy(true);
        let sent = self.sender.send_request(request);
        let received = async {
            let (head, body) = sent.await?.into_parts();
            Ok::<_, hyper::Error>(Response::from_parts(head, body.collect().await?.to_bytes()))
        };
        let response = tokio::select! {
            biased;
            response = received => response.map_err(|e| failure(HttpErrorKind::Request, e))?,
            () = self.activity.silence(timeout) => {
                let what = format!("the request timed out after {} s without progress", timeout.as_secs());
                return Err(failure(HttpErrorKind::Timeout, what));
            }
        };

        // A refusal can arrive before the body has left. The reset then discards the rest.
        self.activity.set_busy(has_body && !response.status().is_success());
        Ok(response)
    }

    /// Turns the request's address into a `Host` header and the target that the peer expects.
    fn address(&self, request: &mut HttpRequest) -> Result<(), hyper::http::Error> {
        let name = self.uri.host().unwrap_or_default();
        let host = self.uri.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        request.headers_mut().insert(HOST, host.try_into()?);

        match &self.route {
            Route::Direct => {
                let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
                *request.uri_mut() = target.parse()?;
            }
            Route::Forwarded { credentials: Some(credentials) } => {
                request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
            }
            Route::Forwarded { credentials: None } => {}
        }
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}
