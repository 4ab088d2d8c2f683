//! A streaming reader of record frames. Memory use depends on the size of valid records, never on the file
//! size or an unverified length field. Results match `frame_at` and `find_whole_record` on the entire file.
//!
//! Used to open logs and manifests.
//! 1. The file length is fixed at open. If the file shrinks, the missing bytes read as end of file.
//! 2. A record larger than the window is loaded only after its trailer and checksum are verified. It is
//!    verified again in memory, so the returned bytes are the checked ones.
//!
//! Known limit: the search for a valid record after a corrupt one is slow on crafted files of many MiB.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use nokv_formats::bytes::{used_len, zeros_before};
use nokv_formats::crc::{crc32c, extend};
use nokv_formats::walfs::{
    Ahead, FRAME_HEAD_BYTES, FRAME_OVERHEAD_BYTES, Found, FrameHead, SHORT_HEAD, TRAILER, frame_at,
};

use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{OpenMode, Vfs, VfsFile};

/// How much of a file is read at once, unless the caller says otherwise.
// Small in tests, so that small files cross window boundaries.
pub(crate) const WINDOW_BYTES: usize = if cfg!(test) { 256 } else { 128 << 10 };
const _: () = assert!(WINDOW_BYTES.is_multiple_of(8) && WINDOW_BYTES >= 64);

/// A windowed reader over one file's frames.
pub(crate) struct Frames<F> {
    file: F,
    path: String,
    len: u64,
    /// Whether the file has shrunk since it was opened, which implies a concurrent writer.
    has_shrunk: bool,
    /// Bytes of the file from `start` on.
    window: Vec<u8>,
    start: u64,
    window_bytes: usize,
    /// A record that is longer than the window.
    long: Vec<u8>,
    #[cfg(test)]
    reads: u64,
}

/// The result of parsing at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParsedFrame {
    /// A valid record.
    Record(FrameLocation),
    /// A zero head, or the end of the file.
    End,
    /// Corruption, with the reason.
    Damage(&'static str),
}

/// The location of a valid record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameLocation {
    pub at: u64,
    pub end: u64,
    head: FrameHead,
}

impl<F: VfsFile> Frames<F> {
    /// The frames of the file at `path`.
    pub fn open<V: Vfs<File = F>>(fs: &V, path: &str) -> Result<Self> {
        Self::with_window(fs, path, WINDOW_BYTES)
    }

    /// As [`Frames::open`], reading `window_bytes` at once: a multiple of 8, and at least 64.
    pub fn with_window<V: Vfs<File = F>>(fs: &V, path: &str, window_bytes: usize) -> Result<Self> {
        let file = fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?;
        let len = file.size().at("get size of", path)?;
        Ok(Self {
            file,
            path: path.to_string(),
            len,
            has_shrunk: false,
            window: Vec::new(),
            start: 0,
            window_bytes,
            long: Vec::new(),
            #[cfg(test)]
            reads: 0,
        })
    }

    /// Length of the file, in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the file has shrunk since it was opened, which implies a concurrent writer.
    pub const fn has_shrunk(&self) -> bool {
        self.has_shrunk
    }

    /// As many bytes at `at` as fit `buf` and the file; fewer only at its end.
    fn read(&mut self, buf: &mut [u8], at: u64) -> Result<usize> {
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let most = usize::try_from(self.len.saturating_sub(at)).unwrap_or(usize::MAX).min(buf.len());
        let read = match buf.get_mut(..most) {
            Some(buf) if !buf.is_empty() => self.file.read_at(buf, at).at("read", &self.path)?,
            _ => 0,
        };
        if read < most {
            self.len = at + read as u64;
            self.has_shrunk = true;
        }
        Ok(read)
    }

