//! Tracks the disk health of this store and the others. A degraded store transfers its leaders away without
//! waiting for the scheduler.
//!
//! | disk fault | detection | response |
//! |---|---|---|
//! | hangs in a sync | the [watchdog](super::watchdog) | leaders move away; then the store's heartbeats stop |
//! | slow | for seconds, syncs take several times as long as on other stores | leaders move away |
//! | flushes stall | for seconds, no entries can be applied | leaders move away |
//! | reads hang or fail | the [read watchdog](crate::store::reads::read_watch); the engine's read errors | leaders move away; the store counts as stalled |
//! | full | only the reserve is free | leaders and replicas move away; a region without a majority that has space accepts only deletes |
//! | exhausted | half of the reserve is used | the store is sent no entries that can commit without it; replicas that fall behind are removed |

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::{Beat as StoreHeartbeat, Sickness as DiskHealth};

use crate::group::{Group, Now, control};
use crate::planted::{self, Bug};
use crate::store::reads::read_watch::ReadWatch;
use crate::store::reporting::heartbeat::SILENT_TICKS;
use crate::store::{Store, StoreOptions};

/// Disk sync latency is averaged over windows of this many milliseconds.
const WINDOW_MS: u64 = 1000;
/// A disk is slow if, for `SLOW_WINDOWS` consecutive windows, its mean sync latency is at least `SLOW_MS` and
/// `SLOW_FACTOR` times the median of the other stores.
const SLOW_MS: u64 = 40;
const SLOW_FACTOR: u64 = 5;
const SLOW_WINDOWS: u32 = 3;
/// Syncs of this duration are reported even if the other stores are no faster.
pub(in crate::store) const LONG_SYNC_MS: u64 = 400;
/// The longest extra time that a candidate waits for votes from slow disks, in milliseconds.
const VOTE_DELAY_MS_MAX: u64 = 8000;
/// The engine counts as stalled after rejecting writes for this many milliseconds.
const STALL_MS: u64 = 3000;
/// A slow or stalled store stays degraded for this many milliseconds, because without leaders it may look
/// healthier than it is.
const RECOVERY_MS: u64 = 30_000;
const RECOVERY_DOUBLINGS_MAX: u32 = 6;
/// Read faults are forgotten after this many milliseconds in service.
const FAULT_MEMORY_MS: u64 = 3_600_000;

struct PeerHealth {
    tick: u64,
    state: DiskHealth,
    sync_ms: u64,
    is_stopping: bool,
    watches_readers: bool,
    /// False if the transport has failed to reach the store since its last heartbeat.
    is_reachable: bool,
}

/// How suitable another store is as the target of a leader transfer. Greater is better: reachability is
/// compared first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct LeaderFitness {
    is_reachable: bool,
    is_healthy: bool,
}

impl LeaderFitness {
    pub const BEST: Self = Self { is_reachable: true, is_healthy: true };
}

/// A disk fault that keeps the store degraded for a while after it was last detected.
#[derive(Clone, Copy)]
struct RecentFault {
    /// Slow or stalled.
    state: DiskHealth,
    until_ms: u64,
}

/// The times of the first and the latest write that the engine rejected in one stall.
#[derive(Clone, Copy)]
struct WriteStall {
    since_ms: u64,
    last_ms: u64,
}

/// A window for averaging the latency of disk syncs.
#[derive(Default)]
struct SyncWindow {
    since_ms: u64,
    syncs: u64,
    total_ms: u64,
}

