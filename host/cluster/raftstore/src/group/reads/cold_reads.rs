//! Keeps a leader from waiting for the disk, if the driver has a read pool.
//!
//! ```text
//! evaluate   against the rows in memory; a miss discards the result and parks the request
//! job        a pool thread reads what the request needs, which brings it into the caches
//! retry      the request starts over, with all its checks; its last attempt may wait for the disk
//! ```
//! 1. A parked request has written nothing, so it is like one that the network delayed, and others may
//!    overtake it. Only a rollback of several keys may have finished some of them, which its retry skips.
//! 2. A job keeps the rows of a coprocessor request's keys as [`FetchedRows`], which cannot be outdated. All
//!    else that it reads only fills the caches.
//! 3. A small point read needs no permit if its rows are in memory. The replica's own state stands in for the
//!    engine snapshot, because no entry of the region is applied while the replica runs.
//! 4. While the region's requests keep needing the disk, one with many keys would almost surely miss. It is
//!    parked before its first evaluation, so it reads each row once, and runs once.
//!
//! The resolution of old locks does not use the pool: see `../txn/resolve_locks.rs`.

use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::core::read::ReadBudget;
use nokv_db::{Error, Result};
use nokv_proto::Bytes;
use nokv_proto::v1::Request;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;

use super::row_read::{RowRead, Wanted};
use crate::data::{CachedRows, Data, FetchedRows, NonBlocking};
use crate::group::call::RequestOptions;
use crate::group::coprocessor::Evaluator;
use crate::group::validate::is_for_control;
use crate::group::{Group, NO_REGION, Permit, Read, Reply, StoreContext, Ticket};
use crate::read::point;

/// The number of times that a request is parked before it may wait for the disk. The limit is needed because
/// the caches need not admit what a job has read.
const MISSES_MAX: u32 = 2;
/// After a coprocessor request has needed the disk, this many with at least [`AHEAD_KEYS_MIN`] keys are parked
/// at once (rule 4). For fewer keys, a wasted evaluation costs less than a needless job.
const AHEAD_REQUESTS: u32 = 16;
const AHEAD_KEYS_MIN: usize = 8;
/// The most keys that are fetched for one request.
const FETCHED_KEYS_MAX: usize = 4096;
/// The maximum number of unfinished jobs of one replica. Further requests that miss are asked to retry.
const JOBS_MAX: usize = 1024;
/// The most bytes of values in a read that the replica answers itself. Such a response is produced even if
/// the client does not consume it, so it must fit the quota that every request holds.
const ANSWER_BYTES_MAX: usize = crate::limits::STREAM_BYTES_WAITING / crate::limits::STREAM_CALLS_WAITING;
/// The id of the job that reads the region's locks. No request waits for it.
const LOCKS_JOB: u64 = 0;

/// What the replicas of a store share to hand jobs to the driver.
pub(crate) struct ReadPool {
    db: Arc<dyn NonBlocking>,
    evaluator: Option<Arc<dyn Evaluator>>,
    rows_max: u64,
    jobs: Mutex<Vec<ColdRead>>,
}

impl ReadPool {
    pub(crate) fn new(
        db: Arc<dyn NonBlocking>,
        evaluator: Option<Arc<dyn Evaluator>>,
        rows_max: u64,
    ) -> Self {
        Self { db, evaluator, rows_max, jobs: Mutex::default() }
    }

    /// The keys whose rows a coprocessor request reads first. Other commands have none.
    fn keys_of(&self, command: &Command) -> Vec<Bytes> {
        match (command, &self.evaluator) {
            (Command::Run(run), Some(evaluator)) => evaluator.keys(&run.program, FETCHED_KEYS_MAX),
            _ => Vec::new(),
        }
    }

    /// The jobs that the driver has not taken yet.
    pub(crate) fn jobs(&self) -> MutexGuard<'_, Vec<ColdRead>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Identifies a [`ColdRead`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColdReadId {
    pub(crate) region: u64,
    number: u64,
}

impl ColdReadId {
    /// The id of a region's read of the Raft log.
    pub(crate) const fn of_log(region: u64) -> Self {
        Self { region, number: u64::MAX }
    }
}

/// A job that reads from the disk for a leader.
#[doc(hidden)]
pub struct ColdRead {
    pub(crate) id: ColdReadId,
    pub(crate) job: Box<dyn FnOnce() + Send + Sync>,
}

impl ColdRead {
    /// The id to report once the job has ended, in whatever way.
    pub const fn id(&self) -> ColdReadId {
        self.id
    }

    /// Runs the job, on any thread.
    pub fn run(self) {
        (self.job)();
    }
}

/// A replica's access to the read pool, and to the rows in memory for commands and for point reads.
struct Access {
    pool: Arc<ReadPool>,
    commands: CachedRows,
    points: CachedRows,
}

// The public `Group` is unwind safe, and stays so: nothing is written through these handles except the job
// queue.
impl UnwindSafe for Access {}
impl RefUnwindSafe for Access {}

