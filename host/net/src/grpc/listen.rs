//! A store's connections, from the handshake until their credentials are withdrawn.
//!
//! 1. Every request of every service passes the [`Gate`], and then carries its [`crate::Caller`].
//! 2. With TLS, a connection is a stranger until one of its requests is let in. Strangers are bounded in time and number. The
//!    oldest one makes room for a new one, so silent connections keep nobody out.
//! 3. A connection is closed, with all its streams, when its certificate or one of its tokens no longer counts as it did.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use super::gate::Visitor;
use super::{CONNECTION_WINDOW_BYTES, Gate, Io, STREAM_WINDOW_BYTES, Shown};

const STRANGERS_MAX: usize = 256;
const STRANGER_TIME: Duration = Duration::from_secs(5);
/// After a failed `accept`, such as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// The first byte of a TLS handshake.
const TLS_HELLO: u8 = 0x16;

/// Serves `routes` to those whom `gate` lets in, until the runtime ends.
pub async fn serve(listener: TcpListener, gate: Gate, routes: Routes) {
    let (changed, changes) = watch::channel(());
    let (ready, incoming) = mpsc::channel(STRANGERS_MAX);
    tokio::spawn(gate.clone().watch(changed));
    tokio::spawn(accept(listener, gate.clone(), changes, ready));
    let gate = Arc::new(gate);
    let admit = move |mut request: Request<()>| {
        let visitor = request.extensions_mut().remove::<Arc<Visitor>>();
        let visitor = visitor.ok_or_else(|| Status::internal("a request without a connection"))?;
        let caller = gate.admit(&visitor, request.metadata()).map_err(Status::unauthenticated)?;
        visitor.admitted.notify_one();
        request.metadata_mut().remove("authorization");
        request.extensions_mut().insert(caller);
        Ok(request)
    };
    let mut server = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .layer(InterceptorLayer::new(admit));
    if let Err(error) = server.add_routes(routes).serve_with_incoming(ReceiverStream::new(incoming)).await {
        tracing::error!(%error, "the network of the store ends");
    }
}

async fn accept(
    listener: TcpListener,
    gate: Gate,
    changes: watch::Receiver<()>,
    ready: mpsc::Sender<io::Result<Accepted>>,
) {
    // A stranger leaves when its sender is dropped.
    let mut strangers: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        strangers.retain(|stranger| !stranger.is_closed());
        if strangers.len() >= STRANGERS_MAX {
            strangers.pop_front();
        }
        let (place, evicted) = oneshot::channel();
        strangers.push_back(place);
        let (greeting, ready) = (greet(socket, gate.clone(), changes.clone(), evicted), ready.clone());
        tokio::spawn(async move {
            match greeting.await {
                Ok(accepted) => drop(ready.send(Ok(accepted)).await),
                Err(error) => tracing::debug!(%from, %error, "a handshake failed"),
            }
        });
    }
}

async fn greet(
    socket: TcpStream,
    gate: Gate,
    mut changes: watch::Receiver<()>,
    evicted: oneshot::Receiver<()>,
) -> io::Result<Accepted> {
    socket.set_nodelay(true)?;
    let Some(tls) = &gate.credentials().tls else {
        let visitor = Arc::new(Visitor::new(Shown::Plain));
        return Ok(Accepted {
            io: Box::new(socket),
            visitor,
            welcome: Some(Box::pin(std::future::pending())),
        });
    };
    changes.mark_unchanged();
    let mut as_stranger = Box::pin(timeout(STRANGER_TIME, evicted));
    let handshake = async {
        let mut first = [0];
        socket.peek(&mut first).await?;
        if first != [TLS_HELLO] {
            // The gate refuses its requests, in words that every gRPC client can show.
            return Ok((Box::new(socket) as Box<dyn Io>, Shown::Plain));
        }
        tls.get().accept(socket).await.map(|(io, certificate)| (io, Shown::Tls(certificate)))
    };
    let (io, shown) = tokio::select! {
        shaken = handshake => shaken?,
        _ = &mut as_stranger => return Err(io::ErrorKind::TimedOut.into()),
    };
    let visitor = Arc::new(Visitor::new(shown));
    let watched = visitor.clone();
    let welcome = async move {
        let is_admitted = async {
            tokio::select! {
                biased;
                () = watched.admitted.notified() => true,
                _ = as_stranger => false,
            }
        };
        let withdrawn = async { while changes.changed().await.is_ok() && gate.still_admits(&watched) {} };
        tokio::select! {
            false = is_admitted => {}
            () = withdrawn => {}
        }
    };
    Ok(Accepted { io, visitor, welcome: Some(Box::pin(welcome)) })
}

/// A connection after its handshake.
struct Accepted {
    io: Box<dyn Io>,
    visitor: Arc<Visitor>,
    /// Ends when the connection has to; `None` from then on.
    welcome: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Accepted {
    /// The socket, for as long as the visitor is welcome.
    fn io(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut dyn Io>> {
        self.welcome.take_if(|welcome| welcome.as_mut().poll(cx).is_ready());
        match self.welcome {
            Some(_) => Ok(Pin::new(&mut *self.io)),
            None => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = Arc<Visitor>;

    fn connect_info(&self) -> Arc<Visitor> {
        self.visitor.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(cx)?.poll_shutdown(cx)
    }
}
