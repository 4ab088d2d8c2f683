//! Takes page faults off the write path, where other writers would wait for them. Appends notice that pages
//! are due, and [`Work::PrepareLog`](crate::engine::Work::PrepareLog) faults them in.

use crate::arena::CHUNK_BYTES_MAX;
use crate::engine::Engine;
use crate::index::MemIndex;
use crate::memtable::Memtable;
use crate::sync::Arc;
use crate::vfs::Vfs;
use crate::wal::BatchLog;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Schedules [`Engine::populate`] if it has work. Returns true if the host must be told.
    pub(in crate::engine) fn schedule_populate(&self, log: &BatchLog<V>) -> bool {
        (log.wants_pages() || self.wants_memory(&self.view.load().active))
            && self.schedule.pages_due.try_set()
    }

    pub(in crate::engine) fn populate(&self) {
        if !self.schedule.pages_due.is_set() {
            return;
        }
        if let Some(log) = self.wal.log() {
            log.populate();
        }
        let active = Arc::clone(&self.view.load().active);
        if self.wants_memory(&active) {
            active.index().prepare_memory();
        }
        self.schedule.pages_due.clear();
    }

    /// Whether to prepare more memory for `memtable`. Prepared chunks are not counted until they are used, so
    /// they must fit in the rest of the memtable's budget.
    fn wants_memory(&self, memtable: &Memtable<I>) -> bool {
        memtable.index().wants_memory()
            && memtable.memory_bytes() + 2 * CHUNK_BYTES_MAX <= self.options.memtable_bytes
    }
}
