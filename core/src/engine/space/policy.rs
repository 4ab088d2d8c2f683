//! The rule for disk space: a pure function from measured bytes to a [`Plan`].
//!
//! ```text
//! | live data, WAL, files kept for readers | garbage, and a sweep's copies | margin, which ends in the reserve |
//!                                          '--------- working space -------'
//!                                          '------------------------------ leftover ---------------------------'
//! ```
//!
//! 1. The *reserve* is enough for one step of reclaiming. Files and steps are sized to fit it.
//! 2. The working space is half of what is left over beside the reserve, and leaves a margin of an eighth of
//!    the disk. But it is at least a 14th of the *volume*, the part of the disk that other programs leave,
//!    because less costs too many rewrites. Garbage may take two thirds of it.
//!    A margin below a tenth is not worth small sweeps, and fades away. The rest of the disk may belong to
//!    other databases, so a 14th of that counts as their working space, which they return to the margin.
//! 3. Writers slow down if they outrun GC into the margin, or into the space that a running sweep needs.
//! 4. Close to the reserve they wait while anything can be reclaimed. They are refused only at the reserve.
//! 5. The free space may be false, or taken by others. So the engine probes for the space of its next steps,
//!    and holds a *reserve file*. The file has at least the *floor*: what makes the accepted writes permanent,
//!    and then rewrites one file. Only steps and deletes may use that.
//! 6. If the free space and the file together are below the floor and one WAL segment, no new data is taken,
//!    even if the WAL has room, and deletes wait while anything can be reclaimed. So the segment that they
//!    need next does not take the floor.
//! 7. Deleting half of a small database frees little. So no size that a write needs beside the floor is
//!    fixed: each shrinks with the space that the database has, to a few blocks.

use crate::limits::WAL_SEGMENT_BYTES_MIN;
use crate::planted::{self, Bug};
use crate::wal::batch_log::SEGMENT_BYTES_ON_FULL_DISK;

/// Garbage below this fraction of the stored bytes is never worth its price.
const GARBAGE_SHARE_MIN: u64 = 64;
/// The working space is at least this fraction of the volume (rule 2).
const WORKING_SHARE_MIN: u64 = 14;
/// The margin should have this fraction of the disk. Writers do not slow down for more.
const DEFENDED_SHARE: u64 = 8;
/// A margin below this fraction of the disk shrinks towards zero (rule 2).
const FADING_SHARE: u64 = 10;
const _: () = assert!(FADING_SHARE <= WORKING_SHARE_MIN);
/// Writers are slowest after taking this fraction of the margin.
const OVERRUN_SHARE: u64 = 8;
/// A database with a part of a disk has that part of the margin, but at least this fraction.
const SHARERS_MAX: u64 = 4;
/// The largest slowdown, in thousandths: see [`Plan::slowdown`].
pub(super) const SLOWDOWN_MAX: u64 = 4000;

/// A table or value-log segment takes at most this fraction of the volume.
const FILE_SHARE: u64 = 64;
const FILE_BYTES_MIN: u64 = 128 << 10;
/// Segments grow with the data from this size on, so that a sweep can take just the oldest part of the value
/// log.
const SEGMENT_BYTES_MIN: u64 = 8 << 20;
const SEGMENT_SHARE: u64 = 32;
/// A step needs this fraction of the stored bytes, up to [`STEP_TABLES`] full tables or [`STEP_SEGMENTS`].
const STEP_SHARE: u64 = 8;
const STEP_TABLES: u64 = 8;
const STEP_SEGMENTS: u64 = 2;
/// A compaction reads up to this many times `base_bytes`.
const STEP_BASES: u64 = 4;
/// The space that is reserved for the manifest and the first WAL segment of the next open.
const OPEN_BYTES: u64 = 1 << 20;
/// That space is at most this fraction of the volume (rule 7).
const OPEN_SHARE: u64 = 16;
/// A WAL segment takes at most this fraction of the free space.
const WAL_SEGMENT_SHARE: u64 = 16;
/// Smaller segments than the options allow cost many syncs. Up to that size, one may take this fraction of the
/// free space and the reserve file.
const SMALL_WAL_SEGMENT_SHARE: u64 = 8;

