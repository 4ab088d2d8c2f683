//! A GC pass over one region: the scans for old locks, old versions and old transaction status records. It
//! advances page by page on any thread, and writes nothing.

use nokv_db::{CfId, Db, MemIndex, Result, Seq, Vfs};
use nokv_proto::Bytes;
use nokv_proto::v1::OldLock;

use super::GC_PAGE_DELETES;
use crate::data::Data;
use crate::garbage::{ExpiringKeys, Findings, GarbageScan};
use crate::planted::{self, Bug};

/// Maximum number of transactions with old locks that one GC pass records.
const LOCKS_MAX: usize = 256;

/// The timestamps below which versions and transaction status records are collected.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Bounds {
    pub versions: u64,
    pub outcomes: u64,
}

/// The state of a GC pass over one region, carried from page to page.
#[derive(Debug)]
pub(crate) struct GcPass {
    pub(super) to: Bounds,
    /// See [`GarbageScan::receipts_upto`].
    pub(super) receipts_upto: u64,
    /// The region's key range.
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    /// The column families that remain, the current one last, and the key at which its scan resumes.
    pub(super) families: Vec<CfId>,
    pub(super) key: Vec<u8>,
    /// Keys without a version at or above this timestamp have no new garbage.
    pub(super) since: u64,
    /// All versions up to this sequence number are below `since`.
    pub(super) since_seq: Seq,
    /// The keys that are examined whatever their versions, because they may have expired.
    pub(super) reread: ExpiringKeys,
    /// One lock of each transaction that started below the safe point, and the lowest start timestamp.
    pub(super) locks: Vec<OldLock>,
    pub(super) oldest_lock: u64,
    pub(super) findings: Findings,
}

/// One page of a pass.
#[derive(Debug)]
pub(crate) struct GcPage {
    pub(super) pass: GcPass,
    /// The column family, key and highest version of the rows to delete.
    pub(super) deletes: Vec<(CfId, Vec<u8>, u64)>,
    /// The column families whose scans have ended in this page.
    pub(super) finished: Vec<CfId>,
    pub(super) cost: usize,
}

impl GcPass {
    /// Scans until the pass is complete or the page is full. `speedup_shift` is as in [`GarbageScan`].
    pub(crate) fn next_page<V: Vfs, I: MemIndex>(
        mut self,
        db: &Db<V, I>,
        speedup_shift: u32,
    ) -> Result<GcPage> {
        let mut deletes = Vec::new();
        let mut finished = Vec::new();
        let mut cost = 0;
        while cost < GC_PAGE_DELETES
            && let Some(&family) = self.families.last()
        {
            let end = (!self.end.is_empty()).then_some(&self.end[..]);
            let (next, work) = if family == CfId::LOCK {
                let page = db.locks(&self.key, end)?;
                for lock in page.found {
                    self.note_lock(lock);
                }
                (page.next, page.work)
            } else {
                let ((reads_all, stop), upto) = match family {
                    CfId::DEFAULT => (self.reread.segment_at(&self.key), self.to.versions),
                    _ => ((true, None), self.to.outcomes.saturating_sub(1)),
                };
                let stop = stop.filter(|stop| end.is_none_or(|end| stop.as_slice() < end));
                let end = stop.as_deref().or(end);
                let (since, since_seq) = if reads_all { (0, Seq(0)) } else { (self.since, self.since_seq) };
                self.findings.seqs.known = since_seq;

                let scan = GarbageScan {
                    family,
                    start: &self.key,
                    end,
                    since,
                    upto,
                    receipts_upto: self.receipts_upto,
                    budget: GC_PAGE_DELETES - cost,
                    speedup_shift,
                };
                self.findings.seqs.next_since = self.oldest_lock;
                let page = scan.run(db, &mut self.findings)?;
                deletes.extend(page.found.into_iter().map(|(key, version)| (family, key, version)));
                (page.next.or(stop), page.work)
            };

            cost += work;
            self.key = next.unwrap_or_else(|| {
                finished.extend(self.families.pop());
                self.start.to_vec()
            });
        }
        Ok(GcPage { pass: self, deletes, finished, cost })
    }

    pub(super) fn note_lock(&mut self, lock: OldLock) {
        if lock.start >= self.to.versions || planted::is(Bug::OutcomesGoBeforeLocks) {
            return;
        }
        self.oldest_lock = self.oldest_lock.min(lock.start);
        if self.locks.len() < LOCKS_MAX && self.locks.iter().all(|known| known.start != lock.start) {
            self.locks.push(lock);
        }
    }
}
