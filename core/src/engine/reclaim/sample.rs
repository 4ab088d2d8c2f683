//! Measures garbage by sampling: reads a few blocks of a table, and looks up what their entries hide in older
//! tables.
//!
//! The work for one table is bounded, whatever its size and that of the tree. The block cache is left alone.

use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::key::key_hash;
use nokv_formats::{EntryRef, KeyRef, Kind, Seq, Version};

use crate::access::budget::ReadTier;
use crate::compact::garbage::{shrinkage, stored_bytes};
use crate::cursor::Cursor;
use crate::engine::Families;
use crate::error::Result;
use crate::level::Source;
use crate::memtable::SampledWrite;
use crate::range_set::Fragment;
use crate::read::view::Tables;
use crate::sizes::{ENTRY_BYTES, raw_bytes, separated_bytes, share};
use crate::splitmix::mix;
use crate::sync::Arc;
use crate::table::survey::{Expiries, Survey};
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;

/// The blocks that are read of a table, and of its part below a range delete.
pub(super) const TABLE_BLOCKS: usize = 24;
const RANGE_BLOCKS: usize = 4;
/// The number of deletes, and of puts, that a survey looks up. Sizes vary far more if there is a value log.
const LOOKUPS: usize = 24;
const LOOKUPS_WITH_VALUE_LOG: usize = 256;
/// The range deletes for which the partly covered tables are read.
const RANGES: usize = 16;
/// The versions of one key that are read in one table.
pub(super) const VERSIONS_MAX: usize = 1024;

pub(super) const UNCACHED: CursorOptions = CursorOptions { fill_cache: false, read_ahead: 0 };

pub(super) type TableSource<'a, V> = Source<'a, Arc<Table<V>>>;

/// Divides `all` into at most `count` strata, and returns one number of each with the stratum's size. The
/// numbers are irregular, so that periodic data does not bias them.
pub(super) fn strata(all: Range<usize>, count: usize) -> impl Iterator<Item = (usize, u64)> {
    all.clone().step_by(all.len().div_ceil(count).max(1)).map(move |start| {
        let len = all.len().div_ceil(count).min(all.end - start) as u64;
        (start + (mix(start as u64) % len) as usize, len)
    })
}

/// The bytes that an entry takes on disk.
pub(super) fn entry_bytes<V: Vfs>(table: &Table<V>, key: KeyRef<'_>, entry: &EntryRef<'_>) -> u64 {
    let inline = if entry.kind == Kind::Put { entry.value.len() } else { 0 };
    let raw = (key.user_key.len() + inline) as u64 + ENTRY_BYTES;
    share(table.meta().file_bytes, raw, raw_bytes(&table.meta().props)).max(1) + separated_bytes(entry)
}

/// The bytes of a table in `start..end` that were written before `seq`.
fn bytes_before<V: Vfs>(
    table: &Arc<Table<V>>,
    start: KeyRef<'_>,
    end: Option<&[u8]>,
    seq: Seq,
) -> Result<u64> {
    let mut cursor = table.cursor(UNCACHED);
    let mut bytes = 0u64;
    for (block, weight) in strata(table.blocks_in(start, end)?, RANGE_BLOCKS) {
        cursor.visit_block(block, &mut |key, entry| {
            if entry.seq < seq
                && start <= key
                && key.cf == start.cf
                && end.is_none_or(|end| key.user_key < end)
            {
                bytes = bytes.saturating_add(weight.saturating_mul(entry_bytes(table, key, &entry)));
            }
        })?;
    }
    Ok(bytes.min(stored_bytes(table)))
}

/// Measures what the writes of one source hide.
pub(super) struct Sampler<'a, V: Vfs> {
    pub(super) tables: &'a Tables<V>,
    /// `None` for a memtable.
    pub(super) source: Option<&'a TableSource<'a, V>>,
    /// Whether a put counts with all that it hides, and not only if it is much smaller.
    pub(super) counts_overwrites: bool,
}

