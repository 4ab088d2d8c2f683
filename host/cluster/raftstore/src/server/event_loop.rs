//! The store's event loop. Each iteration takes inputs, runs the groups, hands a batch to the log writer,
//! applies committed entries, and dispatches messages and replies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nokv_db::{Error, MemIndex, Result, Vfs};
use nokv_proto::v1::Refusal;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use tokio::sync::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::timeout_at;

use super::calls::ReplyTo;
use super::idle_flush::IdleFlush;
use super::input::{Input, Inputs, Quotas};
use super::links::Links;
use super::log_writer::LogWriter;
use super::read_pool::ReadPool;
use super::region_stats::RegionStats;
use super::snapshots;
use super::stage_timer::StageTimer;
use super::throttling::ThrottleMeter;
use super::utilization::UtilizationMeter;
use super::workers::WorkerPool;
use crate::group::{Now, Reply, Ticket};
use crate::refusal::refused;
use crate::store::{Event, Outbox, Store};

/// Maximum number of inputs handled in one iteration.
const INPUTS_MAX: usize = 4096;

/// The threads to which the event loop hands work.
pub(super) struct Stages {
    pub log_writer: LogWriter,
    pub workers: WorkerPool,
    pub read_pool: ReadPool,
    /// See [`super::ServerOptions::fence_doubts`].
    pub fence_doubts: Arc<Notify>,
}

/// A command that awaits its reply.
struct WaitingCommand {
    deadline: Instant,
    to: ReplyTo,
    quotas: Quotas,
}

struct EventLoop<V: Vfs, I: MemIndex> {
    store: Store<V, I>,
    inputs: Inputs,
    links: Links,
    log_writer: LogWriter,
    workers: WorkerPool,
    read_pool: ReadPool,
    fence_doubts: Arc<Notify>,
    /// Serialises the compactions that reclaim the space of removed replicas.
    reclaiming: Arc<Mutex<()>>,
    since: Duration,
    waiting: BTreeMap<Ticket, WaitingCommand>,
    /// Client commands that have timed out, each with the instant at which its permits in the request quotas
    /// are released.
    late: BTreeMap<Ticket, (Instant, Quotas)>,
    last: Ticket,
}

/// How long a timed-out command keeps its quota. The replica still holds the command, so short timeouts must
/// not bypass the limit. A leader without a quorum drops it within about this time.
const LATE_QUOTA_TIME: Duration = Duration::from_secs(2);
/// Time allowed for sending the last replies after a fatal error.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(100);

/// A monotonic clock that keeps running while the machine is suspended, so that TTLs keep counting.
#[cfg(target_os = "linux")]
fn uptime() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).unwrap_or_default()
}

