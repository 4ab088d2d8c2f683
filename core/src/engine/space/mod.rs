//! Disk space. A delete frees space only through flush, compaction and GC, which all write before they
//! delete.
//!
//! `policy` has the rule, and this file measures its inputs. The free space among them comes from `reserve`,
//! which checks the file system's report. The others apply the resulting [`Plan`]:
//!
//! | file | applies it to |
//! |---|---|
//! | `admission` | writes, ingests and copies that ask for space |
//! | `review` | the question whether waiting for space can help |
//! | `log` | the WAL and the memtables |
//! | `flushes` | flushes that have failed |
//! | `merges` | compactions |

use crate::engine::{Engine, EngineOptions};
use crate::index::MemIndex;
use crate::sync::{AtomicBool, AtomicU64, Mutex, Ordering};
use crate::vfs::Vfs;

mod admission;
mod flushes;
mod log;
mod merges;
mod policy;
mod reserve;
mod review;
#[cfg(test)]
mod tests;

pub(super) use admission::{FULLER_THAN_IT_SEEMED, frees_space};
pub(super) use flushes::Retries;
use policy::{HEADROOM_DISK_BYTES_MIN, ROOMY_FILE_BYTES_MAX, Sizes, Usage};
pub(super) use policy::{Plan, Room};
pub(crate) use reserve::RESERVE_FILE;
use reserve::{Reading, Reserve};
pub(super) use reserve::{ReserveStamp, When};
use review::Review;
pub(super) use review::Waiter;

/// The plan of the last measurement, and the inputs that cannot be measured.
pub(crate) struct Space {
    sizes: Sizes,
    plan: Mutex<Plan>,
    /// Copies of the fields of `plan` that each write reads.
    free_bytes: AtomicU64,
    spare_bytes: AtomicU64,
    slowdown: AtomicU64,
    is_overdrawn: AtomicBool,

    /// The bytes of the value log that GC could not free when it last looked. Later values are assumed to be
    /// overwrites.
    live_value_bytes: AtomicU64,
    /// The free bytes that GC needs, if it then found no victim that fits; otherwise 0.
    needed_for_gc_bytes: AtomicU64,
    host_reserve_bytes: AtomicU64,
    /// The size of a request that does not fit, until it does or a review gives up.
    wanted_bytes: AtomicU64,

    /// Bytes that may be written before the next measurement.
    budget_bytes: AtomicU64,
    /// The last request did not fit.
    is_short: AtomicBool,
    /// No WAL segment can be preallocated.
    log_is_short: AtomicBool,
    /// Writers wait for a compaction of level 0.
    is_crowded: AtomicBool,
    /// If the last merge ran out of space, the free bytes from which it is worth another try; otherwise 0.
    retry_from_bytes: AtomicU64,
    failed_flush: Retries,
    review: Review,

    reserve: Reserve,
    /// The size of the tables that are being written, and of the manifest.
    pub(super) unfinished_table_bytes: AtomicU64,
    pub(super) manifest_bytes: AtomicU64,
}

impl Space {
    /// Sets no limit until the first measurement.
    pub(super) fn new<C>(options: &EngineOptions<C>, dir: &str, manifest_bytes: u64) -> Self {
        let sizes = Sizes {
            table: options.table_bytes,
            value_segment: options.value_log_segment_bytes,
            wal_segment: options.wal_segment_bytes,
            memtable: options.memtable_bytes as u64,
        };
        let plan = Plan::new(&Usage { free: u64::MAX, ..Usage::default() }, &sizes);
        Self {
            sizes,
            plan: Mutex::new(plan),
            free_bytes: AtomicU64::new(plan.free_bytes),
            spare_bytes: AtomicU64::new(plan.spare_bytes),
            slowdown: AtomicU64::new(plan.slowdown),
            is_overdrawn: AtomicBool::new(false),
            live_value_bytes: AtomicU64::new(u64::MAX),
            needed_for_gc_bytes: AtomicU64::new(0),
            host_reserve_bytes: AtomicU64::new(0),
            wanted_bytes: AtomicU64::new(0),
            budget_bytes: AtomicU64::new(0),
            is_short: AtomicBool::new(false),
            log_is_short: AtomicBool::new(false),
            is_crowded: AtomicBool::new(false),
            retry_from_bytes: AtomicU64::new(0),
            failed_flush: Retries::default(),
            review: Review::default(),
            reserve: Reserve::new(dir),
            unfinished_table_bytes: AtomicU64::new(0),
            manifest_bytes: AtomicU64::new(manifest_bytes),
        }
    }

