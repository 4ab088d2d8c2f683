//! The store's part in garbage collection: paces the leaders' scans, and gives the space of deleted rows
//! back.
//!
//! One delete can cover any number of versions, so the engine's samples can miss the garbage of a few hot
//! keys. Leaders therefore report through the Raft log how many bytes they have deleted, and each store
//! compacts a region, or a subrange of a large one, once those are a large share of it.
//! The counts are hints: after a crash, regular compactions free the space.
//!
//! 1. These compactions run at the engine's pace, unless the disk is short of space.
//! 2. Tables span regions, so one compaction often frees the garbage of others too. Their counts then fall
//!    with it.
//! 3. All replicas get the same counts at the same time. They take turns, so that a quorum has quiet disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, Db, Error, MemIndex, Position, Result, Seq, Vfs};
use nokv_proto::v1::Region;

use super::erase::EraseJob;
use crate::garbage::{SHORT_OF_SPACE_RESERVES, Samples};
use crate::group::background::BackgroundScan;
use crate::group::{GC_PAGE_DELETES, Now};
use crate::region::upper;
use crate::store::{Outbox, Store};

/// A removed replica smaller than this many bytes is left to the engine's regular compactions.
const REMOVED_BYTES_MIN: u64 = 1 << 20;
/// The number of regions whose GC scans run or wait to be proposed at once.
const SCANS_MAX: usize = 8;
/// The number of probes for deleted keys that run at once. They have their own limit, so that they cannot
/// starve GC.
const PROBES_MAX: usize = 8;
/// Ticks between two looks for a region to compact.
const COMPACT_TICKS: u64 = 16;
/// The threshold for compacting a region, as (bytes, parts): its garbage has at least that many bytes, and is
/// at least one part in that many of the region.
const WORTH: (u64, u64) = (8 << 20, 4);
/// Replaces `WORTH` while the disk is short of space.
const WORTH_WHEN_SHORT: (u64, u64) = (256 << 10, 16);
/// On a disk that is short of space, value-log segments with this share of dead bytes are collected at once.
const DISCARD_RATIO: f64 = 0.2;
/// The column families that hold versions.
const FAMILIES: [CfId; 2] = [CfId::DEFAULT, CfId::WRITE];
/// A replica's turn lasts one tick for this many bytes of its region: about the lowest pace, with the default
/// tick.
const TURN_BYTES_PER_TICK: u64 = 400 << 10;
const TURN_TICKS_MAX: u64 = 200;

/// A background task that finds garbage, or compacts a key range to free its space. Regular compactions would
/// do that only after many more writes.
pub struct Reclaim<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    task: Task,
}

enum Task {
    Removed(Region),
    /// Compacts `target`. `others` is the garbage of all other regions.
    Collected {
        target: Garbage,
        others: Vec<Garbage>,
        is_short: bool,
    },
    /// A background scan. A probe holds a handle of [`Space::probes`] until it ends.
    Scan(BackgroundScan, Option<Arc<()>>),
    /// Deletes the log's segments before this position.
    Log(Position),
    /// One step of an erasure.
    Erase(EraseJob),
}

/// The bytes that GC has deleted in a range.
struct Garbage {
    range: Region,
    bytes: u64,
    /// The count of its region, which includes `bytes`.
    count: Arc<AtomicU64>,
}

impl Garbage {
    fn is_compacted<V: Vfs, I: MemIndex>(&self, db: &Db<V, I>, up_to: Seq) -> bool {
        let range = &self.range;
        FAMILIES
            .iter()
            .all(|family| db.engine().is_range_compacted(*family, &range.start, upper(range), up_to))
    }
}

impl<V: Vfs, I: MemIndex> Reclaim<V, I> {
    pub(in crate::store) const fn of_removed(db: Db<V, I>, range: Region) -> Self {
        Self { db, task: Task::Removed(range) }
    }

    pub(in crate::store) const fn of_scan(db: Db<V, I>, scan: BackgroundScan) -> Self {
        Self { db, task: Task::Scan(scan, None) }
    }

