//! Commits a transaction: as a batch, or as tables if it is too large for a memtable.

use std::time::Instant;

use nokv_core::engine::Stall;
use nokv_core::formats::{CfId, Seq};
use nokv_core::write::WriteBatch;
use nokv_core::{Error, MemIndex, Result, Vfs};

use super::row::Row;
use super::state::Reads;
use super::write_set::WriteSet;
use super::{ScannedRange, Transaction};
use crate::{Db, WriteOptions};

impl<V: Vfs, I: MemIndex> Transaction<'_, V, I> {
    /// Commits the transaction. A read-only transaction always succeeds, because it read one consistent
    /// snapshot.
    ///
    /// # Errors
    /// [`Error::Conflict`] if a key or a range that it read has changed or expired; otherwise as [`Db::write`].
    pub fn commit(mut self, options: &WriteOptions) -> Result<Seq> {
        self.commit_with(options, std::mem::take)
    }

    /// Like [`Transaction::commit`], but may be called again after `DeadlineExceeded`. Drop the transaction
    /// after any other result.
    #[doc(hidden)]
    pub fn try_commit(&mut self, options: &WriteOptions) -> Result<Seq> {
        self.commit_with(options, |head| head.clone())
    }

    /// Commits the buffered writes. `take` moves or clones the head, depending on whether the commit
    /// may be repeated.
    fn commit_with(
        &mut self,
        options: &WriteOptions,
        take: fn(&mut WriteBatch) -> WriteBatch,
    ) -> Result<Seq> {
        let bytes = self.state.lock().writes.size().bytes as usize;
        if bytes == 0 && self.head.is_empty() {
            return Ok(self.snapshot.seq());
        }
        self.require_reads_unchanged()?;

        // Choose by size: tables if the writes cannot fit a memtable, the value log if only their large
        // values are too much, and otherwise one batch.
        let state = self.state.lock();
        let short_head = self.db.inner.engine.shortened(&self.head)?;
        let head = short_head.as_ref().map_or(&self.head, |(short, _)| short);
        let bytes = bytes + head.bytes();
        let ops = || head.iter().chain(state.writes.rows().flat_map(Row::ops));
        // Only a batch keeps the rows of the Redis server in step.
        let is_of_redis = self.db.has_redis_keys(CfId::DEFAULT) && ops().any(|op| op.key.cf == CfId::DEFAULT);
        if !is_of_redis && !self.db.inner.engine.fits_memtable(ops(), bytes) {
            return self.db.commit_as_tables(&state.writes, &self.head, options.deadline);
        }
        let mut batch = take(&mut self.head);
        let mut rows = Vec::from_iter(state.writes.rows());
        rows.sort_unstable_by_key(|row| row.stamp());
        if !is_of_redis && bytes > self.db.options().mem_table_bytes {
            self.db.check_families(&state.writes, &batch)?;
            return self.db.commit_separated(&batch, &rows, bytes, options);
        }

        for op in rows.into_iter().flat_map(Row::ops) {
            batch.push(&op)?;
        }
        debug_assert!(short_head.is_some() || batch.bytes() == bytes);
        drop(state);
        self.db.write(batch, options)
    }

    /// Moves the read set into the preconditions.
    fn require_reads_unchanged(&mut self) -> Result<()> {
        let since = self.snapshot.seq();
        let reads = &mut self.state.lock().reads;
        while let Some(key) = self.unread.last() {
            // The drop of its family is a conflict, which the write reports.
            reads.note_expiry(self.snapshot.expiry_in_any_family(key.cf, &key.user_key)?.flatten());
            reads.keys.extend(self.unread.pop());
        }

        let Reads { keys, ranges, expires_at } = std::mem::take(reads);
        for key in keys {
            self.head.require_unchanged(key.cf, &key.user_key, since);
        }
        for ScannedRange { cf, start, end } in ranges.0 {
            self.head.require_range_unchanged(cf, &start, end.as_deref(), since);
        }
        if let Some(at) = expires_at {
            self.head.require_before(at);
        }
        Ok(())
    }
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    fn check_families(&self, writes: &WriteSet, head: &WriteBatch) -> Result<()> {
        let of_rows = std::iter::successors(Some(CfId::DEFAULT), |cf| writes.family_after(*cf));
        of_rows.chain(head.iter().map(|op| op.key.cf)).try_for_each(|cf| self.check(cf))
    }

    /// Commits rows that fit a memtable only without their large values, which are never copied into the
    /// batch. The time for writing them does not count against the deadline.
    fn commit_separated(
        &self,
        head: &WriteBatch,
        rows: &[&Row],
        bytes: usize,
        options: &WriteOptions,
    ) -> Result<Seq> {
        let engine = &self.inner.engine;
        let (started, batch, _separated) = {
            let _admitted = self.inner.admission.admit(options.deadline)?;
            let _entered = self.enter()?;
            self.retry_while_busy(options.deadline, || {
                match engine.stall() {
                    Stall::Stop => return Err(Error::Busy("level 0 is full")),
                    _ if engine.is_paused() => return Err(Error::Busy("an ingest is in progress")),
                    _ => engine.poll_space_for(bytes)?,
                }
                let started = options.deadline.map(|_| Instant::now());
                let mut batch = head.clone();
                let separated =
                    engine.push_separated(&mut batch, rows.iter().flat_map(|row| row.ops()), bytes)?;
                Ok((started, batch, separated))
            })?
        };

        let deadline =
            options.deadline.zip(started).and_then(|(end, start)| end.checked_add(start.elapsed()));
        self.write(batch, &WriteOptions { deadline, ..*options })
    }

    /// Commits writes that are too large for a memtable, as SSTables. The deadline applies only to the wait
    /// for a turn. Once other writers are paused, the commit runs to its end.
    fn commit_as_tables(
        &self,
        writes: &WriteSet,
        head: &WriteBatch,
        deadline: Option<Instant>,
    ) -> Result<Seq> {
        let _admitted = self.inner.admission.admit(deadline)?;
        let _entered = self.enter()?;
        self.check_families(writes, head)?;
        let engine = &self.inner.engine;
        let bytes = writes.size().bytes as usize;
        let pause = self.retry_while_busy(deadline, || match engine.stall() {
            Stall::Stop => Err(Error::Busy("level 0 is full")),
            _ => engine.poll_space_for(bytes).and_then(|()| engine.pause_writes()),
        })?;
        let ops = || writes.rows().flat_map(|row| row.ops().rev());
        self.retry_while_busy(None, || pause.commit_as_tables(ops(), bytes, head))
    }
}
