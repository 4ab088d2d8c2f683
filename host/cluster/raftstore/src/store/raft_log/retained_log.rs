//! Decides how much of the shared log stays on disk for lagging replicas, beyond what recovery needs.
//! Followers retain it too, because they may become leaders.
//!
//! | limit | reason |
//! |---|---|
//! | the entries that some member lacks | |
//! | for each region, its size plus a memtable | a snapshot is cheaper than more |
//! | for all segments, twice the sum of that | a small region must not pin the records of all others |
//! | a quarter of the space that is left before the disk is short | data comes first |
//! | nothing from before an erasure | |
//!
//! A follower that is catching up could need snapshots without end. So the log that it needs may exceed the
//! region's size, and may take the disk down to one and a half reserves.
//! No decision is stored: after a crash, a replica retains the entries that recovery finds.

use nokv_db::{CfId, MemIndex, Position, Vfs};
use nokv_proto::v1::Sickness as DiskHealth;

use super::log_index::LogIndex;
use crate::garbage::SHORT_OF_SPACE_RESERVES;
use crate::group::Group;
use crate::region::upper;
use crate::store::{Outbox, Reclaim, Store};

/// Segments that no active follower needs take at most the spare disk space divided by this number.
const DISK_PARTS: u64 = 4;
/// The maximum number of spans in the log index. It bounds the index to about 12 MiB, which covers 64 GiB of
/// one region's log.
const SPANS_MAX: u64 = 1 << 18;

/// How much the retained segments may take of `space`, which is their own size plus the free bytes.
const fn disk_share(space: u64, reserve: u64, is_in_use: bool) -> u64 {
    let spare = space.saturating_sub(reserve.saturating_mul(SHORT_OF_SPACE_RESERVES));
    if !is_in_use {
        return spare / DISK_PARTS;
    }
    // More than the spare space costs the cluster its history, so that is only for a disk on which a follower
    // could otherwise never catch up. Writes are refused below one reserve.
    let usable = if spare >= reserve { spare } else { space.saturating_sub(reserve) };
    // The rest is for the writes until the next cleanup.
    usable.saturating_sub(reserve / 2)
}

/// The oldest segment with applied entries that a replica keeps for other members.
fn pinned_by(group: &Group, index: &LogIndex) -> Option<u32> {
    let first = group.raft().first_index();
    (first <= group.raft().applied_index()).then(|| index.first_segment(group.peer(), first))?
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// For simulators: sets the size of each replica's log cache, and whether older entries are served from
    /// the disk.
    pub fn configure_logs(&mut self, cache_bytes: usize, is_retained: bool) {
        self.options.raft.log_bytes_kept = cache_bytes;
        self.log.is_retained = is_retained;
        for group in self.groups.values_mut() {
            group.raft_mut().configure_log(cache_bytes, is_retained);
        }
    }

    /// Applies the retention limits, and returns the position from which to keep the log. Recovery needs the
    /// log from `needed` on.
    pub(in crate::store) fn retain_log(&mut self, needed: Position) -> Position {
        let mut first = needed.segment;
        if self.log.is_retained
            && let bytes @ 1.. = self.limit_region_logs(first)
        {
            let bytes_max = bytes.saturating_mul(2);
            let erased = self.erasing.as_ref().map_or(0, |erasing| erasing.first_log_segment);
            let oldest = self.oldest_affordable_segment(first, bytes_max).max(erased.min(first));
            for group in self.groups.values_mut() {
                let lost = self.log.index.last_before(group.peer(), oldest);
                group.raft_mut().release_log(lost);
                first = pinned_by(group, &self.log.index).map_or(first, |pinned| pinned.clamp(oldest, first));
            }
        }
        self.log.index.forget_before(first);
        self.log.retained_before = (first < needed.segment).then_some(needed);
        needed.min(Position::start_of(first))
    }

    /// Limits the logs that reach back before the segment `needed` by their regions' sizes. Returns the sum
    /// of the limits.
    fn limit_region_logs(&mut self, needed: u32) -> u64 {
        let index = &self.log.index;
        let mut sum = 0;
        for group in
            self.groups.values_mut().filter(|group| pinned_by(group, index).is_some_and(|at| at < needed))
        {
            let peer = group.peer();
            let region = group.region();
            let tables = self.db.engine().approximate_size(CfId::DEFAULT, &region.start, upper(region));
            let in_use = index.bytes_from(peer, group.raft().needed_after());
            let bytes_max = in_use.max(tables + self.db.options().mem_table_bytes as u64);
            group.raft_mut().release_log(index.fitting_after(peer, bytes_max));
            sum += bytes_max;
        }
        sum
    }

    /// The oldest segment such that those from it up to `needed` fit into `bytes_max`, the disk and the
    /// index.
    fn oldest_affordable_segment(&self, needed: u32, bytes_max: u64) -> u32 {
        let mut segments = self.db.wal().segments();
        segments.retain(|segment| segment.number < needed);
        let mut bytes: u64 = segments.iter().map(|segment| segment.file_bytes).sum();
        let space = self.health.free_bytes.unwrap_or(u64::MAX).saturating_add(bytes);
        let in_use = self.groups.values().filter_map(|group| {
            self.log.index.first_segment(group.peer(), group.raft().needed_after().checked_add(1)?)
        });
        let in_use = in_use.min().unwrap_or(needed);
        let indexed = bytes.saturating_mul(SPANS_MAX) / self.log.index.span_count().max(1) as u64;
        for segment in segments {
            let share = disk_share(space, self.options.reserve_bytes, segment.number >= in_use);
            if bytes <= bytes_max.min(share).min(indexed) {
                return segment.number;
            }
            bytes -= segment.file_bytes;
        }
        needed
    }

    /// Releases all retained segments if the disk is full. The regular cleanup cannot: it waits for the batch
    /// in flight, which may be waiting for space.
    pub(in crate::store) fn release_log_if_full(&mut self, out: &mut Outbox<V, I>) {
        if self.disk_health() >= DiskHealth::Full
            && let Some(needed) = self.log.retained_before.take()
        {
            self.log.index.forget_before(needed.segment);
            out.reclaims.push(Reclaim::of_log(self.db.clone(), needed));
        }
    }
}
