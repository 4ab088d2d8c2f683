//! Reads by position, and per-segment record indexes.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use nokv_formats::crc::{crc32c, extend};
use nokv_formats::walfs::{
    Ahead, FLAG_SEALED, FRAME_HEAD_BYTES, HEADER_BYTES, IndexEntry, Position, SHORT_HEAD, SegmentHeader,
    decode_index, frame_len, index_file_name, segment_file_name,
};

use super::log::{LastRead, Log};
use super::point_reader::PointReader;
use super::reader::LogReader;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::Arc;
use crate::vfs::{OpenMode, Vfs, VfsFile, join};
use crate::wal::survey::{SegmentInfo, read_segment};
use crate::wal::tail::index_of;
use crate::wal::window::READ_BYTES_MIN;

impl<V: Vfs> Log<V> {
    /// A sealed segment's record offsets, from its index file if valid and otherwise from a scan.
    ///
    /// # Errors
    /// No such segment, or it is not sealed; or [`Error::Corrupt`].
    pub fn index(&self, segment: u32) -> Result<Vec<IndexEntry>> {
        match self.extent(segment) {
            None => Err(Error::InvalidArgument(alloc::format!("no segment {segment} in the log"))),
            Some(info) if !info.sealed => {
                Err(Error::InvalidArgument(alloc::format!("segment {segment} is not sealed")))
            }
            Some(info) => self.index_entries_of(&info),
        }
    }

    /// The offsets of the first `info.entries` records of a segment.
    pub(super) fn index_entries_of(&self, info: &SegmentInfo) -> Result<Vec<IndexEntry>> {
        let mut bytes = Vec::new();
        if info.sealed
            && let Some(entries) = self.trusted_index(info, &mut bytes)
        {
            return Ok(entries);
        }
        let path = self.segment_path(info.number);
        read_segment(&self.fs, &path, &mut bytes)?;
        let mut entries = index_of(&bytes);
        let count = usize::try_from(info.entries).unwrap_or(usize::MAX);
        if entries.len() < count {
            return Err(Error::corrupt(
                path,
                HEADER_BYTES as u64,
                "the segment has fewer records than expected",
            ));
        }
        entries.truncate(count);
        Ok(entries)
    }

    /// The index file of a sealed segment, if it agrees with what is known of the segment.
    pub(super) fn trusted_index(&self, info: &SegmentInfo, bytes: &mut Vec<u8>) -> Option<Vec<IndexEntry>> {
        let path = join(&self.dir, &index_file_name(info.number, &self.ext));
        read_segment(&self.fs, &path, bytes).ok()?;
        let header = SegmentHeader {
            write_offset: info.end,
            entry_count: info.entries,
            flags: FLAG_SEALED,
            ..SegmentHeader::new(info.created_ns, info.first_log_index, info.marker)
        };
        decode_index(bytes, &header).ok()
    }

    pub(in crate::wal) fn segment_path(&self, segment: u32) -> String {
        join(&self.dir, &segment_file_name(segment, &self.ext))
    }

