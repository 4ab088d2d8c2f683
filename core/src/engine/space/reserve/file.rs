//! The file `RESERVE`, which holds space for the day that the disk is full, and measures how much more there
//! is.
//!
//! ```text
//! RESERVE := proven u64  limit u64  crc u32  filler        little-endian; limit = 2^64 - 1 for none
//! ```
//!
//! 1. It holds no data. It may be missing, torn, of any length, or from another disk: the record is only a
//!    hint, and is measured again if it is invalid or wrong. So no crash needs an order of these writes.
//! 2. Its length proves no space. A copy of the directory may have made it a hole, and some file systems
//!    preallocate without reserving anything. So it is checked against [`VfsFile::allocated_bytes`].
//! 3. Checkpoints and backups leave it out, and older releases ignore it.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::crc::crc32c;

use crate::engine::space::policy::BLOCK_BYTES;
use crate::error::{IoContext, IoOp, Result};
use crate::splitmix;
use crate::vfs::{IoError, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, join};

pub(crate) const RESERVE_FILE: &str = "RESERVE";
/// The length of an empty reserve.
pub(super) const RECORD_BYTES: u64 = 20;
/// Filler is written in pieces of this size.
const PIECE_BYTES: u64 = 16 << 10;
/// A measurement ends when a request of this fraction of the growth, or of one block, has failed.
const PRECISION_SHARE: u64 = 128;

/// What is remembered between runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The total file size that is known to have fitted.
    pub proven_bytes: u64,
    /// The total file size beyond which an allocation failed, although the file system reported free space.
    pub limit_bytes: Option<u64>,
}

impl Record {
    /// Whether both records agree within 1/64. Two measurements of one disk differ a little.
    fn is_close_to(self, other: Self) -> bool {
        let is_close = |a: u64, b: u64| a.abs_diff(b) <= a.min(b) / 64;
        is_close(self.proven_bytes, other.proven_bytes)
            && is_close(self.limit_bytes.unwrap_or(u64::MAX), other.limit_bytes.unwrap_or(u64::MAX))
    }

    fn encode(self) -> Vec<u8> {
        let fields = [self.proven_bytes, self.limit_bytes.unwrap_or(u64::MAX)];
        let mut bytes = fields.map(u64::to_le_bytes).concat();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, crc) = bytes.split_last_chunk()?;
        let proven_bytes = u64::from_le_bytes(*fields.first_chunk()?);
        let limit = u64::from_le_bytes(*fields.last_chunk()?);
        let limit_bytes = (limit != u64::MAX).then_some(limit);
        (crc32c(fields).to_le_bytes() == *crc).then_some(Self { proven_bytes, limit_bytes })
    }
}

/// How the file grows on a file system that cannot preallocate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fallback {
    /// Write bytes that do not compress. That takes space on any file system.
    Filler,
    /// Set the length. That writes nothing, but a sparse file takes no space.
    Length,
}

/// What [`ReserveFile::grow`] did.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Growth {
    /// The length of the file before and after.
    pub from_bytes: u64,
    pub to_bytes: u64,
    /// The part of the new length that is sure to take space.
    pub added_bytes: u64,
    /// The part of that which had to be written.
    pub written_bytes: u64,
    /// The smallest request that failed; `None` if everything fitted.
    pub refused_bytes: Option<u64>,
}

/// The reserve file of a locked directory. It is open only during a call.
pub(super) struct ReserveFile {
    path: String,
    len: u64,
    /// The record in the file.
    stored: Option<Record>,
    /// Whether a preallocation has succeeded without taking space.
    allocates_holes: bool,
}

impl ReserveFile {
    /// A file that does not exist yet.
    pub fn new(dir: &str) -> Self {
        Self { path: join(dir, RESERVE_FILE), len: 0, stored: None, allocates_holes: false }
    }

    /// Finds the file, if there is one. Its space can be given back even if its record cannot be read.
    pub fn find<V: Vfs>(fs: &V, dir: &str) -> Result<Self> {
        let mut this = Self::new(dir);
        let entries = fs.list(dir).at("list", dir)?;
        let Some(entry) = entries.iter().find(|entry| entry.name == RESERVE_FILE) else { return Ok(this) };
        // Space that a copy of the directory shares could not be given back.
        if entry.links > 1 || entry.size < RECORD_BYTES {
            fs.unlink(&this.path).at(IoOp::Unlink.name(), &this.path)?;
        } else {
            this.len = entry.size;
        }
        Ok(this)
    }

