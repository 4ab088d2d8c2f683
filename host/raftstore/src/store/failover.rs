//! Detects from the transport's failures that another store's process has ended, and replaces its leaders without
//! waiting for an election timeout.
//!
//! A process that ends breaks its connections and refuses new ones. So a store counts as down after two failures with
//! no message from it in between. A wrong verdict costs only pre-votes: see `group::contact`. A machine that falls
//! silent causes no failures, and is left to the election timeout.

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};

use super::Store;
use super::heartbeat::HEARTBEAT_TICKS;

/// For this many ticks after a first failure, the store is sent a batch at each tick, to provoke the second.
const PROBE_TICKS: u64 = 4;
/// A link counts as repaired after this many ticks without a failure. Each store heartbeat tests it.
const REPAIRED_TICKS: u64 = 2 * HEARTBEAT_TICKS;
/// Maximum number of early elections that start at once, and then per tick.
const ELECTIONS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// A message has arrived since the last failure.
    Heard,
    Suspected,
    /// The store is down, and replicas may still follow leaders on it.
    Down,
    /// The elections have started. If only the link to the store is broken, its further failures start no more.
    Handled,
}

struct Suspect {
    verdict: Verdict,
    failed_tick: u64,
    /// The store's incarnation at the first failure.
    life: Option<u64>,
}

/// The stores that the transport has recently failed to reach.
#[derive(Default)]
pub(super) struct Suspects(BTreeMap<u64, Suspect>);

impl<V: Vfs, I: MemIndex> Store<V, I> {
    fn life_of(&self, store: u64) -> Option<u64> {
        self.log.sync_counters.of(store).map(|mark| mark.life)
    }

    /// Handles the transport's failure to reach `store`.
    pub(super) fn suspect(&mut self, store: u64) {
        self.contacts.questions.on_unreachable(store);
        let new = Suspect { verdict: Verdict::Heard, failed_tick: 0, life: self.life_of(store) };
        let suspect = self.contacts.suspects.0.entry(store).or_insert(new);
        suspect.failed_tick = self.ticks;
        match suspect.verdict {
            Verdict::Heard => suspect.verdict = Verdict::Suspected,
            Verdict::Suspected => self.replace_leaders(store),
            Verdict::Down | Verdict::Handled => {}
        }
    }

    /// Records that a batch from `store` has arrived.
    pub(super) fn acquit(&mut self, store: u64) {
        let Some(suspect) = self.contacts.suspects.0.get(&store) else { return };
        if suspect.life != self.life_of(store) || suspect.failed_tick + REPAIRED_TICKS < self.ticks {
            self.contacts.suspects.0.remove(&store);
        } else if matches!(suspect.verdict, Verdict::Heard | Verdict::Suspected) {
            self.set_verdict(store, Verdict::Heard);
        } else {
            self.set_verdict(store, Verdict::Handled);
        }
    }

    /// Probes suspected stores, and continues to replace the leaders of those that are down. Called at every tick.
    pub(super) fn watch_suspects(&mut self) {
        let mut down = Vec::new();
        for (store, suspect) in &self.contacts.suspects.0 {
            match suspect.verdict {
                Verdict::Heard | Verdict::Suspected if self.ticks <= suspect.failed_tick + PROBE_TICKS => {
                    self.contacts.outgoing.to(*store);
                }
                Verdict::Down => down.push(*store),
                _ => {}
            }
        }
        down.into_iter().for_each(|store| self.replace_leaders(store));
    }

    fn replace_leaders(&mut self, store: u64) {
        let led = self
            .groups
            .iter()
            .filter(|(id, group)| group.follows_store(store) && !self.snapshots.is_paused(id));
        let led: Vec<u64> = led.map(|(region, _)| *region).take(ELECTIONS_MAX).collect();
        self.set_verdict(store, if led.len() < ELECTIONS_MAX { Verdict::Handled } else { Verdict::Down });
        for region in led {
            if self.wake(region)
                && let Some(group) = self.groups.get_mut(&region)
            {
                group.on_leader_down();
            }
        }
    }

    fn set_verdict(&mut self, store: u64, verdict: Verdict) {
        self.contacts.suspects.0.entry(store).and_modify(|suspect| suspect.verdict = verdict);
    }
}