    /// A segment's path, formatted lazily for error messages.
    pub(in crate::wal) const fn path_of(&self, segment: u32) -> SegmentPath<'_, V> {
        SegmentPath { log: self, segment }
    }

    /// Where the records of a segment end.
    pub(super) fn end_of(&self, segment: u32) -> Result<u64> {
        self.reach(segment)
            .map(|reach| reach.end)
            .ok_or_else(|| Error::InvalidArgument(alloc::format!("no segment {segment} in the log")))
    }

    pub(super) fn open_segment(&self, segment: u32) -> Result<V::File> {
        let path = self.segment_path(segment);
        self.fs.open(&path, OpenMode::Read).at(IoOp::Open.name(), path)
    }

    /// The record at `position`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] where no record was appended, [`Error::Corrupt`] where one was and is
    /// damaged.
    pub fn read(&self, position: Position) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        self.read_into(position, &mut out)?;
        Ok(out)
    }

    /// Like [`Log::read`], but reuses a buffer.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn read_into(&self, position: Position, out: &mut Vec<u8>) -> Result<()> {
        loop {
            let epoch = self.readers.epoch();
            let found = self.read_once(position, epoch, out);
            // Retry after a concurrent truncation.
            if self.readers.epoch() == epoch {
                return found;
            }
        }
    }

    fn read_once(&self, at: Position, epoch: u64, out: &mut Vec<u8>) -> Result<()> {
        let end = self.end_of(at.segment)?;
        check_position(at, end)?;
        let known = self
            .last_read
            .lock()
            .as_ref()
            .filter(|l| l.segment == at.segment && l.epoch == epoch)
            .map(|l| Arc::clone(&l.file));
        let file = match known {
            Some(file) => file,
            None => {
                let file = Arc::new(self.open_segment(at.segment)?);
                let file_too = Arc::clone(&file);
                *self.last_read.lock() = Some(LastRead { segment: at.segment, epoch, file: file_too });
                file
            }
        };
        read_payload(&*file, &self.path_of(at.segment), at.offset, end, out)
    }

    /// Creates a reader for repeated reads by position. It buffers up to `window_bytes` plus one record.
    pub fn point_reader(&self, window_bytes: usize) -> PointReader<'_, V> {
        PointReader::new(self, window_bytes)
    }

    /// Reads from the first record on.
    pub fn reader(&self) -> LogReader<'_, V> {
        LogReader::new(self, None)
    }

    /// Reads from the record at `position` on; from the first on for [`Position::NIL`].
    pub fn reader_from(&self, position: Position) -> LogReader<'_, V> {
        LogReader::new(self, Some(position).filter(|position| !position.is_zero()))
    }

    /// Reads what follows the record at `position`.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn reader_after(&self, position: Position) -> Result<LogReader<'_, V>> {
        let payload = self.read(position)?;
        let len = frame_len(payload.len()).unwrap_or(0) as u64;
        Ok(LogReader::new(self, Some(Position { offset: position.offset.saturating_add(len), ..position })))
    }
}

/// See [`Log::path_of`].
pub(in crate::wal) struct SegmentPath<'l, V: Vfs> {
    log: &'l Log<V>,
    segment: u32,
}

impl<V: Vfs> fmt::Display for SegmentPath<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.log.segment_path(self.segment))
    }
}

/// May a record start at `at`, where the segment's records end at `end`?
pub(super) fn check_position(at: Position, end: u64) -> Result<()> {
    if at.offset < HEADER_BYTES as u64 || at.offset >= end || !at.offset.is_multiple_of(8) {
        return Err(Error::InvalidArgument(alloc::format!("no record at {at}")));
    }
    Ok(())
}

/// Reads the record at `offset`, which must lie before `limit`, so that `out` is its payload.
pub(super) fn read_payload<F: VfsFile>(
    file: &F,
    path: &dyn fmt::Display,
    offset: u64,
    limit: u64,
    out: &mut Vec<u8>,
) -> Result<()> {
    let damaged = |what| Error::corrupt(path, offset, alloc::format!("expected {what}"));
    let free_bytes = limit.saturating_sub(offset);
    crate::buffer::resize_zeroed(out, free_bytes.min(READ_BYTES_MIN) as usize);
    let read = match file.read_at(out, offset) {
        Ok(read) => read,
        // The unreadable bytes may be outside this record. Retry with only its header, which gives its
        // length.
        Err(_) => {
            out.truncate(FRAME_HEAD_BYTES);
            file.read_at(out, offset).at("read", path)?
        }
    };

    let head = match out.first_chunk() {
        Some(head) if read >= FRAME_HEAD_BYTES => match Ahead::read(*head, free_bytes) {
            Ahead::Frame(head) => head,
            Ahead::End => return Err(damaged("a record, found zeros")),
            Ahead::Damage(what) => return Err(damaged(what)),
        },
        _ => return Err(damaged(SHORT_HEAD)),
    };

    // Move the payload read so far to the front, then read the rest.
    let here = read.min(head.frame_len);
    out.copy_within(FRAME_HEAD_BYTES..here, 0);
    let here = here - FRAME_HEAD_BYTES;
    crate::buffer::resize_zeroed(out, head.frame_len - FRAME_HEAD_BYTES);
    if let Some(rest) = out.get_mut(here..).filter(|rest| !rest.is_empty()) {
        let wanted = rest.len();
        if file.read_at(rest, offset + (FRAME_HEAD_BYTES + here) as u64).at("read", path)? < wanted {
            return Err(damaged("a record that fits its segment"));
        }
    }

    let (payload, tail) = out.split_at_checked(head.payload_len).unwrap_or_default();
    let crc = extend(crc32c(&(head.payload_len as u32).to_le_bytes()), payload);
    head.check_tail(tail).and_then(|()| head.check_crc(crc)).map_err(damaged)?;
    out.truncate(head.payload_len);
    Ok(())
}