/// The usual block of a file system, which allocates and frees nothing smaller.
pub(super) const BLOCK_BYTES: u64 = 4 << 10;
/// The floor has some slack for the WAL segment of deletes and for partly filled blocks: the minimum, plus this
/// fraction of the data.
const SLACK_SHARE: u64 = 8;
const SLACK_BYTES_MIN: u64 = 2 * SEGMENT_BYTES_ON_FULL_DISK;
const SLACK_BYTES_MAX: u64 = 48 << 10;
/// XFS and btrfs refuse a new file or block while some hundred KiB are free. The floor covers that, and the
/// reserve file has twice as much, so that a database with nothing to delete stays above its floor.
const HEADROOM_BYTES: u64 = 512 << 10;
/// Neither of them fits a smaller disk.
pub(super) const HEADROOM_DISK_BYTES_MIN: u64 = 100 << 20;

/// The reserve file has this fraction of the stored bytes, which is the size of a value-log segment, up to a
/// full step.
const RESERVE_FILE_SHARE: u64 = SEGMENT_SHARE;
/// The reserve file of a small database has this fraction, up to [`OPEN_BYTES`].
const SMALL_RESERVE_FILE_SHARE: u64 = 4;
/// The smallest reserve file. A database that has nothing to delete can open with it, and take a few writes.
const RESERVE_FILE_BYTES_MIN: u64 = 56 << 10;
// One WAL segment for the open and one by rule 6, and as much again for the manifest and the memtable.
const _: () = assert!(RESERVE_FILE_BYTES_MIN >= SLACK_BYTES_MIN + 4 * SEGMENT_BYTES_ON_FULL_DISK);
/// Above its floor, the reserve file takes at most this fraction of the working space.
const RESERVE_FILE_WORKING_SHARE: u64 = 8;
/// If the disk seems to have room for this many memtables, the floor covers no file above
/// [`ROOMY_FILE_BYTES_MAX`]. The reserve file of a database of one table would otherwise have half its size.
const ROOMY_MEMTABLES: u64 = 64;
pub(super) const ROOMY_FILE_BYTES_MAX: u64 = 256 << 10;
/// With less data than this, nothing is probed.
pub(super) const PROBED_BYTES_MIN: u64 = 128 << 10;

/// The file sizes that the options ask for, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    pub table: u64,
    pub value_segment: u64,
    pub wal_segment: u64,
    pub memtable: u64,
}

impl Sizes {
    pub(super) const fn is_roomy(&self, free_bytes: u64) -> bool {
        free_bytes / ROOMY_MEMTABLES >= self.memtable
    }
}

/// What was measured, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// The free disk space; [`u64::MAX`] if it is unknown.
    pub free: u64,
    /// The size of the whole disk, with the files of other programs; 0 if it is unknown.
    pub disk: u64,
    pub tables: u64,
    pub value_log: u64,
    /// The part of `value_log` that GC could free.
    pub garbage: u64,
    pub memtables: u64,
    /// The WAL records that are not durable, and the separated values of the memtables; 0 if overwriting them
    /// needs no space.
    pub unsynced: u64,
    pub unflushed_values: u64,
    /// Whether the file system may be one that needs [`HEADROOM_BYTES`], and the disk is not roomy.
    pub needs_headroom: bool,
    pub reserve_file: u64,
    /// The largest table or value-log segment that the floor covers: see [`Sizes::is_roomy`].
    pub largest_file: u64,
    pub manifest: u64,
    /// The size of a WAL segment, at most.
    pub wal_segment: u64,
    /// The size of the next one, unless it is preallocated already.
    pub next_wal_segment: u64,
    /// Obsolete files that readers and backups keep.
    pub held: u64,
    /// Live values that the running sweep has yet to copy.
    pub unmoved: u64,
    /// Values written since GC last looked, if it is now running or due.
    pub ahead_of_gc: u64,
    /// The largest request that waits for space.
    pub wanted: u64,
    /// The free space that GC needs, if it last found no victim that fits; otherwise 0.
    pub needed_for_gc: u64,
    /// The host itself refuses new data below this free space.
    pub host_reserve: u64,
    /// Whether this is a cluster node. It must apply what is committed, so only its host can reserve space
    /// for a step.
    pub is_replica: bool,
}

