//! Flushes and merges of a store. Each is one or more commits of this form:
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. new tables, and for a flush the next log segment, durable | unnamed files, swept before the next write |
//! | b. one manifest edit | the new tree, and unnamed old files |
//! | c. unnamed files unlinked | nothing to do |
//!
//! The runs are merged into the base with one commit for each table of the base, so that the storage need not
//! hold the base twice. A last commit removes the runs. A crash in between leaves keys in both. Reads are the
//! same, because the runs hide their copies, and the merge can be repeated. Entries of the base have seq 0,
//! so a copy is still older than every run.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::filter::Filter;
use nokv_formats::manifest::Edit;
use nokv_formats::{CfId, EntryRef, KeyRef, Kind, NEVER, Seq, TableId, TableMeta, Version, vlog};

use super::FileStore;
use super::files::Files;
use super::limits::{Limits, RUNS_MAX};
use super::manifest::{BASE_LEVEL, Manifest, RUN_LEVEL, Table, bytes_of};
use super::memtable::Memtable;
use super::merge::Merge;
use crate::engine::{TABLE_DIR, WAL_DIR};
use crate::error::{IoContext, IoOp, Result};
use crate::table::{TableBuilder, TableOptions};
use crate::vfs::Vfs;

/// Ascending keys, each with its value unless it is deleted.
pub(super) trait Input {
    fn current(&self) -> Option<(&[u8], Option<&[u8]>)>;
    fn advance(&mut self) -> Result<()>;
}

impl<V: Vfs> Input for Merge<'_, V> {
    fn current(&self) -> Option<(&[u8], Option<&[u8]>)> {
        Merge::current(self)
    }

    fn advance(&mut self) -> Result<()> {
        Merge::advance(self)
    }
}

/// What to write of a merge.
pub(super) struct Output<'a> {
    level: u8,
    /// The seq of all entries. A table has one entry of a key, so only the order of the tables matters.
    seq: Seq,
    /// About how long a table will be.
    bytes: u64,
    /// The size of the filter, in keys; 0 for none.
    keys: u64,
    /// The size at which the first table is cut.
    first_cut_bytes: u64,
    /// The size at which later tables are cut.
    cut_bytes: u64,
    /// The last key to write; `None` for all.
    last_key: Option<&'a [u8]>,
}

impl Output<'_> {
    pub const fn base(bytes: u64) -> Self {
        Self {
            level: BASE_LEVEL,
            seq: Seq::ZERO,
            bytes,
            keys: 0,
            first_cut_bytes: bytes,
            cut_bytes: bytes,
            last_key: None,
        }
    }

    const fn run(seq: Seq, bytes: u64, keys: u64) -> Self {
        Self {
            level: RUN_LEVEL,
            seq,
            bytes,
            keys,
            first_cut_bytes: u64::MAX,
            cut_bytes: u64::MAX,
            last_key: None,
        }
    }
}

impl<V: Vfs> FileStore<V> {
    /// Does the work that must precede a batch of `bytes`, and tells whether it leaves the reserve free.
    pub(super) fn prepare_write(&mut self, bytes: usize, adds_data: bool) -> Result<bool> {
        self.begin_writes()?;
        let is_full = self.memtable.bytes() + bytes > self.limits.memtable_bytes()
            || self.log.bytes() >= self.limits.log_bytes();
        let is_short = !self.has_space(bytes, adds_data)?;
        if self.work(is_full || is_short, is_short)? {
            self.has_space(bytes, adds_data)
        } else {
            Ok(!is_short)
        }
    }

    /// Flushes if asked to, then merges what is due. Tells whether it did anything.
    pub(super) fn work(&mut self, flush: bool, is_short_of_space: bool) -> Result<bool> {
        let flush = (flush && !self.memtable.is_empty()) || !self.log.accepts_appends();
        if flush {
            self.flush()?;
        }
        let tree = &self.manifest.tree;
        if !self.memtable.is_empty() || tree.runs.is_empty() {
            return Ok(flush);
        }
        if is_short_of_space || bytes_of(&tree.runs) >= self.limits.runs_bytes().min(bytes_of(&tree.base)) {
            self.merge_into_base()?;
        } else if tree.runs.len() >= RUNS_MAX {
            self.merge_runs()?;
        } else {
            return Ok(flush);
        }
        Ok(true)
    }

