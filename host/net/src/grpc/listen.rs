//! A store's connections, from the handshake until their credentials are withdrawn.
//!
//! 1. A connection has [`STRANGER_TIME`] to begin HTTP/2; with TLS also to have a request let in.
//! 2. It is closed, with all its streams, when its certificate or one of its tokens no longer counts as it did, or when it loses
//!    its place among the [`Seats`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::connection::Port;
use super::gate::Visitor;
use super::seats::Seats;
use super::{Account, Bounds, Gate, Io, Service, Shown};

const STRANGER_TIME: Duration = Duration::from_secs(5);
/// After a failed `accept`, such as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// The first byte of a TLS handshake.
const TLS_HELLO: u8 = 0x16;

/// Offers `services` to those whom `gate` lets in, until the runtime ends.
pub async fn serve(listener: TcpListener, gate: Gate, services: Vec<Box<dyn Service>>, bounds: Bounds) {
    let (changed, changes) = watch::channel(());
    tokio::spawn(gate.clone().watch(changed));
    let (port, seats) = (Arc::new(Port::new(gate, services, bounds)), Seats::new(bounds));
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let ((seat, closed), port, changes) = (seats.take(), port.clone(), changes.clone());
        tokio::spawn(async move {
            let ended = tokio::select! {
                biased;
                _ = closed => Err(io::Error::other("it had to make room")),
                ended = attend(socket, &port, &seat.0, changes) => ended,
            };
            drop(seat);
            if let Err(error) = ended {
                tracing::debug!(%from, %error, "a connection failed");
            }
        });
        while seats.is_clearing() {
            tokio::task::yield_now().await;
        }
    }
}

async fn greet(socket: TcpStream, gate: &Gate) -> io::Result<(Box<dyn Io>, Shown)> {
    socket.set_nodelay(true)?;
    let Some(tls) = &gate.credentials().tls else { return Ok((Box::new(socket), Shown::Plain)) };
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [TLS_HELLO] {
        // The gate refuses its requests, in words that every gRPC client can show.
        return Ok((Box::new(socket), Shown::Plain));
    }
    tls.get().accept(socket).await.map(|(io, certificate)| (io, Shown::Tls(certificate)))
}

async fn attend(
    socket: TcpStream,
    port: &Port,
    account: &Account,
    mut changes: watch::Receiver<()>,
) -> io::Result<()> {
    changes.mark_unchanged();
    let until = Instant::now() + STRANGER_TIME;
    let (io, shown) = timeout_at(until, greet(socket, &port.gate)).await??;
    let visitor = Visitor::new(shown);
    let withdrawn = async { while changes.changed().await.is_ok() && port.gate.still_admits(&visitor) {} };
    tokio::select! {
        biased;
        () = withdrawn, if !port.gate.is_open() => Err(io::ErrorKind::PermissionDenied.into()),
        ended = port.run(io, &visitor, account) => ended.map_err(io::Error::other),
        Err(late) = timeout_at(until, visitor.admitted.notified()) => Err(late.into()),
    }
}
