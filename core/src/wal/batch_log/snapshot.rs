//! Reads a fixed prefix of the WAL concurrently with appends and segment deletion.
//!
//! A [`LogSnapshot`] from [`super::BatchLog::snapshot`] keeps its files open, so deleted segments stay
//! readable. All its records are complete, so invalid data is an error, never a torn tail.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::envelope::Envelope;
use nokv_formats::walfs::{Found, HEADER_BYTES, Position, Scanner, segment_file_name};

use super::{BatchLogRecord, SEGMENT_EXT};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{OpenMode, Vfs, VfsFile, join};
use crate::wal::survey::SegmentInfo;

/// The log is read in windows of this size, or of what one record needs.
const WINDOW_BYTES: u64 = 1 << 20;

/// A point-in-time view of the WAL.
pub struct LogSnapshot<V: Vfs> {
    db_id: u64,
    segments: Vec<Open<V>>,
}

struct Open<V: Vfs> {
    number: u32,
    /// The end of its records when the snapshot was taken.
    end: u64,
    path: String,
    file: V::File,
}

/// A batch of which some parts were seen.
struct Partial {
    first: Envelope,
    next_part: u32,
    body: Vec<u8>,
}

impl<V: Vfs> LogSnapshot<V> {
    pub(super) fn open(fs: &V, dir: &str, db_id: u64, infos: Vec<SegmentInfo>) -> Result<Self> {
        let mut segments = Vec::with_capacity(infos.len());
        for info in infos {
            let path = join(dir, &segment_file_name(info.number, SEGMENT_EXT));
            let file = fs.open(&path, OpenMode::Read).at(IoOp::Open.name(), &path)?;
            segments.push(Open { number: info.number, end: info.end, path, file });
        }
        Ok(Self { db_id, segments })
    }

    /// Visits all complete batches that start at or after `from`, in order.
    ///
    /// # Errors
    /// [`Error::Corrupt`]; errors from `visit`; I/O errors.
    pub fn visit(
        &self,
        from: Position,
        visit: &mut dyn FnMut(&BatchLogRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        self.visit_while(from, &mut |record| visit(record).map(|()| true))
    }

    /// As [`LogSnapshot::visit`], until `visit` returns false.
    pub(crate) fn visit_while(
        &self,
        from: Position,
        visit: &mut dyn FnMut(&BatchLogRecord<'_>) -> Result<bool>,
    ) -> Result<()> {
        let mut bytes = Vec::new();
        let mut partial: Option<Partial> = None;
        let mut seen_any = false;
        for segment in &self.segments {
            if segment.number < from.segment || segment.end <= HEADER_BYTES as u64 {
                continue;
            }

            let start = if segment.number == from.segment { from.offset } else { 0 };
            let mut start = start.clamp(HEADER_BYTES as u64, segment.end);
            segment.read(start, WINDOW_BYTES, &mut bytes)?;
            let mut scanner = Scanner::starting_at(&bytes, 0);
            while start + (scanner.offset() as u64) < segment.end {
                let at = Position { segment: segment.number, offset: start + scanner.offset() as u64 };
                let damage = |what: &'static str| Error::corrupt(&segment.path, at.offset, what);
                let frame = match scanner.step() {
                    Found::Record(frame) => frame,
                    _ if start + (bytes.len() as u64) < segment.end => {
                        // The record may be cut off by the window. If it started the window, it needs a
                        // larger one.
                        let window = if at.offset == start { 2 * bytes.len() as u64 } else { WINDOW_BYTES };
                        start = at.offset;
                        segment.read(start, window, &mut bytes)?;
                        scanner = Scanner::starting_at(&bytes, 0);
                        continue;
                    }
                    Found::End => return Err(damage("expected records up to the end of the log")),
                    Found::Damage(m) => return Err(Error::malformed(&segment.path, start, m)),
                };

                let (envelope, chunk) = Envelope::decode(frame.payload)
                    .map_err(|m| Error::malformed(&segment.path, at.offset, m))?;
                if envelope.db_id != self.db_id || envelope.at != at {
                    return Err(damage("expected a record of this database that matches its position"));
                }
                let end = Position { segment: segment.number, offset: start + frame.end };

                // The rest of a batch that starts before `from`.
                if partial.is_none() && envelope.part != 0 && !seen_any {
                    continue;
                }
                seen_any = true;
                let expected = partial.as_ref().map_or(0, |p| p.next_part);
                if envelope.part != expected {
                    return Err(damage("expected the next part of a batch"));
                }

                if envelope.part == 0 && envelope.last_part {
                    if !visit(&record(&envelope, &envelope, end, chunk))? {
                        return Ok(());
                    }
                    continue;
                }

                let mut whole = partial.take().unwrap_or_else(|| Partial {
                    first: envelope,
                    next_part: 0,
                    body: Vec::new(),
                });
                whole.body.extend_from_slice(chunk);
                whole.next_part = whole.next_part.saturating_add(1);
                if envelope.last_part {
                    if !visit(&record(&whole.first, &envelope, end, &whole.body))? {
                        return Ok(());
                    }
                } else {
                    partial = Some(whole);
                }
            }
        }
        Ok(())
    }
}

fn record<'b>(first: &Envelope, last: &Envelope, end: Position, body: &'b [u8]) -> BatchLogRecord<'b> {
    BatchLogRecord { first_seq: first.first_seq, start: first.at, end, record_no: last.record_no, body }
}

impl<V: Vfs> Open<V> {
    /// Reads at most `window` bytes from `start` up to the snapshot's end offset.
    fn read(&self, start: u64, window: u64, buf: &mut Vec<u8>) -> Result<()> {
        let len = usize::try_from(window.min(self.end - start))
            .map_err(|_| Error::InvalidArgument(alloc::format!("{} does not fit in memory", self.path)))?;
        buf.clear();
        crate::buffer::resize_zeroed(buf, len);
        self.file.read_exact_at(buf, start).at("read", &self.path)
    }
}
