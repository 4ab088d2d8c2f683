//! Bulk ingest: installs external tables in one manifest edit, with one global seq for all their entries.
//!
//! Writers pause (they get `Busy`) from step b on. Everything older is flushed first, so that memtables hold
//! nothing older than the new tables, and replay has nothing to put above them.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. external tables verified, and [copied](crate::table::import) under new numbers | unfinished tables, deleted at open |
//! | b. memtables flushed | the same, in a flushed database |
//! | c. the copies completed with their seq, and a table for the replaced range written | orphan tables, deleted at open |
//! | d. their [commit](super::markers) | all of them, or none |

use alloc::vec::Vec;
use core::cell::Cell;

use nokv_formats::manifest::Edit;
use nokv_formats::{CfId, KeyRef, RangeDelete, Seq, TableId, TableMeta};

use crate::compact::run::Outputs;
use crate::cursor::Cursor;
use crate::engine::tree::outputs::NewTables;
use crate::engine::tree::{AddedTable, TreeChange};
use crate::engine::writes::check_seqs;
use crate::engine::{Engine, Install, TABLE_DIR};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::read::view::View;
use crate::sync::{Arc, PanicWatch};
use crate::table::import::{Import, set_global_seq};
use crate::table::{CursorOptions, Table, TableShared};
use crate::vfs::Vfs;

/// A range whose content the new tables replace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplacedRange {
    /// Family.
    pub cf: CfId,
    /// First key.
    pub start: Vec<u8>,
    /// Exclusive end key.
    pub end: Vec<u8>,
}

/// A callback of the host that runs a step, and repeats it while it fails with `Busy`.
type Retry<'r> = &'r dyn Fn(&dyn Fn() -> Result<Seq>) -> Result<Seq>;

/// While this exists, other writers get [`Error::Busy`].
pub struct WritePause<'e, V: Vfs, I: MemIndex> {
    pub(in crate::engine) engine: &'e Engine<V, I>,
    watch: Option<PanicWatch<'e>>,
}

impl<V: Vfs, I: MemIndex> WritePause<'_, V, I> {
    /// Flushes all memtables, and returns the next seq and ticket.
    pub(in crate::engine) fn flush(&self) -> Result<(Seq, u64)> {
        self.engine.flush_all()?;
        let commit = self.engine.commit.lock();
        check_seqs(commit.next_seq)?;
        if !self.engine.publisher.is_drained(commit.next_ticket) || !self.engine.view.load().sealed.is_empty()
        {
            return Err(Error::Busy("writes are not yet applied"));
        }
        Ok((commit.next_seq, commit.next_ticket))
    }
}

impl<V: Vfs, I: MemIndex> Drop for WritePause<'_, V, I> {
    fn drop(&mut self) {
        // ORDER: before writers go on. After a panic the tables may be in the manifest, and their seqs must
        // not be reused.
        drop(self.watch.take());
        self.engine.commit.lock().paused = false;
        if !crate::sync::is_unwinding() {
            self.engine.signals.work_ready();
        }
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Ingests tables written by a [`crate::table::TableBuilder`] on the same file system. The files are
    /// copied, not moved. With `replace`, atomically deletes that range's old contents. Returns the seq
    /// assigned to the entries.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for a table that does not verify; [`Error::InvalidArgument`] for one that points
    /// into a value log, or tables that overlap one another, or leave the replaced range; [`Error::Busy`]
    /// while another thread flushes.
    pub fn ingest(&self, paths: &[&str], replace: Option<&ReplacedRange>) -> Result<Seq> {
        self.ingest_waiting(paths, replace, &|step| step())
    }

    /// Adds tables whose seqs follow all others and end at `last` to level 0, and publishes them. Writes are
    /// paused.
    pub(in crate::engine) fn install_newest(
        &self,
        install: &mut Install<V>,
        metas: &[Arc<TableMeta>],
        mut edits: Vec<Edit>,
        last: Seq,
        ticket: u64,
    ) -> Result<()> {
        let added = metas
            .iter()
            .map(|meta| AddedTable { level: 0, ingest: false, table: self.directory.table(meta.clone()) })
            .collect();
        edits.push(Edit::FlushedSeq { seq: last });
        let next = self.record_tree(install, TreeChange { removed: &[], added }, edits, true);
        let next = next.inspect_err(|e| self.directory.discard_if_full(metas, e))?;

        let mut commit = self.commit.lock();
        debug_assert!(commit.paused, "tables take seqs while writes are not paused");
        debug_assert_eq!(commit.next_ticket, ticket, "a ticket was issued during the pause");

        // Replace the empty active memtable with one whose seqs follow the new tables.
        let fresh = Arc::new(crate::memtable::Memtable::new(
            &self.options.index,
            self.options.memtable_bytes,
            commit.active.wal_segment(),
            Seq(last.0 + 1),
        ));
        commit.active = fresh.clone();
        self.view.replace(|old| View { active: fresh, ..old.with_tables(next) });
        commit.next_seq = Seq(last.0 + 1);
        commit.next_ticket = ticket + 1;
        drop(commit);

        self.watermarks.note_flushed(last);
        self.publisher.done(ticket, last);
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Stops all other writes.
    ///
    /// # Errors
    /// [`Error::Busy`] during another pause.
    pub fn pause_writes(&self) -> Result<WritePause<'_, V, I>> {
        self.health.check_writable()?;
        if core::mem::replace(&mut self.commit.lock().paused, true) {
            return Err(Error::Busy("another ingest is in progress"));
        }
        Ok(WritePause { engine: self, watch: Some(self.health.panics.watch()) })
    }

    /// Like [`Engine::ingest`], but copies the tables only once while `retry` repeats a step that is
    /// [`Error::Busy`].
    pub fn ingest_waiting(
        &self,
        paths: &[&str],
        replace: Option<&ReplacedRange>,
        retry: Retry<'_>,
    ) -> Result<Seq> {
        self.health.check_writable()?;
        let sizes = paths.iter().map(|path| Ok(Table::<V>::read_meta(self.fs(), path)?.file_bytes));
        let bytes = sizes.sum::<Result<u64>>()?;
        // Without tables, an ingest only deletes.
        if bytes > 0 {
            retry(&|| self.admit_file(bytes).map(|()| Seq::ZERO))?;
        }

        // Copy before the pause, so that writers do not wait for the bulk of the I/O.
        let mut copies =
            Copies { engine: self, files: Cell::default(), imports: Vec::new(), families: Vec::new() };
        for path in paths {
            copies.add(path, replace)?;
        }
        let dir = self.directory.path(TABLE_DIR);
        self.fs().sync_dir(&dir).at(IoOp::Sync.name(), &dir)?;

        retry(&|| {
            let pause = self.pause_writes()?;
            let (seq, ticket) = pause.flush()?;
            copies.commit(replace, seq, ticket).map(|()| seq)
        })
    }

    /// Whether an ingest has paused writes.
    pub fn is_paused(&self) -> bool {
        self.commit.lock().paused
    }
}

