//! The job that reads the rows of a parked command from the disk, so that the leader then finds them in
//! memory.
//!
//! It reads each key by itself, without waiting, and loads the missed blocks of all keys together.

use std::sync::Arc;

use nokv_db::core::read::ReadBudget;
use nokv_db::core::read::fetch::overlapped;
use nokv_db::{Error, Result};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{PeerState, Run};

use crate::data::{CachedRows, Data, NonBlocking};
use crate::group::NO_REGION;
use crate::group::coprocessor;
use crate::group::coprocessor::{Applied, ColdRanges, Evaluator};
use crate::group::validate::keys_of;
use crate::region::upper;

/// The most parts of a coprocessor request that are read ahead.
const PARTS_MAX: usize = 1024;
/// The maximum bytes of values that are read ahead. A single request cannot process more.
const AHEAD_BYTES_MAX: u64 = 16 << 20;

pub(in crate::group) struct RowRead {
    pub db: Arc<dyn NonBlocking>,
    pub evaluator: Option<Arc<dyn Evaluator>>,
    pub state: PeerState,
    /// The leader's `max_read_ts`, and the request's clock offset in milliseconds.
    pub time: (u64, i64),
    /// The parked command. With `None`, the job reads the region's locks.
    pub command: Option<Command>,
    /// The ranges whose index builds the command could not continue from memory.
    pub ranges: ColdRanges,
    /// Whether the region has counters, which need the values that a command replaces.
    pub has_counters: bool,
    /// Whether the command has missed before. Its reads may then depend on each other, so it gets a trial run
    /// whole.
    pub is_retry: bool,
}

impl RowRead {
    /// Runs the job. A failure is only logged: the request hits it again on its retry, and reports it.
    pub(in crate::group) fn run(self, region: u64) {
        if let Err(error) = self.read() {
            tracing::warn!(region, %error, "reading rows for a waiting command failed");
        }
    }

    fn read(&self) -> Result<()> {
        let has_keys =
            |command: &&Command| !matches!(command, Command::CountKeys(_) | Command::PrepareFlush(_));
        let Some(command) = self.command.as_ref().filter(has_keys) else {
            let region = self.state.region.as_ref().unwrap_or(&NO_REGION);
            return self.db.locks(&region.start, upper(region)).map(drop);
        };

        let (start, needs_versions) = match command {
            Command::Write(write) => (write.start, true),
            Command::Prewrite(prewrite) => (prewrite.start, true),
            Command::Commit(commit) => (commit.start, false),
            Command::Rollback(rollback) => (rollback.start, false),
            Command::CheckTxn(check) => (check.start, false),
            Command::Run(run) => self.trial_run(run).map(|()| (run.start, false))?,
            _ => return Ok(()),
        };

        let counts = self.has_counters && matches!(command, Command::Write(_) | Command::Commit(_));
        let keys: Vec<_> = keys_of(command).collect();
        self.overlap(&keys, u64::MAX, |data, key| {
            // Delay the errors of these two reads, so that a cache miss does not keep the others from
            // requesting their blocks.
            let outcome = data.outcome(key, start);
            let lock = data.lock(key);
            if nokv_proto::receipt::is_receipt(key) {
                data.committed_outcome(key)?;
            }
            if counts && nokv_proto::spaces::key_of(key).is_some() {
                data.value_head(key)?;
            } else if needs_versions {
                data.newest(key)?;
            }
            outcome.and(lock).map(drop)
        })
    }

    fn trial_run(&self, run: &Run) -> Result<()> {
        let blocking = self.db.applied();
        self.ranges.read(&*blocking)?;
        let Some(evaluator) = self.evaluator.as_deref() else { return Ok(()) };
        let trial_run = |data: &_, program: &_| {
            coprocessor::trial_run(evaluator, program, run.start, data, &self.state, self.time)
        };
        match (!self.is_retry).then(|| evaluator.divide(&run.program, PARTS_MAX)).flatten() {
            Some(parts) if parts.len() > 1 => self.overlap(&parts, AHEAD_BYTES_MAX, trial_run),
            _ => trial_run(&blocking, &run.program),
        }
    }

    /// Reads the `items` with overlapping disk reads. Stops after about `bytes_max` of values.
    fn overlap<T>(
        &self,
        items: &[T],
        bytes_max: u64,
        read: impl Fn(&Arc<dyn Applied>, &T) -> Result<()>,
    ) -> Result<()> {
        let rows = CachedRows::new(self.db.clone(), ReadBudget::new(u64::MAX, bytes_max));
        let cached = rows.applied();
        let blocking = self.db.applied();
        overlapped(items.len(), &mut |at, budget| {
            if rows.is_spent() {
                return Ok(());
            }
            let result = read(if budget.is_some() { &cached } else { &blocking }, &items[at]);
            if rows.take_miss() { Err(Error::WouldBlock) } else { result }
        })
    }
}
