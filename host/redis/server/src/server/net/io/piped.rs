//! A connection's end of its pipe, which stands in for the socket.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::doorbell::Doorbell;
use super::{Demand, SharedPipe};
use crate::server::connection::Output;
use crate::server::prepare::{Input, Lookahead};

/// The connection's handle to a socket that an I/O thread owns. Dropping it closes the socket.
pub(in crate::server) struct Piped {
    pipe: SharedPipe,
    doorbell: Rc<Doorbell>,
    /// Input that has been read in part.
    input: Cell<Option<Input>>,
    pub(in crate::server) lookahead: RefCell<Lookahead>,
    /// The bytes of the last buffer that are not yet reported as sent.
    unreported: Cell<usize>,
}

impl Piped {
    pub(super) fn new(pipe: SharedPipe, doorbell: Rc<Doorbell>) -> Self {
        Self {
            pipe,
            doorbell,
            input: Cell::default(),
            lookahead: RefCell::default(),
            unreported: Cell::new(0),
        }
    }

    /// Waits until fewer than `bytes` are unsent, and returns their number.
    async fn unsent_below(&self, bytes: usize) -> io::Result<usize> {
        poll_fn(|cx| {
            let (unsent, pump) = self.pipe.lock().poll_unsent(cx.waker(), bytes);
            self.doorbell.ring(pump);
            unsent.map_err(io::Error::from)
        })
        .await
    }
}

impl Drop for Piped {
    fn drop(&mut self) {
        self.doorbell.ring(self.pipe.lock().close());
    }
}

impl AsyncRead for &Piped {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut input = if let Some(input) = self.input.take() {
            input
        } else {
            let demand = || Demand { view: self.lookahead.borrow().next_view(), bytes: buffer.remaining() };
            let (next, pump) = self.pipe.lock().poll_input(cx.waker(), demand);
            self.doorbell.ring(pump);
            match ready!(next) {
                Ok(input) => input,
                Err(end) => return Poll::Ready(end.map_err(io::Error::from)),
            }
        };
        self.lookahead.borrow_mut().take_from(&mut input);
        buffer.put_slice(input.read(buffer.remaining()));
        self.input.set(Some(input).filter(|input| !input.is_empty()));
        Poll::Ready(Ok(()))
    }
}

impl Output for &Piped {
    /// Queues `out` for the I/O thread. One buffer within the client's allowance counts as sent at once,
    /// which saves a wake-up for each reply.
    fn hand_over(&mut self, out: &mut Vec<u8>, allowance: usize) -> bool {
        let is_small = out.capacity() <= allowance;
        self.unreported.set(out.len());
        let (was_drained, pump) = self.pipe.lock().push_output(std::mem::take(out));
        self.doorbell.ring(pump);
        is_small && was_drained
    }

    async fn write(&mut self, _: &[u8], _: usize) -> io::Result<usize> {
        let unsent = self.unsent_below(self.unreported.get()).await?;
        Ok(self.unreported.replace(unsent) - unsent)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.unsent_below(1).await.map(drop)
    }
}