    pub(in crate::store) const fn of_log(db: Db<V, I>, before: Position) -> Self {
        Self { db, task: Task::Log(before) }
    }

    pub(in crate::store) const fn of_erasure(db: Db<V, I>, job: EraseJob) -> Self {
        Self { db, task: Task::Erase(job) }
    }

    /// Whether the task is short, and should not wait behind compactions. The store bounds the number of such
    /// tasks.
    pub const fn is_short(&self) -> bool {
        matches!(self.task, Task::Scan(..) | Task::Log(_))
    }

    /// Lifts the engine's compaction rate limit until the guard is dropped, if this task must not queue
    /// behind paced ones.
    #[cfg(feature = "server")]
    pub(crate) fn hurry_earlier_tasks(&self) -> Option<nokv_db::core::engine::FullSpeed<'_>> {
        let is_urgent = matches!(self.task, Task::Erase(_) | Task::Collected { is_short: true, .. });
        is_urgent.then(|| self.db.engine().full_speed())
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
                    && let Err(error) = db.reclaim_range(CfId::DEFAULT, start, end, db.published_seq())
                {
                    tracing::warn!(region = range.id, %error, "failed to reclaim the space of a removed replica");
                }
            }
            Task::Collected { target, others, is_short } => {
                let up_to = db.published_seq();
                if let Err(error) = compact(db, &target.range, up_to, is_short) {
                    tracing::warn!(region = target.range.id, %error, "failed to reclaim the space of old versions");
                    // Large amounts are tried again, but not for ever.
                    target.count.fetch_sub(target.bytes.div_ceil(2), Ordering::Relaxed);
                    return;
                }

                for freed in others.iter().filter(|other| other.is_compacted(db, up_to)).chain([&target]) {
                    freed.count.fetch_sub(freed.bytes, Ordering::Relaxed);
                }
            }
        }
    }
}

fn release_log<V: Vfs, I: MemIndex>(db: &Db<V, I>, before: Position) -> Result<()> {
    db.wal().release_typed_before(before)?;
    // The watchdog's own passes delete a few segments each, and would take minutes for a log that was
    // retained.
    for _ in db.wal().segments().iter().filter(|segment| segment.number < before.segment) {
        if db.wal_watchdog_step()?.remove_below.is_none() {
            break;
        }
    }
    Ok(())
}

fn compact<V: Vfs, I: MemIndex>(db: &Db<V, I>, range: &Region, up_to: Seq, is_short: bool) -> Result<()> {
    let _full_speed = is_short.then(|| db.engine().full_speed());
    for family in FAMILIES {
        db.reclaim_range(family, &range.start, upper(range), up_to)?;
    }
    match is_short.then(|| db.run_value_log_gc(DISCARD_RATIO)) {
        None | Some(Ok(_) | Err(Error::NothingToCollect | Error::GcRejected)) => Ok(()),
        Some(Err(error)) => Err(error),
    }
}

struct Plan {
    region: u64,
    /// The garbage bytes and the subrange, unless the whole region is compacted.
    part: Option<(u64, Region)>,
    start_tick: u64,
}

/// Returns the ticks that `store` waits so that the replicas before it compact first. All regions use the
/// order of the stores' ids, because they share tables.
fn ticks_until_turn(region: &Region, store: u64, range_bytes: u64) -> u64 {
    let earlier = region.peers.iter().filter(|peer| peer.store < store).count() as u64;
    earlier * (range_bytes / TURN_BYTES_PER_TICK).min(TURN_TICKS_MAX)
}

