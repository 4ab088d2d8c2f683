//! HTTP/2 on one connection. All its calls run in its task, so its end frees all that they hold.
//!
//! Every request passes the [`Authenticator`]. A connection has a narrow window; stores and a bounded number of busy clients get a wide one.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong, RecvStream};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::codegen::http::Request;

use super::authenticator::Peer;
use super::call::refuse;
use super::quota::Class;
use super::{
    Account, Authenticator, CONNECTION_WINDOW_BYTES, Call, Caller, ConnectionLimits, Io, STREAM_WINDOW_BYTES,
    Service,
};

/// Open calls of a connection. gRPC clients queue further ones.
const STREAMS_MAX: u32 = 256;
const HEADER_BYTES_MAX: u32 = 16 << 10;
const NARROW_WINDOW_BYTES: u32 = 256 << 10;
/// A client keeps a wide window for so long after it last held half of a narrow one.
const WIDE_FOR: Duration = Duration::from_secs(5);
/// Between two pings, and how long the answer may take.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// What the connections of a store share.
pub(super) struct Server {
    pub authenticator: Authenticator,
    services: Vec<Box<dyn Service>>,
    wide_windows: Semaphore,
}

/// Ends when the other side stops answering pings.
async fn keepalive(pings: Option<PingPong>) {
    let Some(mut pings) = pings else { return };
    sleep(PING_INTERVAL).await;
    while let Ok(Ok(_)) = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
        sleep(PING_INTERVAL).await;
    }
}

async fn handshake(io: Box<dyn Io>) -> Result<Connection<Box<dyn Io>, Bytes>, h2::Error> {
    Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(NARROW_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        // Small frames and cancelled calls of honest callers pile up in the socket while the store syncs.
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
        Self { authenticator, services, wide_windows }
    }

    /// Serves a connection until it ends.
    pub async fn run(&self, io: Box<dyn Io>, peer: &Peer, account: &Account) -> Result<(), h2::Error> {
        let mut connection = handshake(io).await?;
        if self.authenticator.is_open() {
            peer.authenticated.notify_one();
        }
        let mut keepalive = pin!(keepalive(connection.ping_pong()));
        let mut calls = FuturesUnordered::new();
        let (mut window, mut wide) = (NARROW_WINDOW_BYTES, None);
        poll_fn(|cx| {
            if account.quota.is_evicting() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            while let Poll::Ready(next) = connection.poll_accept(cx)? {
                let Some((request, mut respond)) = next else { return Poll::Ready(Ok(())) };
                match self.authenticate(&request, peer, account) {
                    Ok((service, caller)) => {
                        calls.push(Call::new((request, respond), service, caller, account).run(service));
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

    fn authenticate(
        &self,
        request: &Request<RecvStream>,
        peer: &Peer,
        account: &Account,
    ) -> Result<(&dyn Service, Caller), Status> {
        let caller =
            self.authenticator.authenticate(peer, request.headers()).map_err(Status::unauthenticated)?;
        peer.authenticated.notify_one();
        account.promote(Class::Client);
        let name = request.uri().path().split('/').nth(1);
        let service = self.services.iter().find(|service| Some(service.name()) == name);
        Ok((&**service.ok_or_else(|| Status::unimplemented("there is no such service"))?, caller))
    }

    /// The window that a connection is to have. `wide` is its claim to a wide one, and when that was last of use.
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
