//! The checksummed frames of snapshot files. See the parent module for the grammar.

use nokv_db::core::formats::crc::crc32c;
use nokv_db::core::vfs::VfsFile;
use nokv_db::{Error, Result};
use nokv_proto::Bytes;

/// Size in bytes of a frame header in a snapshot file: length and checksum.
const FRAME_HEAD: usize = 8;
/// Sanity limit on the length of a frame in a snapshot file, in bytes. A data frame exceeds a chunk's size
/// by at most one entry.
const FRAME_BYTES_MAX: usize = 2 << 30;

pub(super) fn frame(bytes: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(FRAME_HEAD + bytes.len());
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c(bytes).to_le_bytes());
    out.extend_from_slice(bytes);
    out.into()
}

/// Reads and verifies the frames of a received snapshot file.
pub(super) struct Frames<'a, F: VfsFile> {
    file: &'a F,
    path: &'a str,
    at: u64,
    end: u64,
}

impl<'a, F: VfsFile> Frames<'a, F> {
    pub fn of(file: &'a F, path: &'a str) -> Result<Self> {
        let end = file.size().map_err(|e| Error::io("size", path, e))?;
        Ok(Self { file, path, at: 0, end })
    }

    pub fn next(&mut self) -> Result<Option<Vec<u8>>> {
        if self.at == self.end {
            return Ok(None);
        }
        let damaged = |what| Error::corrupt(self.path, self.at, what);
        let mut head = [0; FRAME_HEAD];
        let read = |buf: &mut [u8], at| {
            self.file.read_exact_at(buf, at).map_err(|e| Error::io("read", self.path, e))
        };
        read(&mut head, self.at)?;
        let (len, crc) = head.split_at(4);
        let len = u32::from_le_bytes(len.try_into().unwrap_or_default()) as usize;
        // The length is untrusted: check it against both the limit and the file size.
        if len > FRAME_BYTES_MAX || self.end - self.at < (FRAME_HEAD + len) as u64 {
            return Err(damaged("the length of a frame"));
        }
        let mut bytes = vec![0; len];
        read(&mut bytes, self.at + FRAME_HEAD as u64)?;
        if crc32c(&bytes).to_le_bytes() != crc {
            return Err(damaged("the checksum of a frame"));
        }
        self.at += (FRAME_HEAD + len) as u64;
        Ok(Some(bytes))
    }
}
