//! The output tables of flushes and compactions: their files, and where one ends and the next begins.

use alloc::vec::Vec;

use nokv_formats::key::KEY_BYTES_MAX;
use nokv_formats::{KeyBuf, Seq, TableId, TableMeta};

use crate::compact::cuts::{Cut, Cuts, overlap_cuts};
use crate::compact::run::Outputs;
use crate::compact::{Input, LevelSet};
use crate::engine::background::backlog::{PacedJob, STEP_BYTES};
use crate::engine::{Engine, TABLE_DIR};
use crate::error::{IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::level::range_of;
use crate::planted::{self, Bug};
use crate::read::view::Tables;
use crate::sync::{Arc, Ordering};
use crate::table::{Table, TableBuilder};
use crate::vfs::Vfs;

/// An output ends at an optional cut if it has this fraction of the usual size.
const OPTIONAL_CUT_SHARE: u64 = 8;
/// Building an output's index and filter may take half a memtable's memory, and at least this much.
const METADATA_BYTES_MIN: usize = 2 << 20;

/// The metadata and the handles of new tables.
pub(in crate::engine) type Finished<V> = (Vec<Arc<TableMeta>>, Vec<Arc<Table<V>>>);

/// Output tables under construction. Assigns file numbers, and deletes uncommitted files on drop.
pub(crate) struct NewTables<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    /// The expected seqs of the next output.
    pub(in crate::engine) seqs: (Seq, Seq),
    made: Vec<TableId>,
    unfinished: Vec<TableId>,
    done: Vec<TableMeta>,
    /// The outputs whose values all have an expiry time.
    expiring: Vec<TableId>,
    /// Its part of the engine's count of unfinished table bytes.
    written_bytes: u64,
    /// The job whose rate limit applies; `None` for the tables of a writer.
    pub(in crate::engine) paced: Option<&'e PacedJob<'e, V, I>>,
}

impl<'e, V: Vfs, I: MemIndex> NewTables<'e, V, I> {
    pub(crate) const fn new(engine: &'e Engine<V, I>, seqs: (Seq, Seq)) -> Self {
        Self {
            engine,
            seqs,
            made: Vec::new(),
            unfinished: Vec::new(),
            done: Vec::new(),
            expiring: Vec::new(),
            written_bytes: 0,
            paced: None,
        }
    }

    /// As [`NewTables::commit`], with a handle for each table.
    pub(in crate::engine) fn commit_and_open(mut self) -> Result<Finished<V>> {
        let engine = self.engine;
        let expiring = core::mem::take(&mut self.expiring);
        let metas = self.commit()?;
        let tables: Vec<_> = metas.iter().map(|meta| engine.directory.table(meta.clone())).collect();
        for table in tables.iter().filter(|table| expiring.contains(&table.meta().id)) {
            table.all_values_expire.store(true, Ordering::Relaxed);
        }
        Ok((metas, tables))
    }

    /// Syncs the table directory and returns the finished tables.
    pub(crate) fn commit(mut self) -> Result<Vec<Arc<TableMeta>>> {
        let done = core::mem::take(&mut self.done);
        if !done.is_empty() && !planted::is(Bug::TableNameNotSynced) {
            let dir = self.engine.directory.path(TABLE_DIR);
            // ORDER: sync the directory entries before the manifest references them.
            self.engine.fs().sync_dir(&dir).at(IoOp::Sync.name(), &dir)?;
        }
        self.made.clear();
        Ok(done.into_iter().map(Arc::new).collect())
    }
}

impl<V: Vfs, I: MemIndex> Drop for NewTables<'_, V, I> {
    fn drop(&mut self) {
        // After a panic, the next open deletes the files.
        if crate::sync::is_unwinding() {
            return;
        }
        self.engine.space.unfinished_table_bytes.fetch_sub(self.written_bytes, Ordering::Relaxed);
        // The job failed, so these files are orphans. The next open deletes any that remain.
        for id in &self.made {
            let _ = self.engine.fs().unlink(&self.engine.directory.table_path(*id));
        }
    }
}

