//! A cursor's reads from its table's file. They grow while the blocks follow each other, and a long sequence
//! is also loaded in the background.

use alloc::vec::Vec;
use core::ops::Range;

use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::table::open::Table;
use crate::vfs::Vfs;

/// Bytes of the first read ahead: a short scan needs no more.
const FIRST_AHEAD_BYTES: usize = 8 << 10;
/// A cursor leaves the table's map this many bytes after a seek, because a page fault reads only one page
/// from the disk.
const MAPPED_BYTES_MAX: usize = 32 << 10;
/// After this many bytes in sequence, a cursor keeps as many more in flight in the background, up to the
/// maximum.
const BACKGROUND_BYTES_MIN: u64 = 128 << 10;
const BACKGROUND_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Readahead {
    /// The maximum readahead in bytes; 0 disables it.
    bytes_max: usize,
    /// Holds the file range `buffered` at its start. It only grows, so that it is zeroed once.
    buffer: Vec<u8>,
    buffered: Range<u64>,
    /// Bytes of the next read ahead, at least.
    next_bytes: usize,
    /// The blocks that were asked for last, one right after the other.
    sequence: Range<u64>,
    /// Where the background reads of that sequence end.
    started_end: u64,
    /// Bytes that were taken from the map since the last seek, in either direction.
    mapped_bytes: usize,
}

impl Readahead {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            buffer: Vec::new(),
            buffered: 0..0,
            next_bytes: FIRST_AHEAD_BYTES,
            sequence: 0..0,
            started_end: 0,
            mapped_bytes: 0,
        }
    }

    pub(super) const fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Forgets the file, and keeps the memory.
    pub(super) const fn reset(&mut self) {
        self.buffered = 0..0;
        self.sequence = 0..0;
        self.mapped_bytes = 0;
    }

    pub(super) const fn note_seek(&mut self) {
        self.mapped_bytes = 0;
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Passes the `len` bytes at `offset` to `decode`. They may come from the table's map only if `may_map`.
    pub(super) fn read<V: Vfs, T>(
        &mut self,
        table: &Table<V>,
        (offset, len): (u64, usize),
        tier: ReadTier,
        may_map: bool,
        decode: impl FnOnce(&[u8]) -> Result<T>,
    ) -> Result<T> {
        let end = offset + len as u64;
        let is_sequential = !self.sequence.is_empty() && self.sequence.end == offset;
        if !is_sequential {
            self.sequence = offset..offset;
            self.started_end = offset;
            self.next_bytes = FIRST_AHEAD_BYTES;
        }

        let is_buffered = self.buffered.start <= offset && end <= self.buffered.end;
        if !is_buffered {
            if may_map
                && self.mapped_bytes < MAPPED_BYTES_MAX
                && let Some(file) = table.mapped_file(tier)?
                && let Some(stored) = file.bytes_at(offset, len)
            {
                self.sequence.end = end;
                self.mapped_bytes += len;
                return decode(stored);
            }
            self.fill(table, offset, len, tier, is_sequential)?;
        }

        self.sequence.end = end;
        let start = (offset - self.buffered.start) as usize;
        decode(self.buffer.get(start..start + len).unwrap_or_default())
    }

    /// Buffers at least `len` bytes from `offset` on.
    fn fill<V: Vfs>(
        &mut self,
        table: &Table<V>,
        offset: u64,
        len: usize,
        tier: ReadTier,
        is_sequential: bool,
    ) -> Result<()> {
        tier.check_len(len)?;
        let mut wanted = len;
        let mut kept = 0;
        if is_sequential {
            // The last read may have ended inside this block.
            if tier == ReadTier::Disk && self.buffered.contains(&offset) {
                let head_at = (offset - self.buffered.start) as usize;
                kept = (self.buffered.end - offset) as usize;
                self.buffer.copy_within(head_at..head_at + kept, 0);
            }
            // Clamp to the file length, which was verified when the index was loaded.
            let left = usize::try_from(table.meta().file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
            let ahead = self.next_bytes.min(self.bytes_max);
            wanted = wanted.max(ahead.saturating_add(kept).min(left));
            self.next_bytes = 2 * ahead.max(FIRST_AHEAD_BYTES);
        }

        if self.buffer.len() < wanted {
            crate::buffer::resize_zeroed(&mut self.buffer, wanted);
        }
        // A failed read leaves nothing buffered.
        self.buffered = offset..offset;
        table.read_at(offset + kept as u64, self.buffer.get_mut(kept..wanted).unwrap_or_default(), tier)?;
        self.buffered.end += wanted as u64;

        if is_sequential && tier == ReadTier::Disk { self.start_background_reads(table) } else { Ok(()) }
    }

    fn start_background_reads<V: Vfs>(&mut self, table: &Table<V>) -> Result<()> {
        let window = (self.buffered.end - self.sequence.start).min(BACKGROUND_BYTES_MAX);
        if window < BACKGROUND_BYTES_MIN {
            return Ok(());
        }

        // Linux cuts a long request down to the device's limit, so each later read gets its own.
        let step = (self.bytes_max as u64).clamp(BACKGROUND_BYTES_MIN, BACKGROUND_BYTES_MAX);
        self.started_end = self.started_end.max(self.buffered.end);
        while self.started_end < (self.buffered.end + window).min(table.meta().file_bytes) {
            table.file()?.start_read(self.started_end, step);
            self.started_end += step;
        }
        Ok(())
    }
}
