//! Statistics of a running process: one HTTP request to its metrics address.

use std::time::Duration;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::header::{ACCEPT, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use nokv_metrics::STATS_KEY;
use serde_json::Value as Json;
use tokio::net::TcpStream;

use crate::store::{Failure, Result};

/// The default request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum response size in bytes.
const ANSWER_MAX: usize = 64 << 20;

/// The statistics URL of a process: `http://HOST:PORT/debug/vars`, where only the port is required.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    authority: String,
    path: String,
}

impl Endpoint {
    /// Parses a full or abbreviated URL.
    ///
    /// # Errors
    /// Fails if the URL is malformed, is not plain HTTP, or contains a user name.
    pub fn parse(text: &str) -> Result<Self> {
        // The part before an `@` may be a password.
        let shown = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("...@{host}"));
        let wrong = |what: &str| {
            Failure::new(
                what,
                format!("--expvar {shown}"),
                "write http://HOST:PORT or just PORT, as the process printed it",
            )
        };

        if text.starts_with("https:") {
            return Err(wrong("metrics are only served over plain HTTP"));
        }

        let digits = text.trim_prefix(':');
        let full = match text {
            _ if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) => {
                format!("http://127.0.0.1:{digits}")
            }
            _ if text.contains("://") => text.to_owned(),
            _ => format!("http://{text}"),
        };
        let uri: Uri = full.parse().map_err(|_| wrong("this is not a URL"))?;

        if uri.scheme_str() != Some("http") {
            return Err(wrong("this is not an http URL"));
        }
        let authority = uri.authority().ok_or_else(|| wrong("the URL names no host"))?;
        if authority.as_str().contains('@') {
            return Err(wrong("the URL contains a user name, but the metrics server has no authentication"));
        }
        let port = match authority.port_u16() {
            Some(port) => port,
            None if authority.as_str() == authority.host() => 80,
            None => return Err(wrong("the port is not a number up to 65535")),
        };

        let path = match uri.path() {
            "" | "/" => "/debug/vars",
            path => path,
        };
        Ok(Self { authority: format!("{}:{port}", authority.host()), path: path.to_owned() })
    }

    /// The endpoint for a process's own statistics, which does not make it poll other nodes.
    #[cfg(feature = "cluster")]
    pub(crate) fn alone(authority: &str) -> Self {
        Self { authority: authority.to_owned(), path: "/debug/vars?alone".to_owned() }
    }

    /// Fetches the statistics, or returns `None` on any error.
    #[cfg(feature = "cluster")]
    pub(crate) async fn vars(self) -> Option<Json> {
        let (status, body) = self.request().await.ok()?;
        if status == StatusCode::OK { serde_json::from_slice(&body).ok() } else { None }
    }

    /// Fetches the statistics.
    ///
    /// # Errors
    /// Fails if the request fails or times out, or the response holds no NoKV statistics.
    pub fn ask(&self) -> Result<Json> {
        self.ask_within(REQUEST_TIMEOUT)
    }

    /// [`Endpoint::ask`] with a custom timeout.
    ///
    /// # Errors
    /// As [`Endpoint::ask`].
    pub fn ask_within(&self, time: Duration) -> Result<Json> {
        let fail = |what: String| {
            let next =
                "check that the process runs and serves metrics (--metrics-addr or nokv::metrics::serve)";
            Failure::new(what, self.to_string(), next)
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()
            .map_err(|error| fail(format!("a request cannot be made ({error})")))?;
        let answer = runtime.block_on(async { tokio::time::timeout(time, self.request()).await });
        let (status, body) = match answer {
            Err(_) => return Err(fail(format!("no answer within {} s", time.as_secs()))),
            Ok(Err(what)) => return Err(fail(what)),
            Ok(Ok(answer)) => answer,
        };

        if status != StatusCode::OK {
            let said = String::from_utf8_lossy(&body);
            let said = crate::output::units::clip(said.lines().next().unwrap_or("").as_bytes(), 120);
            return Err(fail(format!("the answer was {status}: {said}")));
        }

        let vars: Json = serde_json::from_slice(&body)
            .map_err(|error| fail(format!("the answer is not JSON ({error})")))?;
        if vars.get(STATS_KEY).is_some_and(Json::is_object) {
            Ok(vars)
        } else {
            Err(fail(format!("the answer has no {STATS_KEY}")))
        }
    }

    async fn request(&self) -> std::result::Result<(StatusCode, Bytes), String> {
        let stream = TcpStream::connect(&self.authority).await.map_err(|e| format!("no answer ({e})"))?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|e| format!("the connection failed ({e})"))?;
        // The task ends with the exchange. Connection errors surface through the request.
        let connection = tokio::spawn(connection);
        let request = Request::get(&self.path)
            .header(HOST, &self.authority)
            .header(ACCEPT, "application/json")
            .body(Empty::<Bytes>::new())
            .map_err(|e| format!("the request cannot be made ({e})"))?;
        let response = sender.send_request(request).await.map_err(|e| format!("the request failed ({e})"))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_MAX).collect().await;
        connection.abort();
        Ok((status, body.map_err(|e| format!("the answer is incomplete ({e})"))?.to_bytes()))
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "http://{}{}", self.authority, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_url_forms_are_parsed() {
        for (text, url) in [
            ("9090", "http://127.0.0.1:9090/debug/vars"),
            (":9090", "http://127.0.0.1:9090/debug/vars"),
            ("localhost:9090", "http://localhost:9090/debug/vars"),
            ("http://db.example", "http://db.example:80/debug/vars"),
            ("http://[::1]:1/", "http://[::1]:1/debug/vars"),
            ("http://h:1/other/vars?x=1", "http://h:1/other/vars"),
        ] {
            assert_eq!(Endpoint::parse(text).unwrap().to_string(), url, "{text}");
        }
        for text in ["", "https://h:1", "ftp://h:1", "http://", "http://h:99999", "a b"] {
            let failure = Endpoint::parse(text).unwrap_err();
            assert!(failure.place.contains(text), "{failure}");
        }
        assert_eq!(Endpoint::parse("http://a:secret@h:1").unwrap_err().place, "--expvar ...@h:1");
    }

    #[test]
    fn a_port_that_nobody_listens_at_is_an_error_with_the_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let free = listener.local_addr().unwrap();
        // An accepted connection keeps the port from being assigned to another test.
        let _reserved = (std::net::TcpStream::connect(free).unwrap(), listener.accept().unwrap());
        drop(listener);
        let failure = Endpoint::parse(&free.to_string()).unwrap().ask().unwrap_err();
        assert!(failure.to_string().contains(&free.to_string()), "{failure}");
        assert!(failure.what.contains("no answer"), "{failure}");
    }
}
