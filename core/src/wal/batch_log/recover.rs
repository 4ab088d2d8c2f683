//! WAL recovery: distinguishes a torn tail from corruption.
//!
//! The *chain* is the run of records from the floor on that are valid, consecutively numbered, and carry the
//! right position and database id. The *mark* is the highest position proven durable: by the durable position
//! in any valid record (even past the chain), by a header whose write offset advanced, or by a clean close. A
//! chain that ends before the mark is *corruption*: recovery fails and changes nothing. Otherwise, anything
//! after the last complete batch is a *torn tail*: unsynced appends, of which some sectors may have reached
//! the disk.
//!
//! A recycled segment also holds records of its earlier use, which name a lower segment. They prove nothing,
//! and are no torn tail if the chain ends at zeros before them.
//!
//! ```text
//! crash after                                        the next recovery finds
//! a. segments after the cut zeroed, last first       a shorter tail after the same cut; the mark is no higher
//! b. ... and their names removed                     the same, without gaps: each removal is durable
//! c. the rest of the last segment zeroed, what the
//!    mark does not cover written again, synced       the chain and zeros
//! d. earlier open segments synced                    the same
//! e. ... and sealed, oldest first                    the same; their write offsets are true
//! f. the last header's write offset stored           the same
//! ```
//!
//! Known limit: if the sync in step c fails, the next recovery rewrites the records but not the zeros after
//! them, which the page cache already shows as zeros. If the disk dropped those zeros, stale bytes can
//! reappear after the end of the log following a power failure.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::cmp::Ordering;

use nokv_formats::Seq;
use nokv_formats::envelope::Envelope;
use nokv_formats::walfs::{FLAG_ACTIVE, HEADER_BYTES, Position, SegmentHeader, segment_file_name};

use super::{BatchLog, BatchLogConfig, BatchLogRecord, SEGMENT_EXT, SeqIndex, Tally};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::{Frames, ParsedFrame, WINDOW_BYTES};
use crate::planted::{self, Bug};
use crate::sync::Arc;
use crate::vfs::{IoErrorKind, Vfs, VfsFile, join};
use crate::wal::origin::{Origin, copy_unknown, copy_unless_own};
use crate::wal::segment::{Segment, copy_before_write};
use crate::wal::standalone::open::{fresh, remove_after};
use crate::wal::survey::{SegmentFile, SegmentInfo, Surveyed, is_old_record, list_segments};
use crate::wal::tail::{Config, Rotated, Tail, remove_spares};

/// The largest segment size that the options allow.
const SEGMENT_BYTES_MAX: u64 = 1 << 32;

/// Where recovery starts, and what is known from elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoverFrom {
    /// The first segment that is needed; it must be there. Earlier ones are left alone.
    pub floor_segment: u32,
    /// What [`BatchLog::seal_for_close`] gave, if the database was closed cleanly and not opened since.
    pub clean_end: Option<Position>,
    /// Ends recovery before this record even though it is valid. A position before the durable mark is
    /// reported as corruption.
    pub end_before: Option<Position>,
}

/// The torn tail that recovery truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The truncation point.
    pub at: Position,
    /// Where the chain of records ended.
    pub broken_at: Position,
    /// What was expected there.
    pub what: &'static str,
    /// Bytes that were not zero. In a recycled segment, these include its old records.
    pub bytes: u64,
    /// Valid records discarded.
    pub records: u64,
}

/// The result of log recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// Batches delivered.
    pub batches: u64,
    /// Their records.
    pub records: u64,
    /// Segments that hold records.
    pub segments: u64,
    /// Bytes of the records in them.
    pub bytes: u64,
    /// The end of the last complete batch.
    pub end: Position,
    /// How far the log is proved to have been durable.
    pub durable_mark: Position,
    /// The torn tail, if there is one. [`BatchLog::recover`] truncates it; [`replay_read_only`] only reports
    /// it.
    pub cut: Option<Cut>,
    /// Segments with a damaged header; rebuilt from the records.
    pub headers_rebuilt: Vec<u32>,
    /// Section counts by segment and group.
    pub tally: Tally,
}

