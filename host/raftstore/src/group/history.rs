//! Old versions and outcomes go when nobody can ask for them any more.
//!
//! ```text
//! the control region   says from when on there are readers, and below which start no lock is left anywhere
//! an entry             every replica refuses older reads and writes from now on
//! the leader's sweep   a page at a time: finds old locks, deletes hidden versions, deletes outcomes
//! its report           says below which start this region has no lock, and never will
//! ```
//! 1. Refusing comes first: what is deleted, no reader that is still served can miss.
//! 2. A write that began before that is refused, too, unless it has happened: it could not see what it would have to respect.
//! 3. An outcome stays while any region may have a lock that leads to it. Who asks later is told "forgotten", never "rolled back".

use nokv_db::Result;
use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_percolator::{Rows, unix_ms};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{OldLock, PeerState, RegionReport, Verdict};

use super::evaluate::{Evaluation, push_op};
use super::{Around, Group};
use crate::planted::{self, Bug};
use crate::region::upper;

/// Transactions with old locks that one sweep notes.
const LOCKS_MAX: usize = 256;
/// Those of them that one report names.
const LOCKS_TOLD: usize = 16;

/// What a leader knows of the old rows of its region.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Nothing was written above this timestamp.
    pub written: Option<u64>,
    /// The safe point has moved since the last sweep began.
    is_due: bool,
    sweep: Option<Sweep>,
    /// Up to which timestamps the last sweep went.
    swept: Bounds,
    /// It saw all versions below this timestamp: a lock that it met may commit later, but above its start.
    seen: u64,
    /// The first expiry that it saw coming.
    expires_at: Option<u64>,
    /// No lock started below this timestamp.
    settled: u64,
    /// Locks that hold that back, and what is known of those of other regions.
    pub locks: Vec<OldLock>,
    pub verdicts: Vec<Verdict>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Bounds {
    versions: u64,
    outcomes: u64,
}

#[derive(Debug)]
struct Sweep {
    to: Bounds,
    /// Where it goes on.
    family: CfId,
    key: Vec<u8>,
    /// Keys without a version from here on need no look.
    since: u64,
    oldest_lock: u64,
    expires_at: u64,
}

impl History {
    pub fn report(&self) -> RegionReport {
        RegionReport {
            settled: self.settled,
            expires_at: self.expires_at.unwrap_or(0),
            clean: !self.was_written_above(self.swept.outcomes),
            locks: self.locks.iter().take(LOCKS_TOLD).cloned().collect(),
            ..RegionReport::default()
        }
    }

    fn was_written_above(&self, timestamp: u64) -> bool {
        self.written.is_none_or(|written| written > timestamp)
    }

    fn has_expired(&self, timestamp: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= unix_ms(timestamp))
    }

    /// The next family in which a sweep can find something.
    fn family_after(&self, sweep: &Sweep) -> Option<CfId> {
        let is_due = |swept: u64, to: u64| swept < to && self.was_written_above(swept);
        let has_expired = self.has_expired(sweep.to.versions);
        if sweep.family == CfId::LOCK && (has_expired || is_due(self.swept.versions, sweep.to.versions)) {
            return Some(CfId::DEFAULT);
        }
        (sweep.family != CfId::WRITE && is_due(self.swept.outcomes, sweep.to.outcomes)).then_some(CfId::WRITE)
    }
}

impl Group {
    /// The safe point moves.
    pub(super) fn forget_history(&mut self, from: u64, outcomes_from: u64) {
        if from > self.state.readable_from || outcomes_from > self.state.outcomes_from {
            self.propose_step(Step::Forget(from), outcomes_from);
        }
    }

    /// That is applied.
    pub(super) fn history_is_forgotten(&mut self, from: u64, outcomes_from: u64) {
        self.next_state = Some(PeerState {
            readable_from: from.max(self.state.readable_from),
            outcomes_from: outcomes_from.max(self.state.outcomes_from),
            ..self.state.clone()
        });
        self.history.is_due = true;
    }

