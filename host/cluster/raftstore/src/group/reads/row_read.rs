//! The job that reads the rows of a parked command from the disk, so that the leader then finds them in
//! memory.
//!
//! It reads each key by itself, without waiting, and loads the missed blocks of all keys together.

use std::sync::Arc;

use nokv_db::core::formats::redis;
use nokv_db::core::read::ReadBudget;
use nokv_db::core::read::fetch::overlapped;
use nokv_db::{Error, Result};
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{PeerState, Run};

use crate::data::{CachedRows, Data, FetchedRows, NonBlocking};
use crate::group::coprocessor::{Applied, ColdRanges, Evaluator};
use crate::group::validate::keys_of;
use crate::group::{NO_REGION, coprocessor};
use crate::region::upper;

/// The most parts of a coprocessor request that are read ahead.
const PARTS_MAX: usize = 1024;
/// The maximum bytes of values that are read ahead. A single request cannot process more.
const AHEAD_BYTES_MAX: u64 = 16 << 20;
/// The maximum bytes of values that are kept for a waiting request. They take the place of its reply in the
/// clients' memory.
const KEPT_BYTES_MAX: usize = 4 << 20;

pub(in crate::group) struct RowRead {
    pub db: Arc<dyn NonBlocking>,
    pub evaluator: Option<Arc<dyn Evaluator>>,
    pub state: PeerState,
    /// The leader's `max_read_ts`, and the request's clock offset in milliseconds.
    pub time: (u64, i64),
    /// The ranges whose index builds the command could not continue from memory.
    pub ranges: ColdRanges,
    /// Whether the region has counters, which need the values that a command replaces.
    pub has_counters: bool,
}

/// The command for which a job reads.
pub(in crate::group) struct Wanted {
    pub command: Command,
    /// The keys to fetch into `fetched`. Only the first job of a coprocessor request has any.
    pub keys: Vec<Bytes>,
    pub fetched: Arc<FetchedRows>,
    /// How often the command has missed a row.
    pub misses: u32,
}

impl RowRead {
    /// Runs the job, which without a command reads the region's locks. A failure is only logged: the request
    /// hits it again on its retry, and reports it.
    pub(in crate::group) fn run(self, region: u64, wanted: Option<Wanted>) {
        if let Err(error) = self.read(wanted) {
            tracing::warn!(region, %error, "reading rows for a waiting command failed");
        }
    }

    fn read(&self, wanted: Option<Wanted>) -> Result<()> {
        let has_keys =
            |wanted: &Wanted| !matches!(wanted.command, Command::CountKeys(_) | Command::PrepareFlush(_));
        let Some(wanted) = wanted.filter(has_keys) else {
            let region = self.state.region.as_ref().unwrap_or(&NO_REGION);
            return self.db.locks(&region.start, upper(region)).map(drop);
        };

        let command = &wanted.command;
        let (start, needs_versions) = match command {
            Command::Write(write) => (write.start, true),
            Command::Prewrite(prewrite) => (prewrite.start, true),
            Command::Commit(commit) => (commit.start, false),
            Command::Rollback(rollback) => (rollback.start, false),
            Command::CheckTxn(check) => (check.start, false),
            Command::Run(run) => self.read_for_run(run, &wanted).map(|()| (run.start, false))?,
            _ => return Ok(()),
        };

        let counts = self.has_counters && matches!(command, Command::Write(_) | Command::Commit(_));
        let keys: Vec<_> = keys_of(command).collect();
        self.overlap(&keys, u64::MAX, &wanted.fetched, |data, key| {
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

    fn read_for_run(&self, run: &Run, wanted: &Wanted) -> Result<()> {
        let blocking = self.db.applied();
        self.ranges.read(&*blocking)?;
        let Some(evaluator) = self.evaluator.as_deref() else { return Ok(()) };

        // A trial run finds what the keys' rows lead to. It is not worth its cost if they lead nowhere, or if
        // nothing has needed the disk yet.
        let is_complete = !wanted.keys.is_empty() && self.fetch_keys(wanted)?;
        if is_complete || (wanted.misses == 0 && !wanted.fetched.has_needed_disk()) {
            return Ok(());
        }

        // After a second miss, the reads may depend on each other, so the request runs whole.
        let trial_run = |data: &_, program: &_| {
            coprocessor::trial_run(evaluator, program, run.start, data, &self.state, self.time)
        };
        match (wanted.misses < 2).then(|| evaluator.divide(&run.program, PARTS_MAX)).flatten() {
            Some(parts) if parts.len() > 1 => {
                self.overlap(&parts, AHEAD_BYTES_MAX, &wanted.fetched, trial_run)
            }
            _ => trial_run(&blocking, &run.program),
        }
    }

    /// Fetches the rows of the keys. Returns whether each is absent or a whole string, and so leads to no
    /// other row and to no value in the value log.
    fn fetch_keys(&self, Wanted { keys, fetched, .. }: &Wanted) -> Result<bool> {
        let mut kept_bytes = 0;
        let mut is_complete = true;
        self.overlap(keys, u64::MAX, fetched, |data, key| {
            if kept_bytes > KEPT_BYTES_MAX {
                is_complete = false;
                return Ok(());
            }
            let head = data.value_head(key)?;
            if let Some((value, unread)) = &head {
                kept_bytes += value.value.len();
                is_complete &= value.meta == redis::Kind::String as u32 && *unread == 0;
            }
            if kept_bytes <= KEPT_BYTES_MAX {
                fetched.keep(key, head);
            }
            Ok(())
        })?;
        Ok(is_complete)
    }

    /// Reads the `items` with overlapping disk reads. Stops after about `bytes_max` of values.
    fn overlap<T>(
        &self,
        items: &[T],
        bytes_max: u64,
        fetched: &Arc<FetchedRows>,
        mut read: impl FnMut(&Arc<dyn Applied>, &T) -> Result<()>,
    ) -> Result<()> {
        let rows =
            CachedRows::new(self.db.clone(), ReadBudget::new(u64::MAX, bytes_max)).with(fetched.clone());
        let cached = rows.applied();
        let blocking = self.db.applied();
        overlapped(items.len(), &mut |at, budget| {
            if rows.is_spent() {
                return Ok(());
            }
            let result = read(if budget.is_some() { &cached } else { &blocking }, &items[at]);
            if !rows.take_miss() {
                return result;
            }
            fetched.note_disk_read();
            Err(Error::WouldBlock)
        })
    }
}