impl Usage {
    const fn headroom_bytes(&self) -> u64 {
        if self.needs_headroom { HEADROOM_BYTES } else { 0 }
    }
}

/// How much spare disk space there is, which decides how aggressively garbage is reclaimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum Room {
    /// Nothing is spare, so garbage goes at any price.
    Full,
    /// Garbage is limited by the disk.
    Tight,
    /// The database could double.
    Roomy,
    /// The database could triple, so GC also copies values that a checkpoint keeps.
    Ample,
}

/// The space limits and write delays that follow from a [`Usage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) struct Plan {
    pub room: Room,
    pub free_bytes: u64,
    pub stored_bytes: u64,
    /// New data that would leave less than this free is refused.
    pub reserve_bytes: u64,
    /// What writers may add before they wait.
    pub spare_bytes: u64,
    /// The delay of writers, in thousandths of the backlog at which level 0 would stop them.
    pub slowdown: u64,
    /// What writers may add until all pending work should be done. The pace follows from it.
    pub runway_bytes: u64,

    /// The dead values that may stay.
    pub garbage_bytes_max: u64,
    /// The values that upper levels may have. What those overwrite is garbage that GC cannot see yet.
    pub hidden_bytes_max: u64,
    /// The live values that a new sweep may copy.
    pub sweep_bytes_max: u64,
    /// The same for a sweep of one segment, which cannot be divided.
    pub victim_bytes_max: u64,
    /// The space that a sweep of one segment leaves for the flushes and for one table.
    beside_victim_bytes: u64,
    /// The space that any sweep must leave for the flushes and for one table of the planned size.
    beside_sweep_bytes: u64,
    /// A segment with more live bytes should be split while it still fits.
    pub split_bytes: u64,
    /// Whether readers and backups keep so many obsolete bytes that writers should wait for their release.
    pub is_much_held: bool,
    /// Whether they keep so many that the pins of backups and running checkpoints are revoked.
    pub revokes_holds: bool,

    /// The free space that one compaction or collection needs.
    pub step_bytes: u64,
    /// The limit of the base level, and of a compaction's upper inputs.
    pub base_bytes_max: u64,
    /// The limit of a new table.
    pub file_bytes_max: u64,
    /// The size of a new value-log segment.
    pub segment_bytes: u64,

    /// The free space with which a database that has planned for a larger disk can still adapt to the real
    /// one.
    pub look_ahead_bytes: u64,
    /// The free space after the reserve file has been given up.
    pub held_bytes: u64,
    /// What the reserve file must hold (rule 5).
    pub floor_bytes: u64,
    /// The size of a WAL segment, at most.
    pub wal_segment_bytes: u64,
    /// Whether another WAL segment would take a part of the floor (rule 6).
    pub is_overdrawn: bool,
    /// The size of the reserve file on a disk that has room for it.
    pub reserve_file_bytes: u64,
    /// The most that the reserve file may take of the working space.
    pub reserve_file_bytes_max: u64,
    /// The size with which a database that has nothing to delete can open and write.
    pub reserve_file_bytes_min: u64,
}

