//! Reads one segment file in order, also while it is written. Every record's checksum is checked.
//!
//! Each reader borrows a [`SegmentFile`] and is used by one thread. It keeps the file open, and prevents
//! deletion and truncation before its position.

use nokv_formats::walfs::{Position, frame_len};

use super::reader::{AHEAD_BYTES_MAX, Next, Record};
use super::readers::Slot;
use super::segment_file::SegmentFile;
use crate::error::{IoContext, IoOp, Result};
use crate::vfs::{OpenMode, Vfs};
use crate::wal::window::Window;

/// A sequential reader of one segment.
pub struct SegmentReader<'s, V: Vfs> {
    segment: &'s SegmentFile<V>,
    slot: Slot,
    /// The truncation epoch in which the cached state is valid.
    epoch: u64,
    at: Position,
    ordinal: u64,
    last: Option<Position>,
    file: Option<V::File>,
    window: Window,
}

impl<'s, V: Vfs> SegmentReader<'s, V> {
    pub(in crate::wal) fn new(segment: &'s SegmentFile<V>) -> Self {
        let at = Position::start_of(segment.info().number);
        let slot = segment.readers.enter(at);
        let epoch = segment.readers.epoch();
        Self { segment, slot, epoch, at, ordinal: 0, last: None, file: None, window: Window::default() }
    }

    /// Position of the record read last.
    pub const fn last_position(&self) -> Option<Position> {
        self.last
    }

    /// The next record. After the last, returns [`Next::End`] if the segment is sealed and
    /// [`Next::NoNewData`] otherwise.
    ///
    /// # Errors
    /// [`Error::Corrupt`](crate::Error::Corrupt) and I/O errors. The reader does not advance.
    #[expect(clippy::should_implement_trait, reason = "lends its buffer and can fail")]
    pub fn next(&mut self) -> Result<Next<'_>> {
        loop {
            let epoch = self.segment.readers.epoch();
            if epoch != self.epoch {
                // A truncation may have replaced the file.
                self.epoch = epoch;
                self.file = None;
                self.window.forget();
            }

            let info = self.segment.info();
            if self.at.offset >= info.end {
                return Ok(if info.sealed { Next::End } else { Next::NoNewData });
            }
            let file = match self.file.take() {
                Some(file) => file,
                None => {
                    let path = self.segment.path();
                    self.segment.fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?
                }
            };

            let read = match self.window.find(self.at.offset) {
                Some(payload) => Ok(payload),
                None => {
                    let span = self.at.offset..self.at.offset.saturating_add(AHEAD_BYTES_MAX);
                    self.window.read(&file, &self.segment.path(), self.at.offset, span, info.end)
                }
            };

            // Check for a truncation before a read error is reported, because it may be the cause.
            let len = read.as_ref().map_or(0, |payload| frame_len(payload.len()).unwrap_or(8)) as u64;
            let next = Position { offset: self.at.offset + len, ..self.at };
            if !self.slot.move_to(&self.segment.readers, epoch, next) {
                continue;
            }
            self.file = Some(file);
            let payload = read?;

            let first = info.first_log_index;
            let log_index = if first == 0 { 0 } else { first.saturating_add(self.ordinal) };
            let position = core::mem::replace(&mut self.at, next);
            self.ordinal += 1;
            self.last = Some(position);
            let payload = self.window.get(payload);
            return Ok(Next::Record(Record { position, log_index, payload }));
        }
    }
}

impl<V: Vfs> Drop for SegmentReader<'_, V> {
    fn drop(&mut self) {
        self.segment.readers.leave(&self.slot);
        // The next explicit removal reports any failure.
        if !crate::sync::is_unwinding() {
            let _ = self.segment.remove_if_pending();
        }
    }
}