    /// Makes the recovered state durable and removes unreferenced files. It has work to do before the first
    /// write, and after a step that ran out of space.
    pub(super) fn begin_writes(&mut self) -> Result<()> {
        if self.is_swept {
            return Ok(());
        }
        for dir in [WAL_DIR, TABLE_DIR].map(|name| self.files.path(name)) {
            self.files.fs.create_dir_all(&dir).at("create directory", &dir)?;
        }
        // ORDER: the state that was read is durable before files that it does not name are removed.
        self.manifest.begin_writes(&self.files)?;
        self.log.sync()?;
        self.sweep()?;
        self.is_swept = true;
        Ok(())
    }

    pub(super) fn sweep(&self) -> Result<()> {
        self.manifest.sweep(&self.files)?;
        self.log.sweep(&self.files, self.manifest.tree.wal_floor)
    }

    fn flush(&mut self) -> Result<()> {
        self.cache.get_mut().clear();
        let entries = self.memtable.entries_from(&[]);
        let output = Output::run(self.last_seq, self.memtable.bytes() as u64, entries.len() as u64);
        let mut merge = Merge::new(&self.files, entries, &[], &[])?;
        let mut edits = write(&self.files, &self.limits, &self.manifest, &mut merge, &output)?;
        drop(merge);
        let log = self.log.create_next(&self.files)?;
        edits.extend([Edit::WalFloor { segment: log.segment() }, Edit::FlushedSeq { seq: self.last_seq }]);
        self.manifest.commit(&self.files, &edits)?;
        self.log = log;
        self.memtable = Memtable::default();
        self.sweep()
    }

    /// Merges the newest runs, up to the first one that is larger than all newer ones together.
    fn merge_runs(&mut self) -> Result<()> {
        self.cache.get_mut().clear();
        let runs = &self.manifest.tree.runs;
        let count = (2..runs.len()).find(|&n| runs[n].bytes > bytes_of(&runs[..n])).unwrap_or(runs.len());
        let runs = &runs[..count];
        let keys = runs.iter().fold(0, |sum: u64, run| sum.saturating_add(run.entries));
        let output = Output::run(runs[0].seq, bytes_of(runs), keys);
        let mut merge = Merge::new(&self.files, &[], runs, &[])?;
        let mut edits = write(&self.files, &self.limits, &self.manifest, &mut merge, &output)?;
        drop(merge);
        add_removals(&mut edits, runs, RUN_LEVEL);
        self.manifest.commit(&self.files, &edits)?;
        self.sweep()
    }

    fn merge_into_base(&mut self) -> Result<()> {
        self.cache.get_mut().clear();
        let runs = &self.manifest.tree.runs;
        let table_bytes = self.limits.table_bytes;
        let added_bytes = if runs.iter().any(|run| run.has_values) { bytes_of(runs) } else { 0 };
        let mut merge = Merge::new(&self.files, &[], runs, &[])?;

        while let Some((key, _)) = merge.current() {
            let tree = &self.manifest.tree;
            let range = inputs(&tree.base, tree.base.len() - tree.base_from(key).len(), table_bytes);
            let tables = &tree.base[range.clone()];
            let bytes = bytes_of(tables);
            let (first_cut_bytes, cut_bytes) = match added_bytes {
                // Deletes alone must not make more tables: the storage may be full.
                0 => (u64::MAX, u64::MAX),
                // Two halves, not a full table and a tiny one.
                _ if bytes >= table_bytes / 8 * 7 => (table_bytes / 16 * 9, table_bytes),
                _ => (table_bytes, table_bytes),
            };
            let has_later_tables = range.end < tree.base.len();
            let output = Output {
                level: BASE_LEVEL,
                seq: Seq::ZERO,
                bytes: (bytes + added_bytes).min(cut_bytes),
                keys: 0,
                first_cut_bytes,
                cut_bytes,
                last_key: if has_later_tables { tables.last().map(|table| &table.largest[..]) } else { None },
            };

            merge.push(tables, &[])?;
            let mut edits = write(&self.files, &self.limits, &self.manifest, &mut merge, &output)?;
            merge.pop();
            add_removals(&mut edits, tables, BASE_LEVEL);
            self.manifest.commit(&self.files, &edits)?;
            self.sweep()?;
        }

        // The runs go last: until every key is in the base, they hold the only copy of some.
        drop(merge);
        let mut edits = Vec::new();
        add_removals(&mut edits, &self.manifest.tree.runs, RUN_LEVEL);
        self.manifest.commit(&self.files, &edits)?;
        self.sweep()
    }
}

