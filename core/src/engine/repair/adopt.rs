//! Finds the tables that lost manifest edits have listed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use nokv_formats::redis::losses::LostRange;
use nokv_formats::{Kind, Seq, TableId, TableMeta, ValuePtr};

use super::log::read_log;
use super::survey::{Survey, is_damage, repair_mark, table_path, tables_of};
use crate::error::Result;
use crate::level::range_of;
use crate::sync::Arc;
use crate::table::Table;
use crate::table::import::set_global_seq;
use crate::vfs::Vfs;
use crate::vlog::list_segments;

/// Whether the table was ingested. The uid of any other table ends with its number.
const fn is_ingested(meta: &TableMeta) -> bool {
    meta.props.uid as u64 != meta.id.0
}

/// Whether the table was ingested by version 0.4.0 or earlier, which recorded its seq only in the manifest.
fn lacks_seq(meta: &TableMeta) -> bool {
    meta.global_seq == Some(Seq::ZERO) && is_ingested(meta)
}

impl<V: Vfs> Survey<'_, V> {
    /// Reads and verifies a table that no manifest lists.
    fn read_unlisted(&self, id: TableId) -> Result<TableMeta> {
        let mut meta = TableMeta { id, ..Table::<V>::read_meta(self.fs, &table_path(self.dir, id))? };
        let db_id = self.plan.work.state.db_id;
        let seq = meta.props.seq_max;
        let is_own = [db_id, repair_mark(db_id)]
            .map(|high| u128::from(high) << 64 | u128::from(id.0))
            .contains(&meta.props.uid);
        if !is_own && meta.props.seq_min == seq {
            set_global_seq(&mut meta, seq);
        } else if is_ingested(&meta) {
            // Its seqs are those of another database.
            set_global_seq(&mut meta, Seq::ZERO);
        }
        self.table(&meta).verify()?;
        Ok(meta)
    }

    /// Leaves out the tables of an ingest if the log has given their seq to another write.
    fn drop_uncommitted(&mut self, adopted: &mut Vec<Arc<TableMeta>>) -> Result<()> {
        let Some(bounds) = self.whole_log()? else { return Ok(()) };
        let mut logged: BTreeMap<_, _> = adopted.iter().map(|meta| (meta.props.seq_min, None)).collect();
        read_log(self.fs, self.dir, self.plan.work.state.db_id, &bounds, &mut |_, op, seq| {
            logged.entry(seq).and_modify(|kind| *kind = Some(op.kind));
            Ok(())
        })?;
        adopted.retain(|meta| {
            let is_void = logged[&meta.props.seq_min].is_some_and(|kind| {
                is_ingested(meta) || (meta.props.entries() == 0 && kind != Kind::RangeDelete)
            });
            if is_void {
                let path = table_path(self.dir, meta.id);
                self.plan.steps.retain(|step| step.file != path);
                self.step(path.clone(), "leave it out: the log shows that its ingest did not commit", "");
                self.plan.work.aside.push(path);
            }
            !is_void
        });
        Ok(())
    }

    /// Gives a seq to the tables that [lack one](lacks_seq). Such an ingest came after all tables with lower
    /// numbers, and wrote the range that it replaced into the next table. In a merge, the higher number wins
    /// at the same seq.
    fn estimate_seqs(&mut self, adopted: &mut [Arc<TableMeta>]) {
        for at in 0..adopted.len() {
            if !lacks_seq(&adopted[at]) {
                continue;
            }

            let listed = self.plan.work.state.tables().map(|(_, _, meta)| meta);
            let earlier = listed.chain(&adopted[..at]).filter(|meta| meta.id < adopted[at].id);
            let (ahead, next) = (0..).zip(&adopted[at..]).find(|(_, meta)| !lacks_seq(meta)).unzip();
            let replaced = next.filter(|next| {
                ahead == Some(next.id.0 - adopted[at].id.0)
                    && (next.props.entries(), next.props.range_deletes) == (0, 1)
            });
            let seq = earlier.chain(replaced).map(|meta| meta.props.seq_max).max().unwrap_or_default();
            set_global_seq(Arc::make_mut(&mut adopted[at]), seq);

            let path = table_path(self.dir, adopted[at].id);
            let lost =
                "its exact place among the writes: older values of its keys may reappear, so ingest it again";
            self.step(
                path.clone(),
                format!("order it after write {seq}: it was ingested without a sequence number"),
                lost,
            );
            self.plan.work.copied.push(path);
            self.plan.work.merges = true;
        }
    }

    /// Adopts tables created after the last readable manifest edit.
    pub(super) fn adopt_tables(&mut self, confirmed: Seq) -> Result<()> {
        let state = &self.plan.work.state;
        let newest = state.tables().map(|(_, _, meta)| meta.props.seq_max).max().unwrap_or_default();
        let flushed = state.flushed_seq;
        let next_id = state.next_file_id;
        let mark = repair_mark(state.db_id);
        // The output of a long compaction has a low number and old seqs, and may have replaced listed tables.
        let misses_tables = self.misses_tables()?;

        let mut adopted: Vec<Arc<TableMeta>> = Vec::new();
        for (id, _) in tables_of(self.fs, self.dir)? {
            if self.plan.work.state.table(id).is_some() || self.plan.work.state.is_retired(id) {
                continue;
            }
            let path = table_path(self.dir, id);
            match self.read_unlisted(id) {
                // A leftover of an interrupted repair: the tables that it was made from are still listed.
                Ok(meta) if (meta.props.uid >> 64) as u64 == mark && !self.rebuilt => {}
                Ok(meta) if id.0 >= next_id || meta.props.seq_min > flushed || misses_tables => {
                    self.note_families(&meta)?;
                    let what = "add it to the tree: a lost manifest edit may have listed it";
                    // Only a transaction that is committed as tables gives many entries the same seq.
                    let lost = if meta.props.seq_max.0 <= meta.props.seq_min.0 + 1 && meta.props.entries() > 2
                    {
                        "if it was already compacted: deleted keys may reappear; if its commit was interrupted: \
                         part of a transaction appears"
                    } else {
                        "if it was already compacted: deleted keys may reappear"
                    };
                    self.step(path, what, lost);
                    adopted.push(Arc::new(meta));
                }
                Ok(_) => {}
                Err(error) if is_damage(&error) => {
                    let lost = "its entries, if a lost manifest edit listed it";
                    self.step(path.clone(), format!("leave it out: {error}"), lost);
                    self.plan.work.aside.push(path);
                    self.plan.work.losses.add(LostRange::everything());
                }
                Err(error) => return Err(error),
            }
        }

        self.drop_uncommitted(&mut adopted)?;
        self.estimate_seqs(&mut adopted);
        adopted.sort_by_key(|meta| meta.props.seq_min);
        for meta in
            adopted.split_off(self.start_of_partial_flush(&adopted, newest.max(flushed).max(confirmed))?)
        {
            let path = table_path(self.dir, meta.id);
            self.plan.steps.retain(|step| step.file != path);
        }

        // Level 0 is read in seq order, so tables whose seqs overlap must be merged.
        let in_order = adopted.windows(2).all(|pair| match pair {
            // The tables of one ingest.
            [a, b] if a.global_seq.is_some() && a.global_seq == b.global_seq => {
                a.props.largest < b.props.smallest
            }
            [a, b] => a.props.seq_max < b.props.seq_min,
            _ => true,
        });
        let newer = in_order && adopted.first().is_none_or(|first| first.props.seq_min > newest);
        self.plan.work.merges |= !newer;

        let state = &mut self.plan.work.state;
        for meta in adopted {
            state.flushed_seq = state.flushed_seq.max(meta.props.seq_max);
            state.last_seq = state.last_seq.max(meta.props.seq_max);
            state.next_file_id = state.next_file_id.max(meta.id.0.saturating_add(1));
            state.levels[0].tables.insert(meta.id, meta);
        }
        Ok(())
    }

    /// A flush may write several tables. Adopting only some would make replay skip the keys of the others. So
    /// the newest of `tables` are left out if the WAL has all writes of their time, and one of those is in
    /// none of them. Returns the index of the first to leave out. `tables` are ordered by their lowest seqs,
    /// and the listed tables end at `listed`.
    fn start_of_partial_flush(&self, tables: &[Arc<TableMeta>], listed: Seq) -> Result<usize> {
        let state = &self.plan.work.state;
        let last = tables.iter().map(|meta| meta.props.seq_max).max();
        let Some((bounds, last)) = self.whole_log()?.zip(last) else {
            return Ok(tables.len());
        };

        // The newest logged seqs without a gap, and the logged seqs that no table can hold.
        let mut logged = 0..0;
        let mut missing = Vec::new();
        let segments: BTreeSet<_> =
            list_segments(self.fs, self.dir)?.into_iter().map(|(b, s, _)| (b, s)).collect();
        read_log(self.fs, self.dir, state.db_id, &bounds, &mut |_, op, seq| {
            if seq <= last {
                logged = if logged.end == seq.0 { logged.start } else { seq.0 }..seq.0 + 1;
                // After a collection, only the tables know where the value is.
                let is_collected = |ptr: ValuePtr| !segments.contains(&(ptr.bucket, ptr.segment));
                if op.kind == Kind::Pointer && ValuePtr::decode(op.value).is_ok_and(is_collected) {
                    logged.start = logged.end;
                }
                if !tables.iter().any(|meta| seq <= meta.props.seq_max && range_of(meta).contains(&op.key)) {
                    missing.push(seq);
                }
            }
            Ok(())
        })?;

        // Where the list can be cut, with the last seq before the cut.
        let mut cuts = Vec::new();
        let mut before = listed;
        for (at, meta) in tables.iter().enumerate() {
            if before < meta.props.seq_min
                && logged.contains(&meta.props.seq_min.0)
                && logged.contains(&last.0)
            {
                cuts.push((at, before));
            }
            before = before.max(meta.props.seq_max);
        }

        let cut = missing.iter().find_map(|seq| cuts.iter().rfind(|(_, before)| before < seq));
        Ok(cut.map_or(tables.len(), |(at, _)| *at))
    }
}
