//! Merges a large level 0 while nothing is written. Writes would need that merge sooner or later, and until
//! then each scan seeks in each of its tables.
//!
//! Level 0 holds only what was written since its last merge. So these merges read at most [`TREE_SHARE`]
//! times the flushed bytes, however often the writes pause. Afterwards level 0 is small, and the database is
//! silent.

use crate::engine::Engine;
use crate::index::MemIndex;
use crate::read::view::View;
use crate::sizes::sum;
use crate::vfs::Vfs;

/// Level 0 counts as large if it has more than `1 / TREE_SHARE` of the bytes of all tables.
const TREE_SHARE: u64 = 9;
/// A large level 0 also has at least `1 / MEMTABLE_SHARE` of a memtable, so that a small database does not
/// flush and merge at each pause.
const MEMTABLE_SHARE: u64 = 4;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether to flush the memtable, and then to merge level 0 with what lies below it.
    pub(in crate::engine) fn wants_quiet_merge(&self, view: &View<V, I>) -> bool {
        if !self.schedule.is_quiet(self.publisher.published().0) {
            return false;
        }
        let levels = view.tables.levels();
        let level0_bytes = levels[0].file_bytes();
        level0_bytes >= self.options.memtable_bytes as u64 / MEMTABLE_SHARE
            && level0_bytes > sum(levels.iter().map(|level| level.file_bytes())) / TREE_SHARE
            && self.is_merge_likely_to_succeed()
    }

    /// Whether the disk has space for the merge, and no read has failed. Nothing needs this merge yet, so it
    /// must not be retried again and again, or stop the writes by running into known corruption.
    fn is_merge_likely_to_succeed(&self) -> bool {
        self.is_disk_roomy() && !self.space.lacks_room_for_merges() && self.directory.read_faults.is_empty()
    }
}
