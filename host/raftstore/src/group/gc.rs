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
use super::{Group, StoreContext};
use crate::planted::{self, Bug};
use crate::region::upper;

/// Transactions with old locks that one sweep notes.
const LOCKS_MAX: usize = 256;
/// Those of them that one report names.
const LOCKS_REPORTED_MAX: usize = 16;

/// What a leader knows of the old rows of its region.
#[derive(Debug, Default)]
pub(super) struct GcState {
    /// Nothing was written above this timestamp.
    pub written: Option<u64>,
    /// The safe point has moved since the last sweep began.
    is_due: bool,
    pass: Option<GcPass>,
    /// Up to which timestamps the last sweep went.
    collected: Bounds,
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
struct GcPass {
    to: Bounds,
    /// Where it goes on.
    family: CfId,
    key: Vec<u8>,
    /// Keys without a version from here on need no look.
    since: u64,
    oldest_lock: u64,
    expires_at: u64,
}

impl GcState {
    pub fn report(&self) -> RegionReport {
        RegionReport {
            settled: self.settled,
            expires_at: self.expires_at.unwrap_or(0),
            clean: !self.was_written_above(self.collected.outcomes),
            locks: self.locks.iter().take(LOCKS_REPORTED_MAX).cloned().collect(),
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
    fn family_after(&self, pass: &GcPass) -> Option<CfId> {
        let is_due = |collected: u64, to: u64| collected < to && self.was_written_above(collected);
        let has_expired = self.has_expired(pass.to.versions);
        if pass.family == CfId::LOCK && (has_expired || is_due(self.collected.versions, pass.to.versions)) {
            return Some(CfId::DEFAULT);
        }
        (pass.family != CfId::WRITE && is_due(self.collected.outcomes, pass.to.outcomes))
            .then_some(CfId::WRITE)
    }
}

impl Group {
    /// The safe point moves.
    pub(super) fn propose_safe_point(&mut self, from: u64, outcomes_from: u64) {
        if from > self.state.readable_from || outcomes_from > self.state.outcomes_from {
            self.propose_step(Step::Forget(from), outcomes_from);
        }
    }

    /// That is applied.
    pub(super) fn apply_safe_point(&mut self, from: u64, outcomes_from: u64) {
        self.next_state = Some(PeerState {
            readable_from: from.max(self.state.readable_from),
            outcomes_from: outcomes_from.max(self.state.outcomes_from),
            ..self.state.clone()
        });
        self.gc.is_due = true;
    }

    /// Why a command comes too late, if it does.
    pub(super) fn too_old(&mut self, command: &Command, ctx: &StoreContext<'_>) -> Result<Option<Why>> {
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
        let rows = Evaluation { overlay, data: ctx.data, ops, index, reply: Default::default() };
        Ok(rows.outcome(first, start)?.is_none().then_some(Why::RolledBack(true)))
    }

    /// Has [`Group::gc_step`] something to do?
    pub fn needs_gc(&self) -> bool {
        (self.gc.is_due || self.gc.pass.is_some()) && self.serves() && !self.is_frozen()
    }

    /// Looks at the next page of rows, if this replica leads. Gives how much work that was, in rows.
    ///
    /// # Errors
    /// What the store met.
    pub fn gc_step(&mut self, ctx: &StoreContext<'_>) -> Result<usize> {
        self.check_leadership();
        if !self.needs_gc() {
            return Ok(0);
        }
        let mut pass = self.gc.pass.take().unwrap_or_else(|| self.begin_gc_pass(ctx));
        let (next, work) = if pass.family == CfId::LOCK {
            self.find_locks(&mut pass, ctx)?
        } else {
            self.delete_old(&mut pass, ctx)?
        };
        let next_family = || Some((self.gc.family_after(&pass)?, self.region().start.to_vec()));
        match next.map(|key| (pass.family, key)).or_else(next_family) {
            Some((family, key)) => self.gc.pass = Some(GcPass { family, key, ..pass }),
            None => self.gc.collected = pass.to,
        }
        Ok(work)
    }

    fn begin_gc_pass(&mut self, ctx: &StoreContext<'_>) -> GcPass {
        // Earlier leaders wrote until now, for all it knows.
        self.gc.written.get_or_insert(ctx.time_limit);
        self.gc.is_due = false;
        self.gc.locks.clear();
        let to = Bounds { versions: self.state.readable_from, outcomes: self.state.outcomes_from };
        let (since, expires_at) = match &self.gc {
            gc if gc.has_expired(to.versions) => (0, u64::MAX),
            gc => (gc.seen, gc.expires_at.unwrap_or(u64::MAX)),
        };
        GcPass {
            to,
            family: CfId::LOCK,
            since,
            key: self.region().start.to_vec(),
            oldest_lock: to.versions,
            expires_at,
        }
    }

    fn find_locks(&mut self, pass: &mut GcPass, ctx: &StoreContext<'_>) -> Result<(Option<Vec<u8>>, usize)> {
        let page = ctx.data.locks(&pass.key, upper(self.region()))?;
        let is_old =
            |lock: &OldLock| lock.start < pass.to.versions && !planted::is(Bug::OutcomesGoBeforeLocks);
        for lock in page.found.into_iter().filter(is_old) {
            pass.oldest_lock = pass.oldest_lock.min(lock.start);
            let known = &mut self.gc.locks;
            if known.len() < LOCKS_MAX && known.iter().all(|known| known.start != lock.start) {
                known.push(lock);
            }
        }
        if page.next.is_none() {
            self.gc.settled = pass.oldest_lock;
        }
        Ok((page.next, page.work))
    }

    fn delete_old(&mut self, pass: &mut GcPass, ctx: &StoreContext<'_>) -> Result<(Option<Vec<u8>>, usize)> {
        let end = upper(self.region());
        let page = if pass.family == CfId::DEFAULT {
            ctx.data.hidden(&pass.key, end, (pass.since, pass.to.versions), &mut pass.expires_at)?
        } else {
            ctx.data.outcomes_below(&pass.key, end, pass.to.outcomes)?
        };
        if pass.family == CfId::DEFAULT && page.next.is_none() {
            self.gc.expires_at = (pass.expires_at != u64::MAX).then_some(pass.expires_at);
            self.gc.seen = pass.oldest_lock;
        }
        for (key, version) in &page.found {
            self.begin();
            push_op(&mut self.change, Kind::Delete, (pass.family, key), Version(*version), 0, &[]);
        }
        Ok((page.next, page.work))
    }
}