/// The space that a store could free.
#[derive(Default)]
pub(in crate::store) struct Space {
    /// The tick at which the active memtable is to be flushed; `None` if no flush is scheduled.
    flush_at: Option<u64>,
    /// For each region, the bytes that GC has deleted since its last compaction. A running compaction shares
    /// the count.
    bytes: BTreeMap<u64, Arc<AtomicU64>>,
    /// Where in each region those bytes are.
    samples: BTreeMap<u64, Samples>,
    /// The next compaction, while it waits for this replica's turn.
    planned: Option<Plan>,
    /// The WAL's active segment at the last look.
    segment: u64,
    /// Counts the unfinished probes: each holds one more handle.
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
    /// Drives the leaders' GC scans and probes, and starts the compactions that are due. Call it at each
    /// tick.
    pub(in crate::store) fn collect_garbage(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.start_probes(out)?;

        let mut scans = Vec::new();
        let mut collecting = Vec::new();
        let mut scanning = 0;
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

        // The regions share one budget for each tick, so a different one goes first each time.
        let mut cost = 0;
        let first = self.ticks as usize % collecting.len().max(1);
        collecting.rotate_left(first);
        for region in collecting {
            let Some(group) = self.groups.get_mut(&region) else {
                continue;
            };
            if cost >= GC_PAGE_DELETES {
                continue;
            }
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

        let counts = &mut self.space.bytes;
        let is_running = counts.values().any(|count| Arc::strong_count(count) > 1);
        if is_running {
            return;
        }
        counts.retain(|region, count| self.groups.contains_key(region) && count.load(Ordering::Relaxed) > 0);
        self.space.samples.retain(|region, _| counts.contains_key(region));

        if self.space.planned.is_none() {
            self.space.planned = self.plan_compaction(is_short);
        }
        if let Some(plan) = self.space.planned.take_if(|plan| is_short || plan.start_tick <= self.ticks)
            && let Some(task) = self.start_compaction(plan, is_short)
        {
            out.reclaims.push(Reclaim { db: self.db.clone(), task });
        }
    }

    /// Chooses the region with the most garbage among those in which a compaction pays.
    fn plan_compaction(&mut self, is_short: bool) -> Option<Plan> {
        let (bytes_min, parts) = if is_short { WORTH_WHEN_SHORT } else { WORTH };
        let store = self.id();
        let size =
            |range: &Region| self.db.engine().approximate_size(CfId::DEFAULT, &range.start, upper(range));
        let counts = self.space.bytes.iter().map(|(region, count)| (count.load(Ordering::Relaxed), region));
        let mut candidates = Vec::from_iter(counts.filter(|(bytes, _)| *bytes >= bytes_min));
        candidates.sort_unstable();
        candidates.into_iter().rev().find_map(|(bytes, id)| {
            let region = self.groups.get(id)?.region();
            let part = if bytes >= size(region) / parts {
                None
            } else {
                Some(self.space.samples.get_mut(id)?.take_dense(region, parts, size)?)
            };
            let range_bytes = size(part.as_ref().map_or(region, |(_, range)| range));
            Some(Plan {
                region: *id,
                part,
                start_tick: self.ticks + ticks_until_turn(region, store, range_bytes),
            })
        })
    }

    /// Builds the task for a planned compaction. Returns `None` if the region has left the store meanwhile.
    fn start_compaction(&mut self, plan: Plan, is_short: bool) -> Option<Task> {
        let mut others = Vec::from_iter(self.space.bytes.iter().filter_map(|(region, count)| {
            let range = self.groups.get(region)?.region().clone();
            Some(Garbage { range, bytes: count.load(Ordering::Relaxed), count: count.clone() })
        }));
        let mut target = others.swap_remove(others.iter().position(|other| other.range.id == plan.region)?);
        if let Some((bytes, range)) = plan.part {
            target.bytes = target.bytes.min(bytes);
            target.range = range;
        } else {
            self.space.samples.remove(&plan.region);
        }
        Some(Task::Collected { target, others, is_short })
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Peer;

    use super::*;

    #[test]
    fn replicas_take_turns_by_store_id_for_a_bounded_time() {
        let peers = [7, 2, 5].map(|store| Peer { store, ..Peer::default() });
        let region = Region { peers: peers.to_vec(), ..Region::default() };
        let waits = |bytes| [2, 5, 7].map(|store| ticks_until_turn(&region, store, bytes));
        assert_eq!(waits(30 * TURN_BYTES_PER_TICK), [0, 30, 60]);
        assert_eq!(waits(u64::MAX), [0, TURN_TICKS_MAX, 2 * TURN_TICKS_MAX]);
    }
}
