//! The database directory: its file lock, its paths, and the numbers and handles of its table files.
//!
//! No table number is handed out twice. The file lock is held until [`Directory::unlock`] or the drop.

use alloc::string::{String, ToString};

use nokv_formats::names::table as table_name;
use nokv_formats::{TableId, TableMeta};

use crate::access::faults::ReadFaults;
use crate::engine::TABLE_DIR;
use crate::error::{Error, IoContext, Result};
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::table::{Table, TableShared};
use crate::vfs::{Anchor, Vfs, join};

/// An open database directory.
pub(crate) struct Directory<V: Vfs> {
    fs: V,
    dir: String,
    database_id: u64,
    next_table: AtomicU64,
    /// Tables below this number were created before the open.
    pub(crate) first_table: u64,
    shared: Arc<TableShared>,
    pub(crate) read_faults: Arc<ReadFaults>,
    /// `None` when read-only or closed.
    lock: Mutex<Option<V::Lock>>,
    anchor: Anchor,
}

impl<V: Vfs> Directory<V> {
    #[expect(clippy::too_many_arguments, reason = "its fields; only the open calls it")]
    pub(crate) fn new(
        fs: V,
        dir: &str,
        anchor: Anchor,
        lock: Option<V::Lock>,
        database_id: u64,
        next_table: u64,
        shared: Arc<TableShared>,
        read_faults: Arc<ReadFaults>,
    ) -> Self {
        Self {
            fs,
            dir: dir.to_string(),
            database_id,
            first_table: next_table,
            next_table: AtomicU64::new(next_table),
            shared,
            read_faults,
            lock: Mutex::new(lock),
            anchor,
        }
    }

    pub(crate) const fn fs(&self) -> &V {
        &self.fs
    }

    pub(crate) fn root(&self) -> &str {
        &self.dir
    }

    pub(crate) const fn database_id(&self) -> u64 {
        self.database_id
    }

    /// The caches that all tables share.
    pub(crate) const fn caches(&self) -> &Arc<TableShared> {
        &self.shared
    }

    pub(crate) fn path(&self, name: &str) -> String {
        join(&self.dir, name)
    }

    pub(crate) fn table_path(&self, id: TableId) -> String {
        join(&self.path(TABLE_DIR), &table_name(id))
    }

    /// The number that the next table file gets.
    pub(crate) fn next_table_id(&self) -> TableId {
        TableId(self.next_table.load(Ordering::Acquire))
    }

    pub(crate) fn take_table_id(&self) -> TableId {
        TableId(self.next_table.fetch_add(1, Ordering::AcqRel))
    }

    /// A handle of a table that is or will be live.
    pub(crate) fn table(&self, meta: Arc<TableMeta>) -> Arc<Table<V>> {
        let path = self.table_path(meta.id);
        let table = Table::new(self.fs.clone(), &path, TableMeta::clone(&meta), self.shared.clone());
        Arc::new(table.reporting_to(&self.read_faults))
    }

    /// Deletes new tables whose manifest edit failed because the disk is full.
    pub(crate) fn discard_if_full(&self, tables: &[Arc<TableMeta>], error: &Error) {
        if error.can_be_undone() {
            for meta in tables {
                let _ = self.fs.unlink(&self.table_path(meta.id));
            }
        }
    }

    /// The size of the whole disk, if the file system says.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        self.fs.total_space(&self.dir).ok().filter(|bytes| (1..u64::MAX).contains(bytes))
    }

    /// The free space that the file system reports; `u64::MAX` if it is unknown.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.fs.free_space(&self.dir).unwrap_or(u64::MAX)
    }

    /// Fails if the directory was deleted or replaced.
    pub(crate) fn check_exists(&self) -> Result<()> {
        self.anchor.check().at("write to", &self.dir)
    }

    pub(crate) fn unlock(&self) {
        *self.lock.lock() = None;
    }
}
