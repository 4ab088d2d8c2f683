//! Sequentially samples the records of a sealed segment, to verify its live-byte accounting.
//!
//! Used by GC and tools from any thread. The segment must be sealed.
//!
//! A scan must start at a record boundary: the first record, a mark saved when the segment was written, or a
//! few records after the first. It stops at invalid bytes, which a failed or torn append leaves and no
//! pointer references.

use alloc::vec::Vec;

use nokv_formats::vlog::{RECORD_HEADER_BYTES, Record, RecordLocation, SEGMENT_HEADER_BYTES};

use super::log::ValueLog;
use super::value::decompress;
use crate::access::budget::ReadTier;
use crate::error::{IoContext, Result};
use crate::vfs::{Vfs, VfsFile};

/// Bounds on the read buffer, which otherwise has the size of the sample.
const CHUNK_BYTES_MIN: u64 = 4 << 10;
const CHUNK_BYTES_MAX: u64 = 128 << 10;
/// Maximum number of records skipped to vary the start offset in a segment without marks.
const STEP_OVER_MAX: u64 = 1024;

/// How much is read, and from where.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SampleLimit {
    /// Stop after the record that reaches this many bytes. At least one record is read.
    pub bytes: u64,
    /// Maximum number of records; at least 1.
    pub records: u64,
    /// Selects the start offset; `None` starts at the first record.
    pub turn: Option<u64>,
}

/// What a sample covered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sampled {
    /// Offset of its first record.
    pub from: u64,
    /// End offset of its last record.
    pub to: u64,
    /// Records.
    pub records: u64,
    /// Length of the segment, header included.
    pub segment_bytes: u64,
}

impl<V: Vfs> ValueLog<V> {
    /// Visits consecutive valid records of a sealed segment, with their offsets and lengths.
    ///
    /// # Errors
    /// `Corrupt` if the segment is missing or has the wrong header; `Io`; errors from `visit`.
    pub fn sample(
        &self,
        bucket: u16,
        segment: u32,
        limit: SampleLimit,
        visit: &mut dyn FnMut(u64, u64, &Record<'_>) -> Result<()>,
    ) -> Result<Sampled> {
        let source = self.reader(bucket, segment, ReadTier::Disk)?;
        let (file, path, segment_bytes) = source.parts();
        let chunk_bytes = limit.bytes.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX) as usize;
        let mut scan =
            Scan { chunk_bytes, file, path, size: segment_bytes, bucket, segment, at: 0, buf: Vec::new() };

        let from = match limit.turn {
            None => SEGMENT_HEADER_BYTES,
            Some(turn) => match self.mark(bucket, segment, turn) {
                Some(mark) => mark,
                None => scan.step_over(turn % STEP_OVER_MAX)?,
            },
        };

        let mut sampled = Sampled { from, to: from, records: 0, segment_bytes };
        while sampled.records < limit.records.max(1) {
            let Some((record, is_compressed)) = scan.record(sampled.to)? else { break };
            let len = nokv_formats::vlog::record_len(record.key.user_key.len(), record.value.len() as u32);
            let value = is_compressed.then(|| decompress(path, sampled.to, record.value)).transpose()?;
            visit(sampled.to, len, &Record { value: value.as_deref().unwrap_or(record.value), ..record })?;
            sampled.to += len;
            sampled.records += 1;
            if sampled.to - from >= limit.bytes {
                break;
            }
        }
        Ok(sampled)
    }
}

/// A buffer over a part of a segment.
struct Scan<'a, F> {
    file: &'a F,
    path: &'a str,
    size: u64,
    bucket: u16,
    segment: u32,
    /// Offset of the first byte of `buf`.
    at: u64,
    buf: Vec<u8>,
    chunk_bytes: usize,
}

impl<F: VfsFile> Scan<'_, F> {
    /// Bytes at `offset`: `len` of them, or fewer where the segment ends.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8]> {
        let within = |at: u64, have: usize| {
            offset >= at && (offset - at).checked_add(len as u64).is_some_and(|end| end <= have as u64)
        };
        if !within(self.at, self.buf.len()) {
            let left = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
            crate::buffer::resize_zeroed(&mut self.buf, len.max(self.chunk_bytes).min(left));
            self.at = offset;
            let mut have = 0;
            while let Some(rest) = self.buf.get_mut(have..).filter(|rest| !rest.is_empty()) {
                match self.file.read_at(rest, offset + have as u64).at("read", self.path)? {
                    0 => break,
                    read => have += read,
                }
            }
            self.buf.truncate(have);
        }
        let from = (offset - self.at) as usize;
        let to = from.saturating_add(len).min(self.buf.len());
        Ok(self.buf.get(from..to).unwrap_or(&[]))
    }

    /// The length that the record at `offset` claims, if the segment has that much.
    fn claimed_len(&mut self, offset: u64) -> Result<Option<u64>> {
        let size = self.size;
        let Some(header) = self.bytes(offset, RECORD_HEADER_BYTES)?.first_chunk() else { return Ok(None) };
        let Ok(len) = Record::claimed_len(header) else { return Ok(None) };
        Ok(offset.checked_add(len).filter(|end| *end <= size).map(|_| len))
    }

    /// The record at `offset`, and whether it is compressed; `None` where there is none.
    fn record(&mut self, offset: u64) -> Result<Option<(Record<'_>, bool)>> {
        let location = RecordLocation { bucket: self.bucket, segment: self.segment, offset };
        let Some(len) = self.claimed_len(offset)? else { return Ok(None) };
        let Ok(len) = usize::try_from(len) else { return Ok(None) };
        Ok(Record::decode_stored(self.bytes(offset, len)?, location).ok())
    }

    /// The offset after skipping `count` records; that of the first record if there are too few.
    fn step_over(&mut self, count: u64) -> Result<u64> {
        let mut at = SEGMENT_HEADER_BYTES;
        for _ in 0..count {
            match self.claimed_len(at)? {
                Some(len) => at += len,
                None => return Ok(SEGMENT_HEADER_BYTES),
            }
        }
        // The skipped lengths were not checksummed, so this may not be a record boundary.
        Ok(if self.record(at)?.is_some() { at } else { SEGMENT_HEADER_BYTES })
    }
}
