//! The store's part in garbage collection: paces the leaders' scans, and gives the space of deleted rows back.
//!
//! One delete can cover any number of versions, so the engine's samples can miss the garbage of a few hot
//! keys. Leaders therefore report through the Raft log how many bytes they have deleted, and each store compacts
//! a region, or a subrange of a large one, once those are a large share of it.
//! The counts are hints: after a crash, regular compactions free the space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, Db, Error, MemIndex, Position, Result, Vfs};
use nokv_proto::v1::Region;

use super::erase::EraseJob;
use super::{Outbox, Store};
use crate::garbage::{SHORT_OF_SPACE_RESERVES, Samples};
use crate::group::background::BackgroundScan;
use crate::group::{GC_PAGE_DELETES, Now};
use crate::region::upper;

/// A removed replica smaller than this many bytes is left to the engine's regular compactions.
const REMOVED_BYTES_MIN: u64 = 1 << 20;
/// The number of regions whose GC scans run or wait to be proposed at once.
const SCANS_MAX: usize = 8;
/// The number of probes for deleted keys that run at once. They have their own limit, so that they cannot starve GC.
const PROBES_MAX: usize = 8;
/// Ticks between two looks for a region to compact.
const COMPACT_TICKS: u64 = 16;
/// A region is compacted when its garbage has at least this many bytes, and is one part in so many of the region.
const WORTH: (u64, u64) = (8 << 20, 4);
const WORTH_WHEN_SHORT: (u64, u64) = (256 << 10, 16);
/// On a disk that is short of space, value-log segments with this share of dead bytes are collected at once.
const DISCARD_RATIO: f64 = 0.2;

/// A background task that finds garbage, or compacts a key range to free its space. Regular compactions would do that
/// only after many more writes.
pub struct Reclaim<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    task: Task,
}

enum Task {
    Removed(Region),
    /// `bytes` is the region's count of deleted bytes. A successful compaction subtracts `deleted`, the part in `range`.
    Collected {
        range: Region,
        deleted: u64,
        bytes: Arc<AtomicU64>,
        is_short: bool,
    },
    /// A probe holds a handle of [`Space::probes`] until it ends.
    Scan(BackgroundScan, Option<Arc<()>>),
    /// Deletes the log's segments before this position.
    Log(Position),
    /// One step of an erasure.
    Erase(EraseJob),
}

impl<V: Vfs, I: MemIndex> Reclaim<V, I> {
    pub(super) const fn of_removed(db: Db<V, I>, range: Region) -> Self {
        Self { db, task: Task::Removed(range) }
    }

    pub(super) const fn of_scan(db: Db<V, I>, scan: BackgroundScan) -> Self {
        Self { db, task: Task::Scan(scan, None) }
    }

    pub(super) const fn of_log(db: Db<V, I>, before: Position) -> Self {
        Self { db, task: Task::Log(before) }
    }

    pub(super) const fn of_erasure(db: Db<V, I>, job: EraseJob) -> Self {
        Self { db, task: Task::Erase(job) }
    }

    /// Whether the task is short, and should not wait behind compactions. The store bounds the number of such tasks.
    #[doc(hidden)]
    pub const fn is_short(&self) -> bool {
        matches!(self.task, Task::Scan(..) | Task::Log(_))
    }

    /// Runs the task. A failed compaction is only logged: the space is then reclaimed later.
    pub fn run(self) {
        let db = &self.db;
        match self.task {
            Task::Scan(scan, _running) => scan.run(db),
            Task::Erase(job) => job.step(db),
            // The next cleanup repeats it. If the failure is fatal, the engine refuses the next log batch.
            Task::Log(before) => {
                if let Err(error) = release_log(db, before) {
                    tracing::warn!(%error, "failed to delete old segments of the log");
                }
            }
            Task::Removed(range) => {
                let (start, end) = (&range.start[..], upper(&range));
                if db.engine().approximate_size(CfId::DEFAULT, start, end) >= REMOVED_BYTES_MIN
                    && let Err(error) = db.compact_range(CfId::DEFAULT, Some(start), end)
                {
                    tracing::warn!(region = range.id, %error, "failed to reclaim the space of a removed replica");
                }
            }
            Task::Collected { range, deleted, bytes, is_short } => {
                bytes.fetch_sub(deleted, Ordering::Relaxed);
                if let Err(error) = compact(db, &range, is_short) {
                    tracing::warn!(region = range.id, %error, "failed to reclaim the space of old versions");
                    // Large amounts are tried again, but not for ever.
                    bytes.fetch_add(deleted / 2, Ordering::Relaxed);
                }
            }
        }
    }
}

fn release_log<V: Vfs, I: MemIndex>(db: &Db<V, I>, before: Position) -> Result<()> {
    db.wal().release_typed_before(before)?;
    // The watchdog's own passes delete a few segments each, and would take minutes for a log that was retained.
    for _ in db.wal().segments().iter().filter(|segment| segment.number < before.segment) {
        if db.wal_watchdog_step()?.remove_below.is_none() {
            break;
        }
    }
    Ok(())
}

fn compact<V: Vfs, I: MemIndex>(db: &Db<V, I>, range: &Region, is_short: bool) -> Result<()> {
    for family in [CfId::DEFAULT, CfId::WRITE] {
        db.compact_range(family, Some(&range.start), upper(range))?;
    }
    match is_short.then(|| db.run_value_log_gc(DISCARD_RATIO)) {
        None | Some(Ok(_) | Err(Error::NothingToCollect | Error::GcRejected)) => Ok(()),
        Some(Err(error)) => Err(error),
    }
}

