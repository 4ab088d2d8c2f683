//! An outgoing TLS connection, which fails at its next read or write after the server's certificate is
//! revoked.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::pem::revoked;

pub(super) struct Outgoing {
    stream: TlsStream<TcpStream>,
    /// The [`revoked::version`] at which the certificate was last found valid.
    checked: u64,
}

impl Outgoing {
    pub const fn new(stream: TlsStream<TcpStream>) -> Self {
        Self { stream, checked: 0 }
    }

    fn valid_stream(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        let version = revoked::version();
        if version != self.checked {
            if self.stream.get_ref().1.peer_certificates().is_some_and(revoked::is_revoked) {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    "the node's certificate is revoked",
                ));
            }
            self.checked = version;
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Outgoing {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().valid_stream()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Outgoing {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().valid_stream()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().valid_stream()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
