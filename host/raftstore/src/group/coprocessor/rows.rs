//! A coprocessor request's view of a region: its own writes on top of proposed writes on top of applied data.
//!
//! 1. A request may read and write only unlocked rows of its region.
//! 2. Every read and write is charged to a byte budget, because the request blocks the store's thread.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_proto::v1::{self, Mutation, MutationKind, Region, Value};
use nokv_proto::{Bytes, attached};

use super::applied::Applied;
use crate::group::overlay::Overlay;
use crate::group::validate::adds_data;
use crate::refusal::lock_of;

/// The budget of one coprocessor request, in bytes of keys and values.
const BUDGET_BYTES: usize = 2 << 20;
/// Bytes charged to a coprocessor request's budget for each row, on top of its size. This limits a request to 4,096
/// rows.
const ROW_BYTES: usize = 512;

/// The command cannot run in the coprocessor: a row is in another region, locked or unreadable, or the budget is spent.
/// The caller falls back to a transaction, which also reports any read error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeedsTransaction;

impl From<nokv_db::Error> for NeedsTransaction {
    fn from(_: nokv_db::Error) -> Self {
        Self
    }
}

/// A reason for a failed coprocessor access ([`NeedsTransaction`]) that falling back to a write transaction would not
/// avoid.
#[derive(Debug)]
pub enum Obstacle {
    /// A row is locked by another transaction.
    Locked(v1::Lock),
    /// The region with this id accepts only deletes, because its disks are full.
    DisksFull(u64),
}

/// One page of a range scan.
#[derive(Debug, Default)]
pub struct Page {
    /// Keys and values in scan order. Deleted keys are omitted.
    pub rows: Vec<(Bytes, Value)>,
    /// The part of the range that remains to be scanned, if any.
    pub rest: Option<(Bytes, Bytes)>,
}

/// The writes of a finished coprocessor request, and a summary of its reads.
pub(super) struct Effects {
    pub(super) writes: Vec<Mutation>,
    /// The newest version that the request read.
    pub(super) newest: u64,
    /// The earliest expiry time of the live values that the request read; 0 if none expires.
    pub(super) deadline_ms: u64,
    /// The lowest and highest key that the request accessed.
    pub(super) touched: Option<(Vec<u8>, Vec<u8>)>,
}

/// The rows of one region, as a coprocessor request reads and writes them.
pub struct CoprocessorRows {
    applied: Arc<dyn Applied>,
    overlay: Arc<Overlay>,
    start: Bytes,
    end: Bytes,
    unix_ms: u64,
    clock_offset_ms: i64,
    deadline_ms: Option<u64>,
    writes: BTreeMap<Bytes, Mutation>,
    spent: usize,
    newest: u64,
    touched: Option<(Vec<u8>, Vec<u8>)>,
    /// The region's id if the disks of its replicas are full, so that it accepts only deletes.
    full: Option<u64>,
    obstacle: Option<Obstacle>,
}

fn value_of(write: &Mutation) -> Value {
    let deleted = write.kind() == MutationKind::Delete;
    Value { value: write.value.clone(), version: 0, meta: write.meta, expires_at: write.expires_at, deleted }
}

impl CoprocessorRows {
    pub(super) fn new(
        applied: Arc<dyn Applied>,
        overlay: Arc<Overlay>,
        region: &Region,
        (unix_ms, clock_offset_ms): (u64, i64),
        is_full: bool,
    ) -> Self {
        let (start, end) = (region.start.clone(), region.end.clone());
        Self {
            applied,
            overlay,
            start,
            end,
            unix_ms,
            clock_offset_ms,
            deadline_ms: None,
            writes: BTreeMap::new(),
            spent: 0,
            newest: 0,
            touched: None,
            full: is_full.then_some(region.id),
            obstacle: None,
        }
    }

    pub(super) fn finish(self) -> Effects {
        let (writes, deadline_ms) = (self.writes.into_values().collect(), self.deadline_ms.unwrap_or(0));
        Effects { writes, newest: self.newest, deadline_ms, touched: self.touched }
    }

    /// Returns and clears the obstacle (a lock or full disks) that made a row access fail since the last call, if any.
    pub const fn take_obstacle(&mut self) -> Option<Obstacle> {
        self.obstacle.take()
    }

    fn touch(&mut self, key: &[u8]) {
        // The accessed key range feeds load-based region splitting. Leave expiry index entries out of it, because a
        // split that separates them from the request's other keys does not slow the request.
        if attached::is_hint(key) {
            return;
        }
        let (lowest, highest) = self.touched.get_or_insert_with(|| (key.to_vec(), key.to_vec()));
        if key < lowest.as_slice() {
            key.clone_into(lowest);
        } else if key > highest.as_slice() {
            key.clone_into(highest);
        }
    }

