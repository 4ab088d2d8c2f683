//! How this store and the others are doing. A sick one gives its leaders away by itself.
//!
//! | the disk | how it is seen | what follows |
//! |---|---|---|
//! | hangs in a sync | the store falls silent | the others elect new leaders |
//! | is slow | for seconds, syncs take several times those of the others | its leaders leave |
//! | takes no flushes | for seconds, nothing can be applied | its leaders leave |
//! | is full | only the reserve is free | leaders and replicas leave; without a majority that has room, only deletes are taken |
//! | is exhausted | half of the reserve is used | it gets no entries that others can commit without it; replicas that fall behind are removed |

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};
use nokv_proto::v1::{Beat, Sickness};

use super::heartbeat::SILENT_TICKS;
use super::{Store, StoreOptions};
use crate::group::{Group, Now, control};

/// Syncs are averaged over so long.
const WINDOW_MS: u64 = 1000;
/// A disk is slow if they take this long, and so many times those of the middle one of the others, for so many windows.
const SLOW_MS: u64 = 40;
const SLOW_FACTOR: u64 = 5;
const SLOW_WINDOWS: u32 = 3;
/// A database is stalled if it takes no write for so long.
const STALL_MS: u64 = 3000;
/// A store that was slow or stalled counts as that for so long: without leaders it may look better than it is.
const RECOVERY_MS: u64 = 30_000;

struct PeerHealth {
    tick: u64,
    state: Sickness,
    sync_ms: u64,
}

#[derive(Default)]
pub(super) struct Health {
    state: Sickness,
    free_bytes: Option<u64>,
    /// Slow or stalled, and until when.
    recovering: Option<(Sickness, u64)>,
    /// When the sync of this turn began.
    pub syncing_ms: Option<u64>,
    /// Since when the database refuses writes, and when it did last.
    refusing: Option<(u64, u64)>,
    /// The start of this window, its syncs and their time.
    window: (u64, u64, u64),
    sync_ms: u64,
    slow_windows: u32,
    others: BTreeMap<u64, PeerHealth>,
    /// One of them has fallen silent, or is back.
    pub has_changed: bool,
    /// Stores whose disks are full, this one too.
    pub full: Vec<u64>,
}

impl Health {
    /// The sync of this turn is done, if there was one.
    pub fn synced(&mut self, now_ms: u64) {
        let Some(began_ms) = self.syncing_ms.take() else { return };
        let (since_ms, count, sum_ms) = self.window;
        let (count, sum_ms) = (count + 1, sum_ms + now_ms.saturating_sub(began_ms));
        self.window = (since_ms, count, sum_ms);
        if now_ms < since_ms + WINDOW_MS {
            return;
        }
        (self.window, self.sync_ms) = ((now_ms, 0, 0), sum_ms / count);
        let mut others: Vec<u64> =
            self.others.values().map(|other| other.sync_ms).filter(|ms| *ms > 0).collect();
        others.sort_unstable();
        let usual = others.get(others.len() / 2).copied().unwrap_or(u64::MAX);
        let is_slow = self.sync_ms >= SLOW_MS.max(usual.saturating_mul(SLOW_FACTOR));
        self.slow_windows = if is_slow { self.slow_windows.saturating_add(1) } else { 0 };
        if self.slow_windows >= SLOW_WINDOWS {
            self.recovering = Some((Sickness::Slow, now_ms + RECOVERY_MS));
        }
    }

    /// The database took committed entries, or refused them.
    pub fn applied(&mut self, is_taken: bool, now_ms: u64) {
        let goes_on = self.refusing.filter(|(_, last_ms)| now_ms < last_ms + STALL_MS);
        let since_ms = goes_on.map_or(now_ms, |(since_ms, _)| since_ms);
        self.refusing = (!is_taken).then_some((since_ms, now_ms));
        if !is_taken && now_ms >= since_ms + STALL_MS {
            self.recovering = Some((Sickness::Stalled, now_ms + RECOVERY_MS));
        }
    }

