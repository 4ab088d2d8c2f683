//! A client socket, driven by the runtime but also accessible to code that blocks the runtime's thread.
//!
//! Such code can use [`Socket::plain`] for non-blocking I/O that ignores the runtime's readiness state. The
//! runtime picks up any remaining data when it resumes.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::{RecursiveRwLock, RecursiveRwLockReadGuard};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::runtime::Handle;

/// A TCP or Unix stream.
#[derive(Debug)]
enum Stream {
    Tcp(TcpStream),
    #[cfg(unix)]
    Unix(UnixStream),
}

/// A socket that the connection, or its I/O thread, shares with the client. The lock is never held during a
/// wait.
#[derive(Debug, Clone)]
pub struct Socket(Arc<RecursiveRwLock<Stream>>);

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        Self(Arc::new(Stream::Tcp(stream).into()))
    }
}

#[cfg(unix)]
impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        Self(Arc::new(Stream::Unix(stream).into()))
    }
}

/// Direct non-blocking access to the socket, bypassing the async runtime: see [`Socket::plain`].
pub struct Plain<'s>(RecursiveRwLockReadGuard<'s, Stream>);

impl Plain<'_> {
    /// The non-blocking socket.
    pub fn socket(&self) -> SockRef<'_> {
        match &*self.0 {
            Stream::Tcp(stream) => SockRef::from(stream),
            #[cfg(unix)]
            Stream::Unix(stream) => SockRef::from(stream),
        }
    }
}

impl Socket {
    /// Accesses the socket directly, bypassing the async runtime. `Read` and `Write` return
    /// [`io::ErrorKind::WouldBlock`] instead of blocking.
    pub fn plain(&self) -> Plain<'_> {
        Plain(self.0.read())
    }

    /// The file descriptor, or -1 on platforms without one.
    pub fn number(&self) -> i64 {
        #[cfg(unix)]
        return i64::from(std::os::fd::AsRawFd::as_raw_fd(&*self.plain().socket()));
        #[cfg(not(unix))]
        return -1;
    }

    /// Returns whether the runtime has seen the peer close its side. There may still be unread input.
    pub(in crate::server) fn is_read_closed(&self) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        let ready = match &*self.0.read() {
            Stream::Tcp(stream) => pin!(stream.ready(Interest::READABLE)).poll(context),
            #[cfg(unix)]
            Stream::Unix(stream) => pin!(stream.ready(Interest::READABLE)).poll(context),
        };
        matches!(ready, Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }

    /// Returns whether the peer has closed its side. Unlike [`Socket::is_read_closed`], this asks the kernel.
    /// Only Linux reports a close behind unread input.
    pub(in crate::server) fn probe_close(&self) -> bool {
        let plain = self.plain();
        #[cfg(target_os = "linux")]
        {
            use rustix::event::{PollFd, PollFlags, Timespec, poll};
            poll(&mut [PollFd::new(&*plain.socket(), PollFlags::RDHUP)], Some(&Timespec::default())) == Ok(1)
        }
        #[cfg(not(target_os = "linux"))]
        plain
            .socket()
            .peek(&mut [std::mem::MaybeUninit::uninit()])
            .map_or_else(|error| error.kind() == io::ErrorKind::ConnectionReset, |bytes| bytes == 0)
    }

    /// Registers the socket with another runtime. It must have no clones.
    pub(in crate::server) fn move_to(self, runtime: &Handle) -> io::Result<Self> {
        let _context = runtime.enter();
        match Arc::into_inner(self.0).ok_or(io::ErrorKind::ResourceBusy)?.into_inner() {
            Stream::Tcp(stream) => TcpStream::from_std(stream.into_std()?).map(Self::from),
            #[cfg(unix)]
            Stream::Unix(stream) => UnixStream::from_std(stream.into_std()?).map(Self::from),
        }
    }

    fn with<T>(&self, run: impl FnOnce(Pin<&mut dyn Both>) -> T) -> T {
        match &mut *self.0.write() {
            Stream::Tcp(stream) => run(Pin::new(stream)),
            #[cfg(unix)]
            Stream::Unix(stream) => run(Pin::new(stream)),
        }
    }
}

trait Both: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Both for S {}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.with(|stream| stream.poll_write(cx, bytes)) {
            // A socket takes more data long before it is reported as writable. That shows that its client
            // still reads.
            Poll::Pending => match self.plain().socket().send(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
                sent => Poll::Ready(sent),
            },
            ready => ready,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(cx))
    }
}

#[cfg(all(test, unix))]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn is_read_closed_sees_a_close_behind_unread_input() {
        let (near, mut far) = UnixStream::pair().expect("a socket pair");
        far.write_all(b"PING").await.expect("a write");
        near.readable().await.expect("input");
        let socket = Socket::from(near);
        assert!(!socket.is_read_closed() && !socket.probe_close());
        far.shutdown().await.expect("a shutdown");
        assert_eq!(socket.probe_close(), cfg!(target_os = "linux"));
        tokio::task::yield_now().await;
        assert!(socket.is_read_closed());
    }
}
