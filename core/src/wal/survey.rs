//! A read-only scan of a log directory before recovery: segments, headers, and where and why their records
//! end.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::Malformed;
use nokv_formats::envelope::{ENVELOPE_BYTES, Envelope};
use nokv_formats::walfs::{
    FRAME_HEAD_BYTES, FRAME_OVERHEAD_BYTES, HEADER_BYTES, Position, SegmentHeader, parse_segment_file_name,
};

use super::origin::{Origin, WALFS_SEGMENT};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::{FrameLocation, Frames, ParsedFrame};
use crate::vfs::{OpenMode, Vfs, VfsFile, join};

/// A segment of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its number.
    pub number: u32,
    /// Bytes of its file.
    pub file_bytes: u64,
    /// Where its records end.
    pub end: u64,
    /// How many records it has.
    pub entries: u64,
    /// Log index of its first record, 0 for none.
    pub first_log_index: u64,
    /// When it was made, in nanoseconds since the Unix epoch, 0 if unknown.
    pub created_ns: u64,
    /// When its header was written last, in nanoseconds since the Unix epoch, 0 if unknown.
    pub modified_ns: u64,
    /// Is it sealed?
    pub sealed: bool,
    /// An application-defined value stored in the segment header.
    pub marker: u32,
}

/// Invalid data in a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Damage {
    pub offset: u64,
    pub what: &'static str,
    /// Valid records after it in this segment.
    pub behind: u64,
    /// The file of the segment is missing.
    pub is_missing: bool,
}

impl Damage {
    const fn at(offset: u64, what: &'static str, behind: u64) -> Self {
        Self { offset, what, behind, is_missing: false }
    }

    pub fn error(&self, path: &str, behind: u64) -> Error {
        Error::Corrupt {
            file: path.into(),
            offset: self.offset,
            what: alloc::format!("expected {}; {behind} intact records follow", self.what).into(),
            is_missing: self.is_missing,
        }
    }
}

/// A segment file as found.
#[derive(Debug, Clone)]
pub(crate) struct SegmentFile {
    pub number: u32,
    pub path: String,
    pub file_bytes: u64,
    pub links: u32,
}

/// The segment files of `dir`, in order.
pub(crate) fn list_segments<V: Vfs>(fs: &V, dir: &str, ext: &str) -> Result<Vec<SegmentFile>> {
    let mut found: Vec<_> = fs
        .list(dir)
        .at("list", dir)?
        .into_iter()
        .filter(|entry| !entry.is_dir)
        .filter_map(|entry| {
            Some(SegmentFile {
                number: parse_segment_file_name(&entry.name, ext)?,
                path: join(dir, &entry.name),
                file_bytes: entry.size,
                links: entry.links,
            })
        })
        .collect();

    if cfg!(target_os = "none") {
        // Firmware has few segments, and the standard sort is 4 KiB of its code.
        for end in 1..found.len() {
            let at = found[..end].partition_point(|f| f.number <= found[end].number);
            for at in at..end {
                found.swap(at, end);
            }
        }
    } else {
        found.sort_by_key(|f| f.number);
    }
    Ok(found)
}

/// Reads a whole segment file into `buf`.
pub(crate) fn read_segment<V: Vfs>(fs: &V, path: &str, buf: &mut Vec<u8>) -> Result<()> {
    let file = fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?;
    let size = file.size().at("size", path)?;
    let size = usize::try_from(size).map_err(|_| Error::InvalidArgument(too_large(path)))?;
    buf.clear();
    buf.try_reserve_exact(size).map_err(|_| Error::InvalidArgument(too_large(path)))?;
    crate::buffer::resize_zeroed(buf, size);
    let read = file.read_at(buf, 0).at("read", path)?;
    buf.truncate(read);
    Ok(())
}

fn too_large(path: &str) -> String {
    alloc::format!("{path} does not fit in memory")
}

/// A reserved index, so that every record's index has a successor.
pub(crate) const NO_LOG_INDEX: u64 = u64::MAX;

/// Refuses [`NO_LOG_INDEX`].
pub(crate) fn check_log_index(log_index: u64) -> Result<()> {
    if log_index == NO_LOG_INDEX {
        return Err(Error::InvalidArgument("a log index must be below u64::MAX".into()));
    }
    Ok(())
}

/// The log index of record `ordinal` in a segment that starts at `first`. Returns 0 for an unindexed segment
/// and `None` on overflow.
pub(crate) fn log_index_of(first: u64, ordinal: u64) -> Option<u64> {
    match first {
        0 => Some(0),
        first => first.checked_add(ordinal).filter(|index| *index != NO_LOG_INDEX),
    }
}

