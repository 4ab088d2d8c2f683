//! Tails a log that another process writes, by polling its files. Writes nothing and takes no lock.
//!
//! 1. A record is returned once its frame is complete and its checksum matches. An incomplete record at the
//!    end is not an error: the writer may still be writing it.
//! 2. A segment is finished when it is sealed or the next segment holds a record, since records are written
//!    in order. The reader checks this first and then rereads the segment's end, so no record is skipped. A
//!    preallocated, empty segment does not finish its predecessor.
//! 3. In a finished segment, anything other than valid records up to its end is [`Error::Corrupt`].
//!
//! The caller must poll, because file notifications do not report another process's writes through a memory
//! map. Within one process, [`super::TailReader`] blocks instead.

use std::ops::Range;

use nokv_core::error::IoContext;
use nokv_core::formats::walfs::{
    FRAME_HEAD_BYTES, Found, HEADER_BYTES, Position, SegmentHeader, frame_at, frame_len,
    parse_segment_file_name, segment_file_name,
};
use nokv_core::vfs::{Anchor, IoErrorKind, OpenMode, Vfs, VfsFile, join};
use nokv_core::wal::Record;
use nokv_core::{Error, Result};

/// A polling reader for a log that another process writes. Writes nothing and takes no lock.
pub struct FileTail<V: Vfs> {
    fs: V,
    dir: String,
    ext: String,
    /// The log position (segment and offset) of the next frame to read. The segment number is 0 until the
    /// reader has found the first segment file.
    at: Position,
    /// The number of records in the current log segment that precede the read position.
    ordinal: u64,
    /// The log index of the current segment's first record; `None` until a record has been read from that
    /// segment.
    first_index: Option<u64>,
    open: Option<Open<V::File>>,
    buf: Vec<u8>,
    _anchor: Anchor,
}

struct Open<F> {
    segment: u32,
    path: String,
    file: F,
}

/// The result of reading a frame from a file that may be written concurrently.
enum FrameRead {
    Record(Range<usize>),
    /// No record starts at this offset: the file holds zeros or ends here.
    End,
    /// The bytes at this log offset are not a valid record: they are corrupt or still being written. The
    /// string describes what the reader expected to find.
    Other(&'static str),
}

/// Whether the writer has finished a segment.
enum Progress {
    /// More records may be appended to the segment.
    Growing,
    /// The segment is sealed at offset `sealed_end`, or a later segment already has records.
    Done { sealed_end: Option<u64> },
}

impl<V: Vfs> FileTail<V> {
    /// Starts at the oldest record, or just after the record at position `after`.
    ///
    /// # Errors
    /// [`Error::Io`] if the directory cannot be read; [`Error::InvalidArgument`] if no complete record starts
    /// at `after`.
    pub fn new(fs: V, dir: &str, ext: &str, after: Option<Position>) -> Result<Self> {
        fs.list(dir).at("list", dir)?;
        let (fs, anchor) = fs.anchor(dir).at("open", dir)?;
        let at = Position { segment: 0, offset: HEADER_BYTES as u64 };
        let dir = dir.into();
        let ext = ext.into();
        let mut tail = Self {
            fs,
            dir,
            ext,
            at,
            ordinal: 0,
            first_index: None,
            open: None,
            buf: Vec::new(),
            _anchor: anchor,
        };
        if let Some(after) = after {
            tail.skip_to(after)?;
        }
        Ok(tail)
    }

    /// Returns the log position of the next record to read. That record may not have been written yet.
    pub const fn position(&self) -> Position {
        self.at
    }

    fn skip_to(&mut self, after: Position) -> Result<()> {
        let none = || Error::InvalidArgument(format!("no record starts at {after}"));
        self.at = Position::start_of(after.segment);
        if after.offset < self.at.offset || !self.open_segment()? {
            return Err(none());
        }
        while self.at.offset <= after.offset {
            let at = self.at;
            match self.read_frame()? {
                FrameRead::Record(payload) => self.step_over(payload.len()),
                FrameRead::End | FrameRead::Other(_) => return Err(none()),
            }
            if self.at.offset > after.offset && at.offset != after.offset {
                return Err(none());
            }
        }
        Ok(())
    }

    /// Returns the next record, or `None` if there is none yet.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for damage in a finished segment; [`Error::InvalidArgument`] if the segment was
    /// removed; [`Error::Io`].
    pub fn poll(&mut self) -> Result<Option<Record<'_>>> {
        let (position, log_index, payload) = loop {
            if !self.open_segment()? {
                return Ok(None);
            }
            if let FrameRead::Record(payload) = self.read_frame()? {
                break self.take(payload)?;
            }

            let Progress::Done { sealed_end } = self.progress()? else { return Ok(None) };
            // Read again: everything written before the segment was finished is now visible.
            match self.read_frame()? {
                FrameRead::Record(payload) => break self.take(payload)?,
                FrameRead::Other(what) if sealed_end.is_none_or(|end| self.at.offset < end) => {
                    return Err(self.corrupt(&format!("expected {what}")));
                }
                _ if sealed_end.is_some_and(|end| self.at.offset < end) => {
                    return Err(self.corrupt("expected records up to the header's write offset"));
                }
                _ => {
                    let Some(next) = self.at.segment.checked_add(1) else { return Ok(None) };
                    self.at = Position::start_of(next);
                    self.ordinal = 0;
                    self.first_index = None;
                }
            }
        };

        let payload = self.buf.get(payload).unwrap_or_default();
        Ok(Some(Record { position, log_index, payload }))
    }

