//! Read-only verification of checksums and invariants.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::{KeyBuf, Kind, ValuePtr};

use crate::access::faults::DataFile;
use crate::cursor::Cursor;
use crate::engine::state::Directory;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::level::{self, Install as Installing};
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::{CursorOptions, Table};
use crate::vfs::Vfs;
use crate::vlog::ValueLog;

/// The result of an integrity check.
#[derive(Debug, Clone, Default)]
pub struct CheckReport {
    /// Tables read.
    pub tables: u64,
    /// Entries in them.
    pub entries: u64,
    /// Value-log records that they point to.
    pub values: u64,
    /// Bytes read, roughly.
    pub bytes: u64,
    /// What is wrong: [`Error::Corrupt`] and [`Error::Unsupported`] only.
    pub problems: Vec<Error>,
}

impl CheckReport {
    /// Whether the check found no problems.
    pub fn is_clean(&self) -> bool {
        self.problems.is_empty()
    }
}

/// Reads all tables of a view, and all values that it references.
pub(super) struct Checker<'e, V: Vfs> {
    directory: &'e Directory<V>,
    vlog: &'e ValueLog<V>,
    cursor_options: CursorOptions,
    /// If set, only the values in this bucket and segment are read.
    only: Option<(u16, u32)>,
}

impl<'e, V: Vfs> Checker<'e, V> {
    pub(super) const fn new(
        directory: &'e Directory<V>,
        vlog: &'e ValueLog<V>,
        cursor_options: CursorOptions,
    ) -> Self {
        Self { directory, vlog, cursor_options, only: None }
    }

    /// Fails if a value that `table` has in one value-log segment is corrupt.
    pub(super) fn check_segment(&self, table: &Arc<Table<V>>, id: (u16, u32)) -> Result<()> {
        let mut report = CheckReport::default();
        Self { only: Some(id), ..*self }.check_pointers(table, &mut report)?;
        report.problems.pop().map_or(Ok(()), Err)
    }

    pub(super) fn run<I: MemIndex>(
        &self,
        view: &View<V, I>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<CheckReport> {
        let mut report = CheckReport::default();
        if let Err(what) = level::check(&view.tables, &view.tables, &Installing::default()) {
            report.problems.push(Error::corrupt(self.directory.path("CURRENT"), 0, what));
        }

        for table in view.tables.tables() {
            let bytes = table.meta().file_bytes;
            report.tables += 1;
            report.bytes += bytes;
            let verified = table.verify().inspect_err(|error| table.note_error(error));
            let result = verified.and_then(|()| self.check_pointers(table, &mut report));
            note(&mut report, result)?;
            progress(bytes);
        }

        // This check reads the tables again, so it would only repeat the report of a corrupt one.
        if report.is_clean() {
            note(&mut report, level::check_key_order(&view.tables, self.cursor_options))?;
        }

        for memtable in view.memtables() {
            let mut cursor = memtable.index().cursor();
            let result = cursor.seek_first().and_then(|()| self.check_cursor(&mut cursor, None, &mut report));
            note(&mut report, result)?;
        }
        Ok(report)
    }

    fn check_pointers(&self, table: &Arc<Table<V>>, report: &mut CheckReport) -> Result<()> {
        let mut cursor = table.cursor(self.cursor_options);
        cursor.seek_first()?;
        self.check_cursor(&mut cursor, Some(table), report)
    }

    fn check_cursor(
        &self,
        cursor: &mut impl Cursor,
        table: Option<&Arc<Table<V>>>,
        report: &mut CheckReport,
    ) -> Result<()> {
        let mut previous: Option<KeyBuf> = None;
        while cursor.valid() {
            let key = cursor.key();
            if previous.as_ref().is_some_and(|p| p.as_ref() >= key) {
                return Err(Error::corrupt(self.source_name(table), 0, "keys out of order"));
            }
            previous.get_or_insert_default().set(key);

            while let Some(entry) = cursor.entry() {
                report.entries += 1;
                if entry.kind == Kind::Pointer {
                    let ptr = ValuePtr::decode(entry.value)
                        .map_err(|m| Error::malformed(self.source_name(table), 0, m))?;
                    report.values += 1;
                    report.bytes += u64::from(ptr.stored_len());
                    if self.only.is_none_or(|id| id == (ptr.bucket, ptr.segment)) {
                        let file = DataFile::Values(ptr.bucket, ptr.segment);
                        let read = self.vlog.read(&ptr, cursor.key(), entry.version).map(drop);
                        note(report, read.inspect_err(|error| self.directory.read_faults.note(file, error)))?;
                    }
                }
                cursor.next_entry()?;
            }
            cursor.next_key()?;
        }
        Ok(())
    }

    fn source_name(&self, table: Option<&Arc<Table<V>>>) -> String {
        table.map_or_else(|| "memtable".to_string(), |t| self.directory.table_path(t.meta().id))
    }
}

/// Records corruption in the report. Other errors abort the check.
fn note(report: &mut CheckReport, result: Result<()>) -> Result<()> {
    match result {
        Err(error @ (Error::Corrupt { .. } | Error::Unsupported { .. })) => {
            report.problems.push(error);
            Ok(())
        }
        other => other,
    }
}
