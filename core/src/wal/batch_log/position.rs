//! Reads batches by WAL position, and checks whether a position is a batch boundary.
//!
//! A call fails if its segment is deleted meanwhile.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::envelope::{ENVELOPE_BYTES, Envelope};
use nokv_formats::walfs::{FRAME_HEAD_BYTES, HEADER_BYTES, Position, segment_file_name};

use super::{BatchLog, SEGMENT_EXT};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::{Frames, ParsedFrame};
use crate::vfs::{OpenMode, Vfs, VfsFile, join};

impl<V: Vfs> BatchLog<V> {
    /// Whether `at` is the start of a batch or the end of a segment's records. The caller must prevent
    /// segment deletion.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn is_batch_boundary(&self, at: Position) -> Result<bool> {
        let Some(info) = self.tail.state().info_of(at.segment) else { return Ok(false) };
        if at.offset == info.end || at.offset == HEADER_BYTES as u64 {
            return Ok(true);
        }
        if at.offset > info.end || !at.offset.is_multiple_of(8) {
            return Ok(false);
        }
        let path = self.segment_path(at.segment);
        let file = self.tail.fs.open(&path, OpenMode::Read).at(IoOp::Open.name(), &path)?;
        let mut bytes = [0; FRAME_HEAD_BYTES + ENVELOPE_BYTES];
        let read = file.read_at(&mut bytes, at.offset).at("read", &path)?;
        let payload = bytes.get(FRAME_HEAD_BYTES..read).unwrap_or_default();
        // A record stores its own position, so payload bytes are not mistaken for a record start.
        Ok(Envelope::decode(payload).is_ok_and(|(envelope, _)| {
            envelope.at == at && envelope.part == 0 && envelope.db_id == self.db_id
        }))
    }

    /// The sections of the batch that starts at `at`, as [`nokv_formats::envelope::Sections`] reads them.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if no valid batch starts there; I/O errors.
    pub(crate) fn body_at(&self, at: Position) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        let mut position = at;
        let mut part = 0;
        loop {
            let path = self.segment_path(position.segment);
            let mut frames = Frames::open(&self.tail.fs, &path)?;
            let (is_last, chunk, _) = self.part_at(&mut frames, &path, position, part)?;
            body.extend_from_slice(chunk);
            if is_last {
                return Ok(body);
            }
            // Each further part starts a segment.
            position = Position { segment: position.segment.saturating_add(1), offset: HEADER_BYTES as u64 };
            part += 1;
        }
    }

    /// Visits the bodies of the batches of one segment, from the one at `from` to the one at offset `last`.
    /// It holds one batch in memory at a time. The segment may be deleted or recycled meanwhile, because each
    /// record names its position.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a batch is missing or damaged; errors from `visit`; I/O errors.
    pub(crate) fn visit_bodies(
        &self,
        from: Position,
        last: u64,
        visit: &mut dyn FnMut(Position, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let path = self.segment_path(from.segment);
        let mut frames = Frames::open(&self.tail.fs, &path)?;
        let mut at = from;
        while at.offset <= last {
            let (is_whole, chunk, end) = self.part_at(&mut frames, &path, at, 0)?;
            if is_whole {
                visit(at, chunk)?;
            } else {
                visit(at, &self.body_at(at)?)?;
            }
            at.offset = end;
        }
        Ok(())
    }

    /// Reads one part of a batch. Returns whether it is the last, its bytes, and the offset after it.
    fn part_at<'f>(
        &self,
        frames: &'f mut Frames<V::File>,
        path: &str,
        at: Position,
        part: u32,
    ) -> Result<(bool, &'f [u8], u64)> {
        let corrupt = || Error::corrupt(path, at.offset, "expected a whole batch of this database");
        let ParsedFrame::Record(found) = frames.parse_at(at.offset)? else { return Err(corrupt()) };
        let payload = frames.payload(&found)?.ok_or_else(corrupt)?;
        let (envelope, chunk) =
            Envelope::decode(payload).map_err(|m| Error::malformed(path, at.offset, m))?;
        if (envelope.at, envelope.part, envelope.db_id) != (at, part, self.db_id) {
            return Err(corrupt());
        }
        Ok((envelope.last_part, chunk, found.end))
    }

    fn segment_path(&self, segment: u32) -> String {
        join(&self.tail.config.dir, &segment_file_name(segment, SEGMENT_EXT))
    }
}
