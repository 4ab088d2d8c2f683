//! MVCC garbage collection of one region: deletes old versions and old transaction status records.
//!
//! ```text
//! scheduler       sends the safe point (`readable_from`) and a timestamp below which no lock remains (`outcomes_from`)
//! Raft entry      makes every replica refuse reads and writes below the safe point
//! leader's pass   on another thread, page by page: finds old locks, shadowed versions and status records
//! Raft entries    delete them; the next safe point tells every replica how many bytes a compaction would free
//! region report   gives the start timestamp below which this region has no lock and never will
//! ```
//! Two timestamps, named as in the protocol, bound what is deleted. `readable_from` is the safe point, and
//! bounds versions. `outcomes_from` bounds transaction status records, which are also called outcomes.
//!
//! 1. The safe point is applied before anything is deleted, so no read that is still served can miss a
//!    version.
//! 2. A write that started below the safe point is refused unless it has already committed: its conflict
//!    check would be incomplete.
//! 3. A status record stays while any region may hold a lock of that transaction. Later status checks get
//!    "forgotten", never "rolled back".
//! 4. Garbage stays garbage, so a page is valid however late it arrives.
//! 5. Each safe point entry carries the progress of the passes before it, from which a new leader continues.
//! 6. A pass for expired values reads from the first to the last key that expires; a new leader reads the
//!    whole region once. The configured GC lifetime limits how often it runs, also while history is
//!    shortened.

use std::task::Poll;

use nokv_db::Result;
use nokv_db::core::formats::{CfId, Kind, Seq, Version};
use nokv_percolator::{Rows, first_timestamp_of, unix_ms};
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{CollectedRegion, GcProgress, OldLock, PeerState, RegionReport, RegionStep, Verdict};

use self::pass::Bounds;
pub(super) use self::pass::{GcPage, GcPass};
use super::background::{BackgroundScan, Slot};
use super::writes::evaluate::{Evaluation, push_op};
use super::{Group, StoreContext};
use crate::flush_locks::FlushLocks;
use crate::garbage::{ExpiringKeys, Findings, Sampler};
use crate::limits::{ENTRY_BYTES, TIME_LIMIT_LEAD_MS};
use crate::planted::{self, Bug};

mod pass;

/// The budget of deletes for one page, and for all regions of a store in one tick, while GC keeps up.
pub(crate) const GC_PAGE_DELETES: usize = 2000;
/// A region whose GC falls behind doubles the deletes of its pages up to this many times.
const SPEEDUP_SHIFT_MAX: u32 = 5;
/// The most passes for expired values per GC lifetime. It is one more than the safe points that normally
/// arrive in that time, so that none of those comes too early.
const FULL_PASSES_MAX: u64 = 5;
/// Deleted bytes are reported to the replicas from this amount on.
const REPORT_BYTES_MIN: u64 = 256 << 10;
/// Maximum number of old locks in one region report.
const LOCKS_REPORTED_MAX: usize = 16;
/// The age at which a receipt may go. It is measured from the bound on issued timestamps, which runs ahead.
const RECEIPTS_KEPT_MS: u64 = nokv_proto::receipt::KEPT_MS + TIME_LIMIT_LEAD_MS;
/// The earliest expiry time of a pass that has found no expiring key.
const NO_EXPIRY: u64 = u64::MAX;

/// The leader's in-memory GC progress for its region.
#[derive(Debug, Default)]
pub(super) struct GcState {
    /// Upper bound of all timestamps written in the region. `None` if unknown.
    pub written: Option<u64>,
    /// Whether the safe point has advanced since the last GC pass began.
    is_due: bool,
    /// The current pass, between two pages. It is `None` when no pass runs, and while the background scan
    /// behind `scan` owns it.
    pass: Option<GcPass>,
    scan: Option<Slot<GcPage>>,
    /// How many times the deletes of a page are doubled.
    speedup_shift: u32,
    /// The monotonic time at which the last pass over all expiring keys began.
    full_pass_ms: u64,
    /// The bytes that this leader has deleted and not yet reported.
    pub deleted_bytes: u64,
    pub sampler: Sampler,
    /// The reported bytes of garbage that the store has not yet taken, and their samples. Every replica keeps
    /// them.
    collected_bytes: u64,
    collected_samples: Vec<Bytes>,
    /// The timestamp bounds, for versions and for transaction status records, of the last complete GC pass.
    collected: Bounds,
    /// The log index with the last deletes of a pass.
    deletes_index: u64,
    /// The last GC pass saw all versions below this timestamp. A transaction whose lock the pass found may
    /// add versions later, but only above its start timestamp, so the value is at most that start timestamp.
    /// It is 0 until a pass has scanned the versions, or a predecessor's progress has been loaded.
    scanned_below: u64,
    /// In this store's engine, all versions up to this sequence number are below `scanned_below`.
    scanned_seq: Seq,
    /// The earliest future expiry time that the last GC pass found.
    expires_at: Option<u64>,
    expiring: ExpiringKeys,
    /// The region has no lock with a start timestamp below this one.
    no_locks_below: u64,
    /// The region's old locks, which keep the cluster from collecting their transactions' status records. The
    /// next field holds the transaction statuses that this region looked up for old locks of other regions.
    pub locks: Vec<OldLock>,
    pub verdicts: Vec<Verdict>,
}

