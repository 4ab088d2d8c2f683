//! The manifest of a store, and the list of tables that it describes.
//!
//! The files and write orders are those of [`crate::manifest`]. Only a few fields of each table stay in
//! memory; a rewrite reads the others from the table's file. A manifest with a torn end is rewritten before
//! its next edit.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_formats::current::{self, Current};
use nokv_formats::manifest::{Edit, Group, GroupWriter};
use nokv_formats::names::parse_table;
use nokv_formats::walfs::Position;
use nokv_formats::{CfId, NEVER, Seq, TableId, TableMeta, Version};

use super::files::{Files, WINDOW_BYTES, needs_engine};
use super::limits::UNIT_BYTES;
use super::log::append_synced;
use super::table::TableFile;
use crate::engine::{RESERVE_FILE, TABLE_DIR, WAL_DIR, list_or_empty, sync_parents};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::Frames;
use crate::limits::LEVELS;
use crate::manifest::replay::{check_group_identity, parse_name, undecodable, walk};
use crate::manifest::{BUILT_IN_FAMILIES, current_file, manifest_name};
use crate::vfs::{OpenMode, Vfs, VfsFile};

pub(super) const RUN_LEVEL: u8 = 0;
pub(super) const BASE_LEVEL: u8 = LEVELS as u8 - 1;
/// The id of every database that a store creates: it has no source of random numbers.
pub(super) const DB_ID: u64 = u64::from_le_bytes(*b"NoKVStor");
/// The highest file number accepted. No database uses as many, and adding to a higher one could overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The metadata of a table that stays in memory.
pub(super) struct Table {
    pub id: TableId,
    pub bytes: u64,
    pub entries: u64,
    /// The highest seq.
    pub seq: Seq,
    pub largest: Box<[u8]>,
    pub has_values: bool,
    checksum: u32,
}

pub(super) fn bytes_of(tables: &[Table]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

/// The state that results from applying all manifest edits.
#[derive(Default)]
pub(super) struct Tree {
    /// Newest first.
    pub runs: Vec<Table>,
    /// In key order.
    pub base: Vec<Table>,
    pub wal_floor: u32,
    pub flushed_seq: Seq,
    pub last_seq: Seq,
    pub next_table: u64,
    /// Live tables that only the engine can use.
    engine_tables: Vec<TableId>,
    /// Whether the manifest records other state that only the engine can use.
    has_engine_edits: bool,
}

impl Tree {
    /// The tables of the base that may hold `key` or a later one.
    pub fn base_from(&self, key: &[u8]) -> &[Table] {
        &self.base[self.base.partition_point(|table| &table.largest[..] < key)..]
    }

    pub fn forget_before(&mut self, key: &[u8]) {
        self.base.retain(|table| &table.largest[..] >= key);
    }

    pub fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().chain(&self.base)
    }

    fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::AddTable { level, ingest, meta } => self.add(*level, *ingest, meta),
            Edit::RemoveTable { id, .. } => {
                for tables in [&mut self.runs, &mut self.base] {
                    tables.retain(|table| table.id != *id);
                }
                self.engine_tables.retain(|other| other != id);
            }
            Edit::WalFloor { segment } => self.wal_floor = *segment,
            Edit::FlushedSeq { seq } => {
                self.flushed_seq = *seq;
                self.last_seq = self.last_seq.max(*seq);
            }
            Edit::LastSeq { seq } => self.last_seq = self.last_seq.max(*seq),
            Edit::NextFileId { id } => self.next_table = self.next_table.max(*id),
            Edit::CreateFamily { id, .. } if *id <= CfId::WRITE => {}
            // Nothing in a store expires.
            Edit::Database { .. } | Edit::ExpiryCut { .. } => {}
            _ => self.has_engine_edits = true,
        }
    }

    fn add(&mut self, level: u8, ingest: bool, meta: &TableMeta) {
        let props = &meta.props;
        self.next_table = self.next_table.max(meta.id.0.saturating_add(1));
        self.last_seq = self.last_seq.max(props.seq_max);

        let is_plain = props.pointers + props.purges + props.range_deletes == 0
            && (props.largest.cf, props.version_min, props.expiry_max)
                == (CfId::DEFAULT, Version::MAX, NEVER)
            && (meta.global_seq, props.uid as u64) == (None, meta.id.0);
        let table = Table {
            id: meta.id,
            bytes: meta.file_bytes,
            entries: props.entries(),
            seq: props.seq_max,
            largest: props.largest.user_key[..].into(),
            has_values: props.puts > 0,
            checksum: meta.checksum,
        };

        let (at, tables) = match (is_plain && !ingest, level) {
            (true, RUN_LEVEL) => (self.runs.partition_point(|run| run.seq > table.seq), &mut self.runs),
            (true, BASE_LEVEL) => (self.base.len() - self.base_from(&table.largest).len(), &mut self.base),
            _ => return self.engine_tables.push(meta.id),
        };
        tables.reserve_exact(1);
        tables.insert(at, table);
    }
}

