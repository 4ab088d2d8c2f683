//! Periodic work: Raft ticks, MVCC garbage collection, log truncation and file cleanup.

use nokv_db::{Error, MemIndex, Result, Vfs};
use nokv_proto::v1::group_message::Note;

use super::heartbeat::HEARTBEAT_TICKS;
use super::{Outbox, Store};
use crate::group::Now;
use crate::group::raft::Role;
use crate::planted::{self, Bug};
use crate::snapshot;

/// Ticks between disk health checks.
const HEALTH_TICKS: u64 = 4;
/// Ticks between log truncations.
const LOG_TICKS: u64 = 64;
/// After a delete, the memtable is flushed within this many ticks, because disk space is reclaimed only after a flush.
const FLUSH_TICKS: u64 = 300;
/// A received snapshot file is kept for at least this many ticks while its Raft message has not arrived.
const FILE_TICKS: u64 = 400;
/// Soft memory limit for all in-memory Raft logs together, as a multiple of the limit for one region.
const LOGS_KEPT: usize = 4;
/// Hard memory limit for all in-memory Raft logs together, as a multiple of the limit for one region. It applies
/// however far followers lag.
pub(crate) const LOGS_KEPT_MAX: usize = 16;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(super) fn tick(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.watch_log(now);
        if self.is_silenced() {
            return Ok(());
        }
        self.ticks += 1;
        if self.ticks.is_multiple_of(HEALTH_TICKS) {
            self.check_health(now);
        }
        self.watch_idle();
        self.tick_groups(now);
        self.collect_garbage(now, out)?;
        self.watch_suspects();
        self.continue_shutdown();
        // A deposed leader sends no snapshots, so release the engine snapshots that its exports hold.
        let groups = &self.groups;
        self.exports
            .retain(|(region, _), _| groups.get(region).is_some_and(|g| g.raft().role() == Role::Leader));
        let is_due = self.ticks.is_multiple_of(HEARTBEAT_TICKS);
        if is_due {
            self.give_up_empty();
            self.age_sizes();
            self.evict_leaders();
            self.save_addresses()?;
        }
        if self.heartbeat_is_due || is_due {
            self.heartbeat(now, out)?;
        }
        self.dispatch_operators(now, out)?;
        if self.ticks.is_multiple_of(LOG_TICKS) {
            self.trim_logs(LOGS_KEPT, true);
            self.trim_logs(LOGS_KEPT_MAX, false);
            self.log.cleanup_is_due = true;
            self.log.is_due |= self.identity.is_some();
        }
        if self.ticks.is_multiple_of(FILE_TICKS) && !planted::is(Bug::SnapshotFilesStay) {
            self.remove_unused_files();
        }
        if self.flush_at.take_if(|at| *at <= self.ticks).is_some() {
            match self.db.engine().rotate_memtable() {
                Err(error) if error.is_no_space() || matches!(error, Error::Busy(_)) => self.flush_soon(),
                rotated => rotated?,
            }
        }
        Ok(())
    }

    /// Removes received snapshot files whose Raft message was lost or rejected.
    fn remove_unused_files(&mut self) {
        let regions = self.installing.keys().chain(self.coming.keys());
        let busy: Vec<u64> = regions.filter_map(|region| Some(self.groups.get(region)?.peer())).collect();
        self.unused_files = snapshot::sweep_unused(&self.db, &busy, &self.unused_files);
    }

    /// Schedules a memtable flush, so that the space of deleted data is reclaimed.
    pub(super) fn flush_soon(&mut self) {
        self.flush_at.get_or_insert(self.ticks + FLUSH_TICKS);
    }

    pub(crate) const fn flush_at_next_tick(&mut self) {
        self.flush_at = Some(self.ticks);
    }

    fn tick_groups(&mut self, now: Now) {
        let campaigns = std::mem::take(&mut self.campaigns);
        for region in self.running.keys().filter(|region| !self.installing.contains_key(region)) {
            let Some(group) = self.groups.get_mut(region) else { continue };
            group.tick();
            if self.cluster_version >= 2 && group.misses_leader() {
                group.broadcast(Note::Wake(true));
            }
            if campaigns.contains(region) {
                group.campaign();
            }
            if self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
                group.load().end_window(now.mono_ms, self.options.split_load);
            }
            self.awake.insert(*region);
        }
        // Hibernating groups keep their caches, so this covers all groups.
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS) && self.cache_memory.used() > 0 {
            self.groups.values_mut().for_each(|group| group.cache().evict(now.mono_ms));
        }
    }

    /// Truncates the in-memory Raft logs to a shared budget of `logs` times the per-region limit. Short logs leave
    /// their unused share to the others.
    fn trim_logs(&mut self, logs: usize, waits: bool) {
        let groups = self
            .groups
            .iter_mut()
            .filter(|(id, group)| group.raft().log_bytes() > 0 && !self.installing.contains_key(id));
        let mut groups: Vec<_> = groups.map(|(_, group)| group).collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.raft().log_bytes()));
        let mut left = self.options.raft.log_bytes_kept.saturating_mul(logs);
        while let Some(shortest) = groups.pop() {
            let share = shortest.raft().log_bytes().min(left / (groups.len() + 1));
            shortest.trim_log(share, waits);
            left -= share;
        }
    }
}
