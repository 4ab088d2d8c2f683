//! The data files of a backup: SSTables in the engine's format, in key order.
//!
//! ```text
//! backup-NNNNNN.TTTTTT.sst   one entry per cluster key, encoded as in a store: the commit timestamp as its version,
//!                            its meta byte, and a `version` record of `nokv_formats::cluster` as its value
//! ```
//! A reader keeps one table open for each backup in a chain of incremental backups.

use std::sync::Arc;

use nokv_client::{Bytes, Value};
use nokv_core::Cursor;
use nokv_core::formats::{TableMeta, cluster};
use nokv_core::table::{CursorOptions, Table, TableCursor, TableShared};
use nokv_core::vfs::{Vfs, join};

use super::manifest::file_name;
use super::{Backup, Backups, Result};
use crate::{CfId, Compression, Error, TableWriter, Version};

/// A table is finished once it holds this many bytes of keys and values.
const TABLE_BYTES: usize = 64 << 20;
const COMPRESSION: Compression = if cfg!(feature = "lz4") { Compression::Lz4 } else { Compression::None };

fn id_of(table: &TableMeta) -> String {
    format!("{:032x}", table.props.uid)
}

/// Writes the tables of a backup.
pub(super) struct Writer<'a, V: Vfs> {
    backups: &'a Backups<V>,
    backup: Backup,
    table: Option<TableWriter<V>>,
    bytes: usize,
}

impl<'a, V: Vfs> Writer<'a, V> {
    pub(super) const fn new(backups: &'a Backups<V>, backup: Backup) -> Self {
        Self { backups, backup, table: None, bytes: 0 }
    }

    fn path(&self) -> String {
        self.backups.table_path(self.backup.number, self.backup.tables.len())
    }

    /// Adds the next key in key order. A `value` of `None` writes a tombstone.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&Value>) -> Result<()> {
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
            None => self.table.insert(TableWriter::create_on(&self.backups.fs, &self.path(), COMPRESSION)?),
        };
        table.put_versioned(CfId::DEFAULT, key, Version(version), &row, meta)?;
        self.backup.changes += 1;
        self.bytes += key.len() + row.len();
        if self.bytes >= TABLE_BYTES { self.end_table() } else { Ok(()) }
    }

    fn end_table(&mut self) -> Result<()> {
        let Some(table) = self.table.take() else { return Ok(()) };
        self.backup.bytes += table.finish()?;
        self.backup.tables.push(id_of(&Table::read_meta(&self.backups.fs, &self.path())?));
        self.bytes = 0;
        Ok(())
    }

    /// Finishes and syncs the last table. The caller must still sync the directory.
    pub(super) fn finish(mut self) -> Result<Backup> {
        self.end_table()?;
        Ok(self.backup)
    }
}

/// Reads the tables of one backup.
struct Reader<'a, V: Vfs> {
    backups: &'a Backups<V>,
    backup: Backup,
    opened: usize,
    cursor: Option<TableCursor<V>>,
}

impl<V: Vfs> Reader<'_, V> {
    fn key(&self) -> Option<&[u8]> {
        self.cursor.as_ref().filter(|cursor| cursor.valid()).map(|cursor| cursor.key().user_key)
    }

    /// Moves to the next key, or to the first key on the first call.
    fn advance(&mut self) -> crate::Result<()> {
        if let Some(cursor) = &mut self.cursor {
            cursor.next_key()?;
        }
        while self.key().is_none()
            && let Some(id) = self.backup.tables.get(self.opened)
        {
            let (fs, path) = (&self.backups.fs, self.backups.table_path(self.backup.number, self.opened));
            let meta = Table::read_meta(fs, &path)?;
            if id_of(&meta) != *id {
                return Err(Error::corrupt(path, 0, "the table that the backup's manifest names"));
            }
            let table = Arc::new(Table::new(fs.clone(), &path, meta, Arc::new(TableShared::new(0, 1))));
            self.cursor.insert(table.cursor(CursorOptions::COMPACTION)).seek_first()?;
            self.opened += 1;
        }
        Ok(())
    }

    /// The value at the current key, or `None` for a tombstone.
    fn value(&self) -> crate::Result<Option<Value>> {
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
pub(super) struct Content<'a, V: Vfs> {
    /// One reader per backup in the chain, newest first.
    readers: Vec<Reader<'a, V>>,
    keys: u64,
}

impl<V: Vfs> Content<'_, V> {
    pub(super) const fn empty() -> Self {
        Self { readers: Vec::new(), keys: 0 }
    }

    pub(super) fn next(&mut self) -> crate::Result<Option<(Bytes, Value)>> {
        loop {
            let heads = self.readers.iter().filter_map(|reader| Some((reader.key()?, reader)));
            // Among equal keys, `min_by_key` returns the first, which is from the newest backup.
            let Some((key, newest)) = heads.min_by_key(|(key, _)| *key) else { break };
            let (key, value) = (Bytes::copy_from_slice(key), newest.value()?);
            for reader in self.readers.iter_mut().filter(|reader| reader.key() == Some(&key[..])) {
                reader.advance()?;
            }
            if let Some(value) = value {
                self.keys += 1;
                return Ok(Some((key, value)));
            }
        }
        match self.readers.first() {
            Some(Reader { backups, backup, .. }) if backup.keys != self.keys => Err(Error::corrupt(
                backups.manifest_path(backup.number),
                0,
                "a key count that matches the backup's tables",
            )),
            _ => Ok(None),
        }
    }
}

impl<V: Vfs> Backups<V> {
    fn table_path(&self, number: u64, table: usize) -> String {
        join(&self.dir, &file_name(number, &format!("{table:06}.sst")))
    }

    pub(super) fn content(&self, backup: &Backup) -> Result<Content<'_, V>> {
        let reader = |backup| Reader { backups: self, backup, opened: 0, cursor: None };
        let mut readers: Vec<_> = self.chain(backup)?.into_iter().map(reader).collect();
        readers.iter_mut().try_for_each(Reader::advance)?;
        Ok(Content { readers, keys: 0 })
    }
}
