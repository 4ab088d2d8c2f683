//! Reads the replayable prefix of the WAL.

use alloc::vec::Vec;

use nokv_formats::Seq;
use nokv_formats::batch::{Op, Ops};
use nokv_formats::envelope::SECTION_BATCH;
use nokv_formats::walfs::Position;

use super::LogBounds;
use crate::engine::writes::markers::Marker;
use crate::engine::{RecordKind, WAL_DIR};
use crate::error::{Error, Result};
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::wal::{BatchLogConfig, BatchLogRecord, Cut, RecoverFrom, replay_read_only};

/// How a log ends.
#[derive(Debug, Clone, Default)]
pub(super) struct LogEnd {
    /// The end of the last delivered batch.
    pub end: Option<Position>,
    /// The position up to which the log is proved to have been durable. It is known only if the log can be
    /// replayed.
    pub durable_mark: Position,
    /// The torn tail that the next open truncates.
    pub cut: Option<Cut>,
    /// Why it cannot be replayed further, if opening would refuse it.
    pub corruption: Option<Error>,
    /// Batches delivered.
    pub batches: u64,
    /// Typed records in those batches.
    pub typed: u64,
    /// The first seq in the log.
    pub first_seq: Option<Seq>,
    /// The seq of its last [`Marker::Receipt`].
    pub flushed: Seq,
}

/// Delivers the operations of all whole batches, with seq and where the batch starts.
///
/// # Errors
/// Errors from `take`, and I/O errors. Corruption is reported in [`LogEnd`].
pub(super) fn read_log<V: Vfs>(
    fs: &V,
    dir: &str,
    db_id: u64,
    bounds: &LogBounds,
    take: &mut dyn FnMut(Position, &Op<'_>, Seq) -> Result<()>,
) -> Result<LogEnd> {
    let wal_dir = join(dir, WAL_DIR);
    // The size of new segments plays no part in reading.
    let config = BatchLogConfig { segment_bytes: 512, db_id };
    let clean_end = bounds.clean.as_ref().map(|c| Position { segment: c.wal_segment, offset: c.wal_offset });
    let from = RecoverFrom { floor_segment: bounds.floor, clean_end, end_before: None };

    // An error from `take` is kept apart, so that it is not mistaken for corruption of the log.
    let mut log = LogEnd::default();
    let mut taken: Result<()> = Ok(());
    let mut visit = |record: BatchLogRecord<'_>| {
        let (ops, typed) = decode(&record)?;
        log.typed += typed;
        if let Some(Marker::Receipt(seq)) = Marker::of(&record) {
            log.flushed = log.flushed.max(seq);
        }
        log.first_seq.get_or_insert(record.first_seq);
        for (seq, op) in (record.first_seq.0..).zip(&ops) {
            if let Err(error) = take(record.start, op, Seq(seq)) {
                taken = Err(error.clone());
                return Err(error);
            }
        }
        log.batches += 1;
        log.end = Some(record.end);
        Ok(())
    };

    let report = replay_read_only(fs, &wal_dir, config, from, &mut visit);
    taken?;
    match report {
        Ok(report) => {
            log.durable_mark = report.durable_mark;
            log.cut = report.cut;
        }
        Err(error @ Error::Corrupt { .. }) => log.corruption = Some(error),
        Err(Error::Io { source, file, .. }) if source.kind == IoErrorKind::NotFound => {
            log.corruption = Some(Error::missing(file, "the log is missing"));
        }
        Err(error) => return Err(error),
    }
    Ok(log)
}

/// All operations of a batch, or none, and how many typed records it has.
fn decode<'a>(record: &BatchLogRecord<'a>) -> Result<(Vec<Op<'a>>, u64)> {
    let malformed = |m| Error::malformed(alloc::format!("log record {}", record.start), 0, m);
    let mut ops = Vec::new();
    let mut typed = 0;
    for section in record.sections() {
        let section = section.map_err(malformed)?;
        if section.kind == SECTION_BATCH {
            for op in Ops::new(section.bytes) {
                ops.push(op.map_err(malformed)?);
            }
        } else if RecordKind::of(section.kind).is_some() {
            typed += 1;
        }
    }
    Ok((ops, typed))
}
