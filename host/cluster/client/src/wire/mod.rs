//! The production [`Net`]: gRPC connections, the system clock and a Tokio runtime.
//!
//! All requests to a store are multiplexed over one stream, which is opened on first use and reopened after
//! it ends. The requests that are ready together leave in one write. Inside a node, the stream to the node's
//! own store bypasses the network: see [`LocalStore`].
//!
//! A job of [`Net::spawn_here`] has streams and timers on its own runtime. No other caller uses those, so none
//! depends on that runtime's thread.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module implements the real clock and sockets"
)]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::BoxStream;
use nokv_net::{ConnectError, Credentials};
use nokv_proto::tonic::Streaming;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{Refusal, Request, Response, Sender, response};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

use crate::net::{BoxedTask, Net, Unreachable};

mod stream;

use stream::{Answer, BATCH_MAX, Requests, Stream, closed};

/// Maximum size of a gRPC message in bytes, in either direction.
const ANSWER_BYTES_MAX: usize = 128 << 20;
/// Idle time after which a store is sent a keepalive ping.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The open streams by address, each with the runtime that drives it.
type Streams = Mutex<BTreeMap<String, Vec<(Id, Arc<Stream>)>>>;

tokio::task_local! {
    /// The runtime of a job of [`Net::spawn_here`].
    static HERE: Handle;
}

/// Takes a batch of responses from a [`LocalStore`], and leaves it empty.
#[doc(hidden)]
pub type Respond = Box<dyn FnMut(&mut Vec<Response>) + Send>;

/// A store in the same process, which takes requests without a connection and without encoding.
#[doc(hidden)]
pub trait LocalStore: Send + Sync {
    /// Returns whether a connection to `address` would reach this store.
    fn is_at(&self, address: &str) -> bool;

    /// Returns this store's terms for a request that is about to be sent to another one, if they can confirm
    /// its leader.
    fn sender(&self, _request: &Request) -> Option<Sender> {
        None
    }

    /// Serves one stream of requests, and passes batches of responses to `respond`. The future
    /// returns the error for the requests that are unanswered when the stream ends.
    fn serve(
        &self,
        requests: BoxStream<'static, Request>,
        respond: Respond,
    ) -> BoxFuture<'static, Unreachable>;
}

/// A [`Net`] that talks to stores with gRPC over TCP.
pub struct Wire {
    runtime: Handle,
    credentials: Credentials,
    since: Instant,
    hasher: RandomState,
    rng_counter: AtomicU64,
    streams: Arc<Streams>,
    local: Option<Arc<dyn LocalStore>>,
}

impl Wire {
    /// Creates a transport on `runtime`, which must have I/O and timers enabled. It uses
    /// [`Credentials::of_process`].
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
            local: None,
        }
    }

    /// Sends the requests for `store` to it directly.
    #[doc(hidden)]
    #[must_use]
    pub fn with_local(self, store: Arc<dyn LocalStore>) -> Self {
        Self { local: Some(store), ..self }
    }

    /// ORDER: the terms are read now, after every operation that shares the request has begun.
    fn with_sender(&self, address: &str, mut request: Request) -> Request {
        if let Some(local) = &self.local
            && !local.is_at(address)
        {
            request.sender = local.sender(&request);
        }
        request
    }

    /// Returns the runtime for the calling task's streams and timers.
    fn runtime(&self) -> Handle {
        HERE.try_with(Handle::clone).unwrap_or_else(|_| self.runtime.clone())
    }

    /// Returns the stream to a store, opening it if necessary.
    fn stream(&self, address: &str) -> Arc<Stream> {
        let runtime = self.runtime();
        let stream = {
            let mut streams = self.streams.lock();
            let mut open = streams.get(address).into_iter().flatten();
            if let Some((_, stream)) = open.find(|(id, _)| *id == runtime.id()) {
                return stream.clone();
            }
            let stream = Arc::<Stream>::default();
            streams.entry(address.to_owned()).or_default().push((runtime.id(), stream.clone()));
            stream
        };

        let open = Open { streams: self.streams.clone(), stream: stream.clone(), last: Err(closed(true)) };
        let address = address.to_owned();
        let credentials = self.credentials.clone();
        let local = self.local.clone().filter(|store| store.is_at(&address));
        let own = stream.clone();

        // ORDER: spawn after releasing the lock, because a runtime that has shut down drops the task at once.
        runtime.spawn(open.run(async move {
            let requests = Requests::new(own.clone());
            match local {
                Some(store) => {
                    Err(store.serve(Box::pin(requests), Box::new(move |all| own.deliver(all))).await)
                }
                None => exchange(&credentials, &address, requests, &own).await,
            }
        }));
        stream
    }
}

