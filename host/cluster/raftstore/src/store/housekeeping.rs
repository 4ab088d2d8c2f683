//! Periodic work: Raft ticks, MVCC garbage collection, log truncation and file cleanup.

use nokv_db::{Error, MemIndex, Result, Vfs};
use nokv_proto::v1::group_message::Note;

use super::reporting::heartbeat::HEARTBEAT_TICKS;
use super::{Outbox, Reclaim, Store};
use crate::group::Now;
use crate::limits::TIME_LIMIT_LEAD_MS;
use crate::planted::{self, Bug};

/// Ticks between disk health checks.
const HEALTH_TICKS: u64 = 4;
/// The number of regions that count their Redis keys or look for flushed rows at once.
const SPACE_SCANS_MAX: usize = 4;
/// Ticks between log truncations.
const LOG_TICKS: u64 = 64;
/// After a delete, the memtable is flushed within this many ticks, because disk space is reclaimed only after
/// a flush.
const FLUSH_TICKS: u64 = 300;
/// The minimum memtable size at which stores stagger their flushes. Smaller flushes are too short to be worth
/// it.
const STAGGERED_BYTES_MIN: usize = 32 << 20;
/// A received snapshot file is kept for at least this many ticks while its Raft message has not arrived.
const FILE_TICKS: u64 = 400;
/// Memory limit for all Raft log caches together, as a multiple of the limit for one region.
pub(crate) const LOGS_KEPT: usize = 4;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(super) fn tick(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.watch_log(now);
        self.feeds.tick(now, &mut out.replies);
        if self.is_silenced() {
            return Ok(());
        }

        self.ticks += 1;
        if self.ticks.is_multiple_of(HEALTH_TICKS) {
            self.check_health(now);
            self.release_log_if_full(out);
        }

        self.release_late_gets(out);
        self.watch_idle();
        self.note_confirmed_reads();
        self.watch_idle_reads();
        self.tick_groups(now);
        self.scan_spaces(now, out)?;
        self.collect_garbage(now, out)?;
        self.continue_erasure(out);
        self.watch_suspects();
        self.continue_shutdown();
        self.snapshots.drop_stale_exports(&self.groups);

        let is_due = self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        if is_due {
            self.give_up_empty();
            self.reports.age_sizes();
            self.evict_leaders();
            self.save_addresses()?;
        }
        if self.reports.is_due() || is_due {
            self.heartbeat(now, out)?;
        }
        self.dispatch_operators(now, out)?;

        if self.ticks.is_multiple_of(LOG_TICKS) {
            self.trim_logs();
            self.log.cleanup_is_due = true;
            self.log.is_due |= self.identity.is_some();
        }
        if self.ticks.is_multiple_of(FILE_TICKS) && !planted::is(Bug::SnapshotFilesStay) {
            self.snapshots.remove_unused_files(&self.db, &self.groups);
        }

        if self.space.take_due_flush(self.ticks) || self.flushes_early() {
            match self.db.engine().rotate_memtable() {
                Err(error) if error.is_no_space() || matches!(error, Error::Busy(_)) => self.flush_soon(),
                rotated => rotated?,
            }
        }
        Ok(())
    }

    /// Runs the leaders' background work on Redis spaces.
    fn scan_spaces(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let ctx = context!(self, now);
        let running = || self.run_queue.running().filter(|region| !self.snapshots.is_paused(region));
        let mut scans = running()
            .filter_map(|region| self.groups.get(region))
            .filter(|group| group.has_space_scan())
            .count();
        for region in running() {
            if let Some(group) = self.groups.get_mut(region)
                && let Some(scan) = group.next_space_scan(scans < SPACE_SCANS_MAX, &ctx)?
            {
                scans += 1;
                out.reclaims.push(Reclaim::of_scan(self.db.clone(), scan));
            }
        }
        if self.ticks.is_multiple_of(LOG_TICKS) {
            let past =
                ctx.time_limit.saturating_sub(TIME_LIMIT_LEAD_MS << crate::group::control::COUNTER_BITS);
            for group in self.groups.values_mut() {
                group.trim_counters(past);
            }
        }
        Ok(())
    }

    /// Whether to flush the memtable before it is full. Replicas apply the same bytes, so they would all
    /// flush at once, and no quorum could avoid the busy disks. So each store flushes at its own fraction of
    /// a large memtable: 12, 11, 10 or 9 twelfths.
    fn flushes_early(&self) -> bool {
        let limit = self.db.options().mem_table_bytes;
        let view = self.db.engine().view();
        let early = limit / 12 * self.identity.as_ref().map_or(0, |identity| identity.store % 4) as usize;
        limit >= STAGGERED_BYTES_MIN && view.sealed.is_empty() && view.active.memory_bytes() + early > limit
    }

    /// Schedules a memtable flush, so that the space of deleted data is reclaimed.
    pub(super) fn flush_soon(&mut self) {
        self.space.request_flush(self.ticks + FLUSH_TICKS);
    }

    pub(crate) const fn flush_at_next_tick(&mut self) {
        self.space.set_flush(self.ticks);
    }

    fn tick_groups(&mut self, now: Now) {
        let campaigns = self.run_queue.take_campaigns();
        let vote_delay_ms = self.health.vote_delay_ms();
        self.run_queue.schedule_running(|region| {
            if self.snapshots.is_paused(region) {
                return false;
            }
            let Some(group) = self.groups.get_mut(region) else { return false };
            if !group.awaits_slow_votes(now.mono_ms, vote_delay_ms) {
                group.tick();
            }
            if group.misses_leader() {
                group.broadcast(Note::Wake(true));
            }
            if campaigns.contains(region) {
                group.campaign();
            }
            true
        });

        if self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            self.end_load_windows(now.mono_ms);
        }
        // Hibernating groups keep their caches, so this covers all groups.
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS) && self.resources.has_cached() {
            for group in self.groups.values_mut() {
                group.cache().evict(now.mono_ms);
            }
        }
    }

    fn end_load_windows(&mut self, now_ms: u64) {
        let is_automatic = self.automatic_splits().load;
        let store_work: u64 = self
            .run_queue
            .in_use()
            .filter_map(|region| Some(self.groups.get_mut(region)?.load().work.total()))
            .sum();
        for region in self.run_queue.in_use() {
            let Some(group) = self.groups.get_mut(region) else { continue };
            if is_automatic {
                group.load().require_gain(self.utilization.is_saturated());
                // A split helps only if another store can lead one half.
                if self.utilization.is_measured() && group.region().peers.len() > 1 {
                    group.load().note_saturation(self.utilization.is_saturated(), store_work);
                }
            }
            group.load().end_window(now_ms, self.options.split_load);
        }
    }

    /// Shrinks the Raft log caches to their shared budget. Short logs leave their unused share to the others.
    fn trim_logs(&mut self) {
        let groups = self
            .groups
            .iter_mut()
            .filter(|(id, group)| group.raft().log_bytes() > 0 && !self.snapshots.is_paused(id));
        let mut groups: Vec<_> = groups.map(|(_, group)| group).collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.raft().log_bytes()));
        let mut left = self.options.raft.log_bytes_kept.saturating_mul(LOGS_KEPT);
        while let Some(shortest) = groups.pop() {
            let share = shortest.raft().log_bytes().min(left / (groups.len() + 1));
            shortest.trim_log(share, false);
            left -= share;
        }
    }
}