struct Parked {
    ticket: Ticket,
    request: Request,
    history: History,
}

/// What the earlier attempts of a request have left.
#[derive(Default)]
struct History {
    /// How often it was parked because it missed a row.
    misses: u32,
    /// `None` until it is parked for the first time.
    fetched: Option<Arc<FetchedRows>>,
}

/// The requests of a replica that wait for the read pool.
#[derive(Default)]
pub(in crate::group) struct ColdReads {
    access: Option<Access>,
    /// The number of the last job, and how many jobs for requests are unfinished.
    last: u64,
    jobs: usize,
    /// Whether a job reads the region's locks, and how often in a row they were not in memory.
    awaits_locks: bool,
    lock_misses: u32,
    /// The requests whose job is unfinished, by its number, and those that are due for a retry.
    parked: BTreeMap<u64, Parked>,
    due: Vec<Parked>,
    /// Of the request that is being handled.
    history: History,
    /// How many more requests are parked at once: see [`AHEAD_REQUESTS`].
    ahead_left: u32,
}

impl ColdReads {
    /// Parks a request, and returns the number of the job that is to load its rows.
    fn park(&mut self, ticket: Ticket, request: Request, history: History) -> u64 {
        self.last += 1;
        self.jobs += 1;
        self.parked.insert(self.last, Parked { ticket, request, history });
        self.last
    }

    /// Queues the request that waited for this job for a retry.
    fn on_job_ended(&mut self, number: u64) {
        if number == LOCKS_JOB {
            self.awaits_locks = false;
        } else {
            self.jobs = self.jobs.saturating_sub(1);
            self.due.extend(self.parked.remove(&number));
        }
    }

    pub(in crate::group) fn len(&self) -> usize {
        self.parked.len() + self.due.len()
    }

    /// Whether [`Group::retry_parked`] has work to do.
    pub(in crate::group) const fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Whether the request that is being handled was parked before.
    pub(in crate::group) const fn is_retry(&self) -> bool {
        self.history.fetched.is_some()
    }

    /// Whether the running command has missed a row.
    pub(in crate::group) fn take_miss(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.commands.take_miss())
    }

    /// Drops all requests, and returns their tickets.
    pub(in crate::group) fn close(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(&mut self.parked).into_values().chain(self.due.drain(..)).map(|parked| parked.ticket)
    }
}

impl Group {
    /// Makes this replica use the store's read pool, if there is one.
    pub(crate) fn use_read_pool(&mut self, pool: Option<&Arc<ReadPool>>) {
        if let (None, Some(pool)) = (&self.reads.cold.access, pool) {
            let rows = |bytes| CachedRows::new(pool.db.clone(), ReadBudget::new(pool.rows_max, bytes));
            let commands = rows(u64::MAX);
            let points = rows(ANSWER_BYTES_MAX as u64);
            self.reads.cold.access = Some(Access { pool: pool.clone(), commands, points });
        }
    }

    /// Starts the job that reads for `wanted`, or else the region's locks.
    fn start_job(&mut self, number: u64, wanted: Option<Wanted>, clock_offset_ms: i64) {
        let Some(Access { pool, .. }) = &self.reads.cold.access else { return };
        let read = RowRead {
            db: pool.db.clone(),
            evaluator: pool.evaluator.clone(),
            state: self.applied.state().clone(),
            time: (self.timestamps.max_read_ts(), clock_offset_ms),
            ranges: std::mem::take(&mut self.leader.overlay.cache.cold_ranges),
            has_counters: self.leader.overlay.tally.is_some(),
        };
        let id = ColdReadId { region: self.region().id, number };
        pool.jobs().push(ColdRead { id, job: Box::new(move || read.run(id.region, wanted)) });
    }

    /// Reads the region's locks into the leader's cache, if that is due. Without them, commands look up each
    /// key.
    pub(in crate::group) fn load_locks(&mut self, ctx: &StoreContext<'_>) {
        if self.reads.cold.awaits_locks
            || !self.leader.overlay.cache.wants_locks(ctx.now.mono_ms)
            || !self.serves()
        {
            return;
        }

        let data: &dyn Data = match &self.reads.cold.access {
            Some(Access { commands, .. }) if self.reads.cold.lock_misses < MISSES_MAX => {
                commands.begin();
                commands
            }
            _ => ctx.data,
        };

        let region = self.applied.state().region.as_ref();
        let mut cache = std::mem::take(&mut self.leader.overlay.cache);
        let loaded =
            cache.load_locks(region.unwrap_or(&NO_REGION), data, &self.leader.overlay, ctx.now.mono_ms);
        self.leader.overlay.cache = cache;

        match loaded {
            Ok(()) => self.reads.cold.lock_misses = 0,
            Err(Error::WouldBlock) => {
                self.reads.cold.awaits_locks = true;
                self.reads.cold.lock_misses += 1;
                self.start_job(LOCKS_JOB, None, 0);
            }
            Err(error) => {
                tracing::warn!(region = self.region().id, %error, "reading a region's locks failed")
            }
        }
    }

