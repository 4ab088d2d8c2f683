//! Reads recent writes from the WAL, for followers and backups.

use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::batch::{Op, Ops};
use nokv_formats::envelope::SECTION_BATCH;
use nokv_formats::{Kind, Seq, ValuePtr};

use crate::engine::Engine;
use crate::engine::writes::markers::Marker;
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::vfs::Vfs;
use crate::wal::BatchLogRecord;
use crate::write::WriteBatch;

/// The fraction of a WAL segment that is retained for followers, unless the host sets a size.
const DEFAULT_RETAINED_SHARE: u64 = 4;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Adds `op`, with its value in place of a pointer to it.
    fn push_resolved(&self, batch: &mut WriteBatch, op: &Op<'_>) -> Result<()> {
        if op.kind != Kind::Pointer {
            return batch.push(op);
        }
        let ptr = ValuePtr::decode(op.value).map_err(|m| Error::malformed("log record", 0, m))?;
        let value = self
            .vlog
            .read(&ptr, op.key, op.version)
            .inspect_err(|error| self.note_value_error(&ptr, error))?;
        batch.push(&Op { kind: Kind::Put, value: &value, ..*op })
    }

    /// Whether value-log GC removed the segment that a flushed `op` points to. WAL records can outlive their
    /// values.
    fn was_collected(&self, op: &Op<'_>, seq: Seq) -> bool {
        let Ok(ptr) = ValuePtr::decode(op.value) else { return false };
        let is_there = |s: &crate::vlog::SegmentInfo| (s.bucket, s.segment) == (ptr.bucket, ptr.segment);
        op.kind == Kind::Pointer && seq <= self.flushed_seq() && !self.vlog.segments().iter().any(is_there)
    }

    /// Keeps the newest `bytes` of the log after they are flushed, and makes [`Engine::changes_since`] fail
    /// instead of omitting a write.
    #[doc(hidden)]
    pub fn retain_log(&self, bytes: u64) {
        self.wal.retention.state(bytes);
    }

    /// Returns the published writes after `since` in commit order, each record with the seq of its first
    /// operation. Value pointers are resolved. Batches that bypassed the WAL are omitted.
    ///
    /// The call returns all changes at once, so use it only for short gaps.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the log does not go back to `since` any more, or if a later ingest or
    /// transaction was committed as tables: start from a checkpoint.
    pub fn changes_since(&self, since: Seq) -> Result<Vec<(Seq, WriteBatch)>> {
        self.health.check_open()?;
        let Some(batch_log) = self.wal.log() else {
            return Err(Error::InvalidArgument("a read-only database has no log to follow".to_string()));
        };

        let needs_all =
            self.wal.retention.note_follower(self.options.wal_segment_bytes / DEFAULT_RETAINED_SHARE);
        let published = self.published();
        if needs_all && since > published {
            return Err(Error::InvalidArgument(alloc::format!(
                "seq {since} is beyond the last write, {published}"
            )));
        }
        if since >= published {
            return Ok(Vec::new());
        }

        let too_old = || Error::InvalidArgument(alloc::format!("the log no longer contains seq {since}"));
        // Keeps the values of the live entries from being deleted during the read.
        let _view = self.view();
        let (log, from) = batch_log.seek(Seq(since.0 + 1))?.ok_or_else(too_old)?;

        let mut changes: Vec<(Seq, WriteBatch)> = Vec::new();
        let mut table_commit = None;
        log.visit(from, &mut |record: &BatchLogRecord<'_>| {
            let mut seq = record.first_seq;
            // If the seq of a marker is used again, its commit failed.
            if table_commit == Some(seq) {
                table_commit = None;
            }
            if Marker::of(record) == Some(Marker::Intent) && seq > since && seq <= published {
                table_commit.get_or_insert(seq);
            }

            let mut batch = WriteBatch::new();
            let mut first = None;
            for section in record.sections() {
                let section = section.map_err(|m| Error::malformed("log record", record.start.offset, m))?;
                if section.kind != SECTION_BATCH {
                    continue;
                }
                for op in Ops::new(section.bytes) {
                    let op = op.map_err(|m| Error::malformed("log record", record.start.offset, m))?;
                    if seq > since && seq <= published {
                        first.get_or_insert(seq);
                        match self.push_resolved(&mut batch, &op) {
                            Err(_) if self.was_collected(&op, seq) => return Err(too_old()),
                            pushed => pushed?,
                        }
                    }
                    seq = Seq(seq.0 + 1);
                }
            }
            changes.extend(first.map(|first| (first, batch)));
            Ok(())
        })?;

        // Each seq is one operation, so a lower count means that the log lacks a write.
        let count: u64 = changes.iter().map(|(_, batch)| batch.len() as u64).sum();
        match table_commit {
            Some(seq) => Err(Error::InvalidArgument(alloc::format!(
                "the ingest or transaction at seq {seq} was too large for the log: start again from a snapshot or a checkpoint"
            ))),
            None if needs_all && count != published.0 - since.0 => {
                Err(Error::InvalidArgument(alloc::format!(
                    "a write or a repair after seq {since} bypassed the log: start again from a snapshot or a checkpoint"
                )))
            }
            None => Ok(changes),
        }
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Keeps the writes after `seq` readable for a backup, in at most `bytes` of log and values. The backup
    /// must be the only follower. [`Seq::MAX`] and 0 end the retention.
    pub fn retain_changes(&self, seq: Seq, bytes: u64) {
        self.keep_for_backup(seq, bytes);
        self.wal
            .retention
            .release_before(self.wal.log().map_or(0, |log| log.segment_of(Seq(seq.0.saturating_add(1)))));
    }

    /// Returns the consecutive operations after `since`, up to the published seq `until`. Stops after
    /// `bytes`, even within a commit, and before the first operation that the log lacks.
    pub fn read_changes(&self, since: Seq, until: Seq, bytes: usize) -> Result<WriteBatch> {
        self.read_changes_omitting(since, until, bytes, &|_, _| false)
    }

    /// As [`Engine::read_changes`]. If `omits` is true for a seq and its pointer, that pointer is not
    /// resolved.
    pub fn read_changes_omitting(
        &self,
        since: Seq,
        until: Seq,
        bytes: usize,
        omits: &dyn Fn(Seq, &[u8]) -> bool,
    ) -> Result<WriteBatch> {
        let mut batch = WriteBatch::new();
        let mut next = since.0 + 1;
        let found = match self.wal.log() {
            Some(log) if since < until => log.seek(Seq(next))?,
            _ => None,
        };
        let Some((log, from)) = found else { return Ok(batch) };

        log.visit_while(from, &mut |record| {
            let mut seq = record.first_seq.0;
            let malformed = |m| Error::malformed("log record", record.start.offset, m);
            for section in record.sections() {
                let section = section.map_err(malformed)?;
                for op in Ops::new(if section.kind == SECTION_BATCH { section.bytes } else { &[] }) {
                    let op = op.map_err(malformed)?;
                    if seq == next && op.kind == Kind::Pointer && omits(Seq(seq), op.value) {
                        batch.push(&op)?;
                        next += 1;
                    } else if seq == next {
                        match self.push_resolved(&mut batch, &op) {
                            Err(_) if self.was_collected(&op, Seq(seq)) => return Ok(false),
                            pushed => pushed?,
                        }
                        next += 1;
                    }

                    // `seq > next` is a gap: the log lacks the next operation.
                    if seq > next || next > until.0 || batch.bytes() >= bytes {
                        return Ok(false);
                    }
                    seq += 1;
                }
            }
            Ok(true)
        })?;
        Ok(batch)
    }
}