    /// The cluster time, in milliseconds, against which this request checks key expiry. It comes from the newest
    /// timestamp that the leader has seen.
    pub const fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// The clock offset in milliseconds: wall time minus cluster time ([`CoprocessorRows::unix_ms`]).
    pub const fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms
    }

    /// Records that the request read `value`.
    fn see(&mut self, value: &Value) {
        self.newest = self.newest.max(value.version);
        // Version 0 marks the request's own uncommitted writes.
        if value.version != 0 && value.expires_at > self.unix_ms {
            self.deadline_ms = Some(self.deadline_ms.unwrap_or(u64::MAX).min(value.expires_at));
        }
    }

    /// Whether at least half of this coprocessor request's byte budget is left. If not, the caller should put further
    /// commands into another request.
    pub const fn has_budget(&self) -> bool {
        self.spent <= BUDGET_BYTES / 2
    }

    const fn spend(&mut self, bytes: usize) -> Result<(), NeedsTransaction> {
        self.spent += ROW_BYTES + bytes;
        if self.spent <= BUDGET_BYTES { Ok(()) } else { Err(NeedsTransaction) }
    }

    /// Whether `key` is in the region's range.
    pub fn covers(&self, key: &[u8]) -> bool {
        *key >= *self.start && (self.end.is_empty() || *key < *self.end)
    }

    /// Checks that `key` is in the region and not locked.
    fn admit(&mut self, key: &[u8]) -> Result<(), NeedsTransaction> {
        if !self.covers(key) || key.len() > KEY_BYTES_MAX {
            return Err(NeedsTransaction);
        }
        self.touch(key);
        if self.writes.contains_key(key) {
            return Ok(());
        }
        let lock = self.overlay.lock(key).map_or_else(|| self.applied.lock(key), |lock| Ok(lock.clone()))?;
        let Some(lock) = lock else { return Ok(()) };
        self.obstacle = Some(Obstacle::Locked(lock_of(key, &lock)));
        // The reply may include the lock, so charge for its size.
        self.spend(key.len() + lock.primary.len())?;
        Err(NeedsTransaction)
    }

    /// Reads the value of a key. An expired value is returned too.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if the key is outside the region, locked or unreadable, or the budget is spent.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Value>, NeedsTransaction> {
        self.admit(key)?;
        let value = match self.writes.get(key).map(value_of).or_else(|| self.overlay.newest(key).cloned()) {
            None => self.applied.value(key)?,
            pending => pending,
        };
        self.spend(key.len() + value.as_ref().map_or(0, |value| value.value.len()))?;
        value.iter().for_each(|value| self.see(value));
        Ok(value.filter(|value| !value.deleted))
    }

    /// Scans about `limit` rows from the start of `start..end`, or from its end if `reverse`.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if the range leaves the region, a row is locked or unreadable, or the budget is
    /// spent.
    pub fn scan(
        &mut self,
        (mut start, mut end): (Bytes, Bytes),
        reverse: bool,
        limit: usize,
    ) -> Result<Page, NeedsTransaction> {
        if start >= end {
            return Ok(Page::default());
        }
        if start < self.start || (!self.end.is_empty() && end > self.end) {
            return Err(NeedsTransaction);
        }
        self.spend(0)?;
        self.touch(&start);
        let (mut found, mut bytes, mut last) = (BTreeMap::new(), self.spent, None);
        self.applied.values((&start, &end), reverse, &mut |key, value| {
            bytes += ROW_BYTES + key.len() + value.value.len();
            found.insert(key.clone(), value);
            last = (found.len() >= limit || bytes > BUDGET_BYTES).then_some(key);
            last.is_none()
        })?;
        // If the scan stopped early, end this page at the last row read from the engine, and return the rest of the
        // range for the next page.
        let rest = last.map(|last| {
            if reverse {
                (std::mem::replace(&mut start, last.clone()), last)
            } else {
                let behind = Bytes::from([&last[..], &[0]].concat());
                (behind.clone(), std::mem::replace(&mut end, behind))
            }
        });
        // Reading a limited number of locks cannot miss one: a range with more locks exceeds the request's byte budget,
        // and the scan fails anyway.
        for key in self.applied.locked((&start, &end), BUDGET_BYTES / ROW_BYTES)? {
            self.spend(key.len())?;
            self.admit(&key)?;
        }
        let overlay = self.overlay.clone();
        for key in overlay.keys(&start, &end) {
            self.spend(0)?;
            self.admit(key)?;
            found.extend(overlay.newest(key).map(|value| (key.clone(), value.clone())));
        }
        let own = self.writes.range::<[u8], _>((Included(&start[..]), Excluded(&end[..])));
        found.extend(own.map(|(key, write)| (key.clone(), value_of(write))));
        for (key, value) in &found {
            self.touch(key);
            self.spend(key.len() + value.value.len())?;
            self.see(value);
        }
        let mut rows: Vec<_> = found.into_iter().filter(|(_, value)| !value.deleted).collect();
        if reverse {
            rows.reverse();
        }
        Ok(Page { rows, rest })
    }

    /// Adds puts and deletes to the request's writes: all of them or none.
    ///
    /// # Errors
    /// Returns [`NeedsTransaction`] if a key is outside the region or locked, the budget is spent, or the writes add
    /// data while the disks are full.
    pub fn write(&mut self, writes: Vec<Mutation>) -> Result<(), NeedsTransaction> {
        if let Some(region) = self.full
            && adds_data(&writes)
        {
            self.obstacle = Some(Obstacle::DisksFull(region));
            return Err(NeedsTransaction);
        }
        for write in &writes {
            self.admit(&write.key)?;
            self.spend(write.key.len() + write.value.len())?;
        }
        self.writes.extend(writes.into_iter().map(|write| (write.key.clone(), write)));
        Ok(())
    }
}