    /// Steps over the record just read, and returns its position, log index and payload range.
    fn take(&mut self, payload: Range<usize>) -> Result<(Position, u64, Range<usize>)> {
        let position = self.at;
        let first = match self.first_index {
            Some(first) => first,
            None => self.read_first_index()?,
        };
        self.first_index = Some(first);
        let log_index = if first == 0 { 0 } else { first.saturating_add(self.ordinal) };
        self.step_over(payload.len());
        Ok((position, log_index, payload))
    }

    fn step_over(&mut self, payload_len: usize) {
        self.at.offset = self.at.offset.saturating_add(frame_len(payload_len).unwrap_or(0) as u64);
        self.ordinal = self.ordinal.saturating_add(1);
    }

    /// Opens the log segment that contains the read position. Returns false if that segment does not exist
    /// yet.
    fn open_segment(&mut self) -> Result<bool> {
        if self.at.segment == 0 {
            let Some(first) = self.numbers()?.into_iter().min() else { return Ok(false) };
            self.at = Position::start_of(first);
        }
        if self.open.as_ref().is_some_and(|o| o.segment == self.at.segment) {
            return Ok(true);
        }
        let path = join(&self.dir, &segment_file_name(self.at.segment, &self.ext));
        match self.fs.open(&path, OpenMode::Read) {
            Ok(file) => {
                self.open = Some(Open { segment: self.at.segment, path, file });
                Ok(true)
            }
            Err(e) if e.kind == IoErrorKind::NotFound => {
                if self.numbers()?.into_iter().any(|n| n > self.at.segment) {
                    let text = format!("segment {} was removed", self.at.segment);
                    return Err(Error::InvalidArgument(text));
                }
                Ok(false)
            }
            Err(e) => Err(Error::io("open", path, e)),
        }
    }

    fn numbers(&self) -> Result<Vec<u32>> {
        let entries = self.fs.list(&self.dir).at("list", &self.dir)?;
        Ok(entries.iter().filter_map(|e| parse_segment_file_name(&e.name, &self.ext)).collect())
    }

    fn opened(&self) -> Result<&Open<V::File>> {
        self.open.as_ref().ok_or_else(|| Error::InvalidArgument("no segment is open".into()))
    }

    fn corrupt(&self, what: &str) -> Error {
        let path = self.open.as_ref().map_or("", |o| o.path.as_str());
        Error::corrupt(path, self.at.offset, what.to_owned())
    }

    /// Reads the first log index from the segment header without verifying the checksum. The field never
    /// changes after the first record, so it is valid even while the header is being rewritten.
    fn read_first_index(&self) -> Result<u64> {
        const FIRST_INDEX_AT: u64 = 44;
        let open = self.opened()?;
        let mut bytes = [0; 8];
        open.file.read_exact_at(&mut bytes, FIRST_INDEX_AT).at("read", &open.path)?;
        Ok(u64::from_le_bytes(bytes))
    }

    fn header(&self) -> Result<Option<SegmentHeader>> {
        let open = self.opened()?;
        let mut head = [0; HEADER_BYTES];
        let read = open.file.read_at(&mut head, 0).at("read", &open.path)?;
        Ok(SegmentHeader::decode(head.get(..read).unwrap_or_default()).ok())
    }

    /// Reads the frame at `at`, leaving a record's payload in the buffer.
    fn read_frame(&mut self) -> Result<FrameRead> {
        let Some(open) = &self.open else { return Ok(FrameRead::End) };
        read_frame_at(&open.file, &open.path, self.at.offset, &mut self.buf)
    }

    fn progress(&mut self) -> Result<Progress> {
        if let Some(header) = self.header()?.filter(SegmentHeader::is_sealed) {
            return Ok(Progress::Done { sealed_end: Some(header.write_offset) });
        }
        let Some(next) = self.at.segment.checked_add(1) else { return Ok(Progress::Growing) };
        let path = join(&self.dir, &segment_file_name(next, &self.ext));
        let file = match self.fs.open(&path, OpenMode::Read) {
            Ok(file) => file,
            // The next segment's file is missing. If a later segment exists, the writer has moved on and has
            // deleted both the current and the next segment. The file that is still open is then complete:
            // read it to its end.
            Err(e) if e.kind == IoErrorKind::NotFound => {
                let later = self.numbers()?.into_iter().any(|n| n > next);
                return Ok(if later { Progress::Done { sealed_end: None } } else { Progress::Growing });
            }
            Err(e) => return Err(Error::io("open", path, e)),
        };
        Ok(match read_frame_at(&file, &path, HEADER_BYTES as u64, &mut self.buf)? {
            FrameRead::Record(_) => Progress::Done { sealed_end: None },
            FrameRead::End | FrameRead::Other(_) => Progress::Growing,
        })
    }
}

/// Reads the frame at `offset`. A corrupt length field cannot cause an allocation larger than the file.
fn read_frame_at<F: VfsFile>(file: &F, path: &str, offset: u64, buf: &mut Vec<u8>) -> Result<FrameRead> {
    const FIRST_READ_BYTES: usize = 4096;
    let mut want = FIRST_READ_BYTES;
    loop {
        buf.clear();
        buf.resize(want, 0);
        let read = file.read_at(buf, offset).at("read", path)?;
        buf.truncate(read);

        // If the frame is longer than what was read, read it again whole.
        if read == want
            && let Some(len) = buf.get(4..FRAME_HEAD_BYTES).and_then(|b| b.first_chunk())
            && let Some(whole) = frame_len(u32::from_le_bytes(*len) as usize).filter(|n| *n > want)
            && whole as u64 <= file.size().at("size", path)?.saturating_sub(offset)
        {
            want = whole;
            continue;
        }

        return Ok(match frame_at(buf, 0) {
            Found::Record(frame) => {
                FrameRead::Record(FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + frame.payload.len())
            }
            Found::End => FrameRead::End,
            Found::Damage(m) => FrameRead::Other(m.what),
        });
    }
}
