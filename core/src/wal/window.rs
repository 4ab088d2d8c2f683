//! A stretch of one segment's file in memory, and the records in it: what a reader has read once costs it no call.
//!
//! Who may call it: the readers of this folder, each with a window of its own. Invariants
//! 1. It holds only bytes that lie before an end which the log told. Frames there are whole and never change, until a
//!    truncation: then, and with another file, its owner forgets it.
//! 2. Every look checks the record's checksum. What fails is forgotten, and read from the file again the next time.
//! 3. A record is given if its own bytes can be read, whatever lies around it.

use alloc::vec::Vec;
use core::fmt::Display;
use core::ops::Range;

use nokv_formats::walfs::{Ahead, FRAME_HEAD_BYTES, Found, frame_at};

use crate::error::{Error, IoContext, Result};
use crate::vfs::VfsFile;

/// So much is read at least: most records cost one call then.
pub(super) const READ_BYTES_MIN: u64 = 4096;

/// See the module.
#[derive(Default)]
pub(super) struct Window {
    /// Where in the file `bytes` begin.
    start: u64,
    /// So many of `bytes` were read; the rest is only space.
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

    /// Bytes that [`Window::find`] or [`Window::read`] told of.
    #[inline]
    pub fn get(&self, payload: Range<usize>) -> &[u8] {
        self.bytes.get(payload).unwrap_or_default()
    }

    /// The payload of the record at `offset`, if it is here as a whole.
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

    /// Reads the part `span` of the file, as far as it lies before `limit`, and gives the payload of the record at
    /// `offset` within; reads on where that record is longer. What is here from before `offset` is not read again.
    pub fn read<F: VfsFile>(
        &mut self,
        file: &F,
        path: &dyn Display,
        offset: u64,
        span: Range<u64>,
        limit: u64,
    ) -> Result<Range<usize>> {
        // What is here of the record did not do: it is read again, as damage may have been mended.
        let before = usize::try_from(offset.saturating_sub(self.start)).unwrap_or(usize::MAX);
        self.len = self.len.min(before);
        let up_to = |bytes| limit.min(offset.saturating_add(bytes));
        let mut span = span.start..span.end.min(limit).max(up_to(READ_BYTES_MIN));
        if self.cover(file, path, &span).is_err() {
            // What cannot be read may lie beside the record: its head tells which bytes are its own.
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

    /// Holds the part `span` of the file, or as much of it as the file has.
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
