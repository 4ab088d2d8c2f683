//! I/O threads (`io-threads`): they own the sockets, and [prepare](crate::server::prepare) requests for the
//! connection thread, which still decides everything.
//!
//! ```text
//! piped     a connection's end of its pipe, on the connection thread
//! pipe      the only state that the two ends share
//! pump      the other end: socket calls, TLS and preparation
//! doorbell  wakes the tasks of another thread, once for all that were ready together
//! ```
//! 1. A socket is read only when its connection asks for input, so every limit on input still holds a client
//!    back.
//! 2. An I/O thread never waits for the disk, and sleeps when it has no work.
//! 3. A connection stays with one thread.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;

use self::doorbell::{Doorbell, Wakers};
pub(in crate::server) use self::piped::Piped;
use self::pump::Pump;
use crate::commands::Table;
use crate::server::dispatch::WORKER_STACK_BYTES;
use crate::server::prepare::Credit;
use crate::server::prepare::{Input, Preparer, View};
use crate::server::remote::Later;
use crate::server::state::Shared;
use crate::store::backend::Backend;

mod doorbell;
mod pipe;
mod piped;
mod pump;

/// The file descriptors of one thread's runtime.
pub(in crate::server) const DESCRIPTORS: usize = 4;

/// A socket, with or without TLS.
pub(in crate::server) trait Stream:
    AsyncRead + AsyncWrite + Unpin + Send + 'static
{
}
impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for S {}

/// A connection's request for input.
struct Demand {
    /// Set if the input should be prepared.
    view: Option<Arc<View>>,
    /// The free space in the connection's query buffer. This many bytes may be read even without credit.
    bytes: usize,
}

type SharedPipe = Arc<Mutex<pipe::Pipe<Demand, Input>>>;
type Opened = (SharedPipe, Box<dyn Stream>);

/// The connection thread's access to one I/O thread.
#[derive(Clone)]
pub(in crate::server) struct Lane {
    doorbell: Rc<Doorbell>,
    opened: UnboundedSender<Opened>,
}

/// An I/O thread's end of its lane: the channels and shared state that the thread starts with.
pub(in crate::server) struct LaneEnd {
    opened: UnboundedReceiver<Opened>,
    to_server: UnboundedSender<Wakers>,
    from_server: UnboundedReceiver<Wakers>,
    credit: Arc<Credit>,
    table: &'static Table,
    /// `None` on a gateway.
    backend: Option<Arc<dyn Backend>>,
}

impl Lane {
    /// Creates `count` lanes, and starts their tasks on the connection thread.
    pub(in crate::server) fn open(shared: &Shared, count: usize) -> Vec<(Self, LaneEnd)> {
        let server = shared.server.borrow();
        let credit = Credit::of(&server.state);
        let (to_server, from_threads) = unbounded_channel();
        shared.spawn(doorbell::answer(from_threads));

        let lane = |_| {
            let (to_thread, from_server) = unbounded_channel();
            let (sender, opened) = unbounded_channel();
            let doorbell = Rc::<Doorbell>::default();
            shared.spawn(doorbell.clone().deliver(to_thread));
            let end = LaneEnd {
                opened,
                to_server: to_server.clone(),
                from_server,
                credit: credit.clone(),
                table: server.state.table,
                backend: if server.keys.is_shared() {
                    None
                } else {
                    server.keys.txn_ref().backend().nonblocking()
                },
            };
            (Self { doorbell, opened: sender }, end)
        };

        (0..count).map(lane).collect()
    }

    /// Hands a stream to the thread.
    pub(in crate::server) fn attach(&self, stream: impl Stream) -> Piped {
        let pipe = SharedPipe::default();
        if self.opened.send((pipe.clone(), Box::new(stream))).is_err() {
            pipe.lock().abandon();
        }
        Piped::new(pipe, self.doorbell.clone())
    }
}

impl LaneEnd {
    /// Serves streams until the lane and its clones are dropped.
    pub(in crate::server) async fn run(mut self, spawn: impl Fn(Later<()>)) {
        let preparer = self.backend.map(|backend| Preparer::new(self.table, backend));
        let pump = Rc::new(Pump::new(self.credit, preparer));
        spawn(Box::pin(pump.doorbell.clone().deliver(self.to_server)));
        spawn(Box::pin(doorbell::answer(self.from_server)));
        while let Some((pipe, stream)) = self.opened.recv().await {
            spawn(Box::pin(pump.clone().serve(pipe, stream)));
        }
    }
}

/// A running I/O thread.
#[derive(Clone)]
pub(in crate::server) struct Thread {
    pub(in crate::server) lane: Lane,
    pub(in crate::server) runtime: Handle,
}

/// All I/O threads. Dropping them waits until they have ended.
#[derive(Default)]
pub(in crate::server) struct Threads {
    threads: Vec<Thread>,
    stops: Vec<(tokio::sync::oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Threads {
    pub(in crate::server) fn start(shared: &Shared, count: usize) -> io::Result<Self> {
        let mut all = Self::default();
        for (lane, end) in Lane::open(shared, count) {
            let (stop, stopped) = tokio::sync::oneshot::channel();
            let (report, started) = std::sync::mpsc::channel();
            let run = move || {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = match runtime.thread_name("nokv-redis-load").enable_io().enable_time().build() {
                    Ok(runtime) => runtime,
                    Err(error) => return drop(report.send(Err(error))),
                };
                drop(report.send(Ok(runtime.handle().clone())));
                let tasks = LocalSet::new();
                tasks.spawn_local(end.run(|task| drop(tokio::task::spawn_local(task))));
                drop(tasks.block_on(&runtime, stopped));
                drop(tasks);
                // A load may be waiting for a disk that hangs.
                runtime.shutdown_background();
            };

            let builder = std::thread::Builder::new().name("nokv-redis-io".to_owned());
            all.stops.push((stop, builder.stack_size(WORKER_STACK_BYTES).spawn(run)?));
            all.threads.push(Thread { lane, runtime: started.recv().map_err(io::Error::other)?? });
        }
        Ok(all)
    }

    /// Returns the thread with the fewest connections. Each connection holds a reference to its thread's
    /// doorbell.
    pub(super) fn pick(&self) -> Option<Thread> {
        self.threads.iter().min_by_key(|thread| Rc::strong_count(&thread.lane.doorbell)).cloned()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        for (stop, thread) in self.stops.drain(..) {
            drop(stop);
            // A panic has been printed already.
            drop(thread.join());
        }
    }
}