    /// Evaluates the command of `request`, or parks the request if it needs a row that is not in memory.
    pub(in crate::group) fn evaluate_or_park(
        &mut self,
        ticket: Ticket,
        request: Request,
        options: RequestOptions,
        ctx: &StoreContext<'_>,
    ) -> Result<()> {
        let Some(command) = &request.command else { return Ok(()) };
        if is_for_control(command) {
            return self.evaluate(ticket, command, options, ctx);
        }
        self.load_locks(ctx);

        let cold = &mut self.reads.cold;
        let (Some(access), true) = (&cold.access, cold.history.misses < MISSES_MAX) else {
            cold.take_miss();
            return self.evaluate(ticket, command, options, ctx);
        };
        let mut rows = access.commands.clone();
        if let Some(fetched) = &cold.history.fetched {
            rows = rows.with(fetched.clone());
        } else if cold.ahead_left > 0 {
            let keys = access.pool.keys_of(command);
            if keys.len() >= AHEAD_KEYS_MIN {
                cold.ahead_left -= 1;
                self.park(ticket, request, keys, 0);
                return Ok(());
            }
        }

        rows.begin();
        match self.evaluate(ticket, command, options, &StoreContext { data: &rows, ..*ctx }) {
            Err(Error::WouldBlock) => self.park_after_miss(ticket, request),
            result => return result,
        }
        Ok(())
    }

    fn park_after_miss(&mut self, ticket: Ticket, request: Request) {
        let cold = &mut self.reads.cold;
        let keys = match (&cold.access, &request.command) {
            (Some(access), Some(command)) if !cold.is_retry() => access.pool.keys_of(command),
            _ => Vec::new(),
        };
        if !keys.is_empty() {
            cold.ahead_left = AHEAD_REQUESTS;
        }
        let misses = cold.history.misses + 1;
        self.park(ticket, request, keys, misses);
    }

    /// Parks a request that has missed `misses` times. `keys` are to be fetched for it.
    fn park(&mut self, ticket: Ticket, request: Request, keys: Vec<Bytes>, misses: u32) {
        self.proposals.discard_if_empty();
        let cold = &mut self.reads.cold;
        let (Some(access), Some(command), true) =
            (&cold.access, request.command.clone(), cold.jobs < JOBS_MAX)
        else {
            return self.mailbox.refuse(ticket, Why::retry_after_ms(10));
        };

        let new = || Arc::new(FetchedRows::new(&keys, access.pool.db.published()));
        let fetched = cold.history.fetched.clone().unwrap_or_else(new);
        let clock_offset_ms = request.clock_offset_ms;
        let number = cold.park(ticket, request, History { misses, fetched: Some(fetched.clone()) });
        self.start_job(number, Some(Wanted { command, keys, fetched, misses }), clock_offset_ms);
    }

    /// Records that a job has ended. It may stem from an earlier replica of the region, which at worst causes
    /// an early retry.
    pub(crate) fn cold_read_ended(&mut self, id: ColdReadId) {
        self.reads.cold.on_job_ended(id.number);
    }

    /// Handles the requests whose job has ended.
    pub(in crate::group) fn retry_parked(&mut self, ctx: &StoreContext<'_>) -> Result<()> {
        for Parked { ticket, request, history } in std::mem::take(&mut self.reads.cold.due) {
            if history.fetched.as_ref().is_some_and(|fetched| fetched.has_needed_disk()) {
                self.reads.cold.ahead_left = AHEAD_REQUESTS;
            }
            self.reads.cold.history = history;
            let result = self.call(ticket, request, ctx);
            self.reads.cold.history = History::default();
            result?;
        }
        Ok(())
    }

    /// Returns the reply to a read that has passed ReadIndex: the response if it can be served from memory,
    /// otherwise the permit.
    pub(in crate::group) fn serve_read(&self, permit: Permit) -> Reply {
        self.read_from_memory(&permit).map_or(Reply::Read(permit), Reply::Answer)
    }

    /// Serves a small point read from memory. Returns `None` for a read that must be refused or that fails:
    /// the driver repeats it, and reports why.
    fn read_from_memory(&self, permit: &Permit) -> Option<Answer> {
        let (Some(Access { points, .. }), Read::Get(get)) = (&self.reads.cold.access, &permit.read) else {
            return None;
        };
        // Only a leader that is not waiting for a change of its region knows the region's locks.
        let is_current = self.serves() && self.role.led_in(self.raft.term());
        let is_valid = permit.region.1 == self.region().version
            && permit.fence_version == self.reads.fence_version
            && (get.at == 0 || get.at >= self.applied.state().readable_from);
        if !is_current || !is_valid || get.keys.len() > point::QUICK_KEYS_MAX {
            return None;
        }
        points.begin();
        let may_be_locked = |key: &[u8]| self.leader.overlay.may_have_applied_lock(key);
        point::get_unless_foreign(get, permit.handed, self.state(), may_be_locked, &|cf, key, at| {
            points.entry(cf, key, at)
        })
        .ok()
    }
}