#[derive(Default)]
pub(in crate::store) struct Health {
    state: DiskHealth,
    pub free_bytes: Option<u64>,
    recovering: Option<RecentFault>,
    pub reads: ReadWatch,
    /// Whether reads have hung or failed since the store was last healthy.
    pub is_unreadable: bool,
    /// The number of recent read faults. A store without leaders hardly reads, so each fault doubles its
    /// recovery time.
    read_faults: u32,
    remembers_until_ms: u64,
    /// The start time of the sync in progress.
    pub syncing_ms: Option<u64>,
    stall: Option<WriteStall>,
    window: SyncWindow,
    sync_ms: u64,
    slow_windows: u32,
    /// The consecutive windows with a mean of at least [`LONG_SYNC_MS`].
    long_windows: u32,
    others: BTreeMap<u64, PeerHealth>,
    /// Set when another store has stopped or resumed sending heartbeats.
    pub has_changed: bool,
    /// The ids of all stores with full disks, including this one.
    pub full: Vec<u64>,
    /// The stores in `full` whose disks are exhausted.
    pub exhausted: Vec<u64>,
}

impl Health {
    /// Records the latency of the sync that has just finished, if any, and updates slow-disk detection.
    pub fn synced(&mut self, now_ms: u64) {
        let Some(began_ms) = self.syncing_ms.take() else { return };
        self.window.syncs += 1;
        self.window.total_ms += now_ms.saturating_sub(began_ms);
        if now_ms < self.window.since_ms + WINDOW_MS {
            return;
        }
        self.sync_ms = self.window.total_ms / self.window.syncs;
        self.window = SyncWindow { since_ms: now_ms, syncs: 0, total_ms: 0 };
        self.long_windows =
            if self.sync_ms >= LONG_SYNC_MS { self.long_windows.saturating_add(1) } else { 0 };
        let is_slow = self.is_slow(self.sync_ms);
        self.slow_windows = if is_slow { self.slow_windows.saturating_add(1) } else { 0 };
        if self.slow_windows >= SLOW_WINDOWS {
            self.recovering = Some(RecentFault { state: DiskHealth::Slow, until_ms: now_ms + RECOVERY_MS });
        }
    }

    #[cfg(any(test, feature = "server"))]
    pub const fn has_long_syncs(&self) -> bool {
        self.long_windows >= SLOW_WINDOWS
    }

    /// Whether a sync of this duration is much slower than the other stores' syncs.
    fn is_slow(&self, sync_ms: u64) -> bool {
        let mut others: Vec<u64> =
            self.others.values().map(|other| other.sync_ms).filter(|ms| *ms > 0).collect();
        others.sort_unstable();
        let usual = others.get(others.len() / 2).copied().unwrap_or(u64::MAX);
        sync_ms >= SLOW_MS.max(usual.saturating_mul(SLOW_FACTOR))
    }

    /// Whether the sync in progress is already much slower than the other stores' syncs.
    pub fn is_sync_overdue(&self, now_ms: u64) -> bool {
        self.syncing_ms.is_some_and(|began_ms| self.is_slow(now_ms.saturating_sub(began_ms)))
    }

    /// How long slow disks may delay the votes for a candidate: the candidate and the voter each finish one
    /// sync, and make another.
    pub fn vote_delay_ms(&self) -> u64 {
        let slowest = self.others.values().map(|other| other.sync_ms).fold(self.sync_ms, u64::max);
        if slowest < SLOW_MS { 0 } else { slowest.saturating_mul(4).min(VOTE_DELAY_MS_MAX) }
    }

    /// Records whether the engine accepted a batch of committed entries, for stall detection.
    pub fn applied(&mut self, is_taken: bool, now_ms: u64) {
        let since_ms = match self.stall {
            Some(stall) if now_ms < stall.last_ms + STALL_MS => stall.since_ms,
            _ => now_ms,
        };
        self.stall = if is_taken { None } else { Some(WriteStall { since_ms, last_ms: now_ms }) };
        if !is_taken && now_ms >= since_ms + STALL_MS {
            self.recovering =
                Some(RecentFault { state: DiskHealth::Stalled, until_ms: now_ms + RECOVERY_MS });
        }
    }

    pub fn on_store_heartbeat(&mut self, store: u64, heartbeat: &StoreHeartbeat, tick: u64) {
        let state = heartbeat.sick();
        let sync_ms = heartbeat.sync_ms;
        let is_stopping = heartbeat.stopping;
        let health = PeerHealth {
            tick,
            state,
            sync_ms,
            is_stopping,
            watches_readers: heartbeat.watches_readers,
            is_reachable: true,
        };
        self.has_changed |= self.others.insert(store, health).is_none();
    }