    /// Up to `len` bytes at `at`, not more than a window; fewer only at the end of the file.
    pub fn bytes(&mut self, at: u64, len: usize) -> Result<&[u8]> {
        let len = len.min(self.window_bytes);
        let end = at.saturating_add(len as u64).min(self.len);
        if at < self.start || end > self.start + self.window.len() as u64 {
            let mut window = core::mem::take(&mut self.window);
            let most =
                usize::try_from(self.len.saturating_sub(at)).unwrap_or(usize::MAX).min(self.window_bytes);
            crate::buffer::resize_zeroed(&mut window, most);
            let read = self.read(&mut window, at)?;
            window.truncate(read);
            self.window = window;
            self.start = at;
        }
        let from = usize::try_from(at - self.start).unwrap_or(usize::MAX);
        let rest = self.window.get(from..).unwrap_or_default();
        Ok(rest.get(..len).unwrap_or(rest))
    }

    /// Returns the window's bytes from `at` on. They are fewer than a frame head only at the end of the file.
    fn rest(&mut self, at: u64) -> Result<&[u8]> {
        self.bytes(at, FRAME_HEAD_BYTES)?;
        let from = at.checked_sub(self.start).and_then(|from| usize::try_from(from).ok());
        Ok(from.and_then(|from| self.window.get(from..)).unwrap_or_default())
    }

    /// Discards the buffer, since a writer may have appended.
    pub fn refresh(&mut self) {
        self.window.clear();
    }

    /// Parses the frame at `at`.
    pub fn parse_at(&mut self, at: u64) -> Result<ParsedFrame> {
        let len = self.len;
        let bytes = self.bytes(at, FRAME_HEAD_BYTES)?;
        let Some(head) = bytes.first_chunk() else {
            let is_end = bytes.iter().all(|b| *b == 0);
            return Ok(if is_end { ParsedFrame::End } else { ParsedFrame::Damage(SHORT_HEAD) });
        };
        match Ahead::read(*head, len.saturating_sub(at)) {
            Ahead::End => Ok(ParsedFrame::End),
            Ahead::Damage(what) => Ok(ParsedFrame::Damage(what)),
            Ahead::Frame(head) => self.check(at, head),
        }
    }

    /// Validates the record whose header is at `at`.
    fn check(&mut self, at: u64, head: FrameHead) -> Result<ParsedFrame> {
        let location = FrameLocation { at, end: at + head.frame_len as u64, head };
        if head.frame_len <= self.window_bytes {
            let found = match frame_at(self.bytes(at, head.frame_len)?, 0) {
                Found::Record(_) => ParsedFrame::Record(location),
                Found::End => ParsedFrame::End,
                Found::Damage(m) => ParsedFrame::Damage(m.what),
            };
            return Ok(found);
        }
        let payload_end = at + (FRAME_HEAD_BYTES + head.payload_len) as u64;
        let mut tail = [0; 16];
        let tail_len = head.frame_len - FRAME_HEAD_BYTES - head.payload_len;
        let read = self.read(&mut tail[..tail_len.min(16)], payload_end)?;
        if let Err(what) = head.check_tail(&tail[..read]) {
            return Ok(ParsedFrame::Damage(what));
        }
        let crc = self.crc(at + 4, payload_end)?;
        Ok(head.check_crc(crc).map_or_else(ParsedFrame::Damage, |()| ParsedFrame::Record(location)))
    }

    /// The checksum of `from..to`, read in pieces.
    pub fn crc(&mut self, from: u64, to: u64) -> Result<u32> {
        let mut crc = 0;
        let mut at = from;
        let mut piece = vec![0; self.window_bytes];
        while at < to {
            let most = usize::try_from(to - at).unwrap_or(usize::MAX).min(self.window_bytes);
            let read = self.read(&mut piece[..most], at)?;
            crc = extend(crc, &piece[..read]);
            if read < most {
                break;
            }
            at += read as u64;
        }
        Ok(crc)
    }