    /// Why a command comes too late, if it does.
    pub(super) fn too_old(&mut self, command: &Command, around: &Around<'_>) -> Result<Option<Why>> {
        let (start, first) = match command {
            Command::Prewrite(prewrite) => {
                return Ok((prewrite.start < self.state.readable_from).then_some(Why::RolledBack(true)));
            }
            Command::Write(write) => (write.start, write.mutations.first().map(|first| &first.key)),
            Command::Commit(commit) => (commit.start, None),
            Command::Rollback(rollback) => (rollback.start, None),
            Command::CheckTxn(check) => (check.start, None),
            _ => return Ok(None),
        };
        if start < self.state.outcomes_from && !planted::is(Bug::ForgottenMeansRolledBack) {
            return Ok(Some(Why::Forgotten(start)));
        }
        let Some(first) = first.filter(|_| start < self.state.readable_from) else { return Ok(None) };
        let index = self.next_index();
        let (overlay, ops) = (&mut self.overlay, &mut Vec::new());
        let rows = Evaluation { overlay, data: around.data, ops, index, reply: Default::default() };
        Ok(rows.outcome(first, start)?.is_none().then_some(Why::RolledBack(true)))
    }

    /// Has [`Group::sweep`] something to do?
    pub fn sweeps(&self) -> bool {
        (self.history.is_due || self.history.sweep.is_some()) && self.serves() && !self.is_frozen()
    }

    /// Looks at the next page of rows, if this replica leads. Gives how much work that was, in rows.
    ///
    /// # Errors
    /// What the store met.
    pub fn sweep(&mut self, around: &Around<'_>) -> Result<usize> {
        self.watch_reign();
        if !self.sweeps() {
            return Ok(0);
        }
        let mut sweep = self.history.sweep.take().unwrap_or_else(|| self.begin_sweep(around));
        let (next, work) = if sweep.family == CfId::LOCK {
            self.find_locks(&mut sweep, around)?
        } else {
            self.delete_old(&mut sweep, around)?
        };
        let next_family = || Some((self.history.family_after(&sweep)?, self.region().start.to_vec()));
        match next.map(|key| (sweep.family, key)).or_else(next_family) {
            Some((family, key)) => self.history.sweep = Some(Sweep { family, key, ..sweep }),
            None => self.history.swept = sweep.to,
        }
        Ok(work)
    }

    fn begin_sweep(&mut self, around: &Around<'_>) -> Sweep {
        // Earlier leaders wrote until now, for all it knows.
        self.history.written.get_or_insert(around.time_limit);
        self.history.is_due = false;
        self.history.locks.clear();
        let to = Bounds { versions: self.state.readable_from, outcomes: self.state.outcomes_from };
        let (since, expires_at) = match &self.history {
            history if history.has_expired(to.versions) => (0, u64::MAX),
            history => (history.seen, history.expires_at.unwrap_or(u64::MAX)),
        };
        Sweep {
            to,
            family: CfId::LOCK,
            since,
            key: self.region().start.to_vec(),
            oldest_lock: to.versions,
            expires_at,
        }
    }

    fn find_locks(&mut self, sweep: &mut Sweep, around: &Around<'_>) -> Result<(Option<Vec<u8>>, usize)> {
        let page = around.data.locks(&sweep.key, upper(self.region()))?;
        let is_old =
            |lock: &OldLock| lock.start < sweep.to.versions && !planted::is(Bug::OutcomesGoBeforeLocks);
        for lock in page.found.into_iter().filter(is_old) {
            sweep.oldest_lock = sweep.oldest_lock.min(lock.start);
            let known = &mut self.history.locks;
            if known.len() < LOCKS_MAX && known.iter().all(|known| known.start != lock.start) {
                known.push(lock);
            }
        }
        if page.next.is_none() {
            self.history.settled = sweep.oldest_lock;
        }
        Ok((page.next, page.work))
    }

    fn delete_old(&mut self, sweep: &mut Sweep, around: &Around<'_>) -> Result<(Option<Vec<u8>>, usize)> {
        let end = upper(self.region());
        let page = if sweep.family == CfId::DEFAULT {
            around.data.hidden(&sweep.key, end, (sweep.since, sweep.to.versions), &mut sweep.expires_at)?
        } else {
            around.data.outcomes_below(&sweep.key, end, sweep.to.outcomes)?
        };
        if sweep.family == CfId::DEFAULT && page.next.is_none() {
            self.history.expires_at = (sweep.expires_at != u64::MAX).then_some(sweep.expires_at);
            self.history.seen = sweep.oldest_lock;
        }
        for (key, version) in &page.found {
            self.begin();
            push_op(&mut self.change, Kind::Delete, (sweep.family, key), Version(*version), 0, &[]);
        }
        Ok((page.next, page.work))
    }
}