/// A multi-part batch whose last part has not been read yet.
struct Partial {
    first_seq: Seq,
    start: Position,
    next_part: u32,
    records: u64,
    body: Vec<u8>,
}

/// Where the chain of records broke, and what was expected there.
struct Broken {
    at: Position,
    what: &'static str,
    /// The file of a segment is missing there.
    is_missing: bool,
}

/// The state of the recovery scan.
struct Walk {
    db_id: u64,
    /// Number of the next record; `None` until one was seen.
    expected: Option<u64>,
    /// Whether no record has been seen yet, and an unsealed segment without a first record number may have
    /// lost some.
    is_open_start: bool,
    partial: Option<Partial>,
    end_before: Option<Position>,
    /// The current end of the chain.
    at: Position,
    broken: Option<Broken>,
    /// The highest position proven durable so far.
    mark: Position,
    /// The end of the last complete batch, its segment's record count up to there, and the next record
    /// number.
    good: Position,
    good_entries: u64,
    good_next: Option<u64>,
    /// Valid records after `good`.
    behind: u64,
    report: RecoveryReport,
}

type Visit<'v> = &'v mut dyn FnMut(BatchLogRecord<'_>) -> Result<()>;

impl Walk {
    fn break_at(&mut self, at: Position, what: &'static str) {
        self.broken.get_or_insert(Broken { at, what, is_missing: false });
    }

    /// Decodes the envelope and checks its database id and position, regardless of the chain.
    fn decode_own_envelope(
        &self,
        payload: &[u8],
        at: Position,
    ) -> core::result::Result<Envelope, &'static str> {
        let (envelope, _) = Envelope::decode(payload).map_err(|m| m.what)?;
        if envelope.db_id != self.db_id {
            return Err("a record of this database");
        }
        if envelope.at != at && !planted::is(Bug::OldRecordsReplayed) {
            return Err("a record that matches its position");
        }
        Ok(envelope)
    }

    /// Adds a record to the chain, or returns what was expected instead.
    fn link(
        &mut self,
        payload: &[u8],
        at: Position,
        end: Position,
        entries: u64,
        visit: Visit<'_>,
    ) -> Result<core::result::Result<(), &'static str>> {
        let envelope = match self.decode_own_envelope(payload, at) {
            Ok(envelope) => envelope,
            Err(what) => return Ok(Err(what)),
        };

        // A record is missing or stale. Replaying past it would not give a prefix of the commits.
        if self.expected.is_some_and(|n| n != envelope.record_no) && !planted::is(Bug::OldRecordsReplayed) {
            return Ok(Err("the next record number"));
        }
        let Some(next) = envelope.record_no.checked_add(1) else {
            return Ok(Err("a record number below the largest"));
        };
        let chunk = payload.get(nokv_formats::envelope::ENVELOPE_BYTES..).unwrap_or_default();

        // The floor may start inside a batch that is not needed any more.
        let lacks_first_part = self.partial.is_none() && envelope.part != 0;
        if lacks_first_part && self.good_next.is_some() {
            return Ok(Err("the first part of a batch"));
        }
        if let Some(partial) = &self.partial
            && (envelope.part != partial.next_part || envelope.first_seq != partial.first_seq)
        {
            return Ok(Err("the next part of a batch"));
        }

        self.expected = Some(next);
        self.mark = self.mark.max(envelope.durable);
        self.behind += 1;
        if lacks_first_part {
            if envelope.last_part {
                self.complete(end, entries, next);
            }
            return Ok(Ok(()));
        }

        let mut partial = self.partial.take().unwrap_or_else(|| Partial {
            first_seq: envelope.first_seq,
            start: at,
            next_part: 0,
            records: 0,
            body: Vec::new(),
        });
        partial.records += 1;

        // Hold the parts back until the last one: a batch is replayed whole or not at all.
        if !envelope.last_part {
            partial.body.extend_from_slice(chunk);
            partial.next_part = partial.next_part.saturating_add(1);
            self.partial = Some(partial);
            return Ok(Ok(()));
        }

        let body = if partial.body.is_empty() {
            chunk
        } else {
            partial.body.extend_from_slice(chunk);
            &partial.body
        };
        let record_no = envelope.record_no;
        let batch =
            BatchLogRecord { first_seq: partial.first_seq, start: partial.start, end, record_no, body };

        // `visit` reports malformed sections.
        for section in batch.sections().map_while(core::result::Result::ok) {
            self.report.tally.add(batch.start, section.kind, section.group);
        }
        visit(batch)?;
        self.report.batches += 1;
        self.report.records += partial.records;
        self.complete(end, entries, next);
        Ok(Ok(()))
    }

    fn complete(&mut self, end: Position, entries: u64, next: u64) {
        self.good = end;
        self.good_entries = entries;
        self.good_next = Some(next);
        self.behind = 0;
    }

    /// Walks one segment. Returns whether old records of a recycled file follow the chain.
    fn segment<F: VfsFile>(
        &mut self,
        s: &mut Surveyed,
        frames: &mut Frames<F>,
        visit: Visit<'_>,
    ) -> Result<bool> {
        let number = s.number;
        let header = s.header.as_ref().ok().copied();
        if let Some(claim) = s.durable_claim() {
            self.mark = self.mark.max(claim);
        }

        if self.broken.is_none() {
            self.enter(number, header, frames)?;
        }

        let mut behind_from = HEADER_BYTES as u64;
        if self.broken.is_none() {
            behind_from = self.records(s, frames, visit)?;
            // Records are synced before their segment is sealed, so a mismatch cannot come from a crash. A
            // chain that broke before the write offset is reported as corruption by the check against the
            // mark.
            let sealed = header.filter(SegmentHeader::is_sealed);
            if self.broken.is_none()
                && sealed.is_some_and(|h| (h.write_offset, h.entry_count) != (s.end, s.entries))
            {
                return Err(Error::corrupt(
                    &s.path,
                    s.end,
                    "the records of a sealed segment do not match its header",
                ));
            }
        }

        self.is_open_start |= self.expected.is_none() && !s.is_sealed();
        // Bytes past the write offset of an intact sealed segment are ignored.
        if self.broken.is_none() && s.is_sealed() {
            return Ok(false);
        }

        // Records past the chain are not replayed, but they can prove that the chain ended too early.
        let mut is_recycled = false;
        let mut budget = frames.len().saturating_mul(8);
        while let Some(location) = frames.find(behind_from, &mut budget)? {
            behind_from = location.end;
            let at = Position { segment: number, offset: location.at };
            let Some(payload) = frames.payload(&location)? else { continue };
            let Ok(envelope) = self.decode_own_envelope(payload, at) else {
                is_recycled |= is_old_record(payload, at);
                continue;
            };

            if self.broken.is_none() {
                // A concurrent writer may have filled the gap since it was read as zeros. If so, the chain
                // continues.
                frames.refresh();
                if matches!(frames.parse_at(s.end)?, ParsedFrame::Record(_)) {
                    behind_from = self.records(s, frames, visit)?;
                    continue;
                }
                self.break_at(self.at, "a record, not zeros");
            }

            self.mark = self.mark.max(envelope.durable);
            self.behind += 1;
        }
        Ok(is_recycled)
    }

    /// Follows the chain through a segment. Returns the offset from which to search for records outside the
    /// chain.
    fn records<F: VfsFile>(
        &mut self,
        s: &mut Surveyed,
        frames: &mut Frames<F>,
        visit: Visit<'_>,
    ) -> Result<u64> {
        let sealed_at = s.header.as_ref().ok().filter(|h| h.is_sealed()).map(|h| h.write_offset);
        loop {
            // Ignore everything past the end of a sealed segment.
            if sealed_at.is_some_and(|end| s.end >= end) {
                return Ok(s.end);
            }

            let at = Position { segment: s.number, offset: s.end };
            let location = match frames.parse_at(s.end)? {
                ParsedFrame::Record(_) if self.end_before == Some(at) => {
                    self.break_at(at, "the value that a pointer of this record names");
                    return Ok(s.end);
                }
                ParsedFrame::Record(location) => location,
                ParsedFrame::Damage(what) => {
                    self.break_at(at, what);
                    return Ok(s.end.saturating_add(8));
                }
                ParsedFrame::End => return Ok(s.end),
            };

            let end = Position { segment: s.number, offset: location.end };
            let Some(payload) = frames.payload(&location)? else {
                self.break_at(at, "the checksum of a record");
                return Ok(s.end.saturating_add(8));
            };
            if let Err(what) = self.link(payload, at, end, s.entries + 1, visit)? {
                self.break_at(at, what);
                return Ok(location.end);
            }

            s.entries += 1;
            s.end = location.end;
            self.at = end;
        }
    }

    /// Steps from the end of one segment to the next.
    fn enter<F: VfsFile>(
        &mut self,
        number: u32,
        header: Option<SegmentHeader>,
        frames: &mut Frames<F>,
    ) -> Result<()> {
        let first = header.map_or(0, |h| h.first_log_index);
        match self.expected {
            // The header's first record number reveals a lost tail in the previous segment.
            Some(expected) if first != 0 && first != expected => {
                self.break_at(self.at, "records up to the start of the next segment");
                return Ok(());
            }
            Some(_) => {}
            None if number > self.good.segment && (first == 0 || self.is_open_start) => {
                // No record has been seen, so earlier ones may be lost. This segment's first record number
                // proves nothing, because the previous header may have been lost with its records.
                if matches!(frames.parse_at(HEADER_BYTES as u64)?, ParsedFrame::Record(_)) {
                    self.break_at(self.at, "records in the first segment");
                    return Ok(());
                }
            }
            None if first != 0 => self.expected = Some(first),
            None => {}
        }

        if number > self.at.segment {
            self.at = Position::start_of(number);
        }
        Ok(())
    }
}

