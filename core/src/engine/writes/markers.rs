//! The log records around a commit that arrives as tables: a large transaction or an ingest.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. [`Marker::Intent`] synced | an intent that the next record cancels, by starting at the same seq |
//! | b. one manifest edit {add tables, flushed seq} | the whole commit; the next open does step c |
//! | c. [`Marker::Receipt`] appended, before any later write | the same, and a log that proves it |
//!
//! A marker is a record of one or two empty batch sections, which every release replays as nothing.

use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::envelope::SECTION_BATCH;
use nokv_formats::manifest::Edit;
use nokv_formats::{Seq, TableMeta};

use crate::engine::state::is_transient;
use crate::engine::{Appending, Engine, Install};
use crate::error::{Error, Result};
use crate::index::MemIndex;
use crate::sync::Arc;
use crate::vfs::Vfs;
use crate::wal::{BatchLogRecord, Section};

const EMPTY: Section<'static> = Section { kind: SECTION_BATCH, group: 0, parts: &[] };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    /// A commit may start at the record's seq. A follower must not pass it.
    Intent,
    /// The manifest has durably recorded that tables hold all writes up to this seq.
    Receipt(Seq),
}

impl Marker {
    /// As [`Marker::of`], but fails if the record is the receipt of a commit that the manifest lacks.
    /// `flushed` is the manifest's flushed seq, and `manifest` is its path.
    pub(crate) fn check(record: &BatchLogRecord<'_>, flushed: Seq, manifest: &str) -> Result<Option<Self>> {
        let what = "the log confirms a commit of tables that are not listed: the end of the manifest is lost";
        match Self::of(record) {
            Some(Self::Receipt(committed)) if committed > flushed => Err(Error::corrupt(manifest, 0, what)),
            marker => Ok(marker),
        }
    }

    pub(in crate::engine) fn of(record: &BatchLogRecord<'_>) -> Option<Self> {
        let sections = record.sections().map_while(core::result::Result::ok);
        match sections.take_while(|section| section.kind == SECTION_BATCH && section.bytes.is_empty()).count()
        {
            0 => None,
            1 => Some(Self::Intent),
            _ => Some(Self::Receipt(Seq(record.first_seq.0.saturating_sub(1)))),
        }
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Commits `tables`, whose seqs follow all others and end at `last`. Writes are paused, and the files are
    /// durable.
    pub(in crate::engine) fn commit_tables(
        &self,
        install: &mut Install<V>,
        tables: &[Arc<TableMeta>],
        edits: Vec<Edit>,
        last: Seq,
        ticket: u64,
    ) -> Result<()> {
        // No other record may start at the intent's seq, unless the commit fails.
        let appending = self.appending.lock();
        let intent = self.append_sections(&appending, &[EMPTY]).and_then(|_| self.sync_log());
        // Their seqs will be used again. The next open deletes any table that remains.
        intent.inspect_err(|_| {
            tables.iter().for_each(|meta| _ = self.fs().unlink(&self.directory.table_path(meta.id)))
        })?;
        self.install_newest(install, tables, edits, last, ticket).map_err(|error| {
            match self.health.failure() {
                Some(_) => Error::OutcomeUnknown(error.to_string()),
                None => error,
            }
        })?;
        self.append_receipt(&appending)
    }

    /// Appends the receipt of a commit to the WAL. The manifest must have durably recorded that tables hold
    /// all writes.
    pub(in crate::engine) fn append_receipt(&self, appending: &Appending) -> Result<()> {
        match self.append_sections(appending, &[EMPTY, EMPTY]) {
            // The commit is durable and visible, so a full disk can no longer fail it.
            Err(error) if is_transient(&error) => {
                self.counters.background_error();
                Ok(())
            }
            appended => appended.map(drop),
        }
    }
}
