//! Serves HTTP/2 on one connection. All of its calls run in the connection's task, so closing it frees all
//! their memory.
//!
//! The [`Authenticator`] checks every request. A connection starts with a small flow-control window; stores
//! and a limited number of busy clients get a large one.
//!
//! However the server ends a connection, it first sends GOAWAY: see [`Closing`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, Reason, RecvStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::codegen::http::Request;

use super::authenticator::Peer;
use super::call::refuse;
use super::quota::Class;
use super::{
    Account, Authenticator, CONNECTION_WINDOW_BYTES, Call, Caller, ConnectionLimits, Grant, Io,
    LARGE_FRAME_BYTES, STREAM_WINDOW_BYTES, Service, headers,
};
use crate::audit::word;

/// Maximum number of concurrent calls per connection. gRPC clients queue further calls.
const STREAMS_MAX: u32 = 256;
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// The flow-control window with which a connection starts.
const NARROW_WINDOW_BYTES: u32 = 256 << 10;
/// HTTP/2's default limit for the size of a frame.
const SMALL_FRAME_BYTES: u32 = 16 << 10;
/// One connection may send large frames for each this many bytes of the client memory limit. Its read buffer,
/// which is not charged, grows to at most two frames.
const CLIENT_BYTES_PER_LARGE_FRAME: usize = 64 * LARGE_FRAME_BYTES as usize;
/// How long a client keeps its large HTTP/2 flow-control window after it last needed it. A client needs the
/// large window while its memory use is at least half the size of the small one.
const WIDE_FOR: Duration = Duration::from_secs(5);
/// The interval between keepalive pings.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for the reply to a keepalive ping.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// How many connections without credentials may stay open after calling a public service, as those of load
/// balancers do.
const ANONYMOUS_MAX: usize = 64;

/// State shared by all connections of a store's gRPC server.
pub(super) struct Server {
    pub authenticator: Authenticator,
    services: Vec<Box<dyn Service>>,
    /// Permits for client connections to have a large flow-control window.
    wide_windows: Semaphore,
    /// Permits for connections to send large frames.
    large_frames: Semaphore,
    /// Permits for connections to stay open without credentials.
    anonymous: Semaphore,
}

/// Sends GOAWAY when it is dropped: at shutdown, eviction, revocation or a timeout. The frame tells the
/// client which calls were never started, and are safe to retry. It does not wait, because an evicted
/// connection must free its memory at once; a client whose socket is full misses the frame.
struct Closing(Connection<Box<dyn Io>, Bytes>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.abrupt_shutdown(Reason::NO_ERROR);
        // Ignore the result: the socket is closed in any case.
        let _ = tokio::task::unconstrained(poll_fn(|cx| self.0.poll_closed(cx))).now_or_never();
    }
}

/// Sends keepalive pings, and returns when the peer fails to answer one.
async fn keepalive(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return };
    sleep(PING_INTERVAL).await;
    while let Ok(Ok(_)) = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
        sleep(PING_INTERVAL).await;
    }
}

async fn handshake(io: Box<dyn Io>, frame_bytes: u32) -> Result<Connection<Box<dyn Io>, Bytes>, h2::Error> {
    Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(NARROW_WINDOW_BYTES)
        .max_frame_size(frame_bytes)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        // Raise h2's flood limits: small frames and cancelled calls of legitimate clients pile up while the
        // store waits for a disk sync.
        .data_frame_budget(CONNECTION_WINDOW_BYTES as usize / 2)
        .max_pending_accept_reset_streams(4 * STREAMS_MAX as usize)
        .handshake(io)
        .await
}

impl Server {
    pub fn new(
        authenticator: Authenticator,
        services: Vec<Box<dyn Service>>,
        limits: ConnectionLimits,
    ) -> Self {
        let wide_windows = Semaphore::new(limits.client_bytes / 4 / STREAM_WINDOW_BYTES as usize);
        let large_frames = Semaphore::new(limits.client_bytes / CLIENT_BYTES_PER_LARGE_FRAME);
        Self { authenticator, services, wide_windows, large_frames, anonymous: Semaphore::new(ANONYMOUS_MAX) }
    }

