//! The engine's WAL: atomic batches stored in walfs segments.
//!
//! Thread-safe. A batch is one record, or several parts if it does not fit a segment. Each record starts with
//! an envelope (see [`nokv_formats::envelope`]). Invariants:
//! 1. Records are numbered without holes, in the order of the log; the number is the walfs log index too.
//! 2. No sync ends inside a batch: a batch is stored under one hold of the append lock, and its segments are
//!    made before its first part is stored.
//! 3. What is durable can be told from the log alone: see `recover.rs`.

mod groups;
mod position;
mod recover;
mod seek;
mod snapshot;
mod space;
mod tally;

use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::Seq;
use nokv_formats::envelope::{ENVELOPE_BYTES, Envelope, SECTION_HEAD_BYTES, Sections, section_head};
use nokv_formats::walfs::{
    FRAME_OVERHEAD_BYTES, HEADER_BYTES, Position, begin_frame, finish_frame, frame_len, payload_len_max,
};

pub(crate) use recover::replay_with_window;
pub use recover::{Cut, RecoverFrom, RecoveryReport, replay_read_only};
pub(crate) use seek::SeqIndex;
pub use snapshot::LogSnapshot;
pub use tally::{GroupSpan, RecordCounts, Tally};

use super::segment::make_dir;
use super::standalone::open::fresh;
use super::survey::SegmentInfo;
use super::tail::{Config, State, Tail};
use crate::error::{Error, Result};
use crate::sync::{AtomicU64, Mutex};
use crate::vfs::Vfs;

/// File extension of WAL segments.
pub const SEGMENT_EXT: &str = ".wal";
/// Minimum free space for starting a multi-part batch in the active segment.
const PART_FREE_BYTES_MIN: u64 = 4096;
/// Size of the first segment after a start, in bytes, if `segment_bytes` is not smaller.
pub(crate) const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// The size of a segment on a full disk. It leaves the rest of the reserve to the flush of its deletes.
pub(crate) const SEGMENT_BYTES_ON_FULL_DISK: u64 = 8 << 10;
/// The smallest segment: a frame of an envelope and some bytes.
const SEGMENT_BYTES_MIN: u64 = 512;

const _: () =
    assert!(SEGMENT_BYTES_MIN as usize >= HEADER_BYTES + FRAME_OVERHEAD_BYTES + ENVELOPE_BYTES + 64);

/// Configuration of a batch log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLogConfig {
    /// Size of new segments, in bytes, a multiple of 8. The first few after a start are smaller.
    pub segment_bytes: u64,
    /// The database id, stored in every record.
    pub db_id: u64,
}

impl BatchLogConfig {
    fn check(&self) -> Result<()> {
        if self.segment_bytes < SEGMENT_BYTES_MIN || !self.segment_bytes.is_multiple_of(8) {
            let text = "a log segment must be a multiple of 8 bytes and at least 512";
            return Err(Error::InvalidArgument(text.to_string()));
        }
        Ok(())
    }

    fn tail_config(&self, dir: &str) -> Config {
        Config {
            dir: dir.to_string(),
            ext: SEGMENT_EXT.to_string(),
            segment_bytes: self.segment_bytes,
            first_segment_bytes: FIRST_SEGMENT_BYTES.min(self.segment_bytes),
            segment_bytes_min: SEGMENT_BYTES_ON_FULL_DISK.min(self.segment_bytes),
            marker: 0,
            write_index: false,
            // Records carry their own numbers.
            strict_first_index: false,
            // Records also carry the durable position.
            only_headers_prove: false,
            recycle: true,
            clock: None,
        }
    }
}

/// A section of a batch to append.
#[derive(Debug, Clone, Copy)]
pub struct Section<'a> {
    /// The section kind, as defined in [`nokv_formats::envelope`].
    pub kind: u8,
    /// The group id, at most [`nokv_formats::envelope::GROUP_MAX`]; 0 for the engine itself.
    pub group: u64,
    /// Its bytes, in pieces.
    pub parts: &'a [&'a [u8]],
}

impl Section<'_> {
    fn len(&self) -> u64 {
        self.parts.iter().map(|p| p.len() as u64).sum()
    }

    #[inline]
    fn head(&self) -> [u8; SECTION_HEAD_BYTES] {
        section_head(self.kind, self.group, self.len())
    }
}

