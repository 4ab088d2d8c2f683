//! Clients of a simulated cluster: the real ones, many of them in this thread.
//!
//! ```text
//! client -> SimNet: call, sleep, spawn -> Clients -> World -> Clients -> client
//! ```
//! 1. A store that is down refuses at once, and one that dies resets its connections: as over TCP.
//! 2. A request that commits arrives twice only if its connection breaks: see [`Net::call`].

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_channel::oneshot;
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use nokv_client::{Cluster, ClusterOptions, Job, Net, Unreachable};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Request, Response};

use crate::rng::Rng;
use crate::world::{Call, World};

type Answer = Result<Response, Unreachable>;

fn reset() -> Unreachable {
    Unreachable { sent: true, why: "connection reset".to_owned() }
}

#[derive(Default)]
struct Shared {
    now: u64,
    /// Of the stores, in the order of their numbers.
    addresses: Vec<String>,
    rng: Option<Rng>,
    calls: Vec<(u64, Request, oneshot::Sender<Answer>)>,
    timers: BTreeMap<(u64, u64), oneshot::Sender<()>>,
    jobs: Vec<Job>,
    count: u64,
}

/// The world of one client.
#[derive(Clone)]
pub struct SimNet {
    shared: Arc<Mutex<Shared>>,
    /// Prewrites and commits that still get out. After them nothing does.
    steps_left: Option<Arc<AtomicU64>>,
}

impl SimNet {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn client(&self, options: ClusterOptions) -> Cluster<Self> {
        let addresses = self.shared().addresses.clone();
        Cluster::new(self.clone(), &addresses, options)
    }

    /// The same world for a client that falls silent after so many prewrites and commits.
    pub(crate) fn dying_after(&self, steps: u64) -> Self {
        Self { shared: self.shared.clone(), steps_left: Some(Arc::new(AtomicU64::new(steps))) }
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.steps_left.as_ref().is_some_and(|left| left.load(Ordering::Relaxed) == 0)
    }
}

impl Net for SimNet {
    async fn call(&self, address: &str, request: Request) -> Answer {
        if self.is_dead() {
            return Err(Unreachable { sent: false, why: "the client is cut off".to_owned() });
        }
        if let (Some(left), Some(Command::Prewrite(_) | Command::Commit(_))) =
            (&self.steps_left, &request.command)
        {
            left.fetch_sub(1, Ordering::Relaxed);
        }
        let (sender, receiver) = oneshot::channel();
        self.shared().calls.push((crate::node::store_at(address), request, sender));
        receiver
            .await
            .unwrap_or_else(|_| Err(Unreachable { sent: true, why: "the world has ended".to_owned() }))
    }

    fn now_ms(&self) -> u64 {
        self.shared().now
    }

    async fn sleep(&self, ms: u64) {
        let (sender, receiver) = oneshot::channel();
        let _timer = {
            let mut shared = self.shared();
            let (at, count) = (shared.now.saturating_add(ms.max(1)), shared.count);
            shared.count += 1;
            shared.timers.insert((at, count), sender);
            Timer(self, (at, count))
        };
        // It is over when time is.
        let _ = receiver.await;
    }

    fn random(&self) -> u64 {
        self.shared().rng.as_mut().map_or(0, Rng::next)
    }

    fn spawn(&self, job: Job) {
        self.shared().jobs.push(job);
    }
}

/// Most sleeps are timeouts that nobody waits for in the end.
struct Timer<'a>(&'a SimNet, (u64, u64));

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.0.shared().timers.remove(&self.1);
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Who waits for an answer: the store that was asked, and its life then.
struct PendingCall {
    store: u64,
    incarnation: u64,
    sender: oneshot::Sender<Answer>,
}

/// A world with clients.
pub struct Clients {
    /// The stores.
    pub world: World,
    net: SimNet,
    jobs: FuturesUnordered<Job>,
    pending: BTreeMap<Call, PendingCall>,
    /// Stores that had died when `pending` was last looked through.
    deaths: u64,
    woken: Arc<Woken>,
}