/// Reads the segments from the floor on; returns them and what the walk found. Writes nothing.
fn walk<V: Vfs>(
    fs: &V,
    dir: &str,
    config: BatchLogConfig,
    from: RecoverFrom,
    window_bytes: usize,
    visit: Visit<'_>,
) -> Result<(Walk, Vec<Surveyed>, Vec<SegmentFile>, u64)> {
    let listed = match list_segments(fs, dir, SEGMENT_EXT) {
        // The caller knows that a log existed, so this is corruption.
        Err(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound => {
            return Err(Error::missing(dir, "the directory of the log is missing"));
        }
        listed => listed?,
    };
    let (stale, live): (Vec<_>, Vec<_>) = listed.into_iter().partition(|f| f.number < from.floor_segment);

    let floor = Position::start_of(from.floor_segment);
    let mut walk = Walk {
        db_id: config.db_id,
        end_before: from.end_before,
        expected: None,
        is_open_start: false,
        partial: None,
        at: floor,
        broken: None,
        mark: from.clean_end.unwrap_or_default(),
        good: floor,
        good_entries: 0,
        good_next: None,
        behind: 0,
        report: RecoveryReport::default(),
    };

    let path_of = |number| join(dir, &segment_file_name(number, SEGMENT_EXT));
    if live.first().is_none_or(|f| f.number != from.floor_segment) {
        return Err(Error::missing(path_of(from.floor_segment), "the first segment of the log is missing"));
    }

    let mut segments = Vec::new();
    let mut cut_bytes = 0u64;
    let mut last_number = None;
    for found in live {
        if found.file_bytes < HEADER_BYTES as u64 {
            // Segments are renamed into place when complete, so a crash cannot leave one shorter than its
            // header.
            return Err(Error::corrupt(
                &found.path,
                found.file_bytes,
                "expected a segment header of 64 bytes",
            ));
        }
        if found.file_bytes > SEGMENT_BYTES_MAX {
            return Err(Error::corrupt(
                &found.path,
                SEGMENT_BYTES_MAX,
                "expected a segment of at most 4 GiB",
            ));
        }

        let mut frames = Frames::with_window(fs, &found.path, window_bytes)?;
        let header = SegmentHeader::decode(frames.bytes(0, HEADER_BYTES)?);
        let origin = Origin::of(&mut frames)?;
        origin.refuse_foreign(&found.path)?;
        if last_number.is_some_and(|n: u32| n.checked_add(1) != Some(found.number)) {
            let what = "the next segment: its file is missing";
            walk.broken.get_or_insert(Broken { at: walk.at, what, is_missing: true });
        }
        last_number = Some(found.number);
        if header.is_err() {
            walk.report.headers_rebuilt.push(found.number);
        }

        let mut s = Surveyed {
            number: found.number,
            path: found.path.to_string(),
            file_bytes: found.file_bytes,
            links: found.links,
            origin,
            header,
            header_rebuilt: false,
            raw_first_index: 0,
            end: HEADER_BYTES as u64,
            entries: 0,
            closed_end: 0,
            damage: None,
        };
        let is_recycled = walk.segment(&mut s, &mut frames, visit)?;

        // Count the bytes past the chain for the report.
        if !(s.is_sealed() || is_recycled) || walk.broken.is_some() {
            cut_bytes = cut_bytes.saturating_add(frames.used_from(s.end)? - s.end);
        }
        walk.report.segments += u64::from(s.entries > 0);
        walk.report.bytes += s.end.saturating_sub(HEADER_BYTES as u64);
        segments.push(s);
    }

    // Bytes of an incomplete batch at the end of the chain.
    let incomplete: u64 = segments
        .iter()
        .filter(|s| s.number >= walk.good.segment)
        .map(|s| {
            if s.number == walk.good.segment {
                s.end - walk.good.offset.min(s.end)
            } else {
                s.end - HEADER_BYTES as u64
            }
        })
        .sum();
    cut_bytes = cut_bytes.saturating_add(incomplete);

    let chain_end = walk.broken.as_ref().map_or(walk.at, |b| b.at);
    // A sync never ends inside a batch, so a batch that starts before the mark must be complete.
    if chain_end < walk.mark || walk.partial.as_ref().is_some_and(|partial| partial.start < walk.mark) {
        let what = walk.broken.as_ref().map_or("records up to the last durable position", |b| b.what);
        let text = alloc::format!(
            "expected {what}; the log was durable up to {}, and {} intact records follow",
            walk.mark,
            walk.behind
        );
        return Err(Error::Corrupt {
            file: path_of(chain_end.segment),
            offset: chain_end.offset,
            what: text.into(),
            is_missing: walk.broken.is_some_and(|b| b.is_missing),
        });
    }

    // The chain reaches the mark, so nothing after it is known to be durable: it is a torn tail.
    let torn = walk.broken.take();
    if torn.is_some() || walk.partial.is_some() || cut_bytes > 0 {
        let what = torn.map_or(
            if walk.partial.is_some() { "the last part of a batch" } else { "zeros after the last record" },
            |b| b.what,
        );
        walk.report.cut =
            Some(Cut { at: walk.good, broken_at: chain_end, what, bytes: cut_bytes, records: walk.behind });
    }

    walk.report.end = walk.good;
    walk.report.durable_mark = walk.mark;
    Ok((walk, segments, stale, cut_bytes))
}

/// Recovery without write access: delivers the same batches and changes nothing.
///
/// # Errors
/// As [`BatchLog::recover`].
pub fn replay_read_only<V: Vfs>(
    fs: &V,
    dir: &str,
    config: BatchLogConfig,
    from: RecoverFrom,
    visit: &mut dyn FnMut(BatchLogRecord<'_>) -> Result<()>,
) -> Result<RecoveryReport> {
    replay_with_window(fs, dir, config, from, WINDOW_BYTES, visit)
}

/// [`replay_read_only`], reading `window_bytes` at once.
pub(crate) fn replay_with_window<V: Vfs>(
    fs: &V,
    dir: &str,
    config: BatchLogConfig,
    from: RecoverFrom,
    window_bytes: usize,
    visit: Visit<'_>,
) -> Result<RecoveryReport> {
    walk(fs, dir, config, from, window_bytes, visit).map(|(walk, ..)| walk.report)
}

impl<V: Vfs> BatchLog<V> {
    /// Recovers the log in `dir`: passes every complete batch to `visit` in order, truncates a torn tail and
    /// opens the log for appends. See the module for the order of writes. `before_writing` runs once, after
    /// the last batch and before any change, to sync the data that batches point to.
    ///
    /// # Errors
    /// [`Error::Corrupt`], before any change; callback errors; I/O errors. On error, discard any batches
    /// already delivered.
    pub fn recover(
        fs: &V,
        dir: &str,
        config: BatchLogConfig,
        from: RecoverFrom,
        visit: &mut dyn FnMut(BatchLogRecord<'_>) -> Result<()>,
        before_writing: &mut dyn FnMut() -> Result<()>,
    ) -> Result<(Self, RecoveryReport)> {
        Self::recover_with(fs, dir, config, super::FIRST_SEGMENT_BYTES, from, visit, before_writing)
    }

    /// As [`BatchLog::recover`], with segments that grow from `first_segment_bytes`.
    pub(crate) fn recover_with(
        fs: &V,
        dir: &str,
        config: BatchLogConfig,
        first_segment_bytes: u64,
        from: RecoverFrom,
        visit: &mut dyn FnMut(BatchLogRecord<'_>) -> Result<()>,
        before_writing: &mut dyn FnMut() -> Result<()>,
    ) -> Result<(Self, RecoveryReport)> {
        config.check()?;
        let mut seqs = SeqIndex::default();
        let visit = &mut |batch: BatchLogRecord<'_>| {
            seqs.add(batch.first_seq, batch.start);
            visit(batch)
        };
        let (walk, mut segments, stale, _) = walk(fs, dir, config, from, WINDOW_BYTES, visit)?;

        before_writing()?;
        copy_unknown(fs, &segments)?;
        // Files below the floor are deleted later without being read.
        stale.iter().try_for_each(|file| copy_unless_own(fs, &file.path).map(drop))?;

        let first_segment_bytes = first_segment_bytes.min(config.segment_bytes);
        let tail_config = Config { first_segment_bytes, ..config.tail_config(dir) };
        // ORDER: sync directory entries left unsynced by the previous process before depending on them.
        fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)?;

        // Remove the segments after the truncation point, or the empty ones after the first empty one.
        let is_cut = walk.report.cut.is_some();
        let keep = if is_cut {
            walk.good.segment
        } else {
            segments
                .iter()
                .find(|s| s.number > walk.good.segment && s.entries == 0 && !s.is_sealed())
                .map_or(u32::MAX, |s| s.number)
        };
        remove_after(fs, dir, SEGMENT_EXT, &mut segments, keep)?;
        if is_cut {
            // The engine sweeps no temporary files after a cut, and repeated crashes must not pile up spares.
            remove_spares(fs, dir, SEGMENT_EXT, from.floor_segment)?;
        }

        if let Some(last) = segments.iter_mut().find(|s| is_cut && s.number == walk.good.segment) {
            last.end = walk.good.offset;
            last.entries = walk.good_entries;
        }
        let record_no = walk.good_next.or(walk.expected).unwrap_or(1);
        let mut settled: VecDeque<SegmentInfo> = stale.iter().map(stale_info).collect();
        let active = truncate_and_seal(fs, &tail_config, segments, record_no, walk.mark, &mut settled)?;

        let tail = Tail::new(fs.clone(), tail_config, active, settled);
        {
            let mut state = tail.state();
            state.record_no = record_no;
            state.seqs = seqs;
            state.tally = walk.report.tally.clone();
        }
        Ok((Self::new(tail, config.db_id), walk.report))
    }
}

/// Durably zeroes the space after the kept records, newest segment first, then seals segments oldest first.
/// Returns the active segment.
fn truncate_and_seal<V: Vfs>(
    fs: &V,
    config: &Config,
    segments: Vec<Surveyed>,
    record_no: u64,
    mark: Position,
    settled: &mut VecDeque<SegmentInfo>,
) -> Result<Rotated<V>> {
    let mut open = Vec::new();
    // The current segment's first record number, for a rebuilt header.
    let mut first = record_no;
    for s in segments.into_iter().rev() {
        first = first.saturating_sub(s.entries);
        if s.is_sealed() {
            open.push((s, None));
            continue;
        }

        if s.links > 1 {
            copy_before_write(fs, &config.dir, &s.path)?;
        }
        let header = s.header.as_ref().map_or_else(|_| config.header(first), |h| *h);
        let capacity = (s.file_bytes / 8 * 8).max(s.end);
        let capacity = if capacity <= HEADER_BYTES as u64 { config.first_segment_bytes } else { capacity };
        let segment = Segment::open(
            fs,
            s.path.clone(),
            s.number,
            capacity,
            SegmentHeader { flags: FLAG_ACTIVE, ..header },
        )?;

        // What the mark does not cover may be readable only from the page cache, so it is written again.
        let durable = match mark.segment.cmp(&s.number) {
            Ordering::Less => 0,
            Ordering::Equal => mark.offset.min(s.end),
            Ordering::Greater => s.end,
        };
        segment.rewrite_range(durable, s.end)?;
        if !planted::is(Bug::TornTailStays) {
            segment.zero_from(s.end)?;
        }
        segment.sync_all(s.end)?;
        open.push((s, Some(segment)));
    }

    // The newest segment stays active unless it is sealed, in which case a new one follows it.
    let last =
        if open.first().is_some_and(|(_, segment)| segment.is_some()) { Some(open.remove(0)) } else { None };
    let mut number = 0;
    for (s, segment) in open.into_iter().rev() {
        if let Some(segment) = segment {
            segment.seal(s.end, s.entries, config.now_ns())?;
        }
        number = s.number;
        settled.push_back(SegmentInfo { sealed: true, ..s.info() });
    }

    let Some((s, Some(segment))) = last else {
        let number = number
            .checked_add(1)
            .ok_or_else(|| Error::InvalidArgument("the log is out of segment numbers".to_string()))?;
        return Ok(fresh(config.create_segment(fs, number, record_no)?));
    };

    // A write offset that did not move proves nothing, and an empty segment has nothing to prove.
    segment.update_header(|h| {
        h.write_offset = s.end;
        h.entry_count = s.entries;
        if s.entries == 0 {
            h.first_log_index = record_no;
        }
    })?;
    segment.flush_header()?;
    Ok(Rotated { segment: Arc::new(segment), end: s.end, entries: s.entries })
}

/// Placeholder info for a segment below the floor, which is not read.
fn stale_info(file: &SegmentFile) -> SegmentInfo {
    SegmentInfo {
        number: file.number,
        file_bytes: file.file_bytes,
        end: 0,
        entries: 0,
        first_log_index: 0,
        created_ns: 0,
        modified_ns: 0,
        sealed: true,
        marker: 0,
    }
}