pub(super) struct Manifest<V: Vfs> {
    pub tree: Tree,
    current: Current,
    /// `None` if the next edit needs a new file.
    file: Option<V::File>,
    bytes: u64,
    /// Length of group 0, which holds a whole state.
    first_bytes: u64,
    next_group: u64,
}

impl<V: Vfs> Manifest<V> {
    /// A manifest without edits. Without `current`, its first commit creates a database.
    pub fn new(current: Option<Current>) -> Self {
        let current = current.unwrap_or(Current { generation: 0, db_id: DB_ID, manifest: 0, clean: None });
        let tree = Tree { next_table: 1, ..Tree::default() };
        Self { tree, current, file: None, bytes: 0, first_bytes: 0, next_group: 0 }
    }

    /// Reads the manifest and checks that its tables from `start` on exist, or creates an empty database.
    pub fn open(files: &Files<V>, start: &[u8]) -> Result<Self> {
        let entries = list_or_empty(&files.fs, &files.dir)?;
        // The directories of the log and the tables are created after CURRENT. Without them nothing was ever
        // stored.
        let is_used =
            entries.iter().any(|entry| [WAL_DIR, TABLE_DIR, current::NAME].contains(&&entry.name[..]));
        let found = match current_file::read_from(&files.fs, &files.dir, &entries)
            .map(|found| found.map(|(current, _)| current))
        {
            Ok(None) if is_used => {
                let what = "CURRENT is missing, but other database files exist";
                return Err(Error::missing(files.path(current::NAME), what));
            }
            Err(error) if error.is_corrupt() && !is_used => None,
            found => found?,
        };

        let is_new = found.is_none();
        let mut manifest = Self::new(found);
        // A file system with a raw store gets no new database, and its firmware does not link the code for
        // one.
        if is_new && !V::HAS_RAW_STORE {
            sync_parents(&files.fs, &files.dir)?;
            manifest.rewrite(files)?;
        } else {
            let name = manifest_name(manifest.current.manifest);
            let is_shared = entries.iter().any(|entry| entry.name == name && entry.links > 1);
            manifest.read(files, is_shared)?;
            manifest.tree.forget_before(start);
            manifest.check_tables(files)?;
        }
        Ok(manifest)
    }

    fn read(&mut self, files: &Files<V>, is_shared: bool) -> Result<()> {
        let path = self.path(files);
        let db_id = self.db_id();
        let mut frames = Frames::with_window(&files.fs, &path, WINDOW_BYTES)?;
        let len = frames.len();

        if let Some(clean) = &self.current.clean {
            if (clean.manifest_bytes, clean.manifest_crc) != (len, frames.crc(0, len)?) {
                return Err(Error::corrupt(path, 0, "the checksum does not match CURRENT"));
            }
            self.tree.last_seq = clean.last_seq;
            self.tree.has_engine_edits = !clean.vlog_heads.is_empty();
        }

        let end = walk(&path, &mut frames, db_id, &mut |data, at, number| {
            if number == 0 {
                self.first_bytes = data.len() as u64;
            }
            let group = Group::decode_each(data, &mut |edit| self.tree.apply(&edit));
            check_group_identity(&path, &group.map_err(|m| undecodable(&path, at, m))?, db_id, at, number)
        })?;

        if self.tree.has_engine_edits || !self.tree.engine_tables.is_empty() {
            return Err(needs_engine(&path));
        }
        if self.tree.next_table.max(self.current.manifest) > NUMBER_MAX {
            return Err(Error::corrupt(path, 0, "file numbers are exhausted"));
        }

        self.bytes = end.whole_bytes;
        self.next_group = end.next_group;
        if !end.torn && !is_shared {
            self.file = Some(files.fs.open(&path, OpenMode::ReadWrite).at(IoOp::Open.name(), &path)?);
        }
        Ok(())
    }

    /// Checks that every table exists with its recorded length. This also detects a last group that is
    /// corrupt and not torn: the files that it replaced are gone.
    fn check_tables(&self, files: &Files<V>) -> Result<()> {
        let entries = list_or_empty(&files.fs, &files.path(TABLE_DIR))?;
        for table in self.tree.tables() {
            if !entries.iter().any(|e| e.size == table.bytes && parse_table(&e.name) == Some(table.id)) {
                let what = "the manifest lists this table, but it is missing or has another length";
                return Err(Error::missing(files.table_path(table.id), what));
            }
        }
        Ok(())
    }

