//! A simulated process: runs blocking code in the simulator's single thread.
//!
//! 1. The code runs as a coroutine with its own stack, and yields to the simulator where it would block. So
//!    does each further thread of the process.
//! 2. A dead process sends nothing more, and all its tasks end. Messages that it has already sent may still
//!    arrive.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::future::{Either, select};
use generator::Gn;
use nokv_client::{BlockingNet, BoxedTask, Client, Cluster, ClusterOptions, Net, Unreachable};
use nokv_proto::attached::is_index_entry;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Request, Response, Run};
use nokv_sim::SimNet;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

const STACK_WORDS: usize = 512 << 10;
/// The requests of a process that does not die by itself.
pub const IMMORTAL: u64 = u64::MAX;

pub fn options() -> ClusterOptions {
    ClusterOptions { deadline_ms: 3_000, try_ms: 1_000, ..ClusterOptions::default() }
}

struct Life {
    net: SimNet,
    /// It is dead at 0.
    requests_left: AtomicU64,
    died: Notify,
    /// Resumes the coroutine that is running.
    waker: Mutex<Waker>,
    /// While this is set, its writes stay in the network, and look lost.
    delayed: Mutex<Option<Vec<(String, Request)>>>,
    /// Whether its writes to the expiry index hang.
    delays_index: AtomicBool,
    /// The responses to coprocessor requests that are sent now arrive this many milliseconds late.
    lag_ms: AtomicU64,
    /// The same for news of the message bus.
    bus_lag_ms: AtomicU64,
    /// The same for timestamps.
    time_lag_ms: AtomicU64,
    /// The same for scans.
    scan_lag_ms: AtomicU64,
    /// The same for the change feed.
    feed_lag_ms: AtomicU64,
    /// Until then, requests and responses lie in their sockets.
    cut_until_ms: AtomicU64,
    /// The store that it cannot reach, or 0.
    lost_store: AtomicU64,
    /// A cut until then begins with the next attempt to commit.
    planned_cut_ms: AtomicU64,
    /// Until then, none of its threads and tasks runs.
    paused_until_ms: AtomicU64,
    /// Added to the expiry of its attempts, as if the leaders' clocks were wrong.
    expiry_shift_ms: AtomicI64,
    trace: Mutex<Option<Trace>>,
    /// The number of traces that were started.
    traces: AtomicU64,
}

/// The requests of a process.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    /// The longest chain of answered requests in which each was sent after the response to the one before.
    pub rounds: u64,
    /// The number of requests of each kind.
    pub requests: BTreeMap<String, u64>,
}

impl Trace {
    /// Counts a request, and returns its round. No unit waits for the message bus, a probe or a snapshot pin.
    fn note(&mut self, command: &Command) -> Option<u64> {
        if matches!(command, Command::Listen(_) | Command::Post(_) | Command::Hold(_) | Command::Status(_)) {
            return None;
        }
        *self.requests.entry(format!("{command:?}").split('(').next()?.to_owned()).or_default() += 1;
        Some(self.rounds + 1)
    }
}

#[derive(Clone)]
pub struct Process(Arc<Life>);

/// It goes on when it is sent a unit, and unwinds when it is sent nothing.
struct Stack(Box<dyn FnMut(Option<()>) -> Option<()> + Send>);

impl Stack {
    fn new(code: impl FnOnce() + Send + 'static) -> Self {
        let mut generator = Gn::new_opt(STACK_WORDS, code);
        Self(Box::new(move |sent| generator.raw_send(sent)))
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // The generator's own way to cancel swaps the panic hook, which all tests share.
        if !std::thread::panicking() {
            self.0(None);
        }
    }
}