    pub fn on_unreachable(&mut self, store: u64) {
        self.others.entry(store).and_modify(|other| other.is_reachable = false);
    }

    /// Returns whether another store has announced that it is shutting down.
    pub fn is_stopping(&self, store: u64) -> bool {
        self.others.get(&store).is_some_and(|other| other.is_stopping)
    }

    /// Whether another store supports [idle reads](crate::store::reads::idle_reads). False only if it reports
    /// a release without them.
    pub fn watches_readers(&self, store: u64) -> bool {
        self.others.get(&store).is_none_or(|other| other.watches_readers)
    }

    /// Ranks another store as the target of a leader transfer; higher is better. `None` if it is silent or
    /// stopping.
    pub fn fitness_to_lead(&self, store: u64) -> Option<LeaderFitness> {
        let other = self.others.get(&store).filter(|other| !other.is_stopping)?;
        Some(LeaderFitness { is_reachable: other.is_reachable, is_healthy: other.state == DiskHealth::Well })
    }

    /// Returns a store heartbeat with the health fields filled in.
    pub fn heartbeat(&self, options: &StoreOptions) -> StoreHeartbeat {
        StoreHeartbeat {
            sick: self.state.into(),
            // A store without data regions reports no sync latency: it writes so little that every other
            // store would look slow in comparison.
            sync_ms: if options.no_data { 0 } else { self.sync_ms.max(1) },
            free_bytes: self.free_bytes.map_or(0, |free| free.max(1)),
            reserve_bytes: options.reserve_bytes,
            watches_readers: true,
            ..StoreHeartbeat::default()
        }
    }

    /// The disk health in the last heartbeat of another store; `None` if that store is silent.
    fn reported_by(&self, store: u64) -> Option<DiskHealth> {
        self.others.get(&store).map(|other| other.state)
    }