impl GcState {
    pub fn report(&self) -> RegionReport {
        RegionReport {
            settled: self.no_locks_below,
            expires_at: self.expires_at.unwrap_or(0),
            // A report of deleted bytes needs one more safe point.
            clean: !self.was_written_above(self.collected.outcomes) && self.bytes_to_report() == 0,
            locks: self.locks.iter().take(LOCKS_REPORTED_MAX).cloned().collect(),
            ..RegionReport::default()
        }
    }

    const fn bytes_to_report(&self) -> u64 {
        if self.deleted_bytes >= REPORT_BYTES_MIN { self.deleted_bytes } else { 0 }
    }

    fn was_written_above(&self, timestamp: u64) -> bool {
        self.written.is_none_or(|written| written > timestamp)
    }

    fn has_expired(&self, timestamp: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= unix_ms(timestamp))
    }

    /// Returns the column families that a pass must scan, in reverse scan order.
    fn families(&self, to: Bounds, finds_expired: bool) -> Vec<CfId> {
        let is_due = |collected: u64, to: u64| collected < to && self.was_written_above(collected);
        let has_versions = finds_expired || is_due(self.collected.versions, to.versions);
        let all = [
            (CfId::WRITE, is_due(self.collected.outcomes, to.outcomes)),
            (CfId::DEFAULT, has_versions),
            (CfId::LOCK, true),
        ];
        all.into_iter().filter_map(|(family, is_due)| is_due.then_some(family)).collect()
    }

    const fn is_in_pass(&self) -> bool {
        self.pass.is_some() || self.scan.is_some()
    }
}

impl Group {
    /// Proposes a safe point if it is higher than the applied one, or if there are deleted bytes to report
    /// with it.
    pub(super) fn propose_safe_point(&mut self, safe_point: u64, outcomes_from: u64) {
        // ORDER: propose the pending deletes first. If they are dropped, so is the progress that they stand
        // for.
        self.propose_change();

        let gc_progress = (self.gc.scanned_below > 0)
            .then_some(GcProgress { seen: self.gc.scanned_below, expires_at: self.gc.expires_at });
        let state = self.applied.state();
        let collected_bytes = self.gc.bytes_to_report();
        let garbage_samples = if collected_bytes > 0 { self.gc.sampler.keys.clone() } else { Vec::new() };

        let advances = safe_point > state.readable_from || outcomes_from > state.outcomes_from;
        if !advances && collected_bytes == 0 {
            return;
        }

        let step = RegionStep {
            step: Some(Step::Forget(safe_point)),
            outcomes_from,
            collected_bytes,
            gc_progress,
            garbage_samples,
            ..RegionStep::default()
        };
        let is_proposed = self.propose_region_step(&step);
        if is_proposed && collected_bytes > 0 {
            self.gc.deleted_bytes = self.gc.deleted_bytes.saturating_sub(collected_bytes);
            self.gc.sampler.keys.clear();
        }
    }

    /// Applies a safe point entry, which schedules a GC pass.
    pub(super) fn apply_safe_point(
        &mut self,
        safe_point: u64,
        outcomes_from: u64,
        collected_bytes: u64,
        samples: Vec<Bytes>,
        progress: Option<GcProgress>,
    ) {
        self.applied.stage(PeerState {
            gc_progress: progress.or(self.applied.state().gc_progress),
            readable_from: safe_point.max(self.applied.state().readable_from),
            outcomes_from: outcomes_from.max(self.applied.state().outcomes_from),
            ..self.applied.state().clone()
        });
        self.gc.collected_bytes = self.gc.collected_bytes.saturating_add(collected_bytes);
        self.gc.collected_samples.extend(samples);
        self.gc.is_due = true;
        // GC is behind if the pass for the previous safe point is still running.
        if self.gc.is_in_pass() {
            self.gc.speedup_shift = (self.gc.speedup_shift + 1).min(SPEEDUP_SHIFT_MAX);
        }
    }