/// The position of an appended batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Its first frame.
    pub start: Position,
    /// The end of its last frame. The batch is durable once [`BatchLog::durable`] reaches it.
    pub end: Position,
    /// Segment of its first frame: must not be released while the batch is needed.
    pub segment: u32,
}

impl Appended {
    /// Bytes of its frames; of the last segment's alone, where it lies in several.
    pub fn bytes(&self) -> u64 {
        let from =
            if self.start.segment == self.end.segment { self.start.offset } else { HEADER_BYTES as u64 };
        self.end.offset.saturating_sub(from)
    }
}

/// A batch read from the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLogRecord<'a> {
    /// Seq of its first operation.
    pub first_seq: Seq,
    /// Its first frame.
    pub start: Position,
    /// The end of its last frame.
    pub end: Position,
    /// Number of its last record.
    pub record_no: u64,
    /// All its sections' bytes.
    pub body: &'a [u8],
}

impl<'a> BatchLogRecord<'a> {
    /// Its sections, in order.
    pub fn sections(&self) -> Sections<'a> {
        Sections::new(self.body)
    }
}

/// Poisons the log and returns the error to report. That is never a full disk, after which callers retry.
fn poison<V: Vfs>(state: &mut State<V>, error: Error) -> Error {
    let error = if error.can_be_undone() { Error::OutcomeUnknown(error.to_string()) } else { error };
    state.kill(&error);
    error
}

/// The engine's write-ahead log.
pub struct BatchLog<V: Vfs> {
    tail: Tail<V>,
    db_id: u64,
    /// A copy of the tail's end, which can be read while an append waits for the disk.
    end: Mutex<Position>,
    /// Held while segments are deleted.
    releasing: Mutex<()>,
    segments_removed: AtomicU64,
}

impl<V: Vfs> BatchLog<V> {
    fn new(tail: Tail<V>, db_id: u64) -> Self {
        let end = Mutex::new(tail.state().end());
        Self { tail, db_id, end, releasing: Mutex::new(()), segments_removed: AtomicU64::new(0) }
    }

    /// Starts an empty batch log in `dir` with segment number `first_segment`.
    ///
    /// # Errors
    /// Fails if the segment already exists, or on an I/O error.
    pub fn create(fs: &V, dir: &str, config: BatchLogConfig, first_segment: u32) -> Result<Self> {
        config.check()?;
        make_dir(fs, dir)?;
        let number = first_segment.max(1);
        let tail_config = config.tail_config(dir);
        let segment = tail_config.create_segment(fs, number, 1)?;
        let tail = Tail::new(fs.clone(), tail_config, fresh(segment), Default::default());
        Ok(Self::new(tail, config.db_id))
    }

