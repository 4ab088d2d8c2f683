//! A TCP socket that records when it last moved a byte, and that the request which uses it can reset.

use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The connection's task reads and writes one clone, and the request watches another.
#[derive(Clone)]
pub(super) struct Socket {
    state: Arc<Mutex<State>>,
    /// The peer is a proxy that reads the requests, and forwards them.
    pub(super) is_forwarded: bool,
}

struct State {
    /// `None` after a reset.
    stream: Option<TcpStream>,
    progress_at: Instant,
    /// The kernel did not accept the last write.
    is_write_blocked: bool,
    /// Wakes the connection's task.
    waker: Waker,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, is_forwarded: bool) -> Self {
        // Otherwise the kernel accepts megabytes at once, and their progress is invisible. The option does
        // not limit the bytes in flight. Without it, a slow upload relies on its longer timeout.
        #[cfg(any(target_os = "android", target_os = "linux"))]
        if let Err(error) = SockRef::from(&stream).set_tcp_notsent_lowat(64 << 10) {
            tracing::debug!(%error, "cannot limit the unsent bytes of a socket");
        }
        let state = State {
            stream: Some(stream),
            progress_at: Instant::now(),
            is_write_blocked: false,
            waker: Waker::noop().clone(),
        };
        Self { state: Arc::new(Mutex::new(state)), is_forwarded }
    }

    /// Returns once no byte has moved for `time`, counted from now at the earliest.
    pub(super) async fn silence(&self, time: Duration) {
        let mut end = Instant::now() + time;
        while end > Instant::now() {
            tokio::time::sleep_until(end).await;
            end = self.state.lock().progress_at + time;
        }
    }

    pub(super) fn is_write_blocked(&self) -> bool {
        self.state.lock().is_write_blocked
    }

    /// Closes the connection at once. After an orderly close, the kernel would go on sending what it has buffered.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        if let Some(stream) = state.stream.take()
            && let Err(error) = SockRef::from(&stream).set_linger(Some(Duration::ZERO))
        {
            tracing::debug!(%error, "cannot reset a connection");
        }
        state.waker.wake_by_ref();
    }

    fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<Result<T>>,
    ) -> Poll<Result<T>> {
        let mut state = self.state.lock();
        let Some(stream) = &mut state.stream else {
            return Poll::Ready(Err(ErrorKind::ConnectionAborted.into()));
        };
        let polled = operation(Pin::new(stream), cx);
        match polled {
            Poll::Ready(_) => state.progress_at = Instant::now(),
            Poll::Pending => state.waker.clone_from(cx.waker()),
        }
        polled
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        self.poll(cx, |stream, cx| stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let polled = self.poll(cx, |stream, cx| stream.poll_write_vectored(cx, slices));
        self.state.lock().is_write_blocked = polled.is_pending();
        polled
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// TCP has nothing to flush, and a flush is no progress.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.poll(cx, AsyncWrite::poll_shutdown)
    }
}