    /// Returns whether to withhold the region's entries and snapshots from `store`: its disk is exhausted and
    /// the region can commit without it.
    pub fn withholds_data(&self, store: u64, group: &Group) -> bool {
        let region = group.region();
        let members = group.raft().members();
        let has_space =
            |store: u64| self.reported_by(store).is_some_and(|state| state != DiskHealth::Exhausted);
        let can_commit = |voters: &[u64]| {
            let able = region.peers.iter().filter(|peer| peer.id == group.peer() || has_space(peer.store));
            voters.is_empty() || able.filter(|peer| voters.contains(&peer.id)).count() * 2 > voters.len()
        };
        self.reported_by(store) == Some(DiskHealth::Exhausted)
            && region.id != control::REGION
            && can_commit(&members.voters)
            && can_commit(&members.voters_outgoing)
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns the health of this store's disk. A degraded store should not lead regions.
    pub const fn disk_health(&self) -> DiskHealth {
        self.health.state
    }

    /// Returns whether another store has missed several heartbeats.
    pub(in crate::store) fn is_silent(&self, store: u64) -> bool {
        store != self.options.id && self.health.reported_by(store).is_none()
    }

    /// Checks free disk space, updates this store's health, and expires the state of stores whose heartbeats
    /// have stopped.
    pub(in crate::store) fn check_health(&mut self, now: Now) {
        let hangs = self.disk_hangs();
        let engine = self.db.engine();
        let health = &mut self.health;

        let heard = health.others.len();
        health.others.retain(|_, other| self.ticks < other.tick + SILENT_TICKS);
        if health.others.len() < heard {
            health.has_changed = true;
            self.reports.send_soon();
        }
        self.contacts.connectivity.update(self.ticks, |store| health.reported_by(store).is_some());

        health.free_bytes = engine.free_bytes();
        if health.recovering.is_some_and(|fault| now.mono_ms >= fault.until_ms) {
            health.recovering = None;
        }
        health.is_unreadable &= health.recovering.is_some();
        let reads_hang = health.reads.is_faulty_at(self.ticks) && !planted::is(Bug::HangingReadsGoUnseen);
        if reads_hang || !engine.read_errors().is_empty() {
            let is_new = !std::mem::replace(&mut health.is_unreadable, true);
            health.read_faults = if now.mono_ms < health.remembers_until_ms {
                health.read_faults + u32::from(is_new)
            } else {
                1
            };
            let recovery_ms = RECOVERY_MS << (health.read_faults - 1).min(RECOVERY_DOUBLINGS_MAX);
            health.recovering =
                Some(RecentFault { state: DiskHealth::Stalled, until_ms: now.mono_ms + recovery_ms });
            health.remembers_until_ms = now.mono_ms + recovery_ms + FAULT_MEMORY_MS;
        }

        let state = match (health.free_bytes, health.recovering) {
            (Some(free), _) if free < self.options.reserve_bytes / 2 => DiskHealth::Exhausted,
            (Some(free), _) if free < self.options.reserve_bytes => DiskHealth::Full,
            (_, Some(fault)) => fault.state,
            _ if hangs => DiskHealth::Slow,
            _ => DiskHealth::Well,
        };
        if state != health.state {
            health.state = state;
            self.reports.send_soon();
        }

        let others = health.others.iter().map(|(id, other)| (*id, other.state));
        let all: Vec<(u64, DiskHealth)> = others.chain([(self.options.id, state)]).collect();
        let at_least = |least: DiskHealth| -> Vec<u64> {
            all.iter().filter(|(_, state)| *state >= least).map(|(id, _)| *id).collect()
        };
        health.full = at_least(DiskHealth::Full);
        health.exhausted = at_least(DiskHealth::Exhausted);
    }

    /// If this store is degraded or lacks links, transfers each leader to a caught-up voter on a better
    /// store.
    pub(in crate::store) fn evict_leaders(&mut self) {
        let is_well = self.health.state == DiskHealth::Well;
        let links = &self.contacts.connectivity;
        if is_well && !links.lacks_links(self.ticks) {
            return;
        }

        // A new leader would start a snapshot anew. One long sync is not worth that, and often is caused by
        // it.
        let is_brief = self.health.state == DiskHealth::Slow && self.health.recovering.is_none();
        let may_move = |group: &Group| {
            group.leader_term().is_some() && !(is_brief && group.raft().is_sending_snapshot())
        };

        let mut moves = Vec::new();
        for (region, group) in self.groups.iter().filter(|(_, group)| may_move(group)) {
            let ready = group.raft().ready();
            let voters = &group.raft().members().voters;
            let better = group.region().peers.iter().filter(|peer| {
                self.health.reported_by(peer.store) == Some(DiskHealth::Well)
                    && !self.health.is_stopping(peer.store)
                    && (!is_well || links.is_ahead(peer.store, self.ticks))
                    && ready.contains(&peer.id)
                    && voters.contains(&peer.id)
            });
            let most = better.clone().map(|peer| links.links_of(peer.store)).max();
            let transferees: Vec<u64> =
                better.filter(|peer| Some(links.links_of(peer.store)) == most).map(|peer| peer.id).collect();
            // Take the best peers in turn, which spreads the leaders.
            if !transferees.is_empty() {
                let transferee = transferees[moves.len() % transferees.len()];
                moves.push((*region, transferee));
            }
        }

        for (region, transferee) in moves {
            if self.wake(region)
                && let Some(group) = self.groups.get_mut(&region)
            {
                group.transfer_leader(transferee);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_long_syncs_needs_three_slow_windows_and_ends_with_a_quick_one() {
        let mut health = Health::default();
        let seen = (1..).zip([600, 600, 600, 5, 600]).map(|(window, sync_ms)| {
            health.syncing_ms = Some(window * 2 * WINDOW_MS);
            health.synced(window * 2 * WINDOW_MS + sync_ms);
            health.has_long_syncs()
        });
        assert_eq!(Vec::from_iter(seen), [false, false, true, false, false]);
    }
}