    /// The payload of a validated record; `None` if it is no longer valid.
    pub fn payload(&mut self, location: &FrameLocation) -> Result<Option<&[u8]>> {
        let FrameLocation { at, head, .. } = *location;
        let inside = FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + head.payload_len;
        if head.frame_len <= self.window_bytes {
            // Validate again only if the window has to be reloaded.
            let fresh = at < self.start || location.end > self.start + self.window.len() as u64;
            let bytes = self.bytes(at, head.frame_len)?;
            let is_whole = !fresh || matches!(frame_at(bytes, 0), Found::Record(_));
            return Ok(if is_whole { bytes.get(inside) } else { None });
        }
        let mut long = core::mem::take(&mut self.long);
        let len = FRAME_HEAD_BYTES + head.payload_len;
        if long.try_reserve_exact(len.saturating_sub(long.len())).is_err() {
            let what = format!("no memory for the record of {len} bytes at byte {at} of {}", self.path);
            return Err(Error::InvalidArgument(what));
        }
        crate::buffer::resize_zeroed(&mut long, len);
        let read = self.read(&mut long, at)?;
        self.long = long;
        let is_whole = read == self.long.len()
            && self.long.get(4..).is_some_and(|checked| head.check_crc(crc32c(checked)).is_ok());
        Ok(if is_whole { self.long.get(inside) } else { None })
    }

    /// Finds the first valid record at an 8-byte-aligned offset at or after `from`. Stops after checksumming
    /// `budget` bytes, which bounds the cost on crafted input.
    pub fn find(&mut self, from: u64, budget: &mut u64) -> Result<Option<FrameLocation>> {
        let Some(mut at) = from.checked_next_multiple_of(8) else { return Ok(None) };
        loop {
            let rest = self.rest(at)?;
            if rest.len() < FRAME_HEAD_BYTES {
                return Ok(None);
            }

            let zeros = zeros_before(rest) / 8 * 8;
            let head = rest.get(zeros..).and_then(|rest| rest.first_chunk()).copied();
            at += zeros as u64;
            let Some(head) = head else { continue };

            if let Ahead::Frame(head) = Ahead::read(head, self.len.saturating_sub(at))
                && self.has_trailer(at, head)?
            {
                let Some(left) = budget.checked_sub((head.payload_len + FRAME_OVERHEAD_BYTES) as u64) else {
                    return Ok(None);
                };
                *budget = left;
                if let ParsedFrame::Record(location) = self.check(at, head)? {
                    return Ok(Some(location));
                }
            }
            at += 8;
        }
    }

    /// Checks only the trailer, as a cheap test before the checksum.
    fn has_trailer(&mut self, at: u64, head: FrameHead) -> Result<bool> {
        let location = at + (FRAME_HEAD_BYTES + head.payload_len) as u64;
        let inside = location.checked_sub(self.start).and_then(|from| usize::try_from(from).ok());
        if let Some(stored) = inside.and_then(|from| self.window.get(from..from.checked_add(TRAILER.len())?))
        {
            return Ok(stored == TRAILER);
        }
        let mut stored = [0; TRAILER.len()];
        let read = self.read(&mut stored, location)?;
        Ok(read == stored.len() && stored == TRAILER)
    }

    /// Counts valid records at or after `from`, excluding those nested in another record and those that
    /// `skip` names.
    pub fn count_from(
        &mut self,
        from: u64,
        skip: impl Fn(&mut Self, &FrameLocation) -> Result<bool>,
    ) -> Result<u64> {
        let mut count = 0;
        let mut at = from;
        let mut budget = self.len.saturating_mul(8);
        while let Some(location) = self.find(at, &mut budget)? {
            count += u64::from(!skip(self, &location)?);
            at = location.end;
        }
        Ok(count)
    }

    /// The offset after the last non-zero byte, or `from` if that is greater.
    pub fn used_from(&mut self, from: u64) -> Result<u64> {
        let mut piece = vec![0; self.window_bytes];
        let mut end = self.len;
        while end > from {
            let start = end.saturating_sub(self.window_bytes as u64).max(from);
            let len = usize::try_from(end - start).unwrap_or(self.window_bytes).min(self.window_bytes);
            let read = self.read(&mut piece[..len], start)?;
            let used = used_len(&piece[..read]);
            if used > 0 {
                return Ok(start + used as u64);
            }
            end = start;
        }
        Ok(from)
    }
}

#[cfg(test)]
mod tests;
