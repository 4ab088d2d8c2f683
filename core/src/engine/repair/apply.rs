//! Executes a repair plan. See [`super`] for the order of steps.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::vlog::{SegmentHeader, record_len};
use nokv_formats::{EntryRef, KeyBuf, KeyRef, Kind, RangeDelete, Seq, TableId, TableMeta, Version};

use super::families::has_redis;
use super::log::read_log;
use super::merge::merged_bytes;
use super::survey::{plan_repair, repair_mark, table_path, tables_of};
use super::values::Values;
use super::{LogBounds, REPAIRED_FILE, RepairPlan, Work, create_marker};
use crate::engine::TABLE_DIR;
use crate::engine::backup_notes::{self, NOTES_FILE, STORED_FILES_FILE};
use crate::engine::checkpoint::copy_file;
use crate::engine::open::directory::{open_dir, take_lock};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::manifest::{Manifest, ManifestState, VlogSegmentState};
use crate::sync::Arc;
use crate::table::{Compression, TableBuilder, TableOptions, is_available, salvage};
use crate::vfs::{IoError, IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::vlog::list_segments;

/// Does what `plan` lists, under the database's lock. Interrupted at any point, it can be planned and applied
/// again.
///
/// # Errors
/// [`Error::Locked`]; [`Error::InvalidArgument`] if the directory is not as it was when the plan was made:
/// nothing was changed then. I/O errors: plan again.
pub fn apply_repair<V: Vfs>(fs: &V, dir: &str, plan: &RepairPlan) -> Result<()> {
    let (fs, _anchor) = &open_dir(fs, dir, false)?;
    let _lock = take_lock(fs, dir)?;
    let now = plan_repair(fs, dir)?;
    if now.is_empty() {
        return Ok(());
    }
    if now.steps != plan.steps {
        let text = "the database changed after the repair was planned: plan it again";
        return Err(Error::InvalidArgument(text.to_string()));
    }
    if now.work.merges && fs.free_space(dir).unwrap_or(u64::MAX) < merged_bytes(&now.work.state) {
        return Err(Error::io("merge the tables of", dir, IoError::new(IoErrorKind::NoSpace)));
    }
    // ORDER: no backup continues on data that a repair has changed.
    for name in [NOTES_FILE, STORED_FILES_FILE] {
        backup_notes::remove(fs, dir, name)?;
    }
    Repair { fs, dir, values: Values::new(fs, dir), next_table: 0 }.run(now.work)
}

pub(super) struct Repair<'a, V: Vfs> {
    pub(super) fs: &'a V,
    pub(super) dir: &'a str,
    values: Values<'a, V>,
    next_table: u64,
}