/// Returns the monotonic time since the first call. Fallback for systems other than Linux.
#[cfg(not(target_os = "linux"))]
fn uptime() -> Duration {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

/// Runs the store until it is stopped or hits a fatal error.
pub(super) async fn run<V: Vfs, I: MemIndex>(
    mut store: Store<V, I>,
    mut receiver: UnboundedReceiver<Input>,
    inputs: Inputs,
    links: Links,
    tick: Duration,
    Stages { log_writer, workers, read_pool, fence_doubts }: Stages,
) -> Result<()> {
    store.enable_read_pool(u64::MAX);
    let mut event_loop = EventLoop {
        store,
        read_pool,
        fence_doubts,
        inputs,
        links,
        log_writer,
        workers,
        reclaiming: Arc::default(),
        since: uptime(),
        waiting: BTreeMap::new(),
        late: BTreeMap::new(),
        last: 0,
    };

    let result = event_loop.run(&mut receiver, tick).await;
    if let Err(error) = &result {
        tracing::error!(%error, "the node stops after a fatal error");
        event_loop.refuse_all(error);
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    }
    result
}

impl<V: Vfs, I: MemIndex> EventLoop<V, I> {
    fn now(&self) -> Now {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now {
            mono_ms: uptime().saturating_sub(self.since).as_millis() as u64,
            unix_ms: unix.as_millis() as u64,
        }
    }

    async fn run(&mut self, receiver: &mut UnboundedReceiver<Input>, tick: Duration) -> Result<()> {
        let mut region_stats = RegionStats::new(&self.store);
        let mut stages = StageTimer::new(self.inputs.diagnostics.clone());
        let mut idle_flush = IdleFlush::new(Instant::now());
        let mut meter = UtilizationMeter::new(Instant::now(), self.workers.has_threads());
        let mut throttling = ThrottleMeter::default();
        self.store.set_utilization(0);
        let mut next_tick = Instant::now() + tick;

        loop {
            let mut next = if self.store.is_busy() {
                // Let the network tasks queue their inputs for this iteration.
                yield_now().await;
                receiver.try_recv().ok()
            } else {
                let wait =
                    |at_ms| Duration::from_millis(at_ms).saturating_sub(uptime().saturating_sub(self.since));
                let deadline = self.store.next_deadline_ms().map(|at_ms| Instant::now() + wait(at_ms));
                let until = deadline.map_or(next_tick, |deadline| deadline.min(next_tick));
                match timeout_at(until.into(), receiver.recv()).await {
                    Ok(None) => return Ok(()),
                    Ok(input) => input,
                    Err(_) => None,
                }
            };

            let mut out = Outbox::default();
            let now = self.now();
            let began = Instant::now();
            if began >= next_tick {
                // Do not catch up on ticks missed during a slow iteration: no messages could be received
                // then, so they would cause false timeouts.
                next_tick = Instant::now() + tick;
                self.store.step(now, Event::Tick, &mut out)?;
                self.links.probe(self.store.probes(now));
                self.links.budget.set_rate(self.store.snapshot_rate());
                self.refuse_late();
                region_stats.update(&self.store);
                if self.store.doubts_fence() {
                    self.fence_doubts.notify_one();
                }
            }

            let mut inputs = 0;
            while let Some(input) = next {
                if !self.take(now, input, &mut out)? {
                    return Ok(());
                }
                inputs += 1;
                next = if inputs < INPUTS_MAX { receiver.try_recv().ok() } else { None };
            }

            let now = self.now();
            self.store.work_on(&mut self.workers, now, &mut out)?;
            if let Some(batch) = self.store.take_log_batch() {
                self.log_writer.submit(batch)?;
            }
            stages.proposed(&self.store);
            // Dispatch before applying, so that Raft messages do not wait for the engine's writes.
            self.dispatch(now, out);

            let mut out = Outbox::default();
            self.store.apply_on(&mut self.workers, now, &mut out)?;
            let activity = self.store.take_activity();
            stages.finished(&self.store, &activity);
            if idle_flush.is_due(Instant::now(), activity.applied_bytes) {
                self.store.flush_at_next_tick();
            }
            self.dispatch(now, out);

            if let Some(percent) = meter.record(began, Instant::now()) {
                self.store.set_utilization(percent.max(throttling.measure()));
            }
            if self.store.is_shut_down(now) {
                return Ok(());
            }
        }
    }

    /// Passes an input to the store. Returns false for the stop signal.
    fn take(&mut self, now: Now, input: Input, out: &mut Outbox<V, I>) -> Result<bool> {
        match input {
            Input::Stop => return Ok(false),
            Input::LogWritten(batch) => self.store.log_written(self.now(), batch?),
            Input::Shutdown => self.store.begin_shutdown(now, out)?,
            Input::ColdReadEnded(id) => self.store.cold_read_ended(id),
            Input::AnnounceShutdown => self.store.announce_shutdown(),
            // Use a fresh clock reading instead of `now`: this event may have arrived after the event loop
            // iteration began.
            Input::Event(event, _quota) => self.store.step(self.now(), event, out)?,
            Input::Call { to, deadline, .. } if deadline <= Instant::now() => {
                to.send(Reply::Answer(refused(Why::Deadline(true))));
            }
            Input::Call { request, to, quotas, deadline } => {
                self.last += 1;
                self.waiting.insert(self.last, WaitingCommand { deadline, to, quotas });
                // A timestamp must not be older than its request.
                let now = if request.take_timestamps > 0 { self.now() } else { now };
                self.store.step(now, Event::Call(self.last, request), out)?;
            }
        }
        Ok(true)
    }

    /// Replies "outcome unknown" to commands that have passed their deadline. They may still be applied.
    fn refuse_late(&mut self) {
        let now = Instant::now();
        self.late.retain(|_, (until, _)| *until > now);
        let late = self.waiting.iter().filter(|(_, command)| command.deadline <= now);
        for ticket in late.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            let Some(WaitingCommand { to, quotas, .. }) = self.waiting.remove(&ticket) else { continue };
            self.late.insert(ticket, (now + LATE_QUOTA_TIME, quotas));
            to.send(Reply::Answer(refused(Why::UnknownOutcome(true))));
        }
    }

    fn dispatch(&mut self, now: Now, mut out: Outbox<V, I>) {
        self.inputs.set_identity(self.store.cluster(), self.store.id());
        let raft_batches = self.store.take_raft_batches(now, &mut out);

        for (ticket, reply) in out.replies {
            if matches!(reply, Reply::Answer(Answer::Refusal(Refusal { why: Some(Why::Fenced(_)) }))) {
                self.fence_doubts.notify_one();
            }
            match self.waiting.remove(&ticket) {
                Some(WaitingCommand { to, .. }) => to.send(reply),
                None => drop(self.late.remove(&ticket)),
            }
        }

        self.read_pool.start(self.store.take_cold_reads());
        for (region, install) in out.installs {
            snapshots::install(self.inputs.clone(), region, install);
        }

        for reclaim in out.reclaims {
            let lock =
                if reclaim.is_short() { Default::default() } else { self.reclaiming.clone() }.lock_owned();
            tokio::spawn(async move {
                let full_speed = reclaim.hurry_earlier_tasks();
                let _guard = lock.await;
                drop(full_speed);
                spawn_blocking(|| reclaim.run()).await
            });
        }

        for (message, export) in out.snapshots {
            self.links.send_snapshot(&self.store, now, message, export);
        }
        self.links.send(&self.store, raft_batches);
    }

    fn refuse_all(&mut self, error: &Error) {
        for (_, WaitingCommand { to, .. }) in std::mem::take(&mut self.waiting) {
            to.send(Reply::Answer(refused(Why::Failed(error.to_string()))));
        }
    }
}