/// The space that a store could free.
#[derive(Default)]
pub(super) struct Space {
    /// The tick at which the active memtable is to be flushed; `None` if no flush is scheduled.
    flush_at: Option<u64>,
    /// For each region, the bytes that GC has deleted since its last compaction. A running compaction shares the count.
    bytes: BTreeMap<u64, Arc<AtomicU64>>,
    /// Where in each region those bytes are.
    samples: BTreeMap<u64, Samples>,
    /// The WAL's active segment at the last look.
    segment: u64,
    /// Has one more handle for each unfinished probe.
    probes: Arc<()>,
    /// The region that last started a probe.
    last_probed: u64,
}

impl Space {
    /// Schedules a memtable flush for `tick`, unless one is scheduled.
    pub fn request_flush(&mut self, tick: u64) {
        self.flush_at.get_or_insert(tick);
    }

    /// Schedules a memtable flush for `tick`, in place of any other.
    pub const fn set_flush(&mut self, tick: u64) {
        self.flush_at = Some(tick);
    }

    pub fn take_due_flush(&mut self, tick: u64) -> bool {
        self.flush_at.take_if(|at| *at <= tick).is_some()
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Call at each tick.
    pub(super) fn collect_garbage(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.start_probes(out)?;
        let (mut scans, mut collecting, mut scanning) = (Vec::new(), Vec::new(), 0);
        for region in self.run_queue.running().filter(|region| !self.snapshots.is_paused(region)) {
            let Some(group) = self.groups.get_mut(region) else { continue };
            if let (bytes @ 1.., samples) = group.take_collected() {
                self.space.samples.entry(*region).or_default().add(samples);
                self.space.bytes.entry(*region).or_default().fetch_add(bytes, Ordering::Relaxed);
            }
            if group.needs_gc() {
                collecting.push(*region);
                scanning += usize::from(group.has_gc_scan());
            }
        }
        let (mut cost, first) = (0, self.ticks as usize % collecting.len().max(1));
        collecting.rotate_left(first);
        for region in collecting {
            let Some(group) = self.groups.get_mut(&region).filter(|_| cost < GC_PAGE_DELETES) else {
                continue;
            };
            scanning -= usize::from(group.has_gc_scan());
            cost += group.finish_gc_scan(&context!(self, now))?;
            if scanning < SCANS_MAX {
                scans.extend(group.next_gc_scan(&context!(self, now)));
            }
            scanning += usize::from(group.has_gc_scan());
        }
        out.reclaims.extend(
            scans.into_iter().map(|scan| Reclaim { db: self.db.clone(), task: Task::Scan(scan, None) }),
        );
        if self.ticks.is_multiple_of(COMPACT_TICKS) {
            self.free_space(out);
        }
        Ok(())
    }

    /// Starts the due probes for deleted keys, as far as the limit allows. The regions take turns.
    fn start_probes(&mut self, out: &mut Outbox<V, I>) -> Result<()> {
        let last = self.space.last_probed;
        let later = self.run_queue.in_use().filter(|region| **region > last);
        let regions = later.chain(self.run_queue.in_use().filter(|region| **region <= last));
        for region in regions.filter(|region| !self.snapshots.is_paused(region)) {
            let Some(group) = self.groups.get_mut(region) else { continue };
            let running = Arc::strong_count(&self.space.probes) - 1;
            for probe in group.probe_dead_ranges(PROBES_MAX.saturating_sub(running))? {
                self.space.last_probed = *region;
                let task = Task::Scan(probe, Some(self.space.probes.clone()));
                out.reclaims.push(Reclaim { db: self.db.clone(), task });
            }
        }
        Ok(())
    }

    fn free_space(&mut self, out: &mut Outbox<V, I>) {
        let disk = self.health.heartbeat(&self.options);
        let is_short =
            (1..disk.reserve_bytes.saturating_mul(SHORT_OF_SPACE_RESERVES)).contains(&disk.free_bytes);
        // Only a flush releases the Raft log's older segments, and large values fill the memtable slowly.
        let segment = self.db.wal().end().map_or(0, |end| u64::from(end.segment));
        if std::mem::replace(&mut self.space.segment, segment) != segment && is_short {
            self.flush_at_next_tick();
        }
        let (counts, groups) = (&mut self.space.bytes, &self.groups);
        if counts.values().any(|bytes| Arc::strong_count(bytes) > 1) {
            return;
        }
        let (bytes_min, parts) = if is_short { WORTH_WHEN_SHORT } else { WORTH };
        counts.retain(|region, bytes| groups.contains_key(region) && bytes.load(Ordering::Relaxed) > 0);
        let samples = &mut self.space.samples;
        samples.retain(|region, _| counts.contains_key(region));
        let size =
            |range: &Region| self.db.engine().approximate_size(CfId::DEFAULT, &range.start, upper(range));
        let candidates = counts.iter().filter_map(|(region, bytes)| {
            Some((bytes.load(Ordering::Relaxed), groups.get(region)?.region(), bytes))
        });
        let mut candidates: Vec<_> = candidates.filter(|(deleted, ..)| *deleted >= bytes_min).collect();
        candidates.sort_by_key(|(deleted, ..)| *deleted);
        let task = candidates.into_iter().rev().find_map(|(all, region, bytes)| {
            let (deleted, range) = if all >= size(region) / parts {
                samples.remove(&region.id);
                (all, region.clone())
            } else {
                samples.get_mut(&region.id)?.take_dense(region, parts, size)?
            };
            Some(Task::Collected { range, deleted: deleted.min(all), bytes: bytes.clone(), is_short })
        });
        out.reclaims.extend(task.map(|task| Reclaim { db: self.db.clone(), task }));
    }
}