    /// Takes the number of bytes that GC has deleted in this replica since the last call, and their samples.
    pub(crate) fn take_collected(&mut self) -> (u64, Vec<Bytes>) {
        (std::mem::take(&mut self.gc.collected_bytes), std::mem::take(&mut self.gc.collected_samples))
    }

    /// Returns the refusal for a command whose transaction started below the GC safe point, or whose
    /// transaction status record may have been garbage-collected.
    pub(super) fn too_old(&mut self, command: &Command, ctx: &StoreContext<'_>) -> Result<Option<Why>> {
        let (start, first) = match command {
            Command::Prewrite(prewrite) => {
                return Ok(
                    (prewrite.start < self.applied.state().readable_from).then_some(Why::RolledBack(true))
                );
            }
            Command::Write(write) => (write.start, write.mutations.first().map(|first| &first.key)),
            Command::Commit(commit) => (commit.start, None),
            Command::Rollback(rollback) => (rollback.start, None),
            Command::CheckTxn(check) => (check.start, None),
            _ => return Ok(None),
        };

        if start < self.applied.state().outcomes_from && !planted::is(Bug::ForgottenMeansRolledBack) {
            return Ok(Some(Why::Forgotten(start)));
        }

        // Below the safe point, a one-phase write may only fetch the status of an earlier attempt.
        let Some(first) = first else {
            return Ok(None);
        };
        if start >= self.applied.state().readable_from {
            return Ok(None);
        }
        let index = self.next_index();
        let overlay = &mut self.leader.overlay;
        let ops = &mut Vec::new();
        let rows = Evaluation { overlay, data: ctx.data, ops, index, reply: Default::default() };
        Ok(rows.outcome(first, start)?.is_none().then_some(Why::RolledBack(true)))
    }

    /// Returns this leader's region and applied index if the region holds nothing that was deleted or
    /// overwritten up to the timestamp `up_to`, and no older snapshot of it is in transit. Status records
    /// count too, because they hold replies.
    pub(crate) fn collected_up_to(&self, up_to: u64) -> Option<CollectedRegion> {
        let Bounds { versions, outcomes } = self.gc.collected;
        let index = self.applied.index();
        let is_collected = (versions.min(outcomes) > up_to || !self.gc.was_written_above(outcomes))
            && self.gc.deletes_index <= index
            && self.state().tombstones.iter().all(|tombstone| tombstone.commit > up_to);
        let sends_snapshot = || self.region().peers.iter().any(|peer| self.raft.progress_of(peer.id).0);
        (self.serves() && is_collected && !sends_snapshot())
            .then(|| CollectedRegion { region: Some(self.region().clone()), index })
    }

    /// Whether a GC pass is due or under way.
    pub fn needs_gc(&self) -> bool {
        (self.gc.is_due || self.gc.is_in_pass()) && self.serves() && !self.is_frozen()
    }

    /// Whether a GC scan is running, or its page waits for [`Group::finish_gc_scan`].
    pub(crate) const fn has_gc_scan(&self) -> bool {
        self.gc.scan.is_some()
    }

    /// Returns the scan for the next page, if one is due.
    pub(crate) fn next_gc_scan(&mut self, ctx: &StoreContext<'_>) -> Option<BackgroundScan> {
        // A purge removes flushed rows far more cheaply, so it goes first.
        if !self.needs_gc() || self.has_gc_scan() || self.needs_purge() {
            return None;
        }
        let pass = self.gc.pass.take().unwrap_or_else(|| self.begin_gc_pass(ctx));
        let (ours, theirs) = Slot::pair();
        self.gc.scan = Some(ours);
        Some(BackgroundScan::Gc(Box::new(pass), self.gc.speedup_shift, theirs))
    }

    /// If a background scan has found a page of garbage, deletes it. Returns the page's cost.
    pub(crate) fn finish_gc_scan(&mut self, ctx: &StoreContext<'_>) -> Result<usize> {
        self.check_leadership();
        if !self.needs_gc() || self.is_overloaded() {
            return Ok(0);
        }
        let Some(Poll::Ready(page)) = self.gc.scan.as_mut().map(Slot::poll) else { return Ok(0) };
        self.gc.scan = None;
        let Some(page) = page.transpose()? else {
            self.gc.is_due = true;
            return Ok(0);
        };
        self.delete_garbage(page, ctx)
    }

