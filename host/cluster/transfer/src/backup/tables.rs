//! The data files of a backup: SSTables in the engine's format, in key order.
//!
//! ```text
//! backup-NNNNNN.TTTTTT.sst   one entry per cluster key, encoded as in a store: the commit timestamp as its version,
//!                            its meta byte, and a `version` record of `nokv_formats::cluster` as its value
//! ```
//! A reader keeps one table open for each layer of each backup in a chain of incremental backups.

use std::ops::Range;
use std::sync::Arc;

use nokv_client::{Bytes, Value};
use nokv_core::Cursor;
use nokv_core::formats::{TableMeta, cluster};
use nokv_core::table::{CursorOptions, Table, TableCursor, TableShared, is_available};
use nokv_core::vfs::{Vfs, join};
use nokv_db::{CfId, Compression, Error, TableWriter, Version};

use crate::backup::manifest::table_name;
use crate::{Backup, Backups, Progress, Result, sync_dir};

/// A table is finished once it holds this many bytes of keys and values.
const TABLE_BYTES: usize = 64 << 20;
const COMPRESSION: Compression =
    if is_available(Compression::Lz4) { Compression::Lz4 } else { Compression::None };

fn id_of(table: &TableMeta) -> String {
    format!("{:032x}", table.props.uid)
}

/// Writes the tables of a backup.
pub(crate) struct Writer<'a, V: Vfs> {
    backups: &'a Backups<V>,
    backup: Backup,
    table: Option<TableWriter<V>>,
    /// The size of the keys and values in the open table.
    bytes: usize,
    is_resumable: bool,
}

impl<'a, V: Vfs> Writer<'a, V> {
    pub(crate) const fn new(backups: &'a Backups<V>, backup: Backup) -> Self {
        Self { backups, backup, table: None, bytes: 0, is_resumable: false }
    }

    /// Makes the writer record each full table, so that a later run can keep it.
    pub(crate) fn resumable(self) -> Self {
        Self { is_resumable: true, ..self }
    }

    fn path(&self) -> String {
        self.backups.table_path(self.backup.number, self.backup.tables.len())
    }

    /// Adds the next key in key order. A `value` of `None` writes a tombstone.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&Value>) -> Result<()> {
        debug_assert!(self.bytes < TABLE_BYTES, "a full table was not finished");
        let (what, version, meta) = match value {
            Some(&Value { ref value, expires_at, version, meta, .. }) => {
                (cluster::Version::Value { value, expires_at }, version, meta as u8)
            }
            None => (cluster::Version::Deleted, self.backup.timestamp, 0),
        };

        let mut row = Vec::new();
        what.encode(&mut row);
        let table = match &mut self.table {
            Some(table) => table,
            None => self.table.insert(TableWriter::create_on(&self.backups.fs, self.path(), COMPRESSION)?),
        };
        table.put_versioned(CfId::DEFAULT, key, Version(version), &row, meta)?;
        self.backup.changes += 1;
        self.bytes += key.len() + row.len();

        if self.bytes < TABLE_BYTES {
            return Ok(());
        }

        self.end_table()?;
        if self.is_resumable {
            debug_assert!(self.table.is_none(), "the record must cover all rows written so far");
            // ORDER: the table's directory entry is durable before the record refers to it.
            sync_dir(&self.backups.fs, &self.backups.dir)?;
            self.backups.write_partial(&self.backup)?;
        }
        Ok(())
    }

    fn end_table(&mut self) -> Result<()> {
        let Some(table) = self.table.take() else { return Ok(()) };
        self.backup.bytes += table.finish()?;
        self.backup.tables.push(id_of(&Table::read_meta(&self.backups.fs, &self.path())?));
        self.bytes = 0;
        Ok(())
    }

    /// Finishes and syncs the last table. The caller must still sync the directory.
    pub(crate) fn finish(mut self) -> Result<Backup> {
        self.end_table()?;
        Ok(self.backup)
    }
}

/// Reads the tables of one layer of a backup.
struct Reader<'a, V: Vfs> {
    backups: &'a Backups<V>,
    backup: Backup,
    /// The indexes of the tables that have not been opened yet.
    rest: Range<usize>,
    cursor: Option<TableCursor<V>>,
}

