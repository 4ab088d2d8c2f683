//! An input that is read more than once. A pipe is copied to a temporary file for that.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nokv_redis::rdb::known::{Fingerprint, fingerprint_of};

use crate::records::source::Source;
use crate::store::{Failure, Result};

pub(super) struct Rereadable {
    /// The name used in messages.
    pub name: String,
    bytes: Bytes,
}

enum Bytes {
    Path(PathBuf),
    /// A temporary file that has no name.
    Copy(Rc<File>),
}

impl Rereadable {
    /// `source` was opened from `path`, and has not been read yet.
    pub fn of(mut source: Source, path: &Path) -> Result<Self> {
        if source.bytes_total.is_some() {
            return Ok(Self { name: source.name, bytes: Bytes::Path(path.to_owned()) });
        }
        let copy =
            tempfile::tempfile().and_then(|mut file| io::copy(&mut source.reader, &mut file).map(|_| file));
        let copy = copy.map_err(|error| {
            let what = format!("the input cannot be copied to a temporary file: {error}");
            Failure::new(what, &source.name, "nothing was stored; import a file, or set TMPDIR")
        })?;
        Ok(Self::of_file(copy, source.name))
    }

    pub fn of_file(file: File, name: String) -> Self {
        Self { name, bytes: Bytes::Copy(Rc::new(file)) }
    }

    /// Tells the bytes of a pipe from others; `None` if the input is a file.
    pub fn fingerprint(&self) -> Result<Option<Fingerprint>> {
        let Bytes::Copy(file) = &self.bytes else { return Ok(None) };
        fingerprint_of(file).map(Some).map_err(|error| {
            Failure::new(
                format!("the input's copy cannot be read: {error}"),
                &self.name,
                "nothing was stored",
            )
        })
    }

    /// Reads from the start, independently of other readers.
    pub fn open(&self) -> Result<Source> {
        match &self.bytes {
            Bytes::Path(path) => Source::open(path),
            Bytes::Copy(file) => {
                let total = file.metadata().ok().map(|metadata| metadata.len());
                Source::new(Position { file: file.clone(), offset: 0 }, self.name.clone(), total)
            }
        }
    }
}

struct Position {
    file: Rc<File>,
    offset: u64,
}

impl Read for Position {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let mut file = &*self.file;
        file.seek(SeekFrom::Start(self.offset))?;
        let read = file.read(to)?;
        self.offset += read as u64;
        Ok(read)
    }
}
