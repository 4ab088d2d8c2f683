//! The background threads, which the databases of a process share.
//!
//! A *job* runs until it has nothing to do, and then sleeps until its next poll or a wake-up. Each [`Role`]
//! has its own queue and threads. An idle thread waits for its role's next poll itself, so that a poll costs
//! one wake-up. The timer thread runs no job: it queues the polls that no thread waits for, and starts
//! threads.
//!
//! 1. A job runs on one thread at a time. If it is woken meanwhile, it runs again.
//! 2. A queue that has waited for [`QUEUE_WAIT_MAX`] gets another thread, so a job that is stuck on a slow
//!    disk delays no other. Threads exit after [`IDLE_MAX`], except the last of a role.
//! 3. The pool ends with its last database. A forked child gets a pool of its own.
//!    So does an opener with another CPU affinity or priority, because threads inherit both.
//! 4. The lock is a leaf: no job runs or is dropped under it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::mailbox::Mailbox;
use crate::sync::thread::{self, JoinHandle};
use crate::sync::{Condvar, Mutex, MutexGuard, now, thread_id};

const QUEUE_WAIT_MAX: Duration = Duration::from_millis(5);
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The kind of a job.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// Only WAL preallocation, so that it never queues behind a flush.
    Log,
    /// All of the engine's work except compactions.
    Flush,
    Compact,
    Gc,
    Periodic,
}

impl Role {
    const fn thread_name(self) -> &'static str {
        match self {
            Self::Log => "nokv-log",
            Self::Flush => "nokv-flush",
            Self::Compact => "nokv-compact",
            Self::Gc => "nokv-gc",
            Self::Periodic => "nokv-periodic",
        }
    }
}

/// Runs a job, and returns the time of its next poll, if it needs one. It must not panic.
pub(crate) type Run = Box<dyn FnMut() -> Option<Instant> + Send>;

enum Status {
    Sleeping { until: Option<Instant> },
    Queued,
    Running { thread: u64, is_woken: bool },
}

struct RecurringJob {
    role: Role,
    status: Status,
    /// The job's closure. `None` while it runs.
    run: Option<Run>,
    is_stopped: bool,
}

/// A job that no thread was free for.
struct WaitingJob {
    id: u64,
    since: Instant,
}

/// A thread that waits for a job.
struct IdleThread {
    mailbox: Arc<Mailbox<Option<u64>>>,
    /// The time at which the thread wakes by itself.
    until: Option<Instant>,
}

#[derive(Default)]
struct Queue {
    /// The next polls of sleeping jobs.
    polls: BTreeSet<(Instant, u64)>,
    waiting: VecDeque<WaitingJob>,
    /// The idle threads. The last one gets the next job, so that the others time out.
    idle: Vec<IdleThread>,
    threads: usize,
    /// When the timer thread last considered adding a thread to this queue.
    grown_at: Option<Instant>,
}

impl Queue {
    /// Returns when the queue is due for another thread, or `None` if no job waits.
    fn grows_at(&self) -> Option<Instant> {
        let since = self.waiting.front()?.since;
        Some(self.grown_at.map_or(since, |at| at.max(since)) + QUEUE_WAIT_MAX)
    }

    /// When the timer thread must look at this queue.
    fn alarm(&self) -> Option<Instant> {
        let is_awaited =
            |at: &Instant| self.idle.iter().any(|idle| idle.until.is_some_and(|until| until <= *at));
        let poll = self.next_poll().filter(|at| !is_awaited(at));
        // Allow `QUEUE_WAIT_MAX` more: by then a worker has usually become idle, and taken the poll over.
        poll.map(|at| at + QUEUE_WAIT_MAX).into_iter().chain(self.grows_at()).min()
    }

    fn next_poll(&self) -> Option<Instant> {
        self.polls.first().map(|(at, _)| *at)
    }

    /// Takes a job whose poll is due.
    fn pop_due(&mut self, now: Instant) -> Option<u64> {
        if self.next_poll()? > now {
            return None;
        }
        self.polls.pop_first().map(|(_, id)| id)
    }
}

