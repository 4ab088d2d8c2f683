//! Commits a write that is too large for a memtable as tables. Other writers pause meanwhile, as for an
//! ingest.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. memtables flushed, preconditions checked | all earlier writes |
//! | b. large values and tables written and synced | garbage, and orphan tables that the open deletes |
//! | c. the [commit](super::markers) of the tables and value-log segments | all of them, or none |
//!
//! Each table has two seqs of its own, one for deletes and one for puts, so level 0 keeps its order and a
//! repair needs no manifest. Range deletes come first, in a table with one seq. All are published at once.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use nokv_formats::batch::Op;
use nokv_formats::{EntryRef, Kind, NEVER, Seq, Version};

use crate::compact::run::Outputs;
use crate::engine::space::FULLER_THAN_IT_SEEMED;
use crate::engine::tree::outputs::NewTables;
use crate::engine::writes::separate::Separator;
use crate::engine::{Engine, WritePause};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::range_set::RangeSet;
use crate::vfs::Vfs;
use crate::write::WriteBatch;

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Whether `ops`, which are encoded in `bytes`, can be committed as a batch.
    pub fn fits_memtable<'a>(&self, ops: impl Iterator<Item = Op<'a>>, bytes: usize) -> bool {
        // A pointer can be longer than its value, but not by this factor.
        bytes <= self.options.memtable_bytes / 16
            || Separator::new(self).bytes_after(ops, bytes) <= self.options.memtable_bytes
    }
}

impl<V: Vfs, I: MemIndex> WritePause<'_, V, I> {
    /// Commits the range deletes of `head` and then `ops` durably, if the preconditions of `head` hold.
    /// Returns the last seq. The operations are puts and deletes in key order, encoded in `bytes`. A put may
    /// be followed by the delete of its key that preceded it.
    ///
    /// # Errors
    /// [`Error::Busy`] while another thread flushes; [`Error::Conflict`]; an I/O error. A full
    /// disk commits nothing.
    pub fn commit_as_tables<'a>(
        &self,
        ops: impl Iterator<Item = Op<'a>>,
        bytes: usize,
        head: &WriteBatch,
    ) -> Result<Seq> {
        self.commit_ops(ops, bytes, head).inspect_err(|error| self.engine.note_write_error(error, bytes))
    }

    fn commit_ops<'a>(
        &self,
        ops: impl Iterator<Item = Op<'a>>,
        bytes: usize,
        head: &WriteBatch,
    ) -> Result<Seq> {
        let engine = self.engine;
        let (first, ticket) = self.flush()?;
        engine.check_preconditions(ticket, head, first, &[])?;
        engine.check_deadline(head, first)?;
        engine.check_free_space(bytes as u64)?;

        // GC must not remove the segments of these values before the tables that point to them are installed.
        let _in_flight = engine.register_in_flight();
        let stamp = engine.reserve_stamp();
        let mut outputs = NewTables::new(engine, (first, first));
        let mut separator = Separator::new(engine);
        let mut tally = engine.counters.tally();
        let written = self.write_range_deletes(head, first, &mut outputs).and_then(|next| {
            self.write_tables(ops.inspect(|op| tally.op(op.key.cf)), next, &mut separator, &mut outputs)
        });
        separator.finish();

        if written.as_ref().is_err_and(Error::is_no_space) {
            // Delete the tables first, so that the measurement counts their space as free.
            drop(outputs);
            return if engine.learn_from_no_space(stamp) { Err(FULLER_THAN_IT_SEEMED) } else { written };
        }
        let last = written?;

        // Read time is held only from here, because writing the tables can take seconds.
        let _time_hold = engine.check_deadline(head, first)?;

        // ORDER: values are durable before the edit that adds their pointers.
        let segments = engine.sync_values()?;
        let tables = outputs.commit().inspect_err(|error| engine.health.poison_if_fatal(error))?;

        let mut install = engine.install.lock();
        let mut edits = Vec::new();
        engine.value_segments().push_edits(&install, &segments, &mut edits);
        engine.commit_tables(&mut install, &tables, edits, last, ticket)?;

        tally.done(bytes);
        engine.counters.shared.flushed_bytes.add(tables.iter().map(|table| table.file_bytes).sum());
        Ok(last)
    }

    /// Writes the deletes of `head` into a table with the seq `seq`, if there are any. Returns the next seq.
    fn write_range_deletes(
        &self,
        head: &WriteBatch,
        seq: Seq,
        outputs: &mut NewTables<'_, V, I>,
    ) -> Result<Seq> {
        if head.is_empty() {
            return Ok(seq);
        }
        // Writers are paused, so the short ends need no precondition.
        let short = self.engine.shortened(head)?;
        let head = short.as_ref().map_or(head, |(short, _)| short);

        let mut ranges = RangeSet::new();
        let mut last_keys = BTreeSet::new();
        for Op { kind, key, value: end, .. } in head.iter() {
            match kind {
                Kind::RangeDelete if key.user_key < end => ranges.insert(key.cf, key.user_key, end, seq),
                Kind::RangeDelete => {}
                _ => _ = last_keys.insert(key),
            }
        }

        let mut table = outputs.create()?;
        let kind = Kind::Delete;
        let delete = EntryRef { version: Version::MAX, seq, kind, meta: 0, expires_at: NEVER, value: &[] };
        last_keys.into_iter().try_for_each(|key| table.add(key, &delete))?;
        ranges.to_deletes().for_each(|range| table.add_range_delete(&range));
        outputs.finished(table.finish()?)?;
        Ok(Seq(seq.0 + 1))
    }

    /// Writes `ops` into tables with seqs from `first` on. Returns the last seq that the tables use.
    fn write_tables<'a>(
        &self,
        ops: impl Iterator<Item = Op<'a>>,
        first: Seq,
        separator: &mut Separator<'_, V, I>,
        outputs: &mut NewTables<'_, V, I>,
    ) -> Result<Seq> {
        let mut ops = ops.peekable();
        let mut next = first;
        let table_bytes = self.engine.table_bytes();
        let metadata_bytes = self.engine.metadata_bytes_max();
        while ops.peek().is_some() {
            let deleted_at = next;
            let put_at = Seq(next.0 + 1);
            outputs.seqs = (deleted_at, put_at);
            next = Seq(put_at.0 + 1);

            // A full table still takes the operations on its last key, so that no key straddles two tables.
            let mut table = outputs.create()?;
            while let Some(op) = ops.next_if(|op| {
                (table.estimated_bytes() < table_bytes && table.metadata_bytes() < metadata_bytes)
                    || table.last_key().is_none_or(|last| last == op.key)
            }) {
                separator.pass(&op, |&Op { kind, key, version, meta, expires_at, value }| {
                    let seq = if kind.has_value() { put_at } else { deleted_at };
                    table.add(key, &EntryRef { version, seq, kind, meta, expires_at, value })
                })??;
            }
            outputs.finished(table.finish()?)?;
        }
        Ok(outputs.seqs.1)
    }
}