impl<V: Vfs> Reader<'_, V> {
    fn key(&self) -> Option<&[u8]> {
        self.cursor.as_ref().filter(|cursor| cursor.valid()).map(|cursor| cursor.key().user_key)
    }

    /// Moves to the next key, or to the first key on the first call.
    fn advance(&mut self) -> nokv_db::Result<()> {
        if let Some(cursor) = &mut self.cursor {
            cursor.next_key()?;
        }
        while self.key().is_none()
            && let Some(index) = self.rest.next()
        {
            let fs = &self.backups.fs;
            let path = self.backups.table_path(self.backup.number, index);
            let meta = Table::read_meta(fs, &path)?;
            if id_of(&meta) != self.backup.tables[index] {
                return Err(Error::corrupt(path, 0, "the table that the backup's manifest names"));
            }
            let table = Arc::new(Table::new(fs.clone(), &path, meta, Arc::new(TableShared::new(0, 1))));
            // A scan does not read the filter. A probe verifies it, so that no damaged byte goes unnoticed.
            table.may_contain(0)?;
            self.cursor.insert(table.cursor(CursorOptions::COMPACTION)).seek_first()?;
        }
        Ok(())
    }

    /// The value at the current key, or `None` for a tombstone.
    fn value(&self) -> nokv_db::Result<Option<Value>> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let Some(entry) = cursor.entry() else { return Ok(None) };
        let row = cluster::Version::decode(entry.value);
        Ok(match row.map_err(|m| Error::malformed(cursor.table().path(), 0, m))? {
            cluster::Version::Deleted => None,
            cluster::Version::Value { value, expires_at } => Some(Value {
                value: Bytes::copy_from_slice(value),
                version: entry.version.0,
                meta: entry.meta.into(),
                expires_at,
                deleted: false,
            }),
        })
    }
}

/// Iterates over a backup's snapshot by merging its tables with those of the backups that it depends on.
pub(crate) struct Content<'a, V: Vfs> {
    /// One reader per layer of each backup in the chain, newest first.
    readers: Vec<Reader<'a, V>>,
    keys: u64,
    /// Whether `keys` is checked against the manifest at the end. False for an unfinished backup, whose
    /// number of keys is unknown.
    is_counted: bool,
}

impl<V: Vfs> Content<'_, V> {
    pub(crate) const fn empty() -> Self {
        Self { readers: Vec::new(), keys: 0, is_counted: false }
    }

    pub(crate) fn next(&mut self) -> nokv_db::Result<Option<(Bytes, Value)>> {
        loop {
            let heads = self.readers.iter().filter_map(|reader| Some((reader.key()?, reader)));
            // Among equal keys, `min_by_key` returns the first, which is from the newest backup.
            let Some((key, newest)) = heads.min_by_key(|(key, _)| *key) else { break };
            let key = Bytes::copy_from_slice(key);
            let value = newest.value()?;

            for reader in self.readers.iter_mut().filter(|reader| reader.key() == Some(&key[..])) {
                reader.advance()?;
            }

            if let Some(value) = value {
                self.keys += 1;
                return Ok(Some((key, value)));
            }
        }

        match self.readers.first() {
            Some(Reader { backups, backup, .. }) if self.is_counted && backup.keys != self.keys => {
                Err(Error::corrupt(
                    backups.manifest_path(backup.number),
                    0,
                    "a key count that matches the backup's tables",
                ))
            }
            _ => Ok(None),
        }
    }
}

impl<V: Vfs> Backups<V> {
    fn table_path(&self, number: u64, table: usize) -> String {
        join(&self.dir, &table_name(number, table))
    }

    pub(crate) fn content(&self, backup: &Backup) -> Result<Content<'_, V>> {
        let mut readers = Vec::new();
        for backup in self.chain(backup)? {
            let reader = |rest| Reader { backups: self, backup: backup.clone(), rest, cursor: None };
            readers.extend(backup.layers().into_iter().map(reader));
        }
        for reader in &mut readers {
            reader.advance()?;
        }
        Ok(Content { readers, keys: 0, is_counted: true })
    }

    /// Reads and verifies all rows of a backup. Returns the cluster version that they need.
    pub(crate) fn verify_content(&self, backup: &Backup, progress: Progress<'_>) -> Result<()> {
        self.verify_rows(backup, progress, |_, _| {})
    }

    /// Like [`Backups::verify_content`], and shows each row to `each`.
    pub(crate) fn verify_rows(
        &self,
        backup: &Backup,
        progress: Progress<'_>,
        mut each: impl FnMut(&Bytes, &Value),
    ) -> Result<()> {
        let mut content = self.content(backup)?;
        while let Some((key, value)) = content.next()? {
            each(&key, &value);
            progress(content.keys);
        }
        Ok(())
    }

    /// Opens an iterator over the tables of an unfinished backup, on top of the backups that it depends on.
    pub(crate) fn partial_content(&self, partial: &Backup) -> Result<Content<'_, V>> {
        Ok(Content { is_counted: false, ..self.content(partial)? })
    }
}
