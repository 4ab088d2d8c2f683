//! The write-ahead log of a store: one segment for each memtable.
//!
//! A segment is only appended to, which suits flash: it is not preallocated, and its header never changes.
//! Each record says that all records before it were durable, so recovery can tell corruption from a torn last
//! record. A segment with a torn end, or one that the engine has written to, takes no more records; the next
//! write flushes and starts a new one.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::batch::Ops;
use nokv_formats::envelope::{ENVELOPE_BYTES, Envelope, SECTION_BATCH, SECTION_HEAD_BYTES, encode_section};
use nokv_formats::walfs::{
    FRAME_OVERHEAD_BYTES, HEADER_BYTES, Position, SegmentHeader, begin_frame, finish_frame,
    parse_segment_file_name, segment_file_name,
};
use nokv_formats::{CfId, Kind, NEVER, Seq, Version};

use super::Batch;
use super::files::{Files, WINDOW_BYTES, needs_engine};
use super::manifest::Manifest;
use super::memtable::Memtable;
use crate::engine::{Marker, WAL_DIR, list_or_empty};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{OpenMode, Vfs, VfsFile, join};
use crate::wal::batch_log::{SEGMENT_EXT, replay_with_window};
use crate::wal::tail::write_whole;
use crate::wal::{BatchLogConfig, BatchLogRecord, RecoverFrom, is_own_file_name};

const HEADER: SegmentHeader = SegmentHeader::new(0, 0, 0);
/// What a record adds to its batch, with the longest padding.
const RECORD_OVERHEAD_BYTES: usize = FRAME_OVERHEAD_BYTES + ENVELOPE_BYTES + SECTION_HEAD_BYTES + 8;

pub(super) struct Log<V: Vfs> {
    db_id: u64,
    /// `None` if the segment takes no more records.
    file: Option<V::File>,
    path: String,
    /// The position after the last record; segment 0 before the first write of a database.
    end: Position,
    next_record: u64,
}

impl<V: Vfs> Log<V> {
    pub fn at(files: &Files<V>, db_id: u64, end: Position) -> Self {
        let path = join(&files.path(WAL_DIR), &segment_file_name(end.segment, SEGMENT_EXT));
        Self { db_id, file: None, path, end, next_record: 1 }
    }

    /// Fills `memtable` with what no table holds, and gives the last seq. Writes nothing.
    pub fn replay(files: &Files<V>, manifest: &Manifest<V>, memtable: &mut Memtable) -> Result<(Self, Seq)> {
        let dir = files.path(WAL_DIR);
        let tree = &manifest.tree;
        let db_id = manifest.db_id();
        let mut last_seq = tree.last_seq;
        if tree.wal_floor == 0 {
            if list_or_empty(&files.fs, &dir)?.iter().any(|entry| entry.size > HEADER_BYTES as u64) {
                let what = "a log exists, but its start is not recorded: the end of the manifest is lost";
                return Err(Error::corrupt(&dir, 0, what));
            }
            return Ok((Self::at(files, db_id, Position::NIL), last_seq));
        }

        let clean_end = manifest.clean_end();
        let from = RecoverFrom { floor_segment: tree.wal_floor, clean_end, end_before: None };
        let mut next_record = 1;
        let mut visit = |record: BatchLogRecord<'_>| {
            Marker::check(&record, tree.flushed_seq, &dir)?;
            next_record = record.record_no + 1;
            last_seq = last_seq.max(apply(&record, tree.flushed_seq, &dir, memtable)?);
            Ok(())
        };
        let config = BatchLogConfig { segment_bytes: 0, db_id };
        let report = replay_with_window(&files.fs, &dir, config, from, WINDOW_BYTES, &mut visit)?;
        let mut log = Self { next_record, ..Self::at(files, db_id, report.end) };