impl Plan {
    pub(super) fn new(usage: &Usage, sizes: &Sizes) -> Self {
        let free = usage.free;
        let stored = usage.tables + usage.value_log;
        let held = free.saturating_add(usage.reserve_file);
        let volume = free.saturating_add(stored);

        // Rule 1.
        let file_max = (held.saturating_add(stored) / FILE_SHARE).max(FILE_BYTES_MIN);
        let segment_max = sizes.value_segment.min(file_max);
        let segment = segment_max.min((stored / SEGMENT_SHARE).max(SEGMENT_BYTES_MIN));
        let table_step = sizes.table.saturating_mul(STEP_TABLES);
        let value_step = (segment_max * STEP_SEGMENTS).min(usage.value_log);
        let step = table_step.max(value_step).min(stored / STEP_SHARE);
        let reserved_step = if usage.is_replica { 0 } else { step };
        let open_max = OPEN_BYTES.min(sizes.wal_segment);
        let open = open_max.min(held.saturating_add(stored) / OPEN_SHARE);
        let whole_reserve = usage.memtables + reserved_step + open;
        let floor = floor_bytes(usage, segment, sizes.table.min(file_max));
        let reserve = whole_reserve - usage.reserve_file.min(floor).min(usage.memtables + reserved_step / 2);
        // Rule 7 must not hand out what the file lacks of its floor.
        let unreduced_reserve = reserve + (open_max - open);
        let reserve = floor.saturating_sub(usage.reserve_file).clamp(reserve, unreduced_reserve);
        debug_assert!(segment <= file_max, "a segment exceeds the limit of a file (rule 1)");

        // Rule 6. The floor may be out of reach if the files were sized for a larger disk. A whole reserve then
        // has to do, but not one that rule 7 has reduced.
        let is_own_admission = !usage.is_replica && usage.host_reserve == 0;
        let has_reserve = free >= unreduced_reserve;
        let next_wal_segment = if usage.next_wal_segment == 0 { 0 } else { usage.wal_segment };
        let is_overdrawn = is_own_admission && !has_reserve && held < floor + next_wal_segment;

        // Rule 4.
        let spare = if is_overdrawn { 0 } else { spare_bytes(usage, reserve) };
        debug_assert!(spare <= free.saturating_sub(reserve), "writers are refused before they wait (rule 4)");
        let usable = spare.saturating_sub(usage.host_reserve);

        // Rule 2.
        let leftover = free.saturating_add(usage.garbage);
        let disk = volume.max(usage.disk);
        let defended = disk / DEFENDED_SHARE;
        // The reserve file looks like used space to an operator, so garbage gains nothing from it.
        let half = leftover.saturating_sub(whole_reserve) / 2;
        let working_min = volume / WORKING_SHARE_MIN;
        let working = half.min(leftover.saturating_sub(defended)).max(working_min);
        let others_working = (disk - volume) / WORKING_SHARE_MIN;
        let margin = fade(leftover.saturating_sub(working), disk / FADING_SHARE - others_working);
        debug_assert!(
            margin <= leftover.saturating_sub(working),
            "the margin overlaps the working space (rule 2)"
        );
        let garbage_min = stored / GARBAGE_SHARE_MIN;
        // Garbage that has taken the margin must still be able to leave.
        let copies = free.saturating_sub(margin).max(working / 5);
        let sweep_max = copies.min(unclaimed_bytes(usage) / 2);
        debug_assert!(sweep_max <= free / 2, "a sweep takes more than half of the free space");
        let table = usage.tables.min(sizes.table).min(file_max);
        let beside_victim = usage.memtables + usage.tables.min(sizes.table);
        let victim_max = free.saturating_sub(beside_victim) / 16 * 15;

        // Rule 5.
        let reserve_file_min = RESERVE_FILE_BYTES_MIN + 2 * usage.headroom_bytes();
        let reserve_file = (stored / RESERVE_FILE_SHARE)
            .min(step)
            .max((stored / SMALL_RESERVE_FILE_SHARE).min(OPEN_BYTES))
            .max(reserve_file_min);
        // Writers go on while the file grows, so it stays ahead of the memtables.
        let ahead = floor + usage.memtables / 2;
        let reserve_file = reserve_file.max(ahead);
        let reserve_file_max = (working / RESERVE_FILE_WORKING_SHARE).max(ahead);

        let plan = Self {
            room: Room::of(usable, stored),
            free_bytes: free,
            stored_bytes: stored,
            reserve_bytes: reserve,
            spare_bytes: spare,
            slowdown: slowdown(usage, margin.min(defended), (disk / volume.max(1)).clamp(1, SHARERS_MAX)),
            runway_bytes: usable / 8,
            garbage_bytes_max: (working / 3 * 2).min(usable).max(garbage_min),
            hidden_bytes_max: (working / 3).min(usable).max(garbage_min),
            // While earlier victims are still being read, a sweep only takes space.
            sweep_bytes_max: sweep_max.saturating_sub(usage.held),
            victim_bytes_max: if usage.held == 0 { victim_max } else { 0 },
            beside_victim_bytes: beside_victim,
            beside_sweep_bytes: usage.memtables + table,
            split_bytes: (free / 4).max(segment * STEP_SEGMENTS),
            is_much_held: usage.held > garbage_min.min(free / 4),
            revokes_holds: free < usage.held.min(usage.held / 8 + reserve * 4),
            step_bytes: step,
            // A split must find the same limit as its pick, before which the reserve file may be given up.
            base_bytes_max: (held.max(step) / STEP_BASES).max(2 * FILE_BYTES_MIN),
            file_bytes_max: file_max,
            segment_bytes: segment,
            look_ahead_bytes: look_ahead_bytes(usage, table_step, segment * STEP_SEGMENTS),
            held_bytes: held,
            floor_bytes: floor,
            wal_segment_bytes: usage.wal_segment,
            is_overdrawn,
            reserve_file_bytes: reserve_file,
            reserve_file_bytes_max: reserve_file_max.max(reserve_file_min),
            reserve_file_bytes_min: reserve_file_min,
        };
        debug_assert!(
            victim_max == 0 || plan.free_bytes_for_victim(victim_max) <= free,
            "the largest allowed victim does not fit"
        );
        plan
    }