impl<V: Vfs, I: MemIndex> Outputs for NewTables<'_, V, I> {
    type File = V::File;

    fn create(&mut self) -> Result<TableBuilder<V::File>> {
        let id = self.engine.directory.take_table_id();
        let path = self.engine.directory.table_path(id);
        let file = self.engine.fs().create(&path).at(IoOp::Create.name(), &path)?;
        self.made.push(id);
        self.unfinished.push(id);
        let uid = u128::from(self.engine.database_id()) << 64 | u128::from(id.0);
        let options = crate::table::TableOptions {
            seqs: self.seqs,
            // A job can leave the CPU to requests only after a write.
            write_bytes: self.engine.options.io_buffer_bytes.min(STEP_BYTES as usize),
            ..self.engine.options.table.clone()
        };
        Ok(TableBuilder::new(file, &path, options, uid)?.with_families(self.engine.family_options.all()))
    }

    fn wrote(&mut self, bytes: u64) {
        self.written_bytes += bytes;
        self.engine.space.unfinished_table_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.engine.signals.background_io(bytes);
    }

    fn pace(&mut self, output: &mut TableBuilder<V::File>, bytes: u64) -> Result<()> {
        self.paced.map_or(Ok(()), |job| job.wrote(bytes, || output.sync_written()))
    }

    fn all_values_expire(&mut self) {
        self.expiring.extend(self.unfinished.last());
    }

    fn finished(&mut self, mut meta: TableMeta) -> Result<()> {
        if let Some(id) = self.unfinished.pop() {
            meta.id = id;
        }
        self.done.push(meta);
        Ok(())
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The cuts of a merge. `taken` are the tables of `inputs`.
    pub(in crate::engine) fn cuts_of_merge(
        &self,
        tables: &Tables<V>,
        inputs: &[Input],
        taken: &[Arc<Table<V>>],
        to: LevelSet,
    ) -> Cuts {
        let props = || taken.iter().map(|table| &table.meta().props);
        let span = props().map(|props| &props.smallest).min().zip(props().map(|props| &props.largest).max());
        // Several tables are merged within a level only to make one.
        let joins = inputs.len() > 1 && inputs.iter().all(|input| input.level == to.level && !input.ingest);
        if to.level == 0 || to.ingest || joins {
            return Cuts::default();
        }
        let Some((low, high)) = span else { return Cuts::default() };

        let needed = overlap_cuts(tables, to.level, low.as_ref()..=high.as_ref(), &self.pick_options());
        let mut keys: Vec<Cut> = needed.map(|key| Cut { key: key.clone(), bytes_min: 0 }).collect();

        // A table of one family can be removed unread when that is cleared, and is not in the way of appended
        // keys.
        let bytes_min = self.table_bytes() / OPTIONAL_CUT_SHARE;
        let start = |(_, cf)| Cut { key: KeyBuf { cf, user_key: Vec::new() }, bytes_min };
        keys.extend(
            self.families().iter().map(start).chain(cut_in_gap(taken, bytes_min / OPTIONAL_CUT_SHARE)),
        );

        keys.sort();
        Cuts { keys, metadata_bytes_max: Some(self.metadata_bytes_max()), ..Cuts::default() }
    }

    pub(in crate::engine) fn metadata_bytes_max(&self) -> usize {
        (self.options.memtable_bytes / 2).max(METADATA_BYTES_MIN)
    }
}

/// Cuts after the newest input if it fills a gap between two keys of the oldest. Keys then arrive in order
/// there, and a table across the rest of the gap would be rewritten again and again.
fn cut_in_gap<V: Vfs>(inputs: &[Arc<Table<V>>], bytes_min: u64) -> Option<Cut> {
    let [newest, .., oldest] = inputs else { return None };
    let (first, last) = range_of(newest.meta()).into_inner();
    let fills_gap = newest.meta().file_bytes >= bytes_min
        && first.cf == last.cf
        && last.user_key.len() < KEY_BYTES_MAX
        && oldest.meta().props.smallest.as_ref() < first
        && oldest.blocks_in(first, Some(last.user_key)).is_ok_and(|blocks| blocks.len() <= 2);
    fills_gap
        .then(|| Cut { key: KeyBuf { cf: last.cf, user_key: [last.user_key, &[0]].concat() }, bytes_min })
}