/// The result of scanning a segment.
#[derive(Debug, Clone)]
pub(crate) struct Surveyed {
    pub number: u32,
    pub path: String,
    pub file_bytes: u64,
    pub links: u32,
    pub origin: Origin,
    pub header: core::result::Result<SegmentHeader, Malformed>,
    /// Whether the header was corrupt, and has been rebuilt from the records.
    pub header_rebuilt: bool,
    /// The header's raw first log index, even if its checksum failed.
    pub raw_first_index: u64,
    pub end: u64,
    pub entries: u64,
    /// The records before this offset were complete at a clean close; 0 if that is unknown.
    pub closed_end: u64,
    pub damage: Option<Damage>,
}

impl Surveyed {
    pub fn is_sealed(&self) -> bool {
        self.header.as_ref().is_ok_and(SegmentHeader::is_sealed)
    }

    /// Whether log indexes are exhausted.
    fn indexes_exhausted(&self) -> bool {
        let first = self.header.as_ref().map_or(0, |h| h.first_log_index);
        first != 0 && first.saturating_add(self.entries) == NO_LOG_INDEX
    }

    pub fn info(&self) -> SegmentInfo {
        let header = self.header.as_ref().ok();
        SegmentInfo {
            number: self.number,
            file_bytes: self.file_bytes,
            end: self.end,
            entries: self.entries,
            first_log_index: header.map_or(0, |h| h.first_log_index),
            created_ns: header.map_or(0, |h| h.created_ns),
            modified_ns: header.map_or(0, |h| h.modified_ns),
            sealed: self.is_sealed(),
            marker: header.map_or(0, |h| h.marker),
        }
    }

    /// What the header proves to be durable. A new header's write offset proves nothing about the segments
    /// before it; one that moved was stored after a sync that covered them.
    pub fn durable_claim(&self) -> Option<Position> {
        let header = self.header.as_ref().ok()?;
        (header.is_sealed() || header.write_offset > HEADER_BYTES as u64)
            .then_some(Position { segment: self.number, offset: header.write_offset })
    }
}

/// Scans one segment. With `trust_seal`, skips the records of a sealed segment with a valid header.
pub(crate) fn survey_segment<V: Vfs>(fs: &V, found: &SegmentFile, trust_seal: bool) -> Result<Surveyed> {
    let mut surveyed = Surveyed {
        number: found.number,
        path: found.path.to_string(),
        file_bytes: found.file_bytes,
        links: found.links,
        origin: Origin::Own,
        header: Err(Malformed::new(0, "a segment header of 64 bytes")),
        header_rebuilt: false,
        raw_first_index: 0,
        end: HEADER_BYTES as u64,
        entries: 0,
        closed_end: 0,
        damage: None,
    };

    if trust_seal {
        let file = fs.open(&found.path, OpenMode::Read).at(IoOp::Open.name(), &found.path)?;
        let mut head = [0; HEADER_BYTES];
        let read = file.read_at(&mut head, 0).at("read", &found.path)?;
        if let Ok(header) = SegmentHeader::decode(&head[..read])
            && header.is_sealed()
            && header.write_offset <= found.file_bytes
            // If the header's count is impossible, count the records instead.
            && header.entry_count <= header.write_offset / FRAME_OVERHEAD_BYTES as u64
            && log_index_of(header.first_log_index, header.entry_count.saturating_sub(1)).is_some()
        {
            surveyed.header = Ok(header);
            surveyed.end = header.write_offset;
            surveyed.entries = header.entry_count;
            return Ok(surveyed);
        }
    }

    let mut frames = Frames::open(fs, &found.path)?;
    let head = frames.bytes(0, HEADER_BYTES)?;
    surveyed.header = SegmentHeader::decode(head);
    surveyed.raw_first_index =
        head.get(44..).and_then(|b| b.first_chunk()).map_or(0, |b| u64::from_le_bytes(*b));
    surveyed.origin = Origin::of(&mut frames)?;
    if surveyed.origin == Origin::Foreign {
        surveyed.damage = Some(Damage::at(surveyed.end, WALFS_SEGMENT, 0));
        return Ok(surveyed);
    }

    let first_index = surveyed.header.as_ref().map_or(0, |h| h.first_log_index);
    let may_be_recycled = may_be_recycled(&mut frames, found.number)?;
    let is_old = |frames: &mut Frames<V::File>, location: &FrameLocation| -> Result<bool> {
        let at = Position { segment: found.number, offset: location.at };
        Ok(may_be_recycled && is_old_record(envelope_at(frames, at)?, at))
    };

    let stop = loop {
        match frames.parse_at(surveyed.end)? {
            ParsedFrame::Record(_) if log_index_of(first_index, surveyed.entries).is_none() => {
                break ParsedFrame::Damage("a log index below u64::MAX");
            }
            ParsedFrame::Record(location) => {
                if is_old(&mut frames, &location)? {
                    break ParsedFrame::Damage("a record that matches its position");
                }
                surveyed.entries += 1;
                surveyed.end = location.end;
            }
            other => break other,
        }
    };

    let behind = frames.count_from(surveyed.end.saturating_add(8), is_old)?;
    surveyed.damage = match stop {
        ParsedFrame::Damage(what) => Some(Damage::at(surveyed.end, what, behind)),
        _ if behind > 0 => Some(Damage::at(surveyed.end, "a record, not zeros", behind)),
        _ => header_end_mismatch(&surveyed),
    };
    Ok(surveyed)
}