    /// The free space with which a segment of `live_bytes` can be collected.
    pub const fn free_bytes_for_victim(&self, live_bytes: u64) -> u64 {
        live_bytes.div_ceil(15) * 16 + self.beside_victim_bytes
    }

    /// Whether a running sweep that has yet to copy `unmoved_bytes` can reach its end.
    pub const fn fits_sweep(&self, unmoved_bytes: u64) -> bool {
        unmoved_bytes.saturating_add(self.beside_sweep_bytes) <= self.free_bytes
    }

    /// Whether readers keep much of what could be deleted, and the next step would take the reserve.
    pub fn is_filled_by_readers(&self) -> bool {
        self.is_much_held && self.spare_bytes == 0 && self.left_after(self.step_bytes).is_none()
    }

    /// What a copy of `bytes` needs beside the reserve. Writers go on meanwhile, and get as much again, up to
    /// a second reserve.
    pub fn bytes_for_copy(&self, bytes: u64) -> u64 {
        bytes.saturating_add(bytes.min(self.reserve_bytes))
    }

    /// What is left beside the reserve after `bytes` of new data; `None` if those are refused.
    pub fn left_after(&self, bytes: u64) -> Option<u64> {
        self.free_bytes.checked_sub(self.reserve_bytes)?.checked_sub(bytes).filter(|_| !self.is_overdrawn)
    }

    /// The size to which the reserve file must shrink so that `bytes` of new data fit; `None` if that would
    /// break rule 5 or 6.
    pub fn reserve_file_bytes_beside(&self, bytes: u64) -> Option<u64> {
        let left = self.held_bytes.checked_sub(self.reserve_bytes)?.checked_sub(bytes)?;
        let kept = left / BLOCK_BYTES * BLOCK_BYTES;
        // Below seven eighths of its floor the file would grow again, and the writer would wait for that.
        let keeps_floor = self.held_bytes - bytes >= self.floor_bytes && kept >= self.floor_bytes / 8 * 7;
        (keeps_floor && !self.is_overdrawn).then_some(kept)
    }
}

impl Room {
    const fn of(usable: u64, stored: u64) -> Self {
        match usable {
            0 => Self::Full,
            _ if usable <= stored => Self::Tight,
            _ if usable / 2 <= stored => Self::Roomy,
            _ => Self::Ample,
        }
    }
}

