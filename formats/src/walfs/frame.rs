//! Record frames: building one in place, and walking a segment's bytes. See [`super`] for the grammar.

use alloc::vec::Vec;
use zerocopy::little_endian::U32;
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::HEADER_BYTES;
use crate::bytes::Malformed;
use crate::crc::crc32c;
use crate::planted::{self, Checksum};

/// Checksum and length in front of a payload.
pub const FRAME_HEAD_BYTES: usize = 8;
/// The bytes of a frame's head and trailer together.
pub const FRAME_OVERHEAD_BYTES: usize = FRAME_HEAD_BYTES + TRAILER.len();
/// The marker that follows every payload.
pub const TRAILER: [u8; 8] = [0xDE, 0xAD, 0xBE, 0xEF, 0xFE, 0xED, 0xFA, 0xCE];

const TRAILER_AND_ZEROS: [u8; 16] = {
    let mut bytes = [0; 16];
    bytes.split_at_mut(TRAILER.len()).0.copy_from_slice(&TRAILER);
    bytes
};

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Head {
    crc: U32,
    len: U32,
}

const _: () = assert!(size_of::<Head>() == FRAME_HEAD_BYTES);

/// Bytes of the frame of a payload of `payload_len` bytes; `None` if it is too long.
#[inline]
pub const fn frame_len(payload_len: usize) -> Option<usize> {
    if payload_len > u32::MAX as usize {
        return None;
    }
    match payload_len.checked_add(FRAME_OVERHEAD_BYTES) {
        Some(len) => len.checked_next_multiple_of(8),
        None => None,
    }
}

/// The longest payload whose frame fits `free_bytes` bytes; `None` if not even an empty one does.
pub const fn payload_len_max(free_bytes: usize) -> Option<usize> {
    let whole = free_bytes / 8 * 8;
    match whole.checked_sub(FRAME_OVERHEAD_BYTES) {
        Some(len) if len > u32::MAX as usize - 7 => Some(u32::MAX as usize - 7),
        other => other,
    }
}

/// Starts a frame at the end of `out`: append the payload, then call [`finish_frame`] with the same `start`,
/// which is `out.len()` before this call.
#[inline]
pub fn begin_frame(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0; FRAME_HEAD_BYTES]);
}

/// Ends the frame that starts at `start` of `out`: length, checksum in one pass, trailer, padding.
///
/// # Panics
/// If no frame was begun there or its payload is 4 GiB or longer.
#[inline]
pub fn finish_frame(out: &mut Vec<u8>, start: usize) {
    let payload_len = out.len() - start - FRAME_HEAD_BYTES;
    let len = u32::try_from(payload_len).expect("a payload below 4 GiB");
    out[start + 4..start + 8].copy_from_slice(&len.to_le_bytes());
    let crc = crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    // Append the maximum padding and then truncate, because a fixed-size copy is cheapest.
    let end = start + (out.len() - start + TRAILER.len()).next_multiple_of(8);
    out.extend_from_slice(&TRAILER_AND_ZEROS);
    out.truncate(end);
}

/// Appends the frame of `payload`.
///
/// # Panics
/// If the payload is 4 GiB or longer.
#[inline]
pub fn encode_frame(payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.reserve(payload.len() + FRAME_HEAD_BYTES + TRAILER_AND_ZEROS.len());
    begin_frame(out);
    out.extend_from_slice(payload);
    finish_frame(out, start);
}

/// A whole record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Where its frame starts in the segment.
    pub offset: u64,
    /// Where its frame ends.
    pub end: u64,
    /// Its payload.
    pub payload: &'a [u8],
}

/// The result of parsing at an offset of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<'a> {
    /// A whole record.
    Record(Frame<'a>),
    /// The end of the records: the frame header is all zeros, or the remaining bytes are zeros and too few
    /// for a header.
    End,
    /// A corrupt or torn frame; the error's `offset` is that of the frame.
    Damage(Malformed),
}

/// The result of parsing only a frame's head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ahead {
    /// A zero head: the records end here.
    End,
    /// The head is invalid.
    Damage(&'static str),
    /// A plausible head. The rest of the frame is unchecked.
    Frame(FrameHead),
}

/// The head of a frame that fits in the file. The rest of the frame is unchecked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHead {
    crc: u32,
    /// Bytes of the payload.
    pub payload_len: usize,
    /// Bytes of the frame, padding included.
    pub frame_len: usize,
}

impl Ahead {
    /// Reads a head that has `free_bytes` bytes from its start to the end of the file.
    #[inline]
    pub fn read(head: [u8; FRAME_HEAD_BYTES], free_bytes: u64) -> Self {
        let Head { crc, len } = zerocopy::transmute!(head);
        let crc = crc.get();
        let payload_len = len.get() as usize;
        if crc == 0 && payload_len == 0 {
            return Self::End;
        }
        match frame_len(payload_len).filter(|len| *len as u64 <= free_bytes) {
            Some(frame_len) => Self::Frame(FrameHead { crc, payload_len, frame_len }),
            None => Self::Damage("a record that fits its segment"),
        }
    }
}