    /// Serves a connection until it ends.
    pub async fn run(&self, io: Box<dyn Io>, peer: &Peer, account: &Account) -> Result<(), h2::Error> {
        let large_frames = self.large_frames.try_acquire();
        let frame_bytes = if large_frames.is_ok() { LARGE_FRAME_BYTES } else { SMALL_FRAME_BYTES };
        let mut closing = Closing(handshake(io, frame_bytes).await?);
        let connection = &mut closing.0;

        // Without authentication, the handshake alone lifts the timeout for a new connection.
        if self.authenticator.is_open_to(peer) {
            peer.authenticated.notify_one();
        }

        let mut keepalive = pin!(keepalive(connection.ping_pong()));
        let mut calls = FuturesUnordered::new();
        let mut window = NARROW_WINDOW_BYTES;
        let mut wide = None;
        let mut anonymous = None;
        poll_fn(|cx| {
            // All connections pause until an evicted one has freed its memory.
            if account.quota().is_evicting() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }

            while let Poll::Ready(next) = connection.poll_accept(cx)? {
                let Some((request, mut respond)) = next else { return Poll::Ready(Ok(())) };
                let deadline = match headers::check(&request) {
                    Ok(deadline) => deadline,
                    Err(response) => {
                        // Sending fails only if the client has reset the stream.
                        let _ = respond.send_response(*response, true);
                        continue;
                    }
                };
                match self.authenticate(&request, peer, account, &mut anonymous) {
                    Ok((service, caller)) => {
                        let call = Call::new(request, respond, service, caller, peer.actor.clone(), account);
                        calls.push(call.run(service, deadline));
                    }
                    Err(status) => refuse(&mut respond, status),
                }
            }

            while calls.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
            let wanted = self.window(account, &mut wide);
            if std::mem::replace(&mut window, wanted) != wanted {
                connection.set_target_window_size(wanted);
            }

            keepalive.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Returns the service and the caller of a request. `anonymous` holds the connection's permit to stay
    /// open without credentials.
    fn authenticate<'a>(
        &'a self,
        request: &Request<RecvStream>,
        peer: &Peer,
        account: &Account,
        anonymous: &mut Option<SemaphorePermit<'a>>,
    ) -> Result<(&'a dyn Service, Caller), Status> {
        let name = request.uri().path().split('/').nth(1);
        let service = self.services.iter().find(|service| Some(service.name()) == name);
        let caller = match self.authenticator.authenticate(peer, request.headers()) {
            Ok(caller) => {
                peer.authenticated.notify_one();
                account.promote(Class::Client);
                caller
            }
            Err(_) if service.is_some_and(|service| service.is_public()) => {
                *anonymous = anonymous.take().or_else(|| self.anonymous.try_acquire().ok());
                if anonymous.is_some() {
                    peer.authenticated.notify_one();
                }
                Caller::Token(Arc::new(Grant { name: "anonymous".to_owned(), rights: Vec::new() }))
            }
            Err(reason) => {
                peer.actor.denied(&word(request.uri().path().as_bytes()), reason);
                return Err(Status::unauthenticated(reason));
            }
        };
        Ok((&**service.ok_or_else(|| Status::unimplemented("there is no such service"))?, caller))
    }

    /// Returns the connection's HTTP/2 flow-control window size, in bytes. Only a limited number of clients
    /// get a large window: `wide` holds this connection's permit for one, and the time at which it was last
    /// needed.
    fn window<'a>(&'a self, account: &Account, wide: &mut Option<(SemaphorePermit<'a>, Instant)>) -> u32 {
        let before = wide.take();
        *wide = match account.state() {
            Some((Class::Store, _)) => return CONNECTION_WINDOW_BYTES,
            Some((_, bytes)) if bytes >= NARROW_WINDOW_BYTES as usize / 2 => {
                let permit =
                    before.map(|(permit, _)| permit).or_else(|| self.wide_windows.try_acquire().ok());
                permit.map(|permit| (permit, Instant::now()))
            }
            _ => before.filter(|(_, used)| used.elapsed() < WIDE_FOR),
        };
        if wide.is_some() { STREAM_WINDOW_BYTES } else { NARROW_WINDOW_BYTES }
    }
}