impl<V: Vfs> Sampler<'_, V> {
    fn is_older(&self, other: &TableSource<'_, V>) -> bool {
        self.source.is_none_or(|source| other.may_be_older_than(source))
    }

    /// Starts the reads of [`Sampler::hidden_by_write`], so that those of several writes overlap.
    pub(super) fn start_reads(&self, write: &SampledWrite) -> Result<()> {
        let key = write.key.as_ref();
        let after = [key.user_key, &[0]].concat();
        for Source { table, .. } in self.tables.sources_for_key(key).filter(|s| self.is_older(s)) {
            for block in table.blocks_in(key, Some(&after))?.take(1) {
                table.start_read(block..block + 1)?;
            }
        }
        Ok(())
    }

    /// The bytes that `write` hides, times its weight.
    pub(super) fn hidden_by_write(&self, write: &SampledWrite) -> Result<u64> {
        let key = write.key.as_ref();
        let counts_shrinkage = write.kind.has_value() && !self.counts_overwrites;
        let mut old = 0u64;
        'tables: for Source { table, .. } in self.tables.sources_for_key(key).filter(|s| self.is_older(s)) {
            let mut cursor = table.cursor(UNCACHED);
            cursor.seek(key)?;
            if !cursor.valid() || cursor.key() != key {
                continue;
            }

            for _ in 0..VERSIONS_MAX {
                let Some(entry) = cursor.entry() else { break };
                let is_below = write.kind == Kind::Delete && entry.version < write.version;
                if entry.seq < write.seq && (is_below || entry.version == write.version) {
                    // The rest counts for that older delete.
                    if entry.kind == Kind::Delete {
                        break 'tables;
                    }
                    old = old.saturating_add(entry_bytes(table, key, &entry));
                    // A value shrinks only the one that it replaces. Otherwise a key that is overwritten all
                    // the time would cost a read in every table, and look as if it had shrunk.
                    if counts_shrinkage {
                        break 'tables;
                    }
                }
                cursor.next_entry()?;
            }
        }

        let hidden = if counts_shrinkage { shrinkage(old, write.bytes) } else { old };
        Ok(hidden.saturating_mul(write.weight))
    }

    /// The bytes that range deletes hide.
    pub(super) fn hidden_by_ranges(&self, ranges: &[Fragment]) -> Result<u64> {
        let mut sampled = strata(0..ranges.len(), RANGES).peekable();
        let mut bytes = 0u64;
        for (n, range) in ranges.iter().enumerate() {
            let weight = sampled.next_if(|(at, _)| *at == n).map(|(_, weight)| weight);
            bytes = bytes.saturating_add(self.hidden_by_range(range, weight)?);
        }
        Ok(bytes)
    }

    /// Estimates the bytes that one range delete hides. Tables that are only partly covered count `weight`
    /// times, or not at all if that is `None`.
    fn hidden_by_range(&self, range: &Fragment, weight: Option<u64>) -> Result<u64> {
        let seq = range.seqs.first().copied().unwrap_or_default();
        let end = KeyRef::new(range.cf, &range.end);
        let mut start = KeyRef::new(range.cf, &range.start);
        let mut bytes = 0u64;
        for Source { table, .. } in self.tables.sources_in(start..=end).filter(|s| self.is_older(s)) {
            let props = &table.meta().props;
            if props.seq_max < seq && table.lies_in(start, Some(&range.end)) {
                bytes = bytes.saturating_add(stored_bytes(table));
            } else if let Some(weight) = weight
                && props.seq_min < seq
                && start < end
            {
                let covered = bytes_before(table, start, Some(&range.end), seq)?;
                bytes = bytes.saturating_add(covered.saturating_mul(weight));
            }
            // A queue is trimmed from the same start each time. What an older range delete hides counts for
            // that one.
            if props.range_deletes > 0 && props.seq_max < seq {
                start = table.range_set_from(ReadTier::Disk)?.covered_until(start, |_| true);
            }
        }
        Ok(bytes)
    }
}