impl FrameHead {
    /// Checks the trailer and padding after the payload.
    ///
    /// # Errors
    /// Returns a description of what was expected.
    #[inline]
    pub fn check_tail(&self, tail: &[u8]) -> Result<(), &'static str> {
        let padding = tail.strip_prefix(&TRAILER).ok_or("the trailer of a record")?;
        if padding.iter().any(|b| *b != 0) { Err("zero padding after a record") } else { Ok(()) }
    }

    /// Compares the stored checksum with `crc`, computed over the length and payload.
    ///
    /// # Errors
    /// Returns a description of what was expected.
    #[inline]
    pub fn check_crc(&self, crc: u32) -> Result<(), &'static str> {
        let is_right = crc == self.crc || planted::ignores(Checksum::LogRecord);
        if is_right { Ok(()) } else { Err("the checksum of a record") }
    }
}

/// Parses the frame at offset `at` of the segment `bytes`.
#[inline]
pub fn frame_at(bytes: &[u8], at: usize) -> Found<'_> {
    let damage = |what| Found::Damage(Malformed::new(at, what));
    let Some(rest) = bytes.get(at..) else { return Found::End };
    let Some(head) = rest.first_chunk() else {
        return if rest.iter().all(|b| *b == 0) { Found::End } else { damage(SHORT_HEAD) };
    };
    let head = match Ahead::read(*head, rest.len() as u64) {
        Ahead::End => return Found::End,
        Ahead::Damage(what) => return damage(what),
        Ahead::Frame(head) => head,
    };
    let tail_at = FRAME_HEAD_BYTES + head.payload_len;
    // Both are within `frame_len`, which is within `rest`.
    let (Some(checked), Some(tail)) = (rest.get(4..tail_at), rest.get(tail_at..head.frame_len)) else {
        return damage("a record that fits its segment");
    };
    if let Err(what) = head.check_tail(tail).and_then(|()| head.check_crc(crc32c(checked))) {
        return damage(what);
    }
    let payload = checked.get(4..).unwrap_or_default();
    Found::Record(Frame { offset: at as u64, end: (at + head.frame_len) as u64, payload })
}

/// The error text for non-zero trailing bytes that are too short for a frame head.
pub const SHORT_HEAD: &str = "a frame head";

/// Iterates over the records of a segment, whose bytes include the header. Stops at the first offset without
/// one.
#[derive(Debug, Clone)]
pub struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Starts after the header.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: HEADER_BYTES }
    }

    /// Starts at `offset`, which must be that of a frame.
    pub const fn starting_at(bytes: &'a [u8], offset: usize) -> Self {
        Self { bytes, at: offset }
    }

    /// Where the next frame starts.
    pub const fn offset(&self) -> usize {
        self.at
    }

    /// The next record, or why there is none.
    #[inline]
    pub fn step(&mut self) -> Found<'a> {
        let found = frame_at(self.bytes, self.at);
        if let Found::Record(frame) = &found {
            self.at += frame_len(frame.payload.len()).unwrap_or(0);
        }
        found
    }
}

/// Finds the first intact record at an 8-byte-aligned offset at or after `from`. Gives up after checksumming
/// `budget` bytes, which bounds the cost of input crafted to look like many long records.
pub fn find_whole_record<'a>(bytes: &'a [u8], from: usize, budget: &mut usize) -> Option<Frame<'a>> {
    let mut at = from.checked_next_multiple_of(8)?;
    while let Some(rest) = bytes.get(at..) {
        let (head, _) = Head::ref_from_prefix(rest).ok()?;
        let len = head.len.get() as usize;
        // Check the trailer first, to avoid computing the checksum.
        if (len != 0 || head.crc.get() != 0) && frame_len(len).is_some_and(|n| n <= rest.len()) {
            let tail = FRAME_HEAD_BYTES + len;
            if rest.get(tail..tail + TRAILER.len()) == Some(&TRAILER[..]) {
                *budget = budget.checked_sub(len + FRAME_OVERHEAD_BYTES)?;
                if let Found::Record(frame) = frame_at(bytes, at) {
                    return Some(frame);
                }
            }
        }
        at += 8;
    }
    None
}

/// Counts the intact records at or after `from`, excluding records embedded in another's payload.
pub fn count_whole_records(bytes: &[u8], from: usize) -> u64 {
    let mut budget = bytes.len().saturating_mul(8);
    let mut count = 0;
    let mut at = from;
    while let Some(frame) = find_whole_record(bytes, at, &mut budget) {
        count += 1;
        at = frame.end as usize;
    }
    count
}