        // Appends may continue only in the floor segment, and only if its file is unshared and ends with the
        // last record.
        let name = segment_file_name(log.end.segment, SEGMENT_EXT);
        let ends_there = list_or_empty(&files.fs, &dir)?
            .iter()
            .any(|entry| entry.name == *name && entry.size == log.end.offset && entry.links == 1);
        if !V::HAS_RAW_STORE && ends_there && report.cut.is_none() && log.end.segment == tree.wal_floor {
            let file = files.fs.open(&log.path, OpenMode::ReadWrite).at(IoOp::Open.name(), &log.path)?;
            let mut header = [0; HEADER_BYTES];
            file.read_exact_at(&mut header, 0).at("read", &log.path)?;
            log.file = (header == HEADER.to_bytes()).then_some(file);
        }
        Ok((log, last_seq))
    }

    /// Creates the next segment, durably. It counts once the manifest's floor names it.
    pub fn create_next(&self, files: &Files<V>) -> Result<Self> {
        let segment = self.end.segment.checked_add(1);
        let segment = segment.ok_or_else(|| Error::read_only("the log is out of segment numbers"))?;
        let mut next = Self::at(files, self.db_id, Position::start_of(segment));
        write_whole(&files.fs, &next.path, &HEADER.to_bytes())?;
        files.sync_dir(&files.path(WAL_DIR))?;
        next.file = Some(files.fs.open(&next.path, OpenMode::ReadWrite).at(IoOp::Open.name(), &next.path)?);
        Ok(next)
    }

    pub const fn segment(&self) -> u32 {
        self.end.segment
    }

    pub const fn bytes(&self) -> u64 {
        self.end.offset
    }

    pub const fn accepts_appends(&self) -> bool {
        self.file.is_some()
    }

    /// Makes what was replayed durable: the last process may have died before its sync.
    pub fn sync(&self) -> Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.sync().at(IoOp::Sync.name(), &self.path))
    }

    /// Appends `batch`, whose seqs follow `last_seq`, and syncs it.
    pub fn append(&mut self, last_seq: Seq, batch: &Batch) -> Result<()> {
        if last_seq >= Seq::BATCH_START_MAX {
            return Err(Error::read_only("sequence numbers are exhausted"));
        }
        let frame = record(self.db_id, self.end, self.next_record, last_seq, batch);
        let file = self.file.take().ok_or(Error::Closed)?;
        append_synced(&file, &self.path, self.end.offset, &frame).map_err(|error| {
            let is_final = error.is_no_space() || matches!(error, Error::OutcomeUnknown(_));
            if is_final { error } else { Error::OutcomeUnknown(error.to_string()) }
        })?;
        self.file = Some(file);
        self.end.offset += frame.len() as u64;
        self.next_record += 1;
        Ok(())
    }

    /// Removes the segments that hold no needed record.
    pub fn sweep(&self, files: &Files<V>, floor: u32) -> Result<()> {
        let is_needed = |number| (floor..=self.end.segment).contains(&number);
        files.remove(&files.path(WAL_DIR), &|name| {
            is_own_file_name(name, SEGMENT_EXT)
                && !parse_segment_file_name(name, SEGMENT_EXT).is_some_and(is_needed)
        })
    }
}

/// The frame of `batch`, whose seqs follow `last_seq`.
fn record(db_id: u64, at: Position, record_no: u64, last_seq: Seq, batch: &Batch) -> Vec<u8> {
    let envelope = Envelope {
        part: 0,
        last_part: true,
        db_id,
        at,
        record_no,
        first_seq: Seq(last_seq.0 + 1),
        durable: at,
    };
    let mut frame = Vec::with_capacity(batch.encoded.len() + RECORD_OVERHEAD_BYTES);
    begin_frame(&mut frame);
    frame.extend_from_slice(&envelope.to_bytes());
    encode_section(SECTION_BATCH, 0, &batch.encoded, &mut frame);
    finish_frame(&mut frame, 0);
    frame
}

/// Appends a frame to a log or manifest that ends at `end`. After an error the file must take no more frames.
pub(super) fn append_synced(file: &dyn VfsFile, path: &str, end: u64, frame: &[u8]) -> Result<()> {
    file.write_at(frame, end).at(IoOp::Write.name(), path)?;
    file.sync().at(IoOp::Sync.name(), path).map_err(|error| {
        // A cache may go on showing bytes that it failed to write, and the next open would append behind
        // them.
        let is_removed = file.set_len(end).is_ok();
        // A full storage promises that nothing was written, so the removal must be durable.
        let is_unknown = error.is_no_space() && !(is_removed && file.sync().is_ok());
        if is_unknown { Error::OutcomeUnknown(error.to_string()) } else { error }
    })
}

/// Applies the operations of `record` that are newer than `flushed`, and gives the seq of its last one.
fn apply(record: &BatchLogRecord<'_>, flushed: Seq, dir: &str, memtable: &mut Memtable) -> Result<Seq> {
    let malformed = |m| Error::malformed(dir, record.start.offset, m);
    let mut seq = record.first_seq.0;
    for section in record.sections() {
        let section = section.map_err(malformed)?;
        if section.kind != SECTION_BATCH {
            return Err(needs_engine(dir));
        }
        for op in Ops::new(section.bytes) {
            let op = op.map_err(malformed)?;
            if seq > flushed.0 {
                let is_plain = (op.key.cf, op.version, op.meta, op.expires_at)
                    == (CfId::DEFAULT, Version::MAX, 0, NEVER);
                if !is_plain || !matches!(op.kind, Kind::Put | Kind::Delete) {
                    return Err(needs_engine(dir));
                }
                memtable.apply(&op);
            }
            seq += 1;
        }
    }
    Ok(Seq(seq.saturating_sub(1)))
}