    /// Appends a batch whose first operation has `first_seq`. It survives a process crash when this
    /// returns, and a power failure once [`BatchLog::durable`] reached its end.
    ///
    /// # Errors
    /// After [`Error::is_no_space`] nothing is appended and the log stays usable. Other write errors poison
    /// it, and so does a disk that fills up between the parts of a batch, which is reported as
    /// [`Error::OutcomeUnknown`].
    pub fn append(&self, first_seq: Seq, sections: &[Section<'_>]) -> Result<Appended> {
        let mut state = self.tail.state();
        let appended = self.append_locked(&mut state, first_seq, sections);
        // A failed append may have rotated too.
        *self.end.lock() = state.end();
        appended
    }

    fn append_locked(
        &self,
        state: &mut State<V>,
        first_seq: Seq,
        sections: &[Section<'_>],
    ) -> Result<Appended> {
        let body_len = body_len(sections);
        state.check_usable()?;
        let durable = self.tail.durable();

        let whole = frame_of(body_len);
        let fits = |free_bytes: u64| whole.is_some_and(|len| len <= free_bytes);
        // A batch that fits the next segment whole is not split.
        if !fits(state.free_bytes()) && state.active.entries > 0 && fits(self.reserve(state, 1)?) {
            let record_no = state.record_no;
            self.tail.rotate(state, record_no)?;
        }
        if !fits(state.free_bytes()) {
            return self.append_parts(state, first_seq, sections, body_len, durable);
        }

        self.set_first_record(state)?;
        let start = state.end();
        state.frame.clear();
        begin_frame(&mut state.frame);
        let envelope = self.envelope(state, 0, true, first_seq, durable);
        state.frame.extend_from_slice(&envelope.to_bytes());
        for section in sections {
            state.frame.extend_from_slice(&section.head());
            for part in section.parts {
                state.frame.extend_from_slice(part);
            }
        }
        finish_frame(&mut state.frame, 0);

        state.store_frame()?;
        state.record_no += 1;
        count(state, first_seq, start, sections);
        Ok(Appended { start, end: state.end(), segment: start.segment })
    }

    /// Appends a batch in several parts, because it fits neither the rest of the active segment nor the next
    /// one.
    #[cold]
    fn append_parts(
        &self,
        state: &mut State<V>,
        first_seq: Seq,
        sections: &[Section<'_>],
        body_len: u64,
        durable: Position,
    ) -> Result<Appended> {
        let first_body =
            if state.free_bytes() >= PART_FREE_BYTES_MIN { part_body(state.free_bytes()) } else { 0 };
        let mut segments = 0;
        let mut uncovered = body_len.saturating_sub(first_body);
        // ORDER: reserve all space before storing the first part, so that a full disk leaves no partial
        // batch.
        while uncovered > 0 {
            segments += 1;
            let free_bytes = self.reserve(state, segments).inspect_err(|_| self.tail.drop_next(state, 1))?;
            uncovered = uncovered.saturating_sub(part_body(free_bytes).max(1));
        }

        if first_body == 0 {
            let record_no = state.record_no;
            self.tail.rotate(state, record_no)?;
        }

        let heads: Vec<_> = sections.iter().map(Section::head).collect();
        let mut pieces = sections
            .iter()
            .zip(&heads)
            .flat_map(|(section, head)| core::iter::once(&head[..]).chain(section.parts.iter().copied()));
        let mut piece: &[u8] = &[];
        let mut left = body_len;
        let mut part = 0;
        let mut start = None;

        loop {
            let mut free_bytes =
                usize::try_from(part_body(state.free_bytes()).min(left)).unwrap_or(usize::MAX);
            left -= free_bytes as u64;
            let stored = self.set_first_record(state).and_then(|()| {
                state.frame.clear();
                begin_frame(&mut state.frame);
                let envelope = self.envelope(state, part, left == 0, first_seq, durable);
                state.frame.extend_from_slice(&envelope.to_bytes());
                while free_bytes > 0 {
                    if piece.is_empty() {
                        let Some(next) = pieces.next() else { break };
                        piece = next;
                    }
                    let (now, later) = piece.split_at(piece.len().min(free_bytes));
                    state.frame.extend_from_slice(now);
                    free_bytes -= now.len();
                    piece = later;
                }
                finish_frame(&mut state.frame, 0);
                state.store_frame()
            });

            // Nothing may follow a partial batch, so poison the log. A first part that was rolled back
            // has left nothing.
            let at = stored.map_err(|e| if part == 0 && e.can_be_undone() { e } else { poison(state, e) })?;
            start.get_or_insert(at);
            state.record_no += 1;
            part += 1;

            if left == 0 {
                let start = start.unwrap_or(at);
                count(state, first_seq, start, sections);
                return Ok(Appended { start, end: state.end(), segment: start.segment });
            }
            let record_no = state.record_no;
            self.tail.rotate(state, record_no).map_err(|e| poison(state, e))?;
        }
    }

    /// Preallocates up to the segment `ahead` positions after the active one, and returns its record
    /// capacity.
    fn reserve(&self, state: &mut State<V>, ahead: usize) -> Result<u64> {
        // A segment may stay unused, so its header must not name a first record yet.
        Ok(self.tail.reserve(state, ahead, 0)? - HEADER_BYTES as u64)
    }

    fn envelope(
        &self,
        state: &State<V>,
        part: u32,
        last_part: bool,
        first_seq: Seq,
        durable: Position,
    ) -> Envelope {
        Envelope {
            part,
            last_part,
            db_id: self.db_id,
            at: state.end(),
            record_no: state.record_no,
            first_seq,
            durable,
        }
    }

    fn set_first_record(&self, state: &mut State<V>) -> Result<()> {
        if state.active.entries == 0 {
            let record_no = state.record_no;
            return self.tail.set_first_index(state, record_no);
        }
        Ok(())
    }

    /// Syncs all batches appended before the call and returns the durable position. Concurrent callers share
    /// a sync, and appends are not blocked.
    ///
    /// # Errors
    /// A failed sync poisons the log and leaves the batches' durability unknown.
    pub fn sync(&self) -> Result<Position> {
        self.tail.sync()
    }

    /// Like [`BatchLog::sync`], but first calls `before` to sync the data that batches point to. Batches
    /// appended while it runs are not marked durable.
    ///
    /// # Errors
    /// As [`BatchLog::sync`], plus errors from `before`.
    pub fn sync_after(&self, before: impl FnOnce() -> Result<()>) -> Result<Position> {
        self.tail.sync_after(before)
    }

    /// The position up to which the log is durable.
    pub fn durable(&self) -> Position {
        self.tail.durable()
    }

    /// Where the next batch goes. Does not wait for an append in progress.
    pub fn end(&self) -> Position {
        *self.end.lock()
    }

    /// Background step: seals segments that were rotated away, so that the next sync need not.
    ///
    /// # Errors
    /// As [`BatchLog::sync`].
    pub fn maintain(&self) -> Result<()> {
        self.tail.seal_rotated()
    }

    /// Section counts by segment and group.
    pub fn tally(&self) -> Tally {
        self.tail.state().tally.clone()
    }

    /// [`BatchLog::tally`] without the groups, of which there may be many.
    pub(crate) fn tally_of_segments(&self) -> Tally {
        self.tail.state().tally.without_groups()
    }

    /// Takes a snapshot of the log from segment `from` on. The caller must prevent segment deletion during
    /// this call only.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn snapshot(&self, from: u32) -> Result<LogSnapshot<V>> {
        let infos: Vec<_> = self.tail.state().infos().filter(|info| info.number >= from).collect();
        LogSnapshot::open(&self.tail.fs, &self.tail.config.dir, self.db_id, infos)
    }

    /// Returns a segment number such that no earlier segment has an operation from `seq` on.
    pub(crate) fn segment_of(&self, seq: Seq) -> u32 {
        self.tail.state().seqs.seek(seq).map_or(0, |start| start.segment)
    }

    /// A snapshot with all operations from `seq` on, and where to start in it. `None` if the log starts
    /// later.
    pub(crate) fn seek(&self, seq: Seq) -> Result<Option<(LogSnapshot<V>, Position)>> {
        let _no_release = self.releasing.lock();
        let from = self.tail.state().seqs.seek(seq);
        from.map(|from| Ok((self.snapshot(from.segment)?, from))).transpose()
    }

    /// Bytes of headers and records in all segments.
    pub fn live_bytes(&self) -> u64 {
        self.tail.state().infos().map(|i| i.end).sum()
    }

    /// The segments, oldest first.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.tail.state().infos().collect()
    }

    /// Syncs and seals everything and takes no more batches; returns the end, for [`RecoverFrom::clean_end`].
    ///
    /// # Errors
    /// As [`BatchLog::sync`].
    pub fn seal_for_close(&self) -> Result<Position> {
        let end = self.tail.close(true)?;
        let _no_release = self.releasing.lock();
        self.drop_next();
        self.drop_spares()?;
        Ok(end)
    }
}

fn count<V: Vfs>(state: &mut State<V>, first_seq: Seq, start: Position, sections: &[Section<'_>]) {
    state.seqs.add(first_seq, start);
    for s in sections {
        state.tally.add(start, s.kind, s.group);
    }
}

#[inline]
fn body_len(sections: &[Section<'_>]) -> u64 {
    sections.iter().map(|s| SECTION_HEAD_BYTES as u64 + s.len()).sum()
}

/// Bytes of the frame of a whole batch.
#[inline]
fn frame_of(body_len: u64) -> Option<u64> {
    let payload = usize::try_from(body_len).ok()?.checked_add(ENVELOPE_BYTES)?;
    frame_len(payload).map(|len| len as u64)
}

/// The longest chunk whose frame fits `free_bytes`.
fn part_body(free_bytes: u64) -> u64 {
    let payload = payload_len_max(usize::try_from(free_bytes).unwrap_or(usize::MAX)).unwrap_or(0);
    payload.saturating_sub(ENVELOPE_BYTES) as u64
}
