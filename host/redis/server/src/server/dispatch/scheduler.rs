//! Drives the units that could not finish inline, as tasks of the connection thread, and owns the worker
//! pool.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nokv_redis_data::unit::SpaceKey;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, oneshot};

use super::backpressure::Backpressure;
use super::cold::Loader;
use super::long_scripts::LongScripts;
use super::owners::Owners;
use crate::executor::ScriptControl;
use crate::fail::Answer;
use crate::planted::{self, Bug};
use crate::server::clients::client::{Client, ClientRef, Close, Unblock};
use crate::server::clients::wait_queues::Expected;
use crate::server::gateway::{Frontend, Router};
use crate::server::pending::Pending;
use crate::server::remote::{Event, Topology};
use crate::server::request::Phase;
use crate::server::state::Server;
use crate::server::state::Shared;
use crate::server::state::State;

/// The size of the worker pool. Threads start when they are needed. Most of them wait for the disk or the
/// cluster, so there are more than cores. When all are taken, units wait in the order of arrival.
const WORKERS: usize = 128;
/// The stack size of a worker. It matches a main thread's, because scripts and JSON paths recurse deeply.
pub(in crate::server) const WORKER_STACK_BYTES: usize = 8 << 20;
/// The memory assumed for an attempt that is starting, because it is charged for a value only after it has
/// read it. One attempt may start per this many bytes of the memory pool, but at least [`STARTS_MIN`]. After
/// [`START`], an attempt counts as slow rather than large, and lets the next one start.
const START_BYTES: usize = 4 << 20;
const STARTS_MIN: usize = 4;
const START: Duration = Duration::from_millis(250);

/// A piece of blocking work.
pub type Work = Box<dyn FnOnce() + Send>;

/// The worker pool and the coordination state of deferred units.
pub struct Scheduler {
    shared: Weak<Shared>,
    /// Runs work on another thread.
    pub(super) start: Box<dyn Fn(Work)>,
    workers: Semaphore,
    /// Scripts may loop for ever, so they get only half of the pool.
    script_workers: Semaphore,
    /// Limits how many attempts of unknown size start at once: see [`START_BYTES`].
    starts: Semaphore,
    pub owners: Rc<Owners>,
    /// Keys whose blocked clients are being served. On a cluster, readers wait for these too.
    pub served: Rc<Owners>,
    /// Orders the serving of keys that have blocked clients in common.
    pub(crate) wake_order: Rc<Owners>,
    /// Embedded: the commit lock ("turn"). An inline commit needs it only while another unit holds it.
    turn: Semaphore,
    /// A unit is running under the commit lock. A waiter that was granted the lock but has not resumed does
    /// not block inline writers yet; otherwise the lock's queue would never drain.
    is_turn_used: Cell<bool>,
    /// See [`Turn::withhold_expiries`].
    withheld_from: Cell<Option<u64>>,
    /// Embedded: a worker is committing, and its effects are not published yet.
    pub(crate) is_committing: Cell<bool>,
    /// Signalled on each tick, and when a paused script or `CLIENT PAUSE` may have ended.
    pub resumed: Notify,
    /// The controls of running jobs, by client.
    controls: RefCell<BTreeMap<u64, Arc<ScriptControl>>>,
    slow_scripts: Arc<AtomicUsize>,
    /// Keys whose blocked clients a task is serving, and whether they were written again meanwhile.
    pub(crate) waking: RefCell<BTreeMap<(u8, Vec<u8>), bool>>,
    pub(in crate::server) backpressure: Backpressure,
    pub(super) loader: Loader,
    pub(in crate::server) long_scripts: LongScripts,
    pub(crate) is_cleaning: Cell<bool>,
    /// The cleanup has taken over eviction.
    pub(crate) is_evicting: Cell<bool>,
    /// Expired keys that reads have found, for the next cleanup.
    pub met: RefCell<Vec<SpaceKey>>,
}

