//! Runs the production cluster client against a simulated cluster. All clients share the calling thread.
//!
//! ```text
//! client -> SimNet: call, sleep, spawn -> Clients -> World -> Clients -> client
//! ```
//! 1. As with TCP, a store that is down refuses connections at once, and a store that dies resets its
//!    connections.
//! 2. When the network duplicates a request that commits, the client sees a connection reset. [`Net::call`]
//!    allows a duplicate only in that case.
//! 3. A client can stall after it has decided to write, and before its request leaves.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_channel::oneshot;
use futures_util::Stream;
use futures_util::stream::FuturesUnordered;
use nokv_client::{BoxedTask, Cluster, ClusterOptions, Net, Unreachable};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Request, Response};

use crate::Rng;
use crate::world::{Call, World};

type Answer = Result<Response, Unreachable>;

fn reset() -> Unreachable {
    Unreachable { sent: true, why: "connection reset".to_owned() }
}

/// The longest stall of a client, in milliseconds. It ends before the request times out.
const STALL_MS_MAX: u64 = 900;

#[derive(Default)]
struct Shared {
    /// The thousandths of all writes, prewrites and commits before which their client stalls.
    stalls: u64,
    now: u64,
    /// Store addresses, ordered by store id.
    addresses: Vec<String>,
    rng: Option<Rng>,
    /// Each with the ids of its machine and of its store.
    calls: Vec<((u64, u64), Request, oneshot::Sender<Answer>)>,
    timers: BTreeMap<(u64, u64), oneshot::Sender<()>>,
    jobs: Vec<BoxedTask>,
    count: u64,
}

/// The simulated network, clock, RNG and task executor of a client.
#[derive(Clone)]
pub struct SimNet {
    shared: Arc<Mutex<Shared>>,
    /// Prewrite and commit requests that this client may still send before it crashes. `None`: no crash is
    /// planned.
    steps_left: Option<Arc<AtomicU64>>,
    /// The machine whose links the client shares; 0 for one that reaches all stores.
    machine: u64,
}

impl SimNet {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn client(&self, options: ClusterOptions) -> Cluster<Self> {
        let addresses = self.shared().addresses.clone();
        Cluster::new(self.clone(), &addresses, options)
    }

    /// Returns a handle for a client that crashes after sending `steps` prewrite and commit requests.
    pub(crate) fn dying_after(&self, steps: u64) -> Self {
        Self { steps_left: Some(Arc::new(AtomicU64::new(steps))), ..self.clone() }
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.steps_left.as_ref().is_some_and(|left| left.load(Ordering::Relaxed) == 0)
    }
}

impl Net for SimNet {
    async fn call(&self, address: &str, request: Request) -> Answer {
        if self.is_dead() {
            return Err(Unreachable { sent: false, why: "the simulated client has crashed".to_owned() });
        }
        if let (Some(left), Some(Command::Prewrite(_) | Command::Commit(_))) =
            (&self.steps_left, &request.command)
        {
            left.fetch_sub(1, Ordering::Relaxed);
        }
        let stalls = self.shared().stalls;
        let writes =
            matches!(request.command, Some(Command::Write(_) | Command::Prewrite(_) | Command::Commit(_)));
        if writes && stalls > 0 && self.random() % 1000 < stalls {
            self.sleep(self.random() % STALL_MS_MAX).await;
        }

        let (sender, receiver) = oneshot::channel();
        self.shared().calls.push(((self.machine, crate::node::store_at(address)), request, sender));
        receiver
            .await
            .unwrap_or_else(|_| Err(Unreachable { sent: true, why: "the simulation has ended".to_owned() }))
    }

    fn has_one_cluster(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        self.shared().now
    }

    async fn sleep(&self, ms: u64) {
        let (sender, receiver) = oneshot::channel();
        let _timer = {
            let mut shared = self.shared();
            let at = shared.now.saturating_add(ms.max(1));
            let count = shared.count;
            shared.count += 1;
            shared.timers.insert((at, count), sender);
            Timer(self, (at, count))
        };
        // Ignore a receive error: it means that the simulation has ended, which also ends the sleep.
        let _ = receiver.await;
    }

    fn random(&self) -> u64 {
        self.shared().rng.as_mut().map_or(0, Rng::next)
    }

    fn spawn(&self, job: BoxedTask) {
        self.shared().jobs.push(job);
    }
}

/// Cancels a timer on drop. Most timers are request timeouts that never fire.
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

/// A request that awaits its response, with the id and incarnation of the store that it was sent to.
struct PendingCall {
    store: u64,
    incarnation: u64,
    sender: oneshot::Sender<Answer>,
}

