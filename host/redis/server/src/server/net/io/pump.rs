//! An I/O thread's task for each connection: it moves bytes between the socket and the pipe, and prepares
//! requests.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::ReadBuf;

use super::doorbell::Doorbell;
use super::pipe::End;
use super::{Credit, Demand, SharedPipe, Stream};
use crate::server::clock::now_ms;
use crate::server::dispatch::Loader;
use crate::server::prepare::{Framer, Input, Preparation, Preparer, Progress};
use crate::server::request::ALLOWANCE_BYTES_MAX;

/// The most block loads that one I/O thread runs at once.
const LOADERS: usize = 4;
const READ_BYTES_MAX: usize = 128 << 10;
/// After writing this much, a connection lets the others run.
const TURN_BYTES: usize = 1 << 20;
/// For how long preparation may hold input back. A longer wait must be on the connection thread, which
/// watches it.
const HOLD_MAX: Duration = Duration::from_millis(50);

/// What the connections of one I/O thread share.
pub(super) struct Pump {
    pub(super) doorbell: Rc<Doorbell>,
    credit: Arc<Credit>,
    buffer: RefCell<Vec<u8>>,
    preparer: Option<RefCell<Preparer>>,
    loader: Loader,
}

/// Tells the connection when its pump ends, even by a panic.
struct Attached<'p>(&'p Pump, &'p SharedPipe);

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        self.0.doorbell.ring(self.1.lock().abandon());
    }
}

impl Pump {
    pub(super) fn new(credit: Arc<Credit>, preparer: Option<Preparer>) -> Self {
        Self {
            doorbell: Rc::default(),
            buffer: RefCell::new(vec![0; READ_BYTES_MAX]),
            preparer: preparer.map(RefCell::new),
            loader: Loader::new(LOADERS, credit.pool.clone()),
            credit,
        }
    }

    /// Serves a stream until its connection closes the pipe.
    pub(super) async fn serve(self: Rc<Self>, pipe: SharedPipe, stream: Box<dyn Stream>) {
        let _attached = Attached(&self, &pipe);
        let stream = RefCell::new(stream);
        let demand = Cell::new(None);
        let mut outbox = Outbox::default();

        let mut receiving = pin!(async {
            let mut framer = Framer::default();
            loop {
                let Demand { view, bytes } =
                    poll_fn(|_| demand.take().map_or(Poll::Pending, Poll::Ready)).await;
                let (len, end) = poll_fn(|cx| self.poll_read(cx, &mut **stream.borrow_mut(), bytes)).await;
                let input = match &self.preparer {
                    // The last requests of a client that has left must not fall behind those of others.
                    Some(preparer) if end.is_none() => {
                        let mut job = framer.feed(
                            &self.buffer.borrow()[..len],
                            view,
                            preparer.borrow().table,
                            &self.credit,
                        );
                        self.prepare(preparer, &mut job).await;
                        job.finish()
                    }
                    _ => Input::new(self.buffer.borrow()[..len].to_vec(), 0, &self.credit),
                };
                self.doorbell.ring(pipe.lock().deliver((len > 0).then_some(input), end));
            }
        });

        poll_fn(|cx| {
            let (is_open, new) = pipe.lock().take_work(cx.waker(), &mut outbox.buffers);
            if !is_open {
                outbox.close(cx, &mut **stream.borrow_mut());
                return Poll::Ready(());
            }
            let sent = outbox.send(cx, &mut **stream.borrow_mut());
            if sent != Ok(0) {
                self.doorbell.ring(pipe.lock().note_sent(sent));
            }
            demand.set(new.or(demand.take()));
            receiving.as_mut().poll(cx)
        })
        .await;
    }

    /// Reads what has arrived into the thread's buffer, and returns its length.
    fn poll_read(
        &self,
        cx: &mut Context<'_>,
        stream: &mut dyn Stream,
        room: usize,
    ) -> Poll<(usize, Option<End>)> {
        let mut buffer = self.buffer.borrow_mut();
        let mut buffer = ReadBuf::new(&mut buffer[..self.credit.room().max(room).min(READ_BYTES_MAX)]);
        // TLS yields one record at a time. After a short read, the runtime makes no further system call.
        while buffer.remaining() > 0 {
            let len = buffer.filled().len();
            match Pin::new(&mut *stream).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if buffer.filled().len() > len => {}
                Poll::Ready(end) => return Poll::Ready((len, Some(end.map_err(|error| error.kind())))),
                Poll::Pending if len == 0 => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready((buffer.filled().len(), None))
    }

    /// Runs `job` step by step, loading the blocks that it misses, for about `HOLD_MAX` at most.
    async fn prepare(&self, preparer: &RefCell<Preparer>, job: &mut Preparation) {
        let mut deadline = None;
        loop {
            let progress = preparer.borrow_mut().step(job, now_ms(), &self.credit);
            if progress == Progress::Done {
                return;
            }
            let now = Instant::now();
            let deadline = *deadline.get_or_insert(now + HOLD_MAX);
            if now >= deadline {
                return;
            } else if progress == Progress::More {
                tokio::task::yield_now().await;
            } else {
                let load = self
                    .loader
                    .load(std::mem::take(&mut job.fetch), |work| drop(tokio::task::spawn_blocking(work)));
                let Ok(Some(fetch)) = tokio::time::timeout_at(deadline.into(), load).await else { return };
                job.fetch = fetch;
            }
        }
    }
}

/// The output of one connection.
#[derive(Default)]
struct Outbox {
    buffers: VecDeque<Vec<u8>>,
    /// The written part of the first buffer.
    written: usize,
    /// The written bytes that have not been reported to the connection yet.
    unreported: usize,
    /// A write has failed. Later output is discarded, because it would follow a gap.
    has_failed: bool,
}

impl Outbox {
    /// Writes what the socket takes now, and returns the bytes to report as sent.
    fn send(&mut self, cx: &mut Context<'_>, stream: &mut dyn Stream) -> Result<usize, ErrorKind> {
        if self.has_failed || (self.buffers.is_empty() && self.unreported == 0) {
            self.buffers.clear();
            return Ok(0);
        }
        let kept = match self.poll_send(cx, stream) {
            Poll::Ready(Ok(())) => 0,
            // TLS may still buffer bytes, so leave one byte unreported until the flush completes.
            Poll::Pending => self.unreported.min(1),
            Poll::Ready(Err(error)) => {
                *self = Self { has_failed: true, ..Self::default() };
                return Err(error.kind());
            }
        };
        Ok(std::mem::replace(&mut self.unreported, kept) - kept)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, stream: &mut dyn Stream) -> Poll<io::Result<()>> {
        while let Some(buffer) = self.buffers.front() {
            if self.unreported >= TURN_BYTES {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let bytes = ready!(Pin::new(&mut *stream).poll_write(cx, &buffer[self.written..]))?;
            if bytes == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            self.written += bytes;
            self.unreported += bytes;
            if self.written == buffer.len() {
                self.buffers.pop_front();
                self.written = 0;
            }
        }
        Pin::new(stream).poll_flush(cx)
    }

    /// Discards the output. Small buffers get one attempt, as they would have had on the connection thread.
    fn close(&mut self, cx: &mut Context<'_>, stream: &mut dyn Stream) {
        self.buffers
            .truncate(self.buffers.iter().take_while(|buffer| buffer.len() <= ALLOWANCE_BYTES_MAX).count());
        // Nobody is left to learn of an error.
        let _ = (self.send(cx, stream), Pin::new(stream).poll_shutdown(cx));
    }
}