impl Scheduler {
    /// Gives a server a scheduler, unless its backend can run units only inline.
    pub(in crate::server) fn install(shared: &Rc<Shared>, is_gateway: bool, start: impl Fn(Work) + 'static) {
        let server = &mut *shared.server.borrow_mut();
        let backend = server.keys.txn().backend().clone();
        let has_snapshots = is_gateway || matches!(backend.snapshot(), Ok(Some(_)));
        if !has_snapshots || !server.keys.set_blocking(!is_gateway) {
            return;
        }

        server.state.topology = if is_gateway { Topology::Gateway } else { Topology::Standalone };
        server.state.scheduler = Some(Rc::new(Self {
            shared: Rc::downgrade(shared),
            start: Box::new(start),
            workers: Semaphore::new(WORKERS),
            script_workers: Semaphore::new(WORKERS / 2),
            starts: Semaphore::new(WORKERS),
            owners: Rc::default(),
            served: Rc::default(),
            wake_order: Rc::default(),
            turn: Semaphore::new(1),
            is_turn_used: Cell::new(false),
            withheld_from: Cell::new(None),
            is_committing: Cell::new(false),
            resumed: Notify::new(),
            controls: RefCell::default(),
            slow_scripts: Arc::default(),
            waking: RefCell::default(),
            backpressure: Backpressure::new(),
            loader: Loader::new(WORKERS, server.state.pool.clone()),
            long_scripts: LongScripts::default(),
            is_cleaning: Cell::new(false),
            is_evicting: Cell::new(false),
            met: RefCell::default(),
        }));
    }

    /// The context of a task; `None` once the server is gone.
    pub fn task(self: &Rc<Self>) -> Option<Task> {
        Some(Task { shared: self.shared.upgrade()?, scheduler: self.clone() })
    }

    /// Starts a task on the connection thread.
    pub fn spawn<F: Future<Output = ()> + 'static>(self: &Rc<Self>, task: impl FnOnce(Task) -> F) {
        if let Some(shared) = self.shared.upgrade() {
            shared.spawn(task(Task { shared: shared.clone(), scheduler: self.clone() }));
        }
    }

    /// Runs a client's units in order. Its connection is woken when all have replies.
    pub(crate) fn dispatch(self: &Rc<Self>, client: &ClientRef, units: Vec<Pending>) {
        let flight = Flight::start(client, &units);
        self.spawn(|task| async move {
            let outcome = task.run(&flight.client, units).await;
            flight.end(&task, outcome);
        });
    }

    /// Returns whether a unit holds the commit lock, so that other writers must wait.
    pub(crate) const fn excludes_writers(&self) -> bool {
        self.is_turn_used.get()
    }

    /// Acquires the commit lock.
    pub(super) async fn turn(&self) -> Option<Turn<'_>> {
        let permit = self.turn.acquire().await.ok()?;
        self.is_turn_used.set(true);
        Some(Turn { scheduler: self, _permit: permit })
    }

    /// The time from which nobody may be told of expiries now: see [`Turn::withhold_expiries`].
    pub(in crate::server) const fn withheld_from(&self) -> Option<u64> {
        self.withheld_from.get()
    }

    /// Waits for a free worker.
    pub async fn worker(&self, runs_script: bool) -> Option<Worker<'_>> {
        let script = if runs_script { Some(self.script_workers.acquire().await.ok()?) } else { None };
        Some(Worker {
            scheduler: self,
            _script_permit: script,
            _worker_permit: Some(self.workers.acquire().await.ok()?),
        })
    }

    /// Waits until another attempt of unknown size may start. The future that this returns holds its permit.
    pub(super) async fn start(&self, pool_bytes: usize) -> Option<impl Future<Output = ()>> {
        let share = WORKERS / (pool_bytes / START_BYTES).clamp(STARTS_MIN, WORKERS);
        let permit = self.starts.acquire_many(share as u32).await.ok()?;
        Some(async move {
            tokio::time::sleep(START).await;
            drop(permit);
        })
    }

    /// A worker outside the pool, for the holder of the commit lock or the first parked writer. Waiting for a
    /// pooled worker would stall all writers.
    pub(super) const fn committer(&self) -> Worker<'_> {
        Worker { scheduler: self, _script_permit: None, _worker_permit: None }
    }

    /// Frees a large value on another thread.
    pub(crate) fn drop_elsewhere(&self, value: impl Send + 'static) {
        (self.start)(Box::new(move || drop(value)));
    }

    /// Registers the control of a client's job, until the guard is dropped.
    pub fn control(&self, client: u64, busy_after_ms: u64) -> ControlGuard<'_> {
        let control = Arc::new(ScriptControl {
            busy_after: (busy_after_ms > 0).then(|| Duration::from_millis(busy_after_ms)),
            slow_scripts: self.slow_scripts.clone(),
            ..ScriptControl::default()
        });
        self.controls.borrow_mut().insert(client, control.clone());
        ControlGuard { scheduler: self, client, control }
    }

    /// The controls of the jobs whose scripts have passed `busy-reply-threshold` and were not killed.
    pub(crate) fn slow_scripts(&self) -> Vec<Arc<ScriptControl>> {
        if self.slow_scripts.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let is_slow = |control: &&Arc<ScriptControl>| {
            control.slow.lock().is_some() && !control.is_killed.load(Ordering::Relaxed)
        };
        self.controls.borrow().values().filter(is_slow).cloned().collect()
    }

    /// Ends the scripts of one client, or of all, without effect.
    pub(crate) fn abort_scripts(&self, client: Option<u64>) {
        let controls = self.controls.borrow();
        let controls = controls.range(client.map_or(0..=u64::MAX, |id| id..=id));
        for (_, control) in controls {
            control.is_aborted.store(true, Ordering::Relaxed);
        }
    }
}