    fn delete_garbage(&mut self, page: GcPage, ctx: &StoreContext<'_>) -> Result<usize> {
        let GcPage { mut pass, deletes, finished, cost } = page;
        let expired_keys = std::mem::take(&mut pass.findings.expired_keys);
        self.load_spaces(ctx)?;

        if finished.contains(&CfId::LOCK) {
            self.gc.no_locks_below = pass.oldest_lock;
            self.gc.locks = std::mem::take(&mut pass.locks);
        }
        if finished.contains(&CfId::DEFAULT) {
            self.gc.expires_at = Some(pass.findings.expires_at).filter(|at| *at != NO_EXPIRY);
            self.gc.expiring = std::mem::take(&mut pass.findings.expiring);
            self.gc.scanned_below = pass.oldest_lock;
            self.gc.scanned_seq = pass.findings.seqs.next;
        }

        let bytes_by_key = std::mem::take(&mut pass.findings.bytes_by_key);
        self.gc.deleted_bytes += std::mem::take(&mut pass.findings.bytes);
        for ((_, key, _), bytes) in deletes.iter().zip(bytes_by_key) {
            self.gc.sampler.count(key, bytes);
        }

        if pass.families.is_empty() {
            self.gc.collected = pass.to;
            // A later pass must return for the receipts, and an erasure must wait for it.
            if pass.findings.has_kept_receipts {
                self.gc.collected.outcomes = pass.receipts_upto;
            }
            if !self.gc.is_due {
                self.gc.speedup_shift = self.gc.speedup_shift.saturating_sub(1);
            }
        } else {
            self.gc.pass = Some(pass);
        }

        // A dropped proposal resets the progress, so that is recorded first.
        for (family, key, version) in deletes {
            if family == CfId::DEFAULT && expired_keys.binary_search(&key).is_ok() {
                self.subtract_expired(&key, version, ctx)?;
            }
            self.proposals.begin();
            push_op(self.proposals.ops(), Kind::Delete, (family, &key), Version(version), 0, &[]);
            if self.proposals.pending_bytes() >= ENTRY_BYTES {
                self.propose_change();
                if !self.serves() || !self.has_loaded_spaces() {
                    break;
                }
            }
        }

        self.gc.deletes_index = self.last_proposed();
        Ok(cost)
    }

    fn begin_gc_pass(&mut self, ctx: &StoreContext<'_>) -> GcPass {
        // If the region's highest write timestamp is unknown, assume that earlier leaders wrote up to the
        // current time.
        self.gc.written.get_or_insert(ctx.time_limit);
        self.gc.is_due = false;
        // A new leader continues from the progress that its predecessor has replicated.
        if self.gc.scanned_below == 0
            && let Some(GcProgress { seen, expires_at }) = self.applied.state().gc_progress
        {
            self.gc.scanned_below = seen;
            self.gc.expires_at = expires_at;
            self.gc.expiring = ExpiringKeys::Anywhere;
        }

        let to = Bounds {
            versions: self.applied.state().readable_from,
            outcomes: self.applied.state().outcomes_from,
        };
        let finds_expired = self.gc.has_expired(to.versions)
            && ctx.now.mono_ms >= self.gc.full_pass_ms + ctx.history_ms / FULL_PASSES_MAX;

        let is_first_pass = self.gc.scanned_below == 0;
        let mut findings = Findings::new(NO_EXPIRY);
        findings.expiring = ExpiringKeys::Nowhere;
        let reread = if finds_expired || is_first_pass {
            self.gc.full_pass_ms = ctx.now.mono_ms;
            if is_first_pass { ExpiringKeys::Anywhere } else { self.gc.expiring.clone() }
        } else {
            // This pass does not read the expiring keys again, so it keeps what the last one found.
            if let Some(expires_at) = self.gc.expires_at {
                findings.expires_at = expires_at;
                findings.expiring = self.gc.expiring.clone();
            }
            ExpiringKeys::Nowhere
        };

        let region = self.region();
        let mut pass = GcPass {
            to,
            receipts_upto: ctx.time_limit.saturating_sub(first_timestamp_of(RECEIPTS_KEPT_MS)),
            start: region.start.clone(),
            end: region.end.clone(),
            families: self.gc.families(to, finds_expired),
            key: region.start.to_vec(),
            since: self.gc.scanned_below,
            since_seq: self.gc.scanned_seq,
            reread,
            locks: Vec::new(),
            oldest_lock: to.versions,
            findings,
        };

        // A flush that is prepared later has started above the safe point.
        for lock in FlushLocks::of(self.state()).as_old_locks() {
            pass.note_lock(lock);
        }
        pass
    }
}
