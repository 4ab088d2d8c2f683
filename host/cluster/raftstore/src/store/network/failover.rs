//! Detects that another store's process has ended, and replaces its leaders without waiting for an election
//! timeout.
//!
//! A process that ends breaks its connections and refuses new ones. So a store counts as down after two
//! transport failures with no message from it in between. If it is restarted sooner, its new incarnation id
//! tells the same. A wrong verdict costs only pre-votes: see `group::contact`. A machine that falls silent
//! causes no failures, and is left to the election timeout, and to the [watch on hibernating
//! regions](crate::store::replicas::idle).

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};

use crate::store::Store;
use crate::store::reporting::heartbeat::HEARTBEAT_TICKS;

/// For this many ticks after a first failure, the store is sent a batch at each tick, to provoke the second.
const PROBE_TICKS: u64 = 4;
/// A link counts as repaired after this many ticks without a failure. Each store heartbeat tests it.
const REPAIRED_TICKS: u64 = 2 * HEARTBEAT_TICKS;
/// Maximum number of early elections that start at once, and then per tick.
pub(in crate::store) const ELECTIONS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// A message has arrived since the last failure.
    Heard,
    Suspected,
    /// The store's leaders are being replaced. If only the link is broken, its further failures start no
    /// elections.
    Down,
}

/// The state of failure detection.
#[derive(Default)]
pub(in crate::store) struct Suspects {
    /// The stores that the transport has recently failed to reach, each with the tick of the last failure.
    stores: BTreeMap<u64, (Verdict, u64)>,
    /// The regions that wait for their early election, each with the term of its lost leader.
    orphans: Vec<(u64, u64)>,
    /// The number of elections after a timeout since the last heartbeat. They share one log line.
    pub unlogged_failovers: u64,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// The last known incarnation id of `store`.
    pub(in crate::store) fn life_of(&self, store: u64) -> Option<u64> {
        self.log.sync_counters.of(store).map(|mark| mark.life)
    }

    /// Handles the transport's failure to reach `store`.
    pub(in crate::store) fn suspect(&mut self, store: u64) {
        self.contacts.questions.on_unreachable(store);
        let stores = &mut self.contacts.suspects.stores;
        let before = stores.get(&store).map_or(Verdict::Heard, |(verdict, _)| *verdict);
        let verdict = if before == Verdict::Heard { Verdict::Suspected } else { Verdict::Down };
        stores.insert(store, (verdict, self.ticks));
        if before == Verdict::Suspected {
            self.replace_leaders(store);
        }
    }

    /// Records that a batch from `store` has arrived. `life` is the store's incarnation id before that batch.
    /// Call it before the batch's messages are handled.
    pub(in crate::store) fn on_sign_of_life(&mut self, store: u64, life: Option<u64>) {
        let has_restarted = life.is_some() && life != self.life_of(store);
        let stores = &mut self.contacts.suspects.stores;
        if has_restarted {
            stores.remove(&store);
            return self.replace_leaders(store);
        }
        match stores.get_mut(&store) {
            Some((_, failed_tick)) if *failed_tick + REPAIRED_TICKS < self.ticks => {
                stores.remove(&store);
            }
            Some((verdict @ Verdict::Suspected, _)) => *verdict = Verdict::Heard,
            _ => {}
        }
    }

    /// Probes suspected stores, and starts further early elections. Called at every tick.
    pub(in crate::store) fn watch_suspects(&mut self) {
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS)
            && let regions @ 1.. = std::mem::take(&mut self.contacts.suspects.unlogged_failovers)
        {
            tracing::warn!(regions, "a leader fell silent: this node stood for election");
        }
        for (store, (verdict, failed_tick)) in &self.contacts.suspects.stores {
            if *verdict != Verdict::Down && self.ticks <= failed_tick + PROBE_TICKS {
                self.contacts.outgoing.to(*store);
            }
        }
        self.start_elections();
    }

    fn replace_leaders(&mut self, store: u64) {
        let orphans = &mut self.contacts.suspects.orphans;
        let led = self.groups.iter().filter(|(_, group)| group.follows_store(store));
        let before = orphans.len();
        orphans.extend(led.map(|(region, group)| (*region, group.raft().term())));
        if let regions @ 1.. = orphans.len() - before {
            tracing::warn!(
                store,
                regions,
                "the node of a leader has stopped or is unreachable: starting elections"
            );
        }
        // All stores go through the regions in the same order, starting with the control region.
        orphans.sort_unstable();
        orphans.dedup();
        self.start_elections();
    }

    fn start_elections(&mut self) {
        let orphans = &mut self.contacts.suspects.orphans;
        for (region, term) in orphans.drain(..orphans.len().min(ELECTIONS_MAX)).collect::<Vec<_>>() {
            if self.wake(region)
                && let Some(group) = self.groups.get_mut(&region)
                && group.raft().term() == term
            {
                group.on_leader_down();
            }
        }
    }
}