#[derive(Default)]
struct State {
    jobs: BTreeMap<u64, RecurringJob>,
    queues: BTreeMap<Role, Queue>,
    threads: BTreeMap<u64, JoinHandle<()>>,
    /// The next id for a job or a thread.
    next_id: u64,
    /// When the timer thread wakes by itself.
    alarm: Option<Instant>,
    is_stopped: bool,
}

impl State {
    fn queue(&mut self, role: Role) -> &mut Queue {
        self.queues.entry(role).or_default()
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    alarm_changed: Condvar,
    job_returned: Condvar,
}

impl Shared {
    /// Starts a worker thread for `role`, or the timer thread if `role` is `None`.
    fn spawn(self: &Arc<Self>, state: &mut State, role: Option<Role>) -> io::Result<()> {
        let shared = self.clone();
        let id = state.next_id;
        let builder = thread::Builder::new().name(role.map_or("nokv-timer", Role::thread_name).to_string());
        let handle = builder.spawn(move || match role {
            Some(role) => shared.run_worker(role, id),
            None => shared.run_timer(),
        })?;
        state.next_id += 1;
        state.threads.insert(id, handle);
        if let Some(role) = role {
            state.queue(role).threads += 1;
        }
        Ok(())
    }

    /// Moves the timer thread's alarm earlier if the queue of `role` needs it. Called when a queue has got a
    /// waiting job, or may have lost the thread that waited for its next poll.
    fn update_alarm(&self, state: &mut State, role: Role) {
        if let Some(at) = state.queue(role).alarm()
            && state.alarm.is_none_or(|alarm| at < alarm)
        {
            state.alarm = Some(at);
            self.alarm_changed.notify_one();
        }
    }

    fn wake(&self, state: &mut State, id: u64) {
        let Some(job) = state.jobs.get_mut(&id) else { return };
        match &mut job.status {
            Status::Queued => {}
            Status::Running { is_woken, .. } => *is_woken = true,
            Status::Sleeping { until } => {
                let role = job.role;
                let queue = state.queues.entry(role).or_default();
                if let Some(until) = until {
                    queue.polls.remove(&(*until, id));
                }
                job.status = Status::Queued;
                // Hand the job to an idle thread, which then updates the alarm.
                if let Some(thread) = queue.idle.pop() {
                    return thread.mailbox.send(Some(id));
                }
                queue.waiting.push_back(WaitingJob { id, since: now() });
                self.update_alarm(state, role);
            }
        }
    }

    fn run_timer(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while !state.is_stopped {
            let now = now();
            while let Some(id) = state.queues.values_mut().find_map(|queue| queue.pop_due(now)) {
                self.wake(&mut state, id);
            }

            let is_stuck = |queue: &Queue| queue.grows_at().is_some_and(|at| at <= now);
            while let Some((&role, queue)) = state.queues.iter_mut().find(|(_, queue)| is_stuck(queue)) {
                queue.grown_at = Some(now);
                // A thread that is neither idle nor in a job is about to take one, as soon as it gets the
                // CPU.
                let threads = queue.threads;
                let is_busy = |job: &&RecurringJob| job.role == role && job.run.is_none();
                if state.jobs.values().filter(is_busy).count() >= threads {
                    // At the process's thread limit, the queue's threads go on, and the next alarm tries
                    // again.
                    let _ = self.spawn(&mut state, Some(role));
                }
            }

            state.alarm = state.queues.values().filter_map(Queue::alarm).min();
            match state.alarm {
                Some(at) => _ = self.alarm_changed.wait_until(&mut state, at),
                None => self.alarm_changed.wait(&mut state),
            }
        }
    }

    fn run_worker(&self, role: Role, thread: u64) {
        let mailbox = Arc::default();
        let mut state = self.state.lock();
        loop {
            let job;
            (state, job) = self.next_job(state, role, thread, &mailbox);
            self.update_alarm(&mut state, role);
            let Some(id) = job else { return };
            state = self.run_job(state, id);
        }
    }