    /// Reads the record, and empties a file that has holes. Returns the default if the file is missing, or its record is invalid.
    pub fn read_record<V: Vfs>(&mut self, fs: &V) -> Result<Record> {
        if self.len >= RECORD_BYTES {
            let mut bytes = [0; RECORD_BYTES as usize];
            let file = fs.open(&self.path, OpenMode::Read).at(IoOp::Open.name(), &self.path)?;
            file.read_exact_at(&mut bytes, 0).at("read", &self.path)?;
            self.stored = Record::decode(&bytes);
            if file.allocated_bytes().is_some_and(|held| held < self.len / 8 * 7) {
                drop(file);
                self.shrink(fs, 0)?;
            }
        }
        Ok(self.stored.unwrap_or_default())
    }

    pub const fn len(&self) -> u64 {
        self.len
    }

    /// Whether the file can grow without being written. False also if that cannot be found out.
    pub fn can_preallocate<V: Vfs>(&mut self, fs: &V) -> bool {
        let is_supported = |result: IoResult<()>| result.err().is_none_or(|e| e.kind == IoErrorKind::NoSpace);
        !self.allocates_holes
            && is_supported(self.handle(fs).and_then(|file| file.preallocate(0, RECORD_BYTES)))
    }

    /// Grows the file to `len`, or as far as the disk allows. A full disk is a result, and no error. After an
    /// error, the file is as long as before if possible.
    pub fn grow<V: Vfs>(&mut self, fs: &V, len: u64, fallback: Fallback) -> Result<Growth> {
        let file = match self.handle(fs) {
            Err(error) if error.kind == IoErrorKind::NoSpace => {
                return Ok(Growth { refused_bytes: Some(0), ..Growth::default() });
            }
            file => file.at(IoOp::Open.name(), &self.path)?,
        };
        let mut growth = Growth { from_bytes: self.len, ..Growth::default() };
        let grown = self.grow_open(&file, len, fallback, &mut growth);
        growth.to_bytes = self.len;
        drop(file);

        let Err(error) = grown else { return Ok(growth) };
        // A failed request may have added a part.
        self.cut(fs, growth.from_bytes.max(RECORD_BYTES))?;
        if error.kind == IoErrorKind::NoSpace {
            return Ok(Growth { refused_bytes: Some(PIECE_BYTES), ..growth });
        }
        Err(error).at(IoOp::Allocate.name(), &self.path)
    }

    /// Grows the open file towards `len`. It halves the request after each failure, to find the end of the
    /// disk.
    fn grow_open(
        &mut self,
        file: &impl VfsFile,
        len: u64,
        fallback: Fallback,
        growth: &mut Growth,
    ) -> IoResult<()> {
        let precision = (len.saturating_sub(self.len) / PRECISION_SHARE).max(BLOCK_BYTES);
        let mut request = u64::MAX;

        while self.len < len {
            request = request.min(len - self.len);
            let Err(error) = self.append(file, request, fallback, growth) else { continue };
            file.set_len(self.len)?;
            match error.kind {
                IoErrorKind::NoSpace if request > precision && growth.written_bytes == 0 => request /= 2,
                // Filler has found the end to within a piece.
                IoErrorKind::NoSpace if request > precision && precision < PIECE_BYTES => request = precision,
                IoErrorKind::NoSpace => {
                    growth.refused_bytes = Some(request.min(precision));
                    break;
                }
                // The largest file that is allowed says nothing about the disk.
                IoErrorKind::InvalidInput | IoErrorKind::Unsupported => break,
                _ => return Err(error),
            }
        }
        Ok(())
    }

    /// Adds `bytes` to the file. Filler that was written before an error stays.
    fn append(
        &mut self,
        file: &impl VfsFile,
        bytes: u64,
        fallback: Fallback,
        growth: &mut Growth,
    ) -> IoResult<()> {
        match self.preallocate(file, bytes) {
            Ok(()) => growth.added_bytes += bytes,
            Err(error) if error.kind != IoErrorKind::Unsupported => return Err(error),
            Err(_) if fallback == Fallback::Length => file.set_len(self.len + bytes)?,
            Err(_) => return self.append_filler(file, bytes, growth),
        }
        self.len += bytes;
        Ok(())
    }

