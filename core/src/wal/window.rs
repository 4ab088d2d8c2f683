//! A read buffer over part of a segment file.
//!
//! Each reader has its own. Invariants:
//! 1. It holds only bytes before the log's known end, where frames are complete and immutable. The owner
//!    clears it after a truncation and when switching files.
//! 2. Every lookup verifies the checksum. Bytes that fail are discarded and read again next time.
//! 3. A record is readable even if the bytes around it are not.

use alloc::vec::Vec;
use core::fmt::Display;
use core::ops::Range;

use nokv_formats::walfs::{Ahead, FRAME_HEAD_BYTES, Found, frame_at};

use crate::error::{Error, IoContext, Result};
use crate::vfs::VfsFile;

/// Minimum read size, so that most records need one system call.
pub(super) const READ_BYTES_MIN: u64 = 4096;

/// A read buffer over part of a segment file.
#[derive(Default)]
pub(super) struct Window {
    /// Where in the file `bytes` begin.
    start: u64,
    /// Length of the valid prefix of `bytes`.
    len: usize,
    bytes: Vec<u8>,
}

impl Window {
    pub fn forget(&mut self) {
        self.len = 0;
    }

    /// What part of the file it holds.
    pub const fn span(&self) -> Range<u64> {
        self.start..self.start + self.len as u64
    }

    /// The bytes of a range returned by [`Window::find`] or [`Window::read`].
    #[inline]
    pub fn get(&self, payload: Range<usize>) -> &[u8] {
        self.bytes.get(payload).unwrap_or_default()
    }

    /// The payload range of the record at `offset`, if it is fully buffered and valid.
    #[inline]
    pub fn find(&self, offset: u64) -> Option<Range<usize>> {
        let at = usize::try_from(offset.checked_sub(self.start)?).ok()?;
        match frame_at(self.held(), at) {
            Found::Record(frame) => {
                let start = at + FRAME_HEAD_BYTES;
                Some(start..start + frame.payload.len())
            }
            _ => None,
        }
    }

    /// Buffers `span`, clamped to `limit` and extended to the end of the record at `offset`, and returns that
    /// record's payload range. Reuses buffered bytes before `offset`.
    pub fn read<F: VfsFile>(
        &mut self,
        file: &F,
        path: &dyn Display,
        offset: u64,
        span: Range<u64>,
        limit: u64,
    ) -> Result<Range<usize>> {
        // The buffered copy was incomplete or invalid. Read it again, as the corruption may have been
        // repaired.
        let before = usize::try_from(offset.saturating_sub(self.start)).unwrap_or(usize::MAX);
        self.len = self.len.min(before);
        let up_to = |bytes| limit.min(offset.saturating_add(bytes));
        let mut span = span.start..span.end.min(limit).max(up_to(READ_BYTES_MIN));
        if self.cover(file, path, &span).is_err() {
            // The unreadable bytes may be outside this record. Retry with only its header, which gives its
            // length.
            span = offset..up_to(FRAME_HEAD_BYTES as u64);
            self.cover(file, path, &span)?;
        }

        let at = (offset - span.start) as usize;
        if let Some(head) = self.held().get(at..).and_then(<[u8]>::first_chunk)
            && let Ahead::Frame(head) = Ahead::read(*head, limit - offset)
            && offset + head.frame_len as u64 > span.end
        {
            span.end = offset + head.frame_len as u64;
            self.cover(file, path, &span)?;
        }

        let what = match frame_at(self.held(), at) {
            Found::Record(frame) => {
                let start = at + FRAME_HEAD_BYTES;
                return Ok(start..start + frame.payload.len());
            }
            Found::End => "a record, found zeros",
            Found::Damage(malformed) => malformed.what,
        };
        self.forget();
        Err(Error::corrupt(path, offset, alloc::format!("expected {what}")))
    }

    #[inline]
    fn held(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }

    /// Buffers `span`, up to the end of the file.
    fn cover<F: VfsFile>(&mut self, file: &F, path: &dyn Display, span: &Range<u64>) -> Result<()> {
        let here = self.span();
        if here.contains(&span.start) {
            let passed = (span.start - here.start) as usize;
            if passed > 0 {
                self.bytes.copy_within(passed..self.len, 0);
                self.len -= passed;
            }
        } else {
            self.len = 0;
        }
        self.start = span.start;
        let wanted = usize::try_from(span.end.saturating_sub(span.start)).unwrap_or(usize::MAX);
        if self.len < wanted {
            if self.bytes.len() < wanted {
                crate::buffer::resize_zeroed(&mut self.bytes, wanted);
            }
            let rest = self.bytes.get_mut(self.len..wanted).unwrap_or_default();
            self.len += file.read_at(rest, span.start + self.len as u64).at("read", path)?;
        }
        Ok(())
    }
}