    pub(super) fn plan(&self) -> Plan {
        *self.plan.lock()
    }

    fn set_plan(&self, plan: Plan) {
        let mut current = self.plan.lock();
        *current = plan;
        self.free_bytes.store(plan.free_bytes, Ordering::Relaxed);
        self.spare_bytes.store(plan.spare_bytes, Ordering::Relaxed);
        self.slowdown.store(plan.slowdown, Ordering::Relaxed);
        self.is_overdrawn.store(plan.is_overdrawn, Ordering::Relaxed);
    }

    #[inline]
    fn is_overdrawn(&self) -> bool {
        self.is_overdrawn.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn last_free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    #[inline]
    fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Ordering::Relaxed)
    }

    /// Whether writers are to wait for the background work that frees space, or that looks for it.
    #[inline]
    fn lacks_room_for_writers(&self) -> bool {
        self.spare_bytes() == 0 || self.reserve.is_overdue()
    }

    /// [`Plan::slowdown`] as a fraction.
    #[inline]
    pub(super) fn slowdown(&self) -> f64 {
        self.slowdown.load(Ordering::Relaxed) as f64 * 0.001
    }

    /// Whether only the merges that surely fit are tried. Writers then do not wait for level 0.
    #[inline]
    pub(super) fn lacks_room_for_merges(&self) -> bool {
        self.last_free_bytes() < self.retry_from_bytes.load(Ordering::Relaxed) || self.is_filled_by_readers()
    }

    /// [`Plan::is_filled_by_readers`]. It takes no lock while there is spare space.
    #[inline]
    fn is_filled_by_readers(&self) -> bool {
        self.spare_bytes() == 0 && self.plan().is_filled_by_readers()
    }

    pub(super) fn note_live_values(&self, bytes: u64) {
        self.live_value_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn note_needed_for_gc(&self, free_bytes: u64) {
        self.needed_for_gc_bytes.store(free_bytes, Ordering::Relaxed);
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether the last free space check or background step ran out of space.
    pub fn is_short_of_space(&self) -> bool {
        self.space.is_short.load(Ordering::Relaxed)
            || self.space.is_overdrawn()
            || self.health.is_out_of_space()
    }

    /// Whether writers wait for space, or are refused.
    pub(super) fn lacks_spare_space(&self) -> bool {
        self.space.plan().room == Room::Full || self.is_short_of_space()
    }

    pub(super) fn is_disk_roomy(&self) -> bool {
        self.space.plan().room >= Room::Roomy
    }

    /// Returns the bytes that writers may add until all pending work should be done, so that its inputs are
    /// deleted in time.
    pub(super) fn space_runway_bytes(&self) -> u64 {
        if self.is_disk_small() || self.is_short_of_space() { 0 } else { self.space.plan().runway_bytes }
    }

    /// Asks the file system, and puts the resulting plan into effect.
    pub(super) fn measure_space(&self) -> Plan {
        let reading = self.read_disk();
        self.limit_log(&reading);
        let plan = Plan::new(&self.usage(&reading), &self.space.sizes);

        if plan.held_bytes > self.space.plan().held_bytes.saturating_add(plan.file_bytes_max) {
            self.space.review.reopen();
        }
        self.space.set_plan(plan);
        if plan.spare_bytes > 0 {
            self.space.wanted_bytes.store(0, Ordering::Relaxed);
        }
        self.vlog.set_size_limit(plan.segment_bytes);
        if plan.revokes_holds {
            self.retired.revoke_holds();
        }
        self.schedule_reserve(&reading, &plan);
        plan
    }

    /// The size of the database's files, without the reserve file. What it misses only shifts a measured
    /// limit.
    fn occupied_bytes(&self) -> u64 {
        self.view.load().tables.file_bytes()
            + self.retired.table_bytes()
            + self.space.unfinished_table_bytes.load(Ordering::Relaxed)
            + self.vlog.file_bytes()
            + self.wal.log().map_or(0, |log| log.occupied_bytes())
            + self.space.manifest_bytes.load(Ordering::Relaxed)
    }

    fn largest_file_bytes(&self) -> u64 {
        let view = self.view.load();
        view.tables
            .tables()
            .map(|table| table.meta().file_bytes)
            .fold(self.vlog.largest_segment_bytes(), u64::max)
    }

    fn usage(&self, reading: &Reading) -> Usage {
        let space = &self.space;
        let log = self.wal.log();
        let tables = self.view.load().tables.file_bytes();
        let value_log = self.vlog.file_bytes();
        let held = self.retired.held_bytes();
        let kept = space.live_value_bytes.load(Ordering::Relaxed).saturating_add(held);
        let unmoved = self.gc.unmoved_bytes();
        let is_gc_behind = unmoved > 0 || self.gc.growth.exceeds_threshold();
        let unsynced = log.and_then(|log| log.bytes_to_rewrite());
        let is_roomy = space.sizes.is_roomy(reading.free_bytes);
        let is_large_disk = reading.capacity.disk_bytes.is_some_and(|bytes| bytes >= HEADROOM_DISK_BYTES_MIN);

        Usage {
            free: reading.free_bytes,
            disk: reading.capacity.shared_disk_bytes(),
            tables,
            value_log,
            garbage: value_log.saturating_sub(kept),
            memtables: self.memtables_bytes(),
            unsynced: unsynced.unwrap_or(0),
            unflushed_values: unsynced
                .map_or(0, |_| self.view.load().memtables().map(|m| m.value_bytes()).sum()),
            needs_headroom: unsynced.is_some() && is_large_disk && !is_roomy,
            reserve_file: reading.capacity.reserve_bytes,
            largest_file: if is_roomy {
                (tables + value_log).min(ROOMY_FILE_BYTES_MAX)
            } else {
                self.largest_file_bytes()
            },
            manifest: space.manifest_bytes.load(Ordering::Relaxed),
            wal_segment: log.map_or(0, |log| log.size_limit().min(space.sizes.wal_segment)),
            next_wal_segment: log.map_or(0, |log| log.unallocated_next_bytes()),
            held,
            unmoved,
            ahead_of_gc: if is_gc_behind { self.gc.growth.appended() } else { 0 },
            wanted: space.wanted_bytes.load(Ordering::Relaxed),
            needed_for_gc: space.needed_for_gc_bytes.load(Ordering::Relaxed),
            host_reserve: space.host_reserve_bytes.load(Ordering::Relaxed),
            is_replica: log.is_some_and(|log| log.has_groups()),
        }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Tells the engine that the host itself refuses new data below `bytes` of free space. Garbage then
    /// leaves that much free, and the writes that the host has accepted do not wait in
    /// [`Engine::poll_space`].
    pub fn set_host_reserve(&self, bytes: u64) {
        self.space.host_reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The free space as the file system reports it, unless the engine has measured otherwise; `None` if it
    /// is unknown. Takes no lock that is held across I/O.
    pub fn free_bytes(&self) -> Option<u64> {
        let occupied_bytes = self.space.reserve.capacity().occupied_bytes;
        Some(self.read_disk_with(occupied_bytes).free_bytes).filter(|bytes| *bytes != u64::MAX)
    }

    /// Returns the bytes that can be added to the disk before writers wait.
    pub fn spare_bytes(&self) -> u64 {
        // A request that waits for garbage does not count.
        let usage = Usage { wanted: 0, ..self.usage(&self.read_disk()) };
        Plan::new(&usage, &self.space.sizes).spare_bytes
    }
}