/// An open stream. Dropping it answers all waiting callers with `last`, even if the runtime shuts down.
struct Open {
    streams: Arc<Streams>,
    stream: Arc<Stream>,
    last: Answer,
}

impl Open {
    async fn run(mut self, transport: impl Future<Output = Answer>) {
        self.last = match select(pin!(transport), pin!(self.stream.expire())).await {
            Either::Left((last, _)) => last,
            Either::Right((never, _)) => match never {},
        };
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.streams.lock().retain(|_, open| {
            open.retain(|(_, stream)| !Arc::ptr_eq(stream, &self.stream));
            !open.is_empty()
        });
        self.stream.close(&self.last);
    }
}

/// Runs a stream over the network until it ends. Returns the answer for the requests that are still waiting.
async fn exchange(credentials: &Credentials, address: &str, requests: Requests, stream: &Stream) -> Answer {
    match connect(credentials, address, requests).await {
        Ok(responses) => Err(receive(responses, stream).await),
        Err((sent, ConnectError::Unreachable(why))) => Err(Unreachable { sent, why }),
        // The store denied the stream, so it has executed none of the requests.
        Err((_, ConnectError::Denied(why))) => {
            let refusal = Refusal { why: Some(Why::Denied(why)) };
            Ok(Response { id: 0, answer: Some(response::Answer::Refusal(refusal)) })
        }
    }
}

/// Dispatches responses to their callers until the stream ends. Returns the reason it ended.
async fn receive(mut responses: Streaming<Response>, stream: &Stream) -> Unreachable {
    let mut batch = Vec::new();
    poll_fn(|cx| {
        let ended = loop {
            match responses.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(response))) => batch.push(response),
                Poll::Ready(Some(Err(status))) => {
                    break Poll::Ready(Unreachable { sent: true, why: status.message().to_owned() });
                }
                Poll::Ready(None) => break Poll::Ready(closed(true)),
                Poll::Pending => break Poll::Pending,
            }
            if batch.len() == BATCH_MAX {
                cx.waker().wake_by_ref();
                break Poll::Pending;
            }
        };
        stream.deliver(&mut batch);
        ended
    })
    .await
}

/// Opens the request stream. The `bool` returned with an error is true if a request may have been sent.
async fn connect(
    credentials: &Credentials,
    address: &str,
    requests: Requests,
) -> Result<Streaming<Response>, (bool, ConnectError)> {
    let channel = credentials.connect(address, KEEP_ALIVE).await.map_err(|error| (false, error))?;
    let client = StoreClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let mut client = client.max_encoding_message_size(ANSWER_BYTES_MAX);
    match client.calls(requests).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) => Err((true, status.into())),
    }
}

impl Net for Wire {
    async fn call(&self, address: &str, request: Request) -> Answer {
        let request = self.with_sender(address, request);
        self.stream(address).call(request, None).await.unwrap_or_else(|| Err(closed(true)))
    }

    async fn call_within(&self, address: &str, request: Request, ms: u64) -> Option<Answer> {
        let request = self.with_sender(address, request);
        self.stream(address).call(request, Instant::now().checked_add(Duration::from_millis(ms))).await
    }

    fn now_ms(&self) -> u64 {
        self.since.elapsed().as_millis() as u64
    }

    async fn sleep(&self, ms: u64) {
        if Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed()) {
            // A thread that is exiting cannot enter the runtime. If that has stopped, the next call reports
            // it.
            return drop(
                self.runtime.spawn(async move { tokio::time::sleep(Duration::from_millis(ms)).await }).await,
            );
        }
        let timer = {
            let runtime = self.runtime();
            let _entered = runtime.enter();
            tokio::time::sleep(Duration::from_millis(ms))
        };
        timer.await;
    }

    fn random(&self) -> u64 {
        self.hasher.hash_one(self.rng_counter.fetch_add(1, Ordering::Relaxed))
    }

    fn spawn(&self, job: BoxedTask) {
        self.runtime.spawn(job);
    }

    fn spawn_here(&self, job: BoxedTask) {
        match Handle::try_current() {
            Ok(here) => drop(here.spawn(HERE.scope(here.clone(), job))),
            Err(_) => self.spawn(job),
        }
    }
}
