//! The disk watchdog. The store's loop does not wait for the log, so a hanging disk would not silence it by itself: its
//! leaders would keep their regions and commit nothing.
//!
//! | the log batch has been in flight for | the store |
//! |---|---|
//! | one election timeout | reports its disk as slow, and from the next tick on transfers its leaders |
//! | two election timeouts | stops ticking, so all its heartbeats stop; redirects commands; ignores Raft requests |
//!
//! The transfers wait for a tick so that other stores can report their disks too. If all disks hang, no leader moves.

use nokv_db::{MemIndex, Vfs};

use super::Store;
use crate::group::Now;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    const fn election_ticks(&self) -> u64 {
        self.options.raft.election_ticks as u64
    }

    /// Whether the log batch in flight is overdue.
    pub(super) fn disk_hangs(&self) -> bool {
        self.log.ticks_in_flight() >= self.election_ticks()
    }

    /// Whether the disk has hung for so long that the other stores must continue without this one.
    pub(super) fn is_silenced(&self) -> bool {
        self.log.ticks_in_flight() > 2 * self.election_ticks()
    }

    /// Called at every tick, before the store's other periodic work.
    pub(super) fn watch_log(&mut self, now: Now) {
        let (hung, was_silenced) = (self.disk_hangs(), self.is_silenced());
        self.log.tick();
        if self.is_silenced() {
            if !was_silenced {
                tracing::warn!(
                    store = self.options.id,
                    "the disk hangs: the store is paused until its log is written"
                );
            }
        } else if hung {
            self.evict_leaders();
        } else if self.disk_hangs() {
            self.check_health(now);
        }
    }
}