/// Whether a segment is empty or starts with a record of the engine's log, which alone recycles files.
fn may_be_recycled<F: VfsFile>(frames: &mut Frames<F>, number: u32) -> Result<bool> {
    let start = Position::start_of(number);
    let is_own = |payload: &[u8]| Envelope::decode(payload).is_ok_and(|(envelope, _)| envelope.at == start);
    Ok(match frames.parse_at(start.offset)? {
        ParsedFrame::Record(_) => is_own(envelope_at(frames, start)?),
        ParsedFrame::End | ParsedFrame::Damage(_) => true,
    })
}

/// The bytes of the record at `at` that are its envelope, if it has one.
fn envelope_at<F: VfsFile>(frames: &mut Frames<F>, at: Position) -> Result<&[u8]> {
    frames.bytes(at.offset + FRAME_HEAD_BYTES as u64, ENVELOPE_BYTES)
}

/// Whether the record at `at` was written when its file was an earlier segment of the engine's log.
pub(crate) fn is_old_record(payload: &[u8], at: Position) -> bool {
    Envelope::decode(payload).is_ok_and(|(old, _)| old.at.offset == at.offset && old.at.segment < at.segment)
}

/// Reports damage if the records contradict the header: a sealed segment must end where its header says, an
/// active one not before.
fn header_end_mismatch(s: &Surveyed) -> Option<Damage> {
    let header = s.header.as_ref().ok()?;
    let wrong = if header.is_sealed() {
        header.write_offset != s.end || header.entry_count != s.entries
    } else {
        header.write_offset > s.end
    };
    let what = "records up to the header's write offset";
    wrong.then_some(Damage::at(s.end, what, 0))
}

/// Detects the lost tail of an unsealed segment from a gap in the log indexes.
fn lost_tail(s: &Surveyed, next: Option<&Surveyed>) -> Option<Damage> {
    let first = s.info().first_log_index;
    let next_first = next?.info().first_log_index;
    let follows = first.saturating_add(s.entries);
    let is_lost = !s.is_sealed() && first != 0 && next_first != 0 && next_first != follows;
    is_lost.then_some(Damage::at(s.end, "records up to the start of the next segment", 0))
}

/// Where a log's records end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The records end at the end of the last segment, or before zeros.
    Clean,
    /// The records end at a torn tail: an unsynced append interrupted by a crash.
    Torn { segment: u32, damage: Damage, behind: u64 },
    /// The records end at corruption.
    Corrupt { segment: u32, damage: Damage, behind: u64 },
}

/// Classifies the end of a general log, whose records carry no durable position. Invalid data is a torn tail
/// if no valid record follows it, or if it lies past every header's write offset. A record beyond the last
/// possible log index is always corruption, and so are a foreign file and a record that was closed cleanly. (The original walfs advances the write
/// offset on every append, this one only after a sync; both are treated as proof of durability.)
pub(crate) fn classify(segments: &[Surveyed]) -> Verdict {
    let mut previous: Option<u32> = None;
    let claim = segments.iter().filter_map(Surveyed::durable_claim).max().unwrap_or_default();
    for (i, s) in segments.iter().enumerate() {
        let later = segments.iter().skip(i + 1).fold(0u64, |sum, s| sum.saturating_add(s.entries));
        if previous.is_some_and(|p| p.checked_add(1) != Some(s.number)) {
            let segment = previous.unwrap_or(0).saturating_add(1);
            let what = "a segment: its file is missing";
            let damage = Damage { is_missing: true, ..Damage::at(0, what, 0) };
            return Verdict::Corrupt { segment, damage, behind: later.saturating_add(s.entries) };
        }

        previous = Some(s.number);
        let Some(damage) = s.damage.clone().or_else(|| lost_tail(s, segments.get(i + 1))) else { continue };
        let behind = damage.behind.saturating_add(later);
        let segment = s.number;
        let before_claim = Position { segment, offset: damage.offset } < claim;
        // With a rebuilt header, the durable position is unknown, not zero.
        let is_torn = s.origin != Origin::Foreign
            && !s.is_sealed()
            && !s.indexes_exhausted()
            && damage.offset >= s.closed_end
            && (behind == 0 || !(s.header_rebuilt || before_claim));
        return if is_torn {
            Verdict::Torn { segment, damage, behind }
        } else {
            Verdict::Corrupt { segment, damage, behind }
        };
    }
    Verdict::Clean
}
