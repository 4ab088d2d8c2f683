//! The input of `import`: a file or standard input, decompressed and converted to UTF-8.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::rc::Rc;

use super::decompress::{MAGIC_BYTES, decompress, shows_format};
use super::limits::{Expansion, RDB_BYTES_FREE, TEXT_BYTES_FREE};
use super::text::{self, Head};
use crate::store::{Failure, Result};

/// Size of the buffers that an input is read through.
pub const BUFFER_BYTES: usize = 256 << 10;

/// An open input.
pub struct Source {
    /// The decompressed content, without a byte order mark.
    pub reader: Box<dyn BufRead>,
    /// A copy of the first bytes of `reader`, for format detection.
    pub head: Head,
    /// The name used in messages.
    pub name: String,
    /// The size in bytes before decompression, if known.
    pub bytes_total: Option<u64>,
    bytes_read: Rc<Cell<u64>>,
}

impl Source {
    /// Opens `path`, or standard input for `-`.
    ///
    /// # Errors
    /// Fails if the file cannot be read or decompressed, or has an unsupported encoding.
    pub fn open(path: &Path) -> Result<Self> {
        if path.as_os_str() == "-" {
            return Self::new(io::stdin().lock(), "standard input".to_owned(), None);
        }
        let name = path.display().to_string();
        let unreadable = |e: io::Error| {
            Failure::new(
                format!("the input cannot be read ({e})"),
                name.clone(),
                "check the name and the permissions of the file",
            )
        };
        if path.is_dir() {
            let next = "name one file; of the directory of a Redis server, name dump.rdb or appendonlydir";
            return Err(Failure::new("the input is a directory", name, next));
        }
        let file = File::open(path).map_err(unreadable)?;
        let metadata = file.metadata().map_err(unreadable)?;
        let total = metadata.is_file().then_some(metadata.len());
        Self::new(file, name, total)
    }

    /// Reads from `input`.
    ///
    /// # Errors
    /// As [`Source::open`].
    pub fn new(mut input: impl Read + 'static, name: String, bytes_total: Option<u64>) -> Result<Self> {
        let bytes_read = Rc::new(Cell::new(0));
        let unreadable = |error: io::Error| {
            let next = "check that the input is complete and readable";
            Failure::new(format!("the input cannot be read ({error})"), name.clone(), next)
        };

        // Read a whole buffer, because format detection needs more than the first line.
        let mut start = Vec::new();
        let mut piece = vec![0; BUFFER_BYTES];
        while !shows_format(&start) {
            match input.read(&mut piece) {
                Ok(0) => break,
                Ok(read) => start.extend_from_slice(&piece[..read]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(unreadable(error)),
            }
        }

        let magic = start[..start.len().min(MAGIC_BYTES)].to_vec();
        let input = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(start).chain(input));
        let (decompressed, is_compressed) =
            decompress(&magic, Counted { input, bytes_read: Rc::clone(&bytes_read) });
        let opened = text::open(decompressed).map_err(unreadable)?;
        let (head, mut reader) =
            opened.map_err(|cause| Failure::new(cause.what(), name.clone(), cause.next()))?;

        if is_compressed {
            let bytes_free =
                if head.is_rdb() || head.is_commands() { RDB_BYTES_FREE } else { TEXT_BYTES_FREE };
            let bounded = Expansion::new(reader, Rc::clone(&bytes_read), bytes_free);
            reader = Box::new(BufReader::with_capacity(BUFFER_BYTES, bounded));
        }
        Ok(Self { reader, head, name, bytes_total, bytes_read })
    }

    /// Returns a shared counter of the bytes consumed so far, before decompression.
    pub fn bytes_read(&self) -> Rc<Cell<u64>> {
        Rc::clone(&self.bytes_read)
    }
}

/// Counts the bytes that are consumed, not those that are buffered.
struct Counted<R> {
    input: R,
    bytes_read: Rc<Cell<u64>>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.input.read(buf)?;
        self.bytes_read.set(self.bytes_read.get() + n as u64);
        Ok(n)
    }
}

impl<R: BufRead> BufRead for Counted<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.input.consume(bytes);
        self.bytes_read.set(self.bytes_read.get() + bytes as u64);
    }
}