/// Keeps a job's script control registered, and aborts the script on drop: see [`Scheduler::control`].
pub struct ControlGuard<'s> {
    scheduler: &'s Scheduler,
    client: u64,
    pub control: Arc<ScriptControl>,
}

impl Drop for ControlGuard<'_> {
    fn drop(&mut self) {
        self.control.is_aborted.store(true, Ordering::Relaxed);
        self.control.set_slow(None);
        self.scheduler.controls.borrow_mut().remove(&self.client);
    }
}

/// A guard of the commit lock.
pub(super) struct Turn<'s> {
    scheduler: &'s Scheduler,
    _permit: SemaphorePermit<'s>,
}

impl Turn<'_> {
    /// Makes every other unit that sees an expiry at or after `time` wait for the commit lock, and run again.
    /// The holder can then commit what it has seen alive, however long it takes.
    pub(super) fn withhold_expiries(&self, time: u64) {
        if !planted::is(Bug::ExpiriesOvertakeCommits) {
            self.scheduler.withheld_from.set(Some(time));
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.scheduler.is_turn_used.set(false);
        self.scheduler.withheld_from.set(None);
    }
}

/// A permit for one worker.
pub struct Worker<'s> {
    scheduler: &'s Scheduler,
    _script_permit: Option<SemaphorePermit<'s>>,
    _worker_permit: Option<SemaphorePermit<'s>>,
}

impl Worker<'_> {
    /// Runs blocking work. `None` if it panicked.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        // The server may have stopped meanwhile.
        (self.scheduler.start)(Box::new(move || drop(sender.send(work()))));
        receiver.await.ok()
    }
}

/// Marks a client as having units in flight.
pub struct Flight {
    client: ClientRef,
    /// The keys on which the client may be blocked afterwards.
    expected: Expected,
    has_ended: bool,
}

impl Flight {
    pub fn start(client: &ClientRef, units: &[Pending]) -> Self {
        let mut own = client.borrow_mut();
        own.enter(Phase::InFlight);
        own.request.memory.unit_bytes = units.iter().map(|unit| unit.bytes).sum();
        own.request.memory.has_written |= units.iter().any(Pending::writes);
        own.set_expected_reply(units.first().map(|unit| unit.entry));
        let keys = match (&own.blocked, units.last().filter(|unit| unit.may_block())) {
            (Some(blocked), _) => &blocked.keys.iter().map(|key| (blocked.db, key.clone())).collect(),
            (None, Some(unit)) => &unit.keys,
            (None, None) => &Vec::new(),
        };
        Self { client: client.clone(), expected: own.common.waiting.expect(keys), has_ended: false }
    }

    /// Ends the in-flight state. If `outcome` is `None`, the client is disconnected, because its replies are
    /// missing.
    pub fn end(mut self, task: &Task, outcome: Option<()>) {
        self.has_ended = outcome.is_some();
        let client = self.client.clone();
        let server = &mut *task.server();
        drop(self);
        server.state.release_units(&mut client.borrow_mut());
        let unblocked = client.borrow_mut().unblocked.take();
        if let Some(unblock) = unblocked {
            server.state.stop_waiting(&client, unblock);
        }
        server.state.notify_remote(Event::RequestEnded);
        server.serve_waiting();
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        let Ok(mut client) = self.client.try_borrow_mut() else { return };
        client.enter(Phase::Ready);

        if !self.has_ended {
            client.end(Close::Now);
        }
        client.common.waiting.arrived(std::mem::take(&mut self.expected), client.blocked.is_some());
        client.wake.notify_one();
    }
}

/// The context of a scheduler task.
#[derive(Clone)]
pub struct Task {
    pub shared: Rc<Shared>,
    pub(crate) scheduler: Rc<Scheduler>,
}