    /// Waits for a job. `None` ends the thread.
    fn next_job<'s>(
        &'s self,
        mut state: MutexGuard<'s, State>,
        role: Role,
        thread: u64,
        mailbox: &Arc<Mailbox<Option<u64>>>,
    ) -> (MutexGuard<'s, State>, Option<u64>) {
        let exits_at = now() + IDLE_MAX;
        while !state.is_stopped {
            let queue = state.queue(role);
            let waiting = queue.waiting.pop_front().map(|job| job.id);
            if let Some(id) = waiting.or_else(|| queue.pop_due(now())) {
                return (state, Some(id));
            }
            let may_exit = queue.threads > 1;
            if may_exit && now() >= exits_at {
                queue.threads -= 1;
                state.threads.remove(&thread);
                break;
            }

            // One thread is enough to wait for a poll. If all did, they would take turns, and none would time
            // out.
            let poll = queue.alarm().and(queue.next_poll());
            let until = poll.into_iter().chain(may_exit.then_some(exits_at)).min();
            queue.idle.push(IdleThread { mailbox: mailbox.clone(), until });
            drop(state);
            let message = mailbox.wait(until);
            state = self.state.lock();

            let idle = &mut state.queue(role).idle;
            match idle.iter().position(|idle| Arc::ptr_eq(&idle.mailbox, mailbox)) {
                Some(position) => _ = idle.remove(position),
                // Another thread took this one off the idle list, and has sent it a message under the lock.
                None => return (state, message.or_else(|| mailbox.wait(None)).flatten()),
            }
        }
        (state, None)
    }

    /// Runs a job until it goes to sleep.
    fn run_job<'s>(&'s self, mut state: MutexGuard<'s, State>, id: u64) -> MutexGuard<'s, State> {
        let Some(mut run) = state.jobs.get_mut(&id).and_then(|job| job.run.take()) else { return state };
        while let Some(job) = state.jobs.get_mut(&id).filter(|job| !job.is_stopped) {
            job.status = Status::Running { thread: thread_id(), is_woken: false };
            drop(state);
            let until = run();
            state = self.state.lock();

            let State { jobs, queues, .. } = &mut *state;
            if let Some(job) = jobs.get_mut(&id)
                && !job.is_stopped
                && matches!(job.status, Status::Running { is_woken: false, .. })
            {
                job.run = Some(run);
                job.status = Status::Sleeping { until };
                queues.entry(job.role).or_default().polls.extend(until.map(|until| (until, id)));
                self.job_returned.notify_all();
                return state;
            }
        }

        drop(state);
        // ORDER: the job's references to its database are gone before `Jobs::stop` returns.
        drop(run);
        let mut state = self.state.lock();
        state.jobs.remove(&id);
        self.job_returned.notify_all();
        state
    }
}

/// The CPU affinity, nice value, real-time priority and policy of this thread, as text. `None` without
/// Linux's `/proc`.
fn scheduling() -> Option<String> {
    if cfg!(any(miri, shuttle, not(target_os = "linux"))) {
        return None;
    }
    let read = |name| {
        Some(String::from_utf8_lossy(&std::fs::read(format!("/proc/thread-self/{name}")).ok()?).into_owned())
    };
    let stat = read("stat")?;
    let status = read("status")?;
    // The fields after the name, which is the second in proc_pid_stat(5).
    let field = |number: usize| stat.rsplit_once(") ")?.1.split(' ').nth(number - 3);
    Some(
        [status.lines().find(|line| line.starts_with("Cpus_allowed:"))?, field(19)?, field(40)?, field(41)?]
            .join(" "),
    )
}

/// A handle to a thread pool. Dropping it stops the threads.
#[derive(Default)]
struct Pool(Arc<Shared>);