/// The copies of an ingest's tables.
struct Copies<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    /// The files that a failure deletes.
    files: Cell<Vec<TableId>>,
    imports: Vec<Import>,
    /// The families that have keys, each with the path of a table.
    families: Vec<(CfId, &'e str)>,
}

fn refused<T>(path: &str, why: &str) -> Result<T> {
    Err(Error::InvalidArgument(alloc::format!("{path} {why}")))
}

impl<'e, V: Vfs, I: MemIndex> Copies<'e, V, I> {
    fn add(&mut self, path: &'e str, replace: Option<&ReplacedRange>) -> Result<()> {
        let fs = self.engine.fs();
        let directory = &self.engine.directory;
        let mut meta = Table::<V>::read_meta(fs, path)?;
        if meta.props.pointers > 0 || meta.props.range_deletes > 0 {
            return refused(path, "holds value pointers or range deletes: only plain tables can be ingested");
        }

        let low = &meta.props.smallest;
        let high = &meta.props.largest;
        if replace.is_some_and(|range| {
            low.as_ref() < KeyRef::new(range.cf, &range.start)
                || high.as_ref() >= KeyRef::new(range.cf, &range.end)
        }) {
            return refused(path, "has keys outside the replaced range");
        }
        if self
            .imports
            .iter()
            .any(|other| other.meta.props.smallest <= *high && *low <= other.meta.props.largest)
        {
            return refused(path, "overlaps another table of this ingest");
        }

        // The entries must be in order even when they all have the same seq.
        set_global_seq(&mut meta, Seq::ZERO);
        let source = Arc::new(Table::new(fs.clone(), path, meta, Arc::new(TableShared::new(0, 1))));
        let id = directory.take_table_id();
        self.files.get_mut().push(id);
        self.imports.push(Import::begin(&source, id, &directory.table_path(id))?);

        // Visit one key of each column family. `commit` checks them again, as one may be dropped meanwhile.
        let mut cursor = source.cursor(CursorOptions::COMPACTION);
        cursor.seek_first()?;
        while cursor.valid() {
            let cf = cursor.key().cf;
            self.check_family(cf, path)?;
            self.families.push((cf, path));
            let Some(next) = cf.0.checked_add(1) else { break };
            cursor.seek(KeyRef::new(CfId(next), &[]))?;
        }
        Ok(())
    }

    fn check_family(&self, cf: CfId, path: &str) -> Result<()> {
        if self.engine.families().is_live(cf) {
            Ok(())
        } else {
            refused(path, "holds keys of a column family that does not exist")
        }
    }

    /// Completes the copies with their seq, and commits them. Writes must be paused, and everything before
    /// `seq` flushed.
    fn commit(&self, replace: Option<&ReplacedRange>, seq: Seq, ticket: u64) -> Result<()> {
        let engine = self.engine;
        for (cf, path) in &self.families {
            self.check_family(*cf, path)?;
        }
        // The range tombstone gets the lower seq, so it covers only the old entries.
        let last = Seq(seq.0 + u64::from(replace.is_some()));
        let finish =
            |import: &Import| import.finish(engine.fs(), &engine.directory.table_path(import.meta.id), last);
        let mut tables =
            self.imports.iter().map(|import| finish(import).map(Arc::new)).collect::<Result<Vec<_>>>()?;
        if let Some(ReplacedRange { cf, start, end }) =
            replace.filter(|range| range.start < range.end).cloned()
        {
            let mut outputs = NewTables::new(engine, (seq, seq));
            let mut builder = outputs.create()?;
            builder.add_range_delete(&RangeDelete { cf, start, end, seq });
            outputs.finished(builder.finish()?)?;
            tables.splice(0..0, outputs.commit()?);
        }
        // From here on, the manifest may list them.
        self.files.take();
        engine.commit_tables(&mut engine.install.lock(), &tables, Vec::new(), last, ticket)
    }
}

impl<V: Vfs, I: MemIndex> Drop for Copies<'_, V, I> {
    fn drop(&mut self) {
        let files = self.files.take();
        // The next open deletes any that remain.
        if crate::sync::is_unwinding() {
            return;
        }
        for id in files {
            let _ = self.engine.fs().unlink(&self.engine.directory.table_path(id));
        }
    }
}