    pub const fn db_id(&self) -> u64 {
        self.current.db_id
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Where the log ended, if the engine closed the database.
    pub fn clean_end(&self) -> Option<Position> {
        self.current
            .clean
            .as_ref()
            .map(|clean| Position { segment: clean.wal_segment, offset: clean.wal_offset })
    }

    fn path(&self, files: &Files<V>) -> String {
        files.path(&manifest_name(self.current.manifest))
    }

    /// Makes what was read durable, since the last process may have died before its sync, and removes the
    /// mark of a clean close.
    pub fn begin_writes(&mut self, files: &Files<V>) -> Result<()> {
        let path = self.path(files);
        match &self.file {
            Some(file) => file.sync(),
            None => files.fs.open(&path, OpenMode::ReadWrite).and_then(|file| file.sync()),
        }
        .at(IoOp::Sync.name(), &path)?;
        if self.current.clean.is_some() || !files.fs.capabilities().atomic_rename {
            self.write_current(files, self.current.manifest)?;
        }
        files.sync_dir(&files.dir)
    }

    /// Records `edits`, durably and atomically. The files that they name are durable already.
    pub fn commit(&mut self, files: &Files<V>, edits: &[Edit]) -> Result<()> {
        if self.file.is_none() || self.bytes > self.first_bytes + self.first_bytes.max(UNIT_BYTES) {
            self.rewrite(files)?;
        }
        let mut frame = Vec::new();
        let mut group = GroupWriter::new(self.db_id(), self.next_group, self.bytes, &mut frame);
        for edit in edits {
            group.push(edit);
        }
        group.finish();
        let file = self.file.take().ok_or(Error::Closed)?;
        append_synced(&file, &self.path(files), self.bytes, &frame)?;
        self.file = Some(file);
        self.bytes += frame.len() as u64;
        self.next_group += 1;
        for edit in edits {
            self.tree.apply(edit);
        }
        Ok(())
    }

    fn rewrite(&mut self, files: &Files<V>) -> Result<()> {
        let frame = self.encode_state(files)?;
        let number = self.current.manifest + 1;
        let path = files.path(&manifest_name(number));
        current_file::unlink_if_exists(&files.fs, &path)?;
        let file = files.fs.create(&path).at(IoOp::Create.name(), &path)?;
        append_synced(&file, &path, 0, &frame)?;
        // ORDER: the new file and its name are durable before CURRENT names it.
        files.sync_dir(&files.dir)?;
        self.write_current(files, number)?;
        self.file = Some(file);
        self.bytes = frame.len() as u64;
        self.first_bytes = frame.len() as u64;
        self.next_group = 1;
        Ok(())
    }

    fn encode_state(&self, files: &Files<V>) -> Result<Vec<u8>> {
        let tree = &self.tree;
        let mut frame =
            Vec::with_capacity(tree.tables().map(|t| 80 + 2 * t.largest.len()).sum::<usize>() + 160);
        let mut group = GroupWriter::new(self.db_id(), 0, 0, &mut frame);
        group.push(&Edit::Database { id: self.db_id() });
        for (id, name) in BUILT_IN_FAMILIES {
            group.push(&Edit::CreateFamily { id, name: name.into() });
        }
        group.push(&Edit::NextFileId { id: tree.next_table });
        group.push(&Edit::WalFloor { segment: tree.wal_floor });
        group.push(&Edit::FlushedSeq { seq: tree.flushed_seq });
        group.push(&Edit::LastSeq { seq: tree.last_seq });
        for (level, tables) in [(RUN_LEVEL, &tree.runs), (BASE_LEVEL, &tree.base)] {
            for &Table { id, bytes: file_bytes, checksum, .. } in tables {
                let props = TableFile::open(files, id)?.props()?;
                let meta = Arc::new(TableMeta { id, file_bytes, checksum, global_seq: None, props });
                group.push(&Edit::AddTable { level, ingest: false, meta });
            }
        }
        group.finish();
        Ok(frame)
    }

    fn write_current(&mut self, files: &Files<V>, manifest: u64) -> Result<()> {
        let mut next = Current { manifest, clean: None, ..self.current };
        // A database with a value log is never written here, so it has no compressed values.
        current_file::write(&files.fs, &files.dir, &mut next, nokv_formats::versions::CURRENT).map_err(
            |error| {
                // CURRENT is certainly unchanged only if the temporary file ran out of space. Otherwise it
                // may name the new manifest, which the next sweep would remove.
                let is_before_rename = files.fs.capabilities().atomic_rename
                    && matches!(
                        IoOp::of(&error),
                        Some(IoOp::Unlink | IoOp::Create | IoOp::Write | IoOp::Sync)
                    );
                let is_unknown = error.is_no_space() && !is_before_rename;
                if is_unknown { Error::OutcomeUnknown(error.to_string()) } else { error }
            },
        )?;
        self.current = next;
        Ok(())
    }

    /// Removes the tables and manifests that nothing names, and the reserve file of the full engine.
    pub fn sweep(&self, files: &Files<V>) -> Result<()> {
        files.remove(&files.path(TABLE_DIR), &|name| {
            parse_table(name).is_some_and(|id| self.tree.tables().all(|table| table.id != id))
        })?;
        files.remove(&files.dir, &|name| {
            [current_file::TMP, RESERVE_FILE].contains(&name)
                || parse_name(name).is_some_and(|number| number != self.current.manifest)
        })
    }
}
