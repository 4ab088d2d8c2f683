//! MVCC garbage collection of one region: deletes old versions and old transaction status records.
//!
//! ```text
//! scheduler       sends the safe point (`readable_from`) and a timestamp below which no lock remains (`outcomes_from`)
//! Raft entry      makes every replica refuse reads and writes below the safe point
//! leader's pass   page by page: finds old locks, deletes shadowed versions, deletes status records
//! region report   gives the start timestamp below which this region has no lock and never will
//! ```
//! 1. The safe point is applied before anything is deleted, so no read that is still served can miss a version.
//! 2. A write that started below the safe point is refused unless it has already committed: its conflict check would be
//!    incomplete.
//! 3. A status record stays while any region may hold a lock of that transaction. Later status checks get "forgotten",
//!    never "rolled back".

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

/// Maximum number of transactions with old locks that one GC pass records.
const LOCKS_MAX: usize = 256;
/// Maximum number of old locks in one region report.
const LOCKS_REPORTED_MAX: usize = 16;

/// The leader's in-memory GC progress for its region.
#[derive(Debug, Default)]
pub(super) struct GcState {
    /// Upper bound of all timestamps written in the region. `None` if unknown.
    pub written: Option<u64>,
    /// Whether the safe point has advanced since the last GC pass began.
    is_due: bool,
    pass: Option<GcPass>,
    /// The timestamp bounds, for versions and for transaction status records, of the last complete GC pass.
    collected: Bounds,
    /// The last GC pass saw all versions below this timestamp. A transaction whose lock the pass found may add versions
    /// later, but only above its start timestamp, so the value is at most that start timestamp.
    seen: u64,
    /// The earliest future expiry time that the last GC pass found.
    expires_at: Option<u64>,
    /// The region has no lock with a start timestamp below this one.
    settled: u64,
    /// The region's old locks, which keep the cluster from collecting their transactions' status records. The next
    /// field holds the transaction statuses that this region looked up for old locks of other regions.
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
    /// The column family and key at which the GC pass resumes.
    family: CfId,
    key: Vec<u8>,
    /// The GC pass skips keys that have no version at or above this timestamp.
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

    /// The next column family that may hold garbage, or `None` if the pass is complete.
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
    /// Proposes a new safe point if it is higher than the applied one.
    pub(super) fn propose_safe_point(&mut self, from: u64, outcomes_from: u64) {
        if from > self.state.readable_from || outcomes_from > self.state.outcomes_from {
            self.propose_step(Step::Forget(from), outcomes_from);
        }
    }

    /// Applies a safe point entry and schedules a GC pass.
    pub(super) fn apply_safe_point(&mut self, from: u64, outcomes_from: u64) {
        self.next_state = Some(PeerState {
            readable_from: from.max(self.state.readable_from),
            outcomes_from: outcomes_from.max(self.state.outcomes_from),
            ..self.state.clone()
        });
        self.gc.is_due = true;
    }

    /// Returns the refusal for a command whose transaction started below the GC safe point, or whose transaction status
    /// record may have been garbage-collected.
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

    /// Whether [`Group::gc_step`] has work to do.
    pub fn needs_gc(&self) -> bool {
        (self.gc.is_due || self.gc.pass.is_some()) && self.serves() && !self.is_frozen()
    }

    /// Garbage-collects the next page of rows if this replica is the leader. Returns the cost, in rows.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt. The store must then stop.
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
        // If the region's highest write timestamp is unknown, assume that earlier leaders wrote up to the current time.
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
