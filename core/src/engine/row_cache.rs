//! Point reads through the row cache, and its start.
//!
//! The cache starts only once the database has been read often, so that other databases pay neither memory nor time for
//! it. Its memory comes out of the block cache's capacity. Only the reads that are sampled for timing fill it: hot keys
//! soon get in, and keys that are read once cost little.

use core::cell::Cell;

use nokv_formats::key::key_hash;
use nokv_formats::{KeyRef, Seq, Version};

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::budget::{ReadBudget, spend_rows, spend_value};
use crate::read::point::{self, Hit};
use crate::read::resolve::Bounds;
use crate::read::row_cache::RowCache;
use crate::read::view::View;
use crate::vfs::Vfs;

/// The cache starts after one point read for this many words of its ring: 32,768 reads by default.
const WORDS_PER_READ: usize = 64;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Starts the row cache if it is due. Called by background steps.
    pub(super) fn start_row_cache_if_due(&self) {
        let Some(words) = RowCache::ring_words(self.options.block_cache_bytes) else { return };
        if self.rows.get().is_some() || self.counters.point_reads() < (words / WORDS_PER_READ) as u64 {
            return;
        }
        let _ = self.rows.get_or_try(|| {
            let rows = RowCache::new(words);
            self.directory.caches().cache().give_up(rows.memory_bytes());
            Ok(rows)
        });
        // Writes that get their seqs after this see the cache. Earlier ones may have missed it.
        self.invalidate_rows(&self.commit.lock());
    }

    /// Invalidates the rows that were read before the last seq assigned.
    pub(super) fn invalidate_rows(&self, commit: &super::Commit<I>) {
        if let Some(rows) = self.rows.get() {
            rows.set_floors(Seq(commit.next_seq.0 - 1));
        }
    }

    /// As [`point::get_within`]. With `fills`, the result is offered to the row cache.
    #[inline]
    pub(super) fn find(
        &self,
        view: &View<V, I>,
        key: KeyRef<'_>,
        bounds: Bounds,
        now_ms: &dyn Fn() -> u64,
        budget: Option<&ReadBudget>,
        fills: bool,
    ) -> Result<Option<Hit>> {
        let hash = key_hash(key);
        let Some(rows) = self.rows.get().filter(|_| bounds.version == Version::MAX) else {
            return point::get_within(view, key, hash, bounds, now_ms, budget);
        };
        // An entry that a merge has dropped stays gone if the clock goes back.
        let latest_ms = || self.now_ms().max(now_ms()).max(self.snapshots.highest_cut_ms());
        if let Some(hit) = rows.get(key, hash, bounds.seq, latest_ms) {
            spend_rows(budget, 1)?;
            spend_value(budget, hit.as_ref().map_or(0, |hit| hit.value.len()))?;
            return Ok(hit);
        }
        if !fills {
            return point::get_within(view, key, hash, bounds, now_ms, budget);
        }
        let asked_time = Cell::new(false);
        let now_ms = || {
            asked_time.set(true);
            now_ms()
        };
        let hit = point::get_within(view, key, hash, bounds, &now_ms, budget)?;
        // A key that is absent because it has expired is present for a read that includes expired entries.
        if hit.is_some() || !asked_time.get() {
            rows.fill(key, hash, bounds.seq, hit.as_ref());
        }
        Ok(hit)
    }
}