/// Estimates the garbage of one table from a sample of its blocks.
///
/// The level targets usually bound what is overwritten, so a put then counts only if it hides a much larger
/// entry, and none is larger than `entry_bytes_max`. If the survey `counts_overwrites`, all that a put hides
/// is garbage, in this table and in those below it.
pub(super) fn survey<V: Vfs>(
    tables: &Tables<V>,
    source: &TableSource<'_, V>,
    families: &Families,
    entry_bytes_max: u64,
    counts_overwrites: bool,
) -> Result<Survey> {
    let table = source.table;
    let sampler = Sampler { tables, source: Some(source), counts_overwrites };
    let mut expiries = Vec::new();
    let mut deletes = Vec::new();
    let mut puts = Vec::new();
    let mut cursor = table.cursor(UNCACHED);
    let mut hidden = 0u64;
    let mut dropped = 0u64;
    let mut previous = None;
    let version_min = tables.tables().map(|table| table.meta().props.version_min).min();

    // Start all reads before the first visit, so that they overlap.
    for (block, _) in strata(0..table.blocks()?, TABLE_BLOCKS) {
        table.start_read(block..block + 1)?;
    }

    for (block, weight) in strata(0..table.blocks()?, TABLE_BLOCKS) {
        cursor.visit_block(block, &mut |key, entry| {
            let bytes = entry_bytes(table, key, &entry);
            let write = || SampledWrite { bytes, ..SampledWrite::new(key, &entry, weight) };
            let identity = (key_hash(key), entry.version);
            let is_overwritten_here = previous.replace(identity) == Some(identity) && entry.kind.has_value();
            // Once an entry has expired it hides the key's lower versions, so a compaction must keep it.
            let may_hide_later = entry.expires_at != 0 && version_min != Some(entry.version);
            if counts_overwrites && is_overwritten_here && !may_hide_later {
                dropped = dropped.saturating_add(bytes.saturating_mul(weight));
                return;
            }

            if !entry.kind.has_value() {
                hidden = hidden.saturating_add(bytes.saturating_mul(weight));
                deletes.push(write());
                return;
            }
            if entry.expires_at != 0 {
                expiries.push((entry.expires_at, bytes.saturating_mul(weight)));
            }
            let may_hide_garbage = counts_overwrites || shrinkage(entry_bytes_max, bytes) > 0;
            if entry.version == Version::MAX && may_hide_garbage {
                puts.push(write());
            }
        })?;
    }

    // Look up a sample of the deletes and the puts in the tables below, to see what they hide.
    let props = &table.meta().props;
    let has_values = tables.tables().any(|table| table.value_bytes() > 0);
    let is_small = props.entries() <= LOOKUPS_WITH_VALUE_LOG as u64;
    for writes in [deletes, puts] {
        let picked =
            || strata(0..writes.len(), if has_values && is_small { LOOKUPS_WITH_VALUE_LOG } else { LOOKUPS });
        for (n, _) in picked() {
            sampler.start_reads(&writes[n])?;
        }
        for (n, weight) in picked() {
            hidden = hidden.saturating_add(sampler.hidden_by_write(&writes[n])?.saturating_mul(weight));
        }
    }

    if props.range_deletes > 0 {
        let own = share(table.meta().file_bytes, props.range_deletes, props.range_deletes + props.entries());
        hidden = hidden
            .saturating_add(own)
            .saturating_add(sampler.hidden_by_ranges(table.range_set()?.fragments())?);
    }
    for cf in families.dropped_within(props) {
        dropped = dropped.saturating_add(bytes_before(table, KeyRef::new(cf, &[]), None, Seq::MAX)?);
    }

    Ok(Survey {
        dropped,
        families_dropped: families.dropped().len(),
        hidden,
        has_overwrites: counts_overwrites,
        expiries: Expiries::new(expiries),
    })
}
