//! Periodic work: Raft ticks, MVCC garbage collection, log truncation and file cleanup.

use nokv_db::{Error, MemIndex, Position, RecordKind, Result, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::RaftVote;
use nokv_proto::v1::group_message::Note;

use super::heartbeat::HEARTBEAT_TICKS;
use super::{Outbox, Record, Store, sync_counters};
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
/// Number of rows that garbage collection examines per tick, across all regions.
const GC_ROWS_PER_TICK: usize = 1000;
/// Soft memory limit for all in-memory Raft logs together, as a multiple of the limit for one region.
const LOGS_KEPT: usize = 4;
/// Hard memory limit for all in-memory Raft logs together, as a multiple of the limit for one region. It applies
/// however far followers lag.
pub(crate) const LOGS_KEPT_MAX: usize = 16;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(super) fn tick(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.ticks += 1;
        if self.ticks.is_multiple_of(HEALTH_TICKS) {
            self.check_health(now);
        }
        self.watch_idle();
        self.tick_groups(now)?;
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
            self.clean_log()?;
            self.sync_counters.is_due = self.identity.is_some();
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

    fn tick_groups(&mut self, now: Now) -> Result<()> {
        let (campaigns, mut collecting) = (std::mem::take(&mut self.campaigns), Vec::new());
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
            if group.needs_gc() {
                collecting.push(*region);
            }
            self.awake.insert(*region);
        }
        // Hibernating groups keep their caches, so this covers all groups.
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS) && self.cache_memory.used() > 0 {
            self.groups.values_mut().for_each(|group| group.cache().evict(now.mono_ms));
        }
        let (mut rows, first) = (0, self.ticks as usize % collecting.len().max(1));
        collecting.rotate_left(first);
        for region in collecting {
            while rows < GC_ROWS_PER_TICK
                && let Some(group) = self.groups.get_mut(&region).filter(|group| group.needs_gc())
            {
                rows += group.gc_step(&context!(self, now))?;
            }
        }
        Ok(())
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

    /// Releases the WAL segments whose records all replicas have flushed.
    fn clean_log(&mut self) -> Result<()> {
        self.drop_logs_of_removed();
        let is_hasty = planted::is(Bug::LogGoesBeforeFlush);
        self.log.flushed(if is_hasty { self.db.published_seq() } else { self.db.engine().flushed_seq() });
        let Some(end) = self.db.wal().end() else { return Ok(()) };
        match self.db.wal().release_typed_before(self.log.first().unwrap_or(end)) {
            // Releasing WAL segments writes a record, which fails on a full disk. Retry later.
            Err(error) if error.is_no_space() => return Ok(()),
            released => released?,
        };
        // An inactive replica must not pin old segments: rewrite the records it still needs at the end of the log.
        for peer in self.log.behind(Position { segment: end.segment, offset: 0 }) {
            let group = self.groups.values().find(|group| group.peer() == peer);
            if peer == sync_counters::PEER
                || group.is_some_and(|group| self.installing.contains_key(&group.region().id))
            {
                continue;
            }
            let uninitialized = || {
                let logged = self.uninitialized.get(&peer)?;
                let vote = RaftVote { commit: logged.commit, ..logged.vote.unwrap_or_default() };
                Some((vote, 0, logged.entries.clone()))
            };
            let alive = group.map(|group| {
                let vote = RaftVote { commit: group.raft().committed(), ..group.vote() };
                (vote, group.state().generation, group.raft().unapplied())
            });
            let needed = alive.or_else(uninitialized);
            if needed.is_none() && self.tombstoned.iter().any(|(_, tombstoned)| *tombstoned == peer) {
                continue;
            }
            self.log.forget(peer);
            let Some((vote, generation, entries)) = needed else { continue };
            self.log_entries(peer, generation, entries);
            // ORDER: write the commit index after the entries that it covers.
            let bytes = vote.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
        }
        Ok(())
    }
}