/// The table at `at`, or the last one, and the neighbours that are small enough to be joined with it.
fn inputs(base: &[Table], at: usize, table_bytes: u64) -> Range<usize> {
    let end = (at + 1).min(base.len());
    let mut range = end.saturating_sub(1)..end;
    let fits =
        |range: Range<usize>| base.get(range).is_some_and(|tables| bytes_of(tables) < table_bytes / 4 * 3);
    while range.start > 0 && fits(range.start - 1..range.end) {
        range.start -= 1;
    }
    while fits(range.start..range.end + 1) {
        range.end += 1;
    }
    range
}

fn add_removals(edits: &mut Vec<Edit>, tables: &[Table], level: u8) {
    edits.reserve_exact(tables.len());
    edits.extend(tables.iter().map(|table| Edit::RemoveTable { id: table.id, level, ingest: false }));
}

/// Writes keys of `merge` into durable tables, and gives the edits that add them.
pub(super) fn write<V: Vfs>(
    files: &Files<V>,
    limits: &Limits,
    manifest: &Manifest<V>,
    merge: &mut impl Input,
    output: &Output<'_>,
) -> Result<Vec<Edit>> {
    let mut edits = Vec::new();
    let mut cut_bytes = output.first_cut_bytes;
    loop {
        let id = TableId(manifest.tree.next_table + edits.len() as u64);
        let mut builder = None;
        while let Some((key, value)) = merge.current()
            && output.last_key.is_none_or(|last| key <= last)
            && builder.as_ref().is_none_or(|builder: &TableBuilder<_>| builder.estimated_bytes() < cut_bytes)
        {
            // Nothing is older than the base, so a delete has nothing to hide there.
            if value.is_some() || output.level != BASE_LEVEL {
                let builder = match &mut builder {
                    Some(builder) => builder,
                    None => builder.insert(create(files, limits, manifest.db_id(), id, output, key.len())?),
                };
                let entry = EntryRef {
                    version: Version::MAX,
                    seq: output.seq,
                    kind: if value.is_some() { Kind::Put } else { Kind::Delete },
                    meta: 0,
                    expires_at: NEVER,
                    value: value.unwrap_or_default(),
                };
                builder.add(KeyRef::new(CfId::DEFAULT, key), &entry)?;
            }
            merge.advance()?;
        }

        let Some(builder) = builder else { break };
        let meta = Arc::new(TableMeta { id, ..builder.finish()? });
        edits.push(Edit::AddTable { level: output.level, ingest: false, meta });
        cut_bytes = output.cut_bytes;
    }

    // ORDER: the names are durable before the manifest lists them.
    files.sync_dir(&files.path(TABLE_DIR))?;
    Ok(edits)
}

fn create<V: Vfs>(
    files: &Files<V>,
    limits: &Limits,
    db_id: u64,
    id: TableId,
    output: &Output<'_>,
    key_bytes: usize,
) -> Result<TableBuilder<V::File>> {
    let path = files.table_path(id);
    let file = files.fs.create(&path).at(IoOp::Create.name(), &path)?;
    let options = TableOptions {
        block_bytes: limits.block_bytes(output.bytes, key_bytes),
        restart_interval: 16,
        bloom_bits_per_key: 0,
        write_bytes: 0,
        seqs: (output.seq, output.seq),
        ..TableOptions::new(vlog::record_len)
    };

    let mut builder = TableBuilder::new(file, &path, options, u128::from(db_id) << 64 | u128::from(id.0))?;
    let bits = limits.filter_bits(output.keys);
    if output.keys > 0 && bits >= 2 {
        builder.fill_filter(Filter::empty(output.keys, bits));
    }
    Ok(builder)
}
