//! Tells writers to slow down or stop while background work is behind.

use crate::engine::Engine;
use crate::index::MemIndex;
use crate::vfs::Vfs;

/// The write stall state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    /// No stall.
    None,
    /// Delay each write in proportion to its size, so that the backlog stops growing.
    Slow {
        /// Nanoseconds per KiB written.
        ns_per_kib: u64,
    },
    /// Wait until background work has made progress.
    Stop,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns the current write stall. The delay grows from zero with the backlog.
    ///
    /// The backlog is the largest of four fractions: level-0 tables between the slowdown and stop thresholds,
    /// sealed memtables, value-log garbage that is not collected yet, and the shortage of disk space. Only
    /// the last can exceed 1. The delay is 64 us per KiB times the square of the backlog. With the defaults,
    /// 18 level-0 tables (halfway from 12 to 24) limit each writing thread to 61 MiB/s.
    pub fn stall(&self) -> Stall {
        self.stall_with(false)
    }

    fn stall_with(&self, counts_flushes: bool) -> Stall {
        let view = self.view.load();
        let sealed = view.sealed.len();
        let level0 = view.tables.levels()[0].tables.len();
        let options = &self.options;
        let coming = if counts_flushes { sealed } else { 0 };

        // Without space for the compaction, only deletes can help. The reserve then limits the other writes.
        let is_level0_full =
            level0 + coming >= options.level0_stop_tables && !self.space.lacks_room_for_merges();
        if (sealed >= options.sealed_memtables_max && self.is_full(&view.active)) || is_level0_full {
            return Stall::Stop;
        }

        // 0 at the slowdown mark, 1 at the stop mark.
        let low = options.level0_slowdown_tables;
        let high = options.level0_stop_tables;
        let by_level0 = if level0 <= low { 0.0 } else { (level0 - low) as f64 / (high - low).max(1) as f64 };
        let memtables = options.sealed_memtables_max as f64;
        let waiting = if sealed >= 2 { (sealed as f64 - 1.0) / memtables } else { 0.0 };
        let by_sealed = waiting * waiting;

        let replaced = view.memtables().map(|memtable| memtable.replaced_values()).sum();
        // Memtables are small on a small disk, so they show little of the garbage.
        let replaced =
            if self.is_disk_small() { self.gc.growth.appended().saturating_mul(2) } else { replaced };
        let by_garbage = match self.gc.unmoved_bytes() {
            0 => self.gc.growth.debt(replaced),
            // What was written since the sweep began is the next one's garbage.
            _ => self.gc.growth.debt(replaced.max(self.gc.growth.appended())),
        };

        let share = by_level0.max(by_sealed).max(by_garbage).min(1.0).max(self.space.slowdown());
        if share <= 0.0 {
            return Stall::None;
        }
        // From 0 to 64 us per KiB (16 MiB/s). To keep the disk's margin, up to 1 ms.
        Stall::Slow { ns_per_kib: (share * share * 64_000.0) as u64 }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// As [`Engine::stall`], but writes also count as stopped if the pending flushes will stop them, or if
    /// they wait for disk space.
    pub fn stall_after_flushes(&self) -> Stall {
        if self.writers_wait_for_space() { Stall::Stop } else { self.stall_with(true) }
    }
}
