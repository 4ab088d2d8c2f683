//! Produces the dump of a full sync on a thread, as fast as the replica reads it.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nokv_db::internal::BulkFile;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::backlog::CHUNK_BYTES;
use super::new_id;
use super::temporary::{DUMP, Temporary};
use crate::fail::Answer;
use crate::rdb::admitted::Admitted;
use crate::rdb::dump::{Source, not_written, write};
use crate::rdb::save::create_file;

const QUEUED_PIECES: usize = 2;

/// How the replica finds the end of the dump.
pub(super) enum Framing {
    /// `$EOF:mark`, the dump, and the mark.
    Mark,
    /// `$length` and the dump, which is first written to this directory.
    Length(PathBuf),
}

#[derive(Debug)]
pub(super) enum Piece {
    Bytes(Vec<u8>),
    /// The last bytes, which may be none.
    End(Answer<Vec<u8>>),
}

/// Starts the thread that writes the dump. It ends early if `stop` is set, or the receiver is dropped.
pub(super) fn start(source: Source, framing: Framing, stop: Arc<AtomicBool>) -> io::Result<Receiver<Piece>> {
    let (sender, pieces) = channel(QUEUED_PIECES);
    let run = move || {
        let mut out = Pieces { buffer: Vec::new(), sender };
        let written = match framing {
            Framing::Mark => write_with_mark(source, &mut out, &stop),
            Framing::Length(dir) => write_with_length(source, &dir, &mut out, &stop),
        };
        // The replica may be gone.
        drop(out.sender.blocking_send(Piece::End(written.map(|()| out.buffer))));
    };
    std::thread::Builder::new().name("nokv-redis-replica".to_owned()).spawn(run)?;
    Ok(pieces)
}

fn write_with_mark(source: Source, out: &mut Pieces, stop: &AtomicBool) -> Answer<()> {
    let mark = new_id();
    out.buffer.extend_from_slice(format!("$EOF:{mark}\r\n").as_bytes());
    write(&source, out, stop)?;
    out.buffer.extend_from_slice(mark.as_bytes());
    Ok(())
}

fn write_with_length(source: Source, dir: &Path, out: &mut Pieces, stop: &AtomicBool) -> Answer<()> {
    let failed = |error: io::Error| not_written(&error);
    let mut file = unnamed_file(dir).map_err(failed)?;
    let admitted =
        Admitted::new(BulkFile::new(file.try_clone().map_err(failed)?), &source.backend, dir, stop);
    admitted.prepare().map_err(failed)?;
    let written = write(&source, &mut BufWriter::with_capacity(CHUNK_BYTES, admitted), stop)?;
    drop(source);
    out.buffer.extend_from_slice(format!("${}\r\n", written.bytes).as_bytes());
    file.rewind().map_err(failed)?;
    io::copy(&mut file, out).map(drop).map_err(failed)
}

/// Creates a file that the system frees when it is closed.
pub(crate) fn unnamed_file(dir: &Path) -> io::Result<File> {
    let name = Temporary::new(dir, DUMP);
    let file = create_file(name.path())?;
    name.remove().map(|()| file)
}

/// Sends a buffer once it is full and more follows.
struct Pieces {
    buffer: Vec<u8>,
    sender: Sender<Piece>,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            let full = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
            self.sender.blocking_send(Piece::Bytes(full)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        let fitting = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..fitting]);
        Ok(fitting)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
