//! A store's connections, from the handshake until their credentials are withdrawn.
//!
//! 1. A connection has [`AUTH_TIMEOUT`] to begin HTTP/2; with TLS also to have a request let in.
//! 2. It is closed, with all its streams, when its certificate or one of its tokens no longer counts as it did, or when it loses
//!    its place among the [`ConnectionQuota`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::authenticator::Peer;
use super::connection::Server;
use super::quota::ConnectionQuota;
use super::{Account, Authenticator, ConnectionLimits, Io, PeerIdentity, Service};

const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// After a failed `accept`, such as when the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);
/// The first byte of a TLS handshake.
const TLS_HELLO: u8 = 0x16;

/// Offers `services` to those whom `authenticator` lets in, until the runtime ends.
pub async fn serve(
    listener: TcpListener,
    authenticator: Authenticator,
    services: Vec<Box<dyn Service>>,
    limits: ConnectionLimits,
) {
    let (changed, changes) = watch::channel(());
    tokio::spawn(authenticator.clone().watch(changed));
    let (server, quota) =
        (Arc::new(Server::new(authenticator, services, limits)), ConnectionQuota::new(limits));
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let ((slot, closed), server, changes) = (quota.take(), server.clone(), changes.clone());
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                _ = closed => Err(io::Error::other("it had to make room")),
                ended = serve_connection(socket, &server, &slot.0, changes) => ended,
            };
            drop(slot);
            if let Err(error) = ended {
                tracing::debug!(%from, %error, "a connection failed");
            }
        });
        while quota.is_evicting() {
            tokio::task::yield_now().await;
        }
    }
}

async fn handshake(
    socket: TcpStream,
    authenticator: &Authenticator,
) -> io::Result<(Box<dyn Io>, PeerIdentity)> {
    socket.set_nodelay(true)?;
    let Some(tls) = &authenticator.credentials().tls else {
        return Ok((Box::new(socket), PeerIdentity::Plain));
    };
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [TLS_HELLO] {
        // The gate refuses its requests, in words that every gRPC client can show.
        return Ok((Box::new(socket), PeerIdentity::Plain));
    }
    tls.get().accept(socket).await.map(|(io, certificate)| (io, PeerIdentity::Tls(certificate)))
}

async fn serve_connection(
    socket: TcpStream,
    server: &Server,
    account: &Account,
    mut changes: watch::Receiver<()>,
) -> io::Result<()> {
    changes.mark_unchanged();
    let until = Instant::now() + AUTH_TIMEOUT;
    let (io, identity) = timeout_at(until, handshake(socket, &server.authenticator)).await??;
    let peer = Peer::new(identity);
    let revoked =
        async { while changes.changed().await.is_ok() && server.authenticator.is_still_valid(&peer) {} };
    tokio::select! {
        biased;
        () = revoked, if !server.authenticator.is_open() => Err(io::ErrorKind::PermissionDenied.into()),
        ended = server.run(io, &peer, account) => ended.map_err(io::Error::other),
        Err(late) = timeout_at(until, peer.authenticated.notified()) => Err(late.into()),
    }
}
