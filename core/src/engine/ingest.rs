//! Bulk ingest: installs external tables in one manifest edit, with one global seq for all their entries.
//!
//! Writers pause (they get `Busy`) while it runs. Everything older is flushed first, so that memtables hold
//! nothing older than the new tables, and replay has nothing to put above them.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. memtables flushed | a flushed database |
//! | b. external tables copied under new numbers, verified, synced | orphan tables, deleted at open |
//! | c. one edit {add tables, flushed seq = their seq, [range delete table]} | all of them, or none |

use alloc::vec::Vec;

use nokv_formats::manifest::Edit;
use nokv_formats::{CfId, KeyRef, RangeDelete, Seq, TableMeta};

use crate::engine::checkpoint::copy_file;
use crate::engine::outputs::NewTables;
use crate::engine::tree::TreeChange;
use crate::engine::writes::check_seqs;
use crate::engine::{Engine, Install, TABLE_DIR};
use crate::error::{Error, IoContext, Result};
use crate::index::MemIndex;
use crate::read::view::View;
use crate::sync::{Arc, PanicWatch};
use crate::table::Table;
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

/// While this exists, other writers get [`Error::Busy`].
pub struct WritePause<'e, V: Vfs, I: MemIndex> {
    pub(super) engine: &'e Engine<V, I>,
    watch: Option<PanicWatch<'e>>,
}

impl<V: Vfs, I: MemIndex> WritePause<'_, V, I> {
    /// Flushes all memtables, and returns the next seq and ticket.
    pub(super) fn flush(&self) -> Result<(Seq, u64)> {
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
        // ORDER: before writers go on. After a panic the tables may be in the manifest, and their seqs must not be reused.
        drop(self.watch.take());
        self.engine.commit.lock().paused = false;
        if !crate::sync::is_unwinding() {
            self.engine.signals.work_ready();
        }
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Stops all other writes.
    ///
    /// # Errors
    /// [`Error::Busy`] during another pause.
    #[doc(hidden)]
    pub fn pause_writes(&self) -> Result<WritePause<'_, V, I>> {
        self.health.check_writable()?;
        if core::mem::replace(&mut self.commit.lock().paused, true) {
            return Err(Error::Busy("another ingest is in progress"));
        }
        Ok(WritePause { engine: self, watch: Some(self.health.panics.watch()) })
    }

    /// Ingests tables written by a [`crate::table::TableBuilder`] on the same file system. The files are copied,
    /// not moved. With `replace`, atomically deletes that range's old contents. Returns the seq assigned to the
    /// entries.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for a table that does not verify; [`Error::InvalidArgument`] for one that points into
    /// a value log, or tables that overlap one another, or leave the replaced range; [`Error::Busy`] while
    /// another thread flushes.
    pub fn ingest(&self, paths: &[&str], replace: Option<&ReplacedRange>) -> Result<Seq> {
        let pause = self.pause_writes()?;
        let (seq, ticket) = pause.flush()?;
        let mut metas = Vec::new();
        let result = self.copy_external(paths, replace, seq, &mut metas);
        if let Err(error) = result {
            for meta in &metas {
                let _ = self.fs().unlink(&self.directory.table_path(meta.id));
            }
            return Err(error);
        }
        self.install_external(metas, replace, seq, ticket)?;
        Ok(seq)
    }

    fn copy_external(
        &self,
        paths: &[&str],
        replace: Option<&ReplacedRange>,
        seq: Seq,
        metas: &mut Vec<Arc<TableMeta>>,
    ) -> Result<()> {
        for path in paths {
            let external = Table::<V>::read_meta(self.fs(), path)?;
            if external.props.pointers > 0 || external.props.range_deletes > 0 {
                return Err(Error::InvalidArgument(alloc::format!(
                    "{path} holds value pointers or range deletes: only plain tables can be ingested"
                )));
            }
            let (low, high) = (&external.props.smallest, &external.props.largest);
            let families = self.families();
            if !(low.cf.0..=high.cf.0).all(|cf| families.is_live(CfId(cf))) {
                return Err(Error::InvalidArgument(alloc::format!(
                    "{path} holds keys of a column family that does not exist"
                )));
            }
            if let Some(range) = replace {
                let inside = low.as_ref() >= KeyRef::new(range.cf, &range.start)
                    && high.as_ref() < KeyRef::new(range.cf, &range.end);
                if !inside {
                    return Err(Error::InvalidArgument(alloc::format!(
                        "{path} has keys outside the replaced range"
                    )));
                }
            }
            if metas.iter().any(|m| m.props.smallest <= *high && *low <= m.props.largest) {
                return Err(Error::InvalidArgument(alloc::format!(
                    "{path} overlaps another table of this ingest"
                )));
            }
            let id = self.directory.take_table_id();
            let mut meta = TableMeta { id, global_seq: Some(seq), ..external };
            meta.props.seq_min = seq;
            meta.props.seq_max = seq;
            let meta = Arc::new(meta);
            metas.push(meta.clone());
            copy_file(self.fs(), path, &self.directory.table_path(id), meta.file_bytes, &mut |_| {})?;
            // Verify all checksums before the manifest references the table.
            self.directory.table(meta).verify()?;
        }
        let dir = self.directory.path(TABLE_DIR);
        self.fs().sync_dir(&dir).at("sync", &dir)
    }

    fn install_external(
        &self,
        mut metas: Vec<Arc<TableMeta>>,
        replace: Option<&ReplacedRange>,
        seq: Seq,
        ticket: u64,
    ) -> Result<()> {
        let mut last = seq;
        if let Some(range) = replace {
            // The range tombstone gets the lower seq, so it covers only the old entries.
            let delete =
                RangeDelete { cf: range.cf, start: range.start.clone(), end: range.end.clone(), seq };
            let mut outputs = NewTables::new(self, (seq, seq));
            let mut builder = crate::compact::run::Outputs::create(&mut outputs)?;
            builder.add_range_delete(&delete);
            crate::compact::run::Outputs::finished(&mut outputs, builder.finish()?)?;
            let deletes = outputs.commit()?;
            last = Seq(seq.0 + 1);
            for meta in &mut metas {
                let mut moved = TableMeta::clone(meta);
                moved.global_seq = Some(last);
                moved.props.seq_min = last;
                moved.props.seq_max = last;
                *meta = Arc::new(moved);
            }
            metas.splice(0..0, deletes);
        }
        self.commit_tables(&mut self.install.lock(), &metas, Vec::new(), (last, ticket))
    }

    /// Adds tables whose seqs follow all others and end at `last` to level 0, and publishes them. Writes are paused.
    pub(super) fn install_newest(
        &self,
        install: &mut Install<V>,
        metas: &[Arc<TableMeta>],
        mut edits: Vec<Edit>,
        last: Seq,
        ticket: u64,
    ) -> Result<()> {
        let added = metas.iter().map(|meta| (0, false, self.directory.table(meta.clone()))).collect();
        edits.push(Edit::FlushedSeq { seq: last });
        let next = self.record_tree(install, TreeChange { removed: &[], added }, edits, true);
        let next = next.inspect_err(|e| self.directory.discard_if_full(metas, e))?;
        let mut commit = self.commit.lock();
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

    /// Whether an ingest has paused writes.
    pub fn is_paused(&self) -> bool {
        self.commit.lock().paused
    }
}