    pub fn on_store_heartbeat(&mut self, store: u64, heartbeat: &Beat, tick: u64) {
        self.has_changed |= self
            .others
            .insert(store, PeerHealth { tick, state: heartbeat.sick(), sync_ms: heartbeat.sync_ms })
            .is_none();
    }

    /// Its part of a beat.
    pub fn heartbeat(&self, options: &StoreOptions) -> Beat {
        Beat {
            sick: self.state.into(),
            // A store without data has so little to write that any other would look slow.
            sync_ms: if options.no_data { 0 } else { self.sync_ms.max(1) },
            free_bytes: self.free_bytes.map_or(0, |free| free.max(1)),
            reserve_bytes: options.reserve_bytes,
            ..Beat::default()
        }
    }

    fn of(&self, store: u64) -> Option<Sickness> {
        self.others.get(&store).map(|other| other.state)
    }

    /// Is `store` to get no data of this region?
    pub fn withholds_data(&self, store: u64, group: &Group) -> bool {
        let (region, members) = (group.region(), group.raft().members());
        let has_space = |store: u64| self.of(store).is_some_and(|state| state != Sickness::Exhausted);
        let can_commit = |voters: &[u64]| {
            let able = region.peers.iter().filter(|peer| peer.id == group.peer() || has_space(peer.store));
            voters.is_empty() || able.filter(|peer| voters.contains(&peer.id)).count() * 2 > voters.len()
        };
        self.of(store) == Some(Sickness::Exhausted)
            && region.id != control::REGION
            && can_commit(&members.voters)
            && can_commit(&members.voters_outgoing)
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Why it should not lead, if there is a reason.
    pub const fn disk_health(&self) -> Sickness {
        self.health.state
    }

    /// Have several beats of another store failed to come?
    pub(super) fn is_silent(&self, store: u64) -> bool {
        store != self.options.id && self.health.of(store).is_none()
    }

    /// Looks at the disk, and at what is known of the others.
    pub(super) fn check_health(&mut self, now: Now) {
        let (engine, health) = (self.db.engine(), &mut self.health);
        let heard = health.others.len();
        health.others.retain(|_, other| self.ticks < other.tick + SILENT_TICKS);
        if health.others.len() < heard {
            (health.has_changed, self.heartbeat_is_due) = (true, true);
        }
        health.free_bytes = engine.fs().free_space(engine.dir()).ok().filter(|free| *free != u64::MAX);
        let state = match (health.free_bytes, health.recovering) {
            (Some(free), _) if free < self.options.reserve_bytes / 2 => Sickness::Exhausted,
            (Some(free), _) if free < self.options.reserve_bytes => Sickness::Full,
            (_, Some((state, until_ms))) if now.mono_ms < until_ms => state,
            _ => Sickness::Well,
        };
        if state != health.state {
            tracing::warn!(store = self.options.id, state = ?state, free_bytes = health.free_bytes, "the health of the disk changed");
            (health.state, self.heartbeat_is_due) = (state, true);
        }
        let all =
            health.others.iter().map(|(id, other)| (*id, other.state)).chain([(self.options.id, state)]);
        health.full = all.filter(|(_, state)| *state >= Sickness::Full).map(|(id, _)| id).collect();
    }

    /// If it is sick: hands each region that it leads to a store that is well.
    pub(super) fn evict_leaders(&mut self) {
        if self.health.state == Sickness::Well {
            return;
        }
        let mut moves = Vec::new();
        for (region, group) in self.groups.iter().filter(|(_, group)| group.leader_term().is_some()) {
            let (ready, voters) = (group.raft().ready(), &group.raft().members().voters);
            let healthy =
                group.region().peers.iter().filter(|peer| self.health.of(peer.store) == Some(Sickness::Well));
            let transferees: Vec<u64> =
                healthy.map(|peer| peer.id).filter(|id| ready.contains(id) && voters.contains(id)).collect();
            moves.extend(
                transferees
                    .get(moves.len() % transferees.len().max(1))
                    .map(|transferee| (*region, *transferee)),
            );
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
