//! Rewrites one table in its place, without the values that have expired, or that newer tables hide.
//!
//! A merge needs space for all its outputs before it frees anything, and how many tables it takes depends on
//! the shape of the tree. This step needs space only for the live part of one table, wherever the deletes are
//! and however they are spread. It costs a lookup for each value, so it is the last resort of a full disk.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::key::key_hash;
use nokv_formats::{EntryRef, KeyRef, Kind, Seq, TableMeta, ValuePtr, Version};

use super::sample::{TABLE_BLOCKS, TableSource, UNCACHED, VERSIONS_MAX, entry_bytes, strata};
use crate::compact::run::Relocate;
use crate::compact::{Input, LevelSet};
use crate::cursor::Cursor;
use crate::engine::{Engine, Families};
use crate::error::Result;
use crate::index::MemIndex;
use crate::level::{Source, range_of};
use crate::read::view::View;
use crate::sizes::share;
use crate::table::CursorOptions;
use crate::vfs::Vfs;

/// The tables that one search samples, and the values that it looks up for each.
const TABLES: usize = 256;
const LOOKUPS: usize = 96;
/// A search ends at a table that loses this percentage.
const GOOD_PERCENT: u64 = 50;

/// Finds the values that the tables hide from every reader, by rules 1 and 2 of `compact::filter`.
struct Hidden<'a, V: Vfs, I: MemIndex> {
    view: &'a View<V, I>,
    /// The deletes in memtables that count too. They are durable in the WAL, and no flush fits the disk.
    unflushed: RangeInclusive<Seq>,
    /// No reader is older than this.
    oldest: Seq,
    /// The lowest version in any table.
    version_min: Version,
    /// Any rewrite drops what has expired by this time, and the entries of dropped families.
    cut_ms: u64,
    families: &'a Families,
}

impl<V: Vfs, I: MemIndex> Hidden<'_, V, I> {
    fn contains(&self, key: KeyRef<'_>, old: &EntryRef<'_>) -> Result<bool> {
        let is_newer = |seq: Seq| old.seq < seq && seq <= self.oldest;
        // An expired value also hides the key's lower versions, and a newer value of the same version does not.
        // So an expiring value counts as replaced only if there is no lower version.
        let may_be_replaced = old.expires_at == 0 || old.version == self.version_min;

        let deletes = |seq: Seq| is_newer(seq) && self.unflushed.contains(&seq);
        for memtable in self.view.memtables().filter(|_| !self.unflushed.is_empty()) {
            let hides = |new: EntryRef<'_>| {
                new.kind == Kind::Delete && new.version >= old.version && deletes(new.seq)
            };
            if memtable.range_delete(key, *self.unflushed.end()).is_some_and(deletes)
                || memtable.index().entries(key).take(VERSIONS_MAX).any(hides)
            {
                return Ok(true);
            }
        }

        for Source { table, .. } in self.view.tables.sources_for_key(key) {
            let props = &table.meta().props;
            if props.seq_max <= old.seq {
                continue;
            }
            if props.range_deletes > 0 && table.range_set()?.covering(key).iter().copied().any(is_newer) {
                return Ok(true);
            }
            if !table.may_hold(key_hash(key)) {
                continue;
            }

            let mut cursor = table.cursor(CursorOptions { fill_cache: true, ..UNCACHED });
            cursor.seek(key)?;
            if !cursor.valid() || cursor.key() != key {
                continue;
            }
            for _ in 0..VERSIONS_MAX {
                let Some(new) = cursor.entry().filter(|new| new.version >= old.version) else { break };
                let hides = new.kind == Kind::Delete || (new.version == old.version && may_be_replaced);
                if hides && is_newer(new.seq) {
                    return Ok(true);
                }
                cursor.next_entry()?;
            }
        }
        Ok(false)
    }

    /// Samples a table. Returns the dead percentage of its bytes, with those in the value log.
    fn percent_of(&self, source: &TableSource<'_, V>) -> Result<u64> {
        let table = source.table;
        let mut cursor = table.cursor(UNCACHED);
        let mut entries = Vec::new();
        for (block, weight) in strata(0..table.blocks()?, TABLE_BLOCKS) {
            cursor.visit_block(block, &mut |key, entry| {
                let bytes = entry_bytes(table, key, &entry).saturating_mul(weight);
                entries.push((key.to_buf(), EntryRef { value: &[], ..entry }, bytes));
            })?;
        }

        let (mut hidden_bytes, mut all_bytes) = (0u64, 0u64);
        for (key, entry, bytes) in strata(0..entries.len(), LOOKUPS).map(|(n, _)| &entries[n]) {
            all_bytes = all_bytes.saturating_add(*bytes);
            let is_dead = entry.is_expired(self.cut_ms) || self.families.dropped().contains_key(&key.cf);
            if entry.kind.has_value() && (is_dead || self.contains(key.as_ref(), entry)?) {
                hidden_bytes = hidden_bytes.saturating_add(*bytes);
            }
        }
        Ok(share(100, hidden_bytes, all_bytes))
    }

    /// Whether the table may have dead values.
    fn may_be_in(&self, source: &TableSource<'_, V>) -> bool {
        let meta = source.table.meta();
        let is_newer =
            |other: TableSource<'_, V>| other.table.meta().id != meta.id && source.may_be_older_than(&other);
        meta.props.puts + meta.props.pointers > 0
            && (!self.unflushed.is_empty()
                || (1..=self.cut_ms).contains(&meta.props.expiry_min)
                || self.families.dropped_within(&meta.props).next().is_some()
                || self.view.tables.sources_in(range_of(meta)).any(is_newer))
    }
}

