//! An open encrypted file. It holds one chunk of 64 KiB at a time, and is closed by its first error.

use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use age::stream::{StreamReader, StreamWriter};
use nokv_core::vfs::{IoError, IoResult, VfsFile, VfsMap};
use parking_lot::Mutex;

use super::{CORRUPT, UNSUPPORTED};
use crate::location::File;

pub(super) type Reader = StreamReader<BufReader<Stream>>;
pub(super) type Writer = StreamWriter<Stream>;

/// A file with a position. Its errors wrap an [`IoError`].
pub(super) struct Stream {
    file: File,
    position: u64,
}

impl Stream {
    pub(super) const fn new(file: File) -> Self {
        Self { file, position: 0 }
    }
}

impl Read for Stream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buf, self.position).map_err(io::Error::other)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.position).map_err(io::Error::other)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Stream {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.file.size().map_err(io::Error::other)?.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

/// The error of the [`Stream`] that caused `error`. Any other error is a failed decryption.
pub(super) fn cause_of(error: &io::Error) -> IoError {
    error.get_ref().and_then(|cause| cause.downcast_ref::<IoError>()).copied().unwrap_or(CORRUPT)
}

/// Holds the size of the plaintext, and the state.
pub struct EncryptedFile(Mutex<(u64, State)>);

enum State {
    Reading(Box<Reader>),
    Writing(Box<Writer>),
    /// The file was synced, or has failed. Further calls return this error.
    Closed(IoError),
}

impl State {
    /// The error for a call that does not fit this state.
    const fn refusal(&self) -> IoError {
        if let Self::Closed(error) = self { *error } else { UNSUPPORTED }
    }

    fn close_on_error<T>(&mut self, result: io::Result<T>) -> IoResult<T> {
        result.map_err(|error| cause_of(&error)).inspect_err(|error| *self = Self::Closed(*error))
    }
}

impl EncryptedFile {
    /// Authenticates the last chunk, and with it the size.
    pub(super) fn reading(mut reader: Reader) -> IoResult<Self> {
        let size = reader.seek(SeekFrom::End(0)).map_err(|error| cause_of(&error))?;
        Ok(Self(Mutex::new((size, State::Reading(Box::new(reader))))))
    }

    pub(super) fn writing(writer: Writer) -> Self {
        Self(Mutex::new((0, State::Writing(Box::new(writer)))))
    }
}

impl VfsFile for EncryptedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let (size, state) = &mut *self.0.lock();
        let State::Reading(reader) = state else { return Err(state.refusal()) };
        let count = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX).min(buf.len());
        if count == 0 {
            return Ok(0);
        }
        let read = reader.seek(SeekFrom::Start(offset)).and_then(|_| reader.read_exact(&mut buf[..count]));
        state.close_on_error(read)?;
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        let (size, state) = &mut *self.0.lock();
        let State::Writing(writer) = state else { return Err(state.refusal()) };
        if offset != *size {
            return Err(UNSUPPORTED);
        }
        *size += bytes.len() as u64;
        let written = writer.write_all(bytes);
        state.close_on_error(written)
    }

    fn set_len(&self, _: u64) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    fn allocate(&self, _: u64, _: u64) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    /// Writes the last chunk, without which the file does not decrypt.
    fn sync(&self) -> IoResult<()> {
        let state = std::mem::replace(&mut self.0.lock().1, State::Closed(UNSUPPORTED));
        match state {
            State::Writing(writer) => (*writer).finish().map_err(|error| cause_of(&error))?.file.sync(),
            other => Err(other.refusal()),
        }
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.0.lock().0)
    }

    fn map(&self, _: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(UNSUPPORTED)
    }
}
