//! Draws a random key of a range without scanning it.
//!
//! A draw chooses a memtable or table by its entries in the range, one *run* of it (a data block, or the keys
//! between two fences), and one key of the run. It fails unless that entry is the key's current one, so old
//! versions and tombstones give a key no extra weight. A block with few keys would favor them, so further
//! blocks join the draw until one is about as full as the table's average.

use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::{CfId, KeyBuf, KeyRef, Seq, Version};

use crate::access::budget::{ReadTier, spend_rows};
use crate::cursor::Cursor;
use crate::engine::{Engine, ReadMode};
use crate::error::Result;
use crate::index::MemIndex;
use crate::memtable::FENCE_STRIDE;
use crate::splitmix;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

/// A block is sparse if it has less than `1 / SPARSE_SHARE` of the table's average number of entries.
const SPARSE_SHARE: u64 = 4;
/// The blocks that one draw may read.
const BLOCKS_MAX: usize = 64;
/// Weighing so many tables takes about as long as reading one row.
const TABLES_PER_ROW: usize = 8;

/// A key with the seq of its newest entry, and the number of keys that it was chosen from.
#[derive(Default)]
struct Choice {
    key: Option<(KeyBuf, Seq)>,
    among: u64,
}

/// A SplitMix generator, seeded by the caller.
struct Rng(u64);

impl Rng {
    fn within(&mut self, range: Range<usize>) -> usize {
        range.start + (splitmix::next(&mut self.0) % range.len().max(1) as u64) as usize
    }

    /// Reservoir sampling: adds `weight` to `total`, and returns whether its item replaces the choice so far.
    const fn prefers(&mut self, weight: u64, total: &mut u64) -> bool {
        *total = total.saturating_add(weight);
        weight > 0 && splitmix::next(&mut self.0) % *total < weight
    }

    /// Adds the keys above `after` and up to `last` to the choice.
    fn offer_run(
        &mut self,
        choice: &mut Choice,
        mut cursor: impl Cursor,
        after: Option<&KeyBuf>,
        last: Option<&KeyBuf>,
    ) -> Result<()> {
        match after {
            Some(after) => cursor.seek(KeyRef::new(after.cf, &[&after.user_key[..], &[0]].concat()))?,
            None => cursor.seek_first()?,
        }
        while cursor.valid() && last.is_none_or(|last| cursor.key() <= last.as_ref()) {
            if self.prefers(1, &mut choice.among) {
                let key = cursor.key().to_buf();
                choice.key = cursor.entry().map(|entry| (key, entry.seq));
            }
            cursor.next_key()?;
        }
        Ok(())
    }

    /// Adds the keys of random blocks to the choice, until one block is not sparse.
    fn offer_blocks<V: Vfs>(
        &mut self,
        choice: &mut Choice,
        table: &Arc<Table<V>>,
        blocks: Range<usize>,
        tier: ReadTier,
    ) -> Result<()> {
        if blocks.is_empty() {
            return Ok(());
        }

        // The table is loaded if it has blocks in the range, so counting them reads nothing.
        let average = table.meta().props.entries() / table.blocks()?.max(1) as u64;
        for _ in 0..BLOCKS_MAX.min(blocks.len()) {
            let block = self.within(blocks.clone());
            let before = choice.among;
            let after = if block == 0 { None } else { table.key_behind(block - 1, tier)? };
            let cursor = table.cursor_in_tier(CursorOptions { read_ahead: 0, ..CursorOptions::SCAN }, tier);
            self.offer_run(choice, cursor, after.as_ref(), table.key_behind(block, tier)?.as_ref())?;
            if (choice.among - before) * SPARSE_SHARE >= average {
                break;
            }
        }
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Draws a key of `lower..upper` that has a value, which may have expired. Returns `None` if the draw met
    /// garbage; the caller then tries another `seed`.
    ///
    /// # Errors
    /// As [`Engine::get_with_expired_in`].
    pub fn sample_key(
        &self,
        mode: ReadMode<'_, V, I>,
        lower: KeyRef<'_>,
        upper: Option<&[u8]>,
        seed: u64,
    ) -> Result<Option<Vec<u8>>> {
        self.health.check_open()?;
        let view = self.view();
        let tier = ReadTier::of(mode.budget());
        let next_family = KeyRef::new(CfId(lower.cf.0.saturating_add(1)), &[]);
        let range = lower..upper.map_or(next_family, |upper| KeyRef::new(lower.cf, upper));

        // Choose one source, weighted by its entries in the range. A chosen table replaces any chosen
        // memtable.
        let mut rng = Rng(seed);
        let mut total = 0;
        let mut of_memtable = None;
        let mut of_table = None;
        for memtable in view.memtables().filter(|memtable| !memtable.index().is_empty()) {
            let fences = memtable.fences(tier)?;
            let run_of = |key| fences.partition_point(|fence| fence.as_ref() < key);
            let runs = run_of(range.start)..run_of(range.end) + 1;
            if rng.prefers((runs.len() * FENCE_STRIDE).min(memtable.index().len()) as u64, &mut total) {
                of_memtable = Some((memtable, rng.within(runs), fences));
            }
        }

        let mut weighed = 0;
        for table in view.tables.tables() {
            weighed += 1;
            let props = &table.meta().props;
            let smallest = props.smallest.as_ref();
            let largest = props.largest.as_ref();
            if largest < range.start || range.end <= smallest {
                continue;
            }
            let is_inside = range.contains(&smallest) && range.contains(&largest);
            let share = if is_inside {
                1.0
            } else {
                match table.blocks_in_tier(lower, upper, tier) {
                    Ok(blocks) => table.share_of_blocks(&blocks),
                    // The draws that choose this table report its damage. The others need not fail.
                    Err(error) if error.is_corrupt() => 1.0,
                    Err(error) => return Err(error),
                }
            };
            let entries = props.puts as f64 + props.pointers as f64 + props.deletes as f64;
            if rng.prefers((entries * share) as u64, &mut total) {
                of_table = Some(table);
            }
        }

        let mut choice = Choice::default();
        if let Some(table) = of_table {
            rng.offer_blocks(&mut choice, table, table.blocks_in_tier(lower, upper, tier)?, tier)?;
        } else if let Some((memtable, run, fences)) = of_memtable {
            let after = run.checked_sub(1).and_then(|before| fences.get(before));
            rng.offer_run(&mut choice, memtable.index().cursor(), after, fences.get(run))?;
        }
        spend_rows(mode.budget(), choice.among as usize + weighed / TABLES_PER_ROW)?;

        // A run can reach beyond the range, and a newer source can hide the entry.
        let Some((key, seq)) = choice.key.filter(|(key, _)| range.contains(&key.as_ref())) else {
            return Ok(None);
        };
        let current = self.get_unread_in(mode, key.as_ref(), Version::MAX)?;
        Ok(current.is_some_and(|hit| hit.seq == seq).then_some(key.user_key))
    }
}
