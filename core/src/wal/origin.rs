//! Tells segments from files of other formats that only have a segment's name, so that recovery never erases
//! those.
//!
//! Used by everything that opens a log. No crash removes the magic number: a segment gets its name after its
//! header is durable, every later header has the same number, and [`super::standalone::open::remove_after`]
//! leaves it.

use alloc::format;

use nokv_formats::walfs::{HEADER_BYTES, MAGIC, SegmentHeader};

use super::survey::Surveyed;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::{Frames, WINDOW_BYTES};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};

/// The length of the magic number, which the header's version follows.
pub(super) const MAGIC_BYTES: usize = size_of::<u32>();

/// What was expected in place of a foreign file.
pub(super) const WALFS_SEGMENT: &str = "a walfs segment of version 1, not a file of another format";

/// Who wrote a file that is named like a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It has the magic number or a valid record, or is blank.
    Own,
    /// It has another format, or an intact header of another version. A log with such a file is not opened
    /// for writing.
    Foreign,
    /// It has zeros for a header, then bytes that are no record. Releases up to 0.3.0 leave that if they
    /// crash while they remove a segment, so recovery goes on, after it has made a copy.
    Unknown,
}

impl Origin {
    /// Determines the origin of a file. Reads beyond the header only if that is not a segment's.
    pub fn of<F: VfsFile>(frames: &mut Frames<F>) -> Result<Self> {
        let magic = MAGIC.to_le_bytes();
        let head = frames.bytes(0, HEADER_BYTES)?;
        // The decoder objects to the version only if the magic number and the checksum are right.
        if head.len() == HEADER_BYTES
            && SegmentHeader::decode(head).is_err_and(|m| m.offset == MAGIC_BYTES as u64)
        {
            return Ok(Self::Foreign);
        }
        let (start, rest) = head.split_at(head.len().min(MAGIC_BYTES));
        // The checksum recognizes a header of which only the magic number is damaged.
        if magic.starts_with(start) || SegmentHeader::decode(&[magic.as_slice(), rest].concat()).is_ok() {
            return Ok(Self::Own);
        }
        let is_head_blank = head.iter().all(|byte| *byte == 0);
        let mut budget = frames.len().saturating_mul(8);
        if frames.find(HEADER_BYTES as u64, &mut budget)?.is_some() || frames.used_from(0)? == 0 {
            return Ok(Self::Own);
        }
        Ok(if is_head_blank { Self::Unknown } else { Self::Foreign })
    }

    /// Fails if the file at `path` is foreign.
    pub fn refuse_foreign(self, path: &str) -> Result<()> {
        if self == Self::Foreign {
            return Err(Error::corrupt(path, 0, format!("expected {WALFS_SEGMENT}")));
        }
        Ok(())
    }
}

/// Copies each file of unknown origin. The caller syncs the directory before it changes the files.
pub(crate) fn copy_unknown<V: Vfs>(fs: &V, segments: &[Surveyed]) -> Result<()> {
    let mut unknown = segments.iter().filter(|s| s.origin == Origin::Unknown);
    unknown.try_for_each(|s| copy_unless_own(fs, &s.path).map(drop))
}

/// Copies the file at `path` to `NAME.damaged` unless it is a segment, and returns whether there is a copy.
/// An earlier copy is never replaced. The caller syncs the directory before it changes the file.
pub(crate) fn copy_unless_own<V: Vfs>(fs: &V, path: &str) -> Result<bool> {
    let mut frames = Frames::open(fs, path)?;
    if Origin::of(&mut frames)? == Origin::Own {
        return Ok(false);
    }

    let mut name = format!("{path}.damaged");
    let mut earlier = 0u64;
    let copy = loop {
        match fs.create(&name) {
            Err(e) if e.kind == IoErrorKind::AlreadyExists => {}
            created => break created.at(IoOp::Create.name(), &name)?,
        }
        if are_equal(&mut frames, &mut Frames::open(fs, &name)?)? {
            // The process that wrote it may have died before its sync.
            fs.open(&name, OpenMode::ReadWrite)
                .at(IoOp::Open.name(), &name)?
                .sync()
                .at(IoOp::Sync.name(), &name)?;
            return Ok(true);
        }
        earlier += 1;
        name = format!("{path}.damaged.{earlier}");
    };

    let mut at = 0;
    while at < frames.len() {
        let piece = frames.bytes(at, WINDOW_BYTES)?;
        copy.write_at(piece, at).at(IoOp::Write.name(), &name)?;
        at += piece.len() as u64;
    }
    copy.sync().at(IoOp::Sync.name(), &name)?;
    Ok(true)
}

fn are_equal<F: VfsFile>(one: &mut Frames<F>, other: &mut Frames<F>) -> Result<bool> {
    let mut at = 0;
    while at < one.len().max(other.len()) {
        if one.bytes(at, WINDOW_BYTES)? != other.bytes(at, WINDOW_BYTES)? {
            return Ok(false);
        }
        at += WINDOW_BYTES as u64;
    }
    Ok(true)
}
