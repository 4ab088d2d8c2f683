//! Takes page faults off the write path, where other writers would wait for them. Appends notice that pages are due,
//! and [`Work::PrepareLog`](super::Work::PrepareLog) faults them in.

use crate::engine::Engine;
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::wal::BatchLog;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Schedules [`Engine::populate`] if it has work. Returns true if the host must be told.
    pub(super) fn schedule_populate(&self, log: &BatchLog<V>) -> bool {
        log.wants_pages() && self.schedule.pages_due.try_set()
    }

    pub(super) fn populate(&self) {
        if !self.schedule.pages_due.is_set() {
            return;
        }
        if let Some(log) = self.wal.log() {
            log.populate();
        }
        self.schedule.pages_due.clear();
    }
}
