//! The disk watchdog. The store's loop does not wait for the log, so a hanging disk would not silence it by
//! itself: its leaders would keep their regions and commit nothing.
//!
//! | the log batch has been in flight for | and | the store |
//! |---|---|---|
//! | one election timeout | much longer than the other stores' syncs | reports its disk as slow, and transfers its leaders |
//! | two election timeouts | all its regions can commit without it | falls silent |
//! | 25 election timeouts | | falls silent |
//!
//! A silent store stops ticking, so all its heartbeats stop. It redirects commands, and ignores Raft
//! requests, whose responses would pile up. The transfers begin one tick after the report, so that other
//! stores can report their disks too: if all disks hang, no leader moves.

use nokv_db::{MemIndex, Vfs};

use super::health::LeaderFitness;
use crate::group::{Group, Now};
use crate::store::Store;

/// After this many election timeouts, a store falls silent even if regions need it.
const TIMEOUTS_MAX: u64 = 25;

/// The watchdog's assessment of the log batch in flight.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) enum Verdict {
    #[default]
    InTime,
    Hangs,
    Silenced,
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Whether the log batch in flight is overdue.
    pub(in crate::store) fn disk_hangs(&self) -> bool {
        self.log.verdict() >= Verdict::Hangs
    }

    /// Whether the disk has hung for so long that the other stores must continue without this one.
    pub(in crate::store) fn is_silenced(&self) -> bool {
        self.log.verdict() == Verdict::Silenced
    }

    /// Updates the watchdog's verdict, and acts on it. Called at every tick, before the store's other
    /// periodic work.
    pub(in crate::store) fn watch_log(&mut self, now: Now) {
        let timeouts = self.log.tick() / self.options.raft.election_ticks as u64;

        match self.log.verdict() {
            Verdict::Silenced => {}
            verdict
                if timeouts >= TIMEOUTS_MAX
                    || verdict == Verdict::Hangs
                        && timeouts >= 2
                        && self.groups.values().all(|group| self.can_spare(group)) =>
            {
                tracing::warn!(
                    store = self.options.id,
                    "the disk hangs: the node is paused until its log is written"
                );
                self.log.set_verdict(Verdict::Silenced);
            }
            Verdict::Hangs => self.evict_leaders(),
            Verdict::InTime if timeouts >= 1 && self.health.is_sync_overdue(now.mono_ms) => {
                self.log.set_verdict(Verdict::Hangs);
                self.check_health(now);
            }
            Verdict::InTime => {}
        }
    }

    /// Whether a majority of the group's voters is on other stores that are healthy.
    fn can_spare(&self, group: &Group) -> bool {
        let voters = &group.raft().members().voters;
        let others = group.region().peers.iter().filter(|peer| peer.store != self.options.id);
        let fit = others.filter(|peer| self.health.fitness_to_lead(peer.store) == Some(LeaderFitness::BEST));
        voters.is_empty() || fit.filter(|peer| voters.contains(&peer.id)).count() * 2 > voters.len()
    }
}