impl Task {
    /// The server. It must not be held across an `await`.
    pub fn server(&self) -> RefMut<'_, Server> {
        self.shared.server.borrow_mut()
    }

    /// Runs a client's units in order, and writes their replies. `None` if a worker has failed.
    pub(crate) async fn run(&self, client: &ClientRef, units: Vec<Pending>) -> Option<()> {
        let gateway = self.server().state.gateway.clone();
        if let Some(gateway) = gateway {
            return gateway.run(client.clone(), units).await;
        }
        for unit in units {
            // Boxed, because a gateway would otherwise allocate this large future for every command.
            Box::pin(self.run_locally(client, unit)).await?;
        }
        Some(())
    }

    /// Answers the client's request if it is cancelled, and returns whether it is.
    #[inline]
    pub(crate) fn ends_cancelled(&self, client: &ClientRef) -> bool {
        let is_cancelled = client.borrow().check_cancelled();
        if is_cancelled {
            self.server().state.answer_cancelled(&mut client.borrow_mut());
        }
        is_cancelled
    }

    /// Waits for the memory of a unit's next attempt. Returns false if there is to be none, because the
    /// request is cancelled, or because it is a blocked command whose time is up.
    pub(crate) async fn until_attempt_reserved(&self, client: &ClientRef) -> bool {
        let is_over = |client: &Client| {
            let until = client.blocked.as_ref().and_then(|blocked| blocked.until);
            client.is_cancelled()
                || client.unblocked.is_some()
                || until.is_some_and(|until| until <= Instant::now())
        };
        self.until_reserved(client, is_over).await;
        if self.ends_cancelled(client) {
            return false;
        }
        let client = &mut *client.borrow_mut();
        let is_granted = client.request.memory.is_attempt_granted();
        if !is_granted {
            client.unblocked.get_or_insert(Unblock::AsTimeout);
        }
        is_granted
    }

    /// Waits for the memory that the client's next attempt wants, or until it `is_pointless`. The caller must
    /// hold nothing that another attempt may wait for.
    pub(crate) async fn until_reserved(&self, client: &ClientRef, is_pointless: fn(&Client) -> bool) {
        let meter = self.server().state.meter(&mut client.borrow_mut());
        while !meter.is_granted() && !is_pointless(&client.borrow()) {
            tokio::select! {
                biased;
                () = meter.granted() => {}
                () = self.scheduler.resumed.notified() => {}
            }
        }
    }

    /// Waits until no script is paused on the connection thread and, for a writer, until `CLIENT PAUSE` has
    /// ended.
    pub(crate) async fn until_resumed(&self, writes: bool) {
        loop {
            let resumed = self.scheduler.resumed.notified();
            let must_wait = {
                let server = self.server();
                server.is_busy() || (writes && server.state.clients.pause.is_some())
            };
            if !must_wait {
                return self.server().refresh_clock();
            }
            resumed.await;
        }
    }
}

impl State {
    /// Wakes the tasks that wait for a paused script or `CLIENT PAUSE` to end.
    pub(crate) fn resume_tasks(&self) {
        if let Some(scheduler) = &self.scheduler {
            scheduler.resumed.notify_waiters();
        }
    }

    /// Returns whether a worker has committed, or is committing, and its effects are not published yet.
    pub(crate) fn is_committing(&self) -> bool {
        self.scheduler.as_ref().is_some_and(|scheduler| scheduler.is_committing.get())
    }

    /// Returns whether a unit holds the commit lock, so that the server's own writes must wait.
    pub(crate) fn excludes_writers(&self) -> bool {
        self.scheduler.as_ref().is_some_and(|scheduler| scheduler.excludes_writers())
    }
}

/// Lets the tasks that are ready run first. Unlike [`tokio::task::yield_now`], it does not wait for a poll of
/// the sockets.
pub(in crate::server) async fn after_ready_tasks() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}

/// Gives a new server its scheduler, and makes it a gateway if it has a `router`.
pub(in crate::server) async fn attach(
    shared: &Rc<Shared>,
    router: Option<Arc<dyn Router>>,
    start_worker: impl Fn(Work) + 'static,
    bound: Option<std::net::IpAddr>,
    timeout: impl Future<Output = ()>,
) -> Answer<()> {
    Scheduler::install(shared, router.is_some(), start_worker);
    if let Some(router) = router {
        Frontend::attach(shared, router, bound, Box::pin(timeout)).await?;
    }
    shared.server.borrow().state.report_conditions();
    Ok(())
}