impl<V: Vfs> Repair<'_, V> {
    fn run(mut self, work: Work) -> Result<()> {
        let fs = self.fs;
        let dir = self.dir;
        // ORDER: the mark is durable before any entry is left out.
        create_marker(fs, dir, REPAIRED_FILE)?;

        let mut state = work.state;
        let highest = tables_of(fs, dir)?.last().map_or(0, |(id, _)| id.0);
        self.next_table = state.next_file_id.max(highest.saturating_add(1));
        let table_dir = join(dir, TABLE_DIR);
        fs.create_dir_all(&table_dir).at("create directory", &table_dir)?;

        for rewrite in &work.rewrites {
            if let Some(meta) = self.rewrite(&state, &rewrite.meta)?
                && let Some(level) = state.levels.get_mut(usize::from(rewrite.level))
            {
                let set = if rewrite.ingest { &mut level.ingest } else { &mut level.tables };
                set.insert(meta.id, Arc::new(meta));
            }
        }

        if work.merges {
            let first_output = self.next_table;
            // The database cannot be opened to delete them, and the next attempt needs their space.
            self.merge_all(&mut state).inspect_err(|_| {
                (first_output..self.next_table).for_each(|id| _ = fs.unlink(&table_path(dir, TableId(id))));
            })?;
        }

        if let Some(bounds) = &work.fold
            && let Some(meta) = self.fold_log(&state, bounds)?
        {
            state.flushed_seq = state.flushed_seq.max(meta.props.seq_max);
            state.levels[0].tables.insert(meta.id, Arc::new(meta));
        }
        state.next_file_id = self.next_table;

        let mut last_seq = state.last_seq.max(state.flushed_seq);
        if work.fold.is_none() {
            let bounds = LogBounds { floor: state.wal_floor, clean: None };
            read_log(fs, dir, state.db_id, &bounds, &mut |_, _, seq| {
                last_seq = last_seq.max(seq);
                Ok(())
            })?;
        }
        // A repair changes the data, so it takes a seq like any write. That invalidates stored counters.
        state.last_seq = Seq(last_seq.0.saturating_add(1)).min(Seq::BATCH_START_MAX).max(last_seq);

        // ORDER: new tables and their directory entries are durable before the manifest references them.
        self.sync_dir(&table_dir)?;
        self.sync_dir(dir)?;
        self.register_value_segments(&mut state)?;

        let mut dirs = BTreeSet::new();
        let aside: Vec<_> = work.aside.iter().filter(|path| fs.size(path).is_ok()).collect();
        for path in aside.iter().copied().chain(&work.copied) {
            self.keep(path)?;
            dirs.insert(parent(path));
        }
        for at in &work.headers {
            self.write_header(state.db_id, *at)?;
        }
        if has_redis(&state) {
            work.losses.store(fs, dir)?;
            dirs.insert(dir.to_string());
        }

        // ORDER: the damaged files have their new names, and the losses are recorded, before the new manifest
        // counts.
        for dir in &dirs {
            self.sync_dir(dir)?;
        }
        Manifest::restore(fs, dir, state, work.format)?;

        // ORDER: the old names go only now, when the manifest no longer lists them.
        for path in aside {
            fs.unlink(path).at(IoOp::Unlink.name(), path)?;
        }
        for dir in &dirs {
            self.sync_dir(dir)?;
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> Result<()> {
        if !self.fs.capabilities().directory_sync {
            return Ok(());
        }
        self.fs.sync_dir(dir).at(IoOp::SyncDir.name(), dir)
    }

    pub(super) fn create(
        &mut self,
        db_id: u64,
        seqs: (Seq, Seq),
    ) -> Result<(TableId, TableBuilder<V::File>)> {
        let id = TableId(self.next_table);
        self.next_table += 1;
        let path = table_path(self.dir, id);
        let file = self.fs.create(&path).at(IoOp::Create.name(), &path)?;
        let uid = u128::from(repair_mark(db_id)) << 64 | u128::from(id.0);
        let compression = if is_available(Compression::Lz4) { Compression::Lz4 } else { Compression::None };
        let options = TableOptions { seqs, compression, ..TableOptions::new(record_len) };
        Ok((id, TableBuilder::new(file, &path, options, uid)?))
    }

    /// A new table with what can be read of an old one.
    fn rewrite(&mut self, state: &ManifestState, old: &TableMeta) -> Result<Option<TableMeta>> {
        let path = table_path(self.dir, old.id);
        let (id, mut builder) = self.create(state.db_id, (old.props.seq_min, old.props.seq_max))?;
        let values = &mut self.values;
        let salvaged = salvage(self.fs, &path, old, &mut |key, entry| {
            if values.is_lost(key, entry)? {
                builder.add(key, &purge_of(entry))
            } else {
                builder.add(key, entry)
            }
        })?;
        for range in salvaged.ranges.iter().flatten() {
            builder.add_range_delete(range);
        }
        // Tables of one ingest may share their seq in level 0.
        Ok(self.finish(id, builder)?.map(|meta| TableMeta { global_seq: old.global_seq, ..meta }))
    }

    pub(super) fn finish(&self, id: TableId, builder: TableBuilder<V::File>) -> Result<Option<TableMeta>> {
        if builder.is_empty() {
            let path = table_path(self.dir, id);
            drop(builder);
            self.fs.unlink(&path).at(IoOp::Unlink.name(), &path)?;
            return Ok(None);
        }
        Ok(Some(TableMeta { id, ..builder.finish()? }))
    }

    /// Builds a table from the unflushed writes in the WAL.
    fn fold_log(&mut self, state: &ManifestState, bounds: &LogBounds) -> Result<Option<TableMeta>> {
        let mut entries: Vec<Logged> = Vec::new();
        let mut ranges: Vec<RangeDelete> = Vec::new();
        let values = &mut self.values;
        read_log(self.fs, self.dir, state.db_id, bounds, &mut |_, op, seq| {
            if seq <= state.flushed_seq {
                return Ok(());
            }

            if op.kind == Kind::RangeDelete {
                let start = op.key.user_key.to_vec();
                let end = op.value.to_vec();
                if start < end {
                    ranges.push(RangeDelete { cf: op.key.cf, start, end, seq });
                }
                return Ok(());
            }

            let mut entry = EntryRef {
                version: op.version,
                seq,
                kind: op.kind,
                meta: op.meta,
                expires_at: op.expires_at,
                value: op.value,
            };
            if values.is_lost(op.key, &entry)? {
                entry = purge_of(&entry);
            }
            entries.push(Logged::of(op.key, &entry));
            Ok(())
        })?;

        entries.sort_by(|a, b| (&a.key, b.version, b.seq).cmp(&(&b.key, a.version, a.seq)));
        let seqs = entries.iter().map(|e| e.seq).chain(ranges.iter().map(|r| r.seq));
        let Some((low, high)) = seqs.fold(None, |range: Option<(Seq, Seq)>, seq| match range {
            Some((low, high)) => Some((low.min(seq), high.max(seq))),
            None => Some((seq, seq)),
        }) else {
            return Ok(None);
        };

        let (id, mut builder) = self.create(state.db_id, (low, high))?;
        for entry in &entries {
            builder.add(entry.key.as_ref(), &entry.as_ref())?;
        }
        for range in &ranges {
            builder.add_range_delete(range);
        }
        self.finish(id, builder)
    }

    /// Syncs and registers segments that tables reference but the manifest does not list.
    fn register_value_segments(&self, state: &mut ManifestState) -> Result<()> {
        let found = list_segments(self.fs, self.dir)?;
        let pointed: BTreeSet<(u16, u32)> = state
            .tables()
            .flat_map(|(_, _, meta)| meta.props.live.iter().map(|live| (live.bucket, live.segment)))
            .collect();

        let mut dirs = BTreeSet::new();
        for (bucket, segment, _) in found {
            let at = (bucket, segment);
            if !pointed.contains(&at) || state.vlog_segments.contains_key(&at) {
                continue;
            }
            let path = self.values.path(at);
            self.fs
                .open(&path, OpenMode::ReadWrite)
                .and_then(|file| file.sync())
                .at(IoOp::Sync.name(), &path)?;
            dirs.insert(parent(&path));
            state.vlog_segments.insert(at, VlogSegmentState { sealed: false, size: 0 });
        }

        for dir in &dirs {
            self.sync_dir(dir)?;
        }
        Ok(())
    }

    /// Links or copies a file to a `.damaged` name, keeping the original.
    fn keep(&self, path: &str) -> Result<()> {
        let fs = self.fs;
        let size = match fs.size(path) {
            Ok(size) => size,
            Err(e) if e.kind == IoErrorKind::NotFound => return Ok(()),
            Err(e) => return Err(Error::io("size", path, e)),
        };
        for n in 1..u32::MAX {
            let to = if n == 1 { format!("{path}.damaged") } else { format!("{path}.damaged-{n}") };
            if fs.size(&to).is_ok() {
                continue;
            }
            if fs.capabilities().hard_links && fs.link(path, &to).is_ok() {
                return Ok(());
            }
            return copy_file(fs, path, &to, size, &mut |_| {});
        }
        Ok(())
    }

    /// Replaces a segment by a copy with a right header.
    fn write_header(&self, db_id: u64, at: (u16, u32)) -> Result<()> {
        let fs = self.fs;
        let path = self.values.path(at);
        let temporary = format!("{path}.tmp");
        match fs.unlink(&temporary) {
            Err(e) if e.kind != IoErrorKind::NotFound => {
                return Err(Error::io(IoOp::Unlink.name(), &temporary, e));
            }
            _ => {}
        }
        let size = fs.size(&path).at("size", &path)?;
        copy_file(fs, &path, &temporary, size, &mut |_| {})?;
        let file = fs.open(&temporary, OpenMode::ReadWrite).at(IoOp::Open.name(), &temporary)?;
        let header = SegmentHeader { db_id, bucket: at.0, segment: at.1 };
        file.write_at(&header.to_bytes(), 0).at(IoOp::Write.name(), &temporary)?;
        file.sync().at(IoOp::Sync.name(), &temporary)?;
        drop(file);
        fs.rename(&temporary, &path).at(IoOp::Rename.name(), &path)
    }
}

fn parent(path: &str) -> String {
    path.rsplit_once('/').map_or("", |(parent, _)| parent).to_string()
}

/// A purge that shadows the same older entries as `entry`.
fn purge_of<'a>(entry: &EntryRef<'a>) -> EntryRef<'a> {
    EntryRef { kind: Kind::Purge, meta: 0, expires_at: 0, value: &[], ..*entry }
}

/// An operation of the log, owned.
struct Logged {
    key: KeyBuf,
    version: Version,
    seq: Seq,
    kind: Kind,
    meta: u8,
    expires_at: u64,
    value: Vec<u8>,
}

impl Logged {
    fn of(key: KeyRef<'_>, entry: &EntryRef<'_>) -> Self {
        Self {
            key: key.to_buf(),
            version: entry.version,
            seq: entry.seq,
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value: entry.value.to_vec(),
        }
    }

    fn as_ref(&self) -> EntryRef<'_> {
        EntryRef {
            version: self.version,
            seq: self.seq,
            kind: self.kind,
            meta: self.meta,
            expires_at: self.expires_at,
            value: &self.value,
        }
    }
}