impl Process {
    /// Runs `main` in a new process, which dies right after it has sent so many `requests`. Then it gives
    /// `None`.
    pub async fn run<T: Send + 'static>(
        net: &SimNet,
        addresses: &[String],
        requests: u64,
        main: impl FnOnce(Client<Self>) -> T + Send + 'static,
    ) -> Option<T> {
        let (died, waker) = (Notify::new(), Mutex::new(Waker::noop().clone()));
        let process = Self(Arc::new(Life {
            net: net.clone(),
            requests_left: requests.into(),
            died,
            waker,
            delayed: Mutex::default(),
            delays_index: AtomicBool::new(false),
            lag_ms: AtomicU64::new(0),
            bus_lag_ms: AtomicU64::new(0),
            time_lag_ms: AtomicU64::new(0),
            scan_lag_ms: AtomicU64::new(0),
            feed_lag_ms: AtomicU64::new(0),
            cut_until_ms: AtomicU64::new(0),
            lost_store: AtomicU64::new(0),
            planned_cut_ms: AtomicU64::new(0),
            paused_until_ms: AtomicU64::new(0),
            expiry_shift_ms: AtomicI64::new(0),
            trace: Mutex::default(),
            traces: AtomicU64::new(0),
        }));
        let client = Client::on(Cluster::new(process.clone(), addresses, options()));
        let result = process.while_alive(process.coroutine(move || main(client))).await;
        process.kill();
        result
    }

    /// Starts another thread of this process.
    pub fn start_thread(&self, work: impl FnOnce() + Send + 'static) {
        let process = self.clone();
        self.spawn(Box::pin(async move { process.coroutine(work).await }));
    }

    async fn coroutine<T: Send + 'static>(&self, code: impl FnOnce() -> T + Send + 'static) -> T {
        let (give, mut given) = oneshot::channel();
        let mut stack = Stack::new(move || drop(give.send(code())));
        let resumed = poll_fn(|context| {
            self.0.waker.lock().clone_from(context.waker());
            stack.0(Some(()));
            given.try_recv().map_or(Poll::Pending, Poll::Ready)
        });
        resumed.await
    }

    pub fn start_trace(&self) {
        self.0.traces.fetch_add(1, Ordering::Relaxed);
        *self.0.trace.lock() = Some(Trace::default());
    }

    /// The requests since [`Process::start_trace`].
    pub fn trace(&self) -> Trace {
        self.0.trace.lock().clone().expect("a trace was started")
    }

    pub fn set_lag(&self, ms: u64) {
        self.0.lag_ms.store(ms, Ordering::Relaxed);
    }

    pub fn set_bus_lag(&self, ms: u64) {
        self.0.bus_lag_ms.store(ms, Ordering::Relaxed);
    }

    pub fn set_time_lag(&self, ms: u64) {
        self.0.time_lag_ms.store(ms, Ordering::Relaxed);
    }

    pub fn set_scan_lag(&self, ms: u64) {
        self.0.scan_lag_ms.store(ms, Ordering::Relaxed);
    }

    pub fn set_feed_lag(&self, ms: u64) {
        self.0.feed_lag_ms.store(ms, Ordering::Relaxed);
    }

    pub fn lose_store(&self, store: u64) {
        self.0.lost_store.store(store, Ordering::Relaxed);
    }

    pub fn cut_off(&self, ms: u64) {
        self.0.cut_until_ms.store(self.now_ms() + ms, Ordering::Relaxed);
    }

    pub fn cut_off_at_next_commit(&self, ms: u64) {
        self.0.planned_cut_ms.store(self.now_ms() + ms, Ordering::Relaxed);
    }

    pub fn pause(&self, ms: u64) {
        self.0.paused_until_ms.store(self.now_ms() + ms, Ordering::Relaxed);
    }

    pub fn shift_expiries(&self, ms: i64) {
        self.0.expiry_shift_ms.store(ms, Ordering::Relaxed);
    }

    fn time_until(&self, end_ms: &AtomicU64) -> Option<u64> {
        end_ms.load(Ordering::Relaxed).checked_sub(self.now_ms()).filter(|ms| *ms > 0)
    }

    /// A request that is sent during a cut arrives after it, even if nobody waits for it any more.
    async fn transmit(&self, address: &str, request: Request) -> Result<Response, Unreachable> {
        let response = match self.time_until(&self.0.cut_until_ms) {
            None => self.0.net.call(address, request).await,
            Some(ms) => {
                let (net, address, (give, given)) =
                    (self.0.net.clone(), address.to_owned(), oneshot::channel());
                self.0.net.spawn(Box::pin(async move {
                    net.sleep(ms).await;
                    drop(give.send(net.call(&address, request).await));
                }));
                given.await.expect("a response")
            }
        };
        if let Some(ms) = self.time_until(&self.0.cut_until_ms) {
            self.sleep(ms).await;
        }
        response
    }

    pub fn delay_writes(&self) {
        *self.0.delayed.lock() = Some(Vec::new());
    }

    pub fn delay_index_writes(&self) {
        self.0.delays_index.store(true, Ordering::Relaxed);
    }

    /// Lets new writes pass. Gives the delivery of those that were delayed.
    pub fn end_delay(&self) -> impl Future<Output = usize> + use<> {
        let (delayed, net) = (self.0.delayed.lock().take().unwrap_or_default(), self.0.net.clone());
        async move {
            for (address, request) in &delayed {
                net.call(address, request.clone()).await.expect("the store runs");
            }
            delayed.len()
        }
    }

    pub fn kill(&self) {
        self.0.requests_left.store(0, Ordering::Relaxed);
        self.0.died.notify_waiters();
    }

    fn is_dead(&self) -> bool {
        self.0.requests_left.load(Ordering::Relaxed) == 0
    }

    async fn while_alive<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        if self.is_dead() {
            return None;
        }
        let mut work = pin!(work);
        let unpaused = poll_fn(|context| {
            let Some(ms) = self.time_until(&self.0.paused_until_ms) else {
                return work.as_mut().poll(context);
            };
            let (net, waker) = (self.0.net.clone(), context.waker().clone());
            self.0.net.spawn(Box::pin(async move {
                // The threads resume in any order.
                net.sleep(ms + net.random() % 3).await;
                waker.wake();
            }));
            Poll::Pending
        });
        match select(pin!(self.0.died.notified()), unpaused).await {
            Either::Left(_) => None,
            Either::Right((result, _)) => Some(result),
        }
    }
}