impl<V: Vfs, I: MemIndex> Relocate for Hidden<'_, V, I> {
    fn relocate(&mut self, _: KeyRef<'_>, _: Version, _: &ValuePtr) -> Result<Option<ValuePtr>> {
        Ok(None)
    }

    fn is_hidden(&mut self, key: KeyRef<'_>, entry: &EntryRef<'_>) -> Result<bool> {
        self.contains(key, entry)
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Shrinks the table that gains most among those whose rest fits the disk. Returns whether there was one.
    pub(in crate::engine) fn shrink_a_table(&self) -> Result<bool> {
        // Until readers let go, the old table would stay beside the new one.
        if self.space.plan().is_filled_by_readers() {
            return Ok(false);
        }
        let synced = self.sync_if_flush_is_stuck()?;
        let horizon = self.snapshots.horizon(&self.publisher);
        let oldest = horizon.seqs.first().copied().unwrap_or_default();
        let view = self.view();
        let families = self.families();
        let mut hidden = Hidden {
            cut_ms: horizon.cut_ms,
            families: &families,
            view: &view,
            unflushed: Seq(self.watermarks.unlogged().0 + 1)..=oldest.min(synced),
            oldest,
            version_min: view
                .tables
                .tables()
                .map(|table| table.meta().props.version_min)
                .min()
                .unwrap_or_default(),
        };

        let Some(input) = self.pick_table_to_shrink(&hidden)? else { return Ok(false) };
        // If a compaction has taken the table meanwhile, that is progress too.
        let Some(ticket) = self.claim_rewrite(input) else { return Ok(true) };
        self.release_reserve();
        let install = self.install.lock();
        self.watermarks.note_applied_early(*hidden.unflushed.end());
        drop(install);

        let stamp = self.reserve_stamp();
        let to = LevelSet { level: input.level, ingest: input.ingest };
        let merged = self.merge_tables(&[input], to, &mut hidden, &|| false);
        self.release_claim(ticket);
        self.signals.work_ready();
        match merged {
            Err(error) if error.is_no_space() => Ok(self.learn_from_no_space(stamp)),
            merged => merged.map(|()| true),
        }
    }

    fn pick_table_to_shrink(&self, hidden: &Hidden<'_, V, I>) -> Result<Option<Input>> {
        let room = self.measure_space().held_bytes / 8 * 7;
        let tables = &hidden.view.tables;
        // In level 0, only tables that are still as they were ingested may share a seq.
        let has_sibling = |meta: &TableMeta| {
            let mut others = tables.levels()[0].tables.iter().map(|table| table.meta());
            meta.global_seq.is_some()
                && others.any(|other| other.id != meta.id && other.global_seq == meta.global_seq)
        };
        let may_shrink = |source: &TableSource<'_, V>| {
            hidden.may_be_in(source) && !(source.level == 0 && has_sibling(source.table.meta()))
        };
        let sources = Vec::from_iter(tables.sources().filter(may_shrink));
        let mut best = None;
        // Just below the least gain that is worth a rewrite.
        let mut best_percent = self.gain_percent().saturating_sub(1);
        for source in strata(0..sources.len(), TABLES).map(|(n, _)| &sources[n]) {
            let meta = source.table.meta();
            let percent = hidden.percent_of(source)?;
            if percent > best_percent && share(meta.file_bytes, 100 - percent, 100) <= room {
                best = Some(Input { level: source.level, ingest: source.ingest, id: meta.id });
                best_percent = percent;
            }
            if best_percent >= GOOD_PERCENT {
                break;
            }
        }
        Ok(best)
    }
}
