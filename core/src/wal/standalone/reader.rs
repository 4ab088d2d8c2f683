//! Reads a log in order, also while it grows. Every record's checksum is checked on every read.
//!
//! A reader reads ahead up to the known end of the records. It keeps its current file open, so it can finish
//! a deleted segment. Its position is registered (`readers.rs`), and truncating before that position fails.

use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::walfs::{Position, frame_len};

use super::decoder::RecordDecoder;
use super::log::{Log, Mode};
use super::readers::Slot;
use crate::error::{Error, Result};
use crate::sync::Arc;
use crate::vfs::Vfs;
use crate::wal::survey::log_index_of;
use crate::wal::tail::Reach;
use crate::wal::window::{READ_BYTES_MIN, Window};

/// Maximum readahead for sequential reads.
pub(super) const AHEAD_BYTES_MAX: u64 = 64 << 10;

/// A record of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Where it is.
    pub position: Position,
    /// Its log index, 0 for none.
    pub log_index: u64,
    /// Its bytes.
    pub payload: &'a [u8],
}

/// What [`LogReader::next`] found.
#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// A record.
    Record(Record<'a>),
    /// Nothing yet: ask again after the next append.
    NoNewData,
    /// The end of a log that is closed or was opened for reading.
    End,
}

/// A sequential log reader.
pub struct LogReader<'l, V: Vfs> {
    log: &'l Log<V>,
    slot: Slot,
    /// The truncation epoch in which the cached state is valid.
    epoch: u64,
    at: Option<Position>,
    /// Records before `at` in its segment; `None` until counted.
    ordinal: Option<u64>,
    file: Option<(u32, V::File)>,
    window: Window,
    /// Bytes to read ahead.
    ahead: u64,
    last: Option<Position>,
    /// Whether the reader starts at the log's first record, whichever that is.
    from_start: bool,
    /// The cached extent of the current segment, refreshed on reaching its end.
    known: Option<Reach>,
    decoder: Option<Arc<dyn RecordDecoder>>,
    scratch: Vec<u8>,
}

enum Availability {
    /// The position is within the records of this segment.
    In(Reach),
    /// The position is past the end of a segment that is not the newest.
    Past,
    /// There is no record at the position yet.
    Wait,
}

/// The result of one read attempt.
enum Attempt {
    Found(Step),
    Nothing,
    /// Retry: the log changed, or the reader moved to the next segment.
    Again,
}

/// A record in the reader's buffer.
struct Step {
    at: Position,
    log_index: u64,
    payload: Range<usize>,
}

impl<V: Vfs> Drop for LogReader<'_, V> {
    fn drop(&mut self) {
        self.log.readers.leave(&self.slot);
    }
}

impl<'l, V: Vfs> LogReader<'l, V> {
    pub(crate) fn new(log: &'l Log<V>, at: Option<Position>) -> Self {
        let ordinal = if at.is_none() { Some(0) } else { None };
        let slot = log.readers.enter(at.unwrap_or(Position::NIL));
        let epoch = log.readers.epoch();
        Self {
            log,
            slot,
            epoch,
            at,
            ordinal,
            file: None,
            window: Window::default(),
            ahead: READ_BYTES_MIN,
            last: None,
            from_start: at.is_none(),
            known: None,
            decoder: None,
            scratch: Vec::new(),
        }
    }

    /// Decodes each payload with `decoder`.
    #[must_use]
    pub fn with_decoder(mut self, decoder: Arc<dyn RecordDecoder>) -> Self {
        self.decoder = Some(decoder);
        self
    }

    /// Position of the record read last.
    pub const fn last_position(&self) -> Option<Position> {
        self.last
    }