/// A simulated cluster together with the executor that runs its client tasks.
pub struct Clients {
    /// The simulated stores, disks and network.
    pub world: World,
    net: SimNet,
    jobs: FuturesUnordered<BoxedTask>,
    pending: BTreeMap<Call, PendingCall>,
    /// The callers whose requests a failed link has dropped, until they time out.
    dropped: Vec<oneshot::Sender<Answer>>,
    /// How many times simulated stores had died when the in-flight requests were last checked for broken
    /// connections.
    deaths: u64,
    woken: Arc<Woken>,
    /// The stores from inside which requests are sent, in turns. The next one comes first.
    senders: Vec<u64>,
}

impl Clients {
    /// Adds a client executor to `world`.
    pub fn new(mut world: World) -> Self {
        let rng = Some(Rng::new(world.rng().next()));
        let addresses = world.stores().into_iter().map(|store| store.address).collect();
        let shared = Shared { now: world.time(), addresses, rng, ..Shared::default() };
        let net = SimNet { shared: Arc::new(Mutex::new(shared)), steps_left: None, machine: 0 };
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Self {
            world,
            net,
            jobs: FuturesUnordered::new(),
            pending: BTreeMap::new(),
            dropped: Vec::new(),
            deaths: 0,
            woken,
            senders: Vec::new(),
        }
    }

    /// Creates a client that starts with the stores' addresses and an empty region cache.
    pub fn client(&self, options: ClusterOptions) -> Cluster<SimNet> {
        self.net.client(options)
    }

    /// Like [`Clients::client`], on the machine of a store, whose failed links it shares.
    pub fn client_beside(&self, machine: u64, options: ClusterOptions) -> Cluster<SimNet> {
        SimNet { machine, ..self.net.clone() }.client(options)
    }

    /// Sends the requests of all clients as from inside these stores, in turns, so that they have their terms.
    pub fn send_from(&mut self, stores: Vec<u64>) {
        self.senders = stores;
    }

    /// Makes clients stall before so many `thousandths` of their writes, prewrites and commits.
    pub fn set_stalls(&self, thousandths: u64) {
        self.net.shared().stalls = thousandths;
    }

    /// Spawns `work` as a background task. It makes progress whenever the simulation advances.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.jobs.push(Box::pin(work));
        self.woken.0.store(true, Ordering::Relaxed);
    }

    /// Advances the simulation until `work` completes. Returns `None` if that takes more than `ms` simulated
    /// milliseconds.
    pub fn wait<T: Send + 'static>(
        &mut self,
        ms: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, mut receiver) = oneshot::channel();
        self.spawn(async move {
            // Ignore a send error: the receiver is gone if the wait has timed out.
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

    /// Returns whether any client task is unfinished.
    pub fn is_busy(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Advances the simulation by `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        let end = self.world.time() + ms;
        while self.world.time() < end {
            self.step(end);
        }
    }

    /// Polls client tasks until none can make progress.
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

    /// Polls the client tasks, then advances to the next event or timer, but not beyond the time `end`.
    pub fn step(&mut self, end: u64) {
        self.poll();
        let calls = std::mem::take(&mut self.net.shared().calls);
        self.dropped.retain(|sender| !sender.is_canceled());

        for ((machine, id), mut request, sender) in calls {
            if let Some(&from) = self.senders.first() {
                self.senders.rotate_left(1);
                request.sender = self.world.store(from).and_then(|store| store.terms().sender(&request));
            }
            if !self.world.connects(machine, id) {
                self.dropped.push(sender);
                continue;
            }
            match self.world.incarnation(id) {
                Some(incarnation) => {
                    let commits = matches!(
                        request.command,
                        Some(Command::Write(_) | Command::Run(_) | Command::Commit(_))
                    );
                    let doubled = self.world.counts().doubled;
                    let call = self.world.call(id, request);
                    // A duplicated commit is allowed only together with a connection reset (rule 2).
                    if commits && self.world.counts().doubled > doubled {
                        let _ = sender.send(Err(reset()));
                    } else {
                        self.pending.insert(call, PendingCall { store: id, incarnation, sender });
                    }
                }
                None => {
                    // Ignore a send error: the client may have cancelled the request.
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
                // Ignore a send error: the client may have cancelled the request.
                let _ = pending.sender.send(Ok(Response { id: call, answer: Some(answer) }));
            }
        }
        if std::mem::replace(&mut self.deaths, self.world.counts().deaths) != self.deaths {
            self.reset_connections();
        }

        let mut shared = self.net.shared();
        shared.now = now;
        while let Some(timer) = shared.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            // Ignore a send error: the client may have cancelled the sleep.
            let _ = timer.remove().send(());
        }
    }

    fn reset_connections(&mut self) {
        let (broken, open): (BTreeMap<_, _>, _) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|(_, pending)| self.world.incarnation(pending.store) != Some(pending.incarnation));
        self.pending = open;
        for pending in broken.into_values() {
            // Ignore a send error: the client may have cancelled the request.
            let _ = pending.sender.send(Err(reset()));
        }
    }
}
