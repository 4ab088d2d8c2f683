//! Where a connection's replies go: into its stream, or to an I/O thread.

use std::io;

use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};

/// The destination of a connection's replies. It takes one buffer at a time, and its futures may be dropped
/// and created again.
pub(in crate::server) trait Output {
    /// Starts on a buffer, and may take its bytes. Returns true if it counts as sent already.
    fn hand_over(&mut self, _out: &mut Vec<u8>, _allowance: usize) -> bool {
        false
    }

    /// Waits until the kernel has more than `sent` bytes of the buffer, and returns how many more.
    fn write(&mut self, out: &[u8], sent: usize) -> impl Future<Output = io::Result<usize>>;

    /// Waits until the kernel has all that counts as sent.
    fn flush(&mut self) -> impl Future<Output = io::Result<()>>;
}

impl<S: AsyncWrite> Output for WriteHalf<S> {
    async fn write(&mut self, out: &[u8], sent: usize) -> io::Result<usize> {
        AsyncWriteExt::write(self, &out[sent..]).await
    }

    fn flush(&mut self) -> impl Future<Output = io::Result<()>> {
        AsyncWriteExt::flush(self)
    }
}