impl Pool {
    /// Returns the pool for this process and this thread's scheduling settings, and creates it if there is
    /// none.
    fn of_this_thread() -> Arc<Self> {
        type Pools = BTreeMap<(u32, Option<String>), Weak<Pool>>;
        static POOLS: std::sync::Mutex<Pools> = std::sync::Mutex::new(BTreeMap::new());
        let opener = (std::process::id(), scheduling());
        // Try the lock a limited number of times, because in a forked child it may be held for ever. Skip it
        // under the model checker, whose runs must share nothing.
        for _ in 0..if cfg!(shuttle) { 0 } else { 100 } {
            if let Ok(mut pools) = POOLS.try_lock() {
                pools.retain(|_, pool| pool.strong_count() > 0);
                let pool = pools.get(&opener).and_then(Weak::upgrade).unwrap_or_default();
                pools.insert(opener, Arc::downgrade(&pool));
                return pool;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Arc::default()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_stopped = true;
        for idle in state.queues.values_mut().flat_map(|queue| queue.idle.drain(..)) {
            idle.mailbox.send(None);
        }
        self.0.alarm_changed.notify_one();
        // A job that remains has closed its own database, perhaps on this thread. On Windows, no thread can
        // exit while this one runs the destructors of its thread-locals.
        let may_join = state.jobs.is_empty() && !cfg!(windows);
        let threads = std::mem::take(&mut state.threads);
        drop(state);
        if may_join {
            for thread in threads.into_values() {
                drop(thread.join());
            }
        }
    }
}

/// The jobs of one database.
pub(crate) struct Jobs {
    shared: Arc<Shared>,
    ids: Range<u64>,
    /// Keeps the pool alive. `None` once the jobs are stopped.
    pool: Mutex<Option<Arc<Pool>>>,
}

impl Jobs {
    /// Adds jobs, which sleep until the first [`Jobs::wake`]. Fails if a role has no thread and none can be
    /// started.
    pub(crate) fn new(jobs: Vec<(Role, Run)>) -> io::Result<Self> {
        Self::in_pool(Pool::of_this_thread(), jobs)
    }

    fn in_pool(pool: Arc<Pool>, jobs: Vec<(Role, Run)>) -> io::Result<Self> {
        let shared = pool.0.clone();
        let mut state = shared.state.lock();
        if state.threads.is_empty() {
            shared.spawn(&mut state, None)?;
        }
        for (role, _) in &jobs {
            if state.queue(*role).threads == 0 {
                shared.spawn(&mut state, Some(*role))?;
            }
        }
        let ids = state.next_id..state.next_id + jobs.len() as u64;
        state.next_id = ids.end;
        for (id, (role, run)) in ids.clone().zip(jobs) {
            let status = Status::Sleeping { until: None };
            state.jobs.insert(id, RecurringJob { role, status, run: Some(run), is_stopped: false });
        }
        drop(state);
        Ok(Self { shared, ids, pool: Mutex::new(Some(pool)) })
    }

    pub(crate) fn wake(&self) {
        let mut state = self.shared.state.lock();
        for id in self.ids.clone() {
            self.shared.wake(&mut state, id);
        }
    }

    pub(crate) fn wake_role(&self, role: Role) {
        let mut state = self.shared.state.lock();
        for id in self.ids.clone() {
            if state.jobs.get(&id).is_some_and(|job| job.role == role) {
                self.shared.wake(&mut state, id);
            }
        }
    }

    /// Whether all jobs with one of these roles sleep, except one that runs on this thread.
    fn are_asleep(&self, state: &State, roles: impl Fn(Role) -> bool) -> bool {
        state.jobs.range(self.ids.clone()).filter(|(_, job)| roles(job.role)).all(|(_, job)| {
            match job.status {
                Status::Sleeping { .. } => true,
                Status::Queued => false,
                Status::Running { thread, .. } => thread == thread_id(),
            }
        })
    }

    /// Waits until the jobs with these roles have handled every wake-up. Returns false if `until` passes
    /// first.
    pub(crate) fn wait_asleep(&self, roles: &[Role], until: Instant) -> bool {
        let mut state = self.shared.state.lock();
        while !self.are_asleep(&state, |role| roles.contains(&role)) {
            if self.shared.job_returned.wait_until(&mut state, until).timed_out() {
                return false;
            }
        }
        true
    }

    /// Drops the jobs, and waits for those that run on other threads.
    pub(crate) fn stop(&self) {
        let mut dropped = Vec::new();
        let mut state = self.shared.state.lock();
        for id in self.ids.clone() {
            match state.jobs.get_mut(&id) {
                Some(job) if job.run.is_none() => job.is_stopped = true,
                _ => dropped.extend(state.jobs.remove(&id)),
            }
        }
        for queue in state.queues.values_mut() {
            queue.polls.retain(|(_, id)| !self.ids.contains(id));
        }
        while !self.are_asleep(&state, |_| true) {
            self.shared.job_returned.wait(&mut state);
        }
        drop(state);
        let pool = self.pool.lock().take();
        drop((dropped, pool));
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;

    #[test]
    fn blocked_jobs_each_get_a_thread_and_idle_ones_share_one() {
        let pool = Arc::new(Pool::default());
        let barrier = Arc::new(Barrier::new(9));
        let job = |_| -> (Role, Run) {
            let barrier = barrier.clone();
            let run = move || {
                barrier.wait();
                None
            };
            (Role::Flush, Box::new(run))
        };
        let jobs = Jobs::in_pool(pool, (0..8).map(job).collect()).unwrap();
        let threads = || jobs.shared.state.lock().threads.len();
        assert_eq!(threads(), 2);
        jobs.wake();
        barrier.wait();
        while threads() > 2 {
            thread::sleep(QUEUE_WAIT_MAX);
        }
        jobs.stop();
        assert_eq!((threads(), Arc::strong_count(&barrier)), (0, 1));
    }

    #[test]
    fn polls_of_a_single_job_never_alarm_the_timer_thread() {
        let pool = Arc::new(Pool::default());
        let shared = Arc::downgrade(&pool.0);
        let (sender, alarms) = mpsc::channel();
        let run = move || {
            let shared = shared.upgrade()?;
            let state = shared.state.lock();
            sender.send(state.queues[&Role::Periodic].alarm()).ok()?;
            Some(now() + Duration::from_millis(1))
        };
        let jobs = Jobs::in_pool(pool, vec![(Role::Periodic, Box::new(run))]).unwrap();
        jobs.wake();
        assert!(alarms.iter().take(20).eq([None; 20]));
        jobs.stop();
    }

    #[test]
    fn a_poll_runs_while_the_only_thread_of_its_role_is_blocked() {
        let (sender, polls) = mpsc::channel();
        let (unblock, blocked) = mpsc::channel::<()>();
        let polling = move || sender.send(()).ok().map(|()| now() + Duration::from_millis(1));
        let blocking = move || blocked.recv().ok().and(None);
        let jobs: Vec<(Role, Run)> = vec![(Role::Gc, Box::new(polling)), (Role::Gc, Box::new(blocking))];
        let jobs = Jobs::in_pool(Arc::default(), jobs).unwrap();
        jobs.wake();
        assert_eq!(polls.iter().take(5).count(), 5);
        drop(unblock);
        jobs.stop();
    }

    #[test]
    fn job_that_is_woken_while_it_runs_runs_again() {
        let (sender, runs) = mpsc::sync_channel(0);
        let run = move || {
            ["begins", "ends"].into_iter().for_each(|what| sender.send(what).unwrap());
            None
        };
        let jobs = Jobs::new(vec![(Role::Gc, Box::new(run))]).unwrap();
        jobs.wake();
        assert_eq!(runs.recv(), Ok("begins"));
        jobs.wake();
        assert!(runs.iter().take(3).eq(["ends", "begins", "ends"]));
        jobs.stop();
        assert!(runs.recv().is_err());
    }
}