impl Net for Process {
    async fn call(&self, address: &str, mut request: Request) -> Result<Response, Unreachable> {
        if self.is_dead()
            || address.starts_with(&format!("store-{}:", self.0.lost_store.load(Ordering::Relaxed)))
        {
            return pending().await;
        }
        if let Some(Command::Write(write)) = &request.command
            && self.0.delays_index.load(Ordering::Relaxed)
            && write.mutations.iter().any(|mutation| is_index_entry(&mutation.key))
        {
            return pending().await;
        }
        if request.expires_ms != 0 {
            self.0.cut_until_ms.fetch_max(self.0.planned_cut_ms.load(Ordering::Relaxed), Ordering::Relaxed);
            let shift_ms = self.0.expiry_shift_ms.load(Ordering::Relaxed);
            request.expires_ms = request.expires_ms.saturating_add_signed(shift_ms);
        }
        if matches!(request.command, Some(Command::Write(_) | Command::Run(Run { writes: true, .. })))
            && let Some(delayed) = &mut *self.0.delayed.lock()
        {
            delayed.push((address.to_owned(), request));
            return Err(Unreachable { sent: true, why: "no answer".to_owned() });
        }
        if self.0.requests_left.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.kill();
        }
        let lag_ms = match request.command {
            Some(Command::Run(_)) => self.0.lag_ms.load(Ordering::Relaxed),
            Some(Command::Listen(_)) => self.0.bus_lag_ms.load(Ordering::Relaxed),
            Some(Command::Time(_)) => self.0.time_lag_ms.load(Ordering::Relaxed),
            Some(Command::Scan(_) | Command::CountKeys(_)) => self.0.scan_lag_ms.load(Ordering::Relaxed),
            Some(Command::Changes(_)) => self.0.feed_lag_ms.load(Ordering::Relaxed),
            _ => 0,
        };
        let round = self.0.trace.lock().as_mut().and_then(|trace| trace.note(request.command.as_ref()?));
        let traces = self.0.traces.load(Ordering::Relaxed);
        let response = self.transmit(address, request).await;
        if lag_ms > 0 {
            self.sleep(lag_ms).await;
        }
        // A request of an earlier trace is no round of this one.
        let round = round.filter(|_| traces == self.0.traces.load(Ordering::Relaxed));
        if let Some((trace, round)) = self.0.trace.lock().as_mut().zip(round) {
            trace.rounds = trace.rounds.max(round);
        }
        response
    }

    fn has_one_cluster(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        self.0.net.now_ms()
    }

    async fn sleep(&self, ms: u64) {
        self.0.net.sleep(ms).await;
    }

    fn random(&self) -> u64 {
        self.0.net.random()
    }

    fn spawn(&self, job: BoxedTask) {
        let process = self.clone();
        self.0.net.spawn(Box::pin(async move {
            process.while_alive(job).await;
        }));
    }
}

impl BlockingNet for Process {
    fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let waker = self.0.waker.lock().clone();
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                // This wait may have used up the wake-up of an outer one.
                waker.wake();
                return result;
            }
            #[expect(deprecated, reason = "the scoped form cannot be passed through the code under test")]
            if generator::yield_::<(), ()>(()).is_none() {
                resume_unwind(Box::new(generator::Error::Cancel));
            }
        }
    }
}
