//! Repairs the Redis data of an embedded database that no server is using. It follows a repair of the engine.
//!
//! A key that has lost rows is deleted, because no reply could say which part is missing. Its other rows are
//! saved first.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. the findings, and the rows to delete, are in a new file `redis-rows.damaged`, durable | the same findings |
//! | b. one batch for each finding, until a check has none; durable | fewer findings |
//! | c. the engine's file of lost ranges is removed | nothing to do |
//!
//! Until c, a server repeats the repair before it starts. The writes bypass the counters, so it then counts
//! the keys.

use nokv_core::formats::redis::counters::PREFIX;
use nokv_core::formats::redis::value::OwnedRows;
use nokv_core::formats::redis::{self};
use nokv_core::vfs::{IoErrorKind, VfsFile, join};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};
use nokv_db::Db;

use super::UNSYNCED;
use super::inspect::{Inspection, NO_SYSTEM_FAMILY, lacks_system_family};
use super::layout::ColumnFamilies;
use crate::store::backend::Table;
use crate::store::check::{Finding, Remedy, Report, Row, Severity, Source};
use crate::store::position::Unconfirmed;

/// The maximum number of rounds of checking and fixing. Deleting a key leaves its expiry row to the second
/// round, and deleting that row leaves others to the third.
const ROUNDS_MAX: usize = 5;
const SAVED_NAME: &str = "redis-rows.damaged";
const BUFFER_BYTES: usize = 64 << 10;

/// Repairs the Redis data of `db`, and reports each finding except garbage that the server would delete.
/// Returns the path of the file with the findings and the deleted rows, if there were any.
///
/// # Errors
/// A read, a write or `report` failed. The repair can be run again.
pub fn repair<V: Vfs, I: MemIndex>(db: &Db<V, I>, report: Report<'_>) -> Result<Option<String>> {
    let mut saved = Saved { db, file: None, written: 0, buffer: Vec::new() };
    if lacks_system_family(db)? {
        report(Finding::missing_family(NO_SYSTEM_FAMILY))?;
        // Once the family exists, only this file keeps a server from starting without the repair.
        db.engine().require_redis_repair()?;
    }

    ColumnFamilies::open(db)?;
    let inspection = Inspection::new(db)?;
    inspection.run(&mut |source, finding| {
        if finding.severity == Severity::Garbage && !finding.is_leak() {
            return Ok(());
        }
        saved.add(source, &finding)?;
        report(finding)
    })?;

    // ORDER: the rows are saved before they are deleted.
    let path = saved.finish()?;

    for round in 1.. {
        let summary = inspection.run(&mut |_, finding| inspection.resolve(&finding))?;
        if summary.faults + summary.garbage == 0 {
            break;
        }
        if round == ROUNDS_MAX {
            return Err(Error::corrupt(
                db.engine().dir(),
                0,
                "the Redis data still has faults after its repair",
            ));
        }
    }

    if db.engine().repair_losses()?.is_some() {
        // A lost overwrite leaves no finding, but the data is no longer that of its replication position.
        let system = inspection.backend.location_of(Table::System).cf;
        db.del_cf(system, redis::SYSTEM_MASTER)?;
        db.set_cf(system, redis::SYSTEM_UNCONFIRMED, [Unconfirmed::Repaired as u8])?;
    }

    db.sync()?;
    // ORDER: the repair is durable before its reason is forgotten.
    db.engine().forget_repair_losses()?;
    Ok(path)
}

impl<V: Vfs, I: MemIndex> Inspection<V, I> {
    /// Writes the remedy of `finding` in one batch.
    fn resolve(&self, finding: &Finding) -> Result<()> {
        let mut batch = WriteBatch::new();
        let mut scratch = Vec::new();
        let cf = |table| self.backend.location_of(table).cf;
        let delete_rows = |batch: &mut WriteBatch, space, rows: &OwnedRows| {
            let (lower, upper) = rows.bounds(space);
            batch.delete_range(cf(Table::Elements), &lower, &upper)?;
            batch.delete_range(cf(Table::Scores), &lower, &upper)
        };

        match &finding.remedy {
            Remedy::Nothing | Remedy::CreateFamily => return Ok(()),
            Remedy::DeleteKey { space, rows } => {
                let location = self.backend.location_of(Table::Keys(*space));
                let key = finding.key.as_deref();
                batch.delete(location.cf, location.key(key.unwrap_or_default(), &mut scratch))?;
                for rows in rows.iter() {
                    delete_rows(&mut batch, *space, rows)?;
                }
            }
            Remedy::DeleteRows { space, rows } => delete_rows(&mut batch, *space, rows)?,
            Remedy::DeleteRow(table, key) => batch.delete(cf(*table), key)?,
            Remedy::PutRow(table, key, value) => batch.put(cf(*table), key, value)?,
            Remedy::Recount => batch.delete(cf(Table::System), [PREFIX, 0])?,
        }
        self.backend.db.write_replicated(batch, &UNSYNCED).map(drop)
    }
}

/// The text file of step a: each finding on a line that starts with `#`, then the name and value of each row
/// that is deleted for it, escaped and separated by a tab.
struct Saved<'s, V: Vfs, I: MemIndex> {
    db: &'s Db<V, I>,
    file: Option<(V::File, String)>,
    written: u64,
    buffer: Vec<u8>,
}

impl<V: Vfs, I: MemIndex> Saved<'_, V, I> {
    fn add(&mut self, source: &dyn Source, finding: &Finding) -> Result<()> {
        self.push(&format!("# {finding}\n"))?;
        let (Remedy::DeleteKey { space, rows: Some(rows) } | Remedy::DeleteRows { space, rows }) =
            finding.remedy
        else {
            return Ok(());
        };
        for row in source.parts(Table::Elements, space, (&Row::default(), rows), true)? {
            let row = row?;
            self.push(&format!("\"{}\"\t\"{}\"\n", row.key.escape_ascii(), row.value.escape_ascii()))?;
        }
        Ok(())
    }

    fn push(&mut self, line: &str) -> Result<()> {
        self.buffer.extend_from_slice(line.as_bytes());
        if self.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.write() }
    }

    fn create(&self) -> Result<(V::File, String)> {
        let fs = self.db.engine().fs();
        let first = join(self.db.engine().dir(), SAVED_NAME);
        let mut path = first.clone();
        let mut number = 1u64;
        loop {
            match fs.size(&path) {
                Ok(_) => number += 1,
                Err(error) if error.kind == IoErrorKind::NotFound => break,
                Err(error) => return Err(Error::io("size", path, error)),
            }
            path = format!("{first}-{number}");
        }
        Ok((fs.create(&path).map_err(|error| Error::io("create", &path, error))?, path))
    }

    fn write(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let file = self.file.take().map_or_else(|| self.create(), Ok)?;
        let (file, path) = self.file.insert(file);
        file.write_at(&self.buffer, self.written).map_err(|error| Error::io("write", &*path, error))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn finish(mut self) -> Result<Option<String>> {
        self.write()?;
        let Some((file, path)) = self.file else { return Ok(None) };
        file.sync().map_err(|error| Error::io("sync", &path, error))?;
        nokv_core::vfs::sync_parent(self.db.engine().fs(), &path)?;
        Ok(Some(path))
    }
}