impl Clients {
    /// Clients of this world.
    pub fn new(mut world: World) -> Self {
        let rng = Some(Rng::new(world.rng().next()));
        let addresses = world.stores().into_iter().map(|store| store.address).collect();
        let shared = Shared { now: world.time(), addresses, rng, ..Shared::default() };
        let net = SimNet { shared: Arc::new(Mutex::new(shared)), steps_left: None };
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Self { world, net, jobs: FuturesUnordered::new(), pending: BTreeMap::new(), deaths: 0, woken }
    }

    /// A client that knows nothing but the stores' addresses.
    pub fn client(&self, options: ClusterOptions) -> Cluster<SimNet> {
        self.net.client(options)
    }

    /// Runs `work` beside everything else.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.jobs.push(Box::pin(work));
        self.woken.0.store(true, Ordering::Relaxed);
    }

    /// Runs `work` to its end, at most so many simulated milliseconds.
    pub fn wait<T: Send + 'static>(
        &mut self,
        ms: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, mut receiver) = oneshot::channel();
        self.spawn(async move {
            // Nobody may wait any more.
            let _ = sender.send(work.await);
        });
        let end = self.world.time() + ms;
        while self.world.time() < end {
            self.step(end);
            if let Ok(Some(result)) = receiver.try_recv() {
                return Some(result);
            }
        }
        None
    }

    /// Does any client still work?
    pub fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        let end = self.world.time() + ms;
        while self.world.time() < end {
            self.step(end);
        }
    }

    /// Polls all that can go on.
    fn poll(&mut self) {
        let woken = &self.woken;
        if !woken.0.load(Ordering::Relaxed) && self.net.shared().jobs.is_empty() {
            return;
        }
        woken.0.store(true, Ordering::Relaxed);
        let waker = Waker::from(woken.clone());
        let mut context = Context::from_waker(&waker);
        while woken.0.swap(false, Ordering::Relaxed) {
            while let Poll::Ready(Some(())) = Pin::new(&mut self.jobs).poll_next(&mut context) {}
            let jobs = std::mem::take(&mut self.net.shared().jobs);
            if !jobs.is_empty() {
                self.jobs.extend(jobs);
                woken.0.store(true, Ordering::Relaxed);
            }
        }
    }

    /// The next thing that happens, unless it is later than `end`.
    pub fn step(&mut self, end: u64) {
        self.poll();
        let calls = std::mem::take(&mut self.net.shared().calls);
        for (id, request, sender) in calls {
            match self.world.incarnation(id) {
                Some(incarnation) => {
                    let commits = matches!(
                        request.command,
                        Some(Command::Write(_) | Command::Run(_) | Command::Commit(_))
                    );
                    let doubled = self.world.counts().doubled;
                    let call = self.world.call(id, request);
                    if commits && self.world.counts().doubled > doubled {
                        let _ = sender.send(Err(reset()));
                    } else {
                        self.pending.insert(call, PendingCall { store: id, incarnation, sender });
                    }
                }
                None => {
                    // It may have stopped waiting.
                    let _ =
                        sender.send(Err(Unreachable { sent: false, why: "connection refused".to_owned() }));
                }
            }
        }
        let timer = self.net.shared().timers.keys().next().map_or(end, |(at, _)| *at);
        self.world.step(end.min(timer).max(self.world.time()));
        while self.world.has_internal_event() {
            self.world.step(self.world.time());
        }
        let now = self.world.time();
        for (call, answer) in self.world.answers() {
            if let Some(pending) = self.pending.remove(&call) {
                // As above.
                let _ = pending.sender.send(Ok(Response { id: call, answer: Some(answer) }));
            }
        }
        if std::mem::replace(&mut self.deaths, self.world.counts().deaths) != self.deaths {
            self.reset_connections();
        }
        let mut shared = self.net.shared();
        shared.now = now;
        while let Some(timer) = shared.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            // As above.
            let _ = timer.remove().send(());
        }
    }

    fn reset_connections(&mut self) {
        let (broken, open): (BTreeMap<_, _>, _) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|(_, pending)| self.world.incarnation(pending.store) != Some(pending.incarnation));
        self.pending = open;
        for pending in broken.into_values() {
            // It may have stopped waiting.
            let _ = pending.sender.send(Err(reset()));
        }
    }
}
