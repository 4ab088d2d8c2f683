//! The production [`Net`]: gRPC connections, the system clock and a Tokio runtime.
//!
//! All requests to a store are multiplexed over one stream, which is opened on first use and reopened after it ends.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module implements the real clock and sockets"
)]

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use nokv_net::{ConnectError, Credentials};
use nokv_proto::tonic::Streaming;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{Refusal, Request, Response, response};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::net::{Job, Net, Unreachable};

/// Maximum number of requests queued for sending to one store.
const REQUESTS_MAX: usize = 1024;
/// Maximum size of a gRPC message in bytes, in either direction.
const ANSWER_BYTES_MAX: usize = 128 << 20;
/// Idle time after which a store is sent a keepalive ping.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

type Answer = Result<Response, Unreachable>;

/// Response channels of in-flight requests, by request id; `None` once the stream has ended.
type PendingRequests = Mutex<Option<BTreeMap<u64, oneshot::Sender<Answer>>>>;

struct Stream {
    requests: mpsc::Sender<Request>,
    waiting: PendingRequests,
    last: AtomicU64,
}

/// A [`Net`] that talks to stores with gRPC over TCP.
pub struct Wire {
    runtime: Handle,
    credentials: Credentials,
    since: Instant,
    hasher: RandomState,
    rng_counter: AtomicU64,
    streams: Arc<Mutex<BTreeMap<String, Arc<Stream>>>>,
}

impl Wire {
    /// Creates a transport on `runtime`, which must have I/O and timers enabled. It uses [`Credentials::of_process`].
    pub fn new(runtime: Handle) -> Self {
        Self::with_credentials(runtime, Credentials::of_process())
    }

    /// Like [`Wire::new`], with explicit credentials.
    pub fn with_credentials(runtime: Handle, credentials: Credentials) -> Self {
        Self {
            runtime,
            credentials,
            since: Instant::now(),
            hasher: RandomState::new(),
            rng_counter: AtomicU64::new(0),
            streams: Arc::default(),
        }
    }

    /// Returns the stream to a store, opening it if necessary.
    fn stream(&self, address: &str) -> Arc<Stream> {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get(address) {
            return stream.clone();
        }
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let waiting = Mutex::new(Some(BTreeMap::new()));
        let stream = Arc::new(Stream { requests, waiting, last: AtomicU64::new(0) });
        streams.insert(address.to_owned(), stream.clone());
        let (streams, address, own) = (self.streams.clone(), address.to_owned(), stream.clone());
        let credentials = self.credentials.clone();
        self.runtime.spawn(async move {
            let last = match connect(&credentials, &address, receiver).await {
                Ok(answers) => Err(Unreachable { sent: true, why: run(answers, &own).await }),
                Err((sent, ConnectError::Unreachable(why))) => Err(Unreachable { sent, why }),
                // The store denied the stream, so it has executed none of the requests.
                Err((_, ConnectError::Denied(why))) => {
                    let refusal = Refusal { why: Some(Why::Denied(why)) };
                    Ok(Response { id: 0, answer: Some(response::Answer::Refusal(refusal)) })
                }
            };
            streams.lock().retain(|_, stream| !Arc::ptr_eq(stream, &own));
            let waiting = own.waiting.lock().take().unwrap_or_default();
            for caller in waiting.into_values() {
                // Ignore a send error: the caller may have stopped waiting for the response.
                let _ = caller.send(last.clone());
            }
        });
        stream
    }
}

/// Dispatches responses to their callers until the stream ends. Returns the reason it ended.
async fn run(mut answers: Streaming<Response>, stream: &Stream) -> String {
    loop {
        match answers.message().await {
            Ok(Some(response)) => {
                let caller = stream.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&response.id));
                if let Some(caller) = caller {
                    // Ignore a send error: the caller may have stopped waiting for the response.
                    let _ = caller.send(Ok(response));
                }
            }
            Ok(None) => return "the connection was closed".to_owned(),
            Err(status) => return status.message().to_owned(),
        }
    }
}

/// Opens the request stream. The `bool` returned with an error is true if a request may have been sent.
async fn connect(
    credentials: &Credentials,
    address: &str,
    requests: mpsc::Receiver<Request>,
) -> Result<Streaming<Response>, (bool, ConnectError)> {
    let channel = credentials.connect(address, KEEP_ALIVE).await.map_err(|error| (false, error))?;
    let client = StoreClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let mut client = client.max_encoding_message_size(ANSWER_BYTES_MAX);
    match client.calls(ReceiverStream::new(requests)).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) => Err((true, status.into())),
    }
}

impl Net for Wire {
    async fn call(&self, address: &str, mut request: Request) -> Answer {
        let stream = self.stream(address);
        let id = stream.last.fetch_add(1, Ordering::Relaxed) + 1;
        request.id = id;
        let (sender, receiver) = oneshot::channel();
        let closed = || Unreachable { sent: false, why: "the connection was closed".to_owned() };
        match stream.waiting.lock().as_mut() {
            Some(waiting) => waiting.insert(id, sender),
            None => return Err(closed()),
        };
        // The guard unregisters this request's response channel if the caller drops the future.
        let _guard = PendingGuard { stream: &stream, id };
        if stream.requests.send(request).await.is_err() {
            return receiver.await.unwrap_or_else(|_| Err(closed()));
        }
        receiver.await.unwrap_or_else(|_| Err(Unreachable { sent: true, ..closed() }))
    }

    fn now_ms(&self) -> u64 {
        self.since.elapsed().as_millis() as u64
    }

    async fn sleep(&self, ms: u64) {
        let timer = {
            let _here = self.runtime.enter();
            tokio::time::sleep(Duration::from_millis(ms))
        };
        timer.await;
    }

    fn random(&self) -> u64 {
        self.hasher.hash_one(self.rng_counter.fetch_add(1, Ordering::Relaxed))
    }

    fn spawn(&self, job: Job) {
        self.runtime.spawn(job);
    }
}

struct PendingGuard<'a> {
    stream: &'a Stream,
    id: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.stream.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}
