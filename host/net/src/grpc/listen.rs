//! Accepts a store's connections, and closes them when their credentials are revoked.
//!
//! 1. Within [`AUTH_TIMEOUT`], a connection must complete the HTTP/2 handshake and, with TLS, send an
//!    authenticated request. A limited number may call a public service instead.
//! 2. A connection is closed, with all its streams, when its certificate is no longer trusted, one of its
//!    tokens is revoked or changed, the store gets a new secret, or the [`ConnectionQuota`] evicts it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::core::table::TableShared;
use nokv_db::internal::CacheLoan;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::authenticator::Peer;
use super::connection::Server;
use super::quota::{Class, ConnectionQuota, REQUEST_COPIES, Slot, StoreLimits};
use super::{Account, Authenticator, ConnectionLimits, Io, PeerIdentity, Service};
use crate::audit::{Actor, Port};
use crate::listener::ShutdownOnDrop;

const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed `accept`, for example when the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);
/// How often the loan to the caches may grow by a step.
const LOAN_INTERVAL: Duration = Duration::from_millis(500);
/// The first byte of a TLS handshake.
const TLS_HELLO: u8 = 0x16;

/// The connections of one store, which share its limits.
#[derive(Clone)]
pub struct Connections {
    limits: ConnectionLimits,
    quota: Arc<ConnectionQuota>,
}

/// The place in the quota of a client that runs in the store's own process.
pub struct LocalConnection {
    slot: Slot,
    evicted: oneshot::Receiver<()>,
}

impl LocalConnection {
    /// Returns the connection's memory account.
    pub const fn account(&self) -> &Account {
        &self.slot.0
    }

    /// Completes when the connection is evicted. All other connections then pause until this one is dropped.
    pub async fn evicted(&mut self) {
        // The signal is that the sender is dropped.
        let _ = (&mut self.evicted).await;
    }
}

impl Connections {
    /// Creates the quota for clients and for other stores.
    pub fn new(limits: ConnectionLimits, stores: StoreLimits) -> Self {
        Self { limits, quota: ConnectionQuota::new(limits, stores) }
    }

    /// Lends the memory that clients leave idle to `caches`. The loan grows while this runs.
    pub async fn lend_to(self, caches: Arc<TableShared>) {
        let client_memory = REQUEST_COPIES.saturating_mul(self.limits.client_bytes);
        let loan = self.quota.loan.get_or_init(|| CacheLoan::new(caches, client_memory));
        loop {
            loan.tick(self.quota.client_memory());
            tokio::time::sleep(LOAN_INTERVAL).await;
        }
    }

    /// Admits a client of this process.
    pub fn local(&self) -> LocalConnection {
        let (slot, evicted) = self.quota.take();
        slot.0.promote(Class::Client);
        LocalConnection { slot, evicted }
    }

    /// Like [`serve`], for a listener that nobody shares: dropping the future shuts it down.
    pub fn serve(
        self,
        listener: TcpListener,
        authenticator: Authenticator,
        services: Vec<Box<dyn Service>>,
    ) -> impl Future<Output = ()> {
        // Create the guard outside the future, which may never be polled.
        let listener = ShutdownOnDrop(listener);
        async move {
            self.accept(&listener.0, authenticator, services).await;
            drop(listener);
        }
    }

    async fn accept(
        self,
        listener: &TcpListener,
        authenticator: Authenticator,
        services: Vec<Box<dyn Service>>,
    ) {
        let (changed, changes) = watch::channel(());
        tokio::spawn(authenticator.clone().watch(changed));
        let server = Arc::new(Server::new(authenticator, services, self.limits));
        let quota = self.quota;

        loop {
            let Ok((socket, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };

            let (slot, closed) = quota.take();
            let server = server.clone();
            let changes = changes.clone();
            tokio::spawn(async move {
                let ended = tokio::select! {
                    biased;
                    _ = closed => Err(io::Error::other("evicted by the connection quota")),
                    ended = serve_connection(socket, from, &server, &slot.0, changes) => ended,
                };
                drop(slot);
                if let Err(error) = ended {
                    tracing::debug!(%from, %error, "a connection failed");
                }
            });

            // Accept no more connections until an evicted one has freed its socket and memory.
            while quota.is_evicting() {
                tokio::task::yield_now().await;
            }
        }
    }
}

async fn handshake(
    socket: TcpStream,
    authenticator: &Authenticator,
) -> io::Result<(Box<dyn Io>, PeerIdentity)> {
    socket.set_nodelay(true)?;
    let Some(tls) = &authenticator.credentials().tls else {
        authenticator.refresh().await;
        return Ok((Box::new(socket), PeerIdentity::Plain));
    };
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [TLS_HELLO] {
        // Accept the plaintext connection, so that the authenticator can reject its requests with a readable
        // gRPC status.
        return Ok((Box::new(socket), PeerIdentity::Plain));
    }
    tls.get().accept(socket).await.map(|(io, certificate)| (io, PeerIdentity::Tls(certificate)))
}

async fn serve_connection(
    socket: TcpStream,
    from: SocketAddr,
    server: &Server,
    account: &Account,
    mut changes: watch::Receiver<()>,
) -> io::Result<()> {
    changes.mark_unchanged();
    let until = Instant::now() + AUTH_TIMEOUT;
    let (io, identity) =
        timeout_at(until, handshake(socket, &server.authenticator)).await?.inspect_err(|error| {
            // Other kinds are network errors, such as that of a port probe.
            if error.kind() == io::ErrorKind::InvalidData {
                let reason = format!("TLS handshake failed: {error}");
                Actor::new(Port::Native, None, &from.to_string()).denied("connect", &reason);
            }
        })?;

    let peer = Peer::new(from, identity, &server.authenticator);
    let revoked =
        async { while changes.changed().await.is_ok() && server.authenticator.is_still_valid(&peer) {} };
    tokio::select! {
        biased;
        () = revoked => {
            peer.actor.denied("stay connected", "the certificate or token is no longer valid");
            Err(io::ErrorKind::PermissionDenied.into())
        }
        ended = server.run(io, &peer, account) => ended.map_err(io::Error::other),
        Err(late) = timeout_at(until, peer.authenticated.notified()) => Err(late.into()),
    }
}