    fn preallocate(&mut self, file: &impl VfsFile, bytes: u64) -> IoResult<()> {
        if !self.allocates_holes {
            let before = file.allocated_bytes();
            file.preallocate(self.len, bytes)?;
            // The last block of the file may have had room for a small request.
            let is_hole = |(before, after)| bytes >= PIECE_BYTES && after < before + bytes / 2;
            self.allocates_holes = before.zip(file.allocated_bytes()).is_some_and(is_hole);
        }
        if self.allocates_holes { Err(IoError::new(IoErrorKind::Unsupported)) } else { Ok(()) }
    }

    fn append_filler(&mut self, file: &impl VfsFile, bytes: u64, growth: &mut Growth) -> IoResult<()> {
        let start = self.len;
        let added_before = growth.added_bytes;
        let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
        while self.len < start + bytes {
            let words = (0..PIECE_BYTES / 8).map(|n| splitmix::nth(self.len, n));
            piece.clear();
            piece.extend(words.flat_map(u64::to_le_bytes));
            piece.truncate(PIECE_BYTES.min(start + bytes - self.len) as usize);
            file.write_at(&piece, self.len)?;

            self.len += piece.len() as u64;
            growth.added_bytes += piece.len() as u64;
            growth.written_bytes += piece.len() as u64;
        }
        // Network file systems report a full disk only now. Then nothing is known to have fitted.
        file.sync().inspect_err(|_| {
            self.len = start;
            growth.added_bytes = added_before;
        })
    }

    /// Cuts the file to `len`, but never into the record.
    pub fn shrink<V: Vfs>(&mut self, fs: &V, len: u64) -> Result<()> {
        let len = len.max(RECORD_BYTES);
        if len < self.len { self.cut(fs, len) } else { Ok(()) }
    }

    fn cut<V: Vfs>(&mut self, fs: &V, len: u64) -> Result<()> {
        let file = self.handle(fs).at(IoOp::Open.name(), &self.path)?;
        match file.set_len(len.min(self.len)) {
            Ok(()) => self.len = len.min(self.len),
            // A copy-on-write file system may need space to truncate a file, but not to delete it.
            Err(error) if error.kind == IoErrorKind::NoSpace => {
                drop(file);
                fs.unlink(&self.path).at(IoOp::Unlink.name(), &self.path)?;
                self.len = 0;
                self.stored = None;
            }
            Err(error) => return Err(error).at("set length", &self.path),
        }
        Ok(())
    }

    /// Writes the record, if it is new and the disk has space for it. Otherwise the next run measures again.
    pub fn store<V: Vfs>(&mut self, fs: &V, record: Record) -> Result<()> {
        if self.stored.is_some_and(|stored| stored.is_close_to(record)) {
            return Ok(());
        }
        match self.handle(fs).and_then(|file| file.write_at(&record.encode(), 0)) {
            Ok(()) => {
                self.len = self.len.max(RECORD_BYTES);
                self.stored = Some(record);
            }
            Err(error) if error.kind == IoErrorKind::NoSpace => {}
            Err(error) => return Err(error).at(IoOp::Write.name(), &self.path),
        }
        Ok(())
    }

    /// Opens or creates the file, and reads its length: an operator may have deleted it at any time.
    fn handle<V: Vfs>(&mut self, fs: &V) -> IoResult<V::File> {
        let file = match fs.open(&self.path, OpenMode::ReadWrite) {
            Err(error) if error.kind == IoErrorKind::NotFound => {
                self.len = 0;
                self.stored = None;
                fs.create(&self.path)?
            }
            opened => opened?,
        };
        self.len = file.size()?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_its_stored_form_and_any_flipped_bit_voids_it() {
        let record = Record { proven_bytes: 0x0102_0304, limit_bytes: None };
        let bytes = record.encode();
        assert_eq!(bytes[..16], [4, 3, 2, 1, 0, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 255]);
        assert_eq!((bytes.len() as u64, Record::decode(&bytes)), (RECORD_BYTES, Some(record)));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Record::decode(&damaged), None);
        }
        assert_eq!(Record::decode(&[0; RECORD_BYTES as usize]), None);
    }
}