/// Returns `bytes`, reduced if it is below `from`: there the result falls three times as fast as `bytes`.
const fn fade(bytes: u64, from: u64) -> u64 {
    bytes.saturating_sub(2 * from.saturating_sub(bytes))
}

/// The largest WAL segment for a disk with `free` bytes, beside a reserve file of `reserve_file` bytes.
pub(super) fn wal_segment_bytes_max(free: u64, reserve_file: u64) -> u64 {
    let small = free.saturating_add(reserve_file) / SMALL_WAL_SEGMENT_SHARE;
    let small = if planted::is(Bug::WalSegmentsStayLarge) { u64::MAX } else { small };
    (free / WAL_SEGMENT_SHARE).max(small.clamp(SEGMENT_BYTES_ON_FULL_DISK, WAL_SEGMENT_BYTES_MIN as u64))
}

/// Computes the floor of rule 5, for the present size limits of a value-log segment and a table.
fn floor_bytes(usage: &Usage, segment: u64, table: u64) -> u64 {
    // After a crash, the recovery first writes again what was not synced. On btrfs, the old blocks stay taken.
    let unwritten = usage.memtables + usage.unsynced + usage.unflushed_values.min(segment) + usage.manifest;
    // A file is rewritten after half of it was deleted. Those deletes take tables of their own, but no more
    // than the keys do now.
    let deletes = (usage.largest_file.min(table) / 2).min(usage.tables + usage.memtables);
    let rewrite = usage.largest_file / 8 * 5 + deletes;
    let data = usage.tables + usage.value_log + usage.memtables;
    unwritten + rewrite + usage.headroom_bytes() + (SLACK_BYTES_MIN + data / SLACK_SHARE).min(SLACK_BYTES_MAX)
}

fn spare_bytes(usage: &Usage, reserve: u64) -> u64 {
    // Two WAL segments are for the writers that cannot wait.
    let needed = (reserve + usage.unmoved).saturating_add(usage.wal_segment.saturating_mul(2));
    // The reserve has a fixed limit. Sweeps within it would rewrite all tables of a large database for one
    // segment.
    let for_sweeps = usage.tables.min(usage.value_log / 16);
    let spare = usage.free.saturating_sub(needed.max(for_sweeps));
    // Writes must not take what is being freed for a large request, or what an operator has freed for GC.
    if usage.wanted > spare || (1..=usage.free).contains(&usage.needed_for_gc) { 0 } else { spare }
}

/// Returns the free space that the engine probes for ahead of its next steps. Files that were sized for a
/// large disk may be as large as the data, and so may the step that first rewrites them.
fn look_ahead_bytes(usage: &Usage, table_step: u64, value_step: u64) -> u64 {
    if usage.tables + usage.value_log + usage.memtables < PROBED_BYTES_MIN {
        return 0;
    }
    let merge = table_step.min(usage.tables + usage.memtables);
    usage.memtables + merge + value_step.min(usage.value_log) + usage.next_wal_segment
}

/// The free space that neither flushes nor the host need. Sweeps enter the host's reserve only if they would
/// be too small.
fn unclaimed_bytes(usage: &Usage) -> u64 {
    let free = usage.free.saturating_sub(usage.memtables);
    free.saturating_sub(usage.host_reserve).max(usage.host_reserve.min(free))
}

/// Computes the delay of writers by rule 3, in thousandths. `sharers` databases may overrun the margin at once.
fn slowdown(usage: &Usage, margin: u64, sharers: u64) -> u64 {
    let missing = margin.saturating_sub(usage.free.saturating_sub(usage.unmoved));
    // If another program took the margin, moderate writers do not pay for that.
    let overrun = missing.min(usage.ahead_of_gc).saturating_mul(sharers);
    let for_margin = overrun.saturating_mul(SLOWDOWN_MAX) / (margin / OVERRUN_SHARE).max(1);
    // From 0 while the sweep needs half of the free space, to 1000 when it needs all.
    let for_sweep = (usage.unmoved.saturating_mul(2000) / usage.free.max(1)).saturating_sub(1000);
    for_margin.min(SLOWDOWN_MAX).max(for_sweep.min(1000))
}