    /// The next record, or why there is none.
    ///
    /// # Errors
    /// [`Error::Corrupt`], I/O errors and decoder errors. The reader does not advance.
    #[expect(clippy::should_implement_trait, reason = "lends its buffer and can fail")]
    pub fn next(&mut self) -> Result<Next<'_>> {
        let before = (self.at, self.ordinal, self.last);
        let (step, is_over) = self.step_or_end(|log| !log.accepts_appends())?;
        let Some(step) = step else { return Ok(if is_over { Next::End } else { Next::NoNewData }) };
        let payload = self.window.get(step.payload);
        let payload = match &self.decoder {
            None => payload,
            Some(decoder) => {
                self.scratch.clear();
                match decoder.decode(payload, &mut self.scratch) {
                    Ok(decoded) => decoded,
                    Err(e) => {
                        // Moving back is safe: any truncation that allowed the later position allows this
                        // one.
                        self.slot.step_back(before.0.unwrap_or(step.at));
                        (self.at, self.ordinal, self.last) = before;
                        return Err(e);
                    }
                }
            }
        };
        Ok(Next::Record(Record { position: step.at, log_index: step.log_index, payload }))
    }

    /// Skips the next record without decoding it. Returns its position, or `None` if [`LogReader::next`]
    /// would find no record.
    ///
    /// # Errors
    /// As [`LogReader::next`], except for decoder errors.
    pub fn seek_next(&mut self) -> Result<Option<Position>> {
        Ok(self.step()?.map(|step| step.at))
    }

    /// Returns the next record, if any, and whether the log was found to have ended.
    fn step_or_end(&mut self, is_over: impl FnOnce(&Log<V>) -> bool) -> Result<(Option<Step>, bool)> {
        if let Some(step) = self.step()? {
            return Ok((Some(step), false));
        }
        if !is_over(self.log) {
            return Ok((None, false));
        }
        // ORDER: read again, to see records appended between the first attempt and the close.
        Ok((self.step()?, true))
    }

    fn step(&mut self) -> Result<Option<Step>> {
        loop {
            let epoch = self.log.readers.epoch();
            if epoch != self.epoch {
                self.epoch = epoch;
                self.known = None;
                self.file = None;
                self.window.forget();
            }
            match self.try_step() {
                Ok(Attempt::Found(step)) => return Ok(Some(step)),
                Ok(Attempt::Nothing) => return Ok(None),
                Ok(Attempt::Again) => {}
                // Retry if a concurrent truncation may have caused the error.
                Err(e) if self.log.readers.epoch() == epoch && !self.try_restart() => return Err(e),
                Err(_) => {}
            }
        }
    }

    fn try_step(&mut self) -> Result<Attempt> {
        let at = match self.at {
            Some(at) => at,
            None => {
                let Some((first, _)) = self.log.bounds() else { return Ok(Attempt::Nothing) };
                let start = self.slot.start(&self.log.readers, self.epoch, first);
                let Some(start) = start else { return Ok(Attempt::Again) };
                self.at = Some(start);
                start
            }
        };

        if self.log.options.commit_check && at > self.log.committed() && !self.log.is_read_only() {
            return Ok(Attempt::Nothing);
        }

        let known = self.known.take().filter(|known| known.number == at.segment && at.offset < known.end);
        let availability = match known {
            Some(known) => Availability::In(known),
            None => self.availability(at)?,
        };
        match availability {
            Availability::In(reach) => {
                let look = self.read(at, reach);
                self.known = Some(reach);
                look
            }
            Availability::Past => {
                if self.move_to(Position::start_of(at.segment.saturating_add(1))) {
                    self.ordinal = Some(0);
                }
                Ok(Attempt::Again)
            }
            Availability::Wait => Ok(Attempt::Nothing),
        }
    }

    /// Moves to `to`, unless a truncation began since this reader looked at the log. Returns whether it
    /// moved.
    fn move_to(&mut self, to: Position) -> bool {
        let stands = self.slot.move_to(&self.log.readers, self.epoch, to);
        if stands {
            self.at = Some(to);
        }
        stands
    }

    /// Restarts from the beginning if the first segment was deleted before any record was read.
    fn try_restart(&mut self) -> bool {
        let is_gone = |at: Position| at.segment < self.log.readers.floor();
        let again = self.from_start && self.last.is_none() && self.at.is_some_and(is_gone);
        if again {
            self.at = None;
            self.ordinal = Some(0);
            self.known = None;
            self.file = None;
            self.window.forget();
            self.slot.step_back(Position::NIL);
        }
        again
    }

    fn availability(&self, at: Position) -> Result<Availability> {
        // Read both atomically: a segment older than the newest gets no more records.
        let (bounds, reach) = self.log.bounds_and_reach(at.segment);
        let Some((first, last)) = bounds else { return Ok(Availability::Wait) };

        if let Some(reach) = reach
            && at.offset < reach.end
        {
            return Ok(Availability::In(reach));
        }
        if let Mode::Reading { damage: Some((segment, damage, behind)), .. } = &self.log.mode
            && at.segment >= *segment
        {
            return Err(damage.error(&self.log.segment_path(*segment), *behind));
        }

        match reach {
            None if at.segment < first => {
                Err(Error::InvalidArgument(alloc::format!("segment {} was released", at.segment)))
            }
            Some(_) if at.segment < last => Ok(Availability::Past),
            Some(reach) if at.offset > reach.end => {
                Err(Error::InvalidArgument(alloc::format!("the log ends before {at}")))
            }
            _ => Ok(Availability::Wait),
        }
    }

    fn read(&mut self, at: Position, reach: Reach) -> Result<Attempt> {
        if self.file.as_ref().is_none_or(|(segment, _)| *segment != at.segment) {
            self.file = Some((at.segment, self.log.open_segment(at.segment)?));
            self.window.forget();
        }
        let ordinal = match self.ordinal {
            Some(ordinal) => ordinal,
            None => self.count_before(at, reach.end)?,
        };
        // Overflow means that the sealed header understates the record count.
        let log_index = log_index_of(reach.first_log_index, ordinal).ok_or_else(|| {
            Error::corrupt(self.log.path_of(at.segment), at.offset, "expected a log index below u64::MAX")
        })?;
        let payload = self.record_at(at, reach.end)?;
        let len = frame_len(payload.len()).unwrap_or(8) as u64;
        if !self.move_to(Position { offset: at.offset + len, ..at }) {
            return Ok(Attempt::Again);
        }
        self.ordinal = Some(ordinal + 1);
        self.last = Some(at);
        Ok(Attempt::Found(Step { at, log_index, payload }))
    }

    /// The payload of the record at `at`, in the window.
    fn record_at(&mut self, at: Position, end: u64) -> Result<Range<usize>> {
        if let Some(payload) = self.window.find(at.offset) {
            return Ok(payload);
        }
        let Some((_, file)) = &self.file else { return Err(Error::Closed) };
        let ahead_to = at.offset.saturating_add(self.ahead).min(end);
        let path = self.log.path_of(at.segment);
        let payload = self.window.read(file, &path, at.offset, at.offset..ahead_to, end)?;
        // Double the readahead, but reset it near unreadable sectors, where disk errors are slow.
        let is_whole = self.window.span().end >= ahead_to;
        self.ahead = if is_whole { (self.ahead * 2).min(AHEAD_BYTES_MAX) } else { READ_BYTES_MIN };
        Ok(payload)
    }

    /// How many records lie before `at` in its segment.
    fn count_before(&mut self, at: Position, end: u64) -> Result<u64> {
        let mut ordinal = 0;
        let mut offset = Position::start_of(at.segment).offset;
        while offset < at.offset {
            let payload = self.record_at(Position { offset, ..at }, end)?;
            offset += frame_len(payload.len()).unwrap_or(8) as u64;
            ordinal += 1;
        }
        if offset != at.offset {
            return Err(Error::InvalidArgument(alloc::format!("no record starts at {at}")));
        }
        Ok(ordinal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::testfs::TestFs;
    use crate::wal::LogOptions;

    #[test]
    fn a_record_appended_between_a_poll_and_the_close_is_read_before_the_end() {
        let options = LogOptions { segment_bytes: 1024, ..LogOptions::default() };
        let log = Log::open(TestFs::new(true), "log", options).unwrap();
        log.append(b"one", 1).unwrap();
        let mut reader = log.reader();
        assert!(matches!(reader.next(), Ok(Next::Record(_))));
        let (step, _) = reader
            .step_or_end(|log| {
                log.append(b"two", 2).unwrap();
                log.close().unwrap();
                !log.accepts_appends()
            })
            .unwrap();
        assert_eq!(step.map(|step| step.log_index), Some(2));
        assert_eq!(reader.next(), Ok(Next::End));
    }
}
